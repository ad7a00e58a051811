//! Opens and closes connections.
//!
//! A connection closes in four steps: parsing stops, outstanding replies are sent, the host closes
//! the socket, and the core forgets the connection.

use super::conn::WaitReason;
use super::conn::order::Run;
use std::collections::BTreeSet;
use std::rc::Rc;

use pinion_command::Client;
use pinion_command::acl::{Access, Denied, Identity, Reason};
use pinion_protocol::bus::Space;
use pinion_runtime::{Address, ConnId};
use pinion_state::CoreId;

use super::Connections;
use super::conn::{Connection, Monitoring, Phase, Session};
use super::parked::End;

/// Numbers of clients are given out so that cores never give the same: the core, then a count.
const CLIENTS_PER_CORE: u64 = 1 << 40;

/// What a client from another machine is told while the default user needs no password.
const STRANGER: &[u8] = b"DENIED Redis is running in protected mode because protected mode is enabled and no password is set \
    for the default user. In this mode connections are only accepted from the loopback interface. Set a password from there \
    with 'CONFIG SET requirepass' or 'ACL SETUSER default', or start the server with --protected-mode no";

impl Connection {
    /// Whether its user could start again whatever sends it data: MONITOR, tracking and subscriptions.
    fn may_keep_listening(&self) -> bool {
        let (client, user) = (&self.session.client, self.session.client.identity.user());
        let may_keep = |(space, names): (Space, &BTreeSet<Rc<[u8]>>)| {
            let command: &[u8] = match space {
                Space::Channel => b"subscribe",
                Space::Pattern => b"psubscribe",
                Space::Shard => b"ssubscribe",
            };
            names.first().is_none_or(|name| user.may_run(&[command, name]))
        };
        (self.monitoring == Monitoring::No || user.may_run(&[b"monitor"]))
            && (client.tracking.is_none() || user.may_run(&[b"client", b"tracking"]))
            && self.subscribed.as_ref().is_none_or(|all| Space::ALL.into_iter().zip(all.iter()).all(may_keep))
            && self.may_keep_subscriptions()
    }
}

impl Connections {
    /// Adds a connection. It is closed at once if the core is `stopping`, or if protected mode
    /// rejects its peer.
    pub fn accept(&mut self, conn: ConnId, peer: Address, local: Address, access: &Access, stopping: bool) {
        self.next_client += 1;
        let client_id = self.next_client + CLIENTS_PER_CORE * u64::from(self.core.0);
        let mut client = Client::new(client_id, &access.users);
        if peer.is_gateway() {
            client.identity = Identity::gateway();
        }
        let session = Session::new(client, peer, local, self.now.mono.0 / 1_000_000);
        self.router.conns.insert(Connection::new(conn, session));
        self.by_client.insert(client_id, conn);
        self.router.counters.connections_received += 1;
        self.start_idle_timeout(conn);
        if stopping {
            self.drain(conn);
        } else if !peer.is_local() && access.rejects_remote_clients() {
            self.refuse_input(conn, |encoder| encoder.error(STRANGER));
        }
    }

    /// The core that gave out a client id.
    pub const fn core_of(client: u64) -> CoreId {
        CoreId((client / CLIENTS_PER_CORE) as u16)
    }

    /// The connection of a client of this core, unless it is closing.
    pub fn find_client(&self, client: u64) -> Option<ConnId> {
        self.by_client.get(&client).copied()
    }

    /// Notes that the kernel accepted `bytes` of output. Returns how many nanoseconds they waited.
    pub fn sent(&mut self, conn: ConnId, bytes: usize) -> Option<u64> {
        let connection = self.router.conns.get_mut(conn)?;
        let nanos = self.now.mono.nanos_since(connection.taken_at);
        connection.took(bytes, self.now.mono);
        connection.session.active_ms = self.now.mono.0 / 1_000_000;
        self.router.sent(bytes);
        self.router.list(conn);
        Some(nanos)
    }

    /// Notes that a client closed its sending side.
    pub fn end_input(&mut self, conn: ConnId) {
        if let Some(connection) = self.router.conns.get_mut(conn) {
            connection.ended = true;
            self.router.list(conn);
            self.stop_waiting(conn);
        }
    }

