//! The timestamp allocator with a planted bug that removes its fences.

pub mod sync {
    pub use loom::hint::spin_loop;
    pub use loom::sync::atomic::{AtomicU64, Ordering};

    /// Planted: a fence that orders nothing.
    pub fn fence(_order: Ordering) {}
}
#[path = "../../../src/clock/allocator.rs"]
#[expect(dead_code, reason = "the model uses a part of it")]
pub mod allocator;
