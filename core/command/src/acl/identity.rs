//! Whom a connection acts for.

use std::sync::Arc;

use pinion_io::planted;

use super::user::User;
use super::users::Users;

/// No user has this id.
const GATEWAY_ID: u64 = u64::MAX;

/// The user that a connection acts for, and whether the connection is authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    user: Arc<User>,
    /// It gave a password, or needed none when it came.
    proven: bool,
    authenticated: bool,
    unrestricted: bool,
}

impl Identity {
    /// That of a connection which has said nothing: it acts for the default user.
    #[must_use]
    pub fn new(users: &Users) -> Self {
        let user = users.default_user().clone();
        let proven = user.is_open() || planted::is("password-not-asked");
        Self { unrestricted: user.is_unrestricted(), user, proven, authenticated: proven }
    }

    /// That of one which has proven who it is.
    #[must_use]
    pub fn proven(user: Arc<User>) -> Self {
        Self { unrestricted: user.is_unrestricted(), user, proven: true, authenticated: true }
    }

    /// That of a gateway of this server, which checks the rights of its own clients.
    #[must_use]
    pub fn gateway() -> Self {
        Self::with_all_rights(User::new(GATEWAY_ID, b"(gateway)".to_vec()))
    }

    /// It stands for any user without restrictions. No connection has it.
    #[must_use]
    pub fn unrestricted() -> Self {
        Self::with_all_rights(User::new(GATEWAY_ID - 1, b"(unrestricted)".to_vec()))
    }

    fn with_all_rights(mut user: User) -> Self {
        for rule in ["on", "~*", "&*", "+@all"] {
            user.apply(rule.as_bytes()).expect("it is a rule");
        }
        Self::proven(Arc::new(user))
    }

    /// Whether it is that of a gateway.
    #[must_use]
    pub fn is_gateway(&self) -> bool {
        self.user.id == GATEWAY_ID
    }

    /// Its user.
    #[must_use]
    pub const fn user(&self) -> &Arc<User> {
        &self.user
    }

    /// Whether it may run commands: it has proven who it is, or the default user asks for no proof at present.
    #[inline]
    #[must_use]
    pub const fn is_authenticated(&self) -> bool {
        self.authenticated
    }

    /// Whether it has proven who it is.
    #[must_use]
    pub const fn is_proven(&self) -> bool {
        self.proven
    }

    /// Whether there is nothing to check.
    #[inline]
    #[must_use]
    pub const fn is_unrestricted(&self) -> bool {
        self.unrestricted
    }

    /// Follows a change of the users. False when its own is gone: the connection must end.
    #[must_use]
    pub fn follow(&mut self, users: &Users) -> bool {
        if self.is_gateway() {
            return true;
        }
        let now = users.now(&self.user).cloned();
        let gone = now.is_none() && !planted::is("deleted-user-stays");
        if let Some(user) = now {
            self.unrestricted = user.is_unrestricted();
            self.user = user;
        }
        self.authenticated = !gone && (self.proven || users.default_user().is_open());
        !gone
    }
}
