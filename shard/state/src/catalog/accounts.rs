//! The users and access keys that a cluster shares, as named values in the replicated state of group 0.
//!
//! This module reads only the passwords in the values. `docs/internals/replication.md` explains the protocol.
//!
//! | invariant | why it holds |
//! |---|---|
//! | an edit is applied at most once, and only to the version it was made for | [`Accounts::apply`] |
//! | files that a running node has not seen change delete no name, and widen no rights | [`Accounts::merge`] |
//! | a revoked password returns only by a command, or by an edit of the line in force | [`Accounts::merge`] |
//! | every difference between the files and the accounts is applied or reported | [`Accounts::merge`] |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use pinion_io::planted;
use serde::{Deserialize, Serialize};

use crate::membership::members::Level;

/// The names and values together. The state is stored whole in each manifest edit of group 0.
pub const ACCOUNT_BYTES_MAX: usize = 2 << 20;
/// How long the leader of group 0 respects a node's lease on a version.
pub const ACCOUNT_LEASE_MS: u64 = 5_000;
/// An edit without an outcome is sent again after this time.
pub const EDIT_RETRY_MS: u64 = 200;
/// What an entry counts besides its name and value.
const ENTRY_BYTES: usize = 64;
/// The deleted names that are remembered.
const TOMBSTONES_MAX: usize = 4_096;
/// The earlier values of a name that are remembered below feature level 3.
const FORMER_VALUES_MAX: usize = 16;
/// The revoked passwords of a name that are remembered. After that many, any password may be a revoked one.
const REVOKED_MAX: usize = 256;
/// The edits whose outcome can be looked up.
const TICKETS_MAX: usize = 64;
/// The version that the first edit makes.
const FIRST_VERSION: u64 = 1;

/// The name of a user's entry begins with this.
pub const USER: &str = "user ";
/// The name of an access key's entry begins with this.
pub const KEY: &str = "key ";
/// The name of the default user's entry.
pub const DEFAULT_USER: &str = "user default";

/// A value with password hashes or a secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub String);

impl Secret {
    fn digest(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(self.0.as_bytes())
    }

    /// The first word of a key, or the rules of a user that begin with `#`.
    fn passwords(&self, name: &str) -> BTreeSet<&str> {
        let words = self.0.split([' ', '\n']);
        if name.starts_with(KEY) {
            words.take(1).collect()
        } else {
            words.filter(|it| it.starts_with('#')).collect()
        }
    }

    /// The digests of the passwords that `other` lacks. A collision only refuses a new password.
    fn digests_beyond(&self, other: Option<&Self>, name: &str) -> Vec<u32> {
        let others = other.map(|other| other.passwords(name)).unwrap_or_default();
        let digest = |password: &&str| xxhash_rust::xxh3::xxh3_64(password.as_bytes()) as u32;
        self.passwords(name).difference(&others).map(digest).collect()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// New values by name. `None` deletes a name.
pub type Changes = BTreeMap<String, Option<Secret>>;

/// The names that a node's files define, by their presence or their absence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// There is a `requirepass`, or a line for that user.
    pub default_user: bool,
    /// There is an ACL file.
    pub other_users: bool,
    /// There is a file of access keys.
    pub keys: bool,
}

impl Scope {
    fn covers(self, name: &str) -> bool {
        match name {
            DEFAULT_USER => self.default_user,
            _ if name.starts_with(USER) => self.other_users,
            _ => self.keys,
        }
    }
}

/// What `requirepass`, the ACL file and the file of access keys of one node say.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// The names that count.
    pub scope: Scope,
    /// By name.
    pub values: BTreeMap<String, Secret>,
}

/// What the replacement of a value does to the access that it grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It grants no new right, and accepts no new password or secret.
    Narrows,
    /// It grants no new right, but accepts a new password or secret.
    Rotates,
    /// It may grant a new right.
    Widens,
}

/// Finds the effect for a name, its old value and its new value.
pub type Compare = fn(&str, &Secret, &Secret) -> Effect;

/// A change, as group 0 logs it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Edit {
    /// The version that it was made for.
    pub base: u64,
    /// A random number by which its sender recognizes it. An edit without one changes no value, and makes no version.
    pub ticket: Option<u64>,
    /// The new values.
    pub changes: Changes,
    /// The node from whose files the changes are.
    pub source: Option<u64>,
    /// Set if the files of the source equal the result in this scope.
    pub agrees: Option<Scope>,
    /// Whether every member has stored some version.
    pub is_everywhere: bool,
}

