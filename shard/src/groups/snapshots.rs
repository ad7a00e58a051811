//! Snapshots: how a replica that lacks entries which nobody keeps any more comes to the rows.
//!
//! Raft never sees one. Its leader looks for entries that are gone, and finds later that the other replica has them.
//!
//! 1. The leader makes a [checkpoint](pinion_lsm::Tree::checkpoint) of its tables and offers it to who is behind ([`give`]).
//! 2. The other one copies it, piece by piece, into a directory of its own, and goes on as before ([`copy`]).
//! 3. When every byte is verified, and nothing of the group is in flight, the group rests: it hears nothing, says nothing and applies
//!    nothing. The files take the place of all rows in one edit of the manifest, whose boundary says that they were copied ([`take`]).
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
//! [repair](super::repair) it is enough that it reaches beyond what is applied: a log that has its last entry keeps all that follow.

mod copy;
mod give;
mod take;

use std::cell::{Cell, RefCell};

use pinion_lsm::remove_all;
use pinion_wal::disk::Disk;
use pinion_wal::{LogIndex, Mono};
use raft::eraftpb::Message;

use super::Groups;
use super::repair::Repair;
use crate::consensus::peer::{Outgoing, Part, Said, Transfer};
use crate::{GroupId, ReplicaId};

use give::Gives;
use take::Takes;

/// Directories of snapshots that are there for others, and of those that come.
const GIVEN: &str = "snapshot-";
const TAKEN: &str = "incoming-";

/// What a group has to do with snapshots.
#[derive(Default)]
pub(super) struct Snapshots {
    gives: Gives,
    takes: Takes,
    /// A snapshot for which files of this replica were used was damaged: the next one is copied whole.
    distrusts_rows: bool,
    pub repair: Repair,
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

    /// Whether there is neither one for others nor one from them, and none is wanted.
    pub const fn are_over(&self) -> bool {
        matches!(self.gives, Gives::Nothing) && !self.are_under_way() && self.repair.is_over()
    }

    /// Entries behind this one are needed by who takes the snapshot that is there.
    pub fn needed_behind(&self) -> Option<LogIndex> {
        self.gives.reaches_to()
    }

    fn next_deadline(&self, now: Mono) -> Option<Mono> {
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
    pub fn take(&self) -> Vec<Outgoing> {
        self.read.take()
    }
}

/// Removes what the last process left of snapshots of these groups. What cannot be removed is tried again before the next one.
pub(crate) async fn remove_leftovers(disk: &Disk, groups: &[GroupId]) {
    let Ok(names) = disk.list("").await else { return };
    let of = |name: &String| {
        let number = name.strip_prefix(GIVEN).or_else(|| name.strip_prefix(TAKEN))?;
        number.parse().ok().map(GroupId)
    };
    for name in names.iter().filter(|name| of(name).is_some_and(|group| groups.contains(&group))) {
        drop(remove_all(disk, name).await);
    }
}

fn dir_of(prefix: &str, group: GroupId) -> String {
    format!("{prefix}{:08}", group.0)
}

impl Groups {
    /// Snapshots that this core has taken in since it was opened.
    #[must_use]
    pub const fn snapshots_taken(&self) -> u64 {
        self.snapshots_taken
    }

    /// When a snapshot that comes needs a turn.
    pub(super) fn next_snapshot_deadline(&self) -> Option<Mono> {
        if !self.peers.has_company() {
            return None;
        }
        let read = (!self.peers.pieces.read.borrow().is_empty()).then_some(self.now.mono);
        let deadlines = self.busy().filter_map(|member| member.snapshots.next_deadline(self.now.mono));
        deadlines.chain(read).min()
    }

    /// Takes what another replica says of a snapshot.
    pub(super) fn receive_transfer(&mut self, transfer: Transfer) {
        let Some(at) = self.position_of(transfer.group) else { return };
        let member = &self.members[at];
        if transfer.to != self.layout.replica() || !member.group.state.is_running() {
            return;
        }
        self.mark(at);
        let Transfer { from, snapshot, part, .. } = transfer;
        match part {
            Part::Offer => self.consider(at, from, snapshot),
            Part::Want => self.hear_want(at, from, snapshot.point.index),
            Part::Spoilt => self.withdraw(at, snapshot),
            Part::Ask(piece) => self.read_piece(at, from, snapshot, piece),
            Part::Bytes(piece, bytes) => {
                self.members[at].snapshots.takes.came(snapshot, piece, bytes, self.now.mono)
            }
        }
    }

    pub(super) fn tell(
        &mut self,
        at: usize,
        to: ReplicaId,
        snapshot: crate::consensus::peer::Snapshot,
        part: Part,
    ) {
        let (group, from) = (self.members[at].group.id, self.layout.replica());
        let said = Said::Snapshot(Transfer { group, from, to, snapshot, part });
        self.peers.outgoing.push(said.to(to.node()));
    }
}
