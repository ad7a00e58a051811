//! The apply pipeline turns committed entries into rows and replies.
//!
//! While memory holds the rows that commands need, they are executed one after the other without a
//! queue. When one needs the disk, it and its successors enter the [reorder
//! buffer](reorder_buffer), where independent commands overlap their reads. Commands always retire
//! in log order: a command writes its rows, replies and publishes its timestamp only after all
//! earlier ones have.
//!
//! | invariant | reason |
//! |---|---|
//! | the tree holds a prefix of the log, plus part of at most one command | results depend on the log alone (T12) |
//! | readers do not see rows above `published` | a large command is written over several runs |
//! | the tree is sealed only between commands | a replay must begin exactly where the tables end |
//! | it is sealed within an entry only when memory is full | an entry may write more than fits |
//! | a command begins to write only while dirty rows have room | nothing else bounds what an entry writes |
//! | a command begins only while there is room for replies | a dropped reply would lose a popped element |
//! | each entry is the one after the last | commands are not idempotent |

mod decode;
mod halt;
mod hand_over;
mod in_flight;
mod journal;
pub(crate) mod key_size;
mod peek;
mod prefetch;
pub(crate) mod read;
mod reorder_buffer;
mod reply_cache;
mod rounds;
mod store;
mod streamed;
#[cfg(test)]
mod tests;
mod unchanged;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use decode::{Item, Reading, Work};
pub use halt::{Halt, HaltCause};
pub use hand_over::{Awaited, HandOverStep, ingest};
use in_flight::InFlight;
use pinion_io::task::Spawner;
use pinion_lsm::{FlushPoint, Tree};
pub use prefetch::Prefetch;
pub use reorder_buffer::Metrics;
use reorder_buffer::{ReorderBuffer, Retired};
use reply_cache::{Admission, ReplyCache};
use smallvec::SmallVec;
pub use store::{Garbage, keyspace_guards};
pub(crate) use store::{MetadataKey, live};
use store::{Performed, Store};

use crate::census::{Census, Snapshot};
use crate::command::execute::Env;
use crate::command::operation::Program;
pub use crate::command::tx::Lanes;
use crate::command::tx::{Context, Lookups};
use crate::limits::{APPLY_WRITTEN_BYTES_MAX, PREFETCH_COMMANDS, REPLY_CACHE_BYTES_MIN};
pub use crate::replicated::{DatabaseMap, Fence, FlushMarks, Owned, State, StateError};
pub use crate::reply::{Change, Interest};
use pinion_lsm::Timestamp;
use pinion_wal::{LogIndex, Term};

use crate::{Configuration, Digest, Kind, Replies, Reply};

/// An entry that is committed and stable.
#[derive(Clone, Debug)]
pub struct Committed {
    /// Its index: the one after the last submitted.
    pub index: LogIndex,
    /// Its term.
    pub term: Term,
    /// Its batches; empty for an entry that changes nothing.
    pub data: Bytes,
    /// Whether its replies are wanted here.
    pub answer: bool,
}

impl std::fmt::Debug for Apply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Apply")
            .field("applied", &self.applied)
            .field("last_submitted", &self.last_submitted)
            .field("reading", &self.reading.as_ref().map(|reading| reading.index))
            .field("in_line", &self.reorder_buffer.len())
            .field("sealing", &self.sealing)
            .field("halted", &self.halted)
            .finish_non_exhaustive()
    }
}

enum Waiting {
    Entry(Committed),
    /// The configuration of the group from this entry on.
    Configuration(LogIndex, Term, Box<Configuration>),
    /// An entry that is a step of a hand-over.
    Step(Committed, Box<HandOverStep>),
}

/// Whether entries that were submitted are begun.
#[derive(Clone, Copy)]
enum Intake {
    Open,
    /// Not for now.
    Held,
    /// Never: the tree does not hold the rows of what was applied.
    Rowless,
}

