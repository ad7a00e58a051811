//! A reply as a tree of owned values, for tools and tests.

use std::{fmt, io};

use super::{Framer, Protocol, Token};

/// A reply of the server (RESP2).
#[derive(Clone, PartialEq, Eq)]
pub enum Value {
    /// A status, such as `OK`.
    Simple(String),
    /// An error, with its code first.
    Error(String),
    /// A number.
    Int(i64),
    /// A string, or nothing.
    Bulk(Option<Vec<u8>>),
    /// A list.
    Array(Vec<Value>),
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Simple(text) => write!(f, "+{text}"),
            Self::Error(text) => write!(f, "-{text}"),
            Self::Int(number) => write!(f, ":{number}"),
            Self::Bulk(None) => f.write_str("nil"),
            Self::Bulk(Some(bytes)) if bytes.len() > 80 => {
                write!(f, "\"{}\"… ({} bytes)", bytes[..80].escape_ascii(), bytes.len())
            }
            Self::Bulk(Some(bytes)) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Self::Array(values) => f.debug_list().entries(values).finish(),
        }
    }
}

impl Value {
    /// A status, or a string in UTF-8.
    #[must_use]
    pub fn text(&self) -> Option<String> {
        match self {
            Self::Simple(text) => Some(text.clone()),
            Self::Bulk(Some(bytes)) => String::from_utf8(bytes.clone()).ok(),
            _ => None,
        }
    }

    /// A number that counts something.
    #[must_use]
    pub fn number(&self) -> Option<u64> {
        match self {
            Self::Int(number) => u64::try_from(*number).ok(),
            _ => None,
        }
    }

    /// The first whole reply in `bytes` and its length; `None` when it is cut.
    ///
    /// # Errors
    /// When it is not RESP2.
    pub fn parse(bytes: &[u8]) -> io::Result<Option<(Self, usize)>> {
        let Some(len) = Framer::new(Protocol::Resp2).advance(bytes)? else { return Ok(None) };
        Ok(Some((Self::from_resp2(&bytes[..len]), len)))
    }

    /// Converts a reply that a [`Framer`] has accepted. A null array becomes an empty one.
    pub fn from_resp2(mut reply: &[u8]) -> Self {
        Self::take(&mut reply, &Self::Array(Vec::new()))
    }

    /// Removes the first value from a reply that a [`Framer`] has accepted, which bounds the
    /// recursion. RESP3 types get their RESP2 forms, and a null array becomes `null_array`.
    pub fn take(reply: &mut &[u8], null_array: &Self) -> Self {
        match Token::take(reply).expect("the reply is complete") {
            Token::Simple(text) => Self::Simple(String::from_utf8_lossy(text).into_owned()),
            Token::Error(text) => Self::Error(String::from_utf8_lossy(text).into_owned()),
            Token::Integer(number) => Self::Int(number),
            Token::Boolean(value) => Self::Int(value.into()),
            Token::Bulk(bytes) | Token::Verbatim(bytes) | Token::Double(bytes) | Token::BigNumber(bytes) => {
                Self::Bulk(Some(bytes.to_vec()))
            }
            Token::Null | Token::NullBulk => Self::Bulk(None),
            Token::NullArray => null_array.clone(),
            aggregate => {
                Self::Array((0..aggregate.elements()).map(|_| Self::take(reply, null_array)).collect())
            }
        }
    }
}
