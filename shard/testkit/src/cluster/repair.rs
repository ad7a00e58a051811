//! Damages the disks of stopped nodes, and tests the repair from other replicas.

use pinion_shard::{Groups, ReplicaHealth};
use pinion_state::{CATALOG_GROUP, CLOCK_GROUP, FIRST_DATA_GROUP};
use pinion_testkit::disk::{Image, PATTERNS};

use super::*;

const SIZE: Size = Size { nodes: 3, places: 3, groups: 1, spreads: false };
const GROUP: GroupId = FIRST_DATA_GROUP;

/// What happens to the rows of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    /// Every table is damaged: whoever reads the counter finds that.
    Tables,
    /// The oldest one is: sweeps and scrubbing find that.
    OldTable,
    /// Behind its rows: only who reads all bytes does.
    Padding,
    TableGone,
    Manifest,
    AllGone,
}

fn files(image: &Image, group: GroupId, part: &str) -> Vec<String> {
    let (dir, paths) = (format!("tree-{:08}/", group.0), image.paths().into_iter().map(|(path, _)| path));
    paths.filter(|path| path.starts_with(&dir) && path.contains(part)).collect()
}

/// A cluster and its clients.
struct Scene {
    cluster: Cluster,
    history: History,
}

impl Scene {
    /// Three nodes with two tables each.
    fn new(seed: u64) -> Self {
        Self::of(seed, SIZE).with_tables()
    }

    fn of(seed: u64, size: Size) -> Self {
        let mut scene = Self::at_rest(seed, size);
        (0..size.nodes).for_each(|at| scene.start(at));
        scene
    }

    fn at_rest(seed: u64, size: Size) -> Self {
        println!("seed {seed}");
        let mut cluster = Cluster::new(seed, size);
        for place in &mut cluster.places {
            place.is_harmed = true;
            // Snapshots and tables are those that a test brings about.
            place.options.groups_options.laggard_bytes_max = 64 << 20;
            place.options.groups_options.wal.retained_bytes_max = 64 << 20;
            place.options.rows.dirty_bytes_seal = 1 << 20;
        }
        Self { history: History::new(seed, cluster.groups.clone()), cluster }
    }

    fn with_tables(mut self) -> Self {
        for _ in 0..2 {
            self.serve();
            self.reconcile();
            (0..3).for_each(|at| self.node(at).cores_mut()[0].flush());
            self.idle(300);
        }
        self
    }

    fn node(&mut self, at: usize) -> &mut SimNode {
        self.cluster.places[at].node.as_mut().expect("it runs")
    }

    /// The core that has all groups.
    fn core(&self, at: usize) -> &Groups {
        &self.cluster.places[at].node.as_ref().expect("it runs").cores()[0]
    }

    /// The leader, and the others.
    fn roles(&self) -> [usize; 3] {
        let leader = self.cluster.leader_of(GROUP).expect("one leads");
        [leader, (leader + 1) % 3, (leader + 2) % 3]
    }

    #[track_caller]
    fn until(&mut self, with_clients: bool, mut is_so: impl FnMut(&mut Self) -> bool) {
        let end = self.cluster.now.plus_millis(HEALED_MS);
        while !is_so(self) {
            let Self { cluster, history } = self;
            assert!(cluster.now < end, "it does not come about: {}", cluster.describe());
            if with_clients {
                history.go_on(cluster);
            }
            cluster.step().and_then(|()| history.collect(cluster)).expect("promises are kept");
        }
    }

    fn idle(&mut self, millis: u64) {
        let end = self.cluster.now.plus_millis(millis);
        self.until(false, |scene| scene.cluster.now >= end);
    }

    #[track_caller]
    fn serve(&mut self) {
        let more = self.history.done() + 25;
        self.until(true, |scene| scene.history.done() >= more);
    }

