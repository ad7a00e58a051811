//! Keys as clients name them, and as rows carry them.
//!
//! | bytes | field |
//! |---|---|
//! | 1 | keyspace kind (1 = Redis keys) |
//! | 1 | keyspace id: the number of the database |
//! | 2, big endian | slot |
//! | 6, big endian | the upper 48 bits of XXH3-64 of the key |
//! | n | the key; each byte 0 becomes 0, 255 |
//! | 2 | terminator: 0, 1 |
//! | 1 | row kind |
//!
//! All rows of one key stand together; no encoded key is the prefix of another. Slot and hash tell nearly all keys apart
//! in one integer comparison, and together they are the position of a scan.
//!
//! The element rows of large collections have a keyspace of their own, so that scans over keys never
//! meet them. Its kind is that of the key plus 128. In their row keys, the generation (8 bytes, big
//! endian) and the element's name take the place of the row kind.

use std::ops::Deref;

use pinion_lsm::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use crate::Slot;
use crate::limits::KEY_BYTES_MAX;

/// The keyspace of the Redis keys of database 0: kind 1, id 0.
pub const REDIS_KEYSPACE: Keyspace = Keyspace { kind: 1, id: 0 };
/// The scope of a FLUSHALL: kind 2. It holds no rows, and no other command may run in it.
pub const ALL_DATABASES: Keyspace = Keyspace { kind: 2, id: 0 };
/// The keyspace of a group's own rows (catalog, clock): kind 0.
pub const SYSTEM_KEYSPACE: Keyspace = Keyspace { kind: 0, id: 0 };
/// The keyspace of a batch that holds one record of a transaction. It has no rows.
pub const RECORD_KEYSPACE: Keyspace = Keyspace { kind: 0x7f, id: 0 };

/// The database of the server's own keys, such as stored scripts. Clients cannot select it. Its rows have
/// kind 3, so FLUSHALL, key counts, expiry, garbage collection and tracking do not see them.
pub const SYSTEM_DATABASE: u8 = u8::MAX;

/// Bytes before the escaped key.
pub const PREFIX_BYTES: usize = 10;
/// Bytes after the escaped key.
pub const SUFFIX_BYTES: usize = 3;

/// A key space, such as one database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keyspace {
    /// How its keys are ordered and routed.
    pub kind: u8,
    /// Which one of its kind.
    pub id: u8,
}

/// Set in the kind of a keyspace that holds element rows.
const ELEMENTS: u8 = 0x80;

impl Keyspace {
    /// The keyspace of a Redis database.
    #[must_use]
    pub const fn of_database(database: u8) -> Self {
        Self { kind: if database == SYSTEM_DATABASE { 3 } else { REDIS_KEYSPACE.kind }, id: database }
    }

    /// The database that a flush in this keyspace deletes. `None` stands for all of them.
    pub(crate) fn flush_scope(self) -> Option<u8> {
        (self != ALL_DATABASES).then_some(self.id)
    }

    /// The common prefixes of the metadata rows and of the element rows in the scope of a flush.
    pub(crate) fn flushed_prefixes(scope: Option<u8>) -> [Vec<u8>; 2] {
        [REDIS_KEYSPACE, REDIS_KEYSPACE.elements()].map(|rows| [rows.kind].into_iter().chain(scope).collect())
    }

    /// The keyspace that holds the element rows of this one's collections.
    pub const fn elements(self) -> Self {
        Self { kind: self.kind | ELEMENTS, id: self.id }
    }

    /// The first bytes of all its row keys.
    pub const fn prefix(self) -> [u8; 2] {
        [self.kind, self.id]
    }
}

/// Whether an encoded key belongs to an element row.
#[inline]
pub(crate) fn is_element(encoded: &[u8]) -> bool {
    encoded.first().is_some_and(|kind| kind & ELEMENTS != 0)
}

/// The common prefix of the element rows of one generation of a key.
pub fn element_prefix(keyspace: Keyspace, key: &Key<'_>, generation: Timestamp) -> Vec<u8> {
    key.row(keyspace, RowKind::Metadata).element(generation, b"").to_vec()
}

/// The smallest byte string that is greater than all that begin with `prefix`.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let last = prefix.iter().rposition(|&byte| byte < u8::MAX).expect("no keyspace has the kind 255");
    [&prefix[..last], &[prefix[last] + 1]].concat()
}

