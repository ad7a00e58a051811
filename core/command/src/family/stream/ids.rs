//! Parses entry ids and ranges of them, as leniently as Redis does.

use pinion_protocol::resp::parse_i64;
use pinion_state::operation::Sequence;
use pinion_state::operation::stream::{Id, Ids, NewId, Position};

use crate::error::{CommandError, text};

pub(super) const INVALID: CommandError<'static> = CommandError::Text(Id::INVALID);
/// A longer argument is not an id.
const ID_BYTES_MAX: usize = 127;

/// One half of an id. Like `strtoull`, it accepts leading white space, a sign and leading zeros.
pub fn half(bytes: &[u8]) -> Option<u64> {
    if let Some(number) = parse_i64(bytes) {
        return u64::try_from(number).ok();
    }
    let number = std::str::from_utf8(bytes).ok()?.trim_start_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
    match number.strip_prefix('-') {
        Some(digits) if digits.starts_with('+') => None,
        Some(digits) => digits.parse().ok().map(u64::wrapping_neg),
        None => number.parse().ok(),
    }
}

/// Splits an id into its milliseconds and the text of its sequence number.
fn split(bytes: &[u8]) -> Option<(u64, Option<&[u8]>)> {
    let mut halves = (bytes.len() <= ID_BYTES_MAX).then(|| text(bytes))?.splitn(2, |byte| *byte == b'-');
    Some((half(halves.next()?)?, halves.next()))
}

fn with_default(bytes: &[u8], sequence: u64) -> Option<Id> {
    let (ms, given) = split(bytes)?;
    Some(Id { ms, sequence: given.map_or(Some(sequence), half)? })
}

/// `ms-sequence`, or `ms` alone.
pub(super) fn exact(bytes: &[u8]) -> Option<Id> {
    with_default(bytes, 0)
}

/// Also accepts `-` and `+`. `sequence` completes an id that has only milliseconds.
pub(super) fn bound(bytes: &[u8], sequence: u64) -> Option<Id> {
    match bytes {
        b"-" => Some(Id::MIN),
        b"+" => Some(Id::MAX),
        _ => with_default(bytes, sequence),
    }
}

/// The id argument of XADD.
pub(super) fn new_id(bytes: &[u8]) -> Option<NewId> {
    if bytes == b"*" {
        return Some(NewId::Automatic);
    }
    match split(bytes)? {
        (ms, Some(b"*")) => Some(NewId::Within(ms)),
        _ => exact(bytes).map(NewId::Exact),
    }
}

pub(super) fn position(bytes: &[u8]) -> Position {
    match bytes {
        b"$" => Position::End,
        b">" => Position::Undelivered,
        _ => exact(bytes).map_or(Position::Invalid, Position::After),
    }
}

/// The first id of a range. `(` excludes the id that follows it.
pub(super) fn start(bytes: &[u8]) -> Result<Id, CommandError<'static>> {
    let Some(excluded) = bytes.strip_prefix(b"(") else { return bound(bytes, 0).ok_or(INVALID) };
    exact(excluded).ok_or(INVALID)?.next().ok_or(CommandError::Text("ERR invalid start ID for the interval"))
}

/// The last id of a range. `(` excludes the id that follows it.
pub(super) fn end(bytes: &[u8]) -> Result<Id, CommandError<'static>> {
    let Some(excluded) = bytes.strip_prefix(b"(") else { return bound(bytes, u64::MAX).ok_or(INVALID) };
    let excluded = with_default(excluded, u64::MAX).ok_or(INVALID)?;
    excluded.previous().ok_or(CommandError::Text("ERR invalid end ID for the interval"))
}

/// Packs the arguments up to the first one that is not an id. Returns an error text if there is one.
pub(super) fn list<'r, 'b>(
    arguments: impl ExactSizeIterator<Item = &'r [u8]>,
    buffer: &'b mut Vec<u8>,
) -> (Ids<'b>, Option<&'static [u8]>) {
    let count = arguments.len();
    let ids = Sequence::pack(arguments.map_while(exact), buffer);
    (ids, ((ids.count() as usize) < count).then_some(Id::INVALID.as_bytes()))
}
