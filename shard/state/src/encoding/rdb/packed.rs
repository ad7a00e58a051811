//! The compact sequences that Redis stores inside one string.
//!
//! | format | header | entry | end |
//! |---|---|---|---|
//! | listpack | `u32` bytes, `u16` entries | encoding, data, its own size | 255 |
//! | ziplist | `u32` bytes, `u32` offset of the last entry, `u16` entries | size of the previous entry, encoding, data | 255 |
//! | intset | `u32` width, `u32` entries | an integer, in ascending order | |
//!
//! An entry count of 65,535 means that the count is unknown.

use std::borrow::Cow;

use super::{Error, as_integer, integer_text, require, take, take_length, take_signed, take_slice};

const END: u8 = 0xff;
const LISTPACK_HEADER_BYTES: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Packing {
    Listpack,
    Ziplist,
    Intset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Value<'a> {
    Integer(i64),
    Bytes(&'a [u8]),
}

impl<'a> Value<'a> {
    /// The most compact form of a string.
    pub fn of(bytes: &'a [u8]) -> Self {
        as_integer(bytes).map_or(Self::Bytes(bytes), Self::Integer)
    }

    pub fn text(self) -> Cow<'a, [u8]> {
        match self {
            Self::Integer(number) => integer_text(number),
            Self::Bytes(bytes) => bytes.into(),
        }
    }
}

/// Reads a sequence from front to back, and checks it on the way.
pub(super) struct Packed<'a> {
    /// The entries that are left.
    rest: &'a [u8],
    state: State,
    declared: Option<u64>,
    seen: u64,
}

enum State {
    Listpack,
    Ziplist { previous_bytes: usize, last_bytes: usize },
    Intset { width: u8, previous: Option<i64> },
}

impl<'a> Packed<'a> {
    pub fn open(packing: Packing, bytes: &'a [u8]) -> Result<Self, Error> {
        let mut rest = bytes;
        let first = u32::from_le_bytes(take(&mut rest)?) as usize;
        if packing == Packing::Intset {
            require(matches!(first, 2 | 4 | 8))?;
            let declared = Some(u32::from_le_bytes(take(&mut rest)?).into());
            return Ok(Self {
                rest,
                state: State::Intset { width: first as u8, previous: None },
                declared,
                seen: 0,
            });
        }
        require(first == bytes.len() && rest.split_off_last() == Some(&END))?;
        let state = if packing == Packing::Ziplist {
            let last_offset = u32::from_le_bytes(take(&mut rest)?) as usize;
            let last_bytes = (bytes.len() - 1).checked_sub(last_offset).ok_or(Error::Malformed)?;
            State::Ziplist { previous_bytes: 0, last_bytes }
        } else {
            State::Listpack
        };
        let count = u16::from_le_bytes(take(&mut rest)?);
        Ok(Self { rest, state, declared: (count != u16::MAX).then_some(count.into()), seen: 0 })
    }

    /// Whether all entries were read. Fails if the header disagrees with them.
    pub fn is_done(&self) -> Result<bool, Error> {
        if self.rest.is_empty() {
            require(self.declared.is_none_or(|declared| declared == self.seen))?;
            if let State::Ziplist { previous_bytes, last_bytes } = self.state {
                require(previous_bytes == last_bytes)?;
            }
        }
        Ok(self.rest.is_empty())
    }

    /// Takes an entry. Fails if there is none.
    pub fn value(&mut self) -> Result<Value<'a>, Error> {
        let (before, rest) = (self.rest.len(), &mut self.rest);
        self.seen += 1;
        match &mut self.state {
            State::Listpack => {
                let value = take_listpack_value(rest)?;
                let size = before - rest.len();
                // Writers disagree about the width at its boundaries. The wider form begins with 0.
                let width = size.ilog2() / 7 + 1 + u32::from(rest.first() == Some(&0));
                require(take_slice(rest, width.into())?.iter().copied().eq(back_length(size, width)))?;
                Ok(value)
            }
            State::Ziplist { previous_bytes, .. } => {
                let stated = match take(rest)? {
                    [END] => return Err(Error::Malformed),
                    [0xfe] => u32::from_le_bytes(take(rest)?) as usize,
                    [short] => short.into(),
                };
                let value = take_ziplist_value(rest)?;
                require(stated == std::mem::replace(previous_bytes, before - rest.len())).map(|()| value)
            }
            State::Intset { width, previous } => {
                let number = take_signed(rest, *width)?;
                require(previous.replace(number) < Some(number)).map(|()| Value::Integer(number))
            }
        }
    }

    pub fn integer(&mut self) -> Result<i64, Error> {
        match self.value()? {
            Value::Integer(number) => Ok(number),
            Value::Bytes(bytes) => as_integer(bytes).ok_or(Error::Malformed),
        }
    }

    /// Takes an integer that is not negative.
    pub fn count(&mut self) -> Result<u64, Error> {
        u64::try_from(self.integer()?).map_err(|_| Error::Malformed)
    }
}

