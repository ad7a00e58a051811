//! What a leader knows of its followers beside what Raft does: how they fare, and how long entries take to reach their disks.

use std::ops::Range;

use pinion_io::{Mono, planted};
use pinion_state::limits::{LEASE_MS, MEMBERS_MAX};
use pinion_state::{Milestone, ReplicaId, Replies, Reply, ReplyTo};
use pinion_wal::LogIndex;

use super::{Group, headers_of};
use crate::Copies;
use crate::consensus::peer::{Condition, Handicap};

impl Group {
    /// How many voters shall lead the group rather than this replica.
    pub fn rank(&self) -> usize {
        let own = self.node.replica();
        self.configuration.succession(self.id).position(|voter| voter == own).unwrap_or(MEMBERS_MAX)
    }

    /// Whether this replica has its final role. It has then had all that was committed when it was added (M5).
    pub fn has_joined(&self) -> bool {
        self.node.is_voter() || self.configuration.keeps_learning(self.node.replica())
    }

    /// How a follower fared when it answered last in this term.
    pub fn condition_of(&self, replica: ReplicaId) -> Option<Condition> {
        self.conditions.iter().find(|(known, _)| *known == replica).map(|(_, (condition, _))| *condition)
    }

    /// Whether a follower can rebuild the group's state at `index` from its own disk.
    pub fn has_copy(&self, replica: ReplicaId, index: LogIndex) -> bool {
        self.has_rows(replica) && self.node.confirmed_by(replica) >= Some(index)
    }

    /// Whether a leader may change to these voters, because a majority of them are copies. If no voter could
    /// supply the rows, waiting would not help.
    pub fn may_rely_on(&self, voters: &[ReplicaId], now: Mono) -> bool {
        let (own, configuration) = (self.node.replica(), &self.configuration);
        let is_copy = |voter: &&ReplicaId| {
            if **voter == own { self.state.is_copy() } else { self.has_copy(**voter, configuration.index) }
        };
        voters.iter().filter(is_copy).count() > voters.len() / 2
            || (self.needs_repair() && !self.voters_with_rows().any(|voter| self.has_heard(voter, now)))
            || planted::is("voter-leaves-with-the-rows")
    }

    /// Whether a follower has reported a full, failing or hung disk.
    pub fn has_faulty_disk(&self, replica: ReplicaId) -> bool {
        self.condition_of(replica).is_some_and(|it| it.handicap == Some(Handicap::DISK))
    }

    /// Whether a follower has a faulty disk, and the others that have the rows are no quorum. The group may still
    /// commit, because a log reuses its files.
    pub fn lacks_quorum_of_disks(&self, now: Mono) -> bool {
        let is_faulty = |voter| self.has_heard(voter, now) && self.has_faulty_disk(voter);
        // A new leader has not heard from every voter yet.
        let may_answer = |voter| {
            let asked_since = Mono(now.0.saturating_sub(LEASE_MS * 1_000_000));
            (self.condition_of(voter).is_none() || self.node.confirmed_by(voter) <= Some(LogIndex(0)))
                && !self.ready_before(asked_since)
        };
        let is_able = |&voter: &ReplicaId| {
            !is_faulty(voter) && (self.has_copy(voter, self.node.prev().index) || may_answer(voter))
        };
        let others = || self.configuration.voters.iter().chain(&self.configuration.outgoing).copied();
        others().any(is_faulty) && !self.node.is_quorum(others().filter(is_able))
    }

    /// The followers that could lead, including those that a joint configuration removes.
    pub fn voters_with_rows(&self) -> impl Iterator<Item = ReplicaId> {
        let voters = self.configuration.voters.iter().chain(&self.configuration.outgoing).copied();
        voters.filter(|voter| self.has_rows(*voter))
    }

    /// Whether a replica answers, and has the rows and the entries behind them.
    pub fn has_caught_up(&self, replica: ReplicaId) -> bool {
        // Who has the entry that made it a replica gives its rows up for no older notice.
        self.has_copy(replica, self.configuration.index) && self.node.keeps_up(replica)
    }

    /// The same for an operator, who asks once: Raft forgets with every election timeout who is there, and not while the group sleeps.
    pub fn is_well(&self, replica: ReplicaId, now: Mono) -> bool {
        let is_heard = self.has_heard(replica, now);
        replica == self.node.replica() || (is_heard && self.has_rows(replica) && self.node.is_prompt(replica))
    }

