//! Keyspace commands, databases and expiry on three nodes.

use pinion_cluster::routing::Advertising;

use super::*;

/// The whole reply to one command.
fn whole(cluster: &mut Cluster, client: ClusterClient, line: &str) -> String {
    cluster.send(client, &[words(line), words("PING")].concat());
    let mut text = Vec::new();
    assert!(cluster.run_until(MILLIS, |cluster| {
        text.extend(cluster.take_received(client).expect("its node runs"));
        text.ends_with(b"+PONG\r\n")
    }));
    String::from_utf8(text).expect("it is text").replace("+PONG\r\n", "")
}

#[test]
fn in_cluster_mode_each_node_covers_only_its_own_slots() {
    let options = NodeOptions { cluster: Some(Advertising::default()), ..NodeOptions::small(1, 6, seed(61)) };
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(3 * MILLIS, |_| false);
    let (clients, mut owned) = ([0, 1, 2].map(|node| cluster.connect(node, 0)), [const { Vec::new() }; 3]);
    for key in (0..60).map(|key| format!("key:{key}")) {
        let accepts =
            |node: &usize| whole(&mut cluster, clients[*node], &format!("SET {key} v")) == "+OK\r\n";
        owned[(0..3).find(accepts).expect("one node leads the slot")].push(key);
    }
    for (client, owned) in clients.into_iter().zip(&mut owned) {
        owned.sort();
        assert!(!owned.is_empty());
        assert_eq!(whole(&mut cluster, client, "DBSIZE"), format!(":{}\r\n", owned.len()));
        assert!(whole(&mut cluster, client, "INFO keyspace").contains(&format!("db0:keys={},", owned.len())));
        for line in ["KEYS *", "SCAN 0 COUNT 100"] {
            let reply = whole(&mut cluster, client, line);
            let mut keys: Vec<&str> = reply.lines().filter(|line| line.starts_with("key:")).collect();
            keys.sort_unstable();
            assert_eq!(keys, *owned, "{line}");
        }
        let random = whole(&mut cluster, client, "RANDOMKEY");
        assert!(owned.iter().any(|key| random.lines().nth(1) == Some(key)), "{random}");
    }
    // A scan goes on in its group, as it must after that group has moved to another node.
    let first = whole(&mut cluster, clients[1], "SCAN 0 COUNT 1");
    let next = format!("SCAN {} COUNT 1", first.lines().nth(2).expect("a page has a cursor"));
    let [moved, stayed] = [0, 1].map(|node| whole(&mut cluster, clients[node], &next));
    assert!(moved.contains("key:") && moved == stayed, "{moved} and {stayed}");
    assert_eq!(whole(&mut cluster, clients[0], "FLUSHALL"), "+OK\r\n");
    let sizes = clients.map(|client| whole(&mut cluster, client, "DBSIZE"));
    assert_eq!(sizes, [0, owned[1].len(), owned[2].len()].map(|keys| format!(":{keys}\r\n")));
    assert_eq!(whole(&mut cluster, clients[0], "SELECT 1"), "-ERR SELECT is not allowed in cluster mode\r\n");
}

const KEYS: usize = 30;

/// Three nodes in cluster mode with [`KEYS`] keys. Node 2 is down, and the others lead all groups.
fn cluster_without_node_2(default: u64) -> Cluster {
    let options =
        NodeOptions { cluster: Some(Advertising::default()), ..NodeOptions::small(1, 6, seed(default)) };
    let mut cluster = Cluster::start(vec![options; 3]);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()));
    cluster.crash(2, Pattern::Nothing);
    cluster.run_until(4_000, |_| false);
    let clients = [0, 1].map(|node| cluster.connect(node, 0));
    for key in 0..KEYS {
        let line = format!("SET key:{key} v");
        assert!(clients.iter().any(|client| whole(&mut cluster, *client, &line) == "+OK\r\n"));
    }
    cluster
}

fn return_node_2(cluster: &mut Cluster) {
    cluster.restart(2);
    assert!(cluster.run_until(3 * MILLIS, |cluster| super::leadership::keys_led(cluster, 2).len() == 2));
    cluster.run_until(1_000, |_| false);
}

