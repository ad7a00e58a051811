//! The rows of `pinion-bench peers` that need no other server, each in a tiny configuration.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::bench;

const PROGRAM: &str = env!("CARGO_BIN_EXE_pinion-bench");

/// A new directory. Each thread has its own.
fn new_dir(name: &str) -> PathBuf {
    let (process, thread) = (std::process::id(), rustix::thread::gettid().as_raw_nonzero());
    let dir = std::env::temp_dir().join(format!("pinion-bench-{name}-{process}-{thread}"));
    std::fs::create_dir_all(&dir).expect("the directory can be created");
    dir
}

/// The server, if it and `pinionctl` are built.
fn pinion() -> Option<PathBuf> {
    let pinion = Path::new(PROGRAM).with_file_name("pinion");
    if !pinion.exists() || !pinion.with_file_name("pinionctl").exists() {
        pinion_testkit::skip::not_run("pinion or pinionctl is not built. Run `cargo test --workspace`");
        return None;
    }
    Some(pinion)
}

/// Whether this process may use the CPUs to which most rows pin their servers and clients.
fn has_first_two_cpus() -> bool {
    let has_them = affinity::get_thread_affinity().expect("it can be read").starts_with(&[0, 1]);
    if !has_them {
        pinion_testkit::skip::not_run("these rows need CPUs 0 and 1");
    }
    has_them
}

