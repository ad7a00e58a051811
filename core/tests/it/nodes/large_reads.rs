//! T10, O1: the replies of reads exceed the memory for replies.

use pinion_protocol::resp::reply::Value;
use pinion_runtime::budget::memory_budget::Budgets;

use super::leadership::keys_led;
use super::order::{replies, send};
use super::*;

const VALUE_BYTES: usize = 256 << 10;
const CLIENTS: usize = 120;

/// The clients of node 0 have little memory for replies. In commands, `$` is a hash tag of a group that the last node
/// leads, and `%` is one of another group.
struct Scene {
    cluster: Cluster,
    tags: [String; 2],
}

fn value() -> Value {
    Value::Bulk(Some(vec![b'x'; VALUE_BYTES]))
}

impl Scene {
    fn new() -> Self {
        let mut options = NodeOptions {
            request_timeout_ms: 10_000,
            is_order_strict: false,
            ..NodeOptions::small(2, 6, seed(423))
        };
        (options.shard, options.rows) = Default::default();
        options.world.receive_bytes_max = 1 << 30;
        let mut cluster = Cluster::start(vec![options; 3]);
        cluster.run_until(MILLIS, |_| false);
        let tags = [2, 1].map(|node| format!("{{{}}}", keys_led(&mut cluster, node)[0]));
        let (mut scene, value) = (Self { cluster, tags }, "x".repeat(VALUE_BYTES));
        let writer = scene.start(&format!("SET $k {value}; SET %k {value}; RPUSH $list {value}"));
        replies(&mut scene.cluster, writer, 3);
        scene.wait(1_000);
        let (budgets, node) = (Budgets::fixed(2 << 20), scene.cluster.node_mut(0).expect("the node runs"));
        (0..2).for_each(|core| node.machine_mut(core).set_reply_budgets(&budgets));
        scene
    }

    fn send(&mut self, client: ClusterClient, commands: &str) {
        send(&mut self.cluster, client, &commands.replace('$', &self.tags[0]).replace('%', &self.tags[1]));
    }

    fn start(&mut self, commands: &str) -> ClusterClient {
        let client = self.cluster.connect(0, 0);
        self.send(client, commands);
        client
    }

    fn wait(&mut self, millis: u64) {
        self.cluster.cut(0, 0, millis);
        self.cluster.run_until(millis, |_| false);
        let node = self.cluster.node(0).expect("the node runs");
        node.check();
        let held: usize =
            node.machines().flat_map(|core| core.conns().iter()).map(|conn| conn.reply_bytes()).sum();
        assert!(held < 22 << 20, "{held} bytes of replies");
    }

    /// Lets the clients read very slowly for a while.
    fn pause(&mut self, clients: &[ClusterClient], millis: u64) {
        clients.iter().for_each(|&client| self.cluster.read_slowly(client));
        self.wait(millis);
        clients.iter().for_each(|&client| self.cluster.set_reading(client, true));
    }
}

/// T10
#[test]
fn reads_that_a_failover_answers_together_all_succeed() {
    for (commands, expected) in [
        ("GET $k", value()),
        ("MGET $k $absent", Value::Array(vec![value(), Value::Bulk(None)])),
        ("MGET $k %absent", Value::Array(vec![value(), Value::Bulk(None)])),
        ("LRANGE $list 0 -1", Value::Array(vec![value()])),
        ("MULTI; GET $k; EXEC", Value::Array(vec![value()])),
        ("PING; EXISTS $k; GET %k", value()),
    ] {
        let mut scene = Scene::new();
        scene.cluster.crash(2, Pattern::Nothing);
        let clients = Vec::from_iter((0..CLIENTS).map(|_| scene.start(commands)));
        scene.pause(&clients, 3_000);
        for client in clients {
            let last = replies(&mut scene.cluster, client, commands.split("; ").count()).pop().unwrap();
            assert!(last == expected, "{commands}: {:.200}", format!("{last:?}"));
        }
    }
}

/// T10
#[test]
fn reads_after_a_failover_wait_while_clients_take_replies_slowly() {
    let mut scene = Scene::new();
    scene.cluster.crash(2, Pattern::Nothing);
    let clients = Vec::from_iter((0..CLIENTS).map(|_| scene.start("GET $k")));
    for reading in 0..10 {
        scene.pause(&clients[reading..], 1_000);
    }
    for client in clients {
        assert!(replies(&mut scene.cluster, client, 1) == [value()]);
    }
}

#[test]
fn reads_wait_longer_behind_longer_replies() {
    let mut scene = Scene::new();
    let clients = Vec::from_iter((0..20).map(|_| scene.start("MGET $k $k $k %k %k %k")));
    scene.pause(&clients, 7_000);
    for client in clients {
        assert!(replies(&mut scene.cluster, client, 1) == [Value::Array(vec![value(); 6])]);
    }
}

