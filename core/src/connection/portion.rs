//! How much one turn takes in, so that nobody's long pipeline holds up the others of a core.
//!
//! A turn takes in two portions: one of what has just arrived, one of what earlier turns left over, the oldest first. Neither
//! can keep the other from its part. Who finds no room joins the end of the line. Those whose replies are long, from
//! [`LONG_BYTES`](crate::conn::LONG_BYTES) on, or were never seen, have a line and bounds of their own: they wait for one another, and
//! nobody waits for them.
//!
//! | bound | who goes on later |
//! |---|---|
//! | commands of a portion ([`COMMANDS_MAX`]), bytes of the replies to them ([`REPLY_BYTES_MAX`]) | everybody who comes behind |
//! | bytes of long replies, made or awaited from siblings ([`LONG_REPLY_BYTES_MAX`]) | who asks for long ones |
//! | bytes that RESTORE unpacks, as many as of replies | the same |
//! | BITCOUNT and BITPOS, whose replies are short however much they look at ([`SCANS_MAX`]) | the same, and the requests of siblings |
//! | bytes of the replies to a sibling core's requests ([`REPLY_BYTES_MAX`]) | the requests behind, of all siblings |
//!
//! How long a reply is shows when it is made. So the core carries out its own reads in between: after [`UNSEEN_COMMANDS_MAX`]
//! commands, or sooner, when the replies may have [`UNSEEN_BYTES_MAX`] bytes, each as many as the newest one of its connection.

use pinion_shard::Read;

use crate::connection::conn::Connection;
use crate::planted;

/// Commands of a portion.
pub const COMMANDS_MAX: usize = 2_048;
/// Of these, what is left for clients with long replies.
pub const LONG_COMMANDS_MIN: usize = 128;
/// Commands that one counts for which every core is asked about: INFO takes a tenth of a millisecond.
const REPORT_COMMANDS: usize = 256;
/// Reads of a portion, or of siblings in a turn, that may look at every byte of the longest value.
pub const SCANS_MAX: usize = 8;
/// Bytes of replies after which a portion is full.
pub const REPLY_BYTES_MAX: usize = 512 << 10;
/// Bytes of long replies, made or awaited from siblings, after which no more are asked for: everybody waits while they are copied
/// and sent. Beside 50 clients that asked for 16 MiB each, the p99 of short requests was 11 ms with 512 KiB, 3 to 4 ms with this.
pub const LONG_REPLY_BYTES_MAX: usize = 128 << 10;

/// Whether a read may look at every byte of a value.
pub const fn is_scan(read: &Read<'_>) -> bool {
    matches!(read, Read::BitCount { .. } | Read::BitPos { .. })
}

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
/// Commands after which replies are made in any case: so many long ones may come as a surprise.
pub const UNSEEN_COMMANDS_MAX: usize = 16;

/// What was taken in of a portion. See the module page.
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

    /// Goes on to those with long replies: however much others have asked for, there is room for a few.
    pub const fn go_on_with_long(&mut self) {
        if self.commands > COMMANDS_MAX - LONG_COMMANDS_MIN {
            self.commands = COMMANDS_MAX - LONG_COMMANDS_MIN;
        }
    }

    /// Whether replies are to be made before more is taken in.
    #[inline]
    pub const fn wants_look(&self) -> bool {
        self.unseen_bytes >= UNSEEN_BYTES_MAX
    }

    /// Notes that they were.
    pub const fn look(&mut self) {
        self.unseen_bytes = 0;
    }

    /// Whether nothing more is taken in but long replies, when this was made.
    #[inline]
    pub fn is_full(&self, made: Made) -> bool {
        (self.commands >= COMMANDS_MAX || made.short >= REPLY_BYTES_MAX) && !planted::is("turn-without-bound")
    }

    /// Whether no more long replies are asked for, when this was made and so many bytes are awaited.
    #[inline]
    pub fn is_full_of_long(&self, made: Made, awaited_bytes: usize) -> bool {
        (self.commands >= COMMANDS_MAX || made.long + awaited_bytes >= LONG_REPLY_BYTES_MAX)
            && !planted::is("turn-without-bound")
    }
}
