//! Parallel apply: overlapping disk reads, and heavy commands on sibling cores.

use std::rc::Rc;

use pinion_io::Mono;
use pinion_io::disk::Disk;
use pinion_io::task::{Class, Tasks};
use pinion_lsm::{Cache, CompactionPool, Engine, KeyRange, Options, Timestamp};
use pinion_testkit::disk::{Faults, SimDisk};
use pinion_testkit::seeds::Seeds;

use super::replica::{Counter, Replica, committed};
use crate::command::execute::Env;
use crate::command::operation::hash::HIncrBy;
use crate::command::operation::hyperloglog::{PfAdd, PfCount, PfMerge};
use crate::command::operation::keyspace::Write;
use crate::command::operation::list::{End, Push};
use crate::command::operation::set::{Operator, SAdd, SStore};
use crate::command::operation::sort::{Order, Sort, SortStore};
use crate::command::operation::sorted_set::{Aggregate, Combination, ZAdd, ZCombineStore};
use crate::command::operation::{Encode, OperationBuf, Program, Sequence};
use crate::command::tx::Tx;
use crate::encoding::part::reply_of;
use crate::limits::{EXEC_LEVEL, OFFLOAD_HELD_BYTES_MAX};
use crate::reply::OwnedReply;
use crate::{BatchBuilder, Command, Control, Digest, Key, Kind, REDIS_KEYSPACE, Read, Reply, ReplyError};

/// A replica on core 0 and two siblings. The seed decides when each core runs and hears of the others.
struct Cores {
    replica: Replica,
    siblings: [(Engine, Tasks); 2],
    rng: fastrand::Rng,
    /// The cores whose wake-up is on its way.
    to_wake: Vec<usize>,
    /// The most disk reads in flight, busy siblings and bytes of waiting inputs at any time.
    peaks: [usize; 3],
}

impl Cores {
    fn new(lanes: u32, seed: u64) -> Self {
        let (disk, sim) = (Disk::new(), SimDisk::new(seed, Faults::default()));
        let options = Options { lent_bytes_min: u64::MAX, scrub_bytes_per_second: 0, ..Options::default() };
        let (mut replica, compaction_pool) =
            (Replica::on(disk, sim, lanes, options.clone(), 0), CompactionPool::new(3));
        replica.control(1, 0, &[Control::Own { range: 1, version: 1, first_slot: 0, last_slot: 16383 }]);
        replica.engine.join(&compaction_pool, 0);
        let siblings = [1, 2].map(|number| {
            let tasks = Tasks::new(Rc::new(Counter::default()));
            let engine = Engine::new(Disk::new(), tasks.spawner(), Cache::new(0), options.clone());
            engine.join(&compaction_pool, number);
            (engine, tasks)
        });
        Self { replica, siblings, rng: fastrand::Rng::with_seed(seed), to_wake: Vec::new(), peaks: [0; 3] }
    }

    /// Lets one core run or wake up.
    fn step(&mut self) {
        let engines = [&self.replica.engine, &self.siblings[0].0, &self.siblings[1].0];
        self.to_wake
            .extend(engines.into_iter().flat_map(|engine| std::iter::from_fn(|| engine.next_to_wake())));
        match self.rng.usize(..5) {
            0 => _ = self.replica.run_once().expect("every entry can be executed"),
            1 => _ = self.replica.step_disk(),
            2 if self.to_wake.is_empty() => {}
            2 => engines[self.to_wake.swap_remove(self.rng.usize(..self.to_wake.len()))].tick(Mono(0)),
            sibling => _ = self.siblings[sibling - 3].1.run(Class::Background, self.rng.u64(..100)),
        }
        let lookups = self.replica.apply.lookups();
        let working = self.siblings.iter().filter(|(_, tasks)| !tasks.is_empty()).count();
        let now = [lookups.reading.get(), working, lookups.backlog_pool.held_bytes()];
        self.peaks.iter_mut().zip(now).for_each(|(peak, now)| *peak = now.max(*peak));
    }

    fn run_until(&mut self, done: impl Fn(&Self) -> bool) {
        for _ in 0..1_000_000 {
            if done(self) {
                return;
            }
            self.step();
        }
        panic!("the pipeline is stuck: {:?}", self.replica.apply);
    }

    /// Submits operations in entries of five. A follower does not answer.
    fn submit(&mut self, operations: &[OperationBuf], answer: bool) {
        for operations in operations.chunks(5) {
            let (mut builder, index) = (BatchBuilder::default(), self.replica.apply.last_submitted().0 + 1);
            operations.iter().for_each(|operation| _ = builder.push_operation(operation.as_operation()));
            let entry = committed(index, 10 * index, 0, builder, Kind::Operations);
            self.replica.apply.submit(crate::Committed { answer, ..entry }).expect("it is the next");
        }
    }

