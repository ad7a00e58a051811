//! Parses and starts the next window of a connection: up to 16 [direct reads](super::direct) and writes that join the
//! [round](super::rounds), and at most one other command.
//!
//! Consecutive reads are parsed first and answered together, so that their cache misses overlap. Any other command may
//! change how the following ones are resolved, so it ends the window. Parsing has no effect by itself. If a read cannot
//! be answered, the commands after it are parsed again later.

use std::ops::{ControlFlow, Range};

use pinion_command::{Action, CommandId, resolve};
use pinion_protocol::resp::{Next, Parser, Request};
use pinion_runtime::ConnId;
use smallvec::SmallVec;

use super::Core;
use super::dispatch::Resolved;
use super::order::Way;
use crate::connection::Connections;
use crate::connection::intake::{Arena, Progress, Server, WINDOW_COMMANDS};

/// The reads of a window are answered once they have this many keys.
const WINDOW_KEYS: usize = 64;

/// A read whose groups live on this core.
pub(super) struct Slot<'a> {
    pub command: CommandId,
    pub action: Action<'a>,
    pub request: Request<'a>,
    /// Its bytes in the input.
    pub span: Range<usize>,
}

/// The reads that are parsed and not answered.
#[derive(Default)]
struct Reads<'a> {
    slots: SmallVec<Slot<'a>, WINDOW_COMMANDS>,
    key_count: usize,
}

impl Server for Core {
    #[inline]
    fn connections(&mut self) -> &mut Connections {
        &mut self.connections
    }

    fn run_window(&mut self, conn: ConnId, input: &[u8], start: usize, arena: &mut Arena) -> Progress {
        const THERE: &str = "the intake has found the connection";
        let connection = self.connections.router.conns.get(conn).expect(THERE);
        let limits = self.connections.limits(connection);
        let commands_max = connection.window_commands(self.connections.router.is_crowded());
        let (mut reads, mut at) = (Reads::default(), start);
        let mut progress = None;
        for arguments in &mut arena[..commands_max] {
            let connection = self.connections.router.conns.get_mut(conn).expect(THERE);
            let (request, span) = match connection.parser.next(&input[at..], arguments, &limits) {
                Next::Request { request, consumed } => (request, at..at + consumed),
                Next::Incomplete { consumed, need } => {
                    progress = Some(Progress::Incomplete { at: at + consumed, need });
                    break;
                }
                Next::Broken { error } => {
                    progress = Some(Progress::Broken(error));
                    break;
                }
            };
            at = span.end;
            let resolved = resolve(request, &connection.session.client.identity);
            let key_count =
                resolved.as_ref().map_or(0, |(command, action)| self.local_keys(*command, action));
            match resolved {
                Ok((command, action))
                    if key_count > 0 && (reads.key_count > 0 || self.may_read_directly(conn)) =>
                {
                    reads.slots.push(Slot { command, action, request, span });
                    reads.key_count += key_count;
                }
                mut resolved => {
                    if let ControlFlow::Break(stop) = self.answer_reads(conn, &mut reads, input.len()) {
                        return stop;
                    }
                    if let ControlFlow::Break(stop) =
                        self.run_command(conn, (&request, &mut resolved), span, input.len())
                    {
                        return stop;
                    }
                }
            }
            if at == input.len() || reads.key_count >= WINDOW_KEYS {
                break;
            }
        }
        self.answer_reads(conn, &mut reads, input.len())
            .break_value()
            .or(progress)
            .unwrap_or(Progress::Next(at))
    }

    fn execute_reads(&mut self) {
        self.connections.portion().look();
        self.exchange().execute_reads();
    }
}

impl Core {
    /// Breaks with the end of the window, unless all its reads are done.
    #[inline(always)]
    fn answer_reads(
        &mut self,
        conn: ConnId,
        reads: &mut Reads<'_>,
        input_bytes: usize,
    ) -> ControlFlow<Progress> {
        if reads.key_count == 0 {
            return ControlFlow::Continue(());
        }
        let (done, must_queue) = self.read_directly(conn, &reads.slots, std::mem::take(&mut reads.key_count));
        if done == reads.slots.len() {
            reads.slots.clear();
            return ControlFlow::Continue(());
        }
        ControlFlow::Break(self.stop_at(conn, reads.slots.swap_remove(done), must_queue, input_bytes))
    }

    /// Ends a window at a read that was not answered.
    #[inline(never)]
    fn stop_at(&mut self, conn: ConnId, slot: Slot<'_>, must_queue: bool, input_bytes: usize) -> Progress {
        let Slot { command, action, request, span } = slot;
        // The parser may have begun a request after the reads.
        self.connections.router.conns.get_mut(conn).into_iter().for_each(|it| it.parser = Parser::new());
        if !must_queue {
            return Progress::Next(span.start);
        }
        let flow = self.run_command(conn, (&request, &mut Ok((command, action))), span.clone(), input_bytes);
        flow.break_value().unwrap_or(Progress::Next(span.end))
    }

    /// Starts the command that has the bytes `span` of the input. The window continues only after a write in the round.
    #[inline(never)]
    fn run_command<'a>(
        &mut self,
        conn: ConnId,
        (request, resolved): (&Request<'a>, &mut Resolved<'a>),
        span: Range<usize>,
        input_bytes: usize,
    ) -> ControlFlow<Progress> {
        self.is_full_turn = true;
        self.connections.begin_request(conn, span.clone(), input_bytes);
        if let Ok((_, action)) = resolved {
            self.make_room_in_round(conn, action, request);
        }
        self.check_growth(request, resolved);
        match (self.choose_way(conn, request, resolved), &*resolved) {
            (Err(reason), _) => return ControlFlow::Break(Progress::Wait(span.start, reason)),
            (Ok(Way::Round(seat)), Ok((command, action))) => {
                self.join_round(conn, *command, (action, request), seat);
                return ControlFlow::Continue(());
            }
            (Ok(way), Ok((command, action))) => self.dispatch(conn, *command, (action, request), way),
            (Ok(_), Err(error)) => self.fail(conn, error, request),
        }
        ControlFlow::Break(Progress::Next(span.end))
    }
}
