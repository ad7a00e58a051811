//! Directed tests of operations: large hashes, MULTI blocks and WATCH.

mod field_expiry;
mod pieces;
mod prefetch;
mod sets;

use std::collections::{BTreeMap, BTreeSet};

use pinion_lsm::Timestamp;

use super::replica::{Replica, committed, control_entry};
use super::{NIL, get, set};
use crate::command::operation::exec::{Exec, Watched};
use crate::command::operation::hash::{HGet, HGetAll, HLen, HRandField, HScan, HSet};
use crate::command::operation::keyspace::{Query, Watch, Write};
use crate::command::operation::reclaim::Reclaim;
use crate::command::operation::{Encode, OperationBuf, Sequence};
use crate::command::tx::Tx;
use crate::encoding::part::{Part, parts};
use crate::members::Level;
use crate::reply::OwnedReply;
use crate::{
    BatchBuf, BatchBuilder, Command, Committed, Control, Expire, ExpireWhen, Key, Kind, List, Read, Reply,
    ReplyError, Stamp,
};

fn wrap(command: Command<'_>) -> OperationBuf {
    Write { command }.encode()
}

fn delete(key: &[u8]) -> OperationBuf {
    wrap(Command::Del { keys: List::new(&[key]) })
}

/// HSET of the fields `f<n>`, each with the value `v`.
fn hset(key: &[u8], numbers: std::ops::Range<usize>) -> OperationBuf {
    let (fields, mut packed): (Vec<_>, _) =
        (numbers.map(|number| format!("f{number}")).collect(), Vec::new());
    let pairs = Sequence::pack(fields.iter().map(|field| (field.as_bytes(), &b"v"[..])), &mut packed);
    HSet { key: Key::new(key), pairs, replies_ok: false }.encode()
}

fn exec(watches: &[Watched<'_>], steps: &[OperationBuf]) -> OperationBuf {
    let (mut first, mut second) = (Vec::new(), Vec::new());
    let watches = Sequence::pack(watches.iter().copied(), &mut first);
    Exec {
        watches,
        steps: Sequence::pack(
            steps.iter().map(|step| (crate::REDIS_KEYSPACE, step.as_operation())),
            &mut second,
        ),
    }
    .encode()
}

fn nested(parts: &[Part<'_>]) -> OwnedReply {
    let mut bytes = Vec::new();
    parts.iter().for_each(|part| part.put(&mut bytes));
    OwnedReply::Nested(bytes)
}

fn bulks(reply: &OwnedReply) -> Vec<Vec<u8>> {
    let OwnedReply::Nested(bytes) = reply else { panic!("{reply:?} has no parts") };
    parts(bytes)
        .filter_map(|part| if let Part::Bulk(bytes) = part { Some(bytes.to_vec()) } else { None })
        .collect()
}

const fn int(number: i64) -> OwnedReply {
    OwnedReply::Plain(Reply::Int(number))
}

impl Replica {
    fn operation_entry(&self, base: u64, time_ms: u64, operation: &OperationBuf) -> Committed {
        let mut builder = BatchBuilder::default();
        builder.push_operation(operation.as_operation());
        committed(self.next_index().0, base, time_ms, builder, Kind::Operations)
    }

    fn operate(&mut self, base: u64, time_ms: u64, operation: &OperationBuf) -> OwnedReply {
        self.submit(self.operation_entry(base, time_ms, operation)).remove(0)
    }

    fn query(&mut self, operation: &impl Encode) -> OwnedReply {
        let at = self.apply.published().0;
        self.read_at(&Read::Operation { operation: operation.encode().as_operation() }, at, 0)
    }

    fn watch<'k>(&mut self, key: &'k [u8]) -> Watched<'k> {
        let (key, mut packed) = (Key::new(key), Vec::new());
        let OwnedReply::Nested(reply) = self.query(&Watch { keys: Sequence::pack([key], &mut packed) })
        else {
            panic!("WATCH replies with an array")
        };
        let [_, Part::Int(at), Part::Int(existed)] = parts(&reply).collect::<Vec<_>>()[..] else {
            panic!("WATCH replies with a timestamp and a flag")
        };
        Watched {
            keyspace: crate::REDIS_KEYSPACE,
            key,
            at: Timestamp(at as u64),
            existed: existed > 0,
            field_deadline_ms: (existed > 1).then_some(existed as u64),
        }
    }
}

