//! Answers reads at once, if this core leads their groups. Their replies go straight into the output.
//!
//! | a direct read follows | it takes effect | so it needs |
//! |---|---|---|
//! | no unanswered write | at the end of the durable log | no durable, unapplied write to its keys |
//! | writes of its connection in [rounds](super::rounds) | after those | no unapplied write to its keys at all |
//!
//! A read that needs the disk keeps a snapshot, so it has taken effect too. A read that cannot be direct has no effect
//! here, and [waits or is queued](super::order).

use pinion_cluster::coordinator::Job;
use pinion_cluster::exchange::execute::is_scan;
use pinion_cluster::routing::route::key_of_read;
use pinion_cluster::waiter::Waiter;
use pinion_command::transaction::Transaction;
use pinion_command::{Action, Class, CommandId, Keyed, KeyedKind, Label, ReadMode, Replies, Span};
use pinion_metrics::stages::Stage;
use pinion_protocol::resp::{Encoder, Request};
use pinion_runtime::ConnId;
use pinion_shard::{DirectRead, Window};
use pinion_state::transaction::Peekable;
use pinion_state::{Key, KeyType, PendingRead, Read, ReplyTo};
use smallvec::SmallVec;

use super::Core;
use super::window::Slot;
use crate::connection::conn::order::{Failed, Run};
use crate::connection::conn::{Connection, LONG_BYTES};
use crate::connection::router::DirectReply;

/// A window ends early once its replies have this many bytes.
const WINDOW_REPLY_BYTES: usize = 2 * LONG_BYTES;
/// A larger MGET or EXISTS is queued, which lets other clients run in between.
const KEYS_MAX: usize = 1_024;
const REPLY_BYTES_MAX: usize = 128 << 10;
/// The expected bytes of its reply per key.
const KEY_REPLY_BYTES: usize = 96;

fn is_short_read(keyed: &Keyed<'_>) -> bool {
    matches!(keyed.kind, KeyedKind::MGet | KeyedKind::Exists) && keyed.len() <= KEYS_MAX
}

impl Core {
    /// The place of an action's group in the routes, if the action is a read and that group lives on this core.
    #[inline]
    pub(super) fn place_of_direct(&self, command: CommandId, action: &Action<'_>) -> Option<u32> {
        // GEORADIUS without STORE only reads, but a full memory refuses it.
        if command.has(Class::WRITES) {
            return None;
        }
        let routes = &self.cluster.routes;
        let place = match action {
            Action::Read(read) => routes.place_of(key_of_read(read)?.slot()),
            Action::Operation(operation) if !operation.as_operation().writes() => {
                let span = Span::of_operation(operation.as_operation());
                let place = routes.place_of(span.first());
                let is_whole =
                    place == routes.place_of(*span.slots().end()) && !operation.as_operation().has_pattern();
                is_whole.then_some(place)?
            }
            _ => return None,
        };
        self.may_serve(place).then_some(place)
    }

    #[inline]
    fn may_serve(&self, place: u32) -> bool {
        self.cluster.routes.at(place).core == self.settings.core && !self.cluster.redirects_from(place)
    }

    /// How many reads of a connection may be direct now.
    pub(super) fn direct_reads_max(&mut self, conn: ConnId) -> usize {
        let (is_held, is_crowded) = (self.connections.may_hold_back(), self.connections.router.is_crowded());
        let Some(connection) = self.connections.router.conns.get_mut(conn) else { return 0 };
        if connection.fence.is_some() {
            connection.pass_fence();
        }
        let client = &connection.session.client;
        let reads_leader = || {
            client.reads.unwrap_or(self.live.reads) == ReadMode::Leader
                && connection.replica_reads.is_none()
                && !self.user_lease.is_missing
        };
        let may_read = !is_held
            && connection.is_local()
            && connection.order.failed == Failed::None
            && matches!(client.replies, Replies::On)
            && !connection.is_in_subscriber_mode()
            && !connection.transaction.as_deref().is_some_and(Transaction::is_open)
            // An invalidation must not overtake a reply that waits for an earlier one.
            && (client.tracking.is_none() || connection.ring.is_empty())
            && (self.cluster.peering.is_none() || reads_leader());
        if may_read { connection.window_commands(is_crowded) } else { 0 }
    }

