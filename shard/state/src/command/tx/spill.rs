//! Lets a session build a collection of any size in bounded memory.
//!
//! No metadata row names a new generation before the commit, so nobody else reads its element rows. The session can
//! therefore *spill* them: it logs them early, in steps. If it never commits, they are garbage like any other.
//!
//! | rule | without it |
//! |---|---|
//! | the session has one command | a later command could begin the same generation again, and find these rows |
//! | every step is acknowledged before the commit | the collection lacks rows |
//! | the garbage collector skips the rows written under a lock, and a commit needs unbroken locks | the same |

use super::remote::position;
use super::{Abort, Done, Remote, Source, Tx};
use crate::ReplyError;
use crate::command::tx::effects::Share;
use crate::encoding::key::is_element;
use crate::limits::TRANSACTION_PAUSE_MS;
use crate::operation::Encode;
use crate::operation::transaction::{AdmitReads, Spill};

/// The bytes of one step.
const STEP_BYTES: usize = 512 << 10;
/// The first step, for which reads wait, and each later one also end after this much work.
const STEP_WORK_BYTES: [usize; 2] = [256 << 10, 16 << 20];
/// A step is sent again for this many milliseconds while its leader is overloaded.
const TIMEOUT_MS: u64 = 60_000;

impl Tx {
    /// Whether the command may call [`Tx::spill`]. Its new generation then differs from those of all its inputs, so it
    /// may write while it reads.
    pub const fn may_spill(&self) -> bool {
        matches!(&self.source, Source::Remote(remote) if remote.has_spilled.is_some())
    }

    /// Whether it should do so now.
    pub fn should_spill(&self) -> bool {
        let Source::Remote(remote) = &self.source else { return false };
        let work_bytes = self.processed_bytes + self.rows * self.limits.row_work_bytes;
        self.may_spill()
            && (self.written_bytes >= STEP_BYTES
                || work_bytes >= remote.link.step_bytes(STEP_WORK_BYTES[usize::from(self.has_spilled())]))
    }

    /// Spills if a step is complete.
    pub async fn spill_if_due(&mut self) -> Done {
        if self.should_spill() { Box::pin(self.spill()).await } else { Ok(()) }
    }

    /// Lets reads see the old values meanwhile. The command must have read all keys that decide its result.
    pub async fn admit_reads(&mut self) -> Done {
        let Remote { link, id, locked, deadlines, has_spilled, .. } = &*self.remote_mut();
        has_spilled.iter().for_each(|flag| flag.set(true));
        let message = AdmitReads { id, until_ms: deadlines.first_ms };
        for (group, answer) in
            Vec::from_iter(locked.groups.keys().map(|&group| (group, link.ask(group, &message))))
        {
            answer.await.map_err(|error| Abort::Unavailable(group, error))?;
        }
        Ok(())
    }

    pub(super) fn has_spilled(&self) -> bool {
        matches!(&self.source, Source::Remote(remote) if remote.has_spilled.as_ref().is_some_and(|flag| flag.get()))
    }

    /// Logs the writes so far. They must all be element rows of one key, in generations that the command has begun.
    pub async fn spill(&mut self) -> Done {
        if !self.has_spilled() {
            self.admit_reads().await?;
        }
        let Source::Remote(remote) = &mut self.source else { unreachable!("only a session spills") };
        let (link, mut share, mut group) = (remote.link.clone(), Share::default(), None);
        while let Some((row, cell)) = self.overlay.pop() {
            let owner = link.group_of(position(row).slot());
            assert!(
                is_element(row) && *group.get_or_insert(owner) == owner,
                "only hidden rows may be spilled"
            );
            remote.forget(row);
            share.push(row, cell.as_deref());
        }
        self.overlay.savepoint();
        (self.written_bytes, self.processed_bytes, self.element_bytes, self.rows) = (0, 0, 0, 0);
        let (Some(group), remote) = (group, self.remote_mut()) else { return Ok(()) };
        let record = share.with_arguments(|_, effects| Spill { id: &remote.id, effects }.encode());
        let until = link.now().plus_millis(TIMEOUT_MS);
        loop {
            match link.read(group, 0, record.clone()).await {
                Ok(_) => return Ok(()),
                Err(ReplyError::Overloaded) if link.now() < until => link.pause(TRANSACTION_PAUSE_MS).await,
                // The next attempt begins another generation, so it does not matter whether the step was logged.
                Err(ReplyError::Unknown) => {
                    return Err(Abort::Unavailable(group, ReplyError::TryAgain).into());
                }
                Err(error) => return Err(Abort::Unavailable(group, error).into()),
            }
        }
    }
}
