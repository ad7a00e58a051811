//! The time of the current turn, and the tick counter that latency measurements read.

use std::rc::Rc;

use pinion_io::Ticks;
use pinion_state::Now;

/// The clock that all parts of a core read. The turn advances it.
pub struct TurnClock {
    /// The host's tick counter.
    pub ticks: Rc<dyn Ticks>,
    /// Monotonic and wall time at the start of the turn.
    pub now: Now,
    /// [`TurnClock::counter`] at the start of the turn.
    pub begun_ticks: u64,
    /// The number of turns so far, including this one.
    pub turn: u64,
    /// The `latency-tracking` setting.
    pub tracking: bool,
}

impl TurnClock {
    /// The clock before the first turn.
    pub fn new(ticks: Rc<dyn Ticks>, tracking: bool) -> Self {
        Self { ticks, now: Now::default(), begun_ticks: 0, turn: 0, tracking }
    }

    /// The tick counter, or 0 while latency tracking is off.
    #[inline]
    pub fn counter(&self) -> u64 {
        if self.tracking { self.ticks.now() } else { 0 }
    }
}

/// Converts ticks to nanoseconds.
pub fn nanos(ticks: u64, ticks_per_micro: u64) -> u64 {
    ticks.saturating_mul(1_000) / ticks_per_micro.max(1)
}
