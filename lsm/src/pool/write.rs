//! Writes to a pool, and the removal of rows.

use pinion_io::planted;

use super::key::{self, key_code, name_code};
use super::objects::Residence;
use super::order::{Epochs, Spot};
use super::record::{self, ELEMENT, NEW, Ref, Stamp, USED};
use super::{Inner, Pool};
use crate::cell::Cell;
use crate::hash::hash_of;
use crate::ids::Timestamp;

/// Heads are marked in batches of this size, so that the cache misses in the ordered index overlap.
pub(super) const MARK_BATCH: usize = 32;

/// The estimated time to replay the write of a row, besides 1 ns for every 2 bytes.
const REPLAY_ROW_NANOS: u64 = 800;
/// The same for its first read from a table.
const REPLAY_READ_NANOS: u64 = 5_000;

/// A version that is being written.
#[derive(Clone, Copy)]
struct Write<'a> {
    at: Timestamp,
    cell: Cell<'a>,
    may_overwrite: bool,
}

/// The version of a head that a write has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Previous {
    /// It had a value, which was written at this timestamp.
    Value(Timestamp),
    /// It was deleted, or there was none.
    Absent,
    /// Only the tables can tell, or the row is an element.
    Unknown,
}

/// What became of the record of a row.
enum Updated {
    /// It was dirty in this epoch before, and has not moved.
    Again,
    First,
    Moved(Ref),
    /// No table and no reader knows of the row, so the caller removes it.
    Useless,
}

impl Pool {
    /// Adds a version. If it `may_overwrite`, it destroys the previous one unless a reader is known to need that.
    ///
    /// # Panics
    /// When the active epoch has written a later version of the key.
    #[inline]
    pub fn put(&self, key: &[u8], hash: u64, at: Timestamp, cell: Cell<'_>, may_overwrite: bool) -> Previous {
        let previous = {
            let (inner, write) = (&mut *self.inner.borrow_mut(), Write { at, cell, may_overwrite });
            inner.last_at = inner.last_at.max(at);
            inner.active.longest_cell_bytes = inner.active.longest_cell_bytes.max(cell.bytes().len());
            inner.add_replay_nanos(REPLAY_ROW_NANOS + cell.bytes().len() as u64 / 2);
            if key::is_element(key) {
                inner.put_element(key, write);
                Previous::Unknown
            } else {
                inner.put_head(key, hash, write)
            }
        };
        self.budget.relieve(self);
        previous
    }

    pub fn add_replay_work(&self, bytes: usize) {
        self.inner.borrow_mut().add_replay_nanos(bytes as u64 / 2);
    }

    pub fn has_head(&self, key: &[u8], hash: u64) -> bool {
        self.inner.borrow().find_head(key, hash).is_some()
    }

    /// Like [`Pool::put`] for a resident head, whose new cell is `front` and so many of the last bytes of its current one.
    pub fn put_front(
        &self,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        (front, kept_bytes): (&[u8], usize),
        may_overwrite: bool,
    ) -> Previous {
        let mut inner = self.inner.borrow_mut();
        let old = inner.find_head(key, hash).expect("the head is resident");
        let (record, len) = (inner.rows.record(old), front.len() + kept_bytes);
        let stamp = record.stamp();
        let is_replaceable = may_overwrite && stamp.at > self.retention.protected.get();
        if stamp.epoch == inner.active.number && is_replaceable && record.suits(len) {
            assert!(stamp.at <= at, "a version at {at} after one at {}", stamp.at);
            inner.last_at = inner.last_at.max(at);
            inner.active.longest_cell_bytes = inner.active.longest_cell_bytes.max(len);
            inner.add_replay_nanos(REPLAY_ROW_NANOS);
            inner.rows.overwrite_front(
                old,
                Stamp { at, flags: stamp.flags | USED, ..stamp },
                front,
                kept_bytes,
            );
            return Previous::Value(stamp.at);
        }
        let current = record.cell().bytes();
        let cell = [front, &current[current.len() - kept_bytes..]].concat();
        drop(inner);
        self.put(key, hash, at, Cell::Inline(&cell), may_overwrite)
    }
}

impl Inner {
    /// The epochs whose marks a flush or a reader of changes may need.
    #[inline(always)]
    fn epochs(&self) -> Epochs {
        Epochs { flushed: self.pins.evictable.get(), last: self.active.number }
    }

    #[inline(always)]
    pub(super) fn add_replay_nanos(&mut self, nanos: u64) {
        self.active.replay_nanos += nanos;
        self.budget.replay_nanos.update(|all| all + nanos);
    }

