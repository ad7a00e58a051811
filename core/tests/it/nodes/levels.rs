//! Nodes whose programs differ.

use pinion_protocol::handshake::{Change, Handshake};
use pinion_state::members::Level;
use pinion_state::{CATALOG_GROUP, CLOCK_GROUP};

use super::admission::greet;
use super::leadership::keys_led;
use super::transactions::Scene;
use super::*;
use crate::turn::roomy;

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
    let old = Handshake { level: 0, groups: 1, ..Handshake::of_nobody(Vec::new(), None) };
    let member = Handshake { cluster: Some(format!("{:032x}", 1)), node: last as u64 + 1, ..old.clone() };
    for handshake in [member, Handshake { node: 99, change: Some(Change::Join(None)), ..old }] {
        let told = greet(&mut cluster, leader, &handshake);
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

/// M1: each level waits for the last node, and members can still be replaced after two rises.
#[test]
fn a_cluster_passes_through_every_level() {
    let mut cluster = start_old(103, 1);
    for level in 1..=Level::OWN.0 {
        (0..2).for_each(|node| restart_with(&mut cluster, node, level));
        assert!(!cluster.run_until(MILLIS, |cluster| in_force(cluster).contains(&level)));
        restart_with(&mut cluster, 2, level);
        assert!(
            cluster.run_until(2 * MILLIS, |cluster| in_force(cluster) == [level; 3] && cluster.is_whole())
        );
        let client = cluster.connect(0, 0);
        let info = settled(&mut cluster, client, "INFO server");
        assert!(info.contains(&format!("\r\nfeature_level:{level}\r\n")), "{info}");
    }
    cluster.replace(1);
    assert!(cluster.run_until(4 * MILLIS, |cluster| cluster.is_whole()));
}

/// M1: no route adds a long member while a node runs release 0.2, and a script that tries loses nothing.
#[test]
fn long_members_wait_for_the_last_upgrade() {
    let mut options = vec![roomy(1, 2, seed(104)); 3];
    options[2].level = Level::OPERATIONS;
    let mut cluster = Cluster::start(options);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves() && in_force(cluster) == [1; 3]));
    let long = "x".repeat(32_769);
    let mut scene = Scene::of(cluster, [long.clone(), long[1..].to_owned(), String::new()]);
    assert_eq!(scene.ask(0, "RPUSH ready @0, HSET short @1 @0, HDEL short @0"), ":1 :1 :0");
    let writes = [
        "HSET a f v @0 1",
        "HSETNX a @0 1",
        "HINCRBY a @0 1",
        "HINCRBYFLOAT a @0 1",
        "SADD b @0",
        "ZINCRBY c 1 @0",
        "GEOADD c 1 1 @0",
        "MULTI, SET d 1, SADD b @0, EXEC",
        "EVAL redis.pcall('zadd','e',1,redis.call('lpop','ready')) 0",
    ];
    for write in writes {
        let reply = scene.ask(0, write);
        assert!(reply.contains("-TRYAGAIN fields and members above 32 KiB"), "{write}: {reply}");
    }
    assert_eq!(scene.ask(0, "EXISTS a b c d e, LLEN ready"), ":0 :1");

    restart_with(&mut scene.cluster, 2, 2);
    assert!(scene.cluster.run_until(2 * MILLIS, |cluster| cluster.serves() && in_force(cluster) == [2; 3]));
    for write in writes {
        scene.ask(0, write);
    }
    assert_eq!(scene.ask(2, "EXISTS a b c d e, LLEN ready, HGET a @0, ZSCORE e @0"), ":5 :0 3 1");
}

/// M1: an old replica could not apply them, in a transaction or a script either.
#[test]
fn new_commands_wait_for_the_last_upgrade() {
    const COMMANDS: [&str; 9] = [
        "JSON.SET k $ 1",
        "BF.ADD k a",
        "SET k v IFNE a",
        "MSETEX 1 k v",
        "HSETEX k FIELDS 1 f v",
        "XDELEX k IDS 1 1",
        "XREAD BLOCK 1 STREAMS k +",
        "ZRANK k a WITHSCORE",
        "EVAL return(redis.call('JSON.SET','k','$',1)) 0",
    ];
    let old = NodeOptions { level: Level(1), ..NodeOptions::small(1, 2, seed(105)) };
    let mut cluster = Cluster::start(vec![old; 3]);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()), "the groups have no leaders");
    (0..2).for_each(|node| restart_with(&mut cluster, node, 2));
    cluster.run_until(MILLIS, |_| false);
    let client = cluster.connect(0, 0);
    let mut ask = |line| answer(&mut cluster, client, line).expect("its node runs");
    for command in COMMANDS {
        let in_block = ["MULTI", command, "EXEC"].map(&mut ask).concat();
        for reply in [ask(command), in_block] {
            assert!(reply.contains("needs feature level 2"), "{command}: {reply}");
        }
    }
    assert_eq!([ask("EXISTS k"), ask("ZADD z 0.1 a")], [":0\r\n", ":1\r\n"]);
    assert_eq!(ask("ZSCORE z a"), "$19\r\n0.10000000000000001\r\n");

    restart_with(&mut cluster, 2, 2);
    assert!(cluster.run_until(2 * MILLIS, |cluster| cluster.serves() && in_force(cluster) == [2; 3]));
    assert_eq!(settled(&mut cluster, client, "JSON.SET k $ 1"), "+OK\r\n");
    assert_eq!(settled(&mut cluster, client, "JSON.GET k $ $"), "$9\r\n{\"$\":[1]}\r\n");
    assert_eq!(settled(&mut cluster, client, "ZINCRBY z 0 a"), "$3\r\n0.1\r\n");
}

