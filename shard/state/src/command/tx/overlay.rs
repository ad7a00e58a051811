//! The writes of a transaction that have not reached the tree, in row order.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use pinion_wal::task::Spawner;

use super::effects::PackedRows;
use super::gradual::{STEP_ITEMS, release};
use crate::Keyspace;

/// A row's new cell, or `None` for a deletion.
type Write = Option<Vec<u8>>;

/// The step of a row that an earlier transaction writes.
const INHERITED: u64 = u64::MAX;

struct Written {
    cell: Write,
    /// The [`Overlay::step`] that wrote it. The undo log needs only the first change of a row in each step.
    step: u64,
}

/// The writes of a transaction, with an undo log for its current command and its current job.
#[derive(Default)]
pub(crate) struct Overlay {
    /// Frees large maps gradually.
    spawner: Option<Spawner>,
    rows: BTreeMap<Vec<u8>, Written>,
    /// The effects of a transaction across groups. Nothing reads them before they are in the tree.
    pub effects: PackedRows,
    /// The databases that the transaction flushes before it writes `rows`. `None` stands for all.
    flushes: BTreeSet<Option<u8>>,
    /// Changed rows with their earlier content, oldest first. `None` means that the overlay did not have the row.
    undo: Vec<(Vec<u8>, Option<Written>)>,
    /// The length of `undo` at the savepoint.
    savepoint: Option<usize>,
    /// Counts savepoints and jobs.
    step: u64,
    /// Whether the current job began after other writes. `undo` then reaches back to its start, within the memory
    /// that such a job may reserve.
    is_later_job: bool,
}

impl Drop for Overlay {
    fn drop(&mut self) {
        self.clear_rows();
        self.clear_undo();
    }
}

impl Overlay {
    pub(super) fn new(spawner: &Spawner) -> Self {
        let mut overlay = Self::default();
        overlay.spawner = Some(spawner.clone());
        overlay
    }

    pub(super) fn get(&self, row: &[u8]) -> Option<Option<&[u8]>> {
        self.rows.get(row).map(|written| written.cell.as_deref())
    }

    /// Returns the first write after `from`.
    pub(super) fn first_from(&self, from: Bound<&[u8]>) -> Option<(&[u8], Option<&[u8]>)> {
        let (row, Written { cell, .. }) = self.rows.range::<[u8], _>((from, Bound::Unbounded)).next()?;
        Some((row, cell.as_deref()))
    }

    /// Returns the last write before `to`.
    pub(super) fn last_before(&self, to: Bound<&[u8]>) -> Option<(&[u8], Option<&[u8]>)> {
        let (row, Written { cell, .. }) = self.rows.range::<[u8], _>((Bound::Unbounded, to)).next_back()?;
        Some((row, cell.as_deref()))
    }

    fn clear_rows(&mut self) {
        let rows = std::mem::take(&mut self.rows);
        if let Some(spawner) = self.spawner.as_ref().filter(|_| !rows.is_empty()) {
            release(spawner, rows.into_iter());
        }
    }

    fn clear_undo(&mut self) {
        match self.spawner.as_ref().filter(|_| self.undo.len() > STEP_ITEMS) {
            Some(spawner) => release(spawner, std::mem::take(&mut self.undo).into_iter()),
            None => self.undo.clear(),
        }
        self.savepoint = None;
    }

    const fn may_roll_back(&self) -> bool {
        self.savepoint.is_some() || self.is_later_job
    }

    /// Shows the write of an earlier transaction, unless it has a newer one. Call it before the first job.
    pub(super) fn inherit(&mut self, row: &[u8], cell: Option<&[u8]>) {
        self.rows
            .entry(row.to_vec())
            .or_insert_with(|| Written { cell: cell.map(<[u8]>::to_vec), step: INHERITED });
    }

