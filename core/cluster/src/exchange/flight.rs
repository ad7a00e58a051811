//! Requests in flight. A flight is one write batch, or the reads that one turn sends to one core.
//!
//! A reply names its flight and its index there. The flight stores the recipient of each reply, and
//! the stage timestamps ([`StageTiming`]) that its requests share. Its slot is reused after every reply
//! was sent or dropped.

use std::fmt::Debug;

use pinion_io::Mono;
use pinion_metrics::stages::{Stage, StageTiming};
use pinion_state::Reply;
use pinion_wal::GroupId;

use super::retry::Retries;

/// Identifies the recipient of one reply. The caller of the exchange defines its meaning.
pub trait Recipient: Copy + PartialEq + Debug {
    /// Takes the place of a recipient whose reply has arrived.
    const ANSWERED: Self;
    /// Takes the place of an answered recipient when its batch is sent again.
    const DISCARDED: Self;

    /// Whether the exchange retries its request. All recipients of one batch must agree.
    fn is_retried(self) -> bool;
}

/// Requests that travel together, and their recipients.
pub struct Flight<W> {
    /// When its requests passed the stages.
    pub timing: StageTiming,
    /// The group that its writes go to; `None` for reads.
    pub writes: Option<GroupId>,
    /// Where its newest reply was counted among those that leave in this turn; of an earlier turn, or of an earlier flight,
    /// it means nothing.
    pub run: usize,
    /// Whether its replies go to their recipients without [`Flights::screen`].
    pub is_final: bool,
    waiters: Vec<W>,
    /// The place of the node that was asked, if it was another one.
    asked: Option<usize>,
    /// Until when it is waited for, if that node has lost a leadership since.
    due: Option<Mono>,
    /// Replies that have not left.
    held: u32,
}

impl<W> Default for Flight<W> {
    fn default() -> Self {
        Self {
            timing: StageTiming::default(),
            writes: None,
            run: 0,
            is_final: false,
            waiters: Vec::new(),
            asked: None,
            due: None,
            held: 0,
        }
    }
}

impl<W: Recipient> Flight<W> {
    /// The place of the node that owes it a reply.
    fn debtor(&self) -> Option<usize> {
        self.asked.filter(|_| self.waiters.iter().any(|waiter| *waiter != W::ANSWERED))
    }
}

/// All flights of a core.
pub struct Flights<W> {
    slots: Vec<Flight<W>>,
    free: Vec<u32>,
    /// Replies that have not left.
    held: usize,
    held_max: usize,
    pub retries: Retries<W>,
}

#[cfg(test)]
impl<W: Recipient> Default for Flights<W> {
    fn default() -> Self {
        Self::new(usize::MAX, Retries::new(1, usize::MAX))
    }
}

impl<W: Recipient> Flights<W> {
    /// No flights. The core is crowded once `held_max` replies are awaited.
    #[must_use]
    pub const fn new(held_max: usize, retries: Retries<W>) -> Self {
        Self { slots: Vec::new(), free: Vec::new(), held: 0, held_max, retries }
    }

    /// Lets a reply that has not arrived go to no recipient.
    pub fn discard(&mut self, flight: u32, index: u32) {
        let waiter = &mut self.slots[flight as usize].waiters[index as usize];
        assert_ne!(*waiter, W::ANSWERED, "reply {index} of flight {flight} has arrived");
        *waiter = W::DISCARDED;
    }

    /// Returns true if a reply is not for `waiter`: the request is sent again, or was answered before.
    /// Call it after [`Flights::answer`].
    pub fn screen(&mut self, flight: u32, index: u32, waiter: W, reply: Reply<'_>) -> bool {
        let is_withheld = self.retries.screen(flight, index, waiter, reply);
        if waiter == W::DISCARDED {
            self.release(flight);
        }
        is_withheld || waiter == W::DISCARDED
    }

