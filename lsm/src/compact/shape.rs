//! The shape of a tree: what picking looks at, and nothing else.

use super::pick::Pick;
use crate::format::FileNumber;
use crate::options::Options;

/// A table, as far as picking cares.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TableShape<'a> {
    pub number: FileNumber,
    pub bytes: u64,
    /// Bytes of the values in blob files that it refers to.
    pub blob_bytes: u64,
    pub rows: u64,
    /// Tombstones that nobody needs once they have reached the rows that they hide.
    pub tombstones: u64,
    /// Whether its tombstones outlive a compaction, because they are above the tombstone horizon.
    pub keeps_tombstones: bool,
    /// Versions that nobody sees any more, for a newer one in the same table.
    pub shadowed: u64,
    pub min: &'a [u8],
    pub max: &'a [u8],
    /// It ends before `max`, not with it.
    pub open: bool,
    /// Damaged tables are left alone, and everything that would have to move with them.
    pub damaged: bool,
    /// No row of it is needed: it goes unread, damaged or not.
    pub dead: bool,
    /// It is worth writing anew where it is, for the space that its blob files give back then.
    pub stale: bool,
    /// A full compaction has yet to rewrite it.
    pub requested: bool,
}

impl TableShape<'_> {
    /// What it counts in the size of its level: large values hide large ones, wherever they stand.
    pub const fn weight_bytes(&self) -> u64 {
        self.bytes + self.blob_bytes
    }
}

/// The tables of a tree by level, those of level 0 newest first, the others by key; and the compactions under way.
#[derive(Clone, Debug)]
pub(crate) struct Shape<'a> {
    pub levels: Vec<Vec<TableShape<'a>>>,
    pub claims: &'a [Pick],
    /// Bytes that a compaction may write.
    pub room: u64,
    /// Level 0 is compacted into a level of at most so many bytes, if that has room for a table. None before a first flush.
    pub level1_bytes: Option<u64>,
}

/// What flushes of a tree write, as far as its levels care. Not stored: it is learnt anew after each opening.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flushed {
    usual_bytes: Option<u64>,
}

impl Flushed {
    /// Follows the files of one more flush by a quarter of the way.
    pub fn follow(&mut self, bytes: u64) {
        self.usual_bytes = Some(self.usual_bytes.map_or(bytes, |usual| usual - usual / 4 + bytes / 4));
    }

    /// Twice what level 0 holds when it is compacted: about where a tree writes least, in the model of `play.rs`.
    pub fn level1_bytes(self, options: &Options) -> Option<u64> {
        Some(self.usual_bytes? * options.level0_tables_compact as u64 * 2)
    }
}

/// A span of keys with its first and last one, or the key behind the last.
pub(crate) trait Span {
    fn min(&self) -> &[u8];
    fn max(&self) -> &[u8];

    /// Whether `key` lies behind all of it.
    fn ends_before(&self, key: &[u8]) -> bool {
        *self.max() < *key
    }

    fn overlaps(&self, other: &impl Span) -> bool {
        !self.ends_before(other.min()) && !other.ends_before(self.min())
    }
}

impl Span for TableShape<'_> {
    fn min(&self) -> &[u8] {
        self.min
    }

    fn max(&self) -> &[u8] {
        self.max
    }

    fn ends_before(&self, key: &[u8]) -> bool {
        *self.max < *key || self.open && self.max == key
    }
}

impl Span for (&[u8], &[u8]) {
    fn min(&self) -> &[u8] {
        self.0
    }

    fn max(&self) -> &[u8] {
        self.1
    }
}

/// Those of a sorted run that overlap a span.
pub(crate) fn overlapping<'r, T: Span>(run: &'r [T], span: &impl Span) -> &'r [T] {
    let start = run.partition_point(|table| table.ends_before(span.min()));
    let count = run[start..].partition_point(|table| !span.ends_before(table.min()));
    &run[start..start + count]
}

/// Stacks tables that come oldest first: each lies above all older ones that it overlaps, as low as that allows. Each run is
/// disjoint and in the order of its keys; the oldest comes first.
pub(crate) fn stack<T: Span>(oldest_first: impl Iterator<Item = T>) -> Vec<Vec<T>> {
    let mut runs: Vec<Vec<T>> = Vec::new();
    for table in oldest_first {
        let above =
            runs.iter().rposition(|run| !overlapping(run, &table).is_empty()).map_or(0, |under| under + 1);
        if above == runs.len() {
            runs.push(Vec::new());
        }
        let place = runs[above].partition_point(|other| other.ends_before(table.min()));
        runs[above].insert(place, table);
    }
    runs
}

