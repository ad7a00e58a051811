//! The size limits of a real server that has the least memory and a 1 GiB address space.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use super::cpus;
use super::process::{Scratch, Server};

const MIB: usize = 1 << 20;
const VALUE_BYTES: usize = 16 * MIB;
const REQUEST_BYTES: usize = 32 * MIB;
const ARGUMENTS: usize = 1 << 20;
/// A slow disk or an election may refuse a request a few times. A fault refuses it every time.
const ATTEMPTS: u32 = 8;

/// Limits the address space of a server to 1 GiB, like `ulimit -v`.
pub(super) fn cap_memory(server: &Server) {
    let process = Pid::from_raw(server.process_id().cast_signed()).expect("it has an id");
    let limit = Rlimit { current: Some(1 << 30), maximum: Some(1 << 30) };
    prlimit(Some(process), Resource::As, limit).expect("a user may lower the limits of its processes");
}

/// Runs `check` on a server with the least memory for `cores` cores.
fn on_smallest_server(name: &str, cores: usize, check: impl FnOnce(&Server)) {
    let Some(cpus) = cpus(cores) else { return };
    let scratch = Scratch::new(&format!("limits-{name}-{cores}"));
    let memory = (pinion_config::MEMORY_BYTES_PER_CORE_MIN * cores as u64).to_string();
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", &memory, "--groups", "8"]);
    cap_memory(&server);
    check(&server);
}

