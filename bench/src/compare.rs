//! Runs the same load on 2 servers alternately (A B A B …), and reports the ratios of the pairs.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a measurement has its own clock, files, processes and sockets"
)]

pub mod figures;
pub mod server;

use std::path::PathBuf;

use clap::Args;

use crate::cpus::Cpus;
use crate::load::tally::Tally;
use crate::load::{self, LoadError, Report};
use crate::machine;
use crate::plot::{self, Chart, Line, Scale};
use crate::text::say;
use figures::Metric;
use server::Server;

/// The comparison, as flags.
#[derive(Clone, Debug, Args)]
#[group(skip)]
#[command(after_long_help = EXAMPLES)]
pub struct Options {
    /// Server A: HOST:PORT, or a command that starts it. {port} and {dir} in it become a free port and an
    /// empty directory
    a: String,
    /// Server B, in the same form
    b: String,
    /// Number of A/B pairs to run
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(5..))]
    pairs: u32,
    /// Process id of an already running server A, to measure its CPU time
    #[arg(long, help_heading = "Servers")]
    a_pid: Option<u32>,
    /// Process id of an already running server B
    #[arg(long, help_heading = "Servers")]
    b_pid: Option<u32>,
    /// CPUs to pin the started servers to, such as 0 or 0,1
    #[arg(long, help_heading = "Servers")]
    server_cpus: Option<Cpus>,
    /// CPUs that server A shares with its load, one load thread each. Replaces `--server-cpus` and `--cpus`
    #[arg(long, requires = "b_cpus", conflicts_with_all = ["server_cpus", "cpus", "threads"], help_heading = "Servers")]
    a_cpus: Option<Cpus>,
    /// The same for server B
    #[arg(long, requires = "a_cpus", help_heading = "Servers")]
    b_cpus: Option<Cpus>,
    /// Command to send to server A after the preload, such as "PINION FLUSH"
    #[arg(long, help_heading = "Servers")]
    a_say: Option<String>,
    /// Command to send to server B after the preload
    #[arg(long, help_heading = "Servers")]
    b_say: Option<String>,
    /// Run an open loop at this fraction of the slower server's closed-loop rate
    #[arg(long, conflicts_with_all = ["rate", "requests"])]
    rate_part: Option<f64>,
    /// Measure even if the machine is not idle
    #[arg(long)]
    busy: bool,
    /// Write the runs and their ratios to this JSON file
    #[arg(long, help_heading = "Output")]
    json: Option<PathBuf>,
    /// Plot latency percentiles and the throughput of each pair to this SVG file
    #[arg(long, help_heading = "Output")]
    svg: Option<PathBuf>,
    #[command(flatten)]
    load: load::Options,
}

const EXAMPLES: &str = "\
Servers on CPU 0, the load on CPU 1, 16 pipelined GETs per connection:

  pinion-bench compare --server-cpus 0 --cpus 1 --preload --pipeline 16 --warm-up-seconds 0.3 --seconds 3 \\
    'pinion --port {port} --data-dir {dir} --cores 0 --memory 4GiB' \\
    'redis-server --port {port} --dir {dir} --save \"\" --appendonly no'

Durable SETs at half of what the slower server can do:

  pinion-bench compare --server-cpus 0 --cpus 1 --operation set --rate-part 0.5 --seconds 15 \\
    'pinion --port {port} --data-dir {dir} --cores 0 --memory 4GiB' \\
    'redis-server --port {port} --dir {dir} --save \"\" --appendonly yes --appendfsync always'

Two cores against one, with 50 clients on the CPU of each core:

  pinion-bench compare --a-cpus 0,1 --b-cpus 0 --nice 1 --cluster --near --preload --pipeline 16 \\
    'pinion --port {port} --data-dir {dir} --cores 0,1 --memory 4GiB --cluster-enabled yes --core-ports 0' \\
    'pinion --port {port} --data-dir {dir} --cores 0 --memory 4GiB --cluster-enabled yes --core-ports 0'";

