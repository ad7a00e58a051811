//! Access keys, and what their users may do.

use std::collections::BTreeMap;
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;

/// The most keys in a file.
const KEYS_MAX: usize = 10_000;

/// What a request does to a table, a bucket, a queue or the keyspace of gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// It reads its contents or its description.
    Read,
    /// It changes its contents.
    Write,
    /// It creates, configures, empties or deletes it.
    Manage,
}

type Judge = dyn Fn(Right, &str) -> bool;

/// The user of a request.
#[derive(Clone)]
pub struct Caller {
    /// Its name.
    pub name: String,
    judge: Rc<Judge>,
    is_current: Option<Rc<dyn Fn() -> bool>>,
}

impl Caller {
    /// `judge` says whether the user has a right on a resource.
    pub fn new(name: String, judge: impl Fn(Right, &str) -> bool + 'static) -> Self {
        Self { name, judge: Rc::new(judge), is_current: None }
    }

    /// The same caller, whose credentials and rights are known to hold only while `is_current` says so.
    #[must_use]
    pub fn valid_while(self, is_current: impl Fn() -> bool + 'static) -> Self {
        Self { is_current: Some(Rc::new(is_current)), ..self }
    }

    /// Whether its credentials and rights still hold. A request must ask after it has waited for data.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.is_current.as_ref().is_none_or(|is_current| is_current())
    }

    /// The default user of a server without passwords.
    #[must_use]
    pub fn unrestricted() -> Self {
        Self::new("default".to_owned(), |_, _| true)
    }

    /// Whether it has a right on a resource, such as `dynamodb:orders` or `sqs:jobs`.
    #[must_use]
    pub fn may(&self, right: Right, resource: &str) -> bool {
        (self.judge)(right, resource)
    }
}

/// The users that may use a gateway now.
pub trait Directory {
    /// Waits until the users are known to be current. If that takes too long, the request must be refused.
    fn confirm(&self) -> LocalBoxFuture<'_, bool> {
        Box::pin(std::future::ready(true))
    }

    /// The user of every request, if the server accepts any credentials.
    fn anyone(&self) -> Option<Caller>;

    /// The secret of an access key, and its user.
    fn find(&self, key_id: &str) -> Option<(String, Caller)>;

    /// The user with this name and password.
    fn login(&self, name: &[u8], password: &[u8]) -> Option<Caller>;
}

/// The directory of a server without passwords and access keys.
pub struct Open;

impl Directory for Open {
    fn anyone(&self) -> Option<Caller> {
        Some(Caller::unrestricted())
    }

    fn find(&self, _: &str) -> Option<(String, Caller)> {
        None
    }

    fn login(&self, _: &[u8], _: &[u8]) -> Option<Caller> {
        None
    }
}

/// A parsed file of access keys. Each line has a key id, its secret and the name of a user.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct AccessKeys(BTreeMap<String, [String; 2]>);

impl AccessKeys {
    /// Parses the text of a file. Blank lines and lines that begin with `#` are ignored.
    ///
    /// # Errors
    /// The line that is wrong, and why. The message has no secret.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut keys = BTreeMap::new();
        for (line, number) in text.trim_start_matches('\u{feff}').lines().zip(1..) {
            let why = match line.split_whitespace().collect::<Vec<_>>()[..] {
                [] => continue,
                [first, ..] if first.starts_with('#') => continue,
                [id, ..]
                    if !id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) =>
                {
                    "a key id has only letters, digits, '-', '_' and '.'. Separate the three words by spaces"
                }
                [id, _, _] if keys.contains_key(id) => "this key id is in the file already",
                [_, secret, _] if secret.len() < 16 => {
                    "a secret has at least 16 characters. `openssl rand -hex 20` makes one"
                }
                [_, _, _] if keys.len() == KEYS_MAX => "the file may have at most 10,000 keys",
                [id, secret, user] => {
                    keys.insert(id.to_owned(), [secret, user].map(str::to_owned));
                    continue;
                }
                _ => "expected three words: KEY_ID SECRET USER",
            };
            return Err(format!("line {number}: {why}"));
        }
        Ok(Self(keys))
    }

    /// The secret of a key, and the name of its user.
    #[must_use]
    pub fn get(&self, key_id: &str) -> Option<&[String; 2]> {
        self.0.get(key_id)
    }

    /// All keys, each with its secret and the name of its user.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &[String; 2])> {
        self.0.iter()
    }
}

impl std::fmt::Debug for AccessKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_as_editors_save_it_and_errors_hide_secrets() {
        let keys =
            AccessKeys::parse("\u{feff}# keys\r\n\r\nAK1\t0123456789abcdef  app \r\n").expect("it is valid");
        assert_eq!(keys.get("AK1"), Some(&["0123456789abcdef", "app"].map(str::to_owned)));
        for (text, words) in [
            ("AK1,0123456789abcdef,app", "line 1: a key id"),
            ("AK1 0123456789abcdef", "three words"),
            ("AK1 01234 app", "16 characters"),
            ("AK1 0123456789abcdef a\nAK1 0123456789abcdef b", "line 2: this key id"),
        ] {
            let why = AccessKeys::parse(text).expect_err(text);
            assert!(why.contains(words) && !why.contains("01234"), "{why}");
        }
    }
}
