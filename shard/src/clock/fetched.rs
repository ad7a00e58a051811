//! Timestamps that a core fetches from the oracle of another node.
//!
//! A range may be used only for work that had come before it was asked for: then the order of timestamps never
//! contradicts real time, however long the answer takes. What nobody used of it is discarded when the next one comes. One
//! fetch is under way at a time, for all groups of the core.

use std::cell::Cell;

use pinion_lsm::Timestamp;
use pinion_wal::{Mono, planted};

use super::word::{Issued, NoTime};
use crate::limits::{ASK_AGAIN_MS, TIME_AGE_MS_MAX};

/// See the module page.
#[derive(Debug, Default)]
pub(crate) struct Fetched {
    /// Timestamps that were asked for in this turn and not had.
    wanted: Cell<u64>,
    asked: Cell<Option<Asked>>,
    range: Cell<Option<Range>>,
    next_number: Cell<u64>,
    /// The oracle is on this node, and tells the time: nothing need be fetched.
    is_here: Cell<bool>,
}

#[derive(Clone, Copy, Debug)]
struct Asked {
    number: u64,
    at: Mono,
}

#[derive(Clone, Copy, Debug)]
struct Range {
    next: u64,
    end: u64,
    time_ms: u64,
    asked_at: Mono,
}

impl Fetched {
    /// `seed` tells the asks of this start from those of earlier ones, whose answers may still come.
    pub fn new(seed: u64) -> Self {
        Self { next_number: Cell::new(seed), ..Self::default() }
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

    /// Nobody can be asked.
    pub fn want_nothing(&self) {
        self.wanted.set(0);
    }

    /// Number and count of what is to be asked for at `now`, if something is. Called once at the end of a turn.
    pub fn ask(&self, now: Mono) -> Option<(u64, u64)> {
        let wanted = self.wanted.take();
        if wanted == 0 || self.ask_again_at().is_some_and(|at| now < at) {
            return None;
        }
        let number = self.next_number.get().wrapping_add(1);
        self.next_number.set(number);
        self.asked.set(Some(Asked { number, at: now }));
        Some((number, wanted))
    }

    /// When an ask that is under way is given up.
    fn ask_again_at(&self) -> Option<Mono> {
        self.asked.get().map(|asked| asked.at.plus_millis(ASK_AGAIN_MS))
    }

    /// The answer to ask `number`. Answers whether it was waited for.
    pub fn granted(&self, number: u64, base: Timestamp, count: u64, time_ms: u64) -> bool {
        let Some(asked) = self.asked.get().filter(|asked| asked.number == number) else { return false };
        let Some(end) = base.0.checked_add(count) else { return false };
        self.asked.set(None);
        self.range.set(Some(Range { next: base.0, end, time_ms, asked_at: asked.at }));
        true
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
        let fetched = Fetched::default();
        assert!(fetched.take(3, ms(10)).is_err() && fetched.take(2, ms(11)).is_err());
        let (number, count) = fetched.ask(ms(11)).expect("five are needed");
        assert_eq!(count, 5);
        assert!(fetched.take(4, ms(12)).is_err());
        assert_eq!(fetched.ask(ms(12)), None, "one is under way");
        assert!(!fetched.granted(number + 1, Timestamp(900), 5, 7), "nobody asked");
        assert!(fetched.granted(number, Timestamp(100), 5, 7));
        assert!(!fetched.granted(number, Timestamp(200), 5, 7), "told twice");
        assert_eq!(fetched.take(3, ms(10)), Ok(Issued { base: Timestamp(100), time_ms: 7 }));
        assert!(fetched.take(1, ms(12)).is_err(), "it came later");
        assert!(fetched.take(3, ms(11)).is_err(), "there are two");
        assert_eq!(fetched.take(2, ms(11)), Ok(Issued { base: Timestamp(103), time_ms: 7 }));
        let (again, count) = fetched.ask(ms(13)).expect("four are needed");
        assert!(again > number && count == 4);
        fetched.want(1);
        assert!(fetched.ask(ms(13 + ASK_AGAIN_MS)).is_some(), "an answer may be lost");
        assert!(!fetched.granted(again, Timestamp(300), 4, 8), "it is not waited for any more");
    }
}
