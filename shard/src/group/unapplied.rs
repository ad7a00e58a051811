//! Protects reads from the writes that are proposed and not applied.
//!
//! On a standalone node, a pipeline logs its writes to several groups in one flush, and each group applies them at its
//! own pace. So a read waits for the durable writes to its keys. Otherwise a client could see a later write of that
//! pipeline, and then miss an earlier one.
//!
//! Keys also expire for readers while an earlier write waits for memory, the disk or a quorum.
//! A logged write judges expiry by the time of its entry. It must not find a key alive that a read has seen expired,
//! so reads normally use the time of the oldest unapplied write. If that time *lags*, they use the current time instead.
//!
//! | rule | without it |
//! |---|---|
//! | a read waits if an unapplied write has its key, and that key may have expired since | the write revives the key |
//! | the time lags until all writes before the newest such read are applied | a later read finds the key again |
//!
//! A read that names no keys never waits. It may omit a key that such a write then keeps alive.

use pinion_io::planted;
use pinion_state::operation::Program;
use pinion_state::operation::transaction::Decoded;
use pinion_state::transaction::RECORD_KEYSPACE;
use pinion_state::{Key, Prepared, Read, batches};
use pinion_wal::LogIndex;
use rustc_hash::FxHashMap;

use super::{Group, Moment};
use crate::key_set::KeySet;

/// Reads judge expiry by a time that is at most this many milliseconds behind.
const LAG_MS_MAX: u64 = 100;

/// The keys of the writes that are proposed and not applied. It exists only once a read has needed it.
#[derive(Default)]
pub(super) struct Unapplied {
    /// The latest time by which a read has passed those writes.
    passed_ms: u64,
    /// The last entry that writes each position. Applied entries may linger.
    last_writes: FxHashMap<u64, LogIndex>,
    /// The last entry with keys that it does not name.
    last_wide_write: LogIndex,
    /// The entries up to this one are included.
    indexed: LogIndex,
    /// The size of `last_writes` after applied entries were last removed.
    kept: usize,
}

impl Group {
    /// The time of the oldest write of a client that is not applied. The leader's own entries revive no key.
    pub(super) fn oldest_write_ms(&self) -> Option<u64> {
        self.proposed.iter().find(|it| it.first_batch.is_some()).map(|it| it.time_ms)
    }

    /// The time by which a read that comes now should judge expiry, if [`Group::read_time`] lags behind it.
    #[inline]
    pub(super) fn time_past_lag(&self, time_ms: u64) -> Option<u64> {
        let oldest_ms = self.oldest_write_ms()?;
        let lags = oldest_ms + LAG_MS_MAX < time_ms
            || self.unapplied.as_ref().is_some_and(|it| oldest_ms < it.passed_ms);
        lags.then(|| time_ms.max(self.last_time_ms).max(self.served_time_ms))
    }

    /// Notes that a read judges expiry by the result of [`Group::time_past_lag`].
    pub(super) fn pass_unapplied(&mut self, time_ms: u64) {
        self.served_time_ms = time_ms;
        self.unapplied.get_or_insert_default().passed_ms = time_ms;
    }

    /// Whether an unapplied write may find a key of a read alive that has expired by `time_ms`.
    pub(super) fn may_revive(&mut self, read: &Prepared<'_>, time_ms: u64) -> bool {
        let Some(oldest_ms) = self.oldest_write_ms() else { return false };
        let expiring = self.machine.apply.expiring_keys(read, oldest_ms..time_ms);
        expiring.into_iter().any(|position| self.has_unapplied_write(position))
    }

    /// Whether an entry is durable and not applied, although another group may have applied a later one.
    #[inline]
    pub(super) fn hides_durable_writes(&self, moment: &Moment<'_>) -> bool {
        self.proposed.front().is_some_and(|oldest| moment.is_alone && oldest.index <= self.node.committed())
            && !planted::is("read-misses-durable-write")
    }

    /// Whether a read may look at a key that an unapplied entry writes.
    #[inline(never)]
    pub(super) fn reads_unapplied(&mut self, read: &Read<'_>) -> bool {
        let mut is_written = false;
        let mut check = |key: Key<'_>| is_written = is_written || self.has_unapplied_write(key.position().0);
        let reads_all = match *read {
            Read::Scan { .. } | Read::DbSize { .. } | Read::InSlot { .. } => true,
            Read::Operation { operation } => match operation.transaction_message() {
                None => Program::Operation(operation).for_each_key(check),
                Some(Decoded::Peek(peek)) => {
                    peek.keys.iter().map(Key::new).for_each(check);
                    false
                }
                // Its locks have waited for the earlier writes.
                Some(_) => false,
            },
            _ => {
                read.for_each_key(&mut check);
                false
            }
        };
        is_written || reads_all && self.oldest_write_ms().is_some()
    }

    /// Whether an entry that is proposed and not applied may write the key at this position.
    pub(super) fn has_unapplied_write(&mut self, position: u64) -> bool {
        let (applied, unapplied) = (self.machine.applied().index, self.index_unapplied());
        unapplied.last_wide_write > applied
            || unapplied.last_writes.get(&position).is_some_and(|&index| index > applied)
    }

    /// The keys of the unapplied writes, or all keys if they are more than `count_max`.
    pub(super) fn unapplied_keys(&mut self, count_max: usize) -> KeySet {
        let (applied, unapplied) = (self.machine.applied().index, self.index_unapplied());
        let written = unapplied.last_writes.iter().filter(|(_, index)| **index > applied);
        let positions = Vec::from_iter(written.map(|(at, _)| *at).take(count_max + 1));
        let is_complete = unapplied.last_wide_write <= applied && positions.len() <= count_max;
        KeySet::of_positions(is_complete.then(|| positions.into_iter()))
    }

    /// Decodes each entry once, and only when a read needs it.
    fn index_unapplied(&mut self) -> &Unapplied {
        let (applied, unapplied) = (self.machine.applied().index, self.unapplied.get_or_insert_default());
        if unapplied.last_writes.len() > 2 * unapplied.kept {
            unapplied.last_writes.retain(|_, index| *index > applied);
            unapplied.kept = unapplied.last_writes.len();
        }
        let first = self.proposed.partition_point(|it| it.index <= unapplied.indexed);
        for index in self.proposed.range(first..).filter(|it| it.first_batch.is_some()).map(|it| it.index) {
            // The locks of a transaction hold back the reads of its keys.
            let keys = self.node.entry(index).map_or(KeySet::All, |entry| {
                KeySet::of_batches(
                    batches(entry).flatten().filter(|it| it.header.keyspace != RECORD_KEYSPACE),
                )
            });
            match keys.positions() {
                Some(positions) => unapplied.last_writes.extend(positions.into_iter().map(|at| (at, index))),
                None => unapplied.last_wide_write = index,
            }
            unapplied.indexed = index;
        }
        unapplied
    }
}
