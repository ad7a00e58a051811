//! The reply router: turns the typed replies of groups into RESP, in the order of each connection.
//!
//! ```text
//! group -> reply -> other core or node: the exchange's responder
//!                -> flight -> waiter -> scatter-gather request -> reply ring -> send buffer
//! ```
//!
//! The router is the exchange's `Collector`. It also limits reply memory. If the core cannot reserve memory for the
//! reply to a read, it runs the read again as a job. The reply to a write or a job goes to the `overflow`.

mod collect;
mod displaced;
mod feed;
mod message_reserve;
mod output;
mod overflow;
mod parked;
mod record;
mod reports;
mod retry;
mod room;
mod script;
mod shares;
mod streamed;
mod validated;

use displaced::Displacements;
pub(crate) use displaced::Rerun;
pub(crate) use feed::Committed;
use feed::Feed;
pub(crate) use output::Output;
use pinion_cluster::exchange::Responder;
use pinion_cluster::exchange::flight::Flights;
use pinion_cluster::exchange::message::Changed;
use pinion_cluster::exchange::prepared::Rounds;
use pinion_cluster::exchange::retry::Retries;
use pinion_cluster::waiter::SequenceNumber;
use pinion_cluster::waiter::Waiter;
use pinion_command::{Class, CommandId, encode};
use pinion_metrics::command_stats::CommandStats;
use pinion_metrics::counters::Counters;
use pinion_protocol::resp::Encoder;
use pinion_runtime::budget::memory_budget::{Budgets, Transit, Urgency};
use pinion_runtime::outbox::LARGE_BUFFERS_MAX;
use pinion_runtime::{ConnId, Outbox};
use pinion_shard::Copies;
pub(super) use pinion_state::limits::SHORT_REPLY_BYTES;
use pinion_state::{
    Change, CoreId, Displaced, Interest, Milestone, OwnedReply, Replies, Reply, ReplyError, ReplyTo, Since,
};
pub use record::Record;
use record::{LastTurn, Measured, Run};
pub(crate) use shares::{Combined, Divided};

use super::allowance::Allowance;
use super::conn::{Connection, Conns, LONG_BYTES, Passed, Sketch};
use super::gathering::{Gatherings, Step};
use super::parked::{Outcome, Probed};
use super::portion::Made;

/// The memory of an unanswered command, including its disk read.
const AWAITED_BYTES: usize = 2 << 10;
/// The buffer for arrays is kept up to this size.
const SCRATCH_BYTES_MAX: usize = 256 << 10;
/// The most send buffers that are kept between turns.
const BUFFERS_MAX: usize = 128;
/// A core is never crowded with fewer unanswered commands.
const AWAITED_MIN: usize = 1 << 10;

pub(super) fn refuse(encoder: &mut Encoder<'_>) {
    // The words are the same for every command.
    const ANY: CommandId = CommandId::named("ping").expect("the table has it");
    encode(ANY, Reply::Error(ReplyError::Overloaded), encoder);
}

/// A page that a gathering needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NextPage {
    pub gathering: u32,
    pub part: u32,
    pub cursor: u64,
}

/// An array or a page whose elements are still arriving. They arrive without a gap.
struct Open {
    flight: u32,
    index: u32,
    waiter: Waiter,
    head: Reply<'static>,
    missing: u32,
    value_bytes: usize,
    /// Why the whole is refused: an element has failed, or the values exceed the budget.
    refused: Option<ReplyError>,
}

/// Consecutive replies that have left towards their client in this turn, and that are counted alike.
struct Left {
    conn: ConnId,
    passed: Passed,
    count: usize,
    sketch: Sketch,
}

