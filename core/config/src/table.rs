//! The table of settings.

use pinion_metrics::slow::LOG_MAX;

/// What a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A file or directory.
    Path,
    /// An IP address.
    Address,
    /// A list of IP addresses and host names.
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
            Kind::Path if self.value_name == DIRS => "paths, separated by commas".to_owned(),
            Kind::Path => "a path".to_owned(),
            Kind::Address => "an IP address, like 127.0.0.1 or ::1".to_owned(),
            Kind::Addresses => "IP addresses or host names, like localhost or \"127.0.0.1 ::1\"".to_owned(),
            Kind::Text => "a string".to_owned(),
            Kind::Count => match self.range {
                Some((min, i64::MAX)) => format!("a whole number{unit} from {min} up"),
                Some((min, max)) => format!("a whole number{unit} from {min} to {max}"),
                None => format!("a whole number{unit}"),
            },
            Kind::Bytes => "bytes, like 512MiB or 4GiB".to_owned(),
            Kind::Cpus => "CPUs, like 0,1 or 0-3".to_owned(),
            Kind::Groups => "distinct group ids, like 16 or 16,17".to_owned(),
            Kind::Nodes => {
                "host names or addresses with ports, like \"db1:7400 db2:7400 10.0.0.3:7400\"".to_owned()
            }
            Kind::Node => "a host name or address with a port, like db1:7400 or 10.0.0.1:7400".to_owned(),
            Kind::Bool => "yes or no".to_owned(),
            Kind::Choice(words) => format!("one of {}", words.join(", ")),
            Kind::Secret => "a string, never shown".to_owned(),
        }
    }

    /// The heading under which the help and the manual list the setting.
    #[must_use]
    pub fn heading(&self) -> &'static str {
        let backwards = SETTINGS.iter().rev().skip_while(|setting| setting.name != self.name);
        let mut starts =
            backwards.filter_map(|setting| SECTIONS.iter().find(|(first, _)| *first == setting.name));
        starts.next().map_or("Other", |(_, heading)| heading)
    }

    /// Whether a running server can change the setting. The password is not reloaded as a setting, but with the users.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.reloads || self.name.starts_with("requirepass")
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

/// The sections of [`SETTINGS`]: the first setting of each, and its heading.
const SECTIONS: &[(&str, &str)] = &[
    ("config", "General"),
    ("bind", "Clients"),
    ("requirepass", "Authentication"),
    ("tls-port", "TLS for clients"),
    ("nodes", "Replication"),
    ("nodes-tls-cert-file", "TLS between nodes"),
    ("cluster-enabled", "Redis Cluster clients"),
    ("maxmemory", "Storage"),
    ("dynamodb-port", "Gateways"),
    ("admin-port", "Monitoring"),
];

/// The value name of a setting that lists directories.
pub(super) const DIRS: &str = "DIRS";

