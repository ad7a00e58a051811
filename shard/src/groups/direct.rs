//! Answers the reads of this core's connections at once, without a message or a queue.
//!
//! The caller begins a window, adds the keys of its reads, prefetches their rows, and answers the reads. It must not call anything
//! else in between. So each group checks its lease, epoch and gate once per window.

use pinion_state::operation::Operation;
use pinion_state::{Key, PendingRead, Prefetch, Read, Reading, Reply, ReplyError, ReplyTo, Row};
use pinion_wal::GroupId;

use super::Groups;
use crate::group::Visit;

/// A window remembers this many groups.
const VISITS: usize = 16;

/// The groups that the current window has visited, in a direct-mapped cache with their indexes.
#[derive(Default)]
pub(super) struct Visits {
    slots: [(GroupId, usize, Visit); VISITS],
    /// One bit for each slot of this window.
    used: u16,
    follow_writes: bool,
}

/// A key that its group can serve now.
pub struct DirectKey<'a> {
    prefetch: Prefetch<'a>,
    /// The index of its group.
    at: usize,
    /// See [`Visit`].
    times_ms: [u64; 2],
}

impl DirectKey<'_> {
    /// Whether a read of this key alone would judge expiry by a time that lags.
    #[inline]
    #[must_use]
    pub const fn lags(&self) -> bool {
        self.times_ms[0] != self.times_ms[1]
    }
}

/// The keys of a window, in the order of its reads.
pub type Window<'a> = Vec<DirectKey<'a>>;

impl Groups {
    /// Begins a window. `follows_writes` says whether its connection has writes that are not answered.
    #[inline]
    pub const fn begin_window(&mut self, follows_writes: bool) {
        (self.visits.used, self.visits.follow_writes) = (0, follows_writes);
    }

    #[inline(always)]
    fn visit(&mut self, group: GroupId, epoch: u64) -> Option<(usize, Visit)> {
        let slot = group.0 as usize % VISITS;
        if self.visits.used & 1 << slot == 0 || self.visits.slots[slot].0 != group {
            self.visit_first(group, epoch)?;
        }
        let (_, at, visit) = self.visits.slots[slot];
        Some((at, visit))
    }

    #[inline(never)]
    fn visit_first(&mut self, group: GroupId, epoch: u64) -> Option<()> {
        let (at, slot) =
            (self.position_of(group).filter(|_| self.stopped.is_none())?, group.0 as usize % VISITS);
        let (moment, time_ms) = (self.env.moment(None), self.env.time_ms);
        let visit = self.members[at].group.visit(epoch, self.visits.follow_writes, &moment, time_ms)?;
        self.visits.slots[slot] = (group, at, visit);
        self.visits.used |= 1 << slot;
        Some(())
    }

