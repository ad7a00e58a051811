//! The time of a turn.

use pinion_io::Mono;

/// The clocks of the host, sampled once per turn after its inbox was closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// The monotonic clock. All cores of a node share it.
    pub mono: Mono,
    /// The wall clock, in milliseconds since 1970. Only the oracle looks at it.
    pub wall_ms: u64,
}

impl Now {
    /// The same moment with a [time shift](crate::members::Members::time_shift_ms) added to the wall clock.
    pub const fn shifted(self, shift_ms: i64) -> Self {
        Self { wall_ms: self.wall_ms.saturating_add_signed(shift_ms), ..self }
    }
}
