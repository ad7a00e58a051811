//! The handle through which a core uses its disk.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use rustc_hash::FxHashMap;

use super::{
    Access, AlignedBuf, BLOCK_BYTES, Cause, DiskError, DiskOp, Done, FileId, OpId, Outcome, SECTOR_BYTES,
    Submission, SyncKind, SyncTimes,
};
use crate::crypto::Keys;

/// A queue of completions for a part that polls (the log), as opposed to one that awaits (a job).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MailboxId(u32);

/// A core's handle to its disk. Clones share one queue; it never leaves its thread.
#[derive(Clone, Default)]
pub struct Disk {
    shared: Rc<RefCell<Shared>>,
    /// What its durable operations are measured by.
    times: Option<Rc<SyncTimes>>,
    /// The directory in which its paths begin; none for the data directory.
    base: Option<Rc<str>>,
}

#[derive(Default)]
struct Shared {
    next_op: u64,
    submissions: VecDeque<Submission>,
    in_flight: FxHashMap<OpId, Waiting>,
    mailboxes: Vec<Mailbox>,
    completed: u64,
    /// A free index holds `None`.
    files: Vec<Option<OpenFile>>,
    /// Files whose close is in flight: nothing may be submitted for them, and their numbers are not free yet.
    closing: BTreeMap<OpId, FileId>,
    /// Durable operations that are measured.
    timed: BTreeMap<OpId, Rc<SyncTimes>>,
    /// The directories of the handles that are asking for free space.
    space_queries: BTreeMap<OpId, Rc<str>>,
    keys: Keys,
    failures: Failures,
}

/// Counts the operations that have failed because of the device or its file system.
#[derive(Clone, Copy, Default)]
pub struct Failures {
    pub no_space: u64,
    pub io_errors: u64,
}

struct OpenFile {
    path: String,
    sector_bytes: usize,
}

#[derive(Default)]
struct Mailbox {
    completions: VecDeque<(OpId, Outcome)>,
    waker: Option<Waker>,
}

enum Waiting {
    /// Awaited by a future that has not been polled yet, or with the waker of its last poll.
    Future(Option<Waker>),
    /// Completed, not yet collected by its future.
    Ready(Outcome),
    /// Its future was dropped: the outcome goes nowhere.
    Abandoned,
    Mailbox(MailboxId),
}

impl Disk {
    /// A handle with nothing in flight.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the keys for this handle and all its clones. Call it before a log or an engine is opened.
    #[must_use]
    pub fn with_keys(self, keys: Keys) -> Self {
        self.shared.borrow_mut().keys = keys;
        self
    }

    /// The keys with which logs and trees on this disk encrypt their data. The disk itself encrypts nothing.
    #[must_use]
    pub fn keys(&self) -> Keys {
        self.shared.borrow().keys.clone()
    }

    /// The same disk, through a handle whose durable operations are measured, as are those of its clones.
    #[must_use]
    pub fn timed(&self, times: &Rc<SyncTimes>) -> Self {
        Self { shared: self.shared.clone(), times: Some(times.clone()), base: self.base.clone() }
    }

    /// The same disk, through a handle whose paths begin in the directory `dir`, as do those of its clones: whoever works on a
    /// data directory can work on one that lies within another. Errors name whole paths.
    ///
    /// # Panics
    /// When `dir` is no path within the data directory.
    #[must_use]
    pub fn within(&self, dir: &str) -> Self {
        let base = Some(self.whole_path(dir)).filter(|base| !base.is_empty());
        Self { base: base.map(Rc::from), ..self.clone() }
    }

    fn whole_path(&self, path: &str) -> String {
        assert_path(path);
        match self.base.as_deref() {
            None => path.to_owned(),
            Some(base) if path.is_empty() => base.to_owned(),
            Some(base) => format!("{base}/{path}"),
        }
    }

    fn submit_for(&self, mut op: DiskOp, waiting: Waiting) -> OpId {
        if self.base.is_some() {
            op.paths_mut().into_iter().flatten().for_each(|path| *path = self.whole_path(path));
        }
        let timed = self.times.as_ref().and_then(|times| Some((times, SyncKind::of(&op)?)));
        let space_query = self.base.as_ref().filter(|_| matches!(op, DiskOp::FreeSpace));
        let mut shared = self.shared.borrow_mut();
        let id = shared.submit(op, waiting);
        if let Some(dir) = space_query {
            shared.space_queries.insert(id, dir.clone());
        }
        if let Some((times, kind)) = timed {
            times.begin(id, kind);
            shared.timed.insert(id, times.clone());
        }
        id
    }

