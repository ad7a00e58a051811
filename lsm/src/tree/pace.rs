//! How fast flushes and compactions write.
//!
//! A durable write of the log waits until the disk has stored what came before it, whoever wrote that: on a disk of 300 MB/s it takes
//! 0.4 ms alone, 1.3 ms beside 100 MB/s, and 8 ms beside as much as the disk takes. So the background writes no faster than
//! [`Options::background_bytes_per_second`](crate::Options::background_bytes_per_second) while there is room for what comes meanwhile: the
//! less of it is left, the faster, and without a limit once half of it is gone.

use std::sync::atomic::Ordering;

use pinion_wal::Mono;

use super::author::Author;

/// However small the rate is, a write keeps others from theirs for so long: what it waits for may have changed by then.
const NANOS_MAX: u128 = 100_000_000;

/// Who writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writes {
    /// Rows wait in memory for it.
    Flush,
    /// Waits for flushes.
    Compaction,
}

/// When the next write of a crew may begin.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    flush_at: Mono,
    /// Not before `flush_at`.
    compaction_at: Mono,
}

impl Pace {
    /// Answers when a write may begin that keeps the disk for `nanos`.
    fn take(&mut self, writes: Writes, now: Mono, nanos: u64) -> Mono {
        let next = match writes {
            Writes::Flush => &mut self.flush_at,
            Writes::Compaction => &mut self.compaction_at,
        };
        let at = now.max(*next);
        *next = Mono(at.0 + nanos);
        if writes == Writes::Flush {
            self.compaction_at = Mono(self.compaction_at.max(at).0 + nanos);
        }
        at
    }
}

impl Author<'_> {
    /// Counts `bytes` that are about to be written, and waits until they may be.
    pub async fn pace(self, bytes: usize) {
        self.progress.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let (engine, now) = (self.engine, self.engine.timer.now());
        let rate = engine.background_bytes_per_second.get();
        // A start is told no time, and has nobody to consider.
        if rate == 0 || now == Mono::default() {
            return;
        }
        let (left, whole) = self.room_left();
        if left == 0 {
            return;
        }
        let nanos = bytes as u128 * 1_000_000_000 * left as u128 / (u128::from(rate) * whole as u128);
        let at = engine.member().pace().take(self.writes, now, nanos.min(NANOS_MAX) as u64);
        // Flushes go first, but do not keep a compaction waiting that others will wait for.
        let wait = u128::from(at.nanos_since(now)) * left as u128 / whole as u128;
        engine.timer.sleep_until(Mono(now.0 + wait as u64)).await;
        self.progress.paced_nanos.fetch_add(engine.timer.now().nanos_since(now), Ordering::Relaxed);
    }

    /// How much is left of the room that a write may take its time for, and how much that is: memtables may grow to three quarters
    /// of their budget, of which half is always in use, and level 0 half way from where it is compacted to where it is full.
    fn room_left(self) -> (usize, usize) {
        let (engine, options) = (&self.engine, &self.engine.options);
        match self.writes {
            Writes::Flush => {
                let quarter = engine.memtable_bytes_max.get() / 4;
                ((3 * quarter).saturating_sub(engine.memtable_bytes()).min(quarter), quarter)
            }
            Writes::Compaction => {
                let room = (options.level0_tables_max - options.level0_tables_compact) / 2;
                let end = options.level0_tables_compact + room;
                (end.saturating_sub(self.progress.level0_runs.load(Ordering::Relaxed)).min(room), room)
            }
        }
    }
}
