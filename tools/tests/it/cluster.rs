//! Real processes that replicate, on a network that can be cut.

use pinion_tools::client::Value;
use pinion_tools::cluster::network::{DEVICE, Network};
use pinion_tools::cluster::nodes::Options;
use pinion_tools::cluster::site::{START, Site};
use rustix::process::Signal;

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
fn a_leader_that_stood_still_alone_answers_nothing_old() {
    let Some(program) = built::program("pinion") else { return };
    let network = match Network::make(3, 1) {
        Ok(network) => network,
        Err(error) if std::env::var_os("CI").is_some() => panic!("it takes root and {DEVICE}: {error}"),
        Err(error) => return eprintln!("NOT RUN: it takes root and {DEVICE}: {error}"),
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
