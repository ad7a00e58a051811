//! One bounded step at the front of a partition.
//!
//! It delivers visible messages, drops expired ones, moves those that were received too often to the dead-letter
//! queue, files delayed ones among the timers, and advances the low-water marks. All of it commits atomically.

use std::rc::Rc;

use super::Sqs;
use super::attributes::{VISIBILITY_S_MAX, WAIT_S_MAX, arn};
use super::clock::Stamp;
use super::codec::decode;
use super::fault::{Fault, Result, Retry};
use super::layout::{
    Entry, INBOX, MESSAGE, Message, OPEN_SEGMENT, Placed, Receipt, SEQUENCE, TIMER, TOKEN, Token, UNIT, Unit,
    WAITING, after, by_id, by_number, number_at, range_from,
};
use super::message::uuid;
use super::partition::{Edit, Open, units_of, value_of};
use super::send::Outgoing;
use crate::pool::Reservation;
use crate::store::{self, Range, Record};

/// The units that a step reads from each index.
pub const WINDOW: u32 = 32;
/// The most messages of one receive.
pub const RECEIVE_MAX: usize = 10;
/// A step delivers and moves no further message after this many bytes.
const STEP_BYTES: u64 = 4 << 20;
/// A new segment opens after this many units were taken from the open ones. It bounds the tombstones of a scan.
pub const SEGMENT_UNITS: u64 = 128;
/// Timers within this many milliseconds matter to a long poll.
const POLL_HORIZON_MS: u64 = (WAIT_S_MAX + 1) * 1000;
/// How far a scan of the timers reaches. It exceeds the horizon, so that not every poll has to scan.
const SCAN_HORIZON_MS: u64 = POLL_HORIZON_MS + 5000;

/// What a receive asks for. The default delivers nothing and only cleans up.
#[derive(Clone, Copy, Default)]
pub struct Claim {
    pub count_max: usize,
    pub visibility_s: u64,
    /// The id of its `ReceiveRequestAttemptId`.
    pub attempt: Option<u128>,
}

pub struct Delivery {
    pub receipt: Receipt,
    pub entry: Entry,
    pub message: Message,
    pub _memory: Rc<Reservation>,
}

pub struct Outcome {
    pub deliveries: Vec<Delivery>,
    /// The units that it has removed or moved, and the expired messages that it has dropped.
    pub progress: u32,
    /// No message becomes visible earlier, unless a signal announces it. 0 if one may be visible now.
    pub next_ms: u64,
}

/// The units at the front of an index.
struct Front {
    range: Range,
    is_cut: bool,
    /// Each with whether the step has removed it.
    units: Vec<(Placed, bool)>,
}

impl Front {
    fn new(range: Range, found: Vec<Record>) -> Result<Self> {
        let is_cut = range.is_cut(&found);
        let units =
            found.into_iter().map(|(place, value)| Ok((Placed { place, unit: decode(&value)? }, false)));
        Ok(Self { range, is_cut, units: units.collect::<Result<_>>()? })
    }

    /// A lower bound of the names that remain in the range. `None` if none remains.
    fn rest(&self) -> Option<Vec<u8>> {
        let kept = self.units.iter().find(|(_, is_removed)| !is_removed).map(|(at, _)| at.place.clone());
        kept.or_else(|| self.units.last().filter(|_| self.is_cut).map(|(at, _)| after(&at.place)))
    }
}

/// The units that may be visible, the longest waiting first: 0 for the inbox or 1 for the timers, and a position.
fn candidates(inbox: &Front, timers: Option<&Front>, now_ms: u64) -> Vec<(usize, usize)> {
    let due = timers.iter().flat_map(|front| &front.units).map(|(at, _)| number_at(&at.place, TIMER.len()));
    let (mut due, mut order) =
        (due.take_while(|&due_ms| due_ms <= now_ms).enumerate().peekable(), Vec::new());
    for (index, (at, _)) in inbox.units.iter().enumerate() {
        let appended_ms = number_at(&at.place, INBOX.len() + 8);
        while let Some((index, _)) = due.next_if(|&(_, due_ms)| due_ms <= appended_ms) {
            order.push((1, index));
        }
        order.push((0, index));
    }
    order.extend(due.map(|(index, _)| (1, index)));
    order
}