    /// A new, empty mailbox.
    pub fn mailbox(&self) -> MailboxId {
        let mut shared = self.shared.borrow_mut();
        shared.mailboxes.push(Mailbox::default());
        MailboxId(u32::try_from(shared.mailboxes.len() - 1).expect("a handful of mailboxes"))
    }

    /// Submits `op`; its completion goes to `mailbox`.
    pub fn submit(&self, op: DiskOp, mailbox: MailboxId) -> OpId {
        self.submit_for(op, Waiting::Mailbox(mailbox))
    }

    /// Submits `op` at once and returns a future of its outcome.
    ///
    /// # Panics
    /// When `op` breaks an invariant of the [disk interface](super), or uses a file that is not
    /// open.
    pub fn start(&self, op: DiskOp) -> OpFuture {
        let id = self.submit_for(op, Waiting::Future(None));
        OpFuture { disk: self.clone(), id: Some(id) }
    }

    /// The next completion in `mailbox`, oldest first.
    pub fn next_completion(&self, mailbox: MailboxId) -> Option<(OpId, Outcome)> {
        self.shared.borrow_mut().mailboxes[mailbox.0 as usize].completions.pop_front()
    }

    /// Wakes `waker` at the next completion in `mailbox`, in place of the waker before.
    pub fn wake_on_completion(&self, mailbox: MailboxId, waker: &Waker) {
        self.shared.borrow_mut().mailboxes[mailbox.0 as usize].waker = Some(waker.clone());
    }

    /// Takes a free file number for `path`, to be used in a [`DiskOp::Open`].
    pub(crate) fn reserve_file(&self, path: &str) -> FileId {
        let path = self.whole_path(path);
        let mut shared = self.shared.borrow_mut();
        let free = shared.files.iter().position(Option::is_none);
        let index = free.unwrap_or_else(|| {
            shared.files.push(None);
            shared.files.len() - 1
        });
        shared.files[index] = Some(OpenFile { path, sector_bytes: BLOCK_BYTES });
        FileId(u32::try_from(index).expect("file numbers are small"))
    }

    /// The path of an open file; empty when the number is free.
    #[must_use]
    pub fn path_of(&self, file: FileId) -> String {
        self.shared.borrow().file(file).map(|open| open.path.clone()).unwrap_or_default()
    }

    /// The unit of reads of an open file, in bytes: [`BLOCK_BYTES`], or a part of it where the driver knows that the device takes that.
    #[must_use]
    pub fn sector_bytes(&self, file: FileId) -> usize {
        self.shared.borrow().sector_bytes(file)
    }

    /// For drivers, before they complete the opening of `file`: it can be read in units of so many bytes. What is no part of a block is ignored.
    pub fn set_sector_bytes(&self, file: FileId, bytes: usize) {
        if let Some(Some(open)) = self.shared.borrow_mut().files.get_mut(file.0 as usize)
            && BLOCK_BYTES.is_multiple_of(bytes)
        {
            open.sector_bytes = bytes.max(SECTOR_BYTES);
        }
    }

    /// For drivers: the directory that the [`DiskOp::FreeSpace`] `id` is about, which is that of its [handle](Disk::within).
    #[must_use]
    pub fn directory_of_query(&self, id: OpId) -> String {
        self.shared.borrow().space_queries.get(&id).map(ToString::to_string).unwrap_or_default()
    }

    /// For drivers: the next submission, oldest first.
    pub fn next_submission(&self) -> Option<Submission> {
        self.shared.borrow_mut().submissions.pop_front()
    }

    /// For drivers: submissions that wait to be taken.
    #[must_use]
    pub fn submissions_waiting(&self) -> usize {
        self.shared.borrow().submissions.len()
    }

    /// The oldest operation that has not completed.
    #[must_use]
    pub fn oldest_operation(&self) -> Option<OpId> {
        let shared = self.shared.borrow();
        shared
            .in_flight
            .iter()
            .filter(|(_, waiting)| !matches!(waiting, Waiting::Ready(_)))
            .map(|(id, _)| *id)
            .min()
    }

    /// The failures of this handle and its clones so far.
    #[must_use]
    pub fn failures(&self) -> Failures {
        self.shared.borrow().failures
    }

    /// Operations submitted and not completed.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        let shared = self.shared.borrow();
        shared.in_flight.values().filter(|w| !matches!(w, Waiting::Ready(_))).count()
    }

    /// For drivers: delivers the outcome of `id`.
    ///
    /// # Panics
    /// When `id` is not in flight: a driver completed it twice or invented it.
    pub fn complete(&self, id: OpId, outcome: Outcome) {
        self.shared.borrow_mut().completed += 1;
        let waker = self.shared.borrow_mut().complete(id, outcome);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// The number of operations that have completed.
    #[inline]
    #[must_use]
    pub fn completed(&self) -> u64 {
        self.shared.borrow().completed
    }
}

