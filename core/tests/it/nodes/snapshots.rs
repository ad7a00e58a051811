//! Pinned snapshots beside transactions, crashes and hand-overs, and the stores that are restored from them.

use std::collections::BTreeMap;

use pinion_lsm::Timestamp;
use pinion_server_testkit::Node;
use pinion_shard::directory::recovery::{RecoveryError, Restore};
use pinion_state::Row;
use pinion_state::layout::Bootstrap;
use pinion_state::snapshot::{Cut, Page};
use pinion_state::{ClusterId, NodeId, decode_row};
use pinion_testkit::disk::{Faults, PATTERNS, SimDisk};

use super::ranges::{QUARTER, merge, options, scene_of, split};
use super::recovery::{self, crash_all, disk_of, start_from};
use super::transactions::Scene;
use super::*;
use crate::turn::request;

const ACCOUNTS: u64 = 12;

type Rows = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The strings and numbers in a complete reply, or its error. `None` if more must arrive.
pub fn parse(mut input: &[u8]) -> Option<Result<Vec<Vec<u8>>, String>> {
    let (mut items, mut left) = (Vec::new(), 1);
    while left > 0 {
        let line = input.split_off(..input.windows(2).position(|end| end == b"\r\n")? + 2)?;
        let text = String::from_utf8_lossy(&line[1..line.len() - 2]).into_owned();
        left -= 1;
        match line[0] {
            b'-' => return Some(Err(text)),
            b'*' => left += text.parse::<usize>().ok()?,
            b'$' => items
                .push(input.split_off(..text.parse::<usize>().ok()? + 2)?.strip_suffix(b"\r\n")?.to_vec()),
            _ => items.push(text.into_bytes()),
        }
    }
    Some(Ok(items))
}

fn number<T: std::str::FromStr>(text: &[u8]) -> T {
    String::from_utf8_lossy(text).parse().ok().expect("it is a number")
}

/// A pinned snapshot.
struct Snapshot {
    cut: Cut,
    cursors: Vec<Vec<u8>>,
}

impl Scene {
    /// PINION SNAPSHOT on node 0, repeated while the answer is TRYAGAIN.
    fn snapshot_command(&mut self, words: &[&[u8]]) -> Result<Vec<Vec<u8>>, String> {
        for _ in 0..5 {
            let (client, mut received) = (self.cluster.connect(0, 0), Vec::new());
            self.cluster.send(client, &request(&[&[&b"PINION"[..], b"SNAPSHOT"], words].concat()));
            self.cluster.run_until(2 * MILLIS, |cluster| {
                received.extend(cluster.take_received(client).expect("node 0 runs"));
                parse(&received).is_some()
            });
            match parse(&received).expect("it is answered") {
                Err(why) if why.starts_with("TRYAGAIN") => {}
                reply => return reply,
            }
        }
        panic!("it is never served")
    }

    fn cut(&mut self) -> Cut {
        let cut = self.snapshot_command(&[b"CUT"]).expect("all groups serve");
        Cut { at: Timestamp(number(&cut[0])), time_ms: number(&cut[1]), time_shift_ms: number(&cut[2]) }
    }

    fn pin(&mut self, cut: Cut, lease_ms: u64) -> Result<Snapshot, String> {
        let cursors = self.snapshot_command(&[
            b"PIN",
            cut.at.0.to_string().as_bytes(),
            lease_ms.to_string().as_bytes(),
        ])?;
        Ok(Snapshot { cut, cursors })
    }

    fn snapshot(&mut self) -> Snapshot {
        let attempt = |_| {
            let cut = self.cut();
            self.pin(cut, 600_000).map_err(|_| self.pin(cut, 0)).ok()
        };
        (0..5).find_map(attempt).expect("some pin comes in time")
    }

