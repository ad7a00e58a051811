//! The links from a data directory to its volumes: finds them, repairs them, and moves log segments between disks.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use pinion_io::disk::volumes::{Volumes, is_segment, is_target_name, split_target};

use super::sync_dir;

/// The deepest links are in the tree of a checkpoint. The margin is for trees that an operator has set aside.
const DEPTH_MAX: u32 = 5;
/// These directories never have links. Nor do hidden ones count, such as the snapshots of a file system.
const SKIPPED: [&str; 2] = ["lost+found", "objects"];
/// The name of a file or link until it replaces another one in its directory.
const REPLACEMENT: &str = "pinion-replacement";
const COPY_BYTES: usize = 1 << 20;

/// The paths of the links to one file, relative to the data directory.
type Names = Vec<PathBuf>;

#[derive(Default)]
pub(super) struct Links {
    /// By volume, and by the name of the file there.
    files: BTreeMap<String, BTreeMap<String, Names>>,
    /// The log segments, with the file on a volume of those that are links.
    segments: BTreeMap<String, Option<String>>,
    /// What an interrupted replacement has left.
    replacements: Vec<PathBuf>,
}

impl Links {
    /// Fails if a directory cannot be read, because its links might be the only ones to their files.
    pub fn find(data_dir: &Path) -> Result<Self, String> {
        let (mut links, mut dirs) = (Self::default(), vec![(PathBuf::new(), 0)]);
        while let Some((dir, depth)) = dirs.pop() {
            let inner = links.read(data_dir, &dir).map_err(|cause| {
                format!(
                    "cannot read {}: {cause}. The server's user must own the data directory",
                    data_dir.join(&dir).display()
                )
            })?;
            dirs.extend(inner.into_iter().filter(|_| depth < DEPTH_MAX).map(|dir| (dir, depth + 1)));
        }
        Ok(links)
    }

    /// Notes the links in `dir`, and returns its directories. An operator may have replaced those by links.
    fn read(&mut self, data_dir: &Path, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let mut dirs = Vec::new();
        for entry in fs::read_dir(data_dir.join(dir))? {
            let entry = entry?;
            let (name, kind) = (entry.file_name(), entry.file_type()?);
            let path = dir.join(&name);
            let content = if kind.is_symlink() { Some(fs::read_link(entry.path())?) } else { None };
            let content = content.as_deref().and_then(Path::to_str);
            let target = content.and_then(split_target);
            if name == REPLACEMENT && !kind.is_dir() {
                self.replacements.push(path);
                continue;
            }
            if let Some(segment) = path.to_str().filter(|path| is_segment(path)) {
                self.segments.insert(segment.to_owned(), target.and(content).map(str::to_owned));
            }
            if let Some((volume, file)) = target {
                self.files
                    .entry(volume.to_owned())
                    .or_default()
                    .entry(file.to_owned())
                    .or_default()
                    .push(path);
            } else if !kind.is_file() && !is_skipped(&name) && entry.path().is_dir() {
                dirs.push(path);
            }
        }
        Ok(dirs)
    }

    /// The volumes to which links point.
    pub fn volumes(&self) -> impl Iterator<Item = &str> {
        self.files.keys().map(String::as_str)
    }

    pub fn uses(&self, volume: &str) -> bool {
        self.files.contains_key(volume)
    }

    /// A link to a volume whose file [`Links::move_segments`] does not move.
    pub fn fixed_file_on(&self, volume: &str) -> Option<&PathBuf> {
        self.files.get(volume)?.values().flatten().find(|path| !path.to_str().is_some_and(is_segment))
    }

    /// Whether links point to a volume, and it has all of their files.
    pub fn are_complete_on(&self, volume: &str) -> bool {
        self.files
            .get(volume)
            .is_some_and(|files| files.keys().all(|name| Path::new(volume).join(name).exists()))
    }

    /// The files of a volume to which no link points.
    pub fn orphans_on(&self, volume: &str) -> io::Result<Vec<PathBuf>> {
        let is_linked = |name: &str| self.files.get(volume).is_some_and(|files| files.contains_key(name));
        let mut orphans = Vec::new();
        for entry in fs::read_dir(volume)? {
            let entry = entry?;
            if entry.file_name().to_str().is_some_and(|name| is_target_name(name) && !is_linked(name)) {
                orphans.push(entry.path());
            }
        }
        Ok(orphans)
    }

