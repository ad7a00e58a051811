//! The load, as flags, and what they mean together.

use std::fmt;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::path::PathBuf;

use clap::{Args, FromArgMatches, ValueEnum};

use super::LoadError;
use super::keys::{Distribution, Shape};
use super::mix::Mix;
use super::schedule::Pace;
use super::timeline::Progress;
use super::values::ValueSizes;
use crate::cpus::Cpus;
use crate::tls::{Dialer, Tls};

/// What is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Operation {
    /// GET of a chosen key
    Get,
    /// SET of a chosen key
    Set,
    /// SET of every key once, in order
    Fill,
    /// PING
    Ping,
    /// A line of `--value-bytes` bytes, for an echo server
    Echo,
}

/// The core workloads of YCSB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Preset {
    /// Half reads, half updates, Zipfian
    A,
    /// 95 % reads, 5 % updates, Zipfian
    B,
    /// Reads only, Zipfian
    C,
    /// 95 % reads of the latest keys, 5 % inserts
    D,
    /// 95 % scans (an MGET of 1 to 100 consecutive keys), 5 % inserts, Zipfian
    E,
    /// Half reads, half read-modify-writes (a GET and a SET, counted as one operation), Zipfian
    F,
}

/// Where a Redis server is if nobody says otherwise.
pub const ADDRESS: &str = "127.0.0.1:6379";

/// Lets Pinion overlap the commands of a pipeline. Other servers refuse it, and the load goes on.
pub(super) const RELAX_ORDER: &[u8] = b"*3\r\n$6\r\nPINION\r\n$5\r\nORDER\r\n$7\r\nRELAXED\r\n";

