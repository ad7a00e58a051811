//! A whole node on the simulated host, real groups, logs and trees under it, against the oracle.

use std::io::ErrorKind;

use pinion_protocol::resp::parse_i64;
use pinion_server_testkit::{ClientId, Node, NodeOptions};
use pinion_testkit::disk::{Faults, Pattern, SimDisk};
use pinion_testkit::seeds;

use super::differential::{COMMANDS_DEFAULT, differential};
use super::interruption::{Interruption, write_tables};
use super::process::Server;
use super::reference::Reference;
use super::wire::{Connection, Peer, Value};

/// Virtual time within which every reply comes.
const MILLIS: u64 = 10_000;

/// A restarted node was down for this long, so that its expiry time does not stand still.
const DOWNTIME_MS: u64 = 4_000;

/// A client of a simulated node.
pub(super) struct Simulated {
    /// Absent only during a restart.
    node: Option<Node>,
    options: NodeOptions,
    client: ClientId,
    received: Vec<u8>,
}

impl Simulated {
    pub(super) fn start(options: &NodeOptions) -> Simulated {
        Self::start_on(SimDisk::new(options.seed, Faults::default()), options)
    }

    fn start_on(disk: SimDisk, options: &NodeOptions) -> Simulated {
        let mut node = Node::start(disk, options).map_err(|failed| failed.1).expect("the node starts");
        assert!(node.run_until(MILLIS, |node| node.serves()), "the node does not serve");
        let client = node.connect(0);
        Simulated { node: Some(node), options: options.clone(), client, received: Vec::new() }
    }

    fn node(&mut self) -> &mut Node {
        self.node.as_mut().expect("the node is up")
    }
}

impl Peer for Simulated {
    fn is_simulated(&self) -> bool {
        true
    }

    fn interrupt(&mut self, interruption: Interruption) {
        if !interruption.restarts() {
            return write_tables(self, interruption);
        }
        let Value::Array(time) = self.ask(&[b"time".to_vec()]) else { panic!("no time") };
        let seconds = parse_i64(&time[0].clone().into_bytes()).expect("a number") as u64;
        self.options.world.wall_ms = seconds * 1_000 + DOWNTIME_MS;
        let mut node = self.node.take().expect("the node is up");
        node.check();
        if interruption == Interruption::Stop {
            let cores = usize::from(self.options.cores);
            node.stop();
            assert!(node.run_until(MILLIS, |node| (0..cores).all(|core| node.exit(core).is_some())));
        }
        *self = Self::start_on(node.crash_with(Pattern::RandomHalf), &self.options);
    }

    fn pause(&mut self) {
        self.node().run_until(1, |_| false);
    }

    fn send(&mut self, bytes: &[u8]) {
        let client = self.client;
        self.node().send(client, bytes);
    }

    fn reply(&mut self) -> Value {
        loop {
            let mut rest = self.received.as_slice();
            match Value::read(&mut rest) {
                Ok(value) => {
                    let done = self.received.len() - rest.len();
                    self.received.drain(..done);
                    return value;
                }
                Err(error) => assert_eq!(error.kind(), ErrorKind::UnexpectedEof),
            }
            let (client, node) = (self.client, self.node());
            let came = node.run_until(MILLIS, |node| !node.received(client).is_empty());
            assert!(came, "no reply comes; the node ended: {:?}", node.any_exit());
            let received = node.take_received(client);
            self.received.extend(received);
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the node starts at the oracle's time")]
pub(super) fn wall_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.expect("it is later than 1970").as_millis() as u64
}

fn compare(cores: u16, groups: u32) {
    let Some(redis) = Server::redis(&[]) else { return };
    let (seed, count) = (seeds::seed(1), seeds::size("PINION_ORACLE_COMMANDS", COMMANDS_DEFAULT));
    let mut options = NodeOptions::small(cores, groups, seed);
    options.world.wall_ms = wall_ms();
    let mut oracle = Connection::open(redis.address).expect("it answers");
    let mut node = Simulated::start(&options);
    if let Err(difference) = differential([&mut oracle, &mut node], Reference::Redis7, seed, count) {
        panic!("{difference}");
    }
    node.node().check();
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_node_of_one_core_and_group_answers_as_the_oracle() {
    compare(1, 1);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_node_of_two_cores_answers_as_the_oracle() {
    compare(2, 6);
}
