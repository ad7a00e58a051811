//! Real processes that replicate: those of the demo, and others on a network that can be cut.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use pinion_protocol::resp::reply::Value;
use pinion_tools::cluster::nodes::Options;
use pinion_tools::cluster::survey::within;
use pinion_tools::faults::network::{DEVICE, Network};
use pinion_tools::faults::site::{START, Site};
use rustix::process::{Pid, Signal, kill_process};

use crate::{built, oracle};

/// Writes `value` to every key, until each is acknowledged.
fn write(site: &Site, node: usize, keys: &[String], value: &str) {
    let mut client = site.connect(node, START).expect("it serves");
    for key in keys {
        let command = [&b"SET"[..], key.as_bytes(), value.as_bytes()];
        while client.call(&command).expect("it answers") != Value::Simple("OK".into()) {}
    }
}

/// L1: a leader that is cut off and stands still, while others are elected and write, answers nothing old when it goes on: it has not heard of
/// them, and only its lease tells it.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_leader_that_stood_still_alone_answers_nothing_old() {
    let Some(program) = built::program("pinion") else { return };
    let network = match Network::make(3, 1) {
        Ok(network) => network,
        Err(error) => {
            return pinion_testkit::skip::not_run(&format!("cannot use {DEVICE}: {error}. Run it as root"));
        }
    };
    let dir = oracle::fresh_dir("alone");
    let options =
        Options { nodes: 3, port: 7000, dir: dir.clone(), memory: "128MiB".into(), server: Some(program) };
    let site = Site::new(&options, Some(network)).expect("its directory can be made");
    let mut running: Vec<_> = (0..3).map(|node| site.start(node, &[]).expect("it starts")).collect();
    running.iter_mut().enumerate().for_each(|(node, server)| site.wait_for(node, server).expect("it serves"));
    let keys: Vec<String> = (0..12).map(|key| format!("key:{key}")).collect();
    for (alone, server) in running.iter().enumerate() {
        write(&site, alone, &keys, &format!("before {alone}"));
        // Each key has a client of its own: those that others lead are answered late.
        let mut clients: Vec<_> =
            keys.iter().map(|_| site.connect(alone, START).expect("it serves")).collect();
        site.network.as_ref().expect("it was made").switch().cut_off(alone);
        server.signal(Signal::STOP).expect("it runs");
        let after = format!("after {alone}");
        write(&site, (alone + 1) % 3, &keys, &after);
        for (client, key) in clients.iter_mut().zip(&keys) {
            client.push(&[b"GET", key.as_bytes()]);
            client.flush().expect("the kernel takes it");
        }
        server.signal(Signal::CONT).expect("it runs");
        for (client, key) in clients.iter_mut().zip(&keys) {
            let said = client.reply().expect("it answers");
            let is_refused = matches!(&said, Value::Error(text) if text.starts_with("TRYAGAIN"));
            assert!(is_refused || said.text() == Some(after.clone()), "node {alone} says {said:?} of {key}");
        }
        site.network.as_ref().expect("it was made").switch().mend();
    }
    drop(running);
    let _ = std::fs::remove_dir_all(&dir);
}

/// Ends its nodes, however the test does.
struct Demo(Child);

impl Drop for Demo {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

/// Runs a tool of Redis until it succeeds and says `part`: on a busy machine leaders change, and these tools try nothing again.
fn until_it_says(line: &str, part: &str) {
    let (program, arguments) = line.split_once(' ').expect("it has arguments");
    let attempt = || {
        let output = Command::new("timeout")
            .args(["20", program])
            .args(arguments.split(' '))
            .output()
            .expect("it runs");
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() && said.contains(part) { Ok(()) } else { Err(said) }
    };
    within(120, attempt).unwrap_or_else(|why| panic!("{line}: {why}"));
}

/// What docs/getting-started.md has a newcomer do.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn the_demo_serves_the_tools_of_redis_and_outlives_a_node() {
    let Some(program) = built::program("pinion").filter(|_| oracle::installed()) else { return };
    let dir = oracle::fresh_dir("demo");
    let mut command = Command::new(env!("CARGO_BIN_EXE_pinionctl"));
    let [one, two, three] = [0, 1, 2].map(|node| 7_800 + std::process::id() % 33 * 3 + node);
    command
        .args(["cluster", "demo", "--port", &one.to_string(), "--dir"])
        .arg(&dir)
        .arg("--server")
        .arg(program);
    let mut demo = Demo(command.stdout(Stdio::piped()).spawn().expect("it runs"));
    let mut lines = BufReader::new(demo.0.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
    let first = lines.find_map(|line| line.split_once(", process ")?.1.parse().ok()).and_then(Pid::from_raw);
    assert!(lines.any(|line| line.starts_with("Ctrl-C")), "the demo has ended");
    (0..8).for_each(|key| until_it_says(&format!("redis-cli -c -p {one} set hello:{key} world"), "OK"));
    until_it_says(&format!("redis-benchmark --cluster -p {one} -t set,get -n 1000 -c 6 --csv"), "\"GET\"");
    kill_process(first.expect("the demo names its processes"), Signal::KILL).expect("it runs");
    for key in 0..8 {
        until_it_says(&format!("redis-cli -c -p {two} get hello:{key}"), "world");
        until_it_says(&format!("redis-cli -c -p {three} set hello:{key} again"), "OK");
    }
    until_it_says(&format!("redis-cli -c -p {one} get hello:0"), "again");
    drop(demo);
    let _ = std::fs::remove_dir_all(&dir);
}
