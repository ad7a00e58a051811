//! Commands that a core answers from the connection and the settings alone.

use std::cell::RefCell;
use std::convert::Infallible;

use pinion_cluster::exchange::message::Subject;
use pinion_cluster::routing::Cluster;
use pinion_command::acl::{Hash, Reason, Users};
use pinion_command::{CommandError, CommandId, Done, Local, Replies, Server, answer};
use pinion_config::{Live, LiveError, NOTIFY_KEYSPACE_EVENTS, TLS_FILES};
use pinion_mesh::blocking_job::BlockingJob;
use pinion_mesh::publish::Seen;
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;

use super::Context;
use super::shared_users::Change;
use crate::connection::gathering::Report;
use crate::settings::Settings;

/// What such answers see of the server.
pub struct Face<'a> {
    pub settings: &'a Settings,
    pub cluster: &'a Cluster,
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

    fn primary(&self) -> Option<(String, u16, bool)> {
        self.cluster.upstream().map(|primary| (primary.host, primary.port, primary.is_reached))
    }

    fn databases(&self) -> u16 {
        self.settings.databases
    }

    /// The caller changes the password afterwards, because that may need the cluster.
    fn set(&self, changes: &[(&str, &str)], _password: Option<&[u8]>) -> Result<(), String> {
        let changed = |live: &Live| {
            let mut live = live.with(changes.iter().copied())?;
            // Other nodes may have another value, even if this one stays the same.
            live.notifications.is_new |=
                changes.iter().any(|(name, _)| name.eq_ignore_ascii_case(NOTIFY_KEYSPACE_EVENTS));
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

const ALONE: CommandError<'static> = CommandError::Text(
    "ERR CONFIG SET failed (possibly related to argument 'requirepass') - files are read for the other settings: \
     set the password by itself",
);

/// Whether CONFIG SET changes one of these.
fn sets(request: &Request<'_>, settings: &[&str]) -> bool {
    let mut names = request.args(2).step_by(2);
    names.any(|name| settings.iter().any(|setting| name.eq_ignore_ascii_case(setting.as_bytes())))
}

/// The names and values of CONFIG SET.
fn pairs(request: &Request<'_>) -> Vec<(String, String)> {
    let text = |argument: &[u8]| String::from_utf8_lossy(argument).into_owned();
    let (names, values) = (request.args(2).step_by(2), request.args(3).step_by(2));
    names.zip(values).map(|(name, value)| (text(name), text(value))).collect()
}

impl Context<'_> {
    pub fn local(&mut self, conn: ConnId, command: CommandId, local: Local, request: Request<'_>) {
        if local == Local::ConfigSet && sets(&request, &TLS_FILES) {
            if sets(&request, &["requirepass"]) {
                // Only the hash of a password may pass between threads.
                self.connections.refuse(conn, &ALONE);
            } else {
                self.blocking_job(conn, command, BlockingJob::SetConfig(pairs(&request)));
            }
            return;
        }
        if local == Local::Reset {
            self.connections.end_subscriptions(conn);
            self.connections.end_tracking(conn);
            self.connections.router.conns.get_mut(conn).into_iter().for_each(|it| it.order.is_strict = None);
        }
        let mut reply = std::mem::take(&mut self.state.reply);
        reply.clear();
        let done = self.answer_local(conn, local, &request, &mut reply);
        if local == Local::ConfigSet && reply.starts_with(b"+") {
            let shared_change = self.set_own_password(&request);
            // What follows in the same turn sees it, and every core has when it is answered, those that sleep included.
            self.refresh_settings();
            self.refresh_users();
            if let Some(change) = shared_change {
                self.change_shared_users(conn, command, change);
            } else if sets(&request, &[NOTIFY_KEYSPACE_EVENTS]) {
                self.bus().confirm_settings(conn);
            } else {
                self.ask_cores(conn, command, Report::Done, Subject::Look, &[]);
            }
        } else {
            self.connections.answer_encoded(conn, &reply);
        }
        self.state.reply = reply;
        match local {
            Local::Shutdown => self.state.stop_asked = true,
            Local::Reset => {
                self.connections.end_monitoring(conn);
                self.connections.take_transaction(conn);
            }
            _ => {}
        }
        if done == Done::Close {
            self.connections.drain(conn);
        }
    }

    /// Carries out the `requirepass` of a CONFIG SET, or returns the change that the cluster must make instead.
    fn set_own_password(&self, request: &Request<'_>) -> Option<Change> {
        let mut pairs = request.args(2).step_by(2).zip(request.args(3).step_by(2));
        let (_, password) = pairs.find(|(name, _)| name.eq_ignore_ascii_case(b"requirepass"))?;
        let password = (!password.is_empty()).then_some(password);
        let changed = self.change_own_users(|users| Ok::<_, Infallible>(users.with_password(password)));
        changed.is_none().then(|| Change::of_password(password.map(Hash::of)))
    }

    /// Executes a local command and appends its reply to `reply`.
    pub fn answer_local(
        &mut self,
        conn: ConnId,
        local: Local,
        request: &Request<'_>,
        reply: &mut Vec<u8>,
    ) -> Done {
        let Some(connection) = self.connections.router.conns.get_mut(conn) else { return Done::Open };
        let face = Face {
            settings: self.settings,
            cluster: self.cluster,
            live: self.live,
            users: &self.access.users,
            wall_ms: self.clock.now.wall_ms,
            refused: RefCell::default(),
        };
        let was_off = connection.session.client.replies == Replies::Off;
        let done = answer(local, request, &mut connection.session.client, &face, reply);
        // These two decide about their own reply.
        match local {
            Local::ClientReply => connection.ring.mute(reply.is_empty()),
            Local::Reset if was_off => connection.ring.mute(false),
            _ => {}
        }
        if let Some(username) = face.refused.take() {
            self.note_denial(conn, Reason::Auth, request.name(), Some(&username));
        }
        done
    }
}
