//! Admits the queries of this core's clients by their cost, so that no receiver falls far behind.
//!
//! Each core reports what a query costs it. The unanswered queries of this core must fit a *window* of work and
//! of bytes. While it is full, each connection may have only one unanswered query. A client that floods the bus
//! therefore delays another one by about one window.
//!
//! A plain command waits in its connection's input. The commands of a committed script or MULTI block wait here.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use pinion_command::{CommandError, PubSubAsk};
use pinion_io::Mono;
use pinion_protocol::resp::{OwnedRequest, Request};
use pinion_runtime::{ConnId, Outbox};
use rustc_hash::FxHashMap;

use super::delivery::TURN_STEPS;
use super::queries::Waiter;
use super::{Bus, Context};
use crate::connection::router::Committed;

/// The size of the window, in steps on the busiest receiving core and in bytes.
const WINDOW_STEPS: u64 = 4 * TURN_STEPS as u64;
const WINDOW_BYTES: usize = 256 << 10;
/// The window holds at most this many queries while their cost is unknown.
const FIRST_QUERIES: usize = 32;
/// A reported cost holds for this many milliseconds.
const COST_MILLIS: u64 = 100;
/// The bytes of a core's unanswered queries beyond which new ones are refused.
const UNANSWERED_BYTES_MAX: usize = 64 << 20;
/// The same for the commands that wait here.
const HELD_BYTES_MAX: usize = 128 << 20;

const OVERLOADED: CommandError<'static> =
    CommandError::Text("OVERLOADED Too many messages are being delivered: try again later");

/// A committed script or MULTI block whose pub/sub commands have not all been answered.
pub(super) struct Block {
    committed: Committed,
    pub conn: ConnId,
    /// The encoded replies, and the number of those that are missing.
    replies: RefCell<Vec<Vec<u8>>>,
    missing: Cell<usize>,
}

/// A command of a block, with its index there.
struct Held {
    block: Rc<Block>,
    index: usize,
    ask: PubSubAsk,
    request: OwnedRequest,
}

/// The window of one core, and the commands that wait for it.
#[derive(Default)]
pub(super) struct Admission {
    /// The queries that were sent and are not answered, and their bytes.
    queries: usize,
    bytes: usize,
    /// The highest cost of a query that was reported lately, and until when it holds.
    query_steps: u64,
    highest_until: Mono,
    /// The cost is unknown from then on.
    known_until: Mono,
    held: BTreeMap<ConnId, VecDeque<Held>>,
    held_bytes: usize,
    /// The number of each connection's unanswered commands from blocks.
    unanswered: FxHashMap<ConnId, usize>,
    /// Whether a held command may be able to start.
    pub is_due: bool,
}

impl Admission {
    pub const fn note_sent(&mut self, queries: u32, bytes: usize) {
        self.queries += queries as usize;
        self.bytes += bytes;
    }

    /// Notes that a batch is answered, and what each of its queries has cost.
    pub fn note_answered(&mut self, queries: u32, bytes: usize, query_steps: u64, now: Mono) {
        self.queries -= queries as usize;
        self.bytes -= bytes;
        self.known_until = now.plus_millis(COST_MILLIS);
        if query_steps >= self.query_steps || now >= self.highest_until {
            (self.query_steps, self.highest_until) = (query_steps, self.known_until);
        }
        self.is_due = !self.held.is_empty();
    }
}

impl Bus {
    /// Whether committed messages of a connection wait for the window. It must then start no further job.
    pub fn holds_messages_of(&self, conn: ConnId) -> bool {
        self.admission.held.contains_key(&conn)
    }

    fn unanswered_bytes(&self) -> usize {
        self.admission.bytes + self.open.queries.len()
    }

    /// How many further queries fit the window.
    fn room(&self, now: Mono) -> usize {
        let Admission { queries, query_steps, known_until, .. } = self.admission;
        let affordable = (WINDOW_STEPS / query_steps.max(1)).max(1) as usize;
        match self.unanswered_bytes() {
            WINDOW_BYTES.. => 0,
            _ if now < known_until => affordable,
            _ => affordable.min(FIRST_QUERIES),
        }
        .saturating_sub(queries + self.open.count as usize)
    }

