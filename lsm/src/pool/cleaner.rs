//! The cleaner frees the memory of pools, one chunk at a time.
//!
//! It passes a chunk twice. The first pass removes the rows that may go. If much of the chunk is then
//! dead, the second pass moves the other rows to the open chunk, which frees this one.
//!
//! | when | chunk | rows that go |
//! |---|---|---|
//! | a quarter of a pool is dead | its emptiest | useless tombstones, and rows that are declared dead |
//! | a flush or a declaration has begun a [round](Rounds) | each that may have such rows | the same |
//! | a very long row has become clean | its own | that row |
//! | memory is short | the oldest of all pools | also the clean rows that nobody used since the last visit |
//!
//! It works between turns, in proportion to the writes. If it falls behind, the next write waits for it.

use std::rc::{Rc, Weak};

use pinion_io::planted;
use smallvec::SmallVec;

use super::arena::Chunk;
use super::budget::Budget;
use super::key::{key_code, name_code};
use super::objects::Residence;
use super::record::{DEAD, ELEMENT, NEW, Record, Ref, USED};
use super::{Inner, Pool};
use crate::hash::hash_of;
use crate::ids::Timestamp;
use crate::slab::REGION_BYTES;

/// The records of one step. Their cache misses overlap.
const STEP_RECORDS: usize = 32;
/// The records that it passes between two turns, besides four for each new one.
const TURN_RECORDS: usize = 256;
/// A pool may always have this many dead bytes.
const DEAD_BYTES_MIN: usize = 64 << 10;
/// A write that has waited in vain for so many chunks evicts used rows too.
const FRUITLESS_CHUNKS_MAX: usize = 4;
/// A pool with this many 16ths of its chunk numbers in use evicts rows, however much memory is free.
pub(super) const CROWDED_SIXTEENTHS: usize = 12;

#[derive(Default)]
pub(super) struct Cleaner {
    sweep: Option<Sweep>,
    /// The chunks that eviction has visited since it last freed one, and their bytes.
    fruitless: (usize, usize),
    /// Eviction has found nothing. It rests until the pools exceed this, or more rows become evictable.
    resting_bytes: usize,
}

/// The work on one chunk.
struct Sweep {
    pool: Weak<Pool>,
    chunk: usize,
    serial: u64,
    offset: usize,
    evicts: bool,
    is_moving: bool,
}

/// A round makes the cleaner visit the chunks of a pool that have tombstones or rows that are declared dead.
#[derive(Default)]
pub(super) struct Rounds {
    /// The last round that a declaration began.
    of_declaration: u32,
    /// What the pool knew at the start of the round.
    declarations: u64,
    horizon: Timestamp,
    tombstone_bytes: usize,
}

impl Budget {
    /// Whether [`Budget::clean`] has work.
    #[inline]
    pub fn needs_cleaning(&self) -> bool {
        let cleaner = self.cleaner.borrow();
        cleaner.sweep.is_some() || !self.untidy.borrow().is_empty() || self.should_evict(&cleaner, 1)
    }

    #[inline]
    fn should_evict(&self, cleaner: &Cleaner, headroom: isize) -> bool {
        self.lacks_headroom(headroom)
            && self.usage().clean_bytes > 0
            && self.usage().bytes > cleaner.resting_bytes
    }

    /// Does a turn's share of the work.
    #[inline]
    pub fn clean(&self) {
        let records = TURN_RECORDS + 4 * self.added.take();
        if self.needs_cleaning() {
            let cleaner = &mut *self.cleaner.borrow_mut();
            (0..records / STEP_RECORDS).all(|_| self.step(cleaner, false));
            self.added.set(0);
        }
    }

    /// Call it after a write to `pool`. If the pools are well above their limits, it frees twice what they have gained.
    #[inline(always)]
    pub(super) fn relieve(&self, pool: &Pool) {
        if let grown_bytes @ 1.. = self.grown_bytes.get() {
            self.catch_up(pool, grown_bytes);
        }
    }

