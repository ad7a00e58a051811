//! The rows of the comparison, and the load of each.

use std::fmt::Write as _;
use std::sync::LazyLock;

use super::programs::Peer;
use super::scoreboard::{self, Family, VALUE};
use super::side::Side;
use super::suites::Starter;
use super::table::{Figure, Run};
use super::{engines, order, ranges, variants};
use crate::load::keys::Distribution;
use crate::load::options::Preset;
use crate::load::{self, Operation, Progress};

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
    Groups,
    Scoreboard(Family),
    Sustained,
    Bullmq,
    Bystanders,
    Replicated,
    Order,
    /// Every data command. [`super::command_sweep`] draws these rows from a seed.
    Sweep,
    /// Rows that start their own servers, and compare Pinion with itself.
    Standalone(&'static str),
    /// Rows that compare a component with another library. They run only if they are named.
    Engines(&'static str),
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
            Self::Groups => "groups",
            Self::Scoreboard(Family::Strings) => "scoreboard/strings",
            Self::Scoreboard(Family::SeveralKeys) => "scoreboard/several-keys",
            Self::Scoreboard(Family::Scripts) => "scoreboard/scripts",
            Self::Scoreboard(Family::Collections) => "scoreboard/collections",
            Self::Sustained => "sustained",
            Self::Bullmq => "bullmq",
            Self::Bystanders => "bystanders",
            Self::Replicated => "replicated",
            Self::Order => "order",
            Self::Sweep => "sweep",
            Self::Standalone(name) | Self::Engines(name) => name,
        }
    }

    pub const fn peers(self) -> &'static [Peer] {
        match self {
            Self::Headline
            | Self::Cache
            | Self::Collections
            | Self::Scoreboard(_)
            | Self::Sustained
            | Self::Sweep
            | Self::Bullmq => &[Peer::Valkey, Peer::Redis],
            Self::Kvrocks => &[Peer::Kvrocks],
            Self::Postgres => &[Peer::Postgres],
            Self::Etcd => &[Peer::Etcd],
            Self::Growth
            | Self::Groups
            | Self::Bystanders
            | Self::Replicated
            | Self::Order
            | Self::Standalone(_)
            | Self::Engines(_) => &[],
        }
    }

    pub const fn is_scoreboard(self) -> bool {
        matches!(self, Self::Scoreboard(_))
    }
}

