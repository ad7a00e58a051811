//! The pool: the rows of a tree that are in memory. It has one writer.
//!
//! A row has one record, which writes edit in place. It is *dirty* until a flush has written it to a
//! table, and *clean* afterwards. Only clean rows are evicted, because commands are not idempotent. A read
//! of the tables loads its row again.
//!
//! | part | job |
//! |---|---|
//! | [`arena`] | holds the records |
//! | [`points`] | finds a [head](key) with two cache misses |
//! | [`objects`] | groups the elements of a collection, so that they need no global index |
//! | [`order`] | orders the heads, the objects and the elements of each, and marks the dirty ones |
//! | [`history`] | holds displaced versions while a reader or a flush [needs](retention) them |
//! | [`cleaner`] | evicts rows and compacts the arena, within a [budget] |
//!
//! An *epoch* is the time between two seals. A seal *freezes* the rows of its epoch: the next write to
//! such a row copies the old version to the history, where the flush finds it.
//!
//! | invariant | kept by |
//! |---|---|
//! | a record holds the newest version of its row | writes edit it; only current tables are loaded |
//! | a version that left the pool is in the tables of every reader, or no reader sees it | [`Retention`] |
//! | each dirty row is marked for its epoch | `write` |
//! | a complete pool or object lacks no row that a read at or after `exact_from` sees | `cleaner`, `Inner::release` |
//!
//! Separate memtables and a row cache would be simpler. But each flush would then take the hot rows out of
//! memory, and each scan of a collection would have to merge the tables.

mod arena;
mod budget;
mod cleaner;
mod cursor;
mod dirty;
mod history;
mod key;
mod load;
mod objects;
mod order;
mod place;
mod points;
mod read;
mod record;
mod retention;
mod write;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use arena::Arena;
pub(crate) use budget::{Budget, Usage};
use cleaner::Rounds;
pub(crate) use cursor::PoolCursor;
pub(crate) use dirty::{BATCH_BYTES, DirtyRows};
use history::History;
pub(crate) use key::{is_element, prefix_end, split};
pub(crate) use load::Scope;
use objects::{Objects, Residence};
use order::Order;
use points::Points;
pub use read::{ElementHint, Resident};
use record::Ref;
use retention::Pins;
pub(crate) use retention::{Reader, Retention};
pub use write::Previous;

use crate::compact::DropRules;
use crate::ids::Timestamp;

/// The resident rows of a tree.
pub(crate) struct Pool {
    inner: RefCell<Inner>,
    this: Weak<Self>,
    budget: Rc<Budget>,
    pub retention: Rc<Retention>,
    pins: Rc<Pins>,
    /// Whether it is in the cleaner's list.
    is_untidy: Cell<bool>,
}

struct Inner {
    rows: Arena,
    heads: Points,
    head_order: Order,
    /// The heads that the active epoch has written and not marked yet.
    unmarked: Vec<Ref>,
    objects: Objects,
    active: Epoch,
    /// The earlier epochs that wait for their flush, or whose history a reader needs. Their numbers are consecutive.
    sealed: VecDeque<Epoch>,
    /// The sums over those that wait, and that of the histories over the others.
    pending_row_bytes: usize,
    pending_object_bytes: usize,
    pending_history_bytes: usize,
    flushed_history_bytes: usize,
    /// Whether it has every row of the tables.
    residence: Residence,
    may_load_all: bool,
    /// Reads before this timestamp may need versions that only the tables have, also of complete objects.
    exact_from: Timestamp,
    /// The latest timestamp of all versions, and of those that may be in tables or in an older pool.
    last_at: Timestamp,
    stored_at: Timestamp,
    /// Whether a task is loading an object.
    is_loading_object: bool,
    /// Counts the insertions and removals, which invalidate places.
    changes: u64,
    /// Counts the bytes that have become dirty.
    dirtied_bytes: usize,
    rounds: Rounds,
    /// What the budget counts for this pool.
    usage: Usage,
    budget: Rc<Budget>,
    retention: Rc<Retention>,
    pins: Rc<Pins>,
}

/// The writes between two seals.
#[derive(Default)]
struct Epoch {
    number: u32,
    /// The cost of the rows whose newest version it has written, until its flush.
    row_bytes: usize,
    /// The cost of the objects that it has written to. They cannot leave before their dirty rows.
    object_bytes: usize,
    history: History,
    replay_nanos: u64,
    longest_cell_bytes: usize,
    /// Whether it is sealed and waits for its flush.
    is_pending: bool,
}

/// An epoch that was sealed.
#[derive(Clone, Copy)]
pub(crate) struct Frozen {
    pub epoch: u32,
    pub longest_cell_bytes: usize,
}

