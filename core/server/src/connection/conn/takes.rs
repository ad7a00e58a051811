//! Paces the *takes* of a connection: its writes that may return a value, such as LPOP, GETDEL, EXEC and scripts.
//!
//! The size of such a reply shows only after the write, when it is too late to refuse it. So a pipeline runs its takes
//! in windows, and each window waits for the replies of the one before. Those replies set the size of the next.

use pinion_cluster::waiter::SequenceNumber;
use pinion_command::{Action, Class, CommandId, TransactionAsk};
use pinion_state::Command;

use super::{ReplyRing, UNSENT_BYTES_MAX};

/// This many of the largest values fit into the overdraft.
const FIRST_WINDOW: usize = 4;
/// Full windows double up to this size, or to one take per MiB of reply memory if that is more.
const FULL_WINDOW: usize = 128;

/// Whether a command is a take.
#[inline]
pub fn is_take(command: CommandId, action: &Action<'_>) -> bool {
    match action {
        Action::Write(Command::GetDel { .. } | Command::GetEx { .. } | Command::Set { get: true, .. })
        | Action::Transaction(TransactionAsk::Exec)
        | Action::Script(_) => true,
        Action::Operation(_) | Action::Blocking(_) => command.has(Class::TAKES),
        _ => false,
    }
}

/// The current window of a connection.
#[derive(Default)]
pub struct Takes {
    /// The place of the last take.
    last: Option<SequenceNumber>,
    size: usize,
    /// The takes that may still begin.
    left: usize,
    /// The longest reply in this window.
    longest_bytes: usize,
}

impl Takes {
    pub fn note_reply(&mut self, bytes: usize) {
        self.longest_bytes = self.longest_bytes.max(bytes);
    }

    /// Counts the next command in `ring` as a take. Returns false if the window is full.
    pub fn begin(&mut self, ring: &ReplyRing, memory_bytes: usize) -> bool {
        match self.last {
            None => (self.size, self.left) = (FIRST_WINDOW, FIRST_WINDOW),
            Some(last) if ring.label_of(last).is_none() => {
                let grown = if self.left == 0 { 2 * self.size } else { self.size };
                let fitting = UNSENT_BYTES_MAX / std::mem::take(&mut self.longest_bytes).max(1);
                self.size = grown.min(fitting).clamp(1, FULL_WINDOW.max(memory_bytes >> 20));
                self.left = self.size;
            }
            Some(_) if self.left == 0 => return false,
            Some(_) => {}
        }
        (self.last, self.left) = (Some(ring.next_place()), self.left - 1);
        true
    }
}
