//! The time of writes, one at a time: the server's stages and what the client saw beyond them.
//!
//! The server counts the stages of every request from the last byte read to the send submitted; they sum exactly. The
//! client counts from its send to its reply. The difference is `outside`: the kernel's network path, wake-ups, and the
//! client itself.
#![expect(clippy::disallowed_methods, reason = "measures as a client does, by its own clock")]

use std::time::Instant;

use pinion_protocol::resp::reply::Value;

use super::interval::{Interval, STAGES};
use super::sample::{Durations, Sample};
use super::text::{columns, duration, titles};
use crate::client::Client;

/// Keys that are written in turn, and removed at the end.
const KEYS: u32 = 64;

/// Sends so many writes, one at a time, and answers the table to print.
///
/// # Errors
/// A sentence that says what the server did not do.
pub fn run(client: &mut Client, requests: u32) -> Result<String, String> {
    let failed = |e: std::io::Error| e.to_string();
    let before = Sample::take(client)?;
    let mut seen = Durations::default();
    for number in 0..requests {
        let begun = Instant::now();
        let reply = client.call(&[b"SET", key(number).as_bytes(), b"measured"]).map_err(failed)?;
        let nanos = u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX);
        if !matches!(reply, Value::Simple(_)) {
            return Err(format!("SET was answered with {reply:?}"));
        }
        seen.add(&Durations { count: 1, sum: nanos, max: nanos, buckets: [(nanos, 1)].into() });
    }
    let after = Sample::take(client)?;
    let written = requests.min(KEYS);
    (0..written).for_each(|number| client.push(&[b"DEL", key(number).as_bytes()]));
    client.flush().map_err(failed)?;
    (0..written).try_for_each(|_| client.reply().map(drop)).map_err(failed)?;
    Ok(table(&Interval::between(&before, &after), &seen))
}

fn key(number: u32) -> String {
    format!("pinionctl:latency:{}", number % KEYS)
}

/// The stages of the SETs within the interval, and what the client saw of them.
fn table(interval: &Interval, seen: &Durations) -> String {
    let line = |name: &str, columns: Vec<String>| {
        let columns: String = columns.iter().map(|text| format!("{text:>10}")).collect();
        format!("{name:<10}{columns}\n")
    };
    let mut out = line("SET", titles().into_iter().map(str::to_owned).collect());
    for stage in STAGES {
        let durations = interval.all(&format!("command/set/{stage}"));
        if durations.count > 0 {
            out += &line(stage, columns(&durations));
        }
    }
    let inside = interval.all("command/set/total").mean();
    out += &line("client", columns(seen));
    let outside = duration(seen.mean().saturating_sub(inside));
    out + &line("outside", vec![outside])
        + "\noutside: latency that the client saw beyond all server stages\n"
}

#[cfg(test)]
mod tests {
    use super::super::interval::CoreInterval;
    use super::*;

    fn durations(each: u64) -> Durations {
        Durations { count: 2, sum: 2 * each, max: each, buckets: [(each, 2)].into() }
    }

    #[test]
    fn what_no_stage_counted_is_outside() {
        let series = [("command/set/persist", 3_000), ("command/set/total", 4_000), ("command/get/total", 1)];
        let series = series.map(|(name, each)| (name.to_owned(), durations(each))).into();
        let interval = Interval {
            cores: vec![CoreInterval { series, ..CoreInterval::default() }],
            ..Interval::default()
        };
        let table = table(&interval, &durations(10_000));
        let words = |name: &str| {
            let line = table.lines().find(|line| line.starts_with(name)).expect(name);
            line.split_whitespace().skip(1).take(2).collect::<Vec<_>>().join(" ")
        };
        assert_eq!([words("persist"), words("total")], ["3.00 us", "4.00 us"], "{table}");
        assert_eq!([words("client"), words("outside")], ["10.0 us", "6.00 us"], "{table}");
    }
}
