//! Parses the next window of a connection: some [direct reads](super::direct), and at most one other command.
//!
//! The reads are parsed first and answered together, so that their cache misses overlap. Any other command may change
//! how the following ones are resolved, so it ends the window. Parsing has no effect by itself. If a read cannot be
//! answered, the commands after it are parsed again later.

use pinion_command::{Action, CommandId, resolve};
use pinion_protocol::resp::{Next, Parser, Request};
use pinion_runtime::ConnId;
use pinion_state::Read;
use pinion_state::operation::OperationBuf;
use smallvec::SmallVec;

use super::Core;
use super::dispatch::Resolved;
use crate::connection::intake::{Arena, Progress, Server, WINDOW_COMMANDS};
use crate::connection::{Connections, Flow};

/// A read whose group lives on this core.
pub(super) struct Slot<'a> {
    pub command: CommandId,
    read: Parsed<'a>,
    pub request: Request<'a>,
    /// The place of its group in the routes.
    pub place: u32,
    /// The offset in the input after its request.
    pub end: usize,
}

/// The two kinds of [`Action`] that a slot can hold, in less memory.
enum Parsed<'a> {
    Read(Read<'a>),
    Operation(OperationBuf),
}

impl Slot<'_> {
    #[inline]
    pub fn read(&self) -> Read<'_> {
        match &self.read {
            Parsed::Read(read) => *read,
            Parsed::Operation(operation) => Read::Operation { operation: operation.as_operation() },
        }
    }

    fn action(&self) -> Action<'_> {
        match &self.read {
            Parsed::Read(read) => Action::Read(*read),
            Parsed::Operation(operation) => Action::Operation(operation.clone()),
        }
    }
}

impl Server for Core {
    #[inline]
    fn connections(&mut self) -> &mut Connections {
        &mut self.connections
    }

    fn run_window(&mut self, conn: ConnId, input: &[u8], start: usize, arena: &mut Arena) -> Progress {
        const THERE: &str = "the intake has found the connection";
        let limits = self.connections.limits(self.connections.router.conns.get(conn).expect(THERE));
        let mut reads = SmallVec::<Slot<'_>, WINDOW_COMMANDS>::new();
        let (mut at, mut reads_max) = (start, 0);
        for arguments in arena {
            let connection = self.connections.router.conns.get_mut(conn).expect(THERE);
            let (request, end) = match connection.parser.next(&input[at..], arguments, &limits) {
                Next::Request { request, consumed } => (request, at + consumed),
                Next::Incomplete { consumed, need } => {
                    let stop = self.answer_reads(conn, &reads, start, input.len());
                    return stop.unwrap_or(Progress::Incomplete { at: at + consumed, need });
                }
                Next::Broken { error } => {
                    return self
                        .answer_reads(conn, &reads, start, input.len())
                        .unwrap_or(Progress::Broken(error));
                }
            };
            let mut resolved = resolve(request, &connection.session.client.identity);
            let place =
                resolved.as_ref().ok().and_then(|(command, action)| self.place_of_direct(*command, action));
            if place.is_some() && reads.is_empty() {
                reads_max = self.direct_reads_max(conn);
            }
            let (Some(place), Ok((command, action)), 1..) = (place, &mut resolved, reads_max) else {
                if let Some(stop) = self.answer_reads(conn, &reads, start, input.len()) {
                    return stop;
                }
                return self.run_command(conn, (&request, &mut resolved), at..end, input.len());
            };
            let read = match action {
                Action::Read(read) => Parsed::Read(*read),
                Action::Operation(operation) => Parsed::Operation(operation.take()),
                _ => unreachable!("only reads have a place"),
            };
            reads.push(Slot { command: *command, read, request, place, end });
            at = end;
            if reads.len() == reads_max || at == input.len() {
                break;
            }
        }
        self.answer_reads(conn, &reads, start, input.len()).unwrap_or(Progress::Next(at))
    }

    fn execute_reads(&mut self) {
        self.connections.portion().look();
        self.exchange().execute_reads();
    }
}

impl Core {
    /// Returns where the window stops, unless all its reads are done.
    #[inline(always)]
    fn answer_reads(
        &mut self,
        conn: ConnId,
        reads: &[Slot<'_>],
        start: usize,
        input_bytes: usize,
    ) -> Option<Progress> {
        if reads.is_empty() {
            return None;
        }
        let (done, must_queue) = self.read_directly(conn, reads);
        let next = reads.get(done)?;
        // The parser may have begun a request after the reads.
        self.connections.router.conns.get_mut(conn)?.parser = Parser::new();
        let at = done.checked_sub(1).map_or(start, |last| reads[last].end);
        if !must_queue {
            return Some(Progress::Next(at));
        }
        let resolved = &mut Ok((next.command, next.action()));
        Some(self.run_command(conn, (&next.request, resolved), at..next.end, input_bytes))
    }

    /// Starts the command that has the bytes `span` of the input.
    #[inline(never)]
    fn run_command<'a>(
        &mut self,
        conn: ConnId,
        (request, resolved): (&Request<'a>, &mut Resolved<'a>),
        span: std::ops::Range<usize>,
        input_bytes: usize,
    ) -> Progress {
        self.connections.begin_request(conn, span.clone(), input_bytes);
        match self.dispatch(conn, request, resolved) {
            Flow::Next => Progress::Next(span.end),
            Flow::Wait => Progress::Wait(span.start),
        }
    }
}
