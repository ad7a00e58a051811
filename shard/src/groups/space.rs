//! Keeps the dirty rows, the time of a recovery and the log of a core within their budgets, and passes on requests to free space.

use pinion_lsm::{Engine, Tree};
use pinion_state::limits::REPLY_CACHE_BYTES_MAX;
use pinion_state::{Apply, FIRST_DATA_GROUP};
use pinion_wal::{GroupId, Wal};

use super::{Groups, Member, Options};
use crate::consensus::storage::LogPoint;

/// Below so many bytes the dirty rows of a group are too few for a table, which costs three syncs and a part in a compaction.
const SMALL_BYTES: u64 = 256 << 10;

/// Copies for the sake of such groups take about this part of the log at most.
const REWRITTEN_PART: u64 = 8;

/// A core that is short of space compacts all its trees this often, whether or not keys were deleted.
const SPACE_COMPACTION_MS: u64 = 3_600_000;

/// What each replica of a core may use for its key counts and its cached replies.
#[derive(Clone, Copy)]
pub(super) struct Shares {
    census_bytes: usize,
    reply_bytes: usize,
}

impl Shares {
    pub fn new(replicas: &[GroupId], engine: &Engine, options: &Options) -> Self {
        let count = replicas.iter().filter(|id| **id >= FIRST_DATA_GROUP).count().max(1);
        // A flush moves the cached replies to the tree.
        let reply_bytes = REPLY_CACHE_BYTES_MAX.min(engine.dirty_bytes_max() / 4);
        Self { census_bytes: options.census_bytes_max / count, reply_bytes: reply_bytes / count }
    }

    pub fn give(self, apply: &mut Apply) {
        apply.census().borrow_mut().set_bytes_max(self.census_bytes);
        apply.set_reply_bytes_max(self.reply_bytes);
    }
}

/// Paces the copying of entries that no flush can remove from the oldest segment.
///
/// The next copy may begin once the log is smaller than before the last one. Otherwise it waits for two new
/// segments, and for two more per segment of copied entries. Copies alone do not start that many, so copying stops
/// soon after the other writes do.
#[derive(Default)]
pub(super) struct RewritePace {
    last: Option<RewriteStart>,
}

/// The counters of the log when a copy began.
struct RewriteStart {
    retained_bytes: u64,
    rewritten_bytes: u64,
    segments_started: u64,
}

impl RewritePace {
    /// Call this in every turn, because the log may soon grow again.
    fn allows(&mut self, wal: &Wal, segment_bytes: u64) -> bool {
        self.last.take_if(|start| {
            let copied_bytes = wal.rewritten_bytes() - start.rewritten_bytes;
            wal.retained_bytes() < start.retained_bytes
                || wal.metrics().segments_started
                    >= start.segments_started + 2 + 2 * copied_bytes / segment_bytes
        });
        self.last.is_none()
    }

    fn note(&mut self, wal: &Wal) {
        self.last = Some(RewriteStart {
            retained_bytes: wal.retained_bytes(),
            rewritten_bytes: wal.rewritten_bytes(),
            segments_started: wal.metrics().segments_started,
        });
    }
}

impl Member {
    /// Up to where tables hold what the log was not told yet that they do. A replica that is behind may still ask for what is kept for
    /// it.
    pub(super) fn truncatable(&self) -> Option<LogPoint> {
        let tree = self.group.machine.apply.tree();
        if tree.flushed_index() <= self.group.log.flushed || self.group.state.is_installing() {
            return None;
        }
        let (flushed, kept) = (tree.flushed(), self.group.node.prev());
        let first = if kept.index < flushed.index {
            kept
        } else {
            LogPoint { index: flushed.index, term: flushed.term }
        };
        (first.index > self.group.log.flushed).then_some(first)
    }
}

impl Groups {
    /// Asks every group to flush its dirty rows, at its next entry boundary.
    pub fn flush(&mut self) {
        for at in 0..self.members.len() {
            self.members[at].group.flushes_again = self.members[at].group.is_sealing();
            self.env.request_seal(&mut self.members[at].group);
        }
    }

    /// Whether expired keys and deleted collections are reclaimed. Reads never find them either way.
    pub fn set_reaping(&mut self, on: bool) {
        for Member { group, reclamation, .. } in &mut self.members {
            reclamation.pause(!on);
            self.env.mark(group);
        }
    }

    /// Makes every replica of this core flush its dirty rows and compact its whole tree, in the background.
    pub fn compact(&mut self) {
        for Member { group, reclamation, .. } in &mut self.members {
            reclamation.request_compaction(group, &mut self.env);
        }
    }

    /// The replicas of this core that are preparing or running a full compaction.
    #[must_use]
    pub fn groups_compacting(&self) -> usize {
        self.members.iter().filter(|member| member.reclamation.is_compacting(&member.group)).count()
    }

