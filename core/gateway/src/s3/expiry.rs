//! Deletes the objects that lifecycle rules have expired.
//!
//! A bucket gets one pass after each midnight in UTC, and one after each change of its rules. A step of a pass is
//! one transaction that advances a stored cursor. Any node continues a pass, and stops when another has taken a step.
//!
//! | An object is deleted only if | Kept by |
//! |---|---|
//! | it is unchanged since it was judged | an expectation of its record |
//! | the rules that judged it are still in force | an expectation of their record |
//! | the cluster's time has reached its end | an expectation of the day's midnight |
//! | its age does not come from a clock that was behind | [`S3::check_clock`] before it is written |

use super::S3;
use super::fault::{Code, Result};
use super::layout::{BUCKETS, Object, after, bucket_name, decoded, key_of, object_name};
use super::lifecycle::{DAY_MS, Rules};
use super::settings::{DOCUMENT, LIFECYCLE, record_name};
use super::sweep::PAUSE_MS;
use crate::blobs::release;
use crate::codec::{decode, encode, stored, unreadable};
use crate::ordered::KEY;
use crate::store::{Error, Range, RequestStep, Transaction, prefix_end};

/// The first byte of the name of a [`Progress`].
pub const PROGRESS: u8 = b'p';
/// The objects of a step, and the pause after it.
const BATCH: u32 = 256;
const STEP_PAUSE_MS: u64 = 20;
/// The steps in one bucket before the others have their turn.
const STEPS_MAX: u32 = 64;
/// How far a node's clock may be behind the cluster's time, and how long a comparison holds.
const LAG_MS_MAX: u64 = 15 * 60_000;
const CLOCK_CHECK_MS: u64 = 60_000;

stored! {
    pub struct Progress {
        /// The midnight before the pass began, in Unix milliseconds.
        pub day_ms: u64,
        /// The first name that is left. Empty after the pass.
        pub from: Vec<u8>,
    }
}

/// The first objects from a name on that a rule can expire.
fn next_range(rules: &Rules, bucket: u128, from: &[u8]) -> Option<Range> {
    let ranges = rules.prefixes().filter_map(|prefix| {
        let start = object_name(bucket, prefix);
        let end = prefix_end(&start).filter(|end| from < &end[..])?;
        Some((start.max(from.to_vec()), end))
    });
    ranges.min().map(|(start, end)| Range::new(KEY, &start, Some(&end), BATCH))
}

/// A pass, as this node has seen it last.
struct Pass<'a> {
    bucket: u128,
    rules: Rules,
    document: &'a [u8],
    progress: Option<Progress>,
}

impl S3 {
    /// Refuses a write to a bucket with rules if this node's clock is behind. The object would seem old at once.
    pub(super) async fn check_clock(&self, bucket: &str) -> Result<()> {
        let now_ms = self.store.now_ms();
        if self.clock_checked_ms.get().is_some_and(|checked_ms| now_ms.abs_diff(checked_ms) < CLOCK_CHECK_MS)
        {
            return Ok(());
        }
        // The read sends it to a group that the write needs anyway.
        let read = RequestStep::Read(Range::one(BUCKETS, &bucket_name(bucket)));
        match self.store.request(&[RequestStep::ExpectTime(now_ms + LAG_MS_MAX), read]).await {
            Err(Error::Conflict) => {
                self.clock_checked_ms.set(Some(now_ms));
                Ok(())
            }
            Err(error) => Err(error.into()),
            Ok(_) => Code::SlowDown.unless(
                self.find_setting(&LIFECYCLE, self.catalog.id(bucket).await?).await?.is_none(),
                "This node's clock is over 15 minutes behind the cluster's expiry time, so lifecycle rules could \
                 delete the object early. Use another node, correct the clock, or reset expiry time",
            ),
        }
    }