    #[cold]
    fn catch_up(&self, pool: &Pool, grown_bytes: usize) {
        let cleaner = &mut *self.cleaner.borrow_mut();
        let is_wasteful = || pool.inner.borrow().is_dead_beyond(2);
        let enough_bytes = self.usage().bytes.saturating_sub(2 * grown_bytes);
        while self.usage().bytes > enough_bytes
            && (self.should_evict(cleaner, -1) || is_wasteful())
            && self.step(cleaner, true)
        {}
        self.grown_bytes.set(0);
    }

    /// Takes one step if the pools are well above their limit. Returns false otherwise.
    pub fn shrink(&self) -> bool {
        let cleaner = &mut *self.cleaner.borrow_mut();
        self.should_evict(cleaner, -1) && self.step(cleaner, false)
    }

    /// More rows may be evictable now.
    pub(super) fn wake_eviction(&self) {
        if let Ok(mut cleaner) = self.cleaner.try_borrow_mut() {
            (cleaner.resting_bytes, cleaner.fruitless) = Default::default();
        }
    }

    /// Returns false if there is no work.
    fn step(&self, cleaner: &mut Cleaner, is_urgent: bool) -> bool {
        let Some(mut sweep) = cleaner.sweep.take().or_else(|| self.next_sweep(cleaner)) else { return false };
        let Some(pool) = sweep.pool.upgrade() else { return true };
        let spares_used = self.usage().dirty_bytes < self.limit()
            && !(is_urgent && cleaner.fruitless.0 >= FRUITLESS_CHUNKS_MAX);
        let inner = &mut *pool.inner.borrow_mut();
        let is_done = inner.advance(&mut sweep, spares_used);
        inner.account();
        let chunk = inner.rows.chunks()[sweep.chunk];
        if !is_done {
            cleaner.sweep = Some(sweep);
        } else if sweep.evicts && chunk.serial != sweep.serial {
            cleaner.fruitless = (0, 0);
        } else if sweep.evicts {
            inner.rows.requeue(sweep.chunk);
            cleaner.fruitless = (cleaner.fruitless.0 + 1, cleaner.fruitless.1 + chunk.end);
            // Two visits to every chunk have freed none.
            if cleaner.fruitless.1 > 2 * self.usage().bytes {
                (cleaner.resting_bytes, cleaner.fruitless) = (self.usage().bytes / 8 * 9, (0, 0));
            }
        }
        true
    }

    fn next_sweep(&self, cleaner: &Cleaner) -> Option<Sweep> {
        if self.should_evict(cleaner, 1) {
            let (pool, oldest) = self.oldest_chunk()?;
            let pool = pool.upgrade().expect("a pool takes its chunks out of the clock");
            let inner = pool.inner.borrow();
            // Dead records go before live rows do.
            let emptiest = inner.is_dead_beyond(16).then(|| inner.emptiest_chunk(8)).flatten();
            return Some(Sweep::new(&pool, emptiest.unwrap_or(oldest), emptiest.is_none()));
        }
        loop {
            let pool = self.untidy.borrow_mut().pop_front()?;
            let Some(pool) = pool.upgrade() else { continue };
            pool.is_untidy.set(false);
            if let Some((chunk, evicts)) = pool.inner.borrow().untidy_chunk() {
                pool.ask_for_cleaner();
                return Some(Sweep::new(&pool, chunk, evicts));
            }
        }
    }
}

impl Sweep {
    fn new(pool: &Rc<Pool>, chunk: usize, evicts: bool) -> Self {
        let serial = pool.inner.borrow().rows.chunks()[chunk].serial;
        Self { pool: Rc::downgrade(pool), chunk, serial, offset: 0, evicts, is_moving: false }
    }
}

impl Pool {
    pub(super) fn ask_for_cleaner(&self) {
        if !self.is_untidy.replace(true) {
            self.budget.untidy.borrow_mut().push_back(self.this.clone());
        }
    }
}

impl Chunk {
    /// Whether at least this part of its records is dead.
    const fn is_dead_by(&self, part: usize) -> bool {
        self.end > 0 && (self.end - self.live_bytes) * part >= self.end
    }
}

