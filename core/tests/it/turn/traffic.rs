//! Load sampling and PINION KEYVIZ on real groups.

use pinion_server_testkit::{Node, NodeOptions};
use pinion_state::{SLOT_COUNT, Slot};
use pinion_testkit::disk::{Faults, Pattern, SimDisk};

use super::node::{fresh, start};
use super::*;

const WINDOW_MS: u64 = 200;
const FILE: &str = "traffic-0000";

fn options(cores: u16) -> NodeOptions {
    let mut options = NodeOptions::small(cores, 4, seed(900));
    (options.shard.load_window_ms, options.shard.stores_load_history) = (WINDOW_MS, true);
    options
}

/// Runs commands that are separated by commas. Returns their replies, with a blank for each line end.
fn run(node: &mut Node, commands: &str) -> String {
    let client = node.connect(0);
    node.send(client, &commands.split(", ").chain(["ECHO end"]).flat_map(words).collect::<Vec<u8>>());
    assert!(node.run_until(MILLIS, |node| node.received(client).ends_with(b"$3\r\nend\r\n")), "{commands}");
    String::from_utf8_lossy(&node.take_received(client)).replace("\r\n", " ")
}

fn pass_window(node: &mut Node) {
    node.run_until(WINDOW_MS + 50, |_| false);
}

/// The entry of a key in the reply to PINION KEYVIZ.
fn entry(key: &str, reads: u64, writes: u64) -> String {
    format!("${0} {key} :{0} :{1} :{reads} :{writes} ", key.len(), Slot::of(key.as_bytes()).0)
}

fn hot_keys(node: &mut Node, login: &str) -> String {
    let reply = run(node, &format!("{login}, PINION KEYVIZ 1 3600000"));
    reply.split_once("*5 ").map_or("", |(_, keys)| keys).to_owned()
}

/// O3. `a` and `b` lie in different groups, and so do `c` and `d`.
#[test]
fn every_path_is_sampled_once_by_key() {
    let mut node = fresh(&options(2));
    // In one long pipeline, the commands would share a transaction, in which each key counts once.
    let pipelines = [
        "SET plain 1, GET plain",
        "GET plain",
        "HSET hash f v, HGET hash f",
        "MULTI, INCR block, EXEC",
        "MSET a 1 b 2, MGET c d",
        "EVAL return(redis.call('incr',KEYS[1])) 1 script",
        "SELECT 3, SET other 1, GET other",
    ];
    let replies = pipelines.map(|pipeline| run(&mut node, pipeline)).concat();
    assert!(!replies.contains(" -ERR"), "{replies}");
    pass_window(&mut node);
    let keys = hot_keys(&mut node, "PING");
    let expected = [
        ("plain", 2, 1),
        ("hash", 1, 1),
        ("block", 0, 1),
        ("a", 0, 1),
        ("b", 0, 1),
        ("c", 1, 0),
        ("d", 1, 0),
        ("script", 1, 1),
        ("other", 1, 1),
    ];
    for (key, reads, writes) in expected {
        assert!(keys.contains(&entry(key, reads, writes)), "{key}: {keys}");
    }
    assert_eq!(keys.split("*5 ").count(), expected.len(), "{keys}");
}

/// O3.
#[test]
fn the_owning_core_reports_the_last_window() {
    let mut node = fresh(&options(2));
    let load = |node: &Node| -> Vec<_> {
        let cores = node.machines().map(|core| core.owner().traffic(0..SLOT_COUNT));
        cores.filter(|load| load.samples > 0).map(|load| (load.hottest_slot, load.reads_per_second)).collect()
    };
    for key in ["a", "b", "c"] {
        run(&mut node, &format!("GET {key}"));
        assert!(node.run_until(2 * WINDOW_MS, |node| !load(node).is_empty()));
        assert_eq!(load(&node), [(Slot::of(key.as_bytes()).0, 1_000 / WINDOW_MS)]);
        pass_window(&mut node);
        run(&mut node, "PINION KEYVIZ 1 1");
        assert_eq!(load(&node), []);
    }
}

#[test]
fn key_names_are_shown_only_to_users_who_may_read_them() {
    let mut node = fresh(&options(1));
    let long = format!("open:{}", "x".repeat(100));
    run(&mut node, &format!("GET open:1, GET secret, GET {long}"));
    run(&mut node, "ACL SETUSER watcher on nopass +@all %R~open:*x %R~open:1 %W~secret");
    pass_window(&mut node);
    let all = hot_keys(&mut node, "PING");
    assert!(all.contains("secret") && all.contains(&format!("$80 {} :105 ", &long[..80])), "{all}");
    let some = hot_keys(&mut node, "AUTH watcher any");
    assert!(some.contains(&entry("open:1", 1, 0)), "{some}");
    assert_eq!(some.matches("$-1 ").count(), 2, "{some}");
    for arguments in ["0 1", "121 1", "1 0", "1 -1", "1 x"] {
        assert!(
            run(&mut node, &format!("PINION KEYVIZ {arguments}")).starts_with("-ERR PINION KEYVIZ takes")
        );
    }
}

#[test]
fn the_history_survives_a_restart_and_damage_costs_one_record() {
    let options = options(1);
    let mut node = fresh(&options);
    for key in ["first", "second"] {
        run(&mut node, &format!("SET {key} 1"));
        node.run_until(3 * WINDOW_MS, |_| false);
    }
    let contents = |node: &mut Node| node.disk_mut().unwrap().crashed(Pattern::Everything, 0).contents(FILE);
    let before = contents(&mut node).expect("the history was written");
    node.run_until(10 * WINDOW_MS, |_| false);
    assert_eq!(contents(&mut node), Some(before), "an idle node writes no history");

    let mut image = node.crash_with(Pattern::Everything).crashed(Pattern::Everything, 0);
    for expected in [[true, true], [false, true]] {
        let mut node = start(SimDisk::from_image(image.clone(), 1, Faults::default()), &options);
        node.run_until(10 * WINDOW_MS, |_| false);
        let keys = hot_keys(&mut node, "PING");
        assert_eq!(["first", "second"].map(|key| keys.contains(&entry(key, 0, 1))), expected, "{keys}");
        image.flip(FILE, 20, 1);
    }
}
