//! Resident memory under overload, as the kernel counts it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use super::process::{Scratch, Server};

/// What the server is given.
const MEMORY_MIB: u64 = 256;
/// What the server is given that has up to a thousand groups.
const GROUPS_MEMORY_MIB: u64 = 512;
/// What it may take, in hundredths.
const ALLOWED_PERCENT: u64 = 110;
/// Bytes that the writers of small rows write: several times the budget for dirty rows.
const WRITTEN_BYTES: usize = 200 << 20;
/// Keys of a mebibyte each, which clients ask for and do not read.
const LARGE_KEYS: usize = 30;

pub(super) fn set(key: &str, value: &[u8]) -> Vec<u8> {
    let head = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${}\r\n", key.len(), value.len());
    [head.as_bytes(), value, b"\r\n"].concat()
}

pub(super) fn get(key: &str) -> Vec<u8> {
    format!("*2\r\n$3\r\nGET\r\n${}\r\n{key}\r\n", key.len()).into_bytes()
}

/// Bytes that do not compress, of any length up to a mebibyte.
pub(super) fn noise(seed: u64) -> Vec<u8> {
    let mut bytes = vec![0; 1 << 20];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes
}

fn connect(server: &Server) -> TcpStream {
    let stream = TcpStream::connect(server.address).expect("it listens");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout can be set");
    stream
}

/// Writes values in pipelines and reads every reply: OK, or an error that says to try again. Only the first counts for the `bytes`.
#[expect(clippy::disallowed_methods, reason = "a server that refuses for ever must end the test")]
fn write_rows(server: &Server, seed: u64, bytes: usize, sizes: std::ops::Range<usize>, pipeline: usize) {
    let (mut rng, noise) = (fastrand::Rng::with_seed(seed), noise(seed));
    let (mut stream, mut written, mut line) = (BufReader::new(connect(server)), 0, Vec::new());
    let mut last_taken = Instant::now();
    while written < bytes {
        let before = written;
        let (mut requests, mut lens) = (Vec::new(), Vec::new());
        for _ in 0..pipeline {
            let (from, len) = (rng.usize(..1000), rng.usize(sizes.clone()));
            requests
                .extend_from_slice(&set(&format!("key:{}", rng.u32(..1_000_000)), &noise[from..from + len]));
            lens.push(len);
        }
        let mut sender = stream.get_ref().try_clone().expect("a socket can be shared");
        std::thread::scope(|scope| {
            scope.spawn(move || sender.write_all(&requests).expect("it reads"));
            for len in lens {
                line.clear();
                let read = stream.read_until(b'\n', &mut line).expect("it answers");
                assert!(read > 0, "the server closed a connection");
                let reply = String::from_utf8_lossy(&line);
                assert!(reply == "+OK\r\n" || reply.starts_with("-TRYAGAIN"), "{reply}");
                written += if reply == "+OK\r\n" { len } else { 0 };
            }
        });
        if written > before {
            last_taken = Instant::now();
        }
        assert!(last_taken.elapsed() < Duration::from_secs(120), "it takes no more writes");
    }
}

/// Many clients begin a large value and never end it.
fn leave_incomplete(server: &Server) -> Vec<TcpStream> {
    let begun = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$16000000\r\n";
    let (noise, mut clients) = (noise(1), Vec::new());
    for _ in 0..60 {
        let mut client = connect(server);
        client.set_write_timeout(Some(Duration::from_secs(5))).expect("a timeout can be set");
        // The server ends those that hold too much: then writing fails.
        let _ = client.write_all(begun).and_then(|()| (0..4).try_for_each(|_| client.write_all(&noise)));
        clients.push(client);
    }
    clients
}

