//! Pub/sub, keyspace notifications and tracking across nodes.

use std::collections::BTreeMap;

use pinion_cluster::routing::Advertising;

use super::*;

const FLUSH: &str = ">2\r\n$10\r\ninvalidate\r\n_\r\n";

pub fn send(cluster: &mut Cluster, client: ClusterClient, commands: &str) {
    cluster.send(client, &commands.split("; ").flat_map(words).collect::<Vec<_>>());
}

/// All that a client receives within `millis`.
pub fn heard(cluster: &mut Cluster, client: ClusterClient, millis: u64) -> String {
    cluster.run_until(millis, |_| false);
    String::from_utf8(cluster.take_received(client).expect("it is connected")).expect("it is text")
}

pub fn say(cluster: &mut Cluster, client: ClusterClient, commands: &str) -> String {
    send(cluster, client, commands);
    heard(cluster, client, 100)
}

/// The payloads of RESP2 messages.
fn payloads(received: &str) -> Vec<&str> {
    received.lines().skip(6).step_by(7).collect()
}

fn terms(cluster: &Cluster) -> Vec<u64> {
    let cores = cluster.node(0).expect("it runs").machines();
    let all = pinion_wal::GroupId(0)..pinion_wal::GroupId(100);
    cores.flat_map(|core| core.owner().statuses(all.clone()).map(|status| status.term)).collect()
}

#[test]
fn messages_reach_every_core_in_order_and_are_counted_cluster_wide() {
    let mut cluster = start(710, 2, 4);
    let places = [(0, 0), (0, 1), (1, 0), (1, 1), (2, 1)];
    let publisher = cluster.connect(2, 0);
    let mut subscribers = Vec::new();
    for (node, core) in places {
        subscribers.push(cluster.connect(node, core));
        answer(&mut cluster, subscribers[subscribers.len() - 1], "SUBSCRIBE c");
        assert_eq!(
            answer(&mut cluster, publisher, "PUBLISH c m").unwrap(),
            format!(":{}\r\n", subscribers.len())
        );
    }
    subscribers.iter().for_each(|&subscriber| drop(heard(&mut cluster, subscriber, 10)));
    let numbers: Vec<String> = (0..3_000).map(|number| number.to_string()).collect();
    numbers.iter().for_each(|number| send(&mut cluster, publisher, &format!("PUBLISH c {number}")));
    assert_eq!(heard(&mut cluster, publisher, 1_000), ":5\r\n".repeat(numbers.len()));
    for subscriber in subscribers {
        assert_eq!(payloads(&heard(&mut cluster, subscriber, 0)), numbers);
    }
    let counts = say(&mut cluster, publisher, "PUBSUB NUMSUB c; PUBSUB CHANNELS");
    assert_eq!(counts, "*2\r\n$1\r\nc\r\n:5\r\n*1\r\n$1\r\nc\r\n");
}

/// After every second failed dial, the publisher's core turns to the first core of the other node.
#[test]
fn a_message_at_a_stalled_core_does_not_follow_later_ones() {
    let mut overtaken = 0;
    for cut_ms in (2_400..4_000).step_by(200) {
        let mut cluster = start(719, 2, 4);
        let publisher = cluster.connect(0, 1);
        let subscribers = [0, 1].map(|core| cluster.connect(1, core));
        subscribers.into_iter().for_each(|subscriber| drop(answer(&mut cluster, subscriber, "SUBSCRIBE c")));
        say(&mut cluster, publisher, "PUBLISH c 1");
        cluster.node_mut(1).expect("it runs").pause(1, 4_500);
        say(&mut cluster, publisher, "PUBLISH c 2");
        cluster.cut(0, 1, cut_ms);
        cluster.run_until(4_200, |_| false);
        send(&mut cluster, publisher, "PUBLISH c 3");
        cluster.run_until(2_000, |_| false);
        for subscriber in subscribers {
            let received = heard(&mut cluster, subscriber, 0);
            assert!(payloads(&received).is_sorted(), "after a cut of {cut_ms} ms: {received:?}");
            overtaken += usize::from(payloads(&received) == ["1", "3"]);
        }
    }
    assert!(overtaken > 0, "no message has overtaken the one at the stalled core");
}

