//! The blob files of a tree: which ones its tables hold, and whose values are written anew.

use std::collections::BTreeSet;
use std::rc::Rc;

use pinion_io::disk::{DiskError, FileId};

use super::TreeShared;
use super::written::Written;
use crate::blob::garbage::Usage;
use crate::blob::{BlobFile, BlobInfo};
use crate::compact::Pick;
use crate::format::FileNumber;
use crate::table::{Table, TableInfo};
use crate::version::Version;

impl TreeShared {
    fn usage(&self, version: &Version) -> Usage {
        let files = version.blob_files();
        let sound = files.values().filter(|file| !file.is_damaged()).map(|file| &file.info);
        Usage::new(
            sound,
            version.tables().map(|(_, table)| &table.info),
            &self.engine.options,
            self.engine.keys.current(),
        )
    }

    /// The tables that are worth writing anew where they are, for the space that their blob files give back then.
    pub(super) fn stale(&self, version: &Version, room: u64) -> BTreeSet<FileNumber> {
        // What level 0 refers to is as new as its tables, and moves with them.
        let tables = version.tables().filter(|(level, table)| *level > 0 && !table.is_damaged());
        self.usage(version).worth_rewriting(tables.map(|(_, table)| &table.info), room)
    }

    /// Has a compaction write values of stale blob files anew, as far as they fit into `free` bytes beside its tables. One that is
    /// for them alone is refused if none does.
    pub(super) fn take_values(&self, version: &Version, pick: &mut Pick, free: u64) -> Result<(), DiskError> {
        let tables = version.tables().map(|(_, table)| &table.info);
        let (usage, inputs) = (self.usage(version), tables.filter(|table| pick.has(table.number)));
        let (files, bytes) = usage.leaving(inputs, free.saturating_sub(pick.bytes));
        if pick.stale && !usage.has_stale(&files) {
            return Err(self.no_space());
        }
        pick.leaving = files;
        pick.bytes += bytes;
        Ok(())
    }

    /// Opens what was written as tables of `level`. The blob files that their rows refer to are new, or those of `version`, of
    /// which they were made.
    pub(super) async fn open_tables(
        &self,
        version: &Version,
        written: Written,
        level: usize,
    ) -> Vec<(usize, Rc<Table>)> {
        let (disk, cache) = (&self.engine.disk, &self.engine.cache);
        let mut files = version.blob_files();
        files.extend(written.blobs.into_iter().map(|(info, file): (BlobInfo, FileId)| {
            (info.number, BlobFile::new(self.id, info, file, disk.clone(), cache.clone(), self.reads.clone()))
        }));
        let open = |(info, file): (TableInfo, FileId)| {
            let blobs = info.blobs.iter().map(|share| files[&share.file].clone()).collect();
            (level, Table::new(self.id, info, blobs, file, disk.clone(), cache.clone(), self.reads.clone()))
        };
        let tables: Vec<_> = written.tables.into_iter().map(open).collect();
        for (kept, (_, table)) in written.kept.into_iter().zip(&tables) {
            kept.settle(table).await;
        }
        tables
    }
}
