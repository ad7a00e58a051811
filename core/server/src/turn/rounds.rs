//! Adds the writes of pipelines to the [round](pinion_cluster::exchange::round) of this core.
//!
//! A write in a round is in the log before its result is known. So no write follows a command that may still fail for
//! the size of its data, and the log holds at most one costly command of a connection.

use pinion_cluster::routing::route::key_of_write;
use pinion_command::{Action, Class, CommandId, KeyedKind};
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_shard::Admission;
use pinion_state::operation::Program;
use pinion_state::{Command, Key, Keyspace, List};
use smallvec::SmallVec;

use super::Core;
use super::order::{BATCHED_BYTES_MAX, written_bytes};
use crate::connection::conn::Connection;
use crate::connection::conn::order::Run;
use crate::connection::conn::takes::is_take;

/// The encoding of a command adds at most this much to each argument.
const ARGUMENT_GROWTH_BYTES: usize = 16;

/// A request within both bounds is far below the limit on written bytes.
const SMALL_ARGUMENTS: usize = 16;
const SMALL_BYTES: usize = 1 << 20;

/// Passes each key of a write to `each`. Returns false if the action is not a write that a round can hold.
#[inline(always)]
fn for_each_written_key<'a>(action: &'a Action<'_>, mut each: impl FnMut(Key<'a>)) -> bool {
    match action {
        Action::Write(write) => return key_of_write(write).map(each).is_some(),
        Action::Keyed(keyed)
            if matches!(keyed.kind, KeyedKind::Del | KeyedKind::MSet | KeyedKind::MSetNx) =>
        {
            keyed.keys().for_each(each);
        }
        Action::BitField(field) if field.writes => each(field.key),
        Action::Operation(operation) if operation.as_operation().writes() => {
            let operation = operation.as_operation();
            if operation.can_run_in_steps() || operation.swaps_databases() || operation.has_pattern() {
                return false;
            }
            operation.for_each_key(each);
        }
        _ => return false,
    }
    true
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
        let (routes, mut places) = (&self.cluster.routes, None);
        let mut positions = SmallVec::<u64, 4>::new();
        let is_write = for_each_written_key(action, |key| {
            let place = routes.place_of(key.slot());
            places = Some(places.map_or((place, true), |(first, is_one)| (first, is_one && place == first)));
            positions.push(key.position().0);
        });
        let (true, Some((place, true))) = (is_write, places) else { return Err(Admission::Closed) };
        if routes.at(place).core != self.settings.core {
            return Err(Admission::Closed);
        }
        let (target, bytes) = (routes.target_at(place), self.encoded_bytes(action, request));
        match self.exchange.round_admission(&self.owner, place, target, bytes) {
            Admission::Open => {}
            Admission::HasClaims if !positions.iter().any(|&at| self.owner.is_claimed(target.0, at)) => {}
            admission => return Err(admission),
        }
        positions.iter().for_each(|&position| self.exchange.note_round_key(position));
        Ok(place)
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
        let (items, fields): (SmallVec<&[u8], 8>, _);
        let write = match action {
            Action::Write(write) => Program::Command(*write),
            Action::Operation(operation) => Program::Operation(operation.as_operation()),
            Action::Keyed(keyed) => {
                items = (0..keyed.len()).flat_map(|index| keyed.items(index)).collect();
                Program::Command(keyed.write(List::new(&items)).expect("it was admitted as a write"))
            }
            Action::BitField(field) => {
                fields = field.packed();
                Program::Command(Command::BitField { key: field.key, fields: &fields })
            }
            _ => unreachable!("it was admitted as a write"),
        };
        let is_bounded = is_bounded(command, action, request, self.connections.request_bytes());
        let router = &mut self.connections.router;
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        let sequence = connection.ring.take_place(connection.arrivals.ticks());
        connection.order.run = Run::Local;
        connection.order.open_ended = (!is_bounded).then_some(sequence);
        let waiter = pinion_cluster::waiter::Waiter::Conn { conn, place: sequence, command };
        let (target, keyspace) =
            (self.cluster.routes.target_at(place), Keyspace::of_database(connection.session.client.database));
        let written = self.exchange.join_round((target, keyspace), &write, waiter, &mut router.flights);
        connection.wrote(target.0, self.clock.turn, written.flight, written.position);
        router.counters.writes += 1;
    }
}
