//! The settings that list the nodes of a cluster.

use std::net::{Ipv4Addr, SocketAddr};

use pinion_protocol::endpoint::{Endpoint, HostName};
use pinion_protocol::handshake::{Change, member_id, show_placement};
use pinion_protocol::tls::NodeFiles;
use pinion_state::limits::{MEMBERS_MAX, NODES_MAX, REPLICATION_FACTOR, VOTER_SETS_MAX};
use pinion_state::placement::VoterSet;

use super::values::parse_bool;
use super::{ConfigError, Given};

/// The nodes of a cluster, and which of them this is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nodes {
    /// The nodes that are given by IP address: where the first core of each listens to the others.
    pub all: Vec<SocketAddr>,
    /// The nodes that are given by host name.
    pub named: Vec<Endpoint>,
    /// This one. If it has a name, the IP address is unspecified until the start resolves the name.
    pub own: SocketAddr,
    /// The host name of this one, if it is given by name.
    pub own_name: Option<HostName>,
    /// What the cluster is called; it may be empty.
    pub cluster_name: String,
    /// Whether it joins a cluster that exists, if it is no member yet, and in whose place.
    pub join: Option<Change>,
    /// Voters of each data group, if that is said.
    pub replication_factor: Option<u8>,
    /// The sets of [`Nodes::endpoints`] on which data groups are bootstrapped, if that is said.
    pub placement: Vec<VoterSet>,
}

impl Nodes {
    /// All nodes, this one included.
    #[must_use]
    pub fn endpoints(&self) -> Vec<Endpoint> {
        Endpoint::join(&self.all, &self.named)
    }

    /// This node's entry in [`Nodes::endpoints`].
    #[must_use]
    pub fn own_endpoint(&self) -> Endpoint {
        self.own_name.clone().map_or(self.own.into(), |name| Endpoint::Name(name, self.own.port()))
    }

    pub(super) fn show(&self) -> String {
        show_nodes(&self.endpoints())
    }

    pub(super) fn show_placement(&self) -> String {
        show_placement(&self.placement, &self.endpoints())
    }
}

impl Given {
    /// The files for TLS between nodes.
    pub(super) fn nodes_tls(&self) -> Result<NodeFiles, ConfigError> {
        Ok(NodeFiles {
            cert: self.path("nodes-tls-cert-file")?,
            key: self.path("nodes-tls-key-file")?,
            ca: self.path("nodes-tls-ca-cert-file")?,
        })
    }

    /// The nodes that are named, if any are.
    pub(super) fn nodes(&self, cores: usize) -> Result<Option<Nodes>, ConfigError> {
        let Some(all) = self.listed_nodes()? else { return Ok(None) };
        let exposed = self.value("nodes-exposed", parse_bool)?.unwrap_or(false);
        let expected = format!(
            "one of --nodes ({}), with a port followed by enough ports for {cores} cores",
            show_nodes(&all)
        );
        let own = self.value("node", |text| {
            let own = text.trim().parse().ok().filter(|own| all.contains(own));
            let fits = |own: &Endpoint| usize::from(own.port()) + cores <= usize::from(u16::MAX) + 1;
            own.filter(fits).ok_or_else(|| expected.clone())
        })?;
        let own = own.ok_or(ConfigError::WhichNode)?;
        if !self.nodes_tls()?.are_given() && !exposed {
            self.refuse_exposed(&all)?;
        }
        let replication_factor = self.count("replication-factor")?;
        let cluster_name = self.value("cluster-name", parse_name)?.unwrap_or_default();
        let voters = usize::from(replication_factor.unwrap_or(REPLICATION_FACTOR));
        let placement =
            self.value("placement", |text| parse_placement(text, &all, voters))?.unwrap_or_default();
        let (all, named) = Endpoint::split(&all);
        Ok(Some(Nodes {
            placement,
            all,
            named,
            own: own.address().unwrap_or((Ipv4Addr::UNSPECIFIED, own.port()).into()),
            own_name: own.name().cloned(),
            cluster_name,
            replication_factor,
            join: self.join()?,
        }))
    }

    /// How this node joins a cluster, if it does.
    pub(super) fn join(&self) -> Result<Option<Change>, ConfigError> {
        let join = self.value("join", parse_join)?.flatten();
        let is_reader = self.value("read-replica", |text| match parse_bool(text)? {
            true if join != Some(Change::Join(None)) => {
                Err("no, or yes together with --join and the peer address of a member".to_owned())
            }
            is_reader => Ok(is_reader),
        })?;
        Ok(if is_reader == Some(true) { Some(Change::JoinAsReader) } else { join })
    }

    /// The nodes in `nodes`. A node that joins adds the member that `join` names, and itself.
    pub(super) fn listed_nodes(&self) -> Result<Option<Vec<Endpoint>>, ConfigError> {
        let listed = self.value("nodes", parse_nodes)?;
        let contact = self.value("join", |text| Ok(parse_contact(text)))?.flatten();
        if listed.is_none() && contact.is_none() {
            return Ok(None);
        }
        let mut all = listed.unwrap_or_default();
        if self.value("join", parse_join)?.flatten().is_some() {
            let expected = "this node's peer address, like db4:7400, and another one than in --join";
            let parse = |text: &str| {
                let own = text.trim().parse().ok().filter(|own| Some(own) != contact.as_ref());
                own.ok_or_else(|| expected.to_owned())
            };
            let own = self.value("node", parse)?;
            for node in contact.into_iter().chain(own) {
                if !all.contains(&node) {
                    all.push(node);
                }
            }
        }
        Ok(Some(all))
    }

