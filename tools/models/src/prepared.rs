//! Prepared commands: rounds that keep the order of pipelines across groups without locks.
//!
//! The server calls the `Prepare` an `Intend`. It sends each question and each abort as a `Settle`.
//!
//! A round logs a `Prepare` in each of its groups, which holds *intents* on its keys. The round takes effect at the
//! highest of their stamps, when each group logs a `Resolve`. Beside the rounds run lone requests, validated reads,
//! transactions with locks and a hand-over.
//!
//! | rule | broken variants |
//! |---|---|
//! | a `Prepare` never waits; it drops the windows that meet a held or awaited lock | `Prepare…Lock` |
//! | it is sent once, and a fenced group refuses it | `PrepareSentTwice`, `PrepareIgnoresFence` |
//! | the round has the highest stamp, and omits every dropped window | `OwnStampIsFinal`, `DroppedOnlyHere` |
//! | a window that only writes is answered after all prepares | `ReplyAfterOnePrepare` |
//! | a `Resolve` waits while a claim on its keys can get a lower stamp | `ResolvePasses…`, `UnknownStampIgnored` |
//! | a read of one key waits for the intents that it finds | `ReadPassesIntent` |
//! | any other lone request that meets an intent takes a stamp, without a `Prepare` | `WritePassesIntent`, `ReadOfTwoKeys…` |
//! | it takes no stamp while it waits for a lock | `StampTakenBehindLock` |
//! | while a group has intents, a read also waits for unapplied writes | `ReadPassesUnappliedWrite` |
//! | a validated read fails where a lone read would wait | `ValidationIgnoresIntent` |
//! | locks and hand-overs wait for intents | `LockPassesIntent`, `FencePassesIntent` |
//! | a question that finds no record is logged, and bars all rounds up to its own | `ProbeBarsNothing`, `BarNotReplicated` |
//! | an origin in doubt, and recovery, decide at the primary | `OriginAborts…`, `RecoveryCommits…`, `Forgotten…` |
//! | that decision does not wait for the primary's `Resolve` | `DecisionWaitsForResolve` |
//! | a group keeps the outcome until all groups have resolved the round | `OutcomeNotKept`, `GroupDeleted…` |
//! | a new leader restores the intents | `IntentsNotRestored` |
//!
//! Faults are not limited. These abstractions keep the states few:
//!
//! - A message stays in the network. It can arrive at any time, repeatedly, or never. Only `Prepare` and
//!   `Lock` arrive at most once.
//! - A reply arrives at once. It is lost if the origin has given up before.
//! - A group is its leader, and applying an entry also commits it.
//! - A transaction commits in one step while all its locks hold. The model `commit` checks that protocol.
//! - A window that is refused ends. Its retry would consist of lone requests.

mod checks;
mod gate;
mod log;
mod origin;
mod others;

use gate::{Claim, Holder};
use log::{Entry, Record};
use origin::{Message, Phase, REQUESTS, Request, Round};
use stateright::Property;

use crate::check::{Protocol, Search};
use crate::history::{self, Access, Clients, KEYS_MAX, Status};
use crate::set::Set;

const GROUPS_MAX: usize = 3;
const ROUNDS_MAX: usize = 2;

/// The bounds of a check.
#[derive(Default)]
struct Prepared {
    /// The first group of each key.
    owners: Vec<usize>,
    windows: Vec<Window>,
    /// The primary of each round. Rounds are numbered in the order of their start timestamps.
    primaries: Vec<usize>,
    /// Whether other steps may come before a leader gets a stamp or admits a claim.
    has_slow_gates: bool,
    /// Whether leaders change and locks expire.
    has_leader_changes: bool,
    /// Whether origins die, and leaders recover rounds.
    has_recovery: bool,
    /// Whether each origin dies as soon as it has sent its prepares.
    has_dead_origins: bool,
    /// Whether origins also give up, and groups forget outcomes.
    has_timeouts: bool,
    /// Whether group 1 hands all its keys over to group 0, and is then deleted.
    has_hand_over: bool,
    bug: Option<Bug>,
}

/// Commands that take effect in one step.
#[derive(Clone, Copy)]
struct Window {
    access: Access,
    way: Way,
}

#[derive(Clone, Copy, PartialEq)]
enum Way {
    /// As a part of this round.
    Round(usize),
    /// As a plain request to one group.
    Lone,
    Validated,
    Locks,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    PrepareIgnoresHeldLock,
    PrepareIgnoresAwaitedLock,
    PrepareWaitsForLock,
    PrepareIgnoresFence,
    PrepareSentTwice,
    OwnStampIsFinal,
    DroppedOnlyHere,
    ReplyAfterOnePrepare,
    ResolvePassesLowerIntent,
    UnknownStampIgnored,
    ReadPassesIntent,
    ReadPassesUnappliedWrite,
    ReadOfTwoKeysHasNoStamp,
    WritePassesIntent,
    StampTakenBehindLock,
    LockPassesIntent,
    FencePassesIntent,
    ProbeBarsNothing,
    OriginAbortsWithoutPrimary,
    RecoveryCommitsWithoutDecide,
    DecisionWaitsForResolve,
    ForgottenMeansAborted,
    OutcomeNotKept,
    GroupDeletedWithOutcome,
    IntentsNotRestored,
    BarNotReplicated,
    ValidationIgnoresIntent,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    groups: [Group; GROUPS_MAX],
    rounds: [Round; ROUNDS_MAX],
    clients: Clients,
    hand_over: HandOver,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Group {
    values: [Set; KEYS_MAX],
    records: [Option<Record>; ROUNDS_MAX],
    /// Rounds below this number can no longer log a `Prepare`.
    barred: u8,
    /// Recovery may have dropped the outcomes of rounds below this number.
    forgotten: u8,
    /// The entries that are not applied.
    log: Vec<Entry>,
    /// The leader's claims on keys: the intents, and then the others in the order of their arrival.
    claims: Vec<Claim>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Hash)]
