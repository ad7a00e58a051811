//! The configuration of a server. One [table](SETTINGS) drives the flags, the environment, the
//! file, the errors and the documentation.
//!
//! Start with [`Config`] and [`Setting`]. [`Live`] holds the settings that can change at run time.
//! The crate starts no thread. The cores share a [`Live`] as a read-only snapshot.
//!
//! A setting `some-name` is the flag `--some-name`, the variable `PINION_SOME_NAME` and the key `some_name` (or
//! `some-name`) of the TOML file. Flags win over the environment, the environment over the file, the file over the
//! default. An unknown flag or key is an error. So is a variable that resembles a setting.

mod announce;
mod backend;
mod binds;
mod clients;
mod environment;
mod error;
mod file;
mod gateways;
mod live;
mod nodes;
mod notify;
mod password;
pub mod print;
mod redis;
mod resources;
mod table;
mod tls;
mod values;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

pub use announce::Announce;
pub use backend::IoBackend;
pub use binds::{Bind, BindName};
use binds::{LOOPBACK, parse_binds, show_binds};
use clap::{Arg, ArgAction, Command};
pub use clients::{ClientRules, OutputLimit, OutputLimits};
pub use error::{ConfigError, Source};
pub use file::at_line;
pub use gateways::Gateways;
pub use live::{Live, LiveError, reloadable};
pub use nodes::Nodes;
use nodes::{parse_name, show_join};
pub use notify::{EventClasses, NOTIFY_KEYSPACE_EVENTS, Notifications};
use pinion_command::ReadMode;
use pinion_io::collect::CollectTree as _;
use pinion_metrics::logging;
use pinion_protocol::handshake::Change;
use pinion_protocol::text::excerpt;
use pinion_protocol::tls::{Files, NodeFiles};
use pinion_state::members::Level;
pub use print::{as_toml, print};
pub use redis::translate_arguments;
pub use resources::Resources;
pub use table::{Kind, OTHER_VARIABLES, SETTINGS, Setting};
pub use tls::{TLS_FILES, TlsRules};
use tls::{parse_auth, show_auth, show_path};
pub use values::bytes as parse_size;
use values::{parse_bool, parse_choice, parse_count, parse_groups, parse_memory, parse_micros, parse_mode};

/// A password. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Vec<u8>);

impl Secret {
    /// The bytes a client must send.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(set)")
    }
}

/// Who may use DEBUG.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DebugAccess {
    /// Nobody.
    #[default]
    No,
    /// Who connects from this machine.
    Local,
    /// Everybody.
    Yes,
}

impl DebugAccess {
    const ALL: [Self; 3] = [Self::No, Self::Local, Self::Yes];

    const fn name(self) -> &'static str {
        match self {
            Self::No => "no",
            Self::Local => "local",
            Self::Yes => "yes",
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|access| access.name().eq_ignore_ascii_case(text.trim()));
        found.ok_or_else(|| "yes, no or local".to_owned())
    }
}

