//! The properties, bounds and broken variants of the model of prepared commands.

use stateright::Property;

use super::gate::{Holder, Stage};
use super::{Access, Bug, HandOver, Phase, Prepared, Record, Request, State, Status, Way, Window};
use crate::check::{CAN_FINISH, Hashed, Protocol, Search, assert_correct, assert_violates};
use crate::history;
use crate::set::Set;

const ORDERED: &str = "one order";
const ATOMIC: &str = "atomic";
const TRUE_REPLIES: &str = "true replies";
const ONCE: &str = "at most once";

const REPLIES_EARLY: &str = "a client has its reply before any group has run its window";
const OVERTAKES: &str = "a round takes effect before one that was prepared earlier in that group";
const LONE_STAMPED: &str = "a lone window waits with a stamp";
const DROPS_ONE: &str = "a round commits without one of its windows";
const LOCK_WAITS: &str = "a lock waits for an intent";
const VALIDATES: &str = "a validated read has seen a round";
const ROLLS_FORWARD: &str = "recovery completes a round whose origin has died";
const BARS: &str = "a probe bars a Prepare that is still on its way";
const GIVES_UP_LATE: &str = "an origin gives up after recovery has decided";
const MOVES_ROUND: &str = "the source is deleted after it has resolved a round";

impl Prepared {
    fn writers(&self, state: &State, key: usize) -> Set {
        state.groups[self.owner(state, key)].values[key]
    }

    /// Whether a window has had an effect, or has returned a result.
    fn counts(&self, state: &State, window: usize) -> bool {
        let client = &state.clients[window];
        client.status == Status::Answered
            || self.windows[window].access.writes.iter().any(|key| self.writers(state, key).has(window))
    }

    /// Whether one serial order explains all values, and agrees with real time.
    fn is_ordered(&self, state: &State) -> bool {
        let windows = Set::of(0..self.windows.len()).filter(|window| self.counts(state, window));
        history::is_ordered(&state.clients, windows, |key| self.writers(state, key))
    }

    /// In the end, the owners hold all writes of a window that counts.
    fn is_atomic(&self, state: &State) -> bool {
        let is_whole = |window: usize| {
            self.windows[window].access.writes.iter().all(|key| self.writers(state, key).has(window))
        };
        !self.is_finished(state) || (0..self.windows.len()).all(|it| !self.counts(state, it) || is_whole(it))
    }

    /// The origin sends a refused window again, so that window must never take effect.
    fn has_true_replies(&self, state: &State) -> bool {
        (0..self.windows.len())
            .all(|it| state.clients[it].status != Status::Refused || !self.counts(state, it))
    }
}

pub fn properties() -> Vec<Property<Search<Prepared>>> {
    let (always, sometimes) = (Property::<Search<Prepared>>::always, Property::<Search<Prepared>>::sometimes);
    fn any_status(state: &State, status: Status) -> bool {
        state.clients.iter().any(|client| client.status == status)
    }
    vec![
        always(ORDERED, |it, state| it.protocol.is_ordered(&state.0)),
        always(ATOMIC, |it, state| it.protocol.is_atomic(&state.0)),
        always(TRUE_REPLIES, |it, state| it.protocol.has_true_replies(&state.0)),
        always(ONCE, |_, state| state.0.clients.iter().all(|client| !client.is_repeated)),
        sometimes(REPLIES_EARLY, |_, Hashed(state, _)| {
            state.clients[0].status == Status::Answered && state.clients[0].seen == [None; _]
        }),
        sometimes(OVERTAKES, |_, Hashed(state, _)| {
            matches!(&state.groups[0].claims[..], [first, second]
if matches!((first.stage, second.stage), (Stage::Stamped(_) | Stage::Final(_), Stage::Logged))
&& (first.holder, second.holder) == (Holder::Round(0), Holder::Round(1)))
        }),
        sometimes(LONE_STAMPED, |_, Hashed(state, _)| {
            state.groups[0]
                .claims
                .iter()
                .any(|it| matches!((it.holder, it.stage), (Holder::Lone(_), Stage::Final(_))))
        }),
        sometimes(DROPS_ONE, |_, Hashed(state, _)| {
            state.rounds[0].votes.iter().any(|vote| vote.dropped.len() == 1)
                && state.clients[..2].iter().any(|client| client.status == Status::Answered)
                && any_status(state, Status::Refused)
        }),
        sometimes(LOCK_WAITS, |_, Hashed(state, _)| {
            matches!(&state.groups[0].claims[..], [first, second]
                if first.holder == Holder::Round(0) && first.access.conflicts(second.access)
                    && matches!(second.holder, Holder::Lock(_)))
        }),
        sometimes(VALIDATES, |it, Hashed(state, _)| {
            it.protocol.windows.iter().zip(&state.clients).any(|(plan, client)| {
                plan.way == Way::Validated
                    && client.status == Status::Answered
                    && client.seen[0].is_some_and(|seen| seen.has(0))
            })
        }),
        sometimes(ROLLS_FORWARD, |it, Hashed(state, _)| {
            state.clients[0].status == Status::Unknown && it.protocol.counts(state, 0)
        }),
        sometimes(BARS, |_, Hashed(state, _)| {
            state.groups[1].barred > 0 && state.rounds[0].network[Request::Prepare as usize].has(1)
        }),
        sometimes(GIVES_UP_LATE, |_, Hashed(state, _)| {
            state.rounds[0].phase == Phase::Inquiring && state.groups[0].records[0] == Some(Record::Decided)
        }),
        sometimes(MOVES_ROUND, |_, Hashed(state, _)| {
            state.hand_over == HandOver::SourceDeleted && state.groups[1].values[1].has(0)
        }),
    ]
}

