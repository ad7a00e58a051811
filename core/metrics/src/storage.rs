//! The size and cost of one core's stored data, for `PINION STORAGE` and for metrics.
//!
//! For each core, `PINION STORAGE` returns alternating names and values: `"core"`,
//! `"memtable_bytes"`, `"cache_bytes"`, every name in [`FIGURES`], then `"levels"`, `"groups"` and
//! `"damages"`. A level is `[tables, bytes, rows]`. A group is `[number, bytes of its tables and
//! large values, block cache hits, misses]`. Damage is described as text.

use pinion_lsm::IoClass::{Compaction, Flush, Log, Read, Scrub, Snapshot};
use pinion_lsm::{CacheMetrics, Damage, Engine, Lookups, PoolMetrics, ScrubMetrics, TreeMetrics};
use pinion_protocol::resp::Encoder;
use pinion_state::position_of;

use crate::counters::Kind::{self, Now, Total};
use crate::series::{number, text, write_text};

/// What the trees of a core say.
pub struct Rows {
    trees: Vec<(u32, TreeMetrics)>,
    cache: CacheMetrics,
    pool: PoolMetrics,
    scrub: ScrubMetrics,
    engine: Engine,
}

impl Rows {
    fn sum(&self, of: impl Fn(&TreeMetrics) -> u64) -> u64 {
        self.trees.iter().map(|(_, tree)| of(tree)).sum()
    }
}

/// A number of a core: how it is counted, what it is, its name, its help.
type Figure = (fn(&Rows) -> u64, Kind, &'static str, &'static str);

