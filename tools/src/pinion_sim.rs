//! `pinion-sim`: whole nodes on virtual time, broken on purpose.

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser as _;
use pinion_shard_testkit::cluster::Plan;
use pinion_simulator::arguments::{Arguments, Command, Seeds};
use pinion_simulator::campaign::{self, Clusters};
use pinion_simulator::{Report, broken, crash_points};

/// From so many seeds on, every kind of fault must have happened: a campaign without one proves nothing about it.
const SEEDS_OF_EVERY_KIND: u64 = 500;
/// From so many mixed seeds on, every feature must have overlapped every fault.
const SEEDS_OF_EVERY_PAIR: u64 = 150;

/// Simulations allocate as much as servers do.
#[global_allocator]
static ALLOCATOR: pinion_runtime::allocator::Allocator = pinion_runtime::allocator::Allocator;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // Simulated nodes live for milliseconds and use a few pages of each huge one that the kernel would zero for them. If it refuses, that takes longer.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let outcome = match &arguments.command {
        Some(Command::CrashPoints(options)) => crash_points::run(options),
        None if arguments.mixed => run_mixed(&arguments.seeds),
        None if arguments.seeds.groups => run_clusters(&arguments.seeds, Clusters::Groups),
        None if arguments.seeds.cluster => {
            run_clusters(&arguments.seeds, arguments.seeds.nodes.map_or(Clusters::Nodes, Clusters::Sized))
        }
        None => run_seeds(&arguments.seeds),
    };
    match outcome {
        Ok(text) => {
            println!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("pinion-sim: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run_seeds(options: &Seeds) -> Result<String, String> {
    if let Some(bug) = &options.plant {
        plant(bug)?;
    }
    let mut total = Report::default();
    for seed in seeds(options, "--single") {
        let replay = format!("replay: pinion-sim --seeds 1 --first-seed {seed}");
        let report = pinion_simulator::run_seed(seed).map_err(|e| format!("{e}\n{replay}"))?;
        if options.verbose {
            println!("seed={seed} {report}");
        }
        total.add(&report);
    }
    let missing = total.done.missing();
    if options.seeds >= SEEDS_OF_EVERY_KIND && !missing.is_empty() {
        return Err(format!("in {total} these never happened: {}", missing.join(" ")));
    }
    Ok(format!("first_seed={} {total}", options.first_seed))
}

/// The seeds that are asked for, behind those that once broke a promise in this `kind` of simulation if they are.
fn seeds(options: &Seeds, kind: &str) -> Vec<u64> {
    let known = if options.broken_first { broken::seeds(kind) } else { Vec::new() };
    let is_wanted = |seed: &u64| {
        (options.workload.is_none() || pinion_simulator::workload_of(*seed) == options.workload)
            && (!options.ranges || pinion_simulator::changes_ranges(*seed))
    };
    known.into_iter().chain((options.first_seed..).filter(is_wanted).take(options.seeds as usize)).collect()
}

fn run_clusters(options: &Seeds, clusters: Clusters) -> Result<String, String> {
    if options.shrink || options.steps.is_some() {
        return run_plan(options, clusters);
    }
    let total = run_campaign(options, &clusters.flags(), |seed| clusters.run(&clusters.draw(seed)))?;
    Ok(format!("first_seed={} {total}", options.first_seed))
}

fn run_mixed(options: &Seeds) -> Result<String, String> {
    let total = run_campaign(options, "--mixed", pinion_simulator::mixed::run)?;
    let missing = total.missing_pairs();
    if options.seeds >= SEEDS_OF_EVERY_PAIR && !missing.is_empty() {
        return Err(format!("in {total} these never overlapped: {}", missing.join(" ")));
    }
    Ok(format!("first_seed={} {total}", options.first_seed))
}

/// Runs the seeds on all CPUs, and returns the sum of their reports.
fn run_campaign<R: Default + Send + std::ops::AddAssign + std::fmt::Display>(
    options: &Seeds,
    flag: &str,
    run: impl Fn(u64) -> Result<R, String> + Sync,
) -> Result<R, String> {
    let prepare = || {
        if let Some(bug) = &options.plant {
            plant(bug).expect("a bug was planted before");
        }
    };
    if let Some(bug) = &options.plant {
        plant(bug)?;
    }
    let each = |seed: u64| {
        let outcome = run(seed);
        match &outcome {
            Ok(report) if options.verbose => println!("seed={seed} {report}"),
            Err(error) => {
                eprintln!("seed {seed}: {error}\nreplay: pinion-sim {flag} --seeds 1 --first-seed {seed}")
            }
            Ok(_) => {}
        }
        outcome
    };
    let seeds = seeds(options, flag);
    let begun = now();
    let (total, broken) = campaign::run_seeds(&seeds, options.keep_going, prepare, each);
    let minutes = begun.elapsed().as_secs_f64() / 60.0;
    // Beside the report, which is the same in every process.
    eprintln!("{:.0} seeds a minute", seeds.len() as f64 / minutes);
    match broken.len() {
        0 => Ok(total),
        count => Err(format!(
            "{count} seeds broke a promise; the others: first_seed={} {total}",
            options.first_seed
        )),
    }
}

/// One plan, or what is left of it.
fn run_plan(options: &Seeds, clusters: Clusters) -> Result<String, String> {
    if let Some(bug) = &options.plant {
        plant(bug)?;
    }
    let mut plan = clusters.draw(options.first_seed);
    if let Some(steps) = &options.steps {
        plan = Plan { operations_max: options.operations, ..plan.with_steps(steps) };
    }
    if !options.shrink {
        println!("{plan}");
        return clusters.run(&plan).map(|report| report.to_string());
    }
    let Some((kept, short, failure)) = campaign::shrink(&plan, |plan| clusters.run(plan)) else {
        return Ok("it breaks no promise".to_owned());
    };
    let steps: Vec<String> = kept.iter().map(usize::to_string).collect();
    let (flag, seed, steps, operations) =
        (clusters.flags(), options.first_seed, steps.join(","), short.operations_max);
    println!("{short}\n{failure}");
    Ok(format!("replay: pinion-sim {flag} --first-seed {seed} --operations {operations} --steps {steps}"))
}

#[expect(clippy::disallowed_methods, reason = "how fast seeds run is told to people")]
fn now() -> Instant {
    Instant::now()
}

#[cfg(debug_assertions)]
#[expect(clippy::unnecessary_wraps, reason = "a release build refuses")]
fn plant(bug: &str) -> Result<(), String> {
    pinion_io::planted::plant(bug);
    Ok(())
}

#[cfg(not(debug_assertions))]
fn plant(bug: &str) -> Result<(), String> {
    Err(format!("{bug} cannot be planted: this is a release build"))
}
