//! Carries operations to the leaders of their groups, on any core or node.
//!
//! Start with [`routing::Cluster`] and [`exchange::Exchange`]. Each core has its own.
//!
//! Each part depends only on those before it. `core/tests/it/layers.rs` checks that.
//!
//! | part | job |
//! |---|---|
//! | [`routing`] | peers, membership, the slot map |
//! | [`exchange`] | sends operations to group leaders and collects typed replies |
//! | [`waiter`] | the recipients of those replies |
//! | [`coordinator`] | batches the commands that need a transaction across groups |

pub mod coordinator;
pub mod exchange;
pub mod routing;
pub mod waiter;
