//! The keys of a transaction, by group.
//!
//! A lock is named by the [position](Key::position) of its key, so it covers the key in every
//! database, with all its elements. Two keys with one position only conflict needlessly.

use std::collections::BTreeMap;

use super::Link;
use crate::limits::LOCKED_KEYS_MAX;
use crate::operation::{Operation, Piece};
use crate::{Command, GroupId, Key, Keyspace, RowKey, RowKind, ScanPosition};

/// Keys by position. Each comes with its metadata row, if that is worth fetching ahead.
pub(crate) type Keys = BTreeMap<u64, Option<RowKey>>;

/// A set of keys. Beyond a limit, it holds all keys of a group instead of many.
#[derive(Clone, Debug, Default)]
pub struct Footprint {
    /// `None` stands for all keys of the group.
    pub(crate) groups: BTreeMap<GroupId, Option<Keys>>,
    /// Whether the transaction may flush its groups.
    pub(crate) flushes: bool,
}

impl Footprint {
    pub(crate) fn insert(&mut self, group: GroupId, position: u64, row: Option<RowKey>) {
        let entry = self.groups.entry(group).or_insert_with(|| Some(Keys::new()));
        if let Some(keys) = entry {
            let known = keys.entry(position).or_default();
            *known = known.take().or(row);
            entry.take_if(|keys| keys.len() > LOCKED_KEYS_MAX);
        }
    }

    /// Adds a key that will probably be read.
    pub fn add_key(&mut self, link: &Link, keyspace: Keyspace, key: Key<'_>) {
        self.insert(link.group_of(key.slot()), key.position().0, Some(key.row(keyspace, RowKind::Metadata)));
    }

    /// Adds the keys that an operation names. Returns whether the operation flushes or swaps databases.
    pub fn add_operation(&mut self, link: &Link, keyspace: Keyspace, operation: Operation<'_>) -> bool {
        let (mut reads, mut flushes) = (true, false);
        operation.visit(&mut |piece| match piece {
            Piece::Key(key) if reads => self.add_key(link, keyspace, key),
            Piece::Key(key) => self.insert(link.group_of(key.slot()), key.position().0, None),
            Piece::Command(Command::FlushAll) | Piece::AllKeys => flushes = true,
            Piece::Command(Command::MSet { only_new: false, .. }) => reads = false,
            Piece::Name(_) => reads = true,
            _ => {}
        });
        flushes
    }

    /// Adds all keys of a group.
    pub fn add_group(&mut self, group: GroupId) {
        self.groups.insert(group, None);
    }

    /// Adds all keys of some groups, and lets the transaction flush those groups.
    pub fn add_flush(&mut self, groups: impl IntoIterator<Item = GroupId>) {
        groups.into_iter().for_each(|group| self.add_group(group));
        self.flushes = true;
    }

    /// Adds the keys of another footprint.
    pub fn merge(&mut self, other: &Self) {
        self.flushes |= other.flushes;
        for (&group, keys) in &other.groups {
            match keys {
                Some(keys) => keys.iter().for_each(|(&at, row)| self.insert(group, at, row.clone())),
                None => self.add_group(group),
            }
        }
    }

    /// Assigns its keys to the groups of `link`, after they were assigned to those of `earlier`.
    pub fn regroup(&mut self, earlier: &Link, link: &Link) {
        if link.has_ranges_of(earlier) {
            return;
        }
        for (group, keys) in std::mem::take(&mut self.groups) {
            match keys {
                Some(keys) => keys.into_iter().for_each(|(position, row)| {
                    self.insert(link.group_of(ScanPosition(position).slot()), position, row);
                }),
                None => link.heirs_of(group, earlier).into_iter().for_each(|heir| self.add_group(heir)),
            }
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
        self.groups.contains_key(&group)
    }

    /// Whether it has no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// The number of keys that it names singly.
    #[must_use]
    pub fn named_keys(&self) -> usize {
        self.groups.values().flatten().map(Keys::len).sum()
    }

    pub(crate) fn covers(&self, group: GroupId, position: ScanPosition) -> bool {
        let keys = self.groups.get(&group);
        keys.is_some_and(|keys| keys.as_ref().is_none_or(|keys| keys.contains_key(&position.0)))
    }
}
