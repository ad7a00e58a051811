//! `cjson.encode`. Strings are bytes, so they need not be UTF-8.

use super::{
    CONVERTS_SPARSE, ENCODE_DEPTH, ENCODES_INVALID, PRECISION, SPARSE_RATIO, SPARSE_SAFE, check_one_argument,
    read_settings,
};
use crate::engine::{Done, Error, Lua, Return, Type, put_number};
use crate::library::{DEPTH_MAX, array_index};

/// A long string is escaped in pieces of this size, with a chance to pause after each.
const PIECE_BYTES: usize = 4096;

struct Writer {
    out: Vec<u8>,
    converts_sparse: bool,
    sparse_ratio: usize,
    sparse_safe: usize,
    depth_max: usize,
    precision: u8,
    encodes_invalid: usize,
}

pub fn encode(lua: &mut Lua<'_>) -> Done<Return> {
    check_one_argument(lua)?;
    let [converts_sparse, sparse_ratio, sparse_safe, depth_max, precision, encodes_invalid] = read_settings(
        lua,
        [CONVERTS_SPARSE, SPARSE_RATIO, SPARSE_SAFE, ENCODE_DEPTH, PRECISION, ENCODES_INVALID],
    );
    let mut writer = Writer {
        out: Vec::with_capacity(128),
        converts_sparse: converts_sparse == 1,
        sparse_ratio,
        sparse_safe,
        depth_max: depth_max.min(DEPTH_MAX),
        precision: precision as u8,
        encodes_invalid,
    };
    writer.value(lua, 0)?;
    lua.push_built(&writer.out).map(|()| Return::Values(1))
}

fn refuse(kind: Type, reason: &str) -> Error {
    Error::message(format!("Cannot serialise {}: {reason}", kind.name()))
}

impl Writer {
    /// Appends the value on top of the stack.
    fn value(&mut self, lua: &mut Lua<'_>, depth: usize) -> Done {
        match lua.type_of(-1) {
            Type::Nil | Type::Null => lua.append(&mut self.out, b"null"),
            Type::Boolean => lua.append(&mut self.out, if lua.is_true(-1) { b"true" } else { b"false" }),
            Type::Number => self.number(lua, -1),
            Type::String => self.string(lua, -1),
            Type::Table => self.table(lua, depth + 1),
            kind => Err(refuse(kind, "type not supported")),
        }
    }

    fn number(&mut self, lua: &Lua<'_>, index: i32) -> Done {
        let number = lua.check_number(index)?;
        match self.encodes_invalid {
            0 if !number.is_finite() => return Err(refuse(Type::Number, "must not be NaN or Inf")),
            1 if number.is_nan() => self.out.extend_from_slice(b"nan"),
            2 if !number.is_finite() => self.out.extend_from_slice(b"null"),
            _ => put_number(number, self.precision, &mut self.out),
        }
        lua.check_buffer(self.out.len())?;
        lua.charge(8)
    }

    fn string(&mut self, lua: &Lua<'_>, index: i32) -> Done {
        self.out.push(b'"');
        for piece in lua.bytes(index).unwrap_or_default().chunks(PIECE_BYTES) {
            for &byte in piece {
                match byte {
                    b'"' | b'\\' | b'/' => self.out.extend_from_slice(&[b'\\', byte]),
                    8..=10 | 12 | 13 => {
                        self.out.extend_from_slice(&[b'\\', b"btn fr"[usize::from(byte - 8)]])
                    }
                    ..0x20 | 0x7f => {
                        let [high, low] =
                            [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]);
                        self.out.extend_from_slice(&[b'\\', b'u', b'0', b'0', high, low]);
                    }
                    _ => self.out.push(byte),
                }
            }
            lua.check_buffer(self.out.len())?;
            lua.charge(piece.len() / 4)?;
        }
        lua.append(&mut self.out, b"\"")
    }

    /// The length of the table on top, if it is to be an array.
    fn array_len(&self, lua: &mut Lua<'_>) -> Done<Option<usize>> {
        let (mut count, mut last) = (0, Some(0));
        lua.for_each(-1, |lua| {
            count += 1;
            last = last.and_then(|last| Some(array_index(lua, -2)?.max(last)));
            Ok(last.is_some())
        })?;
        let is_sparse =
            |last| self.sparse_ratio > 0 && last > count * self.sparse_ratio && last > self.sparse_safe;
        match last {
            Some(last) if is_sparse(last) && !self.converts_sparse => {
                Err(refuse(Type::Table, "excessively sparse array"))
            }
            _ => Ok(last.filter(|&last| last > 0 && !is_sparse(last))),
        }
    }

    fn table(&mut self, lua: &mut Lua<'_>, depth: usize) -> Done {
        if depth > self.depth_max || !lua.reserve(4) {
            return Err(Error::message(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        if let Some(len) = self.array_len(lua)? {
            for index in 1..=len as i32 {
                self.out.push(if index == 1 { b'[' } else { b',' });
                lua.get_item(-1, index);
                self.value(lua, depth)?;
                lua.pop(1);
            }
            return lua.append(&mut self.out, b"]");
        }
        self.out.push(b'{');
        let start = self.out.len();
        lua.for_each(-1, |lua| {
            self.out.extend((self.out.len() > start).then_some(b','));
            match lua.type_of(-2) {
                Type::String => self.string(lua, -2)?,
                Type::Number => {
                    self.out.push(b'"');
                    self.number(lua, -2)?;
                    self.out.push(b'"');
                }
                kind => return Err(refuse(kind, "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(lua, depth).map(|()| true)
        })?;
        lua.append(&mut self.out, b"}")
    }
}