struct ClaimStep<'a> {
    edit: Edit<'a>,
    partition: usize,
    claim: Claim,
    delivered: Vec<(Receipt, Entry)>,
    dead: Vec<Entry>,
    /// The dead-letter queue, after it was looked up.
    target: Option<Option<Rc<Open>>>,
    bytes: u64,
    progress: u32,
}

impl ClaimStep<'_> {
    fn has_room(&self) -> bool {
        self.delivered.len() < self.claim.count_max && self.bytes < STEP_BYTES
    }

    /// Whether a message belongs in the dead-letter queue. If that queue was deleted, the message stays.
    async fn is_dead(&mut self, entry: &Entry) -> Result<bool> {
        let redrive = self.edit.open.settings.redrive.as_ref();
        let Some(redrive) = redrive.filter(|redrive| entry.receives >= redrive.receives_max) else {
            return Ok(false);
        };
        if self.target.is_none() {
            self.target = Some(self.edit.sqs.load(&redrive.target).await?);
        }
        Ok(matches!(self.target, Some(Some(_))))
    }

    fn deliver(&mut self, unit: u128, entry: &mut Entry) {
        let now = self.edit.now;
        (entry.due, entry.received_ms) = (now.due_in(self.claim.visibility_s), now.wall_ms);
        if entry.first_received_ms == 0 {
            entry.first_received_ms = now.wall_ms;
        }
        let (queue, partition) = (self.edit.open.queue.id, self.partition as u64);
        let receipt = Receipt { queue, partition, unit, message: entry.id, receives: entry.receives };
        self.delivered.push((receipt, entry.clone()));
    }

    /// Goes through the messages of a unit in order. Returns whether it has removed the unit from its place.
    async fn visit(&mut self, before: &Placed, waiting: &[Record]) -> Result<bool> {
        let (now, retention_ms) = (self.edit.now, self.edit.open.settings.retention_s * 1000);
        let mut entries = before.unit.held.clone();
        // A sender leaves a delayed message in the inbox.
        if before.unit.due_ms() > now.wall_ms {
            return self.edit.replace(before, before.unit.clone()).await.map(|()| true);
        }
        for (_, value) in waiting {
            entries.push(decode(value)?);
        }
        let (mut unit, mut is_stopped) = (Unit { held: Vec::new(), ..before.unit }, false);
        for (index, mut entry) in entries.into_iter().enumerate() {
            let is_waiting = index >= before.unit.held.len();
            let (sequence, is_delayed) = (entry.sequence, entry.due.wall_ms > now.wall_ms);
            is_stopped |= is_delayed || !self.has_room();
            if now.has_reached(entry.sent.plus(retention_ms)) {
                self.progress += 1;
                self.edit.delete(&by_id(MESSAGE, entry.id));
            } else if is_stopped {
                // A group holds a delayed message only to get its due time.
                if is_waiting && !(is_delayed && unit.held.is_empty()) {
                    break;
                }
                unit.held.push(entry);
            } else if self.is_dead(&entry).await? {
                self.bytes += entry.bytes;
                self.dead.push(entry);
            } else {
                self.bytes += entry.bytes;
                entry.receives += 1;
                self.deliver(unit.id, &mut entry);
                unit.held.push(entry);
            }
            if is_waiting {
                self.edit.delete(&by_number(&by_id(WAITING, unit.id), sequence));
                unit.next = sequence + 1;
            }
        }
        if unit == before.unit {
            return Ok(false);
        }
        self.edit.replace(before, unit).await.map(|()| true)
    }

    /// Visits the fronts of both indexes, and advances their marks. Returns [`Outcome::next_ms`].
    async fn scan(&mut self) -> Result<u64> {
        let (key, now_ms, head) = (self.edit.key, self.edit.now.wall_ms, self.edit.head.clone());
        let mut ranges = vec![range_from(key, INBOX, &head.inbox_from, WINDOW)];
        if head.timers_from_ms <= now_ms + POLL_HORIZON_MS {
            let [from, to] =
                [head.timers_from_ms, now_ms + SCAN_HORIZON_MS].map(|millis| by_number(TIMER, millis));
            ranges.push(Range::new(key, &from, Some(&to), WINDOW));
            // The timers that this step inserts lower it again.
            self.edit.head.timers_from_ms = u64::MAX;
        }
        let found = self.edit.read(ranges.clone()).await?;
        let fronts = ranges.into_iter().zip(found).map(|(range, found)| Front::new(range, found));
        let mut fronts = fronts.collect::<Result<Vec<_>>>()?;

        let (mut order, is_sweep) =
            (candidates(&fronts[0], fronts.get(1), now_ms), self.claim.count_max == 0);
        let mut waiting = Vec::new();
        if self.edit.open.settings.is_fifo {
            let count = if is_sweep { WINDOW } else { self.claim.count_max as u32 };
            order.truncate(count as usize);
            let ranges =
                order.iter().map(|&(lane, index)| fronts[lane].units[index].0.unit.waiting(key, count));
            waiting = self.edit.read(ranges).await?;
        }
        let open_from = by_number(INBOX, head.segment - 1);
        for (position, (lane, index)) in order.into_iter().enumerate() {
            if !is_sweep && !self.has_room() {
                break;
            }
            let (at, is_removed) = &mut fronts[lane].units[index];
            *is_removed = self.visit(at, waiting.get(position).map_or(&[], Vec::as_slice)).await?;
            self.progress += u32::from(*is_removed);
            self.edit.head.taken += u64::from(*is_removed && lane == 0 && at.place >= open_from);
        }

        // A sender may be writing to any segment that was open when the head was read.
        let rest = fronts[0].rest();
        self.edit.head.inbox_from = rest.clone().filter(|rest| *rest < open_from).unwrap_or(open_from);
        if self.edit.head.taken >= SEGMENT_UNITS {
            (self.edit.head.segment, self.edit.head.taken) = (head.segment + 1, 0);
            self.edit.put(&by_number(OPEN_SEGMENT, head.segment + 1), &(head.segment + 1));
            self.edit.delete(&by_number(OPEN_SEGMENT, head.segment - 1));
        }
        if let Some(timers) = fronts.get(1) {
            let beyond = timers.range.to.clone().filter(|to| number_at(to, TIMER.len()) <= head.timers_to_ms);
            let first_ms = timers.rest().or(beyond).map_or(u64::MAX, |name| number_at(&name, TIMER.len()));
            self.edit.head.timers_from_ms = self.edit.head.timers_from_ms.min(first_ms);
        }
        let has_visible = rest.is_some() || self.edit.has_appended;
        Ok(if has_visible { 0 } else { self.edit.head.timers_from_ms })
    }

    /// Releases the units that a wrong wall clock has hidden for longer than any timeout, when the cluster clock
    /// shows that their time is over.
    async fn release_stranded(&mut self) -> Result<()> {
        let now = self.edit.now;
        let limit_ms = now.wall_ms + VISIBILITY_S_MAX * 1000;
        if self.edit.head.timers_to_ms <= limit_ms {
            return Ok(());
        }
        let range = range_from(self.edit.key, TIMER, &by_number(TIMER, limit_ms + 1), WINDOW);
        let front = Front::new(range.clone(), self.edit.read([range]).await?.swap_remove(0))?;
        if front.units.is_empty() {
            self.edit.head.timers_to_ms = limit_ms;
        }
        for (before, _) in
            front.units.iter().filter(|(at, _)| at.unit.held.iter().all(|entry| now.has_reached(entry.due)))
        {
            let mut unit = before.unit.clone();
            unit.held.iter_mut().for_each(|entry| entry.due = Stamp::default());
            self.edit.replace(before, unit).await?;
            self.progress += 1;
        }
        Ok(())
    }

    /// Adds the dead messages to the dead-letter queue, in the same commit.
    async fn move_dead(&mut self) -> Result<()> {
        let Some(Some(target)) = self.target.take() else { return Ok(()) };
        let (sqs, key, is_fifo) = (self.edit.sqs, self.edit.key, target.settings.is_fifo);
        let found =
            self.edit.read(self.dead.iter().map(|entry| Range::one(key, &by_id(MESSAGE, entry.id)))).await?;
        let mut messages = Vec::new();
        for (entry, found) in self.dead.iter().zip(found) {
            let mut message: Message = value_of(&found)?.ok_or(store::Error::Conflict)?;
            message.system.insert("DeadLetterQueueSourceArn".to_owned(), arn(&self.edit.open.queue.name));
            if is_fifo {
                message.system.insert("MessageDeduplicationId".to_owned(), uuid(entry.id));
            }
            messages.push(message);
            self.edit.delete(&by_id(MESSAGE, entry.id));
        }
        let outgoing = self.dead.iter().zip(&messages).map(|(entry, message)| {
            let sent = if is_fifo { self.edit.now } else { entry.sent };
            let earlier_receives = entry.earlier_receives + entry.receives;
            let entry = Entry { sent, due: Stamp::default(), receives: 0, earlier_receives, ..entry.clone() };
            Outgoing { message, entry, token: None }
        });
        match sqs.enqueue(&target, sqs.any_partition(&target), &Vec::from_iter(outgoing), false).await {
            Ok((edit, _)) => self.edit.absorb(edit),
            Err(Fault { retry: Some(Retry::Stale), .. }) => return Err(store::Error::Conflict.into()),
            Err(fault) => return Err(fault),
        }
        Ok(())
    }

    /// Delivers the messages of an earlier attempt again, unless one was deleted or received since.
    async fn replay(&mut self, receipts: &[Receipt]) -> Result<bool> {
        let ranges = receipts.iter().map(|receipt| Range::one(self.edit.key, &by_id(UNIT, receipt.unit)));
        let mut units = units_of(&self.edit.read_expected(ranges.collect()).await?)?;
        for receipt in receipts {
            let mut held = units.get_mut(&receipt.unit).into_iter().flat_map(|(_, unit)| &mut unit.held);
            let Some(entry) =
                held.find(|entry| (entry.id, entry.receives) == (receipt.message, receipt.receives))
            else {
                self.delivered.clear();
                return Ok(false);
            };
            self.deliver(receipt.unit, entry);
        }
        self.edit.replace_changed(units).await.map(|()| true)
    }
}