    /// Makes the recipients whose replies were withheld wait again.
    pub(super) fn restore(&mut self, flight: u32, withheld: impl IntoIterator<Item = (u32, W)>) {
        for (index, waiter) in withheld {
            self.slots[flight as usize].waiters[index as usize] = waiter;
        }
    }

    /// Prepares a flight for another copy of its batch, which is answered in full.
    pub(super) fn relaunch(&mut self, flight: u32) {
        let flight = &mut self.slots[flight as usize];
        for waiter in flight.waiters.iter_mut().filter(|waiter| **waiter == W::ANSWERED) {
            *waiter = W::DISCARDED;
            flight.held += 1;
            self.held += 1;
        }
        let parsed = std::mem::take(&mut flight.timing).marks()[Stage::Parse as usize];
        flight.timing.mark(Stage::Parse, parsed);
        (flight.asked, flight.due) = (None, None);
    }

    /// Whether so many replies are awaited, with those that are put together elsewhere, that connections shall not add many.
    #[must_use]
    pub const fn is_crowded_with(&self, elsewhere: usize) -> bool {
        self.held + elsewhere >= self.held_max
    }

    /// Keeps one awaited reply from making the core crowded: its client is in a blocking command.
    pub const fn park(&mut self) {
        self.held_max = self.held_max.saturating_add(1);
    }

    /// Undoes a [`Flights::park`].
    pub const fn unpark(&mut self) {
        self.held_max -= 1;
    }

