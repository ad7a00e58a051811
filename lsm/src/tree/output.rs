//! Writing new tables and blob files. An output that fails is abandoned whole: its files are removed, and a retry uses new
//! numbers.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use pinion_io::disk::{Access, AlignedBuf, DiskError, DiskOp, Done, FileId, OpFuture};

use super::author::Author;
use super::written::Written;
use crate::blob::{BlobBuilder, REF_BYTES};
use crate::buffers;
use crate::cell::{Cell, Stored};
use crate::compact::Cuts;
use crate::format::{Origin, blob_path, table_path};
use crate::ids::Timestamp;
use crate::options::Options;
use crate::table::block::RowSet;
use crate::table::{TableBuilder, TableOptions};
use crate::warming::Kept;
use crate::write_pacing::PIECE_BYTES;

/// Bytes written at once.
const WRITE_BYTES: usize = 256 << 10;

/// Tables that a job is writing, and blob files for their large values.
pub(super) struct Output<'a> {
    author: Author<'a>,
    /// Whether they are of a last level that is large.
    is_last: bool,
    cuts: Cuts,
    kept: Kept,
    /// Whether readers used what is added next.
    pub was_read: bool,
    /// Whether they walked through the block that it comes from.
    pub is_among_hot: bool,
    block: Interest,
    /// Keys at which a table ends too, in order; those that lie behind the last row.
    guards: VecDeque<Bytes>,
    table: Option<(Writer<'a>, TableBuilder)>,
    blobs: Option<(Writer<'a>, BlobBuilder)>,
    done: Written,
}

/// What readers did with the rows of the block that is being built.
#[derive(Default)]
struct Interest {
    rows: usize,
    read: RowSet,
    /// Of rows that only stood in a hot block the last one decides: they may come to lie in many.
    is_among_hot: bool,
}

impl Interest {
    const fn add(&mut self, was_read: bool, is_among_hot: bool) {
        let read = if was_read { self.read.with(self.rows) } else { self.read };
        *self = Self { rows: self.rows + 1, read, is_among_hot };
    }

    /// The rows that were read by key, if the block is hot.
    fn take_if_hot(&mut self) -> Option<RowSet> {
        let Self { read, is_among_hot, .. } = std::mem::take(self);
        (is_among_hot || read != RowSet::NONE).then_some(read)
    }
}

/// A file that is being written.
struct Writer<'a> {
    author: Author<'a>,
    path: String,
    file: FileId,
    /// The last write, which goes on while more rows come.
    writing: Option<OpFuture>,
    written: u64,
}

impl<'a> Output<'a> {
    /// No table will hold keys on both sides of one of the `guards`, which rise.
    pub fn new(author: Author<'a>, is_last: bool, cuts: Cuts, guards: VecDeque<Bytes>) -> Self {
        Self {
            author,
            is_last,
            cuts,
            kept: Kept::default(),
            was_read: false,
            is_among_hot: false,
            block: Interest::default(),
            guards,
            table: None,
            blobs: None,
            done: Written::default(),
        }
    }

    /// Adds a row, in the order of a table. A large value goes to a blob file.
    pub async fn add(&mut self, key: &[u8], at: Timestamp, cell: Stored<'_>) -> Result<(), DiskError> {
        let blob;
        let cell = match cell {
            Stored::Here(Cell::Inline(value)) if value.len() >= self.author.engine.options.blob_bytes_min => {
                blob = self.add_blob(value).await?;
                Stored::Blob(&blob)
            }
            _ => cell,
        };
        // A guard is passed once, between two keys.
        let is_apart = self.passes_guard(key);
        if let Some((_, builder)) = &self.table
            && (self.cuts.is_end(builder.file_bytes(), key) || is_apart)
            && !builder.ends_with(key)
        {
            self.end_table().await?;
        }
        if self.table.is_none() {
            self.begin_table().await?;
        }
        let (writer, builder) = self.table.as_mut().expect("just opened");
        builder.add(key, at, cell);
        if let Some(ended) = builder.take_ended()
            && let Some(found) = self.block.take_if_hot()
        {
            self.kept.keep(ended, found, &self.author.engine.cache);
        }
        let is_live = !cell.is_tombstone();
        self.block.add(is_live && self.was_read, is_live && self.is_among_hot);
        if builder.ready_bytes() >= WRITE_BYTES {
            writer.write(WRITE_BYTES, |into| builder.take(into)).await?;
        }
        Ok(())
    }

