//! The history of an epoch: the versions that its writes have displaced, oldest first.
//!
//! A write copies the old version here if someone may still need it, and then edits the row in place.
//! Versions become useless in about the order in which they arrive, so whole chunks are released.

use std::collections::VecDeque;

use super::budget::Budget;
use super::record::{self, CHUNKS_MAX, Record, Ref};
use crate::ids::Timestamp;
use crate::slab::{PIECE_BYTES_MIN, Piece, REGION_BYTES};

/// A new chunk has about this part of the history's bytes.
const CHUNK_PART: usize = 4;

#[derive(Default)]
pub(super) struct History {
    chunks: VecDeque<Chunk>,
    /// The number of chunks that were released. The first one that is left has the next number.
    released: usize,
    bytes: usize,
}

pub(super) struct Chunk {
    piece: Piece,
    end: usize,
    /// No read at or after this timestamp sees one of its versions.
    pub until: Timestamp,
    /// The last epoch that wrote one of them.
    pub epoch: u32,
    /// The same without the epoch of the history. The flush of this epoch needs them.
    pub frozen_epoch: u32,
}

impl History {
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether half of the chunk numbers are used up.
    #[inline]
    pub fn is_long(&self) -> bool {
        self.released + self.chunks.len() >= CHUNKS_MAX / 2
    }

    /// Copies a version that a write of `epoch` replaces at `until`.
    pub fn push(&mut self, budget: &Budget, old: Record<'_>, epoch: u32, until: Timestamp) -> Ref {
        let bytes = record::bytes_for(0, old.cell().bytes().len());
        if self.chunks.back().is_none_or(|last| last.end + bytes > last.piece.len().min(REGION_BYTES)) {
            let usual = (self.bytes / CHUNK_PART).clamp(PIECE_BYTES_MIN, REGION_BYTES);
            let piece = budget.slab().piece(usual.max(bytes));
            budget.note_growth(piece.len());
            self.bytes += piece.len();
            self.chunks.push_back(Chunk { piece, end: 0, until, epoch: 0, frozen_epoch: 0 });
        }
        let number = self.released + self.chunks.len();
        let chunk = self.chunks.back_mut().expect("one was added above");
        let at = Ref::new(number, chunk.end);
        record::write(&mut chunk.piece[chunk.end..][..bytes], old.stamp(), 0, old.cell());
        chunk.end += bytes;
        (chunk.until, chunk.epoch) = (chunk.until.max(until), chunk.epoch.max(old.epoch()));
        if old.epoch() != epoch {
            chunk.frozen_epoch = chunk.frozen_epoch.max(old.epoch());
        }
        at
    }

    /// A version, unless it was released.
    #[inline]
    pub fn get(&self, at: Ref) -> Option<Record<'_>> {
        let chunk = self.chunks.get(at.chunk().checked_sub(self.released + 1)?)?;
        Some(Record::new(&chunk.piece[at.offset()..]))
    }

    /// Releases the oldest chunks while they are useless. Reads before the result may miss their versions.
    pub fn release(&mut self, is_useless: impl Fn(&Chunk) -> bool) -> Timestamp {
        let mut until = Timestamp::ZERO;
        while let Some(chunk) = self.chunks.pop_front_if(|chunk| is_useless(chunk)) {
            self.released += 1;
            self.bytes -= chunk.piece.len();
            until = until.max(chunk.until);
        }
        until
    }
}
