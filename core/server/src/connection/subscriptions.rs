//! The subscriptions of one core's clients, and the delivery of messages to them.
//!
//! A command that changes subscriptions starts only when its connection is owed no reply. So no
//! message overtakes the confirmation of its subscription, and none follows that of its end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use pinion_command::CommandError;
use pinion_protocol::bus::{Bit, Space};
use pinion_protocol::resp::{Encoder, Protocol, Request};
use pinion_runtime::ConnId;

use super::Connections;
use super::conn::{Connection, UNSENT_BYTES_MAX};

/// What a subscription costs besides its name.
const OVERHEAD_BYTES: usize = 256;

const NO_MEMORY: CommandError<'static> = CommandError::Text(
    "OVERLOADED The memory for subscriptions is used up: end some, or give the server more memory",
);

/// The names that one client subscribes to, by [`Space`].
pub(crate) type Subscribed = [BTreeSet<Rc<[u8]>>; 3];

/// The subscribers of each name, by [`Space`].
#[derive(Default)]
pub struct Subscriptions {
    tables: [BTreeMap<Rc<[u8]>, BTreeSet<ConnId>>; 3],
    /// The number of subscriptions that need each bit of the node's filter.
    bits: BTreeMap<Bit, usize>,
    /// The memory of all subscriptions.
    pub bytes: usize,
}

impl Subscriptions {
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// The number of subscribers of a name.
    pub fn count(&self, space: Space, name: &[u8]) -> usize {
        self.tables[space as usize].get(name).map_or(0, BTreeSet::len)
    }

    /// The names that have subscribers, each with those.
    pub const fn table(&self, space: Space) -> &BTreeMap<Rc<[u8]>, BTreeSet<ConnId>> {
        &self.tables[space as usize]
    }

    /// The bits of the node's filter that the subscriptions need.
    pub fn bits(&self) -> impl Iterator<Item = Bit> {
        self.bits.keys().copied()
    }

    fn insert(&mut self, space: Space, name: Rc<[u8]>, conn: ConnId) {
        *self.bits.entry(Bit::of(space, &name)).or_default() += 1;
        self.bytes += name.len() + OVERHEAD_BYTES;
        self.tables[space as usize].entry(name).or_default().insert(conn);
    }

    fn remove(&mut self, space: Space, name: &[u8], conn: ConnId) {
        let table = &mut self.tables[space as usize];
        let subscribers = table.get_mut(name).expect("the client subscribes to it");
        subscribers.remove(&conn);
        if subscribers.is_empty() {
            table.remove(name);
        }
        let bit = Bit::of(space, name);
        let count = self.bits.get_mut(&bit).expect("every subscription is counted");
        *count -= 1;
        if *count == 0 {
            self.bits.remove(&bit);
        }
        self.bytes -= name.len() + OVERHEAD_BYTES;
    }
}

impl Connection {
    /// Whether it has a subscription.
    pub(crate) const fn is_subscriber(&self) -> bool {
        self.subscribed.is_some()
    }

    /// Whether it may send only the commands of RESP2's subscriber mode.
    pub(crate) fn is_in_subscriber_mode(&self) -> bool {
        self.is_subscriber() && self.protocol() == Protocol::Resp2
    }

    /// The number of its subscriptions in one namespace.
    pub(crate) fn subscriptions(&self, space: Space) -> usize {
        self.subscribed.as_ref().map_or(0, |subscribed| subscribed[space as usize].len())
    }

    /// Whether its user may still use all its subscriptions.
    pub(super) fn may_keep_subscriptions(&self) -> bool {
        let Some(subscribed) = &self.subscribed else { return true };
        let user = self.session.client.identity.user();
        let is_allowed = |space| {
            subscribed[space as usize].iter().all(|name| user.allows_channel(name, space == Space::Pattern))
        };
        Space::ALL.into_iter().all(is_allowed)
    }

    /// Writes the confirmation of one change to its subscriptions.
    fn confirm(&self, space: Space, verb: &str, name: Option<&[u8]>, out: &mut Vec<u8>) {
        let unsharded = self.subscriptions(Space::Channel) + self.subscriptions(Space::Pattern);
        let (prefix, count) = match space {
            Space::Channel => ("", unsharded),
            Space::Pattern => ("p", unsharded),
            Space::Shard => ("s", self.subscriptions(space)),
        };
        let mut encoder = Encoder::new(out, self.protocol());
        encoder.push(3);
        encoder.bulk([prefix, verb].concat().as_bytes());
        match name {
            Some(name) => encoder.bulk(name),
            None => encoder.null(),
        }
        encoder.integer(count as i64);
    }
}

impl Connections {
    /// Subscribes to the names of a request. All subscriptions of this core may take `bytes_max`.
    pub fn subscribe(&mut self, conn: ConnId, space: Space, request: &Request<'_>, bytes_max: usize) {
        let bytes: usize = request.args(1).map(|name| name.len() + OVERHEAD_BYTES).sum();
        if self.subscriptions.bytes + bytes > bytes_max {
            return self.refuse(conn, &NO_MEMORY);
        }
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        let mut reply = Vec::new();
        for name in request.args(1) {
            let shared: Rc<[u8]> = name.into();
            if connection.subscribed.get_or_insert_default()[space as usize].insert(shared.clone()) {
                self.subscriptions.insert(space, shared, conn);
            }
            connection.confirm(space, "subscribe", Some(name), &mut reply);
        }
        self.send_confirmations(conn, &reply);
    }

