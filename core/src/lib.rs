//! The Pinion server: one event loop per pinned core, the node that runs them, and their protocols.
//!
//! Read first: [`turn::Core`] (the parts of a core), [`host::Machine`] (how a host drives it), and
//! [`Inbox`] and [`Outbox`] (its only input and output).
//!
//! A part imports only the parts listed above it. `tests/it/layers.rs` enforces this order.
//!
//! | part | job |
//! |---|---|
//! | `protocol` | wire formats: RESP, DUMP payloads, TLS, packets between nodes |
//! | `budget` | memory budgets and reservations |
//! | [`mesh`] | queues and published snapshots between threads |
//! | [`command`], [`acl`] | the command table and its parsers; users and permissions |
//! | `observe` | metrics, latency, the slow log, logging, the admin port |
//! | [`config`] | settings from flags, the environment and the file |
//! | [`host`] | sockets, disks and clocks: io_uring, epoll, glommio and the simulator |
//! | [`cluster`] | peers, membership, the slot map |
//! | `exchange` | sends operations to group leaders and collects typed replies |
//! | `coordinator` | batches the commands that need a transaction across groups |
//! | `script` | Lua scripts and functions, as jobs of the coordinator |
//! | `connection` | client input, reply order, backpressure, timeouts |
//! | `pubsub` | delivers messages, keyspace events and invalidations across cores and nodes |
//! | `command::admin` | handlers of INFO, CLIENT, ACL, CLUSTER and the like |
//! | [`turn`] | the phases of the event loop |
//! | [`node`] | starts, reloads and stops a server |
//!
//! The state of a core stays on its thread. Cores share only the mesh, the memory budgets, the
//! timestamp allocator and published snapshots.

pub mod acl;
mod budget;
pub mod cluster;
pub mod command;
pub mod config;
mod connection;
mod coordinator;
mod exchange;
pub mod host;
pub mod mesh;
pub mod node;
mod observe;
pub mod planted;
mod protocol;
mod pubsub;
mod script;
mod settings;
pub mod turn;

pub use budget::{ledger, usage};
pub use cluster::{peers, route};
pub use command::admin::{info, memory};
pub use connection::{clients, conn};
pub use exchange::message;
pub use host::address::Address;
pub use host::ids::ConnId;
pub use host::inbox::{Chunk, Event, Inbox, ReceiveEnd};
pub use host::outbox::{Action, Exit, Outbox};
pub use host::pin;
pub use mesh::{chore, publish};
pub use node::signal;
pub use observe::{logging, metrics, series, slow, spikes, spread, stages, stalls, storage, tally, vitals};
pub use pinion_shard::CoreId;
pub use protocol::{dump, resp};

/// The admin port: metrics, liveness and readiness over HTTP.
pub mod admin {
    pub use crate::observe::admin::*;
    pub use crate::turn::reporter::Reporter;
}
