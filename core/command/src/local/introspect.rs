//! Answers COMMAND and its subcommands from the command table.

use pinion_protocol::resp::{Encoder, Request};
use pinion_state::glob_matches;

use super::documentation::Documentation;
use crate::error::CommandError;
use crate::family::TABLE;
use crate::lookup::lookup;
use crate::movable::{Begin, Extent, KeySpec};
use crate::parse::{few_names, pattern};
use crate::table::{Keys, Spec};
use crate::usage::key_uses;

type Answered<'a> = Result<(), CommandError<'a>>;

/// The row of a name, which may be that of a subcommand: `client|id`.
fn find(name: &[u8]) -> Option<&'static Spec> {
    let Some(bar) = memchr::memchr(b'|', name) else { return Some(lookup(name)?.spec()) };
    let container = lookup(&name[..bar])?.spec();
    container.subcommands.iter().find(|sub| sub.name.as_bytes().eq_ignore_ascii_case(name))
}

pub(super) fn count(encoder: &mut Encoder<'_>) {
    encoder.integer(TABLE.len() as i64);
}

pub(super) fn all(encoder: &mut Encoder<'_>) {
    encoder.array(TABLE.len());
    for spec in &TABLE {
        details(spec, encoder);
    }
}

pub(super) fn info<'a>(request: &Request<'a>, encoder: &mut Encoder<'_>) -> Answered<'a> {
    let names = few_names(request)?;
    if request.len() == 2 {
        all(encoder);
        return Ok(());
    }
    encoder.array(names.len());
    for name in names {
        match find(name) {
            Some(spec) => details(spec, encoder),
            None => encoder.null(),
        }
    }
    Ok(())
}

fn details(spec: &Spec, encoder: &mut Encoder<'_>) {
    encoder.array(10);
    encoder.bulk(spec.name.as_bytes());
    encoder.integer(i64::from(spec.arity));
    words(spec.flags, encoder);
    let keys = spec.keys.as_ref();
    encoder.integer(keys.map_or(0, |keys| i64::from(keys.first)));
    encoder.integer(keys.map_or(0, |keys| i64::from(keys.last)));
    encoder.integer(keys.map_or(0, |keys| i64::from(keys.step)));
    words(spec.categories, encoder);
    encoder.set(spec.tips.split_ascii_whitespace().count());
    spec.tips.split_ascii_whitespace().for_each(|tip| encoder.bulk(tip.as_bytes()));
    let specs = key_specs(spec);
    encoder.set(specs.len());
    specs.iter().for_each(|keys| key_spec(keys, encoder));
    if spec.subcommands.is_empty() {
        return encoder.set(0);
    }
    encoder.array(spec.subcommands.len());
    for sub in spec.subcommands {
        details(sub, encoder);
    }
}

/// Its keys, by how they are used.
fn key_specs(spec: &Spec) -> Vec<KeySpec> {
    let fixed = match (spec.keys, spec.second_key) {
        (Some(keys), Some(flags)) => {
            let first = keys.first;
            vec![Keys { last: first, ..keys }, Keys { first: first + 1, flags, ..keys }]
        }
        (keys, _) => keys.into_iter().collect(),
    };
    let fixed = fixed.into_iter().map(|Keys { first, last, step, flags, notes }| {
        let extent = Extent::Range { last: if last < 0 { last } else { last - first }, step, limit: 0 };
        KeySpec { flags, notes, begin: Begin::Index(first), extent }
    });
    fixed.chain(spec.movable.iter().flat_map(|movable| movable.specs).copied()).collect()
}

fn words(words: &str, encoder: &mut Encoder<'_>) {
    encoder.set(words.split_ascii_whitespace().count());
    words.split_ascii_whitespace().for_each(|word| encoder.simple(word));
}

fn key_spec(keys: &KeySpec, encoder: &mut Encoder<'_>) {
    encoder.map(3 + usize::from(!keys.notes.is_empty()));
    if !keys.notes.is_empty() {
        encoder.bulk(b"notes");
        encoder.bulk(keys.notes.as_bytes());
    }
    encoder.bulk(b"flags");
    words(keys.flags, encoder);
    encoder.bulk(b"begin_search");
    match keys.begin {
        Begin::Index(index) => search("index", None, &[("index", index)], encoder),
        Begin::Keyword(word, from) => search("keyword", Some(word), &[("startfrom", from)], encoder),
        Begin::Unknown => search("unknown", None, &[], encoder),
    }
    encoder.bulk(b"find_keys");
    match keys.extent {
        Extent::Range { last, step, limit } => {
            search("range", None, &[("lastkey", last), ("keystep", step), ("limit", limit)], encoder);
        }
        Extent::Counted => {
            search("keynum", None, &[("keynumidx", 0), ("firstkey", 1), ("keystep", 1)], encoder)
        }
        Extent::Unknown => search("unknown", None, &[], encoder),
    }
}

