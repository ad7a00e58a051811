//! MONITOR: what clients send is shown to those who watch, on whichever core.
//!
//! Which cores have monitors is published ([`Traffic`](crate::clients::Traffic)); without any, a command pays one look at a
//! flag. A core gathers the lines of a turn and gives them to its own monitors and, in one message each, to the other cores
//! that have some. A monitor is told that it is one when every core knows.
//!
//! | bound | what happens beyond |
//! |---|---|
//! | lines of one core and turn: [`MONITOR_BYTES_MAX`] | all monitors are closed: they would miss some |
//! | lines between cores: the budget of replies under way | those of that core are closed |
//! | what a monitor has not taken: [`MONITOR_BYTES_MAX`], and the budget of all replies | it is closed |

use crate::cluster::owner::Owner;
use crate::command::CommandId;
use crate::command::Label;
use crate::connection::clients::{Traffic, write_command};
use crate::connection::conn::Monitoring;
use crate::connection::gathering::Report;
use crate::exchange::message::{self, Subject};
use crate::protocol::resp::Request;
use crate::turn::Core;
use crate::{ConnId, Outbox};

/// Bytes of lines that a monitor may leave untaken.
const MONITOR_BYTES_MAX: usize = 8 << 20;

impl<O: Owner> Core<O> {
    /// MONITOR. Who is a monitor already gets no answer, as at the oracle.
    pub(crate) fn monitor(&mut self, conn: ConnId, command: CommandId) {
        let Some(connection) = self.desk.conns.get_mut(conn) else { return };
        if connection.monitoring != Monitoring::No {
            let flight = self.own_flight();
            return self.answer_here(conn, flight, |_| {});
        }
        connection.monitoring = Monitoring::Soon;
        self.monitors.push(conn);
        let core = self.id.0;
        self.direct(|traffic| traffic.watched_by(core));
        self.ask_cores(conn, command, Report::Monitor, Subject::Look, &[]);
    }

    /// Every core shows what its clients send: from the reply on, the lines come.
    pub(crate) fn begin_monitoring(&mut self, conn: ConnId) {
        if let Some(connection) = self.desk.conns.get_mut(conn)
            && connection.monitoring == Monitoring::Soon
        {
            connection.monitoring = Monitoring::Yes;
        }
    }

    /// A client is no monitor any more, if it was one.
    pub(crate) fn end_monitoring(&mut self, conn: ConnId) {
        let Some(connection) = self.desk.conns.get_mut(conn) else { return };
        if std::mem::replace(&mut connection.monitoring, Monitoring::No) != Monitoring::No {
            self.monitors.retain(|&monitor| monitor != conn);
            let core = self.id.0;
            self.direct(|traffic| traffic.unwatched_by(core));
        }
    }

    /// Whether a client is a monitor. As at the oracle, monitors touch no keys.
    pub(crate) fn is_monitor(&self, conn: ConnId) -> bool {
        self.monitored && self.desk.conns.get(conn).is_some_and(|conn| conn.monitoring != Monitoring::No)
    }

    /// Adds a command that was begun to what monitors are shown in this turn.
    #[cold]
    pub(crate) fn show(&mut self, conn: ConnId, command: CommandId, request: &Request<'_>) {
        let is_secret = Label::of(command, request).spec().is_none_or(|spec| spec.has_flag("admin"));
        if is_secret || self.shown.len() > MONITOR_BYTES_MAX {
            return;
        }
        if let Some(connection) = self.desk.conns.get(conn) {
            write_command(command, request, &connection.session.peer, self.now.wall_ms, &mut self.shown);
        }
    }

    /// Gives the lines of this turn to all monitors.
    pub(crate) fn show_to_monitors(&mut self, outbox: &mut Outbox) {
        if self.shown.is_empty() {
            return;
        }
        let lines = std::mem::take(&mut self.shown);
        let traffic = self.traffic.snapshot().clone();
        for core in traffic.watching().filter(|&core| core != self.id.0) {
            // No line of many is left out in silence: without room for them the monitors there are closed.
            let whole = lines.len() <= MONITOR_BYTES_MAX && self.desk.transit.has_room(0, lines.len());
            let mut message = outbox.buffer();
            message::put_shown(&mut message, if whole { &lines } else { b"" });
            self.desk.transit.depart(message.len());
            outbox.message(crate::CoreId(core), message);
        }
        self.take_shown(if lines.len() <= MONITOR_BYTES_MAX { &lines } else { b"" });
        self.spare.give(lines);
    }

    /// Gives lines to the monitors of this core; none: some were lost.
    pub(crate) fn take_shown(&mut self, lines: &[u8]) {
        for conn in self.monitors.clone() {
            let Some(connection) = self.desk.conns.get(conn) else { continue };
            if connection.monitoring != Monitoring::Yes {
                continue;
            }
            let fits = connection.reply_bytes() + lines.len() <= MONITOR_BYTES_MAX;
            if lines.is_empty() || !fits || !self.desk.push(conn, lines) {
                self.cut_for_untaken(conn);
            }
        }
    }
}

impl Traffic {
    /// The same with one more monitor on a core.
    fn watched_by(&self, core: u16) -> Self {
        let mut changed = self.clone();
        *changed.monitors.entry(core).or_default() += 1;
        changed
    }

    /// The same with one less.
    fn unwatched_by(&self, core: u16) -> Self {
        let mut changed = self.clone();
        let left = changed.monitors.get(&core).map_or(0, |count| count - 1);
        if left == 0 {
            changed.monitors.remove(&core)
        } else {
            changed.monitors.insert(core, left)
        };
        changed
    }

    /// Cores with monitors.
    fn watching(&self) -> impl Iterator<Item = u16> + '_ {
        self.monitors.keys().copied()
    }
}