/// What a server is told at its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The addresses that clients connect to. At least one, unless there are `bind_names`.
    pub binds: Vec<Bind>,
    /// The host names in `bind`. The start resolves them and adds their addresses to `binds`.
    pub bind_names: Vec<BindName>,
    /// The port; 0 picks a free one, or none: [`Config::has_plain_port`].
    pub port: u16,
    /// The port for TLS, if there is one.
    pub tls_port: Option<u16>,
    /// What TLS needs.
    pub tls: Files,
    /// The socket file that clients connect to, if there is one.
    pub socket_file: Option<PathBuf>,
    /// Who may use it, as bits of its mode; `None`: whom the mask of the process allows.
    pub socket_mode: Option<u32>,
    /// The CPU of each core.
    pub cpus: Vec<usize>,
    /// Bytes of memory for everything.
    pub memory_bytes: u64,
    /// What carries out the I/O.
    pub io_backend: IoBackend,
    /// Data groups, for a first start.
    pub groups: Option<u32>,
    /// The number of databases that clients can SELECT.
    pub databases: u16,
    /// What clients must authenticate with.
    pub password: Option<Secret>,
    /// The file of users; `None`: there is the default user, and those that are made at run time.
    pub acl_file: Option<PathBuf>,
    /// The key file for encryption at rest.
    pub key_file: Option<PathBuf>,
    /// Whether listening beyond loopback needs a password.
    pub protected: bool,
    /// Connections that wait to be accepted, at most, on each core.
    pub backlog: u32,
    /// What holds for client connections.
    pub clients: ClientRules,
    /// Whether cluster clients are answered.
    pub cluster: bool,
    /// The first port of those that lead to one core each; 0 picks free ones.
    pub core_ports: Option<u16>,
    /// The address that they are told.
    pub announced: Option<IpAddr>,
    /// The host name and ports that they are told.
    pub announce: Announce,
    /// The nodes of the cluster; `None`: this one stands alone.
    pub nodes: Option<Nodes>,
    /// What TLS between them needs.
    pub nodes_tls: NodeFiles,
    /// Where metrics and health are shown; `None`: nowhere.
    pub admin: Option<SocketAddr>,
    /// The hosts under which the web console is served to any peer.
    pub console_hosts: Vec<String>,
    /// Whether the admin port uses TLS, if there is one.
    pub admin_tls: bool,
    /// The free disk space below which writes are refused.
    pub disk_reserve_bytes: u64,
    /// Further directories for tables.
    pub table_dirs: Vec<PathBuf>,
    /// Further directories for logs.
    pub wal_dirs: Vec<PathBuf>,
    /// The threads of each gateway but S3.
    pub gateway_threads: usize,
    /// The name that Sentinel clients ask for.
    pub sentinel_name: String,
    /// The other protocols that are served.
    pub gateways: Gateways,
    /// Where logs go, how they look, and what they hold at first.
    pub logs: logging::Options,
    /// Whether durations of requests are recorded.
    pub latency_tracking: bool,
    /// Whether the kernel reports when the input of clients arrived.
    pub socket_timestamps: bool,
    /// The setting `strict-order`.
    pub is_order_strict: bool,
    /// Whether this node leads nothing that another one can lead.
    pub is_drained: bool,
    /// Whether it hands leaderships over so that they are spread.
    pub spreads_leaderships: bool,
    /// The failure domain of this node, or nothing.
    pub zone: String,
    /// Requests that take so many microseconds stand in the slow log; negative: none.
    pub slowlog_above_micros: i64,
    /// Entries of the slow log, at most.
    pub slowlog_max: usize,
    /// Entries of the log of what users were refused, at most.
    pub acl_log_max: usize,
    /// Bytes of memory above which commands that add to it are refused; 0: none.
    pub maxmemory: u64,
    /// See `pinion_lsm::Options::disk_bytes_per_second`.
    pub disk_bytes_per_second: u64,
    /// Bytes of tables that are read again in a second, to find damage; 0: none.
    pub scrub_bytes_per_second: u64,
    /// Bytes of snapshots that all cores together copy from other nodes in a second; 0: as many as they can.
    pub snapshot_bytes_per_second: u64,
    /// The number of commands of one group that may run at the same time.
    pub apply_parallelism: u32,
    /// Values of at least so many bytes go to blob files; 0: none does.
    pub blob_bytes_min: u64,
    /// Who may use DEBUG.
    pub debug: DebugAccess,
    /// What takes so many milliseconds is kept for LATENCY; 0: nothing is.
    pub latency_monitor_millis: u64,
    /// How long the server retries a request before it fails, in milliseconds.
    pub request_timeout_ms: u64,
    /// The read mode of connections that have chosen none.
    pub reads: ReadMode,
    /// The keyspace events that are published.
    pub event_classes: EventClasses,
    /// Groups whose losses are accepted by this start.
    pub accept_losses: Vec<u32>,
    /// The file that it was read from, if any.
    pub file: Option<PathBuf>,
    /// Every setting as it was given or defaulted, secrets left out, by name.
    pub shown: Vec<(&'static str, String)>,
}

/// What the machine offers: the source of defaults, and of what is possible.
#[derive(Clone, Debug)]
pub struct Hardware {
    /// CPUs this process may use.
    pub cpus: Vec<usize>,
    /// Bytes of memory this process may use.
    pub memory_bytes: u64,
}

