//! What the owner of a key answers, typed. The core that holds the connection turns it into the client's protocol.

mod change;

pub use change::{Change, Class, Interest};

use pinion_lsm::Timestamp;

use crate::CoreId;

/// An answer, or the head of one. Values are borrowed from where they stand: the receiver copies them once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply<'a> {
    /// OK.
    Ok,
    /// No value.
    Nil,
    /// A number.
    Int(i64),
    /// A value.
    Bulk(&'a [u8]),
    /// A status word.
    Simple(&'a [u8]),
    /// An error.
    Error(ReplyError),
    /// That many replies follow to the same [`ReplyTo`], before any other reply.
    Array(u32),
    /// A page of SCAN or DBSIZE. For SCAN that many bulks follow, as after an array; for DBSIZE `count` is the answer.
    Page {
        /// Where the next page begins; 0 after the last.
        cursor: u64,
        /// How many keys.
        count: u32,
    },
    /// Values within values, as [`parts`](crate::part::parts).
    Nested(&'a [u8]),
}

/// Why a command was not carried out. None of them changed a row, except `Unknown` and `ReplyLost`, which may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    /// The key holds another type.
    #[error("the key holds the wrong kind of value")]
    WrongType,
    /// The value is no 64-bit integer.
    #[error("the value is not an integer or out of range")]
    NotAnInteger,
    /// The value is no number of INCRBYFLOAT.
    #[error("the value is not a valid float")]
    NotAFloat,
    /// The sum of INCRBYFLOAT is no number.
    #[error("the increment would produce NaN or infinity")]
    NotFinite,
    /// The sum does not fit 64 bits.
    #[error("the increment or decrement would overflow")]
    Overflow,
    /// The string would grow beyond the limit.
    #[error("the string exceeds the maximum allowed size")]
    StringTooLong,
    /// The answer would have more than [`READ_BYTES_MAX`](crate::limits::READ_BYTES_MAX).
    #[error("the reply would exceed 64 MiB: ask for fewer keys or fields, or use HSCAN or GETRANGE")]
    AnswerTooLong,
    /// The strings of a BITOP have more than [`BITOP_BYTES_MAX`](crate::limits::BITOP_BYTES_MAX).
    #[error("the number of strings times the longest is more than 128 MiB: combine them in several steps")]
    TooLongToCombine,
    /// The expiry does not fit.
    #[error("the expire time is invalid")]
    InvalidExpire,
    /// The key does not exist.
    #[error("there is no such key")]
    NoSuchKey,
    /// To compare these strings would take more than [`LCS_NUMBERS_MAX`](crate::limits::LCS_NUMBERS_MAX), or one has more
    /// than [`LCS_BYTES_MAX`](crate::limits::LCS_BYTES_MAX).
    #[error("the strings are too long to be compared")]
    TooLongToCompare,
    /// The keys of a write lie in several slots.
    #[error("the keys do not hash to the same slot")]
    CrossSlot,
    /// The group does not own this slot: route anew.
    #[error("slot {slot} is not owned here")]
    Moved {
        /// The slot.
        slot: u16,
    },
    /// Not now (no leader, no lease, no timestamp): try again.
    #[error("the group cannot answer now: try again")]
    TryAgain,
    /// A queue or budget is full: try again later.
    #[error("overloaded: try again later")]
    Overloaded,
    /// The disk is full: writes are refused, reads go on.
    #[error("no space is left on the disk: writes are refused until there is some")]
    NoSpace,
    /// The group does not take writes.
    #[error("the group is read-only")]
    ReadOnly,
    /// A disk failed: the group has stopped.
    #[error("a disk operation failed: the group has stopped")]
    Poisoned,
    /// Acknowledged records of the group are damaged: it refuses to serve.
    #[error(
        "records of the group are damaged, so it is offline: the server's start-up log names them and the remedy"
    )]
    Damaged,
    /// The group that keeps the time refuses to serve: no write gets a timestamp.
    #[error(
        "group 1, which keeps the time, is offline, so only reads work: the server's start-up log says why; only on a lone node restore the data directory, or give up what the group lost with --accept-loss 1"
    )]
    NoClock,
    /// A block with this key does not verify.
    #[error("a block that this key needs is damaged")]
    Corrupt,
    /// Damaged tables cannot be merged, and those above them wait for that.
    #[error(
        "tables of the group are damaged, so it refuses writes but still reads intact rows: a cluster repairs them; only on a lone node restore the data directory"
    )]
    TablesDamaged,
    /// The deadline passed before execution.
    #[error("the deadline passed before the command was executed")]
    DeadlinePassed,
    /// The leader changed: the command may or may not have been carried out.
    #[error("the outcome is not known")]
    Unknown,
    /// The value of a hash field is not a 64-bit integer.
    #[error("hash value is not an integer")]
    FieldNotAnInteger,
    /// The value of a hash field is not a floating-point number.
    #[error("hash value is not a float")]
    FieldNotAFloat,
    /// A key of an LCS holds another type than a string.
    #[error("The specified keys must contain string values")]
    NotStrings,
    /// A command or a MULTI block exceeds the write limit or the work limit. It wrote nothing.
    #[error(
        "the command or transaction would write more than 128 MiB (48 MiB to one group, in a script or across groups) or process more than 1 GiB: split it"
    )]
    TransactionTooLarge,
    /// A retry found that the command may have been executed, and no reply to it.
    #[error("the reply was lost in a failover, so the outcome is not known")]
    ReplyLost,
    /// The request has met an old lock, and its sender has kept it. The sender tries again.
    #[error("a transaction holds a lock on the key")]
    Locked,
}