impl Options {
    fn check(&self) -> Result<(), LoadError> {
        let wrong = |text: &str| Err(LoadError::Options(text.to_owned()));
        self.load.check()?;
        for (what, name, process) in [(&self.a, "A", self.a_pid), (&self.b, "B", self.b_pid)] {
            Server::check(what, name, process).map_err(LoadError::Options)?;
        }
        if self.load.address != load::ADDRESS || self.load.socket.is_some() {
            return wrong("compare takes its servers as A and B: leave --address and --socket out");
        }
        if self.load.is_fill() {
            return wrong("a fill happens once: give --preload, and another operation to compare");
        }
        if self.rate_part.is_some_and(|part| !(part > 0.0 && part <= 1.0)) {
            return wrong("--rate-part is a part, above 0 and at most 1");
        }
        Ok(())
    }

    fn flags(&self, side: &Side<'_>) -> load::Options {
        let mut flags = self.load.clone();
        (flags.address, flags.preload) = (side.server.address.clone(), false);
        if let Some(cpus) = side.cpus {
            flags.cpus = Some(cpus.clone());
        }
        flags
    }
}

/// Runs a load that must have no errors.
fn clean(name: &str, flags: &load::Options) -> Result<Report, LoadError> {
    let report = load::run(flags)?;
    if report.errors() > 0 {
        return Err(LoadError::Options(format!(
            "{name} answers with errors, its figures would mean nothing: {report}"
        )));
    }
    Ok(report)
}

/// A side with what was measured of it.
struct Side<'a> {
    name: &'static str,
    server: &'a Server,
    /// Where the load on it runs, if it shares the server's CPUs.
    cpus: Option<&'a Cpus>,
    runs: Vec<Vec<(&'static str, &'static str, f64)>>,
    /// All runs together.
    tally: Tally,
    /// What was loaded with what.
    title: String,
}

impl Side<'_> {
    /// Its name, its program or address, and where it runs when that is what differs.
    fn label(&self) -> String {
        let program = self.server.what.split_whitespace().next().unwrap_or_default();
        let program = program.rsplit('/').next().unwrap_or_default();
        let place = self.cpus.map_or_else(String::new, |cpus| format!(" on CPU {cpus}"));
        format!("{}: {program}{place}", self.name)
    }

    fn prepare(&self, options: &Options, say: Option<&str>) -> Result<(), LoadError> {
        if options.load.preload {
            load::preload(&options.flags(self))?;
        }
        match say {
            Some(command) => {
                let said = self.server.say(command, &options.load.greeting()).map(drop);
                said.map_err(|e| LoadError::Options(format!("{}: {e}", self.name)))
            }
            None => Ok(()),
        }
    }

    fn run(&mut self, options: &Options, rate: Option<f64>) -> Result<(), LoadError> {
        let mut flags = options.flags(self);
        flags.rate = rate;
        // Both sides of a pair get the same keys, and no run those that the one before has brought into a cache.
        flags.seed = flags.seed.wrapping_add(1 + self.runs.len() as u64);
        // The warm-up is a run of its own, so that the CPU it takes counts nowhere.
        if flags.warm_up_seconds > 0.0 {
            let mut warm = flags.clone();
            (warm.seconds, warm.warm_up_seconds, warm.requests) = (flags.warm_up_seconds, 0.0, None);
            warm.seed = !flags.seed;
            clean(self.name, &warm)?;
            flags.warm_up_seconds = 0.0;
        }
        let before = self.server.cpu_nanos();
        let report = clean(self.name, &flags)?;
        let cpu = before.zip(self.server.cpu_nanos()).map(|(before, after)| {
            after.saturating_sub(before) as f64 / 1e3 / (report.operations() as f64).max(1.0)
        });
        say(format_args!("{}: {report}", self.name));
        if let Some(hint) = report.hint() {
            eprintln!("{}: {hint}", self.name);
        }
        self.tally.merge(report.tally());
        self.title = report.title();
        self.runs.push(figures::of_run(&report, cpu));
        Ok(())
    }
}

/// Where and when figures are taken.
#[derive(Clone, Debug)]
pub struct Introduction {
    /// The machine, the date and the commit.
    pub machine: String,
    /// Percent of all CPUs that were idle.
    pub idle_percent: f64,
    /// What the machine takes from a spinning thread.
    pub stalls: String,
}

/// Prints on which machine is measured, and refuses one that is not idle unless `busy`.
///
/// # Errors
/// A sentence with the remedy.
pub fn introduce(busy: bool) -> Result<Introduction, LoadError> {
    let machine = machine::line().map_err(LoadError::Options)?;
    say(&machine);
    let idle_percent = machine::idle_percent().map_err(LoadError::Options)?;
    say(format_args!("idle before the start: {idle_percent:.0} % of all CPUs"));
    machine::must_idle(idle_percent, busy).map_err(LoadError::Options)?;
    let stalls = machine::stalls();
    say(&stalls);
    Ok(Introduction { machine, idle_percent, stalls })
}

