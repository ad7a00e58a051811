//! Merging sorted runs: all versions of all keys, each key once, newest version first.

use std::cmp::Ordering;
use std::rc::Rc;

use crate::cell::Stored;
use crate::error::ReadError;
use crate::ids::Timestamp;
use crate::table::block::compare;
use crate::table::{Table, TableScan};

/// Runs of tables, newest first, read as one.
pub(crate) struct Merge {
    scans: Vec<TableScan>,
    /// The last of them that has tables.
    oldest: Option<usize>,
    /// Scans that stand on a row; the one whose row is the next comes last.
    order: Vec<usize>,
    /// The row before the current one.
    last: (Vec<u8>, Timestamp),
    is_new_key: bool,
}

impl Merge {
    pub async fn new(runs: impl Iterator<Item = Vec<Rc<Table>>>) -> Result<Self, ReadError> {
        let runs: Vec<_> = runs.collect();
        let oldest = runs.iter().rposition(|run| !run.is_empty());
        let scans: Vec<TableScan> = runs.into_iter().map(TableScan::new).collect();
        let order = Vec::with_capacity(scans.len());
        let mut merge = Self { scans, oldest, order, last: (Vec::new(), Timestamp::ZERO), is_new_key: true };
        for index in 0..merge.scans.len() {
            merge.step(index).await?;
        }
        Ok(merge)
    }

    /// The current row; none at the end.
    pub fn row(&self) -> Option<(&[u8], Timestamp, Stored<'_>)> {
        let scan = &self.scans[*self.order.last()?];
        Some((scan.key(), scan.at(), scan.cell()))
    }

    /// Whether the current row is the first of its key.
    pub const fn is_new_key(&self) -> bool {
        self.is_new_key
    }

    /// Whether readers have the block of the current row in the cache, and walked through it, or that of the oldest run at this place: rows that
    /// they read may have been written anew since.
    pub fn is_hot(&self) -> bool {
        let current = self.order.last().copied();
        current.into_iter().chain(self.oldest).any(|scan| self.scans[scan].is_hot())
    }

    /// Whether point reads have found the current row in the cache.
    pub fn was_found(&self) -> bool {
        self.order.last().is_some_and(|&scan| self.scans[scan].was_found())
    }

    /// Bytes that were read since the last call.
    pub fn take_fetched_bytes(&mut self) -> usize {
        self.scans.iter_mut().map(|scan| std::mem::take(&mut scan.fetched_bytes)).sum()
    }

    /// The table of the current row.
    pub fn table(&self) -> &Table {
        self.scans[*self.order.last().expect("the merge stands on a row")].table()
    }

    /// Moves to the next row; of equal versions only the newest run's is seen.
    pub async fn advance(&mut self) -> Result<(), ReadError> {
        let Some(mut stepped) = self.order.pop() else { return Ok(()) };
        let (key, at) = &mut self.last;
        key.clear();
        key.extend_from_slice(self.scans[stepped].key());
        *at = self.scans[stepped].at();
        if self.scans[stepped].advance_in_block() {
            self.place(stepped);
        } else {
            self.step(stepped).await?;
        }
        while let Some(&next) = self.order.last() {
            let scan = &self.scans[next];
            let order = compare(scan.key(), &self.last.0);
            match order.then_with(|| self.last.1.cmp(&scan.at())) {
                Ordering::Greater => {
                    self.is_new_key = order.is_gt();
                    break;
                }
                Ordering::Equal if next != stepped => {
                    self.order.pop();
                    stepped = next;
                    self.step(stepped).await?;
                }
                // Checksums say that the bytes are what was written, not that they make sense.
                _ => return Err(scan.out_of_order()),
            }
        }
        Ok(())
    }

    /// Moves a scan, which has no place in the order, to its next row, and gives it one, if there is a row.
    async fn step(&mut self, index: usize) -> Result<(), ReadError> {
        if self.scans[index].advance().await? {
            self.place(index);
        }
        Ok(())
    }

    /// From the front: most rows are of the largest run, and follow one another there.
    #[inline]
    fn place(&mut self, index: usize) {
        let mut place = self.order.len();
        self.order.push(index);
        while place > 0 && !self.is_before(index, self.order[place - 1]) {
            self.order.swap(place - 1, place);
            place -= 1;
        }
    }

    fn is_before(&self, index: usize, other: usize) -> bool {
        let (a, b) = (&self.scans[index], &self.scans[other]);
        let order = compare(a.key(), b.key()).then_with(|| b.at().cmp(&a.at()));
        order.then(index.cmp(&other)).is_lt()
    }
}
