//! WAIT in a cluster.

use pinion_io::disk::OpKind;
use pinion_testkit::disk::{Fault, Faults};

use super::*;

/// Keys for every group.
fn write(cluster: &mut Cluster, client: ClusterClient) {
    for key in 0..20 {
        assert_eq!(settled(cluster, client, &format!("SET {key} v")), "+OK\r\n");
    }
}

/// What a client is sent within so many milliseconds.
fn received(cluster: &mut Cluster, client: ClusterClient, millis: u64) -> String {
    cluster.run_until(millis, |_| false);
    String::from_utf8(cluster.take_received(client).expect("its node runs")).expect("replies are text")
}

/// WAIT ends when all other nodes have what was written, whoever leads its groups, and never names more than there are.
#[test]
fn wait_counts_the_copies_of_what_was_written() {
    for cores in [1, 2] {
        let mut cluster = start(94, cores, 4);
        let client = cluster.connect(1, 0);
        assert_eq!(settled(&mut cluster, client, "WAIT 2 0"), ":2\r\n", "who wrote nothing hears of all");
        write(&mut cluster, client);
        assert_eq!(settled(&mut cluster, client, "WAIT 1 0"), ":1\r\n");
        assert_eq!(settled(&mut cluster, client, "WAIT 2 0"), ":2\r\n");
        assert_eq!(settled(&mut cluster, client, "WAIT 3 100"), ":2\r\n");
        cluster.send(client, &["SET a 1", "WAIT 2 0", "GET a"].map(words).concat());
        assert_eq!(received(&mut cluster, client, 50), "+OK\r\n:2\r\n$1\r\n1\r\n");
    }
}

/// D1: a node that is away is not counted for what it lacks, though it was for earlier writes; WAIT ends when it is back and has it.
#[test]
fn wait_goes_on_until_who_was_away_has_the_writes() {
    let mut cluster = start(95, 1, 4);
    let (client, other) = (cluster.connect(0, 0), cluster.connect(0, 0));
    write(&mut cluster, client);
    assert_eq!(settled(&mut cluster, client, "WAIT 2 0"), ":2\r\n");
    cluster.crash(2, Pattern::Nothing);
    cluster.run_until(3_000, |_| false);
    write(&mut cluster, client);
    assert_eq!(settled(&mut cluster, client, "WAIT 2 500"), ":1\r\n");
    cluster.send(client, &words("WAIT 2 0"));
    assert_eq!(received(&mut cluster, client, 3_000), "");
    write(&mut cluster, other);
    cluster.restart(2);
    assert_eq!(received(&mut cluster, client, 5_000), ":2\r\n");
}

/// D1: a copy counts when it is on its disk, also if WAIT stands in one packet with the write.
#[test]
fn wait_counts_no_copy_that_is_not_durable() {
    for slow in 0..3 {
        let mut cluster = start(97, 1, 1);
        let client = cluster.connect(0, 0);
        write(&mut cluster, client);
        assert_eq!(settled(&mut cluster, client, "WAIT 2 0"), ":2\r\n");
        let faults = Faults::default().with(OpKind::Write, 1, true, Fault::Slow(150_000));
        cluster.node_mut(slow).and_then(|node| node.disk_mut()).expect("it runs").set_faults(faults);
        cluster.send(client, &["SET a 1", "WAIT 2 0"].map(words).concat());
        let early = received(&mut cluster, client, 140);
        assert!(!early.contains(':'), "node {slow} was counted: {early}");
        assert_eq!(early + &received(&mut cluster, client, 2_000), "+OK\r\n:2\r\n");
    }
}
