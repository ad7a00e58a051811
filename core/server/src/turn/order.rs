//! Chooses how a command runs, and whether it must wait, so that the commands of a connection take effect in the order sent.
//!
//! | way | when |
//! |---|---|
//! | a [direct read](super::direct) or a command in a [round](super::rounds) | this core has its group, and all outstanding commands are of these kinds |
//! | a [window, or validated reads](super::spread) | it is part of a pipeline, and nothing else is outstanding |
//! | [shares](super::division) of such a window | it is an MSET, a DEL or a simple MULTI block |
//! | through the exchange, or a handler of its own | nothing is outstanding, or only commands of its [`Run`] |
//! | a job of the coordinator | no single group can run it; or a long pipeline has had to wait, and this window of it follows |
//! | it waits for the earlier replies | otherwise |
//!
//! Waiting costs a sync per command. The coordinator keeps the order of its jobs, and commits hundreds at once.
//!
//! After a command has failed, the later writes, scripts and messages of its pipeline are refused. After a timeout,
//! its reads are refused too, because each might take another timeout. The coordinator does the same for the jobs
//! that it has queued.

use pinion_cluster::routing::route::Route;
use pinion_command::transaction::Transaction;
use pinion_command::{
    Action, Class, ClientAsk, CommandError, CommandId, KeyedKind, Label, Local, PubSubAsk, ReadMode,
    ReadsAsk, ScriptAsk, Span, TransactionAsk, lookup,
};
use pinion_io::planted;
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_shard::Admission;

use super::Core;
use super::bounds::is_bounded;
use super::dispatch::Resolved;
use super::retry::{Access, access_of};
use super::rounds::Seat;
use super::transaction::is_queued;
use crate::connection::conn::WaitReason::{self, EarlierReplies};
use crate::connection::conn::order::{Failed, Run, may_write};
use crate::connection::conn::takes::is_take;
use crate::connection::conn::{self, Connection, Fence};

/// A pipeline is long if this many commands, or this many further bytes, are waiting.
const LONG_COMMANDS: usize = 8;
const LONG_BYTES: usize = 4 << 10;
/// A command that may write more takes the plain path, whose write limit is higher than that of a job.
pub(super) const BATCHED_BYTES_MAX: usize = 8 << 20;
/// For that estimate: the bytes of a row besides its key. A payload counts as one row per byte.
const ROW_BYTES: usize = 256;
/// About the bytes that RESP adds to an argument.
const FRAMING_BYTES: usize = 8;

