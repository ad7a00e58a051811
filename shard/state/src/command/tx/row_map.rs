//! An ordered map of rows that sorts them only on demand.
//!
//! Most transactions read and write single rows, and never need their order. So new rows go to a list, and
//! their names to one buffer. A long list gets a hash index. Its rows move to a B-tree when a scan needs them, or when
//! it is full. Each row is in only one of the two.

use std::collections::BTreeMap;
use std::ops::Range;

use hashbrown::HashTable;
use pinion_lsm::Tree;

/// These bound the time that one sort takes.
const RECENT_ROWS_MAX: usize = if cfg!(test) { 5 } else { 16 << 10 };
const NAMES_BYTES_MAX: usize = 1 << 20;
/// The rows of most commands need no index, and fit without growing.
const FEW_ROWS: usize = if cfg!(test) { 2 } else { 10 };
const FIRST_NAMES_BYTES: usize = 512;

struct Recent<V> {
    hash: u64,
    span: Range<u32>,
    value: V,
}

impl<V> Recent<V> {
    fn name<'a>(&self, names: &'a [u8]) -> &'a [u8] {
        &names[self.span.start as usize..self.span.end as usize]
    }
}

/// The `hash` of a row is that of [`Tree::hash`].
pub(super) struct RowMap<V> {
    sorted: BTreeMap<Vec<u8>, V>,
    recent: Vec<Recent<V>>,
    /// The positions of all recent rows, or of none.
    index: HashTable<usize>,
    /// The names of the recent rows.
    names: Vec<u8>,
    /// Whether [`RowMap::pop`] was called.
    is_leaving: bool,
}

impl<V> Default for RowMap<V> {
    fn default() -> Self {
        Self {
            sorted: BTreeMap::new(),
            recent: Vec::new(),
            index: HashTable::new(),
            names: Vec::new(),
            is_leaving: false,
        }
    }
}

impl<V> RowMap<V> {
    pub fn is_empty(&self) -> bool {
        self.recent.is_empty() && self.sorted.is_empty()
    }

    /// Prepares it for other rows. Returns false unless it is empty and has only small buffers.
    #[inline]
    pub fn reset(&mut self) -> bool {
        self.names.clear();
        self.is_empty() && self.recent.capacity() <= FEW_ROWS && self.names.capacity() <= FIRST_NAMES_BYTES
    }

    /// Makes room for about this many rows.
    pub fn reserve(&mut self, rows: usize) {
        let rows = rows.min(RECENT_ROWS_MAX.div_ceil(8));
        if rows > FEW_ROWS {
            self.recent.reserve(rows);
            self.names.reserve(rows * (FIRST_NAMES_BYTES / FEW_ROWS));
            self.index.reserve(rows, |&at| self.recent[at].hash);
        }
    }

    pub fn has_sorted(&self) -> bool {
        !self.sorted.is_empty()
    }

    #[inline(always)]
    fn position(&self, row: &[u8], hash: u64) -> Option<usize> {
        let is_absent = self.index.is_empty() && self.recent.iter().all(|recent| recent.hash != hash);
        if is_absent { None } else { self.search(row, hash) }
    }

    fn search(&self, row: &[u8], hash: u64) -> Option<usize> {
        let is_row = |recent: &Recent<V>| recent.hash == hash && recent.name(&self.names) == row;
        if self.index.is_empty() {
            self.recent.iter().position(is_row)
        } else {
            self.index.find(hash, |&at| is_row(&self.recent[at])).copied()
        }
    }

    #[inline(always)]
    pub fn get(&self, row: &[u8], hash: u64) -> Option<&V> {
        self.position(row, hash)
            .map(|at| &self.recent[at].value)
            .or_else(|| self.has_sorted().then(|| self.sorted.get(row))?)
    }

