//! Collects the writes that this core logs as one step, in the order of their arrival.
//!
//! A write joins the round only if its group would take it at once. That must still hold when the round is appended. So
//! the exchange appends it before it executes any other request.

use pinion_metrics::stages::Stage;
use pinion_shard::{Admission, Groups};
use pinion_state::operation::keyspace::Query;
use pinion_state::operation::{Encode, Program};
use pinion_state::{BatchBuf, HEADER_BYTES, Keyspace};
use pinion_wal::{GroupId, Wal};

use super::flight::{Flights, Recipient};
use super::forecast::Forecasts;
use super::outbound::{OutboundBuffer, Target};
use super::{Collector, Context, Exchange};

/// The most that a write adds to a round besides its arguments. It may begin a batch and an entry.
pub const WRITE_OVERHEAD_BYTES: usize = HEADER_BYTES + Wal::ENTRY_OVERHEAD_BYTES + 128;

/// The writes that are not in the log yet.
#[derive(Default)]
pub(super) struct Round {
    buffer: OutboundBuffer,
    /// The bytes that its entries will take in the log.
    bytes: usize,
    /// What the first half of the budget for proposals had left when the first write asked to join. The other half is for
    /// the writes that cannot join, which would be refused otherwise.
    room_bytes: usize,
    /// The answers of the groups that were asked, by their places in the routes.
    admissions: Vec<Option<Admission>>,
    asked_places: Vec<u32>,
    forecasts: Forecasts,
    /// Memory for the finished batches.
    finished: Vec<(GroupId, BatchBuf)>,
}

impl Round {
    pub fn new() -> Self {
        let mut round = Self::default();
        round.buffer.is_admitted = true;
        round
    }

    pub const fn is_empty(&self) -> bool {
        self.buffer.batches.is_empty()
    }
}

impl Exchange {
    /// Whether the round must be appended before a write with so many bytes of arguments can join one.
    #[inline]
    pub fn is_round_full(&self, groups: &Groups, bytes: usize) -> bool {
        !self.round.is_empty() && self.round.bytes + bytes + WRITE_OVERHEAD_BYTES > groups.round_bytes_max()
    }

    /// Whether a write with so many bytes of arguments may join the round. `place` is that of its group in the routes.
    #[inline]
    pub fn round_admission(
        &mut self,
        groups: &Groups,
        place: u32,
        target: Target,
        bytes: usize,
    ) -> Admission {
        let round = &mut self.round;
        let admission = match round.admissions.get(place as usize) {
            Some(&Some(admission)) => admission,
            _ => round.ask(groups, place, target),
        };
        let is_open = matches!(admission, Admission::Open | Admission::HasClaims);
        if is_open && round.bytes + bytes > round.room_bytes { Admission::Throttled } else { admission }
    }

    /// What the rounds do to their keys.
    #[inline]
    pub const fn forecasts(&mut self) -> &mut Forecasts {
        &mut self.round.forecasts
    }

    /// Adds an admitted command to the round.
    #[inline]
    pub fn join_round<W: Recipient>(
        &mut self,
        target: (Target, Keyspace),
        write: &Program<'_>,
        recipient: W,
        flights: &mut Flights<W>,
    ) {
        let Self { round: Round { buffer, bytes, .. }, spare, .. } = self;
        let written = match write {
            // The round is far smaller than a batch, unless this is its only write.
            Program::Command(command) => buffer.push_write(target, command, 0, recipient, flights, spare),
            Program::Operation(operation) => {
                buffer.push_operation(target, *operation, recipient, flights, spare)
            }
            &Program::Read(read) => buffer.push_operation(
                target,
                Query { read }.encode().as_operation(),
                recipient,
                flights,
                spare,
            ),
            Program::Reap(_) => unreachable!("a round has only the commands of clients"),
        };
        *bytes +=
            written.bytes + if written.position == 1 { HEADER_BYTES + Wal::ENTRY_OVERHEAD_BYTES } else { 0 };
    }
}

impl Round {
    #[inline(never)]
    fn ask(&mut self, groups: &Groups, place: u32, (group, epoch): Target) -> Admission {
        if self.asked_places.is_empty() {
            self.room_bytes = groups.proposal_room_bytes().saturating_sub(groups.proposal_bytes()) / 2;
        }
        self.asked_places.push(place);
        if self.admissions.len() <= place as usize {
            self.admissions.resize(place as usize + 1, None);
        }
        *self.admissions[place as usize].insert(groups.admission(group, epoch))
    }
}

impl<C: Collector> Context<'_, C> {
    /// Passes the round to the groups, which log all its writes or refuse all.
    #[inline]
    pub fn append_round(&mut self) {
        if !self.state.round.asked_places.is_empty() {
            self.end_round();
        }
    }

    fn end_round(&mut self) {
        let round = &mut self.state.round;
        round.asked_places.drain(..).for_each(|place| round.admissions[place as usize] = None);
        if round.is_empty() {
            return round.forecasts.clear_round();
        }
        let number = round.forecasts.end_round();
        round.buffer.expected_bytes = std::mem::take(&mut round.bytes) * 5 / 4 / round.buffer.batches.len();
        let parsed = self.clock.counter();
        self.spin_if_planted(parsed);
        let Exchange { round, node, core, parked, executor, .. } = self.state;
        let first = executor.foreign.len();
        for mut batch in round.buffer.batches.drain(..) {
            self.collector.counters().batches += 1;
            let finished = batch.finish(*node, *core);
            parked.note_batch(batch.group, finished.as_bytes());
            round.finished.push((batch.group, finished));
            executor.foreign.push((*core, batch.flight, true));
        }
        let marks = [(Stage::Parse, parsed), (Stage::Route, parsed), (Stage::Admit, self.clock.counter())];
        for &(_, flight, _) in &executor.foreign[first..] {
            let timing = &mut self.collector.flights().get_mut(flight).timing;
            marks.into_iter().for_each(|(stage, ticks)| timing.mark(stage, ticks));
        }
        self.owner.append_round(number, &mut round.finished, self.collector);
    }
}
