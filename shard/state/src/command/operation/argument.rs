//! The types that an operation's arguments may have, and their encoding.
//!
//! | type | bytes, little endian |
//! |---|---|
//! | `bool` | 0 or 1 |
//! | `u8` | 1 |
//! | `u64`, `i64` | 8 |
//! | [`Keyspace`] | its kind, then its id |
//! | `&[u8]`, [`Key`], [`Command`], [`Read`] | `u32` length, then the bytes or the archive |
//! | `Option<T>` | a `bool`, then the value if there is one |
//! | `(A, B)` | one after the other |
//! | [`Sequence<T>`] | `u32` count, then the items |

use std::fmt::Debug;
use std::marker::PhantomData;

use crate::encoding::take_array;
use crate::{Command, Key, Keyspace, Malformed, Read};

/// One piece of an operation, for finding its keys and for display.
#[derive(Clone, Copy, Debug)]
pub enum Piece<'a> {
    /// The name of an operation. Its arguments follow.
    Name(&'static str),
    /// A key that the operation reads or writes.
    Key(Key<'a>),
    /// A pattern of SORT. The operation may read any key through it.
    Pattern(&'a [u8]),
    /// The operation may change every key.
    AllKeys,
    /// Any other byte string.
    Bytes(&'a [u8]),
    /// A number, or a flag as 0 or 1.
    Number(i128),
    /// A string or keyspace write. Its keys follow.
    Command(Command<'a>),
    /// A string or keyspace read. Its keys follow.
    Read(Read<'a>),
}

/// A value that can be an argument of an operation.
pub trait Argument<'a>: Copy + Debug {
    /// 0 if a value has no key, 1 if it is a key, and otherwise more.
    const KEYS_MAX: u8 = 2;

    /// The value, if it is a key.
    #[inline(always)]
    fn as_key(&self) -> Option<Key<'a>> {
        None
    }

    /// Appends the encoded value.
    fn put(&self, out: &mut Vec<u8>);

    /// Decodes a value from the front of `input`.
    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed>;

    /// Like `take`. `known` is the only key of the operation, if the caller has hashed it already.
    #[inline(always)]
    fn take_known(input: &mut &'a [u8], _known: Option<&Key<'a>>) -> Result<Self, Malformed> {
        Self::take(input)
    }

    /// Checks the value at the front of `input` and passes over it. It fails exactly when `take` does.
    fn skip(input: &mut &'a [u8]) -> Result<(), Malformed> {
        Self::take(input).map(drop)
    }

    /// The first byte string in an encoded value. If there is none, it passes over the value. A wrong answer affects only speed.
    #[inline(always)]
    fn first_bytes(input: &mut &'a [u8]) -> Option<&'a [u8]> {
        Self::skip(input).ok().and(None)
    }

    /// Passes the pieces of the value to `each`.
    fn visit(&self, each: &mut dyn FnMut(Piece<'a>));
}

/// Appends what `write` appends, after its length.
pub(super) fn put_framed(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    out.extend_from_slice(&[0; 4]);
    write(out);
    let len = u32::try_from(out.len() - at - 4).expect("limits bound every argument");
    out[at..at + 4].copy_from_slice(&len.to_le_bytes());
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl<'a> Argument<'a> for $type {
            const KEYS_MAX: u8 = 0;

            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
                take_array(input).map(Self::from_le_bytes)
            }

            fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
                each(Piece::Number((*self).into()));
            }
        }
    )*};
}

integers!(u8, u64, i64);

impl<'a> Argument<'a> for Keyspace {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.prefix());
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        take_array(input).map(|[kind, id]| Self { kind, id })
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        match self.flush_scope() {
            Some(0) => {}
            Some(database) => {
                [Piece::Name("Database"), Piece::Number(database.into())].into_iter().for_each(each)
            }
            None => each(Piece::Name("AllDatabases")),
        }
    }
}

impl<'a> Argument<'a> for bool {
    const KEYS_MAX: u8 = 0;

    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        match take_array(input)? {
            [0] => Ok(false),
            [1] => Ok(true),
            _ => Err(Malformed),
        }
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        each(Piece::Number((*self).into()));
    }
}

impl<'a> Argument<'a> for &'a [u8] {
    const KEYS_MAX: u8 = 0;

    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&u32::try_from(self.len()).expect("limits bound every argument").to_le_bytes());
        out.extend_from_slice(self);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let len = u32::from_le_bytes(take_array(input)?);
        input.split_off(..len as usize).ok_or(Malformed)
    }

    #[inline(always)]
    fn first_bytes(input: &mut &'a [u8]) -> Option<&'a [u8]> {
        Argument::take(input).ok()
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        each(Piece::Bytes(self));
    }
}