    fn apply(&mut self, operations: &[OperationBuf], answer: bool) -> Vec<OwnedReply> {
        self.submit(operations, answer);
        self.run_until(|cores| cores.replica.apply.is_idle());
        self.replica.take_replies().into_iter().map(|(_, reply)| reply).collect()
    }

    fn finish<T: 'static>(&mut self, work: impl Future<Output = T> + 'static) -> T {
        let task = self.replica.apply.spawner().spawn_join(Class::Client, work);
        self.run_until(|_| task.is_finished());
        task.take().expect("it has finished")
    }

    fn query(&mut self, operation: &OperationBuf) -> OwnedReply {
        let read = Read::Operation { operation: operation.as_operation() };
        let begun = self.replica.begin_read(&read, self.replica.apply.published().0, 0);
        begun.unwrap_or_else(|pending| self.finish(pending).expect("the disk is sound"))
    }

    fn rows(&mut self) -> Vec<[Vec<u8>; 2]> {
        let mut cursor = self.replica.apply.tree().cursor(KeyRange::default(), Timestamp::MAX);
        self.finish(async move {
            let mut rows = Vec::new();
            while let Some(row) = cursor.next().await.expect("the disk is sound") {
                rows.push([row.key.to_vec(), row.value.to_vec()]);
            }
            rows
        })
    }

    fn offloaded(&self) -> u64 {
        self.replica.engine.jobs_offloaded()
    }
}

fn string(command: Command<'_>) -> OperationBuf {
    Write { command }.encode()
}

fn keys<'b>(names: &'b [[u8; 2]], buffer: &'b mut Vec<u8>) -> Sequence<'b, Key<'b>> {
    Sequence::pack(names.iter().map(|name| Key::new(name)), buffer)
}

fn numbers(rng: &mut fastrand::Rng, count: usize) -> Vec<String> {
    (0..count).map(|_| format!("{}.5", rng.u32(..2_000))).collect()
}

/// Adds members to the key. The first byte of its name gives the type.
fn add(name: &[u8], members: &[String]) -> OperationBuf {
    let (key, buffer) = (Key::new(name), &mut Vec::new());
    let elements = members.iter().map(String::as_bytes);
    match name[0] {
        b'b' => string(Command::Append { key, value: members[0].as_bytes() }),
        b'c' => string(Command::IncrBy { key, delta: members.len() as i64 }),
        b'h' => HIncrBy { key, field: members[0].as_bytes(), delta: 1 }.encode(),
        b'p' => PfAdd { key, elements: Sequence::pack(elements, buffer) }.encode(),
        b's' => SAdd { key, members: Sequence::pack(elements, buffer) }.encode(),
        b'l' => {
            Push { key, end: End::Left, only_existing: false, elements: Sequence::pack(elements, buffer) }
                .encode()
        }
        _ => {
            let scored = (0..).zip(elements).map(|(at, member)| (f64::from(at % 97) / 7.0, member));
            ZAdd { key, options: 0, entries: Sequence::pack(scored, buffer) }.encode()
        }
    }
}

