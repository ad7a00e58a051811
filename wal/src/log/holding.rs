//! Decides which entries an open holds in memory. The owner [reads](crate::Wal::read_scattered) the others later.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::replay::{Entry, RecoveredGroup};
use crate::GroupId;

/// The contents of a recovered entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    /// They are in memory.
    Held(Bytes),
    /// They have this many bytes, and are only in the log.
    OnDisk(usize),
}

impl Contents {
    /// The bytes, if they are in memory.
    #[must_use]
    pub const fn held(&self) -> Option<&Bytes> {
        if let Self::Held(bytes) = self { Some(bytes) } else { None }
    }

    /// The number of bytes, wherever they are.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        match self {
            Self::Held(bytes) => bytes.len(),
            Self::OnDisk(bytes) => *bytes,
        }
    }
}

/// Which entries an open holds in memory.
#[derive(Clone, Copy, Debug)]
pub struct Holding {
    /// The limit for the records of the log. Entries that were fragmented or encrypted can take as much again.
    pub bytes_max: usize,
    /// Whether an entry with this kind and these contents is held beyond the limit. Such entries must be rare.
    pub is_required: fn(u8, &[u8]) -> bool,
}

impl Holding {
    /// Holds every entry.
    pub const ALL: Self = Self { bytes_max: usize::MAX, is_required: |_, _| true };
}

/// Applies a [`Holding`] during a replay.
pub(super) struct Holder {
    /// Its limit falls with each held entry.
    left: Holding,
    /// Whether the records of the current flush stay in memory anyway.
    pub is_flush_kept: bool,
}

impl Holder {
    pub const fn new(holding: Holding) -> Self {
        Self { left: holding, is_flush_kept: true }
    }

    pub fn contents(&mut self, kind: u8, body: &Bytes) -> Contents {
        if self.is_flush_kept && body.len() <= self.left.bytes_max {
            self.left.bytes_max -= body.len();
            Contents::Held(body.clone())
        } else if body.is_empty() || (self.left.is_required)(kind, body) {
            // A slice would keep the other records of its read alive.
            Contents::Held(Bytes::copy_from_slice(body))
        } else {
            Contents::OnDisk(body.len())
        }
    }
}

/// The groups of a replay with [`Holding::ALL`].
pub(super) fn all_held(
    groups: BTreeMap<GroupId, RecoveredGroup<Contents>>,
) -> BTreeMap<GroupId, RecoveredGroup> {
    let held = |entry: Entry<Contents>| entry.with(entry.data.held().expect("all entries are held").clone());
    let whole = |(id, group)| {
        let RecoveredGroup { home_epoch, hard_state, commit, first, prev_term, entries, lost } = group;
        let entries = entries.into_iter().map(held).collect();
        (id, RecoveredGroup { home_epoch, hard_state, commit, first, prev_term, entries, lost })
    };
    groups.into_iter().map(whole).collect()
}
