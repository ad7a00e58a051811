//! The memtable: the rows that are not in tables yet. It has one writer, and is designed for few
//! dependent cache misses.
//!
//! Entries are stored in an [arena](arena) on huge pages. A [hash index](points) finds the newest
//! version of a key with 2 misses (slot, entry). [`Memtable::prefetch_slot`] and
//! [`Memtable::prefetch_entry`] overlap these misses across a batch. An [ordered index](order)
//! serves cursors and the flush, and is updated only for new keys.
//!
//! `examples/points.rs` measured the following thread CPU times on a shared 2-core AMD EPYC virtual
//! machine, on 22 November 2026, while other work ran. It used 1 million uniformly chosen keys of
//! 28 bytes with values of 128 bytes. Each figure includes 15 ns to generate the key.
//!
//! | operation | ns |
//! |---|---|
//! | get, one by one | 422 |
//! | get, prefetched by 4, 16, 64 | 152, 98, 107 |
//! | put over an old key, one by one | 1079 |
//! | put over an old key, prefetched by 16 | 623 |
//! | put of a new key, one by one, page faults included | 1240 |
//!
//! Invariants:
//! - The versions of a key are linked from the newest timestamp to the oldest.
//! - Every key is in both indexes.
//! - Entries never move while the memtable lives.
//! - Only the newest entry of a key is ever overwritten.

mod arena;
mod cursor;
mod order;
mod points;
#[cfg(test)]
mod tests;

use std::cell::{Cell as StdCell, RefCell};
use std::rc::Rc;

use arena::{Arena, Ref};
use order::Order;
use points::Points;

pub(crate) use cursor::MemtableCursor;

use crate::cell::Cell;
use crate::ids::Timestamp;
use crate::slab::Slab;

/// The least and the most room that a value gets after it has outgrown its entry.
const SPARE_BYTES: [usize; 2] = [64, 512];

/// An in-memory buffer of unflushed rows, indexed by hash and by key order.
pub(crate) struct Memtable {
    inner: RefCell<Inner>,
    /// Bytes of all memtables in the budget, and how many of them are this one's.
    budgeted: Rc<StdCell<usize>>,
    share: StdCell<usize>,
}

struct Inner {
    arena: Arena,
    points: Points,
    order: Order,
    rows: usize,
    /// Rises with every new key: spots of the ordered index are valid for one stamp.
    stamp: u64,
    /// The last entry, and the last one that must not be overwritten.
    last: Ref,
    frozen: Ref,
    /// What the overwritten versions would take. It counts as used until the memtable is sealed, so that a restart has
    /// no more to replay than without overwriting.
    overwritten_bytes: usize,
    longest_cell_bytes: usize,
}

impl Memtable {
    /// An empty memtable, which owns no memory of the slab. What it will own counts as `budgeted`.
    pub fn new(slab: &Slab, budgeted: &Rc<StdCell<usize>>) -> Self {
        let inner = Inner {
            arena: Arena::new(slab.clone()),
            points: Points::new(slab.clone()),
            order: Order::default(),
            rows: 0,
            stamp: 0,
            last: Ref::NONE,
            frozen: Ref::NONE,
            overwritten_bytes: 0,
            longest_cell_bytes: 0,
        };
        Self { inner: RefCell::new(inner), budgeted: budgeted.clone(), share: StdCell::new(0) }
    }

    /// Adds a version.
    ///
    /// # Panics
    /// When `at` lies before the newest version of the key: versions of a key are written in their order.
    pub fn put(&self, key: &[u8], hash: u64, at: Timestamp, cell: Cell<'_>) {
        self.write(key, hash, at, cell, false);
    }

    /// Like [`Memtable::put`]. If it `may_overwrite`, the version replaces the previous one unless that is frozen.
    pub fn write(&self, key: &[u8], hash: u64, at: Timestamp, cell: Cell<'_>, may_overwrite: bool) {
        let inner = &mut *self.inner.borrow_mut();
        inner.longest_cell_bytes = inner.longest_cell_bytes.max(cell.bytes().len());
        if let Some((place, newest, entry)) = inner.find(key, hash) {
            assert!(entry.at() <= at, "a version at {at} after one at {}", entry.at());
            let (anchor, may_overwrite) = (entry.anchor(newest), may_overwrite && newest > inner.frozen);
            if may_overwrite && inner.arena.overwrite(newest, at, cell) {
                inner.overwritten_bytes += arena::HEADER_BYTES + key.len() + cell.bytes().len();
            } else {
                inner.last = inner.arena.push(key, at, cell, newest, anchor);
                if may_overwrite {
                    inner.arena.add_spare(
                        inner.last,
                        (cell.bytes().len() / 2).clamp(SPARE_BYTES[0], SPARE_BYTES[1]),
                    );
                }
                inner.arena.set_newest(anchor, inner.last);
                inner.points.replace(place, inner.last, arena::is_long(key, cell));
                inner.rows += 1;
            }
        } else {
            inner.last = inner.arena.push(key, at, cell, Ref::NONE, Ref::NONE);
            inner.points.insert(hash, inner.last, arena::is_long(key, cell));
            inner.order.insert(inner.last, &inner.arena);
            (inner.rows, inner.stamp) = (inner.rows + 1, inner.stamp + 1);
        }
        self.count(inner.bytes());
    }

