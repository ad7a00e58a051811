//! The list of queues, and each node's cache of it.
//!
//! Requests for messages do not touch the catalog. They use a cached description, and check its revision against
//! the copy in their partition. A change of a queue writes the catalog and all copies atomically.

use std::rc::Rc;

use super::Sqs;
use super::attributes::{self, Attributes, Settings};
use super::clock::clock_range;
use super::codec::{decode, encode};
use super::fault::{Code, Fault, Result, Retry};
use super::layout::catalog::{QUEUE, TAGS, TRASH};
use super::layout::{CATALOG, Queue, REVISION, Trash, after, by_id, by_name, partition_key, range_from};
use super::partition::{Open, first_records, value_of};
use crate::store::{Range, RequestStep, Transaction};

/// The partitions of a new standard queue. A FIFO queue has one.
const PARTITIONS: u64 = 4;
/// The most queues in the cache of a node.
const CACHED_MAX: usize = 10_000;
/// The most reloads of a queue for one request.
const RELOADS_MAX: usize = 16;
/// The queues that one request reads.
const PAGE: u32 = 256;

pub fn no_such_queue() -> Fault {
    Code::QueueDoesNotExist.with("The specified queue does not exist.")
}

fn keys(queue: &Queue) -> impl Iterator<Item = Vec<u8>> {
    (0..queue.partitions as usize).map(|partition| partition_key(queue.storage, partition))
}

async fn find(transaction: &mut Transaction, name: &str) -> Result<Option<Queue>> {
    value_of(&transaction.read(Range::one(CATALOG, &by_name(QUEUE, name))).await?)
}

/// Checks the dead-letter queue, if `changes` name one.
async fn check_redrive(transaction: &mut Transaction, queue: &Queue, changes: &Attributes) -> Result<()> {
    match Settings::of(queue).redrive.filter(|_| changes.contains_key("RedrivePolicy")) {
        Some(redrive) => attributes::check_dead_letter_queue(
            &queue.name,
            find(transaction, &redrive.target).await?.as_ref(),
        ),
        None => Ok(()),
    }
}

/// Stops all writes to the partitions of a queue, and leaves their records to the background work.
fn discard_storage(transaction: &mut Transaction, queue: &Queue) {
    keys(queue).for_each(|key| transaction.delete(&key, REVISION));
    let trash = Trash { storage: queue.storage, partitions: queue.partitions };
    transaction.put(CATALOG, &by_id(TRASH, queue.storage), encode(&trash));
}

impl Sqs {
    /// The first `count_max` queues after the name `start` that have a prefix and pass a filter.
    pub(super) async fn list(
        &self,
        prefix: &str,
        start: &str,
        count_max: usize,
        filter: impl Fn(&Queue) -> bool,
    ) -> Result<Vec<Queue>> {
        let (prefix, mut queues) = (by_name(QUEUE, prefix), Vec::new());
        let mut range =
            range_from(CATALOG, &prefix, &after(&by_name(QUEUE, start)).max(prefix.clone()), PAGE);
        while range.from.starts_with(&prefix) {
            let found = self.store.read(range.clone()).await?;
            for (_, value) in &found {
                queues.extend(Some(decode(value)?).filter(&filter));
            }
            match found.last() {
                Some((last, _)) if range.is_cut(&found) && queues.len() < count_max => {
                    range.from = after(last)
                }
                _ => break,
            }
        }
        queues.truncate(count_max);
        Ok(queues)
    }

    /// Reads a queue from the catalog, and updates the cache.
    pub(super) async fn load(&self, name: &str) -> Result<Option<Rc<Open>>> {
        let ranges = [Range::one(CATALOG, &by_name(QUEUE, name)), clock_range()];
        let found = self.store.request(&ranges.map(RequestStep::Read)).await?;
        self.observe_clock(&found[1])?;
        let mut cache = self.cache.borrow_mut();
        let cached = cache.remove(name);
        let Some(queue) = value_of::<Queue>(&found[0])? else { return Ok(None) };
        let open = cached.filter(|open| open.queue == queue).unwrap_or_else(|| Rc::new(Open::new(queue)));
        if cache.len() == CACHED_MAX {
            cache.pop_first();
        }
        cache.insert(name.to_owned(), open.clone());
        Ok(Some(open))
    }

