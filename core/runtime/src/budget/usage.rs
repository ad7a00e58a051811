//! The memory that the cores of a node hold for requests and replies.
//!
//! Writes are refused when it exceeds `maxmemory`. The pool and the block cache do not count, because a flush or an eviction
//! frees them. They [shrink](super::Account::follow_maxmemory) as this sum grows.
//! A second sum counts the dirty rows, whose flush needs disk space.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A core tells the others when it holds so many bytes more or less than it told last: the sum is wrong by less than that a
/// core.
const TOLD_BYTES: u64 = 64 << 10;

/// What all cores told. Clones share one sum.
#[derive(Clone, Debug, Default)]
pub struct Usage(Arc<[AtomicU64; 2]>);

/// The part of one core.
#[derive(Debug)]
pub struct Share {
    usage: Usage,
    told: [u64; 2],
}

impl Usage {
    /// The part of a core that holds nothing yet.
    #[must_use]
    pub fn share(&self) -> Share {
        Share { usage: self.clone(), told: [0; 2] }
    }
}

impl Share {
    /// Notes what the core holds now.
    #[inline]
    pub fn follow(&mut self, request_bytes: u64, dirty_bytes: u64) {
        for (index, bytes) in [request_bytes, dirty_bytes].into_iter().enumerate() {
            if bytes.abs_diff(self.told[index]) >= TOLD_BYTES {
                // A sum that wraps around comes back with what is given back.
                self.usage.0[index].fetch_add(bytes.wrapping_sub(self.told[index]), Ordering::Relaxed);
                self.told[index] = bytes;
            }
        }
    }

    /// What all cores hold for requests and replies.
    #[must_use]
    pub fn of_all(&self) -> u64 {
        self.usage.0[0].load(Ordering::Relaxed)
    }

    /// The same with the dirty rows: what may still need disk space.
    #[must_use]
    pub fn with_dirty_rows(&self) -> u64 {
        self.of_all() + self.usage.0[1].load(Ordering::Relaxed)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        for (sum, told) in self.usage.0.iter().zip(self.told) {
            sum.fetch_sub(told, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cores_add_up_and_small_changes_are_not_told() {
        let usage = Usage::default();
        let (mut one, mut other) = (usage.share(), usage.share());
        one.follow(10 << 20, 0);
        other.follow(TOLD_BYTES, 0);
        assert_eq!(other.of_all(), (10 << 20) + TOLD_BYTES);
        one.follow((10 << 20) + TOLD_BYTES - 1, 0);
        assert_eq!(other.of_all(), (10 << 20) + TOLD_BYTES);
        one.follow(0, 0);
        assert_eq!(one.of_all(), TOLD_BYTES);
        other.follow(TOLD_BYTES, 1 << 20);
        assert_eq!((one.of_all(), one.with_dirty_rows()), (TOLD_BYTES, TOLD_BYTES + (1 << 20)));
        drop(other);
        assert_eq!(one.with_dirty_rows(), 0);
    }
}