/// A peer must not be able to nest operations without bound, or to pass a write as a read.
#[test]
fn nested_and_writing_reads_are_refused() {
    let (write, read) = (hset(b"k", 0..1), HLen { key: Key::new(b"k") }.encode());
    let opens = |operation: &OperationBuf| {
        let mut archive = Vec::new();
        Read::Operation { operation: operation.as_operation() }.archive(&mut archive);
        Read::open(&archive).is_ok()
    };
    let nesting = Query { read: Read::Operation { operation: read.as_operation() } }.encode();
    assert_eq!([opens(&read), opens(&write), opens(&nesting)], [true, false, false]);
}

#[test]
fn deleting_a_large_hash_writes_one_row() {
    let mut replica = Replica::open(4);
    assert_eq!(replica.operate(100, 0, &hset(b"h", 0..5_000)), int(5_000));
    replica.flush();
    let mut expected = replica.apply.digest().expect("nothing is in flight");
    let row = Key::new(b"h").row(crate::REDIS_KEYSPACE, crate::RowKind::Metadata);
    expected.add(&row, Timestamp(200), pinion_lsm::Cell::Tombstone);
    assert_eq!(replica.operate(200, 0, &delete(b"h")), int(1));
    assert_eq!(replica.apply.digest(), Some(expected));
    assert_eq!(
        replica.operate(300, 0, &hset(b"h", 4_000..4_500)),
        int(500),
        "old fields are not found again"
    );
}

/// The block creates two generations of one key at the same timestamp.
#[test]
fn a_hash_that_is_deleted_and_recreated_in_one_block_loses_its_old_fields() {
    let mut replica = Replica::open(4);
    let block = exec(&[], &[hset(b"h", 0..400), delete(b"h"), hset(b"h", 300..700)]);
    let expected = nested(&[Part::Array(3), Part::Int(400), Part::Int(1), Part::Int(400)]);
    assert_eq!(replica.operate(100, 0, &block), expected);
    assert_eq!(replica.query(&HGet { key: Key::new(b"h"), field: b"f0" }), NIL);
}

#[test]
fn a_write_after_a_flush_in_one_block_survives() {
    let mut replica = Replica::open(4);
    replica.execute(100, 0, &[set(b"old", b"1")]);
    let read_old = Query { read: get(b"old") }.encode();
    let steps = [wrap(set(b"before", b"2")), wrap(Command::FlushAll), read_old, wrap(set(b"after", b"3"))];
    let expected = nested(&[Part::Array(4), Part::Ok, Part::Ok, Part::Nil, Part::Ok]);
    assert_eq!(replica.operate(200, 0, &exec(&[], &steps)), expected);
    for base in [300, 400, 500] {
        let seen = [&b"old"[..], b"before", b"after"].map(|key| replica.read_at(&get(key), base - 100, 0));
        assert_eq!(seen, [NIL, NIL, OwnedReply::Bulk(b"3".to_vec())]);
        replica.control(base, 0, &[Control::SafePoint { at: base - 100 }]);
        replica.flush();
    }
}

/// O1: a block that would write too much writes nothing.
#[test]
fn a_block_over_the_write_limit_has_no_effect() {
    let mut replica = Replica::open(4);
    let keys: Vec<[u8; 1]> = (0..9).map(|key| [key]).collect();
    replica.execute(50, 0, &[set(b"large", &vec![1; 16 << 20])]);
    let grow = |key: &[u8]| {
        wrap(Command::Transfer { keys: List::new(&[b"large", key]), replace: true, remove: false })
    };
    let steps: Vec<_> = keys.iter().map(|key| grow(key)).collect();
    let digest = replica.apply.digest();
    let refused = OwnedReply::Plain(Reply::Error(ReplyError::TransactionTooLarge));
    assert_eq!(replica.operate(100, 0, &exec(&[], &steps)), refused);
    assert_eq!(replica.apply.digest(), digest);
}

/// O1: a block may rewrite a row many times, but its work is limited, also if it only reads.
#[test]
fn a_block_over_the_work_limit_has_no_effect() {
    let mut replica = Replica::open(4);
    let key = Key::new(b"bits");
    replica.execute(100, 0, &[set(b"bits", &vec![0; 4 << 20])]);
    let expire = wrap(Command::Expire { key, expire: Expire::In(1_000), when: ExpireWhen::Always });
    let reply = replica.operate(200, 0, &exec(&[], &vec![expire.clone(); 40]));
    assert!(matches!(reply, OwnedReply::Nested(_)), "{reply:?}");
    let digest = replica.apply.digest();
    let mut steps = vec![Query { read: Read::Exists { keys: List::new(&[b"bits"]) } }.encode(); 260];
    steps[0] = expire;
    let refused = OwnedReply::Plain(Reply::Error(ReplyError::TransactionTooLarge));
    assert_eq!(replica.operate(300, 0, &exec(&[], &steps)), refused);
    assert_eq!(replica.apply.digest(), digest);
}

