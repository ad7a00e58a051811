//! The arguments and history that COMMAND DOCS reports.
//!
//! `documentation.txt` holds them for every command of redis-server 7.0.15, including those that
//! Pinion does not implement yet:
//!
//! ```text
//! name, or container|name
//!   version what changed with it
//!   > argument argument
//! ```
//!
//! An argument is its name, `|` and its type, followed by any of these:
//!
//! | syntax | meaning |
//! |---|---|
//! | `@` | the number of its key specification |
//! | `=` | its token, quoted if it has more than letters, digits and `-` |
//! | `^` | the version that introduced it |
//! | `!` | the version that deprecated it |
//! | `?` | optional |
//! | `*` | multiple |
//! | `+` | multiple, with the token repeated each time |
//! | parentheses | its nested arguments |

use std::collections::BTreeMap;
use std::sync::LazyLock;

use pinion_protocol::resp::Encoder;

static TEXT: &str = include_str!("documentation.txt");
/// The lines of each name: COMMAND DOCS, which every redis-cli asks at its start, looks up all of them.
static ENTRIES: LazyLock<BTreeMap<&str, &str>> = LazyLock::new(|| {
    let (mut entries, mut rest) = (BTreeMap::new(), TEXT);
    while let Some((name, behind)) = rest.split_once('\n') {
        let len = behind.split_inclusive('\n').take_while(|line| line.starts_with(' ')).map(str::len).sum();
        let (lines, next) = behind.split_at(len);
        entries.insert(name, lines);
        rest = next;
    }
    entries
});

/// What is told of one command.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Documentation {
    lines: &'static str,
}

/// One argument.
#[derive(Debug, PartialEq, Eq)]
struct Argument<'t> {
    name: &'t str,
    kind: &'t str,
    key_spec: Option<&'t str>,
    token: Option<&'t str>,
    since: Option<&'t str>,
    deprecated: Option<&'t str>,
    flags: Vec<&'static str>,
    parts: Option<Vec<Argument<'t>>>,
}

impl Documentation {
    /// Of the command or subcommand of this name; nothing if the oracle has none.
    pub(super) fn of(name: &str) -> Self {
        Self { lines: ENTRIES.get(name).copied().unwrap_or_default() }
    }

    fn arguments(self) -> Option<Vec<Argument<'static>>> {
        let line = self.lines.lines().find_map(|line| line.strip_prefix("  > "))?;
        Some(arguments(&mut { line }))
    }

    fn history(self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let changes = self.lines.lines().filter(|line| !line.starts_with("  > "));
        changes.filter_map(|line| line.trim_start().split_once(' '))
    }

    /// How many entries [`Documentation::write`] adds to a map.
    pub(super) fn entries(self) -> usize {
        usize::from(self.history().next().is_some()) + usize::from(self.lines.contains("  > "))
    }

    /// Writes the entries.
    pub(super) fn write(self, encoder: &mut Encoder<'_>) {
        let changes: Vec<_> = self.history().collect();
        if !changes.is_empty() {
            encoder.bulk(b"history");
            encoder.set(changes.len());
            for (version, change) in changes {
                encoder.array(2);
                encoder.bulk(version.as_bytes());
                encoder.bulk(change.as_bytes());
            }
        }
        if let Some(arguments) = self.arguments() {
            encoder.bulk(b"arguments");
            write(&arguments, encoder);
        }
    }
}

/// Reads arguments up to the end, or to a closing parenthesis.
fn arguments<'t>(rest: &mut &'t str) -> Vec<Argument<'t>> {
    let mut found = Vec::new();
    while !rest.is_empty() && !rest.starts_with(')') {
        found.push(argument(rest));
        *rest = rest.trim_start_matches(' ');
    }
    found
}

/// Takes what stands before the next sign.
fn word<'t>(rest: &mut &'t str) -> &'t str {
    let end = rest.find(|sign: char| "@=^!?*+() ".contains(sign)).unwrap_or(rest.len());
    let (word, behind) = rest.split_at(end);
    *rest = behind;
    word
}