/// What is slow for the slow log unless it is told, in microseconds.
pub const SLOWLOG_ABOVE_MICROS: i64 = 10_000;
/// Entries of the slow log unless it is told.
pub const SLOWLOG_MAX: usize = 128;
/// The default of `request-timeout`, in milliseconds.
pub const REQUEST_TIMEOUT_MS: u64 = 10_000;
/// Its largest value.
const REQUEST_TIMEOUT_MS_MAX: i64 = 600_000;
/// Entries of ACL LOG unless it is told.
pub const ACL_LOG_MAX: usize = 128;
/// Bytes of tables that are read again in a second, unless it is told.
const SCRUB_BYTES_PER_SECOND: u64 = 8 << 20;
/// A smaller value shares a block of the disk with others.
const BLOB_BYTES_MIN: u64 = 4 << 10;
/// Bytes that the disk reads and writes in a second, unless it is told: nothing is known of it.
pub const DISK_BYTES_PER_SECOND: u64 = 0;
/// Connections that wait to be accepted on each core, unless it is told.
pub const BACKLOG: u32 = 1024;
/// The default number of databases.
pub const DATABASES: u16 = 16;
/// The default of `sentinel-name`.
pub const SENTINEL_NAME: &str = "mymaster";
/// The port of plain bytes, unless it is said.
const PORT: u16 = 6379;
/// The least memory a core works with, in bytes.
pub const MEMORY_BYTES_PER_CORE_MIN: u64 = 96 << 20;
/// With less memory than this for each core, overload can exceed the setting `memory` by more than a tenth.
pub const SAFE_MEMORY_BYTES_PER_CORE: u64 = 128 << 20;

/// Where values come from, before they are judged.
#[derive(Default)]
pub struct Given {
    /// By name.
    values: BTreeMap<&'static str, (Source, String)>,
    /// What was ignored, and why.
    warnings: Vec<String>,
}

impl Given {
    /// Reads flags, environment and the file that either names. Of the environment, only what begins with `PINION_` counts.
    ///
    /// `read` reads a file: the configuration file, and the file of a password.
    pub fn collect(
        flags: &BTreeMap<String, String>,
        env: &BTreeMap<String, OsString>,
        read: &dyn Fn(&Path) -> std::io::Result<String>,
    ) -> Result<Self, ConfigError> {
        let mut given = Self::default();
        given.add_environment(env)?;
        for setting in SETTINGS {
            if let Some(value) = flags.get(setting.name) {
                given.values.insert(setting.name, (Source::Flag(setting.name), value.clone()));
            }
        }
        if let Some((_, path)) = given.values.get("config").cloned() {
            let path = PathBuf::from(path);
            let text = read(&path)
                .map_err(|cause| ConfigError::Unreadable { path: path.clone(), reason: cause.to_string() })?;
            for (setting, value) in file::parse(&path, &text)? {
                let source = Source::File { path: path.clone(), key: setting.key() };
                given.values.entry(setting.name).or_insert((source, value));
            }
        }
        Ok(given)
    }

    fn value<T>(
        &self,
        name: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        let Some((source, value)) = self.values.get(name) else { return Ok(None) };
        let setting = Setting::named(name).expect("names come from the table");
        parse(value).map(Some).map_err(|expected| ConfigError::Value {
            given: source.clone(),
            value: if setting.kind == Kind::Secret { "(not shown)".to_owned() } else { excerpt(value) },
            expected,
        })
    }

    /// A number within the range that the table gives.
    fn count<T: TryFrom<u64>>(&self, name: &'static str) -> Result<Option<T>, ConfigError> {
        let (min, max) = Setting::named(name).and_then(|setting| setting.range).expect("it has a range");
        let bound = |bound: i64| u64::try_from(bound).expect("counts are never negative");
        let count = self.value(name, |text| parse_count(text, bound(min), bound(max)))?;
        Ok(count.map(|count| T::try_from(count).ok().expect("its type holds the range")))
    }

