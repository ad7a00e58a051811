//! Direct access to the groups that the coordinator's own core leads.
//!
//! Such a leader *lends* its rows to a session that holds locks there. The session then reads them without
//! messages. The lock owns the loan, so the session cannot read after the lock has ended.

use std::borrow::Cow;
use std::rc::{Rc, Weak};

use pinion_lsm::{Cell, Cursor, Get, Hint, KeyRange, ResidentElements, Timestamp, Tree};
use pinion_wal::GroupId;

use super::remote::as_fetched;
use super::rows::{Stored, Version};
use super::{AppendedRows, Request};
use crate::limits::{ExecLimits, PREFETCH_COMMANDS};
use crate::operation::Operation;
use crate::replicated::records::TransactionId;
use crate::replicated::{DatabaseMap, FlushMarks, State};

/// A longer cell is fetched, so that the session caches it instead of copying it at every read.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// The groups of the coordinator's core.
pub trait LocalGroups {
    /// Whether this core leads a group.
    fn leads(&self, group: GroupId) -> bool;

    /// Lends the rows of a group, if the session of a `Fetch` holds locks there. The rows that the `Fetch`
    /// names count as read.
    fn lend_rows(&mut self, group: GroupId, fetch: Operation<'_>) -> Weak<LentRows>;

    /// Adds a key to the locks of a running session, if nobody else claims it. Returns the time of that grant.
    fn extend_lock(&mut self, group: GroupId, id: &TransactionId, position: u64) -> Option<u64>;

    /// Whether the next entry of a group commits exactly when this core's log has it.
    fn commits_alone(&self, group: GroupId) -> bool;

    /// Submits a record to such a group. Returns its timestamp if it is now in this core's log.
    fn append(&mut self, request: &Request) -> Option<Timestamp>;

    /// Notes that all records of a transaction are in this core's log.
    fn note_appended(&mut self, group: GroupId, id: &TransactionId, rows: AppendedRows);

    /// Lets the first lock request of a session pass the locks of such transactions.
    fn let_pass(&mut self, group: GroupId, id: &TransactionId);

    /// The rows of those that it has passed and that still hold their locks, oldest first.
    fn passed_rows(&self, group: GroupId, id: &TransactionId) -> Vec<Rc<AppendedRows>>;
}

/// The rows of a group. No flush or swap applies while a key is locked, so its copies of that state stay current.
pub struct LentRows {
    pub(super) tree: Tree,
    marks: FlushMarks,
    databases: DatabaseMap,
    limits: ExecLimits,
}

impl LentRows {
    pub fn new(tree: &Tree, state: &State) -> Self {
        let limits = ExecLimits::at(state.level().exec_level());
        Self { tree: tree.clone(), marks: state.marks().clone(), databases: state.databases.clone(), limits }
    }

    /// A row and the safe point, as a `Fetch` would return them. `None` if the row must be fetched.
    pub(super) fn get(&self, row: &[u8], bytes_max: usize) -> Option<(Version, Timestamp)> {
        let row = &*self.databases.stored_row(row);
        let copy = |at, cell: Cell<'_>| {
            let (at, cell) = as_fetched(&self.marks, &self.limits, row, at, cell);
            (cell.bytes().len().min(bytes_max) <= COPIED_BYTES_MAX).then(|| Stored::copy(at, cell, bytes_max))
        };
        let version = match self.tree.get(row, Tree::hash(row), Timestamp::MAX, copy) {
            Get::Found(stored) => Some(stored?),
            Get::Absent => None,
            Get::OnDisk(_) => return None,
        };
        Some((version, self.tree.safe_point()))
    }

    /// Lends the cell of a row, or its absence, to `with`. `None` if the row is not in memory. `hash` is that of `row`.
    #[inline]
    pub(super) fn lend<R>(
        &self,
        row: &[u8],
        hash: u64,
        with: impl FnOnce(Option<&[u8]>) -> Option<R>,
    ) -> Option<R> {
        let stored = self.databases.stored_row(row);
        let hash = if matches!(stored, Cow::Owned(_)) { Tree::hash(&stored) } else { hash };
        let mut with = Some(with);
        let found = self.tree.get(&stored, hash, Timestamp::MAX, |at, cell| {
            match as_fetched(&self.marks, &self.limits, &stored, at, cell).1 {
                Cell::Inline(cell) => with.take()?(Some(cell)),
                Cell::Tombstone => with.take()?(None),
            }
        });
        match found {
            Get::Found(result) => result,
            Get::Absent => with.take()?(None),
            Get::OnDisk(_) => None,
        }
    }

    /// The resident elements, unless the group stores the database under another id.
    #[inline]
    pub(super) fn elements(&self, database: u8) -> Option<ResidentElements> {
        (self.databases.id_of(database) == database).then(|| self.tree.elements(Timestamp::MAX))
    }

    /// Prefetches rows into the CPU's cache. Returns those that are not in memory.
    pub(super) fn on_disk<'r>(&self, rows: &[&'r [u8]]) -> Vec<&'r [u8]> {
        let (mut cold, mut window) = (Vec::new(), Vec::with_capacity(rows.len().min(PREFETCH_COMMANDS)));
        for rows in rows.chunks(PREFETCH_COMMANDS) {
            for row in rows.iter().map(|row| self.databases.stored_row(row)) {
                let hash = Tree::hash(&row);
                self.tree.prefetch_slot(hash);
                window.push((row, hash, Some(Hint::default())));
            }
            while window.iter().any(|(.., hint)| hint.is_some()) {
                for (row, hash, hint) in &mut window {
                    hint.take_if(|hint| !self.tree.prefetch_next(row, *hash, hint));
                }
            }
            for (named, (row, hash, _)) in rows.iter().zip(window.drain(..)) {
                if matches!(self.tree.get(&row, hash, Timestamp::MAX, |_, _| ()), Get::OnDisk(_)) {
                    cold.push(*named);
                }
            }
        }
        cold
    }

    pub(super) fn cursor(&self, from: &[u8], to: &[u8]) -> Cursor {
        let [from, to] = [from, to].map(|row| self.databases.stored_row(row));
        self.tree.cursor(KeyRange { from: &from, to: Some(&to) }, Timestamp::MAX)
    }
}
