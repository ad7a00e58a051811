//! Tact: beside a log that writes little, flushes and compactions leave most of the disk's time to it.
//!
//! A durable write waits until the disk has stored all that came before it: 0.06 ms alone, 0.6 ms behind 256 KiB of a table, and a
//! compaction at full speed made p99 of such writes four times as long. So tables are then written in [small pieces](PIECE_BYTES), each
//! synced at once, and behind each the engines of a crew pause for a multiple of the time that a piece takes on this disk.
//!
//! | there is no tact | because |
//! |---|---|
//! | while the logs are nearly silent | hardly anybody waits |
//! | while they write much | the background would fall behind at once, and their own syncs leave little unsynced |
//! | with a large [`Backlog`]; a small one shortens the pauses | writes would come to a halt |

use pinion_wal::Mono;

use crate::backlog::Backlog;

/// Bytes of a table that are written and synced at once.
pub(crate) const PIECE_BYTES: usize = 32 << 10;
/// Logs are in use from 64 flushes of one block in a second on, …
const IN_USE: Threshold = Threshold { bytes_per_second: 256 << 10, period_millis: 100, holds_millis: 500 };
/// … and write much from 4,000 on. The end of a burst is seen soon: that is when compactions have most to do.
const MUCH: Threshold = Threshold { bytes_per_second: 16 << 20, period_millis: 10, holds_millis: 30 };
/// A pause is so many times as long as a piece, by the step of the backlog.
const PAUSE_TIMES: [u64; Backlog::FULL.0 as usize + 1] = [3, 3, 2, 1, 0, 0];
/// No piece counts as longer: a stall shall not be followed by long pauses.
const PIECE_NANOS_MAX: u64 = 2_000_000;

/// A rate that is measured in periods, and counts as reached for a while after one that had it.
struct Threshold {
    bytes_per_second: u64,
    period_millis: u64,
    holds_millis: u64,
}

#[derive(Debug, Default)]
struct Gauge {
    /// When the period began, and what was written since.
    period: (Mono, u64),
    reached_until: Mono,
}

impl Gauge {
    fn note(&mut self, now: Mono, bytes: u64, threshold: &Threshold) {
        self.period.1 += bytes;
        let millis = now.nanos_since(self.period.0) / 1_000_000;
        if millis >= threshold.period_millis {
            if self.period.1.saturating_mul(1_000) / millis >= threshold.bytes_per_second {
                self.reached_until = now.plus_millis(threshold.holds_millis);
            }
            self.period = (now, 0);
        }
    }
}

/// That of a crew.
#[derive(Debug, Default)]
pub(crate) struct Tact {
    in_use: Gauge,
    much: Gauge,
    /// What it usually takes to write and sync a piece.
    piece_nanos: u64,
    /// When the next piece may begin. Writers take turns: by rank a long flush would starve the compactions.
    next_at: Mono,
}

impl Tact {
    pub fn note_log(&mut self, now: Mono, bytes: u64) {
        self.in_use.note(now, bytes, &IN_USE);
        self.much.note(now, bytes, &MUCH);
    }

    /// When a piece may be written; `None`: anything may, now.
    pub fn take_turn(&mut self, now: Mono, backlog: Backlog) -> Option<Mono> {
        let times = PAUSE_TIMES[usize::from(backlog.0)];
        ((self.much.reached_until..self.in_use.reached_until).contains(&now) && times > 0).then(|| {
            let at = self.next_at.max(now);
            self.next_at = Mono(at.0 + (1 + times) * self.piece_nanos);
            at
        })
    }

    pub fn note_piece(&mut self, nanos: u64) {
        self.piece_nanos = self.piece_nanos - self.piece_nanos / 8 + nanos.min(PIECE_NANOS_MAX) / 8;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tact_begins_soon_after_a_burst() {
        let mut tact = Tact::default();
        let first = (1..1_000).find(|&millis| {
            let now = Mono::default().plus_millis(millis);
            tact.note_log(now, if millis <= 500 { 1 << 20 } else { 4 << 10 });
            tact.take_turn(now, Backlog::NONE).is_some()
        });
        assert_eq!(first, Some(530));
    }

    #[test]
    fn pauses_follow_the_disk_and_shrink_with_the_backlog() {
        let (mut tact, now) = (Tact::default(), Mono::default().plus_millis(1_000));
        tact.note_log(now, 1 << 20);
        (0..200).for_each(|_| tact.note_piece(1_000_000));
        let mut millis =
            |now, step| tact.take_turn(now, Backlog(step)).map(|at| at.nanos_since(now) / 1_000_000);
        assert_eq!([0, 1, 2, 3, 0].map(|step| millis(now, step)), [0, 4, 8, 11, 13].map(Some));
        assert_eq!([millis(now, 4), millis(now.plus_millis(IN_USE.holds_millis), 0)], [None; 2]);
    }
}