impl<'a> Argument<'a> for Key<'a> {
    const KEYS_MAX: u8 = 1;

    #[inline(always)]
    fn as_key(&self) -> Option<Self> {
        Some(*self)
    }

    #[inline(always)]
    fn take_known(input: &mut &'a [u8], known: Option<&Self>) -> Result<Self, Malformed> {
        let bytes = <&[u8]>::take(input)?;
        debug_assert!(known.is_none_or(|key| key.bytes() == bytes));
        Ok(known.copied().unwrap_or_else(|| Key::new(bytes)))
    }

    fn put(&self, out: &mut Vec<u8>) {
        self.bytes().put(out);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        <&[u8]>::take(input).map(Key::new)
    }

    fn skip(input: &mut &'a [u8]) -> Result<(), Malformed> {
        <&[u8]>::skip(input)
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        each(Piece::Key(*self));
    }
}

impl<'a> Argument<'a> for Command<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        put_framed(out, |out| self.archive(out));
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        Self::open(<&[u8]>::take(input)?)
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        each(Piece::Command(*self));
        self.for_each_key(|key| each(Piece::Key(key)));
    }
}

impl<'a> Argument<'a> for Read<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        put_framed(out, |out| self.archive(out));
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        Self::open_keyed(<&[u8]>::take(input)?)
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        each(Piece::Read(*self));
        self.for_each_key(|key| each(Piece::Key(key)));
    }
}

impl<'a, T: Argument<'a>> Argument<'a> for Option<T> {
    const KEYS_MAX: u8 = if T::KEYS_MAX == 0 { 0 } else { 2 };

    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        bool::take(input)?.then(|| T::take(input)).transpose()
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        self.iter().for_each(|value| value.visit(each));
    }
}

impl<'a, A: Argument<'a>, B: Argument<'a>> Argument<'a> for (A, B) {
    const KEYS_MAX: u8 = if A::KEYS_MAX + B::KEYS_MAX == 0 { 0 } else { 2 };

    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        Ok((A::take(input)?, B::take(input)?))
    }

    fn skip(input: &mut &'a [u8]) -> Result<(), Malformed> {
        A::skip(input).and_then(|()| B::skip(input))
    }

    #[inline(always)]
    fn first_bytes(input: &mut &'a [u8]) -> Option<&'a [u8]> {
        A::first_bytes(input).or_else(|| B::first_bytes(input))
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        self.0.visit(each);
        self.1.visit(each);
    }
}

/// Any number of arguments of one type. They stay encoded until they are iterated.
#[derive(Clone, Copy)]
pub struct Sequence<'a, T> {
    count: u32,
    /// Exactly `count` encoded items.
    items: &'a [u8],
    item: PhantomData<T>,
}

impl<'a, T: Argument<'a>> Sequence<'a, T> {
    /// Encodes `items` into `buffer`, replacing its content.
    pub fn pack(items: impl IntoIterator<Item = T>, buffer: &'a mut Vec<u8>) -> Self {
        buffer.clear();
        buffer.reserve(super::USUAL_BYTES);
        let count = items.into_iter().map(|item| item.put(buffer)).count();
        let count = u32::try_from(count).expect("limits bound every request");
        Self { count, items: buffer, item: PhantomData }
    }

    /// `items` must be exactly `count` encoded items.
    pub(crate) const fn of_encoded(count: u32, items: &'a [u8]) -> Self {
        Self { count, items, item: PhantomData }
    }

    pub(crate) const fn encoded(&self) -> &'a [u8] {
        self.items
    }

    /// The number of items.
    #[must_use]
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// The items in order.
    pub fn iter(&self) -> impl Iterator<Item = T> + use<'a, T> {
        let mut items = self.items;
        (0..self.count).map(move |_| T::take(&mut items).expect("the items were checked"))
    }
}

impl<'a, T: Argument<'a>> Debug for Sequence<'a, T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<'a, T: Argument<'a>> Argument<'a> for Sequence<'a, T> {
    const KEYS_MAX: u8 = if T::KEYS_MAX == 0 { 0 } else { 2 };

    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.count.to_le_bytes());
        out.extend_from_slice(self.items);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let count = u32::from_le_bytes(take_array(input)?);
        let start = *input;
        for _ in 0..count {
            T::skip(input)?;
        }
        Ok(Self { count, items: &start[..start.len() - input.len()], item: PhantomData })
    }

    #[inline(always)]
    fn first_bytes(input: &mut &'a [u8]) -> Option<&'a [u8]> {
        (0..u32::from_le_bytes(take_array(input).ok()?)).find_map(|_| T::first_bytes(input))
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        self.iter().for_each(|item| item.visit(each));
    }
}
