//! The safety of hand-overs: crashes between disk operations, prepared transactions, and planted bugs.

use pinion_io::disk::OpKind;
use pinion_state::catalog::{Phase, Request};
use pinion_testkit::disk::{Fault, Faults, PATTERNS, Rule, SimDisk};
use pinion_wal::GroupId;

use super::leadership::slow_disk;
use super::ranges::{QUARTER, fill, merge, options, scene_of, sorted, split};
use super::transactions::Scene;
use super::*;

impl Scene {
    fn disk(&mut self) -> &mut SimDisk {
        self.cluster.node_mut(0).and_then(|node| node.disk_mut()).expect("the node runs")
    }

    /// Runs a job beside increments until the disk halts, or nothing is left to do. Returns the last sum.
    fn count_beside(&mut self, request: &Request) -> u64 {
        let job = self.catalog().next_job;
        let owner = self.cluster.node_mut(0).expect("the node runs").machine_mut(0).owner_mut();
        owner.request(request.clone(), "test").expect("the request fits");
        let (client, increment) = (self.cluster.connect(0, 1), words(&self.expand("INCR {@2}sum")));
        let (mut sum, mut is_waiting) = (0, false);
        loop {
            let replies = self.cluster.take_received(client).expect("the node runs");
            if !replies.is_empty() {
                (sum, is_waiting) = (sum + 1, false);
                assert_eq!(String::from_utf8_lossy(&replies), format!(":{sum}\r\n"));
            }
            let catalog = self.catalog();
            let phase = catalog.jobs.get(&job).map(|job| job.phase);
            if !is_waiting && matches!(phase, Some(Phase::Handing | Phase::Releasing)) {
                is_waiting = true;
                self.cluster.send(client, &increment);
            }
            let has_checkpoint = |disk: &mut SimDisk| {
                disk.image().paths().iter().any(|(path, _)| path.starts_with("handover"))
            };
            if self.disk().halted()
                || phase == Some(Phase::Done)
                    && self.cluster.has_settled_ranges()
                    && !has_checkpoint(self.disk())
            {
                return sum;
            }
            self.cluster.step();
        }
    }
}

/// Crashes a lone node after the disk operations of a job, from its request to the removal of what it leaves.
/// A job has about 400 of them. `PINION_CRASH_STRIDE=1` tries all.
fn crash_between_disk_operations(default: u64, groups: u32, request: &Request) {
    let mut options = options(default, 1, groups);
    options[0].shard.linger_ms = 0;
    let mut scene = scene_of(options);
    let (reads, expected) = fill(&mut scene);
    // A group that still holds the decision of a transaction would not be retired for a minute.
    scene.wait(1_000);
    scene.cluster.crash(0, Pattern::Everything);
    let image = scene.cluster.disk_mut(0).expect("the node is down").image().clone();
    let mut phases = std::collections::BTreeSet::new();
    for point in (0..).step_by(pinion_testkit::seeds::size("PINION_CRASH_STRIDE", 5) as usize) {
        *scene.cluster.disk_mut(0).expect("the node is down") =
            SimDisk::from_image(image.clone(), point as u64, Faults::default());
        scene.cluster.restart(0);
        scene.ask(0, "SET {@2}sum 0");
        let halt = scene.disk().completed() + point as u64;
        scene.disk().halt_after(Some(halt));
        let (job, sum) = (scene.catalog().next_job, scene.count_beside(request));
        let is_last = !scene.disk().halted();
        scene.cluster.crash(0, PATTERNS[point % PATTERNS.len()]);
        scene.cluster.disk_mut(0).expect("the node is down").halt_after(None);
        scene.cluster.restart(0);
        let phase = scene.catalog().jobs.get(&job).map(|job| job.phase);
        phases.extend(phase);
        let found: u64 = scene.ask(0, "GET {@2}sum").parse().expect("the sum is there");
        assert!(
            (sum..=sum + 1).contains(&found),
            "point {point}: {sum} was acknowledged, and {found} is there"
        );
        assert!(phase.is_none() || scene.finish(job) == Phase::Done, "point {point}");
        scene.check_settled();
        scene.ask(0, "DEL {@2}sum");
        assert_eq!(sorted(&scene.ask(0, &reads)), expected, "point {point}");
        scene.cluster.crash(0, Pattern::Nothing);
        if is_last {
            println!("{point} operations, and crashes in {phases:?}");
            break;
        }
    }
    let long = [Phase::Placing, Phase::Handing, Phase::Done];
    assert!(long.iter().all(|phase| phases.contains(phase)), "{phases:?}");
}

/// S4
#[test]
fn a_split_survives_a_crash_between_disk_operations() {
    crash_between_disk_operations(510, 1, &split(2 * QUARTER));
}

/// S4
#[test]
fn a_merge_survives_a_crash_between_disk_operations() {
    crash_between_disk_operations(511, 2, &merge(2 * QUARTER));
}

/// S5: the source has prepared a write of a key that moves, and the primary is slow to decide.
#[test]
fn a_prepared_transaction_is_resolved_before_its_key_moves() {
    let mut scene = Scene::locking(512);
    let slot = pinion_state::Key::new(scene.expand("@1").as_bytes()).slot().0;
    let job = scene.begin(&split(slot));
    while scene.catalog().jobs[&job].phase < Phase::Handing {
        scene.cluster.step();
    }
    slow_disk(&mut scene.cluster, 2, 400);
    let client = scene.send(0, "MULTI, INCR @1, SET @2 longer, EXEC");
    scene.wait(250);
    assert_eq!((scene.prepared(), scene.catalog().jobs[&job].phase), (1, Phase::Handing));
    slow_disk(&mut scene.cluster, 2, 0);
    assert_eq!(scene.replies(client).as_deref(), Some("+OK *2 :1 +OK"));
    assert_eq!(scene.finish(job), Phase::Done);
    assert_eq!(scene.ask(0, "MGET @1 @2"), "*2 1 longer");
}

