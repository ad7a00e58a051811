//! Clients in a blocking command, such as BLPOP or XREAD with BLOCK.
//!
//! The [leader](pinion_cluster::exchange::parking) holds the request and attempts it. This side sends it again
//! whenever it comes back unanswered. A timeout, CLIENT UNBLOCK, a disconnect or a revocation only recalls the
//! request. The client is answered when the leader has replied, so that no element is dropped.
//!
//! If the leader's reply is lost, the request is *in doubt*. This side then sends an
//! [inquiry](Role::Inquiry) in its place, until it learns whether an attempt succeeded.

mod spread;

use std::collections::{BTreeMap, BTreeSet};

use pinion_cluster::exchange::parking::{Park, Returned, Sent, Supply};
use pinion_cluster::routing::route::{Route, Routes};
use pinion_cluster::waiter::Waiter;
use pinion_command::acl::Denied;
use pinion_command::{Awaited, Blocking, CommandError, CommandId, Span, encode};
use pinion_io::{Mono, planted};
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_state::transaction::postpone;
use pinion_state::{Identity, Reply, ReplyError, Role};
use spread::Spread;
pub use spread::{DueAttempt, Probed};

use pinion_cluster::waiter::SequenceNumber;

use super::conn::{Phase, WaitReason};
use super::{Connections, Sender};

/// The least time between two messages about one request.
const RESEND_MILLIS: u64 = 20;
/// The limits on [`Park::held_bytes`], for one request and for all clients of a core. The latter includes their commands.
const REQUEST_BYTES_MAX: usize = 4 << 20;
const CORE_BYTES_MAX: usize = 32 << 20;

const TOO_LONG: CommandError<'static> = CommandError::Text(
    "TOOLONG a blocking command may wait for about 10000 keys or 1 MiB of arguments: wait for fewer keys",
);
const TOO_MANY: CommandError<'static> =
    CommandError::Text("TRYAGAIN too many clients are blocked: wait for fewer keys, or use fewer clients");

/// Why a client stops waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Its time is up, it has closed its sending side, or CLIENT UNBLOCK asks for a timeout.
    Timeout,
    /// CLIENT UNBLOCK asks for an error.
    Unblocked,
    /// The server closes the connection, or cannot confirm that its users are current.
    Closed,
    /// Its user may no longer run the command.
    Denied(Denied),
}

/// What became of a request that was sent.
pub enum Outcome {
    /// The client has its reply.
    Answered,
    /// Nothing was available.
    Returned(Returned),
    /// The group could not attempt it.
    Refused,
    /// An attempt may have succeeded.
    InDoubt,
    /// An inquiry has shown that none did.
    TookNothing,
}

struct Client {
    blocking: Blocking,
    command: CommandId,
    place: SequenceNumber,
    route: Route,
    database: u8,
    ticket: u64,
    /// The bytes that count against the limit.
    bytes: usize,
    until: Option<Mono>,
    end: Option<End>,
    /// Where the request is, while its reply is outstanding.
    sent: Option<Sent>,
    /// Since when no attempt is known to have run.
    failing_since: Option<Mono>,
    /// When the request last left.
    sent_at: Mono,
    /// The identity with which it was last sent. It is that of an inquiry while the request is in doubt.
    identity: Option<Identity>,
    /// When it was first sent with that identity.
    identified_at: Mono,
    /// The next message about the request leaves no sooner.
    quiet_until: Mono,
    alarm: Option<Mono>,
    /// Whether ranges have changed since `route` or `spread` was chosen.
    is_misrouted: bool,
    /// Set if its keys belong to several groups. `route`, `ticket` and `sent` then mean nothing.
    spread: Option<Box<Spread>>,
}

impl Client {
    fn is_in_doubt(&self) -> bool {
        self.identity.is_some_and(|identity| identity.role == Role::Inquiry)
    }
}

fn park(blocking: &Blocking, database: u8, ticket: u64) -> Park<'_> {
    let (supply, consumer_group) = match &blocking.awaited {
        Awaited::List => (Supply::List, &[][..]),
        Awaited::SortedSet => (Supply::SortedSet, &[][..]),
        Awaited::Entries => (Supply::Entries, &[][..]),
        Awaited::GroupEntries(name) => (Supply::GroupEntries, &name[..]),
    };
    let (operation, key_count) = (blocking.operation.as_operation(), blocking.key_count);
    Park { operation, database, ticket, supply, consumer_group, key_count, identity: None }
}

