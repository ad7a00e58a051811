//! Drops the replies that a retry replaces or repeats.

use pinion_shard::{Reply, ReplyError};

use super::{HeadKind, Open, ReplyRouter, Waiter};
use crate::connection::conn::Way;

impl ReplyRouter {
    /// Returns true if `waiter` does not get this reply. The elements of an array are then dropped too.
    #[inline(never)]
    pub(super) fn drop_for_retry(
        &mut self,
        flight: u32,
        index: u32,
        waiter: Waiter,
        reply: Reply<'_>,
    ) -> bool {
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
