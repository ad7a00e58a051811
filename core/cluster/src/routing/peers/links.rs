//! Opens, greets, monitors and reopens the connections of one core to the other nodes.
//!
//! The core opens one *link* to each node, and sends its own messages there. On the connection from
//! a *remote requester*, another node's core, it only answers. A peer that stays silent is presumed
//! dead: the core closes the connection and drops the replies owed on it.
//!
//! | invariant | why |
//! |---|---|
//! | nothing from a node is passed on before its handshake is accepted | M8 |
//! | a node accepts links only at its own endpoint | a stale DNS record or a second address must not replace a good link |
//! | a frame's sender is the node of its connection | otherwise one broken node could vote and acknowledge for all |
//! | a reply is sent on the connection of its request, or not at all | the end of the connection tells the requester that no reply will come |
//! | output to a slow node is bounded, and delays no other node | each connection has its own queue and limit |
//! | no heartbeat waits for a snapshot or a long entry | these are sent in pieces (`stream`) |

mod bus;
mod claims;
mod discovery;
mod greeting;
mod invalid;
mod levels;
mod starts;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::SocketAddr;

pub use bus::BusPeer;
use bus::BusUse;
use bytes::Bytes;
use discovery::Lookup;
use pinion_io::Mono;
use pinion_io::collect::CollectTree as _;
use pinion_protocol::endpoint::Endpoint;
use pinion_protocol::handshake::{Change, Handshake};
use pinion_protocol::packet::{self, BODY_BYTES_MAX, Broken, GREETING_BYTES_MAX, Kind};
use pinion_runtime::budget::memory_budget::OVERDRAFT_BYTES_MAX;
use pinion_runtime::{ConnId, Event, Inbox, Outbox};
use pinion_shard::consensus::peer::{Frame, Urgency};
use pinion_state::limits::MEMBERS_MAX;
use pinion_state::members::{Level, Members};
use pinion_state::{CoreId, NodeId};
use stream::Stream;

use super::{AHEAD_BYTES_MAX, PLACES_MAX, RemoteRequesterNames};

/// Connections are looked at so often, in milliseconds.
const LOOK_MS: u64 = 100;
/// A core that asks something says so often that it is there, in milliseconds.
const PING_MS: u64 = 500;
/// Who has said nothing for so long is taken for dead, in milliseconds.
const SILENCE_MS_MAX: u64 = 2_000;
/// The same for who owes answers and has lost a leadership,
const DEPOSED_SILENCE_MS_MAX: u64 = 750;
/// if it has not answered a ping for so many milliseconds either.
const DEPOSED_PONG_MS_MAX: u64 = 300;
/// A node that cannot be reached is tried again after so many milliseconds.
const AGAIN_MS: u64 = 200;
/// A node that others told of, and that has not shown itself to be a member, is forgotten after so many milliseconds.
const STRANGE_MS_MAX: u64 = 60_000;
/// Connections from other nodes, at most, for every [`MEMBERS_MAX`] nodes that this core knows.
const REMOTE_REQUESTERS_MAX: usize = 250;
/// This many requester names stay free, so that none is reused at once.
const SPARE_NAMES: usize = 5;

/// What came from other nodes, or of them.
#[derive(Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "most are frames: a box would cost each an allocation")]
pub enum News {
    /// A frame for groups, and its bytes.
    Frame(Frame, Bytes),
    /// Requests for groups that this node leads: the body of the packet.
    Requests(CoreId, Bytes),
    /// Replies to requests that were sent to a node, by its place: the body of the packet.
    Replies(usize, Bytes),
    /// One more node can be asked from now on.
    Up,
    /// The connection to a node has ended: what it owes does not come any more.
    Lost(usize),
    /// A remote requester that could send requests has disconnected.
    Left(CoreId),
    /// Members are at these endpoints.
    Met(Vec<Endpoint>),
    /// A node that is no member wants them changed: [`Links::answer_change`] tells how that stands.
    Change(CoreId, u64, Level, Change),
    /// Another node knows that this level is in force.
    Level(Level),
    /// A packet of the pub/sub bus.
    Bus(BusPeer, Bytes),
}

