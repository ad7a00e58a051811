//! A connection storm on a running server. It checks the server's memory use, its replies, and the
//! latency of well-behaved clients.
//!
//! | client | what it does |
//! |---|---|
//! | good | writes and reads its own key on a fixed schedule, and checks every reply |
//! | idle | sends one request when it connects, and one at the end |
//! | silent | requests 16 MiB and never reads |
//! | slow | sends its requests one byte at a time |
//!
//! The good clients run in all phases: before the storm, while the others connect all at once,
//! during the storm, and after it. Latency counts from the scheduled send time. If the server
//! shares its CPUs with the clients, they slow it down equally in all phases.
#![expect(clippy::disallowed_methods, reason = "clients measure by their own clock")]

mod crowd;
mod resident;
mod verdict;

use std::net::SocketAddr;

use clap::Args;
use crowd::{Crowd, LARGE_BYTES, LARGE_KEY, Role};
use pinion_protocol::resp::reply::Value;
use resident::Resident;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::client::Client;
use crate::login::Login;
pub use verdict::{Phase, Report};

/// Nothing of one phase takes longer than its own time and this, in nanoseconds.
const TIMEOUT_NANOS: u64 = 30_000_000_000;
/// Clients whose first answer is awaited: more would be lost in the server's backlog.
const ARRIVING_MAX: usize = 512;
/// Clients that connect between two looks at the others.
const ARRIVING_AT_ONCE: usize = 16;
/// Descriptors for everything that is no client.
const OTHER_DESCRIPTORS: u64 = 64;

/// How much of a storm, as flags.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Address of the server
    #[arg(long, default_value = "127.0.0.1:6379", help_heading = "Connection")]
    pub address: String,
    /// Who to log in as
    #[command(flatten)]
    pub login: Login,
    /// Number of idle clients
    #[arg(long, default_value_t = 10_000, value_name = "N", help_heading = "Clients")]
    pub idle: usize,
    /// Number of well-behaved clients that send requests throughout
    #[arg(long, default_value_t = 1_000, value_name = "N", help_heading = "Clients")]
    pub active: usize,
    /// Number of clients that request 16 MiB each and never read
    #[arg(long, default_value_t = 50, value_name = "N", help_heading = "Clients")]
    pub silent: usize,
    /// Number of clients that send one byte at a time
    #[arg(long, default_value_t = 50, value_name = "N", help_heading = "Clients")]
    pub slow: usize,
    /// Delay between two bytes of a slow client
    #[arg(long, default_value_t = 1_000, value_name = "MILLISECONDS", help_heading = "Clients")]
    pub byte_every: u64,
    /// Total requests per second of the well-behaved clients
    #[arg(long, default_value_t = 5_000, value_name = "N", help_heading = "Clients")]
    pub rate: u64,
    /// Duration of each phase: quiet, storm, quiet again
    #[arg(long, default_value_t = 10, value_name = "SECONDS")]
    pub seconds: u64,
    /// Check only replies and memory. Use it on a busy machine, where latency is meaningless
    #[arg(long)]
    pub untimed: bool,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// What a server says about itself.
struct Server {
    address: SocketAddr,
    process_id: Option<u64>,
    /// What it may take.
    memory_bytes: Option<u64>,
    clients: u64,
    clients_max: Option<u64>,
}

/// Answers what was seen, and whether it is good.
///
/// # Errors
/// A sentence that says why there was no storm, and what to do.
pub fn run(options: &Options) -> Result<(String, bool), String> {
    let report = weather(options)?;
    Ok((if options.json { report.json() } else { report.text() }, report.is_good()))
}

