//! Collects the writes of a connection into a window, and the windows of a turn into a round.
//!
//! A window takes effect whole or not at all, and its connection sends nothing else until it is answered. One that
//! stays within a group needs no round, so it becomes part of a plain batch. There are two exceptions. With the shares of
//! a divided command, it needs intents, so that no reader sees only some of them. With reads, it must come back
//! if it is refused, so that they are still served.

use pinion_io::Mono;
use pinion_metrics::stages::Stage;
use pinion_runtime::ConnId;
use pinion_state::operation::keyspace::{Query, Write};
use pinion_state::operation::transaction::Intend;
use pinion_state::operation::{Encode, Program};
use pinion_state::transaction::round::{self, Windows, pack_groups};
use pinion_state::transaction::{Link, RECORD_KEYSPACE, TransactionId};
use pinion_state::{BatchBuf, BatchBuilder, Keyspace};
use pinion_wal::GroupId;

use super::deciding::{Phase, Voting};
use super::{Delivery, Errand, Part, Request, Round, Rounds};
use crate::exchange::flight::Recipient;
use crate::exchange::retry::IDENTITY_MARGIN_MS;
use crate::exchange::{Collector, Context};
use crate::routing::Cluster;

/// A window has at most this many bytes of commands, and a round twice as many.
pub const WINDOW_BYTES_MAX: usize = 256 << 10;
const WINDOW_COMMANDS_MAX: usize = 1_024;
/// A round with this many commands takes no further window.
const ROUND_COMMANDS_MAX: usize = 4_096;

/// A command that joins a window.
pub struct WindowWrite<'a, W> {
    pub conn: ConnId,
    pub keyspace: Keyspace,
    /// The place of its group in the routes.
    pub place: u32,
    pub program: &'a Program<'a>,
    /// The positions of its keys.
    pub positions: &'a [u64],
    /// Whether its reply must wait for its execution. Otherwise the reply is `OK`.
    pub has_result: bool,
    /// Whether it is a read, or one share of a divided command.
    pub needs_round: bool,
    pub recipient: W,
}

struct Staged<W> {
    place: u32,
    /// Where its operation and its positions end.
    end: usize,
    positions_end: usize,
    recipient: W,
}

/// The window of the connection that is being parsed.
pub(super) struct Window<W> {
    owner: Option<(ConnId, Keyspace)>,
    commands: Vec<Staged<W>>,
    operations: Vec<u8>,
    positions: Vec<u64>,
    has_results: bool,
    needs_round: bool,
}

impl<W> Default for Window<W> {
    fn default() -> Self {
        Self {
            owner: None,
            commands: Vec::new(),
            operations: Vec::new(),
            positions: Vec::new(),
            has_results: false,
            needs_round: false,
        }
    }
}

impl<W: Copy> Window<W> {
    pub const fn is_empty(&self) -> bool {
        self.owner.is_none()
    }

    /// The place, the operation, the positions and the recipient of each command.
    fn iter(&self) -> impl Iterator<Item = (u32, &[u8], &[u64], W)> {
        let mut starts = (0, 0);
        self.commands.iter().map(move |&Staged { place, end, positions_end, recipient }| {
            let (start, positions_start) = std::mem::replace(&mut starts, (end, positions_end));
            (place, &self.operations[start..end], &self.positions[positions_start..positions_end], recipient)
        })
    }
}

pub(super) struct OpenPart {
    pub group: GroupId,
    pub flight: u32,
    pub builder: BatchBuilder,
    pub windows: Vec<u8>,
    pub keys: Vec<u8>,
}

/// The windows that leave together at the end of this turn.
#[derive(Default)]
pub(super) struct OpenRound {
    parts: Vec<OpenPart>,
    /// By the place of a group: the index of its part, if that is for this group.
    indexes: Vec<usize>,
    window_count: u32,
    command_count: usize,
    bytes: usize,
    with_results: Windows,
}

impl OpenRound {
    pub const fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    fn takes(&self, keyspace: Keyspace) -> bool {
        self.parts.first().is_none_or(|part| part.builder.keyspace() == keyspace)
            && self.bytes < WINDOW_BYTES_MAX
            && self.command_count < ROUND_COMMANDS_MAX
    }
}

