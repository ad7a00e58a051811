//! Keeps a member from serving data while it cannot know that its users are current.
//!
//! Valid logins and status reports go on. Other logins, commands on data and admin commands wait for the lease, for
//! at most `request-timeout`. A member has no lease until the feature level has risen to [`Level::MIN`].

use super::order::Choice;
use crate::connection::conn::WaitReason;
use pinion_command::acl::{DEFAULT, shared};
use pinion_command::{Action, ClientAsk, CommandError, CommandId, Label, Local, PubSubAsk};
use pinion_io::Mono;
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_state::members::Level;

use super::Core;
use super::retry::{Access, access_of};
use crate::connection::Connections;

/// While clients wait, the core looks at the lease this often.
const POLL_MS: u64 = 10;
/// The waiting clients check their deadlines this often. For as long after a deadline, the rest of that pipeline
/// fails at once.
const RECHECK_MS: u64 = 200;

const NO_LEASE: CommandError<'static> = CommandError::Text(
    "TRYAGAIN this node cannot confirm that it has the current users: try another node, or see `pinionctl cluster status`",
);

const NO_LEVEL: CommandError<'static> = CommandError::Text(
    "TRYAGAIN the cluster is starting, or below feature level 2: start or upgrade its other nodes",
);

/// The admin commands that need no lease. Most report the node's status, without keys, values or users. The last two
/// change nothing before the node has a lease, and then check their caller again.
const WITHOUT_LEASE: [&str; 11] = [
    "cluster|replicas",
    "cluster|slaves",
    "pinion|catalog",
    "pinion|groups",
    "pinion|latency",
    "pinion|plan",
    "pinion|stages",
    "pinion|storage",
    "pinion|users",
    "acl|deluser",
    "acl|setuser",
];

/// One core's view of the node's lease on its users.
#[derive(Default)]
pub(super) struct UserLease {
    pub is_missing: bool,
    /// When the lease ends, if the node has one that ends.
    end: Option<Mono>,
    /// Set while clients wait.
    next_recheck: Option<Mono>,
}

impl UserLease {
    pub fn next_deadline(&self, now: Mono, connections: &Connections) -> Option<Mono> {
        let poll = self.next_recheck.map(|_| now.plus_millis(POLL_MS));
        poll.or(self.end.filter(|_| connections.has_parked_clients()))
    }
}

fn needs_lease(action: &Action<'_>) -> bool {
    access_of(action) != Access::Nothing
        || matches!(
            action,
            Action::PubSub(PubSubAsk::Subscribe(_) | PubSubAsk::Publish(_) | PubSubAsk::Tracking)
                | Action::Clients(ClientAsk::Monitor)
        )
}

/// The user and the password of a login.
fn login_of<'a>(action: &Action<'_>, request: &Request<'a>) -> Option<(&'a [u8], &'a [u8])> {
    let at = match action {
        Action::Local(Local::Auth) if request.len() == 2 => return Some((DEFAULT, request.arg(1))),
        Action::Local(Local::Auth) => 0,
        Action::Local(Local::Hello) => request.args(0).position(|it| it.eq_ignore_ascii_case(b"auth"))?,
        _ => return None,
    };
    request.get(at + 1).zip(request.get(at + 2))
}

impl Core {
    /// Call it before the core looks at the users, because the lease covers only what was published before it.
    #[inline]
    pub(super) fn look_at_user_lease(&mut self, now: Mono) {
        let end = self.owner.cluster_view().accounts.lease_end();
        let is_missing = end <= now || self.level() < Level::MIN;
        if is_missing && !self.user_lease.is_missing {
            self.connections.drain_listeners();
            self.connections.end_parked_waits();
        }
        self.user_lease.end = Some(end).filter(|end| !is_missing && end.0 < u64::MAX);
        self.user_lease.is_missing = is_missing;
    }

    /// Lets the waiting clients try again, if that is due.
    #[inline]
    pub(super) fn end_user_lease_wait(&mut self) {
        let (now, is_missing) = (self.clock.now.mono, self.user_lease.is_missing);
        if self.user_lease.next_recheck.take_if(|at| !is_missing || *at <= now).is_some() {
            self.connections.resume_paused();
        }
    }

    /// Whether a client has a login that the node's own settings grant: that of the default user, which cannot be
    /// deleted. An operator can thus administer a node that has lost its majority.
    fn is_local_operator(&self, conn: ConnId) -> bool {
        let connection = self.connections.router.conns.get(conn);
        connection.is_some_and(|connection| {
            let user = connection.session.client.identity.user();
            user.name() == DEFAULT && {
                let own = shared::own_default_user(&self.owner.cluster_view().accounts.files());
                own.is_enabled() && own.has_passwords_of(user)
            }
        })
    }

    /// Pauses a command while the lease is missing. Returns its error once it has waited for too long.
    #[cold]
    pub(super) fn await_user_lease(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Choice<Option<CommandError<'static>>> {
        let spec = Label::of(command, request).spec();
        let is_admin = spec.is_some_and(|spec| spec.has_flag("admin") && !WITHOUT_LEASE.contains(&spec.name));
        // The user or its password may be new. Clients do not retry after WRONGPASS.
        let is_unknown_login = login_of(action, request)
            .is_some_and(|(user, password)| self.access.users.authenticate(user, password).is_none());
        let must_wait = needs_lease(action) || is_unknown_login || is_admin && !self.is_local_operator(conn);
        let Some(connection) = self.connections.router.conns.get_mut(conn).filter(|_| must_wait) else {
            return Ok(None);
        };
        let now = self.clock.now.mono;
        let known = connection.lease_deadline.filter(|at| now < at.plus_millis(2 * RECHECK_MS));
        let deadline = known.unwrap_or(now.plus_millis(self.live.request_timeout_ms));
        connection.lease_deadline = Some(deadline);
        let is_down = self.cluster.is_cut_off();
        if now < deadline && !is_down {
            self.user_lease.next_recheck.get_or_insert(now.plus_millis(RECHECK_MS));
            return Err(WaitReason::Paused);
        }
        Ok(Some(match is_down {
            true => CommandError::Text("CLUSTERDOWN The cluster is down"),
            false if self.level() < Level::MIN => NO_LEVEL,
            false => NO_LEASE,
        }))
    }
}
