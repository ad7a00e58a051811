//! Runs whole nodes and clusters on the simulated host. The server does not link this crate.
//!
//! Start with [`Node`] and [`Cluster`]. They run the real event loop in one thread, on virtual time.

mod cluster;
mod host;
mod joining;
mod node;
mod ranges;

pub use cluster::{Cluster, ClusterClient, Traffic};
pub use host::{ClientId, SimHost, SimTicks, World};
pub use node::{Node, NodeOptions, StartError};
