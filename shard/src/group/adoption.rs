//! Tracks the `Adopt` entries in a replica's log.
//!
//! Every other entry contains its effects, so a replica that has logged it holds a copy. `Adopt` only
//! refers to a checkpoint, which this node may never have had. A replica therefore reports missing rows
//! from the moment it logs `Adopt` until its tables hold that entry. The report is part of the message
//! that acknowledges the entry, so a leader never sees the acknowledgement alone.

use pinion_io::planted;
use pinion_state::apply::HandOverStep;
use pinion_wal::{Contents, LogIndex};
use raft::eraftpb::{Entry, EntryType};

use super::{Event, Group, Rows};

pub(crate) fn is_adoption(data: &[u8]) -> bool {
    matches!(HandOverStep::of_entry(data), Some(HandOverStep::Adopt { .. }))
}

/// The last `Adopt` among the entries of a recovered log, or 0. The open must have held those.
pub(crate) fn last_adoption(entries: &[pinion_wal::Entry<Contents>]) -> LogIndex {
    let mut normal = entries.iter().filter(|entry| entry.kind == EntryType::EntryNormal as u8);
    normal
        .rfind(|entry| entry.data.held().is_some_and(|data| is_adoption(data)))
        .map_or(LogIndex(0), |entry| entry.index)
}

impl Group {
    /// Call it with all entries that enter the log, before they are acknowledged.
    pub fn note_adoptions(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.last_adoption = if entry.entry_type == EntryType::EntryNormal && is_adoption(&entry.data) {
                self.state.handle(Event::AdoptionLogged);
                LogIndex(entry.index)
            } else {
                // The entry replaces all later ones.
                self.last_adoption.min(LogIndex(entry.index - 1))
            };
        }
    }

    /// Lets the replica count as a copy again if its tables hold all adopted rows.
    pub fn follow_adoptions(&mut self) {
        if self.state.rows() == Rows::Adopting && self.unflushed_adoption().is_none() {
            self.state.handle(Event::AdoptionsFlushed);
        }
    }

    /// The entry that the tables must reach before they hold all adopted rows, unless they have.
    pub fn unflushed_adoption(&self) -> Option<LogIndex> {
        // A snapshot may have replaced a longer log.
        let index = self.last_adoption.min(self.node.last().index);
        (self.machine.apply.tree().flushed_index() < index && !planted::is("logged-adoption-counts-as-copy"))
            .then_some(index)
    }
}
