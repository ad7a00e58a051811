//! Whole, synced files that no edit names yet. What cannot be removed of them is a leftover for the next open.

use pinion_io::disk::{Access, Disk, DiskError, DiskOp, FileId};

use crate::blob::BlobInfo;
use crate::format::{blob_path, table_path, tree_dir};
use crate::ids::TreeId;
use crate::manifest::Edit;
use crate::table::TableInfo;
use crate::warming::Kept;

/// While they are open.
#[derive(Default)]
pub(super) struct Written {
    pub tables: Vec<(TableInfo, FileId)>,
    /// What is kept of each table.
    pub kept: Vec<Kept>,
    pub blobs: Vec<(BlobInfo, FileId)>,
}

/// While they are closed, as on their way to another engine.
pub(crate) struct Files {
    tables: Vec<TableInfo>,
    blobs: Vec<BlobInfo>,
}

impl Written {
    /// The edit that adds it, with the tables at `level`.
    pub fn edit(&self, level: usize) -> Edit {
        Edit {
            added: self.tables.iter().map(|(info, _)| (level, info.clone())).collect(),
            blobs: self.blobs.iter().map(|(info, _)| info.clone()).collect(),
            ..Edit::default()
        }
    }

    /// Bytes of all files.
    pub fn bytes(&self) -> u64 {
        let tables = self.tables.iter().map(|(info, _)| info.bytes);
        tables.chain(self.blobs.iter().map(|(info, _)| info.file_bytes())).sum()
    }

    pub fn append(&mut self, other: Self) {
        self.tables.extend(other.tables);
        self.kept.extend(other.kept);
        self.blobs.extend(other.blobs);
    }

    /// Makes their names durable, or removes them.
    pub async fn named(self, disk: &Disk, tree: TreeId) -> Result<Self, DiskError> {
        if !self.tables.is_empty()
            && let Err(error) = disk.sync_dir(&tree_dir(tree)).await
        {
            self.close(disk).remove(disk, tree);
            return Err(error);
        }
        Ok(self)
    }

    pub fn close(self, disk: &Disk) -> Files {
        let (tables, of_tables): (_, Vec<_>) = self.tables.into_iter().unzip();
        let (blobs, of_blobs): (_, Vec<_>) = self.blobs.into_iter().unzip();
        of_tables.into_iter().chain(of_blobs).for_each(|file| drop(disk.start(DiskOp::Close { file })));
        Files { tables, blobs }
    }
}

impl Files {
    /// Opens them, or removes them.
    pub(super) async fn open(&self, disk: &Disk, tree: TreeId) -> Result<Written, DiskError> {
        let mut written = Written::default();
        let opening = async {
            for info in &self.tables {
                let (file, _) = disk.open(&table_path(tree, info.file), Access::Read).await?;
                written.tables.push((info.clone(), file));
                written.kept.push(Kept::default());
            }
            for info in &self.blobs {
                let (file, _) = disk.open(&blob_path(tree, info.number), Access::Read).await?;
                written.blobs.push((info.clone(), file));
            }
            Ok(())
        };
        if let Err(error) = opening.await {
            written.close(disk);
            self.remove(disk, tree);
            return Err(error);
        }
        Ok(written)
    }

    pub(super) fn remove(&self, disk: &Disk, tree: TreeId) {
        let tables = self.tables.iter().map(|info| table_path(tree, info.file));
        let blobs = self.blobs.iter().map(|info| blob_path(tree, info.number));
        tables.chain(blobs).for_each(|path| drop(disk.start(DiskOp::Remove { path })));
    }
}
