//! Disconnects idle clients and clients that do not read their replies.
//!
//! | setting | disconnects a client that |
//! |---|---|
//! | `timeout` | neither sent nor read for this long, awaits no reply and is neither a monitor nor a subscriber |
//! | `client-output-buffer-limit`, hard | has this many unread bytes |
//! | `client-output-buffer-limit`, soft | has this many unread bytes for longer than the limit's time |
//!
//! Within these limits, a client that keeps sending without reading gets
//! [more room](super::conn::Connection::excused_bytes).
//!
//! A heap holds the earliest time at which each check can fail. Client activity does not touch the
//! heap. A check that comes too early schedules itself again.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use pinion_config::ClientRules;
use pinion_io::Mono;
use pinion_runtime::ConnId;
use pinion_runtime::budget::memory_budget::Urgency;

use super::Connections;
use super::conn::{Connection, Monitoring, Phase, UNSENT_BYTES_MAX};
use super::pressure::is_long_ago;

/// The timers of closed connections are dropped when there are this many.
const STALE_LOOKS_MAX: usize = 1_024;

/// A stopped client that reads nothing for this long counts as still sending. The time grows by as much with each
/// doubling of its unread output, so that a slow reader gains little.
const DEADLOCK_MILLIS: u64 = 250;
/// A core excuses one client in this time, so that it sees the resulting replies before the next.
const EXCUSE_MILLIS: u64 = 5;
/// A refused request has ended when its client has sent nothing for this many milliseconds.
const DISCARD_SILENCE_MILLIS: u64 = 1_000;
/// After a refused reply, the reads of its connection run one at a time for this many milliseconds.
const THROTTLE_MILLIS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum For {
    Silence,
    /// Replies above the soft limit.
    Untaken,
    /// A client that sends on and takes nothing.
    Deadlock,
    /// The end of a refused request.
    Discard,
    /// The end of the throttling that follows a refused reply.
    Throttle,
}

/// The timers of a core's connections.
#[derive(Default)]
pub struct Timeouts {
    looks: BinaryHeap<Reverse<(Mono, ConnId, For)>>,
    /// The `timeout` that the looks follow, in seconds; 0: none.
    timeout_secs: u32,
    /// Nobody is excused before.
    next_excuse: Mono,
}

impl Timeouts {
    pub fn next_look(&self) -> Option<Mono> {
        self.looks.peek().map(|Reverse((due, ..))| *due)
    }

    /// Looks whether a connection and its client wait for each other, when they may have done so for long enough.
    pub fn watch(&mut self, connection: &mut Connection, earliest: Mono) {
        if !std::mem::replace(&mut connection.watched, true) {
            let due = self.excusable_at(connection).max(earliest);
            self.looks.push(Reverse((due, connection.id, For::Deadlock)));
        }
    }

    /// Schedules the check whether a client has stopped sending its refused request.
    pub fn await_end_of_request(&mut self, conn: ConnId, heard_at: Mono) {
        self.looks.push(Reverse((heard_at.plus_millis(DISCARD_SILENCE_MILLIS), conn, For::Discard)));
    }

    fn excusable_at(&self, connection: &Connection) -> Mono {
        let doublings = (connection.unsent_bytes / UNSENT_BYTES_MAX).max(1).ilog2();
        connection.taken_at.plus_millis(DEADLOCK_MILLIS * u64::from(1 + doublings)).max(self.next_excuse)
    }
}

/// When a connection has been silent for too long.
fn silent_until(connection: &Connection, timeout_secs: u32) -> Mono {
    Mono(connection.session.active_ms * 1_000_000).plus_millis(u64::from(timeout_secs) * 1_000)
}

impl Connections {
    /// Follows a `timeout` that changed: every connection is looked at anew.
    pub fn follow_timeout(&mut self, rules: &ClientRules) {
        let timeout_secs = rules.timeout_secs;
        if std::mem::replace(&mut self.timeouts.timeout_secs, timeout_secs) == timeout_secs {
            return;
        }
        self.timeouts.looks.retain(|Reverse((_, _, why))| *why != For::Silence);
        if timeout_secs > 0 {
            let looks = self
                .router
                .conns
                .iter()
                .map(|conn| Reverse((silent_until(conn, timeout_secs), conn.id, For::Silence)));
            self.timeouts.looks.extend(looks);
        }
    }

    /// Looks at a new connection when it may have been silent for too long.
    pub fn start_idle_timeout(&mut self, conn: ConnId) {
        let Timeouts { looks, timeout_secs, .. } = &mut self.timeouts;
        if *timeout_secs == 0 {
            return;
        }
        if looks.len() >= 2 * self.router.conns.len() + STALE_LOOKS_MAX {
            looks.retain(|Reverse((_, conn, _))| self.router.conns.get(*conn).is_some());
        }
        looks.push(Reverse((
            self.now.mono.plus_millis(u64::from(*timeout_secs) * 1_000),
            conn,
            For::Silence,
        )));
    }

