//! The order of a pipeline across groups.

use pinion_gateway::store::{Range, RequestStep};
use pinion_node::records::encode;
use pinion_protocol::resp::reply::Value;

use super::leadership::{groups, keys_led, slow_disk, spread};
use super::transactions::Scene;
use super::*;
use crate::turn::request;

pub fn send(cluster: &mut Cluster, client: ClusterClient, commands: &str) {
    cluster.send(client, &Vec::from_iter(commands.split("; ").flat_map(words)));
}

/// Waits for so many replies.
pub fn replies(cluster: &mut Cluster, client: ClusterClient, count: usize) -> Vec<Value> {
    let (mut input, mut replies) = (Vec::new(), Vec::new());
    cluster.run_until(2 * MILLIS, |cluster| {
        input.extend(cluster.take_received(client).expect("its node runs"));
        while let Some((reply, length)) = Value::parse(&input).expect("it is RESP") {
            input.drain(..length);
            replies.push(reply);
        }
        replies.len() >= count
    });
    assert_eq!(replies.len(), count, "{:?}", replies.last());
    replies
}

pub fn pipeline(cluster: &mut Cluster, client: ClusterClient, commands: &str) -> Vec<Value> {
    send(cluster, client, commands);
    replies(cluster, client, commands.split("; ").count())
}

fn repeated(count: usize, commands: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(commands)).join("; ")
}

fn is_refusal(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with("TRYAGAIN") || text.starts_with("UNKNOWN"))
}

/// A cluster, a client of node 0, a key that node 0 leads, and one that a node without the oracle leads.
fn scene(seed: u64) -> (Cluster, ClusterClient, String, (usize, String)) {
    scene_in(spread(seed))
}

fn scene_in(mut cluster: Cluster) -> (Cluster, ClusterClient, String, (usize, String)) {
    let other = if groups(&mut cluster, 1).leads(pinion_state::CLOCK_GROUP).is_some() { 2 } else { 1 };
    let [near, far] = [0, other].map(|node| keys_led(&mut cluster, node).remove(0));
    let client = cluster.connect(0, 0);
    assert_eq!(pipeline(&mut cluster, client, &format!("DEL {near}; DEL {far}")), [0, 0].map(Value::Int));
    (cluster, client, near, (other, far))
}

/// Returns whether `second` takes effect on a near key while a write to a far key before it is delayed.
fn overtakes(setup: &str, second: &str) -> bool {
    let (mut cluster, client, near, (other, far)) = scene(700);
    let (observer, subscriber) = (cluster.connect(0, 0), cluster.connect(0, 0));
    pipeline(&mut cluster, subscriber, "SUBSCRIBE news");
    pipeline(&mut cluster, client, setup);
    cluster.cut(0, other, 400);
    let mended_at = cluster.now().plus_millis(400);
    let commands = format!("HSET {far} f v; {}", second.replace("$k", &near));
    send(&mut cluster, client, &commands);
    let has_effect = |cluster: &mut Cluster| {
        pipeline(cluster, observer, &format!("EXISTS {near}")) == [Value::Int(1)]
            || cluster.take_received(subscriber).is_some_and(|bytes| !bytes.is_empty())
    };
    cluster.run_until(100, |_| false);
    // The read may wait for a round that has both writes.
    let is_early = has_effect(&mut cluster) && cluster.now() < mended_at;
    replies(&mut cluster, client, commands.split("; ").count());
    assert!(is_early || has_effect(&mut cluster), "{second} has no effect");
    is_early
}

/// T15
#[test]
fn a_command_follows_the_earlier_writes_of_its_pipeline() {
    for second in ["HSET $k f v", "SET $k v", "PUBLISH news a", "LPUSH $k a", "MULTI; RPUSH $k a; EXEC"] {
        assert!(!overtakes("PING", second), "{second}");
    }
}

/// T15
#[test]
fn the_relaxed_mode_reorders_only_commands_with_the_same_name() {
    for second in ["SET $k v", "PUBLISH news a", "MULTI; HSET $k f v; EXEC", "GET absent; HSET $k f v"] {
        assert!(!overtakes("PINION ORDER RELAXED", second), "{second}");
    }
}

