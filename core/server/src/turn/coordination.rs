//! Passes commands with keys in several groups to the coordinator, and connects it to the exchange.

use pinion_cluster::coordinator::{Finished, Job, Position, Rules};
use pinion_cluster::waiter::Waiter;
use pinion_command::transaction::Transaction;
use pinion_command::{Action, CommandError, CommandId, KeyedKind, ScriptAsk, Span, TransactionAsk, encode};
use pinion_io::Mono;
use pinion_io::task::Class;
use pinion_runtime::ConnId;
use pinion_state::operation::keyspace::Write;
use pinion_state::operation::{Encode, OperationBuf};
use pinion_state::part::reply_of;
use pinion_state::transaction::{RECORD_KEYSPACE, Request};
use pinion_state::{ALL_DATABASES, BatchBuf, Command, Keyspace, Read, Reply, ReplyError, ReplyTo};

use super::transaction::is_queued;
use super::{Core, TASK_MICROS};
use crate::connection::DueAttempt;
use crate::connection::conn::{Connection, Fence};

/// The most round trips to the groups of this core that the coordinator makes in one turn.
const ROUNDS_MAX: usize = 256;
/// The outstanding replies of a connection, beyond which it adds no job.
const PIPELINED_JOBS_MAX: usize = 512;
/// The queued bytes of a core, beyond which no pipeline adds a job. Small memory budgets lower it.
const PIPELINED_BYTES_MAX: usize = 16 << 20;

impl Core {
    pub(super) fn is_spread(&self, span: Span) -> bool {
        span.needs_session || self.cluster.routes.owner_of(span.slots()).is_none()
    }

    /// Whether an action may copy a large collection. It then runs as a job even within one group.
    #[inline]
    pub(super) fn is_copy(&self, action: &Action<'_>) -> bool {
        match action {
            Action::Keyed(keyed) => {
                matches!(keyed.kind, KeyedKind::Rename | KeyedKind::RenameNx | KeyedKind::Copy { .. })
            }
            Action::Operation(operation) => operation.as_operation().copies_elements(),
            // SWAPDB is always a job too.
            Action::BetweenDatabases(_) => true,
            _ => false,
        }
    }

    /// Lets a command of one group come back as a job if it is large. Later commands must then wait for its reply.
    #[inline]
    pub(super) fn begin_attempt(&mut self, conn: ConnId, operation: &OperationBuf) -> Option<OperationBuf> {
        // Pipelines often trim small sorted sets, and would pay a sync for each.
        if operation.as_operation().removes_range() && !self.connections.is_lone_command(conn) {
            return None;
        }
        let attempt = operation.as_operation().as_attempt()?;
        let connection = self.connections.router.conns.get_mut(conn)?;
        connection.fence = Some(Fence::default());
        // The rest of a long pipeline runs as jobs, so that it does not wait for a sync at every attempt.
        connection.order.has_waited = true;
        Some(attempt)
    }

    /// Whether an action may begin while jobs of its connection are outstanding.
    pub(super) fn follows_jobs(&self, conn: ConnId, action: &Action<'_>) -> bool {
        let transaction = self.connections.transaction(conn).filter(|transaction| transaction.is_open());
        match (action, transaction) {
            (Action::Transaction(TransactionAsk::Multi), _) => true,
            (Action::Transaction(TransactionAsk::Exec), Some(open)) => self.runs_as_job(conn, open),
            (_, Some(_)) => is_queued(action),
            (Action::Local(_), _) => super::order::is_private(action) && self.is_batching(conn),
            _ if self.joins_batch(conn, action) => true,
            _ if self.is_copy(action) => true,
            (Action::Script(ask), _) => !matches!(ask, ScriptAsk::Kill { .. }),
            (Action::Keyed(keyed), _) => self.is_spread(Span::of_keys(keyed.keys())),
            (Action::Operation(operation), _) => self.is_spread(Span::of_operation(operation.as_operation())),
            _ => false,
        }
    }

    pub(super) fn needs_coordinator(&self, transaction: &Transaction) -> bool {
        transaction.has_scripts()
            || self.is_spread(transaction.span())
            || (transaction.has_flush() && self.cluster.has_scopes())
    }

    /// Whether a job must wait for the earlier commands of its connection. Only other jobs keep their
    /// order with it by themselves.
    pub(super) fn must_delay_job(&self, conn: ConnId) -> bool {
        let connection = self.connections.router.conns.get(conn).expect("a command comes from a connection");
        let follows_jobs = connection.fence.as_ref().is_some_and(|fence| fence.admits_jobs);
        let may_follow = follows_jobs
            && connection.ring.len() < PIPELINED_JOBS_MAX
            && self.has_room_for_pipelines()
            && !self.bus.holds_messages_of(conn);
        !connection.ring.is_empty() && !may_follow
    }

    /// Pipelines get only a part of the coordinator's queue. The rest is for commands that can only run as jobs.
    pub(super) fn has_room_for_pipelines(&self) -> bool {
        self.coordinator.queued_bytes() < self.connections.window_bytes_max().min(PIPELINED_BYTES_MAX)
    }

