//! What a core knows about the cluster: its peers, the members and the location of each slot.
//!
//! | module | job |
//! |---|---|
//! | `route` | maps a slot to its group and to the core that hosts the group |
//! | `peers` | connections between nodes |
//! | `peering` | one core's links and its view of the group leaders |
//! | `membership` | adds and removes nodes |
//! | `scope` | the groups that a keyspace command covers |
//! | `maps` | which clients may have an outdated slot map |
//! | `health` | which nodes and slots have failed, for cluster clients |
//! | `topology` | the slot map that cluster clients receive |

mod health;
pub mod maps;
mod membership;
pub mod objects;
pub(crate) mod peering;
pub mod peers;
pub mod route;
mod scope;
mod topology;

use health::{Condition, Health, View};
use maps::Maps;
use peering::Peering;
use peers::Neighbours;
use pinion_io::Mono;
use pinion_io::collect::CollectTree as _;
use pinion_state::{CoreId, NodeId, Slot};
use pinion_wal::GroupId;
use route::Routes;
pub use topology::{Advertised, Advertising, Told, Topology, Upstream};

/// One core's view of the cluster.
pub struct Cluster {
    pub routes: Routes,
    /// `None` on a standalone node.
    pub peering: Option<Box<Peering>>,
    objects: objects::Objects,
    node: NodeId,
    core: CoreId,
    /// The client port.
    port: u16,
    /// `None` unless cluster mode is on.
    advertising: Option<Advertising>,
    /// Followed only on a member of a cluster in cluster mode.
    health: Box<Health>,
    /// The slot map for clients, in cluster mode.
    topology: Option<Topology>,
    /// The TLS port and the slot map for its clients, if there is a plain port too.
    topology_over_tls: Option<(u16, Topology)>,
    /// How the slot map has changed.
    pub maps: Box<Maps>,
}

impl Cluster {
    pub fn new(
        node: NodeId,
        core: CoreId,
        port: u16,
        routes: Routes,
        advertising: Option<&Advertising>,
        neighbours: Option<&Neighbours>,
        objects: objects::Objects,
    ) -> Self {
        let peering = neighbours.map(|neighbours| Box::new(Peering::new(neighbours, core, routes.clone())));
        let mut cluster = Self {
            routes,
            peering,
            objects,
            node,
            port,
            advertising: advertising.cloned(),
            health: Box::default(),
            core,
            topology: None,
            topology_over_tls: None,
            maps: Box::new(Maps::new(
                neighbours.map(|it| it.leaders.client_hosts.clone()).unwrap_or_default(),
            )),
        };
        cluster.map_own_slots(Mono(0));
        cluster
    }

    /// Makes the slot maps of a node that leads all groups.
    fn map_own_slots(&mut self, now: Mono) {
        let map = |advertising: &Advertising, port| {
            Topology::new(advertising, self.node, self.core, port, &self.routes)
        };
        let over_tls = self.advertising.as_ref().and_then(Advertising::over_tls);
        self.topology_over_tls = over_tls.map(|(advertising, port)| (port, map(&advertising, port)));
        self.topology = self.advertising.as_ref().map(|advertising| map(advertising, self.port));
        self.note_map(now);
    }

    fn note_map(&mut self, now: Mono) {
        self.topology.iter().for_each(|topology| self.maps.observe(topology, now));
    }

