//! The `struct` library: packs values into binary records.

use super::until_zero;
use crate::engine::{Done, Error, Lua, Return, truncate};

const INTEGER_BYTES_MAX: usize = 32;

pub fn push(lua: &mut Lua<'_>) {
    lua.push_table(0);
    lua.define(&[("pack", pack), ("unpack", unpack), ("size", size)]);
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// `c`. With the size 0, the string has any length.
    Bytes,
    /// `s`.
    Terminated,
}

struct Field {
    kind: Kind,
    size: usize,
    /// The bytes to skip before it.
    gap: usize,
}

/// The unread part of a format, and the options so far.
struct Format<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(lua: &Lua<'a>) -> Done<Self> {
        let text = lua.check_bytes(1)?;
        lua.charge(text.len())?;
        Ok(Self { rest: until_zero(text), is_big_endian: false, alignment: 1 })
    }

    fn number_or(&mut self, default: usize) -> Done<usize> {
        let digits;
        (digits, self.rest) =
            self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        let add = |number: i32, digit: &u8| number.checked_mul(10)?.checked_add((digit - b'0').into());
        let number =
            digits.iter().try_fold(0, add).ok_or_else(|| Error::message("integral size overflow"))?;
        Ok(if digits.is_empty() { default } else { number as usize })
    }

    /// The next field, which follows `offset` bytes.
    fn next(&mut self, lua: &Lua<'_>, offset: usize) -> Done<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            lua.charge(2)?;
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, size) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.number_or(4)? {
                    size @ ..=INTEGER_BYTES_MAX => (integer, size),
                    size => {
                        let text =
                            format!("integral size {size} is larger than limit of {INTEGER_BYTES_MAX}");
                        return Err(Error::message(text));
                    }
                },
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Bytes, self.number_or(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.set_option(option)?;
                    continue;
                }
            };
            let mask = if kind == Kind::Bytes { 0 } else { size.min(self.alignment).saturating_sub(1) };
            return Ok(Some(Field { kind, size, gap: (mask + 1 - (offset & mask)) & mask }));
        }
        Ok(None)
    }

    fn set_option(&mut self, option: u8) -> Done {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => self.alignment = self.number_or(8)?,
            _ => return Err(Error::argument(1, format!("invalid format option '{}'", char::from(option)))),
        }
        if self.alignment.is_power_of_two() {
            return Ok(());
        }
        Err(Error::message(format!("alignment {} is not a power of 2", self.alignment)))
    }

    fn put(&self, bits: u64, size: usize, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend(bits.to_le_bytes().into_iter().chain(std::iter::repeat(0)).take(size));
        if self.is_big_endian {
            out[start..].reverse();
        }
    }

    fn bits(&self, bytes: &[u8]) -> u64 {
        let add = |bits: u64, &byte: &u8| bits << 8 | u64::from(byte);
        if self.is_big_endian { bytes.iter().fold(0, add) } else { bytes.iter().rfold(0, add) }
    }
}

fn pack(lua: &mut Lua<'_>) -> Done<Return> {
    let (mut format, mut out, mut index) = (Format::new(lua)?, Vec::new(), 1);
    // A missing value is reported as nil.
    lua.push_nil();
    while let Some(Field { kind, size, gap }) = format.next(lua, out.len())? {
        out.resize(out.len() + gap, 0);
        index += i32::from(kind != Kind::Padding);
        match kind {
            Kind::Padding => out.push(0),
            Kind::Signed | Kind::Unsigned => {
                let number = lua.check_number(index)?;
                let bits = if number < 0.0 { truncate(number).cast_unsigned() } else { number as u64 };
                format.put(bits, size, &mut out);
            }
            Kind::Float if size == 4 => {
                format.put((lua.check_number(index)? as f32).to_bits().into(), 4, &mut out)
            }
            Kind::Float => format.put(lua.check_number(index)?.to_bits(), 8, &mut out),
            Kind::Bytes | Kind::Terminated => {
                let text = lua.check_bytes(index)?;
                let text = if size == 0 { Some(text) } else { text.get(..size) };
                lua.append(&mut out, text.ok_or_else(|| Error::argument(index + 1, "string too short"))?)?;
                out.extend((kind == Kind::Terminated).then_some(0));
            }
        }
    }
    lua.push_built(&out).map(|()| Return::Values(1))
}

fn unpack(lua: &mut Lua<'_>) -> Done<Return> {
    let (mut format, data) = (Format::new(lua)?, lua.check_bytes(2)?);
    let at = (lua.integer_or(3, 1)? as usize).checked_sub(1);
    let mut at = at.ok_or_else(|| Error::argument(3, "offset must be 1 or greater"))?;
    let take = |at: usize, size| {
        data.get(at..)
            .and_then(|rest| rest.get(..size))
            .ok_or_else(|| Error::argument(2, "data string too short"))
    };
    let base = lua.top();
    while let Some(Field { kind, mut size, gap }) = format.next(lua, at)? {
        at = at.saturating_add(gap);
        let bytes = take(at, size)?;
        if !lua.reserve(2) {
            return Err(Error::message("stack overflow (too many results)"));
        }
        match kind {
            Kind::Padding => {}
            Kind::Unsigned => lua.push_number(format.bits(bytes) as f64),
            Kind::Signed => {
                let unused = 64 - 8 * size.clamp(1, 8);
                lua.push_number(((format.bits(bytes) << unused).cast_signed() >> unused) as f64);
            }
            Kind::Float if size == 4 => lua.push_number(f32::from_bits(format.bits(bytes) as u32).into()),
            Kind::Float => lua.push_number(f64::from_bits(format.bits(bytes))),
            Kind::Bytes if size == 0 => {
                let previous = if lua.top() > base { lua.number(-1) } else { None };
                size = truncate(previous.ok_or_else(|| Error::message("format 'c0' needs a previous size"))?)
                    as usize;
                lua.pop(1);
                lua.push_built(take(at, size)?)?;
            }
            Kind::Bytes => lua.push_built(bytes)?,
            Kind::Terminated => {
                let len = memchr::memchr(0, &data[at..])
                    .ok_or_else(|| Error::message("unfinished string in data"))?;
                lua.push_built(&data[at..at + len])?;
                size = len + 1;
            }
        }
        at += size;
    }
    lua.push_number(at as f64 + 1.0);
    Ok(Return::Values(lua.top() - base))
}

fn size(lua: &mut Lua<'_>) -> Done<Return> {
    let (mut format, mut total) = (Format::new(lua)?, 0);
    while let Some(Field { kind, size, gap }) = format.next(lua, total)? {
        match (kind, size) {
            (Kind::Terminated, _) => return Err(Error::argument(1, "option 's' has no fixed size")),
            (Kind::Bytes, 0) => return Err(Error::argument(1, "option 'c0' has no fixed size")),
            _ => total += gap + size,
        }
    }
    lua.push_number(total as f64);
    Ok(Return::Values(1))
}
