//! A tree as picking sees it, played without a disk: what is written and held can be shown, and counted at any size.

use std::collections::BTreeMap;
use std::fmt::{Display, Formatter, Write};

use super::cuts::Cuts;
use super::pick::{Pick, pick};
use super::shape::{Flushed, Shape, Span, TableShape};
use crate::format::FileNumber;
use crate::options::Options;

const ROW_BYTES: u64 = 100;
const TOMBSTONE_BYTES: u64 = 20;

/// The newest version of each key: whether it is a value.
pub(super) type Rows = BTreeMap<Vec<u8>, bool>;

#[derive(Clone, Debug)]
pub(super) struct Played {
    pub number: FileNumber,
    pub rows: Rows,
    bytes: u64,
    tombstones: u64,
}

pub(super) struct Play {
    pub levels: Vec<Vec<Played>>,
    pub options: Options,
    next_number: u64,
    usual: Flushed,
    /// Bytes of tables written by flushes, and by compactions.
    pub flushed: u64,
    pub compacted: u64,
}

const fn row_bytes(is_value: bool) -> u64 {
    if is_value { ROW_BYTES } else { TOMBSTONE_BYTES }
}

impl Played {
    fn new(number: FileNumber, rows: Rows) -> Self {
        let bytes = rows.values().map(|&value| row_bytes(value)).sum();
        let tombstones = rows.values().filter(|&&value| !value).count() as u64;
        Self { number, rows, bytes, tombstones }
    }

    fn shape(&self) -> TableShape<'_> {
        TableShape {
            number: self.number,
            bytes: self.bytes,
            blob_bytes: 0,
            rows: self.rows.len() as u64,
            tombstones: self.tombstones,
            keeps_tombstones: false,
            shadowed: 0,
            min: self.rows.first_key_value().expect("no table is empty").0,
            max: self.rows.last_key_value().expect("no table is empty").0,
            open: false,
            damaged: false,
            dead: false,
            stale: false,
            requested: false,
        }
    }
}

impl Play {
    pub fn new(options: Options) -> Self {
        let levels = vec![Vec::new(); crate::manifest::LEVELS];
        Self { levels, options, next_number: 1, usual: Flushed::default(), flushed: 0, compacted: 0 }
    }

    pub fn shape(&self) -> Shape<'_> {
        let levels = self.levels.iter().map(|tables| tables.iter().map(Played::shape).collect()).collect();
        Shape { levels, claims: &[], room: u64::MAX, level1_bytes: self.usual.level1_bytes(&self.options) }
    }

    pub fn held(&self) -> u64 {
        self.levels.iter().flatten().map(|table| table.bytes).sum()
    }

    fn write(&mut self, rows: Rows, level: usize) -> u64 {
        let below = self.levels[level + 1..].iter().find(|level| !level.is_empty());
        let ends = below.into_iter().flatten().map(|table| table.shape().max.to_vec()).collect();
        let mut cuts = Cuts::new(self.options.table_bytes, ends);
        let (mut tables, mut open, mut bytes, mut written) = (Vec::new(), Rows::new(), 0, 0);
        for (key, value) in rows {
            if cuts.is_end(bytes, &key) && bytes > 0 {
                tables.push(std::mem::take(&mut open));
                bytes = 0;
            }
            let row = row_bytes(value);
            bytes += row;
            written += row;
            open.insert(key, value);
        }
        tables.extend((!open.is_empty()).then_some(open));
        for rows in tables {
            self.levels[level].push(Played::new(FileNumber(self.next_number), rows));
            self.next_number += 1;
        }
        if level == 0 {
            self.levels[0].sort_by_key(|table| std::cmp::Reverse(table.number));
        } else {
            self.levels[level].sort_by(|a, b| a.shape().min.cmp(b.shape().min));
            let tables: Vec<TableShape<'_>> = self.levels[level].iter().map(Played::shape).collect();
            assert!(
                tables.windows(2).all(|pair| !pair[0].overlaps(&pair[1])),
                "tables of a level are disjoint"
            );
        }
        written
    }

    /// One flush reaches level 0.
    pub fn flush(&mut self, rows: Rows) {
        let written = self.write(rows, 0);
        self.flushed += written;
        self.usual.follow(written);
    }

    /// The next compaction, if one is due.
    pub fn compact(&mut self) -> Option<Pick> {
        let picked = pick(&self.shape(), &self.options)?;
        let mut taken = Vec::new();
        for (level, numbers) in [(picked.target, &picked.below), (picked.level, &picked.inputs)] {
            let is_taken = |table: &mut Played| numbers.contains(&table.number);
            let mut tables: Vec<Played> = self.levels[level].extract_if(.., is_taken).collect();
            tables.sort_by_key(|table| table.number);
            taken.extend(tables);
        }
        if picked.is_move {
            self.levels[picked.target].extend(taken);
            self.levels[picked.target].sort_by(|a, b| a.shape().min.cmp(b.shape().min));
            return Some(picked);
        }
        // Older tables first, so that newer versions replace theirs.
        let mut rows = Rows::new();
        taken.into_iter().for_each(|table| rows.extend(table.rows));
        let deeper = &self.levels[picked.target + 1..];
        let spans: Vec<_> = deeper.iter().flatten().map(Played::shape).collect();
        let is_bottom = |key: &[u8]| spans.iter().all(|table| *key < *table.min || *key > *table.max);
        rows.retain(|key, value| *value || !is_bottom(key));
        self.compacted += self.write(rows, picked.target);
        Some(picked)
    }
}

