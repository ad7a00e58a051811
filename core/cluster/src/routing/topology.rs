//! The slot map that cluster clients receive: the nodes, and the slots that each serves.
//!
//! To a Redis client, a node is an address that serves slots. Without per-core ports, the whole
//! server is one such node. With them, each core is one, so a client can send a command straight to
//! the core that owns its key. Any core executes any command, so there is no MOVED between cores.
//! There is MOVED between the nodes of a cluster: each serves the slots of the groups that it
//! leads, and holds copies of others.
//!
//! Clients keep one role for each address, but a node leads some groups and follows others. So
//! every node that votes is a primary, and `replicas` decides where it is listed as a replica too.
//!
//! The replies are encoded once per address and protocol, not per request. A change of leaders
//! creates a new [`Topology`].

mod replicas;

use std::fmt::Write as _;
use std::net::IpAddr;

use pinion_config::Announce;
use pinion_protocol::endpoint::HostName;
use pinion_protocol::resp::{Encoder, Protocol};
use pinion_state::{ClusterId, CoreId, NodeId, SLOT_COUNT, Slot};
pub use replicas::Upstream;

use super::health::Condition;
use super::route::Routes;

/// Answers that are kept, for as many addresses and protocols.
const TOLD_MAX: usize = 8;

/// What a server in cluster mode is told at its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertising {
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// The address that clients are told; `None`: the one that they connected to.
    pub announced: Option<IpAddr>,
    /// The host name and ports that clients are told in place of the real ones.
    pub announce: Announce,
    /// The port of every core; empty: all cores share one.
    pub core_ports: Vec<u16>,
    /// The port for TLS beside those for plain bytes. Its clients are told of no other.
    pub tls_port: Option<u16>,
}

impl Default for Advertising {
    fn default() -> Self {
        Self {
            cluster: ClusterId(0),
            announced: None,
            announce: Announce::default(),
            core_ports: Vec::new(),
            tls_port: None,
        }
    }
}

impl Advertising {
    /// The same for clients that speak TLS where others speak plain bytes, and the port that these clients connect to.
    #[must_use]
    pub fn over_tls(&self) -> Option<(Self, u16)> {
        let announce = Announce { port: self.announce.tls_port, ..self.announce.clone() };
        self.tls_port.map(|port| (Self { announce, core_ports: Vec::new(), ..self.clone() }, port))
    }
}

/// What clients take for a node.
pub struct Advertised {
    id: String,
    /// Where it is; `None`: where the client connected to.
    host: Option<IpAddr>,
    host_name: Option<HostName>,
    /// 0: its address is unknown.
    port: u16,
    /// Its slots, the last ones included.
    ranges: Vec<(u16, u16)>,
    /// Those that it has a copy of.
    copied: Vec<(u16, u16)>,
    condition: Condition,
    epoch: u64,
    is_read_replica: bool,
    /// For a read replica: the place in [`Topology::nodes`] of the primary under which it is listed.
    primary: Option<usize>,
}

impl Advertised {
    /// A whole node of a cluster that serves these slots, in rising order.
    #[must_use]
    pub fn node(
        cluster: ClusterId,
        node: NodeId,
        host: Option<IpAddr>,
        port: u16,
        slots: impl Iterator<Item = u16>,
    ) -> Self {
        Self {
            id: id_of(cluster, node, 0),
            host,
            host_name: None,
            port,
            ranges: ranges_of(slots),
            copied: Vec::new(),
            condition: Condition::Up,
            epoch: 0,
            is_read_replica: false,
            primary: None,
        }
    }

    /// The same with copies of these slots, in rising order.
    #[must_use]
    pub fn copying(self, slots: impl Iterator<Item = u16>) -> Self {
        Self { copied: ranges_of(slots), ..self }
    }

    fn has_copy_of(&self, other: &Self) -> bool {
        let covers =
            |&(first, last): &(u16, u16)| range_of(&self.copied, first).is_some_and(|range| last <= range.1);
        !other.ranges.is_empty() && (self.is_read_replica || other.ranges.iter().all(covers))
    }

    /// The same, of which is known whether it can be reached.
    #[must_use]
    pub fn reached(self, is_reached: bool) -> Self {
        Self { condition: if is_reached { Condition::Up } else { Condition::Suspected }, ..self }
    }

    pub(super) fn named(self, host_name: Option<&HostName>) -> Self {
        Self { host_name: host_name.cloned(), ..self }
    }

    pub(super) fn in_state(self, condition: Condition, epoch: u64) -> Self {
        Self { condition, epoch, ..self }
    }

