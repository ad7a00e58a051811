//! What cluster clients are told: which nodes there are, and which slots each of them serves.
//!
//! Redis clients call a node what has an address and serves slots. Without ports of its cores, this whole server is one such
//! node; with them, each core is one, so that a client that knows the slots sends a command to the core that owns its key.
//! Whatever core a command arrives at, it is carried out: there is no MOVED between them. Between the nodes of a cluster there is: each
//! serves the slots of the groups that it leads, and has copies of others.
//!
//! SLOTS and SHARDS name the leader of each range and its replicas. NODES has one line and one role for each node, and clients keep
//! these lines by address: there every node is a master, of the slots that it leads.
//!
//! The answers are made once for each address and protocol, not for each request; when leaders change there is a new [`Topology`].

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;

use pinion_shard::{ClusterId, CoreId, NodeId, SLOT_COUNT, Slot};

use crate::cluster::route::Routes;
use crate::protocol::resp::{Encoder, Protocol};

/// Answers that are kept, for as many addresses and protocols.
const TOLD_MAX: usize = 8;

/// What a server in cluster mode is told at its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertising {
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// The address that clients are told; `None`: the one that they connected to.
    pub announced: Option<IpAddr>,
    /// The port of every core; empty: all cores share one.
    pub core_ports: Vec<u16>,
    /// The port for TLS beside those for plain bytes. Its clients are told of no other.
    pub tls_port: Option<u16>,
}

impl Default for Advertising {
    fn default() -> Self {
        Self { cluster: ClusterId(0), announced: None, core_ports: Vec::new(), tls_port: None }
    }
}

impl Advertising {
    /// The same for clients that speak TLS where others speak plain bytes, and the port that these clients connect to.
    #[must_use]
    pub fn over_tls(&self) -> Option<(Self, u16)> {
        self.tls_port.map(|port| (Self { core_ports: Vec::new(), ..self.clone() }, port))
    }
}

/// What clients take for a node.
pub struct Advertised {
    id: String,
    /// Where it is; `None`: where the client connected to.
    host: Option<IpAddr>,
    port: u16,
    /// Its slots, the last ones included.
    ranges: Vec<(u16, u16)>,
    /// Those that it has a copy of.
    copied: Vec<(u16, u16)>,
    /// Whether the node that tells has a connection to it, or is it.
    is_reached: bool,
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
            port,
            ranges: ranges_of(slots),
            copied: Vec::new(),
            is_reached: true,
        }
    }

    /// The same with copies of these slots, in rising order.
    #[must_use]
    pub fn copying(self, slots: impl Iterator<Item = u16>) -> Self {
        Self { copied: ranges_of(slots), ..self }
    }

    fn has_copy(&self, slot: u16) -> bool {
        contains(&self.copied, slot)
    }

    /// The same, of which is known whether it can be reached.
    #[must_use]
    pub fn reached(self, is_reached: bool) -> Self {
        Self { is_reached, ..self }
    }

    fn host(&self, own: &str) -> String {
        self.host.map_or_else(|| own.to_owned(), |host| host.to_string())
    }
}

