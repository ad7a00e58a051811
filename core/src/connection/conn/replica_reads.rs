//! What a connection remembers while its reads may go to replicas.

use pinion_shard::limits::CLOCK_DRIFT_PERCENT_MAX;
use pinion_shard::{Freshness, Timestamp};
use pinion_wal::Mono;

use super::{Place, ReplyRing};
use crate::command::ReadMode;
use crate::planted;

/// A session reads no state that is older than this, in milliseconds.
const SESSION_STALE_MS: u32 = 1_000;

/// The state of a connection in one [`ReadMode`].
pub struct ReplicaReads {
    pub mode: ReadMode,
    /// Every reply that a leader gave to this connection had arrived by then, apart from `at_leader`.
    floor: Mono,
    /// The newest unanswered command that a leader answers.
    at_leader: Option<Place>,
    /// The newest unanswered read that the local replica answers.
    on_replica: Option<Place>,
}

impl ReplicaReads {
    /// The connection must have no outstanding command.
    pub const fn new(mode: ReadMode, now: Mono) -> Self {
        Self { mode, floor: now, at_leader: None, on_replica: None }
    }

    /// Forgets the commands whose replies have left `ring`.
    pub fn follow(&mut self, ring: &ReplyRing, now: Mono) {
        let has_left = |place: &mut Place| place.is_before(ring.first_place());
        if self.at_leader.is_some() && !planted::is("session-forgets-its-writes") {
            self.floor = now;
        }
        self.at_leader.take_if(has_left);
        self.on_replica.take_if(has_left);
    }

    /// Notes where the command at `place` goes.
    pub fn note(&mut self, place: Place, is_on_replica: bool) {
        let newest = if is_on_replica { &mut self.on_replica } else { &mut self.at_leader };
        *newest = Some(newest.filter(|newest| place.is_before(*newest)).unwrap_or(place));
    }

    /// Whether an unanswered command has taken the other way than a read would now.
    pub const fn has_other_way(&self, is_on_replica: bool) -> bool {
        if is_on_replica { self.at_leader.is_some() } else { self.on_replica.is_some() }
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
