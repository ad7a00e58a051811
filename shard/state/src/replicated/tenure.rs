//! The replicated state of a group that hand-overs need.

use std::collections::BTreeSet;
use std::ops::Range;

use pinion_io::planted;
use serde::{Deserialize, Serialize};

use super::pins::Pins;
use crate::catalog::FIRST_EPOCH;
use crate::encoding::key::{RECORD_KEYSPACE, prefix_end};
use crate::{Header, Keyspace, SLOT_COUNT};

/// In which epoch a group holds its range, and how far its hand-overs have come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    /// The job that last ended here as a source, or was adopted here.
    pub epoch: u64,
    /// While there is one, the group serves nothing, and its rows and its safe point stand still.
    pub fence: Option<Fence>,
    /// The last job for which this group has logged `Adopt` or `Abandon`, and whether it has adopted the slots.
    pub decision: (u64, bool),
    /// The ids of the databases other than 0 that have ever had a row.
    pub databases: BTreeSet<u8>,
    /// The snapshots at which all its slots stay readable.
    #[serde(default, skip_serializing_if = "Pins::is_empty")]
    pub pins: Pins,
}

/// A hand-over that has stopped its source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    pub job: u64,
    pub target: u32,
    pub slots: Range<u16>,
}

impl Default for Tenure {
    fn default() -> Self {
        Self {
            epoch: FIRST_EPOCH,
            fence: None,
            decision: (0, false),
            databases: BTreeSet::new(),
            pins: Pins::default(),
        }
    }
}

impl Tenure {
    /// Whether the group serves a request that names this epoch. 0 names none.
    #[inline]
    pub fn serves(&self, epoch: u64) -> bool {
        self.fence.is_none() && (epoch == self.epoch || epoch == 0)
    }

    /// Whether the group has logged its outcome of this hand-over, or of a later one.
    pub fn has_finished(&self, job: u64) -> bool {
        self.epoch.max(self.decision.0) >= job
    }

    /// Whether the programs of a batch are not executed (S1).
    #[inline]
    pub fn displaces(&self, header: &Header) -> bool {
        let epoch = if header.kind.is_answered() { header.stamp.range_version } else { 0 };
        // Only decisions of transactions outlast a fence, and they name no key.
        !self.serves(epoch)
            && header.keyspace.kind != RECORD_KEYSPACE.kind
            && !(self.fence.is_some() && planted::is("write-behind-the-fence"))
    }

    /// The first row key and the end of each span that holds rows of these slots (S3).
    pub fn spans(&self, slots: &Range<u16>) -> Vec<(Vec<u8>, Vec<u8>)> {
        let keyspaces = [0].iter().chain(&self.databases).map(|id| Keyspace::of_database(*id));
        let span = |prefix: [u8; 2]| {
            let bound = |slot: u16| match slot {
                SLOT_COUNT => prefix_end(&prefix),
                slot => [prefix, slot.to_be_bytes()].concat(),
            };
            (bound(slots.start), bound(slots.end))
        };
        keyspaces.flat_map(|keys| [keys, keys.elements()]).map(|keyspace| span(keyspace.prefix())).collect()
    }
}
