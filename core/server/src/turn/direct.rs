//! Answers reads at once, if this core leads their groups. Their replies go straight into the output.
//!
//! | a direct read follows | it takes effect | so it needs |
//! |---|---|---|
//! | no unanswered write | at the end of the durable log | no durable, unapplied write to its keys |
//! | writes of its connection in [rounds](super::rounds) | after those | no unapplied write to its keys at all |
//!
//! A read that needs the disk keeps a snapshot, so it has taken effect too. A read that cannot be direct has no effect
//! here, and [waits or is queued](super::order).

use pinion_cluster::exchange::execute::is_scan;
use pinion_cluster::exchange::forecast::key_of;
use pinion_cluster::waiter::Waiter;
use pinion_command::transaction::Transaction;
use pinion_command::{Action, Class, CommandId, KeyedKind, ReadMode, Replies};
use pinion_metrics::stages::Stage;
use pinion_protocol::resp::Encoder;
use pinion_runtime::ConnId;
use pinion_shard::{DirectKey, Groups, Window};
use pinion_state::{KeyType, PendingRead, Read, ReplyTo};

use super::Core;
use super::window::Slot;
use crate::connection::conn::order::{Failed, Run};
use crate::connection::conn::{Connection, LONG_BYTES};
use crate::connection::intake::WINDOW_COMMANDS;
use crate::connection::router::Output;

/// A window ends early once its replies have this many bytes.
const WINDOW_REPLY_BYTES: usize = 2 * LONG_BYTES;
/// BITCOUNT and BITPOS of a value up to this size count like other reads.
const SHORT_SCAN_BYTES_MAX: usize = 4 << 10;
/// A larger MGET or EXISTS is queued, which lets other clients run in between.
pub(super) const KEYS_MAX: usize = 1_024;
const REPLY_BYTES_MAX: usize = 1 << 20;
/// The expected bytes of its reply per key.
const KEY_REPLY_BYTES: usize = 96;

/// Why the reads of a window stop before its end.
enum Stop {
    /// Other clients should run first.
    Enough,
    /// The next read cannot be direct.
    Queue,
    /// The next read needs this task.
    Disk(PendingRead),
}

impl Core {
    /// The number of keys of a read that this core could answer at once. It is 0 for any other command.
    #[inline(always)]
    pub(super) fn local_keys(&self, command: CommandId, action: &Action<'_>) -> usize {
        let (may_spread, routes) = (matches!(action, Action::Keyed(_)), &self.cluster.routes);
        let is_read = match action {
            Action::Read(_) => true,
            Action::BitField(field) => !field.writes,
            Action::Keyed(keyed) => {
                matches!(keyed.kind, KeyedKind::MGet | KeyedKind::Exists) && keyed.len() <= KEYS_MAX
            }
            Action::Operation(operation) => {
                !operation.as_operation().writes() && !operation.as_operation().has_pattern()
            }
            _ => false,
        };
        // GEORADIUS without STORE only reads, but a full memory refuses it.
        if !is_read || command.has(Class::WRITES) {
            return 0;
        }
        // One core has all groups, and finding them twice would cost more than parsing a window twice.
        if self.settings.cores == 1 && self.cluster.peering.is_none() {
            match action {
                Action::Keyed(keyed) => return keyed.len(),
                Action::Read(read) => return usize::from(read.single_key().is_some()),
                _ => {}
            }
        }
        let (mut count, mut first, mut is_local) = (0, None, true);
        action.for_each_key(
            #[inline(always)]
            |key| {
                let place = routes.place_of(key.slot());
                is_local &= routes.at(place).core == self.settings.core
                    && !self.cluster.redirects_from(place)
                    && (may_spread || *first.get_or_insert(place) == place);
                count += 1;
            },
        );
        if is_local { count } else { 0 }
    }

    /// Whether the next reads of a connection may be direct.
    pub(super) fn may_read_directly(&mut self, conn: ConnId) -> bool {
        let is_held = self.connections.may_hold_back();
        let Some(connection) = self.connections.router.conns.get_mut(conn) else { return false };
        if connection.fence.is_some() {
            connection.pass_fence();
        }
        let client = &connection.session.client;
        let reads_leader = || {
            client.reads.unwrap_or(self.live.reads) == ReadMode::Leader
                && connection.replica_reads.is_none()
                && !self.user_lease.is_missing
        };
        !is_held
            && connection.is_local()
            && connection.order.failed == Failed::None
            && matches!(client.replies, Replies::On)
            && !connection.is_in_subscriber_mode()
            && !connection.transaction.as_deref().is_some_and(Transaction::is_open)
            // An invalidation must not overtake a reply that waits for an earlier one.
            && (client.tracking.is_none() || connection.ring.is_empty())
            && (self.cluster.peering.is_none() || reads_leader())
    }

