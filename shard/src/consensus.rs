//! Raft for one replica: the wrapper around the `raft` crate, its log storage, the leader lease and
//! the messages between nodes.

pub mod lease;
pub mod node;
pub mod peer;
pub mod storage;
