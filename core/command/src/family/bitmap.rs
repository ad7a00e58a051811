//! The commands on the bits of a string: declarations and parsers.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::{BitOp, Command, Read};

use super::bitfield;
use super::generic::keyed;
use crate::action::{Action, KeyedKind};
use crate::class::Class;
use crate::error::CommandError;
use crate::parse::{Parsed, integer, is, key};
use crate::table::{EMPTY, Keys, Spec};

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "bitfield",
        arity: -2,
        flags: "write denyoom",
        categories: "@write @bitmap @slow",
        keys: Some(Keys {
            first: 1,
            last: 1,
            step: 1,
            flags: "RW access update variable_flags",
            notes: "GET reads the string, while SET and INCRBY also change it",
        }),
        group: "bitmap",
        since: "3.2.0",
        summary: "Reads, sets or increments integers of any width up to 64 bits inside a string",
        complexity: "Divides a long string into pieces once, and rewrites those that change",
        parse: bitfield::bitfield,
        ..EMPTY
    },
    Spec {
        name: "bitfield_ro",
        arity: -2,
        flags: "readonly fast",
        categories: "@read @bitmap @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO access", notes: "" }),
        group: "bitmap",
        since: "6.0.0",
        summary: "Reads integers at given bit offsets of a string",
        complexity: "Reads the whole string, or only some pieces of a divided one",
        parse: bitfield::bitfield_ro,
        ..EMPTY
    },
    Spec {
        name: "bitop",
        class: Class::OUTGROWS_JOBS,
        arity: -4,
        flags: "write denyoom",
        categories: "@write @bitmap @slow",
        keys: Some(Keys { first: 2, last: -1, step: 1, flags: "OW update", notes: "" }),
        second_key: Some("RO access"),
        group: "bitmap",
        since: "2.6.0",
        summary: "Stores the AND, OR or XOR of strings, or the NOT of one",
        complexity: "Reads every source in full, and writes the result",
        parse: bitop,
        ..EMPTY
    },
    Spec {
        name: "setbit",
        arity: 4,
        flags: "write denyoom",
        categories: "@write @bitmap @slow",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW access update", notes: "" }),
        group: "bitmap",
        since: "2.2.0",
        summary: "Writes one bit of a string and returns what it was before",
        complexity: "Divides a long string into pieces once, and rewrites those that change",
        parse: setbit,
        ..EMPTY
    },
    Spec {
        name: "getbit",
        arity: 3,
        flags: "readonly fast",
        categories: "@read @bitmap @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO access", notes: "" }),
        group: "bitmap",
        since: "2.2.0",
        summary: "Tells whether one bit of a string is 0 or 1",
        complexity: "Reads the whole string, or only some pieces of a divided one",
        parse: getbit,
        ..EMPTY
    },
    Spec {
        name: "bitcount",
        arity: -2,
        flags: "readonly",
        categories: "@read @bitmap @slow",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO access", notes: "" }),
        group: "bitmap",
        since: "2.6.0",
        summary: "Returns how many bits are 1, in all of a string or in a range",
        complexity: "Reads the whole string, or only some pieces of a divided one",
        parse: bitcount,
        ..EMPTY
    },
    Spec {
        name: "bitpos",
        arity: -3,
        flags: "readonly",
        categories: "@read @bitmap @slow",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO access", notes: "" }),
        group: "bitmap",
        since: "2.8.7",
        summary: "Returns the lowest offset at which a string has a given bit",
        complexity: "Reads the whole string, or only some pieces of a divided one",
        parse: bitpos,
        ..EMPTY
    },
];

/// Bits that the oracle can address: those of 512 MiB.
pub(super) const BITS_MAX: i64 = 512 << 23;

pub(super) fn setbit(request: Request<'_>) -> Parsed<'_> {
    let offset = offset(request.arg(2))?;
    let bit = bit(request.arg(3)).ok_or(CommandError::Text("ERR bit is not an integer or out of range"))?;
    Ok(Action::Write(Command::SetBit { key: key(&request)?, offset, bit }))
}

pub(super) fn getbit(request: Request<'_>) -> Parsed<'_> {
    let offset = offset(request.arg(2))?;
    Ok(Action::Read(Read::GetBit { key: key(&request)?, offset }))
}

pub(super) fn bitop(request: Request<'_>) -> Parsed<'_> {
    let op = match request.arg(1) {
        name if is(name, "and") => BitOp::And,
        name if is(name, "or") => BitOp::Or,
        name if is(name, "xor") => BitOp::Xor,
        name if is(name, "not") => BitOp::Not,
        _ => return Err(CommandError::Syntax),
    };
    if op == BitOp::Not && request.len() != 4 {
        return Err(CommandError::Text("ERR BITOP NOT must be called with a single source key."));
    }
    keyed(KeyedKind::BitOp(op), request)
}

pub(super) fn bitcount(request: Request<'_>) -> Parsed<'_> {
    let key = key(&request)?;
    let (start, end, in_bits) = count_range(&request)?;
    Ok(Action::Read(Read::BitCount { key, start, end, in_bits }))
}

/// The first and the last one of a BITCOUNT, and whether these are bits.
fn count_range(request: &Request<'_>) -> Result<(i64, i64, bool), CommandError<'static>> {
    match request.len() {
        2 => Ok((0, -1, false)),
        4 | 5 => Ok((integer(request.arg(2))?, integer(request.arg(3))?, unit(request, 4)?)),
        _ => Err(CommandError::Syntax),
    }
}

pub(super) fn bitpos(request: Request<'_>) -> Parsed<'_> {
    let key = key(&request)?;
    integer(request.arg(2))?;
    let bit = bit(request.arg(2)).ok_or(CommandError::Text("ERR The bit argument must be 1 or 0."))?;
    let (start, end, in_bits) = position_range(&request)?;
    Ok(Action::Read(Read::BitPos { key, bit, start, end, in_bits }))
}

/// The same of a BITPOS, whose last one may be missing.
fn position_range(request: &Request<'_>) -> Result<(i64, Option<i64>, bool), CommandError<'static>> {
    if request.len() > 6 {
        return Err(CommandError::Syntax);
    }
    let start = if request.len() > 3 { integer(request.arg(3))? } else { 0 };
    let in_bits = unit(request, 5)?;
    let end = if request.len() > 4 { Some(integer(request.arg(4))?) } else { None };
    Ok((start, end, in_bits))
}

fn offset<'a>(bytes: &[u8]) -> Result<u64, CommandError<'a>> {
    let offset = parse_i64(bytes).filter(|offset| (0..BITS_MAX).contains(offset));
    let offset = offset.and_then(|offset| u64::try_from(offset).ok());
    offset.ok_or(CommandError::Text("ERR bit offset is not an integer or out of range"))
}

fn bit(bytes: &[u8]) -> Option<bool> {
    match bytes {
        b"0" => Some(false),
        b"1" => Some(true),
        _ => None,
    }
}

/// Whether argument `index` says that a range is one of bits; bytes if there is none.
fn unit(request: &Request<'_>, index: usize) -> Result<bool, CommandError<'static>> {
    if request.len() <= index || is(request.arg(index), "byte") {
        return Ok(false);
    }
    if is(request.arg(index), "bit") { Ok(true) } else { Err(CommandError::Syntax) }
}
