//! Adds rows of the tables to a pool: one that was read, a whole object, or all of them.
//!
//! The [tree](crate::tree) ensures that they are the newest versions there.

use super::key::{self, name_code};
use super::objects::Residence;
use super::record::{ELEMENT, Ref, Stamp};
use super::{Inner, Pool};
use crate::cell::Cell;
use crate::hash::hash_of;
use crate::ids::Timestamp;

/// What a task loads: the object with a prefix, or all rows.
pub(crate) type Scope<'a> = Option<&'a [u8]>;

impl Pool {
    /// Adds a row that was read, if the pool lacks it and admits it.
    pub fn load(&self, key: &[u8], hash: u64, at: Timestamp, value: &[u8]) {
        // A read within the callback of another one loads nothing.
        let Ok(mut inner) = self.inner.try_borrow_mut() else { return };
        if self.budget.admits(hash, key.len() + value.len(), false) {
            inner.load(key, hash, at, Cell::Inline(value));
        }
    }

    /// Whether to load the rest of an object that has about `bytes`. If so, call [`Pool::end_loading`] later.
    pub fn begin_object(&self, prefix: &[u8], bytes: usize) -> bool {
        let Ok(mut inner) = self.inner.try_borrow_mut() else { return false };
        let id = inner.objects.find(prefix);
        if inner.has_all_of(id)
            || inner.is_loading_object
            || key::generation(prefix).is_none()
            || !self.budget.admits(hash_of(prefix), bytes, true)
        {
            return false;
        }
        let id = id.unwrap_or_else(|| inner.objects.add(prefix, Residence::Loading));
        inner.objects.set_residence(id, Residence::Loading);
        inner.objects.get(id).scanned.set(u64::MAX);
        inner.is_loading_object = true;
        inner.changes += 1;
        true
    }

    /// Whether it lacks rows, and has never tried to load them all.
    pub fn may_load_all(&self) -> bool {
        self.inner.borrow().may_load_all
    }

    /// Begins to load all rows. Call [`Pool::end_loading`] later.
    pub fn begin_all(&self) {
        let inner = &mut *self.inner.borrow_mut();
        (inner.may_load_all, inner.residence) = (false, Residence::Loading);
    }

    /// Adds a row of a scope that is being loaded. Returns false if that cannot become complete any more.
    pub fn load_more(&self, scope: Scope<'_>, key: &[u8], at: Timestamp, cell: Cell<'_>) -> bool {
        let inner = &mut *self.inner.borrow_mut();
        let goes_on = match scope {
            Some(prefix) => {
                inner
                    .objects
                    .find(prefix)
                    .is_some_and(|id| inner.objects.get(id).residence == Residence::Loading)
                    && !self.budget.lacks_headroom(-1)
            }
            None => inner.residence == Residence::Loading && !self.budget.lacks_headroom(2),
        };
        let is_useless = {
            let rules = self.retention.rules();
            cell == Cell::Tombstone && (key::is_element(key) || at <= rules.tombstone_horizon)
                || !rules.drop_below.is_empty() && rules.is_dead_version(key, at)
        };
        if goes_on && !is_useless {
            inner.load(key, hash_of(key), at, cell);
        }
        goes_on
    }

    /// Ends the loading of a scope. `has_all` says that every row of the tables was offered.
    pub fn end_loading(&self, scope: Scope<'_>, has_all: bool) {
        let inner = &mut *self.inner.borrow_mut();
        let residence = if has_all { Residence::Complete } else { Residence::Partial };
        if let Some(prefix) = scope {
            inner.is_loading_object = false;
            let Some(id) = inner.objects.find(prefix) else { return };
            inner.objects.get(id).scanned.set(self.budget.now());
            if inner.objects.get(id).residence == Residence::Loading {
                inner.objects.set_residence(id, residence);
            }
        } else if inner.residence == Residence::Loading {
            inner.residence = residence;
            if has_all {
                inner.objects.complete_all();
            }
        }
        // The earlier versions of the rows are only in the tables.
        inner.exact_from = inner.exact_from.max(inner.last_at);
        inner.changes += 1;
        inner.account();
    }
}

impl Inner {
    fn load(&mut self, key: &[u8], hash: u64, at: Timestamp, cell: Cell<'_>) {
        // A complete pool or object lacks only rows that are declared dead.
        if self.find(key, hash) != Err(false) {
            return;
        }
        let stamp = Stamp { at, epoch: 0, older: Ref::NONE, flags: 0 };
        if key::is_element(key) {
            let (object, name) = self.objects.split(key);
            let id = object.unwrap_or_else(|prefix| self.objects.add(prefix, Residence::Partial));
            let spot = self.seek_element(id, name).expect_err("it was not found above");
            let new = self.rows.add(Stamp { flags: ELEMENT, ..stamp }, [&id.to_le_bytes(), name], cell, 0);
            self.objects.edit(id, |elements| elements.insert(spot, name_code(name), new.0));
            self.changes += 1;
        } else {
            let new = self.rows.add(stamp, [key, &[]], cell, 0);
            self.index_head(key, hash, new);
        }
        self.account();
    }
}
