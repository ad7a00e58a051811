//! How long a flush waits for more records, by what the log has measured of their rate and of its disk.
//!
//! A flush that overlaps another saves its records half the time of one. It costs a block of the log however little it holds, and the
//! CPU of a write. So a flush overlaps at once while records come singly, and waits for the one ahead when
//! several more will come meanwhile (group commit). It does not wait for one that is late. Measured against overlapping always: a
//! tenth more writes for 50 clients and a tenth less for four; at 16,000 a second p99.9 fell from 24 to 17 ms.

use crate::Mono;

use super::ids::Position;
use super::options::Options;

/// Waiting for a flight pays when so many turns append in the time of one.
const TURNS_IN_A_FLIGHT: u64 = 2;
/// A flight is late after so many times the usual.
const LATE_TIMES: u64 = 2;

/// Moving averages, in which the last of its times has an eighth.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Batching {
    /// Nanoseconds between turns that append.
    gap_nanos: u64,
    /// Nanoseconds from the submission of a flush until its completion is seen.
    flight_nanos: u64,
    /// The last turn that appended, and where it ended.
    last: (Mono, Position),
}

impl Batching {
    /// A turn ends with so much appended.
    pub fn note_turn(&mut self, now: Mono, appended: Position, options: &Options) {
        if appended != self.last.1 {
            smooth(&mut self.gap_nanos, now.nanos_since(self.last.0), options);
            self.last = (now, appended);
        }
    }

    /// A flush took so long.
    pub fn note_flight(&mut self, nanos: u64, options: &Options) {
        smooth(&mut self.flight_nanos, nanos, options);
    }

    /// Whether more records are expected within [`Options::wait_micros`].
    pub const fn are_records_near(&self, options: &Options) -> bool {
        self.gap_nanos * 2 <= options.wait_micros * 1_000
    }

    /// For how long after its submission a flight is waited for, in microseconds.
    pub fn micros_behind(&self, options: &Options) -> u64 {
        let pays = self.gap_nanos * TURNS_IN_A_FLIGHT <= self.flight_nanos;
        let until_late = if pays { self.flight_nanos * LATE_TIMES / 1_000 } else { 0 };
        until_late.min(options.wait_behind_micros)
    }
}

/// No time counts as longer than the longest wait: one stall or one pause shall not decide for hundreds of flushes.
fn smooth(average: &mut u64, nanos: u64, options: &Options) {
    *average = (*average * 7 + nanos.min(options.wait_behind_micros * 1_000)) / 8;
}
