//! The crash points of every layer: scripted workloads of the log, the rows and the groups, crashed at disk operations,
//! with operations that fail and bytes that flip.
//!
//! The harnesses live beside what they break; this drives them round by round, each with its own seed, until the asked
//! number of cases is reached.

use std::fmt;

use clap::Args;
use pinion_testkit::crash::{Plan, WORKLOADS};
use pinion_testkit::disk::PATTERNS;

/// How much to break, as flags.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Total number of crashes. Each is one crash point with one pattern of surviving writes
    #[arg(long, default_value_t = 20_000)]
    pub points: u64,
    /// Number of disk operations to fail, once or permanently
    #[arg(long, default_value_t = 10_000)]
    pub failures: u64,
    /// Number of bytes to corrupt
    #[arg(long, default_value_t = 100_000)]
    pub flips: u64,
    /// Seed of the first round
    #[arg(long, env = "PINION_SEED", default_value_t = 1)]
    pub first_seed: u64,
}

/// Steps of a workload of the log.
const LOG_STEPS: usize = 30;
/// Workloads of the log in a round of failing operations: they are short, and a case takes half a millisecond.
const LOGS_TO_FAIL: u64 = 4;
/// Every so many operations of the longer workloads one is chosen; which ones depends on the seed.
const STRIDE: u64 = 7;
/// The same for the bytes of files.
const BYTES_STRIDE: u64 = 97;

/// Compactions take long, so fewer of their cases are tried in a round.
fn sparse(workload: pinion_lsm_testkit::Workload, stride: u64) -> u64 {
    if workload == pinion_lsm_testkit::Workload::Compact { 3 * stride } else { stride }
}

/// What was tried, by layer.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    log: u64,
    rows: u64,
    groups: u64,
}

impl Tally {
    const fn all(self) -> u64 {
        self.log + self.rows + self.groups
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (log {}, rows {}, groups {})", self.all(), self.log, self.rows, self.groups)
    }
}

/// Breaks everything of one kind once, as the seed says, and counts it.
type Round = fn(u64, &mut Tally) -> Result<(), String>;

/// Breaks as much as asked for and answers what was tried.
///
/// # Errors
/// The first broken promise of a kind, with the seed that shows it.
pub fn run(options: &Options) -> Result<String, String> {
    let repeat = |wanted: u64, round: Round| {
        let mut tally = Tally::default();
        for seed in options.first_seed.. {
            if tally.all() >= wanted {
                break;
            }
            round(seed, &mut tally)?;
        }
        Ok::<Tally, String>(tally)
    };
    let kinds: [(u64, Round); 3] =
        [(options.points, crash_all), (options.failures, fail_all), (options.flips, flip_all)];
    // The kinds share nothing, so each has a thread.
    let tallies = std::thread::scope(|scope| {
        let threads = kinds.map(|(wanted, round)| scope.spawn(move || repeat(wanted, round)));
        threads.map(|thread| thread.join().expect("a panic was told where it happened"))
    });
    let [crashes, failures, flips] = tallies;
    let (crashes, failures, flips) = (crashes?, failures?, flips?);
    Ok(format!(
        "first_seed={} crashes={crashes} failures={failures} flips={flips} broken=0",
        options.first_seed
    ))
}

fn log_plan(workload: pinion_testkit::crash::Workload, seed: u64, every: u64) -> Plan {
    Plan { every, ..Plan::new(workload, seed, 1, LOG_STEPS) }
}

fn sound(report: &pinion_testkit::crash::Report) -> Result<(), String> {
    report.failures.first().map_or(Ok(()), |failure| Err(format!("log: {failure}")))
}

fn crash_all(seed: u64, tally: &mut Tally) -> Result<(), String> {
    for workload in WORKLOADS {
        let report = pinion_testkit::crash::run(&log_plan(workload, seed, 1));
        sound(&report)?;
        tally.log += report.crashes;
    }
    for workload in pinion_lsm_testkit::WORKLOADS {
        let report = pinion_lsm_testkit::crash_points(workload, seed, sparse(workload, STRIDE));
        report.failure.map_or(Ok(()), |failure| Err(format!("rows: {failure}")))?;
        tally.rows += report.cases;
    }
    for workload in node_workloads() {
        let report = pinion_shard_testkit::crash::run(&workload, seed, &PATTERNS, 5 * STRIDE + seed % STRIDE);
        tally.groups += report.map_err(|failure| format!("groups: {failure}"))?.points;
    }
    Ok(())
}

fn fail_all(seed: u64, tally: &mut Tally) -> Result<(), String> {
    for for_ever in [false, true] {
        for workload in WORKLOADS {
            let plan = Plan { seeds: LOGS_TO_FAIL, ..log_plan(workload, seed * LOGS_TO_FAIL, 1) };
            let report = pinion_testkit::crash::fail_nth(&plan, for_ever);
            sound(&report)?;
            tally.log += report.injections;
        }
        for workload in node_workloads() {
            let report =
                pinion_shard_testkit::crash::fail_each(&workload, seed, for_ever, 5 * STRIDE + seed % STRIDE);
            tally.groups += report.map_err(|failure| format!("groups: {failure}"))?.failures;
        }
    }
    for workload in pinion_lsm_testkit::WORKLOADS {
        let report = pinion_lsm_testkit::failing_operations(workload, seed, sparse(workload, STRIDE));
        report.failure.map_or(Ok(()), |failure| Err(format!("rows: {failure}")))?;
        tally.rows += report.cases;
    }
    Ok(())
}

fn flip_all(seed: u64, tally: &mut Tally) -> Result<(), String> {
    for workload in WORKLOADS {
        let report = pinion_testkit::crash::flip(&log_plan(workload, seed, 3 * BYTES_STRIDE));
        sound(&report)?;
        tally.log += report.injections;
    }
    for workload in pinion_lsm_testkit::WORKLOADS {
        let report = pinion_lsm_testkit::flipped_bytes(workload, seed, sparse(workload, BYTES_STRIDE));
        report.failure.map_or(Ok(()), |failure| Err(format!("rows: {failure}")))?;
        tally.rows += report.cases;
    }
    Ok(())
}

/// Nodes that keep, win and lose a core between their lives.
fn node_workloads() -> Vec<pinion_shard_testkit::crash::Workload> {
    let workload = |name, cores: &[u16], crash_in_recovery| pinion_shard_testkit::crash::Workload {
        name,
        cores: cores.to_vec(),
        groups: 3,
        batches: 30,
        crash_in_recovery,
    };
    vec![
        workload("one core", &[1, 1], false),
        workload("one core, then two", &[1, 2], true),
        workload("two cores, then one", &[2, 1], true),
    ]
}