impl Pool {
    /// The first pool of a tree. `stored_at` is the latest timestamp in its tables, if it has any.
    pub fn new(budget: &Rc<Budget>, stored_at: Option<Timestamp>) -> Rc<Self> {
        Self::with(budget, Rc::default(), 1, stored_at)
    }

    /// An empty pool that takes the place of this one, which is *retired*.
    /// `stored_at` is the latest timestamp of the rows that have entered the tree meanwhile.
    pub fn successor(&self, stored_at: Timestamp) -> Rc<Self> {
        let inner = self.inner.borrow();
        Self::with(
            &self.budget,
            self.retention.clone(),
            inner.active.number + 1,
            Some(stored_at.max(inner.last_at)),
        )
    }

    fn with(
        budget: &Rc<Budget>,
        retention: Rc<Retention>,
        epoch: u32,
        stored_at: Option<Timestamp>,
    ) -> Rc<Self> {
        let pins = Rc::<Pins>::default();
        pins.follow(retention.flushed.get());
        Rc::new_cyclic(|this| {
            let inner = Inner {
                rows: Arena::new(budget.clone(), this.clone()),
                heads: Points::new(budget.slab().clone()),
                head_order: Order::default(),
                unmarked: Vec::new(),
                objects: Objects::new(budget.slab().clone()),
                active: Epoch { number: epoch, ..Epoch::default() },
                sealed: VecDeque::new(),
                pending_row_bytes: 0,
                pending_object_bytes: 0,
                pending_history_bytes: 0,
                flushed_history_bytes: 0,
                residence: if stored_at.is_none() { Residence::Complete } else { Residence::Partial },
                may_load_all: stored_at.is_some(),
                exact_from: Timestamp::ZERO,
                last_at: stored_at.unwrap_or_default(),
                stored_at: stored_at.unwrap_or_default(),
                is_loading_object: false,
                changes: 0,
                dirtied_bytes: 0,
                rounds: Rounds::default(),
                usage: Usage::default(),
                budget: budget.clone(),
                retention: retention.clone(),
                pins: pins.clone(),
            };
            let (inner, budget) = (RefCell::new(inner), budget.clone());
            Self { inner, this: this.clone(), budget, retention, pins, is_untidy: Cell::new(false) }
        })
    }

    /// Whether a reader keeps flushed rows from eviction while memory is short.
    pub fn is_held_back(&self) -> bool {
        let has_pinned_rows = self.inner.borrow().sealed.front().is_some_and(|oldest| !oldest.is_pending);
        has_pinned_rows && self.budget.lacks_headroom(2)
    }

    /// Ends the active epoch.
    pub fn seal(&self) -> Frozen {
        let inner = &mut *self.inner.borrow_mut();
        inner.mark_heads();
        let next = Epoch { number: inner.active.number + 1, ..Epoch::default() };
        let sealed = Epoch { is_pending: true, ..std::mem::replace(&mut inner.active, next) };
        let frozen = Frozen { epoch: sealed.number, longest_cell_bytes: sealed.longest_cell_bytes };
        inner.pending_row_bytes += sealed.row_bytes;
        inner.pending_object_bytes += sealed.object_bytes;
        inner.stored_at = inner.last_at;
        inner.sealed.push_back(sealed);
        inner.count_histories();
        frozen
    }

    /// Stops counting the writes of the active epoch as dirty, because no flush will write them.
    /// The pool must not be written to again.
    pub fn abandon(&self) {
        let inner = &mut *self.inner.borrow_mut();
        inner.mark_heads();
        let next = Epoch { number: inner.active.number + 1, ..Epoch::default() };
        let abandoned = std::mem::replace(&mut inner.active, next);
        self.budget.replay_nanos.update(|all| all - abandoned.replay_nanos);
        inner.sealed.push_back(abandoned);
        inner.count_histories();
    }

    /// The tables now hold the rows of `epoch`, the oldest one that was waiting.
    pub fn note_flush(&self, epoch: u32) {
        self.retention.flushed.set(epoch);
        self.pins.follow(epoch);
        {
            let inner = &mut *self.inner.borrow_mut();
            let flushed = inner.sealed.iter_mut().find(|it| it.is_pending).expect("it was sealed");
            assert_eq!(flushed.number, epoch, "flush order is seal order");
            flushed.is_pending = false;
            inner.pending_row_bytes -= flushed.row_bytes;
            inner.pending_object_bytes -= flushed.object_bytes;
            self.budget.replay_nanos.update(|all| all - flushed.replay_nanos);
        }
        self.follow_tables();
    }

