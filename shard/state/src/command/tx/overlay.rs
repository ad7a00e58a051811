//! The writes of a transaction that have not reached the tree, in row order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use pinion_wal::task::Spawner;

use super::gradual::release;
use crate::Keyspace;

/// A row's new cell, or `None` for a deletion.
type Write = Option<Vec<u8>>;

/// The earlier content of rows. `None` means that the overlay did not have the row.
type Undo = BTreeMap<Vec<u8>, Option<Write>>;

/// The writes of a transaction, with an undo log for its current command.
#[derive(Default)]
pub(crate) struct Overlay {
    /// Frees large maps gradually.
    spawner: Option<Spawner>,
    rows: BTreeMap<Vec<u8>, Write>,
    /// The databases that the transaction flushes before it writes `rows`. `None` stands for all.
    flushes: BTreeSet<Option<u8>>,
    /// The earlier content of each row that changed since the savepoint. `None` without a savepoint.
    undo: Option<Undo>,
    /// The same since the current job of a session began.
    job_undo: Option<Undo>,
    /// Whether the current job began without rows. It then needs no undo log.
    is_first_job: bool,
}

impl Drop for Overlay {
    fn drop(&mut self) {
        discard(self.spawner.as_ref(), Some(std::mem::take(&mut self.rows)));
        discard(self.spawner.as_ref(), self.undo.take());
        discard(self.spawner.as_ref(), self.job_undo.take());
    }
}

fn discard<T: 'static>(spawner: Option<&Spawner>, rows: Option<BTreeMap<Vec<u8>, T>>) {
    if let Some((spawner, rows)) = spawner.zip(rows.filter(|rows| !rows.is_empty())) {
        release(spawner, rows.into_iter());
    }
}

impl Overlay {
    pub(super) fn new(spawner: &Spawner) -> Self {
        let mut overlay = Self::default();
        overlay.spawner = Some(spawner.clone());
        overlay
    }

    pub(super) fn get(&self, row: &[u8]) -> Option<Option<&[u8]>> {
        self.rows.get(row).map(Option::as_deref)
    }

    /// Returns the first write after `from`.
    pub(super) fn first_from(&self, from: Bound<&[u8]>) -> Option<(&[u8], Option<&[u8]>)> {
        let (row, cell) = self.rows.range::<[u8], _>((from, Bound::Unbounded)).next()?;
        Some((row, cell.as_deref()))
    }

    /// Returns the last write before `to`.
    pub(super) fn last_before(&self, to: Bound<&[u8]>) -> Option<(&[u8], Option<&[u8]>)> {
        let (row, cell) = self.rows.range::<[u8], _>((Bound::Unbounded, to)).next_back()?;
        Some((row, cell.as_deref()))
    }

    pub(super) fn insert(&mut self, row: Vec<u8>, cell: Write) {
        if let Some(undo) = self.job_undo.as_mut().filter(|undo| !undo.contains_key(&row)) {
            undo.insert(row.clone(), self.rows.get(&row).cloned());
        }
        match &mut self.undo {
            Some(undo) => _ = undo.entry(row.clone()).or_insert(self.rows.insert(row, cell)),
            None => drop(self.rows.insert(row, cell)),
        }
    }

    /// Discards the writes to all rows that begin with `prefix`.
    pub(super) fn clear_prefix(&mut self, prefix: &[u8]) {
        while let Some((row, _)) =
            self.first_from(Bound::Included(prefix)).filter(|(row, _)| row.starts_with(prefix))
        {
            let row = row.to_vec();
            let earlier = self.rows.remove(&row);
            if let Some(undo) = &mut self.job_undo {
                undo.entry(row.clone()).or_insert_with(|| earlier.clone());
            }
            if let Some(undo) = &mut self.undo {
                undo.entry(row).or_insert(earlier);
            }
        }
    }

    /// Records a flush of one database or of all, and discards the writes there. This cannot be undone.
    pub(super) fn flush(&mut self, database: Option<u8>) {
        discard(self.spawner.as_ref(), self.undo.take());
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
        discard(self.spawner.as_ref(), self.undo.replace(BTreeMap::new()));
    }

    /// Undoes every change since the savepoint.
    pub(super) fn roll_back(&mut self) {
        let undo = self.undo.take();
        self.restore(undo);
    }

    pub(super) fn begin_job(&mut self) {
        discard(self.spawner.as_ref(), self.job_undo.take());
        self.is_first_job = self.rows.is_empty();
        self.job_undo = (!self.is_first_job).then(Undo::new);
    }

    /// Undoes every change of the current job. A job that flushes is the only one of its session.
    pub(super) fn roll_back_job(&mut self) {
        let undo = self.job_undo.take();
        self.restore(undo);
        if self.is_first_job {
            discard(self.spawner.as_ref(), Some(std::mem::take(&mut self.rows)));
        }
        discard(self.spawner.as_ref(), self.undo.take());
        self.flushes.clear();
    }

    fn restore(&mut self, undo: Option<Undo>) {
        for (row, earlier) in undo.into_iter().flatten() {
            match earlier {
                Some(cell) => self.rows.insert(row, cell),
                None => self.rows.remove(&row),
            };
        }
    }

    /// Removes and returns the first flush.
    pub fn pop_flush(&mut self) -> Option<Option<u8>> {
        self.flushes.pop_first()
    }

    /// Removes and returns the first write.
    pub fn pop(&mut self) -> Option<(Vec<u8>, Write)> {
        self.rows.pop_first()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_job_leaves_only_the_rows_of_successful_ones() {
        let mut overlay = Overlay::default();
        for (row, succeeds) in [("a", false), ("b", true), ("c", false), ("d", true)] {
            overlay.begin_job();
            overlay.insert(row.into(), None);
            if !succeeds {
                overlay.roll_back_job();
            }
        }
        assert_eq!(overlay.rows.keys().collect::<Vec<_>>(), [b"b", b"d"]);
    }

    #[test]
    fn a_rollback_restores_overwritten_new_and_cleared_rows() {
        let mut overlay = Overlay::default();
        for (row, cell) in [("a", Some("1")), ("p1", Some("2")), ("p2", None), ("q", Some("3"))] {
            overlay.insert(row.into(), cell.map(Into::into));
        }
        let before = overlay.rows.clone();
        overlay.savepoint();
        overlay.insert("a".into(), None);
        overlay.insert("b".into(), Some("4".into()));
        overlay.clear_prefix(b"p");
        overlay.insert("p1".into(), Some("5".into()));
        let rows: Vec<_> = overlay.rows.keys().map(Vec::as_slice).collect();
        assert_eq!(rows, [&b"a"[..], b"b", b"p1", b"q"]);
        overlay.roll_back();
        assert_eq!(overlay.rows, before);
    }
}
