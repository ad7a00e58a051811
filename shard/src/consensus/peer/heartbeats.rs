//! The heartbeats of all groups of a core for one other node, and its answers to theirs, as one frame.

use pinion_state::ReplicaId;
use pinion_wal::{GroupId, LogIndex, Term};
use raft::eraftpb::{Message, MessageType};

use super::{Condition, Said};

/// One frame with the heartbeats and heartbeat responses of a core's groups for another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeats {
    pub from: ReplicaId,
    pub to: ReplicaId,
    /// The wall clock of the sender, in milliseconds since 1970.
    pub wall_ms: u64,
    /// One at least.
    pub beats: Vec<Beat>,
}

/// The heartbeat of a group, or the answer to one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beat {
    pub group: GroupId,
    pub term: Term,
    pub commit: LogIndex,
    /// Of the leader's lease.
    pub round: u64,
    pub by: Role,
}

/// Who sends a beat, and what it adds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Every voter has the entries up to here.
    Leader(LogIndex),
    Follower(Condition),
}

impl Heartbeats {
    /// Each as the message of Raft that it stands for.
    pub fn each(&self) -> impl Iterator<Item = Said> {
        self.beats.iter().map(|&Beat { group, term, commit, round, by }| {
            let (msg_type, common, condition) = match by {
                Role::Leader(common) => (MessageType::MsgHeartbeat, common, Condition::default()),
                Role::Follower(condition) => (MessageType::MsgHeartbeatResponse, LogIndex(0), condition),
            };
            let (from, to) = (self.from.0, self.to.0);
            let message =
                Message { msg_type, from, to, term: term.0, commit: commit.0, ..Message::default() };
            Said::Raft { group, message, round, common, condition }
        })
    }
}
