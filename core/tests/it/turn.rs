//! Single nodes on the simulated host.

mod clients;
mod cluster;
mod databases;
mod debug;
mod fairness;
mod latency;
mod light_turns;
mod node;
mod overdraft;
mod pipelines;
#[cfg(debug_assertions)]
mod planted;
mod pressure;
mod pubsub;
mod random_key;
mod scan;
mod settings;
mod socket_waits;
mod space;
mod spikes;
mod stages;
mod storage;
mod timeout;
mod traffic;
mod transactions;
mod untaken;
mod users;

use std::rc::Rc;

use pinion_cluster::routing::route::Routes;
use pinion_command::acl::Users;
use pinion_config::Live;
use pinion_mesh::publish::Published;
use pinion_runtime::budget::memory_budget::Budget;
use pinion_server::turn::{Core, Settings};
use pinion_server_testkit::{ClientId, Node, NodeOptions, World};
use pinion_state::CoreId;
use pinion_testkit::disk::{Faults, SimDisk};
pub use pinion_testkit::seeds::seed;

pub use databases::roomy;

/// Virtual time within which everything must be answered.
const MILLIS: u64 = 10_000;

/// A node with the default settings of a core, which `adjust` may change.
pub fn plain_node(seed: u64, cores: u16, groups: u32, world: World, adjust: impl Fn(&mut Settings)) -> Node {
    let adjust = |settings: &mut Settings| {
        settings.live = Published::new(Live::default());
        adjust(settings);
    };
    let options = NodeOptions { world, ..roomy(cores, groups, seed) };
    let started = Node::start_adjusted(SimDisk::new(seed, Faults::default()), &options, &adjust);
    let mut node = started.map_err(|failed| failed.1).expect("the node starts");
    assert!(node.run_until(MILLIS, |node| node.serves()), "the node does not serve");
    node
}

/// Makes each further disk operation take this much longer.
fn slow_down_disk(node: &mut Node, millis: u64) {
    let faults = Faults { slow_ppm: 1_000_000, slow_micros: millis * 1_000, ..Faults::default() };
    node.disk_mut().expect("a node has a disk").set_faults(faults);
}

/// A request of counted arguments.
pub fn request(arguments: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments {
        bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
        bytes.extend_from_slice(argument);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// A request of words.
pub fn words(line: &str) -> Vec<u8> {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    request(&words)
}

/// Sends bytes and waits until as many reply bytes as expected have come; compares them.
pub fn expect(host: &mut Node, client: ClientId, sent: &[u8], expected: &str) {
    host.send(client, sent);
    await_reply(host, client, expected);
}

/// Connects in the relaxed mode, in which consecutive commands with one name are outstanding together.
pub fn connect_relaxed(host: &mut Node, core: usize) -> ClientId {
    let client = host.connect(core);
    expect(host, client, &words("PINION ORDER RELAXED"), "+OK\r\n");
    client
}

/// Waits for exactly this reply.
pub fn await_reply(host: &mut Node, client: ClientId, expected: &str) {
    host.run_until(MILLIS, |host| host.received(client).len() >= expected.len());
    let received = host.take_received(client);
    assert_eq!(String::from_utf8_lossy(&received), expected);
    host.machines().for_each(Core::check);
}

/// Sends a command of words and answers its reply, of which `is_whole` tells when it is there.
pub fn call(host: &mut Node, client: ClientId, line: &str, is_whole: impl Fn(&[u8]) -> bool) -> String {
    host.send(client, &words(line));
    assert!(host.run_until(MILLIS, |host| is_whole(host.received(client))), "{line} was not answered");
    String::from_utf8(host.take_received(client)).expect("this reply is text")
}

/// Whether a reply to INFO has arrived with its last section.
fn is_whole_info(reply: &[u8]) -> bool {
    reply.ends_with(b"\r\n\r\n") && reply.windows(10).any(|part| part == b"# Keyspace")
}
