//! The integration tests of this crate.
#![expect(clippy::duplicate_mod, reason = "one source file is checked under two sets of atomics")]

mod accepted;
mod allocator_model;
mod cluster;
mod crash;
mod digests;
mod dirty_rows;
mod groups;
mod layers;
mod layout;
mod lost;
mod operations;
#[cfg(debug_assertions)]
mod planted;
mod stream_operations;
