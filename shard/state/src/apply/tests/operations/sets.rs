//! Sets against a model, and the random choices of SPOP and SRANDMEMBER.

use std::collections::{BTreeMap, BTreeSet};

use pinion_lsm::Options;

use super::{Replica, bulks, exec, int};
use crate::command::operation::set::{
    Operator, SAdd, SCard, SCombine, SInterCard, SMembers, SMove, SPop, SRandMember, SRem, SScan, SStore,
};
use crate::command::operation::{Encode, Operation, OperationBuf, Sequence};
use crate::reply::OwnedReply;
use crate::{Control, Key};

type Members = BTreeSet<Vec<u8>>;

const KEYS: [&[u8]; 3] = [b"a", b"b", b"c\0"];

fn named(prefix: &str, numbers: impl Iterator<Item = usize>) -> Members {
    numbers.map(|number| format!("{prefix}{number}").into_bytes()).collect()
}

fn sadd(key: &[u8], members: &Members) -> OperationBuf {
    let mut packed = Vec::new();
    SAdd { key: Key::new(key), members: Sequence::pack(members.iter().map(Vec::as_slice), &mut packed) }
        .encode()
}

fn distinct(reply: &OwnedReply) -> Members {
    let listed = bulks(reply);
    let members: Members = listed.iter().cloned().collect();
    assert_eq!(members.len(), listed.len(), "a member is repeated");
    members
}

fn combined(operator: Operator, left: &Members, right: &Members) -> Members {
    match operator {
        Operator::Intersection => left & right,
        Operator::Union => left | right,
        Operator::Difference => left - right,
    }
}

/// The index rows, the entry rows and the count must all agree with the model.
fn check(replica: &mut Replica, key: Key<'_>, expected: &Members) {
    assert_eq!(replica.query(&SCard { key }), int(expected.len() as i64));
    assert!(distinct(&replica.query(&SMembers { key })) == *expected, "SMEMBERS differs");
    let (mut scanned, mut cursor) = (Vec::new(), 0);
    loop {
        let mut page = bulks(&replica.query(&SScan { key, cursor, count: 300, pattern: None }));
        cursor = String::from_utf8(page.remove(0)).expect("digits").parse().expect("a cursor");
        scanned.extend(page);
        if cursor == 0 {
            break;
        }
    }
    scanned.sort();
    assert!(scanned.iter().eq(expected), "SSCAN differs");
}

#[test]
fn sets_match_a_model_across_flushes_and_reopening() {
    let seed = pinion_testkit::seeds::seed(1);
    println!("seed {seed}");
    let (mut rng, mut replica) = (fastrand::Rng::with_seed(seed), Replica::open(4));
    let mut model = [const { Members::new() }; 3];
    for step in 1..=200 {
        let [first, second, third] = [(); 3].map(|()| rng.usize(..3));
        let (base, [key, other]) = (100 * step, [first, second].map(|index| Key::new(KEYS[index])));
        let count = if rng.bool() { rng.usize(1..5) } else { rng.usize(1..900) };
        let members = named(["", "m"][rng.usize(..2)], (0..count).map(|_| rng.usize(..1_000)));
        let operator = [Operator::Intersection, Operator::Union, Operator::Difference][rng.usize(..3)];
        let (before, mut packed, mut keys) = (model[first].clone(), Vec::new(), Vec::new());
        let keys = Sequence::pack([other, Key::new(KEYS[third])], &mut keys);
        match rng.u8(..10) {
            0..3 => {
                let reply = replica.operate(base, 0, &sadd(KEYS[first], &members));
                assert_eq!(reply, int((&members - &before).len() as i64));
                model[first] = &before | &members;
            }
            3 => {
                let srem =
                    SRem { key, members: Sequence::pack(members.iter().map(Vec::as_slice), &mut packed) };
                assert_eq!(replica.operate(base, 0, &srem.encode()), int((&members & &before).len() as i64));
                model[first] = &before - &members;
            }
            4 | 5 => {
                let popped =
                    distinct(&replica.operate(base, 0, &SPop { key, count: Some(count as u64) }.encode()));
                assert!(popped.is_subset(&before) && popped.len() == count.min(before.len()));
                model[first] = &before - &popped;
            }
            6 => {
                let member = before.last().cloned().unwrap_or_default();
                let reply =
                    replica.operate(base, 0, &SMove { from: key, to: other, member: &member }.encode());
                assert_eq!(reply, int((!before.is_empty()).into()));
                let moved = model[first].take(&member);
                model[second].extend(moved);
            }
            7 => {
                let expected = combined(operator, &model[second], &model[third]);
                assert!(distinct(&replica.query(&SCombine { operator, keys })) == expected, "{operator:?}");
                let common = (&model[second] & &model[third]).len().min(count);
                assert_eq!(replica.query(&SInterCard { keys, limit: count as u64 }), int(common as i64));
            }
            // In one block, the target may get the generation that it has as a source.
            _ => {
                let store = SStore { operator, target: key, keys }.encode();
                replica.operate(base, 0, &exec(&[], &[sadd(KEYS[second], &members), store.clone(), store]));
                model[second].extend(members);
                for _ in 0..2 {
                    model[first] = combined(operator, &model[second], &model[third]);
                }
            }
        }
        if rng.u8(..16) == 0 {
            replica.flush();
            let (disk, sim) = replica.close();
            replica = Replica::on(disk, sim, 4, Options::default(), 1 << 20);
        }
        check(&mut replica, key, &model[first]);
    }
}

