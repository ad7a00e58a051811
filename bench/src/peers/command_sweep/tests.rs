//! Checks the workloads against the command table and against real servers. Nothing here is timed.

use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;

use super::data::Data;
use super::shape::Shape;
use super::workloads::{BY_DATA, UNTIMED, commands_without_workload};
use super::*;
use crate::compare::server::Server;
use crate::load::mix::Choice;
use crate::peers::rows::Row;
use crate::peers::side::Client;
use crate::peers::suites::quoted;
use crate::peers::table::{Figure, Run};

/// The workloads in which a command that has done its work may reply with 0.
const MAY_REPLY_ZERO: &[&str] = &[
    "object idletime",
    "getbit",
    "setbit",
    "pfadd known",
    "hset",
    "pipeline session",
    "lpos",
    "zrank",
    "pipeline leaderboard",
    "zadd update",
    "geoadd",
    "xgroup createconsumer",
    "xgroup delconsumer",
    "json.toggle",
    "bf.add known",
];

fn named(name: &str, seed: u32) -> Result<Vec<Case>, String> {
    select(&[name.to_owned()], seed)
}

#[test]
fn every_data_command_has_a_workload_or_a_reason() {
    let missing = BTreeSet::from_iter(commands_without_workload());
    let excused = UNTIMED.iter().flat_map(|&(names, _)| names).map(|&name| name.to_owned()).collect();
    let unexplained: Vec<_> = missing.difference(&excused).collect();
    assert!(unexplained.is_empty(), "add a workload, or a reason to UNTIMED, for {unexplained:?}");
    assert_eq!(excused, missing, "UNTIMED lists a command that needs no reason");
}

#[test]
fn every_workload_sends_the_command_that_it_is_named_after() {
    let mut names = BTreeSet::new();
    for workload in BY_DATA.iter().flat_map(|&(_, workloads)| workloads) {
        let (name, commands) = (workload.name, workload.commands());
        assert!(names.insert(name), "two workloads are named {name}");
        assert!(
            commands.iter().all(|command| pinion_command::lookup(command.as_bytes()).is_some()),
            "{name}"
        );
        match workload.spec() {
            Some(spec) => assert!(commands.iter().any(|command| command == spec.name), "{name}"),
            None => assert!(name.starts_with("pipeline "), "{name} is not in the command table"),
        }
    }
}

#[test]
fn a_name_selects_a_family_a_command_or_one_size() {
    let ids = |name| Vec::from_iter(named(name, 1).unwrap().iter().map(Case::id));
    assert_eq!(
        ids("sweep/hash/hget"),
        ["small", "medium", "large"].map(|size| format!("sweep/hash/hget/{size}"))
    );
    assert_eq!(ids("sweep/pipeline/cache/large"), ["sweep/pipeline/cache/large"]);
    assert!(ids("sweep/set").contains(&"sweep/set/spop/small".to_owned()));
    assert_eq!(ids("sweep").len(), all(1).len());
    assert!(named("sweep/hget", 1).unwrap_err().contains("hash, hyperloglog"));
}

#[test]
fn the_seed_determines_a_case_whatever_else_is_selected() {
    let alone = named("sweep/list/lrange", 5).unwrap();
    assert!(alone.iter().all(|case| all(5).contains(case)));
    let draws: Vec<Case> =
        (0..10).map(|seed| named("sweep/list/lindex/large", seed).unwrap().remove(0)).collect();
    let distinct = |of: fn(&Case) -> u64| draws.iter().map(of).collect::<BTreeSet<_>>().len();
    assert!(distinct(|case| case.shape.elements.unwrap()) > 3 && distinct(|case| case.shape.keys) > 3);
    assert!(distinct(|case| case.pipeline.into()) > 3);
}

