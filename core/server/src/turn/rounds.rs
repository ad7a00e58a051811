//! Adds the writes of pipelines to the [round](pinion_cluster::exchange::round) of this core.
//!
//! A write in a round is in the log before its result is known. So no write follows a command that may still fail for
//! the size of its data, and the log holds at most one costly command of a connection. In the relaxed mode, such a
//! command stays out of the round, so that it can overlap with others of its name.
//!
//! An MSET with keys in several groups joins as one SET per key. It stays atomic without locks: a round is logged as a
//! whole, and every read waits for the durable writes to its keys. These SETs cannot fail, because they read no rows.
//! A write that reads, such as DEL, could find a damaged row in one group after the others have applied their parts.

use pinion_cluster::exchange::round::WRITE_OVERHEAD_BYTES;
use pinion_cluster::waiter::Waiter;
use pinion_command::{Action, Class, CommandId, Keyed, KeyedKind};
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_shard::Admission;
use pinion_state::operation::Program;
use pinion_state::{Command, Expire, Key, Keyspace, SetWhen};
use smallvec::SmallVec;

use super::Core;
use super::order::{BATCHED_BYTES_MAX, Way, written_bytes};
use crate::connection::conn::Connection;
use crate::connection::conn::order::Run;
use crate::connection::conn::takes::is_take;
use crate::connection::gathering::Shape;

/// The encoding of a command adds at most this much to each argument.
const ARGUMENT_GROWTH_BYTES: usize = 16;

/// A request within both bounds is far below the limit on written bytes.
const SMALL_ARGUMENTS: usize = 16;
const SMALL_BYTES: usize = 1 << 20;

/// A command with more keys is not divided.
const DIVIDED_KEYS_MAX: usize = 512;

/// The command of an action, if it may join a round as one write per key.
#[inline(always)]
fn divisible<'r, 'a>(action: &'r Action<'a>) -> Option<&'r Keyed<'a>> {
    let Action::Keyed(keyed) = action else { return None };
    (keyed.kind == KeyedKind::MSet && keyed.len() <= DIVIDED_KEYS_MAX).then_some(keyed)
}

