//! Clients in a blocking command whose keys belong to several groups.
//!
//! No single leader can attempt such a command, so each attempt is a job of the coordinator. Between
//! attempts, each group holds a *probe*: a read that is answered when one of its keys has something.
//! An answered probe keeps the client's place in line until the attempt has ended.

use std::cell::Cell;
use std::rc::Rc;

use pinion_cluster::exchange::parking::{Park, Returned, Sent};
use pinion_cluster::routing::route::{Route, Routes};
use pinion_cluster::waiter::Waiter;
use pinion_command::Blocking;
use pinion_io::Mono;
use pinion_runtime::ConnId;
use pinion_state::operation::OperationBuf;
use pinion_state::{Key, Reply};

use super::{Client, End, RESEND_MILLIS, park};
use crate::connection::{Connections, Sender};

/// What a leader has replied to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probed {
    /// An attempt may succeed.
    Ready,
    /// An attempt may fail with the same error.
    Failed,
    /// The probe has come back, or was refused.
    Returned,
}

impl Probed {
    pub fn of(reply: Reply<'_>) -> Self {
        match reply {
            Reply::Error(error) if error.retryable() => Self::Returned,
            Reply::Error(_) => Self::Failed,
            _ if Returned::of(reply).is_some() => Self::Returned,
            _ => Self::Ready,
        }
    }
}

/// An attempt that the coordinator is to run.
pub struct DueAttempt {
    pub conn: ConnId,
    pub waiter: Waiter,
    pub database: u8,
    pub operation: OperationBuf,
    /// Set when the client no longer waits. The attempt then takes nothing.
    pub is_cancelled: Rc<Cell<bool>>,
}

/// One group in which a client waits.
struct Leg {
    route: Route,
    sent: Option<Sent>,
    /// What the last probe leaves with the leader if it is answered.
    reservation: Option<Sent>,
    quiet_until: Mono,
}

/// The state of such a client.
pub(super) struct Spread {
    legs: Vec<Leg>,
    /// Its place in the line of every group. The low bits tell this wait from the connection's earlier ones.
    ticket: u64,
    wants_attempt: bool,
    /// Cancels the attempt that runs.
    attempt: Option<Rc<Cell<bool>>>,
    /// Whether an attempt has found the keys empty.
    has_blocked: bool,
    has_attempted: bool,
}

impl Spread {
    pub fn new(blocking: &Blocking, routes: &Routes, ticket: u64) -> Self {
        let (mut legs, mut count) = (Vec::<Leg>::new(), 0);
        blocking.operation.as_operation().for_each_key(|key| {
            let route = routes.of_key(&key);
            if count < blocking.key_count && legs.iter().all(|leg| leg.route != route) {
                legs.push(Leg { route, sent: None, reservation: None, quiet_until: Mono(0) });
            }
            count += 1;
        });
        Self { legs, ticket, wants_attempt: true, attempt: None, has_blocked: false, has_attempted: false }
    }

    pub const fn is_attempting(&self) -> bool {
        self.attempt.is_some()
    }

    /// Notes the end of an attempt that has not answered the client.
    pub fn end_attempt(&mut self, has_blocked: bool) {
        (self.attempt, self.has_attempted) = (None, true);
        self.has_blocked |= has_blocked;
        self.wants_attempt |= !has_blocked;
    }
}

impl Connections {
    /// Takes the attempts that are due.
    pub fn take_due_attempts(&mut self) -> Vec<DueAttempt> {
        std::mem::take(&mut self.parked.due_attempts)
    }
}

