//! What requests wait for beside flushes and compactions, against what they wait for in quiet.
//!
//! SETs at full speed leave a core with tables to compact. Then an open loop of cached reads and synced writes goes on until that is done,
//! and for a while in quiet. Each window of it belongs to what the server wrote meanwhile; those in which the host took the CPUs away
//! belong to nobody: everything stands still then, whatever the server does.

use std::path::PathBuf;

use clap::Args;

use crate::compare::server::Server;
use crate::cpus::Cpus;
use crate::load::tally::Tally;
use crate::load::value::Value;
use crate::load::{self, LoadError, Operation, Pace, Report};
use crate::machine;
use crate::plot::{self, Chart, Line, Scale};
use crate::text::say;

/// Bytes that flushes and compactions write in a second, at least, when requests are said to run beside them.
const BESIDE_MIN: f64 = 8e6;
/// And at most in quiet.
const QUIET_MAX: f64 = 1e6;
/// What is promised: p99 beside them is at most so many times that in quiet.
const RATIO_MAX: f64 = 2.0;
/// Percent of the CPUs that the host may take away.
const STOLEN_MAX: f64 = 5.0;
/// Requests that a connection of the SETs at full speed has under way.
const PIPELINE: u32 = 32;

/// The measurement, as flags.
#[derive(Clone, Debug, Args)]
#[group(skip)]
#[command(after_long_help = EXAMPLES)]
pub struct Options {
    /// HOST:PORT of a running server, or a command that starts one. {port} and {dir} in it become a free port
    /// and an empty directory
    server: String,
    /// CPUs to pin the started server to
    #[arg(long)]
    server_cpus: Option<Cpus>,
    /// CPUs for the load, one thread each. The open loop uses the first
    #[arg(long)]
    cpus: Option<Cpus>,
    /// Number of keys. The open loop reads and writes the first 10,000
    #[arg(long, default_value_t = 5_000_000, value_parser = clap::value_parser!(u64).range(HOT_ROWS..))]
    keys: u64,
    /// Value size in bytes
    #[arg(long, default_value_t = 400)]
    value_bytes: usize,
    /// Duration of the fill phase, which sends SETs at full speed, in seconds
    #[arg(long, default_value_t = 30.0)]
    fill_seconds: f64,
    /// GETs per second in the open loop
    #[arg(long, default_value_t = 1_800.0)]
    gets: f64,
    /// SETs per second in the open loop
    #[arg(long, default_value_t = 400.0)]
    sets: f64,
    /// Length of a measurement window in seconds
    #[arg(long, default_value_t = 2.0)]
    window: f64,
    /// Stop after this many windows without background work
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    quiet: u32,
    /// Stop after this many windows in any case
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..))]
    windows: u32,
    /// Write the windows to this CSV file
    #[arg(long, help_heading = "Output")]
    csv: Option<PathBuf>,
    /// Plot the windows to this SVG file
    #[arg(long, help_heading = "Output")]
    svg: Option<PathBuf>,
}

/// Rows of the open loop: they fit into the cache.
const HOT_ROWS: u64 = 10_000;
/// They are read at random before, so many times each on average: then all but a few are cached.
const WARM_TIMES: u64 = 10;

const EXAMPLES: &str = "\
A server on CPU 0, the load on CPU 1:

  pinion-bench background --server-cpus 0 --cpus 1 --svg background.svg \\
    'pinion --port {port} --data-dir {dir} --cores 0 --memory 1GiB'

The last two lines hold the results: p99 during flushes and compactions, p99 without them, and the
ratio. They also show p99 while the file system discards removed files.";

/// What runs beside the requests of a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Beside {
    Background,
    /// Removed tables go in pieces, long after their compaction. Taken for quiet they would excuse it.
    Removal,
    Nothing,
    /// Too little to be the one, too much to be the other.
    Little,
    /// The host took the CPUs away.
    Nobody,
}

/// A window of the open loop.
struct Window {
    end: f64,
    /// Bytes per second that flushes and compactions wrote.
    written: f64,
    /// Percent of the CPUs that the host took away.
    stolen: f64,
    /// Bytes per second that disks were told to discard.
    discarded: f64,
    gets: Tally,
    sets: Tally,
}

