//! Connects the router to the exchange.

use pinion_cluster::exchange::flight::Flights;
use pinion_cluster::exchange::prepared::Rounds;
use pinion_cluster::exchange::{Collector, Responder, message};
use pinion_metrics::counters::Counters;
use pinion_runtime::ConnId;
use pinion_state::operation::Operation;
use pinion_state::{Keyspace, Reply, ReplyError, ReplyTo};

use super::{ReplyRouter, Waiter};
use crate::connection::conn::Way;

impl Collector for ReplyRouter {
    type Recipient = Waiter;

    fn attempt(to: ReplyTo) -> Waiter {
        Waiter::Attempt { core: to.core, flight: to.slot }
    }

    #[inline]
    fn in_flight(&mut self) -> (&mut Flights<Waiter>, &mut Responder) {
        (&mut self.flights, &mut self.responder)
    }

    #[inline]
    fn rounds(&mut self) -> (&mut Rounds<Waiter>, &mut Flights<Waiter>) {
        (&mut self.rounds, &mut self.flights)
    }

    fn return_command(&mut self, flight: u32, index: u32, keyspace: Keyspace, operation: Operation<'_>) {
        match self.flights.answer(flight, index) {
            Waiter::Share { whole, .. } => self.return_share(whole, flight, keyspace),
            waiter => self.keep_step(waiter, flight, keyspace, operation.into()),
        }
    }

    fn note_changed(&mut self, changed: message::Changed) {
        self.take_changed(changed);
    }

    #[inline]
    fn counters(&mut self) -> &mut Counters {
        &mut self.counters
    }

    #[inline]
    fn deliver(&mut self, flight: u32, index: u32, reply: Reply<'_>) {
        Self::deliver(self, flight, index, reply);
    }

    fn deliver_from(&mut self, link: usize, flight: u32, index: u32, reply: Reply<'_>, rest: usize) -> bool {
        let is_head = matches!(reply, Reply::Array(_) | Reply::Page { .. });
        let is_expected = match &self.open {
            Some(open) => (open.flight, open.index) == (flight, index) && !is_head,
            None if !self.flights.is_owed_by(link, flight, index) => false,
            None => match self.flights.waiter(flight, index) {
                waiter @ (Waiter::Conn { .. } | Waiter::Part { .. } | Waiter::Discarded) => self
                    .open(flight, index, waiter, reply)
                    .is_none_or(|open| open.missing as usize <= rest / message::REPLY_BYTES_MIN),
                _ => !is_head,
            },
        };
        if is_expected {
            self.deliver(flight, index, reply);
        }
        is_expected
    }

    fn take_bus_packet(&mut self, from: pinion_cluster::routing::peers::links::BusPeer, body: &[u8]) {
        self.note_packet(from, body);
    }

    fn conn_of(&mut self, waiter: Waiter) -> Option<ConnId> {
        Self::conn_of(self, waiter)
    }

    fn revocable(waiter: Waiter) -> Option<ConnId> {
        if let Waiter::Conn { conn, .. } = waiter { Some(conn) } else { None }
    }

    fn revoke(&mut self, flight: u32, waiter: Waiter) -> bool {
        let Waiter::Conn { conn, place, .. } = waiter else { return false };
        let Some(connection) = self.conns.get_mut(conn) else { return false };
        let streamed = || self.streamed.revoke(flight, waiter).then_some(0);
        let Some(bytes) = connection.ring.revoke(place, flight).or_else(streamed) else { return false };
        connection.replica_reads.iter_mut().for_each(|state| state.note(place, Way::Leader));
        self.sent(bytes);
        true
    }

    fn is_open(&self) -> bool {
        self.open.is_some()
    }

    fn end_open(&mut self) {
        while let Some((flight, index)) = self.open.as_ref().map(|open| (open.flight, open.index)) {
            self.deliver(flight, index, Reply::Error(ReplyError::TryAgain));
        }
    }
}
