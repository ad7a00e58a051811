//! The write throttle: slows writes down while flushes or compactions lag.
//!
//! The delay starts small and grows as the remaining room shrinks. The write rate of a tree thus
//! converges on the rate of its background work, long before the tree runs out of room.

use std::cell::Cell;

use pinion_io::Mono;

use crate::semaphore::Timer;

/// The allowed rate of row bytes when throttling begins.
const BYTES_PER_SECOND_MAX: u64 = 64 << 20;
/// The longest wait, whatever the backlog: the throttle delays writes and never refuses them.
const WAIT_MILLIS_MAX: u64 = 500;
/// Shorter waits are skipped, because rows arrive in batches.
const WAIT_NANOS_MIN: u64 = 1_000_000;

/// The rate of row bytes that a tree may accept, or `None` if it is not throttled.
///
/// Level 0 has `excess` runs too many. `trees` counts the trees whose compactions lag. `left` bytes
/// remain of the last `quarter` of the budget for dirty rows.
pub(super) fn bytes_per_second((excess, trees): (usize, usize), left: usize, quarter: usize) -> Option<u64> {
    let by_depth =
        excess.checked_sub(1).map(|more| (BYTES_PER_SECOND_MAX >> more.min(20)) / trees.max(1) as u64);
    // Squared, because many trees may fill the budget together.
    let squared = |bytes: usize| (bytes as u128).pow(2);
    let by_memory = (left < quarter)
        .then(|| (u128::from(BYTES_PER_SECOND_MAX) * squared(left) / squared(quarter)) as u64);
    by_depth.into_iter().chain(by_memory).min()
}

#[derive(Default)]
pub(super) struct WriteThrottle {
    /// Bytes of rows of the active epoch when it was last asked.
    seen_bytes: Cell<usize>,
    /// When what was let in until then is carried away.
    paid_at: Cell<Mono>,
    /// Since when rows have had to wait, if they have.
    since: Cell<Option<Mono>>,
    /// When it was last asked, if rows had to wait.
    held_at: Cell<Option<Mono>>,
    held_nanos: Cell<u64>,
}

impl WriteThrottle {
    /// Whether further rows must wait to stay within `bytes_per_second`. If so, it sets a deadline
    /// on `timer` for the end of the wait.
    pub fn holds(&self, row_bytes: usize, bytes_per_second: Option<u64>, timer: &Timer) -> bool {
        let now = timer.now();
        let seen = self.seen_bytes.replace(row_bytes);
        if let Some(held_at) = self.held_at.take() {
            // Time after the end of the wait does not count.
            let nanos = self.paid_at.get().min(now).nanos_since(held_at);
            self.held_nanos.set(self.held_nanos.get() + nanos);
        }
        let Some(bytes_per_second) = bytes_per_second else {
            self.since.set(None);
            return false;
        };
        // An epoch that has begun since started with nothing.
        let put = row_bytes.checked_sub(seen).unwrap_or(row_bytes) as u64;
        let nanos = put.saturating_mul(1_000_000_000) / bytes_per_second.max(1);
        let paid_at = Mono(self.paid_at.get().max(now).0.saturating_add(nanos));
        // What was let in before may still be on its way into the pool.
        let paid_at = paid_at.min(self.since.get().unwrap_or(now).plus_millis(WAIT_MILLIS_MAX));
        self.paid_at.set(paid_at);
        let holds = paid_at.nanos_since(now) >= WAIT_NANOS_MIN;
        if holds {
            self.since.set(Some(self.since.get().unwrap_or(now)));
            self.held_at.set(Some(now));
            timer.want(paid_at);
        } else {
            self.since.set(None);
        }
        holds
    }

    /// The total time for which the throttle has delayed rows.
    pub fn held_nanos(&self) -> u64 {
        self.held_nanos.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// O5: the deeper level 0, the less is taken, and always something; the time is counted.
    #[test]
    fn writes_are_slowed_by_and_by_and_never_stopped() {
        const ROW_BYTES: usize = 1 << 10;
        const SECONDS: u64 = 10;
        let taken = |rate| {
            let (write_throttle, timer) = (WriteThrottle::default(), Timer::default());
            let mut bytes = 0;
            for milli in 0..SECONDS * 1_000 {
                timer.tick(Mono(0).plus_millis(milli));
                // As many as are let in within a turn, up to a limit.
                for _ in 0..100 {
                    let holds = write_throttle.holds(bytes, rate, &timer);
                    assert!(!holds || timer.next_deadline().is_some_and(|deadline| deadline > timer.now()));
                    bytes += if holds { 0 } else { ROW_BYTES };
                }
            }
            (bytes as u64 / SECONDS, write_throttle.held_nanos() / 1_000_000)
        };
        assert_eq!(taken(bytes_per_second((0, 1), 100, 100)), (100_000 * ROW_BYTES as u64, 0));
        let cases = (1..8).map(|excess| (excess, 100, BYTES_PER_SECOND_MAX >> (excess - 1)));
        let cases = cases.chain([(0, 50, BYTES_PER_SECOND_MAX / 4), (2, 25, BYTES_PER_SECOND_MAX / 16)]);
        for (excess, left, expected) in cases {
            let (bytes, millis) = taken(bytes_per_second((excess, 1), left, 100));
            assert!(bytes.abs_diff(expected) < expected / 8, "{bytes} bytes a second at {excess}, {left}");
            assert!(millis > SECONDS * 300, "{millis} ms at {excess}, {left}");
        }
        assert_eq!(
            bytes_per_second((1, 8), 100, 100),
            bytes_per_second((4, 1), 100, 100),
            "trees share the rate"
        );
        for (excess, left) in [(40, 100), (0, 0)] {
            let (bytes, _) = taken(bytes_per_second((excess, 1), left, 100));
            assert_eq!(bytes * SECONDS, SECONDS * 1_000 / WAIT_MILLIS_MAX * ROW_BYTES as u64);
        }
    }
}
