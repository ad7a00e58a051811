//! Checks that the differential test reaches every data command, on small and on large collections.

use std::collections::{BTreeMap, BTreeSet};

use pinion_command::{Kind, Spec, TABLE, key_uses};

use super::compare::parsed;
use super::differential::{PIPELINES_PER_ROUND, pipeline};
use super::generate::Generator;
use super::process::Server;
use super::wire::{Connection, Peer, Value, request};

const ROUNDS_MAX: usize = 400;
/// Pinion stores up to 1 KiB inline. A collection whose uncompressed DUMP payload is outside this
/// range is safely on one side of that threshold.
const NEAR_THRESHOLD: std::ops::Range<usize> = 512..2_048;
/// The commands of these groups must meet a collection on each side of the threshold.
const COLLECTION_GROUPS: [&str; 7] = ["generic", "geo", "hash", "list", "set", "sorted-set", "stream"];

/// The data commands that the generator leaves out, and the reason.
const NOT_GENERATED: &[(&str, &str)] = &[
    (
        "hexpire hexpireat hexpiretime hpersist hpexpire hpexpireat hpexpiretime hpttl httl",
        "Redis 7.0 lacks them; field_expiry.rs compares them with Redis 7.4",
    ),
    (
        "delex delifeq digest hgetdel hgetex hsetex msetex xackdel xdelex",
        "Redis 7.0 lacks them; current.rs compares them with Redis 8.8 and Valkey 9.1",
    ),
    ("xsetid", "Redis 7.0 accepts more ids; current.rs compares it"),
    ("spublish ssubscribe sunsubscribe", "they need several clients; pubsub.rs compares them"),
    (
        "eval eval_ro evalsha evalsha_ro fcall fcall_ro function|delete function|flush function|load function|restore",
        "they need valid Lua; scripts.rs compares them",
    ),
    ("object|freq", "it always fails without an LFU policy"),
];

/// No reference server has the JSON and Bloom commands without a module.
fn is_data_command(spec: &Spec) -> bool {
    !["json", "bf"].contains(&spec.group)
        && (spec.kind() != Kind::Local || spec.keys.is_some() || spec.movable.is_some())
}

/// For each command that has succeeded, the sizes of the collections that it met.
type Met = BTreeMap<&'static str, BTreeSet<&'static str>>;

/// Runs one round of generated commands.
fn survey(redis: &mut Connection, generator: &mut Generator, met: &mut Met) {
    let (mut bytes, mut sent) = (Vec::new(), Vec::new());
    // Only data commands are sent. Without MULTI, each has its own reply.
    for command in (0..PIPELINES_PER_ROUND).flat_map(|_| pipeline(generator)) {
        let found = parsed(&command, |spec, request| (spec, key_uses(spec, &request)));
        let Some((spec, mut keys)) = found.filter(|(spec, _)| is_data_command(spec)) else { continue };
        if met.get(spec.name).is_some_and(|sizes| sizes.len() == 2) {
            keys.clear();
        }
        for (at, _) in &keys {
            bytes.append(&mut request(&[b"dump".to_vec(), command[*at].clone()]));
        }
        bytes.append(&mut request(&command));
        sent.push((spec.name, keys.len()));
    }
    redis.send(&bytes);
    for (name, dumps) in sent {
        let sizes: Vec<_> = (0..dumps).filter_map(|_| size(&redis.reply())).collect();
        if !matches!(redis.reply(), Value::Error(_)) {
            met.entry(name).or_default().extend(sizes);
        }
    }
}

fn size(payload: &Value) -> Option<&'static str> {
    let Value::Bulk(payload) = payload else { return None };
    let is_collection = payload[0] != 0;
    let size = if payload.len() < NEAR_THRESHOLD.start { "small" } else { "large" };
    (is_collection && !NEAR_THRESHOLD.contains(&payload.len())).then_some(size)
}

fn gaps(met: &Met) -> Vec<String> {
    let excused: BTreeSet<&str> = NOT_GENERATED.iter().flat_map(|(names, _)| names.split(' ')).collect();
    let all = TABLE.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let specs: Vec<&Spec> = all.filter(|spec| is_data_command(spec)).collect();
    let mut problems = Vec::new();
    for name in &excused {
        if met.contains_key(name) || !specs.iter().any(|spec| spec.name == *name) {
            problems.push(format!("{name} needs no excuse: remove it from NOT_GENERATED"));
        }
    }
    for spec in specs.iter().filter(|spec| !excused.contains(spec.name)) {
        let has_keys = spec.keys.is_some() || spec.movable.is_some();
        match met.get(spec.name) {
            None => problems.push(format!("{} never succeeds: generate it, or give a reason", spec.name)),
            Some(sizes) if has_keys && COLLECTION_GROUPS.contains(&spec.group) && sizes.len() < 2 => {
                problems.push(format!("{} meets only these sizes of collections: {sizes:?}", spec.name));
            }
            Some(_) => {}
        }
    }
    problems
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn every_data_command_is_generated_or_has_a_reason() {
    let Some(redis) = Server::redis(&["--rdbcompression", "no"]) else { return };
    let mut redis = Connection::open(redis.address).expect("it answers");
    let (mut generator, mut met) = (Generator::new(1), Met::new());
    let is_covered = (0..ROUNDS_MAX).any(|round| {
        generator.begin_round(round);
        survey(&mut redis, &mut generator, &mut met);
        gaps(&met).is_empty()
    });
    assert!(is_covered, "{}", gaps(&met).join("\n"));
}
