//! The order of pipelines within the log of one core: direct reads and rounds.

mod chains;
mod forecasts;

use pinion_protocol::resp::reply::Value;
use pinion_state::{Key, SLOT_COUNT};

use super::order::{pipeline, replies, send};
use super::recovery::{crash_all, path_with, start_from};
use super::*;

const GROUPS: u16 = 4;

/// A standalone node with one core, the default sizes and no cache, and a client of it.
fn one_core(seed: u64) -> (Cluster, ClusterClient) {
    with_cores(1, seed)
}

fn with_cores(cores: u16, seed: u64) -> (Cluster, ClusterClient) {
    let mut options = NodeOptions::small(cores, GROUPS.into(), seed);
    (options.shard, options.rows) = Default::default();
    (options.cache_bytes, options.clean_bytes) = (0, [0; 3]);
    options.world.receive_bytes_max = 1 << 30;
    options.world.network_micros_max = 0;
    let mut cluster = Cluster::standalone(options);
    serve(&mut cluster);
    let client = cluster.connect(0, 0);
    // The first reply tells the server how long the replies of this client are.
    pipeline(&mut cluster, client, "PING");
    (cluster, client)
}

fn serve(cluster: &mut Cluster) {
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()));
    cluster.run_until(100, |_| false);
}

/// A key that begins with `name` and belongs to the group with this number.
fn key_in(group: u16, name: &str) -> String {
    let is_in = |key: &String| Key::new(key.as_bytes()).slot().0 / (SLOT_COUNT / GROUPS) == group;
    (0..).map(|number| format!("{name}{number}")).find(is_in).expect("some key is")
}

/// The jobs and the flushes of the log so far.
fn jobs_and_flushes(cluster: &Cluster) -> (u64, u64) {
    let core = cluster.node(0).expect("it runs").machines().next().expect("it has a core");
    (core.counted().transactions, core.owner().log().metrics().flushes)
}

fn text(value: &str) -> Value {
    Value::Bulk(Some(value.into()))
}

/// T15
#[test]
fn a_mixed_pipeline_needs_no_jobs_and_few_flushes() {
    let (mut cluster, client) = one_core(seed(720));
    pipeline(&mut cluster, client, "SET page p; HSET hash f v");
    let step =
        |n| format!("SET s{n} {n}; GET page; HINCRBY h{n} f 2; HGET hash f; RPUSH l{n} x; EXISTS page none");
    let before = jobs_and_flushes(&cluster);
    let found = pipeline(&mut cluster, client, &Vec::from_iter((0..100).map(step)).join("; "));
    let expected =
        [Value::Simple("OK".into()), text("p"), Value::Int(2), text("v"), Value::Int(1), Value::Int(1)];
    assert!(found.chunks(6).all(|step| step == expected), "{found:?}");
    let after = jobs_and_flushes(&cluster);
    assert_eq!(after.0, before.0, "the pipeline ran as jobs");
    assert!(after.1 - before.1 <= 4, "{} flushes", after.1 - before.1);
}

/// T15
#[test]
fn a_read_sees_the_earlier_writes_of_its_pipeline_and_no_later_ones() {
    let (mut cluster, client) = one_core(seed(721));
    let found =
        pipeline(&mut cluster, client, "GET k; INCR k; GET k; MGET k k; INCR k; GET k; DEL k; EXISTS k");
    let both = Value::Array(vec![text("1"), text("1")]);
    let [zero, one, two] = [0, 1, 2].map(Value::Int);
    assert_eq!(found, [Value::Bulk(None), one.clone(), text("1"), both, two, text("2"), one, zero]);
}