    fn rows(&mut self, snapshot: &Snapshot, since: Option<&Snapshot>) -> Result<Rows, String> {
        let (at, since) = (snapshot.cut.at.0.to_string(), since.map(|since| since.cut.at.0.to_string()));
        let mut rows = Rows::new();
        for mut cursor in snapshot.cursors.iter().cloned().map(Some) {
            while let Some(from) = cursor {
                let words = [&b"READ"[..], at.as_bytes(), &from]
                    .into_iter()
                    .chain(since.as_ref().map(String::as_bytes));
                let page = self.snapshot_command(&Vec::from_iter(words))?.remove(0);
                let page = Page::decode(&page).expect("it is a page");
                rows.extend(page.rows.iter().map(|(key, cell)| (key.to_vec(), cell.map(<[u8]>::to_vec))));
                cursor = page.next.map(<[u8]>::to_vec);
            }
        }
        Ok(rows)
    }

    fn compact_everywhere(&mut self) {
        for node in 0..self.cluster.count() {
            if self.cluster.node(node).is_some() {
                self.ask(node, "PINION COMPACT");
            }
        }
        self.wait(1_500);
    }

    /// Sends transfers without waiting for them. Each also creates or deletes a key.
    fn start_transfers(&mut self, rng: &mut fastrand::Rng) {
        for _ in 0..12 {
            let (node, [from, to, other]) = (rng.usize(..3), [(); 3].map(|()| rng.u64(..ACCOUNTS)));
            let extra = if rng.bool() { format!("DEL note:{other}") } else { format!("SET note:{other} 0") };
            if self.cluster.node(node).is_some() {
                self.send(
                    node,
                    &format!("MULTI, DECRBY account:{from} 7, INCRBY account:{to} 7, {extra}, EXEC"),
                );
            }
        }
        (0..rng.u32(..60)).for_each(|_| _ = self.cluster.step());
    }
}

/// The number in each string of database 0.
fn strings(rows: &Rows) -> BTreeMap<String, i64> {
    let string = |(key, cell): (&Vec<u8>, &Option<Vec<u8>>)| {
        let mut name = Vec::new();
        decode_row(key, &mut name).filter(|parts| parts.keyspace.id == 0)?;
        Some((String::from_utf8(name).ok()?, number(Row::decode(cell.as_ref()?).ok()?.value)))
    };
    rows.iter().filter_map(string).collect()
}

fn scene(default: u64, groups: u32) -> Scene {
    let mut options = options(default, 3, groups);
    options.iter_mut().for_each(|options| options.shard.safe_point_ms = 200);
    scene_of(options)
}

/// B1: each snapshot has whole transfers and all acknowledged writes. It stays the same through
/// hand-overs, crashes and compactions, and its changes lead to the next one.
#[test]
fn snapshots_are_consistent_and_stable_under_faults() {
    let (mut scene, mut rng) = (scene(600, 2), fastrand::Rng::with_seed(seed(600)));
    let mut last = scene.snapshot();
    let mut last_rows = scene.rows(&last, None).expect("it is pinned");
    let jobs = [split(QUARTER), merge(2 * QUARTER), split(3 * QUARTER), merge(QUARTER)];
    for (round, request) in (1..).zip(jobs) {
        assert_eq!(scene.ask(0, &format!("SET round {round}, SET balance -{round}")), "+OK +OK");
        let job = scene.begin(&request);
        scene.start_transfers(&mut rng);
        let snapshot = scene.snapshot();
        let victim = rng.usize(1..3);
        scene.start_transfers(&mut rng);
        scene.cluster.crash(victim, PATTERNS[rng.usize(..PATTERNS.len())]);
        scene.wait(rng.u64(..3_000));
        scene.cluster.restart(victim);
        scene.finish(job);
        scene.start_transfers(&mut rng);
        scene.compact_everywhere();

        let rows = scene.rows(&snapshot, None).expect("it is pinned");
        let values = strings(&rows);
        assert_eq!((values["round"], values.values().sum::<i64>()), (round, 0), "{values:?}");
        assert_eq!(scene.rows(&last, None).as_ref(), Ok(&last_rows), "the earlier snapshot has changed");
        last_rows.extend(scene.rows(&snapshot, Some(&last)).expect("both are pinned"));
        last_rows.retain(|_, cell| cell.is_some());
        assert_eq!(last_rows, rows, "the changes do not lead to the snapshot");
        scene.pin(last.cut, 0).expect("it is removed");
        last = snapshot;
    }
    assert!(last_rows.len() > ACCOUNTS as usize, "few transfers have committed");
}

