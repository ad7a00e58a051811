//! Parses client input and passes each command to the [`Server`].
//!
//! Commands are parsed in place in the receive buffer. Input is copied only if a command is
//! incomplete or must wait. A connection waits when it reaches one of its own limits or the
//! [per-turn budget](super::portion), and resumes in first-in, first-out order.

use super::conn::WaitReason;
use super::cork::Cork;
use std::collections::VecDeque;
use std::ops::Range;

use pinion_io::Mono;
use pinion_protocol::resp::{Arguments, Limits, ProtocolError};
use pinion_runtime::ConnId;
use pinion_runtime::budget::memory_budget::Budgets;

use super::Connections;
use super::allowance::Allowance;
use super::conn::{Connection, Phase};
use super::oversize::INPUT_FLOOR_BYTES;
use super::portion::{LONG_REPLY_BYTES_MAX, Made, Portion};

/// Names of closed connections that the backlog may hold, beyond one for each that stands.
const BACKLOG_SLACK: usize = 64;
/// Room for incomplete input that a connection keeps while it has none.
const INPUT_BYTES_KEPT: usize = 1 << 10;
/// The arena is freed after it has parsed a longer input.
const ARENA_INPUT_BYTES_MAX: usize = 32 << 10;
/// The line for long replies is stuck once it has stood still for this many milliseconds.
const LONG_LINE_WAIT_MS: u64 = 250;

/// The most commands that are parsed before the first of them runs.
pub const WINDOW_COMMANDS: usize = 16;

/// Room for the arguments of a window.
pub type Arena = [Arguments; WINDOW_COMMANDS];

/// How far a window has come in the input. Each offset is that of the first byte that is not done with.
pub enum Progress {
    /// More commands may follow.
    Next(usize),
    /// The next command waits.
    Wait(usize, WaitReason),
    /// The next command needs at least `need` bytes.
    Incomplete {
        at: usize,
        need: usize,
    },
    Broken(ProtocolError),
}

/// Executes the commands that the intake parses.
pub trait Server {
    /// The connections whose input is parsed.
    fn connections(&mut self) -> &mut Connections;

    /// Parses and starts the next window of commands, which begins at offset `at` of the input.
    fn run_window(&mut self, conn: ConnId, input: &[u8], at: usize, arena: &mut Arena) -> Progress;

    /// Executes the queued reads of this core's groups, which reveals the sizes of their replies.
    fn execute_reads(&mut self);
}

/// The parser state of one core, and the connections whose input waits.
pub struct Intake {
    /// What this turn has used of its budget.
    pub portion: Portion,
    /// It is taken out while a connection is parsed.
    arena: Option<Box<Arena>>,
    /// Connections whose input had to wait. Some may have resumed since.
    pub backlog: Vec<ConnId>,
    /// Connections that may resume, oldest first. A turn does not scan the whole backlog.
    pub line: VecDeque<ConnId>,
    /// The same for connections with long replies.
    pub long_line: VecDeque<ConnId>,
    /// When that line counts as stuck.
    pub(crate) stuck_at: Option<Mono>,
    /// This many connections at its front were in it when it got stuck. Their reads do not count as awaited.
    released: usize,
    /// Whether the connection being parsed came from one of these queues.
    resuming: bool,
    /// Whether the core was overloaded since the last scan of the backlog.
    pub was_crowded: bool,
    /// The memory reserved for incomplete commands.
    pub partial_commands: Allowance,
    /// Set while the host rations receives.
    pub(super) rationed_until: Option<Mono>,
    /// The held input that is being parsed. It is taken out of its connection meanwhile.
    pub parsed_bytes: usize,
    /// The bytes of the request that is being dispatched, and of the input after it.
    request_bytes: usize,
    later_bytes: usize,
    /// A connection may send this much before it waits for its writes. They then fit well into the
    /// half of the proposal memory within which a core accepts any write.
    pub window_bytes_max: usize,
    /// The last connection that had to wait at the end of its window.
    pub waiting_writer: Option<ConnId>,
    /// The size limit of one argument.
    value_bytes_max: usize,
}

