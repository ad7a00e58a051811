//! The database map: how SWAPDB exchanges two databases without touching their rows.
//!
//! Commands, log entries and events name a database by its *number*. Row keys, flush marks and the
//! census use its *id*. The two are equal until the database is swapped. A swap is a transaction over
//! all groups, so they all have the same map.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::operation::{Argument, Sequence};
use crate::{Keyspace, Malformed, REDIS_KEYSPACE, Timestamp};

/// The id and the commit timestamp of the last swap, for each database that was ever swapped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DatabaseMap(Option<Arc<BTreeMap<u8, (u8, Timestamp)>>>);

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

    /// When a database was last swapped.
    pub fn swapped_at(&self, number: u8) -> Timestamp {
        self.entry(number).map_or(Timestamp::ZERO, |(_, at)| at)
    }

    pub fn set(&mut self, number: u8, id: u8, at: Timestamp) {
        Arc::make_mut(self.0.get_or_insert_default()).insert(number, (id, at));
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        Sequence::pack(self.entries().map(|(number, id, at)| ((number, id), at.0)), &mut Vec::new()).put(out);
    }

    pub fn decode(input: &mut &[u8]) -> Result<Self, Malformed> {
        let (entries, mut map): (Sequence<'_, ((u8, u8), u64)>, _) =
            (Argument::take(input)?, Self::default());
        entries.iter().for_each(|((number, id), at)| map.set(number, id, Timestamp(at)));
        Ok(map)
    }
}
