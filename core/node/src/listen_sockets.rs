//! The listening sockets of all cores. The node binds them before it changes anything else.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use pinion_config::{Bind, Config};
use pinion_runtime::linux::{
    ListenError, ListenSocket, ListenSockets, Placing, SocketFile, Way, bind, bind_file, listen,
};

use super::NodeError;

/// With `port 0` and several addresses, so many free ports are tried until one is free on all of them.
const FREE_PORT_TRIES: u32 = 16;

/// Other nodes that wait to be accepted by a core, at most.
const NODES_WAITING_MAX: u32 = 64;

/// The listening sockets of a node.
#[derive(Default)]
pub struct NodeListeners {
    /// The bound sockets of each core.
    pub listen_sockets: Vec<ListenSockets>,
    /// What clients of any core connect to, for people; at least one.
    pub names: Vec<String>,
    /// The port that they are told; 0: there is none.
    pub port: u16,
    /// The ports that lead to one core each; empty: there are none.
    pub core_ports: Vec<u16>,
    /// To be kept as long as the server runs.
    pub socket_file: Option<SocketFile>,
}

impl NodeListeners {
    /// Binds all that the configuration names.
    ///
    /// # Errors
    /// When one of them cannot be had that may not be missing.
    pub fn open(config: &Config) -> Result<Self, NodeError> {
        let cores = config.cpus.len();
        let mut node_listeners =
            Self { listen_sockets: (0..cores).map(|_| Vec::new()).collect(), ..Self::default() };
        let plain = config.has_plain_port().then_some((config.port, Way::Plain));
        let secure = config.tls_port.map(|port| (port, Way::Tls));
        for (port, way) in plain.into_iter().chain(secure) {
            node_listeners.listen_on_port(&config.binds, port, way)?;
        }
        if let Some(first) = config.core_ports {
            // Who wants no plain bytes on the network gets none.
            let way = if plain.is_some() { Way::Plain } else { Way::Tls };
            for (core, place) in (0..cores).zip(0..) {
                let port = if first == 0 { 0 } else { first + place };
                let bound = bind_all(&config.binds, port, 1)?;
                node_listeners.core_ports.extend(bound.first().map(|(_, address)| address.port()));
                let listen_sockets = bound.into_iter().flat_map(|(sockets, _)| sockets);
                node_listeners.listen_sockets[core].extend(listen_sockets.map(|socket| ListenSocket {
                    socket,
                    placing: Placing::Here,
                    way,
                }));
            }
        }
        if let Some(nodes) = &config.nodes {
            for (listen_sockets, ahead) in node_listeners.listen_sockets.iter_mut().zip(0..) {
                let address = SocketAddr::new(nodes.own.ip(), nodes.own.port() + ahead);
                let (sockets, _) = bind(address, 1)?;
                let remote_requesters = sockets.into_iter().map(|socket| ListenSocket {
                    socket,
                    placing: Placing::Here,
                    way: Way::RemoteRequester,
                });
                let remote_requesters: ListenSockets = remote_requesters.collect();
                // Nodes need each other before clients may come.
                listen(&remote_requesters, NODES_WAITING_MAX, 0)
                    .map_err(|cause| ListenError::Other { address, cause })?;
                listen_sockets.extend(remote_requesters);
            }
        }
        if let Some(path) = &config.socket_file {
            let (socket, file) = bind_file(path, config.socket_mode)?;
            // Once in the life of a process: every connection has it, and all threads show it.
            let name: &'static str = path.display().to_string().leak();
            // One core accepts them all and hands most of them on.
            node_listeners.listen_sockets[0].push(ListenSocket {
                socket,
                placing: Placing::Spread,
                way: Way::Unix(name),
            });
            node_listeners.names.push(name.to_owned());
            node_listeners.socket_file = Some(file);
        }
        Ok(node_listeners)
    }

