//! Phases 1 and 2: what happened, and what the received bytes ask for.

use pinion_shard::CoreId;
use pinion_wal::Mono;

use pinion_shard::peer::Frame;

use crate::cluster::owner::Owner;
use crate::command::Client;
use crate::command::Label;
use crate::connection::conn::{Connection, Phase, Session};
use crate::connection::portion::{LONG_REPLY_BYTES_MAX, Made};
use crate::exchange::message::{self, Item, Message, Subject};
use crate::mesh::chore;
use crate::protocol::resp::limits::Limits;
use crate::protocol::resp::{Arguments, Next};
use crate::turn::Core;
use crate::turn::dispatch::Flow;
use crate::{ConnId, Event, Inbox, Outbox, ReceiveEnd};

/// Incomplete input that a connection may always hold, whatever the others hold, if there are few of them: all of them
/// together have the budget.
const INPUT_FLOOR_BYTES: usize = 64 << 10;
/// Names of closed connections that the backlog may hold, beyond one for each that stands.
const BACKLOG_SLACK: usize = 64;
/// Room for incomplete input that a connection keeps while it has none.
const INPUT_BYTES_KEPT: usize = 1 << 10;
/// Numbers of clients are given out so that cores never give the same: the core, then a count.
const CLIENTS_PER_CORE: u64 = 1 << 40;

/// What a client from another machine is told while the default user needs no password.
const STRANGER: &[u8] = b"DENIED Redis is running in protected mode because protected mode is enabled and no password is set \
    for the default user. In this mode connections are only accepted from the loopback interface. Set a password from there \
    with 'CONFIG SET requirepass' or 'ACL SETUSER default', or start the server with --protected-mode no";

impl<O: Owner> Core<O> {
    pub(crate) fn take_in(&mut self, inbox: &Inbox, outbox: &mut Outbox) {
        let received_ticks = match inbox.received_at_ticks() {
            0 => self.begun_ticks,
            ticks => ticks.min(self.begun_ticks),
        };
        self.carry_out_postponed();
        self.begin_portion();
        for index in 0..inbox.len() {
            if self.abroad.is_some() && self.hear(inbox.event(index), inbox, outbox) {
                continue;
            }
            match inbox.event(index) {
                Event::Message { from, chunk } => {
                    // What other cores reply takes no room from what clients ask.
                    let made = self.desk.made;
                    self.message(CoreId(from.0), inbox.bytes(chunk), outbox);
                    self.desk.made = made;
                }
                Event::Received { conn, chunk } => self.received(conn, inbox.bytes(chunk), received_ticks),
                Event::Accepted { conn, peer, local } => {
                    self.next_client += 1;
                    let client_id = self.next_client + CLIENTS_PER_CORE * u64::from(self.id.0);
                    let client = Client::new(client_id, &self.users);
                    let session = Session::new(client, peer, local, self.now.mono.0 / 1_000_000);
                    self.desk.conns.insert(Connection::new(conn, session));
                    self.desk.counters.connections_received += 1;
                    self.begin_patience(conn);
                    if self.stopping.is_some() {
                        self.drain(conn);
                    } else if !peer.is_local() && self.keeps_strangers_out() {
                        self.refuse_stranger(conn);
                    }
                }
                Event::Sent { conn, bytes } => {
                    if let Some(connection) = self.desk.conns.get_mut(conn) {
                        if self.live.latency_tracking {
                            let nanos = self.now.mono.nanos_since(connection.taken_at);
                            self.unsent.record(nanos.saturating_mul(self.ticks.per_micro()) / 1_000);
                        }
                        connection.took(bytes, self.now.mono);
                        connection.session.active_ms = self.now.mono.0 / 1_000_000;
                        self.desk.sent(bytes);
                        self.desk.list(conn);
                    }
                }
                Event::Reached { .. } | Event::GuestCame { .. } => {
                    unreachable!("a node that stands alone connects to no other, and lets none come")
                }
                Event::HandshakeFailed => self.desk.counters.handshakes_failed += 1,
                Event::Refused => self.desk.counters.connections_refused += 1,
                Event::ReceiveEnded { conn, end: ReceiveEnd::Eof } => {
                    if let Some(connection) = self.desk.conns.get_mut(conn) {
                        connection.ended = true;
                        self.desk.list(conn);
                        self.stop_waiting(conn);
                    }
                }
                Event::ReceiveEnded { conn, .. } => self.break_off(conn),
                Event::Broken { conn, idle } => {
                    self.desk.counters.clients_cut += u64::from(idle);
                    self.break_off(conn);
                }
                Event::Closed { conn } => self.forget(conn),
                Event::ChoreDone { ticket: chore::NOBODY, .. } => {}
                Event::ChoreDone { ticket, chunk } => {
                    self.desk.deliver_answer(ticket, 0, inbox.bytes(chunk));
                }
                Event::Stop => self.begin_stop(),
            }
        }
        self.count_copies();
        self.end_waits();
        self.take_in_backlog();
        self.ask_next_pages();
    }

