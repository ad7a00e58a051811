//! Divides the open file limit and `maxclients` among the threads of the gateways.

use pinion_host::config::Config;

/// The client connections of a thread. More wait to be accepted.
const CONNECTIONS_MAX: usize = 1024;
const LINKS_MAX: usize = 256;
/// A thread gets at least this many of each.
const LEAST: usize = 4;

/// What each thread may have open.
#[derive(Clone, Copy)]
pub(super) struct Quota {
    pub connections: usize,
    pub links: usize,
}

/// The threads of one gateway. The object files of a node have one owner, so S3 has one thread.
pub(super) fn threads_of(config: &Config, gateway: &str) -> usize {
    if gateway == "s3" { 1 } else { config.gateway_threads() }
}

/// The number of quotas. S3 has a second one for its peer port.
fn count(config: &Config) -> usize {
    let quotas = |name| if name == "s3" { 2 } else { threads_of(config, name) };
    config.gateways.ports.iter().map(|&(name, _)| quotas(name)).sum()
}

/// The descriptors that the gateways take if the limit allows it.
pub(crate) fn descriptors_wanted(config: &Config) -> usize {
    count(config) * (CONNECTIONS_MAX + LINKS_MAX)
}

impl Quota {
    /// Links count as clients too, and get at most a quarter of them.
    pub fn new(config: &Config, descriptors: usize) -> Self {
        let Some(share) = descriptors.checked_div(count(config)) else {
            return Self { connections: CONNECTIONS_MAX, links: LINKS_MAX };
        };
        let links = (share / 5).min(config.clients.clients_max / 4 / count(config)).clamp(LEAST, LINKS_MAX);
        Self { connections: share.saturating_sub(links).clamp(LEAST, CONNECTIONS_MAX), links }
    }
}
