//! Clients in a blocking command, such as BLPOP or XREAD with BLOCK.
//!
//! The [leader](crate::exchange::parking) holds the request and attempts it. This side sends it again
//! whenever it comes back unanswered. A timeout, CLIENT UNBLOCK or a disconnect only recalls the
//! request. The client is answered when the leader has replied, so that no element is dropped.

use std::collections::{BTreeMap, BTreeSet};

use pinion_shard::{Reply, ReplyError};
use pinion_wal::Mono;

use super::conn::{Halt, Place};
use super::waiter::Waiter;
use super::{Connections, Sender};
use crate::cluster::route::Route;
use crate::command::{Awaited, Blocking, CommandError, CommandId, encode};
use crate::exchange::parking::{Park, Returned, Sent, Supply};
use crate::{ConnId, planted};

/// The least time between two messages about one request.
const RESEND_MILLIS: u64 = 20;
/// The limits on [`Park::held_bytes`], for one request and for all clients of a core.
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
    /// The server closes the connection.
    Closed,
}

/// What became of a request that was sent.
pub enum Outcome {
    /// The client has its reply.
    Answered,
    /// Nothing was available.
    Returned(Returned),
    /// The group could not attempt it.
    Refused,
}

struct Client {
    blocking: Blocking,
    command: CommandId,
    place: Place,
    route: Route,
    database: u8,
    ticket: u64,
    /// The bytes that count against the limit.
    bytes: usize,
    until: Option<Mono>,
    end: Option<End>,
    /// Where the request is, while its reply is outstanding.
    sent: Option<Sent>,
    was_refused: bool,
    /// The next message about the request leaves no sooner.
    quiet_until: Mono,
    alarm: Option<Mono>,
}

fn park(blocking: &Blocking, database: u8, ticket: u64) -> Park<'_> {
    let (supply, consumer_group) = match &blocking.awaited {
        Awaited::List => (Supply::List, &[][..]),
        Awaited::SortedSet => (Supply::SortedSet, &[][..]),
        Awaited::Entries => (Supply::Entries, &[][..]),
        Awaited::GroupEntries(name) => (Supply::GroupEntries, &name[..]),
    };
    let (operation, key_count) = (blocking.operation.as_operation(), blocking.key_count);
    Park { operation, database, ticket, supply, consumer_group, key_count }
}

/// The clients of one core that are in a blocking command.
#[derive(Default)]
pub struct ParkedClients {
    clients: BTreeMap<ConnId, Client>,
    /// When each client needs attention.
    alarms: BTreeSet<(Mono, ConnId)>,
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

    /// Ends the wait of a client, unless an attempt answers it first. Returns whether it was waiting.
    pub fn end(&mut self, conn: ConnId, end: End) -> bool {
        let Some(client) = self.clients.get_mut(&conn).filter(|client| client.end.is_none()) else {
            return false;
        };
        (client.end, client.quiet_until) = (Some(end), Mono(0));
        self.set_alarm(conn, Some(Mono(0)));
        true
    }
}

impl Connections {
    fn leave_parking(&mut self, conn: ConnId) {
        self.parked.set_alarm(conn, None);
        self.parked.bytes -= self.parked.clients.remove(&conn).map_or(0, |client| client.bytes);
        self.go_on(conn);
    }

