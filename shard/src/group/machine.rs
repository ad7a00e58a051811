//! The state machine of a group, and the reads of it that await the disk.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use pinion_wal::task::{Class, Spawner};

use crate::apply::Apply;
use crate::consensus::storage::LogPoint;
use crate::{OwnedReply, Prepared, Replies, Reply, ReplyError, ReplyTo, Timestamp, planted};

/// Answers of reads that awaited the disk, to be given out in the next turn.
#[derive(Clone, Default)]
pub(crate) struct Late(Rc<RefCell<VecDeque<Answer>>>);

type Answer = (ReplyTo, Result<OwnedReply, ReplyError>);

impl Late {
    /// Gives out what has come.
    pub fn deliver(&self, out: &mut dyn Replies) {
        loop {
            let Some((to, answer)) = self.0.borrow_mut().pop_front() else { return };
            match answer {
                Ok(reply) => reply.deliver(to, out),
                Err(error) => out.reply(to, Reply::Error(error)),
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }
}

/// See the module page.
pub(crate) struct Machine {
    pub apply: Apply,
    spawner: Spawner,
    late: Late,
    /// What reads that are under way are answered, whatever they find.
    forgotten: Rc<Cell<Option<ReplyError>>>,
}

impl Machine {
    pub fn new(apply: Apply, spawner: Spawner, late: Late) -> Self {
        Self { apply, spawner, late, forgotten: Rc::default() }
    }

    /// Forgets the rows in memory of a group that has no use for them any more. Reads that are under way are refused with `error`.
    pub fn forget_rows(&mut self, error: ReplyError) {
        std::mem::take(&mut self.forgotten).set(Some(error));
        self.apply.tree().forget_active();
        if !planted::is("flushes-outlast-a-snapshot") {
            self.apply.forget_flushes();
        }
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
        let Some(pending) = self.apply.read_dyn(prepared, at, time_ms, to, out) else { return };
        let (late, forgotten) = (self.late.clone(), self.forgotten.clone());
        self.spawner.spawn(Class::Client, async move {
            let answer = match (pending.await, forgotten.get()) {
                // It may have looked at what was left.
                (_, Some(error)) => Err(error),
                (answer, None) => answer.map_err(|_| failure),
            };
            late.0.borrow_mut().push_back((to, answer));
        });
    }
}