/// Whether an action is a write that a round can hold.
#[inline(always)]
pub(super) fn fits_round(action: &Action<'_>) -> bool {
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
pub(super) fn is_bounded(
    command: CommandId,
    action: &Action<'_>,
    request: &Request<'_>,
    bytes: usize,
) -> bool {
    let is_small = request.len() <= SMALL_ARGUMENTS && bytes <= SMALL_BYTES;
    let has_bounded_work = match action {
        Action::Operation(_) => {
            command.has(Class::BOUNDED) && (request.len() == 2 || !command.has(Class::POPS))
        }
        // Each field may rewrite another piece of the string.
        Action::BitField(_) => is_small,
        // A string may be longer than the longest reply.
        _ => !is_take(command, action) && !command.has(Class::COPIES),
    };
    has_bounded_work && (is_small || written_bytes(command, request) <= BATCHED_BYTES_MAX)
}

impl Core {
    /// Whether the commands of a connection may overlap in the order of this core's log. With several cores, the
    /// relaxed mode lets more of them overlap.
    #[inline]
    pub(super) fn keeps_local_order(&self, connection: &Connection) -> bool {
        self.cluster.peering.is_none() && (self.settings.cores == 1 || self.is_strict(connection))
    }

    /// An upper bound on the encoded arguments of the current request.
    #[inline]
    pub(super) fn encoded_bytes(&self, action: &Action<'_>, request: &Request<'_>) -> usize {
        match action {
            Action::Operation(operation) => operation.as_operation().bytes().len(),
            _ => {
                let further_writes = divisible(action).map_or(0, |keyed| keyed.len() - 1);
                self.connections.request_bytes()
                    + ARGUMENT_GROWTH_BYTES * request.len()
                    + WRITE_OVERHEAD_BYTES * further_writes
            }
        }
    }

    /// Appends the round if the current request might not fit into it.
    #[inline]
    pub(super) fn make_room_in_round(&mut self, action: &Action<'_>, request: &Request<'_>) {
        if self.exchange.is_round_full(&self.owner, self.encoded_bytes(action, request)) {
            self.exchange().append_round();
        }
    }

    /// The way of a write that may join the round.
    #[inline(always)]
    pub(super) fn admit_to_round(
        &mut self,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Result<Way, Admission> {
        if !fits_round(action) {
            return Err(Admission::Closed);
        }
        let bytes = self.encoded_bytes(action, request);
        let Some(key) = action.only_key() else { return self.admit_several(action, bytes) };
        let place = self.admit_key(&key, bytes)?;
        self.exchange.note_round_key(key.position().0);
        Ok(Way::Round(place))
    }

    /// The place of a key's group in the routes, if a write of so many `bytes` to that key may join the round.
    #[inline(always)]
    fn admit_key(&mut self, key: &Key<'_>, bytes: usize) -> Result<u32, Admission> {
        let (routes, place) = (&self.cluster.routes, self.cluster.routes.place_of(key.slot()));
        if routes.at(place).core != self.settings.core {
            return Err(Admission::Closed);
        }
        let target = routes.target_at(place);
        match self.exchange.round_admission(&self.owner, place, target, bytes) {
            Admission::Open => Ok(place),
            Admission::HasClaims if !self.owner.is_claimed(target.0, key.position().0) => Ok(place),
            admission => Err(admission),
        }
    }

    /// Whether events make a plain SET read the old row of its key.
    pub(super) const fn do_sets_read_rows(&self) -> bool {
        let interest = self.connections.router.feed.interest;
        interest.new_keys || interest.expiry
    }

    #[inline(never)]
    fn admit_several(&mut self, action: &Action<'_>, bytes: usize) -> Result<Way, Admission> {
        let may_divide = divisible(action).is_some()
            && !self.do_sets_read_rows()
            && bytes + WRITE_OVERHEAD_BYTES <= self.owner.round_bytes_max();
        let (mut way, mut positions) = (Ok(None), SmallVec::<u64, 16>::new());
        action.for_each_key(|key| {
            let Ok(before) = &way else { return };
            positions.push(key.position().0);
            way = self.admit_key(&key, bytes).and_then(|place| match before {
                None => Ok(Some(Way::Round(place))),
                Some(Way::Round(first)) if *first == place => Ok(Some(Way::Round(place))),
                _ if may_divide => Ok(Some(Way::RoundOfKeys)),
                _ => Err(Admission::Closed),
            });
        });
        let way = way?.ok_or(Admission::Closed)?;
        positions.into_iter().for_each(|position| self.exchange.note_round_key(position));
        Ok(way)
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
        let waiter = Waiter::Conn { conn, place: sequence, command };
        let (target, keyspace) =
            (self.cluster.routes.target_at(place), Keyspace::of_database(connection.session.client.database));
        connection.wrote(target.0);
        action.with_program(
            #[inline(always)]
            |write| self.exchange.join_round((target, keyspace), write, waiter, &mut router.flights),
        );
        router.counters.writes += 1;
        if self.connections.is_monitored() {
            self.connections.show(conn, command, request);
        }
    }

    /// Adds one write to the round for each key of an admitted MSET.
    #[inline(never)]
    pub(super) fn join_round_by_key(&mut self, conn: ConnId, command: CommandId, keyed: &Keyed<'_>) {
        let gathering = self.connections.gather(conn, command, Shape::AllOk, keyed.len());
        let (router, routes) = (&mut self.connections.router, &self.cluster.routes);
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        (connection.order.run, connection.order.open_ended) = (Run::Local, None);
        let keyspace = Keyspace::of_database(connection.session.client.database);
        for index in 0..keyed.len() {
            let mut items = keyed.items(index);
            let [key, value] = [(); 2].map(|()| items.next().expect("each index has a key and a value"));
            let key = Key::new(key);
            let write = Command::Set { key, value, when: SetWhen::Always, expire: Expire::Clear, get: false };
            let (target, waiter) = (
                routes.target_at(routes.place_of(key.slot())),
                Waiter::Part { gathering, part: index as u32 },
            );
            connection.wrote(target.0);
            self.exchange.join_round(
                (target, keyspace),
                &Program::Command(write),
                waiter,
                &mut router.flights,
            );
        }
        router.counters.writes += 1;
    }
}
