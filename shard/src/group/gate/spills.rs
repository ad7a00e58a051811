//! What the gate knows about transactions that run in steps.
//!
//! Such a transaction *spills* element rows that no metadata row names before its commit. They look like
//! garbage. Older rows of the same key are real garbage, so the gate records where the spilled rows begin.

use pinion_io::Mono;
use pinion_lsm::Timestamp;
use pinion_state::transaction::TransactionId;
use pinion_state::{Key, ReplyError};

use super::{Claim, KeySet};
use crate::group::Group;

/// The keys that transactions in steps have locked, each set with its [`Claim::spills_after`].
#[derive(Default)]
pub struct StepLocks(Vec<(KeySet, Timestamp)>);

impl StepLocks {
    /// The timestamp above which the rows of a key may be spilled ones. `None` if the key is not locked.
    pub fn spills_after(&self, key: &Key<'_>) -> Option<Timestamp> {
        let key = KeySet::One(key.position().0);
        self.0.iter().filter(|(keys, _)| keys.overlaps(&key)).map(|(_, after)| *after).min()
    }
}

impl Group {
    /// Whether a transaction that runs in steps has locks here.
    pub fn has_spills(&self) -> bool {
        self.gate.claims.iter().any(|claim| claim.admits_reads_until_ms > 0)
    }

    /// The locks of all transactions that may still commit rows of the published snapshot. `None` while this
    /// leader does not know the prepared ones.
    pub fn step_locks(&self) -> Option<StepLocks> {
        let claims = self.gate.claims.iter();
        let locks = claims.filter_map(|claim| Some((claim.spills_after?, claim)));
        let locks = locks.map(|(after, claim)| (claim.keys.clone(), after));
        self.gate.is_restored.then(|| StepLocks(locks.collect()))
    }

    /// Like [`Group::renew`], for a transaction that runs in steps.
    pub(super) fn renew_for_step(&mut self, id: &TransactionId, now: Mono) -> Option<&mut Claim> {
        let last_stamp = self.last_stamp;
        let claim = self.renew(id, now)?;
        claim.spills_after.get_or_insert(last_stamp);
        Some(claim)
    }

    /// Decides whether a `Spill` is logged. Its command was admitted when the disk still had space.
    pub(super) fn admit_spill(&mut self, id: &TransactionId, now: Mono) -> Result<(), ReplyError> {
        self.renew_for_step(id, now).filter(|claim| !claim.is_shared).ok_or(ReplyError::TryAgain)?;
        if self.is_short_of_space { Err(ReplyError::NoSpace) } else { Ok(()) }
    }
}
