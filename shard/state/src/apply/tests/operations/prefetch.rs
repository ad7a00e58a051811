//! A prefetch affects no reply, so this test checks the row at which it ends.

use pinion_lsm::{Get, OwnedCell};

use super::*;
use crate::apply::Prefetch;
use crate::command::operation::set::{SAdd, SIsMember};
use crate::command::operation::sorted_set::{ZAdd, ZScore};
use crate::encoding::key::is_element;

#[test]
fn a_prefetch_ends_at_the_row_of_the_named_member() {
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
    for (operation, member) in [
        (HGet { key: hash, field: b"f7" }.encode(), Some("f7")),
        (hset(b"h", 5..9), Some("f5")),
        (SIsMember { key: set, member: b"f8" }.encode(), Some("f8")),
        (ZScore { key: sorted, member: b"f9" }.encode(), Some("f9")),
        (zadd, Some("f0")),
        (HLen { key: hash }.encode(), None),
        (HGet { key: small, field: b"f7" }.encode(), None),
    ] {
        let (tree, operation) = (replica.apply.tree(), operation.as_operation());
        let mut prefetch = Prefetch::of_operation(tree, crate::REDIS_KEYSPACE, operation)
            .map(|it| it.0)
            .expect("it names a collection");
        while prefetch.advance(tree) {}
        let row = &prefetch.place.row;
        let found = tree.get(row, prefetch.place.hash, Timestamp::MAX, |_, cell| cell.to_owned());
        assert!(matches!(found, Get::Found(OwnedCell::Inline(_))), "{operation:?}: no such row");
        assert_eq!(is_element(row), member.is_some(), "{operation:?}");
        assert!(member.is_none_or(|member| row.ends_with(member.as_bytes())), "{operation:?}");
    }
}
