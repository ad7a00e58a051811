//! ACL, and how connections follow their users.

use crate::ConnId;
use crate::acl::{self, Denial, Reason, answer, encode_denials, merged, read_denials};
use crate::cluster::owner::Owner;
use crate::command::{AclAsk, CommandError, CommandId};
use crate::connection::gathering::Report as Kind;
use crate::exchange::message::Subject;
use crate::mesh::chore::Chore;
use crate::planted;
use crate::protocol::resp::{Encoder, Request, parse_i64};
use crate::turn::Core;

/// Entries that ACL LOG shows unless it is told.
const LOG_SHOWN: i64 = 10;

impl<O: Owner> Core<O> {
    pub(crate) fn acl(&mut self, conn: ConnId, command: CommandId, ask: AclAsk, request: Request<'_>) {
        let done = match ask {
            AclAsk::SetUser => self.set_user(conn, &request),
            AclAsk::DelUser => self.delete_users(conn, command, &request),
            AclAsk::Log => self.denials(conn, command, &request),
            AclAsk::Load => {
                self.chore(conn, command, Chore::LoadUsers);
                Ok(())
            }
            AclAsk::Save => {
                self.chore(conn, command, Chore::SaveUsers);
                Ok(())
            }
            _ => self.tell_users(conn, ask, &request),
        };
        if let Err(error) = done {
            self.refuse(conn, &error);
        }
    }

    fn tell_users<'a>(
        &mut self,
        conn: ConnId,
        ask: AclAsk,
        request: &Request<'a>,
    ) -> Result<(), CommandError<'a>> {
        let Some(connection) = self.desk.conns.get(conn) else { return Ok(()) };
        let client = &connection.session.client;
        let mut reply = std::mem::take(&mut self.reply);
        reply.clear();
        let mut encoder = Encoder::new(&mut reply, client.protocol);
        let told = answer(ask, request, &client.identity, &self.users, &mut self.passwords, &mut encoder);
        if told.is_ok() {
            let (flight, start) = (self.own_flight(), self.start_ticks(conn));
            self.desk.answer_encoded(conn, start, flight, &reply);
        }
        self.reply = reply;
        told
    }

    fn set_user<'a>(&mut self, conn: ConnId, request: &Request<'a>) -> Result<(), CommandError<'a>> {
        let name = request.arg(2);
        if acl::has_blanks(name) {
            return Err(CommandError::Text("ERR Usernames can't contain spaces or null characters"));
        }
        let changed = self.users.published().update(|users| users.with(name, request.args(3)));
        self.look_at_users();
        let flight = self.own_flight();
        self.answer_here(conn, flight, |encoder| match changed {
            Ok(()) => encoder.ok(),
            Err(error) => encoder.error(&error.text()),
        });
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
        self.users.published().update(without)?;
        self.ask_cores(conn, command, Kind::Counted(deleted), Subject::Look, &[]);
        self.look_at_users();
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

    pub(crate) fn encode_denials(&self, count: usize, answers: &[Vec<u8>], encoder: &mut Encoder<'_>) {
        let denials = merged(read_denials(answers), self.live.acl_log_max);
        encode_denials(&denials[..count.min(denials.len())], self.now.wall_ms, encoder);
    }

    /// Notes that a connection was refused something; `username` if it tried to act for another user than its own.
    pub(crate) fn note_denial(
        &mut self,
        conn: ConnId,
        reason: Reason,
        object: &[u8],
        username: Option<&[u8]>,
    ) {
        let counters = &mut self.desk.counters;
        match reason {
            Reason::Command => counters.denied_commands += 1,
            Reason::Key => counters.denied_keys += 1,
            Reason::Auth => counters.denied_logins += 1,
        }
        let Some(connection) = self.desk.conns.get(conn) else { return };
        let own = connection.session.client.identity.user();
        let client = self.client_line(connection);
        let denial = Denial::new(reason, object, username.unwrap_or(own.name()), self.now.wall_ms, client);
        self.denied.note(denial, self.live.acl_log_max);
    }

    /// Whether protected mode is in force: anybody who came would be let in.
    pub(crate) fn keeps_strangers_out(&self) -> bool {
        self.settings.protected && self.users.default_user().is_open() && !planted::is("strangers-let-in")
    }

    /// Takes over users that changed. A connection whose user is gone is answered what it is owed, and ends. So does one from another
    /// machine that has not logged in by the time when protected mode comes into force.
    pub(crate) fn look_at_users(&mut self) {
        if !self.users.look() {
            return;
        }
        let keeps_strangers_out = self.keeps_strangers_out();
        let Self { users, desk, .. } = self;
        let left = |connection: &mut crate::connection::conn::Connection| {
            let identity = &mut connection.session.client.identity;
            let is_stranger = !connection.session.peer.is_local() && !identity.is_proven();
            let stays = identity.follow(users) && !(is_stranger && keeps_strangers_out);
            (!stays).then_some(connection.id)
        };
        let left: Vec<ConnId> = desk.conns.iter_mut().filter_map(left).collect();
        left.into_iter().for_each(|conn| self.drain(conn));
    }
}
