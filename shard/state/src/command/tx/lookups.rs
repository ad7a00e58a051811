//! The counters and memory pools that the reads and transactions of a group share.

use std::cell::Cell;
use std::rc::Rc;

use super::Pool;

/// What reads and transactions report about the keys that they looked up.
#[derive(Debug, Default)]
pub struct Lookups {
    hits: Cell<u64>,
    misses: Cell<u64>,
    /// Those that sweeps found expired, and removed.
    pub expired: Cell<u64>,
    /// Rows that logged commands read from the disk since the last run.
    pub fetched: Cell<u64>,
    /// Unlogged transactions so far. It varies their random choices.
    pub transactions: Cell<u64>,
    /// Whether a WATCH has found a key absent since the leader last looked.
    pub watched_absent_key: Cell<bool>,
    /// The last results of PFCOUNT.
    pub(crate) estimates: super::memo::Memo,
    /// The memory that read tasks hold.
    pub(crate) read_pool: Rc<Pool>,
    /// The reads that have outgrown it.
    pub(super) large_reads: super::queue::Queue,
    /// The memory of inputs that wait for another core.
    pub(crate) backlog_pool: Rc<Pool>,
    /// Rows that logged commands are reading from the disk now.
    pub reading: Cell<usize>,
    /// Reads of such rows that began while another was in flight.
    pub overlapped: Cell<u64>,
}

impl Lookups {
    /// Counts a key that was looked for.
    #[inline]
    pub fn note(&self, found: bool) {
        let count = if found { &self.hits } else { &self.misses };
        count.set(count.get() + 1);
    }

    /// Counts the keys that a transaction missed and found.
    pub fn add(&self, [misses, hits]: [u64; 2]) {
        self.misses.update(|count| count + misses);
        self.hits.update(|count| count + hits);
    }

    /// Found, and not found.
    pub const fn counts(&self) -> (u64, u64) {
        (self.hits.get(), self.misses.get())
    }
}
