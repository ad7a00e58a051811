//! The password of the default user, from a setting or from a file.
//!
//! The password is the first line of the file that is not blank, exactly as written. The file has no
//! comment syntax, because a password may start with any character.

use std::path::Path;

use super::{ConfigError, Given, Secret};

/// A line that starts with one of these may be meant as a comment.
const COMMENT_MARKS: [&str; 3] = ["#", ";", "//"];

impl Given {
    pub(super) fn password(
        &self,
        read: &dyn Fn(&Path) -> std::io::Result<String>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Secret>, ConfigError> {
        let password = match (self.values.get("requirepass"), self.path("requirepass-file")?) {
            (Some(_), Some(_)) => return Err(ConfigError::TwoPasswords),
            (Some((_, password)), None) => password.clone(),
            (None, Some(path)) => {
                let unreadable = |cause: std::io::Error| ConfigError::Unreadable {
                    path: path.clone(),
                    reason: cause.to_string(),
                };
                parse(&path, &read(&path).map_err(unreadable)?, warnings)?.to_owned()
            }
            (None, None) => String::new(),
        };
        Ok((!password.is_empty()).then(|| Secret(password.into_bytes())))
    }
}

fn parse<'a>(path: &Path, text: &'a str, warnings: &mut Vec<String>) -> Result<&'a str, ConfigError> {
    let is_comment = |line: &str| COMMENT_MARKS.iter().any(|mark| line.trim_start().starts_with(mark));
    let mut lines = text.lines().filter(|line| !line.trim().is_empty()).peekable();
    let password = lines.next().ok_or_else(|| ConfigError::EmptyPassword { path: path.to_owned() })?;
    if is_comment(password) && lines.peek().is_some() {
        return Err(ConfigError::AmbiguousPassword { path: path.to_owned() });
    }
    let is_quoted = |quote| password.len() > 1 && password.starts_with(quote) && password.ends_with(quote);
    let is_invisible =
        |c: char| c.is_control() || matches!(c, '\u{a0}' | '\u{200b}'..='\u{200f}' | '\u{feff}');
    let doubts = [
        (password.trim() != password, "has leading or trailing whitespace, which clients must send too"),
        (
            password.trim().contains(is_invisible),
            "contains an invisible character, which clients must send too",
        ),
        (is_quoted('"') || is_quoted('\''), "is in quotes, which clients must send too"),
        (
            password.contains(" #") || (is_comment(password) && password.trim().contains(' ')),
            "seems to include a comment, but the whole line is the password",
        ),
        (lines.any(|line| !is_comment(line)), "is the first line only; the other lines are ignored"),
    ];
    let doubts = doubts.into_iter().filter(|(applies, _)| *applies);
    warnings.extend(doubts.map(|(_, doubt)| format!("the password in {} {doubt}", path.display())));
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_file_gives_its_password_or_names_the_doubt() {
        for (text, password, warning) in [
            ("s3cret", "s3cret", ""),
            ("\n  \ns3cret\n\n", "s3cret", ""),
            ("s3cret\n# rotated in May\n", "s3cret", ""),
            ("#s3cret\n\n", "#s3cret", ""),
            ("two s3cret words\n", "two s3cret words", ""),
            ("s3cret \t\n", "s3cret \t", "trailing whitespace"),
            ("s3cret\u{200b}\n", "s3cret\u{200b}", "invisible character"),
            ("\"s3cret\"\n", "\"s3cret\"", "in quotes"),
            ("s3cret # mine\n", "s3cret # mine", "include a comment"),
            ("# s3cret goes here\n", "# s3cret goes here", "include a comment"),
            ("s3cret\nuser: app\n", "s3cret", "other lines are ignored"),
        ] {
            let mut warnings = Vec::new();
            assert_eq!(parse(Path::new("file"), text, &mut warnings), Ok(password));
            assert_eq!(warnings.len(), usize::from(!warning.is_empty()), "{text:?}: {warnings:?}");
            assert!(
                warnings.iter().all(|line| line.contains(warning) && !line.contains("s3cret")),
                "{warnings:?}"
            );
        }
        for (text, cause) in
            [("# mine\ns3cret\n", "comment"), ("; mine\ns3cret", "comment"), (" \n", "empty")]
        {
            let error = parse(Path::new("file"), text, &mut Vec::new()).unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains("s3cret"), "{error}");
        }
    }
}
