//! Runs the jobs of this core that need a [transaction across groups](pinion_state::transaction).
//!
//! A *job* is a command, a MULTI block or a script. Jobs that wait together form a *batch*, which
//! locks the union of their keys and commits once. So a hot key is locked once for many jobs.
//!
//! | invariant | reason |
//! |---|---|
//! | the jobs of a connection take effect in their order | pipelining |
//! | a job runs again only if its last run certainly had no effect | exactly once (T10) |
//! | a job that keeps meeting new keys ends up locking whole groups | every job finishes |
//! | jobs that a failed group or an old lock has stopped wait in a lane of their own | the others go on |
//! | a job on whole groups waits for old locks without a lock and outside its lane | the others go on |

mod batch;
mod flush;
mod gateways;
mod once;
mod peeks;
mod pipelines;
mod snapshot;
mod suspects;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::pin::Pin;
use std::rc::Rc;

use batch::{Batch, Ended, Verdict};
pub use once::Once;
use pinion_io::Mono;
use pinion_metrics::counters::Counters;
use pinion_runtime::ConnId;
use pinion_state::limits::{LOCK_LEASE_MS, LOCK_LEASE_MS_MAX, TRANSACTION_PAUSE_MS};
use pinion_state::operation::OperationBuf;
use pinion_state::part::Part;
use pinion_state::transaction::{
    Abort, Footprint, Link, Peekable, ROUNDS_ASIDE_MAX, Ranges, Recovery, Session, postpone,
};
use pinion_state::{CoreId, Keyspace, ReplyError, ReplyTo};
use pinion_wal::GroupId;
use pipelines::Pipelines;
pub use pipelines::Position;
use rustc_hash::{FxHashMap, FxHashSet};
use suspects::Suspects;

/// The batches of one lane that may run at the same time.
const LANE_BATCHES_MAX: usize = 4;
/// At most this many batches of writes make way for the next one while the log syncs them.
const CHAINED_BATCHES_MAX: usize = 16;
/// At most this many jobs that write in steps make way for the next one. That bounds their memory.
const STEPWISE_JOBS_MAX: usize = 2;
/// A further batch of writes starts beside one that has run for this many milliseconds.
const OVERDUE_MILLIS: u64 = 10;
/// A read with a shorter reply never waits for reply memory.
const LONG_REPLY_BYTES: usize = 16 << 10;
/// Reads that wait for reply memory look again after this many milliseconds.
const MEMORY_PAUSE_MILLIS: u64 = 2;
/// After this many conflicts, a job locks the whole group of its next one.
const CONFLICTS_MAX: u32 = 2;
/// After its batch has yielded this often, a job waits for old locks too.
const YIELDS_MAX: u32 = 8;
/// The arguments of the jobs that wait or run.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// An empty queue keeps room for this many jobs.
const IDLE_CAPACITY: usize = 1024;
/// The memory of a declared key, besides its bytes.
const KEY_BYTES: usize = 128;

/// A connection of any core of this node.
type Client = (CoreId, ConnId);

/// A run of a [`Program`]. It returns the reply, as [parts](pinion_state::part).
pub type Run<'a> = Pin<Box<dyn Future<Output = Result<Vec<u8>, Abort>> + 'a>>;

/// What a [`Program`] does before its batch locks anything.
pub type Preparation<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// What a job does. It may run several times, and only its last run has an effect.
pub trait Program {
    /// Precedes each run. Only here may it read without locks: such a read waits for the locks of all sessions.
    fn prepare<'a>(&'a self, _: &'a Link) -> Option<Preparation<'a>> {
        None
    }

    /// Runs a program that needs no locks. If it returns a run, no session is opened and `run` is not called.
    fn run_without_locks<'a>(&'a self, _: &'a Link) -> Option<Run<'a>> {
        None
    }

    /// The same as a read that tries to do without locks.
    fn peekable(&self) -> Option<&Peekable> {
        None
    }

    /// Runs it. After an error of the session, it must return that error at once.
    fn run<'a>(&'a self, session: &'a mut Session, link: &'a Link) -> Run<'a>;
}