#[derive(Debug)]
enum State {
    /// To be connected to from then on.
    Down(Mono),
    /// Since then.
    Dialing(Mono),
    /// It was told who we are.
    Greeting(Stream),
    /// The next ping leaves then.
    Up(Stream, Mono),
}

/// Another node, and the connection that this core makes to it.
#[derive(Debug)]
struct Peer {
    /// Of its first core.
    address: Endpoint,
    /// What it said of itself last.
    handshake: Option<Handshake>,
    state: State,
    /// Whether the next dial goes to the first core, because the node may now have fewer. Each failed dial flips it.
    missed: bool,
    /// What people were told of it last.
    told: String,
    /// How it is known.
    known: Known,
    /// The member that was at this address before this node started.
    remembered: Option<u64>,
    /// The progress of this core's log that was last sent on the link.
    reported_blocks: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    /// This node was told of it at its start.
    Configured,
    /// Others told of it, or it has connected to this one, at this time.
    Learned(Mono),
    /// It is a member no more, and its place is free.
    Gone,
}

impl Peer {
    fn new(address: Endpoint, known: Known) -> Self {
        let (state, told) = (State::Down(Mono(0)), String::new());
        Self {
            address,
            handshake: None,
            state,
            missed: false,
            told,
            known,
            remembered: None,
            reported_blocks: 0,
        }
    }

    /// Where the core that has the groups of `core` listens, or the first one.
    fn address_for(&self, core: CoreId) -> Endpoint {
        let same = self.handshake.as_ref().map_or(core.0, |handshake| core.0 % handshake.cores.max(1));
        let ahead = if self.missed { 0 } else { same };
        self.address.with_port(self.address.port().saturating_add(ahead))
    }

    const fn stream(&mut self) -> Option<&mut Stream> {
        match &mut self.state {
            State::Greeting(stream) | State::Up(stream, _) => Some(stream),
            State::Down(_) | State::Dialing(_) => None,
        }
    }
}

/// A connection that another core made.
#[derive(Debug)]
struct RemoteRequester {
    stream: Stream,
    /// Under which name it asks.
    name: CoreId,
    /// The node and its core, once it has said so.
    from: Option<(u64, u16)>,
    accepted_at: Mono,
    /// When it was last told that this core is there.
    answered_at: Mono,
    bus: BusUse,
    /// Its node and the start in its hello, until they are noted.
    start: Option<(u64, starts::Start)>,
}

impl RemoteRequester {
    /// Tells it that this core is there.
    fn pong(&mut self) {
        self.answered_at = self.stream.heard_at;
        packet::put(&mut self.stream.out, Kind::Pong, |_| ());
    }
}

/// Whose connection it is.
#[derive(Clone, Copy)]
enum Whose {
    Peer(usize),
    RemoteRequester(usize),
}

/// The connections between one core and the other nodes.
#[derive(Debug)]
pub struct Links {
    own: Handshake,
    /// The replication factor in force, if it is no longer that of the first start.
    pub(crate) changed_factor: Option<u8>,
    /// The level in force that was announced to the remote requesters.
    announced: Level,
    peers: Vec<Peer>,
    remote_requesters: Vec<RemoteRequester>,
    /// Numbers are used again only after all others.
    last_number: u16,
    lookup: Lookup,
    starts: starts::Starts,
    claims: claims::Claims,
    next_look: Mono,
    /// Bytes that all nodes together have not taken, at most: beyond its part of them, frames for one are dropped and requests refused.
    unsent_bytes_max: usize,
    ahead_bytes_max: usize,
    /// What people are to be told.
    told: Vec<String>,
    /// Whether a connection was closed for an invalid message.
    has_rejected: bool,
    stopped: bool,
}

