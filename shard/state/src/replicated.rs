//! The replicated state of a group besides its rows. It depends only on the group's log. A flush
//! stores it together with the tables.
//!
//! `FORMAT.md` gives its encoding. The manifest that holds it has the checksum.

mod databases;
mod marks;
mod pins;
pub(crate) mod records;
pub(crate) mod rounds;
pub(crate) mod sessions;
mod tenure;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
pub use databases::DatabaseMap;
pub use marks::FlushMarks;
use marks::Mark;
use pinion_io::planted;
use pinion_lsm::Timestamp;
use records::Records;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sessions::Sessions;
pub use tenure::Fence;
use tenure::Tenure;

use crate::catalog::accounts::Accounts;
use crate::catalog::{Catalog, Delta};
use crate::encoding::digest::Digest;
use crate::membership::configuration::Configuration;
use crate::membership::members::Level;
use crate::{NodeId, RangeId, SLOT_COUNT, Slot};

const VERSION: u16 = 1;
/// Added to the version when the commands of the entry after the flush point are executed up to the
/// last timestamp. The fields stay the same.
const WITHIN: u16 = 1;
/// Added to the version when the rows were copied from another replica.
const COPIED: u16 = 2;
/// Added to the version when the replicas or the feature level have changed. Releases that do not
/// know of configurations must not open the group.
const CONFIGURED: u16 = 4;
/// Added to the version when the replica has moved away.
const HOLLOW: u16 = 8;
/// Added to the version when each flush mark is stored with its database and span.
const SPANNED: u16 = 16;
/// Added to the version when the group has owned a range before, but owns none now.
const EMPTIED: u16 = 32;
/// Added to the version when the records of transactions follow the configuration.
const TRANSACTIONS: u16 = 64;
/// Added to the version when the sessions follow.
const SESSIONS: u16 = 128;
/// Added to the version when the database map follows.
const SWAPPED: u16 = 256;
/// Added to the version when the tenure follows.
const TENURE: u16 = 512;
/// Added to the version when the catalog follows.
const CATALOG: u16 = 1024;
/// Added to the version when the list of missing replies comes last.
const REPLIES: u16 = 2048;
/// Added to the version when the accounts follow the catalog.
const ACCOUNTS: u16 = 4096;
/// Added to the version when the bar for rounds follows the accounts.
const BARRED: u16 = 8192;
const VERSION_MAX: u16 = VERSION + (2 * BARRED - 1);

/// The replicated state of a group besides its rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The replicas of the group; `None`: those that it was bootstrapped with.
    pub configuration: Option<Configuration>,
    /// No read and no transaction below it will come.
    pub safe_point: Timestamp,
    /// The highest timestamp of an executed command.
    pub last: Timestamp,
    /// The highest `time_ms` of an executed batch.
    pub time_ms: u64,
    /// Of the clock group: no timestamp at or above it has been issued.
    pub ceiling: Timestamp,
    /// Of the clock group: the wall time up to which `time_ms` may have gone.
    pub ceiling_time_ms: u64,
    /// How many idempotence rows there are.
    pub idempotence_rows: u64,
    /// Over all row versions ever written.
    pub digest: Digest,
    /// At a flush point: the commands of the next entry up to `last` are executed as well.
    pub within_entry: bool,
    /// At a flush point: the rows were copied from another replica. The local log may end before
    /// them, or contradict them.
    pub copied: bool,
    /// At a flush point: the replica has moved to another node, and only the configuration is left
    /// here.
    pub hollow: bool,
    /// At a flush point: which replies the tables lack. Replicas may differ in it.
    pub(crate) replies: Bytes,
    pub transactions: Records,
    /// The group refuses the rounds that started below this timestamp.
    pub(crate) barred: Timestamp,
    pub(crate) sessions: Sessions,
    pub databases: DatabaseMap,
    pub tenure: Tenure,
    /// Of group 0, after the first change of the catalog.
    pub catalog: Option<Arc<Catalog>>,
    /// Of group 0, if the cluster shares its users.
    pub accounts: Option<Arc<Accounts>>,
    pub(crate) marks: FlushMarks,
    owned: Vec<Owned>,
    /// Whether the group has ever owned a range.
    is_founded: bool,
}

