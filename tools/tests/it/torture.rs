//! The torture against servers whose manners are known: one that loses what it did not save, one that syncs each write.

use std::path::{Path, PathBuf};

use pinion_tools::faults::torture::small_disk::SmallDisk;
use pinion_tools::faults::torture::{Load, Options, Setup, run};

use crate::{built, oracle};

/// A program that takes Pinion's flags and starts the oracle with `settings`.
fn disguised_oracle(dir: &Path, settings: &str) -> PathBuf {
    use std::os::unix::fs::PermissionsExt;
    let script = dir.join("oracle.sh");
    let text = format!(
        "#!/bin/sh\nwhile [ $# -gt 1 ]; do case $1 in --data-dir) d=$2;; --port) p=$2;; esac; shift 2; done\n\
         exec redis-server --bind 127.0.0.1 --port \"$p\" --dir \"$d\" --save '' {settings}\n"
    );
    std::fs::write(&script, text).expect("the test's directory is writable");
    let permissions = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(&script, permissions).expect("the test's directory is writable");
    script
}

fn torture_oracle(name: &str, settings: &str) -> Option<Result<String, String>> {
    if !oracle::installed() {
        return None;
    }
    let dir = oracle::fresh_dir(name);
    let load = Load {
        server: Some(disguised_oracle(&dir, settings)),
        seed: pinion_testkit::seeds::seed(1),
        cores: vec!["0".into()],
        writers: 2,
        life_ms_max: 150,
        server_arguments: Vec::new(),
    };
    let options = Options { kills: 6, data_dir: dir.join("data"), load };
    let outcome = run(&options, &Setup::default()).map(|report| report.to_string());
    let _ = std::fs::remove_dir_all(&dir);
    Some(outcome)
}

#[test]
fn a_server_that_saves_nothing_is_found_out() {
    let Some(outcome) = torture_oracle("forgets", "--appendonly no") else { return };
    let error = outcome.expect_err("it keeps nothing over a kill");
    assert!(error.contains("torture:") && error.contains("found"), "{error}");
}

#[test]
fn a_server_that_syncs_each_write_survives() {
    let Some(outcome) = torture_oracle("syncs", "--appendonly yes --appendfsync always") else { return };
    let report = outcome.expect("it keeps what it acknowledged");
    assert!(report.contains("lost=0"), "{report}");
}

/// D10: the logs have a file system of their own, and tables are on two others.
#[test]
#[ignore = "needs root: run .ci/run disks"]
fn a_node_on_three_file_systems_survives_kills() {
    let dir = oracle::fresh_dir("three-disks");
    let disks = ["data", "data.disk-2", "data.disk-3"].map(|name| {
        let disk = SmallDisk::make(&dir, 1 << 30).expect("it needs root and loop devices");
        std::fs::create_dir(disk.path().join("pinion")).expect("it is writable");
        std::os::unix::fs::symlink(disk.path().join("pinion"), dir.join(name)).expect("it is writable");
        disk
    });
    let load = Load {
        server: Some(built::program("pinion").expect("the server is built")),
        seed: pinion_testkit::seeds::seed(1),
        cores: vec!["0".into(), "0,1".into()],
        writers: 2,
        life_ms_max: 800,
        server_arguments: vec!["--memory=256MiB".into()],
    };
    let mut setup = Setup::default();
    (setup.disks, setup.ranges) = (3, true);
    let kills = pinion_testkit::seeds::size("PINION_KILLS", 10) as u32;
    println!(
        "{}",
        run(&Options { kills, data_dir: dir.join("data"), load }, &setup).expect("nothing is lost")
    );
    for (disk, kind) in disks[1..].iter().zip([".table", ".segment"]) {
        let mut files = std::fs::read_dir(disk.path().join("pinion")).expect("it is there").flatten();
        assert!(files.any(|file| file.file_name().to_string_lossy().ends_with(kind)), "no {kind} file");
    }
    let _ = std::fs::remove_dir_all(&dir);
}