    /// One of the words that the table gives.
    fn choice(&self, name: &'static str) -> Result<Option<&'static str>, ConfigError> {
        let setting = Setting::named(name).expect("names come from the table");
        self.value(name, |text| parse_choice(text, setting).ok_or_else(|| setting.expected()))
    }

    /// A path: any text but none.
    fn path(&self, name: &'static str) -> Result<Option<PathBuf>, ConfigError> {
        self.value(name, |text| {
            let possible = (1..libc::PATH_MAX as usize).contains(&text.len()) && !text.contains('\0');
            possible.then(|| PathBuf::from(text)).ok_or_else(|| "a path of 1 to 4095 bytes".to_owned())
        })
    }

    /// Judges what was given and fills in the defaults.
    pub fn resolve(
        &self,
        hardware: &Hardware,
        read: &dyn Fn(&Path) -> std::io::Result<String>,
    ) -> Result<Config, ConfigError> {
        self.resolve_within(&Resources::from(hardware.clone()), read, &mut Vec::new())
    }

    /// Like [`Given::resolve`], with all limits of the process. Appends to `warnings`, also when it fails.
    pub fn resolve_within(
        &self,
        resources: &Resources,
        read: &dyn Fn(&Path) -> std::io::Result<String>,
        warnings: &mut Vec<String>,
    ) -> Result<Config, ConfigError> {
        warnings.extend_from_slice(&self.warnings);
        let announced = |text: &str| {
            let expected = "an IP address, like 10.0.0.1 or ::1; give a name to cluster-announce-hostname";
            text.parse().map_err(|_| expected.to_owned())
        };
        let (binds, bind_names) =
            self.value("bind", parse_binds)?.unwrap_or_else(|| (vec![LOOPBACK], Vec::new()));
        let (cpus, memory_bytes) = self.cores_and_memory(resources, warnings)?;
        let config = Config {
            data_dir: self.path("data-dir")?.unwrap_or("pinion-data".into()),
            binds,
            bind_names,
            port: self.count("port")?.unwrap_or(PORT),
            tls_port: self.tls_port()?,
            tls: Files {
                cert: self.path("tls-cert-file")?,
                key: self.path("tls-key-file")?,
                ca: self.path("tls-ca-cert-file")?,
                auth: self.value("tls-auth-clients", parse_auth)?.unwrap_or_default(),
            },
            socket_file: self.path("unixsocket")?,
            socket_mode: self.value("unixsocketperm", parse_mode)?.filter(|&mode| mode > 0),
            memory_bytes,
            io_backend: self.choice("io-backend")?.and_then(IoBackend::named).unwrap_or_default(),
            groups: self.count("groups")?,
            databases: self.count("databases")?.unwrap_or(DATABASES),
            password: self.password(read, warnings)?,
            acl_file: self.path("aclfile")?,
            key_file: self.path("encryption-key-file")?,
            protected: self.value("protected-mode", parse_bool)?.unwrap_or(true),
            backlog: self.count("tcp-backlog")?.unwrap_or(BACKLOG),
            clients: self.clients()?,
            cluster: self.value("cluster-enabled", parse_bool)?.unwrap_or(false),
            announced: self.value("cluster-announce-ip", announced)?,
            announce: self.announce()?,
            core_ports: self.core_ports(cpus.len())?,
            nodes: self.nodes(cpus.len())?,
            nodes_tls: self.nodes_tls()?,
            admin: self.admin()?,
            console_hosts: self.value("console-hosts", values::parse_hosts)?.unwrap_or_default(),
            gateways: self.gateways()?,
            logs: self.logs()?,
            socket_timestamps: self.value("socket-timestamps", parse_bool)?.unwrap_or(false),
            is_order_strict: self.value("strict-order", parse_bool)?.unwrap_or(true),
            latency_tracking: self.value("latency-tracking", parse_bool)?.unwrap_or(true),
            is_drained: self.value("drained", parse_bool)?.unwrap_or(false),
            spreads_leaderships: self.value("spread-leaderships", parse_bool)?.unwrap_or(true),
            zone: self.value("zone", parse_name)?.unwrap_or_default(),
            event_classes: self
                .value(NOTIFY_KEYSPACE_EVENTS, |text| {
                    EventClasses::parse(text.trim_matches('"'))
                        .map_err(|_| "letters out of Ag$lshzxeKEtmdn, like Egx".to_owned())
                })?
                .unwrap_or_default(),
            latency_monitor_millis: self
                .value("latency-monitor-threshold", |text| parse_count(text, 0, i64::MAX as u64))?
                .unwrap_or(0),
            request_timeout_ms: self.count("request-timeout")?.unwrap_or(REQUEST_TIMEOUT_MS),
            reads: self
                .value("reads", |text| {
                    ReadMode::parse(text.trim_matches('"')).ok_or_else(|| ReadMode::EXPECTED.to_owned())
                })?
                .unwrap_or(if self.join()? == Some(Change::JoinAsReader) && self.listed_nodes()?.is_some() {
                    ReadMode::Replica
                } else {
                    ReadMode::Leader
                }),
            slowlog_above_micros: self
                .value("slowlog-log-slower-than", parse_micros)?
                .unwrap_or(SLOWLOG_ABOVE_MICROS),
            slowlog_max: self.count("slowlog-max-len")?.unwrap_or(SLOWLOG_MAX),
            acl_log_max: self.count("acllog-max-len")?.unwrap_or(ACL_LOG_MAX),
            maxmemory: self.value("maxmemory", parse_memory)?.unwrap_or(0),
            disk_bytes_per_second: self
                .value("disk-bytes-per-second", parse_memory)?
                .unwrap_or(DISK_BYTES_PER_SECOND),
            scrub_bytes_per_second: self
                .value("scrub-bytes-per-second", parse_memory)?
                .unwrap_or(SCRUB_BYTES_PER_SECOND),
            snapshot_bytes_per_second: self.value("snapshot-bytes-per-second", parse_memory)?.unwrap_or(0),
            apply_parallelism: self
                .count("apply-parallelism")?
                .unwrap_or(pinion_state::limits::APPLY_PARALLELISM),
            blob_bytes_min: self.value("blob-bytes-min", parse_memory)?.unwrap_or(BLOB_BYTES_MIN),
            debug: self.value("enable-debug-command", DebugAccess::parse)?.unwrap_or_default(),
            accept_losses: self.value("accept-loss", parse_groups)?.unwrap_or_default(),
            admin_tls: self.value("admin-tls", parse_bool)?.unwrap_or(false),
            disk_reserve_bytes: self.value("disk-reserve", parse_memory)?.unwrap_or(1 << 30),
            table_dirs: self.value("table-dirs", parse_directories)?.unwrap_or_default(),
            wal_dirs: self.value("wal-dirs", parse_directories)?.unwrap_or_default(),
            gateway_threads: self.gateway_threads(cpus.len())? as usize,
            sentinel_name: self
                .value("sentinel-name", parse_name)?
                .filter(|name| !name.is_empty())
                .unwrap_or_else(|| SENTINEL_NAME.to_owned()),
            cpus,
            file: self.values.get("config").map(|(_, path)| PathBuf::from(path)),
            shown: Vec::new(),
        };
        // Whether an ACL file lets anybody in is seen when it is read.
        let open = config.protected && config.password.is_none() && config.acl_file.is_none();
        if let Some(bind) = config.beyond_loopback().filter(|_| open) {
            return Err(ConfigError::Exposed { bind });
        }
        Ok(Config { shown: config.show(), ..config })
    }
}

impl Given {
    fn clients(&self) -> Result<ClientRules, ConfigError> {
        let defaults = ClientRules::default();
        Ok(ClientRules {
            clients_max: self.count("maxclients")?.unwrap_or(defaults.clients_max),
            timeout_secs: self.count("timeout")?.unwrap_or(defaults.timeout_secs),
            keepalive_secs: self.count("tcp-keepalive")?.unwrap_or(defaults.keepalive_secs),
            tracked_keys_max: self.count("tracking-table-max-keys")?.unwrap_or(defaults.tracked_keys_max),
            output: self
                .value("client-output-buffer-limit", |text| {
                    let expected = "class, hard limit, soft limit and seconds, like 'normal 256mb 64mb 60'";
                    defaults.output.with(text).map_err(|_| expected.to_owned())
                })?
                .unwrap_or(defaults.output),
            ..defaults
        })
    }

