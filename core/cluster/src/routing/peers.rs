//! The connections between the nodes of a cluster, and what they carry.
//!
//! Each core connects to every other node, to the core there that hosts the same groups. On that
//! connection it sends the [frames] of its groups, and the client requests for groups that the
//! other node leads. The replies return on the same connection. The other core sends its own frames
//! and requests on the connection that it opened. This module sees connections only as bytes, so it
//! also runs in the simulator.
//!
//! | module | job |
//! |---|---|
//! | `links` | opens, greets, monitors and reopens connections |
//! | `breaker` | stops forwarding to a leader whose connections keep failing |
//! | `leaders` | shares the leader of each group among the cores of this node |
//!
//! [`pinion_protocol::packet`] defines the framing, and [`pinion_protocol::handshake`] the message
//! by which a node identifies itself.
//!
//! [frames]: pinion_shard::consensus::peer::Frame

pub mod breaker;
pub mod leaders;
pub mod links;

use std::net::SocketAddr;
use std::sync::Arc;

use leaders::Leaders;
use pinion_config::Announce;
use pinion_protocol::handshake::Handshake;
use pinion_state::CoreId;
use pinion_state::limits::{CORES_MAX, NODES_MAX};

/// What a core is told of the cluster that its node belongs to.
#[derive(Clone, Debug)]
pub struct Neighbours {
    /// What this node says of itself.
    pub handshake: Handshake,
    /// Where others are: their cores listen at this port and those behind it. Those that join later say so themselves.
    /// Those with a host name are in [`Handshake::named_nodes`].
    pub addresses: Vec<SocketAddr>,
    /// The port on which this node accepts TLS clients. The handshake may announce another.
    pub tls_port: Option<u16>,
    /// The leader of each group. All cores of a node share it.
    pub leaders: Arc<Leaders>,
    /// Bytes that all nodes together may leave untaken on the connections that a core makes to them.
    pub unsent_bytes_max: usize,
    /// So many bytes of entries and requests stand before a heartbeat at most, beside those that the kernel has; 1 at least.
    pub ahead_bytes_max: usize,
}

/// [`Neighbours::ahead_bytes_max`] of a server: 8 ms at 1 Gbit/s.
const AHEAD_BYTES_MAX: usize = 1 << 20;
/// [`Neighbours::unsent_bytes_max`], unless the memory says otherwise.
const UNSENT_BYTES_MAX: usize = 64 << 20;
/// Other nodes that a core may know at a time: those in its configuration, and those that came later. Nothing is allocated for
/// nodes that it does not know.
pub const PLACES_MAX: usize = 2 * NODES_MAX;

impl Neighbours {
    /// The neighbours of a node that says `handshake` of itself.
    #[must_use]
    pub fn new(handshake: Handshake) -> Self {
        let own = handshake.endpoint().address();
        let addresses = handshake.nodes.iter().copied().filter(|address| Some(*address) != own).collect();
        let leaders = Arc::new(Leaders::new(handshake.groups as usize));
        Self {
            tls_port: handshake.client_tls_port,
            handshake,
            addresses,
            leaders,
            unsent_bytes_max: UNSENT_BYTES_MAX,
            ahead_bytes_max: AHEAD_BYTES_MAX,
        }
    }

    /// Makes the other nodes send clients to the announced host name and ports.
    #[must_use]
    pub fn announcing(mut self, announce: Option<&Announce>) -> Self {
        if let Some(Announce { host_name, port, tls_port, .. }) = announce {
            self.handshake.client_host_name.clone_from(host_name);
            self.handshake.client_port = port.unwrap_or(self.handshake.client_port);
            self.handshake.client_tls_port = self.tls_port.map(|own| tls_port.unwrap_or(own));
        }
        self
    }

    /// How many other nodes the configuration lists.
    #[must_use]
    pub fn count(&self) -> usize {
        self.addresses.len() + self.handshake.named_nodes.len()
            - usize::from(self.handshake.host_name.is_some())
    }
}

/// Bits of a [`CoreId`] that name a core of this node.
const CORE_BITS: u32 = 8;

const _: () = assert!(CORES_MAX as u32 == 1 << CORE_BITS);

/// The names of a node's remote requesters. A remote requester is a core of another node that has
/// connected to a core of this node.
///
/// It is named like a core, and replies find it by that name. The ids above those of the cores are dealt to the
/// cores in turn, so a node has 65,280 names however many cores it has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteRequesterNames {
    cores: u16,
}

impl RemoteRequesterNames {
    pub(crate) fn new(cores: u16) -> Self {
        Self { cores: cores.max(1) }
    }

    /// How many names each core has.
    pub(crate) const fn per_core(self) -> u16 {
        (u16::MAX - CORES_MAX + 1) / self.cores
    }

    /// The name of a remote requester of `core`. `number` is below
    /// [`RemoteRequesterNames::per_core`].
    pub(crate) const fn name(self, core: CoreId, number: u16) -> CoreId {
        CoreId(CORES_MAX + number * self.cores + core.0)
    }

    /// The core that a remote requester is connected to.
    pub(crate) const fn host_of(self, remote_requester: CoreId) -> CoreId {
        CoreId((remote_requester.0 - CORES_MAX) % self.cores)
    }
}

/// The name of a remote requester on a node with [`CORES_MAX`] cores. The low bits are the core
/// that it is connected to. The other bits are its number there, starting at 1.
#[must_use]
pub const fn remote_requester(core: CoreId, number: u8) -> CoreId {
    CoreId(core.0 | (number as u16) << CORE_BITS)
}

/// Whether this is a remote requester rather than a core of this node.
#[must_use]
pub const fn is_remote_requester(core: CoreId) -> bool {
    core.0 >> CORE_BITS > 0
}

/// The core that a remote requester is connected to, on a node with [`CORES_MAX`] cores.
#[must_use]
pub const fn host_of(remote_requester: CoreId) -> CoreId {
    CoreId(remote_requester.0 & (CORES_MAX - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_requester_names_are_distinct_and_lead_back_to_their_core() {
        for cores in [1, 3, 48, CORES_MAX] {
            let (names, mut seen) = (RemoteRequesterNames::new(cores), std::collections::BTreeSet::new());
            for core in (0..cores).map(CoreId) {
                for name in (0..names.per_core()).map(|number| names.name(core, number)) {
                    assert!(is_remote_requester(name) && names.host_of(name) == core && seen.insert(name));
                }
            }
            assert_eq!(seen.len(), 65_280);
        }
    }
}
