//! Reads of the tables, and the loading of their rows into the [pool](crate::pool).
//!
//! A resident row must be the newest version of its key.
//!
//! | what could make a loaded row outdated | protection |
//! |---|---|
//! | the pool has a newer version | the pool loads only keys that it lacks |
//! | a newer version was flushed and evicted during the read | only the current tables are loaded |
//! | the same during the loading of an object or of all rows | the task is a [`Reader`], so newer rows stay |
//! | a read at an old timestamp passes the newest version | only reads after the tables' last timestamp load |
//! | an older pool has a newer version, or an excision covers the key | nothing is loaded until their flush |

use std::rc::Rc;

use pinion_io::planted;
use pinion_io::task::Class;

use super::cursor::{Cursor, Source};
use super::{Get, KeyRange, Tree, TreeShared};
use crate::cell::Cell;
use crate::ids::Timestamp;
use crate::pool::{Reader, Scope};
use crate::table::{Look, MissingBlock, Table};
use crate::version::Version;

/// About the memory of a resident row besides its key and its value.
const ROW_BYTES: u64 = 64;

/// The block that a read needs from the disk, if it is known. Newer tables lack the key.
pub(super) type Miss = Option<(Rc<Table>, MissingBlock)>;

/// A read of tables.
#[derive(Clone, Copy)]
pub(super) struct Asked<'a> {
    pub key: &'a [u8],
    pub hash: u64,
    pub at: Timestamp,
    pub version: &'a Rc<Version>,
}

impl TreeShared {
    /// Reads a row of tables from the block cache. Fails if that needs the disk.
    #[inline]
    pub(super) fn look<R>(
        &self,
        asked: Asked<'_>,
        mut with: impl FnMut(Timestamp, Cell<'_>) -> R,
    ) -> Result<Get<R>, Miss> {
        let mut with = |at: Timestamp, cell: Cell<'_>| {
            self.load_row(asked, at, cell);
            with(at, cell)
        };
        for table in asked.version.candidates(asked.key, asked.at) {
            match table.look(asked.key, asked.hash, asked.at, &mut with) {
                Look::Found(found) => return Ok(Get::Found(found)),
                Look::Absent => {}
                Look::Wait(block) => return Err(block.map(|block| (table.clone(), block))),
            }
        }
        Ok(Get::Absent)
    }

    /// Offers the pool what the tables have answered, if that is safe.
    #[inline(never)]
    pub(super) fn load_row(&self, asked: Asked<'_>, at: Timestamp, cell: Cell<'_>) {
        let (Cell::Inline(value), layers) = (cell, self.layers.borrow()) else { return };
        let is_current =
            Rc::ptr_eq(asked.version, &self.version.borrow()) || planted::is("row-of-replaced-tables");
        let is_newest = asked.at >= asked.version.at_max() || planted::is("old-row-loaded");
        if is_current && is_newest && (layers.is_single() || planted::is("row-loaded-behind-excision")) {
            layers.active.load(asked.key, asked.hash, at, value);
        }
    }
}

impl Tree {
    /// Tells the tree that a reader scans the object with this prefix, whose rows take about `bytes`. If the pool
    /// admits the object, a task makes it complete. Later scans then read no table.
    pub fn offer_object(&self, prefix: &[u8], bytes: usize) {
        let layers = self.shared.layers.borrow();
        if layers.is_single() && layers.active.begin_object(prefix, bytes) {
            self.shared.spawn_loading(Some(prefix));
        }
    }
}

impl TreeShared {
    /// About the memory that its pool would gain by loading all rows, unless it has tried that.
    pub fn unloaded_bytes(&self) -> u64 {
        let bytes =
            |table: &Table| table.info.bytes / 2 * 3 + table.info.blob_bytes() + table.info.rows * ROW_BYTES;
        let sum = || self.version.borrow().tables().map(|(_, table)| bytes(table)).sum();
        if self.layers.borrow().active.may_load_all() { sum() } else { 0 }
    }

    /// Loads all rows in the background, if those of all trees would [fit](crate::Engine::load_trees).
    pub(super) fn start_loading(self: &Rc<Self>) {
        let (layers, bytes_max) = (self.layers.borrow(), self.engine.loaded_bytes_max.get());
        if bytes_max == 0 || !layers.active.may_load_all() || !layers.is_single() {
            return;
        }
        let mut bytes = self.engine.budget.usage().bytes as u64;
        self.engine.each_open(|tree| bytes += tree.unloaded_bytes());
        if bytes <= bytes_max as u64 {
            layers.active.begin_all();
            self.spawn_loading(None);
        }
    }

    fn spawn_loading(self: &Rc<Self>, scope: Scope<'_>) {
        let (tree, pool, at) = (Rc::downgrade(self), self.layers.borrow().active.clone(), Timestamp::MAX);
        let (scope, end) = (scope.map(<[u8]>::to_vec), scope.and_then(crate::pool::prefix_end));
        let (range, version) =
            (KeyRange { from: scope.as_deref().unwrap_or(b""), to: end.as_deref() }, self.version());
        let runs = version.runs_within(range.from, range.to).map(|run| Source::tables(run.to_vec(), at, &[]));
        let (reader, spawner) = (Rc::new(Reader::new([&pool], at)), self.engine.spawner.clone());
        let mut cursor = Cursor::new(runs.collect(), range, at, reader, spawner.clone()).with_tombstones();
        let class = if scope.is_some() { Class::Client } else { Class::Background };
        self.engine.spawner.spawn(class, async move {
            let is_wanted =
                || tree.upgrade().is_some_and(|tree| Rc::ptr_eq(&tree.layers.borrow().active, &pool));
            let has_all = loop {
                match cursor.next().await.map(|row| row.is_some()) {
                    Ok(true) if is_wanted() => {
                        let (key, at, cell) = cursor.current();
                        if !pool.load_more(scope.as_deref(), key, at, cell) {
                            break false;
                        }
                    }
                    found => break matches!(found, Ok(false)),
                }
                spawner.pace().await;
            };
            pool.end_loading(scope.as_deref(), has_all);
        });
    }
}
