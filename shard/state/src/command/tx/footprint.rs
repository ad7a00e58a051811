//! The keys of a transaction, by group.
//!
//! A lock is named by the [position](Key::position) of its key, so it covers the key in every
//! database, with all its elements. Two keys with one position only conflict needlessly.

use std::collections::BTreeSet;
use std::ops::Range;

use pinion_wal::GroupId;

use super::Link;
use crate::command::execute::Footprint as Touched;
use crate::encoding::key::{PREFIX_BYTES, SUFFIX_BYTES};
use crate::limits::LOCKED_KEYS_MAX;
use crate::membership::members::Level;
use crate::operation::{Operation, Piece};
use crate::{Command, Key, Keyspace, RowKind, ScanPosition};

#[derive(Clone, Debug)]
struct Named {
    group: GroupId,
    position: u64,
    /// Its metadata row in [`Footprint::rows`]. It is empty unless the row is worth fetching ahead.
    row: Range<u32>,
}

/// A set of keys. Beyond a limit, it holds all keys of a group instead of many.
#[derive(Clone, Debug, Default)]
pub struct Footprint {
    /// Unsorted, and with repetitions: each job has a footprint, but only that of a batch is read.
    keys: Vec<Named>,
    rows: Vec<u8>,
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

/// Passes each key of an operation to `each`, and whether it will probably be read. Returns whether the
/// operation flushes or swaps databases.
pub(super) fn for_each_key<'a>(operation: Operation<'a>, mut each: impl FnMut(Key<'a>, bool)) -> bool {
    let (mut reads, mut flushes) = (true, false);
    operation.visit(&mut |piece| match piece {
        Piece::Key(key) => each(key, reads),
        Piece::Command(Command::FlushAll) | Piece::AllKeys => flushes = true,
        Piece::Command(Command::MSet { only_new: false, .. }) => reads = false,
        Piece::Command(command) => reads = !matches!(command.footprint(), Touched::One { reads: false, .. }),
        Piece::Name(_) => reads = true,
        _ => {}
    });
    flushes
}

impl Footprint {
    pub(super) fn insert(&mut self, group: GroupId, position: u64, row: &[u8]) {
        if !self.whole_groups.contains(&group) {
            self.push(group, position, row);
        }
        if self.keys.len() > 2 * self.compacted + LOCKED_KEYS_MAX {
            *self = self.compact();
        }
    }

    fn push(&mut self, group: GroupId, position: u64, row: &[u8]) {
        let start = self.rows.len() as u32;
        self.rows.extend_from_slice(row);
        self.keys.push(Named { group, position, row: start..self.rows.len() as u32 });
    }

    fn row(&self, key: &Named) -> &[u8] {
        &self.rows[key.row.start as usize..key.row.end as usize]
    }

    /// Its distinct keys in order, and its whole groups. Those include the groups with too many keys.
    fn distinct(&self) -> (Vec<Named>, BTreeSet<GroupId>) {
        let (mut keys, mut whole_groups) = (self.keys.clone(), self.whole_groups.clone());
        keys.sort_unstable_by_key(|key| (key.group, key.position));
        keys.dedup_by(|later, kept| {
            let is_same = later.position == kept.position;
            if is_same && kept.row.is_empty() {
                kept.row = later.row.clone();
            }
            is_same
        });
        let crowded = keys.chunk_by(|a, b| a.group == b.group).filter(|keys| keys.len() > LOCKED_KEYS_MAX);
        whole_groups.extend(crowded.map(|keys| keys[0].group));
        keys.retain(|key| !whole_groups.contains(&key.group));
        (keys, whole_groups)
    }

    #[cold]
    fn compact(&self) -> Self {
        let (keys, whole_groups) = self.distinct();
        let mut compact =
            Self { whole_groups, compacted: keys.len(), flushes: self.flushes, ..Self::default() };
        keys.iter().for_each(|key| compact.push(key.group, key.position, self.row(key)));
        compact
    }

    /// Its keys, in the ascending order of their groups.
    pub(crate) fn by_group(&self) -> Vec<GroupKeys<'_>> {
        let (keys, whole_groups) = self.distinct();
        let mut all = Vec::from_iter(keys.chunk_by(|a, b| a.group == b.group).map(|keys| GroupKeys {
            group: keys[0].group,
            positions: Some(keys.iter().map(|key| key.position).collect()),
            rows: keys.iter().map(|key| self.row(key)).filter(|row| !row.is_empty()).collect(),
        }));
        for group in whole_groups {
            let at = all.partition_point(|other| other.group < group);
            all.insert(at, GroupKeys { group, positions: None, rows: Vec::new() });
        }
        all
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
        self.keys.reserve(keys.len().min(LOCKED_KEYS_MAX));
        self.rows.reserve(
            keys.clone().take(LOCKED_KEYS_MAX).map(|key| PREFIX_BYTES + key.len() + SUFFIX_BYTES).sum(),
        );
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
        for_each_key(operation, |key, is_read| self.add(link, keyspace, key, is_read))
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
        self.whole_groups.extend(&other.whole_groups);
        other.keys.iter().for_each(|key| self.insert(key.group, key.position, other.row(key)));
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
        let is_crowded = || self.keys.len() > LOCKED_KEYS_MAX && !self.distinct().1.is_empty();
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
    pub const fn named_keys_max(&self) -> usize {
        self.keys.len()
    }
}
