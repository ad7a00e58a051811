//! Metrics, latency measurements, the slow log, logging and the admin port.
//!
//! [`Observer`] holds the measurements of one core, and [`TurnClock`] supplies their timestamps.
//!
//! | module | job |
//! |---|---|
//! | `metrics`, `tally` | counters, and statistics per command |
//! | `stages` | the stages of a request and their timestamps |
//! | `spread`, `series` | histograms, and their encoding between cores |
//! | `slow`, `spikes`, `stalls` | the slow log, LATENCY events and event-loop stalls |
//! | `storage`, `vitals` | figures of the storage engine and of the process |
//! | `logging` | the server log |
//! | `admin` | metrics, liveness, readiness and the web console over HTTP |

pub mod board;
mod clock;
pub mod figures;
pub mod logging;
pub mod metrics;
mod observer;
pub mod series;
pub mod slow;
pub mod spikes;
pub mod spread;
pub mod stages;
pub mod stalls;
pub mod storage;
pub mod tally;
pub mod vitals;

pub use clock::{TurnClock, nanos};
pub use observer::Observer;
