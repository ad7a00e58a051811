//! The variations that `torture`, `power-cut` and `full-disk` share: several disks, and changing ranges.
#![expect(clippy::disallowed_methods, reason = "asks a real server in real time")]

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};
use pinion_state::catalog::Phase;

use super::writer::TIMEOUT;
use crate::client::Client;
use crate::cluster::catalog::fetch;
use crate::faults::reshape::request_any;

/// The variations, as flags.
#[derive(Clone, Debug, Args)]
pub struct Setup {
    /// Number of disks. With more than one, the last holds the logs, and the others hold the tables
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..=16), help_heading = "Server and load")]
    pub disks: u8,
    /// Split and merge ranges during the load
    #[arg(long, help_heading = "Server and load")]
    pub ranges: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Self { disks: 1, ranges: false }
    }
}

/// The arguments that give a server these directories besides its data directory.
pub(crate) fn disk_arguments(others: &[PathBuf]) -> Vec<String> {
    let Some((log, tables)) = others.split_last() else { return Vec::new() };
    let tables = Vec::from_iter(tables.iter().map(|dir| dir.display().to_string()));
    vec![format!("--wal-dirs={}", log.display()), format!("--table-dirs={}", tables.join(","))]
}

impl Setup {
    /// If ranges are to change, requests splits and merges until the server ends, with pauses of up to `pause_ms`.
    pub(super) fn change_ranges(&self, port: u16, seed: u64, pause_ms: u64) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut request = |client: &mut Client| {
            std::thread::sleep(Duration::from_millis(rng.u64(..=pause_ms)));
            let catalog = fetch(client).flatten().ok()?;
            request_any(client, &catalog, &mut rng)
        };
        while self.ranges
            && let Ok(mut client) = Client::connect(("127.0.0.1", port), TIMEOUT)
        {
            while request(&mut client).is_some() {}
        }
    }
}

/// Counts the splits and merges that a server has completed, over its restarts.
#[derive(Clone, Debug, Default)]
pub(super) struct HandOvers(std::collections::BTreeSet<u64>);

impl HandOvers {
    /// The catalog keeps only the last jobs, so call it after each start.
    pub fn note(&mut self, client: &mut Client) {
        if let Ok(Ok(catalog)) = fetch(client) {
            self.0.extend(catalog.jobs.iter().filter(|(_, job)| job.phase == Phase::Done).map(|(id, _)| *id));
        }
    }

    /// # Errors
    /// When ranges were to change, and none has.
    pub fn check(&self, setup: &Setup) -> Result<(), String> {
        if setup.ranges && self.0.is_empty() {
            return Err("no split or merge was completed: raise --life-ms-max".into());
        }
        Ok(())
    }
}

/// Prints a field of a report, or nothing without hand-overs.
impl std::fmt::Display for HandOvers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.0.is_empty() { Ok(()) } else { write!(f, " splits_and_merges={}", self.0.len()) }
    }
}
