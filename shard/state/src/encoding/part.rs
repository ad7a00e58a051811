//! Structured replies. The executor writes them part by part, and the client's core encodes them.
//!
//! | bytes | part |
//! |---|---|
//! | 0 | no value |
//! | 1, `i64` | a number |
//! | 2, `u32`, that many bytes | a value |
//! | 3, `u32` | an array: that many values follow |
//! | 4, `u32` | a map: that many keys and values follow in turn |
//! | 5 | OK |
//! | 6, `u32`, that many bytes | a status word |
//! | 7, `u32` | an error, by its [code](ReplyError::code) |
//! | 8 | a null array |
//! | 9, `u32` | an array of that many pairs |
//! | 10 | a pair: two values follow |
//! | 11, `u32`, that many bytes | an error, as its text |
//! | 12, `u32`, that many bytes | a floating-point number, as its text |
//! | 13, `u32` | a set: that many values follow |
//! | 14, `u32` | that many entries follow |
//! | 15 | an entry: a name and a value follow |
//! | 16, `u32`, that many bytes | nothing is available; the operation to attempt next |
//! | 17, `u32`, that many bytes | the request was not executed; its keyspace and operation |
//!
//! Numbers are little endian. Parts travel between nodes, and receipts and the reply cache store them.
//! Tags above 4 occur only in replies to operations.

use crate::{Reply, ReplyError};

/// One part of a [`Reply::Nested`](crate::Reply::Nested).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part<'a> {
    /// No value.
    Nil,
    /// A number.
    Int(i64),
    /// A value.
    Bulk(&'a [u8]),
    /// That many parts follow.
    Array(u32),
    /// That many keys and values follow in turn.
    Map(u32),
    /// The status OK.
    Ok,
    /// A status word.
    Simple(&'a [u8]),
    /// An error.
    Error(ReplyError),
    /// A null array.
    NilArray,
    /// An array of that many [pairs](Part::Pair). RESP2 flattens them.
    Pairs(u32),
    /// Two values follow.
    Pair,
    /// An error whose text begins with its code.
    Failure(&'a [u8]),
    /// A floating-point number as text. RESP2 sends it as a bulk string.
    Double(&'a [u8]),
    /// That many distinct values follow.
    Set(u32),
    /// That many [entries](Part::Entry) follow. They are a map in RESP3, and an array of pairs in RESP2.
    Entries(u32),
    /// A name and a value follow.
    Entry,
    /// A blocking command has found nothing. Its next attempt is this encoded operation.
    Blocked(&'a [u8]),
    /// The request was routed by an outdated epoch, and comes back. See [`Displaced`](crate::Displaced).
    Displaced(&'a [u8]),
}

impl<'a> Part<'a> {
    /// The header of an array of `len` values.
    pub(crate) fn array(len: usize) -> Self {
        Self::Array(u32::try_from(len).expect("limits bound every reply"))
    }

    /// Appends it to an answer.
    #[inline(always)]
    pub fn put(self, out: &mut Vec<u8>) {
        let mut counted = |tag, count: u32, bytes: &[u8]| {
            out.reserve(5 + bytes.len());
            let [a, b, c, d] = count.to_le_bytes();
            out.extend_from_slice(&[tag, a, b, c, d]);
            out.extend_from_slice(bytes);
        };
        let len = |bytes: &[u8]| u32::try_from(bytes.len()).expect("limits bound every value");
        match self {
            Self::Nil => out.push(0),
            Self::Int(number) => {
                out.reserve(9);
                out.push(1);
                out.extend_from_slice(&number.to_le_bytes());
            }
            Self::Bulk(bytes) => counted(2, len(bytes), bytes),
            Self::Array(count) => counted(3, count, b""),
            Self::Map(count) => counted(4, count, b""),
            Self::Ok => out.push(5),
            Self::Simple(bytes) => counted(6, len(bytes), bytes),
            Self::Error(error) => counted(7, error.code(), b""),
            Self::NilArray => out.push(8),
            Self::Pairs(count) => counted(9, count, b""),
            Self::Pair => out.push(10),
            Self::Failure(text) => counted(11, len(text), text),
            Self::Double(text) => counted(12, len(text), text),
            Self::Set(count) => counted(13, count, b""),
            Self::Entries(count) => counted(14, count, b""),
            Self::Entry => out.push(15),
            Self::Blocked(operation) => counted(16, len(operation), operation),
            Self::Displaced(request) => counted(17, len(request), request),
        }
    }

    /// Decodes the first part of `bytes`, and advances them.
    #[inline]
    pub fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        fn array<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
            bytes.split_off(..N)?.try_into().ok()
        }
        let count = |bytes: &mut &[u8]| array(bytes).map(u32::from_le_bytes);
        let counted = |bytes: &mut &'a [u8]| count(bytes).and_then(|len| bytes.split_off(..len as usize));
        Some(match bytes.split_off_first()? {
            0 => Self::Nil,
            1 => Self::Int(i64::from_le_bytes(array(bytes)?)),
            2 => Self::Bulk(counted(bytes)?),
            3 => Self::Array(count(bytes)?),
            4 => Self::Map(count(bytes)?),
            5 => Self::Ok,
            6 => Self::Simple(counted(bytes)?),
            7 => Self::Error(ReplyError::from_code(count(bytes)?)?),
            8 => Self::NilArray,
            9 => Self::Pairs(count(bytes)?),
            10 => Self::Pair,
            11 => Self::Failure(counted(bytes)?),
            12 => Self::Double(counted(bytes)?),
            13 => Self::Set(count(bytes)?),
            14 => Self::Entries(count(bytes)?),
            15 => Self::Entry,
            16 => Self::Blocked(counted(bytes)?),
            17 => Self::Displaced(counted(bytes)?),
            _ => return None,
        })
    }

    /// The number of values that belong to this part.
    const fn children(self) -> u64 {
        match self {
            Self::Array(count) | Self::Pairs(count) | Self::Set(count) | Self::Entries(count) => count as u64,
            Self::Map(count) => 2 * count as u64,
            Self::Pair | Self::Entry => 2,
            _ => 0,
        }
    }
}

impl From<i64> for Part<'_> {
    fn from(number: i64) -> Self {
        Self::Int(number)
    }
}

impl From<usize> for Part<'_> {
    fn from(count: usize) -> Self {
        Self::Int(count as i64)
    }
}

impl From<bool> for Part<'_> {
    fn from(flag: bool) -> Self {
        Self::Int(flag.into())
    }
}

