//! Streams against a model, across flushes and reopening, and the rows that they store.

use std::collections::{BTreeMap, BTreeSet};

use pinion_lsm::{KeyRange, Options, Timestamp};
use pinion_testkit::seeds;

use super::replica::{Replica, committed};
use crate::command::operation::stream::{
    Claim, DeliveryTime, Id, Keep, NewId, Position, Trim, XAck, XAdd, XClaim, XDel, XGroupCreate,
    XGroupCreateConsumer, XGroupDelConsumer, XGroupDestroy, XPending, XPendingSummary, XRange, XReadGroup,
    XSetId, XSweep, XTrim,
};
use crate::command::operation::{Encode, OperationBuf, Sequence};
use crate::encoding::key::{decode_element, prefix_end};
use crate::encoding::part::{Part, parts};
use crate::reply::OwnedReply;
use crate::{BatchBuilder, Key, Kind, REDIS_KEYSPACE, Read, Reply};

const GROUP: &[u8] = b"g";

fn key() -> Key<'static> {
    Key::new(b"s")
}

const fn id(ms: u64, sequence: u64) -> Id {
    Id { ms, sequence }
}

/// A replica with one stream. Its clock stands still.
struct Harness {
    replica: Replica,
    base: u64,
    time_ms: u64,
}

/// The bulk strings and numbers of a reply, as text.
fn flat(reply: &OwnedReply) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match reply {
        OwnedReply::Nested(bytes) => parts(bytes)
            .filter_map(|part| match part {
                Part::Bulk(bytes) | Part::Failure(bytes) => Some(text(bytes)),
                Part::Int(number) => Some(number.to_string()),
                _ => None,
            })
            .collect(),
        OwnedReply::Bulk(bytes) => vec![text(bytes)],
        OwnedReply::Plain(Reply::Int(number)) => vec![number.to_string()],
        other => vec![format!("{other:?}")],
    }
}

fn xadd(id: NewId, value: &str, trim: Option<Trim>) -> OperationBuf {
    let mut packed = Vec::new();
    let fields = Sequence::pack([&b"f"[..], value.as_bytes()], &mut packed);
    XAdd { key: key(), id, creates: true, trim, fields }.encode()
}

fn xtrim(keep: Keep) -> OperationBuf {
    XTrim { key: key(), trim: Trim { keep, limit: None } }.encode()
}

fn create_group() -> OperationBuf {
    let position = Position::After(Id::MIN);
    XGroupCreate { key: key(), group: GROUP, position, entries_read: None, creates: true, error: None }
        .encode()
}

fn read_new(consumer: &str, count: u64) -> OperationBuf {
    let mut packed = Vec::new();
    let sources = Sequence::pack([(key(), Position::Undelivered)], &mut packed);
    XReadGroup { sources, group: GROUP, consumer: consumer.as_bytes(), count, no_ack: false }.encode()
}

fn xack(ids: &[Id]) -> OperationBuf {
    XAck { key: key(), group: GROUP, ids: Sequence::pack(ids.iter().copied(), &mut Vec::new()), error: None }
        .encode()
}

fn xdel(ids: &[Id]) -> OperationBuf {
    XDel { key: key(), ids: Sequence::pack(ids.iter().copied(), &mut Vec::new()), error: None }.encode()
}

fn xpending(consumer: Option<&str>, start: Id, count: u64) -> OperationBuf {
    let consumer = consumer.map(str::as_bytes);
    XPending { key: key(), group: GROUP, consumer, min_idle_ms: 0, start, end: Id::MAX, count }.encode()
}

/// What XRANGE returns for entries whose value is their id.
fn listed<'i>(ids: impl IntoIterator<Item = &'i Id>) -> Vec<String> {
    ids.into_iter().flat_map(|id| [id.to_string(), "f".to_owned(), id.to_string()]).collect()
}

impl Harness {
    fn new() -> Self {
        Self { replica: Replica::open(4), base: 100, time_ms: 0 }
    }