    /// Answers or starts the first reads of a window. Returns their number, and whether the next one cannot be direct.
    #[inline(never)]
    pub(super) fn read_directly(
        &mut self,
        conn: ConnId,
        slots: &[Slot<'_>],
        key_count: usize,
    ) -> (usize, bool) {
        let (begun, flight) = (self.clock.counter(), self.connections.direct_flight());
        let Some(connection) = self.connections.router.conns.get(conn) else { return (0, false) };
        let (client, follows_writes) = (&connection.session.client, connection.awaits_writes());
        let (database, is_tracking) = (client.database, client.tracking.is_some());

        // The keys of read number `n` are `keys[ends[n]..ends[n + 1]]`.
        let (mut keys, mut ends, mut count) = (Window::with_capacity(key_count), [0; WINDOW_COMMANDS + 1], 0);
        self.owner.begin_window(follows_writes);
        while count < slots.len()
            && self.add_keys(&slots[count].action, (database, follows_writes), &mut keys)
        {
            count += 1;
            ends[count] = keys.len();
        }
        let slots = &slots[..count];
        if is_tracking {
            slots
                .iter()
                .for_each(|slot| self.connections.track_command(conn, slot.command, false, &slot.request));
        }
        self.owner.prefetch_direct(&mut keys);

        let (mut done, mut must_queue) = (0, true);
        while done < slots.len() {
            let Some(mut output) = self.connections.router.output(conn) else { break };
            let mut stop = None;
            while let Some(slot) = slots.get(done).filter(|_| stop.is_none()) {
                output.connection.arrivals.reach(slot.span.end);
                output.connection.begin_command(slot.command, &slot.request, self.clock.tracking);
                stop = answer(
                    &mut self.owner,
                    (database, slot),
                    &keys[ends[done]..ends[done + 1]],
                    (&mut output, flight),
                );
                done += usize::from(matches!(stop, None | Some(Stop::Enough)));
            }
            drop(output);
            match stop {
                None | Some(Stop::Queue) => break,
                Some(Stop::Enough) => must_queue = false,
                Some(Stop::Disk(task)) => {
                    if self.finish_later(conn, &slots[done], &keys[ends[done]..ends[done + 1]], task) {
                        done += 1;
                        continue;
                    }
                }
            }
            if let Some(Slot { action: Action::Read(read), .. }) =
                slots[..done].last().filter(|_| !must_queue)
            {
                self.connections.portion().take_read(read);
            }
            break;
        }
        self.connections.router.counters.reads += done as u64;
        self.connections.portion().take_direct(done + (ends[done] - done) / 3);
        self.connections.direct_ticks += self.clock.counter() - begun;
        (done, must_queue)
    }

    /// Answers DBSIZE on a standalone node, if this core has all groups and each knows its number of keys.
    pub(super) fn count_keys_directly(&mut self, conn: ConnId) -> Option<i64> {
        let (routes, database) = (&self.cluster.routes, self.connection(conn).session.client.database);
        if self.cluster.peering.is_some() || self.settings.cores > 1 || !self.connection(conn).ring.is_empty()
        {
            return None;
        }
        self.owner.begin_window(false);
        let counts = (0..routes.groups().len() as u32)
            .map(|place| self.owner.key_count(routes.target_at(place), database));
        let count = counts.sum::<Option<u64>>()?;
        self.connections.router.counters.reads += 1;
        Some(count.cast_signed())
    }

    /// Adds the keys of a read to a window. Returns false if the read cannot be direct.
    #[inline(always)]
    fn add_keys<'a>(
        &mut self,
        action: &'a Action<'_>,
        (database, follows_writes): (u8, bool),
        keys: &mut Window<'a>,
    ) -> bool {
        let mut operation =
            if let Action::Operation(operation) = action { Some(operation.as_operation()) } else { None };
        let mut is_direct = true;
        action.for_each_key(
            #[inline(always)]
            |key| {
                let target = self.cluster.routes.target_at(self.cluster.routes.place_of(key.slot()));
                is_direct = is_direct
                    && !(follows_writes
                        && self.exchange.forecasts().is_written(key_of(database, key.position().0))
                        && !pinion_io::planted::is("read-misses-open-round"))
                    && self.owner.add_direct(target, database, (key, operation.take()), keys);
            },
        );
        is_direct && (matches!(action, Action::Keyed(_)) || !keys.last().is_some_and(DirectKey::lags))
    }