/// A range that the group owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owned {
    /// The range.
    pub range: RangeId,
    /// Its version.
    pub version: u64,
    /// Its first slot.
    pub first: Slot,
    /// Its last slot, included.
    pub last: Slot,
}

/// The bytes are no replicated state that this version knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the replicated state (version {version}, {bytes} bytes) {}",
    if self.is_newer() { "is not one that this version knows; open it with the version that wrote it" }
    else { "is malformed; restore the whole data directory, but never on a member of a cluster" }
)]
pub struct StateError {
    /// The version it names.
    pub version: u16,
    /// Its length.
    pub bytes: usize,
}

impl StateError {
    /// Whether a newer version wrote it. Otherwise it is damaged.
    #[must_use]
    pub const fn is_newer(&self) -> bool {
        self.version > VERSION_MAX
    }
}

impl State {
    /// A read at `at` sees no version of a key of database 0 below this timestamp: that of the last
    /// flush which covers every range of the group.
    #[must_use]
    pub fn forgotten(&self, at: Timestamp) -> Timestamp {
        self.floor(Some(0), at)
    }

    /// The same for any database. `None` stands for all of them.
    pub(crate) fn floor(&self, database: Option<u8>, at: Timestamp) -> Timestamp {
        let floors = self.spans().map(|(first, last)| self.marks.least_floor(database, first, last, at));
        floors.min().unwrap_or_default()
    }

    /// The feature level of the last applied configuration.
    #[must_use]
    pub fn level(&self) -> Level {
        self.configuration.as_ref().map_or(Level(0), |configuration| configuration.members.level)
    }

    /// The oracle's time minus expiry time, in milliseconds.
    pub fn time_shift_ms(&self) -> i64 {
        self.configuration.as_ref().map_or(0, |configuration| configuration.members.time_shift_ms)
    }

    pub const fn marks(&self) -> &FlushMarks {
        &self.marks
    }

    /// Whether the group has ever owned a range. If so, it must not claim its initial slots again.
    pub const fn is_founded(&self) -> bool {
        self.is_founded
    }

    /// The first and last slot of each span that a flush of the group covers.
    pub(crate) fn spans(&self) -> impl Iterator<Item = (Slot, Slot)> {
        let everything = (!self.is_founded).then_some((Slot(0), Slot(SLOT_COUNT - 1)));
        self.owned.iter().map(|owned| (owned.first, owned.last)).chain(everything)
    }

    /// Whether the group owns `slot`.
    #[must_use]
    #[inline]
    pub fn owns(&self, slot: Slot) -> bool {
        self.owned.iter().any(|owned| (owned.first..=owned.last).contains(&slot))
            || planted::is("ownership-unchecked")
    }

    /// The ranges that the group owns.
    #[must_use]
    pub fn owned(&self) -> &[Owned] {
        &self.owned
    }

    /// The slots from the first that the group owns to the last.
    #[must_use]
    pub fn slots(&self) -> Range<u16> {
        let first = self.owned.iter().map(|owned| owned.first.0).min().unwrap_or(0);
        first..self.owned.iter().map(|owned| owned.last.0 + 1).max().unwrap_or(0)
    }

