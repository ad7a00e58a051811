//! The stored format of versions.
//!
//! A record's name is the key's *prefix*, then the inverted timestamp. The prefix is the key with each `00`
//! written as `00 FF`, then `00 01`. Prefixes sort like keys, and none begins with another.

use crate::codec::unreadable;
use crate::store::{Error, Record, timestamp_of};

const TOMBSTONE: u8 = 0;
const VALUE: u8 = 1;

/// A put or a delete of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The key.
    pub key: Vec<u8>,
    /// The commit timestamp.
    pub timestamp: u64,
    /// `None` for a delete.
    pub value: Option<Vec<u8>>,
}

impl Version {
    pub(super) fn decode((name, mut value): Record) -> Result<Self, Error> {
        let value = match value.pop() {
            Some(VALUE) => Some(value),
            Some(TOMBSTONE) if value.is_empty() => None,
            _ => return Err(unreadable()),
        };
        Ok(Self { key: first_key_from(prefix_of(&name)), timestamp: timestamp_of(&name), value })
    }
}

/// A value as it is stored. The tag comes last, so that it is removed without a copy.
pub fn tagged(value: Option<&[u8]>) -> Vec<u8> {
    value.map_or_else(|| vec![TOMBSTONE], |value| [value, &[VALUE]].concat())
}

pub fn is_tombstone(stored: &[u8]) -> bool {
    stored == [TOMBSTONE]
}

pub fn prefix(key: &[u8]) -> Vec<u8> {
    let mut name = Vec::with_capacity(key.len() + 2);
    for &byte in key {
        name.push(byte);
        if byte == 0 {
            name.push(0xff);
        }
    }
    name.extend([0, 1]);
    name
}

/// The name of a record without its timestamp.
pub fn prefix_of(name: &[u8]) -> &[u8] {
    &name[..name.len().saturating_sub(8)]
}

/// A name after all versions with this prefix, and before those of the next key.
pub fn after(prefix: &[u8]) -> Vec<u8> {
    [&prefix[..prefix.len().saturating_sub(1)], &[2]].concat()
}

/// The smallest key whose prefix is not before a name. It undoes [`prefix`], and maps the boundaries of routes.
pub fn first_key_from(mut name: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(name.len());
    loop {
        let byte;
        (byte, name) = match name {
            [] | [0] | [0, 1] | [0, 0, ..] => return key,
            [0, 0xff, rest @ ..] => (0, rest),
            // The name is among the versions of the key, or after them.
            [0, ..] => (0, &[][..]),
            [byte, rest @ ..] => (*byte, rest),
        };
        key.push(byte);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::stamped;

    #[test]
    fn the_stored_format_is_pinned() {
        assert_eq!(stamped(&prefix(b"a\0"), 1), b"a\0\xff\0\x01\xff\xff\xff\xff\xff\xff\xff\xfe");
        assert_eq!([tagged(Some(b"v")), tagged(Some(b"")), tagged(None)], [&b"v\x01"[..], b"\x01", b"\0"]);
        assert!(Version::decode((Vec::new(), vec![2])).is_err());
    }

    #[test]
    fn names_and_boundaries_sort_like_keys() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let [key, other, noise] = [4, 4, 7]
                .map(|len| Vec::from_iter((0..rng.usize(..len)).map(|_| [0, 1, 2, 255][rng.usize(..4)])));
            let name = stamped(&prefix(&other), rng.u64(..));
            assert_eq!(first_key_from(prefix_of(&name)), other);
            assert_eq!((prefix(&key) < name, after(&prefix(&key)) < name), (key <= other, key < other));
            for boundary in [&name[..rng.usize(..=name.len())], &noise] {
                assert_eq!(
                    *prefix(&key) >= *boundary,
                    key >= first_key_from(boundary),
                    "{key:?} {boundary:?}"
                );
            }
        }
    }
}
