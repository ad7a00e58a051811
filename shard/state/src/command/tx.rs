//! The transaction context that every command except a single-row one runs in.
//!
//! A [`Tx`] reads rows from a tree, collects writes in an overlay and builds a reply. It never
//! changes the tree: the caller receives an [`Outcome`] and decides what to do with it. A `Tx` can
//! therefore be abandoned and run again at any point.
//!
//! A program first runs on the caller's stack ([`Tx::run_now`]). If it needs the disk or is long,
//! the caller runs it again as a task over a pinned view ([`Tx::pinned`]). A program with keys in
//! several groups runs in a [session](crate::transaction::Session), which fetches its rows from their leaders.
//!
//! | invariant | reason |
//! |---|---|
//! | the outcome depends only on the program, its context and the rows | replicas must agree (T12) |
//! | limits count logical bytes and depend only on the exec level | replicas must agree (T12) |
//! | the overlay holds one version of a row | all writes share one timestamp (T13) |
//! | a program on the stack never suspends | its future is dropped after one poll |

mod chain;
mod chunks;
pub(crate) mod effects;
mod elements;
mod events;
mod footprint;
mod gradual;
mod job;
mod lanes;
mod link;
mod local;
mod locks;
mod lookups;
mod memo;
mod offload;
mod overlay;
mod pages;
mod pieces;
mod queue;
mod recent;
mod remote;
mod reservation;
mod row_map;
mod rows;
mod scan;
mod scope;
mod single_row;
mod sorter;
mod spill;
mod stack;

use std::rc::Rc;

use pinion_io::task::{Spawner, Turn};
use pinion_lsm::{ReadError, Snapshot, Tree, View};
use xxhash_rust::xxh3::xxh3_64;

pub use chain::AppendedRows;
pub(crate) use chunks::Chunks;
pub(crate) use elements::Elements;
pub(crate) use events::{Event, expiry_events, single_row_events};
pub use footprint::Footprint;
pub(crate) use footprint::GroupKeys;
pub(crate) use gradual::Gradual;
pub use job::Abort;
pub(crate) use job::JobStart;
pub use lanes::Lanes;
pub use link::{Answer, Link, Ranges, Request, Statistics};
pub use local::{LentRows, LocalGroups};
pub(crate) use locks::Locks;
pub(crate) use lookups::Lookups;
pub(crate) use overlay::{Leaving, Overlay};
pub(crate) use pieces::Pieces;
pub(crate) use remote::Remote;
pub(crate) use reservation::{Pool, Reservation};
pub(crate) use rows::Need;
pub(crate) use scan::Scan;
pub use scope::Scope;
pub(crate) use sorter::Sorter;
pub(crate) use stack::Changes;

use crate::command::execute::Env;
use crate::command::operation::Program;
use crate::encoding::key::is_element;
use crate::encoding::part::Part;
use crate::encoding::row::RowError;
use crate::limits::{
    ExecLimits, LOGGED_READ_BYTES_MAX, REPLY_CHUNK_BYTES, TX_PACE_ROW_BYTES, TX_PACE_ROWS, TX_STACK_ROWS_MAX,
};
use crate::replicated::records::Update;
use crate::replicated::{DatabaseMap, FlushMarks};
pub(crate) use crate::reply::Class;
use pinion_lsm::Timestamp;

use crate::{Keyspace, ReadFailure, Reply, ReplyError};

/// When and how a transaction runs.
#[derive(Clone)]
pub(crate) struct Context {
    pub spawner: Spawner,
    /// Behind an `Rc`, because an atomic count would make each command wait for the stores of the last one.
    pub marks: Rc<FlushMarks>,
    pub databases: DatabaseMap,
    pub safe_point: Timestamp,
    /// `env.at` is the timestamp of the writes, or the snapshot timestamp of a read.
    pub env: Env,
    /// Whether every replica runs the program. A logged program reads the newest version of a row.
    pub is_logged: bool,
    pub lanes: Lanes,
    /// Seeds random choices.
    pub seed: u64,
    /// Whether the outcome lists the [events](Tx::notify).
    pub notifies: bool,
    /// Whether they include `new`, which costs a lookup for each key.
    pub notifies_new_keys: bool,
    /// Whether they include the expiry of a key that the program replaces. That costs a lookup too.
    pub notifies_expiry: bool,
    pub lookups: Rc<Lookups>,
}