/// Many clients ask for large values and read nothing.
fn ask_and_read_nothing(server: &Server) -> Vec<TcpStream> {
    for key in 0..LARGE_KEYS {
        let mut client = connect(server);
        let value = noise(key as u64);
        loop {
            client.write_all(&set(&format!("large:{key}"), &value)).expect("it reads");
            let mut reply = [0; 3];
            client.read_exact(&mut reply).expect("it answers");
            if &reply == b"+OK" {
                break;
            }
            client = connect(server);
        }
    }
    let ask = |number: usize| {
        let mut client = connect(server);
        let requests: Vec<u8> =
            (0..100).flat_map(|key| get(&format!("large:{}", (number + key) % LARGE_KEYS))).collect();
        client.write_all(&requests).expect("it reads");
        client
    };
    (0..120).map(ask).collect()
}

pub(super) fn status(server: &Server, field: &str) -> u64 {
    let path = format!("/proc/{}/status", server.process_id());
    let text = std::fs::read_to_string(path).expect("the server runs");
    let line = text.lines().find_map(|line| line.strip_prefix(field)).expect("the kernel tells it");
    let kib = line.trim_start_matches(':').trim().trim_end_matches("kB").trim();
    kib.parse().expect("a number")
}

/// The most that was ever resident is within the bound. Every moment counts: the kernel keeps the peak.
fn check_peak(server: &Server, after: &str) {
    check_peak_of(server, MEMORY_MIB, after);
}

pub(super) fn check_peak_of(server: &Server, memory_mib: u64, after: &str) {
    let (peak_kib, now_kib) = (status(server, "VmHWM"), status(server, "VmRSS"));
    println!("after {after}: {} MiB now, {} MiB at most", now_kib >> 10, peak_kib >> 10);
    let allowed_kib = memory_mib * 1024 * ALLOWED_PERCENT / 100;
    assert!(peak_kib <= allowed_kib, "{} MiB were resident after {after}", peak_kib >> 10);
}

/// O1, O5: whatever clients do, the resident memory of the server stays within what it was given, and it serves or says to try again; so
/// does that of the server that recovers after it was killed.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn resident_memory_stays_within_its_bound() {
    let scratch = Scratch::new("memory");
    let Some(cpus) = super::cpus(2) else { return };
    let memory = format!("{MEMORY_MIB}MiB");
    let mut server = Server::start(&scratch, &["--cores", &cpus, "--memory", &memory]);
    check_peak(&server, "the start");
    std::thread::scope(|scope| {
        for seed in 0..4 {
            let server = &server;
            scope.spawn(move || write_rows(server, seed, WRITTEN_BYTES / 4, 1_000..8_000, 100));
        }
    });
    check_peak(&server, "small rows");
    std::thread::scope(|scope| {
        for seed in 0..16 {
            let server = &server;
            scope.spawn(move || write_rows(server, seed, 16 << 20, 100_000..1_000_000, 8));
        }
    });
    check_peak(&server, "large rows");
    drop(leave_incomplete(&server));
    check_peak(&server, "incomplete commands");
    let readers = ask_and_read_nothing(&server);
    let mut client = server.connect();
    for _ in 0..20 {
        assert_eq!(client.ask(&["PING"]), "PONG");
        assert_eq!(client.ask(&["SET", "a", "b"]), "OK");
    }
    check_peak(&server, "readers that read nothing");
    drop(readers);
    // The replies that they left behind fill the budget of replies until the server sees that they are gone.
    let mut value = client.ask(&["GET", "a"]);
    while value.starts_with("TRYAGAIN ") {
        value = client.ask(&["GET", "a"]);
    }
    assert_eq!(value, "b");
    server.kill();
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", &memory]);
    check_peak(&server, "the recovery");
    assert_eq!(server.connect().ask(&["GET", "a"]), "b");
}

/// O1: the log of the first server is larger than the memory of the second.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_long_log_is_recovered_within_the_bound() {
    let scratch = Scratch::new("long-log");
    let Some(cpus) = super::cpus(1) else { return };
    let mut server = Server::start(&scratch, &["--cores", &cpus, "--memory", "8GiB"]);
    write_rows(&server, 1, 2 * WRITTEN_BYTES, 50_000..100_000, 20);
    let keys = server.connect().ask(&["DBSIZE"]);
    server.kill();
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", &format!("{MEMORY_MIB}MiB")]);
    check_peak(&server, "the recovery");
    assert_eq!(server.connect().ask(&["DBSIZE"]), keys);
}