    pub(super) async fn expire_objects(&self) {
        loop {
            self.store.sleep(PAUSE_MS / 2 + self.store.random_below(PAUSE_MS)).await;
            // The next round makes up for a failure.
            while Box::pin(self.expire_round()).await == Ok(true) {}
        }
    }

    /// Visits each bucket that has rules. Returns whether one has more work for this node.
    pub(super) async fn expire_round(&self) -> Result<bool> {
        let (mut range, mut has_more) = (Range::prefixed(LIFECYCLE.key, &[DOCUMENT], BATCH), false);
        loop {
            let page = self.store.read(range.clone()).await?;
            for (name, document) in &page {
                let bucket = u128::from_be_bytes(*name.last_chunk().ok_or_else(unreadable)?);
                // A failure in one bucket must not hold up the others.
                match self.expire_in(bucket, document).await {
                    Ok(is_unfinished) => has_more |= is_unfinished,
                    Err(fault) => {
                        tracing::warn!("the expiry of S3 objects will be retried: {}", fault.message);
                    }
                }
                range.from = after(name);
            }
            if !range.is_cut(&page) {
                return Ok(has_more);
            }
        }
    }

    /// Takes some steps of a bucket's pass, if one is due. Returns whether more are left for this node.
    async fn expire_in(&self, bucket: u128, document: &[u8]) -> Result<bool> {
        let progress = decoded(self.store.get(LIFECYCLE.key, &record_name(PROGRESS, bucket)).await?)?;
        let mut pass = Pass { bucket, rules: Rules::parse(&LIFECYCLE.parse(document)?)?, document, progress };
        for _ in 0..STEPS_MAX {
            let today_ms = self.store.now_ms() / DAY_MS * DAY_MS;
            let start = match pass.progress.clone() {
                Some(progress) if !progress.from.is_empty() => progress,
                Some(progress) if progress.day_ms >= today_ms => return Ok(false),
                _ => Progress { day_ms: today_ms, from: object_name(bucket, "") },
            };
            let step =
                async |transaction: &mut Transaction| self.expire_step(transaction, &pass, &start).await;
            let Some(progress) = self.store.transact(step).await? else { return Ok(false) };
            pass.progress = Some(progress);
            self.store.sleep(STEP_PAUSE_MS).await;
        }
        Ok(true)
    }

    /// Returns the new progress, or `None` if the rules have changed or another node has taken a step.
    async fn expire_step(
        &self,
        transaction: &mut Transaction,
        pass: &Pass<'_>,
        start: &Progress,
    ) -> Result<Option<Progress>> {
        let names = [DOCUMENT, PROGRESS].map(|kind| record_name(kind, pass.bucket));
        let found =
            transaction.read_all(names.iter().map(|name| Range::one(LIFECYCLE.key, name)).collect()).await?;
        let value = |index: usize| found[index].first().map(|(_, value)| &value[..]);
        if value(0) != Some(pass.document) || value(1).map(decode).transpose()? != pass.progress {
            return Ok(None);
        }
        let mut next = Progress { day_ms: start.day_ms, from: Vec::new() };
        if let Some(range) = next_range(&pass.rules, pass.bucket, &start.from) {
            // Only the expired objects are expected, so that writes to the others cause no conflict.
            let (page, mut blobs) = (self.store.read(range.clone()).await?, Vec::new());
            for (name, value) in &page {
                let object: Object = decode(value)?;
                if pass
                    .rules
                    .object_end_ms(&key_of(name)?, &object)
                    .is_some_and(|end_ms| end_ms <= start.day_ms)
                {
                    transaction.expect(KEY, name, Some(value.clone()));
                    transaction.delete(KEY, name);
                    blobs.extend(object.blobs);
                }
            }
            release(transaction, &blobs);
            let last = page.last().filter(|_| range.is_cut(&page));
            next.from = last.map(|(name, _)| after(name)).or(range.to).unwrap_or_default();
        }
        transaction.expect_time(start.day_ms);
        transaction.put(LIFECYCLE.key, &names[1], encode(&next));
        Ok(Some(next))
    }
}
