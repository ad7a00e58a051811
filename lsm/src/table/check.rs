//! Checking a whole table against the disk, piece by piece.
//!
//! The file is read to its end and compared with its hash: that needs no memory beyond the piece. Only when it does not fit,
//! every block is read by itself, to tell what is lost; what fits then was a fault of reading.

use std::rc::Rc;

use pinion_io::planted;
use xxhash_rust::xxh3::Xxh3;

use super::partition::Extent;
use super::{Damage, Meta, Table};
use crate::engine::EngineShared;
use crate::error::{Flaw, ReadError};
use crate::format::corruption;
use crate::tokens::{IoClass, Slack};

/// Bytes read at once, unless a single block is larger.
const PIECE_BYTES: u64 = 256 << 10;

/// A table that is being checked.
pub(crate) struct Check {
    /// Of the bytes before `at`.
    hash: Box<Xxh3>,
    at: u64,
    /// The file does not fit its hash, or not all of it can be read: block by block it shows where.
    blocks: Option<Box<Blocks>>,
    /// It did not fit before, and all blocks were sound.
    again: bool,
    /// What the disk does not read counts as damage.
    pub gives_up: bool,
}

#[derive(Default)]
struct Blocks {
    partition: usize,
    /// That of the partition, once it was read.
    meta: Option<Meta>,
    next: usize,
    damaged: usize,
}

/// The progress of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckProgress {
    /// So many bytes were read, and there may be more.
    Read(u64),
    /// The table is checked. `misread`: it did not fit at first, and is not damaged.
    Over { misread: bool },
}

impl Check {
    pub fn new() -> Self {
        Self { hash: Box::new(Xxh3::new()), at: 0, blocks: None, again: false, gives_up: false }
    }

    /// Reads the next piece. Damage is noted in the table.
    ///
    /// # Errors
    /// When the disk fails: the next call tries the same piece again.
    pub async fn go_on(&mut self, table: &Rc<Table>) -> Result<CheckProgress, ReadError> {
        if self.blocks.is_some() {
            return self.read_blocks(table).await;
        }
        if self.at == table.footer_at() {
            return self.judge(table).await;
        }
        let len = (table.footer_at() - self.at).min(PIECE_BYTES);
        match table.read(self.at, len).await {
            Ok(bytes) => {
                self.hash.update(&bytes);
                self.at += len;
                Ok(CheckProgress::Read(len))
            }
            Err(error) if !self.gives_up => Err(error),
            Err(_) => self.look_closer(table).await,
        }
    }

    /// The file was read to its footer.
    async fn judge(&mut self, table: &Rc<Table>) -> Result<CheckProgress, ReadError> {
        let (expected, found) = (table.info.file_hash, self.hash.digest());
        let fits = found == expected || planted::is("scrub-without-comparison");
        if fits && table.footer().await.is_ok() {
            table.acquit();
            return Ok(CheckProgress::Over { misread: self.again });
        }
        if found != expected && self.again {
            // Behind the blocks, where nobody reads.
            let cause = corruption(table.path(), 0, Flaw::Checksum, expected, found).into();
            table.note(Damage { bytes: 0, keys: None, ..table.damage(None, 0, cause) });
            return Ok(CheckProgress::Over { misread: false });
        }
        self.look_closer(table).await
    }

    /// Goes on block by block. Without footer and directory no row of the table is found.
    async fn look_closer(&mut self, table: &Rc<Table>) -> Result<CheckProgress, ReadError> {
        match table.load_directory().await {
            Ok(_) => {
                self.blocks = Some(Box::default());
                Ok(CheckProgress::Read(0))
            }
            Err(error @ ReadError::Disk(_)) if !self.gives_up => Err(error),
            Err(cause) => {
                table.note(table.damage(None, table.footer_at(), cause));
                Ok(CheckProgress::Over { misread: false })
            }
        }
    }

    async fn read_blocks(&mut self, table: &Rc<Table>) -> Result<CheckProgress, ReadError> {
        let blocks = self.blocks.as_mut().expect("the caller has seen them");
        let (partitions, mut read) = (&table.directory().await?.partitions, 0);
        while let Some(partition) = partitions.get(blocks.partition).filter(|_| read < PIECE_BYTES) {
            read += blocks.read_next(table, &partition.extent, self.gives_up).await?;
        }
        if read == 0 {
            if blocks.damaged > 0 {
                return Ok(CheckProgress::Over { misread: false });
            }
            *self = Self { again: true, gives_up: self.gives_up, ..Self::new() };
        }
        Ok(CheckProgress::Read(read))
    }
}

impl Blocks {
    /// Reads the meta of the partition at `extent`, or its next block; answers how many bytes these were.
    async fn read_next(&mut self, table: &Table, extent: &Extent, gives_up: bool) -> Result<u64, ReadError> {
        let block = self.meta.as_ref().map(|meta| meta.block_range(self.next));
        let (offset, bytes) = block.unwrap_or((extent.filter.offset, extent.meta_bytes()));
        let read = match block {
            None => table.load_meta(self.partition, extent, None).await.map(|meta| self.meta = Some(meta)),
            Some(_) => table
                .read(offset, bytes as u64)
                .await
                .and_then(|bytes| table.open_block(&bytes, offset))
                .map(drop),
        };
        match read {
            Err(error @ ReadError::Disk(_)) if !gives_up => return Err(error),
            Err(cause) => {
                table.note(table.damage(self.meta.as_ref(), offset, cause));
                self.damaged += 1;
            }
            Ok(()) => {}
        }
        self.next += usize::from(block.is_some());
        if self.meta.as_ref().is_none_or(|meta| self.next == meta.index.len()) {
            (self.partition, self.meta, self.next) = (self.partition + 1, None, 0);
        }
        Ok(bytes as u64)
    }
}

impl Table {
    /// Reads the whole file and compares it with its checksums. Somebody waits for that, so it waits for no tokens.
    pub async fn verify(self: &Rc<Self>, engine: &EngineShared, class: IoClass) -> Result<(), ReadError> {
        let mut check = Check::new();
        while let CheckProgress::Read(bytes) = check.go_on(self).await? {
            engine.take_tokens(class, bytes, || Slack::NONE).await;
            engine.spawner.pace().await;
        }
        self.damages().into_iter().next().map_or(Ok(()), |damage| Err(damage.cause))
    }
}
