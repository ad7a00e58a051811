//! A server whose tables and logs are in further directories.
#![expect(clippy::disallowed_methods, reason = "these tests move files as an operator does")]

use std::fs;
use std::path::{Path, PathBuf};

use super::nodes::eventually;
use super::*;

const KEYS: usize = 400;

/// The settings in a file, in which `a`, `b` and `logs` are directories of the scratch directory.
fn flags(scratch: &Scratch, tables: &[&str], logs: &[&str]) -> Vec<String> {
    let list = |names: &[&str]| {
        let dirs = Vec::from_iter(names.iter().map(|name| scratch.path().join(name)));
        dirs.iter().for_each(|dir| fs::create_dir_all(dir).expect("it is writable"));
        format!("{dirs:?}")
    };
    let settings = format!("table-dirs = {}\nwal-dirs = {}\nmemory = \"128MiB\"\n", list(tables), list(logs));
    scratch.write("pinion.toml", &settings);
    let file = scratch.path().join("pinion.toml").display().to_string();
    ["--cores", &cpus(1).expect("one CPU"), "--config", &file].map(str::to_owned).to_vec()
}

fn start(scratch: &Scratch, tables: &[&str], logs: &[&str]) -> Server {
    Server::start(scratch, &Vec::from_iter(flags(scratch, tables, logs).iter().map(String::as_str)))
}

fn files(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).expect("it exists").map(|entry| entry.expect("it is readable").path());
    let with_inner = paths.flat_map(|path| if path.is_dir() { files(&path, suffix) } else { vec![path] });
    with_inner.filter(|path| path.to_string_lossy().ends_with(suffix)).collect()
}

/// The tables of the groups that hold the keys.
fn data_tables(scratch: &Scratch) -> Vec<PathBuf> {
    let all = files(&scratch.path().join("data"), ".table").into_iter();
    // The system groups have lower numbers.
    let is_data = |path: &PathBuf| {
        ["tree-0000001", "tree-0000002"].iter().any(|it| path.to_string_lossy().contains(it))
    };
    all.filter(is_data).collect()
}

/// Overwrites all keys, and waits until the earlier tables have been replaced.
fn rewrite(scratch: &Scratch, server: &Server, value: &str) {
    let (mut client, earlier) = (server.connect(), data_tables(scratch));
    (0..KEYS).for_each(|key| client.send(&["SET", &key.to_string(), value]));
    (0..KEYS).for_each(|_| assert_eq!(client.receive().as_deref(), Some("OK")));
    assert_eq!(client.ask(&["PINION", "COMPACT"]), "OK");
    eventually(|| {
        let is_done = client.ask(&["INFO", "everything"]).contains("groups_compacting:0");
        let tables = data_tables(scratch);
        is_done && tables.len() >= 4 && tables.iter().all(|table| !earlier.contains(table))
    });
}

/// Rewrites until some of the new tables are on volumes, and returns their files there.
fn rewrite_to_volumes(scratch: &Scratch, server: &Server, value: &str) -> Vec<PathBuf> {
    let attempt = |_| {
        rewrite(scratch, server, value);
        Vec::from_iter(data_tables(scratch).iter().filter_map(|table| fs::read_link(table).ok()))
    };
    (0..10).map(attempt).find(|targets| !targets.is_empty()).expect("the volumes get tables")
}

fn assert_values(server: &Server, value: &str) {
    let mut client = server.connect();
    (0..KEYS).for_each(|key| assert_eq!(client.ask(&["GET", &key.to_string()]), value));
}

fn change_ranges(server: &Server, request: &str) {
    let mut client = server.connect();
    let mut job = None;
    eventually(|| {
        let catalog: serde_json::Value =
            serde_json::from_str(&client.ask(&["PINION", "CATALOG"])).expect("JSON");
        let job = job.get_or_insert(catalog["next_job"].to_string());
        if catalog["jobs"][&*job].is_null() {
            client.ask(&["PINION", "JOB", "START", &catalog["version"].to_string(), request]);
        }
        catalog["jobs"][&*job]["phase"] == "done"
    });
}

