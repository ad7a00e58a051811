//! Raft groups and their state machine.
//!
//! This crate opens no socket, starts no thread, reads no clock and draws no random number. The caller passes all of that in.
//! Start with [`Groups`], which runs all groups of a core, and [`operation`], which defines commands.
//!
//! | part | job |
//! |---|---|
//! | `encoding` | the bytes of keys, rows, batches and replies |
//! | `command` | what commands do |
//! | `apply` | turns committed entries into rows and replies |
//! | `census` | counts keys and finds those that have expired |
//! | `consensus` | Raft, leases and messages between nodes |
//! | `membership` | the nodes of the cluster and the replicas of each group |
//! | `catalog` | which group owns which slots, and the jobs that change that |
//! | `clock` | the timestamp oracle |
//! | `group` | one replica of one group |
//! | `groups` | all groups of a core, over one log and one engine |
//! | `scheduler` | decides which ranges split, merge and move |
//! | `transaction` | transactions across groups |
//! | `snapshot` | consistent snapshots of all groups, for backups |
//! | `traffic` | samples the load by slot, and keeps its history |
//! | `directory` | the data directory |
//! | `simulation` | test harnesses |

pub mod apply;
mod batch;
pub mod catalog;
mod census;
pub mod clock;
mod command;
mod consensus;
mod directory;
mod encoding;
mod group;
mod groups;
mod ids;
pub mod layout;
pub mod limits;
mod membership;
mod now;
pub mod planted;
mod register;
mod replicated;
mod reply;
pub mod scheduler;
#[cfg(feature = "harness")]
mod simulation;
mod slot;
pub mod snapshot;
pub mod traffic;
pub mod transaction;

/// The members of a cluster, and what the cores of a node share about them.
pub mod members {
    pub use crate::membership::members::{Level, Members};
    pub use crate::register::Register;
}

/// Reads at a timestamp.
pub mod read {
    pub use crate::apply::read::{PendingRead, Prepared};
    pub use crate::command::read::{encoding, glob_matches};
    pub use crate::encoding::row::ReadFailure;
}

pub use command::operation;
pub use consensus::{lease, node, peer, storage};
pub use directory::{loss, recovery, rehome};
pub use encoding::{part, rdb};
pub use membership::placement;
#[cfg(feature = "harness")]
pub use simulation::{cluster, crash};

pub use apply::read::{PendingRead, Prepared};
pub use apply::{Apply, Committed, Halt, HaltCause};
pub use batch::displaced::Displaced;
pub use batch::{Batch, BatchBuf, BatchBuilder, batches};
pub use census::{KeyCount, KeyCounts};
pub use command::execute::fields::{FieldAct, FieldOperation, FieldOverflow, field_operations};
pub use command::execute::float::{is_finite_float, is_float};
pub use command::read::{encoding, glob_matches};
pub use command::tx::Lanes;
pub use command::{
    BitOp, Command, Control, Expire, ExpireWhen, LcsAnswer, ObjectField, Read, SetWhen, TypeFilter,
};
pub use encoding::Malformed;
pub use encoding::archive::{List, ListIter};
pub use encoding::digest::Digest;
pub use encoding::header::{BatchError, HEADER_BYTES, Header, Kind, MAGIC, Origin, Stamp};
pub use encoding::identity::{Identity, Role};
pub use encoding::key::{
    ALL_DATABASES, Key, Keyspace, REDIS_KEYSPACE, RowKey, RowKind, RowParts, SYSTEM_DATABASE,
    SYSTEM_KEYSPACE, ScanPosition, decode_element, decode_row, position_of,
};
pub use encoding::row::{ReadFailure, Row, RowError, ValueType};
pub use group::copies::Copies;
pub use group::load::{Load, RangeLoad};
pub use group::replica_reads::Freshness;
pub use group::{After, Led, Standing};
pub use groups::{
    Counting, FollowerStatus, Groups, NotReset, OpenError, Options, ReplicaStatus, Setup, Stopped, Unchanged,
};
pub use ids::{
    CATALOG_GROUP, CLOCK_GROUP, ClusterId, CoreId, FIRST_DATA_GROUP, GroupId, LogIndex, NodeId, RangeId,
    ReplicaId, Term, Timestamp,
};
pub use layout::Layout;
pub use membership::configuration::{Configuration, Preference};
pub use now::Now;
pub use replicated::{Owned, State, StateError};
pub use reply::{
    Change, Class as EventClass, Interest, Milestone, OwnedReply, Replies, Reply, ReplyError, ReplyTo,
};
pub use slot::{SLOT_COUNT, Slot, crc16};
