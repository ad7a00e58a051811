//! The blocking driver: carries out each operation with a system call, in the order of submission.
//!
//! For tests, tools and re-homing at start. Files are opened with `O_DIRECT` where the file system allows it; durable
//! writes are `pwritev2` with `RWF_DSYNC`, or a write and `fdatasync` where that is unknown.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::io::IoSlice;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{self, AtFlags, FallocateFlags, Mode, OFlags};
use rustix::io::{self, Errno, ReadWriteFlags};

use super::volumes::{HeldLink, Volumes};
use super::{
    Access, AlignedBuf, Cause, Disk, DiskError, DiskOp, Done, Driver, FileId, OpId, Outcome, Submission,
};

/// A driver that executes the operations on one data directory with blocking system calls.
#[derive(Debug)]
pub struct DirectDisk {
    root: OwnedFd,
    files: BTreeMap<FileId, OwnedFd>,
    volumes: Arc<Volumes>,
}

impl DirectDisk {
    /// A driver of the directory `root`, which must exist.
    ///
    /// # Errors
    /// When it cannot be opened.
    pub fn new(root: impl AsRef<Path>) -> Result<Self, DiskError> {
        let root = root.as_ref();
        match fs::open(root, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()) {
            Ok(fd) => Ok(Self { root: fd, files: BTreeMap::new(), volumes: Arc::default() }),
            Err(errno) => Err(DiskError {
                op: super::OpKind::Open,
                path: root.display().to_string(),
                offset: None,
                cause: Cause::from_errno(errno.raw_os_error()),
            }),
        }
    }

    /// Creates and removes files on these volumes too. Any driver can use the files that are there already.
    #[must_use]
    pub fn with_volumes(self, volumes: Arc<Volumes>) -> Self {
        Self { volumes, ..self }
    }

    /// Carries out all waiting submissions and completes them; answers how many.
    pub fn drive(&mut self, disk: &Disk) -> usize {
        let mut completed = 0;
        while let Some(Submission { id, op }) = disk.next_submission() {
            disk.complete(id, self.carry_out(disk, id, op));
            completed += 1;
        }
        completed
    }

    fn carry_out(&mut self, disk: &Disk, id: OpId, op: DiskOp) -> Outcome {
        let kind = op.kind();
        let (path, offset) = match &op {
            DiskOp::Open { path, .. } | DiskOp::Remove { path } | DiskOp::MakeDir { path } => {
                (path.clone(), None)
            }
            DiskOp::Read { file, offset, .. } | DiskOp::Write { file, offset, .. } => {
                (disk.path_of(*file), Some(*offset))
            }
            DiskOp::Close { file } | DiskOp::Sync { file } | DiskOp::Preallocate { file, .. } => {
                (disk.path_of(*file), None)
            }
            DiskOp::Rename { from, .. } | DiskOp::Link { from, .. } => (from.clone(), None),
            DiskOp::List { dir } | DiskOp::SyncDir { dir } => (dir.clone(), None),
            DiskOp::FreeSpace => (String::from("."), None),
        };
        let outcome = match op {
            DiskOp::FreeSpace => self.free_space(&disk.directory_of_query(id)),
            op => self.call(op),
        };
        outcome.map_err(|cause| DiskError { op: kind, path, offset, cause })
    }

