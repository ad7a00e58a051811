//! Whole nodes and clusters on the simulated host.

mod cluster;
mod host;
mod joining;
mod node;
mod ranges;

pub use cluster::{Cluster, ClusterClient, Traffic};
pub use host::{ClientId, SimHost, SimTicks, World};
pub use node::{Node, NodeOptions, StartError};
