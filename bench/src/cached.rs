//! The block cache under skewed reads: rows that fill a block each, on a simulated disk.

use pinion_lsm::{Cell, FlushPoint, Get, Timestamp};
use pinion_wal::LogIndex;

use crate::rows::{Rows, row};
use crate::trace::{self, Trace};

/// Bytes of a value that fills a block of 4 KiB with its key.
const VALUE_BYTES: usize = 3_900;
/// A budget for a cache that nothing leaves.
const ROOM_FOR_ALL: usize = 1 << 40;

/// Prints the part of the reads that the cache held. The indexes and filters of the tables have room of their own: without them
/// no block is found, whoever caches it.
///
/// # Errors
/// When a row cannot be read.
pub fn run(options: &Trace) -> Result<(), String> {
    let mut world = Rows::new(ROOM_FOR_ALL);
    let (tree, cache) = (world.tree.clone(), world.cache.clone());
    let mut rng = fastrand::Rng::with_seed(1);
    let rows: Vec<_> = (0..u64::from(options.blocks)).map(row).collect();
    for (key, hash) in &rows {
        let value: [u8; VALUE_BYTES] = std::array::from_fn(|_| rng.u8(..));
        tree.put(key, *hash, Timestamp(1), Cell::Inline(&value));
    }
    tree.seal(FlushPoint { index: LogIndex(1), ..FlushPoint::default() });
    world.run_until(|tree| tree.is_idle());
    let mut is_hit = |number: u32| {
        let (key, hash) = &rows[number as usize];
        match tree.get(key, *hash, Timestamp::MAX, |_, _| ()) {
            Get::Found(()) => Ok(true),
            Get::Absent => Err(format!("row {number} is missing")),
            Get::OnDisk(probe) => match world.wait(tree.read(probe)) {
                Ok(Some(_)) => Ok(false),
                other => Err(format!("row {number}: {other:?}")),
            },
        }
    };
    for number in 0..options.blocks {
        is_hit(number)?;
    }
    let meta_bytes = cache.metrics().meta_bytes;
    println!("index_and_filter_percent={:.2}", 100.0 * meta_bytes as f64 / options.cache_bytes() as f64);
    cache.resize(options.cache_bytes() + meta_bytes);
    trace::run(options, is_hit)
}
