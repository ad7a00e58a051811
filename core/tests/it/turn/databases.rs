//! Databases, key counts and SCAN cursors on a simulated node.

use pinion_server_testkit::{Node, NodeOptions};
use pinion_testkit::disk::Pattern;

use super::node::{fresh, start};
use super::*;

/// Sends commands as one pipeline. Returns the lines of all replies, without the lengths of strings.
pub(super) fn ask(node: &mut Node, client: ClientId, commands: &str) -> String {
    let pipeline: Vec<u8> = commands.split("; ").chain(["ECHO end"]).flat_map(words).collect();
    node.send(client, &pipeline);
    assert!(
        node.run_until(10 * MILLIS, |node| node.received(client).ends_with(b"$3\r\nend\r\n")),
        "{commands:.80}"
    );
    let replies = String::from_utf8(node.take_received(client)).expect("these replies are text");
    let lines = replies.lines().filter(|line| !line.is_empty() && (!line.starts_with('$') || *line == "$-1"));
    lines.collect::<Vec<_>>().split_last().expect("it has the echo").1.join(" ")
}

/// Runs a command for each number, which replaces its `#`.
pub(super) fn repeat(node: &mut Node, client: ClientId, numbers: std::ops::Range<u32>, command: &str) {
    for chunk in numbers.collect::<Vec<_>>().chunks(200) {
        let commands: Vec<String> =
            chunk.iter().map(|number| command.replace('#', &number.to_string())).collect();
        let replies = ask(node, client, &commands.join("; "));
        assert!(!replies.contains('-'), "{replies:.200}");
    }
}

/// Options with tables of ordinary size, for tests with many keys.
pub fn roomy(cores: u16, groups: u32, seed: u64) -> NodeOptions {
    let rows = pinion_lsm::Options { dirty_bytes_seal: 1 << 20, ..pinion_lsm::Options::default() };
    let wal = pinion_wal::Options { segment_bytes: 4 << 20, ..pinion_wal::Options::default() };
    let shard = pinion_shard::Options { wal, ..pinion_shard::Options::default() };
    NodeOptions { rows, shard, ..NodeOptions::small(cores, groups, seed) }
}

#[test]
fn databases_are_isolated_and_survive_a_crash() {
    let options = NodeOptions::small(2, 4, seed(1));
    let mut node = fresh(&options);
    let client = node.connect(0);
    let replies = ask(
        &mut node,
        client,
        "SET k 0; SELECT 1; GET k; SET k 1; HSET h f v; SELECT 15; INCR k; SELECT 16; GET k",
    );
    assert_eq!(replies, "+OK +OK $-1 +OK :1 +OK :1 -ERR DB index is out of range 1");
    assert!(ask(&mut node, client, "CLIENT INFO").contains(" db=15 "));
    assert_eq!(ask(&mut node, client, "FLUSHDB; DBSIZE; RANDOMKEY; RESET; GET k"), "+OK :0 $-1 +RESET 0");
    for flush in ["PING", "PINION FLUSH"] {
        let client = node.connect(0);
        ask(&mut node, client, flush);
        node.run_until(500, |_| false);
        node = start(node.crash_with(Pattern::Nothing), &options);
        let client = node.connect(1);
        let replies =
            ask(&mut node, client, "KEYS *; SELECT 1; DBSIZE; MGET k h; HGET h f; SELECT 15; EXISTS k");
        assert_eq!(replies, "*1 k +OK :2 *2 1 $-1 v +OK :0");
    }
    let client = node.connect(0);
    assert_eq!(ask(&mut node, client, "FLUSHDB; GET k; SELECT 1; GET k"), "+OK $-1 +OK 1");
    assert_eq!(ask(&mut node, client, "SELECT 2; FLUSHALL; SELECT 1; DBSIZE; GET k"), "+OK +OK +OK :0 $-1");
}

#[test]
fn move_and_copy_carry_the_value_and_its_ttl() {
    let mut node = fresh(&NodeOptions::small(1, 4, seed(2)));
    let client = node.connect(0);
    repeat(&mut node, client, 0..300, "HSET h field:# value");
    let replies = ask(
        &mut node,
        client,
        "EXPIREAT h 4000000000; COPY h h DB 2; MOVE h 1; MOVE h 1; EXISTS h; MOVE h 0",
    );
    assert_eq!(replies, ":1 :1 :1 :0 :0 -ERR source and destination objects are the same");
    let replies = ask(
        &mut node,
        client,
        "SELECT 1; HDEL h field:0; MOVE h 2; HLEN h; EXPIRETIME h; SELECT 2; HLEN h; HGET h field:0",
    );
    assert_eq!(replies, "+OK :1 :0 :299 :4000000000 +OK :300 value");
    // The garbage collector removes the fields in database 0, and no others.
    node.run_until(70_000, |_| false);
    assert_eq!(ask(&mut node, client, "HVALS h").matches("value").count(), 300);
}