/// Decodes the key of an element row. Appends the client's key to `raw`, and returns the
/// generation and the element's name. Returns `None` for any other row.
#[must_use]
pub fn decode_element<'e>(encoded: &'e [u8], raw: &mut Vec<u8>) -> Option<(Timestamp, &'e [u8])> {
    let escaped = encoded.get(PREFIX_BYTES..).filter(|_| is_element(encoded))?;
    let (generation, name) = unescape(escaped, raw)?.split_first_chunk()?;
    Some((Timestamp(u64::from_be_bytes(*generation)), name))
}

/// Appends the escaped key at the front of `bytes` to `raw`, and returns what follows its terminator.
fn unescape<'e>(mut bytes: &'e [u8], raw: &mut Vec<u8>) -> Option<&'e [u8]> {
    loop {
        let zero = bytes.iter().position(|&byte| byte == 0)?;
        raw.extend_from_slice(bytes.split_off(..zero)?);
        match bytes.split_off(..2)? {
            [0, 1] => return Some(bytes),
            [0, 255] => raw.push(0),
            _ => return None,
        }
    }
}

/// What a row of a key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum RowKind {
    /// Type, expiry, generation, and the value of a string.
    Metadata = 1,
}

/// A key of a command, with its slot and hash: both are computed once, when the key enters a core.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    bytes: &'a [u8],
    hash: u64,
    slot: Slot,
}

/// What [`Key::new`] computes. It lets an owner of the key's bytes rebuild the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyHashes(u64, Slot);

impl<'a> Key<'a> {
    /// A key as a client named it.
    #[must_use]
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, hash: xxh3_64(bytes), slot: Slot::of(bytes) }
    }

    #[inline]
    pub(crate) const fn hashes(&self) -> KeyHashes {
        KeyHashes(self.hash, self.slot)
    }

    #[inline]
    pub(crate) fn with_hashes(bytes: &'a [u8], KeyHashes(hash, slot): KeyHashes) -> Self {
        debug_assert_eq!(Self::new(bytes).hashes(), KeyHashes(hash, slot));
        Self { bytes, hash, slot }
    }

    /// The key as a client named it.
    #[must_use]
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// XXH3-64 of the key. The same for ever: rows are ordered by its upper 48 bits.
    #[must_use]
    pub const fn hash(&self) -> u64 {
        self.hash
    }

    /// The slot of the key.
    #[must_use]
    pub const fn slot(&self) -> Slot {
        self.slot
    }

    /// Where a scan meets this key.
    #[must_use]
    pub const fn position(&self) -> ScanPosition {
        ScanPosition((self.slot.0 as u64) << 48 | self.hash >> 16)
    }

    /// The key of this key's row of `kind`.
    #[must_use]
    #[inline(always)]
    pub fn row(&self, keyspace: Keyspace, kind: RowKind) -> RowKey {
        let mut row = RowKey::EMPTY;
        row.encode(keyspace, self, kind);
        row
    }
}

impl PartialEq for Key<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash && self.bytes == other.bytes
    }
}

impl Eq for Key<'_> {}

/// A place in the order in which SCAN visits keys: `slot << 48 | hash48`. It survives every write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ScanPosition(pub u64);

impl ScanPosition {
    /// A client's cursor omits this many low bits, so that it fits the 53 bits of a JavaScript number.
    const CURSOR_SHIFT: u32 = 9;

    /// The position that a client's SCAN cursor stands for. A cursor of 54 bits or more was issued
    /// by a version that did not shorten it.
    #[must_use]
    pub const fn of_cursor(cursor: u64) -> Self {
        Self(if cursor >> 53 == 0 { cursor << Self::CURSOR_SHIFT } else { cursor })
    }

    /// The SCAN cursor for this position, rounded down. Keys with one cursor share a page.
    #[must_use]
    pub const fn cursor(self) -> u64 {
        self.0 >> Self::CURSOR_SHIFT
    }

    /// The slot at this place.
    #[must_use]
    pub const fn slot(self) -> Slot {
        Slot((self.0 >> 48) as u16)
    }

    /// The first row key at or after this place.
    #[must_use]
    pub fn first_row(self, keyspace: Keyspace) -> [u8; PREFIX_BYTES] {
        prefix(keyspace, self)
    }

    /// The place right after this one; `None` after the last.
    #[must_use]
    pub const fn next(self) -> Option<Self> {
        match self.0.checked_add(1) {
            Some(next) => Some(Self(next)),
            None => None,
        }
    }
}

