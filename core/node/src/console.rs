//! Connects the web console to the cores.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use pinion_command::acl::Users;
use pinion_config::{Config, Live};
use pinion_mesh::publish::Published;
use pinion_runtime::linux::{Arrival, Siblings, Way};

use crate::admin::console::Console;

/// The address of a session in CLIENT LIST, ACL LOG and the slow log.
const ADDRESS: &str = "console";

/// A console whose sessions reach the cores over socket pairs. It needs no client listener.
pub(super) fn new(
    config: &Config,
    cores: Arc<Siblings>,
    live: Published<Live>,
    users: Published<Users>,
) -> Console {
    let connect = move || {
        let (ours, theirs) = UnixStream::pair()?;
        let arrival = Arrival { socket: theirs.into(), way: Way::Unix(ADDRESS), name: None };
        if cores.adopt(arrival, live.newest().clients.clients_max) {
            Ok(ours)
        } else {
            Err(io::Error::other("maxclients is reached. Close other clients or raise it"))
        }
    };
    Console::new(Box::new(connect), users, config.console_hosts.clone())
}
