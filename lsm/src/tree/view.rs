//! A view pins a tree at a timestamp, for readers whose later reads depend on earlier ones.
//!
//! It holds the memtables and tables that the tree had when the view was created. Flushes,
//! compactions and the safe point therefore do not change what it returns.

use std::rc::Rc;

use super::cached::Miss;
use super::cursor::Source;
use super::{Asked, Cursor, Get, KeyRange, Memtables, Probe, Tree};
use crate::cell::Cell;
use crate::ids::Timestamp;
use crate::version::Version;

/// The rows of a tree that are visible at one timestamp. It also sees rows that are put later at
/// or before that timestamp, until the active memtable is sealed.
pub struct View {
    pub(super) tree: Tree,
    pub(super) memtables: Memtables,
    pub(super) version: Rc<Version>,
    pub(super) at: Timestamp,
}

impl Tree {
    /// Pins the tree as it is now, for reads at `at`. Pinned memtables stay in memory until the view is
    /// dropped, outside the budget once they are flushed.
    #[must_use]
    pub fn view(&self, at: Timestamp) -> View {
        let memtables = self.shared.memtables.borrow().clone();
        View { tree: self.clone(), memtables, version: self.shared.version(), at }
    }
}

impl View {
    /// Like [`Tree::get`]. Pass a returned probe to [`Tree::read`].
    pub fn get<R>(&self, key: &[u8], hash: u64, with: impl FnOnce(Timestamp, Cell<'_>) -> R) -> Get<R> {
        let mut with = Some(with);
        let mut once =
            |at: Timestamp, cell: Cell<'_>| with.take().expect("one version is found once")(at, cell);
        let replacement = match self.memtables.get(key, hash, self.at, &mut once) {
            Ok(found) => return Get::Found(found),
            Err(replacement) => replacement,
        };
        let (shared, version) = (&self.tree.shared, replacement.unwrap_or(&self.version));
        let are_current = Rc::ptr_eq(version, &shared.version.borrow());
        let found = shared.look(Asked { key, hash, at: self.at, version }, are_current, once);
        found
            .unwrap_or_else(|miss| Get::OnDisk(self.memtables.probe(key, hash, self.at, &self.version, miss)))
    }

    /// Whether it keeps a flushed memtable in memory. A reader that can continue with another view should do so.
    #[must_use]
    pub fn pins_flushed_rows(&self) -> bool {
        let Memtables { active, sealed, .. } = &self.memtables;
        active.has_left_budget() || sealed.iter().any(|it| it.memtable.has_left_budget())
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
        let sources = self.memtables.sources(&self.version, range, since, self.at);
        Cursor::new(sources, range, self.at, self.tree.shared.engine.spawner.clone())
    }
}

impl Memtables {
    /// Looks a key up in the memtables. On a miss, returns the tables that replace the key's range
    /// if an excision covers it.
    #[inline]
    pub(super) fn get<R>(
        &self,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        mut with: impl FnMut(Timestamp, Cell<'_>) -> R,
    ) -> Result<R, Option<&Rc<Version>>> {
        if let Some(found) = self.active.get(key, hash, at, &mut with) {
            return Ok(found);
        }
        for sealed in &self.sealed {
            if let Some(excision) = sealed.excised.as_ref().filter(|excision| excision.covers(key)) {
                return Err(Some(&excision.instead));
            }
            if !pinion_io::planted::is("unflushed-row-evicted")
                && let Some(found) = sealed.memtable.get(key, hash, at, &mut with)
            {
                return Ok(found);
            }
        }
        Err(None)
    }

    /// The disk read of a key that these memtables lack.
    pub(super) fn probe(
        &self,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        version: &Rc<Version>,
        miss: Miss,
    ) -> Probe {
        let excised = self.sealed.iter().filter_map(|sealed| sealed.excised.clone()).collect();
        Probe { key: key.into(), hash, at, version: version.clone(), excised, miss }
    }

    /// The inputs of a cursor over these memtables and `version`, newest first.
    pub(super) fn sources(
        &self,
        version: &Version,
        range: KeyRange<'_>,
        since: Timestamp,
        at: Timestamp,
    ) -> Vec<Source> {
        let mut sources = vec![Source::memtable(self.active.clone(), &[])];
        // What is older than an excision is seen without its keys.
        let mut excised = Vec::new();
        for sealed in &self.sealed {
            if let Some(excision) = &sealed.excised {
                sources.extend(excision.instead.runs().map(|run| Source::tables(run, at, &excised)));
                excised.push(excision.clone());
            }
            sources.push(Source::memtable(sealed.memtable.clone(), &excised));
        }
        for run in version.runs_within(range.from, range.to) {
            let run: Vec<_> = run.iter().filter(|table| table.info.at_max >= since).cloned().collect();
            if !run.is_empty() {
                sources.push(Source::tables(run, at, &excised));
            }
        }
        sources
    }
}
