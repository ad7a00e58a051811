//! Reading tables: from the cache without waiting, or through it from the disk.

use std::cell::{Cell as StdCell, OnceCell, Ref};
use std::ops::Range;
use std::rc::Rc;

use pinion_io::disk::{BLOCK_BYTES, Disk, DiskOp, FileId};
use pinion_io::task::yield_now;

use super::block::{Block, Found, RowSet, compare};
use super::damage::Quarantine;
use super::envelope::{self, ENVELOPE_BYTES, EnvelopeAddress, Kind};
use super::filter::Filter;
use super::footer::{FOOTER_BYTES, Footer};
use super::index::{Handle, Parsing};
use super::partition::{BlockPlace, Directory, Extent, Meta, Partition};
use super::reading::{Bytes, Reading};
use super::{Part, TableInfo};
use crate::blob::{BlobFile, BlobRef, REF_BYTES, Value};
use crate::cache::{Cache, Held};
use crate::cell::{Cell, Stored};
use crate::error::{Flaw, ReadError};
use crate::format::{corruption, table_path};
use crate::ids::{Timestamp, TreeId};
use crate::metrics::{Cached, Reads};
use crate::slab::{Piece, prefetch};

/// A meta that is being read takes about so many times its stored bytes.
const META_TIMES: usize = 4;

/// An open table: the rows of a file, or a part of them.
pub(crate) struct Table {
    pub info: TableInfo,
    /// The blob files that rows refer to, in the order of its shares.
    pub blobs: Vec<Rc<BlobFile>>,
    pub(super) file: Rc<TableFile>,
}

/// An open file of rows, with what is cached of it. It stays open, and stays on the disk, as long as anyone holds one of its
/// tables.
pub(crate) struct TableFile {
    /// The tree that has it; it may have been made for another one.
    pub tree: TreeId,
    path: String,
    id: FileId,
    disk: Disk,
    pub(super) cache: Cache,
    /// There from the first use on.
    pub(super) directory: OnceCell<Directory>,
    /// No table of the tree needs the file any more: it goes with its last holder.
    obsolete: StdCell<bool>,
    /// A reader has found one of its blocks cached.
    was_hit: StdCell<bool>,
    pub(super) quarantine: Quarantine,
    pub(super) reads: Rc<Reads>,
}

/// The answer of a table without waiting.
pub(crate) enum Look<R> {
    Found(R),
    Absent,
    /// The disk is needed: for this block, if the search has come that far.
    Wait(Option<MissingBlock>),
}

/// A block that is not cached, with which a point read goes on.
pub(crate) struct MissingBlock {
    meta: Rc<Meta>,
    number: usize,
}

impl Table {
    /// A table of `tree` whose file is open as `id`; `blobs` are the files that its shares name, in their order.
    pub fn new(
        tree: TreeId,
        info: TableInfo,
        blobs: Vec<Rc<BlobFile>>,
        id: FileId,
        disk: Disk,
        cache: Cache,
        reads: Rc<Reads>,
    ) -> Rc<Self> {
        let file = TableFile {
            tree,
            path: table_path(tree, info.file),
            id,
            disk,
            cache,
            directory: OnceCell::new(),
            obsolete: StdCell::new(false),
            was_hit: StdCell::new(false),
            quarantine: Quarantine::default(),
            reads,
        };
        Self::of_file(info, blobs, Rc::new(file))
    }

    /// Another table of the same file.
    pub fn sibling(&self, info: TableInfo) -> Rc<Self> {
        assert_eq!((info.file, info.origin), (self.info.file, self.info.origin));
        assert_eq!(info.blobs, self.info.blobs);
        Self::of_file(info, self.blobs.clone(), self.file.clone())
    }

    fn of_file(info: TableInfo, blobs: Vec<Rc<BlobFile>>, file: Rc<TableFile>) -> Rc<Self> {
        assert!(info.blobs.iter().map(|share| share.file).eq(blobs.iter().map(|file| file.info.number)));
        blobs.iter().for_each(|file| file.hold_keys(&info.min, &info.max));
        Rc::new(Self { info, blobs, file })
    }

    /// Lets the file go with the last holder of one of its tables. Other tables may need its blob files.
    pub fn retire_file(&self) {
        self.file.obsolete.set(true);
    }

