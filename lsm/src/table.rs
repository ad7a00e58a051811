//! Tables: immutable files of sorted rows.
//!
//! A file consists of [partitions](partition), their directory, zero padding, and a footer that
//! ends on a multiple of 4 KiB. Each partition has data blocks, a filter and an index. Every block
//! is stored in an [envelope] whose checksum is bound to the tree, the file number and the offset.
//!
//! The manifest's record of a table ([`TableInfo`]) is enough to select it. The footer and the
//! directory are read at first use and stay in memory. The index and filter of a partition
//! ([`Meta`]) are cached like blocks, but with priority.

mod ahead;
pub(crate) mod block;
mod build;
mod check;
mod damage;
pub(crate) mod envelope;
mod filter;
mod footer;
#[cfg(test)]
mod fuzz;
mod index;
mod partition;
mod read;
mod reading;
mod scan;
pub mod survey;
#[cfg(test)]
mod tests;
mod walk;

pub(crate) use ahead::ReadAhead;
pub(crate) use build::{TableBuilder, TableOptions};
pub(crate) use check::{Check, CheckProgress};
pub use damage::Damage;
pub(crate) use damage::Quarantine;
pub(crate) use partition::{BlockPlace, Meta, Partition};
pub(crate) use read::{Look, MissingBlock, Table};
pub(crate) use reading::{Bytes, Reading};
pub(crate) use scan::TableScan;
pub(crate) use walk::RunWalk;

use std::cmp::Ordering;

use footer::FOOTER_BYTES;
use pinion_io::crypto::FileKey;
use pinion_io::disk::BLOCK_BYTES;

use crate::blob::Share;
use crate::error::Flaw;
use crate::format::{FileNumber, Origin};
use crate::ids::{Timestamp, TreeId};

/// What the manifest says about a table: which file holds its rows, and which of the keys there are its own.
///
/// Counts, sizes and timestamps are those of the whole file, so they are upper bounds for a [`Part`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableInfo {
    /// Names the table in its tree. A part that is cut smaller gets a new number.
    pub number: FileNumber,
    /// Names its file in the directory of the tree. Of two files the one with the higher number holds the newer rows.
    pub file: FileNumber,
    /// The tree and the number under which the file was written. One of another tree never has that number here.
    pub origin: Origin,
    pub bytes: u64,
    pub file_hash: u64,
    pub rows: u64,
    pub tombstones: u64,
    /// Rows behind a newer version of their key; 0 if the manifest does not say.
    pub shadowed: u64,
    pub at_min: Timestamp,
    pub at_max: Timestamp,
    /// First and last key; bounds of them if it is a part.
    pub min: Vec<u8>,
    pub max: Vec<u8>,
    /// There if not all keys of the file belong to the table: others may share the file.
    pub part: Option<Part>,
    /// What of which blob files its rows refer to, by the names that they have there.
    pub blobs: Vec<Share>,
    /// How the file is encrypted.
    pub key: FileKey,
}

/// How a table that is a part of its file lies in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// First and last key of the file.
    pub file_min: Vec<u8>,
    pub file_max: Vec<u8>,
    /// The table ends before the key `max`, not with it.
    pub open: bool,
}

impl TableInfo {
    /// What of it can be true of no table of `tree`: the flaw, what is expected, what is found.
    pub fn misfit(&self, tree: TreeId) -> Option<(Flaw, u64, u64)> {
        let Self { origin, bytes, rows, tombstones, at_min, at_max, min, max, .. } = self;
        let (file_min, file_max) = self.file_keys();
        let bytes_min = (BLOCK_BYTES + FOOTER_BYTES) as u64;
        if origin.tree != tree && self.file == origin.number {
            return Some((Flaw::Identity, tree.0.into(), origin.tree.0.into()));
        }
        if let Some(number) =
            [self.number, self.file, origin.number].into_iter().max().filter(|n| *n > FileNumber::MAX)
        {
            return Some((Flaw::Number, FileNumber::MAX.0, number.0));
        }
        if *bytes < bytes_min || !bytes.is_multiple_of(BLOCK_BYTES as u64) {
            return Some((
                Flaw::Length,
                bytes_min.max(bytes / BLOCK_BYTES as u64 * BLOCK_BYTES as u64),
                *bytes,
            ));
        }
        if *rows == 0 || tombstones > rows {
            return Some((Flaw::Rows, (*tombstones).max(1), *rows));
        }
        let is_within = file_min <= &**min && min <= max && &**max <= file_max;
        (!is_within || at_min > at_max).then_some((Flaw::Span, at_min.0, at_max.0))
    }

    /// Whether the table is all of a file that was written for it.
    pub fn is_plain(&self) -> bool {
        self.part.is_none() && self.number == self.file && self.file == self.origin.number
    }

    /// The table without the keys before `min` and behind `max`; if it is `open`, without `max` too.
    pub fn narrowed(&self, min: &[u8], max: &[u8], open: bool) -> Self {
        let (file_min, file_max) = self.file_keys();
        let is_part = open || (min, max) != (file_min, file_max);
        let part = is_part.then(|| Part { file_min: file_min.to_vec(), file_max: file_max.to_vec(), open });
        Self { min: min.to_vec(), max: max.to_vec(), part, ..self.clone() }
    }

    /// Whether `other` says the same of the file.
    pub fn is_of_file(&self, other: &Self) -> bool {
        let facts = |info: &Self| {
            let counts = (info.bytes, info.file_hash, info.rows, info.tombstones, info.at_min, info.at_max);
            (info.file, info.origin, counts)
        };
        facts(self) == facts(other)
            && self.file_keys() == other.file_keys()
            && self.blobs == other.blobs
            && self.key == other.key
    }

    /// Bytes of the blobs that rows of the file refer to.
    pub fn blob_bytes(&self) -> u64 {
        self.blobs.iter().map(|share| share.bytes).sum()
    }

    /// First and last key of the file.
    pub fn file_keys(&self) -> (&[u8], &[u8]) {
        self.part.as_ref().map_or((&self.min, &self.max), |part| (&part.file_min, &part.file_max))
    }

    /// Whether the table ends before its last key, not with it.
    pub fn is_open(&self) -> bool {
        self.part.as_ref().is_some_and(|part| part.open)
    }

    /// Whether `key` lies behind every key of the table.
    #[inline]
    pub fn ends_before(&self, key: &[u8]) -> bool {
        match block::compare(&self.max, key) {
            Ordering::Less => true,
            Ordering::Equal => self.is_open(),
            Ordering::Greater => false,
        }
    }

    /// Whether both may have a key in common.
    pub fn overlaps(&self, other: &Self) -> bool {
        !self.ends_before(&other.min) && !other.ends_before(&self.min)
    }

    /// Whether `key` may be here.
    #[inline]
    pub fn covers(&self, key: &[u8]) -> bool {
        *self.min <= *key && !self.ends_before(key)
    }
}
