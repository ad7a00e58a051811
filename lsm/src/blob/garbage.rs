//! Which blob files are worth writing anew: pure functions of what tables refer to.

use std::collections::{BTreeMap, BTreeSet};

use pinion_io::collect::CollectTree as _;
use pinion_io::crypto::KeyId;

use super::BlobInfo;
use crate::format::FileNumber;
use crate::options::Options;
use crate::table::TableInfo;

/// A blob file below this part of the longest one is small: many of them would keep many files open.
const SMALL_PART: u64 = 16;
/// A compaction writes values of so many whole blob files, or so many times the bytes of the tables that may have to follow it,
/// and of one file more at most.
const STEP_TIMES: u64 = 4;

/// Bytes that tables refer to, by blob file. Parts of one file have the shares of the whole file: they count once.
pub(crate) fn live<'a>(tables: impl Iterator<Item = &'a TableInfo>) -> BTreeMap<FileNumber, u64> {
    let (mut live, mut seen) = (BTreeMap::new(), BTreeSet::new());
    let tables = tables.filter(|table| !table.blobs.is_empty() && seen.insert(table.file));
    for share in tables.flat_map(|table| &table.blobs) {
        *live.entry(share.file).or_default() += share.bytes;
    }
    live
}

/// How the blob files of a tree are used.
pub(crate) struct Usage {
    /// Files of which more than the bound is garbage, or whose key is not the current one.
    stale: BTreeSet<FileNumber>,
    small: BTreeSet<FileNumber>,
    /// Garbage of the stale files.
    garbage_bytes: u64,
    live: BTreeMap<FileNumber, u64>,
    /// See [`STEP_TIMES`].
    step_bytes: u64,
}

impl Usage {
    /// Of `files`, when the tree consists of `tables`.
    pub fn new<'a>(
        files: impl Iterator<Item = &'a BlobInfo>,
        tables: impl Iterator<Item = &'a TableInfo>,
        options: &Options,
        current_key: Option<KeyId>,
    ) -> Self {
        let mut table_bytes = 0;
        let live =
            live(tables.filter(|table| !table.blobs.is_empty()).inspect(|table| table_bytes += table.bytes));
        let step_bytes = options.blob_file_bytes.max(table_bytes).saturating_mul(STEP_TIMES);
        let mut usage =
            Self { stale: BTreeSet::new(), small: BTreeSet::new(), garbage_bytes: 0, live, step_bytes };
        for file in files {
            let live = usage.live.get(&file.number).copied().unwrap_or(0);
            let garbage = file.blob_bytes.saturating_sub(live);
            if file.key.id() != current_key {
                // It has to be rewritten, whatever that costs.
                usage.stale.insert(file.number);
                usage.garbage_bytes = u64::MAX;
            } else if garbage * 100 > file.blob_bytes * options.blob_garbage_percent_max {
                usage.stale.insert(file.number);
                usage.garbage_bytes = usage.garbage_bytes.saturating_add(garbage);
            } else if file.blob_bytes < options.blob_file_bytes / SMALL_PART {
                usage.small.insert(file.number);
            }
        }
        usage
    }

    /// The files whose values a compaction of `inputs` writes anew, and how many bytes that takes: the oldest stale ones, and small
    /// ones if several become one. All that is live in them fits `room` bytes, also what other tables refer to.
    pub fn leaving<'a>(
        &self,
        inputs: impl Iterator<Item = &'a TableInfo>,
        room: u64,
    ) -> (BTreeSet<FileNumber>, u64) {
        let (shares, mut taken_bytes) = (live(inputs), 0);
        let mut fits = |file: &FileNumber| {
            let fits = shares.contains_key(file)
                && taken_bytes < self.step_bytes
                && taken_bytes + self.live[file] <= room;
            taken_bytes += if fits { self.live[file] } else { 0 };
            fits
        };
        let mut files: BTreeSet<_> = self.stale.iter().copied().filter(&mut fits).collect_tree();
        let small: Vec<_> = self.small.iter().copied().filter(fits).collect();
        if small.len() > 1 {
            files.extend(small);
        }
        let bytes = files.iter().map(|file| shares[file]).sum();
        (files, bytes)
    }

    /// Whether one of `files` is stale.
    pub fn has_stale(&self, files: &BTreeSet<FileNumber>) -> bool {
        !self.stale.is_disjoint(files)
    }

    /// Those of `tables` that are worth writing anew for the sake of the stale files alone: none, unless these
    /// bring back more than all are long that refer to them; then those of the oldest that fits `room` bytes, whose space comes back with the last.
    pub fn worth_rewriting<'a>(
        &self,
        tables: impl Iterator<Item = &'a TableInfo>,
        room: u64,
    ) -> BTreeSet<FileNumber> {
        let is_concerned =
            |table: &&TableInfo| table.blobs.iter().any(|share| self.stale.contains(&share.file));
        let concerned: Vec<_> = tables.filter(is_concerned).collect();
        if self.garbage_bytes <= concerned.iter().map(|table| table.bytes).sum() {
            return BTreeSet::new();
        }
        let files = concerned.iter().flat_map(|table| &table.blobs).map(|share| share.file);
        let room = room.saturating_sub(concerned.iter().map(|table| table.bytes).max().unwrap_or(0));
        let oldest = files.filter(|file| self.stale.contains(file) && self.live[file] <= room).min();
        let has_oldest = |table: &&TableInfo| table.blobs.iter().any(|share| Some(share.file) == oldest);
        concerned.into_iter().filter(has_oldest).map(|table| table.number).collect_tree()
    }
}
