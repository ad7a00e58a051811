//! A snapshot keeps one timestamp readable for a slow reader.
//!
//! Unlike a [`View`], it keeps no flushed rows in memory. Flushes and compactions keep the versions that it
//! sees, and its reader takes a new view for each step. An excision removes rows at all timestamps. So the snapshots that
//! exist then keep the pools and tables from before it.

use std::collections::BTreeMap;

use super::view::Pinned;
use super::{Tree, View};
use crate::ids::Timestamp;

/// The rows of a tree at one timestamp.
pub struct Snapshot {
    tree: Tree,
    id: Id,
}

/// The timestamp of a snapshot, and a serial number.
type Id = (Timestamp, u64);

/// The snapshots of a tree.
#[derive(Default)]
pub(super) struct Snapshots {
    created: u64,
    /// Each has its own sources after an excision.
    open: BTreeMap<Id, Option<Box<Pinned>>>,
}

impl Snapshots {
    /// The timestamps below `end`, in ascending order.
    pub fn below(&self, end: Timestamp) -> impl Iterator<Item = Timestamp> {
        self.open.range(..(end, 0)).map(|((at, _), _)| *at)
    }
}

impl Tree {
    /// Keeps the rows at `at` readable. It must not be below the safe point, and all its rows must have been put.
    #[must_use]
    pub fn snapshot(&self, at: Timestamp) -> Snapshot {
        self.keep_versions();
        let Snapshots { created, open } = &mut *self.shared.snapshots.borrow_mut();
        *created += 1;
        open.insert((at, *created), None);
        Snapshot { tree: self.clone(), id: (at, *created) }
    }

    /// Gives the snapshots their own sources, because rows are about to leave the tree.
    pub(super) fn detach_snapshots(&self) {
        for (&(at, _), pinned) in &mut self.shared.snapshots.borrow_mut().open {
            pinned.get_or_insert_with(|| Box::new(self.pin(at)));
        }
    }
}

impl Snapshot {
    /// The tree that it belongs to.
    #[must_use]
    pub const fn tree(&self) -> &Tree {
        &self.tree
    }

    /// A view of its rows.
    #[must_use]
    pub fn view(&self) -> View {
        match self.tree.shared.snapshots.borrow().open[&self.id].as_deref().cloned() {
            Some(pinned) => View { tree: self.tree.clone(), pinned, at: self.id.0 },
            None => self.tree.view(self.id.0),
        }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        let shared = &self.tree.shared;
        let before = (self.id.0 < shared.safe_point.get()).then(|| shared.drop_rules());
        shared.snapshots.borrow_mut().open.remove(&self.id);
        before.iter().for_each(|before| shared.follow_drop_rules(before));
    }
}
