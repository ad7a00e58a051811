//! SCAN over whole nodes that change while it goes on.

use std::collections::BTreeMap;

use pinion_server_testkit::{Node, NodeOptions};
use pinion_testkit::disk::{Faults, PATTERNS, SimDisk};

use super::*;

/// Keys that are there from the first page to the last.
const STEADY: usize = 300;

fn start(disk: SimDisk, options: &NodeOptions) -> Node {
    let mut node = Node::start(disk, options).map_err(|failed| failed.1).expect("the node starts");
    assert!(node.run_until(MILLIS, |node| node.serves()), "the node does not serve");
    node
}

/// Cursor and keys of a page, if it is there whole.
fn page(reply: &[u8]) -> Option<(String, Vec<String>)> {
    let text = str::from_utf8(reply).expect("these keys are text");
    let lines: Vec<&str> = text.strip_suffix("\r\n")?.split("\r\n").collect();
    let count: usize = lines.get(3)?.strip_prefix('*')?.parse().ok()?;
    let keys = lines[4..].iter().skip(1).step_by(2).map(|key| (*key).to_owned());
    (lines.len() == 4 + 2 * count).then(|| (lines[2].to_owned(), keys.collect()))
}

/// Every key that is there throughout is met, once, whatever else comes and goes, and wherever its group lives by then.
#[test]
fn a_scan_meets_every_key_across_restarts_and_numbers_of_cores() {
    let first_seed = seed(800);
    let (mut restarts, mut strays) = (0, 0);
    for run in 0..4 {
        let seed = first_seed + run;
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut options = NodeOptions::small(1 + (run % 2) as u16, 5, seed);
        let mut node = start(SimDisk::new(seed, Faults::default()), &options);
        let mut client = node.connect(0);
        let sets: Vec<u8> = (0..STEADY).flat_map(|key| words(&format!("SET steady:{key} v"))).collect();
        expect(&mut node, client, &sets, &"+OK\r\n".repeat(STEADY));
        let (mut met, mut cursor) = (BTreeMap::<String, u32>::new(), "0".to_owned());
        let mut pages = 0;
        loop {
            let options_of_scan =
                ["MATCH steady:*", "TYPE string", "match ?te* type STRING", ""][rng.usize(..4)];
            let line = format!("SCAN {cursor} COUNT {} {options_of_scan}", rng.u8(1..30));
            let reply = call(&mut node, client, line.trim_end(), |reply| page(reply).is_some());
            let (next, keys) = page(reply.as_bytes()).expect("it was whole");
            for key in keys {
                strays += u32::from(key.starts_with("other:"));
                *met.entry(key).or_default() += 1;
            }
            pages += 1;
            if next == "0" {
                break;
            }
            cursor = next;
            let changes: Vec<u8> = (0..rng.usize(..12))
                .flat_map(|_| ["SET", "DEL"].map(|name| format!("{name} other:{}", rng.u8(..))))
                .flat_map(|line| words(&if line.starts_with("SET") { line + " v" } else { line }))
                .collect();
            let count = changes.iter().filter(|&&byte| byte == b'*').count();
            node.send(client, &changes);
            let answered = |reply: &[u8]| reply.iter().filter(|&&byte| byte == b'\n').count() == count;
            assert!(node.run_until(MILLIS, |node| answered(node.received(client))));
            node.take_received(client);
            if rng.u8(..5) == 0 {
                options.cores = rng.u16(1..=3);
                options.seed += 1;
                node = start(node.crash_with(PATTERNS[rng.usize(..PATTERNS.len())]), &options);
                client = node.connect(rng.usize(..usize::from(options.cores)));
                restarts += 1;
            }
        }
        let missed = (0..STEADY).find(|key| met.get(&format!("steady:{key}")) != Some(&1));
        assert_eq!(missed, None, "not met once, in {pages} pages with {restarts} restarts");
        node.check();
    }
    assert!(restarts > 0 && strays > 0, "{restarts} restarts, {strays} others");
}
