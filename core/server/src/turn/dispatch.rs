//! Dispatches one parsed command.
//!
//! `dispatch` resolves the request to an [`Action`], and rejects it if its arguments, the user's
//! permissions or `maxmemory` forbid it. `act` passes an action on keys to the connection's
//! [`Sender`], and any other action to the admin handlers.

use pinion_cluster::coordinator::Job;
use pinion_cluster::routing::route::{key_of_read, key_of_write};
use pinion_command::acl::Denied;
use pinion_command::transaction::Transaction;
use pinion_command::{
    Action, BetweenDatabases, Blocking, ClientAsk, CommandError, CommandId, Databases, Label, Restore, Span,
    answer_module, lookup, resolve, scan_pattern,
};
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_state::members::Level;
use pinion_state::operation::keyspace::RestoreString;
use pinion_state::operation::{Encode, OperationBuf};
use pinion_state::{Command, Read, Slot};

use super::Core;
use super::order::Way;
use super::transaction::{fails_at_exec, is_queued};
use crate::connection::conn::{Connection, Fence};
use crate::connection::gathering::ScanQuery;
use crate::connection::{Flow, Sender};

/// What a request is counted for that is refused by its arguments.
#[cold]
fn refused(error: &CommandError<'_>, request: &Request<'_>) -> Label {
    let known = |command| Label::of(command, request);
    match error {
        CommandError::UnknownCommand(_)
        | CommandError::Later(_)
        | CommandError::UnknownSubcommand(_)
        | CommandError::Http => Label::NONE,
        _ if precedes_growth_refusal(error) || error.refuses_growth() => {
            lookup(request.name()).map_or(Label::NONE, known).rejected()
        }
        _ => lookup(request.name()).map_or(Label::NONE, known),
    }
}

pub(super) type Resolved<'a> = Result<(CommandId, Action<'a>), CommandError<'a>>;

const fn precedes_growth_refusal(error: &CommandError<'_>) -> bool {
    matches!(error, CommandError::Arity(_) | CommandError::NoAuth | CommandError::NoPermission(..))
}

/// While memory or disk space is short, a command that may add data is refused before its arguments are looked at.
#[cold]
fn refuse_growth<'a>(resolved: &mut Resolved<'a>, request: &Request<'a>, refusal: CommandError<'a>) {
    let adds = pinion_command::find(*request).is_ok_and(|(_, spec)| refusal.applies_to(spec));
    if adds && !resolved.as_ref().is_err_and(precedes_growth_refusal) {
        *resolved = Err(refusal);
    }
}

/// The slot of a command whose keys lie in one.
fn slot_of(action: &Action<'_>) -> Option<Slot> {
    match action {
        Action::Write(write) => key_of_write(write).map(|key| key.slot()),
        Action::Read(read) => key_of_read(read).map(|key| key.slot()),
        Action::BitField(field) => Some(field.key.slot()),
        Action::Restore(restore) => Some(restore.key.slot()),
        Action::Judge { key, .. } => Some(key.slot()),
        Action::Keyed(keyed) => Span::of_keys(keyed.keys()).only_slot(),
        _ => None,
    }
}