    fn write_all(&mut self, operations: impl IntoIterator<Item = OperationBuf>) -> Vec<OwnedReply> {
        let (mut builder, base) = (BatchBuilder::default(), self.base);
        for operation in operations {
            builder.push_operation(operation.as_operation());
            self.base += 1;
        }
        self.replica.submit(committed(
            self.replica.next_index().0,
            base,
            self.time_ms,
            builder,
            Kind::Operations,
        ))
    }

    fn write(&mut self, operation: OperationBuf) -> Vec<String> {
        flat(&self.write_all([operation])[0])
    }

    fn add(&mut self, ids: impl IntoIterator<Item = Id>) {
        self.write_all(ids.into_iter().map(|id| xadd(NewId::Exact(id), &id.to_string(), None)));
    }

    fn read(&mut self, operation: &OperationBuf) -> Vec<String> {
        let at = self.replica.apply.published().0;
        flat(&self.replica.read_at(
            &Read::Operation { operation: operation.as_operation() },
            at,
            self.time_ms,
        ))
    }

    fn reopen(mut self) -> Self {
        self.replica.flush();
        let (disk, sim) = self.replica.close();
        Self { replica: Replica::on(disk, sim, 4, Options::default(), 8 << 20), ..self }
    }

    /// Does the work of the garbage collector. Returns the number of sweeps that found garbage.
    fn sweep(&mut self) -> usize {
        (0..).take_while(|_| self.write(XSweep { key: key(), rows: 500 }.encode()) == ["1"]).count()
    }

    /// The names and cells of the element rows that exist.
    fn rows(&mut self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let from = REDIS_KEYSPACE.elements().prefix();
        let view = self.replica.apply.tree().view(Timestamp::MAX);
        self.replica.finish(async move {
            let mut cursor = view.cursor(KeyRange { from: &from, to: Some(&prefix_end(&from)) });
            let mut rows = Vec::new();
            while let Some(row) = cursor.next().await.expect("the disk is sound") {
                let (_, name) = decode_element(row.key, &mut Vec::new()).expect("it is an element row");
                rows.push((name.to_vec(), row.value.to_vec()));
            }
            rows
        })
    }
}

#[derive(Default)]
struct Model {
    entries: BTreeSet<Id>,
    last: Id,
    delivered: Id,
    /// The consumer and the number of deliveries.
    pending: BTreeMap<Id, (String, u64)>,
}

impl Model {
    fn any_id(&self, rng: &mut fastrand::Rng) -> Id {
        id(rng.u64(0..=self.last.ms), rng.u64(0..2))
    }

    /// A run of ids, long enough at times to empty blocks and pages, in random order.
    fn run(ids: impl Iterator<Item = Id>, rng: &mut fastrand::Rng) -> Vec<Id> {
        let (most, step) = (if rng.u8(..3) == 0 { 400 } else { 5 }, rng.usize(1..3));
        let mut ids: Vec<_> = ids.step_by(step).take(rng.usize(1..most)).collect();
        rng.shuffle(&mut ids);
        ids
    }

