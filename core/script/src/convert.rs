//! Converts the replies of commands to Lua values, and the result of a script to a reply.

use pinion_protocol::resp::reply::Token;
use pinion_protocol::resp::{Encoder, Protocol};
use pinion_state::operation::sorted_set::ScoreText;

use super::engine::{Done, Halt, Lua, Type, put_number, take_number};
use super::library::{DEPTH_MAX, until_zero};

/// The reply of a script has at most this many bytes.
pub const REPLY_BYTES_MAX: usize = 64 << 20;
/// Most replies fit into this many bytes.
pub const SHORT_REPLY_BYTES: usize = 64;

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

/// A number in the form that replies give it.
pub enum DoubleText {
    Score(ScoreText),
    /// The C library spells NaN.
    NotANumber(Vec<u8>),
}

impl DoubleText {
    pub fn of(number: f64) -> Self {
        if !number.is_nan() {
            return Self::Score(ScoreText::shortest(number));
        }
        let mut text = Vec::new();
        put_number(number, 17, &mut text);
        Self::NotANumber(text)
    }

    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Score(text) => text.bytes(),
            Self::NotANumber(text) => text,
        }
    }
}

/// Pushes the first value of `input`, which the server's own encoder has written.
pub fn push_reply(lua: &mut Lua<'_>, input: &mut &[u8]) -> Done {
    assert!(lua.reserve(6), "replies are shallow");
    lua.charge(4)?;
    match Token::take(input).expect("the encoder writes complete replies") {
        Token::Integer(number) => lua.push_number(number as f64),
        Token::NullBulk | Token::NullArray => lua.push_bool(false),
        Token::Boolean(value) => lua.push_bool(value),
        Token::Null => lua.push_nil(),
        Token::Simple(text) => {
            lua.push_bytes(text);
            wrap(lua, "ok");
        }
        Token::Error(text) => lua.push_error_reply(&error_text(text)),
        Token::Double(text) => {
            lua.push_number(take_number(text).0);
            wrap(lua, "double");
        }
        Token::Bulk(bytes) => {
            lua.push_built(bytes)?;
        }
        Token::Verbatim(text) => {
            lua.push_built(&text[4..])?;
            wrap(lua, "string");
            lua.push_bytes(&text[..3]);
            lua.set_field(-2, "format");
            wrap(lua, "verbatim_string");
        }
        Token::Array(count) => {
            lua.push_table(u16::try_from(count).unwrap_or(u16::MAX));
            for index in 1..=count as i32 {
                push_reply(lua, input)?;
                lua.set_item(-2, index);
            }
        }
        token @ (Token::Map(count) | Token::Set(count)) => {
            let is_map = matches!(token, Token::Map(_));
            lua.push_table(0);
            for _ in 0..count {
                push_reply(lua, input)?;
                if is_map {
                    push_reply(lua, input)?
                } else {
                    lua.push_bool(true)
                }
                lua.set(-3)?;
            }
            wrap(lua, if is_map { "map" } else { "set" });
        }
        Token::BigNumber(_) | Token::Push(_) => {
            unreachable!("no command in a script replies with a big number or a push")
        }
    }
    Ok(())
}

fn on_one_line(text: &[u8]) -> Vec<u8> {
    text.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }).collect()
}

/// Encodes the result of a script. It reads tables without their metamethods.
pub struct Writer<'a> {
    out: &'a mut Vec<u8>,
    /// Where the reply begins in `out`.
    start: usize,
    /// The client's protocol.
    protocol: Protocol,
    charged_bytes: usize,
}

impl<'a> Writer<'a> {
    pub const fn new(out: &'a mut Vec<u8>, protocol: Protocol) -> Self {
        Self { start: out.len(), charged_bytes: out.len(), out, protocol }
    }

    fn encoder(&mut self) -> Encoder<'_> {
        Encoder::new(self.out, self.protocol)
    }

    /// Replaces the reply with an error.
    pub fn fail(&mut self, text: &[u8]) {
        self.out.truncate(self.start);
        self.encoder().error(text);
    }

    /// Appends the value at `index`.
    pub fn value(&mut self, lua: &mut Lua<'_>, index: i32, depth: usize) -> Done {
        match lua.type_of(index) {
            Type::String => self.encoder().bulk(lua.bytes(index).unwrap_or_default()),
            Type::Number => self.encoder().integer(lua.check_integer(index)?),
            Type::Boolean => match (lua.context().protocol.get(), self.protocol, lua.is_true(index)) {
                (Protocol::Resp3, Protocol::Resp3, is_true) => {
                    self.encoder().raw(if is_true { b"#t\r\n" } else { b"#f\r\n" })
                }
                (Protocol::Resp2, _, false) => self.encoder().null(),
                (.., is_true) => self.encoder().integer(is_true.into()),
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
        if self.out.len() - self.start > REPLY_BYTES_MAX {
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
        if !lua.may_have_fields(table) {
            self.array(lua, table, depth)?;
        } else if Self::has(lua, table, "err", Type::String) {
            self.encoder().error(until_zero(lua.bytes(-1).unwrap_or_default()));
        } else if Self::has(lua, table, "ok", Type::String) {
            self.encoder().simple_bytes(&on_one_line(until_zero(lua.bytes(-1).unwrap_or_default())));
        } else if Self::has(lua, table, "double", Type::Number) {
            self.encoder().double_text(DoubleText::of(lua.check_number(-1)?).bytes());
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
