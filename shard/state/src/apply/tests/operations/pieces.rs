//! What divided strings cost, and when a string is divided.

use super::*;
use crate::command::operation::hyperloglog::PfAdd;

fn set_bit(offset: u64) -> OperationBuf {
    wrap(Command::SetBit { key: Key::new(b"k"), offset, bit: true })
}

impl Replica {
    /// The bytes that 100 operations make dirty, with the versions that they displace.
    fn cost_of(&mut self, base: u64, operation: impl Fn(u64) -> OperationBuf) -> usize {
        self.flush();
        (0..100).for_each(|number| _ = self.operate(base + number, 0, &operation(number)));
        self.apply.tree().active_bytes()
    }
}

#[test]
fn a_change_writes_only_the_pieces_that_it_touches() {
    for len in [400_000, 4_000_000] {
        let (mut replica, key) = (Replica::open(4), Key::new(b"k"));
        replica.execute(10, 0, &[set(b"k", &vec![1; len])]);
        replica.operate(20, 0, &set_bit(0));
        assert!(replica.cost_of(100, |number| set_bit(number * 30_000)) < 600_000);
        assert!(replica.cost_of(200, |_| wrap(Command::Append { key, value: b"xy" })) < 600_000);
        assert_eq!(replica.read_at(&Read::StrLen { key }, 299, 0), int(len as i64 + 200));
    }
}

#[test]
fn pfadd_does_not_rewrite_a_dense_sketch() {
    let add = |numbers: std::ops::Range<u64>| {
        let (elements, mut packed) = (Vec::from_iter(numbers.map(u64::to_le_bytes)), Vec::new());
        PfAdd {
            key: Key::new(b"k"),
            elements: Sequence::pack(elements.iter().map(|it| &it[..]), &mut packed),
        }
        .encode()
    };
    let mut replica = Replica::open(4);
    replica.operate(10, 0, &add(1_000..5_000));
    assert!((30_000..150_000).contains(&replica.cost_of(100, |number| add(number..number + 1))));
}

#[test]
fn a_string_grows_to_512_mib_without_storing_its_zeros() {
    let (mut replica, key, last) = (Replica::open(4), Key::new(b"k"), u32::MAX);
    assert_eq!(replica.operate(10, 0, &set_bit(200_000_000)), int(0));
    assert_eq!(replica.operate(11, 0, &set_bit(last.into())), int(0));
    assert!(replica.apply.tree().active_bytes() < 100_000);
    let error = |error| OwnedReply::Plain(Reply::Error(error));
    assert_eq!(
        replica.execute(12, 0, &[Command::Append { key, value: b"x" }]),
        [error(ReplyError::StringTooLong)]
    );
    assert_eq!(replica.execute(13, 0, &[Command::GetDel { key }]), [error(ReplyError::AnswerTooLong)]);
    replica.flush();
    assert_eq!(replica.read_at(&Read::BitCount { key, start: 0, end: -1, in_bits: false }, 13, 0), int(2));
    let position = Read::BitPos { key, bit: true, start: 30_000_000, end: None, in_bits: false };
    assert_eq!(replica.read_at(&position, 13, 0), int(last.into()));
}

#[test]
fn a_read_that_waits_for_the_disk_sees_the_pieces_of_its_timestamp() {
    let (mut replica, key) = (Replica::open(4), Key::new(b"k"));
    replica.execute(10, 0, &[Command::Append { key, value: &[1; 3_000] }]);
    replica.flush();
    let Err(pending) = replica.begin_read(&get(b"k"), 10, 0) else { panic!("nothing is cached") };
    for at in (20..120).step_by(10) {
        replica.execute(at, 0, &[Command::SetRange { key, offset: 0, value: &[2; 3_000] }]);
        replica.control(at + 1, 0, &[Control::SafePoint { at }]);
        replica.flush();
    }
    assert!(replica.finish_read(pending) == OwnedReply::Bulk(vec![1; 3_000]));
}

#[test]
fn a_command_that_changes_nothing_does_not_divide_a_string() {
    let mut replica = Replica::open(4);
    replica.execute(10, 0, &[set(b"k", &[0xff; 9_000])]);
    let before = replica.apply.digest();
    assert_eq!(replica.operate(20, 0, &set_bit(5)), int(1));
    assert_eq!(replica.apply.digest(), before);
}

#[test]
fn exec_level_1_keeps_strings_whole_and_limits_them_to_16_mib() {
    let (mut replica, mut builder) = (Replica::open(4), BatchBuilder::default());
    let mut expected = replica.apply.digest().unwrap();
    for offset in [79_999, 1 << 27] {
        builder.push_operation(set_bit(offset).as_operation());
    }
    let mut batch = builder.finish(Kind::Operations, crate::apply::tests::replica::origin());
    batch.stamp_at(Level::RELEASE_0_2, &Stamp { base: Timestamp(10), ..Stamp::default() });
    let entry = Committed { data: batch.into_bytes().into(), ..replica.operation_entry(10, 0, &set_bit(0)) };
    assert_eq!(replica.submit(entry), [int(0), OwnedReply::Plain(Reply::Error(ReplyError::StringTooLong))]);
    let (row, cell) = (
        Key::new(b"k").row(crate::REDIS_KEYSPACE, crate::RowKind::Metadata),
        [&[1, 1, 0][..], &[0; 9_999], &[1]].concat(),
    );
    expected.add(&row, Timestamp(10), pinion_lsm::Cell::Inline(&cell));
    assert_eq!(replica.apply.digest(), Some(expected));
}

#[test]
fn many_long_reads_wait_for_memory() {
    let mut replica = Replica::open(4);
    replica.execute(10, 0, &[Command::Append { key: Key::new(b"k"), value: &vec![1; 1 << 20] }]);
    replica.flush();
    let begin = |_| {
        replica
            .apply
            .spawner()
            .spawn_join(pinion_io::task::Class::Client, replica.begin_read(&get(b"k"), 10, 0).unwrap_err())
    };
    for read in Vec::from_iter((0..40).map(begin)) {
        assert!(matches!(replica.finish(read), Ok(OwnedReply::Bulk(value)) if value.len() == 1 << 20));
    }
}

#[test]
fn a_write_across_two_pieces_changes_both() {
    let (mut replica, key) = (Replica::open(4), Key::new(b"k"));
    replica.execute(10, 0, &[Command::SetRange { key, offset: 4_095, value: b"ab" }]);
    assert_eq!(
        replica.read_at(&Read::GetRange { key, start: -3, end: -1 }, 10, 0),
        OwnedReply::Bulk(b"\0ab".into())
    );
}