impl Context {
    /// The newest timestamp whose versions are visible.
    const fn visible_at(&self) -> Timestamp {
        if self.is_logged { Timestamp::MAX } else { self.env.at }
    }
}

/// Why a command ends early.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The command fails. Its writes are undone, and the rest of its transaction still runs.
    Error(ReplyError),
    /// Like `Error`, with the text of the reply. The text begins with the error code.
    Failure(Box<[u8]>),
    /// The transaction exceeds a limit. All of its writes are undone.
    Limit(ReplyError),
    /// This run has no outcome.
    Interrupt(Interrupt),
}

/// Why a run has no outcome. The cause is local to this replica, so it never reaches a reply.
#[derive(Debug)]
pub(crate) enum Interrupt {
    /// The program needs the disk or is long. Run it as a task.
    NeedsTask,
    /// The reservation cannot grow. Run the program again later.
    NoRoom,
    /// A row cannot be read.
    Failed(ReadFailure),
    /// The job of a session cannot go on.
    Aborted(Abort),
}

impl Stop {
    /// Fails a command with an error whose text begins with its code, such as `ERR no such key`.
    pub fn failure(text: impl AsRef<[u8]>) -> Self {
        Self::Failure(text.as_ref().into())
    }
}

impl From<ReplyError> for Stop {
    fn from(error: ReplyError) -> Self {
        Self::Error(error)
    }
}

impl From<Interrupt> for Stop {
    fn from(interrupt: Interrupt) -> Self {
        Self::Interrupt(interrupt)
    }
}

impl From<ReadError> for Stop {
    fn from(error: ReadError) -> Self {
        Interrupt::Failed(error.into()).into()
    }
}

impl From<RowError> for Stop {
    fn from(error: RowError) -> Self {
        Interrupt::Failed(error.into()).into()
    }
}

/// The result of a command, or of a step of one.
pub(crate) type Done<T = ()> = Result<T, Stop>;

/// What a program wrote and replied.
pub(crate) struct Outcome {
    pub writes: Overlay,
    /// One value, encoded as [parts](crate::part).
    pub reply: Vec<u8>,
    pub removed: Removed,
    pub events: Vec<Event>,
    pub update: Option<Box<StateUpdate>>,
    /// The new database map, if it has changed.
    pub databases: Option<DatabaseMap>,
    /// The work of the program, in bytes.
    pub work_bytes: usize,
    /// Released when the outcome is dropped.
    _reservation: Option<Reservation>,
}

/// What a program does to the replicated state of its group.
pub(crate) enum StateUpdate {
    /// It changes the open transactions.
    Records(Update),
    /// It pins a snapshot until this time of the oracle, or removes the pin.
    Pin { at: Timestamp, until_ms: Option<u64> },
}

/// What a program removed. These figures steer background work and statistics, never a result.
#[derive(Default)]
pub(crate) struct Removed {
    /// Bytes of the values in rows that it deleted.
    pub bytes: usize,
    /// Keys that it deleted because they had expired.
    pub expired_keys: usize,
}

/// Where rows come from.
enum Source {
    /// Whatever the tree has in memory.
    Memory(Tree),
    /// A pinned view of the tree, which may wait for the disk.
    Pinned(Tree, View),
    /// The leaders of other groups.
    Remote(Box<Remote>),
}

/// A point to which a failed command returns.
pub(crate) struct Savepoint {
    reply_len: usize,
    written_bytes: usize,
    events: usize,
    lookups: [u64; 2],
}

/// The place of a header in the reply, for a count that is known only later.
pub(crate) struct Header(Option<usize>);

