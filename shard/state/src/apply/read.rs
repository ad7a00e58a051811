//! Reads at a timestamp: straight from memory when it has the rows, else as a task that awaits the disk.
//!
//! A read judges expiry by the time it is given and sees the last FLUSHALL at or below its timestamp. What it sees is what
//! was published at that timestamp; rows above it, of commands in flight, are invisible. Before it waits, it pins all that it
//! will look at: the versions that it sees are dropped once the safe point has passed it, and FLUSHALL drops tables at once.

use crate::encoding::row::Row;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use pinion_lsm::{Cell, Get, OwnedCell, Probe, Snapshot, Timestamp};

use super::store::MetadataKey;
use super::streamed::StreamedReplies;
use super::{Apply, Prefetch, live};
use crate::command::execute::Env;
use crate::command::operation::Program;
use crate::command::operation::hash::Deadlines;
use crate::command::operation::transaction::Decoded;
use crate::command::read::{Page, tell_one};
use crate::command::tx::{self, Interrupt, Tx};
use crate::encoding::part::{array_items, reply_of};
use crate::encoding::row::RowError;
use crate::limits::READ_TASK_BYTES_MAX;
use crate::{
    Key, Keyspace, OwnedReply, Read, ReadFailure, Replies, Reply, ReplyError, ReplyTo, RowKey, TypeFilter,
};

/// A read whose key is encoded and whose memory is asked for. Prepare all reads of a turn, touch all until
/// none wants more, then answer all.
pub struct Prepared<'a> {
    read: Read<'a>,
    database: u8,
    prefetch: Option<Prefetch<'a>>,
    /// Whether the read has no other key than the prefetched one.
    has_one_key: bool,
    pub epoch: u64,
    /// Set if it is validated. Its origin then learns whether its keys have changed since.
    pub since: Option<crate::Since>,
}

/// A read, and the moment at which it takes effect.
pub struct Reading<'r, 'a> {
    /// It is not wrapped in a database.
    pub read: &'r Read<'a>,
    pub database: u8,
    /// The prefetch of its key, if it has only one.
    pub only_key: Option<&'r Prefetch<'a>>,
    /// It must not lie above [`Apply::published`], nor below the safe point.
    pub at: Timestamp,
    /// The time by which it judges expiry.
    pub time_ms: u64,
}

/// Why memory has no whole row for a key.
pub enum Miss {
    /// The string is stored in pieces.
    Divided,
    Malformed(RowError),
    OnDisk(Probe),
}

impl<'a> Prepared<'a> {
    /// The read, without its database.
    #[must_use]
    pub const fn read(&self) -> &Read<'a> {
        &self.read
    }

    pub const fn database(&self) -> u8 {
        self.database
    }

    /// The metadata row of its only key, if that is encoded already.
    pub(super) fn only_place(&self) -> Option<&MetadataKey> {
        self.prefetch.as_ref().filter(|_| !matches!(self.read, Read::Operation { .. })).map(|it| &it.place)
    }

    /// Lets the group answer it only in this epoch.
    pub const fn expect_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
    }

    /// The read as it was given to [`Apply::prepare`].
    pub fn whole<'b>(&'b self, buffer: &'b mut Vec<u8>) -> Read<'b> {
        if self.database == 0 { self.read } else { self.read.in_database(self.database, buffer) }
    }
}

/// A read that awaits the disk. Spawn it as work of clients and deliver what it answers; a failure is
/// [`ReplyError::Corrupt`] to the client.
#[must_use = "the client waits for the answer"]
pub struct PendingRead(Pin<Box<dyn Future<Output = Result<OwnedReply, ReadFailure>>>>);

/// What a read needs in order to run later.
struct Task {
    snapshot: Snapshot,
    context: tx::Context,
    archive: Vec<u8>,
    streamed: Rc<StreamedReplies>,
}

