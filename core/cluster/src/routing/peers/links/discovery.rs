//! How a node learns the endpoints of all members from any one of them.
//!
//! A handshake names the members whose ids follow its sender's, up to [`KNOWN_MAX`]. So a handshake
//! stays small, and a node that dials every member it learns of goes once around the ring of ids.
//!
//! That can miss a member, for example if two nodes join at the same moment. So a core that has never reached
//! some members puts their ids in a ping, and the answer names their endpoints.

use pinion_io::Mono;
use pinion_protocol::endpoint::Endpoint;
use pinion_protocol::handshake::{Handshake, KNOWN_MAX};
use pinion_protocol::packet::{self, Kind};
use pinion_state::NodeId;
use pinion_state::limits::{MEMBERS_MAX, NODES_MAX};

use super::{Links, State};
use crate::routing::peers::leaders::Leaders;

/// The time between two lookups, in milliseconds.
const LOOKUP_MS: u64 = 1_000;

/// A core's search for members that it has not reached.
#[derive(Debug, Default)]
pub(super) struct Lookup {
    due: Mono,
    /// Counts the lookups. It selects the link to ask, and the ids to ask for.
    round: usize,
    /// The longest member list in any handshake. A node that joins learns its own list only later.
    members_told: usize,
}

impl Lookup {
    pub fn note(&mut self, handshake: &Handshake) {
        self.members_told = self.members_told.max(handshake.members.len().min(NODES_MAX));
    }
}

impl Links {
    /// Dials the nodes that any core has been told of, and reports the members that this one has reached.
    pub(crate) fn share_endpoints(&mut self, leaders: &Leaders, now: Mono) {
        leaders.note_size(self.own.members.len().max(self.lookup.members_told));
        self.meet(&leaders.met(), now);
        leaders.remembered().into_iter().for_each(|members| self.remember_members(members));
        if self.own.core == 0 {
            leaders.note_reached(self.handshakes().flatten());
        }
    }

    /// [`Links::place_of`] for many nodes, without a scan for each.
    pub(crate) fn place_finder(&self) -> impl Fn(NodeId) -> Option<usize> + use<> {
        let up = self.peers.iter().enumerate().filter(|(_, peer)| matches!(peer.state, State::Up(..)));
        let mut places =
            Vec::from_iter(up.filter_map(|(place, peer)| Some((peer.handshake.as_ref()?.node, place))));
        places.sort_unstable();
        move |NodeId(node)| {
            let &(found, place) = places.get(places.partition_point(|(other, _)| *other < node))?;
            (found == node).then_some(place)
        }
    }

    /// The endpoints for this node's handshake.
    pub(super) fn successors(&self) -> Vec<Endpoint> {
        let mut handshakes: Vec<&Handshake> = self.handshakes().flatten().collect();
        handshakes.sort_by_key(|handshake| handshake.node.wrapping_sub(self.own.node));
        handshakes.into_iter().take(KNOWN_MAX).map(Handshake::endpoint).collect()
    }

    /// Asks one node for the members that this core has never reached, if a lookup is due.
    pub(super) fn look_up_members(&mut self, now: Mono) {
        if now < self.lookup.due {
            return;
        }
        self.lookup.due = now.plus_millis(LOOKUP_MS);
        self.lookup.round += 1;
        let mut reached: Vec<u64> =
            self.handshakes().flatten().map(|handshake| handshake.node).chain([self.own.node]).collect();
        reached.sort_unstable();
        let missing: Vec<u64> = self
            .own
            .members
            .iter()
            .copied()
            .filter(|member| reached.binary_search(member).is_err())
            .collect();
        let mut links: Vec<_> =
            self.peers.iter_mut().filter(|peer| matches!(peer.state, State::Up(..))).collect();
        if missing.is_empty() || links.is_empty() {
            return;
        }
        let (round, count) = (self.lookup.round, links.len());
        let asked =
            missing.iter().cycle().skip(round * KNOWN_MAX % missing.len()).take(KNOWN_MAX.min(missing.len()));
        let stream = links[round % count].stream().expect("it is up");
        packet::put(&mut stream.out, Kind::Ping, |out| out.extend(asked.flat_map(|id| id.to_le_bytes())));
    }

    /// Sends a remote requester the endpoints of the members whose ids it has sent.
    pub(super) fn answer_lookup(&mut self, remote_requester: usize, ids: &[u8]) {
        let ids: Vec<u64> =
            ids.as_chunks().0.iter().take(KNOWN_MAX).copied().map(u64::from_le_bytes).collect();
        let found: Vec<Endpoint> = self
            .handshakes()
            .flatten()
            .filter(|handshake| ids.contains(&handshake.node))
            .take(KNOWN_MAX)
            .map(Handshake::endpoint)
            .collect();
        let body = serde_json::to_vec(&found).expect("endpoints are text");
        packet::put(&mut self.remote_requesters[remote_requester].stream.out, Kind::Endpoints, |out| {
            out.extend(body)
        });
    }
}

/// The endpoints in the answer to a lookup.
pub(super) fn read_answer(body: &[u8]) -> Result<Vec<Endpoint>, String> {
    let found = serde_json::from_slice::<Vec<Endpoint>>(body).ok().filter(|found| found.len() <= KNOWN_MAX);
    found.ok_or_else(|| "its list of endpoints is malformed".to_owned())
}

/// The part of a peer's handshake that a core keeps. With their lists, the handshakes would take
/// memory quadratic in the number of nodes.
pub(super) fn without_long_lists(handshake: Handshake) -> Handshake {
    let handshake =
        Handshake { founders: Vec::new(), nodes: Vec::new(), named_nodes: Vec::new(), ..handshake };
    if handshake.members.len().max(handshake.known.len() + handshake.known_names.len()) <= MEMBERS_MAX {
        return handshake;
    }
    Handshake { members: Vec::new(), known: Vec::new(), known_names: Vec::new(), ..handshake }
}
