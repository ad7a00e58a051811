//! The speed of a block cache with nothing around it: ours, or the crate `quick_cache`.
//!
//! `pinion-lsm` lets nobody reach its cache but through a tree, whose filters, indexes and disk would be timed with it. So the source
//! of the cache is compiled here as it is, among [stand-ins](stand_ins) for the modules that it names.
//!
//! Both caches have room for as many blocks. A hit hands out a counted reference; a miss inserts a block that was made before, and
//! pushes out another. The bytes of blocks are not touched.

#[expect(dead_code, reason = "only blocks are cached here")]
#[path = "../../../../../lsm/src"]
mod lsm {
    pub mod cache;
}
mod stand_ins;
#[path = "../../../../src/trace.rs"]
mod trace;

use std::hint::black_box;
use std::rc::Rc;

use clap::{Parser, ValueEnum};

use lsm::cache;
use stand_ins::{blob, format, ids, row_cache, semaphore, slab, table};
use table::block::Block;
use table::{Meta, Partition};
use trace::Trace;

#[derive(Parser)]
#[command(about = "Reads blocks through a cache alone, on CPU 0")]
struct Arguments {
    /// Whose cache
    #[arg(value_enum)]
    cache: Whose,
    #[command(flatten)]
    trace: Trace,
}

#[derive(Clone, Copy, ValueEnum)]
enum Whose {
    Pinion,
    QuickCache,
}

fn main() -> Result<(), String> {
    let Arguments { cache, trace } = Arguments::parse();
    affinity::set_thread_affinity([0]).map_err(|e| e.to_string())?;
    let blocks: Vec<_> = (0..trace.blocks).map(|_| Rc::new(Block)).collect();
    match cache {
        Whose::Pinion => ours(&trace, &blocks),
        Whose::QuickCache => theirs(&trace, &blocks),
    }
}

/// The steps of a table that wants a block: its meta, the block's place there, an insertion if that is empty.
fn ours(trace: &Trace, blocks: &[Rc<Block>]) -> Result<(), String> {
    let cache = cache::Cache::new(trace.cache_bytes());
    let partition = Rc::new(Partition::default());
    let meta = cache.insert_meta(&partition, Rc::new(Meta::new(blocks.len())));
    // The meta has no bytes here: it is counted for what any entry costs besides its own.
    let entry_bytes = cache.metrics().used_bytes;
    cache.resize(trace.cache_bytes() + (trace.room() + 1) * entry_bytes);
    trace::run(trace, |number| {
        let number = number as usize;
        let found =
            partition.meta.used().and_then(|meta| meta.blocks[number].used().map(|block| block.clone()));
        let is_hit = black_box(found).is_some();
        if !is_hit {
            cache.insert_block(&partition, &meta, number, &blocks[number], false);
        }
        Ok(is_hit)
    })?;
    assert!(cache.metrics().entries <= trace.room() + 1, "no more blocks than the peer holds, and the meta");
    Ok(())
}

/// At its fastest: for one thread, with a number for a key, and without weights.
fn theirs(trace: &Trace, blocks: &[Rc<Block>]) -> Result<(), String> {
    let mut cache = quick_cache::unsync::Cache::<u32, Rc<Block>>::new(trace.room());
    trace::run(trace, |number| {
        let is_hit = black_box(cache.get(&number).cloned()).is_some();
        if !is_hit {
            cache.insert(number, blocks[number as usize].clone());
        }
        Ok(is_hit)
    })
}