fn transactions(cluster: &Cluster, node: usize) -> u64 {
    cluster.node(node).expect("it runs").machines().map(|core| core.counted().transactions).sum()
}

/// A new cluster that stays at level 0, because its last node is down. Returns it with the node that leads
/// the catalog, and a node that has given up waiting for the level. That one leads no system group, if possible.
fn start_without_level(default: u64, count: usize) -> (Cluster, usize, usize) {
    let mut cluster = Cluster::start(vec![NodeOptions::small(1, 6, seed(default)); count]);
    cluster.crash(count - 1, Pattern::Nothing);
    cluster.run_until(MILLIS, |_| false);
    let leads = |node, group| groups(&cluster, node).leads(group).is_some();
    let leader = (0..count - 1).find(|&node| leads(node, CATALOG_GROUP)).expect("it has a leader");
    let others = (0..count - 1).filter(|&node| node != leader);
    let other = others.min_by_key(|&node| leads(node, CLOCK_GROUP)).expect("two nodes run");
    let client = cluster.connect(other, 0);
    assert_eq!(settled(&mut cluster, client, "EXISTS a b c d"), ":0\r\n");
    assert_eq!(transactions(&cluster, other), 0);
    (cluster, leader, other)
}

/// Starts the last node, and runs until only the catalog's leader knows of the level.
fn raise_level(cluster: &mut Cluster, leader: usize) {
    cluster.restart(cluster.count() - 1);
    assert!(cluster.run_until(MILLIS, |cluster| in_force(cluster) != [0; 3]));
    assert_eq!(in_force(cluster), [0, 1, 2].map(|node| if node == leader { Level::OWN.0 } else { 0 }));
}

#[test]
fn a_split_read_does_not_show_half_of_the_first_transaction() {
    let (mut cluster, leader, other) = start_without_level(99, 4);
    let third = 3 - leader - other;
    let [near, far] = [leader, third].map(|node| keys_led(&mut cluster, node).remove(0));
    let [reader, writer] = [other, leader].map(|node| cluster.connect(node, 0));
    raise_level(&mut cluster, leader);
    cluster.cut(other, third, MILLIS);
    // The reader's node learns of the level only after it has split the read.
    cluster.cut(leader, other, 10);
    cluster.cut(third, other, 10);
    cluster.send(reader, &words(&format!("MGET {near} {far}")));
    cluster.run_until(20, |_| false);
    assert_eq!(settled(&mut cluster, writer, &format!("MSET {near} 1 {far} 1")), "+OK\r\n");
    assert_eq!(cluster.take_received(reader), Some(Vec::new()));
    cluster.mend();
    cluster.run_until(3_000, |_| false);
    let reply = cluster.take_received(reader).expect("its node runs");
    assert_eq!(String::from_utf8_lossy(&reply), "*2\r\n$1\r\n1\r\n$1\r\n1\r\n");
}

#[test]
fn a_node_that_misses_the_catalog_learns_the_level_from_others() {
    let (mut cluster, leader, other) = start_without_level(100, 3);
    raise_level(&mut cluster, leader);
    cluster.cut(leader, other, 4 * MILLIS);
    assert!(cluster.run_until(2 * MILLIS, |cluster| keys_led(cluster, 2).len() >= 2));
    let (keys, client) = (keys_led(&mut cluster, 2).join(" "), cluster.connect(other, 0));
    assert_eq!(settled(&mut cluster, client, &format!("DEL {keys}")), ":0\r\n");
    assert_eq!((in_force(&cluster)[other], transactions(&cluster, other)), (0, 1));
}

#[test]
fn an_isolated_node_splits_no_write() {
    let (mut cluster, leader, other) = start_without_level(101, 3);
    cluster.cut(leader, other, 4 * MILLIS);
    cluster.run_until(3_000, |_| false);
    let client = cluster.connect(other, 0);
    for command in ["DEL a b c d", "FLUSHALL"] {
        let reply = answer(&mut cluster, client, command).expect("its node runs");
        assert!(reply.starts_with("-TRYAGAIN this node cannot reach a majority"), "{reply}");
    }
}

/// Its first member list names only the founder, at level 0.
#[test]
fn a_joining_node_splits_no_command() {
    let mut cluster = Cluster::start(vec![NodeOptions::small(1, 4, seed(102))]);
    assert!(cluster.run_until(MILLIS, |cluster| groups(cluster, 0).cluster_view().level() == Level::OWN));
    let joined = cluster.join().expect("there is room");
    assert!(cluster.run_until(MILLIS, |cluster| cluster.node(joined).is_some()));
    assert_eq!(groups(&cluster, joined).cluster_view().level(), Level(0));
    cluster.cut(0, joined, 50);
    let clients = ["EXISTS", "DEL"].map(|name| {
        let client = cluster.connect(joined, 0);
        cluster.send(client, &words(&format!("{name} a b c d")));
        client
    });
    // The founder announces the level before it sends any entry.
    assert!(
        cluster.run_until(MILLIS, |cluster| groups(cluster, joined).cluster_view().level() == Level::OWN)
    );
    assert!(
        groups(&cluster, joined).ids().all(|id| groups(&cluster, joined).replica(id).is_none_or(|own| own
            .last()
            .index
            .0
            == 0))
    );
    cluster.run_until(3_000, |_| false);
    assert_eq!(
        clients.map(|client| cluster.take_received(client)),
        [(); 2].map(|()| Some(b":0\r\n".to_vec()))
    );
    assert_eq!(transactions(&cluster, joined), 2);
}
