//! Connections on the ring: accepting, receiving into the slab, sending in order, closing.
//!
//! A connection has at most one send in the kernel; what is sent meanwhile waits in order. Its socket is closed when
//! nothing of it is in the kernel any more, so that no completion ever meets a later connection in its slot.
#![expect(unsafe_code, reason = "the kernel reads what is sent, and writes what is asked")]

mod handshakes;
mod pipes;
mod secure;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, IntoRawFd, OwnedFd};

use pinion_config::TlsRules;
use pinion_io::Mono;
use secure::{Secure, Secured};

use super::ring::{Completion, Op, Ring, TIMED_HEADER_BYTES};
use super::{Arrival, Token, TokenKind, Way};
use crate::budget::memory_budget::Reservation;
use crate::{Address, ConnId, Event, Inbox, Outbox, ReceiveEnd, receive_time};

/// A closed connection whose peer takes nothing of what is left for this time, in milliseconds, is dropped.
pub const LINGER_MS: u64 = 5_000;
/// So is one that is not done after this time, in milliseconds.
const LINGER_MS_MAX: u64 = 60_000;

/// Bytes that are given to the kernel at once: a client that takes them shows that it reads.
const SEND_BYTES_MAX: usize = 256 << 10;
/// The same through a socket file, of which the kernel does not tell how much the client has taken.
const SEND_BYTES_MAX_FILE: usize = 64 << 10;

/// Sends of so many bytes wait for their turn: the kernel copies what it is given before anybody else is served.
const LONG_SEND_BYTES: usize = SEND_BYTES_MAX_FILE;
/// Of them so many bytes are given to the kernel in a turn, a tenth of a millisecond, however many clients ask for them.
const LONG_SENDS_BYTES_MAX: usize = SEND_BYTES_MAX;

/// Of what is not on its way to a client yet the kernel holds so many bytes. By itself it takes megabytes for each client that
/// reads nothing, and others wait while they are copied. GETs of 20 kB to 1 MB on loopback cost no more than with 512 KiB.
const UNSENT_BYTES_MAX: libc::c_int = 64 << 10;
/// The same towards another node: one send, and the next behind it.
const UNSENT_BYTES_MAX_NODE: libc::c_int = 2 * SEND_BYTES_MAX as libc::c_int;

/// The connections of one core.
#[derive(Default)]
pub struct Net {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// Connections that could not receive for want of buffers: armed again once buffers are back.
    starved: Vec<ConnId>,
    /// Connections whose next send is a long one, in the order in which they may send.
    long_sends: VecDeque<ConnId>,
    /// Closing connections with bytes left, in the order in which they are looked at.
    lingering: VecDeque<Lingering>,
    /// Connections that were broken, until it is told, and whether because their clients take nothing.
    broken: Vec<(ConnId, bool)>,
    secure: Secure,
    pipes: pipes::Pending,
    /// The time, as of the last look at completions.
    now: Mono,
    /// The `socket-timestamps` setting.
    pub wants_timestamps: bool,
    /// Whether a turn receives at most one buffer from each client. Those receives have no timestamps.
    is_rationed: bool,
    /// The receives since [`Net::report_arrivals`], each with its timestamp.
    arrivals: Vec<(ConnId, u64)>,
}

#[derive(Default)]
struct Slot {
    generation: u32,
    conn: Option<Conn>,
    /// A slot has a socket or a pipe, never both.
    pipe: Option<pipes::End>,
    /// Whether the machine knows of the connection that is being closed.
    told: bool,
    /// Whether it was a client's.
    of_client: bool,
}

