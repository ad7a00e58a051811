//! The keys of a transaction, by group.
//!
//! A lock is named by the [position](Key::position) of its key, so it covers the key in every
//! database, with all its elements. Two keys with one position only conflict needlessly.

use std::collections::BTreeSet;
use std::collections::hash_map::Entry;

use pinion_wal::GroupId;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;

use super::Link;
use crate::command::execute::Footprint as Touched;
use crate::encoding::key::{PREFIX_BYTES, SUFFIX_BYTES};
use crate::limits::LOCKED_KEYS_MAX;
use crate::membership::members::Level;
use crate::operation::{Argument as _, Operation, Piece, Program};
use crate::{Command, Key, Keyspace, RowKind, ScanPosition};

#[derive(Clone, Copy, Debug)]
struct Named {
    group: GroupId,
    position: u64,
    /// The start and the length of its metadata row in [`Footprint::rows`]. That is empty unless it is worth
    /// fetching ahead.
    row: (u32, u32),
}

/// A set of keys. Beyond a limit, it holds all keys of a group instead of many.
#[derive(Clone, Debug, Default)]
pub struct Footprint {
    /// Unsorted, and with repetitions: each job has a footprint, but only that of a batch is read.
    /// That of a job with few keys needs no allocation.
    keys: SmallVec<Named, 2>,
    rows: SmallVec<u8, 96>,
    whole_groups: BTreeSet<GroupId>,
    /// The number of keys after the last compaction.
    compacted: usize,
    /// Whether the transaction may flush its groups.
    pub(crate) flushes: bool,
    /// See [`Footprint::let_yield`].
    pub(crate) yields: bool,
    /// See [`Footprint::let_preempt`].
    pub(crate) preempts: bool,
}

/// The keys of a footprint in one group.
pub(crate) struct GroupKeys<'a> {
    pub group: GroupId,
    /// `None` stands for all keys.
    pub positions: Option<Vec<u64>>,
    /// The rows to fetch ahead.
    pub rows: Vec<&'a [u8]>,
}

/// Passes each key of a program to `each`, and whether it will probably be read. Returns whether the
/// program flushes or swaps databases.
pub(super) fn for_each_key<'a>(program: Program<'a>, mut each: impl FnMut(Key<'a>, bool)) -> bool {
    let (mut reads, mut flushes) = (true, false);
    let visit = &mut |piece| match piece {
        Piece::Key(key) => each(key, reads),
        Piece::Command(Command::FlushAll) | Piece::AllKeys => flushes = true,
        Piece::Command(Command::MSet { only_new: false, .. }) => reads = false,
        Piece::Command(command) => reads = !matches!(command.footprint(), Touched::One { reads: false, .. }),
        Piece::Name(_) => reads = true,
        _ => {}
    };
    match program {
        Program::Operation(operation) => operation.visit(visit),
        Program::Command(command) => command.visit(visit),
        Program::Read(read) => read.visit(visit),
        Program::Reap(keys) => keys.keys().map(Piece::Key).for_each(visit),
    }
    flushes
}

impl Footprint {
    pub(super) fn insert(&mut self, group: GroupId, position: u64, row: &[u8]) {
        if !self.whole_groups.contains(&group) {
            self.push(group, position, row);
        }
        self.compact_if_due();
    }

    #[inline]
    fn compact_if_due(&mut self) {
        if self.keys.len() > 2 * self.compacted + LOCKED_KEYS_MAX {
            *self = self.compact();
        }
    }

    fn push(&mut self, group: GroupId, position: u64, row: &[u8]) {
        let start = self.rows.len() as u32;
        self.rows.extend_from_slice_copy(row);
        self.keys.push(Named { group, position, row: (start, row.len() as u32) });
    }

    fn row(&self, key: &Named) -> &[u8] {
        &self.rows[key.row.0 as usize..][..key.row.1 as usize]
    }