/// Every number that is neither of a level nor of a group.
pub const FIGURES: [Figure; 48] = [
    (
        |of| of.sum(|tree| tree.sealed as u64),
        Now,
        "memtables_waiting",
        "Flushes that are under way or waiting",
    ),
    (
        |of| of.sum(|tree| u64::from(!tree.is_idle)),
        Now,
        "trees_at_work",
        "Groups with a running or pending flush or compaction",
    ),
    (|of| of.sum(|tree| tree.work.flushes), Total, "flushes", "Flushes of dirty rows to tables"),
    (
        |of| of.sum(|tree| tree.work.flush_bytes),
        Total,
        "flush_bytes",
        "Bytes of tables and blob files written by flushes",
    ),
    (|of| of.sum(|tree| tree.work.compactions), Total, "compactions", "Compactions of tables"),
    (
        |of| of.sum(|tree| tree.work.jobs_lent),
        Total,
        "subcompactions_lent",
        "Subcompactions that idle cores ran for this core",
    ),
    (
        |of| of.sum(|tree| tree.work.compaction_bytes),
        Total,
        "compaction_bytes",
        "Bytes of tables and blob files written by compactions",
    ),
    (
        |of| of.sum(|tree| tree.work.abandoned),
        Total,
        "outputs_abandoned",
        "Flushes and compactions aborted by a disk error or a full disk",
    ),
    (
        |of| of.sum(|tree| tree.work.written_bytes),
        Total,
        "background_bytes",
        "Bytes written by flushes and compactions, unfinished ones included",
    ),
    (|of| of.engine.token_use(Log).bytes, Total, "log_token_bytes", "Disk bytes used by the log"),
    (|of| of.engine.token_use(Read).bytes, Total, "read_token_bytes", "Disk bytes used by reads"),
    (|of| of.engine.token_use(Flush).bytes, Total, "flush_token_bytes", "Disk bytes used by flushes"),
    (
        |of| of.engine.token_use(Flush).waited_nanos / 1_000,
        Total,
        "flush_token_wait_micros",
        "Time that flushes waited for the disk rate limit",
    ),
    (
        |of| of.engine.token_use(Compaction).bytes,
        Total,
        "compaction_token_bytes",
        "Disk bytes used by compactions",
    ),
    (
        |of| of.engine.token_use(Compaction).waited_nanos / 1_000,
        Total,
        "compaction_token_wait_micros",
        "Time that compactions waited for the disk rate limit",
    ),
    (|of| of.engine.token_use(Snapshot).bytes, Total, "snapshot_token_bytes", "Disk bytes used by snapshots"),
    (
        |of| of.engine.token_use(Snapshot).waited_nanos / 1_000,
        Total,
        "snapshot_token_wait_micros",
        "Time that snapshots waited for the disk rate limit",
    ),
    (|of| of.engine.token_use(Scrub).bytes, Total, "scrub_token_bytes", "Disk bytes used by scrubbing"),
    (
        |of| of.engine.token_use(Scrub).waited_nanos / 1_000,
        Total,
        "scrub_token_wait_micros",
        "Time that scrubbing waited for the disk rate limit",
    ),
    (
        |of| of.sum(|tree| tree.full_nanos) / 1_000,
        Total,
        "writes_held_micros",
        "Time that writes were stopped by a flush or compaction backlog",
    ),
    (
        |of| of.sum(|tree| tree.slowed_nanos) / 1_000,
        Total,
        "writes_slowed_micros",
        "Time that writes were throttled by a flush or compaction backlog",
    ),
    (
        |of| of.sum(TreeMetrics::deepest_bytes),
        Now,
        "deepest_level_bytes",
        "Bytes in each group's deepest level: an estimate of live data",
    ),
    (|of| of.sum(|tree| tree.blob_files as u64), Now, "blob_files", "Blob files"),
    (|of| of.sum(|tree| tree.blob_bytes), Now, "blob_bytes", "Bytes in blob files, garbage included"),
    (
        |of| of.sum(|tree| tree.blob_live_bytes),
        Now,
        "blob_live_bytes",
        "Bytes in blob files that tables still reference",
    ),
    (|of| of.sum(|tree| tree.reads.points), Total, "table_reads", "Point reads that no dirty row answered"),
    (|of| of.sum(|tree| tree.reads.dirty_hits), Total, "dirty_hits", "Point reads that a dirty row answered"),
    (|of| of.sum(|tree| tree.reads.row_hits), Total, "row_hits", "Other point reads that the pool answered"),
    (|of| of.sum(|tree| tree.reads.filter.hits), Total, "filter_hits", "Filters found in the block cache"),
    (|of| of.sum(|tree| tree.reads.filter.misses), Total, "filter_misses", "Filters read from the disk"),
    (|of| of.sum(|tree| tree.reads.index.hits), Total, "index_hits", "Indexes found in the block cache"),
    (|of| of.sum(|tree| tree.reads.index.misses), Total, "index_misses", "Indexes read from the disk"),
    (|of| of.sum(|tree| tree.reads.data.hits), Total, "data_hits", "Data blocks found in the block cache"),
    (|of| of.sum(|tree| tree.reads.data.misses), Total, "data_misses", "Data blocks read from the disk"),
    (|of| of.sum(|tree| tree.reads.values.hits), Total, "value_hits", "Blob values found in the block cache"),
    (|of| of.sum(|tree| tree.reads.values.misses), Total, "value_misses", "Blob values read from the disk"),
    (
        |of| of.pool.budget_bytes as u64,
        Now,
        "pool_budget_bytes",
        "Capacity of the pool, for rows and cached blocks",
    ),
    (|of| of.pool.resident_bytes as u64, Now, "resident_bytes", "Memory of all rows in the pool"),
    (|of| of.pool.evicted, Total, "row_evictions", "Rows evicted from the pool"),
    (
        |of| of.pool.replay_nanos / 1000,
        Now,
        "recovery_micros",
        "Estimated time to apply the unflushed writes after a crash, without reading the log",
    ),
    (
        |of| of.pool.budget_bytes.saturating_sub(of.pool.dirty_bytes).max(of.cache.budget_bytes) as u64,
        Now,
        "cache_budget_bytes",
        "Capacity of the pool that dirty rows leave to clean rows and blocks",
    ),
    (
        |of| of.pool.resident_bytes.saturating_sub(of.pool.dirty_bytes) as u64,
        Now,
        "cache_row_bytes",
        "Part of that capacity used by clean rows",
    ),
    (|of| of.cache.evicted, Total, "cache_evictions", "Blocks evicted from the block cache"),
    (|of| of.scrub.bytes, Total, "scrub_bytes", "Bytes read by scrubbing"),
    (|of| of.scrub.passes, Total, "scrub_passes", "Scrub passes over all tables"),
    (|of| of.scrub.pass_bytes, Now, "scrub_pass_bytes", "Total bytes of the latest scrub pass"),
    (|of| of.scrub.pass_bytes_left, Now, "scrub_left_bytes", "Bytes left in the latest scrub pass"),
    (
        |of| of.scrub.misread,
        Total,
        "tables_misread",
        "Tables that failed a checksum once and passed when read again",
    ),
];