/// Routes replies to their recipients, and accounts for the memory that they use.
pub struct ReplyRouter {
    core: CoreId,
    cores: u16,
    pub conns: Conns,
    pub flights: Flights<Waiter>,
    pub rounds: Rounds<Waiter>,
    pub(crate) validation: validated::Validation,
    pub(crate) divided: slab::Slab<Divided>,
    pub gatherings: Gatherings,
    /// The complete reports, which the admin module encodes.
    pub reports: Vec<u32>,
    pub next_pages: Vec<NextPage>,
    /// What the leaders of data groups have answered to WAIT; `None`: an error.
    pub counted: Vec<(u32, Option<Copies>)>,
    /// What became of the blocking requests of this core's clients.
    pub(super) parked_outcomes: Vec<(ConnId, Outcome)>,
    /// The replies to probes, each with the fields of its waiter.
    pub(super) probed: Vec<(ConnId, u32, u16, Probed)>,
    /// The replies to the coordinator's requests, by ticket.
    pub(crate) coordinated: Vec<(u32, OwnedReply)>,
    /// The requests that came back because their routes were outdated.
    displaced: Displacements,
    streamed: streamed::StreamedReplies,
    pub counters: Counters,
    pub command_stats: CommandStats,
    open: Option<Open>,
    scratch: Vec<u8>,
    passed: Vec<Left>,
    /// The same, counted: empty between turns.
    runs: Vec<Run>,
    /// Those of the last turn.
    measured: Vec<Measured>,
    last_turn: LastTurn,
    /// The network and disk times of this turn's replications, in nanoseconds.
    pub replicated: Vec<[u64; 2]>,
    /// The connections that the end of this turn settles.
    pub(super) listed: Vec<ConnId>,
    /// Reply bytes that clients have not taken, over all connections.
    unsent_bytes: usize,
    /// Reply bytes that were made since the intake began with a portion.
    pub made: Made,
    /// Bytes of long replies that are expected, over all connections.
    awaited_bytes: usize,
    /// Bytes of elements in gatherings.
    gathered_bytes: usize,
    send_buffers: Allowance,
    overflow: overflow::Overflow,
    message_reserve: message_reserve::MessageReserve,
    /// Whether the reply that is being delivered is the result of a script.
    is_script_reply: bool,
    /// Connections whose reads were throttled in this turn.
    pub(super) throttled: Vec<ConnId>,
    /// For connections that are answered next.
    buffers: Vec<Vec<u8>>,
    /// For those of them that await many bytes.
    large_buffers: Vec<Vec<u8>>,
    /// Whether the memory for replies was full at the end of the last turn.
    full: bool,
    /// Whether a reply was refused for replies that clients do not take.
    pressed: Option<Urgency>,
    /// Replies to and from sibling cores that were not read yet.
    pub transit: Transit,
    /// Replies to other cores and nodes.
    pub(crate) responder: Responder,
    /// The input of the pub/sub bus.
    pub(crate) feed: Feed,
}

impl ReplyRouter {
    pub fn new(core: CoreId, cores: u16, budgets: &Budgets, retries: Retries<Waiter>) -> Self {
        let awaited_max = (budgets.proposals.reservation().bytes() / AWAITED_BYTES).max(AWAITED_MIN);
        Self {
            core,
            cores,
            conns: Conns::default(),
            flights: Flights::new(awaited_max, retries),
            rounds: Rounds::default(),
            validation: validated::Validation::default(),
            divided: slab::Slab::new(),
            gatherings: Gatherings::default(),
            reports: Vec::new(),
            next_pages: Vec::new(),
            counted: Vec::new(),
            parked_outcomes: Vec::new(),
            probed: Vec::new(),
            coordinated: Vec::new(),
            displaced: Displacements::default(),
            streamed: streamed::StreamedReplies::default(),
            counters: Counters::default(),
            command_stats: CommandStats::default(),
            open: None,
            scratch: Vec::new(),
            passed: Vec::new(),
            runs: Vec::new(),
            measured: Vec::new(),
            last_turn: LastTurn::default(),
            replicated: Vec::new(),
            listed: Vec::new(),
            unsent_bytes: 0,
            made: Made::default(),
            awaited_bytes: 0,
            gathered_bytes: 0,
            send_buffers: Allowance::new(budgets.send_buffers.reservation()),
            overflow: overflow::Overflow::default(),
            message_reserve: message_reserve::MessageReserve::default(),
            is_script_reply: false,
            throttled: Vec::new(),
            buffers: Vec::new(),
            large_buffers: Vec::new(),
            full: false,
            pressed: None,
            transit: budgets.transit.clone(),
            responder: Responder::new(core, cores),
            feed: Feed::default(),
        }
    }