#[test]
fn a_repeated_read_keeps_its_place_among_writes() {
    let mut scene = Scene::new();
    let client = scene.start("PING");
    replies(&mut scene.cluster, client, 1);
    scene.send(client, &["SET $n 1; ", &"GET $k; GET $n; ".repeat(40), "DEL $k $n; GET $k"].concat());
    scene.pause(&[client], 1_000);
    let all = replies(&mut scene.cluster, client, 83);
    assert!(all[1..81].chunks(2).all(|pair| pair == [value(), Value::Bulk(Some("1".into()))]));
    assert_eq!(all[81..], [Value::Int(2), Value::Bulk(None)]);
}

/// T10
#[test]
fn long_scans_that_a_failover_starts_together_all_succeed() {
    for (command, clients, items) in [("HKEYS $hash", 60, 6_000), ("KEYS *_", 20, 6_000)] {
        let mut scene = Scene::new();
        let pairs: String = (0..items).map(|number| format!(" ${number:_<100} 1")).collect();
        let writer = scene.start(&format!("HSET $hash{pairs}; MSET{pairs}; CONFIG SET request-timeout 2500"));
        replies(&mut scene.cluster, writer, 3);
        scene.cluster.crash(2, Pattern::Nothing);
        for client in Vec::from_iter((0..clients).map(|_| scene.start(command))) {
            let reply = replies(&mut scene.cluster, client, 1).remove(0);
            assert!(
                matches!(&reply, Value::Array(all) if all.len() == items),
                "{command}: {:.200}",
                format!("{reply:?}")
            );
        }
    }
}

#[test]
fn a_short_read_of_two_groups_does_not_wait_for_room() {
    let mut scene = Scene::new();
    let budgets = Budgets { transit: Budgets::fixed(80 << 20).transit, ..Budgets::fixed(2 << 20) };
    (0..2).for_each(|core| scene.cluster.node_mut(0).unwrap().machine_mut(core).set_reply_budgets(&budgets));
    for _ in 0..CLIENTS {
        let client = scene.start("GET $k");
        scene.cluster.read_slowly(client);
    }
    scene.wait(1_000);
    let bystander = scene.start("SUNION $a %a");
    scene.wait(500);
    assert_eq!(scene.cluster.take_received(bystander).unwrap(), b"*0\r\n");
}

/// O1
#[test]
fn reads_fail_if_slow_clients_hold_the_memory_for_long() {
    let mut scene = Scene::new();
    let clients = Vec::from_iter((0..CLIENTS).map(|_| scene.start("GET $k")));
    scene.pause(&clients, 8_000);
    let all = clients.iter().flat_map(|&client| replies(&mut scene.cluster, client, 1));
    let errors = Vec::from_iter(all.filter(|reply| *reply != value()));
    assert!(!errors.is_empty());
    assert!(
        errors.iter().all(|error| matches!(error, Value::Error(text) if text.starts_with("TRYAGAIN"))),
        "{errors:?}"
    );
}

/// T15
#[test]
fn no_write_follows_a_read_that_is_refused_for_memory() {
    for read in ["GET $k", "LRANGE $list 0 -1", "MULTI; GET $k; EXEC"] {
        let mut scene = Scene::new();
        let pipeline = format!("{}{read}; INCR $n", "SET $a 1; GET %a; ".repeat(8));
        let clients = Vec::from_iter((0..60).map(|_| scene.start(&pipeline)));
        scene.pause(&clients, 12_000);
        for client in clients {
            let all = replies(&mut scene.cluster, client, pipeline.split("; ").count());
            let [.., read_reply, write_reply] = &all[..] else { unreachable!("the pipeline is longer") };
            if let Value::Error(error) = read_reply {
                assert!(matches!(write_reply, Value::Error(_)), "{read}: {write_reply:?} follows {error}");
            }
        }
    }
}

/// O11
#[test]
fn a_long_read_succeeds_soon_beside_clients_that_do_not_read() {
    let mut scene = Scene::new();
    for _ in 0..16 {
        let client = scene.start("GET $k");
        scene.cluster.set_reading(client, false);
    }
    scene.wait(100);
    let (bystander, begun) = (scene.start("GET $k"), scene.cluster.now());
    assert!(replies(&mut scene.cluster, bystander, 1) == [value()]);
    assert!(scene.cluster.now() < begun.plus_millis(1_000), "from {begun:?} to {:?}", scene.cluster.now());
}

#[test]
fn stuck_reads_do_not_hold_back_a_reader_of_long_values() {
    let mut scene = Scene::new();
    let clients = Vec::from_iter((0..20).map(|_| scene.start("GET $k")));
    clients.iter().for_each(|&client| drop(replies(&mut scene.cluster, client, 1)));
    (1..3).for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    clients[1..].iter().for_each(|&client| scene.send(client, "GET $k"));
    scene.wait(20);
    scene.send(clients[0], "PING");
    scene.wait(500);
    assert_eq!(scene.cluster.take_received(clients[0]).unwrap(), b"+PONG\r\n");
}