/// T15: the group of `data` waits for the disk, while that of `flag` applies the later write at once.
#[test]
fn a_cold_write_does_not_hide_behind_a_later_one() {
    let [data, flag] = [key_in(0, "data"), key_in(3, "flag")];
    for read in [format!("GET {data}"), format!("MGET {data} {flag}"), "KEYS new*".to_owned()] {
        let (mut cluster, client) = one_core(seed(722));
        let (cold, new) = (key_in(0, "cold"), key_in(0, "new"));
        pipeline(&mut cluster, client, &format!("SET {cold} {}; PINION FLUSH", "x".repeat(3_000)));
        cluster.run_until(1_000, |_| false);
        let [writer, reader] = [(); 2].map(|()| cluster.connect(0, 0));
        pipeline(&mut cluster, writer, &format!("SET {data} old; SET {flag} 0"));
        super::leadership::slow_disk(&mut cluster, 0, 20);
        send(&mut cluster, writer, &format!("APPEND {cold} y; SET {data} new; SET {new} 1; SET {flag} 1"));
        while pipeline(&mut cluster, reader, &format!("GET {flag}")) != [text("1")] {
            cluster.run_until(1, |_| false);
        }
        assert_eq!(cluster.take_received(writer), Some(Vec::new()), "the first write was not cold");
        let found = format!("{:?}", pipeline(&mut cluster, reader, &read));
        let expected = format!("{:?}", text(if read.starts_with("KEYS") { &new } else { "new" }));
        assert!(found.contains(&expected), "{read}: {found}");
        replies(&mut cluster, writer, 4);
    }
}

/// T15: the pipeline writes the last group first, and the log takes the groups in their order.
#[test]
fn a_crash_keeps_all_writes_of_a_round_or_none() {
    let keys = [3, 2, 1, 0].map(|group| key_in(group, "k"));
    let mut outcomes = std::collections::BTreeSet::new();
    let pairs = keys.each_ref().map(|key| format!("{key} 1"));
    let writes = [format!("SET {}", pairs.join("; SET ")), format!("MSET {}", pairs.join(" "))];
    for (steps, writes) in (0..8).flat_map(|steps| writes.each_ref().map(|writes| (steps, writes))) {
        let (mut cluster, client) = one_core(seed(723));
        send(&mut cluster, client, writes);
        (0..steps).for_each(|_| _ = cluster.step());
        cluster.crash(0, Pattern::Nothing);
        cluster.restart(0);
        serve(&mut cluster);
        let client = cluster.connect(0, 0);
        let found = pipeline(&mut cluster, client, &format!("EXISTS {}", keys.join(" ")));
        outcomes.insert(format!("{found:?}"));
    }
    assert_eq!(outcomes, [0, 4].map(|count| format!("{:?}", [Value::Int(count)])).into());
}

/// T15
#[test]
fn mset_across_groups_joins_a_round() {
    let (mut cluster, client) = one_core(seed(729));
    let [a, b, c] = [0, 1, 3].map(|group| key_in(group, "k"));
    pipeline(&mut cluster, client, &format!("RPUSH {a} x; SET {b} 0 EX 100"));
    let jobs = jobs_and_flushes(&cluster).0;
    let writes = format!("MSET {a} 1 {b} 2 {c} 3 {a} 4; INCR {a}; DEL {c}; INCR {c}");
    let ok = Value::Simple("OK".into());
    assert_eq!(pipeline(&mut cluster, client, &writes), [ok, Value::Int(5), Value::Int(1), Value::Int(1)]);
    let found = pipeline(&mut cluster, client, &format!("MGET {a} {b} {c}; TTL {b}"));
    assert_eq!(found, [Value::Array(["5", "2", "1"].map(text).into()), Value::Int(-1)]);
    assert_eq!(jobs_and_flushes(&cluster).0, jobs, "a command ran as a job");
}

/// Restarts a node on which the key `damaged` of group 3 cannot be read. The key `k` of groups 0 and 3 is `old`.
fn with_damaged_row(cores: u16) -> (Cluster, ClusterClient, [String; 3]) {
    let [first, damaged, beside] = [key_in(0, "k"), key_in(3, "damaged"), key_in(3, "k")];
    let (mut cluster, client) = with_cores(cores, seed(731));
    pipeline(&mut cluster, client, &format!("SET {damaged} old"));
    pipeline(&mut cluster, client, "PINION FLUSH");
    cluster.run_until(1_000, |_| false);
    pipeline(&mut cluster, client, &format!("SET {first} old; SET {beside} old"));
    let mut image = crash_all(&mut cluster);
    image.flip(&path_with(&image, "tree-00000019/", ".table"), 20, 1);
    let client = start_from(&mut cluster, &image);
    (cluster, client, [first, damaged, beside])
}

