//! Pub/sub, keyspace notifications and tracking on one simulated node.

use pinion_server_testkit::{Node, NodeOptions};

use super::node::fresh;
use super::*;

fn node(default_seed: u64) -> Node {
    fresh(&NodeOptions::small(2, 4, seed(default_seed)))
}

/// Sends pipelined commands, and returns all that the client receives within 100 ms.
fn say(node: &mut Node, client: ClientId, commands: &str) -> String {
    node.send(client, &commands.split("; ").flat_map(words).collect::<Vec<_>>());
    heard(node, client)
}

fn heard(node: &mut Node, client: ClientId) -> String {
    node.run_until(100, |_| false);
    node.check();
    String::from_utf8_lossy(&node.take_received(client)).into_owned()
}

fn invalidation(key: &str) -> String {
    format!(">2\r\n$10\r\ninvalidate\r\n*1\r\n${}\r\n{key}\r\n", key.len())
}

#[test]
fn slow_subscriber_is_disconnected_and_delays_nobody() {
    let mut host = plain_node(seed(700), 2, 2, World::default(), |settings| {
        let mut live = pinion_config::Live::default();
        live.clients.output = live.clients.output.with("pubsub 1mb 0 0").expect("it is valid");
        settings.live = pinion_mesh::publish::Published::new(live);
    });
    let [slow, fast, publisher] = [1, 1, 0].map(|core| host.connect(core));
    for subscriber in [slow, fast] {
        expect(&mut host, subscriber, &words("SUBSCRIBE c"), "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n");
    }
    host.set_reading(slow, false);
    let message = "m".repeat(100_000);
    let mut counts = String::new();
    for _ in 0..30 {
        counts +=
            &call(&mut host, publisher, &format!("PUBLISH c {message}"), |reply| reply.ends_with(b"\n"));
        await_reply(&mut host, fast, &format!("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$100000\r\n{message}\r\n"));
    }
    assert!(counts.starts_with(&":2\r\n".repeat(10)) && counts.ends_with(":1\r\n"), "{counts}");
    assert!(host.is_closed(slow));
}

#[test]
fn subscriber_is_listed_never_idle_and_closed_with_its_permission() {
    let mut node = node(701);
    let [admin, subscriber, other] = [0, 1, 1].map(|core| node.connect(core));
    say(&mut node, admin, "ACL SETUSER u on nopass +@all &a &b*");
    say(&mut node, subscriber, "AUTH u x; SUBSCRIBE a; PSUBSCRIBE b*; SSUBSCRIBE b1 b2");
    say(&mut node, other, "AUTH u x; SUBSCRIBE a");
    let list = say(&mut node, admin, "CLIENT LIST TYPE pubsub");
    assert!(list.matches("flags=P").count() == 2 && list.contains("sub=1 psub=1 ssub=2"), "{list}");
    assert!(!say(&mut node, admin, "CLIENT LIST TYPE normal").contains("flags=P"));
    let info = say(&mut node, admin, "INFO stats");
    assert!(info.contains("pubsub_channels:1\r\npubsub_patterns:1\r\npubsubshard_channels:2\r\n"), "{info}");
    say(&mut node, admin, "ACL SETUSER u resetchannels &a");
    assert!(node.is_closed(subscriber) && !node.is_closed(other));
    assert_eq!(say(&mut node, admin, "PUBSUB NUMPAT"), ":0\r\n");

    assert_eq!(say(&mut node, admin, "CONFIG SET timeout 1"), "+OK\r\n");
    node.run_until(3_000, |_| false);
    assert!(node.is_closed(admin) && !node.is_closed(other));
}

#[test]
fn subscriptions_are_limited_by_memory() {
    let mut host =
        plain_node(seed(702), 1, 1, World::default(), |settings| settings.memory_bytes_max = 32 << 10);
    let client = host.connect(0);
    let mut ask = |line| call(&mut host, client, line, |reply| reply.ends_with(b"\n"));
    assert!(ask("SUBSCRIBE a b c d e").starts_with("-OVERLOADED The memory for subscriptions"));
    assert!(ask("SUBSCRIBE a").ends_with(":1\r\n"));
}