    fn ip(&self, own: &str) -> String {
        self.host.map_or_else(|| own.to_owned(), |host| host.to_string())
    }

    /// A line of CLUSTER NODES with this node's address, up to the slots. There is no bus between nodes: its
    /// port is 0.
    fn fields(&self, id: &str, host: &str, flags: &[&str], primary: Option<&Self>) -> String {
        let (failure, link) = match self.condition {
            Condition::Up => (None, "connected"),
            Condition::Suspected => (Some("fail?"), "disconnected"),
            Condition::Failed => (Some("fail"), "disconnected"),
        };
        let is_unknown = self.port == 0 && !flags.contains(&"myself");
        let ip = if is_unknown { String::new() } else { self.ip(host) };
        let flags: Vec<&str> =
            flags.iter().copied().chain(failure).chain(is_unknown.then_some("noaddr")).collect();
        let flags = if flags.is_empty() { "noflags".to_owned() } else { flags.join(",") };
        let name = self.host_name.as_ref().map(|name| format!(",{name}")).unwrap_or_default();
        // A replica shows the epoch of its primary.
        let (primary, epoch) = primary.map_or(("-", self.epoch), |primary| (&primary.id, primary.epoch));
        format!("{id} {ip}:{}@0{name} {flags} {primary} 0 0 {epoch} {link}", self.port)
    }
}

/// The range that contains `slot`.
fn range_of(ranges: &[(u16, u16)], slot: u16) -> Option<&(u16, u16)> {
    ranges.get(ranges.partition_point(|(_, last)| *last < slot)).filter(|(first, _)| *first <= slot)
}

fn ranges_of(slots: impl Iterator<Item = u16>) -> Vec<(u16, u16)> {
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for slot in slots {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == slot => *last = slot,
            _ => ranges.push((slot, slot)),
        }
    }
    ranges
}

/// The encoded answers for one address and protocol.
pub struct Told {
    host: IpAddr,
    protocol: Protocol,
    /// CLUSTER SLOTS.
    pub slots: Vec<u8>,
    /// CLUSTER SHARDS.
    pub shards: Vec<u8>,
    /// CLUSTER NODES.
    pub nodes: Vec<u8>,
    /// Empty until Lettuce asks.
    nodes_for_lettuce: Vec<u8>,
}

/// The cluster layout that one core reports to clients.
pub struct Topology {
    announced: Option<IpAddr>,
    /// Whether endpoints are IP addresses even for nodes that have a host name.
    prefers_ip: bool,
    /// The numbers of suspected and of failed slots.
    suspected: usize,
    failed: usize,
    nodes: Vec<Advertised>,
    /// The place of the answering node among `nodes`.
    own: usize,
    told: Vec<Told>,
}

impl Topology {
    /// What the core `own` of `node` tells, whose clients share `port` unless cores have ports of their own.
    #[must_use]
    pub fn new(advertising: &Advertising, node: NodeId, own: CoreId, port: u16, routes: &Routes) -> Self {
        let by_core = !advertising.core_ports.is_empty();
        let ports = if by_core {
            advertising.core_ports.clone()
        } else {
            vec![advertising.announce.port.unwrap_or(port)]
        };
        let owned = |place: usize| {
            (0..SLOT_COUNT)
                .filter(move |&slot| !by_core || usize::from(routes.of_slot(Slot(slot)).core.0) == place)
        };
        let nodes = ports.into_iter().enumerate().map(|(place, port)| Advertised {
            id: id_of(advertising.cluster, node, place),
            host_name: advertising.announce.host_name.clone(),
            ..Advertised::node(advertising.cluster, node, None, port, owned(place))
        });
        let nodes: Vec<Advertised> = nodes.collect();
        let own = if by_core { usize::from(own.0) } else { 0 };
        assert!(own < nodes.len(), "every core has a port, or none has");
        Self { own, ..Self::of_nodes(advertising.announced, nodes).preferring(&advertising.announce) }
    }

    /// What the first of these nodes tells.
    #[must_use]
    pub const fn of_nodes(announced: Option<IpAddr>, nodes: Vec<Advertised>) -> Self {
        Self { announced, prefers_ip: false, suspected: 0, failed: 0, nodes, own: 0, told: Vec::new() }
    }

    pub(super) fn preferring(self, announce: &Announce) -> Self {
        Self { prefers_ip: announce.prefers_ip, ..self }
    }

    /// The same with these numbers of suspected and of failed slots.
    pub(super) fn with_unserved(self, suspected: usize, failed: usize) -> Self {
        Self { suspected, failed, ..self }
    }

