//! Reads on replicas: linearizable, within a session, and with a bound on staleness.

use pinion_cluster::routing::Advertising;
use pinion_command::ReadMode;
use pinion_state::catalog::Request;
use pinion_state::limits::REPLICA_WAIT_MS;
use pinion_state::membership::Voters;
use pinion_state::{CLOCK_GROUP, SLOT_COUNT};

use super::leadership::{groups, keys_led, slow_disk};
use super::transactions::Scene;
use super::*;

/// A disk this slow delays a write, and causes no timeout.
const SLOW_MILLIS: u64 = 120;

impl Scene {
    /// A connection in a read mode. It has read the first key twice, so its replica holds a vouch.
    fn reader(&mut self, node: usize, mode: &str) -> ClusterClient {
        let client = self.cluster.connect(node, 0);
        self.tell(client, &format!("PINION READS {mode}, GET @0"));
        self.tell(client, "GET @0");
        client
    }

    fn post(&mut self, client: ClusterClient, pipeline: &str) {
        let pipeline = self.expand(&format!("{pipeline}, ECHO end-of-replies"));
        self.cluster.send(client, &pipeline.split(", ").flat_map(words).collect::<Vec<u8>>());
    }

    fn tell(&mut self, client: ClusterClient, pipeline: &str) -> String {
        self.post(client, pipeline);
        self.replies(client).expect("the node runs")
    }

    /// The reads that the groups of a node have served.
    fn served(&mut self, node: usize) -> u64 {
        groups(&mut self.cluster, node).loads().map(|range| range.load.reads).sum()
    }

    pub fn isolate(&mut self, node: usize, millis: u64) {
        for other in (0..3).filter(|other| *other != node) {
            self.cluster.cut(node, other, millis);
            self.cluster.cut(other, node, millis);
        }
    }

    /// Lets exactly this much time pass. The end of a cut that affects nothing is an event.
    pub fn pass(&mut self, millis: u64) {
        let end = self.cluster.now().plus_millis(millis);
        self.cluster.cut(0, 0, millis);
        self.cluster.run_until(millis, |cluster| cluster.now() >= end);
    }

    /// The replies to a pipeline, and the milliseconds that they took.
    fn timed(&mut self, client: ClusterClient, pipeline: &str) -> (String, u64) {
        let begun = self.cluster.now();
        (self.tell(client, pipeline), self.cluster.now().nanos_since(begun) / 1_000_000)
    }
}

/// L3
#[test]
fn a_replica_serves_a_read_when_it_has_every_acknowledged_write() {
    let mut scene = Scene::new(550);
    let reader = scene.reader(1, "REPLICA");
    slow_disk(&mut scene.cluster, 1, SLOW_MILLIS);
    assert_eq!(scene.ask(0, "SET @0 new, HSET {@0}h f v, SELECT 3, SET @0 three"), "+OK :1 +OK +OK");
    let before = [0, 1].map(|node| scene.served(node));
    let replies = scene.tell(reader, "GET @0, MGET @0 {@0}x, BITFIELD_RO @0 GET u8 0, HGET {@0}h f");
    assert_eq!(replies, "new *2 new $-1 *1 :110 v");
    assert_eq!(scene.tell(reader, "SELECT 3, GET @0"), "+OK three");
    assert_eq!([0, 1].map(|node| scene.served(node)), [before[0], before[1] + 5]);
}

/// L3: the followers commit a write that the leader has not stored yet.
#[test]
fn a_replica_shows_no_write_before_its_leader_does() {
    let mut scene = Scene::new(551);
    assert_eq!(scene.ask(0, "SET @0 old"), "+OK");
    let reader = scene.reader(1, "REPLICA");
    slow_disk(&mut scene.cluster, 0, SLOW_MILLIS);
    let writer = scene.send(0, "SET @0 new");
    scene.pass(20);
    assert_eq!([scene.tell(reader, "GET @0"), scene.ask(0, "GET @0")], ["old", "old"]);
    assert_eq!(scene.replies(writer).as_deref(), Some("+OK"));
    assert_eq!(scene.tell(reader, "GET @0"), "new");
}

/// L3, T11
#[test]
fn a_key_of_an_unresolved_transaction_is_read_at_the_leader() {
    let mut scene = Scene::locking(552);
    let reader = scene.reader(2, "REPLICA");
    slow_disk(&mut scene.cluster, 1, SLOW_MILLIS);
    assert_eq!(scene.ask(0, "MSET @1 1 @2 longer"), "+OK");
    assert_eq!(scene.prepared(), 1);
    assert_eq!(scene.timed(reader, "GET {@1}other"), ("$-1".to_owned(), 0));
    assert_eq!(scene.tell(reader, "GET @1"), "1");
}

