//! Data directories that release 0.1 wrote and was killed on.
//!
//! `tools/compat/make-stores-0.1` writes the archives. Each has rows in tables, in blob files and only
//! in the log, and the log tail holds every write command of its release.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::Command;

use pinion_protocol::handshake::Handshake;
use pinion_protocol::packet::{self, Kind};
use pinion_protocol::resp::reply::Value;
use pinion_state::members::Level;
use pinion_tools::cluster::survey::within;
use pinion_tools::faults::site::Site;

use super::nodes::{self, Connection, WAIT_SECONDS};
use crate::{built, oracle, tree};

/// The releases that have archives.
pub const RELEASES: [&str; 1] = ["0f5adf6"];

/// A value and the reply to PEXPIRETIME, by key.
type Contents = BTreeMap<String, (Vec<u8>, i64)>;

/// Unpacks an archive and returns what the released server held before the kill.
pub fn unpack(name: &str, dir: &Path) -> Contents {
    let archive = super::testdata(&format!("stores/{name}.tar.gz"));
    let tar = Command::new("tar").args(["--no-same-owner", "-xzf"]).arg(archive).arg("-C").arg(dir).status();
    assert!(tar.expect("tar is installed").success(), "cannot unpack {name}");
    let entry = |line: &str| {
        let [key, expiry, hex] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("bad line: {line}") };
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("the value is hexadecimal");
        let value = (0..hex.len()).step_by(2).map(byte).collect();
        (key.to_owned(), (value, expiry.parse().expect("the expiry is a number")))
    };
    let contents: Contents = tree::text(&dir.join("expected.txt")).lines().map(entry).collect();
    assert!(contents.len() > 200, "{name} lists only {} keys", contents.len());
    contents
}

/// Compares every replica with `expected`.
fn assert_contents(site: &Site, expected: &Contents, when: &str) {
    for node in 0..site.servers.len() {
        if site.servers.len() > 1 {
            // Reads see only the leader's replica.
            nodes::lead_from(site, node);
        }
        let mut connection = Connection::to(site, node);
        for (key, (value, expiry)) in expected {
            let found = (connection.call(&["GET", key]), connection.call(&["PEXPIRETIME", key]));
            assert_eq!(
                found,
                (Value::Bulk(Some(value.clone())), Value::Int(*expiry)),
                "{key} on node {node} {when}"
            );
        }
        let mut extra = connection.strings(&["KEYS", "*"]);
        extra.retain(|key| !expected.contains_key(key));
        assert!(extra.is_empty(), "extra keys on node {node} {when}: {extra:?}");
        assert_eq!(connection.call(&["DBSIZE"]), Value::Int(expected.len() as i64), "node {node} {when}");
    }
}

/// Patches and deletes some of the old keys, and adds new ones.
fn modify(site: &Site, contents: &mut Contents, round: usize) {
    let mut connection = Connection::to(site, 0);
    let keys: Vec<String> = contents.keys().skip(round).step_by(7).cloned().collect();
    for (number, key) in keys.into_iter().enumerate() {
        match number % 3 {
            0 => {
                connection.call(&["DEL", &key]);
                contents.remove(&key);
            }
            1 => {
                connection.call(&["SETRANGE", &key, "0", "#"]);
                let (value, _) = contents.get_mut(&key).expect("the key is listed");
                value.splice(..value.len().min(1), *b"#");
            }
            _ => {
                let added = format!("added:{round}:{number}");
                connection.call(&["SET", &added, &key]);
                contents.insert(added, (key.into_bytes(), -1));
            }
        }
    }
}

pub fn flush(site: &Site) {
    for node in 0..site.servers.len() {
        let mut connection = Connection::to(site, node);
        let flushed = || {
            connection.call(&["PINION", "FLUSH"]);
            let info = connection.call(&["INFO"]).text().unwrap_or_default();
            if info.contains("\nmemtable_bytes:0\r") { Ok(()) } else { Err(info) }
        };
        within(WAIT_SECONDS, flushed).expect("the dirty rows are flushed");
    }
}

