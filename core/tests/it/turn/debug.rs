//! `maxmemory`, MEMORY and DEBUG.

use pinion_config::{DebugAccess, Live};
use pinion_mesh::publish::Published;
use pinion_server_testkit::{Node, NodeOptions};
use pinion_testkit::disk::{Faults, SimDisk};

use super::*;

const OOM: &str = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";

/// O5: above the limit what adds to the memory is refused before anything else about it, on every core; the rest goes on.
#[test]
fn above_maxmemory_commands_that_add_are_refused() {
    let shown = [("maxmemory".to_owned(), "0".to_owned())].into();
    let live = Published::new(Live { shown, ..Live::default() });
    let mut host = plain_node(seed(91), 2, 4, World::default(), |settings| settings.live = live.clone());
    let clients = [host.connect(0), host.connect(1)];
    expect(&mut host, clients[0], &words("SET k v"), "+OK\r\n");
    let lines = ["CONFIG SET maxmemory 1kb", "SET k w", "CONFIG GET maxmemory"].map(words).concat();
    expect(&mut host, clients[0], &lines, &format!("+OK\r\n{OOM}*2\r\n$9\r\nmaxmemory\r\n$4\r\n1024\r\n"));
    for client in clients {
        let arity = "-ERR wrong number of arguments for 'set' command\r\n";
        let dialogue = [
            ("SET k w nonsense", OOM),
            ("MSET {k}1 a {k}2 b", OOM),
            ("BITFIELD k GET u8 0", OOM),
            ("SET k", arity),
            ("GET k", "$1\r\nv\r\n"),
            ("EXISTS k", ":1\r\n"),
            ("DEL none", ":0\r\n"),
        ];
        for (line, expected) in dialogue {
            expect(&mut host, client, &words(line), expected);
        }
        let info = call(&mut host, client, "INFO memory", |reply| reply.ends_with(b"\r\n\r\n"));
        assert!(info.lines().any(|line| line == "maxmemory:1024"), "{info}");
    }
    let stats = call(&mut host, clients[0], "INFO commandstats", |reply| reply.ends_with(b"\r\n\r\n"));
    let sets = stats.lines().find(|line| line.starts_with("cmdstat_set:")).unwrap_or_default();
    assert!(sets.starts_with("cmdstat_set:calls=1,") && sets.contains("rejected_calls=5"), "{sets}");
    expect(&mut host, clients[1], &words("CONFIG SET maxmemory 1gb"), "+OK\r\n");
    for client in clients {
        expect(&mut host, client, &words("SET k w"), "+OK\r\n");
    }
}

#[test]
fn memory_tells_what_is_held() {
    let mut host = plain_node(seed(92), 2, 4, World::default(), |_| {});
    let client = host.connect(1);
    expect(&mut host, client, &words("MEMORY USAGE k SAMPLES"), "-ERR syntax error\r\n");
    expect(&mut host, client, &words("MEMORY PURGE"), "-ERR the simulator has no files\r\n");
    let doctor = call(&mut host, client, "MEMORY DOCTOR", |reply| reply.ends_with(b".\n\r\n"));
    assert!(doctor.contains("nothing to diagnose"), "{doctor}");
    let stats = call(&mut host, client, "MEMORY STATS", |reply| {
        reply.ends_with(b"\r\n") && reply.windows(19).any(|part| part == b"fragmentation.bytes")
    });
    let total = stats.lines().skip_while(|line| *line != "total.allocated").nth(1).unwrap();
    assert!((1 << 20..(1 << 20) + (64 << 10)).contains(&total[1..].parse::<u64>().unwrap()), "{stats}");
}

#[test]
fn debug_is_refused_unless_it_is_allowed() {
    for (access, allowed) in [(DebugAccess::No, false), (DebugAccess::Local, true), (DebugAccess::Yes, true)]
    {
        let mut host = plain_node(seed(93), 1, 1, World::default(), |settings| settings.debug = access);
        let client = host.connect(0);
        let reply = call(&mut host, client, "DEBUG ERROR ouch", |reply| reply.ends_with(b"\r\n"));
        assert_eq!(reply == "-ouch\r\n", allowed, "{access:?}: {reply}");
        assert!(allowed || reply.starts_with("-ERR DEBUG command not allowed. If the"), "{reply}");
    }
}

