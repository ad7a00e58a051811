//! The handshake message, by which both ends of a connection between nodes identify themselves.
//!
//! The message is JSON, so that a later version can add fields. A node that is not bootstrapped yet
//! has no cluster. It asks the other nodes for their handshakes, and bootstrapped nodes answer too.
//! A joining node does the same until the others list it as a member.

use std::net::{IpAddr, SocketAddr};

use pinion_state::limits::{MEMBERS_MAX, VOTER_SETS_MAX};
use pinion_state::members::{Level, Members};
use pinion_state::placement::VoterSet;
use pinion_state::{ClusterId, Layout, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::endpoint::{Endpoint, HostName};

/// The newest version of the peer protocol that this program speaks.
pub const PROTOCOL: u32 = 8;
/// The oldest, which is that of release 0.3.
pub const PROTOCOL_MIN: u32 = 7;
/// The first in which a node reports the progress of its logs.
pub const PROTOCOL_OF_PROGRESS: u32 = 8;
/// The most endpoints of other members that a node passes on in one message.
pub const KNOWN_MAX: usize = 32;

/// A node's description of itself: its identity, its cluster and its protocol versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handshake {
    /// The newest version of what nodes tell each other that it speaks.
    pub protocol: u32,
    /// The oldest.
    #[serde(default)]
    pub protocol_min: u32,
    /// What it is capable of: the highest [`Level`] that its program has.
    #[serde(default)]
    pub level: u16,
    /// The level in force in the cluster, as far as it knows.
    #[serde(default)]
    pub level_in_force: u16,
    /// The version of the program, for people.
    pub version: String,
    /// The cluster, in hexadecimal. `None` during the bootstrap.
    pub cluster: Option<String>,
    /// What its configuration calls the cluster, if anything.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cluster_name: String,
    /// The node.
    pub node: u64,
    /// The members of the cluster that the node knows. Empty during the bootstrap.
    pub members: Vec<u64>,
    /// Those of them that are read replicas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub readers: Vec<u64>,
    /// Rises whenever the members change.
    pub members_version: u64,
    /// The nodes that the cluster was bootstrapped with.
    pub founders: Vec<u64>,
    /// Where other members are, as far as it knows. In a large cluster, only those whose ids follow its own.
    pub known: Vec<SocketAddr>,
    /// The same for members that have a host name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub known_names: Vec<Endpoint>,
    /// What it wants to change about the members, if it is none.
    pub change: Option<Change>,
    /// The nodes that the configuration gives by IP address.
    pub nodes: Vec<SocketAddr>,
    /// The nodes that it gives by host name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub named_nodes: Vec<Endpoint>,
    /// Where this node listens to the others.
    pub address: SocketAddr,
    /// Its host name in the configuration. Other nodes then dial the name, because the address may change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_name: Option<HostName>,
    /// In the first message on a link: the [endpoint](Handshake::endpoint) that it meant to reach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dialed: Option<Endpoint>,
    /// Data groups.
    pub groups: u32,
    /// Voters of each of them; `None`: one on every member.
    pub replication_factor: Option<u8>,
    /// The [sets](VoterSet) of `founders` on which they began; of `nodes` while there is no cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub placement: Vec<u8>,
    /// Cores of the node.
    pub cores: u16,
    /// The core that speaks.
    pub core: u16,
    /// The address that clients are told; `None`: that of the node.
    pub client_host: Option<IpAddr>,
    /// The host name that clients are told, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_host_name: Option<HostName>,
    /// The port that clients connect to.
    pub client_port: u16,
    /// The port for those that speak TLS, if there is one.
    pub client_tls_port: Option<u16>,
}

/// What somebody who is no member asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// To become one, in the place of this member if there is one.
    Join(Option<u64>),
    /// That this member is none any more.
    Remove(u64),
    /// To become a read replica.
    JoinAsReader,
    /// Like `Remove`, even if the member is stopped and has the only copies of S3 objects. Only a tool sends it. A
    /// program below feature level 3 cannot read it, and does not refuse `Remove` for that reason.
    RemoveLost(u64),
}

