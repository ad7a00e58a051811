//! Scripted scenarios that random simulation reaches too rarely.

use pinion_state::{BatchBuilder, CLOCK_GROUP, Command, CoreId, FIRST_DATA_GROUP, Key, Kind, Origin};
use pinion_testkit::disk::{Fault, Image, PATTERNS, Rule};

use super::*;

const SIZE: Size = Size { nodes: 3, places: 3, groups: 1, spreads: false };
/// The end of a cut that lasts until it is mended.
const EVER: Mono = Mono(u64::MAX);

/// A cluster whose group has a leader, that leader, and the other two nodes.
fn led(seed: u64) -> (Cluster, History, [usize; 3]) {
    let mut cluster = Cluster::found(seed, SIZE).expect("disks without faults");
    let mut history = History::new(seed, cluster.groups.clone());
    while history.done() < 20 {
        cluster.pass(&mut history, 100).expect("nothing disturbs it");
    }
    let leader = cluster.leader_of(FIRST_DATA_GROUP).expect("it has answered");
    (cluster, history, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

/// L1: a leader that stood still for longer than its lease answers nothing old, though the confirmations of its last rounds have
/// waited for it, and nobody tells it that another leads.
#[test]
fn a_leader_that_stood_still_answers_nothing_old() {
    let mut arranged = 0;
    for seed in 0.. {
        let (mut cluster, mut history, _) = led(seed);
        // So that confirmations are on their way when it stops.
        cluster.network.weather.delay_micros_max = 150_000;
        cluster.pass(&mut history, 3_000).expect("frames take their time");
        let leader = cluster.leader_of(FIRST_DATA_GROUP).expect("one leads");
        // Without the time nothing is read: it must keep the clock as well.
        if cluster.leader_of(CLOCK_GROUP) != Some(leader) {
            continue;
        }
        cluster.places[leader].paused = cluster.now.plus_millis(5_000);
        for other in (0..SIZE.nodes).filter(|other| *other != leader) {
            cluster.network.cut(other, leader, EVER);
        }
        cluster.pass(&mut history, 8_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        assert_ne!(cluster.leader_of(FIRST_DATA_GROUP), Some(leader), "seed {seed}: the others elect one");
        arranged += 1;
        if arranged == 4 {
            break;
        }
    }
}

/// L1: a replica forgets with a restart that it has heard of a leader, and gives nobody its vote until a lease that it may have
/// confirmed has ended.
#[test]
fn who_has_restarted_helps_nobody_to_power() {
    for seed in 0..5 {
        let (mut cluster, mut history, [leader, restarted, other]) = led(seed);
        cluster.network.cut(leader, other, EVER);
        cluster.network.cut(other, leader, EVER);
        for _ in 0..20 {
            cluster.crash(restarted, Pattern::Everything);
            cluster.start(restarted).expect("its disk is sound");
            cluster.pass(&mut history, 250).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            assert_eq!(cluster.leader_of(FIRST_DATA_GROUP), Some(leader), "seed {seed}");
        }
    }
}

/// S9: leaderships are handed over until every node has its part, and then stay.
#[test]
fn leaderships_are_spread_and_then_stay() {
    for seed in 0..4 {
        let size = Size { groups: 3, spreads: true, ..SIZE };
        let mut cluster = Cluster::found(seed, size).expect("disks without faults");
        let mut history = History::new(seed, cluster.groups.clone());
        cluster.pass(&mut history, 15_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        let groups = cluster.groups.clone();
        let leaders =
            |cluster: &Cluster| groups.iter().map(|&group| cluster.leader_of(group)).collect::<Vec<_>>();
        let (before, elections) = (leaders(&cluster), cluster.judge.leaders.len());
        assert!((0..3).all(|node| before.contains(&Some(node))), "seed {seed}: {before:?}");
        cluster.pass(&mut history, 10_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        assert_eq!((leaders(&cluster), cluster.judge.leaders.len()), (before, elections), "seed {seed}");
    }
}

/// M6: a node that is about to end hands over what it leads, and nobody has to wait for an election; it does not take anything back.
#[test]
fn who_is_about_to_end_leads_nothing() {
    for seed in 0..4 {
        let size = Size { groups: 4, spreads: true, ..SIZE };
        let mut cluster = Cluster::found(seed, size).expect("disks without faults");
        let mut history = History::new(seed, cluster.groups.clone());
        cluster.pass(&mut history, 15_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        let begun = cluster.now;
        while !cluster.places[0].node.as_mut().expect("it runs").retire() {
            cluster.pass(&mut history, 10).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            assert!(cluster.now < begun.plus_millis(1_000), "seed {seed}: {}", cluster.describe());
        }
        cluster.pass(&mut history, 8_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        assert!(cluster.groups.iter().all(|&group| cluster.leader_of(group) != Some(0)), "seed {seed}");
    }
}

/// A cluster in which one node is away until the others have dropped entries that it lacks, and that node.
fn without_one(seed: u64) -> (Cluster, History, usize) {
    let (mut cluster, mut history, [_, gone, _]) = led(seed);
    cluster.crash(gone, Pattern::Everything);
    cluster.pass(&mut history, 10_000).expect("two are a majority");
    (cluster, history, gone)
}

/// Lets the cluster run until all nodes agree.
fn reconcile(cluster: &mut Cluster) -> Result<(), String> {
    let end = cluster.now.plus_millis(HEALED_MS);
    while !cluster.agrees() {
        if cluster.now > end {
            return Err(format!("no agreement: {}", cluster.describe()));
        }
        cluster.step()?;
    }
    Ok(())
}

/// Bytes of entries that a node keeps in memory, and segments that its logs need.
fn kept(cluster: &Cluster, at: usize) -> (usize, u64) {
    let node = cluster.places[at].node.as_ref().expect("it runs");
    let groups = node.cores().iter().flat_map(pinion_shard::Groups::ids);
    let entries = groups.filter_map(|group| node.replica(group)).map(|replica| replica.cached_bytes());
    let logs = node.cores().iter().map(|core| core.log().metrics());
    (entries.sum(), logs.map(|log| log.segments_started - log.segments_recycled).sum())
}

/// D1, T12: a replica that was away while more was written than is kept for it comes back by a snapshot. However long that takes, the
/// others keep a few entries for it, in memory and in their logs.
#[test]
fn who_was_away_for_long_comes_back_by_a_snapshot() {
    for seed in [4, 5] {
        let (mut cluster, mut history, gone) = without_one(seed);
        cluster.pass(&mut history, 20_000).expect("two are a majority");
        let (bytes, segments) = kept(&cluster, (gone + 1) % 3);
        assert!(bytes < 16 << 10 && segments < 20, "seed {seed}: {bytes} bytes and {segments} segments");
        cluster.start(gone).expect("its disk is sound");
        reconcile(&mut cluster).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        assert!(cluster.snapshots() > 0, "seed {seed}");
    }
}

/// What is left of a cluster that ends at once, when one node has been away for long.
struct Remains {
    seed: u64,
    now: Mono,
    images: Vec<Image>,
    gone: usize,
}

impl Remains {
    fn new(seed: u64) -> Self {
        let (mut cluster, _, gone) = without_one(seed);
        (0..SIZE.nodes).for_each(|at| cluster.crash(at, Pattern::Everything));
        let images = cluster.places.iter_mut().map(|place| place.image.take().expect("it has crashed"));
        Self { seed, now: cluster.now, images: images.collect(), gone }
    }

    /// Starts all nodes, and goes on until the one that was away copies a snapshot.
    fn copying(&self) -> Cluster {
        let mut cluster = Cluster::new(self.seed, SIZE);
        cluster.now = self.now;
        for (at, image) in self.images.iter().enumerate() {
            cluster.places[at].image = Some(image.clone());
            cluster.start(at).expect("its disk is sound");
        }
        while !is_copying(&mut cluster, self.gone) {
            cluster.step().expect("nothing disturbs it");
        }
        cluster
    }
}

fn disk_of(cluster: &mut Cluster, at: usize) -> &mut SimDisk {
    cluster.places[at].node.as_mut().expect("it runs").disk_mut()
}

fn is_copying(cluster: &mut Cluster, at: usize) -> bool {
    disk_of(cluster, at).image().paths().iter().any(|(path, _)| path.starts_with("incoming-"))
}

/// Crashes a node that is down once more, after so many disk operations of its start.
fn crash_starting(cluster: &mut Cluster, at: usize, operations: u64, pattern: Pattern) {
    let place = &mut cluster.places[at];
    let mut sim = SimDisk::from_image(place.image.take().expect("it is down"), 7, Faults::default());
    sim.halt_after(Some(operations));
    let sim = match SimNode::start(sim, place.options.clone()) {
        Ok(node) => node.into_disk(),
        Err(refused) => refused.0,
    };
    place.image = Some(sim.crashed(pattern, operations));
}

/// Crashes a replica at every disk operation from the first piece of a snapshot on until it has gone on behind it, with each of
/// `patterns` in turn, and lets it come back. Answers how often it crashed.
fn crash_taking(seed: u64, patterns: &[Pattern]) -> Result<u64, String> {
    let remains = Remains::new(seed);
    let gone = remains.gone;
    for halt in 1.. {
        let pattern = patterns[halt % patterns.len()];
        let mut cluster = remains.copying();
        let disk = disk_of(&mut cluster, gone);
        // The log is much faster than the rows: what relies on their order is seen.
        let rule = Rule {
            kind: None,
            path_part: "MANIFEST".into(),
            nth: 1,
            for_ever: true,
            fault: Fault::Slow(9_000),
        };
        disk.set_faults(Faults { rules: vec![rule], ..Faults::default() });
        let end = disk.completed() + halt as u64;
        disk.halt_after(Some(end));
        while !disk_of(&mut cluster, gone).halted() && !cluster.agrees() {
            cluster.step()?;
        }
        let ended = !disk_of(&mut cluster, gone).halted();
        let at = |e: String| format!("seed {seed}, operation {halt}, {pattern:?}: {e}");
        cluster.crash(gone, pattern);
        // Every third time the start that follows is interrupted as well.
        if halt % 3 == 0 {
            crash_starting(&mut cluster, gone, halt as u64, pattern);
        }
        cluster.start(gone).and_then(|()| reconcile(&mut cluster)).map_err(at)?;
        if ended {
            return Ok(halt as u64);
        }
    }
    unreachable!("it ends when all agree")
}

/// D1, D5: a crash while a snapshot is taken in leaves the former replica or the new one, with all that it has confirmed.
#[test]
fn a_crash_leaves_the_former_replica_or_the_new_one() {
    let mut crashes = 0;
    for (seed, patterns) in [(4, &[Pattern::Nothing][..]), (5, &PATTERNS)] {
        crashes += crash_taking(seed, patterns).unwrap_or_else(|e| panic!("{e}"));
    }
    println!("{crashes} crashes");
    assert!(crashes > 80, "{crashes} crashes");
}

/// D1: a snapshot counts only when its rows are durable.
#[cfg(debug_assertions)]
#[test]
fn a_snapshot_that_counts_too_early_is_caught() {
    pinion_io::planted::plant("snapshot-installed-before-sync");
    assert!(crash_taking(4, &[Pattern::Nothing]).is_err());
}

/// L1, D1
#[cfg(debug_assertions)]
#[test]
fn bugs_that_only_directed_scenes_find_are_caught() {
    pinion_io::planted::assert_caught(
        "lease-without-end",
        &["cluster::tests::a_leader_that_stood_still_answers_nothing_old"],
    );
    pinion_io::planted::assert_caught(
        "tail-kept-behind-a-snapshot",
        &["cluster::tests::a_tail_that_nobody_else_has_goes_with_a_snapshot"],
    );
    pinion_io::planted::assert_caught(
        "vote-after-restart",
        &["cluster::tests::who_has_restarted_helps_nobody_to_power"],
    );
}

/// D1, T12: a leader that was cut off has entries that nobody else has, and gets a snapshot that ends before the last of them: they leave its
/// log with it, though they lie behind.
#[test]
fn a_tail_that_nobody_else_has_goes_with_a_snapshot() {
    for seed in (4..).step_by(4) {
        let (mut cluster, mut history, [leader, other, _]) = led(seed);
        // Without the time it stamps nothing.
        if cluster.leader_of(CLOCK_GROUP) != Some(leader) {
            continue;
        }
        let replica = |cluster: &Cluster, at: usize| {
            let node = cluster.places[at].node.as_ref().expect("it runs");
            let replica = node.replica(FIRST_DATA_GROUP).expect("its disk is sound");
            (replica.prev().index, replica.committed(), replica.last())
        };
        for other in (0..SIZE.nodes).filter(|other| *other != leader) {
            cluster.network.cut(leader, other, EVER);
            cluster.network.cut(other, leader, EVER);
        }
        for slot in 0..600 {
            let mut builder = BatchBuilder::default();
            builder.push(&Command::IncrBy { key: Key::new(b"tail"), delta: 1 });
            let origin = Origin { node: NodeId(1), core: CoreId(1), slot };
            let (place, batch) = (&mut cluster.places[leader], builder.finish(Kind::Commands, origin));
            place.node.as_mut().expect("it runs").submit(FIRST_DATA_GROUP, batch);
            place.due = Mono(0);
            cluster.step().expect("nothing but a cut");
        }
        let (_, committed, tail) = replica(&cluster, leader);
        while replica(&cluster, other).0 <= committed {
            cluster.pass(&mut history, 100).expect("two are a majority");
        }
        assert!(replica(&cluster, other).1 < tail.index, "the tail is too short: {tail:?}");
        cluster.network.mend();
        while replica(&cluster, leader).2.index >= tail.index {
            cluster.step().expect("all is well");
        }
        let before = replica(&cluster, leader).2;
        cluster.crash(leader, Pattern::Nothing);
        cluster.start(leader).expect("its disk is sound");
        assert_eq!(replica(&cluster, leader).2, before);
        reconcile(&mut cluster).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        return;
    }
    unreachable!("one leads both groups")
}

/// D3: a piece with another byte than its sender had is found before any row of the snapshot is served, and everything is copied again.
#[test]
fn a_forged_piece_is_found() {
    // Of this one no snapshot has all of its pieces on their way by then.
    let remains = Remains::new(12);
    let mut cluster = remains.copying();
    cluster.network.forge = Some(forge);
    for _ in 0..2_000 {
        cluster.step().expect("nothing else disturbs it");
    }
    assert_eq!(cluster.snapshots(), 0);
    cluster.network.forge = None;
    reconcile(&mut cluster).unwrap_or_else(|e| panic!("{e}"));
    assert!(cluster.snapshots() > 0);
}

/// D6: a disk that becomes full while a snapshot comes, at whatever moment, keeps nothing of it in the way of others, and takes it when
/// there is room.
#[test]
fn a_full_disk_takes_a_snapshot_later() {
    let remains = Remains::new(4);
    let gone = remains.gone;
    for operations in (0..60).step_by(4) {
        let at = |e: String| panic!("full after {operations} operations: {e}");
        let mut cluster = remains.copying();
        let full = disk_of(&mut cluster, gone).completed() + operations;
        while disk_of(&mut cluster, gone).completed() < full {
            cluster.step().unwrap_or_else(at);
        }
        let disk = disk_of(&mut cluster, gone);
        let used = disk.image().used_bytes();
        disk.set_capacity(Some(used));
        let end = cluster.now.plus_millis(3_000);
        while cluster.now < end {
            cluster.step().unwrap_or_else(at);
        }
        assert!(operations > 0 || cluster.snapshots() == 0, "there was no room for it");
        disk_of(&mut cluster, gone).set_capacity(None);
        reconcile(&mut cluster).unwrap_or_else(at);
    }
}

/// T12, D1: while a snapshot is copied its leader goes, frames are lost, repeated and late, and clients go on.
#[test]
fn a_snapshot_is_taken_in_whatever_happens_to_frames_and_leaders() {
    for seed in [4, 8, 12] {
        let (mut cluster, mut history, gone) = without_one(seed);
        cluster.start(gone).expect("its disk is sound");
        while !is_copying(&mut cluster, gone) {
            cluster.pass(&mut history, 1).expect("nothing disturbs it");
        }
        cluster.network.weather =
            Weather { lost_percent: 20, repeated_percent: 30, delay_micros_max: 50_000 };
        let leader = cluster.leader_of(FIRST_DATA_GROUP).expect("it has offered a snapshot");
        for _ in 0..3 {
            cluster.pass(&mut history, 200).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            cluster.crash(leader, Pattern::Nothing);
            cluster.pass(&mut history, 3_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            cluster.start(leader).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        }
        cluster.network.weather = Weather::default();
        reconcile(&mut cluster).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        assert!(cluster.snapshots() > 0, "seed {seed}");
    }
}

/// M2, M7, D1: a node that has lost its disk is replaced by another one, in every group, and then by the next, while clients go on; in the
/// end none of the first nodes is left.
#[test]
fn one_node_after_the_other_is_replaced() {
    // Others keep so little that who is new never comes to the end of it while clients write.
    for seed in [2, 3, 6, 7] {
        let (mut cluster, mut history, _) = led(seed);
        for at in [0, 1, 2, 1, 0] {
            cluster.replace(at).expect("its disk is new");
            follow(&mut cluster, &mut history).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        }
        reconcile(&mut cluster).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        assert_eq!(cluster.versions, 5);
    }
}

/// A node that was bootstrapped alone, and two that join it while clients go on.
fn grown(seed: u64) -> Result<(Cluster, History), String> {
    let mut cluster = Cluster::found(seed, Size { nodes: 1, ..SIZE })?;
    let mut history = History::new(seed, cluster.groups.clone());
    // Who is alone serves alone.
    while history.done() < 20 {
        cluster.pass(&mut history, 100)?;
    }
    for at in [1, 2] {
        cluster.join(at)?;
        follow(&mut cluster, &mut history)?;
    }
    Ok((cluster, history))
}

/// Lets clients go on until all groups have the replicas that they shall have.
fn follow(cluster: &mut Cluster, history: &mut History) -> Result<(), String> {
    let end = cluster.now.plus_millis(20_000);
    while !cluster.has_followed() {
        if cluster.now > end {
            return Err(format!("some groups do not follow: {}", cluster.describe()));
        }
        cluster.pass(history, 100)?;
    }
    Ok(())
}

/// M2, M3, T12: a node that was bootstrapped alone gets company while clients go on, and nothing is
/// lost when its disk is in the end.
#[test]
fn one_node_becomes_three_and_its_disk_is_lost() {
    for seed in [2, 3, 6, 7] {
        let loses_its_disk = || {
            let (mut cluster, mut history) = grown(seed)?;
            cluster.replace(0)?;
            follow(&mut cluster, &mut history)?;
            reconcile(&mut cluster)
        };
        loses_its_disk().unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    }
}

/// Cuts the node off that was alone once, and lets clients go on for a while.
fn cut_off_who_was_alone(seed: u64) -> Result<(), String> {
    let (mut cluster, mut history) = grown(seed)?;
    for other in [1, 2] {
        cluster.network.cut(0, other, EVER);
        cluster.network.cut(other, 0, EVER);
    }
    cluster.pass(&mut history, 8_000)
}

/// L1: who voted alone may be outvoted from the moment on at which others vote as well, and answers nothing old then.
#[test]
fn who_was_alone_is_outvoted_by_those_who_came() {
    for seed in [2, 3, 6, 7] {
        cut_off_who_was_alone(seed).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    }
}

#[cfg(debug_assertions)]
#[test]
fn a_lease_that_outlives_its_configuration_is_caught() {
    pinion_io::planted::plant("lease-across-a-configuration");
    // Reads that wait for the time of another node find nothing: the one that is cut off must keep the clock.
    assert!((0..60).filter(|seed| seed % 4 > 1).any(|seed| cut_off_who_was_alone(seed).is_err()));
}

/// M7, D1: a member that is taken out hands over what it leads, and then neither leads nor votes; a cluster of three may become one of two, and of
/// one, and grow again.
#[test]
fn members_are_taken_out_one_after_the_other() {
    for seed in [2, 3, 6, 7] {
        let (mut cluster, mut history, [leader, other, _]) = led(seed);
        let mut shrinks = || {
            for gone in [leader, other] {
                cluster.dismiss(gone);
                follow(&mut cluster, &mut history)?;
                cluster.crash(gone, Pattern::Everything);
            }
            for gone in [leader, other] {
                cluster.join(gone)?;
                follow(&mut cluster, &mut history)?;
            }
            reconcile(&mut cluster)
        };
        shrinks().unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    }
}

/// Changes a byte in each piece of a snapshot, and gives the frame a correct checksum.
fn forge(bytes: Vec<u8>) -> Vec<u8> {
    use pinion_shard::consensus::peer::{Frame, Part, Said, Transfer};
    let mut frame = Frame::read(&bytes.into()).expect("a replica has written the frame");
    if let Said::Snapshot(Transfer { part: Part::Bytes(_, piece), .. }) = &mut frame.0 {
        let mut changed = piece.to_vec();
        changed[100] ^= 1;
        *piece = changed.into();
    }
    frame.to_bytes().into()
}
