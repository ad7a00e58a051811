//! TLS connections. Records are decrypted between the kernel and the inbox, and encrypted between
//! the send queue and the kernel.
//!
//! | limit | what happens at it |
//! |---|---|
//! | handshakes ([`Handshakes`]) | further clients wait, unread |
//! | the memory for TLS | no client is admitted; a large record or a long handshake closes its connection; replies are encrypted in small pieces |
//! | encrypted, unsent bytes ([`PIECE_BYTES`]) | the rest waits as plaintext, where it is counted |
//!
//! Each [`Circle`] has its own limits. The machine learns of a connection only after its handshake
//! has succeeded.

use std::collections::VecDeque;
use std::fmt::Display;

use pinion_config::TlsRules;
use pinion_io::Mono;
use pinion_protocol::endpoint::{Endpoint, HostName};
use pinion_protocol::tls::{Exhausted, HUNG_UP, SESSION_BYTES, Session, describe, explain};

use super::super::ring::Ring;
use super::handshakes::{HandshakeState, Handshakes};
use super::{Close, Conn, Net, SEND_BYTES_MAX, Sending, Slot, Way, arrived};
use crate::budget::memory_budget::{Budget, Reservation};
use crate::{Address, ConnId, Event, Inbox, Outbox, ReceiveEnd};

/// Plain bytes that are sealed at once.
const PIECE_BYTES: usize = 64 << 10;
/// The same while the memory for TLS is used up.
const PIECE_BYTES_TIGHT: usize = 2 << 10;
/// What a client may always have sent of a record, or of its handshake.
const INCOMING_BYTES_FREE: usize = 2 << 10;
/// Plain bytes that are sealed at once for another node: with what sealing adds they are one send.
const PIECE_BYTES_OF_NODES: usize = SEND_BYTES_MAX - (16 << 10);
/// What all [strangers](Circle::Strangers) of a core may take: about a hundred of them shake hands at a time.
const STRANGERS_BYTES_MAX: u64 = 1 << 20;
/// Nodes have so long to shake hands, in milliseconds: less than a core waits before it connects anew.
const NODES_HANDSHAKE_MS: u64 = 1_500;

/// Connections that share memory and a line of handshakes. Whatever one circle does, the others have theirs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Circle {
    Clients,
    /// Who came to the port for nodes, until it has shown its certificate.
    Strangers,
    /// Who has, and whom this core connects to. The machine bounds their number.
    Nodes,
}

/// What the connections of a core share for TLS.
#[derive(Default)]
pub struct Secure {
    /// By circle.
    shares: [Share; 3],
    /// Where records are opened.
    pub scratch: Vec<u8>,
}

/// What a circle has.
#[derive(Default)]
struct Share {
    handshakes: Handshakes,
    /// What may be used; `None`: as much as there is.
    memory: Option<Reservation>,
    held_bytes: usize,
}

/// What a connection has for TLS.
pub struct Secured {
    pub session: Session,
    way: Way,
    circle: Circle,
    step: HandshakeState,
    peer: Address,
    local: Address,
    /// The buffer that is being sealed, and how much of it is.
    plain: Option<(Vec<u8>, usize)>,
    /// Bytes of the piece in the kernel.
    sealed_bytes: usize,
    said_farewell: bool,
    /// What is counted for it.
    counted_bytes: usize,
}

impl Secured {
    /// Tells the operator why this connection does not come about. Lines are limited by their place: none crowds out another.
    fn complain(&self, why: &dyn Display) {
        match self.way {
            Way::Dialed(_) => tracing::warn!("no TLS connection to node {}: {why}", self.peer),
            Way::RemoteRequester => tracing::warn!("rejected {} on the peer port: {why}", self.peer),
            _ => tracing::info!("no TLS connection with {}: {why}", self.peer),
        }
    }

    /// The next bytes for the peer; none if there is nothing to say.
    fn next_piece(
        &mut self,
        queue: &mut VecDeque<Vec<u8>>,
        closing: bool,
        piece_bytes: usize,
    ) -> Result<Vec<u8>, Exhausted> {
        let mut out = self.session.take_outgoing();
        if self.session.has_failed() {
            // The alert is the last that the client hears; what was to follow is dropped behind it.
            let is_cut_short = out.is_empty() && (self.plain.is_some() || !queue.is_empty());
            self.sealed_bytes = out.capacity();
            return if is_cut_short { Err(Exhausted) } else { Ok(out) };
        }
        if self.plain.is_none() {
            self.plain = queue.pop_front().map(|buffer| (buffer, 0));
        }
        if let Some((buffer, done)) = &mut self.plain {
            let end = buffer.len().min(*done + piece_bytes);
            self.session.seal(&buffer[*done..end], &mut out)?;
            *done = end;
        } else if closing && !std::mem::replace(&mut self.said_farewell, true) {
            // Who was told of a failure, or never came so far, needs none.
            let _ = self.session.say_farewell(&mut out);
        }
        self.sealed_bytes = out.capacity();
        Ok(out)
    }

