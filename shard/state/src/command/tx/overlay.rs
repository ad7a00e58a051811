//! The writes of a transaction that have not reached the tree.

use std::collections::BTreeSet;
use std::ops::Bound;

use pinion_io::task::Spawner;
use pinion_lsm::Tree;
use rustc_hash::FxHashSet;

use super::effects::PackedRows;
use super::gradual::{STEP_ITEMS, release};
use super::row_map::RowMap;
use crate::Keyspace;
use crate::encoding::key::{PREFIX_BYTES, is_element};

/// A row's new cell, or `None` for a deletion.
type Write = Option<Vec<u8>>;

/// The step of a row that an earlier transaction writes.
const INHERITED: u64 = u64::MAX;

struct Written {
    cell: Write,
    /// The [`Overlay::step`] that wrote it. The undo log needs only the first change of a row in each step.
    step: u64,
    /// Whether the transaction has changed only the header of this metadata row.
    keeps_value: bool,
}

/// A row that leaves the overlay for the tree.
pub(crate) struct Leaving<'a> {
    pub row: &'a [u8],
    pub hash: u64,
    pub cell: Write,
    /// Whether only the header of this metadata row has changed.
    pub keeps_value: bool,
}

/// The writes of a transaction, with an undo log for its current command and its current job.
#[derive(Default)]
pub(crate) struct Overlay {
    /// Frees large maps gradually.
    spawner: Option<Spawner>,
    rows: RowMap<Written>,
    has_inherited: bool,
    /// A filter over the last bytes of the element rows. It spares most reads of other rows their key and its hash.
    endings: u64,
    /// The [tags](tag_of) of the keys whose elements it has: the last one, and the earlier ones. They spare most scans the
    /// sorting of the rows.
    collection: Option<u64>,
    earlier_collections: Option<Box<FxHashSet<u64>>>,
    /// The effects of a transaction across groups. Nothing reads them before they are in the tree.
    pub effects: PackedRows,
    /// The databases that the transaction flushes before it writes `rows`. `None` stands for all.
    flushes: BTreeSet<Option<u8>>,
    /// Where the name of each changed row begins in `undo_names`, and its earlier content, oldest first. `None` means
    /// that the overlay did not have the row.
    undo: Vec<(usize, Option<Written>)>,
    undo_names: Vec<u8>,
    /// The length of `undo` at the savepoint.
    savepoint: Option<usize>,
    /// Counts savepoints and jobs.
    step: u64,
    /// Whether the current job began after other writes. `undo` then reaches back to its start, within the memory
    /// that such a job may reserve.
    is_later_job: bool,
}

/// One bit for the last four bytes, and all bits if there are fewer.
#[inline(always)]
fn ending_bit(bytes: &[u8]) -> u64 {
    bytes
        .last_chunk()
        .map_or(u64::MAX, |&last| 1 << (u32::from_le_bytes(last).wrapping_mul(0x9e37_79b1) >> 26))
}

/// The position of the key of a row or a prefix, unless the bytes end before that.
#[inline(always)]
fn tag_of(bytes: &[u8]) -> Option<u64> {
    bytes.get(..PREFIX_BYTES)?.last_chunk().copied().map(u64::from_le_bytes)
}

impl Drop for Overlay {
    #[inline]
    fn drop(&mut self) {
        if self.rows.has_sorted() || !self.undo.is_empty() {
            self.clear_rows();
            self.clear_undo();
        }
    }
}

impl Overlay {
    #[inline]
    pub(super) fn new(spawner: &Spawner) -> Self {
        let mut overlay = Self::default();
        overlay.spawner = Some(spawner.clone());
        overlay
    }

    #[inline(always)]
    pub(super) fn get(&self, row: &[u8], hash: u64) -> Option<Option<&[u8]>> {
        self.rows.get(row, hash).map(|written| written.cell.as_deref())
    }

    /// Whether it may have an element row that ends with these bytes.
    #[inline(always)]
    pub(super) fn may_have(&self, name: &[u8]) -> bool {
        self.endings & ending_bit(name) != 0
    }

    /// Whether it may have a row that begins with the prefix of a collection, or with the empty one.
    #[inline]
    pub(super) fn may_have_prefix(&self, prefix: &[u8]) -> bool {
        let is_earlier = |tag| self.earlier_collections.as_ref().is_some_and(|all| all.contains(&tag));
        tag_of(prefix).is_none_or(|tag| self.collection == Some(tag) || is_earlier(tag))
    }

    #[inline(always)]
    fn note(&mut self, row: &[u8]) {
        if is_element(row) {
            self.endings |= ending_bit(row);
            let tag = tag_of(row).unwrap_or(0);
            if let Some(earlier) = self.collection.replace(tag).filter(|&earlier| earlier != tag) {
                self.earlier_collections.get_or_insert_default().insert(earlier);
            }
        }
    }

    /// Returns the first write after `from`.
    pub(super) fn first_from(&mut self, from: Bound<&[u8]>) -> Option<(&[u8], Option<&[u8]>)> {
        let (row, Written { cell, .. }) =
            self.rows.sorted().range::<[u8], _>((from, Bound::Unbounded)).next()?;
        Some((row, cell.as_deref()))
    }

