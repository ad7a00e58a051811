//! The other nodes of the cluster: frames between replicas, requests for groups that are led there, and requests that come from
//! there.
//!
//! A request for a group that another node leads departs to that node as one for a sibling departs to that sibling; its flight waits
//! here. With it goes the term in which the node leads: in another one it refuses, so that requests which were on their way for
//! long do not come after later ones that went elsewhere. When the connection ends, what was owed on it is given up: of writes
//! nobody knows then whether they were carried out. That to a silent node is ended early when a group of it has lost its leader.

use std::sync::Arc;

use pinion_shard::members::Level;
use pinion_shard::peer::Frame;
use pinion_shard::{
    Batch, CATALOG_GROUP, CoreId, FIRST_DATA_GROUP, GroupId, Kind, Led, NodeId, Origin, Replies, Reply,
    ReplyError, ReplyTo, Slot, Term, Unchanged,
};
use pinion_wal::Mono;

use crate::cluster::owner::Owner;
use crate::cluster::peers::breaker::Breaker;
use crate::cluster::peers::leaders::{Leaders, place_of};
use crate::cluster::peers::links::{Links, News};
use crate::cluster::peers::{Neighbours, PLACES_MAX, host_of};
use crate::cluster::route::Route;
use crate::cluster::{Advertised, Topology};
use crate::exchange::message::{self, Item, Items, Nonsense};
use crate::protocol::card::{Card, Change, PROTOCOL_OF_COPIES};
use crate::turn::Core;
use crate::{ConnId, Event, Inbox, Outbox};

/// What a node owed when it lost a leadership is waited for so many milliseconds, also if it is heard: the core that has the request may
/// stand still beside the one that speaks. A leader that runs gives a write up sooner.
const OWED_MILLIS: u64 = 6_000;

/// What a core knows of the other nodes.
pub struct Abroad {
    links: Links,
    leaders: Arc<Leaders>,
    /// What `led` follows; `None`: it is to be made anew.
    version: Option<u64>,
    /// By data group, as of this turn.
    led: Vec<Place>,
    /// Which groups the requests of this turn are for, by place.
    asked: Vec<Vec<GroupId>>,
    /// By place.
    breakers: Vec<Breaker>,
    /// Who has replied in this turn, or failed to. Breakers learn it in the next: a read must go where the write before it went.
    outcomes: Vec<(usize, bool)>,
    /// Nothing that is owed is due before.
    due: Option<Mono>,
    news: Vec<News>,
    /// Bytes of values that guests are answered in a turn.
    reply_bytes_max: usize,
}

/// Where a group is led.
#[derive(Clone, Copy)]
struct Place {
    led: Led,
    /// The place of that node among the links, if it is another one and can be asked.
    away: Option<usize>,
}

impl Abroad {
    pub fn new(neighbours: &Neighbours, core: CoreId) -> Self {
        let own = Card { core: core.0, ..neighbours.card.clone() };
        Self {
            links: Links::new(own, &neighbours.addresses, neighbours.unsent_bytes_max)
                .holding_back_from(neighbours.ahead_bytes_max),
            leaders: neighbours.leaders.clone(),
            version: None,
            led: Vec::new(),
            asked: vec![Vec::new(); PLACES_MAX],
            breakers: vec![Breaker::default(); PLACES_MAX],
            outcomes: Vec::new(),
            due: None,
            news: Vec::new(),
            reply_bytes_max: neighbours.unsent_bytes_max / 4 / neighbours.addresses.len().max(2),
        }
    }

    pub const fn next_look(&self) -> Option<Mono> {
        self.links.next_look()
    }

    /// How many other nodes have every write that was answered, at least.
    pub fn copies(&self) -> usize {
        self.led.iter().map(|place| place.led.copies).min().unwrap_or(0)
    }

    /// Whether the leader of the data group in `place` knows what WAIT asks.
    pub fn tells_copies(&self, place: usize) -> bool {
        let Some(away) = self.led.get(place).and_then(|place| place.away) else { return true };
        self.links.cards().nth(away).flatten().is_some_and(|card| card.protocol >= PROTOCOL_OF_COPIES)
    }

    /// What the other members said of themselves, as far as they were ever reached.
    pub fn cards(&self) -> impl Iterator<Item = &Card> {
        self.links.cards().flatten()
    }

