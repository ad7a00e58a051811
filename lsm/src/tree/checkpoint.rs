//! Checkpoints: the contents of a tree's tables at its flush point, in a separate directory.
//!
//! The directory holds hard links to the tables and blob files, and a new manifest. No row is
//! copied, and each side removes only its own links. The checkpoint is built under a temporary name
//! in the data directory and is durable before it is renamed, so it exists completely or not at
//! all. Removal takes the same steps in reverse. The tree's next checkpoint or open removes what an
//! interruption left under the temporary name.

use std::rc::Rc;

use pinion_io::crypto::FileKey;
use pinion_io::disk::{Cause, Disk, DiskError};

use super::jobs::Backoff;
use super::{Tree, TreeShared};
use crate::error::{CheckpointError, OpenError, Poison};
use crate::flush_point::FlushPoint;
use crate::format::tree_dir;
use crate::ids::TreeId;
use crate::manifest::{CreateError, Manifest};
use crate::table::Table;

/// Directories of checkpoints that are being made or removed.
pub const UNFINISHED: &str = "unfinished-";

/// Where the checkpoints of a tree are made and removed, one at a time.
pub(super) fn unfinished_dir(tree: TreeId) -> String {
    format!("{UNFINISHED}{:08}", tree.0)
}

impl Tree {
    /// Makes the checkpoint `dir`: a durable copy of what the tables hold, which later work on this tree does not change.
    /// Answers how far it reaches, which is what [`Tree::flushed`] said meanwhile.
    ///
    /// `dir` is a path in the data directory and on its file system; it must not exist, its parent must. It is a data
    /// directory itself: an engine whose disk stands [within](Disk::within) it opens this tree there, under its own number.
    /// The time it takes grows with the number of tables, not with their bytes. Should the future be dropped, the
    /// checkpoint is there or not, and a leftover is removed later.
    ///
    /// # Errors
    /// See [`CheckpointError`]: there is no checkpoint then, and unless the engine is poisoned it can be tried again.
    ///
    /// # Panics
    /// When `dir` leaves the data directory.
    pub async fn checkpoint(&self, dir: &str) -> Result<FlushPoint, CheckpointError> {
        let shared = &self.shared;
        let _inside = shared.checkpointing.enter().await;
        let disk = shared.disk_for_checkpoints()?;
        let (parent, name) = split(dir);
        if disk.list(parent).await?.iter().any(|other| other == name) {
            return Err(CheckpointError::Exists(dir.to_owned()));
        }
        let unfinished = unfinished_dir(shared.id);
        let made = shared.make(&unfinished, dir).await;
        if made.is_err() && !shared.engine.is_poisoned() {
            drop(remove_all(disk, &unfinished).await);
        }
        let flush_point = made?;
        shared.sync_both(parent).await?;
        Ok(flush_point)
    }

    /// Removes the checkpoint `dir` of this tree. Once this has returned, it does not come back.
    ///
    /// # Errors
    /// See [`CheckpointError`]: the checkpoint is there still, unless the engine is poisoned.
    ///
    /// # Panics
    /// When `dir` leaves the data directory.
    pub async fn remove_checkpoint(&self, dir: &str) -> Result<(), CheckpointError> {
        let shared = &self.shared;
        let _inside = shared.checkpointing.enter().await;
        let disk = shared.disk_for_checkpoints()?;
        match disk.list(&format!("{dir}/{}", tree_dir(shared.id))).await {
            Err(DiskError { cause: Cause::NotFound, .. }) => {
                return Err(CheckpointError::Missing { dir: dir.to_owned(), tree: shared.id });
            }
            listed => drop(listed?),
        }
        let unfinished = unfinished_dir(shared.id);
        remove_all(disk, &unfinished).await?;
        disk.rename(dir, &unfinished).await?;
        shared.sync_both(split(dir).0).await?;
        shared.engine.keys.release_directory(dir);
        // It is no checkpoint any more: what cannot be removed now is a leftover.
        drop(remove_all(disk, &unfinished).await);
        Ok(())
    }
}

impl TreeShared {
    pub(super) fn disk_for_checkpoints(&self) -> Result<&Disk, Poison> {
        self.engine.poisoned().map_or(Ok(&self.engine.disk), Err)
    }

    /// Makes the checkpoint `dir`, under the name `unfinished` at first. Its last name is not durable yet.
    async fn make(&self, unfinished: &str, dir: &str) -> Result<FlushPoint, CheckpointError> {
        let disk = &self.engine.disk;
        remove_all(disk, unfinished).await?;
        let (flush_point, keys) = self.fill(unfinished).await?;
        // Its name is durable before it changes: no crash leaves the checkpoint under both.
        self.sync_names("").await?;
        disk.rename(unfinished, dir).await?;
        self.engine.keys.hold_directory(dir, keys);
        Ok(flush_point)
    }

