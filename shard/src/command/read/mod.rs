//! Reads at a timestamp: straight from memory when it has the rows, else as a task that awaits the disk.
//!
//! A read judges expiry by the time it is given and sees the last FLUSHALL at or below its timestamp. What it sees is what
//! was published at that timestamp; rows above it, of commands in flight, are invisible. Before it waits, it pins all that it
//! will look at: the versions that it sees are dropped once the safe point has passed it, and FLUSHALL drops tables at once.

mod glob;
mod page;
mod subsequence;

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use pinion_lsm::{Get, Probe};

pub use glob::glob_matches;
use page::Page;
pub(crate) use subsequence::longest_common_subsequence;

use crate::apply::{Apply, Prefetch, live};
use crate::command::execute::number::parse_int;
use crate::command::execute::{Env, as_string, bits, fields};
use crate::command::operation::Program;
use crate::command::operation::set::holds_integers;
use crate::command::reply::OwnedReply;
use crate::command::tx::{self, Interrupt, Tx};
use crate::encoding::batch::EXEC_LEVEL;
use crate::encoding::key::{Keyspace, REDIS_KEYSPACE, RowKind};
use crate::encoding::part::{array_items, reply_of};
use crate::encoding::row::{Row, RowError};
use crate::limits::READ_TASK_BYTES_MAX;
use crate::{Key, ObjectField, Read, Replies, Reply, ReplyError, ReplyTo, Timestamp, TypeFilter, ValueType};

/// A read whose key is encoded and whose memory is asked for. Prepare all reads of a turn, touch all until
/// none wants more, then answer all.
pub struct Prepared<'a> {
    read: Read<'a>,
    database: u8,
    prefetch: Option<Prefetch<'a>>,
    pub(crate) epoch: u64,
}

impl<'a> Prepared<'a> {
    /// The read, without its database.
    #[must_use]
    pub const fn read(&self) -> &Read<'a> {
        &self.read
    }

    pub(crate) const fn database(&self) -> u8 {
        self.database
    }

    /// Lets the group answer it only in this epoch.
    pub const fn expect_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
    }

    /// The read as it was given to [`Apply::prepare`].
    pub(crate) fn whole<'b>(&'b self, buffer: &'b mut Vec<u8>) -> Read<'b> {
        if self.database == 0 { self.read } else { self.read.in_database(self.database, buffer) }
    }
}

/// Why a read has no answer. Other reads go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadFailure {
    /// The disk failed or a block is damaged.
    #[error(transparent)]
    Disk(#[from] pinion_lsm::ReadError),
    /// The row is malformed.
    #[error(transparent)]
    Row(#[from] RowError),
}

/// A read that awaits the disk. Spawn it as work of clients and deliver what it answers; a failure is
/// [`ReplyError::Corrupt`] to the client.
#[must_use = "the client waits for the answer"]
pub struct PendingRead(Pin<Box<dyn Future<Output = Result<OwnedReply, ReadFailure>>>>);

impl PendingRead {
    fn new(read: impl Future<Output = Result<OwnedReply, ReadFailure>> + 'static) -> Self {
        Self(Box::pin(read))
    }

    fn failed(error: impl Into<ReadFailure>) -> Self {
        Self::new(std::future::ready(Err(error.into())))
    }

    /// A read that runs in a transaction context.
    fn transaction(tx: Tx, read: &Read<'_>) -> Self {
        let mut archive = Vec::new();
        read.archive(&mut archive);
        Self::new(async move {
            let read = Read::open(&archive).expect("it was just archived");
            match tx.run(Program::Read(read)).await {
                Ok(outcome) => Ok(owned_reply(&read, outcome.reply)),
                Err(Interrupt::Failed(failure)) => Err(failure),
                Err(other) => unreachable!("{other:?} in the task of a read"),
            }
        })
    }

    /// A read of one key, whose row the disk has.
    fn one(apply: &Apply, floor: Timestamp, time_ms: u64, read: &Read<'_>, probe: Probe) -> Self {
        let (tree, lookups) = (apply.tree().clone(), apply.lookups().clone());
        let mut archive = Vec::new();
        read.archive(&mut archive);
        Self::new(async move {
            let read = Read::open(&archive).expect("it was just archived");
            let found = tree.read(probe).await?;
            let row = match &found {
                Some((at, cell)) => live(*at, cell.borrow(), floor, time_ms)?,
                None => None,
            };
            lookups.note(row.is_some());
            Ok(tell_one(&read, row, time_ms, |answer| OwnedReply::from(answer)))
        })
    }
}

impl Future for PendingRead {
    type Output = Result<OwnedReply, ReadFailure>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(cx)
    }
}