    /// Clients ask for some elections' time, and nothing is carried out.
    #[track_caller]
    fn refuse(&mut self) {
        // A lease that was held ends.
        self.idle(1_500);
        let done = self.history.done();
        self.cluster.pass(&mut self.history, 6_000).expect("promises are kept");
        assert_eq!(self.history.done(), done);
    }

    #[track_caller]
    fn reconcile(&mut self) {
        self.until(false, |scene| scene.cluster.agrees());
    }

    fn stop(&mut self, at: usize) -> &mut Image {
        self.cluster.crash(at, Pattern::Everything);
        self.cluster.places[at].image.as_mut().expect("it is down")
    }

    fn start(&mut self, at: usize) {
        self.cluster.start(at).expect("it starts, with all that it has confirmed");
    }

    /// Stops a node and harms its rows. Answers the files that they consist of then.
    fn harm(&mut self, at: usize, group: GroupId, harm: Harm) -> Vec<String> {
        let image = self.stop(at);
        let tables = files(image, group, ".table");
        match harm {
            Harm::Tables => tables.iter().for_each(|path| image.flip(path, 20, 0)),
            Harm::OldTable => image.flip(&tables[0], 20, 0),
            Harm::Padding => image.flip(&tables[0], 4_000, 0),
            Harm::TableGone => image.remove(&tables[0]),
            Harm::Manifest => files(image, group, "MANIFEST").iter().for_each(|path| image.flip(path, 40, 0)),
            Harm::AllGone => files(image, group, "").iter().for_each(|path| image.remove(path)),
        }
        files(image, group, ".table")
    }

    fn start_scrubbing(&mut self, at: usize) {
        self.cluster.places[at].options.rows.scrub_bytes_per_second = 1 << 30;
        self.start(at);
    }

    fn is_repaired(&self, at: usize) -> bool {
        self.core(at).snapshots_taken() > 0 && self.core(at).groups_in_repair() == 0
    }

    /// Hands the leadership over to a node.
    fn let_lead(&mut self, at: usize) {
        let heir = self.node(at).layout().replica();
        self.until(false, |scene| {
            if let Some(leader) = scene.cluster.leader_of(GROUP).filter(|leader| *leader != at) {
                scene.node(leader).cores_mut()[0].bequeath(GROUP, heir);
            }
            scene.node(at).group(GROUP).is_some_and(pinion_shard::group::Group::leads_ready)
        });
    }

    /// A start finds all of its bytes whole, and the rows of the others.
    #[track_caller]
    fn assert_whole(&mut self, at: usize) {
        self.cluster.crash(at, Pattern::Nothing);
        self.start_scrubbing(at);
        self.serve();
        self.reconcile();
        assert!(self.core(at).engine().scrub_metrics().passes > 0);
        assert_eq!((self.core(at).groups_in_repair(), self.core(at).snapshots_taken()), (0, 0));
    }

    /// Stops a node, damages records in the midst of its log, and starts it.
    fn lose_records(&mut self, at: usize) {
        let image = self.stop(at);
        for (path, bytes) in
            image.paths().into_iter().filter(|(path, _)| path.starts_with("log-0000/segment"))
        {
            // Many a block has no record of the group.
            (bytes / 2..bytes * 3 / 4)
                .step_by(pinion_io::disk::BLOCK_BYTES)
                .for_each(|block| image.flip(&path, block + 100, 0));
        }
        // It has less than it has confirmed, which is what a start is judged by.
        drop(self.cluster.start(at));
        assert!(matches!(self.core(at).replica_health(GROUP), Some(ReplicaHealth::Damaged(_))));
    }
}