impl<'a> From<Option<&'a [u8]>> for Part<'a> {
    fn from(value: Option<&'a [u8]>) -> Self {
        value.map_or(Self::Nil, Self::Bulk)
    }
}

/// Appends a reply that is complete in itself.
pub fn put_reply(reply: Reply<'_>, out: &mut Vec<u8>) {
    let part = match reply {
        Reply::Ok => Part::Ok,
        Reply::Nil => Part::Nil,
        Reply::Int(number) => Part::Int(number),
        Reply::Bulk(bytes) => Part::Bulk(bytes),
        Reply::Simple(word) => Part::Simple(word),
        Reply::Error(error) => Part::Error(error),
        Reply::Nested(parts) => return out.extend_from_slice(parts),
        Reply::Array(_) | Reply::Page { .. } => unreachable!("{reply:?} is only the head of a reply"),
    };
    part.put(out);
}

/// Converts one encoded value to a reply. A value with an inner structure becomes [`Reply::Nested`].
#[must_use]
pub fn reply_of(value: &[u8]) -> Reply<'_> {
    match Part::take(&mut { value }) {
        Some(Part::Ok) => Reply::Ok,
        Some(Part::Nil) => Reply::Nil,
        Some(Part::Int(number)) => Reply::Int(number),
        Some(Part::Bulk(bytes)) => Reply::Bulk(bytes),
        Some(Part::Simple(word)) => Reply::Simple(word),
        Some(Part::Error(error)) => Reply::Error(error),
        _ => Reply::Nested(value),
    }
}