impl Links {
    /// Connections to the nodes at `addresses` and to those named in `own`, this core's handshake.
    #[must_use]
    pub fn new(own: Handshake, addresses: &[SocketAddr], unsent_bytes_max: usize) -> Self {
        let others =
            Endpoint::join(addresses, &own.named_nodes).into_iter().filter(|node| *node != own.endpoint());
        Self {
            peers: others.map(|address| Peer::new(address, Known::Configured)).collect(),
            own,
            changed_factor: None,
            announced: Level(0),
            remote_requesters: Vec::new(),
            last_number: 0,
            lookup: Lookup::default(),
            starts: starts::Starts::default(),
            claims: claims::Claims::default(),
            next_look: Mono(0),
            unsent_bytes_max,
            ahead_bytes_max: AHEAD_BYTES_MAX,
            told: Vec::new(),
            has_rejected: false,
            stopped: false,
        }
    }

    /// The same with another [limit](super::Neighbours::ahead_bytes_max) of what stands before a heartbeat.
    #[must_use]
    pub fn holding_back_from(self, ahead_bytes_max: usize) -> Self {
        Self { ahead_bytes_max, ..self }
    }

    /// The known handshakes of the other members, by member index.
    pub fn handshakes(&self) -> impl Iterator<Item = Option<&Handshake>> {
        (0..self.peers.len()).map(|place| self.handshake_at(place))
    }

    /// The handshake of the member at an index.
    pub(crate) fn handshake_at(&self, place: usize) -> Option<&Handshake> {
        self.peers.get(place).filter(|peer| self.is_member(peer))?.handshake.as_ref()
    }

    /// How many places there are. It never falls.
    pub(crate) const fn places(&self) -> usize {
        self.peers.len()
    }

    /// How this node names its remote requesters.
    pub(crate) fn remote_requester_names(&self) -> RemoteRequesterNames {
        RemoteRequesterNames::new(self.own.cores)
    }

    /// The members, as far as this node knows.
    pub fn members(&self) -> &[u64] {
        &self.own.members
    }

    /// The version of the list of members that this node goes by.
    #[must_use]
    pub const fn members_version(&self) -> u64 {
        self.own.members_version
    }

    /// Goes by another list of members. Who is none any more stays connected until it leaves, or is cut: groups may need it until others
    /// have taken over.
    pub fn follow(&mut self, members: &Members) {
        self.own.follow(members);
        self.leave_who_lacks_the_level();
    }

    /// Tells somebody who wants other members how that stands: who is one by now, or why nothing will change.
    pub fn answer_change(&mut self, name: CoreId, refusal: Option<&str>) {
        let handshake = self.handshake(None);
        let Some(remote_requester) =
            self.remote_requesters.iter_mut().find(|remote_requester| remote_requester.name == name)
        else {
            return;
        };
        match refusal {
            Some(why) => {
                packet::put(&mut remote_requester.stream.out, Kind::Refusal, |out| out.extend(why.as_bytes()))
            }
            None => packet::put(&mut remote_requester.stream.out, Kind::Welcome, |out| out.extend(handshake)),
        }
        remote_requester.stream.is_over = true;
    }

    /// Bytes that one node may leave untaken.
    fn unsent_by_one(&self) -> usize {
        self.unsent_bytes_max / self.peers.iter().filter(|peer| peer.known != Known::Gone).count().max(1)
    }

    /// What this node says of itself.
    fn handshake(&self, dialed: Option<Endpoint>) -> Vec<u8> {
        let (known, known_names) = Endpoint::split(&self.successors());
        Handshake { known, known_names, dialed, ..self.own.clone() }.to_bytes()
    }

    fn is_member(&self, peer: &Peer) -> bool {
        peer.handshake
            .as_ref()
            .is_some_and(|handshake| self.own.members.binary_search(&handshake.node).is_ok())
    }

