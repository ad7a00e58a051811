//! Sorted sets against a model, their stored rows, and their cost.

use std::collections::BTreeMap;

use pinion_lsm::{KeyRange, Options, Timestamp};
use pinion_testkit::seeds;

use super::replica::{Replica, committed};
use crate::command::execute::Env;
use crate::command::operation::exec::Exec;
use crate::command::operation::geo::{GeoSearchStore, Point, Search, Shape};
use crate::command::operation::sorted_set::{
    Aggregate, Combination, Span, ZAdd, ZCombineStore, ZCount, ZMPop, ZPop, ZRange, ZRangeStore, ZRank, ZRem,
    ZRemRange, ZScore, add,
};
use crate::command::operation::{Encode, OperationBuf, Program, Sequence};
use crate::command::tx::Tx;
use crate::encoding::key::{element_prefix, prefix_end};
use crate::encoding::part::{Part, parts};
use crate::limits::EXEC_LEVEL;
use crate::reply::OwnedReply;
use crate::{BatchBuilder, Key, Kind, REDIS_KEYSPACE, Reply};

/// A score and a member.
type Entry = (i64, Vec<u8>);

fn key() -> Key<'static> {
    Key::new(b"z")
}

/// Applies an operation, and returns the numbers and strings of its reply. The first one has timestamp 200.
fn run(replica: &mut Replica, operation: &OperationBuf) -> Vec<String> {
    let (mut builder, index) = (BatchBuilder::default(), replica.next_index().0);
    builder.push_operation(operation.as_operation());
    let reply = match operation.as_operation() {
        read if !read.writes() => replica.read_at(&read.as_read(), replica.apply.published().0, 0),
        _ => replica.submit(committed(index, 100 * index, 0, builder, Kind::Operations)).remove(0),
    };
    let bytes = match reply {
        OwnedReply::Nested(bytes) => bytes,
        OwnedReply::Plain(Reply::Int(number)) => return vec![number.to_string()],
        reply => panic!("{reply:?}"),
    };
    let text = |part| match part {
        Part::Int(number) => Some(number.to_string()),
        Part::Bulk(text) | Part::Double(text) => Some(text.escape_ascii().to_string()),
        Part::Error(_) | Part::Failure(_) => panic!("{part:?}"),
        _ => None,
    };
    parts(&bytes).filter_map(text).collect()
}

fn zadd(options: u8, entries: &[Entry]) -> OperationBuf {
    let entries = entries.iter().map(|(score, member)| (*score as f64, &member[..]));
    ZAdd { key: key(), options, entries: Sequence::pack(entries, &mut Vec::new()) }.encode()
}

fn numbered(numbers: std::ops::Range<i64>) -> Vec<Entry> {
    numbers.map(|number| (number, format!("member:{number:012}").into_bytes())).collect()
}

fn listed<'e>(entries: impl Iterator<Item = &'e Entry>) -> Vec<String> {
    entries.flat_map(|(score, member)| [member.escape_ascii().to_string(), score.to_string()]).collect()
}

/// The names and cells of the element rows that the first operation began.
fn element_rows(replica: &mut Replica) -> Vec<(Vec<u8>, Vec<u8>)> {
    let from = element_prefix(REDIS_KEYSPACE, &key(), Timestamp(200));
    let range = KeyRange { from: &from, to: Some(&prefix_end(&from)) };
    let (mut cursor, prefix_len) = (replica.apply.tree().cursor(range, Timestamp::MAX), from.len());
    replica.finish(async move {
        let mut rows = Vec::new();
        while let Some(row) = cursor.next().await.expect("the disk is sound") {
            rows.push((row.key[prefix_len..].to_vec(), row.value.to_vec()));
        }
        rows
    })
}

/// The rows that an operation would write. It must run on the stack.
fn writes(replica: &Replica, operation: &OperationBuf) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
    writes_at(EXEC_LEVEL, replica, operation)
}

