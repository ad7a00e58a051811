//! The reorder buffer: it executes commands out of order, and retires them in log order.
//!
//! A command may start early once every earlier command that shares a key with it has retired. It
//! then runs in a [`Tx`], which changes nothing, so that the disk reads of independent commands
//! overlap, and so do their computations on other cores. At most [`Lanes`](super::Lanes) commands run at a time.
//! Only the command at the front writes to the tree.
//!
//! A front command that holds much memory needs the core's turn for large writes. If another group has that, the command
//! waits and runs again. Only a task holds the turn, so a group that halts or lacks room for rows blocks no other.
//!
//! Executing and writing out of order would save the buffering. But the tree could then be
//! sealed only with an empty queue, and the size of every write would have to be guessed ahead.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use pinion_io::planted;
use pinion_io::task::{Class, Join};
use pinion_lsm::ReadError;
use pinion_wal::{LogIndex, Term};
use rustc_hash::FxHashMap;

use super::decode::{Item, Work};
use super::halt::{Halt, HaltCause};
use super::reply_cache::{Admission, Entry, ReplyCache};
use super::store::{Performed, Store};
use crate::command::execute::Footprint;
use crate::command::operation::Program;
use crate::command::tx::{Interrupt, Outcome, Pool, Reservation, Tx};
use crate::limits::{
    APPLY_FETCHED_BYTES_MAX, APPLY_READS_AGAIN_MAX, APPLY_ROW_BYTES, APPLY_STEPS_MAX, APPLY_TRACKED_KEYS_MAX,
};
use crate::{BatchError, Kind, ReadFailure, Replies, Reply, ReplyError};

/// What the pipeline has done since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// Commands that were executed at once.
    pub straight: u64,
    /// Commands that were queued.
    pub queued: u64,
    /// Commands that started while an earlier one was unfinished.
    pub overtook: u64,
    /// Rows that were fetched from the disk.
    pub fetched: u64,
}

#[expect(clippy::large_enum_variant, reason = "nearly every step is a command")]
enum QueuedWork {
    Command(Queued),
    /// The end of an entry.
    End(LogIndex, Term),
}

impl QueuedWork {
    fn is_running(&self) -> bool {
        matches!(self, Self::Command(queued) if queued.progress.is_running())
    }
}

struct Queued {
    entry: LogIndex,
    data: Bytes,
    item: Item,
    /// The number of items that must have retired before it starts.
    after: u64,
    progress: Progress,
    /// Runs that ended with a failed disk read.
    failures: u32,
    size: Size,
}

/// What the runs of a command at the front have shown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    Untried,
    Tried,
    /// It has needed the turn for large writes while that was taken.
    Large,
}

enum Progress {
    /// It has not started, and may start early.
    Ready,
    /// It starts when it reaches the front.
    Deferred,
    Running(Join<Result<Outcome, Interrupt>>),
    Executed(Outcome),
    /// Some of its rows are in the tree.
    Writing(Outcome),
    /// It is a duplicate, and a task reads its first reply from the disk.
    Recalling(Join<Result<Option<Entry>, ReadError>>),
}

impl Progress {
    fn is_running(&self) -> bool {
        match self {
            Self::Running(task) => !task.is_finished(),
            Self::Recalling(task) => !task.is_finished(),
            _ => false,
        }
    }
}

/// What has left the front of the queue.
pub(super) enum Retired {
    Command(LogIndex, Item),
    Entry(LogIndex, Term),
}

/// State that the queue shares with its tasks.
#[derive(Default)]
struct Shared {
    /// Whether a task has finished since the queue was last advanced.
    stirred: Cell<bool>,
    running: Cell<usize>,
}

/// Starts transactions and bounds their memory.
struct Launcher {
    pool: Rc<Pool>,
    shared: Rc<Shared>,
}

/// The queue of commands in flight.
pub(super) struct ReorderBuffer {
    pub metrics: Metrics,
    steps: VecDeque<QueuedWork>,
    /// Items retired so far. Items are numbered from 1, so the front has the next number.
    retired: u64,
    /// The number of the newest item with each key hash. Retired items may linger.
    newest_by_key: FxHashMap<u64, u64>,
    /// The number of the newest item that every later one waits for.
    barrier: u64,
    /// Encoded bytes of the queued commands.
    queued_bytes: usize,
    /// Whether an item was added or retired since the last search for commands to start.
    has_changed: bool,
    launcher: Launcher,
}

