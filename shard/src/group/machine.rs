//! The state machine of a group, and the reads of it that await the disk.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use pinion_io::planted;
use pinion_io::task::{Class, Spawner};
use pinion_lsm::{ReadError, Timestamp};
use pinion_state::operation::transaction::NextChunk;
use pinion_state::{
    Apply, OwnedReply, PendingRead, Prepared, ReadFailure, Replies, Reply, ReplyError, ReplyTo,
};

use crate::consensus::storage::LogPoint;

/// Answers of reads that awaited the disk, to be given out in the next turn.
#[derive(Clone, Default)]
pub struct Late(Rc<Finished>);

#[derive(Default)]
struct Finished {
    answers: RefCell<VecDeque<Answer>>,
    has_disk_failed: Cell<bool>,
}

type Answer = (ReplyTo, Result<OwnedReply, ReplyError>);

impl Late {
    /// Gives out what has come.
    pub fn deliver(&self, out: &mut dyn Replies) {
        loop {
            let Some((to, answer)) = self.0.answers.borrow_mut().pop_front() else { return };
            match answer {
                Ok(reply) => reply.deliver(to, out),
                Err(error) => out.reply(to, Reply::Error(error)),
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.answers.borrow().is_empty()
    }

    /// Whether the disk has failed a read since the last call.
    pub fn take_disk_failure(&self) -> bool {
        self.0.has_disk_failed.take()
    }
}

/// The reads of one group that run as tasks and have no answer yet.
#[derive(Default)]
struct Unanswered {
    last: u64,
    by_number: BTreeMap<u64, ReplyTo>,
}

/// The state machine of a group, with its reads that wait for the disk.
pub struct Machine {
    pub apply: Apply,
    spawner: Spawner,
    late: Late,
    unanswered: Rc<RefCell<Unanswered>>,
    /// Whether another voter could serve the rows that this replica cannot read.
    pub has_fallback: bool,
    /// Whether leaders [overwrite](super::overwriting) rows.
    pub discards_history: bool,
}

impl Machine {
    pub fn new(apply: Apply, spawner: Spawner, late: Late) -> Self {
        Self { apply, spawner, late, unanswered: Rc::default(), has_fallback: false, discards_history: false }
    }

    /// Reads below this timestamp could miss an overwritten version.
    pub const fn history_start(&self) -> Timestamp {
        if self.discards_history { self.apply.history_start() } else { Timestamp::ZERO }
    }

    /// Forgets the rows in memory of a group that has no use for them any more. Reads that are under way are refused with `error`.
    pub fn forget_rows(&mut self, error: ReplyError) {
        self.refuse_reads(error);
        self.apply.end_streamed_replies();
        self.apply.tree().forget_active();
        if !planted::is("flushes-outlast-a-snapshot") {
            self.apply.forget_flushes();
        }
    }

    /// Whether a read awaits the disk.
    pub fn is_reading(&self) -> bool {
        !self.unanswered.borrow().by_number.is_empty()
    }

    /// Refuses the reads that await the disk. Their results will be dropped.
    pub fn refuse_reads(&self, error: ReplyError) {
        let reads = std::mem::take(&mut self.unanswered.borrow_mut().by_number);
        self.late.0.answers.borrow_mut().extend(reads.into_values().map(|to| (to, Err(error))));
    }

    /// The last entry applied.
    pub fn applied(&self) -> LogPoint {
        let (index, term) = self.apply.applied();
        LogPoint { index, term }
    }

    /// Answers a read, now or in a later turn.
    pub fn read(
        &self,
        prepared: &Prepared<'_>,
        at: Timestamp,
        time_ms: u64,
        to: ReplyTo,
        out: &mut dyn Replies,
    ) {
        self.read_or(ReplyError::Corrupt, prepared, (at, time_ms), to, out);
    }

    /// The same, with the error for rows that cannot be read.
    #[inline]
    pub fn read_or(
        &self,
        failure: ReplyError,
        prepared: &Prepared<'_>,
        (at, time_ms): (Timestamp, u64),
        to: ReplyTo,
        out: &mut dyn Replies,
    ) {
        debug_assert!(at >= self.history_start());
        let Some(pending) = self.apply.read(prepared, at, time_ms, to, out) else { return };
        self.await_disk(pending, to, failure);
    }

    /// Answers the request for a chunk of a streamed reply.
    pub fn read_chunk(&self, message: NextChunk<'_>, to: ReplyTo, out: &mut dyn Replies) {
        match self.apply.next_chunk(message) {
            Some(pending) => self.await_disk(pending, to, ReplyError::Corrupt),
            None => out.reply(to, Reply::Nil),
        }
    }

    /// Answers a read once the disk has.
    #[inline(never)]
    pub fn await_disk(&self, read: PendingRead, to: ReplyTo, failure: ReplyError) {
        let (late, unanswered, has_fallback) =
            (self.late.clone(), self.unanswered.clone(), self.has_fallback);
        let number = {
            let Unanswered { last, by_number } = &mut *unanswered.borrow_mut();
            *last += 1;
            by_number.insert(*last, to);
            *last
        };
        self.spawner.spawn(Class::Client, async move {
            let answer = read.await.map_err(|cause| match cause {
                ReadFailure::Disk(cause) if has_fallback => {
                    // Damage starts a repair. Both move the leadership, so the retry finds another replica.
                    late.0.has_disk_failed.update(|before| before || matches!(cause, ReadError::Disk(_)));
                    ReplyError::TryAgain
                }
                _ => failure,
            });
            if let Some(to) = unanswered.borrow_mut().by_number.remove(&number) {
                late.0.answers.borrow_mut().push_back((to, answer));
            }
        });
    }
}
