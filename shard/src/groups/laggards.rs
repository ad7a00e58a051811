//! What is kept for replicas that lack entries, and how they come by it.
//!
//! | entries | are | until |
//! |---|---|---|
//! | the newest | in memory | those of the core exceed [`Options::laggard_bytes_max`](super::Options::laggard_bytes_max) |
//! | older ones | evicted, and read back from the log | it asks for their segment, the disk is full, or a group has more than [`Options::laggard_entries_max`](super::Options::laggard_entries_max) |
//! | the oldest | dropped: who lacks them takes a [snapshot](super::snapshots) | |
//!
//! Each answer of a replica, to entries or to a heartbeat, lets one read begin: for one that is away nothing is read.

use std::collections::VecDeque;

use pinion_io::task::{Class, Join};
use pinion_state::ReplicaId;
use pinion_state::limits::{ENTRY_BYTES_MAX, LOG_READS_MAX};
use pinion_wal::{Entry, LogIndex, ReadError};

use super::open::raft_entry;
use super::{Groups, Member};

/// A replica on another node, and the place of its group among the members.
type Laggard = (usize, ReplicaId);

/// For whom the log of a core is read.
#[derive(Default)]
pub(super) struct Laggards {
    waiting: VecDeque<Laggard>,
    reads: Vec<Reading>,
    entries_read: u64,
}

struct Reading {
    laggard: Laggard,
    /// Up to here entries were evicted when it began, and so committed. Later ones may be replaced meanwhile.
    evicted: LogIndex,
    task: Join<Result<Vec<Entry>, ReadError>>,
}

impl Laggards {
    /// Follows the members to their new places.
    pub fn renumber(&mut self, place_of: &impl Fn(usize) -> Option<usize>) {
        let moves = |(at, _): &mut Laggard| place_of(*at).map(|place| *at = place).is_some();
        self.waiting.retain_mut(moves);
        self.reads.retain_mut(|reading| moves(&mut reading.laggard));
    }

    /// Whether a read has ended since the last turn.
    pub fn have_news(&self) -> bool {
        self.reads.iter().any(|reading| reading.task.is_finished())
    }
}

impl Groups {
    /// Entries that this core has read from its log for other replicas since it was opened.
    #[must_use]
    pub const fn entries_read_back(&self) -> u64 {
        self.laggards.entries_read
    }

    /// Keeps entries within their budgets. Once in a tick.
    pub(super) fn keep_for_laggards(&mut self) {
        let (bytes_max, entries_max) =
            (self.env.options.laggard_bytes_max, self.env.options.laggard_entries_max);
        let kept = self.env.active_groups.awake.iter().map(|at| self.members[at].group.node.cached_bytes());
        let share = if kept.sum::<usize>() > bytes_max { bytes_max / self.members.len() } else { usize::MAX };
        for number in 0..self.env.active_groups.awake.len() {
            let at = self.env.active_groups.awake.get(number);
            if !self.members[at].group.state.is_running() {
                continue;
            }
            let Member { group, snapshots, .. } = &mut self.members[at];
            // A replica that is fed from the log catches up only if the next entries stay in memory during a read.
            let is_read = self.laggards.reads.iter().any(|reading| reading.laggard.0 == at);
            group.node.evict(share.saturating_add(if is_read { ENTRY_BYTES_MAX } else { 0 }));
            let surplus = LogIndex(group.node.evicted().0.saturating_sub(entries_max));
            if surplus > group.node.prev().index {
                // Who takes a snapshot needs the entries behind it.
                let in_tables = group.machine.apply.tree().flushed_index();
                group.node.drop_to(surplus.min(snapshots.needed_behind().unwrap_or(in_tables)));
                if surplus.0 > in_tables.0 + entries_max {
                    self.env.request_seal(&mut self.members[at].group);
                }
            }
            if self.env.wal.writable().is_err() {
                self.drop_oldest_evicted(at);
            }
        }
    }

