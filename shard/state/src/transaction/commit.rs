//! The two-phase commit of a session.
//!
//! | rule | without it |
//! |---|---|
//! | a secondary that was only read logs a `Prepare` too (T7) | its keys change before the commit |
//! | `Commit` is sent after every `Prepare` is acknowledged, or [after them in one log](super::one_log) | a committed transaction lacks a part |
//! | a `Commit` without a reply is never taken for refused | the jobs run twice |

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use pinion_io::{Mono, planted};
use pinion_lsm::Timestamp;
use pinion_wal::GroupId;

use super::one_log::{Answers, Records, Sent};
use super::{Abort, Link, TransactionId, postpone};
use crate::ReplyError;
use crate::command::tx::Locks;
use crate::command::tx::effects::Share;
use crate::limits::{
    DOUBT_MS_MAX, INHERITED_BYTES_MAX, RECORD_BYTES_MAX, RESOLVE_TRIES, TRANSACTION_PAUSE_MS,
};
use crate::operation::transaction::{Commit, Outcome, Prepare, Release, Resolve, Verdict};
use crate::operation::{Encode, OperationBuf, Sequence};

/// After an overloaded leader has answered, it has this many milliseconds more to tell an outcome.
const OVERLOAD_GRACE_MS: u64 = 10_000;

