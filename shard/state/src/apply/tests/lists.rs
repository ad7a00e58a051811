//! Lists against a model, with a check of their stored rows, and the costs of large lists.

use std::collections::{BTreeMap, VecDeque};

use fastrand::Rng;
use pinion_lsm::{KeyRange, Options, Timestamp};

use super::replica::{Replica, committed};
use crate::command::operation::exec::Exec;
use crate::command::operation::list::{
    End, LIndex, LInsert, LMove, LPos, LRange, LRem, LSet, LTrim, Pop, Push,
};
use crate::command::operation::{Encode, OperationBuf, Sequence};
use crate::encoding::key::{element_prefix, prefix_end};
use crate::encoding::part::{Part, reply_of};
use crate::encoding::row::Row;
use crate::reply::OwnedReply;
use crate::{BatchBuilder, Key, Kind, REDIS_KEYSPACE, RowKind};

type Model = VecDeque<Vec<u8>>;
/// An operation and its encoded reply.
type Step = (OperationBuf, Vec<u8>);

fn key() -> Key<'static> {
    Key::new(b"list")
}

fn push(end: End, elements: &[Vec<u8>]) -> OperationBuf {
    let mut packed = Vec::new();
    let elements = Sequence::pack(elements.iter().map(Vec::as_slice), &mut packed);
    Push { key: key(), end, only_existing: false, elements }.encode()
}

fn encoded<'p>(parts: impl IntoIterator<Item = Part<'p>>) -> Vec<u8> {
    let mut bytes = Vec::new();
    parts.into_iter().for_each(|part| part.put(&mut bytes));
    bytes
}

fn array<'e>(elements: impl ExactSizeIterator<Item = &'e Vec<u8>>) -> Vec<u8> {
    encoded([Part::array(elements.len())].into_iter().chain(elements.map(|element| Part::Bulk(element))))
}

fn operate(replica: &mut Replica, operation: &OperationBuf) -> OwnedReply {
    let (mut builder, index) = (BatchBuilder::default(), replica.next_index().0);
    if !operation.as_operation().writes() && !operation.as_operation().is_block() {
        return replica.read_at(&operation.as_operation().as_read(), replica.apply.published().0, 0);
    }
    builder.push_operation(operation.as_operation());
    replica.submit(committed(index, 10 * index, 0, builder, Kind::Operations)).remove(0)
}

/// The live rows that begin with a prefix, without the prefix.
fn rows(replica: &mut Replica, prefix: Vec<u8>) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let view = replica.apply.tree().view(Timestamp::MAX);
    let mut cursor = view.cursor(KeyRange { from: &prefix, to: Some(&prefix_end(&prefix)) });
    replica.finish(async move {
        let mut rows = BTreeMap::new();
        while let Some(row) = cursor.next().await.expect("the disk is sound") {
            rows.insert(row.key[prefix.len()..].to_vec(), row.value.to_vec());
        }
        rows
    })
}

/// The value of the list's metadata row, and its element rows.
#[derive(Default)]
struct Stored {
    value: Vec<u8>,
    nodes: BTreeMap<Vec<u8>, Vec<u8>>,
}

fn varint(input: &mut &[u8]) -> usize {
    let len = 1 + input.iter().position(|&byte| byte < 0x80).expect("the number ends");
    let digits = input.split_off(..len).expect("it was found there");
    digits.iter().rfold(0, |number, &byte| number << 7 | usize::from(byte & 0x7f))
}

fn decode_chunk(mut bytes: &[u8], out: &mut Model) {
    while !bytes.is_empty() {
        let len = varint(&mut bytes);
        out.push_back(bytes.split_off(..len).expect("the element is whole").to_vec());
    }
}

impl Stored {
    fn read(replica: &mut Replica) -> Self {
        let metadata = rows(replica, key().row(REDIS_KEYSPACE, RowKind::Metadata).to_vec());
        let Some(cell) = metadata.values().next() else { return Self::default() };
        let row = Row::decode(cell).expect("it is a metadata row");
        let nodes = row.generation.map(|at| rows(replica, element_prefix(REDIS_KEYSPACE, &key(), at)));
        Self { value: row.value.to_vec(), nodes: nodes.unwrap_or_default() }
    }

