//! Commands that this core answers from the connection and its settings alone.

use std::cell::RefCell;

use crate::ConnId;
use crate::acl::{Reason, Users};
use crate::cluster::owner::Owner;
use crate::command::{CommandId, Done, Local, Replies, Server, answer};
use crate::config::{Live, LiveError};
use crate::connection::gathering::Report;
use crate::exchange::message::Subject;
use crate::mesh::publish::Seen;
use crate::protocol::resp::Request;
use crate::turn::dispatch::Flow;
use crate::turn::{Core, Settings};

/// What such answers see of the server.
pub(crate) struct Face<'a> {
    pub settings: &'a Settings,
    pub live: &'a Seen<Live>,
    pub users: &'a Seen<Users>,
    pub wall_ms: u64,
    /// Whom the client tried to act for in vain.
    pub refused: RefCell<Option<Vec<u8>>>,
}

impl Server for Face<'_> {
    fn users(&self) -> &Users {
        self.users
    }

    fn refused(&self, username: &[u8]) {
        self.refused.replace(Some(username.to_vec()));
    }

    fn time_us(&self) -> u64 {
        self.wall_ms * 1_000
    }

    fn is_cluster(&self) -> bool {
        self.settings.cluster.is_some()
    }

    fn set(&self, changes: &[(&str, &str)], password: Option<&[u8]>) -> Result<(), String> {
        let changed = |live: &Live| {
            let live = live.with(changes.iter().copied())?;
            if let Some(password) = password {
                let password = (!password.is_empty()).then_some(password);
                self.users.published().update(|users| Ok::<_, LiveError>(users.with_password(password)))?;
            }
            Ok::<_, LiveError>(live)
        };
        self.live.published().update(changed).map_err(|refused| refused.to_string())
    }

    fn settings(&self, each: &mut dyn FnMut(&str, &str)) {
        for (name, value) in &self.live.shown {
            each(name, value);
        }
    }
}

impl<O: Owner> Core<O> {
    pub(crate) fn local(
        &mut self,
        conn: ConnId,
        command: CommandId,
        local: Local,
        request: Request<'_>,
    ) -> Flow {
        if self.must_wait(conn, local) {
            return Flow::Wait;
        }
        let Some(connection) = self.desk.conns.get_mut(conn) else { return Flow::Next };
        let face = Face {
            settings: &self.settings,
            live: &self.live,
            users: &self.users,
            wall_ms: self.now.wall_ms,
            refused: RefCell::default(),
        };
        let mut reply = std::mem::take(&mut self.reply);
        reply.clear();
        let was_off = connection.session.client.replies == Replies::Off;
        let done = answer(local, &request, &mut connection.session.client, &face, &mut reply);
        // These two decide about their own reply.
        match local {
            Local::ClientReply => connection.ring.mute(reply.is_empty()),
            Local::Reset if was_off => connection.ring.mute(false),
            _ => {}
        }
        if let Some(username) = face.refused.take() {
            self.note_denial(conn, Reason::Auth, request.name(), Some(&username));
        }
        if local == Local::ConfigSet && reply.starts_with(b"+") {
            // What follows in the same turn sees it, and every core has when it is answered, those that sleep included.
            self.look_at_live();
            self.look_at_users();
            self.ask_cores(conn, command, Report::Done, Subject::Look, &[]);
        } else {
            let flight = self.own_flight();
            let start = self.start_ticks(conn);
            self.desk.answer_encoded(conn, start, flight, &reply);
        }
        self.reply = reply;
        match local {
            Local::Shutdown => self.stop_asked = true,
            Local::Reset => self.end_monitoring(conn),
            _ => {}
        }
        if done == Done::Close {
            self.drain(conn);
        }
        Flow::Next
    }

    /// Whether a client is owed a reply.
    pub(crate) fn is_owed(&self, conn: ConnId) -> bool {
        self.desk.conns.get(conn).is_some_and(|connection| !connection.ring.is_empty())
    }

    /// What changes how replies look waits until every earlier reply has left.
    fn must_wait(&self, conn: ConnId, local: Local) -> bool {
        matches!(local, Local::Hello | Local::Reset) && self.is_owed(conn)
    }
}
