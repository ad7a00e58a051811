//! Sends batches of queries to other cores and nodes, and collects their results.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use pinion_io::Mono;
use pinion_protocol::bus::{Item, Items, Packet};
use pinion_runtime::Outbox;
use pinion_script::Answer;
use pinion_shard::traffic::HeatMap;
use pinion_state::CoreId;

use super::delivery::Recipient;
use super::interest::Selection;
use super::queries::Waiter;
use super::{Bus, Context, LinkSet, encoded};

/// A reply waits this long for another node.
pub(super) const PEER_MILLIS_MAX: u64 = 500;
/// The bytes of names in the results of one batch.
const NAME_BYTES_MAX: usize = 16 << 20;
/// What a name costs besides its bytes.
const NAME_OVERHEAD_BYTES: usize = 48;
/// A lower cost of a query is not reported. The bytes of the window are then the tighter limit.
const REPORTED_STEPS_MIN: u64 = 256;

/// The merged results of a batch, by the number of the query.
#[derive(Default)]
pub(super) struct Results {
    counts: BTreeMap<u32, u64>,
    names: BTreeMap<u32, BTreeSet<Vec<u8>>>,
    name_bytes: usize,
    pub maps: BTreeMap<u32, HeatMap>,
    /// What a query costs the busiest core.
    pub query_steps: u64,
}

impl Results {
    pub fn count(&self, query: u32) -> u64 {
        self.counts.get(&query).copied().unwrap_or(0)
    }

    pub fn names(&self, query: u32) -> Option<&BTreeSet<Vec<u8>>> {
        self.names.get(&query)
    }

    pub fn add(&mut self, query: u32, count: u64) {
        if count > 0 {
            let sum = self.counts.entry(query).or_default();
            *sum = sum.saturating_add(count);
        }
    }

    pub fn add_name(&mut self, query: u32, name: &[u8]) {
        if self.name_bytes > NAME_BYTES_MAX {
            self.add(query, 1);
        } else if self.names.entry(query).or_default().insert(name.to_vec()) {
            self.name_bytes += name.len() + NAME_OVERHEAD_BYTES;
        }
    }

    fn merge(&mut self, results: Items<'_>) {
        for result in results.iter() {
            match result {
                Item::Counted { query, count } => self.add(query, count),
                Item::Named { query, name } => self.add_name(query, name),
                Item::Cost { steps } => self.query_steps = self.query_steps.max(steps),
                Item::Loaded { query, map } => {
                    self.maps.get_mut(&query).into_iter().for_each(|own| own.add_encoded(map))
                }
                _ => {}
            }
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.counts.iter().for_each(|(&query, &count)| Item::Counted { query, count }.put(&mut out));
        for (&query, names) in &self.names {
            names.iter().for_each(|name| Item::Named { query, name }.put(&mut out));
        }
        for (&query, map) in &self.maps {
            let mut encoded = Vec::new();
            map.encode(&mut encoded);
            Item::Loaded { query, map: &encoded }.put(&mut out);
        }
        if self.query_steps >= REPORTED_STEPS_MIN {
            Item::Cost { steps: self.query_steps }.put(&mut out);
        }
        out
    }
}

/// Who waits for the results of a batch.
pub(super) enum Origin {
    Clients {
        waiters: Vec<Waiter>,
        bytes: usize,
        queries: u32,
    },
    /// A core of another node, and its ticket.
    RemoteRequester(CoreId, u64),
    /// A script that counts receivers. `is_partial` says that some may be missing.
    Script {
        answer: Answer<u64>,
        is_partial: bool,
    },
}

/// A batch whose results are incomplete.
pub(super) struct Pending {
    origin: Origin,
    results: Results,
    /// The cores of this node that have not answered.
    cores: usize,
    /// The links that have not answered.
    peers: LinkSet,
    deadline: Mono,
}

impl Bus {
    /// The deadline and the missing links of the oldest batch that waits for another node.
    pub(super) fn first_awaiting_peers(&self) -> Option<(Mono, &LinkSet)> {
        self.pending
            .values()
            .find(|pending| !pending.peers.is_empty())
            .map(|pending| (pending.deadline, &pending.peers))
    }

    pub(super) const fn next_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }
}

