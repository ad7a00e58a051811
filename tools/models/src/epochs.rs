//! Commit epochs: the logs of a standalone node commit the windows that span its cores with one sync each.
//!
//! The server does not implement this protocol. It uses [prepared commands](crate::prepared) on such a node.
//!
//! The cores share a *board*. An origin appends its windows to the open *epoch* there. Any core closes that epoch,
//! which fixes its order. Each core with a part of it logs that part as plain entries. The epoch is *released* when
//! all parts are durable. Each record has a *note* with the newest released epoch.
//!
//! | rule | broken variants |
//! |---|---|
//! | a lock posts a *claim* on the board, and the origin leaves out the windows that meet one | `WindowIgnoresClaim`, `EpochWaitsForClaim` |
//! | a lock waits for the windows that were on the board before its claim | `LockPassesBoard` |
//! | an epoch closes only after the previous one is released | `EpochsOverlap` |
//! | it takes its timestamps when it closes | `StampedWhenLogged` |
//! | a core logs its part before it uses any later timestamp | `LaterStampFirst` |
//! | it logs that part in the order of the board, and in one flush that the part begins | `OwnOrder`, `Part…` |
//! | that part, and all later records of its log, wait for the release | `AppliedBeforeRelease`, `LaterRecordPasses` |
//! | a read waits for the durable writes to its keys, released or not | `ReadPassesHeldWrite` |
//! | a log drops an epoch only after a released record has noted it | `TrimLosesNote`, `TrimTrustsHeldNote` |
//! | it drops an entry that it has copied forward only after the copy is released | `TrimTrustsHeldCopy` |
//!
//! `recovery` has the rules after a crash. Crashes are not limited. The model assumes this of an implementation:
//!
//! - A closed epoch cannot abort. So a core logs its part even for a halted group or on a nearly full disk, and a disk
//!   that hangs holds the other logs of that epoch.
//! - The board limits an epoch, so that each part fits into one flush.
//! - A lock that is extended or restored also posts its claim, and waits in the same way.
//! - A connection has one window at a time on the board.
//! - A transaction commits atomically. Here it reads on any cores and writes on one.

mod board;
mod checks;
mod log;
mod recovery;
mod requests;

use stateright::Property;

use crate::check::{Protocol, Search};
use crate::history::{Access, Clients, KEYS_MAX, Status};
use crate::set::Set;

const CORES_MAX: usize = 3;

/// The bounds of a check.
#[derive(Default)]
struct Epochs {
    /// The core of each key.
    owners: Vec<usize>,
    windows: Vec<(Way, Access)>,
    has_crashes: bool,
    /// Whether logs write notes while they are idle, and drop applied records.
    has_trims: bool,
    /// Whether they also copy a lone write forward, and then drop its record.
    has_copies: bool,
    /// Whether a crash may destroy one log.
    has_damage: bool,
    /// Whether the timestamps run out once, until log 0 commits a new ceiling.
    has_ceiling: bool,
    bug: Option<Bug>,
}

