//! Stores the transaction of a connection, and counts its memory as held input.

use super::Connections;
use crate::ConnId;
use crate::command::CommandError;
use crate::command::transaction::Transaction;

/// A transaction of up to this size is never rejected for the memory that other connections hold.
const FLOOR_BYTES: usize = 16 << 10;

const NO_MEMORY: CommandError<'static> =
    CommandError::Text("OVERLOADED The memory for queued commands is used up: try again later");

impl Connections {
    pub fn transaction(&self, conn: ConnId) -> Option<&Transaction> {
        self.router.conns.get(conn)?.transaction.as_deref()
    }

    /// Changes the transaction of a connection, and creates it if there is none. Fails if it grows
    /// beyond the core's budget for input.
    pub fn change_transaction<R>(
        &mut self,
        conn: ConnId,
        change: impl FnOnce(&mut Transaction) -> Result<R, CommandError<'static>>,
    ) -> Result<R, CommandError<'static>> {
        let connection = self.router.conns.get_mut(conn).expect("a command comes from a connection");
        let transaction = connection.transaction.get_or_insert_default();
        let before = transaction.held_bytes();
        let changed = change(transaction);
        let after = transaction.held_bytes();
        let held = &mut self.router.counters.input_held_bytes;
        *held += (after - before) as u64;
        if after > before.max(FLOOR_BYTES) && !self.intake.partial_commands.reach(*held as usize) {
            return Err(NO_MEMORY);
        }
        changed
    }

    /// MULTI.
    pub fn open_transaction(&mut self, conn: ConnId) {
        if let Some(connection) = self.router.conns.get_mut(conn) {
            connection.transaction.get_or_insert_default().open();
        }
    }

    /// Makes the next EXEC fail, because a WATCH was rejected.
    pub fn lose_watch(&mut self, conn: ConnId) {
        if let Some(connection) = self.router.conns.get_mut(conn) {
            connection.transaction.get_or_insert_default().lose_watch();
        }
    }

    /// Ends the transaction of a connection and returns it.
    pub fn take_transaction(&mut self, conn: ConnId) -> Option<Box<Transaction>> {
        let transaction = self.router.conns.get_mut(conn)?.transaction.take()?;
        self.router.counters.input_held_bytes -= transaction.held_bytes() as u64;
        Some(transaction)
    }
}
