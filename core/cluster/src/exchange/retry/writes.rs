//! The unanswered batches of one core for one group.
//!
//! After a failure the stream *stalls*: new batches wait until every copy in flight is answered, and
//! then all are sent again in order.
//!
//! | invariant | reason |
//! |---|---|
//! | a batch has at most one copy in flight | each reply belongs to a known copy |
//! | only the oldest batch is given up | a later batch waits for its direct predecessor |
//! | a batch in doubt keeps its deadline | the group remembers it until then |

use std::collections::VecDeque;

use pinion_io::Mono;
use pinion_state::limits::DOUBT_MS_MAX;
use pinion_state::{BatchBuf, Identity, Reply, ReplyError, Role};
use pinion_wal::GroupId;

use super::{Recipient, Retries, SMALL_BYTES_MAX, Terms};

/// Whether a refusal of a batch comes from a fault that a retry is unlikely to outlast.
const fn is_lasting(error: ReplyError) -> bool {
    use ReplyError::{Damaged, NoClock, NoSpace, Poisoned, ReadOnly, TablesDamaged};
    matches!(error, NoSpace | ReadOnly | Poisoned | Damaged | NoClock | TablesDamaged)
}

/// Whether an error is no result of a command, so that another copy of its batch may get a different reply.
pub const fn is_failure(error: ReplyError) -> bool {
    use ReplyError::{DeadlinePassed, Overloaded, TryAgain, Unknown};
    matches!(error, TryAgain | Overloaded | Unknown | DeadlinePassed) || is_lasting(error)
}

pub(super) struct KeptBatch<W> {
    number: u64,
    pub flight: u32,
    since: Mono,
    /// The start of its timeout, and of its current attempt.
    timed_from: Mono,
    attempted_at: Mono,
    /// `None` until the end of the turn that fills it.
    pub bytes: Option<BatchBuf>,
    /// The replies that the copy in flight still owes.
    outstanding: u32,
    /// The deadline in the identity of the last copy.
    deadline_ms: u64,
    /// Whether a copy may have been executed.
    is_in_doubt: bool,
    /// Why the last copy failed.
    error: ReplyError,
    /// The commands whose errors were withheld.
    pub withheld: Vec<(u32, W)>,
}

impl<W> KeptBatch<W> {
    /// It asks only for the missing replies, because all replies together may not fit on their way.
    fn next_copy(&self) -> BatchBuf {
        let bytes = self.bytes.as_ref().expect("it was finished in this turn or before");
        if !(1..bytes.count() as usize).contains(&self.withheld.len()) {
            return bytes.clone();
        }
        let mut is_answered = vec![true; bytes.count() as usize];
        self.withheld.iter().for_each(|(index, _)| is_answered[*index as usize] = false);
        bytes.blank(&|index| is_answered[index as usize])
    }

    fn len(&self) -> usize {
        self.bytes.as_ref().map_or(0, |bytes| bytes.as_bytes().len())
    }

    /// Its length if its writes are small on average, and otherwise 0. The factor covers their encoding.
    fn small_len(&self) -> usize {
        let count = self.bytes.as_ref().map_or(0, BatchBuf::count) as usize;
        if self.len() <= count * 2 * SMALL_BYTES_MAX { self.len() } else { 0 }
    }
}

pub(super) struct Stream<W> {
    batches: VecDeque<KeptBatch<W>>,
    /// The number of the last batch.
    last: u64,
    /// The number of copies in flight, and where all of them went.
    in_flight: usize,
    destination: usize,
    /// Whether nothing is sent until no copy is in flight.
    must_drain: bool,
    pub not_before: Mono,
    /// When the group last sent an awaited reply of the oldest batch. An overloaded leader counts too.
    /// The timeout of a batch in doubt begins anew then.
    heard_at: Mono,
    /// The bytes of the replies since the last acknowledgement.
    pub reply_bytes: usize,
    /// Whether a request has met an old lock since the stream last drained.
    pub is_locked_out: bool,
    /// The reads up to this number run as jobs if they have to run again.
    pub returned_reads: u64,
}

impl<W> Default for Stream<W> {
    fn default() -> Self {
        Self {
            batches: VecDeque::new(),
            last: 0,
            in_flight: 0,
            destination: 0,
            must_drain: false,
            not_before: Mono(0),
            heard_at: Mono(0),
            reply_bytes: 0,
            is_locked_out: false,
            returned_reads: 0,
        }
    }
}

impl<W> Stream<W> {
    fn position(&self, number: u64) -> usize {
        self.batches.binary_search_by_key(&number, |batch| batch.number).expect("the batch is kept")
    }

    /// When a stalled stream may go on. `None` while it waits for replies.
    pub fn due(&self) -> Option<Mono> {
        (!self.must_drain || self.in_flight == 0).then_some(self.not_before)
    }

