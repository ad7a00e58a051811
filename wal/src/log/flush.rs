//! When records go to the disk, and when they are stable.
//!
//! ```text
//! stable <= submitted <= appended        in positions; stable is a prefix: flights complete in any order, and count in
//!                                        the order of submission; others go out while one that is late holds them up
//! oldest <= every epoch that is needed   and it is told to the disk before a segment below it is used again
//! ```

use std::task::{Context, Poll, Waker};

use pinion_io::disk::{AlignedBuf, DiskError, DiskOp, Done, OpId};
use pinion_io::{Mono, planted};

use super::background::{Background, Outcome};
use super::error::{Poison, Unwritable};
use super::format::BlockHeader;
use super::ids::{BlockNumber, Position};
use super::metrics::Metrics;
use super::pace::Urgency;
use super::wal::{Flight, Segment, Wal};
use crate::{GroupId, LogIndex};

/// An idle log keeps this many spare buffers, and those of its arena.
const IDLE_SPARES_MIN: usize = 2;

/// So many times [`Options::flights_max`](super::Options::flights_max) are known at a time, completed ones included that wait for one
/// before them.
pub(super) const LATE_FLIGHTS: usize = 4;

/// Flushing, and what completions bring.
impl Wal {
    /// Submits what the policy says; called at the end of each turn. `idle` tells that no more input waits.
    ///
    /// Nothing in flight: at once, unless more records are expected within the wait, or come so fast that the disk is given a rest.
    /// Something in flight: when the wait
    /// is over (it is longer when records come fast) or `wait_bytes` are there, up to `flights_max` flights; beyond that records
    /// gather in the open flush.
    pub fn flush(&mut self, now: Mono, idle: bool) {
        self.now = self.now.max(now);
        if self.poison.is_some() {
            return;
        }
        self.batching.note_turn(self.now, self.appended, &self.options);
        if let Some(open) = &mut self.open {
            open.since.get_or_insert(self.now);
        }
        if self.flush_is_due(idle) {
            self.close_buffer();
        }
        self.submit_closed();
        self.mark_when_idle();
    }

    fn flush_is_due(&self, idle: bool) -> bool {
        let Some(open) = &self.open else { return false };
        if !self.may_close() {
            return false;
        }
        let waited = open.since.is_some_and(|since| self.now >= self.waited_at(since));
        if waited || open.buffer.len() >= self.options.wait_bytes {
            return true;
        }
        let is_free =
            self.under_way() + self.closed.len() == 0 && self.now >= self.batching.rested_at(&self.options);
        is_free && (idle || !self.batching.are_records_near(&self.options))
    }

    /// Flights that have not completed.
    fn under_way(&self) -> usize {
        self.flights.iter().filter(|flight| !flight.done).count()
    }

    /// Whether the disk takes another flight now. However late one is, only so many overtake it.
    fn may_fly(&self) -> bool {
        self.under_way() < self.options.flights_max
            && self.flights.len() < self.options.flights_max * LATE_FLIGHTS
    }

    /// Whether another flush would not have to wait for those before it.
    fn may_close(&self) -> bool {
        let (all, waiting) = (self.flights.len(), self.closed.len());
        self.under_way() + waiting < self.options.flights_max
            && all + waiting < self.options.flights_max * LATE_FLIGHTS
    }

    fn submit_closed(&mut self) {
        while self.may_fly() {
            let Some(epoch) = self.closed.front().map(|closed| closed.epoch) else { return };
            let Self { segments, background, .. } = self;
            let segment = segments.iter_mut().rev().find(|segment| segment.epoch == epoch);
            let segment = segment.expect("a segment lives while flushes for it wait");
            if segment.file.is_none() {
                segment.file = background.ready.pop();
            }
            // An empty pool: the flush waits until a segment is ready.
            let Some(file) = segment.file else { return };
            let base = segment.base;
            let closed = self.closed.pop_front().expect("seen above");
            let header = BlockHeader {
                log: self.id,
                incarnation: self.incarnation,
                epoch,
                number: closed.start,
                stable: self.stable_block,
                oldest: self.oldest,
                flush_blocks: 0,
                flush_index: 0,
                flush_bytes: 0,
                part: closed.part,
            };
            let end = closed.start.plus(closed.buffer.blocks() as u64);
            let (buf, len) = closed.buffer.seal(header);
            let bytes = buf.capacity();
            let offset = (closed.start.0 - base.0) * pinion_io::disk::BLOCK_BYTES as u64;
            let op = DiskOp::Write { file: file.file, offset, buf, len, durable: true };
            let op = self.disk.submit(op, self.mailbox);
            self.metrics.flushes += 1;
            self.metrics.flush_bytes += len as u64;
            self.metrics.flushes_overlapped += u64::from(!self.flights.is_empty());
            self.flights.push_back(Flight {
                op,
                end,
                last: closed.last,
                part: closed.part,
                since: self.now,
                done: false,
                bytes,
            });
            self.background.pace.earn(end.0 - closed.start.0);
            self.batching.note_submission(self.now);
            if planted::is("acknowledge-before-sync") {
                self.stable = closed.last;
            }
        }
    }