fn prefix(keyspace: Keyspace, position: ScanPosition) -> [u8; PREFIX_BYTES] {
    let mut bytes = [keyspace.kind, keyspace.id, 0, 0, 0, 0, 0, 0, 0, 0];
    bytes[2..].copy_from_slice(&position.0.to_be_bytes());
    bytes
}

const INLINE_BYTES: usize = 64;

/// An encoded key. Short ones need no allocation.
#[derive(Clone, Debug)]
pub struct RowKey(Repr);

#[derive(Clone, Debug)]
enum Repr {
    Inline { len: u8, bytes: [u8; INLINE_BYTES] },
    Heap(Vec<u8>),
}

impl RowKey {
    pub(crate) const EMPTY: Self = Self(Repr::Inline { len: 0, bytes: [0; INLINE_BYTES] });

    /// Encodes a key in place. Moving a row key right after its bytes were written would stall the CPU.
    #[inline(always)]
    pub(crate) fn encode(&mut self, keyspace: Keyspace, key: &Key<'_>, kind: RowKind) {
        let (prefix, raw) = (prefix(keyspace, key.position()), key.bytes());
        let end = PREFIX_BYTES + raw.len() + SUFFIX_BYTES;
        match &mut self.0 {
            Repr::Inline { len, bytes } if end <= INLINE_BYTES && !crate::slot::holds(raw, 0) => {
                bytes[..PREFIX_BYTES].copy_from_slice(&prefix);
                bytes[PREFIX_BYTES..][..raw.len()].copy_from_slice(raw);
                bytes[end - SUFFIX_BYTES..end].copy_from_slice(&[0, 1, kind as u8]);
                *len = end as u8;
            }
            _ => *self = Self::escape(&prefix, raw, kind),
        }
    }

    #[inline(never)]
    fn escape(prefix: &[u8], raw: &[u8], kind: RowKind) -> Self {
        let mut bytes = Vec::with_capacity(2 * (prefix.len() + raw.len() + SUFFIX_BYTES));
        bytes.extend_from_slice(prefix);
        for &byte in raw {
            bytes.push(byte);
            if byte == 0 {
                bytes.push(255);
            }
        }
        bytes.extend_from_slice(&[0, 1, kind as u8]);
        Self(Repr::Heap(bytes))
    }

    /// The key that consists of these two parts.
    #[inline]
    pub(crate) fn join(front: &[u8], back: &[u8]) -> Self {
        let len = front.len() + back.len();
        if len > INLINE_BYTES {
            return Self(Repr::Heap([front, back].concat()));
        }
        let mut bytes = [0; INLINE_BYTES];
        bytes[..front.len()].copy_from_slice(front);
        bytes[front.len()..len].copy_from_slice(back);
        Self(Repr::Inline { len: len as u8, bytes })
    }

    /// The key of an element row of the collection whose metadata row this is.
    #[inline]
    pub(crate) fn element(&self, generation: Timestamp, name: &[u8]) -> Self {
        let (front, generation) = (&self[..self.len() - 1], generation.0.to_be_bytes());
        let len = front.len() + generation.len() + name.len();
        if let Repr::Inline { mut bytes, .. } = self.0
            && len <= INLINE_BYTES
        {
            bytes[0] |= ELEMENTS;
            bytes[front.len()..][..generation.len()].copy_from_slice(&generation);
            bytes[len - name.len()..len].copy_from_slice(name);
            return Self(Repr::Inline { len: len as u8, bytes });
        }
        let mut bytes = [front, &generation, name].concat();
        bytes[0] |= ELEMENTS;
        Self(Repr::Heap(bytes))
    }

    /// The encoded bytes.
    #[must_use]
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Repr::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Repr::Heap(bytes) => bytes,
        }
    }
}

impl AsRef<[u8]> for RowKey {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Deref for RowKey {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.as_bytes()
    }
}

/// An encoded key taken apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowParts {
    /// Its keyspace.
    pub keyspace: Keyspace,
    /// Its place in a scan.
    pub position: ScanPosition,
    /// Its row kind.
    pub kind: u8,
}

/// Takes an encoded key apart; appends the key as clients name it to `raw`. `None` when the bytes are no encoded key.
#[must_use]
pub fn decode_row(encoded: &[u8], raw: &mut Vec<u8>) -> Option<RowParts> {
    let (prefix, rest) = encoded.split_at_checked(PREFIX_BYTES)?;
    let &[kind] = unescape(rest, raw)? else { return None };
    let position = u64::from_be_bytes(prefix[2..].try_into().expect("ten bytes less two"));
    let keyspace = Keyspace { kind: prefix[0], id: prefix[1] };
    Some(RowParts { keyspace, position: ScanPosition(position), kind })
}

