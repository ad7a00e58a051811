//! Finishes the transactions that their coordinator has left open.
//!
//! The core of each leader does this for its own groups. Every step may be repeated, and may run
//! beside a coordinator that is only slow.

use std::collections::BTreeMap;

use pinion_io::Mono;
use pinion_wal::GroupId;

use super::commit::{resolve, unresolved};
use super::{Link, Open, RecordState, TransactionId};
use crate::limits::{DECISION_KEPT_MS, PREPARED_TIMEOUT_MS, RECOVERY_LOOK_MS, ROUND_TIMEOUT_MS};
use crate::operation::Sequence;
use crate::operation::transaction::{Forget, Outcome, Verdict};

/// Watches the open transactions of the groups that a core leads.
#[derive(Debug, Default)]
pub struct Recovery {
    /// When each transaction is attended to, if it is still open. The flag says that it is prepared.
    due: BTreeMap<(GroupId, TransactionId, bool), Mono>,
    next_look: Mono,
}

impl Recovery {
    /// When to call [`Recovery::look`], as long as a transaction is open.
    #[must_use]
    pub const fn next_look(&self) -> Mono {
        self.next_look
    }

    /// Attends to the transactions that have been open for long.
    pub fn look(&mut self, link: &Link, open: Vec<Open>) {
        let (now, earlier) = (link.now(), std::mem::take(&mut self.due));
        self.next_look = now.plus_millis(RECOVERY_LOOK_MS);
        for open in open {
            let is_prepared = open.record_state.is_prepared();
            let later = now.plus_millis(match open.record_state {
                _ if !is_prepared => DECISION_KEPT_MS,
                RecordState::Round(_) => ROUND_TIMEOUT_MS,
                _ => PREPARED_TIMEOUT_MS,
            });
            let due = earlier.get(&(open.group, open.id, is_prepared)).copied().unwrap_or(later);
            self.due.insert((open.group, open.id, is_prepared), if due <= now { later } else { due });
            if due <= now {
                link.spawn(recover(link.clone(), open));
            }
        }
    }
}

async fn recover(link: Link, Open { group, id, record_state }: Open) {
    match record_state {
        RecordState::Round(record) => super::round::recover(&link, &id, group, record).await,
        RecordState::Prepared { primary, .. } if primary == group => {
            super::staged::recover(&link, &id, group).await
        }
        RecordState::Prepared { primary, .. } => {
            // A primary keeps its decision until this group has resolved it.
            let reply = link.ask(primary, &Outcome { id: &id, started: u64::MAX }).await;
            let committed = match reply.map(|reply| Verdict::of(&reply)) {
                Ok(Verdict::Committed(at)) => Some(at),
                Ok(Verdict::Aborted) => None,
                _ => return,
            };
            if unresolved(resolve(&link, &id, &[group], committed)).await.is_empty() {
                link.count(|statistics| statistics.recoveries += 1);
            }
        }
        RecordState::Committed { at, secondaries } => {
            if unresolved(resolve(&link, &id, &secondaries, Some(at))).await.is_empty() {
                let mut packed = Vec::new();
                drop(link.ask(group, &Forget { ids: Sequence::pack([&id], &mut packed), is_awaited: true }));
            }
        }
    }
}
