//! A single server that has filled its own disk.

use std::collections::BTreeMap;
use std::path::Path;

use pinion_protocol::resp::reply::Value;
use pinion_tools::client::Client;
use pinion_tools::cluster::survey::within;
use pinion_tools::faults::site::START;
use pinion_tools::faults::torture::small_disk::SmallDisk;
use pinion_tools::process::{Running, Server, free_port};

use crate::{built, oracle};

/// Values of this size are stored in tables. Larger ones go to blob files.
const VALUE_BYTES: usize = 3_000;
const PIPELINE: usize = 100;

fn start(server: &Server, dir: &Path) -> (Running, Client) {
    let mut running = server.start_with_log("0", dir.join("log")).expect("it starts");
    running.wait_until_ready(START).expect("it serves");
    (running, Client::connect(("127.0.0.1", server.port), START).expect("it listens"))
}

/// Sends one command for each key, and returns the last error. The key follows the command's name.
fn for_keys(client: &mut Client, keys: std::ops::Range<usize>, command: &str, last: &[u8]) -> Option<String> {
    let mut error = None;
    for keys in Vec::from_iter(keys).chunks(PIPELINE) {
        for key in keys {
            let value = Vec::from_iter(last.iter().map(|byte| byte.wrapping_add(*key as u8)));
            let name = key.to_string();
            let mut words = Vec::from_iter(command.split(' ').map(str::as_bytes));
            words.insert(1, name.as_bytes());
            words.extend((!value.is_empty()).then_some(&value[..]));
            client.push(&words);
        }
        client.flush().expect("it reads");
        for _ in keys {
            if let Value::Error(text) = client.reply().expect("it answers") {
                error = Some(text);
            }
        }
    }
    error
}

/// Writes keys from `first` on until the server keeps refusing them. Returns the end of their range.
fn fill(client: &mut Client, command: &str, first: usize, value_bytes: usize) -> usize {
    let (mut rng, mut next) = (fastrand::Rng::with_seed(first as u64), first);
    loop {
        let value = Vec::from_iter(std::iter::repeat_with(|| rng.u8(..)).take(value_bytes));
        let keys = next..next + PIPELINE * VALUE_BYTES / value_bytes;
        next = keys.end;
        if for_keys(client, keys, command, &value).is_some_and(|text| text.starts_with("NOSPACE")) {
            // The first refusal may end when the log has been truncated.
            if within(8, || accepts_writes(client)).is_err() {
                return next;
            }
        }
    }
}

fn accepts_writes(client: &mut Client) -> Result<(), String> {
    match client.call(&[b"SET", b"probe", b"x"]).expect("it answers") {
        Value::Error(text) => Err(text),
        _ => Ok(()),
    }
}

/// D6: deletions, expiry and a flush each make room, also after a restart.
#[test]
#[ignore = "needs root and takes minutes: run .ci/run full-disk"]
fn a_single_node_frees_its_own_full_disk() {
    let (program, dir) =
        (built::program("pinion").expect("the server is built"), oracle::fresh_dir("reserve"));
    let disk = SmallDisk::make(&dir, 400 << 20).expect("it needs root and loop devices");
    let arguments = ["--memory", "128MiB"].map(str::to_owned).to_vec();
    let server =
        Server { program, data_dir: disk.path().join("data"), port: free_port().expect("a port"), arguments };
    let (running, mut client) = start(&server, &dir);
    let end = fill(&mut client, "SET", 0, VALUE_BYTES);
    running.kill().expect("it runs");

    let (_running, mut client) = start(&server, &dir);
    within(60, || {
        accepts_writes(&mut client)
            .err()
            .ok_or_else(|| fill(&mut client, "SET", end, VALUE_BYTES).to_string())
    })
    .expect("it is full again");
    for command in [
        &["EVAL", "return redis.call('SET', 'a', 'b')", "0"][..],
        &["MSET", "a", "1", "b", "2"],
        &["EXPIRE", "0", "1000"],
        &["EVAL", "return redis.call('RENAME', '0', 'a')", "0"],
    ] {
        let reply =
            client.call(&Vec::from_iter(command.iter().map(|word| word.as_bytes()))).expect("it answers");
        assert!(matches!(&reply, Value::Error(text) if text.starts_with("NOSPACE")), "{reply:?}");
    }
    assert_eq!(for_keys(&mut client, 0..end / 2, "DEL", b""), None);
    within(120, || accepts_writes(&mut client)).expect("deletions make room");
    let kept = (end / 2).to_string();
    assert_eq!(
        client.call(&[b"STRLEN", kept.as_bytes()]).expect("it answers"),
        Value::Int(VALUE_BYTES as i64)
    );

    let last = fill(&mut client, "SETEX 15", 10 * end, 20 * VALUE_BYTES);
    within(120, || accepts_writes(&mut client)).expect("expiry makes room");

    fill(&mut client, "SET", last, 20 * VALUE_BYTES);
    assert_eq!(client.call(&[b"FLUSHALL"]).expect("it answers"), Value::Simple("OK".into()));
    within(120, || accepts_writes(&mut client)).expect("a flush makes room");
    let _ = std::fs::remove_dir_all(&dir);
}

