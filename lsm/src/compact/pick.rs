//! What to compact next: a pure function of the shape of a tree.
//!
//! In this order: tables without a needed row go; what lies too deep in level 0, or is too much below it, goes down, from the
//! most pressing level; tombstones go after the rows that they hide, where that frees much for what it reads; tables that are mostly
//! old versions are written anew; values leave blob
//! files that are full of garbage. A full compaction that the owner requested comes last.
//!
//! Compactions that run at the same time have no table in common, and their results do not overlap in a level. Of level 0
//! a table goes down only with the older ones that it overlaps.
//!
//! What the disk has no room for is passed over, and every pick begins with the most pressing again.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::shape::{Shape, Span, TableShape, Targets, overlapping, stack};
use crate::format::FileNumber;
use crate::options::Options;

/// A compaction for the sake of garbage frees at least this many in a hundred of the bytes that it reads.
const GARBAGE_PERCENT_MIN: u64 = 25;

/// What to merge into which level. While it runs, it claims its tables and the place of its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pick {
    pub level: usize,
    pub target: usize,
    /// Tables of `level`; those of level 0 newest first.
    pub inputs: Vec<FileNumber>,
    /// Tables of the target that overlap them.
    pub below: Vec<FileNumber>,
    /// First and last key of all of them.
    pub span: (Vec<u8>, Vec<u8>),
    /// Bytes of all of them.
    pub bytes: u64,
    /// The inputs go, and nothing comes instead.
    pub dead: bool,
    /// The only input goes down as it is.
    pub is_move: bool,
    /// It is for the space of blob files alone.
    pub stale: bool,
    /// Blob files whose values it writes anew.
    pub leaving: BTreeSet<FileNumber>,
    /// How full the level is.
    pub percent: u64,
}

impl Pick {
    pub fn has(&self, number: FileNumber) -> bool {
        self.inputs.contains(&number) || self.below.contains(&number)
    }
}

/// The most pressing compaction of a tree that is disjoint from those under way. Each of those asks for a level that is
/// fuller by a whole.
pub(crate) fn pick(shape: &Shape<'_>, options: &Options) -> Option<Pick> {
    let targets = shape.targets(options);
    let pick = pick_dead(shape)
        .or_else(|| pick_full(shape, &targets, options))
        .or_else(|| pick_garbage(shape, &targets))
        .or_else(|| pick_shadowed(shape))
        .or_else(|| pick_stale(shape))
        .or_else(|| pick_requested(shape, &targets));
    pick.filter(|pick| pick.percent / 100 > shape.claims.len() as u64)
}

fn pick_dead(shape: &Shape<'_>) -> Option<Pick> {
    let dead_of = |(level, tables): (usize, &Vec<TableShape<'_>>)| {
        let dead = tables.iter().filter(|table| table.dead && !shape.is_taken(table));
        let inputs: Vec<_> = dead.copied().collect();
        let merging = Merging { level, target: level, inputs, below: &[] };
        (!merging.inputs.is_empty()).then(|| Pick { dead: true, ..merging.pick(u64::MAX) })
    };
    shape.levels.iter().enumerate().find_map(dead_of)
}

