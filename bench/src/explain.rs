//! `pinion-bench explain`: how much of the latency of the slowest requests the server accounts for.
//!
//! The load keeps its slowest operations, and the server keeps its own slowest requests with their
//! stages. An operation is matched with a record by its connection, its key and its time. No part of
//! an operation's latency is counted twice, so a share is never above 100%.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use clap::Args;
use pinion_metrics::stages::{STAGE_COUNT, STAGES};
use pinion_runtime::receive_time;

use crate::load::inquiry::Inquiry;
use crate::load::mix::key_name;
use crate::load::options::Target;
use crate::load::timing::Timed;
use crate::load::value::Value;
use crate::load::{self, LoadError};
use crate::text::duration;

const ANSWER_MAX: Duration = Duration::from_secs(30);
const SETTING: &str = "socket-timestamps";
/// A record has the start of its turn, in whole milliseconds.
const TIME_SLACK_MS: i64 = 2;

const EXAMPLES: &str = "\
The server must be Pinion. The command clears its list of slowest requests, and turns on
`socket-timestamps` during the run.

  pinion-bench explain --preload --preset a --rate 5000 --seconds 30 --cpus 1";

/// The load to explain.
#[derive(Clone, Debug, Args)]
#[group(skip)]
#[command(after_long_help = EXAMPLES)]
pub struct Options {
    #[command(flatten)]
    load: load::Options,
}

/// The parts of a request's time in the server: the receive wait, the stages, and the send wait.
type Parts = [u64; STAGE_COUNT + 2];

/// One request of `PINION SLOWEST`.
#[derive(Clone, Debug)]
struct Record {
    client: String,
    arguments: Vec<String>,
    /// When its reply left, on the client's wall clock.
    time_ms: i64,
    nanos: Parts,
}

/// The value after `name` in a list of names and values.
fn field<'a>(list: &'a Value, name: &str) -> Option<&'a Value> {
    list.list()?.as_chunks::<2>().0.iter().find(|pair| pair[0].text() == Some(name)).map(|pair| &pair[1])
}

impl Record {
    /// `ahead_ms` is the offset of the server's clock from the client's.
    fn parse(value: &Value, ahead_ms: i64) -> Option<Self> {
        let number = |list, name| Some(field(field(value, list)?, name)?.number()?.unsigned_abs());
        let mut nanos = vec![number("socket_ns", "receive")?];
        for stage in STAGES {
            nanos.push(number("stages_ns", stage.name())?);
        }
        nanos.push(number("socket_ns", "send")?);
        let arguments = field(value, "arguments")?.list()?.iter().filter_map(Value::text);
        Some(Self {
            client: field(value, "client")?.text()?.to_owned(),
            arguments: arguments.map(str::to_owned).collect(),
            time_ms: field(value, "time_ms")?.number()? - ahead_ms,
            nanos: nanos.try_into().ok()?,
        })
    }

    fn stage_nanos(&self) -> u64 {
        self.nanos[1..=STAGE_COUNT].iter().sum()
    }

    /// Whether it can be a request of `timed`, which used the same connection.
    fn belongs_to(&self, timed: &Timed) -> bool {
        let millis = |nanos: u64| (nanos / 1_000_000).cast_signed();
        let from = millis(timed.due_wall_nanos + timed.unsent_nanos) - TIME_SLACK_MS;
        let to = millis(timed.due_wall_nanos + timed.latency_nanos) + TIME_SLACK_MS;
        let key = String::from_utf8_lossy(&key_name(timed.key)).into_owned();
        let has = |text: &str| self.arguments.iter().any(|argument| argument.contains(text));
        (from..=to).contains(&self.time_ms)
            && self.stage_nanos() <= timed.latency_nanos
            && (has(&key) || !has("key:"))
    }
}

/// The summed latency of the slowest operations, divided into its parts.
#[derive(Debug, Default, PartialEq, Eq)]
struct Account {
    operations: u64,
    matched: u64,
    latency_nanos: u64,
    server_nanos: Parts,
    unsent_nanos: u64,
    unread_nanos: u64,
}

impl Account {
    fn new(slowest: impl Iterator<Item = Timed>, records: Vec<Record>) -> Self {
        let mut by_client: BTreeMap<String, Vec<Record>> = BTreeMap::new();
        for record in records {
            by_client.entry(record.client.clone()).or_default().push(record);
        }
        let mut account = Self::default();
        for timed in slowest {
            let records = by_client.entry(timed.client.to_string()).or_default();
            // The records are sorted slowest first. Of an operation with several requests, the slowest counts.
            let found = records.iter().position(|record| record.belongs_to(&timed));
            account.add(&timed, found.map(|at| records.remove(at)));
        }
        account
    }