/// B1: the cut comes after the primary has committed, and before the secondary has applied its part.
#[test]
fn a_cut_does_not_divide_a_transaction() {
    let mut scene = Scene::locking(601);
    scene.send(0, "MULTI, INCRBY @1 100000, DECRBY @2 100000, EXEC");
    while scene.prepared() == 0 {
        scene.cluster.step();
    }
    let snapshot = scene.snapshot();
    let values = strings(&scene.rows(&snapshot, None).expect("it is pinned"));
    assert_eq!((values.len(), values.values().sum::<i64>()), (2, 0));
}

#[test]
fn a_snapshot_outlasts_a_flush_and_refuses_what_it_cannot_serve() {
    let mut scene = scene(602, 2);
    scene.ask(0, "SET @0 1, FLUSHALL, SET @1 2, SELECT 3, SET @2 3");
    let before = scene.snapshot();
    let rows = scene.rows(&before, None).expect("it is pinned");
    assert_eq!((rows.len(), Vec::from_iter(strings(&rows).into_values())), (2, vec![2]));
    scene.ask(0, "FLUSHALL, SET @0 4, SET @2 5");
    scene.compact_everywhere();
    scene.compact_everywhere();
    assert_eq!(scene.rows(&before, None), Ok(rows));
    let after = scene.snapshot();
    assert!(scene.rows(&after, Some(&before)).is_err_and(|why| why.starts_with("NOCHANGES")));

    scene.ask(0, "SWAPDB 0 5");
    assert!(scene.rows(&after, None).is_err_and(|why| why.contains("SWAPDB")));
    let swapped = scene.snapshot();
    let rows = scene.rows(&swapped, None).expect("it is pinned");
    assert_eq!(Vec::from_iter(rows.keys().map(|key| key[1])), [5, 5]);
    assert!(scene.rows(&swapped, Some(&after)).is_err_and(|why| why.starts_with("NOCHANGES")));
}

#[test]
fn pins_are_limited_come_in_time_and_expire_in_an_idle_cluster() {
    let mut scene = scene(603, 2);
    let late = scene.cut();
    for _ in 0..2 {
        scene.ask(0, "SET @0 1");
        scene.wait(1_000);
    }
    let future = Cut { at: Timestamp(late.at.0 * 2), ..late };
    for cut in [late, future] {
        assert!(scene.pin(cut, 1_000).is_err_and(|why| why.starts_with("NOSNAPSHOT")));
        scene.pin(cut, 0).expect("it is removed from the groups that have accepted it");
    }
    let pin = |_| {
        let cut = scene.cut();
        scene.pin(cut, 5_000).map_err(|_| scene.pin(cut, 0)).ok()
    };
    let pinned: Vec<Snapshot> = (0..9).filter_map(pin).collect();
    assert_eq!((pinned.len(), scene.snapshot_command(&[b"LIST"]).map(|all| all.len())), (8, Ok(8)));
    scene.restart_all(Pattern::Nothing);
    scene.wait(6_000);
    assert_eq!(scene.snapshot_command(&[b"LIST"]), Ok(Vec::new()));
    assert!(scene.rows(&pinned[0], None).is_err_and(|why| why.starts_with("NOSNAPSHOT")));
    assert!(scene.snapshot_command(&[b"READ", b"1", b"\x07\0"]).is_err_and(|why| why.starts_with("ERR")));
}

