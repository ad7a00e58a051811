//! An idle server returns the disk space of removed keys.

use pinion_server_testkit::Node;

use super::databases::{ask, repeat, roomy};
use super::node::fresh;
use super::*;

const KEYS: u32 = 1_500;

fn table_bytes(node: &Node) -> u64 {
    let trees = node.machines().flat_map(|core| core.owner().ids().filter_map(|id| core.owner().machine(id)));
    trees
        .map(|apply| apply.tree().metrics())
        .map(|tree| tree.level_bytes.iter().sum::<u64>() + tree.blob_bytes)
        .sum()
}

/// Text that does not compress.
fn noise(rng: &mut fastrand::Rng, bytes: usize) -> String {
    std::iter::repeat_with(|| rng.alphanumeric()).take(bytes).collect()
}

/// Fills database 1 by `write`, where `#` is a number and `$` a value. Then runs `remove`, with a number
/// for each `#`. Returns the share of the new table bytes that remains after two minutes, in percent.
fn percent_left(write: &str, value_bytes: usize, remove: &str) -> u64 {
    let (mut node, mut rng) = (fresh(&roomy(1, 2, seed(8))), fastrand::Rng::with_seed(1));
    let client = node.connect(0);
    // Small keys that stay make the average row small, and share tables with the others.
    repeat(&mut node, client, 0..2_000, "SET small:# v");
    ask(&mut node, client, "SELECT 1; PINION FLUSH");
    node.run_until(1_000, |_| false);
    let before = table_bytes(&node);
    let keys = KEYS * 1_000 / value_bytes as u32;
    for key in 0..keys {
        repeat(&mut node, client, key..key + 1, &write.replace('$', &noise(&mut rng, value_bytes)));
    }
    ask(&mut node, client, "PINION FLUSH");
    node.run_until(3_000, |_| false);
    let full = table_bytes(&node) - before;
    assert!(full > 1 << 20, "{full} bytes");
    repeat(&mut node, client, 0..if remove.contains('#') { keys } else { 1 }, remove);
    node.run_until(120_000, |_| false);
    assert_eq!(
        ask(&mut node, client, "SELECT 0; DBSIZE"),
        if remove == "FLUSHALL" { "+OK :0" } else { "+OK :2000" }
    );
    table_bytes(&node).saturating_sub(before) * 100 / full
}

#[test]
fn space_returns_after_a_flush() {
    assert!(percent_left("SET key:# $", 1_000, "FLUSHALL") < 10);
    assert!(percent_left("SET key:# $", 1_000, "FLUSHDB") < 10);
}

#[test]
fn space_returns_after_deletions() {
    assert!(percent_left("SET key:# $", 1_000, "DEL key:#") < 10);
    assert!(percent_left("SET key:# $", 50_000, "GETDEL key:#") < 10);
}

#[test]
fn space_returns_after_expiry() {
    assert!(percent_left("SET key:# $ EX 30", 1_000, "PING") < 10);
}

#[test]
fn space_returns_after_a_large_hash_is_deleted() {
    assert!(percent_left("HSET hash field:# $", 1_000, "DEL hash") < 10);
}

#[test]
fn flushing_a_small_database_does_not_rewrite_a_large_one() {
    let (mut node, mut rng) = (fresh(&roomy(1, 1, seed(10))), fastrand::Rng::with_seed(1));
    let client = node.connect(0);
    repeat(&mut node, client, 0..600, &format!("SET key:# {}", noise(&mut rng, 1_000)));
    ask(&mut node, client, "PINION FLUSH; SELECT 1");
    node.run_until(3_000, |_| false);
    for _ in 0..20 {
        ask(&mut node, client, "SET k v; FLUSHDB");
    }
    node.run_until(60_000, |_| false);
    let groups = node.machines().next().unwrap().owner();
    let tree = groups.machine(pinion_state::FIRST_DATA_GROUP).unwrap().tree();
    assert_eq!(tree.metrics().work.compaction_bytes, 0);
}

/// A blind write does not know the size of the value that it replaces.
#[test]
fn an_operator_can_force_a_compaction() {
    let (mut node, mut rng) = (fresh(&roomy(1, 1, seed(9))), fastrand::Rng::with_seed(1));
    let client = node.connect(0);
    for key in 0..20 {
        repeat(&mut node, client, key..key + 1, &format!("SET key:# {}", noise(&mut rng, 50_000)));
    }
    ask(&mut node, client, "PINION FLUSH");
    node.run_until(1_000, |_| false);
    repeat(&mut node, client, 0..20, "SET key:# small");
    let full = table_bytes(&node);
    assert!(ask(&mut node, client, "PINION COMPACT; INFO persistence").contains("groups_compacting:1"));
    node.run_until(10_000, |_| false);
    assert!(ask(&mut node, client, "INFO persistence").contains("groups_compacting:0"));
    assert!(table_bytes(&node) < full / 10, "{} of {full} bytes", table_bytes(&node));
    assert_eq!(ask(&mut node, client, "DBSIZE; GET key:7"), ":20 small");
}