#[test]
fn spop_chooses_the_same_members_whatever_is_compacted() {
    let popped = [false, true].map(|compacts| {
        let (mut replica, key) = (Replica::open(4), Key::new(b"s"));
        replica.operate(10, 0, &sadd(b"s", &named("m", 0..600)));
        let pop = |base| {
            if compacts {
                replica.control(base, 0, &[Control::SafePoint { at: base - 1 }]);
                replica.flush();
            }
            bulks(&replica.operate(base + 10, 0, &SPop { key, count: Some(50) }.encode()))
        };
        (100..=1_200).step_by(100).flat_map(pop).collect::<Vec<_>>()
    });
    assert_eq!(popped[0], popped[1]);
    assert_eq!(popped[0].iter().cloned().collect::<Members>(), named("m", 0..600));
}

/// The test removes a prefix of the scan order first, which would bias a seek to a random position.
#[test]
fn random_members_are_uniform_in_every_encoding() {
    for (prefix, len) in [("", 30), ("m", 30), ("m", 900)] {
        let (mut replica, key, mut packed) = (Replica::open(4), Key::new(b"s"), Vec::new());
        replica.operate(10, 0, &sadd(b"s", &named(prefix, 0..len)));
        let scanned = bulks(&replica.query(&SScan { key, cursor: 0, count: 1_000, pattern: None }));
        let members = Sequence::pack(scanned[1..=len - 30].iter().map(Vec::as_slice), &mut packed);
        replica.operate(20, 0, &SRem { key, members }.encode());
        let mut samples = vec![bulks(&replica.query(&SRandMember { key, count: Some(-1_500) }))];
        samples.push(
            (0..150).flat_map(|_| bulks(&replica.query(&SRandMember { key, count: Some(10) }))).collect(),
        );
        let pop_and_return = |base| {
            let popped = distinct(&replica.operate(base, 0, &SPop { key, count: Some(5) }.encode()));
            replica.operate(base + 1, 0, &sadd(b"s", &popped));
            popped
        };
        samples.push((100..700).step_by(2).flat_map(pop_and_return).collect());
        for sample in samples {
            let mut counts = BTreeMap::<_, f64>::new();
            sample.iter().for_each(|member| *counts.entry(member).or_default() += 1.0);
            let chi_square: f64 = counts.values().map(|count| (count - 50.0).powi(2) / 50.0).sum();
            // With 29 degrees of freedom, a uniform choice exceeds 73 once in 100,000 times.
            assert!(counts.len() == 30 && chi_square < 73.0, "{prefix}{len}: {chi_square}");
        }
    }
}

/// Logs contain these bytes, so they must never change.
#[test]
fn set_operations_keep_their_encoding() {
    let (key, to, mut members, mut keys) = (Key::new(b"k"), Key::new(b"t"), Vec::new(), Vec::new());
    let (members, keys) = (Sequence::pack([&b"m"[..]], &mut members), Sequence::pack([key], &mut keys));
    let samples: [(_, &[u8]); 5] = [
        (SAdd { key, members }.encode(), b"\x05\x01\x01\0\0\0k\x01\0\0\0\x01\0\0\0m"),
        (SRem { key, members }.encode(), b"\x05\x02\x01\0\0\0k\x01\0\0\0\x01\0\0\0m"),
        (SPop { key, count: Some(2) }.encode(), b"\x05\x03\x01\0\0\0k\x01\x02\0\0\0\0\0\0\0"),
        (SMove { from: key, to, member: b"m" }.encode(), b"\x05\x04\x01\0\0\0k\x01\0\0\0t\x01\0\0\0m"),
        (
            SStore { operator: Operator::Difference, target: to, keys }.encode(),
            b"\x05\x05\x02\x01\0\0\0t\x01\0\0\0\x01\0\0\0k",
        ),
    ];
    for (operation, bytes) in samples {
        assert_eq!(operation.as_operation().bytes(), bytes);
        assert!(Operation::open(bytes).is_ok());
    }
    assert!(Operation::open(b"\x05\x05\x03\x01\0\0\0t\0\0\0\0").is_err(), "there are three operators");
}
