//! Commits with one sync if every participant is the only voter of its group, on the coordinator's core.
//!
//! These groups share a log, and a crash keeps a prefix of it. So a record that is appended after another one
//! need not wait for its acknowledgement. Each prefix is a state of the ordinary protocol.
//!
//! | rule | without it |
//! |---|---|
//! | every participant commits alone | other voters commit a later record, and replace an earlier one |
//! | `Commit` follows only `Prepare`s that are appended | a secondary has lost its locks, and lacks its part |
//! | a `Resolve` follows only a `Commit` that is appended | a secondary applies a transaction that aborts |
//! | apply never fails a record: the gate and the session have checked all that it checks | only a part commits |

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use pinion_wal::GroupId;

use super::{Answer, Link, LocalGroups, TransactionId};
use crate::command::tx::effects::Share;
use crate::operation::transaction::Resolve;
use crate::operation::{Encode, OperationBuf};

/// The replies of secondaries to one kind of record.
pub(super) type Answers = Vec<(GroupId, Answer)>;

/// The records that commit a transaction.
pub(super) struct Records {
    pub id: TransactionId,
    pub primary: GroupId,
    pub prepares: Vec<(GroupId, OperationBuf)>,
    pub commit: OperationBuf,
    /// The writes, if later sessions may inherit them.
    pub shares: Option<BTreeMap<GroupId, Share>>,
    /// Set as soon as they can.
    pub is_appended: Rc<Cell<bool>>,
}

/// The last step that needed no acknowledgement.
pub(super) enum Sent {
    Prepares {
        answers: Answers,
        commit: OperationBuf,
    },
    /// `resolves` has all secondaries or none.
    Commit {
        decision: Answer,
        resolves: Answers,
    },
}

impl Records {
    /// Sends the prepares, and as many later records as can follow them at once.
    pub fn send(self, link: &Link, local: &mut dyn LocalGroups) -> Sent {
        let Self { id, primary, prepares, commit, shares, is_appended } = self;
        let mut groups = prepares.iter().map(|(group, _)| *group).chain([primary]);
        if !groups.all(|group| local.commits_alone(group)) {
            let answers =
                prepares.into_iter().map(|(group, prepare)| (group, link.read(group, 0, prepare))).collect();
            return Sent::Prepares { answers, commit };
        }
        let (mut answers, mut are_appended) = (Vec::new(), true);
        for (group, prepare) in prepares {
            let (answer, appended) = link.append(local, group, prepare);
            answers.push((group, answer));
            are_appended &= appended.is_some();
        }
        if !are_appended {
            return Sent::Prepares { answers, commit };
        }
        let (decision, appended) = link.append(local, primary, commit);
        let Some(at) = appended else {
            return Sent::Commit { decision, resolves: Vec::new() };
        };
        let resolve = Resolve { id: &id, committed: Some(at.0) }.encode();
        let mut resolves = Vec::new();
        for &(group, _) in &answers {
            let (answer, appended) = link.append(local, group, resolve.clone());
            resolves.push((group, answer));
            are_appended &= appended.is_some();
        }
        if let Some(mut shares) = shares.filter(|_| are_appended) {
            for group in answers.iter().map(|(group, _)| *group).chain([primary]) {
                local.note_appended(group, &id, shares.remove(&group).unwrap_or_default().into_rows());
            }
            is_appended.set(true);
        }
        Sent::Commit { decision, resolves }
    }
}