    /// Answers the current command with an error if no job can begin. Returns whether it did.
    pub(super) fn refuse_job(&mut self, conn: ConnId, command: CommandId) -> bool {
        if self.cluster.is_cut_off() {
            self.connections.refuse(conn, &CommandError::Text("CLUSTERDOWN The cluster is down"));
        } else if self.coordinator.is_full() {
            self.connections
                .answer(conn, |encoder| encode(command, Reply::Error(ReplyError::Overloaded), encoder));
        } else {
            return false;
        }
        true
    }

    /// The job of an operation in the selected database.
    pub(super) fn job_of(&self, conn: ConnId, operation: OperationBuf) -> Job {
        Job::of_operation(
            &self.coordinator.link,
            Keyspace::of_database(self.databases(conn).selected),
            operation,
        )
    }

    /// Runs the current command as a job.
    #[inline(never)]
    pub(super) fn coordinate(&mut self, conn: ConnId, command: CommandId, job: impl FnOnce(&Self) -> Job) {
        if !self.refuse_job(conn, command) {
            let waiter = self.connections.take_place(conn, command);
            self.submit_job(conn, job(self), waiter);
        }
    }

    /// Queues a job. Until it is answered, only further jobs of its connection may begin.
    pub(super) fn submit_job(&mut self, conn: ConnId, job: Job, waiter: Waiter) {
        self.connections.portion().take_unpacked(job.bytes);
        let position = match self.connections.router.conns.get(conn) {
            Some(connection) if !connection.session.peer.is_gateway() => {
                Position::of(connection.ring.len() == 1)
            }
            _ => Position::Unordered,
        };
        let flight = self.start_job(conn, job, waiter, position);
        let router = &mut self.connections.router;
        let writes = router.flights.get(flight).writes;
        router.counters.writes += u64::from(writes.is_some());
        if writes.is_none() {
            router.counters.reads += 1;
            router.reader(conn);
        }
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        connection.fence.get_or_insert(Fence { admits_jobs: true, ..Fence::default() });
        writes.into_iter().for_each(|group| connection.wrote(group));
    }

    /// Passes a job to the coordinator, and returns its flight.
    pub(super) fn start_job(&mut self, conn: ConnId, job: Job, waiter: Waiter, position: Position) -> u32 {
        let router = &mut self.connections.router;
        // The jobs of a pipeline share a flight, so that their latencies are recorded together.
        let flight = match self.job_flight {
            Some((flight, kind)) if kind == (conn, job.is_shared) => flight,
            // Which groups it writes to shows only when it runs. A later WAIT therefore covers all.
            _ => router.flights.start((!job.is_shared).then(|| self.cluster.routes.groups()[0].group)),
        };
        self.job_flight = Some((flight, (conn, job.is_shared)));
        let index = router.flights.join(flight, waiter);
        if let Some(connection) = router.conns.get_mut(conn).filter(|_| !job.is_shared) {
            connection.lanes = u64::MAX;
        }
        self.coordinator.submit(
            job,
            conn,
            ReplyTo { core: self.settings.core, slot: flight, index },
            position,
        );
        flight
    }

    /// Starts the attempts of blocking commands over several groups.
    #[cold]
    fn start_attempts(&mut self, attempts: Vec<DueAttempt>) {
        for DueAttempt { conn, waiter, database, operation, is_cancelled } in attempts {
            let job = Job::of_attempt(
                &self.coordinator.link,
                Keyspace::of_database(database),
                operation,
                is_cancelled,
            );
            self.start_job(conn, job, waiter, Position::Unordered);
        }
    }

    /// FLUSHDB, or FLUSHALL if `is_all`.
    pub(super) fn flush(&mut self, conn: ConnId, command: CommandId, is_all: bool) {
        // Its scope is that of a primary, which a client does not expect to lose through a replica.
        if self.cluster.upstream().is_some() {
            let text = "READONLY You can't write against a read only replica.";
            self.connections.refuse(conn, &CommandError::Text(text));
            return;
        }
        let places: Vec<usize> = self.sender().scope(conn).collect();
        if places.len() < 2 {
            self.sender().flush(conn, command, places.first().copied(), is_all);
            return;
        }
        let keyspace =
            if is_all { ALL_DATABASES } else { Keyspace::of_database(self.databases(conn).selected) };
        self.coordinate(conn, command, |Self { cluster, coordinator, .. }| {
            if !cluster.has_scopes() {
                let flush = Write { command: Command::FlushAll }.encode();
                return Job::of_operation(&coordinator.link, keyspace, flush);
            }
            let groups = Vec::from_iter(places.iter().map(|&place| cluster.routes.groups()[place].group));
            Job::of_partial_flush(&coordinator.link, keyspace, &groups)
        })
    }

    #[inline]
    pub(super) fn has_coordination(&self) -> bool {
        !self.coordinator.is_idle() || self.owner.has_open_transactions()
    }