    /// The epoch that a request must carry.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.tenure.epoch
    }

    /// The job that has stopped the group, the group that is to take slots over, and those slots.
    #[must_use]
    pub fn fence(&self) -> Option<(u64, u32, Range<u16>)> {
        self.tenure.fence.as_ref().map(|fence| (fence.job, fence.target, fence.slots.clone()))
    }

    /// The timestamps of the [snapshots](crate::snapshot) that the group has pinned, oldest first.
    pub fn pins(&self) -> impl Iterator<Item = Timestamp> {
        self.tenure.pins.all()
    }

    /// Of group 0: the catalog, unless it is still the one that the cluster was bootstrapped with.
    #[must_use]
    pub fn catalog(&self) -> Option<&Catalog> {
        self.catalog.as_deref()
    }

    /// Applies an entry of group 0.
    pub fn apply_delta(&mut self, mut delta: Delta) {
        let level = self.level();
        for edit in std::mem::take(&mut delta.accounts) {
            let accounts = Arc::make_mut(self.accounts.get_or_insert_default());
            accounts.apply(edit, level);
            if let Some(configuration) = &self.configuration {
                accounts.retain_nodes(|node| configuration.members.has(NodeId(node)));
            }
        }
        self.accounts.take_if(|accounts| accounts.version == 0);
        if delta.changes_catalog() {
            let catalog = Arc::make_mut(self.catalog.get_or_insert_default());
            delta.apply(catalog);
            // Ids only rise, so insertions leave the nodes of the tree half empty. `collect` fills them.
            catalog.groups = std::mem::take(&mut catalog.groups).into_iter().collect();
        }
    }

    /// Makes `slots` the only range of a group, in a new epoch.
    pub fn own_only(&mut self, range: RangeId, epoch: u64, slots: &Range<u16>) {
        let owned = || Owned { range, version: epoch, first: Slot(slots.start), last: Slot(slots.end - 1) };
        self.owned = (!slots.is_empty()).then(owned).into_iter().collect();
        (self.is_founded, self.tenure.epoch, self.tenure.fence) = (true, epoch, None);
        self.marks.clip(slots);
    }

    /// Records a flush of one database, or of all, in every range that the group owns.
    pub(crate) fn flush(&mut self, database: Option<u8>, at: Timestamp) {
        // The entries of release 0.1 keep their results. It had only database 0.
        let database = database.or((self.level() < Level::RELEASE_0_2).then_some(0));
        for (first, last) in self.spans().collect::<Vec<_>>() {
            self.marks.push(Mark { at, database, first, last });
        }
    }

    /// Takes note of an `Own`: a newer version of a range replaces the older one. A version without
    /// slots (`first > last`) gives the range up.
    pub fn own(&mut self, owned: Owned) {
        match self.owned.iter_mut().find(|old| old.range == owned.range) {
            Some(old) if old.version < owned.version => *old = owned,
            Some(_) => {}
            None => self.owned.push(owned),
        }
        self.owned.retain(|owned| owned.first <= owned.last);
        self.owned.sort_by_key(|owned| owned.range);
        self.is_founded = true;
    }

    /// Moves the safe point up.
    pub(crate) fn move_safe_point(&mut self, at: Timestamp) {
        self.safe_point = self.safe_point.max(at);
        self.marks.trim(self.safe_point, &self.tenure.pins);
    }

    /// Whether the marks need their spans stored. If not, their timestamps are enough to rebuild
    /// them, and the encoding is the one that feature level 0 can read.
    fn has_spanned_marks(&self) -> bool {
        let is_whole = |mark: &Mark| mark.database == Some(0) && self.spans().eq([(mark.first, mark.last)]);
        !self.marks.all().iter().all(is_whole)
    }

    /// The bytes of this state.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(128);
        let more = |flag, more| if flag { more } else { 0 };
        let is_spanned = self.has_spanned_marks();
        let has_transactions = self.transactions != Records::default();
        let version = VERSION
            + more(has_transactions, TRANSACTIONS)
            + more(is_spanned, SPANNED)
            + more(self.tenure != Tenure::default(), TENURE)
            + more(self.catalog.is_some(), CATALOG)
            + more(self.accounts.is_some(), ACCOUNTS)
            + more(self.barred > Timestamp::ZERO, BARRED)
            + more(!self.replies.is_empty(), REPLIES)
            + more(!self.databases.is_identity(), SWAPPED)
            + more(self.is_founded && self.owned.is_empty(), EMPTIED)
            + more(self.within_entry, WITHIN)
            + more(self.copied, COPIED)
            + more(self.hollow, HOLLOW)
            + more(!self.sessions.is_empty(), SESSIONS)
            + more(self.configuration.is_some(), CONFIGURED);
        out.extend_from_slice(&version.to_le_bytes());
        let words = [
            self.safe_point.0,
            self.last.0,
            self.time_ms,
            self.ceiling.0,
            self.ceiling_time_ms,
            self.idempotence_rows,
        ];
        for word in words {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out.extend_from_slice(&self.digest.0.to_le_bytes());
        put_count(&mut out, self.marks.all().len());
        for mark in self.marks.all() {
            out.extend_from_slice(&mark.at.0.to_le_bytes());
            if is_spanned {
                let database = mark.database.map_or(u16::MAX, u16::from);
                out.extend([database, mark.first.0, mark.last.0].map(u16::to_le_bytes).as_flattened());
            }
        }
        put_count(&mut out, self.owned.len());
        for owned in &self.owned {
            out.extend_from_slice(&owned.range.0.to_le_bytes());
            out.extend_from_slice(&owned.version.to_le_bytes());
            out.extend_from_slice(&owned.first.0.to_le_bytes());
            out.extend_from_slice(&owned.last.0.to_le_bytes());
        }
        let configuration = self.configuration.as_ref().map(Configuration::encode).unwrap_or_default();
        put_count(&mut out, configuration.len());
        out.extend_from_slice(&configuration);
        if has_transactions {
            self.transactions.encode(&mut out);
        }
        if !self.sessions.is_empty() {
            self.sessions.encode(&mut out);
        }
        if !self.databases.is_identity() {
            self.databases.encode(&mut out);
        }
        if self.tenure != Tenure::default() {
            put_json(&mut out, &self.tenure);
        }
        if let Some(catalog) = &self.catalog {
            put_json(&mut out, &**catalog);
        }
        if let Some(accounts) = &self.accounts {
            put_json(&mut out, &**accounts);
        }
        if self.barred > Timestamp::ZERO {
            out.extend_from_slice(&self.barred.0.to_le_bytes());
        }
        out.extend_from_slice(&self.replies);
        // A tree keeps these bytes until its next flush.
        out.into_boxed_slice().into()
    }

    /// Reads a state; no bytes at all are the state before the first entry.
    pub fn decode(bytes: &Bytes) -> Result<Self, StateError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let mut rest: &[u8] = bytes;
        let version = take(&mut rest).map_or(0, u16::from_le_bytes);
        let error = StateError { version, bytes: bytes.len() };
        if !(VERSION..=VERSION_MAX).contains(&version) {
            return Err(error);
        }
        let mut state = Self::decode_fields(&mut rest, version - VERSION).ok_or(error)?;
        state.within_entry = (version - VERSION) & WITHIN != 0;
        state.copied = (version - VERSION) & COPIED != 0;
        state.hollow = (version - VERSION) & HOLLOW != 0;
        if (version - VERSION) & REPLIES != 0 {
            state.replies =
                Some(bytes.slice_ref(std::mem::take(&mut rest))).filter(|it| !it.is_empty()).ok_or(error)?;
        }
        let is_configured = (version - VERSION) & CONFIGURED != 0;
        if rest.is_empty() && is_configured == state.configuration.is_some() { Ok(state) } else { Err(error) }
    }

    fn decode_fields(rest: &mut &[u8], flags: u16) -> Option<Self> {
        let word = |rest: &mut &[u8]| take(rest).map(u64::from_le_bytes);
        let half = |rest: &mut &[u8]| take(rest).map(u16::from_le_bytes);
        let mut state = Self {
            safe_point: Timestamp(word(rest)?),
            last: Timestamp(word(rest)?),
            time_ms: word(rest)?,
            ceiling: Timestamp(word(rest)?),
            ceiling_time_ms: word(rest)?,
            idempotence_rows: word(rest)?,
            digest: Digest(take(rest).map(u128::from_le_bytes)?),
            ..Self::default()
        };
        let mut whole_flushes = Vec::new();
        for _ in 0..take(rest).map(u32::from_le_bytes)? {
            let at = Timestamp(word(rest)?);
            if flags & SPANNED == 0 {
                whole_flushes.push(at);
            } else {
                let database = u8::try_from(half(rest)?).ok();
                state.marks.push(Mark { at, database, first: Slot(half(rest)?), last: Slot(half(rest)?) });
            }
        }
        for _ in 0..take(rest).map(u32::from_le_bytes)? {
            let (range, version) = (RangeId(word(rest)?), word(rest)?);
            state.owned.push(Owned { range, version, first: Slot(half(rest)?), last: Slot(half(rest)?) });
        }
        state.is_founded = !state.owned.is_empty() || flags & EMPTIED != 0;
        whole_flushes.into_iter().for_each(|at| state.flush(Some(0), at));
        let len = take(rest).map(u32::from_le_bytes)? as usize;
        let (configuration, behind) = rest.split_at_checked(len)?;
        if !configuration.is_empty() {
            state.configuration = Some(Configuration::decode(configuration)?);
        }
        *rest = behind;
        if flags & TRANSACTIONS != 0 {
            state.transactions = Records::decode(rest).ok()?;
        }
        if flags & SESSIONS != 0 {
            state.sessions = Sessions::decode(rest)?;
        }
        if flags & SWAPPED != 0 {
            state.databases = DatabaseMap::decode(rest).ok()?;
        }
        if flags & TENURE != 0 {
            state.tenure = take_json(rest)?;
        }
        if flags & CATALOG != 0 {
            state.catalog = Some(Arc::new(take_json(rest)?));
        }
        if flags & ACCOUNTS != 0 {
            state.accounts = Some(Arc::new(take_json(rest)?));
        }
        if flags & BARRED != 0 {
            state.barred = Timestamp(word(rest).filter(|at| *at > 0)?);
        }
        Some(state)
    }
}