/// The block is divided, so its first command executes before the second one halts the group.
#[test]
fn no_reader_sees_a_part_of_a_block_that_meets_a_damaged_row() {
    let (mut cluster, mut client, [_, damaged, beside]) = with_damaged_row(2);
    let block = format!("MULTI; SET {beside} new; INCR {damaged}; EXEC; PING");
    let reply = pipeline(&mut cluster, client, &block).remove(3);
    assert!(matches!(reply, Value::Error(_)), "{reply:?}");
    let core = cluster.node(0).expect("it runs").machines().next().expect("it has a core");
    assert_eq!(core.counted().rounds, 1, "the block was not divided");
    for _ in 0..2 {
        let found = pipeline(&mut cluster, client, &format!("GET {beside}"));
        assert!(matches!(found[..], [Value::Error(_)]), "{found:?}");
        let image = crash_all(&mut cluster);
        client = start_from(&mut cluster, &image);
    }
}

#[test]
fn a_read_of_a_damaged_row_in_a_window_halts_no_group() {
    let (mut cluster, mut client, [first, damaged, beside]) = with_damaged_row(2);
    let found = pipeline(&mut cluster, client, &format!("SET {beside} new; GET {damaged}; GET {first}"));
    assert!(matches!(&found[1], Value::Error(error) if error.starts_with("IOERR")), "{found:?}");
    assert_eq!(found[2], text("old"));
    let core = cluster.node(0).expect("it runs").machines().next().expect("it has a core");
    assert_eq!(core.counted().rounds, 1, "the reads have not joined the window");
    for length in [4, 5] {
        assert_eq!(pipeline(&mut cluster, client, &format!("APPEND {beside} x")), [Value::Int(length)]);
        let image = crash_all(&mut cluster);
        client = start_from(&mut cluster, &image);
    }
}

/// Core 1 pauses shortly before its group halts, and core 0 closes an epoch meanwhile.
#[test]
fn a_group_that_halts_after_an_epoch_has_closed_holds_up_no_log() {
    let begin = || {
        let (mut cluster, client, [first, damaged, beside]) = with_damaged_row(2);
        let halting = cluster.connect(0, 1);
        send(&mut cluster, halting, &format!("INCR {damaged}"));
        (cluster, client, [first, beside])
    };
    let has_halted = |cluster: &Cluster| {
        cluster.node(0).expect("it runs").machines().any(|core| !core.owner().halted().is_empty())
    };
    let mut cluster = begin().0;
    let halting_step = (1..1_000).find(|_| cluster.step() && has_halted(&cluster)).expect("the group halts");
    for steps in halting_step - 3..=halting_step {
        let (mut cluster, client, [first, beside]) = begin();
        (0..steps).for_each(|_| _ = cluster.step());
        cluster.node_mut(0).expect("it runs").pause(1, 20);
        let found = pipeline(&mut cluster, client, &format!("SET {beside} new; SET {first} new"));
        let errors = found.iter().filter(|reply| matches!(reply, Value::Error(_))).count();
        assert_eq!(errors, if steps < halting_step { 1 } else { 2 }, "{found:?}");
        assert_eq!(pipeline(&mut cluster, client, &format!("APPEND {first} er")), [Value::Int(5)]);
    }
}

/// The event class `n` makes an MSET read its keys, as DEL does.
#[test]
fn a_write_across_groups_that_reads_a_damaged_row_changes_nothing() {
    for (cores, is_del) in [(1, true), (1, false), (2, true), (2, false)] {
        let (mut cluster, client, [first, damaged, beside]) = with_damaged_row(cores);
        let write =
            if is_del { format!("DEL {first} {damaged}") } else { format!("MSET {first} new {damaged} new") };
        let listener = cluster.connect(0, 0);
        pipeline(&mut cluster, listener, "CONFIG SET notify-keyspace-events En; PSUBSCRIBE *");
        let reply = pipeline(&mut cluster, client, &write);
        let found = pipeline(&mut cluster, client, &format!("GET {first}; GET {beside}"));
        assert_eq!(found, ["old", "old"].map(text), "{write}: {reply:?}");
    }
}

