//! Entries that Raft counts as there, and that only the log has.

use pinion_state::ReplicaId;
use pinion_wal::LogIndex;
use raft::eraftpb::Entry;

use super::Node;

impl Node {
    /// Takes entries that are applied out of memory, as few as leave `bytes`.
    pub fn evict(&mut self, bytes: usize) {
        let applied = LogIndex(self.raw.raft.raft_log.applied);
        self.raw.mut_store().evict(bytes, applied);
    }

    /// Estimates the payload of the entries in memory and of the evicted ones.
    pub(crate) fn kept_bytes(&self) -> u64 {
        self.raw.store().kept_bytes()
    }

    /// The last entry that is not in memory.
    #[must_use]
    pub fn evicted(&self) -> LogIndex {
        self.raw.store().evicted().index
    }

    /// The entry that this replica would send to another one now, had it not been evicted.
    #[must_use]
    pub fn awaited_by(&self, replica: ReplicaId) -> Option<LogIndex> {
        if let Some((request, next)) = self.unserved.as_deref() {
            return (request.from == replica.0 && self.raw.store().is_evicted(*next)).then_some(*next);
        }
        let progress = self.raw.raft.prs().get(replica.0).filter(|_| self.is_leader())?;
        let next = LogIndex(progress.next_idx);
        (!progress.is_paused() && self.raw.store().is_evicted(next)).then_some(next)
    }

    /// Sends another replica what it [awaits](Node::awaited_by) of these, which the log gave for indexes that were evicted before.
    pub fn send_evicted(&mut self, to: ReplicaId, entries: Vec<Entry>) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        let lent = first.index..=last.index;
        self.raw.mut_store().lend(entries);
        while self.awaited_by(to).is_some_and(|next| lent.contains(&next.0)) {
            match self.unserved.take() {
                Some(unserved) => _ = self.step(unserved.0),
                None => self.raw.raft.send_append(to.0),
            }
        }
        self.raw.mut_store().lend(Vec::new());
    }
}
