//! Scripts on a cluster: atomic across groups, stored for all nodes, and limited.

use pinion_cluster::routing::Advertising;
use pinion_state::members::Level;

use super::pubsub::{heard, say};
use super::*;
use crate::turn::{request, roomy};

const TRANSFER: &str = "
    local from, to = 'account:' .. ARGV[1], 'account:' .. ARGV[2]
    redis.call('decrby', from, 3) redis.call('incrby', to, 3)
    local sum = 0
    for i = 0, 7 do sum = sum + (redis.call('get', 'account:' .. i) or 0) end
    redis.call('incr', KEYS[1])
    return sum";

/// The digest of `return 1`.
const ONE: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

pub(super) fn start_alone(default: u64, cores: u16) -> Cluster {
    let mut cluster = Cluster::start(vec![roomy(cores, 4, seed(default))]);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()));
    cluster.run_until(1_000, |_| false);
    cluster
}

fn send(cluster: &mut Cluster, client: ClusterClient, args: &[&str]) {
    cluster.send(client, &request(&args.iter().map(|arg| arg.as_bytes()).collect::<Vec<_>>()));
}

/// Waits for this many lines of replies.
fn lines(cluster: &mut Cluster, client: ClusterClient, count: usize) -> String {
    let mut replies = String::new();
    let is_done = cluster.run_until(60 * MILLIS, |cluster| {
        replies += &String::from_utf8_lossy(&cluster.take_received(client).expect("it is connected"));
        replies.matches("\r\n").count() >= count
    });
    assert!(is_done, "only {replies:?} has come");
    replies
}

pub(super) fn ask(cluster: &mut Cluster, client: ClusterClient, args: &[&str]) -> String {
    send(cluster, client, args);
    lines(cluster, client, 1)
}

fn eval(cluster: &mut Cluster, client: ClusterClient, script: &str) -> String {
    ask(cluster, client, &["EVAL", script, "0"])
}

#[test]
fn concurrent_scripts_on_undeclared_keys_are_atomic_and_publish_once() {
    let mut cluster = start(900, 2, 6);
    let clients = [(0, 0), (0, 1), (1, 0), (2, 1)].map(|(node, core)| cluster.connect(node, core));
    let subscriber = cluster.connect(1, 1);
    answer(&mut cluster, subscriber, "SUBSCRIBE c");
    let script = format!("redis.call('publish', 'c', 'moved') {TRANSFER}");
    for round in 0..20 {
        for (number, &client) in clients.iter().enumerate() {
            let [from, to] = [round + number, 3 * round + 1].map(|account| (account % 8).to_string());
            send(&mut cluster, client, &["EVAL", &script, "1", &format!("count:{number}"), &from, &to]);
        }
        cluster.run_until(3, |_| false);
    }
    for (number, client) in clients.into_iter().enumerate() {
        assert_eq!(lines(&mut cluster, client, 20), ":0\r\n".repeat(20));
        assert_eq!(answer(&mut cluster, client, &format!("INCR count:{number}")).unwrap(), ":21\r\n");
    }
    cluster.run_until(100, |_| false);
    assert_eq!(lines(&mut cluster, subscriber, 1).matches("moved").count(), 80);
}