#[test]
fn expiry_and_restore_are_notified_and_invalidated() {
    let mut node = node(703);
    let [subscriber, client] = [1, 0].map(|core| node.connect(core));
    say(
        &mut node,
        subscriber,
        "CONFIG SET notify-keyspace-events Egx; SUBSCRIBE __keyevent@0__:expired __keyevent@0__:restore",
    );
    say(&mut node, client, "SET k v");
    node.send(client, &words("DUMP k"));
    node.run_until(100, |_| false);
    let dump = node.take_received(client);
    let payload =
        &dump[dump.iter().position(|&byte| byte == b'\n').expect("it is a bulk") + 1..dump.len() - 2];
    let restore = request(&[b"RESTORE", b"r", b"0", payload]);
    expect(&mut node, client, &restore.repeat(2), "+OK\r\n-BUSYKEY Target key name already exists.\r\n");
    assert_eq!(
        heard(&mut node, subscriber),
        "*3\r\n$7\r\nmessage\r\n$22\r\n__keyevent@0__:restore\r\n$1\r\nr\r\n"
    );
    say(&mut node, client, "HELLO 3; CLIENT TRACKING on");
    expect(&mut node, client, &words("PEXPIRE k 500"), ":1\r\n");
    expect(&mut node, client, &words("GET k"), "$1\r\nv\r\n");
    node.run_until(2_000, |_| false);
    assert_eq!(
        heard(&mut node, subscriber),
        "*3\r\n$7\r\nmessage\r\n$22\r\n__keyevent@0__:expired\r\n$1\r\nk\r\n"
    );
    assert_eq!(heard(&mut node, client), invalidation("k"));
}

#[test]
fn sets_and_hash_fields_report_their_events() {
    let mut node = node(790);
    let [subscriber, client] = [1, 0].map(|core| node.connect(core));
    say(&mut node, subscriber, "CONFIG SET notify-keyspace-events EA; PSUBSCRIBE *");
    for (commands, expected) in [
        ("SADD {s}a 1 2; SADD {s}a 1; SREM {s}a 1; SMOVE {s}a {s}b 2", "sadd srem srem del sadd"),
        ("SUNIONSTORE {s}a {s}b; SDIFFSTORE {s}a {s}b {s}b; SPOP {s}b", "sunionstore del spop del"),
        ("HSETNX h a 1; HINCRBY h b 1; HINCRBYFLOAT h c 1; HDEL h c", "hset hincrby hincrbyfloat hdel"),
        (
            "HEXPIRE h 99 FIELDS 1 a; HPERSIST h FIELDS 1 a; HPEXPIRE h 500 FIELDS 1 a",
            "hexpire hpersist hexpire",
        ),
        ("HSET h c 1; HEXPIRE h 0 FIELDS 1 c", "hexpired hset hdel"),
        ("HPEXPIRE h 500 FIELDS 1 b", "hexpire hexpired del"),
    ] {
        say(&mut node, client, commands);
        node.run_until(2_000, |_| false);
        let messages = heard(&mut node, subscriber);
        let events: Vec<_> =
            messages.lines().filter_map(|line| line.strip_prefix("__keyevent@0__:")).collect();
        assert_eq!(events.join(" "), expected, "{commands}");
    }
}

/// The reply to the GET is ready, but waits for an earlier one from a stalled core.
#[test]
fn invalidation_does_not_overtake_the_reply_with_the_old_value() {
    let mut node = node(704);
    let [reader, writer] = [0, 0].map(|core| node.connect(core));
    say(&mut node, reader, "HELLO 3; PINION ORDER RELAXED; CLIENT TRACKING on");
    let routes = Routes::of(node.machine_mut(0).owner().layout());
    let is_local = |key: &&str| routes.of_key(&pinion_state::Key::new(key.as_bytes())).core == CoreId(0);
    let (local, stalled): (Vec<&str>, Vec<&str>) = "a b c d e f g h".split(' ').partition(is_local);
    say(&mut node, writer, &format!("SET {} old", local[0]));
    node.pause(1, 400);
    let reads = node.machine_mut(0).counted().reads;
    node.send(reader, &[words(&format!("GET {}", stalled[0])), words(&format!("GET {}", local[0]))].concat());
    assert!(node.run_until(100, |node| node.machine_mut(0).counted().reads == reads + 2));
    expect(&mut node, writer, &words(&format!("SET {} new", local[0])), "+OK\r\n");
    node.run_until(2_000, |_| false);
    let received = heard(&mut node, reader);
    let (old, invalidated) = (received.find("old"), received.find(&invalidation(local[0])));
    assert!(old.is_some() && old < invalidated, "{received}");
}

#[test]
fn read_after_own_write_stays_tracked_under_noloop() {
    let mut node = node(705);
    let [client, writer] = [0, 1].map(|core| node.connect(core));
    say(&mut node, client, "HELLO 3; CLIENT TRACKING on NOLOOP");
    for key in ["a", "b", "c", "d"] {
        assert_eq!(say(&mut node, client, &format!("SET {key} 1; GET {key}")), "+OK\r\n$1\r\n1\r\n");
        say(&mut node, writer, &format!("SET {key} 2"));
        assert_eq!(heard(&mut node, client), invalidation(key));
    }
    say(&mut node, client, "CLIENT TRACKING on OPTIN; MULTI; CLIENT CACHING yes; GET a; EXEC");
    say(&mut node, writer, "SET a 3");
    assert_eq!(heard(&mut node, client), invalidation("a"));
}

