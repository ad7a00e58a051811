//! The highest rate at which a server keeps a promised latency.

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::Args;

use crate::load::{self, LoadError, Operation, Pace, Report};
use crate::plot::{self, Chart, Line, Scale};
use crate::text::{duration, say, thousands};

/// A rate is kept when so large a part of it was answered.
const RATE_KEPT: f64 = 0.99;

/// How much higher the next rate is while rates are kept.
const GROWTH: f64 = 1.25;

/// The search, as flags.
#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    load: load::Options,
    /// The p99 latency limit, such as 1ms or 500us
    #[arg(long, value_parser = micros)]
    p99: f64,
    /// Stop when the highest rate is known to within this fraction
    #[arg(long, default_value_t = 0.05)]
    precision: f64,
    /// Write the rates and their latencies to this CSV file
    #[arg(long, help_heading = "Output")]
    csv: Option<PathBuf>,
    /// Plot latency against rate to this SVG file
    #[arg(long, help_heading = "Output")]
    svg: Option<PathBuf>,
}

/// A rate that was tried.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RateTrial {
    /// Operations per second asked for.
    pub asked: f64,
    /// Operations per second answered without an error.
    pub rate: f64,
    /// Latencies in microseconds.
    pub p50: f64,
    /// Of 99 in 100.
    pub p99: f64,
    /// Of 999 in 1000.
    pub p999: f64,
    /// Whether the promise was kept: no errors, the rate answered, the latency below its bound.
    pub kept: bool,
}

impl RateTrial {
    fn new(asked: f64, p99_max: f64, report: &Report) -> Self {
        let (rate, p99) = (report.rate(), report.micros(0.99));
        let kept = p99 <= p99_max && report.errors() == 0 && rate >= asked * RATE_KEPT;
        Self { asked, rate, p50: report.micros(0.5), p99, p999: report.micros(0.999), kept }
    }
}

/// Reads `1ms`, `500us` or `0.1s` as microseconds.
fn micros(text: &str) -> Result<f64, String> {
    let units = [("us", 1.0), ("ms", 1e3), ("s", 1e6)];
    let found = units.iter().find_map(|(unit, factor)| {
        let number: f64 = text.strip_suffix(unit)?.trim().parse().ok()?;
        (number.is_finite() && number > 0.0).then_some(number * factor)
    });
    found.ok_or_else(|| format!("{text:?} is not a time; write for instance 1ms or 500us"))
}

/// Searches from `most` on, upwards while rates are kept, then halving; `attempt` tries a rate. The highest rate that was kept,
/// 0 if none was, and all steps in the order they were tried. `precision` is a part of the rate found, and of `most` while none is.
///
/// # Errors
/// Those of `attempt`.
pub fn bisect(
    most: f64,
    precision: f64,
    mut attempt: impl FnMut(f64) -> Result<RateTrial, LoadError>,
) -> Result<(f64, Vec<RateTrial>), LoadError> {
    let (mut kept, mut missed) = (0.0, most);
    let mut steps = Vec::new();
    loop {
        let step = attempt(missed)?;
        steps.push(step);
        if !step.kept {
            break;
        }
        (kept, missed) = (missed, missed * GROWTH);
    }
    while missed - kept > precision * if kept > 0.0 { kept } else { most } {
        let step = attempt(f64::midpoint(kept, missed))?;
        steps.push(step);
        *if step.kept { &mut kept } else { &mut missed } = step.asked;
    }
    Ok((kept, steps))
}

/// The steps as CSV, by rate.
fn csv(steps: &[RateTrial]) -> String {
    let mut sorted = steps.to_vec();
    sorted.sort_by(|a, b| a.asked.total_cmp(&b.asked));
    let mut text = String::from("rate_asked,rate,p50_us,p99_us,p999_us,kept\n");
    for s in sorted {
        let _ =
            writeln!(text, "{:.0},{:.0},{:.1},{:.1},{:.1},{}", s.asked, s.rate, s.p50, s.p99, s.p999, s.kept);
    }
    text
}

/// Latency against rate, with the promise.
fn picture(title: &str, steps: &[RateTrial], p99_max: f64) -> Result<String, LoadError> {
    let mut sorted = steps.to_vec();
    sorted.sort_by(|a, b| a.rate.total_cmp(&b.rate));
    let line = |name: &str, of: fn(&RateTrial) -> f64| {
        Line::new(name, sorted.iter().map(|step| (step.rate, of(step))).collect()).marked()
    };
    let most = sorted.last().map_or(0.0, |step| step.rate);
    let lines = vec![
        line("p99.9", |s| s.p999),
        line("p99", |s| s.p99),
        line("p50", |s| s.p50),
        Line::new("p99 allowed", vec![(0.0, p99_max), (most, p99_max)]),
    ];
    let chart = Chart::new("Latency against operations per second", Scale::Rate, Scale::Micros, lines);
    plot::draw(title, &[chart]).map_err(LoadError::Options)
}