/// B1, D5: after a crash at a disk operation, the directory is refused or whole. A rerun completes it.
#[test]
fn a_restore_can_be_interrupted_anywhere() {
    let mut scene = scene(604, 2);
    let members: String = (0..200).map(|member| format!(" member:{member}")).collect();
    let keys: String = (0..60).map(|key| format!(" key:{key} {key:0100}")).collect();
    scene.ask(0, &format!("MSET{keys}, SET @0 old, SET @1 gone, SELECT 2, SADD @2{members}, EXPIRE @2 5000"));
    let first = scene.snapshot();
    scene.ask(0, "SET @0 new, DEL @1");
    let second = scene.snapshot();
    let layers = [scene.rows(&first, None), scene.rows(&second, Some(&first))]
        .map(|rows| Vec::from_iter(rows.expect("they are pinned")));
    let chunks: Vec<_> = layers.iter().flat_map(|layer| layer.chunks(100)).collect();
    let mut options = recovery::options(&[]);
    options.rows.dirty_bytes_seal = 1;
    let restore = |disk: &mut SimDisk| {
        let mut restore = Restore::open(disk, &options, Bootstrap::alone(ClusterId(9), NodeId(1)), 2)?;
        for chunk in chunks.iter().skip(restore.chunks() as usize) {
            restore.add(chunk.iter().map(|(key, cell)| (&key[..], cell.as_deref())))?;
        }
        restore.finish(chunks.len() as u64, second.cut)
    };
    let mut refusals = 0;
    for (operations, pattern) in (0..).step_by(23).zip(PATTERNS.into_iter().cycle()) {
        let mut disk = SimDisk::new(1, Faults::default());
        disk.halt_after(Some(operations));
        let outcome = restore(&mut disk);
        assert!(matches!(outcome, Ok(()) | Err(RecoveryError::Stalled)), "{outcome:?}");
        let mut image = disk.crashed(pattern, operations);
        if outcome.is_err() {
            refusals += u32::from(Node::start(disk_of(&image), &NodeOptions::small(2, 2, 1)).is_err());
            let mut disk = disk_of(&image);
            restore(&mut disk).expect("the disk works");
            image = disk.crashed(Pattern::Nothing, 1);
        }
        crash_all(&mut scene.cluster);
        start_from(&mut scene.cluster, &image);
        let replies = scene.ask(0, "DBSIZE, MGET @0 @1, SELECT 2, SCARD @2, EXPIRE @2 4000 LT");
        assert_eq!(replies, ":61 *2 new $-1 +OK :200 :1", "after {operations} operations");
        if outcome.is_ok() {
            break;
        }
    }
    assert!(refusals > 10, "{refusals}");
    scene.run(&split(3 * QUARTER));
    assert_eq!(
        scene.ask(0, "SELECT 2, SISMEMBER @2 member:199"),
        "+OK :1",
        "the split has left a database behind"
    );
}

#[test]
fn planted_bugs_in_snapshots_are_caught() {
    for (bug, test) in [
        ("pins-ignored", "a_snapshot_outlasts_a_flush_and_refuses_what_it_cannot_serve"),
        ("snapshot-reads-newest", "a_snapshot_outlasts_a_flush_and_refuses_what_it_cannot_serve"),
        ("cut-without-locks", "a_cut_does_not_divide_a_transaction"),
    ] {
        pinion_io::planted::assert_caught(bug, &[&format!("nodes::snapshots::{test}")]);
    }
}

/// B1: leaders overwrite rows in place, and learn of a pin only after the cut.
#[test]
fn writes_between_a_cut_and_its_pin_leave_the_snapshot_unchanged() {
    for moves_leader in [false, true] {
        let mut scene = Scene::new(610);
        assert_eq!(scene.ask(0, "SET @1 1"), "+OK");
        let cut = scene.cut();
        if moves_leader {
            scene.move_leader_of_key_1();
        }
        assert_eq!(scene.ask(0, "INCR @1"), ":2");
        let snapshot = scene.pin(cut, 60_000).unwrap();
        assert_eq!(Vec::from_iter(strings(&scene.rows(&snapshot, None).unwrap()).into_values()), [1]);
    }
}
