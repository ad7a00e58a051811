//! Deletes released blobs and abandoned uploads, in two phases.
//!
//! The first phase replaces the records of a blob by a tombstone. The second deletes its files, and then the
//! tombstone. All ages are differences of timestamps, so the clock of one node cannot shorten them.

use bytes::Bytes;
use futures_util::future::join_all;

use super::format::{Kind, LEASE, RELEASED, SHARDS, STORED, TOMBSTONE, id_of, key_of, name_of, shard_key};
use super::peer::Verb;
use super::{Blob, Blobs};
use crate::codec::{decode, encode};
use crate::store::{Error, Range, Record, RequestStep, Transaction, millis_of, timestamp_of};

/// An upload is cancelled if its node does not renew its lease within this time.
pub(super) const LEASE_MS: u64 = 60_000;
/// The cluster as a whole looks at one shard in this time.
const SHARD_MS: u64 = 250;
/// The most ids in one record, and the most records that are handled together.
const BATCH: usize = 64;

/// Deletes claimed blobs after the grace period, if the transaction commits. It takes one step for 64 blobs.
pub fn release<'a>(transaction: &mut Transaction, blobs: impl IntoIterator<Item = &'a Blob>) {
    let ids = Vec::from_iter(blobs.into_iter().map(|blob| blob.id));
    for batch in ids.chunks(BATCH) {
        transaction.append(&key_of(ids[0]), &name_of(RELEASED, batch[0]), encode(&batch.to_vec()));
    }
}

impl Blobs {
    pub(super) async fn collect(&self) {
        for shard in (0..SHARDS).cycle().skip(self.store.random_below(SHARDS.into()) as usize) {
            self.store.sleep(SHARD_MS * self.roster().addresses.len().max(1) as u64).await;
            for kind in [RELEASED, LEASE, TOMBSTONE] {
                // The next round makes up for a failure.
                let _ = self.collect_kind(&shard_key(shard), kind).await;
            }
        }
    }

    async fn collect_kind(&self, key: &[u8], kind: Kind) -> Result<(), Error> {
        let (mut range, mut known) = (Range::prefixed(key, &[kind], BATCH as u32), None);
        loop {
            let mut page = self.store.read(range.clone()).await?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            range.from = [last, &[0][..]].concat();
            let due_ms = match known {
                Some(due_ms) => due_ms,
                None => *known.insert(self.due_before_ms(kind).await?),
            };
            page.retain(|(name, _)| millis_of(timestamp_of(name)) < due_ms);
            match kind {
                _ if page.is_empty() => {}
                TOMBSTONE => self.delete_files(key, page).await?,
                _ => self.leave_tombstones(key, kind, page).await?,
            }
        }
    }

    /// The records of a kind that are older than this are due.
    async fn due_before_ms(&self, kind: Kind) -> Result<u64, Error> {
        let now_ms = millis_of(self.store.timestamp().await?);
        Ok(match kind {
            LEASE => now_ms.saturating_sub(LEASE_MS),
            TOMBSTONE => {
                let pinned_ms = self.cluster.oldest_snapshot().await?.map_or(u64::MAX, millis_of);
                now_ms.saturating_sub(self.options.grace_ms).min(pinned_ms)
            }
            _ => now_ms,
        })
    }

    /// The first phase. It fails if a lease was renewed or claimed meanwhile.
    async fn leave_tombstones(&self, key: &[u8], kind: Kind, records: Vec<Record>) -> Result<(), Error> {
        let mut steps = Vec::new();
        for (name, value) in records {
            let ids: Vec<u128> = if kind == LEASE { vec![id_of(&name)?] } else { decode(&value)? };
            steps.extend([
                RequestStep::Expect(Range::one(key, &name), vec![(name.clone(), value)]),
                RequestStep::delete(key, &name),
            ]);
            for id in ids {
                let key = &key_of(id);
                steps.extend([
                    RequestStep::delete(key, &name_of(STORED, id)),
                    RequestStep::append(key, &name_of(TOMBSTONE, id), Vec::new()),
                ]);
            }
        }
        self.store.request(&steps).await.map(drop)
    }

    /// The second phase. A node that misses the call deletes its file in its next pass.
    async fn delete_files(&self, key: &[u8], tombstones: Vec<Record>) -> Result<(), Error> {
        let mut steps = Vec::new();
        for (name, _) in &tombstones {
            let id = id_of(name)?;
            let nodes = self.roster().ranking(id).until_complete(|node| self.is_usable(node));
            let nodes = nodes.into_iter().filter(|node| !self.is_unresponsive(*node));
            join_all(nodes.map(|node| self.call(node, Verb::Delete, id, 0..0, Bytes::new()))).await;
            steps.push(RequestStep::delete(key, name));
        }
        self.store.request(&steps).await.map(drop)
    }
}