/// Sends a request to a gateway. Returns its status, its headers and its body as one text.
fn ask_gateway(gateway: &str, port: u16, action: &str, body: &str) -> String {
    let _ = std::sync::Arc::unwrap_or_clone(pinion_protocol::tls::provider()).install_default();
    let builder = reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(START);
    let builder = if gateway == "grpc" { builder.http2_prior_knowledge() } else { builder };
    let (method, path) = action.split_once(' ').unwrap_or(("POST", "/"));
    let (client, url) = (builder.build().expect("it is valid"), format!("http://127.0.0.1:{port}{path}"));
    let request = client.request(method.parse().expect("it is a method"), url).header("authorization", "any");
    let request = match gateway {
        "s3" => request,
        "grpc" => request.header("content-type", "application/grpc"),
        _ => request.header("content-type", "application/x-amz-json-1.0").header("x-amz-target", action),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("it starts");
    let exchange = async {
        let response = request.body(body.to_owned()).send().await?;
        reqwest::Result::Ok(
            format!("{} {:?} ", response.status(), response.headers()) + &response.text().await?,
        )
    };
    runtime.block_on(exchange).unwrap_or_else(|error| error.to_string())
}

/// D6
#[test]
#[ignore = "needs root: run .ci/run full-disk"]
fn gateways_leave_the_reserve_to_deletions() {
    const TABLE: &str = r#"{"TableName":"table","BillingMode":"PAY_PER_REQUEST",
        "KeySchema":[{"AttributeName":"k","KeyType":"HASH"}],
        "AttributeDefinitions":[{"AttributeName":"k","AttributeType":"S"}]}"#;
    let creations = [
        ("s3", "PUT /bucket", ""),
        ("dynamodb", "DynamoDB_20120810.CreateTable", TABLE),
        ("sqs", "AmazonSQS.CreateQueue", r#"{"QueueName":"q"}"#),
    ];
    let additions = [
        ("s3", "PUT /bucket/k", "v"),
        ("dynamodb", "DynamoDB_20120810.PutItem", r#"{"TableName":"table","Item":{"k":{"S":"k"}}}"#),
        (
            "sqs",
            "AmazonSQS.SendMessage",
            r#"{"QueueUrl":"http://localhost/000000000000/q","MessageBody":"v"}"#,
        ),
        ("grpc", "POST /RawKV/RawPut", "\0\0\0\0\x06\x0a\x01k\x12\x01v"),
    ];
    let deletions = [
        ("s3", "DELETE /bucket/k", ""),
        ("dynamodb", "DynamoDB_20120810.DeleteItem", r#"{"TableName":"table","Key":{"k":{"S":"k"}}}"#),
        ("sqs", "AmazonSQS.PurgeQueue", r#"{"QueueUrl":"http://localhost/000000000000/q"}"#),
        ("grpc", "POST /RawKV/RawDelete", "\0\0\0\0\x03\x0a\x01k"),
    ];
    let (program, dir) =
        (built::program("pinion").expect("it is built"), oracle::fresh_dir("gateway-reserve"));
    let disk = SmallDisk::make(&dir, 400 << 20).expect("it needs root and loop devices");
    let ports = BTreeMap::from(additions.map(|(gateway, ..)| (gateway, free_port().expect("a port"))));
    let flags = ports.iter().map(|(gateway, port)| format!("--{gateway}-port={port}"));
    let arguments = flags.chain(["--memory=128MiB".to_owned()]).collect();
    let server =
        Server { program, data_dir: disk.path().join("data"), port: free_port().expect("a port"), arguments };
    let (running, mut client) = start(&server, &dir);
    let ask = |(gateway, action, body): (&str, &str, &str)| {
        let text = ask_gateway(gateway, ports[gateway], action, body);
        if text.starts_with('2') && !text.contains("grpc-message") { Ok(()) } else { Err(text) }
    };
    creations.into_iter().chain(additions).for_each(|request| within(30, || ask(request)).expect(request.1));

    let (ballast, space) =
        (disk.path().join("ballast"), rustix::fs::statvfs(disk.path()).expect("it is mounted"));
    std::fs::write(&ballast, vec![1; (space.f_bavail * space.f_frsize) as usize - (50 << 20)])
        .expect("it fits");
    within(30, || accepts_writes(&mut client).err().ok_or_else(String::new)).expect("the reserve is reached");
    for request in additions {
        assert!(ask(request).is_err_and(|text| text.contains("reserved")), "{request:?}");
    }
    deletions.into_iter().for_each(|request| ask(request).expect(request.1));
    std::fs::remove_file(ballast).expect("it exists");
    additions.into_iter().for_each(|request| within(30, || ask(request)).expect(request.1));
    drop((running, disk));
    let _ = std::fs::remove_dir_all(&dir);
}