    /// Whether batches may go to `destination` now. If others are in flight elsewhere, the stream drains first.
    fn may_go_to(&mut self, destination: usize) -> bool {
        self.must_drain = self.in_flight > 0 && (self.must_drain || self.destination != destination);
        if !self.must_drain {
            self.destination = destination;
        }
        !self.must_drain
    }

    /// Notes that `copy` of the batch at position `at` leaves, and gives it its identity.
    fn depart(&mut self, at: usize, copy: &mut BatchBuf, terms: &Terms) {
        let oldest = self.batches[0].number;
        let batch = &mut self.batches[at];
        if !batch.is_in_doubt {
            batch.deadline_ms = terms.deadline_ms;
        }
        let (session, number, deadline_ms) = (terms.session, batch.number, batch.deadline_ms);
        let distance = u32::try_from(number - oldest).unwrap_or(u32::MAX);
        copy.identify(&Identity { session, role: Role::Writes, number, distance, deadline_ms });
        batch.outstanding = copy.count();
        self.in_flight += 1;
    }

    /// Counts the time since the last call toward the timeouts, as one attempt.
    fn count_time(&mut self, terms: &Terms) {
        for batch in &mut self.batches {
            (batch.timed_from, batch.attempted_at) =
                (terms.after_attempt(batch.timed_from, batch.attempted_at), terms.now);
        }
    }

    /// The error with which the oldest batch is given up, if it is.
    fn final_error(&self, terms: &Terms, is_hopeless: bool) -> Option<ReplyError> {
        let oldest = self.batches.front().filter(|_| self.in_flight == 0)?;
        let is_late = oldest.error == ReplyError::DeadlinePassed;
        let is_alive = oldest.is_in_doubt && !terms.is_overdue(self.heard_at);
        let is_over = is_hopeless || (terms.is_overdue(oldest.timed_from) && !is_alive);
        if oldest.is_in_doubt {
            return (is_over || is_late).then_some(ReplyError::Unknown);
        }
        let is_over = is_over || is_lasting(oldest.error);
        is_over.then_some(if is_late { ReplyError::TryAgain } else { oldest.error })
    }

    pub fn small_bytes(&self) -> usize {
        self.batches.iter().map(KeptBatch::small_len).sum()
    }

    /// Asserts the invariants, and returns the kept bytes.
    pub fn check(&self, is_stalled: bool) -> usize {
        let in_flight = self.batches.iter().filter(|batch| batch.outstanding > 0).count();
        assert_eq!(in_flight, self.in_flight, "copies in flight are counted wrongly");
        assert!(is_stalled || in_flight == self.batches.len(), "a batch is forgotten");
        self.batches.iter().map(KeptBatch::len).sum()
    }
}

impl<W: Recipient> Retries<W> {
    /// Numbers the batch that begins in `flight`.
    pub(in crate::exchange) fn open_batch(&mut self, group: GroupId, flight: u32) {
        let stream = self.streams.entry(group).or_default();
        stream.last += 1;
        let number = stream.last;
        stream.batches.push_back(KeptBatch {
            number,
            flight,
            since: self.terms.now,
            timed_from: self.terms.now,
            attempted_at: self.terms.now,
            bytes: None,
            outstanding: 0,
            deadline_ms: 0,
            is_in_doubt: false,
            error: ReplyError::TryAgain,
            withheld: Vec::new(),
        });
        self.kept(flight).batch = Some((group, number));
    }

    /// Keeps a copy of the finished batch of `flight`. Returns false if the batch must not leave yet.
    pub(super) fn keep_batch(&mut self, flight: u32, batch: &mut BatchBuf, destination: usize) -> bool {
        let Some((group, number)) = self.kept(flight).batch else { return true };
        let stream = self.streams.get_mut(&group).expect("the batch is kept");
        let at = stream.position(number);
        stream.batches[at].bytes = Some(batch.clone());
        self.bytes += batch.as_bytes().len();
        self.small_bytes += stream.batches[at].small_len();
        let may_leave = !self.stalled.contains(&group) && stream.may_go_to(destination);
        if may_leave {
            stream.depart(at, batch, &self.terms);
        } else {
            self.stalled.insert(group);
        }
        may_leave
    }

    /// Notes that a reply has come, and that the origin drops it for lack of memory.
    pub fn note_dropped_reply(&mut self, flight: u32) {
        let Some((group, number)) = self.kept(flight).batch else { return };
        let stream = self.streams.get_mut(&group).expect("the batch is kept");
        if stream.position(number) == 0 {
            stream.heard_at = self.terms.now;
        }
    }