    /// Anybody on the network could do anything: nobody from there is let in.
    fn refuse_stranger(&mut self, conn: ConnId) {
        let Some(connection) = self.desk.conns.get_mut(conn) else { return };
        connection.ring.begin(Label::NONE);
        let (flight, start) = (self.own_flight(), self.begun_ticks);
        self.desk.answer_here(conn, start, flight, |encoder| encoder.error(STRANGER));
        self.drain(conn);
    }

    fn message(&mut self, from: CoreId, bytes: &[u8], outbox: &mut Outbox) {
        match Message::open(bytes) {
            Message::Requests(items) => self.carry_out_or_postpone(from, items),
            Message::Replies(items) => {
                for item in items {
                    match item {
                        Item::Reply { flight, index, reply } => self.desk.deliver(flight, index, reply),
                        Item::Trail { flight, trail } => {
                            self.desk.flights.get_mut(flight).trail.merge(&trail)
                        }
                        Item::Read { .. } | Item::Batch { .. } => unreachable!("replies hold no request"),
                    }
                }
                self.desk.transit.arrive(bytes.len());
            }
            Message::Question { gathering, part, subject: Subject::Clients, detail } => {
                self.begin_listing(from.0, gathering, part, detail);
            }
            Message::Question { gathering, part, subject, detail } => {
                let mut answer = outbox.buffer();
                message::begin_answer(&mut answer, gathering, part);
                self.describe(subject, detail, &mut answer);
                outbox.message(crate::CoreId(from.0), answer);
            }
            Message::Frame(bytes) => {
                let frame =
                    Frame::read(&bytes::Bytes::copy_from_slice(bytes)).expect("a sibling core has read it");
                self.take_frame(frame, bytes, outbox);
            }
            Message::RequestsOf(guest, items) => self.carry_out_or_postpone(guest, items),
            Message::RepliesTo(guest, items) => self.reply_abroad(guest, items),
            Message::Quiet => self.quiet_cores += 1,
            Message::Nudge => {}
            Message::Shown(lines) => {
                self.desk.transit.arrive(bytes.len());
                self.take_shown(lines);
            }
            Message::Answer { gathering, part, bytes } => self.desk.deliver_answer(gathering, part, bytes),
        }
    }

    fn received(&mut self, conn: ConnId, bytes: &[u8], ticks: u64) {
        self.desk.counters.input_bytes += bytes.len() as u64;
        let Some(connection) = self.desk.conns.get_mut(conn) else { return };
        if connection.phase != Phase::Open {
            return;
        }
        if connection.stalled {
            connection.arrivals.came_behind(connection.input.len(), ticks);
        } else {
            connection.arrivals.begin(ticks);
        }
        connection.session.active_ms = self.now.mono.0 / 1_000_000;
        if !connection.input.is_empty() {
            connection.input.extend_from_slice(bytes);
            self.desk.counters.input_held_bytes += bytes.len() as u64;
            return if connection.stalled { self.desk.list(conn) } else { self.take_in_held(conn) };
        }
        let consumed = self.parse(conn, bytes);
        let rest = &bytes[consumed..];
        if let Some(connection) = self.desk.conns.get_mut(conn)
            && connection.phase == Phase::Open
            && !rest.is_empty()
        {
            // An incomplete command is copied once: there is room for all of it from the beginning.
            let whole = if connection.input_need > rest.len() { connection.input_need } else { rest.len() };
            connection.input.reserve(whole.min(2 * INPUT_FLOOR_BYTES + rest.len()));
            connection.input.extend_from_slice(rest);
            self.desk.counters.input_held_bytes += rest.len() as u64;
            self.bound_input(conn);
        }
    }