    /// Starts a flight; it ends after as many [`Flights::release`] as it got waiters and holds.
    pub fn start(&mut self, writes: Option<GroupId>) -> u32 {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Flight::default());
            (self.slots.len() - 1) as u32
        });
        let flight = &mut self.slots[slot as usize];
        assert!(flight.held == 0 && flight.waiters.is_empty(), "flight {slot} is in use");
        flight.timing = StageTiming::default();
        (flight.writes, flight.is_final) = (writes, false);
        (flight.asked, flight.due) = (None, None);
        slot
    }

    /// Adds a waiter and answers its number.
    pub fn join(&mut self, flight: u32, waiter: W) -> u32 {
        let flight = &mut self.slots[flight as usize];
        flight.waiters.push(waiter);
        flight.held += 1;
        self.held += 1;
        (flight.waiters.len() - 1) as u32
    }

    /// Who waits for reply `index`. It is answered with this, and never again.
    ///
    /// # Panics
    /// When it was answered before: a reply came twice.
    pub fn answer(&mut self, flight: u32, index: u32) -> W {
        let waiter = &mut self.slots[flight as usize].waiters[index as usize];
        assert_ne!(*waiter, W::ANSWERED, "reply {index} of flight {flight} came twice");
        std::mem::replace(waiter, W::ANSWERED)
    }

    /// Notes that a flight has left to the node in `place`.
    pub fn ask(&mut self, flight: u32, place: usize) {
        self.slots[flight as usize].asked = Some(place);
    }

    /// The link over which a flight has left, if it went to another node.
    #[must_use]
    pub fn link_of(&self, flight: u32) -> Option<usize> {
        self.slots[flight as usize].asked
    }

    /// Whether reply `index` is to come from the node in `place`.
    #[must_use]
    pub fn is_owed_by(&self, place: usize, flight: u32, index: u32) -> bool {
        self.slots.get(flight as usize).is_some_and(|flight| {
            let waiter = flight.waiters.get(index as usize);
            flight.asked == Some(place) && waiter.is_some_and(|waiter| *waiter != W::ANSWERED)
        })
    }

    /// Takes over the marks that the node in `place` has set, if it was asked.
    pub fn merge_from(&mut self, place: usize, flight: u32, timing: &StageTiming) {
        if let Some(flight) = self.slots.get_mut(flight as usize).filter(|flight| flight.asked == Some(place))
        {
            flight.timing.merge(timing);
        }
    }

    /// Who waits for reply `index`.
    #[must_use]
    pub fn waiter(&self, flight: u32, index: u32) -> W {
        self.slots[flight as usize].waiters[index as usize]
    }

    /// Like [`Flights::waiter`], for numbers that may name no reply.
    #[must_use]
    pub fn find_waiter(&self, flight: u32, index: u32) -> Option<W> {
        self.slots.get(flight as usize)?.waiters.get(index as usize).copied()
    }

    /// The flights that the node in `place` has not answered whole.
    #[must_use]
    pub fn asked_of(&self, place: usize) -> Vec<u32> {
        let slots = (0..).zip(&self.slots).filter(|(_, flight)| flight.debtor() == Some(place));
        slots.map(|(slot, _)| slot).collect()
    }

    /// What the node in `place` owes now is `due` then, at the latest. Answers whether it owes anything.
    pub fn call_in(&mut self, place: usize, due: Mono) -> bool {
        let owed = self.asked_of(place);
        for &flight in &owed {
            self.slots[flight as usize].due.get_or_insert(due);
        }
        !owed.is_empty()
    }

    /// When the first of that is due, and from whom.
    #[must_use]
    pub fn first_due(&self) -> Option<(Mono, usize)> {
        self.slots.iter().filter_map(|flight| Some((flight.due?, flight.debtor()?))).min()
    }

    /// The replies of a flight that are awaited.
    #[must_use]
    pub fn awaited(&self, flight: u32) -> Vec<u32> {
        let waiters = (0..).zip(&self.slots[flight as usize].waiters);
        waiters.filter(|(_, waiter)| **waiter != W::ANSWERED).map(|(index, _)| index).collect()
    }

    /// Keeps a flight until one more [`Flights::release`].
    pub fn hold(&mut self, flight: u32) {
        self.slots[flight as usize].held += 1;
        self.held += 1;
    }

    /// A reply has left, or was dropped. The last one ends the flight.
    pub fn release(&mut self, slot: u32) {
        self.release_many(slot, 1);
    }

    /// The same for several replies.
    pub fn release_many(&mut self, slot: u32, count: u32) {
        let flight = &mut self.slots[slot as usize];
        flight.held = flight.held.checked_sub(count).expect("no more replies leave than were awaited");
        self.held -= count as usize;
        if flight.held == 0 {
            flight.waiters.clear();
            self.free.push(slot);
            self.retries.end_flight(slot);
        }
    }

    /// The flight in a slot.
    #[must_use]
    pub fn get(&self, slot: u32) -> &Flight<W> {
        &self.slots[slot as usize]
    }

    /// The flight in a slot.
    pub fn get_mut(&mut self, slot: u32) -> &mut Flight<W> {
        &mut self.slots[slot as usize]
    }

    /// Replies that have not left.
    #[must_use]
    pub const fn held(&self) -> usize {
        self.held
    }

    /// What must hold.
    ///
    /// # Panics
    /// When it does not.
    pub fn check(&self) {
        assert_eq!(self.slots.iter().map(|flight| flight.held as usize).sum::<usize>(), self.held);
        self.retries.check();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Recipient for u32 {
        const ANSWERED: Self = Self::MAX;
        const DISCARDED: Self = Self::MAX - 1;

        fn is_retried(self) -> bool {
            false
        }
    }

    const WAITER: u32 = 2;

    #[test]
    fn a_slot_is_used_again_after_its_last_reply_left() {
        let mut flights = Flights::default();
        let first = flights.start(None);
        assert_eq!((flights.join(first, WAITER), flights.join(first, WAITER)), (0, 1));
        assert_eq!(flights.answer(first, 1), WAITER);
        flights.release(first);
        assert_ne!(flights.start(None), first);
        flights.answer(first, 0);
        flights.release(first);
        assert_eq!(flights.start(Some(GroupId(16))), first);
        assert_eq!(flights.held(), 0);
    }

    #[test]
    #[should_panic(expected = "came twice")]
    fn a_reply_that_comes_twice_is_noticed() {
        let mut flights = Flights::default();
        let flight = flights.start(None);
        flights.join(flight, WAITER);
        flights.answer(flight, 0);
        flights.answer(flight, 0);
    }
}