    fn tls_port(&self) -> Result<Option<u16>, ConfigError> {
        let plain: u64 = self.count("port")?.unwrap_or(PORT.into());
        let port = self.value("tls-port", |text| match parse_count(text, 0, u16::MAX.into())? {
            port if port > 0 && port == plain => Err(format!(
                "a port other than {plain}, which is the plaintext port; --port 0 turns that one off"
            )),
            port => Ok(u16::try_from(port).expect("within its range")),
        })?;
        Ok(port.filter(|&port| port > 0))
    }

    fn core_ports(&self, cores: usize) -> Result<Option<u16>, ConfigError> {
        let cluster = self.value("cluster-enabled", parse_bool)?.unwrap_or(false);
        let shared: [u64; 2] =
            [self.count("port")?.unwrap_or(PORT.into()), self.tls_port()?.map_or(0, u64::from)];
        let (cores, has_nodes) = (cores as u64, self.listed_nodes()?.is_some());
        self.value("core-ports", |text| {
            let first = parse_count(text, 0, 65_536 - cores)?;
            if has_nodes {
                return Err(
                    "no value together with --nodes: a cluster directs clients to nodes, not to cores"
                        .to_owned(),
                );
            }
            if !cluster {
                return Err(
                    "cluster-enabled yes as well: only Redis Cluster clients use these ports".to_owned()
                );
            }
            let taken = shared.into_iter().find(|port| first != 0 && (first..first + cores).contains(port));
            if let Some(port) = taken {
                return Err(format!(
                    "{cores} consecutive ports that do not include {port}, which all cores share"
                ));
            }
            Ok(u16::try_from(first).expect("within its range"))
        })
    }