fn pick_full(shape: &Shape<'_>, targets: &Targets, options: &Options) -> Option<Pick> {
    let runs = stack(shape.levels[0].iter().rev().copied());
    let percent = |level: usize| {
        if level == 0 {
            // Before it is full, and nothing more may be written, it goes before everything else.
            let is_nearly_full = runs.len() * 4 >= options.level0_tables_max * 3;
            let percent = runs.len() as u64 * 100 / options.level0_tables_compact as u64;
            return if is_nearly_full { u64::MAX } else { percent };
        }
        let staying = shape.levels[level].iter().filter(|table| !shape.is_taken(table));
        let bytes: u64 = staying.map(TableShape::weight_bytes).sum();
        bytes.saturating_mul(100) / targets.bytes[level].max(1)
    };
    let mut pressing: Vec<(u64, usize)> = (0..shape.levels.len() - 1)
        .map(|level| (percent(level), level))
        .filter(|&(percent, _)| percent >= 100)
        .collect();
    pressing.sort_by_key(|&(percent, level)| (Reverse(percent), level));
    let pick = pressing.into_iter().find_map(|(percent, level)| {
        let target = shape.below(level, targets);
        let merging = if level == 0 {
            let mut deep = runs[options.level0_tables_compact - 1..].iter().rev().flatten();
            deep.find_map(|top| column(shape, target, top))
        } else {
            cheapest(shape, level, target)
        };
        Some(merging?.pick(percent))
    });
    pick.or_else(|| {
        let many = shape.levels[0].len() >= options.level0_tables_compact;
        alone(shape, targets, runs.first().filter(|_| many)?)
    })
}

/// A table of level 0 that overlaps no other, as rows that come in order make them: it need not wait for more.
fn alone(shape: &Shape<'_>, targets: &Targets, lowest: &[TableShape<'_>]) -> Option<Pick> {
    let is_alone =
        |table: &&TableShape<'_>| shape.levels[1..].iter().all(|level| overlapping(level, *table).is_empty());
    let target = shape.below(0, targets);
    let mut alone = lowest.iter().filter(is_alone);
    alone.find_map(|table| Some(Merging::new(shape, 0, target, vec![*table])?.pick(100)))
}

/// The tables of level 0 that go down with `top`: the older ones under it, and others that cost nothing more.
fn column<'s>(shape: &'s Shape<'s>, target: usize, top: &TableShape<'_>) -> Option<Merging<'s>> {
    let tables = &shape.levels[0];
    let first = tables.iter().position(|table| table.number == top.number)?;
    let mut taken = vec![false; tables.len()];
    let mut span = (tables[first].min, tables[first].max);
    for (index, table) in tables.iter().enumerate().skip(first) {
        if table.overlaps(&span) {
            if table.damaged || shape.is_taken(table) {
                return None;
            }
            taken[index] = true;
            span = hull(span, table);
        }
    }
    let span = overlapping(&shape.levels[target], &span).iter().fold(span, hull);
    for (index, table) in tables.iter().enumerate().rev() {
        let fits = span.0 <= table.min && table.max <= span.1 && !table.damaged && !shape.is_taken(table);
        let mut older = (index + 1..tables.len()).filter(|&older| tables[older].overlaps(table));
        taken[index] |= fits && older.all(|older| taken[older]);
    }
    let inputs = tables.iter().zip(taken).filter_map(|(table, taken)| taken.then_some(*table));
    Merging::new(shape, 0, target, inputs.collect())
}

/// The table of a level that takes the least to be rewritten with it, for its size.
fn cheapest<'s>(shape: &'s Shape<'s>, level: usize, target: usize) -> Option<Merging<'s>> {
    let tables = shape.levels[level].iter();
    let mergings = tables.filter_map(|table| Merging::new(shape, level, target, vec![*table]));
    mergings
        .min_by_key(|merging| merging.bytes().saturating_mul(1_000) / merging.inputs[0].weight_bytes().max(1))
}

/// For each selected table, from the top level on: the merge that moves it down, or rewrites it in the last level.
fn downwards<'s>(
    shape: &'s Shape<'s>,
    targets: &'s Targets,
    is_selected: fn(&TableShape<'_>) -> bool,
) -> impl Iterator<Item = Merging<'s>> {
    let last = shape.levels.len() - 1;
    shape.levels.iter().enumerate().flat_map(move |(level, tables)| {
        let target = if level == last { last } else { shape.below(level, targets) };
        tables.iter().filter(move |table| is_selected(table)).filter_map(move |table| match level {
            0 => column(shape, target, table),
            _ => Merging::new(shape, level, target, vec![*table]),
        })
    })
}

/// The next step of a full compaction.
fn pick_requested(shape: &Shape<'_>, targets: &Targets) -> Option<Pick> {
    Some(downwards(shape, targets, |table| table.requested).next()?.pick(100))
}

