//! `cjson.decode`. It builds Lua values directly, and accepts what Redis accepts: strings of any
//! bytes, and by default every number that C can read.

use std::borrow::Cow;

use super::{DECODE_DEPTH, DECODES_INVALID, check_one_argument, read_settings};
use crate::engine::{Done, Error, Lua, Return, take_number};
use crate::library::{DEPTH_MAX, until_zero};

enum Token<'a> {
    /// One of `{}[]:,`.
    Mark(u8),
    String(Cow<'a, [u8]>),
    Number(f64),
    Boolean(bool),
    Null,
    End,
    Invalid(&'static str),
}

impl Token<'_> {
    /// Its name in error messages.
    const fn name(&self) -> &'static str {
        match self {
            Self::Mark(b'{') => "T_OBJ_BEGIN",
            Self::Mark(b'}') => "T_OBJ_END",
            Self::Mark(b'[') => "T_ARR_BEGIN",
            Self::Mark(b']') => "T_ARR_END",
            Self::Mark(b':') => "T_COLON",
            Self::Mark(_) => "T_COMMA",
            Self::String(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::End => "T_END",
            Self::Invalid(reason) => reason,
        }
    }
}

struct Reader<'a> {
    text: &'a [u8],
    at: usize,
    /// Where the last token begins, or where it became invalid.
    token_at: usize,
    depth_max: usize,
    accepts_any_number: bool,
}

pub fn decode(lua: &mut Lua<'_>) -> Done<Return> {
    check_one_argument(lua)?;
    let text = lua.check_bytes(1)?;
    if text.get(..2).is_some_and(|start| start.contains(&0)) {
        return Err(Error::message("JSON parser does not support UTF-16 or UTF-32"));
    }
    lua.charge_bytes(text.len())?;
    let [depth_max, decodes_invalid] = read_settings(lua, [DECODE_DEPTH, DECODES_INVALID]);
    let mut reader = Reader {
        text: until_zero(text),
        at: 0,
        token_at: 0,
        depth_max: depth_max.min(DEPTH_MAX),
        accepts_any_number: decodes_invalid == 1,
    };
    let first = reader.token();
    reader.value(lua, first, 0)?;
    match reader.token() {
        Token::End => Ok(Return::Values(1)),
        token => Err(reader.unexpected("the end", &token)),
    }
}

/// Whether the text starts with a number that C reads but JSON forbids.
fn is_foreign_number(text: &[u8]) -> bool {
    match text.strip_prefix(b"-").unwrap_or(text) {
        [b'0', b'x' | b'X' | b'0'..=b'9', ..] => true,
        _ if text.starts_with(b"+") => true,
        rest => rest
            .get(..3)
            .is_some_and(|word| [b"inf", b"nan"].iter().any(|name| word.eq_ignore_ascii_case(*name))),
    }
}

/// Reads the escape of one UTF-16 code unit.
fn code_unit(text: &[u8]) -> Option<u16> {
    let digits = text.strip_prefix(b"\\u")?.get(..4)?;
    digits.iter().try_fold(0, |unit, &digit| Some(unit << 4 | char::from(digit).to_digit(16)? as u16))
}

impl<'a> Reader<'a> {
    fn unexpected(&self, expected: &str, token: &Token<'_>) -> Error {
        Error::message(format!(
            "Expected {expected} but found {} at character {}",
            token.name(),
            self.token_at + 1
        ))
    }