struct Conn {
    socket: OwnedFd,
    /// Whether a client speaks there, not another node.
    of_client: bool,
    /// What it has for TLS, if that is spoken on it.
    tls: Option<Box<Secured>>,
    /// Whether the machine knows of it.
    told: bool,
    /// Bytes that are given to the kernel at once.
    send_bytes_max: usize,
    /// Bytes that the kernel has taken.
    given_bytes: u64,
    receive: Receive,
    /// Whether it is a client's TCP connection. Only those get timestamps.
    may_be_timed: bool,
    /// Whether the receive in the kernel reports timestamps.
    is_timed: bool,
    /// The machine wants to receive.
    wanted: bool,
    /// The end of receiving was reported.
    ended: bool,
    sending: Option<Sending>,
    queue: VecDeque<Vec<u8>>,
    broken: bool,
    /// Bytes that its client had taken when that was last asked.
    taken_bytes: u64,
    close: Close,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Receive {
    Off,
    Armed,
    Cancelling,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Close {
    /// Not asked for.
    No,
    /// Asked for: what is queued leaves first.
    Draining,
    /// The socket is on its way to being closed.
    InKernel,
}

#[derive(Clone, Copy)]
struct Lingering {
    conn: ConnId,
    /// When it was asked to close.
    since: Mono,
    /// Its client has to take something by then.
    due: Mono,
    /// The bytes that its client had taken at the last check.
    taken_bytes: u64,
}

struct Sending {
    buffer: Vec<u8>,
    done: usize,
}

impl Conn {
    /// What the kernel is given next of what is being sent.
    fn next_send(&self) -> &[u8] {
        let sending = self.sending.as_ref().expect("there is something to send");
        let end = sending.buffer.len().min(sending.done + self.send_bytes_max);
        &sending.buffer[sending.done..end]
    }

    /// The bytes that the client has taken so far.
    fn taken_now(&self) -> u64 {
        taken_bytes(&self.socket).unwrap_or(self.given_bytes)
    }

    /// Whether the client has taken anything since this was last asked.
    fn takes_more(&mut self) -> bool {
        let taken_bytes = self.taken_now();
        std::mem::replace(&mut self.taken_bytes, taken_bytes) != taken_bytes
    }

    fn cut(&mut self) {
        self.broken = true;
        self.queue.clear();
        // The send in the kernel fails. A socket that is not connected any more needs no cut.
        let _ = rustix::net::shutdown(&self.socket, rustix::net::Shutdown::Both);
    }
}

impl Net {
    /// No connections yet. Those that speak TLS use this memory for it.
    /// Their hands are shaken within `handshake_ms` milliseconds.
    pub fn new(memory: Reservation, handshake_ms: u64) -> Self {
        Self { secure: Secure::new(memory, handshake_ms), ..Self::default() }
    }

    /// What happens from here on happens now.
    pub const fn begin(&mut self, now: Mono) {
        self.now = now;
    }

    /// Connections that are not closed.
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Takes over a connected socket: reports it and receives from it. A socket that is dead already is dropped.
    pub fn open(&mut self, arrival: Arrival, rules: &TlsRules, ring: &mut Ring, inbox: &mut Inbox) -> bool {
        let Arrival { socket, way, name } = arrival;
        let Some((peer, local)) = addresses(&socket, way) else { return false };
        let is_secure = if way.is_of_clients() { way == Way::Tls } else { rules.node_identity.is_some() };
        let tls = if is_secure { self.secure.begin(rules, way, name.as_ref(), peer, local) } else { None };
        if is_secure && tls.is_none() {
            if way.is_of_clients() {
                inbox.push(Event::Refused);
            }
            return false;
        }
        let told = tls.is_none();
        let conn = self.new_conn();
        self.slots[conn.slot as usize].conn = Some(Conn {
            socket,
            of_client: way.is_of_clients(),
            tls,
            told,
            send_bytes_max: if matches!(way, Way::Unix(_)) { SEND_BYTES_MAX_FILE } else { SEND_BYTES_MAX },
            given_bytes: 0,
            receive: Receive::Off,
            may_be_timed: matches!(way, Way::Plain | Way::Tls),
            is_timed: false,
            wanted: true,
            ended: false,
            sending: None,
            queue: VecDeque::new(),
            broken: false,
            taken_bytes: 0,
            close: Close::No,
        });
        if told {
            inbox.push(arrived(way, conn, peer, local));
            self.arm(conn, ring);
        } else {
            self.greet(conn, ring);
        }
        true
    }

    /// Takes an empty slot.
    fn new_conn(&mut self) -> ConnId {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            u32::try_from(self.slots.len() - 1).expect("connections are counted in 32 bits")
        });
        ConnId { slot, generation: self.slots[slot as usize].generation }
    }

