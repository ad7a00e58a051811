//! Sends operations to group leaders and collects their typed replies.
//!
//! The leader of a group is this core, a sibling core or another node. The caller need not know
//! which. The exchange knows neither RESP nor connections. A caller has three duties:
//!
//! 1. Queue operations with [`Exchange::write`], [`Exchange::operate`] and [`Exchange::read`]. Each
//!    names a [`Recipient`].
//! 2. Call [`Context::send`] and [`Context::execute_own`] once per turn, and pass incoming messages
//!    to the [`Context`].
//! 3. Implement [`Collector`], which receives exactly one reply per operation.
//!
//! | module | job |
//! |---|---|
//! | `outbound` | collects one turn's requests for one destination |
//! | `round` | collects the writes that this core logs as one step |
//! | `prepared` | sends the writes of pipelines to several groups, as rounds of prepared commands |
//! | `flight` | tracks requests until their replies arrive |
//! | `message` | encodes requests and replies |
//! | `forward` | exchanges requests with other nodes |
//! | `execute` | executes requests on the groups of this core |
//! | `local` | gives the coordinator direct access to those groups |
//! | `parking` | holds blocking requests until an attempt answers them |
//! | `retry` | keeps requests, and sends them again after a refusal or a failure |
//! | `responder` | returns replies to other cores and nodes |

pub mod execute;
pub mod flight;
pub mod forecast;
mod forward;
mod local;
pub mod message;
pub mod outbound;
pub mod parking;
pub mod prepared;
mod responder;
pub mod retry;
pub mod round;

use execute::Executor;
use flight::{Flights, Recipient};
use forward::Forwarder;
use message::{Changed, Item, Items};
use outbound::{OutboundBuffer, Spare, Written};
use parking::Parked;
use pinion_io::planted;
use pinion_metrics::TurnClock;
use pinion_metrics::counters::Counters;
use pinion_metrics::stages::Stage;
use pinion_runtime::{ConnId, Outbox};
use pinion_shard::After;
use pinion_shard::{Freshness, Groups};
use pinion_state::operation::Operation;
use pinion_state::{
    Command, CoreId, Keyspace, NodeId, Origin, Read, Replies, Reply, ReplyError, ReplyTo, Since,
};
use pinion_wal::GroupId;
use prepared::Rounds;
pub use responder::Responder;

use crate::routing::Cluster;
use crate::routing::peers::Neighbours;
use crate::routing::peers::links::BusPeer;
use crate::routing::route::{Route, argument_bytes};

/// Receives the replies to this core's operations.
///
/// Groups reply synchronously through [`Replies`], and a reply borrows its bytes from the group. The
/// collector therefore stores the flight table and the responder, so that it can route a reply
/// without a copy. It passes every reply for another core or node to the responder.
pub trait Collector: Replies {
    /// Identifies the recipient of a reply.
    type Recipient: Recipient;

    /// The recipient of an attempt at the blocking request that is answered at `to`.
    fn attempt(to: ReplyTo) -> Self::Recipient;

    /// The flights of this core, and its replies to other cores and nodes.
    fn in_flight(&mut self) -> (&mut Flights<Self::Recipient>, &mut Responder);

    /// The rounds of this core, and its flights.
    fn rounds(&mut self) -> (&mut Rounds<Self::Recipient>, &mut Flights<Self::Recipient>);