enum HandOver {
    #[default]
    Planned,
    Fenced,
    SourceDeleted,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    BeginRound { round: usize },
    Deliver(Message),
    GiveUp { round: usize },
    KillOrigin { round: usize },
    BeginWindow { window: usize },
    Peek { window: usize, group: usize },
    RequestLock { window: usize, group: usize },
    CommitLocked { window: usize },
    ExpireLocks { window: usize },
    RequestFence,
    DeleteSource,
    IssueStamp { group: usize, holder: Holder },
    HearStamp { group: usize, holder: Holder },
    Admit { group: usize, holder: Holder },
    Apply { group: usize },
    ChangeLeader { group: usize },
}

impl State {
    fn send_window(&mut self, window: usize) {
        history::send(&mut self.clients, window);
    }

    fn reply(&mut self, window: usize, status: Status) {
        self.clients[window].reply(status);
    }

    fn execute(&mut self, window: usize, group: usize, access: Access) {
        let (client, values) = (&mut self.clients[window], &mut self.groups[group].values);
        for key in access.keys.iter() {
            client.is_repeated |= client.seen[key].replace(values[key]).is_some();
            if access.writes.has(key) {
                values[key] = values[key].with(window);
            }
        }
    }
}

impl Prepared {
    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn all_groups(&self) -> Set {
        Set::of(self.owners.iter().copied())
    }

    fn owner(&self, state: &State, key: usize) -> usize {
        if self.owners[key] == 1 && state.hand_over >= HandOver::Fenced { 0 } else { self.owners[key] }
    }

    /// The part of a window that goes to a group. Only lone requests follow a hand-over.
    fn part(&self, window: usize, group: usize) -> Access {
        let Window { access, way } = self.windows[window];
        access.within(access.keys.filter(|key| way == Way::Lone || self.owners[key] == group))
    }

    fn groups_of(&self, windows: Set) -> Set {
        let keys = windows.iter().flat_map(|window| self.windows[window].access.keys.iter());
        Set::of(keys.map(|key| self.owners[key]))
    }
}

impl Protocol for Prepared {
    type State = State;
    type Action = Action;

    fn initial(&self) -> State {
        State::default()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (round, own) in state.rounds.iter().enumerate().take(self.primaries.len()) {
            actions.extend((own.phase == Phase::Idle).then_some(Action::BeginRound { round }));
            if self.has_recovery && !matches!(own.phase, Phase::Idle | Phase::Ended) {
                actions.push(Action::KillOrigin { round });
                actions.extend(
                    (self.has_timeouts && own.phase == Phase::Preparing).then_some(Action::GiveUp { round }),
                );
            }
            for request in REQUESTS {
                let groups = own.network[request as usize].iter();
                actions.extend(groups.map(|group| Action::Deliver(Message { request, round, group })));
            }
        }
        self.other_actions(state, actions);
        for group in self.all_groups().iter() {
            self.gate_actions(state, group, actions);
            actions.extend(state.can_apply(group).then_some(Action::Apply { group }));
            actions.extend(self.has_leader_changes.then_some(Action::ChangeLeader { group }));
        }
    }

    fn act(&self, state: &mut State, action: Action) {
        match action {
            Action::BeginRound { round } => self.begin_round(state, round),
            Action::Deliver(message) => self.deliver(state, message),
            Action::GiveUp { round } => self.give_up(state, round),
            Action::KillOrigin { round } => self.end_round(state, round, Status::Unknown),
            Action::BeginWindow { window } => self.begin_window(state, window),
            Action::Peek { window, group } => self.peek(state, window, group),
            Action::RequestLock { window, group } => self.request_lock(state, window, group),
            Action::CommitLocked { window } => self.commit_locked(state, window),
            Action::ExpireLocks { window } => state.abort_locked(window),
            Action::RequestFence => self.request_fence(state),
            Action::DeleteSource => state.delete_source(),
            Action::IssueStamp { group, holder } => state.groups[group].issue_stamp(holder),
            Action::HearStamp { group, holder } => state.groups[group].hear_stamp(holder),
            Action::Admit { group, holder } => self.admit(state, group, holder),
            Action::Apply { group } => self.apply(state, group),
            Action::ChangeLeader { group } => self.change_leader(state, group),
        }
        (0..self.primaries.len()).for_each(|round| self.close_round(state, round));
        state.renumber_stamps();
        let mut next = Vec::new();
        for group in self.all_groups().iter().filter(|_| !self.has_slow_gates) {
            self.gate_actions(state, group, &mut next);
        }
        next.into_iter().take(1).for_each(|action| self.act(state, action));
    }

    fn is_reliable(&self, state: &State, action: Action) -> bool {
        match action {
            Action::ChangeLeader { .. } | Action::ExpireLocks { .. } | Action::GiveUp { .. } => false,
            Action::Deliver(message) => !self.has_recovery || self.is_repeated_by_recovery(state, message),
            // An origin that does not die ends at its deadline, in the same way.
            _ => true,
        }
    }

    fn is_finished(&self, state: &State) -> bool {
        let is_settled =
            |record: &Option<Record>| record.is_none_or(|it| it == Record::Resolved && !self.has_timeouts);
        state.rounds.iter().all(|round| matches!(round.phase, Phase::Idle | Phase::Ended))
            && state
                .groups
                .iter()
                .all(|it| it.claims.is_empty() && it.log.is_empty() && it.records.iter().all(is_settled))
    }

    fn properties() -> Vec<Property<Search<Self>>> {
        checks::properties()
    }
}
