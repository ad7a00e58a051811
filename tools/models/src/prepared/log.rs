//! The replicated state of a group: what each entry does when it is applied.

use super::gate::{Holder, Stage};
use super::{Access, Bug, Group, HandOver, Prepared, Request, State};
use crate::set::Set;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Entry {
    /// It names the windows that it drops.
    Prepare { round: usize, dropped: Set },
    /// A `Resolve` that commits, a lone window, the writes of a transaction, or a `Fence`.
    Effects(Holder),
    /// Any other request about a round. The last field is the secondary of an `Inquiry`.
    Control(Request, usize, usize),
}

/// What a group stores about a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Record {
    Prepared,
    /// The primary has logged that the round commits.
    Decided,
    /// The commands have run, and the group keeps the outcome.
    Resolved,
}

/// What a `Prepare` has logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Vote {
    pub stamp: u8,
    pub dropped: Set,
}

impl Group {
    pub fn has_records(&self) -> bool {
        self.records.iter().any(Option::is_some)
    }

    /// Whether a round is prepared and not resolved.
    pub fn is_open(&self, round: usize) -> bool {
        matches!(self.records[round], Some(Record::Prepared | Record::Decided))
    }

    /// At most one copy of an entry is in flight.
    pub fn propose(&mut self, entry: Entry) {
        if !self.log.contains(&entry) {
            self.log.push(entry);
        }
    }
}

impl State {
    /// A `Prepare` is appended only with its stamp.
    pub fn can_apply(&self, group: usize) -> bool {
        let own = &self.groups[group];
        own.log.first().is_some_and(|entry| match *entry {
            Entry::Prepare { round, .. } => {
                !matches!(own.stage(Holder::Round(round)), Some(Stage::Waiting | Stage::Issued(_)))
            }
            _ => true,
        })
    }
}

impl Prepared {
    /// The keys of a round in one group, without those of the dropped windows.
    pub(super) fn intents(&self, round: usize, group: usize, dropped: Set) -> Access {
        let kept = self.windows_of(round).filter(|window| !dropped.has(window));
        kept.iter().fold(Access::default(), |all, window| all.or(self.part(window, group)))
    }

    /// The highest stamp of all votes, and all windows that they drop.
    pub(super) fn decision(&self, state: &State, round: usize, group: usize) -> Vote {
        let votes = state.rounds[round].votes;
        let all = votes.iter().fold(Vote::default(), |all, vote| Vote {
            stamp: all.stamp.max(vote.stamp),
            dropped: all.dropped.or(vote.dropped),
        });
        Vote {
            stamp: if self.has(Bug::OwnStampIsFinal) { votes[group] } else { all }.stamp,
            dropped: if self.has(Bug::DroppedOnlyHere) { votes[group] } else { all }.dropped,
        }
    }

    /// The leader has learned that a round commits. It keeps that only in memory.
    pub(super) fn learn_decision(&self, state: &mut State, round: usize, group: usize) {
        let Vote { stamp, dropped } = self.decision(state, round, group);
        let (own, holder) = (&mut state.groups[group], Holder::Round(round));
        let stage = own.stage(holder);
        if stage.is_none() {
            own.add_intents(round, Access::default(), Stage::Waiting);
        }
        if let Some(claim) = own.claim(holder).filter(|_| stage != Some(Stage::Logged)) {
            (claim.stage, claim.access) = (Stage::Final(stamp), self.intents(round, group, dropped));
        }
    }

    pub(super) fn restore_intents(&self, state: &mut State, round: usize, group: usize) {
        let (Vote { stamp, dropped }, own) = (state.rounds[round].votes[group], &mut state.groups[group]);
        if own.is_open(round) {
            own.add_intents(round, self.intents(round, group, dropped), Stage::Stamped(stamp));
        }
    }

    pub(super) fn apply(&self, state: &mut State, group: usize) {
        match state.groups[group].log.remove(0) {
            Entry::Prepare { round, dropped } => self.apply_prepare(state, round, group, dropped),
            Entry::Control(request, round, asker) => self.apply_control(state, request, round, group, asker),
            Entry::Effects(holder) => {
                state.groups[group].release(holder);
                match holder {
                    Holder::Round(round) => self.apply_resolve(state, round, group),
                    Holder::Lone(window) | Holder::Read(window) => self.run_lone(state, window, group),
                    Holder::Lock(window) => self.write_locked(state, window, group),
                    Holder::Fence => self.hand_over(state),
                }
            }
        }
    }

    fn apply_prepare(&self, state: &mut State, round: usize, group: usize, dropped: Set) {
        let is_fenced =
            group == 1 && state.hand_over >= HandOver::Fenced && !self.has(Bug::PrepareIgnoresFence);
        let own = &mut state.groups[group];
        match own.stage(Holder::Round(round)) {
            Some(Stage::Stamped(stamp)) if round >= own.barred.into() && !is_fenced => {
                own.records[round] = Some(Record::Prepared);
                state.rounds[round].votes[group] = Vote { stamp, dropped };
                self.acknowledge_prepare(state, round, group);
                self.begin_recovery(state, round, group);
            }
            _ => {
                own.release(Holder::Round(round));
                self.refuse_prepare(state, round);
            }
        }
    }

    fn apply_resolve(&self, state: &mut State, round: usize, group: usize) {
        if !state.groups[group].is_open(round) {
            return;
        }
        let dropped = self.decision(state, round, group).dropped;
        for window in self.windows_of(round).iter().filter(|window| !dropped.has(*window)) {
            state.execute(window, group, self.part(window, group));
        }
        // Only recovery needs the outcome.
        let is_kept = self.has_recovery && (group == self.primaries[round] || !self.has(Bug::OutcomeNotKept));
        state.groups[group].records[round] = is_kept.then_some(Record::Resolved);
        self.acknowledge_resolve(state, round, group);
    }

    /// A request that finds no record bars the `Prepare`, so that its answer stays true.
    pub(super) fn apply_control(
        &self,
        state: &mut State,
        request: Request,
        round: usize,
        group: usize,
        asker: usize,
    ) {
        let own = &mut state.groups[group];
        let (record, next) = (own.records[round], round as u8 + 1);
        match (request, record) {
            (Request::Probe | Request::Inquiry | Request::GiveUp, None)
                if !self.has(Bug::ProbeBarsNothing) =>
            {
                own.barred = own.barred.max(next);
            }
            (Request::DecideCommit, Some(Record::Prepared)) if self.has(Bug::DecisionWaitsForResolve) => {
                return self.learn_decision(state, round, group);
            }
            (Request::DecideCommit, Some(Record::Prepared)) => own.records[round] = Some(Record::Decided),
            (Request::Abort | Request::DecideAbort | Request::GiveUp, Some(Record::Prepared)) => {
                own.records[round] = None;
                own.release(Holder::Round(round));
            }
            (Request::Forget, Some(Record::Resolved)) => own.records[round] = None,
            (Request::ForgetAwaited, Some(Record::Resolved)) => {
                (own.records[round], own.forgotten) = (None, own.forgotten.max(next));
            }
            _ => {}
        }
        self.answer(state, request, round, group, asker);
    }
}
