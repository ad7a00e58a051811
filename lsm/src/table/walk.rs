//! Walking the keys of a sorted run of tables, both ways, through the cache.

use std::ops::Range;
use std::rc::Rc;

use super::ahead::ReadAhead;
use super::block::Block;
use super::{Meta, Table};
use crate::cell::Stored;
use crate::error::ReadError;
use crate::ids::Timestamp;

/// Stands at a key of tables that follow one another, or at none, and knows its newest visible version.
pub(crate) struct RunWalk {
    tables: Vec<Rc<Table>>,
    at: Timestamp,
    key: Vec<u8>,
    valid: bool,
    /// The newest visible version of the key: its table, block and row.
    visible: Option<(usize, Rc<Block>, usize)>,
    /// The first row, in the way of the walk, that is not of the key.
    next: Option<Spot>,
    ahead: ReadAhead,
    /// Whether a move that needs the disk stays pending forever instead of starting a read.
    pub avoids_io: bool,
}

#[derive(Clone)]
struct Spot {
    table: usize,
    meta: Rc<Meta>,
    number: usize,
    block: Rc<Block>,
    /// Between the rows of the table in this block, or behind them.
    row: usize,
    rows: Range<usize>,
}

impl RunWalk {
    /// A walk at no key, which sees versions at or before `at`.
    pub fn new(tables: Vec<Rc<Table>>, at: Timestamp) -> Self {
        Self {
            tables,
            at,
            key: Vec::new(),
            valid: false,
            visible: None,
            next: None,
            ahead: ReadAhead::default(),
            avoids_io: false,
        }
    }

    /// The key it stands at.
    pub fn key(&self) -> Option<&[u8]> {
        self.valid.then_some(&self.key)
    }

    /// The newest visible version of the key it stands at, and the table that holds it.
    pub fn visible(&self) -> Option<(Timestamp, Stored<'_>, &Rc<Table>)> {
        let (table, block, row) = self.visible.as_ref()?;
        let row = block.row(*row);
        Some((row.at, row.cell, &self.tables[*table]))
    }

    /// Moves to the first key at or after `key`.
    pub async fn seek(&mut self, key: &[u8]) -> Result<(), ReadError> {
        self.ahead = ReadAhead::default();
        let table = self.tables.partition_point(|table| table.info.ends_before(key));
        self.next = match self.tables.get(table).cloned() {
            None => None,
            Some(found) => {
                let spot = self.block_of(table, key.max(&found.info.min)).await?;
                Some(Spot { row: spot.block.lower_bound(key).max(spot.rows.start), ..spot })
            }
        };
        self.next().await
    }

    /// Moves to the last key before `key`, or to the last of all.
    pub async fn seek_before(&mut self, key: Option<&[u8]>) -> Result<(), ReadError> {
        self.ahead = ReadAhead::backward();
        let end = self.tables.len();
        let after = key.map_or(end, |key| self.tables.partition_point(|table| *table.info.min < *key));
        self.next = match after.checked_sub(1) {
            None => None,
            Some(table) => {
                // The index knows keys within the table only.
                let spot = match key.filter(|key| **key <= *self.tables[table].info.max) {
                    Some(key) => self.block_of(table, key).await?,
                    None => self.last_of(table, self.partitions(table).await?.end - 1).await?,
                };
                let row = key.map_or(spot.rows.end, |key| spot.block.lower_bound(key).min(spot.rows.end));
                self.before(Spot { row, ..spot }).await?
            }
        };
        self.previous().await
    }

    /// Moves to the next key. Only after [`RunWalk::seek`] and itself.
    pub async fn next(&mut self) -> Result<(), ReadError> {
        if let Some(Spot { block, row, rows, .. }) = &self.next
            && let (row, Some(other)) = (*row, block.other_key(*row, *row + 1..rows.end))
        {
            self.stand_in_block(row..other, other);
            return Ok(());
        }
        self.visible = None;
        let start = match self.next.take() {
            Some(spot) => self.settled(spot).await?,
            None => None,
        };
        let Some(mut spot) = start else {
            self.valid = false;
            return Ok(());
        };
        self.valid = true;
        spot.block.copy_key(spot.row, &mut self.key);
        loop {
            if self.visible.is_none() && spot.block.row(spot.row).at <= self.at {
                self.visible = Some((spot.table, spot.block.clone(), spot.row));
            }
            spot.row += 1;
            match self.settled(spot).await? {
                Some(next) if next.block.key_is(next.row, &self.key) => spot = next,
                other => {
                    self.next = other;
                    return Ok(());
                }
            }
        }
    }

