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

use std::ops::RangeInclusive;

use pinion_wal::Mono;

use crate::backlog::Backlog;

/// Bytes of a table that are written and synced at once.
pub(crate) const PIECE_BYTES: usize = 64 << 10;
/// The logs are judged by periods of at least so many milliseconds, …
const PERIOD_MILLIS: u64 = 100;
/// … and a judgement holds for so long.
const HOLDS_MILLIS: u64 = 500;
/// Bytes in a second of logs that write little: 64 to 4,000 flushes of one block.
const LITTLE: RangeInclusive<u64> = 256 << 10..=16 << 20;
/// A pause is so many times as long as a piece, less one for each step of the backlog.
const PAUSE_TIMES: u8 = Backlog::FULL.0 - 1;
/// No piece counts as longer: a stall shall not be followed by long pauses.
const PIECE_NANOS_MAX: u64 = 2_000_000;

/// That of a crew.
#[derive(Debug, Default)]
pub(crate) struct Tact {
    /// When the period began, and what the logs have written since.
    period: (Mono, u64),
    until: Mono,
    /// What it usually takes to write and sync a piece.
    piece_nanos: u64,
    /// When the next piece may begin. Writers take turns: by rank a long flush would starve the compactions.
    next_at: Mono,
}

impl Tact {
    pub fn note_log(&mut self, now: Mono, bytes: u64) {
        self.period.1 += bytes;
        let millis = now.nanos_since(self.period.0) / 1_000_000;
        if millis >= PERIOD_MILLIS {
            let is_little = LITTLE.contains(&(self.period.1.saturating_mul(1_000) / millis));
            self.until = now.plus_millis(if is_little { HOLDS_MILLIS } else { 0 });
            self.period = (now, 0);
        }
    }

    /// When a piece may be written; `None`: anything may, now.
    pub fn take_turn(&mut self, now: Mono, backlog: Backlog) -> Option<Mono> {
        let times = u64::from(PAUSE_TIMES.saturating_sub(backlog.0));
        (now < self.until && times > 0).then(|| {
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
    fn pauses_follow_the_disk_and_shrink_with_the_backlog() {
        let (mut tact, now) = (Tact::default(), Mono::default().plus_millis(1_000));
        tact.note_log(now, 1 << 20);
        (0..200).for_each(|_| tact.note_piece(1_000_000));
        let mut millis =
            |now, step| tact.take_turn(now, Backlog(step)).map(|at| at.nanos_since(now) / 1_000_000);
        assert_eq!([0, 1, 2, 3, 0].map(|step| millis(now, step)), [0, 5, 9, 12, 14].map(Some));
        assert_eq!([millis(now, 4), millis(now.plus_millis(HOLDS_MILLIS), 0)], [None; 2]);
    }
}
