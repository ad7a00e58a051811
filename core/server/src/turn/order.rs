//! Makes the pipelined commands of a connection take effect in the order sent.
//!
//! A command waits until all earlier ones are answered, unless they belong to its [`Run`]. In a long pipeline,
//! that would cost a sync per command. So the rest of it runs as jobs of the coordinator, which keeps their
//! order and commits hundreds at once.
//!
//! After a command has failed, the later writes, scripts and messages of its pipeline are refused. The
//! coordinator does the same for the jobs that it has queued.

use std::rc::Rc;
use std::sync::LazyLock;

use pinion_cluster::coordinator::{self, Job, Program};
use pinion_command::transaction::{ReplyPlan, Transaction};
use pinion_command::{
    Action, COUNT, CommandError, CommandId, KeyedKind, Local, PubSubAsk, ReadMode, Restore, ScriptAsk, Span,
    TABLE, TransactionAsk, lookup,
};
use pinion_io::planted;
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_state::operation::keyspace::{Query, RestoreString, Write};
use pinion_state::operation::{Encode, OperationBuf};
use pinion_state::part::Part;
use pinion_state::transaction::{Footprint, Link, Session};
use pinion_state::{Command, Read};

use super::Core;
use super::retry::{Access, access_of};
use crate::connection::Flow;
use crate::connection::conn::order::{EARLIER_COMMAND_FAILED, Failed, Run, may_write};
use crate::connection::conn::{Connection, Way};

/// A pipeline returns to the plain path after this many commands that need no order. A bulk load that follows
/// another write thus keeps its rate.
const BATCH_CREDIT: u8 = 64;
/// A pipeline is long if this many commands, or this many further bytes, are waiting.
const LONG_COMMANDS: usize = 8;
const LONG_BYTES: usize = 4 << 10;
/// A command that may write more takes the plain path, whose write limit is higher than that of a job.
const BATCHED_BYTES_MAX: usize = 8 << 20;
/// For that estimate: the bytes of a row besides its key, and the growth of a payload that is restored.
const ROW_BYTES: usize = 256;
const PAYLOAD_GROWTH: usize = 256;
/// About the bytes that RESP adds to an argument.
const FRAMING_BYTES: usize = 8;

/// The job of a PUBLISH. It only holds the place of the message among the other jobs.
struct Placeholder;

impl Program for Placeholder {
    fn run<'a>(&'a self, _: &'a mut Session, _: &'a Link) -> coordinator::Run<'a> {
        let mut no_replies = Vec::new();
        Part::Array(0).put(&mut no_replies);
        Box::pin(std::future::ready(Ok(no_replies)))
    }
}

/// Whether the work of a write on a collection can far exceed the size of its request. Such writes are never
/// relaxed, because other clients would wait in the log for all of them. The coordinator lets clients take turns.
#[inline]
fn is_costly(command: CommandId) -> bool {
    static BY_COMMAND: LazyLock<[bool; COUNT]> = LazyLock::new(|| {
        let cheap = ["rpoplpush", "lmove", "geoadd", "restore", "restore-asking"];
        TABLE.each_ref().map(|it| it.has_flag("write") && !it.has_flag("fast") && !cheap.contains(&it.name))
    });
    BY_COMMAND[command.index()]
}

/// Whether a command concerns only its own connection, so that it need not wait for earlier ones.
#[inline]
pub(super) const fn is_private(action: &Action<'_>) -> bool {
    match action {
        Action::Local(local) => !matches!(local, Local::ConfigSet | Local::Shutdown),
        Action::Transaction(ask) => !matches!(ask, TransactionAsk::Exec | TransactionAsk::Watch),
        Action::Reads(_) => true,
        _ => false,
    }
}

/// Whether a command may write far more than its arguments.
fn copies(command: CommandId) -> bool {
    let name = command.spec().name;
    let others = ["copy", "rename", "renamenx", "move", "sort", "bitop", "georadius", "georadiusbymember"];
    name.ends_with("store") || others.contains(&name)
}