    /// Makes all links to one file hard links of each other. Moving a data directory with `cp -r` separates them.
    pub fn rejoin(&self, data_dir: &Path) -> Result<(), String> {
        let failed = |path: &Path, cause| format!("cannot repair the link {}: {cause}", path.display());
        for path in self.replacements.iter().map(|path| data_dir.join(path)) {
            fs::remove_file(&path).map_err(|cause| failed(&path, cause))?;
        }
        for names in self.files.values().flat_map(BTreeMap::values) {
            let first = data_dir.join(&names[0]);
            for other in names[1..].iter().map(|name| data_dir.join(name)) {
                join(&first, &other).map_err(|cause| failed(&other, cause))?;
            }
        }
        Ok(())
    }

    /// Moves each log segment that is not on the disk of its log, and returns their number.
    pub fn move_segments(&mut self, data_dir: &Path, volumes: &Volumes) -> Result<usize, String> {
        let mut moved = 0;
        for (segment, file) in std::mem::take(&mut self.segments) {
            let wanted = volumes.of_log(&segment).map(|volume| volume.path.as_str());
            let present = file.as_deref().and_then(split_target).map(|(volume, _)| volume);
            // Recovery reports a segment whose file is lost.
            if present == wanted || !data_dir.join(&segment).exists() {
                continue;
            }
            let target = move_segment(data_dir, &segment, volumes).map_err(|cause| {
                let to = wanted.map_or(data_dir, Path::new).display();
                format!("cannot move {segment} to {to}: {cause}. Nothing is lost. Fix the cause, or set wal-dirs as before")
            })?;
            if let Some((volume, name)) = target.as_deref().and_then(split_target) {
                self.files
                    .entry(volume.to_owned())
                    .or_default()
                    .insert(name.to_owned(), vec![segment.into()]);
            }
            file.into_iter().for_each(|old| drop(fs::remove_file(old)));
            moved += 1;
        }
        Ok(moved)
    }
}

fn is_skipped(name: &OsStr) -> bool {
    name.as_bytes().starts_with(b".") || SKIPPED.iter().any(|it| name == *it)
}

fn join(first: &Path, other: &Path) -> io::Result<()> {
    if fs::symlink_metadata(first)?.ino() == fs::symlink_metadata(other)?.ino() {
        return Ok(());
    }
    replace(other, |replacement| fs::hard_link(first, replacement))
}

/// Replaces `path` atomically and durably by what `make` creates.
fn replace(path: &Path, make: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let replacement = path.with_file_name(REPLACEMENT);
    make(&replacement)?;
    fs::rename(replacement, path)?;
    sync_dir(path.parent().expect("it is in the data directory"))
}

/// Returns the new file, if that is on a volume.
fn move_segment(data_dir: &Path, segment: &str, volumes: &Volumes) -> io::Result<Option<String>> {
    let (root, path) = (OwnedFd::from(File::open(data_dir)?), data_dir.join(segment));
    let Some(target) = volumes.place(&root, segment) else {
        return replace(&path, |replacement| copy(&path, replacement)).map(|()| None);
    };
    let file = Path::new(OsStr::from_bytes(target.path.as_bytes()));
    copy(&path, file)?;
    rustix::fs::fsync(&target.volume.dir)?;
    replace(&path, |replacement| symlink(file, replacement))?;
    Ok(file.to_str().map(str::to_owned))
}

/// Writes every block, because an append to a hole or to a shared extent would have to change metadata.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let (mut source, mut buffer) = (File::open(from)?, vec![0; COPY_BYTES]);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(to)?;
    let mut write_all = || loop {
        match source.read(&mut buffer)? {
            0 => return file.sync_all(),
            len => file.write_all(&buffer[..len])?,
        }
    };
    write_all().inspect_err(|_| drop(fs::remove_file(to)))
}

/// Checks that the file system of the data directory has symbolic links, and counts their hard links.
pub(super) fn probe(data_dir: &Path) -> Result<(), String> {
    let names = ["probe-1", "probe-2"].map(|name| data_dir.join(name));
    let remove_all = || names.iter().for_each(|name| drop(fs::remove_file(name)));
    let count = || -> io::Result<Vec<u64>> {
        symlink("probe", &names[0])?;
        fs::hard_link(&names[0], &names[1])?;
        let link =
            File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(&names[0])?;
        names.iter().map(|name| fs::remove_file(name).and_then(|()| Ok(link.metadata()?.nlink()))).collect()
    };
    remove_all();
    let counted = count();
    remove_all();
    let cause = match counted {
        Ok(counts) if counts == [1, 0] => return Ok(()),
        Ok(_) => "it miscounts hard links".to_owned(),
        Err(cause) => cause.to_string(),
    };
    Err(format!(
        "the file system of {} cannot hold links to other disks: {cause}. Put the data directory on ext4 or XFS, with free space",
        data_dir.display()
    ))
}
