//! Removes the versions that no read can see any more.
//!
//! The newest version of a key at or below the *horizon* hides all older ones. Those are deleted. If it is a
//! tombstone, it is deleted too, with the last of them or later. Garbage stays garbage, so the deletes need no
//! expectations, and nodes need no coordination.
//!
//! A node revisits the keys that it has written when the horizon has passed them. If they are too many to
//! remember, it sweeps a number of records in proportion to its writes. It also sweeps one page in each round,
//! which covers what a restart has forgotten.

use std::collections::{BTreeSet, VecDeque};

use futures_util::{TryStreamExt as _, stream};

use super::Kv;
use super::format::{after, is_tombstone, prefix_of};
use crate::ordered::KEY;
use crate::store::{Error, Range, RequestStep, stamped, timestamp_of};

/// The rounds in one retention period.
const ROUNDS: usize = 12;
/// The memory for the keys of one round, and what a key counts besides its name.
const REMEMBERED_BYTES_MAX: usize = 256 << 10;
const REMEMBERED_KEY_BYTES: usize = 128;
const PAGE_RECORDS: usize = 1024;
const PAGE_BYTES: usize = 4 << 20;
/// The records swept for each write that was not remembered.
const SWEEP_FACTOR: usize = 4;
/// The keys that are revisited at one time.
const CONCURRENCY: usize = 4;

/// The writes of this node in one round.
#[derive(Default)]
pub(super) struct Written {
    prefixes: BTreeSet<Vec<u8>>,
    bytes: usize,
    /// The number of the other writes. A large one counts as its share of a page.
    overflow: usize,
    /// The bounds of their prefixes.
    lowest: Vec<u8>,
    highest: Vec<u8>,
}

impl Written {
    pub fn note(&mut self, prefix: &[u8], value_bytes: usize) {
        if self.bytes < REMEMBERED_BYTES_MAX {
            if self.prefixes.insert(prefix.to_vec()) {
                self.bytes += REMEMBERED_KEY_BYTES + prefix.len();
            }
            return;
        }
        if self.overflow == 0 || *prefix < *self.lowest {
            prefix.clone_into(&mut self.lowest);
        }
        if *prefix > *self.highest {
            prefix.clone_into(&mut self.highest);
        }
        self.overflow += 1 + (prefix.len() + value_bytes) / (PAGE_BYTES / PAGE_RECORDS);
    }
}

#[derive(Default)]
struct Progress {
    /// The writes of past rounds, each with a timestamp above theirs.
    waiting: VecDeque<(u64, Written)>,
    /// Where the sweep of the whole keyspace continues.
    cursor: Vec<u8>,
}

impl Kv {
    pub(super) async fn collect(&self) {
        let mut progress = Progress::default();
        loop {
            self.store.sleep(self.retention_ms.get().div_ceil(ROUNDS as u64)).await;
            if let Err(error) = self.collect_round(&mut progress).await {
                tracing::debug!("the collection of old gRPC versions is postponed: {error}");
            }
        }
    }

    async fn collect_round(&self, Progress { waiting, cursor }: &mut Progress) -> Result<(), Error> {
        let now = self.store.timestamp().await?;
        if waiting.len() < 2 * ROUNDS {
            // The margin covers the writes that have overtaken the request for the timestamp.
            let margin = (self.retention_ms.get() << 16) / (2 * ROUNDS as u64);
            waiting.push_back((now + margin, self.written.take()));
        }
        let (horizon, mut pages) = (self.horizon(now), 1);
        while let Some((_, written)) = waiting.front_mut().filter(|(timestamp, _)| *timestamp <= horizon) {
            // A failure leaves only the keys in flight to the sweep.
            stream::iter(std::iter::from_fn(|| written.prefixes.pop_first().map(Ok)))
                .try_for_each_concurrent(CONCURRENCY, |prefix| async move {
                    self.sweep(&stamped(&prefix, horizon), Some(&after(&prefix)), horizon, 1).await.map(drop)
                })
                .await?;
            let earned = (written.overflow * SWEEP_FACTOR).div_ceil(PAGE_RECORDS);
            if earned > 0
                && self
                    .sweep(&written.lowest, Some(&after(&written.highest)), horizon, earned)
                    .await?
                    .is_some()
            {
                pages += earned;
            }
            waiting.pop_front();
        }
        *cursor = self.sweep(cursor, None, horizon, pages).await?.unwrap_or_default();
        Ok(())
    }

    /// Deletes the garbage between two names. After some pages that are mostly in use, it returns where to continue.
    async fn sweep(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        horizon: u64,
        mut pages: usize,
    ) -> Result<Option<Vec<u8>>, Error> {
        let mut range =
            Range { bytes_max: PAGE_BYTES as u32, ..Range::new(KEY, from, to, PAGE_RECORDS as u32) };
        // The prefix whose further versions are hidden, and the deletion of the tombstone that hides them.
        let (mut hidden, mut tombstone) = (Vec::new(), None);
        loop {
            let (records, mut deletes) = (self.store.read(range.clone()).await?, Vec::new());
            for (name, value) in &records {
                if prefix_of(name) == hidden {
                    deletes.push(RequestStep::delete(KEY, name));
                    continue;
                }
                deletes.extend(tombstone.take());
                if timestamp_of(name) <= horizon {
                    prefix_of(name).clone_into(&mut hidden);
                    tombstone = is_tombstone(value).then(|| RequestStep::delete(KEY, name));
                }
            }
            let last = records.last().filter(|_| range.is_cut(&records));
            deletes.extend(tombstone.take_if(|_| last.is_none()));
            self.store.request(&deletes).await?;
            let Some((last, _)) = last else { return Ok(None) };
            if deletes.len() < records.len() / 2 && prefix_of(last) != prefix_of(&records[0].0) {
                pages -= 1;
            }
            let first_old = stamped(prefix_of(last), horizon);
            if pages == 0 {
                return Ok(Some(prefix_of(last).to_vec()));
            }
            range.from = first_old.max([last, &[0][..]].concat());
        }
    }
}