fn take_listpack_value<'a>(input: &mut &'a [u8]) -> Result<Value<'a>, Error> {
    let len = match take(input)? {
        [small @ 0..0x80] => return Ok(Value::Integer(small.into())),
        [first @ 0x80..0xc0] => (first & 0x3f).into(),
        [first @ 0xc0..0xe0] => {
            let bits = i16::from_be_bytes([first, take::<1>(input)?[0]]);
            return Ok(Value::Integer((bits << 3 >> 3).into()));
        }
        [first @ 0xe0..0xf0] => u16::from_be_bytes([first & 0x0f, take::<1>(input)?[0]]).into(),
        [0xf0] => u32::from_le_bytes(take(input)?).into(),
        [first @ 0xf1..=0xf4] => {
            return take_signed(input, [2, 3, 4, 8][usize::from(first - 0xf1)]).map(Value::Integer);
        }
        _ => return Err(Error::Malformed),
    };
    take_slice(input, len).map(Value::Bytes)
}

fn take_ziplist_value<'a>(input: &mut &'a [u8]) -> Result<Value<'a>, Error> {
    if matches!(input.first(), Some(0..=0x80)) {
        let len = take_length(input)?;
        return take_slice(input, len).map(Value::Bytes);
    }
    let size = match take(input)? {
        [small @ 0xf1..=0xfd] => return Ok(Value::Integer((small - 0xf1).into())),
        [0xfe] => 1,
        [0xc0] => 2,
        [0xf0] => 3,
        [0xd0] => 4,
        [0xe0] => 8,
        _ => return Err(Error::Malformed),
    };
    take_signed(input, size).map(Value::Integer)
}

/// The size of a listpack entry in groups of 7 bits, highest first. All but the first have bit 7 set.
fn back_length(size: usize, width: u32) -> impl Iterator<Item = u8> {
    (0..width).rev().map(move |group| (size >> (7 * group)) as u8 & 0x7f | u8::from(group + 1 < width) << 7)
}

/// The entries of a listpack that is being written.
#[derive(Default)]
pub(super) struct Listpack {
    pub bytes: Vec<u8>,
    count: usize,
}

impl Listpack {
    pub fn push(&mut self, value: Value<'_>) {
        let (start, out) = (self.bytes.len(), &mut self.bytes);
        match value {
            Value::Integer(number @ 0..0x80) => out.push(number as u8),
            Value::Integer(number @ -0x1000..0x1000) => {
                out.extend((number as u16 & 0x1fff | 0xc000).to_be_bytes())
            }
            Value::Integer(number) => {
                let fits = |&(_, size): &(u8, usize)| matches!(number >> (8 * size - 1), 0 | -1);
                let (first, size) =
                    [(0xf1, 2), (0xf2, 3), (0xf3, 4)].into_iter().find(fits).unwrap_or((0xf4, 8));
                out.push(first);
                out.extend_from_slice(&number.to_le_bytes()[..size]);
            }
            Value::Bytes(bytes) => {
                match bytes.len() {
                    len @ 0..0x40 => out.push(0x80 | len as u8),
                    len @ 0x40..0x1000 => out.extend((0xe000 | len as u16).to_be_bytes()),
                    len => out.extend([0xf0].into_iter().chain((len as u32).to_le_bytes())),
                }
                out.extend_from_slice(bytes);
            }
        }
        // Except for 127, Redis 7.0 uses the wider form for the greatest size that a width can hold.
        let size = out.len() - start;
        out.extend(back_length(size, (size + usize::from(size > 127)).ilog2() / 7 + 1));
        self.count += 1;
    }

    /// The complete listpack of these entries followed by those of `tail`.
    pub fn join(&self, tail: &Self) -> Vec<u8> {
        let size = LISTPACK_HEADER_BYTES + self.bytes.len() + tail.bytes.len() + 1;
        let size = u32::try_from(size).expect("limits bound every entry").to_le_bytes();
        let count = u16::try_from(self.count + tail.count).unwrap_or(u16::MAX).to_le_bytes();
        [&size[..], &count, &self.bytes, &tail.bytes, &[END]].concat()
    }
}