fn window(way: Way, reads: &str, writes: &str) -> Window {
    Window { access: Access::of(reads, writes), way }
}

/// The primary of each round is a different one of its groups, where possible.
fn bounds<const N: usize>(owners: &[usize], windows: [Window; N]) -> Prepared {
    let mut bounds = Prepared { owners: owners.to_vec(), windows: windows.to_vec(), ..Prepared::default() };
    bounds.primaries = (0..N)
        .map(|round| (round, bounds.groups_of(bounds.windows_of(round))))
        .map_while(|(round, groups)| groups.iter().nth(round % groups.len().max(1) as usize))
        .collect();
    bounds
}

fn with_leader_changes(bounds: Prepared) -> Prepared {
    Prepared { has_leader_changes: true, ..with_recovery(bounds) }
}

fn with_slow_gates(bounds: Prepared) -> Prepared {
    Prepared { has_slow_gates: true, ..bounds }
}

fn with_recovery(bounds: Prepared) -> Prepared {
    Prepared { has_recovery: true, ..bounds }
}

fn with_timeouts(bounds: Prepared) -> Prepared {
    Prepared { has_timeouts: true, ..with_recovery(bounds) }
}

fn with_faults(bounds: Prepared) -> Prepared {
    with_leader_changes(with_timeouts(bounds))
}

fn writer(round: usize) -> Window {
    window(Way::Round(round), "", "ab")
}

fn rivals() -> Prepared {
    bounds(&[0, 1], [writer(0), writer(1)])
}

fn abandoned_rivals() -> Prepared {
    Prepared { has_dead_origins: true, ..with_recovery(rivals()) }
}

fn rivals_and(other: Window) -> Prepared {
    bounds(&[0, 1], [writer(0), writer(1), other])
}

fn round_and(other: Window) -> Prepared {
    bounds(&[0, 1], [writer(0), other])
}

/// The lock meets only the first window.
fn two_windows_and_a_lock() -> Prepared {
    let second = window(Way::Round(0), "b", "c");
    bounds(&[0, 1, 0], [writer(0), second, window(Way::Locks, "", "a")])
}

/// The lone window waits for the lock on one key, and meets the round on another.
fn lone_window_behind_a_lock() -> Prepared {
    bounds(&[0, 1, 0], [writer(0), window(Way::Lone, "", "ac"), window(Way::Locks, "b", "c")])
}

/// Two rounds order the lone write before a reply from groups that have never heard of it.
fn chain_behind_a_lone_write() -> Prepared {
    let (second, write) = (window(Way::Round(1), "", "bc"), window(Way::Lone, "", "ad"));
    bounds(&[0, 1, 2, 0], [writer(0), second, write, window(Way::Lone, "d", "")])
}

/// A round writes one key of the read, and a later lone write changes the other.
fn read_of_two_keys() -> Prepared {
    bounds(&[0, 1, 0], [writer(0), writer(1), window(Way::Lone, "", "c"), window(Way::Lone, "ac", "")])
}

fn three_groups() -> Prepared {
    bounds(&[0, 1, 2], [window(Way::Round(0), "c", "ab")])
}