impl Program for (Keyspace, OperationBuf) {
    fn run<'a>(&'a self, session: &'a mut Session, _: &'a Link) -> Run<'a> {
        session.run_only(self.0, self.1.as_operation())
    }
}

/// An attempt of a blocking command. It takes nothing once it is cancelled.
struct Attempt {
    keyspace: Keyspace,
    operation: OperationBuf,
    is_cancelled: Rc<Cell<bool>>,
}

impl Program for Attempt {
    fn run<'a>(&'a self, session: &'a mut Session, _: &'a Link) -> Run<'a> {
        let (operation, mut blocked) = (self.operation.as_operation(), Vec::new());
        if !self.is_cancelled.get() {
            return Box::pin(session.run(self.keyspace, operation));
        }
        Part::Blocked(operation.bytes()).put(&mut blocked);
        Box::pin(std::future::ready(Ok(blocked)))
    }
}

/// A program with what is known of it in advance.
pub struct Job {
    pub program: Rc<dyn Program>,
    /// The keys to lock before it runs.
    pub declared: Footprint,
    /// Whether it only reads, and only the declared keys.
    pub is_shared: bool,
    /// The size of its arguments.
    pub bytes: usize,
}

impl Job {
    /// The job of an attempt of a blocking command.
    pub fn of_attempt(
        link: &Link,
        keyspace: Keyspace,
        operation: OperationBuf,
        is_cancelled: Rc<Cell<bool>>,
    ) -> Self {
        let job = Self::of_operation(link, keyspace, operation.clone());
        Self { program: Rc::new(Attempt { keyspace, operation, is_cancelled }), ..job }
    }

    /// The job of one operation. A flush in it covers all groups.
    pub fn of_operation(link: &Link, keyspace: Keyspace, operation: OperationBuf) -> Self {
        let (mut declared, borrowed) = (Footprint::default(), operation.as_operation());
        if declared.add_operation(link, keyspace, borrowed) {
            declared.add_flush(link.groups().iter().copied());
        }
        let (is_shared, bytes) = (!borrowed.writes() && !borrowed.has_pattern(), borrowed.bytes().len());
        Self { program: Rc::new((keyspace, operation)), declared, is_shared, bytes }
    }
}

/// Jobs are batched only with those of the same lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lane {
    /// Reads that try to do without locks.
    Peeks,
    Reads,
    Writes,
    /// Jobs that flush or take no locks. They run one at a time.
    Alone,
    /// Jobs that need much memory. They run one at a time too, unless they write in steps.
    Large,
    /// Jobs on whole groups that wait for old locks to end. They return to their own lanes afterwards.
    Aside,
    /// Jobs whose last attempt has failed in this group. Reads stay apart from writes, which more locks hold back.
    Retries {
        group: GroupId,
        are_reads: bool,
    },
}

impl Lane {
    const fn is_serial(self) -> bool {
        matches!(self, Self::Alone | Self::Large)
    }

    /// The lane of a job after a failure in `group`.
    const fn after_failure(self, group: GroupId) -> Self {
        if self.is_serial() {
            return self;
        }
        Self::Retries {
            group,
            are_reads: matches!(self, Self::Reads | Self::Retries { are_reads: true, .. }),
        }
    }
}

/// A batch that has not ended.
struct Running {
    lane: Lane,
    /// Whether the next batch of its lane may follow it.
    has_made_way: bool,
    is_shared: bool,
    begun: Mono,
    /// Its session sets this if later sessions can pass its locks, or if it writes in steps.
    is_appended: Rc<Cell<bool>>,
}

impl Running {
    fn occupies(&self, lane: Lane) -> bool {
        self.lane == lane && !self.has_made_way
    }
}

struct Queued {
    number: u64,
    job: Job,
    conn: Client,
    to: ReplyTo,
    position: Position,
    lane: Lane,
    is_running: bool,
    /// It leaves the queue together with the other jobs of its batch.
    has_ended: bool,
    /// Whether its reply was dropped for lack of memory.
    has_long_reply: bool,
    not_before: Mono,
    /// When it gives up on a group that fails. It is set by the first attempt that runs it.
    until: Option<Mono>,
    conflicts: u32,
    yields: u32,
    /// Whether its next batch is one of [`Lane::Aside`].
    waits_aside: bool,
    /// How many such batches have ended since its last failure.
    rounds_aside: u8,
    lease_ms: u64,
}

