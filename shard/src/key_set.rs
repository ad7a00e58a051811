//! The keys that a request or a lock claims.

use pinion_state::operation::Program;
use pinion_state::transaction::round::{KEY_BYTES, Windows};
use pinion_state::{Batch, Control, Kind, Read, ScanPosition, Slot, batches};
use rustc_hash::FxHashSet;

/// A set of keys, each named by its position.
#[derive(Clone, Debug, Default)]
pub enum KeySet {
    #[default]
    Empty,
    One(u64),
    Many(FxHashSet<u64>),
    All,
}

impl KeySet {
    /// `None` stands for all keys.
    pub fn of_positions(positions: Option<impl Iterator<Item = u64>>) -> Self {
        let Some(positions) = positions else { return Self::All };
        if positions.size_hint().0 > 1 {
            return Self::Many(positions.collect());
        }
        let mut keys = Self::Empty;
        positions.for_each(|position| keys.insert(position));
        keys
    }

    /// An empty set with room for `count` keys.
    pub fn with_capacity(count: usize) -> Self {
        if count > 1 {
            Self::Many(FxHashSet::with_capacity_and_hasher(count, Default::default()))
        } else {
            Self::Empty
        }
    }

    pub fn of_read(read: &Read<'_>) -> Self {
        let mut keys = Self::Empty;
        match *read {
            Read::Scan { .. } | Read::DbSize { .. } | Read::InSlot { .. } => keys = Self::All,
            Read::Operation { operation } => keys.add(Program::Operation(operation)),
            _ => read.for_each_key(|key| keys.insert(key.position().0)),
        }
        keys
    }

    /// The keys of all batches in an entry.
    pub fn of_entry(entry: &[u8]) -> Self {
        Self::of_batches(batches(entry).flatten())
    }

    /// The deletion of a dead generation claims no key, because no transaction can use those rows.
    pub fn of_batches<'a>(batches: impl Iterator<Item = Batch<'a>>) -> Self {
        let mut keys = Self::Empty;
        for batch in batches {
            match batch.header.kind {
                Kind::Commands => {
                    batch.commands().flatten().for_each(|write| keys.add(Program::Command(write)))
                }
                Kind::Operations | Kind::Maintenance => {
                    let writes = batch.operations().flatten().filter(|write| !write.reclaims_rows());
                    writes.for_each(|write| keys.add(Program::Operation(write)));
                }
                Kind::Control => {
                    for control in batch.controls().flatten() {
                        if let Control::Reap { keys: expired } = control {
                            keys.add(Program::Reap(expired));
                        }
                    }
                }
            }
        }
        keys
    }

    fn add(&mut self, program: Program<'_>) {
        if program.for_each_key(|key| self.insert(key.position().0)) {
            *self = Self::All;
        }
    }

    pub fn insert(&mut self, position: u64) {
        match self {
            Self::Empty => *self = Self::One(position),
            Self::One(known) if *known != position => {
                *self = Self::Many([*known, position].into_iter().collect())
            }
            Self::Many(known) => _ = known.insert(position),
            Self::One(_) | Self::All => {}
        }
    }

    /// The position of each key, in order. `None` for all keys.
    pub fn positions(&self) -> Option<Vec<u64>> {
        let mut positions: Vec<u64> = match self {
            Self::Empty => Vec::new(),
            Self::One(position) => vec![*position],
            Self::Many(positions) => positions.iter().copied().collect(),
            Self::All => return None,
        };
        positions.sort_unstable();
        Some(positions)
    }

    /// The slot of each key, in order. `None` for all keys.
    pub fn slots(&self) -> Option<Vec<Slot>> {
        Some(self.positions()?.into_iter().map(|position| ScanPosition(position).slot()).collect())
    }

    pub fn merge(&mut self, other: Self) {
        match other {
            Self::Empty => {}
            Self::One(position) => self.insert(position),
            Self::Many(positions) => positions.into_iter().for_each(|position| self.insert(position)),
            Self::All => *self = Self::All,
        }
    }

    /// Sets whose signatures share no bit do not overlap.
    pub fn signature(&self) -> u64 {
        let bit = |position: &u64| 1 << (position % u64::from(u64::BITS));
        match self {
            Self::Empty => 0,
            Self::One(position) => bit(position),
            Self::Many(positions) => positions.iter().fold(0, |bits, position| bits | bit(position)),
            Self::All => u64::MAX,
        }
    }

    /// The windows of those keys of a round that are in this set.
    pub fn windows_among(&self, keys: &[[u8; KEY_BYTES]]) -> Windows {
        let held = keys
            .iter()
            .filter(|&&[position @ .., _]| self.overlaps(&Self::One(u64::from_le_bytes(position))));
        held.fold(0, |windows, &[.., window]| windows | 1 << (u32::from(window) % Windows::BITS))
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Empty, _) | (_, Self::Empty) => false,
            (Self::All, _) | (_, Self::All) => true,
            (Self::One(one), Self::One(other)) => one == other,
            (Self::One(one), Self::Many(many)) | (Self::Many(many), Self::One(one)) => many.contains(one),
            (Self::Many(many), Self::Many(others)) => !many.is_disjoint(others),
        }
    }
}
