//! An atomic change of one partition.
//!
//! Unlike a [`Transaction`](crate::store::Transaction), an [`Edit`] expects only what its caller names. A receiver
//! can therefore scan the inbox without conflicting with senders.
//!
//! | invariant | how it is kept |
//! |---|---|
//! | nothing is written for an outdated, purged or deleted queue | each commit expects the partition's revision |
//! | a unit is in exactly one index record | removing it expects that record |
//! | no unit is below `inbox_from` | appends expect their segment to be open, and the mark passes only closed ones |
//! | no timer is below `timers_from_ms` | insertions lower the mark, and all changes of the head expect it |

use std::cell::Cell;
use std::collections::BTreeMap;

use super::Sqs;
use super::attributes::Settings;
use super::clock::Stamp;
use super::codec::{Field, decode, encode};
use super::fault::{Fault, Result, Retry};
use super::layout::{
    GROUP, HEAD, Head, INBOX, OPEN_SEGMENT, Placed, Queue, REVISION, TIMER, UNIT, Unit, by_id, by_number,
    partition_key,
};
use crate::store::{Range, Record, RequestStep};

/// A request gives up after this many conflicts.
const ATTEMPTS_MAX: u32 = 48;
/// The longest pause between two attempts, in milliseconds.
const PAUSE_MS_MAX: u64 = 32;

/// A queue in the cache of this node.
pub struct Open {
    pub queue: Queue,
    pub settings: Settings,
    pub partitions: Vec<Partition>,
}

/// What the requests of this node share about a partition.
#[derive(Default)]
pub struct Partition {
    /// Also the topic of its signals.
    pub key: Vec<u8>,
    /// The newest inbox segment that this node has seen, or 0.
    pub segment: Cell<u64>,
    /// The last scan that left no visible message: its ticket, and the time of the next timer.
    pub drained: Cell<(u64, u64)>,
}

impl Partition {
    /// The name of the turns of the requests that change the head.
    pub fn head_turn(&self) -> Vec<u8> {
        [&self.key[..], b"/head"].concat()
    }

    /// The same for the sends to a FIFO queue.
    pub fn send_turn(&self) -> Vec<u8> {
        [&self.key[..], b"/send"].concat()
    }
}

impl Open {
    pub fn new(queue: Queue) -> Self {
        let partition =
            |index| Partition { key: partition_key(queue.storage, index), ..Partition::default() };
        let partitions = (0..queue.partitions as usize).map(partition).collect();
        Self { settings: Settings::of(&queue), partitions, queue }
    }
}

/// The records of an empty partition, except its revision.
pub fn first_records() -> [Record; 2] {
    let head =
        Head { segment: 1, inbox_from: by_number(INBOX, 0), timers_from_ms: u64::MAX, ..Head::default() };
    [(HEAD.to_vec(), encode(&head)), (by_number(OPEN_SEGMENT, 1), encode(&1_u64))]
}

/// The value of a point read.
pub fn value_of<T: Field>(found: &[Record]) -> Result<Option<T>> {
    found.first().map(|(_, value)| decode(value)).transpose()
}

pub struct Edit<'a> {
    pub sqs: &'a Sqs,
    pub open: &'a Open,
    pub key: &'a [u8],
    pub now: Stamp,
    /// The commit writes it if it has changed.
    pub head: Head,
    /// Whether a unit was appended to the inbox.
    pub has_appended: bool,
    head_before: Head,
    expected: Vec<RequestStep>,
    writes: Vec<RequestStep>,
    topics: Vec<Vec<u8>>,
}

impl<'a> Edit<'a> {
    /// Begins without a read. Such an edit can only append to the given segment.
    pub fn blind(sqs: &'a Sqs, open: &'a Open, partition: usize, segment: u64) -> Self {
        let head = Head { segment, ..Head::default() };
        let mut edit = Self {
            sqs,
            open,
            key: &open.partitions[partition].key,
            now: sqs.now(),
            head_before: head.clone(),
            head,
            has_appended: false,
            expected: Vec::new(),
            writes: Vec::new(),
            topics: Vec::new(),
        };
        edit.expect_value(REVISION, &open.queue.revision);
        edit
    }

    /// Reads the head, and the records with the given names. The commit expects those records.
    pub async fn begin(
        sqs: &'a Sqs,
        open: &'a Open,
        partition: usize,
        names: &[Vec<u8>],
    ) -> Result<(Self, Vec<Vec<Record>>)> {
        let mut edit = Self::blind(sqs, open, partition, 0);
        let all = [REVISION, HEAD].into_iter().chain(names.iter().map(Vec::as_slice));
        let mut found = edit.read(all.map(|name| Range::one(edit.key, name))).await?;
        if value_of(&found[0])? != Some(open.queue.revision) {
            return Err(Fault::stale());
        }
        edit.head = value_of(&found[1])?.ok_or_else(Fault::unreadable)?;
        (edit.head_before, edit.now) = (edit.head.clone(), sqs.now());
        open.partitions[partition].segment.set(edit.head.segment);
        let found = found.split_off(2);
        names
            .iter()
            .zip(&found)
            .for_each(|(name, found)| edit.expect(Range::one(edit.key, name), found.clone()));
        Ok((edit, found))
    }

    /// Reads ranges. The commit does not expect them.
    pub async fn read(&self, ranges: impl IntoIterator<Item = Range>) -> Result<Vec<Vec<Record>>> {
        Ok(self.sqs.store.request(&Vec::from_iter(ranges.into_iter().map(RequestStep::Read))).await?)
    }