    /// Whether a follower has answered within the time of a lease.
    pub fn has_heard(&self, replica: ReplicaId, now: Mono) -> bool {
        self.conditions.iter().any(|(known, (_, at))| *known == replica && now < at.plus_millis(LEASE_MS))
    }

    /// Whether this replica leads, and a working follower has its last entry at one of these positions.
    pub fn feeds_follower_at(&self, positions: &Range<LogIndex>, now: Mono) -> bool {
        let works = |replica| self.has_heard(replica, now) && !self.has_faulty_disk(replica);
        self.node.is_leader()
            && self.node.confirmed().any(|(replica, last)| positions.contains(&last) && works(replica))
    }

    /// Whether this leader has had no answer from a follower since `then`, and has led for that long.
    pub fn is_unheard_since(&self, replica: ReplicaId, then: Mono) -> bool {
        let has_answered = self.conditions.iter().any(|(known, (_, at))| *known == replica && *at >= then);
        replica != self.node.replica() && self.ready_before(then) && !has_answered
    }

    /// Whether a follower has reported that it has its rows.
    pub fn has_rows(&self, replica: ReplicaId) -> bool {
        self.condition_of(replica).is_some_and(|condition| !condition.lacks_rows)
    }

    /// Whether the last answer of any follower reported missing rows.
    pub fn has_follower_without_rows(&self) -> bool {
        self.conditions.iter().any(|(_, (condition, _))| condition.lacks_rows)
    }

    /// Answers [`Read::Copies`](pinion_state::Read::Copies), as a leader that may read.
    #[cold]
    pub(super) fn tell_copies(&self, to: ReplyTo, out: &mut dyn Replies) {
        let is_sound = |replica| replica == self.node.replica() || self.has_rows(replica);
        let held = self.node.confirmed().filter(|(replica, _)| is_sound(*replica)).map(|(_, index)| index);
        out.reply(to, Reply::Bulk(&Copies::new(self.node.committed(), held).to_bytes()));
    }

    /// Whether a follower would lead, and could do so at once.
    pub fn may_succeed(&self, replica: ReplicaId) -> bool {
        let is_willing = self.condition_of(replica).is_some_and(|condition| !condition.declines);
        is_willing && self.has_caught_up(replica) && self.node.is_prompt(replica)
    }

    /// Raft has taken the answer of a follower that had confirmed entries up to `before`. The answer
    /// carries the follower's condition and commit index.
    pub fn hear(
        &mut self,
        from: ReplicaId,
        (mut condition, committed): (Condition, LogIndex),
        before: LogIndex,
        now: Mono,
        out: &mut dyn Replies,
    ) {
        // A delayed answer says nothing about an `Adopt` that the follower has acknowledged since.
        condition.lacks_rows |= committed < self.last_adoption;
        match self.conditions.iter_mut().find(|(known, _)| *known == from) {
            Some((_, known)) => *known = (condition, now),
            None => self.conditions.push((from, (condition, now))),
        }
        let Some(index) = self.node.confirmed_by(from).filter(|index| *index > before) else { return };
        let at = self.proposed.binary_search_by_key(&index, |proposed| proposed.index);
        if let Some(sent) = at.ok().and_then(|at| self.proposed[at].sent) {
            let whole_nanos = now.nanos_since(sent);
            let disk_nanos = whole_nanos.min(u64::from(condition.persist_micros) * 1_000);
            out.replicated(whole_nanos - disk_nanos, disk_nanos);
        }
    }

    /// Tells who waits for batches that these were proposed, or have become stable here, since the last call.
    pub fn tell_milestones(&mut self, now: Mono, out: &mut dyn Replies) {
        let mut tell = |index, milestone| {
            for header in headers_of(&self.node, index) {
                out.reached(header.origin.core, header.origin.slot, milestone);
            }
        };
        for proposed in self.proposed.iter_mut().rev().take_while(|proposed| !proposed.is_stable) {
            if proposed.sent.is_none() {
                proposed.sent = Some(now);
                tell(proposed.index, Milestone::Proposed);
            }
            proposed.is_stable = proposed.index <= self.node.stable();
            // What is being applied may be answered already, and its slot somebody else's.
            if proposed.is_stable && proposed.index > self.machine.apply.last_submitted() {
                tell(proposed.index, Milestone::Stable);
            }
        }
    }
}