/// How a command runs.
pub(super) enum Way {
    /// It joins the round.
    Round(Seat),
    /// Its MULTI block does.
    RoundOfBlock(Seat),
    /// It joins the round as one write per key.
    RoundOfKeys,
    /// It joins the window of its connection.
    Window(Span),
    /// Its shares join that window.
    Shares,
    /// It is a validated read.
    Validated(Span),
    /// It goes to the leader of a group.
    Leader(Route, Span),
    /// It is a read in a replica read mode.
    Replica(Route, conn::Way),
    /// It becomes a job. The flag says whether only the length of its pipeline asks for that.
    Job(Span, bool),
    /// It has a handler of its own.
    Handler,
    /// MULTI queues it.
    Queued,
    /// It is refused, because an earlier command of its pipeline has failed.
    AfterFailure,
    /// It is refused before it begins.
    Rejected(Box<CommandError<'static>>),
}

/// How a command runs, or why it must wait.
pub(super) type Choice<T = Way> = Result<T, WaitReason>;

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

/// Whether a command waits for all earlier replies, even those of its own run.
const fn needs_all_replies(action: &Action<'_>) -> bool {
    match action {
        // They change how replies look. The token must cover every earlier command.
        Action::Local(Local::Hello | Local::Reset) | Action::Reads(ReadsAsk::Token) => true,
        // What they push must not overtake a reply.
        Action::Clients(ClientAsk::Monitor) => true,
        Action::PubSub(ask) => !ask.is_query(),
        _ => false,
    }
}

/// Whether a long pipeline may run a command as a job.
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

pub(super) fn request_bytes(request: &Request<'_>) -> usize {
    request.args(0).map(|argument| argument.len() + FRAMING_BYTES).sum()
}

/// Estimates what a request writes, as far as its arguments show that. Each row of a collection repeats its key.
pub(super) fn written_bytes(command: CommandId, request: &Request<'_>) -> usize {
    let count = || str::from_utf8(request.get(request.len() - 1)?).ok()?.parse::<u32>().ok();
    let key_bytes = request.get(1).map_or(0, <[u8]>::len);
    let rows = match request.len() {
        _ if command.has(Class::OUTGROWS_JOBS) => return usize::MAX,
        _ if command.has(Class::UNPACKS) => request_bytes(request),
        3.. if command.has(Class::POPS) => count().unwrap_or(1) as usize,
        arguments => arguments,
    };
    request_bytes(request) + rows * (key_bytes + ROW_BYTES)
}

impl Core {
    /// Chooses the way of the next command of a connection. Nothing else lets a command wait for its order.
    #[inline(always)]
    pub(super) fn choose_way(
        &mut self,
        conn: ConnId,
        request: &Request<'_>,
        resolved: &Resolved<'_>,
    ) -> Choice {
        let mut connection = self.connection(conn);
        if connection.fence.is_some() {
            self.pass_fence(conn, request, resolved)?;
            connection = self.connection(conn);
        }
        let transaction = connection.transaction.as_deref();
        if transaction.is_some_and(Transaction::awaits_watch) {
            return Err(EarlierReplies);
        }
        let &Ok((command, ref action)) = resolved else { return Ok(Way::Handler) };
        let is_queued = transaction.is_some_and(Transaction::is_open) && is_queued(action);
        let is_restricted = self.user_lease.is_missing
            || self.connections.may_hold_back()
            || self.connections.has_listeners();
        if is_restricted && let Some(error) = self.restrict(conn, command, action, request)? {
            return Ok(Way::Rejected(Box::new(error)));
        }
        if is_queued {
            return Ok(Way::Queued);
        }
        if is_private(action) {
            let must_wait = needs_all_replies(action) && self.connections.is_owed(conn);
            return if must_wait { Err(EarlierReplies) } else { Ok(Way::Handler) };
        }
        if is_take(command, action)
            && !self.connections.transaction(conn).is_some_and(Transaction::is_divisible)
            && !self.connections.router.may_take(conn)
        {
            return Err(EarlierReplies);
        }
        if self.connection(conn).order.is_active() && self.follow_pipeline(conn, command, action, request)? {
            return Ok(Way::AfterFailure);
        }
        let (connection, mut is_throttled) = (self.connection(conn), false);
        if self.keeps_local_order(connection)
            && connection.may_join_round()
            && (connection.order.spread_writes == 0 || self.connections.is_lone_command(conn))
            && !self.joins_batch(conn, action)
            && (self.is_strict(connection)
                || is_bounded(command, action, request, self.connections.request_bytes()))
        {
            match self.admit_to_round(conn, command, (action, request))? {
                Ok(way) => return Ok(way),
                Err(admission) => is_throttled = admission == Admission::Throttled,
            }
        }
        self.choose_run(conn, command, (action, request), is_throttled)
    }

    #[inline]
    pub(super) fn connection(&self, conn: ConnId) -> &Connection {
        self.connections.router.conns.get(conn).expect("a command comes from a connection")
    }

    #[inline]
    pub(super) fn connection_mut(&mut self, conn: ConnId) -> &mut Connection {
        self.connections.router.conns.get_mut(conn).expect("a command comes from a connection")
    }

    /// Fails unless the fence of a connection is lifted, or lets this command follow the outstanding jobs.
    #[cold]
    fn pass_fence(&mut self, conn: ConnId, request: &Request<'_>, resolved: &Resolved<'_>) -> Choice<()> {
        if self.connection_mut(conn).pass_fence() {
            return Ok(());
        }
        let connection = self.connection(conn);
        let may_follow = match (&connection.fence, resolved) {
            // Without space, a script reports a refused write as its result, and the next job must see that.
            _ if self.account.out_of_space => false,
            (Some(Fence { shipped: Some((_, bytes)), .. }), Ok((_, action))) => {
                super::shipping::follows_shipped(connection, *bytes, action, request)
            }
            (Some(Fence { admits_jobs: true, .. }), Ok((_, action))) => self.follows_jobs(conn, action),
            _ => false,
        };
        if may_follow { Ok(()) } else { Err(EarlierReplies) }
    }

