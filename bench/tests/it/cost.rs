//! The cost of the load generator beside that of redis-benchmark.

use super::redis::{Redis, installed};
use super::{bench, figures};

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn both_clients_are_measured_for_the_same_work() {
    if !installed() {
        return;
    }
    let redis = Redis::start(&[]);
    let address = format!("127.0.0.1:{}", redis.port);
    let flags = format!("cost {address} --busy --seconds 0.1 --keys 1000 --connections 4 --pipelines 16");
    let text = figures(&flags);
    assert!(text.contains("B is redis-benchmark"), "{text}");
    for row in ["| get P16 | us |", "| set P16 | us |"] {
        assert!(text.contains(row), "{text}");
    }
    let figures: Vec<f64> = text
        .lines()
        .filter(|line| line.starts_with("| get"))
        .flat_map(|line| line.split('|').skip(3).take(2))
        .map(|word| word.trim().parse().expect("a number"))
        .collect();
    assert!(figures.len() == 2 && figures.iter().all(|micros| *micros < 1000.0), "{text}");
    // A client that does nothing is not the cheapest one.
    let output = bench(&format!("{flags} --against true"));
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && text.contains("requests, not"), "{text}");
}
