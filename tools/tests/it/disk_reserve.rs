//! A single server that has filled its own disk.

use pinion_tools::client::{Client, Value};
use pinion_tools::cluster::site::START;
use pinion_tools::cluster::survey::within;
use pinion_tools::process::{Running, Server, free_port};
use pinion_tools::torture::small_disk::SmallDisk;

use crate::{built, oracle};

/// Values of this size are stored in tables. Larger ones go to blob files.
const VALUE_BYTES: usize = 3_000;
const PIPELINE: usize = 100;

fn start(server: &Server) -> (Running, Client) {
    let log = std::env::temp_dir().join(format!("pinion-tools-{}-reserve/log", std::process::id()));
    let mut running = server.start_with_log("0", log).expect("it starts");
    running.wait_until_ready(START).expect("it serves");
    (running, Client::connect(("127.0.0.1", server.port), START).expect("it listens"))
}

/// Sends one command for each key, and returns the last error.
fn for_keys(client: &mut Client, keys: std::ops::Range<usize>, command: &str, last: &[u8]) -> Option<String> {
    let mut error = None;
    for keys in Vec::from_iter(keys).chunks(PIPELINE) {
        for key in keys {
            let value = Vec::from_iter(last.iter().map(|byte| byte.wrapping_add(*key as u8)));
            let name = key.to_string();
            let words = [command.as_bytes(), name.as_bytes(), if command == "SET" { &value } else { last }];
            client.push(&words[..2 + usize::from(!last.is_empty())]);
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
fn fill(client: &mut Client, first: usize, value_bytes: usize) -> usize {
    let (mut rng, mut next) = (fastrand::Rng::with_seed(first as u64), first);
    loop {
        let value = Vec::from_iter(std::iter::repeat_with(|| rng.u8(..)).take(value_bytes));
        let keys = next..next + PIPELINE * VALUE_BYTES / value_bytes;
        next = keys.end;
        if for_keys(client, keys, "SET", &value).is_some_and(|text| text.starts_with("NOSPACE")) {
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
    let (running, mut client) = start(&server);
    let end = fill(&mut client, 0, VALUE_BYTES);
    running.kill().expect("it runs");

    let (_running, mut client) = start(&server);
    within(60, || {
        accepts_writes(&mut client).err().ok_or_else(|| fill(&mut client, end, VALUE_BYTES).to_string())
    })
    .expect("it is full again");
    for command in [&["EVAL", "return redis.call('SET', 'a', 'b')", "0"][..], &["MSET", "a", "1", "b", "2"]] {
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

    let (first, last) = (10 * end, fill(&mut client, 10 * end, 20 * VALUE_BYTES));
    assert_eq!(for_keys(&mut client, first..last, "PEXPIRE", b"1000"), None);
    within(120, || accepts_writes(&mut client)).expect("expiry makes room");

    fill(&mut client, last, 20 * VALUE_BYTES);
    assert_eq!(client.call(&[b"FLUSHALL"]).expect("it answers"), Value::Simple("OK".into()));
    within(120, || accepts_writes(&mut client)).expect("a flush makes room");
    let _ = std::fs::remove_dir_all(&dir);
}
