//! Divides the open file limit and `maxclients` among the gateways and their threads.

use pinion_config::Config;

/// The client connections of a thread.
pub(super) const CONNECTIONS_MAX: usize = 1024;
const LINKS_MAX: usize = 256;
/// With fewer links, the requests for one group without a quorum can take all. A gateway rather has fewer threads.
const THREAD_LINKS_MIN: usize = 16;
/// A gateway gets at least this many connections and links.
const LEAST: usize = 4;

/// What one gateway may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Quota {
    pub threads: usize,
    /// For all threads together. The peer port of S3 has as many again.
    pub connections: usize,
    /// For each thread.
    pub links: usize,
}

/// The number of ports of S3, with its peer port, and that of the other gateways.
fn ports(config: &Config) -> (usize, usize) {
    let others = config.gateways.ports.iter().filter(|(name, _)| *name != "s3").count();
    (2 * (config.gateways.ports.len() - others), others)
}

/// The threads that a gateway has if the limits allow it. The object files of a node have one owner, so S3 has one.
pub(super) fn threads_wanted(config: &Config, gateway: &str) -> usize {
    if gateway == "s3" { 1 } else { config.gateway_threads }
}

/// The descriptors that the gateways take if the limit allows it.
pub(crate) fn descriptors_wanted(config: &Config) -> usize {
    let (s3, others) = ports(config);
    (s3 + others * config.gateway_threads) * CONNECTIONS_MAX
}

impl Quota {
    /// All ports get equal shares of `descriptors`, as far as they can use them.
    /// Links count as clients, and get at most a quarter of them.
    pub fn new(config: &Config, gateway: &str, descriptors: usize) -> Self {
        let (s3, others) = ports(config);
        let s3_share = descriptors.checked_div(s3 + others).unwrap_or(usize::MAX).min(CONNECTIONS_MAX);
        let share = if gateway == "s3" { s3_share } else { (descriptors - s3 * s3_share) / others };
        let clients = config.clients.clients_max / 4 / config.gateways.ports.len().max(1);
        Self::within(threads_wanted(config, gateway), share, clients)
    }

    fn within(threads_max: usize, descriptors: usize, clients: usize) -> Self {
        let links = clients.clamp(LEAST, threads_max * LINKS_MAX);
        let threads = (links / THREAD_LINKS_MIN).clamp(1, threads_max);
        let connections = descriptors.clamp(LEAST, threads * CONNECTIONS_MAX);
        Self { threads, connections, links: links / threads }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_limits_cost_threads_before_a_thread_lacks_links() {
        let quota = |threads, connections, links| Quota { threads, connections, links };
        assert_eq!(Quota::within(8, 8192, 2500), quota(8, 8192, 256));
        assert_eq!(Quota::within(8, 300, 100), quota(6, 300, 16));
        assert_eq!(Quota::within(8, 51, 17), quota(1, 51, 17));
        assert_eq!(Quota::within(8, 8192, 0), quota(1, 1024, LEAST));
    }
}