    fn logs(&self) -> Result<logging::Options, ConfigError> {
        let format = self.choice("log-format")?.unwrap_or("text");
        let level = self.choice("log-level")?.and_then(logging::level_named);
        Ok(logging::Options {
            // As in Redis, an empty name means standard output.
            file: if self.values.get("logfile").is_some_and(|(_, name)| name.is_empty()) {
                None
            } else {
                self.path("logfile")?
            },
            format: if format == "json" { logging::Format::Json } else { logging::Format::Text },
            level: level.unwrap_or(logging::LEVEL),
        })
    }

    fn admin(&self) -> Result<Option<SocketAddr>, ConfigError> {
        let bind = self.value("admin-bind", values::parse_ip)?.unwrap_or(LOOPBACK.address);
        let exposed = self.value("admin-exposed", parse_bool)?.unwrap_or(false);
        let Some(port) = self.count("admin-port")? else { return Ok(None) };
        if !bind.is_loopback() && !exposed {
            return Err(ConfigError::AdminExposed { bind });
        }
        Ok(Some(SocketAddr::new(bind, port)))
    }
}

/// Drops the spaces around each path, and empty entries.
fn parse_directories(text: &str) -> Result<Vec<PathBuf>, String> {
    let paths = Vec::from_iter(text.split(',').map(str::trim).filter(|path| !path.is_empty()));
    let are_possible = paths.iter().all(|path| path.len() < libc::PATH_MAX as usize && !path.contains('\0'));
    are_possible
        .then(|| paths.into_iter().map(PathBuf::from).collect())
        .ok_or_else(|| "paths of up to 4095 bytes, separated by commas".to_owned())
}

impl Config {
    /// An address that clients on other machines may reach, if there is one.
    #[must_use]
    pub fn beyond_loopback(&self) -> Option<IpAddr> {
        self.binds.iter().map(|bind| bind.address).find(|address| !address.is_loopback())
    }

    /// Whether there is a port on which plain bytes are spoken. `port 0` is a free one, unless clients can come in otherwise:
    /// then there is none, as in redis-server.
    #[must_use]
    pub const fn has_plain_port(&self) -> bool {
        self.port > 0 || (self.tls_port.is_none() && self.socket_file.is_none())
    }

    /// Whether there is an admin port that uses TLS.
    #[must_use]
    pub const fn has_admin_tls(&self) -> bool {
        self.admin.is_some() && self.admin_tls
    }