    /// Notes where members are, so that this core connects to them as well.
    pub fn meet(&mut self, endpoints: &[Endpoint], now: Mono) {
        let others =
            self.peers.iter().filter(|peer| peer.known != Known::Gone).map(|peer| peer.address.clone());
        let mut known: BTreeSet<_> =
            others.chain([self.own.endpoint(), self.own.address.into()]).collect_tree();
        for address in endpoints.iter().filter(|address| known.insert((*address).clone())) {
            let peer = Peer::new(address.clone(), Known::Learned(now));
            match self.peers.iter().position(|peer| peer.known == Known::Gone) {
                Some(free) => self.peers[free] = peer,
                None if self.peers.len() < PLACES_MAX => self.peers.push(peer),
                None => {
                    self.told.push(format!("no connection to node {address}: too many nodes came and went"))
                }
            }
        }
        self.peers.shrink_to_fit();
    }

    /// The place of a node that can be asked now.
    #[must_use]
    pub fn place_of(&self, node: NodeId) -> Option<usize> {
        self.peers.iter().position(|peer| {
            matches!(peer.state, State::Up(..))
                && peer.handshake.as_ref().is_some_and(|handshake| handshake.node == node.0)
        })
    }

    /// What people are to be told: who cannot be reached, and why.
    pub fn take_told(&mut self) -> Vec<String> {
        std::mem::take(&mut self.told)
    }

    /// Takes an event if it is about a connection to another node.
    pub fn take(
        &mut self,
        event: Event,
        inbox: &Inbox,
        now: Mono,
        outbox: &mut Outbox,
        news: &mut Vec<News>,
    ) -> bool {
        match event {
            Event::Reached { ticket, conn } => self.reached(ticket as usize, conn, now, outbox),
            Event::RemoteRequesterCame { conn } => self.come(conn, now, outbox),
            Event::Received { conn, chunk } => {
                let Some(whose) = self.whose(conn) else { return false };
                self.received(whose, inbox.bytes(chunk), now, outbox, news);
            }
            Event::Sent { conn, bytes } => {
                let Some(whose) = self.whose(conn) else { return false };
                self.stream(whose).sent(bytes);
            }
            Event::ReceiveEnded { conn, .. } | Event::Broken { conn, .. } | Event::Closed { conn } => {
                let Some(whose) = self.whose(conn) else { return false };
                self.end(whose, "the connection has ended", now, outbox, news);
            }
            _ => return false,
        }
        true
    }

    /// Makes connections that are due, and ends those on which nothing comes any more. Once a turn.
    pub fn look(&mut self, now: Mono, outbox: &mut Outbox, news: &mut Vec<News>) {
        if now < self.next_look || self.stopped {
            return;
        }
        self.next_look = now.plus_millis(LOOK_MS);
        let ping_ms = if self.is_ahead() { levels::HEARTBEAT_MS } else { PING_MS };
        for place in 0..self.peers.len() {
            let is_member = self.is_member(&self.peers[place]);
            let peer = &mut self.peers[place];
            if let (State::Down(_), Known::Learned(since)) = (&peer.state, peer.known)
                && !is_member
                && now >= since.plus_millis(STRANGE_MS_MAX)
            {
                peer.known = Known::Gone;
            }
            if matches!(peer.state, State::Up(_, ping_at) if now >= ping_at) {
                self.starts.report_progress(self.own.core, peer);
            }
            let is_late = match &mut peer.state {
                State::Down(due) if now >= *due && peer.known != Known::Gone && self.starts.may_connect() => {
                    peer.state = State::Dialing(now);
                    let ticket = u32::try_from(place).expect("a cluster has few nodes");
                    outbox.connect(ticket, peer.address_for(CoreId(self.own.core)));
                    false
                }
                State::Down(_) => false,
                State::Dialing(since) => now >= since.plus_millis(SILENCE_MS_MAX),
                State::Greeting(stream) => now >= stream.dead_at,
                State::Up(stream, ping_at) => {
                    if now >= *ping_at {
                        *ping_at = now.plus_millis(ping_ms);
                        packet::put(&mut stream.out, Kind::Ping, |_| ());
                    }
                    stream.is_over || now >= stream.dead_at
                }
            };
            if is_late {
                self.end(Whose::Peer(place), "it does not answer", now, outbox, news);
            }
        }
        self.look_up_members(now);
        // On a slow way its pings come late: it would end the connection, and begin with these again, for ever.
        let is_unanswered = |remote_requester: &&mut RemoteRequester| {
            remote_requester.from.is_some()
                && remote_requester.stream.heard_at
                    >= remote_requester.answered_at.plus_millis(PING_MS + LOOK_MS)
        };
        self.remote_requesters.iter_mut().filter(is_unanswered).for_each(RemoteRequester::pong);
        let is_over = |remote_requester: &RemoteRequester| {
            remote_requester.stream.is_over
                || now >= remote_requester.stream.heard_at.plus_millis(2 * SILENCE_MS_MAX)
        };
        while let Some(place) = self.remote_requesters.iter().position(is_over) {
            self.end(Whose::RemoteRequester(place), "", now, outbox, news);
        }
    }