    fn free_slot(&mut self, conn: ConnId) {
        self.slots[conn.slot as usize] =
            Slot { generation: conn.generation.wrapping_add(1), ..Slot::default() };
        self.free.push(conn.slot);
    }

    /// Queues bytes to be sent.
    pub fn send(&mut self, conn: ConnId, buffer: Vec<u8>, ring: &mut Ring, outbox: &mut Outbox) {
        if let Some((pipe, pending)) = self.pipe(conn) {
            return pipe.send(buffer, pending, outbox);
        }
        let Some(state) = self.get(conn) else { return outbox.recycle(buffer) };
        assert_eq!(state.close, Close::No, "connection {conn} sends after its close");
        if state.broken {
            return outbox.recycle(buffer);
        }
        match state.queue.back_mut() {
            // Else each short reply that a client does not take would keep a whole buffer, which nobody counts.
            Some(last) if state.of_client && last.capacity() - last.len() >= buffer.len() => {
                last.extend_from_slice(&buffer);
                outbox.recycle(buffer);
            }
            _ => state.queue.push_back(buffer),
        }
        self.send_next(conn, ring);
    }

    /// Stops receiving.
    pub fn pause(&mut self, conn: ConnId, ring: &mut Ring) {
        if let Some((pipe, _)) = self.pipe(conn) {
            return pipe.pause();
        }
        let Some(state) = self.get(conn) else { return };
        state.wanted = false;
        Self::cancel_receive(conn, state, ring);
    }

    /// Receives again.
    pub fn resume(&mut self, conn: ConnId, ring: &mut Ring) {
        if let Some((pipe, pending)) = self.pipe(conn) {
            return pipe.resume(pending);
        }
        let Some(state) = self.get(conn) else { return };
        state.wanted = true;
        self.arm(conn, ring);
    }

    /// Starts or stops rationing. Each cancelled receive starts again in the new mode.
    pub fn ration(&mut self, is_rationed: bool, ring: &mut Ring) {
        self.is_rationed = is_rationed;
        for (slot, Slot { generation, conn, .. }) in (0..).zip(&mut self.slots) {
            if let Some(state) = conn.as_mut().filter(|state| state.of_client) {
                Self::cancel_receive(ConnId { slot, generation: *generation }, state, ring);
            }
        }
    }

    /// Closes after what is queued was sent.
    pub fn close(&mut self, conn: ConnId, now: Mono, ring: &mut Ring) {
        if let Some((pipe, pending)) = self.pipe(conn) {
            return pipe.close(pending);
        }
        let Some(state) = self.get(conn) else { return };
        if state.close != Close::No {
            return;
        }
        state.close = Close::Draining;
        state.wanted = false;
        self.go_on_closing(conn, ring);
        if let Some(state) = self.get(conn).filter(|state| state.sending.is_some()) {
            let (due, taken_bytes) = (now.plus_millis(LINGER_MS), state.taken_now());
            self.lingering.push_back(Lingering { conn, since: now, due, taken_bytes });
        }
    }

    /// Breaks a connection, open or closing, if its client has taken nothing since the last call.
    pub fn break_idle(&mut self, conn: ConnId) {
        if let Some((pipe, pending)) = self.pipe(conn).filter(|(pipe, _)| pipe.is_stalled()) {
            pipe.cut(pending);
            return self.broken.push((conn, true));
        }
        let Some(state) = self.get(conn) else { return };
        if state.takes_more() || state.sending.is_none() || state.broken {
            return;
        }
        state.cut();
        self.broken.push((conn, true));
    }