/// Runs one short pair, which must succeed and leave no data. Returns the table and the chart.
fn peers(pinion: &Path, flags: &[&str]) -> (String, String) {
    let dir = new_dir("peers");
    let svg = dir.join("chart.svg");
    let mut command = Command::new(PROGRAM);
    command.args("peers --busy --pairs 1 --seconds 0.1".split(' ')).args(flags);
    command.arg("--pinion").arg(pinion).arg("--svg").arg(&svg);
    let output = command.env("TMPDIR", &dir).output().expect("the program starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    let chart = std::fs::read_to_string(&svg).expect("the chart exists");
    std::fs::remove_file(&svg).expect("the chart exists");
    std::fs::remove_dir(&dir).expect("the servers' data is gone");
    (text, chart)
}

/// Runs `rows`. Their table must have exactly the `expected` lines, each given as a part of its title
/// and the name of the other side, and each with figures for both sides.
fn assert_table(pinion: &Path, rows: &str, expected: &[(&str, &str)]) {
    let (text, chart) = peers(pinion, &Vec::from_iter(rows.split(' ').chain(["--keys", "1000"])));
    let lines: Vec<&str> = text.lines().filter(|line| line.starts_with("| ")).skip(1).collect();
    assert_eq!(lines.len(), expected.len(), "{text}");
    for (line, (title, peer)) in lines.iter().zip(expected) {
        let cells: Vec<&str> = line.split(" | ").collect();
        assert!(cells[0].contains(title) && cells[2].contains(&format!(", {peer}")), "{title}: {text}");
        assert!(cells[1..3].iter().all(|cell| cell.starts_with(|c: char| c.is_ascii_digit())), "{line}");
        assert!(chart.contains(title), "the chart lacks {title}");
    }
}

fn assert_pinion_table(rows: &str, expected: &[(&str, &str)]) {
    if let Some(pinion) = pinion().filter(|_| has_first_two_cpus()) {
        assert_table(&pinion, rows, expected);
    }
}

#[test]
#[ignore = "long: it starts servers and waits for them to settle"]
fn the_scoreboard_compares_two_binaries() {
    let Some(pinion) = pinion() else { return };
    let other = pinion.to_str().expect("the path is UTF-8");
    let (text, chart) = peers(&pinion, &["scoreboard/scripts/queue", "--defaults", "--against", other]);
    assert!(text.contains("/s, other Pinion |") && text.contains("| Scripts | 1 of 4 |"), "{text}");
    assert!(chart.contains("Queue script"));
}

#[test]
#[ignore = "long: it measures the machine and starts servers"]
fn the_sweep_prints_its_seed_and_lists_pointer_moves_apart() {
    let Some(pinion) = pinion() else { return };
    let rows = "sweep/string/lcs/small sweep/server/swapdb/small";
    let mut command = Command::new(PROGRAM);
    command.args(format!("peers {rows} --seed 7 --busy --defaults --pairs 1").split(' '));
    let output = command.arg("--pinion").arg(&pinion).arg("--against").arg(&pinion).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    let (counted, apart) = text.split_once("moving a pointer").expect("the report has that section");
    assert!(counted.contains("--seed 7") && counted.contains("| sweep/string/lcs/small"), "{text}");
    assert!(apart.contains("| sweep/server/swapdb/small") && apart.contains("| All | 1 of 1 |"), "{text}");
}

#[test]
#[ignore = "long: it starts a server for each number of cores"]
fn the_rate_is_measured_and_drawn_by_cores() {
    let Some(pinion) = pinion() else { return };
    let cpus = affinity::get_thread_affinity().expect("it can be read");
    let cpus = Vec::from_iter(cpus.iter().take(2).map(usize::to_string));
    let (text, chart) = peers(&pinion, &["cores", "--keys", "1000", "--server-cpus", &cpus.join(",")]);
    assert!(
        text.contains("| GET, P16 | 1 |") && text.contains(&format!("SET, P16 | {} |", cpus.len())),
        "{text}"
    );
    assert!(chart.contains("Durable SET, P16, by cores"));
}

#[test]
#[ignore = "long: it starts a cluster, and splits and merges ranges"]
fn splits_and_merges_are_compared_with_rest() {
    let titles = [
        "One node, SET at 2,000/s during a split, longest wait",
        "One node, SET at 2,000/s during a merge, longest wait",
        "Three nodes, SET at 2,000/s during a split, longest wait",
        "Three nodes, SET at 2,000/s during a merge, longest wait",
        "beside splits and merges of another range",
    ];
    assert_pinion_table("ranges", &titles.map(|title| (title, "at rest")));
}

#[test]
#[ignore = "long: it starts a cluster for each row"]
fn reads_on_followers_are_compared_with_reads_on_the_leader() {
    let titles = ["P1, reads replica", "P16, reads replica", "P1, reads stale 100", "P16, reads stale 100"];
    assert_pinion_table("followers", &titles.map(|title| (title, "while it answers")));
}

#[test]
#[ignore = "long: it waits until two clusters are quiescent"]
fn idle_groups_show_their_cpu_and_memory() {
    let titles = ["share of a CPU", "resident memory"];
    assert_pinion_table("idle", &titles.map(|title| (title, "Pinion with --groups 1")));
}

#[test]
#[ignore = "long: it starts servers for each row and waits for them to settle"]
fn one_node_is_compared_with_its_variants() {
    let expected = [
        ("SETRANGE", "Pinion with --apply-parallelism 1"),
        ("PFMERGE", "Pinion with one core"),
        ("SORT", "Pinion with one core"),
        ("RPOP", "a new list"),
        ("ZRANK", "1,000 members"),
        ("latency tracking, P1", "without"),
        ("latency tracking, P16", "without"),
    ];
    assert_pinion_table("apply grown-collections tracking", &expected);
}

/// This program stands in for the one in `bench/peers`, which is in another workspace.
#[test]
#[ignore = "long: it runs every storage workload, and the log warms up for seconds"]
fn components_are_compared_with_another_program() {
    if !has_first_two_cpus() {
        return;
    }
    let dir = new_dir("engines");
    let stand_in = dir.join("peers");
    let script =
        format!("#!/bin/sh\nexec '{PROGRAM}' $(echo \"$@\" | sed -E 's/--(engine|host|threads) [^ ]+//')\n");
    std::fs::write(&stand_in, script).expect("the script can be written");
    std::fs::set_permissions(&stand_in, std::fs::Permissions::from_mode(0o755)).expect("the script exists");
    let workloads = "fill-sequential;fill-random;read-cached;read-hot;seek-next;read-while-writing, p99.9;\
        overwrite;overwrite-five, write amplification;overwrite-five, space amplification;read-cold;\
        read-cold-many;read-versions;delete;seek-deleted;fill-large;fill-large, write amplification;read-large";
    let mut expected = vec![("read-cached", "rocksdb")];
    expected.extend(workloads.split(';').map(|title| (title, "fjall")));
    expected.push(("log appends, --groups 1000", "raft-engine"));
    for host in ["glommio", "tokio"] {
        expected.extend(["Echo, P1, CPU", "Echo, P16, CPU", "Echo, P64, CPU"].map(|title| (title, host)));
    }
    // These rows start no server, and look for the other program next to `--pinion`.
    assert_table(&stand_in, "rocksdb/read-cached fjall log-1000 echo", &expected);
    std::fs::remove_dir_all(&dir).expect("the directory exists");
}

#[test]
fn a_suite_rejects_a_flag_that_it_would_ignore() {
    for flags in [
        "growth --three-nodes",
        "etcd --against .",
        "replicated --defaults",
        "cores --defaults",
        "ranges --three-nodes",
        "apply --defaults",
        "echo --against .",
        "sweep --keys 1000",
        "headline --seed 1",
    ] {
        let output = bench(&format!("peers {flags} --pinion missing"));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("does not support --"), "{flags}: {error}");
    }
}