fn contains(ranges: &[(u16, u16)], slot: u16) -> bool {
    ranges.get(ranges.partition_point(|(_, last)| *last < slot)).is_some_and(|(first, _)| *first <= slot)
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

/// Slots with the same leader and copies; nodes by their places.
struct Shard {
    leader: usize,
    copies: Vec<usize>,
    ranges: Vec<(u16, u16)>,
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
}

/// The cluster layout that one core reports to clients.
pub struct Topology {
    announced: Option<IpAddr>,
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
        let ports = if by_core { advertising.core_ports.clone() } else { vec![port] };
        let owned = |place: usize| {
            (0..SLOT_COUNT)
                .filter(move |&slot| !by_core || usize::from(routes.of_slot(Slot(slot)).core.0) == place)
        };
        let nodes = ports.into_iter().enumerate().map(|(place, port)| Advertised {
            id: id_of(advertising.cluster, node, place),
            host: None,
            port,
            ranges: ranges_of(owned(place)),
            copied: Vec::new(),
            is_reached: true,
        });
        let nodes: Vec<Advertised> = nodes.collect();
        let own = if by_core { usize::from(own.0) } else { 0 };
        assert!(own < nodes.len(), "every core has a port, or none has");
        Self { announced: advertising.announced, nodes, own, told: Vec::new() }
    }

    /// What the first of these nodes tells.
    #[must_use]
    pub const fn of_nodes(announced: Option<IpAddr>, nodes: Vec<Advertised>) -> Self {
        Self { announced, nodes, own: 0, told: Vec::new() }
    }

    /// The slots of the node in `place`, by the places of the others that have copies of them.
    fn shards(&self, place: usize) -> Vec<Shard> {
        let mut slots: BTreeMap<Vec<usize>, Vec<u16>> = BTreeMap::new();
        let copying: Vec<usize> =
            (0..self.nodes.len()).filter(|at| *at != place && !self.nodes[*at].copied.is_empty()).collect();
        for slot in self.nodes[place].ranges.iter().flat_map(|(first, last)| *first..=*last) {
            let copies = copying.iter().copied().filter(|other| self.nodes[*other].has_copy(slot));
            slots.entry(copies.collect()).or_default().push(slot);
        }
        if slots.is_empty() {
            slots.insert(Vec::new(), Vec::new());
        }
        slots
            .into_iter()
            .map(|(copies, slots)| Shard { leader: place, copies, ranges: ranges_of(slots.into_iter()) })
            .collect()
    }

    /// The id of the node that answers.
    #[must_use]
    pub fn own_id(&self) -> &str {
        &self.nodes[self.own].id
    }

    /// Whether the node that answers is the primary of `slot`.
    pub(super) fn is_own(&self, slot: u16) -> bool {
        contains(&self.nodes[self.own].ranges, slot)
    }

    /// Whether a node has this id.
    #[must_use]
    pub fn knows(&self, id: &[u8]) -> bool {
        self.nodes.iter().any(|node| node.id.as_bytes() == id)
    }

    /// The answers for a client that connected to `local` and speaks `protocol`.
    pub fn told(&mut self, local: IpAddr, protocol: Protocol) -> &Told {
        let host = self.announced.unwrap_or(local);
        let found = self.told.iter().position(|told| (told.host, told.protocol) == (host, protocol));
        let place = found.unwrap_or_else(|| {
            if self.told.len() == TOLD_MAX {
                self.told.remove(0);
            }
            self.told.push(self.tell(host, protocol));
            self.told.len() - 1
        });
        &self.told[place]
    }

    fn tell(&self, host: IpAddr, protocol: Protocol) -> Told {
        let encoded = |write: &dyn Fn(&mut Encoder<'_>)| {
            let mut out = Vec::new();
            write(&mut Encoder::new(&mut out, protocol));
            out
        };
        let name = host.to_string();
        let shards: Vec<Shard> = (0..self.nodes.len()).flat_map(|place| self.shards(place)).collect();
        Told {
            host,
            protocol,
            slots: encoded(&|encoder| self.write_slots(&shards, &name, encoder)),
            shards: encoded(&|encoder| self.write_shards(&shards, &name, encoder)),
            nodes: encoded(&|encoder| encoder.verbatim(self.lines(&name).as_bytes())),
        }
    }

    fn write_slots(&self, shards: &[Shard], host: &str, encoder: &mut Encoder<'_>) {
        let mut ranges: Vec<_> =
            shards.iter().flat_map(|shard| shard.ranges.iter().map(move |range| (*range, shard))).collect();
        ranges.sort_unstable_by_key(|(range, _)| *range);
        encoder.array(ranges.len());
        for ((first, last), shard) in ranges {
            // This reply has no field for health, so clients would connect to every node in it.
            let copies =
                || shard.copies.iter().map(|place| &self.nodes[*place]).filter(|copy| copy.is_reached);
            encoder.array(3 + copies().count());
            encoder.integer(i64::from(first));
            encoder.integer(i64::from(last));
            for node in std::iter::once(&self.nodes[shard.leader]).chain(copies()) {
                encoder.array(4);
                encoder.bulk(node.host(host).as_bytes());
                encoder.integer(i64::from(node.port));
                encoder.bulk(node.id.as_bytes());
                encoder.map(0);
            }
        }
    }

    fn write_shards(&self, shards: &[Shard], host: &str, encoder: &mut Encoder<'_>) {
        encoder.array(shards.len());
        for shard in shards {
            encoder.map(2);
            encoder.bulk(b"slots");
            encoder.array(2 * shard.ranges.len());
            for &(first, last) in &shard.ranges {
                encoder.integer(i64::from(first));
                encoder.integer(i64::from(last));
            }
            encoder.bulk(b"nodes");
            encoder.array(1 + shard.copies.len());
            write_member(&self.nodes[shard.leader], host, "master", encoder);
            shard.copies.iter().for_each(|copy| write_member(&self.nodes[*copy], host, "replica", encoder));
        }
    }

    /// One line a node. There is no bus between nodes: its port is 0.
    fn lines(&self, host: &str) -> String {
        let mut text = String::new();
        for (place, node) in self.nodes.iter().enumerate() {
            let (flags, link) = match node.is_reached {
                true if place == self.own => ("myself,master", "connected"),
                true => ("master", "connected"),
                false => ("master,fail?", "disconnected"),
            };
            let host = node.host(host);
            let _ = write!(text, "{} {host}:{}@0 {flags} - 0 0 0 {link}", node.id, node.port);
            for &(first, last) in &node.ranges {
                let _ =
                    if first == last { write!(text, " {first}") } else { write!(text, " {first}-{last}") };
            }
            text.push('\n');
        }
        text
    }

    /// The text of CLUSTER INFO.
    #[must_use]
    pub fn info(&self) -> String {
        let nodes = self.nodes.len();
        let serving = self.nodes.iter().filter(|node| !node.ranges.is_empty()).count();
        format!(
            "cluster_state:ok\r\ncluster_slots_assigned:{SLOT_COUNT}\r\ncluster_slots_ok:{SLOT_COUNT}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{serving}\r\n\
             cluster_current_epoch:0\r\ncluster_my_epoch:0\r\ncluster_stats_messages_sent:0\r\n\
             cluster_stats_messages_received:0\r\ntotal_cluster_links_buffer_limit_exceeded:0\r\n"
        )
    }
}

