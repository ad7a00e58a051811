//! Reading blobs: each alone, with one read of the disk, or several at a time for a walk.
//!
//! Values are cached like blocks, so that repeated reads of a value do not each go to the disk. A
//! value larger than 1/64 of the budget (`cache::VALUE_PART`) bypasses the cache and evicts
//! nothing.

use std::cell::{Cell as StdCell, RefCell};
use std::rc::Rc;

use pinion_io::disk::{Disk, DiskOp, FileId};
use rustc_hash::FxHashMap;

use super::{BlobInfo, BlobRef};
use crate::cache::{Cache, Held};
use crate::error::{Flaw, ReadError};
use crate::format::{FileNumber, blob_path, corruption};
use crate::ids::TreeId;
use crate::metrics::{Cached, Reads};
use crate::slab::{Piece, Slab};
use crate::table::envelope::{self, EnvelopeAddress, Kind};
use crate::table::{Bytes, Damage, Quarantine, ReadAhead, Reading};

/// An open blob file. It stays open, and stays on the disk, as long as anyone holds it.
pub(crate) struct BlobFile {
    /// The tree that has it; it may have been made for another one.
    pub tree: TreeId,
    pub info: BlobInfo,
    path: String,
    file: FileId,
    disk: Disk,
    cache: Cache,
    /// Cached values, by their offsets.
    pub cached: RefCell<FxHashMap<u64, Held<Value>>>,
    /// No table refers to it any more: the file goes.
    obsolete: StdCell<bool>,
    /// The first and the last key of the tables that refer to it.
    keys: RefCell<(Vec<u8>, Vec<u8>)>,
    quarantine: Quarantine,
    reads: Rc<Reads>,
}

/// A value in memory.
#[derive(Debug)]
pub(crate) struct Value {
    piece: Piece,
    len: usize,
}

impl Value {
    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        self.piece.len()
    }
}

impl std::ops::Deref for Value {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.piece[..self.len]
    }
}

impl BlobRef {
    /// Verifies the envelope of a value, which stands at `place`.
    pub fn open(self, envelope: &[u8], place: EnvelopeAddress<'_>, slab: &Slab) -> Result<Value, ReadError> {
        let (piece, len, _) = envelope::open(envelope, Kind::Blob, place, slab)?;
        if len != self.value_bytes as usize {
            return Err(corruption(place.file, place.offset, Flaw::Length, self.value_bytes, len).into());
        }
        Ok(Value { piece, len })
    }
}

impl BlobFile {
    pub fn new(
        tree: TreeId,
        info: BlobInfo,
        file: FileId,
        disk: Disk,
        cache: Cache,
        reads: Rc<Reads>,
    ) -> Rc<Self> {
        let path = blob_path(tree, info.number);
        let (cached, obsolete, keys) = (RefCell::default(), StdCell::new(false), RefCell::default());
        let quarantine = Quarantine::default();
        Rc::new(Self { tree, info, path, file, disk, cache, cached, obsolete, keys, quarantine, reads })
    }

    /// Lets the file go with the last holder.
    pub fn retire(&self) {
        self.obsolete.set(true);
    }

    /// Keeps the file on the disk after all, because an edit is about to name it.
    pub fn keep(&self) {
        self.obsolete.set(false);
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    /// A value, if it is cached.
    pub fn look(&self, blob: BlobRef) -> Option<Rc<Value>> {
        let cached = self.cached.borrow();
        let value = cached.get(&blob.offset)?.used()?.clone();
        self.reads.hit(Cached::Value);
        Some(value)
    }

    /// A value, from the cache or through it from the disk.
    pub async fn read(self: &Rc<Self>, blob: BlobRef) -> Result<Rc<Value>, ReadError> {
        if let Some(value) = self.look(blob) {
            return Ok(value);
        }
        let _held = self.cache.reads().enter(blob.value_bytes as usize).await;
        // Whoever was let in before may have brought it.
        if let Some(value) = self.look(blob) {
            return Ok(value);
        }
        self.cache.note_fetch(blob.stored_bytes.into());
        Ok(self.take_in(blob, self.load(blob).await?))
    }

    /// The same for a walk: values lie in the order of their keys.
    async fn read_ahead(
        self: &Rc<Self>,
        blob: BlobRef,
        ahead: &mut ReadAhead,
    ) -> Result<Rc<Value>, ReadError> {
        if let Some(value) = self.look(blob) {
            return Ok(value);
        }
        let (file, range) =
            ((self.info.number, self.info.blob_bytes), (blob.offset, blob.stored_bytes as usize));
        match ahead
            .bytes(file, range, &self.cache, async |offset, len| self.read_range(offset, len).await)
            .await
        {
            Some(bytes) => Ok(self.take_in(blob, self.open(blob, Ok(bytes))?)),
            None => self.read(blob).await,
        }
    }

    fn take_in(self: &Rc<Self>, blob: BlobRef, value: Value) -> Rc<Value> {
        self.reads.miss(Cached::Value);
        let value = Rc::new(value);
        self.cache.insert_value(self, blob.offset, &value);
        value
    }

    /// A value, past the cache.
    pub async fn load(&self, blob: BlobRef) -> Result<Value, ReadError> {
        let read = self.read_range(blob.offset, blob.stored_bytes.into()).await;
        self.open(blob, read.as_deref().map_err(Clone::clone))
    }

    /// Verifies what was `read` of a value; damage is noted.
    fn open(&self, blob: BlobRef, read: Result<&[u8], ReadError>) -> Result<Value, ReadError> {
        let opened = read.and_then(|bytes| blob.open(bytes, self.place(blob.offset), self.cache.slab()));
        if let Err(cause @ (ReadError::Corruption(_) | ReadError::Unsupported { .. })) = &opened {
            self.note(blob.offset, blob.stored_bytes.into(), cause.clone());
        }
        opened
    }

    /// Verifies the blob at `offset`, whose envelope is `bytes`.
    pub(super) fn check_blob(&self, offset: u64, bytes: &[u8]) -> Result<(), ReadError> {
        envelope::open(bytes, Kind::Blob, self.place(offset), self.cache.slab()).map(drop)
    }

    fn place(&self, offset: u64) -> EnvelopeAddress<'_> {
        EnvelopeAddress { file: &self.path, origin: self.info.origin, offset, key: self.info.key.data_key() }
    }

