//! Recognizes the volumes of a data directory, so that a missing, swapped or older one is refused.
//!
//! The data directory has a [`Record`], and each volume a [`Marker`]. They share an id and the number of the last
//! start. A start raises that number in three steps, so a crash or a full disk can interrupt it anywhere:
//!
//! 1. The record accepts the old numbers and the new one.
//! 2. Each marker gets the new number.
//! 3. The record accepts only the new number.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::RangeInclusive;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use pinion_io::collect::CollectTree as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::links::Links;
use super::{normalized, random, sync_dir};

/// The file in the data directory that lists its volumes.
pub const RECORD: &str = "VOLUMES";
/// A symbolic link to a marker. It is a regular file in a copy that has followed the links to volumes, and so needs no volume.
const WITNESS: &str = "VOLUMES.link";
/// The file in a volume that names its data directory.
pub(super) const MARKER: &str = "VOLUME";

#[derive(Deserialize, Serialize)]
pub(super) struct Record {
    id: u64,
    /// The numbers that the markers may have.
    starts: RangeInclusive<u64>,
    volumes: BTreeSet<String>,
}

#[derive(Deserialize, Serialize)]
struct Marker {
    id: u64,
    start: u64,
    /// Where the volume is mounted.
    path: String,
    data_dir: String,
}

impl Record {
    /// An independent copy has no record, because the volumes still belong to its original.
    pub fn load(data_dir: &Path) -> Result<Option<Self>, String> {
        let is_copy = fs::symlink_metadata(data_dir.join(WITNESS)).is_ok_and(|it| it.is_file());
        if is_copy { Ok(None) } else { load(&data_dir.join(RECORD)) }
    }

    /// Whether a data directory has volumes, even if its record is lost.
    pub fn is_expected(data_dir: &Path) -> bool {
        data_dir.join(WITNESS).is_symlink()
    }
}

/// The volumes that a data directory needs or is about to adopt.
pub(super) struct Identities {
    record: Record,
    /// The absolute path of the data directory.
    data_dir: String,
    /// Volumes that the record or a marker does not show yet.
    new: BTreeSet<String>,
}

