//! The data directory: the node's identity, the assignment of groups to cores, and offline changes to both.

pub(crate) mod keys;
pub mod layout;
pub mod loss;
pub mod recovery;
pub mod rehome;
