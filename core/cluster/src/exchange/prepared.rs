//! The origin of [rounds of prepared commands](pinion_state::transaction::round).
//!
//! | module | job |
//! |---|---|
//! | `window` | collects the windows of a turn, and sends their `Intend`s |
//! | `deciding` | collects the votes, and commits or aborts |
//! | `posting` | replaces those votes by a commit epoch, on a standalone node |
//! | `resolving` | sends each resolve until its replies have arrived |
//!
//! The commands of a window that is dropped or aborted [go back](Collector::return_command) to their connection.

mod deciding;
mod posting;
mod resolving;
mod window;

use std::collections::BTreeMap;

use deciding::{Phase, Voting};
use pinion_io::Mono;
use pinion_lsm::Timestamp;
use pinion_state::transaction::round::Windows;
use pinion_state::transaction::{Link, TransactionId};
use pinion_state::{BatchBuf, Reply};
use pinion_wal::GroupId;
use resolving::Delivery;
use window::{OpenRound, Window};
pub use window::{WINDOW_BYTES_MAX, WindowWrite};

use super::flight::{Flights, Recipient};
use super::{Collector, Context};

/// A round that has left its origin.
struct Round<W> {
    started: Timestamp,
    since: Mono,
    phase: Phase,
    /// The first is that of the primary.
    parts: Vec<Part<W>>,
    /// The windows whose replies depend on the data.
    with_results: Windows,
}

/// The commands of a round for one group.
struct Part<W> {
    group: GroupId,
    /// It has their recipients, and is held until the round ends.
    flight: u32,
    batch: BatchBuf,
    /// The window of each command.
    windows: Vec<u8>,
    voting: Voting,
    delivery: Delivery<W>,
}

/// What a flight carries for a round.
#[derive(Clone, Copy)]
struct Errand {
    round: TransactionId,
    part: usize,
    request: Request,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Request {
    Intend,
    /// The question to the primary of a round in doubt.
    Abort,
    Resolve,
}

/// The windows and rounds of one core.
pub struct Rounds<W> {
    window: Window<W>,
    open: OpenRound,
    /// Oldest first.
    sent: BTreeMap<TransactionId, Round<W>>,
    by_flight: Vec<Option<Errand>>,
    /// The highest stamp that a group has reported.
    newest_stamp: Timestamp,
    /// The groups that have left a round in doubt, and until when they get no windows.
    shunned: Vec<(GroupId, Mono)>,
    /// When a round needs attention.
    due: Option<Mono>,
}

impl<W> Default for Rounds<W> {
    fn default() -> Self {
        Self {
            window: Window::default(),
            open: OpenRound::default(),
            sent: BTreeMap::new(),
            by_flight: Vec::new(),
            newest_stamp: Timestamp::ZERO,
            shunned: Vec::new(),
            due: None,
        }
    }
}

impl<W: Recipient> Rounds<W> {
    /// When [`Context::advance_rounds`] has something to do.
    #[inline]
    pub const fn next_deadline(&self) -> Option<Mono> {
        self.due
    }

    /// Whether a flight carries a resolve, whose replies the group can repeat.
    pub fn is_resolve(&self, flight: u32) -> bool {
        self.errand(flight).is_some_and(|errand| errand.request == Request::Resolve)
    }

    fn errand(&self, flight: u32) -> Option<Errand> {
        self.by_flight.get(flight as usize).copied().flatten()
    }

    fn set_errand(&mut self, flight: u32, errand: Errand) {
        if self.by_flight.len() <= flight as usize {
            self.by_flight.resize(flight as usize + 1, None);
        }
        self.by_flight[flight as usize] = Some(errand);
    }