impl Apply {
    /// Encodes the key of a read and asks for the first memory it will look at.
    #[inline]
    pub fn prepare<'a>(&self, read: Read<'a>) -> Prepared<'a> {
        let (database, read) = read.split_database();
        let keyspace = self.state().databases.stored(Keyspace::of_database(database));
        let prefetch = match read {
            // EXPIRETIME needs the time shift, which only a transaction context has.
            Read::Ttl { absolute: true, .. } => None,
            Read::Operation { operation } => Prefetch::of_operation(self.tree(), keyspace, operation),
            _ => read.single_key().map(|key| Prefetch::of_key(self.tree(), keyspace, &key)),
        };
        Prepared { read, database, prefetch, epoch: 0 }
    }

    /// Asks for the next memory that a read will look at; answers whether it will look at more.
    #[inline]
    pub fn touch(&self, prepared: &mut Prepared<'_>) -> bool {
        prepared.prefetch.as_mut().is_some_and(|prefetch| prefetch.advance(self.tree()))
    }

    /// Answers a read at `at`, judging expiry by `time_ms`; or gives it back as a future when the disk must be asked.
    ///
    /// `at` must not lie above [`Apply::published`], nor below the safe point.
    #[inline]
    pub fn read(
        &self,
        prepared: &Prepared<'_>,
        at: Timestamp,
        time_ms: u64,
        to: ReplyTo,
        out: &mut impl Replies,
    ) -> Option<PendingRead> {
        debug_assert!(at <= self.published() && at >= self.state().safe_point);
        if let (Some(Prefetch { place, .. }), Some(key)) = (&prepared.prefetch, prepared.read.single_key()) {
            if !self.state().owns(key.slot()) {
                out.reply(to, Reply::Error(ReplyError::Moved { slot: key.slot().0 }));
                return None;
            }
            let floor = self.state().marks().floor(place.database(), key.slot(), at);
            let mut failed = None;
            let got = self.tree().get(&place.row, place.hash, at, |version, cell| {
                match live(version, cell, floor, time_ms) {
                    Ok(row) => {
                        self.lookups().note(row.is_some());
                        tell_one(&prepared.read, row, time_ms, |answer| out.reply(to, answer));
                    }
                    Err(error) => failed = Some(error),
                }
            });
            match (got, failed) {
                (Get::Found(()), None) => return None,
                (Get::Absent, _) => {
                    self.lookups().note(false);
                    tell_one(&prepared.read, None, time_ms, |answer| out.reply(to, answer));
                    return None;
                }
                (_, Some(error)) => {
                    return Some(PendingRead::failed(error));
                }
                (Get::OnDisk(probe), None) => {
                    return Some(PendingRead::one(self, floor, time_ms, &prepared.read, probe));
                }
            }
        }
        self.read_rows(prepared, at, time_ms, to, out)
    }

    /// Answers a read that looks at more than one row.
    #[inline(never)]
    fn read_rows(
        &self,
        prepared: &Prepared<'_>,
        at: Timestamp,
        time_ms: u64,
        to: ReplyTo,
        out: &mut impl Replies,
    ) -> Option<PendingRead> {
        let database = self.state().databases.id_of(prepared.database);
        let page = |cursor| Page::new(self.snapshot(at), database, cursor, time_ms);
        match prepared.read {
            Read::Scan { cursor, count, pattern, kind } => {
                let (page, pattern) = (page(cursor), pattern.to_vec());
                Some(PendingRead::new(async move { page.scan(count, &pattern, kind).await }))
            }
            Read::DbSize { cursor, count } => Some(PendingRead::new(page(cursor).count(count))),
            Read::InSlot { slot, cursor, count, keys: true } => {
                Some(PendingRead::new(page(cursor).until_end_of(slot).scan(count, b"", TypeFilter::Any)))
            }
            Read::InSlot { slot, cursor, count, keys: false } => {
                Some(PendingRead::new(page(cursor).until_end_of(slot).count(count)))
            }
            Read::Copies => {
                // Rows know of no replica.
                out.reply(to, Reply::Nil);
                None
            }
            Read::Operation { operation }
                if operation.is_snapshot_read()
                    && let Some(message) = operation.transaction_message() =>
            {
                crate::snapshot::serve(self, message, &mut |reply| out.reply(to, reply)).map(PendingRead::new)
            }
            _ => self.transact(prepared, at, time_ms, to, out),
        }
    }

    /// Runs a read in a transaction context: on the stack if it can, else as a task.
    fn transact(
        &self,
        Prepared { read, database, .. }: &Prepared<'_>,
        at: Timestamp,
        time_ms: u64,
        to: ReplyTo,
        out: &mut impl Replies,
    ) -> Option<PendingRead> {
        let program = Program::Read(*read);
        if let Some(redirect) = self.redirect(&program) {
            out.reply(to, redirect);
            return None;
        }
        let time_shift_ms = self.state().time_shift_ms();
        let env =
            Env { at, time_ms, time_shift_ms, keyspace: Keyspace::of_database(*database), level: EXEC_LEVEL };
        self.lookups().transactions.update(|count| count + 1);
        let seed = at.0 ^ self.lookups().transactions.get().rotate_left(32);
        let context = || tx::Context { is_logged: false, seed, ..self.context(&env) };
        match Tx::run_now(self.tree(), context(), None, program) {
            Ok(outcome) => match flat_items(read, &outcome.reply) {
                Some((count, items)) => {
                    std::iter::once(Reply::Array(count)).chain(items).for_each(|item| out.reply(to, item))
                }
                None => out.reply(to, reply_of(&outcome.reply)),
            },
            Err(Interrupt::Failed(failure)) => return Some(PendingRead::failed(failure)),
            Err(_) => {
                let reservation = self.lookups().read_pool.reserve(READ_TASK_BYTES_MAX);
                return Some(PendingRead::transaction(
                    Tx::pinned(self.tree(), context(), Some(reservation)),
                    read,
                ));
            }
        }
        None
    }
}