    /// A piece was taken by the kernel. Answers the bytes of the buffer that it ended, 0 if it ended none, and nothing if it
    /// was none of the machine's.
    pub fn piece_left(&mut self, outbox: &mut Outbox) -> Option<usize> {
        self.sealed_bytes = 0;
        let (buffer, done) = self.plain.take()?;
        if done < buffer.len() {
            self.plain = Some((buffer, done));
            return Some(0);
        }
        outbox.recycle(buffer);
        Some(done)
    }
}

impl Secure {
    pub fn new(memory: Reservation, handshake_ms: u64) -> Self {
        let share = |memory, limit_ms| Share { handshakes: Handshakes::new(limit_ms), memory, held_bytes: 0 };
        let shares = [
            share(Some(memory), handshake_ms),
            share(Some(Budget::fixed(STRANGERS_BYTES_MAX).reservation()), NODES_HANDSHAKE_MS),
            share(None, NODES_HANDSHAKE_MS),
        ];
        Self { shares, scratch: Vec::new() }
    }

    const fn of(&mut self, circle: Circle) -> &mut Share {
        &mut self.shares[circle as usize]
    }

    /// Our side of a new connection, if there is memory for it.
    pub fn begin(
        &mut self,
        rules: &TlsRules,
        way: Way,
        name: Option<&HostName>,
        peer: Address,
        local: Address,
    ) -> Option<Box<Secured>> {
        let (circle, session) = match way {
            Way::Dialed(_) => {
                let endpoint = Endpoint::of(name, peer.ip()?, peer.port()?);
                (Circle::Nodes, Session::dial(rules.node_identity.as_ref()?, &endpoint))
            }
            Way::RemoteRequester if !self.has_room_for(Circle::Strangers, SESSION_BYTES) => {
                tracing::warn!(
                    "rejected {peer}: too many TLS handshakes are in progress on the peer port. Restrict \
                     access to it"
                );
                return None;
            }
            Way::RemoteRequester => {
                (Circle::Strangers, Session::new(rules.node_identity.as_ref()?.accepting()))
            }
            _ if !self.has_room_for(Circle::Clients, SESSION_BYTES) => {
                tracing::warn!("client rejected: the memory for TLS is used up. Raise --memory");
                return None;
            }
            _ => (Circle::Clients, Session::new(rules.identity.as_ref()?)),
        };
        let mut tls = Box::new(Secured {
            session: session.ok()?,
            way,
            circle,
            step: HandshakeState::Waiting,
            peer,
            local,
            plain: None,
            sealed_bytes: 0,
            said_farewell: false,
            counted_bytes: 0,
        });
        self.count(&mut tls);
        Some(tls)
    }

    /// Counts what a connection takes now.
    pub fn count(&mut self, tls: &mut Secured) {
        self.forget(tls);
        tls.counted_bytes = tls.session.held_bytes() + tls.sealed_bytes;
        self.of(tls.circle).held_bytes += tls.counted_bytes;
    }

    /// A connection is gone.
    pub const fn forget(&mut self, tls: &Secured) {
        self.of(tls.circle).held_bytes -= tls.counted_bytes;
    }

    /// A stranger has shown that it is a node.
    const fn trust(&mut self, tls: &mut Secured) {
        self.forget(tls);
        tls.circle = Circle::Nodes;
        self.of(tls.circle).held_bytes += tls.counted_bytes;
    }

    fn has_room_for(&mut self, circle: Circle, bytes: usize) -> bool {
        let Share { memory, held_bytes, .. } = self.of(circle);
        memory.as_mut().is_none_or(|memory| memory.reach(*held_bytes + bytes))
    }
}

fn step_of(slots: &[Slot], conn: ConnId) -> HandshakeState {
    let slot = slots.get(conn.slot as usize).filter(|slot| slot.generation == conn.generation);
    let state = slot.and_then(|slot| slot.conn.as_ref());
    state.and_then(|state| state.tls.as_ref()).map_or(HandshakeState::Over, |tls| tls.step)
}

impl Net {
    fn secured(&mut self, conn: ConnId) -> Option<&mut Secured> {
        self.get(conn)?.tls.as_deref_mut()
    }

