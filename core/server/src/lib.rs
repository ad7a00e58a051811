//! The event loop of one core, and its client connections.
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

pub mod admin;
pub mod connection;
mod pubsub;
mod settings;
pub mod turn;
