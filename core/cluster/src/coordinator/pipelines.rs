//! The rules for jobs that follow each other in the pipeline of a connection.
//!
//! | rule | reason |
//! |---|---|
//! | after a job has failed, the later writes are refused | what takes effect is a prefix of the pipeline (T15) |
//! | after a timeout, the later reads are refused too | each might take another timeout |
//! | no job starts while its client has many unread replies | the size of a reply shows only after the job has run |

use pinion_io::{Mono, planted};
use pinion_state::part::{Part, parts};
use pinion_state::{CoreId, ReplyError};
use rustc_hash::{FxHashMap, FxHashSet};

use super::{Client, Coordinator, Finished, Lane};

/// Held jobs look at their clients at least this often, in milliseconds.
const HOLD_MILLIS: u64 = 100;

/// Where a job is in the pipeline of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// It does not depend on the success of other jobs.
    Unordered,
    /// All earlier commands are answered.
    First,
    /// It follows jobs that were not answered when it was sent.
    Later,
}

impl Position {
    pub const fn of(is_first: bool) -> Self {
        if is_first { Self::First } else { Self::Later }
    }
}

/// Whether a job has ended in an error that Redis would not have returned.
pub(super) fn stops_pipeline(reply: &Result<Vec<u8>, ReplyError>) -> bool {
    use ReplyError::{AnswerTooLong, TooLongToCombine, TransactionTooLarge};
    match reply {
        Ok(reply) => has_exceeded_limit(reply),
        Err(error) => {
            error.is_outage() || matches!(error, AnswerTooLong | TooLongToCombine | TransactionTooLarge)
        }
    }
}

/// Whether this is the reply of a script that the server has ended at a limit.
#[inline]
pub(super) fn has_exceeded_limit(reply: &[u8]) -> bool {
    matches!(parts(reply).next(), Some(Part::Failure(text)) if text.starts_with(b"TOOLONG "))
}

/// The first job of a pipeline that has failed.
pub(super) struct Failure {
    pub number: u64,
    pub has_timed_out: bool,
}

#[derive(Default)]
pub(super) struct Pipelines {
    /// By core and connection slot: the generation of a connection whose pipeline has failed. Another core
    /// may have sent further jobs before it learns of that.
    stopped: FxHashMap<(CoreId, u32), u32>,
    /// The jobs that have ended without a run.
    pub refused: Vec<Finished>,
    /// The clients whose jobs wait until they have read.
    pub held: FxHashSet<Client>,
}

impl Pipelines {
    /// Whether the pipeline of a new job has failed.
    #[inline]
    pub fn has_failed(&mut self, (core, conn): Client, position: Position) -> bool {
        if self.stopped.is_empty() {
            return false;
        }
        if position == Position::First {
            self.stopped.remove(&(core, conn.slot));
        }
        position == Position::Later && self.stopped.get(&(core, conn.slot)) == Some(&conn.generation)
    }
}

impl Coordinator {
    /// Refuses the writes that will be submitted for the current pipeline of a client.
    pub fn stop_pipeline(&mut self, (core, conn): Client) {
        self.pipelines.stopped.insert((core, conn.slot), conn.generation);
    }

    /// Ends the writes that follow failed jobs, and the reads that follow a timeout.
    #[cold]
    pub(super) fn refuse_later_jobs(&mut self, failed: &FxHashMap<Client, Failure>) {
        if planted::is("failed-write-ignored") {
            return;
        }
        failed.keys().for_each(|&client| self.stop_pipeline(client));
        self.queue.retain(|queued| {
            let is_refused = queued.position != Position::Unordered
                && failed.get(&queued.conn).is_some_and(|failure| {
                    failure.number < queued.number && (failure.has_timed_out || !queued.job.is_shared)
                });
            if is_refused {
                assert!(!queued.is_running, "the jobs of a connection run in one batch at a time");
                self.queued_bytes -= queued.job.bytes;
                self.pipelines.refused.push(Finished { to: queued.to, reply: Err(ReplyError::TryAgain) });
            }
            !is_refused
        });
    }

    /// Takes the later jobs of these clients out of the lane in which a retry of theirs has succeeded. A batch
    /// ends at a client's first job of another lane, so each change of lanes would cost a commit.
    #[cold]
    pub(super) fn reunite_pipelines(&mut self, lane: Lane, clients: &FxHashSet<Client>) {
        let usual =
            if matches!(lane, Lane::Retries { are_reads: true, .. }) { Lane::Reads } else { Lane::Writes };
        let later = self.queue.iter_mut().filter(|it| it.lane == lane && clients.contains(&it.conn));
        later.for_each(|queued| queued.lane = usual);
    }

    /// Lets the held jobs wait. That time does not count against their timeouts.
    #[cold]
    pub(super) fn hold_jobs(&mut self, now: Mono) {
        let held = self.queue.iter_mut().filter(|queued| self.pipelines.held.contains(&queued.conn));
        held.for_each(|queued| queued.until = None);
        self.next_start = self.next_start.into_iter().chain([now.plus_millis(HOLD_MILLIS)]).min();
    }
}
