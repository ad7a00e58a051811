//! Computes the replies to string and keyspace reads from their rows.

mod glob;
mod page;
mod subsequence;

use std::ops::Range;

pub use glob::{Glob, glob_matches};
pub(crate) use page::{KeyFilter, Page};
pub(crate) use subsequence::longest_common_subsequence;

use pinion_lsm::Timestamp;

use crate::command::execute::number::parse_int;
use crate::command::execute::{as_string, bits, fields};
use crate::command::operation::set::holds_integers;
use crate::encoding::key::{REDIS_KEYSPACE, RowKind};
use crate::encoding::row::Row;
use crate::{Key, KeyType, ObjectField, Read, Reply, ReplyError};

/// How the oracle would hold a string that SET wrote.
#[must_use]
pub fn encoding(value: &[u8]) -> &'static str {
    /// The longest string that the oracle holds beside its head, in bytes.
    const EMBEDDED_BYTES_MAX: usize = 44;
    match parse_int(value) {
        Some(_) => "int",
        None if value.len() <= EMBEDDED_BYTES_MAX => "embstr",
        None => "raw",
    }
}

/// What OBJECT tells of a value, as if SET had written it.
fn object(key: &Key<'_>, row: &Row<'_>, field: ObjectField) -> Reply<'static> {
    /// The oracle holds whole numbers below this once.
    const SHARED: i64 = 10_000;
    let number = parse_int(row.value).filter(|_| row.kind == KeyType::String);
    match field {
        ObjectField::Encoding => Reply::Bulk(match (row.kind, row.generation) {
            (KeyType::String, Some(_)) | (KeyType::Json | KeyType::Bloom, _) => b"raw",
            (KeyType::String, None) => encoding(row.value).as_bytes(),
            (KeyType::List, _) => b"quicklist",
            (KeyType::Stream, _) => b"stream",
            (KeyType::Hash | KeyType::SortedSet, None) => b"listpack",
            (KeyType::SortedSet, Some(_)) => b"skiplist",
            (KeyType::Set, None) if holds_integers(row.value) => b"intset",
            (KeyType::Hash | KeyType::Set, _) => b"hashtable",
        }),
        ObjectField::Memory => Reply::Int(row_bytes(key, row) as i64),
        ObjectField::RefCount if number.is_some_and(|number| (0..SHARED).contains(&number)) => {
            Reply::Int(i64::from(i32::MAX))
        }
        ObjectField::RefCount => Reply::Int(1),
        ObjectField::IdleTime => Reply::Int(0),
    }
}

