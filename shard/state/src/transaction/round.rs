//! Rounds of prepared commands: the writes of pipelines take effect together in several groups, without locks.
//!
//! A *window* is a run of writes of one connection, and a *round* has the windows of one turn of their *origin*.
//!
//! 1. Each group logs an `Intend` with its batch, and holds *intents* on the keys. It replies with a [`Vote`].
//! 2. The round has committed when all groups have voted. It has the highest stamp, and omits the dropped windows.
//! 3. The origin sends each batch again, with that decision in its header. This *resolve* is executed like any batch.
//!
//! The leader's gate lets the requests for a key enter the log in the order of their stamps. `tools/models` checks
//! the protocol.
//!
//! | rule | without it |
//! |---|---|
//! | no `Intend` is sent twice | a round commits after its origin has seen a refusal |
//! | a question that finds no record is logged, and bars the `Intend` | an aborted round gets all its votes |
//! | an origin in doubt aborts at the primary, and recovery commits there | one aborts while the other commits |
//! | a group keeps the decision until all groups have resolved the round | recovery takes the round for aborted |

use pinion_io::planted;
use pinion_wal::GroupId;

use super::{Link, TransactionId};
use crate::operation::Sequence;
use crate::operation::transaction::{Forget, Settle};
pub use crate::replicated::rounds::{Progress, RoundRecord, Standing, Vote, Windows, pack_groups};
use crate::{BatchBuf, Identity, OwnedReply, Role};

/// The bytes of a key in an `Intend`: its position, and the number of its window.
pub const KEY_BYTES: usize = 9;

/// The identity of the batches of a round. Its origin has all replies of the rounds before `oldest`.
pub fn identity(id: &TransactionId, oldest: &TransactionId, deadline_ms: u64) -> Identity {
    let number = |id: &TransactionId| u64::from_be_bytes(*id.last_chunk().expect("an id has 24 bytes"));
    let session = u128::from_be_bytes(*id.first_chunk().expect("an id has 24 bytes"));
    let distance = u32::try_from(number(id) - number(oldest)).unwrap_or(u32::MAX);
    Identity { session, role: Role::Round, number: number(id), distance, deadline_ms }
}

/// The id of the round whose batches have this identity.
pub fn id_of(identity: &Identity) -> TransactionId {
    let mut id = [0; 24];
    id[..16].copy_from_slice(&identity.session.to_be_bytes());
    id[16..].copy_from_slice(&identity.number.to_be_bytes());
    id
}

/// Turns a prepared batch into its resolve. `windows` has the window of each command.
pub fn decide(batch: &mut BatchBuf, windows: &[u8], decision: Vote) {
    if decision.dropped != 0 {
        *batch = batch.blank(&|index| windows.get(index as usize).is_some_and(|it| decision.drops(*it)));
    }
    batch.decide(decision);
}

/// The resolve of an open round.
pub fn resolve_of(record: &RoundRecord, decision: Vote) -> Option<BatchBuf> {
    let mut batch = BatchBuf::from_bytes(record.batch.to_vec()).ok()?;
    decide(&mut batch, &record.windows, decision);
    Some(batch)
}

/// Finishes the part of a round that has been open in `group` for long, or removes its decision.
pub(super) async fn recover(link: &Link, id: &TransactionId, group: GroupId, record: RoundRecord) {
    let settle = |group, aborts, commit: Option<Vote>| {
        let commit = commit.map(|vote| (vote.stamp.0, vote.dropped));
        let answer = link.ask(group, &Settle { id, started: record.started.0, aborts, commit });
        async move { if let Ok(OwnedReply::Bulk(bytes)) = answer.await { Standing::decode(&bytes) } else { None } }
    };
    let Some(&primary) = record.groups.first() else { return };
    let others =
        record.groups.iter().filter(|other| **other != group && record.progress != Progress::Decided);
    let mut standings = Vec::new();
    for answer in Vec::from_iter(others.map(|&other| settle(other, false, None))) {
        let standing = answer.await;
        standings.push(standing);
        // The remaining groups may be unavailable.
        if record.is_open() && standing.is_some_and(|it| !matches!(it, Standing::Prepared(_))) {
            break;
        }
    }
    if !record.is_open() {
        if standings
            .iter()
            .all(|it| it.is_some_and(|it| it.is_missing() || matches!(it, Standing::Resolved(_))))
        {
            drop(link.ask(group, &Forget { ids: Sequence::pack([id], &mut Vec::new()), is_awaited: true }));
        }
        return;
    }
    let add = |sum: Vote, standing: &Option<Standing>| match standing {
        Some(Standing::Prepared(vote)) => Some(sum.and(*vote)),
        _ => None,
    };
    let outcome = match standings.last().copied().flatten() {
        _ if record.progress == Progress::Decided => Some(Standing::Decided(record.vote)),
        Some(standing) if standing.decision().is_some() => Some(standing),
        Some(standing) if standing.is_missing() => settle(primary, true, None).await,
        _ if let Some(sum) = standings.iter().try_fold(record.vote, add) => {
            settle(primary, planted::is("prepared-round-aborted"), Some(sum)).await
        }
        _ => None,
    };
    let Some(outcome) = outcome else { return };
    link.count(|statistics| statistics.recoveries += 1);
    match outcome.decision().and_then(|decision| resolve_of(&record, decision)) {
        Some(batch) => link.resolve_round(group, batch.into_bytes()),
        // The primary keeps a decision until this group has resolved it.
        None => drop(settle(group, true, None)),
    }
}
