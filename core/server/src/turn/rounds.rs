//! Adds the commands of pipelines to the [round](pinion_cluster::exchange::round) of this core.
//!
//! A write in a round is in the log before its result is known. So no write follows a command that is not
//! [bounded](super::bounds). In the relaxed mode, such a command stays out of the round, so that it can overlap with
//! others of its name.
//!
//! | it joins as | if |
//! |---|---|
//! | a write | all its keys are in one group |
//! | a MULTI block | it also watches no key, and each of its commands has one key |
//! | a blocking pop | it is certain to find an element, and no other client waits for its keys |
//! | a removal of a range | its key is small |
//! | a read | it would otherwise wait for the writes before it |
//!
//! An MSET with keys in several groups joins as one SET per key. It stays atomic without locks: a round is logged as a
//! whole, and every read waits for the durable writes to its keys. These SETs cannot fail, because they read no rows.
//! A write that reads, such as DEL, could find a damaged row in one group after the others have applied their parts.

use pinion_cluster::exchange::forecast::{Effect, Forecast, key_of};
use pinion_cluster::exchange::round::WRITE_OVERHEAD_BYTES;
use pinion_cluster::waiter::{SequenceNumber, Waiter};
use pinion_command::transaction::{Plain, ReplyPlan};
use pinion_command::{Action, Awaited, Blocking, Class, CommandId, Keyed, KeyedKind, TransactionAsk};
use pinion_io::planted;
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_shard::Admission;
use pinion_state::members::Level;
use pinion_state::operation::{OperationBuf, Program, Supply};
use pinion_state::{Command, Expire, Key, KeyType, Keyspace, SetWhen};
use smallvec::SmallVec;

use super::Core;
use super::bounds::{COST_MAX, SMALL_BYTES, cost, effect, fits_round, is_bounded, is_loggable_read};
use super::order::{Choice, Way};
use crate::connection::conn::order::Run;
use crate::connection::conn::takes::is_take;
use crate::connection::conn::{Connection, WaitReason};
use crate::connection::gathering::Shape;

/// The encoding of a command adds at most this much to each argument.
const ARGUMENT_GROWTH_BYTES: usize = 16;

/// The same for each command of a block.
const STEP_GROWTH_BYTES: usize = 64;

/// A command with more keys is not divided.
const DIVIDED_KEYS_MAX: usize = 512;
/// A block with more commands joins no round.
const BLOCK_COMMANDS_MAX: usize = 1_024;

/// Where a command joins the round.
#[derive(Clone, Copy)]
pub(super) struct Seat {
    /// The place of its group in the routes.
    place: u32,
    /// Whether later writes need not wait for its result.
    is_bounded: bool,
    is_read: bool,
}

/// The way of a command that joins the round, or why it does not.
type Admitted = Result<Way, Admission>;

type Keys<'a> = SmallVec<Key<'a>, 4>;

/// The command of an action, if it may join a round as one write per key.
#[inline(always)]
fn divisible<'r, 'a>(action: &'r Action<'a>) -> Option<&'r Keyed<'a>> {
    let Action::Keyed(keyed) = action else { return None };
    (keyed.kind == KeyedKind::MSet && keyed.len() <= DIVIDED_KEYS_MAX).then_some(keyed)
}

fn removes_range(action: &Action<'_>) -> bool {
    matches!(action, Action::Operation(operation) if operation.as_operation().removes_range())
}

