//! The `cmsgpack` library. It converts between Lua values and MessagePack without an intermediate tree.

use super::DEPTH_MAX;
use crate::engine::{Done, Error, Halt, Lua, Return, Type, truncate};

/// A table at this depth is packed as nil, which also ends cycles.
const PACK_DEPTH_MAX: usize = 16;

pub fn push(lua: &mut Lua<'_>) {
    lua.push_table(0);
    lua.define(&[
        ("pack", pack),
        ("unpack", |lua| unpack(lua, 0, 0)),
        ("unpack_one", |lua| unpack(lua, 1, lua.integer_or(2, 0)?)),
        ("unpack_limit", |lua| unpack(lua, lua.check_integer(2)?, lua.integer_or(3, 0)?)),
    ]);
    for (name, value) in [("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0")] {
        lua.push_bytes(value.as_bytes());
        lua.set_field(-2, name);
    }
}

fn pack(lua: &mut Lua<'_>) -> Done<Return> {
    if lua.top() == 0 {
        return Err(Error::argument(0, "MessagePack pack needs input."));
    }
    if !lua.reserve(4 * (PACK_DEPTH_MAX as i32 + 1)) {
        return Err(Error::argument(0, "Too many arguments for MessagePack pack."));
    }
    let mut out = Vec::new();
    (1..=lua.top()).try_for_each(|index| put(lua, index, 0, &mut out))?;
    lua.push_built(&out).map(|()| Return::Values(1))
}

/// Appends a tag and the lowest `size` bytes of `bits`.
fn put_tagged(tag: u8, bits: u64, size: usize, out: &mut Vec<u8>) {
    out.push(tag);
    out.extend_from_slice(&bits.to_be_bytes()[8 - size..]);
}

/// Appends a length: in the tag `short` if it is below 16, or else after the tag `long` or its successor.
fn put_count(short: u8, long: u8, count: usize, out: &mut Vec<u8>) {
    match count {
        ..16 => out.push(short | count as u8),
        16..=0xffff => put_tagged(long, count as u64, 2, out),
        _ => put_tagged(long + 1, count as u64, 4, out),
    }
}

fn put_number(number: f64, out: &mut Vec<u8>) {
    let whole = truncate(number);
    let (tag, size) = match whole {
        _ if whole as f64 != number && f64::from(number as f32) == number => {
            return put_tagged(0xca, (number as f32).to_bits().into(), 4, out);
        }
        _ if whole as f64 != number => return put_tagged(0xcb, number.to_bits(), 8, out),
        -32..0x80 => return out.push(whole as u8),
        0x80..0x100 => (0xcc, 1),
        0x100..0x1_0000 => (0xcd, 2),
        0x1_0000..0x1_0000_0000 => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -0x80..-32 => (0xd0, 1),
        -0x8000..-0x80 => (0xd1, 2),
        -0x8000_0000..-0x8000 => (0xd2, 4),
        _ => (0xd3, 8),
    };
    put_tagged(tag, whole.cast_unsigned(), size, out);
}

fn put(lua: &mut Lua<'_>, index: i32, depth: usize, out: &mut Vec<u8>) -> Done {
    lua.charge(2)?;
    match lua.type_of(index) {
        Type::Boolean => out.push(0xc2 | u8::from(lua.is_true(index))),
        Type::Number => put_number(lua.check_number(index)?, out),
        Type::String => {
            let text = lua.bytes(index).unwrap_or_default();
            match text.len() {
                len @ ..32 => out.push(0xa0 | len as u8),
                len @ 32..0x100 => put_tagged(0xd9, len as u64, 1, out),
                len => put_count(0, 0xda, len, out),
            }
            lua.append(out, text)?;
        }
        Type::Table if depth < PACK_DEPTH_MAX => put_table(lua, lua.absolute(index), depth + 1, out)?,
        _ => out.push(0xc0),
    }
    lua.check_buffer(out.len())
}

