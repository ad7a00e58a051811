//! The reference model of a tree: a map of versions, and the log that produced it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pinion_lsm::{FlushPoint, Timestamp};
use pinion_wal::{LogIndex, Term};

/// One put: a key, its timestamp, and its value or its end.
pub(super) type Put = (Vec<u8>, Timestamp, Option<Vec<u8>>);

/// The versions of a key by timestamp.
pub(super) type Versions = BTreeMap<Timestamp, Option<Vec<u8>>>;

/// A row as a reader sees it: key, timestamp of the version, value.
pub(super) type OwnedRow = (Vec<u8>, Timestamp, Vec<u8>);

/// Keys from the first (inclusive) up to the second (exclusive; all if none).
pub(super) type Range = (Vec<u8>, Option<Vec<u8>>);

/// The directory of a checkpoint, and the last entry that it contains.
pub(super) type Copied = (String, LogIndex);

/// Keys with this prefix can be declared dead all at once.
pub(super) const MORTAL: &[u8] = b"collection/";

/// The log of a group that never loses anything, and what its rows must be.
#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    /// Entry i + 1 put these.
    pub entries: Vec<Vec<Put>>,
    /// Ranges that left the tree at an entry, and the checkpoint that took their place, with its last entry.
    pub excisions: BTreeMap<LogIndex, (Range, Option<Copied>)>,
    pub rows: BTreeMap<Vec<u8>, Versions>,
    pub safe_point: Timestamp,
    /// When the keys under [`MORTAL`] were declared dead.
    pub deaths: BTreeSet<Timestamp>,
}

impl Model {
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.entries.len() as u64)
    }

    /// The timestamp of the last version.
    pub fn now(&self) -> Timestamp {
        Timestamp(self.entries.len() as u64 * 10)
    }

    pub fn push(&mut self, puts: Vec<Put>) {
        for (key, at, value) in &puts {
            self.rows.entry(key.clone()).or_default().insert(*at, value.clone());
        }
        self.entries.push(puts);
    }

    /// The last entry takes a range out of the tree; what a checkpoint has there is there instead.
    pub fn excise(&mut self, range: Range, instead: Option<Copied>) {
        let is_beside = |key: &Vec<u8>| key < &range.0 || range.1.as_ref().is_some_and(|to| to <= key);
        let mut copied = instead.as_ref().map_or_else(BTreeMap::new, |(_, reach)| self.up_to(*reach).rows);
        copied.retain(|key, _| !is_beside(key));
        self.rows.retain(|key, _| is_beside(key));
        self.rows.append(&mut copied);
        self.excisions.insert(self.last_index(), (range, instead));
    }

    /// The flush point at entry `index`. Its term and state distinguish it from every other one.
    pub fn flush_point(index: LogIndex) -> FlushPoint {
        let state = Bytes::from(format!("state after {index}").into_bytes());
        FlushPoint { index, term: Term(index.0 / 7 + 1), state }
    }

    /// The model when only the entries up to `index` were written.
    pub fn up_to(&self, index: LogIndex) -> Self {
        let mut model = Self { safe_point: self.safe_point, deaths: self.deaths.clone(), ..Self::default() };
        let count = usize::try_from(index.0).expect("a short log");
        for puts in &self.entries[..count] {
            model.push(puts.clone());
            if let Some((range, instead)) = self.excisions.get(&model.last_index()) {
                model.excise(range.clone(), instead.clone());
            }
        }
        model
    }

    /// Whether a death lies between a version and who reads it. The tree may answer such a version, or one before it.
    pub fn is_dead(&self, key: &[u8], version: Timestamp, at: Timestamp) -> bool {
        key.starts_with(MORTAL) && version <= at && self.deaths.range(version..=at).next().is_some()
    }

    /// What a reader at `at` finds under a key.
    pub fn get(&self, key: &[u8], at: Timestamp) -> Option<(Timestamp, &[u8])> {
        let (version, value) = self.rows.get(key)?.range(..=at).next_back()?;
        (!self.is_dead(key, *version, at)).then_some((*version, value.as_deref()?))
    }

    /// The rows of a range that are visible at `at`, in order.
    pub fn visible(&self, from: &[u8], to: Option<&[u8]>, at: Timestamp) -> Vec<OwnedRow> {
        let keys = self.rows.range(from.to_vec()..).map(|(key, _)| key);
        let keys = keys.take_while(|key| to.is_none_or(|to| &***key < to));
        let row =
            |key: &Vec<u8>| self.get(key, at).map(|(version, value)| (key.clone(), version, value.to_vec()));
        keys.filter_map(row).collect()
    }
}
