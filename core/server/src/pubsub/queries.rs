//! Turns commands into the queries of a batch, and the results into replies.

use std::rc::Rc;

use pinion_cluster::exchange::Collector as _;
use pinion_cluster::waiter::SequenceNumber;
use pinion_command::{Grid, PubSubAsk, Tracking};
use pinion_metrics::stages::Stage;
use pinion_protocol::bus::{Item, Space};
use pinion_protocol::resp::{Encoder, Request};
use pinion_runtime::ConnId;

use super::Context;
use super::admission::Block;
use super::batches::Results;
use super::load::encode_heat_map;
use crate::connection::conn::Fence;

/// What the delivery of a message to one receiver counts in the per-turn budget, besides its bytes.
const DELIVERY_BYTES: usize = 32;

/// How results become a reply. The number is that of the first query.
pub(super) enum Form {
    Count(u32),
    /// Each name with its count.
    Counts(u32, Vec<Vec<u8>>),
    Names(u32),
    NameCount(u32),
    Ok,
}

impl Form {
    fn encode(&self, results: &Results, encoder: &mut Encoder<'_>) {
        let count = |query| i64::try_from(results.count(query)).unwrap_or(i64::MAX);
        let name_count = |query| results.names(query).map_or(0, |names| names.len());
        match *self {
            Self::Count(query) => encoder.integer(count(query)),
            Self::Counts(first, ref names) => {
                encoder.array(2 * names.len());
                for (query, name) in (first..).zip(names) {
                    encoder.bulk(name);
                    encoder.integer(count(query));
                }
            }
            Self::Names(query) | Self::NameCount(query) if count(query) > 0 => {
                encoder.error(b"TOOLONG the subscribed names exceed 16 MiB: give a narrower pattern");
            }
            Self::Names(query) => {
                encoder.array(name_count(query));
                results.names(query).into_iter().flatten().for_each(|name| encoder.bulk(name));
            }
            Self::NameCount(query) => encoder.integer(name_count(query) as i64),
            Self::Ok => encoder.ok(),
        }
    }
}

/// A command that waits for the results of a batch.
pub(super) enum Waiter {
    Command(ConnId, SequenceNumber, Form),
    /// CLIENT TRACKING ON, with the query that looks for the target of its redirect.
    Tracking(ConnId, SequenceNumber, u32, Box<Tracking>),
    /// PINION KEYVIZ with ALL, its query, and the number of members.
    Load(ConnId, SequenceNumber, u32, u64),
    /// A command of a script or MULTI block, with its index there.
    Deferred(Rc<Block>, usize, Form),
}

/// The queries of one turn.
#[derive(Default)]
pub(super) struct Batch {
    pub queries: Vec<u8>,
    pub count: u32,
    pub waiters: Vec<Waiter>,
    pub needs_peers: bool,
    /// Whether cores without subscribers must answer too.
    pub needs_all_cores: bool,
}

impl Batch {
    pub const fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    fn push(&mut self, query: Item<'_>) -> u32 {
        query.put(&mut self.queries);
        self.count += 1;
        self.count - 1
    }

    /// Adds a query whose answer shows that all cores and nodes have taken everything sent before.
    fn push_barrier(&mut self, client: u64) -> u32 {
        (self.needs_peers, self.needs_all_cores) = (true, true);
        self.push(Item::Find { client })
    }

    /// Adds the queries of PUBLISH, SPUBLISH or PUBSUB.
    pub fn push_command(&mut self, ask: PubSubAsk, request: &Request<'_>, is_cluster: bool) -> Form {
        self.needs_peers |= !is_cluster || matches!(ask, PubSubAsk::Publish(_));
        match ask {
            PubSubAsk::Publish(space) => Form::Count(self.push(Item::Publish {
                space,
                channel: request.arg(1),
                message: request.arg(2),
            })),
            PubSubAsk::CountSubscribers(space) => {
                let first = self.count;
                request.args(2).for_each(|channel| _ = self.push(Item::Count { space, channel }));
                Form::Counts(first, request.args(2).map(<[u8]>::to_vec).collect())
            }
            PubSubAsk::List(space) => {
                Form::Names(self.push(Item::List { space, pattern: request.get(2).unwrap_or(b"*") }))
            }
            PubSubAsk::CountPatterns => {
                Form::NameCount(self.push(Item::List { space: Space::Pattern, pattern: b"*" }))
            }
            _ => unreachable!("{ask:?} is no query"),
        }
    }
}