    /// Looks at the connections whose time may have come.
    pub fn check_timeouts(&mut self, rules: &ClientRules) {
        while let Some(conn) = self.router.throttled.pop() {
            let until = self.now.mono.plus_millis(THROTTLE_MILLIS);
            self.timeouts.looks.push(Reverse((until, conn, For::Throttle)));
        }
        while let Some(&Reverse((due, conn, why))) = self.timeouts.looks.peek()
            && due <= self.now.mono
        {
            self.timeouts.looks.pop();
            match why {
                For::Silence => self.look_for_silence(conn),
                For::Untaken => {
                    self.router.conns.get_mut(conn).into_iter().for_each(|it| it.suspected = false);
                    self.limit_untaken(conn, rules);
                }
                For::Deadlock => self.look_for_deadlock(conn),
                For::Discard => self.look_for_end_of_request(conn),
                For::Throttle => {
                    if let Some(connection) = self.router.conns.get_mut(conn) {
                        connection.expected_bytes_min = 0;
                    }
                }
            }
        }
    }

    fn look_for_end_of_request(&mut self, conn: ConnId) {
        let Some(connection) = self.router.conns.get(conn) else { return };
        let Some(until) = connection.discard_until else { return };
        let heard_at = Mono(connection.session.active_ms * 1_000_000);
        if self.now.mono < heard_at.plus_millis(DISCARD_SILENCE_MILLIS).min(until) {
            self.timeouts.await_end_of_request(conn, heard_at);
        } else {
            self.drain(conn);
        }
    }

    fn look_for_silence(&mut self, conn: ConnId) {
        let timeout_secs = self.timeouts.timeout_secs;
        let Some(connection) = self.router.conns.get(conn).filter(|conn| conn.phase != Phase::Closing) else {
            return;
        };
        let until = silent_until(connection, timeout_secs);
        // Who waits for the server, or only watches, is not the one that is silent.
        let is_silent = connection.ring.is_empty()
            && !connection.is_blocked()
            && !connection.is_subscriber()
            && connection.monitoring == Monitoring::No;
        let again = if is_silent { until } else { self.now.mono.plus_millis(1_000).max(until) };
        if again > self.now.mono {
            return self.timeouts.looks.push(Reverse((again, conn, For::Silence)));
        }
        self.router.counters.clients_timed_out += 1;
        self.cut(conn);
    }

    fn look_for_deadlock(&mut self, conn: ConnId) {
        let (now, spare_bytes) = (self.now.mono, self.router.spare_bytes());
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        connection.watched = false;
        if !connection.may_be_deadlocked() {
            return;
        }
        if now < self.timeouts.excusable_at(connection) {
            self.timeouts.watch(connection, now);
        } else if spare_bytes < UNSENT_BYTES_MAX + connection.newest_bytes.unwrap_or(0) {
            self.timeouts.watch(connection, now.plus_millis(DEADLOCK_MILLIS));
            // Nobody waits for ever: who holds the most is closed in time, be it this one. One that reads does not wait.
            if connection.arrears.is_none() || is_long_ago(connection.taken_at, now) {
                self.router.press(Urgency::Low);
            }
        } else {
            connection.excuse();
            self.timeouts.next_excuse = now.plus_millis(EXCUSE_MILLIS);
            self.router.list(conn);
        }
    }

    pub fn cut_for_untaken(&mut self, conn: ConnId) {
        self.router.counters.clients_cut += 1;
        self.cut(conn);
    }

    /// Applies `client-output-buffer-limit`.
    #[cold]
    pub fn limit_untaken(&mut self, conn: ConnId, rules: &ClientRules) {
        let Some(connection) = self.router.conns.get_mut(conn).filter(|it| !it.cut) else { return };
        let (limit, now) = (rules.output.of(connection.is_subscriber()), self.now.mono);
        let bytes = connection.reply_bytes() as u64;
        let reaches = |limit_bytes| limit_bytes > 0 && bytes >= limit_bytes;
        let since = reaches(limit.soft_bytes).then(|| connection.above_soft_since.unwrap_or(now));
        connection.above_soft_since = since;
        // Even with a time of 0, the reply is offered to the client first.
        let until = since.map(|since| since.plus_millis((u64::from(limit.soft_secs) * 1_000).max(1)));
        if reaches(limit.hard_bytes) || until.is_some_and(|until| until <= now) {
            self.cut_for_untaken(conn);
        } else if let Some(until) = until
            && !std::mem::replace(&mut connection.suspected, true)
        {
            self.timeouts.looks.push(Reverse((until, conn, For::Untaken)));
        }
    }
}