    pub(super) fn screen_write(
        &mut self,
        (group, number): (GroupId, u64),
        flight: u32,
        command: (u32, W),
        reply: Reply<'_>,
    ) -> bool {
        if let Reply::Bulk(bytes) | Reply::Nested(bytes) = reply {
            self.count_reply(group, bytes.len());
        }
        let stream = self.streams.get_mut(&group).expect("the batch is kept");
        let at = stream.position(number);
        let batch = &stream.batches[at];
        let failure = match reply {
            Reply::Error(ReplyError::Locked) => {
                stream.is_locked_out = true;
                Some(ReplyError::TryAgain)
            }
            Reply::Error(error) if is_failure(error) => Some(error),
            _ => None,
        };
        let is_busy =
            failure == Some(ReplyError::Overloaded) && self.terms.now < batch.since.plus_millis(DOUBT_MS_MAX);
        if (failure.is_none() || is_busy) && at == 0 && command.1 != W::DISCARDED {
            stream.heard_at = self.terms.now;
        }
        let failure = failure.filter(|_| command.1 != W::DISCARDED);
        if failure.is_some() && !stream.must_drain {
            // The wait for the later copies counts separately.
            stream.count_time(&self.terms);
        }
        let batch = &mut stream.batches[at];
        if let Some(error) = failure {
            batch.withheld.push(command);
            (batch.error, batch.is_in_doubt) = (error, batch.is_in_doubt || error == ReplyError::Unknown);
            if !std::mem::replace(&mut stream.must_drain, true) {
                stream.not_before = self.terms.retry_at(batch.since);
            }
            self.stalled.insert(group);
        }
        batch.outstanding -= 1;
        if batch.outstanding == 0 {
            stream.in_flight -= 1;
            if batch.withheld.is_empty() {
                self.bytes -= batch.len();
                self.small_bytes -= batch.small_len();
                stream.batches.remove(at);
                self.kept(flight).batch = None;
            }
        }
        failure.is_some()
    }

    /// Ends the attempt of all batches of a group, once no copy is in flight.
    pub(super) fn end_attempt(&mut self, group: GroupId) {
        let stream = self.streams.get_mut(&group).expect("it is stalled");
        if stream.in_flight == 0 {
            stream.count_time(&self.terms);
        }
    }

    /// Whether all batches of a group must run as jobs, because one has met an old lock. It then marks them as refused.
    pub(super) fn take_lockout(&mut self, group: GroupId) -> bool {
        let stream = self.streams.get_mut(&group).expect("it is stalled");
        let is_certain = |batch: &KeptBatch<W>| !batch.is_in_doubt && batch.outstanding == 0;
        let returns = std::mem::take(&mut stream.is_locked_out) && stream.batches.iter().all(is_certain);
        if returns {
            stream.batches.iter_mut().for_each(|batch| batch.error = ReplyError::TryAgain);

            self.return_reads(group);
        }
        returns
    }

    /// Marks the batches that a retired group cannot have executed as refused.
    pub(super) fn note_retirement(&mut self, group: GroupId) {
        for batch in &mut self.streams.get_mut(&group).expect("it is stalled").batches {
            if !batch.is_in_doubt || self.terms.is_after_hand_overs(batch.since) {
                (batch.is_in_doubt, batch.error) = (false, ReplyError::TryAgain);
            }
        }
    }

    /// Removes the oldest batch of a group if it is given up. Returns it with its error.
    pub(super) fn next_given_up(
        &mut self,
        group: GroupId,
        is_hopeless: bool,
    ) -> Option<(KeptBatch<W>, ReplyError)> {
        let stream = self.streams.get_mut(&group)?;
        let error = stream.final_error(&self.terms, is_hopeless)?;
        let batch = stream.batches.pop_front()?;

        self.bytes -= batch.len();
        self.small_bytes -= batch.small_len();
        self.kept(batch.flight).batch = None;
        Some((batch, error))
    }

    /// Takes copies of a group's waiting batches, in order, until `room_bytes` is used up.
    pub(super) fn take_copies(
        &mut self,
        group: GroupId,
        destination: usize,
        room_bytes: &mut usize,
    ) -> Vec<BatchCopy<W>> {
        let (stream, mut copies) = (self.streams.get_mut(&group).expect("it is stalled"), Vec::new());
        if *room_bytes == 0 || !stream.may_go_to(destination) {
            return copies;
        }

        for at in 0..stream.batches.len() {
            let batch = &mut stream.batches[at];
            if batch.outstanding > 0 {
                continue;
            }
            if *room_bytes == 0 {
                return copies;
            }
            *room_bytes = room_bytes.saturating_sub(batch.len());
            let mut bytes = batch.next_copy();
            let (flight, withheld) = (batch.flight, std::mem::take(&mut batch.withheld));
            stream.depart(at, &mut bytes, &self.terms);
            copies.push(BatchCopy { flight, bytes, withheld });
        }
        self.stalled.remove(&group);
        copies
    }
}

/// A batch that leaves again, or after it has waited.
pub(super) struct BatchCopy<W> {
    pub flight: u32,
    pub bytes: BatchBuf,
    /// The commands whose errors were withheld.
    pub withheld: Vec<(u32, W)>,
}