impl Context<'_> {
    /// Sends a batch to the siblings with subscribers, or to all. Returns to how many it went.
    pub(super) fn ask_siblings(
        &mut self,
        ask: Packet<'_>,
        bytes: usize,
        asks_all: bool,
        outbox: &mut Outbox,
    ) -> usize {
        let (audience, own) = (self.bus.audience.snapshot().clone(), self.bus.core.0);
        let mut asked = 0;
        for core in
            (0..self.bus.cores).filter(|core| *core != own && (asks_all || audience.messages.contains(core)))
        {
            if self.has_transit_room(bytes) {
                self.send_to_sibling(CoreId(core), ask, outbox);
                asked += 1;
            } else {
                self.connections.router.counters.pubsub_drops += 1;
            }
        }
        asked
    }

    /// Sends each node the part of a batch that it needs, if the queue of its link is at most `quarters`
    /// full. Returns the links on which something was sent.
    pub(super) fn ask_peers(&mut self, ticket: u64, queries: Items<'_>, quarters: usize) -> LinkSet {
        if self.bus.peers.up.is_empty() {
            return LinkSet::new();
        }
        self.keep_leases();
        let peering = self.cluster.peering.as_mut().expect("it has links");
        let ask = |queries: Items<'_>| encoded(Packet::Ask { ticket, is_foreign: true, queries });
        let (whole, selection) = (LazyCell::new(|| ask(queries)), Selection::of(queries));
        let bytes_max = peering.links.queue_bytes_max() / 4 * quarters;
        let mut asked = LinkSet::new();
        for &place in &self.bus.peers.up {
            let filter = self.bus.interests.holder.filter(place, self.clock.now.mono);
            let packet = match filter.and_then(|filter| selection.part_for(filter)) {
                None => &*whole,
                Some(part) if part.is_empty() => continue,
                Some(part) => &ask(Items(&part)),
            };
            if peering.links.send_bus(place, bytes_max, packet) {
                asked.insert(place);
            } else {
                self.connections.router.counters.pubsub_drops += 1;
            }
        }
        asked
    }

    /// Sends the keyspace events of this turn. They need no answer.
    pub(super) fn send_events(&mut self, outbox: &mut Outbox) {
        let events = std::mem::take(&mut self.connections.router.feed.events);
        let queries = Items(&events);
        self.ask_siblings(Packet::Ask { ticket: 0, is_foreign: false, queries }, events.len(), false, outbox);
        self.ask_peers(0, queries, 2);
        self.evaluate(queries, false, Results::default(), Recipient::Nobody, outbox);
    }

    /// Sends the queries of this core's clients.
    pub(super) fn send_batch(&mut self, outbox: &mut Outbox) {
        let (batch, ticket) = (std::mem::take(&mut self.bus.open), self.bus.next_ticket());
        let (queries, bytes) = (Items(&batch.queries), batch.queries.len());
        let ask = Packet::Ask { ticket, is_foreign: false, queries };
        let siblings = self.ask_siblings(ask, bytes, batch.needs_all_cores, outbox);
        let peers = if batch.needs_peers { self.ask_peers(ticket, queries, 3) } else { LinkSet::new() };
        self.bus.admission.note_sent(batch.count, bytes);
        let origin = Origin::Clients { waiters: batch.waiters, bytes, queries: batch.count };
        let results = self.survey(queries, false);
        self.collect((ticket, origin), (queries, results), (siblings, peers), outbox);
    }

    /// Runs a batch on this core, and waits for that and for the siblings and links that were asked.
    pub(super) fn collect(
        &mut self,
        (ticket, origin): (u64, Origin),
        (queries, results): (Items<'_>, Results),
        (siblings, mut peers): (usize, LinkSet),
        outbox: &mut Outbox,
    ) {
        peers.retain(|place| !self.bus.peers.late.contains(place));
        let (is_foreign, deadline) =
            (matches!(origin, Origin::RemoteRequester(..)), self.clock.now.mono.plus_millis(PEER_MILLIS_MAX));
        let has_subscribers = !self.connections.subscriptions.is_empty();
        let cores = siblings + usize::from(has_subscribers);
        self.await_results(ticket, Pending { origin, results, cores, peers, deadline });
        if has_subscribers {
            self.evaluate(queries, is_foreign, Results::default(), Recipient::Own(ticket), outbox);
        }
    }

    /// Passes the batch of another node to the cores of this one.
    pub(super) fn relay(
        &mut self,
        remote_requester: CoreId,
        its_ticket: u64,
        queries: Items<'_>,
        outbox: &mut Outbox,
    ) {
        let Some(connection) = self.links().and_then(|links| links.origin_of(remote_requester)) else {
            return;
        };
        let queries = self.unless_overtaken(connection, queries);
        let ticket = if its_ticket == 0 { 0 } else { self.bus.next_ticket() };
        let ((node, core), Mono(since)) = connection;
        let ask = Packet::Relay { ticket, node, core, since, queries };
        let results = self.survey(queries, true);
        let siblings = self.ask_siblings(ask, queries.0.len(), !results.maps.is_empty(), outbox);
        if ticket == 0 {
            return self.evaluate(queries, true, results, Recipient::Nobody, outbox);
        }
        let origin = Origin::RemoteRequester(remote_requester, its_ticket);
        self.collect((ticket, origin), (queries, results), (siblings, LinkSet::new()), outbox);
    }

    /// Drops the queries of a connection whose successor has already brought some. After a failed dial, a peer
    /// may connect to another core. The messages that a stalled core still holds would then follow newer ones.
    pub(super) fn unless_overtaken<'q>(
        &mut self,
        (from, since): ((u64, u16), Mono),
        queries: Items<'q>,
    ) -> Items<'q> {
        let newest = &mut self.bus.newest_connections;
        if !newest.contains_key(&from) {
            let members = self.groups.cluster_members();
            newest.retain(|(node, _), _| members.has(pinion_state::NodeId(*node)));
        }
        let newest = newest.entry(from).or_default();
        *newest = since.max(*newest);
        if since == *newest {
            return queries;
        }
        self.connections.router.counters.pubsub_drops += 1;
        Items(&[])
    }

    pub(super) fn answer_sibling(
        &mut self,
        core: CoreId,
        ticket: u64,
        is_foreign: bool,
        queries: Items<'_>,
        outbox: &mut Outbox,
    ) {
        let recipient = if ticket == 0 { Recipient::Nobody } else { Recipient::Sibling(core, ticket) };
        self.evaluate(queries, is_foreign, self.survey(queries, is_foreign), recipient, outbox);
    }

    /// Takes the answer that came on a link, or from a core of this node.
    pub(super) fn take_answer(&mut self, link: Option<usize>, ticket: u64, results: Items<'_>) {
        if let Some(place) = link {
            self.bus.peers.late.remove(&place);
        }
        let Some(mut pending) = self.bus.pending.remove(&ticket) else { return };
        if link.is_none_or(|place| pending.peers.remove(&place)) {
            pending.cores -= usize::from(link.is_none());
            pending.results.merge(results);
        }
        self.await_results(ticket, pending);
    }

    /// Stops waiting for the links that have missed a deadline.
    pub(super) fn expire_batches(&mut self) {
        while let Some((deadline, links)) = self.bus.first_awaiting_peers()
            && deadline <= self.clock.now.mono
        {
            let links = links.clone();
            self.bus.peers.late.extend(&links);
            self.stop_awaiting(&links);
        }
    }

    /// Completes batches without the answers of some links.
    pub(super) fn stop_awaiting(&mut self, links: &LinkSet) {
        for (ticket, mut pending) in std::mem::take(&mut self.bus.pending) {
            if let Origin::Script { is_partial, .. } = &mut pending.origin {
                *is_partial |= !pending.peers.is_disjoint(links);
            }
            pending.peers.retain(|place| !links.contains(place));
            self.await_results(ticket, pending);
        }
    }

    /// Keeps a batch that lacks answers, and completes any other.
    fn await_results(&mut self, ticket: u64, pending: Pending) {
        if pending.cores > 0 || !pending.peers.is_empty() {
            self.bus.pending.insert(ticket, pending);
            return;
        }
        let Pending { origin, results, .. } = pending;
        match origin {
            Origin::RemoteRequester(remote_requester, ticket) => {
                self.send_to_remote_requester(
                    remote_requester,
                    Packet::Answer { ticket, results: Items(&results.encode()) },
                );
            }
            Origin::Script { answer, is_partial } => answer.give(results.count(0).max(is_partial.into())),
            Origin::Clients { waiters, bytes, queries } => {
                let receivers = results.counts.values().fold(0u64, |sum, count| sum.saturating_add(*count));
                self.bus.fan_out = (receivers / u64::from(queries.max(1))) as usize;
                self.bus.admission.note_answered(queries, bytes, results.query_steps, self.clock.now.mono);
                self.reply(waiters, &results);
            }
        }
    }
}