    /// Readers used an older version of this key, which is not added.
    pub fn note_read(&mut self, key: &[u8]) {
        if self.table.as_ref().is_some_and(|(_, builder)| builder.ends_with(key)) {
            self.block.read = self.block.read.with(self.block.rows - 1);
        }
    }

    async fn begin_table(&mut self) -> Result<(), DiskError> {
        let Author { engine, progress, .. } = self.author;
        let origin = Origin { tree: progress.tree, number: progress.take_number() };
        let writer = Writer::create(self.author, table_path(origin.tree, origin.number)).await?;
        let options @ &Options { block_bytes, partition_blocks, .. } = &engine.options;
        let (compression, filter_bits) = if self.is_last {
            (options.compression_last, options.filter_bits_last)
        } else {
            (options.compression, options.filter_bits)
        };
        let options = TableOptions { block_bytes, partition_blocks, compression, filter_bits };
        self.table = Some((writer, TableBuilder::new(origin, options, engine.keys.new_file_key())));
        Ok(())
    }

    /// Whether a guard lies behind the rows so far, and not behind `key`.
    fn passes_guard(&mut self, key: &[u8]) -> bool {
        let mut passed = false;
        while self.guards.pop_front_if(|guard| **guard <= *key).is_some() {
            passed = true;
        }
        passed
    }

    async fn add_blob(&mut self, value: &[u8]) -> Result<[u8; REF_BYTES], DiskError> {
        let is_full =
            |builder: &BlobBuilder| builder.file_bytes() >= self.author.engine.options.blob_file_bytes;
        if self.blobs.as_ref().is_some_and(|(_, builder)| is_full(builder)) {
            self.end_blobs().await?;
        }
        if self.blobs.is_none() {
            let number = self.author.progress.take_number();
            let writer = Writer::create(self.author, blob_path(self.author.progress.tree, number)).await?;
            // Who reads a value waits for it to be unpacked, whatever the level of its table is.
            let (engine, tree) = (self.author.engine, self.author.progress.tree);
            let builder =
                BlobBuilder::new(tree, number, engine.options.compression, engine.keys.new_file_key());
            self.blobs = Some((writer, builder));
        }
        let (writer, builder) = self.blobs.as_mut().expect("just opened");
        let blob = builder.add(value);
        while builder.ready_bytes() >= WRITE_BYTES {
            writer.write(WRITE_BYTES, |into| builder.take(into)).await?;
        }
        Ok(blob.encode())
    }

    /// Ends the last files and syncs them. Their names are not [durable](Written::named) yet.
    pub async fn finish(&mut self) -> Result<(), DiskError> {
        self.end_blobs().await?;
        self.end_table().await
    }

    /// What was written, if the `result` of adding and finishing is good; else all of it is removed.
    pub async fn conclude<E>(self, result: Result<(), E>) -> Result<Written, E> {
        let Err(error) = result else {
            assert!(self.table.is_none() && self.blobs.is_none(), "finished");
            return Ok(self.done);
        };
        let disk = &self.author.engine.disk;
        let (table, blobs) = (self.table.map(|(writer, _)| writer), self.blobs.map(|(writer, _)| writer));
        for mut writer in table.into_iter().chain(blobs) {
            // A write must not outlive its file; how it ends does not matter any more.
            let _ = writer.last_written().await;
            drop(disk.start(DiskOp::Close { file: writer.file }));
            drop(disk.start(DiskOp::Remove { path: writer.path }));
        }
        self.done.close(disk).remove(disk, self.author.progress.tree);
        Err(error)
    }

