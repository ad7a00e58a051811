//! What the pools of an engine share: their memory, the order of eviction and the admission of cold rows.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Weak;

use super::Pool;
use super::cleaner::Cleaner;
use crate::slab::Slab;

/// Eviction between turns keeps this part of the limit free. Writes evict when the rows exceed the limit by as much.
const HEADROOM_PART: usize = 32;
/// A row that is read from a table takes at most this part of the limit, and an object the second.
const LOADED_PARTS: [usize; 2] = [64, 16];
/// The pool remembers one missed row for this many bytes of its limit.
const BYTES_PER_MISS: usize = 1024;

/// The memory of some pools.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// All of it, and the part that is not in the slab.
    pub bytes: usize,
    pub heap_bytes: usize,
    /// The rows and versions that no table has yet.
    pub dirty_bytes: usize,
    /// The other rows.
    pub clean_bytes: usize,
}

pub(crate) struct Budget {
    slab: Slab,
    usage: Cell<Usage>,
    /// Clean rows are evicted to keep all memory below this.
    limit: Cell<usize>,
    /// The estimated time to replay the writes that no table has yet.
    pub(super) replay_nanos: Cell<u64>,
    pub(super) evicted: Cell<u64>,
    /// All chunks, in the order in which eviction visits them.
    clock: RefCell<BTreeMap<u64, (Weak<Pool>, usize)>>,
    serial: Cell<u64>,
    /// The pools that may have work for the cleaner.
    pub(super) untidy: RefCell<VecDeque<Weak<Pool>>>,
    /// Records added since the cleaner last ran between turns.
    pub(super) added: Cell<usize>,
    /// The bytes of the chunks and objects that were added since the last [`Budget::relieve`].
    pub(super) grown_bytes: Cell<usize>,
    pub(super) cleaner: RefCell<Cleaner>,
    /// Fingerprints of the rows that were missed last.
    misses: RefCell<Vec<u16>>,
}

impl Budget {
    pub fn new(slab: Slab, limit: usize) -> Self {
        let (usage, replay_nanos, evicted, clock, serial, untidy, added, grown_bytes, cleaner, misses) =
            Default::default();
        let limit = Cell::new(limit);
        Self {
            slab,
            usage,
            limit,
            replay_nanos,
            evicted,
            clock,
            serial,
            untidy,
            added,
            grown_bytes,
            cleaner,
            misses,
        }
    }

    pub(super) const fn slab(&self) -> &Slab {
        &self.slab
    }

    #[inline]
    pub const fn usage(&self) -> Usage {
        self.usage.get()
    }

    #[inline]
    pub const fn limit(&self) -> usize {
        self.limit.get()
    }

    #[inline]
    pub fn set_limit(&self, bytes: usize) {
        self.limit.set(bytes);
    }

    pub const fn replay_nanos(&self) -> u64 {
        self.replay_nanos.get()
    }

    /// The rows that were evicted for lack of memory.
    pub const fn evicted(&self) -> u64 {
        self.evicted.get()
    }

    /// Follows the change of one pool.
    #[inline(always)]
    pub(super) fn change(&self, from: Usage, to: Usage) {
        self.usage.update(|all| Usage {
            bytes: all.bytes + to.bytes - from.bytes,
            heap_bytes: all.heap_bytes + to.heap_bytes - from.heap_bytes,
            dirty_bytes: all.dirty_bytes + to.dirty_bytes - from.dirty_bytes,
            clean_bytes: all.clean_bytes + to.clean_bytes - from.clean_bytes,
        });
    }

    /// Whether the rows leave less than this many times the headroom free. A negative number allows an excess.
    #[inline]
    pub(super) fn lacks_headroom(&self, times: isize) -> bool {
        let limit = self.limit.get();
        self.usage().bytes > limit.saturating_add_signed(-times * (limit / HEADROOM_PART) as isize)
    }

    /// Adds a chunk to the end of the clock. Returns its serial number, which is also the time of the clock.
    pub(super) fn enqueue(&self, pool: Weak<Pool>, chunk: usize) -> u64 {
        self.serial.update(|serial| serial + 1);
        self.clock.borrow_mut().insert(self.serial.get(), (pool, chunk));
        self.serial.get()
    }

    pub(super) fn dequeue(&self, serial: u64) {
        self.clock.borrow_mut().remove(&serial);
    }

    pub(super) const fn now(&self) -> u64 {
        self.serial.get()
    }

    /// The chunk that eviction visits next.
    pub(super) fn oldest_chunk(&self) -> Option<(Weak<Pool>, usize)> {
        self.clock.borrow().values().next().cloned()
    }

    #[inline(always)]
    pub(super) fn note_record(&self) {
        self.added.update(|records| records + 1);
    }

    /// A chunk was added to an arena or a history, or an object became dirty.
    pub(super) fn note_growth(&self, bytes: usize) {
        self.grown_bytes.update(|grown| grown + bytes);
    }

    pub(super) const fn loaded_bytes_max(&self, is_object: bool) -> usize {
        self.limit.get() / LOADED_PARTS[is_object as usize]
    }

    /// Whether to load a row, or a whole object, of `bytes` from the tables.
    ///
    /// A full pool admits it only if it was missed shortly before. Uniform reads of much data would
    /// otherwise pay for an insertion and an eviction each, and gain no hit.
    pub(super) fn admits(&self, hash: u64, bytes: usize, is_object: bool) -> bool {
        let (limit, usage) = (self.limit.get(), self.usage());
        if bytes > self.loaded_bytes_max(is_object) || self.lacks_headroom(-1) {
            return false;
        }
        if usage.bytes + bytes + 2 * limit / HEADROOM_PART <= limit {
            return true;
        }
        let (misses, wanted) = (&mut *self.misses.borrow_mut(), limit / BYTES_PER_MISS + 1);
        if !(wanted / 2..=wanted * 2).contains(&misses.len()) || misses.is_empty() {
            *misses = vec![0; wanted];
        }
        let slot = ((u128::from(hash) * misses.len() as u128) >> 64) as usize;
        std::mem::replace(&mut misses[slot], hash as u16 | 1) == hash as u16 | 1
    }
}
