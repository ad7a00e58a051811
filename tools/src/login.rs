//! How a tool comes to a server, and who it acts for there.

use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use clap::Args;
use pinion_bench::load::options::request;
use pinion_bench::tls::Tls;
use pinion_protocol::resp::reply::Value;

use crate::client::Client;

/// A server that does not answer for so long is told as such.
const TIMEOUT: Duration = Duration::from_secs(20);
/// An address that begins so is the path of a socket file.
const FILE_PREFIX: &str = "unix:";

/// A user and its password, and whether TLS is spoken, as flags.
#[derive(Clone, Default, Args)]
pub struct Login {
    /// User to log in as, instead of the default user
    #[arg(long, env = "PINION_USER", global = true, help_heading = "Connection")]
    pub user: Option<String>,
    /// Password, if the server requires one
    #[arg(long, env = "PINION_PASSWORD", hide_env_values = true, global = true, help_heading = "Connection")]
    pub password: Option<String>,
    /// How the server is spoken to
    #[command(flatten)]
    pub tls: Tls,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Login({:?})", self.user)
    }
}

impl Login {
    /// Connects to a server at `HOST:PORT` or `unix:PATH` and logs in, if there is anything to log in with.
    ///
    /// # Errors
    /// A sentence with the address, what happened there, and what to do.
    pub fn connect(&self, address: &str) -> Result<Client, String> {
        let unreachable = |e: io::Error| {
            if let Some(described) = pinion_protocol::tls::describe_io(&e) {
                return format!("{address}: {described}");
            }
            let ask = match e.kind() {
                io::ErrorKind::UnexpectedEof => "if the server expects TLS there, pass --tls",
                _ => "check that the server is running there, or pass another --address",
            };
            format!("{address}: {e}: {ask}")
        };
        let client = match (address.strip_prefix(FILE_PREFIX), self.tls.dialer(address)?) {
            (Some(path), _) => Client::connect_file(Path::new(path), TIMEOUT),
            (None, Some(dialer)) => Client::connect_secure(address, &dialer, TIMEOUT),
            (None, None) => Client::connect(address, TIMEOUT),
        };
        let mut client = client.map_err(unreachable)?;
        self.enter(&mut client).map_err(unreachable)?.map_err(|why| format!("{address}: {why}"))?;
        Ok(client)
    }

    /// What a client says first; `None` when there is nothing to log in with.
    #[must_use]
    pub fn request(&self) -> Option<Vec<u8>> {
        let password = self.password.as_deref().unwrap_or_default();
        // Templates for containers set unused variables to the empty string.
        match self.user.as_deref().filter(|user| !user.is_empty()) {
            Some(user) => Some(request(&["AUTH", user, password])),
            None => (!password.is_empty()).then(|| request(&["AUTH", password])),
        }
    }

    fn enter(&self, client: &mut Client) -> io::Result<Result<(), String>> {
        let Some(request) = self.request() else { return Ok(Ok(())) };
        client.push_bytes(&request);
        client.flush()?;
        Ok(match client.reply()? {
            Value::Simple(_) => Ok(()),
            Value::Error(text) => Err(format!("AUTH was refused: {text}: check --user and --password")),
            other => Err(format!("AUTH was answered with {other:?}")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_variables_mean_no_login() {
        let login = |user: &str, password: &str| {
            Login { user: Some(user.to_owned()), password: Some(password.to_owned()), tls: Tls::default() }
                .request()
        };
        assert_eq!(login("", ""), None);
        assert_eq!(login("", "p"), Some(request(&["AUTH", "p"])));
        assert_eq!(login("u", ""), Some(request(&["AUTH", "u", ""])));
    }

    /// O6: a password is in no message of a panic.
    #[test]
    fn a_password_is_not_printed() {
        let login =
            Login { user: Some("ops".to_owned()), password: Some("hidden".to_owned()), tls: Tls::default() };
        assert_eq!(format!("{login:?}"), "Login(Some(\"ops\"))");
    }
}
