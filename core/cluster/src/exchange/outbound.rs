//! Collects the requests that one turn sends to one core or node.
//!
//! An outbound buffer holds the reads first, then the write batches. A connection never has both outstanding.

use pinion_shard::After;
use pinion_state::limits::BATCH_COMMANDS_MAX;
use pinion_state::operation::Operation;
use pinion_state::{BatchBuf, BatchBuilder, Command, CoreId, Keyspace, NodeId, Origin, Read};
use pinion_wal::GroupId;
use rustc_hash::FxHashMap;

use super::flight::{Flights, Recipient};
use super::message;

/// A batch is closed, and another one begun, when it has grown to so many bytes.
pub const BATCH_BYTES_SOFT_MAX: usize = 1 << 20;

/// The initial capacity of a batch: its header and about 2 short writes.
const BATCH_BYTES_FIRST: usize = 512;
/// The first batches of an outbound buffer are searched linearly.
const SEARCHED_BATCHES: usize = 8;
/// Positions of earlier turns are dropped above this number. Groups come and go.
const POSITIONS_MAX: usize = 1 << 15;

/// A group, with the epoch in which the sender knows it. In epoch 0 it checks only that it owns the keys.
pub type Target = (GroupId, u64);

/// A batch in the making.
pub struct OpenBatch {
    /// Its group.
    pub group: GroupId,
    /// Its flight.
    pub flight: u32,
    /// Its commands.
    pub builder: BatchBuilder,
    /// Takes the place of `builder` once the batch takes no more commands.
    pub(super) finished: Option<BatchBuf>,
}

impl OpenBatch {
    /// Takes the batch out, with replies addressed to `core` of `node`.
    pub(super) fn finish(&mut self, node: NodeId, core: CoreId) -> BatchBuf {
        self.finished.take().unwrap_or_else(|| self.builder.take(Origin { node, core, slot: self.flight }))
    }

    /// Adds the command that `push` encodes, and registers the recipient of its reply.
    #[inline]
    fn join<W: Recipient>(
        &mut self,
        push: impl FnOnce(&mut BatchBuilder) -> u32,
        waiter: W,
        flights: &mut Flights<W>,
    ) -> Written {
        let before = self.builder.len();
        let index = push(&mut self.builder);
        let joined = flights.join(self.flight, waiter);
        assert_eq!(joined, index, "a batch's commands and its waiters are numbered alike");
        Written { flight: self.flight, position: index + 1, bytes: self.builder.len() - before }
    }
}

/// Everything that one turn sends to one owner core.
#[derive(Default)]
pub struct OutboundBuffer {
    /// The reads, as items of a message.
    pub reads: Vec<u8>,
    /// The flight of all reads in this buffer.
    pub read_flight: Option<u32>,
    /// Batches in the order in which they were begun.
    pub batches: Vec<OpenBatch>,
    /// Where the last batch of each group was, once there are more than [`SEARCHED_BATCHES`]. It is not cleared with
    /// `batches`, so a position counts only if that batch has the group.
    positions: FxHashMap<GroupId, usize>,
    /// Blocking requests and their recalls, as items of a message. They follow the batches.
    pub(super) parking: Vec<u8>,
    /// The flights of those requests.
    pub(super) parked_flights: Vec<u32>,
    /// The size that the next batches will probably reach.
    pub(super) expected_bytes: usize,
    /// Whether the groups have already admitted its batches, so that none needs a retry.
    pub(super) is_admitted: bool,
}

/// Where a write went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The flight of its batch.
    pub flight: u32,
    /// How many commands the batch had with it.
    pub position: u32,
    /// How much the batch has grown.
    pub bytes: usize,
}

/// Buffers that one turn filled and the next one fills again.
#[derive(Default)]
pub struct Spare {
    items: Vec<Vec<u8>>,
    /// The sum of their capacities.
    bytes: usize,
}

/// The capacity of all buffers that are kept for later turns. A turn may need a small one for each group.
const SPARE_BYTES_MAX: usize = 4 << 20;
/// A larger buffer is freed.
const SPARE_BUFFER_BYTES_MAX: usize = 64 << 10;

impl Spare {
    /// An empty buffer.
    pub fn take(&mut self) -> Vec<u8> {
        let buffer = self.items.pop().unwrap_or_default();
        self.bytes -= buffer.capacity();
        buffer
    }