    /// Takes back a command of a window that no group has executed. It must run after the earlier ones of its connection.
    fn return_command(&mut self, flight: u32, index: u32, keyspace: Keyspace, operation: Operation<'_>);

    /// Learns that a validated read takes effect later than it was sent. Its reply follows.
    fn note_changed(&mut self, changed: Changed);

    /// The counters of this core.
    fn counters(&mut self) -> &mut Counters;

    /// Delivers a reply, or one element of an array reply, to its recipient.
    fn deliver(&mut self, flight: u32, index: u32, reply: Reply<'_>);

    /// Delivers a reply from another node, with `rest` bytes left in its packet. Returns false, and
    /// delivers nothing, if the reply is unexpected or malformed.
    fn deliver_from(&mut self, link: usize, flight: u32, index: u32, reply: Reply<'_>, rest: usize) -> bool;

    /// Takes a packet of the pub/sub bus from another node, in its order among the replies.
    fn take_bus_packet(&mut self, from: BusPeer, body: &[u8]);

    /// The connection for which a recipient is waiting.
    fn conn_of(&mut self, recipient: Self::Recipient) -> Option<ConnId>;

    /// The same for a recipient whose reply can be revoked. It may have been answered.
    fn revocable(recipient: Self::Recipient) -> Option<ConnId>;

    /// Takes back a reply of `flight` that waits for an earlier one. Returns whether it did.
    fn revoke(&mut self, flight: u32, recipient: Self::Recipient) -> bool;

    /// Whether an array reply still lacks elements.
    fn is_open(&self) -> bool;

    /// Fails an array reply whose remaining elements will not arrive.
    fn end_open(&mut self);

    #[inline]
    fn flights(&mut self) -> &mut Flights<Self::Recipient> {
        self.in_flight().0
    }

    #[inline]
    fn responder(&mut self) -> &mut Responder {
        self.in_flight().1
    }

    /// Fails every outstanding request of a flight.
    fn give_up(&mut self, flight: u32, error: ReplyError) {
        for index in self.flights().awaited(flight) {
            self.deliver(flight, index, Reply::Error(error));
        }
    }

    /// Records that a flight of any core passed a stage here.
    fn mark(&mut self, core: CoreId, flight: u32, stage: Stage, ticks: u64) {
        let (flights, responder) = self.in_flight();
        responder.mark(flights, core, flight, stage, ticks);
    }

    /// Records the timestamps of what the groups did between `begun` and `now`.
    fn mark_answered(&mut self, begun: u64, now: u64) {
        let (flights, responder) = self.in_flight();
        responder.mark_answered(flights, begun, now);
    }
}

/// The operations that one core is sending or executing.
pub struct Exchange {
    node: NodeId,
    core: CoreId,
    cores: u16,
    /// This turn's requests: one entry per core of this node, then one per link.
    outbound_buffers: Vec<OutboundBuffer>,
    round: round::Round,
    spare: Spare,
    executor: Executor,
    forwarder: Forwarder,
    parked: Parked,
}

impl Exchange {
    pub fn new(node: NodeId, core: CoreId, cores: u16, neighbours: Option<&Neighbours>) -> Self {
        Self {
            node,
            core,
            cores,
            outbound_buffers: (0..cores).map(|_| OutboundBuffer::default()).collect(),
            round: round::Round::new(),
            spare: Spare::default(),
            executor: Executor::default(),
            forwarder: neighbours.map(Forwarder::new).unwrap_or_default(),
            parked: Parked::default(),
        }
    }

    /// Queues a write for the leader of a group. Returns its position in this turn's batch.
    #[inline]
    pub fn write<W: Recipient>(
        &mut self,
        cluster: &Cluster,
        route: Route,
        keyspace: Keyspace,
        command: &Command<'_>,
        recipient: W,
        flights: &mut Flights<W>,
    ) -> Written {
        let destination = self.destination(cluster, route);
        let bytes = argument_bytes(command);
        self.outbound_buffers[destination].push_write(
            ((route.group, cluster.routes.epoch_of(route.group)), keyspace),
            command,
            bytes,
            recipient,
            flights,
            &mut self.spare,
        )
    }

    /// Like [`Exchange::write`], for an operation that writes. Send any other operation as a read.
    pub fn operate<W: Recipient>(
        &mut self,
        cluster: &Cluster,
        route: Route,
        keyspace: Keyspace,
        operation: Operation<'_>,
        recipient: W,
        flights: &mut Flights<W>,
    ) -> Written {
        let destination = self.destination(cluster, route);
        self.outbound_buffers[destination].push_operation(
            ((route.group, cluster.routes.epoch_of(route.group)), keyspace),
            operation,
            recipient,
            flights,
            &mut self.spare,
        )
    }

    /// Queues a read for the leader of a group.
    #[inline]
    pub fn read<W: Recipient>(
        &mut self,
        cluster: &Cluster,
        route: Route,
        read: &Read<'_>,
        recipient: W,
        flights: &mut Flights<W>,
    ) {
        self.read_in_epoch(cluster, (route, cluster.routes.epoch_of(route.group)), read, recipient, flights);
    }

    /// Like [`Exchange::read`], for a caller that has chosen the group by routes of its own.
    #[inline]
    pub fn read_in_epoch<W: Recipient>(
        &mut self,
        cluster: &Cluster,
        (route, epoch): (Route, u64),
        read: &Read<'_>,
        recipient: W,
        flights: &mut Flights<W>,
    ) {
        let (destination, target) = (self.destination(cluster, route), (route.group, epoch));
        let joined =
            self.outbound_buffers[destination].push_read(target, read, After::Nothing, recipient, flights);
        if recipient.is_retried() {
            flights.retries.keep_read(joined, target, read, recipient, None);
        }
    }

    /// Queues the archive of a read that is not retried. It takes effect now, unless the collector [is
    /// told](Collector::note_changed) otherwise. Returns its flight and its index there.
    #[inline]
    pub fn read_validated<W: Recipient>(
        &mut self,
        cluster: &Cluster,
        (place, since): (u32, Since),
        archive: &[u8],
        recipient: W,
        flights: &mut Flights<W>,
    ) -> (u32, u32) {
        let destination = self.destination(cluster, cluster.routes.at(place));
        // No entry is applied before this core executes its own reads.
        let since = if destination == usize::from(self.core.0) { Since::NOW } else { since };
        let outbound_buffer = &mut self.outbound_buffers[destination];
        let flight = *outbound_buffer.read_flight.get_or_insert_with(|| flights.start(None));
        let joined = (flight, flights.join(flight, recipient));
        message::put_validated_read(
            &mut outbound_buffer.reads,
            cluster.routes.target_at(place),
            joined,
            since,
            archive,
        );
        joined
    }

    /// Queues a read for this node's replica of a group. A retry goes to the leader.
    pub fn read_on_replica<W: Recipient>(
        &mut self,
        cluster: &Cluster,
        route: Route,
        read: &Read<'_>,
        freshness: Freshness,
        recipient: W,
        flights: &mut Flights<W>,
    ) {
        let target = (route.group, cluster.routes.epoch_of(route.group));
        let outbound_buffer = &mut self.outbound_buffers[usize::from(route.core.0)];
        message::put_freshness(&mut outbound_buffer.reads, freshness);
        let joined = outbound_buffer.push_read(target, read, After::Nothing, recipient, flights);
        flights.retries.keep_read(joined, target, read, recipient, None);
    }

    /// Queues a read for the replica of a group on the node of `link`, or else on this node. It is not retried.
    pub fn read_over_link<W: Recipient>(
        &mut self,
        cluster: &Cluster,
        (link, group): (Option<usize>, GroupId),
        read: &Read<'_>,
        recipient: W,
        flights: &mut Flights<W>,
    ) {
        let destination = link.map_or_else(
            || cluster.routes.of_group(group).core.0.into(),
            |link| usize::from(self.cores) + link,
        );
        self.outbound_buffers[destination].push_read((group, 0), read, After::Nothing, recipient, flights);
    }

    /// The index in `outbound_buffers` of the core or node that leads a group.
    #[inline]
    fn destination(&mut self, cluster: &Cluster, route: Route) -> usize {
        let link = cluster.peering.as_ref().and_then(|peering| self.forwarder.link_for(route.group, peering));
        link.map_or(route.core.0.into(), |link| usize::from(self.cores) + link)
    }

    /// The address for the replies of a flight.
    const fn origin(&self, flight: u32) -> Origin {
        Origin { node: self.node, core: self.core, slot: flight }
    }

    /// Whether operations are queued for the groups of this core.
    pub fn has_local_requests(&self) -> bool {
        !self.outbound_buffers[usize::from(self.core.0)].is_empty()
    }

    /// Whether operations are queued for any core or node.
    pub fn has_requests(&self) -> bool {
        !self.outbound_buffers.iter().all(OutboundBuffer::is_empty)
    }

    /// Whether requests of other cores wait for the next turn.
    pub fn has_postponed(&self) -> bool {
        !self.executor.postponed.is_empty()
    }

    /// Asserts the invariants that hold between turns.
    pub fn check(&self) {
        assert!(!self.has_requests(), "a departure was left behind");
        assert!(self.executor.foreign.is_empty() && self.round.is_empty());
    }
}

/// The exchange together with the parts that it borrows.
pub struct Context<'a, C> {
    pub state: &'a mut Exchange,
    /// The groups of this core.
    pub owner: &'a mut Groups,
    pub cluster: &'a mut Cluster,
    pub clock: &'a TurnClock,
    pub collector: &'a mut C,
}

impl<C: Collector> Context<'_, C> {
    /// Sends the queued operations to other cores and nodes. `parsed` is the tick count at which
    /// the caller finished queuing. [`Context::execute_own`] executes those for this core.
    pub fn send(&mut self, parsed: u64, outbox: &mut Outbox) {
        let now = self.clock.now.mono;
        let has_due_retries = self.retries().next_deadline().is_some_and(|due| due <= now);
        if has_due_retries {
            self.resend_reads();
            self.acknowledge_replies();
        }
        for flight in self.state.outbound_buffers.iter().flat_map(OutboundBuffer::flights) {
            // A resolve was parsed in an earlier turn.
            let timing = &mut self.collector.flights().get_mut(flight).timing;
            if timing.marks()[Stage::Parse as usize] == 0 {
                timing.mark(Stage::Parse, parsed);
            }
        }
        self.keep_batches();
        if self.retries().has_stalled() {
            self.resend_batches();
        }
        for index in 0..self.state.outbound_buffers.len() {
            let Exchange { node, core, cores, outbound_buffers, spare, .. } = self.state;
            if index == usize::from(core.0) || outbound_buffers[index].is_empty() {
                continue;
            }
            if let Some(link) = index.checked_sub((*cores).into()) {
                self.forward(link);
                continue;
            }
            let mut message = outbox.buffer();
            outbound_buffers[index].into_message(&mut message, *node, *core, spare);
            self.collector.counters().requests_forwarded += 1;
            if planted::is("message-delivered-twice") {
                outbox.message(CoreId(index as u16), message.clone());
            }
            outbox.message(CoreId(index as u16), message);
        }
    }

    /// Delivers the replies that a sibling core sent.
    pub fn take_sibling_replies(&mut self, items: Items<'_>) {
        for item in items {
            match item {
                Item::Reply { flight, index, reply } => self.collector.deliver(flight, index, reply),
                Item::Changed(changed) => self.collector.note_changed(changed),
                Item::Timing { flight, timing } => {
                    self.collector.flights().get_mut(flight).timing.merge(&timing)
                }
                Item::Read { .. } | Item::Batch { .. } | Item::Parking { .. } => {
                    unreachable!("replies hold no request")
                }
            }
        }
    }
}
