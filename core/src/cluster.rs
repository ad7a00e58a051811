//! What a core knows about the cluster: its peers, the members and the location of each slot.
//!
//! | module | job |
//! |---|---|
//! | `route` | maps a slot to its group and to the core that hosts the group |
//! | `owner` | the interface to the Raft groups on this core |
//! | `peers` | connections between nodes |
//! | `peering` | one core's links and its view of the group leaders |
//! | `membership` | adds and removes nodes |
//! | `scope` | the groups that a keyspace command covers |
//! | `topology` | the slot map that cluster clients receive |

mod membership;
pub mod owner;
pub(crate) mod peering;
pub mod peers;
pub mod route;
mod scope;
mod topology;

use std::net::SocketAddr;

use pinion_shard::{CoreId, NodeId, Slot};
use pinion_wal::Mono;

use peering::Peering;
use peers::Neighbours;
use route::Routes;

pub use topology::{Advertised, Advertising, Told, Topology};

/// One core's view of the cluster.
pub(crate) struct Cluster {
    pub routes: Routes,
    /// `None` on a standalone node.
    pub peering: Option<Box<Peering>>,
    node: NodeId,
    /// The client port.
    port: u16,
    /// `None` unless cluster mode is on.
    advertising: Option<Advertising>,
    /// The slot map for clients, in cluster mode.
    topology: Option<Topology>,
    /// The TLS port and the slot map for its clients, if there is a plain port too.
    topology_over_tls: Option<(u16, Topology)>,
}

impl Cluster {
    pub fn new(
        node: NodeId,
        core: CoreId,
        port: u16,
        routes: Routes,
        advertising: Option<&Advertising>,
        neighbours: Option<&Neighbours>,
    ) -> Self {
        let topology = advertising.map(|advertising| Topology::new(advertising, node, core, port, &routes));
        let topology_over_tls = advertising
            .and_then(Advertising::over_tls)
            .map(|(advertising, port)| (port, Topology::new(&advertising, node, core, port, &routes)));
        let peering = neighbours.map(|neighbours| Box::new(Peering::new(neighbours, core)));
        Self { routes, peering, node, port, advertising: advertising.cloned(), topology, topology_over_tls }
    }

    /// Whether cluster mode is on.
    pub const fn is_advertised(&self) -> bool {
        self.topology.is_some()
    }

    /// The slot map for a client that connected to `port`. `None` unless cluster mode is on.
    pub fn topology_for(&mut self, port: Option<u16>) -> Option<&mut Topology> {
        let over_tls = self.topology_over_tls.as_mut().filter(|(tls_port, _)| port == Some(*tls_port));
        over_tls.map(|(_, topology)| topology).or(self.topology.as_mut())
    }

    /// Whether clients are redirected with MOVED to the node that leads a slot.
    pub const fn redirects(&self) -> bool {
        self.topology.is_some() && self.peering.is_some()
    }

    /// The address at which a client of `port` finds the leader of `slot`, if that is another node.
    pub fn leader_address(&self, slot: Slot, port: Option<u16>) -> Option<SocketAddr> {
        let peering = self.peering.as_ref()?;
        let away = peering.led.get(self.routes.place_of(slot) as usize)?.away?;
        let over_tls = self.topology_over_tls.as_ref().is_some_and(|(tls_port, _)| Some(*tls_port) == port);
        peering.links.cards().nth(away)??.client_address(over_tls)
    }

    /// Whether the address that a client asked is the primary of the group at `place` in
    /// [`Routes::groups`], as CLUSTER SLOTS reports it on this core. Always true outside cluster mode.
    fn serves(&self, place: usize, is_tls: bool) -> bool {
        let over_tls = self.topology_over_tls.as_ref().filter(|_| is_tls).map(|(_, topology)| topology);
        let topology = over_tls.or(self.topology.as_ref());
        topology.is_none_or(|topology| topology.is_own(self.routes.slots_of(place).start))
    }

    /// The least number of other nodes that store every acknowledged write.
    pub fn quorum_copies(&self) -> usize {
        self.peering.as_ref().map_or(0, |peering| peering.copies())
    }

    /// Updates the leader view and the slot maps, as [`Peering::refresh`].
    pub fn refresh(&mut self, now: Mono, owes_replies: impl FnMut(usize) -> bool) -> bool {
        let changed = self.peering.as_mut().is_some_and(|peering| peering.refresh(now, owes_replies));
        if changed && self.topology.is_some() {
            self.topology = self.nodes_told(false);
            if let Some(port) = self.topology_over_tls.as_ref().map(|(port, _)| *port) {
                self.topology_over_tls = self.nodes_told(true).map(|topology| (port, topology));
            }
        }
        changed
    }

    /// What cluster clients are told: this node first, then those that have said where clients find them.
    fn nodes_told(&self, over_tls: bool) -> Option<Topology> {
        let (peering, advertising) = (self.peering.as_ref()?, self.advertising.as_ref()?);
        let slots_of = |node: NodeId| {
            let led = peering.led.iter().enumerate().filter(move |(_, place)| place.led.by == Some(node));
            led.flat_map(|(place, _)| self.routes.slots_of(place))
        };
        let copies_of = |node: NodeId| {
            let copied =
                peering.led.iter().enumerate().filter(move |(_, place)| place.led.voters.contains(&node.0));
            copied.flat_map(|(place, _)| self.routes.slots_of(place))
        };
        let own = self.node;
        let port = if over_tls { advertising.tls_port? } else { self.port };
        let own =
            Advertised::node(advertising.cluster, own, None, port, slots_of(own)).copying(copies_of(own));
        let others = peering.links.cards().flatten().filter_map(|card| {
            let address = card.client_address(over_tls)?;
            let node = NodeId(card.node);
            let told = Advertised::node(
                advertising.cluster,
                node,
                Some(address.ip()),
                address.port(),
                slots_of(node),
            );
            Some(told.copying(copies_of(node)).reached(peering.links.place_of(node).is_some()))
        });
        Some(Topology::of_nodes(advertising.announced, std::iter::once(own).chain(others).collect()))
    }

    /// When the links need the next turn.
    pub fn next_deadline(&self) -> Option<Mono> {
        self.peering.as_ref().and_then(|peering| peering.links.next_look())
    }
}
