//! The table of settings.

use crate::observe::slow::LOG_MAX;

/// What a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A file or directory.
    Path,
    /// An IP address.
    Address,
    /// A list of IP addresses.
    Addresses,
    /// Words.
    Text,
    /// A whole number.
    Count,
    /// Bytes, with or without a unit.
    Bytes,
    /// A list of CPUs.
    Cpus,
    /// A list of groups.
    Groups,
    /// A list of nodes.
    Nodes,
    /// A node.
    Node,
    /// Yes or no.
    Bool,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// What must not be shown.
    Secret,
}

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Its name, as a flag without the dashes.
    pub name: &'static str,
    /// What its value is.
    pub kind: Kind,
    /// A word for the value in the help.
    pub value_name: &'static str,
    /// What holds when it is not given, in words.
    pub default: &'static str,
    /// One line.
    pub docs: &'static str,
    /// The least and the greatest number, where the kind is one and the machine does not decide.
    pub range: Option<(i64, i64)>,
    /// What is counted, if the value is a number of something that its name does not tell.
    pub unit: &'static str,
    /// Whether it may change while the server runs.
    pub reloads: bool,
}

/// How the variables of settings begin.
pub const PREFIX: &str = "PINION_";

/// Variables that begin like those of settings and are none: `pinionctl` logs in with them, or the project's own checks read them
/// and start servers.
pub const OTHER_VARIABLES: &[&str] = &[
    "PINION_BLESS",
    "PINION_CHAOS_SECONDS",
    "PINION_CLUSTER_SEEDS",
    "PINION_COMMIT",
    "PINION_CRASH_STEP",
    "PINION_CUTS",
    "PINION_FUZZ_SECONDS",
    "PINION_GROUPS_SEEDS",
    "PINION_KILLS",
    "PINION_ORACLE_COMMANDS",
    "PINION_ORACLE_PAYLOADS",
    "PINION_PASSWORD",
    "PINION_PLANTED",
    "PINION_POINTS",
    "PINION_ROUNDS",
    "PINION_SCALE",
    "PINION_SEED",
    "PINION_SEEDS",
    "PINION_SIM_SEEDS",
    "PINION_STAGES",
    "PINION_USER",
];

impl Setting {
    /// The setting of that name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        SETTINGS.iter().find(|setting| setting.name == name)
    }

    /// What its value is, in words for people.
    #[must_use]
    pub fn expected(&self) -> String {
        let unit = if self.unit.is_empty() { String::new() } else { format!(" of {}", self.unit) };
        match self.kind {
            Kind::Path => "a path".to_owned(),
            Kind::Address => "an IP address, like 127.0.0.1 or ::1".to_owned(),
            Kind::Addresses => "IP addresses, like 127.0.0.1 or \"127.0.0.1 ::1\"".to_owned(),
            Kind::Text => "a text".to_owned(),
            Kind::Count => match self.range {
                Some((min, i64::MAX)) => format!("a whole number{unit} from {min} on"),
                Some((min, max)) => format!("a whole number{unit} from {min} to {max}"),
                None => format!("a whole number{unit}"),
            },
            Kind::Bytes => "bytes, like 512MiB or 4GiB".to_owned(),
            Kind::Cpus => "CPUs, like 0,1 or 0-3".to_owned(),
            Kind::Groups => "groups, each once, like 16 or 16,17".to_owned(),
            Kind::Nodes => {
                "addresses with ports, like \"10.0.0.1:7400 10.0.0.2:7400 10.0.0.3:7400\"".to_owned()
            }
            Kind::Node => "an address with a port, like 10.0.0.1:7400".to_owned(),
            Kind::Bool => "yes or no".to_owned(),
            Kind::Choice(words) => format!("one of {}", words.join(", ")),
            Kind::Secret => "a text, never shown".to_owned(),
        }
    }

    /// Its environment variable.
    #[must_use]
    pub fn variable(&self) -> String {
        format!("{PREFIX}{}", self.name.replace('-', "_").to_uppercase())
    }

    /// Its key in a file.
    #[must_use]
    pub fn key(&self) -> String {
        self.name.replace('-', "_")
    }
}

const fn setting(
    name: &'static str,
    kind: Kind,
    value_name: &'static str,
    default: &'static str,
    docs: &'static str,
) -> Setting {
    Setting { name, kind, value_name, default, docs, range: None, unit: "", reloads: false }
}

impl Setting {
    const fn reloads(self) -> Self {
        Self { reloads: true, ..self }
    }

    const fn within(self, min: i64, max: i64) -> Self {
        Self { range: Some((min, max)), ..self }
    }

    const fn counting(self, unit: &'static str) -> Self {
        Self { unit, ..self }
    }
}

