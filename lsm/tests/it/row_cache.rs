//! Single rows in the cache: they are never stale, and have as much of it as they earn.

use std::collections::BTreeMap;

use pinion_lsm::{Cell, FlushPoint, Get, KeyRange, Options, OwnedCell, Probe, Timestamp, Tree, TreeId};
use pinion_testkit::disk::{Faults, SimDisk};
use pinion_wal::LogIndex;

use crate::disk::{World, key};

/// A tree, and every version that was put, by key and timestamp: whether it has a value.
struct Rows {
    world: World<SimDisk>,
    tree: Tree,
    model: BTreeMap<([u8; 8], u64), bool>,
    now: u64,
    rng: fastrand::Rng,
}

fn value(key: [u8; 8], at: u64) -> Vec<u8> {
    [key, at.to_le_bytes()].concat().repeat(6)
}

impl Rows {
    /// So many keys in tables, and an empty cache of so many bytes.
    fn new(seed: u64, keys: u64, cache_bytes: usize) -> Self {
        let mut world = World::with(SimDisk::new(seed, Faults::default()), "", Options::default());
        let (tree, _) = world.open().expect("a working disk");
        let mut rows =
            Self { world, tree, model: BTreeMap::new(), now: 0, rng: fastrand::Rng::with_seed(seed) };
        (0..keys).for_each(|number| rows.put(key(number), true));
        let flush_point = rows.flush_point();
        rows.tree.seal(flush_point);
        rows.world.run();
        [0, cache_bytes].into_iter().for_each(|bytes| rows.world.engine.cache().resize(bytes));
        rows
    }

    fn put(&mut self, key: [u8; 8], has_value: bool) {
        self.now += 1;
        let value = value(key, self.now);
        let cell = if has_value { Cell::Inline(&value) } else { Cell::Tombstone };
        self.tree.put(&key, Tree::hash(&key), Timestamp(self.now), cell);
        self.model.insert((key, self.now), has_value);
    }

    fn flush_point(&mut self) -> FlushPoint {
        self.now += 1;
        FlushPoint { index: LogIndex(self.now), ..FlushPoint::default() }
    }

    /// One of so many keys, each as likely as the inverse of its rank.
    fn skewed(&mut self, keys: u64) -> [u8; 8] {
        key((keys as f64).powf(self.rng.f64()) as u64 - 1)
    }

    fn expected(&self, key: [u8; 8], at: u64) -> Option<Vec<u8>> {
        let (&(_, at), has_value) = self.model.range((key, 0)..=(key, at)).next_back()?;
        has_value.then(|| value(key, at))
    }

    /// Begins a read: what is left of it if it needs the disk.
    fn ask(&self, key: [u8; 8], at: u64) -> Result<Option<Begun>, String> {
        let expected = self.expected(key, at);
        match self.tree.get(&key, Tree::hash(&key), Timestamp(at), |_, cell| cell.to_owned()) {
            Get::OnDisk(probe) => Ok(Some((probe, expected))),
            Get::Found(cell) => compare(Some(cell), expected).map(|()| None),
            Get::Absent => compare(None, expected).map(|()| None),
        }
    }

    /// Ends a read; nothing else goes on meanwhile.
    fn end(&mut self, (probe, expected): Begun) -> Result<(), String> {
        let World { disk, driver, .. } = &mut self.world;
        let found = pinion_io::disk::block_on(disk, driver, None, self.tree.read(probe));
        compare(found.map_err(|error| error.to_string())?.map(|(_, cell)| cell), expected)
    }

    /// The percentage of so many reads that needed the disk.
    fn missed(&mut self, reads: u64, mut key: impl FnMut(&mut Self) -> [u8; 8]) -> u64 {
        let mut misses = 0;
        for _ in 0..reads {
            let key = key(self);
            if let Some(begun) = self.ask(key, self.now).expect("the row is right") {
                misses += 1;
                self.end(begun).expect("the row is right");
            }
        }
        let cache = self.world.engine.cache().metrics();
        assert!(cache.used_bytes <= cache.budget_bytes, "{cache:?}");
        misses * 100 / reads
    }

    fn row_percent(&self) -> usize {
        let cache = self.world.engine.cache().metrics();
        cache.row_bytes * 100 / cache.budget_bytes
    }
}

/// A read that waits for the disk, and what it must find.
type Begun = (Probe, Option<Vec<u8>>);

