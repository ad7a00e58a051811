//! The HTTP admin port: metrics, liveness, readiness and the web console.
//!
//! | path | response |
//! |---|---|
//! | `/metrics` | 200: all metrics in the OpenMetrics text format, with bounded [`labels`]; the CPU, memory, threads and files of the process as `process_…` |
//! | `/livez` | 200 if every core answers within [`WAIT`]; 503 names those that do not |
//! | `/readyz` | 200 if the node also serves all its groups, accepts writes and is not stopping; 503 gives the reason |
//! | `/console/` | the web console, which has its own rules: see `console` |
//!
//! The port is off unless `admin-port` is set. It has its own thread, which is not pinned to a
//! core's CPU. That thread queries the cores through a `Board`. The cores check it between turns, a
//! few times a second, and answer in steps of some tens of microseconds.
//!
//! The port allows at most [`http::CONNECTIONS_MAX`] connections, and 5 seconds per request.
//! Outside the console, it answers only GET and HEAD, and shows no keys, values or client names.

pub(crate) mod console;
mod health;
pub mod http;
pub mod labels;
mod process;
mod text;

#[cfg(test)]
mod tests;

use std::time::Duration;

pub use health::health_metrics;
pub use process::Process;
pub use text::metrics;

/// How long cores may take to answer before they are shown as not answering.
pub const WAIT: Duration = Duration::from_secs(2);