    /// Begins the handshake of a new connection, or lets it wait for its turn.
    pub(super) fn greet(&mut self, conn: ConnId, ring: &mut Ring) {
        let Some(&mut Secured { circle, .. }) = self.secured(conn) else { return };
        let step = self.secure.of(circle).handshakes.come(conn, self.now);
        self.set_step(conn, step, ring);
        if circle == Circle::Nodes {
            // Who connects speaks first.
            self.send_sealed(conn, ring);
        }
    }

    /// From a client that is awaited is received, from one that must wait is not.
    fn set_step(&mut self, conn: ConnId, step: HandshakeState, ring: &mut Ring) {
        let Some(state) = self.get(conn) else { return };
        let Some(tls) = &mut state.tls else { return };
        tls.step = step;
        state.wanted = step == HandshakeState::Begun;
        if state.wanted {
            self.arm(conn, ring);
        } else {
            Self::cancel_receive(conn, state, ring);
        }
    }

    /// Records have arrived.
    pub(super) fn records_arrived(&mut self, conn: ConnId, ring: &mut Ring, inbox: &mut Inbox) {
        let Some(&mut Secured { circle, step, .. }) = self.secured(conn) else { return };
        match step {
            HandshakeState::Over => return self.open_records(conn, ring, inbox),
            HandshakeState::Begun => {
                self.secure.of(circle).handshakes.note_ready(conn);
                self.set_step(conn, HandshakeState::Ready, ring);
            }
            HandshakeState::Ready | HandshakeState::Waiting => {}
        }
        // What came before the kernel heard that it is to wait is held until it is looked at.
        let Self { slots, secure, .. } = self;
        let state = slots[conn.slot as usize].conn.as_mut();
        let Some(tls) = state.and_then(|state| state.tls.as_mut()) else { return };
        secure.count(tls);
        if tls.session.unopened_bytes() > INCOMING_BYTES_FREE && !secure.has_room_for(tls.circle, 0) {
            self.turn_away(conn, &"the memory for TLS is used up", ring, inbox);
        }
    }

    /// Whether a client that is not in yet has left, and nothing of it remains to be looked at.
    pub(super) fn has_turned_back(&self, conn: ConnId) -> bool {
        let state = self.slots[conn.slot as usize].conn.as_ref();
        state.is_some_and(|state| state.ended && !state.told && state.close == Close::No)
            && step_of(&self.slots, conn) != HandshakeState::Ready
    }

    /// Whether a handshake waits for the core.
    pub fn has_handshakes(&self) -> bool {
        self.secure.shares.iter().any(|share| share.handshakes.is_ready())
    }

    /// Goes on with one handshake of each circle, and ends those that take too long. Answers when the next one does.
    pub fn shake_hands(&mut self, ring: &mut Ring, inbox: &mut Inbox) -> Option<Mono> {
        let circles = [Circle::Nodes, Circle::Strangers, Circle::Clients];
        circles.into_iter().filter_map(|circle| self.shake_hands_of(circle, ring, inbox)).min()
    }

    fn shake_hands_of(&mut self, circle: Circle, ring: &mut Ring, inbox: &mut Inbox) -> Option<Mono> {
        while let Some(conn) = self.secure.of(circle).handshakes.next_ready() {
            if step_of(&self.slots, conn) == HandshakeState::Ready {
                self.set_step(conn, HandshakeState::Begun, ring);
                self.open_records(conn, ring, inbox);
                break;
            }
        }
        if let Share { memory: Some(memory), held_bytes, .. } = self.secure.of(circle) {
            memory.follow(*held_bytes);
        }
        loop {
            let Self { slots, secure, now, .. } = self;
            match secure.of(circle).handshakes.late(*now, |conn| step_of(slots, conn)) {
                Ok(conn) => self.turn_away(conn, &"the handshake timed out", ring, inbox),
                Err(due) => return due,
            }
        }
    }

    /// Gives the place of a handshake to the next client that waits.
    fn end_handshake(&mut self, conn: ConnId, ring: &mut Ring) {
        let Some(tls) = self.secured(conn) else { return };
        let (circle, had_begun) = (tls.circle, tls.step != HandshakeState::Waiting);
        if std::mem::replace(&mut tls.step, HandshakeState::Over) == HandshakeState::Over || !had_begun {
            return;
        }
        let Self { slots, secure, now, .. } = self;
        if let Some(next) =
            secure.of(circle).handshakes.end(*now, |conn| step_of(slots, conn) == HandshakeState::Waiting)
        {
            self.set_step(next, HandshakeState::Begun, ring);
        }
    }

    /// A client does not come in, for a reason that the operator may want to hear.
    fn turn_away(&mut self, conn: ConnId, why: &dyn Display, ring: &mut Ring, inbox: &mut Inbox) {
        if let Some(tls) = self.secured(conn) {
            tls.complain(why);
        }
        self.fail_handshake(conn, ring, inbox);
    }