    /// When the coordinator needs its next turn.
    #[inline]
    pub(super) fn next_coordination(&self) -> Option<Mono> {
        if !self.has_coordination() {
            return None;
        }
        let has_input =
            !self.connections.router.coordinated.is_empty() || self.scripts.mailbox.has_questions();
        let replies = has_input.then_some(Mono(0));
        let recovers = self.owner.has_open_transactions() && !self.shutdown.has_begun();
        let recovery = recovers.then(|| self.coordinator.recovery.next_look());
        let next = [replies, recovery, self.coordinator.next_deadline()].into_iter().flatten().min();
        next.map(|next| next.max(self.connections.router.next_look_for_room().unwrap_or(self.clock.now.mono)))
    }

    /// Lets the coordinator go on, before the requests of this turn are sent.
    #[inline]
    pub(super) fn run_coordinator(&mut self) {
        if self.connections.router.validation.has_waiting() {
            self.read_again();
        }
        let attempts = self.connections.take_due_attempts();
        if !attempts.is_empty() {
            self.start_attempts(attempts);
        }
        if self.connections.router.has_displaced() {
            self.rerun_displaced();
        }
        if self.has_coordination() {
            self.run_rounds();
        }
    }

    /// The groups of this core answer reads at once, so a job can make many round trips in one turn.
    #[inline(never)]
    fn run_rounds(&mut self) {
        let (link, now, ticks) = (self.coordinator.link.clone(), self.clock.now, self.clock.ticks.clone());
        link.tick(pinion_state::Now { mono: now.mono, wall_ms: now.wall_ms });
        link.set_level(self.level());
        self.job_flight = None;
        if self.coordinator.recovery.next_look() <= now.mono && !self.shutdown.has_begun() {
            self.coordinator.recovery.look(&link, self.owner.open_transactions());
        }
        let rules = Rules {
            timeout_ms: self.live.request_timeout_ms,
            notifies: self.live.notifications.classes.is_on(),
        };
        let end = ticks.now() + TASK_MICROS * ticks.per_micro();
        for _ in 0..ROUNDS_MAX {
            let router = &mut self.connections.router;
            router.coordinated.drain(..).for_each(|(ticket, reply)| link.answer(ticket, reply));
            if router.may_execute() {
                let has_much_unread = |(core, conn)| {
                    core == self.settings.core
                        && router.conns.get(conn).is_some_and(Connection::has_much_unread)
                };
                self.coordinator.start_batches(rules, router.must_reads_wait(), &has_much_unread);
            }
            self.tasks.run(Class::Client, TASK_MICROS);
            let finished = self.coordinator.finish_batches(router.must_reads_wait(), &mut router.counters);
            for Finished { to, reply } in &finished {
                router.reply_to_job(
                    *to,
                    reply.as_ref().map_or_else(|&error| Reply::Error(error), |parts| reply_of(parts)),
                );
            }
            let has_run_errands = self.exchange().run_errands(&link, |ticket| Waiter::Coordinator { ticket });
            link.take_requests().into_iter().for_each(|request| self.send_request(&request));
            for (group, resolve) in link.take_resolves() {
                self.exchange().send_unawaited(group, BatchBuf::from_bytes(resolve).expect("it was a batch"));
            }
            self.exchange().execute_reads();
            let has_news =
                has_run_errands || !self.connections.router.coordinated.is_empty() || !finished.is_empty();
            if !has_news || ticks.now() >= end {
                break;
            }
        }
        self.serve_scripts();
        let (statistics, counters) = (link.take_statistics(), &mut self.connections.router.counters);
        counters.keyspace_misses += statistics.lookups[0];
        counters.keyspace_hits += statistics.lookups[1];
        counters.transaction_conflicts += statistics.conflicts;
        counters.transaction_recoveries += statistics.recoveries;
        self.observer.note_transactions(
            [statistics.lock_nanos, statistics.prepare_nanos, statistics.commit_nanos],
            &self.clock,
        );
    }

    pub(super) fn send_request(
        &mut self,
        request @ &Request { group, epoch, database, ref operation, ticket }: &Request,
    ) {
        let Self { exchange, cluster, connections, coordinator, .. } = self;
        // The group may come from a record that another node has logged.
        if cluster.routes.is_retired(group) {
            return coordinator.link.answer(ticket, request.reply_of_retired_group());
        }
        let Some(route) = cluster.routes.find(group).map(|place| cluster.routes.all()[place]) else {
            return coordinator.link.answer(ticket, Reply::Error(ReplyError::TryAgain).into());
        };
        let (operation, waiter) = (operation.as_operation(), Waiter::Coordinator { ticket });
        let flights = &mut connections.router.flights;
        if operation.writes() {
            exchange.operate(cluster, route, RECORD_KEYSPACE, operation, waiter, flights);
        } else {
            let (read, mut buffer) = (Read::Operation { operation }, Vec::new());
            let read = if database == 0 { read } else { read.in_database(database, &mut buffer) };
            exchange.read_in_epoch(cluster, (route, epoch), &read, waiter, flights);
        }
    }
}
