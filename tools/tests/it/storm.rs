//! A storm of connections, as large as any machine bears: nobody is cut who asked properly, every answer is right, and memory
//! stays within its bound. How long it takes is not judged.

use std::time::Duration;

use pinion_tools::faults::storm::{Options, weather};
use pinion_tools::login::Login;
use pinion_tools::process::{Server, free_port};

use crate::{built, oracle};

/// O1: connections that do nothing, read nothing or send a byte at a time cost others neither their answers nor memory.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_storm_of_connections_is_weathered() {
    let Some(program) = built::program("pinion") else { return };
    let dir = oracle::fresh_dir("storm");
    let cores: Vec<String> = pinion_runtime::pin::available().iter().take(2).map(usize::to_string).collect();
    let port = free_port().expect("a port is free");
    let arguments = ["--memory", "256MiB", "--maxclients", "1500"].map(str::to_owned).to_vec();
    let server = Server { program, data_dir: dir.join("data"), port, arguments };
    let mut running = server.start(&cores.join(",")).expect("it starts");
    running.wait_until_ready(Duration::from_secs(60)).expect("it serves");
    let options = Options {
        address: format!("127.0.0.1:{port}"),
        login: Login::default(),
        idle: 1_000,
        active: 100,
        // Together they ask for twice of what the server may take.
        silent: 32,
        slow: 20,
        byte_every: 50,
        rate: 500,
        seconds: 2,
        untimed: true,
        json: false,
    };
    let report = weather(&options).expect("the server can be reached");
    assert!(report.is_good() && report.resident_bytes_max.is_some(), "{}", report.text());
    let asked: u64 = report.phases.iter().map(|phase| phase.waits.len()).sum();
    assert!(asked >= 500, "{}", report.text());
    // One client too many for the server is told before anybody comes.
    let refusal = weather(&Options { idle: 5_000, ..options }).expect_err("it takes 1500");
    assert!(refusal.contains("--maxclients"), "{refusal}");
    drop(running);
    let _ = std::fs::remove_dir_all(&dir);
}
