//! One side of a row: its servers, and the client that loads them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};

use super::programs::output;
use super::rows::{Row, closed_loop};
use super::table::Run;
use crate::compare::server::Server;
use crate::cpus::Cpus;
use crate::load::keys::Distribution;
use crate::load::{self, Operation, Report};
use crate::machine;

const CLIENT_CPU: usize = 1;
/// The warm-up takes this share of a run's duration, up to a limit.
const WARM_UP_SHARE: f64 = 0.15;
const WARM_UP_SECONDS_MAX: f64 = 0.3;
/// A run of pops has this many requests for each second that another run would take.
const POPS_PER_SECOND: f64 = 100_000.0;
/// A server has finished its background work when it uses less CPU time than this per core and second.
const QUIET_NANOS: u64 = 50_000_000;
const SETTLE_MAX: Duration = Duration::from_secs(900);
/// The unit of the times in `/proc/PID/stat`.
const TICK_NANOS: u64 = 10_000_000;

/// The program that generates the load.
#[derive(Clone)]
pub enum Client {
    /// The load generator of this crate.
    Resp,
    /// `pgbench` at this path.
    Postgres(PathBuf),
    /// `etcd-load` at this path.
    Etcd(PathBuf),
    /// The BullMQ workload at this path.
    Bullmq(PathBuf),
    /// The load generator of this crate, and a program that the row runs with these last flags.
    Tool { program: PathBuf, flags: String },
}

/// One server, or one cluster.
pub struct Side {
    pub name: String,
    pub servers: Vec<Server>,
    pub client: Client,
    /// The loads choose among this many keys.
    pub keys: u64,
    /// Whether the client is pinned to its own CPU.
    pub is_pinned: bool,
}

impl Side {
    /// Suspends a single server, so that its background work takes no time from another side. A
    /// cluster keeps running, because a pause would start elections.
    pub fn suspend(&self) {
        if self.servers.len() == 1 {
            self.signal(Signal::STOP);
        }
    }

    /// Resumes the servers for one run of a row.
    pub fn measure(&self, row: &Row, seconds: f64, seed: u64) -> Result<Run, String> {
        self.while_resumed(|| self.run(row, seconds, seed))
    }

    /// Resumes the servers for the duration of `work`.
    pub fn while_resumed<T>(&self, work: impl FnOnce() -> T) -> T {
        self.signal(Signal::CONT);
        let result = work();
        self.suspend();
        result
    }

    /// Measures one run of a row on servers that are not suspended.
    pub fn run(&self, row: &Row, seconds: f64, seed: u64) -> Result<Run, String> {
        let flags = load::Options { seconds, seed, ..row.load.clone() };
        if let Some(run) = row.run {
            return run(self, row, flags);
        }
        match &self.client {
            Client::Resp | Client::Tool { .. } => self.run_resp(row, flags),
            Client::Postgres(pgbench) => self.run_postgres(pgbench, &flags),
            Client::Etcd(client) => self.run_etcd(client, &flags),
            Client::Bullmq(workload) => self.run_bullmq(workload, seconds),
        }
    }

    /// Creates the data of a row.
    pub fn fill(&self, row: &Row) -> Result<(), String> {
        let Some(fill) = &row.fill else { return Ok(()) };
        self.load_every_key(load::Options { value_bytes: row.load.value_bytes, ..closed_loop(16, &[fill]) })
    }

    /// Runs a load on the first server. Any error reply fails it.
    pub fn load(&self, flags: load::Options) -> Result<Report, String> {
        self.load_node(0, flags)
    }

    /// Like [`Side::load`], on any of the servers.
    pub fn load_node(&self, node: usize, flags: load::Options) -> Result<Report, String> {
        let cpus = self.is_pinned.then(|| Cpus(vec![CLIENT_CPU]));
        let flags =
            load::Options { address: self.servers[node].address.clone(), cpus, keys: self.keys, ..flags };
        let report = load::run(&flags).map_err(|e| e.to_string())?;
        report.complaint().map_or(Ok(report), Err)
    }

    /// Runs a load once for every key. It prepares a measurement, so the server may reorder it.
    pub fn load_every_key(&self, flags: load::Options) -> Result<(), String> {
        let distribution = Some(Distribution::Sequential);
        self.load(load::Options { distribution, requests: Some(self.keys), is_unordered: true, ..flags })
            .map(drop)
    }

    /// Waits until the flushes and compactions have ended.
    pub fn settle(&self) -> Result<(), String> {
        self.wait_until_quiet_for(Duration::from_secs(1))
    }