#[test]
fn scripts_and_functions_are_known_on_every_node_until_they_are_removed() {
    let mut cluster = start(901, 1, 4);
    let library =
        |value| format!("#!lua name=l\nredis.register_function('f', function() return {value} end)");
    let first = cluster.connect(0, 0);
    eval(&mut cluster, first, "return 1");
    ask(&mut cluster, first, &["FUNCTION", "LOAD", &library(2)]);
    assert_eq!(ask(&mut cluster, first, &["FLUSHALL"]), "+OK\r\n");
    for node in 0..3 {
        cluster.crash(node, Pattern::Nothing);
        cluster.restart(node);
        assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()));
        cluster.run_until(2_000, |_| false);
    }
    let clients = [0, 1, 2].map(|node| cluster.connect(node, 0));
    for client in clients {
        assert_eq!(settled(&mut cluster, client, &format!("EVALSHA {ONE} 0")), ":1\r\n");
        assert_eq!(settled(&mut cluster, client, "FCALL f 0"), ":2\r\n");
        assert_eq!(settled(&mut cluster, client, "DBSIZE"), ":0\r\n");
        assert!(!settled(&mut cluster, client, "INFO keyspace").contains("keys="));
    }
    ask(&mut cluster, clients[1], &["FUNCTION", "LOAD", "REPLACE", &library(3)]);
    clients.into_iter().for_each(|client| assert_eq!(settled(&mut cluster, client, "FCALL f 0"), ":3\r\n"));
    assert_eq!(ask(&mut cluster, clients[2], &["SCRIPT", "FLUSH"]), "+OK\r\n");
    for client in clients {
        assert!(settled(&mut cluster, client, &format!("EVALSHA {ONE} 0")).starts_with("-NOSCRIPT"));
    }
}

#[test]
fn a_script_beyond_a_limit_is_undone_with_its_transaction() {
    let mut cluster = start(902, 1, 4);
    let [client, subscriber] = [0, 1].map(|node| cluster.connect(node, 0));
    answer(&mut cluster, subscriber, "SUBSCRIBE c");
    let script =
        "redis.call('mset', 'a', 1, 'b', 1) redis.call('publish', 'c', 'm') pcall(string.rep, 'x', 2^30)";
    assert!(eval(&mut cluster, client, script).starts_with("-TOOLONG the script exceeded 128 MiB"));
    for args in
        [&["MULTI"][..], &["SET", "c", "1"], &["PUBLISH", "c", "m"], &["EVAL", script, "0"], &["EXEC"]]
    {
        send(&mut cluster, client, args);
    }
    assert!(lines(&mut cluster, client, 5).contains("+QUEUED\r\n-TOOLONG"));
    assert_eq!(answer(&mut cluster, client, "EXISTS a b c").unwrap(), ":0\r\n");
    assert_eq!(cluster.take_received(subscriber).unwrap(), b"");
}

#[test]
fn a_command_that_only_pinion_refuses_undoes_its_script() {
    let mut cluster = start_alone(907, 1);
    let client = cluster.connect(0, 0);
    ask(&mut cluster, client, &["RPUSH", "ready", "a", "b", "c"]);
    for (call, reply, left) in [
        ("redis.call('set', long, 1)", "-ERR key exceeds", 3),
        ("redis.pcall('set', long, 1)", "-ERR key exceeds", 3),
        ("pcall(redis.call, 'keys', long)", "-ERR pattern exceeds", 3),
        ("redis.pcall('hscan', 'h', 0, 'match', long)", "-ERR pattern exceeds", 3),
        ("redis.pcall('xgroup', 'create', 's', long, 0, 'mkstream')", "-ERR group or consumer name", 3),
        ("redis.pcall('setrange', 's', 6e8, 'x')", "-ERR string exceeds", 3),
        ("redis.pcall('sadd', 's', long:rep(500))", "-TOOLONG a command", 3),
        ("for i = 1, 500 do redis.pcall('publish', 'c', long) end", "-TOOLONG a script may publish", 3),
        ("redis.call('info')", "-ERR 'info' is not supported", 3),
        // A probe, and an error that Redis has too, leave the writes in place.
        ("redis.pcall('info')", "$-1", 2),
        ("redis.call('incr', 'ready')", "-WRONGTYPE", 1),
    ] {
        let script = format!("local long = string.rep('x', 40000) redis.call('lpop', 'ready') {call}");
        let found = eval(&mut cluster, client, &script);
        assert!(found.starts_with(reply), "{call}: {found}");
        assert_eq!(ask(&mut cluster, client, &["LLEN", "ready"]), format!(":{left}\r\n"), "{call}");
    }
}