/// The state machine of one group.
pub struct Apply {
    store: Store,
    submitted: VecDeque<Waiting>,
    submitted_bytes: usize,
    last_submitted: LogIndex,
    reading: Option<Reading>,
    reorder_buffer: ReorderBuffer,
    applied: (LogIndex, Term),
    published: Timestamp,
    /// The oracle's time of the command that was published last.
    published_time_ms: u64,
    /// The entry whose command was published last.
    published_of: LogIndex,
    sealing: bool,
    intake: Intake,
    /// The commands up to this timestamp are already executed, in the entry after the flush point
    /// at which the tree was opened.
    executed: Option<Timestamp>,
    /// Bytes that dirty rows had room for when this run began.
    room_bytes: usize,
    /// The bytes of rows and replies after which this run ends. It is 0 while there is no room for replies.
    run_bytes_max: usize,
    halted: Option<Halt>,
    in_flight: InFlight,
    /// The commands up to this entry were answered with `Unknown`.
    given_up: LogIndex,
    replies: ReplyCache,
}

impl Apply {
    /// The state machine as the tables of `tree` hold it: at `flush_point`. The first entry to submit is the one after it.
    ///
    /// # Errors
    /// When the state in the flush point was written by a newer version.
    pub fn open(
        tree: Tree,
        flush_point: &FlushPoint,
        lanes: Lanes,
        spawner: Spawner,
    ) -> Result<Self, StateError> {
        let mut state = State::decode(&flush_point.state)?;
        let executed = std::mem::take(&mut state.within_entry).then_some(state.last);
        state.copied = false;
        state.tenure.fence.take_if(|_| pinion_io::planted::is("fence-lost-in-restart"));
        let mut applied = flush_point.index;
        if pinion_io::planted::is("replay-from-wrong-index") {
            applied.0 = applied.0.saturating_sub(1);
        }
        Ok(Self {
            published: state.last,
            published_time_ms: state.time_ms,
            replies: ReplyCache::open(&state.sessions, &std::mem::take(&mut state.replies)),
            store: Store::open(tree, state, lanes, spawner),
            submitted: VecDeque::new(),
            submitted_bytes: 0,
            last_submitted: applied,
            reading: None,
            reorder_buffer: ReorderBuffer::new(),
            applied: (applied, flush_point.term),
            published_of: if executed.is_some() { applied.next() } else { applied },
            sealing: false,
            intake: Intake::Open,
            executed,
            room_bytes: usize::MAX,
            run_bytes_max: 0,
            halted: None,
            in_flight: InFlight::default(),
            given_up: LogIndex(0),
        })
    }

    /// Returns the state machine at another flush point of the same tree. The read statistics carry
    /// over.
    pub fn reopen(&mut self, flush_point: &FlushPoint, lanes: Lanes) -> Result<Self, StateError> {
        let mut reopened = Self::open(self.tree().clone(), flush_point, lanes, self.spawner().clone())?;
        reopened.store.lookups = self.lookups().clone();
        reopened.store.garbage = self.store.garbage;
        reopened.replies.bytes_max = self.replies.bytes_max;
        reopened.census().borrow_mut().set_bytes_max(self.census().borrow().bytes_max());
        Ok(reopened)
    }

    /// Limits the bytes of the replies that are kept for retries.
    pub fn set_reply_bytes_max(&mut self, bytes: usize) {
        self.replies.bytes_max = bytes.max(REPLY_CACHE_BYTES_MIN);
    }

    /// Lets entries wait that were not begun, or go on again.
    pub const fn hold(&mut self, holds: bool) {
        if !self.lacks_rows() {
            self.intake = if holds { Intake::Held } else { Intake::Open };
        }
    }

    /// Whether entries that are submitted wait.
    pub const fn is_held(&self) -> bool {
        !matches!(self.intake, Intake::Open)
    }

    /// Forgets a halt and all that is in flight; executes and seals nothing any more. The entries after `submitted` are taken, and wait.
    pub fn give_up_rows(&mut self, submitted: LogIndex) {
        self.reorder_buffer = ReorderBuffer::new();
        (self.submitted, self.submitted_bytes, self.last_submitted) = (VecDeque::new(), 0, submitted);
        (self.reading, self.halted, self.sealing, self.intake) = (None, None, false, Intake::Rowless);
    }