    /// Fails if another machine may reach one of the peer ports.
    fn refuse_exposed(&self, nodes: &[Endpoint]) -> Result<(), ConfigError> {
        match nodes.iter().find(|node| !node.is_loopback()) {
            None => Ok(()),
            Some(&Endpoint::Ip(node)) => Err(ConfigError::NodesExposed { node }),
            Some(Endpoint::Name(name, _)) => {
                let expected = format!(
                    "loopback addresses only, and {name} may be another one. Without TLS, anyone who \
                     reaches the peer ports can read and change all data. Set --nodes-tls-cert-file, \
                     --nodes-tls-key-file and --nodes-tls-ca-cert-file, or isolate the network and pass \
                     --nodes-exposed yes"
                );
                self.value("nodes", |_| Err::<(), _>(expected.clone())).map(drop)
            }
        }
    }
}

/// Sets of so many `voters` among `all`: addresses with `+` between them, and blanks or commas between sets.
fn parse_placement(text: &str, all: &[Endpoint], voters: usize) -> Result<Vec<VoterSet>, String> {
    let parse = |word: &str| {
        let named: Vec<Endpoint> = word.split('+').map(|node| node.parse().ok()).collect::<Option<_>>()?;
        (all.len() <= MEMBERS_MAX)
            .then(|| VoterSet::of(all, &named))
            .filter(|set| named.len() == voters && set.0.count_ones() as usize == voters)
    };
    let sets: Option<Vec<_>> = words(text).map(parse).collect();
    sets.filter(|sets| sets.len() <= VOTER_SETS_MAX).ok_or_else(|| {
        format!(
            "up to {VOTER_SETS_MAX} sets of {voters} addresses from --nodes ({}), with + between \
             addresses and spaces between sets; remove it after the first start",
            show_nodes(all)
        )
    })
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split([' ', ',', '\t', '\n']).filter(|word| !word.is_empty())
}

pub(super) fn parse_name(text: &str) -> Result<String, String> {
    let is_name = text.len() <= 64 && text.bytes().all(|byte| byte.is_ascii_graphic());
    is_name
        .then(|| text.to_owned())
        .ok_or_else(|| "up to 64 ASCII characters without spaces, like shop-eu".to_owned())
}

/// The member that `join` names by its peer address, if it does.
fn parse_contact(text: &str) -> Option<Endpoint> {
    text.trim().parse().ok()
}

/// "yes", "no", the id of a member, or the peer address of one.
fn parse_join(text: &str) -> Result<Option<Change>, String> {
    match (parse_bool(text), member_id(text.trim())) {
        (Ok(joins), _) => Ok(joins.then_some(Change::Join(None))),
        (_, Some(lost)) => Ok(Some(Change::Join(Some(lost)))),
        _ if parse_contact(text).is_some() => Ok(Some(Change::Join(None))),
        _ => Err("yes, no, the peer address of a member, like db1:7400, or the id of a member in 12 \
                  hexadecimal digits, like 0c5f8a90b3d1"
            .to_owned()),
    }
}

/// What was read.
pub fn show_join(join: Option<Change>) -> String {
    match join {
        Some(Change::Join(None) | Change::JoinAsReader) => "yes".to_owned(),
        Some(Change::Join(Some(lost))) => format!("{lost:012x}"),
        _ => "no".to_owned(),
    }
}

/// Parses distinct endpoints, separated by blanks or commas.
fn parse_nodes(text: &str) -> Result<Vec<Endpoint>, String> {
    let nodes: Option<Vec<Endpoint>> = words(text).map(|word| word.parse().ok()).collect();
    let once = |nodes: &Vec<Endpoint>| (1..nodes.len()).all(|at| !nodes[..at].contains(&nodes[at]));
    let possible = |nodes: &Vec<Endpoint>| (1..=NODES_MAX).contains(&nodes.len()) && once(nodes);
    nodes.filter(possible).ok_or_else(|| {
        format!(
            "1 to {NODES_MAX} distinct host names or addresses with ports, like \"db1:7400 db2:7400 \
             10.0.0.3:7400\""
        )
    })
}

/// Them all, as they were read.
fn show_nodes(nodes: &[Endpoint]) -> String {
    let shown: Vec<String> = nodes.iter().map(Endpoint::to_string).collect();
    shown.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_addresses_with_ports() {
        let shown = |text| parse_nodes(text).map(|nodes| show_nodes(&nodes));
        assert_eq!(shown("127.0.0.1:1, [::1]:2"), Ok("127.0.0.1:1 [::1]:2".to_owned()));
        assert_eq!(shown("a:1 B.example:2"), Ok("a:1 b.example:2".to_owned()));
        for text in ["", "127.0.0.1:1 127.0.0.1:1", "127.0.0.1 127.0.0.2", "a:1 A:1", "a b"] {
            assert!(parse_nodes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_placement_names_sets_of_nodes() {
        let all = parse_nodes("[::1]:4 [::1]:1 [::1]:3 [::1]:2").unwrap();
        let parse = |text: &str| parse_placement(&text.replace(':', "[::1]:"), &all, 3);
        assert_eq!(parse(":3+:2+:1, :1+:2+:4"), Ok(vec![VoterSet(0b0111), VoterSet(0b1011)]));
        for text in [
            ":1+:2",
            ":1+:2+:2",
            ":1+:2+:5",
            ":1+:2+:3+:4",
            ":1+:2+:3+:3",
            ":1+:2+:3+",
            &":1+:2+:3 ".repeat(65),
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn who_joins_names_whose_place_it_takes() {
        for text in ["no", "yes", "0c5f8a90b3d1"] {
            assert_eq!(parse_join(text).map(show_join), Ok(text.to_owned()));
        }
        for text in ["", "maybe", "000000000000", "c5f8a90b3d1", "0c5f8a90b3d1f"] {
            assert!(parse_join(text).is_err(), "{text}");
        }
    }
}
