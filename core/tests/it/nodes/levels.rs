//! Nodes whose programs differ.

use pinion_core::peers::card::{Card, Change};
use pinion_shard::CATALOG_GROUP;
use pinion_shard::members::Level;

use super::admission::greet;
use super::*;

fn restart_with(cluster: &mut Cluster, node: usize, level: u16) {
    cluster.crash(node, Pattern::Nothing);
    cluster.install(node, Level(level));
    cluster.restart(node);
}

/// Three nodes whose programs have level 0.
fn start_old(default: u64, groups: u32) -> Cluster {
    let old = NodeOptions { level: Level(0), ..NodeOptions::small(1, groups, seed(default)) };
    let mut cluster = Cluster::start(vec![old; 3]);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()), "the groups have no leaders");
    cluster.run_until(1_000, |_| false);
    cluster
}

/// M1: hashes and transactions are refused, and have no effect, until the last node is upgraded.
#[test]
fn hashes_and_transactions_wait_for_the_last_upgrade() {
    let mut cluster = start_old(98, 4);
    (0..2).for_each(|node| restart_with(&mut cluster, node, 1));
    cluster.run_until(MILLIS, |_| false);
    let client = cluster.connect(0, 0);
    let mut ask = |line| answer(&mut cluster, client, line).expect("its node runs");
    assert!(ask("HSET h f v").starts_with("-TRYAGAIN collections and transactions need feature level 1"));
    assert_eq!([ask("MULTI"), ask("SET k v")], ["+OK\r\n", "+QUEUED\r\n"]);
    assert!(ask("EXEC").starts_with("-TRYAGAIN"));
    assert_eq!([ask("EXISTS h k"), ask("SET plain v")], [":0\r\n", "+OK\r\n"]);
    assert_eq!(ask("DUMP absent"), "$-1\r\n");
    assert_eq!(ask("SELECT 1"), "+OK\r\n");
    assert!(ask("FLUSHDB").starts_with("-TRYAGAIN databases other than 0 need feature level 1"));
    assert_eq!([ask("SELECT 0"), ask("EXISTS plain")], ["+OK\r\n", ":1\r\n"]);

    restart_with(&mut cluster, 2, 1);
    assert!(cluster.run_until(2 * MILLIS, |cluster| cluster.serves() && in_force(cluster) == [1; 3]));
    for key in 0..20 {
        assert_eq!(settled(&mut cluster, client, &format!("HSET h:{key} f v")), ":1\r\n");
    }
}

fn groups(cluster: &Cluster, node: usize) -> &pinion_shard::Groups {
    cluster.node(node).and_then(|node| node.machines().next()).expect("it runs").owner()
}

fn in_force(cluster: &Cluster) -> [u16; 3] {
    [0, 1, 2].map(|node| groups(cluster, node).cluster_members().level.0)
}

/// M1: nodes get a newer program one by one. Its level waits for the last of them, and for one that has fallen silent. Then it outlasts
/// a crash of all, and who lacks it neither comes back nor joins.
#[test]
fn a_level_is_in_force_only_when_all_have_it() {
    let mut cluster = start_old(97, 1);
    let rises = |cluster: &mut Cluster| cluster.run_until(2 * MILLIS, |cluster| in_force(cluster) != [0; 3]);
    assert!(!rises(&mut cluster));
    let leads =
        |node: &usize| groups(&cluster, *node).replica(CATALOG_GROUP).is_some_and(|own| own.is_leader());
    let leader = (0..3).find(leads).expect("the catalog has a leader");
    let (silent, last) = ((leader + 1) % 3, (leader + 2) % 3);
    restart_with(&mut cluster, leader, 2);
    restart_with(&mut cluster, silent, 1);
    assert!(!rises(&mut cluster), "one has the old program");

    // For more than two heartbeats, and less than it takes to give up its connection.
    [leader, last].into_iter().for_each(|to| cluster.cut(silent, to, 4 * MILLIS));
    cluster.run_until(500, |_| false);
    restart_with(&mut cluster, last, 1);
    assert!(!rises(&mut cluster), "one is silent");
    cluster.mend();
    assert!(cluster.run_until(2 * MILLIS, |cluster| in_force(cluster) == [1; 3]), "all have it");
    cluster.run_until(MILLIS, |_| false);

    (0..3).for_each(|node| restart_with(&mut cluster, node, u16::from(node != last)));
    cluster.run_until(MILLIS, |_| false);
    assert_eq!(in_force(&cluster), [1; 3]);
    let old = Card { level: 0, groups: 1, ..Card::of_nobody(Vec::new(), None) };
    let member = Card { cluster: Some(format!("{:032x}", 1)), node: last as u64 + 1, ..old.clone() };
    for card in [member, Card { node: 99, change: Some(Change::Join(None)), ..old }] {
        let told = greet(&mut cluster, leader, &card);
        assert!(told.contains("level 1 is in force") && told.contains("newer program"), "{told}");
    }
    let client = cluster.connect(leader, 0);
    assert_eq!(settled(&mut cluster, client, "SET k v"), "+OK\r\n");

    cluster.replace(last);
    assert!(
        !cluster.run_until(MILLIS, |cluster| cluster.node(last).is_some()),
        "it joins with the old program"
    );
    cluster.install(last, Level(1));
    assert!(
        cluster.run_until(4 * MILLIS, |cluster| cluster.node(last).is_some() && in_force(cluster) == [1; 3])
    );
}
