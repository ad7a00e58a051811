//! Clients that are blocked by CLIENT PAUSE, WAIT or DEBUG SLEEP.
//!
//! The core parses no further input of a blocked connection. It keeps receiving a small amount, so
//! that it notices a disconnect. Parsing resumes where it stopped.
//!
//! WAIT ends when [enough replicas](super::wait) store the client's writes, at its timeout, on CLIENT
//! UNBLOCK, or when the client closes its sending side.

use std::collections::BTreeSet;

use pinion_cluster::waiter::SequenceNumber;
use pinion_command::transaction::Transaction;
use pinion_command::{Action, ClientAsk, CommandError, CommandId, Kind, Label, TransactionAsk};
use pinion_io::Mono;
use pinion_protocol::resp::Encoder;
use pinion_runtime::ConnId;

use super::Connections;
use super::clients::Pause;
use super::conn::WaitReason;
use super::parked::End;
use super::wait::Census;

/// The answer to WAIT or WAITAOF when so many replicas have a write, or to DEBUG SLEEP.
fn waited(command: Label, copies: Option<i64>, encoder: &mut Encoder<'_>) {
    let Some(copies) = copies else { return encoder.ok() };
    if command.name() == "waitaof" {
        // The leader counts as the local copy.
        encoder.array(2);
        encoder.integer(1);
    }
    encoder.integer(copies);
}

/// The blocked clients of one core.
#[derive(Default)]
pub struct Blocked {
    /// The CLIENT PAUSE in force.
    pause: Option<Pause>,
    /// The connections in WAIT or DEBUG SLEEP, ordered by deadline.
    awaiting: BTreeSet<(Mono, ConnId)>,
    /// The replica counts for WAIT.
    pub census: Census,
    /// The least number of other nodes that store every acknowledged write.
    quorum_copies: i64,
}

impl Connections {
    /// Sets the number of replicas for which WAIT need not ask the leaders.
    pub fn set_quorum_copies(&mut self, copies: usize) {
        self.blocked.quorum_copies = i64::try_from(copies).expect("a cluster has few nodes");
    }

    /// Takes over a pause that began, changed or ended. Once a turn, and when this core changes it itself.
    pub fn refresh_traffic(&mut self) {
        let changed = self.monitors.traffic.look();
        let pause = self.monitors.traffic.pause.filter(|pause| self.now.mono < pause.until);
        if !changed && pause == self.blocked.pause {
            return;
        }
        self.blocked.pause = pause;
        self.monitors.monitored = !self.monitors.traffic.monitors.is_empty();
        self.monitors.directed = self.monitors.monitored || pause.is_some();
        self.resume_paused();
    }

    /// Dispatches the command of one client again, if it is held back.
    pub fn resume_client(&mut self, conn: ConnId) {
        if self.router.conns.get(conn).is_some_and(|connection| connection.waits == Some(WaitReason::Paused))
        {
            self.go_on(conn);
        }
    }

    /// Dispatches the held commands again. Those that still must wait are held back again.
    pub fn resume_paused(&mut self) {
        let held = self.router.conns.iter().filter(|conn| conn.waits == Some(WaitReason::Paused));
        for conn in held.map(|conn| conn.id).collect::<Vec<_>>() {
            self.go_on(conn);
        }
    }

