//! Migration between Redis and Pinion: [`import`], [`export`], [`compare`] and [`proxy`].
//!
//! The *old* server is Redis or Valkey, and the *new* one is Pinion. Values travel in the RDB
//! format, which [`pinion_state::rdb`] decodes.
#![expect(clippy::disallowed_methods, reason = "these tools have clocks, threads and files of their own")]

pub mod compare;
pub(crate) mod connection;
mod deadline;
pub mod export;
mod follow;
mod handover;
pub mod import;
mod keyspace;
pub mod proxy;
mod rdb_file;
mod snapshot;
mod value;
mod write;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use pinion_bench::tls::Tls;

use crate::login::Login;
use connection::Endpoint;

/// A command with its arguments.
type Command = Vec<Vec<u8>>;

/// A report lists at most this many keys. It counts the others.
const LISTED_MAX: usize = 1000;

/// The Pinion server, as flags.
#[derive(Clone, Debug, Args)]
pub struct NewServer {
    /// Address of Pinion, as HOST:PORT or unix:PATH
    #[arg(long, visible_alias = "new", default_value = "127.0.0.1:6379", help_heading = "Connection")]
    address: String,
    #[command(flatten)]
    login: Login,
}

impl NewServer {
    pub(crate) fn endpoint(&self) -> Result<Endpoint, String> {
        Endpoint::new(&self.address, &self.login, "--")
    }

    pub(crate) const fn login(&self) -> &Login {
        &self.login
    }
}

/// The credentials for the Redis server, as flags.
#[derive(Clone, Args)]
pub struct OldLogin {
    /// User to log in as, instead of the default user
    #[arg(long, env = "PINION_OLD_USER", value_name = "USER", help_heading = "Old server")]
    old_user: Option<String>,
    /// Password, if the server requires one
    #[arg(long, env = "PINION_OLD_PASSWORD", hide_env_values = true, help_heading = "Old server")]
    old_password: Option<String>,
    /// Connect with TLS, and verify the server with these CA certificates, in PEM
    #[arg(long, value_name = "FILE", help_heading = "Old server")]
    old_cacert: Option<PathBuf>,
    /// Client certificate, in PEM
    #[arg(long, value_name = "FILE", requires_all = ["old_cacert", "old_key"], help_heading = "Old server")]
    old_cert: Option<PathBuf>,
    /// Private key of the client certificate, in PEM
    #[arg(long, value_name = "FILE", requires = "old_cert", help_heading = "Old server")]
    old_key: Option<PathBuf>,
    /// Server name to verify, if it differs from the host in the address
    #[arg(long, value_name = "NAME", requires = "old_cacert", help_heading = "Old server")]
    old_sni: Option<String>,
}

impl OldLogin {
    fn endpoint(&self, address: &str) -> Result<Endpoint, String> {
        let Self { old_user, old_password, old_cacert, old_cert, old_key, old_sni } = self.clone();
        let tls = Tls { tls: false, cacert: old_cacert, cert: old_cert, key: old_key, sni: old_sni };
        Endpoint::new(address, &Login { user: old_user, password: old_password, tls }, "--old-")
    }
}

/// A key in a database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Key {
    db: u32,
    name: Vec<u8>,
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "db {} key {}", self.db, quoted(&self.name))
    }
}

/// The key that a RENAME, MOVE or COPY in the database `db` writes.
fn destination(db: u32, command: &Command) -> Option<Key> {
    let (db, name) = match (&command[0].to_ascii_uppercase()[..], &command[1..]) {
        (b"RENAME" | b"RENAMENX", [_, name]) => (db, name),
        (b"MOVE", [name, db]) => (parse(db)?, name),
        (b"COPY", [_, name, options @ ..]) => {
            let named = options.windows(2).rfind(|pair| is(&pair[0], "DB"));
            (named.map_or(Some(db), |pair| parse(&pair[1]))?, name)
        }
        _ => return None,
    };
    Some(Key { db, name: name.clone() })
}

/// Quotes the first 256 bytes of a name, so that it is safe to print.
fn quoted(name: &[u8]) -> String {
    let shown = &name[..name.len().min(256)];
    let text = match std::str::from_utf8(shown) {
        Ok(text) => text.escape_debug().to_string(),
        Err(_) => shown.escape_ascii().to_string(),
    };
    format!("\"{text}\"{}", if shown.len() < name.len() { "..." } else { "" })
}

/// Counts problems, and keeps the first [`LISTED_MAX`] descriptions.
#[derive(Default)]
pub(crate) struct Problems {
    count: u64,
    pub lines: String,
}

impl Problems {
    pub fn add(&mut self, line: impl std::fmt::Display) {
        self.count += 1;
        if self.count <= LISTED_MAX as u64 {
            self.lines += &format!("{line}\n");
        } else if self.count == LISTED_MAX as u64 + 1 {
            self.lines += &format!("only the first {LISTED_MAX} are listed\n");
        }
    }
}

/// Limits a periodic action, such as a progress line, to once a second.
pub(crate) struct EverySecond(Instant);

impl EverySecond {
    pub fn new() -> Self {
        Self(Instant::now())
    }

    pub fn is_due(&mut self) -> bool {
        let is_due = self.0.elapsed() >= Duration::from_secs(1);
        if is_due {
            self.0 = Instant::now();
        }
        is_due
    }
}

/// Writes a line of progress to standard error. A closed pipe does not stop the work.
pub(crate) fn progress(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

fn command(words: &[&[u8]]) -> Command {
    words.iter().map(|word| word.to_vec()).collect()
}

fn text(number: impl ToString) -> Vec<u8> {
    number.to_string().into_bytes()
}

fn parse<T: std::str::FromStr>(bytes: &[u8]) -> Option<T> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}