/// The errors without a field, in the order of their codes. Codes travel between nodes, so new
/// errors are appended.
const BY_CODE: [ReplyError; 28] = [
    ReplyError::WrongType,
    ReplyError::NotAnInteger,
    ReplyError::NotAFloat,
    ReplyError::NotFinite,
    ReplyError::Overflow,
    ReplyError::StringTooLong,
    ReplyError::AnswerTooLong,
    ReplyError::InvalidExpire,
    ReplyError::NoSuchKey,
    ReplyError::TooLongToCompare,
    ReplyError::CrossSlot,
    ReplyError::TryAgain,
    ReplyError::Overloaded,
    ReplyError::NoSpace,
    ReplyError::ReadOnly,
    ReplyError::Poisoned,
    ReplyError::Damaged,
    ReplyError::NoClock,
    ReplyError::Corrupt,
    ReplyError::TablesDamaged,
    ReplyError::DeadlinePassed,
    ReplyError::Unknown,
    ReplyError::TooLongToCombine,
    ReplyError::FieldNotAnInteger,
    ReplyError::FieldNotAFloat,
    ReplyError::NotStrings,
    ReplyError::TransactionTooLarge,
    ReplyError::ReplyLost,
];
/// The code of `Moved` is this plus the slot.
const MOVED_CODE: u32 = 1 << 16;
const LOCKED_CODE: u32 = MOVED_CODE + u16::MAX as u32;

impl ReplyError {
    /// The number that represents the error between cores and nodes.
    #[must_use]
    pub fn code(self) -> u32 {
        match self {
            Self::Moved { slot } => return MOVED_CODE + u32::from(slot),
            Self::Locked => return LOCKED_CODE,
            _ => {}
        }
        BY_CODE.iter().position(|&known| known == self).expect("every error without a field is listed") as u32
    }

    /// The error with this code, if there is one.
    #[must_use]
    pub fn from_code(code: u32) -> Option<Self> {
        match code.checked_sub(MOVED_CODE) {
            Some(_) if code == LOCKED_CODE => Some(Self::Locked),
            Some(slot) => Some(Self::Moved { slot: u16::try_from(slot).ok()? }),
            None => BY_CODE.get(code as usize).copied(),
        }
    }

    /// Whether the cause lies in the server, and not in the request or the data.
    #[must_use]
    pub const fn is_outage(self) -> bool {
        use ReplyError::{
            Corrupt, Damaged, DeadlinePassed, NoClock, Poisoned, ReadOnly, ReplyLost, TablesDamaged, Unknown,
        };
        self.retryable()
            || matches!(
                self,
                Unknown
                    | ReplyLost
                    | DeadlinePassed
                    | Poisoned
                    | Damaged
                    | NoClock
                    | Corrupt
                    | TablesDamaged
                    | ReadOnly
            )
    }

    /// Whether the same request may succeed later, unchanged.
    #[must_use]
    pub const fn retryable(self) -> bool {
        matches!(self, Self::TryAgain | Self::Overloaded | Self::NoSpace | Self::Moved { .. } | Self::Locked)
    }
}

/// Where an answer belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplyTo {
    /// The core that holds the connection.
    pub core: CoreId,
    /// Its slot: of the batch, or as given with a read.
    pub slot: u32,
    /// The number of the command within the batch, or as given with a read.
    pub index: u32,
}

/// How far a batch has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Milestone {
    /// It has its timestamps, and is on its way to the log and the followers. Told in clusters only.
    Proposed,
    /// It is stable here, and waits for a quorum.
    Stable,
    /// It is committed and stable, and something that it must know is read from the disk, or there is much of it. A batch that is
    /// answered in the turn in which it is found committed is not told of.
    Committed,
}

/// A moment at which the leader of a group has served reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Since {
    /// The timestamp that it had published.
    pub at: Timestamp,
    /// The time by which it judged expiry.
    pub time_ms: u64,
}

