//! The rows that compare one node with a variant of itself: another setting, or other data.

use super::rows::{Row, Suite, closed_loop, value};
use super::side::Side;
use super::suites::{Starter, flush, prepared};
use crate::load::{self, Operation};

const APPLY: Suite = Suite::Standalone("apply");
const GROWN: Suite = Suite::Standalone("grown-collections");
/// Each PFMERGE reads this many sketches.
const SKETCHES: u32 = 32;
/// The elements of a sketch, which make it dense, and of a list to sort.
const HEAVY_ELEMENTS: u32 = 5_000;

pub fn rows() -> Vec<Row> {
    let sketches: Vec<String> = (1..=SKETCHES).map(|sketch| format!("__key__:{sketch}")).collect();
    vec![
        overlapped_reads_row(),
        offloading_row("PFMERGE", &format!("PFMERGE __key__:merged {}", sketches.join(" "))),
        offloading_row("SORT", "SORT __key__:list STORE __key__:sorted"),
        aged_list_row(),
        rank_row(),
        tracking_row(1),
        tracking_row(16),
    ]
}

/// With the default `--keys`, the data is several times as large as the cache.
fn overlapped_reads_row() -> Row {
    let load = closed_loop(16, &["SETRANGE __key__ 10 x"]);
    let row = Row::new(APPLY, "apply-reads", "SETRANGE of uncached keys, P16", load);
    row.filled_by(&format!("SET __key__ {}", value())).started_by(|starter, row| {
        let start = |parallelism| {
            let flag = format!("--apply-parallelism {parallelism}");
            let (name, flags) = (format!("Pinion with {flag}"), format!("--memory 128MiB {flag}"));
            prepared(starter.without_scheduler(&name, &["0"], &flags)?, |side| {
                side.fill(row)?;
                flush(side)
            })
        };
        [64, 1].into_iter().map(start).collect()
    })
}

/// One group runs a heavy command, with and without an idle core that takes over its computation.
fn offloading_row(name: &str, command: &str) -> Row {
    let load = load::Options { connections: 32, ..closed_loop(1, &[command]) };
    let (id, title) = (format!("apply-{}", name.to_lowercase()), format!("{name} in one group, two cores"));
    Row { keys_divisor: 8_000, ..Row::new(APPLY, &id, &title, load) }.started_by(|starter, _| {
        let start = |(name, cores)| {
            prepared(starter.without_scheduler(name, &[cores], "--memory 2GiB")?, fill_heavy_keys)
        };
        [("Pinion", "0,1"), ("Pinion with one core", "0")].into_iter().map(start).collect()
    })
}

fn fill_heavy_keys(side: &Side) -> Result<(), String> {
    let mut numbers: Vec<String> = (0..HEAVY_ELEMENTS).map(|number| number.to_string()).collect();
    fastrand::Rng::with_seed(1).shuffle(&mut numbers);
    for command in ["PFADD sketch", "RPUSH list"] {
        side.servers[0].say(&format!("{command} {}", numbers.join(" ")), &[])?;
    }
    let sketches = (1..=SKETCHES).map(|sketch| format!("COPY sketch __key__:{sketch}"));
    for copy in sketches.chain(["COPY list __key__:list".to_owned()]) {
        side.load_every_key(closed_loop(1, &[&copy]))?;
    }
    side.settle()
}

/// A list that has had 10 times `--keys` pops, beside a new one.
fn aged_list_row() -> Row {
    let row =
        Row::new(GROWN, "rpop-aged", "RPOP from a much used list, P16", closed_loop(16, &["RPOP queue"]));
    let row = Row { pops: true, keys_divisor: 10, ..row.filled_by(&format!("LPUSH queue {}", value())) };
    row.reading().started_by(|starter, row| {
        let start = |(name, rounds)| {
            prepared(one_core(starter, name, "--memory 1GiB")?, |side| {
                // This backlog keeps the list from being deleted.
                side.fill(row)?;
                for _ in 0..rounds {
                    side.fill(row)?;
                    side.load_every_key(row.load.clone())?;
                }
                side.settle()
            })
        };
        [("Pinion", 100), ("a new list", 0)].into_iter().map(start).collect()
    })
}

/// A sorted set of `--keys` members, beside one of 1,000.
fn rank_row() -> Row {
    let load = closed_loop(16, &["ZRANK ranks __key__"]);
    let row = Row::new(GROWN, "zrank-large", "ZRANK in a large sorted set, P16", load);
    row.filled_by("ZADD ranks __random__ __key__").reading().started_by(|starter, row| {
        let start = |(name, members)| {
            let mut side = one_core(starter, name, "--memory 4GiB")?;
            side.keys = members;
            prepared(side, |side| side.fill(row).and_then(|()| side.settle()))
        };
        [("Pinion", starter.keys), ("1,000 members", 1_000)].into_iter().map(start).collect()
    })
}

/// One server runs both settings, because two servers differ by more than the cost of tracking.
fn tracking_row(pipeline: u32) -> Row {
    let load = load::Options { operation: Operation::Set, ..closed_loop(pipeline, &[]) };
    let (id, title) = (format!("tracking-p{pipeline}"), format!("SET with latency tracking, P{pipeline}"));
    let row = |setting: &str| Row {
        argument: setting.to_owned(),
        run: Some(|side, row, flags| {
            side.servers[0].say(&format!("CONFIG SET latency-tracking {}", row.argument), &[])?;
            side.run_resp(row, flags)
        }),
        ..Row::new(Suite::Standalone("tracking"), &id, &title, load.clone())
    };
    row("yes")
        .compared_with("without", row("no"))
        .started_by(|starter, _| Ok(vec![one_core(starter, "Pinion", "--memory 4GiB")?]))
}

fn one_core(starter: &Starter<'_>, name: &str, flags: &str) -> Result<Side, String> {
    starter.pinion(name, &starter.programs.pinion, flags)
}