    /// Applies what limits commands without a lease on the users, during a pause, or beside monitors and subscribers. Returns the
    /// error of a command that is refused.
    #[inline(never)]
    fn restrict(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Choice<Option<CommandError<'static>>> {
        let mut error = None;
        if self.user_lease.is_missing {
            error = self.await_user_lease(conn, command, action, request)?;
        }
        if error.is_none() && self.connections.may_hold_back() {
            error = self.connections.hold_back(conn, command, action)?;
        }
        if error.is_none() && self.connections.has_listeners() {
            error = self.screen(conn, command, action, request);
        }
        Ok(error)
    }

    /// Chooses the way of a command outside the round, if it may overlap with the outstanding ones.
    #[inline(never)]
    fn choose_run(
        &mut self,
        conn: ConnId,
        command: CommandId,
        (action, request): (&Action<'_>, &Request<'_>),
        is_throttled: bool,
    ) -> Choice {
        if let Some(error) = self.await_retries(conn, action)? {
            return Ok(Way::Rejected(Box::new(error)));
        }
        let run = match self.run_of(self.connection(conn), command, (action, request)) {
            Run::Alone if is_throttled => Run::Throttled,
            run => run,
        };
        if run == Run::Admin {
            // It may change the groups that have admitted the round.
            self.exchange().append_round();
        }
        let span = action.span();
        let route = span
            .filter(|span| !span.needs_session)
            .and_then(|span| self.cluster.routes.owner_of(span.slots()));
        let is_stamped =
            matches!(action, Action::Records(operation) if operation.as_operation().is_stamped_read());
        let way = match (span, route) {
            _ if self.joins_batch(conn, action) => Way::Job(span.unwrap_or_default(), true),
            (None, _) => Way::Handler,
            (Some(span), Some(route)) if !is_stamped && !self.is_copy(action) => Way::Leader(route, span),
            (Some(span), _) => Way::Job(span, false),
        };
        let (run, way) = match way {
            Way::Leader(route, span) if run == Run::Alone && !planted::is("order-ignored") => {
                self.choose_spread(conn, command, (action, request), (route, span)).unwrap_or((run, way))
            }
            Way::Job(..) | Way::Handler
                if run == Run::Alone && self.may_divide(conn, command, (action, request)) =>
            {
                (Run::Window, Way::Shares)
            }
            way => (run, way),
        };
        if self.connections.is_owed(conn) && !planted::is("order-ignored") {
            self.may_overlap(conn, (action, request), run, matches!(way, Way::Job(..)))?;
        }
        self.connection_mut(conn).order.begin(run);
        match action {
            Action::Operation(_) if !self.connections.may_start_operation(conn, command) => {
                Err(EarlierReplies)
            }
            &Action::PubSub(ask @ PubSubAsk::Subscribe(space))
                if self.sharded_refusal(conn, ask, request).is_none()
                    && !self.bus().is_announced(conn, space, request) =>
            {
                Err(WaitReason::Paused)
            }
            _ if self.cluster.peering.is_some() => self.choose_replica(conn, action, way),
            _ => Ok(way),
        }
    }

