//! A random checker of the order on a standalone node, with crashes, cold keys, splits, merges and scripts.
//!
//! Each writer increments the keys of its *chain* in turn, so its progress is one number: the steps that have taken
//! effect. Any value of any key bounds that number from both sides.
//!
//! | check | broken by |
//! |---|---|
//! | the reads of a connection never see a chain go back | a later write that shows before an earlier one |
//! | a read sees all acknowledged steps, and exactly the steps that its own connection sent before it | a stale or early read |
//! | of two writers, one sees the other's step | a read that overtakes a write of its pipeline |
//! | after a crash, a prefix of each chain exists | a round in several flushes, or half of a commit epoch |

use std::collections::VecDeque;

use pinion_protocol::resp::reply::Value;
use pinion_testkit::disk::PATTERNS;

use super::super::ranges::{merge, split};
use super::*;

const WRITERS: usize = 3;
const KEYS: u64 = 12;
const LIVES: usize = 6;

/// Every third key is a hash.
fn command(chain: usize, index: u64, writes: bool) -> String {
    match (index.is_multiple_of(3), writes) {
        (true, true) => format!("HINCRBY {chain}:{index} f 1"),
        (true, false) => format!("HGET {chain}:{index} f"),
        (false, true) => format!("INCR {chain}:{index}"),
        (false, false) => format!("GET {chain}:{index}"),
    }
}

/// The least and the most steps of a chain whose key `index` has this value.
fn steps_of(index: u64, reply: &Value) -> (u64, u64) {
    let value: u64 = match reply {
        Value::Bulk(None) => 0,
        Value::Bulk(Some(digits)) => String::from_utf8_lossy(digits).parse().expect("a number"),
        other => panic!("{other:?} is no value"),
    };
    let most = value * KEYS + index;
    ((most + 1).saturating_sub(KEYS), most)
}

/// What a reply must show.
enum Expected {
    Step(u64),
    /// `own` steps of the connection were sent before the read, and `acknowledged` of the chain were answered.
    Read {
        chain: usize,
        index: u64,
        own: u64,
        acknowledged: u64,
    },
    Nothing,
}

struct Writer {
    client: ClusterClient,
    input: Vec<u8>,
    expected: VecDeque<Expected>,
    sent: u64,
    /// The steps that its reads have proved, by chain.
    seen: [u64; WRITERS],
    /// By chain, for each read: its own steps before the read, and the most steps of that chain.
    reads: [Vec<(u64, u64)>; WRITERS],
}

struct Run {
    cluster: Cluster,
    rng: fastrand::Rng,
    acknowledged: [u64; WRITERS],
    /// One command in this many is a script, a transaction or a costly write.
    detours: u32,
}

impl Run {
    fn send_pipeline(&mut self, own: usize, writer: &mut Writer) {
        let mut commands = Vec::new();
        for _ in 0..self.rng.usize(1..40) {
            if own == WRITERS || self.rng.u8(..3) == 0 {
                let (chain, index) = (self.rng.usize(..WRITERS), self.rng.u64(..KEYS));
                commands.push(command(chain, index, false));
                let acknowledged = self.acknowledged[chain];
                writer.expected.push_back(Expected::Read { chain, index, own: writer.sent, acknowledged });
                continue;
            }
            let (index, detour) = (writer.sent % KEYS, self.rng.u32(..4 * self.detours));
            let other = match detour {
                0 => Some("LTRIM absent 0 1".to_owned()),
                1 => Some(format!("MSET x:{own} 1 y:{own} 1 z:{own} 1")),
                // Large values fill log writes and the budget for dirty rows.
                _ => (self.rng.u8(..8) == 0)
                    .then(|| format!("SET filler:{detour} {}", "v".repeat(self.rng.usize(1..3_000)))),
            };
            writer.expected.extend(other.is_some().then_some(Expected::Nothing));
            commands.extend(other);
            commands.push(match detour {
                2 | 3 if !index.is_multiple_of(3) => {
                    format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {own}:{index}")
                }
                _ => command(own, index, true),
            });
            writer.expected.push_back(Expected::Step(writer.sent));
            writer.sent += 1;
        }
        send(&mut self.cluster, writer.client, &commands.join("; "));
    }

    fn take_replies(&mut self, own: usize, writer: &mut Writer) {
        writer.input.extend(self.cluster.take_received(writer.client).expect("its node runs"));
        while let Some((reply, length)) = Value::parse(&writer.input).expect("it is RESP") {
            writer.input.drain(..length);
            match writer.expected.pop_front().expect("a reply has a command") {
                Expected::Nothing => assert_eq!(reply, Value::Simple("OK".into())),
                Expected::Step(step) => {
                    assert_eq!(reply, Value::Int((step / KEYS + 1).cast_signed()));
                    self.acknowledged[own] = step + 1;
                }
                Expected::Read { chain, index, own: sent, acknowledged } => {
                    let (least, most) = steps_of(index, &reply);
                    assert!(
                        most >= writer.seen[chain].max(acknowledged),
                        "chain {chain} went back to {most} steps"
                    );
                    assert!(
                        chain != own || (least..=most).contains(&sent),
                        "{least} to {most} of {sent} own steps"
                    );
                    writer.seen[chain] = writer.seen[chain].max(least);
                    writer.reads[chain].push((sent, most));
                }
            }
        }
    }