impl Core {
    /// Starts a command that is not a direct read of a window.
    #[inline(always)]
    pub(super) fn dispatch<'a>(
        &mut self,
        conn: ConnId,
        request: &Request<'a>,
        resolved: &mut Resolved<'a>,
    ) -> Flow {
        if let Ok((_, action)) = resolved {
            self.make_room_in_round(action, request);
        }
        self.check_growth(request, resolved);
        let Some(mut connection) = self.connections.router.conns.get(conn) else { return Flow::Next };
        if connection.fence.is_some() {
            if !self.may_pass_fence(conn, request, resolved) {
                return Flow::Wait;
            }
            connection = self.connections.router.conns.get(conn).expect("it was just found");
        }
        if connection.transaction.as_deref().is_some_and(Transaction::awaits_watch) {
            return Flow::Wait;
        }
        match resolved {
            &mut Ok((command, ref mut action)) => {
                if self.cluster.peering.is_some()
                    && let Some(flow) = self.delay(conn, command, action, request)
                {
                    return flow;
                }
                if self.connections.may_hold_back()
                    && let Some(flow) = self.connections.hold_back(conn, command, action)
                {
                    return flow;
                }
                if self.connections.has_listeners()
                    && let Some(flow) = self.screen(conn, command, action, request)
                {
                    return flow;
                }
                self.begin(conn, command, action, request)
            }
            Err(error) => {
                self.fail(conn, error, request);
                Flow::Next
            }
        }
    }

    pub(super) fn resolve<'a>(&self, connection: &Connection, request: Request<'a>) -> Resolved<'a> {
        let mut resolved = resolve(request, &connection.session.client.identity);
        self.check_growth(&request, &mut resolved);
        resolved
    }

    #[inline]
    fn check_growth<'a>(&self, request: &Request<'a>, resolved: &mut Resolved<'a>) {
        if let Some(refusal) = self.growth_refusal() {
            refuse_growth(resolved, request, refusal);
        }
    }

    /// The error for commands that add data, if they are refused now.
    #[inline]
    pub(super) const fn growth_refusal(&self) -> Option<CommandError<'static>> {
        match (self.account.out_of_memory, self.account.out_of_space) {
            (false, false) => None,
            (true, false) => Some(CommandError::OutOfMemory),
            (_, true) => Some(CommandError::NO_SPACE),
        }
    }

    #[cold]
    fn may_pass_fence(&mut self, conn: ConnId, request: &Request<'_>, resolved: &Resolved<'_>) -> bool {
        self.connections.router.conns.get_mut(conn).is_some_and(Connection::pass_fence)
            || self.connections.router.conns.get(conn).is_some_and(|connection| {
                // Without space, a script reports a refused write as its result, and the next job must see that.
                let admits =
                    |it: &&Fence| (it.admits_jobs || it.shipped.is_some()) && !self.account.out_of_space;
                let Some(fence) = connection.fence.as_ref().filter(admits) else {
                    return false;
                };
                resolved.as_ref().is_ok_and(|(_, action)| match fence.shipped {
                    Some((_, bytes)) => super::shipping::follows_shipped(connection, bytes, action, request),
                    None => self.follows_jobs(conn, action),
                })
            })
    }

    pub(super) fn databases(&self, conn: ConnId) -> Databases {
        let connection = self.connections.router.conns.get(conn).expect("a command comes from a connection");
        let (count, is_cluster) = (self.settings.databases, self.cluster.is_advertised());
        Databases { selected: connection.session.client.database, count, is_cluster }
    }

    /// Handles a request that could not be resolved.
    #[cold]
    fn fail(&mut self, conn: ConnId, error: &CommandError<'_>, request: &Request<'_>) {
        let Some(connection) = self.connections.router.conns.get_mut(conn) else { return };
        let label = refused(error, request);
        connection.begin(label);
        // What fails by its arguments was begun.
        let begun = lookup(request.name()).filter(|_| !label.is_rejected() && label != Label::NONE);
        if let Some(command) = begun.filter(|_| self.clock.tracking) {
            connection.ring.sketch(command, request);
        }
        if let Some(command) = begun
            && connection.transaction.as_deref().is_some_and(Transaction::is_open)
            && fails_at_exec(label, error)
        {
            return self.queue(conn, command, None, request);
        }
        if let CommandError::NoPermission(name, denied) = *error {
            self.note_denial(conn, name, denied, request);
        }
        self.reject(conn, request, error);
        if let Some(command) = begun.filter(|_| self.connections.is_monitored()) {
            self.connections.show(conn, command, request);
        }
    }

    /// Adds a denied command to the ACL log.
    pub(super) fn note_denial(&mut self, conn: ConnId, name: &str, denied: Denied, request: &Request<'_>) {
        let object = match denied {
            Denied::Command => name.as_bytes(),
            Denied::Key(at) | Denied::Channel(at) => request.arg(at),
        };
        self.admin().note_denial(conn, denied.into(), object, None);
    }

    /// The feature level that is known to be in force.
    pub(super) fn level(&self) -> Level {
        self.owner.cluster_view().level()
    }

    /// Sends an operation to the group of its keys, or else to the coordinator.
    fn operation(&mut self, conn: ConnId, command: CommandId, operation: OperationBuf) -> Flow {
        let span = Span::of_operation(operation.as_operation());
        if self.is_spread(span) {
            return self.coordinate(conn, command, |core| core.job_of(conn, operation));
        }
        if !self.redirect_span(conn, span) {
            let operation = self.begin_attempt(conn, &operation).unwrap_or(operation);
            let waiter = self.connections.take_place(conn, command);
            self.sender().operation(conn, span.first(), operation.as_operation(), waiter);
        }
        Flow::Next
    }

    #[inline(never)]
    fn block(&mut self, conn: ConnId, command: CommandId, blocking: Blocking) -> Flow {
        // Its attempts do not travel with the batches, and could overtake one that is locked out or retried.
        if self.connections.is_owed(conn) {
            return Flow::Wait;
        }
        let span = Span::of_operation(blocking.operation.as_operation());
        let route = self.cluster.routes.owner_of(span.slots());
        let is_admitted =
            if route.is_some() { !self.redirect_span(conn, span) } else { !self.refuse_job(conn, command) };
        if is_admitted {
            self.sender().block(conn, command, route, blocking);
        }
        Flow::Next
    }

    #[cold]
    fn between_databases(
        &mut self,
        conn: ConnId,
        command: CommandId,
        between: &BetweenDatabases<'_>,
        request: Request<'_>,
    ) -> Flow {
        match between.resolve(self.databases(conn)) {
            Ok(action) => return self.act(conn, command, action, request),
            Err(error) => self.connections.refuse(conn, &error),
        }
        Flow::Next
    }

    /// In cluster mode, answers MOVED or CLUSTERDOWN if this node cannot serve `slot`. Returns whether it did.
    pub(super) fn redirect(&mut self, conn: ConnId, slot: Slot) -> bool {
        if !self.cluster.redirects() {
            return false;
        }
        let port =
            self.connections.router.conns.get(conn).and_then(|connection| connection.session.local.port());
        let Some(text) = self.cluster.redirection(slot, port) else { return false };
        self.connections.answer(conn, |encoder| encoder.error(text.as_bytes()));
        true
    }

    /// The same for keys that have one slot. Any node takes those with several.
    pub(super) fn redirect_span(&mut self, conn: ConnId, span: Span) -> bool {
        span.only_slot().is_some_and(|slot| self.redirect(conn, slot))
    }

    /// Carries out a command that nothing holds back.
    #[inline(always)]
    fn begin(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &mut Action<'_>,
        request: &Request<'_>,
    ) -> Flow {
        let Some(connection) = self.connections.router.conns.get_mut(conn) else { return Flow::Next };
        let replies = connection.session.client.replies;
        super::direct::begin(connection, command, request, self.clock.tracking);
        if connection.transaction.as_deref().is_some_and(Transaction::is_open) && is_queued(action) {
            self.queue(conn, command, Some(action), request);
            return Flow::Next;
        }
        let flow = match self.choose_way(conn, command, action, request) {
            Way::Round(place) => {
                self.join_round(conn, command, (action, request), place);
                Flow::Next
            }
            Way::Usual => self.act(conn, command, std::mem::replace(action, Action::DbSize), *request),
            Way::Job => self.batch(conn, command, std::mem::replace(action, Action::DbSize), *request),
            Way::Wait => Flow::Wait,
            Way::Answered => Flow::Next,
        };
        if flow == Flow::Wait
            && let Some(connection) = self.connections.router.conns.get_mut(conn)
        {
            // It begins again.
            connection.session.client.replies = replies;
        } else if self.connections.is_monitored() {
            self.connections.show(conn, command, request);
        }
        flow
    }

    #[inline(never)]
    pub(super) fn act(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: Action<'_>,
        request: Request<'_>,
    ) -> Flow {
        if self.cluster.peering.is_some() {
            if let Some(flow) = self.offer_to_replica(conn, command, &action) {
                return flow;
            }
            if self.cluster.redirects() && slot_of(&action).is_some_and(|slot| self.redirect(conn, slot)) {
                return Flow::Next;
            }
        }
        match action {
            Action::Write(write) => {
                let route = match key_of_write(&write) {
                    Some(key) => self.cluster.routes.of_key(&key),
                    None => unreachable!("a write that the parser answers has one key"),
                };
                let waiter = self.connections.take_place(conn, command);
                self.sender().write(conn, route, &write, waiter);
            }
            Action::Read(read) => {
                self.connections.portion().take_read(&read);
                let route = match key_of_read(&read) {
                    Some(key) => self.cluster.routes.of_key(&key),
                    None => unreachable!("a read that the parser answers has one key"),
                };
                let waiter = self.connections.take_place(conn, command);
                self.sender().read(conn, route, &read, waiter);
            }
            Action::Keyed(ref keyed) if self.is_copy(&action) => {
                return self.copy(conn, command, keyed.operation());
            }
            Action::Operation(ref operation) if self.is_copy(&action) => {
                return self.copy(conn, command, operation.clone());
            }
            Action::Keyed(keyed) => match self.cluster.routes.owner_of(Span::of_keys(keyed.keys()).slots()) {
                Some(route) => self.sender().keyed(conn, command, route, &keyed),
                None => return self.coordinate(conn, command, |core| core.job_of_keyed(conn, &keyed)),
            },
            Action::BitField(field) => {
                let (key, fields) = (field.key, &field.packed());
                let route = self.cluster.routes.of_key(&key);
                let waiter = self.connections.take_place(conn, command);
                if field.writes {
                    self.sender().write(conn, route, &Command::BitField { key, fields }, waiter);
                } else {
                    self.sender().read(conn, route, &Read::BitField { key, fields }, waiter);
                }
            }
            Action::Restore(restore) => match restore.value() {
                Ok(value) => {
                    self.connections.portion().take_unpacked(value.len());
                    let Restore { key, when, expire, .. } = restore;
                    let set = Command::Set { key, value: &value, when, expire, get: false };
                    // Only the operation reports the event `restore` instead of `set`.
                    if self.live.notifications.classes.is_on() {
                        return self.operation(conn, command, RestoreString { command: set }.encode());
                    }
                    let waiter = self.connections.take_place(conn, command);
                    let route = self.cluster.routes.of_key(&key);
                    self.sender().write(conn, route, &set, waiter);
                }
                Err(verdict) => self.sender().judge(conn, command, restore.key, verdict),
            },
            Action::Judge { key, verdict } => self.sender().judge(conn, command, key, verdict),
            Action::Scan { cursor, count, kind, .. } => {
                self.sender().scan(
                    conn,
                    command,
                    cursor,
                    ScanQuery { count, pattern: scan_pattern(&request), kind },
                );
            }
            Action::DbSize => self.sender().pages(conn, command, None),
            Action::Keys { pattern, kind } => self.sender().pages(conn, command, Some((pattern, kind))),
            Action::RandomKey => {
                let Self { connections, exchange, cluster, random, .. } = self;
                Sender { connections, exchange, cluster }.random_key(conn, command, random);
            }
            Action::FlushAll | Action::FlushDb if self.sender().refuse_outdated_map(conn, false) => {}
            Action::FlushAll => return self.flush(conn, command, true),
            Action::FlushDb => return self.flush(conn, command, false),
            Action::BetweenDatabases(between) => {
                return self.between_databases(conn, command, &between, request);
            }
            Action::Sentinel => self.admin().sentinel(conn, &request),
            Action::Module => self.connections.answer(conn, |encoder| answer_module(&request, encoder)),
            Action::SharedUsers => self.admin().users_command(conn, command, &request),
            Action::Order => self.choose_order(conn, &request),
            Action::Debug => self.admin().debug(conn, command, request),
            Action::Cluster(ask) => self.admin().cluster(conn, command, ask, request),
            Action::Acl(ask) => self.admin().acl(conn, command, ask, request),
            // Its lines must not overtake what is owed.
            Action::Clients(ClientAsk::Monitor) if self.connections.is_owed(conn) => return Flow::Wait,
            Action::Clients(ask) => self.admin().clients(conn, command, ask, request),
            Action::Local(local) => return self.admin().local(conn, command, local, request),
            Action::Report(report) => self.admin().report(conn, command, report, request),
            Action::Operation(_) if !self.connections.may_start_operation(conn, command) => {
                return Flow::Wait;
            }
            Action::Operation(operation) => return self.operation(conn, command, operation),
            Action::Blocking(blocking) => return self.block(conn, command, *blocking),
            Action::Transaction(ask) => return self.transaction(conn, ask, request),
            Action::PubSub(ask) => return self.pubsub(conn, ask, request),
            Action::Script(ask) => return self.script(conn, command, ask, request),
            Action::Reads(ask) => return self.reads(conn, command, ask),
            Action::Snapshot(ask) => {
                return self.coordinate(conn, command, |core| {
                    Job::of_snapshot(&core.coordinator.link, &core.settings.objects, *ask)
                });
            }
            Action::Resources => {
                return self.coordinate(conn, command, |core| Job::of_resources(&core.coordinator.link));
            }
            Action::Records(operation) => return self.records(conn, command, operation),
            Action::BlockingJob(blocking_job) => self.admin().blocking_job(conn, command, blocking_job),
        }
        Flow::Next
    }
}
