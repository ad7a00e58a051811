//! The rows that compare one component of Pinion with another library.
//!
//! Pinion's side is this program's subcommand `storage`, `log` or `echo`. The other side is the same
//! subcommand of the program in `bench/peers`.
//!
//! - The LSM trees have no log, 4 KiB blocks with a hash index, LZ4, 10 filter bits per key and one
//!   CPU. A write is timed until its compactions have ended. fjall has no direct I/O, so its files
//!   are dropped from the page cache during cold reads. Only Pinion overlaps the reads of a batch.
//! - The logs reuse files of 64 MiB, do not compress, and have one entry of each group in flight.
//!   Pinion uses direct I/O and polls. raft-engine writes through the page cache and sleeps.

use std::path::PathBuf;

use clap::ValueEnum as _;

use super::programs::{install_engines, output};
use super::rows::{Row, Suite, closed_loop};
use super::side::{Client, Side, figure};
use super::suites::{Starter, prepared, quoted};
use super::table::{Figure, Run};
use crate::load::{self, Operation};
use crate::storage::work::{KEY_BYTES, Workload};

/// The suites that `pinion-bench storage --peers` runs by default.
pub const STORAGE_SUITES: [&str; 3] = [ROCKSDB, FJALL, RAFT_ENGINE];
const ROCKSDB: &str = "rocksdb";
const FJALL: &str = "fjall";
const RAFT_ENGINE: &str = "raft-engine";

pub fn rows() -> Vec<Row> {
    let mut rows = Vec::new();
    for engine in [ROCKSDB, FJALL] {
        rows.extend(Workload::value_variants().iter().map(|&workload| tree_row(engine, workload)));
    }
    rows.extend([1, 48, 1_000].map(log_row));
    for host in ["glommio", "tokio"] {
        rows.extend([1, 16, 64].map(|pipeline| echo_row(host, pipeline)));
    }
    rows
}

fn tree_row(engine: &'static str, workload: Workload) -> Row {
    let name = workload.name();
    let (id, title) = (format!("{engine}/{name}"), format!("LSM tree, {name}"));
    let figures: &[Figure] = match workload {
        Workload::ReadWhileWriting => &[Figure::P999],
        Workload::OverwriteFive => &[Figure::WriteAmplification, Figure::SpaceAmplification],
        Workload::FillLarge => &[Figure::Rate, Figure::WriteAmplification],
        _ => &[Figure::Rate],
    };
    Row {
        figures,
        argument: name,
        run: Some(if workload == Workload::OverwriteFive { run_tree_beyond_memory } else { run_tree }),
        ..Row::new(Suite::Engines(engine), &id, &title, closed_loop(1, &[])).started_by(|starter, row| {
            let engine = row.suite.name();
            beside_engine(starter, &[(engine, &format!("--engine {engine}"))])
        })
    }
}

fn log_row(groups: u32) -> Row {
    let (id, title) = (format!("log-{groups}"), format!("Synced log appends, --groups {groups}"));
    Row {
        argument: groups.to_string(),
        run: Some(|side, row, flags| {
            run_in_new_dir(side, &format!("log --groups {} --seconds {}", row.argument, flags.seconds))
        }),
        ..Row::new(Suite::Engines(RAFT_ENGINE), &id, &title, closed_loop(1, &[])).started_by(|starter, _| {
            beside_engine(starter, &[(RAFT_ENGINE, ""), ("raft-engine with 4 threads", "--threads 4")])
        })
    }
}

fn echo_row(host: &str, pipeline: u32) -> Row {
    let load = load::Options { operation: Operation::Echo, value_bytes: 40, ..closed_loop(pipeline, &[]) };
    let (id, title) = (format!("echo-{host}-p{pipeline}"), format!("Echo, P{pipeline}"));
    Row {
        figures: &[Figure::Cpu],
        argument: host.to_owned(),
        run: Some(Side::run_load),
        ..Row::new(Suite::Engines("echo"), &id, &title, load).started_by(start_echo)
    }
}

fn this_program() -> Result<PathBuf, String> {
    std::env::current_exe().map_err(|e| format!("cannot find this program: {e}"))
}

fn engines_program(starter: &Starter<'_>) -> Result<PathBuf, String> {
    let needs_rocksdb = starter.suite.name() == ROCKSDB;
    install_engines(&starter.programs.pinion, &starter.options.install_dir, needs_rocksdb)
}

/// Sides without servers: this program, and the other one with each name and its flags.
fn beside_engine(starter: &Starter<'_>, peers: &[(&str, &str)]) -> Result<Vec<Side>, String> {
    let side = |name, program, flags: &str| {
        let mut side = starter.side(name, Vec::new());
        side.client = Client::Tool { program, flags: flags.to_owned() };
        side
    };
    let engines = engines_program(starter)?;
    let mut sides = vec![side("Pinion", this_program()?, "")];
    sides.extend(peers.iter().map(|&(name, flags)| side(name, engines.clone(), flags)));
    Ok(sides)
}

fn start_echo(starter: &Starter<'_>, row: &Row) -> Result<Vec<Side>, String> {
    let start = |name, program: PathBuf, flags: &str| {
        let line = format!("{} echo --port {{port}} {flags}", quoted(&program));
        prepared(starter.single(name, &line)?, |_| Ok(()))
    };
    let host = row.argument.as_str();
    let peer = start(host, engines_program(starter)?, &format!("--host {host}"))?;
    Ok(vec![start("Pinion", this_program()?, "")?, peer])
}

fn run_tree(side: &Side, row: &Row, _: load::Options) -> Result<Run, String> {
    run_in_new_dir(side, &format!("storage --workload {} --rows {}", row.argument, side.keys))
}

/// The data is 4 times as large as the memtables and the cache. The memtables get most of that memory,
/// because tiny ones would be unfair to engines whose levels have fixed sizes.
fn run_tree_beyond_memory(side: &Side, row: &Row, _: load::Options) -> Result<Run, String> {
    const VALUE_BYTES: u64 = 100;
    let rows = side.keys * 3 / 2;
    let memory_bytes = rows * (KEY_BYTES as u64 + VALUE_BYTES) / 4;
    let line = format!(
        "storage --workload {} --rows {rows} --value-bytes {VALUE_BYTES} --memtable-bytes {} --cache-bytes {}",
        row.argument,
        memory_bytes * 3 / 4,
        memory_bytes / 4
    );
    run_in_new_dir(side, &line)
}

/// Runs the side's program with a temporary `--dir`, and reads the figures that it prints.
fn run_in_new_dir(side: &Side, line: &str) -> Result<Run, String> {
    let dir = std::env::temp_dir().join(format!("pinion-engine-{}", std::process::id()));
    std::fs::create_dir_all(&dir).map_err(|e| format!("cannot create {}: {e}", dir.display()))?;
    let text = output(side.tool(line).arg("--dir").arg(&dir));
    let _ = std::fs::remove_dir_all(&dir);
    let text = text?;
    // Each workload prints only the figures that apply to it.
    let optional = |name| figure(&text, name).unwrap_or(f64::NAN);
    Ok(Run {
        p999_micros: optional("p999_us="),
        write_amplification: optional("write_amp="),
        space_amplification: optional("space_amp="),
        ..Run::without_latencies(figure(&text, "rate=")?, f64::NAN)
    })
}
