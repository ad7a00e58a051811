//! The commit of a transaction across groups, with its recovery.
//!
//! Each group has one key, whose value is the set of its writers. An attempt locks and reads all keys,
//! and adds itself to some. One plain write goes to any group.
//!
//! Faults are not limited. Three abstractions keep the states few:
//!
//! - A message stays in the network. It can arrive at any time, repeatedly, or never. Only `Lock`
//!   arrives at most once. A request that waits at the gate is one that has not arrived yet.
//! - A reply arrives at once, because a late one would only delay the next requests. A reply is lost
//!   if the coordinator has timed out before.
//! - A group is its leader: the applied state, the proposed entries and the gate.

mod checks;
mod coordinator;
mod one_log;
mod participant;
mod staged;

use coordinator::{Attempt, Outcome, Phase};
use one_log::Delays;
use participant::{Entry, Group, Lock};
use stateright::Property;

use crate::check::{Protocol, Search};
use crate::set::Set;

const GROUPS_MAX: usize = 3;
const ATTEMPTS_MAX: usize = 2;
/// The writer that stands for a plain command. The others are attempts.
const PLAIN: usize = ATTEMPTS_MAX;

/// The bounds of a check.
struct Commit {
    groups: Set,
    plans: Vec<Plan>,
    /// Whether the groups are sole voters on one log. Otherwise they commit independently.
    has_one_log: bool,
    has_plain_write: bool,
    /// Whether the primary logs its record beside the prepares.
    is_staged: bool,
    bug: Option<Bug>,
}

/// What an attempt does.
#[derive(Clone, Copy)]
struct Plan {
    primary: usize,
    writes: Set,
    /// Whether it begins only after the attempt before it has aborted.
    is_retry: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    LockBeforeEarlierWrites,
    LockSentTwice,
    PrepareWithoutLock,
    ReadSecondaryNotPrepared,
    CommitBeforePrepares,
    CommitWithoutLock,
    CommitSentTwice,
    LostReplyMeansAborted,
    VerdictIgnoresLocks,
    ForgottenMeansAborted,
    ForgetBeforeResolve,
    PreparedLocksNotRestored,
    ReadsNotConfirmed,
    SecondaryNeverAsks,
    PrimaryNeverForgets,
    RecordsLoggedByGroup,
    OneSyncWithReplicas,
    CommitAfterRefusedPrepare,
    ResolveAfterRefusedCommit,
    LocalReadPassesLock,
    ResolveBeforeDecision,
    ProbeIgnoresLocks,
    RecoveryTrustsOnePrepare,
    LaterDecisionWins,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    attempts: [Attempt; ATTEMPTS_MAX],
    groups: [Group; GROUPS_MAX],
    /// For each attempt and request, the groups that it was sent to.
    network: [[Set; REQUESTS.len()]; ATTEMPTS_MAX],
    /// The group of each entry in the shared log that is not durable, oldest first.
    unsynced: Vec<usize>,
    history: History,
}

/// What has really happened, for the invariants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct History {
    committed: Set,
    /// The group that has applied the plain write, if any.
    written: Set,
    has_committed_stale_read: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Request {
    /// `Lock` together with `Fetch`.
    Lock,
    Release,
    Prepare,
    Commit,
    /// `Outcome` from the coordinator.
    Outcome,
    /// `Outcome` from a secondary. It goes to the primary, and the message names the secondary.
    Inquiry,
    ResolveCommitted,
    ResolveAborted,
    Forget,
    /// `Forget` from the primary's recovery.
    ForgetAwaited,
    /// `Outcome` from the primary of a staged transaction to a secondary.
    Probe,
    DecideCommit,
    DecideAbort,
}

const REQUESTS: [Request; 13] = {
    use Request::*;
    [
        Lock,
        Release,
        Prepare,
        Commit,
        Outcome,
        Inquiry,
        ResolveCommitted,
        ResolveAborted,
        Forget,
        ForgetAwaited,
        Probe,
        DecideCommit,
        DecideAbort,
    ]
};

#[derive(Clone, Copy, Debug, PartialEq)]
struct Message {
    request: Request,
    attempt: usize,
    group: usize,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Begin { attempt: usize },
    TimeOut { attempt: usize },
    KillCoordinator { attempt: usize },
    Deliver(Message),
    Write { group: usize },
    Apply { group: usize },
    ExpireLock { group: usize },
    ChangeLeader { group: usize },
    Append { attempt: usize, delays: Delays },
    Sync,
    Crash,
}

