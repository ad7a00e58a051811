//! Metrics, latency measurements, the slow log, logging and the admin port.

pub mod admin;
pub mod logging;
pub mod metrics;
pub mod series;
pub mod slow;
pub mod spikes;
pub mod spread;
pub mod stages;
pub mod stalls;
pub mod storage;
pub mod tally;
pub mod vitals;
