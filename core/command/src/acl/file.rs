//! The ACL file: a line `user NAME RULE…` for each user. Blank lines are ignored.
//!
//! A line that starts with `#` is a comment. After a user's name, only a `#` that stands alone starts a
//! comment, because `#HASH` is a rule.

use std::collections::BTreeSet;
use std::fmt;

use pinion_protocol::text::excerpt;

use super::rule::{RuleError, RulesError, joined};
use super::selector::has_blanks;
use super::user::User;

/// Parsing stops after this many invalid lines.
const ERRORS_MAX: usize = 10;

/// What is wrong in one line.
#[derive(Clone, Debug, PartialEq, Eq)]
enum LineError {
    /// It does not begin with `user` and a name.
    NoUser,
    /// The name has zeros in it.
    Name,
    /// The user has a line already.
    Twice(String),
    /// A parenthesis is not closed.
    Open,
    /// A command or a category that nobody knows, which is told; any other rule may hold a secret.
    Unknown(String),
    /// A rule is none.
    Rule(RuleError),
}

impl fmt::Display for LineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoUser => f.write_str("should start with user keyword followed by the username"),
            Self::Name => f.write_str("the username contains invalid characters"),
            Self::Twice(name) => write!(f, "Duplicate user '{name}' found"),
            Self::Open => f.write_str("Unmatched parenthesis in selector definition"),
            Self::Unknown(rule) => write!(f, "Error in applying operation '{rule}': {}", RuleError::Unknown),
            Self::Rule(error) => error.fmt(f),
        }
    }
}

/// The first invalid lines, each with its number and the cause. Nothing of the file is in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileError(Vec<(usize, LineError)>);

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (line, error)) in self.0.iter().enumerate() {
            write!(f, "{}line {line}: {error}", if at > 0 { "; " } else { "" })?;
        }
        if self.0.len() == ERRORS_MAX {
            f.write_str("; later lines were not checked")?;
        }
        Ok(())
    }
}

/// A user as it stands in a file: its name and its rules.
type Line = (Vec<u8>, Vec<Vec<u8>>);

/// The users of a file, in its order, each with rules that can be followed.
pub(super) fn parse(text: &[u8]) -> Result<Vec<Line>, FileError> {
    let (mut users, mut errors, mut names) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        match parse_line(line, &mut names) {
            Ok(user) => users.push(user),
            Err(error) => errors.push((number, error)),
        }
        if errors.len() == ERRORS_MAX {
            break;
        }
    }
    if errors.is_empty() { Ok(users) } else { Err(FileError(errors)) }
}

/// `names` are those of the lines before.
fn parse_line(line: &[u8], names: &mut BTreeSet<Vec<u8>>) -> Result<Line, LineError> {
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let (Some(b"user"), Some(name)) = (words.next(), words.next()) else { return Err(LineError::NoUser) };
    if has_blanks(name) {
        return Err(LineError::Name);
    }
    if !names.insert(name.to_vec()) {
        return Err(LineError::Twice(excerpt(&name.escape_ascii().to_string())));
    }
    let rules = joined(words.take_while(|word| *word != b"#")).map_err(|error| match error {
        RulesError::Open(_) => LineError::Open,
        RulesError::Rule(_, error) => LineError::Rule(error),
    })?;
    let mut tried = User::new(0, Vec::new());
    for rule in &rules {
        tried.apply(rule).map_err(|error| match error {
            RuleError::Unknown => LineError::Unknown(excerpt(&rule.escape_ascii().to_string())),
            error => LineError::Rule(error),
        })?;
    }
    Ok((name.to_vec(), rules))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_blanks_give_the_same_users() {
        let hash = "a".repeat(64);
        let clean = parse(format!("user a on #{hash} ~#*\nuser # off").as_bytes()).unwrap();
        assert_eq!((clean[0].1.len(), &clean[1].0[..]), (3, &b"#"[..]));
        let saved = format!("# users\n\n  #user b on\nuser a on #{hash}\t~#* # the app \nuser # off \t\n");
        assert_eq!(parse(saved.as_bytes()), Ok(clean));
    }

    #[test]
    fn errors_stay_short() {
        let text = format!("user a +{}\n{}", "x".repeat(100_000), "nonsense\n".repeat(100_000));
        let error = parse(text.as_bytes()).unwrap_err().to_string();
        assert!(
            error.len() < 1500 && error.contains("line 10:") && error.ends_with("not checked"),
            "{error}"
        );
    }
}