/// D3: whatever has happened to the rows of one replica, it gets those of another, while clients go on or the group sleeps, and serves them.
#[test]
fn damaged_rows_are_repaired_from_the_leader() {
    let harms = [Harm::Tables, Harm::OldTable, Harm::TableGone, Harm::Manifest, Harm::AllGone];
    for seed in 0..20 {
        let (mut scene, harm) = (Scene::new(seed as u64), harms[seed % 5]);
        let with_clients = seed % 2 == 0;
        if seed % 4 > 1 {
            // There is something to replay.
            scene.serve();
        }
        if !with_clients {
            scene.until(false, |scene| (0..3).all(|at| scene.core(at).groups_asleep() == 1));
        }
        let at = scene.roles()[seed % 3];
        let damaged = scene.harm(at, GROUP, harm);
        scene.start_scrubbing(at);
        scene.until(with_clients, |scene| scene.is_repaired(at));
        scene.let_lead(at);
        scene.serve();
        let left = files(scene.node(at).disk_mut().image(), GROUP, "");
        assert!(!damaged.iter().any(|path| left.contains(path)), "{harm:?}: {damaged:?} in {left:?}");
        scene.assert_whole(at);
    }
}

/// D3: a node that was bootstrapped alone, and has lost with its manifests that others have joined
/// it, does not take itself for alone.
#[test]
fn who_began_alone_is_repaired_by_those_who_came() {
    for (seed, group) in [(0, GROUP), (1, CATALOG_GROUP), (2, CLOCK_GROUP)] {
        let mut scene = Scene::of(seed, Size { nodes: 1, ..SIZE });
        scene.serve();
        for at in [1, 2] {
            scene.cluster.join(at).expect("its disk is new");
            scene.until(true, |scene| scene.cluster.has_followed());
        }
        scene.harm(0, group, Harm::Manifest);
        scene.start(0);
        scene.until(true, |scene| scene.is_repaired(0));
        scene.assert_whole(0);
    }
}

/// D3: a leader that cannot execute a write for the damage leads no more, and is repaired by the next one.
#[test]
fn a_leader_that_meets_damage_gives_way() {
    let mut met = 0;
    for seed in 0..6 {
        let mut scene = Scene::new(seed);
        let [_, at, _] = scene.roles();
        scene.harm(at, GROUP, Harm::Tables);
        scene.start(at);
        scene.let_lead(at);
        scene.until(true, |scene| scene.core(at).leads(GROUP).is_none());
        met += scene.core(at).groups_without_rows();
        scene.until(true, |scene| scene.is_repaired(at));
        scene.assert_whole(at);
    }
    assert!(met > 0, "reads have always found it first");
}

/// D3: a leader that knows nothing of its own damage spreads none: it hears of it, and the third replica repairs both.
#[test]
fn damage_of_the_leader_is_not_spread() {
    for seed in 0..3 {
        let mut scene = Scene::new(seed);
        scene.harm(0, GROUP, Harm::Padding);
        scene.start(0);
        scene.let_lead(0);
        assert_eq!((scene.core(0).groups_in_repair(), scene.core(0).snapshots_taken()), (0, 0));
        scene.harm(1, GROUP, Harm::Manifest);
        scene.start(1);
        scene.until(true, |scene| scene.is_repaired(0) && scene.is_repaired(1));
        (0..2).for_each(|at| scene.assert_whole(at));
    }
}

/// D3: a replica that the quorum needs acknowledges while it is repaired, and forgets nothing of that, nor its vote, at whatever
/// moment it crashes. Its former tables stay until the new ones are durable.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_crash_in_the_midst_of_a_repair_forgets_nothing() {
    [Harm::OldTable, Harm::Manifest].into_iter().for_each(crash_everywhere);
}

#[cfg(debug_assertions)]
#[test]
#[should_panic(expected = "of group 16")]
fn a_repair_that_forgets_entries_is_caught() {
    pinion_io::planted::plant("repair-forgets-the-log");
    crash_everywhere(Harm::Manifest);
}

