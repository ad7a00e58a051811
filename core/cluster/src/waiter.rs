//! The recipients of the replies that the exchange collects.

use pinion_command::CommandId;
use pinion_runtime::ConnId;
use pinion_state::{CoreId, Role};

use crate::exchange::flight::Recipient;

/// The sequence number of a command on its connection. It starts at 0, and wraps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SequenceNumber(pub u32);

impl SequenceNumber {
    /// Whether this place was taken before `other`.
    pub const fn is_before(self, other: Self) -> bool {
        other.0.wrapping_sub(self.0).cast_signed() > 0
    }
}

/// The recipient of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiter {
    /// A place of a connection.
    Conn {
        /// The connection.
        conn: ConnId,
        /// The place in its order of replies.
        place: SequenceNumber,
        /// The command, which decides how a reply looks.
        command: CommandId,
    },
    /// One part of a reply that is put together from several.
    Part {
        /// The gathering.
        gathering: u32,
        /// Which part.
        part: u32,
    },
    /// One share of a command that a window has divided among groups.
    Share {
        /// Tells the divided commands of a core apart.
        whole: u32,
        /// Which share.
        share: u32,
    },
    /// All clients in WAIT.
    Census {
        /// The id of the data group that was asked for its copies.
        place: u32,
    },
    /// A client in a blocking command. The reply may be one that it does not see.
    Parked {
        /// The connection.
        conn: ConnId,
        /// The place in its order of replies.
        place: SequenceNumber,
        /// The command.
        command: CommandId,
        /// The role of the request's identity, if it has one.
        role: Option<Role>,
    },
    /// An attempt at a blocking request that a group of this core holds.
    Attempt {
        /// The core or remote requester that sent the request.
        core: CoreId,
        /// Its flight there.
        flight: u32,
    },
    /// A blocked client that waits in several groups.
    Probe {
        /// The connection.
        conn: ConnId,
        /// Tells its waits apart.
        wait: u32,
        /// Which of its groups is asked.
        leg: u16,
    },
    /// A streamed reply that awaits its next chunk.
    Chunk {
        /// Tells the streamed replies of a core apart.
        reply: u32,
    },
    /// A task of the coordinator.
    Coordinator {
        /// The ticket of its request.
        ticket: u32,
    },
    /// The reply was already delivered.
    Answered,
    /// The same, and a retry of its batch brings the reply again.
    Discarded,
}

impl Recipient for Waiter {
    const ANSWERED: Self = Self::Answered;
    const DISCARDED: Self = Self::Discarded;

    fn is_retried(self) -> bool {
        matches!(self, Self::Conn { .. } | Self::Part { .. })
    }
}
