//! The census: what a replica knows about how many keys it has and when they expire.
//!
//! A write does not read the disk to learn whether its key is new, so a [plain counter](tally) holds only at times. An index of
//! deadlines would double the cost of every write with a TTL. The census does without both. It is
//! derived from the rows, lives in memory, and is not replicated.
//!
//! One key in 16, chosen by its hash, is a *sample*. Apply records every write to a sample, so the
//! number of samples estimates the number of keys, however they are distributed over slots. The
//! samples also cut the key space into short *segments*. Each segment remembers when its first key
//! expires and, once it has been read, how many keys it has.
//!
//! | question | cost |
//! |---|---|
//! | about how many keys are there? | none |
//! | exactly how many? | none while that counter holds and no key may have expired; else it reads the slots that were written since the last count |
//! | which keys have expired? | reads the segments that are due |
//!
//! Rows that were in tables when the replica opened are unknown until the *survey* has read them once.
//!
//! | invariant | reason |
//! |---|---|
//! | a segment with a surveyed key that has a TTL is due at some time, or is being read | every expired key is found |
//! | a count is used only if no slot of its segment was written after it | DBSIZE is exact |
//! | memory is bounded: the sampling rate of the largest database halves at the limit | O1 |

mod point;
mod segments;
mod snapshot;
mod tally;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use pinion_lsm::{Cell, Previous};
pub use point::Point;
use segments::{Count, SEGMENT_BYTES, Segments};
use snapshot::Page;
pub use snapshot::{Expired, Snapshot};
use tally::Tally;

use pinion_lsm::Timestamp;

use crate::limits::{CENSUS_SAMPLE_SHIFT_MIN, CENSUS_SEGMENTS};
use crate::replicated::FlushMarks;
use crate::{Owned, Row, SLOT_COUNT, Slot};

/// The expiry of a key without a TTL.
const NEVER: u64 = u64::MAX;

/// A number of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCount {
    /// All keys.
    pub keys: u64,
    /// Those with a TTL.
    pub expiring: u64,
    /// The sum of their expiry times, in milliseconds since 1970.
    pub expiry_sum_ms: u128,
}

/// The keys of each database.
pub type KeyCounts = BTreeMap<u8, KeyCount>;

impl KeyCount {
    const fn of_key(expiry_ms: u64) -> Self {
        let expires = expiry_ms != NEVER;
        Self { keys: 1, expiring: expires as u64, expiry_sum_ms: if expires { expiry_ms as u128 } else { 0 } }
    }

    /// Adds other keys.
    pub const fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.expiring += other.expiring;
        self.expiry_sum_ms += other.expiry_sum_ms;
    }

    const fn subtract(&mut self, other: Self) {
        self.keys -= other.keys;
        self.expiring -= other.expiring;
        self.expiry_sum_ms -= other.expiry_sum_ms;
    }

    /// The mean expiry time of the keys with a TTL. 0 if there are none.
    #[must_use]
    pub fn mean_expiry_ms(&self) -> u64 {
        self.expiry_sum_ms.checked_div(self.expiring.into()).unwrap_or(0) as u64
    }

    /// The estimate for a population of `keys` keys, of which these are a sample.
    #[must_use]
    pub fn scaled_to(self, keys: u64) -> Self {
        let expiring =
            (u128::from(self.expiring) * u128::from(keys)).checked_div(self.keys.into()).unwrap_or(0);
        Self { keys, expiring: expiring as u64, expiry_sum_ms: expiring * u128::from(self.mean_expiry_ms()) }
    }
}

/// The samples of one database.
#[derive(Clone, Copy)]
struct Samples {
    count: KeyCount,
    /// One key in `1 << shift` is a sample.
    shift: u32,
}

impl Default for Samples {
    fn default() -> Self {
        Self { count: KeyCount::default(), shift: CENSUS_SAMPLE_SHIFT_MIN }
    }
}