#[test]
fn select_in_a_transaction_takes_effect_only_if_it_commits() {
    let mut node = fresh(&NodeOptions::small(1, 4, seed(3)));
    let (client, other) = (node.connect(0), node.connect(0));
    let replies = ask(&mut node, client, "MULTI; SET k 0; SELECT 1; SET k 1; EXEC; GET k; WATCH k; SELECT 0");
    assert_eq!(replies, "+OK +QUEUED +QUEUED +QUEUED *3 +OK +OK +OK 1 +OK +OK");
    ask(&mut node, other, "SELECT 1; SET k changed");
    assert_eq!(ask(&mut node, client, "MULTI; SELECT 2; SET k 2; EXEC; GET k"), "+OK +QUEUED +QUEUED *-1 0");
    ask(&mut node, client, "WATCH k");
    ask(&mut node, other, "SET k again; FLUSHDB");
    assert_eq!(ask(&mut node, client, "MULTI; SELECT 2; EXEC; GET k"), "+OK +QUEUED *1 +OK $-1");
}

#[test]
fn a_flush_in_a_transaction_keeps_other_databases_and_later_writes() {
    let mut node = fresh(&NodeOptions::small(1, 1, seed(4)));
    let client = node.connect(0);
    ask(&mut node, client, "SET old 0; MULTI; SET a 0; SELECT 1; SET a 1; FLUSHDB; SET b 1; SELECT 0; EXEC");
    assert_eq!(ask(&mut node, client, "DBSIZE; SELECT 1; KEYS *; DBSIZE"), ":2 +OK *1 b :1");
    ask(&mut node, client, "MULTI; SET c 1; FLUSHALL; SET d 1; EXEC");
    assert_eq!(ask(&mut node, client, "KEYS *; DBSIZE; SELECT 0; DBSIZE"), "*1 d :1 +OK :0");
}

#[test]
fn a_small_database_is_scanned_in_one_call_and_cursors_fit_a_double() {
    let mut node = fresh(&NodeOptions::small(2, 8, seed(5)));
    let client = node.connect(0);
    assert_eq!(ask(&mut node, client, "SELECT 3; SCAN 0"), "+OK *2 0 *0");
    repeat(&mut node, client, 0..10, "SET key:# v");
    assert!(ask(&mut node, client, "SCAN 0; FLUSHALL").starts_with("*2 0 *10 "), "a later write stays later");
    repeat(&mut node, client, 0..300, "SET key:# v");
    let (mut cursor, mut keys) = (0, 0);
    while keys == 0 || cursor != 0 {
        let page = ask(&mut node, client, &format!("SCAN {cursor}"));
        cursor = page.split(' ').nth(1).unwrap().parse::<u64>().unwrap();
        assert!(cursor < 1 << 53, "{cursor}");
        keys += page.matches("key:").count();
    }
    assert_eq!(keys, 300);
}

#[test]
fn info_counts_few_keys_exactly_also_after_a_restart() {
    let options = NodeOptions::small(2, 4, seed(6));
    let mut node = fresh(&options);
    let client = node.connect(0);
    assert_eq!(ask(&mut node, client, "INFO keyspace"), "# Keyspace");
    repeat(&mut node, client, 0..500, "SET key:# v");
    let info = ask(&mut node, client, "DEL key:1; SELECT 9; SET a v; SET b v EX 1000; INFO keyspace");
    let expected = "# Keyspace db0:keys=499,expires=0,avg_ttl=0 db9:keys=2,expires=1,avg_ttl=99";
    assert!(info.contains(expected) || info.contains(&expected.replace("=99", "=1000000")), "{info}");
    ask(&mut node, client, "PINION FLUSH");
    node.run_until(1_000, |_| false);
    let mut node = start(node.crash_with(Pattern::Nothing), &options);
    let client = node.connect(1);
    let info = ask(&mut node, client, "INFO");
    assert!(info.contains(expected), "{info}");
}

#[test]
fn info_estimates_many_keys_within_a_tenth_also_right_after_a_restart() {
    const KEYS: u32 = 60_000;
    let options = roomy(1, 2, seed(7));
    let mut node = fresh(&options);
    let client = node.connect(0);
    for first in (0..KEYS).step_by(1_000) {
        let pairs: Vec<String> =
            (first..first + 1_000).map(|key| format!("{{{}}}{key} v", key / 20)).collect();
        let commands: Vec<String> =
            pairs.chunks(20).map(|pairs| format!("MSET {}", pairs.join(" "))).collect();
        ask(&mut node, client, &commands.join("; "));
    }
    for _ in 0..2 {
        let client = node.connect(0);
        let info = ask(&mut node, client, "INFO keyspace");
        let keys: u32 = info.split(['=', ',']).nth(1).unwrap().parse().unwrap();
        assert!(keys.abs_diff(KEYS) < KEYS / 10, "{info}");
        assert_eq!(ask(&mut node, client, "DBSIZE; PINION FLUSH"), format!(":{KEYS} +OK"));
        node.run_until(2_000, |_| false);
        node = start(node.crash_with(Pattern::Nothing), &options);
    }
}