    fn step(&mut self, stream: &mut Harness, rng: &mut fastrand::Rng) {
        let (from, consumer) = (self.any_id(rng), format!("c{}", rng.u8(..4)));
        let count = |count: usize| [count.to_string()];
        match rng.u8(..20) {
            0..=4 => {
                let ids = (0..rng.usize(1..400)).map(|_| {
                    let sequence = self.last.sequence + rng.u64(1..3);
                    self.last = if rng.u8(..3) == 0 {
                        id(self.last.ms + rng.u64(1..300), 0)
                    } else {
                        Id { sequence, ..self.last }
                    };
                    self.entries.insert(self.last);
                    self.last
                });
                stream.add(ids);
            }
            5..=9 => {
                let most = rng.usize(1..500);
                let new = self.entries.range(self.delivered.next().expect("ids are small")..).take(most);
                let new: Vec<_> = new.copied().collect();
                assert_eq!(
                    stream.write(read_new(&consumer, most as u64)).get(1..).unwrap_or(&[]),
                    listed(&new)
                );
                self.delivered = new.last().copied().unwrap_or(self.delivered);
                self.pending.extend(new.into_iter().map(|id| (id, (consumer.clone(), 1))));
            }
            10..=12 => {
                let ids =
                    [Self::run(self.pending.range(from..).map(|(id, _)| *id), rng), vec![from]].concat();
                let acknowledged = ids.iter().filter(|id| self.pending.remove(id).is_some()).count();
                assert_eq!(stream.write(xack(&ids)), count(acknowledged));
            }
            13..=15 => {
                let ids = [Self::run(self.entries.range(from..).copied(), rng), vec![from]].concat();
                let deleted = ids.iter().filter(|id| self.entries.remove(id)).count();
                assert_eq!(stream.write(xdel(&ids)), count(deleted));
            }
            16 => {
                let (before, kept) =
                    (self.entries.len(), self.entries.len().saturating_sub(rng.usize(..1_400)));
                let first = self.entries.iter().nth(before - kept).copied().unwrap_or(Id::MAX);
                self.entries = self.entries.split_off(&first);
                let keep = if rng.bool() { Keep::From(first) } else { Keep::Newest(kept as u64) };
                assert_eq!(stream.write(xtrim(keep)), count(before - kept));
            }
            17 | 18 => {
                let (ids, mut packed) = (Self::run(self.entries.range(from..).copied(), rng), Vec::new());
                let (time, deliveries) = (DeliveryTime::Idle(0), Some(7));
                let claim =
                    Claim { min_idle_ms: 0, time, deliveries, force: true, just_id: true, last_id: Id::MIN };
                let (consumer_name, sequence) =
                    (consumer.as_bytes(), Sequence::pack(ids.clone(), &mut packed));
                let claim = XClaim {
                    key: key(),
                    group: GROUP,
                    consumer: consumer_name,
                    ids: sequence,
                    claim,
                    error: None,
                };
                assert_eq!(stream.write(claim.encode()), ids.iter().map(Id::to_string).collect::<Vec<_>>());
                self.pending.extend(ids.into_iter().map(|id| (id, (consumer.clone(), 7))));
            }
            _ => {
                let before = self.pending.len();
                self.pending.retain(|_, (owner, _)| *owner != consumer);
                let delete = XGroupDelConsumer { key: key(), group: GROUP, consumer: consumer.as_bytes() };
                assert_eq!(stream.write(delete.encode()), count(before - self.pending.len()));
            }
        }
    }

    /// Compares `count` entries and pending entries next to `from`.
    fn check(&self, stream: &mut Harness, from: Id, consumer: Option<&str>, count: usize) {
        let range =
            |start, end, is_reverse| XRange { key: key(), start, end, count: count as u64, is_reverse };
        let (after, before) = (self.entries.range(from..), self.entries.range(..=from).rev());
        assert_eq!(stream.read(&range(from, Id::MAX, false).encode()), listed(after.take(count)));
        assert_eq!(stream.read(&range(Id::MIN, from, true).encode()), listed(before.take(count)));
        let pending =
            self.pending.range(from..).filter(|(_, (owner, _))| consumer.is_none_or(|name| name == owner));
        let expected: Vec<_> = pending
            .take(count)
            .flat_map(|(id, (owner, deliveries))| {
                [id.to_string(), owner.clone(), "0".into(), deliveries.to_string()]
            })
            .collect();
        assert_eq!(stream.read(&xpending(consumer, from, count as u64)), expected);
        let summary = stream.read(&XPendingSummary { key: key(), group: GROUP }.encode());
        assert_eq!(summary[0], self.pending.len().to_string());
        assert_eq!(summary.get(2), self.pending.keys().last().map(Id::to_string).as_ref());
    }
}

#[test]
fn a_stream_equals_its_model_and_leaves_no_rows() {
    let seed = seeds::seed(1);
    let (mut rng, mut stream, mut model) =
        (fastrand::Rng::with_seed(seed), Harness::new().reopen(), Model::default());
    stream.write(create_group());
    for step in 1..=seeds::size("PINION_STREAM_STEPS", 150) {
        model.step(&mut stream, &mut rng);
        let consumer = format!("c{}", rng.u8(..4));
        model.check(
            &mut stream,
            model.any_id(&mut rng),
            rng.bool().then_some(&consumer[..]),
            rng.usize(1..130),
        );
        if step % 50 == 0 {
            stream = stream.reopen();
            stream.sweep();
            model.check(&mut stream, Id::MIN, None, usize::MAX);
        }
    }
    stream.write(xtrim(Keep::Newest(0)));
    assert_eq!(stream.write(XGroupDestroy { key: key(), group: GROUP }.encode()), ["1"]);
    stream.sweep();
    assert_eq!(stream.rows(), [], "seed {seed}");
}