impl Task {
    async fn run(
        self,
        row: Option<(RowKey, Option<(Timestamp, OwnedCell)>)>,
    ) -> Result<OwnedReply, ReadFailure> {
        let Self { snapshot, context, archive, streamed } = self;
        let read = Read::open(&archive).expect("it was just archived");
        let reservation = context.lookups.read_pool.reserve(READ_TASK_BYTES_MAX);
        let threshold = streamed.threshold(&read);
        let kept = threshold.map(|_| context.clone());
        let mut tx = Tx::over_snapshot(&snapshot, context, Some(reservation));
        row.into_iter().for_each(|(name, version)| tx.supply_row(name, version));
        if let Some(bytes) = threshold {
            let limits = tx.limits_mut();
            (limits.reply_value_bytes_max, limits.reply_bytes_max) = (bytes, bytes);
        }
        match tx.run(Program::Read(read)).await {
            Ok(outcome)
                if reply_of(&outcome.reply) == Reply::Error(ReplyError::AnswerTooLong)
                    && let Some(context) = kept =>
            {
                Ok(streamed.open(snapshot, context, archive))
            }
            Ok(outcome) => Ok(owned_reply(&read, outcome.reply)),
            Err(Interrupt::Failed(failure)) => Err(failure),
            Err(other) => unreachable!("{other:?} in the task of a read"),
        }
    }
}

impl PendingRead {
    pub(super) fn new(read: impl Future<Output = Result<OwnedReply, ReadFailure>> + 'static) -> Self {
        Self(Box::pin(read))
    }

    fn failed(error: impl Into<ReadFailure>) -> Self {
        Self::new(std::future::ready(Err(error.into())))
    }

    /// A read that runs in a transaction context. That is large, so it is created only after the first disk read.
    #[inline(never)]
    fn transaction(task: Task, missed: Option<Probe>) -> Self {
        Self::new(async move {
            let row = match missed {
                Some(probe) => {
                    Some((RowKey::join(probe.key(), b""), task.snapshot.tree().read(probe).await?))
                }
                None => None,
            };
            Box::pin(task.run(row)).await
        })
    }