fn connect_library(cluster: &mut Cluster, node: usize, library: &str) -> ClusterClient {
    let client = cluster.connect(node, 0);
    assert_eq!(whole(cluster, client, &format!("CLIENT SETINFO LIB-NAME {library}")), "+OK\r\n");
    client
}

#[test]
fn a_client_that_may_lack_a_primary_is_told_to_refresh_its_map() {
    let mut cluster = cluster_without_node_2(63);
    let lines = ["DBSIZE", "KEYS *", "SCAN 0", "FLUSHALL", "FLUSHDB"];
    let readers = lines.map(|_| cluster.connect(0, 0));
    readers.iter().for_each(|client| drop(whole(&mut cluster, *client, "CLUSTER SLOTS")));
    let (pooled, plain) = (connect_library(&mut cluster, 1, "pool"), cluster.connect(1, 0));
    for library in ["reconnects", "node-redis"] {
        let short = connect_library(&mut cluster, 0, library);
        whole(&mut cluster, short, "CLUSTER SHARDS");
        cluster.vanish(short);
    }
    return_node_2(&mut cluster);

    let is_refused =
        |cluster: &mut Cluster, client, line: &str| whole(cluster, client, line).starts_with("-CLUSTERDOWN");
    for (client, line) in readers.into_iter().zip(lines) {
        assert!(is_refused(&mut cluster, client, line), "{line}");
    }
    assert!(is_refused(&mut cluster, pooled, "DBSIZE"), "its map is from another node");
    assert!(!is_refused(&mut cluster, plain, "DBSIZE"), "it is no cluster client");
    let retries = [readers[0], pooled, cluster.connect(2, 0)];
    let sizes =
        retries.map(|client| whole(&mut cluster, client, "DBSIZE")[1..].trim().parse::<usize>().unwrap());
    assert_eq!(sizes.iter().sum::<usize>(), KEYS, "the refused flushes had no effect");

    // This library uses a new connection for each request. A refresh admits one retry, and no other client.
    let mut ask = |line: &str| {
        let client = connect_library(&mut cluster, 0, "reconnects");
        is_refused(&mut cluster, client, line)
    };
    let asked = ["CLUSTER SLOTS", "DBSIZE", "CLUSTER SLOTS", "DBSIZE", "DBSIZE"];
    assert_eq!(asked.map(&mut ask), [false, true, false, false, true]);

    // Only node-redis gets a retry without reading the map from this node.
    cluster.run_until(3_000, |_| false);
    for (library, expected) in [("reconnects", [true; 3]), ("node-redis", [true, false, true])] {
        let refusals = expected.map(|_| {
            let client = connect_library(&mut cluster, 0, library);
            is_refused(&mut cluster, client, "DBSIZE")
        });
        assert_eq!(refusals, expected, "{library}");
    }

    // A retry on the same connection leaves nothing for another client.
    cluster.run_until(3_000, |_| false);
    let [keeps, other] = [(); 2].map(|()| connect_library(&mut cluster, 0, "reconnects"));
    let asked = [(keeps, "DBSIZE"), (keeps, "CLUSTER SLOTS"), (keeps, "DBSIZE"), (other, "DBSIZE")];
    assert_eq!(
        asked.map(|(client, line)| is_refused(&mut cluster, client, line)),
        [true, false, false, true]
    );
}

/// The client may be past the node that has taken the slots. The set of primaries stays the same.
#[test]
fn a_node_that_has_lost_slots_refuses_one_keyspace_command() {
    let mut cluster = cluster_without_node_2(65);
    return_node_2(&mut cluster);
    let lines = ["DBSIZE", "KEYS *", "FLUSHALL", "FLUSHDB"];
    let clients = lines.map(|_| cluster.connect(2, 0));
    clients.iter().for_each(|client| drop(whole(&mut cluster, *client, "CLUSTER SLOTS")));
    let groups = super::leadership::groups(&mut cluster, 2);
    let group = (16..22).map(pinion_wal::GroupId).find(|group| groups.leads(*group).is_some());
    assert!(groups.hand_over(group.expect("it leads two")));
    cluster.run_until(500, |_| false);
    for (client, line) in clients.into_iter().zip(lines) {
        assert!(whole(&mut cluster, client, line).starts_with("-CLUSTERDOWN"), "{line}");
        assert!(!whole(&mut cluster, client, line).starts_with("-CLUSTERDOWN"), "{line}");
    }
}