/// Sends commands of a few KB together that each write a row of 4 MiB, and waits for the replies.
fn write_much_in_few_bytes(server: &Server) {
    const ROWS: usize = 100;
    let mut requests = b"SETRANGE {t}0 4194303 x\r\nEXISTS {t}0\r\n".to_vec();
    for number in 1..ROWS {
        requests.extend_from_slice(format!("BITOP OR {{t}}{number} {{t}}{}\r\n", number - 1).as_bytes());
        requests.extend_from_slice(b"*3\r\n$6\r\nEXPIRE\r\n$4\r\n{t}0\r\n$6\r\n100000\r\n");
    }
    let mut stream = connect(server);
    stream.write_all(&requests).expect("it reads");
    let expected = b":4194304\r\n:1\r\n".repeat(ROWS);
    let mut replies = vec![0; expected.len()];
    stream.read_exact(&mut replies).expect("it answers");
    assert_eq!(replies, expected);
}

/// O1: what short commands write is bounded as well: while they are executed, and when they are replayed after a kill.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn short_commands_that_write_much_stay_within_the_bound() {
    let scratch = Scratch::new("amplified");
    let Some(cpus) = super::cpus(2) else { return };
    let memory = format!("{MEMORY_MIB}MiB");
    let options = ["--cores", &cpus, "--memory", &memory];
    let mut server = Server::start(&scratch, &options);
    write_much_in_few_bytes(&server);
    check_peak(&server, "short commands");
    server.kill();
    let server = Server::start(&scratch, &options);
    check_peak(&server, "their recovery");
    assert_eq!(server.connect().ask(&["STRLEN", "{t}99"]), "4194304");
}

/// O1: each BITOP holds 40 MiB several times over, and many groups get one at the same moment.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn large_writes_of_many_groups_stay_within_the_bound() {
    let scratch = Scratch::new("large-writes");
    let Some(cpus) = super::cpus(1) else { return };
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", "512MiB", "--groups", "16"]);
    let mut clients = Vec::from_iter((0..16).map(|_| server.connect()));
    for (tag, client) in clients.iter_mut().enumerate() {
        assert_eq!(
            client.ask(&["SETBIT", &format!("{{{tag}}}source"), &((40 << 23) - 1).to_string(), "1"]),
            "0"
        );
    }
    std::thread::scope(|scope| {
        for (tag, client) in clients.iter_mut().enumerate() {
            let [target, source] = ["target", "source"].map(|name| format!("{{{tag}}}{name}"));
            scope.spawn(move || {
                assert_eq!(client.ask(&["BITOP", "NOT", &target, &source]), (40 << 20).to_string())
            });
        }
    });
    check_peak_of(&server, 512, "large writes");
}

/// O1: the bound holds whatever the number of groups that share the memory, for the same data, while it is written and after a start.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn many_groups_take_no_more_memory_than_one() {
    check_memory_of_groups(&["64"]);
}

#[test]
#[ignore = "takes minutes; run `.ci/soak memory`"]
fn a_thousand_groups_take_no_more_memory_than_one() {
    check_memory_of_groups(&["1", "1000"]);
}

fn check_memory_of_groups(counts: &[&str]) {
    let Some(cpus) = super::cpus(2) else { return };
    let memory = format!("{GROUPS_MEMORY_MIB}MiB");
    for &groups in counts {
        let scratch = Scratch::new(&format!("groups-{groups}"));
        let options = ["--cores", &cpus, "--memory", &memory, "--groups", groups, "--strict-order", "no"];
        let mut server = Server::start(&scratch, &options);
        std::thread::scope(|scope| {
            for seed in 0..4 {
                let server = &server;
                scope.spawn(move || write_rows(server, seed, WRITTEN_BYTES / 2, 300..500, 100));
            }
        });
        check_peak_of(&server, GROUPS_MEMORY_MIB, &format!("writes to {groups} groups"));
        // It reads every row, and these are more than the cache holds.
        assert!(server.connect().ask(&["DBSIZE"]).parse::<u64>().is_ok_and(|keys| keys > 600_000));
        check_peak_of(&server, GROUPS_MEMORY_MIB, &format!("reads of {groups} groups"));
        assert_eq!(server.connect().ask(&["SET", "a", groups]), "OK");
        server.kill();
        let server = Server::start(&scratch, &options);
        check_peak_of(&server, GROUPS_MEMORY_MIB, &format!("a start with {groups} groups"));
        assert_eq!(server.connect().ask(&["GET", "a"]), groups);
    }
}

