//! A view pins a tree at a timestamp, for readers whose later reads depend on earlier ones.
//!
//! It holds the tables that the tree had when the view was created, and the pool keeps the versions that
//! those lack. Flushes, compactions and the safe point therefore do not change what it returns.

use std::rc::Rc;

use super::layers::Layers;
use super::{Asked, Cursor, Get, KeyRange, ResidentElements, Tree};
use crate::cell::Cell;
use crate::ids::Timestamp;
use crate::pool::Reader;
use crate::version::Version;

/// The rows of a tree that are visible at one timestamp. It may also see rows that are put later at
/// or before that timestamp.
pub struct View {
    pub(super) tree: Tree,
    pub(super) pinned: Pinned,
    pub(super) at: Timestamp,
}

/// The pools and the tables of one moment.
#[derive(Clone)]
pub(super) struct Pinned {
    layers: Layers,
    version: Rc<Version>,
    reader: Rc<Reader>,
}

impl Tree {
    /// Pins the tree as it is now, for reads at `at`. Rows that are flushed later stay in memory until the view is dropped.
    /// Once memory is short, at most two more flushes add to them.
    #[must_use]
    pub fn view(&self, at: Timestamp) -> View {
        View { tree: self.clone(), pinned: self.pin(at), at }
    }

    pub(super) fn pin(&self, at: Timestamp) -> Pinned {
        let layers = self.shared.layers.borrow().clone();
        Pinned { reader: Rc::new(Reader::new(layers.pools(), at)), layers, version: self.shared.version() }
    }

    /// A cursor over the versions of `range` that are visible at `at`. It sees the tree as it is now, and may see rows
    /// that are put later at or before `at`, which there are none of if `at` was published.
    #[must_use]
    pub fn cursor(&self, range: KeyRange<'_>, at: Timestamp) -> Cursor {
        self.view(at).cursor(range)
    }
}

impl View {
    /// Like [`Tree::get`]. Pass a returned probe to [`Tree::read`].
    pub fn get<R>(&self, key: &[u8], hash: u64, with: impl FnOnce(Timestamp, Cell<'_>) -> R) -> Get<R> {
        let (mut with, Pinned { layers, version, .. }) = (Some(with), &self.pinned);
        let mut once =
            |at: Timestamp, cell: Cell<'_>| with.take().expect("one version is found once")(at, cell);
        let replacement = match layers.get(key, hash, self.at, &mut once) {
            Ok(found) => return found.map_or(Get::Absent, Get::Found),
            Err(replacement) => replacement,
        };
        let asked = Asked { key, hash, at: self.at, version: replacement.unwrap_or(version) };
        let found = self.tree.shared.look(asked, once);
        found.unwrap_or_else(|miss| Get::OnDisk(layers.probe(key, hash, self.at, version, miss)))
    }

    /// The elements that it finds in memory.
    #[inline]
    #[must_use]
    pub fn elements(&self) -> ResidentElements {
        ResidentElements { pool: self.pinned.layers.active.clone(), at: self.at }
    }

    /// Whether it keeps flushed rows in memory. A reader that can continue with another view should do so.
    #[must_use]
    pub fn pins_flushed_rows(&self) -> bool {
        self.pinned.reader.pins_flushed_rows()
    }

    /// Like [`Tree::cursor`].
    #[must_use]
    pub fn cursor(&self, range: KeyRange<'_>) -> Cursor {
        self.cursor_since(range, Timestamp::ZERO)
    }

    /// A cursor for a reader that ignores versions older than `since`. It skips the tables that have
    /// only such versions, so the older rows that it still returns may be outdated.
    #[must_use]
    pub fn cursor_since(&self, range: KeyRange<'_>, since: Timestamp) -> Cursor {
        self.merge(range, since).resident_first()
    }

    /// The same with every tombstone that is still stored. Older versions may have an empty value. Its work depends on the
    /// changes, and not on the rows in memory.
    #[must_use]
    pub fn changes_since(&self, range: KeyRange<'_>, since: Timestamp) -> Cursor {
        self.merge(range, since).of_changes(since)
    }

    fn merge(&self, range: KeyRange<'_>, since: Timestamp) -> Cursor {
        let Pinned { layers, version, reader } = &self.pinned;
        let sources = layers.sources(version, range, since, self.at);
        Cursor::new(sources, range, self.at, reader.clone(), self.tree.shared.engine.spawner.clone())
    }
}