/// Starts and fills the sides of a row. Pinion comes first.
pub type StartFn = fn(&Starter<'_>, &Row) -> Result<Vec<Side>, String>;
/// Measures one run. It gets the row's load with the duration and the seed of that run.
pub type RunFn = fn(&Side, &Row, load::Options) -> Result<Run, String>;

/// One load on the servers of a suite.
#[derive(Clone, Debug)]
pub struct Row {
    pub suite: Suite,
    /// The name that selects it.
    pub id: String,
    pub title: String,
    /// The address, the CPU, the keys, the duration and the seed are set for each run.
    pub load: load::Options,
    /// Each figure becomes one line of the table.
    pub figures: &'static [Figure],
    /// Whether the load must find everything that it asks for.
    pub reads: bool,
    /// A command that is sent once for every key, before the first run on new servers.
    pub fill: Option<String>,
    /// A row with large values divides `--keys` by this.
    pub keys_divisor: u64,
    /// Whether the load removes elements. Before each run, `fill` adds as many as the run removes.
    pub pops: bool,
    /// The Lua script whose digest replaces `__sha__` in the load.
    pub script: Option<&'static str>,
    /// A mix that 50 more connections send during a run.
    pub background: Option<&'static str>,
    /// In a suite without peers, the load on the same servers that this row is compared with.
    pub baseline: Option<Box<Self>>,
    /// A load that directly follows each run, and is compared with the same baseline.
    pub sequel: Option<Box<Self>>,
    /// Replaces the servers of the suite.
    pub start: Option<StartFn>,
    /// Replaces the usual run of the side's client.
    pub run: Option<RunFn>,
    /// A parameter of `start` and `run`.
    pub argument: String,
    /// Replaces the default of [`Row::times`].
    pub times: Option<f64>,
}

impl Row {
    pub fn new(suite: Suite, id: &str, title: &str, load: load::Options) -> Self {
        Self {
            suite,
            id: id.to_owned(),
            title: title.to_owned(),
            load,
            figures: &[Figure::Rate],
            reads: false,
            fill: None,
            keys_divisor: 1,
            pops: false,
            script: None,
            background: None,
            baseline: None,
            sequel: None,
            start: None,
            run: None,
            argument: String::new(),
            times: None,
        }
    }

    pub fn filled_by(self, command: &str) -> Self {
        Self { fill: Some(command.to_owned()), ..self }
    }

    pub fn started_by(self, start: StartFn) -> Self {
        Self { start: Some(start), ..self }
    }

    pub fn compared_with(self, title: &str, baseline: Self) -> Self {
        Self { baseline: Some(Box::new(Self { title: title.to_owned(), ..baseline })), ..self }
    }

    pub fn reading(self) -> Self {
        Self { reads: true, ..self }
    }

    /// A run lasts this many times `--seconds`. Percentiles need more samples than rates.
    pub fn times(&self) -> f64 {
        self.times.unwrap_or(match (self.suite, self.figures) {
            (Suite::Sustained, _) => 30.0,
            (_, [Figure::Rate | Figure::RatePerCpu | Figure::Cpu]) => 1.0,
            _ => 2.0,
        })
    }
}

/// A closed loop of these commands, with equal weights.
pub fn closed_loop(pipeline: u32, commands: &[&str]) -> load::Options {
    // Computing the defaults parses a command line, and every start of the program lists all rows.
    static DEFAULTS: LazyLock<load::Options> = LazyLock::new(load::Options::default);
    load::Options {
        command: commands.iter().map(|&command| command.to_owned()).collect(),
        pipeline,
        progress: Progress::Never,
        password: None,
        ..DEFAULTS.clone()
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
        set(64),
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

fn groups_row() -> Row {
    let set = format!("SET __key__ {VALUE}");
    let load = closed_loop(16, &[&set]);
    Row::new(Suite::Groups, "set-256-groups", "SET, P16, 256 groups on one core", load).filled_by(&set)
}

fn sustained_row() -> Row {
    let set = format!("SET __key__ {VALUE}");
    let row = Row::new(Suite::Sustained, "set-sustained", "Sustained SET, P16", closed_loop(16, &[&set]));
    Row { figures: &[Figure::Rate, Figure::P999], ..row.filled_by(&set) }
}

fn bystander_rows() -> Vec<Row> {
    let row = |id, title, rate, baseline_title, background| {
        let load = load::Options { operation: Operation::Set, rate, ..closed_loop(1, &[]) };
        let sets = Row::new(Suite::Bystanders, id, &format!("{title} beside hot-key transfers"), load);
        let baseline = Row { background, ..sets.clone() };
        Row { background: Some("hot-transfer"), ..sets }.compared_with(baseline_title, baseline)
    };
    let paced = row("bystander-latency", "SET at 5,000/s", Some(5_000.0), "alone", None);
    vec![
        row("bystander-rate", "SET", None, "alone", None),
        row("bystander-share", "SET", None, "beside other SETs", Some("set")),
        Row { figures: &[Figure::P50, Figure::P99], ..paced },
    ]
}

fn replicated_row() -> Row {
    // The rate is so low that a request rarely waits for the previous one.
    let row = |load| {
        let load = load::Options { connections: 1, rate: Some(100.0), ..load };
        Row::new(Suite::Replicated, "queue-latency", "Three nodes, one client's queue script", load)
    };
    let (queue, set) = (scoreboard::queue(), row(closed_loop(1, &[&format!("SET __key__ {VALUE}")])));
    Row { script: queue.script, figures: &[Figure::P50], ..row(queue.load) }.compared_with("its SET", set)
}

/// All rows, in the order in which they run.
fn all() -> Vec<Row> {
    let in_memory = collection_rows(Suite::Collections, "", "");
    let on_disk = collection_rows(Suite::Kvrocks, "kvrocks-", ", larger than memory");
    let mut rows = [string_rows(), in_memory, on_disk, other_rows()].concat();
    rows.push(groups_row());
    rows.extend(Family::ALL.into_iter().flat_map(Family::rows));
    rows.push(sustained_row());
    rows.push(Row::new(Suite::Bullmq, "empty-jobs", "BullMQ, empty jobs", closed_loop(1, &[])));
    rows.extend(bystander_rows());
    rows.push(replicated_row());
    rows.extend([order::rows(), ranges::rows(), variants::rows(), engines::rows()].concat());
    rows
}

/// The rows that `names` select, by suite, by id or as `scoreboard`. No names select all rows
/// except those on other libraries.
pub fn select(names: &[String]) -> Result<Vec<Row>, String> {
    let selects = |name: &String, row: &Row| {
        *name == row.id || name == row.suite.name() || (name == "scoreboard" && row.suite.is_scoreboard())
    };
    let mut rows = all();
    if let Some(name) = names.iter().find(|name| !rows.iter().any(|row| selects(name, row))) {
        return Err(format!("unknown row or suite {name:?}\n\n{}", help()));
    }
    let is_default = |row: &Row| names.is_empty() && !matches!(row.suite, Suite::Engines(_));
    rows.retain(|row| is_default(row) || names.iter().any(|name| selects(name, row)));
    Ok(rows)
}

/// Lists the suites with their rows.
pub fn help() -> String {
    let mut text = "Suites and their rows:".to_owned();
    for rows in all().chunk_by(|a, b| a.suite == b.suite) {
        let mut suite = rows[0].suite.name();
        for line in rows.chunks(4) {
            let ids: Vec<&str> = line.iter().filter_map(|row| row.id.rsplit('/').next()).collect();
            let _ = write!(text, "\n  {:<25}{}", std::mem::take(&mut suite), ids.join(" "));
        }
    }
    text + "\n\n`scoreboard` selects its four families. Name one of their rows like scoreboard/scripts/queue.\n\
        `rocksdb`, `fjall`, `raft-engine` and `echo` run only if they are named. Name a row like fjall/overwrite.\n\
        `cores` measures one node with 1, 2, 4 and more cores. It runs only if it is named, and alone.\n\
        `sweep` times every data command. It also runs alone. Name a part like sweep/hash, sweep/hash/hget or\n\
        sweep/hash/hget/large."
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
        let count = |name| ids(&[name]).unwrap().len();
        assert_eq!(["scoreboard", "scoreboard/collections", "collections"].map(count), [29, 14, 9]);
        assert!(ids(&[]).unwrap().iter().all(|id| !id.starts_with("rocksdb")));
        let error = ids(&["headline", "get"]).unwrap_err();
        assert!(error.contains("\"get\"") && error.contains("get-p16"), "{error}");
    }

    #[test]
    fn every_row_has_a_valid_load_and_a_unique_id() {
        for row in all() {
            row.load.check().unwrap_or_else(|error| panic!("{}: {error}", row.id));
            assert_eq!(ids(&[&row.id]).unwrap(), [row.id]);
        }
    }
}
