//! Buffers one turn's replies to requesters on other nodes.

use std::collections::BTreeMap;

use pinion_metrics::stages::StageTiming;
use pinion_state::{CoreId, Reply, ReplyError, ReplyTo};

use super::Responder;
use crate::exchange::message;
use crate::exchange::parking::Returned;

/// The next reply starts a new packet after this many bytes, so that the largest reply fits its packet.
const PACKET_BYTES_SOFT_MAX: usize = 1 << 20;

/// One turn's replies to remote requesters.
#[derive(Default)]
pub struct RemoteRequesters {
    /// The items of each packet, with its remote requester.
    outgoing: Vec<(CoreId, Vec<u8>)>,
    /// The recipient of the last item. The elements of an array share it, and stay in one packet.
    last: Option<ReplyTo>,
    /// Bytes of values that may still be answered.
    room: usize,
    /// Of their flights that have no answer yet, by remote requester and flight.
    pub timings: BTreeMap<(CoreId, u32), StageTiming>,
    /// Flights that were answered and not marked yet.
    pub answered: Vec<(CoreId, u32)>,
    /// The stage timings that are sent with this turn's replies.
    pub ended: Vec<((CoreId, u32), StageTiming)>,
}

impl RemoteRequesters {
    /// Keeps a reply until the end of the turn. Answers how many bytes it takes.
    pub fn reply(&mut self, to: ReplyTo, reply: Reply<'_>) -> usize {
        let reply = match reply {
            // One alone may be large.
            Reply::Bulk(bytes) | Reply::Nested(bytes)
                if bytes.len() > self.room && !self.outgoing.is_empty() && !Returned::is(reply) =>
            {
                Reply::Error(ReplyError::Unknown)
            }
            reply => reply,
        };
        if self.answered.last() != Some(&(to.core, to.slot)) {
            self.answered.push((to.core, to.slot));
        }
        let is_element = self.last.replace(to) == Some(to);
        let items = self.packet(to.core, is_element);
        let before = items.len();
        message::put_reply(items, to.slot, to.index, reply);
        let bytes = items.len() - before;
        self.room = self.room.saturating_sub(bytes);
        bytes
    }

    /// The packet for the next item to a remote requester.
    pub fn packet(&mut self, core: CoreId, is_element: bool) -> &mut Vec<u8> {
        let known = self.outgoing.iter().rposition(|(remote_requester, _)| *remote_requester == core);
        let known = known.filter(|&at| is_element || self.outgoing[at].1.len() < PACKET_BYTES_SOFT_MAX);
        let at = known.unwrap_or_else(|| {
            self.outgoing.push((core, Vec::new()));
            self.outgoing.len() - 1
        });
        &mut self.outgoing[at].1
    }
}

impl Responder {
    /// Takes the replies to other nodes, and converts their timestamps with `convert`. Replies until
    /// the next call may hold `room` bytes of values.
    pub fn take_remote_requester_replies(
        &mut self,
        room: usize,
        convert: impl Fn(&StageTiming) -> StageTiming,
    ) -> Vec<(CoreId, Vec<u8>)> {
        for ((to, flight), timing) in self.remote_requesters.ended.drain(..) {
            if let Some((_, items)) = self
                .remote_requesters
                .outgoing
                .iter_mut()
                .find(|(remote_requester, _)| *remote_requester == to)
            {
                message::put_timing(items, flight, &convert(&timing));
            }
        }
        self.remote_requesters.room = room;
        std::mem::take(&mut self.remote_requesters.outgoing)
    }
}