/// What the first pass may remove.
struct Limits {
    evictable: u32,
    floor: Timestamp,
    /// No later version is declared dead.
    declared: Option<Timestamp>,
}

impl Inner {
    /// Whether more than this part of the arena is dead.
    pub(super) const fn is_dead_beyond(&self, part: usize) -> bool {
        self.rows.dead_bytes() > self.rows.bytes() / part + DEAD_BYTES_MIN
    }

    /// Begins a round if more rows may have become useless. Returns whether the cleaner may have work.
    pub(super) fn follow_rules(&mut self, has_flushed: bool) -> bool {
        let (rules, rounds, tombstone_bytes) =
            (self.retention.rules(), &mut self.rounds, self.rows.tombstone_bytes());
        let passed = rules.drop_below.values().filter(|&&at| at < rules.safe_point);
        let declarations = passed.fold(0_u64, |sum, at| sum.wrapping_add(at.0));
        let has_declaration = std::mem::replace(&mut rounds.declarations, declarations) != declarations;
        let has_horizon =
            std::mem::replace(&mut rounds.horizon, rules.tombstone_horizon) != rules.tombstone_horizon;
        let has_tombstones = tombstone_bytes > 0 && (has_flushed || has_horizon)
            || tombstone_bytes > 2 * rounds.tombstone_bytes + DEAD_BYTES_MIN;
        rounds.tombstone_bytes = rounds.tombstone_bytes.min(tombstone_bytes);
        if has_declaration || has_tombstones {
            self.rows.round += 1;
            rounds.tombstone_bytes = tombstone_bytes;
            if has_declaration {
                rounds.of_declaration = self.rows.round;
            }
        }
        has_declaration
            || has_tombstones
            || self.is_dead_beyond(4)
            || self.is_crowded()
            || has_flushed && self.oversized_chunk().is_some()
    }

    /// The chunk of a clean row that is too long to be loaded. Requests of such sizes need its memory for their copies.
    fn oversized_chunk(&self) -> Option<usize> {
        let bytes_max = self.budget.loaded_bytes_max(false).max(REGION_BYTES);
        self.rows.chunks().iter().enumerate().position(|(number, chunk)| {
            chunk.is_single
                && chunk.end > bytes_max
                && self.rows.record(Ref::new(number, 0)).epoch() <= self.pins.evictable.get()
        })
    }

    const fn is_crowded(&self) -> bool {
        self.rows.sixteenths() >= CROWDED_SIXTEENTHS
    }

    /// The closed chunk with the largest dead share, if that is at least `part`.
    fn emptiest_chunk(&self, part: usize) -> Option<usize> {
        let chunks = self.rows.chunks().iter().enumerate();
        let sparse = chunks.filter(|(number, chunk)| chunk.is_dead_by(part) && !self.rows.is_open(*number));
        sparse.min_by_key(|(_, chunk)| (chunk.live_bytes << 10) / chunk.end).map(|(number, _)| number)
    }

    /// The next chunk to sweep although memory is not short, and whether to evict there.
    fn untidy_chunk(&self) -> Option<(usize, bool)> {
        let (rounds, mut chunks) = (&self.rounds, self.rows.chunks().iter().enumerate());
        if self.is_crowded() && self.usage.clean_bytes > self.usage.bytes / 4 {
            let live = chunks.filter(|(_, chunk)| chunk.end > 0);
            return live.min_by_key(|(_, chunk)| chunk.serial).map(|(number, _)| (number, true));
        }
        if let Some(number) = self.oversized_chunk() {
            return Some((number, true));
        }
        let is_due = |chunk: &Chunk| {
            let has_tombstones =
                chunk.round < self.rows.round && chunk.tombstone_bytes * 16 > chunk.live_bytes;
            chunk.end > 0 && (chunk.round < rounds.of_declaration || has_tombstones)
        };
        let due = chunks.find(|(_, chunk)| is_due(chunk)).map(|(number, _)| number);
        due.or_else(|| self.is_dead_beyond(4).then(|| self.emptiest_chunk(4))?).map(|number| (number, false))
    }

