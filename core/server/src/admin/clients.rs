//! CLIENT subcommands that concern other clients, and WAIT and MONITOR.
//!
//! Each core answers for its own connections. A pause, or its end, is published first, and then every
//! core is queried. A core reads published values at the start of its turn, so its answer confirms
//! the change.

use pinion_cluster::exchange::message::Subject;
use pinion_command::{ClientAsk, CommandError, CommandId};
use pinion_protocol::resp::{Encoder, Request};
use pinion_runtime::ConnId;

use super::Context;
use crate::connection::clients::{Filter, Pause, Traffic, write_line};
use crate::connection::conn::Connection;
use crate::connection::gathering::Report as Kind;
use crate::connection::report::Told;

impl Told {
    /// Writes the reply.
    pub fn encode(self, answers: &[Vec<u8>], encoder: &mut Encoder<'_>) {
        let count = || -> i64 {
            answers.iter().map(|bytes| i64::from_le_bytes(bytes[..].try_into().expect("a count"))).sum()
        };
        match self {
            Self::Lines => encoder.verbatim(&answers.concat()),
            Self::Count => encoder.integer(count()),
            Self::AnyKilled if count() == 0 => encoder.error(b"ERR No such client"),
            Self::AnyKilled => encoder.ok(),
        }
    }
}

impl Context<'_> {
    pub fn clients(&mut self, conn: ConnId, command: CommandId, ask: ClientAsk, request: Request<'_>) {
        let Some(connection) = self.connections.router.conns.get(conn) else { return };
        let mut detail = Vec::new();
        let (kind, subject) = match ask {
            ClientAsk::Info => {
                write_line(connection, self.clock.now.mono, &mut detail);
                detail.push(b'\n');
                return self.connections.answer(conn, |encoder| encoder.verbatim(&detail));
            }
            ClientAsk::Wait { replicas, millis } => {
                return self.connections.wait_for_replicas(
                    conn,
                    replicas,
                    millis,
                    self.cluster.peering.is_some(),
                );
            }
            ClientAsk::Monitor => {
                if !self.connections.add_monitor(conn) {
                    return;
                }
                (Kind::Monitor, Subject::Look)
            }
            ClientAsk::List => {
                Filter::of_list(&request).expect("it was parsed").write(&mut detail);
                (Kind::Clients(Told::Lines), Subject::Clients)
            }
            ClientAsk::Kill => {
                let asking = connection.session.client.id;
                let filter = Filter::of_kill(&request, asking).expect("it was parsed");
                if let Some(user) =
                    filter.user.as_deref().filter(|user| self.access.users.get(user).is_none())
                {
                    return self
                        .connections
                        .refuse(conn, &CommandError::Quoting("ERR No such user '", user, "'"));
                }
                filter.write(&mut detail);
                let told = if request.len() == 3 { Told::AnyKilled } else { Told::Count };
                (Kind::Clients(told), Subject::Kill)
            }
            ClientAsk::Unblock { id, failing } => {
                detail.extend_from_slice(&id.to_le_bytes());
                detail.push(u8::from(failing));
                (Kind::Clients(Told::Count), Subject::Unblock)
            }
            ClientAsk::Pause { millis, writes_only } => {
                let now = self.clock.now.mono;
                let until = pinion_io::Mono(now.0.saturating_add(millis.saturating_mul(1_000_000)));
                self.connections.direct(|traffic| traffic.paused(Pause { until, writes_only }, now));
                (Kind::Done, Subject::Look)
            }
            ClientAsk::Unpause => {
                self.connections.direct(Traffic::going_on);
                (Kind::Done, Subject::Look)
            }
        };
        self.ask_cores(conn, command, kind, subject, &detail);
    }

    /// A connection in one line, without its end.
    pub fn client_line(&self, connection: &Connection) -> Vec<u8> {
        let mut line = Vec::new();
        write_line(connection, self.clock.now.mono, &mut line);
        line
    }

    /// Ends the connections that are meant; who asked for it is answered first.
    pub fn kill_clients(&mut self, detail: &[u8], out: &mut Vec<u8>) {
        let filter = Filter::read(detail);
        let meant = self
            .connections
            .router
            .conns
            .iter()
            .filter(|conn| !conn.cut && filter.means(conn, self.clock.now.mono));
        let meant: Vec<(ConnId, bool)> = meant.map(|conn| (conn.id, filter.is_asking(conn))).collect();
        for &(conn, is_asking) in &meant {
            if is_asking { self.connections.drain(conn) } else { self.connections.cut(conn) }
        }
        out.extend_from_slice(&(meant.len() as u64).to_le_bytes());
    }
}