/// The reads, writes and reply of one command or one MULTI block.
pub(crate) struct Tx {
    context: Context,
    limits: ExecLimits,
    source: Source,
    overlay: Overlay,
    reply: Vec<u8>,
    reservation: Option<Reservation>,
    /// Held by a read that needs much memory, so that a core runs one of them at a time.
    turn: Option<Turn>,
    /// The first row that the program has missed on the stack.
    cold_row: Option<Box<rows::ColdRow>>,
    /// Set if the reply is streamed.
    outlet: Option<Rc<chunks::Outlet>>,
    /// At least the bytes of the rows in the overlay.
    written_bytes: usize,
    /// Bytes of existing rows read and of rows written so far. Deleted rows count nothing, because
    /// replicas compact them at different times.
    processed_bytes: usize,
    /// The part of those bytes that was read from element rows.
    element_bytes: usize,
    /// Bytes of values in the reply.
    value_bytes: usize,
    /// Rows read or written so far.
    rows: usize,
    /// Random numbers drawn so far.
    draws: u64,
    /// Keys that reads missed and found.
    lookups: [u64; 2],
    pub removed: Removed,
    events: Vec<Event>,
    update: Option<Box<StateUpdate>>,
    /// Whether it has changed the database map of its context.
    has_swapped: bool,
}

impl Tx {
    #[inline(always)]
    fn new(context: Context, source: Source, reservation: Option<Reservation>) -> Self {
        Self {
            limits: ExecLimits::at(context.env.level),
            overlay: Overlay::new(&context.spawner),
            context,
            source,
            reply: Vec::new(),
            reservation,
            turn: None,
            outlet: None,
            cold_row: None,
            written_bytes: 0,
            processed_bytes: 0,
            element_bytes: 0,
            value_bytes: 0,
            rows: 0,
            draws: 0,
            lookups: [0; 2],
            removed: Removed::default(),
            events: Vec::new(),
            update: None,
            has_swapped: false,
        }
    }

    /// Creates a transaction over the tree as it is now. Call [`Tx::run`] from a task.
    pub fn pinned(tree: &Tree, context: Context, reservation: Option<Reservation>) -> Self {
        let view = tree.view(context.visible_at());
        Self::new(context, Source::Pinned(tree.clone(), view), reservation)
    }

    /// The same over a snapshot.
    pub fn over_snapshot(snapshot: &Snapshot, context: Context, reservation: Option<Reservation>) -> Self {
        Self::new(context, Source::Pinned(snapshot.tree().clone(), snapshot.view()), reservation)
    }

    /// Runs a program. A program that fails writes nothing and replies with its error.
    pub async fn run(mut self, program: Program<'_>) -> Result<Outcome, Interrupt> {
        let (keyspace, is_read) = (self.context.env.keyspace, self.begin(&program));
        let result = loop {
            match program.run(&mut self).await {
                // A read starts again on the same view, without a reservation, once its turn has come.
                Err(Stop::Interrupt(Interrupt::NoRoom)) if !self.context.is_logged => {
                    self.select(keyspace);
                    self = Self {
                        turn: self.turn,
                        limits: self.limits,
                        ..Self::new(self.context, self.source, None)
                    };
                    // Few may wait for a turn. This read holds only its view, so it can wait for its place among those.
                    let lookups = self.context.lookups.clone();
                    let waits = self.turn.is_none();
                    let _front = if waits { Some(lookups.large_reads.reach_front().await) } else { None };
                    if let Err(overloaded) = self.take_turn().await {
                        break Err(overloaded);
                    }
                }
                result => break result,
            }
        };
        let result = match result {
            Ok(()) if self.derives_events() => Box::pin(self.derive_events()).await,
            result => result,
        };
        self.finish(result, is_read).map(|()| self.into_outcome())
    }