    fn show(&self) -> Vec<(&'static str, String)> {
        let cpus: Vec<String> = self.cpus.iter().map(usize::to_string).collect();
        let losses: Vec<String> = self.accept_losses.iter().map(u32::to_string).collect();
        let mut shown = vec![
            ("accept-loss", losses.join(",")),
            (
                "encryption-key-file",
                self.key_file.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
            ),
            ("aclfile", self.acl_file.as_ref().map(|path| path.display().to_string()).unwrap_or_default()),
            ("acllog-max-len", self.acl_log_max.to_string()),
            ("admin-bind", self.admin.map(|at| at.ip().to_string()).unwrap_or_default()),
            ("admin-port", self.admin.map(|at| at.port().to_string()).unwrap_or_default()),
            ("disk-bytes-per-second", self.disk_bytes_per_second.to_string()),
            ("bind", show_binds(&self.binds, &self.bind_names)),
            ("apply-parallelism", self.apply_parallelism.to_string()),
            ("blob-bytes-min", self.blob_bytes_min.to_string()),
            ("client-output-buffer-limit", self.clients.output.to_string()),
            ("cluster-announce-ip", self.announced.map(|at| at.to_string()).unwrap_or_default()),
            ("cluster-enabled", if self.cluster { "yes" } else { "no" }.to_owned()),
            ("console-hosts", self.console_hosts.join(" ")),
            ("core-ports", self.core_ports.map(|first| first.to_string()).unwrap_or_default()),
            ("cores", cpus.join(",")),
            ("data-dir", self.data_dir.display().to_string()),
            ("databases", self.databases.to_string()),
            ("enable-debug-command", self.debug.name().to_owned()),
            ("groups", self.groups.map(|groups| groups.to_string()).unwrap_or_default()),
            (
                "log-format",
                if self.logs.format == logging::Format::Json { "json" } else { "text" }.to_owned(),
            ),
            ("io-backend", self.io_backend.name().to_owned()),
            ("log-level", logging::name_of(self.logs.level).to_owned()),
            ("logfile", self.logs.file.as_ref().map(|path| path.display().to_string()).unwrap_or_default()),
            (
                "read-replica",
                if self.nodes.as_ref().is_some_and(|nodes| nodes.join == Some(Change::JoinAsReader)) {
                    "yes"
                } else {
                    "no"
                }
                .to_owned(),
            ),
            ("join", self.nodes.as_ref().map(|nodes| show_join(nodes.join)).unwrap_or_default()),
            ("drained", if self.is_drained { "yes" } else { "no" }.to_owned()),
            ("spread-leaderships", if self.spreads_leaderships { "yes" } else { "no" }.to_owned()),
            (NOTIFY_KEYSPACE_EVENTS, self.event_classes.to_string()),
            ("tracking-table-max-keys", self.clients.tracked_keys_max.to_string()),
            ("latency-monitor-threshold", self.latency_monitor_millis.to_string()),
            ("strict-order", if self.is_order_strict { "yes" } else { "no" }.to_owned()),
            ("socket-timestamps", if self.socket_timestamps { "yes" } else { "no" }.to_owned()),
            ("latency-tracking", if self.latency_tracking { "yes" } else { "no" }.to_owned()),
            ("maxclients", self.clients.clients_max.to_string()),
            ("maxmemory", self.maxmemory.to_string()),
            ("reads", self.reads.to_string()),
            ("request-timeout", self.request_timeout_ms.to_string()),
            ("memory", self.memory_bytes.to_string()),
            ("cluster-name", self.nodes.as_ref().map(|nodes| nodes.cluster_name.clone()).unwrap_or_default()),
            ("node", self.nodes.as_ref().map(|nodes| nodes.own_endpoint().to_string()).unwrap_or_default()),
            ("nodes", self.nodes.as_ref().map(Nodes::show).unwrap_or_default()),
            ("nodes-tls-ca-cert-file", show_path(self.nodes_tls.ca.as_ref())),
            ("nodes-tls-cert-file", show_path(self.nodes_tls.cert.as_ref())),
            ("nodes-tls-key-file", show_path(self.nodes_tls.key.as_ref())),
            (
                "replication-factor",
                self.nodes
                    .as_ref()
                    .and_then(|nodes| nodes.replication_factor)
                    .map(|factor| factor.to_string())
                    .unwrap_or_default(),
            ),
            ("placement", self.nodes.as_ref().map(Nodes::show_placement).unwrap_or_default()),
            ("port", self.port.to_string()),
            ("protected-mode", if self.protected { "yes" } else { "no" }.to_owned()),
            ("scrub-bytes-per-second", self.scrub_bytes_per_second.to_string()),
            ("slowlog-log-slower-than", self.slowlog_above_micros.to_string()),
            ("slowlog-max-len", self.slowlog_max.to_string()),
            ("zone", self.zone.clone()),
            ("snapshot-bytes-per-second", self.snapshot_bytes_per_second.to_string()),
            ("tcp-backlog", self.backlog.to_string()),
            ("tcp-keepalive", self.clients.keepalive_secs.to_string()),
            ("timeout", self.clients.timeout_secs.to_string()),
            ("tls-auth-clients", show_auth(self.tls.auth).to_owned()),
            ("tls-ca-cert-file", show_path(self.tls.ca.as_ref())),
            ("tls-cert-file", show_path(self.tls.cert.as_ref())),
            ("tls-key-file", show_path(self.tls.key.as_ref())),
            ("tls-port", self.tls_port.unwrap_or(0).to_string()),
            ("unixsocket", show_path(self.socket_file.as_ref())),
            ("unixsocketperm", format!("{:o}", self.socket_mode.unwrap_or(0))),
        ];
        shown.extend(self.gateways.show());
        shown.extend(self.announce.show());
        let list = |dirs: &[PathBuf]| Vec::from_iter(dirs.iter().map(|dir| dir.to_string_lossy())).join(",");
        shown.extend([
            ("admin-tls", if self.admin_tls { "yes" } else { "no" }.to_owned()),
            ("disk-reserve", self.disk_reserve_bytes.to_string()),
            ("table-dirs", list(&self.table_dirs)),
            ("wal-dirs", list(&self.wal_dirs)),
            ("gateway-threads", self.gateway_threads.to_string()),
            ("sentinel-name", self.sentinel_name.clone()),
        ]);
        shown
    }
}

/// The flag that prints the configuration instead of serving.
pub const PRINT_CONFIG: &str = "print-config";

/// What `--version` prints after the name of a program.
#[must_use]
pub fn version() -> &'static str {
    static TEXT: LazyLock<String> =
        LazyLock::new(|| format!("{} (feature level {})", env!("CARGO_PKG_VERSION"), Level::OWN.0));
    &TEXT
}