    /// Returns the next row after `row`, and whether this transaction has written it and not inherited it.
    pub(super) fn row_after(&mut self, row: &[u8]) -> Option<(&[u8], bool)> {
        let (next, written) =
            self.rows.sorted().range::<[u8], _>((Bound::Excluded(row), Bound::Unbounded)).next()?;
        Some((next, written.step != INHERITED))
    }

    /// Returns the last write before `to`.
    pub(super) fn last_before(&mut self, to: Bound<&[u8]>) -> Option<(&[u8], Option<&[u8]>)> {
        let (row, Written { cell, .. }) =
            self.rows.sorted().range::<[u8], _>((Bound::Unbounded, to)).next_back()?;
        Some((row, cell.as_deref()))
    }

    fn clear_rows(&mut self) {
        let rows = std::mem::take(&mut self.rows).into_rest();
        if let Some(spawner) = self.spawner.as_ref().filter(|_| !rows.is_empty()) {
            release(spawner, rows.into_iter());
        }
    }

    fn clear_undo(&mut self) {
        match self.spawner.as_ref().filter(|_| self.undo.len() > STEP_ITEMS) {
            Some(spawner) => release(spawner, std::mem::take(&mut self.undo).into_iter()),
            None => self.undo.clear(),
        }
        self.undo_names.clear();
        self.savepoint = None;
    }

    /// Notes what a row held before the current step.
    #[inline]
    fn log_undo(&mut self, row: &[u8], earlier: Option<Written>) {
        if (self.savepoint.is_some() || self.is_later_job)
            && earlier.as_ref().is_none_or(|it| it.step != self.step)
        {
            self.undo.push((self.undo_names.len(), earlier));
            self.undo_names.extend_from_slice(row);
        }
    }

    /// Shows the write of an earlier transaction. Call it before the first job, with the oldest write first.
    pub(super) fn inherit(&mut self, row: &[u8], cell: Option<&[u8]>) {
        self.rows.insert(
            row,
            Tree::hash(row),
            Written { cell: cell.map(<[u8]>::to_vec), step: INHERITED, keeps_value: false },
        );
        self.has_inherited = true;
        self.note(row);
    }

    /// Returns the length of the cell that it replaces, if the row was written before.
    pub(super) fn insert(&mut self, row: &[u8], cell: Write) -> Option<usize> {
        self.insert_hashed(row, Tree::hash(row), cell, false)
    }

    #[inline(always)]
    pub(super) fn insert_hashed(
        &mut self,
        row: &[u8],
        hash: u64,
        cell: Write,
        keeps_value: bool,
    ) -> Option<usize> {
        self.note(row);
        let keeps_value = keeps_value && self.rows.get(row, hash).is_none_or(|earlier| earlier.keeps_value);
        let earlier = self.rows.insert(row, hash, Written { cell, step: self.step, keeps_value });
        let own = earlier.as_ref().filter(|earlier| earlier.step != INHERITED);
        let bytes = own.map(|earlier| earlier.cell.as_ref().map_or(0, Vec::len));
        self.log_undo(row, earlier);
        bytes
    }

    /// Discards the writes to all rows that begin with `prefix`.
    pub(super) fn clear_prefix(&mut self, prefix: &[u8]) {
        while let Some((row, _)) =
            self.first_from(Bound::Included(prefix)).filter(|(row, _)| row.starts_with(prefix))
        {
            let row = row.to_vec();
            let earlier = self.rows.remove(&row);
            self.log_undo(&row, earlier);
        }
    }

    /// Records a flush of one database or of all, and discards the writes there. This cannot be undone.
    pub(super) fn flush(&mut self, database: Option<u8>) {
        self.savepoint = None;
        Keyspace::flushed_prefixes(database).iter().for_each(|prefix| self.clear_prefix(prefix));
        self.flushes.insert(database);
    }

    /// Whether the transaction flushes the database of a row.
    #[inline(always)]
    pub(super) fn flushes(&self, row: &[u8]) -> bool {
        !self.flushes.is_empty()
            && row.get(1) != Some(&crate::SYSTEM_DATABASE)
            && [None, row.get(1).copied()].iter().any(|scope| self.flushes.contains(scope))
    }

    pub(super) fn savepoint(&mut self) {
        if !self.is_later_job {
            self.clear_undo();
        }
        (self.savepoint, self.step) = (Some(self.undo.len()), self.step + 1);
    }

    /// Declares that no change since the savepoint will be undone, except with its job.
    #[inline]
    pub(super) const fn release_savepoint(&mut self) {
        self.savepoint = None;
    }

    pub(super) fn reserve(&mut self, rows: usize) {
        self.rows.reserve(rows);
    }

    /// Undoes every change since the savepoint.
    pub(super) fn roll_back(&mut self) {
        if let Some(savepoint) = self.savepoint.take().filter(|_| !pinion_io::planted::is("undo-missing")) {
            self.restore(savepoint);
        }
    }

    pub(super) fn begin_job(&mut self) {
        self.clear_undo();
        (self.is_later_job, self.step) = (!self.rows.is_empty(), self.step + 1);
    }

