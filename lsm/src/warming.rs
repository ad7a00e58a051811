//! Blocks that are kept for the cache while their table is written.
//!
//! A compaction replaces tables whose blocks are cached. If its result were not, every reader of hot rows would wait for the
//! disk after it. So the blocks that hold hot rows are kept as they are
//! built, at the expense of the cache, and take their place in it before the old tables go.

use std::rc::Rc;

use crate::cache::{Cache, Reserved};
use crate::table::block::{Block, RowSet};
use crate::table::{BlockPlace, Table};

/// A larger block, that of a large row, is not kept: memory for such comes and goes in pieces that fit few others.
const BLOCK_BYTES_MAX: usize = 16 << 10;

/// Nobody may ever read new rows: they are kept while the cache holds less than this part of its budget.
const IDLE_PART: usize = 4;

/// What readers are expected to want of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Heat {
    /// They used its rows: those that a flush writes in memory, those of a compaction in a cached block. These they asked for by key.
    Hot(RowSet),
    /// Nobody knows: it is kept, to be tried by readers, while the cache is nearly idle.
    New,
    Cold,
}

/// The kept blocks of a table.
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
    /// Keeps a block that was just built, if it is worth it and there is room.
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
            // Where the disk fails, who reads the table is told.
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
