//! The data directory: the node's identity, the assignment of groups to cores, and offline changes to both.

pub mod layout;
pub mod loss;
pub mod recovery;
pub mod rehome;
