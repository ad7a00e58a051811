//! Drops the replies that a retry replaces or repeats.

use pinion_cluster::exchange::parking::Returned;
use pinion_runtime::ConnId;
use pinion_state::{Displaced, Reply, ReplyError};

use super::{Open, ReplyRouter, SHORT_REPLY_BYTES, Waiter};
use crate::connection::conn::Way;

/// Whether a read has failed, has come back, or will be streamed.
#[inline]
fn is_no_result(reply: Reply<'_>) -> bool {
    use ReplyError::{Locked, Moved, Overloaded, TryAgain, Unknown};
    matches!(reply, Reply::Error(TryAgain | Locked | Moved { .. } | Overloaded | Unknown))
        || Displaced::of(reply).is_some()
}

impl ReplyRouter {
    /// The connection of a write whose reply does not fit in memory, if its group can repeat that reply.
    fn lacks_room(&mut self, flight: u32, waiter: Waiter, reply: Reply<'_>) -> Option<ConnId> {
        let (Reply::Bulk(value) | Reply::Nested(value)) = reply else { return None };
        if value.len() <= SHORT_REPLY_BYTES || Returned::is(reply) {
            return None;
        }
        let has_batch = self.flights.retries.has_batch(flight) || self.rounds.is_resolve(flight);
        let (conn, place) = match waiter {
            Waiter::Parked { conn, place, role: Some(_), .. } => (conn, place),
            Waiter::Conn { conn, place, .. } if has_batch => (conn, place),
            Waiter::Part { gathering, .. } if has_batch => {
                let whole = self.gatherings.get_mut(gathering);
                (whole.conn, whole.place)
            }
            _ => return None,
        };
        let connection = self.conns.get(conn).filter(|it| !it.is_gone())?;
        // Later replies may have filled the budget, and cannot leave before this one.
        let may_overflow = place == connection.ring.first_place() && self.transit.has_room(0, value.len());
        let fits = may_overflow || self.admits(conn, value.len());
        (!fits).then_some(conn)
    }

    /// Whether this is the reply to a read, and its value does not fit here or did not fit on its way or at the leader.
    fn lacks_room_for_read(&mut self, flight: u32, waiter: Waiter, reply: Reply<'_>) -> bool {
        match reply {
            _ if self.flights.get(flight).writes.is_some() => false,
            Reply::Bulk(value) | Reply::Nested(value) => {
                self.conn_of(waiter).is_some_and(|conn| !self.admits_read(conn, value.len()))
                    && !Returned::is(reply)
                    && Displaced::of(reply).is_none()
            }
            reply => matches!(reply, Reply::Error(ReplyError::Unknown | ReplyError::Overloaded)),
        }
    }

    /// Lets a read whose reply did not fit run again as a job, which waits for memory. Returns false if it cannot.
    #[cold]
    pub(super) fn rerun_read(&mut self, flight: u32, index: u32, waiter: Waiter) -> bool {
        if self.fail_validated((flight, index), waiter) {
            self.throttle(waiter);
            return true;
        }
        let Some(conn) = self.conn_of(waiter) else { return false };
        // A read of many pages begins anew, and may be too large by itself.
        let is_rerun = self.conns.get(conn).is_some_and(|it| !it.is_gone())
            && !matches!(waiter, Waiter::Part { gathering, .. } if self.gatherings.get_mut(gathering).held_bytes() > self.send_buffers.bytes_max() / 2)
            && self.flights.retries.return_answered_read(flight, index);
        if is_rerun {
            self.throttle(waiter);
            self.note_retry(waiter);
        }
        is_rerun
    }

    /// Answers TRYAGAIN to a request that has come back, and is not sent again.
    pub(crate) fn fail_unsent(&mut self, waiter: Waiter) {
        let flight = self.flights.start(None);
        self.flights.join(flight, waiter);
        self.deliver(flight, 0, Reply::Error(ReplyError::TryAgain));
    }

    /// A retry goes to the leader, whose state may be newer than the replica's.
    pub(super) fn note_retry(&mut self, waiter: Waiter) {
        if let Waiter::Conn { conn, place, .. } = waiter
            && let Some(state) = self.conns.get_mut(conn).and_then(|it| it.replica_reads.as_mut())
        {
            state.note(place, Way::Leader);
        }
    }

    /// Returns true if the request is sent again, or if its reply has no recipient.
    #[inline]
    fn screen(&mut self, (flight, index): (u32, u32), waiter: Waiter, reply: Reply<'_>) -> bool {
        self.rounds.screen(flight, (index, waiter), reply)
            || self.flights.screen(flight, index, waiter, reply)
            || is_no_result(reply) && self.fail_validated((flight, index), waiter)
    }

    /// Returns true if `waiter` does not get this reply. The elements of an array are then dropped too.
    #[inline(never)]
    pub(super) fn drop_for_retry(
        &mut self,
        flight: u32,
        index: u32,
        waiter: Waiter,
        reply: Reply<'_>,
    ) -> bool {
        if let Some(conn) = self.lacks_room(flight, waiter, reply) {
            let (lost, retries) = (Reply::Error(ReplyError::Unknown), &mut self.flights.retries);
            retries.note_dropped_reply(flight);
            // If the client has stopped reading, the retries take the reply as delivered, and do not ask for it again.
            let has_stopped =
                self.conns.get(conn).is_some_and(|it| it.unsent_bytes > 0 && retries.is_overdue(it.taken_at));
            self.rounds.note_dropped_reply(flight);
            if !self.screen((flight, index), waiter, if has_stopped { reply } else { lost }) {
                self.finish(waiter, flight, lost);
            }
            return true;
        }
        let link = self.flights.link_of(flight);
        if !self.screen((flight, index), waiter, reply) {
            return self.lacks_room_for_read(flight, waiter, reply) && self.rerun_read(flight, index, waiter);
        }
        self.note_retry(waiter);
        self.streamed.discard(link, reply);
        self.open = self
            .open(flight, index, waiter, reply)
            .filter(|open| open.missing > 0)
            .map(|open| Open { waiter: Waiter::Discarded, refused: Some(ReplyError::TryAgain), ..open });
        true
    }
}
