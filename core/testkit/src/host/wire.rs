//! The byte streams between a simulated client and its core.

use std::collections::VecDeque;

use pinion_io::Mono;
use pinion_runtime::linux::LINGER_MS;
use pinion_runtime::{ConnId, Event, Inbox};

/// A simulated client: never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(pub usize);

pub(super) struct Wire {
    pub core: usize,
    pub conn: ConnId,
    /// On the way to the server.
    pub sending: VecDeque<(Mono, Vec<u8>)>,
    /// Sent by the server, not read by the client.
    pub unread: VecDeque<Vec<u8>>,
    /// Read by the client.
    pub received: Vec<u8>,
    pub reading: bool,
    /// It takes one send, though it is not reading.
    pub reads_once: bool,
    /// While it is not reading, it still takes a few bytes between any two probes.
    pub trickles: bool,
    pub paused: bool,
    /// Bytes that the client had read when the server last asked.
    pub read_before: u64,
    /// Bytes that the client has read.
    pub read_bytes: u64,
    /// Nothing reaches the client any more.
    pub broken: bool,
    /// The client will send no more.
    pub finishing: bool,
    /// The server was told so.
    pub ended: bool,
    /// When the server asked to close.
    pub closing: Option<Mono>,
    /// The server was told that it is closed.
    pub closed: bool,
}

impl Wire {
    /// Most wires of a large cluster carry one ping at a time.
    pub fn new(core: usize, conn: ConnId) -> Self {
        Self {
            core,
            conn,
            sending: VecDeque::with_capacity(1),
            unread: VecDeque::with_capacity(1),
            received: Vec::new(),
            reading: true,
            reads_once: false,
            trickles: false,
            paused: false,
            read_before: 0,
            read_bytes: 0,
            broken: false,
            finishing: false,
            ended: false,
            closing: None,
            closed: false,
        }
    }

    pub fn send(&mut self, due: Mono, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let due = self.sending.back().map_or(due, |(before, _)| due.max(*before));
        self.sending.push_back((due, bytes.to_vec()));
    }

    /// The next piece that is due, of at most `most` bytes, and the time at which it reached the socket.
    pub fn arrive(&mut self, now: Mono, most: impl FnOnce() -> usize) -> Option<(Mono, Vec<u8>)> {
        let (arrived, mut bytes) = self.sending.pop_front_if(|(due, _)| *due <= now)?;
        let most = most();
        if bytes.len() > most {
            let rest = bytes.split_off(most);
            self.sending.push_front((arrived, rest));
        }
        Some((arrived, bytes))
    }

    /// The client takes the oldest send; answers whether there was one.
    pub fn read_next(&mut self, inbox: &mut Inbox) -> bool {
        let Some(bytes) = self.unread.pop_front() else { return false };
        self.received.extend_from_slice(&bytes);
        self.read_bytes += bytes.len() as u64;
        inbox.push(Event::Sent { conn: self.conn, bytes: bytes.len() });
        true
    }

    /// Breaks the connection if its client has read nothing since the last call; answers whether it did.
    pub fn break_if_idle(&mut self) -> bool {
        let read_before = std::mem::replace(&mut self.read_before, self.read_bytes);
        let idle = read_before == self.read_bytes && !self.unread.is_empty() && !self.trickles;
        if self.broken || !idle {
            return false;
        }
        self.broken = true;
        self.unread.clear();
        true
    }

    /// When a closing connection is cut although its client has not taken everything.
    pub fn cut_at(&self) -> Option<Mono> {
        self.closing.filter(|_| !self.closed).map(|since| since.plus_millis(LINGER_MS))
    }

    /// Whether nothing happens on it before one of its ends does something.
    pub fn is_still(&self) -> bool {
        let is_ending = self.closing.is_some() || (self.finishing && !self.ended);
        self.closed || (self.sending.is_empty() && self.unread.is_empty() && !is_ending)
    }

    pub fn next_due(&self) -> Option<Mono> {
        if self.closing.is_some() {
            return self.cut_at();
        }
        if self.paused || self.ended {
            return None;
        }
        self.sending.front().map(|(due, _)| *due)
    }
}