fn writes_at(level: u16, replica: &Replica, operation: &OperationBuf) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
    let at = Timestamp(100 * replica.next_index().0);
    let env = Env { at, time_ms: 0, time_shift_ms: 0, keyspace: REDIS_KEYSPACE, level };
    let outcome = Tx::run_now(
        replica.apply.tree(),
        replica.apply.context(&env),
        None,
        Program::Operation(operation.as_operation()),
    );
    let mut writes = outcome.expect("the rows are in memory").writes;
    std::iter::from_fn(|| writes.pop().map(|(row, cell)| (row.to_vec(), cell))).collect()
}

#[derive(Default)]
struct Model(BTreeMap<Vec<u8>, i64>);

impl Model {
    fn sorted(&self) -> Vec<Entry> {
        let mut entries: Vec<_> = self.0.iter().map(|(member, score)| (*score, member.clone())).collect();
        entries.sort();
        entries
    }

    fn remove(&mut self, entries: &[Entry]) -> Vec<String> {
        vec![entries.iter().filter(|(_, member)| self.0.remove(member).is_some()).count().to_string()]
    }

    /// Applies a random operation. Returns it with its reply.
    fn step(&mut self, rng: &mut fastrand::Rng, is_growing: bool) -> (OperationBuf, Vec<String>) {
        // Long common prefixes make long separators, and so a high tree.
        let count = if rng.u8(..4) == 0 { rng.usize(1..120) } else { 1 };
        let member = |number: usize| format!("{}{number}", "m".repeat([0, 5, 900][number % 3])).into_bytes();
        let entries: Vec<Entry> = (0..count).map(|_| (rng.i64(-6..6), member(rng.usize(..1_200)))).collect();
        let (key, sorted, (score, member)) = (key(), self.sorted(), &entries[0]);
        let start = rng.usize(..=sorted.len());
        let end = sorted.len().min(start + rng.usize(1..if is_growing { 20 } else { 600 }));
        let (span, is_reverse) = (Span::Ranks((start as i64, end.max(1) as i64 - 1)), rng.bool());
        match rng.u8(if is_growing { 0..14 } else { 5..14 }) {
            0..=5 => {
                let added =
                    entries.iter().filter(|(score, member)| self.0.insert(member.clone(), *score).is_none());
                (zadd(0, &entries), vec![added.count().to_string()])
            }
            6 => {
                let sum = self.0.entry(member.clone()).or_default();
                *sum += score;
                (zadd(add::INCR, &entries[..1]), vec![sum.to_string()])
            }
            7 => {
                let members = entries.iter().map(|(_, member)| &member[..]);
                (
                    ZRem { key, members: Sequence::pack(members, &mut Vec::new()) }.encode(),
                    self.remove(&entries),
                )
            }
            8 => (ZRemRange { key, span }.encode(), self.remove(&sorted[start..end])),
            9 => {
                let mut popped = sorted;
                if is_reverse {
                    popped.reverse();
                }
                popped.truncate(count);
                self.remove(&popped);
                (ZPop { key, is_max: is_reverse, count: Some(count as u64) }.encode(), listed(popped.iter()))
            }
            10 => {
                let rank = sorted.iter().position(|(_, other)| other == member);
                (
                    ZRank { key, member, is_reverse: false }.encode(),
                    rank.iter().map(usize::to_string).collect(),
                )
            }
            11 => {
                let span = Span::Scores(((*score as f64, true), (4.0, false)));
                let count = sorted.iter().filter(|(other, _)| (score + 1..=4).contains(other)).count();
                (ZCount { key, span }.encode(), vec![count.to_string()])
            }
            12 => (
                ZScore { key, member }.encode(),
                self.0.get(member).map(i64::to_string).into_iter().collect(),
            ),
            _ => {
                let expected = match is_reverse {
                    true => listed(sorted.iter().rev().take(end).skip(start)),
                    false => listed(sorted[start..end].iter()),
                };
                (ZRange { key, span, is_reverse, limit: None, with_scores: true }.encode(), expected)
            }
        }
    }
}