/// Every setting, grouped by [heading](Setting::heading).
pub const SETTINGS: &[Setting] = &[
    setting("config", Kind::Path, "FILE", "none", "Read settings from this TOML file"),
    setting(
        "data-dir",
        Kind::Path,
        "DIR",
        "./pinion-data",
        "Data directory. It is created if it does not exist",
    ),
    setting(
        "cores",
        Kind::Cpus,
        "LIST",
        "all of the affinity mask, or as many as the CPU quota and the memory allow. A single node with two CPUs uses one",
        "CPUs to run on, such as 0,1 or 0-3. One thread is pinned to each",
    ),
    setting(
        "memory",
        Kind::Bytes,
        "BYTES",
        "40% of the machine's memory or of a lower cgroup or address space limit",
        "Memory budget of the whole process, such as 4GiB or 1.5GiB. The data may be larger",
    ),
    setting(
        "io-backend",
        Kind::Choice(&super::IoBackend::NAMES),
        "WORD",
        "auto",
        "How to do I/O: auto, io_uring, epoll or glommio. auto uses io_uring if it is allowed, and otherwise \
         epoll with disk threads. glommio needs a build with that feature",
    ),
    setting(
        "groups",
        Kind::Count,
        "N",
        "4 per core, or fewer above 8 cores",
        "Initial number of Raft groups that hold data. Splits and merges change the number later. \
         After the first start, keep this value or omit it",
    )
    .within(1, 16_384),
    setting("databases", Kind::Count, "N", "16", "Number of databases that clients can SELECT")
        .within(1, 255),
    setting(
        "bind",
        Kind::Addresses,
        "LIST",
        "127.0.0.1",
        "Addresses or host names to listen on, such as '127.0.0.1 ::1'. * is every IPv4 address, ::* every \
         IPv6 address. Prefix an address with '-' to skip it when it is unavailable",
    ),
    setting(
        "port",
        Kind::Count,
        "N",
        "6379",
        "Client port. 0 picks a free port, or opens none if tls-port or unixsocket is set",
    )
    .within(0, 65_535),
    setting("unixsocket", Kind::Path, "FILE", "none", "Also listen on this Unix socket"),
    setting(
        "unixsocketperm",
        Kind::Count,
        "MODE",
        "from the umask",
        "Permissions of the Unix socket, in octal, such as 700",
    )
    .within(0, 777),
    setting(
        "maxclients",
        Kind::Count,
        "N",
        "10000",
        "Maximum number of client connections. It is lowered to fit the open file limit",
    )
    .within(1, 1_000_000)
    .reloads(),
    setting(
        "timeout",
        Kind::Count,
        "SECONDS",
        "0",
        "Close a client that is idle for this many seconds. 0 disables the timeout",
    )
    .within(0, i32::MAX as i64)
    .reloads(),
    setting(
        "request-timeout",
        Kind::Count,
        "MILLIS",
        "10000",
        "Retry a request inside the server for this many milliseconds before it fails with TRYAGAIN or UNKNOWN. Waiting for a busy leader can take longer",
    )
    .within(1, super::REQUEST_TIMEOUT_MS_MAX)
    .counting("milliseconds")
    .reloads(),
    setting(
        "reads",
        Kind::Text,
        "MODE",
        "leader, or replica on a read replica",
        "Which replica answers reads unless a connection chooses: leader, replica, session, or `stale MILLIS`",
    )
    .reloads(),
    setting(
        "strict-order",
        Kind::Bool,
        "yes|no",
        "yes",
        "Apply pipelined commands in the order sent. With no, consecutive commands with the same name keep it only per key",
    )
    .reloads(),
    setting("sentinel-name", Kind::Text, "NAME", super::SENTINEL_NAME, "The master name that Sentinel clients ask for. Use the same on all nodes"),
    setting(
        "tcp-keepalive",
        Kind::Count,
        "SECONDS",
        "300",
        "Send TCP keepalive probes after this many idle seconds. 0 disables them",
    )
    .within(0, i32::MAX as i64)
    .reloads(),
    setting(
        "tcp-backlog",
        Kind::Count,
        "N",
        "1024",
        "Accept queue length of each core. The kernel caps it at net.core.somaxconn",
    )
    .within(1, i32::MAX as i64),
    setting(
        "client-output-buffer-limit",
        Kind::Text,
        "CLASS HARD SOFT SECONDS",
        "normal 0 0 0",
        "Close a client with HARD bytes of unread replies, or with SOFT bytes for SECONDS. 0 means no \
         limit. The class pubsub applies to subscribers, and defaults to 32mb 8mb 60",
    )
    .reloads(),
    setting(
        "notify-keyspace-events",
        Kind::Text,
        "LETTERS",
        "none",
        "Publish these classes of keyspace events, such as Egx. A change at run time reaches all nodes",
    )
    .reloads(),
    setting(
        "tracking-table-max-keys",
        Kind::Count,
        "N",
        "1000000",
        "Maximum number of keys that each core remembers for client-side caching. 0 means no limit",
    )
    .within(0, i64::MAX)
    .reloads(),
    setting(
        "requirepass",
        Kind::Secret,
        "PASSWORD",
        "none",
        "Password of the default user. Prefer requirepass-file: other local users can see flags",
    ),
    setting(
        "requirepass-file",
        Kind::Path,
        "FILE",
        "none",
        "Read the password of the default user from the first line of this file",
    ),
    setting(
        "aclfile",
        Kind::Path,
        "FILE",
        "none",
        "File of ACL users. ACL SAVE writes it. A start, ACL LOAD and SIGHUP read it",
    ),
    setting(
        "encryption-key-file",
        Kind::Path,
        "FILE",
        "none",
        "Encrypt stored data with the keys in this file. A start and SIGHUP read it",
    ),
    setting(
        "protected-mode",
        Kind::Bool,
        "yes|no",
        "yes",
        "Refuse to listen beyond loopback without a password",
    ),
    setting("acllog-max-len", Kind::Count, "N", "128", "Maximum number of entries in ACL LOG")
        .within(0, pinion_command::acl::LOG_MAX as i64)
        .reloads(),
    setting(
        "enable-debug-command",
        Kind::Choice(&["yes", "no", "local"]),
        "yes|no|local",
        "no",
        "Allow the DEBUG command: for all clients, for none, or for local ones",
    ),
    setting("tls-port", Kind::Count, "N", "none", "Client port for TLS. 0 opens none").within(0, 65_535),
    setting(
        "tls-cert-file",
        Kind::Path,
        "FILE",
        "none",
        "Server certificate in PEM, followed by any intermediate certificates",
    )
    .reloads(),
    setting("tls-key-file", Kind::Path, "FILE", "none", "Private key of the server certificate, in PEM")
        .reloads(),
    setting(
        "tls-ca-cert-file",
        Kind::Path,
        "FILE",
        "none",
        "CA certificates that verify client certificates, in PEM",
    )
    .reloads(),
    setting(
        "tls-auth-clients",
        Kind::Choice(&["no", "optional", "yes"]),
        "no|optional|yes",
        "yes",
        "Require TLS clients to present a certificate",
    )
    .reloads(),
    setting(
        "nodes",
        Kind::Nodes,
        "LIST",
        "none, a single node",
        "Peer addresses of nodes, this one included, as host names or IP addresses with ports. Up to seven \
         nodes with the same list create a cluster. Later, a few members are enough. A node uses one port per \
         core, starting at its own",
    ),
    setting("node", Kind::Node, "HOST:PORT", "none", "This node's own address in the list of nodes"),
    setting(
        "cluster-name",
        Kind::Text,
        "NAME",
        "none",
        "Cluster name. Only nodes with the same name can form or join a cluster",
    ),
    setting(
        "replication-factor",
        Kind::Count,
        "N",
        "3",
        "Number of replicas of each key in a new cluster. `pinionctl cluster settings` changes it later",
    )
    .within(pinion_state::limits::REPLICATION_FACTOR as i64, pinion_state::limits::MEMBERS_MAX as i64),
    setting(
        "zone",
        Kind::Text,
        "NAME",
        "none",
        "Rack or availability zone of this node. The replicas of a key are kept in different zones",
    ),
    setting(
        "placement",
        Kind::Text,
        "SETS",
        "spread evenly",
        "Replica sets for the data groups of a new cluster, such as 'A+B+C A+D+E' with peer addresses for \
         the letters. Groups take the sets in turn. Remove it after the first start",
    ),
    setting(
        "join",
        Kind::Text,
        "yes|no|ID|HOST:PORT",
        "no",
        "Join an existing cluster with an empty data directory: a member's peer address adds this node, \
         yes does so through the list of nodes, and a member's id replaces that lost member. Ignored once the node is a member",
    ),
    setting(
        "read-replica",
        Kind::Bool,
        "yes|no",
        "no",
        "Join as a read replica: a node that copies every group, serves reads and never votes. The role is fixed when the node joins",
    ),
    setting(
        "drained",
        Kind::Bool,
        "yes|no",
        "no",
        "Hand all leaderships to other nodes. This node still votes and serves clients",
    )
    .reloads(),
    setting(
        "spread-leaderships",
        Kind::Bool,
        "yes|no",
        "yes",
        "Balance leaderships across nodes, by count and by load",
    )
    .reloads(),
    setting(
        "snapshot-bytes-per-second",
        Kind::Bytes,
        "BYTES",
        "0",
        "Rate limit for copying snapshots from other nodes, at least 64KiB per core. 0 means no limit",
    ),
    setting(
        "nodes-tls-cert-file",
        Kind::Path,
        "FILE",
        "none",
        "Certificate for the host name or IP address in node, in PEM. When set, all peer traffic uses TLS",
    )
    .reloads(),
    setting("nodes-tls-key-file", Kind::Path, "FILE", "none", "Private key of the node certificate, in PEM")
        .reloads(),
    setting(
        "nodes-tls-ca-cert-file",
        Kind::Path,
        "FILE",
        "none",
        "CA certificates that verify nodes, in PEM. Never use the clients' CA: any certificate that it \
         signs grants access to all data",
    )
    .reloads(),
    setting(
        "nodes-exposed",
        Kind::Bool,
        "yes|no",
        "no",
        "Allow peer addresses beyond loopback without TLS. Anyone who reaches them can read and change all \
         data",
    ),
    setting(
        "cluster-enabled",
        Kind::Bool,
        "yes|no",
        "no",
        "Serve the CLUSTER command, and redirect clients to the leader of a slot with MOVED",
    ),
    setting(
        "cluster-announce-ip",
        Kind::Address,
        "ADDR",
        "the IP address of node; without one, the address that the client connected to",
        "Address to announce to Redis Cluster clients",
    ),
    setting(
        "cluster-announce-hostname",
        Kind::Text,
        "NAME",
        "none",
        "Host name to announce to Redis Cluster clients",
    ),
    setting(
        "cluster-announce-port",
        Kind::Count,
        "N",
        "0",
        "Client port to announce, if clients reach this node through port mapping. 0 announces port",
    )
    .within(0, 65_535),
    setting(
        "cluster-announce-tls-port",
        Kind::Count,
        "N",
        "0",
        "TLS port to announce, if clients reach this node through port mapping. 0 announces tls-port",
    )
    .within(0, 65_535),
    setting(
        "cluster-preferred-endpoint-type",
        Kind::Choice(&["hostname", "ip"]),
        "hostname|ip",
        "hostname",
        "Send clients to host names or to IP addresses. A node that announces no host name is always given \
         by its address",
    ),
    setting(
        "core-ports",
        Kind::Count,
        "N",
        "none",
        "Give each core its own port, starting at this one. Needs cluster-enabled and a single node. 0 \
         picks free ports",
    )
    .within(0, 65_535),
    setting(
        "maxmemory",
        Kind::Bytes,
        "BYTES",
        "0",
        "Hold less data in memory to keep memory use below this, such as 512mb. Commands that add \
         data are refused only if requests and replies alone exceed it, or it is below 1mb. \
         No key is evicted. 0 means no limit",
    )
    .reloads(),
    setting(
        "table-dirs",
        Kind::Path,
        DIRS,
        "none",
        "Directories on further disks, separated by commas. They share the tables with the data directory. A new \
         one must exist and be empty",
    ),
    setting(
        "wal-dirs",
        Kind::Path,
        DIRS,
        "none",
        "Directories that hold the write-ahead logs instead of the data directory, separated by commas. The cores \
         take them in turn. A start moves existing logs",
    ),
    setting(
        "disk-reserve",
        Kind::Bytes,
        "BYTES",
        "1GiB",
        "A single node refuses commands that add data while less than this and the size of its dirty rows and buffers is free, so \
         that deletions still work. At most a quarter of the file system counts. 0 disables the reserve",
    ),
    setting(
        "disk-bytes-per-second",
        Kind::Bytes,
        "BYTES",
        "0",
        "Disk bandwidth to plan for. Background work gets what the log and reads leave, and more when it \
         falls behind. 0 means no limit",
    )
    .reloads(),
    setting(
        "scrub-bytes-per-second",
        Kind::Bytes,
        "BYTES",
        "8MiB",
        "Rate at which tables are re-read to detect damage early. 0 disables scrubbing",
    )
    .reloads(),
    setting(
        "apply-parallelism",
        Kind::Count,
        "N",
        "64",
        "Writes of one group that may read the disk or compute at the same time. With 1, a group applies \
         with one disk read at a time and uses no other core",
    )
    .within(1, pinion_state::limits::APPLY_STEPS_MAX as i64),
    setting(
        "blob-bytes-min",
        Kind::Bytes,
        "BYTES",
        "4KiB",
        "Store values of at least this size in blob files, which compactions rarely rewrite. 0 keeps new \
         values in tables",
    ),
    setting(
        "accept-loss",
        Kind::Groups,
        "LIST",
        "none",
        "Discard the damaged log records of these groups, such as 16,17, so that they serve again. Use it \
         for one start, on a single node",
    ),
    setting("dynamodb-port", Kind::Count, "N", "none", "Port for DynamoDB clients. 0 picks a free port").within(0, 65_535),
    setting("grpc-port", Kind::Count, "N", "none", "Port for gRPC clients. 0 picks a free port").within(0, 65_535),
    setting("s3-port", Kind::Count, "N", "none", "Port for S3 clients. In a cluster, set it on every node. 0 picks a free port").within(0, 65_535),
    setting("sqs-port", Kind::Count, "N", "none", "Port for SQS clients. 0 picks a free port").within(0, 65_535),
    setting("gateway-bind", Kind::Address, "ADDR", "127.0.0.1", "Address of these ports. Beyond loopback, it needs access-keys-file"),
    setting("gateway-tls", Kind::Bool, "yes|no", "no", "Speak HTTPS on these ports, with the certificate in tls-cert-file"),
    setting("gateway-threads", Kind::Count, "N", "1 for every 2 cores, up to 8", "Threads of each of the DynamoDB, gRPC and SQS gateways").within(1, super::gateways::THREADS_MAX as i64),
    setting("access-keys-file", Kind::Path, "FILE", "none", "The keys that sign requests, one for each line: KEY_ID SECRET USER. A reload reads it again"),
    setting("s3-domains", Kind::Text, "LIST", "none, localhost only", "Host names under which S3 clients may address a bucket as BUCKET.NAME"),
    setting("s3-peer-port", Kind::Count, "N", "0", "Port on which nodes exchange S3 objects, with the address and TLS of the peer ports. 0 picks a free port").within(0, 65_535),
    setting("s3-grace-seconds", Kind::Count, "N", "300", "Time for which a download can go on after its object was deleted or replaced").within(5, 86_400),
    setting(
        "admin-port",
        Kind::Count,
        "N",
        "none",
        "HTTP port for /metrics, /livez, /readyz and /console/. 0 picks a free port",
    )
    .within(0, 65_535),
    setting("admin-bind", Kind::Address, "ADDR", "127.0.0.1", "Address of the admin port"),
    setting(
        "admin-exposed",
        Kind::Bool,
        "yes|no",
        "no",
        "Allow an admin address beyond loopback. Its metrics and health checks need no login, and show no keys or values",
    ),
    setting("admin-tls", Kind::Bool, "yes|no", "no", "Use HTTPS on the admin port, with tls-cert-file and tls-auth-clients"),
    setting(
        "console-hosts",
        Kind::Text,
        "LIST",
        "none, loopback only",
        "Host names or IP addresses under which other machines may open the web console. Use it with admin-tls \
         or a TLS proxy",
    ),
    setting(
        "logfile",
        Kind::Path,
        "FILE",
        "standard output",
        "Write logs to this file. SIGHUP reopens it, for log rotation",
    ),
    setting("log-format", Kind::Choice(&["text", "json"]), "WORD", "text", "Log format: text or json"),
    setting(
        "log-level",
        Kind::Choice(&["error", "warn", "info", "debug", "trace"]),
        "WORD",
        "info",
        "Lowest severity to log: error, warn, info, debug or trace",
    )
    .reloads(),
    setting(
        "latency-tracking",
        Kind::Bool,
        "yes|no",
        "yes",
        "Time every request. Without it, requests are only counted",
    )
    .reloads(),
    setting(
        "socket-timestamps",
        Kind::Bool,
        "yes|no",
        "no",
        "Measure how long requests wait in their TCP sockets, with kernel receive timestamps",
    )
    .reloads(),
    setting(
        "latency-monitor-threshold",
        Kind::Count,
        "MILLIS",
        "0",
        "Record events of at least this many milliseconds for the LATENCY command. 0 records none",
    )
    .reloads(),
    setting(
        "slowlog-log-slower-than",
        Kind::Count,
        "MICROS",
        "10000",
        "Add requests that take at least this many microseconds to the slow log. -1 disables it",
    )
    .within(-1, i64::MAX)
    .counting("microseconds")
    .reloads(),
    setting("slowlog-max-len", Kind::Count, "N", "128", "Maximum number of entries in the slow log")
        .within(0, LOG_MAX as i64)
        .reloads(),
];
