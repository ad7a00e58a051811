//! Identified batches: duplicates, order, attempts, and replays that begin inside an entry.

use pinion_wal::Term;

use super::replica::{Replica, entry};
use super::*;
use crate::{BatchBuf, Committed, Identity, Role};

const REFUSED: OwnedReply = OwnedReply::Plain(Reply::Error(ReplyError::TryAgain));
const LOST: OwnedReply = OwnedReply::Plain(Reply::Error(ReplyError::ReplyLost));

const fn int(number: i64) -> OwnedReply {
    OwnedReply::Plain(Reply::Int(number))
}

fn incr() -> Command<'static> {
    Command::IncrBy { key: Key::new(b"n"), delta: 1 }
}

/// A batch of session 1.
fn batch(base: u64, (role, number, distance): (Role, u64, u32), commands: &[Command<'_>]) -> Vec<u8> {
    let mut batch =
        BatchBuf::from_bytes(entry(0, base, 0, commands).data.to_vec()).expect("it was just built");
    batch.identify(&Identity { session: 1, role, number, distance, deadline_ms: 1_000 });
    batch.into_bytes()
}

fn next_entry(replica: &Replica, data: Vec<u8>) -> Committed {
    Committed { index: replica.next_index(), term: Term(1), data: data.into(), answer: true }
}

fn run(replica: &mut Replica, identity: (Role, u64, u32), commands: &[Command<'_>]) -> Vec<OwnedReply> {
    let data = batch(replica.apply.published().0 + 1, identity, commands);
    replica.submit(next_entry(replica, data))
}

fn restart(mut replica: Replica) -> Replica {
    replica.flush();
    let (disk, sim) = replica.close();
    Replica::on(disk, sim, 8, pinion_lsm::Options::default(), 0)
}

/// T10: a duplicate is never executed, whether or not its reply still exists.
#[test]
fn batches_apply_once_and_in_order() {
    let mut replica = Replica::open(8);
    assert_eq!(run(&mut replica, (Role::Writes, 2, 1), &[incr()]), [REFUSED]);
    for _ in 0..2 {
        assert_eq!(run(&mut replica, (Role::Writes, 1, 0), &[incr(), incr()]), [int(1), int(2)]);
        assert_eq!(run(&mut replica, (Role::Writes, 2, 1), &[incr()]), [int(3)]);
    }
    // The session has given batch 3 up, and has received the earlier replies.
    assert_eq!(run(&mut replica, (Role::Writes, 4, 0), &[incr()]), [int(4)]);
    assert_eq!(run(&mut replica, (Role::Writes, 3, 0), &[incr()]), [LOST]);
    assert_eq!(run(&mut replica, (Role::Writes, 2, 1), &[incr()]), [LOST]);
    let mut replica = restart(replica);
    assert_eq!(run(&mut replica, (Role::Writes, 4, 0), &[incr()]), [int(4)]);
    assert_eq!(run(&mut replica, (Role::Writes, 5, 1), &[incr()]), [int(5)]);
}

#[test]
fn an_inquiry_ends_the_attempts_and_never_denies_a_success() {
    let mut replica = Replica::open(8);
    replica.apply.set_reply_bytes_max(0);
    assert_eq!(run(&mut replica, (Role::Inquiry, 1, 0), &[incr()]), [OK]);
    assert_eq!(run(&mut replica, (Role::Attempt, 1, 0), &[incr()]), [REFUSED]);
    // These are more replies than the smallest cache holds.
    for number in 2..100 {
        assert_eq!(run(&mut replica, (Role::Attempt, number, 0), &[incr()]), [int(number as i64 - 1)]);
    }
    assert_eq!(run(&mut replica, (Role::Inquiry, 2, 0), &[incr()]), [int(1)]);
    assert_eq!(run(&mut replica, (Role::Inquiry, 99, 0), &[incr()]), [int(98)]);
    let mut replica = restart(replica);
    assert_eq!(run(&mut replica, (Role::Inquiry, 99, 0), &[incr()]), [int(98)]);
    assert_eq!(run(&mut replica, (Role::Inquiry, 100, 0), &[incr()]), [OK]);
}

/// T12: a replay that begins inside an entry, and inside a batch, reaches the same verdicts.
#[test]
fn a_replay_inside_an_entry_skips_the_same_duplicates() {
    let value = vec![7; 6_000];
    let commands = [incr(), set(b"k", &value), incr(), set(b"l", &value), incr()];
    let numbers = (1..=20).flat_map(|number| [number + 1, number, number]);
    let batches = (10..).step_by(10).zip(numbers);
    let data: Vec<u8> =
        batches.flat_map(|(base, number)| batch(base, (Role::Writes, number, 1), &commands)).collect();
    let options = pinion_lsm::Options {
        dirty_bytes_max: 64 << 10,
        dirty_bytes_seal: 64 << 10,
        ..pinion_lsm::Options::default()
    };
    let (disk, sim) = restart(Replica::open(8)).close();
    let mut replica = Replica::on(disk, sim, 8, options.clone(), 0);
    let entry = next_entry(&replica, data);
    let mut states = Vec::new();
    for is_replay in [false, true] {
        let flush_point =
            crate::State::decode(&replica.apply.tree().flushed().state).expect("it was encoded here");
        assert_eq!(flush_point.within_entry, is_replay);
        replica.apply.submit(entry.clone()).expect("it is the next");
        replica.settle();
        let last = replica.apply.published().0;
        assert_eq!(replica.read_at(&get(b"n"), last, 0), OwnedReply::Bulk(b"60".to_vec()));
        states.push(replica.apply.state().clone());
        let (disk, sim) = replica.close();
        replica = Replica::on(disk, sim, 8, options.clone(), 0);
    }
    assert_eq!(states[0], states[1]);
}

fn with_smallest_cache() -> Replica {
    let mut replica = Replica::open(8);
    replica.apply.set_reply_bytes_max(0);
    replica
}

/// Compacts the tree, and returns the bytes of the replies in it.
fn stored_bytes(replica: &mut Replica) -> usize {
    let (at, time_ms) = (replica.apply.published().0 + 1, replica.apply.state().time_ms);
    replica.control(at, time_ms, &[Control::SafePoint { at }]);
    replica.flush();
    replica.apply.tree().compact();
    replica.flush();
    let mut cursor =
        replica.apply.tree().cursor(pinion_lsm::KeyRange { from: &[], to: Some(&[1]) }, Timestamp::MAX);
    replica.finish(async move {
        let mut bytes = 0;
        while let Some(row) = cursor.next().await.unwrap() {
            bytes += row.value.len();
        }
        bytes
    })
}

/// T10
#[test]
fn replies_beyond_the_cache_are_stored_until_they_are_not_needed() {
    let (mut replica, value) = (with_smallest_cache(), vec![7; 100_000]);
    let large = [set(b"k", &value), Command::GetDel { key: Key::new(b"k") }];
    let commands = [&[incr(); 1_000][..], &large, &[incr(); 10]].concat();
    let replies = run(&mut replica, (Role::Writes, 1, 0), &commands);
    assert_eq!(run(&mut replica, (Role::Attempt, 2, 0), &[incr()]), [int(1_011)]);
    assert_eq!(run(&mut replica, (Role::Attempt, 3, 0), &[incr()]), [int(1_012)]);
    for _ in 0..2 {
        assert!(run(&mut replica, (Role::Writes, 1, 0), &commands) == replies);
        assert_eq!(run(&mut replica, (Role::Inquiry, 1, 0), &[incr()]), [OK]);
        assert_eq!(run(&mut replica, (Role::Inquiry, 2, 0), &[incr()]), [int(1_011)]);
        assert!(stored_bytes(&mut replica) > value.len());
        replica = restart(replica);
    }
    run(&mut replica, (Role::Writes, 2, 0), &large);
    assert!(stored_bytes(&mut replica) > 2 * value.len());
    run(&mut replica, (Role::Writes, 3, 0), &[incr()]);
    assert!(stored_bytes(&mut replica) < 2 * value.len());

    // A row expires after at most two deadlines.
    for number in 1..=2 {
        let later = entry(0, replica.apply.published().0 + 1, 1_001 * number, &[incr()]);
        let mut later = BatchBuf::from_bytes(later.data.to_vec()).unwrap();
        later.identify(&Identity {
            session: 2,
            role: Role::Writes,
            number,
            distance: 0,
            deadline_ms: 1_000 * (number + 1),
        });
        replica.submit(next_entry(&replica, later.into_bytes()));
    }
    assert!(stored_bytes(&mut replica) < 100);
}

#[cfg(debug_assertions)]
#[test]
fn bugs_in_stored_replies_are_caught() {
    let test = "apply::tests::retries::replies_beyond_the_cache_are_stored_until_they_are_not_needed";
    for bug in ["evicted-replies-dropped", "replies-expire-early"] {
        pinion_io::planted::assert_caught(bug, &[test]);
    }
}
