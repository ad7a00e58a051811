//! Delays the commands that a retry would otherwise reorder or fail.

use pinion_command::transaction::Transaction;
use pinion_command::{Action, CommandError, TransactionAsk};
use pinion_runtime::ConnId;

use super::Core;
use super::order::Choice;
use crate::connection::conn::WaitReason;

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

impl Core {
    /// Lets a command wait while a retry could reorder it. Returns the error of a write that could not be kept for one.
    pub(super) fn await_retries(
        &mut self,
        conn: ConnId,
        action: &Action<'_>,
    ) -> Choice<Option<CommandError<'static>>> {
        // An EXEC writes its whole block.
        let block = self.connections.transaction(conn);
        let request_bytes = self.connections.request_bytes() + block.map_or(0, Transaction::held_bytes);
        let only_reads = match action {
            Action::Transaction(TransactionAsk::Exec) => !block.is_some_and(Transaction::writes),
            Action::Script(ask) => !ask.writes(),
            _ => false,
        };
        let (router, access) = (&mut self.connections.router, access_of(action));
        let (retries, Some(connection)) = (&router.flights.retries, router.conns.get_mut(conn)) else {
            return Ok(None);
        };
        let (reads, is_owed) = (&mut connection.reads, !connection.ring.is_empty());
        reads.follow(&connection.ring, retries.disturbances());
        match access {
            Access::Nothing => Ok(None),
            _ if is_owed && retries.is_over_budget() => Err(WaitReason::EarlierReplies),
            Access::Reads if reads.may_be_overtaken(retries.disturbances()) => {
                Err(WaitReason::EarlierReplies)
            }
            Access::Reads => Ok(None),
            Access::Writes => Ok((retries.refuses(request_bytes) && !only_reads).then_some(TOO_MUCH_KEPT)),
        }
    }
}
