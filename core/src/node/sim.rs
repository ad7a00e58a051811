//! Whole nodes and clusters on the simulated host.

mod cluster;
mod joining;
mod node;

pub use cluster::{Cluster, ClusterClient};
pub use node::{Node, NodeOptions, StartError};
