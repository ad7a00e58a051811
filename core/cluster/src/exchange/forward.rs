//! Forwards requests to groups that other nodes lead, and accepts the requests of other nodes.
//!
//! A forwarded request carries the term in which the sender believes the receiver leads. The
//! receiver rejects the request in any other term. So a delayed request cannot execute after a later
//! one that went to a new leader.
//!
//! When a link closes, its requests fail: reads with `TryAgain`, and writes with `Unknown`, because
//! they may have executed. [`Retries`] then sends them again. The link to an unresponsive node closes early if it loses a leadership.

use pinion_io::Mono;
use pinion_runtime::budget::memory_budget::OVERDRAFT_BYTES_MAX;
use pinion_runtime::{Event, Inbox, Outbox};
use pinion_shard::consensus::peer::Frame;
use pinion_state::{Batch, CoreId, FIRST_DATA_GROUP, NodeId, Origin, Read, Reply, ReplyError, ReplyTo};
use pinion_wal::{GroupId, Term};

use super::message::{self, Item, Items, Nonsense};
use super::parking::{Parking, Returned};
use super::{Collector, Context};
use crate::routing::peering::{LeaderLocation, Peering};
use crate::routing::peers::Neighbours;
use crate::routing::peers::breaker::Breaker;
use crate::routing::peers::links::{Links, News};

/// What a node owed when it lost a leadership is waited for so many milliseconds, also if it is heard: the core that has the request may
/// stand still beside the one that speaks. A leader that runs gives a write up sooner.
const OWED_MILLIS: u64 = 6_000;

/// The state of the requests that this core forwards to other nodes.
#[derive(Default)]
pub(super) struct Forwarder {
    /// The groups that this turn's requests address, by link.
    asked: Vec<Vec<GroupId>>,
    /// The circuit breaker of each link.
    breakers: Vec<Breaker>,
    /// The links that replied or failed in this turn. The breakers learn of them in the next turn,
    /// because a read must go to the same node as the write before it.
    outcomes: Vec<(usize, bool)>,
    /// No forwarded request expires before this time.
    due: Option<Mono>,
    /// What the links received and this core has not handled yet.
    news: Vec<News>,
    /// The limit on value bytes in one turn's replies to other nodes.
    reply_bytes_max: usize,
    /// The start of this turn.
    now: Mono,
}

impl Forwarder {
    pub fn new(neighbours: &Neighbours) -> Self {
        Self {
            reply_bytes_max: neighbours.unsent_bytes_max / 4 / neighbours.count().max(2)
                + OVERDRAFT_BYTES_MAX,
            ..Self::default()
        }
    }

    /// The link over which this turn forwards requests for `group`. `None`: they stay on this node.
    pub fn link_for(&mut self, group: GroupId, peering: &Peering) -> Option<usize> {
        let LeaderLocation { led, away } = peering.leader_of(group)?;
        let away = away.filter(|&away| !self.breakers[away].is_open(group, led.term, self.now))?;
        if !self.asked[away].contains(&group) {
            self.asked[away].push(group);
        }
        Some(away)
    }

    fn tell_breakers(&mut self, peering: &Peering) {
        for (place, has_replied) in self.outcomes.drain(..) {
            if has_replied {
                self.breakers[place].succeeded();
            } else {
                let there = peering.groups().filter(|(_, it)| it.away == Some(place));
                let mut led: Vec<_> = there.map(|(group, it)| (group, it.led.term)).collect();
                led.sort_unstable();
                self.breakers[place].failed(led, self.now);
            }
        }
    }
}

