//! The hottest keys of a window: the Space-Saving algorithm on a set-associative table.
//!
//! A key's hash chooses one set. A key that is not in its set replaces the entry with the lowest
//! estimate, and inherits that estimate. So a key stays if it has over a quarter of its set's samples,
//! which is about 1 % of all samples. Only the counts since a key entered are reported.

use pinion_state::Key;

use super::record::{Counts, HotKey, NAME_BYTES_MAX};

const SETS: usize = 32;
const WAYS: usize = 4;
/// A key with fewer samples is not reported, unless each sample stood for one request.
const SAMPLES_MIN: u32 = 3;

#[derive(Clone, Copy)]
struct Entry {
    hash: u64,
    /// An upper bound of the key's requests. 0 if the entry is free.
    estimate: u64,
    samples: u32,
    counts: Counts,
    slot: u16,
    length: u32,
    name: [u8; NAME_BYTES_MAX],
}

const FREE: Entry = Entry {
    hash: 0,
    estimate: 0,
    samples: 0,
    counts: Counts::ZERO,
    slot: 0,
    length: 0,
    name: [0; NAME_BYTES_MAX],
};

pub(super) struct Sketch(Vec<[Entry; WAYS]>);

impl Sketch {
    pub fn new() -> Self {
        Self(vec![[FREE; WAYS]; SETS])
    }

    /// Counts a sample that stands for `weight` requests.
    pub fn add(&mut self, key: Key<'_>, is_write: bool, weight: u32) {
        let set = &mut self.0[key.hash() as usize % SETS];
        let is_other = |entry: &Entry| entry.hash != key.hash() || entry.estimate == 0;
        let entry =
            set.iter_mut().min_by_key(|entry| (is_other(entry), entry.estimate)).expect("a set has entries");
        if is_other(entry) {
            let kept = key.bytes().len().min(NAME_BYTES_MAX);
            entry.name[..kept].copy_from_slice(&key.bytes()[..kept]);
            (entry.hash, entry.slot, entry.length) = (key.hash(), key.slot().0, key.bytes().len() as u32);
            (entry.samples, entry.counts) = (0, Counts::ZERO);
        }
        entry.estimate += u64::from(weight);
        entry.samples += 1;
        *(if is_write { &mut entry.counts.writes } else { &mut entry.counts.reads }) += weight as f32;
    }

    /// Returns the keys with enough samples, and empties the table.
    pub fn drain(&mut self) -> Vec<HotKey> {
        let mut keys = Vec::new();
        for entry in self.0.as_flattened_mut().iter_mut().filter(|entry| entry.estimate > 0) {
            if entry.samples >= SAMPLES_MIN || entry.counts.total() == entry.samples as f32 {
                let name = entry.name[..NAME_BYTES_MAX.min(entry.length as usize)].to_vec();
                keys.push(HotKey { name, length: entry.length, slot: entry.slot, counts: entry.counts });
            }
            entry.estimate = 0;
        }
        keys
    }
}
