//! `pinionctl proxy`: serves clients from a primary server, and mirrors their writes to a secondary.
//!
//! | Module | Job |
//! |---|---|
//! | `session` | one thread for each client: forwards its requests to the primary |
//! | `request` | classifies a request, and derives the commands that repeat its effect |
//! | `locks` | orders the requests on a key |
//! | `mirror` | a bounded queue, and the thread that applies it to the secondary |
//! | `repair` | the thread that copies keys from the primary into that queue |
//! | `control` | the control socket |
//! | `switch` | changes of the mode |
//! | `saved` | the file that holds the mode |
//!
//! Invariants:
//!
//! - A session locks the keys of a write before it sends the write, and until it has queued the
//!   effect. The copy of a key is made under the same lock. So the queue has the primary's order.
//! - No session waits for the secondary. If the queue overflows, it is dropped and all keys are copied.
//! - The primary changes only while no request runs and the secondary has every write.
//! - Keys are never copied from a primary that has restarted, unless the operator asks for it.
#![expect(clippy::disallowed_types, reason = "the proxy listens on a socket")]

mod control;
mod locks;
mod mirror;
mod repair;
mod request;
mod saved;
mod session;
mod switch;

use std::io::Write as _;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, Weak};
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use rustix::net::{Shutdown, shutdown};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::connection::{Connection, Endpoint};
use super::{NewServer, OldLogin, keyspace, progress};
pub(super) use control::while_held;
use locks::Locks;
use mirror::Mirror;
use request::Scripts;
use saved::Saved;

/// A client needs its own socket, and two descriptors for that of its server.
const FILES_PER_CLIENT: u64 = 3;
const FILES_RESERVED: u64 = 32;

/// The subcommands of `pinionctl proxy`.
#[derive(Subcommand)]
pub enum Job {
    /// Serve clients until interrupted
    Run(Box<Options>),
    /// Change the mode of a running proxy. A change of the primary waits until the secondary is in sync
    Mode {
        /// The new mode
        mode: Mode,
        /// How long to wait for the secondary
        #[arg(long, default_value_t = 60)]
        seconds: u32,
        /// Copy all keys to the secondary, although it has keys. They are replaced or deleted
        #[arg(long)]
        overwrite: bool,
        /// Change the primary although the secondary is not in sync. The writes that it lacks are lost
        #[arg(long)]
        force: bool,
        /// The proxy's directory
        #[command(flatten)]
        dir: Dir,
    },
    /// Show the mode, the state of the secondary, and the differences found
    Status(Dir),
}

/// The directory of a proxy, as a flag.
#[derive(Args)]
pub struct Dir {
    /// Directory for the proxy's control socket and saved mode
    #[arg(long, default_value = "pinion-proxy")]
    dir: PathBuf,
}

/// The flags of `pinionctl proxy run`.
#[derive(Args)]
pub struct Options {
    /// Address for clients, as HOST:PORT
    #[arg(long, value_name = "ADDRESS")]
    listen: String,
    /// Address of Redis, as HOST:PORT or unix:PATH
    #[arg(long, value_name = "ADDRESS", help_heading = "Old server")]
    old: String,
    /// The mode to begin in, if --dir has no saved mode. Required if Pinion has keys
    #[arg(long, value_name = "MODE", value_parser = ["old-only", "new-only"])]
    first_mode: Option<String>,
    /// Memory for writes that wait for the secondary. If it is full, all keys are copied again
    #[arg(long, value_name = "MIB", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    queue_mib: u32,
    /// Largest number of clients
    #[arg(long, value_name = "COUNT", default_value_t = 4096)]
    max_clients: usize,
    #[command(flatten)]
    dir: Dir,
    #[command(flatten)]
    new: NewServer,
    #[command(flatten)]
    old_login: OldLogin,
}

/// Which server answers, and what the other one receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// Redis answers. Pinion receives nothing
    OldOnly,
    /// Redis answers. Pinion receives all keys and writes
    DualWrite,
    /// The same, and Pinion also receives reads, whose replies are compared
    Shadow,
    /// Pinion answers. Redis receives all writes
    NewPrimary,
    /// Pinion answers. Redis receives nothing
    NewOnly,
}

impl Mode {
    const fn is_new_primary(self) -> bool {
        matches!(self, Self::NewPrimary | Self::NewOnly)
    }

    const fn mirrors(self) -> bool {
        !matches!(self, Self::OldOnly | Self::NewOnly)
    }
}

impl std::fmt::Display for Mode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.to_possible_value().expect("no mode is hidden").get_name())
    }
}

/// The state that all threads share.
struct Proxy {
    old: Endpoint,
    new: Endpoint,
    /// A session holds this shared while a request runs. A change of the mode holds it exclusively.
    gate: Locks,
    keys: Locks,
    mirror: Mirror,
    scripts: Mutex<Scripts>,
    clients: AtomicUsize,
    /// The sockets on which a thread may wait while it holds locks, and whether they lead to Pinion.
    sockets: Mutex<Vec<(Weak<OwnedFd>, bool)>>,
}

