//! The dashboard shows what the server tells.

use std::collections::BTreeSet;

use pinion_metrics::board::Board;
use pinion_metrics::figures::{CommandFigures, CoreFigures, Distribution};
use pinion_metrics::storage::Storage;
use pinion_node::admin::{Process, health_metrics, metrics};
use pinion_shard::{Load, RangeLoad, ReplicaStatus};
use pinion_wal::GroupId;

const DASHBOARD: &str = include_str!("../../grafana/pinion.json");

/// The names of metrics in a text.
fn names(text: &str) -> BTreeSet<&str> {
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.split(|c: char| !is_name(c))
        .filter(|word| word.starts_with("pinion_") || word.starts_with("process_"))
        .collect()
}

/// A scrape with at least one value of every metric of the node and its cores.
pub fn sample_scrape() -> String {
    let command =
        CommandFigures { name: "get", calls: 1, failed: 0, rejected: 0, durations: Distribution::default() };
    let load = Load { reads: 1, writes: 1, written_bytes: 1 };
    let figures = CoreFigures {
        commands: vec![command],
        codes: vec![("ERR".to_owned(), 1)],
        ranges: vec![RangeLoad { group: GroupId(16), slots: 0..1, load }],
        replicas: vec![ReplicaStatus::default()],
        storage: Storage { levels: vec![[0; 3]], groups: vec![[0; 4]], ..Storage::default() },
        ..CoreFigures::default()
    };
    let board = Board::new(1);
    board.conditions().space = Some((1, 2));
    board.conditions().certificates.push(("tls-cert-file", 1));
    board.conditions().volumes.push(("/mnt/b".to_owned(), 1, 2));
    health_metrics(&board, &[]) + &metrics(vec![Some(figures)], "0")
}

#[test]
fn every_metric_of_the_dashboard_is_told() {
    let told = Process::look().metrics() + &sample_scrape();
    let told = names(&told);
    let _: serde_json::Value = serde_json::from_str(DASHBOARD).expect("the dashboard is JSON");
    let shown = names(DASHBOARD);
    assert!(shown.len() > 20, "{shown:?}");
    let unknown: Vec<_> = shown.difference(&told).collect();
    assert!(unknown.is_empty(), "the dashboard asks for what nobody tells: {unknown:?}");
}

#[test]
fn every_alert_uses_known_metrics_and_has_a_test_and_a_remedy() {
    let rules = include_str!("../../prometheus/alerts.yml");
    let known = sample_scrape() + include_str!("../../src/backup/create.rs");
    assert_eq!(names(rules).difference(&names(&known)).next(), None);
    let alerts = Vec::from_iter(rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")));
    assert!(alerts.len() > 10);
    for alert in alerts {
        assert!(
            include_str!("../../../docs/operating/monitoring.md").contains(&format!("| `{alert}` |")),
            "{alert}"
        );
        assert!(
            include_str!("../../prometheus/alerts_test.yml").contains(&format!("\"{alert}\"")),
            "{alert}"
        );
    }
}
