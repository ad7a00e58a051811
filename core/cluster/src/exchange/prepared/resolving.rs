//! Sends the resolves of a committed round, each until it is executed and all its replies have arrived.
//!
//! The resolves for one group do not wait for each other, because its gate orders them by their stamps.

use pinion_io::Mono;
use pinion_state::transaction::{TransactionId, postpone};
use pinion_state::{Reply, ReplyError};

use super::{Errand, Request, Round};
use crate::exchange::flight::Recipient;
use crate::exchange::retry::{is_failure, pause_ms};
use crate::exchange::{Collector, Context};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    /// The round is not decided.
    #[default]
    Idle,
    Due(Mono),
    /// A copy has left at this moment, and owes so many replies.
    Sent(Mono, u32),
    Ended,
}

/// The progress of one resolve.
pub(super) struct Delivery<W> {
    step: Step,
    /// When its timeout began. Each reply for a client begins it anew.
    since: Mono,
    has_progress: bool,
    is_executed: bool,
    /// The commands whose replies have failed.
    withheld: Vec<(u32, W)>,
}

impl<W> Default for Delivery<W> {
    fn default() -> Self {
        Self {
            step: Step::Idle,
            since: Mono(0),
            has_progress: false,
            is_executed: false,
            withheld: Vec::new(),
        }
    }
}

impl<W> Delivery<W> {
    pub const fn begin(&mut self, now: Mono) {
        (self.step, self.since) = (Step::Due(now), now);
    }

    /// Notes that the batch, with so many commands, has left for a commit epoch.
    pub const fn note_posted(&mut self, since: Mono, commands: u32) {
        (self.step, self.since) = (Step::Sent(since, commands), since);
    }

    pub const fn is_executed(&self) -> bool {
        self.is_executed
    }

    pub fn has_ended(&self) -> bool {
        self.step == Step::Ended
    }

    pub const fn due(&self) -> Option<Mono> {
        if let Step::Due(at) = self.step { Some(at) } else { None }
    }

    /// Notes that a reply has come, although the origin has no memory for it.
    pub const fn note_progress(&mut self) {
        self.has_progress = true;
    }
}

impl<W: Recipient> Delivery<W> {
    /// Returns whether it is the last reply of the copy, and whether it is withheld.
    #[inline]
    pub fn take_reply(&mut self, command: (u32, W), reply: Reply<'_>) -> (bool, bool) {
        let Step::Sent(_, outstanding) = &mut self.step else {
            unreachable!("only a copy in flight has replies")
        };
        *outstanding -= 1;
        let (has_failed, is_awaited) =
            (matches!(reply, Reply::Error(error) if is_failure(error)), command.1 != W::DISCARDED);
        self.is_executed |= !has_failed;
        self.has_progress |= !has_failed && is_awaited;
        if has_failed && is_awaited {
            self.withheld.push(command);
        }
        (*outstanding == 0, has_failed && is_awaited)
    }
}

impl<W: Recipient> super::Rounds<W> {
    /// Notes that the origin drops a reply of a flight for lack of memory, and will ask for it again.
    pub fn note_dropped_reply(&mut self, flight: u32) {
        if let Some(Errand { round, part, .. }) = self.errand(flight)
            && let Some(round) = self.sent.get_mut(&round)
        {
            round.parts[part].delivery.note_progress();
        }
    }
}

impl<C: Collector> Context<'_, C> {
    pub(super) fn resolve(&mut self, id: &TransactionId, round: &mut Round<C::Recipient>, timeout_ms: u64) {
        let now = self.clock.now.mono;
        for (at, part) in round.parts.iter_mut().enumerate() {
            let delivery = &mut part.delivery;
            if let Step::Sent(sent_at, 0) = delivery.step {
                let has_progress = std::mem::take(&mut delivery.has_progress);
                if has_progress {
                    delivery.since = now;
                } else if self.cluster.peering.is_some() {
                    // The timeout must outlast a failover.
                    delivery.since = postpone(delivery.since, sent_at, now);
                }
                let is_done = delivery.is_executed && delivery.withheld.is_empty();
                delivery.step = if is_done {
                    Step::Ended
                } else {
                    Step::Due(now.plus_millis(pause_ms(round.since, now)))
                };
            }
            if delivery.due().is_none_or(|due| now < due) {
                continue;
            }
            let mut withheld = std::mem::take(&mut delivery.withheld);
            withheld.sort_unstable_by_key(|(index, _)| *index);
            self.collector.flights().restore(part.flight, withheld.iter().copied());
            if delivery.since.plus_millis(timeout_ms) <= now || self.cluster.routes.is_retired(part.group) {
                // Its group still executes it, if need be through recovery.
                self.collector.counters().retries_given_up += withheld.len() as u64;
                self.collector.give_up(part.flight, ReplyError::Unknown);
                delivery.step = Step::Ended;
                continue;
            }
            self.collector.counters().requests_retried += withheld.len() as u64;
            // All replies together may not fit on their way.
            let copy = match delivery.is_executed {
                true => part
                    .batch
                    .blank(&|index| withheld.binary_search_by_key(&index, |(index, _)| *index).is_err()),
                false => part.batch.clone(),
            };
            delivery.step = Step::Sent(now, copy.count());
            self.collector.flights().relaunch(part.flight);
            self.rounds().set_errand(part.flight, Errand { round: *id, part: at, request: Request::Resolve });
            self.send_batch(part.group, part.flight, copy);
        }
    }
}
