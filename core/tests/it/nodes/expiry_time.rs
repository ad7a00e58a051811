//! Expiry time is far from the wall clock, and an operator resets it.

use pinion_lsm::Timestamp;
use pinion_server_testkit::World;
use pinion_state::CATALOG_GROUP;

use super::leadership::groups;
use super::*;

const DAY_MS: i64 = 86_400_000;
/// A follower learns of a ceiling with the next heartbeat, and slewing goes on during a test.
const SLACK_MS: i64 = 5_000;

struct Nodes {
    cluster: Cluster,
    /// How far the wall clocks have been set from the true time.
    error_ms: i64,
}

impl Nodes {
    fn start(count: usize, options: NodeOptions) -> Self {
        let mut nodes = Self { cluster: Cluster::start(vec![options; count]), error_ms: 0 };
        nodes.pass(MILLIS);
        nodes
    }

    fn pass(&mut self, millis: u64) {
        self.cluster.run_until(millis, |_| false);
    }

    fn set_clocks(&mut self, error_ms: i64) {
        (0..self.cluster.count()).for_each(|node| self.cluster.set_clock(node, error_ms - self.error_ms));
        self.error_ms = error_ms;
    }

    fn restart_with_clocks(&mut self, error_ms: i64) {
        (0..self.cluster.count()).for_each(|node| self.cluster.crash(node, Pattern::Nothing));
        self.set_clocks(error_ms);
        (0..self.cluster.count()).for_each(|node| self.cluster.restart(node));
        self.pass(MILLIS);
    }

    fn wall_ms(&self) -> i64 {
        World::default().wall_at(self.cluster.now()).cast_signed() + self.error_ms
    }

    fn ask(&mut self, node: usize, line: &str) -> String {
        let client = self.cluster.connect(node, 0);
        settled(&mut self.cluster, client, line)
    }

    fn number(&mut self, line: &str) -> i64 {
        let reply = self.ask(0, line);
        reply[1..].trim().parse().unwrap_or_else(|_| panic!("{line}: {reply}"))
    }

    /// Checks the offset that INFO reports on every node.
    #[track_caller]
    fn assert_offset(&mut self, expected_ms: i64) {
        for node in 0..self.cluster.count() {
            let info = self.ask(node, "INFO server");
            let field = info.lines().find_map(|line| line.strip_prefix("expiry_time_offset_ms:"));
            let offset_ms: i64 = field.expect("INFO has the field").parse().expect("a number");
            assert!((offset_ms - expected_ms).abs() < SLACK_MS, "node {node} reports {offset_ms} ms");
        }
    }

    fn logged(&mut self, words: &str) -> bool {
        let nodes = 0..self.cluster.count();
        let lines: Vec<_> = nodes.flat_map(|node| groups(&mut self.cluster, node).take_remarks()).collect();
        lines.iter().any(|line| line.contains(words))
    }

    fn catalog_leader(&mut self) -> usize {
        let mut nodes = 0..self.cluster.count();
        nodes.find(|&node| groups(&mut self.cluster, node).leads(CATALOG_GROUP).is_some()).expect("a leader")
    }

    fn reset(&mut self) -> String {
        let leader = self.catalog_leader();
        let reply = self.ask(leader, "PINION RESET-TIME");
        self.pass(2_000);
        reply
    }

    fn next_timestamp(&mut self) -> Timestamp {
        let nodes = 0..self.cluster.count();
        nodes.map(|node| groups(&mut self.cluster, node).allocator().next()).max().expect("a node")
    }

    /// Checks absolute deadlines in every group.
    #[track_caller]
    fn assert_absolute_deadlines_work(&mut self) {
        for key in 0..12 {
            let at = self.wall_ms() / 1_000 + 600;
            assert_eq!(self.ask(0, &format!("SET s:{key} 1 EXAT {at}")), "+OK\r\n");
            let ttl = self.number(&format!("TTL s:{key}"));
            assert!((595..=601).contains(&ttl), "key {key} lives for {ttl} s");
            assert_eq!(self.number(&format!("EXPIRETIME s:{key}")), at);
            assert_eq!(self.number(&format!("EXPIREAT s:{key} {} LT", at + 1)), 0);
            assert_eq!(self.number(&format!("EXPIREAT s:{key} {}", at - 610)), 1);
            assert_eq!(self.number(&format!("EXISTS s:{key}")), 0);
        }
    }
}

