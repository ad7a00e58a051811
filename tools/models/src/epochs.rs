//! Commit epochs: the logs of a standalone node commit the windows that span its cores with one sync each.
//!
//! The cores share a *board*. An origin appends its windows to the open *epoch* there. Any core closes that epoch,
//! which fixes its order. Each core with a part of it logs that part as plain entries. The epoch is *released* when
//! all parts are durable.
//!
//! | rule | broken variants |
//! |---|---|
//! | a lock posts a *claim* on the board, and the windows that meet one stay out | `WindowIgnoresClaim`, `EpochWaitsForClaim` |
//! | a lock waits for the windows that were on the board before its claim | `LockPassesBoard` |
//! | an epoch closes only after the previous one is released | `EpochsOverlap` |
//! | it closes below the ceiling, and its parts have a reserve of timestamps above that | `StampsNotReserved` |
//! | a core logs its part in the order of the board | `OwnOrder` |
//! | a part counts only with its last flush | `FirstFlushCounts` |
//! | all flushes with a piece of it, and all later ones, wait for the release | `AppliedBeforeRelease`, `EarlierRecordPasses`, `LaterRecordPasses` |
//! | a read first looks for the release, and then waits for the released writes to its keys | `ReadMissesRelease` |
//! | each later flush repeats the newest part of its log | `PartNotRepeated` |
//! | a log drops an entry that it has copied forward only after the copy is released | `TrimTrustsHeldCopy` |
//!
//! `recovery` has the rules after a crash. Crashes are not limited. The model assumes this of the server:
//!
//! - A core logs its part even for a halted group or on a nearly full disk.
//! - A lock that is extended or restored also posts its claim, and waits in the same way.
//! - A connection has one window at a time on the board. The server checks it against the claims when the epoch closes.
//! - No epoch closes before all logs are open.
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
    /// Whether a part may share a flush with earlier records, and may span two flushes.
    has_loose_parts: bool,
    /// Whether logs write markers while they are idle, and drop applied records.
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
    StampsNotReserved,
    OwnOrder,
    FirstFlushCounts,
    AppliedBeforeRelease,
    EarlierRecordPasses,
    LaterRecordPasses,
    ReadMissesRelease,
    PartNotRepeated,
    TrimTrustsHeldCopy,
    NothingCut,
    JudgedBeforeSync,
    LostLogLacksEpoch,
    OldDamageCounts,
    AnyDamageCounts,
    CutBeforeMark,
    OpenedBeforeMark,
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
    /// That of the newest part, since the log was opened.
    epoch: Option<Epoch>,
    /// Whether this flush has a piece of that part, and whether the part continues in the next one.
    has_piece: bool,
    is_continued: bool,
    /// Whether it, or the head of its log, says that the part is released.
    shows_release: bool,
    windows: Vec<usize>,
    /// The lone writes that were copied forward into it.
    copies: Set,
    /// Whether it shares the flush of the record before it, which does not wait.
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
    LogPart { core: usize, joins: bool, spans: bool },
    Sync { core: usize },
    Hear { core: usize },
    Apply { core: usize, record: usize },
    Marker { core: usize },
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
        if self.may_log_part(state, core) {
            let shapes = [(false, false), (false, true), (own.synced < own.log.len(), false)];
            let shapes = &shapes[..if self.has_loose_parts { shapes.len() } else { 1 }];
            actions.extend(shapes.iter().map(|&(joins, spans)| Action::LogPart { core, joins, spans }));
        }
        actions.extend((own.synced < own.log.len()).then_some(Action::Sync { core }));
        actions.extend((own.heard < state.board.released).then_some(Action::Hear { core }));
        actions.extend(self.next_record(state, core).map(|record| Action::Apply { core, record }));
        if self.has_trims {
            // A copy serves as a marker too.
            let needs_marker = !self.has_copies && own.doubt().is_some_and(|it| it.number <= own.heard);
            actions.extend(needs_marker.then_some(Action::Marker { core }));
            actions.extend(own.may_trim().then_some(Action::Trim { core }));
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
            Action::LogPart { core, joins, spans } => self.log_part(state, core, joins, spans),
            Action::Sync { core } => self.sync(state, core),
            Action::Hear { core } => state.cores[core].heard = state.board.released,
            Action::Apply { core, record } => self.apply(state, core, record),
            Action::Marker { core } => state.cores[core].append(Record::default()),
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