/// The items of a reply that is delivered item by item. That is how MGET replies, so that the
/// client's core can merge the replies of several groups.
fn flat_items<'r>(read: &Read<'_>, reply: &'r [u8]) -> Option<(u32, impl Iterator<Item = Reply<'r>>)> {
    let Read::MGet { keys } = read else { return None };
    Some((keys.len() as u32, array_items(reply)?))
}

fn owned_reply(read: &Read<'_>, reply: Vec<u8>) -> OwnedReply {
    if let Some((_, items)) = flat_items(read, &reply) {
        return OwnedReply::Array(items.map(OwnedReply::from).collect());
    }
    match reply_of(&reply) {
        Reply::Nested(_) => OwnedReply::Nested(reply),
        scalar => scalar.into(),
    }
}

/// How the oracle would hold a string that SET wrote.
#[must_use]
pub fn encoding(value: &[u8]) -> &'static str {
    /// The longest string that the oracle holds beside its head, in bytes.
    const EMBEDDED_BYTES_MAX: usize = 44;
    match parse_int(value) {
        Some(_) => "int",
        None if value.len() <= EMBEDDED_BYTES_MAX => "embstr",
        None => "raw",
    }
}

/// What OBJECT tells of a value, as if SET had written it.
fn object(key: &Key<'_>, row: &Row<'_>, field: ObjectField) -> Reply<'static> {
    /// The oracle holds whole numbers below this once.
    const SHARED: i64 = 10_000;
    let number = parse_int(row.value).filter(|_| row.kind == ValueType::String);
    match field {
        ObjectField::Encoding => Reply::Bulk(match (row.kind, row.generation) {
            (ValueType::String, _) => encoding(row.value).as_bytes(),
            (ValueType::List, _) => b"quicklist",
            (ValueType::Stream, _) => b"stream",
            (ValueType::Hash | ValueType::SortedSet, None) => b"listpack",
            (ValueType::SortedSet, Some(_)) => b"skiplist",
            (ValueType::Set, None) if holds_integers(row.value) => b"intset",
            (ValueType::Hash | ValueType::Set, _) => b"hashtable",
        }),
        ObjectField::Memory => Reply::Int(row_bytes(key, row) as i64),
        ObjectField::RefCount if number.is_some_and(|number| (0..SHARED).contains(&number)) => {
            Reply::Int(i64::from(i32::MAX))
        }
        ObjectField::RefCount => Reply::Int(1),
        ObjectField::IdleTime => Reply::Int(0),
    }
}

