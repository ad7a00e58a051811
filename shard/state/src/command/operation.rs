//! Operations: commands with explicit opcodes, each written once as an `async fn` over a
//! transaction context.
//!
//! An encoded operation is a family byte, a number within the family, and its
//! [arguments](Argument) in order. The same bytes serve as a log record, as an unlogged read and as
//! a step of a MULTI block. A group logs operations only at feature level
//! [`Level::MIN`](crate::members::Level::MIN).
//!
//! | family | module | operations |
//! |---|---|---|
//! | 0 | [`exec`] | a MULTI block |
//! | 1 | [`keyspace`] | the frozen [`Command`] and [`Read`] types, WATCH, MOVE and expiry |
//! | 2 | [`reclaim`] | garbage collection of element rows |
//! | 3 | [`hash`] | hashes |
//! | 4 | [`list`] | lists |
//! | 5 | [`set`] | sets |
//! | 6 | [`sorted_set`] | sorted sets |
//! | 7 | [`stream`] | streams and consumer groups |
//! | 8 | [`hyperloglog`] | HyperLogLog |
//! | 9 | [`geo`] | points in sorted sets |
//! | 10 | [`blocking`] | the attempts of blocking commands |
//! | 11 | [`sort`] | SORT |
//! | 12 | [`payload`] | DUMP and RESTORE of collections |
//! | 13 | [`transaction`] | the messages of transactions across groups, and of snapshots |
//! | 14 | [`record`] | the records of gateways |
//! | 15 | `attempt` | the first run of a command that may turn out large |
//! | 16 | `json` | JSON documents |
//! | 17 | `bloom` | Bloom filters |

#[macro_use]
mod declare;

mod argument;
mod attempt;
pub mod blocking;
pub mod bloom;
mod conditional;
mod dictionary;
mod divided;
pub mod exec;
pub mod geo;
pub mod hash;
pub mod hyperloglog;
pub mod json;
pub mod keyspace;
pub mod list;
pub mod payload;
pub mod reclaim;
pub mod record;
pub mod set;
pub mod sort;
pub mod sorted_set;
pub mod stream;
mod supply;
pub mod transaction;
pub(crate) mod varint;

use crate::encoding::key::KeyHashes;
pub use argument::{Argument, Piece, Sequence};
use dictionary::is_long;
pub(crate) use dictionary::{entry_name_front, entry_name_of};
pub(crate) use divided::changes_pieces;
use exec::Exec;
use rkyv::rancor::Fallible;
use rkyv::ser::Writer;
use rkyv::with::{ArchiveWith, SerializeWith};
use rkyv::{Archive, Place, Serialize};
pub use supply::Supply;

use crate::command::tx::{Done, Tx};
use crate::encoding::archive::{ArchivedPlace, Raw};
use crate::encoding::take_array;
use crate::{Command, Key, List, Malformed, Read};

families! {
    Keyspace: keyspace,
    Reclaim: reclaim,
    Payload: payload,
    Sort: sort,
    Hash: hash,
    List: list,
    HyperLogLog: hyperloglog,
    Set: set,
    SortedSet: sorted_set,
    Geo: geo,
    Stream: stream,
    Blocking: blocking,
    Transaction: transaction,
    Record: record,
    Attempt: attempt,
    Json: json,
    Bloom: bloom,
}

const CHECKED: &str = "an operation is checked when it is created";
/// Most operations, and most sequences of arguments, fit in this many bytes.
const USUAL_BYTES: usize = 256;

/// The typed arguments of an operation.
pub trait Encode {
    /// Appends the opcode and the arguments.
    fn encode_into(&self, out: &mut Vec<u8>);

    /// Its key, if its opcode shows that it uses exactly one.
    fn only_key(&self) -> Option<Key<'_>> {
        None
    }

    /// Encodes the operation into a new buffer.
    #[inline]
    fn encode(&self) -> OperationBuf {
        let mut bytes = Vec::with_capacity(USUAL_BYTES);
        self.encode_into(&mut bytes);
        OperationBuf { bytes, only_key: self.only_key().map(|key| key.hashes()) }
    }
}

/// An encoded operation that owns its bytes.
#[derive(Clone, Debug)]
pub struct OperationBuf {
    bytes: Vec<u8>,
    /// Set if it has one key, and the encoder had hashed that.
    only_key: Option<KeyHashes>,
}

impl OperationBuf {
    /// Borrows the operation.
    #[must_use]
    pub fn as_operation(&self) -> Operation<'_> {
        Operation(&self.bytes)
    }

    /// Its key, if it is known to have only one.
    #[inline]
    #[must_use]
    pub fn only_key(&self) -> Option<Key<'_>> {
        let hashes = self.only_key?;
        Some(Key::with_hashes(Argument::take(&mut self.as_operation().split().1).expect(CHECKED), hashes))
    }
}