    #[inline(always)]
    fn put_head(&mut self, key: &[u8], hash: u64, write: Write<'_>) -> Previous {
        let Some(old) = self.find_head(key, hash) else {
            self.add_head(key, hash, write);
            return if self.is_complete() { Previous::Absent } else { Previous::Unknown };
        };
        let record = self.rows.record(old);
        let previous = if record.is_tombstone() { Previous::Absent } else { Previous::Value(record.at()) };
        match self.update(old, [key, &[]], write) {
            Updated::Again => {}
            Updated::First => {
                self.unmarked.push(old);
                if self.unmarked.len() == MARK_BATCH {
                    self.mark_heads();
                }
            }
            Updated::Moved(new) => self.move_head(old, new, key, hash),
            Updated::Useless => unreachable!("only an element is new"),
        }
        previous
    }

    #[inline(never)]
    fn add_head(&mut self, key: &[u8], hash: u64, write: Write<'_>) {
        let new = self.add_dirty([key, &[]], write, 0);
        let spot = self.index_head(key, hash, new);
        self.head_order.mark(spot, self.epochs());
        self.account();
    }

    pub(super) fn index_head(&mut self, key: &[u8], hash: u64, new: Ref) -> Spot {
        self.changes += 1;
        self.heads.insert(hash, new.0, self.rows.is_long(new));
        let spot = self.seek_head(key).expect_err("both indexes have the same keys");
        self.head_order.insert(spot, key_code(key), new.0)
    }

    #[inline(never)]
    fn move_head(&mut self, old: Ref, new: Ref, key: &[u8], hash: u64) {
        self.mark_heads();
        let (spot, _) = self.seek_head(key).expect("both indexes have the same keys");
        self.head_order.replace(spot, new.0);
        self.head_order.mark(spot, self.epochs());
        self.heads.replace(hash, old.0, new.0, self.rows.is_long(new));
        self.rows.remove(old);
        self.account();
    }

    /// Marks the heads that wait for it. Call it before a head moves, and before a seal.
    pub(super) fn mark_heads(&mut self) {
        let (epochs, mut unmarked) = (self.epochs(), std::mem::take(&mut self.unmarked));
        unmarked
            .iter()
            .for_each(|&at| _ = self.head_order.prefetch_leaf(key_code(self.rows.record(at).key())));
        for at in unmarked.drain(..) {
            let (spot, _) =
                self.seek_head(self.rows.record(at).key()).expect("both indexes have the same keys");
            self.head_order.mark(spot, epochs);
        }
        self.unmarked = unmarked;
    }

    #[inline(never)]
    fn put_element(&mut self, key: &[u8], write: Write<'_>) {
        let (object, name) = self.objects.split(key);
        let is_complete = match object {
            Ok(id) => self.objects.get(id).residence == Residence::Complete,
            // The transaction that begins a generation has its timestamp.
            Err(prefix) => {
                self.is_complete() || write.at > self.stored_at && key::generation(prefix) == Some(write.at)
            }
        };
        let found = object.map(|id| self.seek_element(id, name));
        if is_complete && matches!(write.cell, Cell::Tombstone) && !matches!(found, Ok(Ok(_))) {
            return;
        }
        let residence = if is_complete { Residence::Complete } else { Residence::Partial };
        let id = object.unwrap_or_else(|prefix| self.objects.add(prefix, residence));
        let key = [&id.to_le_bytes(), name];
        let spot = match found.unwrap_or_else(|_| Err(Default::default())) {
            Err(spot) => {
                let new = self.add_dirty(key, write, if is_complete { ELEMENT | NEW } else { ELEMENT });
                self.changes += 1;
                self.objects.edit(id, |elements| elements.insert(spot, name_code(name), new.0))
            }
            Ok((spot, old)) => match self.update(Ref(old), key, write) {
                Updated::Again => return,
                Updated::First => spot,
                Updated::Moved(new) => {
                    self.objects.edit(id, |elements| elements.replace(spot, new.0));
                    self.rows.remove(Ref(old));
                    spot
                }
                Updated::Useless => {
                    self.objects.edit(id, |elements| elements.remove(spot));
                    self.forget(Ref(old));
                    return self.account();
                }
            },
        };
        let object_bytes = self.objects.mark(id, spot, self.epochs());
        self.active.object_bytes += object_bytes;
        self.dirtied_bytes += object_bytes;
        self.budget.note_growth(object_bytes);
        self.account();
    }

    #[inline(always)]
    fn add_dirty(&mut self, key: [&[u8]; 2], Write { at, cell, .. }: Write<'_>, flags: u64) -> Ref {
        let new =
            self.rows.add(Stamp { at, epoch: self.active.number, older: Ref::NONE, flags }, key, cell, 0);
        self.count_dirty(new);
        new
    }

    #[inline(always)]
    fn count_dirty(&mut self, at: Ref) {
        let cost = self.rows.cost(at, self.rows.record(at).bytes());
        self.active.row_bytes += cost;
        self.dirtied_bytes += cost;
    }

