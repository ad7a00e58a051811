//! Opening a tree: the manifest decides what belongs to it; everything else is a leftover and goes.
//!
//! Nothing is decided by what files happen to exist: a file that the manifest does not name was never acknowledged, or
//! is not needed any more. A name that is not ours is left alone.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use pinion_io::collect::CollectTree as _;
use pinion_io::disk::{Access, Cause, Disk, DiskError, FileId};
use pinion_wal::LogIndex;

use super::checkpoint::{remove_all, unfinished_dir};
use crate::blob::BlobFile;
use crate::cache::Cache;
use crate::engine::EngineShared;
use crate::error::{Corruption, Flaw, OpenError};
use crate::format::{
    FileNumber, blob_name, blob_path, corruption, manifest_name, number_of_name, table_name, table_path,
    tree_dir,
};
use crate::ids::TreeId;
use crate::manifest::{CURRENT, CURRENT_NEXT, CreateError, Loaded, Manifest, State};
use crate::metrics::Reads;
use crate::table::Table;
use crate::version::Version;

/// How a tree is opened.
#[derive(Clone, Copy)]
pub(crate) enum Opening {
    /// As the disk holds it; its log begins at this entry.
    Behind(LogIndex),
    /// Empty, whatever the disk holds.
    Superseding,
}

/// A tree as the disk holds it.
pub(super) struct Opened {
    pub manifest: Option<Manifest>,
    /// Names that go with the first edit.
    pub superseded: Vec<String>,
    pub state: State,
    pub version: Version,
}

/// Opens or creates a tree whose log begins at `first`.
pub(super) async fn open(
    engine: &EngineShared,
    tree: TreeId,
    first: LogIndex,
    reads: &Rc<Reads>,
) -> Result<Opened, OpenError> {
    let disk = &engine.disk;
    let dir = tree_dir(tree);
    let names = match disk.list(&dir).await {
        Ok(names) => names,
        Err(DiskError { cause: Cause::NotFound, .. }) => {
            disk.make_dir(&dir).await?;
            Vec::new()
        }
        Err(error) => return Err(error.into()),
    };
    remove_all(disk, &unfinished_dir(tree)).await?;
    // What an earlier process named may not be durable, if it ended before it came to this.
    disk.sync_dir("").await?;
    disk.sync_dir(&dir).await?;
    let number_free = number_free(engine, tree, &names);
    if !names.iter().any(|name| name == CURRENT) {
        return create(disk, tree, &names, number_free).await;
    }
    let Loaded { mut manifest, mut state } = Manifest::load(disk, tree).await?;
    state.next_number = state.next_number.max(number_free);
    let version = open_tables(disk, &engine.cache, tree, &state, reads).await?;
    // A lost end of the manifest looks like one that was never finished. The log was cut behind an edit that was durable:
    // what that edit names is no leftover.
    if state.flush_point.index.next() < first {
        return Err(OpenError::Behind { tree, rows: state.flush_point.index, first });
    }
    let files: BTreeSet<FileNumber> = state.tables.values().map(|(_, table)| table.file).collect_tree();
    let is_live = |name: &str| {
        name == manifest_name(manifest.number())
            || number_of_name(name).is_some_and(|number| {
                name == table_name(number) && files.contains(&number)
                    || name == blob_name(number) && state.blobs.contains_key(&number)
            })
    };
    remove_leftovers(disk, &dir, names.iter().filter(|name| !is_live(name))).await?;
    if manifest.must_roll_over(u64::MAX) {
        let number = take_number(&mut state);
        let next = Manifest::create(disk, tree, number, &state).await.map_err(CreateError::into_disk)?;
        std::mem::replace(&mut manifest, next).remove().await;
    }
    Ok(Opened { manifest: Some(manifest), superseded: Vec::new(), state, version })
}

/// An empty tree beside the files of a damaged one, which `CURRENT` names until the first edit.
pub(super) async fn supersede(engine: &EngineShared, tree: TreeId) -> Result<Opened, OpenError> {
    let (disk, dir) = (&engine.disk, tree_dir(tree));
    let mut names = disk.list(&dir).await?;
    remove_leftovers(disk, &dir, names.iter().filter(|name| *name == CURRENT_NEXT)).await?;
    names.retain(|name| number_of_name(name).is_some());
    let state = State { next_number: number_free(engine, tree, &names), ..State::default() };
    Ok(Opened { manifest: None, superseded: names, state, version: Version::new([]) })
}