    /// Reads any range of the file.
    pub(super) async fn read_range(&self, offset: u64, len: u64) -> Result<Bytes, ReadError> {
        let end = offset.saturating_add(len);
        if end > self.info.file_bytes() {
            return Err(corruption(&self.path, offset, Flaw::Length, self.info.file_bytes(), end).into());
        }
        Reading::start(&self.disk, self.file, offset, len).end().await
    }

    /// Whether values of it are lost: those that are left stay where they are.
    pub fn is_damaged(&self) -> bool {
        self.quarantine.holds()
    }

    /// Its damaged places.
    pub fn damages(&self) -> Vec<Damage> {
        self.quarantine.places()
    }

    /// Remembers a damaged place, and tells of it if it is new.
    pub(super) fn note(&self, offset: u64, bytes: u64, cause: ReadError) {
        let (tree, file, keys) = (self.tree, self.path.clone(), Some(self.keys.borrow().clone()));
        self.quarantine.note(Damage { tree, file, offset, cause, bytes, keys }, &self.reads);
    }

    /// Remembers that bytes are damaged that are no value.
    pub(super) fn note_unused(&self, cause: ReadError) {
        let (tree, file) = (self.tree, self.path.clone());
        self.quarantine.note(Damage { tree, file, offset: 0, cause, bytes: 0, keys: None }, &self.reads);
    }

    /// The bytes of the whole file are what was written.
    pub(super) fn acquit(&self) {
        self.quarantine.acquit();
    }

    /// Rows with keys from `min` to `max` refer to it, among others.
    pub fn hold_keys(&self, min: &[u8], max: &[u8]) {
        let mut keys = self.keys.borrow_mut();
        if keys.1.is_empty() || *min < *keys.0 {
            keys.0 = min.to_vec();
        }
        if *max > *keys.1 {
            keys.1 = max.to_vec();
        }
    }
}

/// What a walk has read ahead of the blob files that it used last.
#[derive(Default)]
pub(crate) struct ValuesAhead {
    is_backward: bool,
    /// The one that was used last comes last.
    files: Vec<(FileNumber, ReadAhead)>,
}

impl ValuesAhead {
    /// So many files at most. Where more take turns, each is forgotten before much is read ahead of it.
    const FILES_MAX: usize = 8;

    pub const fn new(is_backward: bool) -> Self {
        Self { is_backward, files: Vec::new() }
    }

    /// As [`BlobFile::read`].
    pub async fn read(&mut self, file: &Rc<BlobFile>, blob: BlobRef) -> Result<Rc<Value>, ReadError> {
        let mut ahead = match self.files.iter().position(|(number, _)| *number == file.info.number) {
            Some(place) => self.files.remove(place).1,
            None if self.is_backward => ReadAhead::backward(),
            None => ReadAhead::default(),
        };
        let value = file.read_ahead(blob, &mut ahead).await;
        if self.files.len() == Self::FILES_MAX {
            self.files.remove(0);
        }
        self.files.push((file.info.number, ahead));
        value
    }
}

impl Drop for BlobFile {
    fn drop(&mut self) {
        self.cache.forget_values(self);
        drop(self.disk.start(DiskOp::Close { file: self.file }));
        if self.obsolete.get() {
            // When it fails, the next open finds a leftover and removes it.
            drop(self.disk.start(DiskOp::Remove { path: self.path.clone() }));
        }
    }
}

impl std::fmt::Debug for BlobFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BlobFile").field("info", &self.info).finish_non_exhaustive()
    }
}