#[test]
fn a_slow_case_loses_connections_before_pipeline_depth() {
    let mut case = tiny(named("sweep/string/get", 1).unwrap().remove(0));
    case.pipeline = 16;
    let mut row = case.row();
    let limited = [u32::MAX, 50, 5, 0].map(|in_flight| {
        case.limit(&mut row, in_flight);
        (row.load.connections, row.load.pipeline)
    });
    assert_eq!(limited, [(20, 16), (3, 16), (1, 5), (1, 1)]);
}

#[test]
fn renamed_keys_move_to_another_group() {
    let group = |key: &str| pinion_state::Slot::of(key.as_bytes()).0 / 4_096;
    let template = named("sweep/generic/rename", 1).unwrap()[0].workload.template;
    for key in (0..100).map(|key| format!("key:{key:012}")) {
        let target = template.split(' ').nth(2).unwrap().replace("<key>", &key);
        assert_ne!(group(&key), group(&target));
    }
}

#[test]
fn the_report_puts_the_worst_first_and_counts_only_comparable_rows() {
    let mut report = Report::default();
    let mut add = |name: &str, result: Result<Option<f64>, &str>| {
        let case = tiny(named(name, 1).unwrap().remove(0));
        let side = |name: &str, cpu_micros| (name.to_owned(), vec![Run::without_latencies(1.0, cpu_micros)]);
        let sides = |micros| vec![side("Pinion", micros), side("slow", 9.0), side("fast", 4.0)];
        let outcome = |micros| Outcome::new(&case.row(), Figure::RatePerCpu, sides(micros));
        report.add(&case, result.map(|micros| micros.map(outcome)).map_err(str::to_owned));
    };
    add("sweep/string/get", Ok(Some(0.5)));
    add("sweep/hash/hget", Ok(Some(8.0)));
    add("sweep/hash/hset", Err("WRONGTYPE"));
    add("sweep/generic/rename", Ok(Some(800.0)));
    add("sweep/json/json.get", Ok(None));
    let text = report.text();
    let order = ["hash/hget", "string/get", "pointer", "generic/rename", "commands: json.get"];
    assert!(order.map(|part| text.find(part).unwrap()).is_sorted(), "{text}");
    assert!(text.contains("| All | 2 of 3 | 2.00 | 0.50: sweep/hash/hget/small: HGET;"), "{text}");
    assert!(text.contains("| 0.0050 (0.0050–0.0050) |"), "{text}");
    assert_eq!(report.failures().unwrap(), "sweep/hash/hset/small (HSET) failed: WRONGTYPE");
}

fn tiny(mut case: Case) -> Case {
    case.shape = Shape { keys: 3, elements: case.shape.elements.map(|_| 12), bytes: 24 };
    (case.count, case.pipeline, case.expansions) = (3, 3, 8);
    case
}

fn side(line: &str) -> Side {
    let servers = vec![Server::new(line, "the server", &[], None).unwrap()];
    Side { name: "the server".to_owned(), servers, client: Client::Resp, keys: 3, is_pinned: false }
}

/// Sends one operation of `row`, and returns its replies.
fn replies(side: &Side, row: &Row) -> Vec<Value> {
    let mut load = row.load.clone();
    load.keys = side.keys;
    side.load_script(row, &mut load).unwrap();
    let (value, mut request) = (vec![b'v'; load.value_bytes], Vec::new());
    let choice = Choice { value_bytes: value.len() as u32, ..Choice::default() };
    let count = load.mix().unwrap().write(choice, false, &value, &mut request);
    let mut socket = TcpStream::connect(&side.servers[0].address).unwrap();
    socket.write_all(&request).unwrap();
    (0..count).map(|_| Value::read(&mut socket).unwrap()).collect()
}

/// Whether a reply shows that its command found nothing to read or to change.
fn is_empty(reply: &Value, may_be_zero: bool) -> bool {
    match reply {
        Value::Nil | Value::Error(_) | Value::Number(-2..0) => true,
        Value::Number(number) => *number == 0 && !may_be_zero,
        Value::Text(text) => text.is_empty(),
        Value::List(items) => items.iter().all(|item| is_empty(item, may_be_zero)),
    }
}

