//! The header fields by which a group recognizes a batch that was sent more than once.

use super::header::{client_id, client_sequence, deadline_ms, distance, get, put, renew_crc, role};

/// What an identified batch is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Role {
    /// Writes of clients. The group executes them at most once, in the order of their numbers.
    Writes,
    /// One attempt of a blocking request. All attempts of the request have the same number.
    Attempt,
    /// Ends the attempts up to this number, and executes nothing. The reply is that of the attempt
    /// that succeeded, or OK if none did.
    Inquiry,
    /// The part of a [round](crate::transaction::round). The group executes it if it has prepared that round.
    Round,
    /// The part of a round in a commit epoch. It is logged only once, so the group always executes it. A copy with the
    /// role [`Role::Round`] repeats its replies.
    Committed,
}

impl Role {
    /// The role with this code, if there is one.
    #[must_use]
    pub fn decode(code: u8) -> Option<Self> {
        [Self::Writes, Self::Attempt, Self::Inquiry, Self::Round, Self::Committed]
            .get(usize::from(code))
            .copied()
    }

    /// Whether the batch is a part of a round, which no group may refuse.
    #[must_use]
    pub const fn is_of_round(self) -> bool {
        matches!(self, Self::Round | Self::Committed)
    }
}

/// Names a batch across its copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// One run of one core. Never 0.
    pub session: u128,
    /// What the batch is. Writes and blocking requests are numbered separately.
    pub role: Role,
    /// Its number in the session, from 1.
    pub number: u64,
    /// Of writes: the session's oldest unanswered batch is this many numbers earlier. Unless it is 0,
    /// the batch is executed only after its predecessor. Of an attempt: the session has received the
    /// reply to the request this many numbers earlier. Of a round: as of writes, but without an order.
    pub distance: u32,
    /// The oracle's time after which the group refuses the batch, and may forget it. It never refuses a round.
    pub deadline_ms: u64,
}

impl Identity {
    /// Reads the identity in an encoded header. `None` if it has none, or an unknown role.
    ///
    /// # Panics
    /// When `header` is shorter than a header.
    #[must_use]
    pub fn read(header: &[u8]) -> Option<Self> {
        Some(Self {
            session: Some(get!(header, client_id)).filter(|&session| session != 0)?,
            role: Role::decode(get!(header, role))?,
            number: get!(header, client_sequence),
            distance: get!(header, distance),
            deadline_ms: get!(header, deadline_ms),
        })
    }

    /// Writes this identity into an encoded header, and renews the header's crc.
    pub(crate) fn write(&self, header: &mut [u8]) {
        put!(header, client_id, self.session);
        put!(header, role, self.role);
        put!(header, client_sequence, self.number);
        put!(header, distance, self.distance);
        put!(header, deadline_ms, self.deadline_ms);
        renew_crc(header);
    }
}
