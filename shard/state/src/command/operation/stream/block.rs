//! A block: the ids of up to 100 consecutive entries.
//!
//! A block consists of varints: its number, `added`, `bytes` and `last_added`, and then one triple
//! for each run of ids. A triple is the milliseconds since the previous run, the first sequence
//! number and the length of the run.

use std::ops::Range;

use super::Id;
use super::codec::{put_numbers, take_numbers};
use super::rows::{Kind, Name, Rows};
use crate::command::tx::{Done, Tx};
use crate::encoding::row::RowError;

/// A block is sealed after this many entries. It equals the default `stream-node-max-entries` of
/// Redis, so that an approximate trim removes the same entries.
pub const BLOCK_ENTRIES: u64 = 100;

#[derive(Default)]
pub(super) struct Block {
    pub number: u64,
    /// Entries that were ever added to the block.
    pub added: u64,
    /// About the bytes of its entries. A deletion subtracts the average, so that it needs no read.
    pub bytes: u64,
    /// The id of the last entry that was added, even if that entry was deleted.
    pub last_added: Id,
    /// The entries that exist, in ascending order. Only [`Block::delete`] may remove any.
    pub ids: Vec<Id>,
    /// The triples that were decoded, without the last one, and the number of their ids. An append leaves them valid.
    closed_runs: (Vec<u8>, usize),
}

impl Block {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_numbers(
            out,
            &[self.number, self.added, self.bytes, self.last_added.ms, self.last_added.sequence],
        );
        let (closed, open) = self.ids.split_at(self.closed_runs.1);
        out.extend_from_slice(&self.closed_runs.0);
        let mut previous_ms = closed.last().map_or(0, |id| id.ms);
        for run in open.chunk_by(|a, b| a.ms == b.ms && a.sequence + 1 == b.sequence) {
            put_numbers(out, &[run[0].ms - previous_ms, run[0].sequence, run.len() as u64]);
            previous_ms = run[0].ms;
        }
    }

    pub fn decode(mut input: &[u8]) -> Option<Self> {
        let [number, added, bytes, ms, sequence] = take_numbers(&mut input)?;
        let last_added = Id { ms, sequence };
        let (mut ids, mut ms) = (Vec::with_capacity(added.min(BLOCK_ENTRIES) as usize + 4), 0_u64);
        let (runs, mut closed) = (input, (0, 0));
        while !input.is_empty() {
            closed = (runs.len() - input.len(), ids.len());
            let [elapsed_ms, first, len] = take_numbers(&mut input).filter(|run| run[2] <= BLOCK_ENTRIES)?;
            ms = ms.checked_add(elapsed_ms)?;
            // Most runs are short. A constant count spares them a mispredicted branch.
            let (end, id) =
                (ids.len() + len as usize, |offset| Id { ms, sequence: first.wrapping_add(offset) });
            ids.extend([id(0), id(1), id(2), id(3)]);
            (4..len).for_each(|offset| ids.push(id(offset)));
            ids.truncate(end);
        }
        Some(Self {
            number,
            added,
            bytes,
            last_added,
            ids,
            closed_runs: (runs[..closed.0].to_vec(), closed.1),
        })
    }

    /// Decodes the row of a sealed block.
    pub fn from_row(cell: &[u8]) -> Result<Self, RowError> {
        let block = cell.strip_prefix(&[Kind::Block as u8]).and_then(Self::decode);
        block.filter(|block| !block.ids.is_empty()).ok_or_else(|| RowError::of(cell))
    }

    /// Writes the row of a sealed block.
    pub fn write(&self, tx: &mut Tx, rows: &Rows) -> Done {
        let mut cell = vec![Kind::Block as u8];
        self.encode(&mut cell);
        rows.put(tx, Name::Numbered(self.number), cell)
    }

    /// Deletes the entries at these indexes, and their rows. Returns their share of the bytes.
    pub fn delete(&mut self, tx: &mut Tx, rows: &Rows, indexes: Range<usize>) -> Done<u64> {
        let bytes = (self.bytes * indexes.len() as u64).checked_div(self.ids.len() as u64).unwrap_or(0);
        self.bytes -= bytes;
        self.closed_runs = Default::default();
        tx.removed.bytes += bytes as usize;
        self.ids.drain(indexes).try_for_each(|id| rows.delete(tx, Name::Entry(self.number, id)))?;
        Ok(bytes)
    }
}
