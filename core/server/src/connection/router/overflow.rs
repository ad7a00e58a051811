//! Keeps the replies of writes that exceed the reply budget. Such a reply may hold the only copy of a value,
//! so it is never dropped.
//!
//! They count against the node's [`Transit`](pinion_runtime::budget::memory_budget::Transit) budget instead. While more than
//! half of that is used, the node is *congested*. Each core then executes writes only until they have made
//! [`STEP_BYTES`] of replies, and pauses for the rest of [`STEP_MS`]. Meanwhile, clients that do not read are disconnected.
//!
//! A leader on another node does not pause. The reply to a kept batch is therefore [fetched again](super::retry) instead.
//!
//! The replies of jobs that only read may overflow too. Those with long replies pause as soon as their core overflows,
//! so they seldom congest the node. If the overflow does not shrink for [`PAUSE_MS_MAX`], they go on and their replies no
//! longer overflow. The exception is a read that a write of its pipeline follows. That write may have deleted the value.

use pinion_cluster::waiter::SequenceNumber;
use pinion_io::Mono;
use pinion_runtime::ConnId;
use pinion_runtime::budget::memory_budget::OVERDRAFT_BYTES_MAX;
use pinion_state::{Replies, Reply, ReplyTo};

use super::ReplyRouter;

const STEP_BYTES: usize = 1 << 20;
const STEP_MS: u64 = 250;
const PAUSE_MS_MAX: u64 = 5_000;
/// The host reports a send only when it is complete. So reads also wait while a client could take the last reply at this rate.
pub(super) const SLOW_READER_BYTES_PER_MS: usize = 512;

/// The state of one core.
#[derive(Default)]
pub(super) struct Overflow {
    /// Whether replies of writes exceed the core's reservation.
    pub is_in_use: bool,
    /// What the core has added to the budget for them.
    counted_bytes: usize,
    /// The least that it has been at the end of a turn, since it last rose from zero.
    lowest_bytes: usize,
    /// When it rose from zero, or fell below that.
    shrunk_at: Mono,
    /// The size of the last reply that overflowed.
    reply_bytes: usize,
    /// Whether the reply that is being delivered is that of a job.
    is_for_job: bool,
    /// When the current step of a congestion ends.
    step_ends_at: Mono,
    /// The bytes of values in the replies of writes, since that step began.
    pub step_bytes: usize,
    /// Whether a write has had to wait in this turn.
    has_paused: bool,
    pub now: Mono,
}

impl ReplyRouter {
    pub(in crate::connection) fn begin_turn(&mut self, now: Mono) {
        (self.overflow.now, self.overflow.has_paused) = (now, false);
    }

    /// Whether the core may execute some more writes.
    #[inline]
    pub(crate) fn may_execute(&mut self) -> bool {
        if !self.transit.is_congested(self.responder.outgoing_bytes()) {
            return true;
        }
        let overflow = &mut self.overflow;
        if overflow.now >= overflow.step_ends_at {
            (overflow.step_ends_at, overflow.step_bytes) = (overflow.now.plus_millis(STEP_MS), 0);
        }
        let may_execute = overflow.step_bytes < STEP_BYTES;
        overflow.has_paused |= !may_execute;
        may_execute
    }

    /// When paused writes look for room again. The core that frees it tells nobody.
    pub(crate) fn next_look_for_room(&self) -> Option<Mono> {
        self.overflow.has_paused.then(|| self.overflow.now.plus_millis(1))
    }

    /// Takes a reply beyond the reservation.
    #[cold]
    pub(super) fn add_overflow(&mut self, bytes: usize) {
        (self.overflow.is_in_use, self.overflow.reply_bytes) = (true, bytes);
        self.count_overflow(self.overflow.counted_bytes + bytes);
    }

    /// Whether jobs that read long values should wait until clients have taken replies.
    pub(crate) fn must_reads_wait(&self) -> bool {
        let Overflow { counted_bytes, shrunk_at, reply_bytes, now, .. } = self.overflow;
        counted_bytes > 0
            && now < shrunk_at.plus_millis(PAUSE_MS_MAX + (reply_bytes / SLOW_READER_BYTES_PER_MS) as u64)
    }

    pub(crate) fn reply_to_job(&mut self, to: ReplyTo, reply: Reply<'_>) {
        self.overflow.is_for_job = true;
        self.reply_to_write(to, reply);
        self.overflow.is_for_job = false;
    }

    /// Takes the reply of a read beyond the reservation. Returns false if it must be refused.
    #[cold]
    pub(super) fn overflow_read(&mut self, conn: ConnId, place: SequenceNumber, bytes: usize) -> bool {
        let is_kept = self.overflow.is_for_job
            && (self.overflow.counted_bytes == 0 || self.must_reads_wait())
            || self.conns.get(conn).is_some_and(|connection| connection.has_write_after(place));
        if is_kept {
            self.add_overflow(bytes);
        }
        is_kept
    }

    /// Corrects the count at the end of a turn.
    #[cold]
    pub(super) fn follow_overflow(&mut self) {
        let excess_bytes = self.unsent_bytes.saturating_sub(self.send_buffers.covered_bytes());
        // Replies that wait for earlier ones must not pause the writes that they wait for.
        let early_bytes: usize = self.conns.iter().map(|conn| conn.ring.early_bytes()).sum();
        self.overflow.is_in_use = excess_bytes > 0;
        self.count_overflow(excess_bytes.saturating_sub(early_bytes.min(OVERDRAFT_BYTES_MAX)));
        let overflow = &mut self.overflow;
        if overflow.counted_bytes < overflow.lowest_bytes {
            (overflow.lowest_bytes, overflow.shrunk_at) = (overflow.counted_bytes, overflow.now);
        }
    }

    fn count_overflow(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.overflow.counted_bytes, bytes);
        if before == 0 {
            (self.overflow.lowest_bytes, self.overflow.shrunk_at) = (usize::MAX, self.overflow.now);
        }
        if bytes >= before {
            self.transit.depart(bytes - before)
        } else {
            self.transit.arrive(before - bytes)
        }
    }
}
