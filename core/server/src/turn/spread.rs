//! Runs the pipelines whose keys are spread over several logs, without locks.
//!
//! Consecutive writes form a [window](pinion_cluster::exchange::prepared), and consecutive reads are
//! [validated](crate::connection::router). A run of one kind waits for the replies to a run of the other. Both need
//! feature level 3.
//!
//! Each such wait for a write costs a sync. So on a standalone node, short reads join the window before them. They
//! are logged with it, and execute at their place in its commit epoch.

use pinion_cluster::coordinator::{Job, Position};
use pinion_cluster::exchange::prepared::{WINDOW_BYTES_MAX, WindowWrite};
use pinion_cluster::routing::route::Route;
use pinion_cluster::waiter::Waiter;
use pinion_command::{Action, CommandId, Keyed, KeyedKind, Span};
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_state::members::Level;
use pinion_state::operation::keyspace::Query;
use pinion_state::operation::{Encode, OperationBuf, Program};
use pinion_state::{Command, Expire, Keyspace, Read, SetWhen};
use smallvec::SmallVec;

use super::Core;
use super::bounds::{fits_round, is_bounded, is_loggable_read};
use super::order::Way;
use crate::connection::conn::Connection;
use crate::connection::conn::order::Run;

/// A connection returns to the rounds of its core's log after this many writes in a row for that log.
pub(super) const LOCAL_WRITES_MIN: u8 = 32;

fn is_plain_read(action: &Action<'_>) -> bool {
    match action {
        Action::Read(_) => true,
        Action::Keyed(keyed) => !keyed.kind.writes(),
        Action::BitField(field) => !field.writes,
        Action::Operation(operation) => {
            !operation.as_operation().writes() && !operation.as_operation().has_pattern()
        }
        _ => false,
    }
}

#[inline]
fn is_read(program: &Program<'_>) -> bool {
    match program {
        Program::Operation(operation) => !operation.writes(),
        program => matches!(program, Program::Read(_)),
    }
}

/// Whether the reply to a command depends on the data.
#[inline]
pub(super) const fn has_result(action: &Action<'_>) -> bool {
    !matches!(
        action,
        Action::Write(Command::Set { when: SetWhen::Always, expire: Expire::Clear, get: false, .. })
            | Action::Keyed(Keyed { kind: KeyedKind::MSet, .. })
    )
}

impl Core {
    /// Whether a connection may use windows and validated reads.
    #[inline]
    pub(super) fn may_spread(&self, connection: &Connection) -> bool {
        (self.cluster.peering.is_some() || self.settings.cores > 1)
            && self.is_strict(connection)
            && self.level() >= Level::RELEASE_0_4
    }