impl PartialEq for OperationBuf {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for OperationBuf {}

impl From<Operation<'_>> for OperationBuf {
    fn from(operation: Operation<'_>) -> Self {
        Self { bytes: operation.0.to_vec(), only_key: None }
    }
}

/// A well-formed encoded operation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Operation<'a>(&'a [u8]);

impl<'a> Operation<'a> {
    /// Checks that `bytes` are exactly one operation that this version knows.
    pub fn open(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut rest = bytes;
        match take_array(&mut rest)? {
            Exec::OPCODE => _ = Exec::take(&mut rest)?,
            opcode => Step::skip(opcode, &mut rest)?,
        }
        if rest.is_empty() { Ok(Self(bytes)) } else { Err(Malformed) }
    }

    /// The encoded operation.
    #[must_use]
    pub const fn bytes(&self) -> &'a [u8] {
        self.0
    }

    /// The opcode and the arguments.
    fn split(&self) -> ([u8; 2], &'a [u8]) {
        self.0.split_first_chunk().map(|(opcode, arguments)| (*opcode, arguments)).expect(CHECKED)
    }

    /// Whether the operation may change rows, and must therefore be logged.
    #[must_use]
    pub fn writes(&self) -> bool {
        match self.split() {
            (Exec::OPCODE, input) => Exec::of_checked(input).each_step().any(|(_, step)| step.writes()),
            (opcode, _) => Step::writes(opcode),
        }
    }

    /// Passes the name and the arguments of the operation to `each`.
    pub fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        match self.split() {
            (Exec::OPCODE, input) => Exec::of_checked(input).visit(each),
            (opcode, mut input) => Step::visit(opcode, &mut input, each).expect(CHECKED),
        }
    }

    /// Whether it copies elements from one key to another. A session can do that for any number of them.
    #[inline]
    #[must_use]
    pub fn copies_elements(&self) -> bool {
        match self.split() {
            (keyspace::Write::OPCODE, mut input) => {
                matches!(Argument::take(&mut input), Ok(Command::Transfer { .. }))
            }
            (opcode, _) => opcode == keyspace::Transfer::OPCODE || opcode == sorted_set::ZRangeStore::OPCODE,
        }
    }

    /// The same operation, except that it comes back [displaced](crate::Displaced) if it is large. Returns `None`
    /// unless it is a STORE command or a range removal that a session can run in steps.
    #[inline]
    #[must_use]
    pub fn as_attempt(&self) -> Option<OperationBuf> {
        attempt::Attempt::of(*self).map(|attempt| attempt.encode())
    }

    /// Whether it is a ZREMRANGEBY command.
    #[must_use]
    pub fn removes_range(&self) -> bool {
        self.0.starts_with(&sorted_set::ZRemRange::OPCODE)
    }

    /// Whether a session can run it on any number of elements.
    #[must_use]
    pub fn can_run_in_steps(&self) -> bool {
        self.copies_elements() || self.0[0] == attempt::FAMILY || attempt::Attempt::of(*self).is_some()
    }

    /// Whether it is SWAPDB, which only a session can run.
    #[must_use]
    pub fn swaps_databases(&self) -> bool {
        self.0.starts_with(&keyspace::SwapDb::OPCODE)
    }

    /// Whether the operation reads keys that it does not name. Only a session, or a group that owns
    /// every slot, can run it.
    #[must_use]
    pub fn has_pattern(&self) -> bool {
        let mut found = false;
        if [sort::FAMILY, Exec::OPCODE[0]].contains(&self.0[0]) {
            self.visit(&mut |piece| found |= matches!(piece, Piece::Pattern(_)));
        }
        found
    }

    /// The first byte string among the arguments of an operation on a hash, set or sorted set, unless it is long.
    /// It is nearly always a member of the first key.
    #[inline]
    #[must_use]
    pub fn first_member(&self) -> Option<&'a [u8]> {
        let member = match self.split() {
            ([hash::FAMILY, number], input) => hash::Decoded::first_bytes(number, input),
            ([set::FAMILY, number], input) => set::Decoded::first_bytes(number, input),
            ([sorted_set::FAMILY, number], input) => sorted_set::Decoded::first_bytes(number, input),
            _ => None,
        };
        member.filter(|member| !is_long(member))
    }

    /// The first key of an operation on a collection, and whether it has no other key.
    #[inline]
    pub(crate) fn first_key(&self) -> Option<(Key<'a>, bool)> {
        const FAMILIES: [u8; 6] = [
            hash::FAMILY,
            set::FAMILY,
            sorted_set::FAMILY,
            list::FAMILY,
            stream::FAMILY,
            hyperloglog::FAMILY,
        ];
        if !FAMILIES.contains(&self.0[0]) {
            return None;
        }
        let (mut first_key, mut is_only) = (self.only_key().map(Key::new), true);
        if first_key.is_none() {
            self.for_each_key(|key| (first_key, is_only) = (first_key.or(Some(key)), first_key.is_none()));
        }
        Some((first_key?, is_only))
    }

    /// Its key, if its opcode shows that it uses exactly one.
    #[inline]
    #[must_use]
    pub fn only_key(&self) -> Option<&'a [u8]> {
        let (opcode, mut input) = self.split();
        Step::has_one_key(opcode).then(|| Argument::take(&mut input).expect(CHECKED))
    }

    /// Passes each key of the operation to `each`, including repetitions.
    pub fn for_each_key(&self, mut each: impl FnMut(Key<'a>)) {
        if let Some(key) = self.only_key() {
            return each(Key::new(key));
        }
        self.visit(&mut |piece| {
            if let Piece::Key(key) = piece {
                each(key);
            }
        });
    }
}

