//! The entries of a group that Raft may still ask for: the `Storage` that [`super::node`] gives to `raft`.
//!
//! An entry is pinned in memory from the moment it is appended until it is persisted and applied: Raft can fetch what it is about to
//! apply only synchronously. After that it may be evicted: its term stays here, and for a replica that lacks it the log has the rest.
//!
//! `prev <= evicted <= applied <= last`; entries are contiguous and their terms never fall.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

use pinion_wal::{LogIndex, Term};
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

/// The point below which entries are gone: the last one that was dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPoint {
    /// Its index; 0 before the first entry.
    pub index: LogIndex,
    /// Its term; 0 before the first entry.
    pub term: Term,
}

/// Entries, hard state and configuration of one group, as Raft sees them.
pub struct EntryCache {
    configuration: ConfState,
    hard_state: HardState,
    prev: LogPoint,
    /// Of the entries behind `prev` that are not in memory, the last one of each term.
    evicted: VecDeque<LogPoint>,
    /// Some of these, for the moment in which they are sent.
    lent: Vec<Entry>,
    /// Those behind the evicted ones.
    entries: VecDeque<Entry>,
    bytes: usize,
    /// An estimate of the payload of the evicted entries. Each dropped one counts with the mean size.
    evicted_bytes: u64,
    /// Replicas that Raft wanted to send entries to which are gone.
    behind: RefCell<BTreeSet<u64>>,
}

impl EntryCache {
    /// A cache whose entries follow `prev`.
    #[must_use]
    pub fn new(configuration: ConfState, hard_state: HardState, prev: LogPoint) -> Self {
        let (evicted, lent, entries, behind) = Default::default();
        Self { configuration, hard_state, prev, evicted, lent, entries, bytes: 0, evicted_bytes: 0, behind }
    }

