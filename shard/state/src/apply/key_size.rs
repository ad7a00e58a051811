//! The size of a key, as its metadata row shows it.

use pinion_lsm::{Cell, Get, Timestamp};

use super::Apply;
use super::store::MetadataKey;
use crate::operation::varint::take_item;
use crate::{Key, KeyType, Row};

/// Bounds on what a key holds after the writes that are applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeySize {
    /// It has at most so many bytes and elements.
    pub bytes: u64,
    pub elements: u64,
    /// A list or a sorted set has at least so many elements until its next write. It is 0 if the key may expire.
    pub lasting_elements: u64,
}

impl KeySize {
    fn of(row: &Row<'_>, is_flushed: bool) -> Self {
        let inline_bytes = row.value.len() as u64;
        // An inline element takes at least a byte.
        let inline = [if row.kind == KeyType::String { 0 } else { inline_bytes }, 0];
        let [elements, bytes] = row.totals().unwrap_or(inline);
        let lasts = matches!(row.kind, KeyType::List | KeyType::SortedSet) && row.expiry_ms.is_none();
        let lasting_elements = match row.generation {
            _ if is_flushed || !lasts => 0,
            Some(_) => elements,
            None => {
                let mut rest = row.value;
                std::iter::from_fn(|| take_item(&mut rest)).count() as u64
            }
        };
        Self { bytes: bytes + inline_bytes, elements, lasting_elements }
    }
}

impl Apply {
    /// The size of a key, if memory has its newest row.
    #[must_use]
    pub fn key_size(&self, database: u8, key: &Key<'_>) -> Option<KeySize> {
        let place = MetadataKey::new(self.keyspace_of(database), key);
        let floor = self.state().marks().floor(place.database(), key.slot(), Timestamp::MAX);
        let size = |at, cell: Cell<'_>| match cell {
            Cell::Inline(cell) => Row::decode(cell).ok().map(|row| KeySize::of(&row, at < floor)),
            Cell::Tombstone => Some(KeySize::default()),
        };
        match self.tree().get(&place.row, place.hash, Timestamp::MAX, size) {
            Get::Found(size) => size,
            Get::Absent => Some(KeySize::default()),
            Get::OnDisk(_) => None,
        }
    }
}
