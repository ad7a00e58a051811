//! Where the items and index entries of a table are stored.
//!
//! A table has a fixed number of *buckets*, each of which is one key of the store. A partition of the table
//! or of an index lives in the bucket that its partition key hashes to.
//!
//! | Invariant | Kept by |
//! |---|---|
//! | Each bucket's *header* holds the revision of the description. A deleted table has none. | `catalog` |
//! | A request that reads or writes items also reads or expects the header of their bucket. | its operation |
//! | An item and its index entries change in one transaction. | [`Table::stage`] |
//!
//! So no operation can act on an outdated description. Expecting the description itself would do the same,
//! but all writers of a table would then serialize on one key.

use ring::digest::{SHA256, digest};

use super::codec::{VERSION, decode_item, encode_item};
use super::error::{Error, Result, require};
use super::table::{Index, Schema, Space, Table};
use super::value::{Item, Value};
use crate::store::{Range, Record, RequestStep, Store, Transaction};

/// The buckets of a new table.
pub const BUCKETS: u32 = 128;
/// The name of a header. All other names begin with a space, so they sort before it.
pub const HEADER: &[u8] = b"\xff";

/// The place of a record in a table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordAddress {
    pub bucket: u32,
    pub name: Vec<u8>,
}

/// The space and the size of an index entry that was written or deleted.
pub type Written = (Space, usize);

pub fn bucket_key(table_id: u64, bucket: u32) -> Vec<u8> {
    format!("dynamodb/{table_id:016x}/{bucket}").into_bytes()
}

/// Spreads byte strings over `count` buckets.
pub fn hash(bytes: &[u8], count: u32) -> u32 {
    let digest = digest(&SHA256, bytes);
    u32::from_be_bytes(*digest.as_ref().first_chunk().expect("it has 32 bytes")) % count
}

fn push_counted(name: &mut Vec<u8>, bytes: &[u8]) {
    name.extend((bytes.len() as u16).to_be_bytes());
    name.extend(bytes);
}

/// Appends the beginning of a sort key. The escaping keeps the order, whatever follows the key.
pub fn with_sort_prefix(name: &[u8], bytes: &[u8]) -> Vec<u8> {
    let escaped = bytes.iter().flat_map(|&byte| [byte].into_iter().chain((byte == 0).then_some(u8::MAX)));
    name.iter().copied().chain(escaped).collect()
}

/// Appends a whole sort key.
pub fn with_sort_key(name: &[u8], bytes: &[u8]) -> Vec<u8> {
    [&with_sort_prefix(name, bytes)[..], &[0, 1]].concat()
}

/// The beginning of the names of the items that expire in this second.
pub fn expiry_name(space: Space, seconds: u64) -> Vec<u8> {
    [&space.prefix()[..], &seconds.to_be_bytes()].concat()
}

impl Space {
    pub fn prefix(self) -> [u8; 4] {
        self.0.to_be_bytes()
    }
}

impl Table {
    pub fn bucket_key(&self, bucket: u32) -> Vec<u8> {
        bucket_key(self.id, bucket)
    }

    pub fn header(&self) -> Vec<u8> {
        [&[VERSION][..], &self.revision.to_be_bytes()].concat()
    }

    pub fn header_range(&self, bucket: u32) -> Range {
        Range::one(&self.bucket_key(bucket), HEADER)
    }

    /// Fails as stale unless a read of a header has returned this revision.
    pub fn check_header(&self, found: &[Record]) -> Result<()> {
        found.first().filter(|(_, header)| *header == self.header()).map(drop).ok_or_else(Error::stale)
    }

    /// The bucket of a partition, and the beginning of its names.
    pub fn partition(&self, space: Space, key: &[u8]) -> RecordAddress {
        let mut name = space.prefix().to_vec();
        push_counted(&mut name, key);
        RecordAddress { bucket: hash(key, self.buckets), name }
    }

    fn sorted(&self, space: Space, schema: &Schema, item: &Item) -> Result<RecordAddress> {
        let mut place = self.partition(space, &schema.encode_from(&schema.partition, item)?);
        if let Some(sort) = &schema.sort {
            place.name = with_sort_key(&place.name, &schema.encode_from(sort, item)?);
        }
        Ok(place)
    }

