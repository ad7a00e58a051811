//! The properties, bounds and broken variants of the model of commit epochs.

use stateright::Property;

use super::{Bug, Ceiling, Epochs, State, Way};
use crate::check::{CAN_FINISH, Hashed, Protocol, Search, assert_correct, assert_violates};
use crate::history::{self, Access, Status};
use crate::set::Set;

const ORDERED: &str = "one order";
const ATOMIC: &str = "atomic";
const DURABLE: &str = "durable";

const SHARES_EPOCH: &str = "two windows share an epoch";
const REFUSES: &str = "a claim keeps a window off the board";
const LOCK_WAITS: &str = "a lock waits for a window on the board";
const HOLDS_LONE: &str = "a durable lone write waits for the release of an epoch";
const CUTS: &str = "recovery finds an incomplete epoch";
const KEEPS: &str = "recovery keeps a window that was not answered";
const TRIMS: &str = "one log has dropped an epoch that another still has";
const HOLDS_COPY: &str = "a copy waits for the release of an epoch";
const SURVIVES: &str = "a write outlives the log of another core";
const HOLDS_CEILING: &str = "a new ceiling waits for the release of an epoch";

impl Epochs {
    /// The keys that a window writes, except those whose log was destroyed afterwards.
    fn kept_writes(&self, state: &State, window: usize) -> Set {
        self.windows[window]
            .1
            .writes
            .filter(|key| !(state.exposed.has(window) && state.lost.has(self.owners[key])))
    }

    fn is_whole(&self, state: &State, window: usize) -> bool {
        self.kept_writes(state, window).iter().all(|key| state.values[key].has(window))
    }

    /// The windows that have had an effect, or have returned a result.
    fn counted(&self, state: &State) -> Set {
        let has_effect =
            |window| self.kept_writes(state, window).iter().any(|key| state.values[key].has(window));
        Set::of(0..self.windows.len()).filter(has_effect).or(history::answered(&state.clients))
    }

    /// In the end, the cores hold all writes of a window that counts.
    fn is_atomic(&self, state: &State) -> bool {
        !self.is_finished(state) || self.counted(state).iter().all(|window| self.is_whole(state, window))
    }

    /// A write stays once a client has its reply, or has read it.
    fn is_durable(&self, state: &State) -> bool {
        let answered = history::answered(&state.clients);
        let seen = answered.iter().flat_map(|window| state.clients[window].seen).flatten();
        !self.is_finished(state) || seen.fold(answered, Set::or).iter().all(|it| self.is_whole(state, it))
    }
}

/// Whether a log has a durable record of this kind behind one that is held.
fn holds(state: &State, is_wanted: fn(&super::Record) -> bool) -> bool {
    let own = &state.cores[0];
    let mut behind = own.log[..own.synced].iter().skip_while(|record| !own.is_held(record)).skip(1);
    !state.is_recovering && behind.any(is_wanted)
}

pub fn properties() -> Vec<Property<Search<Epochs>>> {
    let (always, sometimes) = (Property::<Search<Epochs>>::always, Property::<Search<Epochs>>::sometimes);
    vec![
        always(ORDERED, |it, Hashed(state, _)| {
            history::is_ordered(&state.clients, it.protocol.counted(state), |key| state.values[key])
        }),
        always(ATOMIC, |it, state| it.protocol.is_atomic(&state.0)),
        always(DURABLE, |it, state| it.protocol.is_durable(&state.0)),
        sometimes(SHARES_EPOCH, |_, state| state.0.board.closed.iter().any(|it| it.windows.len() > 1)),
        sometimes(REFUSES, |_, state| state.0.clients[0].status == Status::Refused),
        sometimes(LOCK_WAITS, |it, Hashed(state, _)| {
            state.cores[0].claims.iter().any(|window| it.protocol.meets(window, 0, state.unlogged(0)))
        }),
        sometimes(HOLDS_LONE, |_, state| holds(&state.0, |record| !record.windows.is_empty())),
        sometimes(HOLDS_COPY, |_, state| holds(&state.0, |record| !record.copies.is_empty())),
        sometimes(HOLDS_CEILING, |_, Hashed(state, _)| {
            state.ceiling == Ceiling::Reached && holds(state, |record| record.raises_ceiling)
        }),
        sometimes(CUTS, |it, Hashed(state, _)| {
            state.is_recovering && it.protocol.incomplete_epoch(state).is_some()
        }),
        sometimes(KEEPS, |it, Hashed(state, _)| {
            state.clients[0].status == Status::Unknown && it.protocol.is_whole(state, 0)
        }),
        sometimes(TRIMS, |_, Hashed(state, _)| {
            state.is_recovering && state.trimmed[0].has(0) && !state.trimmed[1].has(0)
        }),
        sometimes(SURVIVES, |it, Hashed(state, _)| {
            state.lost.has(1) && it.protocol.is_finished(state) && state.clients[0].status == Status::Answered
        }),
    ]
}