    /// Lists a connection, so that it is settled at the end of the turn.
    pub fn list(&mut self, conn: ConnId) {
        if let Some(connection) = self.conns.get_mut(conn)
            && !std::mem::replace(&mut connection.listed, true)
        {
            self.listed.push(conn);
        }
    }

    /// Reply bytes that clients have not taken.
    pub const fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    pub const fn outgoing_bytes(&self) -> usize {
        self.responder.outgoing_bytes()
    }

    /// The connection of a command that reads, with the reply noted that it awaits.
    pub fn reader(&mut self, conn: ConnId) -> Option<&Connection> {
        let connection = self.conns.get_mut(conn)?;
        let bytes = Some(connection.expect_reply()).filter(|&bytes| bytes >= LONG_BYTES).unwrap_or(0);
        connection.awaited_long_bytes += bytes;
        self.awaited_bytes += bytes;
        Some(connection)
    }

    pub const fn awaited_bytes(&self) -> usize {
        self.awaited_bytes
    }

    /// Whether each client gets a lower limit, because reply memory is full or many commands are unanswered.
    pub fn is_crowded(&self) -> bool {
        self.full || self.flights.is_crowded_with(self.gatherings.count())
    }

    /// Notes that a client took bytes, or that they were dropped.
    pub fn sent(&mut self, bytes: usize) {
        self.unsent_bytes = self.unsent_bytes.saturating_sub(bytes);
    }

    /// Replaces a buffer that was sent.
    pub fn keep_buffer(&mut self, buffer: impl FnOnce() -> Vec<u8>) {
        if self.buffers.len() < BUFFERS_MAX {
            self.buffers.push(buffer());
        }
    }

    /// Takes over large buffers whose bytes have been sent.
    pub(crate) fn keep_large_buffers(&mut self, outbox: &mut Outbox) {
        while self.large_buffers.len() < LARGE_BUFFERS_MAX
            && let Some(buffer) = outbox.large_buffer()
        {
            self.large_buffers.push(buffer);
        }
    }

    /// The unread bytes that fit before half of this core's reply memory is used.
    pub fn spare_bytes(&self) -> usize {
        (self.send_buffers.reservation().bytes_in_reach() / 2).saturating_sub(self.unsent_bytes)
    }

    /// Whether replies of this core take from what siblings could use.
    pub const fn takes_from_siblings(&self) -> bool {
        self.send_buffers.reservation().is_above_floor()
            || self.send_buffers.borrower().is_some()
            || self.overflow.is_in_use
    }

    /// Delivers a reply, or a part of one, to its waiter.
    pub fn deliver(&mut self, flight: u32, index: u32, reply: Reply<'_>) {
        if let Some(open) = self.open.take() {
            return self.element(open, flight, index, reply);
        }
        let waiter = self.flights.answer(flight, index);
        self.responder.note_answered(flight);
        if !self.flights.get(flight).is_final && self.drop_for_retry(flight, index, waiter, reply) {
            return;
        }
        // Most writes end here. Such a reply is too short to need a budget.
        if let (Waiter::Conn { conn, place, command }, Reply::Ok | Reply::Int(_)) = (waiter, reply)
            && !command.has(Class::READS_COLLECTION)
        {
            return self.fill_counted(conn, place, flight, |encoder| encode(command, reply, encoder));
        }
        if let Some(open) = self.open(flight, index, waiter, reply) {
            if let Waiter::Conn { conn, .. } = waiter
                && let Some(connection) = self.conns.get(conn)
            {
                self.scratch.clear();
                Encoder::new(&mut self.scratch, connection.protocol()).array(open.missing as usize);
            }
            return self.keep_open(open);
        }
        if let Reply::Nested(_) = reply
            && let Some(first) = Displaced::of(reply).and_then(|it| it.operation.as_next_chunk())
        {
            return self.open_streamed(waiter, (flight, index), first);
        }
        self.finish(waiter, flight, reply);
    }

