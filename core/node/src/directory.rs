//! The data directory: made, opened and held by one server at a time.

use std::io::{Read as _, Seek as _, Write as _};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use pinion_io::disk::FileLock;
use rustix::fs::{self, Mode, OFlags};
use rustix::io::Errno;

/// The file that the server of a directory holds locked. It stays when the server ends: a lock ends by itself.
pub const LOCK_FILE: &str = "LOCK";

/// What redis-server leaves in its directory.
const FILES_OF_REDIS: [&str; 3] = ["dump.rdb", "appendonlydir", "appendonly.aof"];

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// Another server uses it.
    #[error(
        "the data directory {path} is in use by another server{holder}: stop that one, or choose another directory with \
         --data-dir",
        path = .path.display()
    )]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The process, as far as it is known.
        holder: String,
    },
    /// It belongs to somebody else.
    #[error(
        "the data directory {path} cannot be {what}: {cause}; start the server as its owner, or give it to the user that the server \
         runs as (chown -R USER {path})",
        path = .path.display()
    )]
    Denied {
        /// The directory.
        path: PathBuf,
        /// What was tried.
        what: &'static str,
        /// Why it failed.
        cause: std::io::Error,
    },
    /// Redis keeps its data there.
    #[error(
        "the directory {path} holds data of Redis ({file}), which this server does not read: choose another with --data-dir, and copy \
         the keys through a client",
        path = .path.display()
    )]
    OfRedis {
        /// The directory.
        path: PathBuf,
        /// What was found.
        file: &'static str,
    },
    /// It cannot be made or opened.
    #[error("the data directory {path} cannot be {what}: {cause}; choose another with --data-dir", path = .path.display())]
    Unusable {
        /// The directory.
        path: PathBuf,
        /// What was tried.
        what: &'static str,
        /// Why it failed.
        cause: std::io::Error,
    },
}

/// A data directory that this process holds. Dropping it lets go.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    _lock: FileLock,
}

impl Directory {
    /// Makes the directory when it is not there, durably, and locks it.
    pub fn hold(path: &Path) -> Result<Self, DirectoryError> {
        let unusable = |what, errno: Errno| {
            let (path, cause) = (path.to_owned(), errno.into());
            match errno {
                Errno::ACCESS | Errno::PERM if path.exists() => DirectoryError::Denied { path, what, cause },
                _ => DirectoryError::Unusable { path, what, cause },
            }
        };
        make(path, 0o700).map_err(|errno| unusable("made", errno))?;
        if !path.join(LOCK_FILE).exists()
            && let Some(file) = FILES_OF_REDIS.into_iter().find(|file| path.join(file).exists())
        {
            return Err(DirectoryError::OfRedis { path: path.to_owned(), file });
        }
        let root = open_dir(path).map_err(|errno| unusable("opened", errno))?;
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
        let lock = fs::openat(&root, LOCK_FILE, flags, Mode::from(0o600))
            .map_err(|errno| unusable("written to", errno))?;
        let mut lock = std::fs::File::from(lock);
        let held = match FileLock::take(&lock) {
            Ok(held) => held,
            Err(Errno::WOULDBLOCK) => {
                let mut text = String::new();
                let holder =
                    lock.read_to_string(&mut text).ok().and_then(|_| text.trim().parse::<u32>().ok());
                let holder = holder.map(|process| format!(" (process {process})")).unwrap_or_default();
                return Err(DirectoryError::InUse { path: path.to_owned(), holder });
            }
            Err(errno) => return Err(unusable("locked", errno)),
        };
        // For the message above only: nothing depends on it.
        let _ = lock.set_len(0).and_then(|()| lock.rewind());
        let _ = writeln!(lock, "{}", std::process::id());
        Ok(Self { path: path.to_owned(), _lock: held })
    }

    /// Where it is.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

fn open_dir(path: &Path) -> rustix::io::Result<OwnedFd> {
    fs::open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

/// Makes `path` and what is missing above it, each durable in its parent.
fn make(path: &Path, mode: u32) -> rustix::io::Result<()> {
    match fs::mkdir(path, Mode::from(mode)) {
        Ok(()) => {}
        Err(Errno::EXIST) => return Ok(()),
        Err(Errno::NOENT) => {
            make(parent(path), 0o755)?;
            fs::mkdir(path, Mode::from(mode))?;
        }
        Err(errno) => return Err(errno),
    }
    fs::fsync(open_dir(parent(path))?)
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scratch(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("pinion-directory-{}-{name}", std::process::id()));
        let _ = std::fs::remove_dir_all(&path);
        path
    }

    /// D7: a directory has one holder; the second is told who it is and what to do.
    #[test]
    fn a_directory_is_held_once() {
        let path = scratch("held").join("a/b");
        let first = Directory::hold(&path).expect("it is made");
        let error = Directory::hold(&path).expect_err("it is held").to_string();
        let process = std::process::id().to_string();
        for part in [path.to_str().expect("text"), process.as_str(), "--data-dir"] {
            assert!(error.contains(part), "{part} is missing in: {error}");
        }
        drop(first);
        let again = Directory::hold(&path).expect("it was let go");
        assert_eq!(again.path(), path);
        let _ = std::fs::remove_dir_all(scratch("held"));
    }

    /// O7: who takes the directory of a redis-server along would find an empty server.
    #[test]
    fn a_directory_of_redis_is_refused() {
        let path = scratch("redis");
        std::fs::create_dir_all(path.join("appendonlydir")).expect("it is made");
        let error = Directory::hold(&path).expect_err("it is of Redis").to_string();
        assert!(error.contains("appendonlydir") && error.contains("--data-dir"), "{error}");
        assert!(!path.join(LOCK_FILE).exists(), "it is left as it was");
        let _ = std::fs::remove_dir_all(&path);
    }

    /// O7: a place where no directory can be is named with the reason.
    #[test]
    fn a_place_that_is_no_directory_is_named() {
        let error =
            Directory::hold(Path::new("/proc/pinion-data")).expect_err("nothing is made there").to_string();
        assert!(error.contains("/proc/pinion-data") && error.contains("--data-dir"), "{error}");
        let error = Directory::hold(Path::new("/dev/null")).expect_err("it is no directory").to_string();
        assert!(error.contains("/dev/null cannot be opened"), "{error}");
    }
}