    /// When [`Links::look`] has something to do.
    #[must_use]
    pub const fn next_look(&self) -> Option<Mono> {
        if self.stopped { None } else { Some(self.next_look) }
    }

    /// Ends all connections for good.
    pub fn stop(&mut self, now: Mono, outbox: &mut Outbox, news: &mut Vec<News>) {
        self.stopped = true;
        for place in 0..self.peers.len() {
            self.end(Whose::Peer(place), "", now, outbox, news);
        }
        while !self.remote_requesters.is_empty() {
            self.end(Whose::RemoteRequester(0), "", now, outbox, news);
        }
    }

    /// Sends a frame. What finds no room, or nobody, is lost: those who sent it say it again.
    pub fn frame(&mut self, to: NodeId, urgency: Urgency, frame: &[u8]) {
        let (Some(place), most) = (self.place_of(to), self.unsent_by_one()) else { return };
        let State::Up(stream, _) = &mut self.peers[place].state else { return };
        match urgency {
            Urgency::Heartbeat => stream.put_urgent(frame, most),
            Urgency::Append if stream.has_room(most) => {
                stream.put_in_order(Kind::Frame, frame.len(), |out| out.extend_from_slice(frame));
            }
            Urgency::Append => {}
            Urgency::Bulk => stream.put_bulk(frame, most),
        }
    }

    /// Sends requests of about so many bytes. Answers whether they are on their way.
    pub fn requests(&mut self, place: usize, bytes: usize, write: impl FnOnce(&mut Vec<u8>)) -> bool {
        let most = self.unsent_by_one();
        let State::Up(stream, _) = &mut self.peers[place].state else { return false };
        let fits = bytes <= BODY_BYTES_MAX && stream.has_room(most);
        if fits {
            stream.put_in_order(Kind::Requests, bytes, write);
        }
        fits
    }

    /// Closes the link to a node whose replies are overdue.
    pub fn give_up(&mut self, place: usize) {
        if let State::Up(stream, _) = &mut self.peers[place].state {
            stream.is_over = true;
        }
    }

    /// A node that owes answers has lost a leadership: if it is silent as well, they are not waited for as long as otherwise.
    pub fn depose(&mut self, place: usize, now: Mono) {
        if let State::Up(stream, _) = &mut self.peers[place].state {
            packet::put(&mut stream.out, Kind::Ping, |_| ());
            let silent_at = stream.heard_at.plus_millis(DEPOSED_SILENCE_MS_MAX);
            stream.dead_at = stream.dead_at.min(silent_at.max(now.plus_millis(DEPOSED_PONG_MS_MAX)));
        }
    }

