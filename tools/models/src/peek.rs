//! Reads without locks. This follows `transaction/peek.rs` and `apply/peek.rs` in `shard/state/src`.
//!
//! Two groups have one key each, which exists or not. A write reverses that for one key or for both. It takes
//! effect at once, but each group keeps its key locked until it applies the write.

mod checks;

use stateright::Property;

use crate::check::{Protocol, Search};
use crate::set::Set;

const BOTH: Set = Set::EMPTY.with(0).with(1);
const WRITES_MAX: u8 = 4;

struct Peeks {
    bug: Option<Bug>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    LocksIgnored,
    TimestampHeardLate,
    SafePointIgnored,
    AnswersKeptForRetry,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Group {
    published: u8,
    /// Whether a compaction has dropped the key's tombstone, so that the safe point has passed it.
    is_compacted: bool,
    /// The newest timestamp that the reader's core has heard.
    heard: u8,
    /// The one that the current round sends.
    since: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    groups: [Group; 2],
    writes: u8,
    /// The keys that exist after all committed writes, and in the rows.
    committed: Set,
    applied: Set,
    /// The values of `committed` since the read began, as numbers.
    moments: Set,
    /// The groups that have vouched for their key, and the keys that they have found.
    answered: Set,
    found: Set,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Commit(Set),
    Apply(usize),
    Compact(usize),
    Hear(usize),
    BeginRound,
    Peek(usize),
}

fn number(keys: Set) -> usize {
    keys.iter().map(|key| 1 << key).sum()
}

fn reversed(keys: Set, changed: Set) -> Set {
    BOTH.filter(|key| keys.has(key) != changed.has(key))
}

impl Protocol for Peeks {
    type State = State;
    type Action = Action;

    fn initial(&self) -> State {
        State::default()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.is_finished(state) {
            return;
        }
        let locked = reversed(state.committed, state.applied);
        let writable =
            reversed(BOTH, locked).subsets().filter(|keys| !keys.is_empty() && state.writes < WRITES_MAX);
        actions.extend(writable.map(Action::Commit).chain(locked.iter().map(Action::Apply)));
        actions.extend(reversed(BOTH, state.applied).iter().map(Action::Compact));
        actions.extend(BOTH.iter().map(Action::Hear).chain([Action::BeginRound]));
        for key in reversed(BOTH, state.answered).iter().filter(|_| !state.moments.is_empty()) {
            let Group { published, is_compacted, heard, since } = state.groups[key];
            let since = if self.bug == Some(Bug::TimestampHeardLate) { heard } else { since };
            let is_unchanged = published <= since || is_compacted && self.bug == Some(Bug::SafePointIgnored);
            let is_free = !locked.has(key) || self.bug == Some(Bug::LocksIgnored);
            actions.extend((is_unchanged && is_free).then_some(Action::Peek(key)));
        }
    }

    fn act(&self, state: &mut State, action: Action) {
        match action {
            Action::Commit(keys) => {
                (state.committed, state.writes) = (reversed(state.committed, keys), state.writes + 1)
            }
            Action::Apply(key) => {
                state.applied = reversed(state.applied, Set::of([key]));
                state.groups[key].published += 1;
                state.groups[key].is_compacted = false;
            }
            Action::Compact(key) => state.groups[key].is_compacted = true,
            Action::Hear(key) => state.groups[key].heard = state.groups[key].published,
            Action::BeginRound => {
                state.groups.iter_mut().for_each(|group| group.since = group.heard);
                if self.bug != Some(Bug::AnswersKeptForRetry) {
                    (state.answered, state.found) = Default::default();
                }
            }
            Action::Peek(key) => {
                state.answered = state.answered.with(key);
                state.found = state.found.or(state.applied.and(Set::of([key])));
            }
        }
        if matches!(action, Action::BeginRound) || !state.moments.is_empty() {
            state.moments = state.moments.with(number(state.committed));
        }
    }

    fn is_reliable(&self, _: &State, action: Action) -> bool {
        !matches!(action, Action::Commit(_) | Action::Compact(_))
    }

    fn is_finished(&self, state: &State) -> bool {
        state.answered == BOTH
    }

    fn properties() -> Vec<Property<Search<Self>>> {
        checks::properties()
    }
}
