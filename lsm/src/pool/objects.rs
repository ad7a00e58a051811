//! The objects of a pool. An object holds the resident elements that share a [prefix](super::key).

use std::cell::Cell;

use smallvec::SmallVec;

use super::key;
use super::order::{Epochs, Order, Spot};
use super::points::Points;
use crate::hash::hash_of;
use crate::slab::{Slab, prefetch};

/// An object with the smallest index of elements, and its places in the indexes of objects.
const OBJECT_BYTES: usize = size_of::<Object>() + Order::BYTES_MIN + 32;

/// Which rows of an object or a tree are resident.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Residence {
    #[default]
    Partial,
    /// A task loads the others. None was evicted since it began.
    Loading,
    /// All of them, so a missing one does not exist.
    Complete,
}

#[derive(Default)]
pub(super) struct Object {
    /// The references of its records, by name.
    pub elements: Order,
    /// Empty if the id is free.
    pub prefix: SmallVec<u8, 48>,
    /// Whether the prefix ends with a generation. Otherwise longer keys belong to other objects.
    has_generation: bool,
    pub residence: Residence,
    /// The last epoch that wrote to it.
    epoch: u32,
    /// The time of the last scan, on the [clock](super::budget::Budget::enqueue).
    pub scanned: Cell<u64>,
}

pub(super) struct Objects {
    /// By id. Id 0 is never used.
    all: Vec<Object>,
    free: Vec<u32>,
    by_hash: Points,
    pub by_prefix: Order,
    /// The id that was found last. Most lookups repeat it.
    last: Cell<u32>,
    /// The heap bytes of all prefixes and element indexes.
    inner_bytes: usize,
}

impl Objects {
    pub fn new(slab: Slab) -> Self {
        let (free, by_prefix, last) = Default::default();
        Self {
            all: vec![Object::default()],
            free,
            by_hash: Points::new(slab),
            by_prefix,
            last,
            inner_bytes: 0,
        }
    }

    /// The bytes that it holds on the heap.
    pub const fn heap_bytes(&self) -> usize {
        (self.all.len() - 1) * size_of::<Object>() + self.by_prefix.bytes() + self.inner_bytes
    }

    pub const fn slab_bytes(&self) -> usize {
        self.by_hash.bytes()
    }

    #[inline(always)]
    pub fn get(&self, id: u32) -> &Object {
        &self.all[id as usize]
    }

    pub fn set_residence(&mut self, id: u32, residence: Residence) {
        self.all[id as usize].residence = residence;
        self.remove_if_empty(id);
    }

    /// All rows of the tree are resident now. The task that loads an object still ends that itself.
    pub fn complete_all(&mut self) {
        let partial = self.all.iter_mut().filter(|object| object.residence == Residence::Partial);
        partial.for_each(|object| object.residence = Residence::Complete);
    }

    #[inline(always)]
    pub fn find(&self, prefix: &[u8]) -> Option<u32> {
        let last = self.last.get();
        if self.get(last).prefix[..] == *prefix { Some(last) } else { self.search(prefix) }
    }

    #[inline(never)]
    fn search(&self, prefix: &[u8]) -> Option<u32> {
        let (_, id) = self.by_hash.find(hash_of(prefix), |id, _| self.get(id).prefix[..] == *prefix)?;
        self.last.set(id);
        Some(id)
    }

    /// Splits the key of an element into its object, or else its prefix, and its name.
    #[inline]
    pub fn split<'k>(&self, key: &'k [u8]) -> (Result<u32, &'k [u8]>, &'k [u8]) {
        let last = self.get(self.last.get());
        if let Some(name) = key.strip_prefix(&last.prefix[..]).filter(|_| last.has_generation) {
            return (Ok(self.last.get()), name);
        }
        let (prefix, name) = key::split(key);
        (self.search(prefix).ok_or(prefix), name)
    }

    /// The spot of a prefix in `by_prefix`, or the spot where it belongs.
    pub fn seek(&self, prefix: &[u8]) -> Result<(Spot, u32), Spot> {
        self.by_prefix.find(key::key_code(prefix), |id| self.get(id).prefix[..].cmp(prefix))
    }

    pub fn prefetch_slot(&self, hash: u64) {
        self.by_hash.prefetch(hash);
    }

    /// Prefetches the object whose prefix probably has this hash.
    #[inline]
    pub fn prefetch(&self, hash: u64) -> Option<u32> {
        let (_, id) = self.by_hash.find(hash, |_, _| true)?;
        let start = std::ptr::from_ref(self.get(id)).cast::<u8>();
        (0..=size_of::<Object>() / 64).for_each(|line| prefetch(start.wrapping_add(line * 64)));
        Some(id)
    }

    /// The object that has or had this id.
    #[inline]
    pub fn guess(&self, id: u32) -> Option<&Object> {
        self.all.get(id as usize)
    }

    /// Adds an object for a prefix that has none.
    pub fn add(&mut self, prefix: &[u8], residence: Residence) -> u32 {
        let id = self.free.pop().unwrap_or_else(|| {
            self.all.push(Object::default());
            u32::try_from(self.all.len() - 1).expect("each object has a record")
        });
        let spot = self.seek(prefix).expect_err("the prefix is new");
        let has_generation = key::full_prefix_len(prefix).is_some();
        self.all[id as usize] =
            Object { prefix: prefix.into(), has_generation, residence, ..Object::default() };
        self.inner_bytes += self.get(id).prefix_bytes();
        self.by_prefix.insert(spot, key::key_code(prefix), id);
        self.by_hash.insert(hash_of(prefix), id, false);
        self.last.set(id);
        id
    }

    /// Changes the element index of an object. An object without elements is removed.
    #[inline(always)]
    pub fn edit<R>(&mut self, id: u32, edit: impl FnOnce(&mut Order) -> R) -> R {
        let elements = &mut self.all[id as usize].elements;
        let before = elements.bytes();
        let result = edit(elements);
        self.inner_bytes = self.inner_bytes + elements.bytes() - before;
        if elements.is_empty() {
            self.remove_if_empty(id);
        }
        result
    }

    /// Marks an element, and its object. For the first mark of an epoch, it returns the memory that an object of
    /// one element needs. Otherwise it returns 0.
    #[inline]
    pub fn mark(&mut self, id: u32, spot: Spot, epochs: Epochs) -> usize {
        let object = &mut self.all[id as usize];
        object.elements.mark(spot, epochs);
        if std::mem::replace(&mut object.epoch, epochs.last) == epochs.last {
            return 0;
        }
        let (spot, _) = self.seek(&self.get(id).prefix).expect("every object is in the order");
        self.by_prefix.mark(spot, epochs);
        OBJECT_BYTES + self.get(id).prefix_bytes()
    }

    #[inline(never)]
    fn remove_if_empty(&mut self, id: u32) {
        let object = self.get(id);
        if !object.elements.is_empty() || object.residence == Residence::Loading {
            return;
        }
        let (spot, _) = self.seek(&object.prefix).expect("every object is in the order");
        let object = std::mem::take(&mut self.all[id as usize]);
        self.by_prefix.remove(spot);
        self.by_hash.remove(hash_of(&object.prefix), id);
        self.inner_bytes -= object.prefix_bytes();
        self.free.push(id);
        if self.by_prefix.is_empty() {
            (self.all, self.free, self.last) = (vec![Object::default()], Vec::new(), Cell::new(0));
        }
    }
}

impl Object {
    fn prefix_bytes(&self) -> usize {
        if self.prefix.spilled() { self.prefix.capacity() } else { 0 }
    }
}
