//! An ordered map of rows that sorts them only on demand.
//!
//! Most transactions read and write single rows, and need their order only at the end. So new rows go to a hash
//! table, and their names to one buffer. They move to a B-tree when a scan needs them, or when the table is full.
//! Each row is in only one of the two.

use std::collections::BTreeMap;
use std::ops::Range;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use xxhash_rust::xxh3::xxh3_64;

/// These bound the time that one sort takes.
const RECENT_ROWS_MAX: usize = if cfg!(test) { 5 } else { 1536 };
const NAMES_BYTES_MAX: usize = 96 << 10;
/// The rows of most commands fit without growing.
const FIRST_ROWS: usize = 7;
const FIRST_NAMES_BYTES: usize = 384;

pub(super) struct RowMap<V> {
    sorted: BTreeMap<Vec<u8>, V>,
    recent: HashTable<(Range<u32>, V)>,
    /// The names of the recent rows.
    names: Vec<u8>,
    /// The recent rows in descending order, once [`RowMap::pop`] was called.
    leaving: Vec<(Range<u32>, V)>,
}

impl<V> Default for RowMap<V> {
    fn default() -> Self {
        Self { sorted: BTreeMap::new(), recent: HashTable::new(), names: Vec::new(), leaving: Vec::new() }
    }
}

fn name<'a>(names: &'a [u8], span: &Range<u32>) -> &'a [u8] {
    &names[span.start as usize..span.end as usize]
}

impl<V> RowMap<V> {
    pub fn is_empty(&self) -> bool {
        self.recent.is_empty() && self.leaving.is_empty() && self.sorted.is_empty()
    }

    #[inline]
    pub fn get(&self, row: &[u8]) -> Option<&V> {
        if !self.recent.is_empty()
            && let Some((_, value)) =
                self.recent.find(xxh3_64(row), |(span, _)| name(&self.names, span) == row)
        {
            return Some(value);
        }
        self.sorted.get(row)
    }

    /// Returns the value that it replaces.
    pub fn insert(&mut self, row: &[u8], value: V) -> Option<V> {
        debug_assert!(self.leaving.is_empty(), "the rows are being taken");
        if self.names.capacity() == 0 {
            (self.names, self.recent) =
                (Vec::with_capacity(FIRST_NAMES_BYTES), HashTable::with_capacity(FIRST_ROWS));
        } else if self.recent.len() >= RECENT_ROWS_MAX || self.names.len() >= NAMES_BYTES_MAX {
            self.sorted();
        }
        let Self { sorted, recent, names, .. } = self;
        match recent.entry(
            xxh3_64(row),
            |(span, _)| name(names, span) == row,
            |(span, _)| xxh3_64(name(names, span)),
        ) {
            Entry::Occupied(entry) => Some(std::mem::replace(&mut entry.into_mut().1, value)),
            Entry::Vacant(_) if let Some(known) = sorted.get_mut(row) => {
                Some(std::mem::replace(known, value))
            }
            Entry::Vacant(entry) => {
                entry.insert((names.len() as u32..(names.len() + row.len()) as u32, value));
                names.extend_from_slice(row);
                None
            }
        }
    }

    pub fn remove(&mut self, row: &[u8]) -> Option<V> {
        match self.recent.find_entry(xxh3_64(row), |(span, _)| name(&self.names, span) == row) {
            Ok(entry) => Some(entry.remove().0.1),
            Err(_) => self.sorted.remove(row),
        }
    }

    pub fn retain(&mut self, keeps: impl Fn(&V) -> bool) {
        self.recent.retain(|(_, value)| keeps(value));
        self.sorted.retain(|_, value| keeps(value));
    }

    /// All rows in order.
    pub fn sorted(&mut self) -> &BTreeMap<Vec<u8>, V> {
        if !self.recent.is_empty() {
            self.sorted
                .extend(self.recent.drain().map(|(span, value)| (name(&self.names, &span).to_vec(), value)));
        }
        self.names.clear();
        &self.sorted
    }

    /// Removes the first row. Until the map is empty, it allows no other access.
    pub fn pop(&mut self) -> Option<(&[u8], V)> {
        if !self.sorted.is_empty() {
            self.sorted();
            let (row, value) = self.sorted.pop_first()?;
            self.names = row;
            return Some((&self.names, value));
        }
        if !self.recent.is_empty() {
            let names = &self.names;
            self.leaving = Vec::from_iter(self.recent.drain());
            // The first bytes hold a hash of the key, so they decide most comparisons.
            self.leaving.sort_unstable_by(|(a, _), (b, _)| {
                let [a, b] = [a, b].map(|span| name(names, span));
                match (a.first_chunk(), b.first_chunk()) {
                    (Some(&a), Some(&b)) if a != b => u64::from_be_bytes(b).cmp(&u64::from_be_bytes(a)),
                    _ => b.cmp(a),
                }
            });
        }
        self.leaving.pop().map(|(span, value)| (name(&self.names, &span), value))
    }

    /// Drops the recent rows. Returns the others, which may be too many to drop at once.
    pub fn into_rest(self) -> BTreeMap<Vec<u8>, V> {
        self.sorted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_agrees_with_a_btree_map() {
        for seed in 0..2_000 {
            let (mut rng, mut map, mut model) =
                (fastrand::Rng::with_seed(seed), RowMap::default(), BTreeMap::new());
            for value in 0..rng.u8(..30) {
                let row = [vec![rng.u8(..2); [1, 7, 8][rng.usize(..3)]], vec![rng.u8(..3)]].concat();
                match rng.u8(..20) {
                    0 => assert_eq!(map.sorted(), &model, "seed {seed}"),
                    1 => {
                        map.retain(|value| value % 2 == 0);
                        model.retain(|_, value| *value % 2 == 0);
                    }
                    2..6 => assert_eq!(map.remove(&row), model.remove(&row), "seed {seed}"),
                    6..10 => assert_eq!(map.get(&row), model.get(&row), "seed {seed}"),
                    _ => assert_eq!(map.insert(&row, value), model.insert(row, value), "seed {seed}"),
                }
            }
            for (row, value) in model {
                assert!(!map.is_empty() && map.pop() == Some((&row[..], value)), "seed {seed}");
            }
            assert!(map.is_empty() && map.pop().is_none(), "seed {seed}");
        }
    }
}
