//! How much is written and held for the rows that are put: counts of bytes, the same on every machine.

use pinion_lsm::{Cell, FlushPoint, Options, Timestamp, Tree};
use pinion_testkit::disk::{Faults, SimDisk};
use pinion_wal::LogIndex;

use crate::disk::World;

/// The memory budget; a flush writes a quarter of it, and a set of rows here is four times as large.
const BUDGET_BYTES: usize = 1 << 20;
const VALUE_BYTES: usize = 100;
/// A row has a key of 8 bytes and a timestamp.
const ROW_BYTES: u64 = VALUE_BYTES as u64 + 16;
const ROWS: u64 = 4 * BUDGET_BYTES as u64 / ROW_BYTES;

/// A key with the highest bit would be an object of its own, which takes far more memory.
fn key(number: u64) -> [u8; 8] {
    (u64::from_be_bytes(crate::disk::key(number)) & (u64::MAX >> 1)).to_be_bytes()
}

struct Filled {
    world: World<SimDisk>,
    tree: Tree,
    rng: fastrand::Rng,
    now: u64,
    put_bytes: u64,
    /// What was written when this phase began.
    before: u64,
    held_max: u64,
}

impl Filled {
    fn new() -> Self {
        Self::with(Options::default())
    }

    fn with(options: Options) -> Self {
        let options = Options {
            dirty_bytes_seal: BUDGET_BYTES / 4,
            dirty_bytes_max: BUDGET_BYTES,
            table_bytes: BUDGET_BYTES as u64 / 8,
            ..options
        };
        let mut world = World::with(SimDisk::new(1, Faults::default()), "", options);
        let (tree, _) = world.open().expect("a working disk");
        let rng = fastrand::Rng::with_seed(1);
        Self { world, tree, rng, now: 0, put_bytes: 0, before: 0, held_max: 0 }
    }

    fn put(&mut self, key: [u8; 8], is_value: bool) {
        self.now += 1;
        // Values that do not compress: a byte that is put is a byte in a table.
        let value: Vec<u8> = std::iter::repeat_with(|| self.rng.u8(..)).take(VALUE_BYTES).collect();
        let cell = if is_value { Cell::Inline(&value) } else { Cell::Tombstone };
        self.put_bytes += ROW_BYTES - if is_value { 0 } else { VALUE_BYTES as u64 };
        self.tree.put(&key, Tree::hash(&key), Timestamp(self.now), cell);
        if self.tree.should_seal() {
            self.seal();
        }
    }

    fn seal(&mut self) {
        self.tree.set_safe_point(Timestamp(self.now));
        self.tree.seal(FlushPoint { index: LogIndex(self.now), ..FlushPoint::default() });
        self.world.run();
        self.held_max = self.held_max.max(self.held());
    }

    fn held(&self) -> u64 {
        self.tree.metrics().level_bytes.iter().sum()
    }

    /// Bytes written for a byte put since the last call, and held for a byte of `rows`, at most and at the end, in hundredths.
    fn amplification(&mut self, what: &str, rows: u64) -> [u64; 3] {
        self.seal();
        let work = self.tree.metrics().work;
        let written = work.flush_bytes + work.compaction_bytes;
        let write = (written - self.before) * 100 / self.put_bytes;
        let [most, end] = [self.held_max, self.held()].map(|held| held * 100 / (rows * ROW_BYTES));
        let levels = self.tree.metrics().level_bytes;
        println!("{what}: written {write} %, held {most} % at most, {end} % at the end: {levels:?}");
        (self.before, self.put_bytes, self.held_max) = (written, 0, 0);
        [write, most, end]
    }
}

fn assert_within(found: [u64; 3], bounds: [u64; 3]) {
    assert!(
        found.iter().zip(&bounds).all(|(found, bound)| found <= bound),
        "{found:?} instead of {bounds:?}"
    );
}

/// Leveled compaction with dynamic targets elsewhere writes 10 to 15 bytes for a byte here, and holds 1.1 to 1.2.
#[test]
fn overwriting_five_times_writes_and_holds_little() {
    let mut filled = Filled::new();
    (0..ROWS).for_each(|number| filled.put(key(number), true));
    assert_within(filled.amplification("fill", ROWS), [520, 120, 120]);
    for _ in 0..5 * ROWS {
        let number = filled.rng.u64(..ROWS);
        filled.put(key(number), true);
    }
    assert_within(filled.amplification("five overwrites", ROWS), [640, 140, 130]);
    // Deleted rows give their space back, though nothing is written after them.
    (0..ROWS / 10 * 9).for_each(|number| filled.put(key(number), false));
    assert_within(filled.amplification("nine of ten deleted", ROWS - ROWS / 10 * 9), [3_000, 1_300, 150]);
}

#[test]
fn rows_that_come_in_order_are_written_once() {
    let mut filled = Filled::new();
    (0..ROWS).for_each(|number| filled.put(number.to_be_bytes(), true));
    assert_within(filled.amplification("in order", ROWS), [115, 115, 115]);
}

/// With a filter that is all but perfect above and useless below, blocks are looked at for absent keys only once there is a last level.
#[test]
fn the_last_level_has_filters_of_its_own_size() {
    let mut filled = Filled::with(Options { filter_bits: 64, filter_bits_last: 1, ..Options::default() });
    for (rows, expected) in [(0..ROWS / 16, 0..1), (ROWS / 16..ROWS, 500..2_000)] {
        rows.for_each(|number| filled.put(key(number), true));
        filled.seal();
        let tree = filled.tree.clone();
        for number in ROWS..ROWS + 1_000 {
            assert_eq!(filled.world.get(&tree, &key(number), filled.now), Ok(None));
        }
        let data = tree.metrics().reads.data;
        assert!(expected.contains(&(data.hits + data.misses)), "{data:?}");
    }
}