    fn start_command(
        &mut self,
        block: Rc<Block>,
        index: usize,
        command: (PubSubAsk, Request<'_>),
        is_cluster: bool,
    ) {
        *self.admission.unanswered.entry(block.conn).or_default() += 1;
        let form = self.open.push_command(command.0, &command.1, is_cluster);
        self.open.waiters.push(Waiter::Deferred(block, index, form));
    }
}

impl Context<'_> {
    /// Whether a client that is owed a reply must wait before it sends another query.
    pub fn is_window_full(&self) -> bool {
        self.bus.room(self.clock.now.mono) == 0
    }

    /// Fails if the bus takes no further query. The limit keeps room in the queues of the links.
    pub fn admit(&self) -> Result<(), CommandError<'static>> {
        let link_bytes = self.cluster.peering.as_ref().map(|peering| peering.links.queue_bytes_max() / 2);
        let bytes_max = link_bytes.unwrap_or(usize::MAX).clamp(2 * WINDOW_BYTES, UNANSWERED_BYTES_MAX);
        let has_room =
            self.bus.unanswered_bytes() < bytes_max && self.bus.admission.held_bytes < HELD_BYTES_MAX;
        if has_room { Ok(()) } else { Err(OVERLOADED) }
    }

    /// Starts the pub/sub commands of the blocks that have committed, or holds them.
    pub(super) fn take_committed(&mut self) {
        let (router, is_cluster) = (&mut self.connections.router, self.cluster.is_advertised());
        for committed in std::mem::take(&mut router.feed.committed) {
            let gathering = router.gatherings.get_mut(committed.gathering);
            let (conn, plan) = (gathering.conn, gathering.plan().expect("it is an EXEC"));
            let count = plan.deferred().count();
            let replies = RefCell::new(vec![Vec::new(); count]);
            let block = Rc::new(Block { committed, conn, replies, missing: Cell::new(count) });
            for (index, (ask, request)) in plan.deferred().enumerate() {
                if self.bus.room(self.clock.now.mono) > 0 && !self.bus.holds_messages_of(conn) {
                    self.bus.start_command(block.clone(), index, (ask, request), is_cluster);
                    continue;
                }
                let (admission, request) = (&mut self.bus.admission, OwnedRequest::from(&request));
                admission.held_bytes += request.bytes() + size_of::<Held>();
                admission.held.entry(conn).or_default().push_back(Held {
                    block: block.clone(),
                    index,
                    ask,
                    request,
                });
                admission.is_due = true;
            }
        }
    }

    /// Starts held commands. Their connections get equal shares of the room in the window.
    pub(super) fn release_held(&mut self, outbox: &mut Outbox) {
        self.bus.admission.is_due = false;
        let conns = Vec::from_iter(self.bus.admission.held.keys().copied());
        let share = (self.bus.room(self.clock.now.mono) / conns.len().max(1)).max(1);
        for conn in conns {
            for _ in 0..share {
                // Several large messages must not form one packet.
                if self.bus.open.queries.len() >= WINDOW_BYTES {
                    self.send_batch(outbox);
                }
                if self.is_window_full() && self.bus.admission.unanswered.contains_key(&conn) {
                    break;
                }
                let admission = &mut self.bus.admission;
                let Some(queue) = admission.held.get_mut(&conn) else { break };
                let Held { block, index, ask, request } = queue.pop_front().expect("no queue is empty");
                if queue.is_empty() {
                    admission.held.remove(&conn);
                }
                admission.held_bytes -= request.bytes() + size_of::<Held>();
                self.bus.start_command(
                    block,
                    index,
                    (ask, request.as_request()),
                    self.cluster.is_advertised(),
                );
            }
        }
    }

    /// Takes the encoded reply to a command of a block. The last one completes the block.
    pub(super) fn answer_deferred(&mut self, block: &Block, index: usize, reply: Vec<u8>) {
        let unanswered = &mut self.bus.admission.unanswered;
        let count = unanswered.get_mut(&block.conn).expect("the command was counted");
        *count -= 1;
        if *count == 0 {
            unanswered.remove(&block.conn);
        }
        block.replies.borrow_mut()[index] = reply;
        block.missing.update(|missing| missing - 1);
        if block.missing.get() == 0 {
            let router = &mut self.connections.router;
            let plan = router.gatherings.get_mut(block.committed.gathering).plan().expect("it is an EXEC");
            plan.resolve_deferred(block.replies.take().into_iter());
            router.finish_exec(&block.committed);
        }
    }
}
