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
const ONE_ROUND: &str = "the client has its reply before the decision";
const ONE_SYNC: &str = "all records wait for one sync";
const FALLS_BACK: &str = "the coordinator awaits its prepares";
const RESOLVES_FIRST: &str = "a secondary applies the writes before the primary";
const REPLIES_FIRST: &str = "the client has its reply before a secondary applies its prepare";
const PASSES_READER: &str = "a local read sees a commit through the lock of a reader";

impl Commit {
    /// A read without locks must see exactly the committed writes.
    fn is_atomic(&self, state: &State) -> bool {
        self.readable(state).iter().all(|group| state.groups[group].value == self.true_value(state, group))
    }

    /// An attempt that is reported as aborted never commits, so a retry cannot run a job twice.
    fn has_true_replies(&self, state: &State) -> bool {
        (0..self.plans.len()).filter(|it| !self.plans[*it].writes.is_empty()).all(|attempt| {
            let lie =
                if state.history.committed.has(attempt) { Outcome::Aborted } else { Outcome::Committed };
            !state.attempts[attempt].is(lie)
        })
    }

    /// A successful attempt or a local read sees all writes of an attempt to its keys, or none.
    fn has_consistent_reads(&self, state: &State) -> bool {
        let local = (self.readable(state), state.groups.each_ref().map(|it| it.value));
        let readers = state.attempts.iter().filter(|it| it.is(Outcome::Committed));
        readers.map(|it| (self.groups, it.fetched)).chain([local]).all(|(groups, values)| {
            self.plans.iter().enumerate().all(|(writer, plan)| {
                let written = plan.writes.and(groups);
                let seen = written.filter(|group| values[group].has(writer));
                seen.is_empty() || seen == written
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
        sometimes(ONE_ROUND, |_, Hashed(state, _)| {
            state.attempts[0].is(Outcome::Committed) && state.groups[0].is_prepared(0)
        }),
        sometimes(ONE_SYNC, |_, Hashed(state, _)| state.unsynced == [1, 2, 0, 1, 2]),
        sometimes(FALLS_BACK, |_, Hashed(state, _)| state.attempts[0].phase == Phase::Preparing),
        sometimes(RESOLVES_FIRST, |_, Hashed(state, _)| {
            state.groups[1].value.has(0) && !state.groups[0].value.has(0)
        }),
        sometimes(REPLIES_FIRST, |_, Hashed(state, _)| {
            state.attempts[0].is(Outcome::Committed) && state.groups[1].is_logging(0)
        }),
        sometimes(PASSES_READER, |it, Hashed(state, _)| {
            it.protocol.readable(state) == BOTH
                && state.groups[1].lock.is_some()
                && state.groups[1].value.has(0)
        }),
    ]
}

const BOTH: Set = Set::EMPTY.with(0).with(1);
const WRITER: Plan = Plan { primary: 0, writes: BOTH, is_retry: false };

/// The third group is only read.
fn three_groups() -> Commit {
    Commit {
        groups: Set::of(0..3),
        plans: vec![WRITER],
        has_one_log: false,
        has_plain_write: true,
        is_staged: false,
        bug: None,
    }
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

fn rivals() -> Commit {
    Commit { groups: BOTH, ..two_attempts(Plan { primary: 1, ..WRITER }) }
}

fn one_log(bounds: Commit) -> Commit {
    Commit { has_one_log: true, ..bounds }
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
    assert_correct(reader(), &[SEES_FIRST, SEES_WRITE, PASSES_READER]);
}

#[test]
fn two_writers_with_different_primaries() {
    assert_correct(rivals(), &[SEES_FIRST, ROLLS_FORWARD, ROLLS_BACK]);
}

#[test]
fn one_transaction_on_one_log() {
    let situations =
        [ONE_SYNC, FALLS_BACK, RESOLVES_FIRST, REPLIES_FIRST, ROLLS_FORWARD, ROLLS_BACK, SEES_WRITE];
    assert_correct(one_log(three_groups()), &situations);
}

#[test]
fn a_writer_and_a_reader_on_one_log() {
    assert_correct(one_log(reader()), &[SEES_FIRST, PASSES_READER]);
}

#[test]
fn two_writers_on_one_log() {
    let bounds = Commit { has_plain_write: false, ..one_log(rivals()) };
    assert_correct(bounds, &[SEES_FIRST, SECOND_COMMITS, RESOLVES_FIRST]);
}

fn staged(bounds: Commit) -> Commit {
    Commit { is_staged: true, ..bounds }
}

#[test]
fn one_staged_transaction() {
    assert_correct(staged(three_groups()), &[ONE_ROUND, ROLLS_FORWARD, FORGOTTEN, SEES_WRITE]);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn two_staged_transactions() {
    assert_correct(Commit { has_plain_write: false, ..staged(rivals()) }, &[ONE_ROUND, SEES_FIRST]);
}

#[test]
fn each_broken_variant_violates_its_invariant() {
    let primary_last = Commit { groups: BOTH, plans: vec![Plan { primary: 1, ..WRITER }], ..three_groups() };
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
        (Bug::RecordsLoggedByGroup, one_log(three_groups()), ATOMIC),
        (Bug::RecordsLoggedByGroup, one_log(primary_last), ATOMIC),
        (Bug::OneSyncWithReplicas, three_groups(), ATOMIC),
        (Bug::CommitAfterRefusedPrepare, one_log(three_groups()), ATOMIC),
        (Bug::ResolveAfterRefusedCommit, one_log(three_groups()), ATOMIC),
        (Bug::ResolveBeforeDecision, staged(three_groups()), ATOMIC),
        (Bug::ProbeIgnoresLocks, staged(three_groups()), ATOMIC),
        (Bug::RecoveryTrustsOnePrepare, staged(three_groups()), ATOMIC),
        (Bug::LaterDecisionWins, staged(three_groups()), ATOMIC),
        (Bug::LostReplyMeansAborted, staged(three_groups()), TRUE_REPLIES),
        (Bug::CommitSentTwice, three_groups(), TRUE_REPLIES),
        (Bug::LostReplyMeansAborted, three_groups(), TRUE_REPLIES),
        (Bug::ForgottenMeansAborted, three_groups(), TRUE_REPLIES),
        (Bug::ReadsNotConfirmed, reader(), CONSISTENT_READS),
        (Bug::LocalReadPassesLock, one_log(three_groups()), CONSISTENT_READS),
        (Bug::SecondaryNeverAsks, three_groups(), CAN_FINISH),
        (Bug::PrimaryNeverForgets, three_groups(), CAN_FINISH),
    ] {
        assert_violates(Commit { bug: Some(bug), ..bounds }, bug, invariant);
    }
}
