//! Two servers are told the same, command by command and in pipelines, and must answer the same.
//!
//! A run consists of rounds, and most rounds focus on one command family. In each round Pinion is
//! flushed or restarted once, and then all keys of all databases are compared.

use std::collections::BTreeSet;
use std::time::Instant;

use pinion_command::{Action, Spec, key_uses};
use pinion_protocol::resp;
use pinion_state::KeyType;
use pinion_state::rdb::{self, Format};
use pinion_testkit::seeds;

use super::compare::{checks_types_first, differs_by_design, parsed, shown, word};
use super::generate::{Generator, Request};
use super::hashes;
use super::interruption::{Interruption, database, forget_session};
use super::process::Server;
use super::reference::Reference;
use super::restore::words;
use super::wire::{Connection, Peer, Value, request};

/// A time that was counted from the arrival of a command may differ by as much as the round has taken, which no expiry outlives, and by this.
const ROUNDING_MS: i64 = 1_000;
/// After a restart, Pinion's expiry time is up to this far ahead, and waits for the wall clock.
pub(super) const RESTART_MS: i64 = 3_000;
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
/// A round has about 900 commands.
pub(super) const PIPELINES_PER_ROUND: usize = 63;
/// About one round of each family.
pub(super) const COMMANDS_DEFAULT: u64 = 9_000;
/// The first byte of such a payload.
const HASH_WITH_DEADLINES: u8 = 24;
const DATABASES: u64 = 16;
/// Pipelines up to so many bytes are sent byte by byte now and then.
const BYTES_ALONE_MAX: usize = 2_000;

/// Tells both servers, which are empty, the same random commands; the first difference is the error.
#[expect(clippy::disallowed_methods, reason = "real servers have real clocks")]
pub(super) fn differential(
    mut pair: [&mut dyn Peer; 2],
    reference: Reference,
    seed: u64,
    commands: u64,
) -> Result<(), String> {
    let mut generator = Generator::new(seed);
    generator.reference = reference;
    let (mut number, mut round, mut restarted) = (0, 0, None);
    let is_simulated = pair.iter().any(|peer| peer.is_simulated());
    let slack_ms = ROUNDING_MS + RESTART_MS + VIRTUAL_MS * i64::from(is_simulated);
    // Redis then ends a stream node only by its number of entries, as Pinion does.
    tell(&mut pair, "config set stream-node-max-bytes 0");
    while number < commands {
        generator.begin_round(seed as usize % 1_000 + round);
        let begun = Instant::now();
        let slack_ms = || slack_ms + begun.elapsed().as_millis() as i64;
        let hello = format!("hello {}", 2 + generator.below(2));
        tell(&mut pair, &hello);
        let interrupted_at = PIPELINES_PER_ROUND / 4 + generator.below(PIPELINES_PER_ROUND / 2);
        for at in 0..PIPELINES_PER_ROUND {
            if at == interrupted_at {
                let interruption = Interruption::of_round(round);
                interrupt(&mut pair, reference, interruption, slack_ms).map_err(|difference| {
                    format!("seed {seed}, after {number} commands and a {interruption:?}: {difference}")
                })?;
                tell(&mut pair, &hello);
                if interruption.restarts() && !is_simulated {
                    restarted = Some(Instant::now());
                }
            }
            let pipeline = pipeline(&mut generator);
            run(&mut pair, &mut generator, &pipeline, slack_ms)
                .map_err(|difference| format!("seed {seed}, after {number} commands: {difference}"))?;
            number += pipeline.len() as u64;
        }
        let time_moves = restarted.is_none_or(|at| at.elapsed().as_millis() > RESTART_MS as u128);
        end_round(&mut pair, &mut generator, time_moves)
            .map_err(|difference| format!("seed {seed}, after {number} commands: {difference}"))?;
        round += 1;
    }
    println!("seed {seed}: {number} commands and {round} flushes or restarts without a difference");
    Ok(())
}

fn tell(pair: &mut [&mut dyn Peer; 2], command: &str) {
    for peer in pair {
        peer.ask(&words(command));
    }
}

/// Sends a pipeline to both servers and compares the replies.
fn run(
    pair: &mut [&mut dyn Peer; 2],
    generator: &mut Generator,
    pipeline: &[Request],
    slack_ms: impl Fn() -> i64,
) -> Result<(), String> {
    let bytes: Vec<u8> = pipeline.iter().flat_map(|command| request(command)).collect();
    for piece in pieces(generator, &bytes) {
        pair.iter_mut().for_each(|peer| peer.send(piece));
    }
    let mut queued = Vec::new();
    for command in pipeline {
        let replies = pair.each_mut().map(|peer| peer.reply());
        compare(generator.reference, command, replies, &mut queued, slack_ms()).map_err(|difference| {
            let lines: Vec<String> =
                pipeline.iter().map(|command| format!("{:.100}", shown(command))).collect();
            format!("{difference}\nin\n{}", lines.join("\n"))
        })?;
    }
    Ok(())
}