    /// Parses what a connection holds, as far as it may.
    fn take_in_held(&mut self, conn: ConnId) {
        let Some(connection) = self.desk.conns.get_mut(conn) else { return };
        if connection.input.len() < connection.input_need {
            return self.bound_input(conn);
        }
        let mut input = std::mem::take(&mut connection.input);
        let consumed = self.parse(conn, &input);
        let Some(connection) = self.desk.conns.get_mut(conn) else { return };
        if connection.phase == Phase::Open {
            self.desk.counters.input_held_bytes -= consumed as u64;
            input.drain(..consumed);
            connection.arrivals.drain(consumed);
            if input.is_empty() && input.capacity() > INPUT_BYTES_KEPT {
                input = Vec::new();
            }
            connection.input = input;
            self.bound_input(conn);
        } else {
            self.desk.counters.input_held_bytes -= input.len() as u64;
        }
    }

    /// Ends a connection whose incomplete command does not fit the budget of the core.
    fn bound_input(&mut self, conn: ConnId) {
        let held = self.desk.counters.input_held_bytes as usize;
        let share = self.leases.partial_commands.bytes() / self.desk.conns.len().max(1);
        let Some(connection) = self.desk.conns.get_mut(conn) else { return };
        let incomplete = connection.input_need > 0 && !connection.stalled;
        if !incomplete
            || connection.input.len() <= share.min(INPUT_FLOOR_BYTES)
            || self.leases.partial_commands.reach(held)
        {
            return;
        }
        connection.begin(Label::NONE);
        self.desk.counters.inputs_refused += 1;
        let (flight, start) = (self.own_flight(), self.begun_ticks);
        self.desk.answer_here(conn, start, flight, |encoder| {
            encoder.error(b"OVERLOADED The memory for incomplete commands is used up: try again later");
        });
        self.drain(conn);
    }

    /// Parses commands and dispatches each. Answers how many bytes are done with.
    fn parse(&mut self, conn: ConnId, bytes: &[u8]) -> usize {
        let mut arguments = std::mem::take(&mut self.arguments);
        let consumed = self.parse_with(conn, bytes, &mut arguments);
        self.arguments = arguments;
        consumed
    }

    fn parse_with(&mut self, conn: ConnId, bytes: &[u8], arguments: &mut Arguments) -> usize {
        let mut at = 0;
        loop {
            if self.portion.wants_look() {
                self.carry_out_reads();
            }
            let (crowded, awaited_bytes) = (self.desk.is_crowded(), self.desk.awaited_bytes());
            let Some(connection) = self.desk.conns.get_mut(conn) else { return bytes.len() };
            if connection.phase != Phase::Open {
                return bytes.len();
            }
            if at == bytes.len() {
                connection.input_need = 0;
                return at;
            }
            if !connection.may_parse(crowded) {
                return self.stall(conn, at);
            }
            let is_full = if connection.asks_for_long() {
                // Who comes does not pass those who wait.
                (!self.resuming && !self.long_line.is_empty())
                    || self.portion.is_full_of_long(self.desk.made, awaited_bytes)
            } else {
                self.portion.is_full(self.desk.made)
            };
            if is_full {
                self.queue(conn);
                return self.stall(conn, at);
            }
            self.portion.take(connection);
            let limits = Limits {
                authenticated: connection.session.client.identity.is_authenticated(),
                bulk_bytes_max: self.settings.value_bytes_max,
            };
            let next = connection.parser.next(&bytes[at..], arguments, &limits);
            if let Next::Request { consumed, .. } = &next {
                connection.arrivals.reach(at + consumed);
            }
            match next {
                Next::Request { request, consumed } => match self.dispatch(conn, request) {
                    Flow::Next => at += consumed,
                    Flow::Wait => {
                        if let Some(connection) = self.desk.conns.get_mut(conn) {
                            connection.barrier = true;
                        }
                        return self.stall(conn, at);
                    }
                },
                Next::Incomplete { consumed, need } => {
                    connection.input_need = need;
                    return at + consumed;
                }
                Next::Broken { error } => {
                    connection.begin(Label::NONE);
                    let (flight, start) = (self.own_flight(), self.begun_ticks);
                    self.desk.answer_here(conn, start, flight, |encoder| encoder.protocol_error(error));
                    self.drain(conn);
                    return bytes.len();
                }
            }
        }
    }

    /// Leaves the rest of a connection's input for a later turn.
    fn stall(&mut self, conn: ConnId, consumed: usize) -> usize {
        if let Some(connection) = self.desk.conns.get_mut(conn) {
            connection.input_need = 0;
            connection.stalled = true;
            if !std::mem::replace(&mut connection.in_backlog, true) {
                self.backlog.push(conn);
            }
        }
        self.desk.list(conn);
        consumed
    }

