//! The shared-memory types that a pool uses.
//!
//! These are the standard library's. The model tests compile the same file against the checker's.

pub use std::sync::Arc;
pub use std::sync::atomic::{AtomicU64, Ordering};

/// Whether the bug `name` is planted; the model checker plants `double-reservation` in its own copy.
#[inline]
pub const fn planted(_name: &str) -> bool {
    false
}