/// Hands the answer to a read of one key to `told`.
#[inline]
pub(crate) fn tell_one<R>(
    read: &Read<'_>,
    row: Option<Row<'_>>,
    time_ms: u64,
    told: impl FnOnce(Reply<'_>) -> R,
) -> R {
    let Read::BitField { fields, .. } = read else { return told(answer_one(read, row, time_ms)) };
    match as_string(row) {
        Ok(row) => {
            let mut answer = Vec::new();
            fields::read(row.map_or(b"", |row| row.value), fields, &mut answer);
            told(Reply::Nested(&answer))
        }
        Err(error) => told(Reply::Error(error)),
    }
}

/// The answer to a read of one key that borrows from its live row.
///
/// # Panics
/// When the read has not just one key.
#[inline]
fn answer_one<'r>(read: &Read<'_>, row: Option<Row<'r>>, time_ms: u64) -> Reply<'r> {
    let string = |absent, answer: &dyn Fn(&'r [u8]) -> Reply<'r>| match row {
        None => absent,
        Some(row) if row.kind == KeyType::String => answer(row.value),
        Some(_) => Reply::Error(ReplyError::WrongType),
    };
    match *read {
        Read::Get { .. } => string(Reply::Nil, &Reply::Bulk),
        Read::StrLen { .. } => string(Reply::Int(0), &|value| Reply::Int(value.len() as i64)),
        Read::GetRange { start, end, .. } => {
            string(Reply::Bulk(b""), &|value| Reply::Bulk(range(value, start, end)))
        }
        Read::GetBit { offset, .. } => {
            string(Reply::Int(0), &|value| Reply::Int(bits::bit_at(value, offset).into()))
        }
        Read::BitCount { .. } => string(Reply::Int(0), &|value| {
            Reply::Int(bits_of(read, value.len()).map_or(0, |bits| bits::count_bits(value, bits)))
        }),
        Read::BitPos { bit, .. } => string(Reply::Int(if bit { -1 } else { 0 }), &|value| {
            let found = bits_of(read, value.len()).and_then(|bits| bits::find_bit(value, bits, bit));
            Reply::Int(found.map_or_else(|| missing_bit(read, value.len()), |at| at as i64))
        }),
        Read::Object { key, field } => row.map_or(Reply::Nil, |row| object(&key, &row, field)),
        Read::Type { .. } => Reply::Simple(row.map_or("none", |row| row.kind.name()).as_bytes()),
        Read::Ttl { in_millis, absolute, .. } => Reply::Int(ttl(row, in_millis, absolute, time_ms)),
        Read::MGet { .. }
        | Read::Exists { .. }
        | Read::Lcs { .. }
        | Read::BitField { .. }
        | Read::Scan { .. }
        | Read::DbSize { .. }
        | Read::InSlot { .. }
        | Read::Operation { .. }
        | Read::InDatabase { .. }
        | Read::Copies => {
            panic!("{read:?} has not one key")
        }
    }
}

/// What the pool holds of a key beside its bytes: the head of its entry, its slot in the index of points and its place in the
/// order.
const ROW_OVERHEAD_BYTES: usize = 24 + 8 + 12;

/// An estimate of what an element row adds to that: its generation, its position and its flags.
const ELEMENT_OVERHEAD_BYTES: usize = size_of::<Timestamp>() + 7;

/// Bytes that a row takes in the pool: its key, its cell, and what stands beside them.
fn row_bytes(key: &Key<'_>, row: &Row<'_>) -> usize {
    let mut head = Vec::new();
    row.encode_head(&mut head);
    let empty_row_bytes = key.row(REDIS_KEYSPACE, RowKind::Metadata).len() + ROW_OVERHEAD_BYTES;
    let [mut elements, bytes] = row.totals().unwrap_or_default();
    if row.kind == KeyType::List {
        // Short list elements share a row.
        elements = elements.min(bytes.div_ceil(crate::command::operation::list::LEAF_BYTES_MAX as u64));
    }
    let element_bytes = bytes + elements * (empty_row_bytes + ELEMENT_OVERHEAD_BYTES) as u64;
    // Each member of a large set is also stored in an index row.
    let copies = if row.kind == KeyType::Set { 2 } else { 1 };
    empty_row_bytes + head.len() + row.value.len() + copies * element_bytes as usize
}

fn range(value: &[u8], start: i64, end: i64) -> &[u8] {
    &value[byte_range(value.len(), start, end)]
}

/// The bytes from `start` to `end`, both included; negative ones count from the end.
pub(crate) fn byte_range(len: usize, start: i64, end: i64) -> Range<usize> {
    let bits = bits::bit_range(len, start, end, false).filter(|_| !is_reversed(start, end));
    bits.map_or(0..0, |bits| bits.start / 8..bits.end / 8)
}

const fn is_reversed(start: i64, end: i64) -> bool {
    start < 0 && end < start
}

/// The bits that BITCOUNT or BITPOS examines in a string of `len` bytes.
pub(crate) fn bits_of(read: &Read<'_>, len: usize) -> Option<Range<usize>> {
    match *read {
        Read::BitCount { start, end, in_bits, .. } if !is_reversed(start, end) => {
            bits::bit_range(len, start, end, in_bits)
        }
        Read::BitPos { start, end, in_bits, .. } => bits::bit_range(len, start, end.unwrap_or(-1), in_bits),
        _ => None,
    }
}

/// The reply of a BITPOS that has found nothing. Without an end, a zero follows the string.
pub(crate) fn missing_bit(read: &Read<'_>, len: usize) -> i64 {
    match read {
        Read::BitPos { bit: false, end: None, .. } if bits_of(read, len).is_some() => len as i64 * 8,
        _ => -1,
    }
}

/// What TTL and its kin answer. Seconds are rounded to the nearest, as in Redis.
fn ttl(row: Option<Row<'_>>, in_millis: bool, absolute: bool, time_ms: u64) -> i64 {
    let Some(row) = row else { return -2 };
    let Some(expiry) = row.expiry_ms else { return -1 };
    let millis = if absolute { expiry } else { expiry.saturating_sub(time_ms) };
    let millis = i64::try_from(millis).unwrap_or(i64::MAX);
    if in_millis { millis } else { millis.saturating_add(500) / 1000 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_takes_its_bytes_and_what_stands_beside_them() {
        let key = Key::new(b"key");
        let of = |value, expiry| row_bytes(&key, &Row::string(value, expiry)) - ROW_OVERHEAD_BYTES;
        assert_eq!(of(b"", None), 4 + 6 + 3 + 2 + 1 + 3);
        assert_eq!([of(b"12345", None), of(b"", Some(1))], [of(b"", None) + 5, of(b"", None) + 8]);
    }

    /// As GETRANGE of Redis answers.
    #[test]
    fn ranges_count_from_both_ends() {
        let golden: [(i64, i64, &[u8]); 10] = [
            (0, 3, b"This"),
            (-3, -1, b"ing"),
            (0, -1, b"This is a string"),
            (10, 100, b"string"),
            (-1, -3, b""),
            (5, 3, b""),
            (-100, 3, b"This"),
            (-100, -50, b"T"),
            (100, 200, b""),
            (i64::MIN, i64::MAX, b"This is a string"),
        ];
        for (start, end, expected) in golden {
            assert_eq!(range(b"This is a string", start, end), expected, "{start} {end}");
        }
        assert_eq!(range(b"", 0, -1), b"");
    }

    #[test]
    fn seconds_are_rounded_to_the_nearest() {
        let row = Some(Row::string(b"", Some(10_499)));
        let seen = [(false, false), (true, false), (false, true), (true, true)]
            .map(|(in_millis, absolute)| ttl(row, in_millis, absolute, 9_000));
        assert_eq!(seen, [1, 1_499, 10, 10_499]);
        assert_eq!(ttl(None, true, true, 0), -2);
        assert_eq!(ttl(Some(Row::string(b"", None)), true, true, 0), -1);
    }
}