    /// Whether all records are stable.
    fn is_settled(&self) -> bool {
        self.open.is_none()
            && self.closed.is_empty()
            && self.flights.is_empty()
            && self.awaited_epoch().is_none()
    }

    fn mark_when_idle(&mut self) {
        if !self.is_settled() || self.marked {
            self.idle_since = None;
            return;
        }
        let since = *self.idle_since.get_or_insert(self.now);
        if self.now >= since.plus_micros(self.options.marker_micros) {
            self.put_marker();
            self.submit_closed();
            self.idle_since = None;
            // The buffers of a burst go one at a time, so that short pauses cost few allocations.
            if self.spare_buffers.len() > IDLE_SPARES_MIN {
                self.spare_buffers.pop_front_if(|buf| !buf.is_in_arena());
            }
        }
    }

    /// Takes completions and moves background work on. Answers the stable position: every record up to it is durable.
    pub fn poll(&mut self, now: Mono) -> Result<Position, Poison> {
        self.now = self.now.max(now);
        if self.encryption.is_some() {
            self.follow_keys();
        }
        self.poll_with(&mut Context::from_waker(Waker::noop()))
    }

    fn poll_with(&mut self, cx: &mut Context<'_>) -> Result<Position, Poison> {
        while let Some((op, outcome)) = self.disk.next_completion(self.mailbox) {
            self.flight_completed(op, outcome);
        }
        if let Some(poison) = &self.poison {
            return Err(poison.clone());
        }
        while self.flights.front().is_some_and(|flight| flight.done) {
            let flight = self.flights.pop_front().expect("seen above");
            self.note_durable(flight.last, flight.end, flight.part);
        }
        self.submit_closed();
        self.drop_segments();
        self.note_use();
        self.run_background(cx);
        match &self.poison {
            Some(poison) => Err(poison.clone()),
            None => Ok(self.stable),
        }
    }

    fn flight_completed(&mut self, op: OpId, outcome: Result<Done, DiskError>) {
        let flight = self.flights.iter_mut().find(|flight| flight.op == op);
        let flight = flight.expect("only flights complete in the mailbox of the log");
        self.batching.note_flight(self.now.nanos_since(flight.since), &self.options);
        match outcome {
            Ok(Done::Buffer(buf)) => {
                flight.done = true;
                flight.bytes = 0;
                self.keep_spare(buf);
            }
            Ok(_) => flight.done = true,
            Err(_) if planted::is("ignored-sync-error") => flight.done = true,
            Err(_) if planted::is("retry-failed-sync") => {
                let segment = self.segments.iter().rev().find_map(|segment| segment.file);
                let file = segment.expect("flights have a segment").file;
                flight.op = self.disk.submit(DiskOp::Sync { file }, self.mailbox);
            }
            Err(error) => self.poison(error),
        }
    }

    /// Buffers that no longer fit the budget are given back; what was appended beyond it is never refused. The arena always fits.
    fn keep_spare(&mut self, buf: AlignedBuf) {
        match buf.is_in_arena() {
            true => self.spare_buffers.push_back(buf),
            false => self.spare_buffers.push_front(buf),
        }
        while self.held_bytes() > self.options.buffer_bytes
            && self.spare_buffers.pop_front_if(|buf| !buf.is_in_arena()).is_some()
        {}
    }

    pub(super) fn poison(&mut self, error: DiskError) {
        self.poison.get_or_insert(Poison { error });
    }