impl<W: Recipient> Rounds<W> {
    /// Whether a connection can add a write of so many bytes to its window.
    #[inline]
    pub fn continues_window(&self, conn: ConnId, keyspace: Keyspace, bytes: usize) -> bool {
        self.window.owner == Some((conn, keyspace))
            && self.window.commands.len() < WINDOW_COMMANDS_MAX
            && self.window.operations.len() + bytes <= WINDOW_BYTES_MAX
    }

    /// Whether a group is likely to answer a round at once. A failing one would delay the commands for the others.
    #[inline]
    pub fn admits(&self, cluster: &Cluster, group: GroupId, now: Mono) -> bool {
        !self.shunned.iter().any(|(shunned, until)| *shunned == group && now < *until)
            && cluster.reaches_leader(group)
    }
}

/// The batch of one record of a round.
pub(super) fn record_batch(record: &impl Encode, epoch: u64, buffer: Vec<u8>) -> BatchBuf {
    let mut builder = BatchBuilder::reuse(buffer).in_keyspace(RECORD_KEYSPACE).in_epoch(epoch);
    builder.push_with(|bytes| record.encode_into(bytes));
    builder.take(pinion_state::Origin::default())
}

impl<C: Collector> Context<'_, C> {
    /// Adds a write to the window of its connection, or begins that window.
    #[inline]
    pub fn join_window(&mut self, write: &WindowWrite<'_, C::Recipient>, link: &Link, timeout_ms: u64) {
        let owner = Some((write.conn, write.keyspace));
        if self.rounds().window.owner != owner {
            self.close_window(link, timeout_ms);
        }
        let window = &mut self.rounds().window;
        match *write.program {
            Program::Command(command) => Write { command }.encode_into(&mut window.operations),
            Program::Operation(operation) => window.operations.extend_from_slice(operation.bytes()),
            Program::Read(read) => Query { read }.encode_into(&mut window.operations),
            Program::Reap(_) => unreachable!("a window has only the commands of clients"),
        }
        window.has_results |= write.has_result;
        window.needs_round |= write.needs_round;
        window.positions.extend_from_slice(write.positions);
        let (end, positions_end) = (window.operations.len(), window.positions.len());
        window.commands.push(Staged { place: write.place, end, positions_end, recipient: write.recipient });
        window.owner = owner;
    }

    /// Moves the window to a plain batch, or to the open round.
    #[inline(never)]
    pub(super) fn close_window(&mut self, link: &Link, timeout_ms: u64) {
        let Some((_, keyspace)) = self.rounds().window.owner else { return };
        let mut window = std::mem::take(&mut self.rounds().window);
        let first = window.commands[0].place;
        if !window.needs_round && window.commands.iter().all(|command| command.place == first) {
            let target = self.cluster.routes.target_at(first);
            let (destination, state) = (self.destination_of(target.0), &mut *self.state);
            let commands = window.iter().map(|(_, operation, _, recipient)| (operation, recipient));
            let flights = self.collector.flights();
            state.outbound_buffers[destination].push_window(
                (target, keyspace),
                commands,
                flights,
                &mut state.spare,
            );
        } else {
            if !self.rounds().open.takes(keyspace) {
                self.send_round(link, timeout_ms);
            }
            self.add_to_round(&window, keyspace);
        }
        window.commands.clear();
        window.operations.clear();
        window.positions.clear();
        self.rounds().window = Window { owner: None, has_results: false, needs_round: false, ..window };
    }

    fn add_to_round(&mut self, window: &Window<C::Recipient>, keyspace: Keyspace) {
        let (Rounds { open, .. }, flights) = self.collector.rounds();
        let number = (open.window_count % Windows::BITS) as u8;
        open.indexes.resize(self.cluster.routes.all().len(), 0);
        for (place, operation, positions, recipient) in window.iter() {
            let index = &mut open.indexes[place as usize];
            let (group, epoch) = self.cluster.routes.target_at(place);
            if open.parts.get(*index).is_none_or(|part| part.group != group) {
                let builder =
                    BatchBuilder::reuse(self.state.spare.take()).in_keyspace(keyspace).in_epoch(epoch);
                let (flight, windows, keys) =
                    (flights.start(Some(group)), Vec::with_capacity(64), Vec::with_capacity(512));
                *index = open.parts.len();
                open.parts.push(OpenPart { group, flight, builder, windows, keys });
            }
            let part = &mut open.parts[*index];
            part.builder.push_with(|bytes| bytes.extend_from_slice(operation));
            flights.join(part.flight, recipient);
            part.windows.push(number);
            for position in positions {
                part.keys.extend(position.to_le_bytes());
                part.keys.push(number);
            }
        }
        open.window_count += 1;
        open.command_count += window.commands.len();
        open.bytes += window.operations.len();
        open.with_results |= Windows::from(window.has_results) << number;
    }

    /// Sends the open round.
    pub(super) fn send_round(&mut self, link: &Link, timeout_ms: u64) {
        let open = &mut self.rounds().open;
        let (parts, with_results) = (std::mem::take(&mut open.parts), std::mem::take(&mut open.with_results));
        (open.window_count, open.command_count, open.bytes) = (0, 0, 0);
        if parts.is_empty() {
            return;
        }
        let parsed = self.clock.counter();
        parts
            .iter()
            .for_each(|part| self.collector.flights().get_mut(part.flight).timing.mark(Stage::Parse, parsed));
        self.collector.counters().rounds += 1;
        self.send_parts(parts, (self.clock.now.mono, with_results), link, timeout_ms);
    }

    /// Begins a round, whose time limits count from `since`.
    pub(super) fn send_parts(
        &mut self,
        mut parts: Vec<OpenPart>,
        (since, with_results): (Mono, Windows),
        link: &Link,
        timeout_ms: u64,
    ) {
        if parts.is_empty() {
            return;
        }
        // A primary on this node stays reachable when another node fails.
        if let Some(at) = parts.iter().position(|part| self.cluster.is_led_here(part.group)) {
            parts.swap(0, at);
        }
        let id = link.new_id(self.clock.now);
        let started = self.owner.issued_timestamp().max(self.rounds().newest_stamp);
        let time_ms = self.oracle_time_ms();
        let oldest = self.rounds().sent.keys().next().copied().unwrap_or(id);
        let identity = round::identity(&id, &oldest, time_ms + timeout_ms + IDENTITY_MARGIN_MS);
        let mut keys = Vec::with_capacity(parts.len());
        let finish = |OpenPart { group, flight, mut builder, windows, keys: own_keys }| {
            let mut batch = builder.take(self.state.origin(flight));
            batch.identify(&identity);
            self.collector.flights().hold(flight);
            keys.push(own_keys);
            Part { group, flight, batch, windows, voting: Voting::Awaited, delivery: Delivery::default() }
        };
        let parts = parts.into_iter().map(finish).collect();
        let mut round = Round { started, since, phase: Phase::Voting, parts, with_results };
        if self.owner.uses_epochs() {
            self.post_round((id, identity), &mut round, keys);
        } else {
            self.send_intends(&id, &round, &keys);
        }
        let rounds = self.rounds();
        rounds.due = Mono::earliest([rounds.due, round.next_deadline()]);
        rounds.sent.insert(id, round);
    }

    /// `keys` has those of each part.
    fn send_intends(&mut self, id: &TransactionId, round: &Round<C::Recipient>, keys: &[Vec<u8>]) {
        let groups = pack_groups(&Vec::from_iter(round.parts.iter().map(|part| part.group)));
        for ((part, Part { group, batch, windows, .. }), keys) in round.parts.iter().enumerate().zip(keys) {
            let (started, bytes) = (round.started.0, batch.as_bytes());
            let intend = Intend { id, started, dropped: 0, groups: &groups, windows, keys, batch: bytes };
            let record =
                record_batch(&intend, batch.epoch(), Vec::with_capacity(bytes.len() + 2 * keys.len() + 512));
            let asked = self.send_unawaited(*group, record);
            self.rounds().set_errand(asked, Errand { round: *id, part, request: Request::Intend });
        }
    }
}
