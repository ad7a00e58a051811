//! The memory of a pool's rows: records that follow one another in chunks.
//!
//! New records go to the end of the *open* chunk. A removed record leaves a hole, which is never
//! reused. The [cleaner](super::cleaner) moves the other records away and frees the whole chunk. So the
//! memory follows the data, also when the sizes of the rows change.

use std::rc::{Rc, Weak};

use super::Pool;
use super::budget::Budget;
use super::record::{self, CHUNKS_MAX, DEAD, Record, Ref, Stamp};
use crate::cell::Cell;
use crate::slab::{PIECE_BYTES_MIN, Piece, REGION_BYTES, prefetch};

/// About what the indexes need for a row.
const INDEX_BYTES: usize = 32;
/// A new chunk has about this part of the arena's bytes, so that a small tree wastes little.
const CHUNK_PART: usize = 32;
/// A record that would take more than this part of a chunk gets its own.
const RECORD_PART: usize = 4;
/// The cache lines that are prefetched of a short record, and of a long one.
const LINES: [usize; 2] = [4, 9];
/// Free memory is prefetched this far ahead of the last record.
const AHEAD_BYTES: usize = 2048;

/// What is known about the records of a chunk.
#[derive(Clone, Copy, Default)]
pub(super) struct Chunk {
    /// The offset after its last record. 0 if the number is free.
    pub end: usize,
    /// Bytes of the records that are not dead, and of the tombstones among them.
    pub live_bytes: usize,
    pub tombstone_bytes: usize,
    /// Its position in the [clock](Budget::enqueue).
    pub serial: u64,
    /// The last [round](super::cleaner::Rounds) in which the cleaner has passed it.
    pub round: u32,
    /// Whether it was made for one record.
    pub is_single: bool,
}

pub(super) struct Arena {
    /// By chunk number.
    pieces: Vec<Option<Piece>>,
    chunks: Vec<Chunk>,
    free: Vec<usize>,
    /// The number of the open chunk, or 0.
    open: usize,
    /// Bytes of all pieces, of the dead records in them, and of the tombstones.
    bytes: usize,
    dead_bytes: usize,
    tombstone_bytes: usize,
    /// The sum of [`Arena::cost`] over the live records.
    cost: usize,
    /// The cleaner's current round, which new chunks need not take part in.
    pub round: u32,
    budget: Rc<Budget>,
    pool: Weak<Pool>,
}

impl Arena {
    pub fn new(budget: Rc<Budget>, pool: Weak<Pool>) -> Self {
        Self {
            pieces: vec![None],
            chunks: vec![Chunk::default()],
            free: Vec::new(),
            open: 0,
            bytes: 0,
            dead_bytes: 0,
            tombstone_bytes: 0,
            cost: 0,
            round: 0,
            budget,
            pool,
        }
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub const fn dead_bytes(&self) -> usize {
        self.dead_bytes
    }

    pub const fn tombstone_bytes(&self) -> usize {
        self.tombstone_bytes
    }

    pub const fn total_cost(&self) -> usize {
        self.cost
    }

    /// The part of the chunk numbers that is in use, in 16ths.
    #[inline]
    pub const fn sixteenths(&self) -> usize {
        (self.chunks.len() - self.free.len()) * 16 / CHUNKS_MAX
    }

    /// The chunks by number. The free ones have no records.
    pub fn chunks(&self) -> &[Chunk] {
        &self.chunks
    }

    pub const fn is_open(&self, chunk: usize) -> bool {
        chunk == self.open
    }

    #[inline(always)]
    fn bytes_at(&self, at: Ref) -> &[u8] {
        &self.pieces[at.chunk()].as_ref().expect("a record is in a chunk")[at.offset()..]
    }

    #[inline(always)]
    fn bytes_at_mut(&mut self, at: Ref) -> &mut [u8] {
        &mut self.pieces[at.chunk()].as_mut().expect("a record is in a chunk")[at.offset()..]
    }

    #[inline(always)]
    pub fn record(&self, at: Ref) -> Record<'_> {
        Record::new(self.bytes_at(at))
    }

