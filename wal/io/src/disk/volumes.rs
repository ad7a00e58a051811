//! Keeps log segments, tables and blob files on other file systems than the data directory's.
//!
//! A *volume* is a directory on another disk. A file there has a random name, and a symbolic link in the data directory
//! points to it. The data directory therefore still holds every name, and its renames and hard links work as on one disk.
//! A hard link of such a file is a hard link of the symbolic link, so a split copies nothing. Mirroring the directories
//! on each volume was rejected, because a rename would not be atomic across them.
//!
//! The drivers keep these invariants. A crash can leave a file without a link, which the next start removes.
//!
//! | Invariant | Without it |
//! |---|---|
//! | A file's name on its volume is durable before its link is created. | A power cut leaves a synced link without its file. |
//! | All links to one file are hard links of each other. | Removing one of them removes a file that is in use. |
//! | A file is removed after the removal of its last link is durable. | A power cut brings back a log segment without its file. |

use std::ffi::{CStr, CString};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{self, AtFlags, Mode, OFlags};
use rustix::io;

use super::FileLock;

/// A disk with less free space than this gets a new table only if no other disk has more.
const AMPLE_BYTES: u64 = 1 << 30;
/// 2^64 divided by the golden ratio. Its multiples cover the range of `u64` evenly.
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// A directory that holds files for a data directory.
#[derive(Debug)]
pub struct Volume {
    /// The absolute path, with which its links begin.
    pub path: String,
    /// The open directory.
    pub dir: OwnedFd,
    _lock: FileLock,
}

impl Volume {
    /// Locks the directory. `path` must be absolute.
    ///
    /// # Errors
    /// It cannot be locked.
    pub fn new(path: String, dir: OwnedFd) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self { path, _lock: FileLock::take(&dir)?, dir }))
    }
}

/// A file on a volume.
#[derive(Debug)]
pub struct Target {
    /// Where it is.
    pub volume: Arc<Volume>,
    /// Its name there.
    pub name: CString,
    /// The content of its link.
    pub path: CString,
}

impl Target {
    fn new(volume: &Arc<Volume>, name: &str) -> Self {
        let text = |text: String| CString::new(text).expect("the path of an open directory has no NUL");
        let (name, path) = (text(name.to_owned()), text(format!("{}/{name}", volume.path)));
        Self { volume: volume.clone(), name, path }
    }

    /// Removes the file. If that fails, the next start removes it.
    pub fn remove(&self) {
        let _ = fs::unlinkat(&self.volume.dir, &self.name, AtFlags::empty());
    }
}

/// A link that is about to be removed.
#[derive(Debug)]
pub struct HeldLink {
    link: OwnedFd,
    /// The directory that holds the link.
    pub parent: OwnedFd,
    /// The file that it points to.
    pub target: Target,
}

impl HeldLink {
    /// Whether the link has no name left. It cannot get one again, so cores that remove its names need no lock.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        fs::fstat(&self.link).is_ok_and(|stat| stat.st_nlink == 0)
            || crate::planted::is("shared-file-removed-early")
    }
}

/// The volumes of one data directory. The default has none.
#[derive(Debug, Default)]
pub struct Volumes {
    /// These share the tables with the data directory.
    tables: Vec<Arc<Volume>>,
    /// If there are any, they hold all logs.
    logs: Vec<Arc<Volume>>,
    /// Begins the name of each file of this process.
    prefix: u64,
    /// Counts the files that were placed.
    files: AtomicU64,
}

impl Volumes {
    /// `random` must differ between all processes that ever use these volumes.
    #[must_use]
    pub const fn new(tables: Vec<Arc<Volume>>, logs: Vec<Arc<Volume>>, random: u64) -> Self {
        Self { tables, logs, prefix: random, files: AtomicU64::new(0) }
    }

    /// The volumes for tables.
    #[must_use]
    pub fn tables(&self) -> &[Arc<Volume>] {
        &self.tables
    }

