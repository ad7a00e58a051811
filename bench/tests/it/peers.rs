//! The scoreboard, with Pinion on both sides.

use std::path::Path;
use std::process::Command;

use super::bench;

#[test]
fn the_scoreboard_compares_two_binaries() {
    let program = Path::new(env!("CARGO_BIN_EXE_pinion-bench"));
    let pinion = program.with_file_name("pinion");
    if !pinion.exists() {
        return pinion_wal::skip::not_run("pinion is not built. Run `cargo test --workspace`");
    }
    let dir = std::env::temp_dir().join(format!("pinion-bench-peers-{}", std::process::id()));
    let svg = dir.join("chart.svg");
    let mut command = Command::new(program);
    command.args("peers scoreboard/scripts/queue --busy --defaults --pairs 1 --seconds 0.1".split(' '));
    command.arg("--pinion").arg(&pinion).arg("--against").arg(&pinion).arg("--svg").arg(&svg);
    let output = command.env("TMPDIR", &dir).output().expect("the program starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    assert!(text.contains("/s, other Pinion |") && text.contains("| Scripts | 1 of 4 |"), "{text}");
    assert!(std::fs::read_to_string(&svg).expect("the chart exists").contains("Queue script"));
    std::fs::remove_file(&svg).expect("the chart exists");
    std::fs::remove_dir(&dir).expect("the servers' data is gone");
}

#[test]
fn a_suite_rejects_a_flag_that_it_would_ignore() {
    for flags in ["growth --three-nodes", "etcd --against .", "replicated --defaults"] {
        let output = bench(&format!("peers {flags} --pinion missing"));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("does not support --"), "{flags}: {error}");
    }
}
