//! Turns the bytes of a request into a typed and authorized command.
//!
//! This crate is internal, and has no stable API. Use `pinion-core`, which re-exports the public items.
//!
//! Start with [`command::TABLE`] and [`command::resolve`]. Threads share only the mesh and the budgets.
//!
//! Each part depends only on those before it. `core/tests/it/layers.rs` checks that.
//!
//! | part | job |
//! |---|---|
//! | [`protocol`] | wire formats: RESP, DUMP payloads, TLS, packets between nodes |
//! | [`budget`] | memory budgets and reservations |
//! | [`mesh`] | queues and published snapshots between threads |
//! | [`command`], [`acl`] | the command table and its parsers; users and permissions |
#![expect(missing_docs, reason = "many plain accessors are public only for the other internal crates")]

pub mod acl;
pub mod budget;
pub mod command;
pub mod mesh;
pub mod protocol;