    /// Reads a whole chain after a start, and returns its steps.
    fn recover(&mut self, chain: usize, sent: u64) -> u64 {
        let client = self.cluster.connect(0, 0);
        let reads = Vec::from_iter((0..KEYS).map(|index| command(chain, index, false)));
        let values = pipeline(&mut self.cluster, client, &reads.join("; "));
        let bounds = (0..).zip(&values).map(|(index, value)| steps_of(index, value));
        let (least, most) = bounds.fold((0, u64::MAX), |all, one| (all.0.max(one.0), all.1.min(one.1)));
        assert!(least == most, "chain {chain} is no prefix: {values:?}");
        assert!(
            (self.acknowledged[chain]..=sent).contains(&least),
            "{least} of {sent} steps of chain {chain} exist"
        );
        least
    }

    fn change_ranges(&mut self) {
        let (slot, version) =
            (self.rng.u16(1..8) * (SLOT_COUNT / 8), self.cluster.catalog().map_or(0, |it| it.version));
        let request = serde_json::to_string(&if self.rng.bool() { split(slot) } else { merge(slot) });
        let client = self.cluster.connect(0, 0);
        send(
            &mut self.cluster,
            client,
            &format!("PINION JOB START {version} {}", request.expect("it is JSON")),
        );
    }

    /// Runs the writers until a crash, and checks what has survived it.
    fn live(&mut self, cores: usize) {
        // The last one only reads.
        let mut writers: [Writer; WRITERS + 1] = std::array::from_fn(|own| Writer {
            client: self.cluster.connect(0, self.rng.usize(..cores)),
            input: Vec::new(),
            expected: VecDeque::new(),
            sent: self.acknowledged.get(own).copied().unwrap_or(0),
            seen: [0; WRITERS],
            reads: Default::default(),
        });
        for _ in 0..self.rng.usize(100..3_000) {
            for (own, writer) in writers.iter_mut().enumerate() {
                self.take_replies(own, writer);
                if writer.expected.is_empty() || writer.expected.len() < 100 && self.rng.u8(..20) == 0 {
                    self.send_pipeline(own, writer);
                }
            }
            if self.rng.u32(..1_500) == 0 {
                self.change_ranges();
            }
            self.cluster.step();
        }
        self.cluster.node(0).expect("it runs").check();
        for (first, second) in (0..WRITERS).flat_map(|first| (0..first).map(move |second| (first, second))) {
            for &(own, most) in &writers[first].reads[second] {
                let is_crossed = |&(other_own, other_most): &(u64, u64)| other_own > most && other_most < own;
                assert!(
                    !writers[second].reads[first].iter().any(is_crossed),
                    "{first} and {second} missed each other"
                );
            }
        }
        self.crash();
        for chain in 0..WRITERS {
            let seen = writers.iter().map(|writer| writer.seen[chain]).max().unwrap_or(0);
            self.acknowledged[chain] = self.acknowledged[chain].max(seen);
            self.acknowledged[chain] = self.recover(chain, writers[chain].sent);
        }
        if self.rng.bool() {
            // The next life finds all its keys on the disk.
            let client = self.cluster.connect(0, 0);
            pipeline(&mut self.cluster, client, "PINION FLUSH");
            self.crash();
        }
    }

    fn crash(&mut self) {
        self.cluster.crash(0, PATTERNS[self.rng.usize(..PATTERNS.len())]);
        self.cluster.restart(0);
        serve(&mut self.cluster);
    }
}

/// T15. `PINION_ORDER_SEEDS` sets the number of seeds.
#[test]
fn pipelines_keep_their_order_on_a_standalone_node() {
    let count = std::env::var("PINION_ORDER_SEEDS").map_or(16, |count| count.parse().expect("a number"));
    let (first, mut steps) = (seed(725), 0);
    for seed in first..first + count {
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);
        let (cores, detours) = ([1, 1, 2, 3][rng.usize(..4)], [10, 100, 10_000][rng.usize(..3)]);
        let mut options = NodeOptions::small(cores, GROUPS.into(), seed);
        options.cache_bytes *= rng.usize(..2);
        let mut cluster = Cluster::standalone(options);
        serve(&mut cluster);
        let mut run = Run { cluster, rng, acknowledged: [0; WRITERS], detours };
        (0..LIVES).for_each(|_| run.live(cores.into()));
        steps += run.acknowledged.iter().sum::<u64>();
    }
    assert!(steps > 300 * count, "only {steps} steps took effect");
}
