//! Transactions across groups: lock, run, commit.
//!
//! The *coordinator* is the core of the client. The *participants* are the leaders of the groups
//! that own the keys. One participant, the *primary*, logs the decision. The others are *secondaries*.
//!
//! 1. A [`Session`] locks keys in the memory of the participants.
//! 2. It runs operations on rows that it fetches from them, and collects the writes.
//! 3. Each secondary logs a `Prepare` with its share of the writes. Its locks are now replicated.
//! 4. The primary logs a `Commit` with its own share. That entry decides the transaction.
//! 5. Each secondary logs a `Resolve`, which applies its share and ends its locks.
//!
//! | module | job |
//! |---|---|
//! | `link` | passes requests and replies between the coordinator's tasks and their core |
//! | `footprint` | a set of keys, by group |
//! | `commit` | steps 3 to 5 |
//! | `recovery` | finishes the transactions of a coordinator that has failed |
//! | `records` | what a group's replicated state holds |
//!
//! The [messages](crate::operation::transaction) are operations. The participant's locks are in
//! `group::gate`, and the session is in `command::tx::session`.

pub(crate) mod commit;
mod footprint;
mod link;
pub(crate) mod records;
mod recovery;

pub use footprint::Footprint;
pub use link::{Answer, Link, Ranges, Request, Statistics};
pub use records::{Open, Standing};
pub use recovery::Recovery;

pub use crate::command::tx::session::{Session, Terms};
use crate::{GroupId, Keyspace, ReplyError, Slot};

/// Names one attempt at a transaction. It holds three big-endian `u64`: the coordinator's node, a
/// number for its core and start, and a counter.
pub type TransactionId = [u8; 24];

/// The keyspace of a batch that holds one record of a transaction. It has no rows.
pub const RECORD_KEYSPACE: Keyspace = Keyspace { kind: 0x7f, id: 0 };

/// The locks of one transaction in one group, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockStatus {
    /// The group.
    pub group: GroupId,
    /// The transaction.
    pub id: TransactionId,
    /// `waiting`, `running`, `committing` or `prepared`.
    pub state: &'static str,
    /// The slots of the locked keys, one for each key. `None` if the whole group is locked.
    pub slots: Option<Vec<Slot>>,
    /// The group that decides, once the transaction is prepared.
    pub primary: Option<GroupId>,
    /// For how many milliseconds this leader has known the locks.
    pub age_ms: u64,
}

/// Why a session cannot go on with a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Abort {
    /// The job needs a key of this group that it did not declare. Run it again with that key.
    Conflict(GroupId),
    /// The job needs more memory than a shared session has. Run it again alone.
    NeedsRoom,
    /// The job flushes or swaps databases. Run it again alone, with all groups.
    Flushes,
    /// The job fails with this error, and has no effect.
    Refused(ReplyError),
    /// A participant has failed. No job of the session has an effect.
    Unavailable(GroupId, ReplyError),
    /// The session may have committed.
    Unknown,
}
