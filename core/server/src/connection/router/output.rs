//! Encodes replies into the output of one connection, and accounts for them.

use pinion_cluster::exchange::flight::Flights;
use pinion_cluster::waiter::{SequenceNumber, Waiter};
use pinion_command::{CommandId, encode};
use pinion_metrics::command_stats::CommandStats;
use pinion_protocol::resp::Encoder;
use pinion_runtime::{ConnId, Outbox};
use pinion_state::Reply;

use super::{Left, ReplyRouter};
use crate::connection::allowance::Allowance;
use crate::connection::conn::{Connection, LONG_BYTES, Passed, Sketch, order};
use crate::connection::portion::Made;

/// Takes replies of one connection. They are added to the totals of the core when it is dropped.
pub(crate) struct Output<'r> {
    pub connection: &'r mut Connection,
    flights: &'r mut Flights<Waiter>,
    left: &'r mut Vec<Left>,
    errors: (&'r mut u64, &'r mut CommandStats),
    send_buffers: &'r mut Allowance,
    unsent_bytes: &'r mut usize,
    awaited_bytes: &'r mut usize,
    made: &'r mut Made,
    is_script_reply: bool,
    /// The reply bytes that the connection held before.
    held_bytes: usize,
    /// The length of the last reply, and of all.
    newest_bytes: Option<usize>,
    made_bytes: usize,
}

impl ReplyRouter {
    /// The output of a connection, unless its client has gone.
    #[inline(always)]
    pub(crate) fn output(&mut self, conn: ConnId) -> Option<Output<'_>> {
        let connection = self.conns.get_mut(conn).filter(|connection| !connection.ring.is_abandoned())?;
        if connection.out.capacity() == 0 {
            let large = self.large_buffers.pop_if(|_| connection.ring.awaited_bytes() >= LONG_BYTES);
            connection.out = large.or_else(|| self.buffers.pop()).unwrap_or_else(Outbox::fresh_buffer);
        }
        if !std::mem::replace(&mut connection.listed, true) {
            self.listed.push(conn);
        }
        Some(Output {
            held_bytes: connection.out.len() + connection.ring.early_bytes(),
            connection,
            flights: &mut self.flights,
            left: &mut self.passed,
            errors: (&mut self.counters.errors, &mut self.command_stats),
            send_buffers: &mut self.send_buffers,
            unsent_bytes: &mut self.unsent_bytes,
            awaited_bytes: &mut self.awaited_bytes,
            made: &mut self.made,
            is_script_reply: self.is_script_reply,
            newest_bytes: None,
            made_bytes: 0,
        })
    }
}

impl Output<'_> {
    pub const fn made_bytes(&self) -> usize {
        self.made_bytes
    }

    /// Whether the reservation of this core can hold a value of this length too.
    #[inline]
    pub fn has_room(&mut self, bytes: usize) -> bool {
        bytes == 0 || self.send_buffers.reach(*self.unsent_bytes + self.made_bytes + bytes)
    }

    /// Answers the read that is beginning. Returns false if there is no room for its reply.
    #[inline(always)]
    pub fn answer_read(&mut self, flight: u32, command: CommandId, reply: Reply<'_>) -> bool {
        let bytes = match reply {
            Reply::Bulk(value) => value.len(),
            Reply::Nested(parts) => {
                self.connection.note_collection(command, parts.len());
                parts.len()
            }
            _ => 0,
        };
        let has_room = self.has_room(bytes);
        if has_room {
            self.answer_next(
                flight,
                #[inline(always)]
                |encoder| encode(command, reply, encoder),
            );
        }
        has_room
    }

    /// Answers the command that is beginning.
    #[inline(always)]
    pub fn answer_next(&mut self, flight: u32, encode: impl FnOnce(&mut Encoder<'_>)) {
        self.flights.hold(flight);
        let (start_ticks, ring) = (self.connection.arrivals.ticks(), &mut self.connection.ring);
        let place = (!ring.is_empty()).then(|| ring.take_place(start_ticks));
        self.put(place.ok_or(start_ticks), flight, encode);
    }

    /// Fills a place that was taken before. Its flight is held until the reply has left.
    #[inline(always)]
    pub fn fill(&mut self, place: SequenceNumber, flight: u32, encode: impl FnOnce(&mut Encoder<'_>)) {
        self.put(Ok(place), flight, encode);
    }

    /// Without a place, the ring is empty, and the reply passes it.
    #[inline(always)]
    fn put(
        &mut self,
        place: Result<SequenceNumber, u64>,
        flight: u32,
        encode: impl FnOnce(&mut Encoder<'_>),
    ) {
        let Self { connection, left, errors, is_script_reply, .. } = self;
        let (conn, protocol, (mut bytes, mut is_outage)) = (connection.id, connection.protocol(), (0, false));
        let encode = |out: &mut Vec<u8>| {
            let at = out.len();
            encode(&mut Encoder::new(out, protocol));
            bytes = out.len() - at;
            if let Some((b'-', text)) = out[at..].split_first() {
                is_outage = count_error(errors.0, errors.1, text, *is_script_reply);
            }
        };
        let pass = |passed, sketch| note_left(left, conn, passed, sketch);
        let Connection { ring, out, .. } = &mut **connection;
        let (place, (label, expected)) = match place {
            Ok(place) => (place, ring.fill(place, flight, out, encode, pass)),
            Err(start_ticks) => {
                (ring.first_place(), (ring.pass((start_ticks, flight), out, encode, pass), 0))
            }
        };
        if is_outage {
            connection.note_outage(label, place);
        }
        if expected >= LONG_BYTES {
            let counted_bytes = expected.min(connection.awaited_long_bytes);
            connection.awaited_long_bytes -= counted_bytes;
            *self.awaited_bytes -= counted_bytes;
        }
        self.newest_bytes = Some(bytes);
        self.made_bytes += bytes;
    }
}

impl Drop for Output<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        let (Some(newest_bytes), connection) = (self.newest_bytes, &mut *self.connection) else { return };
        // A muted reply takes no memory.
        let added_bytes = connection.out.len() + connection.ring.early_bytes() - self.held_bytes;
        *self.unsent_bytes += added_bytes;
        self.made.add(added_bytes, connection.asks_for_long());
        connection.newest_bytes = Some(newest_bytes.max(connection.expected_bytes_min));
    }
}

/// Returns whether the error is an [outage](order::is_outage).
#[cold]
fn count_error(errors: &mut u64, stats: &mut CommandStats, text: &[u8], is_script_reply: bool) -> bool {
    *errors += 1;
    stats.error(text);
    // A script can raise any text. Its commands can only be refused for lack of space.
    order::is_outage(text) && (!is_script_reply || text.starts_with(b"NOSPACE "))
}

#[inline(always)]
fn note_left(left: &mut Vec<Left>, conn: ConnId, passed: Passed, sketch: Sketch) {
    match left.last_mut() {
        Some(last) if last.passed == passed && last.conn == conn => {
            last.count += 1;
            last.sketch.extend(sketch);
        }
        _ => left.push(Left { conn, passed, count: 1, sketch }),
    }
}
