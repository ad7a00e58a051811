//! Judges whether a core can serve, and how well it could lead.

use pinion_wal::Mono;

use super::Groups;
use crate::consensus::peer::Handicap;
use crate::{CLOCK_GROUP, NodeId, ReplyError, planted};

/// A core reports an outage after this long without a leader of the timestamp group. An election is shorter.
const LEADERLESS_MS_MAX: u64 = 3_000;
/// A disk counts as full for this long after the last sign of it, because a flush that tries again shows none.
const FULL_MS: u64 = 1_000;

/// The signs that a core remembers between its ticks.
#[derive(Default)]
pub(super) struct Fitness {
    full_until: Mono,
    leaderless_since: Option<Mono>,
}

impl Groups {
    /// Names the voting members to which this core has no link.
    #[doc(hidden)]
    pub fn set_unreachable(&mut self, nodes: Vec<NodeId>) {
        self.env.peers.unreachable = nodes;
    }

    /// Whether the log or the tables of this core find no space.
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_space(&self) -> bool {
        self.env.now.mono < self.fitness.full_until || self.shows_full_disk(0..self.members.len())
    }

    fn shows_full_disk(&self, mut members: impl Iterator<Item = usize>) -> bool {
        let are_tables_full = self.env.engine.paused().is_some_and(|error| error.is_full())
            || members.any(|at| self.refusal(at) == Some(ReplyError::NoSpace));
        self.env.wal.writable().is_err() || (are_tables_full && !planted::is("full-tables-ignored"))
    }

    /// Why this core cannot serve, unless its counters show that.
    #[doc(hidden)]
    #[must_use]
    pub fn outage(&self) -> Option<&'static str> {
        let now = self.env.now.mono;
        if self.env.is_disk_hung(now) {
            return Some("the disk does not complete writes; check the disk and its file system");
        }
        let is_leaderless =
            self.fitness.leaderless_since.is_some_and(|it| now >= it.plus_millis(LEADERLESS_MS_MAX));
        is_leaderless.then_some("no majority of the cluster is reachable; see `pinionctl cluster status`")
    }

    /// Updates the judgment in the tick that was `due` then.
    pub(super) fn judge_fitness(&mut self, due: Mono) {
        let now = self.env.now.mono;
        let is_leaderless = self.member(CLOCK_GROUP).is_some_and(|clock| {
            clock.group.led().by.is_none_or(|leader| self.env.peers.unreachable.contains(&leader))
        });
        self.fitness.leaderless_since = self.fitness.leaderless_since.or(Some(now)).filter(|_| is_leaderless);
        if self.shows_full_disk(self.env.attention.awake.iter()) {
            self.fitness.full_until = now.plus_millis(FULL_MS);
        }
        let is_full = now < self.fitness.full_until;
        let handicap = match self.env.peers.unreachable.len() {
            _ if is_full || self.env.is_disk_hung(due) => Handicap::DISK,
            _ if planted::is("cut-link-ignored") => Handicap::NONE,
            unreachable => Handicap::of_links(unreachable),
        };
        if self.leadership.judge_fitness(&mut self.env, due, is_full, handicap) {
            self.wake_misled();
        }
    }
}