impl Window {
    fn beside(&self) -> Beside {
        match self.written {
            _ if self.stolen > STOLEN_MAX => Beside::Nobody,
            BESIDE_MIN.. => Beside::Background,
            ..QUIET_MAX if self.discarded >= QUIET_MAX => Beside::Removal,
            ..QUIET_MAX => Beside::Nothing,
            _ => Beside::Little,
        }
    }
}

/// Bytes that the flushes and compactions of all cores have written.
fn written(server: &Server) -> Result<f64, LoadError> {
    let answer = server.say("PINION STORAGE", &[]).map_err(LoadError::Options)?;
    let cores = answer.list().unwrap_or_default().iter().filter_map(Value::list);
    let of_core = |core: &[Value]| -> f64 {
        let pairs = core.as_chunks::<2>().0.iter();
        let wanted = pairs.filter(|[name, _]| name.text() == Some("background_bytes"));
        wanted.filter_map(|[_, value]| value.number()).map(|bytes| bytes as f64).sum()
    };
    Ok(cores.map(of_core).sum())
}

/// Fills the server, then measures, prints each window, and answers with the figures.
///
/// # Errors
/// When the server cannot be loaded, refuses something, or was never seen beside flushes and compactions, or in quiet.
pub fn run(options: &Options) -> Result<String, LoadError> {
    Server::check(&options.server, "the server", None).map_err(LoadError::Options)?;
    let cpus = options.server_cpus.as_ref().map_or(&[][..], |cpus| &cpus.0);
    let server = Server::new(&options.server, "the server", cpus, None).map_err(LoadError::Options)?;
    let flags = |operation, keys| load::Options {
        address: server.address.clone(),
        cpus: options.cpus.clone(),
        value_bytes: options.value_bytes,
        operation,
        keys,
        ..load::Options::default()
    };
    let fill = load::Options {
        seconds: options.fill_seconds,
        pipeline: PIPELINE,
        ..flags(Operation::Set, options.keys)
    };
    clean(&load::Options { pipeline: PIPELINE, is_unordered: true, ..flags(Operation::Fill, options.keys) })?;
    let requests = Some(WARM_TIMES * HOT_ROWS);
    clean(&load::Options { requests, pipeline: PIPELINE, ..flags(Operation::Get, HOT_ROWS) })?;
    let open = |operation, rate| load::Options {
        rate: Some(rate),
        pace: Pace::Poisson,
        seconds: options.window,
        cpus: options.cpus.as_ref().map(|cpus| Cpus(cpus.0[..1].to_vec())),
        ..flags(operation, HOT_ROWS)
    };
    let (gets, sets) = (open(Operation::Get, options.gets), open(Operation::Set, options.sets));
    // The rows are read all the while: a compaction keeps those cached that were read when it came to them.
    let rate = Some(HOT_ROWS as f64);
    let (_, filled) = both(&load::Options { seconds: options.fill_seconds, rate, ..gets.clone() }, &fill)?;
    say(format_args!("at full speed: {filled}"));
    let mut windows: Vec<Window> = Vec::new();
    let is_quiet = |windows: &[Window]| {
        windows.iter().filter(|window| window.beside() == Beside::Nothing).count() >= options.quiet as usize
    };
    while windows.len() < options.windows as usize && !is_quiet(&windows) {
        let seed = windows.len() as u64 + 1;
        let window = measure(
            &server,
            &load::Options { seed, ..gets.clone() },
            &load::Options { seed, ..sets.clone() },
        )?;
        let end = windows.last().map_or(0.0, |last| last.end) + options.window;
        let window = Window { end, ..window };
        say(line(&window));
        windows.push(window);
    }
    if let Some(path) = &options.csv {
        let lines: Vec<String> = windows.iter().map(csv).collect();
        load::write_file(path, &format!("{CSV}\n{}\n", lines.join("\n")))?;
    }
    if let Some(path) = &options.svg {
        load::write_file(path, &picture(&windows).map_err(LoadError::Options)?)?;
    }
    let figures = [("get", gets_of as fn(&Window) -> &Tally), ("set", sets_of)]
        .map(|(name, of)| figures(name, &windows, of));
    let [gets, sets] = figures;
    Ok(format!("{}\n{}", gets?, sets?))
}

