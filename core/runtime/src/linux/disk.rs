//! Disk operations on the ring.
//!
//! Reads, writes, syncs, preallocation, open, close, rename, link, remove and mkdir are submitted
//! to the ring. Two kinds of operation are ordinary system calls:
//!
//! | kind | operations |
//! |---|---|
//! | the ring lacks them | listing a directory, querying free space; at start-up and at most once a second |
//! | they never wait | the size of a file, opening a directory or a file that is being removed |
//!
//! A failed write or sync is never retried. Files use direct I/O if their file system supports it.
#![expect(unsafe_code, reason = "disk operations point to buffers and paths that the kernel uses")]

mod trash;

use std::ffi::CString;
use std::os::fd::{AsRawFd, IntoRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;

use pinion_io::disk::volumes::{HeldLink, Target, Volumes, free_bytes};
use pinion_io::disk::{
    Access, AlignedBuf, Cause, Disk, DiskError, DiskOp, Done, FileId, Fixed, OpId, OpKind, SECTOR_BYTES,
    Submission,
};
use rustix::fs::{self, Mode, OFlags};
use trash::{Held, Trash};

use super::Token;
use super::ring::{Completion, FileCall, Lane, Op, Purpose, Ring, take_descriptor};

/// How the names of the logs' directories begin.
const LOG_PREFIX: &str = "log-";

/// The files of one core and its operations in flight.
pub struct DiskOps {
    root: OwnedFd,
    pub(super) volumes: Arc<Volumes>,
    /// By [`FileId`].
    files: Vec<Option<Rc<OpenFile>>>,
    flying: Vec<Option<Flying>>,
    free: Vec<u32>,
    trash: Option<Trash>,
}

/// An open file. Operations in flight share it, because a call that still waits for a thread must not
/// find its descriptor closed, or reused for another file.
struct OpenFile {
    fd: OwnedFd,
    lane: Lane,
}

/// An operation in the kernel, with all the memory it points to.
struct Flying {
    id: OpId,
    kind: OpKind,
    place: OperationSubject,
    offset: Option<u64>,
    lane: Lane,
    work: Work,
    _file: Option<Rc<OpenFile>>,
}

/// What an operation is about. The name of a file is looked up only when it failed.
enum OperationSubject {
    File(FileId),
    Path(String),
}

impl OperationSubject {
    fn error(self, disk: &Disk, op: OpKind, offset: Option<u64>, cause: Cause) -> DiskError {
        let path = match self {
            Self::File(file) => disk.path_of(file),
            Self::Path(path) => path,
        };
        DiskError { op, path, offset, cause }
    }
}

enum Work {
    /// With a `target`, the file is created there, and `path` becomes its link.
    Open {
        file: FileId,
        path: CString,
        target: Option<Target>,
        access: Access,
        direct: bool,
    },
    /// Syncs the volume of a new file, and then creates its link.
    LinkTarget {
        file: FileId,
        fd: OwnedFd,
        path: CString,
        target: Target,
        is_synced: bool,
    },
    Read {
        fd: RawFd,
        buf: AlignedBuf,
        len: usize,
        got: usize,
    },
    Write {
        fd: RawFd,
        buf: AlignedBuf,
        len: usize,
        written: usize,
        is_durable: bool,
    },
    Sync,
    Preallocate {
        file: FileId,
        bytes: u64,
    },
    SyncDir {
        _dir: OwnedFd,
    },
    Remove {
        path: CString,
        is_dir: bool,
        held: Option<Held>,
        link: Option<HeldLink>,
    },
    /// Syncs the directory of a removed link, and then removes its file.
    RemoveTarget {
        link: HeldLink,
        held: Option<Held>,
        is_synced: bool,
    },
    Paths {
        _from: CString,
        _to: CString,
    },
    Path {
        _path: CString,
    },
    Plain,
}

/// What becomes of an operation after a step of it.
enum Continuation {
    Done(Result<Done, Cause>),
    /// It goes on with another submission.
    Again(Work),
}

impl DiskOps {
    /// The disk of the directory `root`.
    pub fn new(root: OwnedFd) -> Self {
        Self {
            root,
            volumes: Arc::default(),
            files: Vec::new(),
            flying: Vec::new(),
            free: Vec::new(),
            trash: None,
        }
    }

    /// From now on the space of large files returns [in pieces](trash), by a thread on `cpus`, if there can be one.
    pub fn start_trash(&mut self, cpus: Vec<usize>) {
        let tell = |error: &_| {
            tracing::warn!(
                "cannot start the file removal thread: {error}. Files will be removed in one step, which may \
             delay writes"
            )
        };
        self.trash = Trash::start(cpus).inspect_err(tell).ok();
    }

    /// Operations in the kernel.
    pub fn in_flight(&self) -> usize {
        self.flying.len() - self.free.len()
    }

    /// Takes every waiting submission of `disk` to the ring; answers how many were carried out at once.
    pub fn submit(&mut self, disk: &Disk, ring: &mut Ring) -> usize {
        let mut done_at_once = 0;
        while let Some(Submission { id, op }) = disk.next_submission() {
            done_at_once += usize::from(self.begin(disk, id, op, ring));
        }
        done_at_once
    }

    /// A step of an operation has ended.
    pub fn completed(&mut self, disk: &Disk, completion: Completion, ring: &mut Ring) {
        let slot = completion.token.slot();
        let mut flying = self.flying[slot as usize].take().expect("an operation completes once");
        match self.step(disk, flying.work, completion.result) {
            Continuation::Done(result) => {
                self.free.push(slot);
                let Flying { id, kind, place, offset, .. } = flying;
                disk.complete(id, result.map_err(|cause| place.error(disk, kind, offset, cause)));
            }
            Continuation::Again(work) => {
                flying.work = work;
                self.flying[slot as usize] = Some(flying);
                self.push(slot, ring);
            }
        }
    }

    /// Starts an operation; answers whether it was carried out at once.
    fn begin(&mut self, disk: &Disk, id: OpId, op: DiskOp, ring: &mut Ring) -> bool {
        let kind = op.kind();
        let (place, offset) = place_of(&op);
        let lane = self.lane_of(kind, &place);
        match self.prepare(disk, id, op, ring) {
            Ok(Prepared::Fly(work, call)) => {
                let _file = if let OperationSubject::File(file) = place {
                    self.file(file).ok().cloned()
                } else {
                    None
                };
                let slot = self.free.pop().unwrap_or_else(|| {
                    self.flying.push(None);
                    u32::try_from(self.flying.len() - 1).expect("operations are counted in 32 bits")
                });
                self.flying[slot as usize] = Some(Flying { id, kind, place, offset, lane, work, _file });
                match call {
                    // SAFETY: the call points to nothing but memory on the heap that `work` owns, which stays in
                    // `flying` until the completion (and is leaked if the host ends earlier).
                    Some(call) => unsafe { ring.push(Op::File(call, lane), Token::disk(slot)) },
                    None => self.push(slot, ring),
                }
                false
            }
            Ok(Prepared::Done(done)) => {
                disk.complete(id, Ok(done));
                true
            }
            Err(cause) => {
                disk.complete(id, Err(place.error(disk, kind, offset, cause)));
                true
            }
        }
    }

    fn lane_of(&self, kind: OpKind, place: &OperationSubject) -> Lane {
        match place {
            _ if kind == OpKind::Read => Lane::Reads,
            OperationSubject::File(file) => self.file(*file).map_or(Lane::Other, |file| file.lane),
            OperationSubject::Path(path) => lane_of_path(path.as_bytes()),
        }
    }

    fn prepare(&mut self, disk: &Disk, id: OpId, op: DiskOp, ring: &mut Ring) -> Result<Prepared, Cause> {
        let dir = self.root.as_raw_fd();
        Ok(match op {
            DiskOp::Open { file, path, access } => {
                let is_new = access == Access::CreateNew;
                let target = if is_new { self.volumes.place(&self.root, &path) } else { None };
                Prepared::step(Work::Open { file, path: c_path(path)?, target, access, direct: true })
            }
            DiskOp::Read { file, mut buf, len, .. } => {
                if buf.fixed() == Fixed::Wanted {
                    ring.register_buffer(&mut buf, Purpose::Reads);
                }
                Prepared::step(Work::Read { fd: self.fd(file)?, buf, len, got: 0 })
            }
            DiskOp::Write { file, mut buf, len, durable, .. } => {
                let fd = self.fd(file)?;
                // To look one huge page up costs little. Registered, all of it would count as locked memory, whose limit the rings of a
                // user share: four logs would use the usual 8 MiB up, and no other server could start.
                if durable && buf.fixed() == Fixed::No && !buf.is_in_arena() {
                    ring.register_buffer(&mut buf, Purpose::Log);
                }
                u32::try_from(len).map_err(|_| Cause::Os(libc::EINVAL))?;
                Prepared::step(Work::Write { fd, buf, len, written: 0, is_durable: durable })
            }
            DiskOp::Close { file } => match Rc::into_inner(self.take(file)?) {
                Some(file) => Prepared::Fly(Work::Plain, Some(FileCall::Close(file.fd.into_raw_fd()))),
                // The last operation in flight closes it.
                None => Prepared::Done(Done::Nothing),
            },
            // There it would take every page at once, and writes of the log stand behind it in the queue of the kernel's worker:
            // 200 ms for a segment. The zeros that follow take the pages one piece after the other.
            DiskOp::Preallocate { file, bytes } if is_in_memory(&self.file(file)?.fd) => {
                if os(free_bytes(&self.file(file)?.fd))? < bytes {
                    return Err(Cause::NoSpace);
                }
                Prepared::Done(self.extend(file, bytes)?)
            }
            DiskOp::Preallocate { file, bytes } => {
                let call = FileCall::Allocate { file: self.fd(file)?, bytes };
                Prepared::Fly(Work::Preallocate { file, bytes }, Some(call))
            }
            DiskOp::Sync { file } => Prepared::Fly(Work::Sync, Some(FileCall::SyncData(self.fd(file)?))),
            DiskOp::SyncDir { dir } => {
                let dir = self.open_dir(&dir)?;
                let call = FileCall::SyncAll(dir.as_raw_fd());
                Prepared::Fly(Work::SyncDir { _dir: dir }, Some(call))
            }
            DiskOp::Rename { from, to } => {
                let (from, to) = (c_path(from)?, c_path(to)?);
                let call = FileCall::Rename { dir, from: from.as_ptr(), to: to.as_ptr() };
                Prepared::Fly(Work::Paths { _from: from, _to: to }, Some(call))
            }
            DiskOp::Link { from, to } => {
                let (from, to) = (c_path(from)?, c_path(to)?);
                let call = FileCall::Link { dir, from: from.as_ptr(), to: to.as_ptr() };
                Prepared::Fly(Work::Paths { _from: from, _to: to }, Some(call))
            }
            DiskOp::Remove { path } => {
                let path = c_path(path)?;
                let held = self.trash.as_ref().and_then(|trash| trash.hold(&self.root, &path));
                let link = self.volumes.hold_link(&self.root, &path);
                Prepared::step(Work::Remove { path, is_dir: false, held, link })
            }
            DiskOp::MakeDir { path } => {
                let path = c_path(path)?;
                let call = FileCall::MakeDir { dir, path: path.as_ptr(), mode: 0o700 };
                Prepared::Fly(Work::Path { _path: path }, Some(call))
            }
            DiskOp::List { dir } => Prepared::Done(Done::Names(self.list(&dir)?)),
            DiskOp::FreeSpace => Prepared::Done(Done::Free(os(self
                .volumes
                .free_bytes(&self.root, &disk.directory_of_query(id)))?)),
        })
    }

    /// Sets the size of a file without `fallocate`. The log then writes zeros, which allocate the blocks.
    fn extend(&self, file: FileId, bytes: u64) -> Result<Done, Cause> {
        let file = &self.file(file)?.fd;
        os(fs::ftruncate(file, bytes.max(os(fs::fstat(file))?.st_size.cast_unsigned())))?;
        Ok(Done::Nothing)
    }

    /// Submits the next step of the operation in `slot`, for operations that may take several.
    fn push(&mut self, slot: u32, ring: &mut Ring) {
        let dir = self.root.as_raw_fd();
        let flying = self.flying[slot as usize].as_mut().expect("the caller has put it there");
        let call = match &mut flying.work {
            Work::Open { path, target, access, direct, .. } => {
                let (dir, path) =
                    target.as_ref().map_or((dir, &*path), |it| (it.volume.dir.as_raw_fd(), &it.name));
                let flags = open_flags(*access) | if *direct { libc::O_DIRECT } else { 0 };
                FileCall::Open { dir, path: path.as_ptr(), flags, mode: 0o600 }
            }
            Work::Read { fd, buf, len, got } => {
                let offset = flying.offset.expect("a read has an offset") + *got as u64;
                let rest = u32::try_from(*len - *got).expect("reads are below 4 GiB");
                let fixed = ring.index_of(buf);
                FileCall::Read { file: *fd, into: buf[*got..].as_mut_ptr(), len: rest, offset, fixed }
            }
            &mut Work::Write { fd, ref buf, len, written, is_durable } => {
                let offset = flying.offset.expect("a write has an offset") + written as u64;
                let rest = u32::try_from(len - written).expect("writes are below 4 GiB");
                let (from, fixed) = (buf[written..].as_ptr(), ring.index_of(buf));
                FileCall::Write { file: fd, from, len: rest, offset, fixed, is_durable }
            }
            Work::Remove { path, is_dir, .. } => {
                let flags = if *is_dir { libc::AT_REMOVEDIR } else { 0 };
                FileCall::Unlink { dir, path: path.as_ptr(), flags }
            }
            Work::LinkTarget { target, is_synced: false, .. } => {
                FileCall::SyncAll(target.volume.dir.as_raw_fd())
            }
            Work::LinkTarget { path, target, .. } => {
                FileCall::Symlink { dir, target: target.path.as_ptr(), path: path.as_ptr() }
            }
            Work::RemoveTarget { link, is_synced: false, .. } => FileCall::SyncAll(link.parent.as_raw_fd()),
            Work::RemoveTarget { link: HeldLink { target, .. }, .. } => {
                FileCall::Unlink { dir: target.volume.dir.as_raw_fd(), path: target.name.as_ptr(), flags: 0 }
            }
            _ => unreachable!("this operation has one step"),
        };
        // SAFETY: the call points to nothing but memory on the heap that the operation in `flying` owns until its
        // completion was taken (it is leaked if the host ends earlier).
        unsafe { ring.push(Op::File(call, flying.lane), Token::disk(slot)) };
    }

    fn step(&mut self, disk: &Disk, work: Work, result: i32) -> Continuation {
        let failed = || Continuation::Done(Err(Cause::from_errno(-result)));
        match work {
            Work::Open { file, path, target, mut access, direct: true } if result == -libc::EINVAL => {
                // The file system knows no direct I/O. A file it made before it found out is opened as it is.
                let (dir, name) =
                    target.as_ref().map_or((&self.root, &path), |it| (&it.volume.dir, &it.name));
                if access == Access::CreateNew
                    && fs::accessat(dir, name, fs::Access::EXISTS, fs::AtFlags::empty()).is_ok()
                {
                    access = Access::ReadWrite;
                }
                Continuation::Again(Work::Open { file, path, target, access, direct: false })
            }
            Work::Read { fd, buf, len, got } if result == -libc::EINTR || result == -libc::EAGAIN => {
                Continuation::Again(Work::Read { fd, buf, len, got })
            }
            Work::Remove { path, is_dir: false, held, link } if result == -libc::EISDIR => {
                Continuation::Again(Work::Remove { path, is_dir: true, held, link })
            }
            Work::LinkTarget { target, .. } if result < 0 => {
                target.remove();
                failed()
            }
            // The name is gone. The next start removes the file, if it still exists.
            Work::RemoveTarget { is_synced: true, .. } if result < 0 => Continuation::Done(Ok(Done::Nothing)),
            // ramfs, NFS before version 4.2 and many FUSE file systems lack `fallocate`.
            Work::Preallocate { file, bytes } if matches!(-result, libc::EOPNOTSUPP | libc::ENOSYS) => {
                Continuation::Done(self.extend(file, bytes))
            }
            _ if result < 0 => failed(),
            Work::Open { file, path, target: Some(target), .. } => {
                let is_synced = pinion_io::planted::is("volume-not-synced");
                Continuation::Again(Work::LinkTarget {
                    file,
                    fd: take_descriptor(result),
                    path,
                    target,
                    is_synced,
                })
            }
            Work::LinkTarget { file, fd, path, target, is_synced: false } => {
                Continuation::Again(Work::LinkTarget { file, fd, path, target, is_synced: true })
            }
            Work::LinkTarget { file, fd, path, .. } => {
                Continuation::Done(self.opened(disk, file, fd, lane_of_path(path.as_bytes())))
            }
            Work::Remove { link: Some(link), .. } if link.is_gone() => {
                Continuation::Again(Work::RemoveTarget { link, held: None, is_synced: false })
            }
            Work::RemoveTarget { link, is_synced: false, .. } => {
                let held = self
                    .trash
                    .as_ref()
                    .and_then(|trash| trash.hold(&link.target.volume.dir, &link.target.name));
                Continuation::Again(Work::RemoveTarget { link, held, is_synced: true })
            }
            Work::Open { file, path, .. } => Continuation::Done(self.opened(
                disk,
                file,
                take_descriptor(result),
                lane_of_path(path.as_bytes()),
            )),
            Work::Read { fd, buf, len, got } => {
                let step = result.unsigned_abs() as usize;
                let got = got + step;
                if got == len {
                    Continuation::Done(Ok(Done::Buffer(buf)))
                } else if step == 0 || !got.is_multiple_of(SECTOR_BYTES) {
                    // Direct I/O transfers whole sectors: a read that ends within one has reached the end of the file.
                    Continuation::Done(Err(Cause::Short { expected: len, got }))
                } else {
                    Continuation::Again(Work::Read { fd, buf, len, got })
                }
            }
            Work::Write { fd, buf, len, written, is_durable } => {
                let step = result.unsigned_abs() as usize;
                let written = written + step;
                if written == len {
                    Continuation::Done(Ok(Done::Buffer(buf)))
                } else if step == 0 || !written.is_multiple_of(SECTOR_BYTES) {
                    Continuation::Done(Err(Cause::Short { expected: len, got: written }))
                } else {
                    // Only the write of the rest reports the cause, such as a full disk.
                    Continuation::Again(Work::Write { fd, buf, len, written, is_durable })
                }
            }
            Work::Remove { held: Some(held), .. } | Work::RemoveTarget { held: Some(held), .. } => {
                self.trash.as_ref().expect("it holds the file").put(held);
                Continuation::Done(Ok(Done::Nothing))
            }
            _ => Continuation::Done(Ok(Done::Nothing)),
        }
    }

    fn opened(&mut self, disk: &Disk, file: FileId, fd: OwnedFd, lane: Lane) -> Result<Done, Cause> {
        let stat = os(fs::fstat(&fd))?;
        // Else each read looks whether to note its time. Only the owner of a file may say so.
        let _ = fs::fcntl_getfl(&fd).and_then(|flags| fs::fcntl_setfl(&fd, flags | OFlags::NOATIME));
        if let Some(bytes) = sector_bytes(&fd) {
            disk.set_sector_bytes(file, bytes);
        }
        let index = file.0 as usize;
        if self.files.len() <= index {
            self.files.resize_with(index + 1, || None);
        }
        self.files[index] = Some(Rc::new(OpenFile { fd, lane }));
        Ok(Done::Opened { bytes: u64::try_from(stat.st_size).unwrap_or(0) })
    }

    fn file(&self, file: FileId) -> Result<&Rc<OpenFile>, Cause> {
        self.files.get(file.0 as usize).and_then(Option::as_ref).ok_or(Cause::Os(libc::EBADF))
    }

    fn fd(&self, file: FileId) -> Result<RawFd, Cause> {
        Ok(self.file(file)?.fd.as_raw_fd())
    }

    fn take(&mut self, file: FileId) -> Result<Rc<OpenFile>, Cause> {
        self.files.get_mut(file.0 as usize).and_then(Option::take).ok_or(Cause::Os(libc::EBADF))
    }

    fn open_dir(&self, dir: &str) -> Result<OwnedFd, Cause> {
        let dir = if dir.is_empty() { "." } else { dir };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        os(fs::openat(&self.root, dir, flags, Mode::empty()))
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, Cause> {
        let mut names = Vec::new();
        for entry in os(fs::Dir::new(self.open_dir(dir)?))? {
            let name = os(entry)?.file_name().to_string_lossy().into_owned();
            if name != "." && name != ".." {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }
}

enum Prepared {
    /// To be submitted: with this call, or with that of its first step.
    Fly(Work, Option<FileCall>),
    Done(Done),
}

impl Prepared {
    const fn step(work: Work) -> Self {
        Self::Fly(work, None)
    }
}

fn place_of(op: &DiskOp) -> (OperationSubject, Option<u64>) {
    match op {
        DiskOp::Open { path, .. } | DiskOp::Remove { path } | DiskOp::MakeDir { path } => {
            (OperationSubject::Path(path.clone()), None)
        }
        DiskOp::Read { file, offset, .. } | DiskOp::Write { file, offset, .. } => {
            (OperationSubject::File(*file), Some(*offset))
        }
        DiskOp::Close { file } | DiskOp::Sync { file } | DiskOp::Preallocate { file, .. } => {
            (OperationSubject::File(*file), None)
        }
        DiskOp::Rename { from, .. } | DiskOp::Link { from, .. } => {
            (OperationSubject::Path(from.clone()), None)
        }
        DiskOp::List { dir } | DiskOp::SyncDir { dir } => (OperationSubject::Path(dir.clone()), None),
        DiskOp::FreeSpace => (OperationSubject::Path(String::from(".")), None),
    }
}

fn is_in_memory(file: &OwnedFd) -> bool {
    fs::fstatfs(file).is_ok_and(|stat| stat.f_type == libc::TMPFS_MAGIC)
}

fn lane_of_path(path: &[u8]) -> Lane {
    if path.starts_with(LOG_PREFIX.as_bytes()) { Lane::Log } else { Lane::Other }
}

const fn open_flags(access: Access) -> i32 {
    libc::O_CLOEXEC
        | match access {
            Access::Read => libc::O_RDONLY,
            Access::ReadWrite => libc::O_RDWR,
            Access::CreateNew => libc::O_RDWR | libc::O_CREAT | libc::O_EXCL,
        }
}

/// The unit of direct I/O on a file, if its file system tells it.
fn sector_bytes(file: &OwnedFd) -> Option<usize> {
    let wanted = fs::StatxFlags::DIOALIGN;
    let stat = fs::statx(file, c"", fs::AtFlags::EMPTY_PATH, wanted).ok()?;
    let is_told = stat.stx_mask & wanted.bits() != 0;
    // A read that comes in parts goes on in the midst of its buffer.
    is_told.then_some(stat.stx_dio_offset_align.max(stat.stx_dio_mem_align) as usize)
}

fn c_path(path: String) -> Result<CString, Cause> {
    CString::new(path).map_err(|_| Cause::Os(libc::EINVAL))
}

fn os<T>(result: rustix::io::Result<T>) -> Result<T, Cause> {
    result.map_err(|errno| Cause::from_errno(errno.raw_os_error()))
}

#[cfg(test)]
pub(super) mod tests;