/// T15: one group waits for the disk before its part of the MSET, and the other applies its part at once.
#[test]
fn no_reader_sees_a_part_of_an_mset() {
    let [slow, fast, cold] = [key_in(0, "slow"), key_in(3, "fast"), key_in(0, "cold")];
    let script = format!("EVAL return(redis.call('GET',KEYS[1])) 2 {slow} {fast}");
    for read in [format!("GET {slow}"), format!("MGET {slow} {fast}"), script] {
        let (mut cluster, reader) = one_core(seed(730));
        pipeline(&mut cluster, reader, &format!("SET {cold} {}; PINION FLUSH", "x".repeat(3_000)));
        cluster.run_until(1_000, |_| false);
        let writer = cluster.connect(0, 0);
        pipeline(&mut cluster, writer, &format!("MSET {slow} old {fast} old"));
        super::leadership::slow_disk(&mut cluster, 0, 20);
        send(&mut cluster, writer, &format!("APPEND {cold} y; MSET {slow} new {fast} new"));
        while pipeline(&mut cluster, reader, &format!("GET {fast}")) != [text("new")] {
            cluster.run_until(1, |_| false);
        }
        assert_eq!(cluster.take_received(writer), Some(Vec::new()), "the first write was not cold");
        let found = format!("{:?}", pipeline(&mut cluster, reader, &read));
        assert!(found.contains("new") && !found.contains("old"), "{read}: {found}");
        replies(&mut cluster, writer, 2);
    }
}

/// T15: the reply of the GETDEL exceeds the limit, so the value must survive the DEL after it.
#[test]
fn no_write_follows_a_command_that_may_exceed_a_limit() {
    let (mut cluster, client) = one_core(seed(724));
    pipeline(&mut cluster, client, &format!("SETRANGE long {} x", 65 << 20));
    let found = pipeline(&mut cluster, client, "SET first 1; GETDEL long; DEL long");
    let is_error = |reply: &Value, code: &str| matches!(reply, Value::Error(text) if text.starts_with(code));
    assert!(is_error(&found[1], "TOOLONG") && is_error(&found[2], "TRYAGAIN"), "{found:?}");
    assert_eq!(pipeline(&mut cluster, client, "EXISTS first long"), [Value::Int(2)]);
}

/// T15: Redis flags the first two commands as `fast`, and their requests are short.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn no_write_follows_a_short_command_on_large_data() {
    let (mut cluster, client) = one_core(seed(728));
    let (value, fields) = ("x".repeat(1 << 20), Vec::from_iter((0..140).map(|field| field.to_string())));
    fields
        .iter()
        .for_each(|field| drop(pipeline(&mut cluster, client, &format!("HSET hash {field} {value}"))));
    pipeline(&mut cluster, client, &format!("SETRANGE long {} x", 65 << 20));
    // The DUMP payload of a set of 6,000 integers.
    let intset =
        [2, 6_000].into_iter().flat_map(u32::to_le_bytes).chain((0..6_000).flat_map(u16::to_le_bytes));
    let mut payload = Vec::from_iter(
        [11, 0x40 | (12_008 >> 8) as u8, 12_008_u16 as u8].into_iter().chain(intset).chain([10, 0]),
    );
    payload.extend(pinion_state::rdb::crc64(0, &payload).to_le_bytes());
    let restore = |name: &str| {
        let head = format!(
            "*4\r\n${}\r\n{name}\r\n$15000\r\n{}\r\n$1\r\n0\r\n${}\r\n",
            name.len(),
            "k".repeat(15_000),
            payload.len()
        );
        [head.as_bytes(), &payload, b"\r\n"].concat()
    };
    let requests = [
        words(&format!("HEXPIRE hash 1000 FIELDS 140 {}", fields.join(" "))),
        words("DELEX long IFDEQ 0123456789abcdef"),
        restore("RESTORE"),
        restore("RESTORE-ASKING"),
    ];
    let found = requests.map(|request| {
        let client = cluster.connect(0, 0);
        pipeline(&mut cluster, client, "PING");
        cluster.send(client, &[request, words("SET after 1")].concat());
        Vec::from_iter(replies(&mut cluster, client, 2).iter().map(|reply| match reply {
            Value::Error(text) => text.split(' ').take(1).collect(),
            other => format!("{other:?}"),
        }))
    });
    assert_eq!(found, [["TOOLONG", "TRYAGAIN"]; 4]);
}

