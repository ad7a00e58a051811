//! Where the time goes, measured from outside.
#![expect(clippy::disallowed_methods, reason = "a client measures by its own clock")]

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::process::{Client, Scratch, Server};

/// Writes that are sent together.
const DEPTH: usize = 16;
/// Those, so often: no more than the server keeps, so that every request of a run is compared.
const ROUNDS: usize = 60;
/// The slowest that are asked for.
const SLOWEST: usize = 1_000;
/// Host machines take the CPU away, which no guest counts: it must not happen once.
const TRIES: usize = 10;

/// How long threads could have run and did not, for want of a CPU: all of `process`, and this one.
fn kept_waiting(process: u32) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).expect("the server runs");
    let threads = threads.map(|thread| thread.expect("as before").path().join("schedstat"));
    let of_thread = |path: PathBuf| {
        // A thread may have ended, and a kernel may count nothing.
        let text = std::fs::read_to_string(path).unwrap_or_default();
        text.split(' ').nth(1).and_then(|nanos| nanos.parse::<u64>().ok()).unwrap_or(0)
    };
    threads.map(of_thread).sum::<u64>() + of_thread("/proc/thread-self/schedstat".into())
}

/// What the kernel takes for the way there and back, with a server and a client that both sleep: the median of PINGs.
fn kernel_nanos(client: &mut Client) -> u64 {
    let ping = |_| {
        std::thread::sleep(Duration::from_millis(1));
        let begun = Instant::now();
        assert_eq!(client.ask(&["PING"]), "PONG");
        begun.elapsed().as_nanos() as u64
    };
    let mut nanos: Vec<u64> = (0..ROUNDS).map(ping).collect();
    // A delay in the server itself must not pass for it.
    (*nanos.select_nth_unstable(ROUNDS / 2).1).min(500_000)
}

/// Sends writes of keys with this prefix, some at a time; answers how long the client waited for each.
fn waits(server: &Server, prefix: &str) -> BTreeMap<String, u64> {
    let mut stream = TcpStream::connect(server.address).expect("it listens");
    stream.set_nodelay(true).expect("a socket has this option");
    let mut replies = BufReader::new(stream.try_clone().expect("a descriptor is left"));
    let (mut waits, mut line) = (BTreeMap::new(), String::new());
    for round in 0..ROUNDS {
        let keys: Vec<String> = (0..DEPTH).map(|number| format!("{prefix}:{round}:{number}")).collect();
        let mut batch = String::new();
        for key in &keys {
            write!(batch, "SET {key} value\r\n").expect("memory can be written");
        }
        let begun = Instant::now();
        stream.write_all(batch.as_bytes()).expect("it listens");
        for key in keys {
            line.clear();
            replies.read_line(&mut line).expect("it answers");
            assert_eq!(line, "+OK\r\n");
            waits.insert(key, begun.elapsed().as_nanos() as u64);
        }
    }
    waits
}

/// The slowest requests of the server: their keys, the sum of their stages, and their whole as the server says it.
fn slowest(client: &mut Client) -> Vec<(String, u64, u64)> {
    client.send(&["PINION", "SLOWEST", &SLOWEST.to_string()]);
    let mut next = || client.receive().expect("nothing of this is missing");
    let count: usize = next().parse().expect("a count");
    let mut all = Vec::new();
    for _ in 0..count {
        assert_eq!(next(), "18");
        let (mut key, mut stages) = (String::new(), Vec::new());
        for _ in 0..9 {
            match next().as_str() {
                "arguments" => {
                    let arguments: Vec<String> =
                        (0..next().parse().expect("a count")).map(|_| next()).collect();
                    key = arguments[1].clone();
                }
                "stages_ns" => {
                    let values = (0..next().parse::<usize>().expect("a count")).map(|_| next());
                    stages =
                        values.skip(1).step_by(2).map(|nanos| nanos.parse().expect("a number")).collect();
                }
                "socket_ns" => (0..next().parse().expect("a count")).for_each(|_| drop(next())),
                _ => drop(next()),
            }
        }
        let whole = stages.pop().expect("the total stands last");
        all.push((key, stages.iter().sum(), whole));
    }
    all
}

/// Of what the client of a run waited by its own clock, no more than 5 % is without a name in the server's records of the same
/// requests: the way through the kernel apart, and the time for which the machine had no CPU for either.
#[test]
#[ignore = "judges time, which needs an idle machine; the simulator's clients_wait_for_what_stages_name does so on any"]
fn stages_name_what_clients_wait_for() {
    let scratch = Scratch::new("latency");
    let Some(cpus) = super::cpus(1) else { return };
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", "256MiB"]);
    let mut client = server.connect();
    let kernel_nanos = kernel_nanos(&mut client);
    let mut least = 1.0_f64;
    for attempt in 0..TRIES {
        assert_eq!(client.ask(&["PINION", "SLOWEST", "RESET"]), "OK");
        let before = kept_waiting(server.process_id());
        let waits = waits(&server, &attempt.to_string());
        let kept_waiting = kept_waiting(server.process_id()) - before;
        let mut named = BTreeMap::new();
        for (key, sum, whole) in slowest(&mut client) {
            assert_eq!(sum, whole, "the stages of {key} do not sum to its whole");
            named.insert(key, whole);
        }
        // Requests that were sent together waited together: of each round, the last one counts.
        let (mut waited, mut unnamed) = (0, 0);
        for (key, &wait) in &waits {
            let whole = *named.get(key).unwrap_or_else(|| panic!("{key} is not among the slowest"));
            assert!(whole <= wait, "{key}: {whole} ns in the server, but {wait} ns for its client");
            if key.ends_with(&format!(":{}", DEPTH - 1)) {
                waited += wait;
                unnamed += (wait - whole).saturating_sub(kernel_nanos);
            }
        }
        println!(
            "waited {waited} ns; {unnamed} without a name beyond PINGs of {kernel_nanos}; {kept_waiting} without a CPU"
        );
        least = least.min(unnamed.saturating_sub(kept_waiting) as f64 / waited as f64);
        if least <= 0.05 {
            return;
        }
    }
    panic!("{:.1} % of what clients wait for has no name", least * 100.0);
}