    fn token(&mut self) -> Token<'a> {
        self.at += self.text[self.at..].iter().take_while(|byte| b" \t\n\r".contains(byte)).count();
        self.token_at = self.at;
        let rest = &self.text[self.at..];
        let (token, len) = match rest {
            [] => (Token::End, 0),
            [mark @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Mark(*mark), 1),
            [b'"', ..] => return self.string(),
            _ if rest.starts_with(b"true") => (Token::Boolean(true), 4),
            _ if rest.starts_with(b"false") => (Token::Boolean(false), 5),
            _ if rest.starts_with(b"null") => (Token::Null, 4),
            [b'-' | b'0'..=b'9', ..] if !self.accepts_any_number && is_foreign_number(rest) => {
                (Token::Invalid("invalid number"), 0)
            }
            [first, ..]
                if matches!(first, b'-' | b'0'..=b'9')
                    || (self.accepts_any_number && is_foreign_number(rest)) =>
            {
                match take_number(rest) {
                    (_, 0) => (Token::Invalid("invalid number"), 0),
                    (number, len) => (Token::Number(number), len),
                }
            }
            _ => (Token::Invalid("invalid token"), 0),
        };
        self.at += len;
        token
    }

    fn string(&mut self) -> Token<'a> {
        let mut unescaped = Vec::new();
        self.at += 1;
        let reason = loop {
            let rest = &self.text[self.at..];
            let (plain, rest) = rest.split_at(memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len()));
            self.at += plain.len();
            if rest.starts_with(b"\"") && unescaped.is_empty() {
                self.at += 1;
                return Token::String(plain.into());
            }
            unescaped.extend_from_slice(plain);
            let byte = match rest {
                [] => break "unexpected end of string",
                [b'"', ..] => {
                    self.at += 1;
                    return Token::String(unescaped.into());
                }
                [_, byte @ (b'"' | b'\\' | b'/'), ..] => *byte,
                [_, b'b', ..] => 8,
                [_, b'f', ..] => 12,
                [_, b'n', ..] => b'\n',
                [_, b'r', ..] => b'\r',
                [_, b't', ..] => b'\t',
                [_, b'u', ..] => {
                    let units = [0, 6].into_iter().map_while(|at| code_unit(rest.get(at..)?));
                    let Some(Ok(letter)) = char::decode_utf16(units).next() else {
                        break "invalid unicode escape code";
                    };
                    unescaped.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                    self.at += 6 * letter.len_utf16();
                    continue;
                }
                _ => break "invalid escape code",
            };
            unescaped.push(byte);
            self.at += 2;
        };
        self.token_at = self.at;
        Token::Invalid(reason)
    }

    /// Pushes the value that begins with `token`.
    fn value(&mut self, lua: &mut Lua<'_>, token: Token<'_>, depth: usize) -> Done {
        lua.charge(4)?;
        match token {
            Token::String(text) => lua.push_built(&text)?,
            Token::Number(number) => lua.push_number(number),
            Token::Boolean(value) => lua.push_bool(value),
            Token::Null => lua.push_null(),
            Token::Mark(b'{') => self.table(lua, b'}', depth + 1)?,
            Token::Mark(b'[') => self.table(lua, b']', depth + 1)?,
            token => return Err(self.unexpected("value", &token)),
        }
        Ok(())
    }

    /// Pushes the object or array that ends with the mark `close`.
    fn table(&mut self, lua: &mut Lua<'_>, close: u8, depth: usize) -> Done {
        if depth > self.depth_max || !lua.reserve(4) {
            let at = self.at;
            return Err(Error::message(format!(
                "Found too many nested data structures ({depth}) at character {at}"
            )));
        }
        lua.push_table(0);
        let (mut token, mut index) = (self.token(), 0);
        if matches!(token, Token::Mark(mark) if mark == close) {
            return Ok(());
        }
        loop {
            if close == b']' {
                index += 1;
                self.value(lua, token, depth)?;
                lua.set_item(-2, index);
            } else {
                self.member(lua, token, depth)?;
            }
            token = match self.token() {
                Token::Mark(b',') => self.token(),
                Token::Mark(mark) if mark == close => return Ok(()),
                token if close == b']' => return Err(self.unexpected("comma or array end", &token)),
                token => return Err(self.unexpected("comma or object end", &token)),
            };
        }
    }

    fn member(&mut self, lua: &mut Lua<'_>, key: Token<'_>, depth: usize) -> Done {
        let Token::String(name) = key else { return Err(self.unexpected("object key string", &key)) };
        lua.push_built(&name)?;
        match self.token() {
            Token::Mark(b':') => {}
            token => return Err(self.unexpected("colon", &token)),
        }
        let first = self.token();
        self.value(lua, first, depth)?;
        lua.set(-3)
    }
}
