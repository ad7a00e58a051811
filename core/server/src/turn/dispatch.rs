//! Passes a command to its handler, or answers its error.

use pinion_cluster::coordinator::Job;
use pinion_command::acl::Denied;
use pinion_command::transaction::Transaction;
use pinion_command::{
    Action, BetweenDatabases, Blocking, CommandError, CommandId, Databases, Label, Local, Span,
    answer_module, lookup, resolve, scan_pattern,
};
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_state::Slot;
use pinion_state::members::Level;

use super::Core;
use super::order::Way;
use super::transaction::fails_at_exec;
use crate::connection::Sender;
use crate::connection::conn::Connection;
use crate::connection::conn::order::EARLIER_COMMAND_FAILED;
use crate::connection::gathering::ScanQuery;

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

impl Core {
    /// Starts a command that is neither a direct read nor a [`Way::Round`].
    #[inline(never)]
    pub(super) fn dispatch(
        &mut self,
        conn: ConnId,
        command: CommandId,
        (action, request): (&Action<'_>, &Request<'_>),
        way: Way,
    ) {
        let keeps_arguments = self.clock.tracking;
        if let Way::Rejected(error) = way {
            self.connection_mut(conn).begin(Label::of(command, request).rejected());
            return self.reject(conn, request, &error);
        }
        self.connection_mut(conn).begin_command(command, request, keeps_arguments);
        match (way, action) {
            (Way::Queued, _) => return self.queue(conn, command, Some(action), request),
            (Way::AfterFailure, _) => {
                if matches!(action, Action::Transaction(_)) {
                    self.connections.take_transaction(conn);
                }
                self.connections.refuse(conn, &CommandError::Text(EARLIER_COMMAND_FAILED));
            }
            (Way::Handler, _) => self.act(conn, command, action, *request),
            (Way::RoundOfKeys, Action::Keyed(keyed)) => self.join_round_by_key(conn, command, keyed),
            (Way::Shares, Action::Keyed(keyed)) => self.divide_keys(conn, command, keyed),
            (way @ (Way::Shares | Way::RoundOfBlock(_)), _) => self.exec(conn, &way),
            (_, Action::PubSub(ask)) => self.batch_message(conn, command, *ask, request),
            (way, _) => self.send_keys(conn, command, action, way),
        }
        if self.connections.is_monitored() {
            self.connections.show(conn, command, request);
        }
    }

