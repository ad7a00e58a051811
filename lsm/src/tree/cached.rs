//! The rows of a tree in the [row cache](crate::row_cache).
//!
//! A cached row is the newest version that the *tables* have of its key. Reads ask for it behind the memtables, so a write costs
//! nothing here, and compactions leave it true. (One that its owner has declared dead may stay when the tables have dropped it.)
//!
//! | what could make it false | what keeps it true |
//! |---|---|
//! | a flush brings a newer version | it removes the rows of its keys as it passes them |
//! | a read brings the older one back behind that | no row is cached of a key that a sealed memtable has |
//! | a read ends after a flush that it did not see | nor one that was read from other tables than those of the moment |
//! | a read at an old timestamp passes the newest version | nor one that was read below the newest timestamp of the tables |
//! | an excision takes keys out, or puts other tables in | its keys are not asked for until it is installed; then the tree is a new owner |

use std::rc::Rc;

use pinion_io::planted;

use super::{Get, TreeShared};
use crate::cell::Cell;
use crate::hash::hash_of;
use crate::ids::Timestamp;
use crate::metrics::Cached;
use crate::row_cache::{Row, RowCache, Source};
use crate::table::{Look, MissingBlock, Table};
use crate::version::Version;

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
    #[inline]
    pub(super) fn rows(&self) -> &RowCache {
        self.engine.cache.rows()
    }

    /// Reads a row of tables from the caches. Fails if that needs the disk. The row cache describes only the
    /// tables of the moment, so it is used only if those that are asked `are_current`.
    #[inline]
    pub(super) fn look<R>(
        &self,
        asked: Asked<'_>,
        are_current: bool,
        mut with: impl FnMut(Timestamp, Cell<'_>) -> R,
    ) -> Result<Get<R>, Miss> {
        if are_current && let Some(found) = self.cached_row(asked, &mut with) {
            return Ok(Get::Found(found));
        }
        let mut with = |at: Timestamp, cell: Cell<'_>| {
            if are_current {
                self.cache_row(asked, at, cell, Source::CachedBlock);
            }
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

    /// Gives `with` what the tables would answer, if that is cached.
    #[inline]
    fn cached_row<R>(&self, asked: Asked<'_>, with: impl FnOnce(Timestamp, Cell<'_>) -> R) -> Option<R> {
        let with = |row: Row<'_>| with(row.at, Cell::Inline(row.value));
        let found = self.rows().get(self.owner.get(), asked.key, asked.hash, asked.at, with)?;
        self.reads.hit(Cached::Row);
        Some(found)
    }

    /// Caches what the tables have answered, if that is safe.
    pub(super) fn cache_row(&self, asked: Asked<'_>, at: Timestamp, cell: Cell<'_>, source: Source) {
        let (Asked { key, hash, .. }, Cell::Inline(value)) = (asked, cell) else { return };
        let is_current =
            Rc::ptr_eq(asked.version, &self.version.borrow()) || planted::is("row-of-replaced-tables");
        let is_newest = asked.at >= asked.version.at_max() || planted::is("old-row-cached");
        let is_superseded = || {
            let memtables = self.memtables.borrow();
            let has_key =
                |sealed: &super::Sealed| sealed.memtable.get(key, hash, Timestamp::MAX, |_, _| ()).is_some();
            memtables.sealed.iter().any(has_key) && !planted::is("row-cached-behind-its-flush")
        };
        if is_current && is_newest && !is_superseded() {
            self.rows().insert(&Row { owner: self.owner.get(), at, key, value }, hash, source);
        }
    }

    /// A flush passes this key.
    pub(super) fn forget_row(&self, key: &[u8]) {
        if !self.rows().is_off() && !planted::is("row-outlives-its-flush") {
            self.rows().remove(self.owner.get(), key, hash_of(key));
        }
    }

    /// An excision was installed.
    pub(super) fn forget_rows(&self) {
        if !planted::is("row-outlives-its-excision") {
            self.owner.set(self.rows().new_owner());
        }
    }
}