impl Sender<'_> {
    /// Handles the replies to probes.
    pub(super) fn follow_probes(&mut self) {
        for (conn, wait, leg, probed) in std::mem::take(&mut self.connections.router.probed) {
            self.connections.router.flights.unpark();
            let client = self.connections.parked.clients.get_mut(&conn);
            let spread = client.and_then(|client| client.spread.as_deref_mut());
            let Some(spread) = spread.filter(|spread| spread.ticket as u32 == wait) else { continue };
            let leg = &mut spread.legs[usize::from(leg)];
            leg.sent = None;
            if probed == Probed::Ready {
                leg.quiet_until = Mono(0);
            }
            spread.wants_attempt |= probed != Probed::Returned;
            self.connections.parked.set_alarm(conn, Some(Mono(0)));
        }
    }

    /// Frees the leaders of a client's probes. One that misses this drops its probe after a few seconds.
    pub(super) fn recall_probes(&mut self, conn: ConnId) {
        let spread = self.connections.parked.clients.get(&conn).and_then(|client| client.spread.as_deref());
        let legs = spread.iter().flat_map(|spread| &spread.legs);
        legs.flat_map(|leg| [leg.sent, leg.reservation])
            .flatten()
            .for_each(|sent| self.exchange.recall(sent));
    }

    /// Begins an attempt, sends probes or answers the client, and sets its alarm.
    pub(super) fn advance_spread(&mut self, conn: ConnId) {
        let Connections { router, parked, now, .. } = self.connections;
        let (client, now) = (parked.clients.get_mut(&conn).expect("only parked clients advance"), now.mono);
        let Client { blocking, database, place, command, .. } = client;
        let spread = client.spread.as_deref_mut().expect("the caller has checked it");
        let mut alarm = client.until.filter(|_| client.end.is_none());
        let mut wake_at = |at: Mono| alarm = Some(alarm.map_or(at, |other| other.min(at)));
        // After a change of the ranges, a client whose time is up gets one attempt by the new routes.
        let is_there = router.conns.get(conn).is_some_and(|it| !it.ended && !it.is_gone());
        let is_due_attempt =
            !spread.has_attempted && is_there && !pinion_io::planted::is("rerouted-wait-fails");
        match (&spread.attempt, client.end.filter(|end| *end != End::Timeout || !is_due_attempt)) {
            (Some(is_cancelled), end) => is_cancelled.set(
                end.is_some_and(|end| spread.has_blocked || matches!(end, End::Closed | End::Denied(_))),
            ),
            (None, Some(end)) => {
                // A null is true if the keys were empty at any moment of the wait.
                client.failing_since = (!spread.has_blocked).then_some(now);
                self.recall_probes(conn);
                return self.connections.answer_unserved(conn, end);
            }
            (None, None)
                if spread.wants_attempt && client.failing_since.is_some() && now < client.quiet_until =>
            {
                wake_at(client.quiet_until);
            }
            (None, None) if spread.wants_attempt => {
                let waiter = Waiter::Parked { conn, place: *place, command: *command, role: None };
                let (operation, is_cancelled) = (blocking.operation.clone(), Rc::<Cell<bool>>::default());
                (spread.wants_attempt, spread.attempt) = (false, Some(is_cancelled.clone()));
                client.quiet_until = now.plus_millis(RESEND_MILLIS);
                parked.due_attempts.push(DueAttempt {
                    conn,
                    waiter,
                    database: *database,
                    operation,
                    is_cancelled,
                });
                router.flights.park();
            }
            (None, None) => {
                for (number, leg) in (0..).zip(&mut spread.legs).filter(|(_, leg)| leg.sent.is_none()) {
                    if now < leg.quiet_until {
                        wake_at(leg.quiet_until);
                        continue;
                    }
                    let is_selected = |key: Key<'_>| self.cluster.routes.of_key(&key) == leg.route;
                    let probe =
                        blocking.operation.as_operation().probe(is_selected).expect("it waits in that group");
                    let (operation, mut key_count) = (probe.as_operation(), 0);
                    operation.for_each_key(|_| key_count += 1);
                    let park = Park { operation, key_count, ..park(blocking, *database, spread.ticket) };
                    let waiter = Waiter::Probe { conn, wait: spread.ticket as u32, leg: number };
                    leg.reservation.into_iter().for_each(|reservation| self.exchange.recall(reservation));
                    let sent =
                        self.exchange.park(self.cluster, leg.route, &park, waiter, &mut router.flights);
                    (leg.sent, leg.reservation) = (Some(sent), Some(sent.reservation(spread.ticket)));
                    leg.quiet_until = now.plus_millis(RESEND_MILLIS);
                    router.flights.park();
                }
            }
        }
        parked.set_alarm(conn, alarm);
    }
}
