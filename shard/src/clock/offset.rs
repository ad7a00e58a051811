//! Measures how far expiry time is from the wall clock.
//!
//! The oracle's node reads the time directly. Every other node derives it from the ceilings that
//! its replica of the clock group applies, so the measurement needs no messages of its own. A
//! replica that is catching up applies old ceilings. A reading therefore counts only if it agrees
//! with the one before it.

use pinion_io::Mono;
use pinion_state::Now;
use pinion_state::limits::{CEILING_WINDOW_MS, CLOCK_STEP_MS_MAX};

use super::Stored;

/// A larger offset is reported, and can be reset. The oracle removes a smaller one by slewing.
pub const OFFSET_MS_MAX: u64 = CEILING_WINDOW_MS + 2_000;
/// The warning about a large offset is repeated at this interval.
const WARNING_INTERVAL_MS: u64 = 600_000;

/// One core's view of the oracle's time.
#[derive(Default)]
pub(crate) struct Gauge {
    /// The ceiling that was applied when the gauge last looked.
    ceiling: Option<Stored>,
    reading: Option<Reading>,
    warned_at: Option<Mono>,
}

#[derive(Clone, Copy)]
struct Reading {
    time_ms: u64,
    at: Mono,
    is_confirmed: bool,
}

impl Reading {
    const fn time_ms_at(&self, now: Mono) -> u64 {
        self.time_ms.saturating_add(now.nanos_since(self.at) / 1_000_000)
    }
}

impl Gauge {
    /// Notes the newest applied ceiling. The first one comes from the disk and says nothing about the present.
    pub fn note(&mut self, ceiling: Stored, now: Mono) {
        if self.ceiling.replace(ceiling).is_none_or(|before| before == ceiling) {
            return;
        }
        let time_ms = ceiling.proposed_ms();
        let agrees =
            |before: Reading| before.time_ms_at(now).abs_diff(time_ms) <= CLOCK_STEP_MS_MAX.unsigned_abs();
        self.reading = Some(Reading { time_ms, at: now, is_confirmed: self.reading.is_some_and(agrees) });
    }

    /// The oracle's time according to recent ceilings.
    pub fn time_ms(&self, now: Mono) -> Option<u64> {
        let is_valid =
            |reading: &Reading| reading.is_confirmed && now <= reading.at.plus_millis(CEILING_WINDOW_MS);
        self.reading.filter(is_valid).map(|reading| reading.time_ms_at(now))
    }

    /// The log line that an offset calls for, if one is due.
    pub fn remark(&mut self, offset_ms: i64, now: Mono) -> Option<String> {
        let distance_ms = offset_ms.unsigned_abs();
        if distance_ms <= CEILING_WINDOW_MS {
            return self.warned_at.take().map(|_| "expiry time agrees with the wall clock again".to_owned());
        }
        let was_warned = self.warned_at.is_some_and(|at| now < at.plus_millis(WARNING_INTERVAL_MS));
        if distance_ms <= OFFSET_MS_MAX || was_warned {
            return None;
        }
        self.warned_at = Some(now);
        Some(format!("{}: {OFFSET_REMEDY}", describe_offset(offset_ms)))
    }
}

/// What an operator does about a large offset.
pub const OFFSET_REMEDY: &str =
    "if the wall clock is wrong, correct it. If it is right, run `pinionctl reset-time`";

/// Describes an offset and its effect. A positive offset means that expiry time is ahead.
#[must_use]
pub fn describe_offset(offset_ms: i64) -> String {
    let (side, effect) = if offset_ms > 0 { ("ahead of", "early") } else { ("behind", "late") };
    let seconds = offset_ms.unsigned_abs().saturating_add(500) / 1_000;
    format!(
        "expiry time is {seconds} s {side} the wall clock, so keys with an absolute deadline expire {effect}"
    )
}

/// The time shift at which the oracle's time `time_ms` corresponds to the wall clock.
pub(crate) const fn shift_to(time_ms: u64, wall: Now) -> i64 {
    time_ms.wrapping_sub(wall.wall_ms).cast_signed()
}

#[cfg(test)]
mod tests {
    use pinion_lsm::Timestamp;

    use super::*;

    fn ms(millis: u64) -> Mono {
        Mono(0).plus_millis(millis)
    }

    fn ceiling(proposed_ms: u64) -> Stored {
        let time_ms = proposed_ms + CEILING_WINDOW_MS;
        Stored { ceiling: Timestamp::from_millis(time_ms), time_ms }
    }

    #[test]
    fn only_fresh_ceilings_that_agree_tell_the_time() {
        let mut gauge = Gauge::default();
        // The stored ceiling, then two steps of catching up.
        for (proposed_ms, at_ms) in [(10_000, 0), (10_000, 5), (50_000, 10), (90_000, 20)] {
            gauge.note(ceiling(proposed_ms), ms(at_ms));
            assert_eq!(gauge.time_ms(ms(at_ms)), None);
        }
        gauge.note(ceiling(91_000), ms(1_000));
        assert_eq!(gauge.time_ms(ms(1_500)), Some(91_500));
        gauge.note(ceiling(91_000), ms(4_001));
        assert_eq!(gauge.time_ms(ms(4_001)), None, "the oracle has stopped renewing");
    }

    #[test]
    fn a_large_offset_is_logged_every_ten_minutes_until_it_ends() {
        let mut gauge = Gauge::default();
        assert_eq!(gauge.remark(4_000, ms(0)), None);
        assert!(gauge.remark(86_400_000, ms(1)).is_some_and(|line| line.contains("86400 s ahead of")));
        assert_eq!(gauge.remark(86_400_000, ms(600_000)), None);
        assert!(gauge.remark(-7_000, ms(600_001)).is_some_and(|line| line.contains("7 s behind")));
        assert_eq!(gauge.remark(-4_000, ms(600_002)), None);
        assert!(gauge.remark(0, ms(600_003)).is_some_and(|line| line.contains("agrees")));
        assert_eq!(gauge.remark(0, ms(600_004)), None);
    }
}