    fn begin_portion(&mut self) {
        self.portion.begin();
        self.desk.made = Made::default();
    }

    /// Lets a connection that had to wait go on when those before it have.
    pub(crate) fn queue(&mut self, conn: ConnId) {
        if let Some(connection) = self.desk.conns.get_mut(conn)
            && !std::mem::replace(&mut connection.queued, true)
        {
            let line = if connection.asks_for_long() { &mut self.long_line } else { &mut self.line };
            line.push_back(conn);
        }
    }

    /// Lets everybody in the backlog go on, and forgets who left it.
    fn look_at_backlog(&mut self) {
        let mut backlog = std::mem::take(&mut self.backlog);
        backlog.retain(|&conn| {
            let Some(connection) = self.desk.conns.get_mut(conn) else { return false };
            connection.in_backlog = connection.stalled && connection.phase == Phase::Open;
            connection.in_backlog
        });
        backlog.iter().for_each(|&conn| self.queue(conn));
        self.backlog = backlog;
    }

    /// Goes on with connections that had to wait.
    fn take_in_backlog(&mut self) {
        let relieved = !self.desk.is_crowded() && std::mem::take(&mut self.was_crowded);
        if relieved || self.backlog.len() > 2 * self.desk.conns.len() + BACKLOG_SLACK {
            self.look_at_backlog();
        }
        // What is left awaited is owed by others: what has just come takes nothing from those who wait.
        self.carry_out_reads();
        self.begin_portion();
        for _ in 0..self.line.len() {
            if self.portion.is_full(self.desk.made) {
                break;
            }
            let next = self.line.pop_front();
            next.into_iter().for_each(|conn| self.resume(conn));
        }
        self.portion.go_on_with_long();
        for _ in 0..self.long_line.len() {
            if self.portion.is_full_of_long(self.desk.made, self.desk.awaited_bytes()) {
                break;
            }
            let next = self.long_line.pop_front();
            next.into_iter().for_each(|conn| self.resume(conn));
        }
    }

    /// Whether somebody in a line could go on at once. Who waits for siblings goes on when they have answered.
    pub(crate) fn has_next(&self) -> bool {
        !self.line.is_empty()
            || (!self.long_line.is_empty() && self.desk.awaited_bytes() < LONG_REPLY_BYTES_MAX)
    }

    fn resume(&mut self, conn: ConnId) {
        let crowded = self.desk.is_crowded();
        self.was_crowded |= crowded;
        let Some(connection) = self.desk.conns.get_mut(conn) else { return };
        connection.queued = false;
        if connection.phase != Phase::Open || !connection.stalled || !connection.may_go_on(crowded) {
            return;
        }
        connection.stalled = false;
        connection.barrier = false;
        self.desk.list(conn);
        self.resuming = true;
        self.take_in_held(conn);
        self.resuming = false;
    }

    /// Nothing more of a connection is parsed; what is owed is answered, then it is closed.
    pub(crate) fn drain(&mut self, conn: ConnId) {
        self.end_halt(conn);
        self.end_monitoring(conn);
        let Some(connection) = self.desk.conns.get_mut(conn) else { return };
        if connection.phase == Phase::Open {
            connection.phase = Phase::Draining;
            self.desk.counters.input_held_bytes -= connection.input.len() as u64;
            connection.input = Vec::new();
            connection.input_need = 0;
        }
        self.desk.list(conn);
    }

    /// A connection failed: nothing can be answered any more.
    pub(crate) fn break_off(&mut self, conn: ConnId) {
        self.drain(conn);
        self.desk.abandon(conn);
    }

    /// Ends a connection at once: what its client is owed, and what it has not taken, is dropped.
    pub(crate) fn cut(&mut self, conn: ConnId) {
        if let Some(connection) = self.desk.conns.get_mut(conn) {
            connection.cut = true;
        }
        self.break_off(conn);
    }

    fn forget(&mut self, conn: ConnId) {
        self.break_off(conn);
        if let Some(connection) = self.desk.conns.remove(conn) {
            self.desk.sent(connection.unsent_bytes);
        }
    }

    fn begin_stop(&mut self) {
        self.stopping.get_or_insert(Mono(self.now.mono.0));
        let all: Vec<ConnId> = self.desk.conns.iter().map(|connection| connection.id).collect();
        for conn in all {
            self.drain(conn);
        }
    }
}
