//! What a core knows about the cluster: its peers, the members and the location of each slot.

pub mod owner;
pub mod peers;
pub mod route;
mod topology;

pub use topology::*;
