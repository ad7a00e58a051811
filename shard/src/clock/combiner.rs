//! Combines the demands of a node's cores for timestamps into one request to the oracle of another node.
//!
//! A core queues its demand, and calls core 0 if no request is in flight. Core 0 sends one for all queued demands,
//! divides the answer, and wakes the others. The link of another core would lead through a further core of the
//! oracle's node, whose stalls would then delay this whole node.
//!
//! | invariant | reason |
//! |---|---|
//! | a core gets its part from a request that was sent after its demand (T1) | only queued demands enter a request |
//! | no timestamp is given to two cores (T13) | the parts are disjoint, and an answer is accepted once |
//! | a node has one request in flight | the next follows its answer, or [`ASK_AGAIN_MS`] |

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use pinion_io::Mono;
use pinion_state::CoreId;
use pinion_state::limits::ASK_AGAIN_MS;

use super::allocator::Issued;
use super::fetched::Range;

/// A core needs `count` timestamps for work that had arrived by `at`.
#[derive(Clone, Copy, Debug)]
struct Demand {
    count: u64,
    at: Mono,
}

/// The state of one core.
#[derive(Clone, Copy, Debug, Default)]
enum Slot {
    #[default]
    Idle,
    Queued(Demand),
    /// Its demand is part of the request in flight.
    Requested(Demand),
    /// It has not collected its part yet.
    Granted(Range),
}

#[derive(Debug, Default)]
struct State {
    /// By core.
    slots: Vec<Slot>,
    /// The number of the last request.
    number: Option<u64>,
    /// When the request in flight is given up.
    deadline: Option<Mono>,
}

impl State {
    /// Gives up an overdue request. The cores that still wait repeat their demands.
    fn expire(&mut self, now: Mono) {
        if self.deadline.take_if(|deadline| *deadline <= now).is_some() {
            self.slots
                .iter_mut()
                .filter(|slot| matches!(slot, Slot::Requested(_)))
                .for_each(|slot| *slot = Slot::Idle);
        }
    }
}

/// What the cores of a node share about their request for timestamps.
#[derive(Debug, Default)]
pub struct Combiner {
    state: Mutex<State>,
    /// Whether a call waits for core 0.
    is_called: AtomicBool,
}

impl Combiner {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues the demand of a core, or replaces its queued one. It is ignored while an earlier one is being served.
    /// Returns whether a request is in flight.
    pub fn demand(&self, core: CoreId, count: u64, now: Mono) -> bool {
        let (mut state, index, demand) = (self.lock(), usize::from(core.0), Demand { count, at: now });
        state.expire(now);
        if state.slots.len() <= index {
            state.slots.resize(index + 1, Slot::Idle);
        }
        if let Slot::Idle | Slot::Queued(_) = state.slots[index] {
            state.slots[index] = Slot::Queued(demand);
        }
        state.deadline.is_some()
    }

    /// Asks core 0 for a turn. Returns whether the caller must wake it.
    pub fn call(&self) -> bool {
        !self.is_called.swap(true, Ordering::AcqRel)
    }

    pub fn is_called(&self) -> bool {
        self.is_called.load(Ordering::Acquire)
    }

    /// Core 0 takes a call before it looks at the demands, so it misses none.
    pub fn take_call(&self) -> bool {
        self.is_called() && self.is_called.swap(false, Ordering::AcqRel)
    }

    /// The number and the count of a request that the caller must send now, if one is due. Numbers begin at
    /// `seed`, so that answers to an earlier start of the node do not match.
    pub fn request(&self, seed: u64, now: Mono) -> Option<(u64, u64)> {
        let mut state = self.lock();
        state.expire(now);
        let is_in_flight = state.deadline.is_some();
        if is_in_flight || !state.slots.iter().any(|slot| matches!(slot, Slot::Queued(_))) {
            return None;
        }
        let mut count = 0u64;
        for slot in &mut state.slots {
            if let Slot::Queued(demand) | Slot::Requested(demand) = *slot {
                (*slot, count) = (Slot::Requested(demand), count.saturating_add(demand.count));
            }
        }
        let number = state.number.unwrap_or(seed).wrapping_add(1);
        (state.number, state.deadline) = (Some(number), Some(now.plus_millis(ASK_AGAIN_MS)));
        Some((number, count))
    }