/// Flushes or restarts Pinion, and compares the content and the deadline of every key.
fn interrupt(
    pair: &mut [&mut dyn Peer; 2],
    reference: Reference,
    interruption: Interruption,
    slack_ms: impl Fn() -> i64,
) -> Result<(), String> {
    let selected = database(pair[0]);
    for peer in pair.iter_mut() {
        peer.interrupt(interruption);
        forget_session(&mut **peer);
    }
    for database in 0..DATABASES {
        tell(pair, &format!("select {database}"));
        for key in common_keys(pair, "")? {
            compare_value(pair, reference, &key)?;
            let deadline = vec![b"pexpiretime".to_vec(), key];
            compare(
                reference,
                &deadline,
                pair.each_mut().map(|peer| peer.ask(&deadline)),
                &mut Vec::new(),
                slack_ms(),
            )?;
        }
    }
    tell(pair, &format!("select {selected}"));
    Ok(())
}

/// Compares and exchanges all keys of the selected database, and then removes some of them.
fn end_round(
    pair: &mut [&mut dyn Peer; 2],
    generator: &mut Generator,
    time_moves: bool,
) -> Result<(), String> {
    common_keys(pair, FILTERS[generator.below(FILTERS.len())])?;
    let keys = common_keys(pair, "")?;
    exchange(pair, generator.reference, &keys)?;
    let removed = &keys[..generator.below(keys.len() + 1)];
    for peer in pair {
        if time_moves {
            lapse(&mut **peer, removed);
        } else {
            peer.ask(&[&[b"del".to_vec()], removed].concat());
        }
    }
    Ok(())
}

/// The keys that pass a filter, which must be the same on both servers.
fn common_keys(pair: &mut [&mut dyn Peer; 2], filter: &str) -> Result<Vec<Vec<u8>>, String> {
    let [left, right] = pair.each_mut().map(|peer| keys(&mut **peer, filter));
    if left != right {
        return Err(format!("scan {filter}: {left:?} and {right:?}"));
    }
    Ok(left.into_iter().map(Value::into_bytes).collect())
}

/// Compares the replies to one command. `queued` holds the commands of the open transaction.
pub(super) fn compare<'c>(
    reference: Reference,
    command: &'c Request,
    replies: [Value; 2],
    queued: &mut Vec<&'c Request>,
    slack_ms: i64,
) -> Result<(), String> {
    match (word(command, 0).as_slice(), replies) {
        (b"exec", [Value::Array(left), Value::Array(right)]) if left.len() == right.len() => {
            assert_eq!(queued.len(), left.len());
            let mut steps = queued.drain(..).zip(left.into_iter().zip(right));
            steps.try_for_each(|(step, (left, right))| {
                compare(reference, step, [left, right], &mut Vec::new(), slack_ms)
            })
        }
        (name, replies) => {
            if replies[0] == Value::Simple("QUEUED".to_owned()) {
                queued.push(command);
            } else if name == b"exec" || name == b"discard" {
                queued.clear();
            }
            let [left, right] = replies.map(|reply| reference.comparable(command, reply));
            if same(command, &left, &right, slack_ms) {
                return Ok(());
            }
            Err(format!("{}: {left:?} and {right:?}", shown(command)))
        }
    }
}

pub(super) fn pipeline(generator: &mut Generator) -> Vec<Request> {
    let reference = generator.reference;
    let is_comparable = |command: &Request| is_comparable(reference, command);
    let mut pipeline = [generator.stream_burst(), generator.refill()].concat();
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
        if is_comparable(&command) {
            pipeline.push(command);
        }
    }
    pipeline
        .into_iter()
        .flat_map(|command| reference.prelude(&command).into_iter().chain([command]))
        .collect()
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
pub(super) fn is_comparable(reference: Reference, command: &Request) -> bool {
    parsed(command, |spec, request| check_operation(command, spec, request));
    !differs_by_design(command) && !reference.differs(command)
}

/// Checks that the command table knows the keys of an operation, and whether it writes.
fn check_operation(command: &Request, spec: &Spec, request: resp::Request<'_>) {
    let keys: BTreeSet<&[u8]> = key_uses(spec, &request).iter().map(|(at, _)| request.arg(*at)).collect();
    let operation = match (spec.parse)(request) {
        Ok(Action::Blocking(blocking)) => blocking.operation,
        Ok(Action::Operation(operation)) => operation,
        _ => return,
    };
    let operation = operation.as_operation();
    operation
        .for_each_key(|key| assert!(keys.contains(key.bytes()), "ACLs miss a key of {}", shown(command)));
    assert!(!operation.writes() || !spec.has_flag("readonly"), "{}", shown(command));
}