/// Keys that the survey has yet to read.
#[derive(Clone)]
struct Unsurveyed {
    range: Range<Point>,
    /// The keys before the range, in the database where it begins.
    seen: KeyCount,
    /// Reads in a row that met damage.
    failures: u32,
}

impl Unsurveyed {
    fn new(range: Range<Point>) -> Self {
        Self { range, seen: KeyCount::default(), failures: 0 }
    }
}

/// What is known about the keys from some point on.
enum Known {
    /// There are this many up to the point.
    Counted(Count, Point),
    /// Those up to the point must be read.
    Uncounted(Point),
}

/// The census of one replica.
pub struct Census {
    segments: Segments,
    samples: BTreeMap<u8, Samples>,
    /// The most samples, and also the most segments that do not begin with one.
    samples_max: usize,
    /// The last write to each slot, in any database. Slots share an entry modulo the length.
    written: Box<[Timestamp]>,
    /// The latest of those.
    last_written: Timestamp,
    /// The slots that the group owns lie in this range.
    slots: Range<u16>,
    /// One bit for each database in which a key was written or seen.
    databases: [u64; 4],
    /// The last flush. What was read before it must not be recorded.
    flushed_at: Timestamp,
    unsurveyed: VecDeque<Unsurveyed>,
    /// By database. The others have the tally `other_tallies`.
    tallies: Vec<Tally>,
    other_tallies: Tally,
}

impl Census {
    /// The census of a tree whose last write was at `last`.
    pub fn new(has_tables: bool, last: Timestamp) -> Self {
        let everything = Unsurveyed::new(Point::FIRST..Point::END);
        Self {
            segments: Segments::default(),
            samples: BTreeMap::new(),
            samples_max: *CENSUS_SEGMENTS.end(),
            written: [last].into(),
            last_written: last,
            slots: 0..SLOT_COUNT,
            databases: [0; 4],
            flushed_at: Timestamp::ZERO,
            tallies: Vec::new(),
            other_tallies: if has_tables { Tally::Unknown } else { Tally::empty(last) },
            unsurveyed: has_tables.then_some(everything).into_iter().collect(),
        }
    }

    #[cfg(test)]
    pub fn held_bytes(&self) -> usize {
        self.segments.len() * SEGMENT_BYTES
    }

    pub const fn bytes_max(&self) -> usize {
        self.samples_max * SEGMENT_BYTES
    }

    pub fn set_bytes_max(&mut self, bytes: usize) {
        self.samples_max = (bytes / SEGMENT_BYTES).clamp(*CENSUS_SEGMENTS.start(), *CENSUS_SEGMENTS.end());
        self.limit_samples();
    }

    /// Follows a change of the ranges that the group owns.
    pub fn own(&mut self, ranges: &[Owned]) {
        let Some(first) = ranges.iter().map(|owned| owned.first.0).min() else { return };
        self.slots = first..ranges.iter().map(|owned| owned.last.0).fold(first, u16::max) + 1;
        self.written = vec![self.last_written; self.slots.len().next_power_of_two()].into();
    }