#[inline(always)]
fn supply_of(action: &Action<'_>) -> Supply {
    if let Action::Operation(operation) = action { operation.as_operation().supply() } else { Supply::Other }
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
    pub(super) fn make_room_in_round(&mut self, conn: ConnId, action: &Action<'_>, request: &Request<'_>) {
        let bytes = match action {
            Action::Transaction(TransactionAsk::Exec) => self.plain_block_bytes(conn).unwrap_or(0),
            _ => self.encoded_bytes(action, request),
        };
        if self.exchange.is_round_full(&self.owner, bytes) {
            self.exchange().append_round();
        }
    }

    /// Decides whether a command joins the round. If it does, its effects are noted.
    #[inline(always)]
    pub(super) fn admit_to_round(
        &mut self,
        conn: ConnId,
        command: CommandId,
        (action, request): (&Action<'_>, &Request<'_>),
    ) -> Choice<Admitted> {
        let bytes = self.encoded_bytes(action, request);
        if !fits_round(action) {
            return self.admit_other(conn, command, (action, request), bytes);
        }
        let is_bounded = is_bounded(command, action, request, self.connections.request_bytes());
        let Some(key) = action.only_key().filter(|_| is_bounded) else {
            return Ok(self.admit_write(conn, command, (action, request), is_bounded));
        };
        let place = match self.admit_key(&key, bytes) {
            Ok(place) => place,
            Err(admission) => return Ok(Err(admission)),
        };
        self.note_effect(conn, &key, effect(command, request, bytes, supply_of(action)));
        Ok(Ok(Way::Round(Seat { place, is_bounded, is_read: false })))
    }

    #[inline(always)]
    fn note_effect(&mut self, conn: ConnId, key: &Key<'_>, effect: Effect) {
        let key = key_of(self.connection(conn).session.client.database, key.position().0);
        self.exchange.forecasts().note(key, effect);
    }

    /// What a key that was admitted to the group at `place` will hold, for a pop of this type.
    fn forecast(&mut self, conn: ConnId, (place, key): (u32, &Key<'_>), kind: KeyType) -> Option<Forecast> {
        let database = self.connection(conn).session.client.database;
        let mut applied = self.owner.applied_size(self.cluster.routes.at(place).group, database, key)?;
        if planted::is("forecast-misses-earlier-rounds") {
            applied.1 = u64::MAX;
        }
        self.exchange.forecasts().of(key_of(database, key.position().0), applied, kind)
    }

    /// Whether the keys of some commands are so small that they are bounded together. `steps` has each key with the
    /// number of arguments of its command, and with what else decides its cost.
    fn are_small<'k>(
        &mut self,
        conn: ConnId,
        place: u32,
        steps: impl Iterator<Item = (Key<'k>, usize, Plain)>,
    ) -> bool {
        // The commands may have grown each of the keys by all their arguments.
        let (mut total, mut costly_bytes, mut added) = (0, 0, [0, 0]);
        for (key, arguments, Plain { command, bytes, returns_values }) in steps {
            let forecast =
                command.has(Class::PROPORTIONAL).then(|| self.forecast(conn, (place, &key), KeyType::List));
            let Some(mut forecast) = forecast.flatten() else { return false };
            added = [added[0] + bytes as u64, added[1] + arguments as u64];
            (forecast.bytes_max, forecast.elements_max) =
                (forecast.bytes_max + added[0], forecast.elements_max + added[1]);
            total += cost(&forecast, key.bytes().len(), arguments, returns_values);
            if total > COST_MAX {
                return false;
            }
            costly_bytes += if command.has(Class::CHEAP) { 0 } else { forecast.bytes_max };
        }
        costly_bytes == 0 || self.connection_mut(conn).add_costly(costly_bytes)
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

    /// The place of the group of all keys. It is `None` if they have several groups.
    fn admit_keys(&mut self, keys: &[Key<'_>], bytes: usize) -> Result<Option<u32>, Admission> {
        let (first, others) = keys.split_first().ok_or(Admission::Closed)?;
        let place = self.admit_key(first, bytes)?;
        let mut is_one_group = true;
        for key in others {
            is_one_group &= self.admit_key(key, bytes)? == place;
        }
        Ok(is_one_group.then_some(place))
    }

    /// Admits a write that has several keys, or that is bounded only if they are small.
    #[inline(never)]
    fn admit_write(
        &mut self,
        conn: ConnId,
        command: CommandId,
        (action, request): (&Action<'_>, &Request<'_>),
        is_bounded: bool,
    ) -> Admitted {
        let (bytes, mut keys) = (self.encoded_bytes(action, request), Keys::new());
        action.for_each_key(|key| keys.push(key));
        let may_divide = divisible(action).is_some()
            && !self.do_sets_read_rows()
            && bytes + WRITE_OVERHEAD_BYTES <= self.owner.round_bytes_max();
        let way = match self.admit_keys(&keys, bytes)? {
            Some(place) => {
                let plain = Plain { command, bytes, returns_values: is_take(command, action) };
                let steps = keys.iter().map(|key| (*key, request.len(), plain));
                let is_bounded = is_bounded || self.are_small(conn, place, steps);
                Way::Round(Seat { place, is_bounded, is_read: false })
            }
            None if may_divide => Way::RoundOfKeys,
            None => return Err(Admission::Closed),
        };
        // A push that is not bounded may fail.
        let effect =
            effect(command, request, bytes, if is_bounded { supply_of(action) } else { Supply::Other });
        keys.iter().for_each(|key| self.note_effect(conn, key, effect));
        Ok(way)
    }

    /// Admits a blocking pop, a range removal, a MULTI block or a read.
    #[inline(never)]
    fn admit_other(
        &mut self,
        conn: ConnId,
        command: CommandId,
        (action, request): (&Action<'_>, &Request<'_>),
        bytes: usize,
    ) -> Choice<Admitted> {
        match action {
            Action::Blocking(blocking) => {
                return Ok(self.admit_pop(conn, command, (blocking, request), bytes));
            }
            // A large removal would have to run in steps.
            _ if removes_range(action) => {
                let way = self.admit_write(conn, command, (action, request), false);
                let is_large = matches!(way, Ok(Way::Round(Seat { is_bounded: false, .. })));
                return Ok(if is_large { Err(Admission::Closed) } else { way });
            }
            Action::Transaction(TransactionAsk::Exec) => return Ok(self.admit_block(conn)),
            _ => {}
        }
        let connection = self.connection(conn);
        // Tracking must begin before the read, which the round would not ensure.
        let may_log = connection.awaits_writes()
            && connection.session.client.tracking.is_none()
            && self.level() >= Level::RELEASE_0_4
            && is_loggable_read(command, action);
        let Some(key) = action.only_key().filter(|_| may_log) else { return Ok(Err(Admission::Closed)) };
        let place = match self.admit_key(&key, bytes) {
            Ok(place) if self.connection_mut(conn).order.may_log_read(Run::Local) => place,
            Ok(_) => return Ok(Err(Admission::Closed)),
            Err(admission) => return Ok(Err(admission)),
        };
        // It cannot run again, so it counts as a take.
        match self.connections.router.may_take(conn) {
            true => Ok(Ok(Way::Round(Seat { place, is_bounded: true, is_read: true }))),
            false => Err(WaitReason::EarlierReplies),
        }
    }

    fn admit_pop(
        &mut self,
        conn: ConnId,
        command: CommandId,
        (blocking, request): (&Blocking, &Request<'_>),
        bytes: usize,
    ) -> Admitted {
        let (operation, mut keys) = (blocking.operation.as_operation(), Keys::new());
        let (supply, kind) = match (operation.supply(), &blocking.awaited) {
            (Supply::Other, _) => return Err(Admission::Closed),
            (supply, Awaited::List) => (supply, KeyType::List),
            (supply, _) => (supply, KeyType::SortedSet),
        };
        operation.for_each_key(|key| keys.push(key));
        let place = self.admit_keys(&keys, bytes)?.ok_or(Admission::Closed)?;
        let (group, sources) = (self.cluster.routes.at(place).group, &keys[..blocking.key_count as usize]);
        let has_element =
            |key| self.forecast(conn, (place, key), kind).is_some_and(|forecast| forecast.elements_min > 0);
        if !sources.iter().any(has_element) || sources.iter().any(|key| self.exchange.is_awaited(group, *key))
        {
            return Err(Admission::Closed);
        }
        keys.iter().for_each(|key| self.note_effect(conn, key, effect(command, request, bytes, supply)));
        Ok(Way::Round(Seat { place, is_bounded: true, is_read: false }))
    }

    /// Notes a queued command, if its block could join a round.
    pub(super) fn note_plain(
        &mut self,
        conn: ConnId,
        command: CommandId,
        (action, request): (&Action<'_>, &Request<'_>),
    ) {
        let is_read = is_loggable_read(command, action);
        if !self.keeps_local_order(self.connection(conn))
            || !(is_read || fits_round(action) || removes_range(action))
        {
            return;
        }
        let has_one_key = match action {
            Action::Keyed(keyed) => keyed.len() == 1,
            _ => action.only_key().is_some_and(|key| request.get(1) == Some(key.bytes())),
        };
        let bytes = self.encoded_bytes(action, request) + STEP_GROWTH_BYTES;
        let plain = Plain { command, bytes, returns_values: is_read || is_take(command, action) };
        if let Some(transaction) = self.connection_mut(conn).transaction.as_deref_mut()
            && has_one_key
            && transaction.plain.len() < BLOCK_COMMANDS_MAX
        {
            transaction.plain.push(plain);
        }
    }

    /// An upper bound on the encoded size of the open block, if it could join a round.
    #[inline(never)]
    fn plain_block_bytes(&self, conn: ConnId) -> Option<usize> {
        let block = self.connections.transaction(conn).filter(|block| block.is_plain())?;
        Some(block.plain.iter().map(|plain| plain.bytes).sum()).filter(|&bytes| bytes <= SMALL_BYTES)
    }

    fn admit_block(&mut self, conn: ConnId) -> Admitted {
        let bytes = self.plain_block_bytes(conn).ok_or(Admission::Closed)?;
        let block = self.connection_mut(conn).transaction.take().expect("it is plain");
        let admit = |core: &mut Self| {
            if core.is_spread(block.span()) {
                return Err(Admission::Closed);
            }
            let keys = Keys::from_iter(block.requests().map(|request| Key::new(request.arg(1))));
            let place = core.admit_keys(&keys, bytes)?.ok_or(Admission::Closed)?;
            let steps = || keys.iter().zip(block.requests()).zip(&block.plain);
            let sized = steps().map(|((key, request), plain)| (*key, request.len(), *plain));
            let is_bounded = core.are_small(conn, place, sized);
            for ((key, request), plain) in steps() {
                core.note_effect(conn, key, effect(plain.command, &request, plain.bytes, Supply::Other));
            }
            Ok(Way::RoundOfBlock(Seat { place, is_bounded, is_read: false }))
        };
        let way = admit(self);
        self.connection_mut(conn).transaction = Some(block);
        way
    }

    /// Adds an admitted command to the round.
    #[inline(always)]
    pub(super) fn join_round(
        &mut self,
        conn: ConnId,
        command: CommandId,
        (action, request): (&Action<'_>, &Request<'_>),
        seat: Seat,
    ) {
        let keeps_arguments = self.clock.tracking;
        let connection = self.connection_mut(conn);
        connection.begin_command(command, request, keeps_arguments);
        let place = connection.ring.take_place(connection.arrivals.ticks());
        action.with_program(
            #[inline(always)]
            |program| self.take_seat((conn, place), seat, program, Waiter::Conn { conn, place, command }),
        );
        if self.connections.is_monitored() {
            self.connections.show(conn, command, request);
        }
    }

    /// Adds an admitted block to the round.
    pub(super) fn join_round_as_block(
        &mut self,
        conn: ConnId,
        (command, plan): (CommandId, ReplyPlan),
        block: &OperationBuf,
        seat: Seat,
    ) {
        let (block, place) = (block.as_operation(), self.connection(conn).ring.next_place());
        self.connections.portion().take_unpacked(block.bytes().len());
        let gathering = self.connections.gather(conn, command, Shape::Exec(plan), 1);
        self.take_seat((conn, place), seat, &Program::Operation(block), Waiter::Part { gathering, part: 0 });
    }

    /// Adds the program of the command at this place of its pipeline.
    #[inline(always)]
    fn take_seat(
        &mut self,
        (conn, place): (ConnId, SequenceNumber),
        seat: Seat,
        program: &Program<'_>,
        waiter: Waiter,
    ) {
        let router = &mut self.connections.router;
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        connection.order.run = Run::Local;
        connection.order.open_ended = (!seat.is_bounded).then_some(place);
        if seat.is_read {
            router.counters.reads += 1;
        } else {
            router.counters.writes += 1;
            connection.order.reads_in_a_row = 0;
        }
        let keyspace = Keyspace::of_database(connection.session.client.database);
        let target = self.cluster.routes.target_at(seat.place);
        connection.wrote(target.0);
        self.exchange.join_round((target, keyspace), program, waiter, &mut router.flights);
    }

    /// Adds one write to the round for each key of an admitted MSET.
    #[inline(never)]
    pub(super) fn join_round_by_key(&mut self, conn: ConnId, command: CommandId, keyed: &Keyed<'_>) {
        let gathering = self.connections.gather(conn, command, Shape::AllOk, keyed.len());
        let (router, routes) = (&mut self.connections.router, &self.cluster.routes);
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        (connection.order.run, connection.order.open_ended, connection.order.reads_in_a_row) =
            (Run::Local, None, 0);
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