fn bounds(owners: &[usize], windows: &[(Way, &str, &str)]) -> Epochs {
    let windows = windows.iter().map(|&(way, reads, writes)| (way, Access::of(reads, writes))).collect();
    Epochs { owners: owners.to_vec(), windows, ..Epochs::default() }
}

const WRITER: (Way, &str, &str) = (Way::Epoch, "", "ab");

fn with_crashes(bounds: Epochs) -> Epochs {
    Epochs { has_crashes: true, ..bounds }
}

fn with_trims(bounds: Epochs) -> Epochs {
    Epochs { has_trims: true, ..with_crashes(bounds) }
}

/// The second lone write lets the log drop the first.
fn copied_write() -> Epochs {
    let write = (Way::Lone, "", "a");
    Epochs { has_copies: true, ..with_trims(writer_and(&[write, write])) }
}

fn with_damage(bounds: Epochs) -> Epochs {
    Epochs { has_damage: true, ..with_crashes(bounds) }
}

fn with_loose_parts(bounds: Epochs) -> Epochs {
    Epochs { has_loose_parts: true, ..with_crashes(bounds) }
}

fn with_ceiling(bounds: Epochs) -> Epochs {
    Epochs { has_ceiling: true, ..bounds }
}

fn writer_and(others: &[(Way, &str, &str)]) -> Epochs {
    bounds(&[0, 1], &[&[WRITER], others].concat())
}

fn two_reads() -> Epochs {
    writer_and(&[(Way::Lone, "a", ""), (Way::Lone, "b", "")])
}

/// The two epochs share only one log.
fn three_cores() -> Epochs {
    bounds(&[0, 1, 2], &[WRITER, (Way::Epoch, "", "bc")])
}

#[test]
fn two_windows_and_a_transaction() {
    let bounds = with_crashes(writer_and(&[WRITER, (Way::Locks, "b", "a")]));
    assert_correct(bounds, &[SHARES_EPOCH, REFUSES, LOCK_WAITS, CUTS, KEEPS]);
}

#[test]
fn two_reads_and_a_lone_write() {
    let others = [(Way::Lone, "", "a"), (Way::Lone, "a", ""), (Way::Lone, "b", "")];
    assert_correct(with_loose_parts(writer_and(&others)), &[HOLDS_LONE, CUTS]);
}

#[test]
fn trimmed_logs_on_three_cores() {
    assert_correct(with_trims(three_cores()), &[TRIMS, CUTS, KEEPS]);
}

#[test]
fn a_lone_write_is_copied_forward() {
    assert_correct(copied_write(), &[HOLDS_COPY, CUTS]);
}

#[test]
fn a_destroyed_log() {
    assert_correct(with_damage(with_trims(writer_and(&[(Way::Lone, "", "a")]))), &[SURVIVES, HOLDS_LONE]);
    assert_correct(with_damage(with_loose_parts(three_cores())), &[SURVIVES]);
}

#[test]
fn timestamps_run_out() {
    assert_correct(with_ceiling(with_loose_parts(writer_and(&[WRITER]))), &[HOLDS_CEILING]);
}

#[test]
fn each_broken_variant_violates_its_invariant() {
    let (transaction, rivals) = (|| writer_and(&[(Way::Locks, "b", "a")]), || writer_and(&[WRITER]));
    let (alone, lone_write) = (|| with_crashes(writer_and(&[])), || writer_and(&[(Way::Lone, "", "a")]));
    for (bug, bounds, invariant) in [
        (Bug::WindowIgnoresClaim, transaction(), ORDERED),
        (Bug::EpochWaitsForClaim, transaction(), CAN_FINISH),
        (Bug::LockPassesBoard, transaction(), ORDERED),
        (Bug::EpochsOverlap, with_crashes(three_cores()), ATOMIC),
        (Bug::StampsNotReserved, with_ceiling(writer_and(&[])), CAN_FINISH),
        (Bug::OwnOrder, rivals(), ORDERED),
        (Bug::FirstFlushCounts, with_loose_parts(two_reads()), DURABLE),
        (Bug::AppliedBeforeRelease, with_crashes(two_reads()), DURABLE),
        (Bug::EarlierRecordPasses, with_loose_parts(lone_write()), DURABLE),
        (Bug::LaterRecordPasses, with_crashes(lone_write()), DURABLE),
        (Bug::ReadMissesRelease, two_reads(), ORDERED),
        (Bug::PartNotRepeated, with_trims(writer_and(&[])), DURABLE),
        (Bug::TrimTrustsHeldCopy, copied_write(), DURABLE),
        (Bug::NothingCut, alone(), ATOMIC),
        (Bug::JudgedBeforeSync, alone(), ATOMIC),
        (Bug::LostLogLacksEpoch, with_damage(lone_write()), DURABLE),
        (Bug::OldDamageCounts, with_damage(alone()), ATOMIC),
        (Bug::AnyDamageCounts, with_damage(three_cores()), ATOMIC),
        (Bug::CutBeforeMark, with_crashes(three_cores()), DURABLE),
        (Bug::OpenedBeforeMark, alone(), DURABLE),
    ] {
        assert_violates(Epochs { bug: Some(bug), ..bounds }, bug, invariant);
    }
}