/// T12: the work of a block does not depend on which rows are in memory. The longest block that
/// passes is therefore the same on every replica.
#[test]
fn rows_that_are_read_ahead_do_not_count_as_work() {
    let mut keys = vec![&b"target"[..], b"hash"];
    keys.resize(17, b"absent");
    let failing = wrap(Command::BitOp { op: crate::BitOp::Or, keys: List::new(&keys) });
    let heavy = Query { read: Read::Exists { keys: List::new(&[b"large"]) } }.encode();
    // The heavy steps leave about 2 KiB of the limit: enough for one row, but not for sixteen.
    let mut steps = vec![failing];
    steps.resize(257, heavy);
    for is_on_disk in [false, true] {
        let mut replica = Replica::open(4);
        replica.operate(100, 0, &hset(b"hash", 0..1));
        if is_on_disk {
            replica.flush();
        }
        replica.execute(200, 0, &[set(b"large", &vec![0; (4 << 20) - 2 * 256 - 3 - 8])]);
        let reply = replica.operate(300, 0, &exec(&[], &steps));
        assert!(matches!(reply, OwnedReply::Nested(_)), "on disk: {is_on_disk}: {reply:?}");
    }
}

/// O1: a read that outgrows the memory for read tasks starts again and gives the whole reply.
#[test]
fn a_large_read_releases_the_shared_memory_and_completes() {
    let mut replica = Replica::open(4);
    let (key, value, mut packed) = (Key::new(b"h"), vec![7; 1 << 20], Vec::new());
    let fields: Vec<[u8; 1]> = (0..12).map(|field| [field]).collect();
    let pairs = Sequence::pack(fields.iter().map(|field| (&field[..], &value[..])), &mut packed);
    replica.operate(100, 0, &HSet { key, pairs, replies_ok: false }.encode());
    assert_eq!(bulks(&replica.query(&HGetAll { key, fields: false, values: true })), vec![value; 12]);
    let pool = &replica.apply.lookups().read_pool;
    assert_eq!(pool.held_bytes(), 0);
    assert!((8 << 20..10 << 20).contains(&pool.expected_bytes()), "{pool:?}");
}

/// O1
#[test]
fn a_row_that_a_read_has_fetched_ahead_counts_or_is_dropped() {
    let Replica { apply, .. } = &Replica::open(4);
    let (at, pool) = (apply.published(), &apply.lookups().read_pool);
    let reads = [(); 3].map(|()| {
        let mut tx = Tx::over_snapshot(&apply.tree().snapshot(at), apply.read_context(0, at, 0), None);
        let cell = pinion_lsm::OwnedCell::Inline(vec![0; 3 << 20].into());
        tx.supply_row(crate::RowKey::join(b"row", b""), Some((at, cell)));
        tx
    });
    assert_eq!(pool.held_bytes(), 6 << 20);
    drop(reads);
    assert_eq!(pool.held_bytes(), 0);
}

/// Nearly every seek lands behind these fields, and then reaches only the first 32 of them.
#[test]
fn hrandfield_ends_when_positions_are_crowded() {
    let is_early = |field: &[u8; 8]| xxhash_rust::xxh3::xxh3_64(field).leading_zeros() >= 12;
    let fields: Vec<[u8; 8]> = (0..u64::MAX).map(u64::to_le_bytes).filter(is_early).take(1_300).collect();
    let (mut replica, key, mut packed) = (Replica::open(4), Key::new(b"h"), Vec::new());
    let pairs = Sequence::pack(fields.iter().map(|field| (&field[..], &b"v"[..])), &mut packed);
    replica.operate(100, 0, &HSet { key, pairs, replies_ok: false }.encode());
    // Without the bound on seeks, a few draws would exceed the work limit.
    let draws = vec![HRandField { key, count: Some(40), values: false }.encode(); 20];
    let drawn = bulks(&replica.operate(200, 0, &exec(&[], &draws)));
    assert_eq!(drawn.len(), 20 * 40);
    assert!(drawn.chunks(40).all(|draw| draw.iter().collect::<BTreeSet<_>>().len() == 40));
}

/// A large command is written over several runs, and is visible only when all of it is.
#[test]
fn a_large_command_yields_and_appears_at_once() {
    let mut replica = Replica::open(4);
    replica.apply.submit(replica.operation_entry(100, 0, &hset(b"h", 0..30_000))).expect("it is the next");
    let mut partial_runs = 0;
    while replica.apply.published() < Timestamp(100) {
        partial_runs += usize::from(replica.apply.reorder_buffer.is_writing());
        assert_eq!(replica.query(&HLen { key: Key::new(b"h") }), int(0));
        replica.run_once().expect("it can be executed");
        replica.step_disk();
    }
    assert!(partial_runs >= 2, "{partial_runs}");
    assert_eq!(replica.query(&HLen { key: Key::new(b"h") }), int(30_000));
}