/// Raises the storm.
///
/// # Errors
/// As [`run`].
pub fn weather(options: &Options) -> Result<Report, String> {
    for (name, value) in [("--active", options.active as u64), ("--rate", options.rate)] {
        if value == 0 {
            return Err(format!("{name} 0: expected 1 or more: the good clients are the measure"));
        }
    }
    if !(1..=3_600).contains(&options.seconds) || options.byte_every == 0 {
        return Err("expected --seconds 1 to 3600 and --byte-every 1 or more".to_owned());
    }
    let clients = options.active + options.idle + options.silent + options.slow;
    make_room(clients)?;
    if options.address.starts_with("unix:") || options.login.tls.dialer(&options.address)?.is_some() {
        return Err("a storm speaks plain TCP: give --address HOST:PORT, and leave --tls out".to_owned());
    }
    let mut control = options.login.connect(&options.address)?;
    let server = Server::ask(&options.address, &mut control)?;
    server.admits(clients as u64)?;
    let large = vec![b'v'; LARGE_BYTES];
    match control.call(&[b"SET", LARGE_KEY.as_bytes(), &large]).map_err(|e| e.to_string())? {
        Value::Simple(_) => {}
        other => return Err(format!("SET was answered with {other:?}")),
    }
    let mut storm = Storm {
        crowd: Crowd::new(server.address, options.login.clone())?,
        resident: Resident::of(&server),
        look_at: 0,
        byte_at: 0,
        next: None,
        asked: 0,
        options,
    };
    let report = storm.run(server.memory_bytes)?;
    // Best effort: the server may be left as it was found.
    let _ = control.call(&[b"DEL", LARGE_KEY.as_bytes()]);
    for client in 0..options.active {
        control.push(&[b"DEL", format!("pinionctl:storm:{client}").as_bytes()]);
    }
    let _ = control.flush().and_then(|()| (0..options.active).try_for_each(|_| control.reply().map(drop)));
    Ok(report)
}

/// Raises the limit of open files.
fn make_room(clients: usize) -> Result<(), String> {
    let needed = clients as u64 + OTHER_DESCRIPTORS;
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= needed) {
        return Ok(());
    }
    // Only root may go beyond the hard limit.
    let maximum = limit.maximum.map(|maximum| maximum.max(needed));
    setrlimit(Resource::Nofile, Rlimit { current: Some(needed), maximum }).map_err(|_| {
        format!(
            "{clients} clients need {needed} open files, and this process may have {}: allow more (ulimit -Hn {needed}, as \
             root), or ask for fewer clients (--idle)",
            limit.maximum.unwrap_or(needed)
        )
    })
}

impl Server {
    fn ask(address: &str, control: &mut Client) -> Result<Self, String> {
        let address = pinion_bench::load::options::resolve(address)
            .ok_or_else(|| format!("{address} is no address"))?;
        let mut info = String::new();
        for section in ["server", "clients", "memory"] {
            match control.call(&[b"INFO", section.as_bytes()]).map_err(|e| e.to_string())? {
                Value::Bulk(Some(text)) => info += &String::from_utf8_lossy(&text),
                other => return Err(format!("INFO was answered with {other:?}")),
            }
        }
        let number = |name: &str| {
            let line = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            line.and_then(|value| value.trim().parse::<u64>().ok())
        };
        // Pinion's own setting, and what other servers have in its place.
        let memory = match control.call(&[b"CONFIG", b"GET", b"memory"]).map_err(|e| e.to_string())? {
            Value::Array(values) => match values.get(1) {
                Some(Value::Bulk(Some(bytes))) => String::from_utf8_lossy(bytes).parse().ok(),
                _ => None,
            },
            _ => None,
        };
        Ok(Self {
            address,
            process_id: number("process_id"),
            memory_bytes: memory.or_else(|| number("maxmemory")).filter(|&bytes| bytes > 0),
            clients: number("connected_clients").unwrap_or(0),
            clients_max: number("maxclients"),
        })
    }

    fn admits(&self, clients: u64) -> Result<(), String> {
        let needed = self.clients + clients;
        match self.clients_max {
            Some(most) if most < needed => Err(format!(
                "the server takes {most} clients at most, and {needed} are needed: start it with --maxclients {needed}, or \
                 ask for fewer (--idle)"
            )),
            _ => Ok(()),
        }
    }
}

struct Storm<'a> {
    options: &'a Options,
    crowd: Crowd,
    resident: Resident,
    /// When memory is looked at next.
    look_at: u64,
    /// When slow clients send their next byte.
    byte_at: u64,
    /// When the next good client asks, if they do.
    next: Option<u64>,
    /// Requests of good clients.
    asked: usize,
}

