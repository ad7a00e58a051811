//! Keeps a group that does not answer from blocking the keys of other groups.
//!
//! A session holds its other locks while it waits for such a group. Repeated attempts would hold them all the
//! time. So after one long wait, batches take no lock until that group has answered a probe.

use std::cell::RefCell;
use std::rc::Rc;

use pinion_io::Mono;
use pinion_state::ReplyError;
use pinion_state::operation::Encode as _;
use pinion_state::operation::transaction::ListPins;
use pinion_state::transaction::{Abort, Footprint, Link};
use pinion_wal::GroupId;

/// An attempt that fails sooner has held its locks only briefly.
const LONG_WAIT_MS: u64 = 500;

/// The groups for which a batch has waited in vain. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Suspects(Rc<RefCell<Vec<GroupId>>>);

impl Suspects {
    /// Notes the failure of an attempt.
    pub fn note(&self, abort: Abort, begun: Mono, link: &Link) {
        if let Abort::Unavailable(group, ReplyError::TryAgain) = abort
            && begun.plus_millis(LONG_WAIT_MS) <= link.now()
        {
            let mut groups = self.0.borrow_mut();
            groups.retain(|other| *other != group && link.groups().contains(other));
            groups.push(group);
        }
    }

    /// Fails unless every suspect among the declared groups answers.
    pub async fn probe(&self, declared: &Footprint, link: &Link) -> Result<(), Abort> {
        let next = || self.0.borrow().iter().copied().find(|&group| declared.touches(group));
        while let Some(group) = next() {
            // This read waits for no lock. It needs the lease, so it also wakes a quiescent group.
            let question = ListPins { nothing: Default::default() }.encode();
            let answer = link.read(group, 0, question).await;
            // A fenced replica answers `Moved` even if its group has no leader.
            if let Err(error @ (ReplyError::TryAgain | ReplyError::Moved { .. } | ReplyError::Locked)) =
                answer
            {
                return Err(Abort::Unavailable(group, error));
            }
            self.0.borrow_mut().retain(|other| *other != group);
        }
        Ok(())
    }
}
