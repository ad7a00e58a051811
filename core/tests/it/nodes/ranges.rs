//! Splits, merges and moves, beside clients and crashes.

use std::sync::Arc;

use pinion_shard::Groups;
use pinion_state::catalog::{Catalog, Phase, Request};
use pinion_state::membership::Voters;
use pinion_state::{Key, SLOT_COUNT, State};
use pinion_wal::GroupId;

use super::leadership::slow_disk;
use super::transactions::Scene;
use super::*;

/// The scene's keys lie in the first, second and fourth quarter of the slots.
pub const QUARTER: u16 = SLOT_COUNT / 4;
const LINGER_MS: u64 = 1_000;

pub const fn split(slot: u16) -> Request {
    Request::Split { slot }
}

pub const fn merge(slot: u16) -> Request {
    Request::Merge { slot, keeps_upper: false }
}

pub fn options(default: u64, nodes: usize, groups: u32) -> Vec<NodeOptions> {
    let mut options = NodeOptions::small(2, groups, seed(default));
    options.shard.linger_ms = LINGER_MS;
    options.replication_factor = (nodes > 3).then_some(3);
    vec![options; nodes]
}

pub fn scene_of(options: Vec<NodeOptions>) -> Scene {
    let mut cluster = Cluster::start(options);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()), "the groups have no leaders");
    cluster.run_until(1_000, |_| false);
    let key_in = |quarter| {
        (0..).map(|n| format!("k{n}")).find(|key| Key::new(key.as_bytes()).slot().0 / QUARTER == quarter)
    };
    Scene::of(cluster, [0, 1, 3].map(|quarter| key_in(quarter).expect("some key is")))
}

impl Scene {
    /// The newest catalog that a running node has.
    pub fn catalog(&self) -> Arc<Catalog> {
        newest(&self.cluster)
    }

    /// Asks for a job until the catalog has it, and returns its id.
    pub fn begin(&mut self, request: &Request) -> u64 {
        let id = self.catalog().next_job;
        self.request_until(request, |catalog| catalog.next_job > id);
        id
    }

    pub fn request_until(&mut self, request: &Request, is_done: impl Fn(&Catalog) -> bool) {
        for _ in 0..200 {
            let node = (0..self.cluster.count())
                .find(|&node| self.cluster.node(node).is_some())
                .expect("a node runs");
            let (version, json) =
                (self.catalog().version, serde_json::to_string(request).expect("it is JSON"));
            let client = self.cluster.connect(node, 0);
            self.cluster.send(client, &words(&format!("PINION JOB START {version} {json}")));
            if self.cluster.run_until(50, |cluster| is_done(&newest(cluster))) {
                return;
            }
        }
        panic!("{request:?} is not carried out: {:?}", self.catalog());
    }

    /// Waits until a job has ended, and all running cores know that. Returns how.
    pub fn finish(&mut self, job: u64) -> Phase {
        let has_ended = |cluster: &mut Cluster| {
            cluster
                .running_cores()
                .filter_map(|core| core.catalog())
                .all(|it| it.jobs.get(&job).is_some_and(|job| !job.is_running()))
        };
        assert!(
            self.cluster.run_until(4 * MILLIS, has_ended),
            "job {job} does not end: {:?}",
            self.catalog()
        );
        self.catalog().jobs[&job].phase
    }

    /// The groups of the core on which a node runs `group`.
    pub fn core_of(&mut self, node: usize, group: u32) -> &mut Groups {
        let node = self.cluster.node_mut(node).expect("it runs");
        let core = node.machine_mut(0).owner().layout().core_of(GroupId(group));
        node.machine_mut(core.0.into()).owner_mut()
    }

    /// Runs until the state of a node's replica passes a test.
    #[track_caller]
    pub fn await_state(&mut self, node: usize, group: u32, test: impl Fn(&State) -> bool) {
        let passes = |cluster: &mut Cluster| {
            let mut cores = cluster.node(node).expect("it runs").machines();
            cores.any(|core| core.owner().machine(GroupId(group)).is_some_and(|it| test(it.state())))
        };
        assert!(self.cluster.run_until(MILLIS, passes), "{:?}", self.catalog());
    }

