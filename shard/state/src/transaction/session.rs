//! The coordinator's side of a [transaction across groups](crate::transaction).
//!
//! A session runs *jobs* one after the other on one [`Tx`], and commits them together. A job is a
//! command, a MULTI block or a script. All jobs see one time, which is fixed when the session opens.
//!
//! Sessions cannot deadlock. A session waits for a running one only while it opens, and it then
//! takes its groups in ascending order. Any other lock request waits only for sessions that commit.

mod scan;

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::rc::Rc;

use pinion_io::Mono;
use pinion_lsm::Timestamp;

use crate::command::execute::{Env, Footprint as Touched};
use crate::command::tx::{Context, GroupKeys, Interrupt, JobStart, Pool, Remote, Stop, Tx};
use crate::limits::{FETCH_AHEAD_STEPS, SESSION_BYTES_MAX};
use crate::operation::transaction::{AwaitLocks, Grant, Release};
use crate::operation::{Operation, Program, Sequence};
use crate::transaction::commit::Ballot;
use crate::transaction::{Abort, Footprint, Link, TransactionId};
use crate::{BoxFuture, Key, Keyspace, REDIS_KEYSPACE, ReplyError};

/// A moment between transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The snapshot has all writes below this timestamp, and no others.
    pub at: Timestamp,
    /// The oracle's time.
    pub time_ms: u64,
    /// The oracle's time minus Unix time. The deadlines in rows include it.
    pub time_shift_ms: i64,
}

/// What kind of session to open.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// Whether it only reads, and names all its keys ahead. Other such sessions may then share them.
    pub is_shared: bool,
    /// Whether it has one job, which may use as much memory as a command.
    pub is_alone: bool,
    /// Whether the participants report keyspace events.
    pub notifies: bool,
    /// Its locks end if a participant hears nothing for this many milliseconds.
    pub lease_ms: u64,
}

/// Waits for a step of a session, and returns its result.
pub type BlockOn<'a> = &'a dyn Fn(Pin<&mut dyn Future<Output = Result<(), Abort>>>) -> Result<(), Abort>;