    /// The memory that a record of `bytes` is counted for.
    #[inline(always)]
    pub fn cost(&self, at: Ref, bytes: usize) -> usize {
        let is_single = bytes > PIECE_BYTES_MIN / RECORD_PART && self.chunks[at.chunk()].is_single;
        INDEX_BYTES + if is_single { self.bytes_at(at).len() } else { bytes }
    }

    #[inline(always)]
    pub fn set_flag(&mut self, at: Ref, flag: u64, is_set: bool) {
        record::set_flag(self.bytes_at_mut(at), flag, is_set);
    }

    /// Prefetches the first cache lines of a record, which need not exist any more.
    #[inline(always)]
    pub fn prefetch(&self, at: Ref, is_long: bool) {
        if let Some(Some(piece)) = self.pieces.get(at.chunk()) {
            let start = piece.as_ptr().wrapping_add(at.offset());
            (0..LINES[0]).for_each(|line| prefetch(start.wrapping_add(line * 64)));
            if is_long {
                (LINES[0]..LINES[1]).for_each(|line| prefetch(start.wrapping_add(line * 64)));
            }
        }
    }

    /// The same for a record whose name and value have about `bytes`, up to the size of a page.
    #[inline]
    pub fn prefetch_bytes(&self, at: Ref, bytes: usize) {
        if let Some(Some(piece)) = self.pieces.get(at.chunk()) {
            let start = piece.as_ptr().wrapping_add(at.offset());
            (0..bytes.min(AHEAD_BYTES) / 64 + 2).for_each(|line| prefetch(start.wrapping_add(line * 64)));
        }
    }

    /// Whether a record probably ends beyond the cache lines of a short one.
    #[inline]
    pub fn is_long(&self, at: Ref) -> bool {
        self.record(at).bytes() > LINES[0] * 64 - 32
    }

    /// Adds a record whose key consists of two parts.
    #[inline]
    pub fn add(&mut self, stamp: Stamp, [front, back]: [&[u8]; 2], cell: Cell<'_>, spare: usize) -> Ref {
        let key_len = front.len() + back.len();
        let bytes = record::bytes_for(key_len, cell.bytes().len()) + spare;
        let at = self.reserve(bytes, matches!(cell, Cell::Tombstone), true);
        let key = record::write(&mut self.bytes_at_mut(at)[..bytes], stamp, key_len, cell);
        key[..front.len()].copy_from_slice(front);
        key[front.len()..].copy_from_slice(back);
        at
    }

    /// Replaces the cell of a record that [suits](Record::suits) it.
    #[inline(always)]
    pub fn overwrite(&mut self, at: Ref, stamp: Stamp, cell: Cell<'_>) {
        let place = self.bytes_at_mut(at);
        let old = Record::new(place);
        let (bytes, key_len, was_tombstone) = (old.bytes(), old.key().len(), old.is_tombstone());
        record::write(&mut place[..bytes], stamp, key_len, cell);
        if was_tombstone != matches!(cell, Cell::Tombstone) {
            self.count_tombstone(at, if was_tombstone { -(bytes as isize) } else { bytes as isize });
        }
    }

    /// Replaces all but the last `kept_bytes` of the value of a record. The result must suit it.
    pub fn overwrite_front(&mut self, at: Ref, stamp: Stamp, front: &[u8], kept_bytes: usize) {
        let place = self.bytes_at_mut(at);
        let bytes = Record::new(place).bytes();
        record::write_front(&mut place[..bytes], stamp, front, kept_bytes);
    }

    /// Moves a record to the open chunk.
    pub fn relocate(&mut self, from: Ref, keeps_spare: bool) -> Ref {
        let old = self.record(from);
        let (used, is_tombstone) = (old.used_bytes(), old.is_tombstone());
        let to = self.reserve(if keeps_spare { old.bytes() } else { used }, is_tombstone, false);
        let [Some(source), Some(target)] =
            self.pieces.get_disjoint_mut([from.chunk(), to.chunk()]).expect("the source is not open")
        else {
            unreachable!("a record is in a chunk")
        };
        let target = &mut target[to.offset()..];
        target[..used].copy_from_slice(&source[from.offset()..][..used]);
        if !keeps_spare {
            record::drop_spare(target);
        }
        self.remove(from);
        to
    }

