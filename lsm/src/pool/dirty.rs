//! Copies the versions that one epoch has written out of a pool, in the order of a table.

use std::ops::Range;

use smallvec::SmallVec;

use super::order::Epochs;
use super::record::{Record, Ref};
use super::{Inner, Pool};
use crate::cell::{Cell, CellTag};
use crate::compact::{DropRules, Judge};
use crate::ids::Timestamp;

/// A batch ends when it has this many bytes, or has visited this many rows or versions.
pub(crate) const BATCH_BYTES: usize = 256 << 10;
const BATCH_ROWS: usize = 32;
const BATCH_VERSIONS: usize = 1024;

/// The versions of an epoch that the drop rules keep. Writes and the cleaner may go on between two batches.
pub(crate) struct DirtyRows<'a> {
    pool: &'a Pool,
    epoch: u32,
    rules: &'a DropRules,
    /// The key of the last row that was begun.
    key: Option<Vec<u8>>,
    /// The next version of that row, as an epoch and a place in its history.
    rest: Option<(Versions<'a>, u32, Ref)>,
    bytes: Vec<u8>,
    /// The key, the timestamp, the tag and the value of each version in `bytes`.
    batch: Vec<(Range<usize>, Timestamp, CellTag, Range<usize>)>,
    visited: usize,
}

/// The progress in the versions of one row.
struct Versions<'a> {
    judge: Judge<'a>,
    /// Of equal timestamps, only the version that was put last counts.
    last: Option<Timestamp>,
}

impl<'a> DirtyRows<'a> {
    pub const fn new(pool: &'a Pool, epoch: u32, rules: &'a DropRules) -> Self {
        Self { pool, epoch, rules, key: None, rest: None, bytes: Vec::new(), batch: Vec::new(), visited: 0 }
    }

    /// The versions of the current batch.
    pub fn batch(&self) -> impl Iterator<Item = (&[u8], Timestamp, Cell<'_>)> {
        let bytes = |range: &Range<usize>| &self.bytes[range.clone()];
        self.batch.iter().map(move |(key, at, tag, value)| (bytes(key), *at, Cell::new(*tag, bytes(value))))
    }

    /// Replaces the batch by the next one, which may be empty. Returns false at the end.
    pub fn advance(&mut self) -> bool {
        self.bytes.clear();
        self.bytes.shrink_to(2 * BATCH_BYTES);
        self.batch.clear();
        self.visited = 0;
        let inner = &*self.pool.inner.borrow();
        if let Some((versions, epoch, at)) = self.rest.take() {
            // Versions that were released meanwhile are invisible to every reader.
            if let Some(record) = inner.in_history(epoch, at) {
                self.copy(inner, record, versions);
            }
            return true;
        }
        let epochs = Some(Epochs { flushed: self.epoch - 1, last: self.epoch });
        let after = self.key.as_ref().map_or_else(Vec::new, |key| [key, &[0][..]].concat());
        let places =
            std::iter::successors(inner.first_from(&after, epochs), |&place| inner.next(place, epochs));
        let places = SmallVec::<_, BATCH_ROWS>::from_iter(places.take(BATCH_ROWS));
        places.iter().for_each(|&place| inner.rows.prefetch(inner.record_at(place), false));
        for &place in &places {
            let key = self.key.get_or_insert_default();
            inner.copy_key(place, key);
            let versions = Versions { judge: self.rules.judge(key), last: None };
            self.copy(inner, inner.rows.record(inner.record_at(place)), versions);
            if self.is_full() {
                break;
            }
        }
        !places.is_empty()
    }

    const fn is_full(&self) -> bool {
        self.bytes.len() >= BATCH_BYTES || self.visited >= BATCH_VERSIONS
    }

    /// Copies versions of the current row from `record` on, until the batch is full.
    fn copy<'i>(&mut self, inner: &'i Inner, mut record: Record<'i>, mut versions: Versions<'a>) {
        let mut key = None;
        while record.epoch() >= self.epoch {
            let (at, cell) = (record.at(), record.cell());
            let is_own = record.epoch() == self.epoch && versions.last.replace(at) != Some(at);
            // Older versions may be in tables, so a tombstone must hide them.
            if is_own && versions.judge.keeps(at, record.is_tombstone(), || false) {
                let mut append = |bytes: &[u8]| {
                    self.bytes.extend_from_slice(bytes);
                    self.bytes.len() - bytes.len()..self.bytes.len()
                };
                let key =
                    key.get_or_insert_with(|| append(self.key.as_ref().expect("a row was begun"))).clone();
                self.batch.push((key, at, cell.tag(), append(cell.bytes())));
            }
            self.visited += 1;
            let Some(older) = inner.older(record).filter(|_| !versions.judge.keeps_no_more()) else { return };
            if self.is_full() {
                self.rest = Some((versions, record.epoch(), record.stamp().older));
                return;
            }
            record = older;
        }
    }
}