#[test]
fn random_operations_agree_with_a_model_across_flushes_and_restarts() {
    let seed = seeds::seed(1);
    let (mut rng, mut replica, mut model) =
        (fastrand::Rng::with_seed(seed), Replica::open(4), Model::default());
    for round in 0..500 {
        let is_growing = round % 250 < 170;
        let (steps, replies): (Vec<_>, Vec<_>) =
            (0..rng.usize(1..4)).map(|_| model.step(&mut rng, is_growing)).unzip();
        let (mut packed, mut none) = (Vec::new(), Vec::new());
        let steps =
            Sequence::pack(steps.iter().map(|step| (REDIS_KEYSPACE, step.as_operation())), &mut packed);
        let block = Exec { watches: Sequence::pack([], &mut none), steps }.encode();
        assert!(run(&mut replica, &block) == replies.concat(), "seed {seed}, round {round}");
        if round % 60 == 59 {
            replica.flush();
            let (disk, sim) = replica.close();
            replica = Replica::on(disk, sim, 4, Options::default(), 4 << 20);
            let all = ZRange {
                key: key(),
                span: Span::Ranks((0, -1)),
                is_reverse: false,
                limit: None,
                with_scores: true,
            };
            assert!(
                run(&mut replica, &all.encode()) == listed(model.sorted().iter()),
                "seed {seed}, round {round}"
            );
        }
    }
}

#[test]
fn long_members_with_one_prefix_keep_their_order_and_free_their_rows() {
    let seed = seeds::seed(1);
    let (mut rng, mut replica, mut model) =
        (fastrand::Rng::with_seed(seed), Replica::open(4), Model::default());
    let anchor = [(9, vec![b'a'; 2_000])];
    run(&mut replica, &zadd(0, &anchor));
    for step in 0..300 {
        let mut member = vec![b'm'; rng.usize(32_767..32_770)];
        member.extend((0..rng.u8(..3)).map(|_| [0, 1, 255][rng.usize(..3)]));
        let entry = [(rng.i64(0..2), member.clone())];
        if rng.u8(..4) < [1, 3][step / 100 % 2] {
            let remove =
                ZRem { key: key(), members: Sequence::pack([&member[..]], &mut Vec::new()) }.encode();
            assert_eq!(run(&mut replica, &remove), model.remove(&entry), "seed {seed}, step {step}");
            continue;
        }
        run(&mut replica, &zadd(0, &entry));
        model.0.insert(member.clone(), entry[0].0);
        let rank = model.0.iter().filter(|(other, score)| (**score, *other) < (entry[0].0, &member)).count();
        let found = run(&mut replica, &ZRank { key: key(), member: &member, is_reverse: false }.encode());
        assert_eq!(found, [rank.to_string()], "seed {seed}, step {step}");
    }
    let pop = ZPop { key: key(), is_max: false, count: Some(model.0.len() as u64) };
    assert!(run(&mut replica, &pop.encode()) == listed(model.sorted().iter()), "seed {seed}");
    assert_eq!(element_rows(&mut replica).len(), 2, "the anchor and its leaf");
}

#[test]
fn a_queue_writes_few_bytes_and_frees_its_pages() {
    let mut replica = Replica::open(4);
    assert_eq!(run(&mut replica, &zadd(0, &numbered(0..5_000))), ["5000"]);
    let pop = |count| ZPop { key: key(), is_max: false, count }.encode();
    for operation in [zadd(0, &numbered(5_000..5_001)), pop(None)] {
        // The metadata row, the member, a leaf and the counts of its parent.
        let rows = writes(&replica, &operation);
        let bytes: usize = rows.iter().map(|(row, cell)| row.len() + cell.as_ref().map_or(0, Vec::len)).sum();
        assert!(rows.len() == 4 && bytes < 1_400, "{} rows, {bytes} bytes", rows.len());
    }
    for left in (1..5_000).rev().step_by(250) {
        assert_eq!(run(&mut replica, &pop(Some(left.min(250)))).len() as u64, 2 * left.min(250));
        // The tombstones of the earlier pops do not move a pop off the stack.
        assert!(writes(&replica, &pop(None)).len() <= 6);
    }
    assert_eq!(element_rows(&mut replica).len(), 2, "one member and one leaf are left");
}

