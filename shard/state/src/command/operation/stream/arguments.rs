//! Entry ids, and the other argument types of the stream operations.

use super::codec::{put_ordered, take_ordered};
use crate::encoding::row::RowError;

/// The id of a stream entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    /// Usually a Unix time in milliseconds.
    pub ms: u64,
    /// Orders the entries of one millisecond.
    pub sequence: u64,
}

impl Id {
    /// `0-0`, which no entry has.
    pub const MIN: Self = Self { ms: 0, sequence: 0 };
    /// The greatest id.
    pub const MAX: Self = Self { ms: u64::MAX, sequence: u64::MAX };
    /// The error for an argument that is not an id.
    pub const INVALID: &'static str = "ERR Invalid stream ID specified as stream command argument";

    /// The smallest greater id.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        self.wide().checked_add(1).map(Self::from_wide)
    }

    /// The greatest smaller id.
    #[must_use]
    pub fn previous(self) -> Option<Self> {
        self.wide().checked_sub(1).map(Self::from_wide)
    }

    const fn wide(self) -> u128 {
        (self.ms as u128) << 64 | self.sequence as u128
    }

    const fn from_wide(wide: u128) -> Self {
        Self { ms: (wide >> 64) as u64, sequence: wide as u64 }
    }

    /// Bytes that sort like the id.
    pub(super) fn key(self) -> Vec<u8> {
        let mut key = Vec::with_capacity(18);
        put_ordered(&mut key, self.ms);
        put_ordered(&mut key, self.sequence);
        key
    }

    pub(super) fn from_key(key: &[u8]) -> Result<Self, RowError> {
        let mut rest = key;
        let (ms, sequence) = take_ordered(&mut rest).zip(take_ordered(&mut rest)).ok_or(RowError::of(key))?;
        Ok(Self { ms, sequence })
    }
}

impl std::fmt::Display for Id {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.ms, self.sequence)
    }
}

/// The id that XADD asks for.
#[derive(Clone, Copy, Debug)]
pub enum NewId {
    /// `*`: from the clock.
    Automatic,
    /// `ms-*`: the next one within this millisecond.
    Within(u64),
    /// Exactly this one.
    Exact(Id),
}

/// The place in a stream after which a reader or a group continues.
#[derive(Clone, Copy, Debug)]
pub enum Position {
    /// After this id.
    After(Id),
    /// `$`: after the last id of the stream.
    End,
    /// `>`: after the last id that the group has delivered.
    Undelivered,
    /// Not an id. Redis reports this only after it has checked the key.
    Invalid,
}

/// What XDELEX and XACKDEL do about the consumer groups that still refer to an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum References {
    /// KEEPREF: the entry stays in their pending lists.
    Keep,
    /// DELREF: it leaves their pending lists.
    Delete,
    /// ACKED: the entry is not deleted until every group has read and acknowledged it.
    Respect,
}

/// Which entries a trim keeps.
#[derive(Clone, Copy, Debug)]
pub enum Keep {
    /// MAXLEN: this many of the newest.
    Newest(u64),
    /// MINID: those with this id or a greater one.
    From(Id),
}

/// The trimming options of XADD and XTRIM.
#[derive(Clone, Copy, Debug)]
pub struct Trim {
    /// The threshold.
    pub keep: Keep,
    /// `None` for an exact trim. An approximate trim removes whole blocks, and at most this many entries.
    pub limit: Option<u64>,
}

/// The delivery time that XCLAIM records.
#[derive(Clone, Copy, Debug)]
pub enum DeliveryTime {
    /// This many milliseconds ago.
    Idle(i64),
    /// This Unix time in milliseconds.
    At(i64),
}

/// The options of XCLAIM.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// Entries that were delivered more recently are not claimed.
    pub min_idle_ms: u64,
    /// IDLE or TIME.
    pub time: DeliveryTime,
    /// RETRYCOUNT.
    pub deliveries: Option<u64>,
    /// FORCE.
    pub force: bool,
    /// JUSTID.
    pub just_id: bool,
    /// LASTID, or [`Id::MIN`].
    pub last_id: Id,
}

struct_arguments! {
    Id { ms, sequence }
    Trim { keep, limit }
    Claim { min_idle_ms, time, deliveries, force, just_id, last_id }
}

enum_arguments! {
    NewId { 0 Automatic, 1 Within(ms), 2 Exact(id) }
    Position { 0 After(id), 1 End, 2 Undelivered, 3 Invalid }
    Keep { 0 Newest(count), 1 From(id) }
    References { 0 Keep, 1 Delete, 2 Respect }
    DeliveryTime { 0 Idle(ms), 1 At(ms) }
}
