//! What a connection remembers while its reads may go to replicas.

use pinion_cluster::waiter::SequenceNumber;
use pinion_command::ReadMode;
use pinion_io::{Mono, planted};
use pinion_lsm::Timestamp;
use pinion_shard::Freshness;
use pinion_state::limits::CLOCK_DRIFT_PERCENT_MAX;

use super::ReplyRing;

/// A session reads no state that is older than this, in milliseconds.
const SESSION_STALE_MS: u32 = 1_000;

/// The state of a connection in one [`ReadMode`].
pub struct ReplicaReads {
    pub mode: ReadMode,
    /// A read of a session must see what the leaders had at this time.
    floor: Mono,
    /// The newest unanswered command of each [`Way`].
    newest: [Option<SequenceNumber>; 3],
}

/// Where a command is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// At the leader, or from a state that is as new as the leader's.
    Leader,
    /// On the local replica.
    Replica,
    /// There too, unless one of its several keys is locked.
    ReplicaUnlessLocked,
}

impl ReplicaReads {
    /// The connection must have no outstanding command.
    pub const fn new(mode: ReadMode, now: Mono) -> Self {
        Self { mode, floor: now, newest: [None; 3] }
    }

    /// Forgets the commands whose replies have left `ring`.
    pub fn follow(&mut self, ring: &ReplyRing, now: Mono) {
        if self.newest[Way::Leader as usize].is_some() && !planted::is("session-forgets-its-writes") {
            self.floor = now;
        }
        for newest in &mut self.newest {
            newest.take_if(|place| place.is_before(ring.first_place()));
        }
    }

    /// Notes where the command at `place` goes.
    pub fn note(&mut self, place: SequenceNumber, way: Way) {
        let newest = &mut self.newest[way as usize];
        *newest = Some(newest.filter(|newest| place.is_before(*newest)).unwrap_or(place));
    }

    /// Whether a read that goes this way could overtake an unanswered command.
    pub fn may_overtake(&self, way: Way) -> bool {
        let [at_leader, on_replica, unless_locked] = self.newest.map(|newest| newest.is_some());
        unless_locked || if way == Way::Leader { on_replica } else { at_leader }
    }

    /// How current the replica must be for a read that begins at `now`.
    pub fn freshness(&self, token: u64, now: Mono) -> Freshness {
        // A slow clock shows less than the true age.
        let since = |bound_ms: u32| {
            let percent =
                if planted::is("stale-bound-ignored") { 100_000 } else { 100 - CLOCK_DRIFT_PERCENT_MAX };
            Mono(now.0.saturating_sub(u64::from(bound_ms) * percent * 10_000))
        };
        let token = Timestamp(if planted::is("session-token-ignored") { 0 } else { token });
        match self.mode {
            ReadMode::Leader | ReadMode::Replica => Freshness::LATEST,
            ReadMode::Session => Freshness { asked_since: since(SESSION_STALE_MS).max(self.floor), token },
            ReadMode::Stale(bound_ms) => Freshness { asked_since: since(bound_ms), token },
        }
    }
}