fn hand_over(primary: usize) -> Prepared {
    Prepared { has_hand_over: true, primaries: vec![primary], ..round_and(window(Way::Lone, "b", "")) }
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn two_rounds_and_a_lone_request() {
    assert_correct(
        with_slow_gates(rivals_and(window(Way::Lone, "", "a"))),
        &[REPLIES_EARLY, OVERTAKES, LONE_STAMPED],
    );
    assert_correct(rivals_and(window(Way::Lone, "a", "")), &[OVERTAKES]);
}

#[test]
fn two_rounds_and_a_validated_read() {
    assert_correct(rivals_and(window(Way::Validated, "ab", "")), &[VALIDATES]);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn two_rounds_and_a_transaction() {
    assert_correct(rivals_and(window(Way::Locks, "b", "a")), &[LOCK_WAITS, OVERTAKES]);
}

#[test]
fn a_lock_drops_one_window_of_a_round() {
    assert_correct(with_faults(two_windows_and_a_lock()), &[DROPS_ONE, LOCK_WAITS]);
}

#[test]
fn a_lone_window_waits_for_a_lock_and_a_round() {
    assert_correct(with_leader_changes(lone_window_behind_a_lock()), &[LONE_STAMPED]);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_read_follows_a_chain_of_rounds() {
    assert_correct(chain_behind_a_lone_write(), &[REPLIES_EARLY]);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_lone_read_of_two_keys() {
    assert_correct(read_of_two_keys(), &[LONE_STAMPED]);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn one_round_in_three_groups_under_faults() {
    assert_correct(with_faults(three_groups()), &[ROLLS_FORWARD, BARS, GIVES_UP_LATE]);
}

#[test]
fn one_round_and_a_validated_read_under_faults() {
    assert_correct(with_faults(round_and(window(Way::Validated, "ab", ""))), &[VALIDATES, ROLLS_FORWARD]);
}

#[test]
fn a_hand_over_under_faults() {
    for primary in [0, 1] {
        assert_correct(with_faults(hand_over(primary)), &[MOVES_ROUND, ROLLS_FORWARD]);
    }
}

#[test]
fn two_rounds_whose_origins_die() {
    assert_correct(abandoned_rivals(), &[OVERTAKES, ROLLS_FORWARD, BARS]);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn two_rounds_under_faults() {
    assert_correct(with_leader_changes(rivals()), &[OVERTAKES, ROLLS_FORWARD, BARS]);
}

#[test]
fn each_broken_variant_violates_its_invariant() {
    let transaction = || round_and(window(Way::Locks, "", "ab"));
    let lone = |reads, writes| round_and(window(Way::Lone, reads, writes));
    let one_round = || with_timeouts(bounds(&[0, 1], [writer(0)]));
    for (bug, bounds, invariant) in [
        (Bug::PrepareIgnoresHeldLock, transaction(), ORDERED),
        (Bug::PrepareIgnoresAwaitedLock, with_slow_gates(transaction()), ORDERED),
        (Bug::PrepareWaitsForLock, transaction(), CAN_FINISH),
        (Bug::PrepareIgnoresFence, hand_over(0), ATOMIC),
        (Bug::PrepareSentTwice, one_round(), ONCE),
        (Bug::OwnStampIsFinal, rivals(), ORDERED),
        (Bug::DroppedOnlyHere, two_windows_and_a_lock(), TRUE_REPLIES),
        (Bug::ReplyAfterOnePrepare, lone("b", ""), ORDERED),
        (Bug::ResolvePassesLowerIntent, rivals(), ORDERED),
        (Bug::UnknownStampIgnored, with_slow_gates(rivals()), ORDERED),
        (Bug::ReadPassesIntent, lone("a", ""), ORDERED),
        (Bug::ReadPassesUnappliedWrite, chain_behind_a_lone_write(), ORDERED),
        (Bug::ReadOfTwoKeysHasNoStamp, read_of_two_keys(), ORDERED),
        (Bug::WritePassesIntent, lone("", "a"), ORDERED),
        (Bug::StampTakenBehindLock, lone_window_behind_a_lock(), ORDERED),
        (Bug::LockPassesIntent, transaction(), ORDERED),
        (Bug::FencePassesIntent, hand_over(0), ATOMIC),
        (Bug::ProbeBarsNothing, one_round(), ATOMIC),
        (Bug::OriginAbortsWithoutPrimary, one_round(), TRUE_REPLIES),
        (Bug::RecoveryCommitsWithoutDecide, one_round(), TRUE_REPLIES),
        (Bug::DecisionWaitsForResolve, abandoned_rivals(), CAN_FINISH),
        (Bug::ForgottenMeansAborted, one_round(), TRUE_REPLIES),
        (Bug::OutcomeNotKept, one_round(), ATOMIC),
        (Bug::GroupDeletedWithOutcome, with_recovery(hand_over(0)), ATOMIC),
        (Bug::IntentsNotRestored, with_leader_changes(lone("a", "")), ORDERED),
        (Bug::BarNotReplicated, with_faults(one_round()), ATOMIC),
        (Bug::ValidationIgnoresIntent, round_and(window(Way::Validated, "ab", "")), ORDERED),
    ] {
        assert_violates(Prepared { bug: Some(bug), ..bounds }, bug, invariant);
    }
}