fn crash_everywhere(harm: Harm) {
    let mut scene = Scene::new(harm as u64);
    let former = scene.harm(0, GROUP, harm);
    let images = [0, 1, 2].map(|at| scene.stop(at).clone());
    let ends = |operations: &u64| {
        let mut again = Scene::at_rest(*operations, SIZE);
        (again.cluster.now, again.history) = (scene.cluster.now, scene.history.clone());
        for (place, image) in again.cluster.places.iter_mut().zip(&images) {
            place.image = Some(image.clone());
            place.options.groups_options.snapshot_bytes_per_second = 128 << 10;
        }
        crash_repairing(again, &former, *operations)
    };
    // Each run has a seed of its own, and takes a few operations more or less. The first fifty only copy.
    let crashes = (1..50).step_by(7).chain(50..).filter(ends).nth(4).expect("a repair ends");
    assert!(crashes > 70, "{harm:?}: over after {crashes} operations");
}

/// Answers whether the repair was over before the crash.
fn crash_repairing(mut scene: Scene, former: &[String], operations: u64) -> bool {
    let [at, healthy, away] = [0, 1, 2];
    scene.start(healthy);
    scene.start_scrubbing(at);
    let rows_to = |scene: &Scene| scene.core(at).machine(GROUP).expect("it is open").tree().flushed_index();
    let before = rows_to(&scene);
    let first = format!("incoming-{0:08}/tree-{0:08}/CURRENT", GROUP.0);
    scene.until(false, |scene| scene.cluster.leader_of(GROUP).is_some());
    scene.until(true, |scene| scene.node(at).disk_mut().image().contents(&first).is_some());
    let vote = |scene: &Scene| {
        let state = scene.core(at).replica(GROUP).expect("it is open").stored_hard_state();
        (state.term, state.vote)
    };
    let (voted, disk) = (vote(&scene), scene.node(at).disk_mut());
    disk.halt_after(Some(disk.completed() + operations));
    scene.until(true, |scene| scene.node(at).disk_mut().halted() || scene.is_repaired(at));
    let ended = scene.is_repaired(at);
    scene.cluster.check_start(at).expect("it has what it has confirmed");
    scene.cluster.crash(at, PATTERNS[operations as usize % PATTERNS.len()]);
    scene.start(at);
    assert_eq!(vote(&scene), voted);
    if rows_to(&scene) == before {
        let left = files(scene.node(at).disk_mut().image(), GROUP, "");
        assert!(!ended && former.iter().all(|path| left.contains(path)), "{former:?} in {left:?}");
        scene.until(true, |scene| scene.is_repaired(at));
    }
    scene.start(away);
    scene.reconcile();
    assert_eq!(scene.core(at).damaged_tables(), 0);
    ended
}

/// D3: replicas without rows answer nothing, and destroy nothing. One that is put back repairs the others.
#[test]
fn without_healthy_rows_nothing_is_answered() {
    let mut scene = Scene::new(0);
    scene.serve();
    scene.reconcile();
    (0..3).for_each(|at| drop(scene.harm(at, GROUP, if at == 1 { Harm::Tables } else { Harm::Manifest })));
    (0..3).for_each(|at| scene.start(at));
    scene.refuse();
    assert!((0..3).all(|at| scene.core(at).is_ready()), "other groups would be served");
    // The bit flips back.
    scene.harm(2, GROUP, Harm::Manifest);
    scene.start(2);
    scene.until(true, |scene| scene.is_repaired(0) && scene.is_repaired(1));
    scene.assert_whole(0);
}

/// D3: where every replica has a damaged table one of them goes on to lead, and serves what can be read.
#[test]
fn who_is_no_worse_off_than_others_leads() {
    let mut scene = Scene::new(0);
    (0..3).for_each(|at| drop(scene.harm(at, GROUP, Harm::OldTable)));
    (0..3).for_each(|at| scene.start_scrubbing(at));
    scene.serve();
    let elections = scene.cluster.judge.leaders.len();
    scene.idle(5_000);
    scene.serve();
    assert_eq!((scene.cluster.judge.leaders.len(), scene.cluster.snapshots()), (elections, 0));
    assert!((0..3).all(|at| scene.core(at).groups_in_repair() == 1));
}

