//! Turns commands into the queries of a batch, and the results into replies.

use pinion_command::command::{CommandError, Grid, PubSubAsk, Tracking};
use pinion_command::protocol::bus::{Item, Space};
use pinion_command::protocol::resp::{Encoder, Request};
use pinion_host::observe::stages::Stage;
use pinion_host::{ConnId, Outbox};

use super::Context;
use super::batches::Results;
use super::load::encode_heat_map;
use crate::connection::conn::{Fence, Place};
use crate::connection::router::Committed;

/// The bytes of a core's unanswered queries beyond which new ones are refused.
const UNANSWERED_BYTES_MAX: usize = 64 << 20;
/// Beyond this many, a client waits for its earlier replies before it sends another query.
const WINDOW_BYTES: usize = 256 << 10;
/// What the delivery of a message to one receiver counts in the per-turn budget, besides its bytes.
const DELIVERY_BYTES: usize = 32;

const OVERLOADED: CommandError<'static> =
    CommandError::Text("OVERLOADED Too many messages are being delivered: try again later");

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
    Command(ConnId, Place, Form),
    /// CLIENT TRACKING ON, with the query that looks for the target of its redirect.
    Tracking(ConnId, Place, u32, Box<Tracking>),
    /// PINION KEYVIZ with ALL, its query, and the number of members.
    Load(ConnId, Place, u32, u64),
    Exec(Committed, Vec<Form>),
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
    fn push_command(&mut self, ask: PubSubAsk, request: &Request<'_>, is_cluster: bool) -> Form {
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
    fn unanswered_bytes(&self) -> usize {
        self.bus.unanswered_bytes + self.bus.open.queries.len()
    }

    /// Whether a client that is owed a reply must wait before it sends another query.
    pub fn is_window_full(&self) -> bool {
        self.unanswered_bytes() >= WINDOW_BYTES
    }

    /// Fails if the bus takes no further query. The limit keeps room in the queues of the links.
    pub fn admit(&self) -> Result<(), CommandError<'static>> {
        let link_bytes = self.cluster.peering.as_ref().map(|peering| peering.links.queue_bytes_max() / 2);
        let bytes_max = link_bytes.unwrap_or(usize::MAX).clamp(2 * WINDOW_BYTES, UNANSWERED_BYTES_MAX);
        if self.unanswered_bytes() < bytes_max { Ok(()) } else { Err(OVERLOADED) }
    }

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
    fn fence(&mut self, conn: ConnId) -> Place {
        let place = self.connections.place(conn);
        self.connections.router.conns.get_mut(conn).expect("it has a place").fence = Some(Fence::default());
        place
    }

    /// Starts the pub/sub commands of the transactions that have committed.
    pub(super) fn run_committed(&mut self, outbox: &mut Outbox) {
        for committed in std::mem::take(&mut self.connections.router.feed.committed) {
            // Several large transactions must not form one packet.
            if self.bus.open.queries.len() >= WINDOW_BYTES {
                self.send_batch(outbox);
            }
            let router = &mut self.connections.router;
            let plan = router.gatherings.get_mut(committed.gathering).plan().expect("it is an EXEC");
            let is_cluster = self.cluster.is_advertised();
            let forms =
                plan.deferred().map(|(ask, request)| self.bus.open.push_command(ask, &request, is_cluster));
            let forms = forms.collect();
            self.bus.open.waiters.push(Waiter::Exec(committed, forms));
        }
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
                Waiter::Exec(committed, _) => {
                    self.connections.router.gatherings.get_mut(committed.gathering).conn
                }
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
                Waiter::Exec(committed, forms) => {
                    let router = &mut self.connections.router;
                    let plan = router.gatherings.get_mut(committed.gathering).plan().expect("it is an EXEC");
                    plan.resolve_deferred(forms.iter().map(|form| {
                        let mut encoded = Vec::new();
                        form.encode(results, &mut Encoder::new(&mut encoded, protocol));
                        encoded
                    }));
                    router.finish_exec(&committed);
                    continue;
                }
            };
            self.connections.router.answer_query(conn, place, flight, &reply);
        }
        self.connections.router.flights.release(flight);
    }
}
