//! The owner's side of a request: reads in windows, so that their memory accesses overlap, and batches.
//!
//! Requests of sibling cores for which a turn has no room are kept for the next one, as if they had come later.

use pinion_shard::{BatchBuf, CoreId, GroupId, Kind, Origin, Read, Replies, Reply, ReplyTo};

use crate::cluster::owner::Owner;
use crate::connection::portion::{REPLY_BYTES_MAX, SCANS_MAX, is_scan};
use crate::exchange::depart::OpenBatch;
use crate::exchange::message::{Item, Items, ReadAfter};
use crate::observe::stages::Stage;
use crate::planted;
use crate::turn::Core;

/// How long a core that a planted bug keeps busy is so, in each turn with requests, in microseconds.
const KEPT_BUSY_MICROS: u64 = 20_000;
/// Reads that are prefetched together.
const WINDOW: usize = 16;

#[derive(Clone, Copy)]
struct Waiting<'a> {
    group: GroupId,
    to: ReplyTo,
    after: ReadAfter,
    read: Read<'a>,
}

/// Reads in the order of their arrival, up to a window of them.
#[derive(Default)]
struct Window<'a> {
    reads: [Option<Waiting<'a>>; WINDOW],
    len: usize,
}

impl<O: Owner> Core<O> {
    /// Carries out the requests of a sibling core, or keeps those for which there is no room behind those that were kept before.
    pub(crate) fn carry_out_or_postpone(&mut self, from: CoreId, mut items: Items<'_>) {
        if self.postponed.is_empty() && !self.is_full_for_siblings() {
            self.carry_out_foreign(from, &mut items);
        }
        if !items.rest().is_empty() {
            self.postponed.push_back((from, items.rest().to_vec()));
        }
    }

    /// Begins a turn with the requests that were kept.
    pub(crate) fn carry_out_postponed(&mut self) {
        self.foreign_scans = 0;
        while !self.is_full_for_siblings()
            && let Some((from, kept)) = self.postponed.pop_front()
        {
            let mut items = Items::of(&kept);
            self.carry_out_foreign(from, &mut items);
            if !items.rest().is_empty() {
                self.postponed.push_front((from, items.rest().to_vec()));
            }
        }
    }

    fn is_full_for_siblings(&self) -> bool {
        (self.desk.outgoing_bytes() >= REPLY_BYTES_MAX || self.foreign_scans >= SCANS_MAX)
            && !planted::is("turn-without-bound")
    }

    /// Carries out requests of a sibling core as long as there is room for the replies; `items` are then those left.
    fn carry_out_foreign(&mut self, from: CoreId, items: &mut Items<'_>) {
        let begun = self.counter();
        let first = self.foreign.len();
        self.carry_out(from, items, begun);
        let ended = self.counter();
        for &(core, flight, _) in &self.foreign[first..] {
            self.desk.mark(core, flight, Stage::Admit, ended);
        }
        self.desk.mark_answered(ended, ended);
    }

    /// Carries out the reads that this core has asked of itself so far.
    pub(crate) fn carry_out_reads(&mut self) {
        self.portion.look();
        let own = usize::from(self.id.0);
        let Some(flight) = self.departures[own].read_flight else { return };
        if self.read_ticks.is_none() {
            // More reads may join it, though every reply so far was dropped.
            self.desk.flights.hold(flight);
        }
        let begun = self.counter();
        let mut reads = std::mem::take(&mut self.departures[own].reads);
        self.carry_out(self.id, &mut Items::of(&reads), begun);
        reads.clear();
        self.departures[own].reads = reads;
        *self.read_ticks.get_or_insert(0) += self.counter() - begun;
    }

    /// Carries out the last reads of this turn. The time of all counts as if none had been carried out before.
    fn end_reads(&mut self, parsed: u64) {
        let begun = parsed - self.read_ticks.unwrap_or(0);
        self.carry_out_reads();
        self.read_ticks = None;
        let Some(flight) = self.departures[usize::from(self.id.0)].read_flight.take() else { return };
        let ended = self.counter();
        let trail = &mut self.desk.flights.get_mut(flight).trail;
        let marks =
            [(Stage::Parse, begun), (Stage::Route, begun), (Stage::Admit, ended), (Stage::Apply, ended)];
        marks.into_iter().for_each(|(stage, ticks)| trail.mark(stage, ticks));
        self.desk.mark_answered(ended, ended);
        self.desk.flights.release(flight);
    }

