//! Partitions of a table: runs of data blocks with a filter and an index of their own, which are read and cached by themselves. So the
//! first read of a table, and any read beside a small cache, costs some kilobytes however large the table is.
//!
//! All versions of a key lie in one partition. A table of several has a directory of them:
//!
//! | of each partition | bytes |
//! |---|---|
//! | offset of its filter, where its data blocks end | 8 |
//! | bytes of the envelopes of filter and index | 4, 4 |
//! | first key, last key | 4 + n, 4 + n |

use std::cell::{Cell as StdCell, RefCell};
use std::rc::{Rc, Weak};

use super::block::{Block, shared};
use super::filter::Filter;
use super::footer::Footer;
use super::index::{Handle, Index, head};
use crate::cache::Held;
use crate::format::{Origin, Put, Take};
use crate::ids::TreeId;

/// Where a partition lies in its file and among the keys.
#[derive(Clone, Debug)]
pub(crate) struct Extent {
    /// Offset of its first data block.
    pub start: u64,
    pub filter: Handle,
    pub index: Handle,
    pub min: Vec<u8>,
    pub max: Vec<u8>,
}

impl Extent {
    /// That of a table without a directory.
    pub fn only(footer: &Footer, (min, max): (&[u8], &[u8])) -> Self {
        Self { start: 0, filter: footer.filter, index: footer.index, min: min.to_vec(), max: max.to_vec() }
    }

    /// Offset of what follows it.
    pub fn end(&self) -> u64 {
        self.index.offset + u64::from(self.index.bytes)
    }

    /// Bytes of filter and index.
    pub const fn meta_bytes(&self) -> usize {
        self.filter.bytes as usize + self.index.bytes as usize
    }

    /// The directory of these.
    pub fn encode_all(extents: &[Self]) -> Vec<u8> {
        let mut out = Vec::new();
        for extent in extents {
            out.put_u64(extent.filter.offset);
            out.put_u32(extent.filter.bytes);
            out.put_u32(extent.index.bytes);
            out.put_string(&extent.min);
            out.put_string(&extent.max);
        }
        out
    }

    /// What a directory says, if its partitions follow one another up to the offset `end`, and have these first and last `keys`.
    pub fn decode_all(bytes: &[u8], end: u64, keys: Option<(&[u8], &[u8])>) -> Option<Vec<Self>> {
        let (mut take, mut extents) = (Take::new(bytes), Vec::<Self>::new());
        while !take.rest.is_empty() {
            let start = extents.last().map_or(0, Self::end);
            let offset = take.u64().filter(|&offset| start < offset && offset < end)?;
            let filter = Handle { offset, bytes: take.u32().filter(|&bytes| bytes > 0)? };
            let index = Handle { offset: offset + u64::from(filter.bytes), bytes: take.u32()? };
            let (min, max) = (take.string()?.to_vec(), take.string()?.to_vec());
            if min > max || extents.last().is_some_and(|before| before.max >= min) {
                return None;
            }
            extents.push(Self { start, filter, index, min, max });
        }
        let (first, last) = (extents.first()?, extents.last()?);
        (last.end() == end && keys.is_none_or(|keys| keys == (&first.min[..], &last.max[..])))
            .then_some(extents)
    }
}

/// A partition of an open file, with what is cached of it.
pub(crate) struct Partition {
    pub tree: TreeId,
    pub origin: Origin,
    pub extent: Extent,
    /// The meta, while it is cached.
    pub meta: Held<Meta>,
    /// The meta that somebody uses, cached or not: all share one.
    pub used_meta: RefCell<Weak<Meta>>,
}

/// Index and filter of a partition, and those of its blocks that are cached.
pub(crate) struct Meta {
    /// Which of the partitions of its file.
    pub partition: usize,
    pub index: Index,
    pub filter: Filter,
    pub blocks: Vec<Held<Block>>,
    /// Blocks of the partition in the cache: while there are any, the meta stays.
    pub cached_blocks: StdCell<u32>,
}

impl Meta {
    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        self.index.memory_bytes() + self.filter.memory_bytes() + self.blocks.len() * size_of::<Held<Block>>()
    }

    /// The bytes of the envelope of a block.
    pub fn block_range(&self, number: usize) -> (u64, usize) {
        let Handle { offset, bytes } = self.index.handle(number);
        (offset, bytes as usize)
    }
}

/// Which data block of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockPlace {
    pub partition: usize,
    pub number: usize,
}

/// The partitions of an open file, at least one.
pub(crate) struct Directory {
    /// Bytes that all keys of the file begin with.
    prefix_len: usize,
    /// Eight bytes behind these of the last key of each.
    heads: Vec<u64>,
    pub partitions: Vec<Rc<Partition>>,
}

impl Directory {
    pub fn new(tree: TreeId, origin: Origin, extents: Vec<Extent>) -> Self {
        let prefix_len = shared(&extents[0].min, &extents[extents.len() - 1].max);
        let heads = extents.iter().map(|extent| head(&extent.max, prefix_len)).collect();
        let open = |extent| {
            let (meta, used_meta) = Default::default();
            Rc::new(Partition { tree, origin, extent, meta, used_meta })
        };
        Self { prefix_len, heads, partitions: extents.into_iter().map(open).collect() }
    }

    /// The first partition that does not end before `key`, which lies within the first and the last key of the file.
    #[inline]
    pub fn seek(&self, key: &[u8]) -> usize {
        let (wanted, last) = (head(key, self.prefix_len), self.heads.len() - 1);
        let low = self.heads[..last].partition_point(|&head| head < wanted);
        if self.heads[low] != wanted {
            return low;
        }
        let high = self.heads[..last].partition_point(|&head| head <= wanted);
        low + self.partitions[low..high].partition_point(|partition| *partition.extent.max < *key)
    }

    /// The partition to which the byte at `offset` belongs.
    pub fn at(&self, offset: u64) -> Option<&Rc<Partition>> {
        self.partitions.get(self.partitions.partition_point(|partition| partition.extent.end() <= offset))
    }
}
