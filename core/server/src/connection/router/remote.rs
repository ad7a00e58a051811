//! Validates and delivers the replies that other nodes send.

use pinion_cluster::exchange::message;
use pinion_state::{Reply, ReplyError};

use super::{ReplyRouter, Waiter};

impl ReplyRouter {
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
        let has_items = match self.flights.waiter(flight, index) {
            Waiter::Part { gathering, .. } => self.gatherings.get_mut(gathering).has_items(),
            Waiter::Census { .. }
            | Waiter::Coordinator { .. }
            | Waiter::Probe { .. }
            | Waiter::Chunk { .. }
            | Waiter::Parked { .. }
            | Waiter::Attempt { .. }
            | Waiter::Discarded => {
                return !matches!(reply, Reply::Array(_) | Reply::Page { .. });
            }
            Waiter::Conn { .. } | Waiter::Answered => false,
        };
        match reply {
            Reply::Array(count) => count as usize <= parts_max,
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
}