    /// The distinct keys of each group, in the ascending order of the groups. `None` stands for a whole group,
    /// or one with too many keys.
    fn distinct(&self) -> Vec<(GroupId, Option<Vec<Named>>)> {
        let mut groups = Vec::from_iter(self.whole_groups.iter().map(|&group| (group, None::<Vec<Named>>)));
        // The index of each position among the keys of its group.
        let mut indexes = FxHashMap::with_capacity_and_hasher(self.keys.len(), Default::default());
        for &key in &self.keys {
            let at = groups.binary_search_by_key(&key.group, |(group, _)| *group).unwrap_or_else(|at| {
                groups.insert(at, (key.group, Some(Vec::new())));
                at
            });
            let Some(keys) = &mut groups[at].1 else { continue };
            match indexes.entry(key.position) {
                Entry::Vacant(_) if keys.len() == LOCKED_KEYS_MAX => groups[at].1 = None,
                Entry::Vacant(index) => {
                    index.insert(keys.len());
                    keys.push(key);
                }
                Entry::Occupied(index) if key.row.1 > 0 && keys[*index.get()].row.1 == 0 => {
                    keys[*index.get()] = key
                }
                Entry::Occupied(_) => {}
            }
        }
        groups
    }

    #[cold]
    fn compact(&self) -> Self {
        let mut compact = Self { flushes: self.flushes, ..Self::default() };
        for (group, keys) in self.distinct() {
            match keys {
                Some(keys) => keys.iter().for_each(|key| compact.push(group, key.position, self.row(key))),
                None => compact.add_group(group),
            }
        }
        Self { compacted: compact.keys.len(), ..compact }
    }

