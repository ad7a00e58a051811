//! Holds blocking requests at the leader of their group, and attempts them when their keys change.
//!
//! An attempt is an ordinary operation. It either replies [`Part::Blocked`] and takes nothing, or
//! its reply answers the request. Nothing about waiting is replicated.
//!
//! | invariant | reason |
//! |---|---|
//! | a request has at most one attempt in flight | it takes at most one reply's worth of elements |
//! | only the result of that attempt answers such a request | a timeout must not lose an element |
//! | a group has one round of attempts in flight, in ticket order | first in, first out |
//! | a request goes back to its sender after [`PARK_MILLIS`] | no node owes a reply for long |

mod queues;

use pinion_shard::After;
use std::collections::{BTreeMap, BTreeSet};

use pinion_io::Mono;
use pinion_state::operation::{Argument, Operation, OperationBuf};
use pinion_state::part::{Part, parts};
use pinion_state::{
    Batch, BatchBuilder, CoreId, Identity, Keyspace, Kind, Origin, Read, Reply, ReplyError, ReplyTo,
};
use pinion_wal::{GroupId, Term};
use queues::{Queues, Requester, State};

use super::flight::{Flights, Recipient};

use super::{Collector, Context, Exchange, message};
use crate::routing::Cluster;
use crate::routing::route::{Route, Routes};

/// A leader holds a request this long. The sender then sends it again, with the same ticket.
const PARK_MILLIS: u64 = 3_000;
/// An answered probe holds back the requests behind it for at most this long.
const RESERVE_MILLIS: u64 = 200;
/// The limit on [`Park::held_bytes`] over all requests at one core. A further request gets one attempt.
const PARKED_BYTES_MAX: usize = 64 << 20;

/// What a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Supply {
    /// Elements of a list.
    List,
    /// Members of a sorted set.
    SortedSet,
    /// Stream entries that its consumer group has not read.
    GroupEntries,
    /// Stream entries, which it leaves to other readers too.
    Entries,
}

impl Supply {
    pub(super) fn decode(code: u8) -> Option<Self> {
        [Self::List, Self::SortedSet, Self::GroupEntries, Self::Entries].get(usize::from(code)).copied()
    }
}

/// A blocking request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Park<'a> {
    /// The next attempt.
    pub operation: Operation<'a>,
    /// The database of its keys.
    pub database: u8,
    /// The ticket that a leader gave it, or 0.
    pub ticket: u64,
    /// What it waits for.
    pub supply: Supply,
    /// The name of its consumer group, if it has one.
    pub consumer_group: &'a [u8],
    /// It waits for this many of the operation's first keys.
    pub key_count: u32,
    /// The identity of its attempts, if they write.
    pub identity: Option<Identity>,
}

impl Park<'_> {
    /// An estimate of the memory that it takes at the leader.
    #[must_use]
    pub const fn held_bytes(&self) -> usize {
        4 * self.operation.bytes().len() + self.key_count as usize * (256 + 3 * self.consumer_group.len())
    }
}

/// A message about blocking requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parking<'a> {
    /// Hold this request until an attempt answers it.
    Park(Park<'a>),
    /// Send the request back as soon as no attempt is pending.
    Recall,
    /// The remote requester has disconnected: drop all its requests.
    Leave,
}

/// A request that came back unanswered.
pub struct Returned {
    /// The next attempt.
    pub operation: OperationBuf,
    /// Its ticket. It is 0 in the reply of an attempt.
    pub ticket: u64,
}

impl Returned {
    /// Whether a reply is one of these, or a displaced request. It is small or already counted, so it is never dropped for memory.
    #[must_use]
    pub fn is(reply: Reply<'_>) -> bool {
        matches!(reply, Reply::Nested(bytes) if matches!(parts(bytes).next(), Some(Part::Blocked(_) | Part::Displaced(_))))
    }

    /// Decodes a reply that says that nothing was available.
    #[must_use]
    pub fn of(reply: Reply<'_>) -> Option<Self> {
        let Reply::Nested(bytes) = reply else { return None };
        let mut parts = parts(bytes);
        let Part::Blocked(operation) = parts.next()? else { return None };
        let ticket = if let Some(Part::Int(ticket)) = parts.next() { ticket.cast_unsigned() } else { 0 };
        Some(Self { operation: Operation::open(operation).ok()?.into(), ticket })
    }
}