    /// Drops what is queued for a connection, and lets nothing more reach its client.
    pub fn cut(&mut self, conn: ConnId) {
        if let Some((pipe, pending)) = self.pipe(conn) {
            pipe.cut(pending);
        } else if let Some(state) = self.get(conn) {
            state.cut();
        }
    }

    /// Tells which connections were broken for their clients. Call it before completions are looked at.
    pub fn tell_broken(&mut self, inbox: &mut Inbox) {
        for (conn, idle) in self.broken.drain(..) {
            inbox.push(Event::Broken { conn, idle });
        }
    }

    /// Starts to close every connection. Pipes end at once, and must not be polled afterwards.
    pub fn close_all(&mut self, now: Mono, ring: &mut Ring) {
        for slot in 0..self.slots.len() {
            let generation = self.slots[slot].generation;
            let slot = u32::try_from(slot).expect("connections are counted in 32 bits");
            let conn = ConnId { slot, generation };
            self.close(conn, now, ring);
            if self.pipe(conn).is_some() {
                self.free_slot(conn);
            }
        }
        self.wake_pipes();
    }

    /// Cuts closing connections whose peers do not take what is left, and answers when the next is due.
    pub fn cut_lingering(&mut self, now: Mono) -> Option<Mono> {
        while let Some(&Lingering { conn, since, due, taken_bytes: taken_before }) = self.lingering.front() {
            let Some(state) = self.get(conn).filter(|state| state.sending.is_some()) else {
                self.lingering.pop_front();
                continue;
            };
            if now < due {
                return Some(due);
            }
            let taken_bytes = state.taken_now();
            let goes_on = taken_bytes != taken_before && now < since.plus_millis(LINGER_MS_MAX);
            if !goes_on {
                // The send in the kernel fails, and its completion goes on with the close. A socket that is not
                // connected any more needs no cut.
                let _ = rustix::net::shutdown(&state.socket, rustix::net::Shutdown::Both);
            }
            self.lingering.pop_front();
            if goes_on {
                let due = now.plus_millis(LINGER_MS);
                self.lingering.push_back(Lingering { conn, since, due, taken_bytes });
            }
        }
        None
    }

    /// Arms receives that had found no buffer. Call it when buffers have been lent again.
    pub fn feed_starved(&mut self, ring: &mut Ring) {
        for conn in std::mem::take(&mut self.starved) {
            self.arm(conn, ring);
        }
    }

    /// Tells the machine when the received bytes arrived. `now_ticks` is the time-stamp counter.
    pub fn report_arrivals(&mut self, now_ticks: u64, ticks_per_micro: u64, inbox: &mut Inbox) {
        if self.arrivals.is_empty() {
            return;
        }
        let now = receive_time::now();
        for (conn, arrived) in self.arrivals.drain(..) {
            let waited_ticks = now.saturating_sub(arrived).saturating_mul(ticks_per_micro) / 1_000;
            inbox.push_arrival(conn, now_ticks.saturating_sub(waited_ticks));
        }
    }

