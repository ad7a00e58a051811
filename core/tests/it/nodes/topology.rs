//! What cluster clients are told of primaries, failures and addresses.

use std::collections::BTreeSet;

use pinion_cluster::routing::Advertising;
use pinion_config::Announce;
use pinion_state::{Key, SLOT_COUNT};

use super::*;

const GROUPS: usize = 4;

fn start_announcing(default: u64, advertising: impl Fn(usize) -> Advertising) -> Cluster {
    let options = |node| NodeOptions {
        cluster: Some(advertising(node)),
        ..NodeOptions::small(2, GROUPS as u32, seed(default))
    };
    let mut cluster = Cluster::start((0..3).map(options).collect());
    cluster.run_until(3 * MILLIS, |_| false);
    cluster
}

/// The words of the first node's replies to `lines`, which it answers in one turn.
fn told<const N: usize>(cluster: &mut Cluster, lines: [&str; N]) -> [Vec<String>; N] {
    let client = cluster.connect(0, 0);
    cluster.send(client, &lines.map(|line| [words(line), words("PING")].concat()).concat());
    let mut text = String::new();
    assert!(cluster.run_until(MILLIS, |cluster| {
        text += &String::from_utf8_lossy(&cluster.take_received(client).expect("it runs"));
        text.matches("+PONG\r\n").count() == N
    }));
    let mut replies = text.split("+PONG\r\n").map(|reply| {
        reply.split_whitespace().filter(|word| !word.starts_with('$')).map(str::to_owned).collect()
    });
    lines.map(|_| replies.next().expect("one reply a line"))
}

/// Which node has this id, if it is one.
fn node_of(word: &str) -> Option<usize> {
    (word.len() == 40).then(|| word[..12].parse::<usize>().expect("a small id") - 1)
}

/// The first node's view of the cluster.
#[derive(Debug)]
struct View {
    /// By group.
    primaries: Vec<usize>,
    /// By node.
    flags: [String; 3],
    epochs: [u64; 3],
    info: Vec<String>,
}

