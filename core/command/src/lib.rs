//! Parses requests into actions, and encodes typed replies in the client's protocol.
//!
//! Start with [`resolve`], [`Action`] and [`Spec`]. The crate starts no thread and does no I/O.
//! Each core calls it on its own thread.
//!
//! ```text
//! Request -> resolve: lookup -> arity -> authentication -> permission -> parser of the command -> Action
//!            Action::Write, Read, Keyed, Judge, Scan, DbSize, …   to the owners of the keys; replies through `encode`
//!            Action::Operation                                    likewise; the owner's reply is final
//!            Action::Transaction                                  by the connection, which queues commands until EXEC
//!            Action::Local                                        answered at once by `answer`
//!            Action::Acl                                          from the users and their log
//!            Action::Report                                       from the answers of all cores
//!            Action::Clients                                      by all cores that have clients
//!            Action::BlockingJob                                  on another thread, which may use files
//! ```
//!
//! [`TABLE`] is the only list of commands. Replies and errors are those of Redis, except for the differences
//! that `docs/reference/redis-compatibility.md` lists.

pub mod acl;
mod action;
mod blocking;
mod class;
mod client_condition;
pub mod encode;
mod error;
mod family;
mod label;
mod later;
mod local;
pub mod lookup;
mod movable;
mod parse;
mod reads;
mod snapshot;
mod span;
mod table;
mod tracking;
pub mod transaction;
mod usage;
mod verdict;

pub use action::{
    AclAsk, Action, ClientAsk, ClusterAsk, Grid, Keyed, KeyedKind, LatencyAsk, Local, PubSubAsk, Report,
    TransactionAsk,
};
pub use blocking::{Awaited, Blocking};
pub use class::Class;
pub use client_condition::ClientCondition;
pub use encode::encode;
pub use error::{CommandError, text};
pub use family::{
    BetweenDatabases, BitField, Callee, Databases, MODULES, NO_SCRIPT, Restore, ScriptAsk, answer_module,
    scan_pattern, sort_in_script,
};
pub use label::{FAMILIES, Label, latency_families};
pub use later::LATER;
pub use local::{Client, Done, REDIS_VERSION, Replies, Server, acl_help, answer, cluster_help, debug_help};
pub use lookup::{CommandId, lookup};
pub use movable::{Begin, Extent, KeySpec, KeyUse, Movable, counted_keys};
pub use parse::{find, resolve};
pub use reads::{ReadMode, ReadsAsk};
pub use snapshot::SnapshotAsk;
pub use span::Span;
pub use table::{COUNT, Keys, Kind, Spec, TABLE};
pub use tracking::{Tracking, redirect_of};
pub use usage::{key_uses, used_flags};
pub use verdict::{Absent, Verdict};
