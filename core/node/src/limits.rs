//! Divides the open file limit among client connections, the gateways and the server's own files.

use pinion_config::Config;
use pinion_metrics::logging::NODE;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

use super::NodeError;
use super::gateway::descriptors_wanted;

/// Descriptors reserved for logs, tables, rings and peers. A low limit reserves half of itself.
const OTHER_DESCRIPTORS: u64 = 1024;
/// The server does not start with a lower open file limit.
pub const OPEN_FILES_MIN: u64 = 128;

/// Raises the open file limit to the hard limit, because every table keeps a file open. Returns how many
/// connections fit, which may be fewer than `clients`.
///
/// # Errors
/// When the limit is below [`OPEN_FILES_MIN`].
pub fn make_room_for(clients: usize) -> Result<usize, NodeError> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let limit = if raised.is_ok() { maximum } else { current }.unwrap_or(u64::MAX);
    if limit < OPEN_FILES_MIN {
        return Err(NodeError::Descriptors { limit, clients, needed: descriptors_for(clients) });
    }
    Ok(clients_within(limit))
}

fn clients_within(limit: u64) -> usize {
    usize::try_from(limit - OTHER_DESCRIPTORS.min(limit / 2)).unwrap_or(usize::MAX)
}

const fn descriptors_for(clients: usize) -> u64 {
    clients as u64 + OTHER_DESCRIPTORS
}

/// The part of the `possible` connections that the gateways get: at most half.
pub(super) fn fit_gateways(config: &Config, possible: usize) -> usize {
    let wanted = descriptors_wanted(config);
    if wanted > possible / 2 {
        let needed = descriptors_for(2 * wanted);
        warn!(
            target: NODE,
            "the gateways take fewer connections to fit the open file limit. Raise the hard limit to {needed} or more"
        );
    }
    wanted.min(possible / 2)
}

/// Lowers `maxclients` to `possible` with a warning, as Redis does.
pub(super) fn fit_clients(mut config: Config, possible: usize) -> Config {
    let wanted = config.clients.clients_max;
    if wanted > possible {
        let needed = descriptors_for(wanted + descriptors_wanted(&config));
        warn!(
            target: NODE,
            "maxclients is lowered from {wanted} to {possible} to fit the open file limit. Raise the hard \
             limit to {needed} or more: LimitNOFILE in a systemd unit, --ulimit nofile in Docker, or \
             `ulimit -n` as root"
        );
        config.clients.clients_max = possible;
        for (_, value) in config.shown.iter_mut().filter(|(name, _)| *name == "maxclients") {
            *value = possible.to_string();
        }
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_is_raised_and_divided() {
        let possible = make_room_for(usize::MAX / 2).expect("too many clients are no error");
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        assert_eq!(current, maximum, "tables need more than connections do");
        assert_eq!(possible, clients_within(maximum.unwrap_or(u64::MAX)));
        assert_eq!([128, 1024, 2048, 4096, 11_024].map(clients_within), [64, 512, 1024, 3072, 10_000]);
    }
}
