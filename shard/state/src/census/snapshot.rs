//! Reading keys for the census: counting them, surveying them, and finding the expired ones.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use pinion_io::task::Spawner;
use pinion_lsm::{Cursor, KeyRange, ReadError, Timestamp, View};

use super::{Census, KeyCount, Known, NEVER, Point, Tally};
use crate::replicated::FlushMarks;
use crate::{BoxFuture, ReadFailure, Row, SLOT_COUNT, Slot, State, decode_row};

/// Work is measured in rows. This many bytes count like one more row.
const ROW_WORK_BYTES: usize = 1 << 10;
/// Rows between two offers to let other tasks run.
const ROWS_PER_PACE: usize = 32;

/// The metadata rows of a group at one timestamp. It pins their pool and tables.
pub struct Snapshot {
    view: View,
    at: Timestamp,
    marks: FlushMarks,
    /// The first and the last slot of the group.
    span: (Slot, Slot),
    pub census: Rc<RefCell<Census>>,
    pub spawner: Spawner,
}

/// The keys of a range, whether expired or not.
pub(super) struct Page {
    pub range: Range<Point>,
    /// Whether the range is shorter than the one asked for.
    pub is_cut: bool,
    /// Each key's point and expiry, in order.
    pub keys: Vec<(Point, u64)>,
    work: usize,
}

impl Page {
    pub fn keys_in(&self, range: &Range<Point>) -> &[(Point, u64)] {
        let index = |bound| self.keys.partition_point(|(point, _)| *point < bound);
        &self.keys[index(range.start)..index(range.end)]
    }

    pub fn truncate(&mut self, end: Point) {
        self.range.end = end;
        self.keys.truncate(self.keys_in(&self.range).len());
    }
}

/// The result of counting.
pub struct Counted {
    /// The keys that have not expired.
    pub count: KeyCount,
    /// Where counting stopped.
    pub end: Point,
    pub work: usize,
}

/// The expired keys of each database.
pub type Expired = BTreeMap<u8, Vec<Vec<u8>>>;

