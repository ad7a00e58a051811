//! Why a node does not start, or ends other than by being asked to.

use pinion_config::{ConfigError, IoBackend};
use pinion_io::disk::DiskError;
use pinion_protocol::tls::IdentityError;
use pinion_runtime::linux::{ListenError, RingError, SocketFileError};
use pinion_shard::directory::loss::LossError;
use pinion_shard::directory::rehome::RehomeError;
use pinion_state::layout::LayoutError;

use super::DirectoryError;
use super::bootstrap::BootstrapError;

/// Why a node does not start, or ended. Each is one sentence that says what to do.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The ACL file makes no sense, or cannot be read.
    #[error("{0}. Fix the file, or start without --aclfile")]
    Users(String),
    /// The key file cannot be read or parsed.
    #[error("{0}")]
    KeyFile(String),
    /// The ACL file lets anybody in, and anybody could come.
    #[error(transparent)]
    Exposed(ConfigError),
    /// The address cannot be listened on.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The socket file cannot be had.
    #[error(transparent)]
    SocketFile(#[from] SocketFileError),
    /// There is no certificate to show.
    #[error("{0}")]
    Identity(#[from] IdentityError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The data directory cannot be read.
    #[error("the data directory cannot be used: {0}")]
    Disk(#[from] DiskError),
    /// The directory was bootstrapped with other parameters, or is damaged.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// The nodes of a cluster cannot be bootstrapped together.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The groups cannot be homed on the cores there are.
    #[error(transparent)]
    Rehome(#[from] RehomeError),
    /// The loss of a group is not accepted.
    #[error(transparent)]
    Loss(#[from] LossError),
    /// The I/O back end that was asked for cannot work here.
    #[error("--io-backend {name}: {1}. Or use --io-backend auto, which falls back to epoll", name = .0.name())]
    Backend(IoBackend, RingError),
    /// A core cannot be started.
    #[error("{0}")]
    Start(String),
    /// A core must not go on.
    #[error(
        "the server has stopped after a failure: {0}. It acknowledged nothing after the failure. Fix the \
         cause, then start it again"
    )]
    Poisoned(String),
    /// A second signal came before the cores had stopped.
    #[error("stopped immediately by a second signal; no acknowledged write is lost")]
    Hurried,
    /// The open file limit is too low to start.
    #[error(
        "the open file limit is {limit}, but the server needs at least {}, and {needed} for maxclients \
         {clients}. Raise the hard limit: LimitNOFILE in a systemd unit, --ulimit nofile in Docker, or \
         `ulimit -n` as root",
        super::OPEN_FILES_MIN
    )]
    Descriptors {
        /// The limit.
        limit: u64,
        /// Connections that are configured.
        clients: usize,
        /// Descriptors that they and the files need.
        needed: u64,
    },
    /// The port of metrics and health cannot be listened on.
    #[error(
        "--admin-port: cannot listen on {address}: {cause}. Choose another port or stop the process that \
     uses it"
    )]
    Admin {
        /// The address.
        address: std::net::SocketAddr,
        /// Why it failed.
        cause: std::io::Error,
    },
    /// The port of a gateway cannot be listened on.
    #[error(
        "--{name}-port: cannot listen on {address}: {cause}. Choose another port or stop the process that uses it"
    )]
    Gateway {
        /// Its protocol.
        name: &'static str,
        /// The address.
        address: std::net::SocketAddr,
        /// Why it failed.
        cause: std::io::Error,
    },
    /// Something of the system.
    #[error("{what}: {cause}")]
    System {
        /// What was tried.
        what: &'static str,
        /// Why it failed.
        cause: std::io::Error,
    },
}

impl NodeError {
    /// Whether the settings are wrong, or the files that they name: no later start with the same ones succeeds.
    #[must_use]
    pub const fn is_of_settings(&self) -> bool {
        matches!(self, Self::Users(_) | Self::KeyFile(_) | Self::Exposed(_) | Self::Identity(_))
    }
}
