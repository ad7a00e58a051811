//! Ends the wait of requests that an old lock or an old intent holds back.
//!
//! A batch or a lock request serves many clients, and only its origin can tell them apart. So it is refused,
//! and the origin lets only the clients of the locked keys wait.
//!
//! | rule | reason |
//! |---|---|
//! | a request on all keys that has not [stepped aside](super::whole_groups) stays | a scan cannot wait as a job, and would starve |
//! | each batch is refused only once | its origin cannot take back a batch in doubt, which would starve |

use pinion_io::Mono;
use pinion_state::part::Part;
use pinion_state::{Batch, CoreId, Replies, Reply, ReplyError, ReplyTo};

use super::{Claim, KeySet, LEADER, Stage};
use crate::group::Group;

/// A lock is old after this many milliseconds. Most transactions end sooner, also between regions.
pub(super) const OLD_LOCK_MS: u64 = 200;

impl Claim {
    pub(super) fn has_all_keys(&self) -> bool {
        matches!(self.keys, KeySet::All)
    }

    /// Refuses a lock request because of the old locks on these positions.
    pub(super) fn send_back(&mut self, to: ReplyTo, positions: Vec<u64>, out: &mut dyn Replies) {
        let mut reply = Vec::new();
        Part::Bulk(&Vec::from_iter(positions.into_iter().flat_map(u64::to_le_bytes))).put(&mut reply);
        out.reply(to, Reply::Nested(&reply));
        self.reads.drain(..).for_each(|read| out.reply(read.to, Reply::Error(ReplyError::Locked)));
    }
}

impl Group {
    /// Handles a claim that has to wait. Returns whether it has ended.
    pub(super) fn end_long_wait(
        &mut self,
        claim: &mut Claim,
        earlier: &[Claim],
        (now, time_ms): (Mono, u64),
        out: &mut dyn Replies,
    ) -> bool {
        let locks = earlier.iter().filter(|other| {
            other.owner.is_some() && other.conflicts(claim) && !other.admits_lock(claim, time_ms)
        });
        let holders = locks.map(|lock| (lock.locked_at, &lock.keys)).chain(self.gate.intents_before(claim));
        let holders = Vec::from_iter(holders.map(|(since, keys)| (since.plus_millis(OLD_LOCK_MS), keys)));
        // A lock on the whole group leaves no other keys.
        if claim.is_patient
            || claim.has_all_keys()
            || holders.iter().any(|(_, keys)| matches!(keys, KeySet::All))
        {
            return false;
        }
        let first = holders.iter().map(|&(old_at, _)| old_at).min();
        if first.is_none_or(|at| now < at) {
            first.into_iter().for_each(|at| self.gate.look_again_at(at));
            return false;
        }
        let is_refused = match &claim.stage {
            Stage::Requested(request) if let Some(mut positions) = claim.keys.positions() => {
                positions.retain(|&at| {
                    holders.iter().any(|&(old_at, keys)| old_at <= now && keys.overlaps(&KeySet::One(at)))
                });
                claim.send_back(request.to, positions, out);
                return true;
            }
            Stage::Held { origin, batch, .. } if *origin != LEADER => {
                let header = batch
                    .as_ref()
                    .and_then(|batch| Batch::split(batch.as_bytes()).ok())
                    .map(|(batch, _)| batch.header);
                header.is_none_or(|header| self.gate.refuse_once(*origin, header.client_sequence))
            }
            _ => false,
        };
        claim.is_patient = true;
        if is_refused {
            claim.refuse(ReplyError::Locked, out);
        }
        is_refused
    }
}

impl super::Gate {
    pub(super) fn look_again_at(&mut self, at: Mono) {
        self.next_old_lock = self.next_old_lock.into_iter().chain([at]).min();
    }

    fn refuse_once(&mut self, origin: CoreId, number: u64) -> bool {
        const REMEMBERED_MAX: usize = 256;
        let is_new = !self.refused.contains(&(origin, number));
        if is_new {
            self.refused.truncate(REMEMBERED_MAX - 1);
            self.refused.push_front((origin, number));
        }
        is_new
    }
}
