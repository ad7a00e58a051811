//! Point reads of a pool, scans of its complete objects, and prefetches.

use smallvec::SmallVec;

use super::key::{self, key_code, name_code};
use super::objects::{Object, Residence};
use super::order::Spot;
use super::record::{Record, Ref, USED};
use super::{Inner, Pool};
use crate::cell::Cell;
use crate::hash::hash_of;
use crate::ids::Timestamp;

/// A scan prefetches the record this many rows ahead.
const AHEAD_ROWS: usize = 6;
/// This many elements are prefetched together.
const BATCH_ROWS: usize = 16;
/// About what one core gets of the last cache level.
const CPU_CACHE_BYTES: usize = 8 << 20;

/// What the pool knows about a row, or about a range of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resident<R> {
    /// The result of the callback.
    Found(R),
    /// No version is visible.
    Absent,
    /// Only the tables can tell.
    Unknown,
}

/// The element that a prefetch looks for, and how far it has come.
#[derive(Clone, Copy, Debug)]
pub struct ElementHint {
    /// The hash of its prefix, and later the id of its object.
    object: u64,
    code: u64,
    leaf: Spot,
    steps: u8,
}

impl Pool {
    /// Gives `with` the newest version at or before `at`. `with` must not write to this pool.
    #[inline(always)]
    pub fn get<R>(
        &self,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        with: impl FnOnce(Timestamp, Cell<'_>) -> R,
    ) -> Resident<R> {
        self.read(
            #[inline(always)]
            |inner| inner.find(key, hash),
            at,
            with,
        )
    }

    /// The same for the element whose key is `prefix` and `name`.
    #[inline(always)]
    pub fn get_element<R>(
        &self,
        (prefix, name): (&[u8], &[u8]),
        at: Timestamp,
        with: impl FnOnce(Timestamp, Cell<'_>) -> R,
    ) -> Resident<R> {
        self.read(|inner| inner.find_element(inner.objects.find(prefix), name), at, with)
    }

    #[inline(always)]
    fn read<R>(
        &self,
        find: impl FnOnce(&Inner) -> Result<Ref, bool>,
        at: Timestamp,
        with: impl FnOnce(Timestamp, Cell<'_>) -> R,
    ) -> Resident<R> {
        let inner = self.inner.borrow();
        let newest = match find(&inner) {
            Ok(newest) => newest,
            Err(true) if at >= inner.exact_from => {
                self.count_hit(true);
                return Resident::Absent;
            }
            Err(_) => return Resident::Unknown,
        };
        let record = inner.rows.record(newest);
        let was_used = record.has(USED);
        let Some(record) = inner.visible(record, at) else {
            return if at >= inner.exact_from && inner.has_all_beside(record) {
                Resident::Absent
            } else {
                Resident::Unknown
            };
        };
        self.count_hit(record.epoch() <= self.retention.flushed.get());
        let found = with(record.at(), record.cell());
        drop(inner);
        // A read within the callback of another one leaves no trace.
        if !was_used && let Ok(mut inner) = self.inner.try_borrow_mut() {
            inner.rows.set_flag(newest, USED, true);
        }
        Resident::Found(found)
    }

    #[inline(always)]
    fn count_hit(&self, is_clean: bool) {
        self.retention.hits[usize::from(is_clean)].update(|hits| hits + 1);
    }

    /// Passes the elements of an object with names from `from` on to `each`, until that returns false.
    /// An element without a visible version appears as a tombstone. `each` must not write to this pool.
    ///
    /// Returns `Found` if `each` has ended the scan, and `Absent` at the end of the object. It passes
    /// nothing unless the object is complete.
    #[inline]
    pub fn scan(
        &self,
        (prefix, from): (&[u8], &[u8]),
        at: Timestamp,
        mut each: impl FnMut(&[u8], Cell<'_>) -> bool,
    ) -> Resident<()> {
        let inner = &*self.inner.borrow();
        let id = inner.objects.find(prefix);
        if at < inner.exact_from || !inner.has_all_of(id) {
            return Resident::Unknown;
        }
        let Some(id) = id else { return Resident::Absent };
        let object = inner.objects.get(id);
        object.scanned.set(self.budget.now());
        let start = inner.seek_element(id, from).map_or_else(|spot| spot, |(spot, _)| spot);
        let mut leaf = object.elements.first_from(start, None);
        while let Some(spot) = leaf {
            let mut ahead = object.elements.items(spot);
            ahead.by_ref().take(AHEAD_ROWS).for_each(|at| inner.rows.prefetch(Ref(at), false));
            for newest in object.elements.items(spot) {
                ahead.next().into_iter().for_each(|at| inner.rows.prefetch(Ref(at), false));
                let record = inner.rows.record(Ref(newest));
                if !each(record.name(), inner.visible(record, at).map_or(Cell::Tombstone, Record::cell)) {
                    return Resident::Found(());
                }
            }
            leaf = object.elements.next_leaf(spot);
        }
        Resident::Absent
    }

    /// Whether a read at `at` needs no table for the keys from `from` up to `to`.
    pub fn has_all(&self, from: &[u8], to: Option<&[u8]>, at: Timestamp) -> bool {
        let inner = self.inner.borrow();
        let is_in_complete_object = || {
            let (Ok(id), _) = inner.objects.split(from) else { return false };
            let object = inner.objects.get(id);
            object.scanned.update(|scanned| scanned.max(self.budget.now()));
            object.residence == Residence::Complete && to.is_some_and(|to| key::is_within(to, &object.prefix))
        };
        at >= inner.exact_from && (inner.is_complete() || key::is_element(from) && is_in_complete_object())
    }

    /// Prefetches the index slot of a head: the first step for a batch of keys.
    #[inline]
    pub fn prefetch_slot(&self, hash: u64) {
        self.inner.borrow().heads.prefetch(hash);
    }

    /// Prefetches the record of a head: the second step. Returns whether there probably is one.
    #[inline(always)]
    pub fn prefetch_head(&self, hash: u64) -> bool {
        let inner = &*self.inner.borrow();
        let prefetch = |at, is_long| {
            inner.rows.prefetch(Ref(at), is_long);
            true
        };
        inner.heads.find(hash, prefetch).is_some()
    }

    /// The same for a write. If the head is new, it prefetches its place in the order instead.
    #[inline]
    pub fn prefetch_put(&self, key: &[u8], hash: u64) {
        if !key::is_element(key) && !self.prefetch_head(hash) {
            self.inner.borrow().head_order.prefetch_leaf(key_code(key));
        }
    }

    /// The first step of the prefetch of an element.
    #[inline]
    pub fn prefetch_object(&self, prefix: &[u8], name: &[u8]) -> ElementHint {
        let object = hash_of(prefix);
        self.inner.borrow().objects.prefetch_slot(object);
        ElementHint { object, code: name_code(name), leaf: Spot::default(), steps: 0 }
    }

    /// A further step. Returns `None` while more follow, and then whether the tables are needless.
    #[inline]
    pub fn prefetch_element(&self, hint: &mut ElementHint) -> Option<bool> {
        let inner = &*self.inner.borrow();
        hint.steps += 1;
        if hint.steps == 1 {
            let Some(id) = inner.objects.prefetch(hint.object) else { return Some(inner.is_complete()) };
            hint.object = id.into();
            return None;
        }
        let Some(object) = inner.objects.guess(hint.object as u32) else { return Some(true) };
        match hint.steps {
            2 => object.elements.prefetch_branch(),
            3 => hint.leaf = object.elements.prefetch_leaf(hint.code),
            _ => {
                let found = object
                    .elements
                    .guess(hint.leaf, hint.code)
                    .inspect(|&at| inner.rows.prefetch(Ref(at), false));
                return Some(found.is_some() || object.residence == Residence::Complete);
            }
        }
        None
    }

    /// Prefetches elements of one object, given by their names and about their sizes. The misses of each level overlap.
    #[inline]
    pub fn prefetch_elements(
        &self,
        prefix: &[u8],
        elements: impl Iterator<Item = (impl AsRef<[u8]>, usize)>,
    ) {
        let mut codes = elements.map(|(name, bytes)| (name_code(name.as_ref()), bytes));
        self.inner.borrow().prefetch_codes(prefix, &mut codes);
    }

    /// Whether a read at `at` needs no table for the object with this prefix.
    #[inline]
    pub fn has_object(&self, prefix: &[u8], at: Timestamp) -> bool {
        let inner = self.inner.borrow();
        at >= inner.exact_from && inner.has_all_of(inner.objects.find(prefix))
    }

    /// Whether the rows of all pools are so few that they probably stay in the CPU's caches.
    #[inline]
    pub fn is_in_cpu_cache(&self) -> bool {
        self.budget.usage().bytes <= CPU_CACHE_BYTES && self.is_complete()
    }

    /// Whether every row of the tables is resident.
    #[inline]
    pub fn is_complete(&self) -> bool {
        self.inner.borrow().is_complete()
    }
}

impl Inner {
    fn prefetch_codes(&self, prefix: &[u8], codes: &mut dyn Iterator<Item = (u64, usize)>) {
        let Some(Object { elements, .. }) = self.objects.find(prefix).map(|id| self.objects.get(id)) else {
            return;
        };
        let mut batch = SmallVec::<_, BATCH_ROWS>::new();
        loop {
            for (code, bytes) in codes.take(BATCH_ROWS) {
                batch.push((elements.prefetch_leaf(code), code, bytes));
            }
            for &(leaf, code, bytes) in &batch {
                elements
                    .guess(leaf, code)
                    .into_iter()
                    .for_each(|at| self.rows.prefetch_bytes(Ref(at), bytes));
            }
            if batch.len() < BATCH_ROWS {
                return;
            }
            batch.clear();
        }
    }

    /// The record of a key. Otherwise it returns whether the pool would have the key if the tables had it.
    #[inline(always)]
    pub(super) fn find(&self, key: &[u8], hash: u64) -> Result<Ref, bool> {
        if key::is_element(key) {
            self.find_by_key(key)
        } else {
            self.find_head(key, hash).ok_or(self.is_complete())
        }
    }

    #[inline(always)]
    pub(super) fn find_head(&self, key: &[u8], hash: u64) -> Option<Ref> {
        let (_, at) = self.heads.find(
            hash,
            #[inline(always)]
            |at, is_long| {
                if is_long {
                    self.rows.prefetch(Ref(at), true);
                }
                self.rows.record(Ref(at)).key() == key
            },
        )?;
        Some(Ref(at))
    }

    #[inline(never)]
    fn find_by_key(&self, key: &[u8]) -> Result<Ref, bool> {
        let (object, name) = self.objects.split(key);
        self.find_element(object.ok(), name)
    }

    #[inline(never)]
    fn find_element(&self, object: Option<u32>, name: &[u8]) -> Result<Ref, bool> {
        let found = object.and_then(|id| self.seek_element(id, name).ok());
        found.map(|(_, at)| Ref(at)).ok_or_else(|| self.has_all_of(object))
    }

    #[inline]
    pub(super) fn has_all_of(&self, object: Option<u32>) -> bool {
        object.map_or(self.is_complete(), |id| self.objects.get(id).residence == Residence::Complete)
    }

    #[cold]
    fn has_all_beside(&self, record: Record<'_>) -> bool {
        self.has_all_of(record.has(super::record::ELEMENT).then(|| record.object()))
    }

    /// The newest resident version at or before `at` of the row with this record.
    #[inline(always)]
    pub(super) fn visible<'a>(&'a self, newest: Record<'a>, at: Timestamp) -> Option<Record<'a>> {
        if newest.at() <= at { Some(newest) } else { self.visible_in_history(newest, at) }
    }

    #[inline(never)]
    fn visible_in_history<'a>(&'a self, newest: Record<'a>, at: Timestamp) -> Option<Record<'a>> {
        std::iter::successors(self.older(newest), |&record| self.older(record))
            .find(|record| record.at() <= at)
    }

    /// The previous version, if that is resident.
    #[inline]
    pub(super) fn older(&self, record: Record<'_>) -> Option<Record<'_>> {
        self.in_history(record.epoch(), record.stamp().older)
    }

    #[inline]
    pub(super) fn in_history(&self, epoch: u32, at: Ref) -> Option<Record<'_>> {
        if epoch == self.active.number {
            return self.active.history.get(at);
        }
        self.sealed.get(epoch.checked_sub(self.sealed.front()?.number)? as usize)?.history.get(at)
    }
}
