//! The Raft groups of a core: replication, timestamps, snapshots and the scheduler.
//!
//! Start with [`Groups`], which runs all groups of a core and stays on that core's thread. The
//! cores of a node share the timestamp allocator and the [cluster view](cluster_view).
//!
//! This crate opens no socket, starts no thread, reads no clock and draws no random number. The
//! caller passes all of that in.
//!
//! The state machine is in the crate `pinion-state`. Each part below depends only on that crate and
//! on the parts before it. `tests/it/layers.rs` checks that.
//!
//! | part | job |
//! |---|---|
//! | `admission`, `key_set` | whether a group takes a round, and the keys that a request claims |
//! | `clock` | the timestamp oracle |
//! | `traffic` | samples the load by slot, and keeps its history |
//! | `scheduler` | decides which ranges split, merge and move |
//! | `consensus` | Raft, leases and messages between nodes |
//! | `cluster_view` | what the cores of a node share about the cluster |
//! | `directory` | checks and offline changes of the data directory |
//! | `group` | one replica of one group |
//! | `groups` | all groups of a core, over one log and one engine |

mod admission;
pub mod clock;
pub mod cluster_view;
pub mod consensus;
pub mod directory;
pub mod group;
mod groups;
mod key_set;
pub mod limits;
#[cfg(all(test, debug_assertions))]
mod planted;
pub mod scheduler;
pub mod traffic;

pub use admission::Admission;
pub use cluster_view::epochs::{PostedPart, PostedRound};
pub use group::copies::Copies;
pub use group::load::{Load, RangeLoad};
pub use group::replica_reads::Freshness;
pub use group::{After, Led, ReplicaHealth};
pub use groups::{Condition, DirectKey, EpochPart, Outage, Window};
pub use groups::{
    Counting, FollowerStatus, Groups, NotReset, OpenError, Options, ReplicaStatus, Setup, Stopped, Unchanged,
};
