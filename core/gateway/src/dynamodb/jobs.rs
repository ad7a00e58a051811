//! Background jobs: index backfills, expiry, and the removal of deleted tables and indexes.
//!
//! A job is a record in the catalog with a cursor through the buckets of its table. A step is one
//! transaction that reads the job, does a bounded piece of it and advances the cursor. So any node can
//! continue a job, and a step cannot commit after its job was replaced. The lease only avoids duplicate work.

use serde::{Deserialize, Serialize};

use super::DynamoDb;
use super::catalog::{self, CATALOG};
use super::codec::{decode_item, decode_json, encode_json};
use super::error::{Error, Result};
use super::layout::{HEADER, RecordAddress, bucket_key, expiry_name, found_item, read_items};
use super::table::{Space, Table};
use crate::store::{Range, Record, Transaction, prefix_end};

/// Announces a new job.
pub const TOPIC: &[u8] = b"dynamodb/jobs";
const JOB_PREFIX: &[u8] = b"j";
/// How often an idle node reads the list of jobs.
const POLL_MS: u64 = 5_000;
/// The pause after a failed request.
const RETRY_MS: u64 = 500;
const LEASE_MS: u64 = 5_000;
/// The pause between two passes over the expired items of a table.
const EXPIRY_PERIOD_MS: u64 = 30_000;
/// As in AWS, an item does not expire if its time is more than 5 years ago.
const EXPIRY_AGE_SECONDS_MAX: u64 = 5 * 365 * 86_400;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Writes the entries of older items into a new space.
    Backfill(Space),
    /// Deletes the items that are due in this space, again and again.
    Expire(Space),
    Purge(Space),
    PurgeTable,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Job {
    table: String,
    table_id: u64,
    buckets: u32,
    task: Task,
    /// The cursor: a bucket, and the first name in it that is left.
    bucket: u32,
    from: Vec<u8>,
    /// The node that has the lease.
    owner: Option<u64>,
    /// Other nodes leave it alone until then.
    due_ms: u64,
}

/// Stages a job. It replaces the earlier job of the same space.
pub fn start(transaction: &mut Transaction, table: &Table, task: Task) {
    Job::new(table, task).save(transaction);
}

impl Job {
    fn new(table: &Table, task: Task) -> Self {
        let (table_id, buckets, table) = (table.id, table.buckets, table.name.clone());
        Self { table, table_id, buckets, task, bucket: 0, from: Vec::new(), owner: None, due_ms: 0 }
    }

    fn name(&self) -> Vec<u8> {
        let space = match self.task {
            Task::Backfill(space) | Task::Expire(space) | Task::Purge(space) => space,
            Task::PurgeTable => Space::ITEMS,
        };
        [JOB_PREFIX, &self.table_id.to_be_bytes(), &space.prefix()].concat()
    }

    fn save(&self, transaction: &mut Transaction) {
        transaction.put(CATALOG, &self.name(), encode_json(self));
    }

    /// A time far ahead comes from a wrong clock, and must not stop the job.
    fn is_due(&self, node: u64, now_ms: u64) -> bool {
        self.owner == Some(node) || !(1..=2 * EXPIRY_PERIOD_MS).contains(&self.due_ms.saturating_sub(now_ms))
    }

    /// The next records at the cursor. Each conflict halves their number, which makes the next less likely.
    fn range(&self, now_ms: u64, conflicts: u32) -> Range {
        let whole = |space: Space| (space.prefix().to_vec(), prefix_end(&space.prefix()));
        let ((from, to), count_max) = match self.task {
            Task::Backfill(_) => (whole(Space::ITEMS), 64),
            Task::Expire(space) => {
                let (now, name) = (now_ms / 1_000, |seconds| expiry_name(space, seconds));
                ((name(now.saturating_sub(EXPIRY_AGE_SECONDS_MAX)), Some(name(now))), 16)
            }
            Task::Purge(space) => (whole(space), 512),
            Task::PurgeTable => ((Vec::new(), Some(HEADER.to_vec())), 512u32),
        };
        let key = bucket_key(self.table_id, self.bucket);
        Range::new(&key, (&from).max(&self.from), to.as_deref(), count_max.unbounded_shr(conflicts).max(1))
    }

    fn next_bucket(&mut self) {
        self.bucket += 1;
        self.from.clear();
    }
}

impl DynamoDb {
    pub(super) async fn run_jobs(&self) {
        let mut watch = self.store.watch(TOPIC);
        loop {
            let pause_ms = self.step_all().await.unwrap_or(RETRY_MS);
            if pause_ms > 0 {
                watch.wait(pause_ms).await;
            }
        }
    }