    fn add(&mut self, timed: &Timed, record: Option<Record>) {
        self.operations += 1;
        self.matched += u64::from(record.is_some());
        self.latency_nanos += timed.latency_nanos;
        self.unsent_nanos += timed.unsent_nanos;
        self.unread_nanos += timed.unread_nanos;
        // The send wait is an upper bound. It comes last, so it gets no more than the other parts leave.
        let mut left = timed.latency_nanos - timed.unsent_nanos - timed.unread_nanos;
        for (sum, nanos) in
            self.server_nanos.iter_mut().zip(record.map_or_else(Parts::default, |it| it.nanos))
        {
            *sum += nanos.min(left);
            left = left.saturating_sub(nanos);
        }
    }

    fn table(&self) -> String {
        let percent = |nanos: u64, of: u64| 100.0 * nanos as f64 / of.max(1) as f64;
        let server: u64 = self.server_nanos.iter().sum();
        let outside = self.latency_nanos - self.unsent_nanos - self.unread_nanos;
        let stages = STAGES.iter().map(|stage| stage.name());
        let names = std::iter::once("socket: receive").chain(stages).chain(["socket: send"]);
        let lines = names.zip(self.server_nanos).chain([
            ("load: sent late", self.unsent_nanos),
            ("load: read late", self.unread_nanos),
            ("unexplained", outside - server),
            ("client latency", self.latency_nanos),
        ]);
        let mut text = format!(
            "The slowest {} operations, of which {} have a record in the server:\n\n{:<18}{:>10}{:>9}\n",
            self.operations, self.matched, "part", "mean", "share"
        );
        for (name, nanos) in lines {
            let mean = duration(nanos as f64 / 1e3 / self.operations.max(1) as f64);
            let _ = writeln!(text, "{name:<18}{mean:>10}{:>8.1}%", percent(nanos, self.latency_nanos));
        }
        let _ = write!(
            text,
            "\nstages_percent={:.1} server_percent={:.1} server_percent_without_load={:.1} explained_percent={:.1}",
            percent(self.server_nanos[1..=STAGE_COUNT].iter().sum(), self.latency_nanos),
            percent(server, self.latency_nanos),
            percent(server, outside),
            percent(self.latency_nanos - outside + server, self.latency_nanos),
        );
        text
    }
}

fn ask(server: &mut Inquiry, words: &[&str]) -> Result<Value, LoadError> {
    match server.ask(words)? {
        Value::Error(text) => Err(LoadError::Options(format!("{}: {text}", words.join(" ")))),
        reply => Ok(reply),
    }
}

fn setting(server: &mut Inquiry, name: &str) -> Result<String, LoadError> {
    let reply = ask(server, &["CONFIG", "GET", name])?;
    let missing =
        || LoadError::Options(format!("the server has no setting {name}: explain needs a current Pinion"));
    field(&reply, name).and_then(Value::text).map(str::to_owned).ok_or_else(missing)
}

/// How far the server's wall clock is ahead of this machine's, in milliseconds.
fn clock_offset_ms(server: &mut Inquiry) -> Result<i64, LoadError> {
    // The reply with the shortest round trip is the most exact.
    let mut best = (u64::MAX, 0);
    for _ in 0..5 {
        let (asked, reply, answered) = (receive_time::now(), ask(server, &["TIME"])?, receive_time::now());
        let part = |at: usize| reply.list()?.get(at)?.text()?.parse::<i64>().ok();
        let (seconds, micros) =
            part(0).zip(part(1)).ok_or_else(|| LoadError::Protocol(format!("{reply:?}")))?;
        let ahead_micros = seconds * 1_000_000 + micros - (asked.midpoint(answered) / 1_000).cast_signed();
        best = best.min((answered.saturating_sub(asked), ahead_micros / 1_000));
    }
    Ok(best.1)
}

/// Runs the load, and returns its figures and the parts of the latency of its slowest operations.
///
/// # Errors
/// When the server is not Pinion or refuses a command, or the load fails.
pub fn run(options: &Options) -> Result<String, LoadError> {
    let flags = &options.load;
    flags.check()?;
    let (Target::Tcp(address), false) = (flags.target()?, flags.cluster) else {
        let text = "explain needs plain TCP connections to one node: leave out --cluster, --socket and --tls";
        return Err(LoadError::Options(text.to_owned()));
    };
    let server = &mut Inquiry::open(address, &flags.greeting(), ANSWER_MAX)?;
    let before = setting(server, SETTING)?;
    if setting(server, "latency-tracking")? != "yes" {
        return Err(LoadError::Options(
            "the server times no requests: set latency-tracking to yes".to_owned(),
        ));
    }
    ask(server, &["CONFIG", "SET", SETTING, "yes"])?;
    let explained = explain(flags, server);
    let restored = ask(server, &["CONFIG", "SET", SETTING, &before]);
    explained.and_then(|text| restored.map(|_| text))
}