    /// A read of one key, whose row the disk has. It runs in a transaction if the row turns out to be a divided string.
    #[inline(never)]
    fn one(
        apply: &Apply,
        &Reading { read, database, at, time_ms, .. }: &Reading<'_, '_>,
        floor: Timestamp,
        probe: Probe,
    ) -> Self {
        let task = apply.task(apply.read_context(database, at, time_ms), read);
        Self::new(async move {
            let found = task.snapshot.tree().read(probe).await?;
            let row = match &found {
                Some((at, cell)) => live(*at, cell.borrow(), floor, time_ms)?,
                None => None,
            };
            if row.is_some_and(|row| row.is_divided()) {
                return Box::pin(task.run(None)).await;
            }
            task.context.lookups.note(row.is_some());
            let read = Read::open(&task.archive).expect("it was just archived");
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
    /// Lets the following runs overwrite versions in place. Reads must then not go below [`Apply::history_start`].
    #[inline]
    pub const fn allow_overwriting(&mut self, is_allowed: bool) {
        self.store.may_overwrite = is_allowed;
    }

    /// No version that is visible at this timestamp, or at a later one, has been overwritten.
    #[must_use]
    pub const fn history_start(&self) -> Timestamp {
        self.store.history_start
    }

    /// Encodes the row of a key into its prefetch.
    #[inline(always)]
    pub fn locate(&self, database: u8, key: &Key<'_>, prefetch: &mut Prefetch<'_>) {
        prefetch.place.encode(self.keyspace_of(database), key);
    }

    #[inline]
    pub(super) fn keyspace_of(&self, database: u8) -> Keyspace {
        self.state().databases.stored(Keyspace::of_database(database))
    }

    /// Encodes the first key of a read, and prefetches the first memory that it will look at.
    #[inline]
    pub fn prepare<'a>(&self, read: Read<'a>) -> Prepared<'a> {
        let (database, read) = read.split_database();
        let (prefetch, has_one_key) = match read {
            Read::Operation { operation } => {
                Prefetch::of_operation(self.tree(), self.keyspace_of(database), operation).unzip()
            }
            _ => (
                read.single_key()
                    .map(|key| Prefetch::new(self.tree(), self.keyspace_of(database), key, None)),
                Some(true),
            ),
        };
        Prepared { read, database, prefetch, has_one_key: has_one_key == Some(true), epoch: 0, since: None }
    }

    /// Asks for the next memory that a read will look at; answers whether it will look at more.
    #[inline]
    pub fn touch(&self, prepared: &mut Prepared<'_>) -> bool {
        prepared.prefetch.as_mut().is_some_and(|prefetch| prefetch.advance(self.tree()))
    }

    /// [`Apply::answer`] for a prepared read.
    pub fn read(
        &self,
        prepared: &Prepared<'_>,
        at: Timestamp,
        time_ms: u64,
        to: ReplyTo,
        out: &mut dyn Replies,
    ) -> Option<PendingRead> {
        let Prepared { read, database, prefetch, has_one_key, .. } = prepared;
        let only_key = prefetch.as_ref().filter(|_| *has_one_key);
        self.answer(&Reading { read, database: *database, only_key, at, time_ms }, |reply| {
            out.reply(to, reply)
        })
    }

    /// Passes the reply of a read to `out`, or returns a task if the read needs the disk or is long.
    #[inline(always)]
    pub fn answer(&self, reading: &Reading<'_, '_>, mut out: impl FnMut(Reply<'_>)) -> Option<PendingRead> {
        let Reading { read, at, time_ms, .. } = *reading;
        debug_assert!(at <= self.published() && at >= self.state().safe_point);
        // EXPIRETIME needs the time shift, which only a transaction context has.
        let is_one_row = !matches!(read, Read::Operation { .. } | Read::Ttl { absolute: true, .. });
        if let Some(prefetch) = reading.only_key.filter(|it| is_one_row && self.state().owns(it.key.slot())) {
            let answered = self.with_row(
                prefetch,
                at,
                time_ms,
                #[inline(always)]
                |row| {
                    self.lookups().note(row.is_some());
                    tell_one(read, row, time_ms, &mut out);
                },
            );
            match answered {
                Ok(()) => return None,
                Err(Miss::Divided) => {}
                Err(Miss::Malformed(error)) => return Some(PendingRead::failed(error)),
                Err(Miss::OnDisk(probe)) => {
                    return Some(PendingRead::one(self, reading, self.floor_of(prefetch, at), probe));
                }
            }
        }
        self.read_rows(reading, &mut out)
    }

    /// A flush hides the versions of a key below this timestamp.
    #[inline]
    fn floor_of(&self, prefetch: &Prefetch<'_>, at: Timestamp) -> Timestamp {
        self.state().marks().floor(prefetch.place.database(), prefetch.key.slot(), at)
    }

    /// Passes the live row of a key to `with`.
    #[inline(always)]
    pub fn with_row<R>(
        &self,
        prefetch: &Prefetch<'_>,
        at: Timestamp,
        time_ms: u64,
        mut with: impl FnMut(Option<Row<'_>>) -> R,
    ) -> Result<R, Miss> {
        let (MetadataKey { row, hash }, floor) = (&prefetch.place, self.floor_of(prefetch, at));
        let found = self.tree().get(
            row,
            *hash,
            at,
            #[inline(always)]
            |version, cell| match live(version, cell, floor, time_ms) {
                Ok(Some(row)) if row.is_divided() => Err(None),
                Ok(row) => Ok(with(row)),
                Err(error) => Err(Some(error)),
            },
        );
        match found {
            Get::Found(found) => found.map_err(|error| error.map_or(Miss::Divided, Miss::Malformed)),
            Get::Absent => Ok(with(None)),
            Get::OnDisk(probe) => Err(Miss::OnDisk(probe)),
        }
    }

    /// Answers a read that looks at more than one row. It is not generic, so its futures are compiled once.
    #[inline(never)]
    fn read_rows(&self, reading: &Reading<'_, '_>, out: &mut dyn FnMut(Reply<'_>)) -> Option<PendingRead> {
        let Reading { read, database, at, time_ms, .. } = *reading;
        let page =
            |cursor| Page::new(self.snapshot(at), self.state().databases.id_of(database), cursor, time_ms);
        match *read {
            Read::Scan { cursor, count, pattern, kind } => {
                let (page, pattern) = (page(cursor), pattern.to_vec());
                Some(PendingRead::new(async move { page.scan(count, &pattern, kind).await }))
            }
            Read::DbSize { cursor: 0, .. }
                if let Some(Ok(count)) = self.key_count(database, at, time_ms).map(u32::try_from) =>
            {
                out(Reply::Page { cursor: 0, count });
                None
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
                out(Reply::Nil);
                None
            }
            Read::Operation { operation }
                if operation.is_transaction_message()
                    && let Some(Decoded::Peek(peek)) = operation.transaction_message() =>
            {
                out(Reply::Bulk(&self.peek(&peek, database, at, time_ms)));
                None
            }
            Read::Operation { operation }
                if operation.is_snapshot_read()
                    && let Some(message) = operation.transaction_message() =>
            {
                crate::snapshot::serve(self.state(), self.tree(), self.spawner(), message, out)
                    .map(PendingRead::new)
            }
            _ => self.transact(reading, out),
        }
    }

    /// The number of keys in a database, if it is known without reading any row.
    #[must_use]
    pub fn key_count(&self, database: u8, at: Timestamp, time_ms: u64) -> Option<u64> {
        self.census().borrow().keys(self.state().databases.id_of(database), at, time_ms)
    }

    /// Runs a read in a transaction context: on the stack if it can, else as a task.
    fn transact(&self, reading: &Reading<'_, '_>, out: &mut dyn FnMut(Reply<'_>)) -> Option<PendingRead> {
        let Reading { read, database, at, time_ms, .. } = *reading;
        let (program, only_key) = (Program::Read(*read), reading.only_key.map(|it| &it.key));
        if let Some(redirect) = self.store.redirect(&program, only_key) {
            out(redirect);
            return None;
        }
        self.lookups().transactions.update(|count| count + 1);
        let context = || self.read_context(database, at, time_ms);
        let mut tx = self.store.stack_tx(context());
        let pending = match tx.run_on_stack(program, only_key) {
            Ok(()) => {
                match flat_items(read, tx.reply_bytes()) {
                    Some((count, items)) => std::iter::once(Reply::Array(count)).chain(items).for_each(out),
                    None => out(reply_of(tx.reply_bytes())),
                }
                None
            }
            Err(Interrupt::Failed(failure)) => Some(PendingRead::failed(failure)),
            Err(_) => Some(PendingRead::transaction(self.task(context(), read), tx.take_missed_row())),
        };
        self.store.recycle(tx);
        pending
    }

    /// The positions of the keys of a read that may expire within `times_ms`, or may lose a hash field.
    /// It reads nothing from the disk.
    #[must_use]
    pub fn expiring_keys(&self, read: &Prepared<'_>, times_ms: Range<u64>) -> Vec<u64> {
        let keyspace = self.keyspace_of(read.database);
        let operation = if let Read::Operation { operation } = read.read { Some(operation) } else { None };
        // A block may select other databases.
        let is_block = operation.is_some_and(|operation| operation.is_block());
        let mut positions = Vec::new();
        let mut check = |key: Key<'_>| {
            let MetadataKey { row, hash } = MetadataKey::new(keyspace, &key);
            let expires = |at, cell: Cell<'_>| match live(at, cell, Timestamp::ZERO, times_ms.start) {
                Ok(Some(row)) => {
                    row.expired(times_ms.end)
                        || Deadlines::of_row(&row).is_some_and(|fields| fields.due_ms() < times_ms.end)
                }
                _ => false,
            };
            let found = self.tree().get(&row, hash, self.published(), expires);
            if is_block || matches!(found, Get::Found(true) | Get::OnDisk(_)) {
                positions.push(key.position().0);
            }
        };
        match operation.and_then(|operation| operation.transaction_message()) {
            Some(Decoded::Peek(peek)) => peek.keys.iter().for_each(|key| check(Key::new(key))),
            _ => read.read.for_each_key(check),
        }
        positions
    }

    #[inline]
    pub(super) fn read_context(&self, database: u8, at: Timestamp, time_ms: u64) -> tx::Context {
        let (time_shift_ms, level) = (self.state().time_shift_ms(), self.state().level().exec_level());
        let mut context = self.context(&Env {
            at,
            time_ms,
            time_shift_ms,
            keyspace: Keyspace::of_database(database),
            level,
        });
        (context.is_logged, context.seed) = (false, at.0 ^ self.lookups().transactions.get().rotate_left(32));
        context
    }

    fn task(&self, context: tx::Context, read: &Read<'_>) -> Task {
        let mut archive = Vec::new();
        read.archive(&mut archive);
        Task {
            snapshot: self.tree().snapshot(context.env.at),
            context,
            archive,
            streamed: self.store.streamed.clone(),
        }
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
