//! Chooses how a command runs, so that the commands of a connection take effect in the order sent.
//!
//! | way | when |
//! |---|---|
//! | a [direct read](super::direct) or a write in a [round](super::rounds) | this core has its group, and all outstanding commands are of these kinds |
//! | the usual path through the exchange | nothing is outstanding, or only commands of its [`Run`] |
//! | a job of the coordinator | a long pipeline has had to wait, and this window of it follows |
//! | it waits for the earlier replies | otherwise |
//!
//! Waiting costs a sync per command. The coordinator keeps the order of its jobs, and commits hundreds at once.
//!
//! After a command has failed, the later writes, scripts and messages of its pipeline are refused. The
//! coordinator does the same for the jobs that it has queued.

use std::rc::Rc;

use pinion_cluster::coordinator::{self, Job, Program};
use pinion_command::transaction::{ReplyPlan, Transaction};
use pinion_command::{
    Action, Class, CommandError, CommandId, KeyedKind, Local, PubSubAsk, ReadMode, Restore, ScriptAsk, Span,
    TransactionAsk, lookup,
};
use pinion_io::planted;
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_shard::Admission;
use pinion_state::operation::keyspace::{Query, RestoreString, Write};
use pinion_state::operation::{Encode, OperationBuf};
use pinion_state::part::Part;
use pinion_state::transaction::{Footprint, Link, Session};
use pinion_state::{Command, Read};

use super::Core;
use super::retry::{Access, access_of};
use crate::connection::Flow;
use crate::connection::conn::order::{EARLIER_COMMAND_FAILED, Failed, Run, may_write};
use crate::connection::conn::takes::is_take;
use crate::connection::conn::{self, Connection};

/// A pipeline is long if this many commands, or this many further bytes, are waiting.
const LONG_COMMANDS: usize = 8;
const LONG_BYTES: usize = 4 << 10;
/// A command that may write more takes the plain path, whose write limit is higher than that of a job.
pub(super) const BATCHED_BYTES_MAX: usize = 8 << 20;
/// For that estimate: the bytes of a row besides its key, and the growth of a payload that is restored.
const ROW_BYTES: usize = 256;
const PAYLOAD_GROWTH: usize = 256;
/// About the bytes that RESP adds to an argument.
const FRAMING_BYTES: usize = 8;

/// How a command runs.
pub(super) enum Way {
    /// It joins the round, with the group at this place in the routes.
    Round(u32),
    Usual,
    Job,
    Wait,
    /// It was a direct read, or it was refused.
    Answered,
}

/// The job of a PUBLISH. It only holds the place of the message among the other jobs.
struct Placeholder;

