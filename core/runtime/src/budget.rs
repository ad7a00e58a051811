//! Memory budgets: how a node divides its memory, and how much of it each core holds.
//!
//! [`memory_budget`] divides the node's memory into budgets. [`usage`] sums what counts against
//! `maxmemory`. [`Account`] holds the reservations of one core.

mod account;
pub mod memory_budget;
pub mod usage;

pub use account::{Account, exceeds_maxmemory};
