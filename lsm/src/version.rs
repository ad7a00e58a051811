//! Versions of a tree: which tables it consists of, level by level.
//!
//! Invariants: tables of level 0 may overlap and are ordered newest first, unless they are parts of one file; tables of a
//! deeper level are disjoint and ordered by key; of two levels the shallower one holds the newer versions of a key.
//!
//! Reads see runs: disjoint tables in the order of their keys, of which a key is in one at most. Level 0 has as few runs as
//! its overlaps allow, each deeper level is one.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::blob::BlobFile;
use crate::compact::{Span, stack};
use crate::format::FileNumber;
use crate::ids::Timestamp;
use crate::manifest::LEVELS;
use crate::table::Table;

/// An immutable set of tables. Whoever holds it keeps the files.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    pub levels: [Vec<Rc<Table>>; LEVELS],
    /// Newest first.
    runs: Vec<Vec<Rc<Table>>>,
    /// How many of them are of level 0.
    level0_runs: usize,
    at_max: Timestamp,
}

/// Where a table stands in a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TablePlace {
    run: usize,
    index: usize,
}

impl Span for Rc<Table> {
    fn min(&self) -> &[u8] {
        &self.info.min
    }

    fn max(&self) -> &[u8] {
        &self.info.max
    }

    fn ends_before(&self, key: &[u8]) -> bool {
        self.info.ends_before(key)
    }
}

impl Version {
    /// Orders `tables` into levels.
    pub fn new(tables: impl IntoIterator<Item = (usize, Rc<Table>)>) -> Self {
        let mut levels: [Vec<Rc<Table>>; LEVELS] = Default::default();
        for (level, table) in tables {
            levels[level].push(table);
        }
        levels[0].sort_by(|a, b| (b.info.file, &a.info.min).cmp(&(a.info.file, &b.info.min)));
        levels[1..].iter_mut().for_each(|level| level.sort_by(|a, b| a.info.min.cmp(&b.info.min)));
        let mut runs = stack(levels[0].iter().rev().cloned());
        runs.reverse();
        let level0_runs = runs.len();
        runs.extend(levels[1..].iter().filter(|level| !level.is_empty()).cloned());
        let at_max = levels.iter().flatten().map(|table| table.info.at_max).max().unwrap_or(Timestamp::ZERO);
        let version = Self { levels, runs, level0_runs, at_max };
        version.check();
        version
    }

    /// Asserts that level 0 is ordered newest first, and that each deeper level is sorted and
    /// disjoint.
    pub fn check(&self) {
        let is_apart = |a: &Rc<Table>, b: &Rc<Table>| a.info.ends_before(&b.info.min);
        assert!(self.levels[0].is_sorted_by(|a, b| {
            a.info.file > b.info.file || a.info.file == b.info.file && is_apart(a, b)
        }));
        for level in &self.levels[1..] {
            assert!(level.is_sorted_by(is_apart), "tables of a level are disjoint");
        }
    }

    /// Lets the files of `tables`, and those with their values, go with their last readers, save those that a table of this version
    /// needs.
    pub fn retire_others<'a>(&self, tables: impl Iterator<Item = &'a Rc<Table>>) {
        let (needed, blobs) = (self.by_file(), self.blob_files());
        for table in tables {
            if !needed.contains_key(&table.info.file) {
                table.retire_file();
            }
            let others = table.blobs.iter().filter(|file| !blobs.contains_key(&file.info.number));
            others.for_each(|file| file.retire());
        }
    }

    /// Whether one of `tables` overlaps another one of a deeper level, `removed` ones aside.
    pub fn is_in_the_way(&self, removed: &[FileNumber], tables: &[(usize, Rc<Table>)]) -> bool {
        let stays = |table: &Rc<Table>| !removed.contains(&table.info.number);
        tables.iter().any(|(level, table)| {
            let mut others = self.levels[*level].iter().filter(|other| stays(other));
            *level > 0 && others.any(|other| other.info.overlaps(&table.info))
        })
    }

    /// One table of each file.
    pub fn by_file(&self) -> BTreeMap<FileNumber, &Rc<Table>> {
        self.tables().map(|(_, table)| (table.info.file, table)).collect()
    }

    pub fn tables(&self) -> impl Iterator<Item = (usize, &Rc<Table>)> {
        let levels = self.levels.iter().enumerate();
        levels.flat_map(|(level, tables)| tables.iter().map(move |table| (level, table)))
    }

    /// The blob files that the tables refer to.
    pub fn blob_files(&self) -> BTreeMap<FileNumber, Rc<BlobFile>> {
        let files = self.tables().flat_map(|(_, table)| &table.blobs);
        files.map(|file| (file.info.number, file.clone())).collect()
    }

    /// The tables that may hold versions of `key` at or before `at`, newest first.
    #[inline]
    pub fn candidates<'a>(&'a self, key: &'a [u8], at: Timestamp) -> impl Iterator<Item = &'a Rc<Table>> {
        let tables = self.places(key).filter_map(|place| self.table_at(place));
        tables.filter(move |table| table.info.at_min <= at)
    }

    /// Where the tables are that may hold versions of `key`, newest first.
    #[inline]
    pub fn places<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = TablePlace> + 'a {
        let runs = self.runs.iter().enumerate();
        runs.filter_map(move |(run, tables)| Some(TablePlace { run, index: covering(tables, key)? }))
    }

    #[inline]
    pub fn table_at(&self, place: TablePlace) -> Option<&Rc<Table>> {
        self.runs.get(place.run)?.get(place.index)
    }

    /// Sorted runs of tables, newest first.
    pub fn runs(&self) -> impl Iterator<Item = Vec<Rc<Table>>> {
        self.runs.iter().cloned()
    }

    /// The parts of the sorted runs that may have keys from `from` up to `to`, newest first.
    pub fn runs_within(&self, from: &[u8], to: Option<&[u8]>) -> impl Iterator<Item = &[Rc<Table>]> {
        self.runs.iter().map(move |run| {
            let run = &run[run.partition_point(|table| table.info.ends_before(from))..];
            &run[..run.partition_point(|table| to.is_none_or(|to| *table.info.min < *to))]
        })
    }

    /// How many tables of level 0 may hold the same key.
    pub const fn level0_runs(&self) -> usize {
        self.level0_runs
    }

    /// No row is newer.
    pub const fn at_max(&self) -> Timestamp {
        self.at_max
    }

    /// The last keys of the tables of the next level below `level` that has any.
    pub fn ends_below(&self, level: usize) -> Vec<Vec<u8>> {
        let below = self.levels[level + 1..].iter().find(|level| !level.is_empty());
        below.into_iter().flatten().map(|table| table.info.max.clone()).collect()
    }
}

/// The one table of a run that may hold `key`.
fn covering(run: &[Rc<Table>], key: &[u8]) -> Option<usize> {
    let index = run.partition_point(|table| table.info.ends_before(key));
    crate::table::block::compare(&run.get(index)?.info.min, key).is_le().then_some(index)
}
