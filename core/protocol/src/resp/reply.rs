//! Reads RESP2 and RESP3 replies.
//!
//! A [`Framer`] finds the end of a reply in a stream, and checks its syntax and bounds.
//! [`Token::take`] then splits the complete reply into values, without copying them. Both take
//! linear time, however the stream is cut. Neither allocates for a length that is only announced.
//!
//! | What | Bound |
//! |---|---|
//! | nested aggregates | 1,024 |
//! | elements or pairs of an aggregate | 2^32 - 1 |
//! | a line | 64 MiB |
//! | a bulk string | 512 MiB, or the caller's choice |
//!
//! The 2 bytes after a bulk string are skipped unread, as in requests. RESP3 attributes and
//! streamed types are refused.

use std::io::{self, ErrorKind};

use super::{Protocol, parse_i64};

#[cfg(test)]
mod tests;
mod value;

pub use value::Value;

/// Lets callers recurse over a reply. A script can nest 1,000 tables, and EXEC adds an array.
const DEPTH_MAX: usize = 1024;
/// The whole reply of a script can be one status or error.
const LINE_BYTES_MAX: usize = 64 << 20;
const BULK_BYTES_MAX: usize = 512 << 20;
/// An error quotes this much of an invalid line.
const QUOTED_BYTES_MAX: usize = 200;