    /// The state of a reply that its elements will follow.
    #[inline]
    fn open(&mut self, flight: u32, index: u32, waiter: Waiter, reply: Reply<'_>) -> Option<Open> {
        let (head, missing) = match (reply, waiter) {
            (Reply::Array(len), _) => (Reply::Array(len), len),
            (Reply::Page { cursor, count }, Waiter::Part { gathering, .. })
                if self.gatherings.get_mut(gathering).has_items() =>
            {
                (Reply::Page { cursor, count }, count)
            }
            _ => return None,
        };
        Some(Open { flight, index, waiter, head, missing, value_bytes: 0, refused: None })
    }

    fn keep_open(&mut self, open: Open) {
        if open.missing == 0 { self.close(&open) } else { self.open = Some(open) }
    }

    fn element(&mut self, mut open: Open, flight: u32, index: u32, reply: Reply<'_>) {
        assert!((open.flight, open.index) == (flight, index), "the parts of an array came apart");
        match reply {
            Reply::Error(error) => open.refused = open.refused.or(Some(error)),
            // What a gathering holds is counted with it.
            Reply::Bulk(bytes) if matches!(open.waiter, Waiter::Conn { .. }) => {
                open.value_bytes += bytes.len()
            }
            _ => {}
        }
        if open.refused.is_none() && !self.admits_part(open.waiter, open.value_bytes) {
            open.refused = Some(ReplyError::Overloaded);
        }
        if open.refused.is_none() {
            self.encode_element(&open, reply);
        }
        open.missing -= 1;
        self.keep_open(open);
    }

    fn encode_element(&mut self, open: &Open, reply: Reply<'_>) {
        match open.waiter {
            Waiter::Conn { conn, command, .. } => {
                if let Some(connection) = self.conns.get(conn) {
                    encode(command, reply, &mut Encoder::new(&mut self.scratch, connection.protocol()));
                }
            }
            Waiter::Part { gathering, part } => {
                let gathering = self.gatherings.get_mut(gathering);
                let before = gathering.held_bytes();
                gathering.element(part, reply);
                self.gathered_bytes += gathering.held_bytes() - before;
            }
            _ => {
                unreachable!("such a waiter opens no array")
            }
        }
    }

    fn close(&mut self, open: &Open) {
        if open.waiter == Waiter::Discarded {
            return;
        }
        if let Some(error) = open.refused {
            self.scratch = Vec::new();
            if matches!(error, ReplyError::Overloaded | ReplyError::Unknown)
                && self.rerun_read(open.flight, open.index, open.waiter)
            {
                return;
            }
            self.counters.replies_refused += 1;
            return self.finish(open.waiter, open.flight, Reply::Error(error));
        }
        let Waiter::Conn { conn, place, command } = open.waiter else {
            return self.finish(open.waiter, open.flight, open.head);
        };
        let encoded = std::mem::take(&mut self.scratch);
        self.fill(conn, place, command, open.flight, encoded.len(), |encoder| encoder.raw(&encoded));
        if encoded.capacity() <= SCRATCH_BYTES_MAX {
            self.scratch = encoded;
        }
    }

