//! Converts users and access keys to and from the accounts that a cluster shares
//! (`pinion_shard::cluster_view::accounts`).
//!
//! The value of a user is its root rules, and one more line per selector. The value of a key is its secret and the
//! name of its user. Names and rules may hold any bytes, so each byte is stored as the character with its number.

use std::collections::BTreeMap;

use pinion_gateway::access::AccessKeys;
use pinion_state::catalog::accounts::{
    Accounts, Changes, DEFAULT_USER, Effect, Files, KEY, Scope, Secret, USER,
};

use super::hash::Hash;
use super::user::User;
use super::users::{DEFAULT, Users};

fn text_of(bytes: &[u8]) -> String {
    bytes.iter().map(|&byte| char::from(byte)).collect()
}

fn bytes_of(text: &str) -> Vec<u8> {
    text.chars().map(|character| character as u8).collect()
}

/// The name of a user's entry.
#[must_use]
pub fn entry_name(user: &[u8]) -> String {
    format!("{USER}{}", text_of(user))
}

/// The value of a user's entry.
#[must_use]
pub fn entry_value(user: &User) -> Secret {
    Secret(text_of(&user.rules()))
}

/// The users of `accounts`, which replace those in force.
///
/// A user keeps its connections unless it was deleted in between. If the node has had no lease, a login may have
/// used a revoked password. A user whose credentials have changed then loses its connections too.
///
/// If the cluster's default user needs no password, it gets the login that the node's `files` demand.
#[must_use]
pub fn install(users: &Users, accounts: &Accounts, files: &Files, has_lease: bool) -> Users {
    let known = users.shared_version();
    let entries = accounts.with_prefix(USER).filter_map(|(name, entry)| {
        let name = bytes_of(name);
        let old = users.get(&name);
        if let Some(old) = old.filter(|_| entry.changed <= known && name != DEFAULT) {
            return Some((old.clone(), true));
        }
        let mut new = User::from_rules(name, &bytes_of(&entry.value.as_ref()?.0));
        if new.name() == DEFAULT && new.is_open() {
            new.take_login_of(&own_default_user(files));
        }
        let continues = old.is_some_and(|old| {
            let has_same_login = old.has_passwords_of(&new) && old.is_enabled() == new.is_enabled();
            let was_current = has_lease && known > 0 || pinion_io::planted::is("stale-login-kept");
            (known == 0 || entry.created <= known) && (was_current || has_same_login)
        });
        Some((new.into(), continues))
    });
    users.replaced(accounts.version, entries)
}

/// The default user as a node's own settings define it.
#[must_use]
pub fn own_default_user(files: &Files) -> User {
    match files.values.get(DEFAULT_USER) {
        Some(value) => User::from_rules(DEFAULT.to_vec(), &bytes_of(&value.0)),
        None => User::clone(Users::default().default_user()),
    }
}

/// What the replacement of a user's or a key's value does to the access that it grants.
#[must_use]
pub fn compare(name: &str, old: &Secret, new: &Secret) -> Effect {
    if name.starts_with(KEY) {
        let [old, new] = [old, new].map(|value| value.0.split_once(' ').map(|(_, user)| user));
        return if old == new { Effect::Rotates } else { Effect::Widens };
    }
    let [old, new] = [old, new].map(|value| User::from_rules(Vec::new(), &bytes_of(&value.0)));
    let opens = new.is_enabled() && !old.is_enabled() || new.needs_no_password() && !old.needs_no_password();
    if opens || !new.has_rights_within(&old) {
        Effect::Widens
    } else if old.needs_no_password() || new.passwords().iter().all(|it| old.passwords().contains(it)) {
        Effect::Narrows
    } else {
        Effect::Rotates
    }
}

/// Whether a valid ACL file has a line for the default user.
#[must_use]
pub fn defines_default_user(text: &[u8]) -> bool {
    super::file::parse(text).is_ok_and(|lines| lines.iter().any(|(name, _)| name == DEFAULT))
}

/// The entries of a node's files. `users` is the result of its ACL file and its `requirepass` alone.
#[must_use]
pub fn files(users: &Users, scope: Scope, keys: Option<&AccessKeys>) -> Files {
    let mut values = BTreeMap::new();
    for user in users.iter() {
        values.insert(entry_name(user.name()), entry_value(user));
    }
    for (id, [secret, user]) in keys.iter().flat_map(|keys| keys.iter()) {
        values.insert(format!("{KEY}{id}"), Secret(format!("{secret} {user}")));
    }
    Files { scope, values }
}

