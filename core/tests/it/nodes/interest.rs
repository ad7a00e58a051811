//! Messages go only to the nodes that have subscribers, and no subscriber misses one because of that.

use super::pubsub::{heard, say, send};
use super::*;

/// Far more than the nodes send for any other purpose during one command.
const MESSAGE_BYTES: u64 = 30_000;

/// Runs a command whose `#` stands for a long text. Returns its reply, and how often that text crossed the network.
fn copies(cluster: &mut Cluster, client: ClusterClient, command: &str) -> (String, u64) {
    let before = cluster.traffic().bytes;
    let reply = say(cluster, client, &command.replace('#', &"m".repeat(MESSAGE_BYTES as usize)));
    (reply.replace("\r\n", " ").trim().to_owned(), (cluster.traffic().bytes - before) / MESSAGE_BYTES)
}

fn assert_copies(cluster: &mut Cluster, client: ClusterClient, expected: &[(&str, &str, u64)]) {
    for &(command, reply, count) in expected {
        assert_eq!(copies(cluster, client, command), (reply.to_owned(), count), "{command}");
    }
}

#[test]
fn a_node_without_subscribers_receives_no_message() {
    let mut cluster = start(730, 2, 2);
    let [publisher, one, other] = [(0, 1), (1, 0), (2, 1)].map(|(node, core)| cluster.connect(node, core));
    // The core has no filters at first.
    assert_copies(&mut cluster, publisher, &[("PUBLISH news #", ":0", 2)]);
    cluster.run_until(200, |_| false);
    assert_copies(&mut cluster, publisher, &[("PUBLISH news #", ":0", 0)]);
    say(&mut cluster, one, "SUBSCRIBE news both; SSUBSCRIBE shard");
    say(&mut cluster, other, "PSUBSCRIBE sport.* bo?h");
    let expected = [
        ("PUBLISH news #", ":1", 1),
        ("PUBLISH sport.chess #", ":1", 1),
        ("PUBLISH both #", ":2", 2),
        ("SPUBLISH shard #", ":1", 1),
        ("SPUBLISH news #", ":0", 0),
        ("PUBLISH none #; PUBLISH news m; PUBLISH none m; PUBLISH both m", ":0 :1 :0 :2", 0),
        ("PUBLISH none #; PUBSUB NUMSUB news", ":0 *2 $4 news :1", 0),
    ];
    assert_copies(&mut cluster, publisher, &expected);
    say(&mut cluster, one, "UNSUBSCRIBE news");
    cluster.vanish(other);
    cluster.run_until(5_000, |_| false);
    assert_copies(&mut cluster, publisher, &[("PUBLISH news #", ":0", 0), ("PUBLISH both #", ":1", 1)]);
}

#[test]
fn a_node_without_subscribers_receives_no_keyspace_event() {
    let mut cluster = start(731, 1, 1);
    let keys = [0, 1, 2].map(|node| super::leadership::keys_led(&mut cluster, node));
    let leader = keys.iter().position(|keys| !keys.is_empty()).expect("the group has a leader");
    let [writer, subscriber] = [leader, (leader + 1) % 3].map(|node| cluster.connect(node, 0));
    say(&mut cluster, writer, "CONFIG SET notify-keyspace-events E$");
    cluster.run_until(300, |_| false);
    // Both followers get the key in a log entry.
    assert_copies(&mut cluster, writer, &[("SET # v", "+OK", 2)]);
    say(&mut cluster, subscriber, "PSUBSCRIBE __keyevent@0__:*");
    assert_copies(&mut cluster, writer, &[("SET # v", "+OK", 3)]);
    assert!(heard(&mut cluster, subscriber, 0).contains("__keyevent@0__:set"));
}

#[test]
fn a_node_with_very_many_subscriptions_receives_its_messages() {
    let mut cluster = start(733, 1, 1);
    let [publisher, subscriber] = [0, 1].map(|node| cluster.connect(node, 0));
    say(&mut cluster, publisher, "PUBLISH news m");
    let names = Vec::from_iter((0..40_000).map(|number| number.to_string()));
    send(&mut cluster, subscriber, &format!("SUBSCRIBE {}", names.join(" ")));
    assert!(heard(&mut cluster, subscriber, 1_000).ends_with(":40000\r\n"));
    let commands = Vec::from_iter(names.iter().step_by(100).map(|name| format!("PUBLISH {name} m")));
    assert_eq!(say(&mut cluster, publisher, &commands.join("; ")), ":1\r\n".repeat(commands.len()));
}

/// A holder that cannot hear of a subscription delays it until its lease has ended, and then sends everything.
#[test]
fn a_subscription_outwaits_the_lease_of_a_deaf_publisher() {
    let mut cluster = start(734, 2, 1);
    let [publisher, subscriber] = [(0, 1), (1, 0)].map(|(node, core)| cluster.connect(node, core));
    say(&mut cluster, publisher, "PUBLISH news m");
    cluster.run_until(500, |_| false);
    // The slowest holder and the fastest grantor.
    cluster.drift(0, 90);
    cluster.drift(1, 110);
    cluster.cut(1, 0, 1_800);
    let end = cluster.now().plus_millis(1_500);
    assert!(answer(&mut cluster, subscriber, "SUBSCRIBE news").is_some() && cluster.now() < end);
    send(&mut cluster, publisher, "PUBLISH news first");
    assert!(heard(&mut cluster, subscriber, 100).ends_with("first\r\n"));
}

#[test]
fn no_message_is_missed_across_reconnects_restarts_and_pauses() {
    let (mut cluster, mut rng) = (start(735, 2, 1), fastrand::Rng::with_seed(seed(735)));
    for round in 0..20 {
        let victim = rng.usize(..3);
        match round % 5 {
            1 => cluster.reset(victim),
            2 => {
                cluster.crash(victim, Pattern::Nothing);
                cluster.restart(victim);
            }
            _ => {}
        }
        // Messages are lost while a link is down.
        cluster.run_until(if round % 5 == 2 { 2_000 } else { 400 }, |_| false);
        let publishers = Vec::from_iter((0..6).map(|core| cluster.connect(core / 2, core % 2)));
        for step in 0..6 {
            match round % 5 {
                3 if step == 3 => cluster.cut(victim, (victim + 1) % 3, rng.u64(..400)),
                4 if step == 3 => {
                    cluster.node_mut(victim).expect("it runs").pause(rng.usize(..2), rng.u64(..1_000))
                }
                _ => {}
            }
            // Names recur, so that bits are set again after a sweep.
            let (subscriber, name) = (cluster.connect(rng.usize(..3), rng.usize(..2)), rng.u32(100..130));
            let command =
                if rng.bool() { format!("SUBSCRIBE {name}.x") } else { format!("PSUBSCRIBE {name}.*") };
            assert!(answer(&mut cluster, subscriber, &command).expect("its node runs").contains("subscribe"));
            publishers.iter().for_each(|&it| send(&mut cluster, it, &format!("PUBLISH {name}.x payload")));
            let mut received = Vec::new();
            let has_all = cluster.run_until(2_000, |cluster| {
                received.extend(cluster.take_received(subscriber).expect("it is connected"));
                String::from_utf8_lossy(&received).matches("payload").count() == publishers.len()
            });
            assert!(has_all, "round {round}, {command}: {}", String::from_utf8_lossy(&received));
            cluster.vanish(subscriber);
        }
    }
}