    /// A group that may be left without a majority of members that are there, if `gone` were none any more: who is no member is not let in
    /// again.
    fn group_that_needs(
        &self,
        gone: NodeId,
        owner: &impl Owner,
        is_there: &dyn Fn(&NodeId) -> bool,
    ) -> Option<GroupId> {
        let members = owner.members().filter(|members| members.has(gone))?;
        let all: Vec<u64> = members.replicas.iter().map(|member| member.node().0).collect();
        let depend = |voters: &[u64]| {
            let known = || voters.iter().copied().filter(|voter| *voter > 0).map(NodeId);
            let left = known().filter(|voter| *voter != gone && members.has(*voter) && is_there(voter));
            voters.contains(&gone.0) && left.count() <= known().count() / 2
        };
        let is_lost = !is_there(&gone);
        // Who seems lost may come back, and commit its own removal: the others must be a majority before that is logged.
        if (!is_lost && depend(&all)) || owner.catalog_voters().is_some_and(|voters| depend(&voters)) {
            return Some(CATALOG_GROUP);
        }
        let needs = |Place { led, .. }: &Place| {
            // The catalog has a majority of all members without who is lost; that says nothing of a group that only some have.
            let is_shown = is_lost && all.iter().all(|member| led.voters.contains(member));
            // Who hears no leader does not know who votes.
            let is_known = led.by.is_some() && led.is_settled;
            !is_shown && (!is_known || depend(&led.voters))
        };
        (FIRST_DATA_GROUP.0..).zip(&self.led).find(|(_, place)| needs(place)).map(|(group, _)| GroupId(group))
    }

    fn tell_breakers(&mut self, now: Mono) {
        for (place, has_replied) in self.outcomes.drain(..) {
            if has_replied {
                self.breakers[place].succeeded();
            } else {
                let there = (FIRST_DATA_GROUP.0..).zip(&self.led).filter(|(_, it)| it.away == Some(place));
                self.breakers[place]
                    .failed(there.map(|(group, it)| (GroupId(group), it.led.term)).collect(), now);
            }
        }
    }

    /// Whether a group is led in `term` by `node`.
    fn is_led(&self, group: GroupId, node: NodeId, term: Term) -> bool {
        let place = place_of(group).and_then(|place| self.led.get(place));
        place.is_some_and(|place| (place.led.by, place.led.term) == (Some(node), term))
    }
}

impl<O: Owner> Core<O> {
    /// Sees who leads which group: that holds until the next turn.
    pub(crate) fn look_abroad(&mut self) {
        let Some(abroad) = &mut self.abroad else { return };
        abroad.tell_breakers(self.now.mono);
        if abroad.due.is_some_and(|due| due <= self.now.mono) {
            let first = self.desk.flights.first_due();
            abroad.due = first.map(|(due, _)| due);
            if let Some((_, place)) = first.filter(|(due, _)| *due <= self.now.mono) {
                abroad.links.give_up(place);
            }
        }
        let version = abroad.leaders.version();
        if abroad.version == Some(version) {
            return;
        }
        abroad.version = Some(version);
        let Abroad { links, leaders, led, due, .. } = &mut **abroad;
        links.meet(&leaders.met(), self.now.mono);
        let all = leaders.all();
        let mut deposed = [false; PLACES_MAX];
        let changed = led.iter().zip(&all).filter(|(before, led)| before.led.by != led.by);
        changed.filter_map(|(before, _)| before.away).for_each(|place| deposed[place] = true);
        let until = self.now.mono.plus_millis(OWED_MILLIS);
        for place in
            (0..PLACES_MAX).filter(|&place| deposed[place] && self.desk.flights.call_in(place, until))
        {
            links.depose(place, self.now.mono);
            due.get_or_insert(until);
        }
        led.clear();
        let away = |led: &Led| led.by.and_then(|node| links.place_of(node));
        led.extend(all.into_iter().map(|led| Place { led, away: away(&led) }));
        if self.topology.is_some() {
            self.topology = self.nodes_told(false);
            if let Some(port) = self.topology_over_tls.as_ref().map(|(port, _)| *port) {
                self.topology_over_tls = self.nodes_told(true).map(|topology| (port, topology));
            }
        }
    }

