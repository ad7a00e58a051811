//! Runs the Raft groups of nodes on simulated disks and networks. The server does not link this crate.
//!
//! [`cluster`] injects faults into several nodes and checks Raft's invariants. [`crash`] crashes one
//! node at every disk operation. A simulation stays on one thread.

pub mod cluster;
pub mod crash;