    /// The host name of `node`, if clients are to connect to that.
    fn preferred_name<'a>(&self, node: &'a Advertised) -> Option<&'a str> {
        node.host_name.as_ref().filter(|_| !self.prefers_ip).map(HostName::as_str)
    }

    /// The id of the node that answers.
    #[must_use]
    pub fn own_id(&self) -> &str {
        &self.nodes[self.own].id
    }

    /// Whether the node that answers is the primary of `slot`, or a read replica listed under that primary.
    pub(super) fn is_own(&self, slot: u16) -> bool {
        self.owns_all((slot, slot))
    }

    /// The same for all slots from `first` to `last`.
    pub(super) fn owns_all(&self, (first, last): (u16, u16)) -> bool {
        range_of(self.own_ranges(), first).is_some_and(|range| last <= range.1)
    }

    /// The first and last slot of each range of such slots.
    pub(super) fn own_ranges(&self) -> &[(u16, u16)] {
        &self.nodes[self.nodes[self.own].primary.unwrap_or(self.own)].ranges
    }

    /// The ids of the nodes that have slots.
    pub(super) fn primary_ids(&self) -> impl Iterator<Item = &str> {
        self.nodes.iter().filter(|node| !node.ranges.is_empty()).map(|node| &node.id[..])
    }

    /// Whether a node has this id.
    #[must_use]
    pub fn knows(&self, id: &[u8]) -> bool {
        self.nodes.iter().any(|node| node.id.as_bytes() == id)
    }

    /// The answers for a client that connected to `local` and speaks `protocol`.
    pub fn told(&mut self, local: IpAddr, protocol: Protocol) -> &Told {
        let place = self.place_of_told(local, protocol);
        &self.told[place]
    }

    fn place_of_told(&mut self, local: IpAddr, protocol: Protocol) -> usize {
        let host = self.announced.unwrap_or(local);
        let found = self.told.iter().position(|told| (told.host, told.protocol) == (host, protocol));
        found.unwrap_or_else(|| {
            if self.told.len() == TOLD_MAX {
                self.told.remove(0);
            }
            self.told.push(self.tell(host, protocol));
            self.told.len() - 1
        })
    }

    fn tell(&self, host: IpAddr, protocol: Protocol) -> Told {
        let encoded = |write: &dyn Fn(&mut Encoder<'_>)| {
            let mut out = Vec::new();
            write(&mut Encoder::new(&mut out, protocol));
            out
        };
        let name = host.to_string();
        Told {
            host,
            protocol,
            slots: encoded(&|encoder| self.write_slots(&name, encoder)),
            shards: encoded(&|encoder| self.write_shards(&name, encoder)),
            nodes: encoded(&|encoder| encoder.verbatim(self.lines(&name, true).as_bytes())),
            nodes_for_lettuce: Vec::new(),
        }
    }

    fn write_slots(&self, host: &str, encoder: &mut Encoder<'_>) {
        let mut ranges: Vec<_> =
            self.nodes.iter().flat_map(|node| node.ranges.iter().map(move |range| (*range, node))).collect();
        ranges.sort_by_key(|(range, _)| *range);
        // This reply has no field for health, and clients connect to every node in it.
        let replicas = self.reachable_read_replicas();
        encoder.array(ranges.len());
        for ((first, last), primary) in ranges {
            encoder.array(3 + replicas.len());
            encoder.integer(i64::from(first));
            encoder.integer(i64::from(last));
            self.write_endpoint(primary, host, encoder);
            replicas.iter().for_each(|replica| self.write_endpoint(replica, host, encoder));
        }
    }

    fn write_endpoint(&self, node: &Advertised, host: &str, encoder: &mut Encoder<'_>) {
        let ip = node.ip(host);
        // The metadata has whichever of the two is not the endpoint.
        let (endpoint, other) = match self.preferred_name(node) {
            Some(name) => (name, Some(("ip", &ip[..]))),
            None => (&ip[..], node.host_name.as_ref().map(|name| ("hostname", name.as_str()))),
        };
        encoder.array(4);
        encoder.bulk(endpoint.as_bytes());
        encoder.integer(i64::from(node.port));
        encoder.bulk(node.id.as_bytes());
        encoder.map(usize::from(other.is_some()));
        write_fields(other, encoder);
    }

    fn write_shards(&self, host: &str, encoder: &mut Encoder<'_>) {
        let listed = || self.nodes.iter().filter(|node| node.port > 0);
        // go-redis sends DBSIZE, SCAN and the like to the primary of every shard, even of an empty one.
        let voting = || listed().filter(|node| !node.is_read_replica);
        let primaries = || voting().filter(|node| !node.ranges.is_empty() || node.condition == Condition::Up);
        encoder.array(primaries().count());
        for primary in primaries() {
            encoder.map(2);
            encoder.bulk(b"slots");
            encoder.array(2 * primary.ranges.len());
            for &(first, last) in &primary.ranges {
                encoder.integer(i64::from(first));
                encoder.integer(i64::from(last));
            }
            let replicas: Vec<&Advertised> = listed().filter(|node| node.is_replica_of(primary)).collect();
            encoder.bulk(b"nodes");
            encoder.array(1 + replicas.len());
            self.write_member(primary, host, "master", encoder);
            replicas.into_iter().for_each(|replica| self.write_member(replica, host, "replica", encoder));
        }
    }

    fn write_member(&self, node: &Advertised, host: &str, role: &str, encoder: &mut Encoder<'_>) {
        let (ip, name) = (node.ip(host), node.host_name.as_ref().map(|name| ("hostname", name.as_str())));
        encoder.map(7 + usize::from(name.is_some()));
        write_fields([("id", &node.id[..])], encoder);
        encoder.bulk(b"port");
        encoder.integer(i64::from(node.port));
        write_fields([("ip", &ip[..]), ("endpoint", self.preferred_name(node).unwrap_or(&ip))], encoder);
        write_fields(name.into_iter().chain([("role", role)]), encoder);
        encoder.bulk(b"replication-offset");
        encoder.integer(0);
        write_fields([("health", if node.condition == Condition::Up { "online" } else { "fail" })], encoder);
    }

    /// One line a node.
    fn lines(&self, host: &str, shows_replicas: bool) -> String {
        (0..self.nodes.len()).map(|place| self.line(place, host, shows_replicas) + "\n").collect()
    }

    /// Without `shows_replicas`, a read replica has no role and no primary.
    fn line(&self, place: usize, host: &str, shows_replicas: bool) -> String {
        let node = &self.nodes[place];
        let primary = node.primary.filter(|_| shows_replicas).map(|primary| &self.nodes[primary]);
        let role = if node.is_read_replica { primary.map(|_| "slave") } else { Some("master") };
        let flags: Vec<&str> = (place == self.own).then_some("myself").into_iter().chain(role).collect();
        let mut text = node.fields(&node.id, host, &flags, primary);
        for &(first, last) in &node.ranges {
            let _ = if first == last { write!(text, " {first}") } else { write!(text, " {first}-{last}") };
        }
        text
    }

    /// The text of CLUSTER INFO.
    #[must_use]
    pub fn info(&self) -> String {
        let Self { suspected, failed, .. } = *self;
        let state = if failed == 0 { "ok" } else { "fail" };
        let ok = usize::from(SLOT_COUNT) - suspected - failed;
        let nodes = self.nodes.len();
        let serving = self.nodes.iter().filter(|node| !node.ranges.is_empty()).count();
        let current_epoch = self.nodes.iter().map(|node| node.epoch).max().unwrap_or(0);
        let own_epoch = self.nodes[self.own].epoch;
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOT_COUNT}\r\ncluster_slots_ok:{ok}\r\n\
             cluster_slots_pfail:{suspected}\r\ncluster_slots_fail:{failed}\r\ncluster_known_nodes:{nodes}\r\n\
             cluster_size:{serving}\r\ncluster_current_epoch:{current_epoch}\r\ncluster_my_epoch:{own_epoch}\r\n\
             cluster_stats_messages_sent:0\r\ncluster_stats_messages_received:0\r\n\
             total_cluster_links_buffer_limit_exceeded:0\r\n"
        )
    }
}