#[test]
fn a_scan_covers_the_groups_that_its_node_loses_meanwhile() {
    let mut cluster = cluster_without_node_2(64);
    let mut keys = std::collections::BTreeSet::new();
    let mut page = |cluster: &mut Cluster, client, cursor: &str| {
        let reply = whole(cluster, client, &format!("SCAN {cursor} COUNT 1"));
        keys.extend(reply.lines().filter(|line| line.starts_with("key:")).map(str::to_owned));
        reply.lines().nth(2).expect("a page has a cursor").to_owned()
    };
    let clients = [0, 1].map(|node| cluster.connect(node, 0));
    let cursors = clients.map(|client| page(&mut cluster, client, "0"));
    return_node_2(&mut cluster);
    // The scan of node 1 goes on in another connection, as with a pool.
    for (client, mut cursor) in [clients[0], cluster.connect(1, 0)].into_iter().zip(cursors) {
        while cursor != "0" {
            cursor = page(&mut cluster, client, &cursor);
        }
    }
    assert_eq!(keys.len(), KEYS);
}

#[test]
fn every_node_serves_and_counts_every_database() {
    let mut cluster = start(62, 2, 4);
    let clients = [0, 1, 2].map(|node| cluster.connect(node, 0));
    for key in 0..30 {
        assert_eq!(settled(&mut cluster, clients[key % 3], &format!("SET key:{key} {key}")), "+OK\r\n");
        assert_eq!(
            settled(&mut cluster, clients[key % 3], &format!("MOVE key:{key} {}", 1 + key % 2)),
            ":1\r\n"
        );
    }
    cluster.run_until(500, |_| false);
    for client in clients {
        let info = whole(&mut cluster, client, "INFO keyspace");
        assert!(info.contains("Keyspace\r\ndb1:keys=15,expires=0,avg_ttl=0\r\ndb2:keys=15,"), "{info}");
        let replies =
            ["SELECT 2", "GET key:7", "GET key:8", "DBSIZE"].map(|line| settled(&mut cluster, client, line));
        assert_eq!(replies.concat(), "+OK\r\n$1\r\n7\r\n$-1\r\n:15\r\n");
    }
    // INFO needs no majority.
    (1..3).for_each(|node| cluster.crash(node, Pattern::Nothing));
    cluster.run_until(MILLIS, |_| false);
    let asked = cluster.now();
    assert!(whole(&mut cluster, clients[0], "INFO").contains("db2:keys=15,"));
    assert!(cluster.now().nanos_since(asked) < 100_000_000);
}

#[test]
fn an_idle_cluster_deletes_expired_keys_on_every_replica() {
    let mut cluster = start(63, 2, 6);
    cluster.run_until(3 * MILLIS, |_| false);
    let client = cluster.connect(0, 0);
    for key in 0..60 {
        assert_eq!(settled(&mut cluster, client, &format!("SELECT {}", key % 2)), "+OK\r\n");
        assert_eq!(settled(&mut cluster, client, &format!("SET key:{key} v EX 20")), "+OK\r\n");
    }
    cluster.run_until(MILLIS, |_| false);
    assert!(whole(&mut cluster, client, "INFO keyspace").contains("db1:keys=30,expires=30,avg_ttl=9"));
    cluster.run_until(15_000, |_| false);
    for node in 0..3 {
        let cores = cluster.node(node).expect("it runs").machines();
        assert_eq!(cores.map(|core| core.owner().expired_keys()).sum::<u64>(), 60, "node {node}");
    }
}
