//! The sort keys that a command is going to insert into the index (true), or to remove from it.
//!
//! They are applied in order, so that a command with many members writes each page about once.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::command::tx::{Gradual, Tx};

#[derive(Default)]
pub(super) struct Changes {
    /// The changes of one member need no map. These are in order, and empty once the map exists.
    few: [Option<(Vec<u8>, bool)>; 2],
    many: Option<Gradual<BTreeMap<Vec<u8>, bool>>>,
}

impl Changes {
    /// Two changes of one key cancel each other.
    pub fn add(&mut self, tx: &Tx, key: Vec<u8>, is_insert: bool) {
        match (&mut self.few, &self.many) {
            ([first @ None, _], None) => *first = Some((key, is_insert)),
            ([Some(first), second @ None], _) if first.0 != key => {
                *second = Some(if first.0 < key {
                    (key, is_insert)
                } else {
                    std::mem::replace(first, (key, is_insert))
                });
            }
            _ => {
                let many = self.many.get_or_insert_with(|| tx.gradual());
                many.extend(self.few.iter_mut().filter_map(Option::take));
                match many.entry(key) {
                    Entry::Occupied(opposite) => _ = opposite.remove(),
                    Entry::Vacant(slot) => _ = slot.insert(is_insert),
                }
            }
        }
    }

    pub fn pop_first(&mut self) -> Option<(Vec<u8>, bool)> {
        let [first, second] = &mut self.few;
        std::mem::replace(first, second.take()).or_else(|| self.many.as_mut()?.pop_first())
    }
}