    /// What cluster clients are told: this node first, then those that have said where clients find them.
    fn nodes_told(&self, over_tls: bool) -> Option<Topology> {
        let (abroad, advertising) = (self.abroad.as_ref()?, self.settings.cluster.as_ref()?);
        let slots_of = |node: NodeId| {
            let led = abroad.led.iter().enumerate().filter(move |(_, place)| place.led.by == Some(node));
            led.flat_map(|(place, _)| self.routes.slots_of(place))
        };
        let copies_of = |node: NodeId| {
            let copied =
                abroad.led.iter().enumerate().filter(move |(_, place)| place.led.voters.contains(&node.0));
            copied.flat_map(|(place, _)| self.routes.slots_of(place))
        };
        let own = self.settings.node;
        let port = if over_tls { advertising.tls_port? } else { self.settings.port };
        let own =
            Advertised::node(advertising.cluster, own, None, port, slots_of(own)).copying(copies_of(own));
        let others = abroad.links.cards().flatten().filter_map(|card| {
            let address = card.client_address(over_tls)?;
            let node = NodeId(card.node);
            let told = Advertised::node(
                advertising.cluster,
                node,
                Some(address.ip()),
                address.port(),
                slots_of(node),
            );
            Some(told.copying(copies_of(node)).reached(abroad.links.place_of(node).is_some()))
        });
        Some(Topology::of_nodes(advertising.announced, std::iter::once(own).chain(others).collect()))
    }

    /// In cluster mode, a client that asks for a slot that another node serves is told which one. Answers whether it was.
    pub(crate) fn send_on(&mut self, conn: ConnId, slot: Slot) -> bool {
        let (Some(_), Some(abroad)) = (&self.topology, &self.abroad) else { return false };
        let away = abroad.led.get(self.routes.place_of(slot) as usize).and_then(|place| place.away);
        let port = self.desk.conns.get(conn).and_then(|connection| connection.session.local.port());
        let over_tls = self.topology_over_tls.as_ref().is_some_and(|(tls_port, _)| Some(*tls_port) == port);
        let card = away.and_then(|away| abroad.links.cards().nth(away)?);
        let Some(address) = card.and_then(|card| card.client_address(over_tls)) else { return false };
        let text = format!("MOVED {} {address}", slot.0);
        let flight = self.own_flight();
        self.answer_here(conn, flight, |encoder| encoder.error(text.as_bytes()));
        true
    }

    /// Where requests for a group depart to: a core of this node, or another node that leads it.
    pub(crate) fn departure_of(&mut self, route: Route) -> usize {
        let Some(abroad) = &mut self.abroad else { return route.core.0.into() };
        let away = place_of(route.group).and_then(|place| {
            let Place { led, away } = abroad.led.get(place)?;
            away.filter(|&away| !abroad.breakers[away].is_open(route.group, led.term, self.now.mono))
        });
        let Some(away) = away else { return route.core.0.into() };
        if !abroad.asked[away].contains(&route.group) {
            abroad.asked[away].push(route.group);
        }
        usize::from(self.settings.cores) + away
    }

    /// Sends the requests of this turn to the node in `place`.
    pub(crate) fn depart_abroad(&mut self, place: usize) {
        let Some(abroad) = &mut self.abroad else { return };
        let departure = &mut self.departures[usize::from(self.settings.cores) + place];
        let flights: Vec<u32> = departure.flights().collect();
        let mut items = self.spare.take();
        departure.into_items(&mut items, self.settings.node, self.id, &mut self.spare);
        let Abroad { links, led, asked, .. } = &mut **abroad;
        let groups = std::mem::take(&mut asked[place]);
        let left = links.requests(place, items.len(), |out| {
            out.extend(u16::try_from(groups.len()).expect("groups are few").to_le_bytes());
            for group in groups {
                let term =
                    place_of(group).and_then(|place| led.get(place)).map_or(0, |place| place.led.term.0);
                out.extend(group.0.to_le_bytes());
                out.extend(term.to_le_bytes());
            }
            out.extend_from_slice(&items);
        });
        self.spare.give(items);
        self.desk.counters.requests_forwarded += u64::from(left);
        for flight in flights {
            if left {
                self.desk.flights.ask(flight, place);
            } else {
                self.desk.give_up(flight, ReplyError::TryAgain);
            }
        }
    }

    /// Takes an event that is about another node.
    pub(crate) fn hear(&mut self, event: Event, inbox: &Inbox, outbox: &mut Outbox) -> bool {
        let Some(abroad) = &mut self.abroad else { return false };
        let Abroad { links, news, .. } = &mut **abroad;
        let taken = links.take(event, inbox, self.now.mono, outbox, news);
        if taken {
            self.take_news(outbox);
        }
        taken
    }