impl std::fmt::Debug for Operation<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.split() {
            (Exec::OPCODE, mut input) => Exec::take(&mut input).expect(CHECKED).fmt(f),
            (opcode, mut input) => Step::take(opcode, &mut input).expect(CHECKED).fmt(f),
        }
    }
}

impl Archive for Operation<'_> {
    type Archived = ArchivedPlace;
    type Resolver = u32;

    fn resolve(&self, at: u32, out: Place<ArchivedPlace>) {
        Raw::resolve_with(&self.0, at, out);
    }
}

impl<S: Fallible + Writer + ?Sized> Serialize<S> for Operation<'_> {
    fn serialize(&self, serializer: &mut S) -> Result<u32, S::Error> {
        Raw::serialize_with(&self.0, serializer)
    }
}

/// As an argument, an operation is a step of a MULTI block.
impl<'a> Argument<'a> for Operation<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        assert!(!self.0.starts_with(&Exec::OPCODE), "MULTI blocks do not nest");
        out.extend_from_slice(self.0);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let start = *input;
        Step::skip(take_array(input)?, input)?;
        Ok(Self(&start[..start.len() - input.len()]))
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        Self::visit(self, each);
    }
}

/// Anything that can run in a transaction context.
#[derive(Clone, Copy, Debug)]
pub enum Program<'a> {
    Operation(Operation<'a>),
    Command(Command<'a>),
    /// A read that names its keys.
    Read(Read<'a>),
    /// The keys of a [`Control::Reap`](crate::Control::Reap).
    Reap(List<'a>),
}

impl<'a> Program<'a> {
    pub(crate) fn run(self, tx: &mut Tx) -> impl Future<Output = Done> {
        self.run_with(None, tx)
    }

    /// `only_key` spares an operation with one key hashing it again.
    pub(crate) async fn run_with(self, only_key: Option<&Key<'a>>, tx: &mut Tx) -> Done {
        match self {
            Self::Operation(operation) | Self::Read(Read::Operation { operation }) => match operation.split()
            {
                (Exec::OPCODE, input) => Exec::of_checked(input).run(tx).await,
                _ => Step::run(operation, only_key, tx).await,
            },
            Self::Command(command) => keyspace::write(tx, keyspace::Write { command }).await,
            Self::Read(read) => keyspace::query(tx, keyspace::Query { read }).await,
            Self::Reap(keys) => keyspace::reap_keys(tx, keys.keys()).await,
        }
    }

    /// Whether it writes, and is no MULTI block.
    pub(crate) fn is_one_write(&self) -> bool {
        match self {
            Self::Operation(operation) => operation.split().0 != Exec::OPCODE && operation.writes(),
            Self::Command(_) | Self::Reap(_) => true,
            Self::Read(_) => false,
        }
    }

    /// Passes each key to `each`. Returns true if the program also affects keys that it does not name.
    pub fn for_each_key(&self, mut each: impl FnMut(Key<'a>)) -> bool {
        let mut is_keyspace_wide = false;
        let mut visit = |piece| match piece {
            Piece::Key(key) => each(key),
            Piece::Command(Command::FlushAll) | Piece::Pattern(_) | Piece::AllKeys => is_keyspace_wide = true,
            _ => {}
        };
        match self {
            Self::Operation(operation) => operation.visit(&mut visit),
            Self::Command(command) => command.visit(&mut visit),
            Self::Read(read) => read.visit(&mut visit),
            Self::Reap(keys) => keys.keys().map(Piece::Key).for_each(visit),
        }
        is_keyspace_wide || matches!(self, Self::Operation(operation) if operation.is_transaction_message())
    }
}

impl Read<'_> {
    /// Whether a read needs little memory besides its reply, however long that is.
    #[must_use]
    pub fn is_streamable(&self) -> bool {
        let opcodes = [
            hash::HGetAll::OPCODE,
            list::LRange::OPCODE,
            set::SMembers::OPCODE,
            sorted_set::ZRange::OPCODE,
            stream::XRange::OPCODE,
        ];
        match self {
            Read::Operation { operation } => {
                opcodes.iter().any(|opcode| operation.bytes().starts_with(opcode))
            }
            read => matches!(read, Read::Get { .. } | Read::GetRange { .. }),
        }
    }
}
