//! Transactions and hashes on real groups, with several clients and cores.

use pinion_server_testkit::{Node, NodeOptions};
use pinion_testkit::disk::{Faults, Pattern};

use super::node::{fresh, start};
use super::*;

/// A node with one client on each of its two cores.
struct Clients {
    node: Node,
    clients: [ClientId; 2],
}

impl Clients {
    fn new(groups: u32) -> Self {
        Self::of(fresh(&NodeOptions::small(2, groups, seed(600))))
    }

    fn of(mut node: Node) -> Self {
        Self { clients: [node.connect(0), node.connect(1)], node }
    }

    /// Sends a pipeline, whose commands are separated by commas. The replies must match `expected`,
    /// where a blank stands for each line end.
    #[track_caller]
    fn check(&mut self, client: usize, pipeline: &str, expected: &str) {
        let client = self.clients[client];
        self.node.send(client, &pipeline.split(", ").flat_map(words).collect::<Vec<u8>>());
        let text = |node: &Node| String::from_utf8_lossy(node.received(client)).replace("\r\n", " ");
        self.node.run_until(MILLIS, |node| text(node).len() > expected.len());
        assert_eq!(text(&self.node).trim_end(), expected, "{pipeline:.200}");
        self.node.take_received(client);
        self.node.check();
    }
}

const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.";
const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

#[test]
fn an_error_during_exec_neither_stops_nor_undoes_other_commands() {
    let mut node = Clients::new(4);
    node.check(0, "SET {i}text hello", "+OK");
    node.check(
        0,
        "MULTI, INCR {i}count, HSET {i}text f v, INCR {i}text, HSET {i}row f v, HKEYS {i}row, PING, EXEC",
        &format!(
            "+OK{} *6 :1 {WRONG_TYPE} -ERR value is not an integer or out of range :1 *1 $1 f +PONG",
            " +QUEUED".repeat(6)
        ),
    );
    node.check(1, "GET {i}count", "$1 1");
}

#[test]
fn multi_and_watch_inside_multi_leave_the_transaction_alive() {
    Clients::new(4).check(
        0,
        "MULTI, MULTI, WATCH k, INCR k, EXEC",
        "+OK -ERR MULTI calls can not be nested -ERR WATCH inside MULTI is not allowed +QUEUED *1 :1",
    );
}

#[test]
fn a_field_named_twice_counts_once() {
    let mut node = Clients::new(4);
    for filler in ["small".to_owned(), "large".repeat(1_000)] {
        node.check(
            0,
            &format!("DEL row, HSET row filler {filler}"),
            if filler.len() > 5 { ":1 :1" } else { ":0 :1" },
        );
        node.check(
            0,
            "HSET row x 1 y 2 x 3, HLEN row, HGET row x, HDEL row y y, HLEN row",
            ":2 :3 $1 3 :1 :2",
        );
    }
}

#[test]
fn a_transaction_that_cannot_be_served_executes_nothing() {
    let mut node = Clients::new(4);
    let long = "x".repeat(40_000);
    for (command, error) in [
        (format!("SET {{a}}{long} v").as_str(), "-ERR key exceeds maximum allowed size (32768 bytes)"),
        ("SLOWLOG RESET", "-ERR Command not allowed inside a transaction"),
        ("GET", "-ERR wrong number of arguments for 'get' command"),
    ] {
        let pipeline = format!("MULTI, SET a 1, {command}, INCR {{a}}n, EXEC");
        node.check(0, &pipeline, &format!("+OK +QUEUED {error} +QUEUED {ABORTED}"));
        node.check(1, "EXISTS a b {a}n", ":0");
    }
    let too_long = "-ERR string exceeds maximum allowed size (proto-max-bulk-len)";
    let pipeline = "MULTI, SET a 1, SETRANGE {a}s 600000000 x, EXEC, EXISTS a";
    node.check(0, pipeline, &format!("+OK +QUEUED +QUEUED {too_long} :0"));
    // A client that ignores the error of its WATCH must not commit without the guard.
    let too_long = "-ERR key exceeds maximum allowed size (32768 bytes)";
    node.check(
        0,
        &format!("WATCH a {long}, MULTI, SET a 1, EXEC, EXISTS a"),
        &format!("{too_long} +OK +QUEUED *-1 :0"),
    );
    // A connection pool may hand the connection on without UNWATCH.
    node.check(0, &format!("WATCH a {long}, MULTI, SET c 1, EXEC"), &format!("{too_long} +OK +QUEUED *-1"));
    node.check(0, "MULTI, SET c 1, EXEC", "+OK +QUEUED *1 +OK");
}

