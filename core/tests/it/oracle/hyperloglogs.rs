//! The two deliberate differences of HyperLogLog, and what the differential test does about them.
//!
//! Redis stores the result of a PFCOUNT of one key in the sketch. It also keeps the elements that a
//! PFADD added before it found the sketch corrupted. Pinion does neither.

use pinion_server_testkit::NodeOptions;

use super::compare::word;
use super::generate::Request;
use super::process::Server;
use super::simulated::Simulated;
use super::wire::{Connection, Peer, Value};

/// Only the HyperLogLog commands write these keys, so they are never corrupted.
pub(super) const SOUND_KEYS: &[&str] = &["{a}hll1", "{a}hll2", "{a}hll3"];
const COPY_KEY: &[u8] = b"{a}counted";

/// Whether the command may leave other bytes in Redis than in Pinion.
pub(super) fn may_diverge(command: &[Vec<u8>]) -> bool {
    match (word(command, 0).as_slice(), command) {
        (b"pfcount", [_, key]) => key != COPY_KEY,
        (b"pfadd", [_, key, _, _, ..]) => !SOUND_KEYS.iter().any(|sound| sound.as_bytes() == key),
        _ => false,
    }
}

/// For a PFCOUNT of one key, returns commands that count a temporary copy of it instead.
pub(super) fn count_a_copy(command: &[Vec<u8>]) -> Vec<Request> {
    match command {
        [name, key] if name.eq_ignore_ascii_case(b"pfcount") => {
            let commands: [&[&[u8]]; 3] = [&[b"copy", key, COPY_KEY], &[name, COPY_KEY], &[b"del", COPY_KEY]];
            commands.iter().map(|words| words.iter().map(|word| word.to_vec()).collect()).collect()
        }
        _ => Vec::new(),
    }
}

fn ask(pair: &mut [&mut dyn Peer; 2], line: &str) -> [Value; 2] {
    let request: Request = line.split(' ').map(Vec::from).collect();
    pair.each_mut().map(|peer| peer.ask(&request))
}

#[test]
fn sketches_differ_from_those_of_redis_only_in_the_cached_count() {
    let Some(redis) = Server::redis(&[]) else { return };
    let mut redis = Connection::open(redis.address).expect("it answers");
    let mut pair: [&mut dyn Peer; 2] = [&mut redis, &mut Simulated::start(&NodeOptions::small(1, 1, 1))];
    let mut forms = Vec::new();
    // Near the promotion to the dense form, the steps are single elements.
    let steps = [[1, 9, 90, 1_500].as_slice(), &[1; 150], &[10_000, 60_000]].concat();
    for (step, count) in steps.into_iter().enumerate() {
        let elements: String = (0..count).map(|at| format!(" {step}:{at}")).collect();
        let [expected, changed] = ask(&mut pair, &format!("pfadd h{elements}"));
        assert_eq!(changed, expected);
        let [expected, count] = ask(&mut pair, "pfcount h");
        assert_eq!(count, expected);
        let Value::Int(count) = count else { panic!("no count: {count:?}") };
        let [expected, mut stored] = ask(&mut pair, "get h").map(Value::into_bytes);
        assert_eq!(stored.splice(8..16, count.to_le_bytes()).collect::<Vec<_>>(), b"\0\0\0\0\0\0\0\x80");
        assert!(stored == expected, "step {step}");
        forms.push(stored[4]);
    }
    assert_eq!((forms[4], forms[153]), (1, 0), "the promotion happens among the single elements");
    assert_eq!(ask(&mut pair, "pfselftest")[1], Value::Simple("OK".to_owned()));
}

#[test]
fn pfadd_on_a_corrupted_sketch_changes_nothing() {
    let mut node = Simulated::start(&NodeOptions::small(1, 1, 1));
    let corrupted = Value::Error("INVALIDOBJ Corrupted HLL object detected".to_owned());
    // The first value lacks half of the registers. The second is longer than any sound sketch.
    for runs in [vec![0x5f, 0xff], vec![0x80; 40_000]] {
        let value = [b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0", &runs[..]].concat();
        node.ask(&[b"set".to_vec(), b"h".to_vec(), value.clone()]);
        // Only the first of these elements belongs to the lower half.
        assert_eq!(node.ask(&["pfadd", "h", "", "a"].map(Vec::from)), corrupted);
        assert_eq!(node.ask(&["get", "h"].map(Vec::from)), Value::Bulk(value));
    }
}