/// The clients of one core that are in a blocking command.
#[derive(Default)]
pub struct ParkedClients {
    clients: BTreeMap<ConnId, Client>,
    /// When each client needs attention.
    alarms: BTreeSet<(Mono, ConnId)>,
    due_attempts: Vec<DueAttempt>,
    /// The clients whose wait a change of users has forbidden. An attempt of theirs may still run.
    revoked: BTreeSet<ConnId>,
    /// The last ticket of a client that waits in several groups.
    last_ticket: u64,
    bytes: usize,
}

impl ParkedClients {
    pub fn next_deadline(&self) -> Option<Mono> {
        self.alarms.first().map(|(at, _)| *at)
    }

    fn set_alarm(&mut self, conn: ConnId, alarm: Option<Mono>) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        if let Some(before) = std::mem::replace(&mut client.alarm, alarm) {
            self.alarms.remove(&(before, conn));
        }
        self.alarms.extend(alarm.map(|at| (at, conn)));
    }

    /// Lets every client choose its groups again.
    pub(super) fn follow_ranges(&mut self) {
        for conn in self.clients.keys().copied().collect::<Vec<_>>() {
            self.clients.entry(conn).and_modify(|client| client.is_misrouted = true);
            self.set_alarm(conn, Some(Mono(0)));
        }
    }

    /// The state of a client that waits in several groups.
    fn spread(&mut self, blocking: &Blocking, routes: &Routes, wall_ms: u64) -> Box<Spread> {
        // A leader numbers its tickets in the same way.
        self.last_ticket = (self.last_ticket + 1).max(wall_ms << 16);
        Box::new(Spread::new(blocking, routes, self.last_ticket))
    }

    /// Ends the wait of a client, unless an attempt answers it first. Returns whether it was waiting.
    pub fn end(&mut self, conn: ConnId, end: End) -> bool {
        let Some(client) = self.clients.get_mut(&conn).filter(|client| client.end.is_none()) else {
            return false;
        };
        (client.end, client.quiet_until) = (Some(end), Mono(0));
        self.set_alarm(conn, Some(Mono(0)));
        true
    }

    /// Ends the wait of a client that has lost its rights. It gets no further attempt, even if its time is up already.
    pub(super) fn revoke(&mut self, conn: ConnId, end: End) {
        if let Some(client) = self.clients.get_mut(&conn) {
            client.end = None;
            self.end(conn, end);
            self.revoked.insert(conn);
        }
    }

    /// The command in which a client waits, unless it is revoked already.
    pub(super) fn request(&self, conn: ConnId) -> Option<(CommandId, Request<'_>)> {
        let client = self.clients.get(&conn).filter(|_| !self.revoked.contains(&conn))?;
        Some((client.command, client.blocking.request.as_request()))
    }
}

impl Connections {
    /// Whether any client of this core is in a blocking command.
    pub fn has_parked_clients(&self) -> bool {
        !self.parked.clients.is_empty()
    }

    /// Whether a client that has lost its rights could still take an element.
    pub fn has_revoked_waits(&self) -> bool {
        !self.parked.revoked.is_empty()
    }

    /// Ends all blocking commands with a retryable error.
    #[cold]
    pub fn end_parked_waits(&mut self) {
        for conn in Vec::from_iter(self.parked.clients.keys().copied()) {
            self.parked.end(conn, End::Closed);
        }
    }

    fn leave_parking(&mut self, conn: ConnId) {
        self.parked.revoked.remove(&conn);
        self.parked.set_alarm(conn, None);
        self.parked.bytes -= self.parked.clients.remove(&conn).map_or(0, |client| client.bytes);
        self.go_on(conn);
    }

