//! Metrics, latency measurements, the slow log and logging.
//!
//! [`Observer`] holds the measurements of one core, and [`TurnClock`] supplies their timestamps.
//! Both stay on the thread of their core.
//!
//! | module | job |
//! |---|---|
//! | `counters`, `command_stats` | counters, and statistics per command |
//! | `stages` | the stages of a request and their timestamps |
//! | `histogram`, `series` | histograms, and their encoding between cores |
//! | `slow`, `spikes`, `stalls` | the slow log, LATENCY events and event-loop stalls |
//! | `storage`, `vitals` | figures of the storage engine and of the process |
//! | `logging` | the server log |
//! | `board`, `figures` | what the cores publish for the admin port |

pub mod board;
mod clock;
pub mod command_stats;
pub mod counters;
pub mod figures;
pub mod histogram;
pub mod logging;
mod observer;
pub mod series;
pub mod slow;
pub mod spikes;
pub mod stages;
pub mod stalls;
pub mod storage;
pub mod vitals;

pub use clock::{TurnClock, nanos};
pub use observer::Observer;
