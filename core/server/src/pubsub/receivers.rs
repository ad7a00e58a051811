//! Counts the receivers of a channel for PUBLISH in a script. The message itself leaves after the commit.
//!
//! Scripts take 0 to mean that nobody listens. So the count is at least 1 if a core or node that may have a
//! subscriber gives no answer.

use std::collections::VecDeque;

use pinion_io::Mono;
use pinion_protocol::bus::{Item, Items, Packet, Probe, Space};
use pinion_runtime::Outbox;
use pinion_script::Answer;

use super::batches::{Origin, PEER_MILLIS_MAX, Results};
use super::{Context, LinkSet};

/// A script holds locks, so it waits only this many milliseconds, even for the cores of its own node.
const WAIT_MILLIS_MAX: u64 = PEER_MILLIS_MAX + 100;

/// The question of one script.
pub struct Count {
    pub space: Space,
    pub channel: Vec<u8>,
    /// Whether all nodes understand [`Item::Receivers`].
    pub may_ask_peers: bool,
    pub answer: Answer<u64>,
}

/// The counts that the scripts of one core wait for.
#[derive(Default)]
pub(super) struct Counts {
    unsent: Vec<Count>,
    /// Those that were sent, with their deadlines. The oldest is first.
    sent: VecDeque<(Mono, Answer<u64>)>,
}

impl Counts {
    pub fn is_empty(&self) -> bool {
        self.unsent.is_empty() && self.sent.is_empty()
    }

    pub fn next_deadline(&self) -> Option<Mono> {
        self.sent.front().map(|(deadline, _)| *deadline)
    }
}

impl Context<'_> {
    /// Starts a count at the end of this turn.
    pub fn count_receivers(&mut self, count: Count) {
        self.bus.counts.unsent.push(count);
    }

    /// Sends the new counts, and ends those that are overdue.
    pub(super) fn follow_counts(&mut self, outbox: &mut Outbox) {
        let now = self.clock.now.mono;
        for count in std::mem::take(&mut self.bus.counts.unsent) {
            self.bus.counts.sent.push_back((now.plus_millis(WAIT_MILLIS_MAX), count.answer.clone()));
            self.send_count(count, outbox);
        }
        let sent = &mut self.bus.counts.sent;
        while let Some((_, answer)) =
            sent.pop_front_if(|(deadline, answer)| answer.is_given() || *deadline <= now)
        {
            answer.give(1);
        }
    }

    fn send_count(&mut self, Count { space, channel, may_ask_peers, answer }: Count, outbox: &mut Outbox) {
        let (mut query, ticket) = (Vec::new(), self.bus.next_ticket());
        Item::Receivers { space, channel: &channel }.put(&mut query);
        let (queries, drops) = (Items(&query), self.connections.router.counters.pubsub_drops);
        let siblings =
            self.ask_siblings(Packet::Ask { ticket, is_foreign: false, queries }, query.len(), false, outbox);
        let peers = if may_ask_peers { self.ask_peers(ticket, queries, 3) } else { LinkSet::new() };
        let (holder, probe) = (&self.bus.interests.holder, Probe::of(space, &channel));
        let may_listen =
            |&place: &usize| holder.filter(place, self.clock.now.mono).is_none_or(|it| it.admits(&probe));
        let is_partial = self.connections.router.counters.pubsub_drops > drops
            || !peers.is_disjoint(&self.bus.peers.late)
            || (!may_ask_peers && self.bus.peers.up.iter().any(may_listen));
        let origin = Origin::Script { answer, is_partial };
        self.collect((ticket, origin), (queries, Results::default()), (siblings, peers), outbox);
    }
}
