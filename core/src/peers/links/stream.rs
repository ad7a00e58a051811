//! One connection, and the order in which its packets leave.
//!
//! | what | leaves |
//! |---|---|
//! | heartbeats, votes, acknowledgements, the clock, pings | at the end of the turn |
//! | entries and requests | in their order, as long as the kernel has taken all but [a few](crate::peers::Neighbours::ahead_bytes_max) bytes; long ones in parts |
//! | pieces of snapshots | one by one, when the kernel has taken everything |

use std::collections::VecDeque;

use bytes::Bytes;
use pinion_wal::Mono;

use super::SILENCE_MS_MAX;
use crate::peers::packet::{self, Kind, Packets};
use crate::{ConnId, Outbox};

/// See the module page.
#[derive(Debug)]
pub(super) struct Stream {
    pub conn: ConnId,
    pub packets: Packets,
    /// What leaves at the end of the turn.
    pub out: Vec<u8>,
    /// Beyond so many bytes entries and requests are held back. There is no limit unless the other end puts parts together.
    pub ahead_bytes_max: usize,
    /// Bodies that are held back, of the first what has not left.
    held: VecDeque<(Kind, Bytes)>,
    held_bytes: usize,
    /// Packets with pieces of snapshots.
    bulk: VecDeque<Vec<u8>>,
    bulk_bytes: usize,
    /// Bytes that the kernel has not taken.
    pub unsent_bytes: usize,
    /// When something came last.
    pub heard_at: Mono,
    /// When it is taken for dead, unless more comes.
    pub dead_at: Mono,
    /// Whether it is to be ended at the next look: what came made no sense, something that it is owed was lost, or it has come anew.
    pub is_over: bool,
}

impl Stream {
    pub fn new(conn: ConnId, now: Mono) -> Self {
        Self {
            conn,
            packets: Packets::default(),
            out: Vec::new(),
            ahead_bytes_max: usize::MAX,
            held: VecDeque::new(),
            held_bytes: 0,
            bulk: VecDeque::new(),
            bulk_bytes: 0,
            unsent_bytes: 0,
            heard_at: now,
            dead_at: now.plus_millis(SILENCE_MS_MAX),
            is_over: false,
        }
    }

    /// Bytes that nothing can pass any more.
    const fn ahead_bytes(&self) -> usize {
        self.unsent_bytes + self.out.len()
    }

    /// Whether one more packet may be added: however large it is, it must come through at some time.
    pub const fn has_room(&self, most: usize) -> bool {
        self.ahead_bytes() + self.held_bytes <= most
    }

    /// Sends a frame before all that is held back. Entries must not crowd out what keeps their leader in office, so it has more room.
    pub fn put_urgent(&mut self, frame: &[u8], most: usize) {
        if self.ahead_bytes() <= most + most / 4 {
            packet::put(&mut self.out, Kind::Frame, |out| out.extend_from_slice(frame));
        }
    }

    /// Sends a body of about so many bytes behind all that were given here before.
    pub fn put_in_order(&mut self, kind: Kind, bytes: usize, write: impl FnOnce(&mut Vec<u8>)) {
        if self.held.is_empty() && self.ahead_bytes() + bytes <= self.ahead_bytes_max {
            return packet::put(&mut self.out, kind, write);
        }
        let mut body = Vec::new();
        write(&mut body);
        self.held_bytes += body.len();
        self.held.push_back((kind, body.into()));
    }

    /// Sends a frame with a piece of a snapshot, unless more than `most` bytes of these wait.
    pub fn put_bulk(&mut self, frame: &[u8], most: usize) {
        if self.bulk_bytes <= most {
            let mut packet = Vec::new();
            packet::put(&mut packet, Kind::Frame, |out| out.extend_from_slice(frame));
            self.bulk_bytes += packet.len();
            self.bulk.push_back(packet);
        }
    }

    pub fn flush(&mut self, outbox: &mut Outbox) {
        // Else the kernel would never have taken everything while entries wait, and no snapshot would move.
        if self.bulk.is_empty() || self.unsent_bytes == 0 {
            self.release();
        }
        if self.unsent_bytes == 0
            && let Some(packet) = self.bulk.pop_front()
        {
            self.bulk_bytes -= packet.len();
            self.out.extend(packet);
        }
        if !self.out.is_empty() {
            self.unsent_bytes += self.out.len();
            let full = std::mem::replace(&mut self.out, outbox.buffer());
            outbox.send(self.conn, full);
        }
    }

    /// Lets as much leave of what was held back as there is room for.
    fn release(&mut self) {
        while let room @ 1.. = self.ahead_bytes_max.saturating_sub(self.ahead_bytes())
            && let Some((kind, body)) = self.held.front_mut()
        {
            let part = body.split_to(room.min(body.len()));
            self.held_bytes -= part.len();
            packet::put_part(&mut self.out, &part, body.is_empty().then_some(*kind));
            self.held.pop_front_if(|(_, body)| body.is_empty());
        }
    }
}
