//! Tells all cores that one of them lacks memory for replies. Any core may hold that memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pinion_io::Mono;

/// A report holds for this many milliseconds.
const TOLD_MILLIS: u64 = 2_000;

/// How soon reply memory must be freed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// Only clients that have unread replies themselves are affected.
    Low,
    /// The memory is used up, or a client that has read all its replies is affected.
    High,
}

/// The reports of a node. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Pressure {
    /// By urgency: when the last report ends, in nanoseconds of the monotonic clock.
    until: Arc<[AtomicU64; 2]>,
}

impl Pressure {
    /// Reports a lack of memory to all cores.
    pub fn tell(&self, urgency: Urgency, now: Mono) {
        // Only a time passes between the cores, and an old one is as good.
        self.until[urgency as usize].store(now.plus_millis(TOLD_MILLIS).0, Ordering::Relaxed);
    }

    /// The highest urgency that a core has reported a moment ago.
    #[must_use]
    pub fn told(&self, now: Mono) -> Option<Urgency> {
        let holds = |urgency: &Urgency| now.0 < self.until[*urgency as usize].load(Ordering::Relaxed);
        [Urgency::High, Urgency::Low].into_iter().find(holds)
    }
}
