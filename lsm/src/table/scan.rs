//! Reading all rows of a sorted run of tables once, past the cache: the input of a compaction.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use super::Table;
use super::block::{Block, RowSet};
use super::partition::{Extent, Meta, Partition};
use super::reading::{Bytes, Reading, WINDOW_BYTES};
use crate::cell::Stored;
use crate::error::ReadError;
use crate::ids::Timestamp;

/// A walk over the rows of tables that follow one another, in order.
pub(crate) struct TableScan {
    tables: VecDeque<Rc<Table>>,
    /// Of the first table.
    meta: Option<Rc<Meta>>,
    /// Blocks of its partition that are still to be read.
    blocks: Range<usize>,
    /// Bytes of the first table, and where they begin.
    window: Option<(u64, Bytes)>,
    /// Those behind, from the first block that does not lie within.
    ahead: Option<(u64, Reading)>,
    /// Filter and index of the next partition.
    meta_ahead: Option<Reading>,
    block: Option<Block>,
    /// What readers found in it, if they have it in the cache, and used it.
    hot_rows: Option<RowSet>,
    row: usize,
    /// Rows of the block that are still to come.
    rows: Range<usize>,
    key: Vec<u8>,
    at: Timestamp,
    /// Bytes that were read, for whoever pays for them.
    pub fetched_bytes: usize,
}

impl TableScan {
    pub fn new(tables: impl IntoIterator<Item = Rc<Table>>) -> Self {
        let tables = tables.into_iter().collect();
        Self {
            tables,
            meta: None,
            blocks: 0..0,
            window: None,
            ahead: None,
            meta_ahead: None,
            block: None,
            hot_rows: None,
            row: 0,
            rows: 0..0,
            key: Vec::new(),
            at: Timestamp::ZERO,
            fetched_bytes: 0,
        }
    }

    /// Moves to the next row; answers whether there is one.
    pub async fn advance(&mut self) -> Result<bool, ReadError> {
        while !self.advance_in_block() {
            if !self.next_block().await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The same within the block at hand.
    #[inline]
    pub fn advance_in_block(&mut self) -> bool {
        let (Some(block), Some(row)) = (&self.block, self.rows.next()) else { return false };
        let found = block.row(row);
        (self.row, self.at) = (row, found.at);
        self.key.truncate(block.prefix().len());
        self.key.extend_from_slice(found.suffix);
        true
    }

    pub fn key(&self) -> &[u8] {
        &self.key
    }

    pub const fn at(&self) -> Timestamp {
        self.at
    }

    pub fn cell(&self) -> Stored<'_> {
        self.block.as_ref().expect("the scan stands on a row").row(self.row).cell
    }

    /// Whether the current row lies in a block that readers have in the cache, and walked through.
    pub fn is_hot(&self) -> bool {
        self.hot_rows == Some(RowSet::NONE)
    }

    /// Whether point reads have found the current row in the cache.
    pub fn was_found(&self) -> bool {
        self.hot_rows.is_some_and(|rows| rows.has(self.row))
    }

    /// The table of the current row.
    pub fn table(&self) -> &Rc<Table> {
        self.tables.front().expect("the scan stands on a row")
    }

    /// The current row does not follow the one before: its table is damaged.
    pub fn out_of_order(&self) -> ReadError {
        let meta = self.meta.as_ref().expect("a block was read by the index");
        let (offset, _) = meta.block_range(self.blocks.start - 1);
        self.table().out_of_order(offset)
    }

    /// Loads the next block, or steps to the next partition or table; false at the end of all.
    async fn next_block(&mut self) -> Result<bool, ReadError> {
        (self.block, self.hot_rows) = (None, None);
        let Some(table) = self.tables.front().cloned() else { return Ok(false) };
        let Some(meta) = self.meta.clone().filter(|_| !self.blocks.is_empty()) else {
            return self.next_partition(&table).await.map(|()| true);
        };
        let (offset, len) = meta.block_range(self.blocks.start);
        let within = |(start, bytes): &(u64, Bytes)| {
            let skip = usize::try_from(offset - start).expect("blocks follow one another");
            (skip + len <= bytes.len()).then_some(skip)
        };
        let skip = match self.window.as_ref().and_then(within) {
            Some(skip) => skip,
            None => {
                self.next_window(&table, &meta).await?;
                0
            }
        };
        let (_, bytes) = self.window.as_ref().expect("just read");
        let block = table.decode_block(&bytes[skip..skip + len], offset)?;
        self.rows = table.rows(&block);
        block.prefix().clone_into(&mut self.key);
        self.block = Some(block);
        self.hot_rows = table.hot_rows(&meta, self.blocks.start);
        self.blocks.start += 1;
        Ok(true)
    }

    async fn next_partition(&mut self, table: &Table) -> Result<(), ReadError> {
        let partitions = table.partitions().await?;
        let next = self.meta.take().map_or(partitions.start, |meta| meta.partition + 1);
        if next < partitions.end {
            let meta = table.meta_uncached(next, self.meta_ahead.take()).await?;
            self.blocks = table.blocks(self.meta.insert(meta));
        } else {
            self.tables.pop_front();
            self.window = None;
        }
        Ok(())
    }

    /// Has the window begin with the next block, and starts to read what is behind it.
    async fn next_window(&mut self, table: &Table, meta: &Meta) -> Result<(), ReadError> {
        let partitions = &table.directory().await?.partitions[..table.partitions().await?.end];
        let start = |extent: &Extent, (offset, len): (u64, usize)| {
            let bytes = (WINDOW_BYTES.max(len) as u64).min(extent.filter.offset - offset);
            Ok::<_, ReadError>((offset, table.start_read(offset, bytes)?))
        };
        let (extent, first) = (&partitions[meta.partition].extent, meta.block_range(self.blocks.start));
        // How long the first block of a partition is was not known ahead.
        let (offset, reading) =
            match self.ahead.take().filter(|(offset, _)| *offset == first.0 && first.1 <= WINDOW_BYTES) {
                Some(ahead) => ahead,
                None => start(extent, first)?,
            };
        let bytes = reading.end().await?;
        self.fetched_bytes += bytes.len();
        let end = offset + bytes.len() as u64;
        self.window = Some((offset, bytes));
        let mut blocks = self.blocks.clone().map(|number| meta.block_range(number));
        if let Some(next) = blocks.find(|&(offset, len)| offset + len as u64 > end) {
            // Large rows are read one at a time: of many scans together they would take much memory.
            self.ahead = (next.1 <= WINDOW_BYTES).then(|| start(extent, next)).transpose()?;
        } else if let Some(Partition { extent, used_meta, .. }) =
            partitions.get(meta.partition + 1).map(Rc::as_ref)
        {
            self.ahead = Some(start(extent, (extent.start, 0))?);
            let is_wanted = used_meta.borrow().strong_count() == 0 && extent.meta_bytes() <= WINDOW_BYTES;
            self.meta_ahead = is_wanted.then(|| table.start_meta(extent)).transpose()?;
        }
        Ok(())
    }
}