/// What became of an edit with a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It may still be applied.
    Open,
    /// It made the version after its base.
    Applied,
    /// Another edit made that version.
    Lost,
    /// Too many versions have followed.
    Unknown,
}

/// One name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// `None` after a deletion.
    pub value: Option<Secret>,
    /// The version that created or replaced it. Connections from before that are closed.
    pub created: u64,
    /// The version that last changed it.
    pub changed: u64,
    /// The node from whose files that change was.
    source: Option<u64>,
    /// The digests of the values that were replaced below feature level 3, newest first. Their passwords are unknown.
    former: Vec<u64>,
    /// The digests of the passwords that it has lost since that level.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    revoked: Vec<u32>,
}

impl Entry {
    /// Remembers what the name loses by getting `value`.
    fn note_replacement(&mut self, name: &str, value: Option<&Secret>, level: Level) {
        let Some(old) = &self.value else { return };
        if level < Level::RELEASE_0_4 {
            self.former.insert(0, old.digest());
            self.former.truncate(FORMER_VALUES_MAX);
            return;
        }
        for digest in old.digests_beyond(value, name) {
            if self.revoked.len() < REVOKED_MAX && !self.revoked.contains(&digest) {
                self.revoked.push(digest);
            }
        }
    }

    /// Whether a password that `value` adds may have been revoked.
    fn may_have_revoked(&self, name: &str, value: &Secret) -> bool {
        !self.former.is_empty()
            || self.revoked.len() == REVOKED_MAX
            || value.digests_beyond(self.value.as_ref(), name).iter().any(|it| self.revoked.contains(it))
    }
}

/// One version of the shared users and keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accounts {
    /// 0 before the first edit.
    pub version: u64,
    /// Whether every member knows that the users are shared, and therefore serves only under a lease.
    pub is_everywhere: bool,
    entries: BTreeMap<String, Entry>,
    /// Whether a tombstone was dropped.
    has_forgotten: bool,
    /// The tickets of the latest versions, newest first.
    tickets: VecDeque<u64>,
    /// By node: the last version that its files are known to have equalled.
    agreed: BTreeMap<u64, (u64, Scope)>,
}

