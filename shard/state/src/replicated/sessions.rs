//! The replicated table that makes a group execute each [identified](Identity) batch at most once (T10).
//!
//! A batch is judged when its first command is next to retire, not when it is decoded. The table
//! therefore never runs ahead of the rows, and the tree can be sealed between any two commands.
//!
//! | invariant | reason |
//! |---|---|
//! | a verdict depends only on this table and the header | all replicas and replays agree (T12) |
//! | judging the same batch again gives the same verdict | a replay may begin inside a batch |
//! | a session is forgotten only when the deadlines of its batches are refused | a late copy must not look new |

use std::collections::BTreeMap;

use pinion_io::planted;
use pinion_lsm::Timestamp;

use super::{put_count, take};
use crate::limits::SESSIONS_MAX;
use crate::{Identity, ReplyError, Role};

/// What a group knows of one run of one core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Session {
    /// The number of the last executed batch of writes.
    written: u64,
    /// The highest number of a blocking request that had an attempt.
    attempted: u64,
    /// Attempts up to this number are refused.
    fenced: u64,
    /// The latest deadline of its batches.
    deadline_ms: u64,
}

/// What becomes of the commands of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Execute,
    /// Nothing is executed. The reply is that of an earlier execution.
    Recall,
    Refuse(ReplyError),
}

/// The sessions of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    by_id: BTreeMap<u128, Session>,
    /// The base timestamp of the last batch whose verdict was to execute it.
    executing: Timestamp,
    /// The latest deadline of a session that was evicted from a full table.
    evicted_ms: u64,
}

impl Sessions {
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub fn contains(&self, session: u128) -> bool {
        self.by_id.contains_key(&session)
    }

    /// The latest deadline of the batches that were judged and are not refused yet.
    pub fn deadline_ms(&self) -> u64 {
        self.by_id.values().map(|session| session.deadline_ms).max().unwrap_or(0)
    }

    /// Each session, with the highest number of a blocking request that had an attempt.
    pub fn attempted(&self) -> impl Iterator<Item = (u128, u64)> {
        self.by_id.iter().map(|(id, session)| (*id, session.attempted))
    }

    /// Judges the batch with the timestamp `base` and the time `time_ms`, and records it.
    pub fn judge(&mut self, identity: &Identity, base: Timestamp, time_ms: u64) -> Verdict {
        let Identity { session: id, role, number, distance, deadline_ms } = *identity;
        if base == self.executing {
            return Verdict::Execute;
        }
        if time_ms > deadline_ms || deadline_ms <= self.evicted_ms {
            return Verdict::Refuse(ReplyError::DeadlinePassed);
        }
        let mut session = self.by_id.get(&id).copied().unwrap_or_default();
        match role {
            Role::Writes if number <= session.written && !planted::is("retry-applied-twice") => {
                return Verdict::Recall;
            }
            Role::Writes
                if distance > 0
                    && number.saturating_sub(1) > session.written
                    && !planted::is("retry-overtaken") =>
            {
                return Verdict::Refuse(ReplyError::TryAgain);
            }
            Role::Writes => session.written = number,
            Role::Attempt if number <= session.fenced => return Verdict::Refuse(ReplyError::TryAgain),
            Role::Attempt => session.attempted = session.attempted.max(number),
            Role::Inquiry => session.fenced = session.fenced.max(number),
            Role::Round | Role::Committed => unreachable!("a round has no order within its session"),
        }
        session.deadline_ms = session.deadline_ms.max(deadline_ms);
        if self.by_id.insert(id, session).is_none() {
            self.make_room(id, time_ms);
        }
        if role == Role::Inquiry {
            return Verdict::Recall;
        }
        self.executing = base;
        Verdict::Execute
    }

    /// Keeps the session of a round, and so its replies, until the deadline of that round.
    pub fn prolong(&mut self, identity: &Identity, time_ms: u64) {
        let is_new = !self.contains(identity.session);
        let session = self.by_id.entry(identity.session).or_default();
        session.deadline_ms = session.deadline_ms.max(identity.deadline_ms);
        if is_new {
            self.make_room(identity.session, time_ms);
        }
    }

    /// Forgets the expired sessions. If the table is still too large, evicts the one that expires first.
    fn make_room(&mut self, new: u128, time_ms: u64) {
        self.by_id.retain(|_, session| session.deadline_ms >= time_ms);
        let others = self.by_id.iter().filter(|(id, _)| **id != new);
        if self.by_id.len() > SESSIONS_MAX
            && let Some((deadline_ms, id)) = others.map(|(id, session)| (session.deadline_ms, *id)).min()
        {
            self.by_id.remove(&id);
            self.evicted_ms = self.evicted_ms.max(deadline_ms);
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend([self.executing.0, self.evicted_ms].map(u64::to_le_bytes).as_flattened());
        put_count(out, self.by_id.len());
        for (id, &Session { written, attempted, fenced, deadline_ms }) in &self.by_id {
            out.extend(id.to_le_bytes());
            out.extend([written, attempted, fenced, deadline_ms].map(u64::to_le_bytes).as_flattened());
        }
    }

    pub fn decode(rest: &mut &[u8]) -> Option<Self> {
        let word = |rest: &mut &[u8]| take(rest).map(u64::from_le_bytes);
        let (executing, evicted_ms, mut by_id) = (Timestamp(word(rest)?), word(rest)?, BTreeMap::new());
        for _ in 0..take(rest).map(u32::from_le_bytes)? {
            let id = take(rest).map(u128::from_le_bytes)?;
            let (written, attempted, fenced) = (word(rest)?, word(rest)?, word(rest)?);
            by_id.insert(id, Session { written, attempted, fenced, deadline_ms: word(rest)? });
        }
        Some(Self { by_id, executing, evicted_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATE: Verdict = Verdict::Refuse(ReplyError::DeadlinePassed);

    fn first_of(session: usize, deadline_ms: u64) -> Identity {
        Identity { session: session as u128, role: Role::Writes, number: 1, distance: 0, deadline_ms }
    }

    #[test]
    fn a_copy_of_a_forgotten_batch_is_refused() {
        let (mut sessions, mut base) = (Sessions::default(), Timestamp::ZERO);
        let mut judge = |identity: Identity, time_ms| {
            base = base.plus(1);
            sessions.judge(&identity, base, time_ms)
        };
        let (expired, evicted) = (first_of(1, 100), first_of(2, 500));
        assert_eq!([judge(expired, 50), judge(evicted, 50)], [Verdict::Execute; 2]);
        for session in 3..=SESSIONS_MAX + 1 {
            assert_eq!(judge(first_of(session, 1_000), 200), Verdict::Execute);
        }
        assert_eq!([judge(expired, 200), judge(evicted, 200)], [LATE, Verdict::Recall]);
        assert_eq!(judge(first_of(SESSIONS_MAX + 2, 1_000), 200), Verdict::Execute);
        assert_eq!([judge(evicted, 200), judge(first_of(3, 1_000), 200)], [LATE, Verdict::Recall]);
        assert_eq!(sessions.by_id.len(), SESSIONS_MAX);
        let mut bytes = Vec::new();
        sessions.encode(&mut bytes);
        assert_eq!(Sessions::decode(&mut &bytes[..]), Some(sessions));
    }
}