    /// Gives a buffer back.
    pub fn give(&mut self, mut buffer: Vec<u8>) {
        let worth = (1..=SPARE_BUFFER_BYTES_MAX).contains(&buffer.capacity());
        if worth && self.bytes + buffer.capacity() <= SPARE_BYTES_MAX {
            self.bytes += buffer.capacity();
            buffer.clear();
            self.items.push(buffer);
        }
    }
}

impl OutboundBuffer {
    /// Whether there is nothing to send.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.read_flight.is_none() && self.batches.is_empty() && self.parking.is_empty()
    }

    /// Adds a write for `waiter`.
    pub fn push_write<W: Recipient>(
        &mut self,
        target: (Target, Keyspace),
        command: &Command<'_>,
        argument_bytes: usize,
        waiter: W,
        flights: &mut Flights<W>,
        spare: &mut Spare,
    ) -> Written {
        let batch =
            self.open_batch(target, |builder| builder.has_room(argument_bytes), waiter, flights, spare);
        batch.join(|builder| builder.push(command), waiter, flights)
    }

    /// Adds an operation that writes, for `waiter`.
    pub fn push_operation<W: Recipient>(
        &mut self,
        target: (Target, Keyspace),
        operation: Operation<'_>,
        waiter: W,
        flights: &mut Flights<W>,
        spare: &mut Spare,
    ) -> Written {
        // A leader accepts or refuses each record of a transaction by itself.
        let fits = |builder: &BatchBuilder| {
            builder.takes_operations()
                && builder.has_room(operation.bytes().len())
                && !operation.is_transaction_message()
        };
        let batch = self.open_batch(target, fits, waiter, flights, spare);
        batch.join(|builder| builder.push_operation(operation), waiter, flights)
    }

    /// Adds encoded operations to one batch, so that the group executes all or none.
    pub(super) fn push_window<'a, W: Recipient>(
        &mut self,
        target: (Target, Keyspace),
        commands: impl Iterator<Item = (&'a [u8], W)>,
        flights: &mut Flights<W>,
        spare: &mut Spare,
    ) {
        let mut commands = commands.peekable();
        let Some(&(_, first)) = commands.peek() else { return };
        let fits = |builder: &BatchBuilder| {
            builder.takes_operations() && builder.count() < BATCH_COMMANDS_MAX as u32 / 2
        };
        let batch = self.open_batch(target, fits, first, flights, spare);
        for (operation, waiter) in commands {
            batch.join(
                |builder| builder.push_with(|bytes| bytes.extend_from_slice(operation)),
                waiter,
                flights,
            );
        }
    }

    /// Adds a batch that takes no more commands. Its recipients wait in `flight`.
    pub(super) fn push_finished(&mut self, group: GroupId, flight: u32, batch: BatchBuf) {
        let builder = BatchBuilder::reuse(Vec::new());
        self.push_batch(OpenBatch { group, flight, builder, finished: Some(batch) });
    }

    /// Returns its position.
    fn push_batch(&mut self, batch: OpenBatch) -> usize {
        let position = self.batches.len();
        if position == SEARCHED_BATCHES && self.positions.len() > POSITIONS_MAX {
            self.positions.clear();
        }
        if position >= SEARCHED_BATCHES {
            self.positions.insert(batch.group, position);
        }
        self.batches.push(batch);
        position
    }

    /// Removes the batches for which `keeps` returns false.
    pub(super) fn retain_batches(&mut self, keeps: impl FnMut(&mut OpenBatch) -> bool) {
        self.batches.retain_mut(keeps);
        let later = self.batches.iter().enumerate().skip(SEARCHED_BATCHES);
        self.positions.extend(later.map(|(position, batch)| (batch.group, position)));
    }

    /// The position of the last batch of a group.
    #[inline]
    fn last_batch(&self, group: GroupId) -> Option<usize> {
        let has_group = |batch: &OpenBatch| batch.group == group;
        if self.batches.len() > SEARCHED_BATCHES
            && let Some(&position) = self.positions.get(&group)
            && self.batches.get(position).is_some_and(has_group)
        {
            return Some(position);
        }
        self.batches[..self.batches.len().min(SEARCHED_BATCHES)].iter().rposition(has_group)
    }

    /// Returns the group's last batch if it has the keyspace and the next write `fits`, or else a new batch.
    #[inline]
    fn open_batch<W: Recipient>(
        &mut self,
        ((group, epoch), keyspace): (Target, Keyspace),
        fits: impl Fn(&BatchBuilder) -> bool,
        waiter: W,
        flights: &mut Flights<W>,
        spare: &mut Spare,
    ) -> &mut OpenBatch {
        let open = self.last_batch(group);
        let fits = |OpenBatch { builder, finished, .. }: &OpenBatch| {
            finished.is_none()
                && builder.keyspace() == keyspace
                && builder.len() < BATCH_BYTES_SOFT_MAX
                && fits(builder)
        };
        let place = open.filter(|&place| fits(&self.batches[place])).unwrap_or_else(|| {
            let flight = flights.start(Some(group));
            if self.is_admitted {
                flights.get_mut(flight).is_final = true;
            } else if waiter.is_retried() {
                flights.retries.open_batch(group, flight);
            }
            let mut buffer = spare.take();
            buffer.reserve(self.expected_bytes.clamp(BATCH_BYTES_FIRST, SPARE_BUFFER_BYTES_MAX));
            let builder = BatchBuilder::reuse(buffer).in_keyspace(keyspace).in_epoch(epoch);
            self.push_batch(OpenBatch { group, flight, builder, finished: None })
        });
        &mut self.batches[place]
    }

    /// Adds a read for `waiter`. Returns its flight and its index there.
    pub fn push_read<W: Recipient>(
        &mut self,
        target: Target,
        read: &Read<'_>,
        after: After,
        waiter: W,
        flights: &mut Flights<W>,
    ) -> (u32, u32) {
        let flight = *self.read_flight.get_or_insert_with(|| flights.start(None));
        let index = flights.join(flight, waiter);
        message::put_read(&mut self.reads, target, (flight, index), after, read);
        (flight, index)
    }

    /// The flights in this buffer.
    pub fn flights(&self) -> impl Iterator<Item = u32> + '_ {
        let batches = self.batches.iter().map(|batch| batch.flight);
        self.read_flight.into_iter().chain(batches).chain(self.parked_flights.iter().copied())
    }

    /// Writes everything as one message of requests and empties this.
    pub fn into_message(&mut self, out: &mut Vec<u8>, node: NodeId, core: CoreId, spare: &mut Spare) {
        message::begin_requests(out);
        self.into_items(out, node, core, spare);
    }

    /// The same as items alone.
    pub fn into_items(&mut self, out: &mut Vec<u8>, node: NodeId, core: CoreId, spare: &mut Spare) {
        out.extend_from_slice(&self.reads);
        self.reads.clear();
        self.read_flight = None;
        for mut batch in self.batches.drain(..) {
            let bytes = batch.finish(node, core);
            message::put_batch(out, batch.group, bytes.as_bytes());

            spare.give(bytes.into_bytes());
        }
        out.extend(std::mem::take(&mut self.parking));
        self.parked_flights.clear();
    }
}

