//! The access control state of one core.

use pinion_io::planted;
use pinion_mesh::publish::Seen;

use super::{Log, Passwords, Users};

/// One core's snapshot of the users, its ACL log and its password generator.
pub struct Access {
    /// The users as of this turn.
    pub users: Seen<Users>,
    /// The entries of ACL LOG.
    pub denied: Log,
    /// The generator behind ACL GENPASS.
    pub passwords: Passwords,
    /// The `protected-mode` setting.
    protected: bool,
}

impl Access {
    pub fn new(users: Seen<Users>, passwords: Passwords, protected: bool) -> Self {
        Self { users, denied: Log::default(), passwords, protected }
    }

    /// Whether protected mode is in force, because the default user needs no password.
    pub fn rejects_remote_clients(&self) -> bool {
        self.protected && self.users.default_user().is_open() && !planted::is("strangers-let-in")
    }
}
