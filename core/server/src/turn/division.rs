//! Divides MSET, DEL and MULTI blocks into *shares* of a [window](super::spread), so that they need no locks.
//!
//! A share is the part of an MSET or a DEL for one group, or one command of a block. The round commits all shares or
//! none, and its intents hide them until they are applied. No group can undo its shares, and each executes them at its
//! own time:
//!
//! | it runs as a job if | reason |
//! |---|---|
//! | a block watches keys, or a command of it reads, returns values or may exceed a limit | that undoes a block |
//! | a command of a block has keys in several slots | it may need rows of another group |
//! | a block spans groups, and has other commands than plain SETs | a key could expire between two shares |
//! | it spans the groups of a single node, and reads rows | no replica could replace a damaged row |

use pinion_cluster::exchange::prepared::WINDOW_BYTES_MAX;
use pinion_cluster::waiter::Waiter;
use pinion_command::transaction::Transaction;
use pinion_command::{Action, CommandId, Keyed, KeyedKind, Span, TransactionAsk};
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_state::operation::{OperationBuf, Program};
use pinion_state::{Command, List, Slot};
use smallvec::SmallVec;

use super::Core;
use super::spread::{LOCAL_WRITES_MIN, has_result};
use crate::connection::conn::takes::is_take;
use crate::connection::router::{Combined, Divided};

/// A block with more commands runs as a job.
const BLOCK_COMMANDS_MAX: usize = 1_024;

/// A string that grows beyond its limit undoes the whole block.
const fn grows_string(action: &Action<'_>) -> bool {
    use Command::{Append, SetBit, SetRange};
    matches!(action, Action::BitField(_) | Action::Write(Append { .. } | SetRange { .. } | SetBit { .. }))
}

impl Core {
    /// Notes a queued command, if it could be a share of its block.
    pub(super) fn note_share(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) {
        if !self.may_spread(self.connection(conn)) || is_take(command, action) || grows_string(action) {
            return;
        }
        let Some(bytes) = self.bytes_in_window(command, action, request) else { return };
        let Some(slot) = action.span().and_then(Span::only_slot) else { return };
        let Some(Transaction { division, .. }) = self.connection_mut(conn).transaction.as_deref_mut() else {
            return;
        };
        if division.slots.len() < BLOCK_COMMANDS_MAX && division.bytes + bytes <= WINDOW_BYTES_MAX {
            division.slots.push(slot);
            division.bytes += bytes;
            division.has_results |= has_result(action);
        }
    }

    /// Whether a command that no single group would run at once joins a window as shares.
    pub(super) fn may_divide(
        &self,
        conn: ConnId,
        command: CommandId,
        (action, request): (&Action<'_>, &Request<'_>),
    ) -> bool {
        let (connection, routes) = (self.connection(conn), &self.cluster.routes);
        // Behind a fence, only jobs keep their order.
        if !self.may_spread(connection) || connection.fence.is_some() || self.is_batching(conn) {
            return false;
        }
        let admits = |slot: Slot| {
            self.connections.router.rounds.admits(
                &self.cluster,
                routes.of_slot(slot).group,
                self.clock.now.mono,
            )
        };
        let may_read_rows = self.cluster.peering.is_some();
        let may_set = may_read_rows || !self.do_sets_read_rows();
        match (action, connection.transaction.as_deref()) {
            (Action::Keyed(keyed), _) => {
                (keyed.kind == KeyedKind::MSet && may_set || keyed.kind == KeyedKind::Del && may_read_rows)
                    && self.bytes_in_window(command, action, request).is_some()
                    && keyed.keys().all(|key| admits(key.slot()))
            }
            (Action::Transaction(TransactionAsk::Exec), Some(block)) if block.is_divisible() => {
                let is_fit = match self.is_spread(block.span()) {
                    true => may_set && !block.division.has_results,
                    // Alone it is one log entry.
                    false => !self.connections.is_lone_command(conn),
                };
                is_fit && block.division.slots.iter().copied().all(admits)
            }
            _ => false,
        }
    }

    /// Adds one share for each group of an MSET or a DEL to the window.
    pub(super) fn divide_keys(&mut self, conn: ConnId, command: CommandId, keyed: &Keyed<'_>) {
        let keys = keyed.keys().enumerate();
        let mut keys = SmallVec::<_, 16>::from_iter(
            keys.map(|(index, key)| (self.cluster.routes.place_of(key.slot()), index, key.position().0)),
        );
        keys.sort_unstable();
        let shares = || keys.chunk_by(|a, b| a.0 == b.0);
        let is_del = keyed.kind == KeyedKind::Del;
        let (waiter, combined) = (
            self.connections.take_place(conn, command),
            if is_del { Combined::Sum(0) } else { Combined::AllOk },
        );
        let whole = self.begin_division(conn, (waiter, keyed.operation()), combined, shares().count());
        for (share, keys) in (0..).zip(shares()) {
            let items = SmallVec::<_, 16>::from_iter(keys.iter().flat_map(|key| keyed.items(key.1)));
            let positions = SmallVec::<_, 16>::from_iter(keys.iter().map(|key| key.2));
            let write = Program::Command(keyed.write(List::new(&items)).expect("it writes"));
            self.add_to_window(conn, (keys[0].0, &write, &positions), is_del, Waiter::Share { whole, share });
        }
    }

    /// Adds each command of a block to the window. `waiter` gets the array of their replies.
    pub(super) fn divide_block(
        &mut self,
        conn: ConnId,
        block: &OperationBuf,
        has_results: bool,
        waiter: Waiter,
    ) {
        let steps = Vec::from_iter(block.as_operation().steps().expect("EXEC has built it"));
        let combined = Combined::Array { encoded: Vec::new(), ends: Vec::with_capacity(steps.len()) };
        let whole = self.begin_division(conn, (waiter, block.clone()), combined, steps.len());
        for (share, (_, step)) in (0..).zip(steps) {
            let (mut place, mut positions) = (0, SmallVec::<_, 4>::new());
            step.for_each_key(|key| {
                place = self.cluster.routes.place_of(key.slot());
                positions.push(key.position().0);
            });
            let write = (place, &Program::Operation(step), &positions[..]);
            self.add_to_window(conn, write, has_results, Waiter::Share { whole, share });
        }
    }

    fn begin_division(
        &mut self,
        conn: ConnId,
        (waiter, operation): (Waiter, OperationBuf),
        combined: Combined,
        missing: usize,
    ) -> u32 {
        self.count_in_window(conn, false);
        let order = &mut self.connection_mut(conn).order;
        (order.has_divided, order.spread_writes) = (true, LOCAL_WRITES_MIN);
        let divided = Divided { conn, waiter, operation, missing, combined, failure: None };
        self.connections.router.divided.insert(divided) as u32
    }
}
