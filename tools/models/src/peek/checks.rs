//! The properties and broken variants of the model of reads without locks.

use stateright::Property;

use super::{BOTH, Bug, Peeks, number};
use crate::check::{Hashed, Search, assert_correct, assert_violates};

const LINEARIZABLE: &str = "linearizable";
const OVERLAPS: &str = "a write commits during a read that succeeds";

pub fn properties() -> Vec<Property<Search<Peeks>>> {
    let (always, sometimes) = (Property::<Search<Peeks>>::always, Property::<Search<Peeks>>::sometimes);
    vec![
        always(LINEARIZABLE, |_, Hashed(state, _)| {
            state.answered != BOTH || state.moments.has(number(state.found))
        }),
        sometimes(OVERLAPS, |_, Hashed(state, _)| state.answered == BOTH && state.found != state.committed),
    ]
}

#[test]
fn a_read_beside_four_writes() {
    assert_correct(Peeks { bug: None }, &[OVERLAPS]);
}

#[test]
fn each_broken_variant_violates_its_invariant() {
    for bug in [Bug::LocksIgnored, Bug::TimestampHeardLate, Bug::SafePointIgnored, Bug::AnswersKeptForRetry] {
        assert_violates(Peeks { bug: Some(bug) }, bug, LINEARIZABLE);
    }
}