/// Requests and replies of a pipeline may be more than the kernels hold, also when nothing is read before all is sent.
#[test]
fn a_long_pipeline_is_received_before_its_replies_are_read() {
    const REQUESTS: usize = 20_000;
    let scratch = Scratch::new("long-pipeline");
    let server = Server::start(&scratch, &["--memory", "2GiB"]);
    let text = "v".repeat(2_000);
    let reply = format!("${}\r\n{text}\r\n", text.len());
    let mut client = connect(&server);
    client.set_write_timeout(Some(Duration::from_secs(60))).expect("a timeout can be set");
    let requests = format!("*2\r\n$4\r\nECHO\r\n{reply}").repeat(REQUESTS);
    client.write_all(requests.as_bytes()).expect("the server receives on");
    let mut replies = vec![0; REQUESTS * reply.len()];
    client.read_exact(&mut replies).expect("it answers");
    assert!(replies == reply.repeat(REQUESTS).as_bytes());
}

/// Together, the pipelines exceed the memory for input. They must wait in the kernel, and not be refused.
#[test]
fn many_long_pipelines_are_served_without_an_error() {
    const WRITES: usize = 1_000;
    let scratch = Scratch::new("many-pipelines");
    let server = Server::start(&scratch, &["--memory", "256MiB"]);
    let requests = Vec::from_iter((0..WRITES).flat_map(|key| set(&key.to_string(), &[b'v'; 1_000])));
    let (clients, requests) = (Vec::from_iter((0..50).map(|_| connect(&server))), &requests);
    std::thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || {
                client.write_all(requests).expect("the server receives on");
                let replies = BufReader::new(client).lines().take(WRITES);
                let replies = Vec::from_iter(replies.map(|line| line.expect("it answers")));
                assert_eq!((replies.len(), replies.iter().find(|reply| *reply != "+OK")), (WRITES, None));
            });
        }
    });
    check_peak(&server, "50 pipelines");
}

/// O1: each element row repeats its long key, so each command exceeds the write limit.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn commands_on_a_large_collection_stay_within_the_bound() {
    let scratch = Scratch::new("memory-steps");
    let Some(cpus) = super::cpus(1) else { return };
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", &format!("{GROUPS_MEMORY_MIB}MiB")]);
    let (mut client, [a, b]) =
        (server.connect(), ["a", "b"].map(|key| format!("{{t}}{}", key.repeat(3_000))));
    let mut ask = |line: &str| client.ask(&Vec::from_iter(line.split(' ')));
    for part in 0..100 {
        ask(&format!(
            "ZADD {{t}}{}",
            String::from_iter((0..1_000).map(|member| format!(" {part} {part}:{member}")))
        ));
    }
    for (line, reply) in [
        (format!("ZUNIONSTORE {a} 1 {{t}}"), "100000"),
        (format!("RENAME {a} {b}"), "OK"),
        (format!("COPY {b} {a}"), "1"),
        (format!("ZRANGESTORE {a} {b} 1 -1"), "99999"),
        (format!("ZREMRANGEBYSCORE {b} 0 59"), "60000"),
    ] {
        assert_eq!(ask(&line), reply);
        check_peak_of(&server, GROUPS_MEMORY_MIB, &line[..6]);
    }
}

