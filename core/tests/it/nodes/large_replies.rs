//! T10, O1: the replies of writes exceed the memory for replies.

use pinion_protocol::resp::reply::Value;
use pinion_runtime::budget::memory_budget::Budgets;

use super::leadership::keys_led;
use super::order::replies;
use super::*;

const BUDGET_BYTES: usize = 2 << 20;
const ELEMENT_BYTES: usize = 256 << 10;
const ELEMENTS: usize = 120;

/// A full list, whose leader is the last node. The clients of node 0 have little memory for replies.
struct Scene {
    cluster: Cluster,
    key: String,
    clients: Vec<ClusterClient>,
}

impl Scene {
    fn new(nodes: usize) -> Self {
        Self::with(nodes, 10_000)
    }

    fn with(nodes: usize, request_timeout_ms: u64) -> Self {
        let mut options =
            NodeOptions { request_timeout_ms, is_order_strict: false, ..NodeOptions::small(2, 6, seed(420)) };
        (options.shard, options.rows) = Default::default();
        options.world.receive_bytes_max = 1 << 30;
        let mut cluster =
            if nodes == 1 { Cluster::standalone(options) } else { Cluster::start(vec![options; nodes]) };
        cluster.run_until(MILLIS, |_| false);
        let (key, writer) = (keys_led(&mut cluster, nodes - 1).remove(0), cluster.connect(nodes - 1, 0));
        for number in 0..ELEMENTS {
            let element = format!("{number:04}").repeat(ELEMENT_BYTES / 4);
            assert_eq!(
                settled(&mut cluster, writer, &format!("RPUSH {key} {element}")),
                format!(":{}\r\n", number + 1)
            );
        }
        cluster.run_until(1_000, |_| false);
        let budgets = Budgets::fixed(BUDGET_BYTES as u64);
        (0..2).for_each(|core| {
            cluster.node_mut(0).expect("the node runs").machine_mut(core).set_reply_budgets(&budgets)
        });
        Self { cluster, key, clients: Vec::new() }
    }

    /// Lets some clients pop all elements without reading. Their earlier replies were short if `is_surprise`.
    fn pop(&mut self, command: &str, clients: usize, is_surprise: bool) {
        self.clients = (0..clients).map(|at| self.cluster.connect(0, at % 2)).collect();
        for &client in self.clients.iter().filter(|_| is_surprise) {
            self.cluster.send(client, &words("LPOP absent").repeat(2 * ELEMENTS / clients));
            replies(&mut self.cluster, client, 2 * ELEMENTS / clients);
        }
        self.set_reading(false);
        let pops = words(&command.replace("$k", &self.key)).repeat(ELEMENTS / clients);
        self.clients.iter().for_each(|&client| self.cluster.send(client, &pops));
    }

    /// Clients that are not reading still take a few bytes, so the server does not disconnect them.
    fn set_reading(&mut self, reads: bool) {
        for &client in &self.clients {
            if reads { self.cluster.set_reading(client, true) } else { self.cluster.read_slowly(client) }
        }
    }

    fn wait(&mut self, millis: u64) {
        self.cluster.cut(0, 0, millis);
        self.cluster.run_until(millis, |_| false);
        let node = self.cluster.node(0).expect("the node runs");
        node.check();
        let held: usize =
            node.machines().flat_map(|core| core.conns().iter()).map(|conn| conn.reply_bytes()).sum();
        assert!(held < 20 << 20, "{held} bytes of replies");
    }

    /// The numbers of the elements that the clients get, and the number of `UNKNOWN` errors.
    fn read(&mut self) -> (Vec<usize>, usize) {
        self.set_reading(true);
        let (mut numbers, mut errors) = (Vec::new(), 0);
        for &client in &self.clients {
            let before = numbers.len();
            for reply in replies(&mut self.cluster, client, ELEMENTS / self.clients.len()) {
                match if let Value::Array(items) = &reply { &items[1] } else { &reply } {
                    Value::Bulk(Some(element)) => numbers.push(
                        str::from_utf8(&element[..4]).expect("it is text").parse().expect("it is a number"),
                    ),
                    Value::Error(text) if text.starts_with("UNKNOWN") => errors += 1,
                    other => panic!("{other:?}"),
                }
            }
            assert!(numbers[before..].is_sorted());
        }
        numbers.sort_unstable();
        (numbers, errors)
    }
}

const POPS: [(&str, usize); 4] = [
    ("LPOP $k", 1),
    ("LPOP $k", 30),
    ("BLPOP $k 0", 120),
    ("EVAL return(redis.call('LPOP',KEYS[1])) 1 $k", 4),
];

/// T10
#[test]
fn pops_beyond_the_reply_budget_lose_no_element() {
    for (command, clients) in POPS {
        let mut scene = Scene::new(1);
        scene.pop(command, clients, true);
        scene.wait(200);
        assert_eq!(scene.read(), (Vec::from_iter(0..ELEMENTS), 0), "{clients} times {command}");
    }
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_member_fetches_such_replies_from_the_next_leader() {
    for (command, clients) in POPS {
        let mut scene = Scene::new(3);
        scene.pop(command, clients, true);
        scene.wait(200);
        scene.cluster.crash(2, Pattern::Nothing);
        assert_eq!(scene.read(), (Vec::from_iter(0..ELEMENTS), 0), "{clients} times {command}");
    }
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn fetching_may_outlast_the_timeout_while_the_client_reads() {
    let mut scene = Scene::with(3, 4_000);
    scene.pop("LPOP $k", 1, true);
    scene.wait(200);
    scene.cluster.crash(2, Pattern::Nothing);
    for _ in 0..2 {
        scene.wait(2_000);
        scene.set_reading(true);
        scene.wait(1);
        scene.set_reading(false);
    }
    scene.wait(2_000);
    assert_eq!(scene.read(), (Vec::from_iter(0..ELEMENTS), 0));
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_member_stops_fetching_for_a_client_that_does_not_read() {
    let mut scene = Scene::with(3, 4_000);
    scene.pop("LPOP $k", 1, true);
    scene.wait(6_000);
    assert!(scene.read().1 > 0);
}

#[test]
fn a_retry_fetches_only_the_missing_replies() {
    let mut scene = Scene::new(3);
    scene.pop("LPOP $k", 1, true);
    scene.wait(200);
    assert_eq!(scene.read(), (Vec::from_iter(0..ELEMENTS), 0));
    let counted =
        |node| scene.cluster.node(node).expect("the node runs").machines().map(|core| core.counted());
    let (missing, repeated): (u64, u64) =
        (counted(0).map(|it| it.requests_retried).sum(), counted(2).map(|it| it.duplicate_writes).sum());
    assert!((1..=missing).contains(&repeated), "{repeated} replies for {missing} missing ones");
}

#[test]
fn a_pipeline_of_pops_waits_for_its_client() {
    let mut scene = Scene::new(1);
    scene.pop("LPOP $k", 1, false);
    scene.wait(8_000);
    assert_eq!(scene.read(), (Vec::from_iter(0..ELEMENTS), 0));
}
