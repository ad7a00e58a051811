//! Integration tests of the core.

mod compatibility;
mod fuzz_config;
mod fuzz_resp;
mod layers;
mod nodes;
mod oracle;
mod planted;
mod server;
mod turn;

/// Simulations allocate as much as servers do.
#[global_allocator]
static ALLOCATOR: pinion_runtime::allocator::Allocator = pinion_runtime::allocator::Allocator;