    pub(super) fn resolve<'a>(&self, connection: &Connection, request: Request<'a>) -> Resolved<'a> {
        let mut resolved = resolve(request, &connection.session.client.identity);
        self.check_growth(&request, &mut resolved);
        resolved
    }

    #[inline]
    pub(super) fn check_growth<'a>(&self, request: &Request<'a>, resolved: &mut Resolved<'a>) {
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

    pub(super) fn databases(&self, conn: ConnId) -> Databases {
        let connection = self.connections.router.conns.get(conn).expect("a command comes from a connection");
        let (count, is_cluster) = (self.settings.databases, self.cluster.is_advertised());
        Databases { selected: connection.session.client.database, count, is_cluster }
    }

    /// Handles a request that could not be resolved.
    #[cold]
    pub(super) fn fail(&mut self, conn: ConnId, error: &CommandError<'_>, request: &Request<'_>) {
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

    #[inline(never)]
    fn block(&mut self, conn: ConnId, command: CommandId, blocking: Blocking) {
        let span = Span::of_operation(blocking.operation.as_operation());
        let route = self.cluster.routes.owner_of(span.slots());
        let is_admitted =
            if route.is_some() { !self.redirect_span(conn, span) } else { !self.refuse_job(conn, command) };
        if is_admitted {
            self.sender().block(conn, command, route, blocking);
        }
    }

    #[cold]
    fn between_databases(&mut self, conn: ConnId, command: CommandId, between: &BetweenDatabases<'_>) {
        match between.resolve(self.databases(conn)) {
            Ok(action) => {
                self.send_keys(conn, command, &action, Way::Job(action.span().unwrap_or_default(), false))
            }
            Err(error) => self.connections.refuse(conn, &error),
        }
    }

    /// In cluster mode, the error MOVED or CLUSTERDOWN if this node cannot serve `slot`.
    pub(super) fn redirection(&self, conn: ConnId, slot: Slot) -> Option<String> {
        self.cluster
            .redirects()
            .then(|| self.cluster.redirection(slot, self.connection(conn).session.local.port()))?
    }

    /// Answers with that error if all keys have one slot. Any node takes keys with several. Returns whether it did.
    pub(super) fn redirect_span(&mut self, conn: ConnId, span: Span) -> bool {
        let Some(text) = span.only_slot().and_then(|slot| self.redirection(conn, slot)) else { return false };
        self.connections.answer(conn, |encoder| encoder.error(text.as_bytes()));
        true
    }

    fn act(&mut self, conn: ConnId, command: CommandId, action: &Action<'_>, request: Request<'_>) {
        match *action {
            Action::Write(_)
            | Action::Read(_)
            | Action::Keyed(_)
            | Action::BitField(_)
            | Action::Restore(_)
            | Action::Judge { .. }
            | Action::Operation(_)
            | Action::Records(_) => unreachable!("a command on keys has another way"),
            Action::Scan { cursor, count, kind, .. } => {
                self.sender().scan(
                    conn,
                    command,
                    cursor,
                    ScanQuery { count, pattern: scan_pattern(&request), kind },
                );
            }
            Action::DbSize if let Some(count) = self.count_keys_directly(conn) => {
                self.connections.answer(conn, |encoder| encoder.integer(count));
            }
            Action::DbSize => self.sender().pages(conn, command, None),
            Action::Keys { pattern, kind } => self.sender().pages(conn, command, Some((pattern, kind))),
            Action::RandomKey => {
                let Self { connections, exchange, cluster, random, .. } = self;
                Sender { connections, exchange, cluster }.random_key(conn, command, random);
            }
            Action::FlushAll | Action::FlushDb if self.sender().refuse_outdated_map(conn, false) => {}
            Action::FlushAll => self.flush(conn, command, true),
            Action::FlushDb => self.flush(conn, command, false),
            Action::BetweenDatabases(ref between) => self.between_databases(conn, command, between),
            Action::Sentinel => self.admin().sentinel(conn, &request),
            Action::Module => self.connections.answer(conn, |encoder| answer_module(&request, encoder)),
            Action::SharedUsers => self.admin().users_command(conn, command, &request),
            Action::Order => self.choose_order(conn, &request),
            Action::Debug => self.admin().debug(conn, command, request),
            Action::Cluster(ask) => self.admin().cluster(conn, command, ask, request),
            Action::Acl(ask) => self.admin().acl(conn, command, ask, request),
            Action::Clients(ask) => self.admin().clients(conn, command, ask, request),
            Action::Local(Local::Ping)
                if request.len() <= 2 && self.connection(conn).is_in_subscriber_mode() =>
            {
                self.connections.answer(conn, |encoder| {
                    encoder.array(2);
                    encoder.bulk(b"pong");
                    encoder.bulk(request.get(1).unwrap_or_default());
                });
            }
            Action::Local(local) => self.admin().local(conn, command, local, request),
            Action::Report(report) => self.admin().report(conn, command, report, request),
            Action::Blocking(ref blocking) => self.block(conn, command, (**blocking).clone()),
            Action::Transaction(ask) => self.transaction(conn, ask, request),
            Action::PubSub(ask) => self.pubsub(conn, ask, request),
            Action::Script(ask) => self.script(conn, command, ask, request),
            Action::Reads(ask) => self.reads(conn, command, ask),
            Action::Snapshot(ref ask) => {
                self.coordinate(conn, command, |core| {
                    Job::of_snapshot(&core.coordinator.link, &core.settings.objects, (**ask).clone())
                });
            }
            Action::Resources => {
                self.coordinate(conn, command, |core| Job::of_resources(&core.coordinator.link))
            }
            Action::BlockingJob(ref job) => self.admin().blocking_job(conn, command, job.clone()),
        }
    }
}
