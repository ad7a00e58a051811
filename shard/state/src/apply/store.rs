//! The rows and the replicated state of a group, and every way in which apply changes them.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use pinion_io::collect::CollectTree as _;
use pinion_io::planted;
use pinion_io::task::Spawner;
use pinion_lsm::{Cell, Get, KeyRange, Timestamp, Tree};
use pinion_wal::LogIndex;

use super::decode::Work;
use super::halt::HaltCause;
use super::hand_over::Handing;
use super::journal::Journal;
use super::{Lanes, Lookups, State};
use crate::batch::displaced::return_program;
use crate::catalog::Delta;
use crate::census::Census;
use crate::command::execute::{Env, Footprint, Write, execute_one};
use crate::command::operation::{Program, changes_pieces};
use crate::command::tx::effects::PackedRows;
use crate::command::tx::{Changes, Context, Interrupt, Leaving, Outcome, StateUpdate, Tx};
use crate::encoding::key::{Keyspace, REDIS_KEYSPACE, SYSTEM_KEYSPACE, ScanPosition, is_element, prefix_end};
use crate::encoding::row::{Row, RowError};
use crate::limits::{
    APPLY_CELL_BYTES_KEPT, APPLY_WRITTEN_BYTES_MAX, ExecLimits, PREFETCH_COMMANDS, WITHHELD_TOMBSTONES_MAX,
};
use crate::replicated::{FlushMarks, Owned};
use crate::{Command, Control, Key, RangeId, Reply, ReplyError, RowKey, RowKind, Slot};

/// Inserting a row takes about as long as copying this many bytes.
const ROW_COST_BYTES: usize = 512;

/// The encoded key of a metadata row, with its hash.
pub(crate) struct MetadataKey {
    pub row: RowKey,
    pub hash: u64,
}

impl MetadataKey {
    pub const EMPTY: Self = Self { row: RowKey::EMPTY, hash: 0 };

    #[inline(always)]
    pub fn new(keyspace: Keyspace, key: &Key<'_>) -> Self {
        let mut this = Self::EMPTY;
        this.encode(keyspace, key);
        this.hash_row();
        this
    }

    /// The first half of [`MetadataKey::new`]. A window encodes all its rows before it hashes any, because
    /// the CPU stalls on reading bytes that it has just written in other units.
    #[inline(always)]
    pub fn encode(&mut self, keyspace: Keyspace, key: &Key<'_>) {
        self.row.encode(keyspace, key, RowKind::Metadata);
    }

    #[inline(always)]
    pub fn hash_row(&mut self) {
        self.hash = Tree::hash(&self.row);
    }

    /// The id of its database.
    #[inline]
    pub fn database(&self) -> u8 {
        self.row[1]
    }
}

/// Decodes a version of a metadata row. Returns `None` if it is deleted, flushed or expired.
#[inline]
pub(crate) fn live<'r>(
    at: Timestamp,
    cell: Cell<'r>,
    floor: Timestamp,
    time_ms: u64,
) -> Result<Option<Row<'r>>, RowError> {
    let Cell::Inline(bytes) = cell else { return Ok(None) };
    if at < floor {
        return Ok(None);
    }
    let row = Row::decode(bytes)?;
    Ok(Some(row).filter(|row| !row.expired(time_ms)))
}

fn digested_bytes(env: &Env) -> usize {
    ExecLimits::at(env.level).digested_header_bytes
}

/// What the digest covers of a metadata row whose value stays.
fn digested<'c>(cell: &'c [u8], env: &Env) -> Cell<'c> {
    Cell::Inline(&cell[..cell.len().min(digested_bytes(env))])
}

/// What became of an attempt to execute an item at once.
pub(super) enum Performed {
    /// It is executed and answered.
    Done,
    /// Nothing has changed: it must run as a task.
    NeedsTask,
}

/// The rows that were deleted since the tree was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Garbage {
    /// Their size, as far as it is known.
    pub bytes: u64,
    /// The timestamp of the last deletion.
    pub at: Timestamp,
}