const fn gets_of(window: &Window) -> &Tally {
    &window.gets
}

const fn sets_of(window: &Window) -> &Tally {
    &window.sets
}

/// Runs a load that must have no errors.
fn clean(flags: &load::Options) -> Result<Report, LoadError> {
    let report = load::run(flags)?;
    report.complaint().map_or(Ok(report), |complaint| Err(LoadError::Options(complaint)))
}

/// Two such loads at once.
fn both(gets: &load::Options, sets: &load::Options) -> Result<(Report, Report), LoadError> {
    std::thread::scope(|scope| {
        let sets = scope.spawn(|| clean(sets));
        Ok((clean(gets)?, sets.join().expect("a load does not panic")?))
    })
}

fn measure(server: &Server, gets: &load::Options, sets: &load::Options) -> Result<Window, LoadError> {
    let (bytes, times) = (written(server)?, machine::cpu_times().map_err(LoadError::Options)?);
    let discarded_before = discarded_bytes()?;
    let (gets, sets) = both(gets, sets)?;
    let discarded = discarded_bytes()?.saturating_sub(discarded_before) as f64 / gets.took().as_secs_f64();
    let stolen = stolen_percent(&times, &machine::cpu_times().map_err(LoadError::Options)?);
    let written = (written(server)? - bytes) / gets.took().as_secs_f64();
    Ok(Window {
        end: 0.0,
        written,
        stolen,
        discarded,
        gets: gets.tally().clone(),
        sets: sets.tally().clone(),
    })
}

/// Bytes that the disks of this machine were told to discard. Those of a partition count twice.
fn discarded_bytes() -> Result<u64, LoadError> {
    const FILE: &str = "/proc/diskstats";
    let text =
        std::fs::read_to_string(FILE).map_err(|error| LoadError::Options(format!("{FILE}: {error}")))?;
    let sectors = |line: &str| line.split_whitespace().nth(16)?.parse::<u64>().ok();
    Ok(text.lines().filter_map(sectors).sum::<u64>() * 512)
}

/// Percent of the time of all CPUs that the host of this machine took away between two looks at [`machine::cpu_times`].
fn stolen_percent(before: &[u64], after: &[u64]) -> f64 {
    let all = after.iter().sum::<u64>().saturating_sub(before.iter().sum::<u64>());
    let of = |times: &[u64]| times.get(7).copied().unwrap_or(0);
    100.0 * of(after).saturating_sub(of(before)) as f64 / all.max(1) as f64
}

fn line(window: &Window) -> String {
    let what = match window.beside() {
        Beside::Background => "beside the background",
        Beside::Nothing => "in quiet",
        Beside::Removal => "beside the removal of files",
        Beside::Little => "neither",
        Beside::Nobody => "left out: the host took the CPUs away",
    };
    let of = |tally: &Tally| format!("{:.0}/{:.0}", tally.micros(0.5), tally.micros(0.99));
    format!(
        "{:4.0} s  p50/p99 us: GET {:>12}  SET {:>12}  written {:5.1} MB/s  stolen {:4.1} %  {what}",
        window.end,
        of(&window.gets),
        of(&window.sets),
        window.written / 1e6,
        window.stolen,
    )
}

const CSV: &str =
    "second,get_p50_us,get_p99_us,set_p50_us,set_p99_us,written_bytes_per_second,stolen_percent";

fn csv(window: &Window) -> String {
    let Window { end, written, stolen, gets, sets, .. } = window;
    let [a, b, c, d] = [gets.micros(0.5), gets.micros(0.99), sets.micros(0.5), sets.micros(0.99)];
    format!("{end:.1},{a:.1},{b:.1},{c:.1},{d:.1},{written:.0},{stolen:.1}")
}

