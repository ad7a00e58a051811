//! The bus: delivers messages, keyspace events and invalidations to the cores of all nodes.
//!
//! A core sends the queries of a turn as one batch: to its siblings that have subscribers, and to
//! each other node that may have one, where one core relays it in the same way. The results return along the same
//! paths and are merged. Every path is first in, first out. `docs/internals/blocking-and-pubsub.md` states
//! the guarantees.
//!
//! | module | job |
//! |---|---|
//! | `queries` | turns commands into queries, and results into replies |
//! | `admission` | limits the unanswered queries by their cost |
//! | `batches` | sends batches and collects their results |
//! | `delivery`, `matching` | run queries on this core's subscriptions, within a budget for each turn |
//! | `receivers` | counts receivers for scripts |
//! | `interest` | tells other nodes which messages this one needs |
//! | `changes` | routes changed keys and redirected invalidations |
//! | `load` | heat maps, which the bus also collects |
//! | `setting` | spreads `notify-keyspace-events` through the cluster |

mod admission;
mod batches;
mod changes;
mod delivery;
mod interest;
pub mod load;
mod matching;
mod queries;
mod receivers;
mod setting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use admission::Admission;
use batches::Pending;
use delivery::Backlog;
use interest::Interests;
use pinion_cluster::exchange::message;
use pinion_cluster::routing::Cluster;
use pinion_cluster::routing::peers::links::{BusPeer, Links};
use pinion_config::{Live, Notifications};
use pinion_io::Mono;
use pinion_io::collect::CollectTree as _;
use pinion_mesh::publish::Seen;
use pinion_metrics::TurnClock;
use pinion_protocol::bus::{Filter, Packet};
use pinion_runtime::Outbox;
use pinion_shard::Groups;
use pinion_state::{CoreId, EventClass, Interest, NodeId};
use queries::Batch;
pub use receivers::Count;
use receivers::Counts;

use crate::connection::Connections;

/// A core's subscriptions may take this fraction of its share of the memory, and its tracked keys too.
const TABLE_PART_OF: u64 = 32;
/// The same limit in bytes if the memory is not limited.
const TABLE_BYTES_DEFAULT: usize = 64 << 20;

/// The cores of a node that want to hear from the bus.
#[derive(Clone, Debug, Default)]
pub struct Audience {
    /// Those with subscribers.
    messages: BTreeSet<u16>,
    /// Those with tracking clients, or that relay changes to another node.
    changes: BTreeSet<u16>,
    /// The messages that each core needs from other nodes.
    core_filters: BTreeMap<u16, Arc<Filter>>,
    /// Their union.
    filter: Arc<Filter>,
    /// Those that have granted leases on it.
    grantors: BTreeSet<u16>,
}

/// Where a packet came from.
#[derive(Clone, Copy)]
enum Source {
    Sibling(CoreId),
    Peer(BusPeer),
}

/// The places of some links.
type LinkSet = BTreeSet<usize>;

/// The state of the links to other nodes. Every set is a part of `up`.
#[derive(Default)]
struct Peers {
    up: LinkSet,
    /// They have missed a deadline, and are not waited for until they answer again.
    late: LinkSet,
    /// They were asked for their changed keys.
    tracked: LinkSet,
    /// They have the current version of the setting.
    informed: LinkSet,
}

/// One core's end of the bus.
pub struct Bus {
    node: NodeId,
    core: CoreId,
    cores: u16,
    /// The limit on this core's subscriptions, and on its tracked keys.
    pub table_bytes_max: usize,
    audience: Seen<Audience>,
    /// Whether this core has entered itself for messages, and for changes.
    listens: [bool; 2],
    /// The queries of this turn.
    open: Batch,
    /// The batches whose results are incomplete, by ticket.
    pending: BTreeMap<u64, Pending>,
    last_ticket: u64,
    /// For each core of another node, when the newest connection that has brought a batch was accepted.
    newest_connections: BTreeMap<(u64, u16), Mono>,
    admission: Admission,
    backlog: Backlog,
    counts: Counts,
    /// Receivers per query in the last batch.
    fan_out: usize,
    peers: Peers,
    interests: Interests,
    /// The newest value of `notify-keyspace-events` that this core knows.
    setting: Notifications,
    /// The version of it that `peers.informed` refers to.
    informed_version: (u64, u64),
    /// CLIENT TRACKING ON commands that are not answered yet.
    starting_trackers: usize,
    /// A hash of the leader and the term of each data group.
    leaders_hash: u64,
    /// Whether changed keys were dropped, so that siblings must flush.
    owes_flush: bool,
}

impl Bus {
    pub fn new(node: NodeId, core: CoreId, cores: u16, memory_bytes: u64, audience: Seen<Audience>) -> Self {
        let share = (memory_bytes / u64::from(cores) / TABLE_PART_OF) as usize;
        Self {
            node,
            core,
            cores,
            table_bytes_max: if memory_bytes == 0 { TABLE_BYTES_DEFAULT } else { share },
            audience,
            listens: [false; 2],
            open: Batch::default(),
            pending: BTreeMap::new(),
            last_ticket: 0,
            newest_connections: BTreeMap::new(),
            admission: Admission::default(),
            backlog: Backlog::default(),
            counts: Counts::default(),
            fan_out: 0,
            peers: Peers::default(),
            interests: Interests::default(),
            setting: Notifications::default(),
            informed_version: (0, 0),
            starting_trackers: 0,
            leaders_hash: 0,
            owes_flush: false,
        }
    }

