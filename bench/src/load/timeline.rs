//! The load second by second: threads hand in what they counted, and each second is told when it is complete.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::IsTerminal;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender};

use clap::ValueEnum;

use super::tally::Tally;

/// Whether each second is told while the load runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Progress {
    /// Only when standard error is a terminal
    Auto,
    /// Also when standard error is a file or a pipe
    Always,
    /// Print no progress
    Never,
}

impl Progress {
    fn is_wanted(self) -> bool {
        match self {
            Self::Auto => std::io::stderr().is_terminal(),
            Self::Always => true,
            Self::Never => false,
        }
    }
}

/// A second of the warm-up or, behind it, of the measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// Whether it counts.
    pub measured: bool,
    /// From 0.
    pub second: u32,
}

/// Behind every other one.
const END: Moment = Moment { measured: true, second: u32::MAX };

/// What a thread counted in one second.
pub struct Part {
    thread: usize,
    moment: Moment,
    /// Seconds that it covers: the last one is seldom whole.
    length: f64,
    tally: Tally,
    /// Whether the thread has ended.
    last: bool,
}

/// Where threads hand in their parts, and learn that another one has failed.
#[derive(Debug, Default)]
pub struct Exchange {
    /// Tallies that were read and cleared: threads take them instead of new ones, whose memory is cold.
    cleared: Mutex<Vec<Tally>>,
    failed: AtomicBool,
}

impl Exchange {
    /// Tells all threads to end within a second.
    pub fn fail(&self) {
        self.failed.store(true, Ordering::Relaxed);
    }

    /// Whether a thread has failed.
    pub fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }

    fn take(&self) -> Tally {
        self.cleared.lock().expect("nobody panics with it").pop().unwrap_or_default()
    }
}

/// A thread's way to hand in its parts.
pub struct Submitter<'a> {
    /// The number of the thread.
    pub thread: usize,
    /// Shared by all threads.
    pub exchange: &'a Exchange,
    /// To who gathers.
    pub sender: Sender<Part>,
}

impl Submitter<'_> {
    /// Hands in what was counted, once for each moment, and leaves an empty tally in its place.
    pub fn hand_in(&self, moment: Moment, length: f64, tally: &mut Tally, last: bool) {
        tally.settle();
        let tally = std::mem::replace(tally, self.exchange.take());
        // Who gathers goes on until all threads have ended.
        let _ = self.sender.send(Part { thread: self.thread, moment, length, tally, last });
    }
}

/// What happened in one second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Second {
    /// When it ended, in seconds from the start of the measurement.
    pub end: f64,
    /// Operations without an error, per second.
    pub rate: f64,
    /// Latencies in microseconds.
    pub p50: f64,
    /// Of 99 in 100.
    pub p99: f64,
    /// Of 999 in 1000.
    pub p999: f64,
    /// The longest.
    pub max: f64,
    /// Operations with an error.
    pub errors: u64,
    /// Requests sent again to another node.
    pub redirected: u64,
}

impl Second {
    fn new(moment: Moment, length: f64, tally: &Tally) -> Self {
        let (moved, asked) = tally.redirections();
        Self {
            end: f64::from(moment.second) + length,
            rate: tally.operations() as f64 / length.max(1e-9),
            p50: tally.micros(0.5),
            p99: tally.micros(0.99),
            p999: tally.micros(0.999),
            max: tally.micros(1.0),
            errors: tally.errors(),
            redirected: moved + asked,
        }
    }

    /// As JSON.
    #[must_use]
    pub fn json(&self) -> serde_json::Value {
        serde_json::json!({
            "second": self.end,
            "rate": self.rate,
            "p50_us": self.p50,
            "p99_us": self.p99,
            "p999_us": self.p999,
            "max_us": self.max,
            "errors": self.errors,
            "redirected": self.redirected,
        })
    }

    fn line(&self, measured: bool) -> String {
        let mut text = format!(
            "{:5.0} s {:>12}/s   p50 {:>8}   p99 {:>8}   errors {}",
            self.end,
            crate::text::thousands(self.rate),
            crate::text::duration(self.p50),
            crate::text::duration(self.p99),
            self.errors,
        );
        if self.redirected > 0 {
            let _ = write!(text, "   redirected {}", self.redirected);
        }
        if !measured {
            text.push_str("   (warm-up)");
        }
        text
    }
}

/// The seconds as CSV.
#[must_use]
pub fn csv(seconds: &[Second]) -> String {
    let mut text = String::from("second,rate,p50_us,p99_us,p999_us,max_us,errors,redirected\n");
    for s in seconds {
        let _ = writeln!(
            text,
            "{:.3},{:.1},{:.1},{:.1},{:.1},{:.1},{},{}",
            s.end, s.rate, s.p50, s.p99, s.p999, s.max, s.errors, s.redirected
        );
    }
    text
}

/// Gathers parts until all of `threads` have ended; answers with the sum of what was measured and its seconds.
pub fn gather(
    parts: &Receiver<Part>,
    exchange: &Exchange,
    threads: usize,
    progress: Progress,
) -> (Tally, Vec<Second>) {
    let told = progress.is_wanted();
    let (mut sum, mut seconds) = (Tally::default(), Vec::new());
    let mut open: BTreeMap<Moment, (f64, Tally)> = BTreeMap::new();
    let mut newest: Vec<Option<Moment>> = vec![None; threads];
    let mut close = |moment: Moment, (length, tally): (f64, Tally)| {
        let second = Second::new(moment, length, &tally);
        if told {
            eprintln!("{}", second.line(moment.measured));
        }
        if moment.measured {
            sum.merge(&tally);
            seconds.push(second);
        }
        recycle(exchange, tally);
    };
    for part in parts {
        newest[part.thread] = Some(if part.last { END } else { part.moment });
        match open.entry(part.moment) {
            std::collections::btree_map::Entry::Vacant(entry) => {
                entry.insert((part.length, part.tally));
            }
            std::collections::btree_map::Entry::Occupied(mut entry) => {
                let (length, tally) = entry.get_mut();
                *length = length.max(part.length);
                tally.merge(&part.tally);
                recycle(exchange, part.tally);
            }
        }
        // Nobody adds to a moment that all have handed in.
        let complete = newest.iter().min().copied().flatten();
        while let Some(entry) = open.first_entry().filter(|first| Some(*first.key()) <= complete) {
            let (moment, second) = entry.remove_entry();
            close(moment, second);
        }
    }
    for (moment, second) in open {
        close(moment, second);
    }
    (sum, seconds)
}

fn recycle(exchange: &Exchange, mut tally: Tally) {
    tally.clear();
    exchange.cleared.lock().expect("nobody panics with it").push(tally);
}
