//! One connection between nodes, and the order in which it sends its packets.
//!
//! | packets | when they are sent |
//! |---|---|
//! | heartbeats, votes, acknowledgements, the clock, pings | at the end of the turn |
//! | entries and requests | in their order, as long as the kernel has taken all but [a few](crate::routing::peers::Neighbours::ahead_bytes_max) bytes of them; long ones in parts |
//! | pieces of snapshots | one at a time, after the kernel has taken the previous one |
//!
//! Entries and pieces wait for bytes of their own kind only, so nothing starves them.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use pinion_io::Mono;
use pinion_protocol::packet::{self, Kind, Packets};
use pinion_runtime::{ConnId, Outbox};

use super::SILENCE_MS_MAX;

/// A send of at most this many bytes is taken for a few pings or pongs.
const PINGS_BYTES_MAX: usize = 32;

/// Packets of one kind that have left, and that the kernel has not taken.
#[derive(Debug, Default)]
struct Untaken {
    /// Where they stand among all bytes of the connection.
    runs: VecDeque<Range<usize>>,
    bytes: usize,
}

impl Untaken {
    fn add(&mut self, run: Range<usize>) {
        self.bytes += run.len();
        match self.runs.back_mut() {
            Some(last) if last.end == run.start => last.end = run.end,
            _ => self.runs.push_back(run),
        }
    }

    fn take_to(&mut self, taken: usize) {
        while let Some(run) = self.runs.front_mut().filter(|run| run.start < taken) {
            self.bytes -= taken.min(run.end) - run.start;
            run.start = taken;
            self.runs.pop_front_if(|run| run.end <= taken);
        }
    }
}

/// What waits for room on a connection.
#[derive(Debug, Default)]
struct Queues {
    /// Bodies that are held back, of the first what has not left.
    held: VecDeque<(Kind, Bytes)>,
    held_bytes: usize,
    /// Packets with pieces of snapshots.
    bulk: VecDeque<Vec<u8>>,
    bulk_bytes: usize,
}

/// One connection to another node.
#[derive(Debug)]
pub(super) struct Stream {
    pub conn: ConnId,
    pub packets: Packets,
    /// What leaves at the end of the turn.
    pub out: Vec<u8>,
    /// Beyond so many bytes of them entries and requests are held back. There is no limit unless the other end puts parts together.
    pub ahead_bytes_max: usize,
    /// Most connections of a large cluster never hold anything back.
    queues: Option<Box<Queues>>,
    /// What was flushed and the kernel has not taken, among all bytes of the connection.
    unsent: Range<usize>,
    /// Entries, requests and replies.
    ordered: Untaken,
    /// Where the last piece of a snapshot ends.
    piece_end: usize,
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
            queues: None,
            unsent: 0..0,
            ordered: Untaken::default(),
            piece_end: 0,
            heard_at: now,
            dead_at: now.plus_millis(SILENCE_MS_MAX),
            is_over: false,
        }
    }

    /// Where the next packet begins.
    const fn end(&self) -> usize {
        self.unsent.end + self.out.len()
    }

    /// Whether one more body may be [put in order](Self::put_in_order): however large it is, it must come through at some time.
    pub fn has_room(&self, most: usize) -> bool {
        self.ordered.bytes + self.queues.as_ref().map_or(0, |queues| queues.held_bytes) <= most
    }

    /// Sends a frame before all that is held back. Entries must not crowd out what keeps their leader in office, so they do not count.
    pub fn put_urgent(&mut self, frame: &[u8], most: usize) {
        if self.end() - self.unsent.start - self.ordered.bytes <= most + most / 4 {
            packet::put(&mut self.out, Kind::Frame, |out| out.extend_from_slice(frame));
        }
    }

    /// Sends a body of about so many bytes behind all that were given here before.
    pub fn put_in_order(&mut self, kind: Kind, bytes: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let is_first = self.queues.as_ref().is_none_or(|queues| queues.held.is_empty());
        if is_first && self.ordered.bytes + bytes <= self.ahead_bytes_max {
            let start = self.end();
            packet::put(&mut self.out, kind, write);
            return self.ordered.add(start..self.end());
        }
        let mut body = Vec::new();
        write(&mut body);
        let queues = self.queues.get_or_insert_default();
        queues.held_bytes += body.len();
        queues.held.push_back((kind, body.into()));
    }

    /// Sends a frame with a piece of a snapshot, unless more than `most` bytes of these wait.
    pub fn put_bulk(&mut self, frame: &[u8], most: usize) {
        let queues = self.queues.get_or_insert_default();
        if queues.bulk_bytes <= most {
            let mut packet = Vec::new();
            packet::put(&mut packet, Kind::Frame, |out| out.extend_from_slice(frame));
            queues.bulk_bytes += packet.len();
            queues.bulk.push_back(packet);
        }
    }

    /// The kernel has taken so many bytes.
    pub fn sent(&mut self, bytes: usize) {
        self.unsent.start += bytes.min(self.unsent.len());
        self.ordered.take_to(self.unsent.start);
    }

    pub fn flush(&mut self, outbox: &mut Outbox) {
        self.release();
        if self.unsent.start >= self.piece_end
            && let Some(queues) = &mut self.queues
            && let Some(packet) = queues.bulk.pop_front()
        {
            queues.bulk_bytes -= packet.len();
            self.out.extend(packet);
            self.piece_end = self.end();
        }
        if !self.out.is_empty() {
            self.unsent.end = self.end();
            let mut full = outbox.buffer();
            if self.out.len() <= PINGS_BYTES_MAX {
                // Most connections of a large cluster carry nothing else, and need no buffer of their own.
                full.append(&mut self.out);
                self.out.shrink_to(PINGS_BYTES_MAX);
            } else {
                std::mem::swap(&mut full, &mut self.out);
            }
            outbox.send(self.conn, full);
        }
    }

    /// Lets as much leave of what was held back as there is room for.
    fn release(&mut self) {
        while let room @ 1.. = self.ahead_bytes_max.saturating_sub(self.ordered.bytes)
            && let start = self.end()
            && let Some(queues) = &mut self.queues
            && let Some((kind, body)) = queues.held.front_mut()
        {
            let part = body.split_to(room.min(body.len()));
            queues.held_bytes -= part.len();
            packet::put_part(&mut self.out, &part, body.is_empty().then_some(*kind));
            queues.held.pop_front_if(|(_, body)| body.is_empty());
            self.ordered.add(start..self.end());
        }
    }
}
