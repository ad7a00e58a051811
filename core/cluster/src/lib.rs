//! Carries operations to the leaders of their groups, on any core or node.
//!
//! This crate is internal, and has no stable API. Use `pinion-core`, which re-exports the public items.
//!
//! Start with [`cluster::Cluster`] and [`exchange::Exchange`]. Each core has its own.
//!
//! Each part depends only on those before it. `core/tests/it/layers.rs` checks that.
//!
//! | part | job |
//! |---|---|
//! | [`cluster`] | peers, membership, the slot map |
//! | [`exchange`] | sends operations to group leaders and collects typed replies |
//! | [`waiter`] | the recipients of those replies |
//! | [`coordinator`] | batches the commands that need a transaction across groups |
#![expect(missing_docs, reason = "many plain accessors are public only for the other internal crates")]

pub mod cluster;
pub mod coordinator;
pub mod exchange;
pub mod waiter;
