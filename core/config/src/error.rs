//! Configuration errors. They name the setting, its source and the expected value.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

/// Where a value was given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// On the command line.
    Flag(&'static str),
    /// In the environment.
    Environment(String),
    /// In the file.
    File {
        /// The file.
        path: PathBuf,
        /// The key.
        key: String,
    },
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(name) => write!(f, "--{name}"),
            Self::Environment(variable) => write!(f, "the environment variable {variable}"),
            Self::File { path, key } => write!(f, "{key} in {}", path.display()),
        }
    }
}

/// What is wrong with a configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A value is not what its setting takes.
    #[error("{given} is {value:?}, expected {expected}")]
    Value {
        /// Where it was given.
        given: Source,
        /// What was given.
        value: String,
        /// What is possible.
        expected: String,
    },
    /// The file has a key that is no setting.
    #[error("unknown setting {key:?} in {path}: did you mean {nearest}?", path = .path.display())]
    Unknown {
        /// The file.
        path: PathBuf,
        /// The key.
        key: String,
        /// The setting whose key looks most like it.
        nearest: String,
    },
    /// A flag or key is one of redis-server that Pinion cannot follow.
    #[error("{given} is a setting of Redis, not of Pinion: {advice}")]
    Redis {
        /// The flag, or the key and its file.
        given: String,
        /// Pinion's counterpart, or why there is none.
        advice: &'static str,
    },
    /// The command line starts with a word that is not a flag.
    #[error(
        "unexpected argument {argument:?}. Name a configuration file with --config FILE. Its format is \
         TOML, not that of redis.conf: `pinion --print-config` prints a template"
    )]
    Positional {
        /// The word.
        argument: String,
    },
    /// A setting stands twice in the file, with a dash and with an underscore.
    #[error("{path} sets {name} twice: keep one", path = .path.display())]
    Twice {
        /// The file.
        path: PathBuf,
        /// The setting.
        name: &'static str,
    },
    /// The environment has a variable that is no setting, but closely resembles one.
    #[error(
        "the environment variable {variable} is no setting: did you mean {nearest}? Unset it if it is not for this server"
    )]
    UnknownVariable {
        /// The variable.
        variable: String,
        /// That of the setting that looks most like it.
        nearest: String,
    },
    /// The file is not TOML.
    #[error(
        "{path} is not TOML: {reason}. Write settings as port = 6379 or bind = \"127.0.0.1\", with text \
         in quotes",
        path = .path.display()
    )]
    Syntax {
        /// The file.
        path: PathBuf,
        /// Line, column and what was expected.
        reason: String,
    },
    /// A file cannot be read.
    #[error("cannot read {path}: {reason}", path = .path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Why.
        reason: String,
    },
    /// The file that shall hold the password has none.
    #[error("the password file {} is empty: write the password there, or remove requirepass-file", path.display())]
    EmptyPassword {
        /// The file.
        path: PathBuf,
    },
    /// The first of several lines in the password file may be a comment or the password.
    #[error(
        "the first line of the password file {} looks like a comment, but it could also be the password: \
         remove all lines except the password",
        path.display()
    )]
    AmbiguousPassword {
        /// The file.
        path: PathBuf,
    },
    /// Both ways to set a password were used.
    #[error("both requirepass and requirepass-file are set: keep one")]
    TwoPasswords,
    /// Anybody could connect.
    #[error(
        "refusing to listen on {bind} without a password. Set --requirepass-file, listen on 127.0.0.1, \
         or pass --protected-mode no"
    )]
    Exposed {
        /// The address.
        bind: IpAddr,
    },
    /// There are several nodes, and this one is none of them.
    #[error("--nodes or --join is set but --node is not: pass this node's own address with --node")]
    WhichNode,
    /// Anybody could change everything.
    #[error(
        "--nodes contains {node}, which is not a loopback address. Without TLS, anyone who reaches the \
         peer ports can read and change all data. Set --nodes-tls-cert-file, --nodes-tls-key-file and \
         --nodes-tls-ca-cert-file, or isolate the network and pass --nodes-exposed yes"
    )]
    NodesExposed {
        /// The address.
        node: std::net::SocketAddr,
    },
    /// Anybody could see the figures.
    #[error(
        "refusing to serve metrics on {bind}, where anyone on the network can read them. Set \
         --admin-bind 127.0.0.1, or pass --admin-exposed yes"
    )]
    AdminExposed {
        /// The address.
        bind: IpAddr,
    },
}
