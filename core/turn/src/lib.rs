//! The event loop of one core, and its client connections.
//!
//! This crate is internal, and has no stable API. Use `pinion-core`, which re-exports the public items.
//!
//! Start with [`turn::Core`]. The state of a core stays on its thread.
//!
//! Each part depends only on those before it. `core/tests/it/layers.rs` checks that.
//!
//! | part | job |
//! |---|---|
//! | `connection` | client input, reply order, backpressure, timeouts |
//! | `pubsub` | delivers messages, keyspace events and invalidations across cores and nodes |
//! | `settings` | the settings of a core that are fixed at start-up |
//! | `admin` | handlers of INFO, CLIENT, ACL, CLUSTER and the like |
//! | [`turn`] | the phases of the event loop |
//! | [`sim`] | the simulated host, and nodes and clusters on it |

mod admin;
mod connection;
mod pubsub;
mod settings;
pub mod sim;
pub mod turn;

pub use admin::{info, memory, replicas, slowness};
pub use connection::{clients, conn, gathering, portion, router};
