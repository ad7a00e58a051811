//! The rows of the comparison, and the load of each.

use std::fmt::Write as _;

use super::programs::Peer;
use super::table::Figure;
use crate::cpus::Cpus;
use crate::load::keys::Distribution;
use crate::load::options::Preset;
use crate::load::{self, Operation, Progress};

/// The CPU of the clients. Servers run on CPU 0.
pub const CLIENT_CPU: usize = 1;
/// Elements of one collection: the keys that share a `__prefix__`.
pub const ELEMENTS: u64 = 1_000;

/// A set of servers with their data. Suites run in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suite {
    Headline,
    Cache,
    Collections,
    Kvrocks,
    Postgres,
    Etcd,
    Growth,
}

impl Suite {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Headline => "headline",
            Self::Cache => "cache",
            Self::Collections => "collections",
            Self::Kvrocks => "kvrocks",
            Self::Postgres => "postgres",
            Self::Etcd => "etcd",
            Self::Growth => "growth",
        }
    }

    pub const fn peers(self) -> &'static [Peer] {
        match self {
            Self::Headline | Self::Cache | Self::Collections => &[Peer::Valkey, Peer::Redis],
            Self::Kvrocks => &[Peer::Kvrocks],
            Self::Postgres => &[Peer::Postgres],
            Self::Etcd => &[Peer::Etcd],
            Self::Growth => &[],
        }
    }
}

/// One load on the servers of a suite.
#[derive(Clone, Debug)]
pub struct Row {
    pub suite: Suite,
    /// The name that selects it.
    pub id: String,
    pub title: String,
    /// The address, the keys, the duration and the seed are set for each run.
    pub load: load::Options,
    /// Each figure becomes one line of the table.
    pub figures: &'static [Figure],
    /// Whether the load only reads, and must find everything that it asks for.
    pub reads: bool,
}

impl Row {
    fn new(suite: Suite, id: &str, title: &str, load: load::Options) -> Self {
        Self {
            suite,
            id: id.to_owned(),
            title: title.to_owned(),
            load,
            figures: &[Figure::Rate],
            reads: false,
        }
    }

    fn reading(self) -> Self {
        Self { reads: true, ..self }
    }

    /// A run lasts this many times `--seconds`. Percentiles need more samples than rates.
    pub fn times(&self) -> f64 {
        if self.figures == [Figure::Rate] { 1.0 } else { 2.0 }
    }
}

/// A closed loop of these commands, with equal weights.
pub fn closed_loop(pipeline: u32, commands: &[&str]) -> load::Options {
    load::Options {
        command: commands.iter().map(|&command| command.to_owned()).collect(),
        pipeline,
        cpus: Some(Cpus(vec![CLIENT_CPU])),
        progress: Progress::Never,
        password: None,
        ..load::Options::default()
    }
}

/// The template of a 128-byte value. Half of it is random, so that it compresses like real data.
pub fn value() -> String {
    "__random__".repeat(4) + &"v".repeat(64)
}

/// A 128-byte member that starts with `name`, which expands to 16 bytes.
pub fn member(name: &str) -> String {
    name.to_owned() + &"m".repeat(112)
}

fn string_rows() -> Vec<Row> {
    let gets = |pipeline| closed_loop(pipeline, &["GET __key__"]);
    let get = |p| Row::new(Suite::Headline, &format!("get-p{p}"), &format!("GET, P{p}"), gets(p)).reading();
    let set = |p| {
        let load = closed_loop(p, &[&format!("SET __key__ {}", value())]);
        Row::new(Suite::Headline, &format!("set-p{p}"), &format!("Durable SET, P{p}"), load)
    };
    let ycsb = load::Options { preset: Some(Preset::A), rate: Some(5_000.0), ..closed_loop(1, &[]) };
    let ycsb = Row::new(Suite::Headline, "ycsb-a", "YCSB A at 5,000/s", ycsb);
    // The SET rows come last, because they leave flushes and compactions behind.
    vec![
        get(1),
        get(16),
        get(64),
        Row { figures: &[Figure::P50, Figure::P99], ..ycsb },
        set(1),
        set(16),
        Row::new(Suite::Cache, "get-cached", "GET from the block cache, P16", gets(16)).reading(),
    ]
}

