//! Returns the replies of this core's groups to requesters on other cores and nodes.
//!
//! Replies are buffered during the turn. Each requester receives one message per turn, which also
//! carries the stage timestamps of its flights.

mod remote_requesters;
mod timings;

use pinion_metrics::stages::StageTiming;
use pinion_runtime::Outbox;
use pinion_runtime::budget::memory_budget::Transit;
use pinion_state::{CoreId, Milestone, Reply, ReplyError, ReplyTo};
use remote_requesters::RemoteRequesters;

use super::message;
use super::parking::Returned;
use crate::routing::peers::is_remote_requester;

/// A message up to this size always has room, so that large replies do not fail short reads.
const SHORT_MESSAGE_BYTES: usize = 16 << 10;

/// The initial capacity of a message: the replies and stage timestamps of about 6 short batches.
const MESSAGE_BYTES_FIRST: usize = 512;

/// Replies to one sibling core.
#[derive(Default)]
struct Outgoing {
    message: Vec<u8>,
    /// The stage timings of its flights that passed through this core, by flight.
    timings: Vec<StageTiming>,
    /// Flights that were answered in this turn.
    answered: Vec<u32>,
    /// How many of them are marked.
    marked: usize,
}

impl Outgoing {
    #[inline]
    fn begun(&mut self) -> &mut Self {
        if self.message.is_empty() {
            self.message = Vec::with_capacity(MESSAGE_BYTES_FIRST);
            message::begin_replies(&mut self.message);
        }
        self
    }
}

/// The outgoing replies of one core.
pub struct Responder {
    core: CoreId,
    /// Replies to sibling cores, by core.
    outgoing: Vec<Outgoing>,
    /// The sibling cores that have answered flights without a timestamp.
    unmarked: Vec<CoreId>,
    /// Replies to other nodes.
    remote_requesters: RemoteRequesters,
    /// The bytes of both in this turn.
    outgoing_bytes: usize,
    /// Flights of this core that received a reply and have no timestamp for it yet.
    answered: Vec<u32>,
    /// Write milestones that have no timestamp yet.
    reached: Vec<(CoreId, u32, Milestone)>,
    /// The attempts at blocking requests that have ended. `None`: the attempt has answered its request.
    pub attempts: Vec<(ReplyTo, Option<Returned>)>,
}

impl Responder {
    pub fn new(core: CoreId, cores: u16) -> Self {
        Self {
            core,
            outgoing: (0..cores).map(|_| Outgoing::default()).collect(),
            unmarked: Vec::new(),
            remote_requesters: RemoteRequesters::default(),
            outgoing_bytes: 0,
            answered: Vec::new(),
            reached: Vec::new(),
            attempts: Vec::new(),
        }
    }

    /// The bytes of this turn's replies to other cores and nodes.
    pub const fn outgoing_bytes(&self) -> usize {
        self.outgoing_bytes
    }

    /// Notes that a flight of this core received a reply.
    #[inline]
    pub fn note_answered(&mut self, flight: u32) {
        if self.answered.last() != Some(&flight) {
            self.answered.push(flight);
        }
    }

    /// Notes that the writes of a flight reached a milestone.
    pub fn note_reached(&mut self, core: CoreId, flight: u32, milestone: Milestone) {
        self.reached.push((core, flight, milestone));
    }

    /// Buffers a reply to another core or node. A value for another core must fit into `transit`, if that is given.
    #[inline]
    pub fn reply(&mut self, to: ReplyTo, reply: Reply<'_>, transit: Option<&Transit>) {
        if is_remote_requester(to.core) {
            self.outgoing_bytes += self.remote_requesters.reply(to, reply);
            return;
        }
        let outgoing = self.outgoing[to.core.0 as usize].begun();
        if outgoing.answered.last() != Some(&to.slot) {
            if outgoing.marked == outgoing.answered.len() {
                self.unmarked.push(to.core);
            }
            outgoing.answered.push(to.slot);
        }
        // Values under way between cores are bounded; the rest becomes an error, which refuses a whole array.
        // It is `Unknown`, because the command may be a write that was executed.
        let reply = match reply {
            Reply::Bulk(bytes) | Reply::Nested(bytes)
                if outgoing.message.len() + bytes.len() > SHORT_MESSAGE_BYTES
                    && transit.is_some_and(|it| !it.has_room(outgoing.message.len(), bytes.len()))
                    && !Returned::is(reply) =>
            {
                Reply::Error(ReplyError::Unknown)
            }
            reply => reply,
        };
        let before = outgoing.message.len();
        message::put_reply(&mut outgoing.message, to.slot, to.index, reply);
        self.outgoing_bytes += outgoing.message.len() - before;
    }

    /// Buffers the notice about a validated read of another core or node.
    pub fn note_changed(&mut self, core: CoreId, changed: message::Changed) {
        let items = match is_remote_requester(core) {
            true => self.remote_requesters.packet(core, false),
            false => &mut self.outgoing[core.0 as usize].begun().message,
        };
        message::put_changed(items, changed);
    }

    /// Sends the replies to sibling cores.
    pub fn send_replies(&mut self, transit: &Transit, outbox: &mut Outbox) {
        self.outgoing_bytes = 0;
        self.unmarked.clear();
        let mut sent_bytes = 0;
        for (core, outgoing) in self.outgoing.iter_mut().enumerate() {
            if outgoing.message.is_empty() {
                continue;
            }
            let mut message = std::mem::take(&mut outgoing.message);
            outgoing.marked = 0;
            outgoing.answered.sort_unstable();
            outgoing.answered.dedup();
            for flight in outgoing.answered.drain(..) {
                if let Some(timing) = outgoing.timings.get(flight as usize) {
                    message::put_timing(&mut message, flight, timing);
                }
            }
            sent_bytes += message.len();
            outbox.message(CoreId(core as u16), message);
        }
        // All cores share this counter. The messages leave only after the turn.
        if sent_bytes > 0 {
            transit.depart(sent_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_values_pass_between_congested_cores() {
        let transit = Transit::new(1 << 20);
        transit.depart(2 << 20);
        let passes = |bytes: usize| {
            let (mut responder, to) =
                (Responder::new(CoreId(0), 2), ReplyTo { core: CoreId(1), slot: 0, index: 0 });
            responder.reply(to, Reply::Bulk(&vec![0; bytes]), Some(&transit));
            responder.outgoing_bytes() >= bytes
        };
        assert!(passes(1_000) && !passes(100_000));
    }
}
