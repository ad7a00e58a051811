//! Resident memory under the requests of gateways.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};

use super::admin::get;
use super::memory::{check_peak_of, status};
use super::process::{Scratch, Server};

const MEMORY_MIB: u64 = 256;

fn start(scratch: &Scratch, gateway: &str) -> (Server, SocketAddr) {
    start_with(scratch, gateway, MEMORY_MIB)
}

fn start_with(scratch: &Scratch, gateway: &str, memory_mib: u64) -> (Server, SocketAddr) {
    let (cpu, port) = (super::cpus(1).expect("a CPU"), format!("--{gateway}-port"));
    let server =
        Server::start(scratch, &["--cores", &cpu, "--memory", &format!("{memory_mib}MiB"), &port, "0"]);
    let (_, rest) = server.said.split_once(" gateway on http://").expect("it says where");
    let address = rest.split_whitespace().next().and_then(|at| at.parse().ok()).expect("an address");
    (server, address)
}

pub(super) fn request(line: &str, headers: &str, body: &str) -> String {
    let fixed = "Host: localhost\r\nAuthorization: any\r\nConnection: close";
    format!("{line} HTTP/1.1\r\n{fixed}\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
}

pub(super) fn operation(name: &str, body: &str) -> String {
    request("POST /", &format!("X-Amz-Target: DynamoDB_20120810.{name}\r\n"), body)
}

/// The body of a successful response.
pub(super) fn ok(address: SocketAddr, request: &str) -> String {
    let (status, rest) = get(address, request);
    assert!(status.contains(" 200 "), "{status} {rest}");
    rest.split_once("\r\n\r\n").expect("the head ends").1.to_owned()
}

/// Reads only the status of the response, and keeps the connection open.
fn stall(address: SocketAddr, request: &str) -> (u16, BufReader<TcpStream>) {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout can be set");
    stream.write_all(request.as_bytes()).expect("it reads");
    let (mut stream, mut line) = (BufReader::new(stream), String::new());
    stream.read_line(&mut line).expect("it answers");
    (line[9..12].parse().expect("a status"), stream)
}

pub(super) fn create_table(address: SocketAddr) {
    let table = json!({
        "TableName": "tab",
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{ "AttributeName": "p", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "p", "AttributeType": "N" }],
    });
    ok(address, &operation("CreateTable", &table.to_string()));
}

