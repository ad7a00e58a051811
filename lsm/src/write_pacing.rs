//! Background write pacing: under light WAL traffic, flushes and compactions sync every 64 KiB, so
//! that WAL syncs do not queue behind large writes.
//!
//! A durable write waits until the disk has stored all earlier writes. It takes 0.06 ms alone and
//! 0.6 ms after 256 KiB of a table. Large writes made its p99 latency 4 times as long. With pacing,
//! tables are written in [small pieces](PIECE_BYTES), each synced at once, and the writers of a
//! compaction pool take turns. They do not pause between pieces: the p99 is that of a write which
//! waits for one piece, whether a quarter of the writes do so or all.
//!
//! | pacing is off | because |
//! |---|---|
//! | while the logs are nearly idle | few writes wait |
//! | under heavy log traffic | background work would lag at once, and the logs' own syncs leave little unsynced |
//! | with a large [`Backlog`] | writes would stall |

use pinion_io::Mono;

use crate::backlog::Backlog;

/// Bytes of a table that are written and synced at once. On ext4 each piece brings two writes of metadata and a flush: with half as much
/// compactions were a fifth slower and durable writes no faster, with twice as much their p99 rose.
pub(crate) const PIECE_BYTES: usize = 64 << 10;
/// The logs count as active for this long after they report writes. A log reports once per 16
/// flushes of one block.
const IN_USE_MILLIS: u64 = 1_000;
/// Log traffic is heavy from this rate on, which is 4,000 such flushes per second.
const MUCH_BYTES_PER_SECOND: u64 = 16 << 20;
/// The period over which the log rate is measured.
const PERIOD_MILLIS: u64 = 10;
/// Traffic counts as heavy for this long after such a period. The time is short because compactions
/// have the most to do right after a burst.
const MUCH_MILLIS: u64 = 30;
/// The largest backlog at which writes are paced.
const BACKLOG_MAX: Backlog = Backlog(3);
/// Caps the measured time of a piece, so that a stall does not lengthen later turns.
const PIECE_NANOS_MAX: u64 = 2_000_000;

/// The pacing state that the engines of a compaction pool share.
#[derive(Debug, Default)]
pub(crate) struct WritePacing {
    in_use_until: Mono,
    much_until: Mono,
    /// When the period began, and what the logs have written since.
    period: (Mono, u64),
    /// What it usually takes to write and sync a piece.
    piece_nanos: u64,
    /// The start and end of the last turn that was granted. Turns are FIFO: with priorities, a long
    /// flush would starve the compactions.
    last: (Mono, Mono),
}

impl WritePacing {
    pub fn note_log(&mut self, now: Mono, bytes: u64) {
        self.in_use_until = now.plus_millis(IN_USE_MILLIS);
        self.period.1 += bytes;
        let millis = now.nanos_since(self.period.0) / 1_000_000;
        if millis >= PERIOD_MILLIS {
            if self.period.1.saturating_mul(1_000) / millis >= MUCH_BYTES_PER_SECOND {
                self.much_until = now.plus_millis(MUCH_MILLIS);
            }
            self.period = (now, 0);
        }
    }

    /// Returns the time at which the caller may write a piece, or `None` if pacing is off.
    pub fn take_turn(&mut self, now: Mono, backlog: Backlog) -> Option<Mono> {
        ((self.much_until..self.in_use_until).contains(&now) && backlog <= BACKLOG_MAX).then(|| {
            let at = self.last.1.max(now);
            self.last = (at, Mono(at.0 + self.piece_nanos));
            at
        })
    }

    /// Records that the piece started at `begun` is synced.
    pub fn note_piece(&mut self, begun: Mono, now: Mono) {
        let nanos = now.nanos_since(begun).min(PIECE_NANOS_MAX);
        self.piece_nanos = self.piece_nanos - self.piece_nanos / 8 + nanos / 8;
        if self.last.0 <= begun {
            self.last.1 = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Mono {
        Mono::default().plus_millis(millis)
    }

    #[test]
    fn write_pacing_begins_soon_after_a_burst() {
        let mut write_pacing = WritePacing::default();
        let last_without = (1..1_000).filter(|&millis| {
            write_pacing.note_log(at(millis), if millis <= 500 { 1 << 20 } else { 4 << 10 });
            write_pacing.take_turn(at(millis), Backlog::NONE).is_none()
        });
        assert_eq!(last_without.max(), Some(529));
    }

    #[test]
    fn writers_take_turns_and_one_alone_never_waits() {
        let mut write_pacing = WritePacing { piece_nanos: 2_000_000, ..WritePacing::default() };
        write_pacing.note_log(at(100), 64 << 10);
        assert_eq!(
            [0, 3, 4].map(|step| write_pacing.take_turn(at(100), Backlog(step))),
            [Some(at(100)), Some(at(102)), None]
        );
        write_pacing.note_piece(at(100), at(101));
        assert_eq!(write_pacing.take_turn(at(101), Backlog::NONE), Some(at(104)), "behind the other one");
        write_pacing.note_piece(at(104), at(105));
        assert_eq!(write_pacing.take_turn(at(105), Backlog::NONE), Some(at(105)));
        assert_eq!(write_pacing.take_turn(at(100 + IN_USE_MILLIS), Backlog::NONE), None);
    }
}