#[test]
fn exec_fails_exactly_when_a_watched_key_has_changed() {
    let expire = |millis| {
        wrap(Command::Expire { key: Key::new(b"k"), expire: Expire::In(millis), when: ExpireWhen::Always })
    };
    let cases = [
        (vec![hset(b"k", 0..500)], vec![hset(b"other", 0..1)], true),
        (vec![hset(b"k", 0..500)], vec![hset(b"k", 7..8)], false),
        (vec![hset(b"k", 0..1)], vec![delete(b"k")], false),
        (vec![hset(b"k", 0..1)], vec![wrap(Command::FlushAll)], false),
        (vec![hset(b"k", 0..1), expire(5)], vec![], false),
        (vec![hset(b"k", 0..1), expire(50)], vec![], true),
        (vec![], vec![wrap(Command::FlushAll), delete(b"k")], true),
        (vec![], vec![hset(b"k", 0..1), delete(b"k")], false),
        (vec![], vec![hset(b"k", 0..1), wrap(Command::FlushAll)], false),
    ];
    for (number, (before, between, passes)) in cases.into_iter().enumerate() {
        let mut replica = Replica::open(4);
        (100..).zip(&before).for_each(|(base, operation)| drop(replica.operate(base, 0, operation)));
        let watched = replica.watch(b"k");
        (200..).zip(&between).for_each(|(base, operation)| drop(replica.operate(base, 0, operation)));
        let reply = replica.operate(300, 10, &exec(&[watched], &[wrap(set(b"done", b"1"))]));
        let expected = if passes { nested(&[Part::Array(1), Part::Ok]) } else { nested(&[Part::NilArray]) };
        assert_eq!(reply, expected, "case {number}");
        assert_eq!(replica.read_at(&get(b"done"), 300, 10) != NIL, passes, "case {number}");
    }
}

/// T12: an entry of release 0.2 keeps its result.
#[test]
fn only_exec_level_2_shows_watch_a_key_that_one_block_wrote_and_flushed() {
    for (level, verdict) in [(1, Part::Array(0)), (2, Part::NilArray)] {
        let mut replica = Replica::open(4);
        let watched = replica.watch(b"k");
        let entry =
            replica.operation_entry(100, 0, &exec(&[], &[wrap(set(b"k", b"v")), wrap(Command::FlushAll)]));
        let mut batch = BatchBuf::from_bytes(entry.data.to_vec()).expect("it is one batch");
        batch.stamp_at(Level(level), &Stamp { base: Timestamp(100), ..Stamp::default() });
        replica.submit(Committed { data: batch.into_bytes().into(), ..entry });
        assert_eq!(replica.operate(200, 0, &exec(&[watched], &[])), nested(&[verdict]));
    }
}

/// T12: compaction keeps a tombstone until no replay can run an EXEC that looks at it.
#[test]
fn a_replayed_exec_sees_the_tombstone_that_the_first_run_saw() {
    let mut replica = Replica::open(4);
    let watched = replica.watch(b"k");
    for (base, operation) in [(100, wrap(set(b"k", b"v"))), (200, delete(b"k"))] {
        replica.operate(base, 0, &operation);
        replica.flush();
    }
    let block = replica.operation_entry(300, 0, &exec(&[watched], &[wrap(set(b"done", b"1"))]));
    assert_eq!(replica.submit(block.clone()), [nested(&[Part::NilArray])]);
    replica.submit(control_entry(replica.next_index().0, 400, 0, &[Control::SafePoint { at: 350 }]));
    for _ in 0..100 {
        replica.step_disk();
    }
    let (disk, sim) = replica.close();
    let mut replica = Replica::on(disk, sim, 4, pinion_lsm::Options::default(), 0);
    assert_eq!(replica.submit(block), [nested(&[Part::NilArray])]);
}

#[test]
fn an_absent_key_that_was_watched_before_the_safe_point_counts_as_changed() {
    let mut replica = Replica::open(4);
    replica.execute(50, 0, &[set(b"present", b"v")]);
    let watches = [replica.watch(b"absent"), replica.watch(b"present")];
    replica.control(100, 0, &[Control::SafePoint { at: 99 }]);
    assert_eq!(replica.operate(200, 0, &exec(&watches[..1], &[])), nested(&[Part::NilArray]));
    assert_eq!(replica.operate(300, 0, &exec(&watches[1..], &[])), nested(&[Part::Array(0)]));
}