#[test]
fn exec_fails_if_an_absent_key_has_come_and_gone() {
    let mut node = Clients::new(2);
    let other = |node: &mut Clients, pipeline: &str| {
        let (client, pipeline) = (node.clients[1], format!("SELECT 0, {pipeline}, ECHO done"));
        node.node.send(client, &pipeline.split(", ").flat_map(words).collect::<Vec<u8>>());
        assert!(node.node.run_until(MILLIS, |node| node.received(client).ends_with(b"done\r\n")));
        assert!(!node.node.take_received(client).contains(&b'-'), "{pipeline}");
    };
    for (before, between, commits) in [
        ("PING", "SET k 1, SWAPDB 0 1", false),
        ("PING", "SET k 1, DEL k, SWAPDB 0 1", false),
        ("PING", "SET k 1, SWAPDB 0 1, SWAPDB 1 2, FLUSHALL", false),
        ("PING", "SWAPDB 0 1, SET k 1, SWAPDB 0 1", false),
        ("PING", "SET k 1, FLUSHDB", false),
        ("PING", "SET k 1, FLUSHALL", false),
        ("PING", "SET k 1, MOVE k 1", false),
        ("PING", "MULTI, SET k 1, SWAPDB 0 1, EXEC", false),
        ("PING", "MULTI, SET k 1, FLUSHDB, FLUSHALL, EXEC", false),
        ("SET k 1", "SELECT 1, MOVE k 0, SWAPDB 0 2", false),
        ("SET k 1", "SWAPDB 0 1, SWAPDB 0 1", false),
        ("SET k 1", "SWAPDB 0 1, FLUSHDB", false),
        ("SET k 1", "SWAPDB 1 2, FLUSHALL", true),
        ("SET k 1", "SWAPDB 0 2", true),
        ("SET k 1, DEL k", "SWAPDB 0 1", true),
        ("SET k 1, FLUSHDB", "SWAPDB 0 1, FLUSHALL", true),
    ] {
        // A read, a logged block, and a transaction across groups.
        for (command, reply) in [("EXISTS k", "*1 :0"), ("SET k 2", "*1 +OK"), ("MSET a 1 b 1", "*1 +OK")] {
            println!("in database 1: {before}; after WATCH: {between}");
            other(&mut node, &format!("FLUSHALL, SELECT 1, {before}"));
            node.check(0, "WATCH k", "+OK");
            other(&mut node, between);
            let expected = format!("+OK +QUEUED {}", if commits { reply } else { "*-1" });
            node.check(0, &format!("MULTI, {command}, EXEC"), &expected);
        }
    }
}