/// Stores items with one value each, and returns the request that reads all of them.
fn put_items(address: SocketAddr, count: usize, value: &str) -> String {
    for key in 0..count {
        let body = format!(r#"{{"TableName":"tab","Item":{{"p":{{"N":"{key}"}},"v":{value}}}}}"#);
        ok(address, &operation("PutItem", &body));
    }
    let keys = Vec::from_iter((0..count).map(|key| json!({ "p": { "N": key.to_string() } })));
    operation("BatchGetItem", &json!({ "RequestItems": { "tab": { "Keys": keys } } }).to_string())
}

/// O1
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_batch_of_items_with_many_tiny_maps_stays_within_the_memory() {
    const ITEMS: usize = 18;
    let scratch = Scratch::new("tiny-maps");
    let (server, address) = start(&scratch, "dynamodb");
    create_table(address);
    let maps = vec![r#"{"M":{"a":{"NULL":true}}}"#; 58_000].join(",");
    let batch = put_items(address, ITEMS, &format!(r#"{{"L":[{maps}]}}"#));
    let response = ok(address, &batch);
    let (returned, (_, rest)) = (
        response.matches(r#""v":"#).count(),
        response.split_once(r#""UnprocessedKeys":"#).expect("it is there"),
    );
    assert!(returned > 0 && returned + rest.matches(r#""p":"#).count() == ITEMS, "{returned} {rest}");
    check_peak_of(&server, MEMORY_MIB, "the batch");
}

/// O1
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn unread_responses_make_a_gateway_refuse_large_reads() {
    let scratch = Scratch::new("unread-batches");
    let (server, address) = start(&scratch, "dynamodb");
    create_table(address);
    // JSON takes 6 bytes for this character.
    let batch = put_items(address, 5, &json!({ "S": "\u{1}".repeat(400_000) }).to_string());
    let stalled = Vec::from_iter((0..30).map(|_| stall(address, &batch)));
    let statuses = Vec::from_iter(stalled.iter().map(|(status, _)| *status));
    assert!(statuses[0] == 200 && statuses.contains(&503), "{statuses:?}");
    let tables: Json = serde_json::from_str(&ok(address, &operation("ListTables", "{}"))).expect("JSON");
    assert_eq!(tables["TableNames"], json!(["tab"]));
    check_peak_of(&server, MEMORY_MIB, "unread responses");
    drop(stalled);
    assert!((0..1000).any(|_| stall(address, &batch).0 == 200), "the memory does not return");
}

fn large_item(key: usize) -> Json {
    json!({ "p": { "N": key.to_string() }, "v": { "S": "x".repeat(409_000) } })
}

#[test]
fn an_idle_server_takes_the_largest_batch_of_writes_whole() {
    let scratch = Scratch::new("largest-batch");
    let (_server, address) = start_with(&scratch, "dynamodb", 128);
    create_table(address);
    let puts = Vec::from_iter((0..25).map(|key| json!({ "PutRequest": { "Item": large_item(key) } })));
    let batch = operation("BatchWriteItem", &json!({ "RequestItems": { "tab": puts } }).to_string());
    let response = ok(address, &batch);
    assert!(response == r#"{"UnprocessedItems":{}}"#, "the response has {} bytes", response.len());
}

#[test]
fn a_request_that_a_core_refuses_does_not_fail_the_next() {
    let scratch = Scratch::new("refused-input");
    let (server, address) = start(&scratch, "dynamodb");
    create_table(address);
    let put = |item: Json| operation("PutItem", &json!({ "TableName": "tab", "Item": item }).to_string());
    let incomplete = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\n{}", "x".repeat(99_000));
    let mut hoarders = Vec::new();
    let refusal = (0..30).find_map(|_| {
        for _ in 0..30 {
            let mut stream = TcpStream::connect(server.address).expect("it listens");
            stream.write_all(incomplete.as_bytes()).expect("it reads");
            hoarders.push(stream);
        }
        Some(stall(address, &put(large_item(0))).0).filter(|status| *status != 200)
    });
    assert_eq!(refusal, Some(503));
    ok(address, &put(json!({ "p": { "N": "1" } })));
}

/// O1: an eighth of the memory has room for 341 connections.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn connections_beyond_the_memory_replace_idle_ones() {
    let scratch = Scratch::new("idle-connections");
    let (server, address) = start(&scratch, "dynamodb");
    let count_open =
        || std::fs::read_dir(format!("/proc/{}/fd", server.process_id())).expect("it runs").count();
    let (list, others) = (operation("ListTables", "{}").replace("close", "keep-alive"), count_open());
    let idle = Vec::from_iter((0..800).map(|_| stall(address, &list)));
    assert!(idle.iter().all(|(status, _)| *status == 200));
    assert!(count_open() < others + 400, "{} descriptors are open", count_open());
}

#[test]
fn a_client_that_sends_its_whole_body_first_gets_the_refusal() {
    for (gateway, line, expected) in [("dynamodb", "POST /", 413), ("s3", "PUT /missing/key", 404)] {
        let scratch = Scratch::new("refused-body");
        let (_server, address) = start(&scratch, gateway);
        assert_eq!(stall(address, &request(line, "", &"x".repeat(32 << 20))).0, expected);
    }
}

#[test]
fn a_refusal_says_that_the_connection_ends_if_it_leaves_the_body_unread() {
    let scratch = Scratch::new("unread-body");
    let (_server, address) = start(&scratch, "dynamodb");
    for (bytes, status, ends) in [(32 << 20, 413, true), (100, 400, false)] {
        let (found, stream) =
            stall(address, &operation("PutItem", &"x".repeat(bytes)).replace("close", "keep-alive"));
        let mut headers =
            stream.lines().map(|line| line.expect("it answers")).take_while(|line| !line.is_empty());
        assert_eq!((found, headers.any(|line| line == "connection: close")), (status, ends));
    }
}

/// O1
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn stalled_downloads_do_not_keep_out_other_transfers() {
    let scratch = Scratch::new("stalled-downloads");
    let (server, address) = start(&scratch, "s3");
    let content = "0123456789".repeat(1 << 20);
    ok(address, &request("PUT /data", "", ""));
    ok(address, &request("PUT /data/first", "", &content));
    let stalled = Vec::from_iter((0..250).map(|_| stall(address, &request("GET /data/first", "", ""))));
    assert!(stalled.iter().all(|(status, _)| *status == 200));
    ok(address, &request("PUT /data/inline", "", &content[..8000]));
    ok(address, &request("PUT /data/second", "", &content));
    assert!(ok(address, &request("GET /data/second", "", "")) == content);
    check_peak_of(&server, MEMORY_MIB, "stalled downloads");
}

/// O1
#[test]
fn slow_uploads_beyond_the_memory_are_refused_until_others_end() {
    let scratch = Scratch::new("stalled-uploads");
    let (server, address) = start(&scratch, "s3");
    ok(address, &request("PUT /data", "", ""));
    let upload = request("PUT /data/key", "", &"x".repeat(1 << 20));
    let begin = |_| {
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.write_all(&upload.as_bytes()[..1000]).expect("it reads");
        stream
    };
    let mut stalled = Vec::from_iter((0..400).map(begin));
    ok(address, &upload);
    stalled.iter_mut().for_each(|stream| stream.write_all(&[b'x'; 260_000]).expect("it reads"));
    // Uploads that are refused together can leave room for another, so each try adds one.
    let mut is_refused = |request: &str| {
        (0..50).any(|index| {
            let mut stream = begin(index);
            stream.write_all(&[b'x'; 260_000]).expect("it reads");
            stalled.push(stream);
            stall(address, request).0 == 503
        })
    };
    assert!(is_refused(&upload), "none is refused");
    let announced = upload.replacen("\r\n", "\r\nExpect: 100-continue\r\n", 1);
    let head = announced.trim_end_matches('x');
    assert!(is_refused(head), "each is asked for its body");
    ok(address, &request("PUT /data/inline", "", "small"));
    check_peak_of(&server, MEMORY_MIB, "stalled uploads");
    drop(stalled);
    assert!((0..1000).any(|_| stall(address, &upload).0 == 200), "the memory does not return");
}

fn http2_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// O1: all connections have data at once, and each may send 256 KiB ahead.
#[test]
fn grpc_connections_do_not_all_read_their_whole_window() {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const WINDOW_UPDATE: u8 = 8;
    let scratch = Scratch::new("grpc-windows");
    let (server, address) = start(&scratch, "grpc");
    let connect = |_| {
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout can be set");
        let preface = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &http2_frame(SETTINGS, 0, 0, b"")].concat();
        stream.write_all(&preface).expect("it reads");
        await_frame(&mut stream, WINDOW_UPDATE);
        stream.write_all(&http2_frame(SETTINGS, 1, 0, b"")).expect("it reads");
        stream
    };
    let mut streams = Vec::from_iter((0..85).map(connect));
    // Two puts that each announce 1 MiB and send 112 KiB of it. A third call is complete, and is malformed.
    let fields = b"\x83\x86\x04\x0d/RawKV/RawPut\x01\x01a\x0f\x10\x10application/grpc";
    let begin =
        |id| [http2_frame(HEADERS, 4, id, fields), http2_frame(DATA, 0, id, b"\0\0\x10\0\0")].concat();
    let put = |id| [begin(id), http2_frame(DATA, 0, id, &[0; 16 << 10]).repeat(7)].concat();
    let calls = [put(1), put(3), http2_frame(HEADERS, 5, 5, fields)].concat();
    let process = Pid::from_raw(server.process_id().cast_signed()).expect("it runs");
    let before_kib = status(&server, "VmRSS");
    kill_process(process, Signal::STOP).expect("it runs");
    let send_what_fits = |stream: &mut TcpStream| {
        stream.set_nonblocking(true).expect("it is open");
        let sent = stream.write(&calls).expect("the kernel takes some");
        stream.set_nonblocking(false).expect("it is open");
        sent
    };
    let sent = Vec::from_iter(streams.iter_mut().map(send_what_fits));
    kill_process(process, Signal::CONT).expect("it runs");
    for (stream, sent) in streams.iter_mut().zip(sent) {
        stream.write_all(&calls[sent..]).expect("it reads");
        while await_frame(stream, HEADERS) != 5 {}
    }
    let kib_each = (status(&server, "VmHWM") - before_kib) / streams.len() as u64;
    assert!(kib_each < 112, "each connection has added {kib_each} KiB");
}

/// Skips HTTP/2 frames up to one of this kind, and returns its stream.
fn await_frame(stream: &mut TcpStream, kind: u8) -> u32 {
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).expect("it answers");
        let len = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        stream.read_exact(&mut vec![0; len as usize]).expect("the frame is whole");
        if head[3] == kind {
            return u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
        }
    }
}
