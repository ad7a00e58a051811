//! The encoding of stored values: a version byte, then the fields in order.

use std::collections::BTreeMap;

use crate::store::Error;

const VERSION: u8 = 1;

pub trait Field: Sized {
    fn write(&self, out: &mut Vec<u8>);
    fn read(rest: &mut &[u8]) -> Option<Self>;
}

pub fn encode(value: &impl Field) -> Vec<u8> {
    // Most records fit, and then need one allocation.
    let mut out = Vec::with_capacity(64);
    out.push(VERSION);
    value.write(&mut out);
    out
}

pub fn decode<T: Field>(bytes: &[u8]) -> Result<T, Error> {
    let read = |mut rest| T::read(&mut rest).filter(|_| rest.is_empty());
    bytes.strip_prefix(&[VERSION]).and_then(read).ok_or_else(unreadable)
}

pub fn unreadable() -> Error {
    Error::Unavailable("a stored record is damaged, or a newer version has written it".to_owned())
}

/// Defines a struct whose fields are stored in the order of their declaration.
macro_rules! stored {
    ($(#[$meta:meta])* pub struct $name:ident { $($(#[$doc:meta])* pub $field:ident: $type:ty),* $(,)? }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct $name { $($(#[$doc])* pub $field: $type),* }

        impl $crate::codec::Field for $name {
            fn write(&self, out: &mut Vec<u8>) {
                $($crate::codec::Field::write(&self.$field, out);)*
            }

            fn read(rest: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: $crate::codec::Field::read(rest)?),* })
            }
        }
    };
}
pub(crate) use stored;

/// LEB128.
impl Field for u64 {
    fn write(&self, out: &mut Vec<u8>) {
        let mut rest = *self;
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }

    fn read(rest: &mut &[u8]) -> Option<Self> {
        let last = rest.iter().take(10).position(|&byte| byte < 0x80)?;
        Some(rest.split_off(..=last)?.iter().rfold(0, |value, &byte| value << 7 | u64::from(byte & 0x7f)))
    }
}

impl Field for bool {
    fn write(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }

    fn read(rest: &mut &[u8]) -> Option<Self> {
        rest.split_off_first().filter(|byte| **byte < 2).map(|byte| *byte == 1)
    }
}

impl Field for u128 {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend(self.to_be_bytes());
    }

    fn read(rest: &mut &[u8]) -> Option<Self> {
        rest.split_off(..16)?.try_into().ok().map(Self::from_be_bytes)
    }
}

fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    (bytes.len() as u64).write(out);
    out.extend_from_slice(bytes);
}

impl Field for Vec<u8> {
    fn write(&self, out: &mut Vec<u8>) {
        write_bytes(self, out);
    }

    fn read(rest: &mut &[u8]) -> Option<Self> {
        let len = usize::try_from(u64::read(rest)?).ok()?;
        rest.split_off(..len).map(<[u8]>::to_vec)
    }
}

impl Field for String {
    fn write(&self, out: &mut Vec<u8>) {
        write_bytes(self.as_bytes(), out);
    }

    fn read(rest: &mut &[u8]) -> Option<Self> {
        Self::from_utf8(Field::read(rest)?).ok()
    }
}

impl<T: Field> Field for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u64).write(out);
        self.iter().for_each(|item| item.write(out));
    }

    fn read(rest: &mut &[u8]) -> Option<Self> {
        (0..u64::read(rest)?).map(|_| T::read(rest)).collect()
    }
}

impl<T: Field> Field for BTreeMap<String, T> {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u64).write(out);
        for (name, value) in self {
            name.write(out);
            value.write(out);
        }
    }

    fn read(rest: &mut &[u8]) -> Option<Self> {
        (0..u64::read(rest)?).map(|_| Some((String::read(rest)?, T::read(rest)?))).collect()
    }
}