#[test]
fn strict_order_is_chosen_by_a_connection_or_a_setting() {
    for (setup, is_strict) in [
        ("PINION ORDER RELAXED", false),
        ("PINION ORDER RELAXED; RESET", true),
        ("CONFIG SET strict-order no", false),
        ("CONFIG SET strict-order no; PINION ORDER STRICT", true),
    ] {
        assert_eq!(overtakes(setup, "HSET $k f v"), !is_strict, "{setup}");
    }
}

#[test]
fn strict_order_does_not_delay_the_requests_on_a_link_of_a_gateway() {
    let (mut cluster, _, near, (other, far)) = scene(702);
    let [link, observer] = [0; 2].map(|_| cluster.connect_gateway(0, 0).expect("the node runs"));
    let command = |step| request(&[b"PINION", b"RECORDS", encode(&[step]).as_operation().bytes()]);
    cluster.cut(0, other, 400);
    let puts = [&far, &near].map(|key| command(RequestStep::put(key.as_bytes(), b"", b"new".to_vec())));
    cluster.send(link, &puts.concat());
    cluster.run_until(100, |_| false);
    cluster.send(observer, &command(RequestStep::Read(Range::one(near.as_bytes(), b""))));
    let found = replies(&mut cluster, observer, 1);
    assert_eq!(found, [Value::Array(vec![Value::Bulk(Some(b"\0\0\0\0\x03\0\0\0new".to_vec()))])]);
}

/// T15: the write fails on the plain path, or as a job after 10 pairs.
#[test]
fn later_writes_are_refused_after_a_failed_write_until_the_pipeline_ends() {
    for pairs in [0, 10] {
        let (mut cluster, client, near, (other, far)) = scene(701);
        pipeline(&mut cluster, client, "CONFIG SET request-timeout 50");
        cluster.cut(0, other, 600);
        cluster.reset(other);
        cluster.run_until(10, |_| false);
        let before = format!("SET {{{near}}}a v; RPUSH {{{near}}}b v; ").repeat(pairs);
        let script = format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {{{near}}}d");
        let later = format!("HSET {{{near}}}c f v; LPUSH {near} a; {script}; PUBLISH news a");
        let commands = format!("{before}HSET {far} f v; {later}");
        // The leader stays unreachable until the coordinator gives up.
        (0..3).for_each(|node| cluster.cut(other, node, 600));
        let found = pipeline(&mut cluster, client, &commands);
        assert!(found[2 * pairs..].iter().all(is_refusal), "{found:?}");
        cluster.run_until(3_000, |_| false);
        assert_eq!(pipeline(&mut cluster, client, &commands)[2 * pairs..], [1, 1, 1, 1, 0].map(Value::Int));
    }
}

/// T15: only the commands of the same run may succeed after a failed one.
#[test]
fn a_relaxed_write_does_not_pass_a_refused_one() {
    let (mut cluster, client, near, (other, far)) = scene(715);
    pipeline(&mut cluster, client, "CONFIG SET request-timeout 50; PINION ORDER RELAXED");
    (0..3).for_each(|node| cluster.cut(other, node, 600));
    cluster.reset(other);
    cluster.run_until(10, |_| false);
    let found = pipeline(&mut cluster, client, &format!("INCR {far}; INCR {near}; DEL {near}; INCR {near}"));
    assert_eq!(Vec::from_iter(found.iter().map(is_refusal)), [true, false, true, true], "{found:?}");
}

/// T15: a client sends a long pipeline in pieces, and reads only after the last one.
#[test]
fn a_failed_pipeline_stays_refused_while_its_rest_arrives() {
    let (mut cluster, client, near, (other, far)) = scene(710);
    pipeline(&mut cluster, client, "CONFIG SET request-timeout 50");
    (0..3).for_each(|node| cluster.cut(other, node, 600));
    cluster.reset(other);
    cluster.run_until(10, |_| false);
    let write = format!("SET {near} {}", "v".repeat(5_000));
    send(&mut cluster, client, &format!("SET {far} v"));
    for _ in 0..60 {
        send(&mut cluster, client, &write);
        cluster.cut(0, 0, 10);
        cluster.run_until(9, |_| false);
    }
    let found = replies(&mut cluster, client, 61);
    assert!(found.iter().all(is_refusal), "{found:?}");
    // The client may repeat its pipeline as soon as it has the last reply.
    assert_eq!(pipeline(&mut cluster, client, &format!("INCR {near}; INCR {near}")), [1, 2].map(Value::Int));
}