    fn listen_on_port(&mut self, binds: &[Bind], port: u16, way: Way) -> Result<(), ListenError> {
        for (sockets, address) in bind_all(binds, port, self.listen_sockets.len())? {
            for (listen_sockets, socket) in self.listen_sockets.iter_mut().zip(sockets) {
                listen_sockets.push(ListenSocket { socket, placing: Placing::Spread, way });
            }
            if self.port == 0 {
                self.port = address.port();
            }
            let what = if way == Way::Tls { " for TLS" } else { "" };
            self.names.push(format!("{address}{what}"));
        }
        Ok(())
    }
}

/// Says what becomes of a backlog that is longer than `allowed`, the kernel's own bound as it shows it.
pub fn shortened(backlog: u32, allowed: &str) -> Option<String> {
    let allowed: u32 = allowed.trim().parse().ok()?;
    (backlog > allowed).then(|| {
        format!(
            "tcp-backlog is {backlog}, but the kernel allows only {allowed}. Raise the sysctl \
             net.core.somaxconn"
        )
    })
}

/// Says so when other nodes send clients and tools to an address on which this one does not listen for them.
pub fn out_of_reach(config: &Config) -> Option<String> {
    let told = config.announced.unwrap_or(config.nodes.as_ref()?.own.ip());
    (!told.is_loopback() && config.binds.iter().all(|bind| bind.address.is_loopback())).then(|| {
        format!(
            "other nodes send clients and pinionctl to {told} for this node, but it listens on loopback \
             only. Set --bind and a password"
        )
    })
}

/// Sockets for all cores on each address.
type Bound = Vec<(Vec<OwnedFd>, SocketAddr)>;

/// Binds a socket for each of `cores` cores to every address, all on one port; 0 picks one that is free on all of them.
fn bind_all(binds: &[Bind], port: u16, cores: usize) -> Result<Bound, ListenError> {
    for _ in 1..FREE_PORT_TRIES {
        match try_bind_all(binds, port, cores) {
            // The port was free on the first address only.
            Err(ListenError::Busy { .. }) if port == 0 => {}
            bound => return bound,
        }
    }
    try_bind_all(binds, port, cores)
}

fn try_bind_all(binds: &[Bind], mut port: u16, cores: usize) -> Result<Bound, ListenError> {
    let (mut all, mut missing) = (Bound::new(), None);
    for at in binds {
        match bind(SocketAddr::new(at.address, port), cores) {
            Ok(bound) => {
                port = bound.1.port();
                all.push(bound);
            }
            Err(error) if at.optional && error.is_of_the_machine() => missing = Some(error),
            Err(error) => return Err(error),
        }
    }
    match missing {
        Some(error) if all.is_empty() => Err(error),
        _ => Ok(all),
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn at(address: &str, optional: bool) -> Bind {
        Bind { address: address.parse::<IpAddr>().expect("an address"), optional }
    }

    #[test]
    fn a_backlog_that_the_kernel_shortens_is_told() {
        assert!(shortened(1_025, "1024\n").is_some_and(|line| line.contains("somaxconn")));
        assert_eq!((shortened(1_024, "1024\n"), shortened(1_024, "")), (None, None));
    }

    #[test]
    fn all_addresses_have_one_port_and_only_optional_ones_may_be_missing() {
        // The second is for documentation: no machine has it.
        let binds = [at("127.0.0.1", false), at("203.0.113.1", true), at("127.0.0.2", false)];
        let bound = bind_all(&binds, 0, 2).expect("loopback can be bound");
        let port = bound[0].1.port();
        assert!(port > 0 && bound.iter().all(|(sockets, _)| sockets.len() == 2));
        let addresses: Vec<String> = bound.iter().map(|(_, address)| address.to_string()).collect();
        assert_eq!(addresses, [format!("127.0.0.1:{port}"), format!("127.0.0.2:{port}")]);
        for binds in [vec![at("203.0.113.1", true)], vec![at("127.0.0.1", false), at("203.0.113.1", false)]] {
            let error = bind_all(&binds, 0, 1).expect_err("nobody has it").to_string();
            assert!(error.contains("203.0.113.1"), "{error}");
        }
        let error = bind_all(&binds[..1], port, 1).expect_err("it is taken");
        assert!(matches!(error, ListenError::Busy { .. }), "{error}");
    }
}
