//! Snapshots: how a replica that lacks entries which nobody keeps any more comes to the rows.
//!
//! Raft never sees one. Its leader looks for entries that are gone, and finds later that the other replica has them.
//!
//! 1. The leader makes a [checkpoint](pinion_lsm::Tree::checkpoint) of its tables and offers it to who is behind ([`give`]).
//! 2. The other one copies it, piece by piece, into a directory of its own, and goes on as before ([`copy`]).
//! 3. When every byte is verified and nothing of the group is in flight, the group pauses: it
//!    receives, sends and applies nothing. The files replace all rows in one edit of the manifest,
//!    whose flush point marks them as copied ([`take`]).
//! 4. Then the log says that it goes on behind them. When that is stable, the replica goes on as after a restart, and tells the leader.
//!
//! | a crash | finds |
//! |---|---|
//! | before the edit | the former rows and their log: nothing has happened |
//! | after the edit, before the log has followed | copied rows, and a log that ends before them or contradicts them: it begins anew behind them |
//! | after that | a replica whose log begins behind its rows, as any other |
//!
//! The log has every vote all the time. An entry that was acknowledged is in it until the edit, and in the rows from then on: only a
//! snapshot that reaches beyond what is committed here is taken, and only if the log contradicts it or ends before it. For a
//! [repair] it is enough that it reaches beyond what is applied: a log that has its last entry keeps all that follow.

mod copy;
mod give;
mod repair;
mod take;

use std::cell::{Cell, RefCell};

use give::Gives;
use pinion_io::Mono;
use pinion_state::ReplicaId;
use pinion_wal::LogIndex;
use raft::eraftpb::Message;
use repair::Repair;
use take::Takes;

use super::env::Env;
use crate::consensus::peer::{Outgoing, Part, Said, Snapshot, Transfer};
use crate::group::Group;

/// An urgent offer lifts the rate limit for this long. That outlasts an election.
const HURRY_MS: u64 = 3_000;

/// What a group has to do with snapshots.
#[derive(Default)]
pub(super) struct Snapshots {
    gives: Gives,
    takes: Takes,
    /// A snapshot for which files of this replica were used was damaged: the next one is copied whole.
    distrusts_rows: bool,
    /// When the last copy was complete.
    copied_at: Option<Mono>,
    repair: Repair,
    /// The pieces that other replicas have asked this one for.
    pub pieces_given: u64,
}

impl Snapshots {
    /// Whether Raft may see a message. Rows that stand ready enter when the log is quiet: entries are sent again.
    pub fn lets_hear(&self, message: &Message) -> bool {
        message.entries.is_empty() || !matches!(self.takes, Takes::Copied(..))
    }

    /// Whether one is being copied, or enters.
    pub const fn is_taking(&self) -> bool {
        !matches!(self.takes, Takes::Nothing | Takes::Resting(_))
    }

    /// Whether something comes in that the group has to see to.
    pub const fn are_under_way(&self) -> bool {
        !matches!(self.takes, Takes::Nothing)
    }

    /// Whether there is neither one for others nor one from them, and no other replica asks for one.
    pub const fn are_over(&self) -> bool {
        matches!(self.gives, Gives::Nothing) && !self.are_under_way() && self.repair.is_over()
    }

    /// Entries behind this one are needed by who takes the snapshot that is there.
    pub fn needed_behind(&self) -> Option<LogIndex> {
        self.gives.reaches_to()
    }

    /// Takes a message of another replica, while the core receives `copies` snapshots. Returns an
    /// acknowledgement for the leader if the replica does not need the snapshot.
    pub fn receive(
        &mut self,
        group: &mut Group,
        env: &mut Env,
        transfer: Transfer,
        copies: usize,
    ) -> Option<Message> {
        let Transfer { from, snapshot, part, .. } = transfer;
        match part {
            Part::Offer { is_urgent } => {
                if is_urgent {
                    env.peers.hurries_until = env.now.mono.plus_millis(HURRY_MS);
                }
                return self.consider(group, env, from, snapshot, copies);
            }
            Part::Want => self.hear_want(group, env, from, snapshot.point.index),
            Part::Spoilt => self.withdraw(group, env, snapshot),
            Part::Ask(piece) => self.read_piece(group, env, from, snapshot, piece),
            Part::Bytes(piece, bytes) => self.takes.came(snapshot, piece, bytes, env.now.mono),
        }
        None
    }

    pub fn next_deadline(&self, now: Mono) -> Option<Mono> {
        self.takes.next_deadline(now)
    }
}

/// Pieces that were read for other nodes.
#[derive(Default)]
pub(super) struct Pieces {
    under_way: Cell<usize>,
    read: RefCell<Vec<Outgoing>>,
}

impl Pieces {
    pub fn has_some(&self) -> bool {
        !self.read.borrow().is_empty()
    }

    pub fn take(&self) -> Vec<Outgoing> {
        self.read.take()
    }
}

fn tell(group: &Group, env: &mut Env, to: ReplicaId, snapshot: Snapshot, part: Part) {
    let (group, from) = (group.id, env.layout.replica());
    let said = Said::Snapshot(Transfer { group, from, to, snapshot, part });
    env.peers.outgoing.push(said.to(to.node()));
}
