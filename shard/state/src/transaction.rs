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
//! | `session` | steps 1 and 2 |
//! | `commit` | steps 3 to 5 |
//! | `one_log` | the same with one sync, if all participants share a log |
//! | `staged` | the same with one consensus round before the reply |
//! | `peek` | reads that need no session |
//! | `round` | prepared commands, which keep the order of pipelines without locks |
//! | `recovery` | finishes the transactions of a coordinator that has failed |
//!
//! The [messages](crate::operation::transaction) are operations. `command::tx` fetches remote rows through
//! a [`Link`]. A participant keeps its records in `replicated::records`, and its locks in `group::gate`.

mod commit;
mod one_log;
pub mod peek;
mod recovery;
pub mod round;
pub(crate) mod session;
mod staged;
mod timeout;

pub use peek::{Peekable, peek};
pub use recovery::Recovery;
pub use session::{BlockOn, ROUNDS_ASIDE_MAX, Session, Terms, await_locks};
pub use timeout::postpone;

pub use crate::command::tx::{
    Abort, Answer, AppendedRows, Footprint, LentRows, Link, LocalGroups, Ranges, Request, Scope, Statistics,
};
pub use crate::encoding::key::RECORD_KEYSPACE;
pub use crate::replicated::records::{Open, RecordState, TransactionId};
use pinion_wal::GroupId;

use crate::Slot;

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
