//! Identities and positions within a log.

use crate::newtype;

use super::format::BLOCK_PAYLOAD_BYTES;

newtype! {
    /// How many records were appended since the log was opened: a record is durable when the stable position has
    /// reached the one that its append answered.
    pub Position(u64)
}
newtype! {
    /// The number of an open of a log. Raised durably before the first append of each open.
    pub Incarnation(u64)
}
newtype! {
    /// How often the records of a group have moved from one log to another. Of two logs that hold a group, the one
    /// with the higher home epoch is its home.
    pub HomeEpoch(u32)
}
newtype! {
    /// The number of a use of a segment: later uses, of the same file or of others, have higher numbers.
    pub(super) Epoch(u64)
}
newtype! {
    /// The number of a block in the life of the log, across segments.
    pub(super) BlockNumber(u64)
}

impl BlockNumber {
    pub const fn plus(self, blocks: u64) -> Self {
        Self(self.0 + blocks)
    }
}

/// A byte among the records of the log: its block, and how many bytes of records stand before it there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address(u64);

impl Address {
    const OFFSET_BITS: u32 = BLOCK_PAYLOAD_BYTES.ilog2() + 1;

    pub const fn of(block: BlockNumber) -> Self {
        Self(block.0 << Self::OFFSET_BITS)
    }

    pub const fn block(self) -> BlockNumber {
        BlockNumber(self.0 >> Self::OFFSET_BITS)
    }

    pub const fn offset(self) -> usize {
        (self.0 % (1 << Self::OFFSET_BITS)) as usize
    }

    /// So many bytes of records further on in its flush.
    pub const fn plus(self, bytes: usize) -> Self {
        let offset = self.offset() + bytes;
        let block = self.block().plus((offset / BLOCK_PAYLOAD_BYTES) as u64);
        Self(Self::of(block).0 + (offset % BLOCK_PAYLOAD_BYTES) as u64)
    }
}

/// Where a record, or a flush, starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Start {
    pub epoch: Epoch,
    pub address: Address,
}
