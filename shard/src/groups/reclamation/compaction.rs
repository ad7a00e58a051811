//! Returns the disk space of deleted rows when no further writes would cause a compaction.
//!
//! Apply adds up the size of what is deleted, by any means. Each replica looks at that sum every
//! `reclaim_ms`. If it is a large part of the tables and has stopped growing, the replica flushes its
//! dirty rows and compacts its whole tree. So the bytes rewritten are at most about 16 times the bytes deleted.
//! While the disk is short of space, that factor is 256.

use pinion_io::Mono;
use pinion_lsm::KeyRange;
use pinion_state::Apply;
use pinion_state::apply::Garbage;

use crate::group::Group;
use crate::groups::env::Env;
use crate::limits::{GARBAGE_PART_BUSY, GARBAGE_PART_IDLE, GARBAGE_PART_SHORT};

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
    fn is_worth_it(&self, apply: &Apply, env: &Env) -> bool {
        let (bytes, grown) =
            (self.seen.bytes - self.reclaimed_bytes, apply.garbage().bytes - self.seen.bytes);
        let part = match grown {
            _ if env.peers.cluster_view.is_short_of_space() => GARBAGE_PART_SHORT,
            0 => GARBAGE_PART_IDLE,
            _ => GARBAGE_PART_BUSY,
        };
        grown <= bytes / GARBAGE_PART_IDLE && bytes >= apply.tree().table_bytes(KeyRange::default()) / part
    }

    /// Schedules a full compaction for an operator.
    pub fn request(&mut self, group: &mut Group, env: &mut Env) {
        if !matches!(self.stage, Stage::Requested(_)) {
            self.seen = group.machine.apply.garbage();
            self.stage = Stage::Requested(env.now.mono.plus_millis(3 * env.options.safe_point_ms));
            group.put_back_written(true);
            env.mark(group);
        }
    }

    pub const fn is_preparing(&self) -> bool {
        matches!(self.stage, Stage::Requested(_) | Stage::Flushing(_))
    }

    pub fn run(&mut self, group: &mut Group, env: &mut Env) {
        let now = env.now.mono;
        if self.next_deadline(&group.machine.apply).is_none_or(|due| now < due) {
            return;
        }
        let is_flushing = group.is_sealing() || group.flushes_again;
        let apply = &mut group.machine.apply;
        let is_settled = apply.state().safe_point >= self.seen.at;
        match self.stage {
            Stage::Flushing(_) if is_flushing => self.stage = Stage::Flushing(now.plus_millis(POLL_MS)),
            Stage::Flushing(_) => {
                // Tombstones and flushed rows may go only after a flush has recorded the safe point.
                apply.follow_flushes();
                apply.tree().compact();
                self.stage = Stage::Idle;
            }
            // A pinned snapshot still sees the garbage.
            Stage::Watching(_) if apply.state().pins().any(|pin| pin < self.seen.at) => {
                self.stage = Stage::Watching(now.plus_millis(env.options.reclaim_ms));
            }
            Stage::Requested(_) => self.flush_for_compaction(group, env),
            Stage::Watching(_) if is_settled && self.is_worth_it(apply, env) => {
                self.flush_for_compaction(group, env)
            }
            Stage::Watching(_) if is_settled && self.seen == apply.garbage() => self.stage = Stage::Idle,
            Stage::Watching(_) | Stage::Idle => {
                // A new leader does not know that its predecessor left the safe point behind.
                let needs_safe_point = !is_settled && self.stage != Stage::Idle;
                self.seen = apply.garbage();
                self.stage = Stage::Watching(now.plus_millis(env.options.reclaim_ms));
                group.put_back_written(needs_safe_point);
                env.mark(group);
            }
        }
    }

    fn flush_for_compaction(&mut self, group: &mut Group, env: &mut Env) {
        self.reclaimed_bytes = self.seen.bytes;
        self.stage = Stage::Flushing(env.now.mono.plus_millis(POLL_MS));
        group.flushes_again = group.is_sealing();
        env.request_seal(group);
    }
}
