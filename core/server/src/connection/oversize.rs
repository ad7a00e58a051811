//! Large requests: their memory, the writes that follow them, and their refusal.
//!
//! | situation | what happens |
//! |---|---|
//! | input exceeds the core's [allowance](super::allowance) | `OVERLOADED`, and the connection closes |
//! | the holder of the overdraft is silent while another client needs it | the same, for the holder |
//! | commands that wait for earlier ones fill half of it | the host receives little at a time, so that further input waits in the kernel |
//! | a connection has sent a window of bytes and awaits a write | parsing stops until it is answered |
//! | a request is refused before it has arrived whole | the rest is discarded before the close |

use super::conn::WaitReason;
use pinion_command::Label;
use pinion_io::Mono;
use pinion_protocol::resp::Encoder;
use pinion_runtime::{ConnId, Outbox};

use super::Connections;
use super::conn::{Connection, Phase};
use super::pressure::is_long_ago;

/// A connection may always hold this much incomplete input, if there are few connections.
pub const INPUT_FLOOR_BYTES: usize = 64 << 10;
/// The rest of a refused request is discarded for at most this many milliseconds.
const DISCARD_MILLIS_MAX: u64 = 30_000;
/// Receives stay rationed for this many milliseconds, because each change visits all connections.
const RATIONED_MILLIS: u64 = 1_000;

const NO_MEMORY: &[u8] = b"OVERLOADED The memory for incomplete commands is used up: try again later";
const SILENT: &[u8] =
    b"OVERLOADED This large request or transaction made no progress for 10 seconds, and other \
    clients need its memory: send it again";

impl Connections {
    /// The input that counts against the budget. What arrived before the waiting writer was paused
    /// does not, because it would get other clients refused.
    #[inline]
    pub(super) fn counted_input_bytes(&self) -> usize {
        let borrower = || self.intake.partial_commands.borrower().map(|(conn, _)| *conn);
        let waiting = self.waiting_writer().filter(|connection| Some(connection.id) != borrower());
        self.router.counters.input_held_bytes as usize
            - waiting.map_or(0, |connection| connection.input.len())
    }

    /// Whether the input and the transaction that a connection holds fit in memory.
    pub(super) fn has_room_for_input(&mut self, conn: ConnId) -> bool {
        if self.has_budget_for_input() {
            return true;
        }
        // Waiting commands leave soon, and must not cost another client its connection.
        let incomplete_bytes = self.counted_input_bytes().saturating_sub(self.waiting_input_bytes());
        self.intake.partial_commands.reach(incomplete_bytes) || {
            let own_bytes = self.router.conns.get(conn).map_or(0, Connection::input_bytes);
            self.intake.partial_commands.overdraw(conn, own_bytes + self.intake.parsed_bytes)
        }
    }

    /// The counted input of the connections whose next command waits.
    #[cold]
    fn waiting_input_bytes(&self) -> usize {
        let borrower = self.intake.partial_commands.borrower().map(|(conn, _)| *conn);
        let uncounted = [borrower, self.waiting_writer().map(|connection| connection.id)];
        let waiting = self.intake.backlog.iter().filter_map(|&conn| self.router.conns.get(conn));
        let waiting = waiting.filter(|it| it.is_stalled() && !uncounted.contains(&Some(it.id)));
        waiting.map(|connection| connection.input.len()).sum()
    }

    /// Rations receives while waiting commands take half of the core's memory for input.
    #[inline]
    pub(super) fn ration_receives(&mut self, outbox: &mut Outbox) {
        let (bytes_max, now) = (self.intake.partial_commands.reservation().bytes() / 2, self.now.mono);
        if self.router.counters.input_held_bytes as usize > bytes_max
            && self.waiting_input_bytes() > bytes_max
        {
            if self.intake.rationed_until.replace(now.plus_millis(RATIONED_MILLIS)).is_none() {
                outbox.ration_receives(true);
            }
        } else if self.intake.rationed_until.take_if(|until| *until <= now).is_some() {
            outbox.ration_receives(false);
        }
    }

    /// Whether the input of all connections is within its budget.
    pub(super) fn has_budget_for_input(&mut self) -> bool {
        let counted_bytes = self.counted_input_bytes();
        self.intake.partial_commands.reach(counted_bytes)
    }

    /// Ends the full window of a connection. If writes are outstanding, its input waits for their
    /// replies, so that one client alone never fills the memory for proposals. Only one connection
    /// waits at a time, which bounds the waiting input. Returns whether this one waits.
    #[cold]
    pub(super) fn end_window(&mut self, conn: ConnId) -> bool {
        let may_wait = self.waiting_writer().is_none_or(|waiting| waiting.id == conn);
        let Some(connection) = self.router.conns.get_mut(conn) else { return false };
        if !(may_wait && connection.awaits_writes()) {
            connection.window_bytes = connection.input_bytes();
            return false;
        }

        self.intake.waiting_writer = Some(conn);
        self.stall(conn, 0, WaitReason::EarlierReplies);
        true
    }

    fn waiting_writer(&self) -> Option<&Connection> {
        let connection = self.router.conns.get(self.intake.waiting_writer?)?;
        (connection.waits == Some(WaitReason::EarlierReplies) && connection.phase == Phase::Open)
            .then_some(connection)
    }

    /// Ends a connection whose incomplete command does not fit in memory.
    pub(super) fn bound_input(&mut self, conn: ConnId) {
        let Some(connection) = self.router.conns.get(conn) else { return };
        if connection.input_need == 0 || connection.is_stalled() {
            return;
        }
        let share = self.intake.partial_commands.reservation().bytes() / self.router.conns.len().max(1);
        if connection.input.len() > share.min(INPUT_FLOOR_BYTES) && !self.has_room_for_input(conn) {
            self.router.counters.inputs_refused += 1;
            self.refuse_input(conn, |encoder| encoder.error(NO_MEMORY));
            self.discard_input(conn);
        }
    }

    /// Ends the connection that holds the overdraft for input, if it is silent and another one
    /// needs the overdraft.
    #[inline]
    pub(super) fn reclaim_input_overdraft(&mut self) {
        let Some((conn, loan)) = self.intake.partial_commands.borrower() else { return };
        let is_silent = |connection: &Connection| {
            connection.phase == Phase::Open
                && !connection.is_stalled()
                && connection.ring.is_empty()
                && is_long_ago(Mono(connection.session.active_ms * 1_000_000), self.now.mono)
        };
        let conn = *conn;
        // The request of another client stays noted until the holder is silent.
        if self.router.conns.get(conn).is_some_and(is_silent) && loan.take_wanted() {
            self.router.counters.inputs_refused += 1;
            self.refuse_input(conn, |encoder| encoder.error(SILENT));
        }
    }

    /// Sends a last error to a connection whose input is not parsed any further.
    #[cold]
    pub(super) fn refuse_input(&mut self, conn: ConnId, encode: impl FnOnce(&mut Encoder<'_>)) {
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        connection.begin(Label::NONE);
        connection.arrivals.begin(self.begun_ticks);
        self.answer(conn, encode);
        self.drain(conn);
    }

    /// Keeps a draining connection open while its client is still sending. Most clients read only
    /// after they have sent the whole request. After a close they would see a reset instead of the
    /// error, and retry.
    #[cold]
    pub(super) fn discard_input(&mut self, conn: ConnId) {
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        connection.discard_until = Some(self.now.mono.plus_millis(DISCARD_MILLIS_MAX));
        self.timeouts.await_end_of_request(conn, self.now.mono);
    }
}
