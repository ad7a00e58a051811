//! The two-phase commit of a session.
//!
//! | rule | without it |
//! |---|---|
//! | a secondary that was only read logs a `Prepare` too (T7) | its keys change before the commit |
//! | `Commit` is sent after every `Prepare` is acknowledged | a committed transaction lacks a part |
//! | a `Commit` without a reply is never taken for refused | the jobs run twice |

use std::collections::BTreeMap;

use pinion_wal::Mono;

use super::{Abort, Answer, Footprint, Link, TransactionId};
use crate::command::tx::effects::Share;
use crate::limits::{RECORD_BYTES_MAX, RESOLVE_TRIES, TRANSACTION_PAUSE_MS};
use crate::operation::transaction::{Commit, Outcome, Prepare, Release, Resolve, Verdict};
use crate::operation::{Encode, OperationBuf, Sequence};
use crate::{GroupId, ReplyError, Timestamp, planted};

/// A session that has written something, and still holds its locks.
pub(crate) struct Ballot<'a> {
    pub link: &'a Link,
    pub id: TransactionId,
    /// No commit timestamp is below this one.
    pub started: Timestamp,
    pub time_ms: u64,
    pub locked: &'a Footprint,
    pub shares: BTreeMap<GroupId, Share>,
}

impl Ballot<'_> {
    /// Commits. If the reply is lost, it asks the primary for the outcome `until` then.
    pub async fn commit(self, until: Mono) -> Result<(), Abort> {
        let Self { link, id, .. } = self;
        // A secondary stores its share twice, so the largest share makes the primary.
        let primary = self.shares.iter().max_by_key(|(_, share)| share.bytes()).map(|(&group, _)| group);
        let primary = primary.expect("the session has written something");
        let validates = |group: &GroupId| {
            self.shares.contains_key(group) || !planted::is("read-only-participant-not-validated")
        };
        let has_keys =
            |group: &GroupId| self.locked.groups[group].as_ref().is_none_or(|keys| !keys.is_empty());
        let secondaries = self.locked.groups.keys().copied().filter(|&group| group != primary);
        let mut secondaries: Vec<GroupId> = secondaries.filter(has_keys).filter(validates).collect();
        let prepares: Vec<_> = secondaries.iter().map(|&group| self.prepare_record(group, primary)).collect();
        let commit = self.commit_record(primary, &secondaries);
        if prepares
            .iter()
            .chain([&commit])
            .any(|record| record.as_operation().bytes().len() > RECORD_BYTES_MAX)
        {
            return Err(Abort::Refused(ReplyError::TransactionTooLarge));
        }
        let changes_databases = self.shares[&primary].changes_databases();
        drop(self.shares);

        let begun = link.now();
        let send = |(&group, record)| (group, link.read(group, 0, record));
        let prepares: Vec<(GroupId, Answer)> = secondaries.iter().zip(prepares).map(send).collect();
        for (group, answer) in prepares.into_iter().filter(|_| !planted::is("timestamp-before-prepares")) {
            if let Err(error) = answer.await {
                link.spawn(finish(link.clone(), id, primary, secondaries, None));
                // A prepare that may have been logged is rolled back like any other.
                let error = if error == ReplyError::Unknown { ReplyError::TryAgain } else { error };
                return Err(Abort::Unavailable(group, error));
            }
        }
        let prepared = link.now();
        let verdict = match link.read(primary, 0, commit).await.map(|reply| Verdict::of(&reply)) {
            Ok(Verdict::Committed(at)) => Ok(at),
            Ok(_) | Err(ReplyError::Unknown) => {
                learn_outcome(link, &id, primary, self.started, until).await?.ok_or(ReplyError::TryAgain)
            }
            Err(error) => Err(error),
        };
        let ended = link.now();
        link.count(|statistics| {
            statistics.prepare_nanos.extend((!secondaries.is_empty()).then(|| prepared.nanos_since(begun)));
            statistics.commit_nanos.push(ended.nanos_since(prepared));
        });
        // INFO does not wait for locks, and must not count the keys of a flush that was acknowledged.
        if changes_databases {
            resolve(link, &id, &mut secondaries, verdict.ok()).await;
        }
        link.spawn(finish(link.clone(), id, primary, secondaries, verdict.ok()));
        verdict.map(drop).map_err(|error| Abort::Unavailable(primary, error))
    }

    fn prepare_record(&self, group: GroupId, primary: GroupId) -> OperationBuf {
        let mut packed = Vec::new();
        let keys = self.locked.groups[&group].as_ref();
        let positions = keys.map(|keys| Sequence::pack(keys.keys().copied(), &mut packed));
        let (id, primary, time_ms) = (&self.id, primary.0.into(), self.time_ms);
        self.shares.get(&group).unwrap_or(&Share::default()).with_arguments(|keys, effects| {
            Prepare { id, primary, time_ms, positions, keys, effects }.encode()
        })
    }

    fn commit_record(&self, primary: GroupId, secondaries: &[GroupId]) -> OperationBuf {
        let mut packed = Vec::new();
        let secondaries = Sequence::pack(secondaries.iter().map(|group| u64::from(group.0)), &mut packed);
        let (id, time_ms) = (&self.id, self.time_ms);
        self.shares[&primary]
            .with_arguments(|keys, effects| Commit { id, time_ms, secondaries, keys, effects }.encode())
    }
}

/// Returns the commit timestamp, or `None` if the transaction can no longer commit.
async fn learn_outcome(
    link: &Link,
    id: &TransactionId,
    primary: GroupId,
    started: Timestamp,
    until: Mono,
) -> Result<Option<Timestamp>, Abort> {
    loop {
        // Without its locks, a `Commit` that is still on its way is refused.
        drop(link.ask(primary, &Release { id, time_ms: 0, hits: 0, misses: 0 }));
        match link.ask(primary, &Outcome { id, started: started.0 }).await.map(|reply| Verdict::of(&reply)) {
            Ok(Verdict::Committed(at)) => return Ok(Some(at)),
            Ok(Verdict::Aborted) => return Ok(None),
            Ok(Verdict::Forgotten) => return Err(Abort::Unknown),
            _ if link.now() >= until => return Err(Abort::Unknown),
            _ => link.pause(TRANSACTION_PAUSE_MS).await,
        }
    }
}

/// Tells groups the outcome. Returns whether all have logged it.
pub(super) async fn resolve(
    link: &Link,
    id: &TransactionId,
    groups: &mut Vec<GroupId>,
    committed: Option<Timestamp>,
) -> bool {
    let record = Resolve { id, committed: committed.map(|at| at.0) };
    let answers: Vec<_> = groups.drain(..).map(|group| (group, link.ask(group, &record))).collect();
    for (group, answer) in answers {
        groups.extend(answer.await.is_err().then_some(group));
    }
    groups.is_empty()
}

/// Resolves the secondaries. Recovery takes care of those that do not answer in time.
async fn finish(
    link: Link,
    id: TransactionId,
    primary: GroupId,
    mut secondaries: Vec<GroupId>,
    committed: Option<Timestamp>,
) {
    for _ in 0..RESOLVE_TRIES {
        if resolve(&link, &id, &mut secondaries, committed).await {
            return committed.into_iter().for_each(|_| link.forget(primary, id));
        }
        link.pause(TRANSACTION_PAUSE_MS).await;
    }
}