#[test]
fn reclaim_spares_a_live_generation() {
    let mut replica = Replica::open(4);
    replica.operate(100, 0, &hset(b"h", 0..500));
    let (digest, mut packed) = (replica.apply.digest(), Vec::new());
    let names = Sequence::pack([&b"name"[..]], &mut packed);
    replica.operate(200, 0, &Reclaim { key: Key::new(b"h"), generation: 100, bytes: 0, names }.encode());
    assert_eq!(replica.apply.digest(), digest);
    replica.operate(300, 0, &Reclaim { key: Key::new(b"h"), generation: 99, bytes: 0, names }.encode());
    assert_ne!(replica.apply.digest(), digest);
}

#[test]
fn hscan_returns_each_field_once_while_the_hash_grows() {
    let mut replica = Replica::open(4);
    replica.operate(100, 0, &hset(b"h", 0..1_000));
    replica.flush();
    let (mut cursor, mut seen) = (0, Vec::new());
    for page in 1.. {
        let mut reply =
            bulks(&replica.query(&HScan { key: Key::new(b"h"), cursor, count: 50, pattern: None }));
        cursor = String::from_utf8(reply.remove(0)).expect("it is text").parse().expect("it is a number");
        assert!(cursor < 1 << 53 && reply.len() <= 100);
        seen.extend(reply.into_iter().step_by(2));
        if cursor == 0 {
            break;
        }
        replica.operate(100 + page as u64, 0, &hset(b"h", 1_000 + 10 * page..1_010 + 10 * page));
    }
    let distinct: BTreeSet<_> = seen.iter().collect();
    assert_eq!(distinct.len(), seen.len());
    assert!((0..1_000).all(|number| distinct.contains(&format!("f{number}").into_bytes())));
}

/// The lengths cover an inline hash, one pass over a large one, and seeks.
#[test]
fn hrandfield_spreads_over_all_fields() {
    for (len, count) in [(10, 3), (300, -300), (1_100, 30), (1_100, -30)] {
        let mut replica = Replica::open(4);
        replica.operate(100, 0, &hset(b"h", 0..len));
        let mut draws = BTreeMap::<Vec<u8>, usize>::new();
        for _ in 0..30 * len / i64::unsigned_abs(count) as usize {
            let fields =
                bulks(&replica.query(&HRandField { key: Key::new(b"h"), count: Some(count), values: false }));
            assert_eq!(fields.len() as u64, count.unsigned_abs());
            assert!(count < 0 || fields.iter().collect::<BTreeSet<_>>().len() == fields.len());
            fields.into_iter().for_each(|field| *draws.entry(field).or_default() += 1);
        }
        assert_eq!(draws.len(), len);
        assert!(draws.values().all(|&draws| draws < 90), "{len} fields: {:?}", draws.values().max());
    }
}

/// A read that waits for the disk between the metadata row and an element row keeps its snapshot.
#[test]
fn a_waiting_hash_read_survives_compaction_of_its_versions() {
    let mut replica = Replica::open(4);
    replica.operate(100, 0, &hset(b"h", 0..500));
    replica.flush();
    let hget = HGet { key: Key::new(b"h"), field: b"f7" }.encode();
    let waiting = replica.begin_read(&Read::Operation { operation: hget.as_operation() }, 100, 0);
    replica.execute(200, 0, &[Command::FlushAll]);
    for base in [300, 400] {
        replica.control(base, 0, &[Control::SafePoint { at: base - 1 }]);
        replica.flush();
    }
    assert_eq!(
        replica.finish_read(waiting.expect_err("its rows are on the disk")),
        OwnedReply::Bulk(b"v".to_vec())
    );
    replica.flush();
    assert_eq!(replica.apply.tree().metrics().level_rows.iter().sum::<u64>(), 0, "the rows were dropped");
}

#[test]
fn reads_between_the_slices_of_a_write_find_the_old_versions() {
    let (mut replica, key, mut packed) = (Replica::open(4), Key::new(b"h"), Vec::new());
    replica.apply.allow_overwriting(true);
    let write = hset(b"h", 0..10_000);
    replica.operate(100, 0, &write);
    replica.apply.submit(replica.operation_entry(200, 0, &write)).unwrap();
    let read =
        crate::operation::hash::HMGet { key, fields: Sequence::pack([&b"f1"[..], b"f2"], &mut packed) };
    while !replica.apply.is_idle() {
        replica.run_once().unwrap();
        replica.step_disk();
        assert_eq!(bulks(&replica.query(&read)), [b"v"; 2]);
    }
}
