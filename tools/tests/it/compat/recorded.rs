//! Data directories and backups of release 0.2 and later, with the answers that the release gave.
//!
//! `tools/compat/stores/make.py` writes the archives. Each holds all Redis types, scripts, functions and
//! data of all gateways, in tables and only in the log. The release was killed during a transaction.
//! `tools/compat/stores/contents.py` lists the stored forms that the archives of release 0.3 must have.
//!
//! | Archive | The transaction in 0.2 | In 0.3 | Also has |
//! |---|---|---|---|
//! | `single` | committed, not resolved | staged | 2 cores, a full and an incremental backup |
//! | `encrypted` | undecided | undecided | the key file, encrypted backups |
//! | `cluster` | undecided | staged | 3 nodes, 2 splits; in 0.3, shared users and stored replies |
//! | `disks` | no archive | a large COPY after its first steps | 2 table disks, 1 log disk, 2 splits |
//!
//! | Field of `answers.json` | Contents |
//! |---|---|
//! | `reads`, `ranges` | the [transcript](super::transcript) of all data, and the ranges, before the kill |
//! | `prepared` | the log entry of the transaction, if it is prepared |
//! | `transaction`, `writes`, `reads_after_writes` | transcripts of the release on a copy of the store |

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use pinion_tools::faults::site::Site;
use serde_json::Value as Json;

use super::transcript::{difference, items, replay, text};
use super::{nodes, stores};
use crate::{built, oracle, tree};

/// The releases that have archives, oldest first, and the kinds of their archives.
pub const RELEASES: [(&str, &[&str]); 2] = [
    ("33a1895", &["single", "encrypted", "cluster"]),
    ("7daa56b", &["single", "encrypted", "cluster", "disks"]),
];

/// The directory in which an archive with several disks claims to be.
const ARCHIVED_ROOT: &str = "/store";
/// The further disks of such an archive, by setting.
const DISKS: [(&str, &[&str]); 2] = [("table-dirs", &["disk-1", "disk-2"]), ("wal-dirs", &["disk-3"])];

/// The names of the archives of one kind.
fn archives(kind: &str) -> impl Iterator<Item = String> {
    let releases = RELEASES.into_iter().filter(move |(_, kinds)| kinds.contains(&kind));
    releases.map(move |(release, _)| format!("{release}-{kind}"))
}

/// Rewrites the absolute paths below `dir` with which a data directory and its disks name each other.
fn relocate(dir: &Path, root: &Path) {
    for entry in std::fs::read_dir(dir).expect("it is a directory").collect::<Vec<_>>() {
        let path = entry.expect("it is readable").path();
        if let Ok(target) = path.read_link() {
            let target = root.join(target.strip_prefix(ARCHIVED_ROOT).expect("the link stays in the store"));
            std::fs::remove_file(&path).expect("the directory is writable");
            std::os::unix::fs::symlink(target, &path).expect("the directory is writable");
        } else if path.is_dir() {
            relocate(&path, root);
        } else if path.ends_with("VOLUME") || path.ends_with("VOLUMES") {
            let moved = tree::text(&path).replace(ARCHIVED_ROOT, &root.to_string_lossy());
            std::fs::write(&path, moved).expect("the file is writable");
        }
    }
}

/// Unpacks an archive and returns its answers.
pub fn unpack(name: &str, dir: &Path) -> Json {
    let archive =
        std::fs::read(super::testdata(&format!("stores/{name}.tar.zst"))).expect("the archive exists");
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xmf", "-"]).current_dir(dir).stdin(Stdio::piped());
    let mut tar = tar.spawn().expect("tar is installed");
    zstd::stream::copy_decode(&archive[..], tar.stdin.take().expect("it is a pipe")).expect("tar reads it");
    assert!(tar.wait().expect("tar ends").success(), "cannot unpack {name}");
    relocate(dir, dir);
    serde_json::from_str(&tree::text(&dir.join("answers.json"))).expect("the answers are JSON")
}

/// An unpacked archive.
struct Store {
    dir: PathBuf,
    answers: Json,
    /// Names the key file, if the store has one.
    key_flag: Option<String>,
}

impl Store {
    fn new(name: &str, purpose: &str) -> Self {
        let dir = oracle::fresh_dir(&format!("{purpose}-{name}"));
        let (answers, keys) = (unpack(name, &dir), dir.join("keys"));
        let key_flag = keys.exists().then(|| format!("--encryption-key-file={}", keys.display()));
        Self { dir, answers, key_flag }
    }

