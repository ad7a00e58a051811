//! The pool: its rows are never stale, it stays within its budget, and hot rows stay in it.

use std::collections::BTreeMap;
use std::ops::Bound;

use pinion_io::Mono;
use pinion_io::disk::block_on;
use pinion_lsm::{
    Cell, Cursor, FlushPoint, Get, KeyRange, Options, OwnedCell, Probe, Resident, ResidentElements,
    Timestamp, Tree, View,
};
use pinion_testkit::disk::{Faults, SimDisk};
use pinion_testkit::seeds::Seeds;
use pinion_wal::LogIndex;

use crate::disk::World;

/// The length of the value of each version, by key and timestamp. A tombstone has none.
type Model = BTreeMap<Vec<u8>, BTreeMap<u64, Option<usize>>>;

/// A tree, and every version that was put.
struct Rows {
    world: World<SimDisk>,
    tree: Tree,
    model: Model,
    now: u64,
    rng: fastrand::Rng,
}

fn head(number: u64) -> Vec<u8> {
    [&[1, 0][..], &pinion_lsm::hash_of(&number.to_le_bytes()).to_be_bytes()].concat()
}

fn prefix(object: u64, generation: u64) -> Vec<u8> {
    [&[0x81][..], &head(object)[1..], b"key\0\x01", &generation.to_be_bytes()].concat()
}

/// Names in hash order, dense ones, and some that differ only at their end.
fn name(number: u64) -> Vec<u8> {
    match number % 4 {
        0 | 1 => [&[0][..], &head(number)[2..]].concat(),
        2 => [&[1][..], &(number / 4).to_be_bytes()].concat(),
        _ => [&[2; 20][..], &number.to_be_bytes()].concat(),
    }
}

fn value(key: &[u8], at: u64, len: usize) -> Vec<u8> {
    let mut value = (pinion_lsm::hash_of(key) ^ at).to_le_bytes().repeat(len.div_ceil(8));
    value.truncate(len);
    value
}

fn expected(model: &Model, key: &[u8], at: u64) -> Option<Vec<u8>> {
    let (&at, len) = model.get(key)?.range(..=at).next_back()?;
    len.map(|len| value(key, at, len))
}

/// The visible rows from `from` on that begin with `prefix`.
fn expected_rows<'m>(
    model: &'m Model,
    (prefix, from): (&'m [u8], Bound<&[u8]>),
    at: u64,
) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + use<'m> {
    let keys =
        model.range::<[u8], _>((from, Bound::Unbounded)).take_while(move |(key, _)| key.starts_with(prefix));
    keys.filter_map(move |(key, _)| Some((key.clone(), expected(model, key, at)?)))
}

fn same<T: PartialEq + std::fmt::Debug>(found: T, expected: T) -> Result<(), String> {
    if found == expected {
        Ok(())
    } else {
        Err(format!("{:.200} instead of {:.200}", format!("{found:?}"), format!("{expected:?}")))
    }
}

fn live(cell: Cell<'_>) -> Option<Vec<u8>> {
    (cell != Cell::Tombstone).then(|| cell.bytes().to_vec())
}

/// A read that waits for the disk, and what it must find.
type Begun = (Probe, Option<Vec<u8>>);

fn begin(got: Get<Option<Vec<u8>>>, expected: Option<Vec<u8>>) -> Result<Option<Begun>, String> {
    match got {
        Get::OnDisk(probe) => Ok(Some((probe, expected))),
        Get::Found(found) => same(found, expected).map(|()| None),
        Get::Absent => same(None, expected).map(|()| None),
    }
}

/// Compares a scan of a resident object with the model. Returns whether the object was complete.
fn check_scan(elements: &ResidentElements, model: &Model, prefix: &[u8], at: u64) -> Result<bool, String> {
    let mut found = Vec::new();
    let result = elements.scan(prefix, b"", |name, cell| {
        found.extend(live(cell).map(|value| ([prefix, name].concat(), value)));
        true
    });
    let expected = expected_rows(model, (prefix, Bound::Included(prefix)), at).collect();
    if result == Resident::Unknown {
        same(found, Vec::new()).map(|()| false)
    } else {
        same(found, expected).map(|()| true)
    }
}

