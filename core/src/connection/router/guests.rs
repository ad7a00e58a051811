//! Replies to other nodes, and those that come from there.

use std::collections::BTreeMap;

use pinion_shard::{CoreId, Reply, ReplyError, ReplyTo};

use super::{Desk, Waiter};
use crate::exchange::message;
use crate::observe::stages::Trail;

/// What guests are answered in a turn.
#[derive(Default)]
pub struct Guests {
    /// Items, by guest.
    outgoing: Vec<(CoreId, Vec<u8>)>,
    /// Bytes of values that may still be answered.
    room: usize,
    /// Of their flights that have no answer yet, by guest and flight.
    pub trails: BTreeMap<(CoreId, u32), Trail>,
    /// Flights that were answered and not marked yet.
    pub answered: Vec<(CoreId, u32)>,
    /// Trails that leave with the replies of this turn.
    pub ended: Vec<((CoreId, u32), Trail)>,
}

impl Guests {
    /// Keeps a reply until the end of the turn. Answers how many bytes it takes.
    pub fn reply(&mut self, to: ReplyTo, reply: Reply<'_>) -> usize {
        let reply = match reply {
            // One alone may be large.
            Reply::Bulk(bytes) | Reply::Nested(bytes)
                if bytes.len() > self.room && !self.outgoing.is_empty() =>
            {
                Reply::Error(ReplyError::Overloaded)
            }
            reply => reply,
        };
        if self.answered.last() != Some(&(to.core, to.slot)) {
            self.answered.push((to.core, to.slot));
        }
        let known = self.outgoing.iter().position(|(guest, _)| *guest == to.core);
        let at = known.unwrap_or_else(|| {
            self.outgoing.push((to.core, Vec::new()));
            self.outgoing.len() - 1
        });
        let items = &mut self.outgoing[at].1;
        let before = items.len();
        message::put_reply(items, to.slot, to.index, reply);
        let bytes = items.len() - before;
        self.room = self.room.saturating_sub(bytes);
        bytes
    }
}

impl Desk {
    /// Takes the replies to guests, with their trails as `abroad` has them. So many bytes of values may be answered until the next call.
    pub fn take_guest_replies(
        &mut self,
        room: usize,
        abroad: impl Fn(&Trail) -> Trail,
    ) -> Vec<(CoreId, Vec<u8>)> {
        for ((to, flight), trail) in self.guests.ended.drain(..) {
            if let Some((_, items)) = self.guests.outgoing.iter_mut().find(|(guest, _)| *guest == to) {
                message::put_trail(items, flight, &abroad(&trail));
            }
        }
        self.guests.room = room;
        std::mem::take(&mut self.guests.outgoing)
    }

    /// Delivers a reply, or a part of one, that the node in `place` sent; `rest` bytes stand behind it. Answers whether it was
    /// awaited from there, and can be true: a node may say anything.
    pub fn deliver_from(
        &mut self,
        place: usize,
        flight: u32,
        index: u32,
        reply: Reply<'_>,
        rest: usize,
    ) -> bool {
        let begins = matches!(reply, Reply::Array(_) | Reply::Page { .. });
        let fits = match &self.open {
            Some(open) => (open.flight, open.index) == (flight, index) && !begins,
            None => {
                self.flights.is_owed_by(place, flight, index)
                    && self.may_begin(flight, index, reply, rest / message::REPLY_BYTES_MIN)
            }
        };
        if fits {
            self.deliver(flight, index, reply);
        }
        fits
    }

    /// Whether an awaited reply may begin so, when `parts_max` parts can follow.
    fn may_begin(&mut self, flight: u32, index: u32, reply: Reply<'_>, parts_max: usize) -> bool {
        let (has_items, elements) = match self.flights.waiter(flight, index) {
            Waiter::Part { gathering, part } => {
                let gathering = self.gatherings.get_mut(gathering);
                (gathering.has_items(), gathering.elements_of(part))
            }
            Waiter::Census { .. } => return !matches!(reply, Reply::Array(_) | Reply::Page { .. }),
            Waiter::Conn { .. } | Waiter::Answered => (false, None),
        };
        match reply {
            Reply::Array(count) => {
                count as usize <= parts_max && elements.is_none_or(|asked| asked == count as usize)
            }
            Reply::Page { count, .. } => !has_items || count as usize <= parts_max,
            _ => true,
        }
    }

    /// Whether parts of a reply are still to come.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Ends an array whose parts do not come.
    pub fn end_open(&mut self) {
        while let Some((flight, index)) = self.open.as_ref().map(|open| (open.flight, open.index)) {
            self.deliver(flight, index, Reply::Error(ReplyError::TryAgain));
        }
    }

    /// Answers all that is awaited of a flight with an error.
    pub fn give_up(&mut self, flight: u32, error: ReplyError) {
        for index in self.flights.awaited(flight) {
            self.deliver(flight, index, Reply::Error(error));
        }
    }
}