/// Runs the pairs, prints each run and answers with the table.
///
/// # Errors
/// When the machine is not idle, a server cannot be started or answers with errors, or a load cannot be run to its end.
pub fn run(options: &Options) -> Result<String, LoadError> {
    options.check()?;
    let introduction = introduce(options.busy)?;
    let start = |what: &str, name, own: &Option<Cpus>, process| {
        let cpus = own.as_ref().or(options.server_cpus.as_ref()).map_or(&[][..], |cpus| &cpus.0);
        Server::new(what, name, cpus, process).map_err(LoadError::Options)
    };
    let a = start(&options.a, "A", &options.a_cpus, options.a_pid)?;
    let b = start(&options.b, "B", &options.b_cpus, options.b_pid)?;
    say(format_args!("A is {}\nB is {}", a.what, b.what));
    let mut sides = [("A", &a, &options.a_cpus), ("B", &b, &options.b_cpus)].map(|(name, server, cpus)| {
        let (runs, tally, title) = (Vec::new(), Tally::default(), String::new());
        Side { name, server, cpus: cpus.as_ref(), runs, tally, title }
    });
    for (side, say) in sides.iter().zip([&options.a_say, &options.b_say]) {
        side.prepare(options, say.as_deref())?;
    }
    let mut rate = options.load.rate;
    if let Some(part) = options.rate_part {
        let mut slower = f64::MAX;
        for side in &sides {
            slower = slower.min(clean(side.name, &options.flags(side))?.rate());
        }
        rate = Some(slower * part);
    }
    let loop_of = rate.map_or_else(|| "closed loop".to_owned(), |rate| format!("open loop at {rate:.0}/s"));
    say(format_args!(
        "{} pairs of {} s, A B A B …, {loop_of}, seed {}",
        options.pairs, options.load.seconds, options.load.seed
    ));
    for _ in 0..options.pairs {
        for side in &mut sides {
            // Disks of a busy machine never settle.
            if !options.busy {
                machine::let_disks_settle();
            }
            side.run(options, rate)?;
        }
    }
    let metrics = Metric::collect(&sides[0].runs, &sides[1].runs);
    let idle_after = machine::idle_percent().map_err(LoadError::Options)?;
    if let Some(path) = &options.svg {
        load::write_file(path, &picture(&sides, &metrics)?)?;
    }
    if let Some(path) = &options.json {
        let json = serde_json::json!({
            "machine": introduction.machine,
            "idle_percent": { "before": introduction.idle_percent, "after": idle_after },
            "stalls": introduction.stalls,
            "a": a.what,
            "b": b.what,
            "pairs": options.pairs,
            "seconds": options.load.seconds,
            "seed": options.load.seed,
            "rate": rate,
            "metrics": metrics.iter().map(Metric::json).collect::<Vec<_>>(),
        });
        load::write_file(path, &json.to_string())?;
    }
    Ok(format!("\n{}\nidle after the end: {idle_after:.0} %", figures::table(&metrics)))
}

/// Both servers in one picture.
fn picture(sides: &[Side<'_>; 2], metrics: &[Metric]) -> Result<String, LoadError> {
    let latency = |side: &Side<'_>| Line::new(&side.label(), plot::percentiles(side.tally.latency()));
    let by_pair = |side: &Side<'_>, runs: &[f64]| {
        let points = (1..=runs.len()).map(|n| n as f64).zip(runs.iter().copied()).collect();
        Line::new(&side.label(), points).marked()
    };
    let rate = metrics.iter().find(|metric| metric.name == figures::THROUGHPUT);
    let rates =
        rate.map_or_else(Vec::new, |rate| vec![by_pair(&sides[0], &rate.a), by_pair(&sides[1], &rate.b)]);
    let latencies = sides.iter().map(latency).collect();
    let charts = [
        Chart::new("Latency by percentile, all runs", Scale::Nines, Scale::Micros, latencies),
        Chart::new("Operations per second, pair by pair", Scale::Pairs, Scale::Rate, rates),
    ];
    plot::draw(&sides[0].title, &charts).map_err(LoadError::Options)
}

#[cfg(test)]
mod tests;
