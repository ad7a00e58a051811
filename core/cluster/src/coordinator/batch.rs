//! One attempt at a batch of jobs: one session, and one commit.

use std::cell::Cell;
use std::rc::Rc;

use pinion_io::Mono;
use pinion_state::transaction::{Abort, Footprint, Link, Session, Terms, await_locks, postpone};

use super::pipelines::has_exceeded_limit;
use super::{Client, Job, Program, Suspects};

/// A batch takes no further job beyond these bounds.
const JOBS_MAX: usize = 512;
const BYTES_MAX: usize = 512 << 10;
/// A batch begins no further job after this many milliseconds, because others wait for its locks.
const RUN_MILLIS_MAX: u64 = 20;

/// Nor does it after this many bytes of replies.
const REPLY_BYTES_MAX: usize = 4 << 20;

/// Jobs that run in one session.
pub(super) struct Batch {
    /// The number, the connection and the program of each.
    pub jobs: Vec<(u64, Client, Rc<dyn Program>)>,
    pub declared: Footprint,
    /// Whether a job has waited aside so often that it may end old locks.
    pub preempts: bool,
    terms: Terms,
    bytes: usize,
    until: Mono,
    /// See [`Session::report_append`].
    pub is_appended: Rc<Cell<bool>>,
}

/// What became of a job in a batch.
pub(super) struct Verdict {
    pub number: u64,
    /// `None` if it was not run.
    pub result: Option<Result<Vec<u8>, Abort>>,
    /// The keys that it has asked for beyond those of its batch.
    pub touched: Option<Box<Footprint>>,
}

/// A batch that has ended.
pub(super) struct Ended {
    /// It identifies the batch.
    pub is_appended: Rc<Cell<bool>>,
    pub verdicts: Vec<Verdict>,
    /// The hits and the misses that no group has counted.
    pub lookups: [u64; 2],
    /// It has the ranges that the batch has used.
    pub link: Link,
}

impl Batch {
    pub fn new(is_alone: bool, notifies: bool, waiting_jobs: usize) -> Self {
        let terms = Terms { is_shared: true, is_alone, notifies, lease_ms: 0 };
        Self {
            jobs: Vec::with_capacity(waiting_jobs.min(JOBS_MAX)),
            declared: Footprint::default(),
            preempts: false,
            terms,
            bytes: 0,
            until: Mono(0),
            is_appended: Rc::default(),
        }
    }

    /// Whether all its jobs only read.
    pub const fn is_shared(&self) -> bool {
        self.terms.is_shared
    }

    pub const fn is_full(&self) -> bool {
        self.jobs.len() >= if self.terms.is_alone { 1 } else { JOBS_MAX } || self.bytes >= BYTES_MAX
    }

    #[inline]
    pub fn add(&mut self, number: u64, conn: Client, job: &Job, lease_ms: u64, until: Mono) {
        self.jobs.push((number, conn, job.program.clone()));
        self.declared.merge(&job.declared);
        self.terms.is_shared &= job.is_shared;
        self.terms.lease_ms = self.terms.lease_ms.max(lease_ms);
        (self.bytes, self.until) = (self.bytes + job.bytes, self.until.max(until));
    }

    /// The verdicts of its jobs if none is run, possibly because of a `failure`.
    fn unrun(&self, failure: Option<Abort>) -> Vec<Verdict> {
        let verdict =
            |(number, ..): &(u64, _, _)| Verdict { number: *number, result: failure.map(Err), touched: None };
        self.jobs.iter().map(verdict).collect()
    }

    /// Waits for the transactions that now hold its keys, and runs no job.
    pub async fn wait_aside(self, link: &Link) -> Vec<Verdict> {
        self.unrun(await_locks(link, &self.declared, self.is_shared()).await.err())
    }

    pub async fn run(self, link: &Link, suspects: &Suspects) -> Vec<Verdict> {
        let mut verdicts = self.unrun(None);
        let begun = link.now();
        if let Err(abort) = self.attempt(link, suspects, &mut verdicts).await {
            suspects.note(abort, begun, link);
            // A job that has failed or was not run need not share the doubt of the others.
            let is_affected =
                |verdict: &&mut Verdict| abort != Abort::Unknown || matches!(verdict.result, Some(Ok(_)));
            verdicts.iter_mut().filter(is_affected).for_each(|verdict| verdict.result = Some(Err(abort)));
        }
        verdicts
    }

    async fn attempt(&self, link: &Link, suspects: &Suspects, verdicts: &mut [Verdict]) -> Result<(), Abort> {
        if let [(.., program)] = &self.jobs[..]
            && let Some(run) = program.run_without_locks(link)
        {
            verdicts[0].result = Some(run.await);
            return Ok(());
        }
        let begun = link.now();
        suspects.probe(&self.declared, link).await?;
        for preparation in self.jobs.iter().filter_map(|(.., program)| program.prepare(link)) {
            preparation.await;
        }
        let mut session = Session::open(link, &self.declared, self.terms).await?;
        session.report_append(self.is_appended.clone());
        let end = link.now().plus_millis(RUN_MILLIS_MAX);
        // The connections with a job that has failed or must run again. Their later jobs wait for its end.
        let mut delayed: Vec<Client> = Vec::new();
        let mut reply_bytes = 0;
        for (index, ((_, conn, program), verdict)) in self.jobs.iter().zip(verdicts).enumerate() {
            if delayed.contains(conn) {
                continue;
            }
            session.begin_job();
            let result = program.run(&mut session, link).await;
            verdict.touched = session.end_job(result.is_ok());
            match &result {
                &Err(abort @ Abort::Unavailable(..)) => return Err(abort),
                // The earlier jobs may have taken the room.
                Err(Abort::NeedsRoom) if index > 0 => break,
                Ok(reply) if !has_exceeded_limit(reply) => {}
                _ => delayed.push(*conn),
            }
            reply_bytes += result.as_ref().map_or(0, Vec::len);
            let is_last =
                result == Err(Abort::NeedsRoom) || link.now() > end || reply_bytes > REPLY_BYTES_MAX;
            verdict.result = Some(result);
            if is_last {
                break;
            }
        }
        session.commit(postpone(self.until, begun, link.now())).await
    }
}