/// The MGET is too long for a direct read, and the cold key needs the disk.
#[test]
fn client_caching_applies_to_a_read_that_cannot_be_direct() {
    for read in ["GET a", "MGET a a"] {
        let (mut cluster, client) = one_core(seed(729));
        let value = "x".repeat(70_000);
        let flush = if read == "GET a" { "PINION FLUSH" } else { "PING" };
        pipeline(&mut cluster, client, &format!("SET a {value}; SET b 1; {flush}; CLIENT TRACKING ON OPTIN"));
        cluster.run_until(1_000, |_| false);
        let found = pipeline(&mut cluster, client, &format!("CLIENT CACHING yes; {read}; GET b; INFO stats"));
        assert_eq!(found[2], text("1"));
        let Value::Bulk(Some(info)) = &found[3] else { panic!("{:?}", found[3]) };
        assert!(String::from_utf8_lossy(info).contains("tracking_total_keys:1\r"), "{read}");
    }
}

/// T15: each field changes another piece of the string, and each piece repeats the key.
#[test]
fn no_write_follows_a_bitfield_that_exceeds_a_limit() {
    let (mut cluster, client) = one_core(seed(726));
    let fields = String::from_iter((0..60_000).map(|field| format!(" SET u8 #{} 1", field * 8_192)));
    let found =
        pipeline(&mut cluster, client, &format!("BITFIELD {}{fields}; SET after 1", "k".repeat(1_000)));
    assert!(found.iter().all(|reply| matches!(reply, Value::Error(_))), "{:?}", found[1]);
}

#[test]
fn pipelines_that_exceed_the_budget_for_proposals_wait() {
    let (mut cluster, _) = one_core(seed(727));
    let bytes = cluster.node_mut(0).expect("it runs").machine_mut(0).owner().proposal_room_bytes() / 200;
    super::leadership::slow_disk(&mut cluster, 0, 50);
    let clients = Vec::from_iter((0..20).map(|_| cluster.connect(0, 0)));
    for (number, &client) in clients.iter().enumerate() {
        let sets = (0..20).map(|key| format!("SET {number}:{key} {}", "v".repeat(bytes)));
        send(&mut cluster, client, &Vec::from_iter(sets).join("; "));
    }
    for client in clients {
        assert_eq!(replies(&mut cluster, client, 20), vec![Value::Simple("OK".into()); 20]);
    }
}

#[test]
fn a_pipeline_that_reads_its_own_writes_takes_few_flushes() {
    let (mut cluster, client) = one_core(seed(728));
    let before = jobs_and_flushes(&cluster).1;
    let found = pipeline(&mut cluster, client, &["INCR k; GET k"; 50].join("; "));
    assert_eq!(found[99], text("50"));
    let flushes = jobs_and_flushes(&cluster).1 - before;
    assert!(flushes < 10, "{flushes} flushes");
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn bugs_in_the_order_of_one_log_are_caught() {
    for (bug, test) in [
        ("read-misses-open-round", "a_read_sees_the_earlier_writes_of_its_pipeline_and_no_later_ones"),
        ("read-misses-durable-write", "a_cold_write_does_not_hide_behind_a_later_one"),
        ("read-misses-durable-write", "no_reader_sees_a_part_of_an_mset"),
        ("round-spans-flushes", "a_crash_keeps_all_writes_of_a_round_or_none"),
        ("failed-write-ignored", "no_write_follows_a_command_that_may_exceed_a_limit"),
        ("read-misses-open-round", "chains::pipelines_keep_their_order_on_a_standalone_node"),
        ("read-misses-durable-write", "chains::pipelines_keep_their_order_on_a_standalone_node"),
    ] {
        pinion_io::planted::assert_caught(bug, &[&format!("nodes::rounds::{test}")]);
    }
}