    /// Makes the directory `dir`, with the tree in it as its manifest has it now, all of it durable except its name.
    /// Returns its flush point and its encryption keys.
    async fn fill(&self, dir: &str) -> Result<(FlushPoint, Vec<FileKey>), CheckpointError> {
        let disk = &self.engine.disk;
        // Whoever holds the version keeps the names of its tables, which are linked here.
        let (version, mut state) = (self.version.borrow().clone(), self.state.borrow().clone());
        let is_named = |(_, table): (_, &Rc<Table>)| state.tables.contains_key(&table.info.number);
        let is_same = version.tables().all(is_named) && version.tables().count() == state.tables.len();
        assert!(is_same, "an edit installs both at once");
        if let Some((_, damaged)) = version.tables().find(|(_, table)| table.is_damaged()) {
            return Err(CheckpointError::Damaged(damaged.path().to_owned()));
        }
        let blobs = version.blob_files();
        assert!(blobs.keys().eq(state.blobs.keys()), "an edit installs both at once");
        if let Some(damaged) = blobs.values().find(|file| file.is_damaged()) {
            return Err(CheckpointError::Damaged(damaged.path().to_owned()));
        }
        disk.make_dir(dir).await?;
        disk.make_dir(&format!("{dir}/{}", tree_dir(self.id))).await?;
        let files = version.by_file();
        for path in files.values().map(|table| table.path()).chain(blobs.values().map(|file| file.path())) {
            disk.link(path, &format!("{dir}/{path}")).await.map_err(|error| match error.cause {
                Cause::NotFound => CheckpointError::Damaged(path.to_owned()),
                _ => error.into(),
            })?;
        }
        let number = self.progress.take_number();
        state.next_number = self.progress.next_number();
        let manifest = Manifest::create(&disk.within(dir), self.id, number, &state).await;
        let keys = manifest.map_err(CreateError::into_disk)?.keys_with(&state);
        if !pinion_io::planted::is("checkpoint-directory-sync-lost") {
            disk.sync_dir(dir).await?;
        }
        Ok((state.flush_point, keys))
    }

    /// Makes a rename between `parent` and the data directory durable.
    async fn sync_both(&self, parent: &str) -> Result<(), Poison> {
        self.sync_names(parent).await?;
        if parent.is_empty() { Ok(()) } else { self.sync_names("").await }
    }

    /// Makes the names in a directory durable that others use too: they may be lost when it fails, and a later sync would not
    /// tell. Waits while no more files can be open.
    pub(super) async fn sync_names(&self, dir: &str) -> Result<(), Poison> {
        let mut backoff = Backoff::new();
        loop {
            match self.engine.disk.sync_dir(dir).await {
                Ok(()) => return Ok(()),
                Err(error) if error.is_out_of_files() => backoff.wait(self).await,
                Err(error) => return Err(self.engine.poison(self.id, error)),
            }
            if let Some(poison) = self.engine.poisoned() {
                return Err(poison);
            }
        }
    }
}

/// Why the manifest of the checkpoint `dir` cannot be read.
pub(super) fn unreadable(dir: &str, tree: TreeId, error: OpenError) -> CheckpointError {
    match error {
        OpenError::Disk(DiskError { cause: Cause::NotFound, .. }) => {
            CheckpointError::Missing { dir: dir.to_owned(), tree }
        }
        OpenError::Disk(error) => error.into(),
        cause => CheckpointError::Unreadable { dir: dir.to_owned(), cause },
    }
}

/// The parent of a path, and its name there.
fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Removes a directory with everything in it, if it is there. That is not durable: a crash may bring some of it back.
///
/// # Errors
/// When the disk fails; then some of it is there.
pub async fn remove_all(disk: &Disk, dir: &str) -> Result<(), DiskError> {
    let mut left = vec![dir.to_owned()];
    while let Some(path) = left.last() {
        match disk.remove(path).await {
            Ok(()) | Err(DiskError { cause: Cause::NotFound, .. }) => drop(left.pop()),
            Err(DiskError { cause: Cause::Os(libc::ENOTEMPTY) | Cause::Exists, .. }) => {
                let names = disk.list(path).await?;
                let paths: Vec<String> = names.iter().map(|name| format!("{path}/{name}")).collect();
                left.extend(paths);
            }
            Err(error) => return Err(error),
        }
    }
    disk.keys().release_directory(dir);
    Ok(())
}
