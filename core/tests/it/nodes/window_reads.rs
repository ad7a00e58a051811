//! Reads that join a window on a standalone node. Core 0 is the origin and has key 0. Core 1 has keys 1 and 2.

use pinion_protocol::resp::reply::Value;
use pinion_runtime::budget::memory_budget::Budgets;
use pinion_state::Key;

use super::leadership::slow_disk;
use super::local::wait;
use super::order::{pipeline, replies, send};
use super::prepared::{counted, standalone, two_cores};
use super::ranges::{QUARTER, merge};
use super::transactions::Scene;
use super::*;

const LINGER_MS: u64 = 1_000;

/// A client whose last reply was short. A new one has only a few commands outstanding.
fn known_client(scene: &mut Scene) -> ClusterClient {
    let client = scene.cluster.connect(0, 0);
    pipeline(&mut scene.cluster, client, "PING");
    client
}

fn ask(scene: &mut Scene, client: ClusterClient, commands: &str) -> Vec<Value> {
    let commands = scene.expand(commands);
    pipeline(&mut scene.cluster, client, &commands)
}

fn text(value: impl ToString) -> Value {
    Value::Bulk(Some(value.to_string().into()))
}

fn with_default_sizes(seed: u64) -> Scene {
    let mut options = NodeOptions { request_timeout_ms: 10_000, ..NodeOptions::small(2, 4, seed) };
    (options.shard, options.rows) = Default::default();
    options.shard.linger_ms = LINGER_MS;
    options.world.receive_bytes_max = 1 << 30;
    standalone(options)
}

/// T15
#[test]
fn a_pipeline_that_alternates_waits_for_one_sync() {
    let mut scene = with_default_sizes(560);
    let client = known_client(&mut scene);
    slow_disk(&mut scene.cluster, 0, 20);
    let begun = scene.cluster.now();
    let commands = "INCR @1; GET @0; INCR @0; GET @1; HSET @2 f v; HGET @2 f; INCR @1; GET @1; DEL @1";
    let [one, two] = [1, 2].map(Value::Int);
    assert_eq!(
        ask(&mut scene, client, commands),
        [&one, &Value::Bulk(None), &one, &text(1), &one, &text("v"), &two, &text(2), &one].map(Value::clone)
    );
    let millis = scene.cluster.now().nanos_since(begun) / 1_000_000;
    assert!((20..30).contains(&millis), "{millis} ms");
    assert_eq!([counted(&scene, |it| it.reads), counted(&scene, |it| it.transactions)], [4, 0]);
    let info = scene.ask(0, "INFO stats");
    assert!(info.contains("keyspace_hits:3 keyspace_misses:1"), "{info}");
}

/// As jobs, its commands would take locks, and be several times slower than in the default order.
#[test]
fn a_relaxed_pipeline_of_reads_with_a_few_writes_needs_no_jobs() {
    let mut scene = two_cores(565);
    let reads = ["GET @0, GET @1"; 5].join(", ");
    scene.ask(0, &format!("PINION ORDER RELAXED, {reads}, SET @1 v, {reads}, SET @0 v, {reads}"));
    assert_eq!(counted(&scene, |it| it.transactions), 0);
}

/// The block holds key 0 while it waits for core 1.
#[test]
fn the_reads_of_a_returned_window_keep_their_places() {
    for database in [0, 3] {
        let mut scene = with_default_sizes(561);
        let client = known_client(&mut scene);
        ask(&mut scene, client, &format!("SELECT {database}; HSET @2 f v"));
        scene.cluster.node_mut(0).expect("it runs").pause(1, 50);
        scene.send(0, &format!("SELECT {database}, MULTI, INCR @0, INCR {{@1}}other, EXEC"));
        wait(&mut scene, 10);
        let found = ask(&mut scene, client, "INCR @1; GET @0; HGET @2 f; INCR @0; GET @1; SELECT 1");
        assert_eq!(found[..5], [Value::Int(1), text(1), text("v"), Value::Int(2), text(1)]);
        assert_eq!(counted(&scene, |it| it.stepwise_writes), 2);
    }
}

/// D6
#[test]
fn the_reads_of_a_window_are_served_although_its_writes_are_refused() {
    let mut scene = two_cores(562);
    assert_eq!(scene.ask(0, "SET {@1}old v, SET {@0}old w"), "+OK +OK");
    scene.cluster.node_mut(0).and_then(|node| node.disk_mut()).expect("it runs").set_capacity(Some(0));
    let write = format!("SET @1 {}", "x".repeat(500));
    assert!((0..20_000).any(|_| scene.ask(0, &write).starts_with('-')), "the log fills up");
    for (key, value) in [("{@1}old", "v"), ("{@0}old", "w")] {
        let client = known_client(&mut scene);
        let found = ask(&mut scene, client, &format!("{write}; GET {key}; SET {key} new; GET {key}"));
        assert!(matches!(found[..], [Value::Error(_), _, Value::Error(_), _]), "{found:?}");
        assert_eq!([&found[1], &found[3]], [&text(value); 2]);
    }
}