    /// All volumes. One that holds both tables and logs occurs twice.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.tables.iter().chain(&self.logs)
    }

    /// The volume of the log that holds `path`.
    #[must_use]
    pub fn of_log(&self, path: &str) -> Option<&Arc<Volume>> {
        let number: usize = path.strip_prefix("log-")?.split('/').next()?.parse().ok()?;
        self.logs.get(number.checked_rem(self.logs.len())?)
    }

    /// Chooses the place of the new file `path` of the data directory `root`. `None` is the data directory.
    pub fn place(&self, root: &OwnedFd, path: &str) -> Option<Target> {
        let (_, name) = path.rsplit_once('/')?;
        let number = || self.files.fetch_add(1, Ordering::Relaxed);
        let (volume, number, kind) = match name.rsplit_once('.') {
            Some((_, kind @ ("table" | "blobs"))) if !self.tables.is_empty() => {
                let dirs = std::iter::once(root).chain(self.tables.iter().map(|volume| &volume.dir));
                let (free, number) = (Vec::from_iter(dirs.map(|dir| free_bytes(dir).unwrap_or(0))), number());
                (&self.tables[choose(&free, number).checked_sub(1)?], number, kind)
            }
            _ if is_segment(path) => (self.of_log(path)?, number(), "segment"),
            _ => return None,
        };
        Some(Target::new(volume, &format!("{:016x}-{number}.{kind}", self.prefix)))
    }

    /// Holds `path` if it is a link to a volume. Without free descriptors, its file stays until the next start.
    #[must_use]
    pub fn hold_link(&self, root: &OwnedFd, path: &CStr) -> Option<HeldLink> {
        self.all().next()?;
        let link =
            fs::openat(root, path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()).ok()?;
        let content = fs::readlinkat(&link, c"", Vec::new()).ok()?;
        let (dir, name) = split_target(content.to_str().ok()?)?;
        let target = Target::new(self.all().find(|volume| volume.path == dir)?, name);
        let parent = path.to_str().ok()?.rsplit_once('/').map_or(".", |(parent, _)| parent);
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Some(HeldLink { link, parent: fs::openat(root, parent, flags, Mode::empty()).ok()?, target })
    }

    /// The free bytes for the log in `dir`, or for tables if `dir` is no log.
    ///
    /// # Errors
    /// When a file system does not tell.
    pub fn free_bytes(&self, root: &OwnedFd, dir: &str) -> io::Result<u64> {
        if dir.starts_with("log-") {
            return free_bytes(self.of_log(dir).map_or(root, |volume| &volume.dir));
        }
        self.table_file_systems(root).try_fold(0u64, |sum, dir| Ok(sum.saturating_add(free_bytes(dir)?)))
    }

    /// One directory of each file system that holds tables.
    pub fn table_file_systems<'a>(&'a self, root: &'a OwnedFd) -> impl Iterator<Item = &'a OwnedFd> {
        let mut devices = Vec::new();
        std::iter::once(root).chain(self.tables.iter().map(|volume| &volume.dir)).filter(move |dir| {
            if self.tables.is_empty() {
                return true;
            }
            let device = fs::fstat(dir).ok().map(|stat| stat.st_dev);
            let is_new = !devices.contains(&device);
            devices.push(device);
            is_new
        })
    }
}

/// Whether a path of the data directory is a log segment: in use, new or spare.
#[must_use]
pub fn is_segment(path: &str) -> bool {
    let is_named = |name: &str| ["segment-", "new-", "free-"].iter().any(|prefix| name.starts_with(prefix));
    path.split_once('/').is_some_and(|(dir, name)| dir.starts_with("log-") && is_named(name))
}

/// Whether [`Volumes::place`] could have chosen this name.
#[must_use]
pub fn is_target_name(name: &str) -> bool {
    let parts = name.split_once('-').and_then(|(prefix, rest)| Some((prefix, rest.split_once('.')?)));
    parts.is_some_and(|(prefix, (number, kind))| {
        prefix.len() == 16
            && u64::from_str_radix(prefix, 16).is_ok()
            && number.parse::<u64>().is_ok()
            && matches!(kind, "table" | "blobs" | "segment")
    })
}

/// The volume and the name in the content of a link. `None` if someone else made the link.
#[must_use]
pub fn split_target(content: &str) -> Option<(&str, &str)> {
    content.rsplit_once('/').filter(|(_, name)| is_target_name(name))
}

/// The bytes that are free on the file system of `file`.
///
/// # Errors
/// When the file system does not tell.
pub fn free_bytes(file: &OwnedFd) -> io::Result<u64> {
    let stat = fs::fstatvfs(file)?;
    // A file system without a size limit, such as ramfs, reports no blocks at all.
    Ok(if stat.f_blocks == 0 { u64::MAX / 2 } else { stat.f_bavail * stat.f_frsize })
}

/// The disk for the file `number`. Disks get files in proportion to their free space, so they fill up together.
fn choose(free: &[u64], number: u64) -> usize {
    let floor = free.iter().copied().max().unwrap_or(0).min(AMPLE_BYTES);
    let weights = free.iter().map(|&bytes| if bytes < floor { 0 } else { u128::from(bytes) });
    let point = (weights.clone().sum::<u128>() * u128::from(number.wrapping_mul(GOLDEN) >> 32)) >> 32;
    let mut end = 0;
    let mut ends = weights.map(|weight| {
        end += weight;
        end
    });
    ends.position(|end| point < end).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares<const N: usize>(free: [u64; N]) -> [u32; N] {
        let mut files = [0u32; N];
        (0..1000).for_each(|number| files[choose(&free, number)] += 1);
        files.map(|count| (count + 5) / 10)
    }

    #[test]
    fn disks_get_files_in_proportion_to_their_free_space() {
        assert_eq!(shares([10 << 30, 30 << 30, 60 << 30]), [10, 30, 60]);
        assert_eq!(shares([u64::MAX / 2; 4]), [25; 4]);
    }

    #[test]
    fn a_nearly_full_disk_gets_files_only_if_no_other_has_more_space() {
        assert_eq!(shares([900 << 20, 2 << 30, 2 << 30]), [0, 50, 50]);
        assert_eq!(shares([10 << 20, 40 << 20, 30 << 20]), [0, 100, 0]);
        assert_eq!(shares([0, 0]), [100, 0]);
    }

    #[test]
    fn only_own_names_count_as_targets() {
        assert_eq!(split_target("/a/b/00000000000000ff-7.table"), Some(("/a/b", "00000000000000ff-7.table")));
        for other in ["/a/00000007.table", "/a/00000000000000ff-7.table.bak", "/a/ff-7.table", "/a/VOLUME"] {
            assert_eq!(split_target(other), None, "{other}");
        }
    }
}
