//! The leader's side of [reads on replicas](super::replica_reads).
//!
//! A replica asks one question for all its waiting reads. The leader answers as it would answer a read:
//! under its lease, and with the oracle's time. The answer, a *vouch*, names the state that a read of
//! any unlocked key would have seen at that moment.

use pinion_io::Mono;
use pinion_state::ReplicaId;
use pinion_state::limits::REPLICA_WAIT_MS;

use super::{Group, Moment};
use crate::consensus::peer::{Question, Vouch};
use crate::consensus::storage::LogPoint;
use crate::limits::VOUCH_KEYS_MAX;

/// What the replicas have asked and told their leader.
#[derive(Default)]
pub struct Vouching {
    /// The newest open question of each replica, and when it came.
    questions: Vec<(ReplicaId, u64, Mono)>,
    /// The reads that replicas have served since the last report to the scheduler.
    pub reads: u64,
    /// The median slot of the replica that asked last.
    pub load_median: Option<u16>,
}

impl Vouching {
    pub(super) const fn is_empty(&self) -> bool {
        self.questions.is_empty()
    }

    /// When the oldest question is dropped.
    pub(super) fn next_deadline(&self) -> Option<Mono> {
        self.questions.first().map(|(.., since)| since.plus_millis(REPLICA_WAIT_MS))
    }
}

impl Group {
    /// Keeps a question until [`Group::vouch`]. Returns false if it is not for this replica to answer.
    pub fn take_question(&mut self, question: &Question, now: Mono) -> bool {
        if !self.node.is_leader() || !self.configuration.has(question.from) {
            return false;
        }
        let Vouching { questions, reads, load_median } = &mut self.vouching;
        questions.retain(|(from, ..)| *from != question.from);
        questions.push((question.from, question.number, now));
        *reads = reads.saturating_add(question.reads);
        *load_median = question.load_median.or(*load_median);
        true
    }

    /// Answers the open questions if it can, and drops those that their replicas have given up.
    pub fn vouch(&mut self, moment: &Moment<'_>, time_ms: u64, mut send: impl FnMut(ReplicaId, Vouch)) {
        let (now, leads) = (moment.mono, self.node.is_leader() && self.state.refusal().is_none());
        self.vouching.questions.retain(|(.., since)| leads && now < since.plus_millis(REPLICA_WAIT_MS));
        let is_ready = self.holds_lease(now);
        while let Some(&(to, number, since)) = self.vouching.questions.first() {
            let Some(mut locked) =
                self.locked_keys().filter(|_| is_ready && self.knows_enough(since, moment))
            else {
                return moment.fetched.want(1);
            };
            self.vouching.questions.remove(0);
            let past_lag_ms = self.time_past_lag(time_ms);
            if let Some(time_ms) = past_lag_ms {
                locked.merge(self.unapplied_keys(VOUCH_KEYS_MAX));
                self.pass_unapplied(time_ms);
            }
            let (at, tenure) = (self.machine.apply.published(), &self.machine.apply.state().tenure);
            let (epoch, is_fenced) = (tenure.epoch, tenure.fence.is_some());
            let vouch = Vouch {
                group: self.id,
                from: self.node.replica(),
                number,
                committed: LogPoint { index: self.node.committed(), term: self.node.term() },
                at,
                time_ms: past_lag_ms.unwrap_or_else(|| self.read_time(time_ms)),
                epoch,
                issued: moment.issued().max(at),
                locked: locked.positions().filter(|all| all.len() <= VOUCH_KEYS_MAX && !is_fenced),
            };
            self.raise_served(at);
            send(to, vouch);
        }
    }
}