    /// Drops segments that nobody needs, in three steps: the records that made them useless become stable; block
    /// headers tell `oldest`; a flush that told it is stable.
    fn drop_segments(&mut self) {
        // Somebody may be reading a segment that was dropped meanwhile.
        while let Some((segment, _)) =
            self.retiring.pop_front_if(|(segment, told)| self.stable_block > *told && !segment.is_read())
        {
            if let Some(encryption) = &mut self.encryption {
                encryption.note_dropped(&segment);
            }
            match segment.file {
                // Of another size when an earlier open had other options.
                Some(file) if file.blocks != self.options.segment_blocks() => {
                    self.background.unfit.push(file)
                }
                Some(file) => {
                    self.background.ready.insert(0, file);
                    self.background.pool.note_recycled();
                    self.metrics.segments_recycled += 1;
                }
                None => {}
            }
        }
        if let Some((epoch, after)) = self.dropping
            && self.stable >= after
        {
            self.dropping = None;
            self.oldest = epoch;
            while self.segments.front().is_some_and(|segment| segment.epoch < epoch) {
                let segment = self.segments.pop_front().expect("seen above");
                // The first flush sealed from now on tells it: it starts at or after what waits now.
                let next = self.closed.front().map_or(self.next_block, |closed| closed.start);
                self.retiring.push_back((segment, next));
            }
            // An idle log tells it in a marker.
            self.marked = false;
        }
        if self.dropping.is_none() {
            let needed = self.needed();
            if self.segments.front().is_some_and(|segment| segment.epoch < needed) {
                self.dropping = Some((needed, self.appended));
            }
        }
    }

    /// The oldest segment that must stay.
    fn needed(&self) -> super::ids::Epoch {
        let Some(newest) = self.segments.back().filter(|_| self.current) else { return self.oldest };
        let oldest = self.references.oldest().unwrap_or(newest.epoch).min(newest.epoch);
        oldest.min(self.pinned.unwrap_or(oldest))
    }

    fn run_background(&mut self, cx: &mut Context<'_>) {
        loop {
            self.background.pace.set(self.urgency());
            self.start_telling();
            self.start_rewrite();
            if !self.background.has_job() && !self.start_pool_job() && !self.background.is_busy() {
                return;
            }
            match self.background.poll(cx) {
                None => return,
                Some(Ok(Outcome::Built(file))) => {
                    self.background.retry = None;
                    self.background.ready.push(file);
                    self.metrics.segments_created += 1;
                    self.submit_closed();
                }
                Some(Ok(Outcome::Woken(file))) => {
                    self.background.ready.push(file);
                    self.submit_closed();
                }
                Some(Ok(Outcome::Wiped(file, wiped))) => {
                    self.background.ready.push(file);
                    if let Err(error) = wiped {
                        return self.poison(error);
                    }
                    self.encryption.iter_mut().for_each(|encryption| encryption.note_wiped(file));
                    self.submit_closed();
                }
                Some(Ok(Outcome::Rests { files, free_bytes })) => {
                    self.background.pool.rests(files, free_bytes);
                }
                Some(Ok(Outcome::Read(piece))) => self.append_piece(piece),
                Some(Ok(Outcome::Told(Ok(head)))) => self.head_told(head),
                Some(Err(error)) if error.is_full() && !planted::is("full-disk-poisons") => {
                    let millis = self.options.no_space_retry_millis;
                    self.background.retry = Some(self.now.plus_millis(millis));
                }
                Some(Err(error) | Ok(Outcome::Told(Err(error)))) => return self.poison(error),
            }
        }
    }

    /// How fast a new segment is written.
    fn urgency(&self) -> Urgency {
        let unbound = self.unbound_segments();
        let Background { ready, retry, .. } = &self.background;
        if ready.len() <= unbound || retry.is_some() {
            Urgency::Needed
        } else if self.now >= self.batching.quiet_at || self.has_surplus() {
            Urgency::Idle
        } else {
            Urgency::Beside
        }
    }

    fn start_telling(&mut self) {
        if !self.background.is_telling()
            && let Some(head) = self.head_due()
        {
            let (disk, dir, log) = (self.disk.clone(), self.dir.clone(), self.id);
            self.background
                .tell(async move { Ok(Outcome::Told(head.replace(&disk, log, &dir).await.map(|()| head))) });
        }
    }

    /// Flushes everything appended and waits until it is stable. For start and stop; a running core uses
    /// [`Wal::flush`] and [`Wal::poll`].
    pub async fn settle(&mut self) -> Result<(), Unwritable> {
        self.settle_until(|wal| wal.accepting.is_none()).await
    }

    /// Flushes everything, and waits until it is stable and `more` holds.
    async fn settle_until(&mut self, more: impl Fn(&Self) -> bool) -> Result<(), Unwritable> {
        std::future::poll_fn(|cx| {
            self.close_buffer();
            if self.poison.is_none() {
                self.submit_closed();
            }
            match self.poll_with(cx) {
                Err(_) => Poll::Ready(Err(Unwritable::Poisoned)),
                Ok(stable) if stable == self.appended && more(self) => Poll::Ready(Ok(())),
                Ok(_)
                    if self.flights.is_empty()
                        && self.background.retry.is_some()
                        && !self.background.is_busy() =>
                {
                    Poll::Ready(Err(Unwritable::NoSpace))
                }
                Ok(_) => {
                    self.disk.wake_on_completion(self.mailbox, cx.waker());
                    Poll::Pending
                }
            }
        })
        .await
    }

