//! Two servers are told the same, command by command and in pipelines, and must answer the same.

use std::collections::BTreeSet;

use pinion_core::command::{Action, find, key_uses};
use pinion_core::resp::{Arguments, Limits, Next, Parser};
use pinion_shard::Key;
use pinion_wal::seeds;

use super::compare::{checks_types_first, comparable, differs_by_design, shown, word};
use super::generate::{Generator, Request};
use super::hashes;
use super::process::Server;
use super::wire::{Connection, Peer, Value, request};

/// A time that was counted from the arrival of a command may differ by as much as the round has taken, which no expiry outlives, and by this.
const ROUNDING_MS: i64 = 1_000;
/// By so much more if a server runs on virtual time.
const VIRTUAL_MS: i64 = 600_000;
/// Absolute times are drawn from these, in seconds since 1970: they must be equal.
const ABSOLUTE: std::ops::Range<i64> = 4_000_000_000..5_000_000_000;
/// Of whole scans.
const FILTERS: [&str; 7] = [
    "match {a}*",
    "match *[1-3]",
    "match [^{]?*",
    "type string",
    "type list",
    "type hash",
    "match *1* type STRING",
];
/// Commands between two comparisons of all keys.
const COMMANDS_PER_SCAN: u64 = 500;
/// Pipelines up to so many bytes are sent byte by byte now and then.
const BYTES_ALONE_MAX: usize = 2_000;

/// Tells both servers, which are empty, the same random commands; the first difference is the error.
#[expect(clippy::disallowed_methods, reason = "real servers have real clocks")]
pub(super) fn differential(mut pair: [&mut dyn Peer; 2], seed: u64, commands: u64) -> Result<(), String> {
    let mut generator = Generator::new(seed);
    let (mut number, mut round) = (0, seed as usize % 1_000);
    let slack_ms = ROUNDING_MS + VIRTUAL_MS * i64::from(pair.iter().any(|peer| peer.is_simulated()));
    for connection in &mut pair {
        // Redis then ends a stream node only by its number of entries, as Pinion does.
        connection.ask(&["config", "set", "stream-node-max-bytes", "0"].map(Vec::from));
    }
    while number < commands {
        generator.begin_round(round);
        round += 1;
        let begun = std::time::Instant::now();
        let hello =
            vec![b"hello".to_vec(), if generator.below(2) == 0 { b"2".to_vec() } else { b"3".to_vec() }];
        for connection in &mut pair {
            connection.ask(&hello);
        }
        for _ in 0..COMMANDS_PER_SCAN.div_ceil(8) {
            let pipeline = pipeline(&mut generator);
            let bytes: Vec<u8> = pipeline.iter().flat_map(|command| request(command)).collect();
            for piece in pieces(&mut generator, &bytes) {
                for connection in &mut pair {
                    connection.send(piece);
                }
            }
            let mut queued = Vec::new();
            for command in &pipeline {
                let replies = pair.each_mut().map(|peer| peer.reply());
                let slack_ms = slack_ms + begun.elapsed().as_millis() as i64;
                compare(command, replies, &mut queued, slack_ms).map_err(|difference| {
                    let pipeline: Vec<String> =
                        pipeline.iter().map(|command| format!("{:.100}", shown(command))).collect();
                    format!("seed {seed}, about command {number}: {difference}\nin\n{}", pipeline.join("\n"))
                })?;
                number += 1;
            }
        }
        let filter = FILTERS[generator.below(FILTERS.len())];
        let [left, right] = pair.each_mut().map(|peer| keys(&mut **peer, filter));
        if left != right {
            return Err(format!(
                "seed {seed}, after {number} commands: scan {filter}: {left:?} and {right:?}"
            ));
        }
        let [left, right] = pair.each_mut().map(|peer| keys(&mut **peer, ""));
        if left != right {
            return Err(format!("seed {seed}, after {number} commands: keys {left:?} and {right:?}"));
        }
        let keys: Vec<Vec<u8>> = left.into_iter().map(Value::into_bytes).collect();
        exchange(&mut pair, &keys)?;
        lapse(&mut pair, &keys[..generator.below(keys.len() + 1)]);
    }
    Ok(())
}

