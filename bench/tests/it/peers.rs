//! The scoreboard, with Pinion on both sides.

use std::path::Path;
use std::process::Command;

use super::bench;

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn the_scoreboard_compares_two_binaries() {
    let program = Path::new(env!("CARGO_BIN_EXE_pinion-bench"));
    let pinion = program.with_file_name("pinion");
    if !pinion.exists() {
        return pinion_testkit::skip::not_run("pinion is not built. Run `cargo test --workspace`");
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
#[ignore = "long: `.ci/run long-tests` runs it"]
fn the_rate_is_measured_and_drawn_by_cores() {
    let program = Path::new(env!("CARGO_BIN_EXE_pinion-bench"));
    let pinion = program.with_file_name("pinion");
    if !pinion.exists() {
        return pinion_testkit::skip::not_run("pinion is not built. Run `cargo test --workspace`");
    }
    let svg = std::env::temp_dir().join(format!("pinion-bench-cores-{}.svg", std::process::id()));
    let cpus = affinity::get_thread_affinity().expect("it can be read");
    let cpus = Vec::from_iter(cpus.iter().take(2).map(usize::to_string));
    let mut command = Command::new(program);
    command.args("peers cores --busy --pairs 1 --seconds 0.1 --keys 1000 --server-cpus".split(' '));
    let output = command.arg(cpus.join(",")).arg("--pinion").arg(&pinion).arg("--svg").arg(&svg).output();
    let output = output.expect("the program starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    assert!(
        text.contains("| GET, P16 | 1 |") && text.contains(&format!("SET, P16 | {} |", cpus.len())),
        "{text}"
    );
    assert!(std::fs::read_to_string(&svg).expect("the chart exists").contains("Durable SET, P16, by cores"));
    std::fs::remove_file(&svg).expect("the chart exists");
}

#[test]
fn a_suite_rejects_a_flag_that_it_would_ignore() {
    for flags in ["growth --three-nodes", "etcd --against .", "replicated --defaults", "cores --defaults"] {
        let output = bench(&format!("peers {flags} --pinion missing"));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("does not support --"), "{flags}: {error}");
    }
}