    /// Limits the reply of a logged read. Returns whether the program is a read.
    #[inline(always)]
    fn begin(&mut self, program: &Program<'_>) -> bool {
        let is_logged_read = self.context.is_logged && matches!(program, Program::Read(_));
        if is_logged_read {
            self.limits.reply_value_bytes_max = LOGGED_READ_BYTES_MAX;
        }
        is_logged_read || !self.context.is_logged
    }

    #[inline(always)]
    fn finish(&mut self, result: Done, is_read: bool) -> Result<(), Interrupt> {
        match result {
            Ok(()) => {}
            Err(Stop::Interrupt(interrupt)) => return Err(interrupt),
            Err(Stop::Error(error) | Stop::Limit(error)) => self.fail(Part::Error(error)),
            Err(Stop::Failure(text)) => self.fail(Part::Failure(&text)),
        }
        if is_read {
            self.context.lookups.add(self.lookups);
        }
        Ok(())
    }

    fn into_outcome(mut self) -> Outcome {
        self.reservation.iter_mut().for_each(Reservation::end_turn);
        let databases = self.has_swapped.then(|| self.context.databases.clone());
        let work_bytes = self.processed_bytes + self.element_bytes + self.rows * self.limits.row_work_bytes;
        let Self { overlay: writes, reply, removed, events, update, reservation, .. } = self;
        Outcome { writes, reply, removed, events, update, databases, work_bytes, _reservation: reservation }
    }

    /// Replaces all effects by an error.
    #[cold]
    pub fn fail(&mut self, error: Part<'_>) {
        self.overlay = Overlay::new(&self.context.spawner);
        (self.reply, self.removed, self.events, self.update) = Default::default();
        self.has_swapped = false;
        error.put(&mut self.reply);
    }

    pub const fn context(&self) -> &Context {
        &self.context
    }

    /// Makes the following keys those of another keyspace. Returns the one selected before.
    pub const fn select(&mut self, keyspace: Keyspace) -> Keyspace {
        std::mem::replace(&mut self.context.env.keyspace, keyspace)
    }

    /// The keyspace that holds the rows of the selected one.
    #[inline]
    pub fn keyspace(&self) -> Keyspace {
        self.context.databases.stored(self.context.env.keyspace)
    }

    pub const fn limits(&self) -> &ExecLimits {
        &self.limits
    }

    pub const fn limits_mut(&mut self) -> &mut ExecLimits {
        &mut self.limits
    }

    /// Begins a command whose failure must not undo earlier commands. Savepoints do not nest.
    pub fn savepoint(&mut self) -> Savepoint {
        self.overlay.savepoint();
        Savepoint {
            reply_len: self.reply.len(),
            written_bytes: self.written_bytes,
            events: self.events.len(),
            lookups: self.lookups,
        }
    }

    /// Ends the command that began at `savepoint`. If it failed, its error replaces its effects.
    /// Fails if the commands so far have done more work than a MULTI block may.
    pub fn conclude(&mut self, savepoint: &Savepoint, program: &Program<'_>, result: Done) -> Done {
        // As in Redis, only reads count as keyspace hits and misses.
        if self.lookups != savepoint.lookups && program.is_one_write() {
            self.lookups = savepoint.lookups;
        }
        let ExecLimits { row_work_bytes, work_bytes_max, .. } = self.limits;
        let is_complete = matches!(result, Ok(()) | Err(Stop::Error(_) | Stop::Failure(_)));
        if is_complete && self.processed_bytes + self.rows * row_work_bytes > work_bytes_max {
            return Err(Stop::Limit(ReplyError::TransactionTooLarge));
        }
        use ReplyError::{StringTooLong, TooLongToCombine, TooLongToCompare};
        let error = match &result {
            // Redis has higher limits, so the client does not expect the block to run without this command.
            Err(Stop::Error(error @ (StringTooLong | TooLongToCombine | TooLongToCompare))) => {
                return Err(Stop::Limit(*error));
            }
            Err(Stop::Error(error)) => Part::Error(*error),
            Err(Stop::Failure(text)) => Part::Failure(text),
            _ => return result,
        };
        self.events.truncate(savepoint.events);
        self.overlay.roll_back();
        self.written_bytes = savepoint.written_bytes;
        self.reply.truncate(savepoint.reply_len);
        self.reply(error)
    }

