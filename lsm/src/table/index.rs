//! The index of a partition: for every data block its end among the keys, and its place.
//!
//! | part | bytes | |
//! |---|---|---|
//! | blocks | 4 | how many, at least one |
//! | first key | 4 + n | the first key of the partition |
//! | each block | 8, 4, 4 + n | offset, bytes of its envelope, end |
//!
//! The end of a block is not before its last key, and before the first key of the next block, unless that is a version of
//! the same key: the shortest such key is written ([`separator`]), older versions wrote the last key itself. The last
//! block ends with the last key of the partition.

use std::ops::Range;

use super::block::shared;
use super::partition::Extent;
use crate::format::{Put, Take};
use crate::slab::prefetch;

/// Prefixes of a cache line.
const SAMPLE: usize = 8;

/// Blocks that are parsed at once.
const PARSED_AT_ONCE: usize = 4_000;

/// Where a block is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Handle {
    pub offset: u64,
    pub bytes: u32,
}

/// Collects the places of blocks.
#[derive(Default)]
pub(crate) struct IndexBuilder {
    count: u32,
    bytes: Vec<u8>,
}

impl IndexBuilder {
    pub const fn len(&self) -> usize {
        self.count as usize
    }

    /// Begins with the first key of the partition.
    pub fn begin(&mut self, first_key: &[u8]) {
        self.bytes.put_u32(0);
        self.bytes.put_string(first_key);
    }

    pub fn add(&mut self, handle: Handle, end: &[u8]) {
        self.count += 1;
        self.bytes.put_u64(handle.offset);
        self.bytes.put_u32(handle.bytes);
        self.bytes.put_string(end);
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.bytes[..4].copy_from_slice(&self.count.to_le_bytes());
        self.bytes
    }
}

/// The shortest key that is not before `last`, the last key of a block, and before `next`, the first one of the next block.
pub(crate) fn separator<'a>(last: &'a [u8], next: &'a [u8]) -> &'a [u8] {
    let len = shared(last, next) + 1;
    if len < last.len().min(next.len()) { &next[..len] } else { last }
}

/// An index in memory. Searches go through eight bytes of each end, after what all keys of the partition share: first
/// through every [`SAMPLE`]th of them, a small array that stays in the nearest caches, then through one line of them.
#[derive(Debug)]
pub(crate) struct Index {
    prefix_len: usize,
    prefixes: Vec<u64>,
    /// The last prefix of every [`SAMPLE`] of them.
    samples: Vec<u64>,
    /// Where every [`SAMPLE`]th block begins, and the bytes of each: they follow one another.
    offsets: Vec<u64>,
    sizes: Vec<u32>,
    /// The ends of the blocks, one after another, and where each stops.
    keys: Vec<u8>,
    stops: Vec<u32>,
}

impl Index {
    /// Parses the index of the partition at `extent`.
    pub fn parse(bytes: &[u8], extent: &Extent) -> Option<Self> {
        let mut parsing = Parsing::new(bytes, extent)?;
        while parsing.go_on()? {}
        parsing.finish()
    }

    /// The first and the last key that an index names.
    pub fn span(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        let mut take = Take::new(bytes);
        let count = take.u32()?;
        let first = take.string()?;
        let mut last = first;
        for _ in 0..count {
            take.u64()?;
            take.u32()?;
            last = take.string()?;
        }
        Some((first, last))
    }

    pub const fn len(&self) -> usize {
        self.sizes.len()
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        self.keys.capacity()
            + size_of_val(&*self.prefixes)
            + size_of_val(&*self.samples)
            + size_of_val(&*self.offsets)
            + size_of_val(&*self.sizes)
            + size_of_val(&*self.stops)
    }

    pub fn handle(&self, block: usize) -> Handle {
        let sampled = block / SAMPLE;
        let before = self.sizes[sampled * SAMPLE..block].iter().map(|&bytes| u64::from(bytes));
        Handle { offset: self.offsets[sampled] + before.sum::<u64>(), bytes: self.sizes[block] }
    }

    /// Asks for what [`Index::handle`] reads.
    pub fn prefetch_handle(&self, block: usize) {
        prefetch(std::ptr::from_ref(&self.sizes[block]).cast());
        prefetch(std::ptr::from_ref(&self.offsets[block / SAMPLE]).cast());
    }

    /// The block that begins at `offset`.
    pub fn block_at(&self, offset: u64) -> Option<usize> {
        let sampled = self.offsets.partition_point(|&begin| begin <= offset).checked_sub(1)?;
        let blocks = sampled * SAMPLE..((sampled + 1) * SAMPLE).min(self.len());
        blocks.into_iter().find(|&block| self.handle(block).offset == offset)
    }

    /// What the keys of a block lie between: the end of the block before it, if there is one, and its own.
    pub fn keys(&self, block: usize) -> (Option<&[u8]>, &[u8]) {
        (block.checked_sub(1).map(|before| self.key(before)), self.key(block))
    }

    fn key(&self, block: usize) -> &[u8] {
        let start = if block == 0 { 0 } else { self.stops[block - 1] as usize };
        &self.keys[start..self.stops[block] as usize]
    }