impl Rows {
    fn new(seed: u64, pool_bytes: usize, cache_bytes: usize) -> Self {
        let options = Options { pool_bytes, ..Options::default() };
        let mut world = World::with(SimDisk::new(seed, Faults::default()), "", options);
        let (tree, _) = world.open().expect("a working disk");
        world.engine.cache().resize(cache_bytes);
        world.engine.set_pool_bytes(pool_bytes);
        world.engine.load_trees(pool_bytes);
        Self { world, tree, model: Model::new(), now: 0, rng: fastrand::Rng::with_seed(seed) }
    }

    /// The same with so many heads in its tables, and none in memory.
    fn cold(keys: u64, pool_bytes: usize, cache_bytes: usize) -> Self {
        let mut rows = Self::new(1, 0, cache_bytes);
        (0..keys).for_each(|number| rows.put(head(number), Some(96), true));
        rows.flush();
        rows.world.engine.set_pool_bytes(pool_bytes);
        rows
    }

    fn put(&mut self, key: Vec<u8>, len: Option<usize>, may_overwrite: bool) {
        self.now += 1;
        let value = len.map(|len| value(&key, self.now, len));
        let cell = value.as_deref().map_or(Cell::Tombstone, Cell::Inline);
        self.tree.write(&key, Tree::hash(&key), Timestamp(self.now), cell, may_overwrite);
        self.model.entry(key).or_default().insert(self.now, len);
    }

    fn flush_point(&mut self) -> FlushPoint {
        self.now += 1;
        FlushPoint { index: LogIndex(self.now), ..FlushPoint::default() }
    }

    fn flush(&mut self) {
        let flush_point = self.flush_point();
        self.tree.seal(flush_point);
        self.world.run();
    }

    fn tick(&self) {
        self.world.engine.tick(Mono(0).plus_millis(self.world.now));
    }

    /// One of so many numbers, each as likely as the inverse of its rank.
    fn skewed(&mut self, numbers: u64) -> u64 {
        (numbers as f64).powf(self.rng.f64()) as u64 - 1
    }

    fn ask(&self, key: &[u8], at: u64) -> Result<Option<Begun>, String> {
        begin(
            self.tree.get(key, Tree::hash(key), Timestamp(at), |_, cell| live(cell)),
            expected(&self.model, key, at),
        )
    }

    /// Ends a read. Nothing else goes on meanwhile.
    fn end(&mut self, (probe, expected): Begun) -> Result<(), String> {
        let World { disk, driver, .. } = &mut self.world;
        let found = block_on(disk, driver, None, self.tree.read(probe)).map_err(|error| error.to_string())?;
        same(found.as_ref().map(|(_, cell)| cell).map(OwnedCell::borrow).and_then(live), expected)
    }

    /// The percentage of so many reads of heads that needed the disk.
    fn missed(&mut self, reads: u64, mut number: impl FnMut(&mut Self) -> u64) -> u64 {
        let mut misses = 0;
        for read in 0..reads {
            let key = head(number(self));
            if let Some(begun) = self.ask(&key, self.now).expect("the row is right") {
                misses += 1;
                self.end(begun).expect("the row is right");
            }
            if read % 16 == 0 {
                self.tick();
            }
        }
        misses * 100 / reads
    }

    fn used_bytes(&self) -> usize {
        self.world.engine.pool_metrics().resident_bytes + self.world.engine.cache().metrics().used_bytes
    }
}

/// A view that stays open, with a cursor and the key that this has returned last.
struct Held {
    view: View,
    at: u64,
    /// The model from before an excision.
    model: Option<Model>,
    cursor: Cursor,
    prefix: Vec<u8>,
    last: Option<Vec<u8>>,
}

/// Random writes, reads now and in the past, flushes, evictions and excisions.
struct Player {
    rows: Rows,
    /// The generation of each object.
    objects: [u64; 12],
    /// No new read may be earlier.
    oldest: u64,
    may_overwrite: bool,
    begun: Vec<Begun>,
    held: Vec<Held>,
    complete_scans: u64,
}

impl Player {
    fn prefix(&mut self) -> Vec<u8> {
        let object = self.rows.skewed(self.objects.len() as u64 + 1);
        prefix(object, self.objects[object as usize])
    }

