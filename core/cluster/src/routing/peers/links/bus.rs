//! Carries the packets of the pub/sub bus.
//!
//! They wait in the same queue as log entries, so heartbeats overtake them. They may fill only a
//! part of that queue, so log entries still find room.

use pinion_io::Mono;
use pinion_protocol::packet::Kind;
use pinion_runtime::budget::memory_budget::OVERDRAFT_BYTES_MAX;
use pinion_state::CoreId;

use super::{Links, State};

/// The connection on which a packet of the bus arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BusPeer {
    /// The link that this core made to the node in this place.
    Link(usize),
    /// The connection that another core made.
    RemoteRequester(CoreId),
}

/// What a remote requester uses of the bus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BusUse {
    None,
    Queries,
    /// It also receives the changed keys of this node.
    Changes,
}

impl Links {
    /// The indexes of the links that are up, ascending.
    pub fn bus_links(&self) -> impl Iterator<Item = usize> {
        (0..self.peers.len()).filter(|place| matches!(self.peers[*place].state, State::Up(..)))
    }

    /// The bytes that may wait on one link.
    pub fn queue_bytes_max(&self) -> usize {
        self.unsent_by_one()
    }

    /// Sends a packet on one of the [`Links::bus_links`], unless more than `bytes_max` wait there.
    pub fn send_bus(&mut self, place: usize, bytes_max: usize, packet: &[u8]) -> bool {
        let State::Up(stream, _) = &mut self.peers[place].state else { return false };
        let has_room = stream.has_room(bytes_max);
        if has_room {
            stream.put_in_order(Kind::Bus, packet.len(), |out| out.extend_from_slice(packet));
        }
        has_room
    }

    /// Sends a packet to a remote requester. One that does not read is disconnected, so it notices
    /// the loss.
    pub fn reply_bus(&mut self, to: CoreId, packet: &[u8]) {
        let bytes_max = self.unsent_by_one() + OVERDRAFT_BYTES_MAX;
        let remote_requester = self
            .remote_requesters
            .iter_mut()
            .find(|remote_requester| remote_requester.name == to && remote_requester.bus != BusUse::None);
        let Some(stream) = remote_requester.map(|remote_requester| &mut remote_requester.stream) else {
            return;
        };
        stream.is_over |= !stream.has_room(bytes_max);
        if !stream.is_over {
            stream.put_in_order(Kind::Bus, packet.len(), |out| out.extend_from_slice(packet));
        }
    }

    /// The node and the core of a remote requester, and when its connection was accepted.
    pub fn origin_of(&self, name: CoreId) -> Option<((u64, u16), Mono)> {
        let remote_requester = self.remote_requesters.iter().find(|it| it.name == name)?;
        Some((remote_requester.from?, remote_requester.accepted_at))
    }

    /// Sets whether a remote requester receives the changed keys of this node.
    pub fn set_tracking(&mut self, name: CoreId, is_on: bool) {
        if let Some(remote_requester) =
            self.remote_requesters.iter_mut().find(|remote_requester| remote_requester.name == name)
        {
            remote_requester.bus = if is_on { BusUse::Changes } else { BusUse::Queries };
        }
    }

    /// The remote requesters that receive the changed keys of this node.
    pub fn tracking_remote_requesters(&self) -> impl Iterator<Item = CoreId> {
        self.remote_requesters
            .iter()
            .filter(|remote_requester| remote_requester.bus == BusUse::Changes)
            .map(|remote_requester| remote_requester.name)
    }
}