    /// Fails unless a command may begin before the earlier ones are answered.
    fn may_overlap(
        &mut self,
        conn: ConnId,
        (action, request): (&Action<'_>, &Request<'_>),
        run: Run,
        is_job: bool,
    ) -> Choice<()> {
        let is_window_full = matches!(action, Action::PubSub(_)) && !is_job && self.bus().is_window_full();
        let connection = self.connection(conn);
        let may_overlap = match &connection.fence {
            Some(Fence { shipped: Some(_), .. }) => true,
            // It follows jobs as a job. The key counts of an INFO in a block must include the earlier writes.
            Some(_) => {
                let has_info = connection.transaction.as_deref().is_some_and(Transaction::has_info);
                !(self.must_delay_job(conn) || has_info && connection.awaits_writes())
            }
            None if connection.order.continues(run) => {
                !is_job
                    && !needs_all_replies(action)
                    && !is_window_full
                    && self.has_room_in_run(conn, run, action, request)
            }
            None => {
                let later_bytes = self.connections.later_bytes();
                self.connection_mut(conn).order.note_wait(run, later_bytes);
                false
            }
        };
        if may_overlap { Ok(()) } else { Err(EarlierReplies) }
    }

    /// The run of a command that is not [private](is_private).
    fn run_of(
        &self,
        connection: &Connection,
        command: CommandId,
        (action, request): (&Action<'_>, &Request<'_>),
    ) -> Run {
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
        } else if self.is_strict(connection) {
            Run::Alone
        } else if matches!(action, Action::Restore(restore) if restore.value().is_err()) {
            // It will read, to choose its error.
            Run::Alone
        } else {
            Run::Relaxed(
                Label::of(command, request),
                access_of(action) == Access::Writes || planted::is("read-forgets-own-write"),
            )
        }
    }

    #[inline]
    pub(super) fn is_strict(&self, connection: &Connection) -> bool {
        connection.order.is_strict.unwrap_or(self.live.is_order_strict)
    }

    #[inline]
    fn reads_from_replicas(&self, connection: &Connection, action: &Action<'_>) -> bool {
        self.cluster.peering.is_some()
            && connection.session.client.reads.unwrap_or(self.live.reads) != ReadMode::Leader
            && access_of(action) == Access::Reads
    }

    /// Decides whether a pipeline that has waited runs as jobs. Returns whether a command is refused after a failure.
    #[inline(never)]
    fn follow_pipeline(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Choice<bool> {
        if self.connection(conn).order.failed != Failed::None
            && self.follows_failure(conn, command, action, request)
        {
            return Ok(true);
        }
        let (bytes, later_bytes) = (self.connections.request_bytes(), self.connections.later_bytes());
        let has_room = self.has_room_for_pipelines();
        let connection = self.connection_mut(conn);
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
                return Err(EarlierReplies);
            }
        }
        Ok(false)
    }

    /// Whether a command must be refused, because an earlier one has failed.
    #[cold]
    fn follows_failure(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> bool {
        let run = self.run_of(self.connection(conn), command, (action, request));
        self.connection_mut(conn).order.follow_failure(run, request_bytes(request))
            && match action {
                // An EXEC without a valid block fails by itself.
                Action::Transaction(TransactionAsk::Exec) => {
                    self.connections.transaction(conn).is_some_and(|it| it.is_open() && !it.is_aborted())
                }
                Action::Script(ScriptAsk::Run { .. }) => true,
                _ if self.connection(conn).order.has_timed_out && access_of(action) != Access::Nothing => {
                    true
                }
                _ => run == Run::Messages || may_write(Label::of(command, request)),
            }
    }

    /// Whether the pipeline of a connection runs as jobs.
    pub(super) fn is_batching(&self, conn: ConnId) -> bool {
        let order = self.connections.router.conns.get(conn).map(|it| &it.order);
        order.is_some_and(|it| it.is_batching) && !self.account.out_of_space
    }

    /// Whether a command becomes one of those jobs. A job reads at the leaders, so replica reads stay out.
    #[inline(always)]
    pub(super) fn joins_batch(&self, conn: ConnId, action: &Action<'_>) -> bool {
        self.is_batching(conn)
            && may_batch(action)
            && !self.connections.router.conns.get(conn).is_some_and(|it| self.reads_from_replicas(it, action))
    }

    /// Whether a block of one group joins those jobs. One that publishes may have no keys, and would overtake them.
    /// One that copies elements or writes much stays out too, because a job has a lower write limit.
    fn is_batched_block(&self, conn: ConnId, block: &Transaction) -> bool {
        let stays_out = |command: CommandId| command.has(Class::PUBLISHES) || command.has(Class::COPIES);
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