    /// Takes other routes, and returns the earlier ones. Call [`Cluster::refresh`] next.
    pub fn reroute(&mut self, routes: Routes, now: Mono) -> Routes {
        let earlier = std::mem::replace(&mut self.routes, routes);
        let earlier_places = self.routes.groups().iter().map(|route| earlier.find(route.group));
        if self.advertising.is_some() {
            self.health.reroute(earlier_places, self.routes.version());
        }
        match &mut self.peering {
            Some(peering) => peering.invalidate(),
            None if !self.routes.has_ranges_of(&earlier) => self.map_own_slots(now),
            None => {}
        }
        earlier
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

    /// Whether another node leads the group at a place in the routes, or clients are told that none can.
    #[inline]
    pub fn redirects_from(&self, place: u32) -> bool {
        self.peering.as_ref().is_some_and(|peering| {
            peering.led().get(place as usize).is_some_and(|led| led.away.is_some())
                || self.redirects() && self.health.is_down(place as usize)
        })
    }

    /// The error for a client of `port` that asks for `slot`: MOVED if another node leads the slot, and
    /// CLUSTERDOWN if no node can. `None`: this node takes the request.
    pub fn redirection(&self, slot: Slot, port: Option<u16>) -> Option<String> {
        let place = self.routes.place_of(slot) as usize;
        if self.health.is_down(place) {
            return Some("CLUSTERDOWN The cluster is down".to_owned());
        }
        let peering = self.peering.as_ref()?;
        let leader = peering.links.handshake_at(peering.led().get(place)?.away?)?;
        let over_tls = self.topology_over_tls.as_ref().is_some_and(|(tls_port, _)| Some(*tls_port) == port);
        let address = leader.client_address(over_tls)?;
        let prefers_ip = self.advertising.as_ref()?.announce.prefers_ip;
        // Clients split at the last colon, and do not expect brackets around an IPv6 address.
        Some(match leader.client_host_name.as_ref().filter(|_| !prefers_ip) {
            Some(name) => format!("MOVED {} {name}:{}", slot.0, address.port()),
            None => format!("MOVED {} {}:{}", slot.0, address.ip(), address.port()),
        })
    }

    /// Whether the address that a client asked is the primary of the group at `place` in
    /// [`Routes::groups`], as CLUSTER NODES reports it on this core, or a read replica of that primary.
    /// Always true outside cluster mode.
    fn serves(&self, place: usize, is_tls: bool) -> bool {
        let over_tls = self.topology_over_tls.as_ref().filter(|_| is_tls).map(|(_, topology)| topology);
        let topology = over_tls.or(self.topology.as_ref());
        topology.is_none_or(|topology| topology.is_own(self.routes.slots_of(place).start))
    }

    /// On a read replica in cluster mode: the primary under which it is listed.
    pub fn upstream(&self) -> Option<Upstream> {
        self.topology.as_ref()?.upstream()
    }

    /// Whether requests for a data group are refused with CLUSTERDOWN. Never outside cluster mode.
    pub fn is_down(&self, group: GroupId) -> bool {
        self.routes.find(group).is_some_and(|place| self.health.is_down(place))
    }

    /// Whether this node leads a group, as far as it knows.
    pub fn is_led_here(&self, group: GroupId) -> bool {
        self.peering
            .as_ref()
            .is_none_or(|it| it.leader_of(group).is_some_and(|leader| leader.led.by == Some(self.node)))
    }

    /// Whether it leads the group, or has a link to its leader.
    #[inline]
    pub fn reaches_leader(&self, group: GroupId) -> bool {
        let leader = self.peering.as_ref().map(|peering| peering.leader_of(group));
        leader.is_none_or(|leader| leader.is_some_and(|it| it.away.is_some() || it.led.by == Some(self.node)))
    }

    /// Whether this node is meant to keep a replica of a data group.
    pub fn has_replica(&self, group: GroupId) -> bool {
        let Some(peering) = &self.peering else { return false };
        let has_own = |nodes: &[u64]| nodes.contains(&self.node.0);
        has_own(peering.links.readers())
            || peering.leader_of(group).is_some_and(|it| has_own(it.led.voters_and_learners()))
    }

    /// The least number of other nodes that store every acknowledged write.
    pub fn quorum_copies(&self) -> usize {
        self.peering.as_ref().map_or(0, |peering| peering.copies())
    }

    /// Updates the leader view and the slot maps, as [`Peering::refresh`].
    pub fn refresh(&mut self, now: Mono, owes_replies: impl FnMut(usize) -> bool) -> bool {
        let Some(peering) = &mut self.peering else { return false };
        let changed = peering.refresh(now, &self.routes, owes_replies);
        if self.topology.is_some() && (changed || self.health.is_due(now)) {
            let (own, links) = (self.node, &peering.links);
            let (members, place_of) = (links.members(), links.place_finder());
            let others = members.iter().copied().filter(|node| place_of(NodeId(*node)).is_some());
            let reached: Vec<u64> = others.chain([own.0]).collect();
            let view = View {
                now,
                own,
                members,
                readers: links.readers(),
                members_version: links.members_version(),
                reached: &reached,
            };
            self.health.observe(
                peering.led().iter().map(|place| place.led.unpack()),
                &peering.leaders.clock(),
                &view,
            );
            self.topology = self.nodes_told(false);
            if let Some(port) = self.topology_over_tls.as_ref().map(|(port, _)| *port) {
                self.topology_over_tls = self.nodes_told(true).map(|topology| (port, topology));
            }
            self.note_map(now);
        }
        changed
    }

    /// What cluster clients are told: this node first, then the other members. Every slot has a primary.
    /// This node stands in for a leader that is unknown or has no address for such clients. A read
    /// replica names a voting member instead, if it knows the address of one.
    fn nodes_told(&self, over_tls: bool) -> Option<Topology> {
        let (peering, advertising, own) = (self.peering.as_ref()?, self.advertising.as_ref()?, self.node);
        let announce = &advertising.announce;
        let own_port = if over_tls {
            announce.tls_port.or(advertising.tls_port)?
        } else {
            announce.port.unwrap_or(self.port)
        };
        let handshakes: std::collections::BTreeMap<u64, _> =
            peering.handshakes().map(|handshake| (handshake.node, handshake)).collect_tree();
        let contact = |node: NodeId| {
            let handshake = *handshakes.get(&node.0)?;
            Some((handshake.client_address(over_tls)?, handshake.client_host_name.as_ref()))
        };
        let places = || 0..peering.led().len();
        let is_reader = |node: NodeId| peering.links.readers().contains(&node.0);
        let others = || peering.links.members().iter().copied().map(NodeId).filter(|node| *node != own);
        let voting = others().filter(|&node| is_reader(own) && !is_reader(node) && contact(node).is_some());
        let stand_in = voting.min_by_key(|&node| self.health.of_node(node)).unwrap_or(own);
        let primaries: Vec<NodeId> = places()
            .map(|place| {
                self.health.primary(place).filter(|node| contact(*node).is_some()).unwrap_or(stand_in)
            })
            .collect();
        let advertised = |node: NodeId| {
            let (ip, port, name) = match contact(node) {
                _ if node == own => (None, own_port, announce.host_name.as_ref()),
                Some((address, name)) => (Some(address.ip()), address.port(), name),
                None => (None, 0, None),
            };
            let led = places().filter(|&place| primaries[place] == node);
            let copied = places().filter(|&place| peering.led()[place].led.voters().contains(&node.0));
            let slots = |place| self.routes.slots_of(place);
            Advertised::node(advertising.cluster, node, ip, port, led.flat_map(slots))
                .copying(copied.flat_map(slots))
                .with_role(is_reader(node))
                .named(name)
                .in_state(self.health.of_node(node), self.health.epoch_of(node))
        };
        let [suspected, failed] = [Condition::Suspected, Condition::Failed].map(|condition| {
            let affected = places().filter(|&place| self.health.of_group(place) == condition);
            affected.map(|place| self.routes.slots_of(place).len()).sum()
        });
        let nodes = std::iter::once(own).chain(others()).map(advertised).collect();
        Some(
            Topology::of_nodes(advertising.announced, nodes)
                .with_read_replicas_assigned()
                .preferring(announce)
                .with_unserved(suspected, failed),
        )
    }

    /// When the links need the next turn.
    pub fn next_deadline(&self) -> Option<Mono> {
        self.peering.as_ref().and_then(|peering| peering.links.next_look())
    }
}
