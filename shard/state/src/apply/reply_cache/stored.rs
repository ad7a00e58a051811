//! The replies that have left memory before they were acknowledged. They are rows of the group's tree, so they
//! outlast a restart and travel with a snapshot.
//!
//! Replicas differ in these rows, so the digest omits them. `shard/FORMAT.md` has the bytes.

use std::collections::BTreeMap;
use std::ops::Range;

use pinion_io::planted;
use pinion_lsm::{Cell, Cursor, KeyRange, Timestamp, Tree};

use super::{Entry, Key};
use crate::SYSTEM_KEYSPACE;
use crate::apply::store::Store;

/// The keyspace, and the slot 0.
const PREFIX: [u8; 4] = [SYSTEM_KEYSPACE.kind, 1, 0, 0];
/// A row of this size is deleted when it is acknowledged. Smaller ones only expire.
const LARGE_BYTES_MIN: usize = 16 << 10;
/// Further large rows of a group only expire too.
const LARGE_ROWS_MAX: usize = 16_384;

/// A row is named by the index of its last reply, so that a seek finds the row of any reply.
fn row_key((session, is_blocking, number): Key, last: u32) -> Vec<u8> {
    [&PREFIX[..], &session.to_be_bytes(), &[is_blocking.into()], &number.to_be_bytes(), &last.to_be_bytes()]
        .concat()
}

/// A cursor whose first row has the reply with this index, if any row has it.
pub(super) fn seek(tree: &Tree, key: Key, index: u32) -> Cursor {
    tree.cursor(KeyRange { from: &row_key(key, index), to: Some(&row_key(key, u32::MAX)) }, Timestamp::MAX)
}

impl Entry {
    fn into_cell(mut self) -> Vec<u8> {
        self.ends.extend([self.first, self.ends.len() as u32]);
        self.encoded.reserve_exact(size_of_val(&self.ends[..]));
        self.encoded.extend(self.ends.iter().flat_map(|word| word.to_le_bytes()));
        self.encoded
    }

    /// A malformed cell gives an entry without replies.
    pub(in crate::apply) fn of_cell(cell: &[u8]) -> Self {
        let decode = || {
            let (rest, count) = cell.split_last_chunk()?;
            let (rest, first) = rest.split_last_chunk()?;
            let ends_bytes = u32::from_le_bytes(*count) as usize * size_of::<u32>();
            let (encoded, ends) = rest.split_at(rest.len().checked_sub(ends_bytes)?);
            let ends = ends.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
            Some(Self {
                first: u32::from_le_bytes(*first),
                encoded: encoded.to_vec(),
                ends,
                ..Self::default()
            })
        };
        decode().unwrap_or_default()
    }
}

/// Writes the rows, and returns their disk space.
#[derive(Default)]
pub(super) struct StoredReplies {
    /// The timestamp and the size of each large row that was written since the tree was opened.
    large: BTreeMap<(Key, u32), (Timestamp, usize)>,
    /// No retry asks for the rows up to this timestamp after this time.
    expiring: (Timestamp, u64),
}

impl StoredReplies {
    pub fn write(&mut self, store: &mut Store, key: Key, entry: Entry, at: Timestamp) {
        let (last, cell) = (entry.last(), entry.into_cell());
        store.write_unreplicated(&row_key(key, last), at, Cell::Inline(&cell));
        if cell.len() >= LARGE_BYTES_MIN && self.large.len() < LARGE_ROWS_MAX {
            self.large.insert((key, last), (at, cell.len()));
        }
    }

    #[inline]
    pub fn acknowledge(&mut self, store: &mut Store, keys: Range<Key>, at: Timestamp) {
        if self.large.is_empty() {
            return;
        }
        for ((key, last), (_, bytes)) in self.large.extract_if((keys.start, 0)..(keys.end, 0), |_, _| true) {
            store.write_unreplicated(&row_key(key, last), at, Cell::Tombstone);
            store.garbage.add(bytes as u64, at);
        }
    }

    /// Lets compactions drop the rows whose batches the group now refuses. Call it when a batch has been
    /// judged, with its timestamp and its time.
    #[inline]
    pub fn expire(&mut self, store: &mut Store, at: Timestamp, time_ms: u64) {
        let (through, deadline_ms) = self.expiring;
        if time_ms > deadline_ms || planted::is("replies-expire-early") {
            store.tree.set_drop_below(&PREFIX, through);
            for (_, (_, bytes)) in self.large.extract_if(.., |_, (written, _)| *written <= through) {
                store.garbage.add(bytes as u64, at);
            }
            self.expiring = (at, store.state.sessions.deadline_ms());
        }
    }
}