    fn key(&mut self) -> Vec<u8> {
        if self.rows.rng.bool() {
            head(self.rows.skewed(3_000))
        } else {
            [self.prefix(), name(self.rows.skewed(400))].concat()
        }
    }

    fn write(&mut self, key: Vec<u8>) {
        let rng = &mut self.rows.rng;
        let len_max = if rng.u8(..200) == 0 { 40_000 } else { [20, 20, 300, 2_000][rng.usize(..4)] };
        let len = (rng.u8(..4) > 0).then(|| rng.usize(..len_max));
        self.rows.put(key, len, self.may_overwrite);
        if self.may_overwrite {
            self.oldest = self.rows.now;
        }
    }

    fn time(&mut self) -> u64 {
        self.rows.now.saturating_sub([0, 0, 10, 300][self.rows.rng.usize(..4)]).max(self.oldest)
    }

    fn step(&mut self) -> Result<(), String> {
        let key = self.key();
        match self.rows.rng.u32(..2_000) {
            0..600 => self.write(key),
            600..604 => {
                let object = self.rows.rng.usize(..self.objects.len());
                self.objects[object] = self.rows.now + 1;
                self.write([prefix(object as u64, self.objects[object]), name(0)].concat());
            }
            604..612 => {
                let flush_point = self.rows.flush_point();
                self.rows.tree.seal(flush_point);
            }
            612 => self.excise(&key),
            613..616 => self.may_overwrite = self.rows.rng.bool(),
            616..618 => {
                let bytes = [0, 200 << 10, 500 << 10, 64 << 20][self.rows.rng.usize(..4)];
                self.rows.world.engine.set_pool_bytes(bytes);
            }
            618..630 => {
                self.oldest = self.time();
                self.rows.tree.set_safe_point(Timestamp(self.oldest));
            }
            630..800 => _ = self.rows.world.step(),
            800..900 => self.rows.tick(),
            900..940 => {
                let (prefix, at) = (self.prefix(), self.time());
                let is_complete =
                    check_scan(&self.rows.tree.elements(Timestamp(at)), &self.rows.model, &prefix, at)?;
                self.complete_scans += u64::from(is_complete);
                self.rows.tree.offer_object(&prefix, 1_000);
            }
            940..950 if self.held.len() < 3 => {
                let (at, prefix) =
                    (self.time(), if self.rows.rng.bool() { self.prefix() } else { Vec::new() });
                let (view, end) = (self.rows.tree.view(Timestamp(at)), [&prefix[..], &[0xff]].concat());
                let cursor = view.cursor(KeyRange { from: &prefix, to: Some(&end) });
                self.held.push(Held { view, at, model: None, cursor, prefix, last: None });
            }
            940..960 => drop(self.held.pop()),
            960..1_200 if !self.held.is_empty() => self.read_held(&key)?,
            _ => {
                let at = self.time();
                self.begun.extend(self.rows.ask(&key, at)?);
            }
        }
        if self.begun.len() < 8 {
            return Ok(());
        }
        let read = self.begun.swap_remove(self.rows.rng.usize(..self.begun.len()));
        self.rows.end(read)
    }

    fn excise(&mut self, from: &[u8]) {
        let (to, flush_point) =
            ([&from[..2], &[from[2].saturating_add(40)]].concat(), self.rows.flush_point());
        self.held.iter_mut().for_each(|held| _ = held.model.get_or_insert_with(|| self.rows.model.clone()));
        self.rows.tree.excise(KeyRange { from, to: Some(&to) }, flush_point);
        self.rows.model.retain(|key, _| !(from..&to[..]).contains(&&key[..]));
    }

    fn read_held(&mut self, key: &[u8]) -> Result<(), String> {
        let (prefix, number) = (self.prefix(), self.rows.rng.usize(..self.held.len()));
        let Held { view, at, model, cursor, prefix: walked, last } = &mut self.held[number];
        let model = model.as_ref().unwrap_or(&self.rows.model);
        self.begun
            .extend(begin(view.get(key, Tree::hash(key), |_, cell| live(cell)), expected(model, key, *at))?);
        if self.rows.rng.u8(..8) == 0 {
            check_scan(&view.elements(), model, &prefix, *at)?;
        }
        for _ in 0..self.rows.rng.u8(..6) {
            let from = last.as_deref().map_or(Bound::Included(&walked[..]), Bound::Excluded);
            let expected = expected_rows(model, (walked, from), *at).next();
            let row = self.rows.world.wait(cursor.next()).map_err(|error| error.to_string())?;
            *last = row.map(|row| row.key.to_vec());
            same(row.map(|row| (row.key.to_vec(), row.value.to_vec())), expected)?;
        }
        Ok(())
    }