    pub fn set(&mut self, settings: &[(&str, u64)]) {
        for &(name, value) in settings {
            let request = Request::Set { name: name.to_owned(), value: Some(value) };
            self.request_until(&request, |catalog| catalog.settings.get(name) == Some(&value));
        }
    }

    pub fn run(&mut self, request: &Request) {
        let job = self.begin(request);
        assert_eq!(self.finish(job), Phase::Done, "{request:?}");
    }

    /// Waits until no job runs and empty groups are retired (S2).
    pub fn check_settled(&mut self) {
        let is_settled = self.cluster.run_until(3 * MILLIS, |cluster| cluster.has_settled_ranges());
        assert!(is_settled && self.catalog().is_whole(), "{:?}", self.catalog());
    }

    pub fn restart_all(&mut self, pattern: Pattern) {
        (0..self.cluster.count()).for_each(|node| self.cluster.crash(node, pattern));
        (0..self.cluster.count()).for_each(|node| self.cluster.restart(node));
        assert!(self.cluster.run_until(MILLIS, |cluster| cluster.serves()));
    }
}

fn newest(cluster: &Cluster) -> Arc<Catalog> {
    cluster.catalog().expect("a node runs").clone()
}

/// Fills several databases with keys of all kinds, and returns commands that read them with their replies.
pub fn fill(scene: &mut Scene) -> (String, String) {
    let (large, many) =
        ("x".repeat(2_000), (0..150).map(|n| format!("SET key:{n} {n}")).collect::<Vec<_>>().join(", "));
    scene.ask(0, &format!("SELECT 2, {many}, FLUSHDB, SET @2 kept, SELECT 0, {many}, PINION FLUSH"));
    scene.ask(
        0,
        &format!("DEL key:7, SET @0 a EX 9000, HSET @1 f {large} g b, RPUSH @2 {large} c, SWAPDB 2 5"),
    );
    let sha = scene.ask(0, "SCRIPT LOAD return(redis.call('llen',KEYS[1]))");
    let reads = format!(
        "DBSIZE, MGET key:1 key:7 key:149 @0, HGET @1 g, HSTRLEN @1 f, LINDEX @2 1, EVALSHA {sha} 1 @2, KEYS key:14?, \
         SCAN 0 MATCH key:99 COUNT 1000, SELECT 5, DBSIZE, GET @2, GET key:1, SELECT 2, DBSIZE"
    );
    let replies = scene.ask(0, &reads);
    assert!(
        replies.starts_with(":152 *4 1 $-1 149 a b :2000 c :2 *10")
            && replies.ends_with("key:99 +OK :1 kept $-1 +OK :0"),
        "{replies}"
    );
    (reads, sorted(&replies))
}

/// KEYS has no order.
pub fn sorted(replies: &str) -> String {
    let mut words: Vec<_> = replies.split(' ').collect();
    words.sort_unstable();
    words.join(" ")
}

/// S3, S7
#[test]
pub fn all_kinds_of_keys_survive_splits_merges_and_restarts() {
    for nodes in [1, 3] {
        let mut scene = scene_of(options(500, nodes, 1));
        let (reads, expected) = fill(&mut scene);
        let to_core = Request::MoveToCore { group: 18, node: 1, core: 1 };
        let upwards = Request::Merge { slot: 2 * QUARTER, keeps_upper: true };
        for (step, request) in
            [split(2 * QUARTER), split(QUARTER), to_core, upwards, merge(QUARTER)].iter().enumerate()
        {
            scene.run(request);
            assert_eq!(sorted(&scene.ask(step % nodes, &reads)), expected, "after {request:?}");
            if step % 2 == 1 {
                scene.restart_all(Pattern::Nothing);
            }
        }
        scene.check_settled();
        scene.restart_all(Pattern::Nothing);
        assert_eq!(sorted(&scene.ask(0, &reads)), expected);
        assert_eq!(scene.catalog().groups.keys().copied().collect::<Vec<_>>(), [16]);
        scene.cluster.crash(0, Pattern::Nothing);
        let names = scene.cluster.disk_mut(0).unwrap().image().paths();
        let is_left = |(name, _): &&(String, u64)| {
            name.starts_with("handover") || (17..20).any(|id| name.starts_with(&format!("tree-{id:08}")))
        };
        assert_eq!(names.iter().find(is_left), None);
    }
}