impl ReorderBuffer {
    pub fn new() -> Self {
        Self {
            metrics: Metrics::default(),
            steps: VecDeque::new(),
            retired: 0,
            newest_by_key: FxHashMap::default(),
            barrier: 0,
            queued_bytes: 0,
            has_changed: false,
            launcher: Launcher { pool: Pool::new(APPLY_ROW_BYTES), shared: Rc::default() },
        }
    }

    pub fn len(&self) -> usize {
        self.steps.len()
    }

    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Bytes of rows and replies that queued commands hold.
    #[cfg(test)]
    pub fn held_bytes(&self) -> usize {
        self.launcher.pool.held_bytes()
    }

    /// Whether another command may be queued.
    pub fn has_room(&self) -> bool {
        self.len() < APPLY_STEPS_MAX && self.queued_bytes < APPLY_FETCHED_BYTES_MAX
    }

    /// Whether a task has finished since the queue was last advanced.
    pub fn is_stirred(&self) -> bool {
        !self.is_empty() && self.launcher.shared.stirred.get()
    }

    /// Whether the tree holds only some rows of the front command. It must not be sealed then.
    pub fn is_writing(&self) -> bool {
        matches!(self.steps.front(), Some(QueuedWork::Command(Queued { progress: Progress::Writing(_), .. })))
    }

    /// Whether the front command could be executed or written if there were room for its rows.
    pub fn is_front_ready(&self) -> bool {
        self.steps.front().is_some_and(|front| !front.is_running())
    }

    /// Lets the queued commands retire without a reply.
    pub fn give_up_replies(&mut self) {
        for step in &mut self.steps {
            if let QueuedWork::Command(queued) = step {
                queued.item.to = None;
            }
        }
    }

    pub fn end(&mut self, entry: LogIndex, term: Term) {
        self.steps.push_back(QueuedWork::End(entry, term));
    }

    /// Queues a command. `needs_task` says that the caller has tried to execute it.
    pub fn admit(
        &mut self,
        store: &Store,
        entry: LogIndex,
        data: &Bytes,
        item: Item,
        needs_task: bool,
    ) -> Result<(), BatchError> {
        let work = item.open(data)?;
        let after = self.order(&work);
        let mut size = Size::Untried;
        let progress = match work {
            _ if needs_task => self.launcher.spawn_front(store, data, &item, &mut size),
            // A blind write reads nothing, so it gains nothing from an early start.
            Work::Program(Program::Command(command))
                if matches!(command.footprint(), Footprint::One { reads: false, .. }) =>
            {
                Progress::Deferred
            }
            Work::Program(_) if store.lanes.is_parallel() => Progress::Ready,
            _ => Progress::Deferred,
        };
        self.queued_bytes += item.span.len();
        self.metrics.queued += 1;
        self.has_changed = true;
        let data = data.clone();
        self.steps.push_back(QueuedWork::Command(Queued {
            entry,
            data,
            item,
            after,
            progress,
            failures: 0,
            size,
        }));
        Ok(())
    }

    /// Registers the keys of the next item, and returns the number of the last item it depends on.
    fn order(&mut self, work: &Work<'_>) -> u64 {
        let number = self.retired + self.len() as u64 + 1;
        let (mut after, mut keys) = (self.barrier, 0);
        let is_barrier = match work {
            Work::Program(program) => program.for_each_key(|key| {
                keys += 1;
                if keys <= APPLY_TRACKED_KEYS_MAX {
                    let earlier = self.newest_by_key.insert(key.hash(), number);
                    after = after.max(earlier.filter(|&earlier| earlier < number).unwrap_or(0));
                }
            }),
            Work::Control(_) => true,
            Work::Late | Work::Displaced(_) => false,
        };
        if (is_barrier || keys > APPLY_TRACKED_KEYS_MAX) && !planted::is("barrier-ignored") {
            (self.barrier, after) = (number, number - 1);
        }
        if planted::is("key-order-ignored") { 0 } else { after }
    }