fn put_table(lua: &mut Lua<'_>, table: i32, depth: usize, out: &mut Vec<u8>) -> Done {
    let (mut count, mut last) = (0, Some(0));
    lua.for_each(table, |lua| {
        count += 1;
        last = last.and_then(|last| Some(super::array_index(lua, -2)?.max(last)));
        Ok(true)
    })?;
    if last != Some(count) {
        put_count(0x80, 0xde, count, out);
        return lua.for_each(table, |lua| {
            [-2, -1].into_iter().try_for_each(|at| put(lua, at, depth, out)).map(|()| true)
        });
    }
    put_count(0x90, 0xdc, count, out);
    for index in 1..=count as i32 {
        lua.get_item(table, index);
        put(lua, -1, depth, out)?;
        lua.pop(1);
    }
    Ok(())
}

/// Returns all values if `limit` and `offset` are 0. Otherwise the offset of the next value comes first.
fn unpack(lua: &mut Lua<'_>, limit: i64, offset: i64) -> Done<Return> {
    let packed = lua.check_bytes(1)?;
    let (len, is_all) = (packed.len(), limit == 0 && offset == 0);
    if offset < 0 || limit < 0 {
        return Err(Error::message(format!(
            "Invalid request to unpack with offset of {offset} and limit of {len}."
        )));
    }
    let too_far = || Error::message(format!("Start offset {offset} greater than input length {len}."));
    let mut rest = packed.get(offset as usize..).ok_or_else(too_far)?;
    lua.truncate(1);
    while !rest.is_empty() && (is_all || i64::from(lua.top()) <= limit) {
        take(lua, &mut rest, 0)?;
    }
    if !is_all {
        lua.push_number(if rest.is_empty() { -1.0 } else { (len - rest.len()) as f64 });
        lua.insert(2);
    }
    Ok(Return::Values(lua.top() - 1))
}

fn take_bytes<'a>(input: &mut &'a [u8], len: u64) -> Done<&'a [u8]> {
    input.split_off(..len as usize).ok_or_else(|| Error::message("Missing bytes in input."))
}

fn take_bits(input: &mut &[u8], size: u64) -> Done<u64> {
    Ok(take_bytes(input, size)?.iter().fold(0, |bits, &byte| bits << 8 | u64::from(byte)))
}

/// Pushes the first value of `input`.
fn take(lua: &mut Lua<'_>, input: &mut &[u8], depth: usize) -> Done {
    if depth > DEPTH_MAX {
        lua.halt(Halt::Depth)?;
    }
    if !lua.reserve(2) {
        return Err(Error::message(
            "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)",
        ));
    }
    lua.charge(2)?;
    let tag = take_bits(input, 1)?;
    let count = match tag {
        0x80..=0x9f => tag & 0x0f,
        0xa0..=0xbf => tag & 0x1f,
        0xd9..=0xdb => take_bits(input, 1 << (tag - 0xd9))?,
        0xdc..=0xdf => take_bits(input, 2 << (tag & 1))?,
        _ => 0,
    };
    match tag {
        ..0x80 | 0xe0.. => lua.push_number((tag as i8).into()),
        0xc0 => lua.push_nil(),
        0xc2 | 0xc3 => lua.push_bool(tag == 0xc3),
        0xca => lua.push_number(f32::from_bits(take_bits(input, 4)? as u32).into()),
        0xcb => lua.push_number(f64::from_bits(take_bits(input, 8)?)),
        // As in Redis, an unsigned integer of 64 bits is read as a signed one.
        0xcc..=0xcf => lua.push_number(take_bits(input, 1 << (tag & 3))?.cast_signed() as f64),
        0xd0..=0xd3 => {
            let unused = 64 - (8 << (tag & 3));
            lua.push_number(((take_bits(input, 1 << (tag & 3))? << unused).cast_signed() >> unused) as f64);
        }
        0xa0..=0xbf | 0xd9..=0xdb => lua.push_built(take_bytes(input, count)?)?,
        0x90..=0x9f | 0xdc | 0xdd => {
            lua.push_table(0);
            for index in 1..=count {
                take(lua, input, depth + 1)?;
                lua.set_item(-2, index as i32);
            }
        }
        0x80..=0x8f | 0xde | 0xdf => {
            lua.push_table(0);
            for _ in 0..count {
                take(lua, input, depth + 1)?;
                take(lua, input, depth + 1)?;
                lua.set(-3)?;
            }
        }
        _ => return Err(Error::message("Bad data format in input.")),
    }
    Ok(())
}