/// S4: the node crashes after `Adopt` is applied, and before the tables of the target hold it.
#[test]
fn a_replay_of_an_adoption_finds_its_checkpoint() {
    let mut scene = scene_of(options(513, 1, 1));
    let (reads, expected) = fill(&mut scene);
    let job = scene.begin(&split(2 * QUARTER));
    scene.await_state(0, 16, |state| state.fence().is_some());
    let path_part = "tree-00000017/MANIFEST".to_owned();
    let rule = Rule { kind: Some(OpKind::Write), path_part, nth: 1, for_ever: true, fault: Fault::NoSpace };
    scene.disk().set_faults(Faults { rules: vec![rule], ..Faults::default() });
    scene.wait(1_000);
    let target = scene.core_of(0, 17).machine(GroupId(17)).expect("it was created");
    assert!(!target.state().slots().is_empty() && target.tree().flushed_index().0 == 0);
    scene.disk().set_faults(Faults::default());
    scene.restart_all(Pattern::Everything);
    assert_eq!(scene.finish(job), Phase::Done);
    assert_eq!(sorted(&scene.ask(0, &reads)), expected);
}

/// S1, S5: no other command of the connection makes these wait for each other.
#[test]
fn no_write_overtakes_a_displaced_one() {
    let mut scene = scene_of(options(514, 3, 1));
    let (client, increment) = (scene.cluster.connect(0, 0), words(&scene.expand("INCR @2")));
    assert_eq!(answer(&mut scene.cluster, client, "PINION ORDER RELAXED").unwrap(), "+OK\r\n");
    let mut sent = 0;
    for (request, source) in [(split(2 * QUARTER), 16), (merge(2 * QUARTER), 17)] {
        let job = scene.begin(&request);
        scene.await_state(0, source, |state| state.fence().is_some());
        let mut rounds_after = 20;
        while rounds_after > 0 {
            scene.cluster.send(client, &increment);
            sent += 1;
            let next = scene.cluster.now().plus_micros(300);
            scene.cluster.run_until(1, |cluster| cluster.now() >= next);
            rounds_after -= u32::from(!scene.catalog().jobs[&job].is_running());
        }
    }
    scene.wait(1_000);
    let replies = String::from_utf8(scene.cluster.take_received(client).unwrap()).unwrap();
    assert_eq!(replies, (1..=sent).map(|sum| format!(":{sum}\r\n")).collect::<String>());
}

/// One of two ranges is fenced at any time, unless their hand-overs make way.
#[test]
fn a_flush_outlasts_a_series_of_slow_hand_overs() {
    let mut scene = scene_of(options(560, 1, 4));
    let fault = Fault::Slow(2_000_000);
    let rule =
        Rule { kind: Some(OpKind::MakeDir), path_part: "unfinished-".into(), nth: 1, for_ever: true, fault };
    scene.disk().set_faults(Faults { rules: vec![rule], ..Faults::default() });
    let (mut jobs, mut flush) = ([(QUARTER / 2, None, 0), (3 * QUARTER / 2, None, 0)], None);
    for round in 0..300 {
        for (slot, job, count) in jobs.iter_mut().take(if round < 20 { 1 } else { 2 }) {
            if job.is_none_or(|job| !scene.catalog().jobs[&job].is_running()) {
                *job = Some(scene.begin(&if *count % 2 == 0 { split(*slot) } else { merge(*slot) }));
                *count += 1;
            }
        }
        flush = flush.or_else(|| (round == 30).then(|| scene.send(0, "FLUSHALL")));
        scene.wait(50);
    }
    assert_eq!(scene.replies(flush.expect("it was sent")).as_deref(), Some("+OK"));
    assert!(jobs.iter().all(|(.., count)| *count > 3), "{jobs:?}");
}

/// The simulator finds the other planted bugs of hand-overs.
#[cfg(debug_assertions)]
#[test]
fn planted_bugs_of_hand_overs_are_caught() {
    let tests: [(&str, fn()); 6] = [
        ("write-behind-the-fence", no_write_overtakes_a_displaced_one),
        ("flush-marks-left-behind", super::ranges::all_kinds_of_keys_survive_splits_merges_and_restarts),
        ("prepare-left-behind", a_prepared_transaction_is_resolved_before_its_key_moves),
        ("flushes-outlast-a-snapshot", super::flushes::a_flush_does_not_reach_the_rows_that_a_snapshot_adds),
        ("checkpoint-removed-before-flush", a_replay_of_an_adoption_finds_its_checkpoint),
        ("displaced-request-overtaken", no_write_overtakes_a_displaced_one),
    ];
    assert_caught(&tests);
}

/// Checks that each test fails with its planted bug.
#[cfg(debug_assertions)]
pub fn assert_caught(tests: &[(&str, fn())]) {
    let is_missed = |(bug, test): &(&str, fn())| {
        pinion_io::planted::plant(bug);
        std::panic::catch_unwind(test).is_ok()
    };
    assert_eq!(Vec::from_iter(tests.iter().copied().filter(is_missed).map(|(bug, _)| bug)), [""; 0]);
}
