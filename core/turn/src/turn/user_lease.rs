//! Keeps a member from serving data while it cannot know that its users are current.
//!
//! Logins and diagnostics go on. Other commands wait for the lease, for at most `request-timeout`.

use pinion_cluster::cluster::owner::Owner;
use pinion_command::command::{Action, ClientAsk, CommandError, CommandId, Label, PubSubAsk};
use pinion_command::protocol::resp::Request;
use pinion_host::ConnId;
use pinion_wal::Mono;

use super::Core;
use super::retry::{Access, access_of};
use crate::connection::Flow;

/// While clients wait, the core looks at the lease this often.
const POLL_MS: u64 = 10;
/// The waiting clients check their deadlines this often. For as long after a deadline, the rest of that pipeline
/// fails at once.
const RECHECK_MS: u64 = 200;

const NO_LEASE: CommandError<'static> = CommandError::Text(
    "TRYAGAIN this node cannot confirm that it has the current users: try another node, or see `pinionctl cluster status`",
);

/// One core's view of the node's lease on its users.
#[derive(Default)]
pub(super) struct UserLease {
    pub is_missing: bool,
    /// Set while clients wait.
    next_recheck: Option<Mono>,
}

impl UserLease {
    pub fn next_deadline(&self, now: Mono) -> Option<Mono> {
        self.next_recheck.map(|_| now.plus_millis(POLL_MS))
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

impl<O: Owner> Core<O> {
    /// Call it before the core looks at the users, because the lease covers only what was published before it.
    #[inline]
    pub(super) fn look_at_user_lease(&mut self, now: Mono) {
        let is_missing = self.owner.register().is_some_and(|register| register.accounts.lease_end() <= now);
        if is_missing && !self.user_lease.is_missing {
            self.connections.drain_listeners();
        }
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

    /// What becomes of a command while the lease is missing.
    #[cold]
    pub(super) fn await_user_lease(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Option<Flow> {
        let connection = self.connections.router.conns.get_mut(conn).filter(|_| needs_lease(action))?;
        let now = self.clock.now.mono;
        let known = connection.lease_deadline.filter(|at| now < at.plus_millis(2 * RECHECK_MS));
        let deadline = known.unwrap_or(now.plus_millis(self.live.request_timeout_ms));
        connection.lease_deadline = Some(deadline);
        let is_down = self.cluster.is_cut_off();
        if now < deadline && !is_down {
            self.user_lease.next_recheck.get_or_insert(now.plus_millis(RECHECK_MS));
            return Some(self.connections.pause_client(conn));
        }
        connection.begin(Label::of_command(command).rejected());
        let error = if is_down { CommandError::Text("CLUSTERDOWN The cluster is down") } else { NO_LEASE };
        self.reject(conn, request, &error);
        Some(Flow::Next)
    }
}