#[test]
fn a_replica_judges_expiry_by_the_time_of_its_leader() {
    let mut scene = Scene::new(553);
    let reader = scene.reader(1, "REPLICA");
    scene.cluster.set_clock(1, 60_000);
    assert_eq!(scene.ask(0, "SET @0 v PX 200"), "+OK");
    assert_eq!(scene.tell(reader, "GET @0"), "v");
    scene.cluster.set_clock(1, -120_000);
    scene.pass(220);
    assert_eq!(scene.tell(reader, "GET @0"), "$-1");
}

#[test]
fn reads_go_to_the_leader_while_the_replica_lags() {
    let mut scene = Scene::new(554);
    let reader = scene.reader(1, "REPLICA");
    slow_disk(&mut scene.cluster, 1, 600);
    assert_eq!(scene.ask(0, "SET @0 new"), "+OK");
    let [(first, first_ms), (second, second_ms)] = [(); 2].map(|()| scene.timed(reader, "GET @0"));
    assert_eq!([first, second], ["new", "new"]);
    assert!(
        (REPLICA_WAIT_MS..REPLICA_WAIT_MS + 50).contains(&first_ms) && second_ms < 10,
        "{first_ms} {second_ms}"
    );
    slow_disk(&mut scene.cluster, 1, 0);
    scene.pass(2_000);
    scene.tell(reader, "GET @0");
    let before = scene.served(1);
    assert_eq!((scene.tell(reader, "GET @0"), scene.served(1)), ("new".to_owned(), before + 1));
}

/// O8
#[test]
fn a_replica_read_outlasts_a_crash_of_the_leader() {
    let mut scene = Scene::new(555);
    assert_eq!(scene.ask(0, "SET @0 v"), "+OK");
    let reader = scene.reader(1, "REPLICA");
    scene.cluster.crash(0, Pattern::Nothing);
    assert_eq!(scene.tell(reader, "GET @0, STRLEN @0"), "v :1");
}

/// L3: no clock but the monotonic one counts.
#[test]
fn a_stale_read_needs_no_leader_until_its_bound() {
    let mut scene = Scene::new(556);
    assert_eq!(scene.ask(0, "SET @0 old"), "+OK");
    // The write needs the oracle.
    let node = if groups(&mut scene.cluster, 1).leads(CLOCK_GROUP).is_some() { 2 } else { 1 };
    let reader = scene.reader(node, "STALE 300");
    scene.isolate(node, 500);
    assert_eq!(scene.ask(0, "SET @0 new"), "+OK");
    scene.cluster.set_clock(node, -60_000);
    scene.pass(200);
    assert_eq!(scene.timed(reader, "GET @0"), ("old".to_owned(), 0));
    scene.pass(100);
    assert_eq!(scene.tell(reader, "GET @0"), "new");
}

#[test]
fn a_follower_that_is_cut_off_serves_stale_reads_while_it_campaigns() {
    let mut scene = Scene::new(567);
    assert_eq!(scene.ask(0, "SET @0 old"), "+OK");
    let reader = scene.reader(1, "STALE 10000");
    scene.isolate(1, 5_000);
    scene.pass(3_000);
    assert_eq!(scene.timed(reader, "GET @0"), ("old".to_owned(), 0));
}

#[test]
fn a_stale_read_never_mixes_two_databases() {
    let mut scene = Scene::new(557);
    assert_eq!(scene.ask(0, "SET @0 zero, SELECT 1, SET @0 first"), "+OK +OK +OK");
    let reader = scene.reader(1, "STALE 5000");
    assert_eq!(scene.ask(0, "SELECT 1, SET @0 second, SWAPDB 0 1"), "+OK +OK +OK");
    scene.pass(200);
    assert_eq!(scene.tell(reader, "GET @0"), "second");
}

#[test]
fn a_watched_key_is_never_read_stale() {
    let mut scene = Scene::new(558);
    let reader = scene.reader(1, "STALE 5000");
    assert_eq!(scene.ask(0, "SET @0 new"), "+OK");
    assert_eq!(scene.tell(reader, "GET @0, WATCH @0, GET @0"), "$-1 +OK new");
    assert_eq!(scene.tell(reader, "UNWATCH"), "+OK");
    assert_eq!(scene.ask(0, "SET @0 newer"), "+OK");
    assert_eq!(scene.tell(reader, "GET @0"), "new");
}

