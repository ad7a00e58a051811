//! A hash index: from the hash of a key to an *item*, a number above 0, in one cache miss.
//!
//! It uses extendible hashing. A small directory names segments of open-addressed 8-byte slots. A slot holds
//! 32 bits of hash (the tag) and the item. The upper bits of the tag choose the segment, and the lower ones the
//! slot. So a segment is split or resized from its slots alone, in a few microseconds, however large the index is.

use crate::slab::{Piece, Slab};

/// Slots of a segment that is not split yet grow from this count …
const SLOTS_MIN: usize = 512;
/// … to this one; then it splits.
const SLOTS_MAX: usize = 8192;
/// The directory has at most `1 << DEPTH_MAX` names; beyond (only under chosen collisions) segments grow again.
const DEPTH_MAX: u32 = 18;

pub(super) struct Points {
    slab: Slab,
    /// Segment numbers by the upper `depth` bits of a tag.
    directory: Vec<u32>,
    depth: u32,
    segments: Vec<Segment>,
    bytes: usize,
}

struct Segment {
    slots: Piece,
    used: usize,
    depth: u32,
}

#[inline]
const fn tag_of(hash: u64) -> u32 {
    (hash >> 32) as u32 & !LONG
}

/// This bit of a tag says that the record is long. It chooses neither a segment nor, as a rule, a slot.
const LONG: u32 = SLOTS_MAX as u32;

impl Points {
    pub const fn new(slab: Slab) -> Self {
        Self { slab, directory: Vec::new(), depth: 0, segments: Vec::new(), bytes: 0 }
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The location and the item with this hash for which `same` holds. That also learns whether the record is long.
    #[inline(always)]
    pub fn find(&self, hash: u64, mut same: impl FnMut(u32, bool) -> bool) -> Option<([usize; 2], u32)> {
        let tag = tag_of(hash);
        let segment = self.segment_of(tag)?;
        let slots = self.segments[segment].slots.words();
        let mask = slots.len() - 1;
        let mut slot = tag as usize & mask;
        loop {
            let word = slots[slot];
            if word == 0 {
                return None;
            }
            let at = word as u32;
            if tag_of(word) == tag && same(at, (word >> 32) as u32 & LONG != 0) {
                return Some(([segment, slot], at));
            }
            slot = (slot + 1) & mask;
        }
    }

    fn locate(&self, hash: u64, item: u32) -> [usize; 2] {
        self.find(hash, |other, _| other == item).expect("the item is in the index").0
    }

    pub fn replace(&mut self, hash: u64, old: u32, new: u32, is_long: bool) {
        let [segment, slot] = self.locate(hash, old);
        let tag = tag_of(hash) | if is_long { LONG } else { 0 };
        self.segments[segment].slots.words_mut()[slot] = u64::from(tag) << 32 | u64::from(new);
    }

    pub fn remove(&mut self, hash: u64, item: u32) {
        let [index, mut hole] = self.locate(hash, item);
        let Segment { slots, used, .. } = &mut self.segments[index];
        let slots = slots.words_mut();
        let (mask, mut next) = (slots.len() - 1, hole);
        // Later slots of the cluster move into the hole, unless they would come before their home.
        while let word @ 1.. = slots[(next + 1) & mask] {
            next = (next + 1) & mask;
            if next.wrapping_sub(tag_of(word) as usize) & mask >= next.wrapping_sub(hole) & mask {
                (slots[hole], hole) = (word, next);
            }
        }
        slots[hole] = 0;
        *used -= 1;
        if *used * 8 < mask && mask > SLOTS_MIN {
            self.resize(index, mask.div_ceil(2));
        }
    }

    /// Adds a key that [`Points::find`] did not find.
    pub fn insert(&mut self, hash: u64, at: u32, is_long: bool) {
        let tag = tag_of(hash);
        if self.segments.is_empty() {
            let first = self.segment(SLOTS_MIN, 0);
            self.segments.push(first);
            self.directory.push(0);
        }
        loop {
            let segment = self.segment_of(tag).expect("there is a segment");
            let Segment { slots, used, depth } = &self.segments[segment];
            let count = slots.words().len();
            if (*used + 1) * 10 <= count * 7 {
                self.segments[segment].add(tag | if is_long { LONG } else { 0 }, at);
                return;
            }
            if count < SLOTS_MAX || *depth == DEPTH_MAX {
                self.resize(segment, count * 2);
            } else {
                self.split(segment);
            }
        }
    }

    /// Asks for the cache line in which the search for `hash` starts.
    #[inline]
    pub fn prefetch(&self, hash: u64) {
        let tag = tag_of(hash);
        if let Some(segment) = self.segment_of(tag) {
            let slots = &self.segments[segment].slots;
            slots.prefetch((tag as usize & (slots.words().len() - 1)) * 8);
        }
    }

    #[inline]
    fn segment_of(&self, tag: u32) -> Option<usize> {
        let index = u64::from(tag) >> (32 - self.depth);
        self.directory.get(index as usize).map(|&segment| segment as usize)
    }

    fn segment(&mut self, slots: usize, depth: u32) -> Segment {
        let slots = self.slab.zeroed(slots * 8);
        self.bytes += slots.len();
        Segment { slots, used: 0, depth }
    }

    fn resize(&mut self, index: usize, slots: usize) {
        let mut resized = self.segment(slots, self.segments[index].depth);
        self.segments[index].filled().for_each(|(tag, at)| resized.add(tag, at));
        self.bytes -= self.segments[index].slots.len();
        self.segments[index] = resized;
    }

    fn split(&mut self, index: usize) {
        let old = &self.segments[index];
        let (count, depth) = (old.slots.words().len(), old.depth + 1);
        if depth > self.depth {
            self.directory = self.directory.iter().flat_map(|&segment| [segment, segment]).collect();
            self.depth += 1;
        }
        let (mut low, mut high) = (self.segment(count, depth), self.segment(count, depth));
        for (tag, at) in self.segments[index].filled() {
            if tag >> (32 - depth) & 1 == 0 { low.add(tag, at) } else { high.add(tag, at) }
        }
        self.bytes -= self.segments[index].slots.len();
        self.segments[index] = low;
        let new = u32::try_from(self.segments.len()).expect("at most one segment a directory name");
        self.segments.push(high);
        let names = self.directory.iter_mut().enumerate().filter(|(_, segment)| **segment as usize == index);
        for (name, segment) in names {
            if name >> (self.depth - depth) & 1 == 1 {
                *segment = new;
            }
        }
    }
}

impl Segment {
    fn add(&mut self, tag: u32, at: u32) {
        let slots = self.slots.words_mut();
        let mask = slots.len() - 1;
        let mut slot = (tag & !LONG) as usize & mask;
        while slots[slot] != 0 {
            slot = (slot + 1) & mask;
        }
        slots[slot] = u64::from(tag) << 32 | u64::from(at);
        self.used += 1;
    }

    /// The filled slots.
    fn filled(&self) -> impl Iterator<Item = (u32, u32)> {
        let filled = self.slots.words().iter().filter(|&&word| word != 0);
        filled.map(|&word| ((word >> 32) as u32, word as u32))
    }
}
