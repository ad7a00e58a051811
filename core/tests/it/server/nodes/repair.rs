//! Nodes of a cluster whose files are damaged while they are stopped.
#![expect(clippy::disallowed_methods, reason = "files are damaged behind the back of real servers")]

use std::path::PathBuf;

use super::*;

const KEYS: usize = 100;

/// Every third is long enough for a blob file.
fn value(key: usize) -> String {
    format!("{key:04}").repeat(if key.is_multiple_of(3) { 1_200 } else { 1 })
}

fn write_all(server: &Server) {
    let mut client = server.connect();
    for key in 0..KEYS {
        eventually(|| client.ask(&["SET", &format!("key:{key}"), &value(key)]) == "OK");
    }
}

/// Every key is answered in the end, and never with another value.
fn read_all(server: &Server) {
    let mut client = server.connect();
    for key in 0..KEYS {
        eventually(|| {
            let reply = settled(&mut client, &["GET", &format!("key:{key}")]);
            assert!(reply == value(key) || reply.starts_with("IOERR"), "key {key} is {reply}");
            reply == value(key)
        });
    }
}

fn files(scratch: &Scratch, dir: &str, part: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(scratch.path().join("data").join(dir)).expect("it is there");
    let entries = entries.map(|entry| entry.expect("it can be listed"));
    entries
        .filter(|entry| entry.file_name().to_string_lossy().contains(part))
        .map(|entry| entry.path())
        .collect()
}

/// Flips a byte of a file, at the place that its bytes suggest.
fn flip(path: &PathBuf, place: impl Fn(&[u8]) -> Option<usize>) {
    let bytes = std::fs::read(path).expect("it can be read");
    let Some(at) = place(&bytes) else { return };
    let file = std::fs::OpenOptions::new().write(true).open(path).expect("it can be opened");
    std::os::unix::fs::FileExt::write_all_at(&file, &[!bytes[at]], at as u64).expect("it can be written");
}

fn is_whole(server: &Server) -> bool {
    server
        .connect()
        .ask(&["INFO", "server"])
        .contains("groups_damaged:0\r\ngroups_halted:0\r\ntables_damaged:0\r\n")
}

/// D3: a node that is started with a damaged table and a damaged manifest gets the rows of both groups from the others, and says so.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_node_with_damaged_rows_is_repaired() {
    let Some(cpus) = cpus(1) else { return };
    let nodes = Nodes::new("repaired", 8);
    let (mut servers, scratch) = (nodes.start_all(&cpus), &nodes.scratches[0]);
    write_all(&servers[0]);
    // The first table counts when a second one is written.
    eventually(|| {
        assert_eq!(servers[0].connect().ask(&["PINION", "FLUSH"]), "OK");
        write_all(&servers[0]);
        files(scratch, "tree-00000016", ".table").len() > 1
    });
    servers[0].kill();
    let tables = files(scratch, "tree-00000016", ".table");
    for path in tables.iter().chain(&files(scratch, "tree-00000017", "MANIFEST")) {
        flip(path, |bytes| (!bytes.is_empty()).then_some(40));
    }
    let flags = [&nodes.flags(0, &cpus)[..], &["--snapshot-bytes-per-second", "1MiB"]].concat();
    servers[0] = Server::start(scratch, &flags);
    read_all(&servers[0]);
    servers[0].await_line("group 16 is repaired");
    servers[0].await_line("group 17 is repaired");
    eventually(|| is_whole(&servers[0]) && !tables.iter().any(|path| path.exists()));
    assert!(!files(scratch, "tree-00000016", ".blobs").is_empty());
    servers[1].kill();
    read_all(&servers[0]);
}

/// D3: a node whose log lost records serves its clients through the others, accepts no loss, and names the command that replaces it.
/// This one was alone at first: only its rows say that it is not any more.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_node_with_a_damaged_log_says_how_it_is_replaced() {
    let Some(cpus) = cpus(1) else { return };
    let nodes = Nodes::new("amnesia", 7);
    let (scratch, own) = (&nodes.scratches[0], &nodes.addresses[0]);
    let join = |node: usize, how: &str| {
        Server::start(&nodes.scratches[node], &[&nodes.flags(node, &cpus)[..], &["--join", how]].concat())
    };
    let alone = ["--cores", &cpus, "--memory", "128MiB", "--nodes", own, "--node", own];
    let mut servers = [Server::start(scratch, &alone), join(1, "yes"), join(2, "yes")];
    servers.iter().for_each(follow);
    eventually(|| servers[0].connect().ask(&["SET", "lost", "acknowledged"]) == "OK");
    write_all(&servers[0]);
    servers[0].kill();
    for path in files(scratch, "log-0000", "segment") {
        flip(&path, |bytes| {
            bytes.windows(6).take(8 << 20).position(|text| text == b"acknow" || text == b"ledged")
        });
    }
    let (code, said) = outcome(pinion(scratch).args(alone).args(["--accept-loss", "16"]));
    assert!(code == Some(1) && said.contains("must not vote again"), "{said}");
    servers[0] = Server::start(scratch, &alone);
    let remedy = servers[0].await_line("move its data directory aside");
    read_all(&servers[0]);
    write_all(&servers[0]);
    servers[0].kill();
    std::fs::rename(scratch.path().join("data"), scratch.path().join("aside")).expect("it is there");
    servers[0] = join(0, &remedy.split_once("--join ").expect("the command is named").1[..12]);
    servers.iter().for_each(follow);
    servers[1].kill();
    read_all(&servers[0]);
    assert_eq!(settled(&mut servers[0].connect(), &["GET", "lost"]), "acknowledged");
    assert!(is_whole(&servers[0]));
}

/// Its users are current, so it keeps its lease on them.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_node_with_a_damaged_log_of_group_0_forwards_requests() {
    let Some(cpus) = cpus(1) else { return };
    let nodes = Nodes::new("catalog-amnesia", 26);
    let mut servers = nodes.start_all(&cpus);
    let mut client = servers[0].connect();
    assert_eq!(settled(&mut client, &["ACL", "SETUSER", "app"]), "OK");
    eventually(|| {
        let catalog = client.ask(&["PINION", "CATALOG"]);
        let version =
            serde_json::from_str::<serde_json::Value>(&catalog).expect("it is JSON")["version"].to_string();
        client.ask(&["PINION", "JOB", "START", &version, r#"{"set":{"name":"cooldown","value":5000}}"#]);
        catalog.contains("cooldown")
    });
    write_all(&servers[0]);
    servers[0].kill();
    for path in files(&nodes.scratches[0], "log-0000", "segment") {
        flip(&path, |bytes| {
            bytes.windows(4).take(8 << 20).position(|text| text == b"cool" || text == b"down")
        });
    }
    servers[0] = nodes.start(0, &cpus);
    servers[0].await_line("group 0 ");
    read_all(&servers[0]);
}
