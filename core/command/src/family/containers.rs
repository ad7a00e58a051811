//! The subcommands of container commands, such as ACL, CLIENT and CONFIG.

mod acl;
mod client;
mod cluster;
mod command;
mod config;
mod latency;
mod memory;
mod object;
mod pinion;
mod slowlog;

pub(super) use acl::ACL;
pub(super) use client::CLIENT;
pub(super) use cluster::CLUSTER;
pub(super) use command::COMMAND;
pub(super) use config::CONFIG;
pub(super) use latency::LATENCY;
pub(super) use memory::MEMORY;
pub(super) use object::OBJECT;
pub(super) use pinion::PINION;
pub(super) use slowlog::SLOWLOG;