    /// Decodes the rows without the code under test, and checks their invariants. Returns the
    /// elements and the height of the tree.
    fn decode(mut self) -> (Model, usize) {
        let (mut elements, value) = (Model::new(), std::mem::take(&mut self.value));
        if self.nodes.is_empty() {
            assert!(value.len() <= 1024);
            decode_chunk(&value, &mut elements);
            return (elements, 0);
        }
        let (totals, mut rest) = value.split_at(16);
        let [root, height, _, left_bytes] = [(); 4].map(|()| varint(&mut rest));
        let (left, right) = rest.split_at(left_bytes);
        assert!(left.len() <= 1024 && right.len() <= 1024);
        decode_chunk(left, &mut elements);
        let [_, bytes] = self.walk(root, height, &mut elements);
        decode_chunk(right, &mut elements);
        assert_eq!(
            totals,
            [elements.len(), bytes + rest.len()].map(|n| (n as u64).to_le_bytes()).as_flattened()
        );
        assert_eq!(self.nodes.len(), 0, "rows have leaked");
        (elements, height)
    }

    fn walk(&mut self, id: usize, height: usize, out: &mut Model) -> [usize; 2] {
        let (cell, before) =
            (self.nodes.remove(&(id as u64).to_be_bytes()[..]).expect("no link dangles"), out.len());
        let (mut rest, mut bytes, mut links) = (&cell[..], 0, 0);
        if height == 0 {
            decode_chunk(&cell, out);
            assert!(cell.len() <= 2048 || out.len() - before == 1);
            bytes = cell.len();
        }
        while height > 0 && !rest.is_empty() {
            let [child, len, child_bytes] = [(); 3].map(|()| varint(&mut rest));
            assert_eq!(self.walk(child, height - 1, out), [len, child_bytes]);
            (bytes, links) = (bytes + child_bytes, links + 1);
        }
        assert!(out.len() > before && links <= 32);
        [out.len() - before, bytes]
    }
}

/// Applies an operation. Returns the bytes of the cells that it changed.
fn cost(replica: &mut Replica, operation: &OperationBuf) -> usize {
    let before = Stored::read(replica).nodes;
    operate(replica, operation);
    let Stored { value, nodes } = Stored::read(replica);
    let changed = nodes.iter().filter(|(name, cell)| before.get(*name) != Some(*cell));
    value.len() + changed.map(|(_, cell)| cell.len()).sum::<usize>()
}

/// Draws operations that keep a list near a length.
struct Workload {
    rng: Rng,
    model: Model,
    element_bytes: usize,
    target_len: usize,
}

impl Workload {
    fn element(&mut self) -> Vec<u8> {
        match self.rng.u8(..100) {
            0 => vec![self.rng.u8(..); self.rng.usize(2_000..5_000)],
            1..30 => vec![self.rng.u8(..2); self.element_bytes],
            _ => vec![self.rng.u8(..); self.rng.usize(..=2 * self.element_bytes)],
        }
    }

    fn end(&mut self) -> End {
        if self.rng.bool() { End::Left } else { End::Right }
    }

    fn amount(&mut self) -> usize {
        let most = if self.rng.u8(..4) == 0 { self.target_len / 3 } else { 3 };
        self.rng.usize(1..=most)
    }

    fn add(&mut self, end: End, element: Vec<u8>) {
        if end == End::Left { self.model.push_front(element) } else { self.model.push_back(element) }
    }

    fn take(&mut self, end: End) -> Option<Vec<u8>> {
        if end == End::Left { self.model.pop_front() } else { self.model.pop_back() }
    }