/// Where a request was sent.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    destination: usize,
    group: GroupId,
    flight: u32,
}

impl Sent {
    /// The reservation that an answered probe with this ticket has left. It can be recalled at any time.
    #[must_use]
    pub const fn reservation(self, ticket: u64) -> Self {
        Self { flight: reservation_flight(ticket, self.group), ..self }
    }
}

/// Names a reservation. No real flight has so high a number.
const fn reservation_flight(ticket: u64, group: GroupId) -> u32 {
    // A collision only costs a client its place.
    (ticket as u32).wrapping_add(group.0.wrapping_mul(0x9e37_79b1)) | 1 << 31
}

/// The blocking requests that the groups of one core hold.
#[derive(Default)]
pub(super) struct Parked {
    /// The groups that hold requests, each with the term in which it took the first one.
    groups: BTreeMap<GroupId, (Term, Queues)>,
    group_of: BTreeMap<Requester, GroupId>,
    deadlines: BTreeSet<(Mono, Requester)>,
    /// The groups that may have a round to begin.
    stirred: BTreeSet<GroupId>,
    last_ticket: u64,
    bytes: usize,
    /// Whether the core is stopping, so that it holds no request beyond its first attempt.
    is_closed: bool,
}

impl Parked {
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Notes a batch that a client submits to a group.
    #[inline]
    pub fn note_batch(&mut self, group: GroupId, batch: &[u8]) {
        if !self.is_empty() {
            self.note_writes(group, batch);
        }
    }

    #[inline(never)]
    fn note_writes(&mut self, group: GroupId, batch: &[u8]) {
        let Some((_, queues)) = self.groups.get_mut(&group) else { return };
        let Ok((batch, _)) = Batch::split(batch) else { return };
        match batch.header.kind {
            Kind::Commands => {
                batch.commands().flatten().for_each(|write| queues.note_write(|each| write.visit(each)));
            }
            Kind::Operations => {
                batch.operations().flatten().for_each(|write| queues.note_write(|each| write.visit(each)));
            }
            Kind::Control | Kind::Maintenance => {}
        }
        self.stirred.insert(group);
    }

    fn queues_of(&mut self, requester: Requester) -> Option<&mut Queues> {
        self.groups.get_mut(self.group_of.get(&requester)?).map(|(_, queues)| queues)
    }

    /// Keeps the place of an answered request in line if it is a probe that was not recalled, and
    /// removes it otherwise.
    fn end_answered(&mut self, requester: Requester, now: Mono) {
        let (group, until) = (self.group_of[&requester], now.plus_millis(RESERVE_MILLIS));
        let (_, queues) = self.groups.get_mut(&group).expect("it holds the request");
        queues.note_success(requester);
        let request = queues.get_mut(requester).expect("a request stays during its attempt");
        let (deadline, reservation) =
            (request.until, (requester.0, reservation_flight(request.ticket, group)));
        let may_reserve = deadline > Mono(0) && !self.is_closed && !self.group_of.contains_key(&reservation);
        if may_reserve && queues.reserve(requester, reservation, until) {
            self.group_of.remove(&requester);
            self.deadlines.remove(&(deadline, requester));
            self.group_of.insert(reservation, group);
            self.deadlines.insert((until, reservation));
        } else {
            self.remove(requester);
        }
    }

    fn remove(&mut self, requester: Requester) -> Option<queues::Request> {
        let group = self.group_of.remove(&requester)?;
        let (_, queues) = self.groups.get_mut(&group)?;
        let request = queues.remove(requester)?;
        if queues.is_empty() {
            self.groups.remove(&group);
        }
        self.deadlines.remove(&(request.until, requester));
        self.bytes -= request.bytes;
        // Requests may have been held back for it.
        self.stirred.insert(group);
        Some(request)
    }
}

impl Exchange {
    /// Queues a blocking request for the leader of a group. Its reply is final, or a [`Returned`].
    pub fn park<W: Recipient>(
        &mut self,
        cluster: &Cluster,
        route: Route,
        park: &Park<'_>,
        recipient: W,
        flights: &mut Flights<W>,
    ) -> Sent {
        let (destination, group) = (self.destination(cluster, route), route.group);
        let flight = flights.start(park.operation.writes().then_some(group));
        flights.join(flight, recipient);
        let outbound_buffer = &mut self.outbound_buffers[destination];
        outbound_buffer.parked_flights.push(flight);
        message::put_parking(&mut outbound_buffer.parking, group, flight, &Parking::Park(*park));
        Sent { destination, group, flight }
    }