impl Storm<'_> {
    fn run(&mut self, memory_bytes: Option<u64>) -> Result<Report, String> {
        let Options { idle, active, silent, slow, untimed, .. } = *self.options;
        let mut phases = Vec::new();
        self.arrive(&[(Role::Good, active)])?;
        self.next = Some(self.crowd.now());
        self.pass()?;
        phases.push(self.take_waits("quiet"));

        let before = self.resident.look();
        self.arrive(&[(Role::Idle, idle)])?;
        let grown = before.and_then(|before| self.resident.look()?.checked_sub(before));
        let idle_client_bytes = grown.and_then(|bytes| bytes.checked_div(idle as u64));
        self.arrive(&[(Role::Silent, silent), (Role::Slow, slow)])?;
        phases.push(self.take_waits("arrival"));
        self.pass()?;
        self.next = None;
        // Whoever waits still when the storm is over has waited in it.
        self.settle()?;
        phases.push(self.take_waits("storm"));

        self.crowd.ask_idle();
        self.crowd.trickle(true);
        self.settle()?;
        let unanswered = self.crowd.awaited();
        let silent_cut = self.crowd.silent_cut;
        if !untimed {
            self.crowd.dismiss();
            self.next = Some(self.crowd.now());
            // What the server does to bury so many is no part of the quiet.
            self.pass()?;
            self.pass()?;
            phases.push(self.take_waits("quiet again"));
        }
        Ok(Report {
            phases,
            faults: self.crowd.faults.clone(),
            unanswered,
            silent: (silent, silent_cut),
            resident_bytes_max: Some(self.resident.most).filter(|&bytes| bytes > 0),
            memory_bytes,
            idle_client_bytes,
            timed: !untimed,
        })
    }

    /// Clients connect, as fast as the server takes them.
    fn arrive(&mut self, roles: &[(Role, usize)]) -> Result<(), String> {
        let mut coming = roles.iter().flat_map(|&(role, count)| std::iter::repeat_n(role, count)).peekable();
        let end = self.crowd.now() + TIMEOUT_NANOS;
        // Of good clients that ask already some answers are always awaited.
        let asked = if self.next.is_some() { self.options.active } else { 0 };
        while coming.peek().is_some() || (self.next.is_none() && self.crowd.awaited() > 0) {
            if self.crowd.now() > end {
                return Err(format!(
                    "after {} s {} clients still wait for their first answer, and {} have not come",
                    TIMEOUT_NANOS / 1_000_000_000,
                    self.crowd.awaited(),
                    coming.count()
                ));
            }
            if self.crowd.awaited() < ARRIVING_MAX + asked {
                for role in coming.by_ref().take(ARRIVING_AT_ONCE) {
                    self.crowd.connect(role)?;
                }
            }
            let soon = if coming.peek().is_some() { self.crowd.now() } else { end };
            self.turn(soon)?;
        }
        Ok(())
    }

    /// The good clients ask for the time of a phase, whose waits begin anew.
    fn pass(&mut self) -> Result<(), String> {
        self.crowd.waits.reset();
        let end = self.crowd.now() + self.options.seconds * 1_000_000_000;
        while self.crowd.now() < end {
            self.turn(end)?;
        }
        Ok(())
    }

    /// What was asked is answered, if the server has not lost it.
    fn settle(&mut self) -> Result<(), String> {
        let end = self.crowd.now() + TIMEOUT_NANOS;
        while self.crowd.awaited() > 0 && self.crowd.now() < end {
            self.turn(end)?;
        }
        Ok(())
    }

    fn take_waits(&mut self, name: &'static str) -> Phase {
        Phase { name, waits: std::mem::replace(&mut self.crowd.waits, crowd::waits()) }
    }

    /// Does what is due, and waits for answers, at most until `end`.
    fn turn(&mut self, end: u64) -> Result<(), String> {
        let mut now = self.crowd.now();
        while let Some(due) = self.next.filter(|&due| due <= now) {
            self.crowd.ask_good(self.asked % self.options.active, due);
            self.asked += 1;
            self.next = Some(due + 1_000_000_000 / self.options.rate);
            now = self.crowd.now();
        }
        if now >= self.look_at {
            self.resident.look();
            self.look_at = now + resident::EVERY.as_nanos() as u64;
        }
        if now >= self.byte_at {
            self.crowd.trickle(false);
            self.byte_at = now + self.options.byte_every * 1_000_000;
        }
        let until = end.min(self.look_at).min(self.byte_at).min(self.next.unwrap_or(end));
        self.crowd.turn(until)
    }
}
