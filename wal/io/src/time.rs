//! Time for deterministic code: monotonic instants and tick counters, which the host supplies.

/// A point on the host's monotonic clock, in nanoseconds since a moment that the host chooses.
///
/// Hosts sample it once per turn, after the inbox is closed; it never goes back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mono(pub u64);

impl Mono {
    /// The earliest of some deadlines.
    #[inline(always)]
    #[must_use]
    pub fn earliest<const N: usize>(deadlines: [Option<Self>; N]) -> Option<Self> {
        let (mut earliest, mut at) = (u64::MAX, 0);
        // A plain loop, because it is unrolled. No turn is ever due at the end of time.
        while at < N {
            earliest = earliest.min(deadlines[at].map_or(u64::MAX, |deadline| deadline.0));
            at += 1;
        }
        (earliest < u64::MAX).then_some(Self(earliest))
    }

    /// This point plus `micros` microseconds, or the last point if the sum exceeds it.
    #[must_use]
    pub const fn plus_micros(self, micros: u64) -> Self {
        Self(self.0.saturating_add(micros.saturating_mul(1_000)))
    }

    /// This point plus `millis` milliseconds, or the last point if the sum exceeds it.
    #[must_use]
    pub const fn plus_millis(self, millis: u64) -> Self {
        Self(self.0.saturating_add(millis.saturating_mul(1_000_000)))
    }

    /// Nanoseconds from `earlier` to this point; 0 when `earlier` lies after it.
    #[must_use]
    pub const fn nanos_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The time-stamp counter of a core (work units in the simulator).
///
/// It may be used to measure and to yield, for nothing else: no reply, log byte or decision may depend on it.
pub trait Ticks {
    /// The counter now.
    fn now(&self) -> u64;
    /// Ticks per microsecond, at least 1.
    fn per_micro(&self) -> u64;
}

/// The clock of a simulated node against that of its cluster.
#[derive(Clone, Copy, Debug)]
pub struct SimClock {
    /// When it showed `local`.
    since: Mono,
    local: Mono,
    /// How fast it runs from there on.
    percent: u64,
}

impl SimClock {
    /// One that shows `local` at `since`, and runs right.
    #[must_use]
    pub const fn new(since: Mono, local: Mono) -> Self {
        Self { since, local, percent: 100 }
    }

    /// From now on it runs so fast.
    pub const fn run_at(&mut self, percent: u64, now: Mono) {
        *self = Self { since: now, local: self.local(now), percent };
    }

    /// What it shows.
    #[must_use]
    pub const fn local(&self, now: Mono) -> Mono {
        Mono(self.local.0 + (now.0 - self.since.0) / 100 * self.percent)
    }

    /// When it will show that.
    #[must_use]
    pub const fn when(&self, local: Mono) -> Mono {
        Mono(self.since.0 + local.0.saturating_sub(self.local.0).div_ceil(self.percent) * 100)
    }
}

#[cfg(test)]
mod tests {
    use super::Mono;

    #[test]
    fn an_unlimited_deadline_can_be_extended() {
        let never = Mono(u64::MAX);
        assert_eq!((never.plus_millis(300_000), never.plus_micros(1)), (never, never));
        assert_eq!((Mono(0).plus_millis(u64::MAX), Mono(0).plus_micros(u64::MAX)), (never, never));
    }
}
