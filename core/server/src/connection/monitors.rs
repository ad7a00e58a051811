//! MONITOR: streams the commands of all clients to the monitors on every core.
//!
//! [`Traffic`] lists the cores that have monitors. Without monitors, a command costs one flag check.
//! A core collects the lines of a turn and sends one message to each core with monitors. MONITOR
//! replies after every core knows of the new monitor.
//!
//! | limit | monitors that are disconnected beyond it |
//! |---|---|
//! | lines of one core in one turn: [`MONITOR_BYTES_MAX`] | all |
//! | the memory budget for messages between cores | those on the receiving core |
//! | unread output: [`MONITOR_BYTES_MAX`], and the reply budget | the one that does not read |

use pinion_cluster::exchange::message;
use pinion_command::{CommandId, Label};
use pinion_mesh::publish::Seen;
use pinion_protocol::resp::Request;
use pinion_runtime::{ConnId, Outbox};

use super::Connections;
use super::clients::{Traffic, write_command};
use super::conn::Monitoring;

/// Bytes of lines that a monitor may leave untaken.
const MONITOR_BYTES_MAX: usize = 8 << 20;

/// The MONITOR state of one core.
pub struct Monitors {
    /// The pause and the monitors of all cores, as of this turn.
    pub traffic: Seen<Traffic>,
    /// Whether any core has a monitor.
    pub monitored: bool,
    /// Whether a monitor or a pause takes commands off the fast path.
    pub directed: bool,
    /// The monitors on this core.
    local: Vec<ConnId>,
    /// The lines of this turn.
    pub shown: Vec<u8>,
}

impl Monitors {
    pub const fn new(traffic: Seen<Traffic>) -> Self {
        Self { traffic, monitored: false, directed: false, local: Vec::new(), shown: Vec::new() }
    }
}

impl Connections {
    /// Changes what holds for the commands of all clients. On this core it holds at once.
    pub fn direct(&mut self, change: impl FnOnce(&Traffic) -> Traffic) {
        let changed =
            self.monitors.traffic.published().update(|old| Ok::<_, std::convert::Infallible>(change(old)));
        changed.expect("nothing refuses it");
        self.refresh_traffic();
    }

    /// Registers a monitor, and returns whether it is new. A repeated MONITOR gets no reply, as in Redis.
    pub fn add_monitor(&mut self, conn: ConnId) -> bool {
        let Some(connection) = self.router.conns.get_mut(conn) else { return false };
        if connection.monitoring != Monitoring::No {
            self.answer(conn, |_| {});
            return false;
        }
        connection.monitoring = Monitoring::Soon;
        self.monitors.local.push(conn);
        self.publish_monitors();
        true
    }

    fn publish_monitors(&mut self) {
        let (core, count) = (self.core.0, self.monitors.local.len());
        self.direct(|traffic| traffic.with_monitors(core, count));
    }

    /// Starts to send lines to a monitor, once every core knows of it.
    pub fn begin_monitoring(&mut self, conn: ConnId) {
        if let Some(connection) = self.router.conns.get_mut(conn)
            && connection.monitoring == Monitoring::Soon
        {
            connection.monitoring = Monitoring::Yes;
        }
    }

    /// A client is no monitor any more, if it was one.
    pub fn end_monitoring(&mut self, conn: ConnId) {
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        if std::mem::replace(&mut connection.monitoring, Monitoring::No) != Monitoring::No {
            self.monitors.local.retain(|&monitor| monitor != conn);
            self.publish_monitors();
        }
    }

    /// Whether a client is a monitor. As at the oracle, monitors touch no keys.
    pub fn is_monitor(&self, conn: ConnId) -> bool {
        self.monitors.monitored
            && self.router.conns.get(conn).is_some_and(|conn| conn.monitoring != Monitoring::No)
    }

    /// Adds a command that was begun to what monitors are shown in this turn.
    #[cold]
    pub fn show(&mut self, conn: ConnId, command: CommandId, request: &Request<'_>) {
        let is_secret = Label::of(command, request).spec().is_none_or(|spec| spec.has_flag("admin"));
        if is_secret || self.monitors.shown.len() > MONITOR_BYTES_MAX {
            return;
        }
        if let Some(connection) = self.router.conns.get(conn) {
            write_command(
                connection.session.client.database,
                command,
                request,
                &connection.session.peer,
                self.now.wall_ms,
                &mut self.monitors.shown,
            );
        }
    }

    /// Gives the lines of this turn to all monitors.
    pub fn show_to_monitors(&mut self, outbox: &mut Outbox) {
        if self.monitors.shown.is_empty() {
            return;
        }
        let lines = std::mem::take(&mut self.monitors.shown);
        let traffic = self.monitors.traffic.snapshot().clone();
        for core in traffic.monitors.keys().copied().filter(|&core| core != self.core.0) {
            // No line of many is left out in silence: without room for them the monitors there are closed.
            let whole = lines.len() <= MONITOR_BYTES_MAX && self.router.transit.has_room(0, lines.len());
            let mut message = outbox.buffer();
            message::put_shown(&mut message, if whole { &lines } else { b"" });
            self.router.transit.depart(message.len());
            outbox.message(pinion_state::CoreId(core), message);
        }
        self.take_shown(if lines.len() <= MONITOR_BYTES_MAX { &lines } else { b"" });
    }

    /// Gives lines to the monitors of this core; none: some were lost.
    pub fn take_shown(&mut self, lines: &[u8]) {
        for conn in self.monitors.local.clone() {
            let Some(connection) = self.router.conns.get(conn) else { continue };
            if connection.monitoring != Monitoring::Yes {
                continue;
            }
            let fits = connection.reply_bytes() + lines.len() <= MONITOR_BYTES_MAX;
            if lines.is_empty() || !fits || !self.router.push(conn, lines) {
                self.cut_for_untaken(conn);
            }
        }
    }
}

impl Traffic {
    /// The same with another number of monitors on a core.
    fn with_monitors(&self, core: u16, count: usize) -> Self {
        let mut changed = self.clone();
        changed.monitors.insert(core, count);
        changed.monitors.retain(|_, count| *count > 0);
        changed
    }
}
