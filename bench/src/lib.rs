//! What loads and measures a server.
//!
//! Figures mean something only as ratios of two programs measured side by side in one run on an idle machine; the
//! workspace `bench/peers` does that. This package holds what both sides share: [`load`], a Redis client
//! that runs closed loops (as fast as replies come) and open loops (at a fixed rate, with latencies from the moment a
//! request was meant to be sent, so that a stalled server cannot hide its stalls).
//!
//! It is not part of a server: clocks, sockets and threads are its own.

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
