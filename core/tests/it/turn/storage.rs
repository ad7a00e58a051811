//! What rows take and cost, and damage that nobody reads.

use pinion_metrics::storage::{FIGURES, Storage};
use pinion_server_testkit::{Node, NodeOptions};
use pinion_testkit::disk::{Faults, Pattern, SimDisk};

use super::*;

fn start(disk: SimDisk, options: &NodeOptions) -> Node {
    let mut node = Node::start(disk, options).map_err(|failed| failed.1).expect("the node starts");
    assert!(node.run_until(MILLIS, |node| node.serves()), "the node does not serve");
    node
}

fn storages(node: &Node) -> Vec<Storage> {
    node.machines().map(|core| Storage::of(core.owner().engine())).collect()
}

fn figure(storage: &Storage, name: &str) -> u64 {
    let place = FIGURES.iter().position(|(_, _, figure, _)| *figure == name).expect("there is such a figure");
    storage.figures[place]
}

/// PINION STORAGE tells tables by level, on every core, and the damage that scrubbing finds once it may read.
#[test]
fn storage_is_told_with_what_is_damaged() {
    let options = NodeOptions::small(2, 2, seed(61));
    let mut node = start(SimDisk::new(options.seed, Faults::default()), &options);
    let client = node.connect(0);
    for key in 0..200 {
        expect(&mut node, client, &words(&format!("SET key:{key} {}", "v".repeat(100))), "+OK\r\n");
    }
    expect(&mut node, client, &words("PINION FLUSH"), "+OK\r\n");
    let flushed = |node: &mut Node| node.machines().all(|core| core.counters().memtable_bytes == 0);
    assert!(node.run_until(MILLIS, flushed), "rows stay in memory");
    let rows: u64 = storages(&node).iter().flat_map(|core| &core.levels).map(|level| level[2]).sum();
    assert!(rows >= 200, "{rows} rows");
    assert!(storages(&node).iter().all(|core| figure(core, "flush_bytes") > 0 && core.damages.is_empty()));
    let mut image = node.crash_with(Pattern::Nothing).image().clone();
    let of_data = |path: &str| path.ends_with(".table") && path.contains("tree-00000016/");
    // The newest: an older one may have been replaced, and goes with the next start.
    let tables = image.paths().into_iter().filter(|(path, _)| of_data(path));
    let (path, _) = tables.max().expect("a table of a data group");
    // A byte of the first block, however short that is.
    image.flip(&path, 30, 3);
    let mut node = start(SimDisk::from_image(image, options.seed, Faults::default()), &options);
    let client = node.connect(1);
    node.machines().for_each(|core| core.owner().engine().set_scrub_bytes_per_second(1 << 30));
    let found = |node: &mut Node| node.machines().any(|core| core.counters().tables_damaged == 1);
    assert!(node.run_until(MILLIS, found), "nobody found it");
    let whole = |reply: &[u8]| {
        let text = String::from_utf8_lossy(reply);
        text.matches("damages\r\n").count() == 2 && text.ends_with("\r\n")
    };
    let told = call(&mut node, client, "PINION STORAGE", whole);
    assert!(told.contains(&format!("group 16: {path} is damaged at byte 0")), "{told}");
    assert!(told.contains("scrub_bytes\r\n:") && told.contains("keys in the slots "), "{told}");
}

#[test]
fn a_core_without_rows_compacts_for_the_one_that_has_them() {
    let options = NodeOptions::small(3, 1, seed(62));
    let mut node = start(SimDisk::new(options.seed, Faults::default()), &options);
    let client = node.connect(0);
    let value = |key| {
        let mut rng = fastrand::Rng::with_seed(key);
        (0..100).map(|_| rng.alphanumeric()).collect::<String>()
    };
    for key in 0..800 {
        expect(&mut node, client, &words(&format!("SET key:{key} {}", value(key))), "+OK\r\n");
    }
    let lent = |node: &mut Node| storages(node).iter().any(|core| figure(core, "subcompactions_lent") > 1);
    assert!(node.run_until(MILLIS, lent), "no core has helped");
    let mut node = start(node.crash_with(Pattern::Nothing), &options);
    let client = node.connect(0);
    for key in 0..800 {
        expect(&mut node, client, &words(&format!("GET key:{key}")), &format!("$100\r\n{}\r\n", value(key)));
    }
}