    /// Returns the length of the cell that it replaces, if the row was written before.
    pub(super) fn insert(&mut self, row: Vec<u8>, cell: Write) -> Option<usize> {
        let (written, may_roll_back) = (Written { cell, step: self.step }, self.may_roll_back());
        match self.rows.entry(row) {
            Entry::Vacant(entry) => {
                if may_roll_back {
                    self.undo.push((entry.key().clone(), None));
                }
                entry.insert(written);
                None
            }
            Entry::Occupied(mut entry) => {
                let earlier = entry.insert(written);
                let bytes = (earlier.step != INHERITED).then(|| earlier.cell.as_ref().map_or(0, Vec::len));
                if may_roll_back && earlier.step != self.step {
                    self.undo.push((entry.key().clone(), Some(earlier)));
                }
                bytes
            }
        }
    }

    /// Discards the writes to all rows that begin with `prefix`.
    pub(super) fn clear_prefix(&mut self, prefix: &[u8]) {
        while let Some((row, _)) =
            self.first_from(Bound::Included(prefix)).filter(|(row, _)| row.starts_with(prefix))
        {
            let row = row.to_vec();
            let earlier = self.rows.remove(&row).filter(|earlier| earlier.step != self.step);
            if earlier.is_some() && self.may_roll_back() {
                self.undo.push((row, earlier));
            }
        }
    }

    /// Records a flush of one database or of all, and discards the writes there. This cannot be undone.
    pub(super) fn flush(&mut self, database: Option<u8>) {
        self.savepoint = None;
        Keyspace::flushed_prefixes(database).iter().for_each(|prefix| self.clear_prefix(prefix));
        self.flushes.insert(database);
    }

    /// Whether the transaction flushes the database of a row.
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

    /// Undoes every change since the savepoint.
    pub(super) fn roll_back(&mut self) {
        if let Some(savepoint) = self.savepoint.take() {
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
        for (row, earlier) in self.undo.drain(undo_len..).rev() {
            match earlier {
                Some(written) => self.rows.insert(row, written),
                None => self.rows.remove(&row),
            };
        }
    }

    /// Removes and returns all writes, in order.
    pub(super) fn take_rows(&mut self) -> impl Iterator<Item = (Vec<u8>, Write)> + use<> {
        let own = std::mem::take(&mut self.rows).into_iter().filter(|(_, written)| written.step != INHERITED);
        own.map(|(row, written)| (row, written.cell))
    }

    /// Removes and returns the first flush.
    pub fn pop_flush(&mut self) -> Option<Option<u8>> {
        self.flushes.pop_first()
    }

    /// Removes and returns the first write.
    pub fn pop(&mut self) -> Option<(Vec<u8>, Write)> {
        self.rows.pop_first().map(|(row, written)| (row, written.cell))
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.effects.is_empty()
    }
}

#[cfg(test)]
mod tests {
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
                    overlay.savepoint();
                    (0..rng.u8(..6)).for_each(|_| change(&mut rng, &mut overlay, &mut model));
                    if rng.u8(..3) == 0 {
                        overlay.roll_back();
                        model = before_command;
                    }
                }
                if rng.u8(..3) == 0 {
                    overlay.roll_back_job();
                    model = before_job;
                }
            }
            assert!(overlay.take_rows().eq(model), "seed {seed}");
        }
    }

    fn change(rng: &mut fastrand::Rng, overlay: &mut Overlay, model: &mut BTreeMap<Vec<u8>, Write>) {
        let (row, cell) =
            (vec![rng.u8(..3), rng.u8(..2)], rng.bool().then(|| vec![rng.u8(..); rng.usize(1..9)]));
        if rng.u8(..5) == 0 {
            overlay.clear_prefix(&row[..1]);
            model.retain(|other, _| other[0] != row[0]);
        } else {
            let replaced = model.insert(row.clone(), cell.clone()).map(|cell| cell.map_or(0, |it| it.len()));
            assert_eq!(overlay.insert(row, cell), replaced);
        }
    }

    #[test]
    fn the_undo_log_keeps_one_version_of_a_row_for_a_command() {
        let mut overlay = Overlay::default();
        for _ in 0..3 {
            overlay.savepoint();
            (0..10).for_each(|cell| _ = overlay.insert("a".into(), Some(vec![cell])));
            assert_eq!(overlay.undo.len(), 1);
        }
    }
}