    /// Waits until the servers have been almost idle for one `interval`.
    pub fn wait_until_quiet_for(&self, interval: Duration) -> Result<(), String> {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let cores = if self.is_pinned { self.servers.len() } else { cpus };
        let begun = Instant::now();
        while begun.elapsed() < SETTLE_MAX {
            let before = self.cpu_nanos();
            std::thread::sleep(interval);
            let nanos_per_second = self.cpu_nanos().saturating_sub(before) as f64 / interval.as_secs_f64();
            if nanos_per_second < (QUIET_NANOS * cores as u64) as f64 {
                return Ok(());
            }
        }
        Err(format!("{} is still busy after {} s without load", self.name, SETTLE_MAX.as_secs()))
    }

    /// The port of the first server.
    pub fn port(&self) -> &str {
        self.servers[0].address.rsplit(':').next().unwrap_or_default()
    }

    /// The command that runs the program of [`Client::Tool`] with the words of `line`.
    pub fn tool(&self, line: &str) -> Command {
        let Client::Tool { program, flags } = &self.client else { panic!("{} has no tool", self.name) };
        let mut command = Command::new(program);
        command.args(line.split_whitespace()).args(flags.split_whitespace());
        command
    }

    /// Runs that command to its end.
    pub fn run_tool(&self, line: &str) -> Result<(), String> {
        output(&mut self.tool(line)).map(drop)
    }

    /// Loads the row's script, if it has one, and puts its digest into the commands.
    pub fn load_script(&self, row: &Row, flags: &mut load::Options) -> Result<(), String> {
        if let Some(script) = row.script {
            let reply = self.servers[0].say(&format!("SCRIPT LOAD {script:?}"), &[])?;
            let digest = reply.text().ok_or("SCRIPT LOAD returned no digest")?;
            flags.command = flags.command.iter().map(|command| command.replace("__sha__", digest)).collect();
        }
        Ok(())
    }

    /// Prepares the row's load, warms up, and measures it.
    pub fn run_resp(&self, row: &Row, mut flags: load::Options) -> Result<Run, String> {
        self.load_script(row, &mut flags)?;
        if row.pops {
            // The same seed chooses the same collections, so each returns to its size and none runs empty.
            flags.requests = Some((flags.seconds * POPS_PER_SECOND).ceil() as u64);
            let command = row.fill.iter().cloned().collect();
            self.load(load::Options { command, is_unordered: true, ..flags.clone() })?;
        } else {
            let seconds = (flags.seconds * WARM_UP_SHARE).min(WARM_UP_SECONDS_MAX);
            self.load_beside(row.background, load::Options { seconds, seed: !flags.seed, ..flags.clone() })?;
        }
        self.run_load(row, flags)
    }

    /// Measures a load without any preparation.
    pub fn run_load(&self, row: &Row, flags: load::Options) -> Result<Run, String> {
        let before = self.cpu_nanos();
        let report = self.load_beside(row.background, flags)?;
        if row.reads && report.tally().nils() > 0 {
            return Err(format!("{} reads found nothing", report.tally().nils()));
        }
        let cpu_micros = self.cpu_micros_since(before, report.operations() as f64);
        Ok(Run {
            p50_micros: report.micros(0.5),
            p99_micros: report.micros(0.99),
            p999_micros: report.micros(0.999),
            max_micros: report.micros(1.0),
            ..Run::without_latencies(report.rate(), cpu_micros)
        })
    }

    /// Runs a load while other connections send the mix `background`, if there is one.
    fn load_beside(&self, background: Option<&str>, flags: load::Options) -> Result<Report, String> {
        let Some(mix) = background else { return self.load(flags) };
        let (mix, seconds, seed) = (Some(mix.to_owned()), flags.seconds, flags.seed.swap_bytes());
        std::thread::scope(|scope| {
            let other =
                scope.spawn(|| self.load(load::Options { mix, seconds, seed, ..closed_loop(1, &[]) }));
            let report = self.load(flags);
            other.join().expect("a load does not panic").and(report)
        })
    }

    fn run_bullmq(&self, workload: &Path, seconds: f64) -> Result<Run, String> {
        let before = self.cpu_nanos();
        let mut node = self.client_command(Path::new("node"));
        let text = output(node.arg(workload).arg(self.port()).arg(seconds.to_string()))?;
        let cpu_micros = self.cpu_micros_since(before, figure(&text, "jobs=")?);
        Ok(Run::without_latencies(figure(&text, "rate=")?, cpu_micros))
    }

