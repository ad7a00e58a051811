//! Memory budgets: how a node divides its memory, and how much of it each core holds.

pub mod ledger;
pub mod usage;