    /// Sees a reply before its recipient does. Returns true if the request is sent again instead.
    #[inline]
    pub fn screen(&mut self, flight: u32, command: (u32, W), reply: Reply<'_>) -> bool {
        let Some(Errand { round, part, request }) = self.errand(flight) else { return false };
        let (is_last, is_withheld) = match self.sent.get_mut(&round) {
            Some(round) if request == Request::Resolve => {
                round.parts[part].delivery.take_reply(command, reply)
            }
            Some(round) => {
                self.newest_stamp = self.newest_stamp.max(round.take_standing(part, request, reply));
                (true, false)
            }
            None => (true, false),
        };
        if is_last {
            (self.by_flight[flight as usize], self.due) = (None, Some(Mono(0)));
        }
        is_withheld
    }

    /// Asserts the invariants that hold between turns.
    ///
    /// # Panics
    /// If one is violated.
    pub fn check(&self) {
        assert!(self.window.is_empty() && self.open.is_empty(), "a window was left behind");
    }
}

impl<C: Collector> Context<'_, C> {
    fn rounds(&mut self) -> &mut Rounds<C::Recipient> {
        self.collector.rounds().0
    }

    /// Sends the windows of this turn, and takes the next steps of earlier rounds.
    #[inline]
    pub fn advance_rounds(&mut self, link: &Link, timeout_ms: u64) {
        let now = self.clock.now.mono;
        if self.rounds().due.is_some_and(|due| due <= now) {
            self.advance_sent_rounds(link, timeout_ms);
        }
        if !(self.rounds().window.is_empty() && self.rounds().open.is_empty()) {
            self.close_window(link, timeout_ms);
            self.send_round(link, timeout_ms);
        }
        self.follow_epochs(link, timeout_ms);
    }

    #[inline(never)]
    fn advance_sent_rounds(&mut self, link: &Link, timeout_ms: u64) {
        let (mut sent, now, mut first_due) =
            (std::mem::take(&mut self.rounds().sent), self.clock.now.mono, None);
        self.rounds().shunned.retain(|(_, until)| now < *until);
        sent.retain(|id, round| {
            self.decide(id, round, timeout_ms);
            if matches!(round.phase, Phase::Posted | Phase::Resolving) {
                self.resolve(id, round, timeout_ms);
            }
            let has_ended = round.has_ended();
            if has_ended
                && !self.owner.uses_epochs()
                && round.parts.iter().all(|part| part.delivery.is_executed())
            {
                round.parts.iter().for_each(|part| link.forget(part.group, *id));
            }
            if has_ended {
                round.parts.drain(..).for_each(|part| self.end_part(part));
            } else {
                first_due = Mono::earliest([first_due, round.next_deadline()]);
            }
            !has_ended
        });
        (self.rounds().sent, self.rounds().due) = (sent, first_due);
    }

    fn end_part(&mut self, part: Part<C::Recipient>) {
        self.collector.flights().release(part.flight);
        self.state.spare.give(part.batch.into_bytes());
    }

    /// Queues a batch for the leader of a group. Its replies go to `flight`.
    fn send_batch(&mut self, group: GroupId, flight: u32, batch: BatchBuf) {
        let destination = self.destination_of(group);
        self.state.outbound_buffers[destination].push_finished(group, flight, batch);
    }

    /// Queues a batch whose replies no client awaits. Returns its flight.
    pub fn send_unawaited(&mut self, group: GroupId, mut batch: BatchBuf) -> u32 {
        let flights: &mut Flights<_> = self.collector.flights();
        let flight = flights.start(Some(group));
        (0..batch.count()).for_each(|_| _ = flights.join(flight, C::Recipient::DISCARDED));
        batch.redirect(self.state.origin(flight));
        self.send_batch(group, flight, batch);
        flight
    }
}

impl<W> Round<W> {
    fn has_ended(&self) -> bool {
        self.phase == Phase::Ended || self.parts.iter().all(|part| part.delivery.has_ended())
    }

    fn next_deadline(&self) -> Option<Mono> {
        self.parts.iter().filter_map(|part| part.delivery.due()).chain(self.phase.deadline(self.since)).min()
    }
}
