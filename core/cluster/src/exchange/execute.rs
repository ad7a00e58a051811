//! Executes requests on the groups of this core.
//!
//! Reads run in windows of 16, so that their memory accesses overlap. Write batches go to their
//! group. Requests of other cores that exceed the per-turn budget wait for the next turn, in order.

use std::collections::VecDeque;

use pinion_io::planted;
use pinion_metrics::stages::Stage;
use pinion_shard::Freshness;
use pinion_state::{BatchBuf, CoreId, Prepared, Read, Reply, ReplyError, ReplyTo, Since};
use pinion_wal::GroupId;

use super::message::{Item, Items};
use super::outbound::OpenBatch;
use super::{Collector, Context};

/// Reads of a portion, or of siblings in a turn, that may look at every byte of the longest value.
pub const SCANS_MAX: usize = 8;

/// Bytes of replies after which a portion is full.
pub const REPLY_BYTES_MAX: usize = 512 << 10;

/// Whether a read may look at every byte of a value.
pub const fn is_scan(read: &Read<'_>) -> bool {
    matches!(read, Read::BitCount { .. } | Read::BitPos { .. })
}

/// How long a core that a planted bug keeps busy is so, in each turn with requests, in microseconds.
const KEPT_BUSY_MICROS: u64 = 20_000;
/// Reads that are prefetched together.
const WINDOW: usize = 16;

#[derive(Clone, Copy)]
struct Waiting<'a> {
    group: GroupId,
    epoch: u64,
    to: ReplyTo,
    after: pinion_shard::After,
    freshness: Option<Freshness>,
    since: Option<Since>,
    read: Read<'a>,
}

/// Reads in the order of their arrival, up to a window of them.
#[derive(Default)]
struct Window<'a> {
    reads: [Option<Waiting<'a>>; WINDOW],
    len: usize,
}

/// The state of the requests that execute on this core.
#[derive(Default)]
pub(super) struct Executor {
    /// Requests of other cores that did not fit into their turn.
    pub postponed: VecDeque<(CoreId, Vec<u8>)>,
    /// The flights that arrived in this turn, and whether each one writes.
    pub foreign: Vec<(CoreId, u32, bool)>,
    /// The number of reads among them that may scan a whole value.
    foreign_scans: usize,
    /// The time that this turn spent on this core's own reads, if it executed any.
    read_ticks: Option<u64>,
}