impl State {
    fn send(&mut self, request: Request, attempt: usize, groups: Set) {
        let sent = &mut self.network[attempt][request as usize];
        *sent = sent.or(groups);
    }
}

impl Commit {
    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn primary(&self, attempt: usize) -> Set {
        Set::of([self.plans[attempt].primary])
    }

    fn secondaries(&self, attempt: usize) -> Set {
        let Plan { primary, writes, .. } = self.plans[attempt];
        if self.has(Bug::ReadSecondaryNotPrepared) { writes } else { self.groups }.without(primary)
    }

    /// The value that a key would have if each transaction took effect at its `Commit`.
    fn true_value(&self, state: &State, group: usize) -> Set {
        let writers = state.history.committed.filter(|attempt| self.plans[attempt].writes.has(group));
        if state.history.written.has(group) { writers.with(PLAIN) } else { writers }
    }
}

impl Protocol for Commit {
    type State = State;
    type Action = Action;

    fn initial(&self) -> State {
        State::default()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (attempt, plan) in self.plans.iter().enumerate() {
            match state.attempts[attempt].phase {
                Phase::Idle if plan.is_retry && !state.attempts[attempt - 1].is(Outcome::Aborted) => {}
                Phase::Idle => actions.push(Action::Begin { attempt }),
                Phase::Ended(_) => {}
                _ => actions.extend([Action::TimeOut { attempt }, Action::KillCoordinator { attempt }]),
            }
            if state.attempts[attempt].phase == Phase::Appending {
                self.append_actions(attempt, actions);
            }
            for request in REQUESTS {
                let groups = state.network[attempt][request as usize].iter();
                actions.extend(groups.map(|group| Action::Deliver(Message { request, attempt, group })));
            }
        }
        actions.extend(state.unsynced.first().map(|_| Action::Sync));
        // The entries that a restart replays count as applied before the crash.
        if self.has_one_log && self.groups.iter().all(|group| state.applicable(group) == 0) {
            actions.push(Action::Crash);
        }
        let may_write = self.has_plain_write
            && state.history.written.is_empty()
            && !state.groups.iter().any(Group::is_writing);
        for group in self.groups.iter() {
            actions.extend((!self.has_one_log).then_some(Action::ChangeLeader { group }));
            actions.extend((state.applicable(group) > 0).then_some(Action::Apply { group }));
            match state.groups[group].lock {
                None if may_write => actions.push(Action::Write { group }),
                Some(Lock::Granted(_)) => actions.push(Action::ExpireLock { group }),
                _ => {}
            }
        }
    }

    fn act(&self, state: &mut State, action: Action) {
        match action {
            Action::Begin { attempt } => self.enter(state, attempt, Phase::Locking),
            Action::TimeOut { attempt } => self.time_out(state, attempt),
            // This also sends `Release`, which need not arrive.
            Action::KillCoordinator { attempt } => self.end(state, attempt, Outcome::Unknown),
            Action::Deliver(message) => self.deliver(state, message),
            Action::Write { group } => self.propose(state, group, Entry::Write),
            Action::Apply { group } => self.apply(state, group),
            Action::ExpireLock { group } => state.groups[group].lock = None,
            Action::ChangeLeader { group } => self.change_leader(&mut state.groups[group]),
            Action::Append { attempt, delays } => self.append_records(state, attempt, delays),
            Action::Sync => self.sync(state),
            Action::Crash => self.crash(state),
        }
    }

    fn is_reliable(&self, state: &State, action: Action) -> bool {
        match action {
            Action::Sync | Action::Apply { .. } | Action::ExpireLock { .. } | Action::TimeOut { .. } => true,
            Action::Deliver(message) => self.is_repeated_by_recovery(state, message),
            _ => false,
        }
    }

    fn is_finished(&self, state: &State) -> bool {
        state.attempts.iter().all(|it| matches!(it.phase, Phase::Idle | Phase::Ended(_)))
            && state
                .groups
                .iter()
                .all(|it| it.lock.is_none() && it.proposed.is_empty() && it.records.open.is_empty())
    }

    fn properties() -> Vec<Property<Search<Self>>> {
        checks::properties()
    }
}
