//! Cache warming: retains blocks for the cache while their table is written.
//!
//! A compaction replaces tables whose blocks are cached. Without warming, every reader of hot rows
//! would then wait for the disk. So the writer retains the blocks with hot rows as it builds them,
//! and charges them to the cache's budget. They enter the cache before the old tables are removed.
//! A flush retains nothing, because its rows stay in the pool.

use std::rc::Rc;

use crate::cache::{Cache, Reserved};
use crate::table::block::{Block, RowSet};
use crate::table::{BlockPlace, Table};

/// Larger blocks, which hold large rows, are not retained: their memory is hard to reuse.
const BLOCK_BYTES_MAX: usize = 16 << 10;

/// The blocks of one table that are retained to warm the cache.
#[derive(Default)]
pub(crate) struct Kept(Vec<KeptBlock>);

struct KeptBlock {
    at: BlockPlace,
    block: Rc<Block>,
    place: Reserved,
}

impl Kept {
    /// Retains a newly built block with hot rows, if the cache has room. `found` are the rows that were read by key.
    pub fn keep(&mut self, (at, raw): (BlockPlace, &[u8]), found: RowSet, cache: &Cache) {
        if raw.len() <= BLOCK_BYTES_MAX
            && let Some(place) = cache.reserve(raw.len())
        {
            let mut piece = cache.slab().piece(raw.len());
            piece[..raw.len()].copy_from_slice(raw);
            let block = Block::parse(piece, raw.len()).expect("a block that was just built");
            block.found.set(found);
            self.0.push(KeptBlock { at, block: Rc::new(block), place });
        }
    }

    /// Caches the blocks as those of `table`.
    pub async fn settle(self, table: &Rc<Table>) {
        let mut blocks = self.0.into_iter().peekable();
        while let Some(partition) = blocks.peek().map(|kept| kept.at.partition) {
            // Ignore a disk error here: readers of the table report it.
            let Ok(meta) = table.cached_meta(partition).await else { return };
            while let Some(KeptBlock { at, block, place }) =
                blocks.next_if(|kept| kept.at.partition == partition)
            {
                drop(place);
                table.cache_block(&meta, at.number, &block);
            }
        }
    }
}