impl Identities {
    /// Checks the volumes that are `listed` in the settings, and those to which `links` point.
    pub fn verify(
        data_dir: &Path,
        record: Option<Record>,
        links: &Links,
        listed: &BTreeSet<String>,
    ) -> Result<Self, String> {
        let has_no_links = !Record::is_expected(data_dir) && links.volumes().next().is_none();
        let data_dir = normalized(data_dir).map_err(|cause| format!("{}: {cause}", data_dir.display()))?;
        let has_files = |path: &&String| links.orphans_on(path).is_ok_and(|files| !files.is_empty());
        if let Some(path) = record.iter().filter(|_| has_no_links).flat_map(|it| &it.volumes).find(has_files)
        {
            return Err(format!(
                "{data_dir} lacks the symbolic links to its files in {path}. Copy the original again with cp -a"
            ));
        }
        let mut markers = BTreeMap::new();
        for path in links.volumes().chain(listed.iter().map(String::as_str)) {
            markers.insert(path.to_owned(), load::<Marker>(&Path::new(path).join(MARKER))?);
        }
        let was_recorded = |path: &str| record.as_ref().is_some_and(|record| record.volumes.contains(path));
        let known: BTreeSet<String> =
            markers.keys().filter(|path| was_recorded(path) || links.uses(path)).cloned().collect_tree();
        // Without the record, the markers of the volumes in use tell what it held.
        let mut used = known.iter().filter_map(|path| markers[path].as_ref());
        let last_start = used.clone().map(|marker| marker.start).max().unwrap_or(0);
        let (id, starts, recorded) = match (record, used.next()) {
            (Some(record), _) if !known.is_empty() => (record.id, record.starts, record.volumes),
            (_, Some(marker)) => (marker.id, 0..=last_start, BTreeSet::new()),
            _ => (random()?, 0..=0, BTreeSet::new()),
        };
        let record = Record { id, starts, volumes: markers.keys().cloned().collect_tree() };
        let mut identities = Self { record, data_dir, new: BTreeSet::new() };
        for (path, marker) in &markers {
            match marker {
                _ if !known.contains(path) => identities.check_unused(path, marker.as_ref())?,
                Some(marker) => identities.check_marker(path, marker)?,
                // The random names of the files identify a volume too.
                None if links.are_complete_on(path) => {}
                None => return Err(identities.missing(path, links)),
            }
            if marker.is_none() || !recorded.contains(path) {
                identities.new.insert(path.clone());
            }
        }
        Ok(identities)
    }

    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.record.volumes.iter().map(String::as_str)
    }

    pub fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    fn missing(&self, path: &str, links: &Links) -> String {
        let remedy = if links.uses(path) {
            "If the disk is lost, replace this node or restore a backup"
        } else {
            "It holds no data, so you can also start once without listing it, which forgets it"
        };
        format!(
            "the data directory {} needs the disk at {path}, which is missing. Mount it there. {remedy}",
            self.data_dir
        )
    }

    fn check_marker(&self, path: &str, marker: &Marker) -> Result<(), String> {
        let (own, other) = (&self.data_dir, &marker.data_dir);
        if marker.id != self.record.id {
            return Err(format!(
                "the disk at {path} belongs to another node, whose data directory was {other}. Mount this node's disk there"
            ));
        }
        if marker.path != path {
            return Err(format!(
                "the disk at {path} belongs at {}. Mount each disk at its own path",
                marker.path
            ));
        }
        let is_original = |record: Record| record.id == marker.id && !is_same_directory(own, other);
        if Record::load(Path::new(other)).ok().flatten().is_some_and(is_original) {
            return Err(format!(
                "{own} is a copy of {other}, and would share its files in {path}. For an independent copy, use cp -aL, \
                 and list no directories of the original. To move the data directory, rename or delete the original"
            ));
        }
        if marker.start < *self.record.starts.start() {
            return Err(format!(
                "the disk at {path} is an older copy, from before the last start of {own}. Mount the current one"
            ));
        }
        if marker.start > *self.record.starts.end() {
            return Err(format!(
                "{own} is an older copy, from before the last start with {path}. Put the current directory back"
            ));
        }
        Ok(())
    }

    /// A new volume must exist, because creating it would hide a missing mount.
    fn check_unused(&self, path: &str, marker: Option<&Marker>) -> Result<(), String> {
        if is_same_directory(path, &self.data_dir) {
            return Err(format!("{path} is the data directory. List only the directories on other disks"));
        }
        let names =
            fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
        let names: Vec<_> = names.map_err(|cause: io::Error| {
            format!("cannot use {path}: {cause}. Mount its disk, and create an empty directory for the server's user")
        })?;
        let ignored = [MARKER, &temporary(MARKER), "lost+found"].map(std::ffi::OsString::from);
        let content = names.iter().find(|name| !ignored.contains(name));
        // An empty data directory may be a missing mount, and its node may still count on this volume.
        let has_node = Path::new(&self.data_dir).join(pinion_state::layout::FILE).exists();
        let is_own = |marker: &Marker| marker.data_dir == self.data_dir && (marker.start == 0 || has_node);
        match (marker, content) {
            (Some(marker), _) if content.is_some() || !is_own(marker) => Err(format!(
                "{path} has files from an earlier use with the data directory {}. Check the mounts, also that of the \
                 data directory. If those files are no longer needed, empty {path}",
                marker.data_dir
            )),
            (_, Some(name)) => {
                Err(format!("{path} is not empty: it has {}. Choose an empty directory", name.display()))
            }
            _ => Ok(()),
        }
    }

    /// Adopts the new volumes, and raises the number of the start.
    pub fn record_start(&mut self, data_dir: &Path) -> Result<(), String> {
        let last = *self.record.starts.end();
        let failed = |(path, cause): (String, io::Error)| format!("cannot write to {path}: {cause}");
        self.mark(&self.new, last).map_err(failed)?;
        self.record.starts = *self.record.starts.start()..=last + 1;
        match self.store(data_dir) {
            // A server must start on a full disk.
            Err((_, cause)) if is_full(&cause) && self.new.is_empty() => return Ok(()),
            stored => stored.map_err(failed)?,
        }
        let witnessed = self.add_witness(data_dir);
        let raised = witnessed.and_then(|()| self.mark(&self.record.volumes, last + 1)).and_then(|()| {
            self.record.starts = last + 1..=last + 1;
            self.store(data_dir)
        });
        raised.or_else(|(path, cause)| if is_full(&cause) { Ok(()) } else { Err(failed((path, cause))) })
    }

    /// Forgets the volumes that are not listed. No link may point to them any more.
    pub fn keep_only(&mut self, data_dir: &Path, listed: &BTreeSet<String>) -> Result<(), String> {
        let written = if listed.is_empty() {
            let remove = |name| match fs::remove_file(data_dir.join(name)) {
                Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed.and_then(|()| sync_dir(data_dir)),
            };
            let removed = [RECORD, WITNESS].into_iter().try_for_each(remove);
            removed.map_err(|cause| (self.data_dir.clone(), cause))
        } else if self.record.volumes != *listed {
            self.record.volumes.clone_from(listed);
            self.add_witness(data_dir).and_then(|()| self.store(data_dir))
        } else {
            Ok(())
        };
        written.map_err(|(path, cause)| format!("cannot write to {path}: {cause}"))
    }

    fn mark(&self, paths: &BTreeSet<String>, start: u64) -> Result<(), (String, io::Error)> {
        paths.iter().try_for_each(|path| {
            let marker =
                Marker { id: self.record.id, start, path: path.clone(), data_dir: self.data_dir.clone() };
            store(Path::new(path), MARKER, &marker).map_err(|cause| (path.clone(), cause))
        })
    }

    fn store(&self, data_dir: &Path) -> Result<(), (String, io::Error)> {
        store(data_dir, RECORD, &self.record).map_err(|cause| (self.data_dir.clone(), cause))
    }

    fn add_witness(&self, data_dir: &Path) -> Result<(), (String, io::Error)> {
        let (link, new) = (data_dir.join(WITNESS), data_dir.join(temporary(WITNESS)));
        let marker = self.paths().next().map(|path| Path::new(path).join(MARKER));
        let Some(marker) = marker.filter(|marker| !fs::read_link(&link).is_ok_and(|it| it == *marker)) else {
            return Ok(());
        };
        let _ = fs::remove_file(&new);
        let linked = std::os::unix::fs::symlink(marker, &new).and_then(|()| fs::rename(new, link));
        linked.and_then(|()| sync_dir(data_dir)).map_err(|cause| (self.data_dir.clone(), cause))
    }
}

fn is_full(cause: &io::Error) -> bool {
    matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn is_same_directory(one: &str, other: &str) -> bool {
    let identity = |path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    identity(one).is_some_and(|one| Some(one) == identity(other))
}

fn temporary(name: &str) -> String {
    format!("{name}.new")
}

fn load<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, String> {
    let shown = path.display();
    let bytes = match fs::read(path) {
        Err(cause) if matches!(cause.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        read => read.map_err(|cause| {
            format!("cannot read {shown}: {cause}. Check the disk, and the owner of the file")
        })?,
    };
    // Only the first line counts, because a file system may pad a file to whole blocks.
    let line = bytes.split(|&byte| byte == b'\n').next().unwrap_or_default();
    serde_json::from_slice(line).map(Some).map_err(|cause| {
        format!("{shown} is damaged ({cause}). If all disks are mounted and current, delete it, and the server writes it again")
    })
}

fn store(dir: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    let temporary = dir.join(temporary(name));
    let _ = fs::remove_file(&temporary);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
    file.write_all((serde_json::to_string(value)? + "\n").as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, dir.join(name))?;
    sync_dir(dir)
}