/// A session that has written something, and still holds its locks.
pub(crate) struct Ballot<'a> {
    pub link: &'a Link,
    pub id: TransactionId,
    /// No commit timestamp is below this one.
    pub started: Timestamp,
    pub time_ms: u64,
    pub locked: &'a Locks,
    pub shares: BTreeMap<GroupId, Share>,
    pub is_appended: Rc<Cell<bool>>,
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
        let has_keys = |group: &GroupId| self.locked.has_keys_in(*group);
        let secondaries = self.locked.groups.keys().copied().filter(|&group| group != primary);
        let secondaries: Vec<GroupId> = secondaries.filter(has_keys).filter(validates).collect();
        let prepares: Vec<_> = secondaries.iter().map(|&group| self.prepare_record(group, primary)).collect();
        let changes_databases = self.shares.values().any(Share::changes_databases);
        let is_small = self.shares.values().map(Share::bytes).sum::<usize>() <= INHERITED_BYTES_MAX
            && !changes_databases;
        if is_small && !secondaries.is_empty() && !self.has_one_log().await {
            return Box::pin(self.commit_staged(primary, secondaries, prepares, until)).await;
        }
        let commit = self.commit_record(primary, &secondaries);
        if prepares
            .iter()
            .chain([&commit])
            .any(|record| record.as_operation().bytes().len() > RECORD_BYTES_MAX)
        {
            return Err(Abort::Refused(ReplyError::TransactionTooLarge));
        }
        let shares = is_small.then_some(self.shares);

        let begun = link.now();
        let prepares = secondaries.iter().copied().zip(prepares).collect();
        let records = Records { id, primary, commit, prepares, shares, is_appended: self.is_appended };
        let (decision, mut resolves) = match link.locally(|link, local| records.send(link, local)).await {
            Sent::Commit { decision, resolves } => (decision, resolves),
            Sent::Prepares { answers, commit } => {
                if let Err((group, error)) = await_prepares(answers).await {
                    link.spawn(finish(
                        link.clone(),
                        id,
                        primary,
                        resolve(link, &id, &secondaries, None),
                        None,
                    ));
                    // A prepare that may have been logged is rolled back like any other.
                    let error = if error == ReplyError::Unknown { ReplyError::TryAgain } else { error };
                    return Err(Abort::Unavailable(group, error));
                }
                (link.read(primary, 0, commit), Vec::new())
            }
        };
        let (prepared, is_resolved) = (link.now(), !resolves.is_empty());
        let verdict = match decision.await.map(|reply| Verdict::of(&reply)) {
            Ok(Verdict::Committed(at)) => Ok(at),
            Err(error) if error != ReplyError::Unknown && !is_resolved => Err(error),
            _ => match learn_outcome(
                link,
                &id,
                primary,
                release(&id),
                self.started,
                postpone(until, begun, link.now()),
            )
            .await?
            {
                None if is_resolved => return Err(Abort::Unknown),
                committed => committed.ok_or(ReplyError::TryAgain),
            },
        };
        let ended = link.now();
        link.count(|statistics| {
            statistics
                .prepare_nanos
                .extend((!secondaries.is_empty() && !is_resolved).then(|| prepared.nanos_since(begun)));
            statistics.commit_nanos.push(ended.nanos_since(prepared));
        });
        if !is_resolved {
            resolves = resolve(link, &id, &secondaries, verdict.ok());
        }
        // INFO does not wait for locks, and must not count the keys of a flush that was acknowledged.
        if changes_databases {
            resolves = resolve(link, &id, &unresolved(resolves).await, verdict.ok());
        }
        link.spawn(finish(link.clone(), id, primary, resolves, verdict.ok()));
        verdict.map(drop).map_err(|error| Abort::Unavailable(primary, error))
    }

    async fn has_one_log(&self) -> bool {
        let groups = Vec::from_iter(
            self.locked.groups.keys().copied().filter(|&group| self.locked.has_keys_in(group)),
        );
        self.link.locally(move |_, local| groups.iter().all(|&group| local.commits_alone(group))).await
    }

    fn prepare_record(&self, group: GroupId, primary: GroupId) -> OperationBuf {
        let mut packed = Vec::new();
        let keys = self.locked.groups[&group].as_ref();
        let positions = keys.map(|keys| Sequence::pack(keys.iter().copied(), &mut packed));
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

/// Without its locks, a `Commit` that is still on its way is refused.
fn release(id: &TransactionId) -> OperationBuf {
    Release { id, time_ms: 0, hits: 0, misses: 0 }.encode()
}

/// Sends `cancel` until the outcome is certain. Returns the commit timestamp, or `None` after an abort.
pub(super) async fn learn_outcome(
    link: &Link,
    id: &TransactionId,
    primary: GroupId,
    cancel: OperationBuf,
    started: Timestamp,
    until: Mono,
) -> Result<Option<Timestamp>, Abort> {
    let (last, mut until) = (until.plus_millis(DOUBT_MS_MAX), until);
    loop {
        let begun = link.now();
        drop(link.read(primary, 0, cancel.clone()).await);
        until = postpone(until, begun, link.now()).min(last);
        match link.ask(primary, &Outcome { id, started: started.0 }).await.map(|reply| Verdict::of(&reply)) {
            Ok(Verdict::Committed(at)) => return Ok(Some(at)),
            Ok(Verdict::Aborted) => return Ok(None),
            Ok(Verdict::Forgotten) => return Err(Abort::Unknown),
            Err(ReplyError::Overloaded) => {
                until = link.now().plus_millis(OVERLOAD_GRACE_MS).clamp(until, last)
            }
            _ => {}
        }
        if link.now() >= until {
            return Err(Abort::Unknown);
        }
        link.pause(TRANSACTION_PAUSE_MS).await;
    }
}

/// Returns the first group that fails.
pub(super) async fn await_prepares(answers: Answers) -> Result<(), (GroupId, ReplyError)> {
    for (group, answer) in answers.into_iter().filter(|_| !planted::is("timestamp-before-prepares")) {
        answer.await.map_err(|error| (group, error))?;
    }
    Ok(())
}

/// Tells groups the outcome.
pub(super) fn resolve(
    link: &Link,
    id: &TransactionId,
    groups: &[GroupId],
    committed: Option<Timestamp>,
) -> Answers {
    let record = Resolve { id, committed: committed.map(|at| at.0) };
    groups.iter().map(|&group| (group, link.ask(group, &record))).collect()
}

/// Returns the groups that may not have logged it.
pub(super) async fn unresolved(resolves: Answers) -> Vec<GroupId> {
    let mut groups = Vec::new();
    for (group, answer) in resolves {
        groups.extend(answer.await.is_err().then_some(group));
    }
    groups
}

/// Waits until the secondaries are resolved. Recovery takes care of those that do not answer in time.
pub(super) async fn finish(
    link: Link,
    id: TransactionId,
    primary: GroupId,
    resolves: Answers,
    committed: Option<Timestamp>,
) {
    let (mut groups, mut tries) = (unresolved(resolves).await, 1);
    while !groups.is_empty() && tries < RESOLVE_TRIES {
        link.pause(TRANSACTION_PAUSE_MS).await;
        (groups, tries) = (unresolved(resolve(&link, &id, &groups, committed)).await, tries + 1);
    }
    if groups.is_empty() && committed.is_some() {
        link.forget(primary, id);
    }
}
