//! All users, as one snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::file::{self, FileError};
use super::hash::Hash;
use super::rule::{RulesError, joined};
use super::user::User;

/// The name of the user that a connection acts for before it says otherwise. It cannot be deleted.
pub const DEFAULT: &[u8] = b"default";

/// A snapshot of all ACL users, by name.
#[derive(Clone, Debug)]
pub struct Users {
    by_name: BTreeMap<Vec<u8>, Arc<User>>,
    default: Arc<User>,
    /// Numbers below were given to users.
    next_id: u64,
    shared_version: u64,
}

impl Users {
    /// The default user alone, which may do everything; with a password it must be given.
    #[must_use]
    pub fn new(password: Option<&[u8]>) -> Self {
        let mut user = User::new(0, DEFAULT.to_vec());
        for rule in ["on", "nopass", "~*", "&*", "+@all"] {
            user.apply(rule.as_bytes()).expect("it is a rule");
        }
        let default = Arc::new(user);
        let by_name = BTreeMap::from([(DEFAULT.to_vec(), default.clone())]);
        Self { by_name, default, next_id: 1, shared_version: 0 }.with_password(password)
    }

    /// The user of a connection that has not said who it is.
    #[must_use]
    pub const fn default_user(&self) -> &Arc<User> {
        &self.default
    }

    /// The version of the cluster's accounts that these users are, or 0 if they are the node's own.
    #[must_use]
    pub const fn shared_version(&self) -> u64 {
        self.shared_version
    }

    /// Other users in the place of these. Each comes with whether it keeps the connections of its namesake.
    pub(super) fn replaced(&self, shared_version: u64, all: impl Iterator<Item = (Arc<User>, bool)>) -> Self {
        let by_name = BTreeMap::from([(DEFAULT.to_vec(), self.default.clone())]);
        let mut users =
            Self { by_name, default: self.default.clone(), next_id: self.next_id, shared_version };
        for (mut user, continues) in all {
            let id =
                self.get(&user.name).filter(|_| continues).map_or_else(|| users.fresh(b"").id, |old| old.id);
            if user.id != id {
                Arc::make_mut(&mut user).id = id;
            }
            users.put(user);
        }
        users
    }

    /// The user of this name.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// All of them, in the order of their names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &User> {
        self.by_name.values().map(|user| &**user)
    }

    /// What became of a user; `None` if it was deleted, whoever has its name now.
    #[must_use]
    pub fn now(&self, user: &User) -> Option<&Arc<User>> {
        self.get(&user.name).filter(|now| now.id == user.id)
    }

    /// The user of this name, if this is its password.
    #[must_use]
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<&Arc<User>> {
        // Hashed in any case: the time does not tell whether there is such a user.
        let password = Hash::of(password);
        self.get(name).filter(|user| user.accepts(&password))
    }

    /// Whether the default user needs a password, and takes this one.
    #[must_use]
    pub fn require(&self, password: &[u8]) -> bool {
        !self.default.is_open() && self.authenticate(DEFAULT, password).is_some()
    }

    fn put(&mut self, user: impl Into<Arc<User>>) {
        let user: Arc<User> = user.into();
        if user.name == DEFAULT {
            self.default = user.clone();
        }
        self.by_name.insert(user.name.clone(), user);
    }

    /// A user that is not there yet.
    fn fresh(&mut self, name: &[u8]) -> User {
        let user = User::new(self.next_id, name.to_vec());
        self.next_id += 1;
        user
    }

    /// The users after these rules were followed for one of them, which is made if it is not there.
    ///
    /// # Errors
    /// When one of the rules is none.
    pub fn with<'a>(
        &self,
        name: &[u8],
        rules: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<Self, RulesError> {
        let mut users = self.clone();
        let mut user = self.get(name).map_or_else(|| users.fresh(name), |user| User::clone(user));
        for rule in joined(rules)? {
            user.apply(&rule).map_err(|error| RulesError::Rule(rule, error))?;
        }
        users.put(user);
        Ok(users)
    }

    /// The users without these, and how many went. The default user stays.
    #[must_use]
    pub fn without<'a>(&self, names: impl IntoIterator<Item = &'a [u8]>) -> (Self, usize) {
        let mut users = self.clone();
        let gone =
            names.into_iter().filter(|&name| name != DEFAULT && users.by_name.remove(name).is_some()).count();
        (users, gone)
    }

    /// The users after the only password of the default user was set (`requirepass`); `None`: it needs none.
    #[must_use]
    pub fn with_password(&self, password: Option<&[u8]>) -> Self {
        let rule = password.map_or_else(|| b"nopass".to_vec(), |password| [b">", password].concat());
        self.with(DEFAULT, [&b"resetpass"[..], &rule]).expect("they are rules")
    }

    /// The users of an ACL file in the place of these. Without a line for it the default user is as `password` makes it, and
    /// without that as it is. Users that are what they were keep their connections.
    ///
    /// # Errors
    /// When a line is none of a user.
    pub fn loaded(&self, text: &[u8], password: Option<&[u8]>) -> Result<Self, FileError> {
        let mut users = Self { next_id: self.next_id, ..Self::new(password) };
        if password.is_none() {
            users.put(User::clone(&self.default));
        }
        for (name, rules) in file::parse(text)? {
            let mut user = if name == DEFAULT { User::new(0, name.clone()) } else { users.fresh(&name) };
            for rule in &rules {
                user.apply(rule).expect("the file was looked through");
            }
            if let Some(before) = self.get(&name) {
                user.stay(before);
            }
            users.put(user);
        }
        Ok(users)
    }

    /// All users as an ACL file.
    #[must_use]
    pub fn text(&self) -> Vec<u8> {
        // An empty name cannot be seen in a line: the first rule would be taken for it.
        let named = self.iter().filter(|user| !user.name().is_empty());
        named.flat_map(|user| [&user.line()[..], b"\n"].concat()).collect()
    }
}

impl Default for Users {
    fn default() -> Self {
        Self::new(None)
    }
}