impl Accounts {
    /// The value of an existing name.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<&Secret> {
        self.entries.get(name)?.value.as_ref()
    }

    /// The existing entries whose names begin with `prefix`, without that prefix.
    pub fn with_prefix(&self, prefix: &'static str) -> impl Iterator<Item = (&str, &Entry)> {
        let entries = self.entries.range(prefix.to_owned()..);
        let entries = entries.map_while(move |(name, entry)| Some((name.strip_prefix(prefix)?, entry)));
        entries.filter(|(_, entry)| entry.value.is_some())
    }

    /// Whether the result of these changes stays within [`ACCOUNT_BYTES_MAX`].
    #[must_use]
    pub fn has_room_for(&self, changes: &Changes) -> bool {
        let kept = self.entries.iter().filter(|(name, _)| !changes.contains_key(*name));
        let all = kept.map(|(name, entry)| (name, &entry.value)).chain(changes);
        let bytes = all.filter_map(|(name, value)| Some(ENTRY_BYTES + name.len() + value.as_ref()?.0.len()));
        bytes.sum::<usize>() <= ACCOUNT_BYTES_MAX
    }

    /// Whether [`Accounts::apply`] would change anything.
    #[must_use]
    pub fn accepts(&self, edit: &Edit) -> bool {
        if edit.ticket.is_some() {
            return edit.base == self.version;
        }
        let is_news = |(node, scope)| {
            self.agreed.get(&node).is_none_or(|known| known.0 <= edit.base && *known != (edit.base, scope))
        };
        let has_base = (FIRST_VERSION..=self.version).contains(&edit.base);
        has_base
            && (edit.is_everywhere && !self.is_everywhere
                || edit.source.zip(edit.agrees).is_some_and(is_news))
    }

    /// Applies an edit that was logged at this feature level, unless it is outdated.
    pub fn apply(&mut self, edit: Edit, level: Level) {
        if !self.accepts(&edit) {
            return;
        }
        let mut result = edit.base;
        if let Some(ticket) = edit.ticket {
            self.version += 1;
            result = self.version;
            self.tickets.push_front(ticket);
            self.tickets.truncate(TICKETS_MAX);
            edit.changes.into_iter().for_each(|(name, value)| self.set(name, value, edit.source, level));
            self.drop_tombstones();
        }
        self.is_everywhere |= edit.is_everywhere;
        if let Some((node, scope)) = edit.source.zip(edit.agrees) {
            self.agreed.insert(node, (result, scope));
        }
    }

    fn set(&mut self, name: String, value: Option<Secret>, source: Option<u64>, level: Level) {
        if self.value(&name) != value.as_ref() {
            // As in Redis, a file replaces a user, and a command changes it.
            let is_replaced = source.is_some() && name != DEFAULT_USER;
            let old = self.entries.get(&name).filter(|old| old.value.is_some() && !is_replaced);
            let created = old.map_or(self.version, |old| old.created);
            let mut entry = self.entries.remove(&name).unwrap_or_default();
            entry.note_replacement(&name, value.as_ref(), level);
            self.entries.insert(name, Entry { value, created, changed: self.version, source, ..entry });
        }
    }

    fn drop_tombstones(&mut self) {
        loop {
            let tombstones = || self.entries.iter().filter(|(_, entry)| entry.value.is_none());
            let bytes: usize = tombstones().map(|(name, _)| name.len()).sum();
            let is_over = tombstones().count() > TOMBSTONES_MAX || bytes > ACCOUNT_BYTES_MAX;
            let Some(oldest) = tombstones().map(|(_, entry)| entry.changed).min().filter(|_| is_over) else {
                return;
            };
            self.has_forgotten = true;
            self.entries.retain(|_, entry| entry.value.is_some() || entry.changed > oldest);
        }
    }

    /// Forgets the files of former members.
    pub(crate) fn retain_nodes(&mut self, is_member: impl Fn(u64) -> bool) {
        self.agreed.retain(|node, _| is_member(*node));
    }

    /// What became of the edit with this base and ticket.
    #[must_use]
    pub fn outcome(&self, base: u64, ticket: u64) -> Outcome {
        let Some(age) = self.version.checked_sub(base + 1) else { return Outcome::Open };
        match self.tickets.get(age as usize) {
            Some(known) if *known == ticket => Outcome::Applied,
            Some(_) => Outcome::Lost,
            None => Outcome::Unknown,
        }
    }

    /// The changes that make the names in the scope of `files` equal to them.
    #[must_use]
    pub fn differences(&self, files: &Files) -> Changes {
        let mut changes = Changes::new();
        for name in self.entries.keys().chain(files.values.keys()).filter(|name| files.scope.covers(name)) {
            if self.value(name) != files.values.get(name) {
                changes.insert(name.clone(), files.values.get(name).cloned());
            }
        }
        changes
    }

    /// Divides the [differences](Accounts::differences) into the changes to make, and the names to report as refused.
    ///
    /// `before` is what the files of `node` said when its running process last imported them. At a start it equals
    /// `files`, because the node cannot tell an edit from an old copy.
    ///
    /// | the name in the files | is applied if |
    /// |---|---|
    /// | was removed since `before` | always |
    /// | was edited since `before` | the cluster still has the value of `before`, or the new value is harmless |
    /// | is as in `before` | the value is harmless, and no one else has changed the name since the files last agreed |
    #[must_use]
    pub fn merge(
        &self,
        node: u64,
        before: &Files,
        files: &Files,
        compare: Compare,
    ) -> (Changes, Vec<String>) {
        let agreed = match self.agreed.get(&node) {
            Some(&(version, scope)) if scope == files.scope => version,
            // The node had no opinion on some names, so the agreement says nothing about them.
            Some(_) => FIRST_VERSION,
            None => 0,
        };
        let is_refused = |name: &String, value: &mut Option<Secret>| {
            let (value, earlier) = (value.as_ref(), before.values.get(name));
            let is_harmless = || value.is_some_and(|value| self.is_harmless(name, value, compare));
            let is_applied = if value == earlier {
                let is_own = |entry: &Entry| entry.changed <= agreed || entry.source == Some(node);
                self.entries.get(name).map_or(agreed > 0, is_own) && is_harmless()
            } else {
                value.is_none() || self.value(name) == earlier || is_harmless()
            };
            !is_applied && !planted::is("outdated-files-imported")
        };
        let mut changes = self.differences(files);
        let refused = changes.extract_if(.., is_refused).map(|(name, _)| name).collect();
        (changes, refused)
    }

    /// Whether this value gives no access back, even if it comes from an old copy of a file.
    fn is_harmless(&self, name: &str, value: &Secret, compare: Compare) -> bool {
        let Some(entry) = self.entries.get(name) else { return !self.has_forgotten };
        entry.value.as_ref().is_some_and(|current| match compare(name, current, value) {
            Effect::Narrows => true,
            Effect::Rotates => !self.has_forgotten && !entry.may_have_revoked(name, value),
            Effect::Widens => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: Scope = Scope { default_user: true, other_users: true, keys: true };

    /// From words such as `a=1`. A lone name is a deletion.
    fn changes(words: &str) -> Changes {
        let change = |word: &str| match word.split_once('=') {
            Some((name, value)) => {
                (format!("{USER}{name}"), Some(Secret(format!("{} #{}", &value[..1], &value[1..]))))
            }
            None => (format!("{USER}{word}"), None),
        };
        words.split_whitespace().map(change).collect()
    }

    fn command(accounts: &mut Accounts, words: &str) {
        let (base, ticket) = (accounts.version, Some(accounts.version));
        accounts.apply(Edit { base, ticket, changes: changes(words), ..Edit::default() }, Level::OWN);
    }

    /// A value is a digit for the rights, and then a password.
    fn compare(_: &str, old: &Secret, new: &Secret) -> Effect {
        match (old.0.split_at(1), new.0.split_at(1)) {
            (old, new) if new.0 > old.0 => Effect::Widens,
            (old, new) if new.1 != old.1 => Effect::Rotates,
            _ => Effect::Narrows,
        }
    }

    fn files(scope: Scope, words: &str) -> Files {
        let values = changes(words).into_iter().map(|(name, value)| (name, value.expect("it has a value")));
        Files { scope, values: values.collect() }
    }

    /// Starts a node with these files, and returns the users.
    fn start(accounts: &mut Accounts, node: u64, scope: Scope, words: &str) -> String {
        import(accounts, node, &files(scope, words), &files(scope, words))
    }

    fn reload(accounts: &mut Accounts, node: u64, before: &str, after: &str) -> String {
        import(accounts, node, &files(ALL, before), &files(ALL, after))
    }

    fn import(accounts: &mut Accounts, node: u64, before: &Files, files: &Files) -> String {
        let ((changes, outdated), scope) = (accounts.merge(node, before, files, compare), files.scope);
        let (ticket, agrees) = ((!changes.is_empty()).then_some(0), outdated.is_empty().then_some(scope));
        let (base, source) = (accounts.version, Some(node));
        accounts.apply(Edit { base, ticket, changes, source, agrees, ..Edit::default() }, Level::OWN);
        let shown = |(name, entry): (&str, &Entry)| {
            format!("{name}={}", entry.value.as_ref().expect("it exists").0.replace(" #", ""))
        };
        Vec::from_iter(accounts.with_prefix(USER).map(shown)).join(" ")
    }

    fn founded(words: &str) -> Accounts {
        let mut accounts = Accounts::default();
        command(&mut accounts, words);
        (1..=2).for_each(|node| assert_eq!(start(&mut accounts, node, ALL, words), words));
        accounts
    }

    #[test]
    fn edits_of_files_take_effect_node_by_node() {
        let mut accounts = founded("a=1 b=1");
        for (before, after) in [("a=1 b=1", "a=2 c=1"), ("a=2 c=1", "a=1 b=1")] {
            assert_eq!(reload(&mut accounts, 1, before, after), after);
            assert_eq!(reload(&mut accounts, 2, before, before), after);
            assert_eq!(reload(&mut accounts, 2, before, after), after);
        }
    }

    #[test]
    fn an_edit_overrides_a_command_unless_it_gives_access_back() {
        let mut accounts = founded("a=5x b=5x c=5x d=5x e=5x");
        command(&mut accounts, "a=6x b=3x c d=5y e=6x f=1");
        let users = reload(&mut accounts, 1, "a=5x b=5x c=5x d=5x e=5x", "a=4z b=4x c=4x d=5x");
        assert_eq!(users, "a=4z b=3x d=5y f=1");
    }

    #[test]
    fn a_start_adds_narrows_and_rotates_but_never_deletes_or_widens() {
        let mut accounts = founded("a=1 b=1 c=1x d=1");
        assert_eq!(reload(&mut accounts, 1, "a=1 b=1 c=1x d=1", "a=2 b=1 c=1x d=1"), "a=2 b=1 c=1x d=1");
        assert_eq!(start(&mut accounts, 1, ALL, "a=1 b=2 c=1y e=1"), "a=1 b=1 c=1y d=1 e=1");
        assert_eq!(start(&mut accounts, 1, ALL, "a=2 c=1x"), "a=1 b=1 c=1y d=1 e=1");
    }

    #[test]
    fn a_file_from_an_old_copy_restores_nothing() {
        let mut accounts = founded("a=1 b=1x");
        command(&mut accounts, "a b=1y");
        assert_eq!(start(&mut accounts, 1, ALL, "b=1y"), "b=1y");
        assert_eq!(start(&mut accounts, 1, ALL, "a=1 b=1x"), "b=1y");
    }

    #[test]
    fn a_start_takes_no_password_if_the_revoked_ones_are_not_all_known() {
        let mut accounts = founded("a=5x b=5x c=5x");
        let edit = Edit { base: 1, ticket: Some(1), changes: changes("a=5y"), ..Edit::default() };
        accounts.apply(edit, Level::RELEASE_0_3);
        (0..=REVOKED_MAX).for_each(|number| command(&mut accounts, &format!("b=5p{number}")));
        command(&mut accounts, "b=5y c=5y");
        assert_eq!(start(&mut accounts, 1, ALL, "a=5y b=5y c=5y"), "a=5y b=5y c=5y");
        assert_eq!(start(&mut accounts, 1, ALL, "a=4x b=4p256 c=4x"), "a=5y b=5y c=5y");
        assert_eq!(start(&mut accounts, 1, ALL, "a=4y b=4y c=4z"), "a=4y b=4y c=4z");
        assert_eq!(reload(&mut accounts, 1, "a=4y b=4y c=4z", "a=4z b=4z c=4z"), "a=4z b=4z c=4z");
    }

    #[test]
    fn the_first_file_of_a_node_deletes_nothing() {
        let mut accounts = founded("a=1");
        assert_eq!(start(&mut accounts, 1, Scope::default(), ""), "a=1");
        assert_eq!(start(&mut accounts, 1, ALL, "b=1"), "a=1 b=1");
    }

    #[test]
    fn a_start_never_undoes_a_later_change() {
        let mut accounts = founded("a=1 b=1");
        command(&mut accounts, "a");
        assert_eq!(start(&mut accounts, 1, ALL, "a=1 b=1x c=1"), "b=1x c=1");
        assert_eq!(start(&mut accounts, 1, ALL, "a=0 b=1y c=1"), "b=1y c=1");
        command(&mut accounts, "c b=1");
        assert_eq!(start(&mut accounts, 2, ALL, "a=0 b=0 c=1"), "b=1");
        assert_eq!(start(&mut accounts, 3, ALL, "a=1 d=1"), "b=1", "a new member changes nothing");
        assert_eq!(start(&mut accounts, 2, Scope::default(), ""), "b=1");
        assert_eq!(start(&mut accounts, 2, ALL, "a=1 b=0 c=1"), "b=1", "its files were missing once");
    }

    #[test]
    fn a_user_stays_deleted_after_its_tombstone_is_dropped() {
        let mut accounts = founded("a=1 b=1");
        command(&mut accounts, "a");
        let names = Vec::from_iter((0..TOMBSTONES_MAX).map(|number| format!("u{number}")));
        command(&mut accounts, &format!("{}=1", names.join("=1 ")));
        command(&mut accounts, &names.join(" "));
        assert_eq!((accounts.entries.get("user a"), accounts.entries.len()), (None, TOMBSTONES_MAX + 1));
        assert_eq!(start(&mut accounts, 1, ALL, "a=1 b=1"), "b=1");
    }

    #[test]
    fn an_edit_applies_once_and_its_sender_learns_the_outcome() {
        let mut accounts = founded("a=1");
        let edit = Edit { base: 1, ticket: Some(77), changes: changes("a=2"), ..Edit::default() };
        assert_eq!(accounts.outcome(1, 77), Outcome::Open);
        accounts.apply(edit.clone(), Level::OWN);
        command(&mut accounts, "a");
        accounts.apply(edit, Level::OWN);
        assert_eq!((accounts.version, accounts.value("user a")), (3, None));
        assert_eq!([77, 78].map(|ticket| accounts.outcome(1, ticket)), [Outcome::Applied, Outcome::Lost]);
        (0..TICKETS_MAX).for_each(|_| command(&mut accounts, ""));
        assert_eq!(accounts.outcome(1, 77), Outcome::Unknown);
    }

    #[test]
    fn the_size_limit_admits_a_replacement() {
        let half = "x".repeat(ACCOUNT_BYTES_MAX / 2);
        let accounts = founded(&format!("a={half}"));
        assert!(!accounts.has_room_for(&changes(&format!("b={half}"))));
        assert!(accounts.has_room_for(&changes(&format!("a b={half}"))));
    }
}
