//! The properties, bounds and broken variants of the commit model.

use pinion_state::operation::transaction::Verdict;
use stateright::Property;

use super::participant::started;
use super::{Bug, Commit, Outcome, PLAIN, Phase, Plan, Request, State};
use crate::check::{CAN_FINISH, Hashed, Search, assert_correct, assert_violates};
use crate::set::Set;

const ATOMIC: &str = "atomic";
const SERIALIZABLE: &str = "serializable";
const TRUE_REPLIES: &str = "true replies";
const CONSISTENT_READS: &str = "consistent reads";

const ROLLS_FORWARD: &str = "recovery completes a commit";
const ROLLS_BACK: &str = "recovery undoes a prepare";
const FORGOTTEN: &str = "the coordinator asks for a forgotten decision";
const LATE_INQUIRY: &str = "a late inquiry calls a committed attempt aborted";
const SEES_WRITE: &str = "a commit builds on the plain write";
const SECOND_COMMITS: &str = "the second attempt commits while the first has a request in flight";
const SEES_FIRST: &str = "the second attempt commits and has read the first";

impl Commit {
    /// A plain read passes the gate of any unlocked key. It must see exactly the committed writes.
    fn is_atomic(&self, state: &State) -> bool {
        let unlocked = self.groups.filter(|group| state.groups[group].lock.is_none());
        unlocked.iter().all(|group| state.groups[group].value == self.true_value(state, group))
    }

    /// An attempt that is reported as aborted never commits, so a retry cannot run a job twice.
    fn has_true_replies(&self, state: &State) -> bool {
        (0..self.plans.len()).filter(|it| !self.plans[*it].writes.is_empty()).all(|attempt| {
            let lie =
                if state.history.committed.has(attempt) { Outcome::Aborted } else { Outcome::Committed };
            !state.attempts[attempt].is(lie)
        })
    }

    /// A successful attempt has seen all writes of another one, or none.
    fn has_consistent_reads(&self, state: &State) -> bool {
        state.attempts.iter().filter(|it| it.is(Outcome::Committed)).all(|reader| {
            self.plans.iter().enumerate().all(|(writer, plan)| {
                let seen = plan.writes.filter(|group| reader.fetched[group].has(writer));
                seen.is_empty() || seen == plan.writes
            })
        })
    }
}

pub fn properties() -> Vec<Property<Search<Commit>>> {
    let (always, sometimes) = (Property::<Search<Commit>>::always, Property::<Search<Commit>>::sometimes);
    fn first_has_sent(state: &State, request: Request) -> bool {
        !state.network[0][request as usize].is_empty()
    }
    vec![
        always(ATOMIC, |it, state| it.protocol.is_atomic(&state.0)),
        always(SERIALIZABLE, |_, state| !state.0.history.has_committed_stale_read),
        always(TRUE_REPLIES, |it, state| it.protocol.has_true_replies(&state.0)),
        always(CONSISTENT_READS, |it, state| it.protocol.has_consistent_reads(&state.0)),
        sometimes(ROLLS_FORWARD, |_, Hashed(state, _)| {
            state.attempts[0].is(Outcome::Unknown) && state.groups[1].value.has(0)
        }),
        sometimes(ROLLS_BACK, |_, Hashed(state, _)| {
            let is_undone = !state.groups[1].has_record(0) && !state.groups[1].value.has(0);
            state.attempts[0].is(Outcome::Unknown) && first_has_sent(state, Request::Commit) && is_undone
        }),
        sometimes(FORGOTTEN, |it, Hashed(state, _)| {
            state.attempts[0].phase == Phase::Inquiring
                && it.protocol.verdict(state, 0, started(0)) == Verdict::Forgotten
        }),
        sometimes(LATE_INQUIRY, |_, Hashed(state, _)| {
            state.history.committed.has(0) && first_has_sent(state, Request::ResolveAborted)
        }),
        sometimes(SEES_WRITE, |_, Hashed(state, _)| {
            state.attempts[0].is(Outcome::Committed) && state.attempts[0].fetched[1].has(PLAIN)
        }),
        sometimes(SECOND_COMMITS, |_, Hashed(state, _)| {
            state.attempts[1].is(Outcome::Committed) && first_has_sent(state, Request::Commit)
        }),
        sometimes(SEES_FIRST, |_, Hashed(state, _)| {
            state.attempts[1].is(Outcome::Committed) && state.attempts[1].fetched[1].has(0)
        }),
    ]
}

const BOTH: Set = Set::EMPTY.with(0).with(1);
const WRITER: Plan = Plan { primary: 0, writes: BOTH, is_retry: false };

/// The third group is only read.
fn three_groups() -> Commit {
    Commit { groups: Set::of(0..3), plans: vec![WRITER], bug: None }
}

fn two_attempts(second: Plan) -> Commit {
    Commit { plans: vec![WRITER, second], ..three_groups() }
}

fn retry() -> Commit {
    two_attempts(Plan { is_retry: true, ..WRITER })
}

fn reader() -> Commit {
    Commit { groups: BOTH, ..two_attempts(Plan { writes: Set::EMPTY, ..WRITER }) }
}

#[test]
fn one_transaction_in_three_groups() {
    assert_correct(three_groups(), &[ROLLS_FORWARD, ROLLS_BACK, FORGOTTEN, LATE_INQUIRY, SEES_WRITE]);
}

#[test]
fn a_transaction_and_its_retry() {
    assert_correct(retry(), &[SECOND_COMMITS, SEES_WRITE]);
}

#[test]
fn a_writer_and_a_reader() {
    assert_correct(reader(), &[SEES_FIRST, SEES_WRITE]);
}

#[test]
fn two_writers_with_different_primaries() {
    let rivals = two_attempts(Plan { primary: 1, ..WRITER });
    assert_correct(Commit { groups: BOTH, ..rivals }, &[SEES_FIRST, ROLLS_FORWARD, ROLLS_BACK]);
}

#[test]
fn each_broken_variant_violates_its_invariant() {
    for (bug, bounds, invariant) in [
        (Bug::LockBeforeEarlierWrites, three_groups(), SERIALIZABLE),
        (Bug::LockSentTwice, three_groups(), SERIALIZABLE),
        (Bug::PrepareWithoutLock, three_groups(), SERIALIZABLE),
        (Bug::ReadSecondaryNotPrepared, three_groups(), SERIALIZABLE),
        (Bug::CommitBeforePrepares, three_groups(), ATOMIC),
        (Bug::CommitWithoutLock, three_groups(), ATOMIC),
        (Bug::VerdictIgnoresLocks, three_groups(), ATOMIC),
        (Bug::ForgetBeforeResolve, three_groups(), ATOMIC),
        (Bug::PreparedLocksNotRestored, three_groups(), ATOMIC),
        (Bug::CommitSentTwice, three_groups(), TRUE_REPLIES),
        (Bug::LostReplyMeansAborted, three_groups(), TRUE_REPLIES),
        (Bug::ForgottenMeansAborted, three_groups(), TRUE_REPLIES),
        (Bug::ReadsNotConfirmed, reader(), CONSISTENT_READS),
        (Bug::SecondaryNeverAsks, three_groups(), CAN_FINISH),
        (Bug::PrimaryNeverForgets, three_groups(), CAN_FINISH),
    ] {
        assert_violates(Commit { bug: Some(bug), ..bounds }, bug, invariant);
    }
}
