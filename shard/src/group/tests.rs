use std::rc::Rc;

use pinion_io::Ticks;
use pinion_io::disk::{Disk, block_on};
use pinion_io::task::Tasks;
use pinion_lsm::{Cache, Engine, TreeId};
use pinion_state::{
    Apply, BatchBuilder, Command, Committed, Configuration, Control, Expire, Key, Kind, Lanes, Origin,
    OwnedReply, Read, SetWhen, Stamp,
};
use pinion_testkit::disk::{Faults, SimDisk};
use raft::eraftpb::{ConfState, HardState, Message, MessageType};

use super::waiting::Point;
use super::*;
use crate::clock::{Anchor, Grant, Rate};
use crate::consensus::node::Start;
use crate::consensus::storage::LogPoint;

pub(crate) struct Still;

impl Ticks for Still {
    fn now(&self) -> u64 {
        0
    }

    fn per_micro(&self) -> u64 {
        1
    }
}

fn message(kind: MessageType, term: u64) -> Message {
    let mut message = Message { from: 2, to: 1, term, ..Message::default() };
    message.set_msg_type(kind);
    message
}

/// The leader of a group of two replicas.
fn leader() -> Node {
    let mut node = Node::new(Start {
        replica: ReplicaId(1),
        configuration: ConfState { voters: vec![1, 2], ..ConfState::default() },
        hard_state: HardState::default(),
        prev: LogPoint::default(),
        evicted: Vec::new(),
        entries: Vec::new(),
        applied: LogIndex(0),
        seed: 1,
        restarted: false,
    });
    node.campaign();
    for kind in [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse] {
        while let Some(ready) = node.ready() {
            node.persisted(ready.number);
        }
        node.step(message(kind, 1)).expect("an answer of the other voter");
    }
    assert!(node.is_leader());
    node
}

/// The state machine of a group without rows, and the tasks that it spawns.
fn machine(late: &Late) -> (Machine, Tasks) {
    let (disk, mut sim, mut tasks) =
        (Disk::new(), SimDisk::new(1, Faults::default()), Tasks::new(Rc::new(Still)));
    let spawner = tasks.spawner();
    let engine = Engine::new(disk.clone(), spawner.clone(), Cache::new(0), pinion_lsm::Options::default());
    let opened = block_on(&disk, &mut sim, Some(&mut tasks), engine.open_tree(TreeId(16)));
    let (tree, flush_point) = opened.expect("the disk is sound");
    let apply = Apply::open(tree, &flush_point, Lanes::default(), spawner.clone()).expect("a fresh tree");
    (Machine::new(apply, spawner, late.clone()), tasks)
}

