//! The suite `sweep`: the server CPU time of every data command, on small, medium and large data.
//!
//! A [`Case`] is one of the [`workloads`] at one [`Size`]. A seed draws its [`shape`], so that the
//! server cannot be tuned to fixed sizes. The cases of one [`data`] set and size run in order on the
//! same servers. A case fails if a reply is an error or nil, or if it changes the size of the data.
//!
//! The subcommand `pinion-bench sweep`, which searches for a request rate, is unrelated.

mod case;
mod data;
mod report;
mod shape;
mod template;
#[cfg(test)]
mod tests;
mod workloads;

use std::collections::BTreeSet;
use std::ops::RangeFrom;
use std::time::{Duration, SystemTime};

use super::programs::Programs;
use super::rows::Suite;
use super::side::Side;
use super::table::Outcome;
use super::{Options, introduce, measure, suites};
use crate::load::value::Value;
use crate::text::say;
use case::Case;
use report::Report;
use shape::Size;

/// The default duration of a run. The sweep has more than 10,000 runs.
pub const RUN_SECONDS: f64 = 0.03;
/// A case starts when each server has been idle this long, so that it does not pay for earlier cases.
const QUIET: Duration = Duration::from_millis(10);

/// Whether `name` selects the sweep or a part of it.
pub fn is_named_by(name: &str) -> bool {
    name.split('/').next() == Some(Suite::Sweep.name())
}

/// Measures the selected cases, and prints the report. A case that fails is reported at the end.
pub fn run(options: &Options) -> Result<(), String> {
    options.check(Suite::Sweep)?;
    let clock = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().subsec_nanos();
    let seed = options.seed.unwrap_or_else(clock);
    let cases = select(&options.rows, seed)?;
    let peers = options.peers(Suite::Sweep).iter().copied();
    let programs = Programs::install(&options.pinion, &options.install_dir, peers)?;
    introduce(options)?;
    say(format_args!("rows: {}. To draw the same rows again, give --seed {seed}", cases.len()));
    let mut report = Report::default();
    let mut seeds = u64::from(seed)..;
    for cases in cases.chunk_by(|a, b| (a.data, a.size) == (b.data, b.size)) {
        eprintln!("{:?}, {}: {} rows", cases[0].data, cases[0].size.name(), cases.len());
        let mut servers = None;
        for case in cases {
            // After a failure, the data may be damaged, so the next case gets new servers.
            let started = servers.take().map_or_else(|| start(options, &programs, case), Ok);
            let result = started.and_then(|sides| {
                let outcome = measure_case(options, &sides, case, &mut seeds)?;
                servers = Some(sides);
                Ok(outcome)
            });
            report.add(case, result);
        }
    }
    say(report.text());
    if options.rows.iter().any(|name| name == Suite::Sweep.name()) {
        say(report::untimed());
    }
    report.failures().map_or(Ok(()), Err)
}

/// All cases, in the order in which they run.
fn all(seed: u32) -> Vec<Case> {
    let mut cases = Vec::new();
    for &(data, workloads) in workloads::BY_DATA {
        for size in Size::ALL {
            cases.extend(workloads.iter().map(|workload| Case::draw(workload, data, size, seed)));
        }
    }
    cases
}

/// The cases whose ids start with one of `names`.
fn select(names: &[String], seed: u32) -> Result<Vec<Case>, String> {
    let selects = |name: &String, case: &Case| format!("{}/", case.id()).starts_with(&format!("{name}/"));
    let mut cases = all(seed);
    if let Some(name) = names.iter().find(|name| !cases.iter().any(|case| selects(name, case))) {
        let families: BTreeSet<_> = cases.iter().map(|case| case.workload.family()).collect();
        return Err(format!(
            "{name:?} is not a part of the sweep, which runs without other suites. Name \
             sweep[/FAMILY[/COMMAND[/small|medium|large]]]. The families are {}",
            Vec::from_iter(families).join(", ")
        ));
    }
    cases.retain(|case| names.iter().any(|name| selects(name, case)));
    Ok(cases)
}

/// A filled and suspended side, and the names of the commands that it has.
type Contender = (Side, BTreeSet<String>);

fn start(options: &Options, programs: &Programs, case: &Case) -> Result<Vec<Contender>, String> {
    let sides = suites::start_sweep(options, programs, case.shape.keys, |side| {
        let has_type = commands_of(side)?.contains(case.data.required_command());
        if has_type { case.data.fill(side, case.shape) } else { Ok(()) }
    })?;
    let with_commands = |side: Side| side.while_resumed(|| commands_of(&side)).map(|names| (side, names));
    sides.into_iter().map(with_commands).collect()
}

fn commands_of(side: &Side) -> Result<BTreeSet<String>, String> {
    let reply = side.servers[0].say("COMMAND LIST", &[])?;
    let names = reply.list().ok_or("COMMAND LIST returned no list")?;
    Ok(names.iter().filter_map(Value::text).map(str::to_lowercase).collect())
}

/// Compares Pinion with the peers that have the commands of `case`. Returns `None` if no peer has them.
fn measure_case(
    options: &Options,
    contenders: &[Contender],
    case: &Case,
    seeds: &mut RangeFrom<u64>,
) -> Result<Option<Outcome>, String> {
    let peers = contenders[1..].iter().filter(|(_, commands)| case.is_supported_by(commands));
    let sides: Vec<&Side> = contenders[..1].iter().chain(peers).map(|(side, _)| side).collect();
    if sides.len() == 1 {
        return Ok(None);
    }
    on_each(&sides, |side| side.wait_until_quiet_for(QUIET))?;
    // One operation can take a microsecond or a second. Two short runs warm the servers up, and find how
    // many operations the slowest side completes within a run. More must not be in flight.
    let seconds = options.seconds(Suite::Sweep);
    let mut row = case.row();
    let mut in_flight = 1;
    for seed in seeds.by_ref().take(2) {
        case.limit(&mut row, in_flight);
        let micros = on_each(&sides, |side| Ok(side.run(&row, seconds / 4.0, seed)?.cpu_micros))?;
        in_flight = (seconds * 1e6 / micros.into_iter().fold(0.0, f64::max)) as u32;
        if in_flight <= 1 {
            break;
        }
    }
    case.limit(&mut row, in_flight);
    let outcome = measure(options, &sides, &row, seeds)?.pop();
    on_each(&sides, |side| case.data.check_size(side, case.shape))?;
    Ok(outcome)
}

/// Resumes each side in turn for `work`.
fn on_each<T>(sides: &[&Side], work: impl Fn(&Side) -> Result<T, String>) -> Result<Vec<T>, String> {
    let on = |side: &&Side| side.while_resumed(|| work(side)).map_err(|e| format!("{}: {e}", side.name));
    sides.iter().map(on).collect()
}