#[test]
fn an_endless_script_of_slow_steps_can_be_killed_and_ends_by_itself() {
    let mut cluster = super::leadership::spread(906);
    let [client, other] = [0; 2].map(|node| cluster.connect(node, 0));
    // Each call asks the other nodes, over slow links.
    cluster.narrow(100_000);
    let script = "redis.call('set', 'k', 1) for i = 1, 1e9 do redis.call('get', i) end";
    send(&mut cluster, client, &["EVAL", script, "0"]);
    cluster.run_until(600, |_| false);
    assert_eq!(ask(&mut cluster, other, &["SCRIPT", "KILL"]), "+OK\r\n");
    assert!(lines(&mut cluster, client, 1).starts_with("-ERR Script killed"));
    let reply = eval(&mut cluster, client, script);
    assert!(reply.starts_with("-TOOLONG the script exceeded 30 seconds"), "{reply}");
    assert_eq!(ask(&mut cluster, other, &["EXISTS", "k"]), ":0\r\n");
}

#[test]
fn a_tracking_client_learns_of_changes_to_the_keys_that_its_script_has_read() {
    let mut cluster = start(903, 2, 4);
    let [reader, writer] = [0, 1].map(|node| cluster.connect(node, 0));
    say(&mut cluster, reader, "HELLO 3; CLIENT TRACKING ON");
    let invalidated = |cluster: &mut Cluster| {
        say(cluster, writer, "MSET a 1 b 1 c 1 d 1 declared 1");
        let pushes = heard(cluster, reader, 100);
        let mut keys = Vec::from_iter(pushes.lines().skip(5).step_by(6));
        keys.sort_unstable();
        keys.join(" ")
    };
    // The declared key chooses the core of the script.
    for declared in ["a", "b", "c", "d", "declared"] {
        let script = "redis.call('get', 'a') return #redis.call('mget', 'b', 'c')";
        assert_eq!(ask(&mut cluster, reader, &["EVAL", script, "1", declared]), ":2\r\n");
        assert_eq!(invalidated(&mut cluster), "a b c", "{declared}");
    }
    let [read_a, read_b] = ["a", "b"].map(|key| format!("EVAL return(redis.call('get','{key}')) 0"));
    for (commands, expected) in [
        (format!("MULTI; {read_a}; EXEC"), "a"),
        (format!("CLIENT TRACKING ON OPTIN; {read_a}; CLIENT CACHING YES; {read_b}; {read_a}"), "b"),
    ] {
        say(&mut cluster, reader, &commands);
        assert_eq!(invalidated(&mut cluster), expected, "{commands}");
    }
}

fn start_in_cluster_mode(default: u64, cores: u16) -> Cluster {
    let options =
        NodeOptions { cluster: Some(Advertising::default()), ..NodeOptions::small(cores, 6, seed(default)) };
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(3 * MILLIS, |_| false);
    cluster
}

#[test]
fn publish_in_a_script_counts_the_receivers_of_all_nodes() {
    for mut cluster in [start(909, 2, 4), start_in_cluster_mode(909, 2)] {
        let publisher = cluster.connect(0, 0);
        let library = "#!lua name=l\nredis.register_function('f', function() return redis.call('publish', 'c', 'm') end)";
        ask(&mut cluster, publisher, &["FUNCTION", "LOAD", library]);
        assert_eq!(eval(&mut cluster, publisher, "return redis.call('publish', 'c', 'm')"), ":0\r\n");
        let subscriptions = [
            (2, 1, "SUBSCRIBE c"),
            (1, 0, "PSUBSCRIBE c* d*"),
            (0, 1, "SUBSCRIBE c"),
            (0, 0, "PSUBSCRIBE ?"),
        ];
        let mut subscribers = Vec::new();
        for (node, core, command) in subscriptions {
            subscribers.push(cluster.connect(node, core));
            say(&mut cluster, subscribers[subscribers.len() - 1], command);
            let count = format!(":{}\r\n", subscribers.len());
            let all = "PUBLISH c m; EVAL return(redis.call('publish','c','m')) 0; FCALL f 0";
            assert_eq!(say(&mut cluster, publisher, all), count.repeat(3));
            let block = say(&mut cluster, publisher, &format!("MULTI; {all}; EXEC"));
            assert!(block.ends_with(&format!("*3\r\n{}", count.repeat(3))), "{block}");
        }
        assert_eq!(heard(&mut cluster, subscribers[0], 0).matches("message").count(), 4 * 6);
        let sharded = "return redis.call('spublish', 'c', 'm')";
        assert_eq!(eval(&mut cluster, publisher, sharded), ":0\r\n");
        let attempts = [0, 1, 2].map(|node| {
            let subscriber = cluster.connect(node, 1);
            say(&mut cluster, subscriber, "SSUBSCRIBE c")
        });
        let count = attempts.iter().filter(|reply| reply.contains("ssubscribe")).count();
        assert_eq!(eval(&mut cluster, publisher, sharded), format!(":{count}\r\n"));
    }
}

