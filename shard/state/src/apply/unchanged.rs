//! Finds out whether a read returns now what it would have returned at an earlier moment.

use pinion_io::planted;
use pinion_lsm::{Cell, Get};

use super::Apply;
use super::read::Prepared;
use super::store::MetadataKey;
use crate::Since;
use crate::command::operation::hash::Deadlines;
use crate::encoding::row::Row;

impl Apply {
    /// Whether no key of a read has changed or expired between `since` and `time_ms`. It is false for rows on the disk.
    #[inline]
    pub fn is_unchanged(&self, read: &Prepared<'_>, since: Since, time_ms: u64) -> bool {
        if since == Since::NOW {
            return true;
        }
        let is_same = |version, cell: Cell<'_>| {
            let Cell::Inline(bytes) = cell else { return version <= since.at };
            Row::decode(bytes).is_ok_and(|row| {
                version <= since.at
                    && row.expired(time_ms) == row.expired(since.time_ms)
                    && Deadlines::of_row(&row).is_none_or(|fields| fields.due_ms() > time_ms)
            })
        };
        let check =
            |place: &MetadataKey| match self.tree().get(&place.row, place.hash, self.published(), is_same) {
                Get::Found(is_same) => is_same,
                // A compaction may have dropped its tombstone.
                Get::Absent => since.at >= self.state().safe_point,
                Get::OnDisk(_) => false,
            };
        let mut is_unchanged = self.store.reshaped_at <= since.at;
        match read.only_place() {
            Some(place) => is_unchanged = is_unchanged && check(place),
            None => read.read().for_each_key(|key| {
                is_unchanged =
                    is_unchanged && check(&MetadataKey::new(self.keyspace_of(read.database()), &key));
            }),
        }
        is_unchanged || planted::is("changed-read-accepted")
    }
}