/// How large levels should be, derived from the largest: it is the last one in the end, and each above it a growth smaller,
/// up to one of at most `level1_bytes`, or the last that has room for a table. So nearly all rows lie in the last level, and
/// what they supersede takes little space. The levels between level 0 and the first of these stay empty.
/// Before a first flush no level has a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Targets {
    /// The first level below level 0 that is in use.
    pub base: usize,
    /// Bytes by level; the last one has no limit.
    pub bytes: Vec<u64>,
}

impl Shape<'_> {
    pub fn targets(&self, options: &Options) -> Targets {
        let last = self.levels.len() - 1;
        let bytes_of = |tables: &Vec<TableShape<'_>>| tables.iter().map(TableShape::weight_bytes).sum();
        let mut level_bytes: u64 = self.levels[1..].iter().map(bytes_of).max().unwrap_or(0);
        let Some(level1_bytes) = self.level1_bytes else {
            return Targets { base: last, bytes: vec![u64::MAX; self.levels.len()] };
        };
        let mut bytes = vec![0; self.levels.len()];
        bytes[last] = u64::MAX;
        let mut base = last;
        // Tables go down whole, and have half of `table_bytes` or all that level 0 held. A level without room for one would only pass
        // them on, written once more. Yet under long overwrites it gathers rows while level 0 presses: a level of 15 MB spared a quarter
        // of the writes there, one of 10 MB a twentieth, and either cost a fill a third more.
        let least_bytes = (level1_bytes / 2).min(options.table_bytes / 3);
        while level_bytes > level1_bytes && level_bytes / options.level_growth >= least_bytes && base > 1 {
            base -= 1;
            level_bytes /= options.level_growth;
            bytes[base] = level_bytes;
        }
        Targets { base, bytes }
    }

    /// Where tables of `level` go: never past older rows, nor past those that are on their way.
    pub fn below(&self, level: usize, targets: &Targets) -> usize {
        let is_used = |&below: &usize| {
            below >= targets.base
                || !self.levels[below].is_empty()
                || self.claims.iter().any(|claim| claim.target == below)
        };
        (level + 1..self.levels.len()).find(is_used).expect("the last level is in use")
    }

    pub fn is_taken(&self, table: &TableShape<'_>) -> bool {
        self.claims.iter().any(|claim| claim.has(table.number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_lie_above_the_older_ones_that_they_overlap() {
        let spans = ["ac", "df", "gk", "bd", "hi", "xz", "ad", "lm"];
        let spans = spans.iter().map(|span| span.as_bytes().split_at(1));
        let runs = stack(spans);
        let text = |run: &Vec<(&[u8], &[u8])>| {
            let words = run.iter().map(|(min, max)| String::from_utf8([*min, *max].concat()).unwrap());
            words.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(runs.iter().map(text).collect::<Vec<_>>(), ["ac df gk lm xz", "bd hi", "ad"]);
    }

    #[test]
    fn targets_follow_the_largest_level() {
        let options = Options { level_growth: 10, ..Options::default() };
        let targets = |bytes: &[u64]| {
            let level = |&bytes: &u64| {
                let table = TableShape {
                    number: FileNumber(1),
                    bytes,
                    blob_bytes: 0,
                    rows: 1,
                    tombstones: 0,
                    keeps_tombstones: false,
                    shadowed: 0,
                    min: b"a",
                    max: b"b",
                    open: false,
                    damaged: false,
                    dead: false,
                    stale: false,
                    requested: false,
                };
                vec![table]
            };
            let levels = bytes.iter().map(level).collect();
            let shape = Shape { levels, claims: &[], room: u64::MAX, level1_bytes: Some(100) };
            let Targets { base, bytes } = shape.targets(&options);
            (base, bytes[..bytes.len() - 1].to_vec())
        };
        assert_eq!(targets(&[900, 0, 0, 0, 0]), (4, vec![0, 0, 0, 0]), "level 0 does not count");
        assert_eq!(targets(&[0, 0, 0, 0, 100]), (4, vec![0, 0, 0, 0]));
        assert_eq!(targets(&[0, 0, 0, 5, 1_000]), (3, vec![0, 0, 0, 100]));
        assert_eq!(targets(&[0, 0, 0, 5, 2_000]), (3, vec![0, 0, 0, 200]), "20 would hold no table");
        assert_eq!(targets(&[0, 0, 0, 5, 5_000]), (2, vec![0, 0, 50, 500]));
        assert_eq!(targets(&[0, 5_000, 7, 0, 0]), (2, vec![0, 0, 50, 500]), "as written before");
        assert_eq!(targets(&[0, 0, 0, 0, 9_000_000]), (1, vec![0, 9_000, 90_000, 900_000]));
    }
}