#[test]
fn publish_in_a_script_does_not_return_0_for_a_node_that_cannot_count() {
    let mut options = vec![NodeOptions::small(1, 2, seed(910)); 3];
    options[2].level = Level(2);
    let mut cluster = Cluster::start(options);
    cluster.run_until(MILLIS, |_| false);
    let [publisher, subscriber] = [0, 2].map(|node| cluster.connect(node, 0));
    say(&mut cluster, subscriber, "SUBSCRIBE c");
    assert_eq!(eval(&mut cluster, publisher, "return redis.call('publish', 'c', 'm')"), ":1\r\n");
    cluster.run_until(100, |_| false);
    assert_eq!(eval(&mut cluster, publisher, "return redis.call('publish', 'other', 'm')"), ":0\r\n");
}

#[test]
fn in_cluster_mode_scripts_and_transactions_cover_only_the_slots_of_their_node() {
    let mut cluster = start_in_cluster_mode(911, 2);
    let clients = [0, 1, 2].map(|node| cluster.connect(node, 0));
    let fill = "for i = 1, 60 do redis.call('set', 'key:' .. i, 'v') end return 1";
    eval(&mut cluster, clients[0], fill);
    let sizes = |cluster: &mut Cluster| clients.map(|client| say(cluster, client, "DBSIZE"));
    let keys_in = |reply: String| {
        let mut keys = Vec::from_iter(reply.lines().filter(|it| it.starts_with("key:")).map(str::to_owned));
        keys.sort();
        keys
    };
    let full = sizes(&mut cluster);
    let owned = clients.map(|client| keys_in(say(&mut cluster, client, "KEYS *")));
    let walk = "local at, all = '0', {} repeat local page = redis.call('scan', at, 'count', 3) at = page[1]
        for _, key in ipairs(page[2]) do all[#all + 1] = key end until at == '0' return all";
    for ((client, owned), size) in clients.into_iter().zip(&owned).zip(&full) {
        assert!((1..60).contains(&owned.len()));
        assert_eq!(&eval(&mut cluster, client, "return redis.call('dbsize')"), size);
        assert!(say(&mut cluster, client, "MULTI; DBSIZE; EXEC").ends_with(size));
        for script in [walk, "return redis.call('keys', '*')"] {
            send(&mut cluster, client, &["EVAL", script, "1", &owned[0]]);
            assert_eq!(&keys_in(heard(&mut cluster, client, 200)), owned, "{script}");
        }
        for listing in ["KEYS *", "SCAN 0 COUNT 100"] {
            assert_eq!(&keys_in(say(&mut cluster, client, &format!("MULTI; {listing}; EXEC"))), owned);
        }
        let random = keys_in(say(&mut cluster, client, &format!("MULTI; {}EXEC", "RANDOMKEY; ".repeat(8))));
        assert!(random.len() == 8 && random.iter().all(|key| owned.contains(key)), "{random:?}");
    }
    for flush in ["EVAL redis.call('flushall') 0", "EVAL redis.call('flushdb') 0", "MULTI; FLUSHALL; EXEC"] {
        say(&mut cluster, clients[0], flush);
        assert_eq!(sizes(&mut cluster), [":0\r\n", &full[1], &full[2]], "{flush}");
        eval(&mut cluster, clients[0], fill);
    }
    // The keys of other nodes keep what the script has written before, and stay readable.
    let script = "redis.call('mset', ARGV[1], 'a', ARGV[2], 'b') redis.call('flushall')
        return table.concat({redis.call('exists', ARGV[1]), redis.call('get', ARGV[2]), redis.call('get', ARGV[3])})";
    send(&mut cluster, clients[0], &["EVAL", script, "0", &owned[0][0], &owned[1][0], &owned[2][0]]);
    assert_eq!(lines(&mut cluster, clients[0], 2), "$3\r\n0bv\r\n");
    assert_eq!(say(&mut cluster, clients[1], &format!("GET {}", owned[1][0])), "$1\r\nb\r\n");
    assert_eq!(sizes(&mut cluster), [":0\r\n", &full[1], &full[2]]);
}

/// Deletes the keys that match, and returns their number.
const DELETE_MATCHES: &str = "
    local at, deleted = '0', 0
    repeat
        local page = redis.call('scan', at, 'match', ARGV[1])
        at = page[1]
        for _, key in ipairs(page[2]) do deleted = deleted + redis.call('del', key) end
    until at == '0'
    return deleted";

#[test]
fn a_scan_loop_needs_far_fewer_round_trips_than_pages() {
    let mut cluster = start_alone(912, 2);
    let client = cluster.connect(0, 0);
    let fill = "for i = 1, 10000 do redis.call('set', (i % 100 == 0 and 'few:' or 'many:') .. i, 'v') end";
    eval(&mut cluster, client, fill);
    let turns = |cluster: &mut Cluster| cluster.node_mut(0).expect("it runs").machine_mut(1).counted().turns;
    for (pattern, matches) in [("none:*", 0), ("few:*", 100), ("many:*", 9_900)] {
        cluster.run_until(100, |_| false);
        let before = turns(&mut cluster);
        let reply = ask(&mut cluster, client, &["EVAL", DELETE_MATCHES, "0", pattern]);
        assert_eq!(reply, format!(":{matches}\r\n"));
        // The other core has half of the keys, so a client would ask it for 500 pages.
        let taken = turns(&mut cluster) - before;
        println!("{pattern} took {taken} turns");
        assert!(taken < 250, "{pattern} took {taken} turns");
    }
    assert_eq!(ask(&mut cluster, client, &["DBSIZE"]), ":0\r\n");
}

#[test]
fn a_scan_loop_sees_what_its_script_changes_meanwhile() {
    let mut cluster = start_alone(913, 2);
    let client = cluster.connect(0, 0);
    for (change, expected) in [
        ("", 0),
        ("redis.call('set', key, 'w')", 0),
        ("redis.call('del', key)", 1),
        ("redis.call('del', key) redis.call('sadd', key, 1)", 1),
        ("redis.call('flushall')", 1),
        ("redis.call('select', 1)", 1),
        ("if i == 1 then redis.call('swapdb', 0, 1) end", 1),
    ] {
        say(&mut cluster, client, "FLUSHALL");
        eval(&mut cluster, client, "for i = 1, 200 do redis.call('set', i, 'v') end");
        // Returns 0 if it has found each key once, and 1 if it has found none after the change.
        let script = format!(
            "local at, found, before = '0', 0, nil
            repeat
                local page = redis.call('scan', at, 'count', 7, 'type', 'string')
                at, found = page[1], found + #page[2]
                if found >= 20 and not before then
                    before = found
                    for i = 1, 200 do local key = i {change} end
                end
            until at == '0'
            return found == 200 and 0 or found == before and 1 or -found"
        );
        assert_eq!(eval(&mut cluster, client, &script), format!(":{expected}\r\n"), "{change}");
    }
}

#[test]
fn the_work_limit_of_a_transaction_applies_to_each_command_of_a_script() {
    let mut cluster = start_alone(914, 1);
    let client = cluster.connect(0, 0);
    ask(&mut cluster, client, &["SET", "k", &"v".repeat(500_000)]);
    let script = "for i = 1, 2500 do redis.call('exists', 'k') end return 1";
    assert_eq!(eval(&mut cluster, client, script), ":1\r\n");
}

#[test]
fn dependent_reads_take_linear_time() {
    let mut cluster = start_alone(904, 2);
    let client = cluster.connect(0, 0);
    for first in (0..10_000).step_by(1_000) {
        let pairs: String = (first..first + 1_000).map(|link| format!(" link:{link} {}", link + 1)).collect();
        assert_eq!(answer(&mut cluster, client, &format!("MSET{pairs}")).unwrap(), "+OK\r\n");
    }
    let begun = cluster.now();
    let script = "local at = 0 for i = 1, 10000 do at = redis.call('get', 'link:' .. at) end return at + 0";
    assert_eq!(eval(&mut cluster, client, script), ":10000\r\n");
    // Each read takes a round trip between the cores, and perhaps a read of the disk.
    let took_micros = cluster.now().nanos_since(begun) / 1_000;
    println!("10,000 reads took {took_micros} microseconds");
    assert!(took_micros < 10_000 * 500);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn the_oldest_scripts_make_room_for_new_ones() {
    let mut cluster = start_alone(905, 1);
    let client = cluster.connect(0, 0);
    assert!(eval(&mut cluster, client, &" ".repeat((1 << 20) + 1)).starts_with("-TOOLONG"));
    (1..=10_000)
        .for_each(|number| send(&mut cluster, client, &["SCRIPT", "LOAD", &format!("return {number}")]));
    lines(&mut cluster, client, 20_000);
    assert_eq!(ask(&mut cluster, client, &["SCRIPT", "EXISTS", ONE]), "*1\r\n:1\r\n");
    eval(&mut cluster, client, "return 0");
    assert_eq!(ask(&mut cluster, client, &["SCRIPT", "EXISTS", ONE]), "*1\r\n:0\r\n");
    assert_eq!(ask(&mut cluster, client, &["SCRIPT", "FLUSH"]), "+OK\r\n");
}

#[test]
fn a_replaced_function_does_not_take_effect_after_its_successor() {
    replace_running_function("");
    // With that much memory, the old code is sent to a session of its own before it commits.
    replace_running_function("local large = string.rep('x', args[1] * 70000)");
}

fn replace_running_function(last_step: &str) {
    let library = |version| {
        let body = format!(
            "for i = 1, args[1] do redis.call('get', i) end {last_step} return redis.call('append', 'log', '{version}')"
        );
        format!("#!lua name=l\nredis.register_function('f', function(_, args) {body} end)")
    };
    let mut cluster = start(908, 1, 4);
    let [slow, fast] = [0, 1].map(|node| cluster.connect(node, 0));
    ask(&mut cluster, fast, &["FUNCTION", "LOAD", &library("old")]);
    assert_eq!(settled(&mut cluster, slow, "FCALL f 0 0"), ":3\r\n");
    let counters = cluster.node_mut(0).expect("it runs").machine_mut(0).counters();
    assert_eq!(counters.transaction_retries, 0, "a current function runs once");
    send(&mut cluster, slow, &["FCALL", "f", "0", "500"]);
    cluster.run_until(5, |_| false);
    ask(&mut cluster, fast, &["FUNCTION", "LOAD", "REPLACE", &library("new")]);
    assert_eq!(settled(&mut cluster, fast, "FCALL f 0 0"), ":6\r\n");
    assert_eq!(lines(&mut cluster, slow, 1), ":9\r\n");
    assert_eq!(settled(&mut cluster, fast, "GET log"), "$9\r\noldnewnew\r\n");
}
