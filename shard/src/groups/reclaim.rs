//! Returns the disk space of deleted rows when no further writes would cause a compaction.
//!
//! Apply adds up the size of what is deleted, by any means. Each replica looks at that sum every
//! `reclaim_ms`. If it is a large part of the tables and has stopped growing, the replica flushes its
//! memtable and compacts its whole tree. So the bytes rewritten are at most about 16 times the bytes deleted.

use pinion_lsm::KeyRange;
use pinion_wal::Mono;

use super::Groups;
use crate::apply::{Apply, Garbage};
use crate::limits::{GARBAGE_PART_BUSY, GARBAGE_PART_IDLE};

/// How often a replica looks whether its flush has finished, in milliseconds.
const POLL_MS: u64 = 100;

/// What one replica has done about its garbage.
pub(super) struct Reclaimer {
    /// Less garbage is ignored.
    bytes_min: u64,
    /// The garbage at the last look.
    seen: Garbage,
    /// The bytes of it that a full compaction has taken care of.
    reclaimed_bytes: u64,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It waits for more garbage.
    Idle,
    /// It decides at this time whether to compact.
    Watching(Mono),
    /// An operator has asked for a compaction. It begins at this time, once the safe point has caught up.
    Requested(Mono),
    /// It waits for the flush, and looks again at this time.
    Flushing(Mono),
}

impl Reclaimer {
    pub fn new(bytes_min: u64) -> Self {
        Self { bytes_min, seen: Garbage::default(), reclaimed_bytes: 0, stage: Stage::Idle }
    }

    pub fn next_deadline(&self, apply: &Apply) -> Option<Mono> {
        match self.stage {
            Stage::Idle => self.has_news(apply.garbage()).then_some(Mono(0)),
            Stage::Watching(due) | Stage::Requested(due) | Stage::Flushing(due) => Some(due),
        }
    }

    fn has_news(&self, garbage: Garbage) -> bool {
        garbage != self.seen && garbage.bytes - self.reclaimed_bytes >= self.bytes_min
    }

    /// Whether the garbage seen at the last look is worth a full compaction now.
    fn is_worth_it(&self, apply: &Apply) -> bool {
        let (bytes, grown) =
            (self.seen.bytes - self.reclaimed_bytes, apply.garbage().bytes - self.seen.bytes);
        let part = if grown == 0 { GARBAGE_PART_IDLE } else { GARBAGE_PART_BUSY };
        grown <= bytes / GARBAGE_PART_IDLE && bytes >= apply.tree().table_bytes(KeyRange::default()) / part
    }
}

impl Groups {
    /// Makes every replica of this core flush its memtable and compact its whole tree, in the background.
    pub fn compact(&mut self) {
        let due = self.now.mono.plus_millis(3 * self.options.safe_point_ms);
        for at in 0..self.members.len() {
            let member = &mut self.members[at];
            if member.group.keeps_keys() && !matches!(member.reclaimer.stage, Stage::Requested(_)) {
                member.reclaimer.seen = member.group.machine.apply.garbage();
                member.reclaimer.stage = Stage::Requested(due);
                member.group.put_back_written(true);
                self.mark(at);
            }
        }
    }

    /// The replicas of this core that are preparing or running a full compaction.
    #[must_use]
    pub fn groups_compacting(&self) -> usize {
        let compacting = self.members.iter().filter(|member| {
            member.group.keeps_keys()
                && matches!(member.reclaimer.stage, Stage::Requested(_) | Stage::Flushing(_))
                || member.group.machine.apply.tree().is_compacting_fully()
        });
        compacting.count()
    }

    pub(super) fn reclaim_space(&mut self, at: usize) {
        let (now, member) = (self.now.mono, &mut self.members[at]);
        if member.reclaimer.next_deadline(&member.group.machine.apply).is_none_or(|due| now < due) {
            return;
        }
        let is_flushing = member.is_sealing() || member.duties.flushes_again;
        let (reclaimer, apply) = (&mut member.reclaimer, &mut member.group.machine.apply);
        let is_settled = apply.state().safe_point >= reclaimer.seen.at;
        match reclaimer.stage {
            Stage::Flushing(_) if is_flushing => reclaimer.stage = Stage::Flushing(now.plus_millis(POLL_MS)),
            Stage::Flushing(_) => {
                // Tombstones and flushed rows may go only after a flush has recorded the safe point.
                apply.follow_flushes();
                apply.tree().compact();
                reclaimer.stage = Stage::Idle;
            }
            // A pinned snapshot still sees the garbage.
            Stage::Watching(_) if apply.state().pins().any(|pin| pin < reclaimer.seen.at) => {
                reclaimer.stage = Stage::Watching(now.plus_millis(self.options.reclaim_ms));
            }
            Stage::Requested(_) => self.flush_for_compaction(at),
            Stage::Watching(_) if is_settled && reclaimer.is_worth_it(apply) => self.flush_for_compaction(at),
            Stage::Watching(_) if is_settled && reclaimer.seen == apply.garbage() => {
                reclaimer.stage = Stage::Idle
            }
            Stage::Watching(_) | Stage::Idle => {
                // A new leader does not know that its predecessor left the safe point behind.
                let needs_safe_point = !is_settled && reclaimer.stage != Stage::Idle;
                reclaimer.seen = apply.garbage();
                reclaimer.stage = Stage::Watching(now.plus_millis(self.options.reclaim_ms));
                member.group.put_back_written(needs_safe_point);
                self.mark(at);
            }
        }
    }

    fn flush_for_compaction(&mut self, at: usize) {
        let member = &mut self.members[at];
        member.reclaimer.reclaimed_bytes = member.reclaimer.seen.bytes;
        member.reclaimer.stage = Stage::Flushing(self.now.mono.plus_millis(POLL_MS));
        member.duties.flushes_again = member.is_sealing();
        self.request_seal(at);
    }
}