impl Handshake {
    /// What a node with this layout says of itself. `nodes` is the list of its configuration, and `address` its own in it.
    #[must_use]
    pub fn of(layout: &Layout, nodes: Vec<SocketAddr>, address: SocketAddr) -> Self {
        Self {
            protocol: PROTOCOL,
            protocol_min: PROTOCOL_MIN,
            level: Level::OWN.0,
            level_in_force: 0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: Some(format!("{:032x}", layout.cluster.0)),
            cluster_name: String::new(),
            node: layout.node.0,
            members: nodes_of(&layout.founders),
            readers: Vec::new(),
            members_version: 0,
            founders: nodes_of(&layout.founders),
            known: Vec::new(),
            known_names: Vec::new(),
            named_nodes: Vec::new(),
            host_name: None,
            dialed: None,
            change: None,
            nodes,
            address,
            groups: u32::try_from(layout.groups.len()).expect("within its limit"),
            replication_factor: layout.replication_factor,
            placement: Vec::new(),
            cores: layout.cores,
            core: 0,
            client_host: None,
            client_host_name: None,
            client_port: 0,
            client_tls_port: None,
        }
        .placing(&layout.placement)
    }

    /// The peer address by which the other nodes know this one.
    #[must_use]
    pub fn endpoint(&self) -> Endpoint {
        self.host_name.clone().map_or(self.address.into(), |name| Endpoint::Name(name, self.address.port()))
    }

    /// The list of nodes in its configuration.
    #[must_use]
    pub fn listed(&self) -> Vec<Endpoint> {
        Endpoint::join(&self.nodes, &self.named_nodes)
    }

    /// Where other members are, as far as it knows.
    #[must_use]
    pub fn known_endpoints(&self) -> Vec<Endpoint> {
        Endpoint::join(&self.known, &self.known_names)
    }

    /// The same with this placement.
    #[must_use]
    pub fn placing(self, sets: &[VoterSet]) -> Self {
        Self { placement: sets.iter().map(|set| set.0).collect(), ..self }
    }

    /// Those of its placement.
    #[must_use]
    pub fn voter_sets(&self) -> Vec<VoterSet> {
        self.placement.iter().copied().map(VoterSet).collect()
    }

    /// What somebody says who is no node, and asks these ones who belongs to their cluster, or wants that changed.
    #[must_use]
    pub fn of_nobody(nodes: Vec<SocketAddr>, change: Option<Change>) -> Self {
        Self {
            protocol: PROTOCOL,
            protocol_min: PROTOCOL_MIN,
            level: Level::OWN.0,
            level_in_force: 0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: None,
            cluster_name: String::new(),
            node: 0,
            members: Vec::new(),
            readers: Vec::new(),
            members_version: 0,
            founders: Vec::new(),
            nodes,
            known: Vec::new(),
            known_names: Vec::new(),
            named_nodes: Vec::new(),
            host_name: None,
            dialed: None,
            change,
            address: SocketAddr::from(([0; 4], 0)),
            groups: 0,
            replication_factor: None,
            placement: Vec::new(),
            cores: 0,
            core: 0,
            client_host: None,
            client_host_name: None,
            client_port: 0,
            client_tls_port: None,
        }
    }