/// T3, T6, T12: the offset is reported, and a reset removes it. No key expires or returns because of it.
#[test]
fn a_start_with_a_fast_clock_is_reported_and_can_be_reset() {
    for count in [1, 3] {
        let mut nodes = Nodes::start(count, NodeOptions::small(2, 4, seed(150)));
        assert_eq!(nodes.ask(0, "SET hour v EX 3600"), "+OK\r\n");
        assert_eq!(nodes.ask(0, "SET week v EX 604800"), "+OK\r\n");
        nodes.restart_with_clocks(DAY_MS);
        nodes.restart_with_clocks(0);
        nodes.assert_offset(DAY_MS);
        assert!(nodes.logged("ahead of the wall clock"));
        assert_eq!(nodes.ask(0, &format!("SET s 1 EXAT {}", nodes.wall_ms() / 1_000 + 600)), "+OK\r\n");
        assert_eq!(nodes.number("EXISTS s"), 0);
        assert_eq!(nodes.ask(0, "SET lock v EX 30"), "+OK\r\n");
        let (week, timestamp) = (nodes.number("TTL week"), nodes.next_timestamp());

        assert_eq!(nodes.reset(), "+OK\r\n");
        nodes.assert_offset(0);
        assert!(nodes.logged("agrees with the wall clock again"));
        assert_eq!(nodes.number("EXISTS hour s"), 0);
        let passed = [30 - nodes.number("TTL lock"), week - nodes.number("TTL week")];
        assert!(passed.iter().all(|seconds| (1..=4).contains(seconds)), "{passed:?} s on {count} nodes");
        nodes.assert_absolute_deadlines_work();
        assert!(nodes.next_timestamp() > timestamp);

        let deadline = nodes.number("PEXPIRETIME week");
        assert_eq!(nodes.reset(), "+OK\r\n");
        nodes.restart_with_clocks(0);
        assert_eq!(nodes.number("PEXPIRETIME week"), deadline, "a second reset and a replay change nothing");
        nodes.assert_offset(0);
        nodes.assert_absolute_deadlines_work();
        nodes.pass(2_000);
        let data = |node| nodes.cluster.node(node).expect("it runs").digests().split_off(2);
        assert!((0..count).all(|node| data(node).len() == 4 && data(node) == data(0)));
    }
}

/// T6: a jump in either direction expires nothing, and neither does a reset after it or a reset that undoes that one.
#[test]
fn a_clock_that_jumps_while_running_is_reported_and_can_be_reset() {
    for (count, jump_ms) in [(1, DAY_MS), (1, -DAY_MS), (3, DAY_MS), (3, -DAY_MS)] {
        let mut nodes = Nodes::start(count, NodeOptions::small(1, 2, seed(151)));
        assert_eq!(nodes.ask(0, "SET k v EX 1000"), "+OK\r\n");
        for (error_ms, offset_ms) in [(jump_ms, -jump_ms), (0, jump_ms)] {
            nodes.set_clocks(error_ms);
            nodes.pass(3_000);
            nodes.assert_offset(offset_ms);
            assert!(nodes.logged(if offset_ms > 0 { "s ahead of the wall" } else { "s behind the wall" }));
            assert_eq!(nodes.reset(), "+OK\r\n");
            nodes.restart_with_clocks(error_ms);
            nodes.assert_offset(0);
            nodes.assert_absolute_deadlines_work();
            assert!((950..1_000).contains(&nodes.number("TTL k")));
        }
    }
}

/// T6: a reset follows the majority, even if the node that performs it has the wrong clock.
#[test]
fn a_reset_ignores_one_wrong_clock() {
    let mut nodes = Nodes::start(3, NodeOptions::small(1, 2, seed(152)));
    let leader = nodes.catalog_leader();
    nodes.cluster.set_clock(leader, -DAY_MS);
    nodes.pass(1_000);
    assert_eq!(nodes.reset(), "+OK\r\n");
    nodes.assert_absolute_deadlines_work();
    let client = nodes.cluster.connect((leader + 1) % 3, 0);
    let refusal = answer(&mut nodes.cluster, client, "PINION RESET-TIME").expect("its node runs");
    assert!(refusal.starts_with("-TRYAGAIN this node does not lead group 0"), "{refusal}");
}

/// T6: with one node down, nothing tells which of the two other clocks is wrong.
#[test]
fn a_reset_is_refused_while_no_majority_has_the_same_time() {
    let mut nodes = Nodes::start(3, NodeOptions::small(1, 2, seed(155)));
    let leader = nodes.catalog_leader();
    nodes.cluster.crash((leader + 1) % 3, Pattern::Nothing);
    nodes.pass(MILLIS);
    for slow in [leader, (leader + 2) % 3] {
        nodes.cluster.set_clock(slow, -DAY_MS);
        nodes.pass(1_000);
        let reply = nodes.ask(leader, "PINION RESET-TIME");
        assert!(reply.starts_with("-ERR the wall clocks of the nodes disagree"), "{reply}");
        nodes.cluster.set_clock(slow, DAY_MS);
    }
    nodes.pass(1_000);
    assert_eq!(nodes.ask(leader, "PINION RESET-TIME"), "+OK\r\n");
}