    /// Bytes, or the end, of a connection.
    pub fn received(&mut self, mut completion: Completion, ring: &mut Ring, inbox: &mut Inbox) {
        let conn = self.conn_of(completion.token);
        let Self { slots, secure, starved, arrivals, wants_timestamps, is_rationed, .. } = self;
        let state = slots[conn.slot as usize].conn.as_mut();
        let state = state.expect("a connection stays until its receive has ended");
        let mut has_records = false;
        if !completion.more() {
            state.receive = Receive::Off;
        }
        if state.is_timed != (*wants_timestamps && state.may_be_timed && !*is_rationed) {
            // The setting has changed. The next receive follows it.
            Self::cancel_receive(conn, state, ring);
        }
        if let Some(buffer) = completion.buffer() {
            let slab = inbox.slab_mut().expect("the kernel uses buffers of the slab");
            // SAFETY: the kernel has completed the receive into this buffer and does not use it until it is lent again.
            unsafe { slab.take_back(buffer) };
            let offset = if state.is_timed && completion.result > 0 { TIMED_HEADER_BYTES } else { 0 };
            completion.result -= i32::from(offset);
            if offset > 0 && completion.result > 0 {
                arrivals.extend(ring.arrival(slab.bytes(buffer)).map(|nanos| (conn, nanos)));
            }
            match u32::try_from(completion.result) {
                Ok(len) if len > 0 && state.close == Close::No => match &mut state.tls {
                    None => inbox.push_received_at_offset(conn, buffer, offset, len),
                    Some(tls) => {
                        // After its farewell a client has nothing to say.
                        has_records = !state.ended;
                        if has_records {
                            let records = &slab.bytes(buffer)[usize::from(offset)..][..len as usize];
                            tls.session.receive(records, &mut secure.scratch);
                        }
                        ring.lend(slab, buffer);
                    }
                },
                _ => {
                    ring.lend(inbox.slab_mut().expect("it was there before"), buffer);
                }
            }
        }
        match completion.result {
            1.. => {}
            0 => Self::end_receive(conn, state, ReceiveEnd::Eof, inbox),
            error if -error == libc::ENOBUFS => starved.push(conn),
            error if matches!(-error, libc::ECANCELED | libc::EINTR | libc::EAGAIN) => {}
            error => Self::end_receive(conn, state, ReceiveEnd::Failed(-error), inbox),
        }
        if self.has_turned_back(conn) {
            return self.hung_up(conn, ring, inbox);
        }
        if has_records {
            self.records_arrived(conn, ring, inbox);
        }
        if completion.result != -libc::ENOBUFS {
            self.arm(conn, ring);
        }
        self.go_on_closing(conn, ring);
    }

    /// A send has ended.
    pub fn sent(&mut self, completion: Completion, ring: &mut Ring, inbox: &mut Inbox, outbox: &mut Outbox) {
        let conn = self.conn_of(completion.token);
        let state = self.get(conn).expect("a connection stays until its send has ended");
        let mut sending = state.sending.take().expect("a send completes once");
        match usize::try_from(completion.result) {
            Ok(bytes) => {
                sending.done += bytes;
                state.given_bytes += bytes as u64;
                if sending.done == sending.buffer.len() {
                    let ended_bytes = match &mut state.tls {
                        None => Some(sending.done),
                        Some(tls) => tls.piece_left(outbox),
                    };
                    if let Some(bytes) = ended_bytes
                        && state.close == Close::No
                    {
                        inbox.push(Event::Sent { conn, bytes });
                    }
                    outbox.recycle(sending.buffer);
                } else {
                    if state.close == Close::No && state.told {
                        // Of a part only this is told: the client takes what it is sent.
                        inbox.push(Event::Sent { conn, bytes: 0 });
                    }
                    state.sending = Some(sending);
                    self.push_send(conn, ring);
                }
            }
            Err(_) if matches!(-completion.result, libc::EINTR | libc::EAGAIN) => {
                state.sending = Some(sending);
                self.push_send(conn, ring);
            }
            Err(_) => {
                state.queue.clear();
                if !std::mem::replace(&mut state.broken, true) && state.close == Close::No {
                    if !state.told {
                        return self.fail_handshake(conn, ring, inbox);
                    }
                    inbox.push(Event::Broken { conn, idle: false });
                }
            }
        }
        self.send_next(conn, ring);
        self.go_on_closing(conn, ring);
    }

    /// The kernel has closed a socket. Answers whether it was a client's.
    pub fn closed(&mut self, completion: Completion, inbox: &mut Inbox) -> bool {
        let conn = self.conn_of(completion.token);
        let Slot { conn: ref socket, told, of_client, .. } = self.slots[conn.slot as usize];
        assert!(socket.is_none(), "connection {conn} was closed and still has a socket");
        self.free_slot(conn);
        if told {
            inbox.push(Event::Closed { conn });
        }
        of_client
    }

