//! The RDB serialization of values, which Redis uses in DUMP payloads and in snapshot files.
//!
//! This module knows nothing about storage. [`decode`] passes the items of a collection to a
//! [`Sink`], and the `put_*` functions append the parts of a value to a buffer.
//!
//! A payload is a type byte, the value, a 2-byte version and the [CRC-64](crc64) of all that.
//! Values consist of lengths and strings. The first byte of either tells what follows:
//!
//! | first byte | meaning |
//! |---|---|
//! | `00……` | a length of 6 bits |
//! | `01……` | a length of 14 bits, the lower ones in the next byte |
//! | `10000000`, `10000001` | a length of 32 or 64 bits, big endian |
//! | `11000000`, `11000001`, `11000010` | a string that is an integer of 1, 2 or 4 bytes |
//! | `11000011` | an [LZF](lzf) string: its compressed length, its length, the compressed bytes |
//!
//! A plain string is a length and its bytes. Other numbers are little endian unless stated otherwise.

mod collection;
pub mod crc64;
pub mod lzf;
pub mod module;
mod packed;
mod stream;

use std::borrow::Cow;

pub use collection::{Format, Item, Sink, decode};
pub use crc64::crc64;
pub use stream::{StreamId, StreamNode, put_raw_id};

/// The numbers of the types that Pinion writes.
pub mod kind {
    /// A string.
    pub const STRING: u8 = 0;
    /// A count, then the elements.
    pub const LIST: u8 = 1;
    /// A count, then the members.
    pub const SET: u8 = 2;
    /// A count, then fields and values.
    pub const HASH: u8 = 4;
    /// A count, then members and their scores as 8-byte floats.
    pub const SORTED_SET: u8 = 5;
    /// A stream as Redis 7.0 writes it.
    pub const STREAM: u8 = 19;
    /// The earliest deadline in 8 bytes, a count, then deadlines, fields and values. A deadline is a
    /// length: 0 for none, or else 1 plus its distance from the earliest one.
    pub const HASH_WITH_DEADLINES: u8 = 24;
}

/// The version of Redis 7.0.
pub const VERSION: u16 = 10;
/// The version of Redis 7.4, which introduced deadlines of hash fields.
pub const VERSION_WITH_DEADLINES: u16 = 12;
/// The first byte of a compressed string. Greater ones are not defined.
pub const COMPRESSED: u8 = 0xc3;
/// A longer string is not compressed, because that would stall the core.
pub const COMPRESS_BYTES_MAX: usize = 256 << 10;

/// Why a value cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// The bytes violate the format.
    Malformed,
    /// A string has the unknown encoding with this number.
    Encoding(u8),
    /// A stream entry has more than 2^20 fields and values.
    TooManyFields,
    /// A pending entry has no consumer. XNACK of Redis 8.8 creates such entries.
    UnownedPending,
}

/// A serialized string.
#[derive(Debug)]
pub enum Text<'a> {
    /// Its bytes.
    Plain(Cow<'a, [u8]>),
    /// Its compressed bytes, and the length that it claims to have.
    Compressed(&'a [u8], usize),
}

/// Appends a length.
pub fn put_length(len: u64, out: &mut Vec<u8>) {
    match len {
        0..0x40 => out.push(len as u8),
        0x40..0x4000 => out.extend_from_slice(&[0x40 | (len >> 8) as u8, len as u8]),
        0x4000..=0xffff_ffff => {
            out.push(0x80);
            out.extend_from_slice(&(len as u32).to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend_from_slice(&len.to_be_bytes());
        }
    }
}

/// Appends a string. It tries to compress one of at least `compress_bytes_min` bytes.
pub fn put_string(value: &[u8], compress_bytes_min: usize, out: &mut Vec<u8>) {
    if let Some(number) = as_integer(value).and_then(|number| i32::try_from(number).ok()) {
        let size = usize::from(i8::try_from(number).is_err()) + usize::from(i16::try_from(number).is_err());
        out.push(0xc0 | size as u8);
        return out.extend_from_slice(&number.to_le_bytes()[..1 << size]);
    }
    if (compress_bytes_min..=COMPRESS_BYTES_MAX).contains(&value.len())
        // Like Redis, compress only if it saves 4 bytes.
        && let Some(compressed) = lzf::compress(value, value.len().saturating_sub(4))
    {
        out.push(COMPRESSED);
        put_length(compressed.len() as u64, out);
        put_length(value.len() as u64, out);
        return out.extend_from_slice(&compressed);
    }
    put_length(value.len() as u64, out);
    out.extend_from_slice(value);
}

/// The integer whose canonical text is `value`.
fn as_integer(value: &[u8]) -> Option<i64> {
    let is_canonical = matches!(value, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    if is_canonical && value.len() <= 20 { std::str::from_utf8(value).ok()?.parse().ok() } else { None }
}

fn integer_text(number: i64) -> Cow<'static, [u8]> {
    number.to_string().into_bytes().into()
}

/// Takes a string from the front of `input`, without decompressing it.
pub fn take_string<'a>(input: &mut &'a [u8]) -> Result<Text<'a>, Error> {
    let Some(&encoding @ 0xc0..) = input.first() else {
        let len = take_length(input)?;
        return take_slice(input, len).map(|bytes| Text::Plain(bytes.into()));
    };
    take::<1>(input)?;
    match encoding {
        ..COMPRESSED => Ok(Text::Plain(integer_text(take_signed(input, 1 << (encoding & 3))?))),
        COMPRESSED => {
            let (stored, len) = (take_length(input)?, take_length(input)?);
            Ok(Text::Compressed(take_slice(input, stored)?, usize::try_from(len).unwrap_or(usize::MAX)))
        }
        _ => Err(Error::Encoding(encoding & 0x3f)),
    }
}

fn take_length(input: &mut &[u8]) -> Result<u64, Error> {
    Ok(match take(input)? {
        [first @ 0..0x40] => first.into(),
        [first @ 0x40..0x80] => u16::from_be_bytes([first & 0x3f, take::<1>(input)?[0]]).into(),
        [0x80] => u32::from_be_bytes(take(input)?).into(),
        [0x81] => u64::from_be_bytes(take(input)?),
        _ => return Err(Error::Malformed),
    })
}

/// Takes a signed little-endian integer of 1 to 8 bytes.
fn take_signed(input: &mut &[u8], size: u8) -> Result<i64, Error> {
    let mut bytes = [0; 8];
    bytes[usize::from(8 - size)..].copy_from_slice(take_slice(input, size.into())?);
    Ok(i64::from_le_bytes(bytes) >> (8 * (8 - size)))
}

/// Takes a Unix time in milliseconds.
fn take_time(input: &mut &[u8]) -> Result<u64, Error> {
    u64::try_from(take_signed(input, 8)?).map_err(|_| Error::Malformed)
}

fn take<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], Error> {
    let (taken, rest) = input.split_first_chunk().ok_or(Error::Malformed)?;
    *input = rest;
    Ok(*taken)
}

fn take_slice<'a>(input: &mut &'a [u8], len: u64) -> Result<&'a [u8], Error> {
    usize::try_from(len).ok().and_then(|len| input.split_off(..len)).ok_or(Error::Malformed)
}

const fn require(condition: bool) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(Error::Malformed) }
}