/// The compaction that frees most for what it reads, if that is enough.
fn pick_garbage(shape: &Shape<'_>, targets: &Targets) -> Option<Pick> {
    let mergings = downwards(shape, targets, |table| table.tombstones > 0);
    let judged = mergings.map(|merging| (merging.garbage_percent(), merging));
    let (_, merging) =
        judged.filter(|(percent, _)| *percent >= GARBAGE_PERCENT_MIN).max_by_key(|(percent, _)| *percent)?;
    Some(merging.pick(100))
}

/// A table that stays where it is, and loses half of its rows or more. Level 0 is small, and its order is that of its files.
fn pick_shadowed(shape: &Shape<'_>) -> Option<Pick> {
    let is_due = |table: &&TableShape<'_>| table.shadowed >= table.rows.div_ceil(2);
    let mut levels = shape.levels.iter().enumerate().skip(1);
    let merging = levels.find_map(|(level, tables)| {
        tables.iter().filter(is_due).find_map(|table| Merging::new(shape, level, level, vec![*table]))
    });
    Some(merging?.pick(100))
}

/// A table that stays where it is, and lets go of its blob files.
fn pick_stale(shape: &Shape<'_>) -> Option<Pick> {
    let mergings = shape.levels.iter().enumerate().flat_map(|(level, tables)| {
        let stale = tables.iter().filter(|table| table.stale);
        stale.filter_map(move |table| Merging::new(shape, level, level, vec![*table]))
    });
    mergings.map(|merging| Pick { stale: true, ..merging.pick(100) }).next()
}

/// Tables of a level, with those of the target that they overlap.
struct Merging<'s> {
    level: usize,
    target: usize,
    inputs: Vec<TableShape<'s>>,
    below: &'s [TableShape<'s>],
}

impl<'s> Merging<'s> {
    /// Of as many inputs as there is room for. None if a table is damaged or taken, or if another result comes to the same
    /// place.
    fn new(shape: &'s Shape<'s>, level: usize, target: usize, inputs: Vec<TableShape<'s>>) -> Option<Self> {
        let mut merging = Self { level, target, inputs, below: &[] };
        if level < target {
            merging.below = overlapping(&shape.levels[target], &merging.span());
        }
        let span = merging.span();
        let is_crossed =
            |claim: &Pick| claim.target == target && span.overlaps(&(&*claim.span.0, &*claim.span.1));
        let is_free = merging.tables().all(|table| !table.damaged && !shape.is_taken(table));
        if !is_free || shape.claims.iter().any(is_crossed) {
            return None;
        }
        if merging.is_move() || merging.bytes() <= shape.room {
            return Some(merging);
        }
        // Half as many, the older ones, since newer rows stay above older ones. Only of level 0 there are several.
        let older = merging.inputs.split_off(merging.inputs.len().div_ceil(2));
        if older.is_empty() { None } else { Self::new(shape, level, target, older) }
    }

    fn is_move(&self) -> bool {
        self.inputs.len() == 1 && self.below.is_empty() && self.level < self.target
    }