    /// Answers or starts the first reads of a window. Returns their number, and whether the next one cannot be direct.
    #[inline(never)]
    pub(super) fn read_directly(&mut self, conn: ConnId, slots: &[Slot<'_>]) -> (usize, bool) {
        let (begun, flight) = (self.clock.counter(), self.connections.direct_flight());
        let Some(connection) = self.connections.router.conns.get(conn) else { return (0, false) };
        let (database, follows_writes) = (connection.session.client.database, connection.awaits_writes());
        let is_tracking = connection.session.client.tracking.is_some();
        self.owner.begin_window(follows_writes);
        let mut reads = Window::new();
        for slot in slots {
            let (read, target) = (slot.read(), self.cluster.routes.target_at(slot.place));
            if follows_writes && self.reads_from_round(&read)
                || !self.owner.prepare_direct(target, database, read, &mut reads)
            {
                break;
            }
        }
        if reads.len() > 1 {
            self.owner.prefetch_direct(&mut reads);
        }
        let (mut done, mut reply_bytes, mut must_queue) = (0, 0, true);
        let to = ReplyTo { core: self.settings.core, slot: flight, index: 0 };
        for (slot, read) in slots.iter().zip(&reads) {
            let Slot { command, ref request, end, .. } = *slot;
            let router = &mut self.connections.router;
            let Some(connection) = router.conns.get_mut(conn) else { break };
            connection.arrivals.reach(end);
            begin(connection, command, request, self.clock.tracking);
            let start_ticks = connection.arrivals.ticks();
            if is_tracking {
                self.connections.track_command(conn, command, false, request);
            }
            let mut reply =
                DirectReply { router: &mut self.connections.router, conn, command, start_ticks, bytes: None };
            let (task, bytes) = (self.owner.read_direct(read, to, &mut reply), reply.bytes);
            if bytes.is_none() && !task.is_some_and(|task| self.finish_later(conn, command, read, task)) {
                break;
            }
            reply_bytes += bytes.unwrap_or(0);
            self.owner.count_direct(read);
            done += 1;
            let is_scan = is_scan(&slot.read());
            if is_scan {
                self.connections.portion().take_read(&slot.read());
            }
            if is_scan || reply_bytes >= WINDOW_REPLY_BYTES {
                must_queue = false;
                break;
            }
        }
        self.connections.router.counters.reads += done as u64;
        self.connections.portion().take_direct(done);
        self.connections.direct_ticks += self.clock.counter() - begun;
        (done, must_queue)
    }

    #[inline(never)]
    fn reads_from_round(&mut self, read: &Read<'_>) -> bool {
        let mut is_written = false;
        read.for_each_key(|key| is_written |= self.round_writes(&key));
        is_written
    }

    fn round_writes(&mut self, key: &Key<'_>) -> bool {
        self.exchange.round_has_key(key.position().0) && !pinion_io::planted::is("read-misses-open-round")
    }

    /// Starts the task of a read that needs the disk. Returns false if the read must be queued instead.
    #[inline(never)]
    fn finish_later(
        &mut self,
        conn: ConnId,
        command: CommandId,
        read: &DirectRead<'_>,
        task: PendingRead,
    ) -> bool {
        let may_start = |it: &Connection| self.keeps_local_order(it) && it.session.client.tracking.is_none();
        if !self.connections.router.conns.get(conn).is_some_and(may_start)
            || !self.connections.may_start_operation(conn, command)
        {
            return false;
        }
        let place = self.connections.place(conn);
        let router = &mut self.connections.router;
        let flight = router.flights.start(None);
        let index = router.flights.join(flight, Waiter::Conn { conn, place, command });
        let (timing, now) = (&mut router.flights.get_mut(flight).timing, self.clock.counter());
        [Stage::Parse, Stage::Route, Stage::Admit].into_iter().for_each(|stage| timing.mark(stage, now));
        router.reader(conn);
        if let Some(connection) = router.conns.get_mut(conn) {
            (connection.order.run, connection.order.open_ended) = (Run::Local, Some(place));
        }
        self.owner.finish_later(read, task, ReplyTo { core: self.settings.core, slot: flight, index });
        true
    }

    /// Answers MGET or EXISTS, whose keys may be in several groups. Returns `None` if it cannot be direct.
    #[inline(never)]
    pub(super) fn read_keys_directly(&mut self, conn: ConnId, keyed: &Keyed<'_>) -> Option<()> {
        if !is_short_read(keyed) || self.direct_reads_max(conn) == 0 {
            return None;
        }
        let connection = self.connections.router.conns.get(conn)?;
        let (database, protocol) = (connection.session.client.database, connection.protocol());
        let follows_writes = connection.awaits_writes();
        let (mut keys, mut groups) = (SmallVec::<_, 16>::new(), SmallVec::<_, 16>::new());
        for key in keyed.keys() {
            let place = self.cluster.routes.place_of(key.slot());
            if !self.may_serve(place) || follows_writes && self.round_writes(&key) {
                return None;
            }
            keys.push(key);
            groups.push(self.cluster.routes.target_at(place));
        }
        let mut reply = Vec::with_capacity(keys.len() * KEY_REPLY_BYTES);
        let mut encoder = Encoder::new(&mut reply, protocol);
        self.owner.begin_window(follows_writes);
        if keyed.kind == KeyedKind::Exists {
            let mut count = 0;
            self.owner.read_together(&keys, &groups, database, &mut |row| {
                count += i64::from(row.is_some());
                Some(())
            })?;
            encoder.integer(count);
        } else {
            let mut room_bytes = REPLY_BYTES_MAX.min(self.connections.router.spare_bytes());
            encoder.array(keys.len());
            self.owner.read_together(&keys, &groups, database, &mut |row| {
                match row.filter(|row| row.kind == KeyType::String) {
                    Some(row) => {
                        room_bytes = room_bytes.checked_sub(row.value.len())?;
                        encoder.bulk(row.value);
                    }
                    None => encoder.null(),
                }
                Some(())
            })?;
        }
        self.connections.router.counters.reads += 1;
        self.connections.portion().take_unpacked(keys.len() * KEY_REPLY_BYTES);
        self.connections.answer_encoded(conn, &reply);
        Some(())
    }

    /// The job of a command whose keys are in several groups.
    pub(super) fn job_of_keyed(&self, conn: ConnId, keyed: &Keyed<'_>) -> Job {
        if !is_short_read(keyed) {
            return self.job_of(conn, keyed.operation());
        }
        let keys = (0..keyed.len()).flat_map(|index| keyed.items(index));
        Job::of_peekable(Peekable::new(self.databases(conn).selected, keyed.kind == KeyedKind::MGet, keys))
    }
}

/// Makes a command the one that the next reply of its connection is counted for.
#[inline(always)]
pub(super) fn begin(
    connection: &mut Connection,
    command: CommandId,
    request: &Request<'_>,
    keeps_arguments: bool,
) {
    let label = Label::of(command, request);
    connection.session.last = label;
    connection.begin(label);
    if keeps_arguments {
        connection.ring.sketch(command, request);
    }
}