    /// The encoded size of a write that a window can hold.
    #[inline]
    pub(super) fn bytes_in_window(
        &self,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Option<usize> {
        let fits =
            fits_round(action) && is_bounded(command, action, request, self.connections.request_bytes());
        fits.then(|| self.encoded_bytes(action, request)).filter(|bytes| *bytes <= WINDOW_BYTES_MAX)
    }

    /// The run and the way of a command for one group, if it can overlap with others of its pipeline.
    #[inline]
    pub(super) fn choose_spread(
        &mut self,
        conn: ConnId,
        command: CommandId,
        (action, request): (&Action<'_>, &Request<'_>),
        (route, span): (Route, Span),
    ) -> Option<(Run, Way)> {
        let connection = self.connection(conn);
        if !self.may_spread(connection) || self.connections.is_lone_command(conn) {
            return None;
        }
        if is_plain_read(action) {
            // A read that runs again would have to be tracked again.
            let may_validate =
                connection.session.client.tracking.is_none() && connection.replica_reads.is_none();
            if may_validate && self.admits_read_to_window(conn, command, (action, request)) {
                return Some((Run::Window, Way::Window(span)));
            }
            return may_validate.then_some((Run::Reads, Way::Validated(span)));
        }
        let joins = self.bytes_in_window(command, action, request).is_some()
            && self.connections.router.rounds.admits(&self.cluster, route.group, self.clock.now.mono);
        let is_local = route.core == self.settings.core;
        let order = &mut self.connection_mut(conn).order;
        order.spread_writes = if is_local { order.spread_writes.saturating_sub(1) } else { LOCAL_WRITES_MIN };
        order.reads_in_a_row = 0;
        joins.then_some((Run::Window, Way::Window(span)))
    }

    /// Whether a read joins the open window of its connection. It counts as a
    /// [take](crate::connection::conn::takes), because it cannot run again.
    #[inline]
    fn admits_read_to_window(
        &mut self,
        conn: ConnId,
        command: CommandId,
        (action, request): (&Action<'_>, &Request<'_>),
    ) -> bool {
        self.connection_mut(conn).order.may_log_read(Run::Window)
            && self.owner.uses_epochs()
            && is_loggable_read(command, action)
            && self.has_room_in_run(conn, Run::Window, action, request)
            && self.connections.router.may_take(conn)
    }

    /// Whether a run that continues can take another command.
    #[inline]
    pub(super) fn has_room_in_run(
        &self,
        conn: ConnId,
        run: Run,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> bool {
        let connection = self.connection(conn);
        match run {
            Run::Window => self.connections.router.rounds.continues_window(
                conn,
                Keyspace::of_database(connection.session.client.database),
                match (action, connection.transaction.as_deref()) {
                    (Action::Transaction(_), Some(block)) => block.division.bytes,
                    _ => self.encoded_bytes(action, request),
                },
            ),
            Run::Reads => connection.read_window.as_ref().is_some_and(|window| window.takes_more()),
            _ => true,
        }
    }

    /// Adds a command to the window of its connection.
    pub(super) fn join_window(
        &mut self,
        conn: ConnId,
        (action, program): (&Action<'_>, &Program<'_>),
        span: Span,
        recipient: Waiter,
    ) {
        let (place, mut positions) = (self.cluster.routes.place_of(span.first()), SmallVec::<u64, 4>::new());
        action.for_each_key(|key| positions.push(key.position().0));
        self.count_in_window(conn, is_read(program));
        self.add_to_window(conn, (place, program, &positions), has_result(action), recipient);
    }

    /// Counts a command that has just taken its place in the pipeline, and now joins a window.
    #[inline]
    pub(super) fn count_in_window(&mut self, conn: ConnId, is_read: bool) {
        let counters = &mut self.connections.router.counters;
        *(if is_read { &mut counters.reads } else { &mut counters.writes }) += 1;
        let Connection { order, ring, .. } = self.connection_mut(conn);
        if ring.len() == 1 {
            (order.has_failed_window, order.has_divided) = (false, false);
        }
    }

    /// Adds a program to the window, with the place of its group and the positions of its keys.
    #[inline]
    pub(super) fn add_to_window(
        &mut self,
        conn: ConnId,
        (place, program, positions): (u32, &Program<'_>, &[u64]),
        has_result: bool,
        recipient: Waiter,
    ) {
        let router = &mut self.connections.router;
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        connection.wrote(self.cluster.routes.at(place).group);
        let keyspace = Keyspace::of_database(connection.session.client.database);
        // A reply must not precede the events and invalidations of its write.
        let has_result = has_result || router.feed.interest.events || router.feed.interest.keys;
        let needs_round = matches!(recipient, Waiter::Share { .. }) || is_read(program);
        let write =
            WindowWrite { conn, keyspace, place, program, positions, has_result, needs_round, recipient };
        let (link, timeout_ms) = (self.coordinator.link.clone(), self.live.request_timeout_ms);
        self.exchange().join_window(&write, &link, timeout_ms);
    }

    /// Sends a command whose window has come back.
    pub(super) fn send_step(&mut self, conn: ConnId, keyspace: Keyspace, step: OperationBuf, waiter: Waiter) {
        let (operation, flights) = (step.as_operation(), &mut self.connections.router.flights);
        match self.cluster.routes.owner_of(Span::of_operation(operation).slots()) {
            Some(route) if operation.writes() => {
                _ = self.exchange.operate(&self.cluster, route, keyspace, operation, waiter, flights)
            }
            Some(route) => {
                let (read, mut buffer) = (operation.as_read(), Vec::new());
                let read = if keyspace.id == 0 { read } else { read.in_database(keyspace.id, &mut buffer) };
                self.exchange.read(&self.cluster, route, &read, waiter, flights);
            }
            None => self.run_as_job(conn, keyspace, step, waiter),
        }
    }

    /// Runs a command whose keys a split has separated.
    fn run_as_job(&mut self, conn: ConnId, keyspace: Keyspace, operation: OperationBuf, waiter: Waiter) {
        let job = Job::of_operation(&self.coordinator.link, keyspace, operation);
        self.start_job(conn, job, waiter, Position::Unordered);
    }

    /// Sends a validated read, and keeps it for another attempt.
    pub(super) fn read_validated(&mut self, conn: ConnId, program: &Program<'_>, span: Span, waiter: Waiter) {
        let (Waiter::Conn { place, command, .. }, router) = (waiter, &mut self.connections.router) else {
            unreachable!("a plain read has a place of its connection")
        };
        let read = match *program {
            Program::Read(read) => read,
            Program::Operation(operation) => Read::Operation { operation },
            Program::Command(_) | Program::Reap(_) => unreachable!("it is no read"),
        };
        router.counters.reads += 1;
        router.reader(conn);
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        let (database, mut buffer) = (connection.session.client.database, Vec::new());
        let read = if database == 0 { read } else { read.in_database(database, &mut buffer) };
        connection.read_window.take_if(|_| connection.ring.len() == 1);
        let number = connection.read_window.get_or_insert_default().push(place, command, &read);
        self.send_validated(conn, number, self.cluster.routes.place_of(span.first()));
    }

    fn send_validated(&mut self, conn: ConnId, number: usize, place: u32) {
        let router = &mut self.connections.router;
        let window =
            router.conns.get_mut(conn).and_then(|it| it.read_window.as_mut()).expect("it has the read");
        let (archive, waiter, joined) = window.get(conn, number);
        let since =
            router.validation.since.get(&self.cluster.routes.at(place).group).copied().unwrap_or_default();
        *joined = Some(self.exchange.read_validated(
            &self.cluster,
            (place, since),
            archive,
            waiter,
            &mut router.flights,
        ));
    }

    /// Begins the next attempt of each connection whose earlier reads are answered.
    #[inline(never)]
    pub(super) fn read_again(&mut self) {
        for conn in self.connections.router.take_due_read_windows() {
            let (numbers, is_validated) = self.read_window(conn).begin_attempt();
            for number in numbers {
                let (archive, waiter, joined) = self.read_window(conn).get(conn, number);
                let archive = archive.to_vec();
                *joined = None;
                if self.connection(conn).order.has_timed_out {
                    self.connections.router.fail_unsent(waiter);
                    continue;
                }
                let read = Read::open(&archive).expect("it was archived here");
                let mut span = Span::default();
                read.for_each_key(|key| span.add(key));
                // A group refuses a validated read whose keys it does not own. That one then runs alone.
                let route = self.cluster.routes.owner_of(span.slots());
                if is_validated {
                    self.send_validated(conn, number, self.cluster.routes.place_of(span.first()));
                } else if let Some(route) = route {
                    self.exchange.read(
                        &self.cluster,
                        route,
                        &read,
                        waiter,
                        &mut self.connections.router.flights,
                    );
                } else {
                    let (database, read) = read.split_database();
                    let operation = if let Read::Operation { operation } = read {
                        operation.into()
                    } else {
                        Query { read }.encode()
                    };
                    self.run_as_job(conn, Keyspace::of_database(database), operation, waiter);
                }
            }
        }
    }

    fn read_window(&mut self, conn: ConnId) -> &mut crate::connection::conn::ReadWindow {
        self.connection_mut(conn).read_window.as_mut().expect("its reads wait")
    }
}