impl Display for Play {
    fn fmt(&self, out: &mut Formatter<'_>) -> std::fmt::Result {
        for (level, tables) in self.levels.iter().enumerate().filter(|(_, tables)| !tables.is_empty()) {
            write!(out, "    level {level}:")?;
            for table in tables {
                let row = |(key, is_value): (&Vec<u8>, &bool)| {
                    format!("{}{}", if *is_value { "" } else { "-" }, key.escape_ascii())
                };
                let rows: Vec<String> = table.rows.iter().map(row).collect();
                write!(out, "  {}[{}]", table.number.0, rows.join(" "))?;
            }
            writeln!(out)?;
        }
        Ok(())
    }
}

/// What is flushed, what is compacted then, and the levels after each.
#[test]
fn levels_before_and_after() {
    let options = Options {
        table_bytes: 4 * ROW_BYTES,
        level0_tables_compact: 3,
        level_growth: 4,
        ..Options::default()
    };
    let mut play = Play::new(options);
    let mut transcript = String::new();
    for (what, flushes) in [
        ("rows in order", &["a b c d", "e f g h", "i j k l", "m n o p"][..]),
        ("rows between them", &["a c e g i k m o", "b f j n q u", "d h l p r v", "s t w x y z"]),
        ("the same few rows", &["a b", "a b", "a b", "a b", "y z", "y z", "y z"]),
        ("deletions", &["-a -b -c -d -e -f -g -h", "-s -t -u -v -w -x -y -z"]),
    ] {
        writeln!(transcript, "{what}").unwrap();
        for flush in flushes {
            let row = |word: &str| (word.trim_start_matches('-').into(), !word.starts_with('-'));
            play.flush(flush.split(' ').map(row).collect());
            writeln!(transcript, "  flush {flush}\n{play}").unwrap();
            while let Some(pick) = play.compact() {
                let numbers = |numbers: &[FileNumber]| {
                    numbers.iter().map(|number| number.0.to_string()).collect::<Vec<_>>().join(" ")
                };
                let Pick { level, target, inputs, below, percent, .. } = &pick;
                let (inputs, below) = (numbers(inputs), numbers(below));
                let act = if pick.is_move { "move" } else { "merge" };
                writeln!(transcript, "  {act} {inputs} of level {level}, {percent} % full, into {target} with [{below}]\n{play}").unwrap();
            }
        }
    }
    crate::testing::assert_golden("compaction.txt", &transcript);
}

/// Bytes written for a byte flushed, and held for a byte of rows, when a set of rows takes `flushes` flushes and is
/// overwritten twice; in hundredths.
fn amplification(flushes: u64) -> (u64, u64) {
    let (rows, per_flush) = (flushes * 60, 60);
    let options = Options { table_bytes: per_flush * ROW_BYTES / 2, ..Options::default() };
    let (mut play, mut rng, mut held_max) = (Play::new(options), fastrand::Rng::with_seed(1), 0);
    let mut dirty = Rows::new();
    for number in 0..3 * rows {
        let number = if number < rows { number } else { rng.u64(..rows) };
        dirty.insert(crate::hash::hash_of(&number.to_le_bytes()).to_be_bytes().to_vec(), true);
        if dirty.len() as u64 == per_flush {
            play.flush(std::mem::take(&mut dirty));
            while play.compact().is_some() {}
            held_max = held_max.max(play.held());
        }
    }
    ((play.flushed + play.compacted) * 100 / play.flushed, held_max * 100 / (rows * ROW_BYTES))
}

/// A set ten times as large has one level more, and takes little more space.
#[test]
fn larger_sets_are_rewritten_little_more_often() {
    let figures = [16, 160].map(amplification);
    println!("written and held, in hundredths: {figures:?}");
    for ((write, space), (write_max, space_max)) in figures.into_iter().zip([(500, 135), (1_050, 118)]) {
        assert!(write <= write_max && space <= space_max, "{figures:?}");
    }
}