    fn finish(&mut self, waiter: Waiter, flight: u32, reply: Reply<'_>) {
        let (reply, bytes) = match reply {
            Reply::Bulk(bytes) => (reply, bytes.len()),
            Reply::Nested(_) if let Some(request) = Displaced::of(reply) => {
                return self.displace(waiter, flight, request);
            }
            Reply::Nested(value)
                if let Waiter::Conn { conn, place, command } = waiter
                    && command.spec().group == "scripting" =>
            {
                return self.finish_script((conn, place, command), flight, value);
            }
            Reply::Nested(bytes) => (reply, bytes.len()),
            Reply::Error(ReplyError::Unknown | ReplyError::Overloaded)
                if self.flights.get(flight).writes.is_none() =>
            {
                // The responder reports a dropped value as unknown: it cannot tell reads from writes.
                self.throttle(waiter);
                (Reply::Error(ReplyError::Overloaded), 0)
            }
            _ => (reply, 0),
        };
        match waiter {
            Waiter::Conn { conn, place, command } => {
                if command.has(Class::READS_COLLECTION) && !matches!(reply, Reply::Error(_)) {
                    self.conns.get_mut(conn).into_iter().for_each(|it| it.note_collection(command, bytes));
                }
                self.fill(conn, place, command, flight, bytes, |encoder| encode(command, reply, encoder));
            }
            Waiter::Part { gathering, .. }
                if let Some(command) = self.gatherings.get_mut(gathering).translated_command() =>
            {
                if self.defer_exec(gathering, flight, reply) {
                    return;
                }
                let whole = self.gatherings.remove(gathering);
                self.gathered_bytes -= whole.held_bytes();
                whole.observe(reply);
                let bytes = whole.translated_bytes(bytes);
                self.fill(whole.conn, whole.place, command, flight, bytes, |encoder| {
                    whole.translate(reply, encoder)
                });
            }
            Waiter::Part { gathering, part } => {
                let step = self.gatherings.get_mut(gathering).part(part, reply);
                self.step(gathering, part, flight, step);
            }
            Waiter::Share { whole, share } => self.take_share((whole, share), flight, reply),
            Waiter::Census { place } => {
                let copies = if let Reply::Bulk(bytes) = reply { Copies::from_bytes(bytes) } else { None };
                self.counted.push((place, copies));
                self.flights.release(flight);
            }
            Waiter::Chunk { .. } => {
                self.take_chunk(waiter, reply);
                self.flights.release(flight);
            }
            Waiter::Probe { conn, wait, leg } => {
                self.probed.push((conn, wait, leg, Probed::of(reply)));
                self.flights.release(flight);
            }
            Waiter::Coordinator { ticket } => {
                self.coordinated.push((ticket, reply.into()));
                self.flights.release(flight);
            }
            Waiter::Parked { conn, place, command, role } => {
                self.finish_parked((conn, place, command), role, flight, reply, bytes)
            }
            Waiter::Attempt { core, flight: slot } => {
                self.finish_attempt(ReplyTo { core, slot, index: 0 }, flight, reply)
            }
            Waiter::Answered | Waiter::Discarded => unreachable!("an answered waiter is not answered again"),
        }
    }

    fn step(&mut self, gathering: u32, part: u32, flight: u32, step: Step) {
        match step {
            Step::Wait => self.flights.release(flight),
            Step::NextPage(cursor) => {
                self.flights.release(flight);
                self.next_pages.push(NextPage { gathering, part, cursor });
            }
            Step::Whole if self.displace_pages(gathering, flight) => {}
            Step::Whole => {
                let whole = self.gatherings.remove(gathering);
                self.gathered_bytes -= whole.held_bytes();
                self.fill_counted(whole.conn, whole.place, flight, |encoder| whole.encode(encoder));
            }
        }
    }