    /// Answers a client whose request is not with a leader.
    fn answer_unserved(&mut self, conn: ConnId, end: End) {
        let Client { place, command, failing_since, .. } = self.parked.clients[&conn];
        let is_in_doubt = self.parked.clients[&conn].is_in_doubt();
        self.answer_place(conn, place, |encoder| match end {
            _ if is_in_doubt => encode(command, Reply::Error(ReplyError::Unknown), encoder),
            // A null would claim that the keys were empty.
            End::Timeout if failing_since.is_none() => encoder.null_array(),
            End::Timeout | End::Closed => encode(command, Reply::Error(ReplyError::TryAgain), encoder),
            End::Denied(denied) => CommandError::NoPermission(command.spec().name, denied).encode(encoder),
            End::Unblocked => encoder.error(b"UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        });
        self.leave_parking(conn);
    }
}

impl Sender<'_> {
    /// Begins a blocking command. The connection runs no further command until it is answered.
    /// `route` is that of the group of all its keys, if there is one.
    pub fn block(&mut self, conn: ConnId, command: CommandId, route: Option<Route>, blocking: Blocking) {
        let Connections { router, parked, now, .. } = self.connections;
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        let (database, has_ended) = (connection.session.client.database, connection.ended);
        let held_bytes = park(&blocking, database, 0).held_bytes();
        let bytes = held_bytes + blocking.request.bytes();
        if held_bytes > REQUEST_BYTES_MAX || parked.bytes + bytes > CORE_BYTES_MAX {
            return self
                .connections
                .refuse(conn, if held_bytes > REQUEST_BYTES_MAX { &TOO_LONG } else { &TOO_MANY });
        }
        // A wait that the client chose is no latency: it is counted, not measured.
        let place = connection.ring.take_place(0);
        let nanos = blocking.timeout_ms.checked_mul(1_000_000).filter(|&nanos| nanos > 0);
        let until = nanos.and_then(|nanos| now.mono.0.checked_add(nanos)).map(Mono);
        let counters = &mut router.counters;
        *if blocking.operation.as_operation().writes() {
            &mut counters.writes
        } else {
            &mut counters.reads
        } += 1;
        let spread = route.is_none().then(|| parked.spread(&blocking, &self.cluster.routes, now.wall_ms));
        let client = Client {
            spread,
            blocking,
            command,
            place,
            route: route.unwrap_or(self.cluster.routes.groups()[0]),
            database,
            ticket: 0,
            bytes,
            until,
            end: None,
            sent: None,
            failing_since: None,
            sent_at: Mono(0),
            identity: None,
            identified_at: Mono(0),
            quiet_until: Mono(0),
            alarm: None,
            is_misrouted: false,
        };
        parked.bytes += bytes;
        parked.clients.insert(conn, client);
        self.connections.halt(conn, WaitReason::Parked);
        self.advance(conn);
        if has_ended {
            self.connections.parked.end(conn, End::Timeout);
        }
    }

    /// Handles the replies that came, and the clients whose alarm is due.
    pub fn follow_parked(&mut self) {
        self.follow_probes();
        for (conn, outcome) in std::mem::take(&mut self.connections.router.parked_outcomes) {
            self.connections.router.flights.unpark();
            let client = self.connections.parked.clients.get_mut(&conn).expect("it stays until its reply");
            let now = self.connections.now.mono;
            if client.sent.take().is_some() {
                client.failing_since = client.failing_since.map(|since| postpone(since, client.sent_at, now));
            }
            if let Some(spread) = &mut client.spread {
                spread.end_attempt(matches!(outcome, Outcome::Returned(_)));
            }
            match outcome {
                Outcome::Answered => {
                    if let Some(identity) = client.identity {
                        self.connections.router.flights.retries.note_received(client.route.group, &identity);
                    }
                    self.recall_probes(conn);
                    self.connections.leave_parking(conn);
                    continue;
                }
                Outcome::Returned(Returned { operation, ticket }) => {
                    // The pause is only for a request that keeps coming back unchanged.
                    if client.blocking.operation != operation {
                        client.quiet_until = Mono(0);
                    }
                    (client.blocking.operation, client.ticket) = (operation, ticket);
                    if !client.is_in_doubt() {
                        client.failing_since = None;
                    }
                }
                Outcome::Refused => _ = client.failing_since.get_or_insert(now),
                Outcome::InDoubt => {
                    let inquiry =
                        client.identity.map(|identity| Identity { role: Role::Inquiry, ..identity });
                    client.identity = inquiry.filter(|_| !planted::is("lost-pop-not-inquired"));
                    client.failing_since = Some(now);
                    self.connections.router.counters.requests_retried += 1;
                }
                Outcome::TookNothing => (client.identity, client.quiet_until) = (None, now),
            }
            self.advance(conn);
        }
        while let Some(&(at, conn)) = self.connections.parked.alarms.first()
            && at <= self.connections.now.mono
        {
            self.advance(conn);
        }
    }

    /// Chooses the groups of a client again, as soon as no attempt of it can be running.
    fn reroute(&mut self, conn: ConnId) {
        let client = &self.connections.parked.clients[&conn];
        let retries = &self.connections.router.flights.retries;
        let has_missed = retries.has_missed(&self.cluster.routes, client.route.group, client.identified_at);
        let may_run = client.sent.is_some()
            || client.is_in_doubt() && !has_missed
            || client.spread.as_deref().is_some_and(Spread::is_attempting);
        if !client.is_misrouted || may_run {
            return;
        }
        self.recall_probes(conn);
        let (Connections { parked, now, .. }, routes) = (&mut *self.connections, &self.cluster.routes);
        let mut client = parked.clients.remove(&conn).expect("it was just found");
        let route = routes.owner_of(Span::of_operation(client.blocking.operation.as_operation()).slots());
        client.spread = route.is_none().then(|| parked.spread(&client.blocking, routes, now.wall_ms));
        (client.route, client.is_misrouted, client.quiet_until) =
            (route.unwrap_or(client.route), false, Mono(0));
        client.identity = None;
        parked.clients.insert(conn, client);
    }

    /// Sends, recalls or answers the request of a client, and sets its alarm.
    fn advance(&mut self, conn: ConnId) {
        self.reroute(conn);
        let Connections { router, parked, now, .. } = self.connections;
        let (client, now) = (parked.clients.get_mut(&conn).expect("only parked clients advance"), now.mono);
        if client.end.is_none() && client.until.is_some_and(|until| until <= now) {
            (client.end, client.quiet_until) = (Some(End::Timeout), now);
        }
        if client.spread.is_some() {
            return self.advance_spread(conn);
        }
        let may_send = client.quiet_until <= now;
        let has_time = client.failing_since.is_some_and(|since| !router.flights.retries.is_overdue(since));
        let is_there = router.conns.get(conn).is_some_and(|it| it.phase == Phase::Open && !it.ended);
        match (client.sent, client.end) {
            (None, _) if client.is_in_doubt() && !has_time => {
                router.counters.retries_given_up += 1;
                return self.connections.answer_unserved(conn, End::Timeout);
            }
            // A client whose time is up during a failover gets one more attempt.
            (None, Some(end)) if !(client.is_in_doubt() || end == End::Timeout && has_time && is_there) => {
                return self.connections.answer_unserved(conn, end);
            }
            // A recall is repeated, because a full link drops it.
            (Some(sent), Some(_)) if may_send => {
                self.exchange.recall(sent);
                client.quiet_until = now.plus_millis(RESEND_MILLIS);
            }
            (None, _) if may_send => {
                if !client.is_in_doubt() && client.blocking.operation.as_operation().writes() {
                    client.identity = Some(router.flights.retries.identify_attempts(client.route.group));
                    client.identified_at = now;
                }
                let Client { place, command, identity, .. } = *client;
                let waiter =
                    Waiter::Parked { conn, place, command, role: identity.map(|identity| identity.role) };
                let park = Park { identity, ..park(&client.blocking, client.database, client.ticket) };
                client.sent =
                    Some(self.exchange.park(self.cluster, client.route, &park, waiter, &mut router.flights));
                (client.sent_at, client.quiet_until) = (now, now.plus_millis(RESEND_MILLIS));
                router.flights.park();
            }
            _ => {}
        }
        let alarm = match (client.sent, client.end) {
            (Some(_), None) => client.until,
            (_, Some(_)) => Some(client.quiet_until),
            (None, None) => {
                Some(client.until.map_or(client.quiet_until, |until| until.min(client.quiet_until)))
            }
        };
        parked.set_alarm(conn, alarm);
        if planted::is("timed-out-waiter-drops-element") && parked.clients[&conn].end == Some(End::Timeout) {
            self.connections.go_on(conn);
        }
    }
}
