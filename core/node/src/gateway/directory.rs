//! Maps the access keys and the rights of gateways to ACL users.

use std::sync::Arc;

use pinion_command::acl::{User, Users};
use pinion_command::mesh::publish::Published;
use pinion_command::protocol::resp::OwnedRequest;
use pinion_gateway::access::{AccessKeys, Caller, Directory, Right};

#[derive(Clone)]
pub(super) struct Accounts {
    pub users: Published<Users>,
    pub access_keys: Published<Option<AccessKeys>>,
}

/// A user has a right on a resource if it may run this command on a key with the resource's name.
const fn command_of(right: Right) -> &'static str {
    match right {
        Right::Read => "GET",
        Right::Write => "SET",
        Right::Manage => "RESTORE",
    }
}

fn caller(user: Arc<User>) -> Caller {
    Caller::new(String::from_utf8_lossy(user.name()).into_owned(), move |right, resource| {
        user.is_unrestricted() || {
            let name = command_of(right);
            let (bytes, end) = ([name, resource].concat().into_bytes(), name.len() + resource.len());
            // The third word is an empty value.
            let request = OwnedRequest::from_parts(bytes, &[name.len(), end, end]);
            let request = request.as_request();
            pinion_command::command::find(request)
                .is_ok_and(|(command, spec)| user.check(command, spec, &request).is_ok())
        }
    })
}

impl Directory for Accounts {
    fn anyone(&self) -> Option<Caller> {
        let user = self.users.newest().default_user().clone();
        (self.access_keys.newest().is_none() && user.is_open()).then(|| caller(user))
    }

    fn find(&self, key_id: &str) -> Option<(String, Caller)> {
        let [secret, name] = Option::as_ref(&self.access_keys.newest())?.get(key_id)?.clone();
        let user = self.users.newest().get(name.as_bytes()).filter(|user| user.is_enabled())?.clone();
        Some((secret, caller(user)))
    }

    fn login(&self, name: &[u8], password: &[u8]) -> Option<Caller> {
        // A user without a password would open a port that only access keys were meant to open.
        let user = self.users.newest().authenticate(name, password)?.clone();
        (!user.needs_no_password() || self.access_keys.newest().is_none()).then(|| caller(user))
    }
}