impl Program for Placeholder {
    fn run<'a>(&'a self, _: &'a mut Session, _: &'a Link) -> coordinator::Run<'a> {
        let mut no_replies = Vec::new();
        Part::Array(0).put(&mut no_replies);
        Box::pin(std::future::ready(Ok(no_replies)))
    }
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
pub(super) fn written_bytes(command: CommandId, request: &Request<'_>) -> usize {
    let count = || str::from_utf8(request.get(request.len() - 1)?).ok()?.parse::<u32>().ok();
    let rows = match command.spec().name {
        "bitop" => return usize::MAX,
        "restore" => return request_bytes(request) * PAYLOAD_GROWTH,
        _ if request.len() > 2 && command.has(Class::POPS) => count().unwrap_or(1) as usize,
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
            // Other clients would wait in the log for all costly writes. The coordinator lets clients take turns.
            Action::Operation(_) => command.has(Class::CHEAP) || !command.has(Class::WRITES),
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

    /// Chooses the way of the command that is beginning.
    #[inline(always)]
    pub(super) fn choose_way(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Way {
        if is_private(action) {
            return Way::Usual;
        }
        if is_take(command, action) && !self.connections.router.may_take(conn) {
            return Way::Wait;
        }
        if matches!(action, Action::Keyed(keyed) if self.read_keys_directly(conn, keyed).is_some()) {
            return Way::Answered;
        }
        let Some(mut connection) = self.connections.router.conns.get(conn) else { return Way::Answered };
        if connection.order.is_active() {
            if let Some(way) = self.follow_pipeline(conn, command, action, request) {
                return way;
            }
            connection = self.connections.router.conns.get(conn).expect("it was just found");
        }
        let mut is_throttled = false;
        if self.keeps_local_order(connection) && connection.may_join_round() {
            match self.admit_to_round(action, request) {
                Ok(place) => return Way::Round(place),
                Err(admission) => is_throttled = admission == Admission::Throttled,
            }
        }
        self.begin_run(conn, command, action, is_throttled)
    }

    /// Lets a command take its usual path, if it may overlap with the outstanding ones.
    fn begin_run(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        is_throttled: bool,
    ) -> Way {
        let Some(connection) = self.connections.router.conns.get(conn) else { return Way::Answered };
        let run = match self.run_of(connection, command, action) {
            Run::Alone if is_throttled => Run::Throttled,
            run => run,
        };
        if run == Run::Admin {
            // It may change the groups that have admitted the round.
            self.exchange().append_round();
        }
        let Some(connection) = self.connections.router.conns.get_mut(conn) else { return Way::Answered };
        let order = &mut connection.order;
        // A command that has passed a fence follows jobs as a job.
        let may_begin = connection.ring.is_empty() || connection.fence.is_some() || order.continues(run);
        if may_begin || planted::is("order-ignored") {
            order.run = run;
            return Way::Usual;
        }
        order.has_waited = !(is_throttled || order.run == Run::Throttled);
        Way::Wait
    }

    /// Refuses a command after a failure, or makes it a job of a long pipeline.
    #[inline(never)]
    fn follow_pipeline(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Option<Way> {
        let run = self.run_of(self.connections.router.conns.get(conn)?, command, action);
        if self.refuse_after_failure(conn, run, action, request) {
            return Some(Way::Answered);
        }
        let (bytes, later_bytes) = (self.connections.request_bytes(), self.connections.later_bytes());
        let has_room = self.has_room_for_pipelines();
        let connection = self.connections.router.conns.get_mut(conn)?;
        let (order, is_owed) = (&mut connection.order, !connection.ring.is_empty());
        if std::mem::take(&mut order.has_waited) {
            order.is_batching = later_bytes > ((LONG_COMMANDS - 1) * bytes).min(LONG_BYTES);
        } else if !is_owed {
            // The window of jobs has ended, and the next one may need none.
            order.is_batching = false;
        }
        if order.is_batching && (!has_room || written_bytes(command, request) > BATCHED_BYTES_MAX) {
            order.is_batching = false;
            if is_owed {
                order.has_waited = !has_room;
                return Some(Way::Wait);
            }
        }
        let is_exec = matches!(action, Action::Transaction(TransactionAsk::Exec));
        let is_block_job =
            is_exec && self.connections.transaction(conn).is_some_and(|it| self.is_batched_block(conn, it));
        if !(is_block_job || self.joins_batch(conn, action)) {
            return None;
        }
        if self.must_delay_job(conn) {
            return Some(Way::Wait);
        }
        self.connections.router.conns.get_mut(conn)?.order.run = run;
        Some(if is_exec { Way::Usual } else { Way::Job })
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
        order.is_some_and(|it| it.is_batching) && !self.account.out_of_space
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
        let stays_out =
            |command: CommandId| command.spec().name.ends_with("publish") || command.has(Class::COPIES);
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

    /// Runs a command as a job.
    #[inline(never)]
    pub(super) fn batch(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: Action<'_>,
        request: Request<'_>,
    ) -> Flow {
        match action {
            Action::PubSub(ask) => self.batch_message(conn, command, ask, &request),
            Action::Operation(_) if !self.connections.may_start_operation(conn, command) => {
                return Flow::Wait;
            }
            _ => match operation_of(&action) {
                Some(operation) => self.batch_operation(conn, command, operation),
                None if self.connections.is_owed(conn) => return Flow::Wait,
                None => return self.act(conn, command, action, request),
            },
        }
        Flow::Next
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
        connection.replica_reads.iter_mut().for_each(|state| state.note(place, conn::Way::Leader));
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
