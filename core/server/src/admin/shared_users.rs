//! Changes the users that a cluster shares, and puts new versions in force. See
//! `docs/internals/replication.md`.
//!
//! A core makes one edit at a time, for the version that its node has. It makes the edit again if another one
//! wins. It replies when no member can serve data with an older version.

use std::collections::VecDeque;
use std::sync::Arc;

use pinion_command::acl::{DEFAULT, Hash, User, Users, shared};
use pinion_command::{CommandError, CommandId};
use pinion_io::{Mono, planted};
use pinion_mesh::blocking_job::{self, BlockingJob};
use pinion_protocol::resp::{Encoder, Protocol, Request};
use pinion_runtime::ConnId;
use pinion_state::catalog::accounts::{
    ACCOUNT_BYTES_MAX, ACCOUNT_LEASE_MS, Accounts, EDIT_RETRY_MS, Edit, Files, Outcome,
};

use super::Context;
use crate::connection::gathering::{Report, Shape};

/// The changes that wait on one core.
const PENDING_MAX: usize = 1_024;
/// A core looks at its waiting changes this often.
const POLL_MS: u64 = 2;

const TOO_MANY: CommandError<'static> =
    CommandError::Text("TRYAGAIN too many changes of users wait: try again later");
const NOT_SENT: &str =
    "TRYAGAIN the users were not changed: group 0 does not answer. See `pinionctl cluster status`";
const REVOKED: &str = "NOPERM this user has lost the right to change users while the command waited";
const OWN_PASSWORD: &str = "ERR this node's requirepass or ACL file demands a login for the default user. Remove that \
                            from the settings of every node, and send each SIGHUP first";
const IN_DOUBT: &str = "UNKNOWN the users may still change: group 0 has not answered in time. Check ACL LIST";
const UNCONFIRMED: &str = "UNKNOWN the change is stored, but not every member has confirmed it. The first change \
                           needs all members: see `pinionctl cluster status`";

/// What a client asks for.
pub(super) enum Change {
    /// The name and the rules of ACL SETUSER.
    Set(Vec<u8>, Vec<Vec<u8>>),
    Delete(Vec<Vec<u8>>),
    /// ACL LOAD.
    Load,
    /// PINION USERS SHARE.
    Share,
}

impl Change {
    /// ACL SETUSER. A change may wait for seconds, so it holds only the hashes of passwords.
    pub fn of_rules<'a>(name: &[u8], rules: impl Iterator<Item = &'a [u8]>) -> Self {
        let hashed = rules.map(|rule| match rule {
            [b'>', password @ ..] => format!("#{}", Hash::of(password)).into_bytes(),
            [b'<', password @ ..] => format!("!{}", Hash::of(password)).into_bytes(),
            other => other.to_vec(),
        });
        Self::Set(name.to_vec(), hashed.collect())
    }

    /// CONFIG SET requirepass.
    pub fn of_password(password: Option<Hash>) -> Self {
        let rule = password.map_or_else(|| "nopass".to_owned(), |hash| format!("#{hash}"));
        Self::Set(DEFAULT.to_vec(), vec![b"resetpass".to_vec(), rule.into_bytes()])
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Set(name, rules) => name.len() + rules.iter().map(Vec::len).sum::<usize>(),
            Self::Delete(names) => names.iter().map(Vec::len).sum(),
            Self::Load | Self::Share => 0,
        }
    }

    /// Whether `caller` still exists among `users`, and may ask for this change.
    fn is_allowed(&self, caller: &Caller, users: &Users) -> bool {
        let (name, subcommand) = match self {
            _ if caller.command.spec().name == "config" => ("config", "set"),
            Self::Set(..) => ("acl", "setuser"),
            Self::Delete(_) => ("acl", "deluser"),
            Self::Load => ("acl", "load"),
            Self::Share => ("pinion", "users"),
        };
        users.now(&caller.user).is_some_and(|user| user.may_run(&[name.as_bytes(), subcommand.as_bytes()]))
    }

    /// The edit for these accounts, whose users are `users`, or the text of an error.
    fn edit(&self, accounts: &Accounts, users: &Users, files: &Files, node: u64) -> Result<Edit, Vec<u8>> {
        let mut edit = Edit { base: accounts.version, ..Edit::default() };
        match self {
            Self::Set(name, rules) => {
                // The default user in force may have this node's password, which is not the cluster's.
                let of_cluster =
                    (name == DEFAULT).then(|| shared::install(users, accounts, &Files::default(), true));
                let (old, words) = (of_cluster.as_ref().unwrap_or(users), || rules.iter().map(Vec::as_slice));
                let users = old.with(name, words()).map_err(|error| error.text())?;
                if name == DEFAULT
                    && users.default_user().is_open()
                    && words().any(|rule| rule.eq_ignore_ascii_case(b"nopass"))
                    && !shared::own_default_user(files).is_open()
                {
                    return Err(OWN_PASSWORD.into());
                }
                edit.changes
                    .insert(shared::entry_name(name), users.get(name).map(|it| shared::entry_value(it)));
            }
            Self::Delete(names) => {
                let existing = names.iter().filter(|name| users.get(name).is_some());
                edit.changes.extend(existing.map(|name| (shared::entry_name(name), None)));
            }
            Self::Load => {
                (edit.changes, edit.source, edit.agrees) =
                    (accounts.differences(files), Some(node), Some(files.scope));
            }
            Self::Share if accounts.version == 0 => edit.changes = shared::first_accounts(users, files),
            Self::Share => {}
        }
        if accounts.has_room_for(&edit.changes) { Ok(edit) } else { Err(too_large().into_bytes()) }
    }
}

