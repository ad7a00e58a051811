//! Exclusive locks on files and directories.

use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{FlockOperation, flock};
use rustix::io::{self, fcntl_dupfd_cloexec};

/// An exclusive `flock`, which ends when this value is dropped.
///
/// Closing the file would not be enough. A child that any thread starts has a copy of each descriptor
/// until its `exec`, and that copy would keep the lock.
#[derive(Debug)]
pub struct FileLock(OwnedFd);

impl FileLock {
    /// Locks an open file, without waiting.
    ///
    /// # Errors
    /// `WOULDBLOCK` if the file is locked already.
    pub fn take(file: impl AsFd) -> io::Result<Self> {
        let file = fcntl_dupfd_cloexec(file, 0)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Self(file))
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

#[cfg(test)]
mod tests {
    use rustix::fd::AsRawFd as _;
    use rustix::fs::{MemfdFlags, Mode, OFlags, memfd_create, open};

    use super::*;

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_a_dropped_lock() {
        let copy = memfd_create("lock", MemfdFlags::CLOEXEC).unwrap();
        let path = format!("/proc/self/fd/{}", copy.as_raw_fd());
        let other = open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).unwrap();
        let lock = FileLock::take(&copy).unwrap();
        assert_eq!(FileLock::take(&other).unwrap_err(), io::Errno::WOULDBLOCK);
        drop(lock);
        FileLock::take(&other).unwrap();
    }
}
