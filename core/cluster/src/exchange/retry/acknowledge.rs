//! Tells a group that its large replies have arrived, so that its replicas stop caching and storing them.
//!
//! Only the identity of a later request can say so. The origin therefore sends a write without any effect.

use pinion_state::{BatchBuilder, Command, List, Origin};
use pinion_wal::GroupId;

use super::Retries;
use crate::exchange::flight::Recipient;
use crate::exchange::{Collector, Context};

/// Fewer bytes of replies wait for the next request of a client.
const REPLY_BYTES_MIN: usize = 64 << 10;
/// The delay lets one write acknowledge many replies.
const DELAY_MS: u64 = 100;

impl<W: Recipient> Retries<W> {
    /// Counts a reply to a write or to a blocking request.
    pub fn count_reply(&mut self, group: GroupId, bytes: usize) {
        let counted = &mut self.streams.entry(group).or_default().reply_bytes;
        let was_below = *counted < REPLY_BYTES_MIN;
        *counted += bytes;
        if was_below && *counted >= REPLY_BYTES_MIN {
            self.acknowledgements.push_back((self.terms.now.plus_millis(DELAY_MS), group));
        }
    }

    fn next_to_acknowledge(&mut self) -> Option<GroupId> {
        let (_, group) = self.acknowledgements.pop_front_if(|(at, _)| *at <= self.terms.now)?;
        self.streams.get_mut(&group)?.reply_bytes = 0;
        Some(group)
    }
}

impl<C: Collector> Context<'_, C> {
    /// Queues the acknowledgements that are due. None is sent again after a failure.
    #[inline]
    pub(in crate::exchange) fn acknowledge_replies(&mut self) {
        while let Some(group) = self.retries().next_to_acknowledge() {
            self.acknowledge(group);
        }
    }

    /// One batch covers all earlier writes, but only one blocking request.
    #[cold]
    fn acknowledge(&mut self, group: GroupId) {
        if self.cluster.routes.is_retired(group) {
            return;
        }
        let destination = self.destination_of(group);
        for index in 0..=self.retries().received.get(&group).map_or(0, Vec::len) {
            let flight = self.collector.flights().start(Some(group));
            self.collector.flights().join(flight, C::Recipient::DISCARDED);
            let mut builder = BatchBuilder::reuse(Vec::new()).in_epoch(self.cluster.routes.epoch_of(group));
            builder.push(&Command::Del { keys: List::new(&[]) });
            let mut batch =
                builder.take(Origin { node: self.state.node, core: self.state.core, slot: flight });
            if index == 0 {
                self.retries().open_batch(group, flight);
            } else {
                batch.identify(&self.retries().identify_attempts(group));
            }
            self.state.outbound_buffers[destination].push_finished(group, flight, batch);
        }
    }
}