/// Whether [`Core::batch`] takes an action.
const fn may_batch(action: &Action<'_>) -> bool {
    use Action::{BitField, Keyed, Operation, PubSub, Read, Restore, Write};
    matches!(
        action,
        Write(_)
            | Read(_)
            | Keyed(_)
            | BitField(_)
            | Restore(_)
            | Operation(_)
            | PubSub(PubSubAsk::Publish(_))
    )
}

/// `None` for a RESTORE whose payload is invalid.
fn operation_of(action: &Action<'_>) -> Option<OperationBuf> {
    match action {
        Action::Write(command) => Some(Write { command: *command }.encode()),
        Action::Read(read) => Some(Query { read: *read }.encode()),
        Action::BitField(field) => {
            let (key, fields) = (field.key, &field.packed());
            operation_of(&if field.writes {
                Action::Write(Command::BitField { key, fields })
            } else {
                Action::Read(Read::BitField { key, fields })
            })
        }
        Action::Keyed(keyed) => Some(keyed.operation()),
        Action::Restore(restore @ Restore { key, when, expire, .. }) => {
            let (key, value, when, expire) = (*key, &restore.value().ok()?, *when, *expire);
            Some(RestoreString { command: Command::Set { key, value, when, expire, get: false } }.encode())
        }
        Action::Operation(operation) => Some(operation.clone()),
        _ => None,
    }
}

fn request_bytes(request: &Request<'_>) -> usize {
    request.args(0).map(|argument| argument.len() + FRAMING_BYTES).sum()
}

/// Estimates what a request writes, as far as its arguments show that. Each row of a collection repeats its key.
fn written_bytes(command: CommandId, request: &Request<'_>) -> usize {
    let count = || str::from_utf8(request.get(request.len() - 1)?).ok()?.parse::<u32>().ok();
    let rows = match command.spec().name {
        "bitop" => return usize::MAX,
        "restore" => return request_bytes(request) * PAYLOAD_GROWTH,
        name if request.len() > 2 && name.contains("pop") => count().unwrap_or(1) as usize,
        _ => request.len(),
    };
    request_bytes(request) + rows * (request.get(1).map_or(0, <[u8]>::len) + ROW_BYTES)
}

impl Core {
    /// The run of a command that is not [private](is_private).
    #[inline(always)]
    fn run_of(&self, connection: &Connection, command: CommandId, action: &Action<'_>) -> Run {
        let is_plain = match action {
            Action::Write(_) | Action::Read(_) | Action::BitField(_) | Action::Restore(_) => true,
            Action::Operation(_) => !is_costly(command),
            Action::Keyed(keyed) => keyed.kind.has_independent_keys() || keyed.kind == KeyedKind::MSet,
            Action::PubSub(PubSubAsk::Publish(_)) => return Run::Messages,
            Action::Records(_) => return Run::Gateway,
            _ if access_of(action) == Access::Nothing => return Run::Admin,
            _ => false,
        };
        if !is_plain {
            Run::Alone
        } else if self.reads_from_replicas(connection, action) {
            Run::ReplicaReads
        } else if connection.order.is_strict.unwrap_or(self.live.is_order_strict) {
            Run::Alone
        } else {
            Run::Relaxed(connection.session.last)
        }
    }

    #[inline]
    fn reads_from_replicas(&self, connection: &Connection, action: &Action<'_>) -> bool {
        self.cluster.peering.is_some()
            && connection.session.client.reads.unwrap_or(self.live.reads) != ReadMode::Leader
            && access_of(action) == Access::Reads
    }

