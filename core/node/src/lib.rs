//! Starts, reloads and stops a server, and runs the threads of its admin port and gateways.
//!
//! Start with [`run`]. It takes over the signals, binds the addresses, locks the data directory and reads or
//! creates the layout. It then opens each core on its own thread. The node listens only after all cores
//! have opened, so a failed start leaves nothing running.
//!
//! This crate is compiled for size. Code that runs for each Redis request belongs in another crate.

mod acl_file;
mod address_book;
pub mod admin;
mod bootstrap;
mod calls;
mod cgroup;
mod code;
mod console;
mod directory;
mod disk_reserve;
mod error;
mod gateway;
mod hardware;
mod joining;
pub mod key_file;
mod limits;
mod listen_sockets;
mod monitor;
mod names;
mod panics;
mod reload;
mod served;
mod shared_users;
pub mod signal;
mod start;
mod supervisor;
mod topology;
mod trimmer;
mod troubles;
pub mod volumes;
mod watch;

#[cfg(test)]
mod tests;

pub use bootstrap::BootstrapError;
pub use directory::{Directory, DirectoryError, LOCK_FILE};
pub use error::NodeError;
pub use gateway::records;
pub use hardware::{look as look_at_hardware, resources as look_at_resources};
pub use joining::{members, remove_member};
pub use limits::{OPEN_FILES_MIN, make_room_for};
pub use panics::report_panics;
pub use reload::{Load, Reload};
pub use start::run;
pub use supervisor::Supervisor;