/// A client that pipelines by itself may send its read before the WATCH is answered.
#[test]
fn a_read_after_watch_never_returns_an_older_value() {
    let Clients { mut node, clients: [watcher, other] } = Clients::new(1);
    let mut rng = fastrand::Rng::with_seed(seed(603));
    let mut lines = |node: &mut Node, client, count: usize| {
        let has_all =
            |node: &mut Node| node.received(client).iter().filter(|&&byte| byte == b'\n').count() >= count;
        assert!(node.run_until(MILLIS, has_all));
        let text = String::from_utf8_lossy(node.received(client)).into_owned();
        (0..rng.u32(..4)).for_each(|_| assert!(node.step()));
        text.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    expect(&mut node, other, &words("SET k 0"), "+OK\r\n");
    let (rounds, mut commits) = (300, 0);
    for _ in 0..rounds {
        node.send(watcher, &words("SET x 1"));
        lines(&mut node, watcher, 0);
        node.send(other, &words("INCR k"));
        lines(&mut node, watcher, 0);
        node.send(watcher, &words("WATCH k"));
        lines(&mut node, watcher, 1);
        node.send(watcher, &words("GET k"));
        let value: u32 = lines(&mut node, watcher, 4)[3].parse().expect("a number");
        node.send(watcher, &["MULTI", &format!("SET k {}", value + 1), "EXEC"].map(words).concat());
        if lines(&mut node, watcher, 7)[6] == "*1" {
            commits += 1;
        }
        lines(&mut node, other, 1);
        node.run_until(5, |_| false);
        [watcher, other].into_iter().for_each(|client| drop(node.take_received(client)));
    }
    assert!(commits > 0);
    expect(&mut node, other, &words("INCRBY k 0"), &format!(":{}\r\n", rounds + commits));
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_transaction_beyond_the_size_limit_executes_nothing() {
    let mut options = NodeOptions::small(2, 4, seed(601));
    options.world.receive_bytes_max = 1 << 20;
    let mut node = Clients::of(fresh(&options));
    let set = format!("SET a {}", "v".repeat(12 << 20));
    node.check(0, &format!("MULTI, {}", [&*set; 5].join(", ")), &format!("+OK{}", " +QUEUED".repeat(5)));
    node.check(0, &set, "-TOOLONG the transaction exceeds 64 MiB: split it into smaller ones");
    node.check(0, "EXEC, EXISTS a", &format!("{ABORTED} :0"));
}

#[test]
fn one_group_serves_transactions_on_any_keys() {
    Clients::new(1).check(
        0,
        "SET c 1, WATCH a b, MULTI, SET a 1, FLUSHALL, SET b 2, EXEC, MGET a b c",
        "+OK +OK +OK +QUEUED +QUEUED +QUEUED *3 +OK +OK +OK *3 $-1 $1 2 $-1",
    );
}

#[test]
fn exec_fails_exactly_when_a_watched_key_has_changed() {
    let large = format!("HSET k f {}", "v".repeat(5_000));
    for (before, between, replies, has_changed) in [
        ("SET k 1", "GET k, SET {k}other 1, SET k 2 NX", "$1 1 +OK $-1", false),
        ("SET k 1", "SET k 1", "+OK", true),
        ("SET k 1", "DEL k", ":1", true),
        ("SET k 1", "EXPIRE k 1000", ":1", true),
        ("SET k 1", "FLUSHALL", "+OK", true),
        ("SET k 1 PX 300", "PING", "+PONG", true),
        ("SET {k}other 1", "DEL k, FLUSHALL", ":0 +OK", false),
        ("SET {k}other 1", "SET k 1, DEL k", "+OK :1", true),
        ("SET {k}other 1", "RENAME {k}other k", "+OK", true),
        (&large, "HDEL k g, HSETNX k f w", ":0 :0", false),
        (&large, "HSET k f w", ":0", true),
    ] {
        let mut node = Clients::new(4);
        node.check(1, before, if before.starts_with('H') { ":1" } else { "+OK" });
        node.check(0, "WATCH k", "+OK");
        node.check(1, between, replies);
        node.node.run_until(1_000, |_| false);
        let expected = if has_changed { "+OK +QUEUED *-1 :0" } else { "+OK +QUEUED *1 +OK :1" };
        node.check(0, "MULTI, SET {k}done 1, EXEC, EXISTS {k}done", expected);
    }
}

#[test]
fn reset_and_disconnection_discard_the_transaction() {
    let mut node = Clients::new(4);
    node.check(0, "WATCH k, MULTI, SET k 1, RESET, EXEC", "+OK +OK +QUEUED +RESET -ERR EXEC without MULTI");
    node.check(0, "MULTI, SET k 1", "+OK +QUEUED");
    node.node.vanish(node.clients[0]);
    node.node.run_until(100, |_| false);
    node.check(1, "EXISTS k", ":0");
}

#[test]
fn large_hashes_survive_rename_copy_and_a_crash() {
    let options = NodeOptions::small(2, 4, seed(602));
    let mut node = Clients::of(fresh(&options));
    let pairs: String = (0..500).map(|number| format!(" field:{number} {number}")).collect();
    node.check(0, &format!("HSET {{h}}a{pairs}, COPY {{h}}a {{h}}b, RENAME {{h}}a {{h}}c"), ":500 :1 +OK");
    node.check(0, "HDEL {h}b field:7, HSET {h}a new 1", ":1 :1");
    let mut node = Clients::of(start(node.node.crash_with(Pattern::Nothing), &options));
    node.check(1, "HLEN {h}a, HLEN {h}b, HLEN {h}c", ":1 :499 :500");
    node.check(1, "HGET {h}a field:7, HGET {h}b field:7, HGET {h}c field:7", "$-1 $-1 $1 7");
}

#[test]
fn a_write_waits_for_a_lock_until_the_request_timeout() {
    for (timeout_ms, reply) in [(9_000, ":2\r\n"), (1_900, "-TRYAGAIN")] {
        let mut node = Clients::new(4);
        node.check(0, &format!("CONFIG SET request-timeout {timeout_ms}, MSET a 0 b 0"), "+OK +OK");
        let Clients { mut node, clients: [locker, writer] } = node;
        node.run_until(100, |_| false);
        let faults = Faults { slow_ppm: 1_000_000, slow_micros: 900_000, ..Faults::default() };
        node.disk_mut().expect("it has a disk").set_faults(faults);
        // The group of `a` is the secondary, so its lock lasts for three writes to the disk.
        node.send(locker, &[words("PINION ORDER RELAXED"), words("MSET a 1 b longer")].concat());
        node.run_until(50, |_| false);
        node.send(writer, &words("INCR a"));
        assert!(!node.run_until(2_050, |node| !node.received(writer).is_empty()), "it has not waited");
        node.run_until(MILLIS, |node| node.received(writer).ends_with(b"\r\n"));
        let received = String::from_utf8_lossy(node.received(writer)).into_owned();
        assert!(received.starts_with(reply), "{received}");
    }
}

#[test]
fn a_block_that_counts_too_many_keys_executes_nothing() {
    let mut node = Clients::new(4);
    let pairs: String = (0..263_000).map(|key| format!(" {{a}}{key} v")).collect();
    let too_long = "-TOOLONG KEYS and DBSIZE read at most 262144 keys inside MULTI, so the transaction was undone: send them outside MULTI";
    node.check(
        0,
        &format!("MULTI, MSET{pairs}, DBSIZE, EXEC, DBSIZE"),
        &format!("+OK +QUEUED +QUEUED {too_long} :0"),
    );
}
