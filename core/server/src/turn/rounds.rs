//! Adds the writes of pipelines to the [round](pinion_cluster::exchange::round) of this core.
//!
//! A write in a round is in the log before its result is known. So no write follows a command that may still fail for
//! the size of its data, and the log holds at most one costly command of a connection.

use pinion_command::{Action, Class, CommandId, KeyedKind};
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_shard::Admission;
use pinion_state::Keyspace;
use pinion_wal::GroupId;

use super::Core;
use super::keys::with_program;
use super::order::{BATCHED_BYTES_MAX, written_bytes};
use crate::connection::conn::Connection;
use crate::connection::conn::order::Run;
use crate::connection::conn::takes::is_take;

/// The encoding of a command adds at most this much to each argument.
const ARGUMENT_GROWTH_BYTES: usize = 16;

/// A request within both bounds is far below the limit on written bytes.
const SMALL_ARGUMENTS: usize = 16;
const SMALL_BYTES: usize = 1 << 20;

/// Whether an action is a write that a round can hold.
#[inline(always)]
fn fits_round(action: &Action<'_>) -> bool {
    match action {
        Action::Write(_) => true,
        Action::Keyed(keyed) => matches!(keyed.kind, KeyedKind::Del | KeyedKind::MSet | KeyedKind::MSetNx),
        Action::BitField(field) => field.writes,
        Action::Operation(operation) => {
            let operation = operation.as_operation();
            operation.writes()
                && !(operation.can_run_in_steps() || operation.swaps_databases() || operation.has_pattern())
        }
        _ => false,
    }
}

/// Whether the request of a write shows that it cannot exceed a size limit.
#[inline]
fn is_bounded(command: CommandId, action: &Action<'_>, request: &Request<'_>, bytes: usize) -> bool {
    let is_small = request.len() <= SMALL_ARGUMENTS && bytes <= SMALL_BYTES && !command.has(Class::COPIES);
    let has_bounded_work = match action {
        // Without a count, a pop returns one element. So does a move between lists.
        Action::Operation(_) if command.has(Class::POPS) => command.has(Class::CHEAP) && request.len() == 2,
        Action::Operation(_) => {
            command.has(Class::CHEAP) && (!command.has(Class::TAKES) || command.spec().group == "list")
        }
        // Each field may rewrite another piece of the string.
        Action::BitField(_) => is_small,
        // A string may be longer than the longest reply.
        _ => !is_take(command, action),
    };
    has_bounded_work && (is_small || written_bytes(command, request) <= BATCHED_BYTES_MAX)
}

impl Core {
    /// Whether the commands of a connection may overlap in the order of this core's log. With several cores, the
    /// relaxed mode lets more of them overlap.
    #[inline]
    pub(super) fn keeps_local_order(&self, connection: &Connection) -> bool {
        self.cluster.peering.is_none()
            && (self.settings.cores == 1 || connection.order.is_strict.unwrap_or(self.live.is_order_strict))
    }

    /// An upper bound on the encoded arguments of the current request.
    #[inline]
    fn encoded_bytes(&self, action: &Action<'_>, request: &Request<'_>) -> usize {
        match action {
            Action::Operation(operation) => operation.as_operation().bytes().len(),
            _ => self.connections.request_bytes() + ARGUMENT_GROWTH_BYTES * request.len(),
        }
    }

    /// Appends the round if the current request might not fit into it.
    #[inline]
    pub(super) fn make_room_in_round(&mut self, action: &Action<'_>, request: &Request<'_>) {
        if self.exchange.is_round_full(&self.owner, self.encoded_bytes(action, request)) {
            self.exchange().append_round();
        }
    }

    /// The place of a write's group in the routes, if the write may join the round.
    #[inline(always)]
    pub(super) fn admit_to_round(
        &mut self,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Result<u32, Admission> {
        if !fits_round(action) {
            return Err(Admission::Closed);
        }
        let (routes, mut first, mut is_one_group) = (&self.cluster.routes, None, true);
        action.for_each_key(
            #[inline(always)]
            |key| {
                let place = routes.place_of(key.slot());
                is_one_group &= *first.get_or_insert(place) == place;
            },
        );
        let place = first.filter(|_| is_one_group).ok_or(Admission::Closed)?;
        if routes.at(place).core != self.settings.core {
            return Err(Admission::Closed);
        }
        let (target, bytes) = (routes.target_at(place), self.encoded_bytes(action, request));
        match self.exchange.round_admission(&self.owner, place, target, bytes) {
            Admission::Open => {}
            Admission::HasClaims if !self.has_claimed_key(target.0, action) => {}
            admission => return Err(admission),
        }
        action.for_each_key(
            #[inline(always)]
            |key| self.exchange.note_round_key(key.position().0),
        );
        Ok(place)
    }

    /// Whether a transaction has claimed a key of an action.
    #[inline(never)]
    fn has_claimed_key(&self, group: GroupId, action: &Action<'_>) -> bool {
        let mut is_claimed = false;
        action.for_each_key(|key| is_claimed |= self.owner.is_claimed(group, key.position().0));
        is_claimed
    }

    /// Adds an admitted write to the round.
    #[inline(always)]
    pub(super) fn join_round(
        &mut self,
        conn: ConnId,
        command: CommandId,
        (action, request): (&Action<'_>, &Request<'_>),
        place: u32,
    ) {
        let is_bounded = is_bounded(command, action, request, self.connections.request_bytes());
        let router = &mut self.connections.router;
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        connection.begin_command(command, request, self.clock.tracking);
        let sequence = connection.ring.take_place(connection.arrivals.ticks());
        connection.order.run = Run::Local;
        connection.order.open_ended = (!is_bounded).then_some(sequence);
        let waiter = pinion_cluster::waiter::Waiter::Conn { conn, place: sequence, command };
        let (target, keyspace) =
            (self.cluster.routes.target_at(place), Keyspace::of_database(connection.session.client.database));
        connection.wrote(target.0);
        with_program(
            action,
            #[inline(always)]
            |write| self.exchange.join_round((target, keyspace), write, waiter, &mut router.flights),
        );
        router.counters.writes += 1;
        if self.connections.is_monitored() {
            self.connections.show(conn, command, request);
        }
    }
}