#[test]
fn unreachable_node_delays_one_publish_briefly() {
    let mut cluster = start(711, 1, 2);
    let [publisher, near, far] = [0, 1, 2].map(|node| cluster.connect(node, 0));
    [near, far].into_iter().for_each(|subscriber| drop(say(&mut cluster, subscriber, "SUBSCRIBE c")));
    cluster.cut(0, 2, 5_000);
    for millis_max in [600, 50] {
        let before = cluster.now();
        assert_eq!(answer(&mut cluster, publisher, "PUBLISH c m").unwrap(), ":1\r\n");
        assert!(cluster.now() < before.plus_millis(millis_max));
    }
    cluster.run_until(8_000, |_| false);
    assert_eq!(answer(&mut cluster, publisher, "PUBLISH c m").unwrap(), ":2\r\n");
}

#[test]
fn flood_on_a_slow_network_causes_no_election_and_loses_nothing() {
    let mut cluster = start(712, 1, 2);
    let [publisher, subscriber, writer] = [0, 1, 0].map(|node| cluster.connect(node, 0));
    say(&mut cluster, subscriber, "SUBSCRIBE c");
    let before = terms(&cluster);
    // 2 MB/s, so the flood takes three seconds.
    cluster.narrow(500);
    let publish = format!("PUBLISH c {}", "m".repeat(30_000));
    (0..200).for_each(|_| send(&mut cluster, publisher, &publish));
    for key in 0..10 {
        assert_eq!(answer(&mut cluster, writer, &format!("SET {key} v")).unwrap(), "+OK\r\n");
    }
    assert_eq!(heard(&mut cluster, publisher, MILLIS), ":1\r\n".repeat(200));
    assert_eq!(payloads(&heard(&mut cluster, subscriber, 0)).len(), 200);
    assert_eq!(terms(&cluster), before);
}

#[test]
fn cluster_mode_redirects_sharded_channels_and_counts_per_node() {
    let options =
        NodeOptions { cluster: Some(Advertising::default()), ..NodeOptions::small(1, 3, seed(714)) };
    let mut cluster = Cluster::start(vec![options; 3]);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()));
    cluster.run_until(1_000, |_| false);
    let clients = [0, 1, 2].map(|node| cluster.connect(node, 0));
    let subscriber = cluster.connect(1, 0);
    assert!(say(&mut cluster, subscriber, "SSUBSCRIBE a b").starts_with("-CROSSSLOT"));
    say(&mut cluster, subscriber, "SUBSCRIBE c");
    let mut ask_all = |line| clients.map(|client| say(&mut cluster, client, line));
    assert_eq!(ask_all("PUBLISH c m"), [":1\r\n"; 3]);
    assert_eq!(ask_all("PUBSUB NUMSUB c").map(|reply| reply.ends_with(":1\r\n")), [false, true, false]);
    for line in ["SPUBLISH s m", "SSUBSCRIBE s"] {
        assert_eq!(
            ask_all(line).iter().filter(|reply| reply.starts_with("-MOVED 3828 ")).count(),
            2,
            "{line}"
        );
    }
}

#[test]
fn notifications_set_through_one_node_cover_every_key_once_and_survive_restarts() {
    let mut cluster = start(715, 2, 6);
    let admin = cluster.connect(0, 1);
    assert_eq!(answer(&mut cluster, admin, "CONFIG SET notify-keyspace-events Egx").unwrap(), "+OK\r\n");
    for (round, victim) in [None, Some(0), Some(1), Some(2)].into_iter().enumerate() {
        if let Some(victim) = victim {
            cluster.crash(victim, Pattern::Nothing);
            cluster.run_until(2_000, |_| false);
            cluster.restart(victim);
            cluster.run_until(MILLIS, |_| false);
        }
        let (subscriber, writer) = (cluster.connect(round % 3, 0), cluster.connect((round + 1) % 3, 1));
        answer(&mut cluster, subscriber, "SUBSCRIBE __keyevent@0__:expired");
        let keys: Vec<String> = (10..40).map(|key| format!("{round}:{key}")).collect();
        keys.iter().for_each(|key| {
            assert_eq!(settled(&mut cluster, writer, &format!("SET {key} v PX 100")), "+OK\r\n")
        });
        let received = heard(&mut cluster, subscriber, 3_000);
        let mut expired = payloads(&received);
        expired.sort_unstable();
        assert_eq!(expired, keys, "round {round}");
    }
}