/// The receive wait and the send wait of each of the slowest requests, in nanoseconds.
fn socket_waits_of_slowest(client: &mut Client) -> Vec<[u64; 2]> {
    client.send(&["PINION", "SLOWEST"]);
    let mut next = || client.receive().expect("nothing of this is missing");
    let count = next().parse().expect("a count");
    let waits = |_| {
        while next() != "socket_ns" {}
        let fields: Vec<String> = (0..5).map(|_| next()).collect();
        [2, 4].map(|at| fields[at].parse().expect("a number"))
    };
    (0..count).map(waits).collect()
}

/// The setting also reaches connections that are open, and switching it loses no bytes.
#[test]
fn the_kernel_reports_how_long_a_request_waited_for_a_stopped_server() {
    use rustix::process::{Pid, Signal, kill_process};
    const STOPPED: Duration = Duration::from_millis(200);
    let scratch = Scratch::new("socket-wait");
    let Some(cpus) = super::cpus(1) else { return };
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", "256MiB"]);
    let process = Pid::from_raw(server.process_id().cast_signed()).expect("the id is positive");
    let is_stopped = || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", server.process_id())).expect("it runs");
        let mut states =
            threads.flatten().filter_map(|it| std::fs::read_to_string(it.path().join("stat")).ok());
        states.all(|stat| stat.contains("(iou-") || stat.contains(") T "))
    };
    let mut client = server.connect();
    let large: String = (0..20_000).map(|number| format!("{number},")).collect();
    for setting in ["yes", "no", "yes"] {
        assert_eq!(client.ask(&["CONFIG", "SET", "socket-timestamps", setting]), "OK");
        assert_eq!(client.ask(&["SET", "large", &large]), "OK");
        assert!(client.ask(&["GET", "large"]) == large, "the value changed");
        // The kernel turns timestamps on in the background.
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(client.ask(&["PINION", "SLOWEST", "RESET"]), "OK");
        assert_eq!(client.ask(&["PING"]), "PONG");
        kill_process(process, Signal::STOP).expect("the server runs");
        while !is_stopped() {
            std::thread::yield_now();
        }
        let begun = Instant::now();
        client.send(&["PING"]);
        std::thread::sleep(STOPPED);
        kill_process(process, Signal::CONT).expect("the server runs");
        assert_eq!(client.receive().as_deref(), Some("PONG"));
        let waited = begun.elapsed();
        let waits = socket_waits_of_slowest(&mut client);
        let longest =
            waits.iter().map(|[receive, _]| Duration::from_nanos(*receive)).max().expect("requests");
        if setting == "yes" {
            assert!(STOPPED / 2 < longest && longest < 2 * waited, "{longest:?} of {waited:?}");
        } else {
            assert_eq!(longest, Duration::ZERO);
        }
        assert!(waits.iter().all(|[_, send]| *send > 0), "{waits:?}");
    }
    // A timed receive reports the end of the input.
    let mut stream = TcpStream::connect(server.address).expect("it listens");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket has this option");
    stream.write_all(b"PING\r\n").expect("it reads");
    stream.shutdown(std::net::Shutdown::Write).expect("the socket is open");
    assert_eq!(std::io::read_to_string(stream).expect("the server closes it"), "+PONG\r\n");
}

/// A client that reads nothing is named, and the others' requests are as fast as before.
#[test]
fn a_client_that_reads_nothing_is_named() {
    let scratch = Scratch::new("unread");
    let Some(cpus) = super::cpus(1) else { return };
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", "256MiB"]);
    let mut good = server.connect();
    assert_eq!(good.ask(&["SET", "large", &"v".repeat(1 << 20)]), "OK");
    let mut idle = server.connect();
    assert_eq!(idle.ask(&["CLIENT", "SETNAME", "idler"]), "OK");
    for _ in 0..16 {
        idle.send(&["GET", "large"]);
    }
    let end = Instant::now() + Duration::from_secs(60);
    loop {
        assert!(Instant::now() < end, "a client that takes nothing is not told");
        assert_eq!(good.ask(&["PING"]), "PONG");
        good.send(&["PINION", "LATENCY", "client"]);
        // One core: names and values in turn, the series of clients, then those that take nothing.
        let mut next = || good.receive().expect("nothing of this is missing");
        assert_eq!((next().as_str(), next().as_str()), ("1", "16"));
        while next() != "series" {}
        for _ in 0..next().parse().expect("a count") {
            let head: Vec<String> = (0..6).map(|_| next()).collect();
            assert_eq!(head[1], "client/unsent");
            (0..head[5].parse().expect("a count")).for_each(|_| drop(next()));
        }
        assert_eq!(next(), "untaken");
        let told: Vec<Vec<String>> = (0..next().parse().expect("a count"))
            .map(|_| (0..next().parse().expect("a count")).map(|_| next()).collect())
            .collect();
        let Some(client) = told.iter().find(|client| client[2] == "idler") else { continue };
        assert_eq!(told.len(), 1, "{told:?}");
        let [bytes, nanos] = [3, 4].map(|field| client[field].parse::<u64>().expect("a number"));
        if nanos >= 300_000_000 {
            assert!(bytes > 0);
            return;
        }
    }
}
