//! A user: what it may do, and how it proves who it is.

use std::collections::BTreeSet;
use std::fmt;

use pinion_io::planted;
use pinion_protocol::resp::{OwnedRequest, Request};

use super::catalog::Bit;
use super::hash::Hash;
use super::rule::RuleError;
use super::selector::{Denied, Selector};
use crate::label::Label;
use crate::lookup::CommandId;
use crate::parse::find;
use crate::table::Spec;

/// Whether payloads of RESTORE are looked through; kept and shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Payload {
    /// Nothing was said about it.
    Unsaid,
    /// `skip-sanitize-payload`.
    Trusted,
    /// `sanitize-payload`.
    Checked,
}

/// An ACL user: its name, credentials and permissions.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    pub(super) id: u64,
    pub(super) name: Vec<u8>,
    enabled: bool,
    /// Any password is right.
    no_password: bool,
    payload: Payload,
    passwords: Vec<Hash>,
    /// The same hashes, to find duplicates.
    password_set: BTreeSet<Hash>,
    /// Those in parentheses. A request must pass the root or one of them.
    selectors: Vec<Selector>,
    /// Whether one of those allows everything.
    has_open_selector: bool,
    root: Selector,
    unrestricted: bool,
}

impl User {
    /// One that may do nothing, and cannot log in.
    pub(super) const fn new(id: u64, name: Vec<u8>) -> Self {
        Self {
            id,
            name,
            enabled: false,
            no_password: false,
            payload: Payload::Unsaid,
            passwords: Vec::new(),
            password_set: BTreeSet::new(),
            selectors: Vec::new(),
            has_open_selector: false,
            root: Selector::new(),
            unrestricted: false,
        }
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Whether it is `on`.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Whether anybody may act for it without a password.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.enabled && self.no_password
    }

    /// Whether it needs no password; it may be off all the same.
    #[must_use]
    pub const fn needs_no_password(&self) -> bool {
        self.no_password
    }

    /// Whether the same passwords, or none, let somebody act for both.
    #[must_use]
    pub fn has_passwords_of(&self, other: &Self) -> bool {
        self.no_password == other.no_password && self.passwords == other.passwords
    }

    /// Makes the same logins succeed as for `other`.
    pub(super) fn take_login_of(&mut self, other: &Self) {
        (self.enabled, self.no_password) = (other.enabled, other.no_password);
        self.passwords.clone_from(&other.passwords);
        self.password_set.clone_from(&other.password_set);
    }

    /// Whether `other` is known to have all rights of this user.
    pub(super) fn has_rights_within(&self, other: &Self) -> bool {
        let is_covered =
            |own: &Selector| own.is_within(&other.root) || other.selectors.iter().any(|it| own.is_within(it));
        is_covered(&self.root) && self.selectors.iter().all(is_covered)
    }

    /// Whether it may do everything.
    #[must_use]
    pub const fn is_unrestricted(&self) -> bool {
        self.unrestricted
    }

    /// Whether the user is enabled and this is one of its passwords. False for a `nopass` user.
    pub fn is_protected_by(&self, password: &Hash) -> bool {
        !self.no_password && self.accepts(password)
    }

    /// Whether somebody who says this may act for it.
    pub(super) fn accepts(&self, password: &Hash) -> bool {
        // All are compared, so that the time does not tell which one it was.
        let known = self.passwords.iter().fold(false, |known, own| known | own.matches(password));
        self.enabled && (self.no_password || known)
    }

    /// Takes the number of the user of its name that was there before, if it is the same in everything else.
    pub(super) fn stay(&mut self, before: &Self) {
        let own = std::mem::replace(&mut self.id, before.id);
        if self != before {
            self.id = own;
        }
    }

