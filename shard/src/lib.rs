//! Raft groups and their state machine.
//!
//! This crate opens no socket, starts no thread, reads no clock and draws no random number. The caller passes all of that in.
//! Start with [`Groups`], which runs all groups of a core, and [`operation`], which defines commands.
//!
//! The state machine is in the internal crate `pinion-state`. Each part below depends only on that crate and
//! on the parts before it. `tests/it/layers.rs` checks that.
//!
//! | part | job |
//! |---|---|
//! | `clock` | the timestamp oracle |
//! | `traffic` | samples the load by slot, and keeps its history |
//! | `scheduler` | decides which ranges split, merge and move |
//! | `consensus` | Raft, leases and messages between nodes |
//! | `register` | what the cores of a node share about the cluster |
//! | `directory` | checks and offline changes of the data directory |
//! | `group` | one replica of one group |
//! | `groups` | all groups of a core, over one log and one engine |
//! | `simulation` | test harnesses |

pub mod clock;
mod consensus;
mod directory;
mod group;
mod groups;
pub mod limits;
pub mod planted;
mod register;
pub mod scheduler;
#[cfg(feature = "harness")]
mod simulation;
pub mod traffic;

/// The pipeline that turns committed entries into rows and replies.
pub mod apply {
    pub(crate) use pinion_state::apply::*;
    pub use pinion_state::apply::{
        Apply, Change, Committed, Halt, HaltCause, Interest, Lanes, Metrics, Owned, State, StateError,
    };
}

/// The users and access keys that a cluster shares. This is no stable API.
#[doc(hidden)]
pub mod accounts {
    pub use crate::register::accounts::{Import, SharedAccounts};
    pub use pinion_state::catalog::accounts::*;
}

/// Which group owns which slots, and the jobs that change that.
pub mod catalog {
    pub(crate) use pinion_state::catalog::*;
    pub use pinion_state::catalog::{
        Catalog, FIRST_EPOCH, GroupRecord, HandOver, Job, NodeRecord, Phase, Refusal, Request, Voters,
    };
}

/// The identity of a node and the core of each group, as the file `NODE` stores them.
pub mod layout {
    pub(crate) use pinion_state::layout::*;
    pub use pinion_state::layout::{
        DATA_GROUPS_PER_CORE, FEATURE_LEVEL, FILE, FIRST_INCARNATION, FormatError, Founding, GroupSpec, Home,
        Homes, Layout, LayoutError, Wanted, load, open, store,
    };
}

/// The members of a cluster, and what the cores of a node share about them.
pub mod members {
    pub use crate::register::Register;
    pub use pinion_state::members::{Level, Members};
}

/// Reads at a timestamp.
pub mod read {
    pub use pinion_state::{PendingRead, Prepared, ReadFailure, glob_matches, string_encoding as encoding};
}

pub use consensus::{lease, node, peer, storage};
pub use directory::{loss, recovery, rehome};
#[doc(hidden)]
pub use pinion_state::KeyType;
pub use pinion_state::encoding::released::Row;
use pinion_state::{BoxFuture, census, encoding, membership};
pub use pinion_state::{operation, part, placement, rdb, snapshot, transaction};
#[cfg(feature = "harness")]
pub use simulation::{cluster, crash};

pub use group::copies::Copies;
pub use group::load::{Load, RangeLoad};
pub use group::replica_reads::Freshness;
pub use group::{After, Led, Standing};
#[doc(hidden)]
pub use groups::{Condition, Outage};
pub use groups::{
    Counting, FollowerStatus, Groups, NotReset, OpenError, Options, ReplicaStatus, Setup, Stopped, Unchanged,
};
pub use pinion_state::{
    ALL_DATABASES, Apply, Batch, BatchBuf, BatchBuilder, BatchError, BitOp, CATALOG_GROUP, CLOCK_GROUP,
    Change, ClusterId, Command, Committed, Configuration, Control, CoreId, Digest, Displaced, EventClass,
    Expire, ExpireWhen, FIRST_DATA_GROUP, FieldAct, FieldOperation, FieldOverflow, Glob, GroupId,
    HEADER_BYTES, Halt, HaltCause, Header, Identity, Interest, Key, KeyCount, KeyCounts, Keyspace, Kind,
    Lanes, Layout, LcsAnswer, List, ListIter, LogIndex, MAGIC, Malformed, Milestone, NodeId, Now,
    ObjectField, Origin, Owned, OwnedReply, PendingRead, Preference, Prepared, REDIS_KEYSPACE, RangeId, Read,
    ReadFailure, ReplicaId, Replies, Reply, ReplyError, ReplyTo, Role, RowError, RowKey, RowKind, RowParts,
    SLOT_COUNT, SYSTEM_DATABASE, SYSTEM_KEYSPACE, ScanPosition, SetWhen, Slot, Stamp, State, StateError,
    Term, Timestamp, TypeFilter, ValueType, batches, crc16, decode_element, decode_row, field_operations,
    glob_matches, is_finite_float, is_float, position_of, string_encoding as encoding,
};
