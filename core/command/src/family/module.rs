//! MODULE, and the replies of the JSON and Bloom filter commands, which are modules in Redis.

use pinion_protocol::resp::{Encoder, Protocol, Request, parse_i64};
use pinion_state::Reply;
use pinion_state::operation::sorted_set::ScoreText;
use pinion_state::part::{Part, parts};

use crate::action::Action;
use crate::encode::encode_part;
use crate::error::CommandError;
use crate::local::write_from_table;
use crate::lookup::CommandId;
use crate::parse::is;
use crate::table::{EMPTY, Spec};

/// The modules of Redis whose commands are built in, with the versions that have the same commands.
pub const MODULES: [(&str, i64); 2] = [("ReJSON", 20_600), ("bf", 20_600)];

const SUBCOMMAND: Spec = Spec {
    flags: "admin noscript no_async_loading",
    categories: "@admin @slow @dangerous",
    group: "server",
    since: "4.0.0",
    summary: "Always refused, because Pinion runs no foreign code",
    complexity: "O(1)",
    parse: |_| {
        Err(CommandError::Unsupported("ERR Pinion loads no modules: the JSON and BF commands are built in"))
    },
    ..EMPTY
};

pub(super) const ROWS: &[Spec] = &[Spec {
    name: "module",
    arity: -2,
    flags: "",
    categories: "@slow",
    summary: "Tells clients which extensions are built in",
    complexity: "That of the subcommand",
    subcommands: &[
        Spec {
            name: "module|list",
            arity: 2,
            flags: "admin noscript",
            tips: "nondeterministic_output_order",
            summary: "Names the Redis modules whose commands are built in",
            parse: |_| Ok(Action::Module),
            ..SUBCOMMAND
        },
        Spec { name: "module|load", arity: -3, ..SUBCOMMAND },
        Spec { name: "module|loadex", arity: -3, since: "7.0.0", ..SUBCOMMAND },
        Spec { name: "module|unload", arity: 3, ..SUBCOMMAND },
        Spec {
            name: "module|help",
            arity: 2,
            flags: "loading stale",
            categories: "@slow",
            since: "5.0.0",
            summary: "Lists the subcommands",
            parse: |_| Ok(Action::Module),
            ..SUBCOMMAND
        },
    ],
    parse: EMPTY.parse,
    ..SUBCOMMAND
}];

/// Answers MODULE LIST and MODULE HELP.
pub fn answer_module(request: &Request<'_>, encoder: &mut Encoder<'_>) {
    if is(request.arg(1), "help") {
        return write_from_table("module", encoder);
    }
    encoder.array(MODULES.len());
    for (name, version) in MODULES {
        encoder.map(4);
        [b"name", name.as_bytes(), b"ver"].into_iter().for_each(|word| encoder.bulk(word));
        encoder.integer(version);
        ["path", "", "args"].into_iter().for_each(|word| encoder.bulk(word.as_bytes()));
        encoder.array(0);
    }
}

/// Whether it is a JSON or Bloom filter command.
#[inline]
pub fn owns(command: CommandId) -> bool {
    command.index() >= super::COUNT - super::json::ROWS.len() - super::bloom::ROWS.len()
}

/// Writes a reply whose form depends on the protocol. Returns false if the rest has the usual form.
#[inline(never)]
pub fn encode(command: CommandId, reply: Reply<'_>, encoder: &mut Encoder<'_>) -> bool {
    let name = command.spec().name;
    let has_booleans = matches!(name, "bf.add" | "bf.madd" | "bf.insert" | "bf.exists" | "bf.mexists");
    let boolean =
        |number: i64, encoder: &mut Encoder<'_>| encoder.raw(if number == 0 { b"#f\r\n" } else { b"#t\r\n" });
    let first = if let Reply::Nested(bytes) = reply { parts(bytes).next() } else { None };
    match (encoder.protocol(), name, reply) {
        // A single field comes without its name.
        (Protocol::Resp2, "bf.info", Reply::Nested(bytes)) if first == Some(Part::Map(1)) => {
            encoder.array(1);
            parts(bytes).skip(2).for_each(|part| encode_part(command, part, encoder));
        }
        // Only the FORMAT option makes JSON.GET reply with an array.
        (Protocol::Resp2, "json.get", _) if first == Some(Part::Array(1)) => {
            encoder.error(b"ERR FORMAT argument is not supported on RESP2");
        }
        // A legacy path gets its last number.
        (Protocol::Resp2, "json.numincrby" | "json.nummultby", Reply::Bulk(text))
            if !text.starts_with(b"[") =>
        {
            match text.rsplit(|byte| *byte == b',').find(|number| !matches!(*number, b"" | b"null")) {
                Some(number) => encoder.bulk(number),
                None => encoder.error(b"ERR Path does not exist or does not contains a number"),
            }
        }
        (Protocol::Resp2, ..) | (.., Reply::Error(_)) => return false,
        _ if matches!(first, Some(Part::Failure(_))) => return false,
        (_, _, Reply::Int(number)) if has_booleans => boolean(number, encoder),
        (_, _, Reply::Nested(bytes)) if has_booleans => parts(bytes).for_each(|part| match part {
            Part::Int(number) => boolean(number, encoder),
            _ => encode_part(command, part, encoder),
        }),
        (_, "json.numincrby" | "json.nummultby", Reply::Bulk(text)) => {
            let numbers = || text.split(|byte| b"[,]".contains(byte)).filter(|number| !number.is_empty());
            encoder.array(numbers().count());
            numbers().for_each(|number| match parse_i64(number) {
                Some(integer) => encoder.integer(integer),
                None => match std::str::from_utf8(number).ok().and_then(|number| number.parse().ok()) {
                    Some(float) => encoder.double_text(ScoreText::shortest(float).bytes()),
                    None => encoder.null(),
                },
            });
        }
        (_, "json.get", Reply::Nested(bytes)) if first == Some(Part::Array(1)) => {
            parts(bytes).skip(1).for_each(|part| match part {
                Part::Simple(word) => boolean((word == b"true").into(), encoder),
                _ => encode_part(command, part, encoder),
            });
        }
        (_, "json.type", _) => {
            encoder.array(1);
            return false;
        }
        _ => return false,
    }
    true
}