#[derive(Clone, Copy, PartialEq)]
enum Way {
    Epoch,
    /// As a plain request to one core.
    Lone,
    Locks,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    WindowIgnoresClaim,
    EpochWaitsForClaim,
    LockPassesBoard,
    EpochsOverlap,
    StampedWhenLogged,
    LaterStampFirst,
    OwnOrder,
    PartJoinsFlush,
    PartSpansFlushes,
    AppliedBeforeRelease,
    LaterRecordPasses,
    ReadPassesHeldWrite,
    TrimLosesNote,
    TrimTrustsHeldNote,
    TrimTrustsHeldCopy,
    NothingCut,
    JudgedBeforeSync,
    LostLogLacksEpoch,
    OldDamageCounts,
    ReplacedBeforeNote,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    board: Board,
    cores: [Core; CORES_MAX],
    clients: Clients,
    values: [Set; KEYS_MAX],
    /// The value of each key without the records that its log still has.
    trimmed: [Set; KEYS_MAX],
    ceiling: Ceiling,
    is_recovering: bool,
    /// The cores whose log was destroyed.
    lost: Set,
    /// The windows that were sent before that.
    exposed: Set,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Board {
    /// The windows of the open epoch, in order.
    open: Vec<usize>,
    /// The epochs that are not released.
    closed: Vec<Closed>,
    released: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Epoch {
    number: u8,
    /// The cores that have a part of it.
    cores: Set,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Closed {
    epoch: Epoch,
    windows: Vec<usize>,
    logged: Set,
    durable: Set,
    /// The cores that have used a later timestamp, and can no longer log their part.
    overtaken: Set,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Core {
    log: Vec<Record>,
    /// The number of records that are durable.
    synced: usize,
    /// The newest release that it has read from the board.
    heard: u8,
    /// The transactions that hold or await a lock here, and those that hold it.
    claims: Set,
    locks: Set,
    /// Whether its log is destroyed, and not yet replaced by an empty one.
    is_damaged: bool,
}

/// One flush.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Record {
    epoch: Option<Epoch>,
    note: u8,
    windows: Vec<usize>,
    /// The lone writes that were copied forward into it.
    copies: Set,
    /// Whether it shares the flush of the record before it.
    joins_flush: bool,
    raises_ceiling: bool,
    is_applied: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Ceiling {
    #[default]
    Ahead,
    Reached,
    Raised,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Send { window: usize },
    RunLone { window: usize },
    Claim { window: usize, core: usize },
    Grant { window: usize, core: usize },
    Close,
    LogPart { core: usize },
    Sync { core: usize },
    Hear { core: usize },
    Apply { core: usize, record: usize },
    Note { core: usize },
    CopyForward { core: usize },
    Trim { core: usize },
    ReachCeiling,
    Recovery(recovery::Step),
}

impl Epochs {
    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn all_cores(&self) -> Set {
        Set::of(self.owners.iter().copied())
    }

    fn keys_of(&self, core: usize) -> Set {
        Set::of(0..self.owners.len()).filter(|key| self.owners[key] == core)
    }

    fn cores_of(&self, keys: Set) -> Set {
        Set::of(keys.iter().map(|key| self.owners[key]))
    }

    fn part(&self, window: usize, core: usize) -> Access {
        self.windows[window].1.within(self.keys_of(core))
    }

    fn core_actions(&self, state: &State, core: usize, actions: &mut Vec<Action>) {
        let own = &state.cores[core];
        for (window, (way, _)) in self.windows.iter().enumerate() {
            if state.clients[window].unsent.has(core) && *way == Way::Lone {
                actions.extend(self.may_run_lone(state, window, core).then_some(Action::RunLone { window }));
            } else if state.clients[window].unsent.has(core) {
                actions.push(Action::Claim { window, core });
            } else if own.claims.has(window) && !own.locks.has(window) {
                actions.extend(self.may_grant(state, window, core).then_some(Action::Grant { window, core }));
            }
        }
        actions.extend(self.may_log_part(state, core).then_some(Action::LogPart { core }));
        actions.extend((own.synced < own.log.len()).then_some(Action::Sync { core }));
        actions.extend((own.heard < state.board.released).then_some(Action::Hear { core }));
        actions.extend(self.next_record(state, core).map(|record| Action::Apply { core, record }));
        if self.has_trims {
            actions.extend((own.note() < own.heard).then_some(Action::Note { core }));
            actions.extend(self.may_trim(own).then_some(Action::Trim { core }));
        }
        if self.has_copies && !own.copies(|_| true).has_all(own.oldest_lone_writes()) {
            actions.push(Action::CopyForward { core });
        }
    }
}

impl Protocol for Epochs {
    type State = State;
    type Action = Action;

    fn initial(&self) -> State {
        State::default()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(self.recovery_steps(state).into_iter().map(Action::Recovery));
        if state.is_recovering {
            return;
        }
        let idle = (0..self.windows.len()).filter(|window| state.clients[*window].status == Status::Idle);
        actions.extend(idle.map(|window| Action::Send { window }));
        actions.extend(self.may_close(state).then_some(Action::Close));
        actions.extend((self.has_ceiling && state.ceiling == Ceiling::Ahead).then_some(Action::ReachCeiling));
        self.all_cores().iter().for_each(|core| self.core_actions(state, core, actions));
    }

    fn act(&self, state: &mut State, action: Action) {
        match action {
            Action::Send { window } => self.send(state, window),
            Action::RunLone { window } => {
                state.clients[window].unsent = Set::EMPTY;
                self.commit(state, window);
            }
            Action::Claim { window, core } => {
                state.clients[window].unsent = state.clients[window].unsent.without(core);
                state.cores[core].claims = state.cores[core].claims.with(window);
            }
            Action::Grant { window, core } => self.grant(state, window, core),
            Action::Close => self.close(&mut state.board),
            Action::LogPart { core } => self.log_part(state, core),
            Action::Sync { core } => state.sync(core),
            Action::Hear { core } => state.cores[core].heard = state.board.released,
            Action::Apply { core, record } => self.apply(state, core, record),
            Action::Note { core } => state.cores[core].append(Record::default()),
            Action::CopyForward { core } => {
                let own = &mut state.cores[core];
                own.append(Record { copies: own.oldest_lone_writes(), ..Record::default() });
            }
            Action::Trim { core } => self.trim(state, core),
            Action::ReachCeiling => {
                state.ceiling = Ceiling::Reached;
                state.cores[0].append(Record { raises_ceiling: true, ..Record::default() });
            }
            Action::Recovery(step) => self.recover(state, step),
        }
    }

    fn is_reliable(&self, _: &State, action: Action) -> bool {
        !matches!(action, Action::Recovery(step) if step.is_fault())
    }

    fn is_finished(&self, state: &State) -> bool {
        !state.is_recovering && state.clients.iter().all(|client| client.status != Status::Sent)
    }

    fn properties() -> Vec<Property<Search<Self>>> {
        checks::properties()
    }
}