/// L4
#[test]
fn a_session_reads_its_own_writes() {
    let mut scene = Scene::new(559);
    let session = scene.reader(1, "SESSION");
    assert_eq!(scene.tell(session, "SET @0 1, GET @0, INCR @0, GET @0"), "+OK 1 :2 2");
    assert_eq!(scene.tell(session, "GET @0"), "2");
    assert_eq!(scene.tell(session, "MSET @0 3 @2 longer"), "+OK");
    scene.pass(10);
    assert_eq!(scene.tell(session, "GET @0"), "3");
    scene.isolate(1, 100);
    assert_eq!(scene.timed(session, "GET @0"), ("3".to_owned(), 0));
}

/// L4
#[test]
fn a_token_carries_a_session_to_another_node() {
    let mut scene = Scene::new(560);
    let session = scene.reader(1, "SESSION");
    let replies = scene.ask(2, "SET @0 new, PINION TOKEN");
    let token = replies.strip_prefix("+OK ").expect("the write succeeds");
    assert_eq!(scene.tell(session, "GET @0"), "$-1");
    assert_eq!(scene.tell(session, &format!("PINION TOKEN {token}, GET @0")), "+OK new");
    // The leader's next timestamp lies above the token.
    scene.pass(20);
    scene.tell(session, "GET @0");
    scene.isolate(1, 100);
    assert_eq!(scene.timed(session, &format!("PINION TOKEN {token}, GET @0")), ("+OK new".to_owned(), 0));
    assert_eq!(scene.tell(session, &format!("PINION TOKEN {}, GET @0", u64::MAX)), "+OK new");
}

/// L4: a read of a locked key goes to the leader, and sees more than the vouch does.
#[test]
fn a_session_does_not_fall_behind_a_read_at_the_leader() {
    let mut scene = Scene::locking(561);
    let session = scene.reader(2, "SESSION");
    slow_disk(&mut scene.cluster, 1, 10);
    assert_eq!(scene.ask(0, "MSET @1 1 @2 longer"), "+OK");
    assert_eq!((scene.tell(session, "GET {@1}other"), scene.prepared()), ("$-1".to_owned(), 1));
    assert_eq!(scene.ask(1, "SET {@1}other 2"), "+OK");
    assert_eq!(scene.tell(session, "MGET @1 {@1}other, GET {@1}other"), "*2 1 2 2");
    assert_eq!(scene.tell(session, "WATCH @2, GET {@1}other"), "+OK 2");
    assert_eq!(scene.ask(1, "SET {@1}other 3"), "+OK");
    assert_eq!(scene.tell(session, "GET {@1}other, UNWATCH, GET {@1}other"), "3 +OK 3");
}

#[test]
fn the_mode_comes_from_the_setting_unless_a_connection_chooses() {
    let mut scene = Scene::new(562);
    let replies = scene.ask(1, "PINION READS, CONFIG SET reads session, PINION READS");
    assert_eq!(replies, "leader +OK session");
    let before = scene.served(1);
    let replies = scene.ask(1, "GET @0, PINION READS Stale 20, PINION READS, RESET, PINION READS");
    assert_eq!((replies.as_str(), scene.served(1)), ("$-1 +OK stale 20 +RESET session", before + 1));
    assert_eq!(
        (scene.ask(1, "PINION READS LEADER, GET @0").as_str(), scene.served(1)),
        ("+OK $-1", before + 1)
    );
    for bad in ["READS STALE", "READS STALE 0", "READS STALE -1", "READS REPLICA 5", "READS any"] {
        assert!(scene.ask(1, &format!("PINION {bad}")).starts_with("-ERR PINION READS takes"), "{bad}");
    }
    for bad in ["TOKEN x", "TOKEN -1", "TOKEN 1 2"] {
        assert!(scene.ask(1, &format!("PINION {bad}")).starts_with("-ERR invalid session token"), "{bad}");
    }
    assert!(scene.ask(1, "CONFIG SET reads stale").contains("stale and 1 to 3600000 milliseconds"));
}

