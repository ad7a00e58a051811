//! `pinionctl recover` and `pinionctl reset-time` with real servers.
#![expect(unsafe_code, reason = "opens a pseudo-terminal")]

use std::fs::File;
use std::io::Write as _;
use std::os::fd::FromRawFd as _;
use std::process::{Command, Stdio};
use std::time::SystemTime;

use pinion_protocol::resp::reply::Value;
use pinion_server_testkit::{Cluster, NodeOptions};
use pinion_testkit::disk::Pattern;
use pinion_tools::client::Client;
use pinion_tools::cluster::nodes::Options;
use pinion_tools::cluster::survey::within;
use pinion_tools::faults::site::{START, Site};
use pinion_tools::process::{Running, Server, free_port};

use crate::discard::contents;
use crate::{built, oracle};

const KEYS: usize = 20;

/// What `pinionctl` prints: as an error if it fails.
fn pinionctl_with(input: Stdio, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(env!("CARGO_BIN_EXE_pinionctl")).args(arguments).stdin(input).output();
    let output = output.expect("it is built");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn pinionctl(arguments: &[&str]) -> Result<String, String> {
    pinionctl_with(Stdio::null(), arguments)
}

/// Runs `pinionctl` at a terminal at which `line` is typed.
fn pinionctl_typing(line: &str, arguments: &[&str]) -> Result<String, String> {
    let (mut keyboard, mut terminal, null) = (0, 0, std::ptr::null_mut::<u8>());
    // SAFETY: `openpty` writes two new descriptors, which nothing else owns, and accepts null for the rest.
    let (mut keyboard, terminal) = unsafe {
        assert_eq!(
            libc::openpty(&raw mut keyboard, &raw mut terminal, null.cast(), null.cast(), null.cast()),
            0
        );
        (File::from_raw_fd(keyboard), File::from_raw_fd(terminal))
    };
    writeln!(keyboard, "{line}").expect("the terminal takes a line");
    pinionctl_with(terminal.into(), arguments)
}

#[track_caller]
fn assert_contains(text: &str, words: &str) {
    assert!(text.contains(words), "{words:?} is missing in: {text}");
}

/// Sends a command until it is not refused.
fn call(client: &mut Client, line: &str) -> String {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let attempt = || match client.call(&words).expect("it answers") {
        Value::Error(text) => Err(text),
        Value::Int(number) => Ok(number.to_string()),
        reply => Ok(reply.text().unwrap_or_default()),
    };
    within(START.as_secs(), attempt).expect("it succeeds in the end")
}

fn start(site: &Site, nodes: &[usize], more: &[&str]) -> Vec<Running> {
    let more: Vec<String> = more.iter().map(ToString::to_string).collect();
    let mut running: Vec<_> = nodes.iter().map(|&node| site.start(node, &more).expect("it starts")).collect();
    nodes.iter().zip(&mut running).for_each(|(&node, it)| site.wait_for(node, it).expect("it serves"));
    running
}

/// Checks that every key has the value `from`, and sets it to `to`.
fn replace_all(site: &Site, node: usize, from: &str, to: &str) {
    let mut client = site.connect(node, START).expect("it serves");
    for key in 0..KEYS {
        assert_eq!(call(&mut client, &format!("GET key:{key}")), from);
        call(&mut client, &format!("SET key:{key} {to}"));
    }
}

fn wait_for_log(site: &Site, node: usize, words: &str) {
    let look = || {
        let log = std::fs::read_to_string(&site.servers[node].2).expect("it has a log");
        if log.contains(words) { Ok(()) } else { Err(log) }
    };
    within(START.as_secs(), look).unwrap_or_else(|log| panic!("{words:?} is missing {log}"));
}

fn kill(running: Vec<Running>) {
    running.into_iter().for_each(|server| server.kill().expect("it ran"));
}

/// M8, O7: the runbook for a lost majority, from the confirmation to three nodes again.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_cluster_is_recovered_from_one_node_and_grows_back() {
    let Some(program) = built::program("pinion") else { return };
    let (dir, port) = (oracle::fresh_dir("recover"), 12_000 + (std::process::id() % 64) as u16 * 200 + 90);
    let options =
        Options { nodes: 3, port, dir: dir.clone(), memory: "128MiB".into(), server: Some(program) };
    let site = Site::new(&options, None).expect("its directory can be made");
    let data = &site.servers[0].0.data_dir;
    let recover = ["recover", data.to_str().expect("text")];
    let recover_with = |more: &[&str]| pinionctl(&[&recover, more].concat());

    let mut running = start(&site, &[0, 1, 2], &[]);
    // Without the third node, every acknowledged write is on the survivor.
    kill(running.split_off(2));
    replace_all(&site, 0, "", "old");
    assert_contains(&recover_with(&["--yes"]).expect_err("it runs"), "in use by a server");
    kill(running);

    let before = contents(data);
    let plan = recover_with(&["--dry-run"]).expect("it has a plan");
    assert_contains(&plan, "Every write that did not reach this node");
    assert_contains(&plan, "The clock of this host shows 2");
    assert_contains(&plan, "a fast clock expires keys");
    assert_eq!(plan.lines().filter(|line| line.ends_with(" voter")).count(), 4, "{plan}");
    let plan = recover_with(&["--dry-run", "--empty-groups", "17,18"]).expect("it has a plan");
    assert_contains(&plan, "ALL KEYS in the slots 4096-12287.");
    assert_contains(
        &recover_with(&["--yes", "--empty-groups", "1"]).expect_err("no data"),
        "no data group 1",
    );
    assert_contains(&recover_with(&[]).expect_err("nobody confirms"), "Pass --yes");
    assert_contains(
        &pinionctl_typing("y", &recover).expect_err("that is not the word"),
        "nothing was changed",
    );
    assert!(contents(data) == before, "files changed without a confirmation");
    assert_contains(&pinionctl_typing("recover", &recover).expect("it is confirmed"), "Recovered:");
    assert_contains(&recover_with(&["--yes"]).expect("a rerun is harmless"), "already a single-node cluster");

    let survivor = start(&site, &[0], &[]);
    replace_all(&site, 0, "old", "new");
    wait_for_log(&site, 0, "this node is the only member");
    let former = start(&site, &[1, 2], &["--join", "yes"]);
    (0..3).for_each(|node| wait_for_log(&site, node, "belongs to another cluster"));
    replace_all(&site, 1, "old", "stray");
    replace_all(&site, 0, "new", "newer");
    kill(former);

    (1..3).for_each(|node| std::fs::remove_dir_all(&site.servers[node].0.data_dir).expect("it is there"));
    let joined = start(&site, &[1, 2], &["--join", "yes"]);
    let address = format!("127.0.0.1:{port}");
    within(START.as_secs(), || pinionctl(&["cluster", "status", "--address", &address]))
        .expect("it is whole");
    assert_contains(
        &pinionctl(&["reset-time", "--address", &address]).expect("it works"),
        "nothing was changed",
    );
    kill(survivor);
    replace_all(&site, 1, "newer", "last");
    kill(joined);
    let _ = std::fs::remove_dir_all(&dir);
}

