//! ACL subcommands, and the log of denied requests.

use pinion_cluster::exchange::message::{self, Subject};
use pinion_command::acl::{self, Denial, Reason, answer, encode_denials, merged, read_denials};
use pinion_command::{AclAsk, CommandError, CommandId};
use pinion_mesh::blocking_job::BlockingJob;
use pinion_protocol::resp::{Encoder, Request, parse_i64};
use pinion_runtime::{ConnId, Outbox};

use super::Context;
use super::shared_users::Change;
use crate::connection::conn::Fence;
use crate::connection::gathering::Report as Kind;

/// Entries that ACL LOG shows unless it is told.
const LOG_SHOWN: i64 = 10;

impl Context<'_> {
    pub fn acl(&mut self, conn: ConnId, command: CommandId, ask: AclAsk, request: Request<'_>) {
        let done = match ask {
            AclAsk::SetUser => self.set_user(conn, command, &request),
            AclAsk::DelUser => self.delete_users(conn, command, &request),
            AclAsk::Log => self.denials(conn, command, &request),
            AclAsk::Load if self.are_users_shared() => {
                self.change_shared_users(conn, command, Change::Load);
                Ok(())
            }
            AclAsk::Load => {
                self.hold_later_commands(conn);
                self.blocking_job(conn, command, BlockingJob::LoadUsers);
                Ok(())
            }
            AclAsk::Save => {
                self.blocking_job(conn, command, BlockingJob::SaveUsers);
                Ok(())
            }
            _ => self.tell_users(conn, ask, &request),
        };
        if let Err(error) = done {
            self.connections.refuse(conn, &error);
        }
    }

    fn tell_users<'a>(
        &mut self,
        conn: ConnId,
        ask: AclAsk,
        request: &Request<'a>,
    ) -> Result<(), CommandError<'a>> {
        let Some(connection) = self.connections.router.conns.get(conn) else { return Ok(()) };
        let client = &connection.session.client;
        let mut reply = std::mem::take(&mut self.state.reply);
        reply.clear();
        let mut encoder = Encoder::new(&mut reply, client.protocol);
        let told = answer(
            ask,
            request,
            &client.identity,
            &self.access.users,
            &mut self.access.passwords,
            &mut encoder,
        );
        if told.is_ok() {
            self.connections.answer_encoded(conn, &reply);
        }
        self.state.reply = reply;
        told
    }

    /// Changes the users of this node, unless the cluster shares them.
    pub(super) fn change_own_users<E>(
        &self,
        change: impl FnOnce(&acl::Users) -> Result<acl::Users, E>,
    ) -> Option<Result<(), E>> {
        // Core 0 installs shared users under the same lock, after the cluster view has them.
        let change = |users: &acl::Users| {
            if self.are_users_shared() { Err(None) } else { change(users).map_err(Some) }
        };
        match self.access.users.published().update(change) {
            Ok(()) => Some(Ok(())),
            Err(error) => error.map(Err),
        }
    }

    /// Makes the next commands of a connection wait for the reply to a change of users.
    pub(super) fn hold_later_commands(&mut self, conn: ConnId) {
        if let Some(connection) = self.connections.router.conns.get_mut(conn) {
            connection.fence = Some(Fence::default());
        }
    }

    /// Replies after every core has applied a change of this node's users to its connections.
    fn answer_when_enforced(&mut self, conn: ConnId, command: CommandId, kind: Kind) {
        self.hold_later_commands(conn);
        self.ask_cores(conn, command, kind, Subject::Look, &[]);
    }

    /// Confirms that this core has seen a change, once no revoked client of it can take an element.
    #[inline]
    pub fn confirm_looks(&mut self, outbox: &mut Outbox) {
        if self.state.looks.is_empty() || self.connections.has_revoked_waits() {
            return;
        }
        for (from, gathering, part) in self.state.looks.drain(..) {
            if from == self.settings.core {
                self.connections.router.deliver_answer(gathering, part, &[]);
            } else {
                let mut answer = outbox.buffer();
                message::begin_answer(&mut answer, gathering, part);
                outbox.message(from, answer);
            }
        }
    }

    fn set_user<'a>(
        &mut self,
        conn: ConnId,
        command: CommandId,
        request: &Request<'a>,
    ) -> Result<(), CommandError<'a>> {
        let name = request.arg(2);
        if acl::has_blanks(name) {
            return Err(CommandError::Text("ERR Usernames can't contain spaces or null characters"));
        }
        match self.change_own_users(|users| users.with(name, request.args(3))) {
            None => self.change_shared_users(conn, command, Change::of_rules(name, request.args(3))),
            Some(Ok(())) => self.answer_when_enforced(conn, command, Kind::Done),
            Some(Err(error)) => self.connections.answer(conn, |encoder| encoder.error(&error.text())),
        }
        self.refresh_users();
        Ok(())
    }

    /// Answers when every core has seen that the users are gone, and ends their connections.
    fn delete_users<'a>(
        &mut self,
        conn: ConnId,
        command: CommandId,
        request: &Request<'a>,
    ) -> Result<(), CommandError<'a>> {
        if request.args(2).any(|name| name == acl::DEFAULT) {
            return Err(CommandError::Text("ERR The 'default' user cannot be removed"));
        }
        let mut deleted = 0;
        let without = |users: &acl::Users| {
            let (users, gone) = users.without(request.args(2));
            deleted = gone;
            Ok::<_, CommandError<'a>>(users)
        };
        if self.change_own_users(without).transpose()?.is_none() {
            self.change_shared_users(
                conn,
                command,
                Change::Delete(request.args(2).map(<[u8]>::to_vec).collect()),
            );
            return Ok(());
        }
        self.answer_when_enforced(conn, command, Kind::Counted(deleted));
        self.refresh_users();
        Ok(())
    }

    fn denials<'a>(
        &mut self,
        conn: ConnId,
        command: CommandId,
        request: &Request<'a>,
    ) -> Result<(), CommandError<'a>> {
        let count = match request.get(2) {
            None => LOG_SHOWN,
            Some(_) if request.len() > 3 => return Err(CommandError::SubcommandSyntax(*request)),
            Some(word) if word.eq_ignore_ascii_case(b"reset") => {
                self.ask_cores(conn, command, Kind::Done, Subject::ResetDenials, &[]);
                return Ok(());
            }
            Some(count) => parse_i64(count).ok_or(CommandError::NotAnInteger)?,
        };
        let count = usize::try_from(count).unwrap_or(0);
        self.ask_cores(conn, command, Kind::Denials { count }, Subject::Denials, &[]);
        Ok(())
    }

    pub fn encode_denials(&self, count: usize, answers: &[Vec<u8>], encoder: &mut Encoder<'_>) {
        let denials = merged(read_denials(answers), self.live.acl_log_max);
        encode_denials(&denials[..count.min(denials.len())], self.clock.now.wall_ms, encoder);
    }

    /// Notes that a connection was refused something; `username` if it tried to act for another user than its own.
    pub fn note_denial(&mut self, conn: ConnId, reason: Reason, object: &[u8], username: Option<&[u8]>) {
        let counters = &mut self.connections.router.counters;
        match reason {
            Reason::Command => counters.denied_commands += 1,
            Reason::Key => counters.denied_keys += 1,
            Reason::Channel => counters.denied_channels += 1,
            Reason::Auth => counters.denied_logins += 1,
        }
        let Some(connection) = self.connections.router.conns.get(conn) else { return };
        let own = connection.session.client.identity.user();
        let client = self.client_line(connection);
        let denial =
            Denial::new(reason, object, username.unwrap_or(own.name()), self.clock.now.wall_ms, client);
        self.access.denied.note(denial, self.live.acl_log_max);
    }
}