    fn get(&mut self, conn: ConnId) -> Option<&mut Conn> {
        let slot = self.slots.get_mut(conn.slot as usize)?;
        if slot.generation == conn.generation { slot.conn.as_mut() } else { None }
    }

    fn conn_of(&self, token: Token) -> ConnId {
        let conn = ConnId { slot: token.slot(), generation: self.slots[token.slot() as usize].generation };
        assert!(token.is_of(conn), "a completion came after its connection was closed");
        conn
    }

    fn end_receive(conn: ConnId, state: &mut Conn, end: ReceiveEnd, inbox: &mut Inbox) {
        if !std::mem::replace(&mut state.ended, true) && state.close == Close::No && state.told {
            inbox.push(Event::ReceiveEnded { conn, end });
        }
    }

    fn arm(&mut self, conn: ConnId, ring: &mut Ring) {
        let (wants_timestamps, is_rationed) = (self.wants_timestamps, self.is_rationed);
        let Some(state) = self.get(conn) else { return };
        if state.receive != Receive::Off || !state.wanted || state.ended {
            return;
        }
        state.receive = Receive::Armed;
        let is_rationed = is_rationed && state.of_client;
        let is_timed = wants_timestamps && state.may_be_timed && !is_rationed;
        if std::mem::replace(&mut state.is_timed, is_timed) != is_timed {
            receive_time::enable(state.socket.as_fd(), is_timed);
        }
        let socket = state.socket.as_raw_fd();
        ring.start(Op::Receive { socket, is_timed, is_rationed }, Token::conn(TokenKind::Receive, conn));
    }

    fn cancel_receive(conn: ConnId, state: &mut Conn, ring: &mut Ring) {
        if state.receive == Receive::Armed {
            state.receive = Receive::Cancelling;
            ring.cancel(state.socket.as_raw_fd(), Token::conn(TokenKind::Receive, conn));
        }
    }

    fn send_next(&mut self, conn: ConnId, ring: &mut Ring) {
        let Some(state) = self.get(conn) else { return };
        if state.tls.is_some() {
            return self.send_sealed(conn, ring);
        }
        if state.sending.is_none()
            && let Some(buffer) = state.queue.pop_front()
        {
            state.sending = Some(Sending { buffer, done: 0 });
            self.push_send(conn, ring);
        }
    }

    /// Sends what the caller has put into `sending`, or has it wait for [`Net::push_long_sends`].
    fn push_send(&mut self, conn: ConnId, ring: &mut Ring) {
        let Self { slots, long_sends, .. } = self;
        let state =
            slots[conn.slot as usize].conn.as_ref().expect("a connection stays until its send has ended");
        // Other nodes wait for heartbeats.
        if state.of_client && state.next_send().len() >= LONG_SEND_BYTES {
            return long_sends.push_back(conn);
        }
        Self::submit_send(conn, state, ring);
    }

    /// Gives long sends to the kernel, as many as a turn may have. To be called once a turn.
    pub fn push_long_sends(&mut self, ring: &mut Ring) {
        let mut room = LONG_SENDS_BYTES_MAX;
        while let Some(&conn) = self.long_sends.front() {
            let state = self.slots[conn.slot as usize].conn.as_ref();
            let state = state.expect("a connection stays until its send has ended");
            let Some(left) = room.checked_sub(state.next_send().len()) else { return };
            room = left;
            self.long_sends.pop_front();
            Self::submit_send(conn, state, ring);
        }
    }

    /// Whether long sends are left for the next turn.
    pub fn has_long_sends(&self) -> bool {
        !self.long_sends.is_empty()
    }