fn compare(found: Option<OwnedCell>, expected: Option<Vec<u8>>) -> Result<(), String> {
    let found = found.filter(|cell| *cell != OwnedCell::Tombstone);
    let expected = expected.map(|value| OwnedCell::Inline(value.into()));
    if found == expected { Ok(()) } else { Err(format!("{found:?} instead of {expected:?}")) }
}

/// What goes wrong when popular rows are read, now and in the past, while they are written, flushed and excised.
pub(crate) fn stale_row(seed: u64) -> Option<String> {
    const KEYS: u64 = 3_000;
    let mut rows = Rows::new(seed, KEYS, 128 << 10);
    let mut begun = Vec::new();
    for _ in 0..20_000 {
        let key = rows.skewed(KEYS);
        let done = match rows.rng.u32(..1_000) {
            0..100 => {
                let has_value = rows.rng.u8(..8) > 0;
                rows.put(key, has_value);
                Ok(())
            }
            100..110 => {
                let flush_point = rows.flush_point();
                rows.tree.seal(flush_point);
                Ok(())
            }
            110 => {
                let (to, flush_point) =
                    (u64::from_be_bytes(key).saturating_add(1 << 58).to_be_bytes(), rows.flush_point());
                rows.tree.excise(KeyRange { from: &key, to: Some(&to) }, flush_point);
                rows.model.retain(|(other, _), _| !(key..to).contains(other));
                Ok(())
            }
            111..300 => {
                rows.world.step();
                Ok(())
            }
            300 => {
                rows.world.engine.cache().resize(rows.rng.usize(96..192) << 10);
                Ok(())
            }
            kind => {
                let back = if kind < 500 { rows.rng.u64(..100) } else { 0 };
                rows.ask(key, rows.now - back).and_then(|read| {
                    begun.extend(read);
                    if begun.len() < 8 {
                        return Ok(());
                    }
                    let read = begun.swap_remove(rows.rng.usize(..begun.len()));
                    rows.end(read)
                })
            }
        };
        if let Err(what) = done {
            return Some(format!("seed {seed}, at {}: {what}", rows.now));
        }
    }
    let hits = rows.tree.metrics().reads.row_hits;
    (hits < 100).then(|| format!("seed {seed}: only {hits} reads met a cached row"))
}

/// D3, D8: no cached row outlives a newer version, or its range.
#[test]
fn cached_rows_are_never_stale() {
    assert_eq!((1..=12).find_map(stale_row), None);
}

/// Popular keys that lie scattered give the cache to rows; reads of neighbours give it back to blocks.
#[test]
fn rows_have_as_much_of_the_cache_as_they_earn() {
    const KEYS: u64 = 100_000;
    let mut rows = Rows::new(1, KEYS, 3 << 20);
    rows.missed(200_000, |rows| rows.skewed(KEYS));
    let (missed, share) = (rows.missed(50_000, |rows| rows.skewed(KEYS)), rows.row_percent());
    assert!(missed <= 20 && share >= 40, "{missed} % were missed, rows have {share} %");

    let mut next = (0..KEYS).map(key).collect::<Vec<_>>();
    next.sort_unstable();
    let mut next = next.into_iter().cycle();
    rows.missed(2 * KEYS, |_| next.next().unwrap());
    assert!(rows.row_percent() <= 5, "rows have {} % beside reads of neighbours", rows.row_percent());
}

/// Where blocks hold most of the rows and all are read alike, a row that is cached twice is a loss.
#[test]
fn reads_without_favourites_leave_the_cache_to_blocks() {
    const KEYS: u64 = 30_000;
    let mut rows = Rows::new(2, KEYS, 3 << 20);
    let missed = rows.missed(200_000, |rows| key(rows.rng.u64(..KEYS)));
    assert!(
        missed <= 30 && rows.row_percent() <= 15,
        "{missed} % were missed, rows have {} %",
        rows.row_percent()
    );
}

