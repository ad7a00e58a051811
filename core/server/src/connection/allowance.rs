//! The memory that the connections of a core may hold for input, or for replies.
//!
//! The connections share the core's reservation. A connection that needs more than half of the
//! largest possible reservation may take the node's overdraft instead. Its bytes then do not count
//! against the reservation, so the other connections are still served.
//!
//! Invariant: the connections of all cores hold at most the budget plus one overdraft.

use pinion_runtime::ConnId;
use pinion_runtime::budget::memory_budget::{Loan, OVERDRAFT_BYTES_MAX, Reservation};

/// The overdraft is lent in steps of this size, so that a growing reply rarely asks for more.
const STEP_BYTES: usize = 1 << 20;

/// A reservation, and the overdraft if a connection of this core holds it.
pub struct Allowance {
    reservation: Reservation,
    borrower: Option<(ConnId, Loan)>,
    /// The bytes that do not count against the reservation.
    lent_bytes: usize,
    /// The bytes of the reservation plus `lent_bytes`.
    covered_bytes: usize,
}

impl Allowance {
    pub const fn new(reservation: Reservation) -> Self {
        Self { covered_bytes: reservation.bytes(), reservation, borrower: None, lent_bytes: 0 }
    }

    pub const fn reservation(&self) -> &Reservation {
        &self.reservation
    }

    /// The connection that holds the overdraft.
    pub const fn borrower(&self) -> Option<&(ConnId, Loan)> {
        self.borrower.as_ref()
    }

    /// What all connections together may hold now.
    pub const fn covered_bytes(&self) -> usize {
        self.covered_bytes
    }

    /// The most that one connection can hold on an idle node.
    pub fn bytes_max(&self) -> usize {
        self.reservation.bytes_max().max(self.reservation.overdraft_bytes())
    }

    /// Whether all connections together may hold `total_bytes`. Reserves what is missing.
    #[inline]
    pub fn reach(&mut self, total_bytes: usize) -> bool {
        total_bytes <= self.covered_bytes || self.reserve(total_bytes)
    }

    #[cold]
    fn reserve(&mut self, total_bytes: usize) -> bool {
        let reached = self.reservation.reach(total_bytes - self.lent_bytes);
        self.lend(self.lent_bytes);
        reached
    }

    /// Whether `conn` may hold `own_bytes` although [`Allowance::reach`] has failed.
    pub fn overdraw(&mut self, conn: ConnId, own_bytes: usize) -> bool {
        if own_bytes > OVERDRAFT_BYTES_MAX {
            return false;
        }
        if self.borrower.as_ref().is_none_or(|(borrower, _)| *borrower != conn) {
            let loan = self.is_oversized(own_bytes).then(|| self.reservation.take_overdraft());
            let Some(loan) = loan.flatten() else { return false };
            self.borrower = Some((conn, loan));
        }
        self.lend((own_bytes + STEP_BYTES).min(OVERDRAFT_BYTES_MAX));
        true
    }

    /// Adjusts the reservation and the overdraft to what is held at the end of a turn.
    #[inline]
    pub fn follow(&mut self, total_bytes: usize, bytes_of: impl FnOnce(ConnId) -> usize) {
        if let Some((conn, _)) = self.borrower {
            let own_bytes = bytes_of(conn);
            self.lent_bytes = own_bytes.min(OVERDRAFT_BYTES_MAX);
            if own_bytes == 0 || (!self.is_oversized(own_bytes) && self.reservation.reach(total_bytes)) {
                (self.borrower, self.lent_bytes) = (None, 0);
            }
        }
        self.reservation.follow(total_bytes - self.lent_bytes);
        self.lend(self.lent_bytes);
    }

    const fn is_oversized(&self, own_bytes: usize) -> bool {
        own_bytes > self.reservation.bytes_max() / 2
    }

    const fn lend(&mut self, bytes: usize) {
        (self.lent_bytes, self.covered_bytes) = (bytes, self.reservation.bytes() + bytes);
    }
}
