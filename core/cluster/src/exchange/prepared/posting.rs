//! Commits the rounds of a standalone node in [commit epochs](pinion_shard::Groups::post_round), without votes.
//!
//! A posted round counts as a round whose resolves have left. Its groups answer it once its epoch is released. A missing
//! reply is fetched with a copy of the batch, which executes nothing.

use pinion_metrics::stages::Stage;
use pinion_shard::{PostedPart, PostedRound};
use pinion_state::transaction::round::{KEY_BYTES, Vote, Windows};
use pinion_state::transaction::{Link, TransactionId};
use pinion_state::{Batch, BatchBuilder, Identity, Role};

use super::deciding::Phase;
use super::window::OpenPart;
use super::{Errand, Part, Request, Round};
use crate::exchange::{Collector, Context};

impl<C: Collector> Context<'_, C> {
    /// Posts a new round. `keys` has those of each part.
    pub(super) fn post_round(
        &mut self,
        (id, identity): (TransactionId, Identity),
        round: &mut Round<C::Recipient>,
        keys: Vec<Vec<u8>>,
    ) {
        let mut parts = Vec::with_capacity(keys.len());
        for ((at, part), keys) in round.parts.iter_mut().enumerate().zip(keys) {
            let mut batch = part.batch.clone();
            batch.identify(&Identity { role: Role::Committed, ..identity });
            part.delivery.note_posted(round.since, batch.count());
            self.rounds().set_errand(part.flight, Errand { round: id, part: at, request: Request::Resolve });
            let windows = part.windows.iter().fold(0, |all: Windows, window| all | 1 << window);
            parts.push(PostedPart { group: part.group, batch, keys, windows });
        }
        round.phase = Phase::Posted;
        self.owner.post_round(PostedRound { id, origin: self.state.core, parts, dropped: 0 });
    }

    /// Logs this core's part of a closed epoch, and takes back the rounds that have returned.
    #[inline]
    pub(super) fn follow_epochs(&mut self, link: &Link, timeout_ms: u64) {
        let Some((part, returned)) = self.owner.take_part() else { return };
        let (begun, first) = (self.clock.counter(), self.state.executor.foreign.len());
        for (group, batch) in &part.batches {
            let origin = batch.origin();
            self.collector.counters().batches += 1;
            self.state.parked.note_batch(*group, batch.as_bytes());
            self.note_batch_of(origin.core, origin.slot, begun);
        }
        for &(core, flight, _) in &self.state.executor.foreign[first..] {
            self.collector.mark(core, flight, Stage::Admit, begun);
        }
        self.owner.log_part(part, self.collector);
        returned.into_iter().for_each(|round| self.post_again(round, link, timeout_ms));
    }

    /// Returns the dropped windows of a round to their connections, and posts the others as a new round.
    #[cold]
    fn post_again(&mut self, posted: PostedRound, link: &Link, timeout_ms: u64) {
        let round = self.rounds().sent.remove(&posted.id).expect("no group has answered it");
        let decision = Vote { dropped: posted.dropped, ..Vote::default() };
        let mut parts = Vec::new();
        for (part, PostedPart { keys, .. }) in round.parts.into_iter().zip(posted.parts) {
            self.return_windows(&part, decision);
            parts.extend(self.take_remainder(&part, &keys, decision));
            self.rounds().by_flight[part.flight as usize] = None;
            self.end_part(part);
        }
        self.send_parts(parts, (round.since, round.with_results), link, timeout_ms);
    }

    /// Moves the commands that a decision keeps to a new flight.
    fn take_remainder(&mut self, part: &Part<C::Recipient>, keys: &[u8], decision: Vote) -> Option<OpenPart> {
        let windows = Vec::from_iter(part.windows.iter().copied().filter(|window| !decision.drops(*window)));
        if windows.is_empty() {
            return None;
        }
        let (batch, _) = Batch::split(part.batch.as_bytes()).expect("it was encoded here");
        let mut builder =
            BatchBuilder::default().in_keyspace(batch.header.keyspace).in_epoch(part.batch.epoch());
        let flights = self.collector.flights();
        let flight = flights.start(Some(part.group));
        flights.get_mut(flight).timing = flights.get(part.flight).timing;
        for ((index, archive), window) in (0..).zip(batch.archives()).zip(&part.windows) {
            if !decision.drops(*window) {
                builder.push_with(|bytes| bytes.extend_from_slice(archive));
                let recipient = flights.answer(part.flight, index);
                flights.join(flight, recipient);
                flights.release(part.flight);
            }
        }
        let kept = keys.as_chunks::<KEY_BYTES>().0.iter().filter(|[.., window]| !decision.drops(*window));
        Some(OpenPart {
            group: part.group,
            flight,
            builder,
            windows,
            keys: kept.flatten().copied().collect(),
        })
    }

    /// Ends the wait of a round for an epoch. If none has taken it, all its windows return.
    pub(super) fn end_posting(&mut self, id: &TransactionId, round: &mut Round<C::Recipient>) {
        round.phase = Phase::Resolving;
        if self.owner.take_back_round(id) {
            for part in &round.parts {
                self.return_windows(part, Vote { dropped: Windows::MAX, ..Vote::default() });
                self.rounds().by_flight[part.flight as usize] = None;
            }
            round.phase = Phase::Ended;
        }
    }
}