    /// Adds a key to a window, with the operation that reads its elements. Returns false if its read would have to wait.
    #[inline(always)]
    pub fn add_direct<'a>(
        &mut self,
        (group, epoch): (GroupId, u64),
        database: u8,
        (key, operation): (Key<'a>, Option<Operation<'a>>),
        window: &mut Window<'a>,
    ) -> bool {
        let Some((at, visit)) = self.visit(group, epoch) else { return false };
        let group = &mut self.members[at].group;
        if visit.checks_keys() && !group.is_readable(&visit, &key) {
            return false;
        }
        let times_ms = [visit.time_ms, visit.latest_ms];
        let added = window.push_mut(DirectKey { prefetch: Prefetch::of(key, operation), at, times_ms });
        group.machine.apply.locate(database, &key, &mut added.prefetch);
        true
    }

    /// Ends the keys of a window, and prefetches their rows in rounds. Short loops let the cache misses overlap.
    #[inline]
    pub fn prefetch_direct(&self, keys: &mut [DirectKey<'_>]) {
        keys.iter_mut().for_each(|key| key.prefetch.hash_row());
        if keys.len() < 2 {
            return;
        }
        let tree = |at: usize| self.members[at].group.machine.apply.tree();
        keys.iter().for_each(|key| key.prefetch.begin(tree(key.at)));
        let advance = |more, key: &mut DirectKey<'_>| key.prefetch.advance(tree(key.at)) | more;
        while keys.iter_mut().fold(false, advance) {}
    }

    /// Passes the reply of a read in one group to `out`. None of its `keys` may [lag](DirectKey::lags). If the read needs
    /// the disk, it returns a task with a snapshot of this moment.
    #[inline(always)]
    pub fn read_direct<'a>(
        &self,
        (database, read): (u8, &Read<'a>),
        keys: &[DirectKey<'a>],
        out: impl FnMut(Reply<'_>),
    ) -> Option<PendingRead> {
        let (first, only_key) = (&keys[0], (keys.len() == 1).then(|| &keys[0].prefetch));
        let apply = &self.members[first.at].group.machine.apply;
        apply.answer(
            &Reading { read, database, only_key, at: apply.published(), time_ms: first.times_ms[0] },
            out,
        )
    }

    /// The length of a key's value, if it is whole in one row in memory. A missing key has the length 0.
    #[must_use]
    pub fn value_bytes(&self, key: &DirectKey<'_>) -> Option<usize> {
        let apply = &self.members[key.at].group.machine.apply;
        let bytes = |row: Option<Row<'_>>| {
            row.map_or(Some(0), |row| row.generation.is_none().then_some(row.value.len()))
        };
        apply.with_row(&key.prefetch, apply.published(), key.times_ms[0], bytes).ok()?
    }

    /// The number of keys that a group has in a database, if it knows that and may answer at once.
    pub fn key_count(&mut self, (group, epoch): (GroupId, u64), database: u8) -> Option<u64> {
        let (at, visit) = self.visit(group, epoch).filter(|(_, visit)| !visit.checks_keys())?;
        let apply = &self.members[at].group.machine.apply;
        apply.key_count(database, apply.published(), visit.latest_ms)
    }

    /// Starts the task of a [direct read](Groups::read_direct). A later turn replies to `to`.
    pub fn finish_later(&self, keys: &[DirectKey<'_>], task: PendingRead, to: ReplyTo) {
        self.members[keys[0].at].group.machine.await_disk(task, to, ReplyError::Corrupt);
    }

    /// Passes the row of each key to `each`. No entry applies meanwhile, so the read is atomic without locks.
    ///
    /// Returns `None` if a row is not whole in memory, or if the groups may disagree on whether it has expired.
    #[inline]
    pub fn read_together(
        &self,
        keys: &[DirectKey<'_>],
        mut each: impl FnMut(Option<Row<'_>>) -> Option<()>,
    ) -> Option<()> {
        let widen =
            |[from, to]: [u64; 2], key: &DirectKey<'_>| [from.min(key.times_ms[0]), to.max(key.times_ms[1])];
        let ([earliest_ms, latest_ms], mut hits) = (keys.iter().fold([u64::MAX, 0], widen), 0);
        for key in keys {
            let apply = &self.members[key.at].group.machine.apply;
            let pass_on = |row: Option<Row<'_>>| match row {
                Some(row) if row.expired(latest_ms) => None,
                row => each(row.inspect(|_| hits += 1)),
            };
            apply.with_row(&key.prefetch, apply.published(), earliest_ms, pass_on).ok()??;
        }
        self.members[keys.first()?.at].group.machine.apply.lookups().add([keys.len() as u64 - hits, hits]);
        Some(())
    }

    /// Adds a read that was answered or started to the load of its groups. `read` is `None` if it may have several.
    #[inline]
    pub fn count_direct(&mut self, read: Option<&Read<'_>>, keys: &[DirectKey<'_>]) {
        let mut counted = 0_u64;
        for key in keys {
            // Beyond 64 groups on a core, a read may count in only one of two groups.
            let bit = 1 << (key.at % u64::BITS as usize);
            self.members[key.at].group.load.reads += u64::from(counted & bit == 0);
            counted |= bit;
        }
        self.sample_direct(read, keys.iter().map(|it| it.prefetch.key.bytes()));
    }
}