    /// Ends the subscriptions to the names of a request, or all in the namespace if it has none.
    pub fn unsubscribe(&mut self, conn: ConnId, space: Space, request: &Request<'_>) {
        let Some(connection) = self.router.conns.get_mut(conn) else { return };
        let all: Vec<Rc<[u8]>> = match &connection.subscribed {
            Some(subscribed) if request.len() == 1 => subscribed[space as usize].iter().cloned().collect(),
            _ => Vec::new(),
        };
        let mut reply = Vec::new();
        for name in all.iter().map(|name| &name[..]).chain(request.args(1).map(|name| -> &[u8] { name })) {
            if connection
                .subscribed
                .as_mut()
                .is_some_and(|subscribed| subscribed[space as usize].remove(name))
            {
                self.subscriptions.remove(space, name, conn);
            }
            connection.confirm(space, "unsubscribe", Some(name), &mut reply);
        }
        if reply.is_empty() {
            connection.confirm(space, "unsubscribe", None, &mut reply);
        }
        connection.subscribed.take_if(|subscribed| subscribed.iter().all(BTreeSet::is_empty));
        self.send_confirmations(conn, &reply);
    }

    /// Sends confirmations. They are pushes, so CLIENT REPLY does not suppress them. No error may
    /// take their place, because the subscriptions have changed.
    fn send_confirmations(&mut self, conn: ConnId, reply: &[u8]) {
        self.portion().take_unpacked(reply.len());
        self.count_subscriptions();
        self.answer(conn, |_| {});
        self.push_or_cut(conn, reply);
    }

    /// Ends all subscriptions of a connection without confirmations.
    pub fn end_subscriptions(&mut self, conn: ConnId) {
        let Some(subscribed) = self.router.conns.get_mut(conn).and_then(|conn| conn.subscribed.take()) else {
            return;
        };
        for (space, names) in Space::ALL.into_iter().zip(*subscribed) {
            names.iter().for_each(|name| self.subscriptions.remove(space, name, conn));
        }
        self.count_subscriptions();
    }

    fn count_subscriptions(&mut self) {
        let counters = &mut self.router.counters;
        [counters.pubsub_channels, counters.pubsub_patterns, counters.pubsub_shard_channels] =
            self.subscriptions.tables.each_ref().map(|table| table.len() as u64);
        self.refresh_listeners();
    }

    /// Sends a message to at most `count_max` subscribers of a name, and returns their number. It begins after
    /// `last`. It leaves the last receiver there if others are left, and else `None`.
    pub fn deliver(
        &mut self,
        (space, name): (Space, &[u8]),
        channel: &[u8],
        message: &[u8],
        last: &mut Option<ConnId>,
        count_max: usize,
    ) -> usize {
        let from = last.take().map_or(Bound::Unbounded, Bound::Excluded);
        let Some(subscribers) = self.subscriptions.tables[space as usize].get(name) else { return 0 };
        let parts: &[&[u8]] = match space {
            Space::Channel => &[b"message", channel, message],
            Space::Shard => &[b"smessage", channel, message],
            Space::Pattern => &[b"pmessage", name, channel, message],
        };
        // RESP2 and RESP3 differ only in the first byte.
        let mut encoded = Vec::with_capacity(parts.iter().map(|part| part.len() + 16).sum());
        let mut encoder = Encoder::new(&mut encoded, Protocol::Resp2);
        encoder.array(parts.len());
        parts.iter().for_each(|part| encoder.bulk(part));
        let (mut left, mut count, mut slow) = (subscribers.range((from, Bound::Unbounded)), 0, Vec::new());
        for &conn in left.by_ref().take(count_max) {
            (*last, count) = (Some(conn), count + 1);
            let Some(connection) = self.router.conns.get(conn) else { continue };
            encoded[0] = if connection.protocol() == Protocol::Resp2 { b'*' } else { b'>' };
            if !self.router.push_unless_slow(conn, &encoded) {
                slow.push(conn);
            }
        }
        *last = left.next().and(*last);
        slow.into_iter().for_each(|conn| self.cut_for_untaken(conn));
        count
    }

    /// Sends each subscriber of a channel a message of its own. Patterns do not match.
    pub(crate) fn publish_each(
        &mut self,
        channel: &[u8],
        message_for: impl Fn(&Connection) -> Option<String>,
    ) {
        for conn in
            self.subscriptions.tables[Space::Channel as usize].get(channel).cloned().unwrap_or_default()
        {
            let Some(connection) = self.router.conns.get(conn) else { continue };
            let Some(message) = message_for(connection) else { continue };
            let mut encoded = Vec::new();
            let mut encoder = Encoder::new(&mut encoded, connection.protocol());
            encoder.push(3);
            [b"message", channel, message.as_bytes()].into_iter().for_each(|part| encoder.bulk(part));
            self.push_or_cut(conn, &encoded);
        }
    }

    /// Sends a push, or disconnects a client for which there is no room.
    pub(super) fn push_or_cut(&mut self, conn: ConnId, bytes: &[u8]) {
        if !self.router.push_unless_slow(conn, bytes) {
            self.cut_for_untaken(conn);
        }
    }
}

impl super::router::ReplyRouter {
    /// Like [`Self::push`], but a client that is far behind gets none of the second half of the reply
    /// memory. That half stays free for the clients that read.
    fn push_unless_slow(&mut self, conn: ConnId, bytes: &[u8]) -> bool {
        let is_behind =
            self.conns.get(conn).is_some_and(|connection| connection.unsent_bytes > UNSENT_BYTES_MAX);
        (!is_behind || self.spare_bytes() >= bytes.len()) && self.push(conn, bytes)
    }
}