    fn step(&mut self) -> Step {
        let (key, end, len, amount, new) =
            (key(), self.end(), self.model.len(), self.amount(), self.element());
        if len == 0 || self.rng.usize(..3 * self.target_len) > 2 * self.target_len + len / 2 {
            let elements: Vec<_> = (0..2 * amount).map(|_| self.element()).collect();
            elements.iter().for_each(|element| self.add(end, element.clone()));
            return (push(end, &elements), encoded([self.model.len().into()]));
        }
        let index = self.rng.usize(..len);
        let old = &self.model[index].clone()[..];
        let mut matches: Vec<_> = (0..len).filter(|&at| self.model[at] == old).collect();
        let first = matches[0];
        if end == End::Right {
            matches.reverse();
        }
        match self.rng.u8(..16) {
            0..3 => {
                let popped: Vec<_> = (0..amount).map_while(|_| self.take(end)).collect();
                (Pop { key, end, count: Some(amount as u64) }.encode(), array(popped.iter()))
            }
            3 | 4 => {
                let (to, moved) = (self.end(), self.take(end).expect("the list is not empty"));
                self.add(to, moved.clone());
                (LMove { source: key, target: key, from: end, to }.encode(), encoded([Part::Bulk(&moved)]))
            }
            5 | 6 => {
                self.model[index].clone_from(&new);
                (LSet { key, index: index as i64, element: &new }.encode(), encoded([Part::Ok]))
            }
            7..10 => {
                self.model.insert(first + usize::from(end == End::Right), new.clone());
                (LInsert { key, side: end, pivot: old, element: &new }.encode(), encoded([(len + 1).into()]))
            }
            10 | 11 => {
                matches.truncate(amount);
                matches.sort_unstable();
                matches.iter().rev().for_each(|&at| drop(self.model.remove(at)));
                let count = if end == End::Left { amount as i64 } else { -(amount as i64) };
                (LRem { key, count, element: old }.encode(), encoded([matches.len().into()]))
            }
            12 => {
                let keeps_little = self.rng.u8(..8) == 0;
                let (start, stop) = if keeps_little {
                    (index, index + 9)
                } else {
                    (amount - 1, len.saturating_sub(self.amount()))
                };
                self.model.truncate(stop + 1);
                self.model.drain(..start.min(self.model.len()));
                (LTrim { key, start: start as i64, stop: stop as i64 }.encode(), encoded([Part::Ok]))
            }
            13 => (LIndex { key, index: index as i64 - len as i64 }.encode(), encoded([Part::Bulk(old)])),
            14 => {
                let range = LRange { key, start: index as i64, stop: (index + amount) as i64 };
                (range.encode(), array(self.model.range(index..len.min(index + amount + 1))))
            }
            _ => {
                let found = matches[1..].iter().map(|&at| Part::from(at));
                let reply = encoded([Part::array(found.len())].into_iter().chain(found));
                (LPos { key, element: old, from: end, skip: 1, count: Some(0), max_len: 0 }.encode(), reply)
            }
        }
    }

    fn block(&mut self) -> Step {
        let (steps, replies): (Vec<_>, Vec<_>) = (0..self.rng.usize(1..8)).map(|_| self.step()).unzip();
        (block(&steps), [encoded([Part::array(steps.len())]), replies.concat()].concat())
    }
}

fn block(steps: &[OperationBuf]) -> OperationBuf {
    let steps = steps.iter().map(|step| (REDIS_KEYSPACE, step.as_operation()));
    Exec { watches: Sequence::pack([], &mut Vec::new()), steps: Sequence::pack(steps, &mut Vec::new()) }
        .encode()
}

/// Returns the greatest height that the tree reached.
fn run_against_model(element_bytes: usize, target_len: usize, rounds: usize) -> usize {
    let seed = pinion_testkit::seeds::seed(1);
    let mut workload = Workload { rng: Rng::with_seed(seed), model: Model::new(), element_bytes, target_len };
    let (mut replica, mut height_max) = (Replica::open(4), 0);
    workload.model = (0..target_len).map(|_| workload.element()).collect();
    operate(&mut replica, &push(End::Right, workload.model.make_contiguous()));
    for round in 0..rounds {
        if round % 8 == 0 {
            let (elements, height) = Stored::read(&mut replica).decode();
            assert!(elements == workload.model, "seed {seed}, round {round}: the rows differ from the model");
            height_max = height_max.max(height);
        }
        if round % 50 == 49 {
            replica.flush();
        }
        if round % 100 == 99 {
            let (disk, sim) = replica.close();
            replica = Replica::on(disk, sim, 4, Options::default(), 0);
        }
        let (operation, expected) = if round % 5 == 4 { workload.block() } else { workload.step() };
        let reply = operate(&mut replica, &operation);
        assert!(reply == reply_of(&expected).into(), "seed {seed}, round {round}: {operation:?}: {reply:?}");
    }
    height_max
}

#[test]
fn lists_near_the_inline_limit_match_the_model() {
    assert!(run_against_model(30, 30, 1_500) >= 1);
}

#[test]
fn lists_of_small_elements_match_the_model() {
    assert!(run_against_model(20, 3_000, 400) >= 2);
}

#[test]
fn lists_with_deep_trees_match_the_model() {
    assert!(run_against_model(1_100, 1_500, 300) >= 3);
}

/// Tables contain these bytes, so they must never change.
#[test]
fn stored_lists_keep_their_encoding() {
    let mut replica = Replica::open(4);
    operate(&mut replica, &push(End::Left, &[b"bc".to_vec(), Vec::new(), b"a".to_vec()]));
    assert_eq!(Stored::read(&mut replica).value, b"\x01a\0\x02bc");
    operate(&mut replica, &push(End::Right, &[vec![7; 1_100], vec![8; 1_100]]));
    operate(&mut replica, &push(End::Right, &[b"z".to_vec()]));
    let Stored { value, nodes } = Stored::read(&mut replica);
    assert_eq!(value, b"\x06\0\0\0\0\0\0\0\xa4\x08\0\0\0\0\0\0\x02\x01\x03\x06\x01a\0\x02bc\x01z");
    let leaf = |byte| [&b"\xcc\x08"[..], &[byte; 1_100]].concat();
    let cells = [leaf(7), leaf(8), b"\0\x01\xce\x08\x01\x01\xce\x08".to_vec()];
    assert_eq!(nodes, (0..).map(|id: u64| id.to_be_bytes().to_vec()).zip(cells).collect::<BTreeMap<_, _>>());
}

