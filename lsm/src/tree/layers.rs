//! The pools of a tree, and the sealed epochs that wait for their flush.
//!
//! A tree mostly has one pool. An excision or a slow reader *retires* it, and later writes go to a new one. The old pool
//! serves the keys that the excision has left, until its last epoch is flushed.

use std::collections::VecDeque;
use std::rc::Rc;

use super::cursor::Source;
use super::excise::Excision;
use super::loading::Miss;
use super::{KeyRange, Probe};
use crate::cell::Cell;
use crate::flush_point::FlushPoint;
use crate::ids::Timestamp;
use crate::pool::{Frozen, Pool, Resident};
use crate::version::Version;

#[derive(Clone)]
pub(super) struct Layers {
    pub active: Rc<Pool>,
    /// Newest first.
    pub sealed: VecDeque<Sealed>,
}

/// An epoch that waits for its flush.
#[derive(Clone)]
pub(super) struct Sealed {
    pub pool: Rc<Pool>,
    pub frozen: Frozen,
    pub flush_point: FlushPoint,
    /// The keys excised at the flush point. Their rows in this pool and in all older data are deleted.
    pub excised: Option<Rc<Excision>>,
}

impl Layers {
    /// Whether the active pool is the only one.
    #[inline]
    pub fn is_single(&self) -> bool {
        self.sealed.back().is_none_or(|oldest| Rc::ptr_eq(&oldest.pool, &self.active))
    }

    /// The last epoch of each retired pool, newest first.
    fn retired(&self) -> impl Iterator<Item = &Sealed> {
        let newer = std::iter::once(&self.active).chain(self.sealed.iter().map(|sealed| &sealed.pool));
        self.sealed.iter().zip(newer).filter(|(it, newer)| !Rc::ptr_eq(&it.pool, newer)).map(|(it, _)| it)
    }

    pub fn pools(&self) -> impl Iterator<Item = &Rc<Pool>> {
        std::iter::once(&self.active).chain(self.retired().map(|sealed| &sealed.pool))
    }

    /// Looks a key up in the pools. If they cannot tell, it returns the tables that replace the key's
    /// range, if an excision covers it.
    #[inline(always)]
    pub fn get<R>(
        &self,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        mut with: impl FnMut(Timestamp, Cell<'_>) -> R,
    ) -> Result<Option<R>, Option<&Rc<Version>>> {
        match self.active.get(key, hash, at, &mut with) {
            Resident::Found(found) => Ok(Some(found)),
            Resident::Absent => Ok(None),
            Resident::Unknown if self.is_single() => Err(None),
            Resident::Unknown => {
                let mut found = None;
                self.get_retired(key, hash, at, &mut |at, cell| found = Some(with(at, cell))).map(|()| found)
            }
        }
    }

    #[cold]
    fn get_retired(
        &self,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        with: &mut dyn FnMut(Timestamp, Cell<'_>),
    ) -> Result<(), Option<&Rc<Version>>> {
        for sealed in self.retired() {
            if let Some(excision) = sealed.excised.as_ref().filter(|excision| excision.covers(key)) {
                return Err(Some(&excision.instead));
            }
            if sealed.pool.get(key, hash, at, &mut *with) != Resident::Unknown {
                return Ok(());
            }
        }
        Err(None)
    }

    /// The disk read of a key that the pools lack.
    pub fn probe(&self, key: &[u8], hash: u64, at: Timestamp, version: &Rc<Version>, miss: Miss) -> Probe {
        let excised = self.sealed.iter().filter_map(|sealed| sealed.excised.clone()).collect();
        Probe { key: key.into(), hash, at, version: version.clone(), excised, miss }
    }

    /// The inputs of a cursor over the pools and `version`, newest first.
    pub fn sources(
        &self,
        version: &Version,
        range: KeyRange<'_>,
        since: Timestamp,
        at: Timestamp,
    ) -> Vec<Source> {
        let mut sources = vec![Source::pool(self.active.clone(), &[])];
        // What is older than an excision is seen without its keys.
        let mut excised = Vec::new();
        for sealed in self.retired() {
            if let Some(excision) = &sealed.excised {
                sources.extend(excision.instead.runs().map(|run| Source::tables(run, at, &excised)));
                excised.push(excision.clone());
            }
            sources.push(Source::pool(sealed.pool.clone(), &excised));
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