/// O8, S1, S5: a deep pipeline sees no error, keeps its order, and each write applies once.
#[test]
fn pipelines_keep_their_order_through_hand_overs() {
    for nodes in [1, 3] {
        let mut scene = scene_of(options(511, nodes, 1));
        let commands = scene
            .expand("INCR @1, GET @1, MULTI, INCR @0, INCR @2, EXEC, MGET @0 @2, DBSIZE, INCR @2, DECR @2");
        let clients = [(0, 0), (nodes - 1, 1)].map(|(node, core)| scene.cluster.connect(node, core));
        scene.cluster.send(clients[1], &words("SELECT 1"));
        let (mut received, mut rounds) = ([Vec::new(), Vec::new()], 0);
        for request in [split(2 * QUARTER), split(QUARTER), merge(2 * QUARTER), merge(QUARTER)] {
            let job = scene.begin(&request);
            scene.cluster.run_until(MILLIS, |cluster| newest(cluster).jobs[&job].phase >= Phase::Handing);
            let mut rounds_after = 5;
            while rounds_after > 0 {
                for (client, received) in clients.iter().zip(&mut received) {
                    scene.cluster.send(*client, &commands.split(", ").flat_map(words).collect::<Vec<u8>>());
                    received.extend(scene.cluster.take_received(*client).unwrap());
                }
                scene.wait(3);
                rounds += 1;
                rounds_after -= usize::from(!scene.catalog().jobs[&job].is_running());
            }
        }
        scene.wait(3_000);
        let round = |n: usize| {
            let value = format!("${}\r\n{n}\r\n", n.to_string().len());
            format!(
                ":{n}\r\n{value}+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:{n}\r\n:{n}\r\n*2\r\n{value}{value}:3\r\n:{}\r\n:{n}\r\n",
                n + 1
            )
        };
        let expected: String = (1..=rounds).map(round).collect();
        for ((client, mut received), first) in clients.into_iter().zip(received).zip(["", "+OK\r\n"]) {
            received.extend(scene.cluster.take_received(client).unwrap());
            assert_eq!(String::from_utf8(received).unwrap(), format!("{first}{expected}"));
        }
        let cores = (0..nodes).flat_map(|node| scene.cluster.node(node).unwrap().machines());
        assert!(cores.map(|core| core.counted().requests_retried).sum::<u64>() > 0, "nothing was displaced");
    }
}

/// O8
#[test]
fn blocked_clients_and_watches_survive_a_split_and_a_merge() {
    for nodes in [1, 3] {
        let mut scene = scene_of(options(502, nodes, 1));
        scene.ask(0, "SET {@2}w 0, SET {@2}v 0");
        for request in [split(2 * QUARTER), merge(2 * QUARTER)] {
            let blocked =
                ["BLPOP @2 0", "BLPOP @0 {@2}other 0"].map(|command| scene.send(nodes - 1, command));
            let watchers = ["{@2}w", "{@2}v"].map(|key| {
                let client = scene.send(0, &format!("WATCH @1 {key}"));
                assert_eq!(scene.replies(client).as_deref(), Some("+OK"));
                client
            });
            scene.run(&request);
            scene.ask(0, "RPUSH @2 a, RPUSH {@2}other b, INCR {@2}v");
            let pushed = scene.cluster.now();
            let served = blocked.map(|client| scene.replies(client).unwrap());
            assert_eq!(served, ["*2 @2 a", "*2 {@2}other b"].map(|reply| scene.expand(reply)));
            let took_ms = scene.cluster.now().nanos_since(pushed) / 1_000_000;
            assert!(took_ms < 150, "{nodes} nodes woke the clients {took_ms} ms late after {request:?}");
            for (client, expected) in watchers.into_iter().zip(["+OK *1 :0", "+OK *-1"]) {
                let block = scene.expand("MULTI, EXISTS @1, EXEC, ECHO end-of-replies");
                scene.cluster.send(client, &block.split(", ").flat_map(words).collect::<Vec<u8>>());
                assert_eq!(scene.replies(client).as_deref(), Some(expected), "after {request:?}");
            }
        }
    }
}

