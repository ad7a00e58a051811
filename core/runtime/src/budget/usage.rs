//! The memory that the cores of a node hold for requests and replies.
//!
//! Writes are refused when it exceeds `maxmemory`. Memtables and caches do not count, because a flush or an eviction
//! frees them. They [shrink](super::Account::follow_maxmemory) as this sum grows.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A core tells the others when it holds so many bytes more or less than it told last: the sum is wrong by less than that a
/// core.
const TOLD_BYTES: u64 = 64 << 10;

/// What all cores told. Clones share one sum.
#[derive(Clone, Debug, Default)]
pub struct Usage(Arc<AtomicU64>);

/// The part of one core.
#[derive(Debug)]
pub struct Share {
    usage: Usage,
    told: u64,
}

impl Usage {
    /// The part of a core that holds nothing yet.
    #[must_use]
    pub fn share(&self) -> Share {
        Share { usage: self.clone(), told: 0 }
    }
}

impl Share {
    /// Notes what the core holds now.
    pub fn follow(&mut self, bytes: u64) {
        if bytes.abs_diff(self.told) < TOLD_BYTES {
            return;
        }
        // A sum that wraps around comes back with what is given back.
        self.usage.0.fetch_add(bytes.wrapping_sub(self.told), Ordering::Relaxed);
        self.told = bytes;
    }

    /// What all cores hold.
    #[must_use]
    pub fn of_all(&self) -> u64 {
        self.usage.0.load(Ordering::Relaxed)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.usage.0.fetch_sub(self.told, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cores_add_up_and_small_changes_are_not_told() {
        let usage = Usage::default();
        let (mut one, mut other) = (usage.share(), usage.share());
        one.follow(10 << 20);
        other.follow(TOLD_BYTES);
        assert_eq!(other.of_all(), (10 << 20) + TOLD_BYTES);
        one.follow((10 << 20) + TOLD_BYTES - 1);
        assert_eq!(other.of_all(), (10 << 20) + TOLD_BYTES);
        one.follow(0);
        assert_eq!(one.of_all(), TOLD_BYTES);
        drop(other);
        assert_eq!(one.of_all(), 0);
    }
}
