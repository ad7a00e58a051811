//! Tests of the house itself, and of the tools.
#![expect(clippy::disallowed_methods, reason = "these tests start real programs")]

mod backends;
mod backup;
mod build;
mod built;
mod ci;
mod cluster;
mod compat;
mod discard;
mod disk_reserve;
mod encryption;
mod grafana;
mod health;
mod house;
mod latency;
mod listen_sockets;
mod manual;
mod migrate;
mod objects;
mod oracle;
mod packaging;
mod promises;
mod ranges;
mod recover;
mod simulator;
mod storm;
mod torture;
mod tree;
mod upkeep;

/// Simulations allocate as much as servers do.
#[global_allocator]
static ALLOCATOR: pinion_runtime::allocator::Allocator = pinion_runtime::allocator::Allocator;