/// What the settings say now.
#[derive(Clone, Copy)]
pub struct Rules {
    pub timeout_ms: u64,
    /// Whether keyspace events are on.
    pub notifies: bool,
}

/// A job that has ended.
pub struct Finished {
    pub to: ReplyTo,
    pub reply: Result<Vec<u8>, ReplyError>,
}

/// The transactions of one core.
pub struct Coordinator {
    pub link: Link,
    pub recovery: Recovery,
    /// The jobs that wait or run, in the order of their arrival.
    queue: VecDeque<Queued>,
    queued_bytes: usize,
    last_number: u64,
    running: Vec<Running>,
    ended: Rc<RefCell<Vec<Ended>>>,
    suspects: Suspects,
    pipelines: Pipelines,
    /// When a batch may be able to start.
    next_start: Option<Mono>,
}

impl Coordinator {
    pub fn new(link: Link) -> Self {
        Self {
            link,
            recovery: Recovery::default(),
            queue: VecDeque::new(),
            queued_bytes: 0,
            last_number: 0,
            running: Vec::new(),
            ended: Rc::default(),
            suspects: Suspects::default(),
            pipelines: Pipelines::default(),
            next_start: None,
        }
    }

    #[inline]
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.link.is_idle() && self.pipelines.refused.is_empty()
    }

    /// The memory of the jobs that wait or run.
    pub const fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Whether further jobs should be refused.
    pub const fn is_full(&self) -> bool {
        self.queued_bytes >= QUEUED_BYTES_MAX
    }

    /// When it has something to do, if no reply comes.
    pub fn next_deadline(&self) -> Option<Mono> {
        let ended =
            (!self.ended.borrow().is_empty() || !self.pipelines.refused.is_empty()).then_some(Mono(0));
        [self.next_start, ended, self.link.next_deadline()].into_iter().flatten().min()
    }

    /// Queues a job of a connection of the core `to.core`. It ends as one [`Finished`].
    pub fn submit(&mut self, mut job: Job, conn: ConnId, to: ReplyTo, position: Position) {
        if self.pipelines.has_failed((to.core, conn), position) && !job.is_shared {
            return self.pipelines.refused.push(Finished { to, reply: Err(ReplyError::TryAgain) });
        }
        let is_alone = job.declared.flushes() || job.program.run_without_locks(&self.link).is_some();
        let lane = match (is_alone, job.is_shared) {
            (true, _) => Lane::Alone,
            (false, true) if job.program.peekable().is_some() => Lane::Peeks,
            (false, true) => Lane::Reads,
            (false, false) => Lane::Writes,
        };
        job.bytes += job.declared.named_keys_max() * KEY_BYTES;
        (self.last_number, self.queued_bytes) = (self.last_number + 1, self.queued_bytes + job.bytes);
        let queued = Queued {
            number: self.last_number,
            job,
            conn: (to.core, conn),
            to,
            position,
            lane,
            is_running: false,
            has_ended: false,
            has_long_reply: false,
            not_before: Mono(0),
            until: None,
            conflicts: 0,
            yields: 0,
            waits_aside: false,
            rounds_aside: 0,
            lease_ms: LOCK_LEASE_MS,
        };
        self.queue.push_back(queued);
        let opens_at = opens_at(&self.running, lane);
        self.next_start = self.next_start.into_iter().chain(opens_at).min();
    }

    /// Lets the newest job share a batch with writes, even if it only reads.
    pub fn batch_last_with_writes(&mut self) {
        if let Some(last) = self.queue.back_mut().filter(|last| last.lane == Lane::Reads) {
            last.lane = Lane::Writes;
        }
    }

    /// Lets all further attempts use other ranges.
    pub fn follow_ranges(&mut self, ranges: Rc<dyn Ranges>) {
        let link = self.link.with_ranges(ranges);
        for queued in &mut self.queue {
            queued.job.declared.regroup(&self.link, &link);
            queued.not_before = Mono(0);
        }
        self.next_start = (!self.queue.is_empty()).then_some(Mono(0));
        self.link = link;
    }

    /// Starts batches for the jobs that may run. `is_short_of_memory` holds back the reads whose replies were dropped.
    pub fn start_batches(
        &mut self,
        rules: Rules,
        is_short_of_memory: bool,
        has_much_unread: &dyn Fn(Client) -> bool,
    ) {
        let now = self.link.now();
        if !self.pipelines.held.iter().all(|&client| has_much_unread(client)) {
            self.next_start = Some(now);
        }
        for (lane, limit) in [(Lane::Writes, CHAINED_BATCHES_MAX), (Lane::Large, STEPWISE_JOBS_MAX)] {
            let room =
                limit - self.running.iter().filter(|batch| batch.lane == lane && batch.has_made_way).count();
            let makes_way = |batch: &&mut Running| batch.occupies(lane) && batch.is_appended.get();
            for batch in self.running.iter_mut().filter(makes_way).take(room) {
                (batch.has_made_way, self.next_start) = (true, Some(now));
            }
        }
        if self.next_start.take_if(|at| *at <= now).is_none() {
            return;
        }
        let mut batches: Vec<(Lane, Batch)> = Vec::new();
        // The lane of each connection's last job, if that job has joined a batch.
        let mut joined: FxHashMap<Client, Option<Lane>> =
            FxHashMap::with_capacity_and_hasher(self.queue.len().min(IDLE_CAPACITY), Default::default());
        // The same for the previous job of the queue. The jobs of a pipeline are mostly neighbors.
        let mut previous: Option<(Client, Option<Lane>)> = None;
        self.pipelines.held.clear();
        let queue_len = self.queue.len();
        for (index, queued) in self.queue.iter_mut().enumerate() {
            let lane = if queued.waits_aside { Lane::Aside } else { queued.lane };
            if let Some((conn, last)) = previous.take_if(|(conn, _)| *conn != queued.conn) {
                joined.insert(conn, last);
            }
            let (_, last) = previous.get_or_insert_with(|| {
                let last = joined.get(&queued.conn).copied().unwrap_or_else(|| {
                    let is_held = queued.position == Position::Later
                        && !queued.is_running
                        && has_much_unread(queued.conn);
                    self.pipelines.held.extend(is_held.then_some(queued.conn));
                    (!is_held).then_some(lane)
                });
                (queued.conn, last)
            });
            if last.take() != Some(lane) || queued.is_running {
                continue;
            }
            if is_short_of_memory && queued.has_long_reply {
                queued.not_before = queued.not_before.max(now.plus_millis(MEMORY_PAUSE_MILLIS));
            }
            let known = batches.iter().position(|(other, _)| *other == lane);
            let opens_at = if known.is_some() { Some(now) } else { opens_at(&self.running, lane) };
            let Some(at) = opens_at.map(|at| at.max(queued.not_before)) else { continue };
            if at > now {
                self.next_start = self.next_start.into_iter().chain([at]).min();
                continue;
            }
            let known = known.unwrap_or_else(|| {
                batches.push((lane, Batch::new(lane.is_serial(), rules.notifies, queue_len - index)));
                batches.len() - 1
            });
            if batches[known].1.is_full() {
                self.next_start = Some(now);
                continue;
            }
            let until = *queued.until.get_or_insert(now.plus_millis(rules.timeout_ms));
            batches[known].1.add(queued.number, queued.conn, &queued.job, queued.lease_ms, until);
            batches[known].1.preempts |= queued.rounds_aside >= ROUNDS_ASIDE_MAX;
            (queued.is_running, *last) = (true, Some(lane));
        }
        if !self.pipelines.held.is_empty() {
            self.hold_jobs(now);
        }
        for (lane, mut batch) in batches {
            let waits_aside = batch.declared.waits_aside(&self.link);
            if waits_aside && batch.preempts {
                batch.declared.let_preempt();
            } else if waits_aside || matches!(lane, Lane::Reads | Lane::Writes) {
                batch.declared.let_yield();
            }
            let is_appended = batch.is_appended.clone();
            self.running.push(Running {
                lane,
                has_made_way: false,
                is_shared: batch.is_shared(),
                begun: now,
                is_appended: is_appended.clone(),
            });
            let (link, ended, suspects) = (self.link.clone(), self.ended.clone(), self.suspects.clone());
            self.link.spawn(async move {
                let (verdicts, lookups) = match lane {
                    Lane::Peeks => batch.peek(&link).await,
                    Lane::Aside => (Box::pin(batch.wait_aside(&link)).await, [0; 2]),
                    _ => (batch.run(&link, &suspects).await, [0; 2]),
                };
                ended.borrow_mut().push(Ended { is_appended, verdicts, lookups, link });
            });
        }
    }

    /// Takes the results of batches. Returns the jobs that have ended, and queues the others again.
    /// If the core `is_short_of_memory`, a batch of reads drops its long replies, and those jobs run again later.
    pub fn finish_batches(&mut self, is_short_of_memory: bool, counters: &mut Counters) -> Vec<Finished> {
        let (mut finished, now, contested) = (Vec::new(), self.link.now(), self.link.take_contested());
        let mut failed: FxHashMap<Client, pipelines::Failure> = FxHashMap::default();
        for Ended { is_appended, verdicts, lookups, link } in self.ended.take() {
            let at = self.running.iter().position(|running| Rc::ptr_eq(&running.is_appended, &is_appended));
            let Running { lane, begun, is_shared, .. } =
                self.running.remove(at.expect("a batch runs until it has ended"));
            counters.keyspace_hits += lookups[0];
            counters.keyspace_misses += lookups[1];
            let (mut has_gaps, mut delayed, mut recovered) = (false, Vec::new(), FxHashSet::default());
            finished.reserve(verdicts.len());
            for mut verdict in verdicts {
                // Most jobs end in the order of their arrival.
                let at = match self.queue.front() {
                    Some(oldest) if oldest.number == verdict.number => 0,
                    _ => self
                        .queue
                        .binary_search_by_key(&verdict.number, |it| it.number)
                        .expect("a job stays while it runs"),
                };
                let queued = &mut self.queue[at];
                if is_short_of_memory && is_shared {
                    let is_long =
                        matches!(&verdict.result, Some(Ok(reply)) if reply.len() >= LONG_REPLY_BYTES);
                    // A job that runs again sees newer values, so the later jobs of its connection must follow it.
                    if is_long || delayed.contains(&queued.conn) {
                        delayed.push(queued.conn);
                        (queued.is_running, queued.has_long_reply, queued.until) = (false, is_long, None);
                        continue;
                    }
                }
                if let (Some(Err(Abort::Conflict(group))), CONFLICTS_MAX..) =
                    (&verdict.result, queued.conflicts)
                {
                    verdict.touched.get_or_insert_default().add_group(*group);
                }
                verdict.touched.iter_mut().for_each(|touched| touched.regroup(&link, &self.link));
                counters.transaction_retries += u64::from(matches!(verdict.result, Some(Err(_))));
                if let Some(reply) = queued.conclude(verdict, &self.link, begun, &contested) {
                    counters.transactions += 1;
                    if queued.position != Position::Unordered && pipelines::stops_pipeline(&reply) {
                        let has_timed_out = queued.until.is_some_and(|until| until <= now);
                        failed
                            .entry(queued.conn)
                            .or_insert(pipelines::Failure { number: queued.number, has_timed_out });
                    }
                    if matches!(lane, Lane::Retries { .. }) && reply.is_ok() {
                        recovered.insert(queued.conn);
                    }
                    finished.push(Finished { to: queued.to, reply });
                    self.queued_bytes -= queued.job.bytes;
                    queued.has_ended = true;
                    if at == 0 {
                        self.queue.pop_front();
                    } else {
                        has_gaps = true;
                    }
                }
            }
            if has_gaps {
                self.queue.retain(|queued| !queued.has_ended);
            }
            if !recovered.is_empty() {
                self.reunite_pipelines(lane, &recovered);
            }
            self.next_start = (!self.queue.is_empty()).then_some(now);
        }
        if !failed.is_empty() {
            self.refuse_later_jobs(&failed);
        }
        finished.append(&mut self.pipelines.refused);
        if self.queue.is_empty() {
            self.queue.shrink_to(IDLE_CAPACITY);
        }
        finished
    }
}