impl Since {
    /// The moment of the read itself.
    pub const NOW: Self = Self { at: Timestamp::MAX, time_ms: u64::MAX };
}

/// Receives replies. The groups pass it on as a trait object, so that they are compiled only once.
pub trait Replies {
    /// Takes one answer, or the next part of an array.
    fn reply(&mut self, to: ReplyTo, reply: Reply<'_>);

    /// Takes the reply to a command that was executed. Dropping it may lose the only copy of a value.
    fn reply_to_write(&mut self, to: ReplyTo, reply: Reply<'_>) {
        self.reply(to, reply);
    }

    /// Whether it can take such replies now. After `false`, it must arrange for another turn.
    fn takes_writes(&mut self) -> bool {
        true
    }

    /// Hears how far the batch in `slot` of `core` has come. Its answers come later.
    fn reached(&mut self, _core: CoreId, _slot: u32, _milestone: Milestone) {}

    /// Hears that a follower has confirmed an entry that is still waited for: how long the ways there and back took, with the waits
    /// for a turn at both ends, and how long its disk did.
    fn replicated(&mut self, _network_nanos: u64, _disk_nanos: u64) {}

    /// Hears that the next reply is to a retried command that was not executed again.
    fn duplicate(&mut self) {}

    /// The changes that it wants to hear of.
    fn interest(&self) -> Interest {
        Interest::default()
    }

    /// Hears of a change that it has an [interest](Replies::interest) in.
    fn changed(&mut self, _change: Change<'_>) {}

    /// The validated read of `group` that is answered next has found a change. `now` is its moment.
    fn read_changed(&mut self, _to: ReplyTo, _group: pinion_wal::GroupId, _now: Since) {}
}

impl<F: FnMut(ReplyTo, Reply<'_>)> Replies for F {
    fn reply(&mut self, to: ReplyTo, reply: Reply<'_>) {
        self(to, reply);
    }
}

/// An answer that borrows nothing: of what could not be answered at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnedReply {
    /// One that holds no bytes.
    Plain(Reply<'static>),
    /// A value.
    Bulk(Vec<u8>),
    /// A status word.
    Simple(Vec<u8>),
    /// Several.
    Array(Vec<OwnedReply>),
    /// A page of SCAN: the next cursor and the keys.
    Page(u64, Vec<Vec<u8>>),
    /// Values within values.
    Nested(Vec<u8>),
}

impl OwnedReply {
    /// Bytes of values and keys that it holds.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Plain(_) => 0,
            Self::Bulk(bytes) | Self::Simple(bytes) | Self::Nested(bytes) => bytes.len(),
            Self::Array(items) => items.iter().map(Self::bytes).sum(),
            Self::Page(_, keys) => keys.iter().map(Vec::len).sum(),
        }
    }
}

impl From<Reply<'_>> for OwnedReply {
    /// Takes a reply that is complete in itself: not the head of an array, nor that of a page with keys.
    fn from(reply: Reply<'_>) -> Self {
        match reply {
            Reply::Bulk(bytes) => Self::Bulk(bytes.to_vec()),
            Reply::Nested(bytes) => Self::Nested(bytes.to_vec()),
            Reply::Simple(word) => Self::Simple(word.to_vec()),
            Reply::Ok => Self::Plain(Reply::Ok),
            Reply::Nil => Self::Plain(Reply::Nil),
            Reply::Int(int) => Self::Plain(Reply::Int(int)),
            Reply::Error(error) => Self::Plain(Reply::Error(error)),
            Reply::Array(count) => Self::Plain(Reply::Array(count)),
            Reply::Page { cursor, count } => Self::Plain(Reply::Page { cursor, count }),
        }
    }
}

impl OwnedReply {
    /// Hands the answer out, part by part.
    pub fn deliver(&self, to: ReplyTo, out: &mut (impl Replies + ?Sized)) {
        match self {
            Self::Plain(reply) => out.reply(to, *reply),
            Self::Bulk(bytes) => out.reply(to, Reply::Bulk(bytes)),
            Self::Nested(bytes) => out.reply(to, Reply::Nested(bytes)),
            Self::Simple(word) => out.reply(to, Reply::Simple(word)),
            Self::Array(items) => {
                out.reply(to, Reply::Array(u32::try_from(items.len()).expect("limits bound arguments")));
                for item in items {
                    item.deliver(to, out);
                }
            }
            Self::Page(cursor, keys) => {
                let count = u32::try_from(keys.len()).expect("a page is small");
                out.reply(to, Reply::Page { cursor: *cursor, count });
                for key in keys {
                    out.reply(to, Reply::Bulk(key));
                }
            }
        }
    }
}
