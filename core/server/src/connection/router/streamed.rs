//! The origin's side of streamed replies: it fetches their chunks, and encodes each into the send buffer.
//!
//! | rule | reason |
//! |---|---|
//! | only the oldest reply of a connection is fetched | its chunks can leave at once |
//! | chunks come from the replica that ran the read, even if it no longer leads | only it has the snapshot |
//! | while memory is spare, chunks are fetched ahead and the first byte waits | a failure then costs nothing |
//! | a reply that is lost before its first byte counts as a refused read, unless that was logged | the core repeats it |
//! | one that is lost later closes the connection | RESP cannot take back a part of a reply |

use std::cell::OnceCell;
use std::collections::VecDeque;

use pinion_command::{CommandId, encode};
use pinion_io::Mono;
use pinion_protocol::resp::Encoder;
use pinion_runtime::ConnId;
use pinion_runtime::budget::memory_budget::Urgency;
use pinion_state::limits::{READ_BYTES_MAX, REPLY_CHUNK_BYTES};
use pinion_state::operation::transaction::{NextChunk, Nothing};
use pinion_state::part::{missing_after, split_bulk_header};
use pinion_state::{Displaced, Reply, ReplyError};

use super::overflow::SLOW_READER_BYTES_PER_MS;
use super::{ReplyRouter, SequenceNumber, Waiter};
use crate::connection::conn::{Connection, UNSENT_BYTES_MAX};

/// A core awaits at most this many chunks of one group.
const AWAITED_CHUNKS_MAX: usize = 2;
/// A request that has failed is sent again after this pause, until it has failed this often in a row.
const RETRY_PAUSE_MS: u64 = 100;
const FAILURES_MAX: u32 = 30;
/// A client that takes nothing for this long is disconnected. It has longer for a long send.
const STALL_MS_MAX: u64 = 60_000;

/// A request for the replica that has a streamed reply.
#[derive(Clone, Copy)]
pub(crate) struct ChunkRequest {
    /// The link to its node. `None` stands for this node.
    pub link: Option<usize>,
    pub message: NextChunk<'static>,
    pub waiter: Waiter,
}

/// A connection outlives its client while its commands still run.
fn can_read(connection: &Connection) -> bool {
    !(connection.is_gone() || connection.is_lost)
}

/// What a reply still lacks.
#[derive(Clone, Copy)]
enum Missing {
    Values(u64),
    /// It is one long value.
    Bytes(usize),
}

struct Streamed {
    conn: ConnId,
    place: SequenceNumber,
    command: CommandId,
    /// The flight of the read, which is still held, and the index there.
    read: (u32, u32),
    next: ChunkRequest,
    missing: Missing,
    /// Whether its first bytes have left.
    has_begun: bool,
    is_awaiting: bool,
    failures: u32,
    not_before: Mono,
}

/// The streamed replies to the clients of one core.
#[derive(Default)]
pub(super) struct StreamedReplies {
    /// A reply moves to the back after each chunk.
    queue: VecDeque<Streamed>,
    opened: u32,
    /// The size of the last chunk. Long elements make chunks longer than usual.
    chunk_bytes: usize,
    /// Their replicas have yet to learn that they have ended.
    ended: Vec<ChunkRequest>,
    /// These connections have a part of a reply that cannot be completed.
    broken: Vec<ConnId>,
    has_news: bool,
    now: Mono,
}

impl StreamedReplies {
    fn end(&mut self, Streamed { next, .. }: &Streamed) {
        self.ended.push(ChunkRequest { message: NextChunk { offset: None, ..next.message }, ..*next });
    }

    /// Ends the reply that `handle` stands for, if it stands for one. A retry has replaced its read.
    pub fn discard(&mut self, link: Option<usize>, handle: Reply<'_>) {
        if let Some(NextChunk { group, id, .. }) =
            Displaced::of(handle).and_then(|it| it.operation.as_next_chunk())
        {
            let message = NextChunk { group, id, offset: None, nothing: Nothing::default() };
            self.ended.push(ChunkRequest { link, message, waiter: Waiter::Discarded });
        }
    }

    /// Whether a connection has received only a part of a reply.
    pub fn is_midway(&self, conn: ConnId) -> bool {
        self.queue.iter().any(|reply| reply.conn == conn && reply.has_begun) || self.broken.contains(&conn)
    }

    /// Ends the reply of a read that runs again. Returns whether there was one.
    pub fn revoke(&mut self, flight: u32, waiter: Waiter) -> bool {
        let at = self
            .queue
            .iter()
            .position(|it| it.read.0 == flight && it.client() == waiter && it.next.message.offset == Some(0));
        at.and_then(|at| self.queue.remove(at)).inspect(|reply| self.end(reply)).is_some()
    }
}

impl Streamed {
    const fn client(&self) -> Waiter {
        Waiter::Conn { conn: self.conn, place: self.place, command: self.command }
    }