/// What the rows of one core take and cost, at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Storage {
    /// Bytes of rows that are not flushed.
    pub memtable_bytes: u64,
    /// Bytes of cached blocks and clean rows.
    pub cache_bytes: u64,
    /// By [`FIGURES`].
    pub figures: [u64; FIGURES.len()],
    /// Tables, bytes and rows of each level.
    pub levels: Vec<[u64; 3]>,
    /// Of each group its number, bytes of its tables and large values, hits and misses of the block cache.
    pub groups: Vec<[u64; 4]>,
    /// Damage of tables, in words.
    pub damages: Vec<String>,
}

impl Default for Storage {
    fn default() -> Self {
        let (levels, groups, damages) = Default::default();
        Self { memtable_bytes: 0, cache_bytes: 0, figures: [0; FIGURES.len()], levels, groups, damages }
    }
}

/// Damage as a person wants to know it. Slots tell nothing of a key but where it lives.
#[must_use]
pub fn tell(damage: &Damage) -> String {
    // They are bounds, not always keys.
    let slot = |bound: &[u8]| Some(position_of(bound)?.slot());
    let slots = damage.keys.as_ref().and_then(|(first, last)| Some((slot(first)?, slot(last)?)));
    let told = format!("group {}: {damage}", damage.tree);
    match slots {
        Some((first, last)) => format!("{told}; keys in the slots {first} to {last} are affected"),
        None => told,
    }
}

impl Storage {
    /// What the trees of an engine say now.
    #[must_use]
    pub fn of(engine: &Engine) -> Self {
        let trees = engine.tree_metrics().into_iter().map(|(tree, metrics)| (tree.0, metrics)).collect();
        let rows = Rows {
            trees,
            cache: engine.cache().metrics(),
            pool: engine.pool_metrics(),
            scrub: engine.scrub_metrics(),
            engine: engine.clone(),
        };
        let mut levels = Vec::new();
        for (_, tree) in &rows.trees {
            levels.resize(levels.len().max(tree.level_tables.len()), [0; 3]);
            for (at, level) in levels.iter_mut().enumerate().take(tree.level_tables.len()) {
                let more = [tree.level_tables[at] as u64, tree.level_bytes[at], tree.level_rows[at]];
                level.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
            }
        }
        let group = |(group, tree): &(u32, TreeMetrics)| {
            let parts = [tree.reads.filter, tree.reads.index, tree.reads.data, tree.reads.values];
            let sum = |of: fn(&Lookups) -> u64| parts.iter().map(of).sum();
            let bytes = tree.level_bytes.iter().sum::<u64>() + tree.blob_bytes;
            [u64::from(*group), bytes, sum(|part| part.hits) + tree.reads.row_hits, sum(|part| part.misses)]
        };
        Self {
            memtable_bytes: engine.dirty_bytes() as u64,
            cache_bytes: engine.cached_bytes() as u64,
            figures: FIGURES.map(|(of, ..)| of(&rows)),
            groups: rows.trees.iter().map(group).collect(),
            damages: engine.damages().iter().map(tell).collect(),
            levels,
        }
    }

