//! The per-turn budget for client commands. It keeps one long pipeline from delaying other clients.
//!
//! A turn has two budgets (portions): one for new input, and one for input left over from earlier
//! turns. A connection that exceeds the budget joins a first-in, first-out queue. Connections whose
//! replies are [long](crate::connection::conn::LONG_BYTES) or of unknown size have a separate queue and separate
//! limits, so they delay only each other.
//!
//! | limit | deferred beyond it |
//! |---|---|
//! | commands ([`COMMANDS_MAX`]) and reply bytes ([`REPLY_BYTES_MAX`]) | all later commands |
//! | bytes of long replies, made or awaited ([`LONG_REPLY_BYTES_MAX`]) | commands with long replies |
//! | bytes that RESTORE unpacks, charged like reply bytes | all later commands |
//! | BITCOUNT and BITPOS ([`SCANS_MAX`]), except direct reads of short values | later commands, and requests of sibling cores |
//! | reply bytes for sibling cores ([`REPLY_BYTES_MAX`]) | later requests of all siblings |
//!
//! The size of a reply is known only after the read. So the core executes its own reads every
//! [`UNSEEN_COMMANDS_MAX`] commands, or sooner if it expects [`UNSEEN_BYTES_MAX`] bytes. It expects
//! each reply to be as long as the connection's last one.

use pinion_cluster::exchange::execute::{REPLY_BYTES_MAX, SCANS_MAX, is_scan};
use pinion_state::Read;

use crate::connection::conn::Connection;

pub const COMMANDS_MAX: usize = 2_048;
/// The commands that remain for clients with long replies.
pub const LONG_COMMANDS_MIN: usize = 128;
/// The charge for a command that asks every core. INFO takes 0.1 ms.
const REPORT_COMMANDS: usize = 256;
/// All clients wait while long replies are copied and sent. Beside 50 clients that read 16 MiB each, the p99 of
/// short requests is 3 to 4 ms with this limit, and 11 ms with 512 KiB.
pub const LONG_REPLY_BYTES_MAX: usize = 128 << 10;

/// Bytes of replies that were made while a portion was taken in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Made {
    short: usize,
    long: usize,
}

impl Made {
    /// Adds so many bytes, made for somebody of whom long replies were expected, or were not.
    pub const fn add(&mut self, bytes: usize, expected_long: bool) {
        *(if expected_long { &mut self.long } else { &mut self.short }) += bytes;
    }
}

/// Bytes of replies that are expected before they are made.
const UNSEEN_BYTES_MAX: usize = 512 << 10;
/// Queued reads run after this many commands, because any of them may have a long reply.
pub const UNSEEN_COMMANDS_MAX: usize = 16;

/// The used part of a per-turn budget.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Portion {
    commands: usize,
    unseen_bytes: usize,
}

impl Portion {
    /// Adds a command of a connection.
    #[inline]
    pub fn take(&mut self, connection: &Connection) {
        self.commands += 1;
        self.unseen_bytes += connection.newest_bytes.unwrap_or(0).max(UNSEEN_BYTES_MAX / UNSEEN_COMMANDS_MAX);
    }

    /// Adds reads that were answered at once.
    #[inline]
    pub const fn take_direct(&mut self, count: usize) {
        self.commands += count;
    }

    /// Notes that the command just added asks every core.
    pub const fn take_report(&mut self) {
        self.commands += REPORT_COMMANDS;
    }

    /// Notes that the command just added is this read.
    #[inline]
    pub const fn take_read(&mut self, read: &Read<'_>) {
        if is_scan(read) {
            self.commands += COMMANDS_MAX / SCANS_MAX;
        }
    }

    /// Notes that the command just added made so many bytes of a few.
    pub const fn take_unpacked(&mut self, bytes: usize) {
        self.commands += bytes / (REPLY_BYTES_MAX / COMMANDS_MAX);
    }

    /// Begins the next one of the turn.
    pub const fn begin(&mut self) {
        self.commands = 0;
    }

    /// Leaves room for a few commands with long replies.
    pub const fn go_on_with_long(&mut self) {
        if self.commands > COMMANDS_MAX - LONG_COMMANDS_MIN {
            self.commands = COMMANDS_MAX - LONG_COMMANDS_MIN;
        }
    }

    /// Whether the queued reads must run before more is parsed.
    #[inline]
    pub const fn wants_look(&self) -> bool {
        self.unseen_bytes >= UNSEEN_BYTES_MAX
    }

    pub const fn look(&mut self) {
        self.unseen_bytes = 0;
    }

    /// Whether only commands with long replies may still begin.
    #[inline]
    pub fn is_full(&self, made: Made) -> bool {
        self.commands >= COMMANDS_MAX || made.short >= REPLY_BYTES_MAX
    }

    /// Whether commands with long replies must wait.
    #[inline]
    pub fn is_full_of_long(&self, made: Made, awaited_bytes: usize) -> bool {
        self.commands >= COMMANDS_MAX || made.long + awaited_bytes >= LONG_REPLY_BYTES_MAX
    }
}