fn too_large() -> String {
    let mebibytes = ACCOUNT_BYTES_MAX >> 20;
    format!("ERR the users and access keys of a cluster may take {mebibytes} MiB together: delete some")
}

enum Stage {
    /// The node reads its files.
    Reading,
    Queued,
    /// The edit is sent again at this time.
    Sent(Edit, Mono),
    /// The edit has made this version, with so many changes.
    Applied(u64, usize),
}

struct Caller {
    user: Arc<User>,
    command: CommandId,
}

struct Pending {
    gathering: u32,
    caller: Caller,
    change: Change,
    stage: Stage,
    deadline: Mono,
}

/// The state of one core.
#[derive(Default)]
pub struct SharedUsers {
    /// Oldest first.
    pending: VecDeque<Pending>,
    /// When core 0 of a new cluster proposes its users again.
    next_proposal: Mono,
    /// The last version that this core has reported as enforced.
    pub enforced: u64,
}

impl SharedUsers {
    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub fn next_deadline(&self, now: Mono) -> Option<Mono> {
        self.has_pending().then(|| now.plus_millis(POLL_MS))
    }

    /// Takes the result of a blocking job. Returns true if the files of an ACL LOAD were read, and
    /// its reply must wait.
    pub fn take_files(&mut self, ticket: u32, answer: &[u8]) -> bool {
        let is_it = |it: &Pending| it.gathering == ticket && matches!(it.stage, Stage::Reading);
        let Some(at) = self.pending.iter().position(is_it) else { return false };
        let is_read = blocking_job::read_answer(answer).is_ok();
        if is_read {
            self.pending[at].stage = Stage::Queued;
        } else {
            self.pending.remove(at);
        }
        is_read
    }
}

