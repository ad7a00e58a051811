//! Counts the keys of a core's replicas for INFO: exactly for small databases, else by estimate.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use pinion_io::collect::CollectTree as _;
use pinion_io::task::{Class, Join};
use pinion_state::apply::DatabaseMap;
use pinion_state::census::{Census, Point, Snapshot};
use pinion_state::limits::EXACT_COUNT_KEYS_MAX;
use pinion_state::{KeyCount, KeyCounts};
use pinion_wal::GroupId;

use super::Groups;
use crate::limits::{COUNT_ROWS_MAX, SURVEY_ROWS};

/// The fewest rows that each replica surveys at a time, however many replicas there are.
const SURVEY_ROWS_MIN: usize = 64;

/// A count in progress. Dropping it ends the work.
pub struct Counting {
    shared: Rc<Shared>,
    task: Join<()>,
    databases: DatabaseMap,
    slots: u32,
    time_ms: u64,
}

/// What a count shares with its task.
struct Shared {
    /// The census of each replica, with the number of rows in its tables.
    censuses: Vec<(Rc<RefCell<Census>>, u64)>,
    /// The databases that have been counted exactly.
    exact: RefCell<KeyCounts>,
    /// The rows that may still be read.
    work_left: Cell<usize>,
}

impl Counting {
    /// Whether waiting longer would improve nothing.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.task.is_finished()
    }

    /// The best counts known so far.
    #[must_use]
    pub fn counts(&self) -> KeyCounts {
        let mut counts = self.shared.estimates();
        counts.extend(self.shared.exact.borrow().iter());
        counts.into_iter().map(|(id, count)| (self.databases.number_of(id), count)).collect_tree()
    }

    /// This node's time when it began, on the scale of the expiry times.
    #[must_use]
    pub const fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The number of slots that it covers. A group without a working replica on this core has none.
    #[must_use]
    pub const fn slots(&self) -> u32 {
        self.slots
    }
}

impl Drop for Counting {
    fn drop(&mut self) {
        self.shared.work_left.set(0);
    }
}

impl Groups {
    /// Begins to count the keys in the selected groups, as this core's replicas have applied them.
    pub fn count_keys(&mut self, is_selected: &dyn Fn(GroupId) -> bool) -> Counting {
        let (mut censuses, mut snapshots, mut slots) = (Vec::new(), Vec::new(), 0);
        let mut databases = DatabaseMap::default();
        for at in 0..self.members.len() {
            let member = &mut self.members[at];
            if !member.group.keeps_keys() || member.group.outside.is_some() || !is_selected(member.group.id) {
                continue;
            }
            slots += member.group.machine.apply.state().slots().len() as u32;
            let (apply, census) = (&member.group.machine.apply, member.group.machine.apply.census().clone());
            databases = apply.state().databases.clone();
            let is_surveyed = census.borrow().is_surveyed();
            if is_surveyed && census.borrow().databases().next().is_none() {
                continue;
            }
            censuses.push((
                census,
                if is_surveyed { u64::MAX } else { apply.tree().metrics().level_rows.iter().sum() },
            ));
            snapshots.push((apply.snapshot(apply.published()), self.env.time_ms.max(apply.state().time_ms)));
            if !is_surveyed {
                member.reclamation.request_survey();
                self.mark(at);
            }
        }
        let shared =
            Rc::new(Shared { censuses, exact: RefCell::default(), work_left: Cell::new(COUNT_ROWS_MAX) });
        let task = self.env.spawner.spawn_join(Class::Client, shared.clone().run(snapshots));
        // An idle follower does not know the oracle's time.
        let time_ms = self.env.now.wall_ms.saturating_add_signed(self.cluster_members().time_shift_ms);
        Counting { shared, task, databases, slots, time_ms }
    }
}

impl Shared {
    fn estimates(&self) -> KeyCounts {
        let mut counts = KeyCounts::new();
        for (census, table_rows) in &self.censuses {
            let census = census.borrow();
            for database in census.databases() {
                counts.entry(database).or_default().add(census.estimate(database, *table_rows));
            }
        }
        counts
    }

    fn spend(&self, work: usize) {
        self.work_left.update(|left| left.saturating_sub(work));
    }

    /// Counts the small databases, smallest first. Each snapshot comes with the time for expiry.
    async fn run(self: Rc<Self>, snapshots: Vec<(Snapshot, u64)>) {
        self.survey(&snapshots).await;
        let by_size: BTreeSet<_> =
            self.estimates().iter().map(|(database, count)| (count.keys, *database)).collect_tree();
        for (_, database) in by_size.into_iter().take_while(|(keys, _)| *keys <= EXACT_COUNT_KEYS_MAX) {
            if let Some(count) = self.count(&snapshots, database).await {
                self.exact.borrow_mut().insert(database, count);
            }
        }
    }

    /// Advances the surveys in turn, with half of the work. That completes them if there are few keys.
    async fn survey(&self, snapshots: &[(Snapshot, u64)]) {
        let page_rows = (COUNT_ROWS_MAX / 8 / snapshots.len().max(1)).clamp(SURVEY_ROWS_MIN, SURVEY_ROWS);
        loop {
            let before = self.work_left.get();
            for (snapshot, _) in snapshots.iter().take_while(|_| self.work_left.get() > 0) {
                self.spend(snapshot.survey(page_rows).await.unwrap_or(0));
            }
            if self.work_left.get() == before || self.work_left.get() <= COUNT_ROWS_MAX / 2 {
                return;
            }
        }
    }

    /// Returns `None` if it runs out of work, or cannot read a row.
    async fn count(&self, snapshots: &[(Snapshot, u64)], database: u8) -> Option<KeyCount> {
        let mut count = KeyCount::default();
        for (snapshot, time_ms) in snapshots {
            let mut range = Point::range_of(database);
            while !range.is_empty() {
                if self.work_left.get() == 0 {
                    return None;
                }
                let counted = snapshot.count(range.clone(), *time_ms, SURVEY_ROWS).await.ok()?;
                self.spend(counted.work);
                count.add(counted.count);
                range.start = counted.end;
            }
        }
        Some(count)
    }
}
