//! The `bit` library: operations on 32-bit integers.

use crate::engine::{Done, Lua, Return};

pub fn push(lua: &mut Lua<'_>) {
    lua.push_table(0);
    lua.define(&[
        ("tobit", |lua| answer(lua, bits(lua, 1)?)),
        ("bnot", |lua| answer(lua, !bits(lua, 1)?)),
        ("bswap", |lua| answer(lua, bits(lua, 1)?.swap_bytes())),
        ("band", |lua| fold(lua, |a, b| a & b)),
        ("bor", |lua| fold(lua, |a, b| a | b)),
        ("bxor", |lua| fold(lua, |a, b| a ^ b)),
        ("lshift", |lua| shift(lua, u32::wrapping_shl)),
        ("rshift", |lua| shift(lua, u32::wrapping_shr)),
        ("arshift", |lua| shift(lua, |bits, by| bits.cast_signed().wrapping_shr(by).cast_unsigned())),
        ("rol", |lua| shift(lua, u32::rotate_left)),
        ("ror", |lua| shift(lua, u32::rotate_right)),
        ("tohex", to_hex),
    ]);
}

/// An argument, rounded and reduced modulo 2^32. Adding 1.5 * 2^52 moves it to the lowest bits of the float.
fn bits(lua: &Lua<'_>, index: i32) -> Done<u32> {
    Ok((lua.check_number(index)? + (3_u64 << 51) as f64).to_bits() as u32)
}

fn answer(lua: &Lua<'_>, bits: u32) -> Done<Return> {
    lua.push_number(bits.cast_signed().into());
    Ok(Return::Values(1))
}

fn fold(lua: &Lua<'_>, combine: fn(u32, u32) -> u32) -> Done<Return> {
    lua.charge(lua.top() as usize)?;
    let first = bits(lua, 1)?;
    answer(
        lua,
        (2..=lua.top()).rev().try_fold(first, |all, index| Done::Ok(combine(all, bits(lua, index)?)))?,
    )
}

fn shift(lua: &Lua<'_>, shift: fn(u32, u32) -> u32) -> Done<Return> {
    answer(lua, shift(bits(lua, 1)?, bits(lua, 2)?))
}

fn to_hex(lua: &mut Lua<'_>) -> Done<Return> {
    let value = bits(lua, 1)?;
    let digits = if lua.top() < 2 { 8 } else { bits(lua, 2)?.cast_signed() };
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    lua.push_bytes(&text.as_bytes()[8 - digits.unsigned_abs().min(8) as usize..]);
    Ok(Return::Values(1))
}