/// Long names give the directory several levels, and there are more consumers than a command keeps open.
#[test]
fn many_consumers_are_listed_in_order_and_removed() {
    let (mut stream, mut rng) = (Harness::new(), fastrand::Rng::with_seed(seeds::seed(1)));
    let mut names: Vec<_> =
        (0..300).map(|number| format!("{number:03}{}", "x".repeat(rng.usize(..500)))).collect();
    stream.write(create_group());
    stream.add((1..=300).map(|ms| id(ms, 0)));
    rng.shuffle(&mut names);
    stream.write_all(names.iter().map(|name| read_new(name, 1)));
    for name in names.drain(..150).collect::<Vec<_>>() {
        let delete = XGroupDelConsumer { key: key(), group: GROUP, consumer: name.as_bytes() };
        assert_eq!(stream.write(delete.encode()), ["1"]);
    }
    names.sort();
    let summary = stream.read(&XPendingSummary { key: key(), group: GROUP }.encode());
    assert_eq!(summary[3..].iter().step_by(2).collect::<Vec<_>>(), names.iter().collect::<Vec<_>>());
    assert_eq!(stream.write(xack(&(1..=300).map(|ms| id(ms, 0)).collect::<Vec<_>>())), ["150"]);
    assert_eq!(stream.read(&xpending(Some(&names[0]), Id::MIN, 1)), [""; 0]);
    stream.write(XGroupDestroy { key: key(), group: GROUP }.encode());
    stream.sweep();
    assert_eq!(stream.rows().len(), 300 + 2 + 1, "entries, sealed blocks and the index");
}

/// A read on the stack touches few rows and uses no cursor, so it cannot step over tombstones.
#[test]
fn an_aged_queue_keeps_few_rows_and_is_read_on_the_stack() {
    let mut stream = Harness::new();
    stream.write(create_group());
    for round in 0..20 {
        let ids: Vec<_> = (1..=250).map(|sequence| id(round, sequence)).collect();
        stream.add(ids.clone());
        let done = &ids[usize::from(round == 0)..];
        stream.write_all([read_new("c", 250), xack(done), xdel(done)]);
    }
    assert_eq!(stream.rows().len(), 7, "1 entry, its block, and 5 roots");
    let last = XRange { key: key(), start: Id::MIN, end: Id::MAX, count: 1, is_reverse: true };
    for (read, expected) in [(last.encode(), 3), (xpending(None, Id::MIN, 10), 4)] {
        let read = Read::Operation { operation: read.as_operation() };
        let reply = stream.replica.begin_read(&read, stream.base - 1, 0).ok().map(|reply| flat(&reply));
        assert_eq!(reply.map(|reply| (reply[0].clone(), reply.len())), Some(("0-1".to_owned(), expected)));
    }
}

#[test]
fn large_removals_are_deferred_and_spare_entries_that_reuse_an_id() {
    let mut stream = Harness::new();
    stream.write(create_group());
    stream.add((1..=4_000).map(|ms| id(ms, 0)));
    stream.write(read_new("c", 4_000));
    let before = stream.rows().len();
    assert_eq!(stream.write(xtrim(Keep::Newest(0))), ["4000"]);
    assert_eq!(
        stream.write(XGroupDelConsumer { key: key(), group: GROUP, consumer: b"c" }.encode()),
        ["4000"]
    );
    assert!(before - stream.rows().len() < 1_200);
    stream.write(XSetId { key: key(), last_id: Id::MIN, entries_added: None, max_deleted_id: None }.encode());
    stream.add([id(2_000, 0)]);
    assert!(stream.sweep() > 5);
    let all = XRange { key: key(), start: Id::MIN, end: Id::MAX, count: 10, is_reverse: false };
    assert_eq!(stream.read(&all.encode()), listed(&[id(2_000, 0)]));
    assert_eq!(stream.rows().len(), 3, "the entry, the directory and the group");
}

