//! What a start chooses.

use crate::table::envelope::Compression;

/// Options of an engine. The defaults suit a core with a few GiB. All of them may differ between two opens of a tree: what is
/// written stays as it is.
#[derive(Clone, Debug)]
pub struct Options {
    /// The memory for the rows and the cached blocks of an engine. Clean rows are evicted to stay within it. With 0, rows
    /// leave the memory after their flush.
    pub pool_bytes: usize,
    /// A tree that has made this many bytes dirty since its last seal should be sealed. At most `dirty_bytes_max`.
    pub dirty_bytes_seal: usize,
    /// The dirty bytes of an engine, sealed ones included, beyond which [`Tree::room`](crate::Tree::room) says no. In the last
    /// quarter writes are [slowed down](crate::Tree::is_slowed).
    pub dirty_bytes_max: usize,
    /// A data block ends before it exceeds this many raw bytes, unless one row alone does. At most 64 KiB.
    pub block_bytes: usize,
    /// A partition of a table, which has a filter and an index of its own, ends with the key that follows so many blocks, at least 1, or
    /// with its 8,000th key. With keys from 256 bytes on it has more blocks.
    pub partition_blocks: usize,
    /// A flush or a compaction starts a new table after this many bytes, at least `block_bytes`. Each keeps a file open.
    pub table_bytes: u64,
    /// Level 0 is compacted where this many of its tables may hold the same key …
    pub level0_tables_compact: usize,
    /// … and at this many, [`Tree::room`](crate::Tree::room) says no until there are fewer. From half way on writes are
    /// [slowed down](crate::Tree::is_slowed).
    pub level0_tables_max: usize,
    /// How much larger each deeper level is; at least 2. The sizes follow from that of the largest level and from what flushes write, as in Dong et al.:
    /// "Optimizing Space Amplification in RocksDB", CIDR 2017.
    pub level_growth: u64,
    /// A compaction that reads at least this many bytes may be done by idle engines of the [`CompactionPool`](crate::CompactionPool).
    pub lent_bytes_min: u64,
    /// A manifest is replaced by a new one after this many bytes, or twice its first record if that is more.
    pub manifest_bytes_max: u64,
    /// Values of at least this many bytes, at least 1, go to blob files, where compactions leave them, as in Lu et al.: "WiscKey:
    /// Separating Keys from Values in SSD-Conscious Storage", FAST 2016.
    pub blob_bytes_min: usize,
    /// A flush or a compaction starts a new blob file after this many bytes. Getting garbage back needs room for what is live of one.
    pub blob_file_bytes: u64,
    /// The values of a blob file are written anew when more of it than this, in percent, is garbage and it pays.
    pub blob_garbage_percent_max: u64,
    /// How blobs and tables are compressed, save tables of the last level.
    pub compression: Compression,
    /// How tables of the last level are compressed, once it holds more than the first one would.
    pub compression_last: Compression,
    /// Bits of filter for each key of a table, 1 to 64, save on the last level. Most reads pass the upper levels, which have few of
    /// the keys: there a bit spares the most reads of the disk, as in Dayan et al.: "Monkey: Optimal Navigable Key-Value Store", SIGMOD 2017.
    pub filter_bits: usize,
    /// The same of the tables that get [`Options::compression_last`].
    pub filter_bits_last: usize,
    /// The bytes per second that all engines of a compaction pool and their logs may read and
    /// write; 0 means no limit. Each [class](crate::IoClass) gets what the higher classes leave,
    /// and at least one request per 200 ms. The log and reads never wait. Flushes and compactions
    /// exceed the rate when they lag. The more they write, the longer the log's writes take.
    pub disk_bytes_per_second: u64,
    /// Bytes of tables that are read again in a second, to find damage; 0: none.
    pub scrub_bytes_per_second: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            pool_bytes: 0,
            dirty_bytes_seal: 256 << 20,
            dirty_bytes_max: 1 << 30,
            block_bytes: 4096,
            partition_blocks: 256,
            table_bytes: 32 << 20,
            level0_tables_compact: 4,
            level0_tables_max: 20,
            level_growth: 10,
            lent_bytes_min: 4 << 20,
            manifest_bytes_max: 1 << 20,
            blob_bytes_min: 4 << 10,
            blob_file_bytes: 64 << 20,
            blob_garbage_percent_max: 25,
            compression: Compression::Lz4,
            compression_last: Compression::Zstd,
            filter_bits: 14,
            filter_bits_last: 10,
            disk_bytes_per_second: 0,
            scrub_bytes_per_second: 0,
        }
    }
}

impl Options {
    /// # Panics
    /// When the options contradict each other.
    pub(crate) fn check(&self) {
        assert!(self.block_bytes > 0 && self.block_bytes <= crate::table::block::BLOCK_BYTES_MAX);
        assert!(self.table_bytes >= self.block_bytes as u64);
        assert!(self.level0_tables_compact > 0 && self.level0_tables_compact <= self.level0_tables_max);
        assert!(self.level_growth > 1 && self.partition_blocks > 0);
        assert!((1..=64).contains(&self.filter_bits) && (1..=64).contains(&self.filter_bits_last));
        assert!(self.dirty_bytes_seal <= self.dirty_bytes_max);
        assert!(self.blob_bytes_min > 0 && self.blob_garbage_percent_max <= 100);
    }
}

/// The limits of the cache and of the dirty rows within a pool. Clean rows take whatever these two leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolShares {
    /// A quarter, because a hot row takes less memory than its block. It grows with the indexes and filters of the tables.
    pub cache_bytes: usize,
    /// Three quarters of the rest.
    pub dirty_bytes: usize,
}

impl PoolShares {
    /// The shares of a pool whose cache holds `meta_bytes` of indexes and filters.
    #[must_use]
    pub fn of(pool_bytes: usize, meta_bytes: usize) -> Self {
        let eighth = pool_bytes / 8;
        let cache_bytes = (meta_bytes + eighth).clamp(2 * eighth, 5 * eighth);
        Self { cache_bytes, dirty_bytes: (pool_bytes - cache_bytes) / 4 * 3 }
    }

    /// A pool that holds these bytes with some headroom, and whose dirty rows take less than half of their share.
    #[inline]
    pub(crate) fn pool_for(row_bytes: usize, dirty_bytes: usize, cache_bytes: usize) -> usize {
        ((row_bytes + cache_bytes) / 8 * 9).max(4 * dirty_bytes).max(4 * cache_bytes)
    }
}
