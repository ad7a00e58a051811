//! The unchanged timestamp allocator, on the atomics of the model checker.

pub mod sync {
    pub use loom::hint::spin_loop;
    pub use loom::sync::atomic::{AtomicU64, Ordering, fence};
}
#[path = "../../../src/clock/allocator.rs"]
#[expect(dead_code, reason = "the model uses a part of it")]
pub mod allocator;