/// T15: Redis would have returned the data that the next command deletes.
#[test]
fn a_read_or_a_script_that_exceeds_a_limit_stops_its_pipeline() {
    let (mut cluster, client, ..) = scene(711);
    pipeline(&mut cluster, client, "HSET h f v");
    for command in ["HRANDFIELD h -2000000", "EVAL return(redis.call('HRANDFIELD',KEYS[1],-2000000)) 1 h"] {
        for others in [0, 20] {
            let padding = "; PING".repeat(others);
            let commands = format!("{}{command}; DEL h{padding}", "INCR n; ".repeat(others));
            let found = pipeline(&mut cluster, client, &commands);
            assert!(matches!(&found[others], Value::Error(text) if text.starts_with("TOOLONG")), "{found:?}");
            assert!(is_refusal(&found[others + 1]), "{commands}: {found:?}");
        }
    }
    assert_eq!(pipeline(&mut cluster, client, "DEL h"), [Value::Int(1)]);
}

/// T15: the scripts run on the core that leads their key, which cannot see the connection.
#[test]
fn later_scripts_are_refused_after_a_failed_one_on_any_core() {
    for core in 0..2 {
        let mut cluster = start(707, 2, 6);
        cluster.run_until(2 * MILLIS, |_| false);
        let other = if groups(&mut cluster, 1).leads(pinion_state::CLOCK_GROUP).is_some() { 2 } else { 1 };
        let [near, far] = [0, other].map(|node| keys_led(&mut cluster, node).remove(0));
        let (client, increment) = (cluster.connect(0, core), "EVAL return(redis.call('INCR',KEYS[1])) 1");
        pipeline(&mut cluster, client, &format!("CONFIG SET request-timeout 50; {increment} {near}"));
        cluster.cut(0, other, 600);
        cluster.reset(other);
        cluster.run_until(10, |_| false);
        (0..3).for_each(|node| cluster.cut(other, node, 600));
        let found = pipeline(
            &mut cluster,
            client,
            &[&near, &far, &near].map(|key| format!("{increment} {key}")).join("; "),
        );
        assert!(found[1..].iter().all(is_refusal), "{found:?}");
    }
}

/// A connection that many callers share always has a command waiting.
#[test]
fn a_connection_that_never_pauses_forgets_a_failed_write() {
    let (mut cluster, client, near, (other, far)) = scene(709);
    pipeline(&mut cluster, client, "CONFIG SET request-timeout 50");
    (0..3).for_each(|node| cluster.cut(other, node, 600));
    cluster.reset(other);
    cluster.run_until(10, |_| false);
    send(&mut cluster, client, &format!("SET {far} v"));
    let mut received = Vec::new();
    for _ in 0..150 {
        // Each pause lasts longer than the time until the next commands come.
        send(&mut cluster, client, &format!("INCR {near}; WAIT 5 30"));
        cluster.cut(0, 0, 20);
        cluster.run_until(20, |_| false);
        received.extend(cluster.take_received(client).expect("its node runs"));
    }
    let text = String::from_utf8(received).expect("the replies are text");
    assert!(text.starts_with('-') && text.contains("not executed") && text.contains(":9\r\n"), "{text}");
}

/// Only the server can report an outage. The text of a script's own error means nothing.
#[test]
fn an_error_of_a_script_does_not_stop_its_pipeline() {
    let (mut cluster, client, ..) = scene(708);
    let found = pipeline(&mut cluster, client, "EVAL return(redis.error_reply('UNKNOWN\\32job')) 0; INCR a");
    assert_eq!(found, [Value::Error("UNKNOWN job".into()), Value::Int(1)]);
}