/// One half of a key specification.
fn search(kind: &str, keyword: Option<&str>, numbers: &[(&str, i32)], encoder: &mut Encoder<'_>) {
    encoder.map(2);
    encoder.bulk(b"type");
    encoder.bulk(kind.as_bytes());
    encoder.bulk(b"spec");
    encoder.map(usize::from(keyword.is_some()) + numbers.len());
    if let Some(keyword) = keyword {
        encoder.bulk(b"keyword");
        encoder.bulk(keyword.as_bytes());
    }
    for (name, number) in numbers {
        encoder.bulk(name.as_bytes());
        encoder.integer(i64::from(*number));
    }
}

pub(super) fn list<'a>(request: &Request<'a>, encoder: &mut Encoder<'_>) -> Answered<'a> {
    let everything = TABLE.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    if request.len() == 2 {
        names(everything, encoder);
        return Ok(());
    }
    let (5, true) = (request.len(), request.arg(2).eq_ignore_ascii_case(b"filterby")) else {
        return Err(CommandError::Syntax);
    };
    let (by, value) = (request.arg(3), request.arg(4));
    if by.eq_ignore_ascii_case(b"module") {
        encoder.array(0);
    } else if by.eq_ignore_ascii_case(b"aclcat") {
        let has = |category: &str| category.as_bytes()[1..].eq_ignore_ascii_case(value);
        names(everything.filter(|spec| spec.categories.split_ascii_whitespace().any(has)), encoder);
    } else if by.eq_ignore_ascii_case(b"pattern") {
        let folded = pattern(value)?.to_ascii_lowercase();
        names(everything.filter(|spec| glob_matches(&folded, spec.name.as_bytes())), encoder);
    } else {
        return Err(CommandError::Syntax);
    }
    Ok(())
}

fn names(specs: impl Iterator<Item = &'static Spec>, encoder: &mut Encoder<'_>) {
    let specs: Vec<_> = specs.collect();
    encoder.array(specs.len());
    for spec in specs {
        encoder.bulk(spec.name.as_bytes());
    }
}

pub(super) fn docs<'a>(request: &Request<'a>, encoder: &mut Encoder<'_>) -> Answered<'a> {
    let names = few_names(request)?;
    let specs: Vec<&Spec> = match request.len() {
        2 => TABLE.iter().collect(),
        _ => names.filter_map(find).collect(),
    };
    documented(specs.iter().copied(), encoder);
    Ok(())
}

fn documented<'s>(specs: impl ExactSizeIterator<Item = &'s Spec>, encoder: &mut Encoder<'_>) {
    encoder.map(specs.len());
    for spec in specs {
        encoder.bulk(spec.name.as_bytes());
        let documentation = Documentation::of(spec.name);
        let texts = [
            ("summary", spec.summary),
            ("since", spec.since),
            ("group", spec.group),
            ("complexity", spec.complexity),
        ];
        let texts = texts.iter().filter(|(_, text)| !text.is_empty());
        let flags = match (spec.deprecated, spec.internal) {
            (Some(_), _) => "deprecated",
            (_, true) => "syscmd",
            _ => "",
        };
        encoder.map(
            texts.clone().count()
                + usize::from(!flags.is_empty())
                + if spec.deprecated.is_some() { 2 } else { 0 }
                + documentation.entries()
                + usize::from(!spec.subcommands.is_empty()),
        );
        for (name, text) in texts {
            encoder.bulk(name.as_bytes());
            encoder.bulk(text.as_bytes());
        }
        if !flags.is_empty() {
            encoder.bulk(b"doc_flags");
            words(flags, encoder);
        }
        if let Some((since, instead)) = spec.deprecated {
            encoder.bulk(b"deprecated_since");
            encoder.bulk(since.as_bytes());
            encoder.bulk(b"replaced_by");
            encoder.bulk(instead.as_bytes());
        }
        documentation.write(encoder);
        if !spec.subcommands.is_empty() {
            encoder.bulk(b"subcommands");
            documented(spec.subcommands.iter(), encoder);
        }
    }
}

pub(super) fn get_keys<'a>(request: &Request<'a>, flags: bool, encoder: &mut Encoder<'_>) -> Answered<'a> {
    let count = request.len() - 2;
    let found = lookup(request.arg(2)).map(|id| id.spec()).and_then(|spec| match spec.subcommands {
        [] => Some(spec),
        subcommands => {
            let name = request.arg(3);
            subcommands.iter().find(|sub| sub.short_name().as_bytes().eq_ignore_ascii_case(name))
        }
    });
    let spec = found.ok_or(CommandError::Text("ERR Invalid command specified"))?;
    if spec.keys.is_none_or(|keys| keys.flags == "not_key") && spec.movable.is_none() {
        return Err(CommandError::Text("ERR The command has no key arguments"));
    }
    let Some(asked) = request.inner(2).filter(|_| spec.takes(count)) else {
        return Err(CommandError::Text("ERR Invalid number of arguments specified for command"));
    };
    let keys = key_uses(spec, &asked);
    if keys.is_empty() && spec.movable.is_some() && !spec.has_flag("no_mandatory_keys") {
        return Err(CommandError::Text("ERR Invalid arguments specified for command"));
    }
    encoder.array(keys.len());
    for (index, used) in keys {
        if flags {
            encoder.array(2);
        }
        encoder.bulk(asked.arg(index));
        if flags {
            words(used, encoder);
        }
    }
    Ok(())
}