    /// Takes one step of a sweep. Returns true at its end.
    fn advance(&mut self, sweep: &mut Sweep, spares_used: bool) -> bool {
        let chunk = self.rows.chunks()[sweep.chunk];
        if chunk.serial != sweep.serial {
            return true;
        }
        if sweep.offset == chunk.end {
            self.rows.end_round(sweep.chunk);
            (sweep.offset, sweep.is_moving) = (0, true);
            let part = if self.budget.lacks_headroom(2) || sweep.evicts { 8 } else { 4 };
            return self.rows.is_open(sweep.chunk) || !chunk.is_dead_by(part);
        }
        self.mark_heads();
        let declared = self.retention.rules().drop_below.values().copied().max();
        let limits = Limits { evictable: self.pins.evictable.get(), floor: self.retention.floor(), declared };
        let mut leaving = SmallVec::<(Ref, bool), STEP_RECORDS>::new();
        for _ in 0..STEP_RECORDS {
            if sweep.offset == chunk.end {
                break;
            }
            let at = Ref::new(sweep.chunk, sweep.offset);
            let record = self.rows.record(at);
            sweep.offset += record.bytes();
            if record.has(DEAD) {
                continue;
            }
            let is_useless = self.is_useless(record, &limits);
            let is_evictable =
                sweep.evicts && (record.epoch() <= limits.evictable || planted::is("dirty-row-evicted"));
            if sweep.is_moving || is_useless || is_evictable && !(spares_used && self.is_used(record, &chunk))
            {
                self.prefetch_indexes(record);
                leaving.push((at, is_useless));
            } else if sweep.evicts && record.has(USED) {
                self.rows.set_flag(at, USED, false);
            }
        }
        for (at, is_useless) in leaving {
            if sweep.is_moving && !is_useless { self.relocate(at) } else { self.evict(at, is_useless) }
        }
        false
    }

    fn is_used(&self, record: Record<'_>, chunk: &Chunk) -> bool {
        record.has(USED)
            || record.has(ELEMENT) && self.objects.get(record.object()).scanned.get() >= chunk.serial
    }

    /// Whether readers may take the row for absent.
    fn is_useless(&self, record: Record<'_>, limits: &Limits) -> bool {
        let (at, is_element, rules) = (record.at(), record.has(ELEMENT), self.retention.rules());
        if record.epoch() > limits.evictable {
            return record.is_tombstone()
                && record.has(NEW)
                && record.epoch() == self.active.number
                && at <= limits.floor;
        }
        let key = || if is_element { &self.objects.get(record.object()).prefix[..] } else { record.key() };
        record.is_tombstone() && (is_element || at <= rules.tombstone_horizon)
            || limits.declared.is_some_and(|declared| at <= declared) && rules.is_dead_version(key(), at)
    }

    fn prefetch_indexes(&self, record: Record<'_>) {
        if record.has(ELEMENT) {
            self.objects.get(record.object()).elements.prefetch_leaf(name_code(record.name()));
        } else {
            self.heads.prefetch(hash_of(record.key()));
            self.head_order.prefetch_leaf(key_code(record.key()));
        }
    }

    fn evict(&mut self, at: Ref, is_useless: bool) {
        let record = self.rows.record(at);
        if is_useless {
            let declared = (!record.is_tombstone()).then(|| self.retention.rules().safe_point);
            self.exact_from = self.exact_from.max(declared.unwrap_or(record.at()));
        } else {
            self.budget.evicted.update(|rows| rows + 1);
            if !planted::is("evicted-object-stays-complete") {
                self.residence = Residence::Partial;
                if record.has(ELEMENT) {
                    self.objects.set_residence(record.object(), Residence::Partial);
                }
            }
        }
        self.remove(at);
    }

    fn relocate(&mut self, from: Ref) {
        let is_dirty = self.rows.record(from).epoch() > self.retention.flushed.get();
        let to = self.rows.relocate(from, is_dirty);
        self.repoint(from, to);
    }
}