#[test]
fn long_ordered_pipelines_take_few_syncs_and_keep_their_order() {
    const SYNC_MS: u64 = 50;
    let mut options = NodeOptions::small(1, 4, 702);
    (options.shard, options.rows) = Default::default();
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(3_000, |_| false);
    let (client, subscriber) = (cluster.connect(0, 0), cluster.connect(1, 0));
    pipeline(&mut cluster, subscriber, "SUBSCRIBE news");
    (0..3).for_each(|node| slow_disk(&mut cluster, node, SYNC_MS));
    let mut check = |setup: &str, pair: &str, second_reply: &dyn Fn(i64) -> Value| {
        pipeline(&mut cluster, client, setup);
        let begun = cluster.now();
        let found = pipeline(&mut cluster, client, &repeated(1_000, |n| pair.replace('#', &n.to_string())));
        assert!(found.into_iter().eq((0..1_000).flat_map(|n| [Value::Int(1), second_reply(n)])), "{pair}");
        let syncs = cluster.now().nanos_since(begun) / 1_000_000 / SYNC_MS;
        println!("{pair}: {syncs} syncs");
        assert!(syncs < 40, "{pair} took {syncs} syncs");
    };
    check("PING", "HSET a:# f v; RPUSH jobs #", &|n| Value::Int(n + 1));
    check("PING", "HSET b:# f v; PUBLISH news #", &|_| Value::Int(1));
    check("PINION ORDER STRICT", "INCR c:#; GET c:#", &|_| Value::Bulk(Some(b"1".to_vec())));
    let message = |n: u32| {
        Value::Array(["message", "news", &n.to_string()].map(|it| Value::Bulk(Some(it.into()))).into())
    };
    assert!(replies(&mut cluster, subscriber, 1_000).into_iter().eq((0..1_000).map(message)));
}

#[test]
fn a_long_pipeline_is_batched_again_after_a_failover() {
    let (mut cluster, client, near, (other, far)) = scene(714);
    (0..3).for_each(|node| slow_disk(&mut cluster, node, 10));
    cluster.crash(other, Pattern::Nothing);
    let flushes = |cluster: &mut Cluster| groups(cluster, 0).log().metrics().flushes;
    let before = flushes(&mut cluster);
    let found = pipeline(&mut cluster, client, &repeated(100, |_| format!("INCR {near}; INCR {far}")));
    assert!(found.into_iter().eq((1..=100).flat_map(|n| [Value::Int(n), Value::Int(n)])));
    let syncs = flushes(&mut cluster) - before;
    assert!(syncs < 50, "200 commands took {syncs} syncs");
}

#[test]
fn local_commands_blocks_and_scripts_join_a_batched_pipeline_in_order() {
    let (mut cluster, client, ..) = scene(704);
    let subscriber = cluster.connect(0, 0);
    pipeline(&mut cluster, subscriber, "SUBSCRIBE c");
    (0..3).for_each(|node| slow_disk(&mut cluster, node, 20));
    let (begun, script) = (cluster.now(), "EVAL redis.call('publish','c','b') 0");
    let round = |n| format!("SET k{n} v; PING; MULTI; RPUSH q {n}; EXEC; PUBLISH c a; {script}");
    let found = pipeline(&mut cluster, client, &repeated(100, round));
    assert!(cluster.now() < begun.plus_millis(1_000), "from {begun:?} to {:?}", cluster.now());
    assert!(found.into_iter().skip(4).step_by(7).eq((1..=100).map(|n| Value::Array(vec![Value::Int(n)]))));
    let messages = replies(&mut cluster, subscriber, 200);
    assert!(messages.windows(2).all(|pair| pair[0] != pair[1]), "{messages:?}");
}

#[test]
fn the_events_of_a_key_keep_their_order_in_a_long_pipeline() {
    let (mut cluster, client, near, (_, far)) = scene(712);
    let listener = cluster.connect(0, 0);
    pipeline(&mut cluster, client, "CONFIG SET notify-keyspace-events KAn");
    pipeline(&mut cluster, listener, &format!("SUBSCRIBE __keyspace@0__:{far}"));
    pipeline(
        &mut cluster,
        client,
        &repeated(10, |_| format!("SET {near} v; RENAME {near} {far}; DEL {far}")),
    );
    cluster.run_until(200, |_| false);
    let heard = String::from_utf8(cluster.take_received(listener).expect("it runs")).expect("it is text");
    assert_eq!(Vec::from_iter(heard.lines().skip(6).step_by(7)), ["new", "rename_to", "del"].repeat(10));
}

#[test]
fn a_pipeline_runs_to_its_end_after_its_client_has_reset_the_connection() {
    let (mut cluster, client, near, (other, far)) = scene(705);
    cluster.cut(0, other, 400);
    send(&mut cluster, client, &repeated(3, |n| format!("SET {far} {n}; RPUSH {near} {n}")));
    cluster.run_until(100, |_| false);
    cluster.vanish(client);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.take_received(client).is_none()), "it is closed");
    let client = cluster.connect(0, 0);
    assert_eq!(pipeline(&mut cluster, client, &format!("LLEN {near}")), [Value::Int(3)]);
}