    /// Keeps the file on the disk after all, and those with its values, because an edit is about to name them.
    pub fn keep_files(&self) {
        self.file.obsolete.set(false);
        self.blobs.iter().for_each(|file| file.keep());
    }

    pub fn path(&self) -> &str {
        &self.file.path
    }

    /// The partitions that may hold rows of the table.
    pub async fn partitions(&self) -> Result<Range<usize>, ReadError> {
        let directory = self.directory().await?;
        Ok(directory.seek(&self.info.min)..directory.seek(&self.info.max) + 1)
    }

    /// The blocks of one of them that may hold rows of the table; of those at the ends of a part it may be none.
    pub fn blocks(&self, meta: &Meta) -> Range<usize> {
        match self.info.part {
            None => 0..meta.index.len(),
            Some(_) => {
                meta.index.blocks(self.within(meta, &self.info.min), self.within(meta, &self.info.max))
            }
        }
    }

    /// The first block that does not end before `key`, which lies within the first and the last key of the file.
    pub async fn seek(&self, key: &[u8]) -> Result<(Rc<Meta>, usize), ReadError> {
        let meta = self.meta(self.directory().await?.seek(key)).await?;
        let number = meta.index.seek(self.within(&meta, key)).unwrap_or(meta.index.len() - 1);
        Ok((meta, number))
    }

    /// The key nearest to `key` that an index can be asked for.
    fn within<'a>(&'a self, meta: &Meta, key: &'a [u8]) -> &'a [u8] {
        let Extent { min, max, .. } = &self.partition(meta).extent;
        key.clamp(min, max)
    }

    fn partition(&self, meta: &Meta) -> &Rc<Partition> {
        &self.file.partitions()[meta.partition]
    }

    /// The place of the meta that knows of `key`, if the table was used before.
    #[inline]
    pub(super) fn held_meta(&self, key: &[u8]) -> Option<&Held<Meta>> {
        let directory = self.file.directory.get()?;
        Some(&directory.partitions[directory.seek(key)].meta)
    }

    /// Whether the directory is known, and rules `key` out.
    fn is_between_partitions(&self, key: &[u8]) -> bool {
        self.file
            .directory
            .get()
            .is_some_and(|directory| *key < *directory.partitions[directory.seek(key)].extent.min)
    }