    /// Returns `None`, and encodes nothing, if the chunk does not continue the reply.
    fn encode(&mut self, chunk: &[u8], is_last: bool, encoder: &mut Encoder<'_>) -> Option<()> {
        let header = split_bulk_header(chunk).filter(|_| self.next.message.offset == Some(0));
        self.missing = match header.map_or((self.missing, chunk), |(len, rest)| (Missing::Bytes(len), rest)) {
            (Missing::Values(count), parts) => {
                let count = missing_after(count, parts).filter(|&count| count == 0 || !is_last)?;
                encode(self.command, Reply::Nested(parts), encoder);
                Missing::Values(count)
            }
            (Missing::Bytes(len), bytes) => {
                let left = len.checked_sub(bytes.len()).filter(|&left| left == 0 || !is_last)?;
                if header.is_some() {
                    encoder.raw(format!("${len}\r\n").as_bytes());
                }
                encoder.raw(bytes);
                encoder.raw(if is_last { b"\r\n" } else { b"" });
                Missing::Bytes(left)
            }
        };
        self.next.message.offset = self.next.message.offset.map(|offset| offset + chunk.len() as u64);
        Some(())
    }
}

impl ReplyRouter {
    /// Takes the reply of a read that says where its chunks are.
    #[cold]
    pub(super) fn open_streamed(
        &mut self,
        waiter: Waiter,
        read: (u32, u32),
        NextChunk { group, id, .. }: NextChunk<'_>,
    ) {
        let Waiter::Conn { conn, place, command } = waiter else {
            return self.finish(waiter, read.0, Reply::Error(ReplyError::AnswerTooLong));
        };
        self.forget_awaited(conn);
        if let Some(connection) = self.conns.get_mut(conn) {
            connection.note_collection(command, UNSENT_BYTES_MAX);
            connection.order.note_streamed_reply();
            if self.flights.get(read.0).writes.is_some() {
                connection.takes.note_reply(UNSENT_BYTES_MAX);
            }
        }
        let streamed = &mut self.streamed;
        (streamed.opened, streamed.has_news) = (streamed.opened.wrapping_add(1), true);
        let next = ChunkRequest {
            link: self.flights.link_of(read.0),
            message: NextChunk { group, id, offset: Some(0), nothing: Nothing::default() },
            waiter: Waiter::Chunk { reply: streamed.opened },
        };
        let (missing, not_before) = (Missing::Values(1), Mono(0));
        streamed.queue.push_back(Streamed {
            conn,
            place,
            command,
            read,
            next,
            missing,
            is_awaiting: false,
            has_begun: false,
            failures: 0,
            not_before,
        });
    }

    /// Takes the answer to a [`ChunkRequest`].
    #[cold]
    pub(super) fn take_chunk(&mut self, waiter: Waiter, answer: Reply<'_>) {
        let at = self.streamed.queue.iter().position(|reply| reply.next.waiter == waiter);
        let Some(mut reply) = at.and_then(|at| self.streamed.queue.remove(at)) else { return };
        (reply.is_awaiting, self.streamed.has_news) = (false, true);
        let Some(connection) = self.conns.get_mut(reply.conn).filter(|it| can_read(it)) else {
            return self.complete_streamed(&reply);
        };
        match answer {
            Reply::Bulk([chunk @ .., is_last]) => {
                let protocol = connection.protocol();
                let out = if reply.has_begun { &mut connection.out } else { &mut connection.ring.withheld };
                let before = out.len();
                out.reserve(chunk.len() + chunk.len() / 8);
                if reply.encode(chunk, *is_last > 0, &mut Encoder::new(out, protocol)).is_none() {
                    return self.fail_streamed(&reply, ReplyError::Corrupt);
                }
                let bytes = out.len();
                (self.unsent_bytes, self.streamed.chunk_bytes, reply.failures) =
                    (self.unsent_bytes + bytes - before, chunk.len(), 0);
                if !reply.has_begun && !self.may_fetch_ahead(bytes, chunk.len()) {
                    reply.has_begun = true;
                    self.release_withheld(reply.conn);
                }
                self.list(reply.conn);
                if *is_last > 0 {
                    self.release_withheld(reply.conn);
                    return self.complete_streamed(&reply);
                }
            }
            Reply::Error(error) if !error.retryable() => return self.fail_streamed(&reply, error),
            Reply::Error(error)
                if reply.failures < FAILURES_MAX && (reply.has_begun || error == ReplyError::Overloaded) =>
            {
                (reply.failures, reply.not_before) =
                    (reply.failures + 1, self.streamed.now.plus_millis(RETRY_PAUSE_MS));
            }
            _ => return self.fail_streamed(&reply, ReplyError::TryAgain),
        }
        self.streamed.queue.push_back(reply);
    }

    fn release_withheld(&mut self, conn: ConnId) {
        let Some(connection) = self.conns.get_mut(conn) else { return };
        let withheld = std::mem::take(&mut connection.ring.withheld);
        if connection.out.is_empty() { connection.out = withheld } else { connection.out.extend(withheld) }
    }