impl<C: Collector> Context<'_, C> {
    /// Expires overdue requests and fixes the leader view for this turn. Returns whether the view
    /// changed.
    pub fn refresh_leaders(&mut self) -> bool {
        let Some(peering) = &mut self.cluster.peering else { return false };
        let (forwarder, flights, now) =
            (&mut self.state.forwarder, self.collector.flights(), self.clock.now.mono);
        forwarder.now = now;
        forwarder.tell_breakers(peering);
        if forwarder.due.is_some_and(|due| due <= now) {
            let first = flights.first_due();
            forwarder.due = first.map(|(due, _)| due);
            if let Some((_, place)) = first.filter(|(due, _)| *due <= now) {
                peering.links.give_up(place);
            }
        }
        let has_changed = self.cluster.refresh(now, |place| {
            let until = now.plus_millis(OWED_MILLIS);
            let owes_replies = flights.call_in(place, until);
            if owes_replies {
                forwarder.due.get_or_insert(until);
            }
            owes_replies
        });
        if has_changed {
            self.cluster
                .peering
                .iter()
                .for_each(|peering| self.owner.set_unreachable(peering.links.unreachable()));
            self.make_room_for_links();
            self.follow_leaders();
            self.retries().wake();
        }
        has_changed
    }

    /// Extends the state that is kept per link. Links are added only when the leader view changes.
    fn make_room_for_links(&mut self) {
        let links = self.cluster.peering.as_ref().map_or(0, |peering| peering.links.places());
        self.state.forwarder.asked.resize_with(links, Vec::new);
        self.state.forwarder.breakers.resize_with(links, Breaker::default);
        self.state.outbound_buffers.resize_with(usize::from(self.state.cores) + links, Default::default);
        self.state.forwarder.asked.shrink_to_fit();
        self.state.forwarder.breakers.shrink_to_fit();
        self.state.outbound_buffers.shrink_to_fit();
    }

    /// Sends this turn's requests over the link `place`.
    pub(super) fn forward(&mut self, place: usize) {
        let Some(peering) = &mut self.cluster.peering else { return };
        let outbound_buffer = &mut self.state.outbound_buffers[usize::from(self.state.cores) + place];
        let flights: Vec<u32> = outbound_buffer.flights().collect();
        let mut items = self.state.spare.take();
        outbound_buffer.into_items(&mut items, self.state.node, self.state.core, &mut self.state.spare);
        let groups = std::mem::take(&mut self.state.forwarder.asked[place]);
        let term_of = |group| (group, peering.leader_of(group).map_or(0, |place| place.led.term.0));
        let groups: Vec<(GroupId, u64)> = groups.into_iter().map(term_of).collect();
        let left = peering.links.requests(place, items.len(), |out| {
            out.extend(u16::try_from(groups.len()).expect("groups are few").to_le_bytes());
            for (group, term) in groups {
                out.extend(group.0.to_le_bytes());
                out.extend(term.to_le_bytes());
            }
            out.extend_from_slice(&items);
        });
        self.state.spare.give(items);
        self.collector.counters().requests_forwarded += u64::from(left);
        for flight in flights {
            if left {
                self.collector.flights().ask(flight, place);
            } else {
                self.collector.give_up(flight, ReplyError::TryAgain);
            }
        }
    }

    /// Sends this turn's Raft frames and replies to other nodes, and maintains the links.
    pub fn flush_peers(&mut self, outbox: &mut Outbox) {
        self.announce_level();
        let Some(peering) = &mut self.cluster.peering else { return };
        let (now, per_micro) = (self.clock.ticks.now(), self.clock.ticks.per_micro());
        peering.follow_groups(self.owner, self.clock.now.mono);
        let room = self.state.forwarder.reply_bytes_max;
        let replies = self
            .collector
            .responder()
            .take_remote_requester_replies(room, |timing| timing.to_ages(now, per_micro));
        for (remote_requester, items) in replies {
            let host = peering.links.remote_requester_names().host_of(remote_requester);
            if host == self.state.core {
                send_replies(&mut peering.links, remote_requester, &items);
            } else {
                let mut message = outbox.buffer();
                message::put_replies_to(&mut message, remote_requester, &items);
                outbox.message(host, message);
            }
        }
        peering.links.look(self.clock.now.mono, outbox, &mut self.state.forwarder.news);
        peering.links.flush(outbox);
        self.take_news(outbox);
        let now = self.clock.counter();
        self.collector.mark_answered(now, now);
    }

    /// Call it before replies leave. A node then knows the feature level before it sees an effect of it.
    fn announce_level(&mut self) {
        if let Some(peering) = &mut self.cluster.peering {
            peering.links.announce_level(self.owner.cluster_view().level());
        }
    }

    /// Closes the links to all other nodes.
    pub fn leave_cluster(&mut self, outbox: &mut Outbox) {
        let Some(peering) = &mut self.cluster.peering else { return };
        peering.links.stop(self.clock.now.mono, outbox, &mut self.state.forwarder.news);
        self.state.forwarder.news.clear();
    }

    /// Takes an event that is about another node.
    pub fn take_peer_event(&mut self, event: Event, inbox: &Inbox, outbox: &mut Outbox) -> bool {
        let Some(peering) = &mut self.cluster.peering else { return false };
        let taken =
            peering.links.take(event, inbox, self.clock.now.mono, outbox, &mut self.state.forwarder.news);
        if taken {
            self.take_news(outbox);
        }
        taken
    }

    fn take_news(&mut self, outbox: &mut Outbox) {
        let mut news = std::mem::take(&mut self.state.forwarder.news);
        for new in news.drain(..) {
            match new {
                News::Frame(frame, bytes) => self.take_frame(frame, &bytes, outbox),
                News::Requests(remote_requester, body) => {
                    if self.take_requests(remote_requester, &body, outbox).is_err()
                        && let Some(peering) = &mut self.cluster.peering
                    {
                        // The node that asked gives it up with the connection.
                        peering.links.turn_out(remote_requester);
                    }
                }
                News::Replies(place, body) => self.take_replies(place, &body),
                News::Bus(from, body) => self.collector.take_bus_packet(from, &body),
                News::Left(remote_requester) => self.forget_remote_requester(remote_requester, outbox),
                News::Up => self.forget_leaders(),
                News::Level(level) => self.owner.cluster_view().note_level(level),
                News::Met(endpoints) => {
                    if let Some(peering) = &self.cluster.peering {
                        peering.leaders.meet(&endpoints);
                    }
                }
                News::Change(remote_requester, node, level, change) => {
                    self.cluster.change_members(self.owner, remote_requester, NodeId(node), level, change)
                }
                News::Lost(place) => {
                    self.forget_leaders();
                    self.give_up_on(place);
                }
            }
        }
        self.state.forwarder.news = news;
    }

    /// Makes the next turn refresh the leader view.
    const fn forget_leaders(&mut self) {
        if let Some(peering) = &mut self.cluster.peering {
            peering.invalidate();
        }
    }

    /// Gives a frame to the groups of this core, and passes the parts for other cores on.
    pub fn take_frame(&mut self, frame: Frame, bytes: &[u8], outbox: &mut Outbox) {
        let (own, cores) = (self.owner.core(), self.state.cores);
        let mut pass_on = |core: CoreId, part: &[u8]| {
            if core.0 < cores {
                let mut message = outbox.buffer();
                message::put_frame(&mut message, part);
                outbox.message(core, message);
            }
        };
        match frame.core(self.owner.layout()) {
            Some(core) if core == own => self.owner.receive(frame, self.collector),
            Some(core) => pass_on(core, bytes),
            None => {
                for (core, part) in frame.by_core(self.owner.layout()) {
                    if core == own {
                        self.owner.receive(part, self.collector);
                    } else {
                        pass_on(core, &part.to_bytes());
                    }
                }
            }
        }
    }

    /// Requests of another node for groups that this one leads. They are sorted by the cores that have these.
    fn take_requests(
        &mut self,
        remote_requester: CoreId,
        body: &[u8],
        outbox: &mut Outbox,
    ) -> Result<(), Nonsense> {
        let (refused, rest) = self.read_terms(body)?;
        let mut by_core: Vec<(CoreId, Vec<u8>)> = Vec::new();
        let mut items = Items::of(rest);
        loop {
            let before = items.rest();
            let Some(item) = items.next_checked()? else { break };
            let raw = &before[..before.len() - items.rest().len()];
            let (Item::Read { group, .. } | Item::Batch { group, .. } | Item::Parking { group, .. }) = item
            else {
                return Err(Nonsense);
            };
            // The replica that has a streamed reply need not lead.
            let is_for_chunk = matches!(item, Item::Read { read: Read::Operation { operation }, .. } if operation.as_next_chunk().is_some());
            // The sender's catalog may be older or newer. It then names a term, which is refused.
            let is_known = self.cluster.routes.find(group).is_some();
            if !is_known
                && (group < FIRST_DATA_GROUP
                    || !(refused.contains(&group) || item.is_recall() || is_for_chunk))
            {
                return Err(Nonsense);
            }
            let route = self.cluster.routes.of_group(group);
            let known = by_core.iter().position(|(core, _)| *core == route.core);
            let at = known.unwrap_or_else(|| {
                by_core.push((route.core, Vec::new()));
                by_core.len() - 1
            });
            let out = &mut by_core[at].1;
            match item {
                Item::Read { flight, index, .. } if refused.contains(&group) && !is_for_chunk => {
                    let to = ReplyTo { core: remote_requester, slot: flight, index };
                    self.collector.reply(to, Reply::Error(ReplyError::TryAgain));
                }
                Item::Parking { flight, parking: Parking::Park(_), .. } if refused.contains(&group) => {
                    let to = ReplyTo { core: remote_requester, slot: flight, index: 0 };
                    self.collector.reply(to, Reply::Error(ReplyError::TryAgain));
                }
                Item::Batch { bytes, .. } => {
                    let (batch, rest) = Batch::split(bytes).map_err(|_| Nonsense)?;
                    // What is logged is carried out by all replicas, and halts them if it cannot be.
                    let sound = batch.check_body().and_then(|()| batch.check_lengths()).is_ok();
                    if !sound || !rest.is_empty() || !batch.header.kind.is_answered() {
                        return Err(Nonsense);
                    }
                    let origin = Origin {
                        node: self.state.node,
                        core: remote_requester,
                        slot: batch.header.origin.slot,
                    };
                    if refused.contains(&group) {
                        for command in 0..batch.header.count {
                            let error = Reply::Error(ReplyError::TryAgain);
                            self.collector.reply(origin.reply_to(command), error);
                        }
                        continue;
                    }
                    let at = out.len() + raw.len() - bytes.len();
                    out.extend_from_slice(raw);
                    origin.write(&mut out[at..]);
                }
                _ => out.extend_from_slice(raw),
            }
        }
        for (core, items) in by_core.into_iter().filter(|(_, items)| !items.is_empty()) {
            self.pass_requests(core, remote_requester, &items, outbox);
        }
        Ok(())
    }

    /// Passes the requests of a remote requester to a core of this node.
    pub(super) fn pass_requests(
        &mut self,
        core: CoreId,
        remote_requester: CoreId,
        items: &[u8],
        outbox: &mut Outbox,
    ) {
        if core == self.state.core {
            self.execute_or_postpone(remote_requester, Items::of(items));
        } else {
            let mut message = outbox.buffer();
            message::put_requests_of(&mut message, remote_requester, items);
            outbox.message(core, message);
        }
    }

    /// The groups that are asked for in a term in which this node does not lead them, and what stands behind.
    fn read_terms<'a>(&self, body: &'a [u8]) -> Result<(Vec<GroupId>, &'a [u8]), Nonsense> {
        let (count, mut rest) = body.split_first_chunk().ok_or(Nonsense)?;
        let mut refused = Vec::new();
        for _ in 0..u16::from_le_bytes(*count) {
            let (group, behind) = rest.split_first_chunk().ok_or(Nonsense)?;
            let (term, behind) = behind.split_first_chunk().ok_or(Nonsense)?;
            rest = behind;
            let (group, term) = (GroupId(u32::from_le_bytes(*group)), Term(u64::from_le_bytes(*term)));
            if !self
                .cluster
                .peering
                .as_ref()
                .is_some_and(|peering| peering.is_led(group, self.state.node, term))
            {
                refused.push(group);
            }
        }
        Ok((refused, rest))
    }

    /// Replies of the node in `place`. If they make no sense, nothing that it owes is waited for any more.
    fn take_replies(&mut self, place: usize, body: &[u8]) {
        let mut items = Items::of(body);
        let (now, per_micro) = (self.clock.counter(), self.clock.ticks.per_micro());
        let sound = loop {
            match items.next_checked() {
                Ok(Some(Item::Timing { flight, timing })) => {
                    self.collector.flights().merge_from(place, flight, &timing.to_marks(now, per_micro));
                }
                Ok(Some(Item::Reply { flight, index, reply })) => {
                    if !self.collector.deliver_from(place, flight, index, reply, items.rest().len()) {
                        break false;
                    }
                }
                Ok(Some(Item::Changed(changed))) => {
                    if self.collector.is_open()
                        || !self.collector.flights().is_owed_by(place, changed.flight, changed.index)
                    {
                        break false;
                    }
                    self.collector.note_changed(changed);
                }
                Ok(None) => break !self.collector.is_open(),
                _ => break false,
            }
        };
        self.collector.end_open();
        if let Some(peering) = &mut self.cluster.peering {
            if sound {
                self.state.forwarder.outcomes.push((place, true))
            } else {
                peering.links.reject(place)
            }
        }
    }

    /// The connection to a node has ended: it owes nothing any more.
    fn give_up_on(&mut self, place: usize) {
        let flights = self.collector.flights().asked_of(place);
        if !flights.is_empty() {
            self.state.forwarder.outcomes.push((place, false));
        }
        for flight in flights {
            let writes = self.collector.flights().get(flight).writes.is_some();
            self.collector.give_up(flight, if writes { ReplyError::Unknown } else { ReplyError::TryAgain });
        }
    }

    /// Sends replies to a remote requester of this core.
    pub fn reply_to_remote(&mut self, remote_requester: CoreId, items: &[u8]) {
        self.announce_level();
        if let Some(peering) = &mut self.cluster.peering {
            send_replies(&mut peering.links, remote_requester, items);
        }
    }
}

/// Sends replies to a remote requester. If its link is full, errors replace their values.
fn send_replies(links: &mut Links, remote_requester: CoreId, items: &[u8]) {
    /// Replies up to this length are kept. They include the outcome of most writes.
    const SHORT_BYTES: usize = 256;
    if links.has_room_for_values(remote_requester) {
        return links.replies(remote_requester, items);
    }
    let mut short = Vec::new();
    for item in Items::of(items) {
        match item {
            Item::Reply { flight, index, reply } => {
                let is_long =
                    matches!(reply, Reply::Bulk(bytes) | Reply::Nested(bytes) if bytes.len() > SHORT_BYTES);
                let reply =
                    if is_long && !Returned::is(reply) { Reply::Error(ReplyError::Unknown) } else { reply };
                message::put_reply(&mut short, flight, index, reply);
            }
            Item::Timing { flight, timing } => message::put_timing(&mut short, flight, &timing),
            Item::Changed(changed) => message::put_changed(&mut short, changed),
            Item::Read { .. } | Item::Batch { .. } | Item::Parking { .. } => {
                unreachable!("replies hold no request")
            }
        }
    }
    links.replies(remote_requester, &short);
}
