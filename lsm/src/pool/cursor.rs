//! Walks the rows of a pool in key order, both ways, while rows come and go.

use std::rc::Rc;

use super::order::Epochs;
use super::place::Place;
use super::{Inner, Pool, Reader};
use crate::cell::Cell;
use crate::ids::Timestamp;

/// A forward walk prefetches the record this many rows ahead.
const AHEAD_ROWS: usize = 6;

/// A position at a key of a pool, or at none. It remembers the key, and searches for it again after a change.
pub(crate) struct PoolCursor {
    pool: Rc<Pool>,
    key: Vec<u8>,
    place: Option<Place>,
    /// The value of [`Inner::changes`] for which `place` holds.
    changes: u64,
    /// If set, a forward walk skips most rows that none of these epochs has written.
    epochs: Option<Epochs>,
}

impl PoolCursor {
    pub const fn new(pool: Rc<Pool>) -> Self {
        Self { pool, key: Vec::new(), place: None, changes: 0, epochs: None }
    }

    /// Lets a forward walk skip the rows that the tables of `reader` have.
    pub fn skip_stored(&mut self, reader: &Reader) {
        self.pool.inner.borrow_mut().mark_heads();
        self.epochs = Some(reader.epochs());
    }

    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    pub fn key(&self) -> Option<&[u8]> {
        self.place.map(|_| &self.key[..])
    }

    #[inline]
    fn go(&mut self, to: impl FnOnce(&Inner, &[u8], Option<Place>) -> Option<Place>) {
        let inner = self.pool.inner.borrow();
        self.place = to(&inner, &self.key, self.place.filter(|_| self.changes == inner.changes));
        self.changes = inner.changes;
        if let Some(place) = self.place {
            inner.copy_key(place, &mut self.key);
        }
    }

    /// Moves to the first key at or after `key`.
    pub fn seek(&mut self, key: &[u8]) {
        let epochs = self.epochs;
        self.go(|inner, _, _| {
            inner.first_from(key, epochs).inspect(|&it| inner.prefetch_after(it, 1..AHEAD_ROWS))
        });
    }

    /// Moves to the last key before `key`, or to the last of all.
    pub fn seek_before(&mut self, key: Option<&[u8]>) {
        self.go(|inner, _, _| inner.last_before(key));
    }

    /// Moves on from a key.
    pub fn next(&mut self) {
        let epochs = self.epochs;
        self.key.push(0);
        self.go(|inner, after, place| {
            let next =
                place.map_or_else(|| inner.first_from(after, epochs), |place| inner.next(place, epochs))?;
            inner.prefetch_after(next, if next.begins_leaf() { 1 } else { AHEAD_ROWS - 1 }..AHEAD_ROWS);
            Some(next)
        });
    }

    /// Moves back from a key.
    pub fn previous(&mut self) {
        self.go(|inner, key, place| {
            place.map_or_else(|| inner.last_before(Some(key)), |it| inner.previous(it))
        });
    }

    /// Gives `with` the newest resident version at or before `at` of the key.
    pub fn visible<R>(&self, at: Timestamp, with: impl FnOnce(Timestamp, Cell<'_>) -> R) -> Option<R> {
        let (inner, place) = (self.pool.inner.borrow(), self.place?);
        let newest = match self.changes == inner.changes {
            true => inner.record_at(place),
            false => inner.find(&self.key, crate::hash_of(&self.key)).ok()?,
        };
        inner.visible(inner.rows.record(newest), at).map(|record| with(record.at(), record.cell()))
    }
}