    /// Writes during a last flush, as before a crash. The tables must then have exactly the state at its seal.
    fn finish(&mut self) -> Result<(), String> {
        self.held.clear();
        let keys = Vec::from_iter((0..200).map(|_| self.key()));
        keys.iter().for_each(|key| self.write(key.clone()));
        let (flush_point, model) = (self.rows.flush_point(), self.rows.model.clone());
        self.rows.tree.seal(flush_point);
        self.may_overwrite = true;
        keys.into_iter().for_each(|key| self.write(key));
        self.rows.tree.forget_active();
        self.rows.model = model;
        self.rows.world.engine.set_pool_bytes(0);
        self.rows.world.run();
        let pool = self.rows.world.engine.pool_metrics();
        // Each of the two hash indexes keeps its last page.
        let other_bytes = pool.resident_bytes.saturating_sub(8 << 10);
        same((pool.dirty_bytes, pool.clean_bytes, pool.replay_nanos, other_bytes), (0, 0, 0, 0))?;
        for key in Vec::from_iter(self.rows.model.keys().cloned()) {
            self.rows.ask(&key, self.rows.now)?.map_or(Ok(()), |read| self.rows.end(read))?;
        }
        Ok(())
    }
}

/// The first wrong answer of a random run.
pub(crate) fn wrong_answer(seed: u64) -> Option<String> {
    let rows = Rows::new(seed, [300 << 10, 64 << 20][seed as usize % 2], 64 << 10);
    let (begun, held) = Default::default();
    let mut player =
        Player { rows, objects: [0; _], oldest: 0, may_overwrite: false, begun, held, complete_scans: 0 };
    if let Err(what) = (0..20_000).try_for_each(|_| player.step()).and_then(|()| player.finish()) {
        return Some(format!("seed {seed}, at {}: {what}", player.rows.now));
    }
    let (evicted, scans) = (player.rows.world.engine.pool_metrics().evicted, player.complete_scans);
    (evicted < 500 || scans < 5)
        .then(|| format!("seed {seed}: only {evicted} evictions and {scans} complete scans"))
}

/// D3, D8: no answer depends on what is resident.
#[test]
fn every_reader_sees_its_versions_whatever_is_resident() {
    assert_eq!(Seeds::new(10).iter().find_map(wrong_answer), None);
}

#[test]
fn flushed_rows_stay_and_missing_ones_need_no_table() {
    let mut rows = Rows::new(1, 64 << 20, 0);
    (0..20_000).for_each(|number| rows.put(head(number), Some(96), true));
    rows.flush();
    assert_eq!(rows.missed(40_000, |rows| rows.rng.u64(..40_000)), 0);
    assert_eq!(rows.tree.metrics().reads.filter, pinion_lsm::Lookups::default());
}

/// O1: the cleaner keeps up without any tick, also when the sizes of the rows change.
#[test]
fn writes_stay_within_the_budget() {
    const POOL_BYTES: usize = 8 << 20;
    let mut rows = Rows::new(1, POOL_BYTES, 0);
    for number in 0..150_000 {
        let (key, len) = (rows.rng.u64(..100_000), rows.rng.usize(..[30, 900, 100][number / 50_000]));
        let key = if key % 2 == 0 { head(key) } else { [prefix(key % 100, 0), name(key / 100)].concat() };
        rows.put(key, Some(len), true);
        if rows.tree.active_bytes() > POOL_BYTES / 2 {
            let flush_point = rows.flush_point();
            rows.tree.seal(flush_point);
            while rows.world.step() {}
        }
        assert!(
            rows.used_bytes() <= POOL_BYTES / 10 * 11,
            "{} bytes after {number} writes",
            rows.used_bytes()
        );
    }
    assert!(rows.world.engine.pool_metrics().evicted > 50_000);
}