impl Sqs {
    /// Makes one attempt at a step. The caller holds the partition's `head_lock`.
    pub(super) async fn claim(&self, open: &Open, partition: usize, claim: Claim) -> Result<Outcome> {
        let (edit, _) = Edit::begin(self, open, partition, &[]).await?;
        let mut step = ClaimStep {
            edit,
            partition,
            claim,
            delivered: Vec::new(),
            dead: Vec::new(),
            target: None,
            bytes: 0,
            progress: 0,
        };
        let (key, mut earlier) = (step.edit.key, None);
        if let Some(attempt) = claim.attempt {
            let found = step.edit.read_expected(vec![Range::one(key, &by_id(TOKEN, attempt))]).await?;
            earlier = step.edit.live_token(&found[0])?;
        }
        let is_replay = match earlier {
            Some(token) => step.replay(&token.receipts).await?,
            None => false,
        };
        let next_ms = if is_replay { 0 } else { step.scan().await? };
        if claim.count_max == 0 {
            step.release_stranded().await?;
        }
        step.move_dead().await?;
        let ClaimStep { mut edit, delivered, progress, .. } = step;
        if let Some(attempt) = claim.attempt.filter(|_| !is_replay && !delivered.is_empty()) {
            let found = edit.read_expected(vec![Range::one(key, SEQUENCE)]).await?;
            let sequence = edit.last_sequence(&found[0])? + 1;
            let receipts = delivered.iter().map(|(receipt, _)| receipt.clone()).collect();
            edit.put_token(attempt, &Token { made: edit.now, sequence, message: 0, receipts });
            edit.put(SEQUENCE, &sequence);
        }
        // The bodies arrive with the reply to a write, which cannot be refused.
        let bytes: u64 = delivered.iter().map(|(_, entry)| entry.bytes).sum();
        let memory = Rc::new(self.store.pool().reserve(2 * bytes as usize).map_err(store::Error::from)?);
        let found =
            edit.commit(&Vec::from_iter(delivered.iter().map(|(_, entry)| by_id(MESSAGE, entry.id)))).await?;
        let deliveries = delivered.into_iter().zip(found).map(|((receipt, entry), found)| {
            let message = value_of(&found)?.ok_or_else(Fault::unreadable)?;
            Ok(Delivery { receipt, entry, message, _memory: memory.clone() })
        });
        Ok(Outcome { deliveries: deliveries.collect::<Result<_>>()?, progress, next_ms })
    }
}
