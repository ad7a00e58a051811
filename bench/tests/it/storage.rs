//! Work on a tree or a log without a server.

use super::{figure, figures};

/// Every workload finds what was put, with memtables so small that most rows are read from tables, and each has its line and its
/// chart.
#[test]
fn every_workload_runs_on_a_tree_for_each_number_of_rows() {
    let dir = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("storage");
    let _ = std::fs::remove_dir_all(&dir);
    let picture = dir.join("rates.svg");
    let flags = format!(
        "storage --dir {} --rows 1000,2000 --memtable-bytes 65536 --svg {}",
        dir.display(),
        picture.display()
    );
    let text = figures(&flags);
    let names: Vec<&str> = text.lines().filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(names.len(), 30, "{text}");
    assert_eq!(names[..15], names[15..], "the same work for each number of rows");
    let lines = |name: &str| text.lines().filter(|line| line.starts_with(name)).collect::<Vec<_>>();
    let rows: Vec<f64> = lines("read-cached").into_iter().map(|line| figure(line, "rows")).collect();
    assert_eq!(rows, [1000.0, 2000.0]);
    for line in lines("overwrite-five") {
        // Half of each value can be compressed away; a small store is mostly its manifest.
        assert!(figure(line, "write_amp") > 0.5 && figure(line, "space_amp") > 0.3, "{line}");
    }
    let svg = std::fs::read_to_string(&picture).expect("it was drawn");
    assert_eq!(svg.matches("<circle").count(), 30);
    let _ = std::fs::remove_dir_all(&dir);
}

#[test]
fn a_measurement_of_the_log_lasts_until_an_entry_is_stable() {
    let dir = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("short-log");
    let _ = std::fs::remove_dir_all(&dir);
    let cpu = affinity::get_thread_affinity().expect("it can be read")[0];
    let text = figures(&format!("log --dir {} --cpu {cpu} --keep-all --seconds 0.000001", dir.display()));
    assert!(figure(&text, "ops") >= 1.0, "{text}");
    let _ = std::fs::remove_dir_all(&dir);
}