    /// Answers a client whose request is not with a leader.
    fn answer_unserved(&mut self, conn: ConnId, end: End) {
        let Client { place, command, was_refused, .. } = self.parked.clients[&conn];
        let flight = self.own_flight();
        self.router.answer_place(conn, place, flight, |encoder| match end {
            // A null would claim that the keys were empty.
            End::Timeout if !was_refused => encoder.null_array(),
            End::Timeout | End::Closed => encode(command, Reply::Error(ReplyError::TryAgain), encoder),
            End::Unblocked => encoder.error(b"UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        });
        self.leave_parking(conn);
    }
}

impl Sender<'_> {
    /// Begins a blocking command. The connection runs no further command until it is answered.
    pub fn block(&mut self, conn: ConnId, command: CommandId, route: Route, blocking: Blocking) {
        let Connections { router, parked, now, .. } = self.connections;
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        let (database, has_ended) = (connection.session.client.database, connection.ended);
        let bytes = park(&blocking, database, 0).held_bytes();
        if bytes > REQUEST_BYTES_MAX || parked.bytes + bytes > CORE_BYTES_MAX {
            return self
                .connections
                .refuse(conn, if bytes > REQUEST_BYTES_MAX { &TOO_LONG } else { &TOO_MANY });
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
        let client = Client {
            blocking,
            command,
            place,
            route,
            database,
            ticket: 0,
            bytes,
            until,
            end: None,
            sent: None,
            was_refused: false,
            quiet_until: Mono(0),
            alarm: None,
        };
        parked.bytes += bytes;
        parked.clients.insert(conn, client);
        self.connections.halt(conn, Halt::Parked);
        self.advance(conn);
        if has_ended {
            self.connections.parked.end(conn, End::Timeout);
        }
    }

    /// Handles the replies that came, and the clients whose alarm is due.
    pub fn follow_parked(&mut self) {
        for (conn, outcome) in std::mem::take(&mut self.connections.router.parked_outcomes) {
            self.connections.router.flights.unpark();
            let client = self.connections.parked.clients.get_mut(&conn).expect("it stays until its reply");
            (client.sent, client.was_refused) = (None, matches!(outcome, Outcome::Refused));
            match outcome {
                Outcome::Answered => {
                    self.connections.leave_parking(conn);
                    continue;
                }
                Outcome::Returned(Returned { operation, ticket }) => {
                    // The pause is only for a request that keeps coming back unchanged.
                    if client.blocking.operation != operation {
                        client.quiet_until = Mono(0);
                    }
                    (client.blocking.operation, client.ticket) = (operation, ticket);
                }
                Outcome::Refused => {}
            }
            self.advance(conn);
        }
        while let Some(&(at, conn)) = self.connections.parked.alarms.first()
            && at <= self.connections.now.mono
        {
            self.advance(conn);
        }
    }

    /// Sends, recalls or answers the request of a client, and sets its alarm.
    fn advance(&mut self, conn: ConnId) {
        let Connections { router, parked, now, .. } = self.connections;
        let (client, now) = (parked.clients.get_mut(&conn).expect("only parked clients advance"), now.mono);
        if client.end.is_none() && client.until.is_some_and(|until| until <= now) {
            (client.end, client.quiet_until) = (Some(End::Timeout), now);
        }
        let may_send = client.quiet_until <= now;
        match (client.sent, client.end) {
            (None, Some(end)) => return self.connections.answer_unserved(conn, end),
            // A recall is repeated, because a full link drops it.
            (Some(sent), Some(_)) if may_send => {
                if !planted::is("blocked-client-not-recalled") {
                    self.exchange.recall(sent);
                }
                client.quiet_until = now.plus_millis(RESEND_MILLIS);
            }
            (None, None) if may_send => {
                let waiter = Waiter::Parked { conn, place: client.place, command: client.command };
                let park = park(&client.blocking, client.database, client.ticket);
                client.sent =
                    Some(self.exchange.park(self.cluster, client.route, &park, waiter, &mut router.flights));
                client.quiet_until = now.plus_millis(RESEND_MILLIS);
                router.flights.park();
            }
            _ => {}
        }
        let alarm = match (client.sent, client.end) {
            (Some(_), None) => client.until,
            (Some(_), Some(_)) => Some(client.quiet_until),
            (None, _) => Some(client.until.map_or(client.quiet_until, |until| until.min(client.quiet_until))),
        };
        parked.set_alarm(conn, alarm);
        if planted::is("timed-out-waiter-drops-element") && parked.clients[&conn].end == Some(End::Timeout) {
            self.connections.go_on(conn);
        }
    }
}
