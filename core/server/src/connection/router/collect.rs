//! Connects the router to the exchange.

use pinion_cluster::exchange::flight::Flights;
use pinion_cluster::exchange::{Collector, Responder};
use pinion_metrics::counters::Counters;
use pinion_metrics::stages::{Stage, StageTiming};
use pinion_runtime::{ConnId, Outbox};
use pinion_state::{CoreId, Reply, ReplyError, ReplyTo};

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
    fn counters(&mut self) -> &mut Counters {
        &mut self.counters
    }

    #[inline]
    fn deliver(&mut self, flight: u32, index: u32, reply: Reply<'_>) {
        Self::deliver(self, flight, index, reply);
    }

    fn deliver_from(&mut self, link: usize, flight: u32, index: u32, reply: Reply<'_>, rest: usize) -> bool {
        Self::deliver_from(self, link, flight, index, reply, rest)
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
        Self::is_open(self)
    }

    fn end_open(&mut self) {
        Self::end_open(self);
    }
}

impl ReplyRouter {
    /// Sends this turn's replies to sibling cores.
    pub fn send_replies(&mut self, outbox: &mut Outbox) {
        self.responder.send_replies(&self.transit, outbox);
    }

    /// Takes the replies to other nodes, and converts their timestamps with `convert`. Replies until
    /// the next call may hold `room` bytes of values.
    pub fn take_remote_requester_replies(
        &mut self,
        room: usize,
        convert: impl Fn(&StageTiming) -> StageTiming,
    ) -> Vec<(CoreId, Vec<u8>)> {
        self.responder.take_remote_requester_replies(room, convert)
    }

    /// Fails every outstanding request of a flight.
    pub fn give_up(&mut self, flight: u32, error: ReplyError) {
        Collector::give_up(self, flight, error);
    }

    /// Records that a flight of any core passed a stage here.
    pub fn mark(&mut self, core: CoreId, flight: u32, stage: Stage, ticks: u64) {
        Collector::mark(self, core, flight, stage, ticks);
    }

    /// Clears the timestamps for a new flight of another core.
    pub fn begin_foreign(&mut self, core: CoreId, flight: u32) {
        self.responder.begin_foreign(core, flight);
    }

    /// Records the timestamps of what the groups did between `begun` and `now`.
    pub fn mark_answered(&mut self, begun: u64, now: u64) {
        Collector::mark_answered(self, begun, now);
    }
}
