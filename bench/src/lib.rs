//! Load generators and benchmarks for a server and its parts.
//!
//! Start with [`load`], a Redis client. In a closed loop it sends as fast as replies arrive. In an
//! open loop it sends at a fixed rate and measures latency from the scheduled send time, so that a
//! server cannot hide its stalls.
//!
//! Figures are meaningful only as ratios of 2 programs, measured side by side in one run on an idle
//! machine. [`compare`] does that for any 2 servers, and [`peers`] for a fixed table of workloads.
//!
//! The server does not link this crate, so it uses clocks, sockets and threads directly.

pub mod arguments;
pub mod background;
pub mod cached;
pub mod compare;
pub mod cost;
pub mod cpus;
pub mod echo;
pub mod explain;
mod kept;
pub mod load;
pub mod log;
pub mod machine;
pub mod peers;
pub mod plot;
pub mod rows;
pub mod storage;
pub mod sweep;
pub mod text;
pub mod tls;
pub mod trace;