/// D10
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn disks_are_added_to_an_existing_node() {
    let scratch = Scratch::new("volumes-added");
    let mut server = start(&scratch, &[], &[]);
    rewrite(&scratch, &server, "one disk");
    assert_eq!(server.connect().ask(&["SET", "logged", "only"]), "OK");
    server.kill();

    let mut server = start(&scratch, &["a", "b"], &["logs"]);
    assert_values(&server, "one disk");
    assert_eq!(server.connect().ask(&["GET", "logged"]), "only");
    let is_segment = |path: &&PathBuf| {
        path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"segment"))
    };
    assert!(files(&scratch.path().join("data"), "").iter().filter(is_segment).all(|path| path.is_symlink()));
    assert!(!files(&scratch.path().join("logs"), ".segment").is_empty());
    rewrite(&scratch, &server, "four disks");
    for request in [r#"{"split":{"slot":2000}}"#, r#"{"merge":{"slot":8192,"keeps_upper":true}}"#] {
        change_ranges(&server, request);
    }
    server.kill();
    assert!(
        !(files(&scratch.path().join("a"), ".table").is_empty()
            && files(&scratch.path().join("b"), ".table").is_empty())
    );

    let (mounted, away) = (scratch.path().join("logs"), scratch.path().join("away"));
    fs::rename(&mounted, &away).expect("it exists");
    let (code, text) = outcome(pinion(&scratch).args(flags(&scratch, &["a", "b"], &["logs"])));
    assert!(
        code == Some(1) && text.contains(&format!("the disk at {}, which is missing", mounted.display())),
        "{text}"
    );
    fs::rename(away, mounted).expect("it exists");

    let server = start(&scratch, &["a", "b"], &[]);
    assert_values(&server, "four disks");
    assert_eq!(files(&scratch.path().join("logs"), ".segment"), [] as [PathBuf; 0]);
}

/// D10
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn links_that_a_move_has_separated_or_lost_cost_no_data() {
    let scratch = Scratch::new("volumes-moved");
    let [data, former, kept] = ["data", "former", "data/kept"].map(|name| scratch.path().join(name));
    let links =
        |dir: &Path| Vec::from_iter(files(dir, ".table").into_iter().filter(|path| path.is_symlink()));
    let copy =
        || assert!(Command::new("cp").arg("-r").args([&former, &data]).status().expect("cp").success());
    let server = start(&scratch, &["a", "b"], &[]);
    rewrite_to_volumes(&scratch, &server, "first");
    server.stop();
    // A checkpoint shares files in this way.
    fs::create_dir(&kept).expect("it is writable");
    for (number, link) in links(&data).iter().enumerate() {
        fs::hard_link(link, kept.join(format!("{number}.table"))).expect("it is writable");
    }
    fs::rename(&data, &former).expect("it exists");

    // The copy loses all links but one. Such a start must not remove their files.
    copy();
    let survivor = links(&kept).pop();
    links(&data)
        .iter()
        .filter(|link| Some(*link) != survivor.as_ref())
        .for_each(|link| fs::remove_file(link).expect("it exists"));
    let server = start(&scratch, &["a", "b"], &[]);
    let mut client = server.connect();
    assert!((0..KEYS).any(|key| client.ask(&["GET", &key.to_string()]) != "first"), "no link was skipped");
    server.stop();
    fs::copy(data.join("VOLUMES"), former.join("VOLUMES")).expect("it exists");
    fs::remove_dir_all(&data).expect("it exists");

    copy();
    fs::remove_dir_all(&former).expect("it exists");
    let orphan = scratch.path().join("a/00000000000000ff-1.table");
    fs::write(&orphan, "").expect("it is writable");
    let server = start(&scratch, &["a", "b"], &[]);
    assert_values(&server, "first");
    eventually(|| !orphan.exists());
    let unshared = rewrite_to_volumes(&scratch, &server, "second");
    // A file is removed some time after its link, and a stop does not wait for that. So wait for later removals.
    rewrite(&scratch, &server, "third");
    eventually(|| unshared.iter().all(|file| !file.exists()));
    server.stop();
    assert!(!links(&kept).is_empty() && links(&kept).iter().all(|link| link.exists()));
}
