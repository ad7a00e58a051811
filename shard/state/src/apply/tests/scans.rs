//! Scans of element rows: their ranges and directions, and when they run on the stack.

use std::collections::BTreeMap;

use pinion_io::disk::Disk;
use pinion_lsm::{KeyRange, Options, Timestamp};
use pinion_testkit::disk::{Faults, SimDisk};
use pinion_testkit::seeds;

use super::replica::{Replica, committed};
use crate::command::execute::Env;
use crate::command::operation::hash::{HDel, HGetAll, HSet};
use crate::command::operation::{Encode, OperationBuf, Sequence};
use crate::command::tx::Tx;
use crate::limits::EXEC_LEVEL;
use crate::{BatchBuilder, Control, Key, Kind, REDIS_KEYSPACE, Read};

/// A replica with small blocks and partitions, so that a scan crosses many of them.
fn open(cache_bytes: usize) -> Replica {
    let options =
        Options { block_bytes: 256, partition_blocks: 4, blob_bytes_min: 300, ..Options::default() };
    let mut replica = Replica::on(Disk::new(), SimDisk::new(7, Faults::default()), 4, options, cache_bytes);
    replica.control(1, 0, &[Control::Own { range: 1, version: 1, first_slot: 0, last_slot: 16383 }]);
    replica
}

/// Applies a write. The first one has timestamp 200.
fn write(replica: &mut Replica, operation: &OperationBuf) {
    let (mut builder, index) = (BatchBuilder::default(), replica.next_index().0);
    builder.push_operation(operation.as_operation());
    replica.submit(committed(index, 100 * index, 0, builder, Kind::Operations));
}

/// Sets fields of the hash `h` to values of `bytes`, or deletes them.
fn change(replica: &mut Replica, numbers: impl Iterator<Item = u16>, bytes: Option<usize>) {
    let (key, fields): (_, Vec<_>) = (Key::new(b"h"), numbers.map(u16::to_be_bytes).collect());
    let (fields, value) = (fields.iter().map(|field| &field[..]), vec![b'v'; bytes.unwrap_or(0)]);
    let mut packed = Vec::new();
    let operation = match bytes {
        None => HDel { key, fields: Sequence::pack(fields, &mut packed) }.encode(),
        Some(_) => {
            let pairs = Sequence::pack(fields.map(|field| (field, &value[..])), &mut packed);
            HSet { key, pairs, replies_ok: false }.encode()
        }
    };
    write(replica, &operation);
}

/// A hash whose rows and tombstones are in two tables and the pool.
fn layered(cache_bytes: usize) -> Replica {
    let mut replica = open(cache_bytes);
    change(&mut replica, 0..150, Some(20));
    replica.flush();
    change(&mut replica, (0..150).step_by(3), None);
    change(&mut replica, (0..180).step_by(7), Some(400));
    replica.flush();
    change(&mut replica, (0..150).step_by(5), None);
    change(&mut replica, (0..200).step_by(11), Some(5));
    replica
}

#[test]
fn a_scan_merges_its_range_with_the_writes_of_its_transaction_in_both_directions() {
    let (mut replica, mut rng) = (layered(1 << 20), fastrand::Rng::with_seed(seeds::seed(1)));
    let (at, keyspace) = (Timestamp(10_000), REDIS_KEYSPACE);
    let env = Env { at, time_ms: 0, time_shift_ms: 0, keyspace, level: EXEC_LEVEL };
    let mut tx = Tx::pinned(replica.apply.tree(), replica.apply.context(&env), None);
    replica.finish(async move {
        let elements = tx.elements(Key::new(b"h"), Timestamp(200));
        let rows = async |tx: &mut Tx, from: &[u8], to: Option<&[u8]>, is_reverse: bool| {
            let (mut scan, mut rows) =
                (tx.scan_range(&elements, from, to, is_reverse).expect("it begins"), Vec::new());
            while let Some((name, cell)) = scan.next(tx).await.expect("the disk is sound") {
                rows.push((name.to_vec(), cell));
            }
            rows
        };
        let mut model: BTreeMap<_, _> = rows(&mut tx, b"", None, false).await.into_iter().collect();
        assert!(model.len() > 100);
        let mut names: Vec<_> = model.keys().cloned().chain([vec![], vec![0xff; 9]]).collect();
        names.extend((0..50).map(|_| vec![0, rng.u8(..)]));
        for round in 0..200 {
            let [name, from, to] = [(); 3].map(|()| names[rng.usize(..names.len())].clone());
            if rng.bool() {
                tx.put_element(&elements, &name, vec![round]).expect("it is small");
                model.insert(name, vec![round]);
            } else {
                tx.delete_element(&elements, &name).expect("it is small");
                model.remove(&name);
            }
            let (to, is_reverse) = ((round % 4 > 0).then_some(&to[..]), rng.bool());
            let mut expected: Vec<_> = model.clone().into_iter().collect();
            expected.retain(|(name, _)| *name >= from && to.is_none_or(|to| **name < *to));
            if is_reverse {
                expected.reverse();
            }
            assert_eq!(rows(&mut tx, &from, to, is_reverse).await, expected, "round {round}");
        }
    });
}

#[test]
fn a_step_over_memory_starts_no_read_and_can_be_repeated_over_the_disk() {
    for is_reverse in [false, true] {
        // The writes have filled the cache, so the replica is reopened.
        let mut replica = layered(1 << 20);
        replica.flush();
        let (disk, sim) = replica.close();
        let mut replica = Replica::on(disk, sim, 4, Options::default(), 1 << 20);
        let mut walk = || {
            let mut cursor = replica.apply.tree().cursor(KeyRange::default(), Timestamp::MAX);
            let own = |row: pinion_lsm::Row<'_>| (row.key.to_vec(), row.value.to_vec());
            let (mut rows, mut misses) = (Vec::new(), 0);
            loop {
                let mut row = cursor.try_step(is_reverse).map(|row| row.expect("it is sound").map(own));
                assert_eq!(replica.disk_operations(), 0, "a read was started");
                if row.is_none() {
                    misses += 1;
                    (row, cursor) = replica.finish(async move {
                        let row = if is_reverse { cursor.prev().await } else { cursor.next().await };
                        (Some(row.expect("it is sound").map(own)), cursor)
                    });
                }
                let Some(row) = row.flatten() else { return (rows, misses) };
                rows.push(row);
            }
        };
        let ((cold, cold_misses), (warm, warm_misses)) = (walk(), walk());
        assert!(cold.len() > 100 && cold_misses > 10, "{} rows, {cold_misses} misses", cold.len());
        assert_eq!((warm, warm_misses), (cold, 0));
    }
}

#[test]
fn a_short_scan_runs_on_the_stack_unless_it_needs_the_disk_or_passes_many_tombstones() {
    let mut replica = layered(1 << 20);
    let all = HGetAll { key: Key::new(b"h"), fields: true, values: true }.encode();
    let read = Read::Operation { operation: all.as_operation() };
    let begin = |replica: &Replica| replica.begin_read(&read, replica.apply.published().0, 0);
    let Err(pending) = begin(&replica) else { panic!("the tables are not cached") };
    let expected = replica.finish_read(pending);
    assert_eq!(begin(&replica).ok(), Some(expected.clone()));
    change(&mut replica, 1_000..1_400, Some(1));
    change(&mut replica, 1_000..1_400, None);
    let Err(pending) = begin(&replica) else { panic!("400 tombstones were passed on the stack") };
    assert_eq!(replica.finish_read(pending), expected);
}