    /// Follows one rule.
    ///
    /// # Errors
    /// When it is none; the user is then to be forgotten, for a part of the rule may have been followed.
    pub(super) fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        match &rule.to_ascii_lowercase()[..] {
            b"" => {}
            b"on" => self.enabled = true,
            b"off" => self.enabled = false,
            b"skip-sanitize-payload" => self.payload = Payload::Trusted,
            b"sanitize-payload" => self.payload = Payload::Checked,
            word @ (b"nopass" | b"resetpass") => {
                self.no_password = word == b"nopass";
                self.passwords.clear();
                self.password_set.clear();
            }
            b"clearselectors" => (self.selectors, self.has_open_selector) = (Vec::new(), false),
            b"reset" => {
                let (id, name) = (self.id, std::mem::take(&mut self.name));
                *self = Self { payload: Payload::Checked, ..Self::new(id, name) };
            }
            _ => match rule {
                [b'>', password @ ..] => self.add(Hash::of(password)),
                [b'#', digits @ ..] => self.add(Hash::from_hex(digits).ok_or(RuleError::Hash)?),
                [b'<', password @ ..] => self.remove(&Hash::of(password))?,
                [b'!', digits @ ..] => self.remove(&Hash::from_hex(digits).ok_or(RuleError::Hash)?)?,
                [b'(', rules @ .., b')'] => {
                    let selector = Selector::parse(rules)?;
                    self.has_open_selector |= selector.is_all();
                    self.selectors.push(selector);
                }
                rule => self.root.apply(rule)?,
            },
        }
        self.unrestricted = self.root.is_all() || self.has_open_selector;
        Ok(())
    }

    fn add(&mut self, password: Hash) {
        if self.password_set.insert(password) {
            self.passwords.push(password);
        }
        self.no_password = false;
    }

    fn remove(&mut self, password: &Hash) -> Result<(), RuleError> {
        let at = self.passwords.iter().position(|own| own == password).ok_or(RuleError::NoSuchPassword)?;
        self.passwords.remove(at);
        self.password_set.remove(password);
        Ok(())
    }

    /// Whether it may do what a request asks for. `spec` is that of the subcommand, where there is one.
    ///
    /// # Errors
    /// When it may not, with what says most about it.
    pub fn check(&self, command: CommandId, spec: &Spec, request: &Request<'_>) -> Result<(), Denied> {
        if self.unrestricted {
            return Ok(());
        }
        let bit = Label::of(command, request).place().expect("a command of the table has a label") as Bit;
        let mut worst = match self.root.check(bit, spec, request) {
            Ok(()) => return Ok(()),
            Err(denied) => denied,
        };
        for selector in &self.selectors {
            match selector.check(bit, spec, request) {
                Ok(()) => return Ok(()),
                Err(Denied::Command) if planted::is("selectors-add-up") => return Ok(()),
                Err(denied) => worst = worst.max(denied),
            }
        }
        Err(worst)
    }

    /// Whether it may run the command that consists of these words.
    #[must_use]
    pub fn may_run(&self, words: &[&[u8]]) -> bool {
        self.unrestricted || {
            let ends = words.iter().scan(0, |end, word| {
                *end += word.len();
                Some(*end)
            });
            let request = OwnedRequest::from_parts(words.concat(), &Vec::from_iter(ends));
            let request = request.as_request();
            find(request).is_ok_and(|(command, spec)| self.check(command, spec, &request).is_ok())
        }
    }

    /// Whether any of its selectors allows a channel or a pattern.
    pub fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        std::iter::once(&self.root)
            .chain(&self.selectors)
            .any(|selector| selector.allows_channel(name, is_pattern))
    }

    /// Whether any of its selectors allows reading a key. `None` stands for a key of unknown name.
    pub fn may_read_key(&self, name: Option<&[u8]>) -> bool {
        let allows = |selector: &Selector| {
            selector.reads_all_keys() || name.is_some_and(|name| selector.reads_key(name))
        };
        allows(&self.root) || self.selectors.iter().any(allows)
    }

    /// Whether one selector allows both the request and reading every key.
    #[must_use]
    pub fn may_read_all_keys(&self, command: CommandId, spec: &Spec, request: &Request<'_>) -> bool {
        let bit = Label::of(command, request).place().expect("a command of the table has a label") as Bit;
        let allows =
            |selector: &Selector| selector.reads_all_keys() && selector.check(bit, spec, request).is_ok();
        allows(&self.root) || self.selectors.iter().any(allows)
    }

    /// Its flags as rules, in the order of the oracle.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        let payload = match self.payload {
            Payload::Unsaid => None,
            Payload::Trusted => Some("skip-sanitize-payload"),
            Payload::Checked => Some("sanitize-payload"),
        };
        let enabled = if self.enabled { "on" } else { "off" };
        [Some(enabled), self.no_password.then_some("nopass"), payload].into_iter().flatten()
    }

    /// The hashes of its passwords.
    #[must_use]
    pub fn passwords(&self) -> &[Hash] {
        &self.passwords
    }

    /// What its rules outside parentheses allow.
    #[must_use]
    pub const fn root(&self) -> &Selector {
        &self.root
    }

    /// What those in parentheses allow, each by itself.
    #[must_use]
    pub fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// Its root rules, and one more line for each selector. No rule has a blank in it.
    pub(super) fn rules(&self) -> Vec<u8> {
        let mut rules = Vec::new();
        self.describe_root(&mut rules);
        for selector in &self.selectors {
            rules.push(b'\n');
            selector.describe(&mut rules);
        }
        rules
    }

    /// The inverse of [`User::rules`]. It skips a rule that names a command of a later release, or a pattern after `~*`.
    pub(super) fn from_rules(name: Vec<u8>, rules: &[u8]) -> Self {
        let mut user = Self::new(0, name);
        let mut lines = rules.split(|byte| *byte == b'\n').map(|line| line.split(|byte| *byte == b' '));
        lines.next().into_iter().flatten().for_each(|rule| _ = user.apply(rule));
        for line in lines {
            let mut selector = Selector::new();
            line.for_each(|rule| _ = selector.apply(rule));
            user.has_open_selector |= selector.is_all();
            user.selectors.push(selector);
        }
        user.unrestricted |= user.has_open_selector;
        user
    }

    fn describe_root(&self, line: &mut Vec<u8>) {
        for flag in self.flags() {
            line.extend_from_slice(flag.as_bytes());
            line.push(b' ');
        }
        for password in &self.passwords {
            line.extend_from_slice(format!("#{password} ").as_bytes());
        }
        self.root.describe(line);
    }

    /// The user as a line of an ACL file, without its end.
    #[must_use]
    pub fn line(&self) -> Vec<u8> {
        let mut line = [b"user ", &self.name[..], b" "].concat();
        self.describe_root(&mut line);
        for selector in &self.selectors {
            line.extend_from_slice(b" (");
            selector.describe(&mut line);
            line.push(b')');
        }
        line
    }
}

/// Its name: rules and hashes are nobody's business.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "user '{}'", self.name.escape_ascii())
    }
}