    /// Moves to the previous key. Only after [`RunWalk::seek_before`] and itself.
    pub async fn previous(&mut self) -> Result<(), ReadError> {
        if let Some(Spot { block, row, rows, .. }) = &self.next
            && let (row, Some(other)) = (*row, block.other_key(*row, (rows.start..*row).rev()))
        {
            self.stand_in_block(other + 1..row + 1, other);
            return Ok(());
        }
        self.visible = None;
        let Some(mut spot) = self.next.take() else {
            self.valid = false;
            return Ok(());
        };
        self.valid = true;
        spot.block.copy_key(spot.row, &mut self.key);
        loop {
            // From the oldest version to the newest: the last visible one counts.
            if spot.block.row(spot.row).at <= self.at {
                self.visible = Some((spot.table, spot.block.clone(), spot.row));
            }
            match self.before(spot).await? {
                Some(next) if next.block.key_is(next.row, &self.key) => spot = next,
                other => {
                    self.next = other;
                    return Ok(());
                }
            }
        }
    }

    /// Stands at the key whose versions are `versions` in the block of `next`, where `next` is another row. Most steps end
    /// here: only those that leave the block may wait.
    #[inline]
    fn stand_in_block(&mut self, versions: Range<usize>, next: usize) {
        let spot = self.next.as_mut().expect("a block is at hand");
        spot.row = next;
        let block = &spot.block;
        block.copy_key(versions.start, &mut self.key);
        let found = versions.into_iter().find(|&row| block.row(row).at <= self.at);
        match (&mut self.visible, found) {
            (Some((table, held, row)), Some(found)) if Rc::ptr_eq(held, block) => {
                (*table, *row) = (spot.table, found);
            }
            (visible, found) => *visible = found.map(|row| (spot.table, block.clone(), row)),
        }
        self.valid = true;
    }

    /// Precedes every access to a table that may read the disk.
    async fn require(&self, is_cached: impl FnOnce() -> bool) {
        if self.avoids_io && !is_cached() {
            std::future::pending::<()>().await;
        }
    }

    async fn partitions(&self, table: usize) -> Result<Range<usize>, ReadError> {
        self.require(|| self.tables[table].file.directory.get().is_some()).await;
        self.tables[table].partitions().await
    }

    /// The first row of the table in the block to which `key` belongs.
    async fn block_of(&mut self, table: usize, key: &[u8]) -> Result<Spot, ReadError> {
        self.require(|| self.tables[table].held_meta(key).is_some_and(|meta| !meta.is_empty())).await;
        let (meta, number) = self.tables[table].seek(key).await?;
        self.spot(table, meta, number).await
    }

    /// The first row of the table in a block.
    async fn spot(&mut self, table: usize, meta: Rc<Meta>, number: usize) -> Result<Spot, ReadError> {
        self.require(|| !meta.blocks[number].is_empty()).await;
        let block = self.ahead.block(&self.tables[table], &meta, number).await?;
        let rows = self.tables[table].rows(&block);
        Ok(Spot { table, meta, number, block, row: rows.start, rows })
    }

    /// The same of the table's first block in a partition.
    async fn first_of(&mut self, table: usize, partition: usize) -> Result<Spot, ReadError> {
        self.require(|| self.tables[table].peek_meta(partition).is_some()).await;
        let meta = self.tables[table].meta(partition).await?;
        let first = self.tables[table].blocks(&meta).start;
        self.spot(table, meta, first).await
    }

    /// The same of its last one.
    async fn last_of(&mut self, table: usize, partition: usize) -> Result<Spot, ReadError> {
        self.require(|| self.tables[table].peek_meta(partition).is_some()).await;
        let meta = self.tables[table].meta(partition).await?;
        let last = self.tables[table].blocks(&meta).end - 1;
        self.spot(table, meta, last).await
    }

    /// The spot itself, or the next row if it is past its block.
    async fn settled(&mut self, mut spot: Spot) -> Result<Option<Spot>, ReadError> {
        while spot.row >= spot.rows.end {
            let Spot { table, meta, number, .. } = spot;
            spot = if number + 1 < self.tables[table].blocks(&meta).end {
                self.spot(table, meta, number + 1).await?
            } else if meta.partition + 1 < self.partitions(table).await?.end {
                self.first_of(table, meta.partition + 1).await?
            } else {
                if table + 1 == self.tables.len() {
                    return Ok(None);
                }
                self.first_of(table + 1, self.partitions(table + 1).await?.start).await?
            };
        }
        Ok(Some(spot))
    }

    /// The row before the spot.
    async fn before(&mut self, mut spot: Spot) -> Result<Option<Spot>, ReadError> {
        while spot.row <= spot.rows.start {
            let Spot { table, meta, number, .. } = spot;
            spot = if number > self.tables[table].blocks(&meta).start {
                self.spot(table, meta, number - 1).await?
            } else if meta.partition > self.partitions(table).await?.start {
                self.last_of(table, meta.partition - 1).await?
            } else {
                let Some(table) = table.checked_sub(1) else { return Ok(None) };
                self.last_of(table, self.partitions(table).await?.end - 1).await?
            };
            spot.row = spot.rows.end;
        }
        Ok(Some(Spot { row: spot.row - 1, ..spot }))
    }
}
