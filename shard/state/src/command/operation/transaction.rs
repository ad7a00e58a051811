//! The messages between the coordinator of a [transaction](crate::transaction) and its participants.
//!
//! The leader's gate sees each of them first. It answers `Lock`, `Renew` and `Outcome` itself, and
//! refuses the others unless the transaction still holds its locks.

use pinion_lsm::Timestamp;

use super::{Argument, Operation, Piece, Sequence};
use crate::command::tx::effects::Effects;
use crate::command::tx::{Done, Tx};
use crate::encoding::key::{Keyspace, PREFIX_BYTES};
use crate::encoding::part::Part;
use crate::limits::PIN_LEASE_MS_MAX;
use crate::replicated::DatabaseMap;
use crate::replicated::records::{RecordState, TransactionId, Update, group_id};
use crate::{Key, Malformed, OwnedReply, Reply, ReplyError};

operations! {
    family 13;

    /// Locks the keys at some positions, or all keys. Replies with a grant. Unless it `waits`, it
    /// replies null if it would have to wait for a transaction that is still running. `is_first` is
    /// false if it adds to the transaction's locks in the group. They end after `lease_ms` without a message.
    read 1 Lock {
        id: &'a TransactionId, positions: Option<Sequence<'a, u64>>,
        is_shared: bool, is_first: bool, waits: bool, wants_timestamp: bool, lease_ms: u64,
    } => unanswered;
    /// Keeps the locks of a transaction alive.
    read 2 Renew { id: &'a TransactionId } => unanswered;
    /// Reads rows of locked keys, and at most `bytes_max` bytes of each cell.
    read 3 Fetch { id: &'a TransactionId, rows: Sequence<'a, RowName<'a>>, bytes_max: u64 } => fetch;
    /// Reads about `count` element rows of a locked key, from `from` up to but excluding `to`.
    read 4 FetchRange {
        id: &'a TransactionId, from: &'a [u8], to: &'a [u8], is_reverse: bool, count: u64,
    } => fetch_range;
    /// Ends locks that are not prepared. Replies OK if they have held until now. Later reads judge
    /// expiry by `time_ms` at the earliest. `hits` and `misses` are for the statistics.
    read 5 Release { id: &'a TransactionId, time_ms: u64, hits: u64, misses: u64 } => release;
    /// Asks the primary for its verdict. No commit timestamp of the transaction is below `started`.
    /// A group that is prepared replies with a bulk: the secondaries if it is the primary.
    read 6 Outcome { id: &'a TransactionId, started: u64 } => unanswered;
    /// Stores the effects on a secondary, and replicates its locks. `keys` are those that it writes.
    write 7 Prepare {
        id: &'a TransactionId, primary: u64, time_ms: u64, positions: Option<Sequence<'a, u64>>,
        keys: Sequence<'a, Key<'a>>, effects: Effects<'a>,
    } => prepare;
    /// Applies the effects on the primary, and records the decision. Replies with the commit timestamp.
    write 8 Commit {
        id: &'a TransactionId, time_ms: u64, secondaries: Sequence<'a, u64>,
        keys: Sequence<'a, Key<'a>>, effects: Effects<'a>,
    } => commit;
    /// Applies or discards what a secondary has prepared. `committed` is the commit timestamp.
    write 9 Resolve { id: &'a TransactionId, committed: Option<u64> } => resolve;
    /// Removes decisions that every secondary has resolved. `is_awaited` says that their
    /// coordinators may still ask for them.
    write 10 Forget { ids: Sequence<'a, &'a TransactionId>, is_awaited: bool } => forget;
    /// Pins a [snapshot](crate::snapshot) for `lease_ms`. 0 removes the pin.
    write 11 Pin { at: u64, lease_ms: u64, nothing: Nothing<'a> } => pin;
    /// Replies with the pinned snapshots, and the databases that have ever had rows.
    read 12 ListPins { nothing: Nothing<'a> } => unanswered;
    /// Replies with a [page](crate::snapshot::Page) of a pinned snapshot.
    read 13 ReadPage { at: u64, since: Option<u64>, from: &'a [u8] } => unanswered;
    /// The `Prepare` of the primary in a parallel commit.
    write 14 Stage {
        id: &'a TransactionId,
        primary: u64,
        time_ms: u64,
        positions: Option<Sequence<'a, u64>>,
        secondaries: Sequence<'a, u64>,
        keys: Sequence<'a, Key<'a>>,
        effects: Effects<'a>,
    } => stage;
    /// Commits a staged transaction if it names the secondaries, or else aborts it. Replies with that verdict,
    /// or with null if the transaction is not staged.
    write 15 Decide { id: &'a TransactionId, secondaries: Option<Sequence<'a, u64>> } => decide;
    /// Reads the keys that have not changed `since`, without locks. The gate fills in the indexes of the `locked` ones.
    read 16 Peek {
        since: u64,
        wants_values: bool,
        keys: Sequence<'a, &'a [u8]>,
        locked: Sequence<'a, u64>,
    } => unanswered;
    /// A `Lock` that does not wait for old locks. It then replies with those of its positions that they hold.
    read 17 YieldingLock {
        id: &'a TransactionId, positions: Option<Sequence<'a, u64>>,
        is_shared: bool, is_first: bool, waits: bool, wants_timestamp: bool, lease_ms: u64,
    } => unanswered;
    /// Writes element rows of a generation that only the commit of the transaction makes visible.
    write 19 Spill { id: &'a TransactionId, effects: Effects<'a> } => spill;
    /// Lets reads pass the locks of a transaction until it logs its commit, or until this time of the oracle.
    read 20 AdmitReads { id: &'a TransactionId, until_ms: u64 } => unanswered;
    /// Replies with the chunk of a streamed reply at `offset`, and then a byte that is 1 after the last chunk. Replies null
    /// if the replica no longer has that reply. Without an offset, it ends the reply. It needs neither a leader nor locks.
    read 21 NextChunk { group: u64, id: u64, offset: Option<u64>, nothing: Nothing<'a> } => unanswered;
    /// Replies when the claims have ended that a `Lock` with these arguments would wait for now. It holds back no
    /// other request. This and the next message need feature level 3.
    read 22 AwaitLocks { positions: Option<Sequence<'a, u64>>, is_shared: bool } => unanswered;
    /// Follows a `Lock`, and lets it end the old locks on single keys of transactions that still run.
    read 23 Preempt { id: &'a TransactionId } => unanswered;
    /// Prepares the part of a [round](crate::transaction::round) in one group, and replies with its standing.
    /// `windows` has the window of each command, and `keys` the position and the window of each key. The
    /// gate fills in `dropped`. This and the next message need feature level 3.
    write 24 Intend {
        id: &'a TransactionId, started: u64, dropped: u64,
        groups: &'a [u8], windows: &'a [u8], keys: &'a [u8], batch: &'a [u8],
    } => unanswered;
    /// Replies with the standing of a round. A prepared one first aborts if `aborts` is set, or is decided if
    /// there is a `commit`: the stamp and the dropped windows. One that has no record is barred.
    write 25 Settle { id: &'a TransactionId, started: u64, aborts: bool, commit: Option<(u64, u64)> } => unanswered;
}

impl<'a> Operation<'a> {
    /// Whether it is a message of the transaction protocol.
    #[inline]
    #[must_use]
    pub fn is_transaction_message(&self) -> bool {
        self.0[0] == FAMILY
    }

    /// Whether it is an `Intend` or a `Settle`.
    #[inline]
    pub(crate) fn is_round_record(&self) -> bool {
        [Intend::OPCODE, Settle::OPCODE].iter().any(|opcode| self.0.starts_with(opcode))
    }

    /// Whether [`crate::snapshot`] answers it.
    #[inline]
    pub(crate) fn is_snapshot_read(&self) -> bool {
        [ListPins::OPCODE, ReadPage::OPCODE].iter().any(|opcode| self.0.starts_with(opcode))
    }

    #[inline]
    #[must_use]
    pub fn as_next_chunk(&self) -> Option<NextChunk<'a>> {
        match self.0.starts_with(&NextChunk::OPCODE).then(|| self.transaction_message())?? {
            Decoded::NextChunk(message) => Some(message),
            _ => None,
        }
    }

    pub fn transaction_message(&self) -> Option<Decoded<'a>> {
        Decoded::open(self.0)
    }
}

impl<'a> Decoded<'a> {
    /// Checks and decodes an encoded operation in one pass. `None` unless it is exactly one such message.
    #[must_use]
    pub fn open(bytes: &'a [u8]) -> Option<Self> {
        let ([FAMILY, number], mut rest) = bytes.split_first_chunk()? else { return None };
        Self::take(*number, &mut rest).ok().filter(|_| rest.is_empty())
    }
}

impl<'a> Argument<'a> for &'a TransactionId {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(*self);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let (id, rest) = input.split_first_chunk().ok_or(Malformed)?;
        *input = rest;
        Ok(id)
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        self.as_chunks().0.iter().for_each(|word| each(Piece::Number(u64::from_be_bytes(*word).into())));
    }
}

/// An argument without bytes, for an operation that borrows no other.
#[derive(Clone, Copy, Debug, Default)]
pub struct Nothing<'a>(std::marker::PhantomData<&'a ()>);

impl<'a> Argument<'a> for Nothing<'a> {
    fn put(&self, _: &mut Vec<u8>) {}

    fn take(_: &mut &'a [u8]) -> Result<Self, Malformed> {
        Ok(Self::default())
    }

    fn visit(&self, _: &mut dyn FnMut(Piece<'a>)) {}
}

/// The encoded key of a metadata row or an element row.
#[derive(Clone, Copy, Debug)]
pub struct RowName<'a>(pub &'a [u8]);

impl<'a> Argument<'a> for RowName<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let row = <&[u8]>::take(input)?;
        let &[kind, database, ..] = row.first_chunk::<PREFIX_BYTES>().ok_or(Malformed)?;
        let is_known =
            Keyspace { kind, id: database }.elements() == Keyspace::of_database(database).elements();
        if is_known { Ok(Self(row)) } else { Err(Malformed) }
    }

    fn visit(&self, _: &mut dyn FnMut(Piece<'a>)) {}
}

/// The reply to a `Lock`.
#[derive(Clone, Debug, Default)]
pub struct Grant {
    /// A timestamp that nobody else uses, if one was wanted.
    pub timestamp: Timestamp,
    /// The oracle's time. The group has judged no expiry by a later one.
    pub time_ms: u64,
    pub time_shift_ms: i64,
    pub databases: DatabaseMap,
}

impl Grant {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(32);
        ((self.timestamp.0, self.time_ms), self.time_shift_ms).put(&mut bytes);
        self.databases.encode(&mut bytes);
        bytes
    }

    pub fn decode(mut bytes: &[u8]) -> Result<Self, Malformed> {
        let ((timestamp, time_ms), time_shift_ms) = Argument::take(&mut bytes)?;
        Ok(Self {
            timestamp: Timestamp(timestamp),
            time_ms,
            time_shift_ms,
            databases: DatabaseMap::decode(&mut bytes)?,
        })
    }
}

/// What the primary says about a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Committed(Timestamp),
    /// It has not committed, and never will.
    Aborted,
    /// It holds its locks, or its `Commit` is in flight.
    Undecided,
    /// It may be among the decisions that were removed.
    Forgotten,
}

impl Verdict {
    pub const fn reply(self) -> Reply<'static> {
        match self {
            Self::Committed(at) => Reply::Int(at.0.cast_signed()),
            Self::Aborted => Reply::Simple(b"aborted"),
            Self::Undecided => Reply::Nil,
            Self::Forgotten => Reply::Simple(b"forgotten"),
        }
    }

    pub fn of(reply: &OwnedReply) -> Self {
        match reply {
            OwnedReply::Plain(Reply::Int(at)) => Self::Committed(Timestamp(at.cast_unsigned())),
            OwnedReply::Simple(word) if word == b"aborted" => Self::Aborted,
            OwnedReply::Simple(word) if word == b"forgotten" => Self::Forgotten,
            _ => Self::Undecided,
        }
    }
}

/// These need more of the group than its rows.
fn unanswered<M>(_: &mut Tx, _: M) -> impl Future<Output = Done> + use<M> {
    std::future::ready(Err(ReplyError::TryAgain.into()))
}

async fn fetch(tx: &mut Tx, Fetch { rows, bytes_max, .. }: Fetch<'_>) -> Done {
    Box::pin(tx.serve_rows(rows, bytes_max as usize)).await
}

async fn fetch_range(tx: &mut Tx, range: FetchRange<'_>) -> Done {
    Box::pin(tx.serve_range(range)).await
}

async fn release(tx: &mut Tx, Release { hits, misses, .. }: Release<'_>) -> Done {
    tx.pace().await?;
    tx.context().lookups.add([misses, hits]);
    tx.reply(Part::Ok)
}

async fn prepare(tx: &mut Tx, prepare: Prepare<'_>) -> Done {
    let Prepare { id, primary, time_ms, positions, effects, .. } = prepare;
    Box::pin(tx.store_effects(id, effects)).await?;
    let positions = positions.map(|positions| positions.iter().collect());
    tx.update_records(Update::Insert(
        *id,
        RecordState::Prepared { primary: group_id(primary), positions, time_ms },
    ));
    tx.reply(Part::Ok)
}

async fn stage(tx: &mut Tx, stage: Stage<'_>) -> Done {
    let Stage { id, primary, time_ms, positions, secondaries, effects, .. } = stage;
    Box::pin(tx.store_effects(id, effects)).await?;
    let positions = positions.map(|positions| positions.iter().collect());
    let record_state = RecordState::Prepared { primary: group_id(primary), positions, time_ms };
    tx.update_records(Update::Stage(*id, record_state, secondaries.iter().map(group_id).collect()));
    tx.reply(Part::Ok)
}

async fn decide(tx: &mut Tx, Decide { id, secondaries }: Decide<'_>) -> Done {
    let at = tx.context().env.at;
    // A primary always has effects, so they show whether it is still staged.
    if !Box::pin(tx.resolve_effects(id, secondaries.map(|_| at))).await? {
        return tx.forward(Verdict::Undecided.reply());
    }
    let Some(secondaries) = secondaries else {
        tx.update_records(Update::Remove { ids: vec![*id], is_awaited: false });
        return tx.forward(Verdict::Aborted.reply());
    };
    let secondaries = secondaries.iter().map(group_id).collect();
    tx.update_records(Update::Insert(*id, RecordState::Committed { at, secondaries }));
    tx.forward(Verdict::Committed(at).reply())
}

async fn commit(tx: &mut Tx, Commit { id, secondaries, effects, .. }: Commit<'_>) -> Done {
    let (at, secondaries) = (tx.context().env.at, secondaries.iter().map(group_id).collect());
    Box::pin(tx.apply_effects(effects, at)).await?;
    tx.update_records(Update::Insert(*id, RecordState::Committed { at, secondaries }));
    tx.reply(at.0.cast_signed())
}

async fn spill(tx: &mut Tx, Spill { effects, .. }: Spill<'_>) -> Done {
    let at = tx.context().env.at;
    Box::pin(tx.apply_effects(effects, at)).await?;
    tx.reply(Part::Ok)
}

async fn resolve(tx: &mut Tx, Resolve { id, committed }: Resolve<'_>) -> Done {
    Box::pin(tx.resolve_effects(id, committed.map(Timestamp))).await?;
    tx.update_records(Update::Remove { ids: vec![*id], is_awaited: false });
    tx.reply(Part::Ok)
}

async fn forget(tx: &mut Tx, Forget { ids, is_awaited }: Forget<'_>) -> Done {
    tx.pace().await?;
    tx.update_records(Update::Remove { ids: ids.iter().copied().collect(), is_awaited });
    tx.reply(Part::Ok)
}

async fn pin(tx: &mut Tx, Pin { at, lease_ms, .. }: Pin<'_>) -> Done {
    tx.pace().await?;
    let (env, at) = (tx.context().env, Timestamp(at));
    // Writes could still arrive below a later timestamp.
    let is_kept = lease_ms > 0 && at < env.at;
    tx.update_pin(at, is_kept.then(|| env.time_ms + lease_ms.min(PIN_LEASE_MS_MAX)));
    tx.reply(Part::Ok)
}
