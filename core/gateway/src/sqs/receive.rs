//! Receives from the partitions of a queue, and waits for messages.
//!
//! A poll looks at every partition once. After that it looks at one only when a signal or a timer of that
//! partition fires. The polls of a node take turns on a partition, and share the news that it is drained.

use futures_util::FutureExt as _;
use futures_util::future::{Either, select, select_all};

use super::Sqs;
use super::claim::{Claim, Delivery};
use super::fault::{Code, Result};
use super::partition::Open;
use crate::http::crowded;
use crate::service::Request;

/// The steps that a receive takes on a partition before it lets other requests in.
const STEPS_MAX: usize = 64;

/// The parameters of a receive. `None` stands for the queue's attribute.
#[derive(Clone, Copy)]
pub struct Poll {
    pub count_max: usize,
    pub visibility_s: Option<u64>,
    pub wait_s: Option<u64>,
    pub attempt: Option<u128>,
}

impl Sqs {
    /// Takes messages that were visible in a partition when `ticket` was drawn, and returns when to look again.
    async fn take(
        &self,
        open: &Open,
        partition: usize,
        claim: Claim,
        ticket: u64,
    ) -> Result<(Vec<Delivery>, u64)> {
        let local = &open.partitions[partition];
        let _serial = self.turns.wait(local.head_turn()).await;
        let (drained, next_ms) = local.drained.get();
        if drained > ticket && next_ms > self.store.now_ms() && claim.attempt.is_none() {
            return Ok((Vec::new(), next_ms));
        }
        for _ in 0..STEPS_MAX {
            let begun = self.ticket();
            let outcome = self.retry(async || self.claim(open, partition, claim).await).await?;
            local.drained.set((begun, outcome.next_ms));
            if !outcome.deliveries.is_empty()
                || outcome.progress == 0
                || outcome.next_ms > self.store.now_ms()
            {
                return Ok((outcome.deliveries, outcome.next_ms));
            }
        }
        Ok((Vec::new(), 0))
    }

    /// Gathers messages from the partitions whose entry in `next_ms` has passed, and updates those entries.
    async fn gather(&self, open: &Open, poll: Poll, next_ms: &mut [u64]) -> Result<Vec<Delivery>> {
        let (ticket, first, count) = (self.ticket(), self.any_partition(open), next_ms.len());
        let visibility_s = poll.visibility_s.unwrap_or(open.settings.visibility_s);
        let (mut deliveries, mut failure) = (Vec::new(), None);
        for partition in (first..first + count).map(|index| index % count) {
            // With messages in hand, it does not wait in line for more.
            let is_busy =
                !deliveries.is_empty() && self.turns.is_taken(&open.partitions[partition].head_turn());
            if is_busy || deliveries.len() == poll.count_max || next_ms[partition] > self.store.now_ms() {
                continue;
            }
            let claim =
                Claim { count_max: poll.count_max - deliveries.len(), visibility_s, attempt: poll.attempt };
            match self.take(open, partition, claim, ticket).await {
                Ok((taken, next)) => {
                    deliveries.extend(taken);
                    next_ms[partition] = next;
                }
                // The other partitions may be in groups that are available. An unknown outcome is reported first.
                Err(fault) if fault.code == Code::InternalFailure => failure = Some(fault),
                Err(fault) => failure = failure.or(Some(fault)),
            }
        }
        failure.filter(|_| deliveries.is_empty()).map_or(Ok(deliveries), Err)
    }

    pub(super) async fn receive(&self, name: &str, poll: Poll, request: &Request) -> Result<Vec<Delivery>> {
        let mut deadline = None;
        let work = async |open: &Open| {
            let wait_s = poll.wait_s.unwrap_or(open.settings.wait_s);
            let mut watches: Vec<_> =
                open.partitions.iter().map(|local| self.store.watch(&local.key)).collect();
            let mut next_ms = vec![0; watches.len()];
            loop {
                let deliveries = self.gather(open, poll, &mut next_ms).await?;
                if !deliveries.is_empty() || wait_s == 0 {
                    return Ok(deliveries);
                }
                // Waiting polls must not keep out the producer of their messages.
                let deadline = deadline.get_or_insert_with(|| {
                    select(self.store.sleep(wait_s * 1000), Box::pin(crowded(&request.head)))
                });
                let first_ms =
                    next_ms.iter().min().map_or(0, |next| next.saturating_sub(self.store.now_ms()));
                let pause_ms = first_ms.clamp(1, wait_s * 1000);
                let signals = select_all(watches.iter_mut().map(|watch| Box::pin(watch.wait(pause_ms))));
                match select(deadline, signals).await {
                    Either::Left(_) => return Ok(deliveries),
                    // The client polls again, and that request is authorized anew.
                    Either::Right(_) if !request.caller.is_current() => return Ok(deliveries),
                    Either::Right(((true, partition, _), _)) => next_ms[partition] = 0,
                    Either::Right(_) => {}
                }
                for (watch, next) in watches.iter_mut().zip(&mut next_ms) {
                    if watch.wait(pause_ms).now_or_never() == Some(true) {
                        *next = 0;
                    }
                }
            }
        };
        self.with_queue(name, work).await
    }
}