/// O1
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn the_longest_string_is_read_within_the_bound() {
    const BYTES: u64 = 512 << 20;
    let scratch = Scratch::new("memory-streamed");
    let Some(cpus) = super::cpus(1) else { return };
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", &format!("{GROUPS_MEMORY_MIB}MiB")]);
    let mut writer = server.connect();
    // It waits for the feature level.
    writer.ask(&["HSET", "hash", "field", "value"]);
    assert_eq!(writer.ask(&["SETRANGE", "long", &(BYTES - 1).to_string(), "x"]), BYTES.to_string());
    let (mut client, mut header, mut end) = (connect(&server), [0; 12], [0; 3]);
    client.write_all(&get("long")).unwrap();
    client.read_exact(&mut header).unwrap();
    assert_eq!(&header, b"$536870912\r\n");
    assert_eq!(writer.ask(&["DEL", "long"]), "1");
    std::io::copy(&mut (&client).take(BYTES - 1), &mut std::io::sink()).unwrap();
    client.read_exact(&mut end).unwrap();
    assert_eq!(&end, b"x\r\n");
    check_peak_of(&server, GROUPS_MEMORY_MIB, "GET");
}

/// O1: each flush copies its longest row. Then the elements are read from the disk at the same time.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn long_values_in_many_groups_stay_within_the_bound() {
    let scratch = Scratch::new("memory-flushes");
    let Some(cpus) = super::cpus(1) else { return };
    let memory = format!("{GROUPS_MEMORY_MIB}MiB");
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", &memory, "--groups", "32"]);
    let in_group = |group: u16| {
        let mut names = (0..).map(|number: u32| number.to_string());
        names.find(|name| pinion_state::Key::new(name.as_bytes()).slot().0 / 512 == group).unwrap()
    };
    let (keys, mut rng) = (Vec::from_iter((0..32).map(in_group)), fastrand::Rng::with_seed(1));
    let value = String::from_iter(std::iter::repeat_with(|| rng.alphanumeric()).take(1 << 20)).repeat(15);
    let mut writer = server.connect();
    let mut write = |words: &[&str]| while writer.ask(words).starts_with("TRYAGAIN") {};
    keys.iter().for_each(|key| write(&["HSET", &format!("{{{key}}}"), "f", &value[..7 << 20]]));
    keys.iter().for_each(|key| write(&["SET", key, &value]));
    check_peak_of(&server, GROUPS_MEMORY_MIB, "SET");
    let mut readers = Vec::from_iter(keys.iter().map(|_| server.connect()));
    readers.iter_mut().zip(&keys).for_each(|(it, key)| it.send(&["HSTRLEN", &format!("{{{key}}}"), "f"]));
    readers.iter_mut().for_each(|it| assert_eq!(it.receive(), Some((7 << 20).to_string())));
    check_peak_of(&server, GROUPS_MEMORY_MIB, "HSTRLEN");
}

/// O1: the requests arrive in one turn, and each read copies the element before it knows the size of its reply.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn simultaneous_reads_of_a_long_element_stay_within_the_bound() {
    use rustix::process::{Pid, Signal, kill_process};
    const ELEMENT_BYTES: usize = 10 << 20;
    let scratch = Scratch::new("memory-simultaneous");
    let Some(cpus) = super::cpus(1) else { return };
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", &format!("{MEMORY_MIB}MiB")]);
    assert_eq!(server.connect().ask(&["RPUSH", "l", &"a".repeat(ELEMENT_BYTES)]), "1");
    let mut clients = [(); 80].map(|()| connect(&server));
    assert_eq!(server.connect().ask(&["PING"]), "PONG");
    let process = Pid::from_raw(server.process_id().cast_signed()).unwrap();
    kill_process(process, Signal::STOP).unwrap();
    clients.iter_mut().for_each(|client| client.write_all(b"LRANGE l 0 -1\r\n").unwrap());
    kill_process(process, Signal::CONT).unwrap();
    std::thread::scope(|scope| {
        for client in clients {
            let bytes = ELEMENT_BYTES as u64;
            scope.spawn(move || {
                assert_eq!(std::io::copy(&mut client.take(bytes), &mut std::io::sink()).unwrap(), bytes)
            });
        }
    });
    check_peak(&server, "LRANGE");
}

