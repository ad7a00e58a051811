//! Stores the transaction of a connection, and counts its memory as held input.

use pinion_command::CommandError;
use pinion_command::transaction::Transaction;
use pinion_protocol::resp::limits::REQUEST_BYTES_MAX;
use pinion_runtime::ConnId;

use super::Connections;

/// A transaction of up to this size is never rejected for the memory that other connections hold.
const FLOOR_BYTES: usize = 16 << 10;

const NO_MEMORY: CommandError<'static> =
    CommandError::Text("OVERLOADED The memory for queued commands is used up: try again later");

const BEYOND_BUDGET: CommandError<'static> = CommandError::Text(
    "TOOLONG the transaction exceeds 32 MiB, and the memory for input is used up: split it, or raise --memory",
);

impl Connections {
    pub fn transaction(&self, conn: ConnId) -> Option<&Transaction> {
        self.router.conns.get(conn)?.transaction.as_deref()
    }

    /// Changes the transaction of a connection, and creates it if there is none.
    pub fn change_transaction<R>(&mut self, conn: ConnId, change: impl FnOnce(&mut Transaction) -> R) -> R {
        let connection = self.router.conns.get_mut(conn).expect("a command comes from a connection");
        let transaction = connection.transaction.get_or_insert_default();
        let held = &mut self.router.counters.input_held_bytes;
        *held -= transaction.held_bytes() as u64;
        let changed = change(transaction);
        *held += transaction.held_bytes() as u64;
        changed
    }

    /// Adds to a transaction. Fails if it grows beyond the core's budget for input. After any
    /// error the caller must abort the transaction or lose its watch, which frees the memory.
    pub fn grow_transaction<R>(
        &mut self,
        conn: ConnId,
        grow: impl FnOnce(&mut Transaction) -> Result<R, CommandError<'static>>,
    ) -> Result<R, CommandError<'static>> {
        let (grown, bytes) =
            self.change_transaction(conn, |transaction| (grow(transaction), transaction.held_bytes()));
        let grown = grown?;
        // One connection may overdraw the budget, but only by the size of a request.
        if bytes > REQUEST_BYTES_MAX && !self.has_budget_for_input() {
            return Err(BEYOND_BUDGET);
        }
        if bytes > FLOOR_BYTES && !self.has_room_for_input(conn) { Err(NO_MEMORY) } else { Ok(grown) }
    }

    /// Ends the transaction of a connection and returns it.
    pub fn take_transaction(&mut self, conn: ConnId) -> Option<Box<Transaction>> {
        let transaction = self.router.conns.get_mut(conn)?.transaction.take()?;
        self.router.counters.input_held_bytes -= transaction.held_bytes() as u64;
        Some(transaction)
    }
}
