//! Decides whether a reply fits in memory, and paces the reads of connections with large replies.
//!
//! The size of a reply is unknown until the read has run, and a direct read cannot run twice: later
//! writes of its connection may have been applied. So a pipeline can ask for more than fits. Two
//! rules keep that rare, and make a retry succeed:
//!
//! - Reads of whole collections are expected to be as large as the connection's recent ones.
//! - After a refusal, the connection's reads run one at a time for a while.

use pinion_command::{Class, CommandId};
use pinion_runtime::ConnId;
use pinion_runtime::budget::memory_budget::{Budgets, Urgency};

use super::{NextPage, ReplyRouter, Waiter};
use crate::connection::Connections;
use crate::connection::allowance::Allowance;
use crate::connection::conn::{Conns, LONG_BYTES, UNSENT_BYTES_MAX};
use crate::connection::gathering::Gatherings;

/// The bytes of a connection's replies that are unsent or incomplete.
fn bytes_of(conns: &Conns, gatherings: &Gatherings, conn: ConnId) -> usize {
    conns.get(conn).map_or(0, |connection| connection.reply_bytes()) + gatherings.held_bytes(Some(conn))
}

impl ReplyRouter {
    /// Reserves the memory that the current replies need, and releases the rest. Call it at the end
    /// of a turn.
    pub fn follow_reservation(&mut self) {
        let Self { send_buffers, conns, gatherings, .. } = self;
        let used = self.unsent_bytes + self.gathered_bytes;
        send_buffers.follow(used, |conn| bytes_of(conns, gatherings, conn));
        self.full = !self.send_buffers.reach(used + 1);
        if self.overflow.is_in_use {
            self.follow_overflow();
        }
    }

    /// Selects the pages that may be read now. If memory is short, only the largest of the long gatherings goes on.
    /// Otherwise many KEYS commands would fill the memory together, and none could finish.
    fn page_filter(&self) -> impl Fn(&NextPage) -> bool {
        let is_short = self.gathered_bytes > self.spare_bytes();
        let largest = is_short.then(|| self.gatherings.largest()).flatten();
        move |page| {
            largest.is_none_or(|largest| {
                page.gathering == largest || self.gatherings.bytes_in(page.gathering) < LONG_BYTES
            })
        }
    }

    #[inline]
    pub(crate) fn has_due_pages(&self) -> bool {
        !self.next_pages.is_empty() && self.next_pages.iter().any(self.page_filter())
    }

    #[inline]
    pub(crate) fn take_due_pages(&mut self) -> Vec<NextPage> {
        let due;
        (due, self.next_pages) = self.next_pages.iter().copied().partition(self.page_filter());
        due
    }

    /// Stops counting the long replies that a connection awaits, so that they hold back no other connection.
    pub(crate) fn forget_awaited(&mut self, conn: ConnId) {
        if let Some(connection) = self.conns.get_mut(conn) {
            self.awaited_bytes -= std::mem::take(&mut connection.awaited_long_bytes);
        }
    }

    /// The same for all connections.
    pub(crate) fn forget_all_awaited(&mut self) {
        self.conns.iter_mut().for_each(|connection| connection.awaited_long_bytes = 0);
        self.awaited_bytes = 0;
    }

    /// Replaces the budgets for replies. No reply may be on its way.
    pub(crate) fn set_budgets(&mut self, budgets: &Budgets) {
        (self.send_buffers, self.transit) =
            (Allowance::new(budgets.send_buffers.reservation()), budgets.transit.clone());
    }

    /// Finds memory for the reply of a write.
    #[inline(never)]
    pub(super) fn admit_write(&mut self, conn: ConnId, bytes: usize) {
        let Some(connection) = self.conns.get_mut(conn).filter(|it| !it.is_gone()) else { return };
        connection.takes.note_reply(bytes);
        if !self.admits(conn, bytes) {
            self.add_overflow(bytes);
        }
    }

    /// Counts a write that may return a value. Returns false if it must wait for the earlier replies.
    #[inline(never)]
    pub(crate) fn may_take(&mut self, conn: ConnId) -> bool {
        self.conns.get_mut(conn).is_none_or(|it| it.takes.begin(&it.ring, self.send_buffers.bytes_max()))
    }

    /// Whether `conn` may get a complete reply of `bytes`.
    #[inline]
    pub(crate) fn admits(&mut self, conn: ConnId, bytes: usize) -> bool {
        bytes == 0
            || self.send_buffers.reach(self.unsent_bytes + bytes)
            || self.overdraw(conn, bytes, LONG_BYTES)
    }

