//! The part of the setting `memory` that the gateways get.

use pinion_config::Config;
use pinion_gateway::pool::Pool;

use super::quota::{CONNECTIONS_MAX, threads_wanted};

/// The largest requests need this much, even if no other runs.
const REQUEST_BYTES_MIN: u64 = 32 << 20;
const REQUEST_BYTES_MAX: u64 = 256 << 20;
/// The free space in the partly used pages of a busy thread's heaps. A trim cannot return it.
const HEAP_BYTES_PER_THREAD: u64 = 8 << 20;

/// The budgets of all gateways of a node.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    /// Requests, the data that they read, and unsent responses. The pool may be larger.
    request_bytes: u64,
    /// The buffers of client connections.
    pub connection_bytes: u64,
    /// The chunks of S3 objects.
    pub transfer_bytes: u64,
}

/// What a busy connection holds outside the other budgets. These sizes are estimates, and not bounds.
pub(super) fn bytes_per_connection(config: &Config, gateway: &str) -> u64 {
    let plain = match gateway {
        // HTTP/2 keeps the queues that 128 concurrent calls have needed.
        "grpc" => 384 << 10,
        "s3" => 64 << 10,
        _ => 96 << 10,
    };
    if config.gateways.has_tls { plain + (32 << 10) } else { plain }
}

impl Budget {
    pub fn new(config: &Config) -> Self {
        let wanted = |(name, _): &(&str, u16)| {
            (threads_wanted(config, name) * CONNECTIONS_MAX) as u64 * bytes_per_connection(config, name)
        };
        let eighth = config.memory_bytes / 8;
        Self {
            request_bytes: eighth.min(REQUEST_BYTES_MAX),
            connection_bytes: eighth.min(config.gateways.ports.iter().map(wanted).sum()),
            transfer_bytes: eighth.min(REQUEST_BYTES_MAX) / 2,
        }
    }

    pub fn request_pool(self) -> Pool {
        Pool::at_least(self.request_bytes as usize, REQUEST_BYTES_MIN as usize)
    }
}

/// What the cores leave to the gateways.
pub(crate) fn memory_bytes(config: &Config) -> u64 {
    let Budget { request_bytes, connection_bytes, transfer_bytes } = Budget::new(config);
    let threads: usize = config.gateways.ports.iter().map(|(name, _)| threads_wanted(config, name)).sum();
    if threads == 0 {
        return 0;
    }
    let heap_bytes = (threads as u64 * HEAP_BYTES_PER_THREAD).min(config.memory_bytes / 16);
    // Admitted transfers hold up to twice their pool beside their connections.
    let has_s3 = config.gateways.ports.iter().any(|(name, _)| *name == "s3");
    let transfer_bytes = if has_s3 { 2 * transfer_bytes } else { 0 };
    request_bytes.max(REQUEST_BYTES_MIN) + connection_bytes + transfer_bytes + heap_bytes
}
