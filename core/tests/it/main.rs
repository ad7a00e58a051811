//! Integration tests of the core.

mod compatibility;
mod fuzz_config;
mod fuzz_resp;
mod layers;
mod nodes;
mod oracle;
mod server;
mod turn;