/// When a lane may start its next batch. `None` if one must end first.
fn opens_at(running: &[Running], lane: Lane) -> Option<Mono> {
    let starts = || running.iter().filter(|batch| batch.occupies(lane)).map(|batch| batch.begun);
    match (lane, starts().max()) {
        (_, None) => Some(Mono(0)),
        _ if lane.is_serial() || starts().count() >= LANE_BATCHES_MAX => None,
        // Reads do not conflict with each other.
        (Lane::Peeks | Lane::Reads | Lane::Aside, _) => Some(Mono(0)),
        (_, Some(newest)) => Some(newest.plus_millis(OVERDUE_MILLIS)),
    }
}

impl Queued {
    /// Returns the reply, or prepares the job for its next run.
    fn conclude(
        &mut self,
        verdict: Verdict,
        link: &Link,
        begun: Mono,
        contested: &BTreeSet<u64>,
    ) -> Option<Result<Vec<u8>, ReplyError>> {
        self.is_running = false;
        if let Some(Ok(reply)) = verdict.result {
            return Some(Ok(reply));
        }
        // Its wait for other long jobs is no outage, so it must not use up the timeout.
        let must_wait =
            self.lane != Lane::Peeks && matches!(verdict.result, None | Some(Err(Abort::NeedsRoom)));
        self.until = self.until.filter(|_| !must_wait).map(|until| postpone(until, begun, link.now()));
        if std::mem::take(&mut self.waits_aside) && verdict.result.is_none() {
            self.rounds_aside = self.rounds_aside.saturating_add(1);
        }
        if self.lane == Lane::Peeks && verdict.result.is_none() {
            (self.lane, self.job.declared) = (Lane::Reads, *verdict.touched.unwrap_or_default());
            return None;
        }
        let abort = verdict.result?.err()?;
        let (declared, now) = (&mut self.job.declared, link.now());
        verdict.touched.iter().for_each(|touched| declared.merge(touched));
        match abort {
            // A read needs no space. It has only shared the batch of some writes.
            Abort::Refused(ReplyError::NoSpace) | Abort::Unavailable(_, ReplyError::NoSpace)
                if self.job.is_shared
                    && matches!(self.lane, Lane::Writes | Lane::Retries { are_reads: false, .. }) =>
            {
                self.lane = Lane::Reads;
            }
            Abort::Refused(error) => return Some(Err(error)),
            Abort::Unknown => return Some(Err(ReplyError::Unknown)),
            Abort::Conflict(_) => self.conflicts += 1,
            Abort::NeedsRoom => self.lane = Lane::Large,
            Abort::Flushes => {
                declared.add_flush(link.groups().iter().copied());
                self.lane = Lane::Alone;
            }
            Abort::Unavailable(_, ReplyError::Locked) if declared.waits_aside(link) => {
                self.waits_aside = true
            }
            Abort::Unavailable(group, ReplyError::Locked) => {
                self.yields += 1;
                if self.yields >= YIELDS_MAX || declared.has_any(contested) {
                    self.lane = self.lane.after_failure(group);
                }
            }
            // Another job of the batch has brought that group in.
            Abort::Unavailable(group, _) if !declared.touches(group) && !declared.is_empty() => {}
            Abort::Unavailable(group, error) => {
                let is_transient =
                    matches!(error, ReplyError::TryAgain | ReplyError::Overloaded | ReplyError::Moved { .. });
                // The damaged row may belong to another job.
                if matches!(error, ReplyError::Corrupt | ReplyError::TablesDamaged) && !self.lane.is_serial()
                {
                    self.lane = Lane::Large;
                    return None;
                }
                if !is_transient || self.until.is_none_or(|until| until <= now) {
                    return Some(Err(if is_transient { ReplyError::TryAgain } else { error }));
                }
                if begun.plus_millis(self.lease_ms) < now {
                    self.lease_ms = (2 * self.lease_ms).min(LOCK_LEASE_MS_MAX);
                }
                (self.not_before, self.rounds_aside) = (now.plus_millis(TRANSACTION_PAUSE_MS), 0);
                self.lane = self.lane.after_failure(group);
            }
        }
        None
    }
}