    /// Applies a new snapshot of the users. Drains the connections of deleted users, listeners that have lost
    /// a right, and remote connections that have not logged in if protected mode is now in force.
    /// Ends the blocking commands that are no longer allowed, and returns their entries for the ACL log.
    pub fn follow_users(&mut self, access: &Access) -> Vec<(ConnId, Reason, Vec<u8>)> {
        let rejects_remote = access.rejects_remote_clients();
        let (mut left, mut denials) = (Vec::new(), Vec::new());
        for connection in self.router.conns.iter_mut() {
            let (conn, identity) = (connection.id, &mut connection.session.client.identity);
            let is_stranger = !connection.session.peer.is_local() && !identity.is_proven();
            let stays = identity.follow(&access.users) && !(is_stranger && rejects_remote);
            let identity = &connection.session.client.identity;
            if !stays || !connection.may_keep_listening() {
                self.parked.revoke(conn, End::Closed);
                left.push(conn);
            } else if let Some((command, request)) = self.parked.request(conn) {
                if !identity.is_authenticated() {
                    self.parked.revoke(conn, End::Denied(Denied::Command));
                } else if let Err(denied) = identity.user().check(command, command.spec(), &request) {
                    let object = match denied {
                        Denied::Command => command.spec().name.as_bytes(),
                        Denied::Key(at) | Denied::Channel(at) => request.arg(at),
                    };
                    denials.push((conn, denied.into(), object.to_vec()));
                    self.parked.revoke(conn, End::Denied(denied));
                }
            }
        }
        left.into_iter().for_each(|conn| self.drain(conn));
        denials
    }

    /// Drains the connections that get data without asking: subscribers, monitors and tracking clients.
    #[cold]
    pub fn drain_listeners(&mut self) {
        let listens = |it: &&Connection| {
            it.is_subscriber() || it.monitoring != Monitoring::No || it.session.client.tracking.is_some()
        };
        let listeners: Vec<ConnId> = self.router.conns.iter().filter(listens).map(|it| it.id).collect();
        listeners.into_iter().for_each(|conn| self.drain(conn));
    }

    /// Drains every connection, because the core stops.
    pub fn drain_all(&mut self) {
        let all: Vec<ConnId> = self.router.conns.iter().map(|connection| connection.id).collect();
        all.into_iter().for_each(|conn| self.drain(conn));
    }

    /// Nothing more of a connection is parsed; what is owed is answered, then it is closed.
    pub fn drain(&mut self, conn: ConnId) {
        self.end_halt(conn);
        self.end_monitoring(conn);
        self.end_subscriptions(conn);
        self.end_tracking(conn);
        self.take_transaction(conn);
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        connection.discard_until = None;
        if connection.phase == Phase::Open {
            connection.phase = Phase::Draining;
            self.by_client.remove(&connection.session.client.id);
            self.router.counters.input_held_bytes -= connection.input.len() as u64;
            connection.input = Vec::new();
            connection.input_need = 0;
        }
        self.router.list(conn);
    }

    /// Notes that a client has reset its connection. Commands that wait only for earlier ones still run, as they
    /// would have in Redis. Some producers close without reading any reply.
    pub fn lose_client(&mut self, conn: ConnId) {
        let holds_commands = |it: &&mut Connection| {
            let keeps_order = it.waits == Some(WaitReason::EarlierReplies) || it.order.is_active();
            // A window that comes back needs the reply ring for its order.
            let has_window = it.order.run == Run::Window && !it.ring.is_empty();
            it.phase <= Phase::Draining && has_window
                || it.phase == Phase::Open && it.is_stalled() && !it.is_blocked() && keeps_order
        };
        let Some(connection) = self.router.conns.get_mut(conn).filter(holds_commands) else {
            return self.break_off(conn);
        };
        connection.is_lost = true;
        self.end_input(conn);
    }

    /// A connection failed: nothing can be answered any more.
    pub fn break_off(&mut self, conn: ConnId) {
        self.drain(conn);
        self.router.abandon(conn);
    }

    /// Ends a connection at once: what its client is owed, and what it has not taken, is dropped.
    pub fn cut(&mut self, conn: ConnId) {
        if let Some(connection) = self.router.conns.get_mut(conn) {
            connection.cut = true;
        }
        self.break_off(conn);
    }

    /// Removes a connection that the host has closed.
    pub fn forget(&mut self, conn: ConnId) {
        self.break_off(conn);
        if let Some(connection) = self.router.conns.remove(conn) {
            self.router.sent(connection.unsent_bytes);
        }
    }
}
