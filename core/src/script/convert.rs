//! Converts the replies of commands to Lua values, and the result of a script to a reply.

use super::engine::{Done, Halt, Lua, Type, put_number, take_number};
use super::library::{DEPTH_MAX, until_zero};
use crate::protocol::resp::{Encoder, Protocol, parse_i64};

/// The reply of a script has at most this many bytes.
pub const REPLY_BYTES_MAX: usize = 64 << 20;

/// The text of an error reply. One without a code gets `ERR`.
pub fn error_text(text: &[u8]) -> Vec<u8> {
    let (code, mut message) =
        memchr::memchr(b' ', text).map_or((&b"ERR"[..], text), |at| (&text[..at], &text[at + 1..]));
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = message {
        message = rest;
    }
    [code, b" ", message].concat()
}

/// Replaces the value on top with `{[name] = value}`.
fn wrap(lua: &mut Lua<'_>, name: &str) {
    lua.push_table(0);
    lua.insert(-2);
    lua.set_field(-2, name);
}

/// Pushes the first value of `input`, which the server's own encoder has written.
pub fn push_reply(lua: &mut Lua<'_>, input: &mut &[u8]) -> Done {
    assert!(lua.reserve(6), "replies are shallow");
    lua.charge(4)?;
    let end = memchr::memchr(b'\r', input).expect("a value starts with a line");
    let (tag, line) = (input[0], &input[1..end]);
    *input = &input[end + 2..];
    let number = || parse_i64(line).expect("the line is a number");
    match tag {
        b':' => lua.push_number(number() as f64),
        b'$' | b'*' if line == b"-1" => lua.push_bool(false),
        b'#' => lua.push_bool(line == b"t"),
        b'_' => lua.push_nil(),
        b'+' => {
            lua.push_bytes(line);
            wrap(lua, "ok");
        }
        b'-' => lua.push_error_reply(&error_text(line)),
        b',' => {
            lua.push_number(take_number(line).0);
            wrap(lua, "double");
        }
        b'$' | b'=' => {
            let (text, rest) = input.split_at(number() as usize);
            *input = &rest[2..];
            lua.push_built(if tag == b'$' { text } else { &text[4..] })?;
            if tag == b'=' {
                wrap(lua, "string");
                lua.push_bytes(&text[..3]);
                lua.set_field(-2, "format");
                wrap(lua, "verbatim_string");
            }
        }
        b'*' => {
            lua.push_table(number().min(u16::MAX.into()) as u16);
            for index in 1..=number() as i32 {
                push_reply(lua, input)?;
                lua.set_item(-2, index);
            }
        }
        b'%' | b'~' => {
            lua.push_table(0);
            for _ in 0..number() {
                push_reply(lua, input)?;
                if tag == b'%' {
                    push_reply(lua, input)?
                } else {
                    lua.push_bool(true)
                }
                lua.set(-3)?;
            }
            wrap(lua, if tag == b'%' { "map" } else { "set" });
        }
        _ => unreachable!("no command in a script replies with the type {tag}"),
    }
    Ok(())
}

fn on_one_line(text: &[u8]) -> Vec<u8> {
    text.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }).collect()
}

/// Encodes the result of a script. It reads tables without their metamethods.
pub struct Writer {
    pub out: Vec<u8>,
    /// The client's protocol.
    protocol: Protocol,
    charged_bytes: usize,
}

impl Writer {
    pub const fn new(protocol: Protocol) -> Self {
        Self { out: Vec::new(), protocol, charged_bytes: 0 }
    }