    /// Keeps a group's entries in the oldest segment if a replica needs them to catch up. Returns whether it does.
    ///
    /// The log grows to twice its size for that. From halfway there, it copies these entries forward. The writes of
    /// other groups would otherwise displace them during each snapshot, and the replica would never catch up.
    pub(super) fn keep_for_catch_up(&mut self, at: usize) -> bool {
        let (Member { group, snapshots, .. }, wal) = (&self.members[at], &mut self.env.wal);
        let (bytes, normal_bytes) = (wal.retained_bytes(), self.env.options.wal.retained_bytes_max);
        // A replica whose last entry is one of these needs the oldest segment.
        let positions = group.node.prev().index..wal.last_in_oldest(group.id).unwrap_or_default();
        let is_offered = snapshots.needed_behind().is_some_and(|index| positions.contains(&index));
        let is_fed = group.feeds_follower_at(&positions, self.env.now.mono);
        let is_kept = (is_offered || is_fed) && bytes < 2 * normal_bytes;
        // Copies of a group that fills the log would free nothing.
        let is_small = group.node.kept_bytes() <= normal_bytes / 2;
        if is_kept
            && is_small
            && (is_fed || snapshots.has_given_pieces())
            && bytes >= normal_bytes + normal_bytes / 2
            && wal.rewrite_cost_bytes(group.id) <= 2 * normal_bytes
            && wal.writable().is_ok()
        {
            wal.rewrite(group.id);
        }
        is_kept
    }

    /// Gives up the evicted entries of a group that hold the oldest segment of the log, as far as tables have them. Answers whether there were any.
    pub(super) fn drop_oldest_evicted(&mut self, at: usize) -> bool {
        let member = &mut self.members[at];
        let in_tables = member.group.machine.apply.tree().flushed_index();
        let last = self.env.wal.last_in_oldest(member.group.id).unwrap_or_default();
        let last = last.min(member.group.node.evicted()).min(in_tables);
        let drops = member.group.state.is_running() && last > member.group.node.prev().index;
        if drops {
            member.group.node.drop_to(last);
            self.mark(at);
        }
        drops
    }

    /// Reads the log for a follower that has answered, or for a candidate, if it awaits evicted entries.
    pub(super) fn read_for(&mut self, at: usize, replica: ReplicaId) {
        let Laggards { waiting, reads, .. } = &mut self.laggards;
        if self.members[at].group.node.awaited_by(replica).is_some()
            && !waiting.contains(&(at, replica))
            && !reads.iter().any(|reading| reading.laggard == (at, replica))
        {
            waiting.push_back((at, replica));
        }
    }

    /// Sends what was read, and begins the next reads.
    pub(super) fn serve_laggards(&mut self) {
        while let Some(ended) = self.laggards.reads.iter().position(|reading| reading.task.is_finished()) {
            let reading = self.laggards.reads.remove(ended);
            self.send_read(&reading);
        }
        while self.laggards.reads.len() < LOG_READS_MAX
            && let Some(laggard @ (at, replica)) = self.laggards.waiting.pop_front()
        {
            let group = &self.members[at].group;
            let Some(first) = group.node.awaited_by(replica) else { continue };
            // A quorum may be waiting for this replica.
            let task = self
                .env
                .spawner
                .spawn_join(Class::Raft, self.env.wal.read_entries(group.id, first, ENTRY_BYTES_MAX));
            self.laggards.reads.push(Reading { laggard, evicted: group.node.evicted(), task });
        }
    }

    fn send_read(&mut self, &Reading { laggard: (at, to), evicted, ref task }: &Reading) {
        let member = &mut self.members[at];
        let Some(read) = task.take().filter(|_| member.group.state.is_running()) else { return };
        let (id, node) = (member.group.id, &mut member.group.node);
        match read {
            Ok(mut entries) => {
                entries.retain(|entry| entry.index <= evicted);
                self.laggards.entries_read += entries.len() as u64;
                node.send_evicted(to, entries.into_iter().map(raft_entry).collect());
            }
            Err(error) => {
                // Once tables have what these entries wrote, the log can do without them.
                node.drop_to(node.evicted());
                self.env.request_seal(&mut self.members[at].group);
                self.env.say(format!(
                    "entries of group {id} cannot be read from the log: {error}; who lacks them gets a snapshot; check the disk"
                ));
            }
        }
        self.mark(at);
    }
}
