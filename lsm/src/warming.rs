//! Cache warming: retains blocks for the cache while their table is written.
//!
//! A compaction replaces tables whose blocks are cached. Without warming, every reader of hot rows
//! would then wait for the disk. So the writer retains the blocks with hot rows as it builds them,
//! and charges them to the cache's budget. They enter the cache before the old tables are removed.

use std::rc::Rc;

use crate::cache::{Cache, Reserved};
use crate::table::block::{Block, RowSet};
use crate::table::{BlockPlace, Table};

/// Larger blocks, which hold large rows, are not retained: their memory is hard to reuse.
const BLOCK_BYTES_MAX: usize = 16 << 10;

/// New rows may never be read, so their blocks are retained only while the cache uses less than
/// `1 / IDLE_PART` of its budget.
const IDLE_PART: usize = 4;

/// How likely readers are to need a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Heat {
    /// Readers used its rows: in the memtable for a flush, or in a cached block for a compaction.
    /// The set holds the rows that they read by key.
    Hot(RowSet),
    /// Unknown. The block is retained only while the cache is mostly empty.
    New,
    Cold,
}

/// The blocks of one table that are retained to warm the cache.
#[derive(Default)]
pub(crate) struct Kept(Vec<KeptBlock>);

struct KeptBlock {
    at: BlockPlace,
    block: Rc<Block>,
    place: Reserved,
    /// Whether readers have used what it holds.
    hot: bool,
}

impl Kept {
    /// Retains a newly built block if its heat justifies that and the cache has room.
    pub fn keep(&mut self, (at, raw): (BlockPlace, &[u8]), heat: Heat, cache: &Cache) {
        let is_wanted = match heat {
            Heat::Hot(_) => true,
            Heat::New => {
                let held = cache.metrics();
                held.used_bytes - held.row_bytes < (held.budget_bytes - held.row_bytes) / IDLE_PART
            }
            Heat::Cold => false,
        };
        if is_wanted
            && raw.len() <= BLOCK_BYTES_MAX
            && let Some(place) = cache.reserve(raw.len())
        {
            let mut piece = cache.slab().piece(raw.len());
            piece[..raw.len()].copy_from_slice(raw);
            let block = Block::parse(piece, raw.len()).expect("a block that was just built");
            if let Heat::Hot(found) = heat {
                block.found.set(found);
            }
            self.0.push(KeptBlock { at, block: Rc::new(block), place, hot: heat != Heat::New });
        }
    }

    /// Caches the blocks as those of `table`.
    pub async fn settle(self, table: &Rc<Table>) {
        let mut blocks = self.0.into_iter().peekable();
        while let Some(partition) = blocks.peek().map(|kept| kept.at.partition) {
            // Ignore a disk error here: readers of the table report it.
            let Ok(meta) = table.cached_meta(partition).await else { return };
            while let Some(KeptBlock { at, block, place, hot }) =
                blocks.next_if(|kept| kept.at.partition == partition)
            {
                drop(place);
                table.cache_block(&meta, at.number, &block, hot);
            }
        }
    }
}
