//! Collects what the pub/sub bus needs from the groups and from other nodes during a turn.
//!
//! The router takes these, because only the router knows a request's client, and only until the
//! request is answered.

use pinion_cluster::routing::peers::links::BusPeer;
use pinion_cluster::waiter::SequenceNumber;
use pinion_command::CommandId;
use pinion_config::EventClasses;
use pinion_protocol::bus::{Item, Items, Packet, Space};
use pinion_runtime::ConnId;
use pinion_state::part::{Part, array_items};
use pinion_state::{Change, CoreId, Interest, Reply, ReplyTo};

use super::{ReplyRouter, Waiter};

/// The bytes of events, and of changed keys, that one turn collects.
const TURN_BYTES_MAX: usize = 8 << 20;

/// An EXEC that has committed, and whose INFO or pub/sub commands have yet to run.
#[derive(Debug)]
pub struct Committed {
    pub gathering: u32,
    /// The flight of the group's reply. It is held until the client is answered.
    pub flight: u32,
    /// The group's reply.
    pub reply: Vec<u8>,
}

/// The input of the bus.
#[derive(Default)]
pub struct Feed {
    pub interest: Interest,
    pub classes: EventClasses,
    /// Keyspace events, as [`Item::Publish`].
    pub events: Vec<u8>,
    /// Changed keys and their writers.
    pub changes: Vec<u8>,
    /// The writer of the next key, if `changes` does not name it yet.
    writer: Option<Item<'static>>,
    pub committed: Vec<Committed>,
    /// The same for EXECs that need an INFO first.
    pub wanting_info: Vec<Committed>,
    /// Packets from other nodes.
    pub packets: Vec<(BusPeer, Vec<u8>)>,
}

impl Feed {
    pub const fn has_committed(&self) -> bool {
        !self.committed.is_empty() || !self.wanting_info.is_empty()
    }
}

impl ReplyRouter {
    fn queue_committed(&mut self, committed: Committed) {
        let plan = self.gatherings.get_mut(committed.gathering).plan();
        let wants_info = plan.is_some_and(|plan| plan.next_info().is_some());
        if wants_info { &mut self.feed.wanting_info } else { &mut self.feed.committed }.push(committed);
    }

    /// Takes a change from a group of this core.
    pub(super) fn note_change(&mut self, change: Change<'_>) {
        match change {
            Change::Writer(None) => self.feed.writer = Some(Item::Client { client: 0 }),
            Change::Writer(Some(ReplyTo { core, slot: flight, index })) => {
                self.feed.writer =
                    Some(self.resolve(Item::Request { core: core.0, flight, index }, self.core));
            }
            Change::Key(key) if self.feed.changes.len() < TURN_BYTES_MAX => {
                let Feed { writer, changes, .. } = &mut self.feed;
                writer.take().into_iter().for_each(|writer| writer.put(changes));
                Item::Key { key }.put(changes);
            }
            Change::Key(_) | Change::Flush => {
                self.feed.changes.clear();
                Item::Flush {}.put(&mut self.feed.changes);
                // The writer of the keys that follow was just discarded.
                self.feed.writer = None;
            }
            Change::Event { class, .. } if !self.feed.classes.contains(class) => {}
            Change::Event { .. } if self.feed.events.len() >= TURN_BYTES_MAX => {
                self.counters.pubsub_drops += 1
            }
            Change::Event { name, database, key, .. } => {
                let Feed { classes, events, .. } = &mut self.feed;
                let mut publish = |kind: &str, suffix: &[u8], message: &[u8]| {
                    let channel = [format!("__{kind}@{database}__:").as_bytes(), suffix].concat();
                    Item::Publish { space: Space::Channel, channel: &channel, message }.put(events);
                };
                if classes.has_keyspace_channels() {
                    publish("keyspace", key, name.as_bytes());
                }
                if classes.has_event_channels() {
                    publish("keyevent", name.as_bytes(), key);
                }
            }
        }
    }

    /// Replaces an unanswered request of this core, which the groups know as `name`, by its client.
    fn resolve<'a>(&mut self, item: Item<'a>, name: CoreId) -> Item<'a> {
        match item {
            Item::Request { core, flight, index } if core == name.0 => {
                let conn = self.flights.find_waiter(flight, index).and_then(|waiter| self.conn_of(waiter));
                let connection = conn.and_then(|conn| self.conns.get(conn));
                Item::Client { client: connection.map_or(0, |connection| connection.session.client.id) }
            }
            item => item,
        }
    }

    /// Appends `changes` to `out`, with this core's clients in the place of their requests.
    pub(crate) fn resolve_writers(&mut self, changes: Items<'_>, name: CoreId, out: &mut Vec<u8>) {
        for item in changes.iter() {
            // A client that the sender has named belongs to the sender.
            let item = if let Item::Client { .. } = item { Item::Client { client: 0 } } else { item };
            self.resolve(item, name).put(out);
        }
    }

    /// Takes a packet from another node, before the replies that follow it.
    pub(super) fn note_packet(&mut self, from: BusPeer, body: &[u8]) {
        let mut packet = Vec::with_capacity(body.len());
        if let Some(Packet::Changes { receiver, changes }) = Packet::take(&mut &body[..]) {
            Packet::Changes { receiver, changes: Items(&[]) }.put(&mut packet);
            self.resolve_writers(changes, CoreId(receiver), &mut packet);
        } else {
            packet.extend_from_slice(body);
        }
        self.feed.packets.push((from, packet));
    }

    /// Queues a committed EXEC if it has INFO or pub/sub commands. Returns whether it did.
    pub(super) fn defer_exec(&mut self, gathering: u32, flight: u32, reply: Reply<'_>) -> bool {
        let Reply::Nested(reply) = reply else { return false };
        let defers = self.gatherings.get_mut(gathering).plan().is_some_and(|plan| plan.defers(reply))
            && array_items(reply).is_some();
        if defers {
            self.queue_committed(Committed { gathering, flight, reply: reply.to_vec() });
        }
        defers
    }

    /// The same for an EXEC that needs no group.
    pub(crate) fn commit_without_keys(&mut self, gathering: u32) {
        let (flight, mut reply) = (self.flights.start(None), Vec::new());
        self.flights.hold(flight);
        Part::Array(0).put(&mut reply);
        self.queue_committed(Committed { gathering, flight, reply });
    }

    /// Answers an EXEC, or queues it again if further commands have yet to run.
    pub(crate) fn finish_exec(&mut self, Committed { gathering, flight, reply }: &Committed) {
        self.finish(Waiter::Part { gathering: *gathering, part: 0 }, *flight, Reply::Nested(reply));
    }

    /// Fills a place with the reply to a query of the bus. A long one is refused if memory is full.
    pub(crate) fn answer_query(&mut self, conn: ConnId, place: SequenceNumber, flight: u32, encoded: &[u8]) {
        const PUBSUB: CommandId = CommandId::named("pubsub").expect("it is in the table");
        let bytes = if encoded.len() > super::SHORT_REPLY_BYTES { encoded.len() } else { 0 };
        self.flights.hold(flight);
        self.fill(conn, place, PUBSUB, flight, bytes, |encoder| encoder.raw(encoded));
    }
}
