//! The HyperLogLog commands: declarations and parsers. `pinion_state::operation::hyperloglog` executes
//! them.

use std::sync::LazyLock;

use pinion_protocol::resp::Request;
use pinion_state::Key;
use pinion_state::operation::Sequence;
use pinion_state::operation::hyperloglog::{PfAdd, PfCount, PfDebug, PfMerge, self_test};

use crate::action::{Action, Local};
use crate::class::Class;
use crate::error::CommandError;
use crate::parse::{Parsed, key, key_at};
use crate::table::{EMPTY, Keys, Spec};

/// The longest part of a PFDEBUG subcommand that is logged and quoted.
const SUBCOMMAND_BYTES_MAX: usize = 128;

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "pfadd",
        class: Class::BOUNDED,
        arity: -2,
        flags: "write denyoom fast",
        categories: "@write @hyperloglog @fast",
        keys: Keys::only("RW insert"),
        group: "hyperloglog",
        since: "2.8.9",
        summary: "Records elements in a HyperLogLog sketch",
        complexity: "One lookup, and one hash for each element",
        parse: pfadd,
        ..EMPTY
    },
    Spec {
        name: "pfcount",
        arity: -2,
        flags: "readonly",
        categories: "@read @hyperloglog @slow",
        keys: Some(Keys {
            first: 1,
            last: -1,
            step: 1,
            flags: "RW access",
            notes: "Marked RW for compatibility. Pinion only reads the sketch",
        }),
        group: "hyperloglog",
        since: "2.8.9",
        summary: "Estimates how many distinct elements HyperLogLog sketches have recorded",
        complexity: "Reads all registers of each sketch",
        parse: |request| {
            Ok(Action::operation(&PfCount { keys: Sequence::pack(keys(&request, 1)?, &mut Vec::new()) }))
        },
        ..EMPTY
    },
    Spec {
        name: "pfmerge",
        arity: -2,
        flags: "write denyoom",
        categories: "@write @hyperloglog @slow",
        keys: Some(Keys { first: 1, last: -1, step: 1, flags: "RW access insert", notes: "" }),
        second_key: Some("RO access"),
        group: "hyperloglog",
        since: "2.8.9",
        summary: "Adds HyperLogLog sketches to another one",
        complexity: "Reads all registers of each sketch",
        parse: pfmerge,
        ..EMPTY
    },
    Spec {
        name: "pfdebug",
        arity: 3,
        flags: "write denyoom admin",
        categories: "@write @hyperloglog @admin @slow @dangerous",
        keys: Some(Keys { first: 2, last: 2, step: 1, flags: "RW access", notes: "" }),
        internal: true,
        group: "hyperloglog",
        since: "2.8.9",
        summary: "Shows or converts the registers of a HyperLogLog sketch",
        complexity: "Reads all registers",
        parse: pfdebug,
        ..EMPTY
    },
    Spec {
        name: "pfselftest",
        arity: 1,
        flags: "admin",
        categories: "@hyperloglog @admin @slow @dangerous",
        internal: true,
        group: "hyperloglog",
        since: "2.8.9",
        summary: "Checks the HyperLogLog implementation",
        complexity: "Adds 100,000 elements on the first call",
        parse: pfselftest,
        ..EMPTY
    },
];

/// The arguments from `first` on, as keys.
fn keys<'a>(request: &Request<'a>, first: usize) -> Result<Vec<Key<'a>>, CommandError<'a>> {
    (first..request.len()).map(|at| key_at(request, at)).collect()
}

fn pfadd(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::operation(&PfAdd {
        key: key(&request)?,
        elements: Sequence::pack(request.args(2), &mut Vec::new()),
    }))
}

fn pfmerge(request: Request<'_>) -> Parsed<'_> {
    let (target, sources) = (key(&request)?, keys(&request, 2)?);
    Ok(Action::operation(&PfMerge { target, sources: Sequence::pack(sources, &mut Vec::new()) }))
}

fn pfdebug(request: Request<'_>) -> Parsed<'_> {
    // Redis reads the subcommand as a C string.
    let word = request.arg(1);
    let len = word.iter().take(SUBCOMMAND_BYTES_MAX).take_while(|&&byte| byte != 0).count();
    Ok(Action::operation(&PfDebug { key: key_at(&request, 2)?, subcommand: &word[..len] }))
}

fn pfselftest(_: Request<'_>) -> Parsed<'_> {
    // The test is deterministic and does not yield, so a process runs it only once.
    static RESULT: LazyLock<Result<(), &str>> = LazyLock::new(self_test);
    RESULT.map(|()| Action::Local(Local::Done)).map_err(CommandError::Text)
}
