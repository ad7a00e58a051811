//! What a group stores about a [round of prepared commands](crate::transaction::round).

use std::sync::Arc;

use pinion_lsm::Timestamp;
use pinion_wal::GroupId;

use crate::Malformed;
use crate::encoding::take_array;

/// A set of the windows of a round. Windows whose numbers are equal modulo 64 share a bit.
pub type Windows = u64;

/// What a group has logged with its `Intend`, or else the sum of all such votes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// It orders the round among the other requests for its keys.
    pub stamp: Timestamp,
    /// The windows that have met a lock. No group executes them.
    pub dropped: Windows,
}

/// The part of a round in one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoundRecord {
    /// All groups of the round. The first is the primary.
    pub groups: Vec<GroupId>,
    /// A timestamp that was issued before the round began.
    pub started: Timestamp,
    /// The vote of this group while the round is `Prepared`, and then the sum of all votes.
    pub vote: Vote,
    pub progress: Progress,
    /// The encoded batch, and the number of the window of each command. Both are empty once it is resolved.
    pub batch: Arc<[u8]>,
    pub windows: Arc<[u8]>,
}

/// How far a round has come in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Prepared,
    /// Recovery has committed it at the primary.
    Decided,
    /// The batch with this timestamp has executed it.
    Resolved(Timestamp),
}

/// What a group says about a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has no record, and will log no `Intend`. It has issued this timestamp.
    Missing(Timestamp),
    /// The same, but recovery may have removed the decision.
    Forgotten,
    Prepared(Vote),
    /// The round has committed, and the group has still to execute it.
    Decided(Vote),
    Resolved(Vote),
}

impl Standing {
    pub fn encode(self) -> [u8; 17] {
        let (code, vote) = match self {
            Self::Missing(stamp) => (0, Vote { stamp, dropped: 0 }),
            Self::Forgotten => (1, Vote::default()),
            Self::Prepared(vote) => (2, vote),
            Self::Decided(vote) => (3, vote),
            Self::Resolved(vote) => (4, vote),
        };
        let mut bytes = [code; 17];
        bytes[1..].copy_from_slice(&vote.to_bits().to_le_bytes());
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (code, bits) = bytes.split_first()?;
        let vote = Vote::from_bits(u128::from_le_bytes(bits.try_into().ok()?));
        [
            Self::Missing(vote.stamp),
            Self::Forgotten,
            Self::Prepared(vote),
            Self::Decided(vote),
            Self::Resolved(vote),
        ]
        .get(usize::from(*code))
        .copied()
    }

    /// The sum of all votes, if the round has committed.
    pub const fn decision(self) -> Option<Vote> {
        if let Self::Decided(vote) | Self::Resolved(vote) = self { Some(vote) } else { None }
    }

    pub const fn is_missing(self) -> bool {
        matches!(self, Self::Missing(_) | Self::Forgotten)
    }
}

impl Vote {
    /// Adds the vote of another group.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { stamp: self.stamp.max(other.stamp), dropped: self.dropped | other.dropped }
    }

    /// Whether it drops the window with this number.
    pub const fn drops(self, window: u8) -> bool {
        self.dropped >> (window as u32 % Windows::BITS) & 1 == 1
    }

    pub const fn to_bits(self) -> u128 {
        (self.dropped as u128) << 64 | self.stamp.0 as u128
    }

    pub const fn from_bits(bits: u128) -> Self {
        Self { stamp: Timestamp(bits as u64), dropped: (bits >> 64) as u64 }
    }
}

impl RoundRecord {
    /// Whether the group holds intents on its keys.
    pub const fn is_open(&self) -> bool {
        !matches!(self.progress, Progress::Resolved(_))
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let (code, at) = match self.progress {
            Progress::Prepared => (0, Timestamp::ZERO),
            Progress::Decided => (1, Timestamp::ZERO),
            Progress::Resolved(at) => (2, at),
        };
        out.push(code);
        out.extend([at.0, self.started.0].map(u64::to_le_bytes).as_flattened());
        out.extend(self.vote.to_bits().to_le_bytes());
        for bytes in [&pack_groups(&self.groups)[..], &self.batch, &self.windows] {
            super::put_count(out, bytes.len());
            out.extend_from_slice(bytes);
        }
    }

    pub(super) fn decode(input: &mut &[u8]) -> Result<Self, Malformed> {
        let [code] = take_array(input)?;
        let mut timestamp = || take_array(input).map(|bytes| Timestamp(u64::from_le_bytes(bytes)));
        let (at, started) = (timestamp()?, timestamp()?);
        let progress = match code {
            0 => Progress::Prepared,
            1 => Progress::Decided,
            2 => Progress::Resolved(at),
            _ => return Err(Malformed),
        };
        let vote = Vote::from_bits(u128::from_le_bytes(take_array(input)?));
        let mut bytes = || {
            let len = u32::from_le_bytes(take_array(input)?);
            input.split_off(..len as usize).ok_or(Malformed)
        };
        let (groups, batch, windows) = (unpack_groups(bytes()?), bytes()?.into(), bytes()?.into());
        Ok(Self { groups, started, vote, progress, batch, windows })
    }
}

pub fn pack_groups(groups: &[GroupId]) -> Vec<u8> {
    groups.iter().flat_map(|group| group.0.to_le_bytes()).collect()
}

pub fn unpack_groups(bytes: &[u8]) -> Vec<GroupId> {
    bytes.as_chunks().0.iter().map(|bytes| GroupId(u32::from_le_bytes(*bytes))).collect()
}
