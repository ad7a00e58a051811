//! The encoding of the stream operations. Logs contain these bytes, so they must never change.

use pinion_state::Key;
use pinion_state::operation::stream::{
    Claim, DeliveryTime, Id, Keep, NewId, Position, Trim, XAck, XAdd, XAutoClaim, XClaim, XDel, XGroupCreate,
    XGroupCreateConsumer, XGroupDelConsumer, XGroupDestroy, XGroupSetId, XReadGroup, XSetId, XSweep, XTrim,
};
use pinion_state::operation::{Encode, Operation, Sequence};

/// Expands a line of bytes. A number is one byte, `#n` is a `u64`, and a letter is a string of length 1.
fn bytes(line: &str) -> Vec<u8> {
    let allocator = |allocator: &str| match (allocator.parse::<u8>(), allocator.strip_prefix('#')) {
        (Ok(byte), _) => vec![byte],
        (_, Some(number)) => number.parse::<u64>().expect("a number").to_le_bytes().to_vec(),
        _ => [&[1, 0, 0, 0], allocator.as_bytes()].concat(),
    };
    line.split(' ').flat_map(allocator).collect()
}

#[test]
fn stream_operations_keep_their_encoding() {
    let (key, group, consumer, id) = (Key::new(b"k"), &b"g"[..], &b"c"[..], Id { ms: 5, sequence: 6 });
    let [mut fields, mut ids, mut sources] = [const { Vec::new() }; 3];
    let (fields, ids) = (Sequence::pack([&b"f"[..], b"v"], &mut fields), Sequence::pack([id], &mut ids));
    let sources = Sequence::pack([(key, Position::Undelivered), (key, Position::Invalid)], &mut sources);
    let add = |id, trim| XAdd { key, id, creates: true, trim, fields }.encode();
    let claim = |time| {
        let claim =
            Claim { min_idle_ms: 3, time, deliveries: Some(4), force: true, just_id: false, last_id: id };
        XClaim { key, group, consumer, ids, claim, error: None }.encode()
    };
    let (entries_read, error) = (Some(2), None);
    let samples = [
        (add(NewId::Automatic, None), "7 1 k 0 1 0 2 0 0 0 f v"),
        (add(NewId::Within(5), None), "7 1 k 1 #5 1 0 2 0 0 0 f v"),
        (
            add(NewId::Exact(id), Some(Trim { keep: Keep::Newest(9), limit: Some(8) })),
            "7 1 k 2 #5 #6 1 1 0 #9 1 #8 2 0 0 0 f v",
        ),
        (XDel { key, ids, error: Some(b"e") }.encode(), "7 2 k 1 0 0 0 #5 #6 1 e"),
        (XTrim { key, trim: Trim { keep: Keep::From(id), limit: None } }.encode(), "7 3 k 1 #5 #6 0"),
        (
            XSetId { key, last_id: id, entries_added: Some(2), max_deleted_id: None }.encode(),
            "7 4 k #5 #6 1 #2 0",
        ),
        (
            XGroupCreate { key, group, position: Position::End, entries_read, creates: true, error }.encode(),
            "7 5 k g 1 1 #2 1 0",
        ),
        (
            XGroupSetId { key, group, position: Position::After(id), entries_read, error }.encode(),
            "7 6 k g 0 #5 #6 1 #2 0",
        ),
        (XGroupDestroy { key, group }.encode(), "7 7 k g"),
        (XGroupCreateConsumer { key, group, consumer }.encode(), "7 8 k g c"),
        (XGroupDelConsumer { key, group, consumer }.encode(), "7 9 k g c"),
        (
            XReadGroup { sources, group, consumer, count: 3, no_ack: true }.encode(),
            "7 10 2 0 0 0 k 2 k 3 g c #3 1",
        ),
        (XAck { key, group, ids, error }.encode(), "7 11 k g 1 0 0 0 #5 #6 0"),
        (claim(DeliveryTime::Idle(2)), "7 12 k g c 1 0 0 0 #5 #6 #3 0 #2 1 #4 1 0 #5 #6 0"),
        (claim(DeliveryTime::At(2)), "7 12 k g c 1 0 0 0 #5 #6 #3 1 #2 1 #4 1 0 #5 #6 0"),
        (
            XAutoClaim { key, group, consumer, min_idle_ms: 3, start: id, count: 4, just_id: true }.encode(),
            "7 13 k g c #3 #5 #6 #4 1",
        ),
        (XSweep { key, rows: 9 }.encode(), "7 14 k #9"),
    ];
    for (operation, expected) in samples {
        let encoded = operation.as_operation().bytes();
        assert_eq!(encoded, bytes(expected), "{:?}", operation.as_operation());
        assert!(Operation::open(encoded).is_ok());
        assert!((0..encoded.len()).all(|len| Operation::open(&encoded[..len]).is_err()), "{expected}");
    }
}
