//! Fixed workloads for callgrind. `tools/compat/instructions` builds and runs them.
//!
//! One core with 4 groups serves 50 connections, each with 16 pipelined operations. The core runs on
//! the simulated host, so every run does the same work. Requests are encoded before the measured part.
//!
//! The workloads `lone-get` and `lone-set` have one connection without pipelining. They show the fixed
//! cost of a turn and of a Raft entry.
//!
//! With the arguments `get|set CORES GROUPS PIPELINE`, it runs [`scaled`] instead.

use pinion_server_testkit::{ClientId, Node, NodeOptions, World};
use pinion_testkit::disk::{Faults, SimDisk};

const CONNECTIONS: usize = 50;
const PIPELINE: usize = 16;
const KEYS: usize = 20_000;
const VALUE: [u8; 128] = [b'v'; 128];
const COLLECTIONS: usize = 20;
const MGET_KEYS: usize = 10;
const SCRIPT: &str =
    "local count = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], ARGV[1]) return count";
const SCRIPT_SHA1: &str = "9285968e4e6915c9023e342959b6a2ec49272dab";

#[derive(Clone, Copy)]
enum Operation {
    Get,
    Set,
    Mget,
    Script,
    /// MULTI, DECR, INCR and EXEC. The two keys are always in different halves of the slot range.
    Transfer,
    /// These use 20 collections of 1,000 elements.
    Hget,
    Hset,
    /// RPOPLPUSH of a list onto itself.
    Rotate,
    /// It gives each member a new score.
    Zadd,
}

impl Operation {
    fn request(self, number: usize, pass: usize) -> Vec<u8> {
        // A stride coprime to `KEYS` visits every key in scattered order.
        let name = |number: usize| format!("key:{:012}", number * 7_919 % KEYS);
        let key = name(number);
        let collection = format!("collection:{}", number % COLLECTIONS);
        match self {
            Self::Hget => array(&["HGET", &collection, &key]),
            Self::Hset => array(&[b"HSET", collection.as_bytes(), key.as_bytes(), &VALUE]),
            Self::Rotate if pass == 1 => [
                array(&["CLIENT", "REPLY", "SKIP"]),
                array(&[b"LPUSH", collection.as_bytes(), &VALUE]),
                array(&["LINDEX", &collection, "0"]),
            ]
            .concat(),
            Self::Rotate => array(&["RPOPLPUSH", &collection, &collection]),
            Self::Zadd => {
                array(&["ZADD", &collection, &((number + 1) * pass * 48_271 % 100_003).to_string(), &key])
            }
            Self::Get => array(&["GET", &key]),
            Self::Set => array(&[b"SET", key.as_bytes(), &VALUE]),
            Self::Mget => {
                let keys = (0..MGET_KEYS).map(|index| name(number * MGET_KEYS + index));
                array(&["MGET".to_owned()].into_iter().chain(keys).collect::<Vec<_>>())
            }
            Self::Script => array(&["EVALSHA", SCRIPT_SHA1, "1", &key, "3600000"]),
            Self::Transfer => [
                array(&["MULTI"]),
                array(&["DECR", &format!("source:{key}")]),
                array(&["INCR", &format!("target:{key}")]),
                array(&["EXEC"]),
            ]
            .concat(),
        }
    }

    /// The replies to one pipeline, in pass number `pass` over the keys.
    fn replies(self, pass: usize) -> Vec<u8> {
        let reply = match self {
            Self::Get | Self::Hget | Self::Rotate => bulk(&VALUE),
            Self::Hset | Self::Zadd => format!(":{}\r\n", u8::from(pass == 1)).into(),
            Self::Set => b"+OK\r\n".to_vec(),
            Self::Mget => array(&[VALUE; MGET_KEYS]),
            Self::Script => format!(":{pass}\r\n").into(),
            Self::Transfer => format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:-{pass}\r\n:{pass}\r\n").into(),
        };
        reply.repeat(PIPELINE)
    }

    /// The pipelines of `passes` passes like number `pass`. A pass has one operation for every key.
    fn pipelines(self, pass: usize, passes: usize) -> Vec<Vec<u8>> {
        let pipeline =
            |first| (first..first + PIPELINE).flat_map(|number| self.request(number, pass)).collect();
        (0..passes * KEYS).step_by(PIPELINE).map(pipeline).collect()
    }
}

fn array(items: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let header = format!("*{}\r\n", items.len());
    header.bytes().chain(items.iter().flat_map(|item| bulk(item.as_ref()))).collect()
}

fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