/// Opens a store three times, with SIGKILL in between. The second start replays old and new log
/// entries together. The third reads old and new tables together.
fn check_store(name: &str, node_count: usize, cores: usize) {
    let Some(program) = built::program("pinion") else { return };
    let dir = oracle::fresh_dir(&format!("store-{name}"));
    let mut contents = unpack(name, &dir);
    let mut site = nodes::site(&program, &dir, node_count);
    nodes::set_cores(&mut site, cores);

    let running = nodes::start_all(&site);
    assert_contents(&site, &contents, "after the upgrade");
    modify(&site, &mut contents, 0);
    drop(running);

    let running = nodes::start_all(&site);
    assert_contents(&site, &contents, "after a restart");
    modify(&site, &mut contents, 1);
    flush(&site);
    drop(running);

    let running = nodes::start_all(&site);
    assert_contents(&site, &contents, "after a flush and a restart");
    drop(running);
    let _ = std::fs::remove_dir_all(&dir);
}

/// B2: a single node opens a released store with every key, value and expiry, and no other key.
#[test]
fn released_single_node_stores_open_whole() {
    for release in RELEASES {
        check_store(&format!("{release}-single"), 1, 2);
    }
}

/// B2: so does each replica of a three-node cluster.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn released_cluster_stores_open_whole() {
    for release in RELEASES {
        check_store(&format!("{release}-cluster"), 3, 1);
    }
}

/// Answers one hello at `address` as a node of release 0.1 does.
#[expect(clippy::disallowed_types, clippy::disallowed_methods, reason = "stands in for another process")]
fn answer_as_release_0_1(address: &str) -> std::thread::JoinHandle<()> {
    let listener = std::net::TcpListener::bind(address).expect("the port is free");
    let old = Handshake {
        protocol: 6,
        protocol_min: 3,
        level: 0,
        version: "0.1.0".to_owned(),
        address: address.parse().expect("it is an address"),
        ..Handshake::of_nobody(Vec::new(), None)
    };
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("the node calls");
        let mut welcome = Vec::new();
        packet::put(&mut welcome, Kind::Welcome, |out| out.extend(old.to_bytes()));
        stream.write_all(&welcome).expect("the node listens");
        stream.read_to_end(&mut Vec::new()).expect("the node hangs up");
    })
}

/// M1: a node refuses to start while an old node runs. Once that has stopped, two of three nodes serve everything.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn an_old_cluster_upgrades_without_its_dead_member() {
    let Some(program) = built::program("pinion") else { return };
    let dir = oracle::fresh_dir("store-dead-member");
    let contents = unpack("0f5adf6-cluster", &dir);
    let mut site = nodes::site(&program, &dir, 3);
    let peer = site.servers[2].0.arguments.last().expect("it ends with --node").clone();
    let refuses = |site: &Site| {
        let old = answer_as_release_0_1(&peer);
        nodes::assert_refuses_older_peer(site, 0);
        old.join().expect("the old node was asked");
    };
    refuses(&site);

    // A node that has grown into a cluster knows the others only from the file PEERS.
    let (arguments, peers_file) = (site.servers[0].0.arguments.clone(), dir.join("node-1/PEERS"));
    let list = arguments.iter().position(|it| it == "--nodes").expect("it is a member") + 1;
    site.servers[0].0.arguments[list].clone_from(arguments.last().expect("it ends with --node"));
    std::fs::write(&peers_file, format!(r#"{{"cluster":"","members":{{"3":"{peer}"}}}}"#))
        .expect("it is writable");
    refuses(&site);
    site.servers[0].0.arguments = arguments;

    let running = nodes::start_some(&site, 2);
    let mut connection = Connection::to(&site, 0);
    for (key, (value, _)) in contents {
        assert_eq!(connection.call(&["GET", &key]), Value::Bulk(Some(value)), "{key}");
    }
    connection.call(&["JSON.SET", "document", "$", "1"]);
    let info = connection.call(&["INFO", "server"]).text().unwrap_or_default();
    assert!(info.contains(&format!("feature_level:{}\r\n", Level::MIN.0)), "{info}");
    drop(running);
    let _ = std::fs::remove_dir_all(&dir);
}