    fn tables(&self) -> impl Iterator<Item = &TableShape<'s>> {
        self.inputs.iter().chain(self.below)
    }

    fn span(&self) -> (&'s [u8], &'s [u8]) {
        let first = &self.inputs[0];
        self.tables().fold((first.min, first.max), hull)
    }

    fn bytes(&self) -> u64 {
        self.tables().map(|table| table.bytes).sum()
    }

    /// How many in a hundred of its bytes go if each tombstone hides a row of the target.
    fn garbage_percent(&self) -> u64 {
        let sum =
            |tables: &[TableShape<'_>], of: fn(&TableShape<'_>) -> u64| tables.iter().map(of).sum::<u64>();
        let (bytes, rows) = (sum(&self.inputs, |table| table.bytes), sum(&self.inputs, |table| table.rows));
        let (bytes_below, rows_below) =
            (sum(self.below, |table| table.bytes), sum(self.below, |table| table.rows));
        let tombstones = sum(&self.inputs, |table| table.tombstones);
        let dropped = sum(&self.inputs, |table| if table.keeps_tombstones { 0 } else { table.tombstones });
        let share =
            |bytes: u64, part: u64, of: u64| u128::from(bytes) * u128::from(part) / u128::from(of.max(1));
        let gone = share(bytes, dropped, rows) + share(bytes_below, tombstones.min(rows_below), rows_below);
        u64::try_from(gone * 100 / u128::from((bytes + bytes_below).max(1))).expect("a part of a whole")
    }

    fn pick(&self, percent: u64) -> Pick {
        let numbers = |tables: &[TableShape<'_>]| tables.iter().map(|table| table.number).collect();
        let (min, max) = self.span();
        Pick {
            level: self.level,
            target: self.target,
            inputs: numbers(&self.inputs),
            below: numbers(self.below),
            span: (min.to_vec(), max.to_vec()),
            bytes: self.bytes(),
            dead: false,
            is_move: self.is_move(),
            stale: false,
            leaving: BTreeSet::new(),
            percent,
        }
    }
}