/// The locks, reads and writes of one attempt at a transaction. Dropping it releases the locks.
pub struct Session {
    tx: Tx,
    is_shared: bool,
    may_flush: bool,
    job_start: JobStart,
    /// See [`Session::assume`].
    assumptions: Vec<(Keyspace, &'static [u8], Vec<u8>)>,
    /// See [`Session::report_append`].
    is_appended: Rc<Cell<bool>>,
    /// The last scan of the current job.
    walk: Option<Box<scan::Walk>>,
}

/// Locks the declared keys: first in all groups at once, and after a conflict one group at a time.
async fn lock_declared(link: &Link, declared: &Footprint, terms: Terms) -> Result<(Remote, Grant), Abort> {
    let begin = || {
        let mut remote = Remote::new(link, terms.is_shared, terms.lease_ms);
        remote.yields = declared.yields;
        remote.preempts = declared.preempts;
        remote
    };
    let mut remote = begin();
    remote.predecessors = (!terms.is_shared && !terms.is_alone).then(Vec::new);
    let mut declared = declared.by_group();
    if declared.is_empty() {
        // Any group can tell the time. Another attempt asks another one.
        let group = link.groups()[usize::from(remote.id[remote.id.len() - 1]) % link.groups().len()];
        declared.push(GroupKeys { group, positions: Some(Vec::new()), rows: Vec::new() });
    }
    match remote.lock(&declared, declared.len() == 1).await {
        Err(Abort::Conflict(_)) => drop(remote),
        result => return result.map(|grant| (remote, grant)),
    }
    let (mut remote, mut first) = (begin(), None);
    for one in declared.chunks(1) {
        let grant = remote.lock(one, true).await?;
        let (time_ms, first) = (grant.time_ms, first.get_or_insert(grant));
        first.time_ms = first.time_ms.max(time_ms);
    }
    Ok((remote, first.expect("there is a group")))
}

/// A request for whole groups waits aside this often. Then it keeps its place, so that it cannot starve.
pub const ROUNDS_ASIDE_MAX: u8 = 2;

/// Waits until the transactions have ended that now hold or await the declared keys. It takes no lock.
///
/// # Errors
/// [`Abort::Unavailable`] if a group fails, or if a transaction there does not get to its end.
pub async fn await_locks(link: &Link, declared: &Footprint, is_shared: bool) -> Result<(), Abort> {
    let ask = |GroupKeys { group, positions, .. }| {
        let mut packed = Vec::new();
        let positions = positions.map(|all| Sequence::pack(all, &mut packed));
        (group, link.ask(group, &AwaitLocks { positions, is_shared }))
    };
    for (group, answer) in Vec::from_iter(declared.by_group().into_iter().map(ask)) {
        answer.await.map_err(|error| Abort::Unavailable(group, error))?;
    }
    Ok(())
}

fn abort_of(stop: Stop) -> Abort {
    match stop {
        Stop::Interrupt(Interrupt::Aborted(abort)) => abort,
        Stop::Interrupt(Interrupt::NoRoom) => Abort::NeedsRoom,
        Stop::Limit(error) | Stop::Error(error) => Abort::Refused(error),
        Stop::Interrupt(_) | Stop::Failure(_) => Abort::Refused(ReplyError::Corrupt),
    }
}

impl Session {
    /// Locks the declared keys.
    ///
    /// # Errors
    /// [`Abort::Unavailable`] if a group cannot grant its locks.
    #[inline(never)]
    pub fn open<'a>(
        link: &'a Link,
        declared: &'a Footprint,
        terms: Terms,
    ) -> BoxFuture<'a, Result<Self, Abort>> {
        Box::pin(async move {
            let begun = link.now();
            let (remote, grant) = lock_declared(link, declared, terms).await?;
            let Grant { timestamp: at, time_ms, time_shift_ms, .. } = grant;
            let waited = link.now().nanos_since(begun);
            link.count(|statistics| statistics.lock_nanos.push(waited));
            let level = link.level().exec_level();
            let context = Context {
                spawner: link.spawner().clone(),
                marks: Default::default(),
                databases: remote.databases.clone(),
                safe_point: Timestamp::ZERO,
                env: Env { at, time_ms, time_shift_ms, keyspace: REDIS_KEYSPACE, level },
                is_logged: true,
                lanes: Default::default(),
                seed: xxhash_rust::xxh3::xxh3_64(&remote.id),
                notifies: terms.notifies,
                // The participants add `new`. They could not judge expiry by the time of the session.
                notifies_new_keys: false,
                notifies_expiry: terms.notifies,
                lookups: Default::default(),
            };
            let reservation = (!terms.is_alone).then(|| Pool::new(0).reserve(SESSION_BYTES_MAX));
            let mut tx = Tx::over_remote(context, remote, reservation);
            if !terms.is_shared {
                tx.expect_keys(declared.named_keys_max());
            }
            tx.inherit_rows();
            Ok(Self {
                tx,
                is_shared: terms.is_shared,
                may_flush: declared.flushes,
                job_start: JobStart::default(),
                assumptions: Vec::new(),
                is_appended: Rc::default(),
                walk: None,
            })
        })
    }

    fn remote(&mut self) -> &mut Remote {
        self.tx.remote_mut()
    }

    /// Tells it from all other sessions.
    pub fn id(&mut self) -> TransactionId {
        self.remote().id
    }

    /// The Unix time by which the session judges expiry, in milliseconds.
    #[must_use]
    pub const fn time_ms(&self) -> u64 {
        self.tx.context().env.time_ms.saturating_sub_signed(self.tx.context().env.time_shift_ms)
    }

    /// Takes a timestamp above all writes so far. If the session has locked all groups, it lies below all
    /// later writes, and no transaction straddles it. Use it only after the commit has succeeded.
    ///
    /// # Errors
    /// [`Abort::Unavailable`] if no timestamp can be had.
    #[inline(never)]
    pub fn cut(&mut self) -> BoxFuture<'_, Result<Cut, Abort>> {
        Box::pin(async move {
            let Grant { timestamp: at, time_ms, time_shift_ms, .. } = self.remote().take_timestamp().await?;
            Ok(Cut { at, time_ms, time_shift_ms })
        })
    }

    /// Whether it has one job.
    #[must_use]
    pub const fn is_alone(&self) -> bool {
        !self.tx.has_reservation()
    }

    /// Begins a job. The limits on work apply to each job anew.
    pub fn begin_job(&mut self) {
        (self.job_start, self.walk) = (self.tx.begin_job(), None);
    }

    /// Applies the limits on work anew within a job. The caller must then limit the time of the job.
    #[inline]
    pub const fn forget_work(&mut self) {
        self.tx.forget_work();
    }

    /// Ends a job, and undoes its writes unless it `succeeded`. Returns the keys that it has asked for
    /// because they were not locked.
    pub fn end_job(&mut self, succeeded: bool) -> Option<Box<Footprint>> {
        if !succeeded {
            self.tx.roll_back_job(self.job_start);
        }
        self.remote().touched.take()
    }

    /// Runs an operation of the current job, and locks its keys if necessary. Returns its reply as
    /// [parts](crate::part). If the reply is an error, the operation has written nothing.
    ///
    /// # Errors
    /// Why the job must end at once.
    #[inline(never)]
    pub fn run<'a>(
        &'a mut self,
        keyspace: Keyspace,
        operation: Operation<'a>,
    ) -> BoxFuture<'a, Result<Vec<u8>, Abort>> {
        self.run_boxed(keyspace, operation, false)
    }

    fn run_boxed<'a>(
        &'a mut self,
        keyspace: Keyspace,
        operation: Operation<'a>,
        is_declared: bool,
    ) -> BoxFuture<'a, Result<Vec<u8>, Abort>> {
        Box::pin(async move {
            self.execute(keyspace, Program::Operation(operation), is_declared).await?;
            Ok(std::mem::take(self.tx.job_reply()))
        })
    }

    /// Like [`Session::run`], for a caller that can block. It allocates no future, takes commands that
    /// are not encoded, and lends the reply.
    ///
    /// # Errors
    /// Why the job must end at once.
    #[inline(never)]
    pub fn run_blocking(
        &mut self,
        keyspace: Keyspace,
        program: &Program<'_>,
        block_on: BlockOn<'_>,
    ) -> Result<&[u8], Abort> {
        let may_run_at_once = !self.is_shared && !matches!(program, Program::Operation(_));
        match may_run_at_once.then(|| self.tx.run_at_once(keyspace, program)).flatten() {
            Some(done) => done.map_err(abort_of)?,
            None => block_on(pin!(self.execute(keyspace, *program, false)))?,
        }
        Ok(self.tx.job_reply())
    }

    async fn execute(
        &mut self,
        keyspace: Keyspace,
        program: Program<'_>,
        is_declared: bool,
    ) -> Result<(), Abort> {
        let (writes, only_key) = match &program {
            Program::Operation(operation) => (
                self.is_shared && operation.writes(),
                operation.first_key().and_then(|(key, is_only)| is_only.then_some(key)),
            ),
            Program::Command(command) => match command.footprint() {
                Touched::One { key, .. } => (true, Some(key)),
                _ => (true, None),
            },
            Program::Read(read) => (false, read.single_key()),
            Program::Reap(_) => (true, None),
        };
        if self.is_shared && writes {
            return Err(Abort::Refused(ReplyError::ReadOnly));
        }
        if is_declared {
            debug_assert!(self.remote().missing_keys(keyspace, program).0.is_empty());
        } else if !only_key.is_some_and(|key| self.remote().covers(key.position())) {
            let (missing, flushes) = self.remote().missing_keys(keyspace, program);
            if flushes && !self.may_flush {
                return Err(Abort::Flushes);
            }
            if !missing.is_empty() {
                Box::pin(self.remote().lock_missing(missing)).await?;
            }
        }
        self.tx.run_in_job(keyspace, program, only_key.as_ref()).await.map_err(abort_of)
    }

    /// Like [`Session::run`], for the only operation of a job that has declared all its keys. If the session has
    /// no other job, it may build a collection of any size.
    pub fn run_only<'a>(
        &'a mut self,
        keyspace: Keyspace,
        operation: Operation<'a>,
    ) -> BoxFuture<'a, Result<Vec<u8>, Abort>> {
        if !operation.can_run_in_steps() {
            return self.run_boxed(keyspace, operation, true);
        }
        self.remote().has_spilled = self.is_alone().then(|| self.is_appended.clone());
        Box::pin(async move {
            if self.is_alone() {
                return self.run(keyspace, operation).await;
            }
            // A command that reads much and writes little leaves its batch too.
            let work_bytes = self.remote().link.step_bytes(SESSION_BYTES_MAX);
            let limit = std::mem::replace(&mut self.tx.limits_mut().command_work_bytes_max, work_bytes);
            let result = self.run(keyspace, operation).await;
            self.tx.limits_mut().command_work_bytes_max = limit;
            result.map_err(|abort| {
                if abort == Abort::Refused(ReplyError::TransactionTooLarge) {
                    Abort::NeedsRoom
                } else {
                    abort
                }
            })
        })
    }

    /// Fetches rows for the `rest` of a block, if that is due before its step with this index.
    pub fn fetch_ahead<'a>(
        &'a mut self,
        index: usize,
        rest: impl Iterator<Item = Option<(Keyspace, Operation<'a>)>> + 'a,
    ) -> Option<BoxFuture<'a, Result<(), Abort>>> {
        if !(index.is_multiple_of(FETCH_AHEAD_STEPS) && self.tx.has_unfetched_keys()) {
            return None;
        }
        Some(Box::pin(async move { self.tx.fetch_steps(&mut rest.take(FETCH_AHEAD_STEPS).flatten()).await }))
    }

    /// Makes the commit set `flag` if later sessions of this core can pass its locks. A session with one job also sets it
    /// once it writes in steps, because it then needs little memory but much time.
    pub fn report_append(&mut self, flag: Rc<Cell<bool>>) {
        self.is_appended = flag;
    }

    /// Makes the commit depend on a string that was read without a lock, and that never returns to an earlier value.
    /// The commit reads it again while it holds all its locks, which is the moment at which the jobs take effect.
    pub fn assume(&mut self, keyspace: Keyspace, key: &'static [u8], value: &[u8]) {
        if !self.assumptions.iter().any(|known| (known.0, known.1, &known.2[..]) == (keyspace, key, value)) {
            self.assumptions.push((keyspace, key, value.to_vec()));
        }
    }

    async fn check_assumptions(&mut self) -> Result<(), Abort> {
        for (keyspace, key, value) in std::mem::take(&mut self.assumptions) {
            let (key, remote) = (Key::new(key), self.remote());
            let holds = matches!(Box::pin(remote.has_value(keyspace, key, &value)).await, Ok(true));
            if !holds {
                return Err(Abort::Unavailable(remote.link.group_of(key.slot()), ReplyError::TryAgain));
            }
        }
        Ok(())
    }

    /// Commits the jobs that have succeeded. If the primary's reply is lost, it asks for the outcome
    /// `until` then. No reply of a job may be used before this has succeeded.
    ///
    /// # Errors
    /// [`Abort::Unknown`], or why no job has an effect.
    #[inline(never)]
    pub fn commit(mut self, until: Mono) -> BoxFuture<'static, Result<(), Abort>> {
        Box::pin(async move {
            if self.tx.derives_events() {
                Box::pin(self.tx.derive_events()).await.map_err(abort_of)?;
            }
            self.check_assumptions().await?;
            let Env { at: started, time_ms, .. } = self.tx.context().env;
            let Remote { link, id, locked, .. } = self.remote();
            let (link, id, locked) = (&link.clone(), *id, std::mem::take(locked));
            let shares = self.tx.take_shares(link, &locked).await;
            if !shares.is_empty() {
                let is_appended = self.is_appended.clone();
                Ballot { link, id, started, time_ms, locked: &locked, shares, is_appended }
                    .commit(until)
                    .await?;
                let [misses, hits] = self.tx.lookup_counts();
                link.count(|it| it.lookups = [it.lookups[0] + misses, it.lookups[1] + hits]);
                // The records end the locks in all other groups.
                for group in link.end(&id).into_iter().filter(|&group| !locked.has_keys_in(group)) {
                    drop(link.ask(group, &Release { id: &id, time_ms: 0, hits: 0, misses: 0 }));
                }
                return Ok(());
            }
            // Nothing is logged. Each leader confirms under its lease that the locks have held until now.
            let time_ms = if self.remote().awaits_proposed() { time_ms } else { 0 };
            let (mut lookups, mut answers) = (self.tx.lookup_counts(), Vec::new());
            for group in link.end(&id) {
                let [misses, hits] = std::mem::take(&mut lookups);
                answers.push((group, link.ask(group, &Release { id: &id, time_ms, hits, misses })));
            }
            for (group, answer) in answers.into_iter().filter(|(group, _)| locked.groups.contains_key(group))
            {
                answer.await.map_err(|error| Abort::Unavailable(group, error))?;
            }
            Ok(())
        })
    }
}