/// The load, as flags.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Address of the server
    #[arg(long, default_value = ADDRESS, help_heading = "Connection")]
    pub address: String,
    /// Connect to this Unix socket instead of the address
    #[arg(long, conflicts_with = "address", help_heading = "Connection")]
    pub socket: Option<PathBuf>,
    /// Act as a Redis Cluster client: send each request to the owner of its slot and follow MOVED and ASK
    #[arg(long, conflicts_with = "socket", help_heading = "Connection")]
    pub cluster: bool,
    /// Give each thread one slot owner and its own `--connections`, so that no request crosses CPUs. Needs
    /// one thread per owner and a closed loop
    #[arg(long, requires = "cluster", conflicts_with_all = ["rate", "requests", "mix", "command", "preset"], help_heading = "Connection")]
    pub near: bool,
    /// User to log in as; needs a password
    #[arg(long, requires = "password", help_heading = "Connection")]
    pub user: Option<String>,
    /// Password to log in with
    #[arg(long, env = "PINION_PASSWORD", hide_env_values = true, help_heading = "Connection")]
    pub password: Option<String>,
    /// How the server is spoken to
    #[command(flatten)]
    pub tls: Tls,
    /// Protocol version: 2 or 3
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=3), help_heading = "Connection")]
    pub resp: u8,
    /// Operation to send, unless `--mix`, `--command` or `--preset` is given
    #[arg(long, value_enum, default_value = "get", conflicts_with_all = ["mix", "command", "preset"], help_heading = "Workload")]
    pub operation: Operation,
    /// Weighted operations, such as get=90,set=10. Choose from get, set, del, incr, ping, insert, scan, rmw,
    /// transfer, hot-transfer
    #[arg(long, help_heading = "Workload")]
    pub mix: Option<String>,
    /// Any command, such as "SETRANGE __key__ 10 __value__=5%". The weight follows the last `=`. Repeat it
    /// for a mix. `__prefix__` is the key without its last 3 digits, and `__random__` is 16 random digits.
    /// Each `__any_key__` is another key, chosen uniformly. Commands joined by " ; " form one operation
    #[arg(long, help_heading = "Workload")]
    pub command: Vec<String>,
    /// YCSB core workload, which sets the mix and the key distribution
    #[arg(long, value_enum, conflicts_with_all = ["mix", "command", "distribution"], help_heading = "Workload")]
    pub preset: Option<Preset>,
    /// Key distribution. The default is uniform
    #[arg(long, value_enum, help_heading = "Workload")]
    pub distribution: Option<Distribution>,
    /// Exponent of the Zipfian distributions
    #[arg(long, default_value_t = 0.99, help_heading = "Workload")]
    pub theta: f64,
    /// Fraction of the keys that is hot
    #[arg(long, default_value_t = 0.2, help_heading = "Workload")]
    pub hot_keys: f64,
    /// Fraction of the requests that goes to hot keys
    #[arg(long, default_value_t = 0.8, help_heading = "Workload")]
    pub hot_traffic: f64,
    /// Total number of connections. With `--cluster`, the number of clients, each connected to every slot
    /// owner
    #[arg(long, default_value_t = 50, help_heading = "Load")]
    pub connections: u32,
    /// Number of threads. The default is 1, or one for each of `--cpus`
    #[arg(long, conflicts_with = "cpus", help_heading = "Load")]
    pub threads: Option<u32>,
    /// CPUs for the load, such as 1 or 0,2-5. One thread is pinned to each
    #[arg(long, alias = "cpu", help_heading = "Load")]
    pub cpus: Option<Cpus>,
    /// Operations in flight per connection (closed loop only)
    #[arg(long, default_value_t = 1, conflicts_with = "rate", help_heading = "Load")]
    pub pipeline: u32,
    /// Total operations per second, as an open loop. Without it, the load is a closed loop
    #[arg(long, help_heading = "Load")]
    pub rate: Option<f64>,
    /// Arrival pattern of the open loop
    #[arg(long, value_enum, default_value = "fixed", help_heading = "Load")]
    pub pace: Pace,
    /// Final rate of a ramp or of steps, in operations per second
    #[arg(long, requires = "rate", help_heading = "Load")]
    pub rate_end: Option<f64>,
    /// Number of steps from `--rate` to `--rate-end`
    #[arg(long, default_value_t = 5, help_heading = "Load")]
    pub steps: u32,
    /// Duration of the measurement in seconds. A fill ends when every key is written
    #[arg(long, default_value_t = 5.0, help_heading = "Load")]
    pub seconds: f64,
    /// Stop after this many operations instead of after `--seconds` (closed loop only)
    #[arg(long, conflicts_with_all = ["rate", "seconds"], help_heading = "Load")]
    pub requests: Option<u64>,
    /// Run the load for this many seconds before measuring
    #[arg(long, default_value_t = 0.0, help_heading = "Load")]
    pub warm_up_seconds: f64,
    /// SET every key once before the run
    #[arg(long, help_heading = "Workload")]
    pub preload: bool,
    /// Number of keys. A key is `key:` followed by 12 digits
    #[arg(long, default_value_t = 1_000_000, help_heading = "Workload")]
    pub keys: u64,
    /// Value size in bytes
    #[arg(long, default_value_t = 128, help_heading = "Workload")]
    pub value_bytes: usize,
    /// Value size distribution: BYTES, uniform:MIN-MAX, list:BYTES=WEIGHT,... or lognormal:MEDIAN,SIGMA
    #[arg(long, conflicts_with = "value_bytes", help_heading = "Workload")]
    pub value_sizes: Option<ValueSizes>,
    /// Random seed
    #[arg(long, env = "PINION_SEED", default_value_t = 1, help_heading = "Workload")]
    pub seed: u64,
    /// Nice value of the load threads, 0 to 19, for when they share CPUs with the server
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(i32).range(0..=19), help_heading = "Load")]
    pub nice: i32,
    /// Print progress to standard error every second
    #[arg(long, value_enum, default_value = "auto", default_missing_value = "always", num_args = 0..=1, require_equals = true, help_heading = "Output")]
    pub progress: Progress,
    /// Whether the slowest operations are kept. It needs plain TCP connections
    #[arg(skip)]
    pub is_timed: bool,
    /// Whether the server may reorder a pipeline across keys. Only loads that are not measured set it
    #[arg(skip)]
    pub is_unordered: bool,
}

impl Default for Options {
    /// What the flags are when none is given.
    fn default() -> Self {
        let flags = Self::augment_args(clap::Command::new("load").no_binary_name(true));
        let matches = flags.get_matches_from(std::iter::empty::<&str>());
        Self::from_arg_matches(&matches).expect("no flag must be given")
    }
}

/// Resolves `HOST:PORT`. Of several addresses it takes the first that accepts a connection, because a
/// name such as `localhost` often has one on which the server does not listen.
pub fn resolve(address: impl ToSocketAddrs) -> Option<SocketAddr> {
    let found: Vec<SocketAddr> = address.to_socket_addrs().ok()?.collect();
    let accepts =
        |at: &&SocketAddr| TcpStream::connect_timeout(at, std::time::Duration::from_secs(1)).is_ok();
    found.iter().filter(|_| found.len() > 1).find(accepts).or(found.first()).copied()
}

/// Where the server is.
#[derive(Clone, Debug)]
pub enum Target {
    /// An address.
    Tcp(SocketAddr),
    /// An address where TLS is spoken.
    Tls(SocketAddr, Dialer),
    /// A UNIX socket.
    Unix(PathBuf),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) | Self::Tls(address, _) => write!(f, "{address}"),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

