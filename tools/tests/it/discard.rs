//! Giving up what a real server lost.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use pinion_protocol::resp::reply::Value;
use pinion_tools::client::Client;
use pinion_tools::discard::FILE;
use pinion_tools::process::{Running, Server, free_port};

use crate::{built, oracle};

const TIMEOUT: Duration = Duration::from_secs(60);

fn start(dir: &Path) -> Option<(Running, Client)> {
    let program = built::program("pinion")?;
    let cpu = pinion_runtime::pin::available()[0].to_string();
    let arguments = ["--memory", "128MiB", "--groups", "2"].map(str::to_owned).into();
    let port = free_port().expect("a port is free");
    let server = Server { program, data_dir: dir.join("data"), port, arguments };
    let mut running = server.start(&cpu).expect("it starts");
    running.wait_until_ready(TIMEOUT).expect("it serves");
    Some((running, Client::connect(("127.0.0.1", port), TIMEOUT).expect("it listens")))
}

fn discard(arguments: &[&str]) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_pinionctl")).arg("discard").args(arguments).output();
    let output = output.expect("it runs");
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(text).expect("it says text"))
}

/// Every file of a directory with its bytes.
pub fn contents(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(dir).expect("it is there") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            all.extend(contents(&path));
        } else {
            all.insert(path.display().to_string(), std::fs::read(&path).expect("it is readable"));
        }
    }
    all
}

/// D4, O7: a dry run shows what would be lost and changes nothing. After a confirmed discard, the
/// server serves what is left.
#[test]
fn a_loss_is_shown_first_and_given_up_on_a_word() {
    let dir = oracle::fresh_dir("discard");
    let Some((server, mut client)) = start(&dir) else { return };
    for key in 0..20 {
        let key = format!("key:{key}");
        assert_eq!(
            client.call(&[b"SET", key.as_bytes(), b"v"]).expect("it answers"),
            Value::Simple("OK".into())
        );
    }
    let data = dir.join("data");
    let shown = data.to_str().expect("text");
    let (good, text) = discard(&[shown]);
    assert!(!good && text.contains("in use by a server"), "{text}");
    server.kill().expect("it ran");
    assert_eq!(discard(&[shown]), (true, "no group has lost anything\n".to_owned()));

    std::fs::remove_dir_all(data.join("log-0000")).expect("there is a log");
    let before = contents(&data);
    let (good, text) = discard(&[shown]);
    assert!(
        good && text.contains("group 17: nothing of it is left") && text.contains("nothing has changed"),
        "{text}"
    );
    let command = format!("pinionctl discard {shown} --groups 0,1,16,17 --yes");
    assert!(text.contains(&command), "{text}");
    let (good, text) = discard(&[shown, "--groups", "99"]);
    assert!(!good && text.contains("group 99") && text.contains("--groups names"), "{text}");
    assert!(!discard(&[shown, "--yes"]).0, "nobody gives up what they did not name");
    assert!(contents(&data) == before, "a rehearsal has changed files");

    let (good, text) = discard(&[shown, "--groups", "0,1,16,17", "--yes", "--json"]);
    let told: serde_json::Value = serde_json::from_str(&text).expect("it is JSON");
    assert!(
        good && told["given_up"] == true && told["losses"].as_array().is_some_and(|all| all.len() == 4),
        "{text}"
    );
    let written = std::fs::read_to_string(data.join(FILE)).expect("it is written down");
    assert_eq!(written.lines().filter(|line| line.contains("Z the loss of group ")).count(), 4, "{written}");
    let (good, text) = discard(&[shown, "--groups", "17"]);
    assert!(!good && text.contains("group 17 has lost nothing"), "{text}");
    let Some((server, mut client)) = start(&dir) else { return };
    assert_eq!(client.call(&[b"GET", b"key:1"]).expect("it answers"), Value::Bulk(None));
    assert_eq!(client.call(&[b"SET", b"key:1", b"v"]).expect("it answers"), Value::Simple("OK".into()));
    drop(server);
    let _ = std::fs::remove_dir_all(&dir);
}
