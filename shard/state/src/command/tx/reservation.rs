//! Memory accounting for transactions that run as tasks or wait to be applied.

use std::cell::Cell;
use std::rc::Rc;

use pinion_io::task::{Spawner, Turn};

use crate::limits::APPLY_LARGE_BYTES;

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
        Reservation { pool: self.clone(), bytes: 0, limit_bytes, large: None }
    }
}

/// One transaction's share of a [`Pool`]. Dropping it releases the bytes.
pub(crate) struct Reservation {
    pool: Rc<Pool>,
    pub(super) bytes: usize,
    limit_bytes: usize,
    /// Set if it needs the core's turn for large writes to grow beyond [`APPLY_LARGE_BYTES`].
    large: Option<(Spawner, Option<Turn>)>,
}

impl Reservation {
    /// Lets it grow beyond [`APPLY_LARGE_BYTES`] only with the core's turn for large writes. It takes a free turn itself.
    pub fn taking_turns(mut self, spawner: &Spawner, turn: Option<Turn>) -> Self {
        self.large = Some((spawner.clone(), turn));
        self
    }

    /// Gives up that turn, because its transaction has ended.
    pub(super) fn end_turn(&mut self) {
        self.large = None;
    }

    /// Adds `bytes`. Returns false if the pool is now over the limit, or if the turn that it needs is taken.
    pub(super) fn grow(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        self.pool.held_bytes.update(|held| held + bytes);
        self.pool.recent_bytes.update(|recent| recent.max(self.bytes));
        if self.bytes > APPLY_LARGE_BYTES
            && let Some((spawner, turn @ None)) = &mut self.large
        {
            *turn = spawner.try_write_alone();
            return turn.is_some();
        }
        self.pool.held_bytes() <= self.limit_bytes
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