impl Garbage {
    pub(super) const fn add(&mut self, bytes: u64, at: Timestamp) {
        *self = Self { bytes: self.bytes.saturating_add(bytes), at };
    }
}

/// An upper bound on the bytes of each database: what was written since its last flush.
struct DatabaseBytes {
    by_database: Vec<u64>,
    /// The bound for the databases beyond those.
    others: u64,
}

impl DatabaseBytes {
    #[inline]
    fn of(&mut self, database: u8) -> &mut u64 {
        if self.by_database.len() <= usize::from(database) {
            self.by_database.resize(usize::from(database) + 1, self.others);
        }
        &mut self.by_database[usize::from(database)]
    }

    /// Returns the bound for one database or for all, and resets it.
    fn take(&mut self, database: Option<u8>) -> u64 {
        match database {
            Some(database) => std::mem::take(self.of(database)),
            None => self.by_database.drain(..).sum::<u64>() + std::mem::take(&mut self.others),
        }
    }
}

/// A group's tree and state.
pub(super) struct Store {
    pub tree: Tree,
    pub state: State,
    pub lanes: Lanes,
    pub spawner: Spawner,
    pub lookups: Rc<Lookups>,
    pub streamed: Rc<super::streamed::StreamedReplies>,
    /// Bytes of rows written in the current run.
    pub written_bytes: usize,
    pub census: Rc<RefCell<Census>>,
    pub garbage: Garbage,
    pub journal: Journal,
    pub handing: Handing,
    /// No flush, swap or change of the range has a later timestamp. These change keys without writing their rows.
    pub reshaped_at: Timestamp,
    /// The databases whose flushed rows the tree was told to drop. `None` stands for all.
    flushed_scopes: BTreeSet<Option<u8>>,
    database_bytes: DatabaseBytes,
    /// Whether an element row was written since the garbage collector last looked.
    pub wrote_elements: bool,
    /// Whether much dead data can be dropped only after another flush.
    pub withholds_space: bool,
    /// The flushed index at the last call of `release_garbage`.
    flushed: LogIndex,
    /// The flush marks of the last context.
    marks: RefCell<Rc<FlushMarks>>,
    /// A buffer for the cell of a single-row command.
    cell: Vec<u8>,
    /// Whether a command that is written at once may replace old versions.
    pub may_overwrite: bool,
    /// Versions that a read below this timestamp needs may have been overwritten, here or in the source of the tables.
    pub history_start: Timestamp,
    /// The transaction of the last program on the stack, for its buffers.
    spare_tx: std::cell::Cell<Option<Box<Tx>>>,
}

impl Store {
    pub fn open(tree: Tree, state: State, lanes: Lanes, spawner: Spawner) -> Self {
        let table_bytes = tree.table_bytes(KeyRange::default());
        let mut store = Self {
            census: Rc::new(RefCell::new(Census::new(table_bytes > 0, state.last))),
            garbage: Garbage::default(),
            journal: Journal::default(),
            handing: Handing::default(),
            reshaped_at: state.last,
            may_overwrite: false,
            streamed: Rc::default(),
            history_start: state.last,
            spare_tx: None.into(),
            flushed_scopes: BTreeSet::new(),
            database_bytes: DatabaseBytes { by_database: Vec::new(), others: table_bytes },
            flushed: tree.flushed_index(),
            tree,
            state,
            lanes,
            spawner,
            lookups: Rc::default(),
            written_bytes: 0,
            wrote_elements: true,
            withholds_space: false,
            cell: Vec::new(),
            marks: RefCell::default(),
        };
        store.release_garbage();
        store.follow_ranges();
        store
    }

    /// The row of a single-row command.
    pub fn place_of(&self, work: &Work<'_>, env: &Env) -> Option<MetadataKey> {
        Some(MetadataKey::new(self.state.databases.stored(env.keyspace), &work.single_key()?))
    }