/// A sleep holds up the connection that asked for it, and nobody else; it does not outlive the server.
#[test]
fn who_sleeps_sleeps_alone() {
    let debug = |settings: &mut Settings| settings.debug = DebugAccess::Yes;
    let mut host = plain_node(seed(94), 1, 2, World::default(), debug);
    let (asleep, awake) = (host.connect(0), host.connect(0));
    host.send(asleep, &["DEBUG SLEEP 0.5", "PING"].map(words).concat());
    assert!(!host.run_until(450, |host| !host.received(asleep).is_empty()), "it did not sleep");
    expect(&mut host, awake, &words("SET k v"), "+OK\r\n");
    assert!(host.run_until(100, |host| !host.received(asleep).is_empty()), "it did not wake");
    await_reply(&mut host, asleep, "+OK\r\n+PONG\r\n");
    host.send(asleep, &words("DEBUG SLEEP 10000"));
    host.run_until(10, |_| false);
    host.stop();
    assert!(host.run_until(1_000, |host| host.exit(0).is_some()), "a stop waits for who sleeps");
    await_reply(&mut host, asleep, "+OK\r\n");
}

/// What has expired is looked for, or left alone, on every core: the groups write nothing meanwhile.
#[test]
fn expired_keys_stay_while_nobody_looks_for_them() {
    let mut options = NodeOptions::small(2, 4, seed(95));
    options.debug = DebugAccess::Yes;
    let disk = SimDisk::new(options.seed, Faults::default());
    let mut node = Node::start(disk, &options).map_err(|failed| failed.1).expect("the node starts");
    assert!(node.run_until(MILLIS, |node| node.serves()), "the node does not serve");
    let client = connect_relaxed(&mut node, 0);
    expect(&mut node, client, &words("DEBUG SET-ACTIVE-EXPIRE 0"), "+OK\r\n");
    let sets: Vec<u8> = (0..20).flat_map(|key| words(&format!("SET key:{key} v PX 20"))).collect();
    expect(&mut node, client, &sets, &"+OK\r\n".repeat(20));
    // What is being written has no digest.
    let groups = node.machines().flat_map(|core| core.owner().ids()).count();
    let whole = |node: &mut Node| node.digests().len() == groups;
    assert!(node.run_until(MILLIS, whole));
    let written = node.digests();
    node.run_until(70_000, |_| false);
    assert!(node.run_until(MILLIS, whole));
    assert_eq!(node.digests(), written, "somebody looked");
    expect(&mut node, client, &words("DBSIZE"), ":0\r\n");
    expect(&mut node, client, &words("DEBUG SET-ACTIVE-EXPIRE 1"), "+OK\r\n");
    let looked = |node: &mut Node| whole(node) && node.digests() != written;
    assert!(node.run_until(70_000, looked), "nobody looks");
    expect(&mut node, client, &words("DEBUG RELOAD"), "+OK\r\n");
    expect(&mut node, client, &words("SET k 12345"), "+OK\r\n");
    let line = "+Value at:0x0 refcount:1 encoding:int serializedlength:3 lru:0 lru_seconds_idle:0\r\n";
    expect(&mut node, client, &words("DEBUG OBJECT k"), line);
    expect(&mut node, client, &words("DEBUG OBJECT none"), "-ERR no such key\r\n");
}

#[test]
fn pinion_help_lists_the_subcommands() {
    let mut host = plain_node(seed(75), 1, 1, World::default(), |_| {});
    let client = host.connect(0);
    let help = call(&mut host, client, "PINION HELP", |reply| reply.ends_with(b"Lists the subcommands.\r\n"));
    assert!(help.contains("+FLUSH\r\n+    Flush the dirty rows") && help.contains("+STORAGE\r\n"), "{help}");
}
