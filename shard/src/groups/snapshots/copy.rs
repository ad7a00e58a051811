//! Copying a snapshot from another replica: a task that writes files, and what it and the turns of the core tell each other.
//!
//! The first two files name all others. Pieces are asked for in the order in which they are written, a few ahead; who asks again is the
//! turn, which knows the time.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use pinion_io::Mono;
use pinion_io::crypto::KeyError;
use pinion_io::disk::{Access, AlignedBuf, Disk, DiskError, FileId};
use pinion_io::task::Signal;
use pinion_lsm::copy::{CopiedFile, contents, directories, hold_keys};
use pinion_lsm::{CheckpointError, Ingestion, KeyRange, OpenError, Tree, remove_all};
use pinion_state::limits::{PIECE_AGAIN_MS, PIECE_TIMEOUT_MS, PIECES_AHEAD};

use crate::consensus::peer::{Piece, Snapshot};

/// Why a snapshot was not copied. Nothing is left of it, and the next offer is as good as the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Abandoned {
    /// Its sender or the disk did not go on.
    Stopped,
    /// Its bytes are not those that its manifest tells. A file of this replica may be what is damaged.
    Damaged,
    /// This node lacks a key of the sender.
    Key(KeyError),
}

impl From<DiskError> for Abandoned {
    fn from(_: DiskError) -> Self {
        Self::Stopped
    }
}

impl From<OpenError> for Abandoned {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Key { error, .. } => Self::Key(error),
            OpenError::Disk(_) => Self::Stopped,
            _ => Self::Damaged,
        }
    }
}

impl From<CheckpointError> for Abandoned {
    fn from(error: CheckpointError) -> Self {
        match error {
            CheckpointError::Unreadable { cause, .. } => cause.into(),
            _ => Self::Stopped,
        }
    }
}

/// What the task wants, and what has come.
pub(super) struct CopyState {
    asked: RefCell<VecDeque<Asked>>,
    stirred: Signal,
    /// When something came that was wanted, or was wanted first.
    heard: Cell<Mono>,
    /// No piece is asked for the first time before.
    paced: Cell<Mono>,
    given_up: Cell<bool>,
    /// The task has ended, and nobody has looked since.
    pub ended: Cell<bool>,
}

struct Asked {
    piece: Piece,
    /// When it was asked for last.
    at: Option<Mono>,
    bytes: Option<Bytes>,
}

impl CopyState {
    pub fn new(now: Mono) -> Self {
        Self {
            asked: RefCell::default(),
            stirred: Signal::default(),
            heard: Cell::new(now),
            paced: Cell::new(now),
            given_up: Cell::new(false),
            ended: Cell::new(false),
        }
    }

    /// Lets the task end at the next piece.
    pub fn give_up(&self) {
        self.given_up.set(true);
        self.stirred.notify();
    }

    /// Takes a piece, if it is wanted still.
    pub fn came(&self, piece: Piece, bytes: Bytes, now: Mono) {
        let mut asked = self.asked.borrow_mut();
        if let Some(wanted) = asked.iter_mut().find(|asked| asked.piece == piece && asked.bytes.is_none()) {
            wanted.bytes = Some(bytes);
            self.heard.set(now);
            self.stirred.notify();
        }
    }

    /// The pieces to ask for now, at this rate if there is one. Gives up when none has come for long.
    pub fn due(&self, now: Mono, bytes_per_second: Option<u64>) -> Vec<Piece> {
        let mut asked = self.asked.borrow_mut();
        let mut missing = asked.iter_mut().filter(|asked| asked.bytes.is_none()).peekable();
        if missing.peek().is_none() {
            // Whoever writes or verifies waits for nobody.
            self.heard.set(now);
        }
        let is_due = |asked: &&mut Asked| now >= self.when(asked);
        let due = missing.filter(is_due).map(|asked| {
            if let (None, Some(rate)) = (asked.at, bytes_per_second) {
                self.paced.set(now.plus_micros(u64::from(asked.piece.bytes) * 1_000_000 / rate));
            }
            asked.at = Some(now);
            asked.piece
        });
        let due = due.collect();
        if now > self.heard.get().plus_millis(PIECE_TIMEOUT_MS) {
            self.give_up();
        }
        due
    }

    /// Whether what was asked for does not come: its sender may have it no longer.
    pub fn is_late(&self, now: Mono) -> bool {
        now > self.heard.get().plus_millis(2 * PIECE_AGAIN_MS)
    }

    pub fn next_deadline(&self, now: Mono) -> Option<Mono> {
        if self.ended.get() {
            return Some(now);
        }
        let asked = self.asked.borrow();
        let missing = asked.iter().filter(|asked| asked.bytes.is_none());
        missing.map(|asked| self.when(asked).max(now)).min()
    }

    /// When a piece that has not come is asked for next.
    fn when(&self, asked: &Asked) -> Mono {
        asked.at.map_or(self.paced.get(), |at| at.plus_millis(PIECE_AGAIN_MS))
    }

