//! Reads of the resident elements of objects, by prefix and name. They need no whole key and no hash.

use std::rc::Rc;

use super::Tree;
use crate::cell::Cell;
use crate::ids::Timestamp;
use crate::pool::{Pool, Resident};

/// The elements of a tree that are in memory, at one timestamp.
///
/// An element's key begins with a byte of 128 or more. Its *prefix* is 10 bytes, more bytes up to the first
/// pair 0, 1, and a generation of 8 bytes. The rest is its *name*. If an answer is [`Resident::Unknown`],
/// ask the tree or the view with the whole key.
pub struct ResidentElements {
    pub(super) pool: Rc<Pool>,
    pub(super) at: Timestamp,
}

impl Tree {
    /// Its resident elements. Drop the result before the tree is sealed or written to.
    #[inline]
    #[must_use]
    pub fn elements(&self, at: Timestamp) -> ResidentElements {
        ResidentElements { pool: self.shared.layers.borrow().active.clone(), at }
    }
}

impl ResidentElements {
    /// Gives `with` the visible version of an element. `with` must not write to a tree.
    #[inline(always)]
    pub fn get<R>(
        &self,
        prefix: &[u8],
        name: &[u8],
        with: impl FnOnce(Timestamp, Cell<'_>) -> R,
    ) -> Resident<R> {
        self.pool.get_element((prefix, name), self.at, with)
    }

    /// Passes the names and cells of an object's elements to `each`, from the name `from` on, until `each` returns false.
    /// It may pass tombstones. `each` must not write to a tree.
    ///
    /// Returns `Found` if `each` has ended the scan, and `Absent` at the end of the object. It passes nothing, and returns
    /// `Unknown`, unless all elements of the object are resident.
    #[inline]
    pub fn scan(
        &self,
        prefix: &[u8],
        from: &[u8],
        each: impl FnMut(&[u8], Cell<'_>) -> bool,
    ) -> Resident<()> {
        self.pool.scan((prefix, from), self.at, each)
    }

    /// Whether all elements of an object are resident.
    #[inline]
    #[must_use]
    pub fn is_complete(&self, prefix: &[u8]) -> bool {
        self.pool.has_object(prefix, self.at)
    }

    /// Prefetches elements of one object, given by their names and about their sizes, so that their cache misses overlap.
    /// The first 9 bytes of a name mostly suffice.
    #[inline]
    pub fn prefetch(&self, prefix: &[u8], elements: impl Iterator<Item = (impl AsRef<[u8]>, usize)>) {
        if !self.pool.is_in_cpu_cache() {
            self.pool.prefetch_elements(prefix, elements);
        }
    }
}