    pub fn longest_cell_bytes(&self) -> usize {
        self.inner.borrow().longest_cell_bytes
    }

    fn count(&self, bytes: usize) {
        self.budgeted.set(self.budgeted.get() + bytes - self.share.replace(bytes));
    }

    /// Protects all versions so far from being overwritten.
    pub fn freeze(&self) {
        let inner = &mut *self.inner.borrow_mut();
        inner.frozen = inner.last;
    }

    /// Stops counting the overwritten versions.
    pub fn seal(&self) {
        let inner = &mut *self.inner.borrow_mut();
        inner.overwritten_bytes = 0;
        self.count(inner.bytes());
    }

    /// Gives `with` the newest version at or before `at`. `with` must not write to this memtable.
    #[inline(always)]
    pub fn get<R>(
        &self,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        with: impl FnOnce(Timestamp, Cell<'_>) -> R,
    ) -> Option<R> {
        let inner = self.inner.borrow();
        let (_, newest, entry) = inner.find(key, hash)?;
        let was_read = entry.was_read();
        let entry = if entry.at() <= at { entry } else { inner.visible(entry.older(), at)? };
        let found = with(entry.at(), entry.cell());
        drop(inner);
        // Who reads within `with` may miss the note.
        if !was_read && let Ok(mut inner) = self.inner.try_borrow_mut() {
            inner.arena.set_read(newest);
        }
        Some(found)
    }

    /// Asks for the index slot of a hash: the first step of a batch of reads.
    #[inline]
    pub fn prefetch_slot(&self, hash: u64) {
        self.inner.borrow().points.prefetch(hash);
    }

    /// Asks for the entry of a hash: the second step, after all first steps. Answers whether there is one; may rarely say
    /// yes for another key.
    #[inline]
    pub fn prefetch_entry(&self, hash: u64) -> bool {
        let inner = &*self.inner.borrow();
        inner
            .points
            .find(hash, |at, is_long| {
                inner.prefetch(at, is_long);
                true
            })
            .is_some()
    }

    /// As [`Memtable::prefetch_entry`], for a put: when the key is new, asks for its place in the order instead.
    #[inline]
    pub fn prefetch_put(&self, key: &[u8], hash: u64) {
        if !self.prefetch_entry(hash) {
            self.inner.borrow().order.prefetch(key);
        }
    }

    /// Whether it holds memory that no budget counts.
    pub fn has_left_budget(&self) -> bool {
        self.share.get() == 0 && self.bytes() > 0
    }

    /// Counts no longer, although readers may hold it for a while.
    pub fn leave_budget(&self) {
        self.budgeted.set(self.budgeted.get() - self.share.take());
    }

    /// Bytes of memory held.
    pub fn bytes(&self) -> usize {
        self.inner.borrow().bytes()
    }

    /// Those of them that hold something: the last chunk of rows has room left.
    pub fn filled_bytes(&self) -> usize {
        let inner = self.inner.borrow();
        inner.bytes() - inner.arena.bytes() + inner.arena.row_bytes()
    }

    /// Bytes that its rows take.
    pub fn row_bytes(&self) -> usize {
        let inner = self.inner.borrow();
        inner.arena.row_bytes() + inner.overwritten_bytes
    }

    /// About the bytes that the newest versions of its keys take.
    pub fn newest_bytes(&self) -> u64 {
        let inner = self.inner.borrow();
        (inner.arena.row_bytes() as u64 * inner.stamp).checked_div(inner.rows as u64).unwrap_or(0)
    }

    /// Versions held.
    #[cfg(test)]
    pub fn rows(&self) -> usize {
        self.inner.borrow().rows
    }

    /// Keys held.
    #[cfg(test)]
    pub fn keys(&self) -> usize {
        self.inner.borrow().order.len()
    }
}

impl Drop for Memtable {
    fn drop(&mut self) {
        self.leave_budget();
    }
}

impl Inner {
    const fn bytes(&self) -> usize {
        self.arena.bytes() + self.points.bytes() + self.order.bytes() + self.overwritten_bytes
    }

    #[inline(always)]
    fn prefetch(&self, at: Ref, is_long: bool) {
        self.arena.prefetch(at);
        if is_long {
            self.arena.prefetch_rest(at);
        }
    }

    /// The newest version of a key.
    #[inline(always)]
    fn find(&self, key: &[u8], hash: u64) -> Option<(points::KeyLocation, Ref, arena::Entry<'_>)> {
        let mut entry = None;
        let (place, newest) = self.points.find(
            hash,
            #[inline(always)]
            |at, is_long| {
                if is_long {
                    self.prefetch(at, true);
                }
                entry.insert(self.arena.entry(at)).key() == key
            },
        )?;
        Some((place, newest, entry?))
    }

    fn visible(&self, newest: Ref, at: Timestamp) -> Option<arena::Entry<'_>> {
        let mut next = newest;
        while next != Ref::NONE {
            let entry = self.arena.entry(next);
            if entry.at() <= at {
                return Some(entry);
            }
            next = entry.older();
        }
        None
    }
}
