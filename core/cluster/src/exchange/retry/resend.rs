//! The steps of a turn that keep new requests, send waiting ones and fail overdue ones.

use pinion_shard::After;
use pinion_state::{Displaced, Read, Reply, ReplyError};
use pinion_wal::GroupId;

use super::reads::{Due, WithheldRead};
use super::writes::BatchCopy;
use super::{IDENTITY_MARGIN_MS, Retries, Terms};

use crate::exchange::{Collector, Context};

/// One turn sends about this many bytes of waiting batches.
const TURN_BYTES_MAX: usize = 4 << 20;

impl<C: Collector> Context<'_, C> {
    #[inline]
    pub(in crate::exchange) fn retries(&mut self) -> &mut Retries<C::Recipient> {
        &mut self.collector.flights().retries
    }

    /// An estimate of the oracle's time.
    #[inline]
    pub(in crate::exchange) fn oracle_time_ms(&mut self) -> u64 {
        let (peering, now) = (self.cluster.peering.as_mut(), self.clock.now.mono);
        peering.map_or_else(|| self.owner.time_ms(), |peering| peering.oracle_time_ms(now))
    }

    /// Takes over the time and `request-timeout` at the start of a turn.
    #[inline]
    pub fn begin_retries(&mut self, timeout_ms: u64) {
        let (now, deadline_ms) =
            (self.clock.now.mono, self.oracle_time_ms() + timeout_ms + IDENTITY_MARGIN_MS);
        let (linger_ms, routes_version) = (self.owner.linger_ms(), self.cluster.routes.version());
        let (may_fail_over, start) =
            (self.cluster.peering.is_some(), now.0 ^ self.clock.now.wall_ms.rotate_left(32));
        let terms = &mut self.retries().terms;
        let session = terms.session ^ if terms.deadline_ms == 0 { u128::from(start) << 64 } else { 0 };
        *terms = Terms { session, now, timeout_ms, deadline_ms, linger_ms, routes_version, may_fail_over };
    }

    /// Queues the withheld reads that are due, and fails those that are overdue.
    pub(in crate::exchange) fn resend_reads(&mut self) {
        let repeated = self.retries().reads_to_repeat();
        if !repeated.is_empty() {
            self.withhold_later_reads(repeated);
        }
        let retries = &mut self.collector.flights().retries;
        for (withheld, due) in retries.take_due_reads(|group| self.cluster.is_down(group)) {
            let WithheldRead { flight, index, recipient, .. } = withheld;
            let Due::Again(target @ (group, _), archive, age) = due else {
                self.collector.counters().retries_given_up += 1;
                self.collector.flights().restore(flight, [(index, recipient)]);
                self.collector.deliver(flight, index, Reply::Error(ReplyError::TryAgain));
                continue;
            };
            self.collector.counters().requests_retried += 1;
            let (read, destination) =
                (Read::open(&archive).expect("it was archived here"), self.destination_of(group));
            if self.cluster.routes.is_retired(group) || self.retries().is_returned(group, age) {
                self.collector.flights().restore(flight, [(index, recipient)]);
                Displaced::return_read(read, |reply| self.collector.deliver(flight, index, reply));
                continue;
            }
            let flights = self.collector.flights();
            let joined = self.state.outbound_buffers[destination].push_read(
                target,
                &read,
                After::Nothing,
                recipient,
                flights,
            );
            flights.release(flight);
            self.retries().keep_read(joined, target, &read, recipient, Some(age));
        }
    }

    /// Withholds each read that follows one of these in its connection and its group.
    #[cold]
    fn withhold_later_reads(&mut self, repeated: Vec<(C::Recipient, GroupId, u64)>) {
        let mut oldest = rustc_hash::FxHashMap::default();
        for (recipient, group, number) in repeated {
            let known = oldest.entry((self.collector.conn_of(recipient), group)).or_insert(number);
            *known = number.min(*known);
        }
        let is_later = |recipient, group, number| {
            let first = C::revocable(recipient).and_then(|conn| oldest.get(&(Some(conn), group)));
            first.is_some_and(|first| *first < number)
        };
        for (flight, index, recipient) in self.retries().outdate_reads(is_later) {
            if self.collector.revoke(flight, recipient) {
                self.retries().withhold_read(flight, index);
            }
        }
    }

    /// Keeps this turn's batches. Those of a stalled stream stay here.
    pub(in crate::exchange) fn keep_batches(&mut self) {
        let (node, core) = (self.state.node, self.state.core);
        let retries = &mut self.collector.flights().retries;
        let outbound_buffers = self.state.outbound_buffers.iter_mut().enumerate();
        for (destination, outbound_buffer) in outbound_buffers.filter(|(_, it)| !it.batches.is_empty()) {
            outbound_buffer.retain_batches(|open| {
                let mut batch = open.finish(node, core);
                let may_leave = retries.keep_batch(open.flight, &mut batch, destination);
                open.finished = Some(batch);

                may_leave
            });
        }
    }

    /// Queues the waiting batches that are due, and fails those that are overdue.
    pub(in crate::exchange) fn resend_batches(&mut self) {
        let Retries { stalled, streams, terms, .. } = &self.collector.flights().retries;
        let is_due = |group: &GroupId| streams[group].due().is_some_and(|due| due <= terms.now);
        let has_new_routes = terms.routes_version != self.cluster.routes.version();
        let mut room_bytes = TURN_BYTES_MAX;
        for group in stalled.iter().copied().filter(is_due).collect::<Vec<_>>() {
            let is_retired = self.cluster.routes.is_retired(group);
            if is_retired {
                // The core may have stalled since it read the clock, so the next turn judges the age of the batches.
                if has_new_routes {
                    continue;
                }
                self.retries().note_retirement(group);
            }
            let is_returned = is_retired || self.retries().take_lockout(group);
            let is_hopeless = is_returned || self.cluster.is_down(group);
            self.retries().end_attempt(group);
            while let Some((batch, error)) = self.retries().next_given_up(group, is_hopeless) {
                self.collector.flights().restore(batch.flight, batch.withheld);
                // It was certainly not executed, so its commands can run as jobs.
                if let Some(bytes) = batch.bytes.filter(|_| is_returned && error == ReplyError::TryAgain) {
                    let awaited = self.collector.flights().awaited(batch.flight);
                    Displaced::return_batch(&bytes, |index, reply| {
                        if awaited.binary_search(&index).is_ok() {
                            self.collector.deliver(batch.flight, index, reply);
                        }
                    });
                    continue;
                }
                self.collector.counters().retries_given_up +=
                    self.collector.flights().awaited(batch.flight).len() as u64;
                self.collector.give_up(batch.flight, error);
            }
            let destination = self.destination_of(group);
            for BatchCopy { flight, bytes, withheld } in
                self.retries().take_copies(group, destination, &mut room_bytes)
            {
                self.collector.counters().requests_retried += withheld.len() as u64;
                self.collector.flights().restore(flight, withheld);
                self.collector.flights().relaunch(flight);
                self.state.outbound_buffers[destination].push_finished(group, flight, bytes);
            }
        }
    }

    pub(in crate::exchange) fn destination_of(&mut self, group: GroupId) -> usize {
        self.state.destination(self.cluster, self.cluster.routes.of_group(group))
    }
}