    /// The context of a logged program.
    #[inline]
    pub fn context(&self, env: &Env) -> Context {
        let mut marks = self.marks.borrow_mut();
        if !marks.is_same(self.state.marks()) {
            *marks = Rc::new(self.state.marks().clone());
        }
        Context {
            spawner: self.spawner.clone(),
            marks: marks.clone(),
            databases: self.state.databases.clone(),
            safe_point: self.state.safe_point,
            // A control batch is in the system keyspace, but its only program, `Reap`, names Redis keys.
            env: if env.keyspace == SYSTEM_KEYSPACE {
                Env { keyspace: REDIS_KEYSPACE, ..*env }
            } else {
                *env
            },
            is_logged: true,
            lanes: self.lanes,
            seed: env.at.0,
            notifies: self.journal.interest().events,
            notifies_new_keys: self.journal.interest().new_keys,
            notifies_expiry: self.journal.interest().expiry,
            lookups: self.lookups.clone(),
        }
    }

    /// The redirect for the first key of a program that the group does not own (S1). The caller may pass
    /// its `only_key`.
    #[inline]
    pub fn redirect(&self, program: &Program<'_>, only_key: Option<&Key<'_>>) -> Option<Reply<'static>> {
        if only_key.is_some_and(|key| self.state.owns(key.slot())) {
            return None;
        }
        let mut foreign = None;
        program.for_each_key(|key| {
            foreign = foreign.or(Some(key.slot()).filter(|&slot| !self.state.owns(slot)))
        });
        foreign.map(moved)
    }

    /// Executes an item if memory holds all that it needs. Every earlier item must be retired.
    /// `place` is [`Store::place_of`] the item.
    #[inline]
    pub fn perform(
        &mut self,
        work: &Work<'_>,
        place: Option<&MetadataKey>,
        only_key: Option<&Key<'_>>,
        env: &Env,
        answer: impl FnOnce(Reply<'_>),
    ) -> Result<Performed, HaltCause> {
        match (work, place) {
            (Work::Program(Program::Command(command)), Some(place)) => {
                return self.single_row(command, place, env, answer);
            }
            (Work::Program(program), _) => return self.program(*program, only_key, env, answer),
            (Work::Control(control), _) => self.control(control, env)?,
            (Work::Displaced(program), _) => return_program(env.keyspace, *program, answer),
            (Work::Late, _) => answer(Reply::Error(ReplyError::DeadlinePassed)),
        }
        Ok(Performed::Done)
    }

    /// The direct path: no transaction context and no allocation.
    #[inline]
    fn single_row(
        &mut self,
        command: &Command<'_>,
        place: &MetadataKey,
        env: &Env,
        answer: impl FnOnce(Reply<'_>),
    ) -> Result<Performed, HaltCause> {
        let Footprint::One { key, reads } = command.footprint() else { unreachable!("it has a place") };
        if !self.state.owns(key.slot()) {
            answer(moved(key.slot()));
            return Ok(Performed::Done);
        }
        let reports_old_row = self.journal.depends_on_old_rows();
        let reads = reads || reports_old_row;
        let Self { tree, state, cell, .. } = self;
        let mut answer = Some(answer);
        let (mut value_bytes, mut kept_bytes) = (None, 0);
        let mut execute = |row: Option<Row<'_>>| {
            if reads && (row.is_some_and(|row| row.is_divided()) || changes_pieces(command, env, row)) {
                return None;
            }
            value_bytes = row.map(|row| row.value.len());
            let write =
                execute_one(command, env, row, cell, answer.take().expect("a command is executed once"));
            if let (Write::Header, Some(Row { value, .. })) = (write, row) {
                // The pool keeps the rest of the value where it is.
                let is_resident = tree.is_resident(&place.row, place.hash);
                let front_bytes = if is_resident { digested_bytes(env) - cell.len() } else { usize::MAX };
                cell.extend_from_slice(&value[..value.len().min(front_bytes)]);
                kept_bytes = value.len().saturating_sub(front_bytes);
            }
            Some(write)
        };
        let found = match reads {
            false => Get::Absent,
            true => tree.get(&place.row, place.hash, Timestamp::MAX, |at, cell| {
                let floor = state.marks().floor(place.database(), key.slot(), Timestamp::MAX);
                live(at, cell, floor, env.time_ms).map(|row| match row {
                    // Only a program reports the expiry of the row that it replaces.
                    None if reports_old_row && at >= floor && cell != Cell::Tombstone => None,
                    row => execute(row),
                })
            }),
        };
        let write = match found {
            Get::Found(write) => write?,
            Get::Absent => execute(None),
            Get::OnDisk(_) => return Ok(Performed::NeedsTask),
        };
        let Some(write) = write else {
            return self.program(
                Program::Command(*command),
                Some(&key),
                env,
                answer.expect("it was not executed"),
            );
        };
        self.journal.note_single_row(command, write, value_bytes.is_some(), env.keyspace.id, &key);
        let cell = std::mem::take(&mut self.cell);
        match write {
            Write::Nothing => {}
            Write::Put => self.write(&place.row, place.hash, env.at, Cell::Inline(&cell)),
            Write::Header => self.write_header(place, env, &cell, kept_bytes),
            Write::Delete => {
                self.garbage.add(value_bytes.unwrap_or(0) as u64, env.at);
                self.write(&place.row, place.hash, env.at, Cell::Tombstone);
            }
        }
        if cell.capacity() <= APPLY_CELL_BYTES_KEPT {
            self.cell = cell;
        }
        Ok(Performed::Done)
    }

    #[inline(never)]
    fn program(
        &mut self,
        program: Program<'_>,
        only_key: Option<&Key<'_>>,
        env: &Env,
        answer: impl FnOnce(Reply<'_>),
    ) -> Result<Performed, HaltCause> {
        if let Program::Operation(operation) = program
            && operation.is_round_record()
            && let Some(message) = operation.transaction_message()
            && let Some(standing) = self.state.apply_round_record(message, env.at)
        {
            answer(Reply::Bulk(&standing.encode()));
            return Ok(Performed::Done);
        }
        if let Some(redirect) = self.redirect(&program, only_key) {
            answer(redirect);
            return Ok(Performed::Done);
        }
        let mut tx = match self.run_on_stack(self.context(env), program, only_key) {
            Ok(tx) => tx,
            Err(Interrupt::NeedsTask | Interrupt::NoRoom) => return Ok(Performed::NeedsTask),
            Err(Interrupt::Failed(failure)) => return Err(failure.into()),
            Err(Interrupt::Aborted(_)) => unreachable!("only a session is aborted"),
        };
        // A program on the stack writes few rows, so they are written at once.
        while !self.write_changes(tx.changes(), env) {}
        self.answer((|| program, env), tx.reply_bytes(), answer);
        self.recycle(tx);
        Ok(Performed::Done)
    }

    /// Runs a program over the rows in memory. Pass the result to [`Store::recycle`] once its changes are taken.
    #[inline]
    pub fn run_on_stack(
        &self,
        context: Context,
        program: Program<'_>,
        only_key: Option<&Key<'_>>,
    ) -> Result<Box<Tx>, Interrupt> {
        let mut tx = self.stack_tx(context);
        tx.run_on_stack(program, only_key).map(|()| tx)
    }

    /// A transaction over the rows in memory. Pass it to [`Store::recycle`] afterwards.
    #[inline]
    pub fn stack_tx(&self, context: Context) -> Box<Tx> {
        Tx::reuse(self.spare_tx.take(), &self.tree, context)
    }

    #[inline]
    pub fn recycle(&self, tx: Box<Tx>) {
        self.spare_tx.set(tx.into_spare());
    }

    /// Moves some writes of an outcome to the tree. Returns true when none is left.
    pub fn write_some(&mut self, outcome: &mut Outcome, env: &Env) -> bool {
        self.tree.add_replay_work(std::mem::take(&mut outcome.work_bytes));
        // Reads between two slices need the old versions.
        let may_overwrite = std::mem::take(&mut self.may_overwrite);
        let is_done = self.write_changes(outcome.changes(), env);
        self.may_overwrite = may_overwrite;
        is_done
    }

    fn write_changes(&mut self, outcome: Changes<'_>, env: &Env) -> bool {
        while let Some(database) = outcome.writes.pop_flush() {
            self.flush(database, env.at, outcome.writes.is_empty());
        }
        if let Some(databases) = outcome.databases {
            self.state.databases = databases;
            self.reshaped_at = env.at;
            self.journal.note_flush();
        }
        self.journal.note_events(outcome.events);
        let removed = std::mem::take(outcome.removed);
        if removed.bytes > 0 {
            self.garbage.add(removed.bytes as u64, env.at);
            self.lookups.expired.update(|keys| keys + removed.expired_keys as u64);
        }
        let mut cost_bytes = 0;
        // The cache misses of the rows overlap. The transaction has prefetched their index slots.
        outcome.writes.few_hashes().for_each(|hash| self.tree.prefetch_entry(hash));
        while cost_bytes < APPLY_WRITTEN_BYTES_MAX
            && let Some(Leaving { row, hash, cell, keeps_value }) = outcome.writes.pop_any()
        {
            let cell = cell.as_deref().map_or(Cell::Tombstone, Cell::Inline);
            self.state.digest.add(row, env.at, if keeps_value { digested(cell.bytes(), env) } else { cell });
            self.put(row, hash, env.at, cell, 0);
            cost_bytes += ROW_COST_BYTES + row.len() + cell.bytes().len();
        }
        while cost_bytes < APPLY_WRITTEN_BYTES_MAX && !outcome.writes.effects.is_empty() {
            self.write_effects(&mut outcome.writes.effects, env.at, &mut cost_bytes);
        }
        if let Some(update) = outcome.update.take_if(|_| outcome.writes.is_empty()) {
            self.update(*update);
        }
        outcome.writes.is_empty()
    }

    /// Writes a few rows, so that their cache misses overlap.
    #[inline(never)]
    fn write_effects(&mut self, rows: &mut PackedRows, at: Timestamp, cost_bytes: &mut usize) {
        let mut window = [None; PREFETCH_COMMANDS];
        for (slot, (row, cell)) in window.iter_mut().zip(rows.drain()) {
            let (hash, cell) = (Tree::hash(row), cell.map_or(Cell::Tombstone, Cell::Inline));
            self.tree.prefetch_slot(hash);
            *slot = Some((row, hash, cell));
            *cost_bytes += ROW_COST_BYTES + row.len() + cell.bytes().len();
            if *cost_bytes >= APPLY_WRITTEN_BYTES_MAX {
                break;
            }
        }
        window.iter().flatten().for_each(|&(row, hash, _)| self.tree.prefetch_put(row, hash));
        window.iter().flatten().for_each(|&(row, hash, cell)| self.write(row, hash, at, cell));
    }

    #[inline(never)]
    fn update(&mut self, update: StateUpdate) {
        match update {
            StateUpdate::Records(update) => self.state.transactions.update(update),
            StateUpdate::Pin { at, until_ms } => {
                self.state.tenure.pins.set(at, until_ms, self.state.safe_point);
                self.release_garbage();
            }
        }
    }

    /// Deletes one database, or all. `stays_empty` is false if the same transaction also writes rows.
    fn flush(&mut self, database: Option<u8>, at: Timestamp, stays_empty: bool) {
        self.state.flush(database, at);
        self.reshaped_at = at;
        self.journal.note_flush();
        self.census.borrow_mut().flush(database, at, stays_empty);
        // Several databases share the dirty rows and some tables, so this is another upper bound.
        let in_tables = Keyspace::flushed_prefixes(database)
            .map(|from| self.tree.table_bytes(KeyRange { from: &from, to: Some(&prefix_end(&from)) }));
        let stored_bytes = in_tables.iter().sum::<u64>() + self.tree.dirty_bytes() as u64;
        self.garbage.add(stored_bytes.min(self.database_bytes.take(database)), at);
    }

    #[inline]
    fn write(&mut self, row: &[u8], hash: u64, at: Timestamp, cell: Cell<'_>) {
        self.state.digest.add(row, at, cell);
        self.put(row, hash, at, cell, 0);
    }

    /// Writes a metadata row whose value stays. Its last `kept_bytes` are not in `front`.
    #[inline(never)]
    fn write_header(&mut self, place: &MetadataKey, env: &Env, front: &[u8], kept_bytes: usize) {
        self.state.digest.add(&place.row, env.at, digested(front, env));
        self.put(&place.row, place.hash, env.at, Cell::Inline(front), kept_bytes);
    }

    /// Writes a row that the digest has. Its cell is followed by the last `kept_bytes` of its resident version.
    #[inline(always)]
    fn put(&mut self, row: &[u8], hash: u64, at: Timestamp, cell: Cell<'_>, kept_bytes: usize) {
        let previous = match kept_bytes {
            0 => self.tree.write(row, hash, at, cell, self.may_overwrite),
            _ => self.tree.write_front(row, hash, at, (cell.bytes(), kept_bytes), self.may_overwrite),
        };
        if is_element(row) {
            self.wrote_elements = true;
        } else {
            self.census.borrow_mut().note_write(row, (at, cell), previous, self.state.marks());
            self.journal.note_row(row);
        }
        if cell == Cell::Tombstone {
            self.garbage.add(row.len() as u64, at);
        }
        if row[1] != 0 {
            self.state.tenure.databases.insert(row[1]);
        }
        if self.may_overwrite {
            self.history_start = at;
        }
        let bytes = row.len() + cell.bytes().len() + kept_bytes;
        self.written_bytes += bytes;
        *self.database_bytes.of(row[1]) += bytes as u64;
    }

    /// Writes a row that no command reads, and in which replicas may differ.
    pub fn write_unreplicated(&mut self, row: &[u8], at: Timestamp, cell: Cell<'_>) {
        self.tree.put(row, Tree::hash(row), at, cell);
        self.written_bytes += row.len() + cell.bytes().len();
    }

    fn control(&mut self, control: &Control<'_>, env: &Env) -> Result<(), HaltCause> {
        match *control {
            Control::Own { range, version, first_slot, last_slot } => {
                let (first, last) = (Slot(first_slot), Slot(last_slot));
                self.state.own(Owned { range: RangeId(range), version, first, last });
                self.state.tenure.epoch = self.state.tenure.epoch.max(version);
                self.follow_ranges();
            }
            // The checkpoints of all replicas must keep the same tombstones.
            Control::SafePoint { .. } if self.state.tenure.fence.is_some() => {}
            Control::SafePoint { at } => {
                self.state.tenure.pins.expire(env.time_ms);
                self.state.move_safe_point(Timestamp(at));
                self.release_garbage();
            }
            Control::Ceiling { ceiling, time_ms } => {
                self.state.ceiling = self.state.ceiling.max(Timestamp(ceiling));
                self.state.ceiling_time_ms = self.state.ceiling_time_ms.max(time_ms);
            }
            Control::PutRow { key, value } => {
                let cell = if value.is_empty() { Cell::Tombstone } else { Cell::Inline(value) };
                let place = MetadataKey::new(SYSTEM_KEYSPACE, &key);
                self.write(&place.row, place.hash, env.at, cell);
            }
            Control::Reap { .. } => unreachable!("it is decoded as a program"),
            Control::Nothing => {}
            Control::Catalog { delta } => {
                let delta: Delta = serde_json::from_slice(delta).map_err(|_| HaltCause::UnknownControl)?;
                self.state.apply_delta(delta);
            }
            Control::HandOver { step } => self.take_step(step)?,
        }
        Ok(())
    }

    /// Withdraws what the tree was told about flushes, because it holds only for the current range.
    /// Also forgets how large the databases are.
    pub(super) fn forget_flushes(&mut self) {
        for prefix in
            std::mem::take(&mut self.flushed_scopes).into_iter().flat_map(Keyspace::flushed_prefixes)
        {
            self.tree.set_drop_below(&prefix, Timestamp::ZERO);
        }
        self.database_bytes = DatabaseBytes { by_database: Vec::new(), others: u64::from(u32::MAX) << 16 };
        self.wrote_elements = true;
    }

    /// Calls `release_garbage` if a flush has finished since the last call.
    #[inline]
    pub fn follow_flushes(&mut self) {
        if self.tree.flushed_index() != self.flushed {
            self.release_garbage();
        }
    }

    /// Tells the tree what compactions may drop.
    ///
    /// A replay starts at the flushed state, and must find what the first execution found (T12).
    /// Logged commands read only the newest version of a row, so the applied safe point decides
    /// about older versions. WATCH also sees tombstones and flushed rows, so the flushed safe point
    /// decides about those.
    pub(super) fn release_garbage(&mut self) {
        let flush_point = self.tree.flushed();
        let flushed = State::decode(&flush_point.state).expect("it was decoded at open, or encoded since");
        let is_eager = planted::is("garbage-released-before-flush");
        let horizon = if is_eager { self.state.safe_point } else { flushed.safe_point };
        self.flushed = flush_point.index;
        self.streamed.expire(self.state.time_ms);
        self.tree.set_pins(self.state.pins().filter(|_| !planted::is("pins-ignored")));
        self.tree.set_tombstone_horizon(horizon);
        self.tree.set_safe_point(self.state.safe_point);
        let scopes: BTreeSet<_> = self.state.marks().all().iter().map(|mark| mark.database).collect_tree();
        let mut withholds_flush = false;
        for database in scopes {
            // The range may have changed since the flush.
            let is_current = flushed.epoch() == self.state.epoch();
            let floor = if is_current { flushed.floor(database, horizon) } else { Timestamp::ZERO };
            withholds_flush |= self.state.floor(database, self.state.safe_point) > floor;
            if floor > Timestamp::ZERO {
                self.flushed_scopes.insert(database);
                for prefix in Keyspace::flushed_prefixes(database) {
                    self.tree.set_drop_below(&prefix, Timestamp(floor.0 - 1));
                }
            }
        }
        self.withholds_space = withholds_flush && self.tree.table_bytes(KeyRange::default()) > 0
            || self.tree.tombstones_above_horizon() >= WITHHELD_TOMBSTONES_MAX;
    }

    /// Tells the tree where the group's ranges begin in database 0, so that no table has metadata rows
    /// of two. No table has both metadata and element rows either, so that FLUSHALL can drop whole tables.
    pub(super) fn follow_ranges(&self) {
        self.census.borrow_mut().own(self.state.owned());
        let first_row =
            |owned: &Owned| ScanPosition(u64::from(owned.first.0) << 48).first_row(REDIS_KEYSPACE);
        let guards: BTreeSet<_> = self.state.owned().iter().map(first_row).collect_tree();
        let [system, elements] = keyspace_guards();
        self.tree
            .set_guards(guards.iter().skip(1).map(|guard| &guard[..]).chain([&system[..], &elements[..]]));
    }
}

/// Where the rows of the system database begin, and the element rows.
pub const fn keyspace_guards() -> [[u8; 2]; 2] {
    [Keyspace::of_database(crate::SYSTEM_DATABASE).prefix(), REDIS_KEYSPACE.elements().prefix()]
}

const fn moved(slot: Slot) -> Reply<'static> {
    Reply::Error(ReplyError::Moved { slot: slot.0 })
}