    /// Adds entries; those that stand at their indexes or behind them are replaced.
    ///
    /// # Panics
    /// When the first one leaves a gap or lies among those that were dropped or evicted: entries there were applied.
    pub fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(
            first.index > self.evicted().index.0 && first.index <= self.last().index.0 + 1,
            "entry {} does not continue {}..={}",
            first.index,
            self.evicted().index.next(),
            self.last().index
        );
        while self.last().index.0 >= first.index {
            let gone = self.entries.pop_back().expect("the last entry lies behind the prefix");
            self.bytes -= gone.data.len();
        }
        for entry in entries {
            self.bytes += entry.data.len();
            self.entries.push_back(entry.clone());
        }
        debug_assert!(self.is_sound());
    }

    /// Forgets entries up to and including `to`.
    ///
    /// # Panics
    /// When `to` was never appended.
    pub fn drop_to(&mut self, to: LogIndex) {
        assert!(
            to <= self.last().index,
            "entry {to} was never appended: the last one is {}",
            self.last().index
        );
        while self.prev.index < to
            && let Some(&LogPoint { index, term }) = self.evicted.front()
        {
            let last = self.evicted().index.0;
            self.evicted_bytes = self.evicted_bytes / (last - self.prev.index.0) * (last - index.min(to).0);
            self.prev = LogPoint { index: index.min(to), term };
            self.evicted.pop_front_if(|last| last.index <= to);
        }
        while self.prev.index < to {
            let gone = self.entries.pop_front().expect("`to` is at most the last entry");
            self.bytes -= gone.data.len();
            self.prev = LogPoint { index: LogIndex(gone.index), term: Term(gone.term) };
        }
    }

    /// Takes as few entries out of memory as leave `bytes`, and none behind `to`.
    pub fn evict(&mut self, bytes: usize, to: LogIndex) {
        while self.bytes > bytes
            && let Some(gone) = self.entries.pop_front_if(|entry| entry.index <= to.0)
        {
            self.bytes -= gone.data.len();
            self.note_evicted(
                LogPoint { index: LogIndex(gone.index), term: Term(gone.term) },
                gone.data.len(),
            );
        }
    }

    /// Adds the entry after the evicted ones to them. It must not be in memory.
    pub(super) fn note_evicted(&mut self, entry: LogPoint, bytes: usize) {
        self.evicted_bytes += bytes as u64;
        self.evicted.pop_back_if(|last| last.term == entry.term);
        self.evicted.push_back(entry);
    }

    /// Frees what a burst of entries has left of the capacity.
    pub(super) fn shrink(&mut self) {
        self.entries.shrink_to(4 * self.entries.len().max(1));
    }

    /// The point below the first entry in memory.
    #[must_use]
    pub fn evicted(&self) -> LogPoint {
        self.evicted.back().copied().unwrap_or(self.prev)
    }

    /// Whether an entry is neither dropped nor in memory.
    #[must_use]
    pub fn is_evicted(&self, index: LogIndex) -> bool {
        self.prev.index < index && index <= self.evicted().index
    }

    /// Lets Raft find consecutive entries that were evicted, instead of those that were lent before.
    pub fn lend(&mut self, entries: Vec<Entry>) {
        self.lent = entries;
    }

    /// The replicas for which Raft has looked for entries that are gone, since the last call.
    pub fn take_behind(&self) -> BTreeSet<u64> {
        self.behind.take()
    }

    /// The last entry, or the dropped one before it when none is left.
    #[must_use]
    pub fn last(&self) -> LogPoint {
        let of = |entry: &Entry| LogPoint { index: LogIndex(entry.index), term: Term(entry.term) };
        self.entries.back().map_or_else(|| self.evicted(), of)
    }

    /// The last dropped entry.
    #[must_use]
    pub const fn prev(&self) -> LogPoint {
        self.prev
    }

    /// The term of an entry that is here (or just dropped).
    #[must_use]
    pub fn term_of(&self, index: LogIndex) -> Option<Term> {
        if index == self.prev.index {
            return Some(self.prev.term);
        }
        if self.is_evicted(index) {
            return Some(self.evicted[self.evicted.partition_point(|last| last.index < index)].term);
        }
        self.at(index.0).map(|entry| Term(entry.term))
    }

    /// Bytes of payload held.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Estimates the payload of all entries that are not dropped.
    pub(crate) const fn kept_bytes(&self) -> u64 {
        self.evicted_bytes + self.bytes as u64
    }

    /// The term, vote and commit index that were set last.
    pub(super) const fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    /// Notes the hard state that was handed out to be persisted.
    pub fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// An entry that is in memory.
    #[must_use]
    pub fn entry(&self, index: LogIndex) -> Option<&Entry> {
        self.at(index.0)
    }

    fn at(&self, index: u64) -> Option<&Entry> {
        let offset = index.checked_sub(self.evicted().index.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    fn is_sound(&self) -> bool {
        let points = std::iter::once((self.evicted().index.0, self.evicted().term.0))
            .chain(self.entries.iter().map(|e| (e.index, e.term)));
        let mut before: Option<(u64, u64)> = None;
        for (index, term) in points {
            if before.is_some_and(|(i, t)| index != i + 1 || term < t) {
                return false;
            }
            before = Some((index, term));
        }
        true
    }
}

impl Storage for EntryCache {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.configuration.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.prev.index.0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let limit = max_size.into().unwrap_or(u64::MAX);
        let mut total = 0_u64;
        let mut out = Vec::with_capacity(usize::try_from(high.saturating_sub(low)).unwrap_or(0).min(64));
        for index in low..high {
            let lent = || self.lent.get(usize::try_from(index.checked_sub(self.lent.first()?.index)?).ok()?);
            let entry = match self.at(index).or_else(lent) {
                Some(entry) => entry,
                None if !self.is_evicted(LogIndex(index)) => return Err(StorageError::Unavailable.into()),
                None if out.is_empty() => return Err(StorageError::LogTemporarilyUnavailable.into()),
                None => break,
            };
            total += entry.data.len() as u64 + 64;
            if total > limit && !out.is_empty() {
                break;
            }
            out.push(entry.clone());
        }
        Ok(out)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.prev.index.0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        self.term_of(LogIndex(index)).map(|term| term.0).ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.prev.index.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last().index.0)
    }

    fn snapshot(&self, _request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // Files are copied beside Raft, which then finds a replica with a longer log: it never has to hand one out.
        self.behind.borrow_mut().insert(to);
        Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, data: bytes::Bytes::from_static(b"payload"), ..Entry::default() }
    }

    fn cache() -> EntryCache {
        let prev = LogPoint { index: LogIndex(4), term: Term(1) };
        EntryCache::new(ConfState::default(), HardState::default(), prev)
    }

    #[test]
    fn entries_follow_the_prefix_and_a_new_term_replaces_the_suffix() {
        let mut cache = cache();
        cache.append(&[entry(5, 1), entry(6, 1), entry(7, 1)]);
        cache.append(&[entry(6, 2)]);
        assert_eq!(cache.last(), LogPoint { index: LogIndex(6), term: Term(2) });
        assert_eq!(cache.bytes(), 14);
        let got = cache.entries(5, 7, None, GetEntriesContext::empty(false)).unwrap();
        assert_eq!(got.iter().map(|e| (e.index, e.term)).collect::<Vec<_>>(), [(5, 1), (6, 2)]);
        assert_eq!(cache.entries(5, 7, Some(1), GetEntriesContext::empty(false)).unwrap().len(), 1);
        assert_eq!(cache.term(4).unwrap(), 1);
    }

    #[test]
    fn a_dropped_prefix_keeps_its_last_term_and_answers_compacted() {
        let mut cache = cache();
        cache.append(&[entry(5, 1), entry(6, 3), entry(7, 3)]);
        cache.drop_to(LogIndex(6));
        assert_eq!((cache.first_index().unwrap(), cache.last_index().unwrap()), (7, 7));
        assert_eq!(cache.term(6).unwrap(), 3);
        assert!(matches!(cache.term(5), Err(raft::Error::Store(StorageError::Compacted))));
        assert!(matches!(cache.term(8), Err(raft::Error::Store(StorageError::Unavailable))));
        let compacted = cache.entries(6, 8, None, GetEntriesContext::empty(false));
        assert!(matches!(compacted, Err(raft::Error::Store(StorageError::Compacted))));
    }

    #[test]
    fn evicted_entries_keep_their_terms_and_are_there_while_they_are_lent() {
        let mut cache = cache();
        let all = [entry(5, 1), entry(6, 3), entry(7, 3), entry(8, 4), entry(9, 4)];
        cache.append(&all);
        cache.evict(0, LogIndex(8));
        assert_eq!((cache.bytes(), cache.first_index().unwrap()), (7, 5));
        assert_eq!([4, 5, 6, 7, 8, 9].map(|index| cache.term(index).unwrap()), [1, 1, 3, 3, 4, 4]);
        let from = |cache: &EntryCache, low| cache.entries(low, 10, None, GetEntriesContext::empty(true));
        cache.lend(all[1..3].to_vec());
        assert_eq!(from(&cache, 5), Err(StorageError::LogTemporarilyUnavailable.into()));
        assert_eq!(from(&cache, 6).unwrap(), all[1..3]);
        cache.lend(all[3..4].to_vec());
        assert_eq!(from(&cache, 8).unwrap(), all[3..]);
        cache.drop_to(LogIndex(6));
        assert_eq!((cache.term(6).unwrap(), from(&cache, 6)), (3, Err(StorageError::Compacted.into())));
        assert_eq!(cache.kept_bytes(), 21);
        cache.drop_to(LogIndex(9));
        assert_eq!([cache.prev(), cache.evicted()], [cache.last(); 2]);
    }

    #[test]
    #[should_panic(expected = "does not continue")]
    fn a_gap_is_refused() {
        cache().append(&[entry(6, 1)]);
    }
}
