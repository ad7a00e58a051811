//! Timestamps that a core fetches from the oracle of another node.
//!
//! A range may be used only for work that had come before it was asked for: then the order of timestamps never
//! contradicts real time, however long the answer takes. What nobody used of it is discarded when the next one comes. The
//! [`Combiner`] makes the requests, for all cores of the node.

use std::cell::Cell;

use pinion_io::{Mono, planted};
use pinion_lsm::Timestamp;
use pinion_state::CoreId;
use pinion_state::limits::TIME_AGE_MS_MAX;

use super::Combiner;
use super::allocator::{Issued, NoTime};

/// The timestamps that one core needs, and those that it has.
#[derive(Debug, Default)]
pub struct Fetched {
    /// Tells the requests of this start from those of earlier ones, whose answers may still come.
    pub seed: u64,
    /// Timestamps that were asked for in this turn and not had.
    wanted: Cell<u64>,
    /// Whether it has made a demand since it last collected a range.
    has_demanded: Cell<bool>,
    range: Cell<Option<Range>>,
    /// The oracle is on this node, and tells the time: nothing need be fetched.
    is_here: Cell<bool>,
}

/// The unused timestamps from `next` to `end`. They may stamp work that had arrived by `asked_at`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Range {
    pub next: u64,
    pub end: u64,
    pub time_ms: u64,
    pub asked_at: Mono,
}

impl Fetched {
    pub fn new(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// Takes timestamps for work of which the last came at `since`.
    pub fn take(&self, count: u64, since: Mono) -> Result<Issued, NoTime> {
        let range = self.range.get().filter(|_| self.has(count, since));
        let Some(range) = range else {
            self.want(count);
            return Err(NoTime::Lease);
        };
        self.range.set(Some(Range { next: range.next + count, ..range }));
        Ok(Issued { base: Timestamp(range.next), time_ms: range.time_ms })
    }

    /// Whether there are so many for work that came at `since`.
    pub fn has(&self, count: u64, since: Mono) -> bool {
        let late = planted::is("left-over-timestamps-used");
        self.range
            .get()
            .is_some_and(|range| (since <= range.asked_at || late) && range.end - range.next >= count)
    }

    /// Whether this node's own oracle tells the time.
    pub fn set_here(&self, is_here: bool) {
        self.is_here.set(is_here);
    }

    /// Reads that came later than this need a newer time.
    pub fn reads_until(&self) -> Mono {
        if self.is_here.get() {
            return Mono(u64::MAX);
        }
        self.range.get().map_or(Mono(0), |range| range.asked_at.plus_millis(TIME_AGE_MS_MAX))
    }

    /// The highest timestamp that was fetched.
    pub fn newest(&self) -> Timestamp {
        Timestamp(self.range.get().map_or(0, |range| range.end.saturating_sub(1)))
    }

    /// `count` more are needed.
    pub fn want(&self, count: u64) {
        self.wanted.set(self.wanted.get().saturating_add(count));
    }

    /// How many were needed in this turn. Call it once, at the end of the turn.
    pub fn take_wanted(&self) -> u64 {
        self.wanted.take()
    }

    /// Demands timestamps for the work that has arrived by `now`. Returns whether a request is in flight.
    pub fn demand(&self, combiner: &Combiner, core: CoreId, count: u64, now: Mono) -> bool {
        self.has_demanded.set(true);
        combiner.demand(core, count, now)
    }

    /// Replaces the range if a new one has arrived, and returns the oracle's time that came with it.
    pub fn collect(&self, combiner: &Combiner, core: CoreId) -> Option<u64> {
        let range = self.has_demanded.get().then(|| combiner.collect(core))??;
        self.has_demanded.set(false);
        self.range.set(Some(range));
        Some(range.time_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Mono {
        Mono(0).plus_millis(millis)
    }

    /// T1: what is fetched serves work that came before it was asked for, and nothing later.
    #[test]
    fn a_range_serves_what_came_before_it_was_asked_for() {
        let (fetched, combiner, core) = (Fetched::default(), Combiner::default(), CoreId(0));
        assert!(fetched.take(3, ms(10)).is_err() && fetched.take(2, ms(11)).is_err());
        fetched.demand(&combiner, core, fetched.take_wanted(), ms(11));
        let (number, count) = combiner.request(0, ms(12)).expect("five are needed");
        assert_eq!((count, fetched.collect(&combiner, core)), (5, None));
        assert!(combiner.divide(number, Issued { base: Timestamp(100), time_ms: 7 }, count, drop));
        assert_eq!(fetched.collect(&combiner, core), Some(7));
        assert_eq!(fetched.take(3, ms(10)), Ok(Issued { base: Timestamp(100), time_ms: 7 }));
        assert!(fetched.take(1, ms(12)).is_err(), "it came later");
        assert!(fetched.take(3, ms(11)).is_err(), "there are two");
        assert_eq!(fetched.take(2, ms(11)), Ok(Issued { base: Timestamp(103), time_ms: 7 }));
        assert_eq!(fetched.take_wanted(), 4);
    }
}