fn explain(flags: &load::Options, server: &mut Inquiry) -> Result<String, LoadError> {
    if flags.preload {
        load::preload(flags)?;
    }
    let measured = load::Options { preload: false, warm_up_seconds: 0.0, is_timed: true, ..flags.clone() };
    if flags.warm_up_seconds > 0.0 {
        load::run(&load::Options { seconds: flags.warm_up_seconds, requests: None, ..measured.clone() })?;
    }
    let ahead_ms = clock_offset_ms(server)?;
    ask(server, &["PINION", "SLOWEST", "RESET"])?;
    let report = load::run(&measured)?;
    if let Some(complaint) = report.complaint() {
        return Err(LoadError::Options(complaint));
    }
    // Each core keeps its own slowest requests. This asks for all of them.
    let reply = ask(server, &["PINION", "SLOWEST", "1000000"])?;
    let records = reply.list().and_then(|list| list.iter().map(|it| Record::parse(it, ahead_ms)).collect());
    let records = records.ok_or_else(|| LoadError::Protocol("PINION SLOWEST lacks a field".to_owned()))?;
    Ok(format!("{report}\n\n{}", Account::new(report.tally().slowest.iter(), records).table()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::timing::Slowest;

    const MS: u64 = 1_000_000;

    /// Due at 1,000 ms, written at 1,001 ms, answered at 1,008 ms and read at 1,010 ms.
    fn timed() -> Timed {
        let client = ([127, 0, 0, 1], 7).into();
        Timed {
            latency_nanos: 10 * MS,
            unsent_nanos: MS,
            unread_nanos: 2 * MS,
            due_wall_nanos: 1_000 * MS,
            client,
            key: 5,
        }
    }

    fn record(receive_ms: u64, parse_ms: u64, send_ms: u64) -> Record {
        let mut nanos = Parts::default();
        (nanos[0], nanos[1], nanos[STAGE_COUNT + 1]) = (receive_ms * MS, parse_ms * MS, send_ms * MS);
        let arguments = vec!["GET".to_owned(), "key:000000000005".to_owned()];
        Record { client: "127.0.0.1:7".to_owned(), arguments, time_ms: 1_007, nanos }
    }

    #[test]
    fn the_shares_separate_the_server_from_the_load() {
        let table = Account::new([timed()].into_iter(), vec![record(3, 2, 1)]).table();
        let shares =
            "stages_percent=20.0 server_percent=60.0 server_percent_without_load=85.7 explained_percent=90.0";
        assert!(table.ends_with(shares), "{table}");
    }

    #[test]
    fn the_send_bound_explains_no_more_than_is_left() {
        let account = Account::new([timed()].into_iter(), vec![record(3, 2, 50)]);
        assert_eq!(account.server_nanos, record(3, 2, 2).nanos);
    }

    #[test]
    fn a_record_matches_once_and_only_its_own_operation() {
        let others = vec![
            Record { client: "127.0.0.1:8".to_owned(), ..record(1, 1, 1) },
            Record { arguments: vec!["key:000000000006".to_owned()], ..record(1, 1, 1) },
            Record { time_ms: 990, ..record(1, 1, 1) },
            Record { time_ms: 1_020, ..record(1, 1, 1) },
            record(0, 11, 0),
        ];
        let account = Account::new([timed(); 2].into_iter(), [others, vec![record(3, 2, 0)]].concat());
        assert_eq!(
            (account.operations, account.matched, account.server_nanos),
            (2, 1, record(3, 2, 0).nanos)
        );
    }

    #[test]
    fn the_load_keeps_its_slowest_thousand_operations() {
        let mut slowest = Slowest::default();
        (0..3_000).for_each(|n| slowest.offer(Timed { latency_nanos: n * 7 % 3_000, ..timed() }));
        let mut kept: Vec<u64> = slowest.iter().map(|timed| timed.latency_nanos).collect();
        kept.sort_unstable();
        assert_eq!(kept, (2_000..3_000).collect::<Vec<u64>>());
    }
}
