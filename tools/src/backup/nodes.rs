//! A connection to any node of one cluster. It moves to the next node when one fails.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use pinion_protocol::resp::reply::Value;

use crate::cluster::survey::read_page;
use crate::login::Login;
use crate::migrate::connection::{Connection, Endpoint, back_off, error_code, is_temporary};
use crate::migrate::{NewServer, progress};

pub(crate) struct Nodes {
    /// Release 0.2 reports no id.
    pub cluster: Option<u128>,
    login: Login,
    /// The address from the command line.
    given: String,
    /// The one in use is first.
    addresses: VecDeque<String>,
    may_discover: bool,
    connection: Option<Connection>,
}

/// A field in the reply to INFO.
pub(super) fn field_of(info: &Value, field: &str) -> Option<String> {
    info.text()?.lines().find_map(|line| Some(line.strip_prefix(field)?.strip_prefix(':')?.to_owned()))
}

fn cluster_of(connection: &mut Connection) -> Result<Option<u128>, String> {
    let id = field_of(&connection.call(&["INFO", "server"])?, "cluster_id");
    Ok(id.and_then(|id| u128::from_str_radix(&id, 16).ok()))
}

impl Nodes {
    pub fn connect(server: &NewServer) -> Result<Self, String> {
        let mut connection = server.endpoint()?.connect()?;
        let (cluster, given) = (cluster_of(&mut connection)?, connection.address.clone());
        let (login, addresses) = (server.login().clone(), [given.clone()].into());
        Ok(Self { cluster, login, given, addresses, may_discover: true, connection: Some(connection) })
    }

    /// The same nodes, for another thread.
    pub fn unconnected(&self) -> Self {
        let (login, given, addresses) = (self.login.clone(), self.given.clone(), self.addresses.clone());
        Self { login, given, addresses, connection: None, ..*self }
    }

    pub fn address(&self) -> &str {
        &self.addresses[0]
    }

    /// Learns the addresses of the members, if the user may ask for them.
    pub fn discover(&mut self, timeout: Duration) -> Result<(), String> {
        if !self.may_discover {
            return Ok(());
        }
        let reply = self.call(&[b"PINION", b"GROUPS", b"0"], timeout)?;
        if error_code(&reply) == "NOPERM" {
            self.may_discover = false;
            progress("the user lacks +pinion|groups, so this command cannot fail over to another node");
        }
        let Some((status, _)) = read_page(&reply) else { return Ok(()) };
        // Without an id, nothing shows that another address still belongs to this cluster.
        let members = status.members.iter().filter(|_| self.cluster.is_some() && status.members.len() > 1);
        let others = members.filter_map(|(id, address)| {
            // A TLS certificate may be valid for the name only.
            let name = status.names.iter().find(|(node, _)| node == id).map(|(_, name)| name.to_string());
            name.or(address.map(|address| address.to_string()))
        });
        self.addresses.truncate(1);
        for address in others.chain([self.given.clone()]) {
            if !self.addresses.contains(&address) {
                self.addresses.push_back(address);
            }
        }
        Ok(())
    }

    fn call_once(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        let mut connection = self.connection.take().map_or_else(|| self.dial(), Ok)?;
        // `Connection::call` would keep asking a node that cannot serve.
        connection.push(command);
        match connection.reply()? {
            ref reply @ Value::Error(ref why) if is_temporary(reply) => {
                Err(format!("{}: {why}", self.address()))
            }
            reply => {
                self.connection = Some(connection);
                Ok(reply)
            }
        }
    }

    fn dial(&mut self) -> Result<Connection, String> {
        let mut connection = Endpoint::new(self.address(), &self.login, "--")?.connect()?;
        let cluster = cluster_of(&mut connection)?;
        if self.cluster.is_some() && cluster != self.cluster {
            return Err(format!(
                "the server at {} is not known to belong to the cluster that is being read. Check its data directory and its version",
                self.address()
            ));
        }
        self.cluster = cluster;
        Ok(connection)
    }

    /// Sends a command that may be repeated. After a failure, it tries the nodes in turn for `timeout`, at least once.
    pub fn call(&mut self, command: &[&[u8]], timeout: Duration) -> Result<Value, String> {
        let (mut failed_at, mut attempt) = (None, 0);
        loop {
            let why = match self.call_once(command) {
                Ok(reply) => return Ok(reply),
                Err(why) => why,
            };
            self.addresses.rotate_left(1);
            if attempt > 0 && failed_at.get_or_insert_with(Instant::now).elapsed() >= timeout {
                return Err(why);
            }
            if attempt == 0 && !timeout.is_zero() {
                progress(format!("{why}. Trying {}", self.address()));
            }
            back_off(attempt);
            attempt += 1;
        }
    }
}
