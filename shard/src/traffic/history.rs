//! A bounded history of the load of one core, and the heat map drawn from it.
//!
//! Consecutive windows form a record of 10 seconds. Idle time needs no record. When the history is
//! full, it merges the two neighbours that are shortest for their age, so old records grow longer.

use std::collections::BTreeSet;

use super::record::{Counts, HotKey, Record};

/// The number of records. Each has one block in the file.
pub(super) const RECORDS_MAX: usize = 256;
/// The length of a new record.
const RECORD_MS: u64 = 10_000;
/// Times that differ by less than this count as equal, because the wall clock drifts.
const SLACK_MS: u64 = 100;
/// A full history drops a record that is older than this, instead of merging two.
const AGE_MS_MAX: u64 = 7 * 24 * 3_600 * 1_000;

/// The records of one core.
#[derive(Default)]
pub(crate) struct History {
    /// By their block in the file. `None` if the block is free.
    pub(super) records: Vec<Option<Record>>,
    /// The block of the record that was extended last.
    newest: Option<usize>,
    /// The blocks that differ from the file.
    pub(super) changed: BTreeSet<usize>,
}

impl History {
    pub(super) fn of(records: Vec<Option<Record>>) -> Self {
        Self { records, ..Self::default() }
    }

    /// Adds the load of a window.
    pub fn add(&mut self, window: Record) {
        let continues = |newest: &&mut Record| {
            newest.period.end.abs_diff(window.period.start) < SLACK_MS
                && newest.period.end - newest.period.start + SLACK_MS < RECORD_MS
        };
        match self.newest.and_then(|block| self.records[block].as_mut().filter(continues)) {
            Some(newest) => newest.absorb(&window),
            None => {
                let block = self.free_block(window.period.end);
                (self.records[block], self.newest) = (Some(window), Some(block));
            }
        }
        self.changed.extend(self.newest);
    }

    fn free_block(&mut self, now_ms: u64) -> usize {
        if self.records.len() < RECORDS_MAX {
            self.records.push(None);
        }
        if let Some(free) = self.records.iter().position(Option::is_none) {
            return free;
        }
        let periods = self.records.iter().flatten().map(|record| (record.period.start, record.period.end));
        let mut periods: Vec<((u64, u64), usize)> = periods.zip(0..).collect();
        periods.sort_unstable();
        let ((_, oldest_end), oldest) = periods[0];
        if now_ms.saturating_sub(oldest_end) > AGE_MS_MAX {
            return oldest;
        }
        // After the wall clock was set back, records lie in the future. They age like those in the past.
        let cost = |pair: &[((u64, u64), usize)]| {
            let (start, end) = (pair[0].0.0, pair[1].0.1);
            end.saturating_sub(start) as f64 / (now_ms.abs_diff(end) + 1) as f64
        };
        let pair =
            periods.windows(2).min_by(|a, b| cost(a).total_cmp(&cost(b))).expect("the history is full");
        let (kept, freed) = (pair[0].1, pair[1].1);
        if let (Some(later), Some(earlier)) = (self.records[freed].take(), &mut self.records[kept]) {
            earlier.absorb(&later);
        }
        self.changed.insert(kept);
        freed
    }

    /// The heat map of the time up to `end_ms`.
    pub fn heat_map(&self, end_ms: u64, column_ms: u64, columns: usize) -> HeatMap {
        let mut map = HeatMap::new(column_ms, columns);
        let start_ms = i128::from(end_ms) - i128::from(map.whole.period.end);
        self.records.iter().flatten().for_each(|record| map.add(record, start_ms));
        map
    }
}

/// Load by time and by band of slots, with the hottest keys.
pub struct HeatMap {
    /// The oldest first. Their periods count from the start of the map.
    columns: Vec<Record>,
    /// The whole period. It has only keys.
    whole: Record,
}

impl HeatMap {
    /// A map without load.
    #[must_use]
    pub fn new(column_ms: u64, columns: usize) -> Self {
        let column = |at: u64| Record::empty(at * column_ms..(at + 1) * column_ms);
        Self {
            columns: (0..columns as u64).map(column).collect(),
            whole: Record::empty(0..columns as u64 * column_ms),
        }
    }

    /// Spreads a record evenly over its period. The map begins at `start_ms` on the record's clock.
    fn add(&mut self, record: &Record, start_ms: i128) {
        let [from, to] = [record.period.start, record.period.end].map(|ms| i128::from(ms) - start_ms);
        let share_in = |target: &Record| {
            let overlap = to.min(target.period.end.into()) - from.max(target.period.start.into());
            (overlap > 0).then(|| overlap as f32 / (to - from) as f32)
        };
        let Some(share) = share_in(&self.whole) else { return };
        self.whole.add_keys(&record.keys, share);
        for column in &mut self.columns {
            share_in(column).into_iter().for_each(|share| column.add_bands(record, share));
        }
    }

    /// Appends the map for [`HeatMap::add_encoded`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.columns.iter().chain([&self.whole]).for_each(|record| record.encode(out));
    }

    /// Adds the map of another core, which has the same columns.
    pub fn add_encoded(&mut self, mut encoded: &[u8]) {
        for own in self.columns.iter_mut().chain([&mut self.whole]) {
            Record::decode(&mut encoded).iter().for_each(|other| own.absorb(other));
        }
    }

    /// The counts of each band, for each column, the oldest first.
    pub fn columns(&self) -> impl ExactSizeIterator<Item = &[Counts]> {
        self.columns.iter().map(|column| &column.bands[..])
    }

    /// The hottest keys, in descending order.
    #[must_use]
    pub fn keys(&self) -> &[HotKey] {
        &self.whole.keys
    }
}
