//! Whole nodes and clusters on the simulated host.

mod cluster;
mod joining;
mod node;
mod ranges;

pub use cluster::{Cluster, ClusterClient, Traffic};
pub use node::{Node, NodeOptions, StartError};