#[test]
fn the_estimate_of_a_replay_counts_work_that_writes_nothing() {
    let (mut replica, absent) = (Replica::open(4), numbered(100..1_100));
    run(&mut replica, &zadd(0, &numbered(0..100)));
    let before = replica.apply.tree().active_replay_nanos();
    let members = absent.iter().map(|(_, member)| &member[..]);
    let removal = ZRem { key: key(), members: Sequence::pack(members, &mut Vec::new()) }.encode();
    assert_eq!(run(&mut replica, &removal), ["0"]);
    assert!(replica.apply.tree().active_replay_nanos() > before + 100_000);
}

#[test]
fn scattered_removals_merge_the_leaves() {
    let (mut replica, mut entries) = (Replica::open(4), numbered(0..5_000));
    run(&mut replica, &zadd(0, &entries));
    fastrand::Rng::with_seed(1).shuffle(&mut entries);
    for removed in entries.split_off(200).chunks(100) {
        let members = removed.iter().map(|(_, member)| &member[..]);
        let removal = ZRem { key: key(), members: Sequence::pack(members, &mut Vec::new()) }.encode();
        assert_eq!(run(&mut replica, &removal), ["100"]);
    }
    // Without merges, most of the 157 leaves would keep a member.
    let pages = element_rows(&mut replica).len() - entries.len();
    assert!(pages < 35, "{pages} pages");
    entries.sort();
    let pop = ZPop { key: key(), is_max: false, count: Some(200) }.encode();
    assert_eq!(run(&mut replica, &pop), listed(entries.iter()));
}

#[test]
fn removing_most_members_rewrites_the_rest() {
    let mut replica = Replica::open(4);
    run(&mut replica, &zadd(0, &numbered(0..5_000)));
    let removal = ZRemRange { key: key(), span: Span::Ranks((1, -2)) }.encode();
    assert_eq!(writes(&replica, &removal).len(), 1);
    assert_eq!(run(&mut replica, &removal), ["4998"]);
    let pop = ZMPop { keys: Sequence::pack([key()], &mut Vec::new()), is_max: true, count: None }.encode();
    assert_eq!(run(&mut replica, &pop), ["z", "member:000000004999", "4999"]);
}