/// Where the keys live that begin with `front`, some bytes of an encoded row or all of them: the first such place.
#[must_use]
pub fn position_of(front: &[u8]) -> Option<ScanPosition> {
    let known = front.get(2..).filter(|known| !known.is_empty())?;
    let mut position = [0; PREFIX_BYTES - 2];
    position.iter_mut().zip(known).for_each(|(byte, known)| *byte = *known);
    Some(ScanPosition(u64::from_be_bytes(position)))
}

const _: () = assert!(INLINE_BYTES <= u8::MAX as usize && 2 * KEY_BYTES_MAX < u32::MAX as usize);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_known_by_the_front_of_a_row() {
        let row = Key::new(b"foo").row(REDIS_KEYSPACE, RowKind::Metadata);
        let slot = |len: usize| position_of(&row[..len]).map(|position| position.slot());
        assert_eq!((slot(row.len()), slot(4)), (Some(Slot::of(b"foo")), Some(Slot::of(b"foo"))));
        assert_eq!((slot(3), slot(2), slot(0)), (Some(Slot(0x2f00)), None, None));
    }

    #[test]
    fn golden_bytes() {
        let row = Key::new(b"foo").row(REDIS_KEYSPACE, RowKind::Metadata);
        assert_eq!(Slot::of(b"foo"), Slot(0x2f96));
        let hash = xxh3_64(b"foo");
        assert_eq!(hash, 0xab6e_5f64_077e_7d8a);
        let expected =
            [&[1, 0, 0x2f, 0x96, 0xab, 0x6e, 0x5f, 0x64, 0x07, 0x7e][..], b"foo", &[0, 1, 1]].concat();
        assert_eq!(row.as_bytes(), expected);
        let row = Key::new(b"a\0b").row(REDIS_KEYSPACE, RowKind::Metadata);
        assert_eq!(row.as_bytes()[PREFIX_BYTES..], [b'a', 0, 255, b'b', 0, 1, 1]);
    }

    #[test]
    fn every_key_comes_back_and_none_is_a_prefix_of_another() {
        let mut rng = fastrand::Rng::with_seed(11);
        let mut rows = Vec::new();
        for len in 0..200 {
            let key: Vec<u8> = (0..len).map(|_| rng.u8(..3)).collect();
            let row = Key::new(&key).row(REDIS_KEYSPACE, RowKind::Metadata);
            let mut raw = Vec::new();
            let parts = decode_row(&row, &mut raw).expect("it was just encoded");
            assert_eq!(raw, key);
            assert_eq!(parts.position, Key::new(&key).position());
            assert!(row.as_bytes() >= &parts.position.first_row(REDIS_KEYSPACE)[..]);
            rows.push(row.as_bytes()[PREFIX_BYTES..].to_vec());
        }
        rows.sort();
        for pair in rows.windows(2) {
            assert!(!pair[1].starts_with(&pair[0]) || pair[0] == pair[1]);
        }
    }

    #[test]
    fn an_element_row_names_its_key_and_generation() {
        let key = Key::new(b"a\0b");
        let prefix = element_prefix(REDIS_KEYSPACE, &key, Timestamp(0x01ff));
        assert_eq!(prefix[..2], [0x81, 0]);
        assert_eq!(prefix[PREFIX_BYTES..], [b'a', 0, 255, b'b', 0, 1, 0, 0, 0, 0, 0, 0, 1, 255]);
        assert_eq!(prefix_end(&prefix), [&prefix[..prefix.len() - 2], &[2]].concat());
        let (row, mut raw) = ([&prefix[..], b"\0\x01name"].concat(), Vec::new());
        assert_eq!(decode_element(&row, &mut raw), Some((Timestamp(0x01ff), &b"\0\x01name"[..])));
        assert_eq!(raw, key.bytes());
        assert_eq!(decode_element(&key.row(REDIS_KEYSPACE, RowKind::Metadata), &mut raw), None);
    }

    #[test]
    fn what_is_no_encoded_key_is_refused() {
        let row = Key::new(b"key").row(REDIS_KEYSPACE, RowKind::Metadata);
        for len in 0..row.len() {
            assert_eq!(decode_row(&row[..len], &mut Vec::new()), None, "{len}");
        }
        let mut bad = row.to_vec();
        bad[PREFIX_BYTES] = 0;
        assert_eq!(decode_row(&bad, &mut Vec::new()), None);
    }
}
