//! Prefetches the memory that reads and writes will touch, in rounds over a batch of keys.
//!
//! Each round requests one more level for every key, so that the cache misses of the batch overlap. A prefetch
//! never reads the disk. If the tree changes between two rounds, it is useless and harmless.

use super::Tree;
use crate::ids::Timestamp;
use crate::pool::{self, ElementHint};
use crate::table::BlockPlace;
use crate::version::TablePlace;

/// How far [`Tree::prefetch_next`] has come with a key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Hint(NextLookup);

/// What is requested next.
#[derive(Clone, Copy, Debug, Default)]
enum NextLookup {
    #[default]
    Pool,
    Element(ElementHint),
    Filter,
    /// A block of one of the tables that may hold the key.
    Block(TablePlace, BlockPlace),
    /// A row of it.
    Row(TablePlace, BlockPlace),
    Done,
}

impl Tree {
    /// Requests the memory that [`Tree::prefetch_entry`] will read: the first step for a batch of keys.
    #[inline]
    pub fn prefetch_slot(&self, hash: u64) {
        self.shared.layers.borrow().active.prefetch_slot(hash);
    }

    /// Requests the memory that [`Tree::get`] will read of a head: the second step, after the first of the whole batch.
    #[inline]
    pub fn prefetch_entry(&self, hash: u64) {
        self.shared.layers.borrow().active.prefetch_head(hash);
    }

    /// The same for [`Tree::put`].
    #[inline]
    pub fn prefetch_put(&self, key: &[u8], hash: u64) {
        self.shared.layers.borrow().active.prefetch_put(key, hash);
    }

    /// Whether the rows are so few that prefetching elements costs more than it saves.
    #[inline]
    #[must_use]
    pub fn is_in_cpu_cache(&self) -> bool {
        self.shared.layers.borrow().active.is_in_cpu_cache()
    }

    /// The first step for an element, of whose name the first 9 bytes mostly suffice. Pass the result to [`Tree::prefetch_resident`].
    #[inline]
    #[must_use]
    pub fn prefetch_object(&self, prefix: &[u8], name: &[u8]) -> Hint {
        Hint(NextLookup::Element(self.shared.layers.borrow().active.prefetch_object(prefix, name)))
    }

    /// Takes the next step for an element in the pool. Returns `None` while more follow, and then whether the pool
    /// probably has the answer. If not, [`Tree::prefetch_next`] goes on in the tables.
    #[inline]
    pub fn prefetch_resident(&self, hint: &mut Hint) -> Option<bool> {
        let NextLookup::Element(element) = &mut hint.0 else { return Some(false) };
        self.shared.layers.borrow().active.prefetch_element(element)
    }

    /// Requests what [`Tree::get`] will read next: a level of the pool, or else the filter, place, block and row of a
    /// table. Returns whether more follows. Call it for a whole batch before the next round, after [`Tree::prefetch_slot`].
    #[inline]
    pub fn prefetch_next(&self, key: &[u8], hash: u64, hint: &mut Hint) -> bool {
        if matches!(hint.0, NextLookup::Pool) && self.shared.layers.borrow().active.prefetch_head(hash) {
            hint.0 = NextLookup::Done;
            return false;
        }
        self.prefetch_further(key, hash, hint)
    }

    #[inline(never)]
    fn prefetch_further(&self, key: &[u8], hash: u64, hint: &mut Hint) -> bool {
        hint.0 = match hint.0 {
            NextLookup::Pool if pool::is_element(key) => {
                let (prefix, name) = pool::split(key);
                self.prefetch_object(prefix, name).0
            }
            NextLookup::Pool if self.shared.layers.borrow().active.is_complete() => NextLookup::Done,
            NextLookup::Pool => self.prefetch_filters(key, hash),
            NextLookup::Element(_) => match self.prefetch_resident(hint) {
                None => hint.0,
                Some(true) => NextLookup::Done,
                Some(false) => self.prefetch_filters(key, hash),
            },
            NextLookup::Filter => {
                let version = self.shared.version.borrow();
                let mut places = version.places(key).filter_map(|place| {
                    Some(NextLookup::Block(place, version.table_at(place)?.prefetch_place(key, hash)?))
                });
                places.next().unwrap_or(NextLookup::Done)
            }
            NextLookup::Block(place, block) => {
                if let Some(table) = self.shared.version.borrow().table_at(place) {
                    table.prefetch_block(block);
                }
                NextLookup::Row(place, block)
            }
            NextLookup::Row(place, block) => {
                if let Some(table) = self.shared.version.borrow().table_at(place) {
                    table.prefetch_row(block, hash);
                }
                NextLookup::Done
            }
            NextLookup::Done => NextLookup::Done,
        };
        !matches!(hint.0, NextLookup::Done)
    }

    #[inline]
    fn prefetch_filters(&self, key: &[u8], hash: u64) -> NextLookup {
        let version = self.shared.version.borrow();
        version.candidates(key, Timestamp::MAX).for_each(|table| table.prefetch_filter(key, hash));
        NextLookup::Filter
    }
}