    /// The other end has left in the handshake. That is worth a line only if this one wanted something of it.
    pub(super) fn hung_up(&mut self, conn: ConnId, ring: &mut Ring, inbox: &mut Inbox) {
        if let Some(tls) = self.secured(conn).filter(|tls| matches!(tls.way, Way::Dialed(_))) {
            tls.complain(&HUNG_UP);
        }
        self.fail_handshake(conn, ring, inbox);
    }

    /// A client does not come in: it is told why, as far as TLS has words for it, and the machine never hears of it.
    pub(super) fn fail_handshake(&mut self, conn: ConnId, ring: &mut Ring, inbox: &mut Inbox) {
        self.end_handshake(conn, ring);
        match self.secured(conn).map(|tls| tls.way) {
            Some(Way::Dialed(ticket)) => inbox.push(Event::Reached { ticket, conn: None }),
            Some(Way::RemoteRequester) => {}
            _ => inbox.push(Event::HandshakeFailed),
        }
        self.close(conn, self.now, ring);
    }

    fn open_records(&mut self, conn: ConnId, ring: &mut Ring, inbox: &mut Inbox) {
        let Self { slots, secure, .. } = self;
        let Some(state) = slots[conn.slot as usize].conn.as_mut() else { return };
        let Conn { tls: Some(tls), told, .. } = state else { return };
        let accepted = arrived(tls.way, conn, tls.peer, tls.local);
        let was_told = *told;
        let opened = tls.session.open(&mut secure.scratch, &mut |plain| {
            if !std::mem::replace(told, true) {
                inbox.push(accepted);
            }
            inbox.push_received_piece(conn, plain);
        });
        if opened.is_ok() && !tls.session.is_handshaking() && !std::mem::replace(told, true) {
            inbox.push(accepted);
        }
        secure.count(tls);
        match &opened {
            // Who connects hears that it is refused only when its own part of the handshake is over.
            Err(why) if tls.circle != Circle::Clients => tls.complain(&explain(why)),
            Err(why) if !*told => tls.complain(&describe(why)),
            _ => {}
        }
        let is_large = tls.session.unopened_bytes() > INCOMING_BYTES_FREE;
        let end = match &opened {
            Err(_) => Some(ReceiveEnd::Failed(libc::EPROTO)),
            Ok(()) if tls.session.is_ended() => Some(ReceiveEnd::Eof),
            Ok(()) if is_large && !secure.has_room_for(tls.circle, 0) => {
                Some(ReceiveEnd::Failed(libc::ENOBUFS))
            }
            Ok(()) => None,
        };
        let (told, was_ended) = (*told, state.ended);
        if told && !was_told && was_ended {
            // The client had said all it had to say before its hand was shaken.
            inbox.push(Event::ReceiveEnded { conn, end: end.unwrap_or(ReceiveEnd::Eof) });
        } else if let Some(end) = end {
            Self::end_receive(conn, state, end, inbox);
        }
        if told && !was_told {
            self.let_in(conn, ring);
        }
        self.send_next(conn, ring);
        if !told && (end.is_some() || was_ended) {
            self.fail_handshake(conn, ring, inbox);
        }
    }

    /// A handshake has succeeded.
    fn let_in(&mut self, conn: ConnId, ring: &mut Ring) {
        self.end_handshake(conn, ring);
        let tls = self.slots[conn.slot as usize].conn.as_mut().and_then(|state| state.tls.as_mut());
        if let Some(tls) = tls.filter(|tls| tls.circle == Circle::Strangers) {
            self.secure.trust(tls);
        }
    }

    /// Seals and sends the next piece of what a connection has to say.
    pub(super) fn send_sealed(&mut self, conn: ConnId, ring: &mut Ring) {
        let Self { slots, secure, broken, .. } = self;
        let Some(state) = slots[conn.slot as usize].conn.as_mut() else { return };
        let Some(tls) = &mut state.tls else { return };
        if state.broken || state.sending.is_some() {
            return;
        }
        let piece_bytes = match tls.circle {
            Circle::Nodes => PIECE_BYTES_OF_NODES,
            circle if secure.has_room_for(circle, PIECE_BYTES) => PIECE_BYTES,
            _ => PIECE_BYTES_TIGHT,
        };
        let piece = tls.next_piece(&mut state.queue, state.close == Close::Draining, piece_bytes);
        secure.count(tls);
        match piece {
            Ok(buffer) if buffer.is_empty() => {}
            Ok(buffer) => {
                state.sending = Some(Sending { buffer, done: 0 });
                self.push_send(conn, ring);
            }
            Err(Exhausted) => {
                state.cut();
                if state.close == Close::No {
                    broken.push((conn, false));
                }
            }
        }
    }
}
