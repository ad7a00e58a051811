//! How long a flush waits for more records, by what the log has measured of their rate and of its disk.
//!
//! A flush that overlaps another saves its records half the time of one. It costs a block of the log however little it holds, and the
//! CPU of a write. So a flush overlaps at once while records come singly, and waits for the one ahead when
//! several more will come meanwhile (group commit). It does not wait for one that is late.
//!
//! At such rates the disk then rests for half a flight, within [`Options::wait_behind_micros`] of the last submission.
//! Clients that were just answered are back in time for the next flush, and do not
//! fall into two parties that wait for each other's. Measured against flushes back to back: a fifth more writes for four clients, as
//! many for fifty; at 19,000 a second two fifths fewer syncs, an eighth more on the median, and a quarter less on p99 and p99.9.
//!
//! A [patient](Options::patient) log rests for two flights. Against one, and flushes from 8 KiB on, it gave 256 clients of three nodes
//! half as many syncs, a twentieth more writes and a quarter less on p99. 64 clients got that p99 too, and paid with up to a sixth of their writes.

use pinion_io::Mono;

use super::ids::Position;
use super::options::Options;

/// Waiting for a flight pays when so many turns append in the time of one.
const TURNS_IN_A_FLIGHT: u64 = 2;
/// A flight is late after so many percent of the usual.
const LATE_PERCENT: u64 = 200;
/// The disk has rested so long after a submission, in percent of the usual flight.
const RESTED_PERCENT: u64 = 150;
/// Both for a patient log.
const PATIENT_PERCENT: u64 = 300;

/// Moving averages, in which the last of its times has an eighth.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Batching {
    /// Nanoseconds between turns that append.
    gap_nanos: u64,
    /// Nanoseconds from the submission of a flush until its completion is seen.
    flight_nanos: u64,
    /// The last turn that appended, and where it ended.
    last: (Mono, Position),
    /// When the last flush was submitted.
    submitted: Mono,
    /// From when on the log is quiet, if nothing more is appended. One that was just opened is.
    pub quiet_at: Mono,
}

impl Batching {
    /// A turn ends with so much appended.
    pub fn note_turn(&mut self, now: Mono, appended: Position, options: &Options) {
        if appended != self.last.1 {
            smooth(&mut self.gap_nanos, now.nanos_since(self.last.0), options);
            self.last = (now, appended);
            self.quiet_at = now.plus_millis(options.quiet_millis);
        }
    }

    pub const fn note_submission(&mut self, now: Mono) {
        self.submitted = now;
    }

    /// A flush took so long.
    pub fn note_flight(&mut self, nanos: u64, options: &Options) {
        smooth(&mut self.flight_nanos, nanos, options);
    }

    /// Whether more records are expected within [`Options::wait_micros`].
    pub const fn are_records_near(&self, options: &Options) -> bool {
        self.gap_nanos * 2 <= options.wait_micros * 1_000
    }

    /// Until when a flight that was submitted at `since` is waited for.
    pub fn late_at(&self, since: Mono, options: &Options) -> Mono {
        since.plus_micros(self.micros_behind(LATE_PERCENT, options))
    }

    /// Before this no small flush leaves, though none is under way.
    pub fn rested_at(&self, options: &Options) -> Mono {
        self.submitted.plus_micros(self.micros_behind(RESTED_PERCENT, options))
    }

    /// So many percent of the usual flight, if waiting pays.
    fn micros_behind(&self, percent: u64, options: &Options) -> u64 {
        let (pays, percent) = if options.is_patient {
            (self.gap_nanos < self.flight_nanos, PATIENT_PERCENT)
        } else {
            (self.gap_nanos * TURNS_IN_A_FLIGHT <= self.flight_nanos, percent)
        };
        let micros = if pays { self.flight_nanos * percent / 100_000 } else { 0 };
        micros.min(options.wait_behind_micros)
    }
}

/// No time counts as longer than the longest wait: one stall or one pause shall not decide for hundreds of flushes.
fn smooth(average: &mut u64, nanos: u64, options: &Options) {
    *average = (*average * 7 + nanos.min(options.wait_behind_micros * 1_000)) / 8;
}
