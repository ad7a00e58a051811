//! Reserves the position of a reply, and answers commands that need no group.

use pinion_cluster::exchange::flight::Flights;
use pinion_cluster::waiter::{SequenceNumber, Waiter};
use pinion_command::transaction::Transaction;
use pinion_command::{CommandError, CommandId};
use pinion_metrics::stages::Stage;
use pinion_protocol::resp::Encoder;
use pinion_runtime::ConnId;

use super::Connections;
use super::gathering::{Gathering, Shape};
use super::router::{SHORT_REPLY_BYTES, refuse};

impl Connections {
    /// Answers the current command from this core, after the connection's earlier replies.
    pub fn answer(&mut self, conn: ConnId, encode: impl FnOnce(&mut Encoder<'_>)) {
        let flight = self.own_flight();
        if let Some(mut output) = self.router.output(conn) {
            output.answer_next(flight, encode);
        }
    }

    /// The same for an encoded reply. A long one is rejected if reply memory is full.
    pub fn answer_encoded(&mut self, conn: ConnId, encoded: &[u8]) {
        if encoded.len() <= SHORT_REPLY_BYTES || self.router.admits(conn, encoded.len()) {
            return self.answer(conn, |encoder| encoder.raw(encoded));
        }
        self.router.counters.replies_refused += 1;
        self.answer(conn, refuse);
    }

    /// Answers an earlier command, whose place was taken before.
    pub(super) fn answer_place(
        &mut self,
        conn: ConnId,
        place: SequenceNumber,
        encode: impl FnOnce(&mut Encoder<'_>),
    ) {
        let flight = self.own_flight();
        self.router.flights.hold(flight);
        self.router.fill_counted(conn, place, flight, encode);
    }

    /// Answers a command that is refused. After MULTI, that aborts the transaction.
    pub fn refuse(&mut self, conn: ConnId, error: &CommandError<'_>) {
        if matches!(error, CommandError::Http) {
            return self.drain(conn);
        }
        if self.transaction(conn).is_some_and(Transaction::is_open) {
            self.change_transaction(conn, Transaction::abort);
        }
        self.answer(conn, |encoder| error.encode(encoder));
    }

    /// A place in the order of a connection's replies.
    #[inline]
    pub fn place(&mut self, conn: ConnId) -> SequenceNumber {
        let connection = self.router.conns.get_mut(conn).expect("a command comes from a connection");
        connection.ring.take_place(connection.arrivals.ticks())
    }

    #[inline]
    pub fn take_place(&mut self, conn: ConnId, command: CommandId) -> Waiter {
        Waiter::Conn { conn, place: self.place(conn), command }
    }

    pub fn gather(&mut self, conn: ConnId, command: CommandId, shape: Shape, parts: usize) -> u32 {
        let place = self.place(conn);
        let protocol = self.router.conns.get(conn).map_or_else(Default::default, |conn| conn.protocol());
        let parts = u32::try_from(parts).expect("groups and divided keys are few");
        self.router.gatherings.insert(Gathering::new(conn, place, command, protocol, shape, parts))
    }

    /// Whether a client is owed a reply.
    pub fn is_owed(&self, conn: ConnId) -> bool {
        self.router.conns.get(conn).is_some_and(|connection| !connection.ring.is_empty())
    }

    /// The flight of the commands that this core answers itself in this turn.
    pub(super) fn own_flight(&mut self) -> u32 {
        *self.own_flight.get_or_insert_with(|| start_held(&mut self.router.flights))
    }

    /// The flight of this turn's direct reads.
    #[inline]
    pub fn direct_flight(&mut self) -> u32 {
        *self.direct_flight.get_or_insert_with(|| start_held(&mut self.router.flights))
    }

    /// Records when the commands of both flights were parsed. The direct reads count as if they had run after that.
    pub fn mark_own_flights(&mut self, ticks: u64) {
        let begun = ticks.saturating_sub(std::mem::take(&mut self.direct_ticks));
        if let Some(flight) = self.own_flight {
            self.router.flights.get_mut(flight).timing.mark(Stage::Parse, ticks);
        }
        if let Some(flight) = self.direct_flight {
            let timing = &mut self.router.flights.get_mut(flight).timing;
            let marks =
                [(Stage::Parse, begun), (Stage::Route, begun), (Stage::Admit, ticks), (Stage::Apply, ticks)];
            marks.into_iter().for_each(|(stage, ticks)| timing.mark(stage, ticks));
        }
    }

    /// Releases both flights at the end of the turn.
    pub fn end_own_flights(&mut self) {
        for flight in [self.own_flight.take(), self.direct_flight.take()].into_iter().flatten() {
            self.router.flights.release(flight);
        }
    }
}

/// Starts a flight that is held until the end of the turn, so that its slot is not reused within it.
fn start_held(flights: &mut Flights<Waiter>) -> u32 {
    let flight = flights.start(None);
    flights.hold(flight);
    flight
}
