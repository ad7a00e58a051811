//! Parallel commits: the primary logs a `Stage` beside the prepares, so the client waits for one consensus round.
//!
//! The coordinator replies when all these records are acknowledged. It then makes the primary log a `Decide`.
//! If it fails before, the primary asks the secondaries and decides by itself.
//!
//! | rule | without it |
//! |---|---|
//! | the first `Decide` stands | a late one removes a decision that a secondary still needs |
//! | a secondary applies its part only after `Decide` | recovery takes its `Prepare` for missing, and aborts |
//! | recovery commits only if every secondary is prepared | a part is missing |
//! | recovery aborts only if a secondary has neither a `Prepare` nor locks | the coordinator reports a commit |
//! | after a lost reply, only the primary knows the outcome | recovery commits jobs that run again |

use pinion_io::{Mono, planted};
use pinion_wal::GroupId;

use super::commit::{Ballot, await_prepares, finish, learn_outcome, resolve};
use super::{Abort, Link, TransactionId, postpone};
use crate::operation::transaction::{Decide, Outcome, Stage, Verdict};
use crate::operation::{Encode, OperationBuf, Sequence};
use crate::{OwnedReply, ReplyError};

impl Ballot<'_> {
    pub(super) async fn commit_staged(
        self,
        primary: GroupId,
        secondaries: Vec<GroupId>,
        prepares: Vec<OperationBuf>,
        until: Mono,
    ) -> Result<(), Abort> {
        let (link, id, begun) = (self.link.clone(), self.id, self.link.now());
        let records = secondaries
            .iter()
            .copied()
            .zip(prepares)
            .chain([(primary, self.stage_record(primary, &secondaries))]);
        let answers = records.map(|(group, record)| (group, link.read(group, 0, record))).collect();
        let Err((failed, error)) = await_prepares(answers).await else {
            let nanos = link.now().nanos_since(begun);
            link.count(|statistics| statistics.commit_nanos.push(nanos));
            self.link.spawn(async move {
                // Recovery takes over after any other verdict.
                if let Verdict::Committed(at) = decide(&link, &id, primary, Some(&secondaries)).await {
                    finish(link.clone(), id, primary, resolve(&link, &id, &secondaries, Some(at)), Some(at))
                        .await;
                }
            });
            return Ok(());
        };
        let (abort, is_lost) = (Decide { id: &id, secondaries: None }.encode(), error == ReplyError::Unknown);
        let committed = if is_lost && !planted::is("lost-stage-means-aborted") {
            learn_outcome(&link, &id, primary, abort, self.started, postpone(until, begun, link.now()))
                .await?
        } else {
            drop(link.read(primary, 0, abort));
            None
        };
        link.spawn(finish(
            link.clone(),
            id,
            primary,
            resolve(&link, &id, &secondaries, committed),
            committed,
        ));
        committed
            .map(drop)
            .ok_or(Abort::Unavailable(failed, if is_lost { ReplyError::TryAgain } else { error }))
    }

    fn stage_record(&self, group: GroupId, secondaries: &[GroupId]) -> OperationBuf {
        let [packed_positions, packed_groups] = &mut <[Vec<u8>; 2]>::default();
        let positions = self.locked.groups[&group]
            .as_ref()
            .map(|keys| Sequence::pack(keys.iter().copied(), packed_positions));
        let (id, primary, time_ms, secondaries) =
            (&self.id, group.0.into(), self.time_ms, pack(secondaries, packed_groups));
        self.shares[&group].with_arguments(|keys, effects| {
            Stage { id, primary, time_ms, positions, secondaries, keys, effects }.encode()
        })
    }
}

fn pack<'a>(groups: &[GroupId], buffer: &'a mut Vec<u8>) -> Sequence<'a, u64> {
    Sequence::pack(groups.iter().map(|group| u64::from(group.0)), buffer)
}

/// Commits if the secondaries are given, or else aborts. `Undecided` says that this call may not have decided.
async fn decide(
    link: &Link,
    id: &TransactionId,
    primary: GroupId,
    secondaries: Option<&[GroupId]>,
) -> Verdict {
    let mut packed = Vec::new();
    let answer =
        link.ask(primary, &Decide { id, secondaries: secondaries.map(|all| pack(all, &mut packed)) });
    answer.await.map_or(Verdict::Undecided, |reply| Verdict::of(&reply))
}

/// Decides a transaction that its coordinator has left staged, unless a secondary may still log its `Prepare`.
pub(super) async fn recover(link: &Link, id: &TransactionId, primary: GroupId) {
    let ask = |group| link.ask(group, &Outcome { id, started: u64::MAX });
    let Ok(OwnedReply::Bulk(list)) = ask(primary).await else { return };
    let secondaries =
        Vec::from_iter(list.as_chunks().0.iter().map(|bytes| GroupId(u32::from_le_bytes(*bytes))));
    let (mut is_complete, mut is_missing) = (true, planted::is("staged-commit-aborted"));
    for answer in Vec::from_iter(secondaries.iter().copied().map(ask)) {
        let reply = answer.await;
        is_complete &= matches!(reply, Ok(OwnedReply::Bulk(_)));
        is_missing |= reply.is_ok_and(|reply| Verdict::of(&reply) == Verdict::Aborted);
    }
    if !is_complete && !is_missing {
        return;
    }
    let commits = !is_missing || planted::is("incomplete-stage-committed");
    let committed = match decide(link, id, primary, commits.then_some(&secondaries)).await {
        Verdict::Committed(at) => Some(at),
        Verdict::Aborted => None,
        Verdict::Undecided | Verdict::Forgotten => return,
    };
    link.count(|statistics| statistics.recoveries += 1);
    // The decision stays, because the coordinator may still ask for it.
    drop(resolve(link, id, &secondaries, committed));
}