    /// Undoes every change of the current job. A job that flushes is the only one of its session.
    pub(super) fn roll_back_job(&mut self) {
        if self.is_later_job {
            self.restore(0)
        } else {
            self.clear_rows()
        }
        self.clear_undo();
        self.flushes.clear();
    }

    fn restore(&mut self, undo_len: usize) {
        for (start, earlier) in self.undo.drain(undo_len..).rev() {
            let row = &self.undo_names[start..];
            match earlier {
                Some(written) => self.rows.insert(row, Tree::hash(row), written),
                None => self.rows.remove(row),
            };
            self.undo_names.truncate(start);
        }
    }

    /// Removes and returns the first flush.
    pub fn pop_flush(&mut self) -> Option<Option<u8>> {
        self.flushes.pop_first()
    }

    /// Removes and returns some of its own writes, without sorting them. [`Overlay::pop`] returns the rest.
    pub(super) fn drain_unsorted(&mut self) -> impl Iterator<Item = (&[u8], Write)> {
        let own = self.rows.drain_recent().filter(|(_, written)| written.step != INHERITED);
        own.map(|(row, written)| (row, written.cell))
    }

    /// Removes and returns one of its own writes. Nothing can be read or written until none is left.
    pub fn pop(&mut self) -> Option<(&[u8], Write)> {
        if std::mem::take(&mut self.has_inherited) {
            self.rows.retain(|written| written.step != INHERITED);
        }
        self.rows.pop().map(|(row, _, written)| (row, written.cell))
    }

    /// Like [`Overlay::pop`], with all that the tree needs.
    #[inline]
    pub fn pop_any(&mut self) -> Option<Leaving<'_>> {
        debug_assert!(!self.has_inherited, "only a session inherits rows");
        self.rows.pop().map(|(row, hash, Written { cell, keeps_value, .. })| Leaving {
            row,
            hash,
            cell,
            keeps_value,
        })
    }

    /// Prepares it for another transaction. Returns false unless it is empty and has only small buffers.
    #[inline]
    pub(super) fn reset(&mut self) -> bool {
        (self.endings, self.collection, self.earlier_collections) = (0, None, None);
        self.step == 0 && self.flushes.is_empty() && self.effects.is_unused() && self.rows.reset()
    }

    /// The hashes of some metadata rows, if it has several rows and no element.
    pub fn few_hashes(&self) -> impl Iterator<Item = u64> {
        let hashes = self.rows.few_hashes();
        let count = if hashes.len() > 1 && self.collection.is_none() { hashes.len() } else { 0 };
        hashes.take(count)
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.effects.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn rollbacks_restore_the_rows_at_the_start_of_a_command_or_job() {
        for seed in 0..200 {
            let (mut rng, mut overlay, mut model) =
                (fastrand::Rng::with_seed(seed), Overlay::default(), BTreeMap::new());
            for _ in 0..6 {
                let before_job = model.clone();
                overlay.begin_job();
                for _ in 0..rng.u8(..4) {
                    let before_command = model.clone();
                    let may_fail = rng.u8(..4) > 0;
                    if may_fail {
                        overlay.savepoint();
                    } else {
                        overlay.release_savepoint();
                    }
                    (0..rng.u8(..6)).for_each(|_| change(&mut rng, &mut overlay, &mut model));
                    if may_fail && rng.u8(..3) == 0 {
                        overlay.roll_back();
                        model = before_command;
                    }
                }
                if rng.u8(..3) == 0 {
                    overlay.roll_back_job();
                    model = before_job;
                }
            }
            let rows = std::iter::from_fn(|| overlay.pop().map(|(row, cell)| (row.to_vec(), cell)));
            assert_eq!(BTreeMap::from_iter(rows), model, "seed {seed}");
        }
    }

    #[test]
    #[cfg(debug_assertions)]
    fn a_missing_undo_is_caught() {
        let test = "command::tx::overlay::tests::rollbacks_restore_the_rows_at_the_start_of_a_command_or_job";
        pinion_io::planted::assert_caught("undo-missing", &[test]);
    }

    fn change(rng: &mut fastrand::Rng, overlay: &mut Overlay, model: &mut BTreeMap<Vec<u8>, Write>) {
        let (row, cell) =
            (vec![rng.u8(..3), rng.u8(..2)], rng.bool().then(|| vec![rng.u8(..); rng.usize(1..9)]));
        if rng.u8(..5) == 0 {
            overlay.clear_prefix(&row[..1]);
            model.retain(|other, _| other[0] != row[0]);
        } else {
            let replaced = model.insert(row.clone(), cell.clone()).map(|cell| cell.map_or(0, |it| it.len()));
            assert_eq!(overlay.insert(&row, cell), replaced);
        }
    }

    #[test]
    fn the_undo_log_keeps_one_version_of_a_row_for_a_command() {
        let mut overlay = Overlay::default();
        for _ in 0..3 {
            overlay.savepoint();
            (0..10).for_each(|cell| _ = overlay.insert(b"a", Some(vec![cell])));
            assert_eq!(overlay.undo.len(), 1);
        }
    }
}