/// Compares the replies to one command. `queued` holds the commands of the open transaction.
fn compare<'c>(
    command: &'c Request,
    replies: [Value; 2],
    queued: &mut Vec<&'c Request>,
    slack_ms: i64,
) -> Result<(), String> {
    match (word(command, 0).as_slice(), replies) {
        (b"exec", [Value::Array(left), Value::Array(right)]) if left.len() == right.len() => {
            assert_eq!(queued.len(), left.len());
            let mut steps = queued.drain(..).zip(left.into_iter().zip(right));
            steps
                .try_for_each(|(step, (left, right))| compare(step, [left, right], &mut Vec::new(), slack_ms))
        }
        (name, replies) => {
            if replies[0] == Value::Simple("QUEUED".to_owned()) {
                queued.push(command);
            } else if name == b"exec" || name == b"discard" {
                queued.clear();
            }
            let [left, right] = replies.map(|reply| comparable(command, reply));
            if same(command, &left, &right, slack_ms) {
                return Ok(());
            }
            Err(format!("{}: {left:?} and {right:?}", shown(command)))
        }
    }
}

fn pipeline(generator: &mut Generator) -> Vec<Request> {
    let mut pipeline = generator.stream_burst();
    for _ in 0..1 + generator.below(16) {
        if generator.below(24) == 0 {
            pipeline.extend(generator.transaction().into_iter().filter(is_comparable));
        }
        let command = generator.command();
        if word(&command, 0) == b"dbsize" {
            // The oracle counts keys that have expired until it meets them.
            let scan: [&[u8]; 4] = [b"scan", b"0", b"count", b"10000"];
            pipeline.push(scan.map(<[u8]>::to_vec).to_vec());
        }
        if word(&command, 0) == b"memory" && command.len() > 2 {
            // Likewise.
            pipeline.push(vec![b"exists".to_vec(), command[2].clone()]);
        }
        pipeline.extend(super::hyperloglogs::count_a_copy(&command).into_iter().filter(is_comparable));
        if is_comparable(&command) && !super::streams::may_wait(&command) {
            pipeline.push(command);
        }
    }
    pipeline
}

/// The bytes as they are sent: mostly at once, sometimes in a few pieces, now and then every byte alone.
fn pieces<'b>(generator: &mut Generator, bytes: &'b [u8]) -> Vec<&'b [u8]> {
    let longest = match generator.below(256) {
        0 if bytes.len() <= BYTES_ALONE_MAX => return bytes.chunks(1).collect(),
        0..16 => bytes.len(),
        _ => return vec![bytes],
    };
    let (mut pieces, mut rest) = (Vec::new(), bytes);
    while !rest.is_empty() {
        let (piece, after) = rest.split_at((1 + generator.below(longest)).min(rest.len()));
        pieces.push(piece);
        rest = after;
    }
    pieces
}

/// Whether Pinion serves a command as Redis does. Also checks an operation against the command table.
fn is_comparable(command: &Request) -> bool {
    let (bytes, mut arguments) = (request(command), Arguments::new());
    let Next::Request { request, .. } = Parser::new().next(&bytes, &mut arguments, &Limits::default()) else {
        panic!("no request: {}", shown(command))
    };
    let Some((_, spec)) = find(request).ok().filter(|(_, spec)| spec.takes(command.len())) else {
        return !differs_by_design(command);
    };
    let keys: BTreeSet<&[u8]> = key_uses(spec, &request).iter().map(|(at, _)| request.arg(*at)).collect();
    let operation = match (spec.parse)(request) {
        Ok(Action::Blocking(blocking)) => Some(blocking.operation),
        Ok(Action::Operation(operation)) => Some(operation),
        _ => None,
    };
    if let Some(operation) = operation {
        let operation = operation.as_operation();
        operation
            .for_each_key(|key| assert!(keys.contains(key.bytes()), "ACLs miss a key of {}", shown(command)));
        assert!(!operation.writes() || !spec.has_flag("readonly"), "{}", shown(command));
    }
    let may_span = ["mget", "del", "unlink", "exists", "touch", "watch"].contains(&spec.name);
    let slots: BTreeSet<_> = keys.iter().map(|key| Key::new(key).slot()).collect();
    (may_span || slots.len() <= 1) && !differs_by_design(command)
}

fn same(command: &Request, left: &Value, right: &Value, slack_ms: i64) -> bool {
    match (word(command, 0).as_slice(), left, right) {
        (b"expiretime", Value::Int(at), _) if ABSOLUTE.contains(at) => left == right,
        (b"pexpiretime", Value::Int(at), _) if ABSOLUTE.contains(&(at / 1000)) => left == right,
        (b"ttl" | b"expiretime", Value::Int(left), Value::Int(right)) => near(*left, *right, slack_ms / 1000),
        (b"pttl" | b"pexpiretime", Value::Int(left), Value::Int(right)) => near(*left, *right, slack_ms),
        // The order of keys is each server's own: whole scans are compared.
        (b"scan" | b"hscan" | b"sscan" | b"zscan", Value::Array(left), Value::Array(right)) => {
            left.len() == right.len()
        }
        (b"lcs", _, Value::Error(_)) if command.len() > 3 && checks_types_first(left) => true,
        _ => left == right,
    }
}

