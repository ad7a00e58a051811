//! Copying forward what groups still need of the oldest segment, so that it can be dropped.
//!
//! Entries are [read by their indexes](super::fetch), a piece of one group at a time, and none while flushes wait. What cannot be read
//! stays where it is.

use crate::{GroupId, LogIndex};

use super::background::Outcome;
use super::error::ReadError;
use super::ids::Epoch;
use super::replay::Entry;
use super::wal::{EntryRef, Wal};

/// Bytes of entries in a piece, and one entry more.
const PIECE_BYTES: usize = 256 << 10;
/// What an entry costs beside its bytes: of a group that seldom writes, each takes a read of its own.
const ENTRY_BYTES: u64 = 1 << 10;

/// Entries of a group that stood in the segment `epoch` when they were asked for.
pub(super) struct Piece {
    group: GroupId,
    epoch: Epoch,
    entries: Result<Vec<Entry>, ReadError>,
}

impl Wal {
    /// Has the entries that a group has in the oldest segment copied forward in the background: for one that will not truncate soon.
    /// Nothing happens while that segment is the current one, or damage keeps it.
    pub fn rewrite(&mut self, group: GroupId) {
        if self.segments.len() > 1 && self.pinned.is_none() {
            self.background.rewrites.insert(group, self.segments[0].epoch);
        }
    }

    /// Copies nothing more of a group than what is being read.
    pub fn cancel_rewrite(&mut self, group: GroupId) {
        self.background.rewrites.remove(&group);
    }

    /// Whose entries could not be read for copying since the last call, and why; of several the last.
    pub const fn take_rewrite_error(&mut self) -> Option<(GroupId, ReadError)> {
        self.background.rewrite_error.take()
    }

    /// [`Wal::rewrite`] of all groups.
    pub fn rewrite_oldest(&mut self) {
        self.groups_in_oldest().into_iter().for_each(|group| self.rewrite(group));
    }

    /// What copying a group has cost since it last truncated, and the least that it costs to copy all its entries once more: in bytes,
    /// with 1 KiB for each entry. `u64::MAX` once some could not be read.
    #[must_use]
    pub fn rewrite_cost_bytes(&self, group: GroupId) -> u64 {
        let state = self.groups.get(&group);
        state.map_or(0, |state| state.rewritten_bytes.saturating_add(state.entries() as u64 * ENTRY_BYTES))
    }

    /// The bytes of the records that were copied forward since the log was opened.
    #[must_use]
    pub const fn rewritten_bytes(&self) -> u64 {
        self.background.rewritten_bytes
    }

    /// Starts to read the next piece, if one is due.
    pub(super) fn start_rewrite(&mut self) {
        while let Some((&group, &epoch)) = self.background.rewrites.first_key_value()
            && !self.background.is_reading()
            && self.closed.is_empty()
            && self.segments.get(1).is_none_or(|second| second.base <= self.stable_block)
        {
            let Some(run) = self.groups.get(&group).and_then(|state| state.first_run_in(epoch)) else {
                self.cancel_rewrite(group);
                continue;
            };
            let reading = self.read_some(group, LogIndex(run.start), run.count(), PIECE_BYTES);
            self.background
                .read(async move { Ok(Outcome::Read(Piece { group, epoch, entries: reading.await })) });
        }
    }

    /// Appends again what is still needed, and still stands only where it was read.
    pub(super) fn append_piece(&mut self, Piece { group, epoch, entries }: Piece) {
        let mut cost_bytes = if entries.is_ok() { 0 } else { u64::MAX };
        let entries = entries.unwrap_or_else(|error| {
            self.background.rewrite_error = Some((group, error));
            Vec::new()
        });
        if entries.is_empty() {
            self.cancel_rewrite(group);
        }
        for Entry { index, term, kind, data } in entries {
            if self.groups.get(&group).and_then(|state| state.epoch_of(index.0)) == Some(epoch) {
                self.append_again(group, &EntryRef { index, term, kind, data: &data });
                self.metrics.entries_rewritten += 1;
                self.background.rewritten_bytes += (super::format::RECORD_HEADER_BYTES + data.len()) as u64;
                cost_bytes += ENTRY_BYTES + data.len() as u64;
            }
        }
        if let Some(state) = self.groups.get_mut(&group) {
            state.rewritten_bytes = state.rewritten_bytes.saturating_add(cost_bytes);
        }
    }
}
