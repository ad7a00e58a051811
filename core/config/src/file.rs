//! Reads the TOML file into the same text values that flags and the environment supply.

use std::path::Path;

use pinion_protocol::text::excerpt;

use super::{ConfigError, Kind, SETTINGS, Setting, Source, redis};

/// The settings of the file `path` with the content `text`, in its order.
pub fn parse(path: &Path, text: &str) -> Result<Vec<(&'static Setting, String)>, ConfigError> {
    let table: toml::Table = text.parse().map_err(|error| syntax_error(path, text, &error))?;
    let mut values: Vec<(&'static Setting, String)> = Vec::new();
    for (key, value) in table {
        let name = key.replace('_', "-");
        let found = SETTINGS.iter().find(|setting| setting.name == name && name != "config");
        let Some(setting) = found else {
            let (path, key) = (path.to_owned(), excerpt(&key));
            if value.is_table() {
                return Err(ConfigError::Value {
                    given: Source::File { path, key },
                    value: "a section".to_owned(),
                    expected: "settings without [section] headers, like port = 6379".to_owned(),
                });
            }
            let given = Source::File { path: path.clone(), key: key.clone() };
            let unknown = || Err(ConfigError::Unknown { path, nearest: nearest(&name, false).key(), key });
            redis::check_key(&given, &name, &value).unwrap_or_else(unknown)?;
            continue;
        };
        if values.iter().any(|(known, _)| known.name == setting.name) {
            return Err(ConfigError::Twice { path: path.to_owned(), name: setting.name });
        }
        values.push((setting, as_text(path, setting, &value)?));
    }
    Ok(values)
}

fn syntax_error(path: &Path, text: &str, error: &toml::de::Error) -> ConfigError {
    let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or(text);
    let line = text.lines().nth(before.matches('\n').count()).unwrap_or_default();
    let note = note_on_characters(line).or_else(|| redis::note_on_syntax(line));
    let reason = at_line(text, error.span(), note.as_deref().unwrap_or(error.message()));
    ConfigError::Syntax { path: path.to_owned(), reason }
}

/// Names the characters that come with text pasted from a web page or a word processor.
fn note_on_characters(line: &str) -> Option<String> {
    line.chars().find_map(|c| {
        let kind = match c {
            '\u{a0}' | '\u{2000}'..='\u{200f}' | '\u{202f}' | '\u{3000}' | '\u{feff}' => "a special space",
            '\u{2018}'..='\u{201f}' => "a typographic quote",
            _ => return None,
        };
        Some(format!("the line contains {kind} (U+{:04X}): retype it", u32::from(c)))
    })
}

/// What is wrong with a file and where. The line itself is not shown: it may hold a password.
pub fn at_line(text: &str, span: Option<std::ops::Range<usize>>, message: &str) -> String {
    let before = text.get(..span.map_or(0, |span| span.start)).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
    format!("line {line}, column {column}: {}", message.trim_end().replace('\n', ", "))
}

fn as_text(path: &Path, setting: &Setting, value: &toml::Value) -> Result<String, ConfigError> {
    use toml::Value;
    match (value, setting.kind) {
        (Value::String(text), _) => Ok(text.clone()),
        (Value::Integer(number), Kind::Count | Kind::Bytes | Kind::Cpus | Kind::Groups) => {
            Ok(number.to_string())
        }
        (Value::Boolean(yes), Kind::Bool) => Ok(yes.to_string()),
        (Value::Array(texts), Kind::Addresses | Kind::Nodes) if texts.iter().all(Value::is_str) => {
            let texts: Vec<&str> = texts.iter().filter_map(Value::as_str).collect();
            Ok(texts.join(" "))
        }
        (Value::Array(texts), _)
            if setting.value_name == super::table::DIRS && texts.iter().all(Value::is_str) =>
        {
            Ok(Vec::from_iter(texts.iter().filter_map(Value::as_str)).join(","))
        }
        (Value::Array(numbers), Kind::Cpus | Kind::Groups) if numbers.iter().all(Value::is_integer) => {
            let numbers: Vec<String> = numbers.iter().map(Value::to_string).collect();
            Ok(numbers.join(","))
        }
        _ => Err(ConfigError::Value {
            given: Source::File { path: path.to_owned(), key: setting.key() },
            value: if setting.kind == Kind::Secret {
                "(not shown)".to_owned()
            } else {
                excerpt(&value.to_string())
            },
            expected: match setting.kind {
                Kind::Path | Kind::Address | Kind::Node | Kind::Text | Kind::Secret => {
                    "a quoted string".to_owned()
                }
                Kind::Addresses | Kind::Nodes => "a quoted string, or a list of them".to_owned(),
                Kind::Choice(_) => format!("a quoted string: {}", setting.expected()),
                Kind::Count => setting.expected(),
                Kind::Bytes => "a number of bytes, or a string like \"4GiB\"".to_owned(),
                Kind::Cpus => "a list of CPUs like [0, 1]".to_owned(),
                Kind::Groups => "a list of groups like [16, 17]".to_owned(),
                Kind::Bool => "true or false".to_owned(),
            },
        }),
    }
}

/// The former and the present name of a setting: another one is nearer to the former.
pub const RENAMED: (&str, &str) = ("background-bytes-per-second", "disk-bytes-per-second");

/// The setting whose name is most like `name`; that of the file itself counts where it may be given.
pub fn nearest(name: &str, with_config: bool) -> &'static Setting {
    let name = if name == RENAMED.0 { RENAMED.1 } else { name };
    let name = &excerpt(name).to_lowercase();
    let settings = SETTINGS.iter().filter(|setting| with_config || setting.name != "config");
    settings.min_by_key(|setting| distance(setting.name, name)).expect("the table is not empty")
}

/// Whether `name` differs from a setting by at most 2 characters.
pub fn is_misspelled(name: &str) -> bool {
    distance(nearest(name, true).name, &excerpt(name)) <= 2
}

/// How many characters must be inserted, removed or replaced to make one of the other.
pub fn distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, from) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, &to) in b.iter().enumerate() {
            let replaced = diagonal + usize::from(from != to);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(row[j + 1] + 1);
        }
    }
    row[b.len()]
}