    fn take_news(&mut self, outbox: &mut Outbox) {
        let Some(abroad) = &mut self.abroad else { return };
        let mut news = std::mem::take(&mut abroad.news);
        for new in news.drain(..) {
            match new {
                News::Frame(frame, bytes) => self.take_frame(frame, &bytes, outbox),
                News::Requests(guest, body) => {
                    if self.take_requests(guest, &body, outbox).is_err()
                        && let Some(abroad) = &mut self.abroad
                    {
                        // The node that asked gives it up with the connection.
                        abroad.links.turn_out(guest);
                    }
                }
                News::Replies(place, body) => self.take_replies(place, &body),
                News::Up => self.forget_leaders(),
                News::Met(addresses) => {
                    if let Some(abroad) = &self.abroad {
                        abroad.leaders.meet(&addresses);
                    }
                }
                News::Change(guest, node, level, change) => {
                    self.change_members(guest, NodeId(node), level, change)
                }
                News::Lost(place) => {
                    self.forget_leaders();
                    self.give_up_on(place);
                }
            }
        }
        if let Some(abroad) = &mut self.abroad {
            abroad.news = news;
        }
    }

    /// Somebody wants other members, and asks again until there are.
    fn change_members(&mut self, guest: CoreId, node: NodeId, level: Level, change: Change) {
        let Some(abroad) = &mut self.abroad else { return };
        let is_there = |gone: &NodeId| *gone == self.settings.node || abroad.links.place_of(*gone).is_some();
        let needs = |gone: u64| abroad.group_that_needs(NodeId(gone), &self.owner, &is_there);
        let needed_by =
            if let Change::Join(Some(gone)) | Change::Remove(gone) = change { needs(gone) } else { None };
        let changed = match change {
            Change::Join(Some(gone)) if is_there(&NodeId(gone)) => {
                Err(format!("node {gone:012x} is there: another one takes its place only when it is lost"))
            }
            // It asks again.
            Change::Join(_) if needed_by.is_some() => Ok(()),
            Change::Remove(gone) if let Some(group) = needed_by => Err(format!(
                "group {group} may have no majority without node {gone:012x}: try again when `pinionctl cluster status` shows its other voters up; \
                 where only two vote, add a third first"
            )),
            Change::Join(gone) => self.owner.admit(node, level, gone.map(NodeId)).or_else(refusal),
            Change::Remove(gone) => self.owner.dismiss(NodeId(gone)).or_else(refusal),
        };
        abroad.links.answer_change(guest, changed.err().as_deref());
    }

    /// Has the next turn look anew.
    const fn forget_leaders(&mut self) {
        if let Some(abroad) = &mut self.abroad {
            abroad.version = None;
        }
    }

    /// A frame for groups of this node.
    pub(crate) fn take_frame(&mut self, frame: Frame, bytes: &[u8], outbox: &mut Outbox) {
        self.owner.receive(frame, bytes, &mut self.desk, |core, part| {
            if core.0 < self.settings.cores {
                let mut message = outbox.buffer();
                message::put_frame(&mut message, part);
                outbox.message(core, message);
            }
        });
    }

