//! The deadlines of hash fields, against a model.

use std::collections::BTreeMap;

use pinion_lsm::Options;

use super::{Replica, bulks, hset, int, nested, wrap};
use crate::command::operation::hash::{
    Condition, HDel, HExpire, HGetAll, HIncrBy, HLen, HPersist, HRandField, HReap, HScan, HSet, HSetNx, HTtl,
};
use crate::command::operation::{Encode, Sequence};
use crate::encoding::part::Part;
use crate::reply::OwnedReply;
use crate::{Command, Expire, ExpireWhen, Key, List, ObjectField, Read, Reply};

/// The value and the deadline of each field.
type Fields = BTreeMap<Vec<u8>, (i64, Option<u64>)>;

fn numbers(numbers: impl Iterator<Item = i64>) -> OwnedReply {
    let parts: Vec<_> = numbers.map(Part::Int).collect();
    nested(&[vec![Part::array(parts.len())], parts].concat())
}

fn read(replica: &mut Replica, now: u64, read: &Read<'_>) -> OwnedReply {
    replica.read_at(read, replica.apply.published().0, now)
}

fn query(replica: &mut Replica, now: u64, operation: &impl Encode) -> OwnedReply {
    read(replica, now, &Read::Operation { operation: operation.encode().as_operation() })
}

fn expire(fields: &mut Fields, name: &[u8], condition: Condition, at: u64, now: u64) -> i64 {
    let Some((_, deadline)) = fields.get_mut(name) else { return -2 };
    let old = deadline.unwrap_or(u64::MAX);
    if ![true, deadline.is_none(), deadline.is_some(), at > old, at < old][condition as usize] {
        return 0;
    }
    *deadline = Some(at);
    if at <= now { fields.remove(name).map_or(0, |_| 2) } else { 1 }
}

fn check(replica: &mut Replica, key: Key<'_>, now: u64, fields: &Fields, expiry: Option<u64>) {
    assert_eq!(query(replica, now, &HLen { key }), int(fields.len() as i64));
    let expected: Vec<_> =
        fields.iter().map(|(name, (value, _))| [name.clone(), value.to_string().into_bytes()]).collect();
    let listings = [
        bulks(&query(replica, now, &HGetAll { key, fields: true, values: true })),
        bulks(&query(replica, now, &HScan { key, cursor: 0, count: 1_000, pattern: None })).split_off(1),
        bulks(&query(replica, now, &HRandField { key, count: Some(1_000), values: true })),
    ];
    for listing in listings {
        let mut pairs = listing.as_chunks::<2>().0.to_vec();
        pairs.sort();
        assert_eq!(pairs, expected);
    }
    let mut packed = Vec::new();
    let names = Sequence::pack(fields.keys().map(Vec::as_slice), &mut packed);
    let left = |at: Option<u64>| at.map_or(-1, |at| (at - now).cast_signed());
    let ttls = query(replica, now, &HTtl { key, in_millis: true, absolute: false, fields: names });
    assert_eq!(ttls, numbers(fields.values().map(|(_, at)| left(*at))));
    let ttl = read(replica, now, &Read::Ttl { key, in_millis: true, absolute: false });
    assert_eq!(ttl, int(if fields.is_empty() { -2 } else { left(expiry) }));
    let exists = read(replica, now, &Read::Exists { keys: List::new(&[key.bytes()]) });
    assert_eq!(exists, int((!fields.is_empty()).into()));
    let count = read(replica, now, &Read::DbSize { cursor: 0, count: 100 });
    assert_eq!(count, OwnedReply::Plain(Reply::Page { cursor: 0, count: (!fields.is_empty()).into() }));
}

#[test]
fn field_deadlines_match_a_model_across_flushes_and_reopening() {
    let seed = pinion_testkit::seeds::seed(1);
    println!("seed {seed}");
    let (mut rng, mut replica) = (fastrand::Rng::with_seed(seed), Replica::open(4));
    let (mut model, mut expiry, mut now, mut keys) = (Fields::new(), None, 1_000, [&b"h"[..], b"g"]);
    for step in 1..=3_000 {
        // Hashes of few fields often expire as a whole. Those of many collect expired fields.
        let (key, spread) = (Key::new(keys[0]), if step / 300 % 2 == 0 { 3 } else { 40 });
        let names: Vec<_> = (0..rng.u8(1..2 * spread)).map(|_| vec![rng.u8(..spread)]).collect();
        let [mut packed, mut pairs] = [Vec::new(), Vec::new()];
        let (fields, field) = (Sequence::pack(names.iter().map(Vec::as_slice), &mut packed), &names[0][..]);
        let (before, mut in_model) = (model.len(), names.iter());
        let (operation, reply) = match rng.u8(..20) {
            0..3 => {
                model.extend(in_model.map(|name| (name.clone(), (7, None))));
                let pairs = Sequence::pack(fields.iter().map(|field| (field, &b"7"[..])), &mut pairs);
                (HSet { key, pairs, replies_ok: false }.encode(), int((model.len() - before) as i64))
            }
            3 => {
                model.entry(field.to_vec()).or_insert((5, None));
                (HSetNx { key, field, value: b"5" }.encode(), int((model.len() - before) as i64))
            }
            4 | 5 => {
                let (value, _) = model.entry(field.to_vec()).or_default();
                *value += 1;
                (HIncrBy { key, field, delta: 1 }.encode(), int(*value))
            }
            6 => {
                let removed = in_model.filter(|name| model.remove(*name).is_some()).count();
                (HDel { key, fields }.encode(), int(removed as i64))
            }
            7 => {
                let persist = |name| model.get_mut(name).map_or(-2, |(_, at)| at.take().map_or(-1, |_| 1));
                (HPersist { key, fields }.encode(), numbers(in_model.by_ref().map(persist)))
            }
            8 => (HReap { key }.encode(), OwnedReply::Plain(Reply::Ok)),
            9 if before > 0 && rng.bool() => {
                expiry = Some(now + 2_000);
                (wrap(Command::Expire { key, expire: Expire::In(2_000), when: ExpireWhen::Always }), int(1))
            }
            9 => (wrap(Command::Persist { key }), int(expiry.take().is_some().into())),
            10 if before > 0 => {
                let rename = wrap(Command::Transfer { keys: List::new(&keys), replace: true, remove: true });
                keys.reverse();
                (rename, OwnedReply::Plain(Reply::Ok))
            }
            _ => {
                use Condition::{Absent, Always, Earlier, Later, Present};
                let condition = [Always, Always, Absent, Present, Later, Earlier][rng.usize(..6)];
                let (at, absolute) = (now + 100 * rng.u64(..20), rng.bool());
                let reply = numbers(in_model.map(|name| expire(&mut model, name, condition, at, now)));
                let millis = if absolute { at } else { at - now };
                (HExpire { key, millis, absolute, condition, fields }.encode(), reply)
            }
        };
        assert_eq!(
            replica.operate(100 * step, now, &operation),
            reply,
            "step {step}: {:?}",
            operation.as_operation()
        );
        if rng.u8(..200) == 0 {
            replica.flush();
            let (disk, sim) = replica.close();
            replica = Replica::on(disk, sim, 4, Options::default(), 1 << 20);
        }
        now += [0, 0, 100, 100, 200, 1_500][rng.usize(..6)];
        model.retain(|_, (_, at)| [*at, expiry].iter().flatten().all(|&at| now <= at));
        expiry = expiry.filter(|_| !model.is_empty());
        check(&mut replica, Key::new(keys[0]), now, &model, expiry);
    }
}

