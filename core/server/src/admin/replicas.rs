//! The commands by which operators inspect and change the replicas of a node.
//!
//! `PINION GROUPS [first]` returns an array of JSON texts: a [`NodeStatus`], then a [`CoreStatus`]
//! for each core. It reports one page of groups, so that 10,000 groups do not stall a turn.
//!
//! `PINION GROUP` runs at the leader of a group, and replies once the change has started. [`USAGE`]
//! lists its forms.
//!
//! `PINION RESET-TIME` is such a change of the catalog group.

use std::net::SocketAddr;

use pinion_protocol::endpoint::Endpoint;
use pinion_protocol::handshake::member_id;
use pinion_protocol::resp::Encoder;
use pinion_runtime::ConnId;
use pinion_shard::{NotReset, ReplicaStatus};
use pinion_state::NodeId;
use pinion_state::placement::{Order, Refusal};
use pinion_wal::{GroupId, LogIndex};
use serde::{Deserialize, Serialize};

use super::Context;

/// How a group is changed.
pub const USAGE: &str = "PINION GROUP takes a group that PINION GROUPS tells, and then TRANSFER node|ANY, ADD-LEARNER node index, PROMOTE node index, \
    REMOVE node index or MOVE node node index; a node is its 12 hexadecimal digits, the index that of the configuration";
/// The change that PINION RESET-TIME stands for.
pub(super) const RESET_TIME: &[u8] = b"reset-time";
/// Numbers of groups that one answer covers.
const PAGE_GROUPS: u32 = 256;

/// What a node says of itself and its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its id.
    pub node: u64,
    /// Another one after each start.
    pub run: String,
    /// The version of the program.
    pub version: String,
    /// The members, each with where clients like the one who asks find it, if it is another one and has said so.
    pub members: Vec<(u64, Option<SocketAddr>)>,
    /// Those of them that are read replicas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub readers: Vec<u64>,
    /// The host names and ports of those members that announce a name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<(u64, Endpoint)>,
    /// The other members to which the answering core has no connection.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<u64>,
    /// The group with which the next page begins.
    pub next: Option<u32>,
}

/// What a core says of its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoreStatus {
    /// Why it would rather not lead.
    pub declines: Option<String>,
    /// Whether its log has no room. Earlier programs do not tell.
    #[serde(default)]
    pub is_full: bool,
    /// Those of the page.
    pub replicas: Vec<ReplicaStatus>,
}

impl Context<'_> {
    pub fn describe_groups(&self, detail: &[u8], out: &mut Vec<u8>) {
        let first = u32::from_le_bytes(detail.try_into().expect("a group"));
        let replicas =
            self.owner.statuses(GroupId(first)..GroupId(first.saturating_add(PAGE_GROUPS))).collect();
        let declines = self.owner.declines().map(str::to_owned);
        let status = CoreStatus { declines, is_full: self.owner.log().writable().is_err(), replicas };
        serde_json::to_writer(out, &status).expect("a status is numbers and text");
    }

    pub fn encode_groups(&self, first: u32, conn: ConnId, answers: &[Vec<u8>], encoder: &mut Encoder<'_>) {
        let port =
            self.connections.router.conns.get(conn).and_then(|connection| connection.session.local.port());
        let tls_port = self.settings.neighbours.as_ref().and_then(|it| it.tls_port);
        let over_tls = port.is_some() && port == tls_port;
        let address = |node| {
            self.cluster
                .peering
                .as_ref()?
                .handshakes()
                .find(|handshake| handshake.node == node)?
                .client_address(over_tls)
        };
        let names =
            self.cluster.peering.iter().flat_map(|peering| peering.handshakes()).filter_map(|handshake| {
                let port = handshake.client_address(over_tls)?.port();
                Some((handshake.node, Endpoint::Name(handshake.client_host_name.clone()?, port)))
            });
        let members = self.owner.cluster_members().all();
        let readers = self.owner.cluster_members().readers.iter();
        let unreachable = self.cluster.peering.iter().flat_map(|peering| {
            let others = peering.links.members().iter().copied().filter(|node| *node != self.settings.node.0);
            others.filter(|node| peering.links.place_of(NodeId(*node)).is_none())
        });
        let last = self.cluster.routes.all().iter().map(|route| route.group.0).max().unwrap_or(0);
        let status = NodeStatus {
            node: self.settings.node.0,
            run: self.settings.run_id.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            members: members.map(|replica| (replica.node().0, address(replica.node().0))).collect(),
            readers: readers.map(|reader| reader.node().0).collect(),
            names: names.collect(),
            unreachable: unreachable.collect(),
            next: first.checked_add(PAGE_GROUPS).filter(|next| *next <= last),
        };
        encoder.array(1 + answers.len());
        encoder.bulk(&serde_json::to_vec(&status).expect("a status is numbers and text"));
        answers.iter().for_each(|answer| encoder.bulk(answer));
    }

    /// The core that has the group answers with the words of the reply, the others with nothing.
    pub fn change_group(&mut self, detail: &[u8], out: &mut Vec<u8>) {
        let words = if detail == RESET_TIME {
            let has_catalog = self.owner.replica_health(pinion_state::CATALOG_GROUP).is_some();
            has_catalog.then(|| words_of(self.owner.reset_expiry_time(), &NotReset::Later))
        } else {
            let outcome = self.obey(&String::from_utf8_lossy(detail).to_ascii_lowercase());
            outcome.map(|outcome| words_of(outcome, &Refusal::Later))
        };
        out.extend(words.unwrap_or_default().as_bytes());
    }

    fn obey(&mut self, line: &str) -> Option<Result<(), Refusal>> {
        let words: Vec<&str> = line.split(' ').collect();
        let (group, node) = (GroupId(words[0].parse().ok()?), |word| member_id(word).map(NodeId));
        self.owner.replica_health(group)?;
        let order = match words[1..] {
            ["transfer", "any"] => return Some(self.owner.pin_leader(group, None)),
            ["transfer", to] => return Some(self.owner.pin_leader(group, Some(node(to)?))),
            ["add-learner", new, _] => Order::AddLearner(node(new)?),
            ["promote", learner, _] => Order::Promote(node(learner)?),
            ["remove", old, _] => Order::Remove(node(old)?),
            ["move", from, to, _] => Order::Move(node(from)?, node(to)?),
            _ => return None,
        };
        Some(self.owner.place(group, LogIndex(words.last()?.parse().ok()?), order))
    }
}

/// The reply to a change. Only the refusal `later` is worth a retry.
fn words_of<E: PartialEq + std::fmt::Display>(outcome: Result<(), E>, later: &E) -> String {
    match outcome {
        Ok(()) => "OK".to_owned(),
        Err(why) if why == *later => format!("TRYAGAIN {why}"),
        Err(why) => format!("ERR {why}"),
    }
}

pub(super) fn encode_change(answers: &[Vec<u8>], encoder: &mut Encoder<'_>) {
    match &answers.concat()[..] {
        b"" => encoder.error(format!("ERR no such group or change: {USAGE}").as_bytes()),
        b"OK" => encoder.ok(),
        why => encoder.error(why),
    }
}
