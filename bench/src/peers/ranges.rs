//! The rows on ranges and their replicas: pauses of splits and merges, reads on followers, and the
//! cost of idle groups. Each compares Pinion with itself.

use std::time::Duration;

use super::rows::{Row, Suite, closed_loop};
use super::side::{Side, figure};
use super::suites::{Starter, prepared, retry};
use super::table::{Figure, Run};
use crate::load::{self, Operation};
use crate::machine;

const RANGES: Suite = Suite::Standalone("ranges");
const VALUE_BYTES: usize = 1024;
const SPLIT: &str = "range split 8192";
const MERGE: &str = "range merge 8192";
/// The slot of the hash tag `a`.
const OTHER_RANGE_SLOT: u16 = 15_495;
/// The first group that holds data.
const FIRST_GROUP: u32 = 16;
const QUIESCENCE_MAX: Duration = Duration::from_secs(900);

pub fn rows() -> Vec<Row> {
    vec![
        pause_row("pause-1", "One node").started_by(|starter, _| Ok(vec![one_range(starter, &["0"])?])),
        pause_row("pause-3", "Three nodes").started_by(|starter, _| Ok(vec![one_range(starter, &["0"; 3])?])),
        other_range_row(),
        followers_row("replica", "replica", 1),
        followers_row("replica", "replica", 16),
        followers_row("stale", "stale 100", 1),
        followers_row("stale", "stale 100", 16),
        idle_row(),
    ]
}

/// Each round has a run with a split, a run with the merge that reverts it, and a run at rest.
fn pause_row(id: &str, nodes: &str) -> Row {
    let load = load::Options {
        operation: Operation::Set,
        value_bytes: VALUE_BYTES,
        rate: Some(2_000.0),
        ..closed_loop(1, &[])
    };
    let row = |name, job: &str| Row {
        figures: &[Figure::Max],
        argument: job.to_owned(),
        run: Some(run_around_job),
        ..Row::new(RANGES, id, &format!("{nodes}, SET at 2,000/s during a {name}"), load.clone())
    };
    let rest = Row { run: Some(Side::run_load), ..row("", "") };
    Row { sequel: Some(Box::new(row("merge", MERGE))), ..row("split", SPLIT) }.compared_with("at rest", rest)
}

/// Nodes whose only range holds all keys. The client is not pinned.
fn one_range(starter: &Starter<'_>, cores: &[&str]) -> Result<Side, String> {
    let mut side = starter.without_scheduler("Pinion", cores, "--memory 1GiB")?;
    side.is_pinned = false;
    prepared(side, |side| fill(side, VALUE_BYTES))
}

fn fill(side: &Side, value_bytes: usize) -> Result<(), String> {
    side.load_every_key(load::Options { operation: Operation::Set, value_bytes, ..closed_loop(64, &[]) })?;
    side.settle()
}

/// Starts the row's job after a quarter of the run.
fn run_around_job(side: &Side, row: &Row, flags: load::Options) -> Result<Run, String> {
    let delay = Duration::from_secs_f64(flags.seconds / 4.0);
    std::thread::scope(|scope| {
        let load = scope.spawn(|| side.run_load(row, flags));
        std::thread::sleep(delay);
        side.run_tool(&row.argument)?;
        load.join().expect("a load does not panic")
    })
}

fn other_range_row() -> Row {
    let load = closed_loop(16, &["SET {a}__key__ __value__", "GET {a}__key__"]);
    let load = load::Options { warm_up_seconds: 0.5, ..load };
    let title = "SET and GET, P16, beside splits and merges of another range";
    let rest =
        Row { run: Some(Side::run_load), times: Some(1.5), ..Row::new(RANGES, "other-range", title, load) };
    let row = Row { run: Some(run_beside_jobs), ..rest.clone() };
    row.compared_with("at rest", rest).started_by(|starter, _| {
        let side = starter.without_scheduler("Pinion", &["0"], "--memory 1GiB")?;
        let mut side = prepared(side, |side| {
            fill(side, VALUE_BYTES)?;
            side.run_tool(&format!("range split {OTHER_RANGE_SLOT}"))
        })?;
        side.keys /= 100;
        Ok(vec![side])
    })
}

/// Splits and merges the first range until the load ends.
fn run_beside_jobs(side: &Side, row: &Row, flags: load::Options) -> Result<Run, String> {
    std::thread::scope(|scope| {
        let load = scope.spawn(|| side.run_load(row, flags));
        while !load.is_finished() {
            [SPLIT, MERGE].into_iter().try_for_each(|job| side.run_tool(job))?;
        }
        load.join().expect("a load does not panic")
    })
}