impl Context<'_> {
    /// Starts PUBLISH, SPUBLISH or PUBSUB.
    pub fn query(&mut self, conn: ConnId, ask: PubSubAsk, request: &Request<'_>) {
        if let Err(error) = self.admit() {
            return self.connections.refuse(conn, &error);
        }
        let before = self.bus.open.queries.len();
        let form = self.bus.open.push_command(ask, request, self.cluster.is_advertised());
        let bytes = self.bus.open.queries.len() - before + DELIVERY_BYTES;
        let portion = self.connections.portion();
        portion.take_unpacked(bytes.saturating_mul(self.bus.fan_out.max(1)));
        if matches!(form, Form::Names(_) | Form::NameCount(_)) {
            portion.take_report();
        }
        let place = self.connections.place(conn);
        self.bus.open.waiters.push(Waiter::Command(conn, place, form));
    }

    /// Replies with the sum of the heat maps of all `nodes`.
    pub fn ask_load(&mut self, conn: ConnId, Grid { column_ms, columns }: Grid, nodes: u64) {
        self.connections.portion().take_report();
        (self.bus.open.needs_peers, self.bus.open.needs_all_cores) = (true, true);
        let query = self.bus.open.push(Item::Load { column_ms, columns });
        let place = self.fence(conn);
        self.bus.open.waiters.push(Waiter::Load(conn, place, query, nodes));
    }

    /// Replies with OK when all cores and all reachable nodes have the current settings.
    pub fn confirm_settings(&mut self, conn: ConnId) {
        self.bus.open.push_barrier(0);
        let place = self.fence(conn);
        self.bus.open.waiters.push(Waiter::Command(conn, place, Form::Ok));
    }

    /// Starts CLIENT TRACKING ON. It takes effect when all cores and nodes report their changes.
    pub fn start_tracking(&mut self, conn: ConnId, tracking: Tracking) {
        self.bus.starting_trackers += 1;
        let query = self.bus.open.push_barrier(tracking.redirect);
        let place = self.fence(conn);
        self.bus.open.waiters.push(Waiter::Tracking(conn, place, query, Box::new(tracking)));
    }

    /// Takes the place of a reply for which the connection's next command waits.
    fn fence(&mut self, conn: ConnId) -> SequenceNumber {
        let place = self.connections.place(conn);
        self.connections.router.conns.get_mut(conn).expect("it has a place").fence = Some(Fence::default());
        place
    }

    /// Answers the commands of a batch.
    pub(super) fn reply(&mut self, waiters: Vec<Waiter>, results: &Results) {
        let router = &mut self.connections.router;
        let flight = router.flights.start(None);
        router.flights.hold(flight);
        router.mark(self.bus.core, flight, Stage::Apply, self.clock.counter());
        let mut reply = Vec::new();
        for waiter in waiters {
            reply.clear();
            let conn = match &waiter {
                Waiter::Command(conn, ..) | Waiter::Tracking(conn, ..) | Waiter::Load(conn, ..) => *conn,
                Waiter::Deferred(block, ..) => block.conn,
            };
            let protocol =
                self.connections.router.conns.get(conn).map(|conn| conn.protocol()).unwrap_or_default();
            let mut encoder = Encoder::new(&mut reply, protocol);
            let place = match waiter {
                Waiter::Command(_, place, form) => {
                    form.encode(results, &mut encoder);
                    place
                }
                Waiter::Tracking(_, place, query, tracking) => {
                    self.bus.starting_trackers -= 1;
                    let started = match tracking.redirect != 0 && results.count(query) == 0 {
                        true => Err(Tracking::NO_SUCH_CLIENT.into()),
                        false => self.connections.start_tracking(conn, *tracking),
                    };
                    match started {
                        Ok(()) => encoder.ok(),
                        Err(text) => encoder.error(&text),
                    }
                    place
                }
                Waiter::Load(_, place, query, nodes) => {
                    let user = self
                        .connections
                        .router
                        .conns
                        .get(conn)
                        .map(|it| &**it.session.client.identity.user());
                    let missing = nodes.saturating_sub(results.count(query));
                    encode_heat_map(&results.maps[&query], Some(missing), user, &mut encoder);
                    place
                }
                Waiter::Deferred(block, index, form) => {
                    form.encode(results, &mut encoder);
                    self.answer_deferred(&block, index, std::mem::take(&mut reply));
                    continue;
                }
            };
            self.connections.router.answer_query(conn, place, flight, &reply);
        }
        self.connections.router.flights.release(flight);
    }
}