fn nobody(_: ReplyTo, _: Reply<'_>) {}

/// Applies a batch as the next entry, at a hundred times its index.
fn apply(machine: &mut Machine, builder: BatchBuilder, kind: Kind) {
    let (index, mut batch) = (machine.applied().index.next(), builder.finish(kind, Origin::default()));
    batch.stamp(&Stamp { base: Timestamp(index.0 * 100), ..Stamp::default() });
    let entry =
        Committed { index, term: pinion_wal::Term(1), data: batch.into_bytes().into(), answer: false };
    machine.apply.submit(entry).expect("it is the next");
    machine.apply.run(10, &mut nobody).expect("it can be executed");
}

fn control(machine: &mut Machine, control: &Control<'_>) {
    let mut builder = BatchBuilder::default();
    builder.push_control(control);
    apply(machine, builder, Kind::Control);
}

fn write_a_key(machine: &mut Machine) {
    control(machine, &Control::Own { range: 1, version: 1, first_slot: 0, last_slot: 16383 });
    let mut set = BatchBuilder::default();
    let (when, expire) = (SetWhen::Always, Expire::Keep);
    set.push(&Command::Set { key: Key::new(b"k"), value: b"v", when, expire, get: false });
    apply(machine, set, Kind::Commands);
}

fn moment<'a>(mono: Mono, allocator: &'a TimestampAllocator, fetched: &'a Fetched) -> Moment<'a> {
    Moment {
        reserved: None,
        seat: None,
        mono,
        allocator,
        fetched,
        entry_bytes_max: 1 << 20,
        wait_ms_max: 2_000,
        lock_wait_ms_max: 0,
        refuse: None,
        has_log_slack: false,
        is_alone: true,
    }
}

/// One that has waited for so long is refused. One behind a refused batch is not, however old the batch before that is.
#[test]
fn no_read_looks_below_the_safe_point() {
    let (mut machine, _tasks) = machine(&Late::default());
    write_a_key(&mut machine);
    [200, 300].into_iter().for_each(|at| control(&mut machine, &Control::SafePoint { at }));
    let mut group = Group::new(GroupId(16), leader(), Configuration::default(), machine);
    group.stranded = true;
    let last = Point { index: LogIndex(2), at: Timestamp(200), time_ms: 0 };
    group.last_place = BatchLocation::Entry { base: last.at, last };
    let mut builder = BatchBuilder::default();
    builder.push(&Command::IncrBy { key: Key::new(b"k"), delta: 1 });
    group.enqueue(builder.finish(Kind::Commands, Origin::default()), Mono(0));
    let (read, to) =
        (Read::Get { key: Key::new(b"k") }, ReplyTo { core: pinion_state::CoreId(0), slot: 0, index: 0 });
    for (number, placed) in [(0, Some(group.last_place)), (1, None)] {
        group.waiting.push(
            &read,
            to,
            Wait { batch: BatchNumber(number), position: None, at: None, validated: None, placed },
            Mono(0),
        );
    }
    group.refuse_pending(Mono(1), ReplyError::Overloaded, &mut nobody);
    let mut replies = Vec::new();
    let mut out = |_, reply: Reply<'_>| replies.push(OwnedReply::from(reply));
    group.publish(&moment(Mono(1), &TimestampAllocator::new(), &Fetched::default()), 0, &mut out);
    assert_eq!(
        replies,
        [OwnedReply::Plain(Reply::Error(ReplyError::TryAgain)), OwnedReply::Bulk(b"v".to_vec())]
    );
}

/// A read that was accepted before its group halted, and looks at the rows only afterwards, does not take what is left in
/// tables for what there is.
#[test]
fn a_read_that_a_halt_overtakes_is_refused() {
    let late = Late::default();
    let (mut machine, mut tasks) = machine(&late);
    write_a_key(&mut machine);
    let at = machine.apply.published();
    assert_eq!(at, Timestamp(200));
    let to = ReplyTo { core: pinion_state::CoreId(0), slot: 0, index: 0 };
    let mut count = |halts: bool| {
        let prepared = machine.apply.prepare(Read::Scan {
            cursor: 0,
            count: 10,
            pattern: b"",
            kind: pinion_state::TypeFilter::Any,
        });
        machine.read(&prepared, at, 0, to, &mut nobody);
        if halts {
            machine.forget_rows(ReplyError::ReadOnly);
        }
        tasks.run_all();
        let mut replies = Vec::new();
        late.deliver(&mut |_: ReplyTo, reply: Reply<'_>| replies.push(OwnedReply::from(reply)));
        replies
    };
    let counted = count(false);
    let refused = [OwnedReply::Plain(Reply::Error(ReplyError::ReadOnly))];
    assert!(counted.len() == 2, "{counted:?}");
    assert_eq!(count(true), refused);
}

/// O5: a batch is not taken out of its queue by a replica that leads no more and has not noticed: it is refused in time.
#[test]
fn a_batch_outlives_a_leadership_that_ended_unnoticed() {
    let (machine, _tasks) = machine(&Late::default());
    let mut group = Group::new(GroupId(16), leader(), Configuration::default(), machine);
    group.own_entry = Some(LogIndex(0));

    let (allocator, fetched) = (TimestampAllocator::new(), Fetched::default());
    allocator.publish(Grant {
        lease_end: Mono(u64::MAX),
        ceiling: Timestamp::from_millis(4_000),
        time_ms_max: 4_000,
        anchor: Anchor { mono: Mono(0), unix_nanos: 1_000_000_000, rate: Rate::Even },
    });
    let mut builder = BatchBuilder::default();
    builder.push(&Command::IncrBy { key: Key::new(b"k"), delta: 1 });
    group.enqueue(builder.finish(Kind::Commands, Origin::default()), Mono(0));
    group.node.step(message(MessageType::MsgHeartbeat, 9)).expect("another leader");
    assert!(!group.node.is_leader() && group.leads_ready(), "it was not noticed yet");

    let mut replies = Vec::new();
    let mut out = |_, reply: Reply<'_>| replies.push(OwnedReply::from(reply));
    for millis in [0, 3_000] {
        group.propose(&moment(Mono(millis * 1_000_000), &allocator, &fetched), &mut out);
    }
    assert_eq!(replies, [OwnedReply::Plain(Reply::Error(ReplyError::TryAgain))]);
    assert!(!group.is_waiting());
}

/// T6: the first read arrives before the oracle's time is known, and the second one after.
#[test]
fn a_key_that_one_read_saw_expired_is_not_found_by_the_next() {
    // Whether the entry in flight is a client's batch, what the second read waits for, and whether
    // it follows a batch that is refused.
    for (is_batch, after, is_refused) in [
        (true, After::Nothing, false),
        (true, After::Proposed, false),
        (false, After::Proposed, false),
        (false, After::Proposed, true),
    ] {
        let (mut machine, _tasks) = machine(&Late::default());
        write_a_key(&mut machine);
        let (key, mut set) = (Key::new(b"k"), BatchBuilder::default());
        let (when, expire) = (SetWhen::Always, Expire::At(150));
        set.push(&Command::Set { key, value: b"v", when, expire, get: false });
        apply(&mut machine, set, Kind::Commands);
        let mut group = Group::new(GroupId(16), leader(), Configuration::default(), machine);
        (group.stranded, group.ready_since) = (true, Some(Mono(0)));
        let (index, time_ms) = (LogIndex(4), 100);
        group.proposed.push_back(Proposed {
            writer: super::Writer::Unknown,
            index,
            first_batch: is_batch.then_some(BatchNumber(0)),
            bytes: 0,
            time_ms,
            sent: None,
            is_stable: false,
            is_given_up: false,
        });
        let last = LogIndex(if is_batch { 4 } else { 3 });
        let last = Point { index: last, at: Timestamp(last.0 * 100), time_ms };
        group.last_place = BatchLocation::Entry { base: last.at, last };

        let (allocator, fetched, mut replies) = (TimestampAllocator::new(), Fetched::default(), Vec::new());
        let moment = Moment { is_alone: false, ..moment(Mono(1), &allocator, &fetched) };
        let mut out = |_, reply: Reply<'_>| replies.push(OwnedReply::from(reply));
        let to = ReplyTo { core: pinion_state::CoreId(0), slot: 0, index: 0 };
        let read = group.machine.apply.prepare(Read::Get { key });
        group.read_now(&read, to, After::Nothing, &moment, time_ms, &mut out);
        fetched.set_here(true);
        if is_refused {
            let mut builder = BatchBuilder::default();
            builder.push(&Command::IncrBy { key: Key::new(b"other"), delta: 1 });
            group.enqueue(builder.finish(Kind::Commands, Origin::default()), Mono(0));
        }
        group.read_now(&read, to, after, &moment, 200, &mut out);
        group.refuse_pending(Mono(1), ReplyError::Overloaded, &mut nobody);
        control(&mut group.machine, &Control::SafePoint { at: 100 });
        group.publish(&moment, 200, &mut out);
        let found: Vec<_> = replies.iter().map(|reply| *reply == OwnedReply::Bulk(b"v".to_vec())).collect();
        assert_eq!(found, [is_batch; 2], "{is_batch} {after:?} {is_refused}: {replies:?}");
        assert!(!group.waiting.lack_time());
    }
}

#[test]
fn an_answer_from_before_an_adoption_proves_no_rows() {
    let (machine, _tasks) = machine(&Late::default());
    let mut group = Group::new(GroupId(16), leader(), Configuration::default(), machine);
    group.last_adoption = LogIndex(5);
    for (committed, has_rows) in [(4, false), (5, true)] {
        let answer = (Default::default(), LogIndex(committed));
        group.hear(ReplicaId(2), answer, LogIndex(0), Mono(0), &mut |_: ReplyTo, _: Reply<'_>| {});
        assert_eq!(group.has_rows(ReplicaId(2)), has_rows);
    }
}

/// M2: replica 2 is about to leave, and may have the only healthy rows.
#[test]
fn a_damaged_leader_keeps_a_voter_that_could_repair_it() {
    let (machine, _tasks) = machine(&Late::default());
    let (own, other) = (ReplicaId(1), ReplicaId(2));
    let joint = Configuration { voters: vec![own], outgoing: vec![own, other], ..Configuration::default() };
    let mut group = Group::new(GroupId(16), leader(), joint, machine);
    group.state.handle(Event::DamageFound);
    for (lacks_rows, silent_ms, may_leave) in
        [(false, 0, false), (true, 0, true), (false, pinion_state::limits::LEASE_MS, true)]
    {
        let answer = (Condition { lacks_rows, ..Condition::default() }, LogIndex(0));
        group.hear(other, answer, LogIndex(0), Mono(0), &mut nobody);
        let now = Mono(0).plus_millis(silent_ms);
        assert_eq!(group.may_rely_on(&[own], now), may_leave, "{lacks_rows} {silent_ms}");
    }
}