    fn ask(&self, piece: Piece) {
        self.asked.borrow_mut().push_back(Asked { piece, at: None, bytes: None });
    }

    /// The next piece, in the order in which they were asked for; none when nothing is.
    async fn next(&self) -> Result<Option<(Piece, Bytes)>, Abandoned> {
        loop {
            if self.given_up.get() {
                return Err(Abandoned::Stopped);
            }
            let next = self.take_next();
            if next.is_some() || self.asked.borrow().is_empty() {
                return Ok(next);
            }
            self.stirred.wait().await;
        }
    }

    fn take_next(&self) -> Option<(Piece, Bytes)> {
        let next = self.asked.borrow_mut().pop_front_if(|asked| asked.bytes.is_some())?;
        Some((next.piece, next.bytes?))
    }
}

/// Copies a snapshot into `dir`, verifies it, and prepares it to take the place of all rows of `tree`. Files that the tree has already
/// are not copied if it `lends` them. Nothing is left in `dir`.
pub(super) async fn take(
    (tree, lends): (Tree, bool),
    disk: Disk,
    dir: String,
    snapshot: Snapshot,
    piece_bytes: u32,
    desk: &CopyState,
) -> Result<Ingestion, Abandoned> {
    remove_all(&disk, &dir).await?;
    let copied = async {
        let copy = Copy { tree: &tree, disk: &disk, dir: &dir, piece_bytes, desk };
        let first = snapshot.manifest.with_current(tree.id()).ok_or(Abandoned::Damaged)?;
        for dir in directories(&dir, tree.id()) {
            disk.make_dir(&dir).await?;
        }
        copy.files(&first, 0..first.len()).await?;
        let (_, files) = contents(&disk, &dir, tree.id()).await?;
        hold_keys(&disk, &dir, tree.id()).await?;
        let lent = if lends { tree.lend(&dir).await? } else { BTreeSet::new() };
        let is_missing = |at: &usize| !lent.contains(&files[*at].path);
        let missing: Vec<usize> = (first.len()..files.len()).filter(is_missing).collect();
        let bytes: u64 = missing.iter().map(|at| files[*at].bytes).sum();
        // An eighth more, so that the log and the tables of others can go on.
        if disk.free_space().await? < bytes + bytes / 8 {
            return Err(Abandoned::Stopped);
        }
        copy.files(&files, missing).await?;
        Ok(tree.ingest(&dir, tree.id(), KeyRange::default()).await?)
    };
    let copied = copied.await;
    // Files that were taken in have names of their own.
    drop(remove_all(&disk, &dir).await);
    copied
}

struct Copy<'a> {
    tree: &'a Tree,
    disk: &'a Disk,
    dir: &'a str,
    piece_bytes: u32,
    desk: &'a CopyState,
}

impl Copy<'_> {
    /// Copies those of the files of the snapshot that are `wanted`, by their places.
    async fn files(
        &self,
        files: &[CopiedFile],
        wanted: impl IntoIterator<Item = usize>,
    ) -> Result<(), Abandoned> {
        let mut open = None;
        let pieces = wanted.into_iter().flat_map(|at| self.cut(files[at].bytes, at));
        let copied = self.pieces(files, pieces, &mut open).await;
        if let Some(file) = open {
            self.disk.close(file).await?;
        }
        copied
    }

    async fn pieces(
        &self,
        files: &[CopiedFile],
        mut pieces: impl Iterator<Item = Piece>,
        open: &mut Option<FileId>,
    ) -> Result<(), Abandoned> {
        pieces.by_ref().take(PIECES_AHEAD).for_each(|piece| self.desk.ask(piece));
        while let Some((piece, bytes)) = self.desk.next().await? {
            pieces.next().into_iter().for_each(|piece| self.desk.ask(piece));
            if piece.offset == 0 {
                if let Some(former) = open.take() {
                    self.disk.close(former).await?;
                }
                let path = format!("{}/{}", self.dir, files[piece.file as usize].path);
                *open = Some(self.disk.open(&path, Access::CreateNew).await?.0);
            }
            let file = open.expect("the first piece of a file comes first");
            self.tree.take_snapshot_tokens(piece.bytes.into()).await;
            let mut buf = AlignedBuf::zeroed(bytes.len());
            buf.copy_from_slice(&bytes);
            self.disk.write(file, piece.offset, buf, bytes.len(), false).await?;
        }
        Ok(())
    }

    fn cut(&self, bytes: u64, file: usize) -> impl Iterator<Item = Piece> + use<> {
        let (file, step) = (u32::try_from(file).expect("a tree has few files"), self.piece_bytes);
        let offsets = (0..bytes).step_by(step as usize);
        offsets.map(move |offset| {
            let left = u32::try_from(bytes - offset).unwrap_or(u32::MAX);
            Piece { file, offset, bytes: left.min(step) }
        })
    }
}
