//! Operations on a lone node: the feature level, WATCH and the safe point, and garbage collection.

use pinion_state::List;
use pinion_state::members::Level;
use pinion_state::operation::hash::{Condition, HExpire, HLen, HSet};
use pinion_state::operation::keyspace::{Watch, Write};
use pinion_state::operation::stream::{Keep, NewId, Trim, XAdd, XLen, XTrim};
use pinion_state::operation::{Encode, OperationBuf, Sequence};

use super::*;

fn options() -> SimOptions {
    let groups_options = Options { reap_ms: 1_000, ..Options::default() };
    SimOptions { groups_options, ..SimOptions::small(1, 1) }
}

fn raise_level(node: &mut SimNode) {
    node.cores_mut()[0].raise_level(&|_| Some(Level::OWN));
    node.pass_to(node.now().wall_ms + 100);
}

fn upgraded() -> SimNode {
    let mut node = start(SimDisk::new(1, Faults::default()), options());
    raise_level(&mut node);
    node
}

fn submit(node: &mut SimNode, operation: &OperationBuf) {
    let mut builder = BatchBuilder::default();
    builder.push_operation(operation.as_operation());
    node.submit(
        GROUP,
        builder.finish(Kind::Operations, Origin { node: NodeId(1), core: CoreId(0), slot: 1 }),
    );
}

fn reply(node: &mut SimNode) -> Option<OwnedReply> {
    (0..1_000_000).find_map(|_| {
        node.step();
        node.take_reply(to(1, 0))
    })
}

fn execute(node: &mut SimNode, operation: &OperationBuf) -> Option<OwnedReply> {
    submit(node, operation);
    reply(node)
}

fn query(node: &mut SimNode, operation: &impl Encode) -> Option<OwnedReply> {
    node.read(
        GROUP,
        &Read::Operation { operation: operation.encode().as_operation() },
        to(1, 0),
        After::Nothing,
    );
    reply(node)
}

fn hset(key: &str, fields: usize) -> OperationBuf {
    let (fields, mut packed): (Vec<_>, _) =
        ((0..fields).map(|field| field.to_string()).collect(), Vec::new());
    let pairs = Sequence::pack(fields.iter().map(|field| (field.as_bytes(), &b"value"[..])), &mut packed);
    HSet { key: Key::new(key.as_bytes()), pairs, replies_ok: true }.encode()
}

fn hlen(node: &mut SimNode, key: &str) -> Option<OwnedReply> {
    query(node, &HLen { key: Key::new(key.as_bytes()) })
}

fn int(number: i64) -> Option<OwnedReply> {
    Some(OwnedReply::Plain(Reply::Int(number)))
}

fn restart(node: SimNode) -> SimNode {
    let image = node.into_disk().crashed(Pattern::Nothing, 1);
    start(SimDisk::from_image(image, 2, Faults::default()), options())
}

/// M1: a group logs no operation before its feature level allows it. A lone node keeps its level.
#[test]
fn operations_wait_for_the_feature_level() {
    let mut node = start(SimDisk::new(1, Faults::default()), options());
    submit(&mut node, &hset("refused", 1));
    node.pass_to(node.now().wall_ms + pinion_state::limits::WAIT_MS_MAX + 100);
    assert_eq!(node.take_reply(to(1, 0)), error(ReplyError::TryAgain));
    submit(&mut node, &hset("delayed", 1));
    raise_level(&mut node);
    assert_eq!(reply(&mut node), ok());

    let mut node = restart(node);
    assert_eq!(node.cores()[0].cluster_members().level, Level::OWN);
    assert_eq!([hlen(&mut node, "refused"), hlen(&mut node, "delayed")], [int(0), int(1)]);
    assert_eq!(execute(&mut node, &hset("again", 1)), ok());
}

#[test]
fn watching_an_absent_key_holds_the_safe_point_for_a_bounded_time() {
    let mut node = upgraded();
    let apply = |node: &SimNode| {
        let machine = node.cores()[0].machine(GROUP).expect("it lives here");
        (machine.published(), machine.state().safe_point)
    };
    let (watched_at, mut packed) = (apply(&node).0, Vec::new());
    query(&mut node, &Watch { keys: Sequence::pack([Key::new(b"absent")], &mut packed) });
    let mut write_for = |millis: u64| {
        for _ in 0..millis / 500 {
            assert_eq!(write(&mut node, 2, &[("other", "v")]), ok());
            node.pass_to(node.now().wall_ms + 500);
        }
        apply(&node).1
    };
    assert!(write_for(pinion_state::limits::WATCH_HOLD_MS - 2_000) <= watched_at);
    assert!(write_for(4_000) > watched_at);
}

