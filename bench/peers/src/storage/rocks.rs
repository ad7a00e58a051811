//! RocksDB under work: without its log, all files direct, one thread for flushes and one for compactions.
//!
//! Who knows better options gives them in the variable `ROCKSDB_OPTIONS`, for instance `max_bytes_for_level_base=32M;level0_file_num_compaction_trigger=8`.

use std::path::PathBuf;
use std::time::Duration;

use rocksdb::{
    BlockBasedOptions, Cache, DB, DBCompressionType, DataBlockIndexType, LruCacheOptions, Options,
    ReadOptions, SnapshotWithThreadMode, WriteOptions,
};

use super::work::{KEY_BYTES, Load, Store};

/// Memtables that share the memory for them.
const MEMTABLES: usize = 4;
/// How often it is asked whether background work is left.
const ASKED_EVERY: Duration = Duration::from_micros(500);

/// RocksDB, as an engine of the storage benchmark.
pub struct Rocks {
    dir: PathBuf,
    memtable_bytes: usize,
    open: Option<Open>,
    writes: WriteOptions,
    reads: ReadOptions,
}

/// An open store. It is leaked, so that its snapshots can be kept beside it, and freed when this is dropped.
struct Open {
    db: &'static DB,
    snapshots: Vec<SnapshotWithThreadMode<'static, DB>>,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.snapshots.clear();
        // SAFETY: it was leaked by `open`, is dropped once, and nothing borrows it now that the snapshots are gone.
        drop(unsafe { Box::from_raw(std::ptr::from_ref(self.db).cast_mut()) });
    }
}

impl Rocks {
    pub fn new(load: &Load) -> Self {
        let mut writes = WriteOptions::default();
        writes.disable_wal(true);
        Self {
            dir: load.dir.join("rocksdb"),
            memtable_bytes: load.memtable_bytes,
            open: None,
            writes,
            reads: ReadOptions::default(),
        }
    }

    fn store(&self) -> &Open {
        self.open.as_ref().expect("a store is opened before it is used")
    }

    fn options(&self, cache_bytes: usize) -> Result<Options, String> {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_size(4096);
        // One thread reads. In several shards none would have room for a filter when the cache is small.
        let mut cache = LruCacheOptions::default();
        cache.set_capacity(cache_bytes);
        cache.set_num_shard_bits(0);
        let cache = Cache::new_lru_cache_opts(&cache);
        blocks.set_block_cache(&cache);
        blocks.set_bloom_filter(10.0, false);
        // The cache is the budget of everything that is read.
        blocks.set_cache_index_and_filter_blocks(true);
        blocks.set_cache_index_and_filter_blocks_with_high_priority(true);
        blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
        blocks.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
        let mut options = Options::default();
        options.set_block_based_table_factory(&blocks);
        options.create_if_missing(true);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_enable_blob_files(true);
        options.set_min_blob_size(4096);
        options.set_blob_compression_type(DBCompressionType::Lz4);
        options.set_enable_blob_gc(true);
        options.set_blob_cache(&cache);
        options.set_write_buffer_size(self.memtable_bytes / MEMTABLES);
        options.set_max_write_buffer_number(MEMTABLES as i32);
        options.set_max_background_jobs(2);
        options.set_use_direct_reads(true);
        options.set_use_direct_io_for_flush_and_compaction(true);
        // One thread writes.
        options.set_allow_concurrent_memtable_write(false);
        // What is flushed stays in the cache, as ours does.
        let warm = "block_based_table_factory={prepopulate_block_cache=kFlushOnly};prepopulate_blob_cache=kFlushOnly";
        let more = std::env::var("ROCKSDB_OPTIONS").unwrap_or_default();
        options.get_options_from_string(format!("{warm};{more}")).map_err(text)
    }
}

fn text(error: rocksdb::Error) -> String {
    error.into_string()
}

impl Store for Rocks {
    fn open(&mut self, fresh: bool, cache_bytes: usize) -> Result<(), String> {
        self.open = None;
        let options = self.options(cache_bytes)?;
        if fresh {
            DB::destroy(&Options::default(), &self.dir).map_err(text)?;
        }
        let db = Box::leak(Box::new(DB::open(&options, &self.dir).map_err(text)?));
        self.open = Some(Open { db, snapshots: Vec::new() });
        Ok(())
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        self.store().db.put_opt(key, value, &self.writes).map_err(text)
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), String> {
        self.store().db.delete_opt(key, &self.writes).map_err(text)
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<usize>, String> {
        let found = self.store().db.get_pinned_opt(key, &self.reads).map_err(text)?;
        Ok(found.map(|value| value.len()))
    }

    fn get_many(&mut self, keys: &[[u8; KEY_BYTES]]) -> Result<Vec<Option<usize>>, String> {
        let found = self.store().db.multi_get(keys).into_iter();
        found.map(|found| Ok(found.map_err(text)?.map(|value| value.len()))).collect()
    }

    fn scan(&mut self, key: &[u8], rows: usize) -> Result<usize, String> {
        let mut cursor = self.store().db.raw_iterator_opt(ReadOptions::default());
        cursor.seek(key);
        let mut seen = 0;
        while seen < rows && cursor.valid() {
            std::hint::black_box(cursor.item());
            seen += 1;
            cursor.next();
        }
        cursor.status().map_err(text).map(|()| seen)
    }

    fn snapshot(&mut self) {
        let open = self.open.as_mut().expect("a store is opened before it is used");
        open.snapshots.push(open.db.snapshot());
    }

    fn get_at(&mut self, snapshot: usize, key: &[u8]) -> Result<Option<usize>, String> {
        let found = self.store().snapshots[snapshot].get_pinned(key).map_err(text)?;
        Ok(found.map(|value| value.len()))
    }

    fn settle(&mut self) -> Result<(), String> {
        const LEFT: [&str; 4] = [
            "rocksdb.mem-table-flush-pending",
            "rocksdb.num-running-flushes",
            "rocksdb.compaction-pending",
            "rocksdb.num-running-compactions",
        ];
        let db = self.store().db;
        db.flush().map_err(text)?;
        let is_left = |name: &str| Ok::<_, String>(db.property_int_value(name).map_err(text)? != Some(0));
        while LEFT.iter().map(|name| is_left(name)).collect::<Result<Vec<_>, _>>()?.contains(&true) {
            std::thread::sleep(ASKED_EVERY);
        }
        Ok(())
    }
}