#[test]
fn rows_borrow_unused_memory_and_return_it_before_a_block_is_evicted() {
    const KEYS: u64 = 30_000;
    let mut rows = Rows::new(4, KEYS, 32 << 20);
    let read_for_turns = |rows: &mut Rows, turns: u64| {
        let before = rows.tree.metrics().reads.row_hits;
        for _ in 0..turns {
            rows.missed(500, |rows| key(rows.rng.u64(..KEYS)));
            rows.world.engine.tick(pinion_io::Mono(0).plus_millis(rows.world.now));
        }
        (rows.tree.metrics().reads.row_hits - before) * 100 / (turns * 500)
    };
    read_for_turns(&mut rows, 400);
    let hit_percent = read_for_turns(&mut rows, 20);
    assert!(hit_percent >= 90 && rows.row_percent() <= 40, "{hit_percent} %, {} %", rows.row_percent());

    let before = rows.world.engine.cache().metrics();
    rows.world.engine.cache().resize((before.used_bytes - before.row_bytes) * 5 / 4);
    assert_eq!(rows.missed(20_000, |rows| key(rows.rng.u64(..KEYS))), 0);
    assert_eq!(rows.world.engine.cache().metrics().evicted, before.evicted);
}

/// O1: rows take nothing of the floor of another tree, and give way at once when the budget shrinks.
#[test]
fn rows_leave_floors_alone_and_follow_the_budget() {
    const KEYS: u64 = 50_000;
    let mut rows = Rows::new(3, KEYS, 2 << 20);
    let engine = rows.world.engine.clone();
    let (quiet, _) = rows.world.wait(engine.open_tree(TreeId(17))).unwrap();
    let keys: Vec<_> = (0..1_000).map(key).collect();
    for key in &keys {
        quiet.put(key, Tree::hash(key), Timestamp(1), Cell::Inline(&value(*key, 1)));
    }
    quiet.seal(FlushPoint { index: LogIndex(1), ..FlushPoint::default() });
    rows.world.run();
    keys.iter().for_each(|key| drop(rows.world.get(&quiet, key, 1)));
    rows.missed(100_000, |rows| rows.skewed(KEYS));
    assert!(rows.row_percent() >= 40, "rows have {} %", rows.row_percent());
    let is_cached =
        |key: &[u8; 8]| matches!(quiet.get(key, Tree::hash(key), Timestamp(1), |_, _| ()), Get::Found(()));
    assert!(keys.iter().all(is_cached));

    engine.cache().resize(512 << 10);
    rows.missed(1, |rows| rows.skewed(KEYS));
    assert!(engine.cache().metrics().meta_bytes > 0, "indexes and filters went for the sake of rows");
}

#[test]
fn blocks_bypass_the_cache_while_none_is_wanted_again() {
    const KEYS: u64 = 300_000;
    let mut rows = Rows::new(1, KEYS, 1_900 << 10);
    let mut sorted: Vec<_> = (0..KEYS).map(key).collect();
    sorted.sort_unstable();
    // How many of 2,000 reads do, of which so many in a row are of neighbours.
    let mut bypassed = |neighbours: usize| {
        let before = rows.world.engine.cache().metrics().bypassed;
        for _ in 0..2_000 / neighbours {
            for &key in &sorted[rows.rng.usize(..sorted.len() - neighbours)..][..neighbours] {
                if let Some(begun) = rows.ask(key, u64::MAX).unwrap() {
                    rows.end(begun).unwrap();
                }
            }
        }
        rows.world.engine.cache().metrics().bypassed - before
    };
    let seen = [1, 1, 2, 2].map(&mut bypassed);
    assert!(matches!(seen, [_, 1_500..2_000, 0..100, 0]), "{seen:?}");
}

#[test]
fn a_view_uses_cached_rows_only_while_its_tables_are_current() {
    const KEYS: u64 = 10_000;
    let mut rows = Rows::new(1, KEYS, 128 << 10);
    rows.missed(5_000, |rows| rows.skewed(KEYS));
    let (view, then, flush_point) = (rows.tree.view(Timestamp::MAX), rows.now, rows.flush_point());
    let seen = |key: [u8; 8]| view.get(&key, Tree::hash(&key), |at, _| at.0);
    let cached = Vec::from_iter((0..200).map(key).filter(|&key| matches!(rows.ask(key, then), Ok(None))));
    assert!(cached.len() > 100 && cached.iter().all(|&key| matches!(seen(key), Get::Found(_))));

    rows.tree.seal(flush_point);
    cached.iter().for_each(|&key| rows.put(key, true));
    let flush_point = rows.flush_point();
    rows.tree.seal(flush_point);
    rows.world.run();
    rows.missed(5_000, |rows| rows.skewed(KEYS));
    assert!(!cached.iter().any(|&key| matches!(seen(key), Get::Found(at) if at > then)));
}