/// Rows in tables once everything is flushed and compactions have settled.
fn settled_rows(node: &mut SimNode) -> u64 {
    for _ in 0..4 {
        node.pass_to(node.now().wall_ms + 4_000);
        node.cores_mut()[0].flush();
    }
    node.pass_to(node.now().wall_ms + 1_000);
    node.cores()[0].machine(GROUP).expect("it lives here").tree().metrics().level_rows.iter().sum()
}

#[test]
fn element_rows_are_dropped_however_their_hash_disappears() {
    let key = Key::new(b"doomed");
    let removals = [
        Command::Del { keys: List::new(&[b"doomed"]) },
        Command::Set { key, value: b"v", when: SetWhen::Always, expire: Expire::Clear, get: false },
        Command::Expire { key, expire: Expire::In(100), when: pinion_state::ExpireWhen::Always },
        Command::Transfer { keys: List::new(&[b"kept", b"doomed"]), replace: true, remove: true },
    ];
    for (number, command) in removals.into_iter().enumerate() {
        let mut node = upgraded();
        assert_eq!(
            [execute(&mut node, &hset("doomed", 9_000)), execute(&mut node, &hset("kept", 300))],
            [ok(), ok()]
        );
        assert_eq!(settled_rows(&mut node), 9_302);
        execute(&mut node, &Write { command }.encode());
        // Garbage is found again after a crash.
        let mut node = if number % 2 == 0 { restart(node) } else { node };
        let rows = settled_rows(&mut node);
        assert!((301..1_000).contains(&rows), "{rows} rows are left after {command:?}");
        assert_eq!(hlen(&mut node, if number == 3 { "doomed" } else { "kept" }), int(300));
        let applied = node.applied(GROUP);
        node.pass_to(node.now().wall_ms + 20_000);
        assert_eq!(node.applied(GROUP), applied, "the collector has come to rest");
    }
}

#[test]
fn expired_fields_are_dropped_without_further_writes() {
    // The hash outlives its expired fields in the first case, and expires with them in the second.
    for (expiring, rows_left) in [(2_900, 101..400), (3_000, 0..1)] {
        let mut node = upgraded();
        assert_eq!(execute(&mut node, &hset("h", 3_000)), ok());
        let (names, mut packed): (Vec<_>, _) =
            ((0..expiring).map(|field: u64| field.to_string()).collect(), Vec::new());
        let (key, fields) = (Key::new(b"h"), Sequence::pack(names.iter().map(String::as_bytes), &mut packed));
        let expire = HExpire { key, millis: 30_000, absolute: false, condition: Condition::Always, fields };
        execute(&mut node, &expire.encode());
        assert!(settled_rows(&mut node) > 3_000 + expiring);
        node.pass_to(node.now().wall_ms + 20_000);
        let rows = settled_rows(&mut node);
        assert!(rows_left.contains(&rows), "{rows} rows are left after {expiring} fields have expired");
        assert_eq!(hlen(&mut node, "h"), int(3_000 - expiring.cast_signed()));
        let applied = node.applied(GROUP);
        node.pass_to(node.now().wall_ms + 20_000);
        assert_eq!(node.applied(GROUP), applied, "the collector has come to rest");
    }
}

#[test]
fn trimmed_entries_are_dropped_without_further_writes() {
    let (mut node, key, mut packed) = (upgraded(), Key::new(b"stream"), Vec::new());
    let fields = Sequence::pack([&b"field"[..], b"value"], &mut packed);
    let add = XAdd { key, id: NewId::Automatic, creates: true, trim: None, fields }.encode();
    let mut builder = BatchBuilder::default();
    for _ in 0..8_000 {
        builder.push_operation(add.as_operation());
    }
    node.submit(
        GROUP,
        builder.finish(Kind::Operations, Origin { node: NodeId(1), core: CoreId(0), slot: 2 }),
    );
    assert!(settled_rows(&mut node) > 8_000);
    let trim = XTrim { key, trim: Trim { keep: Keep::Newest(150), limit: None } };
    assert_eq!(execute(&mut node, &trim.encode()), int(7_850));
    let mut node = restart(node);
    let rows = settled_rows(&mut node);
    assert!((150..1_000).contains(&rows), "{rows} rows are left");
    assert_eq!(query(&mut node, &XLen { key }), int(150));
    let applied = node.applied(GROUP);
    node.pass_to(node.now().wall_ms + 20_000);
    assert_eq!(node.applied(GROUP), applied, "the collector has come to rest");
}

#[test]
fn an_idle_group_drops_flushed_tables_by_itself() {
    let mut node = upgraded();
    assert_eq!(execute(&mut node, &hset("h", 2_000)), ok());
    assert_eq!(settled_rows(&mut node), 2_001);
    assert_eq!(execute(&mut node, &Write { command: Command::FlushAll }.encode()), ok());
    node.pass_to(node.now().wall_ms + 5_000);
    let tree = node.cores()[0].machine(GROUP).expect("it lives here").tree();
    assert_eq!(tree.metrics().level_rows.iter().sum::<u64>(), 0);
}
