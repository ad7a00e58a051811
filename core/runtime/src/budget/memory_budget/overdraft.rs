//! The right to exceed a budget. One client of the node holds it at a time.
//!
//! Budgets scale with `--memory`, but the size limits of requests and replies do not. Without an
//! overdraft, a small server would tell a large request to retry for ever. The alternative, budgets
//! that always fit the largest request, would need more than 1 GiB per core.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use pinion_protocol::resp::limits::REQUEST_BYTES_MAX;
use pinion_state::limits::{READ_BYTES_MAX, VALUE_BYTES_MAX};

/// The most by which a budget is exceeded: the largest reply with its framing.
pub const OVERDRAFT_BYTES_MAX: usize = READ_BYTES_MAX + VALUE_BYTES_MAX;

// It also holds the largest request while the largest transaction is queued.
const _: () = assert!(2 * REQUEST_BYTES_MAX < OVERDRAFT_BYTES_MAX);

const HELD: u8 = 1;
/// Set when a client was refused because another one holds the overdraft.
const WANTED: u8 = 2;

/// The overdraft of one budget. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Overdraft(Arc<AtomicU8>);

impl Overdraft {
    /// Takes the overdraft, unless it is held. The holder then learns that it is wanted.
    pub fn take(&self) -> Option<Loan> {
        // The flags guard no other memory, so they need no ordering.
        let next = |state| Some(if state & HELD == 0 { HELD } else { HELD | WANTED });
        let before = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, next);
        before.is_ok_and(|state| state & HELD == 0).then(|| Loan(self.clone()))
    }
}

/// A held overdraft. Dropping it frees the overdraft.
#[derive(Debug)]
pub struct Loan(Overdraft);

impl Loan {
    /// Whether another client has asked for the overdraft since the last call.
    pub fn take_wanted(&self) -> bool {
        self.0.0.fetch_and(!WANTED, Ordering::Relaxed) & WANTED != 0
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.0.0.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overdraft_has_one_holder_at_a_time() {
        let (here, loan) = {
            let overdraft = Overdraft::default();
            (overdraft.clone(), overdraft.take().expect("it is free"))
        };
        assert!(!loan.take_wanted());
        assert!(here.take().is_none());
        assert!(loan.take_wanted() && !loan.take_wanted());
        assert!(here.take().is_none());
        drop(loan);
        assert!(!here.take().expect("it is free again").take_wanted());
    }
}