    /// Reads records that the commit expects.
    pub async fn read_expected(&mut self, ranges: Vec<Range>) -> Result<Vec<Vec<Record>>> {
        let found = self.read(ranges.iter().cloned()).await?;
        ranges.into_iter().zip(&found).for_each(|(range, found)| self.expect(range, found.clone()));
        Ok(found)
    }

    fn expect(&mut self, range: Range, records: Vec<Record>) {
        self.expected.push(RequestStep::Expect(range, records));
    }

    fn expect_value(&mut self, name: &[u8], value: &impl Field) {
        self.expect(Range::one(self.key, name), vec![(name.to_vec(), encode(value))]);
    }

    pub fn put(&mut self, name: &[u8], value: &impl Field) {
        self.writes.push(RequestStep::put(self.key, name, encode(value)));
    }

    pub fn delete(&mut self, name: &[u8]) {
        self.writes.push(RequestStep::delete(self.key, name));
    }

    /// Makes the commit wake the long polls of the partition.
    pub fn wake(&mut self) {
        if !self.topics.iter().any(|topic| topic == self.key) {
            self.topics.push(self.key.to_vec());
        }
    }

    /// Adds a unit to the end of the inbox, and returns its name there.
    pub fn append(&mut self, unit: &Unit) -> Vec<u8> {
        let segment = self.head_before.segment;
        if !std::mem::replace(&mut self.has_appended, true) {
            self.expect_value(&by_number(OPEN_SEGMENT, segment), &segment);
            self.wake();
        }
        let order = [segment, self.now.wall_ms, self.sqs.ticket()].map(u64::to_be_bytes);
        let place = by_id(&[INBOX, order.as_flattened()].concat(), unit.id);
        self.put(&place, unit);
        place
    }

    /// Replaces a unit, and files it by its due time. A unit without messages is removed.
    pub async fn replace(&mut self, before: &Placed, unit: Unit) -> Result<()> {
        self.expect_value(&before.place, &before.unit);
        self.delete(&before.place);
        if before.unit.is_received() && !unit.is_received() {
            self.delete(&by_id(UNIT, unit.id));
        }
        if unit.held.is_empty() && !self.open.settings.is_fifo {
            return Ok(());
        }
        if unit.held.is_empty() {
            let waiting = unit.waiting(self.key, 1);
            if self.read([waiting.clone()]).await?[0].is_empty() {
                self.expect(waiting, Vec::new());
                self.delete(&by_id(GROUP, unit.id));
                return Ok(());
            }
        }
        let place = match unit.due_ms() {
            due_ms if due_ms <= self.now.wall_ms => self.append(&unit),
            due_ms => {
                self.head.version += 1;
                self.head.timers_from_ms = self.head.timers_from_ms.min(due_ms);
                self.head.timers_to_ms = self.head.timers_to_ms.max(due_ms);
                // Long polls know the earlier due time, and wake up then.
                if due_ms < before.unit.due_ms() {
                    self.wake();
                }
                let place = by_id(&by_number(TIMER, due_ms), unit.id);
                self.put(&place, &unit);
                place
            }
        };
        if unit.is_received() {
            self.put(&by_id(UNIT, unit.id), &Placed { place, unit });
        }
        Ok(())
    }

    /// Replaces those of the units that differ from their stored state.
    pub async fn replace_changed(&mut self, units: Units) -> Result<()> {
        for (before, unit) in units.into_values().filter(|(before, unit)| before.unit != *unit) {
            self.replace(&before, unit).await?;
        }
        Ok(())
    }

    /// Takes over the steps of an edit that has not changed its head, so that both commit atomically.
    pub fn absorb(&mut self, other: Edit<'_>) {
        self.expected.extend(other.expected);
        self.writes.extend(other.writes);
        self.topics.extend(other.topics);
    }

    pub fn is_changed(&self) -> bool {
        !self.writes.is_empty() || self.head != self.head_before
    }

    /// Commits, and reads the records with the given names in the same request.
    pub async fn commit(mut self, names: &[Vec<u8>]) -> Result<Vec<Vec<Record>>> {
        if !self.is_changed() && names.is_empty() {
            return Ok(Vec::new());
        }
        if self.head != self.head_before {
            let (before, head) = (std::mem::take(&mut self.head_before), std::mem::take(&mut self.head));
            self.expect_value(HEAD, &before);
            self.put(HEAD, &head);
        }
        let mut steps = self.expected;
        steps.extend(names.iter().map(|name| RequestStep::Read(Range::one(self.key, name))));
        steps.extend(self.writes);
        let result = self.sqs.store.request(&steps).await;
        if matches!(result, Ok(_) | Err(crate::store::Error::Unknown(_))) {
            self.topics.iter().for_each(|topic| self.sqs.store.signal(topic));
        }
        Ok(result?)
    }
}

/// Received units by their ids: the stored state, and a copy to change.
pub type Units = BTreeMap<u128, (Placed, Unit)>;

/// Decodes point reads of [`UNIT`] records.
pub fn units_of(found: &[Vec<Record>]) -> Result<Units> {
    let unit = |(_, value): &Record| decode(value).map(|at: Placed| (at.unit.id, (at.clone(), at.unit)));
    found.iter().flatten().map(unit).collect()
}

impl Sqs {
    /// Repeats an attempt while it conflicts.
    pub(super) async fn retry<T>(&self, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        for number in 1..ATTEMPTS_MAX {
            match attempt().await {
                Err(Fault { retry: Some(Retry::Conflict), .. }) if number == 1 => {}
                Err(Fault { retry: Some(Retry::Conflict), .. }) => {
                    self.store.sleep(self.store.random_below((1 << number).min(PAUSE_MS_MAX))).await;
                }
                result => return result,
            }
        }
        attempt().await
    }
}
