//! Building a table: rows in order go in, bytes of a file come out.

use std::collections::BTreeMap;

use pinion_io::crypto::FileKey;
use pinion_io::disk::BLOCK_BYTES;
use xxhash_rust::xxh3::Xxh3;

use super::block::{BlockBuilder, compare};
use super::envelope::{Compression, Kind, Scratch, seal};
use super::footer::{FOOTER_BYTES, Footer};
use super::index::{Handle, IndexBuilder, separator};
use super::partition::{BlockPlace, Extent};
use super::{TableInfo, filter};
use crate::blob::{BlobRef, Share};
use crate::cell::Stored;
use crate::format::{FileNumber, Origin};
use crate::hash::hash_of;
use crate::ids::Timestamp;

/// A partition has no more keys than this: its filter is made in one go.
const PARTITION_KEYS: usize = 8_000;

/// It is as long again for each so many bytes of its first or last key, which stay in memory with the directory.
const LONG_KEY_BYTES: usize = 256;

/// A larger index is not compressed: that takes milliseconds in which the core does nothing else.
const INDEX_COMPRESSED_BYTES_MAX: usize = 64 << 10;

/// A table that is being built. Pure: the bytes in `pending` are to be written in their order.
pub(crate) struct TableBuilder {
    origin: Origin,
    key: FileKey,
    options: TableOptions,
    block: BlockBuilder,
    /// Of the open partition: index, hashes of the keys, first key.
    index: IndexBuilder,
    hashes: Vec<u64>,
    min: Vec<u8>,
    /// Those before it.
    extents: Vec<Extent>,
    ended: Option<BlockPlace>,
    /// The last block that ended, and its last key.
    raw: Vec<u8>,
    raw_end: Vec<u8>,
    scratch: Scratch,
    /// Bytes of the file that were not taken yet.
    pending: Vec<u8>,
    /// Bytes of the file that were taken.
    taken: u64,
    file_hash: Xxh3,
    last: Vec<u8>,
    keys: u64,
    rows: u64,
    tombstones: u64,
    at_min: Timestamp,
    at_max: Timestamp,
    /// Bytes of blobs that rows refer to, by their files.
    blobs: BTreeMap<FileNumber, u64>,
}

/// What [`Options`](crate::Options) say for one table.
#[derive(Clone, Copy)]
pub(crate) struct TableOptions {
    pub block_bytes: usize,
    pub partition_blocks: usize,
    pub compression: Compression,
    pub filter_bits: usize,
}

impl TableBuilder {
    pub fn new(origin: Origin, options: TableOptions, key: FileKey) -> Self {
        Self {
            origin,
            key,
            options,
            block: BlockBuilder::default(),
            index: IndexBuilder::default(),
            hashes: Vec::new(),
            extents: Vec::new(),
            ended: None,
            raw: Vec::new(),
            raw_end: Vec::new(),
            scratch: Scratch::default(),
            pending: Vec::new(),
            taken: 0,
            file_hash: Xxh3::new(),
            min: Vec::new(),
            last: Vec::new(),
            keys: 0,
            rows: 0,
            tombstones: 0,
            at_min: Timestamp::MAX,
            at_max: Timestamp::ZERO,
            blobs: BTreeMap::new(),
        }
    }

    /// Adds a row: keys rise, versions of a key fall.
    pub fn add(&mut self, key: &[u8], at: Timestamp, cell: Stored<'_>) {
        let order = compare(key, &self.last);
        assert!(order.is_ge(), "keys of a table rise");
        let is_new = self.rows == 0 || order.is_gt();
        if is_new && self.is_partition_full() {
            self.end_partition();
        } else if !self.block.is_empty() && self.block.may_exceed(self.options.block_bytes, key, cell) {
            self.end_block(Some(key));
        }
        if is_new {
            if self.hashes.is_empty() {
                self.min = key.to_vec();
            }
            self.hashes.push(hash_of(key));
            self.last.clear();
            self.last.extend_from_slice(key);
            self.keys += 1;
        }
        let hash = *self.hashes.last().expect("pushed with the first version of the key");
        self.block.add(key, hash, at, cell);
        self.rows += 1;
        self.tombstones += u64::from(cell.is_tombstone());
        if let Stored::Blob(blob) = cell {
            let BlobRef { file, stored_bytes, .. } = BlobRef::decode(blob);
            *self.blobs.entry(file).or_default() += u64::from(stored_bytes);
        }
        self.at_min = self.at_min.min(at);
        self.at_max = self.at_max.max(at);
    }

    fn is_partition_full(&self) -> bool {
        let times = 1 + self.min.len().max(self.last.len()) / LONG_KEY_BYTES;
        self.index.len() / times >= self.options.partition_blocks || self.hashes.len() >= PARTITION_KEYS
    }