impl Options {
    /// Where the server is.
    ///
    /// # Errors
    /// When the address has no meaning.
    pub fn target(&self) -> Result<Target, LoadError> {
        if let Some(path) = &self.socket {
            return Ok(Target::Unix(path.clone()));
        }
        let found = resolve(&self.address);
        let address = found.ok_or_else(|| {
            LoadError::Options(format!("{} is not an address; give --address HOST:PORT", self.address))
        })?;
        let dialer = self.tls.dialer(&self.address).map_err(LoadError::Options)?;
        Ok(dialer.map_or(Target::Tcp(address), |dialer| Target::Tls(address, dialer)))
    }

    /// What a connection says first.
    #[must_use]
    pub fn greeting(&self) -> Vec<Vec<u8>> {
        let mut greeting = Vec::new();
        match (&self.user, &self.password) {
            (Some(user), Some(password)) => greeting.push(request(&["AUTH", user, password])),
            (None, Some(password)) if !password.is_empty() => greeting.push(request(&["AUTH", password])),
            _ => {}
        }
        if self.resp == 3 {
            greeting.push(request(&["HELLO", "3"]));
        }
        if self.is_unordered {
            greeting.push(RELAX_ORDER.to_vec());
        }
        greeting
    }

    /// What is sent, by weight.
    ///
    /// # Errors
    /// When a command or a weight has no meaning.
    pub fn mix(&self) -> Result<Mix, LoadError> {
        let mut mix = Mix::with_keys(self.keys);
        let preset = self.preset.map(|preset| match preset {
            Preset::A => "get=50,set=50",
            Preset::B => "get=95,set=5",
            Preset::C => "get",
            Preset::D => "get=95,insert=5",
            Preset::E => "scan=95,insert=5",
            Preset::F => "get=50,rmw=50",
        });
        for list in self.mix.as_deref().into_iter().chain(preset) {
            mix.add_list(list).map_err(LoadError::Options)?;
        }
        for command in &self.command {
            mix.add_command(command).map_err(LoadError::Options)?;
        }
        if mix.is_empty() {
            let name = match self.operation {
                Operation::Get => "get",
                Operation::Set | Operation::Fill => "set",
                Operation::Ping => "ping",
                Operation::Echo => "",
            };
            match name {
                "" => mix.add_echo(),
                _ => mix.add_list(name).map_err(LoadError::Options)?,
            }
        }
        if let ValueSizes::Fixed(bytes) = self.sizes() {
            mix.fix_lengths(bytes);
        }
        Ok(mix)
    }

    /// How many threads there are.
    #[must_use]
    pub fn threads(&self) -> u32 {
        self.cpus.as_ref().map_or(self.threads.unwrap_or(1), |cpus| cpus.0.len() as u32)
    }

    /// Whether every key is to be written once.
    pub(crate) const fn is_fill(&self) -> bool {
        matches!(self.operation, Operation::Fill)
    }

    /// How many connections or clients a thread has.
    pub(super) fn connections_of(&self, thread: u32) -> u32 {
        let threads = self.threads();
        let dealt = self.connections / threads + u32::from(thread < self.connections % threads);
        if self.near { self.connections } else { dealt }
    }

    /// How many operations a thread carries out, if their number decides when the load ends.
    pub(super) fn operations_of(&self, thread: u32) -> Option<u64> {
        let all = if self.is_fill() { Some(self.keys) } else { self.requests };
        let (thread, threads) = (u64::from(thread), u64::from(self.threads()));
        all.map(|all| all / threads + u64::from(thread < all % threads))
    }

    /// The name of what is sent.
    #[must_use]
    pub fn name(&self) -> String {
        match self.preset {
            Some(preset) => format!("ycsb-{preset:?}").to_lowercase(),
            None if self.mix.is_some() || !self.command.is_empty() => "mix".to_owned(),
            None => format!("{:?}", self.operation).to_lowercase(),
        }
    }

    pub(super) fn keys_by(&self) -> Distribution {
        match self.preset {
            // In order, dealt out among the threads: each key once.
            _ if self.is_fill() => Distribution::Sequential,
            Some(Preset::D) => Distribution::Latest,
            Some(_) => Distribution::Zipfian,
            None => self.distribution.unwrap_or(Distribution::Uniform),
        }
    }

    pub(super) const fn shape(&self) -> Shape {
        Shape { theta: self.theta, hot_keys: self.hot_keys, hot_traffic: self.hot_traffic }
    }

    pub(super) fn sizes(&self) -> ValueSizes {
        self.value_sizes.clone().unwrap_or(ValueSizes::Fixed(self.value_bytes))
    }
}

/// A request of these arguments.
#[must_use]
pub fn request(arguments: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments {
        bytes.extend_from_slice(format!("${}\r\n{argument}\r\n", argument.len()).as_bytes());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_several_addresses_the_one_that_listens_is_taken() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap();
        let closed = SocketAddr::from(([127, 0, 0, 2], open.port()));
        assert_eq!((resolve(&[closed, open][..]), resolve(closed)), (Some(open), Some(closed)));
    }
}
