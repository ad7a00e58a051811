//! What the cores of different nodes tell each other: messages of Raft, timestamps, and snapshots piece by piece.
//!
//! A frame is a flat header and, behind it, the entries as they stand in the log: they are not encoded again, and read in
//! place. `FORMAT.md` gives the bytes. The checksum covers everything, so what a connection garbles is refused whole; what a
//! frame says is checked against our log before Raft sees it ([`super::node`]).

mod frame;
mod heartbeats;
mod vouch;

use bytes::Bytes;
pub use frame::FrameError;
pub(crate) use heartbeats::{Beat, Heartbeats, Role};
use pinion_lsm::copy::ManifestFile;
use pinion_wal::LogIndex;
use raft::eraftpb::{Message, MessageType};
pub(crate) use vouch::{Question, Vouch};

use pinion_lsm::Timestamp;
use pinion_state::{CATALOG_GROUP, CLOCK_GROUP, Configuration, CoreId, Layout, NodeId, ReplicaId};
use pinion_wal::{GroupId, Term};

use crate::consensus::storage::LogPoint;

/// A frame on its way to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    /// The node.
    pub to: NodeId,
    /// What may wait for what.
    pub urgency: Urgency,
    /// The frame.
    pub frame: Vec<u8>,
}

/// How urgent a frame is: on its way none waits for one that is less so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// Heartbeats, votes, acknowledgements and the time, with the entries of the clock: who leads depends on when they arrive.
    Heartbeat,
    /// Other entries, and what is said of snapshots.
    Append,
    /// Parts of snapshots. Those that are lost are asked for again.
    Bulk,
}

/// A frame that was read: entries stay where they are.
#[derive(Clone, Debug, PartialEq)]
pub struct Frame(pub Said);

impl Frame {
    /// Reads a frame.
    ///
    /// # Errors
    /// When the bytes are damaged, or no frame: the connection that brought them is not to be trusted.
    pub fn read(bytes: &Bytes) -> Result<Self, FrameError> {
        frame::decode(bytes).map(Self)
    }

    /// The node in whose name it speaks, if it names one. No node passes on what another has said.
    #[must_use]
    pub fn sender(&self) -> Option<NodeId> {
        Some(match &self.0 {
            Said::Raft { message, .. } => ReplicaId(message.from).node(),
            Said::Heartbeats(Heartbeats { from, .. })
            | Said::Snapshot(Transfer { from, .. })
            | Said::Notice(Notice { from, .. })
            | Said::Receipt(Receipt { from, .. })
            | Said::Question(Question { from, .. })
            | Said::Vouch(Vouch { from, .. })
            | Said::Rest(Rest { from, .. }) => from.node(),
            Said::Ask(Ask { node, .. })
            | Said::Liveness(Liveness { node, .. })
            | Said::Seek(_, node)
            | Said::Note(node, _) => *node,
            Said::Staged { from, .. } => from.node(),
            Said::Grant(_) => return None,
        })
    }

    /// The core of a node that it is meant for. It may have gone with an earlier start of the node, and the frame with it. `None`:
    /// it may be for [several](Frame::by_core).
    #[must_use]
    pub fn core(&self, layout: &Layout) -> Option<CoreId> {
        Some(match &self.0 {
            Said::Raft { group, .. }
            | Said::Snapshot(Transfer { group, .. })
            | Said::Notice(Notice { group, .. })
            | Said::Receipt(Receipt { group, .. })
            | Said::Question(Question { group, .. })
            | Said::Vouch(Vouch { group, .. })
            | Said::Seek(group, _)
            | Said::Staged { group, .. }
            | Said::Rest(Rest { group, .. }) => layout.core_of(*group),
            Said::Heartbeats(_) => return None,
            Said::Ask(_) => layout.core_of(CLOCK_GROUP),
            Said::Liveness(_) | Said::Note(..) => layout.core_of(CATALOG_GROUP),
            Said::Grant(grant) => grant.core,
        })
    }

    /// Its parts, each for one core: groups that share a core on one node may not do so on another.
    #[must_use]
    pub fn by_core(self, layout: &Layout) -> Vec<(CoreId, Self)> {
        let Said::Heartbeats(Heartbeats { from, to, wall_ms, mut beats }) = self.0 else {
            return self.core(layout).map(|core| (core, self)).into_iter().collect();
        };
        let core = |beat: &Beat| layout.core_of(beat.group);
        beats.sort_by_key(core);
        let part =
            |beats: &[Beat]| Self(Said::Heartbeats(Heartbeats { from, to, wall_ms, beats: beats.to_vec() }));
        beats
            .chunk_by(|one, other| core(one) == core(other))
            .map(|beats| (core(&beats[0]), part(beats)))
            .collect()
    }

    /// As it travels.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        frame::encode(&self.0).into()
    }
}

/// What a frame says.
#[derive(Clone, Debug, PartialEq)]
pub enum Said {
    /// A message of Raft.
    Raft {
        group: GroupId,
        message: Message,
        /// Of a heartbeat and its answer: the round of the leader's lease.
        round: u64,
        /// Of what a leader says: every voter has the entries up to here.
        common: LogIndex,
        /// Of what a follower [answers](is_answer).
        condition: Condition,
    },
    /// Many of them in short.
    Heartbeats(Heartbeats),
    /// A node asks the oracle for timestamps.
    Ask(Ask),
    /// The oracle's answer.
    Grant(Grant),
    /// Of a snapshot, between two replicas.
    Snapshot(Transfer),
    /// Between a leader that nobody asks for anything, and its followers.
    Rest(Rest),
    /// A core is alive.
    Liveness(Liveness),
    /// From a leader to a member without a replica.
    Notice(Notice),
    /// The answer to a lasting notice.
    Receipt(Receipt),
    /// A member asks who leads a group.
    Seek(GroupId, NodeId),
    /// From a node to the leader of the catalog: a [note](crate::cluster_view::board::Note), as JSON.
    Note(NodeId, Bytes),
    /// From a replica to its leader: the rows of a hand-over are durable here, and ready to be adopted.
    Staged { group: GroupId, from: ReplicaId, job: u64 },
    /// From a replica that has reads to serve, to its leader.
    Question(Question),
    /// The leader's answer.
    Vouch(Vouch),
}