fn write_fields<'a>(fields: impl IntoIterator<Item = (&'a str, &'a str)>, encoder: &mut Encoder<'_>) {
    for (field, value) in fields {
        encoder.bulk(field.as_bytes());
        encoder.bulk(value.as_bytes());
    }
}

/// 40 hexadecimal digits that stay the same as long as the data directory lives: the node, the place, most of the cluster.
fn id_of(cluster: ClusterId, node: NodeId, place: usize) -> String {
    format!("{:012x}{place:04x}{:024x}", node.0 & 0xffff_ffff_ffff, cluster.0 >> 32)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use pinion_state::Layout;
    use pinion_state::layout::{Bootstrap, Wanted};

    use super::*;

    const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn topology(cores: u16, groups: u32, core_ports: Vec<u16>, own: u16) -> Topology {
        let bootstrap = Bootstrap::alone(ClusterId(u128::MAX), NodeId(7));
        let layout = Layout::found(&Wanted { cores, groups: Some(groups), bootstrap });
        let advertising = Advertising { cluster: layout.cluster, core_ports, ..Advertising::default() };
        Topology::new(&advertising, layout.node, CoreId(own), 6379, &Routes::of(&layout))
    }

    fn text(bytes: &[u8]) -> &str {
        std::str::from_utf8(bytes).expect("replies of this test are text")
    }

    #[test]
    fn one_node_serves_all_slots_whatever_groups_there_are() {
        let mut topology = topology(2, 8, Vec::new(), 1);
        let id = topology.own_id().to_owned();
        assert_eq!(id.len(), 40);
        let told = topology.told(HOST, Protocol::Resp2);
        let expected =
            format!("*1\r\n*3\r\n:0\r\n:16383\r\n*4\r\n$9\r\n127.0.0.1\r\n:6379\r\n$40\r\n{id}\r\n*0\r\n");
        assert_eq!(text(&told.slots), expected);
        assert!(text(&told.nodes).contains(" 127.0.0.1:6379@0 myself,master - 0 0 0 connected 0-16383\n"));
    }

    #[test]
    fn with_ports_of_cores_every_slot_has_the_port_of_its_owner() {
        let mut topology = topology(2, 4, vec![7000, 7001], 1);
        let told = topology.told(HOST, Protocol::Resp3);
        let lines: Vec<&str> = text(&told.nodes).lines().collect();
        assert!(lines[1].contains(":7000@0 master - 0 0 0 connected 0-4095 8192-12287"), "{lines:?}");
        assert!(lines[2].contains(":7001@0 myself,master - 0 0 0 connected 4096-8191 12288-16383"));
        assert!(
            text(&told.slots).starts_with("*4\r\n*3\r\n:0\r\n:4095\r\n*4\r\n$9\r\n127.0.0.1\r\n:7000\r\n")
        );
        assert!(text(&told.shards).starts_with("*2\r\n%2\r\n$5\r\nslots\r\n*4\r\n:0\r\n:4095\r\n:8192\r\n"));
        assert!(topology.own_id().as_bytes()[..16] == *b"0000000000070001");
        let own = topology.own_id().as_bytes().to_vec();
        assert!(topology.knows(&own) && !topology.knows(b"0000"));
    }

    #[test]
    fn groups_of_one_core_that_stand_side_by_side_are_one_range() {
        let mut topology = topology(1, 8, vec![7000], 0);
        assert!(
            text(&topology.told(HOST, Protocol::Resp2).slots).starts_with("*1\r\n*3\r\n:0\r\n:16383\r\n")
        );
    }

    /// The expected forms are those of redis-server 7.0.15.
    #[test]
    fn an_announced_name_is_the_endpoint_unless_addresses_are_preferred() {
        let name: HostName = "db1".parse().unwrap();
        for (prefers_ip, endpoint, other) in
            [(false, "db1", "$2\r\nip\r\n$3\r\n::1"), (true, "::1", "$8\r\nhostname\r\n$3\r\ndb1")]
        {
            let node =
                Advertised::node(ClusterId(1), NodeId(1), None, 7000, 0..SLOT_COUNT).named(Some(&name));
            let announce = Announce { prefers_ip, ..Announce::default() };
            let mut topology = Topology::of_nodes(None, vec![node]).preferring(&announce);
            let id = topology.own_id().to_owned();
            let told = topology.told("::1".parse().unwrap(), Protocol::Resp2);
            let entry = format!("*4\r\n$3\r\n{endpoint}\r\n:7000\r\n$40\r\n{id}\r\n*2\r\n{other}\r\n");
            assert!(text(&told.slots).ends_with(&entry), "{}", text(&told.slots));
            assert!(text(&told.nodes).contains(" ::1:7000@0,db1 myself,master "));
            let fields = format!("endpoint\r\n$3\r\n{endpoint}\r\n$8\r\nhostname\r\n$3\r\ndb1\r\n$4\r\nrole");
            assert!(text(&told.shards).contains(&fields) && text(&told.shards).contains("*16\r\n"));
        }
    }

    #[test]
    fn answers_are_kept_for_a_few_addresses() {
        let mut topology = topology(1, 1, Vec::new(), 0);
        for last in 0..=255 {
            let host = IpAddr::V4(Ipv4Addr::new(10, 0, 0, last));
            let told = topology.told(host, Protocol::Resp2);
            assert!(text(&told.nodes).contains(&host.to_string()));
        }
        assert_eq!(topology.told.len(), TOLD_MAX);
    }
}
