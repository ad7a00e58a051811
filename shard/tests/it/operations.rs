//! The encoding of operations. Logs contain these bytes, so they must never change.

use pinion_lsm::Timestamp;
use pinion_state::operation::blocking::{BLMPop, BLMove, BXRead, BXReadGroup, BZMPop};
use pinion_state::operation::bloom::{BloomAdd, Parameters};
use pinion_state::operation::exec::{Exec, Watched};
use pinion_state::operation::hash::{HDel, HGet, HIncrBy, HIncrByFloat, HRandField, HScan, HSet, HSetNx};
use pinion_state::operation::hyperloglog::{PfAdd, PfDebug, PfMerge};
use pinion_state::operation::json::{JsonArrInsert, JsonSet, Path, code};
use pinion_state::operation::keyspace::{Reap, Transfer};
use pinion_state::operation::list::{End, LInsert, LMPop, LMove, LRem, LSet, LTrim, Pop, Push};
use pinion_state::operation::payload::Restore;
use pinion_state::operation::reclaim::Reclaim;
use pinion_state::operation::record::{Range, ReadRecords, RecordStep, WriteRecords};
use pinion_state::operation::sort::{Order, Pattern, SortStore};
use pinion_state::operation::stream::{Id, Position};
use pinion_state::operation::transaction::{Nothing, Pin};
use pinion_state::operation::{Encode, Operation, OperationBuf, Sequence};
use pinion_state::{Key, Keyspace};

fn samples() -> Vec<OperationBuf> {
    let (key, field, value) = (Key::new(b"k"), &b"f"[..], &b"v"[..]);
    let [mut pairs, mut fields, mut watches, mut steps] = [const { Vec::new() }; 4];
    let (pairs, fields) =
        (Sequence::pack([(field, value)], &mut pairs), Sequence::pack([field], &mut fields));
    let get = HGet { key, field }.encode();
    let exec = Exec {
        watches: Sequence::pack(
            [Watched {
                keyspace: Keyspace::of_database(3),
                key,
                at: Timestamp(9),
                existed: true,
                field_deadline_ms: None,
            }],
            &mut watches,
        ),
        steps: Sequence::pack([(Keyspace::of_database(4), get.as_operation())], &mut steps),
    };
    let (mut keys, mut sources) = (Vec::new(), Vec::new());
    let keys = Sequence::pack([key], &mut keys);
    let positions = [Position::After(Id { ms: 5, sequence: 6 }), Position::End, Position::Undelivered];
    let sources = Sequence::pack(positions.map(|position| (key, position)), &mut sources);
    let range = Range { key, from: field, to: Some(value), is_reverse: true, count_max: 2, bytes_max: 3 };
    let commit = [
        RecordStep::Expect(range, 8 << 64 | 7),
        RecordStep::ExpectTime(9),
        RecordStep::Write(key, field, None),
    ];
    let path =
        Path { text: b"*", is_legacy: true, code: &[code::CHILD, code::WILDCARD, code::END, code::END] };
    let parameters = Parameters { capacity: 100, expansion: 2, precision: 7 };
    vec![
        exec.encode(),
        Transfer { from: key, to: Key::new(b"t"), database: 2, replace: false, remove: true }.encode(),
        Reap { keys: Sequence::pack([key], &mut Vec::new()) }.encode(),
        Restore { key, replace: true, ttl_ms: 2, is_absolute: false, kind: 1, version: 10, value }.encode(),
        SortStore {
            key,
            order: Order {
                sorts: true,
                by: Some(Pattern(b"*")),
                is_alpha: false,
                is_descending: true,
                offset: 2,
                count: 3,
            },
            gets: Sequence::pack([Pattern(b"#")], &mut Vec::new()),
            target: Key::new(b"t"),
        }
        .encode(),
        Reclaim { key, generation: 7, bytes: 5, names: fields }.encode(),
        HSet { key, pairs, replies_ok: true }.encode(),
        HSetNx { key, field, value }.encode(),
        HDel { key, fields }.encode(),
        HIncrBy { key, field, delta: -2 }.encode(),
        HIncrByFloat { key, field, delta: b"1.5" }.encode(),
        HScan { key, cursor: 1, count: 10, pattern: Some(b"*") }.encode(),
        HRandField { key, count: None, values: false }.encode(),
        Push { key, end: End::Right, only_existing: false, elements: fields }.encode(),
        Pop { key, end: End::Left, count: Some(2) }.encode(),
        LMPop { keys: Sequence::pack([key], &mut Vec::new()), end: End::Right, count: 3 }.encode(),
        LMove { source: key, target: Key::new(b"t"), from: End::Left, to: End::Right }.encode(),
        LSet { key, index: -1, element: value }.encode(),
        LInsert { key, side: End::Right, pivot: field, element: value }.encode(),
        LRem { key, count: 2, element: value }.encode(),
        LTrim { key, start: 1, stop: -2 }.encode(),
        PfAdd { key, elements: fields }.encode(),
        PfMerge { target: Key::new(b"t"), sources: Sequence::pack([key], &mut Vec::new()) }.encode(),
        PfDebug { key, subcommand: value }.encode(),
        BLMPop { keys, end: End::Right, count: Some(2), is_retry: false }.encode(),
        BLMove { source: key, target: Key::new(b"t"), from: End::Left, to: End::Right, is_retry: true }
            .encode(),
        BZMPop { keys, is_max: true, count: None, is_retry: true }.encode(),
        BXReadGroup { sources, group: b"g", consumer: b"c", count: 3, no_ack: true, is_retry: false }
            .encode(),
        BXRead { sources, count: 4, is_retry: true }.encode(),
        Pin { at: 5, lease_ms: 6, nothing: Nothing::default() }.encode(),
        ReadRecords { steps: Sequence::pack([RecordStep::Read(range)], &mut Vec::new()) }.encode(),
        WriteRecords { steps: Sequence::pack(commit, &mut Vec::new()) }.encode(),
        WriteRecords {
            steps: Sequence::pack(
                [RecordStep::Timestamp, RecordStep::Append(key, field, value), RecordStep::Move(range, key)],
                &mut Vec::new(),
            ),
        }
        .encode(),
        JsonSet { key, path, value, adds: true, replaces: false }.encode(),
        JsonArrInsert { key, path, index: Some(-1), values: fields }.encode(),
        BloomAdd { key, parameters: Some(parameters), items: fields, is_single: true }.encode(),
    ]
}

#[test]
fn operations_keep_their_encoding() {
    let hex = |operation: &OperationBuf| -> String {
        operation.as_operation().bytes().iter().map(|byte| format!("{byte:02x}")).collect()
    };
    let golden = include_str!("../../testdata/operations.hex").replace(' ', "");
    assert_eq!(samples().iter().map(hex).collect::<Vec<_>>(), golden.lines().collect::<Vec<_>>());
}

#[test]
fn a_cut_or_extended_operation_is_rejected() {
    for operation in samples() {
        let bytes = operation.as_operation().bytes();
        assert!(Operation::open(bytes).is_ok());
        assert!((0..bytes.len()).all(|len| Operation::open(&bytes[..len]).is_err()), "{operation:?}");
        assert!(Operation::open(&[bytes, &[0]].concat()).is_err(), "{operation:?}");
    }
}
