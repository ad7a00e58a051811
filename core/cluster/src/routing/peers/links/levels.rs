//! Tracks the [`Level`] that each other node is known to support (M1).
//!
//! A handshake is valid for as long as its connection, because a different binary has to connect
//! again.

use pinion_io::{Mono, planted};
use pinion_state::NodeId;
use pinion_state::limits::{HEARTBEAT_TICKS, TICK_MS};
use pinion_state::members::Level;

use super::{Kind, Links, RemoteRequester, State, packet};

/// While a level waits to come in force, nodes are asked so often whether they are there, in milliseconds.
pub const HEARTBEAT_MS: u64 = HEARTBEAT_TICKS as u64 * TICK_MS;

/// The level in the body of a pong, if it has one.
pub(super) fn announced(body: &[u8]) -> Option<Level> {
    body.first_chunk().map(|level| Level(u16::from_le_bytes(*level)))
}

impl RemoteRequester {
    /// Sends the level in force in a pong.
    pub(super) fn announce(&mut self, level: Level) {
        if level > Level(0) {
            packet::put(&mut self.stream.out, Kind::Pong, |out| out.extend(level.0.to_le_bytes()));
        }
    }
}

impl Links {
    /// Tells all remote requesters, present and future, that a level is in force. Later replies
    /// arrive after that.
    pub fn announce_level(&mut self, level: Level) {
        if level > self.announced {
            self.announced = level;
            self.remote_requesters
                .iter_mut()
                .filter(|remote_requester| remote_requester.from.is_some())
                .for_each(|remote_requester| remote_requester.announce(level));
        }
    }

    /// Whether this node and those that it is connected to are a majority of the members that may vote.
    pub fn reaches_majority(&self) -> bool {
        let is_reached = |node: &&u64| **node == self.own.node || self.place_of(NodeId(**node)).is_some();
        let voting = || self.own.members.iter().filter(|member| !self.readers().contains(member));
        2 * voting().filter(is_reached).count() > voting().count()
    }

    /// This node and those to which this core has a link, ascending.
    pub fn linked_nodes(&self) -> Vec<u64> {
        let up = self.peers.iter().filter(|peer| matches!(peer.state, State::Up(..)));
        let mut reached =
            Vec::from_iter(up.filter_map(|peer| Some(peer.handshake.as_ref()?.node)).chain([self.own.node]));
        reached.sort_unstable();
        reached
    }

    /// The members that may vote, and to which this core has no link.
    pub(crate) fn unreachable(&self) -> Vec<NodeId> {
        let reached = self.linked_nodes();
        let is_missing =
            |member: &u64| reached.binary_search(member).is_err() && !self.readers().contains(member);
        self.own.members.iter().copied().filter(is_missing).map(NodeId).collect()
    }

    /// The members that are read replicas.
    pub(crate) fn readers(&self) -> &[u64] {
        &self.own.readers
    }

    /// Whether this node has a level that is not in force.
    #[must_use]
    pub const fn is_ahead(&self) -> bool {
        self.own.level > self.own.level_in_force
    }

    /// The level of this node, or of one that was heard within the last two heartbeats.
    #[must_use]
    pub fn level_of(&self, node: NodeId, now: Mono) -> Option<Level> {
        if node.0 == self.own.node {
            return Some(Level(self.own.level));
        }
        let peer = &self.peers[self.place_of(node)?];
        let State::Up(stream, ..) = &peer.state else { return None };
        let is_fresh =
            now <= stream.heard_at.plus_millis(2 * HEARTBEAT_MS) || planted::is("level-of-a-silent-node");
        peer.handshake.as_ref().filter(|_| is_fresh).map(|handshake| Level(handshake.level))
    }

    /// Ends the connections of a node that came back with an older program while a level came in force. The next greeting tells why.
    pub(super) fn leave_who_lacks_the_level(&mut self) {
        for peer in &mut self.peers {
            let Some(handshake) =
                peer.handshake.as_ref().filter(|handshake| self.own.lack_of_level(handshake).is_some())
            else {
                continue;
            };
            let its = self.remote_requesters.iter_mut().filter(|remote_requester| {
                remote_requester.from.is_some_and(|(node, _)| node == handshake.node)
            });
            its.for_each(|remote_requester| remote_requester.stream.is_over = true);
            if let State::Up(stream, ..) = &mut peer.state {
                stream.is_over = true;
            }
        }
    }
}