    /// Appends a part to the reply.
    #[inline]
    pub fn reply<'p>(&mut self, part: impl Into<Part<'p>>) -> Done {
        let (part, before) = (part.into(), self.reply.len());
        part.put(&mut self.reply);
        self.count_reply(before, if let Part::Bulk(value) = part { value.len() } else { 0 })
    }

    /// Makes room for a reply of about this many values and bytes, so that it need not grow in steps.
    #[inline]
    pub fn expect_reply(&mut self, values: usize, bytes: usize) {
        self.reply.reserve((bytes + values * size_of::<u64>()).min(REPLY_CHUNK_BYTES));
    }

    /// Appends a header whose count is not known yet. Pass the result to [`Tx::set_count`].
    pub fn reply_header(&mut self, header: fn(u32) -> Part<'static>) -> Done<Header> {
        self.reply(header(0)).map(|()| Header(Some(self.reply.len())))
    }

    /// Appends a header of a streamed reply, whose count cannot change later.
    pub fn reply_counted_header(&mut self, header: fn(u32) -> Part<'static>, count: usize) -> Done<Header> {
        let count = u32::try_from(count).map_err(|_| Stop::Limit(ReplyError::AnswerTooLong))?;
        self.reply(header(count)).map(|()| Header(None))
    }

    /// Sets the count of a header.
    pub fn set_count(&mut self, Header(end): Header, count: usize) {
        let Some(end) = end else { return };
        let count = u32::try_from(count).expect("limits bound every reply");
        self.reply[end - size_of::<u32>()..end].copy_from_slice(&count.to_le_bytes());
    }

    /// Appends the complete reply of a single-row command.
    pub fn forward(&mut self, reply: Reply<'_>) -> Done {
        if let Reply::Error(error) = reply {
            return Err(error.into());
        }
        let before = self.reply.len();
        crate::encoding::part::put_reply(reply, &mut self.reply);
        self.count_reply(before, if let Reply::Bulk(value) = reply { value.len() } else { 0 })
    }

    /// Fails if no reply could hold a value of this length.
    pub const fn check_value(&self, bytes: usize) -> Done {
        if bytes > self.limits.reply_value_bytes_max {
            Err(Stop::Limit(ReplyError::AnswerTooLong))
        } else {
            Ok(())
        }
    }

    #[inline]
    fn count_reply(&mut self, before: usize, value_bytes: usize) -> Done {
        self.value_bytes += value_bytes;
        let ExecLimits { reply_value_bytes_max, reply_bytes_max, .. } = self.limits;
        if self.value_bytes > reply_value_bytes_max || self.reply.len() > reply_bytes_max {
            return Err(Stop::Limit(ReplyError::AnswerTooLong));
        }
        self.reserve(self.reply.len() - before)
    }

    fn reserved_bytes(&self) -> usize {
        self.reservation.as_ref().map_or(0, |reservation| reservation.bytes)
    }

    /// Accounts for memory that the program holds.
    #[inline]
    pub fn reserve(&mut self, bytes: usize) -> Done {
        let fits = self.reservation.as_mut().is_none_or(|reservation| reservation.grow(bytes));
        if fits { Ok(()) } else { Err(Interrupt::NoRoom.into()) }
    }

    /// Counts one row of work, and lets other tasks run from time to time. Every loop whose length
    /// depends on arguments or data must call it, or a method that reads a row.
    #[inline]
    pub async fn pace(&mut self) -> Done {
        if self.count_row()? {
            if self.has_chunk() {
                Box::pin(self.hand_over_chunk()).await
            } else {
                self.context.spawner.pace().await
            }
        }
        Ok(())
    }

    /// Counts one row of work. Returns whether the program should offer to yield.
    #[inline]
    fn count_row(&mut self) -> Done<bool> {
        self.rows += 1;
        if self.element_bytes + self.rows * self.limits.row_work_bytes > self.limits.command_work_bytes_max {
            return Err(Stop::Limit(ReplyError::TransactionTooLarge));
        }
        match self.source {
            Source::Memory(_) => self.expect_rows(0).map(|()| false),
            _ => Ok(self.rows.is_multiple_of(TX_PACE_ROWS) || self.has_chunk()),
        }
    }

    /// Moves a program to a task at once, if this many further rows would move it there later.
    #[inline]
    pub fn expect_rows(&self, rows: usize) -> Done {
        if self.rows + rows > TX_STACK_ROWS_MAX { self.need_task() } else { Ok(()) }
    }

    /// Like [`Tx::pace`], for a step that processes this many bytes.
    pub async fn pace_bytes(&mut self, bytes: usize) -> Done {
        for _ in 0..=bytes / TX_PACE_ROW_BYTES {
            self.pace().await?;
        }
        Ok(())
    }

    /// Prepares a long computation over `bytes` of memory, and returns the spawner to pace it with.
    pub async fn long_work(&mut self, bytes: usize) -> Done<Spawner> {
        self.need_task()?;
        self.processed_bytes += bytes;
        // A logged command must not be refused for the load of one replica.
        if self.context.is_logged { self.reserve(bytes) } else { self.take_turn().await }?;
        Ok(self.context.spawner.clone())
    }

    /// Waits until no other read of this core needs much memory. Fails if too many are waiting.
    async fn take_turn(&mut self) -> Done {
        if self.turn.is_none() {
            self.turn = Some(self.context.spawner.alone().await.ok_or(Stop::Limit(ReplyError::Overloaded))?);
        }
        Ok(())
    }

    fn need_task(&self) -> Done {
        if matches!(self.source, Source::Memory(_)) { Err(Interrupt::NeedsTask.into()) } else { Ok(()) }
    }

    fn tree(&self) -> &Tree {
        match &self.source {
            Source::Memory(tree) | Source::Pinned(tree, _) => tree,
            Source::Remote(_) => unreachable!("a session has no tree"),
        }
    }

    /// Returns a pseudo-random number below `bound`. Every replica draws the same sequence.
    pub fn random_below(&mut self, bound: u64) -> u64 {
        self.draws += 1;
        let random = xxh3_64([self.context.seed, self.draws].map(u64::to_le_bytes).as_flattened());
        ((u128::from(random) * u128::from(bound)) >> 64) as u64
    }

    /// Counts a key for the keyspace hits and misses of INFO.
    pub const fn count_lookup(&mut self, found: bool) {
        if self.context.env.keyspace.id != crate::SYSTEM_DATABASE {
            self.lookups[found as usize] += 1;
        }
    }

    fn write(&mut self, row: &[u8], cell: Option<Vec<u8>>) -> Done {
        self.write_hashed(row, Tree::hash(row), cell, false)
    }

    #[inline]
    fn write_hashed(&mut self, row: &[u8], hash: u64, cell: Option<Vec<u8>>, keeps_value: bool) -> Done {
        let row_bytes = self.limits.row_overhead_bytes + row.len();
        let bytes = row_bytes + cell.as_ref().map_or(0, Vec::len);
        if let (Source::Memory(tree), false) = (&self.source, is_element(row)) {
            tree.prefetch_slot(hash);
        }
        let replaced = self
            .overlay
            .insert_hashed(row, hash, cell, keeps_value)
            .map_or(0, |cell_bytes| row_bytes + cell_bytes);
        self.count_write(bytes, replaced)
    }

    fn count_write(&mut self, bytes: usize, replaced: usize) -> Done {
        self.processed_bytes += bytes;
        self.written_bytes = self.written_bytes + bytes - replaced;
        if self.written_bytes > self.limits.written_bytes_max {
            return Err(Stop::Limit(ReplyError::TransactionTooLarge));
        }
        self.reserve(bytes)
    }
}
