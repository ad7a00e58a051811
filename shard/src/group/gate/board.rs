//! Posts the locks of a gate on the [board](crate::cluster_view::epochs) of commit epochs.
//!
//! No epoch that closes later writes their keys. One that has closed earlier may, so a lock also waits until this core
//! has logged its part. An attempt of a blocked client is posted too while it waits, so that no window takes its element.

use std::sync::Arc;

use pinion_io::planted;

use super::{Claim, KeySet};
use crate::group::{Group, Moment};

impl Group {
    /// Posts a claim, unless it is on the board.
    #[inline]
    pub(super) fn post_claim(&mut self, claim: &mut Claim, moment: &Moment<'_>) {
        if moment.seat.is_some() && claim.posted.is_empty() {
            claim.posted.extend(self.post_keys(&claim.keys, moment));
        }
    }

    /// Posts keys until the result is dropped.
    pub(super) fn post_keys(&mut self, keys: &KeySet, moment: &Moment<'_>) -> Option<Arc<KeySet>> {
        let (seat, keys) = (moment.seat?, Arc::new(keys.clone()));
        seat.post_lock(self.id, keys.clone());
        self.gate.posted += 1;
        Some(keys)
    }

    /// Whether a posted lock has ended since the last call.
    pub fn take_ended_locks(&mut self) -> bool {
        self.gate.posted > 0 && {
            let left = self.gate.claims.iter().map(|claim| claim.posted.len()).sum();
            std::mem::replace(&mut self.gate.posted, left) != left
        }
    }
}

impl Moment<'_> {
    /// Whether a closed epoch may still write the keys of a posted lock.
    #[inline]
    pub(super) fn may_have_unlogged_part(&self) -> bool {
        self.seat.is_some_and(|seat| seat.has_mail()) && !planted::is("lock-passes-part")
    }
}
