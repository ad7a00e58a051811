//! The text reports and graphs of LATENCY.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::{Event, History};

/// Columns of a graph: the newest seconds.
const COLUMNS_MAX: usize = 80;
/// Lines of a graph above those of the times.
const ROWS: u64 = 4;
/// How full the topmost place of a column is, by thirds.
const TOPS: [char; 3] = ['_', 'o', '#'];

/// A graph of an event: a column for each second in which there was one, and below it how long ago that was.
#[must_use]
pub fn graph(event: Event, history: &History, now_seconds: u64) -> String {
    let skipped = history.samples.len().saturating_sub(COLUMNS_MAX);
    let shown: Vec<(u64, u64)> = history.samples.iter().copied().skip(skipped).collect();
    let (low, high) =
        shown.iter().fold((u64::MAX, 0), |(low, high), &(_, millis)| (low.min(millis), high.max(millis)));
    let mut text = format!(
        "{} - high {high} ms, low {low} ms (all time high {} ms)\n{}\n",
        event.name(),
        history.longest,
        "-".repeat(COLUMNS_MAX)
    );
    let steps = ROWS * TOPS.len() as u64;
    // From one step for the lowest to all of them for the highest.
    let height = |millis: u64| 1 + ((millis - low) * (steps - 1)).checked_div(high - low).unwrap_or(0);
    for row in (0..ROWS).rev() {
        let place = |&(_, millis): &(u64, u64)| match height(millis).saturating_sub(row * TOPS.len() as u64) {
            0 => ' ',
            filled => TOPS.get(filled as usize - 1).copied().unwrap_or('|'),
        };
        push_line(&mut text, shown.iter().map(place));
    }
    let ages: Vec<Vec<char>> =
        shown.iter().map(|(second, _)| age(now_seconds.saturating_sub(*second)).chars().collect()).collect();
    for row in 0..ages.iter().map(Vec::len).max().unwrap_or(0) {
        push_line(&mut text, ages.iter().map(|age| age.get(row).copied().unwrap_or(' ')));
    }
    text
}

fn push_line(text: &mut String, line: impl Iterator<Item = char>) {
    let line: String = line.collect();
    text.push_str(line.trim_end());
    text.push('\n');
}

fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m", seconds / 60),
        3_600..86_400 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// What was seen, and for each event what to look at next.
#[must_use]
pub fn doctor(events: &BTreeMap<Event, History>, threshold_millis: u64) -> String {
    if threshold_millis == 0 && events.is_empty() {
        return "Nothing is watched: latency-monitor-threshold is 0. CONFIG SET latency-monitor-threshold 100 keeps \
                whatever takes 100 milliseconds or longer. All durations, the short ones included, are shown by \
                `pinionctl latency`.\n"
            .to_owned();
    }
    if events.is_empty() {
        return format!("Nothing has taken {threshold_millis} milliseconds or longer.\n");
    }
    let mut text = String::new();
    for (number, (event, history)) in (1..).zip(events) {
        let count = history.samples.len() as u64;
        let average = history.samples.iter().map(|(_, millis)| millis).sum::<u64>() / count.max(1);
        let _ = write!(
            text,
            "{number}. {}: in {count} seconds, {average} ms on average, {} ms at most.\n   {}\n",
            event.name(),
            history.longest,
            advice(*event)
        );
    }
    text
}

fn advice(event: Event) -> &'static str {
    match event.name() {
        "command" | "fast-command" => {
            "`SLOWLOG GET` has the requests, `pinionctl latency --slowest 10` the stage in which each was held up."
        }
        "disk" => {
            "A durable write or a sync took long. `pinionctl doctor` measures the disk; look for what else writes to it."
        }
        "preempted" | "overslept" | "enter" => {
            "The kernel ran something else on the CPU of a core, or worked there itself. Keep other programs off the \
             CPUs in `cores`; `pinionctl doctor` looks at interrupts and isolation."
        }
        _ => {
            "A turn of a core took long, and every client of that core waited. `pinionctl profile` shows what it was \
             busy with."
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stalls::{CLASSES, Stall};

    #[test]
    fn a_graph_has_a_column_for_each_second() {
        let history = History { samples: [(10, 5), (900, 60), (995, 115), (1_000, 31)].into(), longest: 200 };
        let text = graph(Event::COMMAND, &history, 1_005);
        let (head, picture) = text.split_once("-\n").expect("a line below the head");
        assert!(head.starts_with("command - high 115 ms, low 5 ms (all time high 200 ms)\n---"));
        assert_eq!(picture, "  #\n  |\n #|\n_||#\n1115\n6m0s\nm s\n");
        // All alike are all low, and only the newest are there.
        let samples = (0..160).map(|second| (second, 7)).collect();
        let text = graph(Event::FAST_COMMAND, &History { samples, longest: 7 }, 160);
        assert!(text.lines().all(|line| line.len() <= COLUMNS_MAX));
        assert!(text.contains(&format!("\n{}\n", "_".repeat(COLUMNS_MAX))));
    }

    #[test]
    fn the_doctor_names_what_it_saw_and_what_to_do() {
        assert!(doctor(&BTreeMap::new(), 0).contains("CONFIG SET latency-monitor-threshold"));
        assert_eq!(doctor(&BTreeMap::new(), 7), "Nothing has taken 7 milliseconds or longer.\n");
        let history = History { samples: [(1, 10), (2, 30)].into(), longest: 90 };
        let events = BTreeMap::from([(Event::of_stall(Stall::Disk), history)]);
        let text = doctor(&events, 7);
        assert!(text.starts_with("1. disk: in 2 seconds, 20 ms on average, 90 ms at most.\n"), "{text}");
        for event in CLASSES.map(Event::of_stall).into_iter().chain([Event::COMMAND, Event::FAST_COMMAND]) {
            assert!(advice(event).contains('`'), "{}", event.name());
        }
    }
}
