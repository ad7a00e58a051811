//! Tests of the compaction pool, in which engines compact for each other.

use pinion_io::Mono;
use pinion_io::disk::OpKind;
use pinion_lsm::{Cache, Cell, CompactionPool, Compression, Engine, Options, Timestamp, Tree};
use pinion_testkit::disk::{Fault, Faults, Rule, SimDisk};

use crate::disk::{World, expected, fill, key};

/// The first engine has the tree, with so many tables that each of the next flush is compacted with several.
struct Three {
    world: World<SimDisk>,
    engines: [Engine; 3],
    tree: Tree,
}

impl Three {
    fn new(busy: &[usize]) -> Self {
        let options = Options {
            block_bytes: 256,
            table_bytes: 2 << 10,
            level0_tables_compact: 1,
            level_growth: 1_000,
            lent_bytes_min: 0,
            compression: Compression::None,
            ..Options::default()
        };
        let mut world = World::with(SimDisk::new(1, Faults::default()), "", options.clone());
        let other = || Engine::new(world.disk.clone(), world.tasks.spawner(), Cache::new(0), options.clone());
        let (engines, compaction_pool) = ([world.engine.clone(), other(), other()], CompactionPool::new(3));
        engines.iter().enumerate().for_each(|(number, engine)| engine.join(&compaction_pool, number));
        busy.iter().for_each(|&number| engines[number].note_work(50_000));
        let tree = world.open().expect("it is new").0;
        let mut three = Self { world, engines, tree };
        for number in 200..600 {
            three.tree.put(&key(number), Tree::hash(&key(number)), Timestamp(1), Cell::Inline(&[0; 100]));
        }
        three.flush(1);
        three
    }

    /// Flushes, and waits for what follows. Answers which engines were woken: no other hears anything.
    fn flush(&mut self, round: u64) -> [bool; 3] {
        fill(&self.tree, round, round);
        let mut woken = [false; 3];
        while !self.tree.is_idle() {
            let mut has_moved = self.world.step();
            while let Some(number) = self.engines.iter().find_map(Engine::next_to_wake) {
                self.engines[number].tick(Mono(0));
                (woken[number], has_moved) = (true, true);
            }
            assert!(has_moved || self.tree.is_idle(), "everybody waits");
        }
        woken
    }

    /// How many rows are not what the last round wrote.
    fn wrong(&mut self, round: u64) -> usize {
        (0..200)
            .filter(|&number| self.world.get(&self.tree, &key(number), 9) != Ok(expected(number, round)))
            .count()
    }
}

#[test]
fn idle_engines_share_a_compaction_and_busy_ones_are_left_alone() {
    for (busy, expected) in
        [(&[][..], [true; 3]), (&[1], [true, false, true]), (&[0], [true; 3]), (&[0, 1, 2], [false; 3])]
    {
        let mut three = Three::new(busy);
        assert_eq!(three.flush(2), expected, "while {busy:?} are busy");
        let work = three.tree.metrics().work;
        assert!(work.compaction_bytes > 0 && work.written_bytes == work.flush_bytes + work.compaction_bytes);
        assert_eq!((work.jobs_lent > 0, three.wrong(2)), (expected[0], 0));
    }
}

#[test]
fn tables_that_are_read_from_the_cache_are_compacted_beside_it() {
    let mut three = Three::new(&[0]);
    assert_eq!(three.wrong(1), 0);
    assert_eq!(three.flush(2), [false; 3]);
}

/// What is lost when a read of another engine fails.
pub fn loss_by_a_failed_loan() -> Option<String> {
    let mut three = Three::new(&[0]);
    // Nothing is kept cached, so flushes read nothing.
    three.world.engine.cache().resize(0);
    let (kind, path_part) = (Some(OpKind::Read), ".table".to_owned());
    let rule = Rule { kind, path_part, nth: 1, for_ever: false, fault: Fault::Error(5) };
    three.world.driver.set_faults(Faults { rules: vec![rule], ..Faults::default() });
    three.flush(2);
    Some(three.wrong(2)).filter(|&rows| rows > 0).map(|rows| format!("{rows} rows are lost"))
}