/// Hands the answer to a read of one key to `told`.
#[inline]
pub(crate) fn tell_one<R>(
    read: &Read<'_>,
    row: Option<Row<'_>>,
    time_ms: u64,
    told: impl FnOnce(Reply<'_>) -> R,
) -> R {
    let Read::BitField { fields, .. } = read else { return told(answer_one(read, row, time_ms)) };
    match as_string(row) {
        Ok(row) => {
            let mut answer = Vec::new();
            fields::read(row.map_or(b"", |row| row.value), fields, &mut answer);
            told(Reply::Nested(&answer))
        }
        Err(error) => told(Reply::Error(error)),
    }
}

/// The answer to a read of one key that borrows from its live row.
///
/// # Panics
/// When the read has not just one key.
#[inline]
fn answer_one<'r>(read: &Read<'_>, row: Option<Row<'r>>, time_ms: u64) -> Reply<'r> {
    let string = |absent, answer: &dyn Fn(&'r [u8]) -> Reply<'r>| match row {
        None => absent,
        Some(row) if row.kind == ValueType::String => answer(row.value),
        Some(_) => Reply::Error(ReplyError::WrongType),
    };
    match *read {
        Read::Get { .. } => string(Reply::Nil, &Reply::Bulk),
        Read::StrLen { .. } => string(Reply::Int(0), &|value| Reply::Int(value.len() as i64)),
        Read::GetRange { start, end, .. } => {
            string(Reply::Bulk(b""), &|value| Reply::Bulk(range(value, start, end)))
        }
        Read::GetBit { offset, .. } => {
            string(Reply::Int(0), &|value| Reply::Int(bits::bit_at(value, offset).into()))
        }
        Read::BitCount { start, end, in_bits, .. } => {
            string(Reply::Int(0), &|value| Reply::Int(bit_count(value, start, end, in_bits)))
        }
        Read::BitPos { bit, start, end, in_bits, .. } => {
            let absent = Reply::Int(if bit { -1 } else { 0 });
            string(absent, &|value| Reply::Int(bit_pos(value, bit, start, end, in_bits)))
        }
        Read::Object { key, field } => row.map_or(Reply::Nil, |row| object(&key, &row, field)),
        Read::Type { .. } => Reply::Simple(row.map_or("none", |row| row.kind.name()).as_bytes()),
        Read::Ttl { in_millis, absolute, .. } => Reply::Int(ttl(row, in_millis, absolute, time_ms)),
        Read::MGet { .. }
        | Read::Exists { .. }
        | Read::Lcs { .. }
        | Read::BitField { .. }
        | Read::Scan { .. }
        | Read::DbSize { .. }
        | Read::InSlot { .. }
        | Read::Operation { .. }
        | Read::InDatabase { .. }
        | Read::Copies => {
            panic!("{read:?} has not one key")
        }
    }
}

/// What a memtable holds of a key beside its bytes: the head of its entry, its slot in the index of points and its place in the
/// order.
const ROW_OVERHEAD_BYTES: usize = 24 + 8 + 12;

/// An estimate of what an element row adds to that: its generation, its position and its flags.
const ELEMENT_OVERHEAD_BYTES: usize = size_of::<Timestamp>() + 7;

/// Bytes that a row takes in a memtable: its key, its cell, and what stands beside them.
fn row_bytes(key: &Key<'_>, row: &Row<'_>) -> usize {
    let mut head = Vec::new();
    row.encode_head(&mut head);
    let empty_row_bytes = key.row(REDIS_KEYSPACE, RowKind::Metadata).len() + ROW_OVERHEAD_BYTES;
    let [mut elements, bytes] = row.totals().unwrap_or_default();
    if row.kind == ValueType::List {
        // Short list elements share a row.
        elements = elements.min(bytes.div_ceil(crate::command::operation::list::LEAF_BYTES_MAX as u64));
    }
    let element_bytes = bytes + elements * (empty_row_bytes + ELEMENT_OVERHEAD_BYTES) as u64;
    // Each member of a large set is also stored in an index row.
    let copies = if row.kind == ValueType::Set { 2 } else { 1 };
    empty_row_bytes + head.len() + row.value.len() + copies * element_bytes as usize
}

/// The bytes from `start` to `end`, both included; negative ones count from the end.
fn range(value: &[u8], start: i64, end: i64) -> &[u8] {
    let len = value.len() as i64;
    if start < 0 && end < 0 && start > end {
        return b"";
    }
    let from_end = |at: i64| if at < 0 { at.saturating_add(len).max(0) } else { at };
    let (start, end) = (from_end(start), from_end(end).min(len - 1));
    if start > end { b"" } else { &value[start as usize..=end as usize] }
}

fn bit_count(value: &[u8], start: i64, end: i64, in_bits: bool) -> i64 {
    if start < 0 && end < 0 && start > end {
        return 0;
    }
    bits::bit_range(value, start, end, in_bits).map_or(0, |bits| bits::count_bits(value, bits))
}

/// The place of the first such bit. Without an end, a zero follows the string.
fn bit_pos(value: &[u8], bit: bool, start: i64, end: Option<i64>, in_bits: bool) -> i64 {
    let Some(within) = bits::bit_range(value, start, end.unwrap_or(-1), in_bits) else { return -1 };
    match bits::find_bit(value, within, bit) {
        Some(at) => at as i64,
        None if bit || end.is_some() => -1,
        None => value.len() as i64 * 8,
    }
}

/// What TTL and its kin answer. Seconds are rounded to the nearest, as in Redis.
fn ttl(row: Option<Row<'_>>, in_millis: bool, absolute: bool, time_ms: u64) -> i64 {
    let Some(row) = row else { return -2 };
    let Some(expiry) = row.expiry_ms else { return -1 };
    let millis = if absolute { expiry } else { expiry.saturating_sub(time_ms) };
    let millis = i64::try_from(millis).unwrap_or(i64::MAX);
    if in_millis { millis } else { millis.saturating_add(500) / 1000 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_takes_its_bytes_and_what_stands_beside_them() {
        let key = Key::new(b"key");
        let of = |value, expiry| row_bytes(&key, &Row::string(value, expiry)) - ROW_OVERHEAD_BYTES;
        assert_eq!(of(b"", None), 4 + 6 + 3 + 2 + 1 + 3);
        assert_eq!([of(b"12345", None), of(b"", Some(1))], [of(b"", None) + 5, of(b"", None) + 8]);
    }

    /// As GETRANGE of Redis answers.
    #[test]
    fn ranges_count_from_both_ends() {
        let golden: [(i64, i64, &[u8]); 10] = [
            (0, 3, b"This"),
            (-3, -1, b"ing"),
            (0, -1, b"This is a string"),
            (10, 100, b"string"),
            (-1, -3, b""),
            (5, 3, b""),
            (-100, 3, b"This"),
            (-100, -50, b"T"),
            (100, 200, b""),
            (i64::MIN, i64::MAX, b"This is a string"),
        ];
        for (start, end, expected) in golden {
            assert_eq!(range(b"This is a string", start, end), expected, "{start} {end}");
        }
        assert_eq!(range(b"", 0, -1), b"");
    }

    #[test]
    fn seconds_are_rounded_to_the_nearest() {
        let row = Some(Row::string(b"", Some(10_499)));
        let seen = [(false, false), (true, false), (false, true), (true, true)]
            .map(|(in_millis, absolute)| ttl(row, in_millis, absolute, 9_000));
        assert_eq!(seen, [1, 1_499, 10, 10_499]);
        assert_eq!(ttl(None, true, true, 0), -2);
        assert_eq!(ttl(Some(Row::string(b"", None)), true, true, 0), -1);
    }
}