/// Who leads a group, and who has its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub group: GroupId,
    pub from: ReplicaId,
    pub term: Term,
    pub configuration: Configuration,
    /// A committed entry of this term and configuration that all replicas have, each with intact
    /// rows. It is 0 if there is none yet.
    pub kept: LogPoint,
    /// Whether it holds until another one replaces it. Otherwise it expires unless it is repeated.
    pub is_lasting: bool,
}

impl Notice {
    /// Whether it describes the state in which its leader wants to sleep.
    pub fn matches(&self, rest: &Rest) -> bool {
        (self.from, self.term, self.kept.index) == (rest.from, rest.term, rest.last)
    }
}

/// A member without a replica acknowledges a lasting [`Notice`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    pub group: GroupId,
    pub from: ReplicaId,
    pub term: Term,
    /// The index of the notice's configuration.
    pub configuration: LogIndex,
}

/// How the core of a follower fares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    /// It would rather not lead.
    pub declines: bool,
    /// Its replica cannot rebuild the state at the end of its log from its own disk.
    pub lacks_rows: bool,
    /// Requests in a second for the groups that it leads.
    pub load: u32,
    /// How long this answer waited for its disk.
    pub persist_micros: u32,
    /// Releases before 0.3 report none.
    pub handicap: Option<Handicap>,
}

/// How much a core would hinder the groups that it leads. Lower is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Handicap(u8);

impl Handicap {
    pub const NONE: Self = Self(0);
    /// Its disk is full or hangs.
    pub const DISK: Self = Self(6);

    /// That of a core that cannot reach this many members.
    pub fn of_links(unreachable: usize) -> Self {
        Self(unreachable.min(usize::from(Self::DISK.0) - 1) as u8)
    }
}

/// Whether a follower answers its leader with such a message.
pub(crate) const fn is_answer(kind: MessageType) -> bool {
    matches!(kind, MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse)
}

/// A leader asks a follower to let the group sleep; or the follower agrees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rest {
    pub group: GroupId,
    pub from: ReplicaId,
    pub to: ReplicaId,
    pub term: Term,
    /// The last entry of all replicas.
    pub last: LogIndex,
    /// What tells that the leader is alive.
    pub liveness: Liveness,
    pub agrees: bool,
}

/// A core of a node, since it was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Liveness {
    pub node: NodeId,
    pub core: CoreId,
    /// Another one after each start.
    pub life: u64,
}

/// What replicas say to each other of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    pub group: GroupId,
    pub from: ReplicaId,
    pub to: ReplicaId,
    pub snapshot: Snapshot,
    pub part: Part,
}

/// Which snapshot of its group the sender of an offer has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// It has everything up to here.
    pub point: LogPoint,
    /// What tells all other files.
    pub manifest: ManifestFile,
}

impl Snapshot {
    /// Any that has everything up to `index`.
    pub const fn reaching(index: LogIndex) -> Self {
        Self { point: LogPoint { index, term: Term(0) }, manifest: ManifestFile { number: 0, bytes: 0 } }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// It is there to be asked for. It is urgent if the receiver votes, and the group cannot commit.
    Offer { is_urgent: bool },
    /// Asks for a piece.
    Ask(Piece),
    /// The bytes of a piece.
    Bytes(Piece, Bytes),
    /// The sender is damaged, and wants one that [reaches](Snapshot::reaching) so far; to 0: none would help it.
    Want,
    /// It was copied, and does not fit its checksums.
    Spoilt,
}

/// A piece of a file, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The place of the file in the list of all.
    pub file: u32,
    pub offset: u64,
    pub bytes: u32,
}

/// A node asks for `count` timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ask {
    pub node: NodeId,
    /// The core that takes the answer.
    pub core: CoreId,
    /// Chosen by the node, and repeated in the answer.
    pub number: u64,
    pub count: u64,
}

/// `count` timestamps from `base` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub core: CoreId,
    pub number: u64,
    pub base: Timestamp,
    pub count: u64,
    /// The oracle's time, in milliseconds since 1970.
    pub time_ms: u64,
}

impl Said {
    pub fn to(&self, to: NodeId) -> Outgoing {
        Outgoing { to, urgency: self.urgency(), frame: frame::encode(self) }
    }

    fn urgency(&self) -> Urgency {
        match self {
            Self::Raft { group, message, .. } => {
                let appends = message.get_msg_type() == MessageType::MsgAppend || !message.entries.is_empty();
                if appends && *group != CLOCK_GROUP { Urgency::Append } else { Urgency::Heartbeat }
            }
            Self::Heartbeats(_)
            | Self::Ask(_)
            | Self::Grant(_)
            | Self::Rest(_)
            | Self::Liveness(_)
            | Self::Notice(_)
            | Self::Staged { .. }
            | Self::Receipt(_)
            | Self::Question(_)
            | Self::Vouch(_)
            | Self::Seek(..) => Urgency::Heartbeat,
            Self::Snapshot(Transfer { part: Part::Bytes(..), .. }) => Urgency::Bulk,
            Self::Snapshot(_) | Self::Note(..) => Urgency::Append,
        }
    }
}