    /// Its keys, in the ascending order of their groups.
    pub(crate) fn by_group(&self) -> Vec<GroupKeys<'_>> {
        Vec::from_iter(self.distinct().into_iter().map(|(group, keys)| {
            let positions = keys.as_ref().map(|keys| keys.iter().map(|key| key.position).collect());
            let mut rows = Vec::from_iter(keys.unwrap_or_default().iter().map(|key| self.row(key)));
            rows.retain(|row| !row.is_empty());
            GroupKeys { group, positions, rows }
        }))
    }

    /// The group and the position of each key, with repetitions. `None` if it has a whole group.
    pub(super) fn positions(&self) -> Option<impl ExactSizeIterator<Item = (GroupId, u64)> + Clone> {
        self.whole_groups.is_empty().then(|| self.keys.iter().map(|key| (key.group, key.position)))
    }

    /// Adds keys that will probably be read.
    pub fn add_keys<'k>(
        &mut self,
        link: &Link,
        keyspace: Keyspace,
        keys: impl ExactSizeIterator<Item = &'k [u8]> + Clone,
    ) {
        if keys.len() > self.keys.capacity() {
            self.keys.reserve(keys.len().min(LOCKED_KEYS_MAX));
            self.rows.reserve(
                keys.clone().take(LOCKED_KEYS_MAX).map(|key| PREFIX_BYTES + key.len() + SUFFIX_BYTES).sum(),
            );
        }
        keys.for_each(|key| self.add_key(link, keyspace, Key::new(key)));
    }

    /// Adds a key that will probably be read.
    pub fn add_key(&mut self, link: &Link, keyspace: Keyspace, key: Key<'_>) {
        self.add(link, keyspace, key, true);
    }

    pub(super) fn add(&mut self, link: &Link, keyspace: Keyspace, key: Key<'_>, is_read: bool) {
        let row = is_read.then(|| key.row(keyspace, RowKind::Metadata));
        self.insert(link.group_of(key.slot()), key.position().0, row.as_deref().unwrap_or_default());
    }

    /// Adds the keys that an operation names. Returns whether the operation flushes or swaps databases.
    pub fn add_operation(&mut self, link: &Link, keyspace: Keyspace, operation: Operation<'_>) -> bool {
        for_each_key(Program::Operation(operation), |key, is_read| self.add(link, keyspace, key, is_read))
    }

    /// Adds all keys of a group.
    pub fn add_group(&mut self, group: GroupId) {
        self.whole_groups.insert(group);
    }

    /// Adds all keys of some groups, and lets the transaction flush those groups.
    pub fn add_flush(&mut self, groups: impl IntoIterator<Item = GroupId>) {
        self.whole_groups.extend(groups);
        self.flushes = true;
    }

    /// Adds the keys of another footprint.
    pub fn merge(&mut self, other: &Self) {
        self.flushes |= other.flushes;
        if !other.whole_groups.is_empty() {
            self.whole_groups.extend(&other.whole_groups);
        }
        let offset = self.rows.len() as u32;
        self.rows.extend_from_slice_copy(&other.rows);
        for &key in &other.keys {
            self.keys.push(Named { row: (offset + key.row.0, key.row.1), ..key });
        }
        self.compact_if_due();
    }

    /// Assigns its keys to the groups of `link`, after they were assigned to those of `earlier`.
    pub fn regroup(&mut self, earlier: &Link, link: &Link) {
        if link.has_ranges_of(earlier) {
            return;
        }
        self.keys.iter_mut().for_each(|key| key.group = link.group_of(ScanPosition(key.position).slot()));
        for group in std::mem::take(&mut self.whole_groups) {
            self.whole_groups.extend(link.heirs_of(group, earlier));
        }
    }

    /// Whether the transaction may flush its groups. It must then run alone.
    #[must_use]
    pub const fn flushes(&self) -> bool {
        self.flushes
    }

    /// Whether it has a key of a group.
    #[must_use]
    pub fn touches(&self, group: GroupId) -> bool {
        self.whole_groups.contains(&group) || self.keys.iter().any(|key| key.group == group)
    }

    /// Makes its session fail with [`ReplyError::Locked`](crate::ReplyError::Locked) instead of waiting for an old lock.
    /// Add no key afterwards.
    pub const fn let_yield(&mut self) {
        self.yields = true;
    }

    /// Whether its session would stop a whole group while it waits for an old lock, and can avoid that. It should
    /// then [yield](Footprint::let_yield), and call [`await_locks`](crate::transaction::await_locks).
    #[must_use]
    pub fn waits_aside(&self, link: &Link) -> bool {
        let is_crowded =
            || self.keys.len() > LOCKED_KEYS_MAX && self.distinct().iter().any(|(_, keys)| keys.is_none());
        (!self.whole_groups.is_empty() || is_crowded()) && link.level() >= Level::RELEASE_0_4
    }

    /// Makes its session end old locks. It must be one that [waits aside](Footprint::waits_aside). Add no key afterwards.
    pub const fn let_preempt(&mut self) {
        self.preempts = true;
    }

    /// Whether it has a key at one of these positions.
    #[must_use]
    pub fn has_any(&self, positions: &BTreeSet<u64>) -> bool {
        self.keys.iter().any(|key| positions.contains(&key.position))
    }

    /// Whether it has no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.whole_groups.is_empty()
    }

    /// An upper bound on the number of distinct named keys, in constant time.
    #[must_use]
    pub fn named_keys_max(&self) -> usize {
        self.keys.len()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn merged_footprints_name_each_key_once() {
        for seed in 0..40 {
            let (mut rng, mut batch) = (fastrand::Rng::with_seed(seed), Footprint::default());
            // Whether each key is read. Some seeds crowd the groups.
            let mut model = BTreeMap::<GroupId, BTreeMap<u64, bool>>::new();
            let keys_max = [8, 200, 4 * LOCKED_KEYS_MAX as u64][seed as usize % 3];
            for _ in 0..keys_max {
                let mut job = Footprint::default();
                for _ in 0..rng.u8(..5) {
                    let (position, is_read) = (rng.u64(..keys_max), rng.bool());
                    let group = GroupId(position.trailing_zeros().min(2) as _);
                    job.insert(group, position, &position.to_le_bytes()[..8 * usize::from(is_read)]);
                    *model.entry(group).or_default().entry(position).or_default() |= is_read;
                }
                batch.merge(&job);
            }
            let found = batch.by_group();
            assert!(found.iter().map(|keys| &keys.group).eq(model.keys()), "seed {seed}");
            for (GroupKeys { mut positions, rows, .. }, keys) in found.into_iter().zip(model.values()) {
                let is_named = keys.len() <= LOCKED_KEYS_MAX;
                positions.iter_mut().for_each(|positions| positions.sort_unstable());
                assert_eq!(positions, is_named.then(|| keys.keys().copied().collect()), "seed {seed}");
                let mut read =
                    Vec::from_iter(rows.iter().map(|&row| u64::from_le_bytes(row.try_into().unwrap())));
                read.sort_unstable();
                let expected = keys.iter().filter(|(_, is_read)| **is_read && is_named).map(|(key, _)| key);
                assert!(read.iter().eq(expected), "seed {seed}");
            }
        }
    }
}
