//! Answers the reads of this core's connections at once, without a message or a queue.
//!
//! The caller begins a window, prepares its reads, prefetches their rows, and answers them. It must not call anything
//! else in between. So each group checks its lease, epoch and gate once per window.

use pinion_state::limits::PREFETCH_COMMANDS;
use pinion_state::{Apply, Key, PendingRead, Prepared, Read, Replies, ReplyError, ReplyTo, Row};
use pinion_wal::GroupId;
use smallvec::SmallVec;

use super::Groups;
use crate::group::Visit;

/// A window remembers this many groups.
const VISITS: usize = 16;

/// The groups that the current window has visited, in a direct-mapped cache with their indexes.
#[derive(Default)]
pub(super) struct Visits {
    slots: [Option<(GroupId, usize, Visit)>; VISITS],
    /// One bit for each slot of this window.
    used: u16,
    follow_writes: bool,
}

/// A read that its group can serve now.
pub struct DirectRead<'a> {
    prepared: Prepared<'a>,
    /// The index of its group.
    at: usize,
    time_ms: u64,
}

/// The prepared reads of a window.
pub type Window<'a> = SmallVec<DirectRead<'a>, PREFETCH_COMMANDS>;

impl Groups {
    /// Begins a window. `follows_writes` says whether its connection has writes that are not answered.
    #[inline]
    pub const fn begin_window(&mut self, follows_writes: bool) {
        (self.visits.used, self.visits.follow_writes) = (0, follows_writes);
    }

    #[inline]
    fn visit(&mut self, group: GroupId, epoch: u64) -> Option<(usize, Visit)> {
        let slot = group.0 as usize % VISITS;
        match self.visits.slots[slot] {
            Some((known, at, visit)) if known == group && self.visits.used & 1 << slot != 0 => {
                Some((at, visit))
            }
            _ => self.visit_first(group, epoch),
        }
    }

    #[inline(never)]
    fn visit_first(&mut self, group: GroupId, epoch: u64) -> Option<(usize, Visit)> {
        let (at, slot) =
            (self.position_of(group).filter(|_| self.stopped.is_none())?, group.0 as usize % VISITS);
        let (moment, time_ms) = (self.env.moment(None), self.env.time_ms);
        let visit = self.members[at].group.visit(epoch, self.visits.follow_writes, &moment, time_ms)?;
        self.visits.slots[slot] = Some((group, at, visit));
        self.visits.used |= 1 << slot;
        Some((at, visit))
    }

    /// Adds a read that names all its keys to a window. Returns false if it would have to wait.
    #[inline]
    pub fn prepare_direct<'a>(
        &mut self,
        (group, epoch): (GroupId, u64),
        database: u8,
        read: Read<'a>,
        window: &mut Window<'a>,
    ) -> bool {
        let Some((at, visit)) = self.visit(group, epoch).filter(|(_, it)| it.time_ms == it.latest_ms) else {
            return false;
        };
        let group = &mut self.members[at].group;
        if visit.checks_keys() && !group.may_read_keys(&visit, &read) {
            return false;
        }
        window.push(DirectRead {
            prepared: group.machine.apply.prepare_in(database, read),
            at,
            time_ms: visit.time_ms,
        });
        true
    }

    /// Prefetches the rows of a window in rounds, so that their cache misses overlap.
    #[inline]
    pub fn prefetch_direct(&self, reads: &mut [DirectRead<'_>]) {
        let touch = |more, read: &mut DirectRead<'_>| {
            self.members[read.at].group.machine.apply.touch(&mut read.prepared) | more
        };
        while reads.iter_mut().fold(false, touch) {}
    }

    /// Passes the reply of a read to `out`. If the read needs the disk, it returns a task with a snapshot of this moment.
    #[inline]
    pub fn read_direct(
        &self,
        read: &DirectRead<'_>,
        to: ReplyTo,
        out: &mut dyn Replies,
    ) -> Option<PendingRead> {
        let apply = &self.members[read.at].group.machine.apply;
        apply.read_dyn(&read.prepared, apply.published(), read.time_ms, to, out)
    }

    /// Starts such a task. A later turn replies to `to`.
    pub fn finish_later(&self, read: &DirectRead<'_>, task: PendingRead, to: ReplyTo) {
        self.members[read.at].group.machine.await_disk(task, to, ReplyError::Corrupt);
    }

    /// Adds a read that was answered or started to the load of its group.
    #[inline]
    pub fn count_direct(&mut self, read: &DirectRead<'_>) {
        self.members[read.at].group.load.reads += 1;
        self.sample_read(read.at, &read.prepared);
    }

    /// Passes the row of each key to `each`. `groups` has the group of each key and its epoch. No entry applies
    /// meanwhile, so the read is atomic without locks. After `None`, discard the rows.
    pub fn read_together(
        &mut self,
        keys: &[Key<'_>],
        groups: &[(GroupId, u64)],
        database: u8,
        each: &mut dyn FnMut(Option<Row<'_>>) -> Option<()>,
    ) -> Option<()> {
        let mut places = SmallVec::<usize, 16>::with_capacity(keys.len());
        let (mut earliest_ms, mut latest_ms) = (u64::MAX, 0);
        for (key, &(group, epoch)) in keys.iter().zip(groups) {
            let (at, visit) = self.visit(group, epoch)?;
            (earliest_ms, latest_ms) = (earliest_ms.min(visit.time_ms), latest_ms.max(visit.latest_ms));
            let is_readable = !visit.checks_keys() || self.members[at].group.is_readable(&visit, key);
            places.push(is_readable.then_some(at)?);
        }
        let machines: SmallVec<&Apply, 16> =
            places.iter().map(|&at| &self.members[at].group.machine.apply).collect();
        Apply::read_together(keys, &machines, database, earliest_ms..=latest_ms, each)?;
        drop(machines);
        // The command counts once in each of its groups.
        places.sort_unstable();
        places.dedup();
        places.into_iter().for_each(|at| self.members[at].group.load.reads += 1);
        self.sample_keys(keys);
        Some(())
    }
}