/// Writes a new row, and flushes like a core with a pool of `pool_bytes`.
fn put_and_flush(rows: &mut Rows, key: Vec<u8>, len: usize, pool_bytes: usize) {
    rows.put(key, Some(len), true);
    if rows.tree.active_bytes() > pool_bytes / 4 {
        let flush_point = rows.flush_point();
        rows.tree.seal(flush_point);
        while rows.world.step() {}
    }
}

/// O1
#[test]
fn a_slow_reader_holds_only_the_rows_of_its_time() {
    const POOL_BYTES: usize = 4 << 20;
    for is_excised in [false, true] {
        let mut rows = Rows::new(1, POOL_BYTES, 0);
        rows.put(head(0), Some(100), true);
        let (at, snapshot) = (rows.now, rows.tree.snapshot(Timestamp(rows.now)));
        if is_excised {
            let flush_point = rows.flush_point();
            rows.tree.excise(KeyRange { from: &[2], to: Some(&[3]) }, flush_point);
        }
        let view = snapshot.view();
        (0..30_000).for_each(|number| put_and_flush(&mut rows, head(number), 1_000, POOL_BYTES));
        assert!(rows.used_bytes() <= POOL_BYTES / 4 * 7, "{} bytes", rows.used_bytes());
        let got = view.get(&head(0), Tree::hash(&head(0)), |_, cell| live(cell));
        let read = begin(got, expected(&rows.model, &head(0), at)).unwrap();
        read.into_iter().for_each(|read| rows.end(read).unwrap());
    }
}

/// O1
#[test]
fn objects_of_one_element_stay_within_the_budget() {
    const POOL_BYTES: usize = 4 << 20;
    let mut rows = Rows::new(1, POOL_BYTES, 0);
    for object in 0..40_000 {
        put_and_flush(&mut rows, [prefix(object, 0), name(0)].concat(), 10, POOL_BYTES);
        let bytes = rows.world.engine.pool_metrics().resident_bytes;
        assert!(bytes <= POOL_BYTES / 10 * 11, "{bytes} bytes for {object} objects");
    }
}

#[test]
fn a_queue_leaves_no_tombstones_and_no_garbage() {
    for may_overwrite in [true, false] {
        let mut rows = Rows::new(1, 64 << 20, 0);
        for number in 100..100_000 {
            rows.put([prefix(0, 1), name(4 * number + 2)].concat(), Some(100), may_overwrite);
            rows.put([prefix(0, 1), name(4 * (number - 100) + 2)].concat(), None, may_overwrite);
            if number % 100 == 0 {
                rows.tree.set_safe_point(Timestamp(rows.now));
                rows.tick();
            }
        }
        assert!(rows.used_bytes() < 1 << 20, "{} bytes", rows.used_bytes());
    }
}

#[test]
fn deleted_heads_and_rows_that_are_declared_dead_leave_the_pool() {
    for is_declared in [false, true] {
        let mut rows = Rows::new(1, 64 << 20, 0);
        (0..20_000).for_each(|number| rows.put(head(number), Some(96), true));
        (0..20_000).filter(|_| !is_declared).for_each(|number| rows.put(head(number), None, true));
        rows.flush();
        assert!(rows.used_bytes() > 2 << 20);
        rows.tree.set_drop_below(if is_declared { &[1] } else { &[2] }, Timestamp(rows.now));
        rows.tree.set_safe_point(Timestamp(rows.now + 1));
        while rows.world.engine.next_deadline().is_some() && rows.used_bytes() > 64 << 10 {
            rows.world.run();
        }
        assert!(rows.used_bytes() <= 64 << 10, "{} bytes", rows.used_bytes());
        assert_eq!(rows.world.engine.pool_metrics().evicted, 0);
    }
}

