//! Decides which of the waiting commands of a gateway are sent next, and which of them share a link.
//!
//! A link answers in order, so only commands of one [`Lane`] share one. A lane may take another link while it holds
//! fewer than are free. So one lane gets at most half of the links, and a few groups that do not answer leave some for the others.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use pinion_gateway::pool::Reservation;
use tokio::sync::oneshot;

use super::link::Reply;

/// A batch is chosen from this many of the oldest calls of its lane.
const WINDOW: usize = 64;
/// A longer command is sent alone, so it is not copied and delays no other.
const SHARED_BYTES_MAX: usize = 2 << 10;

/// Commands that wait for the same things.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// Several groups. Each command gets a link of its own.
    #[default]
    Other,
    /// Timestamps and signals. Each gets a link of its own.
    Keyless,
    /// Reads that take locks in a group. Each gets a link of its own.
    LockingReads(u64),
    Reads(u64),
    Writes(u64),
}

pub(super) struct Call {
    /// The encoded command.
    pub command: Vec<u8>,
    /// It grows with the reply. `None` if the reply is small, or must not be refused.
    pub reply_memory: Option<Reservation>,
    /// It also gets `reply_memory`, because many replies can arrive before their callers run.
    pub caller: oneshot::Sender<(Reply, Option<Reservation>)>,
}

impl Call {
    pub fn answer(self, reply: Reply) {
        let _ = self.caller.send((reply, self.reply_memory));
    }
}

#[derive(Default)]
pub(super) struct Lanes {
    waiting: BTreeMap<Lane, VecDeque<Call>>,
    /// The lanes take turns. This one had the last.
    last: Lane,
    /// The links that each lane holds, and their sum.
    held: BTreeMap<Lane, usize>,
    held_sum: usize,
    links_max: usize,
}

/// Takes the oldest call whose caller still waits, and those that may share its link.
fn take_calls(lane: Lane, calls: &mut VecDeque<Call>) -> Vec<Call> {
    let may_share = |call: &Call| {
        matches!(lane, Lane::Reads(_) | Lane::Writes(_)) && call.command.len() <= SHARED_BYTES_MAX
    };
    let mut batch =
        Vec::from_iter(std::iter::from_fn(|| calls.pop_front()).find(|call| !call.caller.is_closed()));
    if batch.first().is_some_and(may_share) {
        let mut at = 0;
        for _ in 1..WINDOW {
            match calls.get(at) {
                Some(call) if may_share(call) && !call.caller.is_closed() => batch.extend(calls.remove(at)),
                Some(_) => at += 1,
                None => break,
            }
        }
    }
    batch
}

impl Lanes {
    pub fn new(links_max: usize) -> Self {
        Self { links_max, ..Self::default() }
    }

    pub fn push(&mut self, lane: Lane, call: Call) {
        let calls = self.waiting.entry(lane).or_default();
        if calls.len() == calls.capacity() {
            calls.retain(|call| !call.caller.is_closed());
            calls.reserve(calls.len());
        }
        calls.push_back(call);
    }

    /// The next calls for one link. [Release](Lanes::release) the link when they have ended.
    pub fn take_batch(&mut self) -> Option<(Lane, Vec<Call>)> {
        loop {
            let later = self.waiting.range((Bound::Excluded(self.last), Bound::Unbounded));
            let lane = later
                .chain(self.waiting.range(..=self.last))
                .map(|(lane, _)| *lane)
                .find(|lane| self.held.get(lane).unwrap_or(&0) + self.held_sum < self.links_max)?;
            let calls = self.waiting.get_mut(&lane).expect("it was just found");
            let batch = take_calls(lane, calls);
            if calls.is_empty() {
                self.waiting.remove(&lane);
            }
            if !batch.is_empty() {
                *self.held.entry(lane).or_default() += 1;
                (self.last, self.held_sum) = (lane, self.held_sum + 1);
                return Some((lane, batch));
            }
        }
    }

    pub fn release(&mut self, lane: Lane) {
        let held = self.held.get_mut(&lane).expect("it holds a link");
        (*held, self.held_sum) = (*held - 1, self.held_sum - 1);
        if *held == 0 {
            self.held.remove(&lane);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINKS_MAX: usize = 256;

    fn push(lanes: &mut Lanes, lane: Lane, len: usize) -> oneshot::Receiver<(Reply, Option<Reservation>)> {
        let (caller, receiver) = oneshot::channel();
        lanes.push(lane, Call { command: vec![0; len], reply_memory: None, caller });
        receiver
    }

    #[test]
    fn a_batch_has_the_short_calls_of_one_lane_whose_callers_still_wait() {
        let (read, long) = (Lane::Reads(1), SHARED_BYTES_MAX + 1);
        let calls = [
            (read, 1),
            (read, 2),
            (Lane::Other, 3),
            (Lane::Reads(2), 4),
            (read, long),
            (Lane::Writes(1), 5),
            (Lane::Other, 6),
            (read, 7),
            (read, 8),
            (Lane::Reads(3), 7),
        ];
        let mut lanes = Lanes::new(LINKS_MAX);
        let mut callers = Vec::from_iter(calls.map(|(lane, len)| (len, push(&mut lanes, lane, len))));
        callers.retain(|(len, _)| ![1, 7].contains(len));
        let lengths =
            |(_, batch): (_, Vec<Call>)| Vec::from_iter(batch.iter().map(|call| call.command.len()));
        let batches = Vec::from_iter(std::iter::from_fn(|| lanes.take_batch()).map(lengths));
        assert_eq!(batches, [&[2, 8][..], &[4], &[5], &[3], &[long], &[6]]);
    }

    #[test]
    fn a_reply_counts_until_its_caller_takes_it() {
        let (pool, (caller, receiver)) = (pinion_gateway::pool::Pool::new(1 << 20), oneshot::channel());
        Call { command: Vec::new(), reply_memory: Some(pool.charge(100)), caller }.answer(Ok(Vec::new()));
        assert_eq!(pool.used(), 100);
        drop(receiver);
        assert_eq!(pool.used(), 0);
    }

    #[test]
    fn groups_that_do_not_answer_leave_links_for_the_others() {
        let (mut lanes, mut callers) = (Lanes::new(LINKS_MAX), Vec::new());
        for index in 0..8000 {
            callers.push(push(&mut lanes, Lane::Writes(index % 20), 1));
            while lanes.take_batch().is_some() {}
        }
        assert!(lanes.held_sum < LINKS_MAX && lanes.waiting.len() == 20);
        for _ in 0..3 {
            callers.push(push(&mut lanes, Lane::Writes(20), 1));
            assert_eq!(lanes.take_batch().map(|(lane, _)| lane), Some(Lane::Writes(20)));
            lanes.release(Lane::Writes(20));
        }
        assert!(lanes.take_batch().is_none());
        (0..5).for_each(|_| lanes.release(Lane::Writes(0)));
        assert!(lanes.take_batch().is_some_and(|(_, batch)| batch.len() == WINDOW));
    }
}