impl Intake {
    pub fn new(budgets: &Budgets, value_bytes_max: usize) -> Self {
        Self {
            portion: Portion::default(),
            arena: None,
            backlog: Vec::new(),
            line: VecDeque::new(),
            long_line: VecDeque::new(),
            stuck_at: None,
            released: 0,
            resuming: false,
            was_crowded: false,
            partial_commands: Allowance::new(budgets.partial_commands.reservation()),
            rationed_until: None,
            parsed_bytes: 0,
            request_bytes: 0,
            later_bytes: 0,
            waiting_writer: None,
            window_bytes_max: budgets.proposals.reservation().bytes() / 4,
            value_bytes_max,
        }
    }
}

/// Parses bytes that arrived at `ticks`, and keeps those that must wait.
pub fn receive(server: &mut impl Server, conn: ConnId, bytes: &[u8], ticks: u64) {
    let conns = server.connections();
    conns.router.counters.input_bytes += bytes.len() as u64;
    let Some(connection) = conns.router.conns.get_mut(conn) else { return };
    connection.session.active_ms = conns.now.mono.0 / 1_000_000;
    if connection.phase != Phase::Open {
        return;
    }
    let is_idle = connection.ring.is_empty() && connection.input.is_empty() && connection.out.is_empty();
    connection.cork =
        if is_idle && !connection.session.peer.is_gateway() { Cork::Allowed } else { Cork::Open };
    if is_idle {
        connection.order.wait_count = 0;
    }
    connection.window_bytes += bytes.len();
    if !connection.out.is_empty() {
        conns.router.list(conn);
    }
    let connection = conns.router.conns.get_mut(conn).expect("it was just there");
    let connection = if connection.window_bytes > conns.intake.window_bytes_max {
        conns.end_window(conn);
        conns.router.conns.get_mut(conn).expect("it was just there")
    } else {
        connection
    };
    if connection.is_stalled() {
        connection.arrivals.came_behind(connection.input.len(), ticks);
        connection.input.extend_from_slice(bytes);
        conns.router.counters.input_held_bytes += bytes.len() as u64;
        return conns.router.list(conn);
    }
    connection.arrivals.begin(ticks);
    if connection.ring.is_empty() {
        connection.order.busy_since = conns.now.mono;
    }
    if !connection.input.is_empty() {
        connection.input.extend_from_slice(bytes);
        conns.router.counters.input_held_bytes += bytes.len() as u64;
        return take_in_held(server, conn);
    }
    let consumed = parse(server, conn, bytes);
    let conns = server.connections();
    let rest = &bytes[consumed..];
    if let Some(connection) = conns.router.conns.get_mut(conn)
        && connection.phase == Phase::Open
        && !rest.is_empty()
    {
        // An incomplete command is copied once: there is room for all of it from the beginning.
        let whole = if connection.input_need > rest.len() { connection.input_need } else { rest.len() };
        connection.input.reserve(whole.min(2 * INPUT_FLOOR_BYTES + rest.len()));
        connection.input.extend_from_slice(rest);
        conns.router.counters.input_held_bytes += rest.len() as u64;
        conns.bound_input(conn);
    }
}

/// Parses what a connection holds, as far as it may.
fn take_in_held(server: &mut impl Server, conn: ConnId) {
    let conns = server.connections();
    let Some(connection) = conns.router.conns.get_mut(conn) else { return };
    if connection.input.len() < connection.input_need {
        return conns.bound_input(conn);
    }
    let mut input = std::mem::take(&mut connection.input);
    conns.intake.parsed_bytes = input.len();
    let consumed = parse(server, conn, &input);
    let conns = server.connections();
    conns.intake.parsed_bytes = 0;
    let Some(connection) = conns.router.conns.get_mut(conn) else { return };
    if connection.phase == Phase::Open {
        conns.router.counters.input_held_bytes -= consumed as u64;
        input.drain(..consumed);
        connection.arrivals.drain(consumed);
        connection.order.note_parsed(consumed);
        if input.is_empty() && input.capacity() > INPUT_BYTES_KEPT {
            input = Vec::new();
        }
        connection.input = input;
        conns.bound_input(conn);
    } else {
        conns.router.counters.input_held_bytes -= input.len() as u64;
    }
}