/// The first accounts of a cluster: the users in force on this node, and the keys of its files.
#[must_use]
pub fn first_accounts(users: &Users, files: &Files) -> Changes {
    let mut changes = Changes::new();
    for user in users.iter() {
        changes.insert(entry_name(user.name()), Some(entry_value(user)));
    }
    for (name, value) in files.values.iter().filter(|(name, _)| name.starts_with(KEY)) {
        changes.insert(name.clone(), Some(value.clone()));
    }
    changes
}

/// Nodes have the same digest if they would share the same first accounts.
#[must_use]
pub fn digest(changes: &Changes) -> String {
    Hash::of(&serde_json::to_vec(changes).expect("it is text")).to_string()
}

/// The secret of a shared access key, and the name of its user.
#[must_use]
pub fn find_key(accounts: &Accounts, id: &str) -> Option<[String; 2]> {
    let (secret, user) = accounts.value(&format!("{KEY}{id}"))?.0.split_once(' ')?;
    Some([secret, user].map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use pinion_state::catalog::accounts::Edit;
    use pinion_state::members::Level;

    use super::*;

    fn with(users: &Users, name: &[u8], rules: &[u8]) -> Users {
        users.with(name, rules.split(|byte| *byte == b',')).expect("they are rules")
    }

    fn share(accounts: &mut Accounts, changes: Changes) {
        accounts
            .apply(Edit { base: accounts.version, ticket: Some(1), changes, ..Edit::default() }, Level::OWN);
    }

    #[test]
    fn users_that_no_file_could_hold_arrive_unchanged() {
        let mut users = Users::new(Some(b"secret"));
        for (name, rules) in [
            (&b""[..], &b"on,nopass,sanitize-payload,+@read,-get,+select|0,~,%R~a),&b"[..]),
            (b"\xff\xfe", b">a,>b,~\xc3(,(+set ~x) %W~y) allchannels),(+get ~#)"),
        ] {
            users = with(&users, name, rules);
        }
        let mut accounts = Accounts::default();
        share(&mut accounts, first_accounts(&users, &Files::default()));
        let lines = |users: &Users| Vec::from_iter(users.iter().map(User::line));
        assert_eq!(lines(&install(&Users::default(), &accounts, &Files::default(), false)), lines(&users));
    }

    #[test]
    fn only_a_change_that_grants_nothing_counts_as_narrowing() {
        let old = with(&Users::default(), b"app", b"on,>a,>b,~x*,%R~y,&news,+@read,+select|0,(+set ~z)");
        let value = |users: &Users| entry_value(users.get(b"app").expect("it exists"));
        for (rules, effect) in [
            (
                &["off", "<a", "-get", "resetkeys,%W~x*", "resetchannels", "clearselectors"][..],
                Effect::Narrows,
            ),
            (&[">c", "resetpass,>c,-get"], Effect::Rotates),
            (&["nopass", "+set", "~y", "allkeys", "&*", "+select|1", "(+set ~x*)"], Effect::Widens),
        ] {
            for rules in rules {
                let new = with(&old, b"app", rules.as_bytes());
                assert_eq!(compare("user app", &value(&old), &value(&new)), effect, "{rules}");
            }
        }
        assert_eq!(compare("user app", &value(&with(&old, b"app", b"off")), &value(&old)), Effect::Widens);
        let key = |new: &str| compare("key K", &Secret("one app".to_owned()), &Secret(new.to_owned()));
        assert_eq!(["two app", "one admin"].map(key), [Effect::Rotates, Effect::Widens]);
    }

    #[test]
    fn a_user_keeps_its_connections_unless_it_was_deleted_or_its_login_is_in_doubt() {
        let change = |rules: &[u8]| {
            let user = with(&Users::default(), b"app", rules).get(b"app").cloned();
            Changes::from([(
                entry_name(b"app"),
                user.filter(|_| !rules.is_empty()).map(|it| entry_value(&it)),
            )])
        };
        let cases: [(&[&[u8]], bool, bool); 5] = [
            (&[b"on,>old,+get"], false, true),
            (&[b"on,>new"], true, true),
            (&[b"on,>new"], false, false),
            (&[b"off,>old"], false, false),
            (&[b"", b"on,>old"], true, false),
        ];
        for (edits, has_lease, stays) in cases {
            let mut accounts = Accounts::default();
            share(
                &mut accounts,
                first_accounts(&with(&Users::default(), b"app", b"on,>old"), &Files::default()),
            );
            let before = install(&Users::default(), &accounts, &Files::default(), false);
            edits.iter().for_each(|rules| share(&mut accounts, change(rules)));
            let after = install(&before, &accounts, &Files::default(), has_lease);
            assert_eq!(after.now(before.get(b"app").expect("it exists")).is_some(), stays, "{edits:?}");
            assert!(after.now(before.default_user()).is_some());
        }
    }
}