    /// The data block that has ended since the last call, if any, and its bytes. A row ends one at most.
    pub fn take_ended(&mut self) -> Option<(BlockPlace, &[u8])> {
        Some((self.ended.take()?, &self.raw))
    }

    /// Whether `key` is the last key added: its versions must not be parted.
    pub fn ends_with(&self, key: &[u8]) -> bool {
        self.rows > 0 && self.last == key
    }

    /// Bytes of the file so far, without the open block.
    pub fn file_bytes(&self) -> u64 {
        self.taken + self.pending.len() as u64
    }

    /// Bytes to be written: whole blocks of the disk.
    pub const fn ready_bytes(&self) -> usize {
        self.pending.len() / BLOCK_BYTES * BLOCK_BYTES
    }

    /// Moves the front of the pending bytes to `into`.
    pub fn take(&mut self, into: &mut [u8]) {
        into.copy_from_slice(&self.pending[..into.len()]);
        self.pending.drain(..into.len());
        self.taken += into.len() as u64;
    }

    /// Ends the open block, and writes filter and index of its partition.
    fn end_partition(&mut self) {
        self.end_block(None);
        let filter = filter::build(&self.hashes, self.options.filter_bits);
        self.hashes.clear();
        let filter = self.append(&filter, Kind::Filter, Compression::None);
        let index = std::mem::take(&mut self.index).finish();
        let is_large = index.len() > INDEX_COMPRESSED_BYTES_MAX;
        let compression = if is_large { Compression::None } else { self.options.compression };
        let index = self.append(&index, Kind::Index, compression);
        let start = self.extents.last().map_or(0, Extent::end);
        let (min, max) = (std::mem::take(&mut self.min), self.last.clone());
        self.extents.push(Extent { start, filter, index, min, max });
    }

    /// Ends the table; what is pending then are whole blocks.
    pub fn finish(&mut self) -> TableInfo {
        assert!(self.rows > 0, "an empty table is not written");
        self.end_partition();
        let (filter, index) = if let [only] = &*self.extents {
            (only.filter, only.index)
        } else {
            let directory =
                self.append(&Extent::encode_all(&self.extents), Kind::Directory, Compression::None);
            (Handle { bytes: 0, ..directory }, directory)
        };
        let end = self.file_bytes();
        let footer_at = end.next_multiple_of(BLOCK_BYTES as u64);
        let zeros = vec![0; usize::try_from(footer_at - end).expect("less than a block")];
        self.push(&zeros);
        let footer = Footer {
            data_bytes: filter.offset,
            filter,
            index,
            rows: self.rows,
            keys: self.keys,
            tombstones: self.tombstones,
            at_min: self.at_min,
            at_max: self.at_max,
            file_hash: self.file_hash.digest(),
        };
        let encoded = footer.encode(self.origin, footer_at);
        self.pending.extend_from_slice(&encoded);
        TableInfo {
            number: self.origin.number,
            file: self.origin.number,
            origin: self.origin,
            bytes: footer_at + FOOTER_BYTES as u64,
            file_hash: footer.file_hash,
            shadowed: self.rows - self.keys,
            rows: self.rows,
            tombstones: self.tombstones,
            at_min: self.at_min,
            at_max: self.at_max,
            min: self.extents[0].min.clone(),
            max: std::mem::take(&mut self.last),
            part: None,
            key: self.key.clone(),
            blobs: self.blobs.iter().map(|(&file, &bytes)| Share { name: file, file, bytes }).collect(),
        }
    }

    /// Ends a block; `next` is the first key of the next one of its partition.
    fn end_block(&mut self, next: Option<&[u8]>) {
        self.raw_end.clear();
        self.raw_end.extend_from_slice(self.block.last_key());
        let mut raw = std::mem::take(&mut self.raw);
        self.block.finish(&mut raw);
        let handle = self.append(&raw, Kind::Data, self.options.compression);
        self.raw = raw;
        self.ended = Some(BlockPlace { partition: self.extents.len(), number: self.index.len() });
        if self.index.len() == 0 {
            self.index.begin(&self.min);
        }
        self.index.add(handle, next.map_or(&self.raw_end, |next| separator(&self.raw_end, next)));
    }

    fn append(&mut self, raw: &[u8], kind: Kind, compression: Compression) -> Handle {
        let (offset, start) = (self.file_bytes(), self.pending.len());
        seal(
            &mut self.pending,
            &mut self.scratch,
            raw,
            kind,
            compression,
            (self.origin, self.key.data_key()),
            offset,
        );
        self.file_hash.update(&self.pending[start..]);
        let bytes = u32::try_from(self.pending.len() - start).expect("below the limit of a block");
        Handle { offset, bytes }
    }

    fn push(&mut self, bytes: &[u8]) {
        self.file_hash.update(bytes);
        self.pending.extend_from_slice(bytes);
    }
}
