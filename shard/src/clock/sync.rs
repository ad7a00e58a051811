//! The primitives of the shared timestamp allocator. A model checker substitutes its own types.

pub use std::hint::spin_loop;
pub use std::sync::atomic::{AtomicU64, Ordering, fence};
