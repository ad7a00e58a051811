//! Reads the recovered entries that the open of the log has left on the disk.
//!
//! Groups share the blocks of a log. So one pass reads the next entries of as many groups as the limit allows, in the
//! order in which the groups are replayed.

use std::collections::BTreeMap;

use bytes::Bytes;
use pinion_wal::{Contents, Entry, GroupId, LogIndex, ReadError, RecoveredGroup, Wal};

/// The memory that a loaded entry takes besides its contents.
const ENTRY_OVERHEAD_BYTES: usize = 256;

type Place = (GroupId, LogIndex);

/// The entries that a replay will need, and that are not in memory.
#[derive(Default)]
pub(crate) struct Backlog {
    /// In ascending order, each with its bytes.
    missing: Vec<(Place, usize)>,
    /// What the last pass has read.
    loaded: BTreeMap<Place, Bytes>,
    bytes_max: usize,
}

impl Backlog {
    /// A pass reads at most `bytes_max`, or one entry.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Adds the entries of a group after those that its tables hold. Groups must be added in ascending order.
    pub fn add(&mut self, group: GroupId, found: &RecoveredGroup<Contents>, flushed: LogIndex) {
        let missing =
            found.entries.iter().filter(|entry| entry.index > flushed && entry.data.held().is_none());
        self.missing.extend(missing.map(|entry| ((group, entry.index), entry.data.bytes())));
    }

    /// Removes at least one of `entries` from their front, unless there is none, and returns those with their contents.
    pub async fn next(
        &mut self,
        wal: &Wal,
        group: GroupId,
        entries: &mut &[Entry<Contents>],
    ) -> Result<Vec<Entry>, ReadError> {
        if let Some(first) = entries.first()
            && self.contents(group, first).is_none()
        {
            self.load(wal, (group, first.index), first.data.bytes()).await?;
            assert!(self.contents(group, first).is_some(), "a recovered entry is stable");
        }
        let whole = entries.iter().map_while(|entry| Some(entry.with(self.contents(group, entry)?.clone())));
        let whole = Vec::from_iter(whole);
        *entries = &entries[whole.len()..];
        Ok(whole)
    }

    fn contents<'a>(&'a self, group: GroupId, entry: &'a Entry<Contents>) -> Option<&'a Bytes> {
        entry.data.held().or_else(|| self.loaded.get(&(group, entry.index)))
    }

    async fn load(&mut self, wal: &Wal, first: Place, mut bytes: usize) -> Result<(), ReadError> {
        self.loaded.clear();
        let later = self.missing[self.missing.partition_point(|(place, _)| *place <= first)..].iter();
        let fitting = later.take_while(|(_, more)| {
            bytes += more + ENTRY_OVERHEAD_BYTES;
            bytes <= self.bytes_max
        });
        let wanted = std::iter::once(first).chain(fitting.map(|(place, _)| *place));
        for (group, entry) in wal.read_scattered(wanted).await? {
            self.loaded.insert((group, entry.index), entry.data);
        }
        Ok(())
    }
}