impl Proxy {
    fn primary(&self, mode: Mode) -> &Endpoint {
        if mode.is_new_primary() { &self.new } else { &self.old }
    }

    fn secondary(&self, mode: Mode) -> &Endpoint {
        if mode.is_new_primary() { &self.old } else { &self.new }
    }

    /// Notes a connection to the primary of `mode`.
    fn register(&self, mode: Mode, connection: &Connection) {
        let mut sockets = lock(&self.sockets);
        sockets.retain(|(socket, _)| socket.strong_count() > 0);
        sockets.push((connection.handle(), mode.is_new_primary()));
    }

    /// Breaks the connections to the primary of `mode`, so that their threads release their locks.
    fn disconnect(&self, mode: Mode) {
        for (socket, is_new) in lock(&self.sockets).iter() {
            if let Some(socket) = socket.upgrade().filter(|_| *is_new == mode.is_new_primary()) {
                let _ = shutdown(socket, Shutdown::Both);
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics while it holds a lock")
}

/// Runs a subcommand.
///
/// # Errors
/// If the proxy cannot start, cannot be reached, or refuses the mode.
pub fn run(job: &Job) -> Result<String, String> {
    match job {
        Job::Run(options) => serve(options),
        Job::Status(dir) => control::ask(&dir.dir, "status"),
        Job::Mode { mode, seconds, overwrite, force, dir } => {
            control::ask(&dir.dir, &format!("{mode} {seconds} {overwrite} {force}"))
        }
    }
}

fn serve(options: &Options) -> Result<String, String> {
    let (old, new) = (options.old_login.endpoint(&options.old)?, options.new.endpoint()?);
    let listener = TcpListener::bind(&options.listen).map_err(|error| {
        format!("cannot listen on {}: {error}. Pass another HOST:PORT to --listen", options.listen)
    })?;
    let address = listener.local_addr().map_err(|error| error.to_string())?;
    if [&old, &new].iter().any(|server| server.address == address.to_string()) {
        return Err(format!("{address} is the address of a server. Pass another one to --listen"));
    }
    let saved = Saved::open(&options.dir.dir, &old, &new)?;
    let (mode, primary_id) = match saved.read()? {
        Some(state) => state,
        None => {
            let mode = first_mode(options, &new)?;
            saved.write(mode, "").map(|()| (mode, String::new()))?
        }
    };
    let control = control::Control::open(&options.dir.dir, saved)?;
    let proxy = &Proxy {
        old,
        new,
        gate: Locks::default(),
        keys: Locks::default(),
        mirror: Mirror::new(mode, primary_id, (options.queue_mib as usize) << 20),
        scripts: Mutex::default(),
        clients: AtomicUsize::new(0),
        sockets: Mutex::default(),
    };
    let clients_max = options.max_clients.min(clients_within_file_limit());
    progress(format!("ready on {address} in mode {mode}, for up to {clients_max} clients"));
    std::thread::scope(|scope| {
        scope.spawn(|| mirror::run(proxy));
        scope.spawn(|| repair::run(proxy));
        scope.spawn(|| control.serve(proxy));
        loop {
            let Ok((mut client, _)) = listener.accept() else {
                std::thread::sleep(Duration::from_millis(10));
                continue;
            };
            let leave = || proxy.clients.fetch_sub(1, Ordering::Relaxed);
            if proxy.clients.fetch_add(1, Ordering::Relaxed) >= clients_max {
                let _ = client.write_all(b"-ERR max number of clients reached\r\n");
                leave();
                continue;
            }
            let session = move || {
                session::run(proxy, client);
                leave();
            };
            if std::thread::Builder::new().spawn_scoped(scope, session).is_err() {
                leave();
            }
        }
    })
}

/// The mode for a new directory. If Pinion has keys, an earlier proxy may have moved the data there.
fn first_mode(options: &Options, new: &Endpoint) -> Result<Mode, String> {
    if let Some(mode) = &options.first_mode {
        return Mode::from_str(mode, false);
    }
    let doubt = match keyspace::connect(new).and_then(|mut new| keyspace::databases(&mut new)) {
        Ok(databases) if databases.is_empty() => return Ok(Mode::OldOnly),
        Ok(_) => format!("{} has keys", new.address),
        Err(why) => why,
    };
    Err(format!(
        "{} has no saved mode, and it is not clear which server has the current data: {doubt}. Pass the \
         --dir of the earlier proxy, or --first-mode old-only for Redis, or --first-mode new-only for Pinion",
        options.dir.dir.display()
    ))
}

/// Raises the limit of open files as far as allowed.
fn clients_within_file_limit() -> usize {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (files.saturating_sub(FILES_RESERVED) / FILES_PER_CLIENT) as usize
}
