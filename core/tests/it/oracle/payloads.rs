//! Payloads of DUMP travel both ways.

use pinion_protocol::dump::{check, dump, restore};
use pinion_testkit::seeds;

use super::process::Server;
use super::wire::{Connection, Peer, Value};

#[test]
fn payloads_travel_both_ways() {
    let Some(redis) = Server::redis(&[]) else { return };
    let (seed, count) = (seeds::seed(1), seeds::size("PINION_ORACLE_PAYLOADS", 1_500));
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut oracle = Connection::open(redis.address).expect("it answers");
    let (mut compressed, mut numbers) = (0, 0);
    for number in 0..count {
        let letters = [1, 2, 9, 255][rng.usize(..4)];
        let len = [1, 12, 70, 700, 70_000][rng.usize(..5)];
        let value: Vec<u8> = match rng.u8(..4) {
            0 => (rng.i64(..) >> rng.u8(..64)).to_string().into_bytes(),
            1 => (0..rng.usize(..len)).map(|at| (at / 7) as u8).collect(),
            _ => (0..rng.usize(..len)).map(|_| rng.u8(..letters)).collect(),
        };
        let key = b"k".to_vec();
        oracle.ask(&[b"set".to_vec(), key.clone(), value.clone()]);
        let Value::Bulk(theirs) = oracle.ask(&[b"dump".to_vec(), key.clone()]) else { panic!("no payload") };
        let mut read = Vec::new();
        restore(check(&theirs).expect("it is whole"), &mut read).expect("it is a string");
        assert_eq!(read, value, "seed {seed}, value {number}");
        let ours = dump(&value);
        // Of several compressed forms any will do.
        let is_compressed = |payload: &[u8]| payload[1] == 0xc3;
        assert!(
            ours == theirs || is_compressed(&ours) || is_compressed(&theirs),
            "{ours:02x?} {theirs:02x?}"
        );
        compressed += u32::from(is_compressed(&ours) && is_compressed(&theirs));
        numbers += u32::from(matches!(ours[1], 0xc0..=0xc2));
        let replied =
            oracle.ask(&[b"restore".to_vec(), key.clone(), b"0".to_vec(), ours, b"replace".to_vec()]);
        assert_eq!(replied, Value::Simple("OK".to_owned()), "seed {seed}, value {number}");
        assert_eq!(oracle.ask(&[b"get".to_vec(), key]), Value::Bulk(value));
    }
    assert!(u64::from(compressed.min(numbers)) > count / 20, "{compressed} and {numbers} of {count}");
}