    /// Runs `work` on the cached queue, and again on a reloaded one while it reports a stale revision.
    pub(super) async fn with_queue<T>(
        &self,
        name: &str,
        mut work: impl AsyncFnMut(&Open) -> Result<T>,
    ) -> Result<T> {
        // A stamp from an old copy of the cluster clock would expire early. A reload reads the clock too.
        let mut cached = self.cache.borrow().get(name).filter(|_| self.knows_clock()).cloned();
        for _ in 0..RELOADS_MAX {
            let open = match cached.take() {
                Some(open) => open,
                None => self.load(name).await?.ok_or_else(no_such_queue)?,
            };
            match work(&open).await {
                Err(Fault { retry: Some(Retry::Stale), .. }) => {}
                result => return result,
            }
        }
        Err(Fault::stale())
    }

    fn save(&self, transaction: &mut Transaction, mut queue: Queue) {
        queue.revision = self.random_id();
        keys(&queue).for_each(|key| transaction.put(&key, REVISION, encode(&queue.revision)));
        transaction.put(CATALOG, &by_name(QUEUE, &queue.name), encode(&queue));
    }

    fn save_with_new_storage(&self, transaction: &mut Transaction, mut queue: Queue) {
        queue.storage = self.random_id();
        for key in keys(&queue) {
            first_records().into_iter().for_each(|(name, value)| transaction.put(&key, &name, value));
        }
        self.save(transaction, queue);
    }

    /// Creates a queue, unless it exists with the given attributes.
    pub(super) async fn create(&self, name: &str, given: &Attributes, tags: &Attributes) -> Result<()> {
        let attributes = attributes::changed(name, &attributes::defaults(name), given)?;
        let work = async |transaction: &mut Transaction| {
            if let Some(queue) = find(transaction, name).await? {
                return given.keys().find(|name| attributes.get(*name) != queue.attributes.get(*name)).map_or(Ok(()), |name| {
                    let why = format!("A queue already exists with the same name and a different value for attribute {name}.");
                    Err(Code::QueueNameExists.with(why))
                });
            }
            let now_ms = self.store.now_ms();
            let queue = Queue {
                name: name.to_owned(),
                id: self.random_id(),
                partitions: if attributes::is_fifo(name) { 1 } else { PARTITIONS },
                created_ms: now_ms,
                modified_ms: now_ms,
                attributes: attributes.clone(),
                ..Queue::default()
            };
            check_redrive(transaction, &queue, given).await?;
            self.save_with_new_storage(transaction, queue);
            transaction.put(CATALOG, &by_name(TAGS, name), encode(tags));
            Ok(())
        };
        self.store.transact(work).await
    }

    /// Changes a queue, and wakes its long polls so that they reload it.
    async fn change(
        &self,
        name: &str,
        work: impl AsyncFn(&mut Transaction, Queue) -> Result<()>,
    ) -> Result<()> {
        let work = async |transaction: &mut Transaction| {
            let queue = find(transaction, name).await?.ok_or_else(no_such_queue)?;
            work(transaction, queue.clone()).await.map(|()| queue)
        };
        keys(&self.store.transact(work).await?).for_each(|key| self.store.signal(&key));
        self.cache.borrow_mut().remove(name);
        Ok(())
    }

    pub(super) async fn configure(&self, name: &str, changes: &Attributes) -> Result<()> {
        let work = async |transaction: &mut Transaction, mut queue: Queue| {
            queue.attributes = attributes::changed(name, &queue.attributes, changes)?;
            queue.modified_ms = self.store.now_ms();
            check_redrive(transaction, &queue, changes).await?;
            self.save(transaction, queue);
            Ok(())
        };
        self.change(name, work).await
    }

    pub(super) async fn purge(&self, name: &str) -> Result<()> {
        let work = async |transaction: &mut Transaction, queue: Queue| {
            discard_storage(transaction, &queue);
            self.save_with_new_storage(transaction, queue);
            Ok(())
        };
        self.change(name, work).await
    }

    pub(super) async fn destroy(&self, name: &str) -> Result<()> {
        let work = async |transaction: &mut Transaction, queue: Queue| {
            discard_storage(transaction, &queue);
            [QUEUE, TAGS].iter().for_each(|kind| transaction.delete(CATALOG, &by_name(kind, name)));
            Ok(())
        };
        self.change(name, work).await
    }

    /// Applies `change` to the tags of a queue, and returns them.
    pub(super) async fn tags(
        &self,
        name: &str,
        change: impl Fn(&mut Attributes) -> Result<()>,
    ) -> Result<Attributes> {
        let name = by_name(TAGS, name);
        let work = async |transaction: &mut Transaction| {
            let before: Attributes =
                decode(&transaction.get(CATALOG, &name).await?.ok_or_else(no_such_queue)?)?;
            let mut tags = before.clone();
            change(&mut tags)?;
            if tags != before {
                transaction.put(CATALOG, &name, encode(&tags));
            }
            Ok(tags)
        };
        self.store.transact(work).await
    }
}