/// Parses commands and dispatches each. Answers how many bytes are done with.
fn parse(server: &mut impl Server, conn: ConnId, bytes: &[u8]) -> usize {
    let mut arena = server.connections().intake.arena.take().unwrap_or_default();
    let consumed = parse_with(server, conn, bytes, &mut arena);
    // Each of its slots would keep the room of its longest request, up to 8 MiB.
    server.connections().intake.arena = (bytes.len() <= ARENA_INPUT_BYTES_MAX).then_some(arena);
    consumed
}

fn parse_with(server: &mut impl Server, conn: ConnId, bytes: &[u8], arena: &mut Arena) -> usize {
    let mut at = 0;
    loop {
        if server.connections().intake.portion.wants_look() {
            server.execute_reads();
        }
        let conns = server.connections();
        let (crowded, awaited_bytes) = (conns.router.is_crowded(), conns.router.awaited_bytes());
        let Some(connection) = conns.router.conns.get_mut(conn) else { return bytes.len() };
        if connection.phase != Phase::Open {
            return bytes.len();
        }
        if at == bytes.len() {
            connection.input_need = 0;
            return at;
        }
        if !connection.may_parse(crowded) {
            return conns.stall(conn, at, WaitReason::Capacity);
        }
        let is_full = if connection.asks_for_long() {
            // A new request does not overtake the connections that are waiting.
            (!conns.intake.resuming && !conns.intake.long_line.is_empty())
                || conns.intake.portion.is_full_of_long(conns.router.made, awaited_bytes)
        } else {
            conns.intake.portion.is_full(conns.router.made)
        };
        if is_full {
            conns.queue(conn);
            return conns.stall(conn, at, WaitReason::Capacity);
        }
        match server.run_window(conn, bytes, at, arena) {
            Progress::Next(end) => {
                debug_assert!(end > at, "a window starts a command, or waits");
                at = end;
            }
            Progress::Wait(at, reason) => return server.connections().stall(conn, at, reason),
            Progress::Incomplete { at, need } => {
                if let Some(connection) = server.connections().router.conns.get_mut(conn) {
                    connection.input_need = need;
                }
                return at;
            }
            Progress::Broken(error) => {
                let conns = server.connections();
                conns.refuse_input(conn, |encoder| encoder.protocol_error(error));
                if error.is_size_limit() {
                    conns.discard_input(conn);
                }
                return bytes.len();
            }
        }
    }
}

/// Goes on with connections that had to wait.
pub fn resume_backlog(server: &mut impl Server) {
    let conns = server.connections();
    let relieved = !conns.router.is_crowded() && std::mem::take(&mut conns.intake.was_crowded);
    if relieved || conns.intake.backlog.len() > 2 * conns.router.conns.len() + BACKLOG_SLACK {
        conns.look_at_backlog();
    }
    if conns.intake.stuck_at.take_if(|at| *at <= conns.now.mono).is_some() {
        conns.release_long_line();
    }
    // What is left awaited is owed by others: what has just come takes nothing from those who wait.
    server.execute_reads();
    server.connections().begin_portion();
    for _ in 0..server.connections().intake.line.len() {
        let conns = server.connections();
        if conns.intake.portion.is_full(conns.router.made) {
            break;
        }
        let next = conns.intake.line.pop_front();
        next.into_iter().for_each(|conn| resume(server, conn));
    }
    server.connections().intake.portion.go_on_with_long();
    for _ in 0..server.connections().intake.long_line.len() {
        let conns = server.connections();
        if conns.intake.portion.is_full_of_long(conns.router.made, conns.router.awaited_bytes()) {
            break;
        }
        let Some(conn) = conns.intake.long_line.pop_front() else { break };
        conns.intake.stuck_at =
            conns.intake.long_line.front().map(|_| conns.now.mono.plus_millis(LONG_LINE_WAIT_MS));
        resume(server, conn);
        let conns = server.connections();
        if conns.intake.released > 0 {
            conns.intake.released -= 1;
            conns.router.forget_awaited(conn);
        }
    }
}

