//! Maps the access keys and the rights of gateways to ACL users.

use std::sync::Arc;
use std::time::Duration;

use pinion_command::acl::{User, Users, shared};
use pinion_config::Live;
use pinion_gateway::access::{AccessKeys, Caller, Directory, Right};
use pinion_mesh::publish::Published;
use pinion_runtime::linux::Siblings;
use pinion_shard::cluster_view::ClusterView;
use pinion_state::catalog::accounts::KEY;

use super::host::Boxed;

/// A request that waits for the node's lease on its users looks this often.
const POLL: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub(super) struct Accounts {
    pub users: Published<Users>,
    /// Those of the node's file. They count only until the cluster shares its own.
    pub access_keys: Published<Option<AccessKeys>>,
    pub cluster_view: Arc<ClusterView>,
    pub cores: Arc<Siblings>,
    pub live: Published<Live>,
}

impl Accounts {
    fn has_keys(&self) -> bool {
        self.access_keys.newest().is_some()
            || self.cluster_view.accounts.get().is_some_and(|shared| shared.with_prefix(KEY).next().is_some())
    }

    /// Returns a test that holds until the users or the keys change, or the lease ends. Call it before reading them.
    fn unchanged(&self) -> impl Fn() -> bool + use<> {
        let (this, users, keys) = (self.clone(), self.users.newest(), self.access_keys.newest());
        move || {
            this.cores.now() < this.cluster_view.accounts.lease_end()
                && Arc::ptr_eq(&users, &this.users.newest())
                && Arc::ptr_eq(&keys, &this.access_keys.newest())
        }
    }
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
        user.may_run(&[command_of(right).as_bytes(), resource.as_bytes(), b""])
    })
}

impl Directory for Accounts {
    fn confirm(&self) -> Boxed<'_, bool> {
        Box::pin(async {
            let begun = self.cores.now();
            while self.cluster_view.accounts.lease_end() <= begun {
                if begun.plus_millis(self.live.newest().request_timeout_ms) <= self.cores.now() {
                    return false;
                }
                tokio::time::sleep(POLL).await;
            }
            true
        })
    }

    fn anyone(&self) -> Option<Caller> {
        let (unchanged, user) = (self.unchanged(), self.users.newest().default_user().clone());
        (!self.has_keys() && user.is_open()).then(|| caller(user).valid_while(unchanged))
    }

    fn find(&self, key_id: &str) -> Option<(String, Caller)> {
        let unchanged = self.unchanged();
        let [secret, name] = match self.cluster_view.accounts.get() {
            Some(accounts) => shared::find_key(&accounts, key_id)?,
            None => Option::as_ref(&self.access_keys.newest())?.get(key_id)?.clone(),
        };
        let user = self.users.newest().get(name.as_bytes()).filter(|user| user.is_enabled())?.clone();
        Some((secret, caller(user).valid_while(unchanged)))
    }

    fn login(&self, name: &[u8], password: &[u8]) -> Option<Caller> {
        // A user without a password would open a port that only access keys were meant to open.
        let user = self.users.newest().authenticate(name, password)?.clone();
        (!user.needs_no_password() || !self.has_keys()).then(|| caller(user))
    }
}