    /// Whether its rows were given up: nothing may be read of them.
    pub const fn lacks_rows(&self) -> bool {
        matches!(self.intake, Intake::Rowless)
    }

    /// The last entry that was applied and published whole, and its term.
    #[must_use]
    pub const fn applied(&self) -> (LogIndex, Term) {
        self.applied
    }

    /// The last entry that was submitted.
    #[must_use]
    pub const fn last_submitted(&self) -> LogIndex {
        self.last_submitted
    }

    /// The timestamp up to which everything is published: reads at it see exactly that.
    #[must_use]
    pub const fn published(&self) -> Timestamp {
        self.published
    }

    /// The replicated state. While commands are in flight it runs ahead of what is published.
    #[must_use]
    pub const fn state(&self) -> &State {
        &self.store.state
    }

    /// The digest, when nothing is in flight: it then belongs to the applied index.
    #[must_use]
    pub fn digest(&self) -> Option<Digest> {
        let settled = self.reading.is_none() && self.reorder_buffer.is_empty() && self.halted.is_none();
        (settled && !self.lacks_rows()).then_some(self.store.state.digest)
    }

    /// The tree that holds the rows.
    #[must_use]
    pub const fn tree(&self) -> &Tree {
        &self.store.tree
    }

    /// What the pipeline has done since it was opened.
    #[must_use]
    pub const fn metrics(&self) -> Metrics {
        self.reorder_buffer.metrics
    }

    /// What reads looked for.
    pub const fn lookups(&self) -> &Rc<Lookups> {
        &self.store.lookups
    }

    pub const fn census(&self) -> &Rc<RefCell<Census>> {
        &self.store.census
    }

    /// Pins the rows that a read at `at` sees.
    pub fn snapshot(&self, at: Timestamp) -> Snapshot {
        Snapshot::new(self.tree().view(at), at, self.state(), self.census().clone(), self.spawner().clone())
    }

    /// Whether the tree holds some rows of a command that is not published yet.
    pub fn is_writing(&self) -> bool {
        self.reorder_buffer.is_writing()
    }

    pub const fn garbage(&self) -> Garbage {
        self.store.garbage
    }

    /// Whether an element row was written since the last call of [`Apply::forget_elements`].
    pub const fn wrote_elements(&self) -> bool {
        self.store.wrote_elements
    }

    pub const fn forget_elements(&mut self) {
        self.store.wrote_elements = false;
    }

    /// Lets compactions drop what the latest flush has made garbage. Returns true if another flush
    /// would release much more.
    pub fn follow_flushes(&mut self) -> bool {
        !self.lacks_rows() && {
            self.store.follow_flushes();
            self.store.withholds_space
        }
    }

    /// The context in which a logged program would run now.
    pub(crate) fn context(&self, env: &Env) -> Context {
        self.store.context(env)
    }

    pub const fn spawner(&self) -> &Spawner {
        &self.store.spawner
    }

