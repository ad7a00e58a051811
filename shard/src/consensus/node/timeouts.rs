//! When a replica campaigns, and when a leader without a quorum steps down.
//!
//! The setting `election-timeout` adds ticks to these two waits, and changes nothing else. A lease lasts
//! [`LEASE_MS`](pinion_state::limits::LEASE_MS), and a replica that has confirmed one neither votes nor campaigns
//! for [`ELECTION_TICKS`], under every value. So leases are safe whichever values the replicas have (L1).
//!
//! The rejected alternative is a lease that grows with the setting. Every replica would then have to know
//! the longest lease that it may have confirmed, also after a restart.

use pinion_state::ReplicaId;
use pinion_state::limits::{ELECTION_TICKS, ELECTION_TIMEOUT_MS_MAX, RANK_TICKS, RANKS, TICK_MS};
use raft::StateRole;

use super::{Node, Seen};

/// Every drawn timeout is shorter.
pub(super) const TIMEOUT_TICKS_END: usize =
    ELECTION_TIMEOUT_MS_MAX.div_ceil(TICK_MS) as usize + ELECTION_TICKS;

/// The part of the election timeout beyond [`ELECTION_TICKS`].
#[derive(Default)]
pub(super) struct Extension {
    ticks: usize,
    /// For how many of them a leader has postponed its check for a quorum.
    used_ticks: usize,
}

impl Node {
    /// Sets the election timeout. It cannot be lower than [`ELECTION_TICKS`].
    pub(crate) fn set_election_ticks(&mut self, ticks: usize) {
        let ticks = ticks.saturating_sub(ELECTION_TICKS);
        if std::mem::replace(&mut self.extension.ticks, ticks) != ticks {
            self.draw_timeout();
        }
    }

    /// Postpones a leader's check for a quorum by one tick, if it is due and would fail. Call it before a tick.
    pub(super) fn extend_quorum_check(&mut self) {
        let raft = &self.raw.raft;
        if raft.election_elapsed + 1 < ELECTION_TICKS {
            return;
        }
        let active = raft.prs().iter().filter(|(_, it)| it.recent_active).map(|(id, _)| ReplicaId(*id));
        if self.extension.used_ticks < self.extension.ticks
            && self.takes_proposals()
            && !self.is_quorum(active)
        {
            self.extension.used_ticks += 1;
            self.raw.raft.election_elapsed -= 1;
        } else {
            self.extension.used_ticks = 0;
        }
    }

    /// Replaces the election timeout that `raft` drew with our own.
    pub(super) fn settle(&mut self, restarted: bool) {
        let raft = &self.raw.raft;
        let seen = Seen { term: raft.term, role: raft.state, leader: raft.leader_id };
        if restarted || seen != self.seen {
            self.seen = seen;
            self.draw_timeout();
        } else {
            self.raw.raft.set_randomized_election_timeout(self.timeout_ticks);
        }
    }

    /// The first voters campaign in the order of their ranks, which avoids split votes. Later attempts are
    /// random. Only a replica that knows a leader waits for the extension.
    pub(super) fn draw_timeout(&mut self) {
        let is_first_try = self.seen.role == StateRole::Follower;
        let ticks = match self.rank {
            0 => ELECTION_TICKS,
            _ if !is_first_try => self.rand.usize(ELECTION_TICKS + 1..2 * ELECTION_TICKS),
            rank @ ..RANKS => ELECTION_TICKS + rank * RANK_TICKS,
            _ => self.rand.usize(ELECTION_TICKS + RANKS * RANK_TICKS..2 * ELECTION_TICKS),
        };
        self.timeout_ticks = ticks + if self.follows() { self.extension.ticks } else { 0 };
        self.raw.raft.set_randomized_election_timeout(self.timeout_ticks);
    }
}
