//! Maps a key to the group that owns it, and to the core that hosts the group.

use std::ops::Range;
use std::sync::Arc;

use pinion_state::catalog::Catalog;
use pinion_state::transaction::Ranges;
use pinion_state::{Command, CoreId, FIRST_DATA_GROUP, Key, Layout, Read, SLOT_COUNT, Slot};
use pinion_wal::GroupId;
use rustc_hash::FxHashMap;

/// Where a group lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The group.
    pub group: GroupId,
    /// The core it lives on.
    pub core: CoreId,
}

/// The routes of a node, as one version of the catalog has them. Clones share their memory.
///
/// A *place* is the position of a group in these routes. It means nothing in other routes.
#[derive(Clone, Debug)]
pub struct Routes {
    /// Per slot, the place of its group.
    by_slot: Arc<[u16]>,
    /// The groups that own slots, in the order of their slots, and then the others.
    all: Arc<[Route]>,
    /// The epoch of each.
    epochs: Arc<[u64]>,
    /// The number of groups that own slots, and the slot after the range of each.
    ranges: usize,
    ends: Arc<[u16]>,
    places: Arc<FxHashMap<GroupId, usize>>,
    /// The version of the catalog, and the first group id that it has not given out.
    version: u64,
    next_group: GroupId,
    /// The groups that jobs are about to create.
    planned: Arc<[GroupId]>,
    /// The cluster-wide setting `replication-factor`, if it was set.
    pub(crate) replication_factor: Option<u8>,
}

impl Routes {
    /// The routes that a layout was bootstrapped with.
    #[must_use]
    pub fn of(layout: &Layout) -> Self {
        Self::new(&Catalog::founded(layout), layout)
    }

    /// The routes of a catalog, on the cores of a layout.
    #[must_use]
    pub fn new(catalog: &Catalog, layout: &Layout) -> Self {
        let mut records = catalog.ranges();
        let (ranges, mut by_slot) = (records.len(), vec![0; usize::from(SLOT_COUNT)]);
        for (place, (_, record)) in (0..).zip(&records) {
            by_slot[record.slots.start.into()..record.slots.end.into()].fill(place);
        }
        let ends = records.iter().map(|(_, record)| record.slots.end).collect();
        let others = catalog.groups.iter().filter(|(_, record)| record.slots.is_empty());
        records.extend(others.map(|(id, record)| (GroupId(*id), record)));
        let in_jobs = catalog.running().flat_map(|(_, job)| job.groups());
        Self {
            by_slot: by_slot.into(),
            all: records.iter().map(|&(group, _)| Route { group, core: layout.core_of(group) }).collect(),
            epochs: records.iter().map(|(_, record)| record.epoch).collect(),
            ranges,
            ends,
            places: Arc::new(records.iter().map(|(group, _)| *group).zip(0..).collect()),
            version: catalog.version,
            next_group: GroupId(catalog.next_group),
            planned: in_jobs.filter(|id| !catalog.groups.contains_key(id)).map(GroupId).collect(),
            replication_factor: catalog
                .settings
                .get("replication-factor")
                .and_then(|it| u8::try_from(*it).ok()),
        }
    }

    /// The version of their catalog.
    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    /// Whether each slot has the same group, core and epoch in both.
    pub fn has_ranges_of(&self, other: &Self) -> bool {
        self.groups() == other.groups() && self.epochs[..self.ranges] == other.epochs[..other.ranges]
    }

    /// The place of a data group, with slots or without.
    #[inline]
    pub fn find(&self, group: GroupId) -> Option<usize> {
        // That is where a group stands as long as no range before it has changed.
        let founded = group.0.wrapping_sub(FIRST_DATA_GROUP.0) as usize;
        match self.all.get(founded) {
            Some(route) if route.group == group => Some(founded),
            _ => self.places.get(&group).copied(),
        }
    }

    /// The epoch that a request to a group carries.
    #[inline]
    pub fn epoch_of(&self, group: GroupId) -> u64 {
        self.find(group).map_or(0, |place| self.epochs[place])
    }

    /// Whether a group has existed, and is gone for ever.
    pub fn is_retired(&self, group: GroupId) -> bool {
        (FIRST_DATA_GROUP..self.next_group).contains(&group)
            && self.find(group).is_none()
            && !self.planned.contains(&group)
    }

    /// [`Routes::groups`], followed by the data groups without slots.
    pub fn all(&self) -> &[Route] {
        &self.all
    }

    /// The owner of a slot.
    #[must_use]
    #[inline]
    pub fn of_slot(&self, slot: Slot) -> Route {
        self.all[usize::from(self.by_slot[usize::from(slot.0)])]
    }

    /// The place of the group that owns a slot, among [`Routes::groups`].
    #[must_use]
    #[inline]
    pub fn place_of(&self, slot: Slot) -> u32 {
        u32::from(self.by_slot[usize::from(slot.0)])
    }

    /// The route at a place.
    #[inline]
    #[must_use]
    pub fn at(&self, place: u32) -> Route {
        self.all[place as usize]
    }

    /// The group at a place, with its epoch.
    #[inline]
    #[must_use]
    pub fn target_at(&self, place: u32) -> (GroupId, u64) {
        (self.at(place).group, self.epochs[place as usize])
    }

    /// The route of a data group. Core 0 refuses the requests for one that is not known.
    pub(crate) fn of_group(&self, group: GroupId) -> Route {
        self.find(group).map_or(Route { group, core: CoreId(0) }, |place| self.all[place])
    }

    /// The owner of a key.
    #[must_use]
    #[inline]
    pub fn of_key(&self, key: &Key<'_>) -> Route {
        self.of_slot(key.slot())
    }