/// O8: a script locks the counter's whole group for long, so the leader refuses the first read. In some rounds, the
/// script ends before that read is sent again. The second read and the write then overtake it.
#[test]
fn reads_do_not_go_back_when_only_the_first_is_retried() {
    for release_ms in (3_400..3_600).step_by(40) {
        let mut cluster = Cluster::start(vec![NodeOptions::small(1, 6, seed(706)); 3]);
        cluster.run_until(2 * MILLIS, |_| false);
        let (mut cluster, reader, near, (other, far)) = scene_in(cluster);
        pipeline(&mut cluster, reader, "PINION ORDER RELAXED");
        let [holder, writer] = [0, 0].map(|node| cluster.connect(node, 0));
        cluster.node_mut(other).expect("it runs").set_delay(50_000);
        // A read that waits this long for the lock of a single key would run as a job instead.
        let script = format!(
            "redis.call('dbsize')for\ti=1,60\tdo\tredis.call('get','{{{far}}}'..i)end\treturn\tredis.call('incr',KEYS[1])"
        );
        let (hold, read, write) =
            (format!("EVAL {script} 1 {near}"), format!("GET {near}"), format!("INCR {near}"));
        for (client, command, millis) in [
            (holder, &hold, 1_500),
            (reader, &read, 1_000),
            (writer, &write, 20),
            (reader, &read, release_ms - 2_520),
        ] {
            send(&mut cluster, client, command);
            cluster.run_until(millis, |_| false);
        }
        cluster.node_mut(other).expect("it runs").set_delay(50);
        let values = replies(&mut cluster, reader, 2);
        let counts = Vec::from_iter(values.iter().filter_map(|value| value.text()?.parse::<u64>().ok()));
        assert!(
            counts.len() == 2 && counts.is_sorted(),
            "{values:?} if the script ends after {release_ms} ms"
        );
    }
}

#[test]
fn a_bulk_load_returns_to_the_plain_path() {
    let (mut cluster, client, ..) = scene(703);
    pipeline(&mut cluster, client, "PINION ORDER RELAXED");
    let found = pipeline(
        &mut cluster,
        client,
        &format!("DEL list; {}", repeated(3_000, |n| format!("RPUSH list {n}"))),
    );
    assert!(found.into_iter().eq((0..=3_000).map(Value::Int)));
    let jobs: u64 =
        cluster.node(0).expect("it runs").machines().map(|core| core.counted().transactions).sum();
    assert!(jobs <= 512, "{jobs} jobs are more than one window");
}

#[cfg(debug_assertions)]
#[test]
fn bugs_in_the_order_are_caught() {
    use pinion_io::planted::assert_caught;
    assert_caught(
        "retried-read-overtaken",
        &["nodes::order::reads_do_not_go_back_when_only_the_first_is_retried"],
    );
    assert_caught("order-ignored", &["nodes::order::a_command_follows_the_earlier_writes_of_its_pipeline"]);
    assert_caught(
        "failed-write-ignored",
        &["nodes::order::later_writes_are_refused_after_a_failed_write_until_the_pipeline_ends"],
    );
}

/// A job would have the write limit of a transaction.
#[test]
fn a_long_request_does_not_run_as_a_job() {
    let mut options = NodeOptions { request_timeout_ms: 10_000, ..NodeOptions::small(1, 3, seed(432)) };
    (options.shard, options.rows) = Default::default();
    options.world.receive_bytes_max = 1 << 30;
    let mut scene = Scene::of(Cluster::start(vec![options; 3]), Default::default());
    scene.pass(MILLIS);
    let mut jobs_with = |middle: &str| {
        let jobs = |scene: &Scene| {
            scene.cluster.node(0).unwrap().machines().map(|it| it.counters().transactions).sum::<u64>()
        };
        let before = jobs(&scene);
        let pipeline = format!("DEL a, RPUSH b 1 2 3, LPOP b 2, {middle}, ECHO {}", "x".repeat(10_000));
        assert!(!scene.ask(0, &pipeline).contains('-'));
        jobs(&scene) - before
    };
    let add = |members| format!("SADD {}{}", "k".repeat(10_000), " m".repeat(members));
    let block = |members| format!("MULTI, {0}, {0}, EXEC", add(members));
    for [small, large] in
        [[1_000, 100_000].map(|count| format!("LPOP b {count}")), [9, 900].map(add), [9, 500].map(block)]
    {
        assert_eq!([jobs_with(&small), jobs_with(&large)], [2, 1], "{small:.20}");
    }
}