impl View {
    /// Checks that all slots are covered, and that SLOTS, SHARDS, NODES and INFO agree.
    fn of(cluster: &mut Cluster) -> Self {
        let [mut slots, shards, nodes, info] =
            told(cluster, ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES", "CLUSTER INFO"]);
        while let Some(at) = slots.iter().position(|word| word == "ip" || word == "hostname") {
            slots.drain(at..at + 2);
        }
        let (mut primaries, mut next) = (Vec::new(), 0);
        // A range is its length, two slots, and five words for its primary. No replica follows.
        for range in slots[1..].chunks(8) {
            assert_eq!(range[0], "*3", "{slots:?}");
            let [first, last] = [1, 2].map(|at| range[at][1..].parse::<u16>().expect("a slot"));
            assert_eq!(std::mem::replace(&mut next, last + 1), first, "{slots:?}");
            let primary = node_of(&range[6]).expect("an id");
            let line = nodes.iter().take_while(|word| **word != format!("{first}-{last}"));
            assert_eq!(line.filter_map(|word| node_of(word)).last(), Some(primary), "{nodes:?}");
            let mut shards = shards.split(|word| word == "slots");
            let shard = shards.find(|shard| shard.contains(&range[2])).expect("a shard");
            assert_eq!(shard.iter().find_map(|word| node_of(word)), Some(primary), "{shard:?}");
            primaries.resize(usize::from(next) * GROUPS / usize::from(SLOT_COUNT), primary);
        }
        assert_eq!(next, SLOT_COUNT, "{slots:?}");
        let field = |node: usize, at: usize| {
            &nodes[nodes.iter().position(|word| node_of(word) == Some(node)).expect("it is listed") + at]
        };
        let (flags, epochs) = (
            [0, 1, 2].map(|node| field(node, 2).clone()),
            [0, 1, 2].map(|node| field(node, 6).parse().expect("an epoch")),
        );
        let view = Self { primaries, flags, epochs, info };
        assert_eq!(BTreeSet::from(epochs).len(), 3, "{view:?}");
        assert_eq!(Some(view.number("current_epoch")), epochs.into_iter().max());
        assert_eq!((view.number("my_epoch"), view.number("known_nodes")), (epochs[0], 3));
        let counted: u64 =
            ["slots_ok", "slots_pfail", "slots_fail"].map(|name| view.number(name)).iter().sum();
        assert_eq!((counted, view.is_ok()), (SLOT_COUNT.into(), view.number("slots_fail") == 0));
        view
    }

    fn number(&self, name: &str) -> u64 {
        let value = self.info.iter().find_map(|word| word.strip_prefix(&format!("cluster_{name}:")));
        value.and_then(|value| value.parse().ok()).expect("a field of CLUSTER INFO")
    }

    fn is_ok(&self) -> bool {
        self.info[0] == "cluster_state:ok"
    }

    /// A key of the first group that `node` leads.
    fn key_of(&self, node: usize) -> String {
        let group = self.primaries.iter().position(|primary| *primary == node).expect("it leads a group");
        key_in(group)
    }
}

fn key_in(group: usize) -> String {
    let group_of =
        |key: &String| usize::from(Key::new(key.as_bytes()).slot().0) * GROUPS / usize::from(SLOT_COUNT);
    (0..).map(|number| format!("key:{number}")).find(|key| group_of(key) == group).expect("some key")
}

/// The views of the next `millis`. A slot only moves to a node whose epoch exceeds that of its last owner.
fn watch(cluster: &mut Cluster, millis: u64) -> Vec<View> {
    let mut views = vec![View::of(cluster)];
    let end = cluster.now().plus_millis(millis);
    while cluster.now() < end {
        cluster.run_until(40, |_| false);
        let (before, after) = (views.last().expect("there is one"), View::of(cluster));
        assert!((0..3).all(|node| before.epochs[node] <= after.epochs[node]), "{before:?} {after:?}");
        for (&old, &new) in before.primaries.iter().zip(&after.primaries).filter(|(old, new)| old != new) {
            assert!(after.epochs[new] > before.epochs[old], "{before:?} {after:?}");
        }
        views.push(after);
    }
    views
}

#[test]
fn slots_stay_covered_while_a_node_fails_and_returns() {
    let mut cluster = start_announcing(96, |_| Advertising::default());
    let healthy = View::of(&mut cluster);
    assert_eq!(BTreeSet::from_iter(healthy.primaries.clone()), [0, 1, 2].into());
    assert_eq!(healthy.flags, ["myself,master", "master", "master"]);
    let [shards] = told(&mut cluster, ["CLUSTER SHARDS"]);
    let count = |role: &str| shards.iter().filter(|word| *word == role).count();
    assert_eq!((count("master"), count("replica"), count("online")), (3, 6, 9));

    cluster.crash(2, Pattern::Nothing);
    let views = watch(&mut cluster, 4_000);
    assert!(views.iter().all(View::is_ok), "one election is no failure");
    assert!(views.iter().any(|view| view.flags[2] == "master,fail?" && view.number("slots_pfail") > 0));
    let last = views.last().expect("there is one");
    assert_eq!(
        (&last.flags[2][..], last.number("slots_ok"), last.number("size")),
        ("master,fail", 16_384, 2)
    );
    assert!(!last.primaries.contains(&2));
    let [shards] = told(&mut cluster, ["CLUSTER SHARDS"]);
    let count = |role: &str| shards.iter().filter(|word| *word == role).count();
    assert_eq!((count("master"), count("replica"), count("fail")), (2, 4, 2));

    cluster.restart(2);
    cluster.run_until(3 * MILLIS, |_| false);
    let back = View::of(&mut cluster);
    assert!(back.primaries.contains(&2) && back.flags == healthy.flags, "{back:?}");
}

#[test]
fn a_node_in_a_minority_reports_failure_and_answers_clusterdown() {
    let mut cluster = start_announcing(97, |_| Advertising::default());
    let assert_refused = |cluster: &mut Cluster, line: &str| {
        assert_eq!(told(cluster, [line])[0].join(" "), "-CLUSTERDOWN The cluster is down", "{line}");
    };
    let is_down = |cluster: &mut Cluster| {
        let view = View::of(cluster);
        assert_eq!((view.is_ok(), view.number("slots_fail")), (false, 16_384), "{view:?}");
        for key in (0..GROUPS).map(key_in) {
            for command in ["GET", "INCR", "HGETALL", "WATCH"] {
                assert_refused(cluster, &format!("{command} {key}"));
            }
        }
        for line in ["FLUSHALL", "DBSIZE", "SCAN 0", "KEYS *", "RANDOMKEY"] {
            assert_refused(cluster, line);
        }
        view.flags
    };
    (1..3).for_each(|node| cluster.crash(node, Pattern::Nothing));
    watch(&mut cluster, 3_000);
    assert_eq!(is_down(&mut cluster), ["myself,master", "master,fail?", "master,fail?"]);

    // After a restart it knows neither the leaders nor the addresses of the others.
    cluster.crash(0, Pattern::Nothing);
    cluster.restart(0);
    cluster.run_until(3_000, |_| false);
    assert_eq!(is_down(&mut cluster), ["myself,master", "master,fail?,noaddr", "master,fail?,noaddr"]);

    cluster.restart(1);
    cluster.run_until(MILLIS, |_| false);
    let view = View::of(&mut cluster);
    assert!(view.is_ok() && view.flags[2] == "master,fail,noaddr", "{view:?}");
    let client = cluster.connect(view.primaries[0], 0);
    assert_eq!(settled(&mut cluster, client, &format!("INCR {}", key_in(0))), ":1\r\n");
}

#[test]
fn without_cluster_mode_a_minority_answers_tryagain() {
    let mut cluster = start(98, 1, 2);
    (1..3).for_each(|node| cluster.crash(node, Pattern::Nothing));
    cluster.run_until(MILLIS, |_| false);
    let client = cluster.connect(0, 0);
    assert!(answer(&mut cluster, client, "GET key").unwrap().starts_with("-TRYAGAIN"));
}

#[test]
fn redirects_and_slots_name_the_announced_endpoint() {
    for (prefers_ip, second) in [(false, "db2.example"), (true, "10.0.0.2")] {
        let mut cluster = start_announcing(99, |node| Advertising {
            announced: (node == 2).then(|| "fd00::3".parse().unwrap()),
            announce: Announce {
                host_name: (node == 1).then(|| "db2.example".parse().unwrap()),
                port: Some(7_000 + node as u16),
                prefers_ip,
                ..Announce::default()
            },
            ..Advertising::default()
        });
        let view = View::of(&mut cluster);
        for (node, host) in [(1, second), (2, "fd00::3")] {
            let (key, port) = (view.key_of(node), 7_000 + node);
            let [moved, slots] = told(&mut cluster, [&format!("GET {key}"), "CLUSTER SLOTS"]);
            assert_eq!(
                moved.join(" "),
                format!("-MOVED {} {host}:{port}", Key::new(key.as_bytes()).slot().0)
            );
            assert!(slots.join(" ").contains(&format!("*4 {host} :{port} ")), "{slots:?}");
        }
        let [nodes] = told(&mut cluster, ["CLUSTER NODES"]);
        for address in ["127.0.0.1:7000@0", "10.0.0.2:7001@0,db2.example", "fd00::3:7002@0"] {
            assert!(nodes.iter().any(|word| word == address), "{nodes:?}");
        }
    }
}

#[test]
fn slot_maps_and_redirections_follow_merges_and_splits() {
    use super::ranges::{QUARTER, merge, split};
    let cluster = start_announcing(513, |_| Advertising::default());
    let mut scene = super::transactions::Scene::of(cluster, Default::default());
    let mut before = View::of(&mut scene.cluster);
    for request in [merge(QUARTER), merge(2 * QUARTER), merge(3 * QUARTER), split(2 * QUARTER)] {
        scene.run(&request);
        let after = watch(&mut scene.cluster, 200).pop().expect("there is one");
        assert!(after.is_ok() && after.epochs[0] > before.epochs[2], "{before:?} {after:?}");
        for (group, primary) in after.primaries.iter().enumerate() {
            let [reply] = told(&mut scene.cluster, [&format!("EXISTS {}", key_in(group))]);
            assert_eq!(reply[0], if *primary == 0 { ":0" } else { "-MOVED" }, "{after:?}");
        }
        if request == merge(3 * QUARTER) {
            assert_eq!(after.primaries, [after.primaries[0]; GROUPS]);
        }
        before = after;
    }
}

#[test]
fn info_counts_no_keys_on_a_node_without_slots() {
    // One group leaves two nodes without slots.
    let options =
        NodeOptions { cluster: Some(Advertising::default()), ..NodeOptions::small(2, 1, seed(573)) };
    let mut scene = super::ranges::scene_of(vec![options; 3]);
    assert_eq!(scene.ask(0, "MSET a 1 b 2"), "+OK");
    let infos = [0, 1, 2].map(|node| scene.ask(node, "INFO"));
    assert!(infos.iter().all(|info| info.contains("# Keyspace")), "{infos:?}");
    assert_eq!(infos.iter().filter(|info| info.contains("db0:keys=2,")).count(), 1, "{infos:?}");
    assert_eq!(infos.iter().filter(|info| info.contains("db0:")).count(), 1, "{infos:?}");
}
