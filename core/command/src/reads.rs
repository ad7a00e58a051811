//! Read modes: which replica answers the reads of a connection, and how old its state may be.

use std::fmt;

use pinion_protocol::resp::Request;

use super::{Action, CommandError};

/// The longest bound of [`ReadMode::Stale`], in milliseconds.
const STALE_MS_MAX: u32 = 3_600_000;

/// A value of PINION READS and of the setting `reads`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadMode {
    /// The leader answers.
    #[default]
    Leader,
    /// The local replica answers, and is as current as the leader.
    Replica,
    /// The local replica answers, and is as current as what the connection has seen.
    Session,
    /// The local replica answers, and is at most this many milliseconds behind.
    Stale(u32),
}

impl ReadMode {
    /// What [`ReadMode::parse`] takes.
    pub const EXPECTED: &str =
        "leader, replica, session, or stale and 1 to 3600000 milliseconds, like `stale 100`";

    /// Reads a mode in any case.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.to_ascii_lowercase().split_whitespace().collect::<Vec<_>>()[..] {
            ["leader"] => Some(Self::Leader),
            ["replica"] => Some(Self::Replica),
            ["session"] => Some(Self::Session),
            ["stale", bound] => {
                bound.parse().ok().filter(|ms| (1..=STALE_MS_MAX).contains(ms)).map(Self::Stale)
            }
            _ => None,
        }
    }
}

impl fmt::Display for ReadMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => f.write_str("leader"),
            Self::Replica => f.write_str("replica"),
            Self::Session => f.write_str("session"),
            Self::Stale(bound_ms) => write!(f, "stale {bound_ms}"),
        }
    }
}

/// A command on the read mode of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadsAsk {
    /// PINION READS without an argument.
    Show,
    /// PINION READS with a mode.
    Choose(ReadMode),
    /// PINION TOKEN without an argument.
    Token,
    /// PINION TOKEN with the token of another connection.
    Follow(u64),
}

/// PINION READS [LEADER | REPLICA | SESSION | STALE milliseconds]
pub(super) fn reads(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    if request.len() == 2 {
        return Ok(Action::Reads(ReadsAsk::Show));
    }
    let words: Option<Vec<&str>> = request
        .args(2)
        .take(3)
        .map(|word| str::from_utf8(word).ok().filter(|word| word.len() <= 16))
        .collect();
    let mode = words.and_then(|words| ReadMode::parse(&words.join(" "))).ok_or(CommandError::Text(
        "ERR PINION READS takes LEADER, REPLICA, SESSION, or STALE and 1 to 3600000 milliseconds",
    ))?;
    Ok(Action::Reads(ReadsAsk::Choose(mode)))
}

/// PINION TOKEN [token]
pub(super) fn token(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    let Some(word) = request.get(2) else { return Ok(Action::Reads(ReadsAsk::Token)) };
    let token = str::from_utf8(word).ok().and_then(|word| word.parse().ok()).filter(|_| request.len() == 3);
    token
        .map(|token| Action::Reads(ReadsAsk::Follow(token)))
        .ok_or(CommandError::Text("ERR invalid session token: pass one reply of PINION TOKEN, unchanged"))
}
