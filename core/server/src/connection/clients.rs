//! What clients see of each other, and do to each other: CLIENT LIST, KILL, PAUSE, MONITOR.
//!
//! Each core knows its own connections. What concerns all of them is asked of every core through the mesh
//! (`admin/clients.rs`); what holds for all of them until it is changed is one published value ([`Traffic`]).

mod filter;
mod line;
mod monitor;
mod traffic;

pub use filter::Filter;
pub use line::write_line;
pub(crate) use monitor::write_command;
pub use traffic::{Pause, Traffic};