    fn complete_streamed(&mut self, reply: &Streamed) {
        self.streamed.end(reply);
        self.fill_counted(reply.conn, reply.place, reply.read.0, |_| ());
        self.conns.get_mut(reply.conn).into_iter().for_each(|it| it.newest_bytes = Some(UNSENT_BYTES_MAX));
    }

    fn fail_streamed(&mut self, reply: &Streamed, error: ReplyError) {
        let (flight, index) = reply.read;
        self.streamed.end(reply);
        self.unsent_bytes -=
            self.conns.get_mut(reply.conn).map_or(0, |it| std::mem::take(&mut it.ring.withheld).len());
        if reply.has_begun {
            self.flights.release(flight);
            self.streamed.broken.push(reply.conn);
        } else if error == ReplyError::TryAgain && self.flights.retries.repeat_answered_read(flight, index) {
            self.note_retry(reply.client());
        } else {
            // The writes that follow a logged read have taken effect, so a repeat might find nothing.
            let is_final = error == ReplyError::TryAgain && self.flights.get(flight).writes.is_some();
            self.finish(
                reply.client(),
                flight,
                Reply::Error(if is_final { ReplyError::Unknown } else { error }),
            );
        }
    }

    #[inline]
    pub(crate) fn has_streamed(&self) -> bool {
        !(self.streamed.queue.is_empty() && self.streamed.ended.is_empty())
    }

    /// When [`ReplyRouter::take_chunk_requests`] is due, unless a client takes something earlier.
    #[cold]
    pub(crate) fn next_chunk_request(&self) -> Mono {
        let StreamedReplies { ended, has_news, now, .. } = &self.streamed;
        // An earlier reply may have left since. Its send then causes a turn.
        if *has_news || !ended.is_empty() { *now } else { now.plus_millis(RETRY_PAUSE_MS) }
    }

    /// Returns the requests to send, and the connections to close.
    pub(crate) fn take_chunk_requests(&mut self, now: Mono) -> (Vec<ChunkRequest>, Vec<ConnId>) {
        (self.streamed.now, self.streamed.has_news) = (now, false);
        let (queue, mut requests) = (std::mem::take(&mut self.streamed.queue), Vec::new());
        let mut awaited =
            Vec::from_iter(queue.iter().filter(|it| it.is_awaiting).map(|it| it.next.message.group));
        let all_untaken_bytes = OnceCell::new();
        for mut reply in queue {
            let Some(connection) =
                self.conns.get(reply.conn).filter(|it| can_read(it) && !it.ring.is_muted(reply.place))
            else {
                self.complete_streamed(&reply);
                continue;
            };
            if connection.unsent_bytes > 0
                && !self.streamed.broken.contains(&reply.conn)
                && now
                    >= connection.taken_at.plus_millis(
                        STALL_MS_MAX + (connection.unsent_bytes / SLOW_READER_BYTES_PER_MS) as u64,
                    )
            {
                self.counters.clients_cut += 1;
                self.streamed.broken.push(reply.conn);
            }
            // Many clients send a whole pipeline before they read.

            let (group, untaken_bytes) = (
                reply.next.message.group,
                connection.unsent_bytes - connection.excused_bytes + connection.out.len(),
            );
            if !reply.is_awaiting
                && reply.not_before <= now
                && connection.ring.first_place() == reply.place
                && awaited.iter().filter(|&&other| other == group).count() < AWAITED_CHUNKS_MAX
                && self.has_room_for_chunk(untaken_bytes, awaited.len(), &all_untaken_bytes)
            {
                reply.is_awaiting = true;
                awaited.push(group);
                requests.push(reply.next);
            }
            self.streamed.queue.push_back(reply);
        }
        requests.append(&mut self.streamed.ended);
        (requests, std::mem::take(&mut self.streamed.broken))
    }

    /// Whether replies would still use less than a quarter of their memory after further `bytes`.
    fn may_fetch_ahead(&self, untaken_bytes: usize, bytes: usize) -> bool {
        untaken_bytes < READ_BYTES_MAX && self.spare_bytes() >= self.unsent_bytes + 2 * bytes
    }

    fn has_room_for_chunk(
        &mut self,
        untaken_bytes: usize,
        awaited_chunks: usize,
        all_untaken_bytes: &OnceCell<usize>,
    ) -> bool {
        let bytes = (awaited_chunks + 1) * self.streamed.chunk_bytes.max(REPLY_CHUNK_BYTES);
        if untaken_bytes > 0 && !self.may_fetch_ahead(untaken_bytes, bytes) {
            return false;
        }
        // A quarter stays free for other replies. Those that wait for streamed ones may have filled the budget.
        let has_room = self.send_buffers.reach((self.unsent_bytes + bytes) / 3 * 4)
            || awaited_chunks == 0
                && *all_untaken_bytes
                    .get_or_init(|| self.conns.iter().map(|it| it.unsent_bytes + it.out.len()).sum())
                    < 2 * REPLY_CHUNK_BYTES;
        if !has_room {
            self.press(Urgency::Low);
        }
        has_room
    }
}
