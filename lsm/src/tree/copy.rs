//! What a checkpoint consists of, for whoever copies it to another node, file by file.
//!
//! `CURRENT` and the manifest that it names come first: they tell all others. Nothing here looks at rows; [`Tree::ingest`] verifies every
//! byte of what has arrived.

use std::collections::{BTreeMap, BTreeSet};

use pinion_io::collect::CollectTree as _;
use pinion_io::disk::{BLOCK_BYTES, Disk};

use super::Tree;
use super::checkpoint::unreadable;
use crate::error::{CheckpointError, OpenError};
use crate::flush_point::FlushPoint;
use crate::format::{FileNumber, blob_path, manifest_path, table_path, tree_dir};
use crate::ids::TreeId;
use crate::manifest::{CURRENT, MANIFEST_BYTES_MAX, Manifest};
use crate::tokens::{IoClass, Slack};

/// A file of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiedFile {
    /// Its path within the checkpoint.
    pub path: String,
    /// Its length.
    pub bytes: u64,
}

/// The manifest of a checkpoint. No other checkpoint of its tree has the same number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ManifestFile {
    /// Its number.
    pub number: u64,
    /// Its length.
    pub bytes: u64,
}

impl ManifestFile {
    /// The files that [`contents`] reads, in a checkpoint of `tree`. Numbers and lengths that no manifest has give none.
    #[must_use]
    pub fn with_current(self, tree: TreeId) -> Option<[CopiedFile; 2]> {
        let Self { number, bytes } = self;
        let is_length = (1..=MANIFEST_BYTES_MAX).contains(&bytes) && bytes.is_multiple_of(BLOCK_BYTES as u64);
        let is_possible = number <= FileNumber::MAX.0 && is_length;
        let current = CopiedFile { path: format!("{}/{CURRENT}", tree_dir(tree)), bytes: BLOCK_BYTES as u64 };
        let manifest = CopiedFile { path: manifest_path(tree, FileNumber(number)), bytes };
        is_possible.then_some([current, manifest])
    }
}

/// The directories of the checkpoint `dir` of `tree`, the outer one first.
#[must_use]
pub fn directories(dir: &str, tree: TreeId) -> [String; 2] {
    [dir.to_owned(), format!("{dir}/{}", tree_dir(tree))]
}

/// How far the tables of `tree` reach, as its manifest on `disk` says. Nothing is changed, and no table looked at.
///
/// # Errors
/// When the manifest is not there, or cannot be read.
pub async fn flush_point(disk: &Disk, tree: TreeId) -> Result<FlushPoint, OpenError> {
    Ok(Manifest::load(disk, tree).await?.state.flush_point)
}

/// Keeps the keys of a checkpoint from an earlier process in use, until [`remove_all`](crate::remove_all) removes it.
///
/// # Errors
/// When its manifest cannot be read, or a key is missing.
pub async fn hold_keys(disk: &Disk, dir: &str, tree: TreeId) -> Result<(), OpenError> {
    let loaded = Manifest::load(&disk.within(dir), tree).await.map_err(|error| match error {
        OpenError::Key { file, error } => OpenError::Key { file: format!("{dir}/{file}"), error },
        other => other,
    })?;
    disk.keys().hold_directory(dir, loaded.manifest.keys_with(&loaded.state));
    Ok(())
}

impl Tree {
    /// Waits until so many bytes of a checkpoint may be read or written, for [`SNAPSHOT_WAIT_MILLIS_MAX`](crate::SNAPSHOT_WAIT_MILLIS_MAX) at
    /// most. That does not keep the tree open.
    pub fn take_snapshot_tokens(&self, bytes: u64) -> impl Future<Output = ()> + use<> {
        let engine = self.shared.engine.clone();
        async move { engine.take_tokens(IoClass::Snapshot, bytes, || Slack::WHOLE).await }
    }

    /// Gives those files of the copy `dir` their names there that this tree has already, under whatever numbers: of an earlier
    /// checkpoint from the same place, most are. Answers their paths in the copy, which needs to have its first two files.
    ///
    /// # Errors
    /// See [`CheckpointError`].
    pub async fn lend(&self, dir: &str) -> Result<BTreeSet<String>, CheckpointError> {
        let (disk, tree) = (self.shared.disk_for_checkpoints()?, self.id());
        let loaded =
            Manifest::load(&disk.within(dir), tree).await.map_err(|error| unreadable(dir, tree, error))?;
        // Whoever holds the version keeps the names of its files.
        let version = self.shared.version();
        let (tables, blobs) = (version.by_file(), version.blob_files());
        let mut own = BTreeMap::new();
        for table in tables.values().filter(|table| !table.is_damaged()) {
            own.insert((table.info.origin, table.info.bytes, table.info.file_hash), table.path());
        }
        for file in blobs.values().filter(|file| !file.is_damaged()) {
            own.insert((file.info.origin, file.info.file_bytes(), file.info.file_hash), file.path());
        }
        let tables = loaded.state.tables.values();
        let tables =
            tables.map(|(_, info)| (table_path(tree, info.file), (info.origin, info.bytes, info.file_hash)));
        let blobs = loaded.state.blobs.values();
        let blobs = blobs
            .map(|info| (blob_path(tree, info.number), (info.origin, info.file_bytes(), info.file_hash)));
        let mut lent = BTreeSet::new();
        for (path, identity) in tables.chain(blobs) {
            let Some(own) = own.get(&identity).filter(|_| !lent.contains(&path)) else { continue };
            disk.link(own, &format!("{dir}/{path}")).await?;
            lent.insert(path);
        }
        Ok(lent)
    }
}

/// All files of the checkpoint `dir` of `tree`, in an order that every copy has, and its manifest, which is the second one. Only the
/// first two need to be there.
///
/// # Errors
/// See [`CheckpointError`].
pub async fn contents(
    disk: &Disk,
    dir: &str,
    tree: TreeId,
) -> Result<(ManifestFile, Vec<CopiedFile>), CheckpointError> {
    let loaded =
        Manifest::load(&disk.within(dir), tree).await.map_err(|error| unreadable(dir, tree, error))?;
    let manifest = ManifestFile { number: loaded.manifest.number().0, bytes: loaded.manifest.bytes() };
    let mut files = Vec::from(manifest.with_current(tree).expect("it was read"));
    let tables = loaded.state.tables.values().map(|(_, info)| (info.file, info.bytes));
    let tables: BTreeMap<FileNumber, u64> = tables.collect_tree();
    files.extend(tables.into_iter().map(|(file, bytes)| CopiedFile { path: table_path(tree, file), bytes }));
    let blobs = loaded.state.blobs.values();
    files.extend(
        blobs.map(|info| CopiedFile { path: blob_path(tree, info.number), bytes: info.file_bytes() }),
    );
    Ok((manifest, files))
}
