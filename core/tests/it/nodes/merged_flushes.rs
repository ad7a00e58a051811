//! A replica that misses flushes, swaps and a merge, and gets their result as a snapshot.

use pinion_state::catalog::Request;
use pinion_state::{NodeId, SLOT_COUNT};
use pinion_wal::GroupId;

use super::ranges::{QUARTER, options, scene_of};
use super::transactions::Scene;
use super::*;

const LAGGARD: usize = 2;
const DATABASES: usize = 3;
/// A hash with a value this long has element rows.
const VALUE_BYTES: usize = 2_000;

#[derive(Clone, Copy, Debug)]
enum Change {
    FlushAll,
    Flush(usize),
    Swap(usize, usize),
}

/// A cluster with a model of its keys.
struct Fixture {
    scene: Scene,
    /// Every key that was written, and its database unless it was flushed.
    keys: Vec<(String, Option<usize>)>,
}

impl Fixture {
    /// Writes a new key to both halves of each database.
    fn write(&mut self) {
        for (database, half) in (0..DATABASES).flat_map(|database| [(database, "@0"), (database, "@2")]) {
            let key = format!("{{{half}}}{}", self.keys.len());
            let write = format!("SELECT {database}, HSET {key} field {}", "x".repeat(VALUE_BYTES));
            assert_eq!(self.scene.ask(0, &write), "+OK :1");
            self.keys.push((key, Some(database)));
        }
    }

    /// Applies each change, and writes new keys after it.
    fn apply(&mut self, changes: &[Change]) {
        for &change in changes {
            let pipeline = match change {
                Change::FlushAll => "SELECT 0, FLUSHALL".to_owned(),
                Change::Flush(database) => format!("SELECT {database}, FLUSHDB"),
                Change::Swap(one, other) => format!("SELECT 0, SWAPDB {one} {other}"),
            };
            assert_eq!(self.scene.ask(0, &pipeline), "+OK +OK");
            for (_, home) in &mut self.keys {
                *home = home.and_then(|home| match change {
                    Change::FlushAll => None,
                    Change::Flush(database) => (home != database).then_some(home),
                    Change::Swap(one, other) if home == one => Some(other),
                    Change::Swap(one, other) => Some(if home == other { one } else { home }),
                });
            }
            self.write();
        }
    }

    fn compact_laggard(&mut self, group: u32) {
        // The safe point passes a flush only with a later write.
        self.scene.wait(300);
        self.write();
        self.scene.core_of(LAGGARD, group).compact();
        self.scene.wait(1_500);
    }

    /// Makes the laggard the leader, and compares its keys with the model.
    #[track_caller]
    fn check_laggard(&mut self, group: u32) {
        let scene = &mut self.scene;
        let leads = (0..MILLIS / 100).any(|_| {
            for node in 0..LAGGARD {
                _ = scene.core_of(node, group).pin_leader(GroupId(group), Some(NodeId(LAGGARD as u64 + 1)));
            }
            scene.wait(100);
            scene.core_of(LAGGARD, group).leads(GroupId(group)).is_some()
        });
        assert!(leads, "the laggard does not become the leader");
        for database in 0..DATABASES {
            let count = self.keys.iter().filter(|(_, home)| *home == Some(database)).count();
            let (mut reads, mut expected) = (format!("SELECT {database}, DBSIZE"), format!("+OK :{count}"));
            for (key, home) in &self.keys {
                reads += &format!(", HSTRLEN {key} field");
                expected += &format!(" :{}", if *home == Some(database) { VALUE_BYTES } else { 0 });
            }
            assert_eq!(scene.ask(LAGGARD, &reads), expected, "in database {database}");
        }
    }
}

/// The laggard misses a merge, and the changes `before` and `after` it.
fn return_after(before: &[Change], keeps_upper: bool, after: &[Change]) {
    println!("{before:?}, a merge, {after:?}");
    let mut options = options(540, 3, 2);
    options.iter_mut().for_each(|options| options.shard.safe_point_ms = 100);
    let (mut fixture, group) =
        (Fixture { scene: scene_of(options), keys: Vec::new() }, 16 + u32::from(keeps_upper));
    fixture.write();
    fixture.apply(&[Change::Flush(2)]);
    fixture.compact_laggard(group);

    fixture.scene.cluster.crash(LAGGARD, Pattern::Nothing);
    fixture.apply(before);
    fixture.scene.run(&Request::Merge { slot: 2 * QUARTER, keeps_upper });
    fixture.apply(after);
    fixture.scene.check_settled();

    fixture.scene.cluster.restart(LAGGARD);
    fixture.scene.await_state(LAGGARD, group, |state| state.slots() == (0..SLOT_COUNT));
    fixture.check_laggard(group);
    assert!(fixture.scene.core_of(LAGGARD, group).snapshots_taken() > 0, "the laggard needed no snapshot");
    fixture.compact_laggard(group);
    fixture.check_laggard(group);
    fixture.scene.restart_all(Pattern::Nothing);
    fixture.check_laggard(group);
}

/// S7: flushed keys stay deleted and the others remain, also after a compaction and a restart.
#[test]
fn a_snapshot_carries_the_flushes_and_swaps_around_a_merge() {
    use Change::{Flush, FlushAll, Swap};
    return_after(&[Flush(0), Swap(0, 1)], false, &[Swap(1, 2), Flush(0)]);
    return_after(&[Swap(0, 2), FlushAll], true, &[Flush(1), Swap(0, 1)]);
    return_after(&[Swap(1, 2), Flush(1)], true, &[FlushAll, Swap(0, 2)]);
}

#[cfg(debug_assertions)]
#[test]
fn a_snapshot_without_the_flushes_of_one_half_is_caught() {
    super::hand_overs::assert_caught(&[(
        "flush-marks-left-behind",
        a_snapshot_carries_the_flushes_and_swaps_around_a_merge,
    )]);
}
