//! Runs queries against the subscriptions of this core, within a budget for each turn.
//!
//! A batch that exceeds the budget waits here, and goes on in the next turn. Publishers are
//! [admitted](super::admission) by the cost of their messages, which keeps their queue short. Nothing slows the
//! writes that cause keyspace events, so events have a queue of their own.
//!
//! | invariant | reason |
//! |---|---|
//! | each queue is first in, first out | the messages of a connection, and the events of a key, keep their order |
//! | a message follows earlier events, unless those are overdue | a flood of events must not stop publishers |

use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Poll, ready};

use pinion_command::Grid;
use pinion_io::Mono;
use pinion_protocol::bus::{Item, Items, Packet, Space};
use pinion_runtime::{ConnId, Outbox};
use pinion_state::CoreId;

use super::Context;
use super::batches::Results;
use super::matching::{LOOKUP_STEPS, Search, Subject, spend};

/// The [steps](super::matching) of one turn. They take a millisecond or two.
pub(super) const TURN_STEPS: usize = 512 << 10;
/// What a message costs for each receiver, besides one step for this many of its bytes.
const RECEIVER_STEPS: usize = 8;
const STEP_BYTES: usize = 16;
/// A queue with more bytes drops further batches.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// The memory of a waiting batch besides its queries.
const BATCH_BYTES: usize = 256;
/// Messages pass the events that have waited for this many milliseconds.
const OVERDUE_MILLIS: u64 = 100;

/// Who takes the results of a batch.
#[derive(Clone, Copy)]
pub(super) enum Recipient {
    /// The batch has keyspace events.
    Nobody,
    /// The pending batch of this core with this ticket.
    Own(u64),
    /// A sibling, and its ticket.
    Sibling(CoreId, u64),
}

/// How far a message has come.
#[derive(Default)]
enum Stage {
    /// It goes to the subscribers of its channel.
    #[default]
    Channel,
    /// The next pattern that matches is sought.
    Search,
    /// It goes to the subscribers of this pattern.
    Pattern(Rc<[u8]>),
}

/// How far a query has come.
#[derive(Default)]
struct Progress {
    stage: Stage,
    search: Search,
    /// The last subscriber that has received the message in this stage.
    last: Option<ConnId>,
}

/// A batch that has not been run to its end.
struct Work {
    queries: Vec<u8>,
    /// The offset and the number of the current query.
    at: usize,
    query: u32,
    progress: Progress,
    results: Results,
    steps: usize,
    /// Whether PUBSUB covers this core.
    is_listed: bool,
    recipient: Recipient,
    /// Orders the batches of both queues.
    number: u64,
    since: Mono,
}

#[derive(Default)]
struct Queue {
    batches: VecDeque<Work>,
    bytes: usize,
}

/// The batches that wait on one core.
#[derive(Default)]
pub(super) struct Backlog {
    messages: Queue,
    events: Queue,
    last_number: u64,
    /// The turn that `steps_left` belongs to.
    turn: u64,
    steps_left: usize,
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        self.messages.batches.is_empty() && self.events.batches.is_empty()
    }

    /// The queue whose first batch runs next. Overdue events get every second turn.
    fn next_queue(&mut self, now: Mono) -> &mut Queue {
        let takes_events = match (self.events.batches.front(), self.messages.batches.front()) {
            (Some(events), Some(messages)) => {
                events.number < messages.number
                    && (now < events.since.plus_millis(OVERDUE_MILLIS) || self.turn.is_multiple_of(2))
            }
            (events, _) => events.is_some(),
        };
        if takes_events { &mut self.events } else { &mut self.messages }
    }

    fn queue_of(&mut self, recipient: Recipient) -> &mut Queue {
        if matches!(recipient, Recipient::Nobody) { &mut self.events } else { &mut self.messages }
    }
}

