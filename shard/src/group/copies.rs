//! How far the replicas of a group are: what its leader answers to [`Read::Copies`](pinion_state::Read::Copies).

use pinion_state::limits::MEMBERS_MAX;
use pinion_wal::LogIndex;

/// The commit index of a group, and the last durable entry of each replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copies {
    /// No write that was answered before the question came stands behind this entry.
    pub committed: LogIndex,
    /// The last entry that each replica has on its disk, falling: `n + 1` replicas have `held[n]`. 0 where there is none.
    pub held: [LogIndex; MEMBERS_MAX],
}

impl Copies {
    /// Of replicas in any order.
    pub(crate) fn new(committed: LogIndex, replicas: impl Iterator<Item = LogIndex>) -> Self {
        let mut all: Vec<LogIndex> = replicas.collect();
        all.sort_unstable_by(|one, other| other.cmp(one));
        Self { committed, held: std::array::from_fn(|place| all.get(place).copied().unwrap_or(LogIndex(0))) }
    }

    /// `committed`, then `held`, each as eight bytes with the lowest first.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        std::iter::once(self.committed).chain(self.held).flat_map(|index| index.0.to_le_bytes()).collect()
    }

    /// What a leader has answered; `None`: it makes no sense. A leader has committed an entry of its own.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (words, []) = bytes.as_chunks() else { return None };
        let mut indexes = words.iter().map(|word| LogIndex(u64::from_le_bytes(*word)));
        let committed = indexes.next().filter(|committed| committed.0 > 0)?;
        Some(Self::new(committed, indexes))
    }
}
