//! Figures of a tree and of an engine, and what reads find.

use std::cell::{Cell as StdCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use pinion_io::Mono;
use pinion_io::disk::DiskError;

use crate::ids::TreeId;
use crate::table::Damage;

/// Figures of a tree, read at one moment. Counts start at the open.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TreeMetrics {
    /// Bytes of the rows and versions that no table has yet.
    pub dirty_bytes: usize,
    /// Sealed epochs that are not flushed.
    pub sealed: usize,
    /// See [`Tree::is_idle`](crate::Tree::is_idle).
    pub is_idle: bool,
    /// Tables by level.
    pub level_tables: Vec<usize>,
    /// Bytes by level.
    pub level_bytes: Vec<u64>,
    /// Rows by level: versions of keys, and ends of keys.
    pub level_rows: Vec<u64>,
    /// Blob files.
    pub blob_files: usize,
    /// Bytes of their blobs …
    pub blob_bytes: u64,
    /// … and how many of them tables refer to: the others are garbage.
    pub blob_live_bytes: u64,
    /// Tables and blob files that lost rows by damage: they are left as they are.
    pub damaged_tables: usize,
    /// Work done.
    pub work: Work,
    /// What reads asked of its tables.
    pub reads: ReadMetrics,
    /// Nanoseconds in which [`Tree::room`](crate::Tree::room) said no, by the time that [`Engine::tick`](crate::Engine::tick)
    /// tells.
    pub full_nanos: u64,
    /// Nanoseconds in which [`Tree::is_slowed`](crate::Tree::is_slowed) said yes.
    pub slowed_nanos: u64,
    /// Why a flush, a compaction or an edit is being retried, until one succeeds. The disk may be full.
    pub trouble: Option<DiskError>,
}

/// What background work was done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// Epochs flushed.
    pub flushes: u64,
    /// Bytes of tables and blob files written by flushes.
    pub flush_bytes: u64,
    /// Compactions installed, moves included.
    pub compactions: u64,
    /// Bytes of tables and blob files written by compactions.
    pub compaction_bytes: u64,
    /// Compactions that wrote a table anew for the garbage in its blob files alone.
    pub blob_rewrites: u64,
    /// Sub-compactions that other engines of the [`CompactionPool`](crate::CompactionPool) have done.
    pub jobs_lent: u64,
    /// Bytes that flushes and compactions have written, those included that are under way or were given up.
    pub written_bytes: u64,
    /// Attempts at a flush, a compaction or an edit that the disk made fail, and that are repeated.
    pub abandoned: u64,
    /// Manifests that were replaced by new ones.
    pub rollovers: u64,
}

impl TreeMetrics {
    /// Bytes of the deepest level that has any: what the tables would take if nothing in them were superseded, more or less.
    #[must_use]
    pub fn deepest_bytes(&self) -> u64 {
        self.level_bytes.iter().rev().find(|&&bytes| bytes > 0).copied().unwrap_or(0)
    }
}

/// What was found in the block cache, and what had to be read from the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lookups {
    /// Found.
    pub hits: u64,
    /// Read from the disk.
    pub misses: u64,
}

/// What reads asked of tables. Counts start at the open; scrubbing and compactions do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadMetrics {
    /// Point reads that dirty rows answered.
    pub dirty_hits: u64,
    /// The other point reads.
    pub points: u64,
    /// Those of them that the pool answered.
    pub row_hits: u64,
    /// Filters that were asked for a key.
    pub filter: Lookups,
    /// Indexes that were searched because a filter did not rule the table out.
    pub index: Lookups,
    /// Data blocks.
    pub data: Lookups,
    /// Values of blob files.
    pub values: Lookups,
}

/// Figures of the rows that an engine has in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PoolMetrics {
    /// The memory for rows and cached blocks together.
    pub budget_bytes: usize,
    /// The memory of the rows, with their indexes, their displaced versions and the unused room between them.
    pub resident_bytes: usize,
    /// The part that no table has yet.
    pub dirty_bytes: usize,
    /// The rows that may be evicted.
    pub clean_bytes: usize,
    /// Rows that were evicted for lack of memory.
    pub evicted: u64,
    /// The estimated time to replay the writes that no table has yet.
    pub replay_nanos: u64,
}

/// How scrubbing fares. Counts start with the engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubMetrics {
    /// Passes over all tables that ended.
    pub passes: u64,
    /// Bytes read.
    pub bytes: u64,
    /// Bytes of all tables of the pass that is under way, or was last.
    pub pass_bytes: u64,
    /// Those of them that are still to be read.
    pub pass_bytes_left: u64,
    /// Tables that did not fit their checksums at first and did when they were read again: the way from the disk is not sound.
    pub misread: u64,
}

/// Damage that was found and not told yet.
#[derive(Default)]
pub(crate) struct Findings {
    pub places: RefCell<Vec<Damage>>,
    pub trees: RefCell<BTreeSet<TreeId>>,
}

/// Findings that wait to be told, at most: whoever has so many needs no more of them.
const FINDINGS_MAX: usize = 1_000;

/// Parts of a table that are cached, and what its rows refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cached {
    Filter,
    Index,
    Data,
    Value,
}

/// What the tables of a tree tell of their reads.
pub(crate) struct Reads {
    findings: Rc<Findings>,
    points: StdCell<u64>,
    hits: [StdCell<u64>; 4],
    misses: [StdCell<u64>; 4],
}

#[inline]
fn add_one(count: &StdCell<u64>) {
    count.set(count.get() + 1);
}

impl Reads {
    pub fn new(findings: Rc<Findings>) -> Self {
        let (hits, misses) = Default::default();
        Self { findings, points: StdCell::new(0), hits, misses }
    }

    /// A point read comes to the tables.
    #[inline]
    pub fn point(&self) {
        add_one(&self.points);
    }

    /// A part was in the cache.
    #[inline]
    pub fn hit(&self, part: Cached) {
        add_one(&self.hits[part as usize]);
    }

    /// A part has to be read.
    pub fn miss(&self, part: Cached) {
        add_one(&self.misses[part as usize]);
    }

    /// A place was found damaged for the first time.
    pub fn found(&self, damage: Damage) {
        self.findings.trees.borrow_mut().insert(damage.tree);
        let mut findings = self.findings.places.borrow_mut();
        if findings.len() < FINDINGS_MAX {
            findings.push(damage);
        }
    }

    /// The figures, with the hits of the pool.
    pub fn metrics(&self, [dirty_hits, row_hits]: [u64; 2]) -> ReadMetrics {
        let of = |part: Cached| Lookups {
            hits: self.hits[part as usize].get(),
            misses: self.misses[part as usize].get(),
        };
        let [filter, index, data, values] =
            [Cached::Filter, Cached::Index, Cached::Data, Cached::Value].map(of);
        ReadMetrics {
            dirty_hits,
            points: self.points.get() + row_hits,
            row_hits,
            filter,
            index,
            data,
            values,
        }
    }
}

/// The time in which something was so.
#[derive(Debug, Default)]
pub(crate) struct Spell {
    since: StdCell<Option<Mono>>,
    nanos: StdCell<u64>,
}

impl Spell {
    /// Whether it is so at `now`.
    #[inline]
    pub fn see(&self, is: bool, now: Mono) {
        if is != self.since.get().is_some() {
            self.nanos.set(self.nanos(now));
            self.since.set(is.then_some(now));
        }
    }

    /// For how long it has been so until `now`.
    pub fn nanos(&self, now: Mono) -> u64 {
        self.nanos.get() + self.since.get().map_or(0, |since| now.nanos_since(since))
    }
}