    /// Asks for an early reply to a blocking request. Call it only while that reply is outstanding.
    pub fn recall(&mut self, Sent { destination, group, flight }: Sent) {
        message::put_parking(
            &mut self.outbound_buffers[destination].parking,
            group,
            flight,
            &Parking::Recall,
        );
    }

    /// Whether the groups of this core hold blocking requests.
    pub fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Whether a request waits for a key of one of its groups, in any database.
    pub fn is_awaited(&mut self, group: GroupId, key: pinion_state::Key<'_>) -> bool {
        self.parked.groups.get_mut(&group).is_some_and(|(_, queues)| !queues.names_of(key).is_empty())
    }

    /// When a blocking request must go back to its sender.
    pub fn next_deadline(&self) -> Option<Mono> {
        self.parked.deadlines.first().map(|(until, _)| *until)
    }
}

impl<C: Collector> Context<'_, C> {
    pub(super) fn take_parking(&mut self, requester: Requester, group: GroupId, parking: &Parking<'_>) {
        // The flight of a request that has just been answered may be in use again.
        self.take_results();
        match parking {
            Parking::Park(park) => self.hold(requester, group, park),
            Parking::Recall => self.send_back(requester, false),
            Parking::Leave => {
                let own = self.state.parked.group_of.range((requester.0, 0)..=(requester.0, u32::MAX));
                for requester in own.map(|(requester, _)| *requester).collect::<Vec<_>>() {
                    self.send_back(requester, true);
                }
            }
        }
    }

    fn term_of(&self, group: GroupId) -> Term {
        let place = self.cluster.peering.as_ref().and_then(|peering| peering.leader_of(group));
        place.map_or(Term(0), |place| place.led.term)
    }

    fn hold(&mut self, requester: Requester, group: GroupId, park: &Park<'_>) {
        let (term, now, parked) = (self.term_of(group), self.clock.now, &mut self.state.parked);
        if parked.group_of.contains_key(&requester) {
            return self.collector.reply(reply_to(requester), Reply::Error(ReplyError::Overloaded));
        }
        // Tickets follow the wall clock, so that those of an earlier leader come first.
        let next = parked.last_ticket.saturating_add(1).max(now.wall_ms << 16);
        let ticket = if park.ticket == 0 { next } else { park.ticket };
        let may_stay = !parked.is_closed && parked.bytes + park.held_bytes() <= PARKED_BYTES_MAX;
        let until = now.mono.plus_millis(if may_stay { PARK_MILLIS } else { 0 });
        let (_, queues) = parked.groups.entry(group).or_insert_with(|| (term, Queues::default()));
        queues.insert(requester, &Park { ticket, ..*park }, until);
        parked.last_ticket = parked.last_ticket.max(ticket);
        parked.bytes += park.held_bytes();
        parked.group_of.insert(requester, group);
        parked.deadlines.insert((until, requester));
        parked.stirred.insert(group);
    }

    /// Returns a request to its sender, now or after its pending attempt. A new request still gets its
    /// first attempt, unless its sender `is_gone`.
    fn send_back(&mut self, requester: Requester, is_gone: bool) {
        let parked = &mut self.state.parked;
        let Some(request) = parked.queues_of(requester).and_then(|queues| queues.get_mut(requester)) else {
            return;
        };
        if request.state == State::Attempting || request.state == State::New && !is_gone {
            let until = std::mem::replace(&mut request.until, Mono(0));
            parked.deadlines.remove(&(until, requester));
            return;
        }
        let request = parked.remove(requester).expect("it was just found");
        if request.state == State::Reserved {
            return;
        }
        let mut reply = Vec::new();
        Part::Blocked(request.operation.as_operation().bytes()).put(&mut reply);
        Part::Int(request.ticket.cast_signed()).put(&mut reply);
        self.collector.reply(reply_to(requester), Reply::Nested(&reply));
    }

    /// Handles the results of attempts. The collector has already passed on those that are answers.
    fn take_results(&mut self) {
        for (to, failure) in std::mem::take(&mut self.collector.responder().attempts) {
            let (requester, parked) = ((to.core, to.slot), &mut self.state.parked);
            parked.stirred.insert(parked.group_of[&requester]);
            let Some(Returned { operation, .. }) = failure else {
                parked.end_answered(requester, self.clock.now.mono);
                continue;
            };
            let queues = parked.queues_of(requester).expect("a request stays during its attempt");
            let request = queues.get_mut(requester).expect("a request stays during its attempt");
            // The sender repeats a read after any failure, so it must learn at once what `$` stood for.
            let has_news = request.operation != operation && !operation.as_operation().writes();
            let is_due = request.until <= self.clock.now.mono;
            queues.note_failure(requester, operation);
            if has_news || is_due {
                self.send_back(requester, false);
            }
        }
    }

    /// Returns the requests of groups whose leader has changed.
    pub(super) fn follow_leaders(&mut self) {
        self.send_back_where(|context, group, term| context.term_of(group) != term);
    }

    /// Returns the requests of groups whose range may differ from that in `earlier`.
    pub fn follow_ranges(&mut self, earlier: &Routes) {
        self.send_back_where(|context, group, _| {
            context.cluster.routes.epoch_of(group) != earlier.epoch_of(group)
        });
    }

    /// Returns all requests, because the core stops.
    pub fn stop_parking(&mut self) {
        self.state.parked.is_closed = true;
        self.send_back_where(|_, _, _| true);
    }

    fn send_back_where(&mut self, is_selected: impl Fn(&Self, GroupId, Term) -> bool) {
        let groups = self.state.parked.groups.iter();
        let groups = groups.filter(|(group, (term, _))| is_selected(self, **group, *term));
        for requester in groups.flat_map(|(_, (_, queues))| queues.requesters()).collect::<Vec<_>>() {
            self.send_back(requester, false);
        }
    }

    /// Submits the attempts that are due. Call it after the last write of a turn was submitted, so that
    /// the attempts share its log entry.
    pub fn serve_parked(&mut self) {
        self.take_results();
        while let Some(&(until, requester)) = self.state.parked.deadlines.first()
            && until <= self.clock.now.mono
        {
            self.send_back(requester, false);
        }
        let Exchange { parked, outbound_buffers, spare, node, core, .. } = self.state;
        let (outbound_buffer, flights) =
            (&mut outbound_buffers[usize::from(core.0)], self.collector.flights());
        for group in std::mem::take(&mut parked.stirred) {
            let Some((_, queues)) = parked.groups.get_mut(&group) else { continue };
            let round = queues.begin_round();
            for requester in round {
                let request = queues.get_mut(requester).expect("a round consists of requests");
                let (operation, recipient) =
                    (request.operation.as_operation(), C::attempt(reply_to(requester)));
                let keyspace = Keyspace::of_database(request.database);
                if let Some(identity) = request.identity.filter(|_| operation.writes()) {
                    let (slot, mut builder) =
                        (flights.start(Some(group)), BatchBuilder::reuse(spare.take()).in_keyspace(keyspace));
                    flights.join(slot, recipient);
                    builder.push_operation(operation);
                    let mut batch =
                        builder.finish(Kind::Operations, Origin { node: *node, core: *core, slot });
                    batch.identify(&identity);
                    outbound_buffer.push_finished(group, slot, batch);
                } else if operation.writes() {
                    outbound_buffer.push_operation(
                        ((group, 0), keyspace),
                        operation,
                        recipient,
                        flights,
                        spare,
                    );
                } else {
                    let (read, mut buffer) = (Read::Operation { operation }, Vec::new());
                    let read = match request.database {
                        0 => read,
                        database => read.in_database(database, &mut buffer),
                    };
                    outbound_buffer.push_read((group, 0), &read, After::Proposed, recipient, flights);
                }
            }
        }
        self.execute_attempts();
    }

    /// Drops the requests of a remote requester that has disconnected, on every core.
    pub(super) fn forget_remote_requester(
        &mut self,
        remote_requester: CoreId,
        outbox: &mut pinion_runtime::Outbox,
    ) {
        let mut item = Vec::new();
        message::put_parking(&mut item, GroupId(0), 0, &Parking::Leave);
        for core in (0..self.state.cores).map(CoreId) {
            self.pass_requests(core, remote_requester, &item, outbox);
        }
    }
}

const fn reply_to((core, slot): Requester) -> ReplyTo {
    ReplyTo { core, slot, index: 0 }
}
