//! Strings that are stored in pieces, against the reference server.

use pinion_testkit::seeds;

use super::interruption::Interruption;
use super::process::Server;
use super::simulated::{Simulated, wall_ms};
use super::wire::{Connection, Peer};
use crate::turn::roomy;

/// `K` is a key, and `k` the same one again. `V` is a value, `O` the offset of a byte, `P` that of a bit, and `B` a bit.
/// `I` and `J` are such offsets from either end. `T` is the type of a number, and `E` some elements of a sketch.
const COMMANDS: &[&str] = &[
    "append K V",
    "setrange K O V",
    "setrange K O V; get k",
    "setbit K P B",
    "setbit K P B; bitcount k",
    "bitfield K set T P J incrby T P J get T P overflow fail incrby T P J",
    "bitfield_ro K get T P get T P",
    "getbit K P; strlen k; type k; expiretime k",
    "getrange K I I",
    "bitcount K I I; bitcount k J J bit",
    "bitpos K B; bitpos k B I; bitpos k B I I; bitpos k B J J bit",
    "mget K K K; exists K K",
    "bitop xor K K K",
    "set K V keepttl get; append k V",
    "getex K exat 4100000000; setbit k P 1; expiretime k; persist k",
    "getdel K; setbit k P B",
    "incr K; incrbyfloat k 1; llen k; pfcount k k",
    "copy a b replace; rename b K",
    "multi; append K V; getrange k I I; incr k; setrange k O V; bitcount k; get K; exec",
    "multi; del K; setrange k O V; set k V; setbit k P 1; get k; exec",
    "eval redis.call('append',KEYS[1],ARGV[1])return(redis.call('get',KEYS[1])) 1 K V",
    "del names; rpush names a b c; sort names by nosort get *",
    "pfadd h E; pfdebug todense h; pfadd h E",
    "pfadd h E; pfadd h E; get h",
    "pfmerge g h; pfadd g E; pfcount g h; get g",
    "setrange h 0 x; pfadd h E; del h",
];

fn request(template: &str, key: &mut &str, rng: &mut fastrand::Rng) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    for word in template.split(' ') {
        // Most offsets are near the end of a piece.
        let pieces = if rng.u8(..100) == 0 { 600 } else { 12 };
        let byte = (rng.i64(0..pieces) * 512 + rng.i64(-9..9)).max(0);
        let (bit, sign) = (byte * 8 + rng.i64(0..8), if rng.bool() { 1 } else { -1 });
        if word == "K" {
            *key = ["a", "b", "c", "{a}d"][rng.usize(..4)];
        }
        words.push(match word {
            "K" | "k" => (*key).into(),
            "V" => {
                let (len, filling) =
                    ([0, 1, 20, 512, 1_500, 3_000][rng.usize(..6)], [Some(0xff), None][rng.usize(..2)]);
                (0..len).map(|_| filling.unwrap_or_else(|| rng.u8(0x80..))).collect()
            }
            "O" => byte.to_string().into(),
            "P" => bit.to_string().into(),
            "I" => (sign * byte).to_string().into(),
            "J" => (sign * bit).to_string().into(),
            "B" => vec![rng.u8(b'0'..=b'1')],
            "T" => ["u1", "u13", "i64"][rng.usize(..3)].into(),
            "E" => {
                words.extend((0..[0, 1, 5, 60][rng.usize(..4)]).map(|_| rng.u16(..999).to_string().into()));
                continue;
            }
            _ => word.into(),
        });
    }
    words
}

#[test]
fn divided_strings_behave_as_in_redis_across_flushes_and_restarts() {
    let Some(redis) = Server::redis(&[]) else { return };
    let seed = seeds::seed(1);
    let (mut rng, mut options, mut key) = (fastrand::Rng::with_seed(seed), roomy(2, 4, seed), "a");
    options.world.wall_ms = wall_ms();
    let (mut redis, mut node) =
        (Connection::open(redis.address).expect("it answers"), Simulated::start(&options));
    let mut pair: [&mut dyn Peer; 2] = [&mut redis, &mut node];
    for round in 0..12 {
        for _ in 0..200 {
            for template in COMMANDS[rng.usize(..COMMANDS.len())].split("; ") {
                let request = request(template, &mut key, &mut rng);
                let [expected, found] = pair.each_mut().map(|peer| peer.ask(&request));
                assert!(
                    found == expected,
                    "seed {seed}, round {round}: {template}: {:.200}",
                    format!("{found:?} for {expected:?}")
                );
            }
        }
        pair[1].interrupt(Interruption::of_round(round));
    }
}