/// Gives the key enough data for heavy commands.
fn fill(rng: &mut fastrand::Rng, name: [u8; 2]) -> OperationBuf {
    if name[0] != b'p' {
        return add(&name, &numbers(rng, if name[0] == b's' { 400 } else { 800 }));
    }
    let mut registers = vec![0; 12_288];
    rng.fill(&mut registers);
    string(super::set(&name, &[&b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80"[..], &registers].concat()))
}

const ASCENDING: Order<'static> =
    Order { sorts: true, by: None, is_alpha: false, is_descending: false, offset: 0, count: u64::MAX };
const HEAVY_KINDS: [u8; 4] = *b"plsz";

/// A heavy command that reads `sources` and writes `name`. All hold the same type.
fn heavy(rng: &mut fastrand::Rng, name: [u8; 2], sources: [[u8; 2]; 2]) -> OperationBuf {
    let (target, buffer) = (Key::new(&name), &mut Vec::new());
    match name[0] {
        b'p' => PfMerge { target, sources: keys(&sources.repeat(3), buffer) }.encode(),
        b's' => SStore { operator: Operator::Union, target, keys: keys(&sources, buffer) }.encode(),
        b'l' => {
            let order = Order { is_descending: rng.bool(), offset: rng.u64(..9), count: 750, ..ASCENDING };
            SortStore { key: Key::new(&sources[0]), order, gets: Sequence::pack([], buffer), target }.encode()
        }
        _ => {
            // A sum of three or more terms depends on their order.
            let inputs = [(0, 0.1), (1, 0.3), (0, 0.7), (0, 1.3)];
            let inputs = inputs.map(|(source, weight)| (Key::new(&sources[source]), weight));
            let (inputs, combination) = (Sequence::pack(inputs, buffer), Combination::Union(Aggregate::Sum));
            ZCombineStore { destination: target, inputs, combination }.encode()
        }
    }
}

/// The replies, the digest and the rows after a random log.
fn run(seed: u64, lanes: u32) -> (Vec<OwnedReply>, Option<Digest>, Vec<[Vec<u8>; 2]>) {
    let (rng, mut cores) = (&mut fastrand::Rng::with_seed(seed), Cores::new(lanes, seed ^ u64::from(lanes)));
    let names = HEAVY_KINDS.map(|kind| [0, 1].map(|number| [kind, number]));
    let mut replies =
        cores.apply(&names.concat().into_iter().map(|name| fill(rng, name)).collect::<Vec<_>>(), true);
    cores.replica.flush();
    let mut log = Vec::new();
    for sources in names.repeat(2) {
        let target = [sources[0][0], rng.u8(..3)];
        log.push(heavy(rng, target, sources));
        for _ in 0..rng.usize(..6) {
            let name = if rng.bool() { target } else { [b"bchlpsz"[rng.usize(..7)], rng.u8(..3)] };
            log.push(add(&name, &numbers(rng, 2)));
        }
    }
    replies.extend(cores.apply(&log, true));
    replies.push(cores.query(&PfCount { keys: keys(&names[0].repeat(3), &mut Vec::new()) }.encode()));
    let (key, buffer) = (Key::new(&names[1][0]), &mut Vec::new());
    replies.push(cores.query(&Sort { key, order: ASCENDING, gets: Sequence::pack([], buffer) }.encode()));
    let failed = |reply: &&OwnedReply| matches!(reply, OwnedReply::Plain(Reply::Error(_)));
    assert_eq!(replies.iter().find(failed), None);
    assert_eq!(cores.offloaded() > 0, lanes > 1, "jobs on siblings with {lanes} lanes");
    assert_eq!(cores.replica.apply.lookups().overlapped.get() > 0, lanes > 1, "overlap with {lanes} lanes");
    (replies, cores.replica.apply.digest(), cores.rows())
}

fn compare(seed: u64) {
    let serial = run(seed, 1);
    for lanes in [3, 64] {
        let (replies, digest, rows) = run(seed, lanes);
        assert_eq!(digest, serial.1, "seed {seed}, {lanes} lanes");
        assert!(replies == serial.0 && rows == serial.2, "seed {seed}, {lanes} lanes");
    }
}

/// T12: where and when a command runs changes no result.
#[test]
fn every_degree_of_parallelism_gives_the_same_replies_digest_and_rows() {
    Seeds::new(3).iter().for_each(compare);
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_of_parallel_apply_are_caught() {
    for name in ["key-order-ignored", "retired-in-completion-order", "offloaded-items-reversed"] {
        pinion_io::planted::plant(name);
        let caught = (1..=5).any(|seed| std::panic::catch_unwind(|| compare(seed)).is_err());
        pinion_io::planted::plant("");
        assert!(caught, "{name}");
    }
}

/// O1: leaders and followers keep as many reads in flight as they have lanes, for every type.
#[test]
fn reads_of_read_modify_write_commands_fill_the_lanes() {
    for (kind, answer) in b"bchlsz".iter().zip([true, false].repeat(3)) {
        let log: Vec<_> = (0..80).map(|number| add(&[*kind, number], &["1".to_owned()])).collect();
        for lanes in [1, 2, 8] {
            let mut cores = Cores::new(lanes, 1);
            cores.apply(&log, answer);
            cores.replica.flush();
            cores.apply(&log, answer);
            assert_eq!(cores.peaks[0], lanes as usize, "type {}", char::from(*kind));
        }
    }
}

/// Cores with the keys `[kind, 0]` to `[kind, count - 1]` filled, and a heavy command on each.
fn prepare(kind: u8, count: u8) -> (Cores, Vec<OperationBuf>) {
    let (rng, mut cores) = (&mut fastrand::Rng::with_seed(1), Cores::new(64, 1));
    // Small commands lower the pipeline's estimate of the memory that a command needs.
    let small: Vec<_> = (0..50).map(|number| add(&[b'c', number], &[])).collect();
    cores.apply(&small, true);
    cores.replica.flush();
    cores.apply(&small, true);
    let names = (0..count).map(|number| [kind, number]);
    let fills: Vec<_> = names.clone().map(|name| fill(rng, name)).collect();
    cores.apply(&fills, true);
    (cores, names.map(|name| heavy(rng, name, [name; 2])).collect())
}

#[test]
fn heavy_commands_on_different_keys_run_on_several_cores_at_once() {
    for kind in HEAVY_KINDS {
        let (mut cores, log) = prepare(kind, 4);
        cores.submit(&log, true);
        cores.replica.run_once().expect("the commands are queued");
        cores.replica.step_disk();
        cores.siblings.iter().for_each(|(engine, _)| engine.tick(Mono(0)));
        cores.run_until(|cores| cores.replica.apply.is_idle());
        assert_eq!(cores.peaks[1], 2, "type {}", char::from(kind));
    }
}

#[test]
fn the_owner_computes_if_its_siblings_are_busy_or_have_stopped() {
    let (mut cores, log) = prepare(b'l', 2);
    cores.submit(&log[..1], true);
    cores.run_until(|cores| cores.peaks[1] > 0);
    assert!(!cores.siblings[0].0.stop_helping(), "it has a job");
    cores.run_until(|cores| cores.replica.apply.is_idle());
    let before = cores.offloaded();
    assert!(cores.siblings[0].0.stop_helping());
    cores.siblings[1].0.note_work(50_000);
    assert_eq!(cores.apply(&log[1..], true), vec![OwnedReply::Plain(Reply::Int(750)); 2]);
    assert_eq!(cores.offloaded(), before);
}

#[test]
fn a_sibling_that_becomes_busy_returns_a_long_job() {
    let mut cores = Cores::new(64, 1);
    let (tree, mut steps) = (cores.replica.apply.tree().clone(), 0..10_000);
    let job = async move { tree.offload(move || steps.next().is_none().then_some("done")).await };
    let task = cores.replica.apply.spawner().spawn_join(Class::Client, job);
    cores.run_until(|cores| cores.peaks[1] > 0);
    cores.siblings.iter().for_each(|(engine, _)| engine.note_work(50_000));
    cores.run_until(|_| task.is_finished());
    assert_eq!((task.take(), cores.offloaded()), (Some("done"), 0));
}

/// O1: the owner folds the inputs for which there is no room.
#[test]
fn inputs_that_wait_for_a_sibling_are_bounded() {
    let (mut cores, _) = prepare(b'p', 1);
    let (target, buffer) = (Key::new(b"result"), &mut Vec::new());
    cores.apply(&[PfMerge { target, sources: keys(&[*b"p\0"; 1_500], buffer) }.encode()], true);
    assert!((OFFLOAD_HELD_BYTES_MAX..OFFLOAD_HELD_BYTES_MAX + 13_000).contains(&cores.peaks[2]));
    assert_eq!(cores.replica.apply.lookups().backlog_pool.held_bytes(), 0);
    let result = cores.replica.read_at(&super::get(b"result"), cores.replica.apply.published().0, 0);
    assert!(matches!(result, OwnedReply::Bulk(bytes) if bytes.len() > 12_288));
}

/// T12: a SORT meets its memory limit before a later bad weight, although its elements wait.
#[test]
fn waiting_items_do_not_postpone_a_limit() {
    let (mut cores, _) = prepare(b'l', 1);
    let (key, buffer) = (Key::new(b"l\0"), &mut Vec::new());
    let elements = Sequence::pack([&b"no number"[..]], buffer);
    cores.apply(&[Push { key, end: End::Right, only_existing: false, elements }.encode()], true);
    let env = Env {
        at: Timestamp(10_000),
        time_ms: 0,
        time_shift_ms: 0,
        keyspace: REDIS_KEYSPACE,
        level: EXEC_LEVEL,
    };
    let mut tx = Tx::pinned(cores.replica.apply.tree(), cores.replica.apply.context(&env), None);
    tx.limits_mut().written_bytes_max = 75_000;
    let sort = Sort { key, order: ASCENDING, gets: Sequence::pack([], &mut Vec::new()) }.encode();
    let reply = cores.finish(async move {
        tx.run(Program::Operation(sort.as_operation())).await.expect("the disk is sound").reply
    });
    assert_eq!((reply_of(&reply), cores.offloaded()), (Reply::Error(ReplyError::TransactionTooLarge), 1));
}