    /// The group that owns all these slots, if one does.
    pub fn owner_of(&self, slots: std::ops::RangeInclusive<Slot>) -> Option<Route> {
        Some(self.of_slot(*slots.start())).filter(|&route| route == self.of_slot(*slots.end()))
    }

    /// The groups that own slots, in the order of their slots.
    #[must_use]
    pub fn groups(&self) -> &[Route] {
        &self.all[..self.ranges]
    }

    /// Whether there is one data group only: then commands may name keys of several slots, as on a single Redis.
    #[must_use]
    pub const fn is_single(&self) -> bool {
        self.ranges == 1
    }

    /// The slots of the group at a place in [`Routes::groups`].
    #[must_use]
    pub fn slots_of(&self, place: usize) -> Range<u16> {
        let start = if place == 0 { 0 } else { self.ends[place - 1] };
        start..self.ends[place]
    }

    /// Where a scan goes on after the group that owns `slot`: the cursor of the next range; 0 after the last.
    #[must_use]
    pub fn cursor_after(&self, slot: Slot) -> u64 {
        let end = self.ends[usize::from(self.by_slot[usize::from(slot.0)])];
        if end >= SLOT_COUNT { 0 } else { u64::from(end) << 48 }
    }
}

/// Routes as a coordinator uses them.
pub struct Owners {
    routes: Routes,
    groups: Vec<GroupId>,
}

impl Owners {
    pub fn of(routes: &Routes) -> std::rc::Rc<Self> {
        Self { routes: routes.clone(), groups: routes.groups().iter().map(|route| route.group).collect() }
            .into()
    }
}

impl Ranges for Owners {
    fn group_of(&self, slot: Slot) -> GroupId {
        // A short search is faster than the table of all slots, which jobs push out of the CPU's cache.
        match &*self.routes.ends {
            ends if ends.len() <= 64 => self.groups[ends.partition_point(|end| *end <= slot.0)],
            _ => self.routes.of_slot(slot).group,
        }
    }

    fn groups(&self) -> &[GroupId] {
        &self.groups
    }

    fn range_of(&self, group: GroupId) -> Option<(Range<u16>, u64)> {
        let place = self.routes.find(group).filter(|place| *place < self.routes.ranges)?;
        Some((self.routes.slots_of(place), self.routes.epochs[place]))
    }
}

/// The key of a write that has one; `None` for those over lists, or over everything.
#[must_use]
#[inline]
pub const fn key_of_write<'a>(command: &Command<'a>) -> Option<Key<'a>> {
    match *command {
        Command::Set { key, .. }
        | Command::Append { key, .. }
        | Command::SetRange { key, .. }
        | Command::SetBit { key, .. }
        | Command::BitField { key, .. }
        | Command::IncrBy { key, .. }
        | Command::IncrByFloat { key, .. }
        | Command::GetDel { key }
        | Command::GetEx { key, .. }
        | Command::Expire { key, .. }
        | Command::Persist { key } => Some(key),
        Command::Del { .. }
        | Command::MSet { .. }
        | Command::Transfer { .. }
        | Command::BitOp { .. }
        | Command::FlushAll => None,
    }
}

/// The key of a read that has one; `None` for those over lists, or over everything.
#[must_use]
#[inline]
pub const fn key_of_read<'a>(read: &Read<'a>) -> Option<Key<'a>> {
    read.single_key()
}

/// Bytes of the arguments of a write, and of what stands between them in a batch.
#[must_use]
pub fn argument_bytes(command: &Command<'_>) -> usize {
    let value = match *command {
        Command::Set { value, .. }
        | Command::Append { value, .. }
        | Command::SetRange { value, .. }
        | Command::BitField { fields: value, .. }
        | Command::IncrByFloat { delta: value, .. } => value.len(),
        Command::Del { keys: items }
        | Command::MSet { pairs: items, .. }
        | Command::Transfer { keys: items, .. }
        | Command::BitOp { keys: items, .. } => items.iter().map(|item| item.len() + 4).sum(),
        _ => 0,
    };
    value + key_of_write(command).map_or(0, |key| key.bytes().len())
}

#[cfg(test)]
mod tests {
    use pinion_state::layout::{Bootstrap, Wanted};
    use pinion_state::{ClusterId, NodeId};

    use super::*;

    fn routes(cores: u16, groups: u32) -> (Layout, Routes) {
        let bootstrap = Bootstrap::alone(ClusterId(1), NodeId(1));
        let layout = Layout::found(&Wanted { cores, groups: Some(groups), bootstrap });
        let routes = Routes::of(&layout);
        (layout, routes)
    }

    #[test]
    fn every_slot_goes_to_the_group_of_the_layout() {
        for (cores, groups) in [(1, 1), (2, 8), (3, 7)] {
            let (layout, routes) = routes(cores, groups);
            for slot in (0..SLOT_COUNT).map(Slot) {
                let spec = layout.group_of(slot);
                assert_eq!(routes.of_slot(slot), Route { group: spec.id, core: spec.core });
            }
        }
    }

    #[test]
    fn a_scan_passes_every_range_once_and_ends() {
        let (_, routes) = routes(2, 8);
        let (mut cursor, mut seen) = (0u64, Vec::new());
        loop {
            let slot = pinion_state::ScanPosition(cursor).slot();
            seen.push(routes.of_slot(slot).group);
            cursor = routes.cursor_after(slot);
            if cursor == 0 {
                break;
            }
        }
        let all: Vec<GroupId> = routes.groups().iter().map(|route| route.group).collect();
        assert_eq!(seen, all);
    }
}