    /// Requests of another node for groups that this one leads. They are sorted by the cores that have these.
    fn take_requests(&mut self, guest: CoreId, body: &[u8], outbox: &mut Outbox) -> Result<(), Nonsense> {
        let (refused, rest) = self.read_terms(body)?;
        let mut by_core: Vec<(CoreId, Vec<u8>)> = Vec::new();
        let mut items = Items::of(rest);
        loop {
            let before = items.rest();
            let Some(item) = items.next_checked()? else { break };
            let raw = &before[..before.len() - items.rest().len()];
            let (Item::Read { group, .. } | Item::Batch { group, .. }) = item else { return Err(Nonsense) };
            let route = place_of(group).and_then(|place| self.routes.groups().get(place)).ok_or(Nonsense)?;
            let known = by_core.iter().position(|(core, _)| *core == route.core);
            let at = known.unwrap_or_else(|| {
                by_core.push((route.core, Vec::new()));
                by_core.len() - 1
            });
            let out = &mut by_core[at].1;
            match item {
                Item::Read { flight, index, .. } if refused.contains(&group) => {
                    let to = ReplyTo { core: guest, slot: flight, index };
                    self.desk.reply(to, Reply::Error(ReplyError::TryAgain));
                }
                Item::Batch { bytes, .. } => {
                    let (batch, rest) = Batch::split(bytes).map_err(|_| Nonsense)?;
                    // What is logged is carried out by all replicas, and halts them if it cannot be.
                    let sound = batch.check_body().and_then(|()| batch.check_lengths()).is_ok();
                    if !sound || !rest.is_empty() || batch.header.kind != Kind::Commands {
                        return Err(Nonsense);
                    }
                    let origin =
                        Origin { node: self.settings.node, core: guest, slot: batch.header.origin.slot };
                    if refused.contains(&group) {
                        for command in 0..batch.header.count {
                            let error = Reply::Error(ReplyError::TryAgain);
                            self.desk.reply(origin.reply_to(command), error);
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
            if core == self.id {
                self.carry_out_or_postpone(guest, Items::of(&items));
            } else {
                let mut message = outbox.buffer();
                message::put_requests_of(&mut message, guest, &items);
                outbox.message(core, message);
            }
        }
        Ok(())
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
            if !self.abroad.as_ref().is_some_and(|abroad| abroad.is_led(group, self.settings.node, term)) {
                refused.push(group);
            }
        }
        Ok((refused, rest))
    }

    /// Replies of the node in `place`. If they make no sense, nothing that it owes is waited for any more.
    fn take_replies(&mut self, place: usize, body: &[u8]) {
        let mut items = Items::of(body);
        let (now, per_micro) = (self.counter(), self.ticks.per_micro());
        let sound = loop {
            match items.next_checked() {
                Ok(Some(Item::Trail { flight, trail })) => {
                    self.desk.flights.merge_from(place, flight, &trail.to_marks(now, per_micro));
                }
                Ok(Some(Item::Reply { flight, index, reply })) => {
                    if !self.desk.deliver_from(place, flight, index, reply, items.rest().len()) {
                        break false;
                    }
                }
                Ok(None) => break !self.desk.is_open(),
                _ => break false,
            }
        };
        self.desk.end_open();
        if let Some(abroad) = &mut self.abroad {
            if sound { abroad.outcomes.push((place, true)) } else { abroad.links.give_up(place) }
        }
    }

    /// The connection to a node has ended: it owes nothing any more.
    fn give_up_on(&mut self, place: usize) {
        let flights = self.desk.flights.asked_of(place);
        if let Some(abroad) = self.abroad.as_mut().filter(|_| !flights.is_empty()) {
            abroad.outcomes.push((place, false));
        }
        for flight in flights {
            let writes = self.desk.flights.get(flight).writes.is_some();
            self.desk.give_up(flight, if writes { ReplyError::Unknown } else { ReplyError::TryAgain });
        }
    }

    /// Sends replies to a guest of this core.
    pub(crate) fn reply_abroad(&mut self, guest: CoreId, items: &[u8]) {
        if let Some(abroad) = &mut self.abroad {
            abroad.links.replies(guest, items);
        }
    }

    /// Sends what the groups and the desk have for other nodes, and sees to the connections.
    pub(crate) fn go_abroad(&mut self, outbox: &mut Outbox) {
        let Some(abroad) = &mut self.abroad else { return };
        let (now, per_micro) = (self.ticks.now(), self.ticks.per_micro());
        for took in self.desk.replicated.drain(..).filter(|_| self.live.latency_tracking) {
            for (spread, nanos) in self.followers.iter_mut().zip(took) {
                spread.record(nanos.saturating_mul(per_micro) / 1_000);
            }
        }
        let Abroad { links, leaders, news, reply_bytes_max, version, .. } = &mut **abroad;
        if let Some(members) =
            self.owner.members().filter(|members| members.version > links.members_version())
        {
            links.follow(members);
            *version = None;
        }
        if links.is_ahead() {
            self.owner.raise_level(&|node| links.level_of(node, self.now.mono));
        }
        for outgoing in self.owner.take_outgoing() {
            links.frame(outgoing.to, outgoing.urgency, &outgoing.frame);
        }
        for (group, led) in self.owner.take_leaders() {
            leaders.note(group, led);
        }
        for (guest, items) in
            self.desk.take_guest_replies(*reply_bytes_max, |trail| trail.to_ages(now, per_micro))
        {
            if host_of(guest) == self.id {
                links.replies(guest, &items);
            } else {
                let mut message = outbox.buffer();
                message::put_replies_to(&mut message, guest, &items);
                outbox.message(host_of(guest), message);
            }
        }
        links.look(self.now.mono, outbox, news);
        links.flush(outbox);
        self.take_news(outbox);
        let now = self.counter();
        self.desk.mark_answered(now, now);
    }

    /// Nothing is asked of other nodes any more, and nothing told.
    pub(crate) fn leave_cluster(&mut self, outbox: &mut Outbox) {
        let Some(abroad) = &mut self.abroad else { return };
        let Abroad { links, news, .. } = &mut **abroad;
        links.stop(self.now.mono, outbox, news);
        news.clear();
    }

    /// What people are to be told of the other nodes.
    pub fn take_told(&mut self) -> Vec<String> {
        self.abroad.as_mut().map_or_else(Vec::new, |abroad| abroad.links.take_told())
    }
}

/// Who is to ask again is told nothing else.
fn refusal(unchanged: Unchanged) -> Result<(), String> {
    if unchanged == Unchanged::Later { Ok(()) } else { Err(unchanged.to_string()) }
}
