//! Keeps the order of pipelined reads that go to several leaders at once.
//!
//! A *validated read* names a moment at which its leader has already served. If its keys have not changed since, the
//! read takes effect when it was sent. So all such reads take effect in the order sent. Any other takes effect later,
//! like a lone read, and the leader says so first. The reads after it then run again, once it is answered.
//!
//! | the read | it | the later reads |
//! |---|---|---|
//! | finds a change, or a row on the disk | is answered | run again |
//! | fails, or has a streamed reply | runs again alone, with retries | run again |
//!
//! Each attempt answers at least one read, so a hot key starves no pipeline.

use pinion_cluster::exchange::message::Changed;
use pinion_runtime::ConnId;
use pinion_state::Since;
use pinion_wal::GroupId;
use rustc_hash::FxHashMap;

use super::{ReplyRouter, Waiter};

/// What a core knows for its validated reads.
#[derive(Default)]
pub(crate) struct Validation {
    /// The newest moment that each leader has reported. A change of the ranges clears it.
    pub since: FxHashMap<GroupId, Since>,
    /// The connections whose reads may wait for another attempt.
    waiting: Vec<ConnId>,
}

impl Validation {
    #[inline]
    pub const fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }
}

impl ReplyRouter {
    pub(super) fn take_changed(&mut self, Changed { flight, index, group, since }: Changed) {
        let known = self.validation.since.entry(group).or_default();
        *known = Since { at: known.at.max(since.at), time_ms: known.time_ms.max(since.time_ms) };
        self.cut_reads((flight, index), self.flights.waiter(flight, index), false);
    }

    /// Lets a read without a result run again. Returns false if it is no validated read.
    #[cold]
    pub(super) fn fail_validated(&mut self, joined: (u32, u32), waiter: Waiter) -> bool {
        let is_validated = self.cut_reads(joined, waiter, true);
        if is_validated {
            self.counters.requests_retried += 1;
            self.flights.release(joined.0);
        }
        is_validated
    }

    /// Drops the replies to the reads after a validated one, including those that still arrive.
    fn cut_reads(&mut self, joined: (u32, u32), waiter: Waiter, has_failed: bool) -> bool {
        let Waiter::Conn { conn, place, .. } = waiter else { return false };
        let Some(connection) = self.conns.get_mut(conn).filter(|it| !it.ring.is_abandoned()) else {
            return false;
        };
        let Some(later) = connection.read_window.as_mut().and_then(|it| it.cut(place, joined, has_failed))
        else {
            return false;
        };
        self.counters.repeated_reads += later.len() as u64;
        for (place, (flight, index)) in later.iter().filter_map(|read| Some((read.place, read.joined?))) {
            match connection.ring.revoke(place, flight) {
                Some(bytes) => {
                    self.unsent_bytes -= bytes;
                    self.flights.release(flight);
                }
                None => self.flights.discard(flight, index),
            }
        }
        if !self.validation.waiting.contains(&conn) {
            self.validation.waiting.push(conn);
        }
        true
    }

    /// Whether all reads of a connection before the waiting ones are answered. `None` if no read waits.
    fn may_read_again(&self, conn: ConnId) -> Option<bool> {
        let connection = self.conns.get(conn).filter(|it| !it.ring.is_abandoned())?;
        Some(connection.read_window.as_ref()?.next_place()? == connection.ring.first_place())
    }

    /// Whether [`ReplyRouter::take_due_read_windows`] has any.
    pub(crate) fn has_due_read_windows(&self) -> bool {
        self.validation.waiting.iter().any(|&conn| self.may_read_again(conn) == Some(true))
    }

    /// The connections whose waiting reads may run now.
    pub(crate) fn take_due_read_windows(&mut self) -> Vec<ConnId> {
        let mut waiting = std::mem::take(&mut self.validation.waiting);
        waiting.retain(|&conn| self.may_read_again(conn).is_some());
        let due =
            Vec::from_iter(waiting.iter().copied().filter(|&conn| self.may_read_again(conn) == Some(true)));
        self.validation.waiting = waiting;
        due
    }
}
