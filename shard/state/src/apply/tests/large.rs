//! Commands near their limits on memory and work.

use pinion_lsm::Timestamp;

use super::replica::Replica;
use crate::command::execute::Env;
use crate::command::operation::hash::HSet;
use crate::command::operation::payload::Restore;
use crate::command::operation::stream::storage::Stream;
use crate::command::operation::{Encode, OperationBuf, Program, Sequence};
use crate::command::tx::{Context, Outcome, Tx};
use crate::limits::{EXEC_LEVEL, ExecLimits};
use crate::{Key, REDIS_KEYSPACE, rdb};

fn begin(replica: &Replica, notifies: bool) -> Tx {
    let (at, keyspace) = (Timestamp(10_000), REDIS_KEYSPACE);
    let env = Env { at, time_ms: 5, time_shift_ms: 0, keyspace, level: EXEC_LEVEL };
    Tx::pinned(
        replica.apply.tree(),
        Context { notifies, notifies_new_keys: notifies, ..replica.apply.context(&env) },
        None,
    )
}

/// Runs an operation under changed limits.
fn run(notifies: bool, operation: OperationBuf, change: impl FnOnce(&mut ExecLimits)) -> Outcome {
    let mut replica = Replica::open(4);
    let mut tx = begin(&replica, notifies);
    change(tx.limits_mut());
    replica.finish(async move {
        tx.run(Program::Operation(operation.as_operation())).await.expect("the disk is sound")
    })
}

#[test]
fn many_rows_or_items_are_freed_by_a_task() {
    let mut replica = Replica::open(4);
    replica.settle();
    let idle = replica.tasks();
    for (count, tasks) in [(10_u32, 0), (5_000, 1)] {
        let mut tx = begin(&replica, false);
        let (elements, token) = (tx.new_elements(Key::new(b"k")), std::rc::Rc::new(()));
        let mut items = tx.gradual::<Vec<_>>();
        tx.savepoint();
        for number in 0..count {
            tx.put_element(&elements, &number.to_be_bytes(), Vec::new()).expect("it is small");
            items.push(token.clone());
        }
        assert!(items.into_items().next().is_some());
        assert_eq!(replica.tasks(), idle + tasks, "the rest of an iterator");
        tx.savepoint();
        assert_eq!(replica.tasks(), idle + 2 * tasks, "the undo log");
        drop(tx);
        assert_eq!(replica.tasks(), idle + 3 * tasks, "the rows");
        replica.settle();
        assert_eq!((replica.tasks(), std::rc::Rc::strong_count(&token)), (idle, 1));
    }
}

#[test]
fn reporting_new_keys_does_not_change_whether_a_command_exceeds_the_work_limit() {
    let writes = |notifies, rows| {
        let buffer = &mut Vec::new();
        let pairs = Sequence::pack([(&b"f"[..], &b"v"[..])], buffer);
        let operation = HSet { key: Key::new(b"k"), pairs, replies_ok: false }.encode();
        let limit = |limits: &mut ExecLimits| limits.command_work_bytes_max = rows * limits.row_work_bytes;
        !run(notifies, operation, limit).writes.is_empty()
    };
    let [silent, reporting] =
        [false, true].map(|notifies| [0, 1, 2, 3, 4].map(|rows| writes(notifies, rows)));
    assert!(!silent[0] && silent[4]);
    assert_eq!(silent, reporting);
}

#[test]
fn restoring_an_expired_collection_discards_its_rows_in_counted_steps() {
    let mut value = Vec::new();
    rdb::put_length(1_000, &mut value);
    (0..1_000).for_each(|number| rdb::put_string(format!("m{number}").as_bytes(), usize::MAX, &mut value));
    let restore = |ttl_ms, rows: usize| {
        let (key, kind, value) = (Key::new(b"k"), rdb::kind::SET, &value[..]);
        let operation = Restore { key, replace: false, ttl_ms, is_absolute: true, kind, version: 10, value };
        run(false, operation.encode(), |limits| limits.command_work_bytes_max = rows * limits.row_work_bytes)
    };
    // Building takes 3 steps for each member, and discarding takes 2 more.
    let (live, expired) = (restore(0, 4_000), restore(1, 6_000));
    assert!(!live.writes.is_empty() && expired.writes.is_empty() && expired.reply == live.reply);
    assert_ne!(restore(1, 4_000).reply, live.reply);
}

#[test]
fn a_group_writes_new_consumers_before_it_is_saved() {
    let mut replica = Replica::open(4);
    let mut tx = begin(&replica, false);
    replica.finish(async move {
        let mut stream = Stream::create(&mut tx, Key::new(b"s"));
        let mut group = stream.create_group(&mut tx, b"g").await.expect("it is small").expect("it is new");
        group.save(&mut tx, &mut stream).expect("it is small");
        let mut numbers = Vec::new();
        for name in 0..200_u8 {
            numbers.push(group.add_consumer(&mut tx, &[name], 7, None).await.expect("it is small"));
        }
        let mut written = stream.group(&mut tx, b"g").await.expect("it is sound").expect("it exists");
        assert_eq!(written.consumer(&mut tx, numbers[100]).await.expect("it was written").name, [100]);
    });
}