    /// Whether replies to a requester may carry values. One at a time may overdraw its share.
    pub(crate) fn has_room_for_values(&self, to: CoreId) -> bool {
        let most = self.unsent_by_one();
        let mut full =
            self.remote_requesters.iter().filter(|remote_requester| !remote_requester.stream.has_room(most));
        let Some(own) = full.clone().find(|remote_requester| remote_requester.name == to) else {
            return true;
        };
        own.stream.has_room(most + OVERDRAFT_BYTES_MAX)
            && full.all(|remote_requester| remote_requester.name == to)
    }

    /// Sends replies to a remote requester, unless it has disconnected.
    pub fn replies(&mut self, to: CoreId, items: &[u8]) {
        // Values stop at the overdraft, so only a requester that does not read reaches this limit.
        let most = self.unsent_by_one() + OVERDRAFT_BYTES_MAX + BODY_BYTES_MAX;
        let Some(remote_requester) = self
            .remote_requesters
            .iter_mut()
            .find(|remote_requester| remote_requester.name == to && !remote_requester.stream.is_over)
        else {
            return;
        };
        remote_requester.stream.is_over = !remote_requester.stream.has_room(most);
        if !remote_requester.stream.is_over {
            remote_requester
                .stream
                .put_in_order(Kind::Replies, items.len(), |out| out.extend_from_slice(items));
        }
    }

    /// Sends what this turn has written. Once, at its end.
    pub fn flush(&mut self, outbox: &mut Outbox) {
        let peers = self.peers.iter_mut().filter_map(Peer::stream);
        peers
            .chain(self.remote_requesters.iter_mut().map(|remote_requester| &mut remote_requester.stream))
            .for_each(|stream| stream.flush(outbox));
    }

    fn whose(&self, conn: ConnId) -> Option<Whose> {
        let is_of = |state: &State| match state {
            State::Greeting(stream) | State::Up(stream, _) => stream.conn == conn,
            State::Down(_) | State::Dialing(_) => false,
        };
        let remote_requester = || {
            self.remote_requesters
                .iter()
                .position(|remote_requester| remote_requester.stream.conn == conn)
                .map(Whose::RemoteRequester)
        };
        self.peers.iter().position(|peer| is_of(&peer.state)).map(Whose::Peer).or_else(remote_requester)
    }

    fn stream(&mut self, whose: Whose) -> &mut Stream {
        match whose {
            Whose::Peer(place) => self.peers[place].stream().expect("it was found by its connection"),
            Whose::RemoteRequester(place) => &mut self.remote_requesters[place].stream,
        }
    }

    fn reached(&mut self, place: usize, conn: Option<ConnId>, now: Mono, outbox: &mut Outbox) {
        let Some(conn) = conn else {
            let peer = &mut self.peers[place];
            if matches!(peer.state, State::Dialing(_)) {
                peer.missed = !peer.missed;
                peer.state = State::Down(now.plus_millis(AGAIN_MS));
                self.tell(place, "it cannot be reached");
            }
            return;
        };
        if !matches!(self.peers[place].state, State::Dialing(_)) || self.stopped {
            return outbox.close(conn);
        }
        let mut stream = Stream::new(conn, now);
        let hello = self.hello(place);
        packet::put(&mut stream.out, Kind::Hello, |out| out.extend(hello));
        self.peers[place].state = State::Greeting(stream);
    }