#[test]
fn writes_through_any_node_invalidate_and_noloop_spares_the_writer() {
    let mut cluster = start(716, 2, 6);
    let (client, writer) = (cluster.connect(0, 1), cluster.connect(1, 0));
    say(&mut cluster, client, "HELLO 3; CLIENT TRACKING on NOLOOP");
    for key in 10..30 {
        assert_eq!(say(&mut cluster, client, &format!("GET {key}; SET {key} own")), "_\r\n+OK\r\n");
        assert_eq!(answer(&mut cluster, writer, &format!("SET {key} other")).unwrap(), "+OK\r\n");
        assert_eq!(
            heard(&mut cluster, client, 20),
            format!(">2\r\n$10\r\ninvalidate\r\n*1\r\n$2\r\n{key}\r\n")
        );
    }
    // One flush follows the break, and one the new link.
    cluster.reset(2);
    assert_eq!(heard(&mut cluster, client, 2_000), FLUSH.repeat(2));
}

/// A client that caches what it reads, as the invalidations tell it.
#[derive(Default)]
struct Cache {
    values: BTreeMap<String, String>,
    /// The keys of the unanswered GETs.
    asked: std::collections::VecDeque<String>,
    input: String,
}

impl Cache {
    fn receive(&mut self, bytes: &[u8]) {
        self.input += std::str::from_utf8(bytes).expect("it is text");
        loop {
            let lines: Vec<&str> =
                self.input.split_inclusive('\n').take_while(|line| line.ends_with('\n')).collect();
            let used = match lines[..] {
                [">2\r\n", _, _, "_\r\n", ..] => {
                    self.values.clear();
                    4
                }
                [">2\r\n", _, _, "*1\r\n", _, key, ..] => {
                    self.values.remove(key.trim());
                    6
                }
                [first, ..] if first.starts_with(['-', '_']) => {
                    self.asked.pop_front();
                    1
                }
                [first, value, ..] if first.starts_with('$') => {
                    self.values
                        .insert(self.asked.pop_front().expect("it was asked"), value.trim().to_owned());
                    2
                }
                _ => return,
            };
            let bytes: usize = lines[..used].iter().map(|line| line.len()).sum();
            self.input.drain(..bytes);
        }
    }
}

#[test]
fn no_cached_value_stays_stale_under_faults() {
    let mut cluster = start(717, 2, 4);
    let mut rng = fastrand::Rng::with_seed(seed(717));
    let (client, checker) = (cluster.connect(0, 1), cluster.connect(0, 0));
    say(&mut cluster, client, "HELLO 3; CLIENT TRACKING on");
    let (mut cache, mut compared) = (Cache::default(), 0);
    for round in 0..12 {
        let (victim, writer) = (rng.usize(1..3), cluster.connect(rng.usize(..3), rng.usize(..2)));
        let fault_at = rng.usize(30..60);
        for step in 0..60 {
            let key = format!("k{}", rng.u8(..30));
            if !cache.values.contains_key(&key) {
                send(&mut cluster, client, &format!("GET {key}"));
                cache.asked.push_back(key);
            }
            send(&mut cluster, writer, &format!("SET k{} {round}-{step}", rng.u8(..30)));
            match round % 4 {
                _ if step != fault_at => {}
                1 => cluster.crash(victim, Pattern::Nothing),
                2 => cluster.reset(victim),
                3 => cluster.cut(victim, 0, 3_000),
                _ => {}
            }
            cluster.run_until(rng.u64(..3), |_| false);
            cache.receive(&cluster.take_received(client).expect("it is connected"));
        }
        if round % 4 == 1 {
            cluster.restart(victim);
        }
        cache.receive(heard(&mut cluster, client, 7_000).as_bytes());
        for (key, value) in &cache.values {
            let stored = settled(&mut cluster, checker, &format!("GET {key}"));
            assert_eq!(stored.lines().nth(1), Some(&value[..]), "{key} is stale in round {round}");
            compared += 1;
        }
    }
    assert!(compared > 10, "only {compared} values stayed cached");
}
