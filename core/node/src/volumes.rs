//! Opens the [volumes](pinion_io::disk::volumes) of a data directory: the settings `table-dirs` and `wal-dirs`.
//!
//! Nothing is changed before every volume that the data directory needs has been recognized.
#![expect(clippy::disallowed_methods, reason = "runs before the cores start")]

mod identity;
mod links;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pinion_io::collect::CollectTree as _;
use pinion_io::disk::volumes::{Volume, Volumes};

pub use identity::RECORD;
use identity::{Identities, Record};
use links::Links;

/// The most directories in one setting.
const VOLUMES_MAX: usize = 64;

/// The volumes of a data directory, locked by this process.
#[derive(Debug, Default)]
pub struct Opened {
    /// For the disk drivers.
    pub volumes: Arc<Volumes>,
    /// Files on the volumes to which no link pointed at the start.
    orphans: Vec<PathBuf>,
    /// The log segments that were moved to another disk.
    pub moved_segments: usize,
}

impl Opened {
    /// Removes the files that a crash left without a link, and returns their number.
    ///
    /// Call it only when all groups are healthy. Otherwise the links may be missing by mistake, as after a copy that
    /// skipped them, and the files may be the only copy of the data.
    pub fn remove_orphans(&mut self) -> usize {
        self.orphans.drain(..).filter(|path| std::fs::remove_file(path).is_ok()).count()
    }
}

/// Checks the volumes to which the data directory has links, and changes nothing.
///
/// # Errors
/// A sentence that names the volume that is missing or wrong, and the remedy.
pub fn check(data_dir: &Path) -> Result<(), String> {
    let record = Record::load(data_dir)?;
    if record.is_none() && !Record::is_expected(data_dir) {
        return Ok(());
    }
    Identities::verify(data_dir, record, &Links::find(data_dir)?, &BTreeSet::new()).map(drop)
}

/// Checks and locks the volumes, adopts new ones, and moves each log to its disk. The caller holds the data directory.
///
/// # Errors
/// A sentence that names the volume that cannot be used, and the remedy.
pub fn open(data_dir: &Path, table_dirs: &[PathBuf], wal_dirs: &[PathBuf]) -> Result<Opened, String> {
    let record = Record::load(data_dir)?;
    if record.is_none() && !Record::is_expected(data_dir) && table_dirs.is_empty() && wal_dirs.is_empty() {
        return Ok(Opened::default());
    }
    let (tables, logs) = (absolute(table_dirs, "table-dirs")?, absolute(wal_dirs, "wal-dirs")?);
    let listed: BTreeSet<String> = tables.iter().chain(&logs).cloned().collect_tree();
    let mut links = Links::find(data_dir)?;
    let needed = |path| Some((path, links.fixed_file_on(path)?));
    if let Some((path, link)) = links.volumes().filter(|path| !listed.contains(*path)).find_map(needed) {
        let remedy = if link.to_string_lossy().starts_with("lost-") {
            "List that directory again, or delete the lost-* directories that a recovery has left"
        } else {
            "Add that directory to table-dirs"
        };
        return Err(format!(
            "the data directory {} has files in {path}, such as {}. {remedy}",
            data_dir.display(),
            link.display()
        ));
    }
    let mut identities = Identities::verify(data_dir, record, &links, &listed)?;
    let locked = identities.paths().map(|path| Ok((path.to_owned(), lock(path)?)));
    let locked: BTreeMap<String, Arc<Volume>> = locked.collect::<Result<_, String>>()?;
    if identities.has_new() {
        links::probe(data_dir)?;
    }
    identities.record_start(data_dir)?;

    let of = |paths: &[String]| paths.iter().map(|path| locked[path].clone()).collect();
    let volumes = Volumes::new(of(&tables), of(&logs), random()?);
    links.rejoin(data_dir)?;
    let moved_segments = links.move_segments(data_dir, &volumes)?;
    identities.keep_only(data_dir, &listed)?;
    let mut orphans = Vec::new();
    for path in &listed {
        orphans.extend(links.orphans_on(path).map_err(|cause| format!("cannot read {path}: {cause}"))?);
    }
    Ok(Opened { volumes: Arc::new(volumes), orphans, moved_segments })
}

/// The paths as links name them. Symbolic links in them stay, so that an operator can redirect a volume.
fn absolute(dirs: &[PathBuf], setting: &str) -> Result<Vec<String>, String> {
    if dirs.len() > VOLUMES_MAX {
        return Err(format!("{setting} has {} directories. List at most {VOLUMES_MAX}", dirs.len()));
    }
    let mut paths = Vec::new();
    for dir in dirs {
        let path = normalized(dir).map_err(|cause| format!("{setting}: {}: {cause}", dir.display()))?;
        if paths.contains(&path) {
            return Err(format!("{setting} has {path} twice. List it once"));
        }
        paths.push(path);
    }
    Ok(paths)
}

/// The absolute path, without `.` and without a final slash.
fn normalized(path: &Path) -> io::Result<String> {
    let path = PathBuf::from_iter(std::path::absolute(path)?.components());
    path.into_os_string().into_string().map_err(|_| io::Error::other("the path is not UTF-8"))
}

fn lock(path: &str) -> Result<Arc<Volume>, String> {
    let dir = File::open(path).map_err(|cause| format!("cannot open {path}: {cause}"))?;
    Volume::new(path.to_owned(), dir.into()).map_err(|cause| {
        format!(
            "cannot lock {path} ({cause}). Another server uses it, or it is listed under two names. Give each \
             server its own directories"
        )
    })
}

fn random() -> Result<u64, String> {
    crate::start::random_number().map_err(|error| error.to_string())
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