    fn come(&mut self, conn: ConnId, now: Mono, outbox: &mut Outbox) {
        let (names, nodes) =
            (self.remote_requester_names(), self.own.members.len().max(self.peers.len()).max(1));
        let remote_requesters_max = (REMOTE_REQUESTERS_MAX * nodes.div_ceil(MEMBERS_MAX))
            .min(usize::from(names.per_core()) - SPARE_NAMES);
        if self.remote_requesters.len() >= remote_requesters_max || self.stopped || !self.starts.may_connect()
        {
            return outbox.close(conn);
        }
        let name = loop {
            self.last_number = (self.last_number + 1) % names.per_core();
            let name = names.name(CoreId(self.own.core), self.last_number);
            if self.remote_requesters.iter().all(|remote_requester| remote_requester.name != name) {
                break name;
            }
        };
        self.remote_requesters.reserve_exact(1);
        self.remote_requesters.push(RemoteRequester {
            stream: Stream::new(conn, now),
            name,
            from: None,
            accepted_at: now,
            answered_at: now,
            bus: BusUse::None,
            start: None,
        });
    }

    fn received(&mut self, whose: Whose, bytes: &[u8], now: Mono, outbox: &mut Outbox, news: &mut Vec<News>) {
        let stream = self.stream(whose);
        if stream.is_over {
            return;
        }
        (stream.heard_at, stream.dead_at) = (now, now.plus_millis(SILENCE_MS_MAX));
        stream.packets.receive(bytes);
        loop {
            let greeted = match whose {
                Whose::Peer(place) => matches!(self.peers[place].state, State::Up(..)),
                Whose::RemoteRequester(place) => self.remote_requesters[place].from.is_some(),
            };
            let most = if greeted { BODY_BYTES_MAX } else { GREETING_BYTES_MAX };
            let taken = match self.stream(whose).packets.next(most) {
                Ok(None) => return,
                Ok(Some((kind, body))) => match whose {
                    Whose::Peer(place) => self.peer_says(place, kind, body, now, news),
                    Whose::RemoteRequester(place) => {
                        self.remote_requester_says(place, kind, body, outbox, news)
                    }
                },
                Err(broken) => Err(broken.to_string()),
            };
            if let Err(why) = taken {
                return self.end(whose, &why, now, outbox, news);
            }
        }
    }

    fn peer_says(
        &mut self,
        place: usize,
        kind: Kind,
        body: Bytes,
        now: Mono,
        news: &mut Vec<News>,
    ) -> Result<(), String> {
        let ahead_bytes_max = self.ahead_bytes_max.min(self.unsent_by_one());
        let peer = &mut self.peers[place];
        match (kind, &peer.state) {
            (Kind::Welcome, State::Greeting(_)) => {
                let handshake = Handshake::read(&body)?;
                if handshake.cluster.is_none() {
                    return Err("it is still bootstrapping".to_owned());
                }
                if handshake.endpoint() != peer.address {
                    return Err(answers_there(&handshake));
                }
                if let Some(objection) = self.own.objection(&handshake) {
                    return Err(objection);
                }
                self.starts.verify(self.own.node, handshake.node, &body)?;
                let State::Greeting(mut stream) = std::mem::replace(&mut peer.state, State::Down(now)) else {
                    unreachable!("it was looked at")
                };
                stream.ahead_bytes_max = ahead_bytes_max;
                peer.state = State::Up(stream, now.plus_millis(PING_MS));
                (peer.missed, peer.reported_blocks) = (false, 0);
                self.lookup.note(&handshake);
                news.push(News::Met(handshake.known_endpoints()));
                // A node that has changed its endpoint is no longer at the former one.
                for former in self.peers.iter_mut().filter(|peer| !matches!(peer.state, State::Up(..))) {
                    former.handshake.take_if(|former| former.node == handshake.node);
                }
                self.peers[place].handshake = Some(discovery::without_long_lists(handshake));
                if !self.peers[place].told.is_empty() {
                    self.tell(place, "");
                }
                news.push(News::Up);
            }
            (Kind::Refusal, State::Greeting(_)) => return Err(String::from_utf8_lossy(&body).into_owned()),
            (Kind::Replies, State::Up(..)) => news.push(News::Replies(place, body)),
            (Kind::Bus, State::Up(..)) => news.push(News::Bus(BusPeer::Link(place), body)),
            (Kind::Pong, State::Up(..)) => news.extend(levels::announced(&body).map(News::Level)),
            (Kind::Endpoints, State::Up(..)) => news.push(News::Met(discovery::read_answer(&body)?)),
            _ => return Err(Broken::Kind(kind as u8).to_string()),
        }
        Ok(())
    }

