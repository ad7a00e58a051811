//! Deterministic test harnesses that run groups on simulated disks and networks.

pub mod cluster;
pub mod crash;