    /// Returns the value that it replaces.
    #[inline(always)]
    pub fn insert(&mut self, row: &[u8], hash: u64, value: V) -> Option<V> {
        debug_assert!(!self.is_leaving, "the rows are being taken");
        if self.names.capacity() == 0 {
            (self.names, self.recent) = (Vec::with_capacity(FIRST_NAMES_BYTES), Vec::with_capacity(FEW_ROWS));
        } else if self.recent.len() >= RECENT_ROWS_MAX || self.names.len() >= NAMES_BYTES_MAX {
            self.sorted();
        }
        if let Some(known) =
            self.position(row, hash).map(|at| &mut self.recent[at].value).or_else(|| self.sorted.get_mut(row))
        {
            return Some(std::mem::replace(known, value));
        }
        self.recent.push(Recent {
            hash,
            span: self.names.len() as u32..(self.names.len() + row.len()) as u32,
            value,
        });
        self.names.extend_from_slice(row);
        if self.recent.len() > FEW_ROWS || !self.index.is_empty() {
            if self.index.len() == self.index.capacity() {
                // Growing fourfold saves most of the rehashing.
                self.index.reserve(3 * self.recent.len(), |&at| self.recent[at].hash);
            }
            for at in self.index.len()..self.recent.len() {
                self.index.insert_unique(self.recent[at].hash, at, |&at| self.recent[at].hash);
            }
        }
        None
    }

    /// It sorts the rows. Only a rollback or a scan removes any.
    pub fn remove(&mut self, row: &[u8]) -> Option<V> {
        self.sorted();
        self.sorted.remove(row)
    }

    pub fn retain(&mut self, keeps: impl Fn(&V) -> bool) {
        self.index.clear();
        self.recent.retain(|recent| keeps(&recent.value));
        self.sorted.retain(|_, value| keeps(value));
    }

    /// All rows in order.
    pub fn sorted(&mut self) -> &BTreeMap<Vec<u8>, V> {
        if !self.recent.is_empty() {
            self.index.clear();
            self.sorted.extend(
                self.recent.drain(..).map(|recent| (recent.name(&self.names).to_vec(), recent.value)),
            );
        }
        self.names.clear();
        &self.sorted
    }

    pub fn few_hashes(&self) -> impl ExactSizeIterator<Item = u64> {
        self.recent.iter().take(4 * FEW_ROWS).map(|recent| recent.hash)
    }

    /// Removes the rows that are not sorted yet, oldest first.
    pub fn drain_recent(&mut self) -> impl Iterator<Item = (&[u8], V)> {
        self.index.clear();
        self.recent.drain(..).map(|recent| (recent.name(&self.names), recent.value))
    }

    /// Removes any row. Until the map is empty, it allows no other access.
    #[inline(always)]
    pub fn pop(&mut self) -> Option<(&[u8], u64, V)> {
        if self.has_sorted() {
            self.sorted();
            let (row, value) = self.sorted.pop_first()?;
            self.names = row;
            return Some((&self.names, Tree::hash(&self.names), value));
        }
        if !self.is_leaving {
            self.index.clear();
            if self.recent.len() > FEW_ROWS {
                // Long commands mostly write in order, which leaves the pool full leaves.
                self.recent.reverse();
            }
        }
        self.is_leaving = self.recent.len() > 1;
        self.recent.pop().map(|recent| (recent.name(&self.names), recent.hash, recent.value))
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
                    6..10 => assert_eq!(map.get(&row, Tree::hash(&row)), model.get(&row), "seed {seed}"),
                    _ => assert_eq!(
                        map.insert(&row, Tree::hash(&row), value),
                        model.insert(row, value),
                        "seed {seed}"
                    ),
                }
            }
            while !model.is_empty() {
                assert!(!map.is_empty(), "seed {seed}");
                let (row, hash, value) = map.pop().unwrap();
                assert_eq!((hash, model.remove(row)), (Tree::hash(row), Some(value)), "seed {seed}");
            }
            assert!(map.is_empty() && map.pop().is_none(), "seed {seed}");
        }
    }
}