    fn remote_requester_says(
        &mut self,
        place: usize,
        kind: Kind,
        body: Bytes,
        outbox: &mut Outbox,
        news: &mut Vec<News>,
    ) -> Result<(), String> {
        let remote_requester = &mut self.remote_requesters[place];
        remote_requester.start.take().into_iter().for_each(|start| self.starts.note(start));
        match (kind, remote_requester.from) {
            (Kind::Hello, None) => return self.greet(place, &body, outbox, news),
            (Kind::Progress, Some(from)) => return self.starts.note_progress(from, &body),
            (Kind::Frame, Some((node, _))) => match frame_of(NodeId(node), &body) {
                Ok(frame) => news.push(News::Frame(frame, body)),
                Err(why) => {
                    self.report_invalid(node, &format!("frame ({why})"));
                    return Err(why);
                }
            },
            (Kind::Requests, Some(_)) => news.push(News::Requests(remote_requester.name, body)),
            (Kind::Bus, Some(_)) => {
                remote_requester.bus = remote_requester.bus.max(BusUse::Queries);
                news.push(News::Bus(BusPeer::RemoteRequester(remote_requester.name), body));
            }
            (Kind::Ping, Some(_)) if body.is_empty() => remote_requester.pong(),
            (Kind::Ping, Some(_)) => self.answer_lookup(place, &body),
            _ => return Err(Broken::Kind(kind as u8).to_string()),
        }
        Ok(())
    }

    /// Ends a connection, and says why if it was ours.
    fn end(&mut self, whose: Whose, why: &str, now: Mono, outbox: &mut Outbox, news: &mut Vec<News>) {
        let place = match whose {
            Whose::RemoteRequester(place) => {
                let remote_requester = self.remote_requesters.swap_remove(place);
                news.extend(remote_requester.from.map(|_| News::Left(remote_requester.name)));
                return outbox.close(remote_requester.stream.conn);
            }
            Whose::Peer(place) => place,
        };
        let peer = &mut self.peers[place];
        match std::mem::replace(&mut peer.state, State::Down(now.plus_millis(AGAIN_MS))) {
            State::Down(_) | State::Dialing(_) => {}
            State::Greeting(stream) => outbox.close(stream.conn),
            State::Up(stream, _) => {
                // Nothing more shall reach it: what it owes is given up.
                outbox.cut(stream.conn);
                outbox.close(stream.conn);
                news.push(News::Lost(place));
            }
        }
        if !self.stopped {
            self.tell(place, why);
        }
    }

    /// Tells people how it stands with a node, once.
    fn tell(&mut self, place: usize, why: &str) {
        let peer = &mut self.peers[place];
        if peer.told != why {
            why.clone_into(&mut peer.told);
            let address = &peer.address;
            self.told.push(match why {
                "" => format!("node {address} can be reached again"),
                why => format!("no connection to node {address}: {why}; retrying"),
            });
        }
    }
}

/// Why a link fails that was meant for another endpoint than that of `handshake`.
fn answers_there(handshake: &Handshake) -> String {
    format!("node {} answers there", handshake.endpoint())
}

/// What `node` has sent, or why nobody is to see it.
fn frame_of(node: NodeId, bytes: &Bytes) -> Result<Frame, String> {
    let frame = Frame::read(bytes).map_err(|error| error.to_string())?;
    match frame.sender().filter(|sender| *sender != node) {
        Some(other) => Err(format!("it speaks in the name of node {:012x}", other.0)),
        None => Ok(frame),
    }
}
