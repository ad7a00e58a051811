//! Confines the scans and flushes of a session to some slots.

use std::collections::BTreeSet;
use std::ops::{Bound, Range};

use pinion_io::collect::CollectTree as _;
use pinion_wal::GroupId;

use super::remote::position;
use super::{Link, Remote, Source, Tx};
use crate::Slot;

/// The slots that a command on a whole database covers. A group is in the scope if its first slot is.
#[derive(Clone, Debug)]
pub struct Scope(Vec<Range<u16>>);

impl Scope {
    /// The ranges must ascend, and must not overlap.
    pub fn new(ranges: impl IntoIterator<Item = Range<u16>>) -> Self {
        Self(ranges.into_iter().collect())
    }

    /// Picks one of its slots with a random number. `None` if it has none.
    #[must_use]
    pub fn pick_slot(&self, random: u64) -> Option<Slot> {
        let index = random.checked_rem(self.0.iter().map(|slots| slots.len() as u64).sum())?;
        self.0.iter().cloned().flatten().nth(index as usize).map(Slot)
    }

    /// Its first slot from `slot` on.
    pub(crate) fn first_from(&self, slot: u16) -> Option<u16> {
        let slots = self.0.get(self.0.partition_point(|slots| slots.end <= slot))?;
        Some(slots.start.max(slot))
    }

    /// Its groups, in the ranges of `link`.
    pub(crate) fn groups(&self, link: &Link) -> BTreeSet<GroupId> {
        let has = |slots: Range<u16>| self.first_from(slots.start) == Some(slots.start);
        link.groups().iter().copied().filter(|&group| has(link.slots_of(group))).collect_tree()
    }
}

/// Rows with their new cells.
type Writes = Vec<(Vec<u8>, Option<Vec<u8>>)>;

impl Remote {
    fn spares(&self, group: GroupId) -> bool {
        self.flushed_groups.as_ref().is_some_and(|groups| !groups.contains(&group))
    }
}

impl Tx {
    /// Whether the flushes of this transaction leave a group as it is.
    pub(super) fn spares_group(&self, group: GroupId) -> bool {
        matches!(&self.source, Source::Remote(remote) if remote.spares(group))
    }

    /// The same for the group of a row.
    #[cold]
    pub(super) fn spares_row(&self, row: &[u8]) -> bool {
        matches!(&self.source, Source::Remote(remote) if remote.spares(remote.link.group_of(position(row).slot())))
    }

    /// Makes all flushes of this session cover only `groups`. A flush still discards the earlier writes to other
    /// groups, so this returns them for [`Tx::restore_writes`].
    pub async fn confine_flushes(&mut self, groups: BTreeSet<GroupId>) -> Writes {
        self.remote_mut().flushed_groups = Some(groups);
        let (mut spared, mut last) = (Vec::new(), Vec::new());
        while let Some((row, cell)) = self.overlay.first_from(Bound::Excluded(&last)) {
            let cell = cell.map(<[u8]>::to_vec);
            last = row.to_vec();
            if self.spares_row(&last) {
                spared.push((last.clone(), cell));
            }
            self.context.spawner.pace().await;
        }
        spared
    }

    /// Repeats writes that a flush has discarded.
    pub async fn restore_writes(&mut self, writes: Writes) {
        for (row, cell) in writes {
            self.overlay.insert(&row, cell);
            self.context.spawner.pace().await;
        }
    }
}