    /// Releases what every reader now finds in its tables.
    pub fn follow_tables(&self) {
        self.budget.wake_eviction();
        self.release(true);
    }

    /// Releases what the new rules let go.
    pub fn follow_rules(&self, rules: DropRules) {
        self.retention.rules.replace(rules);
        self.release(false);
    }

    fn release(&self, has_flushed: bool) {
        // A reader may end within the callback of a read. The next call then does the work.
        let Ok(mut inner) = self.inner.try_borrow_mut() else { return };
        inner.release(has_flushed);
        if inner.follow_rules(has_flushed) {
            self.ask_for_cleaner();
        }
    }

    /// Protects all versions so far from being overwritten.
    #[inline]
    pub fn keep_versions(&self) {
        self.retention.keep(self.inner.borrow().last_at);
    }

    #[inline]
    pub fn usage(&self) -> Usage {
        self.inner.borrow().usage
    }

    /// The dirty bytes of the active epoch.
    #[inline]
    pub fn active_bytes(&self) -> usize {
        let active = &self.inner.borrow().active;
        active.row_bytes + active.object_bytes + active.history.bytes()
    }

    /// The estimated time to replay the active epoch.
    #[inline]
    pub fn active_replay_nanos(&self) -> u64 {
        self.inner.borrow().active.replay_nanos
    }

    /// The bytes of the dirty rows, without displaced versions.
    pub fn dirty_row_bytes(&self) -> usize {
        let inner = self.inner.borrow();
        inner.active.row_bytes + inner.pending_row_bytes
    }

    /// The total of the bytes that have become dirty.
    #[inline]
    pub fn dirtied_bytes(&self) -> usize {
        self.inner.borrow().dirtied_bytes
    }

    /// Whether the active epoch has used up half of the addresses for its history.
    #[inline]
    pub fn has_long_history(&self) -> bool {
        self.inner.borrow().active.history.is_long()
    }

    /// Whether it is about to run out of addresses for rows.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.inner.borrow().rows.sixteenths() >= cleaner::CROWDED_SIXTEENTHS + 2
    }
}

impl Inner {
    #[inline(always)]
    fn is_complete(&self) -> bool {
        self.residence == Residence::Complete
    }

    fn release(&mut self, has_flushed: bool) {
        let (flushed, evictable, floor) =
            (self.retention.flushed.get(), self.pins.evictable.get(), self.retention.floor());
        let is_early = pinion_io::planted::is("history-released-early");
        for epoch in self.sealed.iter_mut().chain([&mut self.active]) {
            // A copy of a clean version saves its readers the disk, so it stays until the next flush.
            let is_in_tables = has_flushed || epoch.number <= evictable;
            let until = epoch.history.release(|chunk| {
                (chunk.until <= floor || is_early) && chunk.frozen_epoch <= flushed
                    || is_in_tables && chunk.epoch <= evictable
            });
            self.exact_from = self.exact_from.max(until);
        }
        while self.sealed.pop_front_if(|epoch| epoch.number <= evictable).is_some() {}
        self.count_histories();
    }

    fn count_histories(&mut self) {
        let sum = |is_pending| {
            self.sealed
                .iter()
                .filter(|it| it.is_pending == is_pending)
                .map(|it| it.history.bytes())
                .sum::<usize>()
        };
        (self.pending_history_bytes, self.flushed_history_bytes) = (sum(true), sum(false));
        self.account();
    }

    /// Reports its memory to the budget.
    #[inline]
    fn account(&mut self) {
        let heap_bytes = self.head_order.bytes() + self.objects.heap_bytes();
        let (row_bytes, history_bytes) = (
            self.active.row_bytes + self.pending_row_bytes,
            self.active.history.bytes() + self.pending_history_bytes,
        );
        let index_bytes = heap_bytes + self.heads.bytes() + self.objects.slab_bytes();
        let usage = Usage {
            bytes: self.rows.bytes() + index_bytes + history_bytes + self.flushed_history_bytes,
            heap_bytes,
            dirty_bytes: row_bytes + history_bytes + self.active.object_bytes + self.pending_object_bytes,
            clean_bytes: self.rows.total_cost() - row_bytes,
        };
        self.budget.change(std::mem::replace(&mut self.usage, usage), usage);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.budget.change(self.usage, Usage::default());
        let pending = self.sealed.iter().filter(|epoch| epoch.is_pending).chain([&self.active]);
        let nanos: u64 = pending.map(|epoch| epoch.replay_nanos).sum();
        self.budget.replay_nanos.update(|all| all - nanos);
    }
}
