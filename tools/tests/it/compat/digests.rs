//! A replay of a released log writes the same bytes as the release did.
//!
//! A group's digest covers the key, the timestamp and the cell of every row version. So it also covers
//! the rows that no reply shows. Each archive has a file in `tools/testdata/compat/digests`, with a line
//! for each group of each node. `PINION_BLESS=release` writes the missing files, and changes no other.

use std::fmt::Write as _;
use std::path::Path;

use pinion_io::disk::dry_run::DryRun;
use pinion_shard::directory::recovery;
use pinion_tools::key::KeyFile;

use super::{recorded, stores};
use crate::{oracle, tree};

/// Replays the logs of all nodes in `dir`.
fn replayed(dir: &Path) -> String {
    let key_file =
        KeyFile { encryption_key_file: Some(dir.join("keys")).filter(|path| path.exists()).map(Into::into) };
    let options = recovery::Options {
        wal: pinion_wal::Options { segment_bytes: 4 << 20, ..Default::default() },
        rows: pinion_lsm::Options::default(),
        emptied: Vec::new(),
        keys: key_file.keys().expect("the key file is valid"),
    };
    let mut lines = String::new();
    for node in (1..).map(|number| format!("node-{number}")).take_while(|node| dir.join(node).exists()) {
        let mut disk = DryRun::new(dir.join(&node)).expect("the directory exists");
        for (group, (entry, digest)) in
            pinion_shard::directory::recovery::digests(&mut disk, &options).expect("the logs replay")
        {
            let _ = writeln!(lines, "{node} group {group} entry {entry} digest {:032x}", digest.0);
        }
    }
    lines
}

fn check(name: &str, unpack: impl FnOnce(&Path)) {
    let (dir, path) = (oracle::fresh_dir("digests"), super::testdata(&format!("digests/{name}.txt")));
    unpack(&dir);
    let found = replayed(&dir);
    assert!(!found.is_empty(), "{name} has no groups");
    if std::env::var("PINION_BLESS").is_ok_and(|value| value == "release") && !path.exists() {
        std::fs::write(&path, &found).expect("the directory is writable");
    }
    let released = tree::text(&path);
    let differing = Vec::from_iter(found.lines().filter(|line| !released.contains(line)));
    assert!(
        found == released,
        "a replay of {name} differs from {}: {differing:#?}\nOld entries must write the same rows. Make the \
         change depend on a new exec level.",
        path.display()
    );
    let _ = std::fs::remove_dir_all(&dir);
}

/// B2, T12: the unflushed entries of every released store write the same rows as in their release.
#[test]
fn released_logs_replay_to_the_recorded_digests() {
    for release in stores::RELEASES {
        for name in ["single", "cluster"].map(|kind| format!("{release}-{kind}")) {
            check(&name, |dir| drop(stores::unpack(&name, dir)));
        }
    }
    for (release, kinds) in recorded::RELEASES {
        for name in kinds.iter().map(|kind| format!("{release}-{kind}")) {
            check(&name, |dir| drop(recorded::unpack(&name, dir)));
        }
    }
}
