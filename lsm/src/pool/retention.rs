//! What the pools of a tree must keep for its readers.
//!
//! | reader | what it needs | protection |
//! |---|---|---|
//! | any read at or after the safe point | the displaced versions since then | [`Retention::floor`] |
//! | a view, a cursor | the versions at its timestamp | the same, and [`Retention::protected`] |
//! | the same | the rows that its own tables lack | [`Pins`] |
//! | a snapshot, a backup | the versions from before it | [`Retention::keep`], and the drop rules |
//!
//! A slow reader would keep ever more flushed rows in memory. So a tree that is short of memory
//! [retires](Pool::is_held_back) such a pool. The reader then holds only the rows written until then.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use smallvec::SmallVec;

use super::Pool;
use super::order::Epochs;
use crate::compact::DropRules;
use crate::ids::Timestamp;

#[derive(Default)]
pub(crate) struct Retention {
    /// The last epoch whose rows are in the tables.
    pub(super) flushed: Cell<u32>,
    /// A write must not destroy a version at or before this timestamp.
    pub(super) protected: Cell<Timestamp>,
    kept: Cell<Timestamp>,
    pub(super) rules: RefCell<DropRules>,
    /// The point reads that dirty rows have answered, and those that the pools have answered otherwise.
    pub hits: [Cell<u64>; 2],
    /// Counts the open readers by their timestamp.
    timestamps: RefCell<BTreeMap<Timestamp, usize>>,
}

/// The readers of one pool.
#[derive(Default)]
pub(super) struct Pins {
    /// The last epoch whose rows are in the tables of every reader.
    pub evictable: Cell<u32>,
    /// Counts the readers by the last epoch in their tables.
    epochs: RefCell<BTreeMap<u32, usize>>,
}

/// Registers a reader that has pinned the current tables of a tree.
pub(crate) struct Reader {
    /// The active pool, and the retired ones that wait for a flush.
    pools: SmallVec<Rc<Pool>, 1>,
    at: Timestamp,
    epoch: u32,
}

fn leave<K: Ord>(counts: &RefCell<BTreeMap<K, usize>>, key: K) {
    if let std::collections::btree_map::Entry::Occupied(mut count) = counts.borrow_mut().entry(key) {
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }
}

impl Retention {
    pub(super) fn rules(&self) -> Ref<'_, DropRules> {
        self.rules.borrow()
    }

    /// No read is at an earlier timestamp.
    pub(super) fn floor(&self) -> Timestamp {
        let oldest = self.timestamps.borrow().first_key_value().map_or(Timestamp::MAX, |(&at, _)| at);
        self.rules().safe_point.min(oldest)
    }

    /// Protects the versions up to `at` from being overwritten.
    #[inline]
    pub(super) fn keep(&self, at: Timestamp) {
        self.kept.update(|kept| kept.max(at));
        self.protected.update(|protected| protected.max(at));
    }
}

impl Pins {
    /// Follows a flush, or the end of a reader. Returns whether more rows are evictable.
    pub fn follow(&self, flushed: u32) -> bool {
        let epoch = match self.epochs.borrow().first_key_value() {
            Some((&epoch, _)) if !pinion_io::planted::is("row-evicted-under-reader") => epoch,
            _ => flushed,
        };
        self.evictable.replace(epoch) != epoch
    }
}

impl Reader {
    /// A reader of at least one pool. At [`Timestamp::MAX`], it needs no old version.
    pub fn new<'p>(pools: impl IntoIterator<Item = &'p Rc<Pool>>, at: Timestamp) -> Self {
        let pools: SmallVec<Rc<Pool>, 1> = pools.into_iter().cloned().collect();
        let retention = &pools[0].retention;
        let epoch = retention.flushed.get();
        pools.iter().for_each(|pool| *pool.pins.epochs.borrow_mut().entry(epoch).or_default() += 1);
        if at != Timestamp::MAX {
            *retention.timestamps.borrow_mut().entry(at).or_default() += 1;
            retention.protected.update(|protected| protected.max(at));
        }
        Self { pools, at, epoch }
    }

    /// The epochs whose rows its tables lack.
    pub(super) const fn epochs(&self) -> Epochs {
        Epochs { flushed: self.epoch, last: u32::MAX }
    }

    /// Whether it keeps rows in memory that were flushed since it began.
    pub fn pins_flushed_rows(&self) -> bool {
        self.epoch < self.pools[0].retention.flushed.get()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let retention = &self.pools[0].retention;
        if self.at != Timestamp::MAX {
            leave(&retention.timestamps, self.at);
            let newest = retention.timestamps.borrow().last_key_value().map(|(&at, _)| at);
            retention.protected.set(retention.kept.get().max(newest.unwrap_or_default()));
        }
        for pool in &self.pools {
            leave(&pool.pins.epochs, self.epoch);
            if self.pins_flushed_rows() && pool.pins.follow(retention.flushed.get()) {
                pool.follow_tables();
            }
        }
    }
}