/// D3: who has lost records of its log counts in no quorum: the others serve without it, and two such are a refusal.
#[test]
fn who_has_lost_records_neither_votes_nor_acknowledges() {
    for seed in 0..3 {
        let mut scene = Scene::of(seed, SIZE);
        (0..4).for_each(|_| scene.serve());
        scene.lose_records(0);
        scene.serve();
        scene.lose_records(1);
        scene.refuse();
        assert_eq!(scene.cluster.leader_of(GROUP), None);
    }
}

/// D3: a snapshot comes no faster than its rate says, and what was acknowledged meanwhile stays in the log behind it.
#[test]
fn a_slow_repair_keeps_its_rate_and_the_log() {
    const RATE: u64 = 64 << 10;
    let mut scene = Scene::new(0);
    let [_, at, _] = scene.roles();
    scene.harm(at, GROUP, Harm::Manifest);
    scene.cluster.places[at].options.groups_options.snapshot_bytes_per_second = RATE;
    scene.start(at);
    let (mut begun, mut most) = (None, 0);
    scene.until(true, |scene| {
        let paths = scene.node(at).disk_mut().image().paths();
        let bytes: u64 =
            paths.iter().filter(|(path, _)| path.starts_with("incoming-")).map(|file| file.1).sum();
        if bytes > 0 {
            let nanos = scene.cluster.now.nanos_since(*begun.get_or_insert(scene.cluster.now));
            assert!(bytes <= (8 << 10) + RATE * nanos / 1_000_000_000, "{bytes} bytes after {nanos} ns");
        }
        most = most.max(bytes);
        scene.is_repaired(at)
    });
    let replica = scene.core(at).replica(GROUP).expect("it is open");
    let copied_to = scene.core(at).machine(GROUP).expect("it is open").tree().flushed_index();
    assert!(most > 16 << 10 && replica.last().index > copied_to, "{most} bytes, {replica:?}");
    scene.assert_whole(at);
}

/// D3: the only replica with rows is behind, and the other one has the missing entries only on its disk.
#[test]
fn a_replica_without_rows_reads_its_log_for_a_candidate() {
    let mut scene = Scene::new(0);
    let [leader, rowless, behind] = scene.roles();
    scene.stop(behind);
    scene.serve();
    scene.idle(500);
    scene.stop(leader);
    let group = scene.node(rowless).cores_mut()[0].all_mut().find(|it| it.id == GROUP).expect("it is open");
    group.node.evict(0);
    assert_eq!(group.node.cached_bytes(), 0);
    group.machine.apply.stop();
    scene.idle(1_000);
    assert_eq!(scene.core(rowless).groups_without_rows(), 1);
    // The leader's messages are still waiting for the stopped node.
    scene.cluster.network.reset(behind);
    scene.start(behind);
    scene.until(true, |scene| scene.is_repaired(rowless));
    scene.serve();
    assert!(scene.core(rowless).entries_read_back() > 0);
}

/// Both runs have the same seed, so a choice that ignores the rows is wrong in one of them.
fn assert_heir_has_rows(is_stopping: bool) {
    for (without_rows, with_rows) in [(1, 2), (2, 1)] {
        let mut scene = Scene::of(0, SIZE);
        scene.serve();
        let roles = scene.roles();
        let (leader, replica) = (roles[0], scene.node(roles[without_rows]).layout().replica());
        scene.until(true, |scene| scene.node(leader).cores_mut()[0].abdicate(GROUP, replica, is_stopping));
        scene.until(false, |scene| scene.cluster.leader_of(GROUP).is_some_and(|next| next != leader));
        assert_eq!(scene.cluster.leader_of(GROUP), Some(roles[with_rows]));
    }
}

/// D3: a follower that waits for a checkpoint keeps up with the log, but could repair nobody.
#[test]
fn a_damaged_leader_hands_over_to_a_voter_with_rows() {
    assert_heir_has_rows(false);
}

#[test]
fn a_stopping_leader_prefers_a_voter_with_rows() {
    assert_heir_has_rows(true);
}