    fn submit_send(conn: ConnId, state: &Conn, ring: &mut Ring) {
        let rest = state.next_send();
        let len = u32::try_from(rest.len()).expect("a send buffer is below 4 GiB");
        let op = Op::Send { socket: state.socket.as_raw_fd(), from: rest.as_ptr(), len };
        // SAFETY: the buffer's memory is owned by `sending`, which is neither touched nor dropped before the completion
        // (`sent` takes it; the host leaks this table if it ends earlier).
        unsafe { ring.push(op, Token::conn(TokenKind::Send, conn)) };
    }

    fn go_on_closing(&mut self, conn: ConnId, ring: &mut Ring) {
        let Some(state) = self.get(conn) else { return };
        if state.close != Close::Draining || state.sending.is_some() || !state.queue.is_empty() {
            return;
        }
        if state.tls.is_some() {
            // The client is told that this was all.
            self.send_sealed(conn, ring);
        }
        let Some(state) = self.get(conn).filter(|state| state.sending.is_none()) else { return };
        Self::cancel_receive(conn, state, ring);
        if state.receive != Receive::Off {
            return;
        }
        state.close = Close::InKernel;
        let slot = &mut self.slots[conn.slot as usize];
        let state = slot.conn.take().expect("it was there a line above");
        (slot.told, slot.of_client) = (state.told, state.of_client);
        if let Some(tls) = &state.tls {
            self.secure.forget(tls);
        }
        ring.start(Op::Close(state.socket.into_raw_fd()), Token::conn(TokenKind::Close, conn));
    }
}

/// How the machine hears of a new connection.
const fn arrived(way: Way, conn: ConnId, peer: Address, local: Address) -> Event {
    match way {
        Way::RemoteRequester => Event::RemoteRequesterCame { conn },
        Way::Dialed(ticket) => Event::Reached { ticket, conn: Some(conn) },
        Way::Plain | Way::Tls | Way::Unix(_) => Event::Accepted { conn, peer, local },
    }
}

/// The client's end and ours.
fn addresses(socket: &OwnedFd, way: Way) -> Option<(Address, Address)> {
    if let Way::Unix(path) = way {
        return Some((Address::Unix(path), Address::Unix(path)));
    }
    let peer: SocketAddr = rustix::net::getpeername(socket).ok()??.try_into().ok()?;
    let local: SocketAddr = rustix::net::getsockname(socket).ok()?.try_into().ok()?;
    Some((peer.into(), local.into()))
}

/// Bounds what the kernel holds for a client, or a node, that takes nothing. Connections accepted from `socket` inherit it.
pub fn bound_unsent_bytes(socket: &OwnedFd, of_clients: bool) -> rustix::io::Result<()> {
    let value = if of_clients { UNSENT_BYTES_MAX } else { UNSENT_BYTES_MAX_NODE };
    let len = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the kernel reads `len` bytes of `value`, which has as many.
    let result = unsafe {
        let from = (&raw const value).cast();
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, from, len)
    };
    if result == 0 {
        Ok(())
    } else {
        Err(rustix::io::Errno::from_io_error(&std::io::Error::last_os_error())
            .unwrap_or(rustix::io::Errno::INVAL))
    }
}

/// Bytes that the other end of a connection has acknowledged, since it was made.
fn taken_bytes(socket: &OwnedFd) -> Option<u64> {
    /// Where `tcpi_bytes_acked` stands in the kernel's `tcp_info`, in words of 8 bytes.
    const BYTES_ACKED: usize = 15;
    let mut info = [0_u64; BYTES_ACKED + 1];
    let mut len = libc::socklen_t::try_from(size_of_val(&info)).expect("it is short");
    // SAFETY: the kernel writes at most `len` bytes to `info`, which has as many, and then their number to `len`.
    let result = unsafe {
        let into = (&raw mut info).cast();
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, into, &raw mut len)
    };
    (result == 0 && len as usize == size_of_val(&info)).then_some(info[BYTES_ACKED])
}