fn number_free(engine: &EngineShared, tree: TreeId, names: &[String]) -> u64 {
    let behind = names.iter().filter_map(|name| number_of_name(name)).map(|number| number.0 + 1).max();
    behind.unwrap_or(1).max(engine.first_number(tree).0)
}

fn take_number(state: &mut State) -> FileNumber {
    state.next_number += 1;
    FileNumber(state.next_number - 1)
}

/// A directory without `CURRENT` was never finished: it holds no table and no blob file.
async fn create(disk: &Disk, tree: TreeId, names: &[String], number: u64) -> Result<Opened, OpenError> {
    let dir = tree_dir(tree);
    if names.iter().any(|name| name.ends_with(".table") || name.ends_with(".blobs")) {
        let path = format!("{dir}/{CURRENT}");
        return Err(corruption(&path, 0, Flaw::Missing, 1u64, 0u64).into());
    }
    remove_leftovers(disk, &dir, names.iter()).await?;
    let mut state = State { next_number: number, ..State::default() };
    let number = take_number(&mut state);
    let manifest = Manifest::create(disk, tree, number, &state).await.map_err(CreateError::into_disk)?;
    Ok(Opened { manifest: Some(manifest), superseded: Vec::new(), state, version: Version::new([]) })
}

/// Opens the tables of a state whose tree lies on `disk`.
pub(super) async fn open_tables(
    disk: &Disk,
    cache: &Cache,
    tree: TreeId,
    state: &State,
    reads: &Rc<Reads>,
) -> Result<Version, OpenError> {
    let mut blobs = BTreeMap::new();
    for (number, info) in &state.blobs {
        let file = open_file(disk, &blob_path(tree, *number), info.file_bytes()).await?;
        let opened = BlobFile::new(tree, info.clone(), file, disk.clone(), cache.clone(), reads.clone());
        blobs.insert(*number, opened);
    }
    let mut tables = Vec::with_capacity(state.tables.len());
    let mut files: BTreeMap<FileNumber, Rc<Table>> = BTreeMap::new();
    for (level, info) in state.tables.values() {
        if let Some(table) = files.get(&info.file) {
            tables.push((*level, table.sibling(info.clone())));
            continue;
        }
        let file = open_file(disk, &table_path(tree, info.file), info.bytes).await?;
        let blobs = info.blobs.iter().map(|share| blobs[&share.file].clone()).collect();
        let table = Table::new(tree, info.clone(), blobs, file, disk.clone(), cache.clone(), reads.clone());
        files.insert(info.file, table.clone());
        tables.push((*level, table));
    }
    Ok(Version::new(tables))
}

/// Opens a file that the manifest names, and says is `expected` bytes long.
async fn open_file(disk: &Disk, path: &str, expected: u64) -> Result<FileId, OpenError> {
    let damage = |what, expected, found| -> Corruption { corruption(path, 0, what, expected, found) };
    let (file, bytes) = match disk.open(path, Access::Read).await {
        Ok(opened) => opened,
        Err(DiskError { cause: Cause::NotFound, .. }) => return Err(damage(Flaw::Missing, 1, 0).into()),
        Err(error) => return Err(error.into()),
    };
    if bytes != expected {
        disk.close(file).await?;
        return Err(damage(Flaw::Length, expected, bytes).into());
    }
    Ok(file)
}

async fn remove_leftovers(
    disk: &Disk,
    dir: &str,
    names: impl Iterator<Item = &String>,
) -> Result<(), DiskError> {
    let mut removed = false;
    for name in names.filter(|name| number_of_name(name).is_some() || *name == CURRENT_NEXT) {
        match disk.remove(&format!("{dir}/{name}")).await {
            // A reader from before the tree was closed held this table, and has ended since the files were listed.
            Err(DiskError { cause: Cause::NotFound, .. }) => {}
            done => done?,
        }
        removed = true;
    }
    // Numbers start behind what was removed; a name that came back would be in the way of a new file.
    if removed { disk.sync_dir(dir).await } else { Ok(()) }
}