fn numbers(count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|number| format!("{number:07}").into_bytes()).collect()
}

#[test]
fn queues_and_capped_lists_write_few_bytes() {
    let mut replica = Replica::open(4);
    operate(&mut replica, &push(End::Right, &numbers(20_000)));
    let removals = [
        Pop { key: key(), end: End::Right, count: None }.encode(),
        LTrim { key: key(), start: 0, stop: 19_999 }.encode(),
    ];
    for removal in removals {
        let both = block(&[push(End::Left, &numbers(1)), removal]);
        let written: usize = (0..300).map(|_| cost(&mut replica, &both)).sum();
        assert!(written / 300 < 450, "{} bytes for a push and a removal", written / 300);
    }
    assert_eq!(Stored::read(&mut replica).decode().0.len(), 20_000);
}

#[test]
fn operations_in_the_middle_touch_one_path() {
    let (mut replica, key) = (Replica::open(4), key());
    operate(&mut replica, &push(End::Right, &numbers(50_000)));
    replica.flush();
    let before = replica.apply.metrics().fetched;
    operate(&mut replica, &block(&[LRange { key, start: 25_000, stop: 25_099 }.encode()]));
    let fetched = replica.apply.metrics().fetched - before;
    assert!((3..=6).contains(&fetched), "{fetched} rows");
    for operation in [
        LSet { key, index: 20_000, element: b"set" }.encode(),
        LInsert { key, side: End::Left, pivot: b"0030000", element: b"inserted" }.encode(),
        LRem { key, count: 0, element: b"0010000" }.encode(),
    ] {
        let written = cost(&mut replica, &operation);
        assert!((1_000..3_000).contains(&written), "{operation:?}: {written} bytes");
    }
}

#[test]
fn removals_merge_leaves_and_lower_the_tree() {
    let mut replica = Replica::open(4);
    let elements: Vec<_> = (0..6_000).map(|at| vec![u8::from(at % 100 == 0); 10]).collect();
    operate(&mut replica, &push(End::Right, &elements));
    assert_eq!(Stored::read(&mut replica).decode().1, 2);
    operate(&mut replica, &LRem { key: key(), count: 0, element: &[0; 10] }.encode());
    operate(&mut replica, &Pop { key: key(), end: End::Right, count: Some(5) }.encode());
    let stored = Stored::read(&mut replica);
    assert!(stored.nodes.len() <= 1, "{} rows", stored.nodes.len());
    assert_eq!(stored.decode(), (vec![vec![1; 10]; 55].into(), 0));
}

/// In a block, the copy has the same generation as the list that it replaces.
#[test]
fn trimming_most_of_a_list_copies_the_rest() {
    let elements = numbers(10_000);
    let steps = [push(End::Right, &elements), LTrim { key: key(), start: 5_000, stop: 5_499 }.encode()];
    for operations in [steps.to_vec(), vec![block(&steps)]] {
        let mut replica = Replica::open(4);
        operations.iter().for_each(|operation| drop(operate(&mut replica, operation)));
        let stored = Stored::read(&mut replica);
        assert!(stored.nodes.keys().all(|id| id[..] < 4_u64.to_be_bytes()[..]), "the ids start again");
        assert_eq!(stored.decode().0, &elements[5_000..5_500]);
    }
}

#[test]
fn a_largest_element_is_not_rewritten_with_its_neighbors() {
    let (mut replica, key) = (Replica::open(4), key());
    let elements = [b"a".to_vec(), vec![7; crate::limits::VALUE_BYTES_MAX], b"z".to_vec()];
    operate(&mut replica, &push(End::Right, &elements));
    for operation in [push(End::Left, &[vec![1; 300]]), Pop { key, end: End::Left, count: Some(2) }.encode()]
    {
        assert!(cost(&mut replica, &operation) < 1_000);
    }
    let popped = operate(&mut replica, &Pop { key, end: End::Left, count: None }.encode());
    assert!(popped == OwnedReply::Bulk(elements[1].clone()));
    assert_eq!(Stored::read(&mut replica).value, b"\x01z");
}