fn collection_rows(suite: Suite, id_prefix: &str, title_suffix: &str) -> Vec<Row> {
    let (value, existing, new) = (value(), member("__key__"), member("__random__"));
    let row = |id: &str, title: &str, commands: &[&str]| {
        let (id, title) = (format!("{id_prefix}{id}"), format!("{title}, P16{title_suffix}"));
        Row::new(suite, &id, &title, closed_loop(16, commands))
    };
    vec![
        row("hget", "HGET", &["HGET h:__prefix__ __key__"]).reading(),
        row("sismember", "SISMEMBER", &[&format!("SISMEMBER s:__prefix__ {existing}")]).reading(),
        row("zscore", "ZSCORE", &[&format!("ZSCORE z:__prefix__ {existing}")]).reading(),
        row("lrange", "LRANGE of 100", &["LRANGE l:__prefix__ 0 99"]).reading(),
        row("hset", "HSET", &[&format!("HSET h:__prefix__ __key__ {value}")]),
        row("lpush-rpop", "LPUSH + RPOP", &[&format!("LPUSH l:__prefix__ {value}"), "RPOP l:__prefix__"]),
        row("sadd", "SADD", &[&format!("SADD s:__prefix__ {new}")]),
        row("zadd", "ZADD", &[&format!("ZADD z:__prefix__ __random__ {existing}")]),
        row("xadd", "XADD", &[&format!("XADD x:__prefix__ * f {value}")]),
    ]
}

fn other_rows() -> Vec<Row> {
    let transfer = |id: &str, title| {
        Row::new(
            Suite::Postgres,
            id,
            title,
            load::Options { mix: Some(id.to_owned()), ..closed_loop(1, &[]) },
        )
    };
    let cluster = |name: &str, operation, connections| {
        let load = load::Options { operation, connections, value_bytes: 256, ..closed_loop(1, &[]) };
        let title = format!("Three nodes, {name}, {connections} clients");
        let row = Row::new(Suite::Etcd, &format!("etcd-{name}-{connections}"), &title, load);
        Row { figures: &[Figure::Rate, Figure::P99], ..row }
    };
    let skewed =
        load::Options { distribution: Some(Distribution::Zipfian), ..closed_loop(16, &["GET __key__"]) };
    vec![
        transfer("transfer", "Two-key transfer, uniform keys"),
        transfer("hot-transfer", "Two-key transfer, one hot key"),
        cluster("put", Operation::Set, 64),
        cluster("put", Operation::Set, 256),
        cluster("get", Operation::Get, 64),
        Row::new(Suite::Growth, "get-10m", "Skewed GET, P16, 10 times the keys in 1 GiB", skewed).reading(),
    ]
}

/// All rows, in the order in which they run.
fn all() -> Vec<Row> {
    let in_memory = collection_rows(Suite::Collections, "", "");
    let on_disk = collection_rows(Suite::Kvrocks, "kvrocks-", ", larger than memory");
    [string_rows(), in_memory, on_disk, other_rows()].concat()
}

/// The rows that `names` select, by suite or by id. No names select all rows.
pub fn select(names: &[String]) -> Result<Vec<Row>, String> {
    let selects = |name: &String, row: &Row| *name == row.id || name == row.suite.name();
    let mut rows = all();
    if let Some(name) = names.iter().find(|name| !rows.iter().any(|row| selects(name, row))) {
        return Err(format!("unknown row or suite {name:?}\n\n{}", help()));
    }
    rows.retain(|row| names.is_empty() || names.iter().any(|name| selects(name, row)));
    Ok(rows)
}

/// Lists the suites with their rows.
pub fn help() -> String {
    let mut text = "Suites and their rows:".to_owned();
    for rows in all().chunk_by(|a, b| a.suite == b.suite) {
        let mut suite = rows[0].suite.name();
        for line in rows.chunks(5) {
            let ids: Vec<&str> = line.iter().map(|row| row.id.as_str()).collect();
            let _ = write!(text, "\n  {:<13}{}", std::mem::take(&mut suite), ids.join(" "));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(names: &[&str]) -> Result<Vec<String>, String> {
        let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        Ok(select(&names)?.into_iter().map(|row| row.id).collect())
    }

    #[test]
    fn rows_are_selected_by_id_or_suite_and_keep_their_order() {
        assert_eq!(ids(&["postgres", "hget", "transfer"]).unwrap(), ["hget", "transfer", "hot-transfer"]);
        let error = ids(&["headline", "get"]).unwrap_err();
        assert!(error.contains("\"get\"") && error.contains("get-p16"), "{error}");
    }

    #[test]
    fn every_row_has_a_valid_load_and_a_unique_id() {
        for row in select(&[]).unwrap() {
            row.load.check().unwrap_or_else(|error| panic!("{}: {error}", row.id));
            assert_eq!(ids(&[&row.id]).unwrap(), [row.id]);
        }
    }
}
