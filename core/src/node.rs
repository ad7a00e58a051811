//! The node: a data directory, a configuration, and pinned cores that serve together.
//!
//! A start goes through: signals taken over, address bound, directory held, layout read (or founded) and homed on the
//! cores there are, every core opened on its own thread; then, and only then, all listen. Whatever fails before leaves
//! nothing half-started.

mod acl_file;
mod address_book;
mod allocator;
mod calls;
mod cgroup;
mod code;
mod console;
mod directory;
mod doors;
mod error;
mod founding;
mod gateway;
mod hardware;
mod joining;
pub mod key_file;
mod limits;
mod names;
mod panics;
mod reload;
pub mod signal;
pub(crate) mod sim;
mod start;
mod supervisor;
mod troubles;
mod watch;

#[cfg(test)]
mod tests;

pub use allocator::Allocator;
pub use directory::{Directory, DirectoryError, LOCK_FILE};
pub use error::NodeError;
pub use founding::FoundingError;
pub use gateway::records;
pub use hardware::{look as look_at_hardware, resources as look_at_resources};
pub use joining::{members, members_at, remove as remove_member, remove_at as remove_member_at};
pub use limits::{OPEN_FILES_MIN, make_room_for};
pub use panics::report_panics;
pub use reload::{Load, Reload};
pub use start::{run, run_with_warnings};
pub use supervisor::Supervisor;
pub use watch::watch;
