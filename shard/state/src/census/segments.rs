//! The segments of a census: a partition of all points, with an index by due time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

use pinion_lsm::Timestamp;

use super::{KeyCount, NEVER, Point};

/// The memory of one segment in both B-trees, whose nodes are about two thirds full.
pub(super) const SEGMENT_BYTES: usize = size_of::<(Point, Segment, u64, Point)>() * 3 / 2;

/// The keys of a segment in one snapshot, whether expired or not.
#[derive(Clone, Copy)]
pub(super) struct Count {
    pub at: Timestamp,
    pub expiry_min_ms: u64,
    expiry_mean_ms: u64,
    keys: u32,
    expiring: u32,
}

impl Count {
    /// Counts keys, each given with its expiry.
    pub fn of(at: Timestamp, keys: &[(Point, u64)]) -> Self {
        let (mut sum, mut expiry_min_ms) = (KeyCount::default(), NEVER);
        for &(_, expiry_ms) in keys {
            sum.add(KeyCount::of_key(expiry_ms));
            expiry_min_ms = expiry_min_ms.min(expiry_ms);
        }
        let [keys, expiring] =
            [sum.keys, sum.expiring].map(|keys| u32::try_from(keys).expect("a page is bounded"));
        Self { at, expiry_min_ms, expiry_mean_ms: sum.mean_expiry_ms(), keys, expiring }
    }

    pub fn keys(&self) -> KeyCount {
        let expiry_sum_ms = u128::from(self.expiry_mean_ms) * u128::from(self.expiring);
        KeyCount { keys: self.keys.into(), expiring: self.expiring.into(), expiry_sum_ms }
    }
}

/// The keys from one point up to the next segment.
#[derive(Clone, Copy)]
struct Segment {
    /// The expiry of the sample at its first point, if there is one.
    sample: Option<u64>,
    /// It must be searched for expired keys after this time.
    due_ms: u64,
    count: Option<Count>,
}

impl Segment {
    const UNKNOWN: Self = Self { sample: None, due_ms: NEVER, count: None };

    /// Extends it over the next segment.
    fn absorb(&mut self, next: &Self) {
        (self.due_ms, self.count) = (self.due_ms.min(next.due_ms), None);
    }
}

/// Segments by their first point. One always begins at [`Point::FIRST`].
pub(super) struct Segments {
    by_start: BTreeMap<Point, Segment>,
    /// Those that are due at some time.
    by_due: BTreeSet<(u64, Point)>,
}

impl Default for Segments {
    fn default() -> Self {
        Self { by_start: [(Point::FIRST, Segment::UNKNOWN)].into(), by_due: BTreeSet::new() }
    }
}

impl Segments {
    pub fn len(&self) -> usize {
        self.by_start.len()
    }

    /// The first point of the segment that contains `point`.
    pub fn start_of(&self, point: Point) -> Point {
        *self.by_start.range(..=point).next_back().expect("one begins at the first point").0
    }

    /// The ranges and counts of the segments from the one that contains `point` on.
    pub fn from(&self, point: Point) -> impl Iterator<Item = (Range<Point>, Option<Count>)> {
        let segments = self.by_start.range(self.start_of(point)..);
        let ends = segments.clone().skip(1).map(|(start, _)| *start).chain([Point::END]);
        segments.zip(ends).map(|((start, segment), end)| (*start..end, segment.count))
    }

    /// Makes a segment begin at `point`.
    pub fn split(&mut self, point: Point) {
        let (&start, whole) =
            self.by_start.range_mut(..=point).next_back().expect("one begins at the first point");
        if start < point && point < Point::END {
            // Only the count of an empty segment also holds for its parts.
            whole.count.take_if(|count| count.keys > 0);
            let upper = Segment { sample: None, ..*whole };
            self.by_due.extend((upper.due_ms != NEVER).then_some((upper.due_ms, point)));
            self.by_start.insert(point, upper);
        }
    }

    /// Joins the segment at `start` to the one before, unless it begins with a sample or a database.
    pub fn join(&mut self, start: Point) {
        if start.is_database_start() || self.has_sample(start) {
            return;
        }
        let Some(upper) = self.by_start.remove(&start) else { return };
        self.by_due.remove(&(upper.due_ms, start));
        self.hasten(start, upper.due_ms);
        self.by_start.range_mut(..start).next_back().expect("one begins at the first point").1.absorb(&upper);
    }

    pub fn has_sample(&self, point: Point) -> bool {
        self.by_start.get(&point).is_some_and(|segment| segment.sample.is_some())
    }