#[test]
fn evicted_keys_are_invalidated_and_a_broken_redirect_is_reported() {
    let mut node = node(706);
    let [client, target] = [0, 1].map(|core| node.connect(core));
    let id = say(&mut node, target, "CLIENT ID");
    say(&mut node, target, "HELLO 3");
    say(&mut node, client, &format!("HELLO 3; CLIENT TRACKING on REDIRECT {}; MGET a b c", id[1..].trim()));
    assert_eq!(say(&mut node, client, "CONFIG SET tracking-table-max-keys 1"), "+OK\r\n");
    assert_eq!(heard(&mut node, target), invalidation("a") + &invalidation("b"));
    node.vanish(target);
    heard(&mut node, client);
    assert_eq!(
        say(&mut node, client, "SET c 1"),
        format!("+OK\r\n>2\r\n$21\r\ntracking-redir-broken\r\n{id}")
    );
    assert!(say(&mut node, client, "CLIENT INFO").contains("flags=tR "));
}

/// Subscribes on core 1 to `*`, and to 1,000 patterns that never match. Returns the subscriber.
fn subscribe_to_many_patterns(node: &mut Node, before: &str, after: &str) -> ClientId {
    let (subscriber, patterns) = (node.connect(1), (0..1_000).map(|it| format!(" {before}{it}{after}")));
    say(node, subscriber, &format!("PSUBSCRIBE *{}", String::from_iter(patterns)));
    subscriber
}

fn turns(node: &mut Node) -> u64 {
    node.machine_mut(1).counted().turns
}

#[test]
fn costly_messages_take_many_turns_and_let_other_publishers_pass() {
    let channel = "c".repeat(60);
    let publishes = String::from_iter((0..400).map(|number| format!("PUBLISH {channel} #{number}; ")));
    for flood in [
        format!("{publishes}PING"),
        format!("MULTI; {publishes}EXEC"),
        format!("EVAL for\ti=0,399\tdo\tredis.call('publish','{channel}','#'..i)end 0"),
    ] {
        let mut node = node(707);
        let subscriber = subscribe_to_many_patterns(&mut node, "*", "?");
        let ([flooder, other], before) = ([0, 0].map(|core| node.connect(core)), turns(&mut node));
        node.send(flooder, &flood.split("; ").flat_map(words).collect::<Vec<_>>());
        assert!(node.run_until(MILLIS, |node| !node.received(subscriber).is_empty()));
        expect(&mut node, other, &words("PUBLISH c #other"), ":1\r\n");
        let has_all =
            |received: &[u8]| received.rsplit(|&byte| byte == b'#').take(2).any(|it| it.starts_with(b"399"));
        assert!(node.run_until(MILLIS, |node| has_all(node.received(subscriber))));
        let taken = turns(&mut node) - before;
        let received = heard(&mut node, subscriber);
        let mut messages = Vec::from_iter(received.lines().filter_map(|line| line.strip_prefix('#')));
        let position = messages.iter().position(|it| *it == "other").expect("it was counted");
        messages.remove(position);
        assert_eq!(messages, Vec::from_iter((0..400).map(|number| number.to_string())));
        assert!(taken >= 40 && position < 200, "{taken} turns, position {position}: {flood:.20}");
        let counts = heard(&mut node, flooder).matches(":1\r\n").count();
        assert_eq!(counts, if flood.starts_with("EVAL") { 0 } else { 400 });
    }
}

#[test]
fn patterns_with_other_literal_prefixes_cost_no_turns() {
    let mut node = node(708);
    let subscriber = subscribe_to_many_patterns(&mut node, "user:", ":*");
    let (publisher, before) = (node.connect(0), turns(&mut node));
    let publishes = String::from_iter((0..1_000).map(|user| format!("PUBLISH user:{user}:name m; ")));
    node.send(publisher, &format!("MULTI; {publishes}EXEC").split("; ").flat_map(words).collect::<Vec<_>>());
    let last = b"user:999:*\r\n$13\r\nuser:999:name\r\n$1\r\nm\r\n";
    assert!(node.run_until(MILLIS, |node| node.received(subscriber).ends_with(last)));
    let taken = turns(&mut node) - before;
    assert!(taken < 18, "{taken} turns");
    assert_eq!(heard(&mut node, publisher).matches(":2\r\n").count(), 1_000);
}

#[test]
fn a_key_is_broadcast_for_exactly_the_prefixes_that_it_has() {
    let mut node = node(709);
    let prefixes = ["a", "aa", "ab", "aba", "abb", "abc", "b", "ba"];
    let clients = prefixes.map(|prefix| {
        let client = node.connect(1);
        say(&mut node, client, &format!("HELLO 3; CLIENT TRACKING on BCAST PREFIX {prefix}"));
        client
    });
    let writer = node.connect(0);
    for key in ["0", "a", "abb", "abbz", "abd", "ac", "b0", "c"] {
        say(&mut node, writer, &format!("SET {key} v"));
        for (prefix, client) in prefixes.into_iter().zip(clients) {
            let expected = if key.starts_with(prefix) { invalidation(key) } else { String::new() };
            assert_eq!(heard(&mut node, client), expected, "{prefix} {key}");
        }
    }
}