/// Operations to be awaited; [`DiskOp`] says what each does. Lengths and offsets are in bytes, and multiples of [`BLOCK_BYTES`];
/// those of reads, of [`Disk::sector_bytes`]. Each answers the error of the disk if it fails, and panics like [`Disk::start`]. If the future is dropped, the operation
/// finishes unseen: a file that it opens stays open.
impl Disk {
    /// Opens a file; answers its number and its size in bytes.
    pub async fn open(&self, path: &str, access: Access) -> Result<(FileId, u64), DiskError> {
        let file = self.reserve_file(path);
        match self.start(DiskOp::Open { file, path: path.to_owned(), access }).await {
            Ok(Done::Opened { bytes }) => Ok((file, bytes)),
            Ok(other) => unreachable!("open answered {other:?}"),
            Err(error) => {
                self.shared.borrow_mut().files[file.0 as usize] = None;
                Err(error)
            }
        }
    }

    /// Closes a file.
    pub async fn close(&self, file: FileId) -> Result<(), DiskError> {
        self.start(DiskOp::Close { file }).await.map(drop)
    }

    /// Reads `len` bytes at `offset` into the front of `buf` and gives it back.
    pub async fn read(
        &self,
        file: FileId,
        offset: u64,
        buf: AlignedBuf,
        len: usize,
    ) -> Result<AlignedBuf, DiskError> {
        self.start(DiskOp::Read { file, offset, buf, len }).await.map(Done::into_buffer)
    }

    /// Writes the first `len` bytes of `buf` at `offset` and gives the buffer back. If it is `durable`, no sync of the
    /// file is needed.
    pub async fn write(
        &self,
        file: FileId,
        offset: u64,
        buf: AlignedBuf,
        len: usize,
        durable: bool,
    ) -> Result<AlignedBuf, DiskError> {
        self.start(DiskOp::Write { file, offset, buf, len, durable }).await.map(Done::into_buffer)
    }

    /// Makes completed writes of a file durable.
    pub async fn sync(&self, file: FileId) -> Result<(), DiskError> {
        self.start(DiskOp::Sync { file }).await.map(drop)
    }

    /// Makes a file at least `bytes` long, and reserves the space.
    pub async fn preallocate(&self, file: FileId, bytes: u64) -> Result<(), DiskError> {
        self.start(DiskOp::Preallocate { file, bytes }).await.map(drop)
    }

    /// Renames a file or directory; durable once the directories of both names are synced.
    pub async fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.start(DiskOp::Rename { from: from.to_owned(), to: to.to_owned() }).await.map(drop)
    }

    /// Gives a file a second name.
    pub async fn link(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.start(DiskOp::Link { from: from.to_owned(), to: to.to_owned() }).await.map(drop)
    }

    /// Removes a file or an empty directory.
    pub async fn remove(&self, path: &str) -> Result<(), DiskError> {
        self.start(DiskOp::Remove { path: path.to_owned() }).await.map(drop)
    }

    /// Creates a directory.
    pub async fn make_dir(&self, path: &str) -> Result<(), DiskError> {
        self.start(DiskOp::MakeDir { path: path.to_owned() }).await.map(drop)
    }

    /// The names in a directory, sorted.
    pub async fn list(&self, dir: &str) -> Result<Vec<String>, DiskError> {
        match self.start(DiskOp::List { dir: dir.to_owned() }).await? {
            Done::Names(names) => Ok(names),
            other => unreachable!("list answered {other:?}"),
        }
    }

    /// Makes the names in a directory durable.
    pub async fn sync_dir(&self, dir: &str) -> Result<(), DiskError> {
        self.start(DiskOp::SyncDir { dir: dir.to_owned() }).await.map(drop)
    }

    /// The free bytes for tables, or for a log if this handle is [within](Disk::within) its directory.
    pub async fn free_space(&self) -> Result<u64, DiskError> {
        match self.start(DiskOp::FreeSpace).await? {
            Done::Free(bytes) => Ok(bytes),
            other => unreachable!("free space answered {other:?}"),
        }
    }
}

impl Shared {
    fn submit(&mut self, op: DiskOp, waiting: Waiting) -> OpId {
        self.assert_sound(&op);
        let id = OpId(self.next_op);
        self.next_op += 1;
        if let DiskOp::Close { file } = op {
            self.closing.insert(id, file);
        }
        self.in_flight.insert(id, waiting);
        self.submissions.push_back(Submission { id, op });
        id
    }