    /// Lets a command wait for the end of a pause. Returns the error of one that a monitor may not send.
    #[cold]
    pub fn hold_back(
        &self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
    ) -> Result<Option<CommandError<'static>>, WaitReason> {
        if self.is_monitor(conn) {
            let uses_keys = command.spec().kind() != Kind::Local
                || matches!(
                    action,
                    Action::Operation(_) | Action::Script(_) | Action::Snapshot(_) | Action::Resources
                );
            return Ok(
                uses_keys.then_some(CommandError::Text("ERR Replica can't interact with the keyspace"))
            );
        }
        let Some(pause) = self.blocked.pause else { return Ok(None) };
        // Login commands run too, so that a new client can end the pause.
        let may_end_it =
            matches!(action, Action::Clients(ClientAsk::Unpause)) || command.spec().has_flag("no_auth");
        let writes = match action {
            Action::Transaction(TransactionAsk::Exec) => {
                self.transaction(conn).is_some_and(Transaction::writes)
            }
            // A container such as XGROUP has no flags of its own.
            Action::Operation(operation) | Action::Records(operation) => operation.as_operation().writes(),
            Action::Script(ask) => ask.writes(),
            _ => command.spec().kind() == Kind::Write,
        };
        if may_end_it || (pause.writes_only && !writes) { Ok(None) } else { Err(WaitReason::Paused) }
    }

    /// WAIT: what was written before is answered before, and then has the copies of a majority; for more the leaders are asked.
    pub fn wait_for_replicas(&mut self, conn: ConnId, replicas: i64, millis: u64, has_peers: bool) {
        let copies = self.blocked.quorum_copies;
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        if replicas <= copies || connection.ended {
            let command = connection.session.last;
            return self.answer(conn, |encoder| waited(command, Some(copies), encoder));
        }
        // A time that the client chose is no latency: it is counted, not measured.
        let place = connection.ring.take_place(0);
        // Beyond what can be counted it never ends by itself, as with 0.
        let nanos = millis.checked_mul(1_000_000).filter(|&nanos| nanos > 0);
        let until = nanos.and_then(|nanos| self.now.mono.0.checked_add(nanos)).map(Mono);
        self.await_end(conn, place, until, false);
        if has_peers {
            self.count_copies_for(conn, replicas);
        }
    }

    /// DEBUG SLEEP: only this connection waits.
    pub fn sleep(&mut self, conn: ConnId, millis: u64) {
        let (place, until) = (self.place(conn), self.now.mono.plus_millis(millis));
        self.await_end(conn, place, Some(until), true);
    }

    fn await_end(&mut self, conn: ConnId, place: SequenceNumber, until: Option<Mono>, asleep: bool) {
        self.halt(conn, WaitReason::Awaits { place, until, asleep });
        self.blocked.awaiting.extend(until.map(|until| (until, conn)));
    }

    /// Answers those whose time is over.
    pub fn end_waits(&mut self) {
        while self.blocked.awaiting.first().is_some_and(|(until, _)| *until <= self.now.mono) {
            if let Some((_, conn)) = self.blocked.awaiting.pop_first() {
                self.stop_waiting(conn);
            }
        }
    }

    /// Answers a client that is in WAIT or DEBUG SLEEP, and lets it go on. Answers whether it was.
    fn end_wait(&mut self, conn: ConnId, reply: impl FnOnce(Label, Option<i64>, &mut Encoder<'_>)) -> bool {
        let copies = self.blocked.census.leave(conn).max(self.blocked.quorum_copies);
        let halt = self.router.conns.get(conn).and_then(|it| Some((it.waits?, it.session.last)));
        let Some((WaitReason::Awaits { place, until, asleep }, command)) = halt else { return false };
        if let Some(until) = until {
            self.blocked.awaiting.remove(&(until, conn));
        }
        self.answer_place(conn, place, |encoder| reply(command, (!asleep).then_some(copies), encoder));
        self.go_on(conn);
        true
    }

    /// As [`Connections::end_wait`], with the answer that is true now.
    pub fn stop_waiting(&mut self, conn: ConnId) {
        self.end_wait(conn, waited);
        self.parked.end(conn, End::Timeout);
    }

    /// CLIENT UNBLOCK: the number of the client, and whether it is to get an error.
    pub fn unblock_client(&mut self, detail: &[u8], out: &mut Vec<u8>) {
        let (id, failing) = detail.split_first_chunk().expect("a number and a byte");
        let id = u64::from_le_bytes(*id);
        let conn = self.router.conns.iter().find(|conn| conn.session.client.id == id).map(|conn| conn.id);
        let ended = conn.is_some_and(|conn| match failing {
            _ if self.parked.end(conn, if failing == [0] { End::Timeout } else { End::Unblocked }) => true,
            [0] => self.end_wait(conn, waited),
            _ => self.end_wait(conn, |_, _, encoder| {
                encoder.error(b"UNBLOCKED client unblocked via CLIENT UNBLOCK");
            }),
        });
        out.extend_from_slice(&u64::from(ended).to_le_bytes());
    }

    /// When something here is over, if something is waited for.
    pub fn next_halt_end(&self) -> Option<Mono> {
        let pause =
            self.blocked.pause.filter(|_| self.router.counters.clients_blocked > 0).map(|pause| pause.until);
        let wait = self.blocked.awaiting.first().map(|(until, _)| *until);
        pause.into_iter().chain(wait).chain(self.blocked.census.next_round()).min()
    }

    pub(super) fn halt(&mut self, conn: ConnId, reason: WaitReason) {
        if let Some(connection) = self.router.conns.get_mut(conn) {
            assert_eq!(connection.waits, None, "a client that waits has sent another command");
            connection.waits = Some(reason);
            self.router.counters.clients_blocked += 1;
            // Its earlier replies may be corked.
            self.router.list(conn);
        }
    }

    pub(super) fn go_on(&mut self, conn: ConnId) {
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        if !connection.is_blocked() {
            return;
        }
        let is_paused = connection.waits == Some(WaitReason::Paused);
        let reason = if is_paused { WaitReason::EarlierReplies } else { WaitReason::Capacity };
        connection.waits = connection.is_stalled().then_some(reason);
        self.router.counters.clients_blocked -= 1;
        // A command that was held back on request does not count as slow.
        connection.arrivals.begin(self.begun_ticks);
        if connection.is_stalled() {
            self.queue(conn);
        }
        self.router.list(conn);
    }

    /// Nothing of a connection waits any more: it ends.
    pub fn end_halt(&mut self, conn: ConnId) {
        self.parked.end(conn, End::Closed);
        self.stop_waiting(conn);
        self.go_on(conn);
    }
}