    pub(super) fn call(&mut self, op: DiskOp) -> Result<Done, Cause> {
        match op {
            DiskOp::Open { file, path, access } => return self.open(file, &path, access),
            DiskOp::Close { file } => drop(self.files.remove(&file)),
            DiskOp::Preallocate { file, bytes } => {
                let fd = self.fd(file)?;
                match fs::fallocate(fd, FallocateFlags::empty(), 0, bytes) {
                    // The file system lacks `fallocate`. The log then writes zeros, which allocate the blocks.
                    Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                        os(fs::ftruncate(fd, bytes.max(os(fs::fstat(fd))?.st_size.cast_unsigned())))?;
                    }
                    other => os(other)?,
                }
            }
            DiskOp::Read { file, offset, buf, len } => return read(self.fd(file)?, offset, buf, len),
            DiskOp::Write { file, offset, buf, len, durable } => {
                return write(self.fd(file)?, offset, buf, len, durable);
            }
            DiskOp::Sync { file } => os(fs::fdatasync(self.fd(file)?))?,
            DiskOp::Rename { from, to } => os(fs::renameat(&self.root, from, &self.root, to))?,
            DiskOp::Link { from, to } => os(fs::linkat(&self.root, from, &self.root, to, AtFlags::empty()))?,
            DiskOp::Remove { path } => self.remove(path)?,
            DiskOp::MakeDir { path } => os(fs::mkdirat(&self.root, path, Mode::from(0o700)))?,
            DiskOp::List { dir } => return self.list(&dir),
            DiskOp::SyncDir { dir } => os(fs::fsync(self.open_dir(&dir)?))?,
            DiskOp::FreeSpace => return self.free_space(""),
        }
        Ok(Done::Nothing)
    }

    fn free_space(&self, dir: &str) -> Result<Done, Cause> {
        os(self.volumes.free_bytes(&self.root, dir)).map(Done::Free)
    }

    fn remove(&self, path: String) -> Result<(), Cause> {
        let path = CString::new(path).map_err(|_| Cause::Os(libc::EINVAL))?;
        let link = self.volumes.hold_link(&self.root, &path);
        match fs::unlinkat(&self.root, &path, AtFlags::empty()) {
            Err(Errno::ISDIR) => os(fs::unlinkat(&self.root, &path, AtFlags::REMOVEDIR))?,
            other => os(other)?,
        }
        if let Some(link) = link.filter(HeldLink::is_gone) {
            os(fs::fsync(&link.parent))?;
            link.target.remove();
        }
        Ok(())
    }

    fn fd(&self, file: FileId) -> Result<&OwnedFd, Cause> {
        self.files.get(&file).ok_or(Cause::Os(libc::EBADF))
    }

    fn open(&mut self, file: FileId, path: &str, access: Access) -> Result<Done, Cause> {
        let target = if access == Access::CreateNew { self.volumes.place(&self.root, path) } else { None };
        let fd = match target {
            None => open_in(&self.root, path, access)?,
            Some(target) => {
                let fd = open_in(&target.volume.dir, target.name.as_c_str(), access)?;
                let linked = fs::fsync(&target.volume.dir)
                    .and_then(|()| fs::symlinkat(&target.path, &self.root, path));
                os(linked).inspect_err(|_| target.remove())?;
                fd
            }
        };
        let stat = os(fs::fstat(&fd))?;
        self.files.insert(file, fd);
        Ok(Done::Opened { bytes: u64::try_from(stat.st_size).unwrap_or(0) })
    }

    fn open_dir(&self, dir: &str) -> Result<OwnedFd, Cause> {
        let dir = if dir.is_empty() { "." } else { dir };
        os(fs::openat(&self.root, dir, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()))
    }

    fn list(&self, dir: &str) -> Result<Done, Cause> {
        let mut names = Vec::new();
        for entry in os(fs::Dir::new(self.open_dir(dir)?))? {
            let name = os(entry)?.file_name().to_string_lossy().into_owned();
            if name != "." && name != ".." {
                names.push(name);
            }
        }
        names.sort();
        Ok(Done::Names(names))
    }
}

impl Driver for DirectDisk {
    fn drive(&mut self, disk: &Disk) -> usize {
        Self::drive(self, disk)
    }
}

fn open_in(dir: &OwnedFd, path: impl rustix::path::Arg + Copy, access: Access) -> Result<OwnedFd, Cause> {
    let flags = OFlags::CLOEXEC
        | match access {
            Access::Read => OFlags::RDONLY,
            Access::ReadWrite => OFlags::RDWR,
            Access::CreateNew => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
        };
    match fs::openat(dir, path, flags | OFlags::DIRECT, Mode::from(0o600)) {
        // The file system knows no direct I/O. A file it created before it found out is opened as it is.
        Err(Errno::INVAL) => os(fs::openat(dir, path, flags - OFlags::EXCL, Mode::from(0o600))),
        other => os(other),
    }
}

fn read(fd: &OwnedFd, offset: u64, mut buf: AlignedBuf, len: usize) -> Result<Done, Cause> {
    let mut got = 0;
    while got < len {
        let step = match io::pread(fd, &mut buf[got..len], offset + got as u64) {
            Err(Errno::INTR) => continue,
            other => os(other)?,
        };
        got += step;
        // A part that ends within a sector ends at the end of the file: reading on would not be aligned.
        if step == 0 || !got.is_multiple_of(512) {
            break;
        }
    }
    if got == len { Ok(Done::Buffer(buf)) } else { Err(Cause::Short { expected: len, got }) }
}

fn write(fd: &OwnedFd, offset: u64, buf: AlignedBuf, len: usize, durable: bool) -> Result<Done, Cause> {
    let mut written = 0;
    // After a short write, only the write of the rest reports the cause, such as a full disk.
    while written < len {
        let step = os(write_once(fd, offset + written as u64, &buf[written..len], durable))?;
        written += step;
        if step == 0 || !written.is_multiple_of(512) {
            break;
        }
    }
    if written == len { Ok(Done::Buffer(buf)) } else { Err(Cause::Short { expected: len, got: written }) }
}

fn write_once(fd: &OwnedFd, offset: u64, data: &[u8], durable: bool) -> Result<usize, Errno> {
    if !durable {
        return io::pwrite(fd, data, offset);
    }
    match io::pwritev2(fd, &[IoSlice::new(data)], offset, ReadWriteFlags::DSYNC) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
            let written = io::pwrite(fd, data, offset)?;
            fs::fdatasync(fd).map(|()| written)
        }
        other => other,
    }
}

fn os<T>(result: Result<T, Errno>) -> Result<T, Cause> {
    result.map_err(|errno| Cause::from_errno(errno.raw_os_error()))
}
