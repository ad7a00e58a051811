//! Which nodes are listed as the replicas of a primary.
//!
//! | reply | read replicas | followers with copies of all slots of the primary |
//! |---|---|---|
//! | SLOTS | for every range, while reachable | no |
//! | SHARDS | in every shard that has slots | yes |
//! | NODES, REPLICAS | under one primary each | no |
//! | NODES for Lettuce | as extra entries | as extra entries |
//!
//! A follower has the address of another primary, and most clients keep one role per address. The
//! decisions page in `docs/internals` says what each of them does with a second role.

use std::fmt::Write as _;
use std::net::IpAddr;

use pinion_protocol::resp::{Encoder, Protocol};

use super::{Advertised, Condition, Topology};

/// The name of the connections on which Lettuce reads the topology.
const LETTUCE: &[u8] = b"lettuce#ClusterTopologyRefresh";
/// Lettuce gets this many entries for each primary, and more if there are read replicas.
const ENTRIES_MIN: usize = 2;
/// The number of an entry is one hexadecimal digit of its id.
const ENTRIES_MAX: usize = 15;

/// The primary under which a read replica is listed.
pub struct Upstream {
    pub host: String,
    pub port: u16,
    pub is_reached: bool,
}

impl Advertised {
    /// The same as a read replica, or not. A read replica that stands in for an unknown leader is a primary.
    pub(in crate::routing) fn with_role(self, is_read_replica: bool) -> Self {
        Self { is_read_replica: is_read_replica && self.ranges.is_empty(), ..self }
    }

    fn is_reachable(&self) -> bool {
        self.port > 0 && self.condition == Condition::Up
    }

    /// Whether this node can serve all reads of `primary` from its own replicas.
    pub(super) fn is_replica_of(&self, primary: &Self) -> bool {
        self.has_copy_of(primary) && self.id != primary.id
    }
}

impl Topology {
    /// Assigns the read replicas to the primaries in turn. Nodes with the same view reach the same result.
    pub(in crate::routing) fn with_read_replicas_assigned(mut self) -> Self {
        let (replicas, primaries) = self.by_role();
        for (rank, replica) in replicas.into_iter().enumerate() {
            let mut from_rank = primaries.iter().copied().cycle().skip(rank).take(primaries.len());
            self.nodes[replica].primary = from_rank.find(|&place| !self.nodes[place].ranges.is_empty());
        }
        self
    }

    /// The places of the read replicas and of the other nodes, each in the order of their ids.
    fn by_role(&self) -> (Vec<usize>, Vec<usize>) {
        let mut places: Vec<usize> = (0..self.nodes.len()).collect();
        places.sort_by_key(|&place| &self.nodes[place].id);
        places.into_iter().partition(|&place| self.nodes[place].is_read_replica)
    }

    pub(super) fn reachable_read_replicas(&self) -> Vec<&Advertised> {
        self.nodes.iter().filter(|node| node.is_read_replica && node.is_reachable()).collect()
    }

    /// `None` unless the node that answers is a read replica.
    pub(in crate::routing) fn upstream(&self) -> Option<Upstream> {
        let primary = &self.nodes[self.nodes[self.own].primary?];
        let host = self.preferred_name(primary).map_or_else(|| primary.ip("?"), str::to_owned);
        Some(Upstream { host, port: primary.port, is_reached: primary.is_reachable() })
    }

    /// Writes the reply to CLUSTER REPLICAS for the known node `id`.
    pub fn write_replicas(&self, id: &[u8], local: IpAddr, encoder: &mut Encoder<'_>) {
        let place = self.nodes.iter().position(|node| node.id.as_bytes() == id).expect("the node is known");
        if self.nodes[place].is_read_replica {
            return encoder.error(b"ERR The specified node is not a master");
        }
        let host = self.announced.unwrap_or(local).to_string();
        let replicas = || (0..self.nodes.len()).filter(|&replica| self.nodes[replica].primary == Some(place));
        encoder.array(replicas().count());
        replicas().for_each(|replica| encoder.bulk(self.line(replica, &host, true).as_bytes()));
    }

    /// The reply to CLUSTER NODES for a connection named `client_name`.
    pub fn nodes_for(&mut self, client_name: &[u8], local: IpAddr, protocol: Protocol) -> &[u8] {
        let place = self.place_of_told(local, protocol);
        if client_name != LETTUCE {
            return &self.told[place].nodes;
        }
        if self.told[place].nodes_for_lettuce.is_empty() {
            let text = self.lines_for_lettuce(&self.told[place].host.to_string());
            Encoder::new(&mut self.told[place].nodes_for_lettuce, protocol).verbatim(text.as_bytes());
        }
        &self.told[place].nodes_for_lettuce
    }

    /// The line of each node, followed by entries that name the replicas of each primary.
    ///
    /// - Lettuce reads keys from any entry that names their primary. It sends SCAN to such an entry only if
    ///   that has the flag `slave`. A follower would scan its own slots, so no line has that flag.
    /// - Lettuce prefers the node whose reply has the most ids that it knows, or the most healthy lines. So
    ///   the ids depend only on the members, and an entry is as healthy as its primary.
    /// - `ReadFrom.REPLICA` uses only the first entry that it can reach, so the first entries are spread.
    /// - It fails without an entry, so a primary without replicas is listed as its own.
    fn lines_for_lettuce(&self, host: &str) -> String {
        let mut text = self.lines(host, false);
        let (read_replicas, primaries) = self.by_role();
        let entries = (ENTRIES_MIN + read_replicas.len().div_ceil(primaries.len().max(1))).min(ENTRIES_MAX);
        let mut times_first = vec![0_usize; self.nodes.len()];
        for (rank, &place) in primaries.iter().enumerate() {
            let primary = &self.nodes[place];
            let others =
                primaries[rank + 1..].iter().chain(&read_replicas).chain(&primaries[..rank]).copied();
            let serves = |node: &Advertised| node.is_reachable() && node.is_replica_of(primary);
            let mut replicas: Vec<usize> = others.filter(|&other| serves(&self.nodes[other])).collect();
            if replicas.is_empty() || !primary.is_reachable() {
                replicas = vec![place];
            }
            replicas.sort_by_key(|&replica| times_first[replica]);
            times_first[replicas[0]] += 1;
            for (number, &replica) in (1..=entries).zip(replicas.iter().cycle()) {
                // The digits after the node's number count its cores, and never reach this one.
                let id = format!("{}{number:x}{}", &primary.id[..12], &primary.id[13..]);
                let _ = writeln!(text, "{}", self.nodes[replica].fields(&id, host, &[], Some(primary)));
            }
        }
        text
    }
}