/// O4: a reader of a hot row does not wait for the disk after a flush.
#[test]
fn popular_rows_stay_while_others_are_read_and_written() {
    const KEYS: u64 = 100_000;
    let mut rows = Rows::cold(KEYS, 4 << 20, 1 << 20);
    rows.missed(200_000, |rows| rows.skewed(KEYS));
    let missed = rows.missed(50_000, |rows| rows.skewed(KEYS));
    assert!(
        missed <= 20 && rows.used_bytes() <= 4 << 20,
        "{missed} % were missed in {} bytes",
        rows.used_bytes()
    );
    for batch in 0..20 {
        (0..5_000).for_each(|number| rows.put(head(KEYS + batch * 5_000 + number), Some(96), true));
        rows.flush();
        let mut popular = 0..100;
        assert_eq!(rows.missed(100, |_| popular.next().unwrap()), 0, "after batch {batch}");
    }
}

#[test]
fn a_full_pool_admits_few_rows_of_uniform_reads() {
    const KEYS: u64 = 100_000;
    let mut rows = Rows::cold(KEYS, 2 << 20, 512 << 10);
    rows.missed(30_000, |rows| rows.rng.u64(..KEYS));
    let before = rows.world.engine.pool_metrics();
    rows.missed(30_000, |rows| rows.rng.u64(..KEYS));
    let evicted = rows.world.engine.pool_metrics().evicted - before.evicted;
    assert!(before.clean_bytes > 1 << 20 && evicted < 1_500, "{evicted} evictions after {before:?}");
}

#[test]
fn a_tree_that_fits_is_loaded_after_its_opening() {
    let mut rows = Rows::cold(20_000, 64 << 20, 0);
    for (bytes_max, is_loaded) in [(1 << 20, false), (32 << 20, true)] {
        drop(rows.tree);
        rows.tree = rows.world.open().expect("a working disk").0;
        rows.world.engine.load_trees(bytes_max);
        rows.world.run();
        assert_eq!(rows.missed(1_000, |rows| rows.rng.u64(..40_000)) == 0, is_loaded);
    }
}

/// An incremental backup needs every deletion, and must not visit the rows that are merely resident.
#[test]
fn a_reader_of_changes_finds_tombstones_and_skips_clean_rows() {
    let (mut rows, element) = (Rows::new(1, 64 << 20, 0), [prefix(0, 1), name(0)].concat());
    (0..5_000).for_each(|number| rows.put(head(number), Some(96), true));
    rows.put(element.clone(), Some(1), true);
    rows.flush();
    let since = Timestamp(rows.now);
    rows.put(element.clone(), None, true);
    rows.flush();
    rows.put(head(7), Some(1), true);
    let mut cursor = rows.tree.view(Timestamp(rows.now)).changes_since(KeyRange::default(), since);
    rows.flush();
    (0..5_000).for_each(|number| rows.put(head(number + 5_000), Some(96), true));
    let mut found = Vec::new();
    while let Some(row) = rows.world.wait(cursor.next()).expect("a working disk") {
        found.push(row.key.to_vec());
    }
    assert_eq!(found, [head(7), element]);
}

#[test]
fn a_scanned_object_is_loaded_whole() {
    let (mut rows, prefix) = (Rows::new(1, 0, 0), prefix(0, 1));
    (0..2_000).for_each(|number| rows.put([&prefix[..], &name(number)].concat(), Some(50), true));
    rows.flush();
    rows.put([&prefix[..], &name(7)].concat(), None, true);
    let is_complete =
        |rows: &Rows| check_scan(&rows.tree.elements(Timestamp::MAX), &rows.model, &prefix, u64::MAX);
    for (pool_bytes, is_loaded) in [(1 << 20, false), (64 << 20, true)] {
        rows.world.engine.set_pool_bytes(pool_bytes);
        rows.tree.offer_object(&prefix, 200_000);
        rows.world.run();
        assert_eq!(is_complete(&rows), Ok(is_loaded));
    }
}

#[test]
fn blocks_bypass_the_cache_while_none_is_wanted_again() {
    const KEYS: u64 = 300_000;
    let mut rows = Rows::cold(KEYS, 0, 1_900 << 10);
    let mut sorted: Vec<_> = (0..KEYS).map(head).collect();
    sorted.sort_unstable();
    // How many of 2,000 reads do, of which so many in a row are of neighbours.
    let mut bypassed = |neighbours: usize| {
        let before = rows.world.engine.cache().metrics().bypassed;
        for _ in 0..2_000 / neighbours {
            for key in &sorted[rows.rng.usize(..sorted.len() - neighbours)..][..neighbours] {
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