#[test]
fn readonly_lets_a_cluster_client_read_on_any_node() {
    let options =
        NodeOptions { cluster: Some(Advertising::default()), ..NodeOptions::small(1, 6, seed(563)) };
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(2 * MILLIS, |_| false);
    let keys = [0, 1, 2].map(|node| keys_led(&mut cluster, node).remove(0));
    let mut scene = Scene::of(cluster, keys);
    assert_eq!(scene.ask(0, "SET @0 v"), "+OK");
    for (pipeline, expected) in [
        ("GET @0", "-MOVED"),
        ("READONLY, GET @0, EXISTS @0, SCARD {@0}s", "+OK v :1 :0"),
        ("READONLY, SET @0 w", "+OK -MOVED"),
        ("READONLY, READWRITE, GET @0", "+OK +OK -MOVED"),
    ] {
        let replies = scene.ask(1, pipeline);
        assert!(replies.starts_with(expected), "{pipeline}: {replies}");
    }
}

/// O3
#[test]
fn reads_on_a_replica_count_in_its_load_samples() {
    let mut scene = Scene::new(564);
    groups(&mut scene.cluster, 1).set_load_window_ms(200);
    let reader = scene.reader(1, "STALE 1000");
    for _ in 0..10 {
        scene.tell(reader, &["GET @0"; 100].join(", "));
        scene.pass(50);
    }
    let rate = groups(&mut scene.cluster, 1).traffic(0..SLOT_COUNT).reads_per_second;
    assert!((1_000..3_000).contains(&rate), "{rate}");
}

/// A cluster of `voters` nodes and two read replicas, which are its last nodes.
fn with_read_replicas(default: u64, voters: usize) -> Scene {
    let mut options = ranges::options(default, voters, 2);
    for node in &mut options {
        (node.cores, node.reads) = (1, ReadMode::Replica);
    }
    let mut scene = ranges::scene_of(options);
    assert_eq!(scene.ask(0, "MSET @0 a @1 b @2 c"), "+OK");
    for _ in 0..2 {
        scene.cluster.join_as_reader();
        assert!(scene.cluster.run_until(4 * MILLIS, |cluster| cluster.is_whole()), "it does not join");
    }
    scene.pass(1_000);
    scene
}

#[test]
fn read_replicas_serve_every_range_and_count_in_no_quorum() {
    let mut scene = with_read_replicas(565, 3);
    for request in [ranges::split(4_096), ranges::merge(8_192)] {
        scene.run(&request);
        scene.pass(500);
        let before = scene.served(3);
        assert_eq!((scene.ask(3, "GET @0, GET @1, GET @2").as_str(), scene.served(3)), ("a b c", before + 3));
    }
    let place = Request::Place { group: 16, voters: Voters { nodes: vec![1, 2, 4], is_pinned: true } };
    let refusal = groups(&mut scene.cluster, 0).request(place, "").expect_err("node 4 is a read replica");
    assert!(refusal.to_string().contains("never votes"), "{refusal}");

    // Two of three voters are a majority, although they are only two of five nodes.
    [2, 3, 4].into_iter().for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    assert_eq!(scene.ask(0, "MSET @0 x @2 z"), "+OK");
    [3, 4].into_iter().for_each(|node| scene.cluster.restart(node));
    assert_eq!(scene.ask(4, "GET @0, SET @1 y, GET @1"), "x +OK y");
    scene.cluster.crash(1, Pattern::Nothing);
    assert!(!scene.ask(3, "SET @0 lost").contains("+OK"), "three of five nodes are no majority");
}

#[test]
fn a_single_server_gains_and_loses_read_replicas() {
    let mut scene = with_read_replicas(566, 1);
    assert_eq!(scene.ask(2, "GET @0, INCR n, GET n"), "a :1 1");
    assert!(scene.served(2) > 0);
    scene.cluster.crash(2, Pattern::Nothing);
    for node in [2, 1] {
        scene.cluster.dismiss(node);
        assert!(scene.cluster.run_until(4 * MILLIS, |cluster| cluster.is_whole()), "node {node} stays");
    }
    assert_eq!(groups(&mut scene.cluster, 0).cluster_members().all().count(), 1);
    assert_eq!(scene.ask(0, "INCR n"), ":2");
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_of_replica_reads_are_caught() {
    for (bug, test) in [
        ("replica-reads-before-apply", "a_replica_serves_a_read_when_it_has_every_acknowledged_write"),
        ("replica-reads-newest-state", "a_replica_shows_no_write_before_its_leader_does"),
        ("replica-ignores-locks", "a_key_of_an_unresolved_transaction_is_read_at_the_leader"),
        ("stale-bound-ignored", "a_stale_read_needs_no_leader_until_its_bound"),
        ("session-forgets-its-writes", "a_session_reads_its_own_writes"),
        ("session-token-ignored", "a_token_carries_a_session_to_another_node"),
    ] {
        pinion_io::planted::assert_caught(bug, &[&format!("nodes::replica_reads::{test}")]);
    }
}