/// Splits an encoded array into its values. Returns `None` if `value` is not an array. The
/// iteration ends early at a value that is incomplete.
#[must_use]
pub fn array_items(mut value: &[u8]) -> Option<impl Iterator<Item = Reply<'_>>> {
    let Part::Array(count) = Part::take(&mut value)? else { return None };
    Some((0..count).map_while(move |_| {
        let (start, mut missing) = (value, 1);
        while missing > 0 {
            missing = missing - 1 + Part::take(&mut value)?.children();
        }
        Some(reply_of(&start[..start.len() - value.len()]))
    }))
}

/// Begins a value whose bytes the caller appends.
pub(crate) fn put_bulk_header(len: u32, out: &mut Vec<u8>) {
    out.push(2);
    out.extend(len.to_le_bytes());
}

/// The length of the value with which `bytes` begin, and the rest of them. The value may be incomplete.
#[inline]
#[must_use]
pub fn split_bulk_header(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (len, rest) = bytes.strip_prefix(&[2])?.split_first_chunk()?;
    Some((u32::from_le_bytes(*len) as usize, rest))
}

/// The number of values that a reply lacks after further parts. `None` if they are malformed or too many.
#[must_use]
pub fn missing_after(mut missing: u64, mut bytes: &[u8]) -> Option<u64> {
    while !bytes.is_empty() {
        missing = missing.checked_sub(1)?.checked_add(Part::take(&mut bytes)?.children())?;
    }
    Some(missing)
}

/// Whether bytes that came from elsewhere are parts.
#[must_use]
pub fn is_sound(mut bytes: &[u8]) -> bool {
    while !bytes.is_empty() {
        if Part::take(&mut bytes).is_none() {
            return false;
        }
    }
    true
}

/// The parts of an answer, in order.
///
/// # Panics
/// When the bytes were not written by [`Part::put`].
pub fn parts(mut bytes: &[u8]) -> impl Iterator<Item = Part<'_>> {
    std::iter::from_fn(move || (!bytes.is_empty()).then(|| Part::take(&mut bytes).expect("parts are whole")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_come_out_as_they_went_in() {
        let all = [
            Part::Map(1),
            Part::Bulk(b"len"),
            Part::Array(3),
            Part::Nil,
            Part::Int(-7),
            Part::Bulk(b""),
            Part::Int(i64::MAX),
            Part::Ok,
            Part::Simple(b"hash"),
            Part::Error(ReplyError::Moved { slot: 7 }),
            Part::NilArray,
            Part::Pairs(1),
            Part::Pair,
            Part::Failure(b"ERR no"),
            Part::Double(b"1.5"),
            Part::Set(2),
            Part::Entries(1),
            Part::Entry,
            Part::Blocked(b"again"),
        ];
        let mut bytes = Vec::new();
        all.iter().for_each(|part| part.put(&mut bytes));
        assert_eq!(parts(&bytes).collect::<Vec<_>>(), all);
    }

    #[test]
    fn an_array_splits_into_whole_values() {
        let encode = |parts: &[Part<'_>]| {
            let mut bytes = Vec::new();
            parts.iter().for_each(|part| part.put(&mut bytes));
            bytes
        };
        let map = encode(&[Part::Map(1), Part::Bulk(b"f"), Part::Pairs(1), Part::Pair, Part::Nil, Part::Ok]);
        let array = [encode(&[Part::Array(3), Part::Ok]), map.clone(), encode(&[Part::Int(4)])].concat();
        let items: Vec<_> = array_items(&array).expect("it is an array").collect();
        assert_eq!(items, [Reply::Ok, Reply::Nested(&map), Reply::Int(4)]);
        assert_eq!(array_items(&array[..array.len() - 1]).expect("it is an array").count(), 2);
        assert!(array_items(&map).is_none());
    }
}
