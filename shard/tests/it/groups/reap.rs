//! When a group looks for keys that expired, and what becomes of these.

use super::*;

/// A node whose group holds `count` keys that expire so.
fn mortals(count: u32, expire: Expire) -> SimNode {
    let groups_options = Options { reap_ms: 1_000, wal: pinion_wal::Options::tiny(), ..Options::default() };
    let options = SimOptions { groups_options, ..SimOptions::small(1, 1) };
    let mut node = start(SimDisk::new(1, Faults::default()), options);
    let mut builder = BatchBuilder::default();
    for number in 0..count {
        let name = format!("mortal {number}");
        let key = Key::new(name.as_bytes());
        builder.push(&Command::Set { key, value: b"v", when: SetWhen::Always, expire, get: false });
    }
    node.submit(GROUP, builder.finish(Kind::Commands, Origin { node: NodeId(1), core: CoreId(0), slot: 3 }));
    assert!(node.run_idle());
    node
}

/// O1: reclaiming writes tombstones: it waits while there is no memory for them, and asks for no turn meanwhile.
#[test]
fn nothing_is_reaped_without_room() {
    let mut node = mortals(1_000, Expire::In(300));
    let engine = node.cores()[0].engine().clone();
    let (before, room) = (engine.dirty_bytes(), engine.dirty_bytes_max());
    engine.set_dirty_bytes_max(0);
    let entries = node.applied(GROUP);
    node.pass_to(node.now().wall_ms + 5_000);
    assert!(engine.dirty_bytes() <= before, "{} of {before} bytes", engine.dirty_bytes());
    assert!(node.applied(GROUP).0 <= entries.0 + 3, "{} after {entries}", node.applied(GROUP));
    let deadline = node.cores()[0].next_deadline();
    assert!(deadline.is_none_or(|at| at > node.now().mono), "it spins");
    engine.set_dirty_bytes_max(room);
    let before = node.cores()[0].machine(GROUP).expect("it lives here").state().digest;
    node.pass_to(node.now().wall_ms + 5_000);
    assert_ne!(node.cores()[0].machine(GROUP).expect("it lives here").state().digest, before, "reaped");
}

#[test]
fn a_sweep_waits_for_the_latest_expiry_there_is() {
    let mut node = mortals(1, Expire::At(i64::MAX));
    node.pass_to(node.now().wall_ms + 6_000);
    assert_eq!(ask(&mut node, "mortal 0"), bulk("v"));
}

/// What a FLUSHALL has hidden is not reclaimed again, key by key, when it expires.
#[test]
fn what_was_flushed_is_not_reaped() {
    let mut node = mortals(10 * pinion_state::limits::REAP_ROWS, Expire::In(300));
    let mut builder = BatchBuilder::default();
    builder.push(&Command::FlushAll);
    node.submit(GROUP, builder.finish(Kind::Commands, Origin { node: NodeId(1), core: CoreId(0), slot: 4 }));
    assert!(node.run_idle());
    node.pass_to(node.now().wall_ms + 400);
    assert_eq!(write(&mut node, 5, &[("kept", "v")]), ok());
    let before = node.applied(GROUP);
    node.pass_to(node.now().wall_ms + 6_000);
    // Safe points only: a page of expired keys is an entry.
    assert!(node.applied(GROUP).0 <= before.0 + 3, "{} after {before}", node.applied(GROUP));
}

/// T6: what has expired is reclaimed by an entry of the log: its rows are gone for a reader that judges no expiry at all.
#[test]
fn expired_keys_are_reaped() {
    let groups_options = Options { reap_ms: 1_000, wal: pinion_wal::Options::tiny(), ..Options::default() };
    let options = SimOptions { groups_options, ..SimOptions::small(1, 1) };
    let mut node = start(SimDisk::new(1, Faults::default()), options);
    let mut builder = BatchBuilder::default();
    for name in ["a", "b", "c"] {
        let key = Key::new(name.as_bytes());
        builder.push(&Command::Set {
            key,
            value: b"v",
            when: SetWhen::Always,
            expire: Expire::In(300),
            get: false,
        });
    }
    node.submit(GROUP, builder.finish(Kind::Commands, Origin { node: NodeId(1), core: CoreId(0), slot: 3 }));
    assert_eq!(write(&mut node, 4, &[("kept", "v")]), ok());
    let before = node.cores()[0].machine(GROUP).expect("it lives here").state().digest;
    node.pass_to(node.now().wall_ms + 6_000);
    let machine = node.cores()[0].machine(GROUP).expect("it lives here");
    assert_ne!(machine.state().digest, before, "tombstones were written");
    assert_eq!(node.cores()[0].expired_keys(), 3);
    let applied = node.applied(GROUP);
    node.pass_to(node.now().wall_ms + 20_000);
    assert!(node.applied(GROUP).0 <= applied.0 + 2, "a group that rests is left alone");
    assert_eq!(ask(&mut node, "kept"), bulk("v"));
    assert_eq!(ask(&mut node, "b"), nil());
}

/// O4: however much is written, no row is read for a sweep while none can have expired.
#[test]
fn rows_are_swept_only_when_one_may_have_expired() {
    let mut node = mortals(2_000, Expire::In(1_000_000));
    node.cores()[0].engine().set_pool_bytes(0);
    node.cores_mut()[0].flush();
    node.pass_to(node.now().wall_ms + 5_000);
    let tree = node.cores()[0].machine(GROUP).expect("it lives here").tree().clone();
    let blocks = || tree.metrics().reads.data.hits + tree.metrics().reads.data.misses;
    let mut is_swept_after = |slot, expire| {
        let (before, mut builder) = (blocks(), BatchBuilder::default());
        builder.push(&Command::Set {
            key: Key::new(b"k"),
            value: b"v",
            when: SetWhen::Always,
            expire,
            get: false,
        });
        node.submit(GROUP, builder.finish(Kind::Commands, Origin { node: NodeId(1), core: CoreId(0), slot }));
        assert!(node.run_idle());
        node.pass_to(node.now().wall_ms + 8_000);
        (blocks() > before, node.cores()[0].expired_keys())
    };
    assert_eq!(is_swept_after(4, Expire::Keep), (false, 0));
    assert_eq!(is_swept_after(5, Expire::In(500_000)), (false, 0));
    assert_eq!(is_swept_after(6, Expire::In(2_000)), (true, 1));
    assert_eq!(is_swept_after(7, Expire::Keep), (false, 1));
}

/// Nobody has seen these being written.
#[test]
fn keys_in_the_tables_of_an_earlier_start_are_reaped() {
    let mut node = mortals(100, Expire::In(20_000));
    node.cores_mut()[0].flush();
    node.pass_to(node.now().wall_ms + 1_000);
    let image = node.into_disk().crashed(Pattern::Nothing, 1);
    let mut node = start(SimDisk::from_image(image, 2, Faults::default()), SimOptions::small(1, 1));
    node.pass_to(node.now().wall_ms + 35_000);
    assert_eq!(node.cores()[0].expired_keys(), 100);
}
