//! The database map: how SWAPDB exchanges two databases without touching their rows.
//!
//! Commands, log entries and events name a database by its *number*. Row keys, flush marks and the
//! census use its *id*. The two are equal until the database is swapped. A swap is a transaction over
//! all groups. Ids never leave their group: in the row keys of a session, a database has the number that it
//! had before the session's own swaps. So groups may have different maps, as they do after a forced recovery.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use pinion_lsm::Timestamp;

use super::put_count;
use crate::encoding::take_array;
use crate::{Keyspace, Malformed, REDIS_KEYSPACE};

/// The id and the commit timestamp of the last swap, for each database that was ever swapped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseMap(Option<Arc<BTreeMap<u8, (u8, Timestamp)>>>);

impl DatabaseMap {
    fn entry(&self, number: u8) -> Option<(u8, Timestamp)> {
        self.0.as_ref()?.get(&number).copied()
    }

    /// Each swapped database with its id and the timestamp of its last swap.
    pub fn entries(&self) -> impl Iterator<Item = (u8, u8, Timestamp)> {
        self.0.iter().flat_map(|map| map.iter()).map(|(&number, &(id, at))| (number, id, at))
    }

    pub const fn is_identity(&self) -> bool {
        self.0.is_none()
    }

    #[inline]
    pub fn id_of(&self, number: u8) -> u8 {
        if self.is_identity() { number } else { self.swapped_id_of(number) }
    }

    #[inline(never)]
    fn swapped_id_of(&self, number: u8) -> u8 {
        self.entry(number).map_or(number, |(id, _)| id)
    }

    pub fn number_of(&self, id: u8) -> u8 {
        self.entries().find(|&(_, other, _)| other == id).map_or(id, |(number, ..)| number)
    }

    /// The keyspace that holds the rows of the one that a command names.
    #[inline]
    pub fn stored(&self, named: Keyspace) -> Keyspace {
        if named.kind == REDIS_KEYSPACE.kind { Keyspace { id: self.id_of(named.id), ..named } } else { named }
    }

    /// The key under which this group stores a row of a session.
    pub fn stored_row<'r>(&self, row: &'r [u8]) -> Cow<'r, [u8]> {
        match *row {
            [kind, number, ref rest @ ..] if self.id_of(number) != number => {
                [&[kind, self.id_of(number)], rest].concat().into()
            }
            _ => row.into(),
        }
    }

    /// Adopts the later swap times of another map, but not its ids.
    pub fn note_swap_times(&mut self, other: &Self) {
        for (number, _, at) in other.entries() {
            self.set(number, self.id_of(number), at.max(self.swapped_at(number)));
        }
    }

    /// When a database was last swapped.
    pub fn swapped_at(&self, number: u8) -> Timestamp {
        self.entry(number).map_or(Timestamp::ZERO, |(_, at)| at)
    }

    pub fn set(&mut self, number: u8, id: u8, at: Timestamp) {
        Arc::make_mut(self.0.get_or_insert_default()).insert(number, (id, at));
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_count(out, self.entries().count());
        for (number, id, at) in self.entries() {
            out.extend([number, id]);
            out.extend(at.0.to_le_bytes());
        }
    }

    pub fn decode(input: &mut &[u8]) -> Result<Self, Malformed> {
        let mut map = Self::default();
        for _ in 0..u32::from_le_bytes(take_array(input)?) {
            let [number, id] = take_array(input)?;
            map.set(number, id, Timestamp(u64::from_le_bytes(take_array(input)?)));
        }
        Ok(map)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::{Argument, Sequence};

    #[test]
    fn the_map_is_stored_in_the_format_of_operation_arguments() {
        let entries = [((0u8, 3u8), 70u64), ((3, 0), 80)];
        let (mut map, mut bytes, mut expected) = (DatabaseMap::default(), Vec::new(), Vec::new());
        entries.into_iter().for_each(|((number, id), at)| map.set(number, id, Timestamp(at)));
        map.encode(&mut bytes);
        Sequence::pack(entries, &mut Vec::new()).put(&mut expected);
        assert_eq!(bytes, expected);
        assert_eq!(DatabaseMap::decode(&mut &expected[..]), Ok(map));
    }
}