    /// Whether everything submitted is applied, or held back.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        !self.has_entries() && self.reorder_buffer.is_empty() && !self.sealing
    }

    /// Whether an entry is only partly admitted, or another one may begin.
    fn has_entries(&self) -> bool {
        self.reading.is_some() || !(self.submitted.is_empty() || self.is_held())
    }

    /// Whether a seal was asked for and is not done.
    #[must_use]
    pub const fn is_sealing(&self) -> bool {
        self.sealing
    }

    /// Frees what a burst of entries has left of the queue's capacity.
    pub fn shrink(&mut self) {
        self.submitted.shrink_to(4 * self.submitted.len().max(1));
    }

    /// Whether commands wait until dirty rows have reached the disk.
    #[must_use]
    pub fn waits_for_room(&self) -> bool {
        self.is_starved() && (self.has_entries() || !self.reorder_buffer.is_empty()) && self.halted.is_none()
    }

    /// Whether [`Apply::run`] has something to do because a row was read: tasks that read rows tell nobody else.
    #[must_use]
    pub fn is_stirred(&self) -> bool {
        self.halted.is_none() && self.reorder_buffer.is_stirred()
    }

    /// Bytes of entries that were submitted and not decoded yet.
    #[must_use]
    pub const fn submitted_bytes(&self) -> usize {
        self.submitted_bytes
    }

    /// Why the replica has stopped executing, if it has.
    #[must_use]
    pub const fn halted(&self) -> Option<&Halt> {
        self.halted.as_ref()
    }

    /// Halts for a reason that stands outside of the pipeline. What is submitted from now on is owed an answer only.
    pub fn halt(&mut self, halt: Halt) {
        self.halted.get_or_insert(halt);
    }

    /// Takes the next committed entry; [`Apply::run`] executes it. One that is not the next halts the replica. Whoever waits for
    /// an entry that comes after a halt is answered by [`Apply::abandon`].
    ///
    /// # Errors
    /// When the replica has halted: the entry is not executed.
    pub fn submit(&mut self, entry: Committed) -> Result<(), Halt> {
        let next = self.follow(entry.index);
        if entry.answer && entry.index > self.given_up {
            self.in_flight.push(entry.index, entry.data.clone());
        }
        next?;
        self.submitted_bytes += entry.data.len();
        self.submitted.push_back(match HandOverStep::of_entry(&entry.data) {
            Some(step) => Waiting::Step(entry, Box::new(step)),
            None => Waiting::Entry(entry),
        });
        Ok(())
    }

    /// Takes the next committed entry, which changes the configuration of the group to `configuration`.
    ///
    /// # Errors
    /// When the replica has halted: the entry is not executed.
    pub fn submit_configuration(
        &mut self,
        index: LogIndex,
        term: Term,
        configuration: Configuration,
    ) -> Result<(), Halt> {
        self.follow(index)?;
        self.submitted.push_back(Waiting::Configuration(index, term, Box::new(configuration)));
        Ok(())
    }

    fn follow(&mut self, index: LogIndex) -> Result<(), Halt> {
        let last = self.last_submitted;
        if index != last.next() {
            self.halt(Halt { index, cause: HaltCause::Gap { last } });
        }
        if let Some(halt) = &self.halted {
            return Err(halt.clone());
        }
        self.last_submitted = index;
        Ok(())
    }

    /// Asks for the tree to be sealed at the next entry boundary at which nothing is in flight, or before, when there is
    /// no room for what comes until then; [`Apply::run`] does it, and begins no entry until then.
    pub const fn request_seal(&mut self) {
        self.sealing = !self.lacks_rows();
    }

    /// Executes, for about `commands_max` commands, and publishes what is done. Answers whether there is more to do at once: what
    /// waits for the disk goes on in a later run. Somebody must ask for a seal while the commands wait for room.
    ///
    /// # Errors
    /// When an entry cannot be executed: for ever, and nothing after it is.
    pub fn run(&mut self, commands_max: usize, out: &mut impl Replies) -> Result<bool, Halt> {
        self.run_dyn(commands_max, out)
    }

    /// [`Apply::run`] for a trait object.
    pub fn run_dyn(&mut self, commands_max: usize, out: &mut dyn Replies) -> Result<bool, Halt> {
        if let Some(halt) = &self.halted {
            return Err(halt.clone());
        }
        // Most runs of most groups find nothing to execute.
        let nothing = self.submitted.is_empty() && self.reading.is_none() && self.reorder_buffer.is_empty();
        self.room_bytes = if nothing { usize::MAX } else { self.tree().room_bytes() };
        let may_reply = self.in_flight.is_empty() || out.takes_writes();
        self.run_bytes_max = if may_reply { APPLY_WRITTEN_BYTES_MAX } else { 0 };
        (self.store.written_bytes, self.replies.sent_bytes) = (0, 0);
        self.store.journal.follow(out.interest(), || self.reorder_buffer.is_writing());
        let result = if nothing && !self.sealing { Ok(false) } else { self.advance(commands_max, out) };
        if let Err(halt) = &result {
            self.halted = Some(halt.clone());
        }
        self.reorder_buffer.metrics.fetched += self.store.lookups.fetched.take();
        self.in_flight.forget(self.applied.0);
        if !self.in_flight.is_empty() {
            self.in_flight.tell(out);
        }
        result
    }

    /// Answers every submitted command that has no answer yet with `Unknown`: the replica has halted, and what the log holds is
    /// executed when it starts again.
    pub fn abandon(&mut self, out: &mut (impl Replies + ?Sized)) {
        assert!(self.halted.is_some(), "a replica that goes on answers by itself");
        self.in_flight.abandon((self.published_of, self.published), out);
    }

    /// Answers every unfinished command with `Unknown`, so that its origin asks another replica. The commands
    /// are still executed here.
    pub fn give_up_replies(&mut self, out: &mut dyn Replies) {
        if self.in_flight.is_empty() {
            return;
        }
        self.in_flight.abandon((self.published_of, self.published), out);
        self.reorder_buffer.give_up_replies();
        self.reading.iter_mut().for_each(|reading| reading.answer = false);
        self.given_up = self.given_up.max(self.last_submitted);
    }

    /// The same for the entries up to `last`. The caller answers those that are not submitted yet, and they must commit.
    pub fn give_up_replies_to(&mut self, last: LogIndex, out: &mut dyn Replies) {
        self.give_up_replies(out);
        self.given_up = self.given_up.max(last);
    }

    fn advance(&mut self, commands_max: usize, out: &mut dyn Replies) -> Result<bool, Halt> {
        let mut left = commands_max;
        loop {
            if self.is_idle() {
                return Ok(false);
            }
            self.retire(out)?;
            // A large command writes one slice per run, so that other groups get their turn.
            if self.reorder_buffer.is_writing() {
                self.reorder_buffer.start_early(&self.store);
                return Ok(true);
            }
            self.seal_if_asked();
            let mut admitted = 0;
            while admitted < left && self.has_entries() && self.reorder_buffer.has_room() {
                match self.admit(left - admitted, out)? {
                    0 => break,
                    more => admitted += more,
                }
            }
            if admitted == 0 {
                self.reorder_buffer.start_early(&self.store);
                let is_paused = !self.may_write() && !self.is_starved() && self.run_bytes_max > 0;
                let may_admit =
                    (left == 0 || is_paused) && self.has_entries() && self.reorder_buffer.has_room();
                return Ok(may_admit || is_paused && self.reorder_buffer.is_front_ready());
            }
            left = left.saturating_sub(admitted);
        }
    }

    /// Whether there is no room among the dirty rows for what another command may write.
    const fn is_starved(&self) -> bool {
        self.store.written_bytes >= self.room_bytes
    }

    /// Whether this run may write more.
    const fn may_write(&self) -> bool {
        !self.is_starved() && self.store.written_bytes + self.replies.sent_bytes < self.run_bytes_max
    }

    /// Retires queued commands until one has to wait.
    fn retire(&mut self, out: &mut dyn Replies) -> Result<(), Halt> {
        loop {
            let may_write = self.may_write();
            match self.reorder_buffer.retire(&mut self.store, &mut self.replies, may_write, out)? {
                Some(Retired::Command(entry, item)) => {
                    self.replies.trim(&mut self.store, item.env.at);
                    self.publish(entry, &item);
                    self.store.journal.end(out);
                }
                Some(Retired::Entry(index, term)) => self.applied = (index, term),
                None => return Ok(()),
            }
        }
    }

    #[inline]
    const fn publish(&mut self, entry: LogIndex, item: &Item) {
        (self.published_of, self.published, self.published_time_ms) = (entry, item.env.at, item.env.time_ms);
    }

    fn seal_if_asked(&mut self) {
        let is_begun = !self.reorder_buffer.is_empty()
            || self.reading.as_ref().is_some_and(|reading| !reading.is_at_start());
        if !self.sealing || is_begun && !self.is_starved() {
            return;
        }
        // Decoding may have run ahead of what the tree holds.
        let mut state = self.store.state.clone();
        (state.last, state.time_ms) = (self.published, self.published_time_ms);
        state.within_entry = self.published_of > self.applied.0;
        let flush_point = self.flush_point(state);
        self.store.tree.seal(flush_point);
        self.sealing = false;
    }

    /// The flush point after the last applied entry, with this state. The tree receives the
    /// cached replies.
    #[inline(never)]
    fn flush_point(&mut self, mut state: State) -> FlushPoint {
        state.replies = self.replies.flush(&mut self.store, state.last).into();
        FlushPoint { index: self.applied.0, term: self.applied.1, state: state.encode() }
    }

    /// Decodes some commands. Executes them if nothing is in flight, and otherwise adds them to the
    /// reorder buffer. Returns the units of work done, or 0 if it must wait.
    fn admit(&mut self, left: usize, out: &mut dyn Replies) -> Result<usize, Halt> {
        let Some(mut reading) = self.next_entry() else { return Ok(0) };
        // Controls write next to nothing, and others wait for them.
        if !self.may_write() && reading.next_kind().is_some_and(|kind| kind != Kind::Control) {
            self.reading = Some(reading);
            return Ok(0);
        }
        let index = reading.index;
        let halt = |cause: HaltCause| Halt { index, cause };
        let admitted = if self.reorder_buffer.is_empty() {
            self.straight(&mut reading, left, out).map_err(halt)?
        } else {
            self.queued(&mut reading, left).map_err(halt)?
        };
        if !reading.is_done() {
            self.reading = Some(reading);
        } else if self.reorder_buffer.is_empty() {
            self.applied = (index, reading.term);
            self.end_step();
        } else {
            self.reorder_buffer.end(index, reading.term);
        }
        Ok(admitted.max(1))
    }

    fn next_entry(&mut self) -> Option<Reading> {
        if let Some(reading) = self.reading.take() {
            return Some(reading);
        }
        // A configuration or a step changes the state at once, so everything before it must have retired.
        let is_early = matches!(self.submitted.front(), Some(Waiting::Configuration(..) | Waiting::Step(..)))
            && (!self.reorder_buffer.is_empty() || self.awaited().is_some());
        if self.sealing || self.is_held() || is_early {
            return None;
        }
        let next = self.submitted.pop_front()?;
        let executed = self.executed.take();
        match next {
            Waiting::Entry(entry) | Waiting::Step(entry, _) => {
                self.submitted_bytes -= entry.data.len();
                let mut reading = Reading::new(entry, executed);
                reading.answer &= reading.index > self.given_up;
                Some(reading)
            }
            Waiting::Configuration(index, term, configuration) => {
                self.store.state.configuration = Some(*configuration);
                Some(Reading::new(Committed { index, term, data: Bytes::new(), answer: false }, None))
            }
        }
    }

    /// Executes commands of an entry one after the other, until one of them needs the disk or this run has written enough.
    fn straight(
        &mut self,
        reading: &mut Reading,
        left: usize,
        out: &mut dyn Replies,
    ) -> Result<usize, HaltCause> {
        let data = reading.data.clone();
        let mut done = 0;
        let mut window = Window::new();
        loop {
            self.open_window(reading, &data, &mut window)?;
            for (number, opened) in window.iter().enumerate() {
                if number > 0 && !(self.reorder_buffer.is_empty() && self.may_write()) {
                    reading.rewind(&opened.item, &mut self.store.state);
                    return Ok(done);
                }
                self.execute(reading.index, &data, opened, out)?;
                done += 1;
            }
            if reading.is_done() || done >= left || !(self.reorder_buffer.is_empty() && self.may_write()) {
                return Ok(done);
            }
        }
    }

    /// Opens the next commands and asks for the memory that they will look at: first all index slots, then all entries.
    fn open_window<'d>(
        &mut self,
        reading: &mut Reading,
        data: &'d Bytes,
        window: &mut Window<'d>,
    ) -> Result<(), HaltCause> {
        window.clear();
        while window.len() < PREFETCH_COMMANDS && !reading.is_done() {
            let Some(item) = reading.next(&mut self.store.state)? else { break };
            let work = item.open(data)?;
            let opened = window.push_mut(Opened { item, work, place: None, only_key: None });
            if let Some(key) = opened.work.single_key() {
                let keyspace = self.store.state.databases.stored(opened.item.env.keyspace);
                opened.place.insert(MetadataKey::EMPTY).encode(keyspace, &key);
            }
        }
        // Short loops let the CPU walk the page tables for several prefetches at once.
        window.iter_mut().filter_map(|it| it.place.as_mut()).for_each(MetadataKey::hash_row);
        window.iter().filter_map(|it| it.place.as_ref()).for_each(|it| self.tree().prefetch_slot(it.hash));
        let mut others = 0;
        for opened in window.iter() {
            match &opened.place {
                Some(place) => self.tree().prefetch_put(&place.row, place.hash),
                None => others += 1,
            }
        }
        if others > 1 {
            self.prefetch_operations(window);
        }
        Ok(())
    }

    /// Prefetches the first rows of the operations in a window.
    #[inline(never)]
    fn prefetch_operations(&self, window: &mut [Opened<'_>]) {
        let mut prefetches = [const { None }; PREFETCH_COMMANDS];
        for (opened, prefetch) in window.iter_mut().zip(&mut prefetches) {
            let (tree, keyspace) = (self.tree(), opened.item.env.keyspace);
            let first = match opened.work {
                Work::Program(
                    Program::Operation(operation) | Program::Read(crate::Read::Operation { operation }),
                ) => Prefetch::of_operation(tree, keyspace, operation),
                Work::Program(Program::Read(read)) => {
                    read.single_key().map(|key| (Prefetch::new(tree, keyspace, key, None), true))
                }
                _ => None,
            };
            if let Some((first, is_only)) = first {
                opened.only_key = is_only.then_some(first.key);
                *prefetch = Some(first);
            }
        }
        while prefetches.iter_mut().flatten().fold(false, |any, each| each.advance(self.tree()) | any) {}
    }

    #[inline]
    fn execute(
        &mut self,
        entry: LogIndex,
        data: &Bytes,
        opened: &Opened<'_>,
        out: &mut dyn Replies,
    ) -> Result<(), HaltCause> {
        let Opened { item, work, place, only_key } = opened;
        self.store.journal.begin(item, out);
        if item.is_identified {
            match self.replies.admit(&mut self.store, data, item, out) {
                Admission::Execute => {}
                Admission::Answered => {
                    self.publish(entry, item);
                    return Ok(());
                }
                Admission::NeedsDisk(_) => {
                    return Ok(self.reorder_buffer.admit(&self.store, entry, data, item.clone(), false)?);
                }
            }
        }
        let answer = |reply: Reply<'_>| self.replies.answer(data, item, reply, out);
        match self.store.perform(work, place.as_ref(), only_key.as_ref(), &item.env, answer)? {
            Performed::Done => {
                self.reorder_buffer.metrics.straight += 1;
                self.replies.trim(&mut self.store, item.env.at);
                self.publish(entry, item);
                self.store.journal.end(out);
            }
            Performed::NeedsTask => {
                self.reorder_buffer.admit(&self.store, entry, data, item.clone(), true)?
            }
        }
        Ok(())
    }

    /// Adds commands of an entry to the reorder buffer, as many as it accepts.
    fn queued(&mut self, reading: &mut Reading, left: usize) -> Result<usize, HaltCause> {
        let mut done = 0;
        while done < left && self.reorder_buffer.has_room() {
            let Some(item) = reading.next(&mut self.store.state)? else { break };
            self.reorder_buffer.admit(&self.store, reading.index, &reading.data, item, false)?;
            done += 1;
        }
        Ok(done)
    }
}

/// Commands that are prefetched together. The unused slots cost nothing, which matters for short entries.
type Window<'d> = SmallVec<Opened<'d>, PREFETCH_COMMANDS>;

/// A command that is about to be executed.
struct Opened<'d> {
    item: Item,
    work: Work<'d>,
    place: Option<MetadataKey>,
    only_key: Option<crate::Key<'d>>,
}
