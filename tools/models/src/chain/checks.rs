//! The properties, bounds and broken variants of the chain model.

use stateright::Property;

use super::{BOTH, Bug, Chain, Plan, SESSIONS};
use crate::check::{Hashed, Search, assert_correct, assert_violates};
use crate::set::Set;

const SERIALIZABLE: &str = "serializable";
const DURABLE_REPLIES: &str = "durable replies";
const ALL_CHAINED: &str = "all sessions wait for one sync";
const SHOWS_BOTH: &str = "the reader shows both writers";

pub fn properties() -> Vec<Property<Search<Chain>>> {
    let (always, sometimes) = (Property::<Search<Chain>>::always, Property::<Search<Chain>>::sometimes);
    vec![
        always(SERIALIZABLE, |_, state| !state.0.has_used_stale_read),
        always(DURABLE_REPLIES, |_, Hashed(state, _)| {
            Set::of(state.log[..state.durable].iter().map(|entry| entry.0)).has_all(state.shown)
        }),
        sometimes(ALL_CHAINED, |_, Hashed(state, _)| state.durable == 0 && state.log.len() == SESSIONS),
        sometimes(SHOWS_BOTH, |_, state| state.0.shown.has_all(BOTH)),
    ]
}

/// The second session leaves a key undeclared, and the third writes these keys.
fn bounds(writes: Set, bug: Option<Bug>) -> Chain {
    let whole = Plan { declared: BOTH, writes: BOTH };
    Chain { plans: [whole, Plan { declared: Set::of([0]), ..whole }, Plan { writes, ..whole }], bug }
}

#[test]
fn three_writers() {
    assert_correct(bounds(Set::of([1]), None), &[ALL_CHAINED]);
}

#[test]
fn two_writers_and_a_reader() {
    assert_correct(bounds(Set::EMPTY, None), &[SHOWS_BOTH]);
}

#[test]
fn each_broken_variant_violates_its_invariant() {
    for (bug, invariant) in [
        (Bug::LaterLockPasses, SERIALIZABLE),
        (Bug::PlainWritePassed, SERIALIZABLE),
        (Bug::EndedLocksInherited, SERIALIZABLE),
        (Bug::UnlockedRowsInherited, SERIALIZABLE),
        (Bug::ReaderRepliesEarly, DURABLE_REPLIES),
    ] {
        assert_violates(bounds(Set::EMPTY, Some(bug)), bug, invariant);
    }
}