fn hull<'s>(span: (&'s [u8], &'s [u8]), table: &TableShape<'s>) -> (&'s [u8], &'s [u8]) {
    (span.0.min(table.min), span.1.max(table.max))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table as text: `number:first-last`, 10 rows of a byte; `!` marks damage, `~` death, `^` tombstones throughout, `*` values
    /// that are worth writing anew, `%` old versions by half, `^^` tombstones that must stay, `?` a requested rewrite.
    fn table(word: &str) -> TableShape<'_> {
        let (number, keys) = word.trim_end_matches(['!', '~', '^', '*', '%', '?']).split_once(':').unwrap();
        let (min, max) = keys.split_once('-').unwrap();
        TableShape {
            number: FileNumber(number.parse().unwrap()),
            bytes: 10,
            blob_bytes: 0,
            rows: 10,
            tombstones: if word.contains('^') { 10 } else { 0 },
            keeps_tombstones: word.ends_with("^^"),
            shadowed: if word.ends_with('%') { 5 } else { 4 },
            min: min.as_bytes(),
            max: max.as_bytes(),
            open: false,
            damaged: word.contains('!'),
            dead: word.ends_with('~'),
            stale: word.ends_with('*'),
            requested: word.ends_with('?'),
        }
    }

    /// Levels as text, parted by `|`.
    fn levels(text: &str) -> Vec<Vec<TableShape<'_>>> {
        text.split('|').map(|level| level.split_whitespace().map(table).collect()).collect()
    }

    fn shape<'a>(text: &'a str, claims: &'a [Pick]) -> Shape<'a> {
        Shape { levels: levels(text), claims, room: u64::MAX, level1_bytes: Some(20) }
    }

    fn options() -> Options {
        Options { level0_tables_compact: 2, level_growth: 2, ..Options::default() }
    }

    fn text(pick: &Pick) -> String {
        let numbers =
            |numbers: &[FileNumber]| numbers.iter().map(|n| n.0.to_string()).collect::<Vec<_>>().join(",");
        let below = if pick.dead { "nothing".to_owned() } else { numbers(&pick.below) };
        format!("{}>{}: {} + {below}", pick.level, pick.target, numbers(&pick.inputs))
    }

    /// D6: what does not fit the disk is compacted in parts, from the oldest table on, with what lies below it; or something
    /// else is.
    #[test]
    fn what_is_picked_fits_the_disk() {
        let deep = "5:a-z 4:a-c 3:d-f 2:d-e 1:a-b| |6:a-b 7:c-c 8:d-d 9:x-z";
        let apart = "4:a-d 3:x-y 2:a-d 1:x-y| |5:a-a 6:b-b 7:c-d 8:x-z";
        for (tables, room, expected) in [
            (deep, 90, "0>2: 5,4,3,2,1 + 6,7,8,9"),
            (deep, 89, "0>2: 2,1 + 6,7,8"),
            (deep, 49, "0>2: 1 + 6"),
            (deep, 19, ""),
            (apart, 50, "0>2: 4,2 + 5,6,7"),
            (apart, 39, "0>2: 3,1 + 8"),
            ("3:a-z 2:a-z 1:a-z|4:a-b 5:c-d 6:e-f|7:a-b 8:c-d 9:e-f 10:g-h 11:i-j", 39, "1>2: 4 + 7"),
            // A move takes no room.
            ("3:a-z 2:a-z 1:a-z|4:a-b 5:c-d 6:e-f|7:a-b 8:c-d 9:g-h 10:i-j 11:k-l", 0, "1>2: 6 + "),
        ] {
            let found = pick(&Shape { room, level1_bytes: Some(40), ..shape(tables, &[]) }, &options());
            assert_eq!(found.as_ref().map_or_else(String::new, text), expected, "{tables}, room for {room}");
        }
    }

    /// How large levels should be is known from the first flush on: an opening moves nothing.
    #[test]
    fn levels_are_left_alone_until_a_flush() {
        for (tables, before, after) in [
            ("|5:a-b 6:c-d| ", "", "1>2: 5 + "),
            ("2:a-b 1:a-f|5:a-b|8:a-a 9:b-b 10:d-d", "0>1: 2,1 + 5", "0>1: 2,1 + 5"),
            ("2:a-b 1:a-f| |8:a-a 9:b-b", "0>2: 2,1 + 8,9", "0>2: 2,1 + 8,9"),
        ] {
            for (level1_bytes, expected) in [(None, before), (Some(20), after)] {
                let found = pick(&Shape { level1_bytes, ..shape(tables, &[]) }, &options());
                assert_eq!(found.as_ref().map_or_else(String::new, text), expected, "{tables}");
            }
        }
    }

    #[test]
    fn a_level_without_room_for_a_table_is_passed_over() {
        let shape = shape("2:a-b 1:a-f| |8:a-a 9:b-b 10:d-d", &[]);
        for (level_growth, table_bytes, target) in [(3, 100, 1), (4, 100, 2), (4, 14, 1)] {
            let found = pick(&shape, &Options { level_growth, table_bytes, ..options() }).unwrap();
            assert_eq!(found.target, target, "growth {level_growth}, tables of {table_bytes}");
        }
    }

    /// Each of several at a time is disjoint from the others, and asks for a level that is fuller.
    #[test]
    fn compactions_at_the_same_time_are_disjoint() {
        let level0 = |top: u32| {
            (0..top).rev().flat_map(|flush| ["a-c", "d-f", "g-i", "x-z"].map(|span| (flush, span)))
        };
        for (depth, count) in [(1, 0), (2, 1), (3, 1), (4, 2), (7, 3), (40, 4)] {
            let tables = level0(depth).enumerate().map(|(at, (_, span))| format!("{}:{span}", 1_000 - at));
            let text = tables.collect::<Vec<_>>().join(" ") + "| |5:a-b 6:e-g 7:x-x";
            let mut claims: Vec<Pick> = Vec::new();
            while let Some(next) = pick(&shape(&text, &claims), &options()) {
                claims.push(next);
            }
            assert_eq!(
                claims.len(),
                count,
                "{depth} deep: {:?}",
                claims.iter().map(self::text).collect::<Vec<_>>()
            );
            for (index, claim) in claims.iter().enumerate() {
                for other in &claims[..index] {
                    assert!(
                        claim.span.0 > other.span.1 || claim.span.1 < other.span.0,
                        "{claim:?} and {other:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn shapes_and_what_is_picked_of_them() {
        let mut wrong = Vec::new();
        for (tables, expected) in [
            ("| |", ""),
            ("1:a-z| |", ""),
            // Tables that overlap nothing move.
            ("2:a-c 1:d-f| |", "0>2: 2 + "),
            ("2:a-c 1:d-f| |6:a-a 7:g-h", "0>2: 1 + "),
            ("2:a-c 1:d-f| |6:a-a 7:e-h", ""),
            // Where two may hold a key they go down, with the older ones under them and those that cost nothing more.
            ("2:a-d 1:c-f| |6:e-e 7:g-h", "0>2: 2,1 + 6"),
            ("4:a-b 3:x-z 2:b-c 1:x-y| |6:a-c 7:x-z", "0>2: 4,2 + 6"),
            ("4:a-b 3:x-z 2:b-c 1:x-y| |6:a-z", "0>2: 4,3,2,1 + 6"),
            ("3:a-b 2:b-c 1:f-g| |6:a-d 7:e-h", "0>2: 3,2 + 6"),
            // A level that is not in use is emptied.
            ("|5:a-b 6:c-d| ", "1>2: 5 + "),
            ("2:a-d 1:c-f|5:a-b| ", "1>2: 5 + "),
            // Level 1 may have half the bytes of the last one: what takes least with it goes first.
            ("|5:a-b 6:c-d|8:a-a 9:b-b 10:d-d", "1>2: 6 + 10"),
            ("|5:a-b|8:a-a 9:b-b 10:d-d", ""),
            ("2:a-b 1:a-f|5:a-b|8:a-a 9:b-b 10:d-d", "0>1: 2,1 + 5"),
            // Damage stops what would need the damaged table, and nothing else.
            ("2:a-d 1:c-f!| |5:a-b", ""),
            ("2:a-d 1:c-f| |5:a-c!", ""),
            ("2:a-d 1:c-f| |5:a-b!", "0>2: 1 + "),
            ("4:a-b 3:x-z 2:b-c! 1:x-y| |6:a-c 7:x-z", "0>2: 3,1 + 7"),
            ("|5:a-b 6:c-d|8:a-a 9:b-b 10:d-d!", "1>2: 5 + 8,9"),
            // What is dead goes first, level by level, from the last level too.
            ("2:a-c 1:d-f~|5:a-b!~ 6:c-d 7:e-f~|", "0>0: 1 + nothing"),
            ("2:a-c|5:a-b!~ 6:c-d 7:e-f~|", "1>1: 5,7 + nothing"),
            ("| |8:a-b~", "2>2: 8 + nothing"),
            // Tombstones go after what they hide, and then themselves, but not for little.
            ("1:a-b^| |8:a-b 9:c-d", "0>2: 1 + 8"),
            ("|1:a-z^|2:a-a 3:b-b 4:c-c 5:d-d 6:e-e 7:f-f 8:g-g 9:h-h", ""),
            ("| |8:a-b^ 9:c-d", "2>2: 8 + "),
            // Tombstones that must stay still remove what they hide.
            ("1:a-b^^| |8:a-b 9:c-d", "0>2: 1 + 8"),
            ("| |8:a-b^^ 9:c-d", ""),
            // Old versions go where they are, but not in level 0.
            ("1:a-b%| |8:a-b!% 9:c-d%", "2>2: 9 + "),
            // Values leave full blob files last; their table stays where it is.
            ("| |8:a-b 9:c-d*", "2>2: 9 + "),
            ("| |8:a-b!* 9:c-d*", "2>2: 9 + "),
            ("1:a-b^| |8:a-b* 9:c-d", "0>2: 1 + 8"),
            // A full compaction works from the top down, and skips damaged tables.
            ("1:a-b?| |8:a-b? 9:c-d?", "0>2: 1 + 8"),
            ("1:a-b| |8:a-b!? 9:c-d?", "2>2: 9 + "),
        ] {
            let found = pick(&shape(tables, &[]), &options());
            let found = found.as_ref().map_or_else(String::new, text);
            if found != expected {
                wrong.push(format!("{tables}: {found:?} instead of {expected:?}"));
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }
}