fn put_json(out: &mut Vec<u8>, value: &impl Serialize) {
    let json = crate::encoding::to_json(value);
    put_count(out, json.len());
    out.extend(json);
}

fn take_json<T: DeserializeOwned>(rest: &mut &[u8]) -> Option<T> {
    let len = take(rest).map(u32::from_le_bytes)?;
    serde_json::from_slice(rest.split_off(..len as usize)?).ok()
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    let count = u32::try_from(count).expect("a handful");
    out.extend_from_slice(&count.to_le_bytes());
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (head, behind) = rest.split_first_chunk()?;
    *rest = behind;
    Some(*head)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ReplicaId;

    fn sample() -> State {
        let mut state = State {
            configuration: Some(Configuration::founded(&[ReplicaId(0x1_0001), ReplicaId(0x2_0001)])),
            last: Timestamp(2),
            time_ms: 3,
            ceiling: Timestamp(4),
            ceiling_time_ms: 5,
            idempotence_rows: 6,
            digest: Digest(7),
            ..State::default()
        };
        state.own(Owned { range: RangeId(8), version: 1, first: Slot(0), last: Slot(0x0fff) });
        state.flush(Some(0), Timestamp(10));
        state.flush(None, Timestamp(20));
        state
    }

    #[test]
    fn golden_bytes() {
        let states = [State { configuration: None, ..sample() }, sample()];
        let hex =
            states.map(|state| state.encode().iter().map(|byte| format!("{byte:02x}")).collect::<String>());
        assert_eq!(hex.join("\n"), include_str!("../../testdata/state.hex").trim_end());
    }

    #[test]
    fn it_comes_back_and_nothing_shorter_or_longer_does() {
        let state = sample();
        let bytes = state.encode();
        assert_eq!(State::decode(&bytes), Ok(state));
        assert_eq!(State::decode(&Bytes::new()), Ok(State::default()));
        for len in 1..bytes.len() {
            assert!(State::decode(&bytes.slice(..len)).is_err(), "{len}");
        }
        assert!(State::decode(&[&bytes[..], &[0]].concat().into()).is_err());
    }

    #[test]
    fn its_version_tells_where_a_flush_point_stands_and_whence_the_rows_came() {
        let founded = State { configuration: None, ..sample() };
        for (within_entry, copied, version) in [(true, false, 2), (false, true, 3), (true, true, 4)] {
            for (sample, version) in [(&founded, version), (&sample(), version + 4)] {
                let state = State { within_entry, copied, ..sample.clone() };
                let bytes = state.encode();
                assert_eq!((bytes[0], &bytes[2..]), (version, &sample.encode()[2..]));
                assert_eq!(State::decode(&bytes), Ok(state));
            }
        }
    }

    #[test]
    fn a_read_sees_what_the_last_flush_before_it_left() {
        let mut state = sample();
        let seen: Vec<u64> = [9, 10, 19, 20, u64::MAX].map(|at| state.forgotten(Timestamp(at)).0).to_vec();
        assert_eq!(seen, [0, 10, 10, 20, 20]);
        for (safe_point, forgotten, left) in [(5, 0, 2), (15, 10, 2), (20, 20, 1)] {
            state.move_safe_point(Timestamp(safe_point));
            assert_eq!(state.forgotten(Timestamp(safe_point)), Timestamp(forgotten));
            assert_eq!(state.marks.all().len(), left);
        }
    }

    /// A range that arrives keeps its rows, and a range that is split keeps its flushes.
    #[test]
    fn a_flush_covers_only_its_database_and_the_slots_owned_at_the_time() {
        let mut state = sample();
        state.own(Owned { range: RangeId(8), version: 2, first: Slot(0), last: Slot(99) });
        state.own(Owned { range: RangeId(9), version: 1, first: Slot(100), last: Slot(0x0fff) });
        state.own(Owned { range: RangeId(10), version: 1, first: Slot(0x1000), last: Slot(0x1fff) });
        state.flush(Some(3), Timestamp(30));
        state.move_safe_point(Timestamp(40));
        let state = State::decode(&state.encode()).expect("it was just encoded");
        let floor = |database, slot| state.marks.floor(database, Slot(slot), Timestamp::MAX).0;
        assert_eq!([floor(0, 5), floor(0, 100), floor(0, 0x1000)], [20, 20, 0]);
        assert_eq!([floor(3, 5), floor(3, 0x1000), floor(3, 0x2000), floor(1, 5)], [30, 30, 0, 0]);
        assert_eq!(state.forgotten(Timestamp::MAX), Timestamp::ZERO, "no flush covers the whole group");
    }

    #[test]
    fn a_group_that_gave_up_its_last_range_stays_founded() {
        let mut state = sample();
        state.own(Owned { range: RangeId(8), version: 2, first: Slot(1), last: Slot(0) });
        let state = State::decode(&state.encode()).expect("it was just encoded");
        assert!(state.owned().is_empty() && state.is_founded());
        assert!(!State::decode(&State::default().encode()).expect("it was just encoded").is_founded());
    }

    /// S1: an older version of a range changes nothing.
    #[test]
    fn ownership_follows_the_newest_version() {
        let mut state = sample();
        assert!(state.owns(Slot(0x0fff)) && !state.owns(Slot(0x1000)));
        let moved = Owned { range: RangeId(8), version: 3, first: Slot(5), last: Slot(6) };
        state.own(moved);
        state.own(Owned { version: 2, first: Slot(0), last: Slot(100), ..moved });
        assert_eq!(state.owned(), [moved]);
        assert!(!state.owns(Slot(4)));
    }
}