    /// As [`Wal::settle`], and then writes the stable marker and tells the head: for a stop in good order.
    pub async fn settle_and_mark(&mut self) -> Result<(), Unwritable> {
        self.settle().await?;
        while !self.is_marked() {
            // Once more when the marker itself made a segment useless by beginning the next one: a marker has to tell that.
            if !self.marked {
                self.put_marker();
            }
            self.settle_until(|wal| !wal.marked || wal.is_marked()).await?;
        }
        Ok(())
    }
}

/// The end of a log.
impl Wal {
    /// Closes the files of a log that [has settled](Wal::settle) or is given up. A job in the background is waited for.
    pub async fn close(mut self) -> Result<(), DiskError> {
        self.background.pace.set(Urgency::Needed);
        std::future::poll_fn(|cx| {
            // Until nothing is left that ends now: what goes on has been polled, and wakes this.
            while let Some(ended) = self.background.poll(cx) {
                if let Ok(Outcome::Built(file) | Outcome::Woken(file) | Outcome::Wiped(file, _)) = ended {
                    self.background.ready.push(file);
                }
            }
            if self.background.is_busy() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        let retiring = self.retiring.iter().map(|(segment, _)| segment);
        let used = self.segments.iter().chain(retiring).filter_map(|segment| segment.file);
        let unused = self.background.ready.iter().chain(&self.background.unfit).copied();
        for segment in used.chain(unused) {
            self.disk.close(segment.file).await?;
        }
        Ok(())
    }
}

/// What the owner asks.
impl Wal {
    /// Every record up to here is durable.
    #[must_use]
    pub const fn stable(&self) -> Position {
        self.stable
    }

    /// The durable blocks in the whole life of the log. No later open finds fewer, unless the disk has lost them.
    #[must_use]
    pub const fn stable_blocks(&self) -> u64 {
        self.stable_block.0
    }

    /// Whether everything appended is stable, and a stable marker and the head say so: from then on damage to any record is found.
    #[must_use]
    pub fn is_marked(&self) -> bool {
        self.marked && self.is_settled() && self.head_due().is_none()
    }

    /// The last record appended.
    #[must_use]
    pub const fn appended(&self) -> Position {
        self.appended
    }

    /// When [`Wal::flush`] and [`Wal::poll`] must be called at the latest, if nothing else happens.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Mono> {
        if self.poison.is_some() {
            return None;
        }
        let open = self.open.as_ref().filter(|_| self.may_close());
        // What no flush has seen yet is due at once.
        let wait = open.map(|open| open.since.map_or(self.now, |since| self.waited_at(since)));
        let marker = self.idle_since.map(|since| since.plus_micros(self.options.marker_micros));
        // While a job runs its end brings the next turn.
        let retry = self.background.retry.filter(|_| !self.background.is_busy());
        let is_paced = self.background.has_job() && self.background.pace.urgency() == Urgency::Beside;
        let quiet = is_paced.then_some(self.batching.quiet_at);
        let next = Mono::earliest([wait, marker, retry, quiet, self.pool_deadline()]);
        match &self.encryption {
            None => next,
            Some(encryption) => next.into_iter().chain(encryption.next_deadline(self.now)).min(),
        }
    }

    fn waited_at(&self, since: Mono) -> Mono {
        let ahead = self.flights.iter().rfind(|flight| !flight.done);
        let late = ahead.map(|ahead| self.batching.late_at(ahead.since, &self.options));
        since
            .plus_micros(self.options.wait_micros)
            .max(late.unwrap_or_else(|| self.batching.rested_at(&self.options)))
    }

    /// Whether new entries may be appended. Hard states, truncation and what is in flight always may: on a full disk
    /// the last quarter of a segment is kept for them, and a whole segment for the next start.
    pub fn writable(&self) -> Result<(), Unwritable> {
        if self.poison.is_some() {
            return Err(Unwritable::Poisoned);
        }
        if self.background.retry.is_none() {
            return Ok(());
        }
        let unbound = self.unbound_segments();
        let spare = self.background.ready.len().saturating_sub(unbound);
        let room = spare >= 2 || spare == 1 && self.blocks_left() * 4 >= self.options.segment_blocks();
        if room { Ok(()) } else { Err(Unwritable::NoSpace) }
    }

    /// Whether a few small entries may be appended, even if the log is not [writable](Self::writable). They use the first
    /// half of the current segment, which no later start can use.
    #[must_use]
    pub fn has_slack(&self) -> bool {
        self.writable().is_ok()
            || self.poison.is_none() && self.blocks_left() * 2 >= self.options.segment_blocks()
    }

    /// Why the log has stopped, if it has.
    #[must_use]
    pub const fn poisoned(&self) -> Option<&Poison> {
        self.poison.as_ref()
    }

    /// The options in force: those that it was opened with, but on a full disk segments keep the size that they had.
    #[must_use]
    pub const fn options(&self) -> &super::options::Options {
        &self.options
    }

    /// Bytes of all segments that are needed.
    #[must_use]
    pub fn retained_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.blocks * pinion_io::disk::BLOCK_BYTES as u64).sum()
    }

    /// Bytes of records that are in memory only: appended and not yet submitted.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        let closed: usize = self.closed.iter().map(|closed| closed.buffer.len()).sum();
        closed + self.open.as_ref().map_or(0, |open| open.buffer.len())
    }

    /// Bytes of memory of all buffers: of records that were appended and are not stable, and those kept for use.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        let flying: usize = self.flights.iter().map(|flight| flight.bytes).sum();
        flying + self.waiting_buffers() * self.options.flush_bytes_max + self.spare_bytes()
    }

    /// Whether records of so many bytes altogether can be appended within
    /// [`Options::buffer_bytes`](super::Options::buffer_bytes). The owner asks before it admits
    /// a write; an append beyond is not refused (a hard state must be written), it only takes more memory. With nothing
    /// on its way there is always room.
    #[must_use]
    pub fn has_room(&self, bytes: usize) -> bool {
        let all = self.held_bytes();
        let held = all - self.spare_bytes();
        // A buffer is closed when it is half full.
        let half = self.options.flush_bytes_max / 2;
        let room = self.open.as_ref().map_or(0, |open| half.saturating_sub(open.buffer.len()));
        let more = bytes.saturating_sub(room).div_ceil(half) * self.options.flush_bytes_max;
        // Spare buffers of the arena cannot be given back for one that was taken beyond the budget.
        held == 0 || all.max(held + more) <= self.options.buffer_bytes
    }

    fn waiting_buffers(&self) -> usize {
        self.closed.len() + usize::from(self.open.is_some())
    }

    fn spare_bytes(&self) -> usize {
        self.spare_buffers.iter().map(AlignedBuf::capacity).sum()
    }

    /// Above `retained_bytes_max`: the groups that keep the oldest segment. Their owner flushes their trees and
    /// calls [`Wal::append_first`], or has their entries moved by [`Wal::rewrite`].
    #[must_use]
    pub fn needs_truncation(&self) -> Vec<GroupId> {
        if self.retained_bytes() <= self.options.retained_bytes_max {
            return Vec::new();
        }
        self.groups_in_oldest()
    }

    /// The groups that have entries in the oldest segment, by their ids.
    #[must_use]
    pub fn groups_in_oldest(&self) -> Vec<GroupId> {
        let Some(oldest) = self.segments.front().map(|segment: &Segment| segment.epoch) else {
            return Vec::new();
        };
        let holders =
            self.groups.iter().filter(|(_, state)| state.runs.iter().any(|run| run.epoch == oldest));
        let mut groups: Vec<GroupId> = holders.map(|(group, _)| *group).collect();
        groups.sort_unstable();
        groups
    }

    /// The last entry of a group in the oldest segment, if it has one there.
    #[must_use]
    pub fn last_in_oldest(&self, group: GroupId) -> Option<LogIndex> {
        let (state, oldest) = (self.groups.get(&group)?, self.segments.front()?.epoch);
        let run = state.runs.iter().rposition(|run| run.epoch == oldest)?;
        Some(LogIndex(state.runs.get(run + 1).map_or(state.last, |next| next.first - 1)))
    }

    /// What the log counted.
    #[must_use]
    pub const fn metrics(&self) -> Metrics {
        self.metrics
    }

    /// Asserts the order of positions and segments, the limit on flushes in flight, and the
    /// invariants of every group.
    pub fn check(&self) {
        assert!(self.stable <= self.appended);
        assert!(self.stable_block <= self.next_block);
        assert!(self.under_way() <= self.options.flights_max);
        let mut expected: Option<BlockNumber> = None;
        for segment in &self.segments {
            assert!(segment.epoch >= self.oldest);
            assert!(expected.is_none_or(|base| base <= segment.base));
            expected = Some(segment.base);
        }
        for state in self.groups.values() {
            state.check();
        }
    }
}
