//! Turns the host names on which a node listens into addresses of this machine, once, at the start.

use std::io;
use std::net::{IpAddr, UdpSocket};

use pinion_config::{Bind, BindName, Config, ConfigError};
use pinion_metrics::logging::NODE;
use pinion_protocol::endpoint::HostName;
use tracing::{info, warn};

use super::NodeError;
use super::bootstrap::{BootstrapError, ROUNDS_TOLD, wait};

/// While the node waits for its own name, it looks the name up once in so many rounds of [`wait`].
const ROUNDS_PER_LOOKUP: usize = 5;

type Lookup<'a> = &'a dyn Fn(&HostName) -> io::Result<Vec<IpAddr>>;

/// Returns `config` with the addresses of the names in `node` and `bind`.
///
/// Waits until the name in `node` resolves to this machine, or until `stop` returns true. An
/// orchestrator publishes the name of a container only after it has started.
///
/// # Errors
/// When a name in `bind` has no address here, or exposes a server without a password.
pub fn resolve(
    config: &Config,
    lookup: Lookup<'_>,
    stop: &mut dyn FnMut() -> bool,
) -> Result<Config, NodeError> {
    let mut config = config.clone();
    if let Some(nodes) = &mut config.nodes
        && let Some(name) = &nodes.own_name
    {
        // One address is enough, because the other nodes try all of them.
        let ip = await_own(name, lookup, stop)?;
        if ip.is_loopback() && !name.is_localhost() {
            warn!(target: NODE, "{name} resolves only to the loopback address {ip} here, so nodes on other \
             machines cannot connect. Remove that entry from /etc/hosts, or give it the machine's address");
        }
        nodes.own.set_ip(ip);
    }
    for BindName { name, optional } in &config.bind_names {
        let addresses = match local_addresses(name, lookup) {
            Ok(addresses) => addresses,
            Err(why) if *optional => {
                info!(target: NODE, "--bind: skipping {name}: {why}");
                continue;
            }
            Err(why) => {
                return Err(NodeError::Start(format!(
                    "--bind: cannot listen on {name}: {why}. Give a name or an address of this machine"
                )));
            }
        };
        for address in addresses {
            let covers = |bind: &Bind| {
                bind.address == address
                    || (bind.address.is_unspecified() && bind.address.is_ipv4() == address.is_ipv4())
            };
            if !config.binds.iter().any(covers) {
                config.binds.push(Bind { address, optional: *optional });
            }
        }
    }
    if config.binds.is_empty() {
        return Err(NodeError::Start(
            "--bind: this machine has none of these names. Add an address".to_owned(),
        ));
    }
    let is_open = config.protected && config.password.is_none() && config.acl_file.is_none();
    match config.beyond_loopback().filter(|_| is_open && !config.bind_names.is_empty()) {
        Some(bind) => Err(NodeError::Exposed(ConfigError::Exposed { bind })),
        None => Ok(config),
    }
}

fn await_own(
    name: &HostName,
    lookup: Lookup<'_>,
    stop: &mut dyn FnMut() -> bool,
) -> Result<IpAddr, NodeError> {
    for round in 0.. {
        if round % ROUNDS_PER_LOOKUP == 0 {
            match local_addresses(name, lookup) {
                Ok(addresses) => {
                    return Ok(*addresses.iter().find(|ip| !ip.is_loopback()).unwrap_or(&addresses[0]));
                }
                Err(why) if round % ROUNDS_TOLD == 0 => {
                    warn!(target: NODE, "--node: waiting until {name} resolves to this machine: {why}");
                }
                Err(_) => {}
            }
        }
        if stop() {
            return Err(BootstrapError::Stopped.into());
        }
        wait()?;
    }
    unreachable!("rounds never end")
}

/// The addresses of `name` that this machine has, at least one.
fn local_addresses(name: &HostName, lookup: Lookup<'_>) -> Result<Vec<IpAddr>, String> {
    let found = lookup(name).map_err(|cause| cause.to_string())?;
    let local: Vec<IpAddr> = found.iter().copied().filter(|&ip| UdpSocket::bind((ip, 0)).is_ok()).collect();
    if local.is_empty() {
        Err(format!("it resolves to {found:?}, which this machine does not have"))
    } else {
        Ok(local)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;

    use pinion_config::{Given, Hardware};

    use super::*;

    /// Reserved for documentation: no machine has it.
    const ELSEWHERE: [u8; 4] = [203, 0, 113, 1];

    fn config(flags: &[(&str, &str)]) -> Config {
        let flags = flags.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let read = |_: &std::path::Path| unreachable!("no file is named");
        let hardware = Hardware { cpus: vec![0], memory_bytes: 8 << 30 };
        Given::collect(&flags, &BTreeMap::new(), &read).unwrap().resolve(&hardware, &read).unwrap()
    }

    fn lookup(name: &HostName) -> io::Result<Vec<IpAddr>> {
        match name.as_str() {
            "here" => Ok(vec![[127, 0, 0, 1].into(), ELSEWHERE.into(), [127, 0, 0, 2].into()]),
            "everywhere" => Ok(vec![[0; 4].into()]),
            "elsewhere" => Ok(vec![ELSEWHERE.into()]),
            _ => Err(io::Error::other("unknown name")),
        }
    }

    #[test]
    fn a_name_in_bind_stands_for_its_local_addresses() {
        let bound = |bind| match resolve(&config(&[("bind", bind)]), &lookup, &mut || false) {
            Ok(config) => config.binds.iter().map(Bind::to_string).collect::<Vec<_>>().join(" "),
            Err(error) => error.to_string(),
        };
        assert_eq!(bound("127.0.0.2 here -elsewhere -unknown"), "127.0.0.2 127.0.0.1");
        for (bind, why) in [
            ("here unknown", "cannot listen on unknown: unknown name"),
            ("elsewhere", "203.0.113.1"),
            ("-unknown", "none of these names"),
            ("everywhere", "without a password"),
        ] {
            assert!(bound(bind).contains(why), "{bind}: {}", bound(bind));
        }
    }

    #[test]
    fn a_node_waits_until_its_own_name_resolves() {
        let config =
            config(&[("nodes", "here:7400 b:7400"), ("node", "here:7400"), ("nodes-exposed", "yes")]);
        let asked = Cell::new(0);
        let late = |name: &HostName| match asked.replace(asked.get() + 1) {
            0 => Err(io::Error::other("not yet")),
            _ => lookup(name),
        };
        let nodes = resolve(&config, &late, &mut || false).unwrap().nodes.unwrap();
        assert_eq!((nodes.own.to_string(), asked.get()), ("127.0.0.1:7400".to_owned(), 2));
        asked.set(0);
        let stopped = resolve(&config, &late, &mut || true);
        assert!(matches!(stopped, Err(NodeError::Bootstrap(BootstrapError::Stopped))));
    }
}