    pub fn encoder(&mut self) -> Encoder<'_> {
        Encoder::new(&mut self.out, self.protocol)
    }

    /// Appends the value at `index`.
    pub fn value(&mut self, lua: &mut Lua<'_>, index: i32, depth: usize) -> Done {
        let is_true = lua.is_true(index);
        match lua.type_of(index) {
            Type::String => self.encoder().bulk(lua.bytes(index).unwrap_or_default()),
            Type::Number => self.encoder().integer(lua.check_integer(index)?),
            Type::Boolean => match (lua.context().protocol.get(), self.protocol) {
                (Protocol::Resp3, Protocol::Resp3) => {
                    self.encoder().raw(if is_true { b"#t\r\n" } else { b"#f\r\n" })
                }
                (Protocol::Resp2, _) if !is_true => self.encoder().null(),
                _ => self.encoder().integer(is_true.into()),
            },
            Type::Table if depth >= DEPTH_MAX || !lua.reserve(8) => {
                self.encoder().error(b"ERR reached lua stack limit")
            }
            Type::Table => {
                let (table, top) = (lua.absolute(index), lua.top());
                self.table(lua, table, depth + 1)?;
                lua.truncate(top);
            }
            _ => self.encoder().null(),
        }
        if self.out.len() > REPLY_BYTES_MAX {
            return lua.halt(Halt::Reply);
        }
        lua.charge_bytes(64 + self.out.len() - std::mem::replace(&mut self.charged_bytes, self.out.len()))
    }

    /// Pushes a field of `table` if it has this type.
    fn has(lua: &mut Lua<'_>, table: i32, name: &str, kind: Type) -> bool {
        let is_found = lua.get_field(table, name) == kind;
        lua.pop((!is_found).into());
        is_found
    }

    fn table(&mut self, lua: &mut Lua<'_>, table: i32, depth: usize) -> Done {
        if Self::has(lua, table, "err", Type::String) {
            self.encoder().error(until_zero(lua.bytes(-1).unwrap_or_default()));
        } else if Self::has(lua, table, "ok", Type::String) {
            self.encoder().simple_bytes(&on_one_line(until_zero(lua.bytes(-1).unwrap_or_default())));
        } else if Self::has(lua, table, "double", Type::Number) {
            let mut text = Vec::new();
            put_number(lua.check_number(-1)?, 17, &mut text);
            self.encoder().double_text(&text);
        } else if Self::has(lua, table, "big_number", Type::String) {
            let text = on_one_line(lua.bytes(-1).unwrap_or_default());
            match self.protocol {
                Protocol::Resp2 => self.encoder().bulk(&text),
                Protocol::Resp3 => self.encoder().raw(&[b"(", &text[..], b"\r\n"].concat()),
            }
        } else if Self::has(lua, table, "verbatim_string", Type::Table)
            && Self::has(lua, -1, "format", Type::String)
            && Self::has(lua, -2, "string", Type::String)
        {
            let [format, text] = [-2, -1].map(|index| lua.bytes(index).unwrap_or_default());
            self.encoder().verbatim(text);
            if self.protocol == Protocol::Resp3 {
                let (at, format) = (self.out.len() - text.len() - b"txt:\r\n".len(), until_zero(format));
                (0..3).for_each(|index| self.out[at + index] = format.get(index).copied().unwrap_or(b' '));
            }
        } else if Self::has(lua, table, "map", Type::Table) {
            self.entries(lua, true, depth)?;
        } else if Self::has(lua, table, "set", Type::Table) {
            self.entries(lua, false, depth)?;
        } else {
            self.array(lua, table, depth)?;
        }
        Ok(())
    }

    /// Appends the table on top as a map, or its keys as a set.
    fn entries(&mut self, lua: &mut Lua<'_>, is_map: bool, depth: usize) -> Done {
        let mut count = 0;
        lua.for_each(-1, |_| {
            count += 1;
            Ok(true)
        })?;
        if is_map {
            self.encoder().map(count)
        } else {
            self.encoder().set(count)
        }
        lua.for_each(-1, |lua| {
            self.value(lua, -2, depth)?;
            if is_map {
                self.value(lua, -1, depth)?;
            }
            Ok(true)
        })
    }

    /// Appends the items up to the first nil.
    fn array(&mut self, lua: &mut Lua<'_>, table: i32, depth: usize) -> Done {
        let mut len = 0;
        while lua.get_item(table, len + 1) != Type::Nil {
            lua.pop(1);
            lua.charge(1)?;
            len += 1;
        }
        self.encoder().array(len as usize);
        for index in 1..=len {
            lua.get_item(table, index);
            self.value(lua, -1, depth)?;
            lua.pop(1);
        }
        Ok(())
    }
}
