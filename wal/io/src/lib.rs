//! The interfaces through which deterministic code reaches disks, time and keys.
//!
//! Start with [`disk::Disk`], through which every stored byte passes, and [`task::Tasks`], which
//! runs work that takes several turns.
//!
//! Threading: disks and tasks stay on the thread of their core, and all cores share the
//! [`crypto::Keys`]. This crate starts no thread, reads no clock and draws no random number.

pub mod checksum;
pub mod collect;
pub mod crypto;
pub mod disk;
pub mod mapping;
pub mod planted;
pub mod task;
mod time;
mod vectors;

pub use time::{Mono, SimClock, Ticks};
pub use vectors::with_vectors;