/// Runs a case once alone and then concurrently.
fn check(side: &Side, case: &Case) -> Result<(), String> {
    let mut row = case.row();
    let replies = replies(side, &row);
    if replies.iter().any(|reply| is_empty(reply, MAY_REPLY_ZERO.contains(&case.workload.name))) {
        return Err(format!("a command did no work: {replies:?}"));
    }
    case.limit(&mut row, 3 * case.pipeline);
    row.load.requests = Some(30);
    side.run(&row, 1.0, 2)?;
    case.data.check_size(side, case.shape)?;
    // Each key may have a few companions, such as its result.
    let keys = side.servers[0].say("DBSIZE", &[])?.number().unwrap().unsigned_abs();
    if keys > 4 * side.keys { Err(format!("the server has {keys} keys")) } else { Ok(()) }
}

/// Checks every workload that the server supports. Returns the names of the others.
fn check_all(side: &Side) -> Vec<&'static str> {
    let commands = commands_of(side).unwrap();
    let cases = all(1).into_iter().filter(|case| case.size == Size::Small).map(tiny);
    let (cases, skipped): (Vec<_>, Vec<_>) = cases.partition(|case| case.is_supported_by(&commands));
    let mut failures = Vec::new();
    for cases in cases.chunk_by(|a, b| a.data == b.data) {
        side.servers[0].say("FLUSHALL", &[]).unwrap();
        cases[0].data.fill(side, cases[0].shape).unwrap_or_else(|e| panic!("{:?}: {e}", cases[0].data));
        for case in cases {
            failures.extend(check(side, case).err().map(|e| format!("{}: {e}", case.workload.name)));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    skipped.iter().map(|case| case.workload.name).collect()
}

#[test]
#[ignore = "long: it sends every workload to a server"]
fn every_workload_does_work_on_pinion_and_keeps_the_size() {
    // The test binary is in a directory below the programs.
    let this = std::env::current_exe().unwrap();
    let Some(pinion) = this.ancestors().map(|dir| dir.join("pinion")).find(|path| path.is_file()) else {
        return pinion_testkit::skip::not_run("pinion is not built. Run `cargo test --workspace`");
    };
    let flags = "--port {port} --data-dir {dir}/data --memory 256MiB --groups 4";
    let skipped = check_all(&side(&format!("{} {flags}", quoted(&pinion))));
    assert!(skipped.is_empty(), "{skipped:?}");
}

fn redis() -> Option<Side> {
    if Command::new("redis-server").arg("--version").output().is_err() {
        pinion_testkit::skip::not_run("needs redis-server. On Debian: apt-get install redis-server");
        return None;
    }
    Some(side("redis-server --port {port} --bind 127.0.0.1 --dir {dir} --save ''"))
}

#[test]
#[ignore = "long: it sends every workload to a server"]
fn every_workload_does_work_on_redis_or_is_skipped() {
    let Some(side) = redis() else { return };
    let skipped = check_all(&side);
    say(format_args!("skipped: {skipped:?}"));
    assert!(!skipped.contains(&"get") && !skipped.contains(&"xdel"), "{skipped:?}");
}

#[test]
fn a_changed_size_and_an_error_inside_a_transaction_are_failures() {
    let Some(side) = redis() else { return };
    let case = tiny(all(1).into_iter().find(|case| case.workload.name == "multi capped list").unwrap());
    Data::Lists.fill(&side, case.shape).unwrap();
    side.servers[0].say("LPOP key:000000000001 5", &[]).unwrap();
    assert!(Data::Lists.check_size(&side, case.shape).unwrap_err().contains("is 7, not 12"));
    Data::Strings.fill(&side, Shape { elements: None, ..case.shape }).unwrap();
    assert!(side.run(&case.row(), 0.01, 2).unwrap_err().contains("WRONGTYPE"));
}