    /// The meta of a partition, if there is such a one and it is cached.
    #[inline]
    pub(super) fn peek_meta(&self, partition: usize) -> Option<Ref<'_, Rc<Meta>>> {
        self.file.partitions().get(partition)?.meta.peek()
    }

    /// The rows of a block that belong to the table.
    pub fn rows(&self, block: &Block) -> Range<usize> {
        let TableInfo { min, max, part, .. } = &self.info;
        match part {
            None => 0..block.count(),
            Some(Part { open: true, .. }) => block.lower_bound(min)..block.lower_bound(max),
            Some(Part { open: false, .. }) => block.lower_bound(min)..block.upper_bound(max),
        }
    }

    /// Gives `with` the newest version at or before `at`, if the cache holds the answer.
    #[inline]
    pub fn look<R>(
        &self,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        with: impl FnOnce(Timestamp, Cell<'_>) -> R,
    ) -> Look<R> {
        let Some(meta) = self.held_meta(key).and_then(Held::used) else {
            return if self.is_between_partitions(key) { Look::Absent } else { Look::Wait(None) };
        };
        self.file.reads.hit(Cached::Filter);
        if !meta.filter.may_hold(hash) {
            return Look::Absent;
        }
        self.file.reads.hit(Cached::Index);
        let Some(first) = meta.index.seek(key) else { return Look::Absent };
        for number in first..meta.index.len() {
            let Some(block) = meta.blocks[number].used() else {
                // `get_from` needs both next.
                meta.index.prefetch_handle(number);
                prefetch(Rc::as_ptr(self.partition(&meta)).cast());
                return Look::Wait(Some(MissingBlock { meta: meta.clone(), number }));
            };
            self.file.note_hit();
            match block.find(key, hash, at) {
                Found::Row(row) => {
                    let row = block.found_row(row);
                    return match row.cell {
                        Stored::Here(cell) => Look::Found(with(row.at, cell)),
                        Stored::Blob(blob) => self.look_blob(blob, row.at, with),
                    };
                }
                Found::Nothing => return Look::Absent,
                Found::GoOn => {}
            }
        }
        Look::Absent
    }

    #[cold]
    fn look_blob<R>(
        &self,
        blob: &[u8; REF_BYTES],
        at: Timestamp,
        with: impl FnOnce(Timestamp, Cell<'_>) -> R,
    ) -> Look<R> {
        let blob = BlobRef::decode(blob);
        let value = self.blob_file(blob).ok().and_then(|file| file.look(blob));
        value.map_or(Look::Wait(None), |value| Look::Found(with(at, Cell::Inline(&value))))
    }

    /// The value that a row of this table refers to.
    async fn value(&self, blob: &[u8; REF_BYTES]) -> Result<Rc<Value>, ReadError> {
        let blob = BlobRef::decode(blob);
        self.blob_file(blob)?.read(blob).await
    }

    /// The file to which a row of this table refers.
    pub fn blob_file(&self, blob: BlobRef) -> Result<&Rc<BlobFile>, ReadError> {
        let place = self.info.blobs.binary_search_by_key(&blob.file, |share| share.name);
        let missing = |_| corruption(&self.file.path, 0, Flaw::Blob, 0u64, blob.file.0).into();
        Ok(&self.blobs[self.noting(0, place.map_err(missing))?])
    }

    /// Asks for the line of the filter that [`Table::look`] will test.
    #[inline]
    pub fn prefetch_filter(&self, key: &[u8], hash: u64) {
        if let Some(meta) = self.held_meta(key).and_then(Held::peek) {
            meta.filter.prefetch(hash);
        }
    }

    /// The block in which [`Table::look`] will search, if it may find something; its place is asked for.
    #[inline]
    pub fn prefetch_place(&self, key: &[u8], hash: u64) -> Option<BlockPlace> {
        let meta = self.held_meta(key)?.peek()?;
        if !meta.filter.may_hold(hash) {
            return None;
        }
        let number = meta.index.seek(key)?;
        prefetch(std::ptr::from_ref(&meta.blocks[number]).cast());
        Some(BlockPlace { partition: meta.partition, number })
    }

    /// Asks for the tags of a block, if it is cached.
    #[inline]
    pub fn prefetch_block(&self, BlockPlace { partition, number }: BlockPlace) {
        if let Some(meta) = self.peek_meta(partition)
            && let Some(block) = meta.blocks.get(number)
        {
            block.prefetch();
        }
    }

    /// Asks for the row of a block that `hash` points to, if it is cached.
    #[inline]
    pub fn prefetch_row(&self, BlockPlace { partition, number }: BlockPlace, hash: u64) {
        if let Some(meta) = self.peek_meta(partition)
            && let Some(block) = meta.blocks.get(number).and_then(Held::peek)
        {
            block.prefetch_row(hash);
        }
    }

    /// As [`Table::look`], reading what the cache does not hold.
    pub async fn get<R>(
        self: &Rc<Self>,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        with: impl FnOnce(Timestamp, Cell<'_>) -> R,
    ) -> Result<Option<R>, ReadError> {
        let directory = self.directory().await?;
        let partition = directory.seek(key);
        if compare(key, &directory.partitions[partition].extent.min).is_lt() {
            return Ok(None);
        }
        let meta = self.meta(partition).await?;
        if !meta.filter.may_hold(hash) {
            return Ok(None);
        }
        let Some(number) = meta.index.seek(key) else { return Ok(None) };
        self.get_from(MissingBlock { meta, number }, key, hash, at, with).await
    }

    /// Goes on where [`Table::look`] has stopped.
    pub async fn get_from<R>(
        &self,
        MissingBlock { meta, number: first }: MissingBlock,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        with: impl FnOnce(Timestamp, Cell<'_>) -> R,
    ) -> Result<Option<R>, ReadError> {
        for number in first..meta.index.len() {
            let block = self.block_for(&meta, number, Some(hash)).await?;
            match block.find(key, hash, at) {
                Found::Row(row) => {
                    let row = block.found_row(row);
                    return Ok(Some(match row.cell {
                        Stored::Here(cell) => with(row.at, cell),
                        Stored::Blob(blob) => with(row.at, Cell::Inline(&Box::pin(self.value(blob)).await?)),
                    }));
                }
                Found::Nothing => return Ok(None),
                Found::GoOn => {}
            }
        }
        Ok(None)
    }

    /// The partitions of the file.
    pub(super) async fn directory(&self) -> Result<&Directory, ReadError> {
        if let Some(directory) = self.file.directory.get() {
            return Ok(directory);
        }
        // Once in the life of a table: it shall not make the future of every read larger.
        Box::pin(self.first_directory()).await
    }

    async fn first_directory(&self) -> Result<&Directory, ReadError> {
        let _held = self.file.cache.reads().enter(FOOTER_BYTES).await;
        match self.file.directory.get() {
            Some(directory) => Ok(directory),
            None => self.noting(self.footer_at(), self.load_directory().await),
        }
    }

    /// Index and filter of a partition.
    pub async fn meta(&self, number: usize) -> Result<Rc<Meta>, ReadError> {
        let partition = &self.directory().await?.partitions[number];
        if let Some(meta) = partition.meta.used() {
            return Ok(meta.clone());
        }
        self.file.cache.note_fetch(partition.extent.meta_bytes() as u64);
        [Cached::Filter, Cached::Index].into_iter().for_each(|part| self.file.reads.miss(part));
        Box::pin(self.cached_meta(number)).await
    }

    /// The meta that others use, or a fresh one without a place in the cache: for scans that must not push out what is hot. They may
    /// have begun to read it `ahead`.
    pub async fn meta_uncached(&self, number: usize, ahead: Option<Reading>) -> Result<Rc<Meta>, ReadError> {
        let Partition { extent, used_meta, .. } = &*self.directory().await?.partitions[number];
        let known = || used_meta.borrow().upgrade();
        if let Some(meta) = known() {
            return Ok(meta);
        }
        let _held = self.file.cache.reads().enter(META_TIMES * extent.meta_bytes()).await;
        // Whoever was let in before may have brought it.
        if let Some(meta) = known() {
            return Ok(meta);
        }
        let meta = self.noting(extent.filter.offset, self.load_meta(number, extent, ahead).await)?;
        let meta = known().unwrap_or_else(|| Rc::new(meta));
        *used_meta.borrow_mut() = Rc::downgrade(&meta);
        Ok(meta)
    }

    /// A data block.
    pub async fn block(self: &Rc<Self>, meta: &Rc<Meta>, number: usize) -> Result<Rc<Block>, ReadError> {
        self.block_for(meta, number, None).await
    }

    /// For a `point` read with this hash, one that the cache does not want is only [skimmed](Block::skim).
    async fn block_for(
        &self,
        meta: &Rc<Meta>,
        number: usize,
        point: Option<u64>,
    ) -> Result<Rc<Block>, ReadError> {
        if let Some(block) = meta.blocks[number].used() {
            self.file.note_hit();
            return Ok(block.clone());
        }
        let handle = meta.index.handle(number);
        let _held = self.file.cache.reads().enter(handle.bytes as usize).await;
        // Whoever was let in before may have brought it.
        if let Some(block) = meta.blocks[number].used() {
            self.file.note_hit();
            return Ok(block.clone());
        }
        self.file.cache.note_fetch(handle.bytes.into());
        let skimmed = point.filter(|_| self.file.cache.bypass(self.partition(meta), number));
        if skimmed.is_none() {
            self.file.cache.await_block(self.partition(meta), number);
        }
        let bytes = self.read(handle.offset, handle.bytes.into()).await?;
        let Some(hash) = skimmed else { return self.take_block(meta, number, &bytes) };
        self.file.reads.miss(Cached::Data);
        let block = self.skim_block(&bytes, handle.offset, hash);
        block.map_or_else(|| self.decode_block(&bytes, handle.offset), Ok).map(Rc::new)
    }

    /// `None`: something makes no sense, and [`Table::decode_block`] is to judge.
    pub(super) fn skim_block(&self, bytes: &[u8], offset: u64, hash: u64) -> Option<Block> {
        let packed = envelope::verify(bytes, Kind::Data, self.place(offset)).ok()?;
        let mut piece = self.file.cache.slab().piece(packed.raw);
        if packed.has_fronts() {
            return Block::skim(piece, packed.raw, hash, |front| packed.unpack(front).ok());
        }
        packed.unpack(&mut piece[..packed.raw]).ok()?;
        Block::skim(piece, packed.raw, hash, |_| Some(()))
    }

    /// Verifies and caches a data block that was read from the disk.
    pub(super) fn take_block(
        &self,
        meta: &Rc<Meta>,
        number: usize,
        bytes: &[u8],
    ) -> Result<Rc<Block>, ReadError> {
        self.file.reads.miss(Cached::Data);
        let block = Rc::new(self.decode_block(bytes, meta.index.handle(number).offset)?);
        self.file.cache.insert_block(self.partition(meta), meta, number, &block, false);
        Ok(block)
    }

    /// The meta, cached without a reader who asked for it.
    pub async fn cached_meta(&self, number: usize) -> Result<Rc<Meta>, ReadError> {
        let meta = self.meta_uncached(number, None).await?;
        Ok(self.file.cache.insert_meta(self.partition(&meta), meta))
    }

    /// Caches a block with hot rows that was just written.
    pub fn cache_block(&self, meta: &Rc<Meta>, number: usize, block: &Rc<Block>) {
        self.file.cache.insert_block(self.partition(meta), meta, number, block, true);
    }

    /// Whether a reader has found a block of its file cached, and some still are.
    pub fn is_warm(&self) -> bool {
        let has_blocks = |partition: &Rc<Partition>| {
            partition.meta.peek().is_some_and(|meta| meta.cached_blocks.get() > 0)
        };
        self.file.was_hit.get() && self.file.partitions().iter().any(has_blocks)
    }

    /// The rows that were found in a block, if it is cached and was used.
    pub fn hot_rows(&self, meta: &Meta, number: usize) -> Option<RowSet> {
        let held = &meta.blocks[number];
        held.peek().filter(|_| self.file.cache.is_hot(held)).map(|block| block.found.get())
    }

    /// Verifies and opens the data block at the front of `bytes`, which lie at `offset`; damage is noted.
    pub fn decode_block(&self, bytes: &[u8], offset: u64) -> Result<Block, ReadError> {
        self.noting(offset, self.open_block(bytes, offset))
    }

    pub(super) fn open_block(&self, bytes: &[u8], offset: u64) -> Result<Block, ReadError> {
        let (piece, len) = self.open_envelope(bytes, offset, Kind::Data)?;
        let broken = |at| corruption(&self.file.path, offset, Flaw::Layout, 0u64, at).into();
        Block::parse(piece, len).map_err(broken)
    }

    /// Where the footer begins, which is where everything else ends.
    pub(super) const fn footer_at(&self) -> u64 {
        self.info.bytes - FOOTER_BYTES as u64
    }

    /// The footer, if it repeats what the manifest says.
    pub(super) async fn footer(&self) -> Result<Footer, ReadError> {
        let footer_at = self.footer_at();
        let bytes = self.read(footer_at, FOOTER_BYTES as u64).await?;
        let footer = Footer::decode(&bytes, &self.file.path, self.info.origin, footer_at)?;
        let TableInfo { rows, tombstones, at_min, at_max, file_hash, .. } = self.info;
        let of_footer = (footer.rows, footer.tombstones, footer.at_min, footer.at_max, footer.file_hash);
        if of_footer != (rows, tombstones, at_min, at_max, file_hash) {
            return Err(
                corruption(&self.file.path, footer_at, Flaw::Identity, file_hash, footer.file_hash).into()
            );
        }
        Ok(footer)
    }

    /// Reads footer and directory, also if they are known.
    pub(super) async fn load_directory(&self) -> Result<&Directory, ReadError> {
        let (footer, keys) = (self.footer().await?, self.info.file_keys());
        let extents = match footer.directory() {
            None => vec![Extent::only(&footer, keys)],
            Some(Handle { offset, bytes }) => {
                let bytes = self.read(offset, bytes.into()).await?;
                let (piece, len) = self.open_envelope(&bytes, offset, Kind::Directory)?;
                let layout = || corruption(&self.file.path, offset, Flaw::Layout, 0u64, 0u64);
                Extent::decode_all(&piece[..len], offset, Some(keys)).ok_or_else(layout)?
            }
        };
        Ok(self.file.directory.get_or_init(|| Directory::new(self.file.tree, self.info.origin, extents)))
    }

    pub(super) fn start_meta(&self, extent: &Extent) -> Result<Reading, ReadError> {
        self.start_read(extent.filter.offset, extent.meta_bytes() as u64)
    }

    /// Reads a meta. That of a large table with one partition is a megabyte: others have their turn between its parts.
    pub(super) async fn load_meta(
        &self,
        partition: usize,
        extent: &Extent,
        ahead: Option<Reading>,
    ) -> Result<Meta, ReadError> {
        let Extent { filter, index, .. } = *extent;
        let bytes = ahead.map_or_else(|| self.start_meta(extent), Ok)?.end().await?;
        let (filter_bytes, index_bytes) = bytes.split_at(filter.bytes as usize);
        let layout = |handle: Handle| corruption(&self.file.path, handle.offset, Flaw::Layout, 0u64, 0u64);
        let (piece, len) = self.open_envelope(filter_bytes, filter.offset, Kind::Filter)?;
        let filter = Filter::parse(piece, len).ok_or_else(|| layout(filter))?;
        yield_now().await;
        let (piece, len) = self.open_envelope(index_bytes, index.offset, Kind::Index)?;
        yield_now().await;
        let mut parsing = Parsing::new(&piece[..len], extent).ok_or_else(|| layout(index))?;
        while parsing.go_on().ok_or_else(|| layout(index))? {
            yield_now().await;
        }
        let index = parsing.finish().ok_or_else(|| layout(index))?;
        let blocks = std::iter::repeat_with(Held::default).take(index.len()).collect();
        Ok(Meta { partition, index, filter, blocks, cached_blocks: StdCell::new(0) })
    }

    /// Notes that the rows of the block at `offset` do not rise.
    pub fn out_of_order(&self, offset: u64) -> ReadError {
        let cause: ReadError = corruption(&self.file.path, offset, Flaw::Order, 0u64, 0u64).into();
        self.note(self.damage(None, offset, cause.clone()));
        cause
    }

    fn place(&self, offset: u64) -> EnvelopeAddress<'_> {
        EnvelopeAddress {
            file: &self.file.path,
            origin: self.info.origin,
            offset,
            key: self.info.key.data_key(),
        }
    }

    fn open_envelope(&self, bytes: &[u8], offset: u64, kind: Kind) -> Result<(Piece, usize), ReadError> {
        let (piece, len, _) = envelope::open(bytes, kind, self.place(offset), self.file.cache.slab())?;
        Ok((piece, len))
    }

    /// Reads any range of the file.
    pub async fn read(&self, offset: u64, len: u64) -> Result<Bytes, ReadError> {
        self.start_read(offset, len)?.end().await
    }

    /// Starts to read any range of the file.
    pub fn start_read(&self, offset: u64, len: u64) -> Result<Reading, ReadError> {
        let end = (offset + len).next_multiple_of(BLOCK_BYTES as u64);
        if end > self.info.bytes {
            return Err(corruption(&self.file.path, offset, Flaw::Length, self.info.bytes, end).into());
        }
        Ok(Reading::start(&self.file.disk, self.file.id, offset, len))
    }
}

impl TableFile {
    /// None before its first use.
    fn partitions(&self) -> &[Rc<Partition>] {
        self.directory.get().map_or(&[], |directory| &directory.partitions)
    }

    /// A data block was cached.
    #[inline]
    fn note_hit(&self) {
        self.was_hit.set(true);
        self.reads.hit(Cached::Data);
    }
}

impl Drop for TableFile {
    fn drop(&mut self) {
        for partition in self.partitions() {
            self.cache.forget(partition);
        }
        drop(self.disk.start(DiskOp::Close { file: self.id }));
        if self.obsolete.get() {
            // When it fails, the next open finds a leftover and removes it.
            drop(self.disk.start(DiskOp::Remove { path: self.path.clone() }));
        }
    }
}

impl std::fmt::Debug for MissingBlock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MissingBlock").field("number", &self.number).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table").field("info", &self.info).finish_non_exhaustive()
    }
}

const _: () = assert!(ENVELOPE_BYTES < BLOCK_BYTES);
