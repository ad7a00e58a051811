//! Delays the commands of a cluster member that a retry would otherwise reorder or fail.

use pinion_cluster::routing::route::key_of_write;
use pinion_command::{Action, CommandError, CommandId, Label, TransactionAsk};
use pinion_io::planted;
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;

use super::Core;
use crate::connection::Flow;
use crate::connection::conn::PendingReads;

const TOO_MUCH_KEPT: CommandError<'static> =
    CommandError::Text("TRYAGAIN too many requests wait for their groups: try again later");

/// What a command does to keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Nothing,
    Reads,
    Writes,
}

pub(super) fn access_of(action: &Action<'_>) -> Access {
    match action {
        Action::Read(_) | Action::Judge { .. } | Action::Transaction(TransactionAsk::Watch) => Access::Reads,
        Action::Scan { .. } | Action::DbSize | Action::Keys { .. } | Action::RandomKey => Access::Reads,
        Action::Snapshot(_) | Action::Resources => Access::Reads,
        Action::Keyed(keyed) if !keyed.kind.writes() => Access::Reads,
        Action::BitField(field) if !field.writes => Access::Reads,
        Action::Operation(operation) if !operation.as_operation().writes() => Access::Reads,
        Action::Transaction(TransactionAsk::Multi | TransactionAsk::Discard | TransactionAsk::Unwatch)
        | Action::Local(_)
        | Action::PubSub(_)
        | Action::Debug
        | Action::Sentinel
        | Action::Module
        | Action::SharedUsers
        | Action::Order
        | Action::Cluster(_)
        | Action::Acl(_)
        | Action::Clients(_)
        | Action::Report(_)
        | Action::Reads(_)
        | Action::BlockingJob(_) => Access::Nothing,
        _ => Access::Writes,
    }
}

/// Whether a write may change what one of `reads` looks at.
fn conflicts(reads: &PendingReads, write: &Action<'_>) -> bool {
    match write {
        Action::Write(command) if let Some(key) = key_of_write(command) => reads.may_touch(|each| each(key)),
        Action::Keyed(keyed) => reads.may_touch(|each| keyed.keys().for_each(each)),
        Action::Operation(operation) => reads.may_touch(|each| operation.as_operation().for_each_key(each)),
        _ => !reads.is_empty(),
    }
}

impl Core {
    /// What becomes of a command that must not begin now.
    #[inline(never)]
    pub(super) fn delay(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Option<Flow> {
        if self.user_lease.is_missing
            && let Some(flow) = self.await_user_lease(conn, command, action, request)
        {
            return Some(flow);
        }
        let (router, access) = (&mut self.connections.router, access_of(action));
        let (retries, connection) = (router.flights.retries()?, router.conns.get_mut(conn)?);
        let (reads, is_owed) = (&mut connection.reads, !connection.ring.is_empty());
        reads.follow(&connection.ring, retries.disturbances());
        let must_wait = match access {
            Access::Nothing => return None,
            _ if is_owed && retries.is_over_budget() => true,
            Access::Reads => reads.may_be_overtaken(retries.disturbances()),
            Access::Writes => conflicts(reads, action) && !planted::is("retried-read-sees-later-write"),
        };
        if must_wait {
            return Some(Flow::Wait);
        }
        if access == Access::Writes && retries.is_full() {
            connection.begin(Label::of_command(command).rejected());
            self.reject(conn, request, &TOO_MUCH_KEPT);
            return Some(Flow::Next);
        }
        None
    }
}
