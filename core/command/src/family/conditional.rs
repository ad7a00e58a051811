//! DELEX, DELIFEQ, DIGEST and MSETEX.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::operation::Sequence;
use pinion_state::operation::keyspace::{Comparison, DelIf, Digest, MSetEx};

use super::string::Options;
use crate::action::Action;
use crate::class::Class;
use crate::error::CommandError;
use crate::movable::{Begin, Extent, KeySpec, KeyUse, Movable};
use crate::parse::{Parsed, is, key, key_at};
use crate::table::{EMPTY, Keys, Spec};

/// A comparison tells the client something about the value, so it counts as a read for ACLs.
const DELETE: Spec = Spec {
    flags: "write fast",
    categories: "@write @string @fast",
    keys: Keys::only("RW access delete"),
    group: "string",
    since: "8.4.0",
    complexity: "One lookup and one write",
    ..EMPTY
};
const WRITTEN: &str = "OW update";

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "delex",
        arity: -2,
        summary: "Removes a key, optionally only if its string or the digest of that passes a comparison",
        parse: delex,
        ..DELETE
    },
    Spec {
        name: "delifeq",
        arity: 3,
        since: "9.0.0",
        summary: "Removes a string if it has a given value",
        parse: |request| {
            let (comparison, operand) = (Some(Comparison::Equal), request.arg(2));
            Ok(Action::operation(&DelIf { key: key(&request)?, comparison, operand, wrong_type: None }))
        },
        ..DELETE
    },
    Spec {
        name: "digest",
        arity: 2,
        flags: "readonly fast",
        categories: "@read @string @fast",
        keys: Keys::only("RO access"),
        summary: "Returns the XXH3 hash of a string, for IFDEQ and IFDNE",
        complexity: "Reads the whole string",
        parse: |request| Ok(Action::operation(&Digest { key: key(&request)? })),
        ..DELETE
    },
    Spec {
        name: "msetex",
        class: Class::BOUNDED,
        arity: -4,
        flags: "write denyoom movablekeys",
        categories: "@write @string @slow",
        tips: "request_policy:multi_shard response_policy:all_succeeded",
        keys: None,
        movable: Some(Movable {
            // `Extent::Counted` cannot skip the values, so clients must ask COMMAND GETKEYS.
            specs: &[KeySpec { flags: WRITTEN, notes: "", begin: Begin::Unknown, extent: Extent::Unknown }],
            find: |request| keys_of_pairs(pair_count(request).unwrap_or(0)).collect(),
        }),
        summary: "Stores several strings as one atomic step, optionally with a condition or an expiry",
        complexity: "One write for each key. NX, XX and KEEPTTL add one lookup each",
        parse: msetex,
        ..DELETE
    },
];

/// The comparison that an option of SET or DELEX names.
pub fn comparison(option: &[u8]) -> Option<Comparison> {
    let all = [
        ("ifeq", Comparison::Equal),
        ("ifne", Comparison::Different),
        ("ifdeq", Comparison::EqualDigest),
        ("ifdne", Comparison::DifferentDigest),
    ];
    all.into_iter().find(|(name, _)| is(option, name)).map(|(_, comparison)| comparison)
}

fn delex(request: Request<'_>) -> Parsed<'_> {
    match request.len() {
        2 => super::generic::del(request),
        4 => Ok(Action::operation(&DelIf {
            key: key(&request)?,
            comparison: comparison(request.arg(2)),
            operand: request.arg(3),
            wrong_type: Some(b"ERR Key should be of string type if conditions are specified"),
        })),
        _ => Err(CommandError::Arity("delex")),
    }
}

fn pair_count(request: &Request<'_>) -> Result<usize, CommandError<'static>> {
    let count = parse_i64(request.arg(1)).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let count = count.ok_or(CommandError::Text("ERR invalid numkeys value"))? as usize;
    if 2 + 2 * count > request.len() {
        return Err(CommandError::Text("ERR wrong number of key-value pairs"));
    }
    Ok(count)
}

fn keys_of_pairs(count: usize) -> impl Iterator<Item = KeyUse> {
    (1..=count).map(|pair| (2 * pair, WRITTEN))
}

fn msetex(request: Request<'_>) -> Parsed<'_> {
    let count = pair_count(&request)?;
    let options = Options::parse(&request, 2 + 2 * count, true)?;
    if options.get || options.comparison.is_some() {
        return Err(CommandError::Syntax);
    }
    let pairs = keys_of_pairs(count).map(|(at, _)| Ok((key_at(&request, at)?, request.arg(at + 1))));
    let (pairs, mut packed) = (pairs.collect::<Result<Vec<_>, _>>()?, Vec::new());
    let (pairs, expire) = (Sequence::pack(pairs, &mut packed), options.expire("msetex")?);
    Ok(Action::operation(&MSetEx { pairs, when: options.when, expire }))
}
