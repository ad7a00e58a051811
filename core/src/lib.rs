//! A pinned core, the node made of cores, client and peer protocols.
//!
//! Read first: [`host::Machine`] (a core is a state machine with a turn), [`Inbox`] and [`Outbox`] (all it sees and all it
//! wants done), and the hosts that drive it.
//!
//! Everything of a core stays on its thread. What cores share, and nothing else: the [`mesh`], budgets that are leased in
//! chunks, the clock's word and published snapshots.

pub mod acl;
mod budget;
pub mod cluster;
pub mod command;
pub mod config;
mod connection;
mod exchange;
pub mod host;
pub mod mesh;
pub mod node;
mod observe;
pub mod planted;
mod protocol;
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