    /// Asks for the ends of some blocks, so that the cache misses of a binary search overlap.
    fn prefetch_keys(&self, blocks: Range<usize>) {
        const LINES_MAX: usize = 48;
        let stops = &self.stops[blocks];
        stops
            .iter()
            .step_by(64 / size_of::<u32>())
            .take(LINES_MAX)
            .for_each(|stop| prefetch(std::ptr::from_ref(stop).cast()));
        if let &[first, .., last] = stops
            && (last - first) as usize <= LINES_MAX * 64
        {
            self.keys[first as usize..last as usize].iter().step_by(64).for_each(|byte| prefetch(byte));
        }
    }

    /// The blocks that may hold keys from `min` to `max`, both of which lie within the first and the last key of the partition.
    pub fn blocks(&self, min: &[u8], max: &[u8]) -> Range<usize> {
        let last = self.len() - 1;
        let (first, end) = (self.seek(min).unwrap_or(last), self.seek(max).unwrap_or(last));
        // Older versions of `max` may fill more blocks.
        let more = (end..self.len()).take_while(|&block| self.key(block) == max).count();
        first..(end + more + 1).min(self.len())
    }

    /// The first block whose end is not before `key`: it holds the key, if any block does. For a key outside the first and
    /// the last one of the partition it is any block, or none.
    #[inline]
    pub fn seek(&self, key: &[u8]) -> Option<usize> {
        let wanted = head(key, self.prefix_len);
        let start = self.samples.partition_point(|&prefix| prefix < wanted) * SAMPLE;
        let line = &self.prefixes[start.min(self.len())..(start + SAMPLE).min(self.len())];
        let mut low = start + line.iter().filter(|&&prefix| prefix < wanted).count();
        if self.prefixes.get(low).is_some_and(|&prefix| prefix == wanted) {
            // The samples bound the equal prefixes loosely, but they are in the CPU cache already.
            let lines = self.samples.partition_point(|&prefix| prefix <= wanted) + 1;
            let mut high = (lines * SAMPLE).min(self.len());
            self.prefetch_keys(low..high);
            while low < high {
                let middle = low.midpoint(high);
                if self.key(middle) < key { low = middle + 1 } else { high = middle }
            }
        }
        (low < self.len()).then_some(low)
    }
}

/// An index of which some blocks have been parsed.
pub(crate) struct Parsing<'a> {
    rest: Take<'a>,
    blocks_left: usize,
    index: Index,
    /// Where the next block begins.
    offset: u64,
    extent: &'a Extent,
}

impl<'a> Parsing<'a> {
    /// Begins with `bytes` that tell of the partition at `extent`.
    pub fn new(bytes: &'a [u8], extent: &'a Extent) -> Option<Self> {
        let Extent { min, max, .. } = extent;
        let mut rest = Take::new(bytes);
        let count = rest.u32()? as usize;
        if rest.string()? != min || count == 0 || count > bytes.len() {
            return None;
        }
        let samples = count.div_ceil(SAMPLE);
        let index = Index {
            prefix_len: shared(min, max),
            prefixes: Vec::with_capacity(count),
            samples: Vec::with_capacity(samples),
            offsets: Vec::with_capacity(samples),
            sizes: Vec::with_capacity(count),
            keys: Vec::new(),
            stops: Vec::with_capacity(count),
        };
        Some(Self { rest, blocks_left: count, index, offset: extent.start, extent })
    }

    /// Parses the next blocks; answers whether there are more, or nothing if this is no index.
    pub fn go_on(&mut self) -> Option<bool> {
        let Self { rest, index, .. } = self;
        for _ in 0..self.blocks_left.min(PARSED_AT_ONCE) {
            let block = index.len();
            let handle = Handle { offset: rest.u64()?, bytes: rest.u32()? };
            let key = rest.string()?;
            if handle.offset != self.offset || block > 0 && index.key(block - 1) > key {
                return None;
            }
            self.offset = handle.offset.checked_add(handle.bytes.into())?;
            if block.is_multiple_of(SAMPLE) {
                index.offsets.push(handle.offset);
            }
            index.sizes.push(handle.bytes);
            index.keys.extend_from_slice(key);
            index.stops.push(u32::try_from(index.keys.len()).ok()?);
            index.prefixes.push(head(key, index.prefix_len));
            self.blocks_left -= 1;
            if index.len().is_multiple_of(SAMPLE) || self.blocks_left == 0 {
                index.samples.extend(index.prefixes.last());
            }
        }
        Some(self.blocks_left > 0)
    }

    /// The index, once there are no more blocks, if it fits its partition.
    pub fn finish(self) -> Option<Index> {
        let Self { rest, mut index, offset, extent, .. } = self;
        if offset != extent.filter.offset || !rest.rest.is_empty() {
            return None;
        }
        if *index.key(0) < *extent.min || index.key(index.len() - 1) != extent.max {
            return None;
        }
        index.keys.shrink_to_fit();
        Some(index)
    }
}

/// Eight bytes of a key after `skip`, as a number that orders as they do.
pub(super) fn head(key: &[u8], skip: usize) -> u64 {
    let rest = key.get(skip..).unwrap_or_default();
    if let Some(head) = rest.first_chunk::<8>() {
        return u64::from_be_bytes(*head);
    }
    let mut head = [0; 8];
    head[..rest.len()].copy_from_slice(rest);
    u64::from_be_bytes(head)
}
