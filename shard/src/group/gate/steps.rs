//! How the steps of a hand-over pass the gate.
//!
//! A step changes the epoch, so the leader first locks the whole group for it. Every request is then
//! judged either before the step is proposed or after it is applied.

use pinion_io::{Mono, planted};
use pinion_state::apply::HandOverStep;
use pinion_state::encoding::to_json;
use pinion_state::transaction::TransactionId;
use pinion_state::{Control, Displaced, Prepared, Replies, ReplyTo, State};

use super::{BatchNumber, Claim, KeySet, Stage};
use crate::group::{Group, Moment};
use crate::limits::STEP_LOCK_MS;

/// The owner of that lock. No transaction has this id.
pub(super) const OWNER: TransactionId = [u8::MAX; 24];

/// Returns a read to its origin.
#[cold]
pub(in crate::group) fn displace(read: &Prepared<'_>, to: ReplyTo, out: &mut dyn Replies) {
    Displaced::return_read(read.whole(&mut Vec::new()), |reply| out.reply(to, reply));
}

impl Group {
    /// Whether a step waits for its lock, or to be applied.
    pub fn is_locked_for_step(&self) -> bool {
        self.gate.claims.iter().any(|claim| claim.owner == Some(OWNER))
    }

    /// Whether a transaction has lately tried to lock the whole group, and so may try again. A flush or a cut needs all
    /// groups at once, so hand-overs that follow each other would starve it.
    pub fn expects_retried_lock(&self, now: Mono) -> bool {
        now < self.gate.retried_until
    }

    /// Asks for the lock of a step. It ends by itself after [`STEP_LOCK_MS`].
    pub fn lock_for_step(&mut self, now: Mono) {
        // All requests would wait behind this lock, and it would most likely end before that transaction does.
        if self.has_spills() {
            return;
        }
        self.shut_gate(now);
        let stage = Stage::Granted { until: now.plus_millis(STEP_LOCK_MS), lease_ms: STEP_LOCK_MS };
        self.gate.push(Claim { locked_at: now, ..Claim::new(KeySet::All, false, Some(OWNER), stage) });
    }

    /// Proposes a step if its lock is held and nothing else is in flight. Its timestamp and its time
    /// lie above those of `floor` (S6). Returns whether it did.
    pub fn propose_step(&mut self, step: &HandOverStep, floor: Option<&State>, moment: &Moment<'_>) -> bool {
        let is_own =
            |claim: &Claim| claim.owner == Some(OWNER) && matches!(claim.stage, Stage::Granted { .. });
        let Some(at) = self.gate.claims.iter().position(is_own) else { return false };
        if self.gate.claims[at].posted.is_empty() {
            self.gate.claims[at].posted = Vec::from_iter(self.post_keys(&KeySet::All, moment));
        }
        let is_first = at == 0 && self.gate.intents.is_empty() && !moment.may_have_unlogged_part()
            || planted::is("prepare-left-behind");
        let is_quiet = self.pending.is_empty() && self.proposed.is_empty() && self.waiting.is_empty();
        if !(is_first && is_quiet && self.gate.is_restored && self.node.takes_proposals()) {
            return false;
        }
        if let Some(floor) = floor.filter(|_| !planted::is("adopted-without-floor")) {
            self.raise_served(floor.last);
            self.served_time_ms = self.served_time_ms.max(floor.time_ms);
        }
        let Some((base, time_ms)) = self.stamps_for_control(moment) else { return false };
        let is_proposed = self.propose_control(&Control::HandOver { step: &to_json(step) }, base, time_ms);
        if is_proposed {
            self.gate.claims[at].stage =
                Stage::Logged { batch: BatchNumber(0), index: self.node.last().index };
        }
        is_proposed
    }
}
