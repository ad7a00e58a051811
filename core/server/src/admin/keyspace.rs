//! The keyspace section of INFO.
//!
//! Each core counts the keys of its own replicas, so INFO answers without a leader and without a
//! majority. A core runs one count at a time, and all requests that waited for it share the result.
//!
//! A transaction is acknowledged before its groups apply it. So a count first waits for those that are prepared.

use std::collections::VecDeque;
use std::fmt::Write as _;

use pinion_cluster::exchange::message;
use pinion_io::Mono;
use pinion_runtime::{ConnId, Outbox};
use pinion_shard::Counting;
use pinion_state::transaction::{Open, TransactionId};
use pinion_state::{CoreId, KeyCount, KeyCounts};
use pinion_wal::GroupId;

use super::Context;

/// A count that takes longer than this many milliseconds is answered by its estimate.
const COUNT_MS_MAX: u64 = 250;
/// A count waits for prepared transactions for at most this many milliseconds.
const PREPARED_MS_MAX: u64 = 100;
/// The words that an answer has for each database: its number, the keys, those with a TTL, and their mean TTL.
const DATABASE_WORDS: usize = 4;

/// A core's question, which waits for a count.
pub struct Question {
    pub from: CoreId,
    pub gathering: u32,
    pub part: u32,
    /// Each group that is to be counted, by ascending id: its id and its number of slots, as `u32`.
    /// One byte follows, because an empty question asks for no count, and a node may lead no group.
    pub scope: Vec<u8>,
    /// The answer so far.
    pub answer: Vec<u8>,
}

/// The counts of one core.
#[derive(Default)]
pub struct Counts {
    waiting: VecDeque<Question>,
    next: Option<Next>,
    running: Option<Running>,
}

/// A count that waits for transactions.
struct Next {
    questions: Vec<Question>,
    prepared: Vec<(GroupId, TransactionId)>,
    looks_at: Mono,
    deadline: Mono,
}

struct Running {
    /// `None` if the groups cannot count.
    counting: Counting,
    deadline: Mono,
    questions: Vec<Question>,
}

impl Counts {
    pub fn push(&mut self, question: Question) {
        self.waiting.push_back(question);
    }

    /// When a count must be begun or answered.
    pub fn next_deadline(&self) -> Option<Mono> {
        match &self.running {
            Some(Running { counting, deadline, .. }) if !counting.is_finished() => Some(*deadline),
            None if let Some(next) = &self.next => Some(next.looks_at),
            None if self.waiting.is_empty() => None,
            _ => Some(Mono(0)),
        }
    }
}