    /// Marks a record as dead, and frees its chunk if that was the last one.
    #[inline]
    pub fn remove(&mut self, at: Ref) {
        let record = self.record(at);
        let bytes = record.bytes();
        if record.is_tombstone() {
            self.count_tombstone(at, -(bytes as isize));
        }
        self.set_flag(at, DEAD, true);
        self.cost -= self.cost(at, bytes);
        self.dead_bytes += bytes;
        let chunk = &mut self.chunks[at.chunk()];
        chunk.live_bytes -= bytes;
        if chunk.live_bytes == 0 {
            self.free_chunk(at.chunk());
        }
    }

    /// Moves a chunk to the end of the clock.
    pub fn requeue(&mut self, chunk: usize) {
        self.budget.dequeue(self.chunks[chunk].serial);
        self.chunks[chunk].serial = self.budget.enqueue(self.pool.clone(), chunk);
    }

    pub fn end_round(&mut self, chunk: usize) {
        self.chunks[chunk].round = self.round;
    }

    fn count_tombstone(&mut self, at: Ref, bytes: isize) {
        for sum in [&mut self.tombstone_bytes, &mut self.chunks[at.chunk()].tombstone_bytes] {
            *sum = sum.strict_add_signed(bytes);
        }
    }

    #[inline(always)]
    fn reserve(&mut self, bytes: usize, is_tombstone: bool, may_be_single: bool) -> Ref {
        let room =
            self.pieces[self.open].as_ref().map_or(0, |piece| piece.len() - self.chunks[self.open].end);
        let number = if bytes <= room { self.open } else { self.add_chunk(bytes, may_be_single) };
        let chunk = &mut self.chunks[number];
        let at = Ref::new(number, chunk.end);
        chunk.end += bytes;
        chunk.live_bytes += bytes;
        self.cost += self.cost(at, bytes);
        if is_tombstone {
            self.count_tombstone(at, bytes as isize);
        }
        // Otherwise the stores of the next records miss the cache, and hold up all later stores.
        let ahead = self.bytes_at(at).as_ptr().wrapping_add(AHEAD_BYTES);
        (0..bytes.min(AHEAD_BYTES).div_ceil(64)).for_each(|line| prefetch(ahead.wrapping_add(line * 64)));
        self.budget.note_record();
        at
    }

    #[cold]
    fn add_chunk(&mut self, record_bytes: usize, may_be_single: bool) -> usize {
        let usual = (self.bytes / CHUNK_PART).next_power_of_two().clamp(PIECE_BYTES_MIN, REGION_BYTES);
        let is_single = may_be_single && record_bytes > usual / RECORD_PART;
        let shared_bytes = || usual.max((record_bytes * RECORD_PART).min(REGION_BYTES));
        let piece = self.budget.slab().piece(if is_single { record_bytes } else { shared_bytes() });
        let number = self.free.pop().unwrap_or_else(|| {
            self.pieces.push(None);
            self.chunks.push(Chunk::default());
            self.chunks.len() - 1
        });
        self.bytes += piece.len();
        self.budget.note_growth(piece.len());
        self.pieces[number] = Some(piece);
        let serial = self.budget.enqueue(self.pool.clone(), number);
        self.chunks[number] = Chunk { serial, is_single, round: self.round, ..Chunk::default() };
        if !is_single {
            self.open = number;
        }
        self.pool.upgrade().iter().for_each(|pool| pool.ask_for_cleaner());
        number
    }

    #[cold]
    fn free_chunk(&mut self, number: usize) {
        let chunk = std::mem::take(&mut self.chunks[number]);
        self.budget.dequeue(chunk.serial);
        self.bytes -= self.pieces[number].take().expect("a chunk has memory").len();
        self.dead_bytes -= chunk.end;
        self.free.push(number);
        if self.open == number {
            self.open = 0;
        }
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        self.chunks.iter().filter(|chunk| chunk.end > 0).for_each(|chunk| self.budget.dequeue(chunk.serial));
    }
}