    /// Takes one step of each job that is due. Returns how long to wait before the next round.
    async fn step_all(&self) -> Result<u64> {
        let (mut range, mut pause_ms) = (Range::prefixed(CATALOG, JOB_PREFIX, 1_000), POLL_MS);
        loop {
            let records = self.store.read(range.clone()).await?;
            for (name, value) in &records {
                match self.step(name, value).await {
                    Ok(true) => pause_ms = 0,
                    Ok(false) => {}
                    Err(error) if error.kind.is_transient() => pause_ms = pause_ms.min(RETRY_MS),
                    Err(error) => {
                        tracing::warn!("a DynamoDB background job will be retried: {}", error.message)
                    }
                }
            }
            let Some((last, _)) = records.last().filter(|_| range.is_cut(&records)) else {
                return Ok(pause_ms);
            };
            range.from = [&last[..], &[0]].concat();
        }
    }

    async fn step(&self, name: &[u8], value: &[u8]) -> Result<bool> {
        let (mut job, now_ms): (Job, _) = (decode_json(value)?, self.store.now_ms());
        if !job.is_due(self.node, now_ms) {
            return Ok(false);
        }
        // Skip empty buckets. These reads need no validation: writers maintain a space that is being filled
        // and cannot write to one that is being purged, and the next pass finds what an expiry has missed.
        while job.owner == Some(self.node)
            && job.bucket < job.buckets
            && self.store.read(job.range(now_ms, u32::MAX)).await.is_ok_and(|records| records.is_empty())
        {
            job.next_bucket();
        }
        let mut conflicts = 0;
        let step = async |transaction: &mut Transaction| {
            if transaction.get(CATALOG, name).await?.as_deref() != Some(value) {
                return Ok(false);
            }
            let range = job.range(now_ms, conflicts);
            conflicts += 1;
            self.advance(transaction, job.clone(), range).await.map(|()| true)
        };
        self.store.transact(step).await
    }

    async fn advance(&self, transaction: &mut Transaction, mut job: Job, range: Range) -> Result<()> {
        let table = catalog::find(transaction, &job.table).await?.filter(|table| table.id == job.table_id);
        if table.is_none() && job.task != Task::PurgeTable {
            // The table's purge covers all of its spaces.
            transaction.delete(CATALOG, &job.name());
        } else if job.bucket == job.buckets {
            self.finish(transaction, &job, table);
        } else {
            let records = transaction.read(range.clone()).await?;
            match (job.task, &table) {
                (Task::Backfill(space), Some(table)) => backfill(transaction, table, space, &records)?,
                (Task::Expire(space), Some(table)) => {
                    expire(transaction, table, space, job.bucket, &records).await?
                }
                _ => records.iter().for_each(|(name, _)| transaction.delete(&range.key, name)),
            }
            match records.last().filter(|_| range.is_cut(&records)) {
                Some((last, _)) => job.from = [&last[..], &[0]].concat(),
                None => job.next_bucket(),
            }
            Job { owner: Some(self.node), due_ms: self.store.now_ms() + LEASE_MS, ..job }.save(transaction);
        }
        Ok(())
    }

    fn finish(&self, transaction: &mut Transaction, job: &Job, table: Option<Table>) {
        match (job.task, table) {
            (Task::Expire(_), Some(table)) => {
                Job { due_ms: self.store.now_ms() + EXPIRY_PERIOD_MS, ..Job::new(&table, job.task) }
                    .save(transaction);
            }
            (Task::Backfill(space), Some(mut table)) => {
                match table.indexes.iter_mut().find(|index| index.space == space) {
                    Some(index) => {
                        index.is_backfilling = false;
                        catalog::publish(transaction, &mut table);
                        transaction.delete(CATALOG, &job.name());
                    }
                    None => start(transaction, &table, Task::Expire(space)),
                }
            }
            _ => transaction.delete(CATALOG, &job.name()),
        }
    }
}

fn backfill(transaction: &mut Transaction, table: &Table, space: Space, items: &[Record]) -> Result<()> {
    for (_, item) in items {
        if let Some((place, value)) = table.entry(space, &decode_item(item)?) {
            transaction.put(&table.bucket_key(place.bucket), &place.name, value);
        }
    }
    Ok(())
}

/// Deletes the items that some entries of the expiry index refer to.
async fn expire(
    transaction: &mut Transaction,
    table: &Table,
    space: Space,
    bucket: u32,
    entries: &[Record],
) -> Result<()> {
    // This node's clock has chosen the entries, and it may be wrong.
    if let Some(seconds) =
        entries.last().and_then(|(name, _)| name.get(space.prefix().len()..)?.first_chunk())
    {
        transaction.expect_time(u64::from_be_bytes(*seconds).saturating_mul(1_000));
    }
    let mut places = Vec::new();
    for (name, _) in entries {
        let name = name.get(expiry_name(space, 0).len()..).ok_or_else(Error::unreadable)?;
        places.push((table, RecordAddress { bucket, name: name.to_vec() }));
    }
    for ((_, place), found) in places.iter().zip(read_items(transaction, &places).await?) {
        table.stage(transaction, place, found_item(&found)?.as_ref(), None);
    }
    Ok(())
}