/// A client whose windows have grown through short replies. Its node has little memory for replies.
fn unsuspecting_client(scene: &mut Scene) -> ClusterClient {
    let client = known_client(scene);
    ask(scene, client, &["INCR @1; GET @0"; 400].join("; "));
    let (node, budgets) = (scene.cluster.node_mut(0).expect("it runs"), Budgets::fixed(1 << 20));
    (0..2).for_each(|core| node.machine_mut(core).set_reply_budgets(&budgets));
    client
}

/// The group keeps replies up to the limit, and the origin asks again for those that it had to drop. Longer ones stay in
/// the tree until their client takes them.
#[test]
fn the_replies_of_a_window_wait_for_memory_and_delay_no_other_client() {
    const PAIRS: usize = 120;
    for bytes in [16 << 10, 200 << 10] {
        let (mut scene, value) = (with_default_sizes(563), "x".repeat(bytes));
        assert_eq!(scene.ask(0, &format!("SET @2 {value}")), "+OK");
        let client = unsuspecting_client(&mut scene);
        scene.cluster.read_slowly(client);
        let commands = scene.expand(&["INCR {@1}count; GET @2"; PAIRS].join("; "));
        send(&mut scene.cluster, client, &commands);
        wait(&mut scene, 50);
        let begun = scene.cluster.now();
        assert_eq!(scene.ask(0, "INCR {@2}bystander"), ":1");
        assert!(scene.cluster.now() < begun.plus_millis(300), "values of {bytes} bytes");
        scene.cluster.set_reading(client, true);
        let expected = (1..=PAIRS).flat_map(|count| [Value::Int(count as i64), text(&value)]);
        assert!(replies(&mut scene.cluster, client, 2 * PAIRS).into_iter().eq(expected));
        assert_eq!(counted(&scene, |it| it.requests_retried) > 0, bytes == 16 << 10);
    }
}

fn streamed_replies(scene: &Scene) -> usize {
    let owners = scene.cluster.node(0).expect("it runs").machines().map(|core| core.owner());
    owners.flat_map(|owner| owner.ids().filter_map(|id| Some(owner.machine(id)?.streamed_replies()))).sum()
}

/// T15: each value is gone before its first chunk leaves.
#[test]
fn a_read_in_a_window_streams_a_long_value_from_its_place() {
    let mut scene = with_default_sizes(564);
    for (bytes, database) in [(20 << 10, 0), (300 << 10, 2), (5 << 20, 0)] {
        let (client, value) = (known_client(&mut scene), "x".repeat(bytes));
        ask(&mut scene, client, &format!("SELECT {database}; SET @2 {value}; HSET @0 f {value}"));
        let rounds = counted(&scene, |it| it.rounds);
        let commands = "SETRANGE @2 0 a; GET @2; HGET @0 f; HMGET @0 f; SETRANGE @2 0 b; DEL @2; DEL @0";
        let found = ask(&mut scene, client, commands);
        let expected = [text(value.replacen('x', "a", 1)), text(&value), Value::Array(vec![text(&value)])];
        assert!(found[1..4] == expected && found[6] == Value::Int(1), "{bytes} bytes");
        assert_eq!(counted(&scene, |it| it.rounds), rounds + 1);
    }
    wait(&mut scene, 100);
    assert_eq!(streamed_replies(&scene), 0);
    scene.cluster.crash(0, Pattern::Everything);
    scene.cluster.restart(0);
    scene.wait(3_000);
    assert_eq!((scene.ask(0, "EXISTS @0").as_str(), streamed_replies(&scene)), (":0", 0));
}

const TAKEN: usize = 30;

/// Lets a client that hardly reads get and delete long values of the group of key 2.
fn take_long_values(scene: &mut Scene, value: &str) -> ClusterClient {
    (0..TAKEN).for_each(|number| _ = scene.ask(0, &format!("SET {{@2}}{number} {value}")));
    let client = unsuspecting_client(scene);
    scene.cluster.read_slowly(client);
    let pairs =
        String::from_iter((0..TAKEN).map(|number| format!("; GET {{@2}}{number}; DEL {{@2}}{number}")));
    let commands = scene.expand(&format!("INCR @1{pairs}"));
    send(&mut scene.cluster, client, &commands);
    scene.wait(100);
    assert!(streamed_replies(scene) > 1 && scene.ask(0, &format!("EXISTS {{@2}}{}", TAKEN - 1)) == ":0");
    client
}

#[test]
fn a_merged_group_stays_until_it_has_streamed_the_values_that_a_window_deleted() {
    let (mut scene, value) = (with_default_sizes(566), "x".repeat(200 << 10));
    let client = take_long_values(&mut scene, &value);
    scene.run(&merge(Key::new(scene.expand("@2").as_bytes()).slot().0 / QUARTER * QUARTER));
    scene.wait(4 * LINGER_MS);
    scene.cluster.set_reading(client, true);
    let found = replies(&mut scene.cluster, client, 1 + 2 * TAKEN);
    assert!(found[1..].chunks(2).all(|pair| pair == [text(&value), Value::Int(1)]));
    scene.check_settled();
}

#[test]
fn the_streamed_replies_of_a_client_that_has_reset_its_connection_end() {
    let mut scene = with_default_sizes(567);
    let client = take_long_values(&mut scene, &"x".repeat(200 << 10));
    scene.cluster.vanish(client);
    scene.wait(100);
    assert_eq!(streamed_replies(&scene), 0);
}