    /// Carries out what this core asked of itself in this turn.
    pub(crate) fn carry_out_own(&mut self, parsed: u64) {
        if self.departures[usize::from(self.id.0)].is_empty() {
            return;
        }
        if planted::is("core-kept-busy") && self.id.0 + 1 == self.settings.cores {
            let end = parsed + KEPT_BUSY_MICROS * self.ticks.per_micro();
            while self.ticks.now() < end {}
        }
        self.end_reads(parsed);
        let mut batches = std::mem::take(&mut self.departures[usize::from(self.id.0)].batches);
        for batch in &mut batches {
            self.desk.flights.get_mut(batch.flight).trail.mark(Stage::Route, parsed);
            self.submit_own(batch);
        }
        let ended = self.counter();
        for batch in batches.drain(..) {
            self.desk.flights.get_mut(batch.flight).trail.mark(Stage::Admit, ended);
            self.foreign.push((self.id, batch.flight, true));
            self.spare.give(batch.after);
        }
        self.departures[usize::from(self.id.0)].batches = batches;
        self.desk.mark_answered(ended, ended);
    }

    fn submit_own(&mut self, batch: &mut OpenBatch) {
        let builder = std::mem::replace(&mut batch.builder, pinion_shard::BatchBuilder::reuse(Vec::new()));
        let origin = Origin { node: self.settings.node, core: self.id, slot: batch.flight };
        self.desk.counters.batches += 1;
        self.owner.submit(batch.group, builder.finish(Kind::Commands, origin), &mut self.desk);
        let after = std::mem::take(&mut batch.after);
        self.carry_out(self.id, &mut Items::of(&after), 0);
        batch.after = after;
    }

    fn carry_out(&mut self, from: CoreId, items: &mut Items<'_>, begun: u64) {
        let mut window = Window::default();
        while let Some(item) = items.next() {
            match item {
                Item::Read { group, flight, index, after, read } => {
                    self.note_foreign(from, flight, false, begun);
                    self.foreign_scans += usize::from(from != self.id && is_scan(&read));
                    let to = ReplyTo { core: from, slot: flight, index };
                    window.reads[window.len] = Some(Waiting { group, to, after, read });
                    window.len += 1;
                    if window.len == WINDOW {
                        self.read_window(&mut window);
                    }
                }
                Item::Batch { group, bytes } => {
                    self.read_window(&mut window);
                    let batch = BatchBuf::from_bytes(bytes.to_vec()).expect("a sibling core encoded it");
                    self.note_foreign(from, batch.origin().slot, true, begun);
                    self.desk.counters.batches += 1;
                    self.owner.submit(group, batch, &mut self.desk);
                }
                Item::Trail { .. } | Item::Reply { .. } => unreachable!("a request holds no reply"),
            }
            let may_stop = window.len == 0 && from != self.id && self.is_full_for_siblings();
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
        let mut prepared: [Option<O::Prepared<'_>>; WINDOW] = std::array::from_fn(|_| None);
        for (waiting, prepared) in reads.iter().flatten().zip(&mut prepared) {
            *prepared = self.owner.prepare(waiting.group, waiting.read);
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
            match prepared {
                Some(prepared) => self.owner.read(group, prepared, to, after, &mut self.desk),
                None => self.desk.reply(to, Reply::Error(self.owner.absence(group))),
            }
        }
        window.len = 0;
    }

    /// Notes a flight of another core when it is seen for the first time in this turn.
    fn note_foreign(&mut self, from: CoreId, flight: u32, writes: bool, begun: u64) {
        if from == self.id || self.foreign.iter().rev().any(|&(core, seen, _)| (core, seen) == (from, flight))
        {
            return;
        }
        self.foreign.push((from, flight, writes));
        self.desk.begin_foreign(from, flight);
        self.desk.mark(from, flight, Stage::Route, begun);
    }

    /// Notes that the batches of this turn were handed to Raft and to the log.
    pub(crate) fn mark_proposed(&mut self, ticks: u64) {
        for (core, flight, _) in self.foreign.drain(..).filter(|(_, _, writes)| *writes) {
            self.desk.mark(core, flight, Stage::Propose, ticks);
        }
    }
}