/// A request of the words in `line`, followed by `more` arguments.
fn request<T: AsRef<[u8]>>(line: &str, more: &[T]) -> Vec<u8> {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let mut bytes = format!("*{}\r\n", words.len() + more.len()).into_bytes();
    for argument in words.into_iter().chain(more.iter().map(AsRef::as_ref)) {
        write!(bytes, "${}\r\n", argument.len()).expect("a vector takes everything");
        bytes.extend_from_slice(argument);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

fn words(line: &str) -> Vec<u8> {
    request::<&str>(line, &[])
}

fn text(bytes: usize) -> Vec<u8> {
    vec![b'x'; bytes]
}

/// A request of exactly `bytes` bytes: `line`, and two pairs of a name and a value.
fn pairs(line: &str, bytes: usize) -> Vec<u8> {
    let with = |last| request(line, &[b"{t}a".to_vec(), text(VALUE_BYTES), b"{t}b".to_vec(), text(last)]);
    let framing_bytes = with(VALUE_BYTES).len() - 2 * VALUE_BYTES;
    with(bytes - VALUE_BYTES - framing_bytes)
}

/// Reads one reply. Returns its first line, or the first error among its elements.
fn first_line(stream: &mut BufReader<TcpStream>) -> String {
    let mut line = String::new();
    stream.read_line(&mut line).expect("the server replies");
    line.truncate(line.trim_end().len());
    match (line.bytes().next(), line.get(1..).and_then(|count| count.parse::<u64>().ok())) {
        (Some(b'$'), Some(bytes)) => {
            let read = std::io::copy(&mut stream.take(bytes + 2), &mut std::io::sink());
            assert_eq!(read.ok(), Some(bytes + 2));
            line
        }
        (Some(b'*'), Some(count)) => {
            let errors: Vec<_> =
                (0..count).map(|_| first_line(stream)).filter(|it| it.starts_with('-')).collect();
            errors.into_iter().next().unwrap_or(line)
        }
        _ => line,
    }
}

/// Sends all of `sent` on a new connection, and then reads `count` replies, as most clients do.
fn ask(server: &Server, sent: &[u8], count: usize) -> Vec<String> {
    let stream = TcpStream::connect(server.address).expect("it listens");
    stream.set_read_timeout(Some(Duration::from_secs(120))).expect("a timeout can be set");
    let mut stream = BufReader::new(stream);
    stream.get_mut().write_all(sent).expect("the server receives the whole request");
    (0..count).map(|_| first_line(&mut stream)).collect()
}

/// Asserts that each reply starts with the expected text.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "real servers take real time")]
fn check(server: &Server, sent: &[u8], expected: &[&str]) {
    let is_transient = |reply: &String| reply.starts_with("-TRYAGAIN") || reply.starts_with("-UNKNOWN");
    let mut replies = ask(server, sent, expected.len());
    for attempt in 1..ATTEMPTS {
        if replies.iter().any(is_transient) {
            std::thread::sleep(Duration::from_millis(125 << attempt));
            replies = ask(server, sent, expected.len());
        }
    }
    for (index, (reply, expected)) in replies.iter().zip(expected).enumerate() {
        assert!(reply.starts_with(expected), "reply {index} is {reply:?}, not {expected:?}");
    }
}

/// The largest values, requests and replies.
pub(super) fn check_largest_requests(server: &Server) {
    let writes = [words("SET a 1"), request("SET a", &[text(VALUE_BYTES)]), words("SET b 1")];
    check(server, &writes.concat(), &["+OK"; 3]);
    check(server, &words("SETRANGE b 16777215 x"), &[":16777216"]);
    check(server, &["PING", "GET a", "DUMP b"].map(words).concat(), &["+PONG", "$16777216", "$16777232"]);
    // `a` and `b` are in different groups.
    check(server, &[words("MGET a b a b"), words("PING")].concat(), &["*4", "+PONG"]);
    let too_long = "-TOOLONG the reply would exceed 64 MiB";
    check(server, &words("MGET a a a a a"), &[too_long]);
    check(server, &words("MGET a b a b a b a b"), &[too_long]);
    let transaction = [words("MULTI"), request("SET a", &[text(VALUE_BYTES)]), words("GET a"), words("EXEC")];
    check(server, &transaction.concat(), &["+OK", "+QUEUED", "+QUEUED", "*2"]);
    check(server, &pairs("MSET", REQUEST_BYTES), &["+OK"]);
    // Its batches, one for each group, together exceed the memory for proposals.
    let keys: Vec<_> = (0..320).map(|key| [key.to_string().into_bytes(), text(32_000)].concat()).collect();
    check(server, &request("DEL", &keys), &[":0"]);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_server_with_enough_memory_takes_a_transaction_of_100_000_values() {
    let Some(cpus) = cpus(2) else { return };
    let scratch = Scratch::new("limits-bulk");
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", "2GiB"]);
    let sets = Vec::from_iter((0..100_000).map(|key| request(&format!("SET key:{key}"), &[text(300)])));
    let block = [words("MULTI"), sets.concat(), words("DBSIZE"), words("EXEC"), words("DBSIZE")];
    assert_eq!(ask(&server, &block.concat(), 100_004)[100_001..], ["+QUEUED", "*100001", ":100000"]);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn the_largest_requests_are_served_with_the_least_memory() {
    for cores in [1, 2] {
        on_smallest_server("largest", cores, check_largest_requests);
    }
}

#[test]
fn an_8_mib_value_is_stored_with_512_mib_on_two_cores() {
    let Some(cpus) = cpus(2) else { return };
    let scratch = Scratch::new("limits-8-mib");
    let server = Server::start(&scratch, &["--cores", &cpus, "--memory", "512MiB"]);
    let sent = [request("SET k", &[text(8 * MIB)]), words("STRLEN k")].concat();
    check(&server, &sent, &["+OK", ":8388608"]);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn large_hashes_are_written_and_read_in_pipelines() {
    on_smallest_server("hashes", 2, |server| {
        check(server, &pairs("HSET large", REQUEST_BYTES), &[":"]);
        check(server, &words("HGETALL large"), &["*4"]);
        let writes: Vec<_> = (0..4).map(|field| request(&format!("HSET h {field}"), &[text(MIB)])).collect();
        check(server, &writes.concat(), &[":"; 4]);
        let reads = [words("HLEN h"), words("HGETALL h").repeat(40)].concat();
        check(server, &reads, &[&[":4"][..], &["*8"; 40]].concat());
    });
}

#[test]
fn a_request_may_have_a_million_arguments() {
    on_smallest_server("arguments", 2, |server| {
        check(server, &request("MGET", &vec!["k"; ARGUMENTS - 1]), &["*1048575"]);
        let error = "-ERR Protocol error: invalid multibulk length, the request exceeds 1048576 arguments";
        check(server, &request("MGET", &vec!["k"; ARGUMENTS]), &[error]);
    });
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn input_beyond_each_limit_gets_a_final_error() {
    on_smallest_server("beyond", 2, |server| {
        // A command, the limit of its last argument, and the replies at the limit and beyond it.
        for (line, limit, served, refused) in [
            ("GET", 32 << 10, "$-1", "-ERR key exceeds maximum allowed size (32768 bytes)"),
            ("KEYS", 1 << 10, "*0", "-ERR pattern exceeds maximum allowed size (1024 bytes)"),
            ("CLIENT SETNAME", 1 << 10, "+OK", "-ERR Client names cannot be longer than 1024 bytes"),
            ("CLIENT SETINFO lib-name", 1 << 10, "+OK", "-ERR lib-name cannot be longer than 1024 bytes"),
            (
                "ECHO",
                VALUE_BYTES,
                "$16777216",
                "-ERR Protocol error: invalid bulk length, an argument exceeds 16777216 bytes",
            ),
        ] {
            check(server, &request(line, &[text(limit)]), &[served]);
            check(server, &request(line, &[text(limit + 1)]), &[refused]);
        }
        // A command, an argument, how often it may be repeated, and the replies.
        for (line, argument, limit, served, refused) in [
            ("COMMAND INFO", "get", 256, "*256", "-ERR too many names: ask for 256 at a time"),
            // A watched key counts 96 bytes more than its length.
            (
                "WATCH",
                "a-watched-key-of-exactly-32-byte",
                1 << 18,
                "+OK",
                "-TOOLONG the transaction exceeds 32 MiB",
            ),
        ] {
            check(server, &request(line, &vec![argument; limit]), &[served]);
            check(server, &request(line, &vec![argument; limit + 1]), &[refused]);
        }
        check(
            server,
            &pairs("MSET", REQUEST_BYTES + 1),
            &["-ERR Protocol error: request exceeds 33554432 bytes"],
        );
        check(server, &request("ACL SETUSER v", &vec!["~k"; 100_000]), &["+OK"]);
        check(server, &request("HSET h", &[text(16 << 20), text(1)]), &[":"]);
        let inline = |bytes: usize| [b"ECHO ", &text(bytes - 5)[..], b"\n"].concat();
        check(server, &inline(64 << 10), &["$65531"]);
        check(server, &inline((64 << 10) + 1), &["-ERR Protocol error: too big inline request"]);

        check(server, &words("SETBIT s 134217727 1"), &[":"]);
        check(server, &words("SETBIT long 4294967295 1"), &[":"]);
        check(server, &words("GETRANGE long 1 67108864"), &["$67108864"]);
        check(server, &words("GETEX long PERSIST"), &["-TOOLONG"]);
        for line in ["SETRANGE s 536870912 x", "APPEND long x"] {
            check(server, &words(line), &["-ERR string exceeds maximum allowed size"]);
        }
        check(server, &words(&format!("BITOP OR s{}", " s".repeat(9))), &["-TOOLONG the number of strings"]);
        check(server, &words("LCS s s"), &["-ERR Insufficient memory"]);
        check(
            server,
            &["HSET h f v", "HRANDFIELD h -1048577"].map(words).concat(),
            &[":", "-TOOLONG the reply would exceed 1048576 fields"],
        );

        let (too_long, aborted) = ("-TOOLONG the transaction exceeds 32 MiB", "-EXECABORT");
        let block = |commands: Vec<u8>| [words("MULTI"), commands, words("EXEC")].concat();
        let set = request("SET s", &[text(VALUE_BYTES)]);
        check(server, &block(set.repeat(2)), &["+OK", "+QUEUED", too_long, aborted]);
        let echo = request("ECHO", &[text(MIB)]);
        check(
            server,
            &block(echo),
            &["+OK", "+QUEUED", "-EXECABORT Transaction discarded because of: TOOLONG"],
        );
        let queued =
            [&["+OK"][..], &["+QUEUED"; 70], &["-TOOLONG the command or transaction would"]].concat();
        check(server, &request("SET s", &[text(16 << 20)]), &["+OK"]);
        check(server, &block(words("STRLEN s").repeat(70)), &queued);
    });
}