/// A scalar value, or the header of an aggregate whose elements follow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    /// A status, such as `OK`.
    Simple(&'a [u8]),
    /// A simple or bulk error, with its code first.
    Error(&'a [u8]),
    /// An integer.
    Integer(i64),
    /// A string of any bytes.
    Bulk(&'a [u8]),
    /// The missing string of RESP2.
    NullBulk,
    /// The missing array of RESP2.
    NullArray,
    /// An array of this many elements.
    Array(usize),
    /// The missing value of RESP3.
    Null,
    /// A boolean.
    Boolean(bool),
    /// The text of a floating-point number.
    Double(&'a [u8]),
    /// The text of an integer of any size.
    BigNumber(&'a [u8]),
    /// A string that starts with its format, such as `txt:`.
    Verbatim(&'a [u8]),
    /// A map of this many pairs.
    Map(usize),
    /// A set of this many elements.
    Set(usize),
    /// An out-of-band message of this many elements.
    Push(usize),
}

impl<'a> Token<'a> {
    /// Removes the first token from `input`. Returns `None` if it is incomplete or invalid, which
    /// cannot happen within a reply that a [`Framer`] has accepted.
    #[inline]
    pub fn take(input: &mut &'a [u8]) -> Option<Self> {
        // Most lines have a few bytes, too few to gain from a vectorized search.
        let end = input.windows(2).position(|pair| pair == b"\r\n")?;
        let (line, mut rest) = (&input[..end], &input[end + 2..]);
        let token = match Header::parse(line)? {
            Header::Token(token) => token,
            Header::Bulk(len) => {
                let bytes = rest.get(..len)?;
                rest = rest.get(len + 2..)?;
                match line[0] {
                    b'=' => Self::Verbatim(bytes),
                    b'!' => Self::Error(bytes),
                    _ => Self::Bulk(bytes),
                }
            }
        };
        *input = rest;
        Some(token)
    }

    /// The number of values that this token contains directly. A pair of a map counts as 2.
    #[inline]
    pub const fn elements(self) -> usize {
        match self {
            Self::Array(count) | Self::Set(count) | Self::Push(count) => count,
            Self::Map(pairs) => pairs.saturating_mul(2),
            _ => 0,
        }
    }
}

/// The first line of a value.
enum Header<'a> {
    Token(Token<'a>),
    /// This many bytes and a line ending follow.
    Bulk(usize),
}

impl<'a> Header<'a> {
    /// Parses a line without its ending.
    #[inline(always)]
    fn parse(line: &'a [u8]) -> Option<Self> {
        let (&tag, text) = line.split_first()?;
        let count = |number: i64| u32::try_from(number).ok().map(|count| count as usize);
        Some(Self::Token(match tag {
            b'+' => Token::Simple(text),
            b'-' => Token::Error(text),
            b'_' => Token::Null,
            b'#' => Token::Boolean(text == b"t"),
            b',' => Token::Double(text),
            b'(' => Token::BigNumber(text),
            _ => match (tag, parse_i64(text).or_else(|| parse_noncanonical(text))?) {
                (b':', number) => Token::Integer(number),
                (b'$', ..0) => Token::NullBulk,
                (b'*', ..0) => Token::NullArray,
                (b'$' | b'=' | b'!', len) => return usize::try_from(len).ok().map(Self::Bulk),
                (b'*', number) => Token::Array(count(number)?),
                (b'%', number) => Token::Map(count(number)?),
                (b'~', number) => Token::Set(count(number)?),
                (b'>', number) => Token::Push(count(number)?),
                _ => return None,
            },
        }))
    }
}

/// A number in a reply may have a plus sign or leading zeros.
#[cold]
fn parse_noncanonical(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Finds the ends of the replies in a stream. It keeps no input except an unfinished line.
#[derive(Debug)]
pub struct Framer {
    protocol: Protocol,
    bulk_bytes_max: usize,
    /// The number of unfinished elements of each open aggregate, outermost first. None is 0.
    elements_left: Vec<usize>,
    /// The rest of the current bulk string and its line ending.
    bulk_bytes_left: usize,
    /// The received part of the current line.
    line: Vec<u8>,
}

impl Framer {
    /// Accepts the types of `protocol`. RESP3 includes those of RESP2.
    pub const fn new(protocol: Protocol) -> Self {
        Self::with_bulk_limit(protocol, BULK_BYTES_MAX)
    }

    /// Like [`Framer::new`], with another bound for bulk strings.
    pub const fn with_bulk_limit(protocol: Protocol, bulk_bytes_max: usize) -> Self {
        Self { protocol, bulk_bytes_max, elements_left: Vec::new(), bulk_bytes_left: 0, line: Vec::new() }
    }

    /// Reads the next bytes of the stream. If a reply ends in them, it stops there and returns how
    /// many it has consumed. Otherwise it consumes them all and returns `None`.
    ///
    /// # Errors
    /// `InvalidData` if the reply is invalid or exceeds a bound. `UnexpectedEof` if a line ends
    /// without a carriage return, as the alert of a TLS server can. After an error, the framer must
    /// not be used again.
    pub fn advance(&mut self, bytes: &[u8]) -> io::Result<Option<usize>> {
        let mut rest = bytes;
        while !rest.is_empty() {
            let ends_value = if self.bulk_bytes_left > 0 {
                let skipped = self.bulk_bytes_left.min(rest.len());
                self.bulk_bytes_left -= skipped;
                rest = &rest[skipped..];
                self.bulk_bytes_left == 0
            } else {
                self.read_line(&mut rest)?
            };
            if ends_value && self.end_value() {
                return Ok(Some(bytes.len() - rest.len()));
            }
        }
        Ok(None)
    }

    /// Consumes at most one line. Returns whether a value ends with it.
    fn read_line(&mut self, input: &mut &[u8]) -> io::Result<bool> {
        let end = input.iter().position(|&byte| byte == b'\n');
        let (part, rest) = input.split_at(end.map_or(input.len(), |end| end + 1));
        *input = rest;
        if self.line.len() + part.len() > LINE_BYTES_MAX {
            return Err(invalid(format!("a line of a reply exceeds {LINE_BYTES_MAX} bytes")));
        }
        if end.is_some() && self.line.is_empty() {
            return self.start_value(part);
        }
        self.line.extend_from_slice(part);
        if end.is_none() {
            return Ok(false);
        }
        let line = std::mem::take(&mut self.line);
        self.start_value(&line)
    }

    /// Reads the first line of a value. Returns whether it is the whole value.
    fn start_value(&mut self, line: &[u8]) -> io::Result<bool> {
        let line = line.strip_suffix(b"\r\n").ok_or(ErrorKind::UnexpectedEof)?;
        let is_resp3 = self.protocol == Protocol::Resp3;
        let is_allowed = is_resp3 || matches!(line, [b'+' | b'-' | b':' | b'$' | b'*', ..]);
        match Header::parse(line).filter(|_| is_allowed) {
            None => {
                let quoted = line[..line.len().min(QUOTED_BYTES_MAX)].escape_ascii();
                return Err(invalid(format!("not RESP{}: {quoted}", if is_resp3 { 3 } else { 2 })));
            }
            Some(Header::Bulk(len)) if len > self.bulk_bytes_max => {
                let most = self.bulk_bytes_max;
                return Err(invalid(format!("a bulk of {len} bytes exceeds the limit of {most}")));
            }
            Some(Header::Bulk(len)) => self.bulk_bytes_left = len.saturating_add(2),
            Some(Header::Token(token)) if token.elements() == 0 => return Ok(true),
            Some(Header::Token(_)) if self.elements_left.len() == DEPTH_MAX => {
                return Err(invalid(format!("a reply is nested more than {DEPTH_MAX} levels deep")));
            }
            Some(Header::Token(token)) => self.elements_left.push(token.elements()),
        }
        Ok(false)
    }

    /// Closes the aggregates that end with the current value. Returns whether the reply ends.
    fn end_value(&mut self) -> bool {
        while let Some(left) = self.elements_left.last_mut() {
            *left -= 1;
            if *left > 0 {
                return false;
            }
            self.elements_left.pop();
        }
        true
    }
}

#[cold]
fn invalid(message: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}
