//! Which nodes belong to the cluster, and which of them hold the replicas of each group.

pub(crate) mod configuration;
pub mod members;
pub mod placement;
