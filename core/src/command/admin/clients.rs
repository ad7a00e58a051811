//! What clients ask about one another, or do to one another: each core answers for its own connections.
//!
//! A pause and its end are published first, and then every core is asked to heed them: one that sleeps wakes up, and each
//! has taken the new value over when it answers, since it looks at the beginning of its turn.

use crate::ConnId;
use crate::cluster::owner::Owner;
use crate::command::{ClientAsk, CommandError, CommandId};
use crate::connection::clients::{Filter, Pause, Traffic, write_line};
use crate::connection::conn::Connection;
use crate::connection::gathering::Report as Kind;
use crate::exchange::message::Subject;
use crate::protocol::resp::{Encoder, Request};
use crate::turn::Core;

/// How the answers of all cores about their clients become one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Told {
    /// Lines, one behind the other.
    Lines,
    /// How many clients were concerned.
    Count,
    /// Whether one was: the old form of CLIENT KILL.
    AnyKilled,
}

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

impl<O: Owner> Core<O> {
    pub(crate) fn clients(&mut self, conn: ConnId, command: CommandId, ask: ClientAsk, request: Request<'_>) {
        let Some(connection) = self.desk.conns.get(conn) else { return };
        let mut detail = Vec::new();
        let (kind, subject) = match ask {
            ClientAsk::Info => {
                write_line(connection, self.now.mono, &mut detail);
                detail.push(b'\n');
                let flight = self.own_flight();
                return self.answer_here(conn, flight, |encoder| encoder.verbatim(&detail));
            }
            ClientAsk::Wait { replicas, millis } => return self.wait_for_replicas(conn, replicas, millis),
            ClientAsk::Monitor => return self.monitor(conn, command),
            ClientAsk::List => {
                Filter::of_list(&request).expect("it was parsed").write(&mut detail);
                (Kind::Clients(Told::Lines), Subject::Clients)
            }
            ClientAsk::Kill => {
                let asking = connection.session.client.id;
                let filter = Filter::of_kill(&request, asking).expect("it was parsed");
                if let Some(user) = filter.user().filter(|user| self.users.get(user).is_none()) {
                    return self.refuse(conn, &CommandError::Quoting("ERR No such user '", user, "'"));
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
                let now = self.now.mono;
                let until = pinion_wal::Mono(now.0.saturating_add(millis.saturating_mul(1_000_000)));
                self.direct(|traffic| traffic.paused(Pause { until, writes_only }, now));
                (Kind::Done, Subject::Look)
            }
            ClientAsk::Unpause => {
                self.direct(Traffic::going_on);
                (Kind::Done, Subject::Look)
            }
        };
        self.ask_cores(conn, command, kind, subject, &detail);
    }

    /// A connection in one line, without its end.
    pub(crate) fn client_line(&self, connection: &Connection) -> Vec<u8> {
        let mut line = Vec::new();
        write_line(connection, self.now.mono, &mut line);
        line
    }

    /// Changes what holds for the commands of all clients. On this core it holds at once.
    pub(crate) fn direct(&mut self, change: impl FnOnce(&Traffic) -> Traffic) {
        let changed = self.traffic.published().update(|old| Ok::<_, std::convert::Infallible>(change(old)));
        changed.expect("nothing refuses it");
        self.look_at_traffic();
    }

    /// Ends the connections that are meant; who asked for it is answered first.
    pub(crate) fn kill_clients(&mut self, detail: &[u8], out: &mut Vec<u8>) {
        let filter = Filter::read(detail);
        let meant = self.desk.conns.iter().filter(|conn| !conn.cut && filter.means(conn));
        let meant: Vec<(ConnId, bool)> = meant.map(|conn| (conn.id, filter.is_asking(conn))).collect();
        for &(conn, is_asking) in &meant {
            if is_asking { self.drain(conn) } else { self.cut(conn) }
        }
        out.extend_from_slice(&(meant.len() as u64).to_le_bytes());
    }
}