    /// The place of an item, or of its entry in an index. It fails unless the item has valid keys.
    pub fn place(&self, index: Option<&Index>, item: &Item) -> Result<RecordAddress> {
        let Some(index) = index else { return self.sorted(Space::ITEMS, &self.key, item) };
        let mut place = self.sorted(index.space, &index.key, item)?;
        for attribute in self.key.attributes() {
            push_counted(&mut place.name, &self.key.encode_from(attribute, item)?);
        }
        Ok(place)
    }

    /// The same for a key, which has no other attributes.
    pub fn place_of_key(&self, index: Option<&Index>, key: &Item) -> Result<RecordAddress> {
        const MISMATCH: &str = "The provided key element does not match the schema";
        let mut attributes =
            self.key.attributes().chain(index.iter().flat_map(|index| index.key.attributes()));
        require!(key.keys().all(|name| self.is_key(index, name)), "{MISMATCH}");
        require!(
            attributes.all(|wanted| key
                .get(&wanted.name)
                .is_some_and(|value| value.type_name() == wanted.type_name)),
            "{MISMATCH}"
        );
        self.place(index, key)
    }

    /// The record of an item in a derived space, if it has one. An entry of a local index holds the whole
    /// item, so that a query for other attributes needs no further read.
    pub fn entry(&self, space: Space, item: &Item) -> Option<(RecordAddress, Vec<u8>)> {
        if let Some(index) = self.indexes.iter().find(|index| index.space == space) {
            let place = self.place(Some(index), item).ok()?;
            let value =
                if index.is_local { encode_item(item) } else { encode_item(&self.project(index, item)) };
            return Some((place, value));
        }
        let expiry = self.expiry.as_ref().filter(|expiry| expiry.space == space)?;
        let Value::Number(time) = item.get(&expiry.attribute)? else { return None };
        let RecordAddress { bucket, name } = self.place(None, item).ok()?;
        Some((
            RecordAddress { bucket, name: [expiry_name(space, time.whole()?), name].concat() },
            vec![VERSION],
        ))
    }

    /// Stages the change of an item, with its index entries.
    pub fn stage(
        &self,
        transaction: &mut Transaction,
        place: &RecordAddress,
        old: Option<&Item>,
        new: Option<&Item>,
    ) -> Vec<Written> {
        let mut write = |place: &RecordAddress, value| match value {
            Some(value) => transaction.put(&self.bucket_key(place.bucket), &place.name, value),
            None => transaction.delete(&self.bucket_key(place.bucket), &place.name),
        };
        let mut written = Vec::new();
        if old == new {
            return written;
        }
        write(place, new.map(encode_item));
        for space in self.derived_spaces() {
            let [old, new] = [old, new].map(|item| self.entry(space, item?));
            if old == new {
                continue;
            }
            if let Some((place, value)) = old.filter(|old| new.as_ref().is_none_or(|new| new.0 != old.0)) {
                written.push((space, value.len()));
                write(&place, None);
            }
            if let Some((place, value)) = new {
                written.push((space, value.len()));
                write(&place, Some(value));
            }
        }
        written
    }

    /// Reads a range of one of its buckets, in one request.
    pub async fn read(&self, store: &Store, range: &Range) -> Result<Vec<Record>> {
        let steps = [Range::one(&range.key, HEADER), range.clone()].map(RequestStep::Read);
        let mut found = store.request(&steps).await?;
        self.check_header(&found[0])?;
        Ok(found.swap_remove(1))
    }

    pub fn item_range(&self, place: &RecordAddress) -> Range {
        Range::one(&self.bucket_key(place.bucket), &place.name)
    }
}

/// The item that a read of its range has returned.
pub fn found_item(found: &[Record]) -> Result<Option<Item>> {
    found.first().map(|(_, value)| decode_item(value)).transpose()
}

/// Reads items with the headers of their buckets, in one request. [`found_item`] decodes each result.
pub async fn read_items(
    transaction: &mut Transaction,
    places: &[(&Table, RecordAddress)],
) -> Result<Vec<Vec<Record>>> {
    let ranges =
        places.iter().flat_map(|(table, place)| [table.header_range(place.bucket), table.item_range(place)]);
    let mut found = transaction.read_all(ranges.collect()).await?.into_iter();
    let mut next = || found.next().unwrap_or_default();
    places.iter().map(|(table, _)| table.check_header(&next()).map(|()| next())).collect()
}