    /// Finishes and removes the front item if it can. Without `may_write`, only controls begin.
    pub fn retire(
        &mut self,
        store: &mut Store,
        replies: &mut ReplyCache,
        may_write: bool,
        out: &mut dyn Replies,
    ) -> Result<Option<Retired>, Halt> {
        if planted::is("retired-in-completion-order")
            && self.steps.front().is_some_and(QueuedWork::is_running)
            && matches!(
                self.steps.get(1),
                Some(QueuedWork::Command(Queued { progress: Progress::Executed(_), .. }))
            )
        {
            self.steps.swap(0, 1);
        }
        if let Some(QueuedWork::Command(front)) = self.steps.front_mut() {
            let index = front.entry;
            let is_begun = matches!(front.progress, Progress::Writing(_));
            if !(may_write || is_begun || front.item.kind == Kind::Control)
                || !front
                    .finish(store, replies, &self.launcher, out)
                    .map_err(|cause| Halt { index, cause })?
            {
                return Ok(None);
            }
            self.queued_bytes -= front.item.span.len();
        }
        let Some(step) = self.steps.pop_front() else { return Ok(None) };
        (self.retired, self.has_changed) = (self.retired + 1, true);
        if self.is_empty() {
            self.newest_by_key = FxHashMap::default();
        } else if self.retired.is_multiple_of(APPLY_STEPS_MAX as u64) {
            self.newest_by_key.retain(|_, number| *number > self.retired);
        }
        Ok(Some(match step {
            QueuedWork::Command(queued) => Retired::Command(queued.entry, queued.item),
            QueuedWork::End(entry, term) => Retired::Entry(entry, term),
        }))
    }

    /// Starts the commands that depend on no queued one, as far as lanes and memory allow.
    pub fn start_early(&mut self, store: &Store) {
        if !(self.launcher.shared.stirred.replace(false) | std::mem::take(&mut self.has_changed)) {
            return;
        }
        // The front command always gets a lane.
        let lanes = store.lanes.count() as usize
            - usize::from(!self.steps.front().is_some_and(QueuedWork::is_running));
        for step in self.steps.iter_mut().skip(1) {
            let QueuedWork::Command(queued) = step else { continue };
            if !matches!(queued.progress, Progress::Ready) || queued.after > self.retired {
                continue;
            }
            if self.launcher.shared.running.get() >= lanes || !self.launcher.has_room() {
                return;
            }
            queued.progress = self.launcher.start_early(store, &queued.data, &queued.item);
            self.metrics.overtook += 1;
        }
    }
}

impl Launcher {
    /// Whether memory allows another early start. A running task counts like the largest recent one.
    fn has_room(&self) -> bool {
        let expected_bytes = self.shared.running.get().saturating_mul(self.pool.expected_bytes());
        self.pool.held_bytes().saturating_add(expected_bytes) < APPLY_FETCHED_BYTES_MAX
    }

    fn start_early(&self, store: &Store, data: &Bytes, item: &Item) -> Progress {
        let program = program_of(data, item);
        if store.redirect(&program, None).is_some() {
            return Progress::Deferred;
        }
        let reservation = self.pool.reserve(APPLY_FETCHED_BYTES_MAX);
        match Tx::run_now(&store.tree, store.context(&item.env), Some(reservation), program) {
            Ok(outcome) => Progress::Executed(outcome),
            Err(Interrupt::NeedsTask) => {
                self.spawn(store, data, item, self.pool.reserve(APPLY_FETCHED_BYTES_MAX))
            }
            Err(_) => Progress::Deferred,
        }
    }

    /// Runs the front command as a task. A large one may instead wait for its turn, and then reports `NoRoom`.
    fn spawn_front(&self, store: &Store, data: &Bytes, item: &Item, size: &mut Size) -> Progress {
        let turn = if *size == Size::Large { store.spawner.try_write_alone() } else { None };
        if *size != Size::Large || turn.is_some() {
            *size = Size::Tried;
            return self.spawn(
                store,
                data,
                item,
                self.pool.reserve(usize::MAX).taking_turns(&store.spawner, turn),
            );
        }
        // The command does not begin when the wait ends, because the budget for dirty rows may be used up by then.
        let spawner = store.spawner.clone();
        Progress::Running(self.start(store, move || async move {
            spawner.end_of_large_write().await;
            Err(Interrupt::NoRoom)
        }))
    }

    /// Runs a program as a task, which gives up when its reservation cannot grow.
    fn spawn(&self, store: &Store, data: &Bytes, item: &Item, reservation: Reservation) -> Progress {
        let tx = Tx::pinned(&store.tree, store.context(&item.env), Some(reservation));
        let (data, item) = (data.clone(), item.clone());
        Progress::Running(self.start(store, move || async move { tx.run(program_of(&data, &item)).await }))
    }