impl Snapshot {
    pub fn new(
        view: View,
        at: Timestamp,
        state: &State,
        census: Rc<RefCell<Census>>,
        spawner: Spawner,
    ) -> Self {
        let span = state.spans().reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)));
        let span = span.unwrap_or((Slot(0), Slot(SLOT_COUNT - 1)));
        Self { view, at, marks: state.marks().clone(), span, census, spawner }
    }

    /// A cursor over a range that is not empty. It skips the tables that a flush has emptied.
    pub fn rows(&self, range: &Range<Point>) -> Cursor {
        let database = Some(range.start.database()).filter(|first| *first == range.end.previous().database());
        let since = self.marks.span_floor(database, self.span.0, self.span.1, self.at);
        let (from, to) = (range.start.first_row(), range.end.first_row());
        self.view.cursor_since(KeyRange { from: &from, to: Some(&to) }, since)
    }

    /// Whether a flush hides the version of a key that was written at `written`.
    pub fn is_flushed(&self, point: Point, written: Timestamp) -> bool {
        written < self.marks.floor(point.database(), point.slot(), self.at)
    }

    /// Reads keys from the start of a range until it has done `work_max` work. `each` receives the row
    /// key and the expiry of every key.
    async fn page(
        &self,
        range: Range<Point>,
        work_max: usize,
        mut each: impl FnMut(&[u8], u64),
    ) -> Result<Page, ReadFailure> {
        let mut rows = self.rows(&range).with_tombstones();
        let mut page = Page { range, is_cut: false, keys: Vec::new(), work: 0 };
        let (mut last, mut paced) = (None, 0);
        loop {
            let row = match (rows.next().await, last.filter(|last| page.range.start < *last)) {
                (Ok(Some(row)), _) => row,
                (Ok(None), _) => break,
                // What was read so far is a page. The next one meets the error again.
                (Err(_), Some(last)) => {
                    page.truncate(last);
                    page.is_cut = true;
                    break;
                }
                (Err(error), None) => return Err(error.into()),
            };
            let Some(point) = Point::of_row(row.key) else { continue };
            if last.replace(point).is_some_and(|last| last < point) && page.work >= work_max {
                (page.range.end, page.is_cut) = (point, true);
                break;
            }
            page.work += 1 + (row.key.len() + row.value.len()) / ROW_WORK_BYTES;
            if !row.value.is_empty() && !self.is_flushed(point, row.at) {
                let expiry_ms = Row::decode(row.value)?.deadline_ms().unwrap_or(NEVER);
                page.keys.push((point, expiry_ms));
                each(row.key, expiry_ms);
            }
            if page.work >= paced + ROWS_PER_PACE {
                paced = page.work;
                self.spawner.pace().await;
            }
        }
        page.work += 1;
        Ok(page)
    }

    /// Counts the keys from the start of a range within one database, until it has done `work_max`
    /// work. It reads only the segments that have changed since they were last read.
    #[inline(never)]
    pub fn count(
        &self,
        range: Range<Point>,
        time_ms: u64,
        work_max: usize,
    ) -> BoxFuture<'_, Result<Counted, ReadFailure>> {
        Box::pin(async move {
            let Range { start, end } = Point::range_of(range.start.database());
            [start, end].into_iter().for_each(|bound| self.census.borrow_mut().segments.split(bound));
            if range == (start..end) {
                let census = &mut *self.census.borrow_mut();
                let last = census.last_written;
                census.tally(start.database()).begin(start, last, time_ms);
            }
            let mut expiry_min_ms = NEVER;
            let mut counted = Counted { count: KeyCount::default(), end: range.start, work: 0 };
            while counted.end < range.end && counted.work < work_max {
                let work_left = work_max - counted.work;
                let known =
                    self.census.borrow().known(&(counted.end..range.end), self.at, time_ms, work_left);
                match known {
                    Known::Counted(count, end) => {
                        counted.count.add(count.keys());
                        expiry_min_ms = expiry_min_ms.min(count.expiry_min_ms);
                        (counted.end, counted.work) = (end, counted.work + 1);
                    }
                    Known::Uncounted(end) => {
                        // With less than the whole budget, a page could split segments of ordinary length.
                        let mut page = self.page(counted.end..end, work_max, |_, _| {}).await?;
                        self.census.borrow_mut().record_counts(&mut page, self.at);
                        expiry_min_ms = page.keys.iter().fold(expiry_min_ms, |min, key| min.min(key.1));
                        let live = page.keys.iter().filter(|(_, expiry_ms)| time_ms <= *expiry_ms);
                        live.for_each(|(_, expiry_ms)| counted.count.add(KeyCount::of_key(*expiry_ms)));
                        (counted.end, counted.work) = (page.range.end, counted.work + page.work);
                    }
                }
                self.spawner.pace().await;
            }
            let census = &mut *self.census.borrow_mut();
            let (last, tally) = (census.last_written, census.tally(start.database()));
            if matches!(tally, Tally::Counting(_)) {
                // A page with an expired key has not counted it, but its expiry keeps the number from being used.
                tally.note_expiry(expiry_min_ms);
                tally.add_page((range.start..counted.end, self.at), counted.count.keys, end, last);
            }
            Ok(counted)
        })
    }

    /// Reads the next page of the survey. Returns the work done, which is 0 once the survey is complete.
    ///
    /// It skips slots with damaged rows. The reads of clients and the scrubber report those.
    #[inline(never)]
    pub fn survey(&self, work_max: usize) -> BoxFuture<'_, Result<usize, ReadFailure>> {
        Box::pin(async move {
            let Some(range) = self.census.borrow().unsurveyed.front().map(|left| left.range.clone()) else {
                return Ok(0);
            };
            match self.page(range.clone(), work_max, |_, _| {}).await {
                Ok(page) => {
                    let work = page.work;
                    self.census.borrow_mut().record_survey(page, self.at);
                    Ok(work)
                }
                Err(failure) if is_transient(&failure) => Err(failure),
                Err(_) => {
                    self.census.borrow_mut().skip_damage(range.start);
                    Ok(work_max)
                }
            }
        })
    }

    /// Searches the ranges of [`Census::take_due`] for expired keys, until it has done `work_max` work.
    /// What it has read is due again after `rest_ms` at the earliest. That includes the keys that it
    /// returns, because their deletion may be lost with a leadership.
    #[inline(never)]
    pub fn find_expired(
        &self,
        due: Vec<Range<Point>>,
        time_ms: u64,
        rest_ms: u64,
        work_max: usize,
    ) -> BoxFuture<'_, Expired> {
        Box::pin(async move {
            let (mut expired, mut work) = (Expired::new(), 0);
            for mut range in due {
                let collect = |row: &[u8], expiry_ms| {
                    let mut key = Vec::new();
                    if let Some(parts) = (time_ms > expiry_ms).then(|| decode_row(row, &mut key)).flatten() {
                        expired.entry(parts.keyspace.id).or_default().push(key);
                    }
                };
                let mut retry_ms = 0;
                if work < work_max {
                    match self.page(range.clone(), work_max, collect).await {
                        Ok(mut page) => {
                            let mut census = self.census.borrow_mut();
                            census.record_counts(&mut page, self.at);
                            census.record_expiries(&page, time_ms + rest_ms);
                            (range.start, work) = (page.range.end, work + page.work);
                        }
                        Err(failure) if is_transient(&failure) => retry_ms = time_ms + rest_ms,
                        Err(_) => continue,
                    }
                }
                if !range.is_empty() {
                    self.census.borrow_mut().put_back(range, retry_ms);
                }
            }
            expired
        })
    }
}

/// Whether another attempt may succeed.
const fn is_transient(failure: &ReadFailure) -> bool {
    matches!(failure, ReadFailure::Disk(ReadError::Disk(_)))
}
