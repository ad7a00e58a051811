//! The frames of [reads on replicas](crate::group::replica_reads).

use pinion_lsm::Timestamp;
use pinion_state::{ReplicaId, SLOT_COUNT};
use pinion_wal::{GroupId, LogIndex, Term};

use super::FrameError;
use crate::consensus::storage::LogPoint;
use crate::limits::VOUCH_KEYS_MAX;

/// A replica asks which state its reads may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Question {
    pub group: GroupId,
    pub from: ReplicaId,
    pub number: u64,
    /// The reads that it has served since its last question.
    pub reads: u64,
    /// The slot in which half of its load is reached.
    pub load_median: Option<u16>,
}

/// What a read at the leader would have seen at one moment after the question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vouch {
    pub group: GroupId,
    pub from: ReplicaId,
    /// The number of the question.
    pub number: u64,
    pub committed: LogPoint,
    /// The timestamp to read at.
    pub at: Timestamp,
    /// The time to judge expiry by.
    pub time_ms: u64,
    pub epoch: u64,
    /// Every token up to this timestamp was requested before that moment.
    pub issued: Timestamp,
    /// The positions of the keys that only the leader may serve. `None` stands for all keys.
    pub locked: Option<Vec<u64>>,
}

impl Question {
    pub(super) fn encode(&self) -> [u64; 10] {
        [
            self.from.0,
            self.number,
            self.reads,
            self.load_median.unwrap_or(SLOT_COUNT).into(),
            0,
            0,
            0,
            0,
            0,
            0,
        ]
    }

    pub(super) fn decode(group: GroupId, [from, number, reads, median, ..]: [u64; 10]) -> Self {
        let load_median = u16::try_from(median).ok().filter(|slot| *slot < SLOT_COUNT);
        Self { group, from: ReplicaId(from), number, reads, load_median }
    }
}

impl Vouch {
    pub(super) fn encode(&self) -> ([u64; 10], Vec<u8>) {
        let &Self { from, number, committed: LogPoint { index, term }, at, time_ms, epoch, issued, .. } =
            self;
        let locks_all = self.locked.is_none().into();
        let numbers = [from.0, number, index.0, term.0, at.0, time_ms, epoch, issued.0, locks_all, 0];
        (numbers, self.locked.iter().flatten().flat_map(|position| position.to_le_bytes()).collect())
    }

    pub(super) fn decode(group: GroupId, numbers: [u64; 10], data: &[u8]) -> Result<Self, FrameError> {
        let [from, number, index, term, at, time_ms, epoch, issued, locks_all, _] = numbers;
        let (positions, rest) = data.as_chunks();
        if !rest.is_empty() || positions.len() > VOUCH_KEYS_MAX {
            return Err(FrameError::Value("list of locked keys"));
        }
        Ok(Self {
            group,
            from: ReplicaId(from),
            number,
            committed: LogPoint { index: LogIndex(index), term: Term(term) },
            at: Timestamp(at),
            time_ms,
            epoch,
            issued: Timestamp(issued),
            locked: (locks_all == 0).then(|| positions.iter().copied().map(u64::from_le_bytes).collect()),
        })
    }
}