    /// Decodes a handshake.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn read(bytes: &[u8]) -> Result<Self, String> {
        let handshake: Self = serde_json::from_slice(bytes)
            .map_err(|error| format!("its handshake message is malformed: {error}"))?;
        let nodes =
            if handshake.cluster.is_some() { handshake.founders.len() } else { handshake.listed().len() };
        let fits = handshake.placement.len() <= VOTER_SETS_MAX
            && handshake.voter_sets().iter().all(|set| set.fits(nodes));
        fits.then_some(handshake).ok_or_else(|| "its handshake message has an invalid placement".to_owned())
    }

    /// Encodes this handshake. It omits a node list that is too long for a bootstrap.
    ///
    /// # Panics
    /// Never: every handshake can be serialized.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        if self.nodes.len() + self.named_nodes.len() > MEMBERS_MAX {
            return Self { nodes: Vec::new(), named_nodes: Vec::new(), ..self.clone() }.to_bytes();
        }
        serde_json::to_vec(self).expect("a card is numbers and text")
    }

    /// The version that two nodes speak to each other: the newest that both know. Release 0.2 has the
    /// version of 0.3, so only its level shows that it is too old.
    #[must_use]
    pub fn protocol_with(&self, other: &Self) -> Option<u32> {
        let newest = self.protocol.min(other.protocol);
        (newest >= self.protocol_min.max(other.protocol_min) && other.level >= Level::MIN.0).then_some(newest)
    }

    /// Which of two nodes lacks a level that either knows to be in force, if one does (M1).
    #[must_use]
    pub fn lack_of_level(&self, other: &Self) -> Option<String> {
        let in_force = self.level_in_force.max(other.level_in_force);
        let lacking = [self, other].into_iter().find(|handshake| handshake.level < in_force)?;
        let (node, address, level) = (lacking.node, lacking.endpoint(), lacking.level);
        Some(format!(
            "level {in_force} is in force in the cluster, and node {node:012x} at {address} has only {level}: start it with a newer program"
        ))
    }

    /// Why this node rejects another, if it does. M8: each checks the other's handshake.
    #[must_use]
    pub fn objection(&self, other: &Self) -> Option<String> {
        let Self { protocol, cluster, node, .. } = self;
        let name = format!("node {:012x} at {}", other.node, other.endpoint());
        if other.level < Level::MIN.0 {
            return Some(format!(
                "{name} runs a release before 0.3, which cannot share a cluster with Pinion {}. Stop all nodes \
                 before you start the new version on any, or first upgrade them one at a time to 0.3",
                self.version
            ));
        }
        if self.protocol_with(other).is_none() {
            return Some(format!(
                "{name} speaks peer protocol version {} and node {node:012x} speaks {protocol}, with no \
                 version in common: run the same version of Pinion on all nodes",
                other.protocol
            ));
        }
        if other.cluster != *cluster {
            let of = |cluster: &Option<String>| cluster.clone().unwrap_or_else(|| "none yet".to_owned());
            return Some(format!(
                "{name} belongs to another cluster ({}) than node {node:012x} ({}): give each node the addresses of its own cluster",
                of(&other.cluster),
                of(cluster)
            ));
        }
        if other.node == *node {
            return Some(format!(
                "{name} has the id of this node: its data directory is a copy of this one's; start it with its own"
            ));
        }
        let [own, theirs] = [self, other].map(|handshake| {
            (handshake.groups, handshake.replication_factor.unwrap_or(0), &handshake.placement)
        });
        if own != theirs {
            return Some(format!(
                "{name} was created with different groups, replication factor or placement {theirs:?} \
                 than node {node:012x} {own:?}: replace the node that differs from the rest"
            ));
        }
        if let Some(lack) = self.lack_of_level(other) {
            return Some(lack);
        }
        // Who has the newer list knows who came and who went.
        let newer = if other.members_version > self.members_version { other } else { self };
        let gone = [self, other].into_iter().find(|handshake| !newer.members.contains(&handshake.node))?;
        Some(format!(
            "node {:012x} at {} is no member of the cluster, or not any more: to join it anew, start it with another directory and --join",
            gone.node,
            gone.endpoint()
        ))
    }

    /// Why two nodes do not mean the same cluster, if so. It is asked at a first start: members know one another by the cluster's id.
    #[must_use]
    pub fn other_name(&self, other: &Self) -> Option<String> {
        (self.cluster_name != other.cluster_name).then(|| {
            format!(
                "the nodes do not agree on the name of the cluster: {} has {:?}, {} has {:?}; check --nodes, and give all the same --cluster-name",
                self.endpoint(), self.cluster_name, other.endpoint(), other.cluster_name
            )
        })
    }

    /// Takes note of another list of members.
    pub fn follow(&mut self, members: &Members) {
        self.members_version = members.version;
        self.level_in_force = members.level.0;
        self.members = nodes_of(&members.all().collect::<Vec<_>>());
        self.members.sort_unstable();
        self.readers = nodes_of(&members.readers);
    }

    /// Why this node cannot be bootstrapped together with another, if so. M3: both lists are shown.
    #[must_use]
    pub fn disagreement(&self, other: &Self) -> Option<String> {
        if self.protocol_with(other).is_none() {
            return self.objection(other);
        }
        if let Some(names) = self.other_name(other) {
            return Some(names);
        }
        let sorted = |handshake: &Self| {
            let mut nodes = handshake.listed();
            nodes.sort_unstable();
            nodes
        };
        if sorted(self) != sorted(other) {
            return Some(format!(
                "the nodes do not agree on who belongs to the cluster: {} has {:?}, {} has {:?}; give all the same --nodes",
                self.endpoint(),
                self.listed(),
                other.endpoint(),
                other.listed()
            ));
        }
        if self.replication_factor != other.replication_factor {
            let [own, theirs] = [self, other].map(|handshake| {
                format!("{} has {}", handshake.endpoint(), handshake.replication_factor.unwrap_or(0))
            });
            return Some(format!(
                "the nodes do not agree on the replication factor: {own}, {theirs}; give all the same --replication-factor"
            ));
        }
        if self.placement != other.placement {
            let [own, theirs] = [self, other].map(|handshake| {
                format!(
                    "{} has {:?}",
                    handshake.endpoint(),
                    show_placement(&handshake.voter_sets(), &handshake.listed())
                )
            });
            return Some(format!(
                "the nodes do not agree on the placement: {own}, {theirs}; give all the same --placement"
            ));
        }
        self.other_groups(other)
    }

    /// The same of the number of data groups alone.
    #[must_use]
    pub fn other_groups(&self, other: &Self) -> Option<String> {
        (self.groups != other.groups).then(|| {
            format!(
                "the nodes do not agree on the number of data groups: {} has {}, {} has {}; give all the same --groups",
                self.endpoint(), self.groups, other.endpoint(), other.groups
            )
        })
    }

    /// The address that clients are told for this node, if there is one for those like them.
    #[must_use]
    pub fn client_address(&self, over_tls: bool) -> Option<SocketAddr> {
        let port =
            if over_tls { self.client_tls_port } else { Some(self.client_port).filter(|&port| port > 0) };
        port.map(|port| SocketAddr::new(self.client_host.unwrap_or(self.address.ip()), port))
    }
}