    /// Changes the node's audience, and takes the result. `change` also gets the number of this core.
    fn update_audience(&mut self, change: impl FnOnce(&mut Audience, u16)) {
        let Ok(()) = self.audience.published().update(|old| {
            let mut new = old.clone();
            change(&mut new, self.core.0);
            Ok::<_, std::convert::Infallible>(new)
        });
        self.audience.look();
    }

    /// When the bus needs the next turn.
    pub fn next_deadline(&self, now: Mono) -> Option<Mono> {
        if self.admission.is_due || !self.backlog.is_empty() {
            return Some(now);
        }
        let retry = self.owes_flush.then(|| now.plus_millis(changes::RETRY_MILLIS));
        let peers = self.first_awaiting_peers().map(|(deadline, _)| deadline);
        peers.into_iter().chain(retry).chain(self.counts.next_deadline()).min()
    }
}

/// The bus together with the parts that it borrows.
pub struct Context<'a> {
    pub bus: &'a mut Bus,
    pub connections: &'a mut Connections,
    pub cluster: &'a mut Cluster,
    pub live: &'a Seen<Live>,
    pub clock: &'a TurnClock,
    pub groups: &'a Groups,
}

impl Context<'_> {
    /// Tells the groups which changes to report in this turn.
    #[inline]
    pub fn begin_turn(&mut self) {
        self.bus.audience.look();
        self.follow_interest();
    }

    #[inline]
    fn follow_interest(&mut self) {
        let (feed, classes) = (&mut self.connections.router.feed, self.live.notifications.classes);
        feed.classes = classes;
        let events =
            classes.is_on() && (self.cluster.peering.is_some() || !self.bus.audience.messages.is_empty());
        let new_keys = events && classes.contains(EventClass::New);
        let expiry = events && (classes.contains(EventClass::Expired) || classes.contains(EventClass::Hash));
        feed.interest = Interest { events, new_keys, expiry, keys: !self.bus.audience.changes.is_empty() };
    }

    /// Enters this core in the audience, or removes it. Call it before the groups apply entries, and
    /// before a subscription is confirmed.
    #[inline]
    pub fn follow_listeners(&mut self) {
        let relays = self
            .cluster
            .peering
            .as_ref()
            .is_some_and(|it| it.links.tracking_remote_requesters().next().is_some());
        let listens = [!self.connections.subscriptions.is_empty(), self.has_trackers() || relays];
        if listens != self.bus.listens {
            self.publish_audience(listens);
        }
        self.follow_interest();
    }

    #[cold]
    fn publish_audience(&mut self, listens: [bool; 2]) {
        self.bus.update_audience(|new, core| {
            for (cores, listens) in [&mut new.messages, &mut new.changes].into_iter().zip(listens) {
                _ = if listens { cores.insert(core) } else { cores.remove(&core) };
            }
        });
        self.bus.listens = listens;
    }

    fn has_trackers(&self) -> bool {
        !self.connections.trackers.is_empty() || self.bus.starting_trackers > 0
    }

    /// Sends what this turn has produced. Call it before the turn's replies leave for other cores
    /// and nodes: a change must arrive before the reply to its write.
    #[inline]
    pub fn flush(&mut self, outbox: &mut Outbox) {
        if self.live.notifications.is_new {
            self.stamp_setting();
        }
        if self.cluster.peering.is_some() {
            self.follow_links(outbox);
        }
        let feed = &self.connections.router.feed;
        if !feed.changes.is_empty() || self.bus.owes_flush {
            self.send_changes(outbox);
        }
        if !self.bus.backlog.is_empty() {
            self.run_backlog(outbox);
        }
        if !self.connections.router.feed.events.is_empty() {
            self.send_events(outbox);
        }
        if !self.connections.router.feed.committed.is_empty() {
            self.take_committed();
        }
        if self.bus.admission.is_due {
            self.release_held(outbox);
        }
        if !self.bus.open.is_empty() {
            self.send_batch(outbox);
        }
        if !self.bus.counts.is_empty() {
            self.follow_counts(outbox);
        }
    }

    fn follow_links(&mut self, outbox: &mut Outbox) {
        let Some(peering) = &self.cluster.peering else { return };
        let (peers, mut new) = (&mut self.bus.peers, LinkSet::new());
        if !peering.links.bus_links().eq(peers.up.iter().copied()) {
            let up: LinkSet = peering.links.bus_links().collect_tree();
            let lost = &peers.up - &up;
            new = &up - &peers.up;
            *peers = Peers {
                late: &peers.late & &up,
                tracked: &peers.tracked & &up,
                informed: &peers.informed & &up,
                up,
            };
            if !lost.is_empty() {
                self.connections.invalidate_all(false);
                self.stop_awaiting(&lost);
                self.bus.interests.holder.forget(&lost);
            }
        }
        self.send_setting();
        self.track_peers(&new);
        self.expire_batches();
        if self.clock.now.mono >= self.bus.interests.due {
            self.follow_interests(outbox);
        }
    }

    fn links(&mut self) -> Option<&mut Links> {
        self.cluster.peering.as_mut().map(|peering| &mut peering.links)
    }

    /// Handles the packets that other nodes have just sent.
    pub fn take_peer_packets(&mut self, outbox: &mut Outbox) {
        for (from, packet) in std::mem::take(&mut self.connections.router.feed.packets) {
            self.take_packet(Source::Peer(from), &packet, outbox);
        }
    }

    /// Handles a packet of a sibling core.
    pub fn take_sibling_packet(&mut self, from: CoreId, packet: &[u8], outbox: &mut Outbox) {
        self.connections.router.transit.arrive_on_bus(packet.len());
        self.take_packet(Source::Sibling(from), packet, outbox);
    }

    fn take_packet(&mut self, from: Source, mut bytes: &[u8], outbox: &mut Outbox) {
        use BusPeer::{Link, RemoteRequester};
        use Source::{Peer, Sibling};
        match (Packet::take(&mut bytes), from) {
            (Some(Packet::Ask { ticket, is_foreign, queries }), Sibling(core)) => {
                self.answer_sibling(core, ticket, is_foreign, queries, outbox);
            }
            (Some(Packet::Relay { ticket, node, core, since, queries }), Sibling(sibling)) => {
                let queries = self.unless_overtaken(((node, core), Mono(since)), queries);
                self.answer_sibling(sibling, ticket, true, queries, outbox);
            }
            (Some(Packet::Ask { ticket, queries, .. }), Peer(RemoteRequester(remote_requester))) => {
                self.relay(remote_requester, ticket, queries, outbox);
            }
            (Some(Packet::Answer { ticket, results }), Sibling(_)) => self.take_answer(None, ticket, results),
            (Some(Packet::Answer { ticket, results }), Peer(Link(place))) => {
                self.take_answer(Some(place), ticket, results);
            }
            (Some(Packet::Changes { changes, .. }), Sibling(_)) => self.take_sibling_changes(changes),
            (Some(Packet::Changes { changes, .. }), Peer(Link(_))) => self.connections.invalidate(changes),
            (Some(Packet::Track { is_on, flush }), Peer(RemoteRequester(remote_requester))) => {
                self.track_for(remote_requester, is_on, flush)
            }
            (Some(Packet::Setting { classes, time_ms, node }), Peer(RemoteRequester(_))) => {
                self.adopt_setting(classes, (time_ms, node));
            }
            (Some(Packet::Redirect { from, to, keys }), Sibling(_)) => {
                self.take_redirect(from, to, keys, outbox)
            }
            (Some(Packet::Gone { from, to }), Sibling(_)) => self.connections.break_redirect(from, to),
            (Some(Packet::Lease { sent, version }), Peer(RemoteRequester(remote_requester))) => {
                self.grant_lease(remote_requester, sent, version, outbox);
            }
            (Some(Packet::Filter { sent, version, is_whole, difference }), Peer(Link(place))) => {
                self.take_filter(place, Mono(sent), version, is_whole, difference);
            }
            (Some(Packet::Announce { ticket }), Sibling(core)) => {
                self.take_announcement(core, ticket, outbox)
            }
            (Some(Packet::Announced { ticket }), Sibling(core)) => {
                self.take_confirmation(core, ticket, outbox)
            }
            (_, Peer(RemoteRequester(remote_requester))) => {
                self.links().into_iter().for_each(|links| links.turn_out(remote_requester))
            }
            (_, Peer(Link(place))) => self.links().into_iter().for_each(|links| links.reject(place)),
            (_, Sibling(core)) => panic!("core {core} sent a malformed packet on the bus"),
        }
    }

    /// Whether the memory for messages between cores has room for `bytes` more.
    fn has_transit_room(&self, bytes: usize) -> bool {
        self.connections.router.transit.has_room_on_bus(bytes)
    }

    fn send_to_sibling(&mut self, core: CoreId, packet: Packet<'_>, outbox: &mut Outbox) {
        let mut message = outbox.buffer();
        message::begin_bus(&mut message);
        let header_bytes = message.len();
        packet.put(&mut message);
        self.connections.router.transit.depart_on_bus(message.len() - header_bytes);
        outbox.message(core, message);
    }

    fn send_to_remote_requester(&mut self, remote_requester: CoreId, packet: Packet<'_>) {
        self.links().into_iter().for_each(|links| links.reply_bus(remote_requester, &encoded(packet)));
    }

    /// Sends a packet that is small and rare, so that it needs no room.
    fn send_control(&mut self, to: &LinkSet, packet: Packet<'_>) {
        for &place in to {
            self.links()
                .into_iter()
                .for_each(|links| _ = links.send_bus(place, usize::MAX, &encoded(packet)));
        }
    }
}

fn encoded(packet: Packet<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    packet.put(&mut bytes);
    bytes
}