/// Every setting.
pub const SETTINGS: &[Setting] = &[
    setting("config", Kind::Path, "FILE", "none", "A TOML file with settings"),
    setting(
        "data-dir",
        Kind::Path,
        "DIR",
        "./pinion-data",
        "Where the data lives; made when it is not there",
    ),
    setting(
        "bind",
        Kind::Addresses,
        "LIST",
        "127.0.0.1",
        "The addresses that clients connect to, like '127.0.0.1 ::1'; * is all of IPv4, ::* all of IPv6; one behind - may be missing",
    ),
    setting("port", Kind::Count, "N", "6379", "The port that clients connect to; 0 picks a free one, or none when there is a tls-port or a unixsocket").within(0, 65_535),
    setting("tls-port", Kind::Count, "N", "none", "The port for clients that speak TLS; 0: none").within(0, 65_535),
    setting(
        "tls-cert-file",
        Kind::Path,
        "FILE",
        "none",
        "The certificate of the server in PEM, followed by those between it and a root",
    )
    .reloads(),
    setting("tls-key-file", Kind::Path, "FILE", "none", "The private key of that certificate in PEM").reloads(),
    setting(
        "tls-ca-cert-file",
        Kind::Path,
        "FILE",
        "none",
        "The roots of clients' certificates in PEM",
    )
    .reloads(),
    setting(
        "tls-auth-clients",
        Kind::Choice(&["no", "optional", "yes"]),
        "no|optional|yes",
        "yes",
        "Whether clients that speak TLS must show a certificate",
    )
    .reloads(),
    setting("unixsocket", Kind::Path, "FILE", "none", "A socket file for clients on this machine"),
    setting(
        "unixsocketperm",
        Kind::Count,
        "MODE",
        "as the mask of the process says",
        "Who may use that file, as octal digits like 700",
    )
    .within(0, 777),
    setting("cores", Kind::Cpus, "LIST", "all", "The CPUs to run on, one core each, like 0,1 or 0-3"),
    setting(
        "memory",
        Kind::Bytes,
        "BYTES",
        "two fifths of the machine's",
        "Memory for everything, like 4GiB",
    ),
    setting(
        "groups",
        Kind::Count,
        "N",
        "four per core",
        "Data groups, decided at the first start for ever",
    )
    .within(1, 16_384),
    setting(
        "requirepass",
        Kind::Secret,
        "PASSWORD",
        "none",
        "What clients must send with AUTH; others can see flags",
    ),
    setting("requirepass-file", Kind::Path, "FILE", "none", "A file whose first line is that password"),
    setting(
        "aclfile",
        Kind::Path,
        "FILE",
        "none",
        "Users and what they may do, as ACL SAVE writes them; read at the start, by ACL LOAD and by SIGHUP",
    ),
    setting(
        "protected-mode",
        Kind::Bool,
        "yes|no",
        "yes",
        "Refuse to listen beyond loopback without a password",
    ),
    setting("maxclients", Kind::Count, "N", "10000", "Client connections, at most")
        .within(1, 1_000_000)
        .reloads(),
    setting(
        "timeout",
        Kind::Count,
        "SECONDS",
        "0",
        "Close clients that are silent for so long; 0: none",
    )
    .within(0, i32::MAX as i64)
    .reloads(),
    setting(
        "tcp-keepalive",
        Kind::Count,
        "SECONDS",
        "300",
        "Ask clients that are silent for so long whether they are still there, so that dead ones are closed; 0: never",
    )
    .within(0, i32::MAX as i64)
    .reloads(),
    setting(
        "tcp-backlog",
        Kind::Count,
        "N",
        "1024",
        "Connections that wait to be accepted on each core, at most; the kernel allows net.core.somaxconn",
    )
    .within(1, i32::MAX as i64),
    setting(
        "client-output-buffer-limit",
        Kind::Text,
        "CLASS HARD SOFT SECONDS",
        "normal 0 0 0",
        "Close clients that leave HARD bytes of replies untaken, or SOFT bytes for SECONDS; 0: no limit",
    )
    .reloads(),
    setting(
        "cluster-enabled",
        Kind::Bool,
        "yes|no",
        "no",
        "Answer CLUSTER, so that cluster clients may be used; any core still answers whatever it is asked",
    ),
    setting(
        "cluster-announce-ip",
        Kind::Address,
        "ADDR",
        "the one that the client connected to",
        "The address that cluster clients are told",
    ),
    setting(
        "core-ports",
        Kind::Count,
        "N",
        "none",
        "In cluster mode, the first of as many ports as there are cores: each leads to its core; 0 picks free ones",
    )
    .within(0, 65_535),
    setting(
        "nodes",
        Kind::Nodes,
        "LIST",
        "none: this one stands alone",
        "The nodes of the cluster, this one included, like '10.0.0.1:7400 10.0.0.2:7400 10.0.0.3:7400'; the same on all of them at their first start. The \
         cores of each listen to the others at that port and those behind it",
    ),
    setting("node", Kind::Node, "ADDR:PORT", "none", "Which of the nodes this one is"),
    setting("cluster-name", Kind::Text, "NAME", "none", "What the cluster is called: only nodes that say the same found it together, or join it"),
    setting("replication-factor", Kind::Count, "N", "3 at the first start", "On how many nodes of a cluster each key is; decided by those that found it with --nodes")
    .within(pinion_shard::limits::REPLICATION_FACTOR as i64, pinion_shard::limits::MEMBERS_MAX as i64),
    setting("placement", Kind::Text, "SETS", "spread evenly", "On which of --nodes the data groups are founded: sets like A+B+C A+D+E, which they take in turn; leave it out after the first start"),
    setting(
        "join",
        Kind::Text,
        "yes|no|ID",
        "no",
        "Let a node with a new directory join the cluster of the others: as one more, or in the place of the member with this id, which is \
         lost; without effect as soon as it is a member",
    ),
    setting(
        "nodes-tls-cert-file",
        Kind::Path,
        "FILE",
        "none",
        "The certificate that other nodes are shown, in PEM, for the IP address of this one; with it nodes speak only TLS to each other",
    )
    .reloads(),
    setting(
        "nodes-tls-key-file",
        Kind::Path,
        "FILE",
        "none",
        "The private key of that certificate in PEM",
    )
    .reloads(),
    setting(
        "nodes-tls-ca-cert-file",
        Kind::Path,
        "FILE",
        "none",
        "The roots of nodes' certificates in PEM, none of those of clients: whom they sign for can read and change everything",
    )
    .reloads(),
    setting(
        "nodes-exposed",
        Kind::Bool,
        "yes|no",
        "no",
        "Let those addresses be beyond loopback without TLS: whoever reaches them can read and change everything",
    ),
    setting(
        "admin-port",
        Kind::Count,
        "N",
        "none",
        "The port of metrics and health over HTTP; 0 picks a free one",
    )
    .within(0, 65_535),
    setting("admin-bind", Kind::Address, "ADDR", "127.0.0.1", "The address of that port"),
    setting(
        "admin-exposed",
        Kind::Bool,
        "yes|no",
        "no",
        "Let that address be one beyond loopback: whoever reaches it sees the figures, no keys and no values",
    ),
    setting(
        "logfile",
        Kind::Path,
        "FILE",
        "standard output",
        "Where logs go; SIGHUP opens the file anew, so that it can be moved away",
    ),
    setting("log-format", Kind::Choice(&["text", "json"]), "WORD", "text", "How lines of the log look"),
    setting(
        "log-level",
        Kind::Choice(&["error", "warn", "info", "debug", "trace"]),
        "WORD",
        "info",
        "What is less grave is not logged",
    )
    .reloads(),
    setting(
        "latency-monitor-threshold",
        Kind::Count,
        "MILLIS",
        "0",
        "What takes so many milliseconds is kept for LATENCY; 0: nothing is",
    )
    .reloads(),
    setting("drained", Kind::Bool, "yes|no", "no", "Lead no group that another node can lead; this one still votes, and answers for every key")
    .reloads(),
    setting("spread-leaderships", Kind::Bool, "yes|no", "yes", "Hand leaderships over to other nodes until they are spread by count and by load")
    .reloads(),
    setting(
        "latency-tracking",
        Kind::Bool,
        "yes|no",
        "yes",
        "Record how long requests and turns take; without, they are only counted",
    )
    .reloads(),
    setting(
        "slowlog-log-slower-than",
        Kind::Count,
        "MICROS",
        "10000",
        "Requests that take so many microseconds stand in the slow log; -1: none do",
    )
    .within(-1, i64::MAX)
    .counting("microseconds")
    .reloads(),
    setting(
        "slowlog-max-len",
        Kind::Count,
        "N",
        "128",
        "Requests that the slow log keeps, at most",
    )
    .within(0, LOG_MAX as i64)
    .reloads(),
    setting("acllog-max-len", Kind::Count, "N", "128", "Refusals that ACL LOG keeps, at most")
        .within(0, crate::acl::LOG_MAX as i64)
        .reloads(),
    setting(
        "maxmemory",
        Kind::Bytes,
        "BYTES",
        "0",
        "Refuse commands that need memory when more is used, like 512mb; 0: no limit beside that of `memory`",
    )
    .reloads(),
    setting(
        "disk-bytes-per-second",
        Kind::Bytes,
        "BYTES",
        "0",
        "What the disk is to read and write in a second: flushes, compactions, snapshots and scrubbing get what log and reads leave, and more when they are behind; 0: no limit",
    )
    .reloads(),
    setting(
        "scrub-bytes-per-second",
        Kind::Bytes,
        "BYTES",
        "8MiB",
        "Read so much of the tables again in a second, to find damage while there still are copies; 0: none",
    )
    .reloads(),
    setting(
        "snapshot-bytes-per-second",
        Kind::Bytes,
        "BYTES",
        "0",
        "Copy so much from other nodes in a second, to catch up or to be repaired, and at least 64KiB a core; 0: as fast as it can",
    ),
    setting(
        "blob-bytes-min",
        Kind::Bytes,
        "BYTES",
        "4KiB",
        "Values from this size on stand in files of their own, which compactions seldom copy; 0: none. What is written stays readable",
    ),
    setting(
        "enable-debug-command",
        Kind::Choice(&["yes", "no", "local"]),
        "yes|no|local",
        "no",
        "Who may use DEBUG: everybody, nobody, or who connects from this machine",
    ),
    setting(
        "accept-loss",
        Kind::Groups,
        "LIST",
        "none",
        "Groups like 16,17 whose damaged records are given up, for one start: they serve again with what is left",
    ),
];
