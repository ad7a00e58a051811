//! The background work: it advances the cluster clock, and removes dead records.
//!
//! The node that advances the clock does the work of that tick, so an idle cluster does not repeat it on every
//! node. Each step is atomic and bounded, and is safe beside the same step on another node.

use std::cell::Cell;

use futures_util::future::join;
use tokio::sync::Notify;

use super::Sqs;
use super::claim::{Claim, WINDOW};
use super::clock::TICK_MS;
use super::codec::decode;
use super::fault::Result;
use super::layout::{
    CATALOG, TOKEN, TOKEN_LOG, TOKEN_LOG_MARK, Token, Trash, after, by_id, by_number, catalog, number_at,
    partition_key, range_from,
};
use super::partition::{Edit, Open, value_of};
use super::send::TOKEN_MS;
use crate::store::{Range, RequestStep};

/// The period of the search for expired records. Requests skip such records in the meantime.
pub const SWEEP_MS: u64 = 30 * TICK_MS;
/// The records that one step removes.
const PAGE: u32 = 256;

fn report(result: Result<()>) {
    if let Err(fault) = result {
        tracing::debug!(cause = fault.message, "SQS cleanup failed and will be repeated");
    }
}

impl Sqs {
    pub(super) async fn run_background(&self) {
        let (ticked, is_sweep_due) = (Notify::new(), Cell::new(false));
        let clock = async {
            loop {
                if let Ok(Some(cluster_ms)) = self.tick().await {
                    is_sweep_due.update(|is_due| is_due || cluster_ms.is_multiple_of(SWEEP_MS));
                    ticked.notify_one();
                }
            }
        };
        let cleanup = async {
            loop {
                ticked.notified().await;
                report(self.empty_trash().await);
                if is_sweep_due.take() {
                    report(self.sweep_queues().await);
                }
            }
        };
        join(clock, cleanup).await;
    }

    /// Removes the records of deleted and purged queues. Nothing writes to their partitions any more.
    async fn empty_trash(&self) -> Result<()> {
        loop {
            let found = self.store.read(Range::prefixed(CATALOG, catalog::TRASH, PAGE)).await?;
            if found.is_empty() {
                return Ok(());
            }
            for (name, value) in found {
                let trash: Trash = decode(&value)?;
                for partition in 0..trash.partitions as usize {
                    self.empty_key(&partition_key(trash.storage, partition)).await?;
                }
                self.store.request(&[RequestStep::delete(CATALOG, &name)]).await?;
            }
        }
    }

    async fn empty_key(&self, key: &[u8]) -> Result<()> {
        let mut from = Vec::new();
        loop {
            let found = self.store.read(Range::new(key, &from, None, PAGE)).await?;
            let Some((last, _)) = found.last() else { return Ok(()) };
            from = after(last);
            self.store
                .request(&Vec::from_iter(found.iter().map(|(name, _)| RequestStep::delete(key, name))))
                .await?;
        }
    }

    async fn sweep_queues(&self) -> Result<()> {
        let mut start = String::new();
        loop {
            let queues = self.list("", &start, PAGE as usize, |_| true).await?;
            let Some(last) = queues.last() else { return Ok(()) };
            start = last.name.clone();
            for queue in queues {
                let cached = self.cache.borrow().get(&queue.name).filter(|open| open.queue == queue).cloned();
                report(self.sweep(&cached.unwrap_or_else(|| Open::new(queue).into())).await);
            }
        }
    }

    async fn sweep(&self, open: &Open) -> Result<()> {
        for (partition, local) in open.partitions.iter().enumerate() {
            let step = async || {
                let _serial = self.turns.wait(local.head_turn()).await;
                self.claim(open, partition, Claim::default()).await
            };
            // It stops when it has caught up, and does not follow a trickle for ever.
            while self.retry(step).await?.progress >= WINDOW / 2 {}
        }
        while open.settings.is_fifo && self.retry(async || self.expire_tokens(open).await).await? {}
        Ok(())
    }

    /// Removes the oldest tokens if they have expired, and returns whether more may have.
    async fn expire_tokens(&self, open: &Open) -> Result<bool> {
        let (mut edit, found) = Edit::begin(self, open, 0, &[TOKEN_LOG_MARK.to_vec()]).await?;
        let from = by_number(TOKEN_LOG, value_of(&found[0])?.unwrap_or(0));
        let log = edit.read([range_from(edit.key, TOKEN_LOG, &from, PAGE)]).await?.swap_remove(0);
        let names = log.iter().map(|(_, id)| Ok(by_id(TOKEN, decode(id)?))).collect::<Result<Vec<_>>>()?;
        let tokens =
            edit.read_expected(names.iter().map(|name| Range::one(edit.key, name)).collect()).await?;
        let (mut mark, mut removed) = (None, 0);
        for (((logged, _), name), found) in log.iter().zip(&names).zip(tokens) {
            let sequence = number_at(logged, TOKEN_LOG.len());
            // An id that was used again has a later position in the log.
            match value_of::<Token>(&found)?.filter(|token| token.sequence == sequence) {
                Some(token) if !edit.now.has_reached(token.made.plus(TOKEN_MS)) => break,
                Some(_) => edit.delete(name),
                None => {}
            }
            edit.delete(logged);
            (mark, removed) = (Some(sequence + 1), removed + 1);
        }
        mark.inspect(|mark| edit.put(TOKEN_LOG_MARK, mark));
        edit.commit(&[]).await.map(|_| removed == PAGE)
    }
}