    /// Records a write to a row that is not an element row.
    #[inline]
    pub fn note_write(
        &mut self,
        row: &[u8],
        (at, cell): (Timestamp, Cell<'_>),
        previous: Previous,
        marks: &FlushMarks,
    ) {
        let Some(point) = Point::of_row(row) else { return };
        let exists = matches!(cell, Cell::Inline(_));
        if !(exists && matches!(previous, Previous::Value(_)) && marks.all().is_empty()) {
            self.note_change(point, (at, exists), previous, marks);
        }
        self.written[usize::from(point.slot().0) & (self.written.len() - 1)] = at;
        self.last_written = self.last_written.max(at);
        self.note_database(point.database());
        let expiry_ms = Row::decode(cell.bytes()).ok().map(|row| row.deadline_ms().unwrap_or(NEVER));
        if point.is_sample(CENSUS_SAMPLE_SHIFT_MIN) {
            self.note_sample(point, expiry_ms);
        }
        if let Some(expiry_ms) = expiry_ms.filter(|expiry_ms| *expiry_ms != NEVER) {
            self.segments.hasten(point, expiry_ms);
            self.tally(point.database()).note_expiry(expiry_ms);
        }
    }

    #[inline(never)]
    fn note_change(
        &mut self,
        point: Point,
        (at, exists): (Timestamp, bool),
        previous: Previous,
        marks: &FlushMarks,
    ) {
        let existed = match previous {
            Previous::Value(written) => {
                Some(written >= marks.floor(point.database(), point.slot(), Timestamp::MAX))
            }
            Previous::Absent => Some(false),
            Previous::Unknown => None,
        };
        if existed != Some(exists) {
            self.tally(point.database()).note(at, point, existed.map(|_| if exists { 1 } else { -1 }));
        }
    }

    fn tally(&mut self, database: u8) -> &mut Tally {
        if self.tallies.len() <= usize::from(database) {
            self.tallies.resize(usize::from(database) + 1, self.other_tallies.clone());
        }
        &mut self.tallies[usize::from(database)]
    }

    /// The number of keys in a database for a reader `at` a timestamp, if it is known and none has expired by `time_ms`.
    pub fn keys(&self, database: u8, at: Timestamp, time_ms: u64) -> Option<u64> {
        match self.tallies.get(usize::from(database)).unwrap_or(&self.other_tallies) {
            Tally::Exact(exact) if exact.since <= at && time_ms <= exact.expiry_min_ms => Some(exact.keys),
            _ => None,
        }
    }

    #[inline]
    const fn note_database(&mut self, database: u8) {
        self.databases[database as usize / 64] |= 1 << (database % 64);
    }

    /// Records the expiry of a key that may be a sample. `None` means that it was deleted.
    #[inline(never)]
    fn note_sample(&mut self, point: Point, expiry_ms: Option<u64>) {
        let samples = self.samples.entry(point.database()).or_default();
        if !point.is_sample(samples.shift) {
            return;
        }
        let before = self.segments.set_sample(point, expiry_ms);
        expiry_ms.into_iter().for_each(|expiry_ms| samples.count.add(KeyCount::of_key(expiry_ms)));
        before.into_iter().for_each(|expiry_ms| samples.count.subtract(KeyCount::of_key(expiry_ms)));
        match (before, expiry_ms) {
            (None, Some(_)) => self.limit_samples(),
            (Some(_), None) => self.restore_rate(point.database()),
            _ => {}
        }
    }

    fn sample_count(&self) -> usize {
        self.samples.values().map(|samples| samples.count.keys as usize).sum()
    }

    /// Halves the sampling rate of the largest database while there are too many samples.
    fn limit_samples(&mut self) {
        while self.segments.len() > self.samples_max && self.sample_count() > self.samples_max {
            let largest = self.samples.iter_mut().max_by_key(|(_, samples)| samples.count.keys);
            let (&database, samples) = largest.expect("there are samples");
            samples.shift += 1;
            self.segments.drop_samples(Point::range_of(database), |point, expiry_ms| {
                let is_dropped = !point.is_sample(samples.shift);
                if is_dropped {
                    samples.count.subtract(KeyCount::of_key(expiry_ms));
                }
                is_dropped
            });
        }
    }

    /// Raises the sampling rate of a database that has shrunk. Another survey finds the new samples.
    fn restore_rate(&mut self, database: u8) {
        let fair_share = self.samples_max / self.samples.len();
        let samples = self.samples.get_mut(&database).expect("it had a sample");
        let has_shrunk =
            samples.shift > CENSUS_SAMPLE_SHIFT_MIN && samples.count.keys as usize * 16 < fair_share;
        if has_shrunk && self.unsurveyed.is_empty() {
            samples.shift = (samples.shift - 3).max(CENSUS_SAMPLE_SHIFT_MIN);
            self.unsurveyed.push_back(Unsurveyed::new(Point::range_of(database)));
        }
    }

    /// Records a flush of one database or of all. `stays_empty`: no row is written at the same timestamp.
    pub fn flush(&mut self, database: Option<u8>, at: Timestamp, stays_empty: bool) {
        let range = database.map_or(Point::FIRST..Point::END, Point::range_of);
        self.flushed_at = at;
        match database {
            Some(database) => *self.tally(database) = Tally::empty(at),
            None => (self.tallies, self.other_tallies) = (Vec::new(), Tally::empty(at)),
        }
        self.samples.retain(|other, _| database.is_some_and(|database| database != *other));
        self.unsurveyed.retain(|left| left.range.start < range.start || range.end < left.range.end);
        self.segments.clear(range, stays_empty.then(|| Count::of(at, &[])));
    }

    /// Whether the survey has read every row.
    pub fn is_surveyed(&self) -> bool {
        self.unsurveyed.is_empty()
    }

    /// The databases that are known to have had keys.
    pub fn databases(&self) -> impl Iterator<Item = u8> + use<> {
        let (words, is_any_high) = (self.databases, self.databases[1..] != [0; 3]);
        let last = if is_any_high { u8::MAX } else { (words[0] | 1).ilog2() as u8 };
        (0..=last).filter(move |&database| words[usize::from(database) / 64] >> (database % 64) & 1 == 1)
    }

    /// Estimates the keys of a database, including expired ones that are not deleted yet. During the
    /// survey it extrapolates from the slots read so far, to at most `table_rows`.
    pub fn estimate(&self, database: u8, table_rows: u64) -> KeyCount {
        let Samples { count, shift } = self.samples.get(&database).copied().unwrap_or_default();
        let sampled = count.scaled_to(count.keys << shift);
        let is_begun = |left: &&Unsurveyed| left.seen.keys > 0 && left.range.start.database() == database;
        let Some(Unsurveyed { range, seen, .. }) = self.unsurveyed.iter().find(is_begun) else {
            return sampled;
        };
        let [first, end] =
            [self.slots.start, self.slots.end].map(|slot| Point::of_slot(database, Slot(slot)));
        let keys = u128::from(seen.keys) * u128::from(end.since(first))
            / u128::from(range.start.since(first).max(1));
        let keys = keys.min(table_rows.max(seen.keys).into()) as u64;
        if keys > sampled.keys { seen.scaled_to(keys) } else { sampled }
    }

    /// The time after which some key may have expired.
    pub fn next_due_ms(&self) -> Option<u64> {
        self.segments.next_due_ms()
    }

    /// Takes the segments that are due, with about `keys` keys in all. The caller must read each of
    /// them from a snapshot of this moment, or [put it back](Census::put_back).
    pub fn take_due(&mut self, time_ms: u64, keys: usize) -> Vec<Range<Point>> {
        let (mut due, mut taken_keys) = (Vec::new(), 0);
        while taken_keys < keys
            && let Some(range) = self.segments.take_due(time_ms)
        {
            taken_keys += self.segment_keys(range.start);
            due.push(range);
        }
        due.sort_by_key(|range| range.start);
        due
    }

    /// Makes a range due again at `due_ms`.
    pub fn put_back(&mut self, range: Range<Point>, due_ms: u64) {
        self.segments.hasten_all(range, due_ms);
    }

    /// The mean number of keys in a segment near a point.
    fn segment_keys(&self, point: Point) -> usize {
        1 << self.samples.get(&point.database()).map_or(CENSUS_SAMPLE_SHIFT_MIN, |samples| samples.shift)
    }

    /// Whether a count still holds for a reader at `at` who judges expiry by `time_ms`.
    fn holds(&self, range: &Range<Point>, count: &Count, at: Timestamp, time_ms: u64) -> bool {
        let slots = range.start.slot().0..=range.end.previous().slot().0;
        let mut slots =
            slots.take(self.written.len()).map(|slot| usize::from(slot) & (self.written.len() - 1));
        count.at <= at
            && time_ms <= count.expiry_min_ms
            && (self.last_written <= count.at || slots.all(|slot| self.written[slot] <= count.at))
    }

    /// What is known about the start of a range within one database. An uncounted part has about
    /// `keys` keys at most.
    fn known(&self, range: &Range<Point>, at: Timestamp, time_ms: u64, keys: usize) -> Known {
        let mut uncounted_end = range.start;
        for (segment, count) in
            self.segments.from(range.start).take(keys.div_ceil(self.segment_keys(range.start)))
        {
            let is_within = range.start <= segment.start && segment.end <= range.end;
            match count.filter(|count| is_within && self.holds(&segment, count, at, time_ms)) {
                Some(count) if uncounted_end == range.start => {
                    return Known::Counted(count, segment.end);
                }
                Some(_) => break,
                None if segment.end >= range.end => return Known::Uncounted(range.end),
                None => uncounted_end = segment.end,
            }
        }
        Known::Uncounted(uncounted_end)
    }

    /// Stores the counts of the segments that a page covers. A page that ended early is shortened to
    /// its last whole segment. If it has none, its end becomes the start of a new segment.
    fn record_counts(&mut self, page: &mut Page, at: Timestamp) {
        if at < self.flushed_at {
            return;
        }
        if page.is_cut {
            let last_start = self.segments.start_of(page.range.end);
            if last_start > page.range.start {
                page.truncate(last_start);
            } else {
                self.segments.split(page.range.end);
                if self.segments.len() - self.sample_count() > self.samples_max {
                    self.segments.join(last_start);
                }
            }
        }
        self.segments.set_counts(&page.range, |range| Count::of(at, page.keys_in(range)));
    }

    /// Records when the keys of a page expire. Their segments are due at `not_before_ms` at the earliest.
    fn record_expiries(&mut self, page: &Page, not_before_ms: u64) {
        for &(point, expiry_ms) in page.keys.iter().filter(|(_, expiry_ms)| *expiry_ms != NEVER) {
            self.segments.hasten(point, expiry_ms.max(not_before_ms));
        }
    }

    /// Makes the survey skip some slots from `from` on, if it is about to read there. The extent of
    /// the damage is unknown, so each failure in a row skips twice as many.
    fn skip_damage(&mut self, from: Point) {
        let Some(left) = self.unsurveyed.front_mut().filter(|left| left.range.start == from) else { return };
        left.range.start = from.slots_later(1 << left.failures);
        left.failures += 1;
        self.unsurveyed.retain(|left| !left.range.is_empty());
    }

    /// Records a page of the survey. Databases take turns, so that each soon has an estimate.
    fn record_survey(&mut self, mut page: Page, at: Timestamp) {
        let is_next = |left: &mut Unsurveyed| left.range.start == page.range.start && at >= self.flushed_at;
        let Some(Unsurveyed { range, seen, .. }) = self.unsurveyed.pop_front_if(is_next) else { return };
        for &(point, expiry_ms) in &page.keys {
            self.note_database(point.database());
            // Apply may have recorded a newer version.
            if point.is_sample(CENSUS_SAMPLE_SHIFT_MIN) && !self.segments.has_sample(point) {
                self.note_sample(point, Some(expiry_ms));
            }
        }
        self.record_counts(&mut page, at);
        self.record_expiries(&page, 0);
        let next = page.range.end;
        if next < range.end {
            let database = Point::range_of(next.database());
            let mut seen = if database.contains(&range.start) { seen } else { KeyCount::default() };
            seen.add(Count::of(at, page.keys_in(&database)).keys());
            self.unsurveyed.push_back(Unsurveyed { seen, ..Unsurveyed::new(next..database.end) });
            if database.end < range.end {
                self.unsurveyed.push_front(Unsurveyed::new(database.end..range.end));
            }
        }
    }
}