fn followers_row(name: &str, mode: &str, pipeline: u32) -> Row {
    let (id, title) =
        (format!("{name}-p{pipeline}"), format!("Leader while followers answer GET, P{pipeline}"));
    let load = closed_loop(pipeline, &["GET __key__"]);
    let row = Row::new(Suite::Standalone("followers"), &id, &format!("{title}, reads {mode}"), load);
    let row = Row { figures: &[Figure::Cpu], keys_divisor: 10, argument: mode.to_owned(), ..row };
    let leader = Row { run: Some(|side, _, flags| read_from(side, &[0], &flags)), ..row.clone() };
    let followers = Row { run: Some(|side, _, flags| read_from(side, &[1, 2], &flags)), ..row };
    followers.compared_with("while it answers", leader).started_by(|starter, row| {
        let side = starter.without_scheduler("Pinion", &["0", "1", "1"], "--memory 1GiB")?;
        side.run_tool(&format!("group transfer {FIRST_GROUP} {}", side.servers[0].address))?;
        fill(&side, row.load.value_bytes)?;
        for follower in &side.servers[1..] {
            follower.say(&format!("CONFIG SET reads {:?}", row.argument), &[])?;
        }
        Ok(vec![side])
    })
}

/// Divides the connections among `nodes`. The CPU time is that of the first node, which leads.
fn read_from(side: &Side, nodes: &[usize], flags: &load::Options) -> Result<Run, String> {
    let leader_nanos = || side.servers[0].cpu_nanos().unwrap_or(0);
    let before = leader_nanos();
    let reports = std::thread::scope(|scope| {
        let start = |&node| {
            let connections = flags.connections / nodes.len() as u32;
            let flags = load::Options { connections, seed: flags.seed << 8 | node as u64, ..flags.clone() };
            scope.spawn(move || side.load_node(node, flags))
        };
        let loads: Vec<_> = nodes.iter().map(start).collect();
        loads
            .into_iter()
            .map(|load| load.join().expect("a load does not panic"))
            .collect::<Result<Vec<_>, _>>()
    })?;
    let reads: u64 = reports.iter().map(load::Report::operations).sum();
    let cpu_micros = leader_nanos().saturating_sub(before) as f64 / 1e3 / reads.max(1) as f64;
    Ok(Run::without_latencies(reports.iter().map(load::Report::rate).sum(), cpu_micros))
}

/// The cluster has one group for every 100 of `--keys`.
fn idle_row() -> Row {
    let title = "One of three nodes with idle groups";
    let row = Row::new(Suite::Standalone("idle"), "idle-groups", title, closed_loop(1, &[]));
    let figures = &[Figure::CpuShare, Figure::Resident];
    Row { figures, keys_divisor: 100, times: Some(5.0), run: Some(run_idle), ..row }.started_by(
        |starter, row| {
            let sides = vec![quiescent(starter, starter.keys)?, quiescent(starter, 1)?];
            // The work of the start must end before the first run.
            std::thread::sleep(Duration::from_secs_f64(
                starter.options.seconds(row.suite) * row.times() / 2.0,
            ));
            Ok(sides)
        },
    )
}

/// Three nodes, after all their `groups` have become quiescent.
fn quiescent(starter: &Starter<'_>, groups: u64) -> Result<Side, String> {
    let name = format!("Pinion with --groups {groups}");
    let side = starter.nodes(&name, &["1", "0", "1"], &format!("--memory 4GiB --groups {groups}"))?;
    retry(QUIESCENCE_MAX, || {
        let info = side.servers[0].say("INFO cluster", &[])?;
        let asleep = figure(info.text().unwrap_or_default(), "groups_asleep:")?;
        if asleep >= groups as f64 {
            Ok(())
        } else {
            Err(format!("only {asleep} groups of {name} are quiescent"))
        }
    })?;
    Ok(side)
}

fn run_idle(side: &Side, _: &Row, flags: load::Options) -> Result<Run, String> {
    let process = side.servers[0].process().expect("the server was started here");
    let ended = || "the server has ended".to_owned();
    let before = machine::cpu_nanos(process).ok_or_else(ended)?;
    std::thread::sleep(Duration::from_secs_f64(flags.seconds));
    let nanos = machine::cpu_nanos(process).ok_or_else(ended)?.saturating_sub(before);
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).map_err(|_| ended())?;
    Ok(Run {
        cpu_share: nanos as f64 / 1e9 / flags.seconds,
        resident_kib: figure(&status, "VmRSS:")?,
        ..Run::without_latencies(f64::NAN, f64::NAN)
    })
}