impl Context<'_> {
    /// Runs the queries that do not depend on subscriptions.
    pub(super) fn survey(&self, queries: Items<'_>, is_foreign: bool) -> Results {
        let mut results = Results::default();
        for (query, item) in (0..).zip(queries.iter()) {
            match item {
                Item::Load { column_ms: column_ms @ 1.., columns: columns @ 1..=Grid::COLUMNS_MAX } => {
                    results.maps.insert(query, self.groups.heat_map(column_ms.into(), columns as usize));
                    results.add(query, (self.bus.core.0 == 0).into());
                }
                Item::Find { client } if !is_foreign => {
                    results.add(query, self.connections.find_client(client).is_some().into());
                }
                _ => {}
            }
        }
        results
    }

    /// Runs all other queries, now or in later turns. Their results are added to `results`.
    pub(super) fn evaluate(
        &mut self,
        queries: Items<'_>,
        is_foreign: bool,
        mut results: Results,
        recipient: Recipient,
        outbox: &mut Outbox,
    ) {
        if self.connections.subscriptions.is_empty() {
            return self.hand_over(results, recipient, outbox);
        }
        // The batches of this node's clients are bounded by their admission.
        let may_drop = is_foreign || matches!(recipient, Recipient::Nobody);
        if may_drop && self.bus.backlog.queue_of(recipient).bytes > QUEUE_BYTES_MAX {
            self.connections.router.counters.pubsub_drops += 1;
            if matches!(queries.iter().next(), Some(Item::Receivers { .. })) {
                results.add(0, 1);
            }
            return self.hand_over(results, recipient, outbox);
        }
        let backlog = &mut self.bus.backlog;
        backlog.last_number += 1;
        let work = Work {
            queries: queries.0.to_vec(),
            at: 0,
            query: 0,
            progress: Progress::default(),
            results,
            steps: 0,
            // A cluster client asks every node, and adds the replies itself.
            is_listed: !(is_foreign && self.cluster.is_advertised()),
            recipient,
            number: backlog.last_number,
            since: self.clock.now.mono,
        };
        let queue = backlog.queue_of(recipient);
        queue.bytes += work.queries.len() + BATCH_BYTES;
        queue.batches.push_back(work);
        self.run_backlog(outbox);
    }

    /// Runs waiting batches until the budget of this turn is used up.
    pub(super) fn run_backlog(&mut self, outbox: &mut Outbox) {
        let backlog = &mut self.bus.backlog;
        if std::mem::replace(&mut backlog.turn, self.clock.turn) != self.clock.turn {
            backlog.steps_left = TURN_STEPS;
        }
        while self.bus.backlog.steps_left > 0
            && let Some(mut work) = self.bus.backlog.next_queue(self.clock.now.mono).batches.pop_front()
        {
            let mut steps_left = self.bus.backlog.steps_left;
            let is_done = self.advance(&mut work, &mut steps_left).is_ready();
            work.steps += std::mem::replace(&mut self.bus.backlog.steps_left, steps_left) - steps_left;
            let queue = self.bus.backlog.queue_of(work.recipient);
            if !is_done {
                return queue.batches.push_front(work);
            }
            queue.bytes -= work.queries.len() + BATCH_BYTES;
            // The next channel may have to be compared with every pattern.
            let patterns = self.connections.subscriptions.table(Space::Pattern).len();
            work.results.query_steps = (work.steps / work.query.max(1) as usize).max(patterns) as u64;
            self.hand_over(work.results, work.recipient, outbox);
        }
    }

    fn hand_over(&mut self, results: Results, recipient: Recipient, outbox: &mut Outbox) {
        match recipient {
            Recipient::Nobody => {}
            Recipient::Own(ticket) => self.take_answer(None, ticket, Items(&results.encode())),
            Recipient::Sibling(core, ticket) => {
                self.send_to_sibling(
                    core,
                    Packet::Answer { ticket, results: Items(&results.encode()) },
                    outbox,
                );
            }
        }
    }

    /// Runs the queries of a batch until they are done, or no steps are left.
    fn advance(&mut self, work: &mut Work, steps_left: &mut usize) -> Poll<()> {
        let Work { queries, at, query, progress, results, is_listed, .. } = work;
        let mut rest = &queries[*at..];
        while let Some(item) = Item::take(&mut rest) {
            if *steps_left == 0 {
                return Poll::Pending;
            }
            let add = &mut |count: usize| results.add(*query, count as u64);
            match item {
                Item::Publish { space, channel, message } => {
                    ready!(self.publish((space, channel, Some(message)), progress, steps_left, add));
                }
                Item::Receivers { space, channel } => {
                    ready!(self.publish((space, channel, None), progress, steps_left, add));
                }
                Item::Count { space, channel } if *is_listed => {
                    spend(steps_left, LOOKUP_STEPS);
                    add(self.connections.subscriptions.count(space, channel));
                }
                Item::List { space, pattern } if *is_listed => {
                    let (table, subject) =
                        (self.connections.subscriptions.table(space), Subject::Pattern(pattern));
                    while let Some(name) = ready!(progress.search.next(table, subject, steps_left)) {
                        spend(steps_left, LOOKUP_STEPS + name.len() / STEP_BYTES);
                        results.add_name(*query, &name);
                    }
                }
                _ => {}
            }
            (*at, *query, *progress) = (queries.len() - rest.len(), *query + 1, Progress::default());
        }
        Poll::Ready(())
    }

    /// Passes the numbers of a channel's receivers to `add`, and sends them the message if there is one.
    fn publish(
        &mut self,
        (space, channel, message): (Space, &[u8], Option<&[u8]>),
        progress: &mut Progress,
        steps_left: &mut usize,
        add: &mut dyn FnMut(usize),
    ) -> Poll<()> {
        loop {
            let subscription = match &progress.stage {
                Stage::Channel => (space, channel),
                Stage::Pattern(pattern) => (Space::Pattern, &pattern[..]),
                Stage::Search => {
                    let patterns = self.connections.subscriptions.table(Space::Pattern);
                    if space != Space::Channel || patterns.is_empty() {
                        return Poll::Ready(());
                    }
                    match ready!(progress.search.next(patterns, Subject::Channel(channel), steps_left)) {
                        Some(pattern) => progress.stage = Stage::Pattern(pattern),
                        None => return Poll::Ready(()),
                    }
                    continue;
                }
            };
            spend(steps_left, LOOKUP_STEPS);
            if let Some(message) = message {
                let steps =
                    RECEIVER_STEPS + (subscription.1.len() + channel.len() + message.len()) / STEP_BYTES;
                let count_max = (*steps_left / steps).max(1);
                let count =
                    self.connections.deliver(subscription, channel, message, &mut progress.last, count_max);
                spend(steps_left, count * steps);
                add(count);
                if progress.last.is_some() {
                    *steps_left = 0;
                    return Poll::Pending;
                }
            } else {
                add(self.connections.subscriptions.count(subscription.0, subscription.1));
            }
            progress.stage = Stage::Search;
        }
    }
}
