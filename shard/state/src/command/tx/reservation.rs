//! Memory accounting for transactions that run as tasks or wait to be applied.

use std::cell::Cell;
use std::rc::Rc;

/// The bytes that a set of transactions holds.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    held_bytes: Cell<usize>,
    /// The size of the largest recent reservation. It decays with each one that ends.
    recent_bytes: Cell<usize>,
}

impl Pool {
    /// Creates a pool that expects reservations of `expected_bytes` until it has seen some.
    pub fn new(expected_bytes: usize) -> Rc<Self> {
        Rc::new(Self { recent_bytes: Cell::new(expected_bytes), ..Self::default() })
    }

    pub const fn held_bytes(&self) -> usize {
        self.held_bytes.get()
    }

    /// Estimates the size of the next reservation.
    pub const fn expected_bytes(&self) -> usize {
        self.recent_bytes.get()
    }

    /// Begins a reservation that may grow while the whole pool holds at most `limit_bytes`.
    pub fn reserve(self: &Rc<Self>, limit_bytes: usize) -> Reservation {
        Reservation { pool: self.clone(), bytes: 0, limit_bytes, own_bytes_max: usize::MAX }
    }
}

/// One transaction's share of a [`Pool`]. Dropping it releases the bytes.
pub(crate) struct Reservation {
    pool: Rc<Pool>,
    pub(super) bytes: usize,
    limit_bytes: usize,
    own_bytes_max: usize,
}

impl Reservation {
    /// Also limits the bytes of this reservation alone.
    pub const fn up_to(mut self, bytes: usize) -> Self {
        self.own_bytes_max = bytes;
        self
    }

    /// Adds `bytes`. Returns false if a limit is now exceeded.
    pub(super) fn grow(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        self.pool.held_bytes.update(|held| held + bytes);
        self.pool.recent_bytes.update(|recent| recent.max(self.bytes));
        self.pool.held_bytes() <= self.limit_bytes && self.bytes <= self.own_bytes_max
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.pool.held_bytes.update(|held| held - self.bytes);
        // A run that stopped before its first row says nothing about the size of others.
        if self.bytes > 0 {
            self.pool.recent_bytes.update(|recent| self.bytes.max(recent / 8 * 7));
        }
    }
}
