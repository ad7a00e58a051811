//! Chained batches on one log. This follows `shard/state/src/command/tx/chain.rs` and
//! `shard/src/group/gate/local.rs`.
//!
//! There are two keys, and a value is the set of its writers. All records of a transaction are one step of the log,
//! because the `commit` model covers their prefixes. Each key is applied at its own pace.

mod checks;

use stateright::Property;

use crate::check::{Protocol, Search};
use crate::set::Set;

const KEYS: usize = 2;
const BOTH: Set = Set::EMPTY.with(0).with(1);
const SESSIONS: usize = 3;

struct Chain {
    plans: [Plan; SESSIONS],
    bug: Option<Bug>,
}

/// A session reads both keys. It locks those that it has not declared later.
#[derive(Clone, Copy)]
struct Plan {
    declared: Set,
    writes: Set,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    LaterLockPasses,
    PlainWritePassed,
    EndedLocksInherited,
    UnlockedRowsInherited,
    ReaderRepliesEarly,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    sessions: [Session; SESSIONS],
    /// Each writer with the keys that it has locked and its new values. [`SESSIONS`] stands for a plain write.
    log: Vec<(usize, Set, [Option<Set>; KEYS])>,
    /// The length of the durable part of the log, and of the part that each key has applied.
    durable: usize,
    applied: [usize; KEYS],
    has_used_stale_read: bool,
    /// The writers that replies have shown.
    shown: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Session {
    phase: Phase,
    locked: Set,
    values: [Option<Set>; KEYS],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Opening,
    Running,
    /// It replies when both keys have applied this much of the log.
    Releasing(usize),
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Lock { session: usize, key: usize },
    Inherit { session: usize },
    Read { session: usize, key: usize },
    Commit { session: usize },
    Reply { session: usize },
    LoseLocks { session: usize },
    Write { key: usize },
    Sync,
    Apply { key: usize },
}

impl State {
    fn value_after(&self, entries: usize, key: usize) -> Set {
        self.log[..entries].iter().rev().find_map(|(.., values)| values[key]).unwrap_or_default()
    }

    /// The logged writers whose claims on a key have not ended.
    fn claims(&self, key: usize) -> Set {
        Set::of(self.log[self.applied[key]..].iter().filter(|entry| entry.1.has(key)).map(|entry| entry.0))
    }

    fn is_granted(&self, key: usize) -> bool {
        self.sessions.iter().any(|session| session.locked.has(key))
    }
}

impl Chain {
    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn may_lock(&self, state: &State, session: usize, key: usize) -> bool {
        let passes = !state.claims(key).has(SESSIONS) || self.has(Bug::PlainWritePassed);
        !state.is_granted(key)
            && match state.sessions[session].phase {
                Phase::Opening => self.plans[session].declared.has(key) && passes,
                Phase::Running => state.claims(key).is_empty() || passes && self.has(Bug::LaterLockPasses),
                Phase::Releasing(_) | Phase::Ended => false,
            }
    }

    fn inherit(&self, state: &mut State, session: usize) {
        let own = &mut state.sessions[session];
        for key in if self.has(Bug::UnlockedRowsInherited) { BOTH } else { own.locked }.iter() {
            let first = if self.has(Bug::EndedLocksInherited) { 0 } else { state.applied[key] };
            let mut transactions = state.log[first..].iter().rev().filter(|entry| entry.0 != SESSIONS);
            own.values[key] = transactions.find_map(|(.., values)| values[key]);
        }
        own.phase = Phase::Running;
    }

    fn commit(&self, state: &mut State, session: usize) {
        let (values, writes, end) =
            (state.sessions[session].values, self.plans[session].writes, state.log.len());
        state.has_used_stale_read |= BOTH.iter().any(|key| values[key] != Some(state.value_after(end, key)));
        state.sessions[session] = if writes.is_empty() {
            let phase = Phase::Releasing(if self.has(Bug::ReaderRepliesEarly) { 0 } else { end });
            Session { phase, locked: Set::EMPTY, values }
        } else {
            let written =
                [0, 1].map(|key| values[key].filter(|_| writes.has(key)).map(|it| it.with(session)));
            state.log.push((session, BOTH, written));
            ENDED
        };
    }
}

const ENDED: Session = Session { phase: Phase::Ended, locked: Set::EMPTY, values: [None; KEYS] };

impl Protocol for Chain {
    type State = State;
    type Action = Action;

    fn initial(&self) -> State {
        State::default()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (session, own) in state.sessions.iter().enumerate() {
            let free = BOTH.filter(|key| self.may_lock(state, session, key));
            actions.extend(free.iter().map(|key| Action::Lock { session, key }));
            actions.extend((!own.locked.is_empty()).then_some(Action::LoseLocks { session }));
            let unread = own.locked.filter(|key| own.values[key].is_none());
            match own.phase {
                Phase::Opening if own.locked == self.plans[session].declared => {
                    actions.push(Action::Inherit { session })
                }
                Phase::Running if own.locked == BOTH && unread.is_empty() => {
                    actions.push(Action::Commit { session })
                }
                Phase::Running => actions.extend(unread.iter().map(|key| Action::Read { session, key })),
                Phase::Releasing(end) if state.applied.iter().all(|it| *it >= end) => {
                    actions.push(Action::Reply { session })
                }
                _ => {}
            }
        }
        actions.extend((state.durable < state.log.len()).then_some(Action::Sync));
        let may_write = state.log.iter().all(|entry| entry.0 != SESSIONS);
        for key in BOTH.iter() {
            actions.extend((state.applied[key] < state.durable).then_some(Action::Apply { key }));
            let is_free = !state.is_granted(key) && state.claims(key).is_empty();
            actions.extend((may_write && is_free).then_some(Action::Write { key }));
        }
    }

    fn act(&self, state: &mut State, action: Action) {
        match action {
            Action::Lock { session, key } => {
                state.sessions[session].locked = state.sessions[session].locked.with(key)
            }
            Action::Inherit { session } => self.inherit(state, session),
            Action::Read { session, key } => {
                state.sessions[session].values[key] = Some(state.value_after(state.applied[key], key))
            }
            Action::Commit { session } => self.commit(state, session),
            Action::Reply { session } => {
                let values = std::mem::replace(&mut state.sessions[session], ENDED).values;
                state.shown = values.into_iter().flatten().fold(state.shown, Set::or);
            }
            Action::LoseLocks { session } => state.sessions[session] = ENDED,
            Action::Write { key } => {
                let value = state.value_after(state.log.len(), key).with(SESSIONS);
                state.log.push((SESSIONS, Set::of([key]), [0, 1].map(|it| (it == key).then_some(value))));
            }
            Action::Sync => state.durable += 1,
            Action::Apply { key } => state.applied[key] += 1,
        }
    }

    fn is_reliable(&self, _: &State, action: Action) -> bool {
        !matches!(action, Action::Write { .. })
    }

    fn is_finished(&self, state: &State) -> bool {
        state.sessions == [ENDED; SESSIONS] && state.applied == [state.log.len(); KEYS]
    }

    fn properties() -> Vec<Property<Search<Self>>> {
        checks::properties()
    }
}
