//! A fixed script of GETs and SETs for callgrind. `tools/compat/instructions` builds and runs it.
//!
//! One core with 4 groups serves 50 connections, each with 16 pipelined requests. The core runs on the
//! simulated host, so every run does the same work. Requests are encoded before the measured part.
//!
//! The script is compiled against released commits too, so it uses only their public API.

use pinion_core::host::sim::{ClientId, Node, NodeOptions, World};
use pinion_wal::disk::sim::{Faults, SimDisk};

const CONNECTIONS: usize = 50;
const PIPELINE: usize = 16;
const KEYS: usize = 20_000;
const VALUE: [u8; 128] = [b'v'; 128];
/// Rounds that are measured. In a round, every connection sends one pipeline.
const ROUNDS: usize = 100;

#[derive(Clone, Copy)]
enum Operation {
    Get,
    Set,
}

impl Operation {
    fn request(self, key: usize) -> Vec<u8> {
        let key = bulk(format!("key:{key:012}").as_bytes());
        match self {
            Self::Get => [b"*2\r\n$3\r\nGET\r\n", &key[..]].concat(),
            Self::Set => [b"*3\r\n$3\r\nSET\r\n", &key[..], &bulk(&VALUE)].concat(),
        }
    }

    fn reply(self) -> Vec<u8> {
        match self {
            Self::Get => bulk(&VALUE),
            Self::Set => b"+OK\r\n".to_vec(),
        }
    }

    /// The pipelines of `rounds` rounds. A stride coprime to `KEYS` visits every key in scattered order.
    fn pipelines(self, rounds: usize) -> Vec<Vec<u8>> {
        let pipeline =
            |first| (first..first + PIPELINE).flat_map(|n| self.request(n * 7_919 % KEYS)).collect();
        (0..rounds * CONNECTIONS * PIPELINE).step_by(PIPELINE).map(pipeline).collect()
    }
}

fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

/// Sends the pipelines round by round. Each must be answered with `replies`.
fn exchange(node: &mut Node, clients: &[ClientId], pipelines: &[Vec<u8>], replies: &[u8]) {
    for round in pipelines.chunks(CONNECTIONS) {
        for (&client, pipeline) in clients.iter().zip(round) {
            node.send(client, pipeline);
        }
        for &client in clients {
            node.run_until(10_000, |node| node.received(client).len() >= replies.len());
            let received = node.take_received(client);
            assert!(received == replies, "wrong replies: {}", received.escape_ascii());
        }
    }
}

/// Callgrind counts only inside this function.
#[inline(never)]
fn measured(work: &mut dyn FnMut()) {
    work();
    // Prevents a tail call, which would leave this function before the work starts.
    std::hint::black_box(work);
}

fn main() {
    let operation = match std::env::args().nth(1).as_deref() {
        Some("get") => Operation::Get,
        Some("set") => Operation::Set,
        _ => return println!("run tools/compat/instructions to count instructions"),
    };
    let mut options = NodeOptions::small(1, 4, 1);
    options.world = World { network_micros_max: 0, receive_bytes_max: 1 << 30, ..World::default() };
    options.shard.wal = pinion_wal::Options::default();
    options.rows = pinion_lsm::Options::default();
    options.cache_bytes = 64 << 20;
    let disk = SimDisk::new(1, Faults { micros_min: 1, micros_max: 1, ..Faults::default() });
    let mut node = Node::start(disk, &options).map_err(|failed| failed.1).expect("an empty disk opens");
    assert!(node.run_until(10_000, |node| node.serves()), "the node does not serve");
    let clients: Vec<ClientId> = (0..CONNECTIONS).map(|_| node.connect(0)).collect();

    let preload = Operation::Set.pipelines(KEYS / (CONNECTIONS * PIPELINE));
    exchange(&mut node, &clients, &preload, &Operation::Set.reply().repeat(PIPELINE));

    let (pipelines, replies) = (operation.pipelines(ROUNDS), operation.reply().repeat(PIPELINE));
    measured(&mut || exchange(&mut node, &clients, &pipelines, &replies));
    println!("{}", pipelines.len() * PIPELINE);
}