    /// Divides the answer to request `number`, and calls `wake` for each core that gets a part. Returns
    /// whether the answer was awaited.
    pub fn divide(&self, number: u64, issued: Issued, count: u64, mut wake: impl FnMut(CoreId)) -> bool {
        let mut state = self.lock();
        let Some(end) = issued.base.0.checked_add(count) else { return false };
        if state.number != Some(number) || state.deadline.take().is_none() {
            return false;
        }
        let mut next = issued.base.0;
        for (core, slot) in (0..).zip(&mut state.slots) {
            if let Slot::Requested(Demand { count, at }) = *slot {
                let part_end = next + count.min(end - next);
                *slot = Slot::Granted(Range { next, end: part_end, time_ms: issued.time_ms, asked_at: at });
                next = part_end;
                wake(CoreId(core));
            }
        }
        true
    }

    /// Takes the part of a core, if it has arrived.
    pub(super) fn collect(&self, core: CoreId) -> Option<Range> {
        let mut state = self.lock();
        let slot = state.slots.get_mut(usize::from(core.0))?;
        let Slot::Granted(range) = *slot else { return None };
        *slot = Slot::Idle;
        Some(range)
    }
}

#[cfg(test)]
mod tests {
    use pinion_lsm::Timestamp;

    use super::*;

    fn ms(millis: u64) -> Mono {
        Mono(0).plus_millis(millis)
    }

    /// Answers a request, and returns the cores that are woken.
    fn answer(combiner: &Combiner, (number, count): (u64, u64), base: u64) -> Vec<u16> {
        let mut woken = Vec::new();
        combiner
            .divide(number, Issued { base: Timestamp(base), time_ms: 7 }, count, |core| woken.push(core.0));
        woken
    }

    fn part(combiner: &Combiner, core: u16) -> Option<(std::ops::Range<u64>, Mono)> {
        combiner.collect(CoreId(core)).map(|range| (range.next..range.end, range.asked_at))
    }

    /// T1, T13.
    #[test]
    fn a_demand_is_served_only_by_a_later_request() {
        let combiner = Combiner::default();
        combiner.demand(CoreId(3), 5, ms(10));
        let first = combiner.request(40, ms(10)).expect("none is in flight");
        for (core, count, at) in [(0, 1, 11), (2, 4, 12), (0, 2, 13), (3, 9, 14)] {
            combiner.demand(CoreId(core), count, ms(at));
            assert_eq!(combiner.request(50, ms(at)), None);
        }
        assert_eq!((first, answer(&combiner, first, 100)), ((41, 5), vec![3]));
        assert!(answer(&combiner, first, 200).is_empty(), "an answer is accepted once");
        assert_eq!([0, 3, 3].map(|core| part(&combiner, core)), [None, Some((100..105, ms(10))), None]);

        let second = combiner.request(60, ms(15)).expect("two cores wait");
        assert!(answer(&combiner, first, 200).is_empty(), "it answers an earlier request");
        assert_eq!((second, answer(&combiner, second, 300)), ((42, 6), vec![0, 2]));
        assert_eq!(
            [0, 2].map(|core| part(&combiner, core)),
            [Some((300..302, ms(13))), Some((302..306, ms(12)))]
        );
        assert_eq!(combiner.request(60, ms(16)), None);
    }

    #[test]
    fn a_lost_request_is_replaced() {
        let combiner = Combiner::default();
        combiner.demand(CoreId(0), 1, ms(0));
        let lost = combiner.request(0, ms(0)).expect("none is in flight");
        combiner.demand(CoreId(1), 2, ms(1));
        assert_eq!(combiner.request(0, ms(ASK_AGAIN_MS - 1)), None);
        let again = combiner.request(0, ms(ASK_AGAIN_MS)).expect("the first is overdue");
        assert_eq!([answer(&combiner, lost, 100), answer(&combiner, again, 200)], [vec![], vec![1]]);
        assert_eq!([0, 1].map(|core| part(&combiner, core)), [None, Some((200..202, ms(1)))]);
    }
}