/// The answer of [`Report::BlockingJob`] that is a whole reply.
fn reply(encode: impl FnOnce(&mut Encoder<'_>)) -> Vec<u8> {
    let mut reply = Vec::new();
    encode(&mut Encoder::new(&mut reply, Protocol::Resp2));
    reply
}

fn error(text: &[u8]) -> Option<Vec<u8>> {
    Some(reply(|encoder| encoder.error(text)))
}

impl Context<'_> {
    /// Whether changes of users go through the cluster.
    pub(super) fn are_users_shared(&self) -> bool {
        self.owner.cluster_view().accounts.are_shared()
    }

    /// Queues a change. Later commands of the connection wait for its reply.
    pub(super) fn change_shared_users(&mut self, conn: ConnId, command: CommandId, change: Change) {
        let pending = &self.state.shared_users.pending;
        if change.bytes() > ACCOUNT_BYTES_MAX {
            return self.connections.answer(conn, |encoder| encoder.error(too_large().as_bytes()));
        }
        let bytes: usize = pending.iter().map(|it| it.change.bytes()).sum();
        if pending.len() >= PENDING_MAX || bytes > ACCOUNT_BYTES_MAX {
            return self.connections.refuse(conn, &TOO_MANY);
        }
        self.hold_later_commands(conn);
        let Some(connection) = self.connections.router.conns.get(conn) else { return };
        let caller = Caller { user: connection.session.client.identity.user().clone(), command };
        let gathering = self.connections.gather(conn, command, Shape::Cores(Report::BlockingJob), 1);
        let mut stage = Stage::Queued;
        if matches!(change, Change::Load) {
            self.state.blocking_jobs.push((gathering, BlockingJob::LoadUsers));
            stage = Stage::Reading;
        }
        let deadline = self.clock.now.mono.plus_millis(self.live.request_timeout_ms + ACCOUNT_LEASE_MS);
        self.state.shared_users.pending.push_back(Pending { gathering, caller, change, stage, deadline });
    }

    /// PINION USERS [SHARE]
    pub fn users_command(&mut self, conn: ConnId, command: CommandId, request: &Request<'_>) {
        let cluster_view = self.owner.cluster_view().clone();
        if request.len() == 2 {
            let version = self.access.users.shared_version();
            let digest =
                shared::digest(&shared::first_accounts(&self.access.users, &cluster_view.accounts.files()));
            self.connections.answer(conn, |encoder| {
                encoder.map(2);
                encoder.bulk(b"shared-version");
                encoder.integer(version as i64);
                encoder.bulk(b"digest");
                encoder.bulk(digest.as_bytes());
            });
        } else if request.len() > 3 || !request.arg(2).eq_ignore_ascii_case(b"share") {
            self.connections
                .refuse(conn, &CommandError::Text("ERR PINION USERS takes SHARE, or no argument"));
        } else {
            self.change_shared_users(conn, command, Change::Share);
        }
    }

    /// On core 0: puts new accounts in force, and proposes the first ones of a new cluster.
    #[inline(never)]
    pub fn install_shared_users(&mut self, ticket: u64) {
        let (cluster_view, now) = (self.owner.cluster_view().clone(), self.clock.now.mono);
        let groups = &mut *self.owner;
        if let Some(accounts) = cluster_view.accounts.get() {
            let has_lease = now < cluster_view.accounts.lease_end();
            let files = cluster_view.accounts.take_files();
            let installed = |users: &Users| Ok::<_, ()>(shared::install(users, &accounts, &files, has_lease));
            self.access.users.published().update(installed).expect("it cannot fail");
            groups.note_accounts_installed(accounts.version);
            self.refresh_users();
        } else if self.state.shared_users.next_proposal <= now {
            self.state.shared_users.next_proposal = now.plus_millis(EDIT_RETRY_MS);
            let changes = shared::first_accounts(&self.access.users, &cluster_view.accounts.files());
            groups.edit_accounts(Edit { ticket: Some(ticket), changes, ..Edit::default() });
        }
    }

    /// Advances the waiting changes, and answers those that have ended. `ticket` is a new random number.
    #[inline(never)]
    pub fn advance_user_changes(&mut self, ticket: u64) {
        let mut pending = std::mem::take(&mut self.state.shared_users.pending);
        let mut may_send = !pending.iter().any(|it| matches!(it.stage, Stage::Sent(..)));
        pending.retain_mut(|pending| {
            let reply = self.advance_change(pending, &mut may_send, ticket).or_else(|| match pending.stage {
                Stage::Reading => None,
                _ if self.clock.now.mono < pending.deadline => None,
                Stage::Queued => error(NOT_SENT.as_bytes()),
                Stage::Sent(..) => error(IN_DOUBT.as_bytes()),
                Stage::Applied(..) => error(UNCONFIRMED.as_bytes()),
            });
            reply
                .inspect(|reply| self.connections.router.deliver_answer(pending.gathering, 0, reply))
                .is_none()
        });
        self.state.shared_users.pending = pending;
    }

    /// Returns the reply, once there is one.
    fn advance_change(&mut self, pending: &mut Pending, may_send: &mut bool, ticket: u64) -> Option<Vec<u8>> {
        let (cluster_view, now) = (self.owner.cluster_view().clone(), self.clock.now.mono);
        let accounts = cluster_view.accounts.get().unwrap_or_default();
        match &mut pending.stage {
            Stage::Queued if *may_send => {
                let users = self.access.users.published().newest();
                let has_base = accounts.version > 0 || matches!(pending.change, Change::Share);
                // Without a lease, the node may have old users, and probably cannot reach the leader.
                if !has_base
                    || users.shared_version() != accounts.version
                    || cluster_view.accounts.lease_end() <= now
                {
                    return None;
                }
                if !pending.change.is_allowed(&pending.caller, &users)
                    && !planted::is("revoked-user-changes-users")
                {
                    return error(REVOKED.as_bytes());
                }
                match pending.change.edit(
                    &accounts,
                    &users,
                    &cluster_view.accounts.files(),
                    self.settings.node.0,
                ) {
                    Ok(edit) => pending.stage = Stage::Sent(Edit { ticket: Some(ticket), ..edit }, now),
                    Err(text) => return error(&text),
                }
                *may_send = false;
            }
            Stage::Reading | Stage::Queued => {}
            Stage::Sent(edit, next) => match accounts.outcome(edit.base, edit.ticket?) {
                Outcome::Open if now < *next => {}
                Outcome::Open => {
                    *next = now.plus_millis(EDIT_RETRY_MS);
                    self.owner.edit_accounts(edit.clone());
                }
                Outcome::Applied => pending.stage = Stage::Applied(edit.base + 1, edit.changes.len()),
                Outcome::Lost => pending.stage = Stage::Queued,
                Outcome::Unknown => return error(IN_DOUBT.as_bytes()),
            },
            &mut Stage::Applied(version, count) if cluster_view.accounts.is_settled(version, now) => {
                // The next command of the client may run in this turn.
                self.refresh_users();
                let is_counted = matches!(pending.change, Change::Delete(_));
                return Some(reply(
                    |encoder| if is_counted { encoder.integer(count as i64) } else { encoder.ok() },
                ));
            }
            Stage::Applied(..) => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_change_holds_no_password() {
        let given = ["on", ">first", ">second", "<first"].map(str::as_bytes);
        let Change::Set(name, rules) = Change::of_rules(b"app", given.into_iter()) else { unreachable!() };
        let text = String::from_utf8(rules.concat()).unwrap();
        assert!(!text.contains("first") && !text.contains("second"), "{text}");
        let users = Users::default().with(&name, rules.iter().map(Vec::as_slice)).ok().unwrap();
        assert!(users.authenticate(b"app", b"second").is_some());
        assert!(users.authenticate(b"app", b"first").is_none());
    }
}