    /// A transfer is one prepared UPDATE of both rows. It is repeated after a serialization failure.
    fn run_postgres(&self, pgbench: &Path, flags: &load::Options) -> Result<Run, String> {
        let keys = self.keys;
        let is_hot = flags.mix.as_deref() == Some("hot-transfer");
        let target = if is_hot { "0".to_owned() } else { format!(":source + {keys}") };
        let script = self.servers[0].dir().expect("the server was started here").join("transfer.sql");
        let text = format!(
            "\\set source random(1, {keys})\n\\set target {target}\nUPDATE accounts SET balance = balance + \
             CASE id WHEN :source THEN -1 ELSE 1 END WHERE id IN (:source, :target)\n"
        );
        std::fs::write(&script, text).map_err(|e| format!("{}: {e}", script.display()))?;
        // The first second warms up the connections. The last one is not always reported.
        let line = format!(
            "-h 127.0.0.1 -p {} -U bench -n -c {} -M prepared --max-tries 0 -P 1 -T {} -f",
            self.port(),
            flags.connections,
            flags.seconds.ceil() + 2.0
        );
        let before = self.cpu_nanos();
        let text = output(self.client_command(pgbench).args(line.split(' ')).arg(script).arg("postgres"))?;
        // The server counts the CPU time of a connection's process when it has reaped it.
        std::thread::sleep(Duration::from_millis(200));
        let rates: Vec<f64> = numbers_after(&text, " s, ").skip(1).collect();
        let transfers = numbers_after(&text, "actually processed: ").next().filter(|_| !rates.is_empty());
        let transfers = transfers.ok_or_else(|| format!("pgbench printed no rate: {text}"))?;
        let rate = rates.iter().sum::<f64>() / rates.len() as f64;
        let cpu_micros = self.cpu_micros_since(before, transfers);
        Ok(Run::without_latencies(rate, cpu_micros))
    }

    fn run_etcd(&self, client: &Path, flags: &load::Options) -> Result<Run, String> {
        let endpoints: Vec<&str> = self.servers.iter().map(|server| server.address.as_str()).collect();
        // The client uses the first fifth as its warm-up.
        let seconds = (flags.seconds * 1.25).ceil();
        let line = format!(
            "--endpoints {} --clients {} --operation {} --value {} --keys {} --seconds {seconds}",
            endpoints.join(","),
            flags.connections,
            if flags.operation == Operation::Get { "get" } else { "put" },
            flags.value_bytes,
            self.keys
        );
        let before = self.cpu_nanos();
        let text = output(self.client_command(client).args(line.split(' ')))?;
        let rate = figure(&text, "rate=")?;
        let run = Run::without_latencies(rate, self.cpu_micros_since(before, rate * seconds));
        Ok(Run { p50_micros: figure(&text, "p50_us=")?, p99_micros: figure(&text, "p99_us=")?, ..run })
    }

    fn client_command(&self, program: &Path) -> Command {
        if !self.is_pinned {
            return Command::new(program);
        }
        let mut command = Command::new("taskset");
        command.arg("-c").arg(CLIENT_CPU.to_string()).arg(program);
        command
    }

    /// The servers and their child processes. PostgreSQL has one child per connection.
    fn processes(&self) -> Vec<u32> {
        let mut processes = Vec::new();
        for parent in self.servers.iter().filter_map(Server::process) {
            let children = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"));
            processes.push(parent);
            processes.extend(
                children.unwrap_or_default().split_whitespace().filter_map(|id| id.parse::<u32>().ok()),
            );
        }
        processes
    }

    fn signal(&self, signal: Signal) {
        for process in self.processes().into_iter().filter_map(|id| Pid::from_raw(id.cast_signed())) {
            // A child may have exited meanwhile.
            let _ = rustix::process::kill_process(process, signal);
        }
    }

    /// The CPU time of all processes, including children that have exited.
    fn cpu_nanos(&self) -> u64 {
        let of = |process| {
            let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
            let child_times = stat.rsplit_once(") ")?.1.split(' ').skip(13).take(2);
            let ticks: u64 = child_times.filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
            Some(machine::cpu_nanos(process)? + ticks * TICK_NANOS)
        };
        self.processes().into_iter().filter_map(of).sum()
    }

    fn cpu_micros_since(&self, before: u64, requests: f64) -> f64 {
        self.cpu_nanos().saturating_sub(before) as f64 / 1e3 / requests.max(1.0)
    }
}

impl Drop for Side {
    /// A suspended server could not handle the signal that ends it.
    fn drop(&mut self) {
        self.signal(Signal::CONT);
    }
}

/// The number after the first occurrence of `name`.
pub fn figure(text: &str, name: &str) -> Result<f64, String> {
    numbers_after(text, name).next().ok_or_else(|| format!("the client printed no {name}: {text}"))
}

/// The number that follows each occurrence of `mark`.
fn numbers_after<'a>(text: &'a str, mark: &'a str) -> impl Iterator<Item = f64> + 'a {
    text.split(mark).skip(1).filter_map(|rest| rest.split_whitespace().next()?.parse().ok())
}