fn argument<'t>(rest: &mut &'t str) -> Argument<'t> {
    let (name, behind) = rest.split_once('|').expect("every argument has a type");
    *rest = behind;
    let mut argument = Argument {
        name,
        kind: word(rest),
        key_spec: None,
        token: None,
        since: None,
        deprecated: None,
        flags: Vec::new(),
        parts: None,
    };
    while let Some(sign) = rest.chars().next().filter(|sign| !" )".contains(*sign)) {
        *rest = &rest[1..];
        match sign {
            '@' => argument.key_spec = Some(word(rest)),
            '=' => argument.token = Some(token(rest)),
            '^' => argument.since = Some(word(rest)),
            '!' => argument.deprecated = Some(word(rest)),
            '?' => argument.flags.push("optional"),
            '*' => argument.flags.push("multiple"),
            '+' => argument.flags.push("multiple_token"),
            '(' => {
                argument.parts = Some(arguments(rest));
                *rest = rest.strip_prefix(')').expect("parentheses are closed");
            }
            sign => panic!("'{sign}' means nothing behind {}", argument.name),
        }
    }
    argument
}

fn token<'t>(rest: &mut &'t str) -> &'t str {
    let Some(quoted) = rest.strip_prefix('\'') else { return word(rest) };
    let (token, behind) = quoted.split_once('\'').expect("quotes are closed");
    *rest = behind;
    token
}

fn write(arguments: &[Argument<'_>], encoder: &mut Encoder<'_>) {
    encoder.array(arguments.len());
    for argument in arguments {
        let Argument { name, kind, key_spec, token, since, deprecated, flags, parts } = argument;
        let texts = [("token", token), ("since", since), ("deprecated_since", deprecated)];
        let optional =
            texts.iter().filter(|(_, text)| text.is_some()).count() + usize::from(key_spec.is_some());
        encoder.map(2 + optional + usize::from(!flags.is_empty()) + usize::from(parts.is_some()));
        for word in ["name", name, "type", kind] {
            encoder.bulk(word.as_bytes());
        }
        if let Some(number) = key_spec {
            encoder.bulk(b"key_spec_index");
            encoder.integer(number.parse().expect("it is a number"));
        }
        for (word, text) in texts {
            if let Some(text) = text {
                encoder.bulk(word.as_bytes());
                encoder.bulk(text.as_bytes());
            }
        }
        if !flags.is_empty() {
            encoder.bulk(b"flags");
            encoder.set(flags.len());
            flags.iter().for_each(|flag| encoder.simple(flag));
        }
        if let Some(parts) = parts {
            encoder.bulk(b"arguments");
            write(parts, encoder);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every line can be read, whoever asks for it.
    #[test]
    fn all_of_it_makes_sense() {
        let names: Vec<&str> = TEXT.lines().filter(|line| !line.starts_with(' ')).collect();
        assert!(names.is_sorted_by_key(|name| name.split('|').collect::<Vec<_>>()) && names.len() > 300);
        let (mut arguments, mut changes) = (0, 0);
        for name in names {
            let documentation = Documentation::of(name);
            arguments += documentation.arguments().map_or(0, |arguments| arguments.len());
            changes += documentation.history().count();
        }
        assert!(arguments > 500 && changes > 100, "{arguments} {changes}");
        assert_eq!(Documentation::of("pinion|stages").entries(), 0);
    }

    #[test]
    fn an_argument_has_what_stands_behind_it() {
        let line = "id|oneof?*(new|pure-token='$'!7.0.1 a|integer@0=AT^3.0.0+) b|key";
        let found = arguments(&mut { line });
        let [id, b] = &found[..] else { panic!("{found:?}") };
        assert_eq!((id.name, id.kind, &id.flags[..]), ("id", "oneof", &["optional", "multiple"][..]));
        let [new, a] = &id.parts.as_ref().expect("it has parts")[..] else { panic!("{id:?}") };
        assert_eq!((new.token, new.deprecated, new.since), (Some("$"), Some("7.0.1"), None));
        assert_eq!(
            (a.token, a.key_spec, a.since, &a.flags[..]),
            (Some("AT"), Some("0"), Some("3.0.0"), &["multiple_token"][..])
        );
        assert_eq!((b.name, b.kind, &b.parts), ("b", "key", &None));
    }
}