/// T6: a leader that has been idle fetches the time before it judges a read, also if a write follows at once.
#[test]
fn the_first_read_after_a_pause_sees_no_expired_key() {
    let mut nodes = Nodes::start(3, NodeOptions::small(1, 3, seed(154)));
    let client = nodes.cluster.connect(0, 0);
    for (key, is_followed) in (0..8).flat_map(|key| [(key, false), (key, true)]) {
        assert_eq!(nodes.ask(0, &format!("SET {{{key}}} v PX 300")), "+OK\r\n");
        nodes.pass(500);
        let write = if is_followed { words(&format!("SET {{{key}}}:other v")) } else { Vec::new() };
        nodes.cluster.send(client, &[words(&format!("GET {{{key}}}")), write].concat());
        nodes.pass(100);
        let replies = nodes.cluster.take_received(client).expect("its node runs");
        let expected = if is_followed { "$-1\r\n+OK\r\n" } else { "$-1\r\n" };
        assert_eq!(String::from_utf8_lossy(&replies), expected, "key {key}");
    }
}

/// One node that deletes no expired keys. Keys 0 and 1 are in different groups.
fn without_reaper(default: u64) -> super::transactions::Scene {
    let mut cluster = Cluster::standalone(NodeOptions::small(1, 4, seed(default)));
    cluster.run_until(1_000, |_| false);
    super::leadership::groups(&mut cluster, 0).set_reaping(false);
    super::transactions::Scene::of(cluster, ["a", "b", "c"].map(str::to_owned))
}

#[test]
fn exec_fails_if_a_watched_field_has_expired_since_the_watch() {
    let mut scene = without_reaper(470);
    for block in ["SET {@0}x 1", "MSET {@0}x 1 @1 1", "HLEN @0"] {
        let set_up = "DEL @0, HSET @0 early v late v kept v, HPEXPIRE @0 100 FIELDS 1 early, \
                      HPEXPIRE @0 2000 FIELDS 1 late";
        scene.ask(0, set_up);
        scene.pass(200);
        for (millis, commits) in [(500, true), (2_000, false), (100, true)] {
            let client = scene.send(0, "WATCH @0");
            assert_eq!(scene.replies(client).unwrap(), "+OK");
            scene.pass(millis);
            let pipeline = scene.expand(&format!("MULTI, {block}, EXEC, ECHO end-of-replies"));
            scene.cluster.send(client, &Vec::from_iter(pipeline.split(", ").flat_map(words)));
            let reply = scene.replies(client).unwrap();
            assert_eq!(reply != "+OK *-1", commits, "{block} after {millis} ms: {reply}");
        }
    }
}

#[test]
fn a_write_to_an_expired_key_reports_its_expiry_first() {
    let mut scene = without_reaper(471);
    assert_eq!(scene.ask(0, "CONFIG SET notify-keyspace-events KA"), "+OK");
    let listener = scene.cluster.connect(0, 0);
    assert!(answer(&mut scene.cluster, listener, "SUBSCRIBE __keyspace@0__:a").is_some());
    let (string, hash) = ("SET a v PX 50", "HSET a f v, HPEXPIRE a 50 FIELDS 1 f");
    let two_fields = "HSET a f v g v, HPEXPIRE a 50 FIELDS 1 f";
    for (set_up, commands, expected) in [
        (string, "SET a 1, SET a 2", "expired set set"),
        (string, "INCR a", "expired incrby"),
        (string, "RPUSH a x", "expired rpush"),
        (string, "MSET a 1 b 1, MSET a 2 b 2", "expired set set"),
        (string, "MULTI, SET a 1, DEL a, EXEC", "expired set del"),
        (string, "EVAL redis.call('SET','a',1) 0", "expired set"),
        (string, "BITOP AND a {a}absent", "expired"),
        (string, "SET a 1 XX, PERSIST a", ""),
        ("SET a v EX 50", "SET a 1", "set"),
        (hash, "SET a 1", "hexpired del set"),
        (two_fields, "HSET a f w", "hexpired hset"),
    ] {
        scene.ask(0, &format!("SET a reset, DEL a, {set_up}"));
        scene.pass(100);
        scene.cluster.take_received(listener);
        scene.ask(0, commands);
        scene.pass(100);
        let heard = String::from_utf8(scene.cluster.take_received(listener).unwrap()).unwrap();
        let events = Vec::from_iter(heard.lines().skip(6).step_by(7));
        assert_eq!(events.join(" "), expected, "{commands}");
    }
}