    /// The same for the reply to a read. A short one needs no room, but its lack still presses other clients.
    #[inline]
    pub(super) fn admits_read(&mut self, conn: ConnId, bytes: usize) -> bool {
        self.admits(conn, bytes) || bytes <= super::SHORT_REPLY_BYTES
    }

    /// Whether the incomplete replies of `waiter` may grow by `bytes`.
    #[inline]
    pub(super) fn admits_part(&mut self, waiter: Waiter, bytes: usize) -> bool {
        self.send_buffers.reach(self.unsent_bytes + self.gathered_bytes + bytes)
            || self.conn_of(waiter).is_some_and(|conn| self.overdraw(conn, bytes, LONG_BYTES))
    }

    /// Whether `conn` may get a message of `bytes`. One publisher can reach every connection, so short messages get no
    /// exemption from the budget. They share a reserve instead.
    #[inline]
    pub(super) fn admits_message(&mut self, conn: ConnId, bytes: usize) -> bool {
        bytes == 0
            || self.send_buffers.reach(self.unsent_bytes + bytes)
            || self.overdraw(conn, bytes, 0)
            || self.reserve_message(conn, bytes)
    }

    /// Whether `conn` may exceed the reservation. Below `short_bytes`, an overflow does not hold it back.
    #[cold]
    fn overdraw(&mut self, conn: ConnId, bytes: usize, short_bytes: usize) -> bool {
        let own_bytes = bytes_of(&self.conns, &self.gatherings, conn) + bytes;
        let is_there = self.conns.get(conn).is_some_and(|connection| !connection.is_gone());
        // The overflow and oversized chunks leave no room at all, and must not stop clients with short replies.
        let is_short = (self.overflow.is_in_use || self.has_streamed()) && own_bytes < short_bytes;
        let admitted = is_there && (is_short || self.send_buffers.overdraw(conn, own_bytes));
        // Disconnecting other clients does not help a reply that is too large by itself.
        if is_there && !admitted && own_bytes <= self.send_buffers.bytes_max() {
            // A client that has unread replies itself may be the cause.
            let has_read_all = self.conns.get(conn).is_some_and(|it| it.unsent_bytes == 0);
            self.press(if has_read_all { Urgency::High } else { Urgency::Low });
        }
        admitted
    }

    /// Notes that unread replies keep a client from going on.
    pub(crate) fn press(&mut self, urgency: Urgency) {
        self.pressed = self.pressed.max(Some(urgency));
    }

    /// Whether unread replies, here or on a sibling, have kept clients from theirs since the last call.
    #[inline]
    pub(crate) fn take_pressure(&mut self) -> Option<Urgency> {
        self.pressed.take().max(self.full.then_some(Urgency::High))
    }

    /// The unread bytes beyond half of what this core can have for replies.
    pub(crate) fn excess_bytes(&self) -> usize {
        self.unsent_bytes.saturating_sub(self.send_buffers.reservation().bytes_in_reach() / 2)
    }

    pub(super) fn conn_of(&mut self, waiter: Waiter) -> Option<ConnId> {
        match waiter {
            Waiter::Conn { conn, .. } => Some(conn),
            Waiter::Part { gathering, .. } => Some(self.gatherings.get_mut(gathering).conn),
            Waiter::Share { whole, .. } => Some(self.divided[whole as usize].conn),
            _ => None,
        }
    }

    /// Runs the reads of a connection one at a time, because one of them did not fit in memory.
    #[cold]
    pub(super) fn throttle(&mut self, waiter: Waiter) {
        if let Some(conn) = self.conn_of(waiter)
            && let Some(connection) = self.conns.get_mut(conn)
            && std::mem::replace(&mut connection.expected_bytes_min, UNSENT_BYTES_MAX) == 0
        {
            self.throttled.push(conn);
        }
    }
}

impl Connections {
    /// Whether an operation may start now. Until a connection has read a whole collection, such a
    /// read waits for the earlier replies.
    pub fn may_start_operation(&mut self, conn: ConnId, command: CommandId) -> bool {
        if !command.has(Class::READS_COLLECTION) {
            return true;
        }
        let Some(connection) = self.router.conns.get_mut(conn) else { return true };
        connection.newest_bytes = connection.newest_bytes.max(connection.collection_bytes);
        connection.collection_bytes.is_some() || connection.ring.is_empty()
    }
}

impl crate::connection::conn::Connection {
    /// Remembers the size of a reply, if its command may return a whole collection.
    pub(super) fn note_collection(&mut self, command: CommandId, bytes: usize) {
        if command.has(Class::READS_COLLECTION) {
            self.collection_bytes = Some(bytes.max(self.collection_bytes.unwrap_or(0) / 2));
        }
    }
}