/// Measures what a closed loop reaches, searches from there, prints each step, and answers with a line of figures.
///
/// # Errors
/// When a load cannot be run to its end, or a flag makes no sense.
pub fn run(options: &Options) -> Result<String, LoadError> {
    if !(options.precision > 0.0 && options.precision < 1.0) {
        return Err(LoadError::Options("--precision is a part, above 0 and below 1".into()));
    }
    if options.load.rate.is_some() {
        return Err(LoadError::Options("the sweep chooses the rate: leave --rate out".into()));
    }
    if options.load.operation == Operation::Fill {
        return Err(LoadError::Options("a fill ends by itself: give --preload and another operation".into()));
    }
    if matches!(options.load.pace, Pace::Ramp | Pace::Step) {
        return Err(LoadError::Options(
            "each step of a sweep has one rate: give --pace fixed or poisson".into(),
        ));
    }
    let closed = load::run(&load::Options { pace: Pace::Fixed, ..options.load.clone() })?;
    let most = closed.rate();
    say(format_args!("closed loop: {closed}"));
    if let Some(hint) = closed.hint() {
        eprintln!("{hint}");
    }
    if let Some(complaint) = closed.complaint() {
        return Err(LoadError::Options(complaint));
    }
    let mut open = options.load.clone();
    let (rate, steps) = bisect(most, options.precision, |asked| {
        // Not the keys that the step before has brought into a cache.
        open.seed = open.seed.wrapping_add(1);
        (open.rate, open.preload, open.requests) = (Some(asked), false, None);
        let report = load::run(&open)?;
        let step = RateTrial::new(asked, options.p99, &report);
        say(format_args!("{}: {report}", if step.kept { "kept" } else { "missed" }));
        Ok(step)
    })?;
    if let Some(path) = &options.csv {
        load::write_file(path, &csv(&steps))?;
    }
    if let Some(path) = &options.svg {
        let kept = format!("{}/s keep a p99 of {}", thousands(rate), duration(options.p99));
        load::write_file(path, &picture(&format!("{}: {kept}", options.load.name()), &steps, options.p99)?)?;
    }
    if rate == 0.0 {
        return Err(LoadError::Options(format!(
            "no rate keeps a p99 of {}: give a longer --p99, or look for what else the machine does",
            duration(options.p99)
        )));
    }
    Ok(format!("rate={rate:.0} p99_us_max={} steps={} closed_rate={most:.0}", options.p99, steps.len()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::load::fake::{Act, serve};

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        options: Options,
    }

    /// A read-modify-write is one operation with two replies: what was asked for and what was answered must be counted alike.
    #[test]
    fn a_rate_of_operations_with_several_requests_is_seen_as_kept() {
        let flags = "--mix rmw --rate 300 --seconds 1 --p99 10s";
        let (report, options) = serve(
            |_| Act::line("+OK"),
            |address| {
                let flags = format!("sweep --address {address} {flags}");
                let options = Flags::parse_from(flags.split(' ')).options;
                (load::run(&options.load), options)
            },
        );
        let step = RateTrial::new(300.0, options.p99, &report.expect("it runs"));
        // A busy machine may end a little late; counted by replies it would be twice as many.
        assert!((200.0..301.0).contains(&step.rate), "{step:?}");
        assert_eq!(step.kept, step.rate >= 297.0, "{step:?}");
    }

    /// A server that keeps its promise up to `bound` requests per second.
    fn search(bound: f64, most: f64) -> (f64, Vec<RateTrial>) {
        let attempt = |asked: f64| {
            Ok(RateTrial { asked, rate: asked, p50: 1.0, p99: asked, p999: 3.0, kept: asked <= bound })
        };
        bisect(most, 0.05, attempt).expect("nothing fails")
    }

    #[test]
    fn the_highest_rate_is_found_to_the_precision_asked_for() {
        for bound in [7000.0, 33_333.0, 99_000.0] {
            let (rate, steps) = search(bound, 100_000.0);
            assert!(rate <= bound && rate >= bound * 0.95 - 1.0, "{rate} of {bound}: {steps:?}");
        }
        // With few connections a closed loop reaches less than the server can do.
        let (rate, _) = search(200_000.0, 100_000.0);
        assert!((190_000.0..=200_000.0).contains(&rate), "{rate}");
        let (rate, steps) = search(1.0, 100_000.0);
        assert!(rate == 0.0 && steps.len() < 8, "{steps:?}");
    }

    #[test]
    fn steps_are_written_by_rate() {
        let (_, steps) = search(60_000.0, 100_000.0);
        let text = csv(&steps);
        let rates: Vec<f64> = text
            .lines()
            .skip(1)
            .map(|line| line.split(',').next().and_then(|word| word.parse().ok()).expect("a number"))
            .collect();
        assert!(rates.is_sorted() && rates.len() == steps.len());
        let picture = picture("mix", &steps, 2000.0).expect("it can be drawn");
        assert!(picture.contains("p99 allowed") && picture.matches("<circle").count() == 3 * steps.len());
    }

    #[test]
    fn times_have_units() {
        assert_eq!((micros("1ms"), micros("500us"), micros("0.1s")), (Ok(1000.0), Ok(500.0), Ok(100_000.0)));
        assert!(["1", "x", "0ms", "-1us", ""].iter().all(|text| micros(text).is_err()));
    }
}
