//! Lends unused cache memory to the row cache.
//!
//! A row in the row cache is found by its hash. The same row in a cached block takes a search of
//! the tables, a filter and an index. So it pays to hold a row twice while no block needs the memory.

use super::{Cache, Inner};

/// The lent memory returns when less than this part of the budget is free. Lending stops at twice that.
///
/// On a server with several cores, the budget grows only about 1/32 ahead of its use. This must be less.
const FREE_PART: usize = 128;
/// The most that is lent in one turn, in bytes. Each new page rehashes the rows of another one.
const LENT_BYTES_AT_ONCE: usize = 256 << 10;

impl Cache {
    /// Grows the row cache if it turns rows away, and shrinks it before a block would be evicted.
    #[inline]
    pub(crate) fn follow_free_memory(&self) {
        let inner = &mut *self.inner.borrow_mut();
        if inner.lent > 0 || self.rows.lacks_a_page() {
            self.lend_or_reclaim(inner);
        }
    }

    pub(super) fn lend_or_reclaim(&self, inner: &mut Inner) {
        let (before, reserve) = (self.rows.bytes(), inner.budget / FREE_PART);
        let lacking = self.rows.take_lacking_bytes().min(LENT_BYTES_AT_ONCE);
        let due = (inner.used + reserve).saturating_sub(inner.budget).min(inner.lent).min(before);
        let spare = inner.budget.saturating_sub(inner.used + 2 * reserve);
        self.rows.resize(before - due + lacking.min(spare), &self.slab);
        let after = self.rows.bytes();
        inner.used = inner.used - before + after;
        inner.lent = (inner.lent + after).saturating_sub(before).min(after);
    }
}