/// Formats sets of `nodes` as a configuration names them.
pub fn show_placement(sets: &[VoterSet], nodes: &[Endpoint]) -> String {
    let nodes: Vec<&Endpoint> = nodes.iter().collect();
    let show =
        |set: &VoterSet| set.among(&nodes).iter().map(ToString::to_string).collect::<Vec<_>>().join("+");
    sets.iter().map(show).collect::<Vec<_>>().join(" ")
}

fn nodes_of(replicas: &[ReplicaId]) -> Vec<u64> {
    replicas.iter().map(|replica| replica.node().0).collect()
}

/// The id of a member, as people are told it: 12 hexadecimal digits.
#[must_use]
pub fn member_id(text: &str) -> Option<u64> {
    let is_id = text.len() == 12 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    u64::from_str_radix(text, 16).ok().filter(|id| is_id && *id > 0)
}

/// The name of a cluster with these members: every one of them comes to the same.
#[must_use]
pub fn cluster_of(members: &[NodeId]) -> ClusterId {
    let mut members = members.to_vec();
    members.sort_unstable();
    let mut hash = Sha256::new();
    members.iter().for_each(|node| hash.update(node.0.to_le_bytes()));
    let bytes = hash.finalize();
    ClusterId(u128::from_le_bytes(*bytes.first_chunk().expect("32 bytes")))
}

#[cfg(test)]
mod testing;

#[cfg(test)]
mod tests {
    use super::testing::handshake;
    use super::*;

    /// M8: who belongs to another cluster, is nobody's member, or has this node's own identity is refused.
    #[test]
    fn only_members_of_the_own_cluster_are_spoken_to() {
        let own = handshake(1);
        assert_eq!(own.objection(&handshake(2)), None);
        let strangers = [
            (Handshake { cluster: Some("d".to_owned()), ..handshake(2) }, "another cluster"),
            (Handshake { cluster: None, ..handshake(2) }, "none yet"),
            (Handshake { node: 1, ..handshake(2) }, "a copy"),
            (Handshake { node: 9, ..handshake(2) }, "no member"),
            (Handshake { protocol: 1, ..handshake(2) }, "version 1"),
            (Handshake { protocol: 6, level: 0, ..handshake(2) }, "Stop all nodes"),
            (Handshake { protocol: 7, level: 1, ..handshake(2) }, "Stop all nodes"),
        ];
        for (stranger, why) in strangers {
            let objection = own.objection(&stranger).expect("it does not belong here");
            assert!(objection.contains(why), "{objection}");
        }
        assert_eq!(Handshake::read(&own.to_bytes()), Ok(own));
    }