/// The p99 of all requests beside the background, that of those in quiet or of their median window if that is less, and their ratio.
fn figures(name: &str, windows: &[Window], of: fn(&Window) -> &Tally) -> Result<String, LoadError> {
    let p99 = |beside, what: &str| {
        let mut sum = Tally::default();
        let windows: Vec<_> = windows.iter().filter(|window| window.beside() == beside).collect();
        windows.iter().for_each(|window| sum.merge(of(window)));
        if windows.is_empty() {
            return Err(LoadError::Options(format!(
                "no window was {what}: fill for longer, measure more windows, or wait until the machine has its CPUs for itself"
            )));
        }
        let written: f64 = windows.iter().map(|window| window.written).sum();
        Ok((sum.micros(0.99), windows.len(), written / 1e6 / windows.len() as f64))
    };
    let (beside, beside_windows, written) = p99(Beside::Background, "beside flushes and compactions")?;
    let (quiet, quiet_windows, _) = p99(Beside::Nothing, "in quiet")?;
    // A stall that falls into the quiet must not excuse anything.
    let in_quiet = windows.iter().filter(|window| window.beside() == Beside::Nothing);
    let mut each: Vec<f64> = in_quiet.map(|window| of(window).micros(0.99)).collect();
    each.sort_by(f64::total_cmp);
    let quiet = quiet.min(each[(each.len() - 1) / 2]);
    let removal = p99(Beside::Removal, "").map_or(0.0, |(micros, ..)| micros);
    Ok(format!(
        "operation={name} beside_p99_us={beside:.0} removal_p99_us={removal:.0} quiet_p99_us={quiet:.0} ratio={:.2} beside_windows={beside_windows} quiet_windows={quiet_windows} \
         written_mb_per_s={written:.0} verdict={}",
        beside / quiet,
        if beside.max(removal) <= RATIO_MAX * quiet { "holds" } else { "MISSED" }
    ))
}

fn picture(windows: &[Window]) -> Result<String, String> {
    let line = |name: &str, of: &dyn Fn(&Window) -> f64| {
        Line::new(name, windows.iter().map(|window| (window.end, of(window))).collect())
    };
    let latencies = vec![
        line("SET p99", &|w| w.sets.micros(0.99)),
        line("GET p99", &|w| w.gets.micros(0.99)),
        line("SET p50", &|w| w.sets.micros(0.5)),
        line("GET p50", &|w| w.gets.micros(0.5)),
    ];
    let written = vec![line("bytes", &|w| w.written)];
    let stolen = vec![line("stolen", &|w| w.stolen)];
    plot::draw(
        "Requests beside flushes and compactions, then in quiet",
        &[
            Chart::new("Latency in an open loop", Scale::Seconds, Scale::Micros, latencies),
            Chart::new("Bytes written by flushes and compactions", Scale::Seconds, Scale::Rate, written),
            Chart::new("Percent of the CPUs that the host took away", Scale::Seconds, Scale::Percent, stolen),
        ],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(end: f64, written: f64, stolen: f64, micros: u64) -> Window {
        let mut gets = Tally::default();
        (0..100).for_each(|_| gets.done(micros * 1_000, false));
        gets.settle();
        Window { end, written, stolen, discarded: 0.0, sets: gets.clone(), gets }
    }

    /// O4: requests belong to what ran beside them, and to nobody while the host had the CPUs.
    #[test]
    fn windows_are_sorted_by_what_ran_beside_them() {
        let windows = [
            window(2.0, 200e6, 1.0, 3_000),
            window(4.0, 200e6, 40.0, 90_000),
            window(6.0, 5e6, 0.0, 50_000),
            window(8.0, 0.0, 0.0, 2_000),
            window(10.0, 0.0, 0.0, 70_000),
            Window { discarded: 60e6, ..window(12.0, 0.0, 0.0, 9_000) },
        ];
        let line = figures("get", &windows, gets_of).expect("both were seen");
        assert!(line.contains("ratio=1.50 beside_windows=1 quiet_windows=2"), "{line}");
        assert!(line.contains("removal_p99_us=900"), "{line}");
        assert!(line.ends_with("written_mb_per_s=200 verdict=MISSED"), "{line}");
        assert!(figures("get", &windows[..5], gets_of).is_ok_and(|line| line.ends_with("holds")));
        let error = figures("get", &windows[..3], gets_of).expect_err("it was never quiet").to_string();
        assert!(error.contains("in quiet"), "{error}");
        let picture = picture(&windows).expect("it can be drawn");
        assert!(picture.contains("SET p99") && picture.contains("200 M/s") && picture.contains("40 %"));
    }
}