    /// Sets the expiry of a sample, or removes the sample. Returns its expiry before.
    pub fn set_sample(&mut self, point: Point, expiry_ms: Option<u64>) -> Option<u64> {
        let Some(segment) = self.by_start.get_mut(&point) else {
            expiry_ms?;
            self.split(point);
            return self.set_sample(point, expiry_ms);
        };
        let before = std::mem::replace(&mut segment.sample, expiry_ms);
        if expiry_ms.is_none() {
            self.join(point);
        }
        before
    }

    /// Removes the samples of a range that `is_dropped` selects by their point and expiry.
    pub fn drop_samples(&mut self, range: Range<Point>, mut is_dropped: impl FnMut(Point, u64) -> bool) {
        let mut kept: Vec<(Point, Segment)> = Vec::new();
        for (start, segment) in std::mem::take(&mut self.by_start) {
            let sample = segment.sample.filter(|_| range.contains(&start));
            match kept.last_mut() {
                Some((_, last)) if sample.is_some_and(|expiry_ms| is_dropped(start, expiry_ms)) => {
                    last.absorb(&segment)
                }
                _ => kept.push((start, segment)),
            }
        }
        let due = kept.iter().filter(|(_, segment)| segment.due_ms != NEVER);
        self.by_due = due.map(|(start, segment)| (segment.due_ms, *start)).collect();
        self.by_start = kept.into_iter().collect();
    }

    /// Replaces the segments of a range by one that is never due.
    pub fn clear(&mut self, range: Range<Point>, count: Option<Count>) {
        self.split(range.start);
        self.split(range.end);
        for (start, segment) in self.by_start.extract_if(range.clone(), |_, _| true) {
            self.by_due.remove(&(segment.due_ms, start));
        }
        self.by_start.insert(range.start, Segment { count, ..Segment::UNKNOWN });
    }

    /// Sets the count of each segment that lies wholly within a range.
    pub fn set_counts(&mut self, range: &Range<Point>, count: impl Fn(&Range<Point>) -> Count) {
        let mut end = if range.end == Point::END { range.end } else { self.start_of(range.end) };
        for (&start, segment) in self.by_start.range_mut(range.start..end.max(range.start)).rev() {
            segment.count = Some(count(&(start..end)));
            end = start;
        }
    }

    /// Makes the segment that contains `point` due at `due_ms` at the latest.
    #[inline(never)]
    pub fn hasten(&mut self, point: Point, due_ms: u64) {
        // With one TTL for all keys, every segment is due earlier.
        if self.by_due.len() == self.by_start.len()
            && self.by_due.last().is_some_and(|(latest_ms, _)| *latest_ms <= due_ms)
        {
            return;
        }
        let (&start, segment) =
            self.by_start.range_mut(..=point).next_back().expect("one begins at the first point");
        if due_ms < segment.due_ms {
            self.by_due.remove(&(std::mem::replace(&mut segment.due_ms, due_ms), start));
            self.by_due.insert((due_ms, start));
        }
    }

    /// The same for all segments that overlap a range.
    pub fn hasten_all(&mut self, range: Range<Point>, due_ms: u64) {
        let starts = self.from(range.start).map(|(segment, _)| segment.start);
        for start in starts.take_while(|start| *start < range.end).collect::<Vec<_>>() {
            self.hasten(start, due_ms);
        }
    }

    pub fn next_due_ms(&self) -> Option<u64> {
        self.by_due.first().map(|(due_ms, _)| *due_ms)
    }

    /// Returns the segment that has been due longest, and makes it never due.
    pub fn take_due(&mut self, time_ms: u64) -> Option<Range<Point>> {
        self.next_due_ms().filter(|due_ms| *due_ms < time_ms)?;
        let (_, start) = self.by_due.pop_first()?;
        self.by_start.get_mut(&start).expect("the index lists only segments").due_ms = NEVER;
        let next = self.by_start.range((Bound::Excluded(start), Bound::Unbounded)).next();
        Some(start..next.map_or(Point::END, |(end, _)| *end))
    }
}

#[cfg(test)]
mod tests {
    use super::{Point, Segments};

    #[test]
    fn each_segment_is_due_at_its_earliest_deadline() {
        let (mut segments, middle) = (Segments::default(), Point::range_of(1).start);
        segments.split(middle);
        // In turn, the segment is never due, due later, and due earlier.
        for deadlines in [&[30][..], &[40, 30], &[30, 40]] {
            segments.hasten(Point::FIRST, 10);
            deadlines.iter().for_each(|&due_ms| segments.hasten(middle, due_ms));
            assert_eq!(segments.take_due(11), Some(Point::FIRST..middle));
            assert_eq!(segments.next_due_ms(), Some(30));
            assert_eq!(segments.take_due(31), Some(middle..Point::END));
        }
    }
}