fn same(command: &Request, left: &Value, right: &Value, slack_ms: i64) -> bool {
    match (word(command, 0).as_slice(), left, right) {
        (b"expiretime", Value::Int(at), _) if ABSOLUTE.contains(at) => left == right,
        (b"pexpiretime", Value::Int(at), _) if ABSOLUTE.contains(&(at / 1000)) => left == right,
        (b"ttl" | b"expiretime", Value::Int(left), Value::Int(right)) => near(*left, *right, slack_ms / 1000),
        (b"pttl" | b"pexpiretime", Value::Int(left), Value::Int(right)) => near(*left, *right, slack_ms),
        (b"httl" | b"hpttl" | b"hexpiretime" | b"hpexpiretime", Value::Array(left), Value::Array(right)) => {
            let of_key = vec![command[0][1..].to_vec()];
            let is_same = |(left, right)| same(&of_key, left, right, slack_ms);
            left.len() == right.len() && left.iter().zip(right).all(is_same)
        }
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

/// Compares the type and the whole value of a key.
fn compare_value(pair: &mut [&mut dyn Peer; 2], reference: Reference, key: &[u8]) -> Result<(), String> {
    let mut ask_both = |name: &str| {
        let [left, right] = pair.each_mut().map(|peer| peer.ask(&[name.into(), key.to_vec()]));
        if left == right {
            Ok(left)
        } else {
            Err(format!("{name} '{}': {left:?} and {right:?}", key.escape_ascii()))
        }
    };
    let Value::Simple(kind) = ask_both("type")? else { panic!("no type") };
    match kind.as_str() {
        "hash" => hashes::compare(pair, key),
        "list" => super::lists::compare(pair, key),
        "set" => super::sets::compare(pair, reference, key),
        "zset" => super::sorted_sets::compare(pair, key),
        "stream" => super::streams::compare(pair, reference, key),
        _ => ask_both("get").map(drop),
    }
}

/// Each server restores what the other one dumps. The values are compared before and after that.
pub(super) fn exchange(
    pair: &mut [&mut dyn Peer; 2],
    reference: Reference,
    keys: &[Vec<u8>],
) -> Result<(), String> {
    for key in keys {
        compare_value(pair, reference, key)?;
        let [left, right] = pair.each_mut().map(|peer| peer.ask(&[b"dump".to_vec(), key.clone()]));
        let [left, right] = [left, right].map(Value::into_bytes);
        // Valkey has its own format for such hashes.
        let is_portable = reference != Reference::Valkey9 || right[0] != HASH_WITH_DEADLINES;
        if is_portable {
            restore(pair[0], key, &right)?;
        }
        restore(pair[1], key, &left)?;
        // Pinion's payloads have the format of Redis 7.0, which lacks the active time of consumers.
        let is_stream = Format::of(right[0], rdb::VERSION).is_some_and(|it| it.value_type == KeyType::Stream);
        compare_value(pair, if is_stream { Reference::Redis7 } else { reference }, key)
            .map_err(|difference| format!("after RESTORE: {difference}"))?;
        if is_portable && reference != Reference::Redis7 {
            restore(pair[1], key, &right)?;
        }
    }
    Ok(())
}

fn restore(peer: &mut dyn Peer, key: &[u8], payload: &[u8]) -> Result<(), String> {
    let restore = [&b"restore"[..], key, b"0", payload, b"replace"].map(Vec::from);
    match peer.ask(&restore) {
        Value::Simple(_) => Ok(()),
        reply => Err(format!("{}: {reply:?}", shown(&restore))),
    }
}

/// The time of these keys runs out, on every core: their rows may be there for longer.
fn lapse(peer: &mut dyn Peer, keys: &[Vec<u8>]) {
    for key in keys {
        peer.ask(&[b"pexpire".to_vec(), key.clone(), b"2".to_vec()]);
    }
    for key in keys {
        while peer.ask(&[b"exists".to_vec(), key.clone()]) != Value::Int(0) {}
    }
}

/// The comparison itself: it is silent about equal servers, and speaks up about others.
#[test]
fn the_comparison_finds_what_differs() {
    let (Some(a), Some(b)) = (Server::redis(&[]), Server::redis(&[])) else { return };
    let (mut a, mut b) = (Connection::open(a.address).expect("up"), Connection::open(b.address).expect("up"));
    let seed = seeds::seed(1);
    differential([&mut a, &mut b], Reference::Redis7, seed, 3_000).expect("the oracle agrees with itself");
    // Commands that forget all keys may come before the first look at them: one of several attempts must find it.
    let found = (seed..seed + 8).find_map(|seed| {
        for server in [&mut a, &mut b] {
            server.ask(&[b"flushall".to_vec()]);
        }
        b.ask(&[b"set".to_vec(), b"stray".to_vec(), b"1".to_vec()]);
        differential([&mut a, &mut b], Reference::Redis7, seed, 3_000).err()
    });
    println!("{}", found.expect("one of them has a stray key"));
}