/// O1: the replies take turns, so all are suspended after their first element.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn suspended_replies_hold_no_long_element() {
    const ELEMENT_BYTES: usize = 6 << 20;
    let scratch = Scratch::new("memory-suspended");
    let Some(cpus) = super::cpus(1) else { return };
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", &format!("{GROUPS_MEMORY_MIB}MiB")]);
    for element in ["a", "b"].map(|byte| byte.repeat(ELEMENT_BYTES)) {
        server.connect().ask(&["ZADD", "z", "1", &element]);
        server.connect().ask(&["RPUSH", "l", &element]);
        let fields = vec![&element[..ELEMENT_BYTES / 256]; 256];
        server.connect().ask(&[&["XADD", "s", "*"], &fields[..]].concat());
    }
    for request in ["ZRANGE z 0 -1\r\n", "LRANGE l 0 -1\r\n", "XRANGE s - +\r\n"] {
        std::thread::scope(|scope| {
            for mut client in [(); 80].map(|()| connect(&server)) {
                scope.spawn(move || {
                    client.write_all(request.as_bytes()).unwrap();
                    let bytes = 2 * ELEMENT_BYTES as u64;
                    assert_eq!(std::io::copy(&mut client.take(bytes), &mut std::io::sink()).unwrap(), bytes);
                });
            }
        });
        check_peak_of(&server, GROUPS_MEMORY_MIB, request);
    }
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn the_pool_follows_maxmemory_and_writes_go_on() {
    const LIMIT_BYTES: u64 = 32 << 20;
    let scratch = Scratch::new("maxmemory");
    let Some(cpus) = super::cpus(1) else { return };
    let flags = ["--cores", &cpus, "--memory", "4GiB", "--groups", "2", "--maxmemory", "32mb"];
    let server = Server::start(&scratch, &flags);
    let mut client = server.connect();
    let used_bytes = || -> u64 {
        let info = server.connect().ask(&["INFO", "memory"]);
        info.lines().find_map(|line| line.strip_prefix("used_memory:")?.parse().ok()).expect("it is shown")
    };
    let mut rng = fastrand::Rng::with_seed(1);
    let value: String = std::iter::repeat_with(|| rng.alphanumeric()).take(4_096).collect();
    // Writes 50 MiB to so many sets of 100 keys. Returns the highest usage.
    let run = |client: &mut super::Client, sets: usize| {
        let usages = (0..128).map(|round| {
            let keys = Vec::from_iter((0..100).map(|key| format!("{{{}}}{key}", round % sets)));
            let pairs = keys.iter().flat_map(|key| [&key[..], &value]);
            assert_eq!(client.ask(&Vec::from_iter(["MSET"].into_iter().chain(pairs))), "OK");
            used_bytes()
        });
        usages.max().expect("there are rounds")
    };
    assert!(run(&mut client, 1) <= LIMIT_BYTES);
    assert_eq!(client.ask(&["CONFIG", "SET", "maxmemory", "0"]), "OK");
    assert!(run(&mut client, 128) > LIMIT_BYTES, "the pool may grow again");
    assert_eq!(client.ask(&["CONFIG", "SET", "maxmemory", "32mb"]), "OK");
    super::nodes::eventually(|| used_bytes() <= LIMIT_BYTES);
    let read_all = |client: &mut super::Client| {
        for set in 0..128 {
            (0..100).for_each(|key| client.send(&["GET", &format!("{{{set}}}{key}")]));
            assert!((0..100).all(|_| client.receive().as_ref() == Some(&value)));
        }
        used_bytes()
    };
    assert!(read_all(&mut client) <= LIMIT_BYTES);
    assert_eq!(client.ask(&["CONFIG", "SET", "maxmemory", "1gb"]), "OK");
    assert!(read_all(&mut client) > LIMIT_BYTES, "the cache may grow again");
    assert_eq!(client.ask(&["CONFIG", "SET", "maxmemory", "32mb"]), "OK");
    super::nodes::eventually(|| used_bytes() <= LIMIT_BYTES);
}