    /// Appends it, for a sibling core.
    pub fn write(&self, out: &mut Vec<u8>) {
        let sizes = [self.levels.len() as u64, self.groups.len() as u64];
        let numbers = [self.memtable_bytes, self.cache_bytes].into_iter().chain(self.figures).chain(sizes);
        let numbers = numbers.chain(self.levels.concat()).chain(self.groups.concat());
        numbers.for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
        self.damages.iter().for_each(|damage| write_text(damage.as_bytes(), out));
    }

    /// What [`Storage::write`] wrote.
    ///
    /// # Panics
    /// When it did not.
    #[must_use]
    pub fn read(mut bytes: &[u8]) -> Self {
        let bytes = &mut bytes;
        let [memtable_bytes, cache_bytes] = std::array::from_fn(|_| number(bytes));
        let figures = std::array::from_fn(|_| number(bytes));
        let [levels, groups] = std::array::from_fn(|_| number(bytes));
        let levels = (0..levels).map(|_| std::array::from_fn(|_| number(bytes))).collect();
        let groups = (0..groups).map(|_| std::array::from_fn(|_| number(bytes))).collect();
        let mut damages = Vec::new();
        while !bytes.is_empty() {
            damages.push(String::from_utf8_lossy(&text(bytes)).into_owned());
        }
        Self { memtable_bytes, cache_bytes, figures, levels, groups, damages }
    }

    fn encode(&self, core: u64, encoder: &mut Encoder<'_>) {
        let sizes =
            [("core", core), ("memtable_bytes", self.memtable_bytes), ("cache_bytes", self.cache_bytes)];
        let figures = FIGURES.iter().zip(self.figures).map(|((_, _, name, _), number)| (*name, number));
        encoder.array(2 * (sizes.len() + FIGURES.len() + 3));
        for (name, number) in sizes.into_iter().chain(figures) {
            encoder.bulk(name.as_bytes());
            integer(number, encoder);
        }
        encoder.bulk(b"levels");
        encode_rows(&self.levels, encoder);
        encoder.bulk(b"groups");
        encode_rows(&self.groups, encoder);
        encoder.bulk(b"damages");
        encoder.array(self.damages.len());
        self.damages.iter().for_each(|damage| encoder.bulk(damage.as_bytes()));
    }
}

fn integer(number: u64, encoder: &mut Encoder<'_>) {
    encoder.integer(i64::try_from(number).unwrap_or(i64::MAX));
}

fn encode_rows<const N: usize>(rows: &[[u64; N]], encoder: &mut Encoder<'_>) {
    encoder.array(rows.len());
    for row in rows {
        encoder.array(N);
        row.iter().for_each(|&number| integer(number, encoder));
    }
}

/// Encodes the answers of all cores to PINION STORAGE.
pub fn encode(answers: &[Vec<u8>], encoder: &mut Encoder<'_>) {
    encoder.array(answers.len());
    for (core, answer) in answers.iter().enumerate() {
        Storage::read(answer).encode(core as u64, encoder);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_core_tells_reaches_a_sibling_as_it_was() {
        let storage = Storage {
            memtable_bytes: 1,
            cache_bytes: 2,
            figures: std::array::from_fn(|place| place as u64 + 3),
            levels: vec![[1, 2, 3], [4, 5, 6]],
            groups: vec![[7, 8, 9, 10]],
            damages: vec!["one".to_owned(), "another".to_owned()],
        };
        for storage in [storage, Storage::default()] {
            let mut bytes = Vec::new();
            storage.write(&mut bytes);
            assert_eq!(Storage::read(&bytes), storage);
        }
    }
}
