//! A prefetch affects no reply, so this test checks the stage at which it ends.

use super::*;
use crate::apply::prefetch::{Prefetch, Stage};
use crate::command::operation::set::{SAdd, SIsMember};
use crate::command::operation::sorted_set::{ZAdd, ZScore};

#[test]
fn a_prefetch_goes_as_deep_as_its_command() {
    let mut replica = Replica::open(4);
    let names: Vec<_> = (0..400).map(|number| format!("f{number}")).collect();
    let members = || names.iter().map(String::as_bytes);
    let [hash, set, sorted, small] = [&b"h"[..], b"s\0", b"z", b"small"].map(Key::new);
    let (mut first, mut second) = (Vec::new(), Vec::new());
    let entries = Sequence::pack(members().map(|member| (1.0, member)), &mut first);
    let zadd = ZAdd { key: sorted, options: 0, entries }.encode();
    let sadd = SAdd { key: set, members: Sequence::pack(members(), &mut second) }.encode();
    for (at, write) in (100..).zip([&hset(b"h", 0..400), &sadd, &zadd, &hset(b"small", 0..9)]) {
        replica.operate(at, 0, write);
    }
    // The elements of a small pool are in the CPU's cache.
    replica.execute(200, 0, &[super::set(b"ballast", &vec![1; 9 << 20])]);
    for (operation, expected) in [
        (HGet { key: hash, field: b"f7" }.encode(), "member"),
        (hset(b"h", 5..9), "member"),
        (SIsMember { key: set, member: b"f8" }.encode(), "member"),
        (ZScore { key: sorted, member: b"f9" }.encode(), "member"),
        (zadd, "index"),
        (HLen { key: hash }.encode(), "head"),
        (HGet { key: small, field: b"f7" }.encode(), "head"),
    ] {
        let (tree, operation) = (replica.apply.tree(), operation.as_operation());
        let mut prefetch = Prefetch::of_operation(tree, crate::REDIS_KEYSPACE, operation)
            .map(|it| it.0)
            .expect("it names a collection");
        while prefetch.advance(tree) {}
        let reached = match prefetch.stage {
            Stage::AfterHead => "head",
            Stage::Resident(..) => "member",
            Stage::Index(..) => "index",
            _ => "another stage",
        };
        assert_eq!(reached, expected, "{operation:?}");
    }
}
