//! Disconnects clients that do not read, when reply memory is short.
//!
//! | shortage | disconnected |
//! |---|---|
//! | [urgent](Urgency::High) | clients that read nothing between two probes, largest first, until half of the memory is free |
//! | any | the largest client that has read nothing, or less than half, for 10 seconds; one per second |
//!
//! The core learns only of completed sends. So the host decides whether a client has read since its last probe.
//! An urgent shortage also probes closing connections, which keep their output for seconds.

use pinion_io::Mono;
use pinion_runtime::budget::memory_budget::{Pressure, Urgency};
use pinion_runtime::{ConnId, Outbox};

use super::Connections;
use super::conn::{Connection, LONG_BYTES, Phase};

/// The least time between two probes of a client, and between its last completed send and a probe.
const PROBE_MILLIS: u64 = 300;
/// The time between two searches for clients to probe, during an urgent shortage.
const URGENT_LOOK_MILLIS: u64 = 50;
/// The same during any shortage. The memory of a disconnected client is free by then.
const LOOK_MILLIS: u64 = 1_000;
const UNREAD_MILLIS_MAX: u64 = 10_000;

/// Whether [`UNREAD_MILLIS_MAX`] have passed since `time`.
pub fn is_long_ago(time: Mono, now: Mono) -> bool {
    now >= time.plus_millis(UNREAD_MILLIS_MAX)
}

fn may_probe(connection: &Connection, now: Mono) -> bool {
    connection.unsent_bytes > 0
        && now >= connection.taken_at.max(connection.probed_at).plus_millis(PROBE_MILLIS)
}

/// When a core looks for such clients.
pub struct Looks {
    pressure: Pressure,
    next: Mono,
    next_urgent: Mono,
    /// Whether the last turn has found an urgent shortage to which this core contributes.
    is_urgent: bool,
}

impl Looks {
    pub fn new(pressure: Pressure) -> Self {
        Self { pressure, next: Mono::default(), next_urgent: Mono::default(), is_urgent: false }
    }
}

impl Connections {
    #[inline]
    pub fn disconnect_under_pressure(&mut self, outbox: &mut Outbox) {
        self.reclaim_input_overdraft();
        let own = self.router.take_pressure();
        if own.is_some() || self.looks.is_urgent || self.router.takes_from_siblings() {
            self.relieve(own, outbox);
        }
    }

    #[cold]
    fn relieve(&mut self, own: Option<Urgency>, outbox: &mut Outbox) {
        let now = self.now.mono;
        own.into_iter().for_each(|urgency| self.looks.pressure.tell(urgency, now));
        let urgency = self.looks.pressure.told(now);
        self.looks.is_urgent = urgency == Some(Urgency::High) && self.router.excess_bytes() > 0;
        if urgency.is_some() && now >= self.looks.next {
            self.looks.next = now.plus_millis(LOOK_MILLIS);
            self.disconnect_slowest(outbox);
        }
        if self.looks.is_urgent && now >= self.looks.next_urgent {
            self.looks.next_urgent = now.plus_millis(URGENT_LOOK_MILLIS);
            self.probe_largest(outbox);
        }
    }

    fn disconnect_slowest(&mut self, outbox: &mut Outbox) {
        let now = self.now.mono;
        let is_idle = |conn: &Connection| may_probe(conn, now) && is_long_ago(conn.taken_at, now);
        let is_behind =
            |conn: &Connection| conn.arrears.is_some_and(|arrears| is_long_ago(arrears.since, now));
        let suspects = self
            .router
            .conns
            .iter_mut()
            .filter(|conn| conn.phase != Phase::Closing && (is_idle(conn) || is_behind(conn)));
        let Some(connection) = suspects.max_by_key(|conn| conn.unsent_bytes) else { return };
        let conn = connection.id;
        if is_idle(connection) {
            (connection.taken_at, connection.probed_at) = (now, now);
            outbox.break_idle(conn);
        } else {
            self.cut_for_untaken(conn);
        }
    }

    fn probe_largest(&mut self, outbox: &mut Outbox) {
        let (now, mut excess_bytes) = (self.now.mono, self.router.excess_bytes());
        // The link of a gateway carries the requests of many clients.
        let is_suspect = |conn: &&Connection| {
            conn.unsent_bytes >= LONG_BYTES && may_probe(conn, now) && !conn.session.peer.is_gateway()
        };
        let suspects = self.router.conns.iter().filter(is_suspect);
        let mut suspects: Vec<(usize, ConnId)> = suspects.map(|conn| (conn.unsent_bytes, conn.id)).collect();
        suspects.sort_unstable();
        while let Some((bytes, conn)) = suspects.pop().filter(|_| excess_bytes > 0) {
            excess_bytes = excess_bytes.saturating_sub(bytes);
            self.router.conns.get_mut(conn).into_iter().for_each(|connection| connection.probed_at = now);
            outbox.break_idle(conn);
        }
    }

    /// When this core must look again, because other cores may need its memory.
    #[inline]
    pub(super) fn next_look_for_pressure(&self) -> Option<Mono> {
        if self.looks.is_urgent {
            return Some(self.looks.next_urgent);
        }
        let holds_shared_memory =
            self.router.takes_from_siblings() || self.intake.partial_commands.borrower().is_some();
        holds_shared_memory.then(|| self.now.mono.plus_millis(PROBE_MILLIS))
    }
}
