//! Returns the space of large deleted files to the file system in small pieces.
//!
//! A file system mounted with `discard` trims freed blocks at once, and log writes wait for that:
//! 20 ms for a 32 MiB table on a virtual disk, but 0.15 ms for a piece. So a file is held open
//! while it is unlinked, and then truncated step by step, as by RocksDB's delete scheduler. By then
//! no reader has it. If the process exits, the kernel frees the rest. This needs a thread,
//! because the ring can truncate only since Linux 6.9.
//!
//! The kernel truncates a removed file in the same way, before the directory is synced. So a power
//! loss exposes no new state.
#![expect(clippy::disallowed_methods, reason = "a thread of the host, which no turn sees")]
#![expect(unsafe_code, reason = "rustix has no call for leases")]

use std::ffi::CStr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, LazyLock, Weak};
use std::time::Instant;

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags};
use rustix::process::{Resource, getrlimit};

/// Bytes that go at once, …
const PIECE_BYTES: u64 = 128 << 10;
/// … and twice as many each time that a file has waited so many seconds: the trash keeps up with any rate.
const DOUBLING_SECONDS: u64 = 10;
/// Behind a piece the disk is left to others for so many times as long as that took, less one for each doubling.
const PAUSE_TIMES: u32 = 7;
/// Smaller files go whole.
const FILE_BYTES_MIN: u64 = 4 * PIECE_BYTES;
/// So do all while the trash of all cores holds this part of the descriptors that the process may have. One compaction may remove hundreds.
const DESCRIPTORS_PART: u64 = 16;
/// And all of them when less is free: then somebody may wait for their space.
const FREE_BYTES_MIN: u64 = if cfg!(test) { 1 << 20 } else { 4 << 30 };
/// The command of `fcntl` that chooses the signal for a lease.
const F_SETSIG: libc::c_int = 10;

/// Each file that is held points to it.
static PLACES: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

/// The removed files of one core.
pub struct Trash {
    queue: Sender<Held>,
    files_max: u64,
}

/// A file that keeps its space when it loses its name.
pub struct Held {
    file: OwnedFd,
    since: Instant,
    _place: Weak<()>,
}

impl Trash {
    /// Starts its thread, on `cpus` if there are any.
    pub fn start(cpus: Vec<usize>) -> std::io::Result<Self> {
        let (queue, files) = channel::<Held>();
        std::thread::Builder::new().name("pinion-trash".into()).spawn(move || {
            // Where it runs is a matter of speed.
            let _ = affinity::set_thread_affinity(cpus);
            for held in files {
                // What is left goes with the descriptor.
                let _ = held.shorten();
            }
        })?;
        Ok(Self {
            queue,
            files_max: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / DESCRIPTORS_PART,
        })
    }

    /// Holds a file that is about to be removed, unless it is to go whole.
    pub fn hold(&self, root: &OwnedFd, path: &CStr) -> Option<Held> {
        let stat = fs::statat(root, path, AtFlags::SYMLINK_NOFOLLOW).ok()?;
        let is_large = FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile
            && stat.st_size.cast_unsigned() >= FILE_BYTES_MIN;
        if !is_large
            || stat.st_nlink > 1
            || Arc::weak_count(&PLACES) as u64 >= self.files_max
            || !has_room(root)
        {
            return None;
        }
        let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = fs::openat(root, path, flags, Mode::empty()).ok()?;
        Some(Held { file, since: Instant::now(), _place: Arc::downgrade(&PLACES) })
    }

    /// The file has lost its name.
    pub fn put(&self, held: Held) {
        // Without the thread it goes whole.
        let _ = self.queue.send(held);
    }
}

impl Held {
    fn shorten(&self) -> rustix::io::Result<()> {
        let stat = fs::fstat(&self.file)?;
        // In this order: a file without a name gets no other, and nobody opens it.
        if stat.st_nlink > 0 || !self.is_open_here_only() {
            return Ok(());
        }
        let mut bytes = stat.st_size.cast_unsigned();
        while bytes > 0 && has_room(&self.file) {
            let begun = Instant::now();
            let doublings = (self.since.elapsed().as_secs() / DOUBLING_SECONDS).min(u32::BITS.into());
            let piece_bytes = PIECE_BYTES << doublings;
            bytes = (bytes - 1) / piece_bytes * piece_bytes;
            fs::ftruncate(&self.file, bytes)?;
            std::thread::sleep(begun.elapsed() * PAUSE_TIMES.saturating_sub(doublings as u32));
        }
        Ok(())
    }

    /// A reader of a checkpoint that was removed may still have it, in any process: then the kernel grants no lease for writing.
    fn is_open_here_only(&self) -> bool {
        // SAFETY: the descriptor is open, and these commands take numbers.
        let is_done = |command, number: libc::c_int| unsafe {
            libc::fcntl(self.file.as_raw_fd(), command, number) == 0
        };
        // Who opens it through /proc meanwhile causes a signal, and the usual one would end the process.
        is_done(F_SETSIG, libc::SIGURG)
            && is_done(libc::F_SETLEASE, libc::F_WRLCK)
            && is_done(libc::F_SETLEASE, libc::F_UNLCK)
    }
}

fn has_room(beside: &OwnedFd) -> bool {
    fs::fstatvfs(beside).is_ok_and(|stat| stat.f_bavail * stat.f_frsize >= FREE_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use super::super::tests::Directory;
    use super::*;

    #[test]
    fn only_what_nobody_can_read_is_shortened() {
        let dir = Directory::new("trash");
        let (root, path, trash) = (dir.open(), dir.0.join("table"), Trash::start(Vec::new()).unwrap());
        let held = |bytes: u64| {
            std::fs::write(&path, vec![7; bytes as usize]).unwrap();
            trash.hold(&root, c"table")
        };
        let left = |held: &Held| {
            held.shorten().unwrap();
            fs::fstat(&held.file).unwrap().st_size.cast_unsigned()
        };
        assert!(held(FILE_BYTES_MIN - 1).is_none());
        let held = held(FILE_BYTES_MIN).unwrap();
        std::fs::hard_link(&path, dir.0.join("checkpoint")).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(left(&held), FILE_BYTES_MIN, "it has another name");
        let reader = std::fs::File::open(dir.0.join("checkpoint")).unwrap();
        std::fs::remove_file(dir.0.join("checkpoint")).unwrap();
        assert_eq!(left(&held), FILE_BYTES_MIN, "it has a reader");
        drop(reader);
        assert_eq!(left(&held), 0);
    }
}