    fn complete(&mut self, id: OpId, outcome: Outcome) -> Option<Waker> {
        if let Some(file) = self.closing.remove(&id) {
            self.files[file.0 as usize] = None;
        }
        if let Some(times) = self.timed.remove(&id) {
            times.end(id);
        }
        self.space_queries.remove(&id);
        match outcome.as_ref().map_err(|error| error.cause) {
            Err(Cause::NoSpace) => self.failures.no_space += 1,
            // These describe the request, and callers expect them.
            Err(Cause::Os(
                libc::ENOTEMPTY | libc::ENOTDIR | libc::EISDIR | libc::EXDEV | libc::EOPNOTSUPP,
            )) => {}
            Err(Cause::Os(_)) => self.failures.io_errors += 1,
            _ => {}
        }
        let waiting = self.in_flight.remove(&id);
        match waiting.unwrap_or_else(|| panic!("disk operation {id:?} completed but was not in flight")) {
            Waiting::Future(waker) => {
                self.in_flight.insert(id, Waiting::Ready(outcome));
                waker
            }
            Waiting::Mailbox(mailbox) => {
                let mailbox = &mut self.mailboxes[mailbox.0 as usize];
                mailbox.completions.push_back((id, outcome));
                mailbox.waker.take()
            }
            Waiting::Abandoned => None,
            Waiting::Ready(_) => panic!("disk operation {id:?} completed twice"),
        }
    }

    fn assert_sound(&mut self, op: &DiskOp) {
        let unit = if let DiskOp::Read { file, .. } = op { self.sector_bytes(*file) } else { BLOCK_BYTES };
        let aligned = |bytes: u64| bytes.is_multiple_of(unit as u64);
        match op {
            DiskOp::Read { file, offset, buf, len } | DiskOp::Write { file, offset, buf, len, .. } => {
                assert!(*len > 0 && *len <= buf.capacity(), "{len} bytes of a buffer of {}", buf.capacity());
                assert!(aligned(*offset) && aligned(*len as u64), "I/O at {offset}+{len} is not aligned");
                assert!(self.is_open(*file), "I/O on the closed file {file:?}");
            }
            DiskOp::Preallocate { file, bytes } => assert!(aligned(*bytes) && self.is_open(*file)),
            DiskOp::Sync { file } => assert!(self.is_open(*file), "sync of the closed file {file:?}"),
            DiskOp::Close { file } => {
                assert!(self.is_open(*file), "close of the closed file {file:?}");
            }
            DiskOp::Open { path, .. } | DiskOp::Remove { path } | DiskOp::MakeDir { path } => {
                assert_path(path)
            }
            DiskOp::Rename { from, to } | DiskOp::Link { from, to } => {
                assert_path(from);
                assert_path(to);
            }
            DiskOp::List { dir } | DiskOp::SyncDir { dir } => assert_path(dir),
            DiskOp::FreeSpace => {}
        }
    }

    fn file(&self, file: FileId) -> Option<&OpenFile> {
        self.files.get(file.0 as usize)?.as_ref()
    }

    fn sector_bytes(&self, file: FileId) -> usize {
        self.file(file).map_or(BLOCK_BYTES, |open| open.sector_bytes)
    }

    fn is_open(&self, file: FileId) -> bool {
        self.file(file).is_some() && !self.closing.values().any(|&closing| closing == file)
    }
}

fn assert_path(path: &str) {
    assert!(
        !path.starts_with('/') && !path.split('/').any(|part| part == ".."),
        "path {path:?} leaves the directory"
    );
}

/// The outcome of one operation, to be awaited. Dropping it leaves the operation to finish unseen.
#[must_use = "the operation runs, but its outcome is lost"]
pub struct OpFuture {
    disk: Disk,
    id: Option<OpId>,
}

impl Future for OpFuture {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcome> {
        let id = self.id.expect("a finished operation is not polled again");
        let mut shared = self.disk.shared.borrow_mut();
        match shared.in_flight.remove(&id) {
            Some(Waiting::Ready(outcome)) => {
                drop(shared);
                self.id = None;
                Poll::Ready(outcome)
            }
            Some(Waiting::Future(_)) => {
                shared.in_flight.insert(id, Waiting::Future(Some(cx.waker().clone())));
                Poll::Pending
            }
            _ => unreachable!("an awaited operation is in flight until it is collected"),
        }
    }
}

impl Drop for OpFuture {
    fn drop(&mut self) {
        let Some(id) = self.id else { return };
        let mut shared = self.disk.shared.borrow_mut();
        match shared.in_flight.remove(&id) {
            Some(Waiting::Future(_)) => drop(shared.in_flight.insert(id, Waiting::Abandoned)),
            Some(Waiting::Ready(_)) | None => {}
            Some(other) => drop(shared.in_flight.insert(id, other)),
        }
    }
}