    /// Seals trees that have many dirty rows or hold the log back, and tells the log what the tables hold.
    pub(super) fn oversee_space(&mut self) {
        let is_short_of_space = self.env.peers.cluster_view.is_short_of_space();
        if is_short_of_space {
            self.compact_for_space();
        }
        for number in 0..self.env.active_groups.busy.len() {
            let at = self.env.active_groups.busy.get(number);
            let member = &mut self.members[at];
            member.group.is_short_of_space = is_short_of_space;
            if member.group.state.is_installing() {
                continue;
            }
            if let Some(LogPoint { index, term }) = member.truncatable() {
                member.group.log.flushed = index;
                self.env.wal.append_first(member.group.id, index.next(), term);
            }
            let withholds_space =
                !member.group.state.is_stopped() && member.group.machine.apply.follow_flushes();
            let tree = member.group.machine.apply.tree();
            if !member.group.is_sealing()
                && (std::mem::take(&mut member.group.flushes_again) || tree.should_seal() || withholds_space)
            {
                self.env.request_seal(&mut self.members[at].group);
            }
        }
        self.seal_the_largest();
        self.free_the_oldest_segment();
    }

    /// Reclaims the garbage that is not counted: overwritten values, and deletions from before the last start.
    #[cold]
    fn compact_for_space(&mut self) {
        if self.next_space_compaction <= self.env.now.mono {
            self.next_space_compaction = self.env.now.mono.plus_millis(SPACE_COMPACTION_MS);
            self.compact();
        }
    }

    /// When the log has grown beyond what it may keep.
    fn free_the_oldest_segment(&mut self) {
        if let Some((id, error)) = self.env.wal.take_rewrite_error() {
            self.env.say(format!(
                "entries of group {id} cannot be read from the log: {error}; it grows until tables have them; check the disk"
            ));
        }
        let holders = self.env.wal.needs_truncation();
        let mut stuck = !holders.is_empty();
        for group in holders {
            let Some(at) = self.position_of(group) else { continue };
            if self.keep_for_catch_up(at) || self.drop_oldest_evicted(at) {
                stuck = false;
                continue;
            }
            let member = &self.members[at];
            // No flush frees unapplied entries, so they are copied forward.
            let awaits_flush = member.group.has_unflushed_rows();
            // What tables hold already stays for a replica that is behind: another flush would not free it.
            let frees =
                awaits_flush && member.group.machine.apply.tree().flushed_index() <= member.group.log.flushed;
            if !member.group.state.is_stopped() && frees && !member.group.machine.apply.is_held() {
                stuck = false;
                if self.is_worth_rewriting(at) {
                    self.env.wal.rewrite(group);
                } else {
                    self.env.wal.cancel_rewrite(group);
                    self.env.request_seal(&mut self.members[at].group);
                }
            }
        }
        if self.rewrite_pace.allows(&self.env.wal, self.env.options.wal.segment_bytes) && stuck {
            self.rewrite_pace.note(&self.env.wal);
            self.env.wal.rewrite_oldest();
        }
    }

    /// Whether a group that holds the oldest segment has so few rows that its entries are better copied forward than made a tiny table.
    /// It is flushed all the same once its copies have cost as much, or when the log has gone on by a segment meanwhile.
    fn is_worth_rewriting(&self, at: usize) -> bool {
        let (member, wal) = (&self.members[at], &self.env.options.wal);
        let share_bytes = wal.retained_bytes_max / REWRITTEN_PART / self.members.len() as u64;
        let row_bytes = member.group.machine.apply.tree().active_bytes() as u64;
        let cost_bytes = row_bytes.max(self.env.wal.rewrite_cost_bytes(member.group.id));
        row_bytes > 0
            && cost_bytes <= share_bytes.min(SMALL_BYTES)
            && !member.group.is_sealing()
            && self.env.wal.writable().is_ok()
            && self.env.wal.retained_bytes() <= wal.retained_bytes_max + wal.segment_bytes
    }

    /// Starts a flush when the writes that none is under way for take half of the budget for dirty rows, or would take
    /// too long to replay. The other half is for the flush, and for the writes meanwhile.
    fn seal_the_largest(&mut self) {
        let (engine, target_nanos) = (&self.env.engine, self.env.options.recovery_target_ms * 1_000_000);
        let half = engine.dirty_bytes_max() / 2;
        let by_bytes =
            (engine.dirty_bytes() >= half).then(|| self.largest(half as u64, |it| it.active_bytes() as u64));
        // A tree without dirty rows cannot be flushed.
        let nanos = |tree: &Tree| if tree.active_bytes() > 0 { tree.active_replay_nanos() } else { 0 };
        let by_time = || self.largest(target_nanos, nanos);
        if let Some(at) =
            by_bytes.flatten().or_else(|| (engine.replay_nanos() >= target_nanos).then(by_time)?)
        {
            self.env.request_seal(&mut self.members[at].group);
        }
    }

    /// The member whose tree has the largest `size`, if the sizes of those that are not sealing add up to `sum_min`.
    fn largest(&self, sum_min: u64, size: impl Fn(&Tree) -> u64) -> Option<usize> {
        let growing = self.members.iter().enumerate().filter(|(_, member)| !member.group.is_sealing());
        let sizes = growing.map(|(at, member)| (size(member.group.machine.apply.tree()), at));
        let (sum, largest) =
            sizes.fold((0, (0, 0)), |(sum, largest), size| (sum + size.0, largest.max(size)));
        (sum >= sum_min).then_some(largest.1)
    }
}