/// An emptied group has forgotten the swap, so its database map differs from that of the others.
#[test]
fn transactions_work_after_a_swap_and_the_loss_of_a_group() {
    let Some(program) = built::program("pinion") else { return };
    let (dir, port) = (oracle::fresh_dir("recover-swapped"), free_port().expect("a port is free"));
    let arguments = ["--memory", "128MiB", "--groups", "4"].map(Into::into).into();
    let server = Server { program, data_dir: dir.join("data"), port, arguments };
    let cpu = pinion_runtime::pin::available()[0].to_string();
    let site = Site { servers: vec![(server, cpu, dir.join("log"))], network: None, disk: None };
    let mut running = start(&site, &[0], &[]);
    call(&mut site.connect(0, START).expect("it serves"), "SWAPDB 0 1");
    assert!(running.remove(0).stop(START).expect("it stops").success());
    let data = dir.join("data").display().to_string();
    pinionctl(&["recover", &data, "--empty-groups", "17", "--yes"]).expect("it recovers");

    let running = start(&site, &[0], &[]);
    replace_all(&site, 0, "", "plain");
    let mut client = site.connect(0, START).expect("it serves");
    let keys = (0..KEYS).map(|key| format!("key:{key}")).collect::<Vec<_>>();
    assert_eq!(call(&mut client, &format!("EXISTS {}", keys.join(" "))), KEYS.to_string());
    call(&mut client, &format!("MSET {} together", keys.join(" together ")));
    replace_all(&site, 0, "together", "swapped");
    call(&mut client, "SWAPDB 0 2");
    replace_all(&site, 0, "", "other");
    call(&mut client, "SWAPDB 2 0");
    replace_all(&site, 0, "swapped", "last");
    kill(running);
    let _ = std::fs::remove_dir_all(&dir);
}

/// T6, O7: the wrong start is simulated, because a test cannot set this machine's clock.
#[test]
fn a_server_that_was_started_a_day_ahead_is_reported_and_reset() {
    let Some(program) = built::program("pinion") else { return };
    let now = || SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970").as_secs();
    let mut options = NodeOptions::small(1, 2, 1);
    options.world.wall_ms = (now() + 86_400) * 1_000;
    let mut wrong = Cluster::start(vec![options]);
    wrong.run_until(2_000, |_| false);
    wrong.crash(0, Pattern::Everything);
    let (dir, image) = (oracle::fresh_dir("reset-time"), wrong.disk_mut(0).expect("it is down").image());
    for (path, _) in image.paths() {
        let file = dir.join("data").join(&path);
        std::fs::create_dir_all(file.parent().expect("a directory")).expect("it is made");
        std::fs::write(file, image.contents(&path).expect("it was listed")).expect("it is written");
    }

    let (port, arguments) = (free_port().expect("a port is free"), vec!["--memory".into(), "128MiB".into()]);
    let server = Server { program, data_dir: dir.join("data"), port, arguments };
    let cpu = pinion_runtime::pin::available()[0].to_string();
    let site = Site { servers: vec![(server, cpu, dir.join("log"))], network: None, disk: None };
    let running = start(&site, &[0], &[]);
    let (mut client, address) = (site.connect(0, START).expect("it serves"), format!("127.0.0.1:{port}"));
    let mut ttl_of_new_key = || {
        call(&mut client, &format!("SET s 1 EXAT {}", now() + 600));
        call(&mut client, "TTL s").parse::<i64>().expect("a number")
    };
    assert_eq!(ttl_of_new_key(), -2);
    wait_for_log(&site, 0, "ahead of the wall clock");
    let status = pinionctl(&["status", "--address", &address]).expect_err("the offset is a fault");
    assert_contains(&status, "run `pinionctl reset-time`");

    assert_contains(&pinionctl(&["reset-time", "--address", &address]).expect("it works"), "set back by 86");
    assert!((590..=601).contains(&ttl_of_new_key()));
    assert_contains(&pinionctl(&["status", "--address", &address]).expect("it is healthy"), "health   ok");
    kill(running);
    let _ = std::fs::remove_dir_all(&dir);
}