/// S4: the power fails on all nodes, or on one, at moments that cover every phase.
#[test]
fn a_job_ends_whole_whenever_nodes_crash() {
    let mut scene = scene_of(options(503, 3, 1));
    let ((reads, expected), mut rng) = (fill(&mut scene), fastrand::Rng::with_seed(seed(503)));
    let phases =
        [Phase::Planned, Phase::Placing, Phase::Handing, Phase::Handing, Phase::Releasing, Phase::Done];
    for (round, phase) in phases.iter().flat_map(|phase| [phase; 2]).enumerate() {
        let is_split = scene.catalog().ranges().len() == 2;
        let job = scene.begin(&if is_split { merge(2 * QUARTER) } else { split(2 * QUARTER) });
        scene.cluster.run_until(MILLIS, |cluster| newest(cluster).jobs[&job].phase >= *phase);
        scene.wait(rng.u64(..12));
        if round % 4 % 3 == 0 {
            scene.restart_all(Pattern::Nothing);
        } else {
            let node = rng.usize(..3);
            scene.cluster.crash(node, Pattern::Nothing);
            scene.wait(rng.u64(..3_000));
            scene.cluster.restart(node);
        }
        scene.finish(job);
        assert_eq!(sorted(&scene.ask(round % 3, &reads)), expected, "round {round}");
    }
    scene.check_settled();
}

/// S4: abandoning lifts the fence, and the new group is retired.
#[test]
fn an_abandoned_split_restores_service() {
    let mut scene = scene_of(options(504, 3, 1));
    let (reads, expected) = fill(&mut scene);
    for phase in [Phase::Placing, Phase::Handing] {
        let job = scene.begin(&split(2 * QUARTER));
        scene.cluster.run_until(MILLIS, |cluster| newest(cluster).jobs[&job].phase >= phase);
        (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 30));
        scene.wait(300);
        let waiting = scene.send(1, &reads);
        scene.request_until(&Request::Abandon { job }, |catalog| catalog.jobs[&job].abandon.is_some());
        assert_eq!(scene.finish(job), Phase::Abandoned);
        (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 0));
        assert_eq!(sorted(&scene.replies(waiting).unwrap()), expected);
    }
    scene.check_settled();
    assert_eq!(scene.catalog().groups.len(), 1);
}

/// S7: the groups lie on different nodes, so the source moves first. Then its replicas move again.
#[test]
fn a_merge_brings_its_groups_to_the_same_nodes() {
    let mut scene = scene_of(options(505, 5, 2));
    let (reads, expected) = fill(&mut scene);
    scene.run(&merge(2 * QUARTER));
    scene.run(&Request::Place { group: 16, voters: Voters { nodes: vec![1, 4, 5], is_pinned: false } });
    scene.run(&split(QUARTER));
    scene.check_settled();
    [1, 2].into_iter().for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    assert_eq!(sorted(&scene.ask(0, &reads)), expected);
}

/// A replica that has missed a whole hand-over gets the rows from its leader.
#[test]
fn a_node_that_was_down_catches_up_with_new_and_retired_groups() {
    let mut scene = scene_of(options(506, 3, 2));
    let (reads, expected) = fill(&mut scene);
    scene.wait(1_000);
    scene.cluster.crash(2, Pattern::Nothing);
    [split(QUARTER), merge(2 * QUARTER), split(3 * QUARTER)].iter().for_each(|request| scene.run(request));
    scene.check_settled();
    scene.cluster.restart(2);
    scene.check_settled();
    scene.wait(5_000);
    scene.cluster.crash(0, Pattern::Nothing);
    assert_eq!(scene.ask(2, "SET @1x y, DEL @1x"), "+OK :1");
    scene.cluster.restart_on(0, 3);
    scene.cluster.crash(1, Pattern::Nothing);
    assert_eq!(sorted(&scene.ask(2, &reads)), expected);
}

#[test]
fn a_malformed_job_is_refused() {
    let reply = scene_of(options(507, 3, 1)).ask(0, "PINION JOB START 0 split, SET @0 v");
    assert!(reply.starts_with("-ERR") && reply.ends_with("for you +OK"), "{reply}");
}