    async fn end_table(&mut self) -> Result<(), DiskError> {
        let Some((writer, builder)) = &mut self.table else { return Ok(()) };
        let info = builder.finish();
        let last = builder.take_ended().expect("a table ends with a block");
        if let Some(found) = self.block.take_if_hot() {
            self.kept.keep(last, found, &self.author.engine.cache);
        }
        while builder.ready_bytes() > 0 {
            let len = builder.ready_bytes().min(WRITE_BYTES);
            writer.write(len, |into| builder.take(into)).await?;
        }
        writer.last_written().await?;
        assert_eq!(writer.written, info.bytes);
        self.author.engine.disk.sync(writer.file).await?;
        self.done.tables.push((info, writer.file));
        self.done.kept.push(std::mem::take(&mut self.kept));
        self.table = None;
        Ok(())
    }

    async fn end_blobs(&mut self) -> Result<(), DiskError> {
        let Some((writer, builder)) = &mut self.blobs else { return Ok(()) };
        let info = builder.finish();
        while builder.ready_bytes() > 0 {
            let len = builder.ready_bytes().min(WRITE_BYTES);
            writer.write(len, |into| builder.take(into)).await?;
        }
        writer.last_written().await?;
        assert_eq!(writer.written, info.file_bytes());
        if !pinion_io::planted::is("blobs-not-synced") {
            self.author.engine.disk.sync(writer.file).await?;
        }
        self.done.blobs.push((info, writer.file));
        self.blobs = None;
        Ok(())
    }
}

impl<'a> Writer<'a> {
    async fn create(author: Author<'a>, path: String) -> Result<Self, DiskError> {
        let (file, _) = author.engine.disk.open(&path, Access::CreateNew).await?;
        Ok(Self { author, path, file, writing: None, written: 0 })
    }

    /// Writes the next `len` bytes, which `take` supplies, once it has the I/O tokens. Under
    /// [write pacing](crate::write_pacing) it writes and syncs piece by piece. Otherwise the write
    /// proceeds while the caller adds more rows.
    async fn write(&mut self, mut len: usize, mut take: impl FnMut(&mut [u8])) -> Result<(), DiskError> {
        let engine = self.author.engine;
        self.author.take_tokens(len).await;
        while len >= PIECE_BYTES && self.author.take_paced_turn().await {
            let begun = engine.timer.now();
            self.start(PIECE_BYTES, &mut take).await?;
            self.last_written().await?;
            engine.disk.sync(self.file).await?;
            engine.member().write_pacing().note_piece(begun, engine.timer.now());
            len -= PIECE_BYTES;
        }
        if len > 0 { self.start(len, take).await } else { Ok(()) }
    }

    /// Starts a write, once the one before has ended.
    async fn start(&mut self, len: usize, take: impl FnOnce(&mut [u8])) -> Result<(), DiskError> {
        let spare = self.last_written().await?.filter(|buf| buf.capacity() >= len);
        let mut buf = spare.unwrap_or_else(|| buffers::long(len));
        take(&mut buf[..len]);
        self.author.progress.written_bytes.fetch_add(len as u64, Ordering::Relaxed);
        let (file, offset) = (self.file, self.written);
        self.writing =
            Some(self.author.engine.disk.start(DiskOp::Write { file, offset, buf, len, durable: false }));
        self.written += len as u64;
        Ok(())
    }

    /// Waits for the last write, if there is one under way, and gives its buffer back.
    async fn last_written(&mut self) -> Result<Option<AlignedBuf>, DiskError> {
        match self.writing.take() {
            Some(writing) => writing.await.map(Done::into_buffer).map(Some),
            None => Ok(None),
        }
    }
}