    /// `work` is a closure, so that the task holds its large future only once.
    fn start<F: Future + 'static>(
        &self,
        store: &Store,
        work: impl FnOnce() -> F + 'static,
    ) -> Join<F::Output> {
        let shared = self.shared.clone();
        shared.running.update(|tasks| tasks + 1);
        store.spawner.spawn_join(Class::Apply, async move {
            let result = work().await;
            shared.running.update(|tasks| tasks - 1);
            shared.stirred.set(true);
            result
        })
    }
}

fn program_of<'d>(data: &'d [u8], item: &Item) -> Program<'d> {
    let Ok(Work::Program(program)) = item.open(data) else { unreachable!("it was admitted as a program") };
    program
}

impl Queued {
    /// Advances the front command. Returns true when it is written and answered.
    fn finish(
        &mut self,
        store: &mut Store,
        replies: &mut ReplyCache,
        launcher: &Launcher,
        out: &mut dyn Replies,
    ) -> Result<bool, HaltCause> {
        store.journal.begin(&self.item, out);
        // A task that started early must end, even if its command turns out to be a duplicate.
        if self.progress.is_running() {
            return Ok(false);
        }
        if let Progress::Recalling(task) = &self.progress {
            match task.take().expect("it has finished") {
                Ok(stored) => {
                    let identity = self.item.identity(&self.data).expect("it is a duplicate");
                    replies.answer_from(stored, &identity, &self.item, out);
                    return Ok(true);
                }
                Err(_) if self.failures < APPLY_READS_AGAIN_MAX => self.failures += 1,
                Err(error) => return Err(error.into()),
            }
        }
        match replies.admit(store, &self.data, &self.item, out) {
            Admission::Execute => {}
            Admission::Answered => return Ok(true),
            Admission::NeedsDisk(mut cursor) => {
                let read =
                    move || async move { Ok(cursor.next().await?.map(|row| Entry::of_cell(row.value))) };
                self.progress = Progress::Recalling(launcher.start(store, read));
                return Ok(false);
            }
        }
        let env = &self.item.env;
        let mut answer = |reply: Reply<'_>| replies.answer(&self.data, &self.item, reply, out);
        loop {
            self.progress = match std::mem::replace(&mut self.progress, Progress::Deferred) {
                Progress::Ready | Progress::Deferred => {
                    let work = self.item.open(&self.data)?;
                    match store.perform(&work, store.place_of(&work, env).as_ref(), None, env, &mut answer)? {
                        Performed::Done => return Ok(true),
                        Performed::NeedsTask => {
                            launcher.spawn_front(store, &self.data, &self.item, &mut self.size)
                        }
                    }
                }
                Progress::Running(task) => match task.take() {
                    None => {
                        self.progress = Progress::Running(task);
                        return Ok(false);
                    }
                    Some(Ok(outcome)) => Progress::Executed(outcome),
                    Some(Err(Interrupt::NoRoom)) if self.size == Size::Tried => {
                        self.size = Size::Large;
                        Progress::Deferred
                    }
                    Some(Err(Interrupt::NeedsTask | Interrupt::NoRoom)) => Progress::Deferred,
                    Some(Err(Interrupt::Failed(ReadFailure::Disk(_))))
                        if self.failures < APPLY_READS_AGAIN_MAX =>
                    {
                        self.failures += 1;
                        Progress::Deferred
                    }
                    // A read changes nothing, so it may fail alone.
                    Some(Err(Interrupt::Failed(_)))
                        if let Program::Read(_) = program_of(&self.data, &self.item) =>
                    {
                        answer(Reply::Error(ReplyError::Corrupt));
                        return Ok(true);
                    }
                    Some(Err(Interrupt::Failed(failure))) => return Err(failure.into()),
                    Some(Err(Interrupt::Aborted(_))) => unreachable!("only a session is aborted"),
                },
                Progress::Recalling(_) => unreachable!("a duplicate is not executed"),
                Progress::Executed(mut outcome) | Progress::Writing(mut outcome) => {
                    if store.write_some(&mut outcome, env) {
                        store.answer((|| program_of(&self.data, &self.item), env), &outcome.reply, answer);
                        return Ok(true);
                    }
                    self.progress = Progress::Writing(outcome);
                    return Ok(false);
                }
            };
        }
    }
}
