//! What the cache remembers of blocks that left unused, and whether new ones are wanted again at all.

use std::cell::Cell;

use crate::slab::prefetch;

/// So many are remembered at least.
const PLACES_MIN: usize = 64;
/// A new block that is wanted again makes up for so many that are not: a read of the disk costs about so many times what it takes to cache one.
const WANTED_TIMES: u32 = 32;
/// The same for a ghost that returns. Ghosts last 16 times as long as new blocks, so most would have been read again anyway.
const RETURNED_TIMES: u32 = 4;
/// From so many unused blocks on, that nothing has made up for, caching new ones is in vain. Twice as many are counted.
const IN_VAIN: u32 = 256;

/// Fingerprints of blocks that left unused, each in a place that its name decides. One is remembered until another takes its place,
/// on average for as many as there are places: against an exact queue with a set the cache is a third faster, and holds as much.
#[derive(Default)]
pub(super) struct Ghosts {
    places: Vec<u32>,
}

/// It is never zero.
const fn fingerprint(name: u64) -> u32 {
    name as u32 | 1 << 31
}

impl Ghosts {
    pub const fn places(&self) -> usize {
        self.places.len()
    }

    const fn place(&self, name: u64) -> usize {
        (((name >> 32) * self.places.len() as u64) >> 32) as usize
    }

    pub fn prefetch(&self, name: u64) {
        prefetch(self.places.as_ptr().wrapping_add(self.place(name)).cast());
    }

    /// There are to be about so many `places`; all is forgotten when that has changed by much.
    pub fn remember(&mut self, name: u64, places: usize) {
        let places = places.max(PLACES_MIN);
        if self.places.len().abs_diff(places) > places / 2 {
            self.places = vec![0; places];
        }
        let place = self.place(name);
        self.places[place] = fingerprint(name);
    }

    pub fn has(&self, name: u64) -> bool {
        self.places.get(self.place(name)) == Some(&fingerprint(name))
    }

    /// Whether a name is remembered. Then it is no longer.
    pub fn take(&mut self, name: u64) -> bool {
        let (is_back, place) = (self.has(name), self.place(name));
        if is_back {
            self.places[place] = 0;
        }
        is_back
    }
}

/// New blocks of a tree that left unused, less those that were made up for.
#[derive(Default)]
pub(super) struct Waste(Cell<u32>);

impl Waste {
    pub fn note_unused(&self) {
        self.0.update(|unused| (unused + 1).min(2 * IN_VAIN));
    }

    pub fn note_wanted(&self) {
        self.0.update(|unused| unused.saturating_sub(WANTED_TIMES));
    }

    pub fn note_returned(&self) {
        self.0.update(|unused| unused.saturating_sub(RETURNED_TIMES));
    }

    /// Whether the next one would most likely leave unused too.
    pub fn is_usual(&self) -> bool {
        self.0.get() >= IN_VAIN
    }
}
