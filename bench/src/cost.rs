//! What a load generator costs itself: CPU per request of `pinion-bench load` and of another client, in turn, against one
//! server.
//!
//! A client that needs less leaves more of a shared machine to the server, and reaches higher rates from one core.

use std::io::Read;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use clap::Args;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use crate::compare::figures::{Metric, table};
use crate::compare::introduce;
use crate::compare::server::Server;
use crate::cpus::{Cpus, pin};
use crate::load::{self, LoadError, write_file};
use crate::machine;
use crate::text::say;

/// The server that is loaded unless another one is given.
const SERVER: &str = "redis-server --port {port} --bind 127.0.0.1 --dir {dir} --save \"\" --appendonly no";
/// The client that is compared unless another one is given.
const REDIS_BENCHMARK: &str = "redis-benchmark -h {host} -p {port} -c {connections} -n {requests} -P {pipeline} -r {keys} \
     -d {value_bytes} -t {operation} -q";
/// Microseconds of a tick: Linux counts the CPU of a process that has ended in hundredths of a second.
const TICK_MICROS: f64 = 10_000.0;

const EXAMPLES: &str = "\
Against redis-benchmark, the server on CPU 0 and the clients on CPU 1:

  pinion-bench cost --server-cpus 0 --client-cpus 1

Against memtier_benchmark, on the same server:

  pinion-bench cost --server-cpus 0 --client-cpus 1 --against 'memtier_benchmark -s {host} -p {port} -t 1 \\
    -c {connections} -n {requests_each} --pipeline={pipeline} --ratio={sets}:{gets} --key-prefix=key: \\
    --key-maximum={keys} -d {value_bytes} --hide-histogram'";

/// The comparison, as flags.
#[derive(Clone, Debug, Args)]
#[group(skip)]
#[command(after_long_help = EXAMPLES)]
pub struct Options {
    /// HOST:PORT of a running server, or a command that starts one. {port} and {dir} in it become a free port
    /// and an empty directory
    #[arg(default_value = SERVER)]
    server: String,
    /// Command line of the other client. Placeholders: {host}, {port}, {connections}, {requests},
    /// {requests_each} (per connection), {pipeline}, {keys}, {value_bytes}, {operation} (get or set), {sets}
    /// and {gets} (0 or 1)
    #[arg(long, default_value = REDIS_BENCHMARK)]
    against: String,
    /// Pipeline depths to measure, one result row each
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64])]
    pipelines: Vec<u32>,
    /// Number of pairs to run for each row
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(5..))]
    pairs: u32,
    /// Approximate duration of one run in seconds
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Number of connections of each client
    #[arg(long, default_value_t = 50)]
    connections: u32,
    /// Number of keys to preload and choose from
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Value size in bytes
    #[arg(long, default_value_t = 128)]
    value_bytes: usize,
    /// CPUs to pin the started server to
    #[arg(long)]
    server_cpus: Option<Cpus>,
    /// CPUs to pin both clients to
    #[arg(long)]
    client_cpus: Option<Cpus>,
    /// Measure even if the machine is not idle
    #[arg(long)]
    busy: bool,
    /// Write the runs and their ratios to this JSON file
    #[arg(long, help_heading = "Output")]
    json: Option<PathBuf>,
}

/// What both clients do in a row.
#[derive(Clone, Copy, Debug)]
struct Row {
    operation: &'static str,
    pipeline: u32,
    requests: u64,
}

impl Options {
    fn load(&self, server: &Server, row: Row) -> Result<load::Options, LoadError> {
        let mut load = load::Options::default();
        load.address.clone_from(&server.address);
        load.operation = if row.operation == "get" { load::Operation::Get } else { load::Operation::Set };
        (load.connections, load.pipeline, load.seconds) = (self.connections, row.pipeline, self.seconds);
        (load.keys, load.value_bytes) = (self.keys, self.value_bytes);
        load.progress = load::Progress::Never;
        load.check()?;
        Ok(load)
    }

    /// The same as a command line.
    fn ours(&self) -> Result<String, String> {
        let program = std::env::current_exe().map_err(|e| format!("this program: {e}"))?;
        Ok(format!(
            "'{}' load --address {{host}}:{{port}} --connections {{connections}} --requests {{requests}} \
             --pipeline {{pipeline}} --keys {{keys}} --value-bytes {{value_bytes}} --operation {{operation}} \
             --progress=never",
            program.display()
        ))
    }

    fn fill_in(&self, line: &str, server: &Server, row: Row) -> String {
        let (host, port) = server.address.rsplit_once(':').unwrap_or((&server.address, "6379"));
        let sets = u32::from(row.operation == "set");
        let values = [
            ("{host}", host.to_owned()),
            ("{port}", port.to_owned()),
            ("{connections}", self.connections.to_string()),
            ("{requests}", row.requests.to_string()),
            ("{requests_each}", row.requests.div_ceil(u64::from(self.connections)).to_string()),
            ("{pipeline}", row.pipeline.to_string()),
            ("{keys}", self.keys.to_string()),
            ("{value_bytes}", self.value_bytes.to_string()),
            ("{operation}", row.operation.to_owned()),
            ("{sets}", sets.to_string()),
            ("{gets}", (1 - sets).to_string()),
        ];
        values.iter().fold(line.to_owned(), |line, (name, value)| line.replace(name, value))
    }

