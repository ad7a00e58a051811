//! Checks leases against all heartbeats and heartbeat responses.
//!
//! - A replica that answers a heartbeat grants no vote for the duration of a lease, counted from
//!   when that heartbeat was sent.
//! - A lease lasts no longer than a quorum has promised that.
//! - No lease holds in a term in which a replica was told to take over. That message voids the
//!   promises whenever it arrives.
//!
//! A bug violates these rules long before a client can see a stale read.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use pinion_io::Mono;
use pinion_shard::consensus::peer::{Frame, Said};
use pinion_shard::group::Group;
use pinion_state::ReplicaId;
use pinion_state::limits::LEASE_MS;
use pinion_wal::GroupId;
use raft::eraftpb::MessageType;

/// The heartbeat rounds of each group, and the promises that replicas made by answering them.
#[derive(Default)]
pub(super) struct Rounds(BTreeMap<GroupId, OfGroup>);

#[derive(Default)]
struct OfGroup {
    sent: VecDeque<Round>,
    /// The last round that each replica has answered in a term.
    answered: BTreeMap<(u64, ReplicaId), Round>,
    /// Until when each gives no vote.
    promised: BTreeMap<ReplicaId, Mono>,
    /// The last term in which somebody was told to take over.
    handed_over: u64,
}

#[derive(Clone, Copy)]
struct Round {
    term: u64,
    number: u64,
    /// When it was sent, by the clock of the cluster and by that of the leader.
    at: Mono,
    local: Mono,
}

/// Rounds that are kept of a group: far more than are sent in the time of a lease.
const ROUNDS_MAX: usize = 256;

impl Rounds {
    /// Reads a frame that leaves a node whose clock shows `local`.
    pub fn overhear(&mut self, frame: &Bytes, now: Mono, local: Mono) {
        match Frame::read(frame).expect("it was just written").0 {
            Said::Heartbeats(heartbeats) => heartbeats.each().for_each(|said| self.note(said, now, local)),
            said => self.note(said, now, local),
        }
    }

    fn note(&mut self, said: Said, now: Mono, local: Mono) {
        let Said::Raft { group, message, round, .. } = said else { return };
        let OfGroup { sent, answered, promised, handed_over } = self.0.entry(group).or_default();
        let is_it = |other: &Round| (other.term, other.number) == (message.term, round);
        match message.get_msg_type() {
            MessageType::MsgHeartbeat if !sent.back().is_some_and(is_it) => {
                if sent.len() == ROUNDS_MAX {
                    sent.pop_front();
                }
                sent.push_back(Round { term: message.term, number: round, at: now, local });
            }
            MessageType::MsgHeartbeatResponse => {
                let Some(round) = sent.iter().copied().rfind(is_it) else { return };
                let from = ReplicaId(message.from);
                let last = answered.entry((round.term, from)).or_insert(round);
                *last = std::cmp::max_by_key(*last, round, |round| round.number);
                let until = promised.entry(from).or_default();
                *until = round.at.plus_millis(LEASE_MS).max(*until);
            }
            MessageType::MsgTimeoutNow => *handed_over = message.term,
            _ => {}
        }
    }

    /// Judges a replica that would give its vote.
    pub fn check_voter(&self, group: &Group, now: Mono) -> Result<(), String> {
        match self.0.get(&group.id).and_then(|rounds| rounds.promised.get(&group.node.replica())) {
            Some(until) if now < *until => {
                Err("it would vote while a lease holds that it has confirmed".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Judges a leader whose clock shows `local`.
    pub fn check_lease(&self, group: &Group, local: Mono) -> Result<(), String> {
        let (term, end) = (group.node.term().0, group.lease.end());
        if end > local && self.0.get(&group.id).is_some_and(|rounds| rounds.handed_over == term) {
            return Err("a lease holds though another one was told to take over".to_owned());
        }
        let of_term = (term, ReplicaId(0))..(term + 1, ReplicaId(0));
        let answered =
            self.0.get(&group.id).into_iter().flat_map(|rounds| rounds.answered.range(of_term.clone()));
        let promised = answered.filter(|(_, round)| round.local.plus_millis(LEASE_MS) >= end);
        if end <= local || group.node.is_quorum(promised.map(|((_, replica), _)| *replica)) {
            return Ok(());
        }
        Err("a lease lasts longer than a quorum has confirmed".to_owned())
    }
}
