//! Fields and members around and above 32 KiB, against the reference server.

use pinion_testkit::seeds;

use super::interruption::Interruption;
use super::process::Server;
use super::reference::Reference;
use super::simulated::{Simulated, wall_ms};
use super::wire::{Connection, Peer, Value};
use super::{hashes, sets, sorted_sets};
use crate::turn::roomy;

/// `M` is a member, `B` a bound of a range of members, and `N` a small number. The keys are spread over
/// the groups. All scores of `a` are 0.
const COMMANDS: &[&str] = &[
    "zadd a 0 M 0 M 0 M 0 M",
    "zadd a 0 M 0 M 0 M",
    "zadd b N M N M N M N M N M",
    "zincrby b N M",
    "zrem a M M",
    "zrank a M",
    "zrevrank b M",
    "zlexcount a B B",
    "zrangebylex a B + limit 0 2",
    "zrevrangebylex a B - limit 1 2",
    "zremrangebylex a B B",
    "zremrangebyrank b N N",
    "zpopmin a",
    "zpopmax b 2",
    "zrangestore c a B + bylex",
    "zunionstore c 3 a b s",
    "zinterstore c 2 a b",
    "zdiff 2 a b",
    "copy b c replace",
    "zrange c 0 -1 withscores",
    "sort b alpha desc limit N 2",
    "eval local/m=redis.call('zpopmin','b')[1]/return/m/and/redis.call('zadd','a',0,m) 0",
    "zadd b N M N M",
    "sadd s M M M",
    "sadd t M",
    "srem s M M",
    "smove s t M",
    "smismember s M M",
    "sunion s t",
    "sinter s t",
    "sunionstore u s t",
    "sdiffstore u s t",
    "sort u alpha",
    "sadd s M",
    "hset h M N M N",
    "hsetnx h M N",
    "hincrby h M N",
    "hdel h M M",
    "hmget h M M",
    "hset h M N",
    "hgetall h",
];

/// Most members share their first 32 KiB, and some are prefixes of others.
fn member(rng: &mut fastrand::Rng) -> Vec<u8> {
    let mut member = vec![b'm'; [1, 32_767, 32_768, 32_768, 32_768, 40_000][rng.usize(..6)]];
    member.extend((0..rng.u8(..3)).map(|_| b"\x01az"[rng.usize(..3)]));
    member
}

fn request(template: &str, rng: &mut fastrand::Rng) -> Vec<Vec<u8>> {
    let word = |word| match word {
        "M" => member(rng),
        "B" => [vec![b"[("[rng.usize(..2)]], member(rng)].concat(),
        "N" => vec![rng.u8(b'0'..b'3')],
        _ => word.replace('/', " ").into_bytes(),
    };
    template.split(' ').map(word).collect()
}

#[test]
fn long_members_behave_as_in_redis_across_flushes_and_restarts() {
    let Some(redis) = Server::redis(&[]) else { return };
    let seed = seeds::seed(1);
    let (mut rng, mut options) = (fastrand::Rng::with_seed(seed), roomy(1, 4, seed));
    options.world.wall_ms = wall_ms();
    let (mut redis, mut node) =
        (Connection::open(redis.address).expect("it answers"), Simulated::start(&options));
    let pair: &mut [&mut dyn Peer; 2] = &mut [&mut redis, &mut node];
    for round in 0..6 {
        for template in COMMANDS {
            let request = request(template, &mut rng);
            let [expected, found] =
                pair.each_mut().map(|peer| Reference::Redis7.comparable(&request, peer.ask(&request)));
            assert!(found == expected, "seed {seed}, round {round}: {template}");
        }
        if round % 2 == 1 {
            pair[1].interrupt(Interruption::of_round(round / 2));
        }
    }
    // Each server takes the payloads of the other.
    for key in ["b", "s", "h"] {
        let payloads = pair.each_mut().map(|peer| peer.ask(&["dump", key].map(Vec::from)).into_bytes());
        for (peer, payload) in pair.iter_mut().rev().zip(payloads) {
            let reply = peer.ask(&["restore".into(), key.into(), "0".into(), payload, "replace".into()]);
            assert_eq!(reply, Value::Simple("OK".into()));
        }
    }
    assert_eq!(sorted_sets::compare(pair, b"b"), Ok(()), "seed {seed}");
    assert_eq!(sets::compare(pair, Reference::Redis7, b"s"), Ok(()), "seed {seed}");
    assert_eq!(hashes::compare(pair, b"h"), Ok(()), "seed {seed}");
}