fn resume(server: &mut impl Server, conn: ConnId) {
    let conns = server.connections();
    let crowded = conns.router.is_crowded();
    conns.intake.was_crowded |= crowded;
    let Some(connection) = conns.router.conns.get_mut(conn) else { return };
    connection.queued = false;
    if connection.phase != Phase::Open || !connection.may_go_on(crowded) {
        return;
    }
    if connection.waits.take() == Some(WaitReason::EarlierReplies) {
        connection.window_bytes = connection.input_bytes();
    } else if connection.window_bytes > conns.intake.window_bytes_max && conns.end_window(conn) {
        return;
    }
    conns.router.list(conn);
    conns.intake.resuming = true;
    take_in_held(server, conn);
    server.connections().intake.resuming = false;
}

impl Connections {
    /// Leaves the rest of a connection's input for a later turn.
    pub(super) fn stall(&mut self, conn: ConnId, consumed: usize, reason: WaitReason) -> usize {
        if let Some(connection) = self.router.conns.get_mut(conn) {
            connection.input_need = 0;
            if matches!(connection.waits, None | Some(WaitReason::Capacity)) {
                connection.waits = Some(reason);
                self.router.counters.clients_blocked += u64::from(connection.is_blocked());
            }
            if !std::mem::replace(&mut connection.in_backlog, true) {
                self.intake.backlog.push(conn);
            }
        }
        self.router.list(conn);
        consumed
    }

    /// What the parser accepts from a connection.
    #[inline]
    pub fn limits(&self, connection: &Connection) -> Limits {
        let authenticated = connection.session.client.identity.is_authenticated();
        Limits { authenticated, bulk_bytes_max: self.intake.value_bytes_max }
    }

    /// Makes a request the current one. It has the bytes `span` of an input of `input_bytes`.
    #[inline]
    pub fn begin_request(&mut self, conn: ConnId, span: Range<usize>, input_bytes: usize) {
        (self.intake.request_bytes, self.intake.later_bytes) = (span.len(), input_bytes - span.end);
        if let Some(connection) = self.router.conns.get_mut(conn) {
            self.intake.portion.take(connection);
            connection.arrivals.reach(span.end);
        }
    }

    /// The length of the current request as it came.
    pub const fn request_bytes(&self) -> usize {
        self.intake.request_bytes
    }

    /// The length of the input after it.
    pub const fn later_bytes(&self) -> usize {
        self.intake.later_bytes
    }

    /// Whether the current command has arrived outside a pipeline.
    pub fn is_lone_command(&self, conn: ConnId) -> bool {
        self.intake.later_bytes == 0 && !self.is_owed(conn)
    }

    pub fn begin_portion(&mut self) {
        self.intake.portion.begin();
        self.router.made = Made::default();
    }

    /// Lets a connection that had to wait go on when those before it have.
    pub fn queue(&mut self, conn: ConnId) {
        if let Some(connection) = self.router.conns.get_mut(conn)
            && !std::mem::replace(&mut connection.queued, true)
        {
            if connection.asks_for_long() {
                self.intake.long_line.push_back(conn);
                self.intake.stuck_at.get_or_insert(self.now.mono.plus_millis(LONG_LINE_WAIT_MS));
            } else {
                self.intake.line.push_back(conn);
            }
        }
    }

    /// Stops waiting for the long replies so far, because their group may be unavailable. It admits the whole
    /// line, because the reads whose replies do not fit are repeated.
    #[cold]
    fn release_long_line(&mut self) {
        self.router.forget_all_awaited();
        self.intake.released = self.intake.long_line.len();
    }

    /// Lets everybody in the backlog go on, and forgets who left it.
    fn look_at_backlog(&mut self) {
        let mut backlog = std::mem::take(&mut self.intake.backlog);
        backlog.retain(|&conn| {
            let Some(connection) = self.router.conns.get_mut(conn) else { return false };
            connection.in_backlog = connection.is_stalled() && connection.phase == Phase::Open;
            connection.in_backlog
        });
        backlog.iter().for_each(|&conn| self.queue(conn));
        self.intake.backlog = backlog;
    }

    /// Whether a waiting connection can continue now. One that waits for other cores continues after their replies.
    pub fn has_next(&self) -> bool {
        !self.intake.line.is_empty()
            || (!self.intake.long_line.is_empty() && self.router.awaited_bytes() < LONG_REPLY_BYTES_MAX)
    }
}
