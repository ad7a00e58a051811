//! Drops the replies that a retry replaces or repeats.

use pinion_cluster::exchange::parking::Returned;
use pinion_host::ConnId;
use pinion_shard::{Reply, ReplyError};
use pinion_wal::planted;

use super::{HeadKind, Open, ReplyRouter, SHORT_REPLY_BYTES, Waiter};
use crate::connection::conn::Way;

impl ReplyRouter {
    /// The connection of a write whose reply does not fit in memory, if its group can repeat that reply.
    fn lacks_room(&mut self, flight: u32, waiter: Waiter, reply: Reply<'_>) -> Option<ConnId> {
        let (Reply::Bulk(value) | Reply::Nested(value)) = reply else { return None };
        if value.len() <= SHORT_REPLY_BYTES || Returned::is(reply) {
            return None;
        }
        let has_batch = self.flights.retries().is_some_and(|retries| retries.has_batch(flight));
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
        let fits = may_overflow || self.admits(conn, value.len()) || planted::is("writes-never-pause");
        (!fits).then_some(conn)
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
            let (lost, retries) = (
                Reply::Error(ReplyError::Unknown),
                self.flights.retries_mut().expect("only a member retries"),
            );
            retries.note_dropped_reply(flight);
            // If the client has stopped reading, the retries take the reply as delivered, and do not ask for it again.
            let has_stopped =
                self.conns.get(conn).is_some_and(|it| it.unsent_bytes > 0 && retries.is_overdue(it.taken_at));
            if !self.flights.screen(flight, index, waiter, if has_stopped { reply } else { lost }) {
                self.finish(waiter, flight, lost);
            }
            return true;
        }
        if !self.flights.screen(flight, index, waiter, reply) {
            return false;
        }
        // A retry goes to the leader, whose state may be newer than the replica's.
        if let Waiter::Conn { conn, place, .. } = waiter
            && let Some(state) = self.conns.get_mut(conn).and_then(|it| it.replica_reads.as_mut())
        {
            state.note(place, Way::Leader);
        }
        let len = match (reply, waiter) {
            (Reply::Array(len), _) => len,
            (Reply::Page { count, .. }, Waiter::Part { gathering, .. })
                if self.gatherings.get_mut(gathering).has_items() =>
            {
                count
            }
            _ => 0,
        };
        let (waiter, head, refused) = (Waiter::Discarded, HeadKind::Array, Some(ReplyError::TryAgain));
        self.open =
            (len > 0).then_some(Open { flight, index, waiter, head, next: 0, len, bytes: 0, refused });
        true
    }
}