    /// Microseconds of CPU that a client needs for a request, by what the server has counted.
    fn measure(&self, line: &str, server: &Server, row: Row) -> Result<f64, String> {
        let line = self.fill_in(line, server, row);
        let before = server.commands()?;
        let micros = cpu_micros(&line, self.client_cpus.as_ref())?;
        let carried_out = server.commands()?.saturating_sub(before);
        // Whoever sent much less has not done the same work.
        if carried_out < row.requests * 9 / 10 {
            return Err(format!("{line}: it sent {carried_out} requests, not {}", row.requests));
        }
        Ok(micros / carried_out as f64)
    }
}

/// Runs a command line to its end; microseconds of CPU of all its threads.
fn cpu_micros(line: &str, cpus: Option<&Cpus>) -> Result<f64, String> {
    let failed = |e: std::io::Error| format!("{line}: {e}");
    // A process begins with the pin of the thread that starts it.
    let started = std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            if let Some(cpus) = cpus {
                pin(&cpus.0)?;
            }
            let mut command = Command::new("sh");
            command.arg("-c").arg(format!("exec {line}")).stdin(Stdio::null()).stdout(Stdio::null());
            command.stderr(Stdio::piped()).spawn().map_err(failed)
        });
        thread.join().expect("starting a process does not panic")
    });
    let mut child = started?;
    let mut said = String::new();
    if let Some(mut errors) = child.stderr.take() {
        errors.read_to_string(&mut said).map_err(failed)?;
    }
    // It has ended, and its figures are there until it is waited for in earnest.
    let process = i32::try_from(child.id()).ok().and_then(Pid::from_raw).expect("a process has an id");
    waitid(WaitId::Pid(process), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)
        .map_err(|e| failed(e.into()))?;
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.id())).map_err(failed)?;
    let status = child.wait().map_err(failed)?;
    if !status.success() {
        return Err(format!("{line}: {status}: {}", said.lines().last().unwrap_or("it said nothing")));
    }
    // Behind the name in parentheses, the 12th and 13th word are ticks of the user and of the system.
    let words = stat.rsplit_once(')').map_or("", |(_, words)| words).split_whitespace();
    let ticks: Vec<f64> = words.skip(11).take(2).filter_map(|word| word.parse().ok()).collect();
    match ticks.as_slice() {
        [user, system] => Ok((user + system) * TICK_MICROS),
        _ => Err(format!("/proc/{}/stat has no times: {stat:?}", child.id())),
    }
}

/// Measures row after row, prints each and answers with a verdict.
///
/// # Errors
/// When the machine is not idle, a program does not do what it should, or a flag makes no sense.
pub fn run(options: &Options) -> Result<String, LoadError> {
    if !(options.seconds.is_finite() && options.seconds > 0.0) {
        return Err(LoadError::Options("--seconds must be above 0".into()));
    }
    Server::check(&options.server, "the server", None).map_err(LoadError::Options)?;
    let introduction = introduce(options.busy)?;
    let cpus = options.server_cpus.as_ref().map_or(&[][..], |cpus| &cpus.0);
    let server = Server::new(&options.server, "the server", cpus, None).map_err(LoadError::Options)?;
    let ours = options.ours().map_err(LoadError::Options)?;
    let theirs = options.against.split_whitespace().next().unwrap_or_default();
    say(format_args!("the server is {}\nA is pinion-bench load\nB is {}", server.what, options.against));
    let mut metrics = Vec::new();
    for operation in ["get", "set"] {
        for &pipeline in &options.pipelines {
            let mut row = Row { operation, pipeline, requests: 1 };
            let mut warm = options.load(&server, row)?;
            warm.preload = metrics.is_empty();
            row.requests = ((load::run(&warm)?.rate() * options.seconds) as u64).max(1);
            let mut metric =
                Metric { name: format!("{operation} P{pipeline}"), unit: "us", a: Vec::new(), b: Vec::new() };
            for _ in 0..options.pairs {
                let measure = |line| options.measure(line, &server, row).map_err(LoadError::Options);
                metric.a.push(measure(&ours)?);
                metric.b.push(measure(&options.against)?);
            }
            let (ratio, low, high) = metric.ratio();
            say(format_args!("{}: {ratio:.2} ({low:.2}–{high:.2})", metric.name));
            metrics.push(metric);
        }
    }
    if let Some(path) = &options.json {
        let json = serde_json::json!({
            "machine": introduction.machine,
            "server": server.what,
            "a": ours,
            "b": options.against,
            "metrics": metrics.iter().map(Metric::json).collect::<Vec<_>>(),
        });
        write_file(path, &json.to_string())?;
    }
    let dearer: Vec<&str> = metrics.iter().filter(|m| m.ratio().0 >= 1.0).map(|m| m.name.as_str()).collect();
    let verdict = match dearer.as_slice() {
        [] => format!("pinion-bench load needs less CPU for a request than {theirs} in every row"),
        rows => format!("pinion-bench load does not need less CPU than {theirs}: {}", rows.join(", ")),
    };
    let idle = machine::idle_percent().map_err(LoadError::Options)?;
    Ok(format!("\nCPU for a request:\n\n{}\nidle after the end: {idle:.0} %\n{verdict}", table(&metrics)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cpu_of_a_process_is_counted_with_its_children_threads_and_failures() {
        let busy =
            cpu_micros("sh -c 'i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done'", None).expect("it runs");
        assert!(busy >= TICK_MICROS, "{busy} us");
        assert!(cpu_micros("true", None).expect("it runs") < busy);
        let error = cpu_micros("sh -c 'echo no such server >&2; exit 3'", None).expect_err("it fails");
        assert!(error.contains("no such server") && error.contains('3'), "{error}");
    }
}