impl Context<'_> {
    /// The groups that INFO covers for a client, as [`Question::scope`].
    pub(super) fn counted_groups(&self, conn: ConnId) -> Vec<u8> {
        let port = self.connections.router.conns.get(conn).and_then(|conn| conn.session.local.port());
        let routes = &self.cluster.routes;
        let range = |place: usize| [routes.groups()[place].group.0, routes.slots_of(place).len() as u32];
        let mut scope: Vec<_> = self.cluster.scope(port).map(range).collect();
        scope.sort_unstable();
        scope.into_iter().flatten().flat_map(u32::to_le_bytes).chain([0]).collect()
    }

    /// Begins the next count, or answers the one that has ended.
    pub fn go_on_counting(&mut self, outbox: &mut Outbox) {
        let now = self.clock.now.mono;
        if self.state.counts.next_deadline().is_none_or(|due| now < due) {
            return;
        }
        let Some(Running { counting, questions, .. }) = self.state.counts.running.take() else {
            return self.begin_count();
        };
        let wanted_slots =
            ranges_in(&questions[0].scope).iter().map(|range| u64::from(u32::from_le_bytes(range[1]))).sum();
        let counts = encode(&counting, wanted_slots);
        for Question { from, gathering, part, mut answer, .. } in questions {
            answer.extend_from_slice(&counts);
            if from == self.settings.core {
                self.connections.router.deliver_answer(gathering, part, &answer);
            } else {
                let mut message = outbox.buffer();
                message::begin_answer(&mut message, gathering, part);
                message.extend_from_slice(&answer);
                outbox.message(from, message);
            }
        }
    }

    fn begin_count(&mut self) {
        let (now, Counts { waiting, next, running }) = (self.clock.now.mono, &mut self.state.counts);
        let open = self.owner.open_transactions().into_iter();
        let is_prepared = |open: &Open| open.record_state.is_prepared();
        let prepared = Vec::from_iter(open.filter(is_prepared).map(|open| (open.group, open.id)));
        let mut count = next.take().unwrap_or_else(|| {
            let scope = waiting[0].scope.clone();
            let (questions, others): (Vec<_>, Vec<_>) =
                waiting.drain(..).partition(|question| question.scope == scope);
            *waiting = others.into();
            Next {
                questions,
                prepared: prepared.clone(),
                looks_at: now,
                deadline: now.plus_millis(PREPARED_MS_MAX),
            }
        });
        count.prepared.retain(|earlier| prepared.contains(earlier));
        if !count.prepared.is_empty() && now < count.deadline {
            *next = Some(Next { looks_at: now.plus_millis(1), ..count });
            return;
        }
        let (scope, questions) = (count.questions[0].scope.clone(), count.questions);
        let is_selected = |group: GroupId| {
            ranges_in(&scope).binary_search_by_key(&group.0, |range| u32::from_le_bytes(range[0])).is_ok()
        };
        let deadline = self.clock.now.mono.plus_millis(COUNT_MS_MAX);
        *running = Some(Running { counting: self.owner.count_keys(&is_selected), deadline, questions });
    }
}

fn ranges_in(scope: &[u8]) -> &[[[u8; 4]; 2]] {
    scope.as_chunks().0.as_chunks().0
}

/// The words of each database, then the slots counted, the slots wanted, and the number of databases.
fn encode(counting: &Counting, wanted_slots: u64) -> Vec<u8> {
    let (counts, slots, time_ms) = (counting.counts(), counting.slots(), counting.time_ms());
    let databases = counts.iter().flat_map(|(database, count)| {
        [u64::from(*database), count.keys, count.expiring, count.mean_expiry_ms().saturating_sub(time_ms)]
    });
    databases.chain([slots.into(), wanted_slots, counts.len() as u64]).flat_map(u64::to_le_bytes).collect()
}

/// Removes the counts from the end of each core's answer, and returns the lines of INFO.
pub(super) fn take_lines(answers: &mut [Vec<u8>]) -> String {
    let (mut counts, mut counted_slots, mut wanted_slots) = (KeyCounts::new(), 0, 0);
    for answer in answers {
        let [slots, wanted, databases] = pop_words(answer);
        (counted_slots, wanted_slots) = (counted_slots + slots, wanted);
        for _ in 0..databases {
            let [database, keys, expiring, ttl_ms] = pop_words::<DATABASE_WORDS>(answer);
            let count = KeyCount { keys, expiring, expiry_sum_ms: u128::from(ttl_ms) * u128::from(expiring) };
            counts.entry(database as u8).or_default().add(count);
        }
    }
    let mut lines = String::new();
    for (database, count) in counts.into_iter().filter(|(_, count)| count.keys > 0) {
        // Groups without a replica on this node are taken to be like the others.
        let count = count.scaled_to(count.keys * wanted_slots / counted_slots.max(1));
        let (keys, expiring, ttl_ms) = (count.keys, count.expiring, count.mean_expiry_ms());
        let _ = write!(lines, "db{database}:keys={keys},expires={expiring},avg_ttl={ttl_ms}\r\n");
    }
    lines
}

fn pop_words<const N: usize>(bytes: &mut Vec<u8>) -> [u64; N] {
    let tail = bytes.split_off(bytes.len() - N * size_of::<u64>());
    std::array::from_fn(|index| u64::from_le_bytes(tail.as_chunks().0[index]))
}