    /// Starts the task of a read that needs the disk. Returns false if the read must be queued instead.
    #[inline(never)]
    fn finish_later(
        &mut self,
        conn: ConnId,
        slot: &Slot<'_>,
        keys: &[DirectKey<'_>],
        task: PendingRead,
    ) -> bool {
        let may_start = |it: &Connection| self.keeps_local_order(it) && it.session.client.tracking.is_none();
        if !self.connections.router.conns.get(conn).is_some_and(may_start)
            || !self.connections.may_start_operation(conn, slot.command)
        {
            return false;
        }
        self.is_full_turn = true;
        let place = self.connections.place(conn);
        let router = &mut self.connections.router;
        let flight = router.flights.start(None);
        let index = router.flights.join(flight, Waiter::Conn { conn, place, command: slot.command });
        let (timing, now) = (&mut router.flights.get_mut(flight).timing, self.clock.counter());
        [Stage::Parse, Stage::Route, Stage::Admit].into_iter().for_each(|stage| timing.mark(stage, now));
        router.reader(conn);
        if let Some(connection) = router.conns.get_mut(conn) {
            (connection.order.run, connection.order.open_ended) = (Run::Local, Some(place));
        }
        self.owner.finish_later(keys, task, ReplyTo { core: self.settings.core, slot: flight, index });
        self.owner.count_direct(read_of(&slot.action, &mut None).as_ref(), keys);
        true
    }
}

/// The read of an action that stays within one group.
#[inline(always)]
fn read_of<'a>(action: &'a Action<'_>, buffer: &'a mut Option<Vec<u8>>) -> Option<Read<'a>> {
    match action {
        Action::BitField(field) => {
            Some(Read::BitField { key: field.key, fields: buffer.insert(field.packed()) })
        }
        Action::Read(read) => Some(*read),
        Action::Operation(operation) => Some(Read::Operation { operation: operation.as_operation() }),
        _ => None,
    }
}

/// Answers one read from memory.
#[inline(always)]
fn answer<'a>(
    groups: &mut Groups,
    (database, slot): (u8, &'a Slot<'_>),
    keys: &[DirectKey<'a>],
    (output, flight): (&mut Output<'_>, u32),
) -> Option<Stop> {
    let mut buffer = None;
    let (read, mut is_answered) = (read_of(&slot.action, &mut buffer), false);
    match &read {
        Some(read) => {
            let task = groups.read_direct(
                (database, read),
                keys,
                #[inline(always)]
                |reply| is_answered = output.answer_read(flight, slot.command, reply),
            );
            if let Some(task) = task {
                return Some(Stop::Disk(task));
            }
        }
        None => is_answered = answer_together(groups, slot, keys, (output, flight)).is_some(),
    }
    if !is_answered {
        return Some(Stop::Queue);
    }
    groups.count_direct(read.as_ref(), keys);
    let is_long_scan = read.as_ref().is_some_and(is_scan)
        && groups.value_bytes(&keys[0]).is_none_or(|bytes| bytes > SHORT_SCAN_BYTES_MAX);
    (is_long_scan || output.made_bytes() >= WINDOW_REPLY_BYTES).then_some(Stop::Enough)
}

/// Answers MGET or EXISTS, whose keys may be in several groups.
#[inline(never)]
fn answer_together(
    groups: &Groups,
    slot: &Slot<'_>,
    keys: &[DirectKey<'_>],
    (output, flight): (&mut Output<'_>, u32),
) -> Option<()> {
    if matches!(&slot.action, Action::Keyed(keyed) if keyed.kind == KeyedKind::Exists) {
        let mut count = 0;
        groups.read_together(keys, |row| {
            count += i64::from(row.is_some());
            Some(())
        })?;
        output.answer_next(flight, |encoder| encoder.integer(count));
        return Some(());
    }
    let (mut reply, mut room_bytes) = (Vec::with_capacity(keys.len() * 2 * KEY_REPLY_BYTES), REPLY_BYTES_MAX);
    let mut encoder = Encoder::new(&mut reply, output.connection.protocol());
    encoder.array(keys.len());
    groups.read_together(keys, |row| {
        match row.filter(|row| row.kind == KeyType::String) {
            Some(row) => {
                room_bytes = room_bytes.checked_sub(row.value.len())?;
                encoder.bulk(row.value);
            }
            None => encoder.null(),
        }
        Some(())
    })?;
    output
        .has_room(REPLY_BYTES_MAX - room_bytes)
        .then(|| output.answer_next(flight, |encoder| encoder.raw(&reply)))
}