    fn pinionctl(&self, line: &str, flag: Option<&String>) -> String {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pinionctl"));
        let output =
            command.args(line.split(' ')).args(flag).current_dir(&self.dir).output().expect("it runs");
        let [out, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert!(output.status.success(), "pinionctl {line}: {out}{errors}");
        out.into_owned()
    }

    fn offline(&self, line: &str) -> String {
        self.pinionctl(line, self.key_flag.as_ref())
    }

    fn site(&self, program: &Path, node_count: usize) -> Site {
        let mut site = nodes::site(program, &self.dir, node_count);
        nodes::add_gateways(&mut site);
        site.servers.iter_mut().for_each(|(server, ..)| server.arguments.extend(self.key_flag.clone()));
        for (setting, disks) in DISKS.into_iter().filter(|(_, disks)| self.dir.join(disks[0]).exists()) {
            let paths = Vec::from_iter(disks.iter().map(|disk| self.dir.join(disk).display().to_string()));
            site.servers[0].0.arguments.push(format!("--{setting}={}", paths.join(",")));
        }
        site
    }

    /// Checks that the secondary's log ends with a transaction that is prepared and not resolved.
    fn assert_prepared(&self) {
        let Some(prepared) = self.answers.get("prepared") else { return };
        let (node, group, index) = (text(&prepared["node"]), &prepared["group"], &prepared["index"]);
        let entries = self.offline(&format!("log dump {node} --json --group {group} --from {index}"));
        let count = |name| entries.matches(&format!(r#""command":"{name}""#)).count();
        assert_eq!((count("Prepare"), count("Resolve")), (1, 0), "{entries}");
    }

    fn assert_ranges(&self, site: &Site) {
        let list = self.pinionctl(&format!("range list --json --address {}", nodes::address(site, 0)), None);
        let ranges = serde_json::from_str(&list).expect("the list is JSON");
        assert!(!items(&ranges).is_empty());
        assert_eq!(difference(&self.answers["ranges"], &ranges), None);
    }

    /// Replays a transcript of reads against every replica.
    fn assert_replicas(&self, site: &Site, transcript: &str, when: &str) {
        for node in 0..site.servers.len() {
            if site.servers.len() > 1 {
                // Reads see only the leader's replica.
                nodes::lead_from(site, node);
            }
            replay(site, node, &self.answers[transcript], when);
        }
    }
}

/// Opens a store three times, with SIGKILL in between. The second start replays old and new log
/// entries together. The third reads old and new tables together.
fn check_stores(kind: &str, node_count: usize, cores: usize) {
    let Some(program) = built::program("pinion") else { return };
    for name in archives(kind) {
        println!("opening {name}");
        let store = Store::new(&name, "store");
        store.assert_prepared();
        store.offline("table verify node-1");
        let mut site = store.site(&program, node_count);
        nodes::set_cores(&mut site, cores);

        let running = nodes::start_all(&site);
        store.assert_replicas(&site, "reads", "after the upgrade");
        store.assert_ranges(&site);
        replay(&site, 0, &store.answers["transaction"], "on the keys of the prepared transaction");
        replay(&site, 0, &store.answers["writes"], "while writing");
        drop(running);

        let running = nodes::start_all(&site);
        replay(&site, 0, &store.answers["reads_after_writes"], "after a restart");
        stores::flush(&site);
        drop(running);

        let running = nodes::start_all(&site);
        store.assert_replicas(&site, "reads_after_writes", "after a flush and a restart");
        drop(running);
        let _ = std::fs::remove_dir_all(&store.dir);
    }
}

/// B2: a single node answers as the release did, and completes a committed transaction.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn released_stores_keep_all_types_and_gateway_data() {
    check_stores("single", 1, 2);
}

/// B2: so does an encrypted node, which aborts an undecided transaction.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn released_encrypted_stores_open_whole() {
    check_stores("encrypted", 1, 1);
}

/// B2: so does each replica of a cluster whose ranges were split.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn released_split_clusters_open_whole() {
    check_stores("cluster", 3, 1);
}

/// B2: so does a node with several disks, which discards the steps of an unfinished copy.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn released_stores_on_several_disks_open_whole() {
    check_stores("disks", 1, 2);
}

/// B2: a node that is restored from the backups of a release answers as the release did.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn released_backups_restore_whole() {
    let Some(program) = built::program("pinion") else { return };
    for name in archives("single").chain(archives("encrypted")) {
        let store = Store::new(&name, "restore");
        std::fs::remove_dir_all(store.dir.join("node-1")).expect("the archive has a node");
        store.offline("backup verify --from backup");
        store.offline("backup restore --from backup --data-dir node-1 --groups 3");
        let site = store.site(&program, 1);
        let running = nodes::start_all(&site);
        for transcript in ["reads", "writes", "reads_after_writes"] {
            replay(&site, 0, &store.answers[transcript], &format!("in {transcript} of the backup of {name}"));
        }
        drop(running);
        let _ = std::fs::remove_dir_all(&store.dir);
    }
}