    #[test]
    fn the_card_of_the_largest_cluster_fits_a_greeting() {
        use pinion_state::limits::NODES_MAX;
        let longest: Endpoint = format!("{}:65535", vec!["n".repeat(62); 4].join(".")).parse().unwrap();
        let ids = |count| vec![(1 << 48) - 1; count];
        for listed in [MEMBERS_MAX, NODES_MAX] {
            let large = Handshake {
                members: ids(NODES_MAX),
                founders: ids(MEMBERS_MAX),
                known_names: vec![longest.clone(); KNOWN_MAX],
                nodes: Vec::new(),
                named_nodes: vec![longest.clone(); listed],
                ..handshake(1)
            };
            assert!(large.to_bytes().len() < crate::packet::GREETING_BYTES_MAX * 3 / 4);
        }
    }

    #[test]
    fn nodes_speak_the_newest_version_that_both_know() {
        let of = |node, protocol_min, protocol| Handshake { protocol_min, protocol, ..handshake(node) };
        for (min, max, spoken) in [(1, 2, None), (2, 3, Some(3)), (3, 9, Some(4)), (5, 6, None)] {
            let (own, other) = (of(1, 3, 4), of(2, min, max));
            assert_eq!((own.protocol_with(&other), other.protocol_with(&own)), (spoken, spoken));
            assert_eq!(own.objection(&other).is_none(), spoken.is_some());
            assert_eq!(own.disagreement(&other).is_none(), spoken.is_some());
        }
    }

    /// M7: who was replaced is refused by all who know it, and told so by them, whatever it knows itself.
    #[test]
    fn who_was_replaced_is_no_member_any_more() {
        let gone = handshake(3);
        let new = Handshake { node: 4, members: vec![1, 2, 4], members_version: 1, ..handshake(3) };
        let (knows, late) =
            (Handshake { members: vec![1, 2, 4], members_version: 1, ..handshake(1) }, handshake(2));
        assert!(knows.objection(&gone).is_some() && gone.objection(&knows).is_some());
        assert_eq!((knows.objection(&new), late.objection(&new)), (None, None));
    }

    /// M3: nodes that were told different things are not bootstrapped together, and both lists are
    /// shown.
    #[test]
    fn nodes_that_disagree_are_not_founded() {
        let own = handshake(1);
        assert_eq!(own.disagreement(&handshake(2)), None);
        let mut other = handshake(2);
        other.nodes.pop();
        let both = own.disagreement(&other).expect("the lists differ");
        assert!(both.contains(&format!("{:?}", own.nodes)) && both.contains(&format!("{:?}", other.nodes)));
        let more = own
            .disagreement(&Handshake { replication_factor: Some(5), ..handshake(2) })
            .expect("the factors differ");
        assert!(more.contains("has 3") && more.contains("has 5"), "{more}");
        let named = Handshake { cluster_name: "shop".to_owned(), ..handshake(2) };
        assert!(own.disagreement(&named).expect("the names differ").contains(r#"has "shop""#));
        let fewer = own.disagreement(&Handshake { groups: 3, ..handshake(2) }).expect("the groups differ");
        assert!(fewer.contains("has 4") && fewer.contains("has 3"), "{fewer}");
    }

    #[test]
    fn a_cluster_is_named_alike_by_all_members() {
        let ids = [NodeId(3), NodeId(1), NodeId(2)];
        assert_eq!(cluster_of(&ids), cluster_of(&[NodeId(1), NodeId(2), NodeId(3)]));
        assert_ne!(cluster_of(&ids), cluster_of(&ids[1..]));
    }

    #[test]
    fn a_placement_is_agreed_on_and_never_overlooked() {
        let placed = handshake(1).placing(&[VoterSet(0b111)]);
        let said = placed.disagreement(&handshake(2)).expect("one has none");
        assert!(
            said.contains(r#""10.0.0.1:7400+10.0.0.2:7400+10.0.0.3:7400", 10.0.0.2:7400 has """#),
            "{said}"
        );
        assert!(
            placed.objection(&handshake(2)).is_some_and(|why| why.contains("was created with different"))
        );
        assert!(Handshake::read(&handshake(1).placing(&[VoterSet(0b1011)]).to_bytes()).is_err());
    }
}