#[test]
fn a_garbage_stack_of_several_chunks_is_swept() {
    let mut stream = Harness::new();
    let destroy = || XGroupDestroy { key: key(), group: GROUP }.encode();
    stream.write_all((0..300).flat_map(|_| [create_group(), destroy()]));
    assert_eq!(stream.rows().len(), 300 + 3);
    assert_eq!((stream.sweep(), stream.rows()), (2, Vec::new()));
}

#[test]
fn automatic_ids_follow_the_clock_and_never_go_back() {
    let mut stream = Harness::new();
    let mut add = |time_ms, id| {
        stream.time_ms = time_ms;
        stream.write(xadd(id, "v", None)).remove(0)
    };
    let ids = [
        add(500, NewId::Automatic),
        add(500, NewId::Automatic),
        add(600, NewId::Exact(id(900, u64::MAX))),
        add(700, NewId::Automatic),
        add(950, NewId::Automatic),
    ];
    assert_eq!(ids, ["500-0", "500-1", "900-18446744073709551615", "901-0", "950-0"]);
}

/// Tables contain these bytes, so they must never change.
#[test]
fn stored_streams_keep_their_encoding() {
    let mut stream = Harness::new();
    stream.time_ms = 9;
    stream.write_all((0..101).map(|_| xadd(NewId::Within(300), "v", None)));
    let consumer = XGroupCreateConsumer { key: key(), group: GROUP, consumer: b"d" };
    let delete = XGroupDelConsumer { key: key(), group: GROUP, consumer: b"d" };
    stream.write_all([
        xtrim(Keep::Newest(2)),
        create_group(),
        read_new("c", 1),
        consumer.encode(),
        delete.encode(),
    ]);
    let expected: [(&[u8], &[u8]); 10] = [
        (b"\0", b"\0\x07"),
        (b"\x01\0", b"\x01\x01\0\x04\x02\x01\x2c\0\x01\x02"),
        (b"\x01\x01\x01", b"\x01\x01\0\x01g\x02\x04\x05"),
        (b"\x01\x01\x02", b"\x03\x02\x64\x05\xac\x02\x63\xac\x02\x63\x01"),
        (b"\x01\x01\x04", b"\0\x01\x04\xac\x02\x63\x65\x05\x02\x01\x2c\x01\x63\x03\x06\x09\x01"),
        (b"\x01\x01\x05", b"\x01\x01\0\x01c\x01\x06"),
        (b"\x01\x01\x06", b"\0\x01\x02\x09c\x05\x02\x01\x2c\x01\x63\0"),
        // This consumer was never active. Exec level 1 writes every consumer like the one above.
        (b"\x01\x01\x07", b"\0\0\x0c\x89\x80\x80\x80\x80\x80\x80\x80\x80\x01\0d"),
        (b"\x02\x01\x02\x02\x01\x2c\x01\x63", b"\x02\x01f\x01v"),
        (b"\x02\x01\x03\x02\x01\x2c\x01\x64", b"\x02\x01f\x01v"),
    ];
    assert_eq!(stream.rows(), expected.map(|(name, cell)| (name.to_vec(), cell.to_vec())));

    let row = key().row(REDIS_KEYSPACE, crate::RowKind::Metadata);
    let value =
        |_, cell: pinion_lsm::Cell<'_>| crate::Row::decode(cell.bytes()).map(|row| row.value.to_vec());
    let found = stream.replica.apply.tree().get(&row, pinion_lsm::Tree::hash(&row), Timestamp::MAX, value);
    let pinion_lsm::Get::Found(Ok(value)) = found else { panic!("the metadata row is in memory") };
    let (totals, counters) =
        (b"\x02\0\0\0\0\0\0\0\x0a\0\0\0\0\0\0\0", b"\x08\x65\xac\x02\x64\xac\x02\x63\0\0");
    assert_eq!(value, [&totals[..], counters, b"\x03\x01\x05\xac\x02\x64\xac\x02\x64\x01"].concat());
}