fn near(left: i64, right: i64, slack: i64) -> bool {
    (left < 0) == (right < 0) && left.abs_diff(right) <= if left < 0 { 0 } else { slack as u64 }
}

/// All keys that pass a filter, by a whole scan.
fn keys(connection: &mut dyn Peer, filter: &str) -> BTreeSet<Value> {
    let (mut found, mut cursor) = (BTreeSet::new(), b"0".to_vec());
    loop {
        let mut scan = vec![b"scan".to_vec(), cursor, b"count".to_vec(), b"3".to_vec()];
        scan.extend(filter.split_whitespace().map(Vec::from));
        let page = connection.ask(&scan);
        let Value::Array(parts) = page else { panic!("no page: {page:?}") };
        let [Value::Bulk(next), Value::Array(keys)] = parts.as_slice() else { panic!("no page: {parts:?}") };
        found.extend(keys.iter().cloned());
        if next == b"0" {
            return found;
        }
        cursor = next.clone();
    }
}

/// Compares the whole content of a collection.
type Compare = fn(&mut [&mut dyn Peer; 2], &[u8]) -> Result<(), String>;

/// Each server restores what the other one dumps. Collections are compared before and after that.
pub(super) fn exchange(pair: &mut [&mut dyn Peer; 2], keys: &[Vec<u8>]) -> Result<(), String> {
    for key in keys {
        let Value::Simple(kind) = pair[0].ask(&[b"type".to_vec(), key.clone()]) else { panic!("no type") };
        #[rustfmt::skip]
        let compare: Option<Compare> = match kind.as_str() {
            "hash" => Some(hashes::compare),
            "list" => Some(super::lists::compare),
            "set" => Some(super::sets::compare),
            "zset" => Some(super::sorted_sets::compare),
            "stream" => Some(super::streams::compare),
            _ => None,
        };
        if let Some(compare) = compare {
            compare(pair, key)?;
        }
        let [left, right] = pair.each_mut().map(|peer| peer.ask(&[b"dump".to_vec(), key.clone()]));
        for (peer, payload) in pair.iter_mut().zip([right, left]) {
            let payload = payload.into_bytes();
            let restore = [b"restore".to_vec(), key.clone(), b"0".to_vec(), payload, b"replace".to_vec()];
            let reply = peer.ask(&restore);
            if reply != Value::Simple("OK".to_owned()) {
                return Err(format!("{}: {reply:?}", shown(&restore)));
            }
        }
        if let Some(compare) = compare {
            compare(pair, key).map_err(|difference| format!("after RESTORE: {difference}"))?;
        }
        let [left, right] = pair.each_mut().map(|peer| peer.ask(&[b"get".to_vec(), key.clone()]));
        if left != right {
            return Err(format!("'{}' became {left:?} and {right:?}", key.escape_ascii()));
        }
    }
    Ok(())
}

/// The time of these keys runs out, on every core: their rows may be there for longer.
fn lapse(pair: &mut [&mut dyn Peer; 2], keys: &[Vec<u8>]) {
    for peer in pair {
        for key in keys {
            peer.ask(&[b"pexpire".to_vec(), key.clone(), b"2".to_vec()]);
        }
        for key in keys {
            while peer.ask(&[b"exists".to_vec(), key.clone()]) != Value::Int(0) {}
        }
    }
}

/// The comparison itself: it is silent about equal servers, and speaks up about others.
#[test]
fn the_comparison_finds_what_differs() {
    let (Some(a), Some(b)) = (Server::redis(&[]), Server::redis(&[])) else { return };
    let (mut a, mut b) = (Connection::open(a.address).expect("up"), Connection::open(b.address).expect("up"));
    let seed = seeds::seed(1);
    differential([&mut a, &mut b], seed, 3_000).expect("the oracle agrees with itself");
    // Commands that forget all keys may come before the first look at them: one of several attempts must find it.
    let found = (seed..seed + 8).find_map(|seed| {
        for server in [&mut a, &mut b] {
            server.ask(&[b"flushall".to_vec()]);
        }
        b.ask(&[b"set".to_vec(), b"stray".to_vec(), b"1".to_vec()]);
        differential([&mut a, &mut b], seed, 3_000).err()
    });
    println!("{}", found.expect("one of them has a stray key"));
}
