//! The gate of a leader. It lets the claims on a key enter the log in the order of their stamps.

use super::{Access, Action, Bug, Entry, Group, Prepared, State, Status};
use crate::set::Set;

/// It is above all stamps in use, until [`State::renumber_stamps`].
const NEWEST_STAMP: u8 = 31;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Holder {
    /// The intents of a round.
    Round(usize),
    /// A lone window that goes through the log.
    Lone(usize),
    /// A lone read, which holds back no later claim.
    Read(usize),
    /// The lock of a window.
    Lock(usize),
    /// The lock of a hand-over on the whole group.
    Fence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Claim {
    pub holder: Holder,
    pub access: Access,
    pub stage: Stage,
    /// The claims that a read found at its arrival, as [`Holder::number`]s.
    pub awaited: Set,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    Waiting,
    /// The oracle has issued this stamp, and the leader does not know it yet.
    Issued(u8),
    /// A round may still end at a higher stamp than this one.
    Stamped(u8),
    /// The stamp at which it takes effect.
    Final(u8),
    Granted,
    /// Its effects are in the log.
    Logged,
}

impl Holder {
    const fn is_lock(self) -> bool {
        matches!(self, Self::Lock(_) | Self::Fence)
    }

    const fn is_intent(self) -> bool {
        matches!(self, Self::Round(_))
    }

    /// Tells the claims of one group apart.
    const fn number(self) -> usize {
        match self {
            Self::Lone(window) | Self::Read(window) | Self::Lock(window) => window,
            Self::Round(round) => crate::history::WINDOWS_MAX + round,
            Self::Fence => unreachable!(),
        }
    }
}

impl Claim {
    pub const fn new(holder: Holder, access: Access) -> Self {
        Self { holder, access, stage: Stage::Waiting, awaited: Set::EMPTY }
    }
}

impl Group {
    pub fn claim(&mut self, holder: Holder) -> Option<&mut Claim> {
        self.claims.iter_mut().find(|claim| claim.holder == holder)
    }

    pub fn stage(&self, holder: Holder) -> Option<Stage> {
        self.claims.iter().find(|claim| claim.holder == holder).map(|claim| claim.stage)
    }

    pub fn release(&mut self, holder: Holder) {
        self.claims.retain(|claim| claim.holder != holder);
        for claim in self.claims.iter_mut().filter(|_| holder != Holder::Fence) {
            claim.awaited = claim.awaited.without(holder.number());
        }
    }

    /// Only the stamp orders intents, so their place among the claims is fixed.
    pub fn add_intents(&mut self, round: usize, access: Access, stage: Stage) {
        let at = self.claims.partition_point(|it| matches!(it.holder, Holder::Round(other) if other < round));
        self.claims.insert(at, Claim { stage, ..Claim::new(Holder::Round(round), access) });
    }

    pub fn issue_stamp(&mut self, holder: Holder) {
        self.claim(holder).expect("the claim exists").stage = Stage::Issued(NEWEST_STAMP);
    }

    pub fn hear_stamp(&mut self, holder: Holder) {
        if let Some(claim) = self.claim(holder)
            && let Stage::Issued(stamp) = claim.stage
        {
            claim.stage = if holder.is_intent() { Stage::Stamped(stamp) } else { Stage::Final(stamp) };
        }
    }

    /// The other claims that conflict with one, and whether each has arrived earlier.
    fn rivals(&self, at: usize) -> impl Iterator<Item = (&Claim, bool)> {
        let is_rival = move |(other, claim): &(usize, &Claim)| {
            *other != at
                && claim.access.conflicts(self.claims[at].access)
                && !matches!(claim.holder, Holder::Read(_))
        };
        self.claims.iter().enumerate().filter(is_rival).map(move |(other, claim)| (claim, other < at))
    }
}

impl State {
    /// Only the order of the stamps that are still in use matters, so they are numbered from 1.
    pub fn renumber_stamps(&mut self) {
        let used = self.stamps().fold(0_u32, |used, stamp| used | 1 << *stamp) | 1;
        self.stamps().for_each(|stamp| *stamp = (used & ((1 << *stamp) - 1)).count_ones() as u8);
    }

    fn stamps(&mut self) -> impl Iterator<Item = &mut u8> {
        let claims = self.groups.iter_mut().flat_map(|group| &mut group.claims);
        let of_claims = claims.filter_map(|claim| match &mut claim.stage {
            Stage::Issued(stamp) | Stage::Stamped(stamp) | Stage::Final(stamp) => Some(stamp),
            Stage::Waiting | Stage::Granted | Stage::Logged => None,
        });
        self.rounds.iter_mut().flat_map(|round| &mut round.votes).map(|vote| &mut vote.stamp).chain(of_claims)
    }
}

impl Prepared {
    pub(super) fn gate_actions(&self, state: &State, group: usize, actions: &mut Vec<Action>) {
        let own = &state.groups[group];
        for (at, &Claim { holder, stage, .. }) in own.claims.iter().enumerate() {
            if self.is_admitted(own, at) {
                actions.push(Action::Admit { group, holder });
            }
            match stage {
                Stage::Waiting if self.needs_stamp(own, at) => {
                    actions.push(Action::IssueStamp { group, holder })
                }
                Stage::Issued(_) => actions.push(Action::HearStamp { group, holder }),
                _ => {}
            }
        }
    }

    /// A lone window takes a stamp if it meets an intent, but not while it waits for a lock.
    fn needs_stamp(&self, group: &Group, at: usize) -> bool {
        let is_behind_lock = |(other, is_earlier): (&Claim, bool)| {
            is_earlier
                && (other.holder.is_lock() || !other.holder.is_intent() && other.stage == Stage::Waiting)
        };
        match group.claims[at].holder {
            Holder::Round(_) => true,
            Holder::Lone(_) => {
                !self.is_admitted(group, at)
                    && (self.has(Bug::StampTakenBehindLock) || !group.rivals(at).any(is_behind_lock))
            }
            _ => false,
        }
    }

    /// Whether a claim may take effect below a stamp. A stamp that is issued later will be higher.
    fn may_precede(&self, claim: &Claim, stamp: u8) -> bool {
        match claim.stage {
            Stage::Issued(_) => !self.has(Bug::UnknownStampIgnored),
            Stage::Stamped(own) | Stage::Final(own) => own < stamp,
            Stage::Waiting | Stage::Granted | Stage::Logged => false,
        }
    }

    fn is_admitted(&self, group: &Group, at: usize) -> bool {
        let Claim { holder, stage, awaited, .. } = group.claims[at];
        let mut rivals = group.rivals(at);
        match (holder, stage) {
            (Holder::Round(_), Stage::Final(stamp)) => {
                self.has(Bug::ResolvePassesLowerIntent)
                    || !rivals.any(|(other, _)| self.may_precede(other, stamp))
            }
            (Holder::Lone(_), Stage::Waiting | Stage::Final(_)) => {
                !rivals.any(|(other, is_earlier)| match (other.holder, stage) {
                    (Holder::Round(_), _) if self.has(Bug::WritePassesIntent) => false,
                    (Holder::Round(_), Stage::Final(stamp)) => self.may_precede(other, stamp),
                    (Holder::Round(_), _) => other.stage != Stage::Logged,
                    _ => is_earlier && (other.holder.is_lock() || other.stage != Stage::Logged),
                })
            }
            (Holder::Read(_), _) => awaited.is_empty(),
            (Holder::Lock(_) | Holder::Fence, Stage::Waiting) => {
                let bug =
                    if holder == Holder::Fence { Bug::FencePassesIntent } else { Bug::LockPassesIntent };
                !rivals.any(|(other, is_earlier)| is_earlier && !(other.holder.is_intent() && self.has(bug)))
            }
            _ => false,
        }
    }

    pub(super) fn admit(&self, state: &mut State, group: usize, holder: Holder) {
        let own = &mut state.groups[group];
        let claim = own.claim(holder).expect("the claim exists");
        match holder {
            Holder::Lock(window) => {
                claim.stage = Stage::Granted;
                self.fetch_locked(state, window, group);
            }
            Holder::Read(window) => {
                own.release(holder);
                self.run_lone(state, window, group);
            }
            Holder::Round(_) | Holder::Lone(_) | Holder::Fence => {
                claim.stage = Stage::Logged;
                own.log.push(Entry::Effects(holder));
            }
        }
    }

    /// The claims whose writes a read of these keys must see.
    ///
    /// An intent may be ordered after a write that is not applied. Other groups can reveal that order, so a
    /// read waits for such writes while its group has any intent.
    pub(super) fn awaited(&self, group: &Group, access: Access, sees_intents: bool) -> Set {
        let has_intents = group.claims.iter().any(|claim| claim.holder.is_intent());
        let is_awaited = |claim: &&Claim| match claim.holder {
            Holder::Round(_) => sees_intents,
            Holder::Lone(_) => {
                has_intents && claim.stage != Stage::Waiting && !self.has(Bug::ReadPassesUnappliedWrite)
            }
            Holder::Lock(_) => claim.stage == Stage::Logged,
            Holder::Read(_) | Holder::Fence => false,
        };
        let writers = group.claims.iter().filter(|claim| claim.access.conflicts(access));
        Set::of(writers.filter(is_awaited).map(|claim| claim.holder.number()))
    }

    /// Whether a `Prepare` meets a lock on these keys.
    pub(super) fn meets_lock(&self, group: &Group, access: Access) -> bool {
        group.claims.iter().filter(|it| it.holder.is_lock() && it.access.conflicts(access)).any(|lock| {
            let is_awaited = lock.stage == Stage::Waiting;
            !self.has(if is_awaited { Bug::PrepareIgnoresAwaitedLock } else { Bug::PrepareIgnoresHeldLock })
        })
    }

    /// A new leader serves only after it has applied the entries that survive. Those count as applied before.
    pub(super) fn change_leader(&self, state: &mut State, group: usize) {
        let own = &mut state.groups[group];
        // The recovery of a committed transaction logs its effects again.
        own.log.retain(|entry| matches!(entry, Entry::Effects(Holder::Lock(_))));
        if self.has(Bug::BarNotReplicated) {
            own.barred = 0;
        }
        for claim in std::mem::take(&mut own.claims) {
            match claim.holder {
                Holder::Lock(_) if claim.stage == Stage::Logged => state.groups[group].claims.push(claim),
                Holder::Lock(window) => state.abort_locked(window),
                Holder::Lone(window) | Holder::Read(window) => state.reply(window, Status::Refused),
                Holder::Round(_) | Holder::Fence => {}
            }
        }
        for round in (0..self.primaries.len()).filter(|_| !self.has(Bug::IntentsNotRestored)) {
            self.restore_intents(state, round, group);
        }
    }
}