impl<C: Collector> Context<'_, C> {
    /// Carries out the requests of a sibling core, or keeps those for which there is no room behind those that were kept before.
    pub fn execute_or_postpone(&mut self, from: CoreId, mut items: Items<'_>) {
        if self.state.executor.postponed.is_empty() && !self.is_full_for_siblings() {
            self.execute_foreign(from, &mut items);
        }
        if !items.rest().is_empty() {
            self.state.executor.postponed.push_back((from, items.rest().to_vec()));
        }
    }

    /// Begins a turn with the requests that were kept.
    pub fn execute_postponed(&mut self) {
        self.state.executor.foreign_scans = 0;
        while !self.is_full_for_siblings()
            && let Some((from, kept)) = self.state.executor.postponed.pop_front()
        {
            let mut items = Items::of(&kept);
            self.execute_foreign(from, &mut items);
            if !items.rest().is_empty() {
                self.state.executor.postponed.push_front((from, items.rest().to_vec()));
            }
        }
    }

    fn is_full_for_siblings(&mut self) -> bool {
        self.collector.responder().outgoing_bytes() >= REPLY_BYTES_MAX
            || self.state.executor.foreign_scans >= SCANS_MAX
    }

    /// Carries out requests of a sibling core as long as there is room for the replies; `items` are then those left.
    fn execute_foreign(&mut self, from: CoreId, items: &mut Items<'_>) {
        let begun = self.clock.counter();
        let first = self.state.executor.foreign.len();
        self.execute(from, items, begun);
        let ended = self.clock.counter();
        for &(core, flight, _) in &self.state.executor.foreign[first..] {
            self.collector.mark(core, flight, Stage::Admit, ended);
        }
        self.collector.mark_answered(ended, ended);
    }

    /// Carries out the reads that this core has asked of itself so far.
    pub fn execute_reads(&mut self) {
        let own = usize::from(self.state.core.0);
        let Some(flight) = self.state.outbound_buffers[own].read_flight else { return };
        if self.state.executor.read_ticks.is_none() {
            // More reads may join it, though every reply so far was dropped.
            self.collector.flights().hold(flight);
        }
        let begun = self.clock.counter();
        let mut reads = std::mem::take(&mut self.state.outbound_buffers[own].reads);
        self.execute(self.state.core, &mut Items::of(&reads), begun);
        reads.clear();
        self.state.outbound_buffers[own].reads = reads;
        *self.state.executor.read_ticks.get_or_insert(0) += self.clock.counter() - begun;
    }

    /// Carries out the last reads of this turn. The time of all counts as if none had been carried out before.
    fn end_reads(&mut self, parsed: u64) {
        let begun = parsed - self.state.executor.read_ticks.unwrap_or(0);
        self.execute_reads();
        self.state.executor.read_ticks = None;
        let Some(flight) = self.state.outbound_buffers[usize::from(self.state.core.0)].read_flight.take()
        else {
            return;
        };
        let ended = self.clock.counter();
        let timing = &mut self.collector.flights().get_mut(flight).timing;
        let marks =
            [(Stage::Parse, begun), (Stage::Route, begun), (Stage::Admit, ended), (Stage::Apply, ended)];
        marks.into_iter().for_each(|(stage, ticks)| timing.mark(stage, ticks));
        self.collector.mark_answered(ended, ended);
        self.collector.flights().release(flight);
    }

    /// Carries out what this core asked of itself in this turn.
    pub fn execute_own(&mut self, parsed: u64) {
        self.execute_outbound_buffer(parsed, false);
    }

    /// Carries out attempts at blocking requests.
    pub(super) fn execute_attempts(&mut self) {
        self.execute_outbound_buffer(self.clock.counter(), true);
    }

    fn execute_outbound_buffer(&mut self, parsed: u64, is_attempt: bool) {
        if self.state.outbound_buffers[usize::from(self.state.core.0)].is_empty() {
            return;
        }
        self.spin_if_planted(parsed);
        self.end_reads(parsed);
        let mut batches =
            std::mem::take(&mut self.state.outbound_buffers[usize::from(self.state.core.0)].batches);
        for batch in &mut batches {
            self.collector.flights().get_mut(batch.flight).timing.mark(Stage::Route, parsed);
            self.submit_own(batch, is_attempt);
        }
        let ended = self.clock.counter();
        for batch in batches.drain(..) {
            self.collector.flights().get_mut(batch.flight).timing.mark(Stage::Admit, ended);
            self.state.executor.foreign.push((self.state.core, batch.flight, true));
        }
        let outbound_buffer = &mut self.state.outbound_buffers[usize::from(self.state.core.0)];
        outbound_buffer.batches = batches;
        if !outbound_buffer.parking.is_empty() {
            outbound_buffer.parked_flights.clear();
            let parking = std::mem::take(&mut outbound_buffer.parking);
            self.execute(self.state.core, &mut Items::of(&parking), 0);
        }
        self.collector.mark_answered(ended, ended);
    }

    #[inline]
    pub(super) fn spin_if_planted(&self, since: u64) {
        if planted::is("core-kept-busy") && self.state.core.0 + 1 == self.state.cores {
            let end = since + KEPT_BUSY_MICROS * self.clock.ticks.per_micro();
            while self.clock.ticks.now() < end {}
        }
    }

    fn submit_own(&mut self, batch: &mut OpenBatch, is_attempt: bool) {
        self.collector.counters().batches += 1;
        let finished = batch.finish(self.state.node, self.state.core);
        // An attempt must not call for another one at its own keys.
        if !is_attempt {
            self.state.parked.note_batch(batch.group, finished.as_bytes());
        }
        self.owner.submit(batch.group, finished, self.collector);
    }

    fn execute(&mut self, from: CoreId, items: &mut Items<'_>, begun: u64) {
        // An item may be a lock request or a batch, which the admission of the round has not seen.
        if !items.rest().is_empty() {
            self.append_round();
        }
        let mut window = Window::default();
        while let Some(item) = items.next() {
            match item {
                Item::Read { group, flight, index, after, read } => {
                    self.note_foreign(from, flight, false, begun);
                    self.state.executor.foreign_scans +=
                        usize::from(from != self.state.core && is_scan(&read.split_database().1));
                    let to = ReplyTo { core: from, slot: flight, index };
                    let (epoch, freshness, since) = (items.epoch(), items.take_freshness(), items.since());
                    window.reads[window.len] =
                        Some(Waiting { group, epoch, to, after, freshness, since, read });
                    window.len += 1;
                    if window.len == WINDOW {
                        self.read_window(&mut window);
                    }
                }
                Item::Batch { group, bytes } => {
                    if window.len > 0 {
                        self.read_window(&mut window);
                    }
                    let batch = BatchBuf::from_bytes(bytes.to_vec()).expect("a sibling core encoded it");
                    self.note_foreign(from, batch.origin().slot, true, begun);
                    self.collector.counters().batches += 1;
                    self.state.parked.note_batch(group, bytes);
                    self.owner.submit(group, batch, self.collector);
                }
                Item::Parking { group, flight, parking } => {
                    self.take_parking((from, flight), group, &parking)
                }
                Item::Timing { .. } | Item::Reply { .. } | Item::Changed(_) => {
                    unreachable!("a request holds no reply")
                }
            }
            let may_stop = window.len == 0 && from != self.state.core && self.is_full_for_siblings();
            if may_stop && items.may_be_parted() {
                return;
            }
        }
        self.read_window(&mut window);
    }

    /// Reads of a window: all keys are encoded, then all memory is asked for in rounds, then all are answered.
    fn read_window(&mut self, window: &mut Window<'_>) {
        if window.len == 0 {
            return;
        }
        let reads = &window.reads[..window.len];
        let mut prepared: [Option<Prepared<'_>>; WINDOW] = std::array::from_fn(|_| None);
        for (waiting, prepared) in reads.iter().flatten().zip(&mut prepared) {
            *prepared = self.owner.prepare(waiting.group, waiting.read);
            if let Some(prepared) = prepared {
                (prepared.epoch, prepared.since) = (waiting.epoch, waiting.since);
            }
        }
        let mut round = || {
            let reads = reads.iter().flatten().zip(&mut prepared);
            let more =
                reads.filter_map(|(waiting, read)| Some(self.owner.touch(waiting.group, read.as_mut()?)));
            more.fold(false, |any, more| any | more)
        };
        while round() {}
        for (waiting, prepared) in reads.iter().flatten().zip(&prepared) {
            let Waiting { group, to, after, .. } = *waiting;
            match (prepared, waiting.freshness) {
                (Some(prepared), None) => {
                    self.owner.read_prepared(group, prepared, to, after, self.collector)
                }
                (Some(prepared), Some(freshness)) => {
                    self.owner.read_on_replica(group, prepared, to, freshness, self.collector);
                }
                (None, Some(_)) => self.collector.reply(to, Reply::Error(ReplyError::TryAgain)),
                (None, None) => self.collector.reply(to, Reply::Error(self.owner.absence(group))),
            }
        }
        window.len = 0;
    }

    /// Notes a batch of any core that arrives through a commit epoch.
    pub(super) fn note_batch_of(&mut self, from: CoreId, flight: u32, begun: u64) {
        if from == self.state.core {
            self.state.executor.foreign.push((from, flight, true));
            self.collector.mark(from, flight, Stage::Route, begun);
        }
        self.note_foreign(from, flight, true, begun);
    }

    /// Notes a flight of another core when it is seen for the first time in this turn.
    fn note_foreign(&mut self, from: CoreId, flight: u32, writes: bool, begun: u64) {
        // A batch is the whole of its flight, so only reads can have been seen.
        let is_it = |&(core, seen, _): &(CoreId, u32, bool)| (core, seen) == (from, flight);
        if from == self.state.core || !writes && self.state.executor.foreign.iter().rev().any(is_it) {
            return;
        }
        self.state.executor.foreign.push((from, flight, writes));
        self.collector.responder().begin_foreign(from, flight);
        self.collector.mark(from, flight, Stage::Route, begun);
    }

    /// Notes that the batches of this turn were handed to Raft and to the log.
    pub fn mark_proposed(&mut self, ticks: u64) {
        for (core, flight, _) in self.state.executor.foreign.drain(..).filter(|(_, _, writes)| *writes) {
            self.collector.mark(core, flight, Stage::Propose, ticks);
        }
    }
}
