//! T10: a leader fails while its group needs longer than `request-timeout` to apply the committed entries.

use pinion_io::disk::OpKind;
use pinion_protocol::resp::reply::Value;
use pinion_testkit::disk::{Fault, Faults, Rule};

use super::leadership::keys_led;
use super::order::{replies, send};
use super::*;

const TIMEOUT_MS: u64 = 6_000;
const ELEMENTS: usize = 100;
const SCRIPT: &str = "EVAL return(redis.call('INCR',KEYS[1])) 1";

/// In commands, `$` is a hash tag of the slow group, and `%` is one of another group.
struct Scene {
    cluster: Cluster,
    tags: [String; 2],
    /// The clients that wait, their commands, and the last reply that each expects.
    waiting: Vec<(ClusterClient, String, Value)>,
}

impl Scene {
    /// Every replica pops a list from a slow disk. The last node leads that group.
    fn new() -> Self {
        let mut options =
            NodeOptions { request_timeout_ms: TIMEOUT_MS, ..NodeOptions::small(1, 3, seed(421)) };
        (options.shard, options.rows) = Default::default();
        options.rows.dirty_bytes_seal = 256 << 10;
        let mut cluster = Cluster::start(vec![options; 3]);
        cluster.run_until(MILLIS, |_| false);
        let tags = [2, 1].map(|node| format!("{{{}}}", keys_led(&mut cluster, node)[0]));
        let (mut scene, element) = (Self { cluster, tags, waiting: Vec::new() }, "x".repeat(32 << 10));
        for length in 1..=ELEMENTS {
            scene.expect(2, &format!("RPUSH $list {element}"), Value::Int(length as i64));
            scene.check();
        }
        scene.wait(1_000);
        // Shortly after a transaction, a lock need not wait for the writes to other keys.
        scene.expect(2, &format!("RPUSH $queue 1; {SCRIPT} $first"), Value::Int(1));
        scene.check();
        for node in 0..3 {
            let (kind, fault) = (Some(OpKind::Read), Fault::Slow(300_000));
            let rule = Rule { kind, path_part: String::new(), nth: 1, for_ever: true, fault };
            let disk = scene.cluster.node_mut(node).and_then(|node| node.disk_mut()).expect("it runs");
            disk.set_faults(Faults { rules: vec![rule], ..Faults::default() });
        }
        for _ in 0..ELEMENTS {
            scene.expect(0, "LPOP $list", bulk(&element));
        }
        scene.wait(20);
        scene
    }

    fn expect(&mut self, node: usize, commands: &str, reply: Value) {
        let client = self.cluster.connect(node, 0);
        let commands = commands.replace('$', &self.tags[0]).replace('%', &self.tags[1]);
        send(&mut self.cluster, client, &commands);
        self.waiting.push((client, commands, reply));
    }

    /// Sends one request of each kind, through the node that gets no replies to the pops.
    fn request_all(&mut self) {
        self.expect(1, "INCR $a; GET $a", bulk("1"));
        self.expect(1, &format!("{SCRIPT} $b"), Value::Int(1));
        self.expect(1, "BRPOPLPUSH $queue $taken 0", bulk("1"));
        self.expect(1, "MSETNX $c 1 %c 1", Value::Int(1));
        self.expect(1, "EXISTS $first", Value::Int(1));
        self.expect(1, "EXISTS $first %absent", Value::Int(1));
    }

    fn wait(&mut self, millis: u64) {
        self.cluster.cut(0, 0, millis);
        self.cluster.run_until(millis, |_| false);
    }

    fn check(&mut self) {
        let mut wrong = Vec::new();
        for (client, commands, expected) in std::mem::take(&mut self.waiting) {
            let last = replies(&mut self.cluster, client, commands.split("; ").count()).pop();
            wrong.extend((last.as_ref() != Some(&expected)).then_some((commands, last)));
        }
        assert!(wrong.is_empty(), "{wrong:?}");
    }
}

fn bulk(text: &str) -> Value {
    Value::Bulk(Some(text.into()))
}

/// T10
#[test]
fn new_requests_wait_for_the_backlog_of_a_new_leader() {
    let mut scene = Scene::new();
    scene.cluster.crash(2, Pattern::Nothing);
    scene.wait(200);
    scene.request_all();
    scene.wait(60_000);
    scene.check();
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn requests_that_have_waited_longer_than_the_timeout_survive_a_failover() {
    let mut scene = Scene::new();
    scene.request_all();
    scene.wait(TIMEOUT_MS + 1_000);
    scene.cluster.crash(2, Pattern::Nothing);
    scene.wait(60_000);
    scene.check();
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn requests_wait_for_the_backlog_of_an_established_leader() {
    let mut scene = Scene::new();
    scene.request_all();
    scene.wait(60_000);
    scene.check();
}

#[test]
fn waiting_requests_fail_when_the_new_leader_loses_its_quorum() {
    let mut scene = Scene::new();
    scene.cluster.crash(2, Pattern::Nothing);
    scene.wait(3_000);
    scene.waiting.clear();
    scene.request_all();
    scene.waiting.retain(|(_, commands, _)| !commands.starts_with("BRPOPLPUSH"));
    scene.wait(3_000);
    scene.cluster.crash(0, Pattern::Nothing);
    scene.wait(3 * TIMEOUT_MS);
    for (client, commands, _) in scene.waiting {
        let received = scene.cluster.take_received(client).expect("its node runs");
        let errors = received.split(|&byte| byte == b'\n').filter(|line| line.starts_with(b"-")).count();
        assert_eq!(errors, commands.split("; ").count(), "{commands}");
    }
}

#[test]
fn each_client_gets_its_error_soon_after_the_timeout() {
    let mut cluster = super::leadership::spread(422);
    let key = keys_led(&mut cluster, 0).remove(0);
    let client = cluster.connect(0, 0);
    assert_eq!(settled(&mut cluster, client, "CONFIG SET request-timeout 10000"), "+OK\r\n");
    (1..3).for_each(|node| cluster.crash(node, Pattern::Nothing));
    let (mut clients, mut longest_ms) = (Vec::new(), 0);
    for _ in 0..300 {
        for command in ["INCR", "GET"] {
            let client = cluster.connect(0, 0);
            send(&mut cluster, client, &format!("{command} {key}"));
            clients.push((client, cluster.now(), 1));
        }
        cluster.cut(0, 0, 100);
        cluster.run_until(100, |_| false);
        clients.retain_mut(|(client, sent_at, missing)| {
            *missing -= str::from_utf8(&cluster.take_received(*client).unwrap()).unwrap().lines().count();
            longest_ms = longest_ms.max(cluster.now().nanos_since(*sent_at) / 1_000_000);
            *missing > 0
        });
    }
    // The last round of copies takes twice as long as one refusal.
    assert!((10_000..16_000).contains(&longest_ms), "{longest_ms} ms");
}
