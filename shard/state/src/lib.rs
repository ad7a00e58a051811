//! The replicated state machine of a group: its rows, its commands and their execution.
//!
//! Start with [`Apply`], which executes a log, and [`operation`], which defines commands. A state machine
//! stays on the thread of its core. The caller passes in the time and the disk.
//!
//! Each part depends only on those before it. `shard/tests/it/layers.rs` checks that.
//!
//! | part | job |
//! |---|---|
//! | `planted`, `future`, `ids`, `slot`, `now`, `limits` | basic types and constants |
//! | `membership` | the nodes of the cluster and the replicas of each group |
//! | `reply` | replies, and the changes that are reported with them |
//! | `encoding` | the bytes of keys, rows, batch headers and replies |
//! | `layout` | the identity of a node, and the core of each group |
//! | `catalog` | which group owns which slots, and the jobs that change that |
//! | `replicated` | the state of a group besides its rows |
//! | `census` | counts keys and finds those that have expired |
//! | `command` | what commands do, on local or remote rows |
//! | `batch` | packs commands into log entries |
//! | `transaction` | transactions across groups |
//! | `snapshot` | consistent snapshots of all groups, for backups |
//! | `apply` | turns committed entries into rows and replies, and serves reads |

pub mod apply;
mod batch;
pub mod catalog;
pub mod census;
mod command;
pub mod encoding;
mod future;
mod ids;
pub mod layout;
pub mod limits;
pub mod membership;
mod now;
#[cfg(all(test, debug_assertions))]
mod planted;
mod replicated;
mod reply;
mod slot;
pub mod snapshot;
pub mod transaction;

pub use apply::Prefetch;
pub use apply::key_size::KeySize;
pub use apply::read::{PendingRead, Prepared, Reading};
pub use apply::{Apply, Committed, Halt, HaltCause};
pub use batch::displaced::Displaced;
pub use batch::{Batch, BatchBuf, BatchBuilder, batches};
pub use census::{KeyCount, KeyCounts};
pub use command::execute::fields::{FieldAct, FieldOperation, FieldOverflow, field_operations};
pub use command::execute::float::{is_finite_float, is_float};
pub use command::operation;
pub use command::read::{Glob, encoding as string_encoding, glob_matches};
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
pub use encoding::row::{KeyType, ReadFailure, Row, RowError};
pub use encoding::{part, rdb};
pub use future::BoxFuture;
pub use ids::{CATALOG_GROUP, CLOCK_GROUP, ClusterId, CoreId, FIRST_DATA_GROUP, NodeId, RangeId, ReplicaId};
pub use layout::Layout;
pub use membership::configuration::{Configuration, Preference};
pub use membership::{members, placement};
pub use now::Now;
pub use replicated::{Owned, State, StateError};
pub use reply::{
    Change, Class as EventClass, Interest, Milestone, OwnedReply, Replies, Reply, ReplyError, ReplyTo, Since,
};
pub use slot::{SLOT_COUNT, Slot, crc16};