#[test]
fn a_lexicographical_range_works_on_different_scores_if_the_members_are_in_order() {
    let mut replica = Replica::open(4);
    run(&mut replica, &zadd(0, &numbered(0..500)));
    let span = Span::Members((b"(member:000000000100", b"[member:000000000102"));
    let range = ZRange { key: key(), span, is_reverse: false, limit: None, with_scores: true };
    assert_eq!(run(&mut replica, &range.encode()), listed(numbered(101..103).iter()));
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Tables contain these bytes, so they must never change.
#[test]
fn stored_sorted_sets_keep_their_encoding() {
    let replica = Replica::open(4);
    let cells = |operation| {
        writes_at(1, &replica, &operation).into_iter().map(|(_, cell)| cell.expect("it is no deletion"))
    };
    let small = cells(zadd(0, &[(1, b"b".to_vec()), (-1, Vec::new())])).next().expect("one row");
    assert_eq!(hex(&small[3..]), "08400fffffffffffff09bff000000000000062");

    let large = zadd(0, &[(1, vec![b'a'; 600]), (1, vec![b'b'; 600])]);
    let metadata = cells(large.clone()).find(|cell| cell.len() == 37).expect("the metadata row");
    let expected = "c800000000000000 0200000000000000 c004000000000000 000000000002 03 01 0101";
    assert_eq!(hex(&metadata[3..]), expected.replace(' ', ""));
    let prefix = element_prefix(REDIS_KEYSPACE, &key(), Timestamp(200));
    let rows = writes_at(1, &replica, &large).into_iter();
    let rows =
        Vec::from_iter(rows.filter_map(|(row, cell)| Some((row.strip_prefix(&prefix[..])?.to_vec(), cell?))));
    let start = |bytes: &[u8], len: usize| hex(&bytes[..bytes.len().min(len)]);
    assert_eq!(hex(&rows[0].1), "00bff0000000000000");
    let pages: Vec<_> = rows[2..]
        .iter()
        .map(|(name, cell)| [hex(name), start(cell, if cell.len() > 99 { 11 } else { 99 })])
        .collect();
    let expected = [
        ["01000000000000", "e004bff000000000000061"],
        ["01000000000001", "e004bff000000000000062"],
        ["01000000000002", "060000000000000f000000000001bff000000000000062"],
    ];
    assert_eq!(pages, expected);
}

/// Logs contain these bytes, so they must never change.
#[test]
fn sorted_set_writes_keep_their_encoding() {
    let (key, destination) = (key(), Key::new(b"d"));
    let [mut members, mut keys, mut inputs] = [const { Vec::new() }; 3];
    let (members, inputs) =
        (Sequence::pack([&b"m"[..]], &mut members), Sequence::pack([(key, 2.0)], &mut inputs));
    let search = Search {
        members,
        center: Point::new(1.0, 2.0).expect("it is on the grid"),
        shape: Shape { width: 2.0, height: Some(1.0), unit_meters: 1.0 },
        shape_error: None,
        is_descending: Some(true),
        limit: Some((3, false)),
    };
    let (span, combination) = (Span::Members((b"-", b"[a")), Combination::Intersection(Aggregate::Min));
    for (operation, expected) in [
        (
            zadd(add::XX | add::CH, &[(1, b"m".to_vec())]),
            "0601 010000007a 12 01000000 000000000000f03f 010000006d",
        ),
        (ZRem { key, members }.encode(), "0602 010000007a 01000000 010000006d"),
        (
            ZRemRange { key, span: Span::Ranks((1, -1)) }.encode(),
            "0603 010000007a 00 0100000000000000 ffffffffffffffff",
        ),
        (
            ZRemRange { key, span: Span::Scores(((1.0, true), (2.0, false))) }.encode(),
            "0603 010000007a 01 000000000000f03f 01 0000000000000040 00",
        ),
        (ZPop { key, is_max: true, count: None }.encode(), "0604 010000007a 01 00"),
        (
            ZMPop { keys: Sequence::pack([key], &mut keys), is_max: false, count: Some(2) }.encode(),
            "0605 01000000 010000007a 00 01 0200000000000000",
        ),
        (
            ZRangeStore { destination, key, span, is_reverse: true, limit: None }.encode(),
            "0606 0100000064 010000007a 02 010000002d 020000005b61 01 00",
        ),
        (
            ZCombineStore { destination, inputs, combination }.encode(),
            "0607 0100000064 01000000 010000007a 0000000000000040 04",
        ),
        (
            GeoSearchStore { destination, key, search, stores_distance: true, is_radius: false }.encode(),
            "0901 0100000064 010000007a 01000000 010000006d 000000000000f03f 0000000000000040 \
             0000000000000040 01 000000000000f03f 000000000000f03f 00 0101 01 0300000000000000 00 01 00",
        ),
    ] {
        assert_eq!(hex(operation.as_operation().bytes()), expected.replace(' ', ""), "{operation:?}");
    }
}