    /// Delays, refuses or batches the command that is beginning. Returns `None` if it may take its usual path.
    #[inline(always)]
    pub(super) fn keep_order(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Option<Flow> {
        let connection = self.connections.router.conns.get(conn).filter(|_| !is_private(action))?;
        let (run, order) = (self.run_of(connection, command, action), &connection.order);
        let mut flow = None;
        if order.is_active() || !(connection.ring.is_empty() || order.continues(run)) {
            flow = self.join_pipeline(conn, command, run, action, request);
        } else if order.run == run {
            return None;
        }
        if flow.is_none() {
            self.connections.router.conns.get_mut(conn)?.order.run = run;
        }
        flow
    }

    #[inline(never)]
    fn join_pipeline(
        &mut self,
        conn: ConnId,
        command: CommandId,
        run: Run,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Option<Flow> {
        let is_exec = matches!(action, Action::Transaction(TransactionAsk::Exec));
        if self.refuse_after_failure(conn, run, action, request) {
            return Some(Flow::Next);
        }
        let (held_bytes, has_room) = (self.connections.parsed_bytes(), self.has_room_for_pipelines());
        let connection = self.connections.router.conns.get_mut(conn)?;
        let (order, is_owed) = (&mut connection.order, !connection.ring.is_empty());
        if std::mem::take(&mut order.has_waited) {
            let bytes = request_bytes(request);
            let is_long = held_bytes > (LONG_COMMANDS * bytes).min(bytes + LONG_BYTES);
            order.batch_credit = if is_long { BATCH_CREDIT } else { 0 };
        }
        if order.batch_credit > 0 && (!has_room || written_bytes(command, request) > BATCHED_BYTES_MAX) {
            order.batch_credit = 0;
            if is_owed {
                order.has_waited = !has_room;
                return Some(Flow::Wait);
            }
        }
        let is_block_job =
            is_exec && self.connections.transaction(conn).is_some_and(|it| self.is_batched_block(conn, it));
        if is_block_job || self.joins_batch(conn, action) {
            if self.must_delay_job(conn) {
                return Some(Flow::Wait);
            }
            let is_copy = self.is_copy(action);
            let order = &mut self.connections.router.conns.get_mut(conn)?.order;
            order.batch_credit =
                if order.continues(run) && !is_copy { order.batch_credit - 1 } else { BATCH_CREDIT };
            order.run = run;
            return if is_exec { None } else { self.batch(conn, command, action, request) };
        }
        let connection = self.connections.router.conns.get_mut(conn)?;
        // A command that has passed a fence follows jobs as a job.
        let may_begin = !is_owed || connection.fence.is_some() || connection.order.continues(run);
        if may_begin || planted::is("order-ignored") {
            return None;
        }
        connection.order.has_waited = true;
        Some(Flow::Wait)
    }

    /// Refuses a write, script or message that follows a failed command. Returns whether it did.
    fn refuse_after_failure(
        &mut self,
        conn: ConnId,
        run: Run,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> bool {
        let connection = self.connections.router.conns.get_mut(conn);
        let Some(connection) = connection.filter(|it| it.order.failed != Failed::None) else { return false };
        let label = connection.session.last;
        let is_refused = connection.order.follow_failure(run, request_bytes(request))
            && match action {
                // An EXEC without a valid block fails by itself.
                Action::Transaction(TransactionAsk::Exec) => {
                    self.connections.transaction(conn).is_some_and(|it| it.is_open() && !it.is_aborted())
                }
                Action::Script(ScriptAsk::Run { .. }) => true,
                _ => run == Run::Messages || may_write(label),
            };
        if is_refused {
            if matches!(action, Action::Transaction(_)) {
                self.connections.take_transaction(conn);
            }
            self.connections.refuse(conn, &CommandError::Text(EARLIER_COMMAND_FAILED));
        }
        is_refused
    }

    /// Whether the pipeline of a connection runs as jobs.
    pub(super) fn is_batching(&self, conn: ConnId) -> bool {
        let order = self.connections.router.conns.get(conn).map(|it| &it.order);
        order.is_some_and(|it| it.batch_credit > 0) && !self.account.out_of_space
    }

    /// Whether a command becomes one of those jobs. A job reads at the leaders, so replica reads stay out.
    pub(super) fn joins_batch(&self, conn: ConnId, action: &Action<'_>) -> bool {
        may_batch(action)
            && self.is_batching(conn)
            && !self.connections.router.conns.get(conn).is_some_and(|it| self.reads_from_replicas(it, action))
    }

    /// Whether a block of one group joins those jobs. One that publishes may have no keys, and would overtake them.
    /// One that copies elements or writes much stays out too, because a job has a lower write limit.
    fn is_batched_block(&self, conn: ConnId, block: &Transaction) -> bool {
        let stays_out = |command: CommandId| command.spec().name.ends_with("publish") || copies(command);
        let room_after = |room: usize, request: Request<'_>| {
            let command = lookup(request.name()).filter(|command| !stays_out(*command))?;
            room.checked_sub(written_bytes(command, &request))
        };
        self.is_batching(conn)
            && !self.needs_coordinator(block)
            && block.requests().try_fold(BATCHED_BYTES_MAX, room_after).is_some()
    }

    pub(super) fn runs_as_job(&self, conn: ConnId, block: &Transaction) -> bool {
        self.needs_coordinator(block) || self.is_batched_block(conn, block)
    }

    /// Runs a command as a job. Returns `None` if it must take its usual path, which it may do now.
    fn batch(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Option<Flow> {
        match *action {
            Action::PubSub(ask) => self.batch_message(conn, command, ask, request),
            Action::Operation(_) if !self.connections.may_start_operation(conn, command) => {
                return Some(Flow::Wait);
            }
            _ => match operation_of(action) {
                Some(operation) => self.batch_operation(conn, command, operation),
                None => return self.connections.is_owed(conn).then_some(Flow::Wait),
            },
        }
        Some(Flow::Next)
    }

    fn batch_message(&mut self, conn: ConnId, command: CommandId, ask: PubSubAsk, request: &Request<'_>) {
        if let Err(error) = self.bus().admit() {
            self.connections.refuse(conn, &error);
        } else if !self.refuse_sharded(conn, ask, request) {
            let (program, bytes) = (Rc::new(Placeholder), request_bytes(request));
            let job = Job { program, declared: Footprint::default(), is_shared: false, bytes };
            self.submit_block(conn, command, job, ReplyPlan::of_deferred(ask, request));
        }
    }

    fn batch_operation(&mut self, conn: ConnId, command: CommandId, operation: OperationBuf) {
        if self.redirect_span(conn, Span::of_operation(operation.as_operation()))
            || self.refuse_job(conn, command)
        {
            return;
        }
        let job = self.job_of(conn, operation);
        let connection =
            self.connections.router.conns.get_mut(conn).expect("a command comes from a connection");
        let (place, follows_writes) = (connection.ring.next_place(), connection.awaits_writes());
        connection.replica_reads.iter_mut().for_each(|state| state.note(place, Way::Leader));
        let waiter = self.connections.take_place(conn, command);
        self.submit_job(conn, job, waiter);
        if follows_writes {
            self.coordinator.batch_last_with_writes();
        }
    }

    /// PINION ORDER [STRICT | RELAXED]
    pub(super) fn choose_order(&mut self, conn: ConnId, request: &Request<'_>) {
        let by_default = self.live.is_order_strict;
        let Some(connection) = self.connections.router.conns.get_mut(conn) else { return };
        let choice = &mut connection.order.is_strict;
        match (request.len(), request.get(2).map(<[u8]>::to_ascii_lowercase).as_deref()) {
            (_, None) => {
                let mode = if choice.unwrap_or(by_default) { "strict" } else { "relaxed" };
                self.connections.answer(conn, |encoder| encoder.bulk(mode.as_bytes()));
            }
            (3, Some(mode @ (b"strict" | b"relaxed"))) => {
                *choice = Some(mode == b"strict");
                self.connections.answer(conn, |encoder| encoder.ok());
            }
            _ => {
                self.connections.refuse(conn, &CommandError::Text("ERR PINION ORDER takes STRICT or RELAXED"))
            }
        }
    }
}