#[test]
fn a_write_reclaims_a_bounded_number_of_expired_fields() {
    let (mut replica, key, mut packed) = (Replica::open(4), Key::new(b"h"), Vec::new());
    replica.operate(10, 0, &hset(b"h", 0..401));
    let names: Vec<_> = (1..401).map(|number| format!("f{number}")).collect();
    let fields = Sequence::pack(names.iter().map(String::as_bytes), &mut packed);
    replica.operate(
        20,
        0,
        &HExpire { key, millis: 5, absolute: false, condition: Condition::Always, fields }.encode(),
    );
    let mut sizes = Vec::new();
    for base in 100..160 {
        let OwnedReply::Plain(Reply::Int(size)) =
            read(&mut replica, 10, &Read::Object { key, field: ObjectField::Memory })
        else {
            panic!("the key exists")
        };
        sizes.push(size);
        assert_eq!(query(&mut replica, 10, &HLen { key }), int(1));
        replica.operate(base, 10, &hset(b"h", 0..1));
    }
    // Each write reclaims 8 of the 400 fields.
    assert!(sizes[..=50].is_sorted_by(|earlier, later| earlier > later), "{sizes:?}");
    assert!(sizes[50] == sizes[59] && sizes[50] < 200, "{sizes:?}");
}

/// Logs contain these bytes, so they must never change.
#[test]
fn expiry_operations_keep_their_encoding() {
    let (key, mut packed) = (Key::new(b"k"), Vec::new());
    let fields = Sequence::pack([&b"f"[..]], &mut packed);
    let samples: [(_, &[u8]); 3] = [
        (
            HExpire { key, millis: 9, absolute: true, condition: Condition::Earlier, fields }.encode(),
            b"\x03\x0e\x01\0\0\0k\x09\0\0\0\0\0\0\0\x01\x04\x01\0\0\0\x01\0\0\0f",
        ),
        (HPersist { key, fields }.encode(), b"\x03\x0f\x01\0\0\0k\x01\0\0\0\x01\0\0\0f"),
        (HReap { key }.encode(), b"\x03\x11\x01\0\0\0k"),
    ];
    for (operation, bytes) in samples {
        assert_eq!(operation.as_operation().bytes(), bytes);
    }
}

#[test]
fn long_fields_expire_and_leave_no_rows() {
    let (mut replica, key) = (Replica::open(4), Key::new(b"h"));
    let names = [40_000, 40_001, 40_002].map(|len| vec![b'f'; len]);
    let mut model = Fields::new();
    for (base, name) in (100..).zip(&names) {
        replica.operate(base, 0, &HSetNx { key, field: name, value: b"5" }.encode());
        model.insert(name.clone(), (5, (base > 100).then_some(50)));
    }
    let mut packed = Vec::new();
    let fields = Sequence::pack(names[1..].iter().map(Vec::as_slice), &mut packed);
    replica.operate(
        200,
        0,
        &HExpire { key, millis: 50, absolute: false, condition: Condition::Always, fields }.encode(),
    );
    replica.flush();
    check(&mut replica, key, 10, &model, None);

    model.retain(|_, (_, deadline)| deadline.is_none());
    check(&mut replica, key, 60, &model, None);
    // This write replaces one expired field, and reclaims the other.
    assert_eq!(replica.operate(300, 60, &HIncrBy { key, field: &names[1], delta: 1 }.encode()), int(1));
    model.insert(names[1].clone(), (1, None));
    check(&mut replica, key, 60, &model, None);
    let mut cursor = replica.apply.tree().cursor(Default::default(), pinion_lsm::Timestamp::MAX);
    let rows = replica.finish(async move {
        let mut rows = 0;
        while cursor.next().await.expect("the disk is sound").is_some() {
            rows += 1;
        }
        rows
    });
    assert_eq!(rows, 5, "the metadata row, and an entry and a tail for each field");
}