#[cfg(test)]
mod tests {
    use pinion_state::{Expire, Key, SetWhen};

    use super::*;

    #[test]
    fn spare_buffers_are_bounded_by_their_capacity() {
        let mut spare = Spare::default();
        for (bytes, kept) in [(SPARE_BUFFER_BYTES_MAX, 64), (BATCH_BYTES_FIRST, 300)] {
            (0..300).for_each(|_| spare.give(Vec::with_capacity(bytes)));
            assert_eq!((0..300).filter(|_| spare.take().capacity() > 0).count(), kept);
        }
    }

    #[test]
    fn writes_join_the_last_batch_of_their_group_among_many() {
        let (mut outbound_buffer, mut flights, mut spare) =
            (OutboundBuffer::default(), Flights::default(), Spare::default());
        let set = Command::Set {
            key: Key::new(b"k"),
            value: b"v",
            when: SetWhen::Always,
            expire: Expire::Clear,
            get: false,
        };
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..50 {
            let mut last = std::collections::BTreeMap::new();
            for _ in 0..rng.usize(..100) {
                // Another database needs another batch.
                let (group, database) = (GroupId(rng.u32(16..46)), rng.u8(..8) / 7);
                let target = ((group, 1), Keyspace::of_database(database));
                let flight =
                    outbound_buffer.push_write(target, &set, 2, 0_u32, &mut flights, &mut spare).flight;
                let before = last.insert(group, (database, flight));
                assert_eq!(
                    before.is_some_and(|it| it.0 == database),
                    before.is_some_and(|it| it.1 == flight)
                );
                assert_eq!(
                    outbound_buffer.batches.iter().rfind(|it| it.group == group).map(|it| it.flight),
                    Some(flight)
                );
                if rng.u8(..10) == 0 {
                    outbound_buffer.retain_batches(|batch| batch.group != group);
                    last.remove(&group);
                }
            }
            outbound_buffer.into_message(&mut Vec::new(), NodeId(1), CoreId(0), &mut spare);
        }
    }
}