    fn fill(
        &mut self,
        conn: ConnId,
        place: SequenceNumber,
        command: CommandId,
        flight: u32,
        value_bytes: usize,
        encode_reply: impl FnOnce(&mut Encoder<'_>),
    ) {
        if self.flights.get(flight).writes.is_some() {
            if value_bytes > SHORT_REPLY_BYTES {
                self.admit_write(conn, value_bytes);
            }
        } else if !self.admits_read(conn, value_bytes) && !self.overflow_read(conn, place, value_bytes) {
            self.counters.replies_refused += 1;
            if value_bytes >= LONG_BYTES {
                self.throttle(Waiter::Conn { conn, place, command });
            }
            let dropped = Reply::Error(ReplyError::Overloaded);
            return self.fill_counted(conn, place, flight, |encoder| encode(command, dropped, encoder));
        }
        self.fill_counted(conn, place, flight, encode_reply);
    }

    /// Fills a place of a connection and keeps count of the bytes; drops the reply when the connection is gone.
    pub(super) fn fill_counted(
        &mut self,
        conn: ConnId,
        place: SequenceNumber,
        flight: u32,
        encode_reply: impl FnOnce(&mut Encoder<'_>),
    ) {
        if self.output(conn).map(|mut output| output.fill(place, flight, encode_reply)).is_none() {
            self.flights.release(flight);
        }
    }

    /// Sends a push between two replies. Returns false if there is no room for it.
    pub fn push(&mut self, conn: ConnId, bytes: &[u8]) -> bool {
        let admitted = self.admits_message(conn, bytes.len());
        if admitted && let Some(connection) = self.conns.get_mut(conn) {
            let out = if self.streamed.is_midway(conn) {
                &mut connection.ring.withheld
            } else {
                &mut connection.out
            };
            out.extend_from_slice(bytes);
            connection.cork = super::cork::Cork::Open;
            self.unsent_bytes += bytes.len();
            self.list(conn);
        }
        admitted
    }

    /// Drops the replies of a connection, including those that still arrive.
    pub fn abandon(&mut self, conn: ConnId) {
        let Some(connection) = self.conns.get_mut(conn) else { return };
        let bytes = connection.out.len() + connection.ring.early_bytes();
        connection.out = Vec::new();
        connection.ring.abandon(|left| self.flights.release(left.flight));
        self.forget_awaited(conn);
        self.sent(bytes);
    }

    pub fn check(&self) {
        assert!(self.open.is_none(), "an array lacks elements");
        self.flights.check();
        self.rounds.check();
        assert!(self.divided.len() <= self.flights.held(), "a divided command is forgotten");
        self.conns.iter().for_each(crate::connection::conn::Connection::check);
        let held: usize =
            self.conns.iter().map(|conn| conn.unsent_bytes + conn.out.len() + conn.ring.early_bytes()).sum();
        assert_eq!(held, self.unsent_bytes, "reply bytes are counted wrongly");
        let awaited: usize = self.conns.iter().map(|conn| conn.awaited_long_bytes).sum();
        assert_eq!(awaited, self.awaited_bytes, "awaited bytes are counted wrongly");
        assert_eq!(
            self.gatherings.held_bytes(None),
            self.gathered_bytes,
            "gathered bytes are counted wrongly"
        );
    }
}

impl Replies for ReplyRouter {
    fn reply(&mut self, to: ReplyTo, reply: Reply<'_>) {
        if to.core == self.core {
            return self.deliver(to.slot, to.index, reply);
        }
        self.responder.reply(to, reply, Some(&self.transit));
    }

    fn reply_to_write(&mut self, to: ReplyTo, reply: Reply<'_>) {
        if let Reply::Bulk(value) | Reply::Nested(value) = reply {
            self.overflow.step_bytes += value.len();
        }
        if to.core == self.core {
            return self.deliver(to.slot, to.index, reply);
        }
        self.responder.reply(to, reply, None);
    }

    fn read_changed(&mut self, to: ReplyTo, group: pinion_wal::GroupId, since: Since) {
        let changed = Changed { flight: to.slot, index: to.index, group, since };
        if to.core == self.core {
            self.take_changed(changed)
        } else {
            self.responder.note_changed(to.core, changed)
        }
    }

    fn takes_writes(&mut self) -> bool {
        self.may_execute()
    }

    fn reached(&mut self, core: CoreId, slot: u32, milestone: Milestone) {
        self.responder.note_reached(core, slot, milestone);
    }

    fn replicated(&mut self, network_nanos: u64, disk_nanos: u64) {
        self.replicated.push([network_nanos, disk_nanos]);
    }

    fn duplicate(&mut self) {
        self.counters.duplicate_writes += 1;
    }

    fn interest(&self) -> Interest {
        self.feed.interest
    }

    fn changed(&mut self, change: Change<'_>) {
        self.note_change(change);
    }
}