/// The command line of the server, made from the table.
#[must_use]
pub fn command() -> Command {
    let mut command = Command::new("pinion")
        .version(version())
        .next_line_help(true)
        .about("A distributed, durable key-value server that speaks the Redis protocol")
        .after_help("A flag overrides the environment variable, which overrides the configuration file.")
        .arg(
            Arg::new(PRINT_CONFIG)
                .long(PRINT_CONFIG)
                .action(ArgAction::SetTrue)
                .help("Check the configuration, print it as a commented TOML file, and exit"),
        );
    for setting in SETTINGS {
        let (variable, default) = (setting.variable(), setting.default);
        let range = setting.range.map(|(min, max)| match max {
            i64::MAX => format!(" [from: {min}]"),
            max => format!(" [range: {min} to {max}]"),
        });
        let range = range.unwrap_or_default();
        let help = format!("{}\n[env: {variable}] [default: {default}]{range}", setting.docs);
        let arg = Arg::new(setting.name).long(setting.name).value_name(setting.value_name).help(help);
        command = command.arg(arg.help_heading(setting.heading()).action(ArgAction::Set));
    }
    command
}

/// [`command`] as the server parses it: a flag that was renamed is refused with its present name. No completion shall offer that one.
#[must_use]
pub fn parser() -> Command {
    let (former, present) = file::RENAMED;
    let refuse = move |_: &str| Err::<String, _>(format!("this setting was renamed to --{present}"));
    command().arg(Arg::new(former).long(former).hide(true).value_parser(refuse))
}

/// The flags of a parsed command line, by name.
#[must_use]
pub fn flags(matches: &clap::ArgMatches) -> BTreeMap<String, String> {
    let given = |setting: &Setting| {
        matches.get_one::<String>(setting.name).map(|value| (setting.name.to_owned(), value.clone()))
    };
    SETTINGS.iter().filter_map(given).collect_tree()
}