fn write_member(node: &Advertised, host: &str, role: &str, encoder: &mut Encoder<'_>) {
    let host = node.host(host);
    encoder.map(7);
    encoder.bulk(b"id");
    encoder.bulk(node.id.as_bytes());
    encoder.bulk(b"port");
    encoder.integer(i64::from(node.port));
    for (field, value) in [("ip", &host[..]), ("endpoint", &host), ("role", role)] {
        encoder.bulk(field.as_bytes());
        encoder.bulk(value.as_bytes());
    }
    encoder.bulk(b"replication-offset");
    encoder.integer(0);
    encoder.bulk(b"health");
    encoder.bulk(if node.is_reached { b"online" } else { b"fail" });
}

/// 40 hexadecimal digits that stay the same as long as the data directory lives: the node, the place, most of the cluster.
fn id_of(cluster: ClusterId, node: NodeId, place: usize) -> String {
    format!("{:012x}{place:04x}{:024x}", node.0 & 0xffff_ffff_ffff, cluster.0 >> 32)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use pinion_shard::layout::{Founding, Layout, Wanted};

    use super::*;

    const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn topology(cores: u16, groups: u32, core_ports: Vec<u16>, own: u16) -> Topology {
        let founding = Founding::alone(ClusterId(u128::MAX), NodeId(7));
        let layout = Layout::found(&Wanted { cores, groups: Some(groups), founding });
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
