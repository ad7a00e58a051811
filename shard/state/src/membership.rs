//! Which nodes belong to the cluster, and which of them hold the replicas of each group.

pub mod configuration;
pub mod members;
pub mod placement;

use serde::{Deserialize, Serialize};

/// The nodes that vote in a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voters {
    /// Their ids, ascending.
    pub nodes: Vec<u64>,
    /// Whether an operator chose them.
    pub is_pinned: bool,
}