/// Sends one pipeline on every connection at a time. Each must be answered with `replies`.
fn exchange(node: &mut Node, clients: &[ClientId], pipelines: &[Vec<u8>], replies: &[u8]) {
    for round in pipelines.chunks(clients.len()) {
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

/// Connects a client in the relaxed mode, in which a pipeline to several cores needs no jobs.
fn connect_relaxed(node: &mut Node, core: usize) -> ClientId {
    let client = node.connect(core);
    exchange(node, &[client], &[array(&["PINION", "ORDER", "RELAXED"])], b"+OK\r\n");
    client
}

/// Callgrind counts only inside this function.
#[inline(never)]
fn measured(work: &mut dyn FnMut()) {
    work();
    // Prevents a tail call, which would leave this function before the work starts.
    std::hint::black_box(work);
}

fn start(cores: usize, groups: usize, wal: pinion_wal::Options) -> Node {
    let mut options = NodeOptions::small(cores as u16, groups as u32, 1);
    options.world = World { network_micros_max: 0, receive_bytes_max: 1 << 30, ..World::default() };
    options.shard.wal = wal;
    options.rows = pinion_lsm::Options::default();
    (options.cache_bytes, options.clean_bytes) = (64 << 20, [1 << 30; 3]);
    let disk = SimDisk::new(1, Faults { micros_min: 1, micros_max: 1, ..Faults::default() });
    let mut node = Node::start(disk, &options).map_err(|failed| failed.1).expect("an empty disk opens");
    assert!(node.run_until(10_000, |node| node.serves()), "the node does not serve");
    node
}

/// A constant load per core, with uniform keys and clients that do not know which core has a key.
///
/// A turn takes no virtual time by itself, so each core would answer every message at once. Here a core instead takes
/// one turn per millisecond, and receives one pipeline on each of 12 connections before it.
fn scaled(operation: Operation, cores: usize, groups: usize, pipeline: usize) {
    const ARRIVALS: usize = 12;
    const REQUESTS_MIN: usize = 40_000;
    // A connection is used again after this many milliseconds, when its replies have arrived. A pipeline may wait for two
    // commit epochs, which take several turns each.
    let cycle = if cores == 1 { 8 } else { 24 };
    // The simulated disk is slow to fill large segments.
    let mut node = start(cores, groups, pinion_wal::Options { segment_bytes: 4 << 20, ..Default::default() });
    let clients = Vec::from_iter((0..cores * ARRIVALS * cycle).map(|number| node.connect(number % cores)));
    let per_round = cores * ARRIVALS * pipeline;
    let rounds = (REQUESTS_MIN / per_round).max(cycle);
    let mut run = |operation: Operation| {
        let replies = operation.replies(1);
        let replies = &replies[..replies.len() / PIPELINE * pipeline];
        for round in 0..rounds + cycle {
            let clients = &clients[round % cycle * cores * ARRIVALS..][..cores * ARRIVALS];
            for (number, &client) in clients.iter().enumerate() {
                assert!(round < cycle || node.take_received(client) == replies, "wrong or late replies");
                if round < rounds {
                    let first = round * per_round + number * pipeline;
                    let requests = (first..first + pipeline).flat_map(|number| operation.request(number, 1));
                    node.send(client, &Vec::from_iter(requests));
                }
            }
            while let Some(core) = node.take_turn() {
                node.pause(core, 1);
            }
            node.pass_time(node.now().mono.plus_millis(1));
        }
    };
    run(Operation::Set);
    measured(&mut || run(operation));
    println!("{}", rounds * per_round);
}

/// One client that waits for each reply.
fn lone(operation: Operation) {
    const REQUESTS: usize = 4_000;
    let mut node = start(1, 4, pinion_wal::Options::default());
    let (loader, clients) = (connect_relaxed(&mut node, 0), [node.connect(0)]);
    exchange(&mut node, &[loader], &Operation::Set.pipelines(1, 1), &Operation::Set.replies(1));
    let (requests, replies) =
        (Vec::from_iter((0..REQUESTS).map(|it| operation.request(it, 2))), operation.replies(2));
    measured(&mut || exchange(&mut node, &clients, &requests, &replies[..replies.len() / PIPELINE]));
    println!("{REQUESTS}");
}

fn main() {
    // The operation that creates the keys, the measured one, and its number of passes.
    let (preload, operation, passes) = match std::env::args().nth(1).as_deref() {
        Some("get") => (Operation::Set, Operation::Get, 4),
        Some("set") => (Operation::Set, Operation::Set, 4),
        Some("mget") => (Operation::Set, Operation::Mget, 1),
        Some("script") => (Operation::Script, Operation::Script, 1),
        Some("transfer") => (Operation::Transfer, Operation::Transfer, 1),
        Some("hget") => (Operation::Hset, Operation::Hget, 1),
        Some("hset") => (Operation::Hset, Operation::Hset, 1),
        Some("list") => (Operation::Rotate, Operation::Rotate, 1),
        Some("zadd") => (Operation::Zadd, Operation::Zadd, 1),
        Some("lone-get") => return lone(Operation::Get),
        Some("lone-set") => return lone(Operation::Set),
        _ => return println!("run tools/compat/instructions to count instructions"),
    };
    let shape = Vec::from_iter(std::env::args().skip(2).map(|word| word.parse::<usize>().expect("a number")));
    if let [cores, groups, pipeline] = shape[..] {
        return scaled(operation, cores, groups, pipeline);
    }
    let mut node = start(1, 4, pinion_wal::Options::default());
    let clients: Vec<ClientId> = (0..CONNECTIONS).map(|_| node.connect(0)).collect();

    if matches!(operation, Operation::Script) {
        let load = array(&["SCRIPT", "LOAD", SCRIPT]);
        exchange(&mut node, &clients[..1], &[load], &bulk(SCRIPT_SHA1.as_bytes()));
    }
    exchange(&mut node, &clients, &preload.pipelines(1, 1), &preload.replies(1));

    let (pipelines, replies) = (operation.pipelines(2, passes), operation.replies(2));
    measured(&mut || exchange(&mut node, &clients, &pipelines, &replies));
    println!("{}", pipelines.len() * PIPELINE);
}