    /// Takes a record out of the dirty bytes of its epoch.
    #[inline(always)]
    fn uncount_dirty(&mut self, at: Ref) {
        let record = self.rows.record(at);
        let (epoch, cost) = (record.epoch(), self.rows.cost(at, record.bytes()));
        if epoch == self.active.number {
            self.active.row_bytes -= cost;
        } else if let Some(sealed) = self.sealed.iter_mut().find(|it| it.number == epoch && it.is_pending) {
            sealed.row_bytes -= cost;
            self.pending_row_bytes -= cost;
        }
    }

    /// Writes the next version of a resident row.
    #[inline(always)]
    fn update(&mut self, old: Ref, key: [&[u8]; 2], write: Write<'_>) -> Updated {
        let (record, Write { at, cell, may_overwrite }) = (self.rows.record(old), write);
        let (stamp, may_be_read) =
            (record.stamp(), !may_overwrite || record.at() <= self.retention.protected.get());
        if stamp.epoch == self.active.number {
            assert!(stamp.at <= at, "a version at {at} after one at {}", stamp.at);
            if !(may_be_read && stamp.at < at) {
                if matches!(cell, Cell::Tombstone) && record.has(NEW) && stamp.older == Ref::NONE {
                    return Updated::Useless;
                }
                if record.suits(cell.bytes().len()) {
                    self.rows.overwrite(old, Stamp { at, flags: stamp.flags | USED, ..stamp }, cell);
                    return Updated::Again;
                }
            }
        }
        self.displace(old, key, write, may_be_read)
    }

    #[inline(never)]
    fn displace(
        &mut self,
        old: Ref,
        key: [&[u8]; 2],
        Write { at, cell, .. }: Write<'_>,
        may_be_read: bool,
    ) -> Updated {
        let (record, epoch) = (self.rows.record(old), self.active.number);
        let (mut stamp, is_again) = (record.stamp(), record.epoch() == epoch);
        let is_frozen = stamp.epoch > self.retention.flushed.get() && !planted::is("frozen-row-edited");
        // A link holds only within its epoch, so a version with a history stays in the chain.
        let is_needed = if is_again {
            may_be_read && stamp.at < at
        } else {
            may_be_read || is_frozen || self.older(record).is_some()
        };
        let (suits, has_grown) =
            (record.suits(cell.bytes().len()), cell.bytes().len() > record.cell().bytes().len());
        if is_needed {
            self.dirtied_bytes += record.used_bytes();
            stamp.older = self.active.history.push(&self.budget, record, epoch, at);
        } else if !is_again {
            stamp.older = Ref::NONE;
        }
        if !is_again {
            self.add_replay_nanos(if stamp.flags & USED == 0 { 0 } else { REPLAY_READ_NANOS });
            stamp.flags &= !NEW;
        }
        let stamp = Stamp { at, epoch, older: stamp.older, flags: stamp.flags | USED };
        if !suits {
            self.uncount_dirty(old);
            let new = self.rows.add(
                stamp,
                key,
                cell,
                if has_grown { record::spare_for(cell.bytes().len()) } else { 0 },
            );
            self.count_dirty(new);
            return Updated::Moved(new);
        }
        if !is_again {
            self.uncount_dirty(old);
            self.count_dirty(old);
        }
        self.rows.overwrite(old, stamp, cell);
        self.account();
        if is_again { Updated::Again } else { Updated::First }
    }

    /// Removes a row from the indexes and from memory.
    pub(super) fn remove(&mut self, at: Ref) {
        let record = self.rows.record(at);
        if record.has(ELEMENT) {
            let (spot, _) =
                self.seek_element(record.object(), record.name()).expect("a live record is indexed");
            self.objects.edit(record.object(), |elements| elements.remove(spot));
        } else {
            let (spot, _) = self.seek_head(record.key()).expect("a live record is indexed");
            self.heads.remove(hash_of(record.key()), at.0);
            self.head_order.remove(spot);
        }
        self.forget(at);
    }

    /// Frees a record that has left the indexes.
    fn forget(&mut self, at: Ref) {
        self.uncount_dirty(at);
        self.rows.remove(at);
        self.changes += 1;
    }

    /// Makes the indexes follow a record that the cleaner has moved.
    pub(super) fn repoint(&mut self, from: Ref, to: Ref) {
        let record = self.rows.record(to);
        let name_of = |at: u32| self.rows.record(if at == from.0 { to } else { Ref(at) });
        if record.has(ELEMENT) {
            let (id, name) = (record.object(), record.name());
            let found =
                self.objects.get(id).elements.find(name_code(name), |at| name_of(at).name().cmp(name));
            let (spot, _) = found.expect("a live record is indexed");
            self.objects.edit(id, |elements| elements.replace(spot, to.0));
        } else {
            let key = record.key();
            let found = self.head_order.find(key_code(key), |at| name_of(at).key().cmp(key));
            let (spot, _) = found.expect("a live record is indexed");
            self.heads.replace(hash_of(key), from.0, to.0, self.rows.is_long(to));
            self.head_order.replace(spot, to.0);
        }
    }
}
